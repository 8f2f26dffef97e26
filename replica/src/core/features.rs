//! Turns on the optional mechanisms of a core. The server and every test driver call the same two functions, so the tests run
//! what users run.

use crate::capabilities::Capabilities;
use crate::core::Core;
use crate::error::StoreError;
use crate::store::Store;

impl Core {
    /// Makes the core keep a [log](Core::use_wal) with [splices](Core::log_splices), and use all capabilities of this release.
    ///
    /// # Errors
    /// As [`Core::use_wal`].
    #[doc(hidden)]
    pub fn use_server_features(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        self.use_wal(store)?;
        self.log_splices();
        self.use_capabilities(Capabilities::OURS);
        Ok(())
    }

    /// Has no effect. Reads compare clocks, and need no digests.
    pub fn send_digests(&mut self, _sends_digests: bool) {}

    /// Uses exactly the mechanisms that all nodes can take part in, given the capabilities that they have in common.
    #[doc(hidden)]
    pub fn use_capabilities(&mut self, common: Capabilities) {
        self.send_patches(common.has(Capabilities::PATCHES));
        self.bundles.has_clock_items = common.has(Capabilities::READ_BARRIERS);
        self.handovers.is_enabled = common.has(Capabilities::HANDOVERS);
        self.folds_counters = common.has(Capabilities::FOLDS);
        self.waits_for_busy_nodes = common.has(Capabilities::BUSY_NOTICES);
        self.set_moves_keys(common.has(Capabilities::LIVE_MOVES));
    }
}

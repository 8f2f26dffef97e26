//! Turns on the optional mechanisms of a core. The server and every test driver call the same two functions, so the tests run
//! what users run.

use crate::capabilities::Capabilities;
use crate::core::{Action, Core, Event, Now};
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::key_hash::KeyGuard;
use crate::store::Store;

impl Core {
    /// Turns on the mechanisms that the server runs and the simulator tests. Every node must be of release 0.6.0 or later.
    ///
    /// - *Handovers*: a coordinator that stops, or is silent, hands its partitions to the next owners, and requests are retried there.
    /// - *Read barriers*: any owner answers a read from its own copy, once its clock covers the coordinator's.
    ///
    /// The driver gives all events to [`Core::handle`], and calls [`Cluster::ping`](crate::Cluster::ping).
    #[must_use]
    pub fn with_handovers(mut self) -> Self {
        self.use_capabilities(Capabilities::OF_DRIVERS);
        // Only the server delivers what a move of keys between partitions needs.
        self.set_moves_keys(false);
        self.sends_own_bundles = true;
        self
    }

    /// Refuses every use of a key outside its partition, which `partition_of` tells, such as [`PartitionId::of_key`]. Without that,
    /// such a write is stored and acknowledged, and no read of the key finds it.
    ///
    /// The request fails with a [`Failure::Application`](crate::Failure::Application) that names the key, and changes nothing. So
    /// does a call, whatever its procedure returns. Give every node the same function.
    #[must_use]
    pub fn refusing_foreign_keys(mut self, partition_of: fn(&[u8]) -> PartitionId) -> Self {
        self.key_guard = KeyGuard(Some(partition_of));
        for local in self.partitions.iter_mut() {
            local.key_guard = self.key_guard;
        }
        self
    }

    /// Handles an event for a driver that knows nothing of bundles.
    pub(super) fn handle_with_bundles(&mut self, now: Now, event: Event, store: &dyn Store, out: &mut Vec<Action>) {
        let members = match &event {
            Event::View(view) => Some(view.members.current().map(|(node, _)| *node).collect()),
            _ => None,
        };
        let mut turn = self.turn(now, store, out);
        turn.handle(event);
        if let Some(members) = members {
            turn.use_bundles(&members);
        }
        drop(turn);
        self.send_bundles(out);
    }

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
        self.confirmations.is_enabled = common.has(Capabilities::CONFIRMATIONS);
        self.handovers.is_enabled = common.has(Capabilities::HANDOVERS);
        self.folds_counters = common.has(Capabilities::FOLDS);
        self.waits_for_busy_nodes = common.has(Capabilities::BUSY_NOTICES);
        self.set_moves_keys(common.has(Capabilities::LIVE_MOVES));
    }
}

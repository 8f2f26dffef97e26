//! Counts the uses of a core's optional mechanisms, so that a test can tell if the simulator never reaches one.

use crate::model::feed::RETRACTIONS;
use crate::pack::bundle::Kind;
use crate::sim::network::unbundled;
use crate::wal::Changes;
use crate::{Message, NodeId};

/// How often the nodes of a run have used each mechanism.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Coverage {
    /// Reads of an owner's own copy behind the coordinator's clock.
    pub copy_reads: u64,
    /// Reads of an owner's own copy under a confirmation.
    pub confirmed_reads: u64,
    /// Changes of a large string that were sent as patches.
    pub patches: u64,
    /// Changes of a large record that were logged as splices.
    pub splices: u64,
    /// Lists of removals that a node has stored while it was cut off.
    pub retractions: u64,
}

impl Coverage {
    pub(super) fn count_sent(&mut self, from: NodeId, message: &Message) {
        if let Message::Bundle(bundle) = message {
            let mut items = bundle.items();
            while let Some(Ok(item)) = items.take_next() {
                self.copy_reads += u64::from(item.kind == Kind::CoordinatorQuery);
            }
        }
        for change in unbundled(from, message).iter().flat_map(Message::changes) {
            self.patches += u64::from(change.is_patch());
            self.retractions += u64::from(change.place.key() == Some(RETRACTIONS));
        }
    }

    pub(super) fn count_logged(&mut self, batch: &[u8]) {
        self.splices += Changes::new(batch).iter().filter(|change| change.is_splice).count() as u64;
    }
}

//! The trace of a run: a hash of all that the nodes have sent, stored and answered, in order.
//!
//! Two builds with equal traces have behaved alike. So nothing here may depend on the name or the order of a private field.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::mem::discriminant;

use crate::sim::SimEvent;
use crate::sim::network::Link;
use crate::{Action, BatchSeq, Brief, RequestId};

#[derive(Default)]
pub(super) struct Trace(DefaultHasher);

impl Trace {
    pub(super) fn add_event(&mut self, time_ms: u64, event: &SimEvent) {
        (time_ms, discriminant(event)).hash(&mut self.0);
    }

    pub(super) fn add_delivery(&mut self, link: Link, bytes: &[u8]) {
        (link, bytes).hash(&mut self.0);
    }

    pub(super) fn add_batch(&mut self, node: usize, seq: BatchSeq, batch: &[u8]) {
        (node, seq.0, batch).hash(&mut self.0);
    }

    pub(super) fn add_action(&mut self, node: usize, action: &Action) {
        (node, discriminant(action)).hash(&mut self.0);
        match action {
            // The bytes follow if the message is delivered.
            Action::Send(to, _) => to.hash(&mut self.0),
            Action::Answer(id, answer) => {
                let bytes = postcard::to_vec(answer).expect("an answer encodes");
                (id.0, bytes).hash(&mut self.0);
            }
            other => format!("{other:?}").hash(&mut self.0),
        }
    }

    pub(super) fn add_brief(&mut self, id: RequestId, brief: &Brief) {
        (id.0, brief.kind.map(|kind| kind as u8), &brief.bytes).hash(&mut self.0);
        (brief.applied.changed, brief.applied.number, brief.last_event).hash(&mut self.0);
    }

    pub(super) fn finish(&self) -> u64 {
        self.0.finish()
    }
}

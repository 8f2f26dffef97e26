//! Patches a large string that is plain and has no TTL.

use super::PlainWrite;
use crate::model::patch::Patch;
use crate::model::place::CellKind;
use crate::pack::delta::PlainChange;
use crate::pack::plain::{Payload, Single};
use crate::partition::records::large_value::LargeValue;

impl PlainWrite<'_, '_> {
    /// Applies a patch, and leaves it empty. With `None` the caller still has it for the general code.
    pub(in crate::partition) fn patch(&mut self, patch: &mut Patch) -> Option<()> {
        if self.needs_entry || self.open.head.cell_count > 0 || !self.is_replaceable() {
            return None;
        }
        self.open.buffer[0] = b'K';
        let mut large = LargeValue::find(self.txn, &self.open.buffer[..self.open.path_len], &self.partition.actors)?;
        self.record_removed_string();

        let dot = self.partition.mint();
        let replaced = Some(std::mem::replace(&mut large.dot, dot));
        let stub = large.stub();
        let new = Single { dot, at: self.pending.env.timestamp, payload: Payload::Value(&stub) };
        let event = PlainChange { key: self.key, cell: (CellKind::Value, b""), dot, replaced, entry: Some(&new) };
        self.pending.push_lazily(|| {
            let mut change = event.to_change();
            patch.write_to(&dot, change.entry.as_mut().expect("the event has the stub"));
            change
        });
        self.add_event(dot, event.place());

        large.patches.push(std::mem::take(patch));
        self.save_around(Some(large), replaced, Some(&new));
        // Its fingerprint is that of the stub, which lacks the patch.
        self.open.close();
        Some(())
    }
}

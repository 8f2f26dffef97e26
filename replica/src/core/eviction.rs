//! The size of a core's data, and the removal of a key to make room.

use crate::core::{Action, Core, Now, Step};
use crate::id::PartitionId;
use crate::message::{Message, Ticket};
use crate::operation::{Failure, Write};
use crate::partition::Order;
use crate::partition::procedure::NoProcedures;
use crate::quorum::AckLevel;
use crate::store::{Batch, Store};

/// The size of the keys that a core holds. It leaves out the log of writes that other nodes have missed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The size of the key and cell records.
    pub bytes: u64,
    /// The number of keys and cells.
    pub records: u64,
}

impl Usage {
    /// Records the change of a partition's size.
    pub(super) fn change(&mut self, before: (u64, u64), after: (u64, u64)) {
        self.bytes = (self.bytes + after.0).saturating_sub(before.0);
        self.records = (self.records + after.1).saturating_sub(before.1);
    }
}

impl Core {
    /// Returns the size of the keys. It is too low while [`Core::live_bytes`] is unknown.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.usage
    }

    pub(super) fn measure(&mut self) {
        self.usage = Usage::default();
        self.partitions.iter().flatten().for_each(|partition| self.usage.change((0, 0), partition.size()));
    }

    /// Removes what this node holds of a key, whichever node coordinates it, and sends the removal to the other replicas.
    /// Returns whether it removed the key.
    ///
    /// While a replica is unreachable, a key that would leave counter resets behind is kept: its removal would free next to
    /// nothing until that replica returns.
    pub fn evict(
        &mut self,
        now: Now,
        (partition, key): (PartitionId, &[u8]),
        store: &dyn Store,
        out: &mut Vec<Action>,
    ) -> bool {
        let Some(view) = self.view.clone() else { return false };
        let replicas = view.replicas(partition);
        if self.amnesia
            || self.jobs.has(partition)
            || !replicas.serving.contains(&self.me.node)
            || !self.can_be_read(partition)
        {
            return false;
        }
        let are_all_alive = replicas.all().all(|node| view.alive.contains(&node));
        let (start, mut step) = (out.len(), Step::new(now, store, out));
        let order = Order { write: &Write::RemoveKey, moment: self.moment(now), procedures: &NoProcedures };
        let removed = self.on_partition(&mut step, partition, |p, txn| {
            if !are_all_alive && p.has_counter(txn, key)? {
                return Err(Failure::NotCurrent);
            }
            p.write(txn, key, &order)
        });
        let Ok((written, changes)) = removed else { return false };
        for node in replicas.all().filter(|node| *node != self.me.node && !changes.is_empty()) {
            step.out
                .push(Action::Send(node, Message::Delta(Ticket::NOBODY, partition, AckLevel::Memory, changes.clone())));
        }
        if !step.edits.is_empty() {
            step.out.insert(start, Action::Write(Batch { seq: self.last_batch, edits: step.edits }));
        }
        written.changed > 0
    }
}

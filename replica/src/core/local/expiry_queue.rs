//! The partitions with expired keys, and the TTLs that writes add while they wait for their sweeps.

use std::collections::VecDeque;

use crate::id::PartitionId;

#[derive(Debug, Default)]
pub(in crate::core) struct ExpiryQueue {
    due_partitions: VecDeque<PartitionId>,
    /// The TTLs that were added while the next sweep has waited.
    new_ttls: usize,
}

impl ExpiryQueue {
    #[inline]
    pub(in crate::core) fn is_empty(&self) -> bool {
        self.due_partitions.is_empty()
    }

    pub(in crate::core) fn add(&mut self, partition: PartitionId) {
        if !self.due_partitions.contains(&partition) {
            self.due_partitions.push_back(partition);
        }
    }

    pub(in crate::core) fn take_next(&mut self) -> Option<PartitionId> {
        self.due_partitions.pop_front()
    }

    #[inline]
    pub(super) fn note_new_ttls(&mut self, count: usize) {
        if !self.is_empty() {
            self.new_ttls += count;
        }
    }

    pub(in crate::core) fn take_new_ttls(&mut self) -> usize {
        std::mem::take(&mut self.new_ttls)
    }
}

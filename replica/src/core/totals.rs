//! Sums over a core's partitions. A tick needs several, so only the partitions that have changed are counted again.

use crate::core::{Core, Usage};
use crate::id::PARTITIONS;
use crate::partition::{Changed, Partition, Watcher};

/// The figures of a partition, or their sums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Figures {
    pub(super) usage: Usage,
    pub(super) live_keys: u64,
    pub(super) hint_bytes: u64,
}

impl Figures {
    fn of(local: &Partition) -> Self {
        let mut usage = Usage::default();
        usage.adjust(Default::default(), local.size());
        Self { usage, live_keys: local.live_keys(), hint_bytes: local.hint_bytes() }
    }

    /// Replaces one of the figures in a sum. A damaged count may be of any size, so they wrap.
    fn replace(&mut self, old: &Self, new: &Self) {
        let replace = |sum: &mut u64, old: u64, new: u64| *sum = sum.wrapping_sub(old).wrapping_add(new);
        replace(&mut self.usage.bytes, old.usage.bytes, new.usage.bytes);
        replace(&mut self.usage.records, old.usage.records, new.usage.records);
        replace(&mut self.usage.shared_bytes, old.usage.shared_bytes, new.usage.shared_bytes);
        replace(&mut self.live_keys, old.live_keys, new.live_keys);
        replace(&mut self.hint_bytes, old.hint_bytes, new.hint_bytes);
    }
}

/// The figures as of the last tick.
#[derive(Debug)]
pub(super) struct Totals {
    /// By partition number.
    parts: Vec<Figures>,
    sum: Figures,
}

impl Default for Totals {
    fn default() -> Self {
        Self { parts: vec![Figures::default(); PARTITIONS.into()], sum: Figures::default() }
    }
}

impl Core {
    /// Returns the sums as they are now.
    pub(super) fn totals(&self) -> Figures {
        let mut sum = self.totals.sum;
        for partition in self.partitions.changed(Watcher::Tick) {
            if let Some(local) = self.partitions.get(partition) {
                sum.replace(&self.totals.parts[usize::from(partition.number())], &Figures::of(local));
            }
        }
        sum
    }

    /// Returns the partitions that may have changed since the last tick, and counts them again.
    pub(super) fn take_changed_partitions(&mut self) -> Changed {
        let changed = self.partitions.take_changed(Watcher::Tick);
        for partition in changed {
            let Some(local) = self.partitions.get(partition) else { continue };
            let new = Figures::of(local);
            let old = std::mem::replace(&mut self.totals.parts[usize::from(partition.number())], new);
            self.totals.sum.replace(&old, &new);
        }
        changed
    }
}

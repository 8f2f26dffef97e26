//! Sums over a core's partitions. A tick needs several, so only the partitions that have changed are counted again.

use crate::core::local::Local;
use crate::id::PARTITIONS;
use crate::partition::{Changed, Partition, Size, Watcher};

/// The size of the keys that a core holds. It leaves out the log of writes that other nodes have missed, and partitions
/// that it holds for other nodes: it cannot evict those.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The size of the key and cell records.
    pub bytes: u64,
    /// The number of keys and cells.
    pub records: u64,
    /// An estimate of the part of `bytes` that takes no memory, because the cells of a key share it.
    pub shared_bytes: u64,
}

impl Usage {
    /// Records the change of a partition's size.
    pub(super) fn adjust(&mut self, before: Size, after: Size) {
        self.bytes = (self.bytes + after.bytes).saturating_sub(before.bytes);
        self.records = (self.records + after.records).saturating_sub(before.records);
        self.shared_bytes =
            self.shared_bytes.saturating_add_signed(after.shared_bytes.max(0) - before.shared_bytes.max(0));
    }
}

/// The figures of a partition, or their sums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::core) struct Figures {
    pub(in crate::core) usage: Usage,
    pub(in crate::core) live_keys: u64,
    pub(in crate::core) hint_bytes: u64,
}

impl Figures {
    fn of(copy: &Partition) -> Self {
        let mut usage = Usage::default();
        usage.adjust(Default::default(), copy.size());
        Self { usage, live_keys: copy.live_keys(), hint_bytes: copy.hint_bytes() }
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

impl Local {
    /// Returns the sums as they are now.
    pub(in crate::core) fn totals(&self) -> Figures {
        let mut sum = self.totals.sum;
        for partition in self.partitions.changed(Watcher::Tick) {
            if let Some(copy) = self.partitions.get(partition) {
                sum.replace(&self.totals.parts[usize::from(partition.number())], &Figures::of(copy));
            }
        }
        sum
    }

    /// Returns the partitions that may have changed since the last tick, and counts them again.
    pub(in crate::core) fn take_changed_partitions(&mut self) -> Changed {
        let changed = self.partitions.take_changed(Watcher::Tick);
        for partition in changed {
            let Some(copy) = self.partitions.get(partition) else { continue };
            let new = Figures::of(copy);
            let old = std::mem::replace(&mut self.totals.parts[usize::from(partition.number())], new);
            self.totals.sum.replace(&old, &new);
        }
        changed
    }

    /// See [`Core::usage`](crate::Core::usage).
    pub(in crate::core) fn usage(&self) -> Usage {
        self.storage_usage
    }

    pub(in crate::core) fn recompute_usage(&mut self) {
        self.storage_usage = self.totals().usage;
    }
}

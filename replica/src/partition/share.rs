//! The partitions of one core, and which of them may have changed.

use crate::id::{PARTITIONS, PartitionId};
use crate::partition::Partition;

const WORDS: usize = PARTITIONS as usize / 64;

/// A set of partitions, which iterates over them in ascending order. They need not belong to the core.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Changed([u64; WORDS]);

impl Changed {
    const ALL: Self = Self([u64::MAX; WORDS]);

    #[inline]
    fn insert(&mut self, id: PartitionId) {
        let number = usize::from(id.number());
        self.0[number / 64] |= 1 << (number % 64);
    }

    fn union(&mut self, other: &Self) {
        for (own, word) in self.0.iter_mut().zip(other.0) {
            *own |= word;
        }
    }
}

impl Iterator for Changed {
    type Item = PartitionId;

    fn next(&mut self) -> Option<PartitionId> {
        let index = self.0.iter().position(|word| *word != 0)?;
        let bit = self.0[index].trailing_zeros();
        self.0[index] &= !(1 << bit);
        PartitionId::new(index as u16 * 64 + bit as u16)
    }
}

/// Work that looks only at the partitions that have changed since it last did.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Watcher {
    Tick,
    Summaries,
    Retractions,
}

/// The partitions of one core, by their numbers.
#[derive(Debug)]
pub(crate) struct Partitions {
    by_number: Vec<Option<Box<Partition>>>,
    /// Those that no watcher has seen. A mutable borrow adds its partition, so that no change can be missed.
    changed: Changed,
    /// For each watcher, those that only others have seen.
    unseen: [Changed; 3],
}

impl Partitions {
    pub(crate) fn new(partitions: impl IntoIterator<Item = Box<Partition>>) -> Self {
        let mut by_number: Vec<_> = PartitionId::all().map(|_| None).collect();
        for partition in partitions {
            let number = usize::from(partition.id.number());
            by_number[number] = Some(partition);
        }
        Self { by_number, changed: Changed::ALL, unseen: Default::default() }
    }

    pub(crate) fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.by_number[usize::from(id.number())].as_deref()
    }

    pub(crate) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.changed.insert(id);
        self.get_mut_unwatched(id)
    }

    /// As [`Self::get_mut`], for a watcher that resets a field which no other reads.
    pub(crate) fn get_mut_unwatched(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.by_number[usize::from(id.number())].as_deref_mut()
    }

    pub(crate) fn into_boxes(self) -> impl Iterator<Item = Box<Partition>> {
        self.by_number.into_iter().flatten()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Partition> {
        self.by_number.iter().filter_map(Option::as_deref)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.changed = Changed::ALL;
        self.by_number.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// Returns the partitions that may have changed since a watcher last took them.
    pub(crate) fn changed(&self, watcher: Watcher) -> Changed {
        let mut all = self.changed;
        all.union(&self.unseen[watcher as usize]);
        all
    }

    pub(crate) fn take_changed(&mut self, watcher: Watcher) -> Changed {
        let changed = std::mem::take(&mut self.changed);
        for unseen in &mut self.unseen {
            unseen.union(&changed);
        }
        std::mem::take(&mut self.unseen[watcher as usize])
    }

    /// Has a watcher look at a partition again.
    pub(crate) fn revisit(&mut self, watcher: Watcher, id: PartitionId) {
        self.unseen[watcher as usize].insert(id);
    }

    pub(crate) fn revisit_all(&mut self, watcher: Watcher) {
        self.unseen[watcher as usize] = Changed::ALL;
    }
}

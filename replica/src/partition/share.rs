//! The partitions of one core.

use crate::id::{PARTITIONS, PartitionId};
use crate::partition::Partition;

const WORDS: usize = PARTITIONS as usize / 64;

/// The partitions of one core, by their numbers.
#[derive(Debug)]
pub(crate) struct Partitions {
    by_number: Vec<Option<Box<Partition>>>,
    /// One bit for each that may have changed. Every mutable borrow sets it, so that no change can be missed.
    changed: [u64; WORDS],
}

impl Partitions {
    pub(crate) fn new(partitions: impl IntoIterator<Item = Box<Partition>>) -> Self {
        let mut by_number: Vec<_> = PartitionId::all().map(|_| None).collect();
        for partition in partitions {
            let number = usize::from(partition.id.number());
            by_number[number] = Some(partition);
        }
        Self { by_number, changed: [u64::MAX; WORDS] }
    }

    pub(crate) fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.by_number[usize::from(id.number())].as_deref()
    }

    pub(crate) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        let number = usize::from(id.number());
        self.changed[number / 64] |= 1 << (number % 64);
        self.by_number[number].as_deref_mut()
    }

    pub(crate) fn into_boxes(self) -> impl Iterator<Item = Box<Partition>> {
        self.by_number.into_iter().flatten()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Partition> {
        self.by_number.iter().filter_map(Option::as_deref)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.mark_all_changed();
        self.by_number.iter_mut().filter_map(Option::as_deref_mut)
    }

    pub(crate) fn mark_all_changed(&mut self) {
        self.changed = [u64::MAX; WORDS];
    }

    /// Takes a partition that may have changed since it was last taken. It need not be one of this core.
    pub(crate) fn take_changed(&mut self) -> Option<PartitionId> {
        let index = self.changed.iter().position(|word| *word != 0)?;
        let bit = self.changed[index].trailing_zeros();
        self.changed[index] &= !(1 << bit);
        PartitionId::new(index as u16 * 64 + bit as u16)
    }
}

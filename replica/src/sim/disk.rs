//! A simulated disk with a page cache.
//!
//! A write is visible at once, and durable after a sync. A crash keeps a prefix of the unsynced batches, and never part
//! of a batch. The storage engines give the same guarantee for any set of lost and torn sectors, which their own tests
//! check.

use std::collections::VecDeque;

use crate::{Batch, BatchSeq, MemoryStore};

#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    /// The records that the node reads: the durable ones, with the unsynced batches applied.
    pub(crate) visible: MemoryStore,
    durable: MemoryStore,
    unsynced: VecDeque<Batch>,
    /// How many more batches fit, if it is about to be full.
    pub(crate) batches_until_full: Option<usize>,
}

impl Disk {
    /// Creates an empty disk whose store removes large keys by prefix, or one by one.
    pub(crate) fn new(removes_prefixes: bool) -> Self {
        Self::holding(if removes_prefixes { MemoryStore::with_prefix_removal() } else { MemoryStore::new() })
    }

    /// Creates a disk on which these records are durable.
    pub(crate) fn holding(records: MemoryStore) -> Self {
        Self { visible: records.clone(), durable: records, ..Self::default() }
    }

    pub(crate) fn write(&mut self, batch: Batch) {
        self.visible.apply(&batch);
        self.unsynced.push_back(batch);
    }

    pub(crate) fn last_written(&self) -> Option<BatchSeq> {
        self.unsynced.back().map(|batch| batch.seq)
    }

    /// Takes the space for one batch, and returns whether there was any.
    pub(crate) fn reserve_batch(&mut self) -> bool {
        let has_room = self.batches_until_full != Some(0);
        self.batches_until_full = self.batches_until_full.map(|room| room.saturating_sub(1));
        has_room
    }

    /// Syncs batches up to `upto`, and returns whether all of them fit.
    pub(crate) fn sync(&mut self, upto: BatchSeq) -> bool {
        while self.unsynced.front().is_some_and(|batch| batch.seq <= upto) {
            if !self.reserve_batch() {
                return false;
            }
            if let Some(batch) = self.unsynced.pop_front() {
                self.durable.apply(&batch);
            }
        }
        true
    }

    /// The machine stops; `kept` of the unsynced batches happen to have reached the disk, if there was room.
    pub(crate) fn crash(&mut self, kept: usize) {
        let kept = kept.min(self.batches_until_full.unwrap_or(usize::MAX));
        for batch in self.unsynced.drain(..).take(kept) {
            self.durable.apply(&batch);
        }
        self.visible = self.durable.clone();
    }

    /// A crash that no real engine here allows: of the unsynced batches, only the records that `reached` picks
    /// are on disk.
    pub(crate) fn crash_tearing(&mut self, reached: impl Fn(&[u8]) -> bool) {
        for mut batch in self.unsynced.drain(..) {
            batch.edits.retain(|key, _| reached(key));
            self.durable.apply(&batch);
        }
        self.visible = self.durable.clone();
    }

    pub(crate) fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    pub(crate) fn durable(&self) -> &MemoryStore {
        &self.durable
    }

    /// Silently deletes a record, or overwrites it with `instead`.
    pub(crate) fn corrupt(&mut self, key: &[u8], instead: Option<&[u8]>) {
        let edits = std::collections::BTreeMap::from([(key.to_vec(), instead.map(<[u8]>::to_vec))]);
        let batch = Batch { seq: BatchSeq::default(), edits };
        self.visible.apply(&batch);
        self.durable.apply(&batch);
    }
}

//! Evicts clean records by the CLOCK algorithm: a hand goes round all leaves, and drops what was not used since its last
//! visit.

use std::sync::Arc;

use crate::store::table::{TABLES, Table};
use crate::store::tree::{DIRTY, Node, WRITTEN};

/// The hand stops after leaves of this size, to check whether enough is evicted.
const STEP_BYTES: usize = 64 * 1024;
/// One call visits leaves of at most this many times the excess.
const EFFORT: usize = 16;
/// Nothing is evicted while clean records take less than this part of the limit: the search would be long.
const MIN_CLEAN_DIVISOR: usize = 8;

/// The position of the hand.
#[derive(Debug, Default)]
pub(super) struct Hand {
    /// The partition number times the number of tables, plus the table's index.
    tree: usize,
    path: Option<Vec<u8>>,
    /// The table's size and the store's checkpoint after two whole rounds, which leave nothing to evict.
    exhausted_at: Option<(usize, u32)>,
}

impl Node {
    /// Returns whether the store has a record as it is here, given its last checkpoint.
    pub(in crate::store) fn is_clean(&self, index: usize, stored_checkpoint: u32) -> bool {
        let flags = self.flags(index);
        flags & DIRTY == 0 && (flags & WRITTEN == 0 || self.written_in <= stored_checkpoint)
    }
}

impl Table {
    /// Evicts records while the table is over its limit, with a bounded effort.
    #[inline]
    pub(crate) fn evict(&mut self) {
        if self.bytes > self.limit_bytes {
            self.move_hand();
        }
    }

    fn move_hand(&mut self) {
        if self.bytes.saturating_sub(self.dirty_bytes + self.written_bytes) <= self.limit_bytes / MIN_CLEAN_DIVISOR {
            return;
        }
        let stored_checkpoint = self.stored_checkpoint;
        let is_unchanged =
            |(bytes, checkpoint)| checkpoint == stored_checkpoint && self.bytes.abs_diff(bytes) < STEP_BYTES;
        if self.hand.exhausted_at.is_some_and(is_unchanged) {
            return;
        }
        let trees = self.partitions.len() * TABLES.len();
        let mut effort_bytes = ((self.bytes - self.limit_bytes) * EFFORT).max(STEP_BYTES).min(2 * self.bytes);
        let mut trees_left = 2 * trees;
        while self.bytes > self.limit_bytes && effort_bytes > 0 && trees_left > 0 {
            let (number, table) = (self.hand.tree / TABLES.len(), self.hand.tree % TABLES.len());
            let partition = self.partitions[number].as_mut();
            if let Some(partition) = partition.filter(|it| self.hand.path.is_some() || !it.tables[table].tree.is_bare())
            {
                let [high, low] = (number as u16).to_be_bytes();
                let start = [TABLES[table], high, low];
                let from = self.hand.path.as_deref().unwrap_or(&start);
                let tree = &mut partition.tables[table].tree;
                let before = tree.bytes();
                self.hand.path = tree.replace_leaves((from, None), STEP_BYTES, &mut |leaf| {
                    effort_bytes = effort_bytes.saturating_sub(leaf.bytes());
                    let is_kept = |index: &usize| leaf.take_used(*index) || !leaf.is_clean(*index, stored_checkpoint);
                    let kept: Vec<usize> = (0..leaf.len()).filter(is_kept).collect();
                    if kept.len() < leaf.len() || leaf.has_much_spare_room() {
                        *leaf = Arc::new(leaf.with_only(&kept));
                    }
                });
                self.bytes = self.bytes + tree.bytes() - before;
            }
            if self.hand.path.is_none() {
                self.hand.tree = (self.hand.tree + 1) % trees;
                trees_left -= 1;
            }
        }
        self.hand.exhausted_at = (trees_left == 0).then_some((self.bytes, stored_checkpoint));
    }
}

//! [`Block`], consecutive cells of a rank index. A cell takes twelve bytes and its name, and no allocation of its own.

use super::ScoreBits;

/// A block with more cells, or with more bytes of names in several cells, is split. An edit moves what follows it.
pub(super) const MAX_CELLS: usize = 256;
const MAX_NAME_BYTES: usize = 8 * 1024;

#[derive(Debug, Default)]
pub(super) struct Block {
    scores: Vec<ScoreBits>,
    /// The end of each name in `names`.
    name_ends: Vec<u32>,
    names: Vec<u8>,
}

/// Makes room for more items. Doubling would leave a quarter of an index unused.
fn reserve<T>(items: &mut Vec<T>, more: usize) {
    if items.capacity() - items.len() < more {
        items.reserve_exact(more.max(items.len() / 8).max(8));
    }
}

impl Block {
    /// Takes the first of these cells, and leaves room for as many inserts.
    pub(super) fn half_full<'n>(cells: impl Iterator<Item = (ScoreBits, &'n [u8])> + Clone) -> Self {
        let mut len = 0;
        let mut name_bytes = 0;
        for (_, name) in cells.clone().take(MAX_CELLS / 2) {
            len += 1;
            name_bytes += name.len();
            if name_bytes >= MAX_NAME_BYTES / 2 {
                break;
            }
        }
        Self::of(cells.take(len), len, name_bytes)
    }

    fn of<'n>(cells: impl Iterator<Item = (ScoreBits, &'n [u8])>, len: usize, name_bytes: usize) -> Self {
        let mut block = Self {
            scores: Vec::with_capacity(len),
            name_ends: Vec::with_capacity(len),
            names: Vec::with_capacity(name_bytes),
        };
        for (score, name) in cells {
            block.scores.push(score);
            block.names.extend_from_slice(name);
            block.name_ends.push(block.names.len() as u32);
        }
        block
    }

    pub(super) fn len(&self) -> usize {
        self.scores.len()
    }

    pub(super) fn score(&self, at: usize) -> ScoreBits {
        self.scores[at]
    }

    pub(super) fn name(&self, at: usize) -> &[u8] {
        &self.names[self.name_start(at)..self.name_ends[at] as usize]
    }

    fn name_start(&self, at: usize) -> usize {
        self.name_ends[..at].last().map_or(0, |end| *end as usize)
    }

    /// Returns the first position at which the predicate is false. It must be false for all later ones too.
    pub(super) fn partition_point(&self, predicate: impl Fn(&Self, usize) -> bool) -> usize {
        self.scores.partition_point(|score| self.scores.element_offset(score).is_some_and(|at| predicate(self, at)))
    }

    pub(super) fn insert(&mut self, at: usize, score: ScoreBits, name: &[u8]) {
        let start = self.name_start(at);
        reserve(&mut self.scores, 1);
        reserve(&mut self.name_ends, 1);
        reserve(&mut self.names, name.len());
        self.scores.insert(at, score);
        self.name_ends.insert(at, start as u32);
        self.name_ends[at..].iter_mut().for_each(|end| *end += name.len() as u32);
        self.names.splice(start..start, name.iter().copied());
    }

    pub(super) fn remove(&mut self, at: usize) {
        let name = self.name_start(at)..self.name_ends[at] as usize;
        self.scores.remove(at);
        self.name_ends.remove(at);
        self.name_ends[at..].iter_mut().for_each(|end| *end -= name.len() as u32);
        self.names.drain(name);
        if self.len() < self.scores.capacity() / 4 {
            *self = self.copy_of(0..self.len());
        }
    }

    /// Returns its second half if it is too large, and keeps the first.
    pub(super) fn split_if_full(&mut self) -> Option<Self> {
        if self.len() <= MAX_CELLS && (self.names.len() <= MAX_NAME_BYTES || self.len() == 1) {
            return None;
        }
        let tail = self.copy_of(self.len() / 2..self.len());
        *self = self.copy_of(0..self.len() / 2);
        Some(tail)
    }

    fn copy_of(&self, cells: std::ops::Range<usize>) -> Self {
        let name_bytes = self.name_start(cells.end) - self.name_start(cells.start);
        Self::of(cells.clone().map(|at| (self.score(at), self.name(at))), cells.len(), name_bytes)
    }
}

//! Rank indexes: map the cells of a key to their ranks and back.
//!
//! Cells are stored in name order, which is not score order, and walking to a rank takes linear time. So a large key's
//! index is built on first use, and kept in memory and up to date while it is in use. It is only a cache: when in doubt
//! it is dropped and rebuilt from the cells.

mod block;
mod trial;

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crdt::reading;

use crate::id::Cell;
use crate::model::place::CellKind;
use crate::partition::indexes::ranks::block::Block;

/// Indexes of fewer cells are built on demand and not cached.
const MIN_CACHED_CELLS: usize = 8;
/// An index of fewer cells is cheap to build again. It is cached only while it is in steady use, and all indexes take little memory.
const SMALL_CELLS: u64 = 256;
const SMALL_IDLE_ROUNDS: u32 = 2;
const SMALL_CACHED_BYTES: usize = 4 * 1024 * 1024;
/// A sorted set of this size is indexed as it grows and by the scrub, and its index is kept while it is idle.
pub(in crate::partition) const EAGER_INDEX_SCORES: u64 = 4_096;
/// The memory limit for all indexes of one core.
const MAX_CACHED_BYTES: usize = 256 * 1024 * 1024;
/// An unused index is dropped after this many one-second rounds.
const MAX_IDLE_ROUNDS: u32 = 60;
/// The memory of an indexed cell, excluding its name.
const ENTRY_BYTES: usize = 16;

/// A score as bits that sort like the score. Cells of other kinds all have the same value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ScoreBits(u64);

impl ScoreBits {
    const SIGN: u64 = 1 << 63;

    fn of(score: f64) -> Self {
        // Treat -0 as 0.
        let bits = (score + 0.0).to_bits();
        Self(if bits & Self::SIGN == 0 { bits | Self::SIGN } else { !bits })
    }

    /// Returns the score, or 0 for a cell of another kind.
    fn score(self) -> f64 {
        match self.0 {
            0 => 0.0,
            bits if bits & Self::SIGN == 0 => f64::from_bits(!bits),
            bits => f64::from_bits(bits ^ Self::SIGN),
        }
    }
}

/// The sort position of a cell among those of its kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SortKey {
    /// Not determined.
    #[default]
    Unknown,
    /// Unranked: the cell is absent, or its score is not a number.
    Unranked,
    At(Score),
}

/// The primary sort key of a cell. Names break ties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Score(ScoreBits);

impl SortKey {
    /// The position of a present cell that has no score.
    pub(in crate::partition) const BY_NAME: Self = Self::At(Score(ScoreBits(0)));

    pub(in crate::partition) fn of(kind: CellKind, live: &Cell) -> Self {
        match kind {
            _ if !reading::is_present(live) => Self::Unranked,
            CellKind::Score => reading::winner(live).map_or(Self::Unranked, |text| Self::of_score(&text)),
            _ => Self::BY_NAME,
        }
    }

    pub(in crate::partition) fn of_score(text: &[u8]) -> Self {
        let float = || std::str::from_utf8(text).ok()?.parse().ok();
        let number = reading::parse_integer(text).map(|it| it as f64).or_else(float).filter(|it| !it.is_nan());
        number.map_or(Self::Unranked, |number| Self::At(Score(ScoreBits::of(number))))
    }
}

/// The cells of one kind of a key, in order: by score, and then by name. A lookup takes O(log cells).
#[derive(Debug, Default)]
pub(in crate::partition) struct RankIndex {
    /// No block is empty.
    blocks: Vec<Block>,
    /// The rank that follows each block. A change adds to those after it, which is one vector instruction for several hundred cells.
    ends: Vec<u32>,
    bytes: usize,
}

impl RankIndex {
    fn of(IndexBuilder { mut cells, names, .. }: IndexBuilder) -> Self {
        let name = |range: &Range<usize>| &names[range.clone()];
        cells.sort_unstable_by(|one, other| one.0.cmp(&other.0).then_with(|| name(&one.1).cmp(name(&other.1))));
        let mut index = Self { bytes: cells.len() * ENTRY_BYTES + names.len(), ..Self::default() };
        let mut rest = &cells[..];
        while !rest.is_empty() {
            let block = Block::half_full(rest.iter().map(|(score, range)| (*score, name(range))));
            rest = &rest[block.len()..];
            index.ends.push((cells.len() - rest.len()) as u32);
            index.blocks.push(block);
        }
        index
    }

    pub(in crate::partition) fn len(&self) -> u64 {
        self.before_block(self.blocks.len())
    }

    /// Returns the block and the position there of the first cell for which the predicate is false. It must be false for all later ones
    /// too. After the last cell that is the end of the last block.
    fn position(&self, predicate: impl Fn(&Block, usize) -> bool) -> (usize, usize) {
        let Some((_, earlier)) = self.blocks.split_last() else { return (0, 0) };
        let at = earlier.partition_point(|block| predicate(block, block.len() - 1));
        (at, self.blocks[at].partition_point(predicate))
    }

    /// Returns the block that has or would have a cell, and its position there.
    fn find(&self, score: ScoreBits, name: &[u8]) -> (usize, Result<usize, usize>) {
        let compare = |block: &Block, at: usize| block.score(at).cmp(&score).then_with(|| block.name(at).cmp(name));
        let (at, offset) = self.position(|block, offset| compare(block, offset).is_lt());
        let is_there = self.blocks.get(at).is_some_and(|block| offset < block.len() && compare(block, offset).is_eq());
        (at, if is_there { Ok(offset) } else { Err(offset) })
    }

    fn before_block(&self, at: usize) -> u64 {
        self.ends[..at].last().map_or(0, |end| u64::from(*end))
    }

    fn insert(&mut self, score: ScoreBits, name: &[u8]) {
        let (at, Err(offset)) = self.find(score, name) else { return };
        if self.blocks.is_empty() {
            self.blocks.push(Block::default());
            self.ends.push(0);
        }
        self.bytes += ENTRY_BYTES + name.len();
        self.blocks[at].insert(offset, score, name);
        self.ends[at..].iter_mut().for_each(|end| *end += 1);
        if let Some(tail) = self.blocks[at].split_if_full() {
            self.ends.insert(at, self.ends[at] - tail.len() as u32);
            self.blocks.insert(at + 1, tail);
        }
    }

    fn remove(&mut self, score: ScoreBits, name: &[u8]) {
        let (at, Ok(offset)) = self.find(score, name) else { return };
        self.bytes -= ENTRY_BYTES + name.len();
        self.blocks[at].remove(offset);
        self.ends[at..].iter_mut().for_each(|end| *end -= 1);
        if self.blocks[at].len() == 0 {
            self.blocks.remove(at);
            self.ends.remove(at);
        }
    }

    /// Passes the index to `then` without some of its cells, which have no scores.
    pub(in crate::partition) fn without<R>(&mut self, names: &[Vec<u8>], then: impl FnOnce(&Self) -> R) -> R {
        let len = self.len();
        for name in names {
            self.remove(ScoreBits::default(), name);
        }
        let result = then(self);
        for name in names {
            self.insert(ScoreBits::default(), name);
        }
        debug_assert_eq!(self.len(), len, "the index had all of them");
        result
    }

    /// Returns the rank of a cell, if it is indexed.
    pub(in crate::partition) fn rank(&self, score: Score, name: &[u8]) -> Option<u64> {
        let (at, offset) = self.find(score.0, name);
        Some(self.before_block(at) + offset.ok()? as u64)
    }

    /// Returns the ranks of the cells with names in this range, if all have the same score.
    pub(in crate::partition) fn ranks_by_name(
        &self,
        least: Bound<&[u8]>,
        greatest: Bound<&[u8]>,
    ) -> Option<Range<u64>> {
        let (Some(first), Some(last)) = (self.blocks.first(), self.blocks.last()) else { return Some(0..0) };
        if first.score(0) != last.score(last.len() - 1) {
            return None;
        }
        Some(self.range((least, greatest), |block, at, name| block.name(at).cmp(name)))
    }

    /// Like [`Self::position`], as a rank.
    fn partition_point(&self, predicate: impl Fn(&Block, usize) -> bool) -> u64 {
        let (at, offset) = self.position(predicate);
        self.before_block(at) + offset as u64
    }

    /// Returns the ranks of the cells with scores in this range.
    pub(in crate::partition) fn ranks_by_score(&self, least: Bound<f64>, greatest: Bound<f64>) -> Range<u64> {
        self.range((least.map(ScoreBits::of), greatest.map(ScoreBits::of)), |block, at, score| {
            block.score(at).cmp(score)
        })
    }

    /// Returns the ranks between two bounds, under the given comparison.
    fn range<T>(
        &self,
        (least, greatest): (Bound<T>, Bound<T>),
        compare: impl Fn(&Block, usize, &T) -> std::cmp::Ordering,
    ) -> Range<u64> {
        let from = match &least {
            Bound::Unbounded => 0,
            Bound::Included(least) => self.partition_point(|block, at| compare(block, at, least).is_lt()),
            Bound::Excluded(least) => self.partition_point(|block, at| compare(block, at, least).is_le()),
        };
        let to = match &greatest {
            Bound::Unbounded => self.len(),
            Bound::Included(greatest) => self.partition_point(|block, at| compare(block, at, greatest).is_le()),
            Bound::Excluded(greatest) => self.partition_point(|block, at| compare(block, at, greatest).is_lt()),
        };
        from..to.max(from)
    }

    /// Returns the cells at each of these ranks that exists, with their scores.
    pub(in crate::partition) fn at_each(&self, ranks: &[u64]) -> impl Iterator<Item = (&[u8], f64)> {
        ranks.iter().filter_map(|rank| self.at(*rank..u64::MAX).next())
    }

    /// Returns the cells in a range of ranks, with their scores (0 if none). O(log cells + results).
    pub(in crate::partition) fn at(&self, ranks: Range<u64>) -> impl Iterator<Item = (&[u8], f64)> {
        let first = self.ends.partition_point(|end| u64::from(*end) <= ranks.start);
        let mut skip = ranks.start - self.before_block(first);
        let from = self.blocks[first..].iter().flat_map(move |block| {
            let offsets = std::mem::take(&mut skip) as usize..block.len();
            offsets.map(|at| (block.name(at), block.score(at).score()))
        });
        from.take(usize::try_from(ranks.end.saturating_sub(ranks.start)).unwrap_or(usize::MAX))
    }
}

/// An index being built.
#[derive(Debug)]
pub(in crate::partition) struct IndexBuilder {
    kind: CellKind,
    /// Each with its place in `names`.
    cells: Vec<(ScoreBits, Range<usize>)>,
    names: Vec<u8>,
}

impl IndexBuilder {
    pub(in crate::partition) fn new(kind: CellKind) -> Self {
        Self { kind, cells: Vec::new(), names: Vec::new() }
    }

    /// Adds a present cell, with its winning value.
    pub(in crate::partition) fn add(&mut self, name: &[u8], value: &[u8]) {
        let sort_key = if self.kind == CellKind::Score { SortKey::of_score(value) } else { SortKey::BY_NAME };
        if let SortKey::At(Score(score)) = sort_key {
            self.cells.push((score, self.names.len()..self.names.len() + name.len()));
            self.names.extend_from_slice(name);
        }
    }
}

/// The memory used by all indexes of one core.
#[derive(Clone, Debug, Default)]
pub(crate) struct IndexBudget(Arc<AtomicUsize>);

#[derive(Debug)]
struct CachedIndex {
    index: RankIndex,
    /// The number of cache cleanup passes since its last use.
    idle_rounds: u32,
    /// The last transaction that has changed it.
    changed_in: u64,
}

/// The cached indexes of a partition.
#[derive(Debug, Default)]
pub(in crate::partition) struct RankIndexes {
    memory_budget: IndexBudget,
    indexes_by_key: BTreeMap<Vec<u8>, BTreeMap<CellKind, CachedIndex>>,
    /// The last index that was built but not cached. One command may use it several times.
    last_uncached_index: Option<(Vec<u8>, CellKind, RankIndex)>,
    /// The memory used by the cached indexes.
    cached_bytes: usize,
    /// The number of the current transaction, and whether it has changed an index.
    transaction: u64,
    has_changes: bool,
    trial: Option<trial::Changes>,
}

/// A clone is empty, under the same budget.
impl Clone for RankIndexes {
    fn clone(&self) -> Self {
        let mut empty = Self::default();
        empty.set_budget(self.memory_budget.clone());
        empty
    }
}

impl Drop for RankIndexes {
    fn drop(&mut self) {
        self.clear();
    }
}

impl RankIndexes {
    pub(in crate::partition) fn set_budget(&mut self, budget: IndexBudget) {
        self.clear();
        self.memory_budget = budget;
    }

    /// Returns whether the key may have an index.
    pub(in crate::partition) fn may_have(&self, key: &[u8]) -> bool {
        self.last_uncached_index.is_some() || !self.indexes_by_key.is_empty() && self.indexes_by_key.contains_key(key)
    }

    /// Returns whether an index of these cells is cached.
    pub(in crate::partition) fn has(&self, key: &[u8], kind: CellKind) -> bool {
        !self.indexes_by_key.is_empty() && self.indexes_by_key.get(key).is_some_and(|kinds| kinds.contains_key(&kind))
    }

    /// Returns the index of these cells, if there is one.
    pub(in crate::partition) fn get(&mut self, key: &[u8], kind: CellKind) -> Option<&mut RankIndex> {
        if let Some((_, _, index)) = self.last_uncached_index.as_mut().filter(|(of, its, _)| of == key && *its == kind)
        {
            return Some(index);
        }
        let cached = self.indexes_by_key.get_mut(key)?.get_mut(&kind)?;
        cached.idle_rounds = 0;
        Some(&mut cached.index)
    }

    /// Builds an index from a draft and passes it to `then`. Caches it if it is large and there is room.
    pub(in crate::partition) fn build<R>(
        &mut self,
        key: &[u8],
        builder: IndexBuilder,
        then: impl FnOnce(&mut RankIndex) -> R,
    ) -> R {
        let kind = builder.kind;
        let mut index = RankIndex::of(builder);
        let result = then(&mut index);
        let taken = self.memory_budget.0.load(Ordering::Relaxed);
        let limit_bytes = if index.len() < SMALL_CELLS { SMALL_CACHED_BYTES } else { MAX_CACHED_BYTES };
        if index.len() >= MIN_CACHED_CELLS as u64 && taken + index.bytes <= limit_bytes {
            self.add_bytes(index.bytes as isize);
            self.indexes_by_key
                .entry(key.to_vec())
                .or_default()
                .insert(kind, CachedIndex { index, idle_rounds: 0, changed_in: self.transaction });
            // The index may include uncommitted changes of this event.
            self.has_changes = true;
            if let Some(trial) = &mut self.trial {
                trial.note_built(key, kind);
            }
        } else {
            self.last_uncached_index = Some((key.to_vec(), kind, index));
        }
        result
    }

    /// Updates the index after a cell's sort position changed.
    pub(in crate::partition) fn update(&mut self, key: &[u8], kind: CellKind, name: &[u8], from: SortKey, to: SortKey) {
        self.last_uncached_index = None;
        if from == to && from != SortKey::Unknown || self.indexes_by_key.is_empty() {
            return;
        }
        let Some(cached) = self.indexes_by_key.get_mut(key).and_then(|kinds| kinds.get_mut(&kind)) else { return };
        let before = cached.index.bytes as isize;
        match from {
            SortKey::Unknown => return self.invalidate(key),
            SortKey::Unranked => {}
            SortKey::At(Score(score)) => cached.index.remove(score, name),
        }
        if let SortKey::At(Score(score)) = to {
            cached.index.insert(score, name);
        }
        let grown = cached.index.bytes as isize - before;
        cached.changed_in = self.transaction;
        self.has_changes = true;
        if let Some(trial) = &mut self.trial {
            trial.note_update(key, kind, name, from, to);
        }
        self.add_bytes(grown);
    }

    fn add_bytes(&mut self, delta: isize) {
        self.cached_bytes = self.cached_bytes.wrapping_add_signed(delta);
        self.memory_budget.0.fetch_add(delta as usize, Ordering::Relaxed);
    }

    /// Drops the indexes of a key.
    pub(in crate::partition) fn invalidate(&mut self, key: &[u8]) {
        self.last_uncached_index = None;
        let bytes: usize = self.indexes_by_key.remove(key).iter().flatten().map(|(_, kept)| kept.index.bytes).sum();
        self.add_bytes(-(bytes as isize));
    }

    /// Drops the indexes that the current event changed, after it was rolled back.
    pub(in crate::partition) fn roll_back(&mut self) {
        self.last_uncached_index = None;
        if std::mem::take(&mut self.has_changes) {
            let all = self.indexes_by_key.iter();
            let changed = all.filter(|(_, kinds)| kinds.values().any(|it| it.changed_in == self.transaction));
            Vec::from_iter(changed.map(|(key, _)| key.clone())).iter().for_each(|key| self.invalidate(key));
        }
    }

    /// Commits the changes of the current event.
    #[inline]
    pub(in crate::partition) fn commit(&mut self) {
        if self.last_uncached_index.is_some() {
            self.last_uncached_index = None;
        }
        self.transaction += u64::from(std::mem::take(&mut self.has_changes));
    }

    /// Ages the indexes by one round. Drops idle ones, and all of this partition's if the budget is exceeded.
    pub(in crate::partition) fn age(&mut self) {
        self.last_uncached_index = None;
        if self.indexes_by_key.is_empty() {
            return;
        }
        let is_over_budget = self.memory_budget.0.load(Ordering::Relaxed) > MAX_CACHED_BYTES;
        let is_idle = |it: &CachedIndex| {
            it.idle_rounds > if it.index.len() < SMALL_CELLS { SMALL_IDLE_ROUNDS } else { MAX_IDLE_ROUNDS }
        };
        let mut idle = Vec::new();
        for (key, kinds) in &mut self.indexes_by_key {
            kinds.values_mut().for_each(|it| it.idle_rounds = it.idle_rounds.saturating_add(1));
            let is_large = kinds.get(&CellKind::Score).is_some_and(|it| it.index.len() >= EAGER_INDEX_SCORES);
            if is_over_budget || !is_large && kinds.values().all(is_idle) {
                idle.push(key.clone());
            }
        }
        idle.iter().for_each(|key| self.invalidate(key));
    }

    /// Drops all indexes.
    pub(in crate::partition) fn clear(&mut self) {
        self.last_uncached_index = None;
        self.indexes_by_key.clear();
        let bytes = self.cached_bytes as isize;
        self.add_bytes(-bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Bound;

    use quickcheck::quickcheck;

    use super::{CellKind, IndexBuilder, RankIndex, Score, ScoreBits};

    #[test]
    fn score_bits_sort_like_their_scores_and_round_trip() {
        let scores = [f64::NEG_INFINITY, -1e300, -2.5, -1.0, 0.0, 1e-300, 1.0, 2.5, 9e15, f64::INFINITY];
        for pair in scores.windows(2) {
            assert!(ScoreBits::of(pair[0]) < ScoreBits::of(pair[1]), "{pair:?}");
        }
        assert_eq!(ScoreBits::of(-0.0), ScoreBits::of(0.0));
        assert_eq!(scores.map(|score| ScoreBits::of(score).score()), scores);
    }

    quickcheck! {
        /// The model is a `BTreeSet`, in which ranks are counted.
        fn ranks_match_a_sorted_set_after_random_edits(begin: Vec<(i8, u8)>, changes: Vec<(bool, i8, u8)>) -> bool {
            let cell = |score: i8, name: u8| (ScoreBits::of(f64::from(score)), vec![name; usize::from(name) * 4]);
            let mut model: BTreeSet<_> = begin.iter().map(|(score, name)| cell(*score, *name)).collect();
            let mut builder = IndexBuilder::new(CellKind::Score);
            model.iter().rev().for_each(|(weight, name)| builder.add(name, weight.score().to_string().as_bytes()));
            let mut order = RankIndex::of(builder);
            for (is_insert, score, name) in changes {
                let (weight, name) = cell(score, name);
                if is_insert {
                    order.insert(weight, &name);
                    model.insert((weight, name));
                } else {
                    order.remove(weight, &name);
                    model.remove(&(weight, name));
                }
            }
            let all: Vec<(Vec<u8>, f64)> = order.at(0..order.len()).map(|(name, score)| (name.to_vec(), score)).collect();
            let expected: Vec<_> = model.iter().map(|(weight, name)| (name.clone(), weight.score())).collect();
            let bytes: usize = model.iter().map(|(_, name)| super::ENTRY_BYTES + name.len()).sum();
            let places = model.iter().enumerate().all(|(at, (weight, name))| {
                order.rank(Score(*weight), name) == Some(at as u64)
                    && order.at_each(&[at as u64, u64::MAX]).map(|(found, _)| found).eq([name.as_slice()])
                    && order.at(at as u64..at as u64 + 1).next().is_some_and(|(found, _)| found == name.as_slice())
            });
            let ranges = [(-5.0, 7.0), (0.0, 0.0), (9.0, -9.0)].into_iter().all(|(least, greatest)| {
                let count = |from: &dyn Fn(f64) -> bool| {
                    expected.iter().filter(|(_, score)| from(*score)).count() as u64
                };
                let closed = order.ranks_by_score(Bound::Included(least), Bound::Included(greatest));
                let open = order.ranks_by_score(Bound::Excluded(least), Bound::Excluded(greatest));
                closed.end - closed.start == count(&|score| score >= least && score <= greatest)
                    && open.end - open.start == count(&|score| score > least && score < greatest)
            });
            all == expected && order.bytes == bytes && places && ranges && order.blocks.iter().all(|block| block.len() > 0)
        }
    }

    #[test]
    fn range_by_name_works_only_if_all_scores_are_equal() {
        let mut index = RankIndex::default();
        assert_eq!(index.ranks_by_name(Bound::Unbounded, Bound::Unbounded), Some(0..0));
        for name in ["b", "d", "a", "c"] {
            index.insert(ScoreBits::of(1.0), name.as_bytes());
        }
        let named = |least: Bound<&str>, greatest: Bound<&str>| {
            index.ranks_by_name(least.map(str::as_bytes), greatest.map(str::as_bytes))
        };
        assert_eq!(named(Bound::Unbounded, Bound::Unbounded), Some(0..4));
        assert_eq!(named(Bound::Included("b"), Bound::Excluded("d")), Some(1..3));
        assert_eq!(named(Bound::Excluded("b"), Bound::Included("d")), Some(2..4));
        assert_eq!(named(Bound::Included("x"), Bound::Unbounded), Some(4..4));
        assert_eq!(named(Bound::Included("c"), Bound::Included("b")), Some(2..2));
        index.insert(ScoreBits::of(2.0), b"a");
        assert_eq!(index.ranks_by_name(Bound::Unbounded, Bound::Unbounded), None);
    }

    #[test]
    fn large_index_splits_into_blocks_and_keeps_its_ranks() {
        let mut index = RankIndex::default();
        let name = |n: u32| n.wrapping_mul(2_654_435_761).to_be_bytes();
        for n in 0..10_000 {
            index.insert(ScoreBits::of(f64::from(n % 100)), &name(n));
        }
        assert_eq!(index.len(), 10_000);
        assert!(index.blocks.len() > 40 && index.blocks.iter().all(|block| block.len() <= super::block::MAX_CELLS));
        assert_eq!(index.ranks_by_score(Bound::Included(10.0), Bound::Excluded(12.0)), 1_000..1_200);
        assert!(index.at(1_000..1_100).all(|(_, score)| score == 10.0));
        for n in 0..10_000 {
            index.remove(ScoreBits::of(f64::from(n % 100)), &name(n));
        }
        assert!(index.blocks.is_empty() && index.bytes == 0);
    }
}

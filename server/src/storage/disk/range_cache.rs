//! Caches the ranges of records that scans have read, so that no scan steps over the same tombstones twice.
//!
//! An LSM tree keeps a tombstone for each removed record until it compacts, and a scan reads them all. A queue would
//! therefore cost more with every job. A cached range is complete: it holds every record between its bounds, and each
//! edit updates it. A scan reads from memory inside a range, and from the store between ranges, which then grow together.
//!
//! A range that outgrows its limit keeps only its two ends, where queues are pushed and popped.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use replica::{StoreError, Visit, prefix_end};

use crate::storage::generation::Direction;

/// The cost of a record or a range besides its bytes: allocations and its share of a tree node.
const ENTRY_BYTES: usize = 112;

/// Scans the store from a key up to, and not including, another.
pub(super) type Source<'a> = dyn Fn(&[u8], &[u8], &mut Visit<'_>) -> Result<(), StoreError> + 'a;

/// The size limits of a cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// All ranges together.
    bytes: usize,
    /// One range.
    range_bytes: usize,
    /// A larger value stays in the store, and only its key is cached.
    value_bytes: usize,
    /// The most that one scan may add. It bounds the cost for a large key that is read only once.
    scan_bytes: usize,
    /// The size of each end that an oversized range keeps, and how far a scan reads ahead.
    end_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { bytes: 16 << 20, range_bytes: 1 << 20, value_bytes: 4 << 10, scan_bytes: 128 << 10, end_bytes: 4 << 10 }
    }
}

/// Records by key. A value that is too large to cache is `None`.
type Records = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

fn entry_bytes(key: &[u8], value: Option<&Vec<u8>>) -> usize {
    ENTRY_BYTES + key.len() + value.map_or(0, Vec::len)
}

/// Returns the smallest key after this one.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// All records from `start` up to, and not including, `end`.
#[derive(Debug, Default)]
struct Range {
    start: Vec<u8>,
    end: Vec<u8>,
    records: Records,
    record_bytes: usize,
    /// The number of the last scan that read it.
    last_scan: u64,
}

impl Range {
    /// Returns its memory. The cache's index holds a second copy of `start`.
    fn bytes(&self) -> usize {
        2 * (ENTRY_BYTES + self.start.len()) + self.end.len() + self.record_bytes
    }

    fn put(&mut self, key: &[u8], value: &[u8], limits: &Limits) {
        let value = (value.len() <= limits.value_bytes).then(|| value.to_vec());
        self.record_bytes += entry_bytes(key, value.as_ref());
        self.record_bytes -= self.records.insert(key.to_vec(), value).map_or(0, |old| entry_bytes(key, old.as_ref()));
    }

    fn remove(&mut self, key: &[u8]) {
        self.record_bytes -= self.records.remove(key).map_or(0, |old| entry_bytes(key, old.as_ref()));
    }

    /// Joins the range that starts where this one ends, in time proportional to the smaller of the two.
    fn join(mut self, mut next: Self) -> Self {
        if self.records.len() < next.records.len() {
            std::mem::swap(&mut self.records, &mut next.records);
        }
        self.records.extend(next.records);
        let record_bytes = self.record_bytes + next.record_bytes;
        let last_scan = self.last_scan.max(next.last_scan);
        Self { end: next.end, record_bytes, last_scan, ..self }
    }

    /// Drops all but about `end_bytes` at each end.
    fn into_ends(mut self, end_bytes: usize) -> [Self; 2] {
        debug_assert!(self.record_bytes > 2 * end_bytes, "the ends of an oversized range do not meet");
        let mut head = Self { start: self.start, last_scan: self.last_scan, ..Self::default() };
        let mut tail = Self { end: self.end, last_scan: self.last_scan, ..Self::default() };
        while let Some((key, value)) = self.records.pop_first() {
            if head.record_bytes + entry_bytes(&key, value.as_ref()) > end_bytes {
                head.end.clone_from(&key);
                self.records.insert(key, value);
                break;
            }
            head.record_bytes += entry_bytes(&key, value.as_ref());
            head.records.insert(key, value);
        }
        while let Some((key, value)) = self.records.pop_last() {
            if tail.record_bytes + entry_bytes(&key, value.as_ref()) > end_bytes {
                tail.start = successor(&key);
                break;
            }
            tail.record_bytes += entry_bytes(&key, value.as_ref());
            tail.records.insert(key, value);
        }
        [head, tail]
    }

    /// Visits its records between two keys.
    fn visit(&self, scan: &mut Scan<'_, '_>, from: &[u8], end: &[u8]) -> Result<ControlFlow<()>, StoreError> {
        let mut flow = ControlFlow::Continue(());
        let mut records = scan.direction.arrange(self.records.range::<[u8], _>((Included(from), Excluded(end))));
        while flow.is_continue() {
            match records.next() {
                Some((key, Some(value))) => flow = (scan.visit)(key, value),
                Some((key, None)) => (scan.source)(key, &successor(key), &mut |key, value| {
                    flow = (scan.visit)(key, value);
                    ControlFlow::Break(())
                })?,
                None => break,
            }
        }
        Ok(flow)
    }
}

/// A scan in progress.
struct Scan<'a, 'v> {
    direction: Direction,
    source: &'a Source<'a>,
    visit: &'a mut Visit<'v>,
    /// How much more it may add to the cache.
    budget_bytes: usize,
}

/// Complete ranges of a store. No two overlap or touch.
#[derive(Debug, Default)]
pub(super) struct RangeCache {
    /// The ranges by their start.
    ranges: BTreeMap<Vec<u8>, Range>,
    bytes: usize,
    scan_count: u64,
    limits: Limits,
}

impl RangeCache {
    /// Applies an edit of the store: a new value, or a removal.
    pub(super) fn edit(&mut self, key: &[u8], edit: Option<&[u8]>) {
        let last = self.ranges.range_mut::<[u8], _>((Unbounded, Included(key))).next_back();
        let Some((_, range)) = last.filter(|(_, range)| key < range.end.as_slice()) else { return };
        self.bytes -= range.record_bytes;
        match edit {
            Some(value) => range.put(key, value, &self.limits),
            None => range.remove(key),
        }
        self.bytes += range.record_bytes;
        if range.record_bytes > self.limits.range_bytes {
            let start = range.start.clone();
            self.take(&start).into_iter().for_each(|range| self.insert(range));
        }
        self.evict();
    }

    /// Sets the limit on the memory of all ranges.
    pub(super) fn set_limit(&mut self, bytes: usize) {
        self.limits.bytes = bytes;
        self.evict();
    }

    /// Drops the ranges that may have keys with this prefix.
    pub(super) fn invalidate(&mut self, prefix: &[u8]) {
        let end = prefix_end(prefix);
        let before = self.ranges.range::<[u8], _>((Unbounded, end.as_deref().map_or(Unbounded, Excluded))).rev();
        let overlapping = before.take_while(|(_, range)| range.end.as_slice() > prefix);
        for start in overlapping.map(|(start, _)| start.clone()).collect::<Vec<_>>() {
            self.take(&start);
        }
    }

    /// Visits the records from `from` up to, and not including, `end`, until `visit` breaks.
    ///
    /// # Errors
    /// Those of `source`.
    pub(super) fn scan(
        &mut self,
        (from, end): (&[u8], &[u8]),
        direction: Direction,
        source: &Source<'_>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.scan_count += 1;
        let mut scan = Scan { direction, source, visit, budget_bytes: self.limits.scan_bytes };
        let (mut from, mut end) = (from.to_vec(), end.to_vec());
        while from < end {
            // The nearest range in the direction of the scan that overlaps what is left of it.
            let nearest = match direction {
                Direction::Ascending => self.containing(&from).or_else(|| self.first_from(&from)),
                Direction::Descending => self.last_before(&end),
            };
            let nearest = nearest.filter(|range| range.start < end && from < range.end);
            let (low, high, cached) = match (nearest, direction) {
                (None, _) => (&from, &end, None),
                (Some(range), Direction::Ascending) if from < range.start => (&from, &range.start, None),
                (Some(range), Direction::Descending) if range.end < end => (&range.end, &end, None),
                (Some(range), _) => ((&from).max(&range.start), (&end).min(&range.end), Some(range.start.clone())),
            };
            let (low, high) = (low.clone(), high.clone());
            let flow = match cached.and_then(|start| self.ranges.get_mut(&start)) {
                Some(range) => {
                    range.last_scan = self.scan_count;
                    range.visit(&mut scan, &low, &high)?
                }
                None => self.read_gap(&mut scan, &low, &high)?,
            };
            match direction {
                _ if flow.is_break() => break,
                Direction::Ascending => from = high,
                Direction::Descending => end = low,
            }
        }
        Ok(())
    }

    /// Scans a gap between ranges in the store, and caches as much of it as was read and fits. It reads a little beyond
    /// where the visitor stops, so that a queue needs no seek for each pop.
    fn read_gap(&mut self, scan: &mut Scan<'_, '_>, from: &[u8], end: &[u8]) -> Result<ControlFlow<()>, StoreError> {
        let mut read =
            Range { start: from.to_vec(), end: end.to_vec(), last_scan: self.scan_count, ..Range::default() };
        let is_cached = scan.budget_bytes > 0;
        let mut flow = ControlFlow::Continue(());
        let mut is_caching = is_cached;
        let mut ahead_bytes = 0;
        let scanned = (scan.source)(from, end, &mut |key, value| {
            if flow.is_continue() {
                flow = (scan.visit)(key, value);
            }
            if is_caching {
                read.put(key, value, &self.limits);
                ahead_bytes += if flow.is_break() { ENTRY_BYTES + key.len() + value.len() } else { 0 };
                is_caching = ahead_bytes < self.limits.end_bytes && read.record_bytes < scan.budget_bytes;
                match scan.direction {
                    _ if is_caching => {}
                    Direction::Ascending => read.end = successor(key),
                    Direction::Descending => read.start = key.to_vec(),
                }
            }
            if is_caching { ControlFlow::Continue(()) } else { flow }
        });
        match scanned {
            Ok(()) if is_cached => {
                scan.budget_bytes = scan.budget_bytes.saturating_sub(read.record_bytes);
                self.add(read);
            }
            // Ignore an error that was hit only while reading ahead.
            Err(error) if flow.is_continue() => return Err(error),
            _ => {}
        }
        Ok(flow)
    }

    /// Adds a range that overlaps no other, and joins it with those that it touches.
    fn add(&mut self, mut range: Range) {
        if let Some(next) = self.take(&range.end) {
            range = range.join(next);
        }
        let previous = self.last_before(&range.start).filter(|previous| previous.end == range.start);
        if let Some(previous) = previous.map(|previous| previous.start.clone()).and_then(|start| self.take(&start)) {
            range = previous.join(range);
        }
        self.insert(range);
        self.evict();
    }

    /// Stores a range, or its ends if it is over the limit.
    fn insert(&mut self, range: Range) {
        if range.record_bytes > self.limits.range_bytes {
            range.into_ends(self.limits.end_bytes).into_iter().for_each(|end| self.insert(end));
        } else if range.start < range.end {
            self.bytes += range.bytes();
            self.ranges.insert(range.start.clone(), range);
        }
    }

    fn take(&mut self, start: &[u8]) -> Option<Range> {
        self.ranges.remove(start).inspect(|range| self.bytes -= range.bytes())
    }

    /// If the cache is over its limit, drops the least recently scanned ranges until a quarter of it is free.
    fn evict(&mut self) {
        if self.bytes <= self.limits.bytes {
            return;
        }
        let mut ages: Vec<(u64, usize)> = self.ranges.values().map(|range| (range.last_scan, range.bytes())).collect();
        ages.sort_unstable();
        let mut dropped_upto = 0;
        for (last_scan, bytes) in ages {
            if self.bytes <= self.limits.bytes / 4 * 3 && last_scan > dropped_upto {
                break;
            }
            dropped_upto = last_scan;
            self.bytes -= bytes;
        }
        self.ranges.retain(|_, range| range.last_scan > dropped_upto);
        debug_assert_eq!(self.bytes, self.ranges.values().map(Range::bytes).sum::<usize>(), "every range is counted");
    }

    fn containing(&self, key: &[u8]) -> Option<&Range> {
        let (_, last) = self.ranges.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (key < last.end.as_slice()).then_some(last)
    }

    fn first_from(&self, key: &[u8]) -> Option<&Range> {
        self.ranges.range::<[u8], _>((Included(key), Unbounded)).next().map(|(_, range)| range)
    }

    fn last_before(&self, key: &[u8]) -> Option<&Range> {
        self.ranges.range::<[u8], _>((Unbounded, Excluded(key))).next_back().map(|(_, range)| range)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const SMALL: Limits = Limits { bytes: 6_000, range_bytes: 2_000, value_bytes: 8, scan_bytes: 900, end_bytes: 300 };

    /// A cache above a store that keeps its tombstones, and counts the steps of scans.
    #[derive(Default)]
    struct Cached {
        cache: RangeCache,
        store: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
        steps: Cell<usize>,
        seeks: Cell<usize>,
    }

    type Found = Vec<(Vec<u8>, Vec<u8>)>;

    impl Cached {
        fn small() -> Self {
            Self { cache: RangeCache { limits: SMALL, ..RangeCache::default() }, ..Self::default() }
        }

        fn edit(&mut self, key: &[u8], edit: Option<&[u8]>) {
            self.store.insert(key.to_vec(), edit.map(<[u8]>::to_vec));
            self.cache.edit(key, edit);
        }

        /// Returns the first `count` records, through the cache or from the store alone.
        fn scan(&mut self, range: (&[u8], &[u8]), direction: Direction, count: usize, mode: ScanMode) -> Option<Found> {
            let source = |from: &[u8], end: &[u8], visit: &mut Visit<'_>| {
                self.seeks.set(self.seeks.get() + 1);
                for (key, value) in direction.arrange(self.store.range::<[u8], _>((Included(from), Excluded(end)))) {
                    self.steps.set(self.steps.get() + 1);
                    if mode == ScanMode::Failing && self.steps.get().is_multiple_of(3) {
                        return Err(StoreError("unreadable".to_owned()));
                    }
                    if value.as_ref().is_some_and(|value| visit(key, value).is_break()) {
                        break;
                    }
                }
                Ok(())
            };
            let mut found = Vec::new();
            let mut visit = |key: &[u8], value: &[u8]| {
                found.push((key.to_vec(), value.to_vec()));
                if found.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            match mode {
                ScanMode::Uncached => source(range.0, range.1, &mut visit).ok()?,
                _ => self.cache.scan(range, direction, &source, &mut visit).ok()?,
            }
            Some(found)
        }

        fn check(&self) {
            let ranges: Vec<&Range> = self.cache.ranges.values().collect();
            assert!(ranges.windows(2).all(|pair| pair[0].end < pair[1].start), "ranges overlap or touch");
            for range in &ranges {
                let stored = self.store.range(range.start.clone()..range.end.clone()).filter(|it| it.1.is_some());
                assert!(stored.map(|(key, _)| key).eq(range.records.keys()), "a range is not complete");
                let bytes: usize = range.records.iter().map(|(key, value)| entry_bytes(key, value.as_ref())).sum();
                assert!(bytes == range.record_bytes && bytes <= SMALL.range_bytes);
            }
            assert_eq!(self.cache.bytes, ranges.iter().map(|range| range.bytes()).sum::<usize>());
            assert!(self.cache.bytes <= SMALL.bytes);
        }
    }

    #[derive(Clone, Copy, PartialEq)]
    enum ScanMode {
        Cached,
        Uncached,
        /// Through the cache, with every third step in the store failing.
        Failing,
    }

    #[test]
    fn cached_scan_matches_the_store_after_random_edits_evictions_and_errors() {
        for seed in 0..100 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut cached = Cached::small();
            // Zeros make keys that are each other's immediate successors.
            let key =
                |random: &mut fastrand::Rng| (0..random.usize(1..=4)).map(|_| random.u8(0..4)).collect::<Vec<_>>();
            for step in 0..400 {
                let (one, other) = (key(&mut random), key(&mut random));
                match random.u8(0..10) {
                    0..5 => cached.edit(&one, Some(&vec![step as u8; random.usize(0..12)])),
                    5..7 => cached.edit(&one, None),
                    kind => {
                        let range = (&(&one).min(&other)[..], &(&one).max(&other)[..]);
                        let direction = if random.bool() { Direction::Ascending } else { Direction::Descending };
                        let count = [1, 3, usize::MAX][random.usize(0..3)];
                        let mode = if kind == 9 { ScanMode::Failing } else { ScanMode::Cached };
                        let found = cached.scan(range, direction, count, mode);
                        let expected = cached.scan(range, direction, count, ScanMode::Uncached);
                        let has_failed = mode == ScanMode::Failing && found.is_none();
                        assert!(found == expected || has_failed, "seed {seed}, {step}");
                    }
                }
                cached.check();
            }
        }
    }

    #[test]
    fn queue_pop_costs_constant_store_steps_regardless_of_backlog_and_tombstones() {
        use Direction::{Ascending, Descending};
        for (direction, backlog) in [(Ascending, 0), (Descending, 0), (Ascending, 500), (Descending, 500)] {
            let mut cached = Cached::small();
            for job in 0..3_000_u32 {
                let position = if direction == Ascending { job } else { u32::MAX - job };
                cached.edit(&[&[1], &position.to_be_bytes()[..]].concat(), Some(b"job"));
                if job >= backlog {
                    let first = cached.scan((&[1], &[2]), direction, 1, ScanMode::Cached).unwrap();
                    cached.edit(&first[0].0, None);
                }
            }
            assert!(cached.steps.get() <= 3_000, "{direction:?}, {backlog}: {} steps", cached.steps.get());
            assert!(cached.seeks.get() <= if backlog == 0 { 1 } else { 1_000 }, "{} seeks", cached.seeks.get());
        }
    }

    #[test]
    fn an_unreadable_record_fails_only_the_scans_that_need_it() {
        for (count, is_found) in [(2, true), (3, false)] {
            let mut cached = Cached::small();
            (0..5).for_each(|key| cached.edit(&[key], Some(b"")));
            assert_eq!(cached.scan((&[0], &[9]), Direction::Ascending, count, ScanMode::Failing).is_some(), is_found);
        }
    }

    #[test]
    fn eviction_keeps_a_hot_range_and_drops_ranges_scanned_once() {
        let mut cached = Cached::small();
        (0..=u8::MAX).for_each(|job| cached.edit(&[0, job], None));
        for other in 1..=100 {
            cached.scan((&[0], &[0, 255, 0]), Direction::Ascending, 1, ScanMode::Cached);
            cached.scan((&[other], &[other, 1]), Direction::Ascending, 1, ScanMode::Cached);
        }
        assert_eq!(cached.steps.get(), 256);
        assert!(cached.cache.ranges.len() < 50);
    }
}

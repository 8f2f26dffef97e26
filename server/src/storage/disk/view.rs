//! A worker's view of the records: its own unwritten edits, above the engine, with caches of records and of ranges.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use quick_cache::unsync::DefaultLifecycle;
use replica::{Batch, BatchSeq, DAMAGED, Store, StoreError, Visit, merge_scan, prefix_end};

use crate::storage::disk::range_cache::{Direction, RangeCache};
use crate::storage::disk::{Disk, Edits, Job};
use crate::storage::engine::{Engine, EngineError, KeyRange};

/// The capacity of one worker's record cache.
const CACHE_BYTES: u64 = 32 * 1024 * 1024;

/// Larger records are not cached.
const CACHED_RECORD_BYTES: usize = 4 * 1024;

/// The limit on one worker's pieces in flight; later edits join the next piece. Two keep the disk busy, and each
/// further one would add a layer to every read.
const PIECES_UNDER_WAY: usize = 2;

type Cache = quick_cache::unsync::Cache<Vec<u8>, Option<Vec<u8>>, Weigh, foldhash::quality::RandomState>;

fn cache() -> Cache {
    Cache::with(100_000, CACHE_BYTES, Weigh, foldhash::quality::RandomState::default(), DefaultLifecycle::default())
}

#[derive(Clone)]
struct Weigh;

impl quick_cache::Weighter<Vec<u8>, Option<Vec<u8>>> for Weigh {
    fn weight(&self, key: &Vec<u8>, record: &Option<Vec<u8>>) -> u64 {
        // The two allocations and the entry itself cost about as much as a small record.
        (key.len() + record.as_ref().map_or(0, Vec::len) + 128) as u64
    }
}

/// Returns the size of an edit.
fn size(key: &[u8], edit: Option<&Vec<u8>>) -> usize {
    key.len() + edit.map_or(0, Vec::len)
}

/// The records of keys and cells are looked up one by one; the others are scanned, or read once.
fn is_cached(key: &[u8]) -> bool {
    matches!(key.first(), Some(b'K' | b'C'))
}

/// Returns whether a prefix selects cells of one key: it is longer than `C` and a partition number.
fn is_of_one_key(prefix: &[u8]) -> bool {
    prefix.len() > 3 && prefix[0] == b'C'
}

/// A worker's staged edits, ready for the disk thread.
#[must_use = "the pieces of a worker are submitted, all and in their order"]
pub struct Piece {
    job: Job,
    to: Sender<Job>,
}

impl Piece {
    /// Submits it to the disk thread.
    pub fn submit(self) {
        // The writer exits only with the process.
        let _ = self.to.send(self.job);
    }
}

/// The records as one worker sees them: its own edits above the database.
pub struct DiskView {
    worker: usize,
    disk: Disk,
    staged: Edits,
    staged_seq: BatchSeq,
    staged_bytes: usize,
    /// The pieces in flight, with their sizes.
    layers: VecDeque<(BatchSeq, Arc<Edits>, usize)>,
    cache: RefCell<Cache>,
    ranges: RefCell<RangeCache>,
}

impl DiskView {
    /// Stages a batch. It is visible at once, and part of the [next piece](DiskView::next_piece).
    pub fn stage(&mut self, batch: Batch) {
        self.staged_seq = batch.seq;
        let cache = self.cache.get_mut();
        for (key, edit) in batch.edits.iter().filter(|(key, _)| is_cached(key)) {
            if key.starts_with(b"C") {
                self.ranges.get_mut().edit(key, edit.as_deref());
            }
            // Update only records that are already cached.
            if edit.as_ref().is_some_and(|record| record.len() > CACHED_RECORD_BYTES) {
                cache.remove(key);
            } else if let Some(mut known) = cache.get_mut(key) {
                known.clone_from(edit);
            }
        }
        if self.staged.is_empty() {
            self.staged_bytes = batch.edits.iter().map(|(key, edit)| size(key, edit.as_ref())).sum();
            self.staged = batch.edits;
        } else {
            for (key, edit) in batch.edits {
                let (bytes, name_bytes) = (size(&key, edit.as_ref()), key.len());
                let before = self.staged.insert(key, edit).map_or(0, |edit| name_bytes + edit.map_or(0, |it| it.len()));
                self.staged_bytes = self.staged_bytes + bytes - before;
            }
        }
    }

    /// Returns the bytes that are staged and not yet submitted.
    pub fn staged_bytes(&self) -> usize {
        self.staged_bytes
    }

    /// Returns the bytes that are staged or in flight.
    pub fn backlog_bytes(&self) -> usize {
        self.staged_bytes + self.layers.iter().map(|(.., bytes)| bytes).sum::<usize>()
    }

    /// Takes all staged edits for the disk, unless enough is in flight. A second piece goes only once it is as large as
    /// the first, because each small piece would cost a sync.
    pub fn next_piece(&mut self) -> Option<Piece> {
        let is_as_large = |(.., bytes): &(BatchSeq, Arc<Edits>, usize)| self.staged_bytes >= *bytes;
        let is_due = self.layers.len() < PIECES_UNDER_WAY && self.layers.iter().all(is_as_large);
        if is_due { self.rest() } else { None }
    }

    /// Takes all staged edits, however much is in flight.
    pub fn rest(&mut self) -> Option<Piece> {
        if self.staged.is_empty() {
            return None;
        }
        let (seq, edits) = (self.staged_seq, Arc::new(std::mem::take(&mut self.staged)));
        let size_bytes = std::mem::take(&mut self.staged_bytes);
        self.layers.push_back((seq, Arc::clone(&edits), size_bytes));
        Some(Piece { job: Job::Batch { worker: self.worker, seq, edits, size_bytes }, to: self.disk.jobs.clone() })
    }

    /// Drops the layers up to this batch, which are in the database now.
    pub fn readable(&mut self, upto: BatchSeq) {
        while self.layers.front().is_some_and(|(seq, ..)| *seq <= upto) {
            self.layers.pop_front();
        }
    }

    fn above(&self) -> impl DoubleEndedIterator<Item = &Edits> {
        self.layers.iter().map(|(_, edits, _)| edits.as_ref()).chain(std::iter::once(&self.staged))
    }

    /// Iterates lazily over the newest edit of each record in a range of the layers.
    fn above_within<'v>(&'v self, range: KeyRange<'_>, order: Ordering) -> Layered<'v> {
        let layers = self.above().rev().map(|edits| {
            let within = edits.range::<[u8], _>(range).map(|(key, edit)| (key.as_slice(), edit.as_deref()));
            let within: Box<dyn Iterator<Item = Edit<'v>> + 'v> =
                if order == Ordering::Less { Box::new(within) } else { Box::new(within.rev()) };
            within.peekable()
        });
        Layered { layers: layers.collect(), order }
    }

    /// Scans the layers and the engine from one key up to, and not including, another.
    fn scan_layers(
        &self,
        (from, end): (&[u8], Option<&[u8]>),
        direction: Direction,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let Some(range) = range(from, end) else { return Ok(()) };
        let order = if direction == Direction::Ascending { Ordering::Less } else { Ordering::Greater };
        merge_scan(self.above_within(range, order), order, visit, |visit| match direction {
            Direction::Ascending => Ok(self.disk.records.scan(range, visit)?),
            Direction::Descending => Ok(self.disk.records.scan_back(range, visit)?),
        })
    }

    /// As [`DiskView::scan_layers`], through the range cache if the prefix is that of one key.
    fn scan_range(
        &self,
        prefix: &[u8],
        (from, end): (&[u8], Option<&[u8]>),
        direction: Direction,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        // The cache is in use if this scan is inside another.
        match (end.filter(|end| is_of_one_key(prefix) && end.starts_with(b"C")), self.ranges.try_borrow_mut()) {
            (Some(end), Ok(mut ranges)) => ranges.scan(
                (from, end),
                direction,
                &|from, end, visit| self.scan_layers((from, Some(end)), direction, visit),
                visit,
            ),
            _ => self.scan_layers((from, end), direction, visit),
        }
    }
}

impl Store for DiskView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let cached = is_cached(key);
        if cached && let Some(record) = self.cache.borrow_mut().get(key) {
            return Ok(record.clone());
        }
        if let Some(edit) = self.above().rev().find_map(|edits| edits.get(key)) {
            return Ok(edit.clone());
        }
        let found = match self.disk.records.get(key) {
            Err(why @ EngineError::Damaged(_)) => {
                tracing::error!("{why}; reading from other owners, if there are any");
                Some(DAMAGED.to_vec())
            }
            found => found?,
        };
        if cached && found.as_ref().is_none_or(|record| record.len() <= CACHED_RECORD_BYTES) {
            self.cache.borrow_mut().insert(key.to_vec(), found.clone());
        }
        Ok(found)
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_range(prefix, (from.max(prefix), prefix_end(prefix).as_deref()), Direction::Ascending, visit)
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let end = before.map_or_else(|| prefix_end(prefix), |before| Some(before.to_vec()));
        self.scan_range(prefix, (prefix, end.as_deref()), Direction::Descending, visit)
    }

    fn scan_uncached(&self, prefix: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_layers((prefix, prefix_end(prefix).as_deref()), Direction::Ascending, visit)
    }
}

/// A record's key, and what it is now; nothing if it was removed.
type Edit<'v> = (&'v [u8], Option<&'v [u8]>);

/// Several layers of edits as one, in an order; of edits of one record the newest.
struct Layered<'v> {
    /// The newest first.
    layers: Vec<Peekable<Box<dyn Iterator<Item = Edit<'v>> + 'v>>>,
    order: Ordering,
}

impl<'v> Iterator for Layered<'v> {
    type Item = Edit<'v>;

    fn next(&mut self) -> Option<Edit<'v>> {
        let mut next: Option<&[u8]> = None;
        for layer in &mut self.layers {
            if let Some((key, _)) = layer.peek()
                && next.is_none_or(|next| (*key).cmp(next) == self.order)
            {
                next = Some(key);
            }
        }
        let (key, mut newest) = (next?, None);
        for layer in &mut self.layers {
            newest = newest.or(layer.next_if(|(other, _)| *other == key));
        }
        newest
    }
}

/// The keys from one on and below another; nothing if there can be none.
fn range<'k>(from: &'k [u8], before: Option<&'k [u8]>) -> Option<KeyRange<'k>> {
    let is_empty = before.is_some_and(|before| before <= from);
    (!is_empty).then_some((Bound::Included(from), before.map_or(Bound::Unbounded, Bound::Excluded)))
}

impl Disk {
    /// Creates a read-only view, without a writer thread.
    pub(crate) fn reading(records: Arc<dyn Engine>) -> DiskView {
        Self { records, jobs: channel().0, syncs: Arc::default() }.view(0)
    }

    /// Creates a worker's view.
    #[must_use]
    pub fn view(&self, worker: usize) -> DiskView {
        DiskView {
            worker,
            disk: self.clone(),
            staged: Edits::new(),
            staged_seq: BatchSeq::default(),
            staged_bytes: 0,
            layers: VecDeque::new(),
            cache: RefCell::new(cache()),
            ranges: RefCell::default(),
        }
    }
}

//! A worker's view of the records: generations of hot records above the engine, and a cache of scanned ranges.
//!
//! An edit goes into the current generation and into the frame for the log. A generation is frozen when it has a third
//! of the memory budget, or the log is long. It stays readable until it is checkpointed, and then while there is room.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use replica::{Batch, BatchSeq, PartitionId, Store, StoreError, Visit, prefix_end, removed_prefix};

use crate::os::memory::free_in_background;
use crate::storage::disk::range_cache::RangeCache;
use crate::storage::disk::stack::{self, PrefixRemovals, Snapshot};
use crate::storage::disk::{Disk, Frozen, Job};
use crate::storage::engine::Engine;
use crate::storage::engine::log::format::{Change, Frame};
use crate::storage::generation::{Direction, Generation, Origin, Span};

/// The default memory budget of one worker.
pub(crate) const CACHE_BYTES: usize = 96 * 1024 * 1024;

/// The range cache gets the budget divided by this, and the current generation by `GENERATION_DIVISOR`.
const RANGES_DIVISOR: usize = 8;
const GENERATION_DIVISOR: usize = 3;

/// The most frozen generations that are kept after their checkpoint. A miss tries each.
const MAX_GENERATIONS: usize = 4;

/// Larger records are in memory only while they wait for a checkpoint.
const MAX_CACHED_BYTES: usize = 4 * 1024;

/// A generation that has removed a prefix is frozen after this time, so that its checkpoint purges the records.
const PURGE_DELAY: Duration = Duration::from_secs(5);

/// The most records that the removal of a prefix may visit. With more, it starts a new generation.
const MAX_SWEPT_RECORDS: usize = 16_384;

/// The limit on one worker's pieces in flight; later edits join the next piece. Two keep the disk busy.
const MAX_IN_FLIGHT: usize = 2;

/// The records of keys and cells are looked up one by one; the others are scanned, or read once.
fn is_cacheable(key: &[u8]) -> bool {
    matches!(key.first(), Some(b'K' | b'C'))
}

/// Returns whether a prefix selects cells of one key: it is longer than `C` and a partition number.
fn is_single_key_prefix(prefix: &[u8]) -> bool {
    prefix.len() > 3 && prefix[0] == b'C'
}

/// Logs one of a batch's edits, and applies it to a generation.
fn apply(key: &[u8], value: Option<&[u8]>, frame: &mut Frame, generation: &mut Generation) {
    if let Some(prefix) = removed_prefix(key) {
        frame.push(Change::RemovePrefix(prefix));
        return generation.remove_prefix(prefix);
    }
    frame.push(Change::Edit((key, value)));
    // An event is logged only once, and most are stable before the next checkpoint.
    let is_new = value.is_some() && key.len() == replica::LOG_KEY_BYTES && key[0] == b'L';
    generation.put((key, value), if is_new { Origin::Created } else { Origin::Edited });
}

/// A worker's staged edits, ready for the disk thread.
#[must_use = "the pieces of a worker are submitted, all and in their order"]
pub struct Piece {
    jobs: Vec<Job>,
    sender: Sender<Job>,
}

impl Piece {
    /// Submits it to the disk thread.
    pub fn submit(self) {
        // The writer exits only with the process.
        self.jobs.into_iter().for_each(|job| drop(self.sender.send(job)));
    }

    /// Takes all staged edits of several workers. The batches that each has staged last are written atomically.
    pub(crate) fn atomic<'v>(views: impl Iterator<Item = &'v mut DiskView>) -> Option<Self> {
        let mut jobs = Vec::new();
        let mut joint = Vec::new();
        let mut after = Vec::new();
        let mut sender = None;
        for view in views {
            view.end_frame();
            let is_last = |job: &Job| matches!(job, Job::Batch { seq, .. } if *seq == view.staged_seq);
            let mut own = std::mem::take(&mut view.jobs);
            let mut rest = own.split_off(own.iter().position(is_last).unwrap_or(own.len())).into_iter();
            joint.push(match rest.next() {
                Some(Job::Batch { worker, seq, frame }) => (worker, seq, frame),
                // A batch without edits is still reported as flushed.
                _ => (view.worker, view.staged_seq, Frame::default()),
            });
            jobs.append(&mut own);
            after.extend(rest);
            sender = Some(view.disk.jobs.clone());
        }
        jobs.push(Job::AtomicBatches(joint));
        jobs.append(&mut after);
        Some(Self { jobs, sender: sender? })
    }
}

/// A large batch that another thread has encoded and hashed, so that staging it takes constant time.
pub(crate) struct Prepared(Frame, Generation);

impl Prepared {
    pub(crate) fn of(edits: &BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Self {
        let mut frame = Frame::default();
        let mut generation = Generation::default();
        edits.iter().for_each(|(key, value)| apply(key, value.as_deref(), &mut frame, &mut generation));
        Self(frame, generation)
    }
}

/// The records as one worker sees them: its own edits above the database.
pub struct DiskView {
    worker: usize,
    disk: Disk,
    frame: Frame,
    staged_seq: BatchSeq,
    /// The jobs for the next piece.
    jobs: Vec<Job>,
    /// The frames that are not in the log yet, with their sizes.
    in_flight: VecDeque<(BatchSeq, usize)>,
    in_flight_bytes: usize,
    is_sync_requested: bool,
    current: RefCell<Generation>,
    /// The newest first.
    frozen: VecDeque<Arc<Frozen>>,
    /// When the current generation first removed a prefix.
    prefix_removed_at: Option<Instant>,
    /// The number of the last checkpoint request that was handled.
    last_request: u64,
    budget_bytes: usize,
    /// The kinds of prefix removal that batches may use.
    pub(crate) prefix_removals: PrefixRemovals,
    ranges: RefCell<RangeCache>,
}

impl DiskView {
    /// Stages a batch. It is visible at once, and part of the [next piece](DiskView::next_piece).
    pub fn stage(&mut self, batch: Batch) {
        debug_assert!(self.staged_seq <= batch.seq, "batches are staged in order");
        let removed = || batch.edits.keys().map_while(|key| removed_prefix(key));
        if removed().next().is_some() {
            if removed().any(|prefix| self.current.get_mut().shard_len(prefix) > MAX_SWEPT_RECORDS) {
                self.freeze();
            }
            removed().for_each(|prefix| self.ranges.get_mut().invalidate(prefix));
            self.prefix_removed_at.get_or_insert_with(Instant::now);
        }
        self.staged_seq = batch.seq;
        for (key, value) in batch.edits {
            if key.starts_with(b"C") {
                self.ranges.get_mut().edit(&key, value.as_deref());
            }
            // An engine that is written through already has the record.
            if value.is_none() && self.disk.checkpoint_requests.is_some() && self.current.get_mut().cancel(&key) {
                self.frame.push(Change::Edit((&key, None)));
            } else {
                apply(&key, value.as_deref(), &mut self.frame, self.current.get_mut());
            }
        }
    }

    /// Stages a batch as a generation of its own.
    pub(crate) fn stage_prepared(&mut self, seq: BatchSeq, Prepared(frame, generation): Prepared) {
        debug_assert!(self.staged_seq <= seq, "batches are staged in order");
        self.freeze();
        self.staged_seq = seq;
        self.frame = frame;
        *self.current.get_mut() = generation;
        self.freeze();
        free_in_background(self.ranges.take());
        self.limit_memory(self.budget_bytes);
    }

    /// Sets the budget for hot records and ranges. Edits that wait for a checkpoint may exceed it.
    pub(crate) fn limit_memory(&mut self, bytes: usize) {
        self.budget_bytes = bytes;
        self.ranges.get_mut().set_limit(bytes / RANGES_DIVISOR);
    }

    /// Returns the records of a partition for another thread.
    pub(crate) fn snapshot(&self, partition: PartitionId) -> Snapshot {
        let current = self.current.borrow();
        let stack = self.stack(&current).map(|generation| generation.of_partition(partition.number())).collect();
        Snapshot { stack, removals: self.prefix_removals, engine: Arc::clone(&self.disk.records) }
    }

    /// Returns the bytes that are staged and not yet submitted.
    pub fn staged_bytes(&self) -> usize {
        self.frame.bytes()
    }

    /// Returns the bytes that are staged or in flight.
    pub fn backlog_bytes(&self) -> usize {
        self.frame.bytes() + self.in_flight_bytes
    }

    /// Takes all staged edits for the disk, unless enough is in flight. A second piece goes only once it is as large as
    /// the first, because each small piece would cost a sync.
    pub fn next_piece(&mut self) -> Option<Piece> {
        self.keep_within_budget();
        if self.in_flight.len() < MAX_IN_FLIGHT && self.frame.bytes() >= self.in_flight_bytes {
            self.end_frame();
        }
        if self.frame.bytes() == 0 && std::mem::take(&mut self.is_sync_requested) {
            self.jobs.push(Job::Sync);
        }
        self.take_piece()
    }

    /// Makes the disk thread sync as soon as it has the edits that are staged now.
    pub(crate) fn request_sync(&mut self) {
        self.is_sync_requested = true;
    }

    /// Takes all staged edits, however much is in flight.
    pub fn rest(&mut self) -> Option<Piece> {
        self.end_frame();
        self.take_piece()
    }

    /// Records that the disk thread has written the batches up to this one.
    pub fn readable(&mut self, upto: BatchSeq) {
        debug_assert!(upto <= self.staged_seq, "the disk thread writes only staged batches");
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(seq, _)| *seq <= upto) {
            self.in_flight_bytes -= bytes;
        }
    }

    fn take_piece(&mut self) -> Option<Piece> {
        (!self.jobs.is_empty()).then(|| Piece { jobs: std::mem::take(&mut self.jobs), sender: self.disk.jobs.clone() })
    }

    fn end_frame(&mut self) {
        let bytes = self.frame.bytes();
        if bytes > 0 {
            let frame = std::mem::replace(&mut self.frame, Frame::with_capacity(bytes.min(1 << 20)));
            self.in_flight.push_back((self.staged_seq, bytes));
            self.in_flight_bytes += bytes;
            self.jobs.push(Job::Batch { worker: self.worker, seq: self.staged_seq, frame });
        }
    }

    /// Starts a new generation, and queues the checkpoint of the current one behind its frames.
    fn freeze(&mut self) {
        self.end_frame();
        self.prefix_removed_at = None;
        let generation = self.current.take();
        let is_edited = generation.is_edited();
        let frozen = Arc::new(Frozen { generation, is_checkpointed: AtomicBool::new(!is_edited) });
        self.jobs.extend(is_edited.then(|| Job::Checkpoint { worker: self.worker, frozen: Arc::clone(&frozen) }));
        self.frozen.push_front(frozen);
    }

    fn keep_within_budget(&mut self) {
        let requested = self.disk.checkpoint_requests.as_ref().map_or(0, |it| it.load(Ordering::Relaxed));
        let is_requested = std::mem::replace(&mut self.last_request, requested) != requested;
        let current = self.current.get_mut();
        if current.bytes() >= self.budget_bytes / GENERATION_DIVISOR
            || (is_requested && current.is_edited())
            || self.prefix_removed_at.is_some_and(|at| at.elapsed() > PURGE_DELAY)
        {
            self.freeze();
        }
        while self.is_over_budget(self.current.borrow().bytes(), MAX_GENERATIONS)
            && let Some(oldest) = self.frozen.pop_back_if(|oldest| oldest.is_checkpointed.load(Ordering::Acquire))
        {
            free_in_background(oldest);
        }
    }

    /// Returns whether there are over `max_count` frozen generations, or no room for `more_bytes` beside them.
    fn is_over_budget(&self, more_bytes: usize, max_count: usize) -> bool {
        let bytes: usize = self.frozen.iter().map(|frozen| frozen.generation.bytes()).sum();
        self.frozen.len() > max_count || bytes + more_bytes > self.budget_bytes - self.budget_bytes / RANGES_DIVISOR
    }

    fn stack<'v>(&'v self, current: &'v Generation) -> impl Iterator<Item = &'v Generation> {
        std::iter::once(current).chain(self.frozen.iter().map(|frozen| &frozen.generation))
    }

    /// Copies a record into the current generation, unless this read is inside a scan.
    fn cache(&self, key: &[u8], value: Option<&[u8]>) {
        if is_cacheable(key)
            && key.len() + value.map_or(0, <[u8]>::len) <= MAX_CACHED_BYTES
            && let Ok(mut current) = self.current.try_borrow_mut()
            && current.bytes() < self.budget_bytes / GENERATION_DIVISOR
        {
            current.cache((key, value));
        }
    }

    /// Reads a record that the current generation does not know.
    fn read_older(&self, key: &[u8], read: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), StoreError> {
        let found = self.frozen.iter().enumerate().find_map(|(age, frozen)| Some((age, frozen.generation.get(key)?)));
        let Some((age, known)) = found else {
            let stored = stack::get_stored(self.disk.records.as_ref(), key)?;
            self.cache(key, stored.as_deref());
            read(stored.as_deref());
            return Ok(());
        };
        // Keep a record that is in use out of the next eviction.
        if age + 1 == self.frozen.len()
            && self.is_over_budget(self.budget_bytes / GENERATION_DIVISOR, MAX_GENERATIONS - 1)
        {
            self.cache(key, known);
        }
        read(known);
        Ok(())
    }

    fn scan_stack(&self, span: Span<'_>, direction: Direction, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let current = self.current.borrow();
        // Checkpoints run in order, so the engine has those generations' edits, without most of their tombstones.
        let stored =
            self.frozen.iter().rev().take_while(|frozen| frozen.is_checkpointed.load(Ordering::Acquire)).count();
        let stack: Vec<&Generation> = self.stack(&current).take(1 + self.frozen.len() - stored).collect();
        stack::scan(&stack, self.disk.records.as_ref(), span, direction, visit)
    }

    /// As [`DiskView::scan_stack`], through the range cache if the prefix is that of one key.
    fn scan_range(
        &self,
        prefix: &[u8],
        (from, end): Span<'_>,
        direction: Direction,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let source =
            |from: &[u8], end: &[u8], visit: &mut Visit<'_>| self.scan_stack((from, Some(end)), direction, visit);
        // The cache is in use if this scan is inside another.
        match (end.filter(|end| is_single_key_prefix(prefix) && end.starts_with(b"C")), self.ranges.try_borrow_mut()) {
            (Some(end), Ok(mut ranges)) => ranges.scan((from, end), direction, &source, visit),
            _ => self.scan_stack((from, end), direction, visit),
        }
    }
}

impl Store for DiskView {
    fn removes_prefix(&self, prefix: &[u8], records: u64) -> bool {
        self.prefix_removals.allow(prefix, records)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let mut found = None;
        self.read(key, &mut |record| found = record.map(<[u8]>::to_vec)).map(|()| found)
    }

    fn read(&self, key: &[u8], read: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), StoreError> {
        let is_known = self.current.borrow().get(key).map(&mut *read).is_some();
        if is_known { Ok(()) } else { self.read_older(key, read) }
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_range(prefix, (from.max(prefix), prefix_end(prefix).as_deref()), Direction::Ascending, visit)
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let end = before.map_or_else(|| prefix_end(prefix), |before| Some(before.to_vec()));
        self.scan_range(prefix, (prefix, end.as_deref()), Direction::Descending, visit)
    }

    fn scan_uncached(&self, prefix: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_stack((prefix, prefix_end(prefix).as_deref()), Direction::Ascending, visit)
    }
}

impl Disk {
    /// Creates a read-only view, without a writer thread.
    pub(crate) fn read_only(records: Arc<dyn Engine>) -> DiskView {
        Self { records, jobs: channel().0, checkpoint_requests: None, log: None, syncs: Arc::default() }.view(0)
    }

    /// Creates a worker's view.
    #[must_use]
    pub fn view(&self, worker: usize) -> DiskView {
        DiskView {
            worker,
            disk: self.clone(),
            frame: Frame::default(),
            staged_seq: BatchSeq::default(),
            jobs: Vec::new(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            is_sync_requested: false,
            current: RefCell::default(),
            frozen: VecDeque::new(),
            prefix_removed_at: None,
            last_request: 0,
            budget_bytes: CACHE_BYTES,
            prefix_removals: PrefixRemovals::None,
            ranges: RefCell::default(),
        }
    }
}

#[cfg(test)]
mod tests;

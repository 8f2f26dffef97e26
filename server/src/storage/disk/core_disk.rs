//! The disk of one worker's core: takes its log to the disk thread, and decides when it makes a checkpoint.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use replica::{BatchSeq, Core};

use crate::storage::disk::appender::Appender;
use crate::storage::disk::{Checkpoint, Disk, Job, Piece};
use crate::storage::engine::log::format::Frame;
use crate::storage::engine::store::EngineStore;
use crate::storage::engine::{Engine, EngineError};

/// A checkpoint begins when dirty records take this part of the table's limit, within these bounds.
const DIRTY_DIVISOR: usize = 6;
const MIN_DIRTY_BYTES: usize = if cfg!(test) { 0 } else { 256 * 1024 };
const MAX_DIRTY_BYTES: usize = 32 * 1024 * 1024;
/// Writers wait for the checkpoint under way when the next one has this many times its usual size.
const BEHIND_FACTOR: usize = 2;
/// The changes that a checkpoint takes between two turns.
const SLICE_BYTES: usize = 1024 * 1024;
/// A checkpoint begins this long after the removal of a prefix, so that it purges the records.
const PURGE_DELAY: Duration = Duration::from_secs(5);
/// The same while partitions move. They are dropped one after another, and each checkpoint brings a merge of tables closer.
const PURGE_DELAY_DURING_MOVES: Duration = Duration::from_secs(60);
/// The buffer of the next frame is as large as the recent ones, up to this size.
const MAX_RESERVED_BYTES: usize = 1024 * 1024;

/// A core's store: the engine, which has its checkpoints.
pub(crate) type Stored = EngineStore<Arc<dyn Engine>>;

/// Makes the worker end another turn.
pub(crate) type Wake = Arc<dyn Fn() + Send + Sync>;

/// The stage of a core's checkpoint.
enum Stage {
    Idle,
    /// The core is collecting its changes.
    Collecting,
    /// The checkpoint thread has them, and sets the flag when they are stored.
    Storing(Arc<AtomicBool>),
}

/// See the [module](self).
pub(crate) struct CoreDisk {
    pub(crate) store: Stored,
    appender: Appender,
    wake: Wake,
    is_sync_requested: bool,
    /// The size of the largest recent frame, which decays.
    recent_frame_bytes: usize,
    /// How often the workers were asked for checkpoints; `None` without a log.
    requests: Option<Arc<AtomicU64>>,
    /// The number of the last of those that was handled.
    last_request: u64,
    stage: Stage,
    /// The last batch that a checkpoint covers.
    covered_batch: BatchSeq,
    /// When a prefix was first removed since then.
    prefix_removed_at: Option<Instant>,
    pub(crate) are_partitions_moving: bool,
    max_dirty_bytes: usize,
}

impl Disk {
    /// Returns the store of the cores as it is now. Without a log they never change it.
    pub(crate) fn snapshot(&self) -> Result<Stored, EngineError> {
        let records = if self.log.is_some() { self.records.snapshot()?.into() } else { Arc::clone(&self.records) };
        Ok(EngineStore::new(records))
    }

    /// Creates the disk of a worker's core, which must use a log.
    pub(crate) fn for_core(&self, worker: usize, wake: Wake) -> CoreDisk {
        CoreDisk {
            store: EngineStore::new(Arc::clone(&self.records)),
            appender: Appender::new(worker, self.jobs.clone()),
            wake,
            is_sync_requested: false,
            recent_frame_bytes: 0,
            requests: self.checkpoint_requests.clone(),
            last_request: 0,
            stage: Stage::Idle,
            covered_batch: BatchSeq::default(),
            prefix_removed_at: None,
            are_partitions_moving: false,
            max_dirty_bytes: MAX_DIRTY_BYTES,
        }
    }
}

impl CoreDisk {
    /// Limits the memory of the core's table. Without a log nothing can be evicted.
    pub(crate) fn limit_memory(&mut self, core: &mut Core, bytes: usize) {
        core.set_table_limit(if self.has_log() { bytes } else { usize::MAX });
        self.max_dirty_bytes = (bytes / DIRTY_DIVISOR).clamp(MIN_DIRTY_BYTES, MAX_DIRTY_BYTES);
    }

    /// Returns the bytes of the log that are not written yet.
    #[inline]
    pub(crate) fn backlog_bytes(&self, core: &Core) -> usize {
        pending_bytes(core) + self.appender.in_flight_bytes
    }

    /// Returns whether writers must wait for the checkpoint under way, so that dirty records stay bounded.
    pub(crate) fn is_behind(&self, core: &Core) -> bool {
        self.has_log() && core.table_usage().dirty_bytes > BEHIND_FACTOR * self.max_dirty_bytes
    }

    /// Returns whether the next checkpoint has its usual size already, and so waits for the one under way.
    pub(crate) fn has_checkpoint_waiting(&self, core: &Core) -> bool {
        self.has_log() && core.table_usage().dirty_bytes > self.max_dirty_bytes
    }

    /// Makes the disk thread sync as soon as it has the log so far.
    pub(crate) fn request_sync(&mut self) {
        self.is_sync_requested = true;
    }

    /// Records that the disk thread has written the batches up to this one.
    pub(crate) fn readable(&mut self, upto: BatchSeq) {
        self.appender.readable(upto);
    }

    /// Takes the core's log for the disk, unless enough is in flight, and advances its checkpoint.
    pub(crate) fn next_piece(&mut self, core: &mut Core) -> Option<Piece> {
        self.advance_checkpoint(core, false);
        let is_due = self.is_sync_requested || core.last_urgent_batch() > self.appender.last_batch;
        if is_due && self.appender.has_room(pending_bytes(core)) {
            self.end_frame(core);
        }
        // A sync covers only the frames before it, so the request waits until the whole log is taken.
        if last_batch(core) == self.appender.last_batch && self.is_sync_requested {
            self.is_sync_requested = false;
            self.appender.jobs.push(Job::Sync);
        }
        self.appender.take_piece()
    }

    /// Takes the core's log however much is in flight, and advances a checkpoint of all of it.
    pub(crate) fn rest(&mut self, core: &mut Core) -> Option<Piece> {
        self.advance_checkpoint(core, true);
        self.end_frame(core);
        self.appender.take_piece()
    }

    /// Returns whether the engine has all of the core's changes, or never gets any.
    pub(crate) fn is_checkpointed(&self, core: &Core) -> bool {
        !self.has_log() || (matches!(self.stage, Stage::Idle) && self.covered_batch == last_batch(core))
    }

    /// Takes the logs of several cores, which are written atomically.
    pub(crate) fn atomic_piece<'d>(shards: impl Iterator<Item = (&'d mut Self, &'d mut Core)>) -> Option<Piece> {
        let mut jobs = Vec::new();
        let mut batches = Vec::new();
        let mut last = None;
        for (disk, core) in shards {
            // A worker's earlier jobs go first, because its batches must be logged in order.
            jobs.append(&mut disk.appender.jobs);
            // A core without changes is still told of the flush.
            let (seq, frame) = disk.take_frame(core);
            batches.push(disk.appender.start(seq, frame));
            last = Some(&mut disk.appender);
        }
        jobs.push(Job::AtomicBatches(batches));
        // All appenders lead to the same disk thread, so any of them can carry the piece.
        let appender = last?;
        appender.jobs = jobs;
        appender.take_piece()
    }

    fn has_log(&self) -> bool {
        self.requests.is_some()
    }

    /// Takes the core's log, and returns it with the number of its last batch.
    fn take_frame(&mut self, core: &mut Core) -> (BatchSeq, Frame) {
        let (seq, bytes) = core.pending_wal();
        // The next buffer should rarely have to grow, but one large frame must not keep all later buffers large.
        self.recent_frame_bytes = bytes.max(self.recent_frame_bytes - self.recent_frame_bytes / 8);
        let reserved_bytes = self.recent_frame_bytes + self.recent_frame_bytes / 8;
        let records = core.take_wal(Vec::with_capacity(reserved_bytes.min(MAX_RESERVED_BYTES)));
        // Without a log the disk thread only reports the batch as flushed.
        let frame = if self.has_log() { Frame(records) } else { Frame::default() };
        (seq, frame)
    }

    /// Adds the core's log to the next piece.
    pub(crate) fn end_frame(&mut self, core: &mut Core) {
        if last_batch(core) > self.appender.last_batch {
            let (seq, frame) = self.take_frame(core);
            self.appender.push(seq, frame);
        }
    }

    fn is_checkpoint_due(&mut self, core: &Core, is_forced: bool) -> bool {
        let Some(requests) = &self.requests else { return false };
        let request = requests.load(Ordering::Relaxed);
        let is_requested = request != self.last_request || is_forced;
        self.last_request = request;

        // Dirty records cannot be evicted.
        let usage = core.table_usage();
        if usage.dirty_bytes > self.max_dirty_bytes {
            return true;
        }
        // A batch pins the log until a checkpoint covers it, even if it has left no record dirty.
        if is_requested && (last_batch(core) > self.covered_batch || usage.dirty_bytes > 0) {
            return true;
        }
        // The engine keeps the records of a removed prefix until a checkpoint purges them.
        if usage.has_removed_prefix {
            let removed_at = self.prefix_removed_at.get_or_insert_with(Instant::now);
            let delay = if self.are_partitions_moving { PURGE_DELAY_DURING_MOVES } else { PURGE_DELAY };
            return removed_at.elapsed() > delay;
        }
        false
    }

    /// Takes the checkpoint through as many stages as are ready.
    fn advance_checkpoint(&mut self, core: &mut Core, is_forced: bool) {
        // The core may evict the records only once it can read them from the engine.
        if let Stage::Storing(is_stored) = &self.stage
            && is_stored.load(Ordering::Acquire)
        {
            core.end_checkpoint();
            self.stage = Stage::Idle;
        }
        if matches!(self.stage, Stage::Idle) && self.is_checkpoint_due(core, is_forced) {
            self.begin_checkpoint(core);
        }
        if matches!(self.stage, Stage::Collecting) {
            self.collect_slice(core);
        }
    }

    fn begin_checkpoint(&mut self, core: &mut Core) {
        // The frame goes first, because the disk thread counts only the batches before this job as covered.
        self.end_frame(core);
        self.appender.jobs.push(Job::BeginCheckpoint(self.appender.worker));
        core.begin_checkpoint();
        self.covered_batch = last_batch(core);
        self.prefix_removed_at = None;
        self.stage = Stage::Collecting;
    }

    /// Collects a part of the checkpoint, so that commands do not wait for all of it.
    fn collect_slice(&mut self, core: &mut Core) {
        let dirty_bytes_before = core.table_usage().dirty_bytes;
        if let Some(changes) = core.continue_checkpoint(SLICE_BYTES) {
            self.store_checkpoint(core, Frame(changes));
        } else if core.table_usage().dirty_bytes != dirty_bytes_before {
            // The next slice needs another turn. Without progress it waits for a job, whose end is a turn.
            (self.wake)();
        }
    }

    /// Adds a complete checkpoint to the next piece.
    fn store_checkpoint(&mut self, core: &mut Core, changes: Frame) {
        // The frame goes first, because the engine must get no change that the log lacks.
        self.end_frame(core);
        let is_stored = Arc::new(AtomicBool::new(false));
        self.stage = Stage::Storing(Arc::clone(&is_stored));
        let wake = Arc::clone(&self.wake);
        let on_stored = Box::new(move || {
            // The flag is set first, so that the woken worker sees it.
            is_stored.store(true, Ordering::Release);
            wake();
        });
        self.appender.jobs.push(Job::Checkpoint(self.appender.worker, Checkpoint { changes, on_stored }));
    }
}

/// Returns the number of the core's last batch.
#[inline]
fn last_batch(core: &Core) -> BatchSeq {
    core.pending_wal().0
}

/// Returns the length of the log that the core still holds.
#[inline]
fn pending_bytes(core: &Core) -> usize {
    core.pending_wal().1
}

#[cfg(test)]
mod tests;

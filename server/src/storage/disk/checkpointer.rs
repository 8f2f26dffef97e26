//! The checkpoint thread, and the policy for asking the workers for checkpoints.
//!
//! A [`Pin`] keeps a worker's batches in the log until the engine has their changes. It is taken before the first of
//! them is logged, set aside when the worker begins a checkpoint, and handed to the thread with that checkpoint.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::base::telemetry::delays::{Cause, Delays};
use crate::storage::disk::{Checkpoint, exit_on_failure};
use crate::storage::engine::checkpoint::Sorted;
use crate::storage::engine::log::Pin;
use crate::storage::engine::log::format::Frame;
use crate::storage::engine::logged::{Logged, MAX_LOG_BYTES};
use crate::storage::engine::{Edits, EngineError, Sync};
use crate::storage::space::Space;

/// A log of this size is checkpointed once nothing was written for `IDLE_TIME`, which shortens the next start.
const IDLE_LOG_BYTES: u64 = 4 * 1024 * 1024;
const IDLE_TIME: Duration = Duration::from_secs(10);

/// The time for workers to act on a request. They check at least once per tick.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

/// The disk thread's handle to the log and the checkpoint thread.
pub(super) struct Checkpointer {
    records: Arc<Logged>,
    space: Arc<Space>,
    /// The first batch of each worker that no checkpoint covers.
    pins: BTreeMap<usize, Pin>,
    /// The first batch that the checkpoint which a worker is collecting covers.
    covered_pins: BTreeMap<usize, Pin>,
    queue: Sender<QueuedCheckpoint>,
    /// The number of checkpoints in the queue.
    queued: Arc<AtomicUsize>,
    requests: Arc<AtomicU64>,
    requested_at: Instant,
    written_at: Instant,
    thread: Option<JoinHandle<()>>,
}

struct QueuedCheckpoint {
    checkpoint: Checkpoint,
    /// The first batch that it covers, if it covers any of a worker.
    pin: Option<Pin>,
}

/// The thread holds the records, so they are closed only when it has ended.
impl Drop for Checkpointer {
    fn drop(&mut self) {
        // The sender is dropped first, because the thread runs until its queue is closed.
        self.queue = channel().0;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Checkpointer {
    /// Starts the thread. Workers begin checkpoints whenever `requests` changes.
    pub(super) fn start(
        records: Arc<Logged>,
        requests: Arc<AtomicU64>,
        space: Arc<Space>,
        delays: Arc<Delays>,
    ) -> std::io::Result<Self> {
        let (queue, checkpoints) = channel();
        let queued = Arc::<AtomicUsize>::default();
        let thread = {
            let records = Arc::clone(&records);
            let queued = Arc::clone(&queued);
            let builder = std::thread::Builder::new().name("checkpoint".to_owned());
            builder.spawn(move || store_checkpoints(&records, checkpoints, &queued, &delays))?
        };
        let now = Instant::now();
        let mut this = Self {
            records,
            space,
            pins: BTreeMap::new(),
            covered_pins: BTreeMap::new(),
            queue,
            queued,
            requests,
            requested_at: now,
            written_at: now,
            thread: Some(thread),
        };
        // The replayed changes are in memory until then, and a full disk needs their deletions in the engine.
        let limit = if this.space.level().is_low() { 0 } else { IDLE_LOG_BYTES };
        if this.records.log_bytes() > limit {
            this.request();
        }
        Ok(this)
    }

    /// Logs the frames of these workers and the node's own edits as one batch.
    pub(super) fn append(
        &mut self,
        workers: impl Iterator<Item = usize>,
        frames: Vec<Frame>,
        node_edits: &mut Edits<'_>,
        sync: Sync,
    ) -> Result<(), EngineError> {
        self.space.admit_batch(frames.iter().map(|frame| frame.bytes() as u64).sum());
        // The pins come before the batch, or a checkpoint in between would cover it.
        for worker in workers {
            self.pins.entry(worker).or_insert_with(|| self.records.pin());
            self.written_at = Instant::now();
        }
        self.records.append(frames, node_edits, sync)
    }

    /// Records that a worker's next checkpoint covers its batches so far.
    pub(super) fn begin(&mut self, worker: usize) {
        // The worker's next batch takes a new pin, which outlasts this checkpoint.
        if let Some(pin) = self.pins.remove(&worker) {
            self.covered_pins.insert(worker, pin);
        }
    }

    /// Queues a worker's checkpoint, all of whose changes are logged.
    pub(super) fn checkpoint(&mut self, worker: usize, checkpoint: Checkpoint) {
        let pin = self.covered_pins.remove(&worker);
        self.enqueue(checkpoint, pin);
    }

    fn enqueue(&self, checkpoint: Checkpoint, pin: Option<Pin>) {
        // The count rises first, so that the thread cannot take it below zero.
        self.queued.fetch_add(1, Ordering::Relaxed);
        // The thread runs for as long as this queue is open.
        let _ = self.queue.send(QueuedCheckpoint { checkpoint, pin });
    }

    /// Asks for checkpoints if the log is long, and none is under way.
    pub(super) fn limit_log_size(&mut self) {
        let limit = if self.written_at.elapsed() > IDLE_TIME { IDLE_LOG_BYTES } else { MAX_LOG_BYTES };
        let limit = limit.min(self.space.level().max_log_bytes());
        let is_under_way = self.queued.load(Ordering::Relaxed) > 0 || !self.covered_pins.is_empty();
        if !is_under_way && self.requested_at.elapsed() > REQUEST_INTERVAL && self.records.log_bytes() > limit {
            self.request();
        }
    }

    fn request(&mut self) {
        self.requested_at = Instant::now();
        self.requests.fetch_add(1, Ordering::Relaxed);
        // Workers without changes ignore the request. An empty checkpoint still writes the replayed changes and the
        // node's own, and shortens the log.
        if self.pins.is_empty() {
            self.enqueue(Checkpoint { changes: Frame::default(), on_stored: Box::new(|| {}) }, None);
        }
    }
}

/// Runs the checkpoint thread until its queue is closed.
fn store_checkpoints(records: &Logged, queue: Receiver<QueuedCheckpoint>, queued: &AtomicUsize, delays: &Delays) {
    for QueuedCheckpoint { checkpoint, pin } in queue {
        let Checkpoint { changes, on_stored } = checkpoint;
        let started_at = Instant::now();
        let sorted = Sorted::of_checkpoint(changes.changes());
        if let Err(why) = records.checkpoint(sorted, pin) {
            exit_on_failure(&why);
        }
        // The memory is freed before the worker is told, which may then collect its next checkpoint.
        drop(changes);
        let took = started_at.elapsed();
        records.count_checkpoint(took);
        delays.note(Cause::Checkpoint, took);
        queued.fetch_sub(1, Ordering::Relaxed);
        on_stored();
    }
}

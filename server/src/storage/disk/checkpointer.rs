//! The checkpoint thread, and the policy for asking the workers for checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::storage::disk::{Checkpoint, exit_on_failure};
use crate::storage::engine::checkpoint::Sorted;
use crate::storage::engine::log::Pin;
use crate::storage::engine::log::format::Frame;
use crate::storage::engine::logged::{Logged, MAX_LOG_BYTES};
use crate::storage::engine::{Edits, EngineError, Sync};

/// A log of this size is checkpointed once nothing was written for `IDLE_TIME`, which shortens the next start.
const IDLE_LOG_BYTES: u64 = 4 * 1024 * 1024;
const IDLE_TIME: Duration = Duration::from_secs(10);

/// The time for workers to act on a request. They check at least once per tick.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

/// The disk thread's handle to the log and the checkpoint thread.
pub(super) struct Checkpointer {
    records: Arc<Logged>,
    /// The first batch of each worker that no checkpoint covers.
    pins: BTreeMap<usize, Pin>,
    /// The first batch that the checkpoint which a worker is collecting covers.
    covered_pins: BTreeMap<usize, Pin>,
    queue: Sender<(Checkpoint, Option<Pin>)>,
    /// The number of checkpoints in the queue.
    queued: Arc<AtomicUsize>,
    requests: Arc<AtomicU64>,
    requested_at: Instant,
    written_at: Instant,
    thread: Option<JoinHandle<()>>,
}

/// The thread holds the records, so they are closed only when it has ended.
impl Drop for Checkpointer {
    fn drop(&mut self) {
        self.queue = channel().0;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl Checkpointer {
    /// Starts the thread. Workers begin checkpoints whenever `requests` changes.
    pub(super) fn start(records: Arc<Logged>, requests: Arc<AtomicU64>) -> std::io::Result<Self> {
        let (queue, checkpoints) = channel::<(Checkpoint, Option<Pin>)>();
        let queued = Arc::<AtomicUsize>::default();
        let (engine, left) = (Arc::clone(&records), Arc::clone(&queued));
        let thread = std::thread::Builder::new().name("checkpoint".to_owned()).spawn(move || {
            for (Checkpoint { changes, on_stored }, pin) in checkpoints {
                let started_at = Instant::now();
                let sorted = Sorted::of_checkpoint(changes.changes());
                engine.checkpoint(sorted, pin).unwrap_or_else(|why| exit_on_failure(&why));
                drop(changes);
                engine.count_checkpoint(started_at.elapsed());
                left.fetch_sub(1, Ordering::Relaxed);
                on_stored();
            }
        })?;
        let (pins, covered_pins) = Default::default();
        let now = Instant::now();
        let mut this = Self {
            records,
            pins,
            covered_pins,
            queue,
            queued,
            requests,
            requested_at: now,
            written_at: now,
            thread: Some(thread),
        };
        if this.records.log_bytes() > IDLE_LOG_BYTES {
            // The replayed changes are in memory until then.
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
        // The pins come before the batch, or a checkpoint in between would cover it.
        for worker in workers {
            self.pins.entry(worker).or_insert_with(|| self.records.pin());
            self.written_at = Instant::now();
        }
        self.records.append(frames, node_edits, sync)
    }

    /// Records that a worker's next checkpoint covers its batches so far.
    pub(super) fn begin(&mut self, worker: usize) {
        self.covered_pins.extend(self.pins.remove_entry(&worker));
    }

    /// Queues a worker's checkpoint, all of whose changes are logged.
    pub(super) fn checkpoint(&mut self, worker: usize, checkpoint: Checkpoint) {
        let pin = self.covered_pins.remove(&worker);
        self.enqueue(checkpoint, pin);
    }

    fn enqueue(&self, checkpoint: Checkpoint, pin: Option<Pin>) {
        self.queued.fetch_add(1, Ordering::Relaxed);
        // The thread exits only with the process.
        let _ = self.queue.send((checkpoint, pin));
    }

    /// Asks for checkpoints if the log is long, and none is under way.
    pub(super) fn limit_log_size(&mut self) {
        let limit = if self.written_at.elapsed() > IDLE_TIME { IDLE_LOG_BYTES } else { MAX_LOG_BYTES };
        if self.queued.load(Ordering::Relaxed) == 0
            && self.covered_pins.is_empty()
            && self.requested_at.elapsed() > REQUEST_INTERVAL
            && self.records.log_bytes() > limit
        {
            self.request();
        }
    }

    fn request(&mut self) {
        self.requested_at = Instant::now();
        self.requests.fetch_add(1, Ordering::Relaxed);
        if self.pins.is_empty() {
            self.enqueue(Checkpoint { changes: Frame::default(), on_stored: Box::new(|| {}) }, None);
        }
    }
}

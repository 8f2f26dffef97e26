//! The checkpoint thread, and the policy for asking the workers for checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use crate::storage::disk::{Frozen, exit_on_failure};
use crate::storage::engine::log::Pin;
use crate::storage::engine::log::format::Frame;
use crate::storage::engine::logged::{Logged, MAX_LOG_BYTES};
use crate::storage::engine::{Edits, EngineError, Sync};

/// While generations of this size wait for their checkpoints, the log takes no more. That slows the writers down.
const MAX_QUEUED_BYTES: usize = 128 * 1024 * 1024;

/// A log of this size is checkpointed once nothing was written for `IDLE_TIME`, which shortens the next start.
const IDLE_LOG_BYTES: u64 = 4 * 1024 * 1024;
const IDLE_TIME: Duration = Duration::from_secs(10);

/// The time for workers to act on a request. They check at least once per tick.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

/// The disk thread's handle to the log and the checkpoint thread.
pub(super) struct Checkpointer {
    records: Arc<Logged>,
    /// The first batch of each worker's current generation.
    pins: BTreeMap<usize, Pin>,
    queue: Sender<(Arc<Frozen>, Option<Pin>)>,
    /// The size of the generations in the queue, plus one for each.
    queued_bytes: Arc<AtomicUsize>,
    requests: Arc<AtomicU64>,
    requested_at: Instant,
    written_at: Instant,
}

impl Checkpointer {
    /// Starts the thread. Workers freeze their generations whenever `requests` changes.
    pub(super) fn start(records: Arc<Logged>, requests: Arc<AtomicU64>) -> std::io::Result<Self> {
        let (queue, generations) = channel::<(Arc<Frozen>, Option<Pin>)>();
        let queued_bytes = Arc::<AtomicUsize>::default();
        let (engine, queued) = (Arc::clone(&records), Arc::clone(&queued_bytes));
        std::thread::Builder::new().name("checkpoint".to_owned()).spawn(move || {
            for (frozen, pin) in generations {
                let started_at = Instant::now();
                engine.checkpoint(&frozen.generation, pin).unwrap_or_else(|why| exit_on_failure(&why));
                engine.count_checkpoint(started_at.elapsed());
                // Only now may the worker drop the generation, or scan the engine in its place.
                frozen.is_checkpointed.store(true, Ordering::Release);
                queued.fetch_sub(frozen.generation.bytes() + 1, Ordering::Relaxed);
            }
        })?;
        let pins = BTreeMap::new();
        let now = Instant::now();
        let mut this = Self { records, pins, queue, queued_bytes, requests, requested_at: now, written_at: now };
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

    /// Queues the checkpoint of a worker's generation, all of whose frames are logged.
    pub(super) fn checkpoint(&mut self, worker: usize, frozen: Arc<Frozen>) {
        while self.queued_bytes.load(Ordering::Relaxed) > MAX_QUEUED_BYTES {
            std::thread::sleep(Duration::from_millis(1));
        }
        let pin = self.pins.remove(&worker);
        debug_assert!(pin.is_some(), "a generation's frames are logged before its checkpoint");
        debug_assert!(!frozen.is_checkpointed.load(Ordering::Relaxed), "a generation is checkpointed once");
        self.enqueue(frozen, pin);
    }

    fn enqueue(&self, frozen: Arc<Frozen>, pin: Option<Pin>) {
        self.queued_bytes.fetch_add(frozen.generation.bytes() + 1, Ordering::Relaxed);
        // The thread exits only with the process.
        let _ = self.queue.send((frozen, pin));
    }

    /// Asks for checkpoints if the log is long, and none is under way.
    pub(super) fn limit_log_size(&mut self) {
        let limit = if self.written_at.elapsed() > IDLE_TIME { IDLE_LOG_BYTES } else { MAX_LOG_BYTES };
        if self.queued_bytes.load(Ordering::Relaxed) == 0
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
            self.enqueue(Arc::default(), None);
        }
    }
}

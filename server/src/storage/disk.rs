//! A node's disk, or its in-memory substitute: the handle to its records and to the threads that write them.
//!
//! Each worker's core keeps its changes in its table, and describes them in log records (`core_disk`). The disk thread
//! (`writer`) logs everything that arrived while it was busy as one batch with one sync (group commit). The checkpoint
//! thread (`checkpointer`) copies the cores' dirty records into the engine. A node without a disk needs neither: its
//! tables hold the only copy.

mod appender;
mod checkpointer;
pub(crate) mod core_disk;
mod writer;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use replica::BatchSeq;

use crate::base::config::storage::Durability;
use crate::base::error::Error;
use crate::base::telemetry::delays::Delays;
use crate::base::telemetry::latency::Histogram;
use crate::storage::disk::checkpointer::Checkpointer;
use crate::storage::disk::writer::{Activity, Writer};
use crate::storage::engine::log::format::Frame;
use crate::storage::engine::logged::{LogStats, Logged};
use crate::storage::engine::{Engine, EngineError, Pace};
use crate::storage::space::Space;

pub(crate) use appender::Piece;

/// The exit code when the disk fails: `EX_IOERR` of sysexits.h.
const EXIT_DISK: i32 = 74;

/// A progress report from the disk thread to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Everything up to this batch is written, but not synced.
    Readable(BatchSeq),
    /// Everything up to this batch is written, and as durable as configured.
    Flushed(BatchSeq),
}

/// The disk thread's callback, given a worker's index and its progress.
pub(crate) type OnProgress = Box<dyn Fn(usize, Progress) + Send>;

/// A core's complete checkpoint.
struct Checkpoint {
    changes: Frame,
    /// Called once the engine has the changes.
    on_stored: Box<dyn FnOnce() + Send>,
}

/// Keys with their new values; `None` removes one.
pub(crate) type OwnEdits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

enum Job {
    Batch {
        worker: usize,
        seq: BatchSeq,
        frame: Frame,
    },
    /// The batches of several workers, which are written atomically.
    AtomicBatches(Vec<(usize, BatchSeq, Frame)>),
    /// The worker's next checkpoint covers its batches so far.
    BeginCheckpoint(usize),
    Checkpoint(usize, Checkpoint),
    /// Syncs the batches before it, without waiting for the interval.
    Sync,
    /// Records of the node's own.
    Records {
        edits: OwnEdits,
        done: Option<Sender<()>>,
    },
}

/// A handle to a node's records and to the thread that writes them.
#[derive(Clone)]
pub(crate) struct Disk {
    records: Arc<dyn Engine>,
    jobs: Sender<Job>,
    /// The thread that takes the jobs. It ends once all handles are dropped.
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
    /// How often the workers were asked for checkpoints; `None` if batches are written through.
    checkpoint_requests: Option<Arc<AtomicU64>>,
    /// The records with their write-ahead log, if they have one.
    log: Option<Arc<Logged>>,
    /// The latency of synced batches and of separate syncs.
    pub syncs: Arc<Histogram>,
    /// The delays of the disk, and those of commands.
    pub(crate) delays: Arc<Delays>,
    activity: Arc<Activity>,
    pub(crate) space: Arc<Space>,
}

/// Returns whether the records contain any user key.
pub(crate) fn has_keys(records: &dyn Engine) -> Result<bool, EngineError> {
    let mut has_keys = false;
    records.scan((Bound::Included(b"K"), Bound::Excluded(b"L")), &mut |_, _| {
        has_keys = true;
        std::ops::ControlFlow::Break(())
    })?;
    Ok(has_keys)
}

impl Disk {
    /// Starts the thread that writes the batches. With `log`, which must be the same records, they are only logged until a checkpoint.
    pub(crate) fn start(
        records: Arc<dyn Engine>,
        log: Option<Arc<Logged>>,
        space: Arc<Space>,
        durability: Durability,
        on_progress: OnProgress,
    ) -> Result<Self, Error> {
        let (jobs, queue) = channel();
        let delays = Arc::<Delays>::default();
        let checkpoint_requests = log.is_some().then(Arc::<AtomicU64>::default);
        let checkpointer = log
            .clone()
            .zip(checkpoint_requests.clone())
            .map(|(log, it)| Checkpointer::start(log, it, Arc::clone(&space), Arc::clone(&delays)))
            .transpose();
        let checkpointer = checkpointer.map_err(Error::Thread)?;
        let writer = Writer::new(Arc::clone(&records), checkpointer, durability, Arc::clone(&delays), on_progress);
        let syncs = Arc::clone(&writer.syncs);
        let activity = Arc::clone(&writer.activity);
        let spawned = std::thread::Builder::new().name("disk".to_owned()).spawn(move || writer.run(&queue));
        let thread = Arc::new(Mutex::new(Some(spawned.map_err(Error::Thread)?)));
        Ok(Self { records, jobs, thread, checkpoint_requests, log, syncs, delays, activity, space })
    }

    /// Returns how long the current write or sync of the log has taken so far.
    pub(crate) fn current_wait(&self) -> std::time::Duration {
        self.activity.elapsed()
    }

    /// Writes one record of the node's own, without waiting.
    pub(crate) fn put(&self, key: &[u8], value: Vec<u8>) {
        self.send(Job::Records { edits: [(key.to_vec(), Some(value))].into(), done: None });
    }

    /// Writes one record of the node's own and waits until it is on disk.
    pub(crate) fn put_and_wait(&self, key: &[u8], value: Vec<u8>) {
        self.edit_and_wait([(key.to_vec(), Some(value))].into());
    }

    /// Returns the engine, for reading the node's own records. It lacks the recent changes of keys.
    pub(crate) fn records(&self) -> &dyn Engine {
        self.records.as_ref()
    }

    /// Edits records of the node's own atomically, and waits until they are on disk.
    pub(crate) fn edit_and_wait(&self, edits: OwnEdits) {
        let (done, wait) = channel();
        self.send(Job::Records { edits, done: Some(done) });
        let _ = wait.recv();
    }

    /// Empties the log, as far as the workers have checkpointed it.
    pub(crate) fn close(&self) {
        self.log.iter().for_each(|log| log.flush().unwrap_or_else(|why| exit_on_failure(&why)));
    }

    /// Returns the writing thread. The records are closed once it has ended.
    pub(crate) fn take_thread(&self) -> Option<JoinHandle<()>> {
        self.thread.lock().take()
    }

    /// Returns whether damage was found, which the next start repairs.
    pub(crate) fn has_met_damage(&self) -> bool {
        self.records.has_met_damage()
    }

    /// See [`Engine::scrub`].
    pub(crate) fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        self.records.scrub(pace)
    }

    /// See [`Engine::limit_cache`].
    pub(crate) fn limit_cache(&self, bytes: u64) {
        self.records.limit_cache(bytes);
    }

    /// See [`Logged::expect_blocks`].
    pub(crate) fn expect_blocks(&self) {
        self.log.iter().for_each(|log| log.expect_blocks());
    }

    /// See [`Engine::table_bytes`].
    pub(crate) fn table_bytes(&self) -> Option<u64> {
        self.records.table_bytes()
    }

    /// Returns the size of the write-ahead log, and the totals of the checkpoints.
    pub(crate) fn log_stats(&self) -> LogStats {
        self.log.as_ref().map(|log| log.stats()).unwrap_or_default()
    }

    /// Has the workers checkpoint all that they have logged so far, and waits for that unless the disk has no room for it.
    pub(crate) async fn checkpoint_workers(&self) {
        let (Some(log), Some(requests)) = (&self.log, &self.checkpoint_requests) else { return };
        let last = log.stats().last_batch;
        requests.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        while log.is_checkpoint_pending(last) && !self.space.has_waiting_write() {
            tokio::time::sleep(std::time::Duration::from_millis(replica::TICK_MS)).await;
        }
    }

    /// See [`Engine::compact`].
    pub(crate) fn compact(&self) -> Result<(), EngineError> {
        self.records.compact()
    }

    fn send(&self, job: Job) {
        // The writer lives as long as any handle.
        let _ = self.jobs.send(job);
    }
}

/// Exits the process. After a failed write or sync the disk's state is unknown; the next start checks it, under a new
/// incarnation.
pub(crate) fn exit_on_failure(why: &EngineError) -> ! {
    match why {
        EngineError::Full(_) => {
            tracing::error!("{why}: exiting so that no unstored write is acknowledged; make space and start it again")
        }
        _ => tracing::error!("the disk failed, exiting so that no unstored write is acknowledged: {why}"),
    }
    std::process::exit(EXIT_DISK)
}

//! The disk of a node (or the memory that stands in its place): one [`Engine`], written by one thread that makes one
//! batch, and one sync, of everything that has come in while it was busy (group commit).
//!
//! A worker sees its own writes at once: they stand in layers above the database until they are in it. A cache of
//! small records beside them saves most look-ups in the database; what is staged goes through it, so that it is never
//! behind.

pub(crate) mod view;
mod writer;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use clap::ValueEnum;
use replica::BatchSeq;

use crate::error::Error;
use crate::storage::disk::writer::Writer;
use crate::storage::engine::{Engine, EngineError, Pace};
use crate::telemetry::latency::Histogram;

pub use view::{DiskView, Piece};

/// How the process ends when the disk fails: EX_IOERR of sysexits.h.
const EXIT_DISK: i32 = 74;

type Edits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// When a write is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Durability {
    /// After its batch is on disk.
    Always,
    /// At once; the disk is synced every second.
    Interval,
    /// At once; the operating system writes when it likes.
    None,
}

/// What the disk tells a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Everything up to this batch can be read from the database.
    Readable(BatchSeq),
    /// Everything up to this batch is as durable as was asked for, and can be read there.
    Flushed(BatchSeq),
}

/// Called by the disk thread: which worker, and what is new.
pub type OnProgress = Box<dyn Fn(usize, Progress) + Send>;

enum Job {
    Batch { worker: usize, seq: BatchSeq, edits: Arc<Edits>, size_bytes: usize },
    Record { key: Vec<u8>, value: Vec<u8>, done: Option<Sender<()>> },
}

/// Where a node's records are.
#[derive(Clone)]
pub struct Disk {
    records: Arc<dyn Engine>,
    jobs: Sender<Job>,
    /// How long a batch takes that is synced, and a sync by itself.
    pub syncs: Arc<Histogram>,
}

/// Are there keys of users?
pub(crate) fn has_keys(records: &dyn Engine) -> Result<bool, EngineError> {
    let mut has_keys = false;
    records.scan((Bound::Included(b"K"), Bound::Excluded(b"L")), &mut |_, _| {
        has_keys = true;
        std::ops::ControlFlow::Break(())
    })?;
    Ok(has_keys)
}

impl Disk {
    /// Starts the thread that writes.
    ///
    /// # Errors
    /// [`Error::Thread`] if there is no thread to be had.
    pub fn start(records: Arc<dyn Engine>, durability: Durability, on_progress: OnProgress) -> Result<Self, Error> {
        let (jobs, queue) = channel();
        let (syncs, unsynced) = (Arc::<Histogram>::default(), BTreeMap::new());
        let timed = Arc::clone(&syncs);
        let writer = Writer {
            records: Arc::clone(&records),
            durability,
            on_progress,
            unsynced,
            has_unsynced_records: false,
            syncs: timed,
        };
        let spawned = std::thread::Builder::new().name("disk".to_owned()).spawn(move || writer.run(&queue));
        spawned.map_err(Error::Thread)?;
        Ok(Self { records, jobs, syncs })
    }

    /// Writes one record of the node's own, without waiting.
    pub fn put(&self, key: &[u8], value: Vec<u8>) {
        self.send(Job::Record { key: key.to_vec(), value, done: None });
    }

    /// Writes one record of the node's own and waits until it is on disk.
    pub fn put_and_wait(&self, key: &[u8], value: Vec<u8>) {
        let (done, wait) = channel();
        self.send(Job::Record { key: key.to_vec(), value, done: Some(done) });
        let _ = wait.recv();
    }

    /// Has it met damage that is mended at the next start?
    pub(crate) fn has_met_damage(&self) -> bool {
        self.records.has_met_damage()
    }

    /// See [`Engine::scrub`].
    pub(crate) fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        self.records.scrub(pace)
    }

    fn send(&self, job: Job) {
        // The writer ends only with the process.
        let _ = self.jobs.send(job);
    }
}

/// After a failed write or sync nobody knows what is on disk. The next start finds out, under a new incarnation.
pub(crate) fn stop(why: &EngineError) -> ! {
    match why {
        EngineError::Full(_) => tracing::error!(
            "{why}: the node ends before anything is promised that the disk does not hold; make space and start it again"
        ),
        _ => tracing::error!("the disk failed, stopping before anything is promised that it does not hold: {why}"),
    }
    std::process::exit(EXIT_DISK)
}

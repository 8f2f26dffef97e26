//! A node's disk, or its in-memory substitute: the handle to one [`Engine`] and to the thread that writes it.
//!
//! The thread (`writer`) combines everything that arrived while it was busy into one batch and one sync (group commit).
//! Each worker reads through a [`DiskView`], which shows its own writes at once, layered above the database until they
//! are in it. Write-through caches of small records and of scanned ranges save most database reads.

mod range_cache;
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

/// The exit code when the disk fails: `EX_IOERR` of sysexits.h.
const EXIT_DISK: i32 = 74;

type Edits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The point at which a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Durability {
    /// Reply after the write is synced to disk.
    Always,
    /// Reply at once, and sync the disk every second.
    Interval,
    /// Reply at once, and leave syncing to the operating system.
    None,
}

/// A progress report from the disk thread to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Everything up to this batch can be read from the database.
    Readable(BatchSeq),
    /// Everything up to this batch is readable, and as durable as configured.
    Flushed(BatchSeq),
}

/// The disk thread's callback, given a worker's index and its progress.
pub type OnProgress = Box<dyn Fn(usize, Progress) + Send>;

enum Job {
    Batch { worker: usize, seq: BatchSeq, edits: Arc<Edits>, size_bytes: usize },
    Record { key: Vec<u8>, value: Vec<u8>, done: Option<Sender<()>> },
}

/// A handle to a node's records and to the thread that writes them.
#[derive(Clone)]
pub struct Disk {
    records: Arc<dyn Engine>,
    jobs: Sender<Job>,
    /// The latency of synced batches and of separate syncs.
    pub syncs: Arc<Histogram>,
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
    /// Starts the thread that writes.
    ///
    /// # Errors
    /// [`Error::Thread`] if the thread cannot be started.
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

    /// Returns whether damage was found, which the next start repairs.
    pub(crate) fn has_met_damage(&self) -> bool {
        self.records.has_met_damage()
    }

    /// See [`Engine::scrub`].
    pub(crate) fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        self.records.scrub(pace)
    }

    /// See [`Engine::table_bytes`].
    pub(crate) fn table_bytes(&self) -> Option<u64> {
        self.records.table_bytes()
    }

    /// See [`Engine::compact`].
    pub(crate) fn compact(&self) -> Result<(), EngineError> {
        self.records.compact()
    }

    fn send(&self, job: Job) {
        // The writer exits only with the process.
        let _ = self.jobs.send(job);
    }
}

/// Exits the process. After a failed write or sync the disk's state is unknown; the next start checks it, under a new
/// incarnation.
pub(crate) fn stop(why: &EngineError) -> ! {
    match why {
        EngineError::Full(_) => {
            tracing::error!("{why}: exiting so that no unstored write is acknowledged; make space and start it again")
        }
        _ => tracing::error!("the disk failed, exiting so that no unstored write is acknowledged: {why}"),
    }
    std::process::exit(EXIT_DISK)
}

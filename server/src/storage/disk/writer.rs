//! The disk thread: group commit and periodic syncs.

mod group;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use replica::BatchSeq;

use crate::base::config::storage::Durability;
use crate::base::telemetry::delays::{Cause, Delays};
use crate::base::telemetry::latency::Histogram;
use crate::storage::disk::checkpointer::Checkpointer;
use crate::storage::disk::writer::group::Group;
use crate::storage::disk::{Job, OnProgress, OwnEdits, Progress, exit_on_failure};
use crate::storage::engine::checkpoint::purge;
use crate::storage::engine::log::format::Frame;
use crate::storage::engine::{Engine, EngineError, Sync};
use crate::storage::generation::Generation;

/// How often `--durability interval` syncs.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum time between batches when no reply waits for the disk, so that edits accumulate.
const MIN_BATCH_INTERVAL: Duration = Duration::from_millis(2);

/// The size of one write of a purge without a log. The in-memory engine blocks its readers meanwhile.
const PURGE_CHUNK_BYTES: usize = 256 * 1024;

/// The time at which the disk thread began its current write or sync.
#[derive(Default)]
pub(super) struct Activity(Mutex<Option<Instant>>);

impl Activity {
    fn set(&self, began: Option<Instant>) {
        *self.0.lock() = began;
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |began| began.elapsed())
    }
}

/// The disk thread.
pub(super) struct Writer {
    records: Arc<dyn Engine>,
    /// `None` if batches are written through.
    checkpointer: Option<Checkpointer>,
    durability: Durability,
    on_progress: OnProgress,
    /// Per worker, the last batch that is written but not synced.
    unsynced: BTreeMap<usize, BatchSeq>,
    /// Whether some of the node's own records are not synced.
    has_unsynced_records: bool,
    pub(super) syncs: Arc<Histogram>,
    delays: Arc<Delays>,
    pub(super) activity: Arc<Activity>,
}

impl Writer {
    pub(super) fn new(
        records: Arc<dyn Engine>,
        checkpointer: Option<Checkpointer>,
        durability: Durability,
        delays: Arc<Delays>,
        on_progress: OnProgress,
    ) -> Self {
        let unsynced = BTreeMap::new();
        let (syncs, activity) = Default::default();
        Self {
            records,
            checkpointer,
            durability,
            on_progress,
            unsynced,
            has_unsynced_records: false,
            syncs,
            delays,
            activity,
        }
    }

    fn note_sync(&self, took: Duration) {
        self.syncs.note(took);
        self.delays.note(Cause::WalSync, took);
    }

    pub(super) fn run(mut self, queue: &Receiver<Job>) {
        let mut last_sync = Instant::now();
        loop {
            let until_sync = SYNC_INTERVAL.saturating_sub(last_sync.elapsed());
            self.activity.set(None);
            let received = queue.recv_timeout(until_sync);
            self.activity.set(Some(Instant::now()));
            match received {
                Ok(job) => {
                    let started_at = Instant::now();
                    self.write(job, queue);
                    if self.durability != Durability::Always {
                        std::thread::sleep(MIN_BATCH_INTERVAL.saturating_sub(started_at.elapsed()));
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if last_sync.elapsed() >= SYNC_INTERVAL {
                last_sync = Instant::now();
                self.sync();
            }
            if let Some(checkpointer) = &mut self.checkpointer {
                checkpointer.limit_log_size();
            }
        }
    }

    /// Writes a job and those queued behind it as one batch. A job of a checkpoint ends the batch.
    fn write(&mut self, first: Job, queue: &Receiver<Job>) {
        let group = Group::collect(first, queue);
        // A caller that waits for the node's own records needs them on disk, whatever the durability.
        let is_synced = self.durability == Durability::Always || !group.waiting.is_empty();
        if !group.frames.is_empty() || !group.own_edits.is_empty() {
            let started_at = Instant::now();
            let sync = if is_synced { Sync::Disk } else { Sync::Later };
            if let Err(why) = self.commit(&group.last_seqs, group.frames, &group.own_edits, sync) {
                exit_on_failure(&why);
            }
            if is_synced {
                self.note_sync(started_at.elapsed());
            }
        }

        // These precede the requested sync, which does nothing unless something is recorded as unsynced.
        if !is_synced && !group.own_edits.is_empty() {
            self.has_unsynced_records = true;
        }
        for (worker, seq) in group.last_seqs {
            self.report(worker, seq);
        }
        if group.is_sync_requested {
            self.sync();
        }
        for done in group.waiting {
            // The caller may be gone.
            let _ = done.send(());
        }

        // The checkpoint follows the commit, which has the last frames before it.
        match (group.checkpoint_job, &mut self.checkpointer) {
            (Some(Job::BeginCheckpoint(worker)), Some(checkpointer)) => checkpointer.begin(worker),
            (Some(Job::Checkpoint(worker, checkpoint)), Some(checkpointer)) => {
                checkpointer.checkpoint(worker, checkpoint);
            }
            (job, _) => debug_assert!(job.is_none(), "only a node with a log makes checkpoints"),
        }
    }

    /// Appends a batch to the log. Without a log it goes straight to the engine.
    fn commit(
        &mut self,
        last_seqs: &BTreeMap<usize, BatchSeq>,
        frames: Vec<Frame>,
        own: &OwnEdits,
        sync: Sync,
    ) -> Result<(), EngineError> {
        let mut own = own.iter().map(|(key, value)| (key.as_slice(), value.as_deref()));
        if let Some(checkpointer) = &mut self.checkpointer {
            return checkpointer.append(last_seqs.keys().copied(), frames, &mut own, sync);
        }
        // An engine takes the keys of a write in order, each once.
        let mut changes = Generation::default();
        for frame in &frames {
            for change in frame.changes().iter() {
                changes.apply(change);
            }
        }
        for edit in own {
            changes.put(edit);
        }
        // The purge comes first, or it would take records that were written after the removal of their prefix.
        purge(changes.removed_prefixes().iter().map(Vec::as_slice), self.records.as_ref(), PURGE_CHUNK_BYTES)?;
        self.records.write(&mut changes.edits(), sync)
    }

    /// Tells a worker that its batches up to this one are written.
    fn report(&mut self, worker: usize, seq: BatchSeq) {
        let is_synced_later = match self.durability {
            Durability::Always => false,
            Durability::Interval => true,
            Durability::None => self.records.wants_syncs(),
        };
        if is_synced_later {
            self.unsynced.insert(worker, seq);
            (self.on_progress)(worker, Progress::Readable(seq));
        } else {
            (self.on_progress)(worker, Progress::Flushed(seq));
        }
    }

    /// Syncs what is unsynced, and only then reports it as flushed.
    fn sync(&mut self) {
        let has_records = std::mem::take(&mut self.has_unsynced_records);
        if self.unsynced.is_empty() && !has_records {
            return;
        }
        let started_at = Instant::now();
        if let Err(why) = self.records.sync() {
            exit_on_failure(&why);
        }
        self.note_sync(started_at.elapsed());
        for (worker, seq) in std::mem::take(&mut self.unsynced) {
            (self.on_progress)(worker, Progress::Flushed(seq));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;
    use std::sync::mpsc::channel;

    use replica::Store as _;
    use replica::wal::Change;

    use super::*;
    use crate::storage::engine::fake::FakeEngine;
    use crate::storage::engine::store::EngineStore;

    fn writer(records: Arc<dyn Engine>, durability: Durability) -> Writer {
        Writer::new(records, None, durability, Arc::default(), Box::new(|_, _| {}))
    }

    /// Beyond the prefix there may be any number of tombstones.
    #[test]
    fn engine_scans_stay_within_the_prefix() {
        let spy = Arc::new(FakeEngine::default());
        let view = EngineStore::new(Arc::clone(&spy) as Arc<dyn Engine>);
        let mut visit = |_: &[u8], _: &[u8]| std::ops::ControlFlow::Continue(());
        view.scan(b"ab", b"", &mut visit).unwrap();
        view.scan(b"ab", b"abc", &mut visit).unwrap();
        view.scan_back(b"ab", None, &mut visit).unwrap();
        view.scan_back(b"ab", Some(b"abc"), &mut visit).unwrap();
        view.scan(b"ab", b"b", &mut visit).unwrap();
        view.scan_back(b"ab", Some(b"aa"), &mut visit).unwrap();
        let range = |from: &str, upto: &str| (Bound::Included(from.into()), Bound::Excluded(upto.into()));
        let expected = [range("ab", "ac"), range("abc", "ac"), range("ab", "ac"), range("ab", "abc")];
        assert_eq!(*spy.scans.lock(), expected);
    }

    /// Otherwise a node without data could lose its member list in a power loss, and start a cluster of its own.
    #[test]
    fn node_metadata_record_is_synced_once_without_client_writes() {
        let spy = Arc::new(FakeEngine::default());
        let (jobs, queue) = channel();
        let mut writer = writer(Arc::clone(&spy) as Arc<dyn Engine>, Durability::Interval);
        drop(jobs);
        writer
            .write(Job::Records { edits: [(b"Nmembers".to_vec(), Some(b"a, b".to_vec()))].into(), done: None }, &queue);
        writer.sync();
        writer.sync();
        assert_eq!(*spy.syncs.lock(), 1, "once, and not again while there is nothing new");
    }

    #[test]
    fn last_edit_of_a_record_wins_within_a_group_commit() {
        let records =
            crate::storage::engine::open(crate::base::config::storage::EngineKind::Memory, "".as_ref()).unwrap();
        let mut writer = writer(Arc::clone(&records), Durability::None);
        let (old, new) = (Some(b"old".to_vec()), Some(b"new".to_vec()));
        let frame = |edits: &[&Option<Vec<u8>>]| {
            let mut frame = Frame::default();
            (0..).zip(edits).for_each(|(key, edit)| frame.push(Change::edit(&[key], edit.as_deref())));
            frame
        };
        let frames = vec![frame(&[&old, &old, &None, &old]), frame(&[&new, &None, &new])];
        writer.commit(&BTreeMap::new(), frames, &BTreeMap::new(), Sync::Later).unwrap();
        assert_eq!([0, 1, 2, 3].map(|key| records.get(&[key]).unwrap()), [new.clone(), None, new, old]);
    }
}

//! The disk thread: group commit and periodic syncs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use replica::BatchSeq;

use crate::storage::disk::{Durability, Edits, Job, OnProgress, Progress, stop};
use crate::storage::engine::{Engine, Sync};
use crate::telemetry::latency::Histogram;

/// How often `--durability interval` syncs.
const INTERVAL: Duration = Duration::from_secs(1);

/// The size at which a batch stops taking more jobs.
const BATCH_BYTES: usize = 32 * 1024 * 1024;

/// The minimum time between batches when no reply waits for the disk, so that edits accumulate.
pub(super) const PACE: Duration = Duration::from_millis(2);

/// The minimum time after a batch of many small records. Records enter an engine in key order, and denser keys touch
/// less memory: ten times as many at once cost a third less each.
pub(super) const BUSY_PACE: Duration = Duration::from_millis(20);

/// The number of records from which `BUSY_PACE` applies.
const BUSY_RECORDS: usize = 64;

/// The batch size from which larger batches would save little.
const BUSY_UPTO_BYTES: usize = 1024 * 1024;

/// The disk thread.
pub(super) struct Writer {
    pub(super) records: Arc<dyn Engine>,
    pub(super) durability: Durability,
    pub(super) on_progress: OnProgress,
    /// Per worker, the last batch that is written but not synced.
    pub(super) unsynced: BTreeMap<usize, BatchSeq>,
    /// Whether some of the node's own records are not synced.
    pub(super) has_unsynced_records: bool,
    pub(super) syncs: Arc<Histogram>,
}

impl Writer {
    pub(super) fn run(mut self, queue: &Receiver<Job>) {
        let mut last_sync = Instant::now();
        loop {
            let job = match queue.recv_timeout(INTERVAL.saturating_sub(last_sync.elapsed())) {
                Ok(job) => Some(job),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if let Some(job) = job {
                let began = Instant::now();
                let pace = self.write(job, queue);
                if self.durability != Durability::Always {
                    std::thread::sleep(pace.saturating_sub(began.elapsed()));
                }
            }
            if last_sync.elapsed() >= INTERVAL {
                last_sync = Instant::now();
                self.sync();
            }
        }
    }

    /// Writes a job and those queued behind it as one batch. Returns the preferred delay before the next.
    pub(super) fn write(&mut self, first: Job, queue: &Receiver<Job>) -> Duration {
        let (mut batches, mut own, mut waiting, mut bytes) = (Vec::new(), Edits::new(), Vec::new(), 0);
        let mut reached: BTreeMap<usize, BatchSeq> = BTreeMap::new();
        let mut next = Some(first);
        while let Some(job) = next {
            match job {
                Job::Batch { worker, seq, edits, size_bytes } => {
                    bytes += size_bytes;
                    reached.insert(worker, seq);
                    batches.push(edits);
                }
                Job::Record { key, value, done } => {
                    own.insert(key, Some(value));
                    waiting.extend(done);
                }
            }
            next = if bytes < BATCH_BYTES { queue.try_recv().ok() } else { None };
        }
        let wanted = self.durability == Durability::Always || !waiting.is_empty();
        self.commit(&batches, &own, if wanted { Sync::Disk } else { Sync::Later });
        self.has_unsynced_records |= !wanted && !own.is_empty();
        for (worker, seq) in reached {
            let is_synced_later = match self.durability {
                Durability::Always => false,
                Durability::Interval => true,
                Durability::None => self.records.wants_syncs(),
            };
            if is_synced_later {
                self.unsynced.insert(worker, seq);
            }
            let progress = if is_synced_later { Progress::Readable(seq) } else { Progress::Flushed(seq) };
            (self.on_progress)(worker, progress);
        }
        for done in waiting {
            // The caller may be gone.
            let _ = done.send(());
        }
        let records: usize = batches.iter().map(|edits| edits.len()).sum();
        if records >= BUSY_RECORDS && bytes < BUSY_UPTO_BYTES { BUSY_PACE } else { PACE }
    }

    pub(super) fn commit(&self, batches: &[Arc<Edits>], own: &Edits, sync: Sync) {
        // The last edit of a record counts: a batch gives all its edits one sequence number.
        let all = batches.iter().map(Arc::as_ref).chain(std::iter::once(own)).rev().flatten();
        let mut all = all.map(|(key, edit)| (key.as_slice(), edit.as_deref()));
        let began = Instant::now();
        let written = if batches.len() == 1 && own.is_empty() {
            self.records.write(&mut all, sync)
        } else {
            // Each piece is in order: sorting merges them, and leaves the newest edit of a record first.
            let mut merged: Vec<_> = all.collect();
            merged.sort_by_key(|(key, _)| *key);
            merged.dedup_by_key(|(key, _)| *key);
            self.records.write(&mut merged.into_iter(), sync)
        };
        if let Err(why) = written {
            stop(&why);
        }
        if sync == Sync::Disk {
            self.syncs.note(began.elapsed());
        }
    }

    pub(super) fn sync(&mut self) {
        let has_records = std::mem::take(&mut self.has_unsynced_records);
        if self.unsynced.is_empty() && !has_records {
            return;
        }
        let began = Instant::now();
        if let Err(why) = self.records.sync() {
            stop(&why);
        }
        self.syncs.note(began.elapsed());
        for (worker, seq) in std::mem::take(&mut self.unsynced) {
            (self.on_progress)(worker, Progress::Flushed(seq));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;
    use std::sync::Mutex;
    use std::sync::mpsc::channel;

    use replica::Store as _;

    use super::*;
    use crate::storage::disk::Disk;
    use crate::storage::engine::{Edits as EngineEdits, EngineError, KeyRange, VisitRecord};

    type Asked = (Bound<Vec<u8>>, Bound<Vec<u8>>);

    /// Notes what it is asked for.
    #[derive(Default)]
    struct Watched {
        asked: Mutex<Vec<Asked>>,
        syncs: Mutex<usize>,
    }

    impl Watched {
        fn note(&self, (from, upto): KeyRange<'_>) {
            self.asked.lock().unwrap().push((from.map(<[u8]>::to_vec), upto.map(<[u8]>::to_vec)));
        }
    }

    impl Engine for Watched {
        fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
            Ok(None)
        }

        fn scan(&self, range: KeyRange<'_>, _: &mut VisitRecord<'_>) -> Result<(), EngineError> {
            self.note(range);
            Ok(())
        }

        fn scan_back(&self, range: KeyRange<'_>, _: &mut VisitRecord<'_>) -> Result<(), EngineError> {
            self.note(range);
            Ok(())
        }

        fn write(&self, _: &mut EngineEdits<'_>, _: Sync) -> Result<(), EngineError> {
            Ok(())
        }

        fn sync(&self) -> Result<(), EngineError> {
            *self.syncs.lock().unwrap() += 1;
            Ok(())
        }

        fn wants_syncs(&self) -> bool {
            false
        }
    }

    fn writer(records: Arc<dyn Engine>, durability: Durability) -> Writer {
        let (on_progress, unsynced) = (Box::new(|_, _| {}), BTreeMap::new());
        Writer { records, durability, on_progress, unsynced, has_unsynced_records: false, syncs: Arc::default() }
    }

    /// Beyond the prefix there may be any number of tombstones.
    #[test]
    fn no_scan_looks_beyond_its_prefix() {
        let watched = Arc::new(Watched::default());
        let view = Disk::reading(Arc::clone(&watched) as Arc<dyn Engine>);
        let mut visit = |_: &[u8], _: &[u8]| std::ops::ControlFlow::Continue(());
        view.scan(b"ab", b"", &mut visit).unwrap();
        view.scan(b"ab", b"abc", &mut visit).unwrap();
        view.scan_back(b"ab", None, &mut visit).unwrap();
        view.scan_back(b"ab", Some(b"abc"), &mut visit).unwrap();
        view.scan(b"ab", b"b", &mut visit).unwrap();
        view.scan_back(b"ab", Some(b"aa"), &mut visit).unwrap();
        let range = |from: &str, upto: &str| (Bound::Included(from.into()), Bound::Excluded(upto.into()));
        let expected = [range("ab", "ac"), range("abc", "ac"), range("ab", "ac"), range("ab", "abc")];
        assert_eq!(*watched.asked.lock().unwrap(), expected);
    }

    #[test]
    fn the_cells_of_a_key_are_scanned_in_the_engine_once_and_by_every_scrub() {
        let watched = Arc::new(Watched::default());
        let mut view = Disk::reading(Arc::clone(&watched) as Arc<dyn Engine>);
        let mut found = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            found.push(key.to_vec());
            std::ops::ControlFlow::Continue(())
        };
        view.scan(b"Cppkey", b"", &mut visit).unwrap();
        view.stage(replica::Batch { seq: BatchSeq(1), edits: [(b"Cppkey1".to_vec(), Some(Vec::new()))].into() });
        view.scan_back(b"Cppkey", None, &mut visit).unwrap();
        assert_eq!(watched.asked.lock().unwrap().len(), 1);
        view.scan_uncached(b"Cppkey", &mut visit).unwrap();
        assert_eq!(watched.asked.lock().unwrap().len(), 2);
        assert_eq!(found, [b"Cppkey1"; 2]);
    }

    /// Otherwise a node without data could lose its member list in a power loss, and start a cluster of its own.
    #[test]
    fn a_record_of_the_node_itself_is_synced_though_no_client_writes() {
        let watched = Arc::new(Watched::default());
        let (jobs, queue) = channel();
        let mut writer = writer(Arc::clone(&watched) as Arc<dyn Engine>, Durability::Interval);
        drop(jobs);
        writer.write(Job::Record { key: b"Nmembers".to_vec(), value: b"a, b".to_vec(), done: None }, &queue);
        writer.sync();
        writer.sync();
        assert_eq!(*watched.syncs.lock().unwrap(), 1, "once, and not again while there is nothing new");
    }

    #[test]
    fn only_many_small_records_have_the_next_batch_wait_longer() {
        let mut writer = writer(Arc::new(Watched::default()), Durability::Interval);
        let mut pace_after = |records: usize, size_bytes: usize| {
            let edits = Arc::new((0..records).map(|key| (key.to_be_bytes().to_vec(), None)).collect());
            writer.write(Job::Batch { worker: 0, seq: BatchSeq(1), edits, size_bytes }, &channel().1)
        };
        assert_eq!([pace_after(2, 100), pace_after(100, 10_000), pace_after(100, 10_000_000)], [PACE, BUSY_PACE, PACE]);
    }

    #[test]
    fn of_pieces_that_are_written_together_the_last_edit_of_a_record_counts() {
        let records = crate::storage::engine::open(crate::storage::engine::EngineKind::Memory, "".as_ref()).unwrap();
        let writer = writer(Arc::clone(&records), Durability::None);
        let (old, new) = (Some(b"old".to_vec()), Some(b"new".to_vec()));
        let piece = |edits: &[&Option<Vec<u8>>]| {
            Arc::new((0..).zip(edits).map(|(key, edit)| (vec![key], (*edit).clone())).collect())
        };
        writer.commit(&[piece(&[&old, &old, &None, &old]), piece(&[&new, &None, &new])], &Edits::new(), Sync::Later);
        assert_eq!([0, 1, 2, 3].map(|key| records.get(&[key]).unwrap()), [new.clone(), None, new, old]);
    }
}

//! A simulated disk: a write-ahead log with a page cache, and a store that gets checkpoints.
//!
//! A batch is durable after a sync. A crash keeps a prefix of the unsynced batches, and never part of a batch. The server's
//! log gives the same guarantee for any set of lost and torn sectors, which its own tests check. Of a checkpoint that is
//! being stored, a crash keeps any part. The next start replays the log above that.

use std::collections::VecDeque;

use crate::pack::key;
use crate::partition::records::replay::load_actors;
use crate::record::{self, Meta};
use crate::sim::partition;
use crate::wal::{Change, Changes};
use crate::{BatchSeq, Core, MemoryStore, Replay, Store as _};

/// A checkpoint under way.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    /// The number of batches of the log that it covers.
    covered_batches: usize,
    /// Once it is complete: its changes, and the last batch that must be synced before they are stored.
    pub(crate) changes: Option<(Vec<u8>, BatchSeq)>,
}

impl Checkpoint {
    /// Takes a node's checkpoint one stage further: begins it, takes its changes, or stores them.
    pub(crate) fn advance(core: &mut Core, disk: &mut Disk) {
        match &mut disk.checkpoint {
            None => {
                core.begin_checkpoint();
                disk.begin_checkpoint();
            }
            Some(Self { changes: changes @ None, .. }) => {
                *changes = core.continue_checkpoint(1).map(|changes| (changes, core.pending_wal().0));
            }
            Some(_) => {
                if disk.store_checkpoint() {
                    core.end_checkpoint();
                }
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    /// The records that the node reads: those of its checkpoints.
    pub(crate) store: MemoryStore,
    /// The synced batches since the start of the last stored checkpoint.
    log: Vec<Vec<u8>>,
    unsynced: VecDeque<(BatchSeq, Vec<u8>)>,
    pub(crate) checkpoint: Option<Checkpoint>,
    /// The records of all synced batches, for the checks.
    durable: MemoryStore,
    /// Whether a record was corrupted, so that the store may differ from the log.
    is_corrupt: bool,
    /// How many more batches fit, if it is about to be full.
    pub(crate) batches_until_full: Option<usize>,
}

/// Returns a replay of batches that continue a log, given the records so far. It knows those that the batches splice.
fn resumed<'w>(records: &MemoryStore, batches: impl IntoIterator<Item = &'w Vec<u8>>) -> Replay {
    let mut replay = Replay::default();
    for change in batches.into_iter().flat_map(|batch| Changes::new(batch).iter()) {
        if change.is_splice {
            let record = records.get(change.key).expect("the simulated disk reads");
            replay.apply(Change::edit(change.key, record.as_deref()), &mut |_| {});
        }
    }
    replay
}

/// Applies the changes that `keeps` picks from a log.
fn apply_log<'w>(
    mut replay: Replay,
    store: &mut MemoryStore,
    batches: impl IntoIterator<Item = &'w Vec<u8>>,
    keeps: impl Fn(&[u8]) -> bool,
) {
    for change in batches.into_iter().flat_map(|batch| Changes::new(batch).iter()) {
        replay.apply(change, &mut |change| {
            if keeps(change.key) {
                store.change(change)
            }
        });
    }
    for (key, record) in replay.finish(store).expect("the simulated disk reads") {
        store.change(Change::edit(&key, Some(&record)));
    }
}

/// Returns the records without what only checkpoints change: the log of dots, and the dot counter of a past incarnation.
fn comparable(store: &MemoryStore) -> (MemoryStore, Meta) {
    let actors = load_actors(partition(), |prefix, visit| store.scan(prefix, prefix, visit)).and_then(|it| it);
    let meta = store.get(&record::meta(partition())).expect("the simulated disk reads");
    let meta = meta.map(|it| key::unpack_meta(&it, &actors.expect("the actors decode")).expect("the clock decodes"));
    let mut rest = store.clone();
    [b"L", b"M"].into_iter().for_each(|table| rest.change(Change::remove_prefix(table)));
    (rest, Meta { dot_counter_at_drop: 0, ..meta.unwrap_or_default() })
}

impl Disk {
    /// Creates an empty disk whose store removes large keys by prefix, or one by one.
    pub(crate) fn new(removes_prefixes: bool) -> Self {
        Self::holding(if removes_prefixes { MemoryStore::with_prefix_removal() } else { MemoryStore::new() })
    }

    /// Creates a disk on which these records are durable.
    pub(crate) fn holding(records: MemoryStore) -> Self {
        Self { store: records.clone(), durable: records, ..Self::default() }
    }

    pub(crate) fn write(&mut self, seq: BatchSeq, batch: Vec<u8>) {
        self.unsynced.push_back((seq, batch));
    }

    /// Returns the records of all batches, synced or not.
    pub(crate) fn written(&self) -> MemoryStore {
        let mut written = self.durable.clone();
        let batches = self.unsynced.iter().map(|(_, batch)| batch);
        apply_log(resumed(&written, batches.clone()), &mut written, batches, |_| true);
        written
    }

    /// Takes the space for one batch, and returns whether there was any.
    pub(crate) fn reserve_batch(&mut self) -> bool {
        let has_room = self.batches_until_full != Some(0);
        self.batches_until_full = self.batches_until_full.map(|room| room.saturating_sub(1));
        has_room
    }

    /// Syncs batches up to `upto`, and returns whether all of them fit.
    pub(crate) fn sync(&mut self, upto: BatchSeq) -> bool {
        let due = self.unsynced.iter().take_while(|(seq, _)| *seq <= upto).count();
        let fitting = (0..due).take_while(|_| self.reserve_batch()).count();
        self.keep(fitting);
        fitting == due
    }

    /// Makes all batches survive a crash, although no sync has been reported.
    pub(crate) fn keep_unsynced(&mut self) {
        self.keep(self.unsynced.len());
    }

    /// Makes this many of the unsynced batches durable.
    fn keep(&mut self, batches: usize) {
        let first = self.log.len();
        self.log.extend(self.unsynced.drain(..batches).map(|(_, batch)| batch));
        let kept = &self.log[first..];
        // The checks need no log of dots, whose pruning is not logged.
        apply_log(resumed(&self.durable, kept), &mut self.durable, kept, |key| key[0] != b'L');
    }

    pub(crate) fn begin_checkpoint(&mut self) {
        self.checkpoint = Some(Checkpoint { covered_batches: self.log.len() + self.unsynced.len(), changes: None });
    }

    /// Takes the checkpoint, if it is complete and the log is synced far enough.
    fn take_storable(&mut self) -> Option<(usize, Vec<u8>)> {
        let is_synced = |last: &BatchSeq| self.unsynced.front().is_none_or(|(next, _)| next > last);
        let checkpoint = self.checkpoint.take_if(|it| it.changes.as_ref().is_some_and(|(_, last)| is_synced(last)))?;
        Some((checkpoint.covered_batches, checkpoint.changes?.0))
    }

    /// Stores the checkpoint if it may, and drops the log that it covers. Returns whether it did.
    pub(crate) fn store_checkpoint(&mut self) -> bool {
        let Some((covered_batches, changes)) = self.take_storable() else { return false };
        Changes::new(&changes).iter().for_each(|change| self.store.change(change));
        self.log.drain(..covered_batches);
        true
    }

    /// The machine stops. `kept` of the unsynced batches happen to have reached the disk, if there was room, and those
    /// changes of a checkpoint that `is_stored` picks. Returns the difference if the replay does not arrive at the
    /// records of the log.
    pub(crate) fn crash(&mut self, kept: usize, mut is_stored: impl FnMut() -> bool) -> Option<String> {
        if let Some((_, changes)) = self.take_storable() {
            Changes::new(&changes).iter().filter(|_| is_stored()).for_each(|change| self.store.change(change));
        }
        self.keep(kept.min(self.batches_until_full.unwrap_or(usize::MAX)));
        self.restart();
        let [recovered, logged] =
            [&self.store, &self.durable].map(|store| (!self.is_corrupt).then(|| comparable(store)));
        (recovered != logged).then(|| format!("{recovered:?} instead of {logged:?}"))
    }

    fn restart(&mut self) {
        apply_log(Replay::default(), &mut self.store, &std::mem::take(&mut self.log), |_| true);
        self.unsynced.clear();
        self.checkpoint = None;
    }

    /// A crash that no real log here allows: of the unsynced batches, only the clocks and the records that `reached`
    /// picks are on disk.
    pub(crate) fn crash_tearing(&mut self, reached: impl Fn(&[u8]) -> bool) {
        let unsynced = std::mem::take(&mut self.unsynced);
        self.restart();
        apply_log(Replay::default(), &mut self.store, unsynced.iter().map(|(_, batch)| batch), reached);
        self.durable = self.store.clone();
    }

    pub(crate) fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    pub(crate) fn durable(&self) -> &MemoryStore {
        &self.durable
    }

    /// Silently deletes a record, or overwrites it with `instead`.
    pub(crate) fn corrupt(&mut self, key: &[u8], instead: Option<&[u8]>) {
        self.store.change(Change::edit(key, instead));
        self.durable.change(Change::edit(key, instead));
        self.is_corrupt = true;
    }
}

//! The disk of a core under test, in memory. As the server's, it has a write-ahead log and checkpoints.

use replica::wal::{Change, Changes};
use replica::{Actor, BatchSeq, Core, MemoryStore, PartitionId, Replay, Settings};

/// Small, so that short tests restart from both a checkpoint and a log.
const BATCHES_PER_CHECKPOINT: u64 = 7;
/// Small, so that they also read records back from the store.
const TABLE_BYTES: usize = 6_000;

#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub(crate) store: MemoryStore,
    /// Whether the core writes batches instead of a log. Its caller applies them to the store.
    takes_batches: bool,
    log: Vec<u8>,
    last_batch: BatchSeq,
    /// The length of the log that the checkpoint under way covers.
    covered_bytes: Option<usize>,
}

impl Disk {
    pub(crate) fn for_batches() -> Self {
        Self { takes_batches: true, ..Self::default() }
    }

    /// Replays the log, as after a crash, and starts a core.
    pub(crate) fn open(&mut self, actor: Actor, settings: Settings, partitions: &[PartitionId]) -> Core {
        let mut replay = Replay::default();
        for change in Changes::new(&self.log).iter() {
            replay.apply(change, &mut |change| self.store.change(change));
        }
        for (key, record) in replay.finish(&self.store).expect("the store reads") {
            self.store.change(Change::edit(&key, Some(&record)));
        }
        self.log.clear();
        self.last_batch = BatchSeq::default();
        self.covered_bytes = None;
        let mut core = Core::new(actor, settings, partitions.iter().copied(), &self.store).expect("the store reads");
        if self.takes_batches {
            core.use_server_protocol();
        } else {
            core.use_server_features(&self.store).expect("the store reads");
            core.set_table_limit(TABLE_BYTES);
        }
        core
    }

    /// Stores the log of the core's last turn. Returns its batch if it has one, which the caller reports as flushed.
    pub(crate) fn append(&mut self, core: &mut Core) -> Option<BatchSeq> {
        let (batch, _) = core.pending_wal();
        if self.takes_batches || batch == self.last_batch {
            return None;
        }
        self.last_batch = batch;
        self.log.extend(core.take_wal(Vec::new()));
        if batch.0.is_multiple_of(BATCHES_PER_CHECKPOINT) {
            self.checkpoint(core);
        }
        Some(batch)
    }

    /// Brings the store up to date. While a job runs, the checkpoint stays open until the next call.
    pub(crate) fn checkpoint(&mut self, core: &mut Core) {
        if self.takes_batches {
            return;
        }
        let covered_bytes = *self.covered_bytes.get_or_insert_with(|| {
            core.begin_checkpoint();
            self.log.len()
        });
        let Some(changes) = core.continue_checkpoint(usize::MAX) else { return };
        for change in Changes::new(&changes).iter() {
            self.store.change(change);
        }
        core.end_checkpoint();
        self.log.drain(..covered_bytes);
        self.covered_bytes = None;
    }
}

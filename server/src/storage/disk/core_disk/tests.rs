//! Runs two cores on real files, with checkpoints at random moments and crashes that cut the log.

use std::collections::VecDeque;
use std::fs::File;
use std::path::Path;
use std::sync::mpsc::channel;

use fastrand::Rng;
use replica::{
    Actor, CellKind, Cluster, Contents, DEFAULT_REPLICAS, Event, Incarnation, Member, NodeId, Now, Operation,
    PartitionId, PartitionSet, Request, RequestId, Settings, Write,
};

use super::*;
use crate::base::config::storage::EngineKind;
use crate::storage::engine::checkpoint::Sorted;
use crate::storage::engine::log::Pin;
use crate::storage::engine::logged::Logged;
use crate::storage::engine::store::PrefixRemovals;
use crate::storage::engine::{Sync, open_on_disk};

const NOW: Now = Now { mono_ms: 0, wall_ms: 1_800_000_000_000 };

/// The partitions of a worker.
fn share(worker: usize) -> impl Iterator<Item = PartitionId> {
    (0..3).filter_map(move |number| PartitionId::new(2 * number + worker as u16))
}

fn start(records: &Arc<Logged>, worker: usize, incarnation: Incarnation) -> (Core, CoreDisk) {
    let disk = Disk {
        activity: Arc::default(),
        records: Arc::clone(records) as Arc<dyn Engine>,
        jobs: channel().0,
        thread: Arc::default(),
        checkpoint_requests: Some(Arc::default()),
        log: None,
        space: crate::storage::space::Space::unlimited(),
        syncs: Arc::default(),
        delays: Arc::default(),
    };
    let mut disk = disk.for_core(worker, Arc::new(|| {}));
    disk.store.prefix_removals = PrefixRemovals::All;
    let node = NodeId(uuid::Uuid::from_u128(1));
    let mut core = Core::new(Actor { node, incarnation }, Settings::default(), share(worker), &disk.store).unwrap();
    core.use_server_features(&disk.store).unwrap();
    disk.limit_memory(&mut core, 4_000);
    let address = ([127, 0, 0, 1], 1).into();
    let own = Member::starting("a".into(), address, address, incarnation, PartitionSet::all());
    let view = Arc::clone(Cluster::new(node, own, None, DEFAULT_REPLICAS).view());
    core.handle(NOW, Event::View(view), &disk.store, &mut Vec::new());
    (core, disk)
}

fn write(worker: usize, rng: &mut Rng) -> Request {
    let names = |count: u16| (0..count).map(|name| name.to_be_bytes().to_vec().into());
    let write = match rng.u8(..20) {
        0 => Write::Add(names(1_100).collect()),
        1..4 => Write::RemoveKey,
        4..8 => Write::Remove(CellKind::Member, names(rng.u16(..4)).collect()),
        8..14 => Write::Add(names(rng.u16(..9)).collect()),
        _ => Write::Set(vec![rng.u8(..); rng.usize(..200)]),
    };
    Request::new(share(worker).nth(rng.usize(..3)).unwrap(), [rng.u8(..3)], Operation::Write(write))
}

/// The cells and clocks of all partitions, and the number of keys.
fn contents(shards: &[(Core, CoreDisk)]) -> Vec<(Vec<Contents>, u64)> {
    let of_shard = |(core, disk): &(Core, CoreDisk)| {
        (core.share().map(|partition| core.contents(partition, &disk.store).unwrap()).collect(), core.live_keys())
    };
    shards.iter().map(of_shard).collect()
}

/// The disk and checkpoint threads, as steps that the test interleaves.
#[derive(Default)]
struct Threads {
    pins: [Option<Pin>; 2],
    covered_pins: [Option<Pin>; 2],
    checkpoints: VecDeque<(Checkpoint, Option<Pin>)>,
}

impl Threads {
    fn log(&mut self, records: &Logged, piece: Piece) {
        for job in piece.jobs {
            match job {
                Job::Batch { worker, frame, .. } => {
                    self.pins[worker].get_or_insert_with(|| records.pin());
                    records.append(vec![frame], &mut std::iter::empty(), Sync::Later).unwrap();
                }
                Job::BeginCheckpoint(worker) => self.covered_pins[worker] = self.pins[worker].take(),
                Job::Checkpoint(worker, it) => self.checkpoints.push_back((it, self.covered_pins[worker].take())),
                _ => unreachable!("the cores send none"),
            }
        }
    }
}

fn last_segment(folder: &Path) -> std::path::PathBuf {
    let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "log")).max().unwrap()
}

#[test]
#[ignore = "long: many steps"]
fn crash_recovers_cells_clocks_and_counts_of_a_batch_at_or_after_the_last_sync() {
    let runs = [(EngineKind::Fjall, "records", 0..4), (EngineKind::Redb, "records.redb", 4..5)];
    for (kind, folder, seed) in runs.into_iter().flat_map(|(kind, at, seeds)| seeds.map(move |seed| (kind, at, seed))) {
        let data = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let mut rng = Rng::with_seed(seed);
        let mut possible = Vec::new();
        let folder = data.path().join(folder);
        for restart in 1..6 {
            let records = open_on_disk(kind, data.path()).unwrap();
            let mut shards = [0, 1].map(|worker| start(&records, worker, Incarnation(restart)));
            assert!(restart == 1 || possible.contains(&contents(&shards)), "seed {seed}, restart {restart}");
            let durable = |folder: &Path| {
                (std::fs::read(folder.join("ledger")).unwrap(), last_segment(folder).metadata().unwrap().len())
            };
            let mut threads = Threads::default();
            let mut synced = durable(&folder);
            possible = vec![contents(&shards)];
            for id in 1..rng.u64(2..40) {
                // One worker is often idle, and keeps its pin.
                let worker = usize::from(rng.u8(..6) == 0);
                let (core, disk) = &mut shards[worker];
                core.handle(NOW, Event::Client(RequestId(id), write(worker, &mut rng)), &disk.store, &mut Vec::new());
                disk.readable(BatchSeq(u64::MAX));
                disk.next_piece(core).into_iter().for_each(|piece| threads.log(&records, piece));
                possible.push(contents(&shards));
                if let Some((checkpoint, pin)) = threads.checkpoints.pop_front_if(|_| rng.u8(..4) == 0) {
                    records.checkpoint(Sorted::of_checkpoint(checkpoint.changes.changes()), pin).unwrap();
                    (checkpoint.on_stored)();
                    possible.drain(..possible.len() - 1);
                    synced = durable(&folder);
                }
            }
            drop((shards, records));
            // Power loss: the log keeps any prefix of its unsynced bytes.
            let segment = File::options().write(true).open(last_segment(&folder)).unwrap();
            segment.set_len(rng.u64(synced.1..=segment.metadata().unwrap().len())).unwrap();
            std::fs::write(folder.join("ledger"), synced.0).unwrap();
        }
    }
}

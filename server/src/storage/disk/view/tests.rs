//! Simulates two workers on real files, with checkpoints at random moments and crashes that cut the log.

use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;

use fastrand::Rng;
use replica::MemoryStore;

use super::*;
use crate::storage::disk::Durability;
use crate::storage::engine::log::Pin;
use crate::storage::engine::logged::Logged;
use crate::storage::engine::{EVERYTHING, EngineKind, Sync, open, open_on_disk};

type Records = Vec<(Vec<u8>, Vec<u8>)>;

fn prefix(worker: usize, random: &mut Rng) -> Vec<u8> {
    vec![[b'C', b'K'][random.usize(..2)], 0, worker as u8, random.u8(..2)]
}

/// Returns a batch of puts and removals, sometimes with a prefix removal.
fn batch(worker: usize, seq: u64, random: &mut Rng) -> Batch {
    let mut edits = BTreeMap::new();
    for _ in 0..random.usize(1..4) {
        let key = [prefix(worker, random), vec![random.u8(..4)]].concat();
        edits.insert(key, random.bool().then(|| seq.to_le_bytes()[..random.usize(..4)].to_vec()));
    }
    if random.u8(..8) == 0 {
        edits.insert([b"\0prefix:", &prefix(worker, random)[..random.usize(3..5)]].concat(), None);
    }
    Batch { seq: BatchSeq(seq), edits }
}

fn scanned(scan: impl FnOnce(&mut Visit<'_>) -> Result<(), StoreError>) -> Records {
    let mut records = Records::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        records.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    scan(visit).map(|()| records).unwrap()
}

/// Compares lookups and scans of a worker's records with the model.
fn check(view: &DiskView, model: &MemoryStore, random: &mut Rng) {
    let prefix = prefix(view.worker, random);
    let key = [&prefix[..], &[random.u8(..4)]].concat();
    let snapshot = view.snapshot(PartitionId::new(view.worker as u16).unwrap());
    let reads = |store: &dyn Store| {
        let forwards = scanned(|visit| store.scan(&prefix[..3], &prefix, visit));
        (store.get(&key).unwrap(), forwards, scanned(|visit| store.scan_back(&prefix, None, visit)))
    };
    assert_eq!(reads(&snapshot), reads(model));
    drop(snapshot);
    assert_eq!(reads(view), reads(model));
}

/// Stages a random batch in one of three ways, and sometimes freezes the generation.
fn step(view: &mut DiskView, model: &mut MemoryStore, seq: u64, random: &mut Rng) {
    let batch = batch(view.worker, seq, random);
    model.apply(&batch);
    match random.u8(..24) {
        0 => view.stage_prepared(batch.seq, Prepared::of(&batch.edits)),
        1 | 2 => {
            view.stage(batch);
            view.freeze();
        }
        _ => view.stage(batch),
    }
    view.keep_within_budget();
    (0..3).for_each(|_| check(view, model, random));
}

#[test]
fn write_through_view_matches_a_map_model() {
    for seed in 0..20 {
        let mut random = Rng::with_seed(seed);
        let mut model = MemoryStore::new();
        let (written, progress) = channel();
        let on_progress = Box::new(move |_, progress| written.send(progress).unwrap());
        let records = open(EngineKind::Memory, "".as_ref()).unwrap();
        let mut view = Disk::start(records, Durability::Always, on_progress).unwrap().view(0);
        for seq in 1..100 {
            step(&mut view, &mut model, seq, &mut random);
            view.rest().unwrap().submit();
            progress.recv().unwrap();
        }
    }
}

/// The disk and checkpoint threads, as steps that the test interleaves.
#[derive(Default)]
struct Threads {
    pins: [Option<Pin>; 2],
    checkpoints: VecDeque<(Arc<Frozen>, Option<Pin>)>,
}

impl Threads {
    fn log(&mut self, records: &Logged, piece: Piece) {
        for job in piece.jobs {
            match job {
                Job::AtomicBatches(_) => unreachable!("there is one view"),
                Job::Batch { worker, frame, .. } => {
                    self.pins[worker].get_or_insert_with(|| records.pin());
                    records.append(vec![frame], &mut std::iter::empty(), Sync::Later).unwrap();
                }
                Job::Checkpoint { worker, frozen } => self.checkpoints.push_back((frozen, self.pins[worker].take())),
                Job::Sync => records.sync().unwrap(),
                Job::Record { .. } => unreachable!("views send none"),
            }
        }
    }
}

fn last_segment(folder: &Path) -> std::path::PathBuf {
    let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "log")).max().unwrap()
}

#[test]
fn crash_recovers_to_a_batch_boundary_at_or_after_the_last_sync() {
    let runs = [(EngineKind::Fjall, "records", 0..8), (EngineKind::Redb, "records.redb", 8..10)];
    for (kind, folder, seed) in runs.into_iter().flat_map(|(kind, at, seeds)| seeds.map(move |seed| (kind, at, seed))) {
        let data = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let mut random = Rng::with_seed(seed);
        let mut possible = vec![MemoryStore::new()];
        let folder = data.path().join(folder);
        for restart in 0..6 {
            let records = open_on_disk(kind, data.path()).unwrap();
            let found = scanned(|visit| Ok(records.scan(EVERYTHING, visit)?));
            let is_match = |model: &MemoryStore| scanned(|visit| model.scan(b"", b"", visit)) == found;
            let mut model =
                possible.into_iter().find(is_match).unwrap_or_else(|| panic!("seed {seed}, restart {restart}"));
            let mut views = [0, 1].map(|worker| {
                let mut view = Disk::read_only(Arc::clone(&records) as Arc<dyn Engine>);
                view.worker = worker;
                view.disk.checkpoint_requests = Some(Arc::default());
                view.limit_memory(4_000);
                view
            });
            let durable = |folder: &Path| {
                (std::fs::read(folder.join("ledger")).unwrap(), last_segment(folder).metadata().unwrap().len())
            };
            let mut threads = Threads::default();
            let mut synced = durable(&folder);
            possible = vec![model.clone()];
            for seq in 1..random.u64(2..80) {
                // One worker is often idle, and keeps its pin.
                let view = &mut views[usize::from(random.u8(..6) == 0)];
                step(view, &mut model, seq, &mut random);
                threads.log(&records, view.rest().unwrap());
                possible.push(model.clone());
                if let Some((frozen, pin)) = threads.checkpoints.pop_front_if(|_| random.u8(..4) == 0) {
                    records.checkpoint(&frozen.generation, pin).unwrap();
                    frozen.is_checkpointed.store(true, Ordering::Release);
                    possible = vec![model.clone()];
                    synced = durable(&folder);
                }
            }
            drop((views, records));
            // Power loss: the log keeps any prefix of its unsynced bytes.
            let segment = File::options().write(true).open(last_segment(&folder)).unwrap();
            segment.set_len(random.u64(synced.1..=segment.metadata().unwrap().len())).unwrap();
            std::fs::write(folder.join("ledger"), synced.0).unwrap();
        }
    }
}

#[test]
fn only_checkpointed_generations_are_evicted() {
    let mut view = Disk::read_only(open(EngineKind::Memory, "".as_ref()).unwrap());
    view.limit_memory(30_000);
    for seq in 1..=1_000_u64 {
        view.stage(Batch { seq: BatchSeq(seq), edits: [(seq.to_be_bytes().to_vec(), Some(vec![0; 100]))].into() });
        view.keep_within_budget();
    }
    let bytes = |view: &DiskView| view.stack(&view.current.borrow()).map(Generation::bytes).sum::<usize>();
    assert!(bytes(&view) > 100_000);
    view.frozen.iter().for_each(|frozen| frozen.is_checkpointed.store(true, Ordering::Release));
    view.keep_within_budget();
    assert!((10_000..30_000).contains(&bytes(&view)), "{}", bytes(&view));
}

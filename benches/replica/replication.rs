//! The cost of replication in bytes and of durability in time, measured on directly driven cores.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use replica::{
    Action, Actor, BatchSeq, Core, Event, Incarnation, Member, Members, MemoryStore, Message, NodeId, Now, Operation,
    PartitionId, PartitionSet, Quorum, Request, RequestId, Settings, Store, TICK_MS, View, Write,
};
use server::disk::{Disk, Durability, Piece, Progress};
use server::engine::{Edits, Engine, EngineError, EngineKind, KeyRange, Sync, VisitRecord};

use crate::{at_least, at_most, node};

fn partition() -> PartitionId {
    PartitionId::of_slot(0)
}

fn view(me: NodeId, all: &[NodeId], alive: &[NodeId]) -> Arc<View> {
    let address = ([127, 0, 0, 1], 1).into();
    let member =
        |id: &NodeId| (*id, Member::starting("n".to_owned(), address, address, Incarnation(1), PartitionSet::all()));
    let members = Members::new(all.len() as u8, all.iter().map(member).collect());
    Arc::new(View::new(me, members, alive.iter().copied().collect::<BTreeSet<_>>()))
}

struct Node {
    id: NodeId,
    core: Core,
    store: MemoryStore,
    now_ms: u64,
}

impl Node {
    fn new(id: NodeId) -> Self {
        let (store, actor) = (MemoryStore::new(), Actor { node: id, incarnation: Incarnation(1) });
        let core =
            Core::new(actor, Settings::default(), [partition()].into_iter(), &store).expect("cannot read the store");
        Self { id, core, store, now_ms: 0 }
    }

    fn handle(&mut self, event: Event) -> Vec<(NodeId, Message)> {
        let now = Now { mono_ms: self.now_ms, wall_ms: 1_767_225_600_000 + self.now_ms };
        let (mut out, mut sent) = (Vec::new(), Vec::new());
        self.core.handle(now, event, &self.store, &mut out);
        for action in out {
            match action {
                Action::Write(batch) => {
                    self.store.apply(&batch);
                    sent.extend(self.handle(Event::Flushed(batch.seq)));
                }
                Action::Send(to, message) => sent.push((to, message)),
                _ => {}
            }
        }
        sent
    }

    fn set(&mut self, n: u64) -> Vec<(NodeId, Message)> {
        let operation = Operation::Write(Write::Set(value(n)));
        let request = Request { quorum: Quorum::of(1), ..Request::new(partition(), key(n), operation) };
        self.handle(Event::Client(RequestId(n), request))
    }
}

fn key(n: u64) -> Vec<u8> {
    format!("key:{n:012}").into_bytes()
}

fn value(n: u64) -> Vec<u8> {
    format!("{n:03}").into_bytes()
}

/// Delivers messages until none is left, and returns their total size.
fn exchange(nodes: &mut [Node], from: usize, sent: Vec<(NodeId, Message)>) -> usize {
    let mut queue: Vec<_> = sent.into_iter().map(|(to, message)| (nodes[from].id, to, message)).collect();
    let mut bytes = 0;
    while let Some((from, to, message)) = queue.pop() {
        bytes += postcard::to_allocvec(&message).expect("cannot encode a message").len();
        if let Some(node) = nodes.iter_mut().find(|node| node.id == to) {
            let replies = node.handle(Event::Peer(from, message));
            queue.extend(replies.into_iter().map(|(next, message)| (to, next, message)));
        }
    }
    bytes
}

fn pass_time(nodes: &mut [Node], ticks: usize) -> usize {
    let (mut bytes, count) = (0, nodes.len());
    for at in (0..ticks).flat_map(|_| 0..count) {
        nodes[at].now_ms += TICK_MS;
        let sent = nodes[at].handle(Event::Tick);
        bytes += exchange(nodes, at, sent);
    }
    bytes
}

/// Measures two owners of a partition of 1,000,000 keys: idle anti-entropy traffic, the traffic to repair 1,000 missed
/// keys, and the metadata of a fully replicated key.
pub(crate) fn sync() {
    const KEYS: u64 = 1_000_000;
    const MISSED: u64 = 1_000;
    let ids = [node(0), node(1)];
    let mut nodes: Vec<Node> = ids.iter().map(|id| Node::new(*id)).collect();
    let together = |nodes: &mut Vec<Node>| {
        for node in nodes {
            let view = view(node.id, &ids, &ids);
            node.handle(Event::View(view));
        }
    };
    together(&mut nodes);
    pass_time(&mut nodes, 20);
    for n in 0..KEYS {
        let sent = nodes[0].set(n);
        exchange(&mut nodes, 0, sent);
        if n % 10_000 == 0 {
            pass_time(&mut nodes, 2);
        }
    }
    pass_time(&mut nodes, 60);

    const ROUNDS: usize = 40;
    let idle = pass_time(&mut nodes, ROUNDS);
    at_most("sync-idle-bytes", idle as f64 / ROUNDS as f64, 64.0);

    let alone = view(ids[0], &ids, &ids[..1]);
    nodes[0].handle(Event::View(alone));
    for n in 0..MISSED {
        let _ = nodes[0].set(n * (KEYS / MISSED)); // and what it sends is lost
    }
    together(&mut nodes);
    let payload: usize = (0..MISSED).map(|n| key(n).len() + value(n).len()).sum();
    let bytes = pass_time(&mut nodes, 60) - payload;
    at_most("sync-bytes-per-missing-dot", bytes as f64 / MISSED as f64, 16.0);

    // The record's size without the value and its timestamp. The record's key is not counted.
    let mut metadata = None;
    let wanted = key(7);
    let found = nodes[0].store.scan(b"K", b"K", &mut |path, record| {
        if path.ends_with(&wanted) {
            metadata = Some(record.len() - value(7).len() - 8);
            return std::ops::ControlFlow::Break(());
        }
        std::ops::ControlFlow::Continue(())
    });
    found.expect("cannot read the store");
    at_most("metadata-bytes-per-stable-key", metadata.expect("the key is missing") as f64, 12.0);
}

/// Measures durable writes twice: with this disk's syncs, and with simulated syncs of 0.1 ms. The target is defined for
/// the latter, because disks differ and shared ones are slower.
pub(crate) fn durable_puts() {
    let open = |folder: &Path| server::engine::open(EngineKind::Fjall, folder).expect("cannot open the engine");
    let [folder, other] = [(); 2].map(|()| tempfile::tempdir().expect("cannot create a temporary directory"));
    at_least("durable-puts-per-s-64-writers", puts_per_s(open(folder.path())), 100_000.0);
    println!("fdatasync-us\t{:.1}\t-\t-", fdatasync_us(folder.path()));
    let timed =
        Arc::new(Timed { engine: open(other.path()), sync_count: AtomicU64::new(0), total_sync_ns: AtomicU64::new(0) });
    at_least("durable-puts-per-s-64-writers-at-100-us", puts_per_s(Arc::clone(&timed) as Arc<dyn Engine>), 100_000.0);
    let [syncs, syncs_ns] = [&timed.sync_count, &timed.total_sync_ns].map(|counter| counter.load(Relaxed) as f64);
    println!("sync-us\t{:.1}\t-\t-", syncs_ns / syncs / 1_000.0);
}

/// An engine that sleeps for about 0.1 ms instead of syncing.
struct Timed {
    engine: Arc<dyn Engine>,
    sync_count: AtomicU64,
    total_sync_ns: AtomicU64,
}

impl Engine for Timed {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        self.engine.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.engine.scan(range, visit)
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.engine.scan_back(range, visit)
    }

    fn write(&self, edits: &mut Edits<'_>, sync: Sync) -> Result<(), EngineError> {
        self.engine.write(edits, Sync::Later)?;
        if sync == Sync::Disk {
            let began = Instant::now();
            // The system wakes a thread some 50 us late.
            std::thread::sleep(Duration::from_micros(50));
            self.sync_count.fetch_add(1, Relaxed);
            self.total_sync_ns.fetch_add(began.elapsed().as_nanos() as u64, Relaxed);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.engine.sync()
    }

    fn wants_syncs(&self) -> bool {
        self.engine.wants_syncs()
    }
}

/// The write rate of 64 clients that each wait for durability, through one core and the server's disk thread.
fn puts_per_s(records: Arc<dyn Engine>) -> f64 {
    const WRITERS: u64 = 64;
    const SECONDS: u64 = 3;
    let (progress, progressed) = channel();
    let on_progress = Box::new(move |_, news| {
        let _ = progress.send(news); // the receiver is gone once the time is up
    });
    let disk = Disk::start(records, Durability::Always, on_progress).expect("cannot start the disk thread");
    let mut store = disk.view(0);
    let id = node(0);
    let actor = Actor { node: id, incarnation: Incarnation(1) };
    let mut core =
        Core::new(actor, Settings::default(), [partition()].into_iter(), &store).expect("cannot read the store");
    let began = Instant::now();
    let now = || Now { mono_ms: began.elapsed().as_millis() as u64, wall_ms: 1_767_225_600_000 };
    let mut actions = Vec::new();
    core.handle(now(), Event::View(view(id, &[id], &[id])), &store, &mut actions);
    let (mut asked, mut done) = (0, 0);
    let deadline = Duration::from_secs(SECONDS);
    let mut free = WRITERS;
    while began.elapsed() < deadline {
        for _ in 0..std::mem::take(&mut free) {
            asked += 1;
            let n = asked * 7_919 % 100_000;
            let operation = Operation::Write(Write::Set(value(n)));
            let request = Request { quorum: Quorum::of(1), ..Request::new(partition(), key(n), operation) };
            core.handle(now(), Event::Client(RequestId(asked), request), &store, &mut actions);
            free += take(&mut actions, &mut store);
            // Submit every 32 writes, so that one half is being written while the other is processed.
            if asked.is_multiple_of(32) {
                store.next_piece().into_iter().for_each(Piece::submit);
            }
        }
        store.next_piece().into_iter().for_each(Piece::submit);
        done += free;
        let mut wait = Some(Duration::from_millis(100));
        while let Ok(news) = wait.take().map_or_else(
            || progressed.try_recv().map_err(drop),
            |longest| progressed.recv_timeout(longest).map_err(drop),
        ) {
            match news {
                Progress::Readable(upto) => store.readable(upto),
                Progress::Flushed(BatchSeq(upto)) => {
                    store.readable(BatchSeq(upto));
                    core.handle(now(), Event::Flushed(BatchSeq(upto)), &store, &mut actions);
                    let answered = take(&mut actions, &mut store);
                    (free, done) = (free + answered, done + answered);
                }
            }
            store.next_piece().into_iter().for_each(Piece::submit);
        }
    }
    done as f64 / began.elapsed().as_secs_f64()
}

/// Stages the batches, and returns the number of answers.
fn take(actions: &mut Vec<Action>, store: &mut server::disk::DiskView) -> u64 {
    let mut answered = 0;
    for action in actions.drain(..) {
        match action {
            Action::Write(batch) => store.stage(batch),
            Action::Answer(..) => answered += 1,
            _ => {}
        }
    }
    answered
}

/// The median time of a small append and its fdatasync.
fn fdatasync_us(folder: &Path) -> f64 {
    let mut file = std::fs::File::create(folder.join("append")).expect("cannot create a file");
    let mut times: Vec<f64> = (0..200)
        .map(|_| {
            let start = Instant::now();
            file.write_all(&[7; 256]).expect("cannot write the file");
            file.sync_data().expect("cannot sync the file");
            start.elapsed().as_secs_f64() * 1e6
        })
        .collect();
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

//! The cost of replication in bytes, measured on directly driven cores.

use std::collections::BTreeSet;
use std::sync::Arc;

use replica::{
    Action, Actor, Core, Event, Incarnation, Member, Members, MemoryStore, Message, NodeId, Now, Operation,
    PartitionId, PartitionSet, Quorum, Request, RequestId, Settings, Store, TICK_MS, View, Write,
};

use crate::{at_most, node};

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
        bytes += postcard::to_vec(&message).expect("cannot encode a message").len();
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

//! A large idle cluster on a perfect network: what each node sends, and how soon a failure is noticed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use replica::{
    Action, Actor, Cluster, ClusterAction, ClusterId, Core, DEFAULT_REPLICAS, Event, Gossip, HEARTBEAT_MS, Incarnation,
    Member, Members, MemoryStore, Message, NodeId, Now, PartitionId, PartitionSet, Presence, Settings, TICK_MS, View,
};
use uuid::Uuid;

/// The step of the virtual clock.
const STEP_MS: u64 = 50;

/// The mean traffic that one node sends, without the framing of a transport.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// The peers with which it shares a partition.
    pub sharers: f64,
    /// Membership messages a second.
    pub gossip_messages: f64,
    /// Their bytes a second.
    pub gossip_bytes: f64,
    /// Anti-entropy bytes a second.
    pub anti_entropy_bytes: f64,
}

struct Node {
    cluster: Cluster,
    core: Core,
    store: MemoryStore,
}

enum Packet {
    Gossip(Gossip),
    Core(Box<Message>),
}

/// The nodes, each with one key in each of its partitions.
pub struct Idle {
    nodes: Vec<Node>,
    queue: VecDeque<(usize, usize, Packet)>,
    now_ms: u64,
    stopped: Option<usize>,
    sent: Traffic,
}

fn id(number: usize) -> NodeId {
    NodeId(Uuid::from_u128(number as u128 + 1))
}

fn number(node: NodeId) -> usize {
    node.0.as_u128() as usize - 1
}

impl Idle {
    /// Starts this many nodes, and lets them meet and settle.
    ///
    /// # Panics
    /// Never: the stores are in memory.
    #[must_use]
    pub fn new(count: usize) -> Self {
        let member = |n: usize| {
            let address = ([127, 0, 0, 1], n as u16).into();
            (id(n), Member::starting(n.to_string(), address, address, Incarnation(1), PartitionSet::all()))
        };
        let nodes: BTreeMap<NodeId, Member> = (0..count).map(member).collect();
        let mut members = Members { cluster: ClusterId(Some(id(0).0)), ..Members::new(DEFAULT_REPLICAS, nodes) };
        let view = View::new(id(0), members.clone(), BTreeSet::new());
        for (node, member) in &mut members.nodes {
            let others = PartitionId::all().filter(|partition| !view.replicas(*partition).contains(*node));
            others.for_each(|partition| _ = member.filled.set(partition, Presence::Out));
        }
        let node = |n: usize| {
            let (own, store) = (&members.nodes[&id(n)], MemoryStore::new());
            let share = PartitionId::all().filter(|partition| own.filled.contains(*partition));
            let core =
                Core::new(Actor { node: id(n), incarnation: Incarnation(1) }, Settings::default(), share, &store);
            let cluster = Cluster::new(id(n), own.clone(), Some(members.clone()), DEFAULT_REPLICAS);
            let mut core = core.expect("an empty store reads");
            core.use_server_features(&store).expect("an empty store reads");
            core.turn(now_at(0), &store, &mut Vec::new()).use_bundles(&members.nodes.keys().copied().collect());
            Node { cluster, core, store }
        };
        let (queue, sent) = Default::default();
        let mut idle = Self { nodes: (0..count).map(node).collect(), queue, now_ms: 0, stopped: None, sent };
        for n in 0..count {
            let (cluster, out) = (&mut idle.nodes[n].cluster, &mut Vec::new());
            cluster.start(out);
            for other in (0..count).filter(|other| *other != n) {
                cluster.receive(id(other), Gossip::Beat { digest: cluster.digest(), hears_you: true }, 0, out);
                out.clear();
            }
            let view = Arc::clone(cluster.view());
            idle.core(n, Event::View(view));
        }
        idle.pass_time(2_000);
        for partition in PartitionId::all() {
            let write = replica::Operation::Write(replica::Write::Set(vec![0]));
            let request = replica::Request::new(partition, "key", write);
            idle.core(number(view.replicas(partition).serving[0]), Event::Client(replica::RequestId(0), request));
        }
        idle.pass_time(10_000);
        idle
    }

    /// Measures the traffic for this many virtual seconds.
    pub fn measure(&mut self, seconds: u64) -> Traffic {
        self.sent = Traffic::default();
        self.pass_time(seconds * 1_000);
        let sharers = self.nodes.iter().map(|node| {
            let view = node.cluster.view();
            node.core.share().flat_map(|partition| view.replicas(partition).all()).collect::<BTreeSet<_>>().len() - 1
        });
        let (count, sent) = (self.nodes.len() as f64, self.sent);
        let each = |sum: f64| sum / count / seconds as f64;
        Traffic {
            sharers: sharers.sum::<usize>() as f64 / count,
            gossip_messages: each(sent.gossip_messages),
            gossip_bytes: each(sent.gossip_bytes),
            anti_entropy_bytes: each(sent.anti_entropy_bytes),
        }
    }

    /// Stops a node without closing its connections, and then lets it continue. Returns the milliseconds until all others
    /// agree on each, or `None` if they do not within a minute.
    pub fn stop_and_continue(&mut self) -> [Option<u64>; 2] {
        [Some(0), None].map(|stopped| {
            let start_ms = self.now_ms;
            self.stopped = stopped;
            let count = self.nodes.len() - usize::from(stopped.is_some());
            while self.nodes[1..].iter().any(|node| node.cluster.view().alive.len() != count) {
                self.pass_time(STEP_MS);
                (self.now_ms < start_ms + 60_000).then_some(())?;
            }
            Some(self.now_ms - start_ms)
        })
    }

    fn pass_time(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.now_ms += STEP_MS;
            for n in 0..self.nodes.len() {
                let own_ms = self.now_ms + n as u64 * STEP_MS;
                if self.stopped != Some(n) && own_ms.is_multiple_of(HEARTBEAT_MS) {
                    self.cluster(n, Cluster::tick);
                }
                if self.stopped != Some(n) && own_ms.is_multiple_of(TICK_MS) {
                    self.core(n, Event::Tick);
                }
            }
            while let Some((from, to, packet)) = self.queue.pop_front() {
                match packet {
                    _ if self.stopped == Some(to) => {}
                    Packet::Gossip(it) => self.cluster(to, |cluster, now, out| cluster.receive(id(from), it, now, out)),
                    Packet::Core(message) => self.core(to, Event::Peer(id(from), *message)),
                }
            }
        }
    }

    fn cluster(&mut self, n: usize, work: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) {
        let mut actions = Vec::new();
        work(&mut self.nodes[n].cluster, self.now_ms, &mut actions);
        for action in actions {
            match action {
                ClusterAction::Send(to, gossip) => {
                    self.sent.gossip_messages += 1.0;
                    self.sent.gossip_bytes += postcard::to_vec(&gossip).map_or(0, |it| it.len()) as f64;
                    self.queue.push_back((n, number(to), Packet::Gossip(gossip)));
                }
                ClusterAction::View(view) => self.core(n, Event::View(view)),
                _ => {}
            }
        }
    }

    fn core(&mut self, n: usize, event: Event) {
        let Node { core, store, .. } = &mut self.nodes[n];
        let mut actions = Vec::new();
        let (batch_before, _) = core.pending_wal();
        core.handle(now_at(self.now_ms), event, store, &mut actions);
        core.send_bundles(&mut actions);
        let (batch, _) = core.pending_wal();
        // No node restarts, so the records stay in its table and the log is not needed.
        core.take_wal(Vec::new());
        for action in actions {
            if let Action::Send(to, message) = action {
                self.sent.anti_entropy_bytes += postcard::to_vec(&message).map_or(0, |it| it.len()) as f64;
                self.queue.push_back((n, number(to), Packet::Core(Box::new(message))));
            }
        }
        if batch > batch_before {
            self.core(n, Event::Flushed(batch));
        }
    }
}

fn now_at(mono_ms: u64) -> Now {
    Now { mono_ms, wall_ms: replica::sim::START_WALL_MS + mono_ms }
}

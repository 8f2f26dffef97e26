//! Failure detection with 10% packet loss: how soon all nodes detect a dead one, and that no live node is marked dead,
//! even by an observer that pauses.

use std::collections::BTreeMap;

use replica::{
    Action, Actor, Cluster, ClusterAction, Event, Gossip, HEARTBEAT_MS, Incarnation, Member, Members, Message, NodeId,
    Now, Operation, PartitionId, PartitionSet, Request, RequestId, Settings, Write,
};

use crate::disk::Disk;

const NODES: usize = 5;
const LOSS_PERCENT: u64 = 10;

fn id(n: usize) -> NodeId {
    NodeId(uuid::Uuid::from_u128((n as u128 + 1) << 64 | 5))
}

enum Input {
    Tick,
    Arrives(NodeId, Gossip),
}

/// Five membership machines and the messages in flight.
struct Network {
    clusters: Vec<Cluster>,
    /// Pending inputs, by time.
    events: BTreeMap<(u64, u64), (usize, Input)>,
    rng: fastrand::Rng,
    next_seq: u64,
    /// Each node is paused until this time; its inputs wait meanwhile.
    stopped_until_ms: [u64; NODES],
    /// The senders and receivers whose messages are lost.
    broken_links: Vec<(usize, usize)>,
}

impl Network {
    fn new(seed: u64) -> Self {
        let member = |n: usize| {
            let address = ([127, 0, 0, 1], 7_001 + n as u16).into();
            Member::starting(format!("n{n}"), address, address, Incarnation(1), PartitionSet::all())
        };
        let members = Members::new(3, (0..NODES).map(|n| (id(n), member(n))).collect());
        let cluster = |n| Cluster::new(id(n), member(n), Some(members.clone()), 3);
        let clusters = (0..NODES).map(cluster).collect();
        let (events, rng) = (BTreeMap::new(), fastrand::Rng::with_seed(seed));
        let mut network =
            Self { clusters, events, rng, next_seq: 0, stopped_until_ms: [0; NODES], broken_links: Vec::new() };
        for n in 0..NODES {
            let at_ms = network.rng.u64(0..HEARTBEAT_MS);
            network.schedule(at_ms, n, Input::Tick);
            let mut actions = Vec::new();
            network.clusters[n].start(&mut actions);
            network.perform(0, n, actions);
        }
        network
    }

    fn schedule(&mut self, at_ms: u64, node: usize, input: Input) {
        self.next_seq += 1;
        self.events.insert((at_ms, self.next_seq), (node, input));
    }

    fn perform(&mut self, now_ms: u64, from: usize, actions: Vec<ClusterAction>) {
        for action in actions {
            if let ClusterAction::Send(to, gossip) = action
                && self.rng.u64(0..100) >= LOSS_PERCENT
                && let Some(to) = (0..NODES).find(|n| id(*n) == to)
                && !self.broken_links.contains(&(from, to))
            {
                let at_ms = now_ms + self.rng.u64(1..30);
                self.schedule(at_ms, to, Input::Arrives(id(from), gossip));
            }
        }
    }

    /// Handles the next input if it is before `until_ms`. Returns its time and node.
    fn step(&mut self, until_ms: u64) -> Option<(u64, usize)> {
        let (now_ms, order) = *self.events.keys().next().filter(|(at_ms, _)| *at_ms < until_ms)?;
        let (node, input) = self.events.remove(&(now_ms, order))?;
        let resumes_ms = self.stopped_until_ms[node];
        if resumes_ms == u64::MAX {
            return Some((now_ms, node));
        }
        if resumes_ms > now_ms {
            self.events.insert((resumes_ms, order), (node, input));
            return Some((now_ms, node));
        }
        let mut actions = Vec::new();
        match input {
            Input::Tick => {
                self.clusters[node].tick(now_ms, &mut actions);
                self.schedule(now_ms + HEARTBEAT_MS, node, Input::Tick);
            }
            Input::Arrives(from, gossip) => self.clusters[node].receive(from, gossip, now_ms, &mut actions),
        }
        self.perform(now_ms, node, actions);
        Some((now_ms, node))
    }

    fn sees_alive(&self, observer: usize, node: usize) -> bool {
        self.clusters[observer].view().alive.contains(&id(node))
    }
}

/// One node-day: five nodes for a fifth of a day. The first pauses for up to three seconds about every half minute.
#[test]
#[ignore = "long: many steps"]
fn node_that_never_pauses_is_never_marked_dead_despite_hours_of_packet_loss_and_a_pausing_peer() {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000 / NODES as u64;
    let (mut network, mut pauses_at_ms) = (Network::new(7), 30_000);
    while let Some((now_ms, observer)) = network.step(DAY_MS) {
        if now_ms >= pauses_at_ms {
            network.stopped_until_ms[0] = now_ms + network.rng.u64(500..3_000);
            pauses_at_ms = now_ms + network.rng.u64(20_000..40_000);
        }
        // Others may mark the first dead while it is paused; it must not mark them dead later.
        let mut others = (1..NODES).filter(|node| *node != observer);
        if now_ms > 5_000
            && let Some(node) = others.find(|node| !network.sees_alive(observer, *node))
        {
            panic!("after {now_ms} ms node {observer} took node {node} for dead");
        }
    }
}

/// A power cut: no close, and no last message.
#[test]
#[ignore = "long: many steps"]
fn silent_node_failure_is_detected_by_all_within_three_seconds_in_99_percent_of_runs() {
    let mut took_ms: Vec<u64> = (0..300)
        .map(|seed| {
            let mut network = Network::new(seed);
            let dies_at_ms = 10_000 + network.rng.u64(0..1_000);
            while network.step(dies_at_ms).is_some() {}
            assert!(
                (0..NODES).all(|observer| (0..NODES).all(|node| network.sees_alive(observer, node))),
                "seed {seed}"
            );
            network.stopped_until_ms[4] = u64::MAX;
            while let Some((now_ms, _)) = network.step(dies_at_ms + 60_000) {
                if (0..4).all(|observer| !network.sees_alive(observer, 4)) {
                    return now_ms - dies_at_ms;
                }
            }
            u64::MAX
        })
        .collect();
    took_ms.sort_unstable();
    let at = |percent: usize| took_ms[took_ms.len() * percent / 100];
    println!("noticed by all after {} ms in half of the cases, {} ms in 99 of 100", at(50), at(99));
    assert!(at(99) <= 3_000, "{took_ms:?}");
}

#[test]
fn write_takes_a_detour_to_a_coordinator_that_only_its_own_node_has_lost() {
    for links in [vec![(0, 1)], vec![(0, 1), (1, 0)]] {
        let mut network = Network::new(1);
        while network.step(10_000).is_some() {}
        network.broken_links = links;
        while network.step(20_000).is_some() {}
        assert!(!network.sees_alive(1, 0));
        let view = network.clusters[1].view().clone();
        let partition =
            PartitionId::all().find(|it| view.replicas(*it).serving[..2] == [id(0), id(1)]).expect("one of many");
        let (mut disk, mut actions) = (Disk::default(), Vec::new());
        let mut core = disk.open(Actor { node: id(1), incarnation: Incarnation(1) }, Settings::default(), &[partition]);
        let mut turn = core.turn(Now { mono_ms: 20_000, wall_ms: 1_767_225_600_000 }, &disk.store, &mut actions);
        turn.handle(Event::View(view));
        turn.handle(Event::Client(
            RequestId(1),
            Request::new(partition, "k", Operation::Write(Write::Set(Vec::new()))),
        ));
        drop(turn);
        assert!(
            actions.iter().any(|it| matches!(it, Action::Send(to, Message::Detour(..)) if *to != id(0))),
            "{actions:?}"
        );
    }
}

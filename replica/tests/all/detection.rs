//! Who is believed to be there, on a network that loses a tenth of everything: how soon a node that died is noticed by
//! all, and that nobody who lives is taken for dead, by a node that runs badly itself neither.

use std::collections::BTreeMap;

use replica::{Cluster, ClusterAction, Gossip, HEARTBEAT_MS, Incarnation, Member, Members, NodeId, PartitionSet};

const NODES: usize = 5;
const LOSS_PERCENT: u64 = 10;

fn id(n: usize) -> NodeId {
    NodeId(uuid::Uuid::from_u128((n as u128 + 1) << 64 | 5))
}

enum What {
    Tick,
    Arrives(NodeId, Gossip),
}

/// Five membership machines and what is under way between them.
struct Network {
    clusters: Vec<Cluster>,
    /// What happens when, and to whom.
    events: BTreeMap<(u64, u64), (usize, What)>,
    dice: fastrand::Rng,
    next: u64,
    /// Until when a node does not get to run; what comes meanwhile waits.
    stopped_until_ms: [u64; NODES],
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
        let (events, dice) = (BTreeMap::new(), fastrand::Rng::with_seed(seed));
        let mut network = Self { clusters, events, dice, next: 0, stopped_until_ms: [0; NODES] };
        for n in 0..NODES {
            let at_ms = network.dice.u64(0..HEARTBEAT_MS);
            network.schedule(at_ms, n, What::Tick);
            let mut actions = Vec::new();
            network.clusters[n].start(&mut actions);
            network.carry_out(0, n, actions);
        }
        network
    }

    fn schedule(&mut self, at_ms: u64, node: usize, what: What) {
        self.next += 1;
        self.events.insert((at_ms, self.next), (node, what));
    }

    fn carry_out(&mut self, now_ms: u64, from: usize, actions: Vec<ClusterAction>) {
        for action in actions {
            if let ClusterAction::Send(to, gossip) = action
                && self.dice.u64(0..100) >= LOSS_PERCENT
                && let Some(to) = (0..NODES).find(|n| id(*n) == to)
            {
                let at_ms = now_ms + self.dice.u64(1..30);
                self.schedule(at_ms, to, What::Arrives(id(from), gossip));
            }
        }
    }

    /// Carries out what happens next, unless that is later; says when that was, and to whom it happened.
    fn step(&mut self, until_ms: u64) -> Option<(u64, usize)> {
        let (now_ms, order) = *self.events.keys().next().filter(|(at_ms, _)| *at_ms < until_ms)?;
        let (node, what) = self.events.remove(&(now_ms, order))?;
        let resumes_ms = self.stopped_until_ms[node];
        if resumes_ms == u64::MAX {
            return Some((now_ms, node));
        }
        if resumes_ms > now_ms {
            self.events.insert((resumes_ms, order), (node, what));
            return Some((now_ms, node));
        }
        let mut actions = Vec::new();
        match what {
            What::Tick => {
                self.clusters[node].tick(now_ms, &mut actions);
                self.schedule(now_ms + HEARTBEAT_MS, node, What::Tick);
            }
            What::Arrives(from, gossip) => self.clusters[node].receive(from, gossip, now_ms, &mut actions),
        }
        self.carry_out(now_ms, node, actions);
        Some((now_ms, node))
    }

    fn believes(&self, observer: usize, node: usize) -> bool {
        self.clusters[observer].view().alive.contains(&id(node))
    }
}

/// A day of one node's time, five nodes living through a fifth of it; the first does not get to run for up to three
/// seconds, every half minute or so.
#[test]
fn live_node_is_never_marked_dead_in_a_day_of_packet_loss_and_pauses() {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000 / NODES as u64;
    let (mut network, mut pauses_at_ms) = (Network::new(7), 30_000);
    while let Some((now_ms, observer)) = network.step(DAY_MS) {
        if now_ms >= pauses_at_ms {
            network.stopped_until_ms[0] = now_ms + network.dice.u64(500..3_000);
            pauses_at_ms = now_ms + network.dice.u64(20_000..40_000);
        }
        // The first may be missed by others while it does not run; it must not miss them afterwards.
        let mut others = (1..NODES).filter(|node| *node != observer);
        if now_ms > 5_000
            && let Some(node) = others.find(|node| !network.believes(observer, *node))
        {
            panic!("after {now_ms} ms node {observer} took node {node} for dead");
        }
    }
}

/// A power cut: nothing is closed, nothing is said.
#[test]
fn silent_node_failure_is_detected_by_all_within_three_seconds() {
    let mut took_ms: Vec<u64> = (0..300)
        .map(|seed| {
            let mut network = Network::new(seed);
            let dies_at_ms = 10_000 + network.dice.u64(0..1_000);
            while network.step(dies_at_ms).is_some() {}
            assert!((0..NODES).all(|observer| (0..NODES).all(|node| network.believes(observer, node))), "seed {seed}");
            network.stopped_until_ms[4] = u64::MAX;
            while let Some((now_ms, _)) = network.step(dies_at_ms + 60_000) {
                if (0..4).all(|observer| !network.believes(observer, 4)) {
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

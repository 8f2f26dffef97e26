//! Runs the protocol under random gossip, concurrent proposals, suspicions and a dead node.

use replica::{Cluster, Incarnation, Member, PartitionSet};

use crate::cluster::slots::protocol::*;
use crate::cluster::slots::rules::{KeySet, Origin};

const NODES: usize = 3;

fn id(node: usize) -> NodeId {
    NodeId(uuid::Uuid::from_u128(node as u128 + 1))
}

struct Model {
    metadata: Vec<Decisions>,
    rosters: Vec<Roster>,
    has_faults: bool,
    commits: Vec<Committed>,
}

impl Model {
    fn new(has_faults: bool) -> Self {
        let members: BTreeSet<NodeId> = (0..NODES).map(id).collect();
        let rosters =
            (0..NODES).map(|node| Roster { me: id(node), alive: members.clone(), members: members.clone() }).collect();
        Self { metadata: vec![Decisions::default(); NODES], rosters, has_faults, commits: Vec::new() }
    }

    fn state(&self, node: usize) -> State {
        State::of(&self.metadata[node])
    }

    fn decide(&mut self, node: usize, name: &[u8], value: &impl Serialize) {
        let actor = Actor { node: id(node), incarnation: Incarnation(1) };
        self.metadata[node].decide(actor, name, Some(&encode(value))).unwrap();
    }

    fn report(&mut self, node: usize, drained: Option<Ballot>) {
        let report = Report { drained, applied: self.state(node).ballot(), ..Report::default() };
        let address = "127.0.0.1:1".parse().unwrap();
        let member = Member::starting(String::new(), address, address, Incarnation(1), PartitionSet::all());
        let mut cluster = Cluster::new(id(node), member, None, 3).with_decisions(self.metadata[node].clone());
        cluster.declare(REPORTS, Some(&encode(&report)), &mut Vec::new()).unwrap();
        self.metadata[node] = cluster.decisions().clone();
    }

    fn gossip(&mut self, from: usize, to: usize) {
        let sent = self.metadata[from].clone();
        self.metadata[to].merge(&sent);
    }

    fn propose(&mut self, node: usize, prefix: u8) {
        let state = self.state(node);
        let from = state.committed.clone().map(|committed| committed.rules).unwrap_or_default();
        let mut to = from.clone();
        to.gather(&KeySet::Prefix([prefix].into()), Origin::Operator);
        if state.open_proposal().is_none() {
            self.decide(node, PROPOSAL, &state.propose(id(node), Change { from, to }, String::new(), 0));
        }
    }

    fn step(&mut self, node: usize) {
        match self.state(node).next_duty(&self.rosters[node]) {
            Some(Duty::ReportRules) => self.report(node, None),
            Some(Duty::Drain(ballot)) => self.report(node, Some(ballot)),
            Some(Duty::Commit(committed, history)) => {
                assert!(self.rosters[node].has_majority());
                let holds = |node| self.state(node).open_changes().any(|change| change.to == committed.rules);
                assert!(self.has_faults || (0..NODES).all(holds), "a node still serves the keys under the old rules");
                assert!(self.has_faults || self.commits.iter().all(|other| other.version < committed.version));
                self.decide(node, RULES, &(&committed, history));
                self.commits.push(committed);
            }
            Some(Duty::Withdraw(proposal)) => self.decide(node, PROPOSAL, &Proposal { is_withdrawn: true, ..proposal }),
            Some(Duty::Search(search)) => self.decide(node, SEARCH, &search),
            None => {}
        }
    }

    /// Lets these nodes work until they agree, hold no command and have no key in transit.
    fn settle(&mut self, nodes: &[usize]) -> State {
        let alive: BTreeSet<NodeId> = nodes.iter().copied().map(id).collect();
        for &node in nodes.iter().cycle().take(8 * NODES) {
            self.rosters[node].alive.clone_from(&alive);
            self.step(node);
            nodes.iter().for_each(|other| self.gossip(node, *other));
        }
        for state in nodes.iter().map(|node| self.state(*node)) {
            assert!(state.open_proposal().is_none() && !state.has_unsearched(&alive), "{state:?}");
            assert_eq!(state.committed, self.state(nodes[0]).committed);
        }
        self.state(nodes[0])
    }
}

#[test]
#[ignore = "long: many steps"]
fn any_majority_ends_every_move_and_begins_the_next() {
    let mut commits = 0;
    for seed in 0..60 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut model = Model::new(seed % 2 == 1);
        for turn in 0..rng.u8(20..200) {
            let (node, other) = (rng.usize(..NODES), rng.usize(..NODES));
            match rng.u8(..12) {
                0 | 1 => model.propose(node, turn),
                2 if model.has_faults && node != other => {
                    model.rosters[node].alive = &model.rosters[node].alive ^ &[id(other)].into()
                }
                ..7 => model.gossip(node, other),
                _ => model.step(node),
            }
        }
        commits += model.commits.len();
        model.has_faults = true;
        let dead = rng.usize(..NODES);
        let rest: Vec<usize> = (0..NODES).filter(|node| *node != dead).collect();
        let before = model.settle(&rest);
        model.propose(rest[0], u8::MAX);
        let after = model.settle(&rest);
        assert_eq!(after.version(), before.version() + 1, "seed {seed}");
        assert!(after.has_unsearched(&[id(dead)].into()), "seed {seed}");
        assert_eq!(model.settle(&[0, 1, 2]).committed, after.committed, "seed {seed}: an acknowledged change was lost");
    }
    assert!(commits > 30);
}

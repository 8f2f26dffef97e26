//! Runs the protocol under random gossip, suspicions, concurrent proposals, a join and a removal.

use replica::{Cluster, Incarnation, Member, PartitionSet};

use super::*;

const NODES: usize = 4;

fn id(node: usize) -> NodeId {
    NodeId(uuid::Uuid::from_u128(node as u128 + 1))
}

struct Model {
    metadata: Vec<Decisions>,
    rosters: Vec<Roster>,
    /// The nodes that have not been removed.
    running: Vec<usize>,
    copied: BTreeSet<Ballot>,
    committed: BTreeMap<u64, Ballot>,
    /// The proposals that a running node has taken for aborted, so that it has served their keys in the old slots again.
    reopened: BTreeSet<(Ballot, usize)>,
}

impl Model {
    fn new() -> Self {
        // The last node joins later, so at first only it knows of itself.
        let roster = |node| {
            let members: BTreeSet<NodeId> = (0..NODES - 1).chain([node]).map(id).collect();
            Roster { me: id(node), alive: members.clone(), members }
        };
        Self {
            metadata: vec![Decisions::default(); NODES],
            rosters: (0..NODES).map(roster).collect(),
            running: (0..NODES).collect(),
            copied: BTreeSet::new(),
            committed: BTreeMap::new(),
            reopened: BTreeSet::new(),
        }
    }

    fn decide(&mut self, node: usize, name: &[u8], value: &impl Serialize) {
        let actor = Actor { node: id(node), incarnation: Incarnation(1) };
        self.metadata[node].decide(actor, name, Some(&encode(value))).unwrap();
    }

    fn vote(&mut self, node: usize, vote: &Vote) {
        let address = "127.0.0.1:1".parse().unwrap();
        let member = Member::starting(String::new(), address, address, Incarnation(1), PartitionSet::all());
        let mut cluster = Cluster::new(id(node), member, None, 3).with_decisions(self.metadata[node].clone());
        cluster.declare(VOTES, Some(&encode(vote)), &mut Vec::new()).unwrap();
        self.metadata[node] = cluster.decisions().clone();
    }

    fn gossip(&mut self, from: usize, to: usize) {
        let sent = self.metadata[from].clone();
        self.metadata[to].merge(&sent);
    }

    fn propose(&mut self, node: usize) {
        let state = State::of(&self.metadata[node]);
        if state.proposals.iter().all(|proposal| !state.is_undecided(proposal)) {
            let change = Change { from: Rules::default(), to: Rules::default() };
            self.decide(node, PROPOSAL, &state.propose(&self.rosters[node], change, String::new()));
        }
    }

    fn step(&mut self, node: usize) {
        let state = State::of(&self.metadata[node]);
        match state.next_duty(&self.rosters[node]) {
            Some(Duty::Reach(proposal, stage)) => {
                if stage == Stage::Prepared && proposal.ballot.driver == id(node) {
                    assert!(state.common_stage(&proposal) >= Some(Stage::Closed), "a copy began before all had closed");
                    self.copied.insert(proposal.ballot);
                }
                self.vote(node, &Vote::new(proposal.ballot, stage));
            }
            Some(Duty::Vote(vote)) => {
                let proposal = state.proposal(vote.ballot).unwrap();
                if vote.stage == Stage::Ended && state.version() == proposal.base_version {
                    self.reopened.insert((vote.ballot, node));
                }
                self.vote(node, &vote);
            }
            Some(Duty::AbortFor(ballot, _)) => {
                self.reopened.insert((ballot, node));
                self.vote(node, &Vote::new(ballot, Stage::Ended));
            }
            Some(Duty::Commit(committed)) => {
                assert!(self.copied.contains(&committed.ballot), "a move was committed without its copy");
                let known = *self.committed.entry(committed.version).or_insert(committed.ballot);
                assert_eq!(known, committed.ballot, "two changes of the same rules were committed");
                self.decide(node, RULES, &committed);
            }
            Some(Duty::Sweep(ballot)) => self.decide(node, SWEPT, &ballot),
            None => {}
        }
    }

    fn run(&mut self, rng: &mut fastrand::Rng) {
        let suspicions = rng.usize(..3);
        for _ in 0..300 {
            let node = *rng.choice(&self.running).unwrap();
            let other = rng.usize(..NODES);
            match rng.usize(..200) {
                0..5 => self.propose(node),
                5 if self.running.len() == NODES && rng.bool() => self.running.retain(|it| *it != 1),
                6..12 => self.learn_members(node),
                chance if chance < 12 + suspicions && other != node => _ = self.rosters[node].alive.remove(&id(other)),
                chance if chance < 110 => self.gossip(other, node),
                _ => self.step(node),
            }
        }
    }

    fn learn_members(&mut self, node: usize) {
        let members: BTreeSet<NodeId> = self.running.iter().copied().map(id).collect();
        self.rosters[node] = Roster { me: id(node), alive: members.clone(), members };
    }

    fn settle(&mut self) {
        for _ in 0..12 {
            for node in self.running.clone() {
                self.learn_members(node);
                self.running.clone().into_iter().for_each(|other| self.gossip(other, node));
                self.step(node);
            }
        }
    }
}

#[test]
fn move_is_committed_or_aborted_everywhere_and_always_ends() {
    let mut commits = 0;
    for seed in seeds::range(400) {
        let mut model = Model::new();
        model.run(&mut fastrand::Rng::with_seed(seed));
        model.settle();
        for (ballot, node) in &model.reopened {
            let is_committed = model.committed.values().any(|committed| committed == ballot);
            assert!(
                !is_committed || !model.running.contains(node),
                "seed {seed}: node {node} aborted a committed move"
            );
        }
        for node in &model.running {
            let state = State::of(&model.metadata[*node]);
            assert!(state.proposals.iter().all(|it| !state.is_undecided(it)), "seed {seed}: a move never ends");
            assert_eq!(state.unswept(), None, "seed {seed}");
            assert_eq!(state.version(), model.committed.len() as u64, "seed {seed}");
        }
        commits += model.committed.len();
    }
    if seeds::are_full() {
        assert!(commits > 100, "only {commits} moves were committed");
    }
}

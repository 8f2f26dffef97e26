//! Terms (`replica/src/core/coordinate/terms.rs`): three owners of one key, of which any may coordinate at any time.
//!
//! Votes are late or lost, every write merges, and a crash loses what is not on disk. In a move, node 3 replaces node 2, which may
//! have lost its disk. Clocks decide nothing: a term takes the lowest number that it can, and any sibling of a term may show.
//!
//! Left out: the promises of a term are one step. The simulator interleaves them.

use stateright::{Model, Property};

use crate::{assert_fails, assert_holds};

/// A set of nodes or of calls.
type Bits = u8;

const LEAVING: usize = 2;
const JOINING: usize = 3;
const ORDERED: &str = "of two acknowledged calls, one has seen the other";
const NOT_DISPLACED: &str = "only a write that has seen an acknowledged value replaces it";

fn members(bits: Bits) -> impl Iterator<Item = usize> {
    (0..8).filter(move |index| has(bits, *index))
}

fn has(bits: Bits, index: usize) -> bool {
    bits >> index & 1 == 1
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    CatchUp,
    VoteUnderLastPromise,
    LaterTermShows,
    RenewalWrites,
    PromiseOnDisk,
    LaterWriteEndsTerm,
    VoteOnDisk,
    /// During a move, at most one of the old and new owners is missing from a quorum.
    QuorumOfBothLayouts,
    /// The time puts the terms after a move above those before it.
    NumbersOutlastMoves,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    seen: Bits,
    on_disk: Bits,
    promised: u8,
    /// Its own term, and the nodes whose promises for it hold.
    term: Option<(u8, Bits)>,
    knows_move: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Call {
    coordinator: usize,
    term: u8,
    past: Bits,
    /// The call whose value it leaves: itself, or the one that it renews without a write.
    value: usize,
    may_vote: Bits,
    votes: Bits,
    is_acknowledged: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    nodes: [Node; 5],
    calls: Vec<Call>,
    terms: u8,
    crashes: u8,
    has_lost_disk: bool,
    has_moved: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Begin { at: usize, quorum: Bits },
    Execute { at: usize, renews: Option<usize> },
    Vote { at: usize, call: usize },
    Merge { from: usize, to: usize },
    Crash(usize),
    LearnOfMove(usize),
    LoseDisk,
    EndMove,
}

#[derive(Clone, Copy, Debug)]
struct Terms {
    without: Option<Guard>,
    calls: usize,
    terms: u8,
    crashes: u8,
    moves: bool,
    /// Whether there are five owners, of which the last two only vote.
    has_five: bool,
}

impl State {
    /// Ends a node's term and its promise.
    fn revoke(&mut self, at: usize) {
        self.nodes[at].term = None;
        for (_, voters) in self.nodes.iter_mut().filter_map(|node| node.term.as_mut()) {
            *voters &= !(1 << at);
        }
        for call in &mut self.calls {
            call.may_vote &= !(1 << at);
        }
    }

    fn latest_written(&self, at: usize) -> u8 {
        members(self.nodes[at].seen).map(|call| self.calls[call].term).max().unwrap_or(0)
    }
}

impl Terms {
    fn replicas(&self, state: &State) -> Bits {
        let leaving = Bits::from(!state.has_moved && !state.has_lost_disk) << LEAVING;
        let joining = Bits::from(state.nodes[JOINING].knows_move) << JOINING;
        if self.has_five { 0b1_1111 } else { 0b11 | leaving | joining }
    }

    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn is_quorum(&self, state: &State, at: usize, nodes: Bits) -> bool {
        if self.has_five {
            nodes == 0b1_1000 | 1 << at
        } else if !state.nodes[at].knows_move {
            (nodes & 0b0111).count_ones() >= 2
        } else if state.has_moved || !self.has(Guard::QuorumOfBothLayouts) {
            (nodes & 0b1011).count_ones() >= 2
        } else {
            nodes.count_ones() >= 3
        }
    }

    /// Returns the values that may show at a node that has these calls.
    fn shown(&self, state: &State, seen: Bits) -> Vec<usize> {
        let mut live: Vec<usize> = members(seen).filter(|call| state.calls[*call].value == *call).collect();
        let replaced = live.iter().fold(0, |all, call| all | state.calls[*call].past);
        live.retain(|call| !has(replaced, *call));
        let latest = live.iter().map(|call| state.calls[*call].term).max();
        live.retain(|call| Some(state.calls[*call].term) == latest || !self.has(Guard::LaterTermShows));
        live
    }

    fn begin(&self, state: &mut State, at: usize, quorum: Bits) {
        let latest = members(quorum).map(|node| state.nodes[node].promised.max(state.latest_written(node))).max();
        let number = latest.unwrap_or(0) + 1;
        for node in members(quorum) {
            state.nodes[node].term = None;
            state.nodes[node].promised = number;
            state.nodes[node].on_disk = state.nodes[node].seen;
            if self.has(Guard::VoteUnderLastPromise) {
                state.revoke(node);
            }
            if self.has(Guard::CatchUp) {
                state.nodes[at].seen |= state.nodes[node].seen;
            }
        }
        state.nodes[at].term = Some((number, quorum));
        state.terms += 1;
    }

    fn vote(&self, state: &mut State, at: usize, index: usize) {
        let mut call = state.calls[index];
        state.nodes[at].seen |= call.past | 1 << index;
        if self.has(Guard::VoteOnDisk) {
            state.nodes[at].on_disk = state.nodes[at].seen;
        }
        call.may_vote &= !(1 << at);
        call.votes |= 1 << at;
        call.is_acknowledged |= self.is_quorum(state, call.coordinator, call.votes);
        state.calls[index] = call;
    }

    /// The new owner has caught up with a majority, and all have what the old one had.
    fn end_move(&self, state: &mut State) {
        let other = if state.has_lost_disk { 1 } else { LEAVING };
        state.nodes[JOINING].seen |= state.nodes[0].seen | state.nodes[other].seen;
        let handed_over = std::mem::take(&mut state.nodes[LEAVING].seen);
        state.revoke(LEAVING);
        for node in &mut state.nodes {
            node.seen |= handed_over;
            node.on_disk = node.seen;
            node.term = None;
            if self.has(Guard::NumbersOutlastMoves) {
                node.promised = state.terms;
            }
        }
        state.has_moved = true;
    }

    fn actions_of(&self, state: &State, at: usize, actions: &mut Vec<Action>) {
        let node = state.nodes[at];
        let may_coordinate = (at < JOINING || state.has_moved) && state.calls.len() < self.calls;
        if may_coordinate && state.terms < self.terms {
            let agrees =
                |other: usize| has(self.replicas(state), other) && state.nodes[other].knows_move == node.knows_move;
            let quorums =
                (0..32).filter(|it| has(*it, at) && members(*it).all(agrees) && self.is_quorum(state, at, *it));
            actions.extend(quorums.map(|quorum| Action::Begin { at, quorum }));
        }
        let is_current = |term: u8| term >= state.latest_written(at) || !self.has(Guard::LaterWriteEndsTerm);
        if may_coordinate && node.term.is_some_and(|(term, _)| is_current(term)) {
            actions.push(Action::Execute { at, renews: None });
            if !self.has(Guard::RenewalWrites) {
                actions.extend(
                    self.shown(state, node.seen).into_iter().map(|value| Action::Execute { at, renews: Some(value) }),
                );
            }
        }
        let open = (0..state.calls.len()).filter(|call| has(state.calls[*call].may_vote, at));
        actions.extend(open.map(|call| Action::Vote { at, call }));
        // After the last call, the properties consider every merge.
        if state.calls.len() < self.calls {
            actions.extend(members(self.replicas(state)).map(|from| Action::Merge { from, to: at }));
            actions.extend((state.crashes < self.crashes).then_some(Action::Crash(at)));
        }
        actions.extend((self.moves && !node.knows_move).then_some(Action::LearnOfMove(at)));
    }

    fn keeps_acknowledged_values(&self, state: &State) -> bool {
        let mut merges =
            (0..1 << state.calls.len()).filter(|seen| members(*seen).all(|call| state.calls[call].past & !seen == 0));
        merges.all(|seen| {
            let shown = self.shown(state, seen);
            let mut acknowledged = members(seen).filter(|call| state.calls[*call].is_acknowledged);
            acknowledged.all(|call| {
                shown.iter().all(|value| *value == state.calls[call].value || has(state.calls[*value].past, call))
            })
        })
    }
}

impl Model for Terms {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for at in members(self.replicas(state)) {
            self.actions_of(state, at, actions);
        }
        if self.moves && !state.has_moved {
            actions.push(Action::LoseDisk);
            actions
                .extend(members(self.replicas(state)).all(|at| state.nodes[at].knows_move).then_some(Action::EndMove));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Begin { at, quorum } => self.begin(&mut state, at, quorum),
            Action::Execute { at, renews } => {
                let (term, may_vote) = state.nodes[at].term?;
                let index = state.calls.len();
                let value = renews.unwrap_or(index);
                state.calls.push(Call {
                    coordinator: at,
                    term,
                    past: state.nodes[at].seen,
                    value,
                    may_vote,
                    votes: 0,
                    is_acknowledged: false,
                });
                self.vote(&mut state, at, index);
            }
            Action::Vote { at, call } => self.vote(&mut state, at, call),
            Action::Merge { from, to } => state.nodes[to].seen |= state.nodes[from].seen,
            Action::Crash(at) => {
                state.crashes += 1;
                state.revoke(at);
                state.nodes[at].seen = state.nodes[at].on_disk;
                if !self.has(Guard::PromiseOnDisk) {
                    state.nodes[at].promised = 0;
                }
            }
            Action::LearnOfMove(at) => {
                state.nodes[at].knows_move = true;
                state.nodes[at].term = None;
                state.nodes[JOINING].knows_move = true;
            }
            Action::LoseDisk => {
                state.revoke(LEAVING);
                state.nodes[LEAVING] = Node::default();
                state.has_lost_disk = true;
                // A node that is gone acknowledges nothing.
                state.calls.iter_mut().filter(|call| call.coordinator == LEAVING).for_each(|call| call.may_vote = 0);
            }
            Action::EndMove => self.end_move(&mut state),
        }
        if state.crashes == self.crashes {
            state.nodes.iter_mut().for_each(|node| node.on_disk = 0);
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ORDERED, |_, state: &State| {
                let acknowledged: Vec<usize> =
                    (0..state.calls.len()).filter(|call| state.calls[*call].is_acknowledged).collect();
                acknowledged.windows(2).all(|pair| has(state.calls[pair[1]].past, pair[0]))
            }),
            Property::always(NOT_DISPLACED, Self::keeps_acknowledged_values),
            Property::sometimes("two coordinators are acknowledged", |_, state: &State| {
                (0..2).all(|at| state.calls.iter().any(|call| call.coordinator == at && call.is_acknowledged))
            }),
        ]
    }
}

const STEADY: Terms = Terms { without: None, calls: 3, terms: 3, crashes: 1, moves: false, has_five: false };
const FIVE: Terms = Terms { crashes: 0, has_five: true, ..STEADY };
const MOVING: Terms = Terms { calls: 2, moves: true, ..STEADY };

#[test]
fn terms_hold_under_lost_votes_and_a_crash() {
    assert_holds(STEADY);
    assert_holds(FIVE);
}

#[test]
fn terms_hold_through_a_move_and_a_lost_disk() {
    assert_holds(MOVING);
}

#[test]
fn every_guard_is_needed() {
    for (model, guard, property) in [
        (STEADY, Guard::CatchUp, ORDERED),
        (STEADY, Guard::VoteUnderLastPromise, ORDERED),
        (STEADY, Guard::VoteOnDisk, ORDERED),
        (STEADY, Guard::LaterTermShows, NOT_DISPLACED),
        (STEADY, Guard::RenewalWrites, NOT_DISPLACED),
        (STEADY, Guard::PromiseOnDisk, NOT_DISPLACED),
        (FIVE, Guard::LaterWriteEndsTerm, NOT_DISPLACED),
        (MOVING, Guard::QuorumOfBothLayouts, ORDERED),
        (MOVING, Guard::NumbersOutlastMoves, NOT_DISPLACED),
    ] {
        assert_fails(Terms { without: Some(guard), ..model }, property);
    }
}

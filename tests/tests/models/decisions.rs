//! Proposals (`replica/src/core/coordinate/proposals.rs`): three owners of one partition, of which any may coordinate at any time.
//!
//! Two named requests are retried at any coordinator, any number of times. A proposal's votes and its commit are late or lost. A coordinator
//! may give its proposal up for a write that merges. In a move, node 3 replaces node 2.
//!
//! Left out: the promises of a term are one step, a proposal has one request, and there is no casting vote or zone. The simulator has those.

use stateright::{Model, Property};

use crate::{assert_fails, assert_holds};

/// A set of nodes or of events.
type Bits = u8;

const LEAVING: usize = 2;
const JOINING: usize = 3;
const ORDERED: &str = "of two decisions that show anywhere, one has seen the other";
const ONCE: &str = "no request shows twice";
const OWN_DOTS: &str = "no two events that show have one dot";

fn members(bits: Bits) -> impl Iterator<Item = usize> {
    (0..8).filter(move |index| has(bits, *index))
}

fn has(bits: Bits, index: usize) -> bool {
    bits >> index & 1 == 1
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    HiddenUntilCommit,
    CatchUp,
    VoteUnderLastPromise,
    RecoverLatest,
    VoteOnDisk,
    LookUpName,
    NewIncarnation,
    QuorumOfBothLayouts,
    MoveWaitsForOutcome,
}

/// Its term and step, and its event unless it is empty.
type Proposal = ((u8, u8), Option<usize>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Term {
    number: u8,
    next_step: u8,
    /// The proposal that waits for votes, the events that it depends on, and its voters.
    round: Option<(Proposal, Bits, Bits)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    shown: Bits,
    promised: u8,
    accepted: Proposal,
    is_accepted_before_move: bool,
    term: Option<Term>,
    incarnation: u8,
    knows_move: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Event {
    /// `None` for a write that merges.
    request: Option<u8>,
    past: Bits,
    /// Its node, incarnation and counter.
    dot: (usize, u8, u8),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    nodes: [Node; 4],
    events: Vec<Event>,
    terms: u8,
    crashes: u8,
    writes: u8,
    has_moved: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Begin { at: usize, quorum: Bits },
    Execute { at: usize, request: u8 },
    Vote { at: usize, coordinator: usize },
    Commit(usize),
    Write(usize),
    Merge { from: usize, to: usize },
    Crash(usize),
    LearnOfMove(usize),
    EndMove { sources: Bits },
}

#[derive(Clone, Copy, Debug)]
struct Decisions {
    without: Option<Guard>,
    executions: usize,
    terms: u8,
    crashes: u8,
    writes: u8,
    moves: bool,
}

impl State {
    fn shown_anywhere(&self) -> impl Iterator<Item = (usize, Event)> {
        members(self.nodes.iter().fold(0, |all, node| all | node.shown)).map(|index| (index, self.events[index]))
    }

    fn all_pairs(&self, holds: impl Fn((usize, Event), Event) -> bool) -> bool {
        self.shown_anywhere()
            .all(|first| self.shown_anywhere().all(|(index, later)| index <= first.0 || holds(first, later)))
    }

    fn mint(&mut self, at: usize, request: Option<u8>) -> usize {
        let Node { shown, incarnation, .. } = self.nodes[at];
        let is_own = |index: &usize| (self.events[*index].dot.0, self.events[*index].dot.1) == (at, incarnation);
        let counter = members(shown).filter(is_own).count() as u8;
        self.events.push(Event { request, past: shown, dot: (at, incarnation, counter) });
        self.events.len() - 1
    }

    /// Returns whether the node's next dot belongs to a proposal.
    fn has_reserved_dot(&self, at: usize) -> bool {
        let Node { shown, incarnation, .. } = self.nodes[at];
        let is_reserved =
            |(index, event): (usize, &Event)| (event.dot.0, event.dot.1) == (at, incarnation) && !has(shown, index);
        self.events.iter().enumerate().any(is_reserved)
    }

    fn is_undecided(&self, at: usize) -> bool {
        self.nodes[at].accepted.1.is_some_and(|event| !has(self.nodes[at].shown, event))
    }
}

impl Decisions {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn replicas(state: &State) -> Bits {
        0b11 | Bits::from(!state.has_moved) << LEAVING | Bits::from(state.nodes[JOINING].knows_move) << JOINING
    }

    fn is_quorum(&self, state: &State, at: usize, nodes: Bits) -> bool {
        if !state.nodes[at].knows_move {
            (nodes & 0b0111).count_ones() >= 2
        } else if state.has_moved || !self.has(Guard::QuorumOfBothLayouts) {
            (nodes & 0b1011).count_ones() >= 2
        } else {
            nodes.count_ones() >= 3
        }
    }

    fn begin(&self, state: &mut State, at: usize, quorum: Bits) {
        state.terms += 1;
        let number = state.terms;
        for node in members(quorum) {
            state.nodes[node].promised = number;
            state.nodes[node].term = None;
            if self.has(Guard::CatchUp) {
                state.nodes[at].shown |= state.nodes[node].shown;
            }
        }
        let shown = state.nodes[at].shown;
        let accepted = members(quorum).map(|node| state.nodes[node].accepted);
        let latest = accepted.filter(|(_, event)| event.is_none_or(|it| state.events[it].past & !shown == 0)).max();
        let recovered = latest.and_then(|(_, event)| event).filter(|event| !has(shown, *event));
        state.nodes[at].term = Some(Term { number, next_step: 0, round: None });
        self.propose(state, at, if self.has(Guard::RecoverLatest) { recovered } else { None });
    }

    fn propose(&self, state: &mut State, at: usize, event: Option<usize>) {
        let dependencies = state.nodes[at].shown;
        let term = state.nodes[at].term.as_mut().expect("it has begun");
        term.round = Some((((term.number, term.next_step), event), dependencies, 0));
        term.next_step += 1;
        self.vote(state, at, at);
    }

    fn vote(&self, state: &mut State, at: usize, coordinator: usize) {
        let Some(Term { round: Some((proposal, dependencies, voters)), .. }) = &mut state.nodes[coordinator].term
        else {
            return;
        };
        *voters |= 1 << at;
        let (proposal, dependencies) = (*proposal, *dependencies);
        let node = &mut state.nodes[at];
        node.shown |= dependencies;
        node.accepted = proposal;
        node.is_accepted_before_move = !node.knows_move;
        if !self.has(Guard::HiddenUntilCommit) {
            node.shown |= proposal.1.map_or(0, |event| 1 << event);
        }
    }

    /// Withdraws the node's own proposal, so that it can write.
    fn give_up(&self, state: &mut State, at: usize) {
        let is_own = state.nodes[at].accepted.1.is_some_and(|event| state.events[event].dot.0 == at);
        let is_undecided = state.is_undecided(at);
        let node = &mut state.nodes[at];
        let ((term, step), _) = node.accepted;
        if is_own && is_undecided && step > 0 {
            node.accepted = ((term, step + 1), None);
        }
        node.term = None;
        node.incarnation += u8::from(self.has(Guard::NewIncarnation));
    }

    fn actions_of(&self, state: &State, at: usize, actions: &mut Vec<Action>) {
        let node = state.nodes[at];
        let replicas = Self::replicas(state);
        let agrees = |other: usize| has(replicas, other) && state.nodes[other].knows_move == node.knows_move;
        let may_coordinate = at < JOINING || state.has_moved;
        if may_coordinate && state.terms < self.terms {
            let quorums =
                (0..16).filter(|it| has(*it, at) && members(*it).all(agrees) && self.is_quorum(state, at, *it));
            actions.extend(quorums.map(|quorum| Action::Begin { at, quorum }));
        }

        let executions = state.events.iter().filter(|event| event.request.is_some()).count();
        match node.term {
            Some(Term { round: Some((.., voters)), .. }) if self.is_quorum(state, at, voters) => {
                actions.push(Action::Commit(at))
            }
            Some(Term { round: None, .. }) if executions < self.executions => {
                let has_result =
                    |request: u8| members(node.shown).any(|event| state.events[event].request == Some(request));
                // The first execution may as well be of the first request.
                let requests =
                    (0..=u8::from(executions > 0)).filter(|it| !has_result(*it) || !self.has(Guard::LookUpName));
                actions.extend(requests.map(|request| Action::Execute { at, request }));
            }
            _ => {}
        }

        for coordinator in members(replicas).filter(|other| agrees(*other)) {
            let Some(Term { number, round: Some((proposal, _, voters)), .. }) = state.nodes[coordinator].term else {
                continue;
            };
            let is_promised = node.promised == number || !self.has(Guard::VoteUnderLastPromise);
            if is_promised && !has(voters, at) && node.accepted.0 < proposal.0 {
                actions.push(Action::Vote { at, coordinator });
            }
        }
        let sources = members(replicas).filter(|from| state.nodes[*from].shown & !node.shown != 0);
        actions.extend(sources.map(|from| Action::Merge { from, to: at }));
        actions.extend((state.writes < self.writes && may_coordinate).then_some(Action::Write(at)));
        actions.extend((state.crashes < self.crashes).then_some(Action::Crash(at)));
        actions.extend((self.moves && !node.knows_move).then_some(Action::LearnOfMove(at)));
    }
}

impl Model for Decisions {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for at in members(Self::replicas(state)) {
            self.actions_of(state, at, actions);
        }
        let has_earlier_proposal = |at: usize| state.is_undecided(at) && state.nodes[at].is_accepted_before_move;
        let reports = |at: usize| {
            state.nodes[at].knows_move && !(has_earlier_proposal(at) && self.has(Guard::MoveWaitsForOutcome))
        };
        for sources in [0b011, 0b101, 0b110] {
            if !state.has_moved && state.nodes[LEAVING].knows_move && members(sources).all(reports) {
                actions.push(Action::EndMove { sources });
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Begin { at, quorum } => self.begin(&mut state, at, quorum),
            Action::Execute { at, request } => {
                if state.has_reserved_dot(at) {
                    state.nodes[at].incarnation += u8::from(self.has(Guard::NewIncarnation));
                }
                let event = state.mint(at, Some(request));
                self.propose(&mut state, at, Some(event));
            }
            Action::Vote { at, coordinator } => self.vote(&mut state, at, coordinator),
            Action::Commit(at) => {
                let ((_, event), ..) = state.nodes[at].term.as_mut()?.round.take()?;
                state.nodes[at].shown |= event.map_or(0, |event| 1 << event);
            }
            Action::Write(at) => {
                if state.has_reserved_dot(at) {
                    self.give_up(&mut state, at);
                }
                state.writes += 1;
                state.nodes[at].shown |= 1 << state.mint(at, None);
            }
            Action::Merge { from, to } => state.nodes[to].shown |= state.nodes[from].shown,
            Action::Crash(at) => {
                state.crashes += 1;
                let node = &mut state.nodes[at];
                node.term = None;
                node.incarnation += 1;
                if !self.has(Guard::VoteOnDisk) {
                    node.accepted = Proposal::default();
                }
            }
            Action::LearnOfMove(at) => {
                state.nodes[at].knows_move = true;
                state.nodes[at].term = None;
                state.nodes[JOINING].knows_move = true;
            }
            Action::EndMove { sources } => {
                for source in members(sources | 1 << LEAVING) {
                    state.nodes[JOINING].shown |= state.nodes[source].shown;
                }
                // The leaving owner waits until the owners that it reaches have its events.
                let handed_over = state.nodes[JOINING].shown;
                for source in members(sources) {
                    state.nodes[source].shown |= handed_over;
                }
                for node in state.nodes.iter_mut().filter(|node| node.knows_move) {
                    node.term = None;
                }
                state.has_moved = true;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ORDERED, |_, state: &State| {
                state.all_pairs(|(index, first), later| {
                    first.request.and(later.request).is_none() || has(later.past, index)
                })
            }),
            Property::always(ONCE, |_, state: &State| {
                state.all_pairs(|(_, first), later| first.request.is_none() || first.request != later.request)
            }),
            Property::always(OWN_DOTS, |_, state: &State| state.all_pairs(|(_, first), later| first.dot != later.dot)),
            Property::sometimes("the decisions of two coordinators show", |_, state: &State| {
                (0..2).all(|at| state.shown_anywhere().any(|(_, event)| event.dot.0 == at && event.request.is_some()))
            }),
        ]
    }
}

const STEADY: Decisions = Decisions { without: None, executions: 2, terms: 3, crashes: 1, writes: 0, moves: false };
const WRITING: Decisions = Decisions { crashes: 0, writes: 1, ..STEADY };
const MOVING: Decisions = Decisions { terms: 2, crashes: 0, moves: true, ..STEADY };

#[test]
fn decisions_hold_through_retries_takeovers_and_a_crash() {
    assert_holds(STEADY);
}

#[test]
fn decisions_hold_beside_a_write_that_merges() {
    assert_holds(WRITING);
}

#[test]
fn decisions_hold_through_a_move() {
    assert_holds(MOVING);
}

#[test]
fn every_guard_is_needed() {
    for (model, guard, property) in [
        (STEADY, Guard::HiddenUntilCommit, ORDERED),
        (STEADY, Guard::CatchUp, ORDERED),
        (STEADY, Guard::VoteUnderLastPromise, ORDERED),
        (STEADY, Guard::RecoverLatest, ORDERED),
        (STEADY, Guard::VoteOnDisk, ORDERED),
        (STEADY, Guard::LookUpName, ONCE),
        (WRITING, Guard::NewIncarnation, OWN_DOTS),
        (MOVING, Guard::QuorumOfBothLayouts, ORDERED),
        (MOVING, Guard::MoveWaitsForOutcome, ORDERED),
    ] {
        assert_fails(Decisions { without: Some(guard), ..model }, property);
    }
}

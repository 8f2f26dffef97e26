//! An owner's side of terms: it gives promises, and votes for the calls of the coordinator that has its last one.

use std::collections::BTreeMap;

use crate::core::coordinate::Coordinator;
use crate::core::coordinate::terms::send;
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::deltas::Ack;
use crate::core::{Action, TICK_MS};
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::term::{Ballot, Promise, Proposal, TermBody};
use crate::quorum::{AckLevel, Route};
use crate::record;

/// The time for which a ballot waits for its events. A large write takes long to arrive.
const BALLOT_LIFETIME_MS: u64 = 30_000;
/// The most ballots that wait on one route. More are not voted on.
const MAX_BALLOTS: usize = 1_024;

#[derive(Clone, Copy, Debug)]
struct Given {
    to: NodeId,
    term: u64,
    id: Ticket,
}

#[derive(Debug)]
struct WaitingBallot {
    from: NodeId,
    ballot: Ballot,
    since_ms: u64,
}

#[derive(Debug, Default)]
pub(in crate::core::coordinate) struct Voter {
    /// A restart ends these, so a node that has lost its disk votes under no earlier promise.
    given: BTreeMap<Route, Given>,
    /// The latest term that was promised here, also before a restart, or that another node has named.
    latest_terms: BTreeMap<PartitionId, u64>,
    ballots: BTreeMap<Route, Vec<WaitingBallot>>,
}

impl Voter {
    pub(super) fn is_idle(&self) -> bool {
        self.ballots.is_empty()
    }

    pub(in crate::core::coordinate) fn note_term(&mut self, partition: PartitionId, term: u64) {
        let latest = self.latest_terms.entry(partition).or_default();
        *latest = term.max(*latest);
    }
}

impl Coordinator<'_> {
    pub(super) fn latest_term(&self, partition: PartitionId) -> u64 {
        let of_values = self.local.partitions.get(partition).map_or(0, |copy| copy.latest_term);
        self.state.terms.voter.latest_terms.get(&partition).map_or(of_values, |term| of_values.max(*term))
    }

    /// Promises a term to a node, which may be this one. Returns the promise's id.
    pub(super) fn give_promise(&mut self, turn: &mut TurnState<'_>, route: Route, to: NodeId, term: u64) -> Ticket {
        // The same coordinator's calls in flight still get their votes.
        let kept = self.state.terms.voter.given.get(&route).filter(|given| given.to == to).map(|given| given.id);
        let id = kept.unwrap_or_else(|| self.local.new_ticket());
        self.state.terms.own.remove(&route);
        self.state.terms.voter.given.insert(route, Given { to, term, id });
        self.state.terms.voter.note_term(route.partition, term);
        self.local.transact_or_warn(turn, route.partition, |_, txn| {
            txn.put(&record::promised_term(route.partition), &record::encode(&term));
            Ok(())
        });
        id
    }

    /// Sends a message once this node's promise is on disk.
    pub(super) fn send_after_promise(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, message: Action) {
        self.local.request_flush(partition);
        self.local.emit_when_on_disk(turn, partition, message);
    }

    /// Promises a term, unless this node knows a later one. A term with proposals is told which one it has `accepted`.
    pub(super) fn on_prepare(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        route: Route,
        term: u64,
        accepted: Option<Proposal>,
    ) {
        let partition = route.partition;
        if !self.local.is_replica(partition) {
            return;
        }
        let latest = self.latest_term(partition);
        let id = match self.state.terms.voter.given.get(&route) {
            Some(given) if (given.to, given.term) == (from, term) => given.id,
            _ if term > latest => self.give_promise(turn, route, from, term),
            _ => return turn.out.push(send(from, route, TermBody::Refuse { term, latest })),
        };
        let (Some(view), Some(clock)) = (&self.local.view, self.local.clock(partition)) else { return };
        let is_serving = self.local.is_readable_owner(partition);
        let promise = Promise { term, id, clock: clock.clone(), is_serving, placement: view.placement };
        let body = match accepted {
            Some(accepted) => TermBody::Promised(promise, accepted),
            None => TermBody::Promise(promise),
        };
        self.send_after_promise(turn, partition, send(from, route, body));
    }

    /// Returns whether this node's last promise is for a proposer's term. Tells it if that term is over.
    pub(in crate::core::coordinate) fn check_promise(
        &self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        route: Route,
        term: u64,
    ) -> bool {
        let holds =
            self.state.terms.voter.given.get(&route).is_some_and(|given| (given.to, given.term) == (from, term));
        let latest = self.latest_term(route.partition);
        // The question for a later term may still be on its way.
        if !holds && term <= latest {
            turn.out.push(send(from, route, TermBody::Refuse { term, latest }));
        }
        holds
    }

    pub(super) fn on_ballot(&mut self, turn: &mut TurnState<'_>, from: NodeId, route: Route, ballot: Ballot) {
        self.decide(turn, route, WaitingBallot { from, ballot, since_ms: turn.now.mono_ms });
    }

    fn decide(&mut self, turn: &mut TurnState<'_>, route: Route, waiting: WaitingBallot) {
        let WaitingBallot { from, ballot: Ballot { ticket, promise, ref dependencies }, since_ms } = waiting;
        let holds =
            self.state.terms.voter.given.get(&route).is_some_and(|given| (given.to, given.id) == (from, promise));
        if !holds {
            turn.out.push(send(from, route, TermBody::Revoked { ticket, promise }));
        } else if self.local.clock(route.partition).is_some_and(|clock| clock.has_all_of(dependencies)) {
            self.vote(turn, route.partition, from, ticket);
        } else if turn.now.mono_ms < since_ms + BALLOT_LIFETIME_MS {
            let ballots = self.state.terms.voter.ballots.entry(route).or_default();
            ballots.extend((ballots.len() < MAX_BALLOTS).then_some(waiting));
        }
    }

    /// Votes once the partition is on disk, whatever the node's durability: a later promise must show the write after a crash too.
    pub(super) fn vote(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, to: NodeId, ticket: Ticket) {
        self.local.request_flush(partition);
        self.acknowledge_write(turn, partition, Ack { to, ticket, level: AckLevel::Disk });
    }

    pub(super) fn decide_ballots(&mut self, turn: &mut TurnState<'_>, route: Route) {
        for waiting in self.state.terms.voter.ballots.remove(&route).unwrap_or_default() {
            self.decide(turn, route, waiting);
        }
    }

    /// Pulls the events of the ballots that have waited for a tick.
    pub(in crate::core::coordinate) fn watch_ballots(&mut self, turn: &mut TurnState<'_>) {
        for route in self.state.terms.voter.ballots.keys().copied().collect::<Vec<_>>() {
            self.decide_ballots(turn, route);
            let Some(oldest) = self.state.terms.voter.ballots.get(&route).and_then(|ballots| ballots.first()) else {
                continue;
            };
            if turn.now.mono_ms >= oldest.since_ms + TICK_MS && !self.local.jobs.is_busy(route.partition) {
                let (from, dependencies) = (oldest.from, oldest.ballot.dependencies.clone());
                self.pull_if_lacking(turn, route.partition, from, &dependencies);
            }
        }
    }
}

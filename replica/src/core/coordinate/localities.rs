//! Keeps a connection's order between the requests of its zone and its decisions, which have another coordinator.
//!
//! A request waits until the earlier ones of the other locality are answered. It then gets their events as its session, so its coordinator
//! waits for those. The events are those of all clients of this node, because a pool spreads one program's commands over its connections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::core::coordinate::pipeline::Source;
use crate::core::coordinate::{Caller, Coordinator, Origin};
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, RequestId};
use crate::id::{Dot, NodeId, PartitionId};
use crate::operation::{Answer, Failure, Request};
use crate::quorum::{Locality, Route};

/// The time after which an event has reached all zones, if all members were present.
const KEPT_MS: u64 = 60_000;

type Connection = (Source, PartitionId);

/// A connection's requests of one locality that have started, and those behind them.
#[derive(Debug)]
struct Run {
    locality: Locality,
    unanswered: usize,
    held: VecDeque<(RequestId, Box<Request>)>,
}

#[derive(Debug, Default)]
pub(super) struct Localities {
    runs: BTreeMap<Connection, Run>,
    started: BTreeMap<RequestId, Connection>,
    /// The runs that are answered, and hold requests.
    ended: BTreeSet<Connection>,
    /// For each route, each coordinator's last event that a local client was told of, and the time of that.
    last_events: BTreeMap<Route, BTreeMap<NodeId, (Dot, u64)>>,
}

impl Localities {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.runs.is_empty()
    }

    #[inline]
    pub(super) fn has_ended_runs(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Counts the answers among these actions, and keeps their events.
    pub(super) fn end(&mut self, actions: &[Action], now_ms: u64) {
        for action in actions {
            let Action::Answer(id, answer) = action else { continue };
            let Some(connection) = self.started.remove(id) else { continue };
            let run = self.runs.get_mut(&connection).expect("a run lasts until its last answer");
            let route = Route { partition: connection.1, locality: run.locality };
            run.unanswered -= 1;
            if run.unanswered == 0 && run.held.is_empty() {
                self.runs.remove(&connection);
            } else if run.unanswered == 0 {
                self.ended.insert(connection);
            }
            match answer {
                Answer::Written(written) => {
                    for (_, last) in written.own.context.stretches() {
                        let events = self.last_events.entry(route).or_default();
                        let kept = events.entry(last.actor.node).or_insert((last, now_ms));
                        *kept = (kept.0.max(last), now_ms);
                    }
                }
                // The events may be lost, and would fail every later request.
                Answer::Failed(Failure::Behind { .. }) => _ = self.last_events.remove(&route.other()),
                _ => {}
            }
        }
    }

    /// Forgets the events that every zone has by now.
    pub(super) fn forget_old_events(&mut self, all_present_since_ms: u64, now_ms: u64) {
        for events in self.last_events.values_mut() {
            events.retain(|_, (_, told_ms)| now_ms < all_present_since_ms.max(*told_ms) + KEPT_MS);
        }
    }

    fn start(&mut self, id: RequestId, connection: Connection, request: &mut Request) {
        self.started.insert(id, connection);
        for (event, _) in self.last_events.get(&request.route().other()).into_iter().flat_map(BTreeMap::values) {
            request.session.get_or_insert_default().insert(*event);
        }
    }
}

impl Coordinator<'_> {
    /// Returns whether a client's request has to pass [`Coordinator::take_in_turn`].
    pub(super) fn has_two_localities(&self, id: RequestId, request: &Request) -> bool {
        let localities = &self.state.localities;
        if !request.is_keyed() || localities.started.contains_key(&id) {
            return false;
        }
        let connection = (self.state.pipelines.source_of(Origin::Client(id)), request.partition);
        request.quorum.locality == Locality::Zone
            || self.is_decision(request)
            || localities.runs.contains_key(&connection)
    }

    /// Starts a client's request, or holds it behind those of the other locality.
    pub(super) fn take_in_turn(&mut self, turn: &mut TurnState<'_>, id: RequestId, mut request: Box<Request>) {
        let connection = (self.state.pipelines.source_of(Origin::Client(id)), request.partition);
        let locality = request.quorum.locality;
        let localities = &mut self.state.localities;
        let run = localities.runs.entry(connection).or_insert(Run { locality, unanswered: 0, held: VecDeque::new() });
        if run.locality != locality || !run.held.is_empty() {
            return run.held.push_back((id, request));
        }
        run.unanswered += 1;
        localities.start(id, connection, &mut request);
        self.on_request(turn, Caller::Answer(Origin::Client(id)), request, None);
    }

    /// Starts the requests behind the runs that have ended.
    pub(super) fn start_next_runs(&mut self, turn: &mut TurnState<'_>) {
        while let Some(connection) = self.state.localities.ended.pop_first() {
            let ended = self.state.localities.runs.remove(&connection).expect("it holds requests");
            for (id, request) in ended.held {
                self.take_in_turn(turn, id, request);
            }
        }
    }
}

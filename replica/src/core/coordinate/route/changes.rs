//! Keeps requests in order when their coordinator changes.
//!
//! When a new view changes the route to a partition, a connection's requests wait until its reads and writes on the old route
//! have ended. If that node has failed, they are retried in their order (`retry.rs`). A write that cannot be retried waits
//! [`LAST_WORDS_MS`] for its answer first, and so do the other requests of its connection.

use std::collections::BTreeSet;

use crate::cluster::SILENCE_MS;
use crate::core::coordinate::pipeline::{Source, Unstarted};
use crate::core::coordinate::{Awaited, Coordinator, Kept, Origin};
use crate::core::local::turn_state::TurnState;
use crate::core::{LAST_WORDS_MS, RetryPolicy};
use crate::id::{NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::operation::{Operation, Request};
use crate::quorum::{Locality, Part, Route};

/// The requests that are still in flight on the way that a route had before.
#[derive(Debug, Default)]
pub(in crate::core::coordinate) struct OldRoute {
    requests: Vec<OldRequest>,
    /// Whether this node has caught up and will coordinate, so that the requests of other nodes wait too.
    is_taking_over: bool,
}

#[derive(Debug)]
struct OldRequest {
    ticket: Ticket,
    origin: Origin,
    /// The time until which its quorum is awaited too.
    until_ms: u64,
}

impl Coordinator<'_> {
    /// Returns the connections that have forwarded a non-retryable write to a node that is now impaired or unreachable.
    pub(in crate::core::coordinate) fn connections_in_doubt(&self) -> BTreeSet<(PartitionId, Source)> {
        let has_failed = |to: &NodeId| {
            self.local.view.as_ref().is_some_and(|view| !view.alive.contains(to) || view.is_impaired(*to))
        };
        let writes = self.state.pending_requests.values().filter(|pending| {
            let is_from_client = matches!(pending.origin, Origin::Client(_));
            is_from_client
                && matches!(&pending.awaited, Awaited::Forwarded { to, kept, .. } if !kept.is_retryable() && has_failed(to))
        });
        writes.map(|pending| (pending.partition, self.state.pipelines.source_of(pending.origin))).collect()
    }

    /// Starts waiting for final answers from unreachable nodes, on the connections that are in doubt.
    pub(in crate::core::coordinate) fn await_final_answers(&mut self, turn: &TurnState<'_>) {
        let Some(view) = &self.local.view else { return };
        let in_doubt = self.connections_in_doubt();
        let until_ms = turn.now.mono_ms + LAST_WORDS_MS;
        for (&ticket, pending) in &mut self.state.pending_requests {
            let route = pending.route();
            let origin = pending.origin;
            let Awaited::Forwarded { to, grace_until_ms, unflushed, .. } = &mut pending.awaited else { continue };
            if grace_until_ms.is_some() || view.alive.contains(to) {
                continue;
            }
            let is_in_doubt = in_doubt.contains(&(route.partition, self.state.pipelines.source_of(origin)));
            if unflushed.is_some() || is_in_doubt {
                *grace_until_ms = Some(until_ms);
                self.state.old_routes.entry(route).or_default().requests.push(OldRequest { ticket, origin, until_ms });
            }
        }
    }

    /// Retries the requests that a silent node has, and those that wait for a bad disk, if another owner can take them.
    pub(in crate::core::coordinate) fn retry_past_impaired(&mut self, turn: &mut TurnState<'_>) {
        let Some(view) = self.local.view.clone() else { return };
        let in_doubt = self.connections_in_doubt();
        let mut tickets = Vec::new();
        for (ticket, pending) in &self.state.pending_requests {
            let Awaited::Forwarded { to, kept, grace_until_ms: None, .. } = &pending.awaited else { continue };
            let is_stuck = match kept {
                Kept::WriteUntilExit(_) | Kept::Nothing => false,
                _ if view.is_silent(*to) => true,
                Kept::Read(read) => view.is_impaired(*to) && !self.is_overtaken(*ticket, read),
                Kept::RetryableWrite(write) if write.name.is_some() => view.is_impaired(*to),
                // A zone's only owner has no other node to acknowledge its writes.
                Kept::RetryableWrite(_) => view.is_impaired(*to) && !view.replicas_on(pending.route()).contains(*to),
            };
            let connection = (pending.partition, self.state.pipelines.source_of(pending.origin));
            if is_stuck && view.first_hop(pending.route()) != Some(*to) && !in_doubt.contains(&connection) {
                tickets.push(*ticket);
            }
        }
        for ticket in tickets {
            if let Some(pending) = self.state.pending_requests.remove(&ticket) {
                self.retry_or_fail(turn, ticket, pending);
            }
        }
    }

    /// Makes later requests wait for reads and writes that were forwarded along a route that has changed.
    pub(in crate::core::coordinate) fn await_old_routes(&mut self, turn: &TurnState<'_>, before: &View, view: &View) {
        for (ticket, pending) in &self.state.pending_requests {
            let Awaited::Forwarded { to, kept, .. } = &pending.awaited else { continue };
            let first = view.next_hop(pending.route());
            let is_old_route =
                first != before.next_hop(pending.route()) && first != Some(*to) && view.alive.contains(to);
            let has_no_order = matches!(kept, Kept::Read(request) if !matches!(request.operation, Operation::Read(_)));
            if is_old_route && !has_no_order {
                let request = OldRequest { ticket: *ticket, origin: pending.origin, until_ms: turn.now.mono_ms };
                self.state.old_routes.entry(pending.route()).or_default().requests.push(request);
            }
        }
    }

    /// Makes requests wait for the writes that this node has left to a later owner while it caught up.
    pub(in crate::core::coordinate) fn take_over(&mut self, view: &View, partition: PartitionId, now_ms: u64) {
        let later_owners = || view.replicas(partition).serving.iter().skip_while(|node| **node != view.me);
        for (ticket, pending) in
            self.state.pending_requests.iter().filter(|(_, pending)| pending.partition == partition)
        {
            if pending.awaited.forwarded_write_to().is_some_and(|to| later_owners().any(|node| *node == to)) {
                let old = self.state.old_routes.entry(pending.route()).or_default();
                old.requests.push(OldRequest { ticket: *ticket, origin: pending.origin, until_ms: now_ms });
                old.is_taking_over = true;
            }
        }
    }

    /// Returns whether a request must wait, because its coordinator is changing.
    #[inline]
    pub(in crate::core::coordinate) fn awaits_route(&self, view: &View, origin: Origin, request: &Request) -> bool {
        if !request.is_keyed() {
            return false;
        }
        let is_write = matches!(request.operation, Operation::Write(_));
        let old = self.state.old_routes.get(&request.route());
        if old.is_some_and(|old| old.is_taking_over) {
            return true;
        }
        // A conditional command also waits for the last writes of other connections. Without claims, every request does.
        let waits_for_all = || {
            !self.state.handovers.is_enabled || (is_write && self.retry_policy(origin, request) != RetryPolicy::IfGone)
        };
        let source = self.state.pipelines.source_of(origin);
        let is_of_connection = |old: &OldRequest| self.state.pipelines.source_of(old.origin) == source;
        let follows_old_request = old.is_some_and(|old| waits_for_all() || old.requests.iter().any(is_of_connection));
        let waits = follows_old_request || (is_write && self.awaits_verdict(view, origin, request));
        if !waits {
            return false;
        }
        // A sender keeps its own requests in order, unless this node passes them on.
        matches!(origin, Origin::Client(_))
            || self.local.role_of(self.local.me.node, request.partition) == Part::StandIn
    }

    /// Returns whether a write waits, because it is not known yet whether its coordinator has failed.
    #[inline]
    fn awaits_verdict(&self, view: &View, origin: Origin, request: &Request) -> bool {
        let route = request.route();
        if !view.conditions.overdue.is_empty() && view.next_hop(route).is_some_and(|to| view.is_overdue(to)) {
            return true;
        }
        if view.bypasses_silent_owner(route) {
            // A decision is safe beside a rival.
            return self.retry_policy(origin, request) != RetryPolicy::IfGone && !self.is_decision(request);
        }
        view.awaits_probes(route)
    }

    /// Returns whether a write that this node is to execute waits for the answer to a ping, which tells whether it was bypassed.
    #[inline]
    pub(in crate::core::coordinate) fn awaits_ping(&self, view: &View, origin: Origin, request: &Request) -> bool {
        let is_in_doubt = match origin {
            Origin::Node(from, ..) => view.is_overdue(from) || !view.alive.contains(&from),
            // A write that needs a peer's acknowledgement would wait anyway.
            Origin::Client(_) => {
                let majority = || view.replicas_on(request.route()).majority();
                view.may_be_cut_off() && request.quorum.need(majority()).max_count() > 1
            }
        };
        is_in_doubt && self.state.handovers.is_enabled
    }

    /// Returns whether a forwarded request waits because this node is returning, and has met its sender before any owner.
    #[inline]
    pub(in crate::core::coordinate) fn awaits_owners(&self, view: &View, next: &Unstarted, now_ms: u64) -> bool {
        let Origin::Node(.., partition) = next.caller.origin() else { return false };
        let mut others = view.replicas(partition).serving.iter().filter(|node| **node != view.me);
        if !self.state.handovers.is_enabled || others.any(|node| view.alive.contains(node)) {
            return false;
        }
        let resumed_at_ms = self.local.partitions.get(partition).and_then(|copy| copy.catch_up.resumed_at_ms);
        resumed_at_ms.max(self.state.handovers.bypassed_at_ms).is_some_and(|since_ms| now_ms < since_ms + SILENCE_MS)
    }

    /// Forgets the old routes whose requests are answered: in all partitions, or just in one.
    pub(in crate::core::coordinate) fn end_old_routes(&mut self, now_ms: u64, only: Option<PartitionId>) {
        let first = only.or(self.state.old_routes.keys().next().map(|route| route.partition));
        let last = only.or(self.state.old_routes.keys().next_back().map(|route| route.partition));
        let (Some(first), Some(last)) = (first, last) else { return };
        let routes = Route::from(first)..=Route { partition: last, locality: Locality::Zone };
        let ended = self.state.old_routes.extract_if(routes, |route, old| {
            let count = old.requests.len();
            old.requests.retain(|OldRequest { ticket, until_ms, .. }| {
                match self.state.pending_requests.get(ticket).map(|it| &it.awaited) {
                    // It times out at a tick, and its retry then goes first.
                    Some(Awaited::Forwarded { .. }) => true,
                    // It is now waiting for its quorum.
                    Some(_) => *until_ms > now_ms,
                    None => false,
                }
            });
            if old.requests.len() < count {
                self.state.pipelines.wake(route.partition);
            }
            old.requests.is_empty()
        });
        ended.for_each(drop);
    }
}

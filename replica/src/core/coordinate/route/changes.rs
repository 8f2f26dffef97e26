//! Keeps requests in order when their coordinator changes.
//!
//! A node that is shutting down still answers the requests forwarded to it before it said so. If one of them is a write
//! that cannot be retried, the partition's other forwarded requests wait for those answers too, and later ones wait
//! in their pipelines: the new coordinator may not know the write yet. A killed node sends nothing, so the wait ends after
//! [`LAST_WORDS_MS`], or earlier if everything can be retried (`retry.rs`). Likewise, when a new view changes the route
//! to a partition, requests wait until the reads and writes on the old route are answered.

use std::collections::BTreeSet;

use crate::core::coordinate::Awaited;
use crate::core::{Core, LAST_WORDS_MS, Origin, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Ticket;
use crate::operation::{Operation, Request};
use crate::quorum::{Locality, Part, Route};

/// The requests that are still in flight on the way that a route had before.
#[derive(Debug, Default)]
pub(in crate::core) struct OldRoute {
    /// Each with the time until which its quorum is awaited too.
    requests: Vec<(Ticket, u64)>,
    /// Whether this node has caught up and will coordinate, so that the requests of other nodes wait too.
    is_taking_over: bool,
}

impl Core {
    /// Returns the partitions in which a client's non-retryable write was forwarded to a node that is now unreachable.
    pub(in crate::core::coordinate) fn partitions_in_doubt(&self) -> BTreeSet<PartitionId> {
        let is_unreachable = |to: &NodeId| self.view.as_ref().is_some_and(|view| !view.alive.contains(to));
        let writes = self.pending_requests.values().filter(|pending| {
            let is_from_client = matches!(pending.origin, Origin::Client(_));
            is_from_client
                && matches!(&pending.awaited, Awaited::Forwarded { to, read: None, write: None, .. } if is_unreachable(to))
        });
        writes.map(|pending| pending.partition).collect()
    }

    /// Starts waiting for final answers from unreachable nodes, in partitions that have a non-retryable client write
    /// among those requests or are already waiting.
    pub(in crate::core::coordinate) fn await_final_answers(&mut self, turn: &TurnState<'_>) {
        let Some(view) = &self.view else { return };
        let mut partitions = self.partitions_in_doubt();
        partitions.extend(self.old_routes.keys().map(|route| route.partition));
        let until_ms = turn.now.mono_ms + LAST_WORDS_MS;
        for (ticket, pending) in
            self.pending_requests.iter_mut().filter(|(_, pending)| partitions.contains(&pending.partition))
        {
            let route = pending.route();
            if let Awaited::Forwarded { to, grace_until_ms: last_words_ms @ None, .. } = &mut pending.awaited
                && !view.alive.contains(to)
            {
                *last_words_ms = Some(until_ms);
                self.old_routes.entry(route).or_default().requests.push((*ticket, until_ms));
            }
        }
    }

    /// Makes later requests wait for reads and writes that were forwarded along a route that has changed.
    pub(in crate::core) fn await_old_routes(&mut self, turn: &TurnState<'_>, before: &View, view: &View) {
        for (ticket, pending) in &self.pending_requests {
            let Awaited::Forwarded { to, read, .. } = &pending.awaited else { continue };
            let first = view.next_hop(pending.route());
            let is_old_route =
                first != before.next_hop(pending.route()) && first != Some(*to) && view.alive.contains(to);
            if is_old_route && read.as_ref().is_none_or(|read| matches!(read.operation, Operation::Read(_))) {
                self.old_routes.entry(pending.route()).or_default().requests.push((*ticket, turn.now.mono_ms));
            }
        }
    }

    /// Makes requests wait for the writes that this node has left to a later owner while it caught up.
    pub(in crate::core) fn take_over(&mut self, view: &View, partition: PartitionId, now_ms: u64) {
        let later_owners = || view.replicas(partition).serving.iter().skip_while(|node| **node != view.me);
        for (ticket, pending) in self.pending_requests.iter().filter(|(_, pending)| pending.partition == partition) {
            if matches!(&pending.awaited, Awaited::Forwarded { to, read: None, .. } if later_owners().any(|node| node == to))
            {
                let old = self.old_routes.entry(pending.route()).or_default();
                old.requests.push((*ticket, now_ms));
                old.is_taking_over = true;
            }
        }
    }

    /// Returns whether a request must wait, because its coordinator is changing.
    #[inline]
    pub(in crate::core::coordinate) fn awaits_route(&self, view: &View, origin: Origin, request: &Request) -> bool {
        let old = self.old_routes.get(&request.route());
        let waits = match request.operation {
            Operation::Write(_) => old.is_some() || view.awaits_probes(request.route()),
            Operation::Read(_) => old.is_some(),
            _ => false,
        };
        // A sender keeps its own requests in order, unless this node passes them on.
        waits
            && (matches!(origin, Origin::Client(_))
                || self.role_of(self.me.node, request.partition) == Part::StandIn
                || old.is_some_and(|old| old.is_taking_over))
    }

    /// Forgets the old routes whose requests are answered: in all partitions, or just in one.
    pub(in crate::core) fn end_old_routes(&mut self, now_ms: u64, only: Option<PartitionId>) {
        let first = only.or(self.old_routes.keys().next().map(|route| route.partition));
        let last = only.or(self.old_routes.keys().next_back().map(|route| route.partition));
        let (Some(first), Some(last)) = (first, last) else { return };
        let routes = Route::from(first)..=Route { partition: last, locality: Locality::Zone };
        let ended = self.old_routes.extract_if(routes, |_, old| {
            old.requests.retain(|(ticket, until_ms)| match self.pending_requests.get(ticket).map(|it| &it.awaited) {
                // It times out at a tick, and its retry then goes first.
                Some(Awaited::Forwarded { .. }) => true,
                // It is now waiting for its quorum.
                Some(_) => *until_ms > now_ms,
                None => false,
            });
            old.requests.is_empty()
        });
        for (route, _) in ended {
            self.pipelines.wake(route.partition);
        }
    }
}

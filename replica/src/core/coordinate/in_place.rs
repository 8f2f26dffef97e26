//! Keeps pipelined commands in order when a read bypasses a slow coordinator, or the coordinator changes.
//!
//! The node that received a read may execute it in place of a slow coordinator, but not ahead of writes that it
//! forwarded earlier. Later commands wait here until that read is answered, or the owners it asks could return a later
//! write.
//!
//! A node that is shutting down still answers the requests forwarded to it before it said so. If one of them is a write
//! that cannot be retried, the partition's other forwarded requests wait for those answers too, and later ones wait
//! here: the new coordinator may not know the write yet. A killed node sends nothing, so the wait ends after
//! [`LAST_WORDS_MS`], or earlier if everything can be retried (`retry.rs`). Likewise, when a new view changes the route
//! to a partition, requests wait until the reads and writes on the old route are answered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use crate::core::coordinate::route::with_time_left;
use crate::core::coordinate::{Awaited, PendingRequest, QueuedRequest};
use crate::core::{Core, LAST_WORDS_MS, Origin, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Ticket;
use crate::operation::{Operation, Request};
use crate::quorum::{Locality, Part, Route};

/// The most pending requests that are searched for a forwarded write.
const MAX_PENDING_SEARCHED: usize = 512;

/// The reads on a route that wait for other owners, and the requests queued behind them.
#[derive(Debug, Default)]
pub(in crate::core) struct OrderingQueue {
    /// The correlation ids of the reads that this node coordinates in place of a slow owner.
    reads_in_flight: Vec<Ticket>,
    /// Requests forwarded to a previous or unreachable coordinator that may still answer, and until when to wait.
    old_route_requests: Vec<(Ticket, u64)>,
    queued_requests: Vec<QueuedRequest>,
    /// Whether this node has caught up and will coordinate, so that the requests of other nodes wait too.
    is_taking_over: bool,
}

impl Core {
    /// Returns whether this node is an owner with a readable copy of the partition.
    pub(super) fn is_readable_owner(&self, partition: PartitionId) -> bool {
        self.role_of(self.me.node, partition) == Part::Owner && self.can_be_read(partition)
    }

    /// Returns whether this node can read in place of a slow coordinator. An owner uses its own copy, unless it is still
    /// catching up after an absence, or a delta waits there, which may be that of its client's last write. Any other
    /// node asks another owner.
    pub(super) fn can_replace(&self, coordinator: NodeId, route: Route) -> bool {
        match self.partitions.get(route.partition).filter(|local| local.cluster.is_replica) {
            Some(local) => {
                self.is_readable_owner(route.partition) && !local.catch_up.may_be_stale && !local.has_waiting()
            }
            None => self.other_owner(coordinator, route).is_some(),
        }
    }

    /// Returns the first reachable owner other than the coordinator, slow ones last.
    fn other_owner(&self, coordinator: NodeId, route: Route) -> Option<NodeId> {
        let view = self.view.as_ref()?;
        let others = view.replicas_on(route).serving.iter().filter(|it| **it != coordinator && view.alive.contains(it));
        others.min_by_key(|node| self.hedges.is_slow(**node)).copied()
    }

    /// Returns whether this node executes a read itself because the coordinator is slow.
    pub(super) fn should_bypass(&self, coordinator: NodeId, request: &Request) -> bool {
        matches!(request.operation, Operation::Read(_))
            && self.hedges.is_slow(coordinator)
            && self.can_replace(coordinator, request.route())
            && !self.must_park(request)
            && !self.has_forwarded_write(request.partition)
    }

    /// Returns whether a forwarded write to the partition has produced neither an answer nor a delta yet.
    fn has_forwarded_write(&self, partition: PartitionId) -> bool {
        let is_forwarded_write = |pending: &PendingRequest| {
            pending.partition == partition && matches!(pending.awaited, Awaited::Forwarded { read: None, .. })
        };
        // With too many to search, assume that there is one.
        self.pending_requests.len() > MAX_PENDING_SEARCHED
            || self.pending_requests.values().any(is_forwarded_write)
            || self.may_have_queued_write(partition)
    }

    fn may_have_queued_write(&self, partition: PartitionId) -> bool {
        let number = usize::from(partition.number());
        self.last_write_forwarded[number] > self.last_write_executed[number]
            && self.queue.has_forwarded_write(partition)
    }

    pub(super) fn read_in_place_of(
        &mut self,
        turn: &mut TurnState<'_>,
        coordinator: NodeId,
        origin: Origin,
        request: Request,
    ) {
        let route = request.route();
        let ticket = Ticket(self.next_ticket + 1);
        match self.other_owner(coordinator, route).filter(|_| !self.is_replica(route.partition)) {
            Some(owner) => _ = self.forward(turn, origin, owner, request),
            None => self.coordinate(turn, origin, request, None),
        }
        if self.pending_requests.contains_key(&ticket) {
            self.ordering_queues.entry(route).or_default().reads_in_flight.push(ticket);
        }
    }

    /// Executes a forwarded read locally, if that preserves the order of commands.
    pub(super) fn take_over_read(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        let Some(PendingRequest { partition, awaited: Awaited::Forwarded { to, read: Some(request), .. }, .. }) =
            self.pending_requests.get(&ticket)
        else {
            return;
        };
        let (to, partition) = (*to, *partition);
        // The read must not see a later write either.
        let is_last = self.last_write_forwarded[usize::from(partition.number())] < ticket;
        let can_take_over = is_last
            && self.can_replace(to, request.route())
            && !self.must_park(request)
            && !self.has_forwarded_write(partition);
        self.hedges.mark_slow(to);
        if can_take_over
            && let Some(PendingRequest {
                origin,
                deadline_ms,
                awaited: Awaited::Forwarded { read: Some(request), .. },
                ..
            }) = self.pending_requests.remove(&ticket)
        {
            let request = with_time_left(turn, *request, deadline_ms);
            self.read_in_place_of(turn, to, origin, request);
        }
    }

    /// Returns the partitions in which a client's non-retryable write was forwarded to a node that is now unreachable.
    pub(super) fn partitions_in_doubt(&self) -> BTreeSet<PartitionId> {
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
    pub(super) fn await_final_answers(&mut self, turn: &TurnState<'_>) {
        let Some(view) = &self.view else { return };
        let awaited = self.ordering_queues.iter().filter(|(_, queue)| !queue.old_route_requests.is_empty());
        let mut partitions = self.partitions_in_doubt();
        partitions.extend(awaited.map(|(route, _)| route.partition));
        let until_ms = turn.now.mono_ms + LAST_WORDS_MS;
        for (ticket, pending) in
            self.pending_requests.iter_mut().filter(|(_, pending)| partitions.contains(&pending.partition))
        {
            let route = pending.route();
            if let Awaited::Forwarded { to, grace_until_ms: last_words_ms @ None, .. } = &mut pending.awaited
                && !view.alive.contains(to)
            {
                *last_words_ms = Some(until_ms);
                self.ordering_queues.entry(route).or_default().old_route_requests.push((*ticket, until_ms));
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
                self.ordering_queues
                    .entry(pending.route())
                    .or_default()
                    .old_route_requests
                    .push((*ticket, turn.now.mono_ms));
            }
        }
    }

    /// Makes requests wait for the writes that this node has left to a later owner while it caught up.
    pub(in crate::core) fn take_over(&mut self, view: &View, partition: PartitionId, now_ms: u64) {
        let later_owners = || view.replicas(partition).serving.iter().skip_while(|node| **node != view.me);
        for (ticket, pending) in self.pending_requests.iter().filter(|(_, pending)| pending.partition == partition) {
            if matches!(&pending.awaited, Awaited::Forwarded { to, read: None, .. } if later_owners().any(|node| node == to))
            {
                let queue = self.ordering_queues.entry(pending.route()).or_default();
                queue.old_route_requests.push((*ticket, now_ms));
                queue.is_taking_over = true;
            }
        }
    }

    pub(super) fn is_taking_over(&self, route: Route) -> bool {
        self.ordering_queues.get(&route).is_some_and(|queue| queue.is_taking_over)
    }

    /// Puts earlier requests at the front of their queues.
    pub(super) fn queue_in_front(&mut self, earlier: BTreeMap<Route, Vec<QueuedRequest>>) {
        for (route, earlier) in earlier {
            self.ordering_queues.entry(route).or_default().queued_requests.splice(0..0, earlier);
        }
    }

    /// Queues a request that earlier reads must not see, or that follows a queued one. Otherwise returns it.
    pub(super) fn queue_or_admit(&mut self, turn: &TurnState<'_>, origin: Origin, request: Request) -> Option<Request> {
        let deadline_ms = turn.now.mono_ms.saturating_add(self.timeout_ms(&request));
        if self.view.as_ref().is_some_and(|view| view.awaits_probes(request.route())) {
            self.ordering_queues.entry(request.route()).or_default();
        }
        let Some(queue) = self.ordering_queues.get_mut(&request.route()) else { return Some(request) };
        let waits = match request.operation {
            Operation::Write(_) => true,
            Operation::Read(_) => !queue.queued_requests.is_empty() || !queue.old_route_requests.is_empty(),
            _ => false,
        };
        if !waits {
            return Some(request);
        }
        queue.queued_requests.push(QueuedRequest { origin, request, deadline_ms });
        None
    }

    /// Dispatches queued requests whose predecessors are answered, and fails those that have timed out: in all
    /// partitions, or just in one.
    pub(in crate::core) fn dispatch_queued(&mut self, turn: &mut TurnState<'_>, only: Option<PartitionId>) {
        let mut ready = Vec::new();
        let mut timed_out = Vec::new();
        let now_ms = turn.now.mono_ms;
        let routes_of =
            |partition| (Included(Route::from(partition)), Included(Route { partition, locality: Locality::Zone }));
        let drained =
            self.ordering_queues.extract_if(only.map_or((Unbounded, Unbounded), routes_of), |route, queue| {
                timed_out.extend(queue.queued_requests.extract_if(.., |parked| parked.deadline_ms <= now_ms));
                queue.reads_in_flight.retain(|ticket| self.pending_requests.contains_key(ticket));
                queue.old_route_requests.retain(|(ticket, until_ms)| {
                    match self.pending_requests.get(ticket).map(|pending| &pending.awaited) {
                        // It times out at a tick, and its retry then goes first.
                        Some(Awaited::Forwarded { .. }) => true,
                        // It is now waiting for its quorum.
                        Some(_) => *until_ms > now_ms,
                        None => false,
                    }
                });
                let is_drained = queue.reads_in_flight.is_empty()
                    && queue.old_route_requests.is_empty()
                    && !self.view.as_ref().is_some_and(|view| view.awaits_probes(*route));
                if is_drained {
                    ready.append(&mut queue.queued_requests);
                }
                is_drained
            });
        drained.for_each(drop);
        for QueuedRequest { origin, request, .. } in timed_out {
            let need = request.quorum.need(1);
            turn.out.push(origin.fail(self.no_quorum(request.partition, need, Vec::new(), false)));
        }
        for parked in ready {
            self.dispatch(turn, parked);
        }
    }
}

//! Routing: executes a request on this node, or forwards it to another.

use crate::core::coordinate::read::reads_any_key;
use crate::core::coordinate::{Awaited, ForwarderRole, PendingRequest, Task};
use crate::core::{Action, Core, Event, Origin, RequestId, RetryPolicy, TICK_MS, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::layout::detours::Detour;
use crate::message::{Message, Ticket};
use crate::operation::{Answer, Failure, Operation, Request};
use crate::quorum::{Locality, Part, QuorumCounts, Route};

/// Returns how much longer the forwarding node waits than the coordinator.
pub(super) fn slack_ms(timeout_ms: u64) -> u64 {
    (timeout_ms / 4).max(2 * TICK_MS)
}

/// Reduces a forwarded request's timeout to its remaining time, for a retry.
pub(super) fn with_time_left(turn: &TurnState<'_>, request: Request, deadline_ms: u64) -> Request {
    let timeout_ms = request.timeout_ms.map(|timeout_ms| {
        let left_ms = deadline_ms.saturating_sub(turn.now.mono_ms + slack_ms(timeout_ms.into()));
        u32::try_from(left_ms).unwrap_or(u32::MAX)
    });
    Request { timeout_ms, ..request }
}

impl Core {
    pub(in crate::core) fn on_client(&mut self, turn: &mut TurnState<'_>, id: RequestId, mut request: Request) {
        self.normalize_locality(&mut request);
        if self.jobs.is_busy(request.partition) {
            return self.jobs.queue_event(request.partition, Event::Client(id, request), turn.now);
        }
        let origin = Origin::Client(id);
        let Some(view) = self.view.clone() else {
            return turn.out.push(origin.fail(Failure::NotAnOwner));
        };
        let Some(request) = self.queue_or_admit(turn, origin, request) else { return };
        let route @ Route { partition, locality } = request.route();
        if matches!(request.operation, Operation::Entropy) {
            return turn.out.push(origin.answer(Answer::Entropy(self.entropy(partition))));
        }
        let serves = view.replicas(partition).serving.contains(&self.me.node);
        // Reads go where writes go, so that a client's pipelined commands on one key take effect in their order.
        let is_keyed = matches!(request.operation, Operation::Write(_) | Operation::Read(_));
        if is_keyed && let Some(Detour::Through(peer, _)) = view.detour(route) {
            self.forward_as(turn, origin, *peer, request, true);
            return;
        }
        let coordinator = if is_keyed { view.first_hop(route) } else { view.coordinator_for(partition, locality) };
        let substitute =
            coordinator.filter(|to| *to == self.me.node).and_then(|_| self.substitute_coordinator(&request));
        match substitute.or(coordinator) {
            Some(to) if self.should_bypass(to, &request) => self.read_in_place_of(turn, to, origin, request),
            Some(to) if to == self.me.node && (is_keyed || self.can_be_read(route.partition)) => {
                self.coordinate(turn, origin, request, None);
            }
            // The coordinator knows every acknowledged write; this owner may receive one a moment later.
            Some(_) if !is_keyed && request.quorum.nodes == Some(1) && serves && self.can_be_read(route.partition) => {
                self.coordinate(turn, origin, request, None);
            }
            // A node with a partial copy must not answer a request about the whole partition.
            Some(to) if to == self.me.node => {
                let others = view.replicas(partition).serving.iter().filter(|node| **node != to);
                match others.copied().find(|node| view.alive.contains(node)) {
                    Some(other) => {
                        self.forward(turn, origin, other, request);
                    }
                    None => turn.out.push(origin.fail(Failure::NotAnOwner)),
                }
            }
            Some(to) => {
                let may_be_hedged = matches!(request.operation, Operation::Read(_)) && self.can_replace(to, route);
                let ticket = self.forward(turn, origin, to, request);
                if may_be_hedged {
                    self.hedges.start(ticket, turn.now.mono_ms);
                }
            }
            None => {
                let replicas = view.replicas(partition);
                let needed = replicas.majority();
                let silent = replicas.serving.clone();
                let answered = Vec::new();
                turn.out.push(origin.fail(Failure::NoQuorum { needed, answered, silent, may_take_effect: false }));
            }
        }
    }

    /// Forwards a request to the coordinator that its sender cannot reach.
    pub(in crate::core) fn on_detour(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        ticket: Ticket,
        request: Request,
    ) {
        match self.view.as_ref().and_then(|view| view.first_hop(request.route())) {
            Some(to) if to != self.me.node => {
                _ = self.forward(turn, Origin::Node(from, ticket, request.partition), to, request)
            }
            _ => self.on_forward(turn, from, ticket, request, None),
        }
    }

    /// Handles a forwarded request. An owner coordinates or refuses it, and forwards it again only to a node that knows
    /// more of the partition. A stand-in coordinates if no owner is reachable. Any other node relays the request to the
    /// node that it would ask itself.
    pub(in crate::core) fn on_forward(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        ticket: Ticket,
        mut request: Request,
        share: Option<ForwarderRole>,
    ) {
        self.normalize_locality(&mut request);
        if self.jobs.is_busy(request.partition) {
            return self.jobs.queue_event(
                request.partition,
                Event::Peer(from, Message::Forward(ticket, request)),
                turn.now,
            );
        }
        let origin = Origin::Node(from, ticket, request.partition);
        let route @ Route { partition, .. } = request.route();
        let is_keyed = matches!(request.operation, Operation::Write(_) | Operation::Read(_));
        // Relayed requests are kept in order like those of local clients.
        let is_relay = self.role_of(self.me.node, partition) == Part::StandIn;
        let request = if is_relay || self.is_taking_over(route) {
            self.queue_or_admit(turn, origin, request)
        } else {
            Some(request)
        };
        let Some(request) = request else { return };
        let coordinates = self.view.as_ref().is_some_and(|view| {
            view.replicas(partition).serving.contains(&self.me.node)
                || (is_keyed
                    && view.coordinator(partition).is_none()
                    && view.stand_ins(partition).contains(&self.me.node))
        });
        let next_hop = || self.view.as_ref()?.first_hop(route).filter(|to| ![from, self.me.node].contains(to));
        let relays = is_keyed && !coordinates && self.timeout_ms(&request) > 0;
        let skipped = self.skipped_owner(route, from).filter(|_| is_keyed && self.timeout_ms(&request) > 0);
        if let Some(to) = skipped.or_else(|| self.substitute_coordinator(&request)).or_else(|| relays.then(next_hop)?) {
            // The shrinking timeout ends a loop between two nodes that rank the owners differently.
            let timeout_ms = u32::try_from(self.timeout_ms(&request) * 3 / 4).ok();
            self.forward(turn, origin, to, Request { timeout_ms, ..request });
        // A node with a partial copy must not answer a request about the whole partition.
        } else if coordinates && (is_keyed || self.can_be_read(route.partition)) {
            self.coordinate(turn, origin, request, share.map(|share| (from, share)));
        } else {
            turn.out.push(origin.fail(Failure::NotAnOwner));
        }
    }

    /// Returns a reachable owner that ranks between the sender and this node, where the sender is the coordinator. One that has just
    /// started meets the owners one by one, and would otherwise have two deputies.
    pub(super) fn skipped_owner(&self, route: Route, from: NodeId) -> Option<NodeId> {
        let view = self.view.as_ref()?;
        let mut reachable = view.replicas_on(route).serving.iter().copied().filter(|node| view.alive.contains(node));
        reachable.next().filter(|first| *first == from)?;
        reachable.next().filter(|_| reachable.any(|node| node == self.me.node))
    }

    /// In a cluster of one zone, the two localities are the same.
    fn normalize_locality(&self, request: &mut Request) {
        if request.quorum.locality != Locality::Cluster && !self.view.as_ref().is_some_and(|view| view.has_zones()) {
            request.quorum.locality = Locality::Cluster;
        }
    }

    /// Returns the node that coordinates while this one is catching up or leaving: the next reachable owner. The last owner
    /// coordinates regardless. After an absence reads go there too, to stay behind the writes. A full stand-in sends
    /// everything to the next stand-in, so that a small write cannot overtake a refused one.
    fn substitute_coordinator(&self, request: &Request) -> Option<NodeId> {
        let local = self.partitions.get(request.partition);
        let route = request.route();
        // In an isolated zone all owners count as absent until the netsplit heals. Only a resumed one is stale.
        let is_cut_off =
            |view: &View| route.locality != Locality::Cluster && !view.has_majority(route.partition, Locality::Cluster);
        let was_away = self.is_leaving
            || local.is_some_and(|local| {
                local.catch_up.may_be_stale
                    && (local.catch_up.resumed_at_ms.is_some() || !self.view.as_deref().is_some_and(is_cut_off))
            });
        let is_current = match request.operation {
            Operation::Read(_) if route.locality == Locality::Cluster => !was_away,
            Operation::Write(_) | Operation::Read(_) => !was_away && self.can_be_read(route.partition),
            _ => true,
        };
        match request.operation {
            _ if self.timeout_ms(request) == 0 => None,
            Operation::Write(_) | Operation::Read(_)
                if self.partitions_without_hint_room.contains(&request.partition) =>
            {
                self.next_stand_in(request.partition)
            }
            _ if is_current => None,
            _ if self.can_be_read(route.partition) => self.next_owner(route, self.me.node),
            _ => self.next_owner_anywhere(route, self.me.node),
        }
    }

    /// Returns the first reachable owner past `after` in the preference list, other than this node. It may be the
    /// sender of the request: that way a single node writes, whichever node is asked.
    fn next_owner(&self, route: Route, after: NodeId) -> Option<NodeId> {
        let view = self.view.as_ref()?;
        let is_eligible = |node: &&NodeId| **node != self.me.node && view.alive.contains(node);
        view.replicas_on(route).serving.iter().skip_while(|node| **node != after).skip(1).find(is_eligible).copied()
    }

    /// As [`Core::next_owner`]. After the last owner of a zone comes the first reachable one of another.
    fn next_owner_anywhere(&self, route: Route, after: NodeId) -> Option<NodeId> {
        let view = self.view.as_ref()?;
        let is_elsewhere = |node: &&NodeId| view.alive.contains(node) && !view.replicas_on(route).contains(**node);
        let mut owners =
            view.replicas(route.partition).serving.iter().filter(|_| view.replicas_on(route).contains(after));
        self.next_owner(route, after).or_else(|| owners.find(is_elsewhere).copied())
    }

    pub(super) fn forward(&mut self, turn: &mut TurnState<'_>, origin: Origin, to: NodeId, request: Request) -> Ticket {
        self.forward_as(turn, origin, to, request, false)
    }

    /// On a detour this node takes no part in the quorum, as it has no link to the coordinator.
    fn forward_as(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        to: NodeId,
        mut request: Request,
        is_detour: bool,
    ) -> Ticket {
        // The coordinator times out first and names the silent nodes, unless this node counts the acknowledgements.
        let timeout_ms = self.timeout_ms(&request);
        request.timeout_ms = u32::try_from(timeout_ms).ok();
        let is_read = !matches!(request.operation, Operation::Write(_));
        let awaited = self.await_forwarded(origin, to, &request);
        let timeout_ms = timeout_ms.saturating_add(slack_ms(timeout_ms));
        let partition = request.partition;
        let counted = if is_read || is_detour { None } else { self.forwarder_quorum(&request) };
        let need = counted.unwrap_or(QuorumCounts { locality: request.quorum.locality, ..QuorumCounts::ANY_NODE });
        let placement_digest = self.view.as_ref().map_or(0, |view| view.placement);
        let has_session = false;
        let exposure = request.tells;
        let forwarder = None;
        let task = Task {
            origin,
            partition,
            required_quorum: need,
            timeout_ms,
            has_session,
            compares_states: false,
            is_in_term: false,
            exposure,
            forwarder,
            placement_digest,
        };
        let ticket = self.new_ticket();
        if !is_read {
            self.last_write_forwarded[usize::from(partition.number())] = ticket;
        }
        let own = if is_detour { None } else { self.own_digest(turn, &request) };
        // The reply will be about as large.
        let reservation = own.map(|(_, bytes)| self.read_budget.reserve(bytes));
        self.pending_requests.insert(ticket, PendingRequest { reservation, ..task.into_pending(turn, awaited) });
        let message = match own {
            Some((digest, _)) => Message::ForwardRead(ticket, request, digest),
            None if is_detour => Message::Detour(ticket, request),
            None if counted.is_some() => Message::ForwardWrite(ticket, request),
            None => Message::Forward(ticket, request),
        };
        self.bundles.send_before(partition, turn.out);
        turn.out.push(Action::Send(to, message));
        ticket
    }

    /// Returns the state of a request that is forwarded, with a copy of it if it may be retried.
    pub(super) fn await_forwarded(&self, origin: Origin, to: NodeId, request: &Request) -> Awaited {
        let copy = || Some(Box::new(request.clone()));
        let read = if matches!(request.operation, Operation::Write(_)) { None } else { copy() };
        let (write, retry_on_exit) = match self.retry_policy(origin, request) {
            RetryPolicy::Never => (None, None),
            RetryPolicy::IfEnded => (None, copy()),
            RetryPolicy::IfGone => (copy(), None),
        };
        Awaited::Forwarded { to, read, write, retry_on_exit, grace_until_ms: None, local_result: None }
    }

    /// Returns the digest and size of the local result of a read, if this node counts towards the quorum.
    fn own_digest(&mut self, turn: &mut TurnState<'_>, request: &Request) -> Option<(u64, usize)> {
        let Operation::Read(read) = &request.operation else { return None };
        let partition = request.partition;
        let owns = self.role_of(self.me.node, partition) == Part::Owner;
        let counts = owns && self.can_be_read_now(partition) && self.unflushed_batch_of(partition).is_none();
        if !counts || reads_any_key(&request.key, read) {
            return None;
        }
        self.transact_or_warn(turn, partition, |p, txn| p.digest_and_size(txn, &request.key, read))
    }

    pub(in crate::core) fn on_forwarded(
        &mut self,
        turn: &mut TurnState<'_>,
        by: NodeId,
        ticket: Ticket,
        answer: Answer,
    ) {
        self.promote(turn, ticket);
        let Some(pending) = self.pending_requests.remove(&ticket) else { return };
        if matches!(answer, Answer::Written(_)) {
            self.record_executed(pending.partition, ticket);
        }
        let next = match &pending.awaited {
            Awaited::Forwarded { to, read: Some(_), .. } if matches!(answer, Answer::Failed(Failure::NotAnOwner)) => {
                self.next_owner_anywhere(pending.route(), *to)
            }
            _ => None,
        };
        match (next, pending.awaited) {
            (Some(next), Awaited::Forwarded { read: Some(request), .. }) => {
                let request = with_time_left(turn, *request, pending.deadline_ms);
                self.forward(turn, pending.origin, next, request);
            }
            _ => turn.out.push(pending.origin.relay(by, answer.restore_from_wire(by))),
        }
    }

    /// Handles a request that failed locally and changed nothing. Forwards it to the next owner if a record or this
    /// copy is unreadable, or to the next stand-in if this one is full.
    pub(super) fn fail_or_forward(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        request: Request,
        failure: Failure,
    ) {
        let partition = request.partition;
        // A local client's request may also go to an owner earlier in the preference list.
        let earlier_owner = || {
            let view = self.view.as_ref().filter(|_| matches!(origin, Origin::Client(_)))?;
            view.coordinator(partition).filter(|node| *node != self.me.node)
        };
        let next = match failure {
            Failure::NotAnOwner | Failure::NoQuorum { .. } if self.can_be_read(partition) => None,
            Failure::Store(_) | Failure::NotAnOwner | Failure::NoQuorum { .. } => {
                self.next_owner_anywhere(request.route(), self.me.node).or_else(earlier_owner)
            }
            Failure::StandInFull { .. } => {
                self.partitions_without_hint_room.insert(partition);
                self.substitute_coordinator(&request)
            }
            _ => None,
        };
        let Some(next) = next else { return turn.out.push(origin.fail(failure)) };
        if matches!(failure, Failure::Store(_)) {
            // The scrub finds the damage and starts its repair.
            self.start_scrub();
        }
        self.forward(turn, origin, next, request);
    }

    /// Returns the stand-in after this node.
    fn next_stand_in(&self, partition: PartitionId) -> Option<NodeId> {
        self.view.as_ref()?.stand_ins(partition).into_iter().skip_while(|node| *node != self.me.node).nth(1)
    }
}

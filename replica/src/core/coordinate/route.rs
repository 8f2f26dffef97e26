//! Routing: executes a request on this node, or forwards it to another.
//!
//! The coordinator of a partition is its first reachable owner. A request arrives from a client at [`Core::on_client`],
//! or from another node at [`Core::on_forward`]. This module chooses its next node, and [`forward`] sends it there.

mod forward;

use crate::core::coordinate::ForwarderRole;
use crate::core::coordinate::route::forward::Hop;
use crate::core::{Core, Event, Origin, RequestId, TICK_MS, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::layout::detours::Detour;
use crate::message::{Message, Ticket};
use crate::operation::{Answer, Failure, Operation, Request};
use crate::quorum::{Locality, Part, Route};

/// Returns how much longer the forwarding node waits than the coordinator.
pub(super) fn slack_ms(timeout_ms: u64) -> u64 {
    (timeout_ms / 4).max(2 * TICK_MS)
}

/// Reduces a forwarded request's timeout to its remaining time, for a retry.
pub(super) fn with_time_left(turn: &TurnState<'_>, mut request: Request, deadline_ms: u64) -> Request {
    if let Some(timeout_ms) = request.timeout_ms {
        let left_ms = deadline_ms.saturating_sub(turn.now.mono_ms + slack_ms(timeout_ms.into()));
        request.timeout_ms = Some(u32::try_from(left_ms).unwrap_or(u32::MAX));
    }
    request
}

/// Returns whether a request reads or writes keys, and so needs a quorum.
fn is_keyed(request: &Request) -> bool {
    matches!(request.operation, Operation::Write(_) | Operation::Read(_))
}

impl Core {
    /// Handles a request of one of this node's clients.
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
        let route = request.route();
        let partition = route.partition;
        if matches!(request.operation, Operation::Entropy) {
            return turn.out.push(origin.answer(Answer::Entropy(self.entropy(partition))));
        }
        if !is_keyed(&request) {
            return self.route_unkeyed(turn, &view, origin, request);
        }

        // Reads go where writes go, so that a client's pipelined commands on one key take effect in their order.
        if let Some(Detour::Through(peer, _)) = view.detour(route) {
            self.forward_as(turn, origin, *peer, request, Hop::Detour);
            return;
        }
        let Some(mut to) = view.first_hop(route) else {
            return turn.out.push(origin.fail(no_coordinator(&view, partition)));
        };
        if to == self.me.node
            && let Some(substitute) = self.substitute_coordinator(&request)
        {
            to = substitute;
        }
        if self.should_bypass(to, &request) {
            self.read_in_place_of(turn, to, origin, request);
        } else if to == self.me.node {
            self.coordinate(turn, origin, request, None);
        } else {
            let may_be_hedged = matches!(request.operation, Operation::Read(_)) && self.can_replace(to, route);
            let ticket = self.forward(turn, origin, to, request);
            if may_be_hedged {
                self.hedges.start(ticket, turn.now.mono_ms);
            }
        }
    }

    /// Routes a client's request that is neither a read nor a write, such as a scan.
    fn route_unkeyed(&mut self, turn: &mut TurnState<'_>, view: &View, origin: Origin, request: Request) {
        let Route { partition, locality } = request.route();
        let me = self.me.node;
        let Some(coordinator) = view.coordinator_for(partition, locality) else {
            return turn.out.push(origin.fail(no_coordinator(view, partition)));
        };
        let owners = &view.replicas(partition).serving;
        // The coordinator knows every acknowledged write. Another owner may receive one a moment later, so it answers
        // only if the client has asked for a quorum of one.
        let may_answer = coordinator == me || (request.quorum.nodes == Some(1) && owners.contains(&me));
        // A node with a partial copy must not answer a request about the whole partition.
        if may_answer && self.can_be_read(partition) {
            self.coordinate(turn, origin, request, None);
        } else if coordinator != me {
            self.forward(turn, origin, coordinator, request);
        } else if let Some(&other) = owners.iter().find(|node| **node != me && view.alive.contains(node)) {
            self.forward(turn, origin, other, request);
        } else {
            turn.out.push(origin.fail(Failure::NotAnOwner));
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
        if let Some(view) = &self.view
            && let Some(to) = view.first_hop(request.route())
            && to != self.me.node
        {
            self.forward(turn, Origin::Node(from, ticket, request.partition), to, request);
        } else {
            self.on_forward(turn, from, ticket, request, None);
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
        role: Option<ForwarderRole>,
    ) {
        self.normalize_locality(&mut request);
        let partition = request.partition;
        if self.jobs.is_busy(partition) {
            return self.jobs.queue_event(partition, Event::Peer(from, Message::Forward(ticket, request)), turn.now);
        }
        let origin = Origin::Node(from, ticket, partition);
        let route = request.route();
        // Relayed requests are kept in order like those of local clients.
        let is_relay = self.role_of(self.me.node, partition) == Part::StandIn;
        if is_relay || self.is_taking_over(route) {
            let Some(admitted) = self.queue_or_admit(turn, origin, request) else { return };
            request = admitted;
        }

        let coordinates = self.may_coordinate(&request);
        if is_keyed(&request) && self.timeout_ms(&request) > 0 {
            let mut next = self.skipped_owner(route, from);
            if next.is_none() {
                next = self.substitute_coordinator(&request);
            }
            if next.is_none() && !coordinates {
                next = self.relay_target(route, from);
            }
            if let Some(to) = next {
                // The shrinking timeout ends a loop between two nodes that rank the owners differently.
                request.timeout_ms = u32::try_from(self.timeout_ms(&request) * 3 / 4).ok();
                self.forward(turn, origin, to, request);
                return;
            }
        }
        // A node with a partial copy must not answer a request about the whole partition.
        if coordinates && (is_keyed(&request) || self.can_be_read(partition)) {
            self.coordinate(turn, origin, request, role.map(|role| (from, role)));
        } else {
            turn.out.push(origin.fail(Failure::NotAnOwner));
        }
    }

    /// Returns whether this node is an owner, or a stand-in for a read or write that can reach no owner.
    fn may_coordinate(&self, request: &Request) -> bool {
        let Some(view) = &self.view else { return false };
        let partition = request.partition;
        if view.replicas(partition).serving.contains(&self.me.node) {
            return true;
        }
        is_keyed(request) && view.coordinator(partition).is_none() && view.stand_ins(partition).contains(&self.me.node)
    }

    /// Returns the node that this one would ask itself, unless that is the sender or this node.
    fn relay_target(&self, route: Route, from: NodeId) -> Option<NodeId> {
        let to = self.view.as_ref()?.first_hop(route)?;
        if to == from || to == self.me.node { None } else { Some(to) }
    }

    /// Returns a reachable owner that ranks between the sender and this node, where the sender is the coordinator. One that has just
    /// started meets the owners one by one, and would otherwise have two deputies.
    pub(super) fn skipped_owner(&self, route: Route, from: NodeId) -> Option<NodeId> {
        let view = self.view.as_ref()?;
        let mut reachable = view.replicas_on(route).serving.iter().copied().filter(|node| view.alive.contains(node));
        let first = reachable.next()?;
        if first != from {
            return None;
        }
        let second = reachable.next()?;
        let ranks_later = reachable.any(|node| node == self.me.node);
        if ranks_later { Some(second) } else { None }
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
        if !is_keyed(request) || self.timeout_ms(request) == 0 {
            return None;
        }
        let route = request.route();
        if self.partitions_without_hint_room.contains(&route.partition) {
            return self.next_stand_in(route.partition);
        }
        if !self.is_leaving && !self.was_away_from(route) {
            // A read can leave this copy out and merge those of the other owners.
            let is_cluster_read =
                matches!(request.operation, Operation::Read(_)) && route.locality == Locality::Cluster;
            if is_cluster_read || self.can_be_read(route.partition) {
                return None;
            }
        }
        if self.can_be_read(route.partition) {
            self.next_owner(route, self.me.node)
        } else {
            self.next_owner_anywhere(route, self.me.node)
        }
    }

    /// Returns whether this node's copy may be stale for requests on this route, after an absence.
    fn was_away_from(&self, route: Route) -> bool {
        let Some(local) = self.partitions.get(route.partition) else { return false };
        if !local.catch_up.may_be_stale {
            return false;
        }
        // In an isolated zone all owners count as absent until the netsplit heals. Only a resumed one is stale.
        if local.catch_up.resumed_at_ms.is_some() || route.locality == Locality::Cluster {
            return true;
        }
        self.view.as_ref().is_none_or(|view| view.has_majority(route.partition, Locality::Cluster))
    }

    /// Returns the first reachable owner past `after` in the preference list, other than this node. It may be the
    /// sender of the request: that way a single node writes, whichever node is asked.
    fn next_owner(&self, route: Route, after: NodeId) -> Option<NodeId> {
        let view = self.view.as_ref()?;
        let owners = view.replicas_on(route).serving.iter().copied();
        let mut later_owners = owners.skip_while(|node| *node != after).skip(1);
        later_owners.find(|node| *node != self.me.node && view.alive.contains(node))
    }

    /// As [`Core::next_owner`]. After the last owner of a zone comes the first reachable one of another.
    fn next_owner_anywhere(&self, route: Route, after: NodeId) -> Option<NodeId> {
        if let Some(next) = self.next_owner(route, after) {
            return Some(next);
        }
        let view = self.view.as_ref()?;
        let on_route = view.replicas_on(route);
        if !on_route.contains(after) {
            return None;
        }
        let owners = &view.replicas(route.partition).serving;
        owners.iter().copied().find(|node| view.alive.contains(node) && !on_route.contains(*node))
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
        let next = match failure {
            Failure::NotAnOwner | Failure::NoQuorum { .. } if self.can_be_read(partition) => None,
            Failure::Store(_) | Failure::NotAnOwner | Failure::NoQuorum { .. } => {
                self.fallback_owner(origin, request.route())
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

    /// Returns the owner that takes a request which this node's copy cannot serve.
    fn fallback_owner(&self, origin: Origin, route: Route) -> Option<NodeId> {
        if let Some(next) = self.next_owner_anywhere(route, self.me.node) {
            return Some(next);
        }
        // Only a local client's request may also go to an owner earlier in the preference list.
        if !matches!(origin, Origin::Client(_)) {
            return None;
        }
        let first = self.view.as_ref()?.coordinator(route.partition)?;
        if first == self.me.node { None } else { Some(first) }
    }

    /// Returns the stand-in after this node.
    fn next_stand_in(&self, partition: PartitionId) -> Option<NodeId> {
        self.view.as_ref()?.stand_ins(partition).into_iter().skip_while(|node| *node != self.me.node).nth(1)
    }
}

/// Returns the failure of a request that no reachable node can coordinate.
fn no_coordinator(view: &View, partition: PartitionId) -> Failure {
    let replicas = view.replicas(partition);
    Failure::NoQuorum {
        needed: replicas.majority(),
        answered: Vec::new(),
        silent: replicas.serving.clone(),
        may_take_effect: false,
    }
}

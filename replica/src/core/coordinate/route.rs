//! Routing: executes a request on this node, or forwards it to another.
//!
//! The coordinator of a partition is its first reachable owner that is not [passed over](crate::failure_detection).
//! Every request arrives at [`Coordinator::on_request`]. When its turn
//! has come, [`Coordinator::next_hop`] chooses its node, and [`forward`] sends it there.

mod changes;
mod forward;

use crate::core::coordinate::pipeline::Unstarted;
use crate::core::coordinate::{Caller, Coordinator, Origin};
use crate::core::local::turn_state::TurnState;
use crate::core::{Event, TICK_MS};
use crate::id::{NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::layout::detours::Detour;
use crate::message::Message;
use crate::operation::{Answer, Failure, Operation, Request};
use crate::quorum::{Locality, Part, Route};
use crate::vector_clock::Context;

pub(super) use changes::OldRoute;
pub(super) use forward::Hop;

/// The node that takes a request next.
pub(super) enum NextHop {
    Here,
    Node(NodeId, Hop),
    None(Failure),
}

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

impl Coordinator<'_> {
    /// Handles a request of a client or of another node. An owner that forwards a read sends its `clock` along.
    #[inline]
    pub(in crate::core) fn on_request(
        &mut self,
        turn: &mut TurnState<'_>,
        caller: Caller,
        mut request: Box<Request>,
        clock: Option<Box<Context>>,
    ) {
        let origin = caller.origin();
        let partition = request.partition;
        if let Origin::Client(id) = origin
            && self.local.view.as_ref().is_some_and(|view| view.has_zones())
            && self.has_two_localities(id, &request)
        {
            return self.take_in_turn(turn, id, request);
        }
        if self.local.key_guard.0.is_some()
            && request.uses_its_key()
            && let Err(why) = self.local.key_guard.check(&request.key, partition)
        {
            return turn.out.push(origin.fail(Failure::Application(why.into_bytes().into())));
        }
        if !self.state.pipelines.has_earlier(origin, partition) && !self.local.large_writes.are_too_many() {
            let Some(ordinary) = self.try_fast(turn, caller, request) else { return };
            request = ordinary;
        }
        self.normalize_locality(&mut request);
        if self.local.jobs.is_busy(partition) {
            let event = match origin {
                Origin::Client(id) => Event::Client(id, *request),
                Origin::Node(from, ticket, _) => Event::Peer(from, Message::Forward(ticket, *request)),
            };
            return self.local.jobs.queue_event(partition, event, turn.now);
        }
        if self.local.view.is_none() {
            return turn.out.push(origin.fail(Failure::NotAnOwner));
        }
        if matches!(request.operation, Operation::Entropy) {
            return turn.out.push(origin.answer(Answer::Entropy(self.entropy(partition))));
        }
        let mut new = self.unstarted(turn, caller, request);
        // That clock has not waited for a flush, which a write-back read would need.
        let quorum = new.request.quorum;
        let can_use_clock = !quorum.write_back && quorum.need(2).max_count() > 1;
        if let (Origin::Node(from, ..), Some(clock)) = (origin, clock)
            && can_use_clock
            && self.local.role_of(from, partition) == Part::Owner
        {
            new.barrier.add_forwarder(from, clock);
        }
        self.enqueue(turn, new);
    }

    #[inline]
    pub(super) fn next_hop(&self, view: &View, next: &mut Unstarted) -> NextHop {
        let request = &*next.request;
        if let Origin::Node(from, ..) = next.caller.origin() {
            return self.next_hop_of_forwarded(from, request);
        }
        if !request.is_keyed() {
            return self.next_hop_of_unkeyed(view, request);
        }
        // Reads go where writes go, so that a connection's requests take effect in their order.
        let route = request.route();
        if let Some(Detour::Through(peer, _)) = view.detour(route) {
            return NextHop::Node(*peer, Hop::Detour);
        }
        let Some(mut to) = view.first_hop(route) else {
            return NextHop::None(no_coordinator(view, route.partition));
        };
        if to == self.local.me.node {
            let Some(substitute) = self.substitute_coordinator(request) else { return NextHop::Here };
            to = substitute;
        }
        self.bypass(to, next).unwrap_or(NextHop::Node(to, Hop::Direct))
    }

    /// Routes a client's request that is neither a read nor a write, such as a scan.
    fn next_hop_of_unkeyed(&self, view: &View, request: &Request) -> NextHop {
        let Route { partition, locality } = request.route();
        let me = self.local.me.node;
        let Some(coordinator) = view.coordinator_for(partition, locality) else {
            return NextHop::None(no_coordinator(view, partition));
        };
        let owners = &view.replicas(partition).serving;
        // The coordinator knows every acknowledged write. Another owner may receive one a moment later, so it answers
        // only if the client has asked for a quorum of one.
        let may_answer = coordinator == me || (request.quorum.nodes == Some(1) && owners.contains(&me));
        if coordinator == me
            && let Some(substitute) = self.substitute_coordinator(request)
        {
            NextHop::Node(substitute, Hop::Direct)
        } else if may_answer && self.local.can_be_read(partition) {
            NextHop::Here
        } else if coordinator != me {
            NextHop::Node(coordinator, Hop::Direct)
        } else if let Some(&other) = owners.iter().find(|node| **node != me && view.alive.contains(node)) {
            NextHop::Node(other, Hop::Direct)
        } else {
            NextHop::None(Failure::NotAnOwner)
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
        if let Some(view) = &self.local.view
            && let Some(to) = view.first_hop(request.route())
            && to != self.local.me.node
        {
            self.forward(turn, Origin::Node(from, ticket, request.partition), to, request);
        } else {
            let caller = Caller::Answer(Origin::Node(from, ticket, request.partition));
            self.on_request(turn, caller, Box::new(request), None);
        }
    }

    /// Routes a forwarded request. An owner coordinates or refuses it, and forwards it again only to a node that knows
    /// more of the partition. A stand-in coordinates if no owner is reachable. Any other node relays the request to the
    /// node that it would ask itself.
    fn next_hop_of_forwarded(&self, from: NodeId, request: &Request) -> NextHop {
        let coordinates = self.may_coordinate(request);
        if (request.is_keyed() || request.is_listing()) && self.timeout_ms(request) > 0 {
            let mut next = self.skipped_owner(request.route(), from);
            if next.is_none() {
                next = self.substitute_coordinator(request);
            }
            if next.is_none() && !coordinates && request.is_keyed() {
                next = self.relay_target(request.route(), from);
            }
            // The sender may have forwarded it because it cannot execute it itself.
            if next.is_none() && self.has_stepped_aside() {
                next = self.relay_target(request.route(), from);
            }
            if let Some(to) = next {
                return NextHop::Node(to, Hop::Direct);
            }
        }
        // A node with a partial copy must not answer a request about the whole partition.
        if coordinates && (request.is_keyed() || self.local.can_be_read(request.partition)) {
            NextHop::Here
        } else {
            NextHop::None(Failure::NotAnOwner)
        }
    }

    #[inline]
    pub(super) fn has_stepped_aside(&self) -> bool {
        self.local.view.as_ref().is_some_and(|view| view.has_stepped_aside(self.local.me.node))
    }

    /// Returns whether this node is an owner, or a stand-in for a read or write that can reach no owner.
    fn may_coordinate(&self, request: &Request) -> bool {
        let Some(view) = &self.local.view else { return false };
        let partition = request.partition;
        if view.replicas(partition).serving.contains(&self.local.me.node) {
            return true;
        }
        request.is_keyed()
            && view.coordinator(partition).is_none()
            && view.stand_ins(partition).contains(&self.local.me.node)
    }

    /// Returns the node that this one would ask itself, unless that is the sender or this node.
    fn relay_target(&self, route: Route, from: NodeId) -> Option<NodeId> {
        let to = self.local.view.as_ref()?.first_hop(route)?;
        if to == from || to == self.local.me.node { None } else { Some(to) }
    }

    /// Returns a reachable owner that ranks between the sender and this node, where the sender is the coordinator. One that has just
    /// started meets the owners one by one, and would otherwise have two deputies.
    pub(super) fn skipped_owner(&self, route: Route, from: NodeId) -> Option<NodeId> {
        let view = self.local.view.as_ref()?;
        let is_eligible = |node: &NodeId| view.alive.contains(node) && !view.is_passed_over(*node);
        let mut reachable = view.replicas_on(route).serving.iter().copied().filter(is_eligible);
        let first = reachable.next()?;
        if first != from {
            return None;
        }
        let second = reachable.next()?;
        let ranks_later = reachable.any(|node| node == self.local.me.node);
        if ranks_later { Some(second) } else { None }
    }

    /// In a cluster of one zone, the two localities are the same.
    fn normalize_locality(&self, request: &mut Request) {
        if request.quorum.locality != Locality::Cluster
            && !self.local.view.as_ref().is_some_and(|view| view.has_zones())
        {
            request.quorum.locality = Locality::Cluster;
        }
    }

    /// Returns the node that coordinates while this one is catching up or leaving: the next reachable owner. The last owner
    /// coordinates regardless. Reads go there too, to stay behind the writes. A full stand-in sends
    /// everything to the next stand-in, so that a small write cannot overtake a refused one.
    fn substitute_coordinator(&self, request: &Request) -> Option<NodeId> {
        if !(request.is_keyed() || request.is_listing()) || self.timeout_ms(request) == 0 {
            return None;
        }
        let route = request.route();
        if self.ownership.lacks_hint_room(route.partition) {
            return self.next_stand_in(route.partition);
        }
        if !self.state.is_leaving && !self.was_away_from(route) && self.local.can_be_read(route.partition) {
            return None;
        }
        if self.local.can_be_read(route.partition) {
            let view = self.local.view.as_ref()?;
            self.next_owner(route, self.local.me.node).filter(|node| !view.is_passed_over(*node))
        } else {
            self.next_owner_anywhere(route, self.local.me.node)
        }
    }

    /// Returns whether this node's copy may be stale for requests on this route, after an absence.
    fn was_away_from(&self, route: Route) -> bool {
        let Some(copy) = self.local.partitions.get(route.partition) else { return false };
        if !copy.catch_up.may_be_stale {
            return false;
        }
        // In an isolated zone all owners count as absent until the netsplit heals. Only a resumed one is stale.
        if copy.catch_up.resumed_at_ms.is_some() || route.locality == Locality::Cluster {
            return true;
        }
        self.local.view.as_ref().is_none_or(|view| view.has_majority(route.partition, Locality::Cluster))
    }

    /// Returns the first reachable owner past `after` in the preference list, other than this node. It may be the
    /// sender of the request: that way a single node writes, whichever node is asked.
    fn next_owner(&self, route: Route, after: NodeId) -> Option<NodeId> {
        let view = self.local.view.as_ref()?;
        let owners = view.replicas_on(route).serving.iter().copied();
        let later_owners = owners.skip_while(|node| *node != after).skip(1);
        let reachable = later_owners.filter(|node| *node != self.local.me.node && view.alive.contains(node));
        reachable.min_by_key(|node| view.is_passed_over(*node))
    }

    /// As [`Coordinator::next_owner`]. After the last owner of a zone comes the first reachable one of another.
    fn next_owner_anywhere(&self, route: Route, after: NodeId) -> Option<NodeId> {
        if let Some(next) = self.next_owner(route, after) {
            return Some(next);
        }
        let view = self.local.view.as_ref()?;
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
            Failure::NotAnOwner | Failure::NoQuorum { .. } if self.local.can_be_read(partition) => None,
            Failure::Store(_) | Failure::NotAnOwner | Failure::NoQuorum { .. } => {
                self.fallback_owner(origin, request.route())
            }
            Failure::StandInFull { .. } => {
                self.ownership.note_no_hint_room(partition);
                self.substitute_coordinator(&request)
            }
            _ => None,
        };
        let Some(next) = next else { return turn.out.push(origin.fail(failure)) };
        if matches!(failure, Failure::Store(_)) {
            // The scrub finds the damage and starts its repair.
            self.anti_entropy.start_scrub();
        }
        self.forward(turn, origin, next, request);
    }

    /// Returns the owner that takes a request which this node's copy cannot serve.
    fn fallback_owner(&self, origin: Origin, route: Route) -> Option<NodeId> {
        if let Some(next) = self.next_owner_anywhere(route, self.local.me.node) {
            return Some(next);
        }
        // Only a local client's request may also go to an owner earlier in the preference list.
        if !matches!(origin, Origin::Client(_)) {
            return None;
        }
        let first = self.local.view.as_ref()?.coordinator(route.partition)?;
        if first == self.local.me.node { None } else { Some(first) }
    }

    /// Returns the stand-in after this node.
    fn next_stand_in(&self, partition: PartitionId) -> Option<NodeId> {
        self.local.view.as_ref()?.stand_ins(partition).into_iter().skip_while(|node| *node != self.local.me.node).nth(1)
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

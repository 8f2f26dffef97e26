//! The fast path of a cluster: a write with a sloppy quorum, on an owner whose partition may use
//! [bundles](crate::core::replicate::bundles).
//!
//! It is the ordinary protocol with less state. A request waits in a queue, and a bit stands for each owner that has
//! answered. Whatever else may happen to it, such as a refusal, a delay or a new view, first *promotes* it to an ordinary
//! pending request, so that all rules for failures exist once.
//!
//! [`Coordinator::plan_fast`] decides whether a request qualifies, and [`Coordinator::start_fast`] starts it. `fast/write.rs` follows a
//! write from there to its answer.
//!
//! A request does not qualify if it has a session or the locality `zone`, if it is over 16 KiB, or if its partition has
//! a stand-in.

mod acks;
mod promote;
mod queue;
mod write;

use crate::core::coordinate::{Coordinator, CoordinatorState, Origin};
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::bundles::{MemberIndex, Owners};
use crate::core::{RequestId, Reservation};
use crate::id::{Dot, NodeId, PartitionId, Ticket};
use crate::model::place::CellKind;
use crate::operation::{Operation, Request};
use crate::partition::{Applied, Partition};
use crate::quorum::{AckLevel, Holder, Locality, Part, Quorum, QuorumKind, Receipt};
use crate::vector_clock::MAX_RUN_EVENTS;

pub(super) use queue::Queue;

/// The largest quorum of a read or a forwarded write on the fast path. A larger one is counted by the coordinator.
const SMALL_QUORUM: u8 = 2;

/// The result of a write, or of a read of one cell, for a caller that needs no receipt and no context.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Brief {
    /// The type of the key that was read.
    pub kind: Option<CellKind>,
    /// The winning value of the cell if the key has the cell's type, or the reply of a call.
    pub bytes: Option<Vec<u8>>,
    /// The result of a write.
    pub applied: Applied,
    /// The last event of a write.
    pub last_event: Option<Dot>,
    /// Counts a large value until it is dropped.
    #[expect(dead_code, reason = "it reserves memory until dropped")]
    reservation: Option<Reservation>,
}

impl Brief {
    #[inline]
    pub(super) fn of_value(kind: Option<CellKind>, bytes: Option<Vec<u8>>, reservation: Option<Reservation>) -> Self {
        Self { kind, bytes, reservation, ..Self::default() }
    }
}

/// The sender of a request, with the form of answer that it takes.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) enum Caller {
    /// A local client that takes a [`Brief`] too.
    Brief(RequestId),
    /// A client or node that takes a whole answer.
    Answer(Origin),
    /// An owner that has forwarded a write, and counts its acknowledgements.
    CountsAcks(Origin),
}

impl Caller {
    pub(in crate::core) fn origin(self) -> Origin {
        match self {
            Caller::Brief(id) => Origin::Client(id),
            Caller::Answer(origin) | Caller::CountsAcks(origin) => origin,
        }
    }
}

/// The owners of a request's partition, and how many of them its quorum needs.
#[derive(Clone, Copy)]
pub(in crate::core) struct Plan {
    owners: Owners,
    needed: u8,
}

impl CoordinatorState {
    /// See [`Core::take_briefs`](crate::Core::take_briefs).
    #[inline]
    pub(in crate::core) fn take_briefs(&mut self) -> impl Iterator<Item = (RequestId, Brief)> + '_ {
        self.briefs.drain(..)
    }
}

impl Coordinator<'_> {
    /// Returns whether this owner's copy can take a request now, and no old route holds requests back.
    #[inline]
    pub(in crate::core) fn is_current(&self, partition: PartitionId) -> bool {
        if !self.takes_requests() || self.local.jobs.is_busy(partition) {
            return false;
        }
        if self.local.partitions_to_bootstrap.contains(&partition) || self.has_orphaned_proposal(partition.into()) {
            return false;
        }
        // The first test spares the look-up.
        let old_routes = &self.state.old_routes;
        if !old_routes.is_empty() && old_routes.contains_key(&partition.into()) {
            return false;
        }
        self.local.partitions.get(partition).is_some_and(Partition::is_current)
    }

    /// Returns whether this node leaves no request to others for its own sake.
    #[inline]
    pub(super) fn takes_requests(&self) -> bool {
        !self.local.needs_incarnation && !self.state.is_leaving && !self.has_stepped_aside()
    }

    /// Returns the plan of a request, if it may take the fast path.
    #[inline]
    pub(in crate::core) fn plan_fast(&self, request: &Request) -> Option<Plan> {
        // A session may have to wait for the partition's clock, and the queue waits only for replies.
        if request.session.is_some() || request.name.is_some() {
            return None;
        }
        self.plan_quorum(request.partition, request.quorum)
    }

    /// Returns the owners of a partition, if any `count` of them make this quorum and they exchange bundles.
    #[inline]
    pub(super) fn owners_for_quorum_of(&self, count: u8, partition: PartitionId, quorum: Quorum) -> Option<Owners> {
        let plan = self.plan_quorum(partition, quorum)?;
        if plan.needed == count { Some(plan.owners) } else { None }
    }

    #[inline]
    fn plan_quorum(&self, partition: PartitionId, quorum: Quorum) -> Option<Plan> {
        let owners = self.replication.bundles.owners(partition)?;
        let Quorum { nodes, owners: None, on_disk: None, kind: QuorumKind::Sloppy, write_back: false, locality } =
            quorum
        else {
            return None;
        };
        let needed = nodes.unwrap_or(owners.majority).max(1);
        if needed > owners.unimpaired {
            return None;
        }
        // The queue counts owners regardless of their zones.
        let counts_any_owner =
            locality == Locality::Cluster || self.local.view.as_ref().is_some_and(|view| !view.has_zones());
        if !counts_any_owner || !self.is_current(partition) {
            return None;
        }
        Some(Plan { owners, needed })
    }

    /// Starts a request on the fast path.
    ///
    /// # Errors
    /// The request, if it must take the ordinary path. It was not executed.
    #[inline]
    pub(in crate::core) fn start_fast(
        &mut self,
        turn: &mut TurnState<'_>,
        caller: Caller,
        plan: Plan,
        mut request: Box<Request>,
    ) -> Result<(), Box<Request>> {
        // A request with another locality has a plan only if there are no zones.
        request.quorum.locality = Locality::Cluster;
        // The queue has a slot for every ticket since its oldest request, so one slow request would let it grow.
        if self.state.queue.is_too_long(self.local.last_ticket()) {
            self.promote_all(turn);
        }
        // An owner coordinates whatever is forwarded to it, unless the sender has skipped an earlier one.
        if let Origin::Node(from, ..) = caller.origin()
            && plan.owners.own > 1
            && self.skipped_owner(request.route(), from).is_some()
        {
            return Err(request);
        }
        let coordinates = plan.owners.coordinator() == plan.owners.own || matches!(caller.origin(), Origin::Node(..));
        if self.state.attempts.history(caller.origin()).is_some()
            || (coordinates && !self.may_execute_now(caller, &request))
        {
            return Err(request);
        }
        match &request.operation {
            Operation::Write(write) if write::is_eligible(&request.key, write) => {
                if coordinates && self.has_spare_dots(request.partition) {
                    self.write_fast(turn, caller, plan, request);
                    Ok(())
                } else if !coordinates
                    && plan.needed <= SMALL_QUORUM
                    // A bundle has no place for an author.
                    && request.author.is_none()
                    && !self.needs_name(turn, caller.origin(), &request)
                {
                    self.forward_fast(turn, caller, plan, request);
                    Ok(())
                } else {
                    Err(request)
                }
            }
            _ => Err(request),
        }
    }

    /// Returns whether a write needs no step of a handover.
    #[inline]
    fn may_execute_now(&self, caller: Caller, request: &Request) -> bool {
        self.state.handovers.holds(request.route())
            && !self.is_cancelled(caller.origin())
            && !self.state.hides_decision_from(self.local.me.node, request.route())
            && self.local.view.as_ref().is_some_and(|view| !self.awaits_ping(view, caller.origin(), request))
    }

    /// Returns whether this incarnation's next dots in a partition are free, and far from the most that it may mint.
    #[inline]
    fn has_spare_dots(&self, partition: PartitionId) -> bool {
        self.local
            .partitions
            .get(partition)
            .is_some_and(|copy| copy.minted() < MAX_RUN_EVENTS / 2 && !copy.has_reserved_dots())
    }

    /// Starts a write on the fast path if it may take that, and returns it otherwise. Nothing may be ahead of it in its pipeline.
    #[inline]
    pub(super) fn try_fast(
        &mut self,
        turn: &mut TurnState<'_>,
        caller: Caller,
        request: Box<Request>,
    ) -> Option<Box<Request>> {
        if !matches!(request.operation, Operation::Write(_)) {
            return Some(request);
        }
        let Some(plan) = self.plan_fast(&request) else { return Some(request) };
        self.start_fast(turn, caller, plan, request).err()
    }

    /// Returns whether this node and the coordinator make a request's quorum, and exchange bundles.
    #[inline]
    pub(super) fn is_quorum_with(&self, coordinator: NodeId, request: &Request) -> bool {
        let Some(Plan { owners, needed }) = self.plan_fast(request) else { return false };
        needed <= SMALL_QUORUM && self.replication.bundles.node(owners.member(owners.coordinator())) == coordinator
    }

    /// Handles one reply from a bundle. `member` is the index of its sender.
    #[inline]
    pub(in crate::core) fn on_reply(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        member: Option<MemberIndex>,
        ticket: Ticket,
        level: AckLevel,
    ) {
        if let Some(member) = member
            && self.state.queue.get(ticket).is_some()
        {
            self.count_queued_ack(turn, member, ticket, level);
        } else if !self.state.pending_requests.is_empty() {
            // The request may have been promoted, which keeps its ticket.
            self.on_write_ack(turn, from, ticket, level, None);
        }
    }

    /// Returns the receipt of the owners that have answered a queued request.
    fn receipt_of(&self, owners: &Owners, answered: u16, on_disk: u16) -> Receipt {
        let holder = |position: u8| Holder {
            node: self.replication.bundles.node(owners.member(position)),
            part: Part::Owner,
            medium: if on_disk & 1 << position == 0 { AckLevel::Memory } else { AckLevel::Disk },
        };
        Receipt { holders: (0..16).filter(|position| answered & 1 << position != 0).map(holder).collect() }
    }
}

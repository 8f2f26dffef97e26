//! The fast path of a cluster: a request with a sloppy quorum, on an owner whose partition may use
//! [bundles](crate::core::bundles).
//!
//! It is the ordinary protocol with less state. A request waits in a queue, and a bit stands for each owner that has
//! answered. Whatever else may happen to it, such as a refusal, a delay or a new view, first *promotes* it to an ordinary
//! pending request, so that all rules for failures exist once.

mod queue;
mod read;
mod write;

use crate::context::MAX_RUN_EVENTS;
use crate::core::bundles::{MemberIndex, Owners};
use crate::core::coordinate::{ForwarderRole, Task};
use crate::core::read_budget::Reservation;
use crate::core::{Core, Origin, RequestId, TICK_MS, TurnState};
use crate::id::{Dot, NodeId, PartitionId};
use crate::message::Ticket;
use crate::model::place::CellKind;
use crate::operation::{Exposure, Operation, Request};
use crate::pack::bundle::Reply;
use crate::partition::Applied;
use crate::quorum::{AckLevel, Holder, Locality, Part, Quorum, QuorumCounts, QuorumKind, Receipt};

pub(in crate::core) use queue::Queue;
use queue::{Queued, State};
pub(super) use read::LocalResult;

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

/// The sender of a request, with the form of answer that it takes.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) enum Caller {
    /// A local client that takes a [`Brief`] too.
    Brief(RequestId),
    Answer(Origin),
    /// An owner that has forwarded a write, and counts its acknowledgements.
    CountsAcks(Origin),
}

impl Caller {
    fn origin(self) -> Origin {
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

impl Core {
    /// Returns whether this owner's copy can take a request now, without overtaking one that waits.
    #[inline]
    pub(in crate::core) fn is_current(&self, partition: PartitionId) -> bool {
        !self.needs_incarnation
            && !self.is_leaving
            && !self.terms.holds_requests(partition.into())
            && !self.jobs.is_busy(partition)
            && self.can_be_read_now(partition)
            && self.partitions.get(partition).is_some_and(|local| !local.catch_up.may_be_stale)
            && (self.ordering_queues.is_empty() || !self.ordering_queues.contains_key(&partition.into()))
    }

    /// Returns the plan of a request, if it may take the fast path.
    #[inline]
    pub(in crate::core) fn plan_fast(&self, request: &Request) -> Option<Plan> {
        let owners = self.bundles.owners(request.partition)?;
        let Quorum { nodes, owners: None, on_disk: None, kind: QuorumKind::Sloppy, write_back: false, locality } =
            request.quorum
        else {
            return None;
        };
        let needed = nodes.unwrap_or(owners.majority).max(1);
        let is_usual = request.session.is_none()
            && u32::from(needed) <= owners.alive.count_ones()
            && (locality == Locality::Cluster || self.view.as_ref().is_some_and(|view| !view.has_zones()))
            && self.is_current(request.partition);
        is_usual.then_some(Plan { owners, needed })
    }

    /// Starts a request on the fast path.
    ///
    /// # Errors
    /// The request, if it must take the ordinary path. Nothing was changed.
    #[inline]
    pub(in crate::core) fn start_fast(
        &mut self,
        turn: &mut TurnState<'_>,
        caller: Caller,
        plan: Plan,
        mut request: Box<Request>,
    ) -> Result<(), Box<Request>> {
        request.quorum.locality = Locality::Cluster;
        if self.queue.is_too_long(Ticket(self.next_ticket)) {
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
        let has_dots = || self.partitions.get(request.partition).is_some_and(|it| it.minted() < MAX_RUN_EVENTS / 2);
        match &request.operation {
            Operation::Write(write) if !write::is_eligible(&request.key, write) => Err(request),
            Operation::Write(_) if coordinates && has_dots() => {
                self.write_fast(turn, caller, plan, request);
                Ok(())
            }
            // More than two nodes are counted by the coordinator.
            _ if plan.needed > 2 => Err(request),
            Operation::Write(_) if !coordinates => {
                self.forward_fast(turn, caller, plan, request);
                Ok(())
            }
            Operation::Read(_) => self.read_fast(turn, (caller, coordinates), plan, request),
            _ => Err(request),
        }
    }

    /// Starts a request on the fast path if it may take that, and returns it otherwise.
    pub(in crate::core) fn try_fast(
        &mut self,
        turn: &mut TurnState<'_>,
        caller: Caller,
        request: Request,
    ) -> Option<Request> {
        let Some(plan) = self.plan_fast(&request) else { return Some(request) };
        self.start_fast(turn, caller, plan, Box::new(request)).err().map(|request| *request)
    }

    /// Takes the results of [submitted](crate::Turn::submit) requests that have ended.
    pub fn take_briefs(&mut self) -> impl Iterator<Item = (RequestId, Brief)> + '_ {
        self.briefs.drain(..)
    }

    /// Handles one reply of a run. `member` is the index of its sender.
    #[inline]
    pub(in crate::core) fn on_reply(
        &mut self,
        turn: &mut TurnState<'_>,
        (from, member): (NodeId, Option<MemberIndex>),
        ticket: Ticket,
        reply: Reply,
    ) {
        match (reply, member.filter(|_| self.queue.get(ticket).is_some())) {
            (Reply::Held(level), Some(member)) => self.count_queued_ack(turn, member, ticket, level),
            (Reply::Matches, Some(member)) => self.on_queued_match(turn, member, ticket),
            _ if self.pending_requests.is_empty() => {}
            (Reply::Held(level), None) => self.on_write_ack(turn, from, ticket, level, None),
            (Reply::Matches, None) => self.on_fetched(turn, (from, Part::Owner), ticket, None),
        }
    }

    /// Returns the receipt of the owners that have answered a queued request.
    fn receipt_of(&self, owners: &Owners, (answered, on_disk): (u16, u16)) -> Receipt {
        let holder = |position: u8| Holder {
            node: self.bundles.node(owners.member(position)),
            part: Part::Owner,
            medium: if on_disk & 1 << position == 0 { AckLevel::Memory } else { AckLevel::Disk },
        };
        Receipt { holders: (0..16).filter(|position| answered & 1 << position != 0).map(holder).collect() }
    }

    /// Returns the task of a request that leaves the fast path.
    fn task_of(&self, caller: Caller, (partition, needed): (PartitionId, u8), timeout_ms: u64) -> Task {
        let forwarder = match caller {
            Caller::CountsAcks(Origin::Node(node, ..)) => Some((node, ForwarderRole::CountsAcks)),
            _ => None,
        };
        Task {
            origin: caller.origin(),
            partition,
            required_quorum: QuorumCounts { nodes: needed, ..QuorumCounts::ANY_NODE },
            timeout_ms,
            has_session: false,
            is_in_term: false,
            compares_states: false,
            exposure: Exposure::Events,
            forwarder,
            placement_digest: self.view.as_ref().map_or(0, |view| view.placement),
        }
    }

    /// Makes a queued request an ordinary one.
    #[inline]
    pub(in crate::core) fn promote(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        if let Some(queued) = self.queue.take(ticket) {
            self.promote_taken(turn, ticket, queued);
        }
    }

    fn promote_taken(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, queued: Queued) {
        let owners = self.bundles.owners(queued.partition).expect("requests leave the queue before its routes change");
        match queued.state {
            State::Read(..) => self.promote_read(turn, ticket, owners, queued),
            _ => self.promote_write(turn, ticket, owners, queued),
        }
    }

    /// Promotes all queued requests, in their order.
    pub(in crate::core) fn promote_all(&mut self, turn: &mut TurnState<'_>) {
        while let Some((ticket, queued)) = self.queue.take_first() {
            self.promote_taken(turn, ticket, queued);
        }
    }

    /// Promotes all queued requests if any is late. Promoting only that one could change the order of reads.
    pub(in crate::core) fn promote_if_late(&mut self, turn: &mut TurnState<'_>) {
        let now_ms = turn.now.mono_ms;
        if self.queue.iter().any(|queued| queued.deadline_ms <= now_ms || queued.started_ms + 2 * TICK_MS <= now_ms) {
            self.promote_all(turn);
        }
    }

    /// Promotes all queued requests and sends all bundles, before their routes change.
    pub(in crate::core) fn leave_fast_path(&mut self, turn: &mut TurnState<'_>) {
        self.promote_all(turn);
        self.bundles.send(turn.out);
    }
}

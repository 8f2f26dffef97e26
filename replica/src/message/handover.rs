//! The messages with which a partition changes its coordinator (`core/coordinate/handover.rs`).

use serde::{Deserialize, Serialize};

use crate::id::{Dot, NodeId, Ticket};
use crate::operation::{Answer, Outcome};
use crate::vector_clock::{Context, MAX_RUN_EVENTS};

/// A message about a change of coordinator, or about the requests that are in flight during one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverMessage(pub(crate) Handover);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Handover {
    /// Asks an owner to stop executing writes. Of concurrent claims, the lower number goes first.
    Claim { is_in_zone: bool, ticket: Ticket, number: u64, wall_ms: u64 },
    /// Answers a claim with a clock that has all of the sender's writes.
    Grant { is_in_zone: bool, ticket: Ticket, clock: Context, wall_ms: u64 },
    /// Asks whether the sender may stop.
    Leave,
    /// Answers that: the sender awaits no answer from the receiver, and sends it no more requests.
    MayLeave,
    /// Reports that the client of a forwarded write was told of its failure.
    Cancel(Attempt),
    /// An answer that may be shown once these events are durable.
    Unflushed { ticket: Ticket, answer: Box<Answer>, clock: Context },
    /// Asks another owner whether it has those events.
    AskDurable { ticket: Ticket, clock: Context },
    /// Reports that they are durable at the sender.
    Durable(Ticket),
    /// Tells a silent node that this forwarded write is retried elsewhere.
    Abandon(Ticket),
    /// The outcomes of forwarded writes, for their retries.
    Executed(Vec<Executed>),
    /// The same for a node that pulls their events. It is bulk data, so that the pages cannot overtake it.
    Pulled(Vec<Executed>),
}

impl HandoverMessage {
    pub(crate) fn is_well_formed(&self) -> bool {
        let (Handover::Executed(all) | Handover::Pulled(all)) = &self.0 else { return true };
        all.iter().all(Executed::is_well_formed)
    }

    /// Returns whether it only ends a request, and so need not wait for a job.
    pub(crate) fn is_answer(&self) -> bool {
        matches!(self.0, Handover::Unflushed { .. } | Handover::Durable(_) | Handover::Abandon(_))
    }
}

/// A forwarded write that its coordinator has executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Executed {
    pub(crate) sender: NodeId,
    pub(crate) ticket: Ticket,
    /// The dot that its coordinator had next afterwards.
    pub(crate) next_dot: Dot,
    /// The number of its events.
    pub(crate) events: u64,
    pub(crate) outcome: Outcome,
}

impl Executed {
    pub(crate) fn is_well_formed(&self) -> bool {
        self.events < self.next_dot.counter && self.next_dot.counter <= MAX_RUN_EVENTS
    }

    /// Returns its first dot and last counter.
    pub(crate) fn dots(&self) -> Option<(Dot, u64)> {
        let first = Dot { counter: self.next_dot.counter - self.events, ..self.next_dot };
        if self.events == 0 { None } else { Some((first, self.next_dot.counter - 1)) }
    }
}

/// One forwarding of a client's write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) sender: NodeId,
    pub(crate) ticket: Ticket,
    pub(crate) receiver: NodeId,
}

/// The earlier hops and attempts of a [request that is forwarded again](crate::Message::ForwardAgain).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The first hop of a write that a node has forwarded again.
    pub(crate) first_hop: Option<Attempt>,
    /// The attempts that its sender has given up on.
    pub(crate) abandoned: Vec<Attempt>,
    /// For a read: the first event that may be a later write of its connection.
    pub(crate) must_not_see: Option<Dot>,
    /// Whether the receiver is to forward it, as a [`Message::Detour`](crate::Message::Detour).
    pub(crate) is_detour: bool,
}

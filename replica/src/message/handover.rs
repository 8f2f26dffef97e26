//! The messages with which a partition changes its coordinator (`core/coordinate/handover.rs`).

use serde::{Deserialize, Serialize};

use crate::id::{Dot, NodeId};
use crate::message::Ticket;
use crate::operation::Answer;
use crate::vector_clock::Context;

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
}

impl HandoverMessage {
    /// Returns whether it only ends a request, and so need not wait for a job.
    pub(crate) fn is_answer(&self) -> bool {
        matches!(self.0, Handover::Unflushed { .. } | Handover::Durable(_) | Handover::Abandon(_))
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

//! The messages of terms (`core/coordinate/terms.rs`).

use serde::{Deserialize, Serialize};

use crate::message::Ticket;
use crate::vector_clock::Context;

/// A message between a coordinator and an owner about a [term](crate::Procedures::needs_term).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermMessage {
    /// Whether the term is among the owners of one zone.
    pub(crate) is_in_zone: bool,
    pub(crate) body: TermBody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TermBody {
    /// Asks for a promise for this term.
    Prepare(u64),
    Promise(Promise),
    /// Refuses a term, because the sender knows one that is at least as late.
    Refuse {
        term: u64,
        latest: u64,
    },
    /// Asks for a vote, which is an ordinary acknowledgement.
    Ballot(Ballot),
    /// Refuses a vote, because the promise no longer holds.
    Revoked {
        ticket: Ticket,
        promise: Ticket,
    },
}

/// An owner's word that it votes for no other coordinator while this promise holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Promise {
    pub(crate) term: u64,
    /// It differs after a promise to another node, and after a restart.
    pub(crate) id: Ticket,
    /// The owner's clock, which has every write that it has voted for.
    pub(crate) clock: Context,
    /// Whether it serves a complete copy.
    pub(crate) is_serving: bool,
    pub(crate) placement: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ballot {
    /// The request that waits for votes.
    pub(crate) ticket: Ticket,
    pub(crate) promise: Ticket,
    /// The events that the voter must have on disk.
    pub(crate) dependencies: Context,
}

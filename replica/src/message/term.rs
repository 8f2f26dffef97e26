//! The messages of terms and their proposals (`core/coordinate/terms.rs`, `proposals.rs`).

use serde::{Deserialize, Serialize};

use crate::id::{Actor, Dot, NodeId, Ticket};
use crate::quorum::AckLevel;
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
    /// As `Prepare`, for a term with proposals.
    Recover(u64),
    /// A promise, with the last proposal that its owner has accepted.
    Promised(Promise, Proposal),
    /// Asks for a vote, once the proposal is stored at this level.
    Propose(Proposal, AckLevel),
    Vote(Vote),
    /// Says that a proposal is committed. The clock has it, and all that were committed before it.
    Commit {
        id: ProposalId,
        clock: Context,
    },
    /// Asks for the outcome of a proposal.
    Resolve(ProposalId),
}

impl TermMessage {
    pub(crate) fn proposal(&self) -> Option<&Proposal> {
        match &self.body {
            TermBody::Promised(_, proposal) | TermBody::Propose(proposal, _) => Some(proposal),
            _ => None,
        }
    }
}

/// The place of a proposal in the order of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ProposalId {
    pub(crate) term: u64,
    pub(crate) step: u64,
}

impl ProposalId {
    /// Returns whether it is the first of its term, which has the changes that earlier terms have left undecided.
    pub(crate) fn is_recovery(self) -> bool {
        self.step == 0
    }
}

/// The changes of some decisions. This is also their stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) id: ProposalId,
    /// The clock of its proposer.
    pub(crate) dependencies: Context,
    pub(crate) changes: Option<PackedDelta>,
    pub(crate) casting_vote: Option<CastingVote>,
}

/// The one of two owners that may decide without the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CastingVote {
    pub(crate) holder: NodeId,
    pub(crate) other: NodeId,
}

impl Proposal {
    pub(crate) fn empty(id: ProposalId) -> Self {
        Self { id, dependencies: Context::new(), changes: None, casting_vote: None }
    }

    pub(crate) fn last_dot(&self) -> Option<Dot> {
        self.changes.as_ref().map(PackedDelta::last_dot)
    }

    /// Returns whether it has changes that a clock lacks.
    pub(crate) fn is_missing_from(&self, clock: &Context) -> bool {
        self.last_dot().is_some_and(|dot| !clock.contains(&dot))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) id: ProposalId,
    pub(crate) level: AckLevel,
    /// Whether the voter serves a complete copy.
    pub(crate) is_serving: bool,
    pub(crate) placement: u64,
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

/// The changes of a delta with their own table of actors. `pack/delta.rs` makes and reads them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PackedDelta {
    pub(crate) actors: Vec<Actor>,
    pub(crate) first: Dot,
    /// The counter of the last change.
    pub(crate) last: u64,
    #[serde(with = "serde_bytes")]
    pub(crate) changes: Vec<u8>,
}

impl PackedDelta {
    pub(crate) fn last_dot(&self) -> Dot {
        Dot { counter: self.last, ..self.first }
    }
}

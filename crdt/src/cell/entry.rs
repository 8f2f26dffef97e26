//! The payload of a live dot in a stored cell.
//!
//! A cell is one place within a key: a string's value, a set member or a hash field. Each of its dots holds one of four
//! kinds of content, whatever the key's type.

use causal::Hlc;

use crate::{Seen, Tally};

/// The content and timestamp of one live dot in a cell.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Entry<A> {
    /// The time of the write, by the coordinator's hybrid logical clock.
    pub at: Hlc,
    /// The payload.
    pub content: Content<A>,
}

/// The payload of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Content<A> {
    /// A register write. `seen` records the increments that it replaced; see [`Tally`].
    Value {
        /// The bytes written.
        #[cfg_attr(feature = "serde", serde(with = "serde_bytes"))]
        bytes: Vec<u8>,
        /// The progress of each counter run that the write had seen.
        seen: Vec<Seen<A>>,
    },
    /// A member was added.
    Member,
    /// An actor's running total of increments.
    Tally(Tally),
    /// A removal of increments that wrote no new value.
    Reset {
        /// The progress of each counter run that the removal had seen.
        seen: Vec<Seen<A>>,
    },
}

impl<A> Content<A> {
    /// Returns the marks that this entry records for counter runs.
    #[must_use]
    pub fn seen(&self) -> &[Seen<A>] {
        match self {
            Content::Value { seen, .. } | Content::Reset { seen } => seen,
            Content::Member | Content::Tally(_) => &[],
        }
    }
}

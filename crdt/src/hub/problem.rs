//! The reasons that a document does not sync.

use std::fmt;

use causal::{ActorId, DecodeError};

use crate::SyncError;

/// The reason that a document does not sync. The device keeps its edits, and tries again when it next connects.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// The kind of problem.
    pub kind: ProblemKind,
    /// The cause, for people.
    pub message: String,
}

/// The kind of a [`Problem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProblemKind {
    /// The node cannot serve the key now, for example without a quorum. Another node may.
    Unavailable,
    /// The token does not allow it.
    Forbidden,
    /// The document, or the number of open documents, would exceed a limit.
    TooLarge,
    /// A message cannot be decoded, or breaks the protocol.
    Invalid,
    /// The key holds another type.
    WrongType,
    /// An upload builds on edits that the node does not have.
    Missing,
    /// The device's storage was rolled back or copied unnoticed, and edited since. The device rebases by itself, so
    /// this shows only if that has failed.
    ActorReused,
    /// The device's storage has failed.
    Storage,
}

impl ProblemKind {
    /// Every kind with its name, in the order of their codes.
    const ALL: [(Self, &str); 8] = [
        (Self::Unavailable, "unavailable"),
        (Self::Forbidden, "forbidden"),
        (Self::TooLarge, "too-large"),
        (Self::Invalid, "invalid"),
        (Self::WrongType, "wrong-type"),
        (Self::Missing, "missing"),
        (Self::ActorReused, "actor-reused"),
        (Self::Storage, "storage"),
    ];

    /// Returns the name, such as `too-large`.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Returns the kind with this [name](Self::name). One of a later release counts as `Invalid`.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self::ALL.iter().find(|(_, known)| *known == name).map_or(Self::Invalid, |(kind, _)| *kind)
    }

    /// Returns the kind with this code. One of a later release counts as `Invalid`.
    pub(super) fn of_code(code: u8) -> Self {
        Self::ALL.get(usize::from(code)).map_or(Self::Invalid, |(kind, _)| *kind)
    }

    /// Returns a problem of this kind.
    pub fn because(self, message: impl Into<String>) -> Problem {
        Problem { kind: self, message: message.into() }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Problem {}

impl From<DecodeError> for Problem {
    fn from(why: DecodeError) -> Self {
        ProblemKind::Invalid.because(format!("cannot decode {why}"))
    }
}

impl From<SyncError<ActorId>> for Problem {
    fn from(why: SyncError<ActorId>) -> Self {
        let kind = match why {
            SyncError::ActorReused => ProblemKind::ActorReused,
            SyncError::Replica(_) => ProblemKind::Storage,
            _ => ProblemKind::Invalid,
        };
        kind.because(why.to_string())
    }
}

//! The crate's error type. An operation that fails leaves the state unchanged.

use std::fmt;

use causal::{DecodeError, Dot, DoubleSpentDot, FarFuture, MintError};

/// The reason an edit or a merge was rejected. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error<A> {
    /// One dot has two payloads: two replicas share an actor, or an actor restarted without its history.
    DoubleSpent(DoubleSpentDot<A>),
    /// Incoming data holds dots of this replica's actor that the replica has not minted. The replica was restored from
    /// a copy, lost its latest writes, or shares its actor with another. [`Replica::renew`](crate::Replica::renew)
    /// gives it a new actor.
    Amnesia {
        /// The affected actor.
        actor: A,
        /// The actor's greatest counter in the incoming data.
        seen: u64,
        /// The greatest counter that the actor knows it has minted.
        minted: u64,
    },
    /// The actor has used all its counters.
    Exhausted(A),
    /// No dot could be leased from the host.
    Lease(String),
    /// Storage could not be read or written or is damaged, or a value cannot be stored.
    Records(String),
    /// A timestamp is too far ahead of this replica's wall clock.
    FarFuture(FarFuture),
    /// A number would overflow.
    Overflow,
    /// An edit nests boxes deeper than [`MAX_DEPTH`](crate::MAX_DEPTH), or moves a node of a [`Tree`](crate::Tree)
    /// into its own subtree.
    TooDeep,
    /// An index is out of range for a sequence, or inside a character.
    OutOfRange {
        /// The requested index.
        index: usize,
        /// The length of the sequence.
        len: usize,
    },
    /// The actor holds too few rights for an operation on a bounded counter.
    Rights(Shortage<A>),
    /// Bytes could not be decoded.
    Decode(DecodeError),
    /// The token belongs to another object or type, or was not sealed with this seal.
    ForeignToken,
    /// The token is damaged, too long, or from a newer release.
    #[cfg(feature = "token")]
    Token(causal::TokenError),
    /// A token's client, or the sender of a digest, has seen writes that this replica lacks. Merge those first.
    Behind,
    /// The object has changed since the token was issued, and the edit cannot apply to what the client saw. Read again.
    /// Also, an edit of a [`Tree`](crate::Tree) names a node that is not there, or an edit names such a conflict.
    Stale,
}

/// Details of a bounded counter operation that failed for lack of rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage<A> {
    /// The number of rights requested.
    pub wanted: u64,
    /// The number of rights this replica holds.
    pub held: u64,
    /// The other actors that hold rights, largest holder first. Ask them for a transfer.
    pub holders: Vec<(A, u64)>,
}

impl<A: fmt::Debug> fmt::Display for Error<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::DoubleSpent(dot) => dot.fmt(f),
            Error::Amnesia { actor, seen, minted } => write!(
                f,
                "{actor:?} has minted dots up to {minted}, but dot {seen} exists: the replica was restored from a copy, lost its latest writes or shares its actor; renew the replica"
            ),
            Error::Exhausted(actor) => write!(f, "{actor:?} has used all its counters; renew the replica"),
            Error::Lease(why) => write!(f, "cannot lease a dot: {why}"),
            Error::Records(why) => write!(f, "storage error: {why}"),
            Error::FarFuture(why) => why.fmt(f),
            Error::Overflow => write!(f, "the number would overflow"),
            Error::TooDeep => write!(
                f,
                "the edit nests more than {} levels deep, or moves a node or a value into itself",
                crate::MAX_DEPTH
            ),
            Error::OutOfRange { index, len } if index < len => {
                write!(f, "index {index} is inside a character, or starts a reversed range")
            }
            Error::OutOfRange { index, len } => write!(f, "index {index} is out of range for length {len}"),
            Error::Rights(Shortage { wanted, held, holders }) => {
                write!(f, "{wanted} rights are needed and {held} are here: {} are missing", wanted - held)?;
                match holders.first() {
                    Some((actor, rights)) => write!(f, "; ask {actor:?}, who has {rights}"),
                    None => write!(f, ", and no other actor has any"),
                }
            }
            Error::Decode(why) => write!(f, "cannot decode {why}"),
            Error::ForeignToken => write!(f, "the token belongs to another object or type, or has a different seal"),
            #[cfg(feature = "token")]
            Error::Token(why) => write!(f, "invalid token: {why}"),
            Error::Behind => write!(f, "the client has seen writes that this replica lacks; merge them first"),
            Error::Stale => write!(
                f,
                "the object has changed since the token was issued, or has no such node or conflict; read it again"
            ),
        }
    }
}

impl<A: fmt::Debug> std::error::Error for Error<A> {}

impl<A> From<DoubleSpentDot<A>> for Error<A> {
    fn from(dot: DoubleSpentDot<A>) -> Self {
        Error::DoubleSpent(dot)
    }
}

impl<A, E: fmt::Display> From<MintError<A, E>> for Error<A> {
    fn from(why: MintError<A, E>) -> Self {
        match why {
            MintError::Amnesia { actor, seen, minted } => Error::Amnesia { actor, seen, minted },
            MintError::Exhausted { actor } => Error::Exhausted(actor),
            MintError::Lease(why) => Error::Lease(why.to_string()),
        }
    }
}

impl<A> From<DecodeError> for Error<A> {
    fn from(why: DecodeError) -> Self {
        Error::Decode(why)
    }
}

impl<A> Error<A> {
    /// Returns the dot with two payloads, if this is [`Error::DoubleSpent`].
    #[must_use]
    pub fn double_spent(&self) -> Option<&Dot<A>> {
        match self {
            Error::DoubleSpent(DoubleSpentDot(dot)) => Some(dot),
            _ => None,
        }
    }
}

/// The maximum nesting depth of recursive types, both encoded and in memory. See [`Boxed`](crate::Boxed).
pub const MAX_DEPTH: u16 = 100;

/// The reason that two replicas could not sync. What was received before it stays merged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SyncError<A> {
    /// The bytes were damaged, lost or repeated on their way, or are not those of the sync protocol.
    Damaged(String),
    /// The peer has another type of object, or a field with another type.
    OtherType,
    /// The peer speaks this version of the protocol, which is newer.
    OtherVersion(u8),
    /// A message has this many bytes, which exceeds the limit.
    TooLong(u64),
    /// The replicas hold different edits of one actor under the same dots. Merging them would lose both.
    ActorReused,
    /// The local replica could not store or merge a change.
    Replica(Error<A>),
}

impl<A: fmt::Debug> fmt::Display for SyncError<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged(why) => write!(f, "the peer's bytes are damaged: {why}; connect again with a new session"),
            Self::OtherType => write!(f, "the peer has another type of object, or a field with another type"),
            Self::OtherVersion(version) => write!(f, "the peer speaks version {version} of the sync protocol; upgrade"),
            Self::TooLong(bytes) => write!(f, "a sync message of {bytes} bytes exceeds the limit"),
            Self::ActorReused => write!(
                f,
                "two replicas have made different edits as one actor, so they cannot merge; copy one's values into a new replica"
            ),
            Self::Replica(why) => why.fmt(f),
        }
    }
}

impl<A: fmt::Debug> std::error::Error for SyncError<A> {}

impl<A> From<Error<A>> for SyncError<A> {
    fn from(why: Error<A>) -> Self {
        match why {
            Error::DoubleSpent(_) => Self::ActorReused,
            Error::Decode(why) => why.into(),
            why => Self::Replica(why),
        }
    }
}

impl<A> From<DecodeError> for SyncError<A> {
    fn from(why: DecodeError) -> Self {
        match why.reason {
            causal::Reason::OtherKind(_) => Self::OtherType,
            _ => Self::Damaged(format!("cannot decode {why}")),
        }
    }
}

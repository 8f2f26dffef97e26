//! The messages between a device and a node, for one document.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use causal::{ActorId, DecodeError, Reader, Reason};
use sha2::{Digest as _, Sha256};

use crate::bytes::{put_counted, put_varint};
use crate::hub::problem::{Problem, ProblemKind};
use crate::kernel::repair::{Address, Link};
use crate::sync::history;

pub(super) type Change = history::Change<ActorId>;
pub(super) type Version = history::Version<ActorId>;

/// The name and version of the protocol, as a WebSocket subprotocol.
pub const SUBPROTOCOL: &str = "dotted.v1";
/// The whole WebSocket message with which a node asks a client to upload the edits of all its documents in the order in which they
/// were made, because a check may read one document to judge another.
pub const UPLOAD_IN_ORDER: &[u8] = &[0, 0, 1];
/// The limit on a device's presence, as JSON.
pub const MAX_PRESENCE_BYTES: usize = 2_048;

/// The first byte of the message that opens a typed document.
pub(super) const OPEN_TYPED: u8 = 13;
/// That of [`Up::Refill`].
pub(super) const REFILL: u8 = 10;
/// That of [`Up::Changes`] if one of them is a run.
const CHANGES_WITH_RUNS: u8 = 15;

/// The start of the message of the problem `forbidden`, if the bucket's function has refused an upload. The reason follows.
const REFUSED: &str = "the backend has refused the edit: ";

/// The names of the creations that a document stems from. There are several if nodes created it concurrently.
pub type Lives = BTreeSet<Vec<u8>>;

/// Random bytes that entitle a device to write as one actor.
pub type Secret = [u8; 16];

/// Returns the actor of a secret: the first bytes of its SHA-256.
pub(super) fn actor_of(secret: &Secret) -> ActorId {
    ActorId(Sha256::digest(secret)[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

pub(super) fn write_lives(lives: &Lives, out: &mut Vec<u8>) {
    put_varint(lives.len() as u64, out);
    lives.iter().for_each(|life| put_counted(life, out));
}

pub(super) fn read_lives(from: &mut Reader<'_>) -> Result<Lives, DecodeError> {
    (0..from.varint()?).map(|_| Ok(from.counted()?.to_vec())).collect()
}

pub(super) fn read_changes(from: &mut Reader<'_>) -> Result<Vec<Change>, DecodeError> {
    std::iter::from_fn(|| (!from.rest().is_empty()).then(|| Change::read(from))).collect()
}

/// Splits changes into the units that a check accepts or refuses.
pub(super) fn by_edit<C: Borrow<Change>>(changes: &[C]) -> impl Iterator<Item = &[C]> {
    changes.chunk_by(|earlier, _| earlier.borrow().count() == 1 && earlier.borrow().at_ms() == 0)
}

fn rest<'m>(from: &mut Reader<'m>) -> Result<&'m [u8], DecodeError> {
    from.take(from.rest().len())
}

/// Returns a decoded message, unless bytes follow it.
fn whole<T>(message: T, from: &Reader<'_>) -> Result<T, DecodeError> {
    if from.rest().is_empty() { Ok(message) } else { Err(from.refuse(Reason::NotCanonical)) }
}

/// The verdict of a bucket's function on an upload.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub(super) reason: String,
    /// The places whose edits are refused. The empty address stands for all.
    pub(super) places: Vec<Address<ActorId>>,
}

impl Refusal {
    /// Returns the problem that stands for it, until the device has [asked for refusals](Up::WantRefusals).
    pub(super) fn to_problem(&self) -> Problem {
        ProblemKind::Forbidden.because(format!("{REFUSED}{}", self.reason))
    }

    /// Returns the reason, if a problem stands for a refusal.
    pub(super) fn reason_in(problem: &Problem) -> Option<&str> {
        if problem.kind == ProblemKind::Forbidden { problem.message.strip_prefix(REFUSED) } else { None }
    }

    fn write(&self, out: &mut Vec<u8>) {
        put_counted(self.reason.as_bytes(), out);
        for place in &self.places {
            put_varint(place.len() as u64, out);
            for link in place {
                link.write(out);
            }
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let reason = String::from_utf8_lossy(from.counted()?).into();
        let mut places = Vec::new();
        while !from.rest().is_empty() {
            let len = from.varint()?;
            // Each level of JSON is at least one level of stores.
            if len > crate::MAX_DEPTH.into() {
                return Err(from.refuse(Reason::NotCanonical));
            }
            places.push((0..len).map(|_| Link::read(from)).collect::<Result<_, _>>()?);
        }
        Ok(Self { reason, places })
    }
}

/// A message from a device. It waits for the answer to an upload (`Create`, `Changes`, `Patch`, `Refill`) before the next.
pub(super) enum Up<'m> {
    /// The key, what the device has, and whether the document is typed.
    Open(&'m [u8], Lives, Version, bool),
    Close,
    Prove(Secret),
    Create,
    Changes(Vec<Change>),
    /// The version of the digest that it answers, the device's own entries of its version, and an encoded patch.
    Patch([Version; 2], &'m [u8]),
    Digest(&'m [u8]),
    AskDigest,
    Presence(&'m [u8]),
    /// The subscription starts over, with the whole document as a patch.
    Restart,
    /// Like `Patch`, with edits of any actors, which the cluster has lost.
    Refill([Version; 2], &'m [u8]),
    Delete,
    /// From now on the device takes [`Down::Refused`]. Only one of 0.6.0 says so, to a node that has refused an upload.
    WantRefusals,
}

impl<'m> Up<'m> {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Open(key, lives, version, is_typed) => {
                out.push(if *is_typed { OPEN_TYPED } else { 0 });
                put_counted(key, &mut out);
                write_lives(lives, &mut out);
                version.write(&mut out);
            }
            Self::Close => out.push(1),
            Self::Prove(secret) => out.extend([&[2], &secret[..]].concat()),
            Self::Create => out.push(3),
            Self::Changes(changes) if changes.iter().any(|change| change.end_of_run.is_some()) => {
                out.push(CHANGES_WITH_RUNS);
                for (at, change) in changes.iter().enumerate() {
                    change.write_after(changes[..at].last(), &mut out);
                }
            }
            Self::Changes(changes) => {
                out.push(4);
                changes.iter().for_each(|change| change.write(&mut out));
            }
            Self::Patch(versions, patch) | Self::Refill(versions, patch) => {
                out.push(if matches!(self, Self::Patch(..)) { 5 } else { REFILL });
                versions.iter().for_each(|version| version.write(&mut out));
                out.extend(*patch);
            }
            Self::Digest(digest) => out.extend([&[6], *digest].concat()),
            Self::AskDigest => out.push(7),
            Self::Presence(state) => out.extend([&[8], *state].concat()),
            Self::Restart => out.push(9),
            Self::Delete => out.push(12),
            Self::WantRefusals => out.push(14),
        }
        out
    }

    pub(super) fn from_bytes(bytes: &'m [u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        let message = match from.array()? {
            [tag @ (0 | OPEN_TYPED)] => Self::Open(from.counted()?, read_lives(from)?, Version::read(from)?, tag > 0),
            [1] => Self::Close,
            [2] => Self::Prove(from.array()?),
            [3] => Self::Create,
            [4] => Self::Changes(read_changes(from)?),
            [5] => Self::Patch([Version::read(from)?, Version::read(from)?], rest(from)?),
            [6] => Self::Digest(rest(from)?),
            [7] => Self::AskDigest,
            [8] => Self::Presence(rest(from)?),
            [9] => Self::Restart,
            [REFILL] => Self::Refill([Version::read(from)?, Version::read(from)?], rest(from)?),
            [12] => Self::Delete,
            [14] => Self::WantRefusals,
            [CHANGES_WITH_RUNS] => {
                let mut changes = Vec::new();
                while !from.rest().is_empty() {
                    changes.push(Change::read_after(changes.last(), from)?);
                }
                Self::Changes(changes)
            }
            _ => return Err(from.refuse(Reason::NotCanonical)),
        };
        whole(message, from)
    }
}

/// A message from a node.
pub(super) enum Down<'m> {
    /// The limit on an upload, and the document's lives: none if it does not exist.
    Opened(u64, Lives),
    Changes(Vec<Change>),
    /// The node's version, and a sealed patch.
    Patch(Version, &'m [u8]),
    /// The entries of the version that a quorum holds and that no other message has told.
    Have(Version),
    /// Like `Have`, and the answer to an upload.
    Done(Version),
    Problem(Problem),
    AskDigest,
    Digest(&'m [u8]),
    Deleted,
    /// Another device's id, user and presence. An empty presence says that it has left.
    Presence(u64, &'m [u8], &'m [u8]),
    /// Only for the device's node: no device is recorded as syncing the document.
    Unclaimed,
    /// The answer to an upload that the bucket's function has refused.
    Refused(Refusal),
}

impl<'m> Down<'m> {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Opened(limit_bytes, lives) => {
                out.push(0);
                put_varint(*limit_bytes, &mut out);
                write_lives(lives, &mut out);
            }
            Self::Changes(changes) => {
                out.push(1);
                changes.iter().for_each(|change| change.write(&mut out));
            }
            Self::Patch(version, patch) => {
                out.push(2);
                version.write(&mut out);
                out.extend(*patch);
            }
            Self::Have(version) | Self::Done(version) => {
                out.push(3 + u8::from(matches!(self, Self::Done(_))));
                version.write(&mut out);
            }
            Self::Problem(problem) => out.extend([&[5, problem.kind as u8], problem.message.as_bytes()].concat()),
            Self::AskDigest => out.push(6),
            Self::Digest(digest) => out.extend([&[7], *digest].concat()),
            Self::Deleted => out.push(8),
            Self::Unclaimed => out.push(10),
            Self::Refused(refusal) => {
                out.push(14);
                refusal.write(&mut out);
            }
            Self::Presence(id, user, state) => {
                out.extend([&[9], &id.to_le_bytes()[..]].concat());
                put_counted(user, &mut out);
                out.extend(*state);
            }
        }
        out
    }

    pub(super) fn from_bytes(bytes: &'m [u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        let message = match from.array()? {
            [0] => Self::Opened(from.varint()?, read_lives(from)?),
            [1] => Self::Changes(read_changes(from)?),
            [2] => Self::Patch(Version::read(from)?, rest(from)?),
            [3] => Self::Have(Version::read(from)?),
            [4] => Self::Done(Version::read(from)?),
            [5] => {
                let [code] = from.array()?;
                Self::Problem(ProblemKind::of_code(code).because(String::from_utf8_lossy(rest(from)?)))
            }
            [6] => Self::AskDigest,
            [7] => Self::Digest(rest(from)?),
            [8] => Self::Deleted,
            [9] => Self::Presence(u64::from_le_bytes(from.array()?), from.counted()?, rest(from)?),
            [10] => Self::Unclaimed,
            [14] => Self::Refused(Refusal::read(from)?),
            _ => return Err(from.refuse(Reason::NotCanonical)),
        };
        whole(message, from)
    }

    /// Encodes messages as a coordinator's answer.
    pub(super) fn answer(messages: &[Self]) -> Vec<u8> {
        let mut out = Vec::new();
        messages.iter().for_each(|message| put_counted(&message.to_bytes(), &mut out));
        out
    }

    pub(super) fn in_answer(bytes: &'m [u8]) -> Result<Vec<Self>, DecodeError> {
        let mut from = Reader::new(bytes);
        std::iter::from_fn(|| (!from.rest().is_empty()).then(|| from.counted().and_then(Self::from_bytes))).collect()
    }
}

impl Problem {
    /// Encodes the message that tells a device of the problem.
    #[must_use]
    pub fn to_message(&self) -> Vec<u8> {
        Down::Problem(self.clone()).to_bytes()
    }

    /// Encodes the problem as the answer to a [`Request`](super::Request).
    #[must_use]
    pub fn to_answer(&self) -> Vec<u8> {
        Down::answer(&[Down::Problem(self.clone())])
    }
}

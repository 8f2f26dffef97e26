//! The messages of the sync protocol. Each is the payload of one frame.

use causal::{DecodeError, Reader, Reason};

use crate::bytes::type_hash;
use crate::sync::history::{Change, Version};
use crate::{Digest, Patch, StoreBytes, SyncError};

const MAGIC: &[u8; 3] = b"dcy";
const VERSION: u8 = 1;

pub(super) enum Message<S: StoreBytes> {
    /// The first message: the sender's version.
    Hello(Version<S::Actor>),
    /// Changes that the receiver lacks.
    Changes(Vec<Change<S::Actor>>),
    /// Entries of the sender's version that have advanced. It has stored those changes.
    Have(Version<S::Actor>),
    /// The sender no longer keeps all the changes that the receiver lacks.
    AskDigest,
    Digest(Digest<S>),
    /// The answer to a digest, with the sender's version.
    Patch(Version<S::Actor>, Patch<S>),
}

impl<S: StoreBytes> Message<S> {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Hello(version) => {
                out.extend([&[0], &MAGIC[..], &[VERSION], &type_hash::<S>()].concat());
                version.write(&mut out);
            }
            Self::Changes(changes) => {
                out.push(1);
                changes.iter().for_each(|change| change.write(&mut out));
            }
            Self::Have(version) => {
                out.push(2);
                version.write(&mut out);
            }
            Self::AskDigest => out.push(3),
            Self::Digest(digest) => out.extend([4].into_iter().chain(digest.to_bytes())),
            Self::Patch(version, patch) => {
                out.push(5);
                version.write(&mut out);
                patch.write(&mut out);
            }
        }
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, SyncError<S::Actor>> {
        let mut from = Reader::new(bytes);
        Ok(match from.array()? {
            [0] if from.array()? == *MAGIC => match from.array()? {
                [VERSION] if from.array()? == type_hash::<S>() => Self::Hello(Version::read(&mut from)?),
                [VERSION] => return Err(SyncError::OtherType),
                [other] => return Err(SyncError::OtherVersion(other)),
            },
            [1] => {
                let changes = std::iter::from_fn(|| (!from.rest().is_empty()).then(|| Change::read(&mut from)));
                Self::Changes(changes.collect::<Result<_, DecodeError>>()?)
            }
            [2] => Self::Have(Version::read(&mut from)?),
            [3] => Self::AskDigest,
            [4] => Self::Digest(Digest::from_bytes(from.rest())?),
            [5] => Self::Patch(Version::read(&mut from)?, Patch::read(from.rest())?),
            _ => return Err(from.refuse(Reason::NotCanonical).into()),
        })
    }
}

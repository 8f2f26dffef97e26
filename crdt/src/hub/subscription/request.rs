//! The requests that a subscription sends to the key's coordinator, and their encoding.

use std::collections::BTreeSet;

use causal::{ActorBytes as _, ActorId, DecodeError, Reader};

use crate::bytes::{put_counted, put_varint};
use crate::hub::message::{Down, Lives, Up, Version, read_lives, write_lives};

/// A pull or a push. It holds all that the coordinator needs, so any node can answer it, and it can be repeated.
#[derive(Debug, Default)]
pub struct Request<'r> {
    pub(super) lives: Lives,
    /// For a pull: the changes that the device has.
    pub(in crate::hub) version: Version,
    pub(in crate::hub) wants_digest: bool,
    /// For a push: the actors that the device has proved to be.
    pub(in crate::hub) actors: BTreeSet<ActorId>,
    /// The upload of a push, or the device's digest in a pull.
    pub(in crate::hub) body: &'r [u8],
    /// Whether its node is of a release that does not know [`Down::Unclaimed`].
    pub(super) is_of_old_node: bool,
    pub(in crate::hub) is_typed: bool,
}

impl<'r> Request<'r> {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![self.wants_digest.into()];
        write_lives(&self.lives, &mut out);
        self.version.write(&mut out);
        put_varint(self.actors.len() as u64, &mut out);
        for actor in &self.actors {
            actor.write(&mut out);
        }
        put_counted(self.body, &mut out);
        // An old node's request ends here. This byte says that the node knows `Down::Unclaimed`.
        out.push(1);
        if self.is_typed {
            out.push(1);
        }
        out
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`DecodeError`] if no [`Subscription`](super::Subscription) has made it.
    pub fn from_bytes(bytes: &'r [u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(bytes);
        Ok(Self {
            wants_digest: from.array()? == [1],
            lives: read_lives(from)?,
            version: Version::read(from)?,
            actors: (0..from.varint()?).map(|_| ActorId::read(from)).collect::<Result<_, _>>()?,
            body: from.counted()?,
            is_of_old_node: from.rest().is_empty(),
            is_typed: from.rest().get(1) == Some(&1),
        })
    }

    /// Returns the lives of the document that the device has synced with; none if it never has.
    #[must_use]
    pub fn lives(&self) -> &Lives {
        &self.lives
    }

    /// Returns whether it is a push that creates the document unless that exists.
    #[must_use]
    pub fn creates(&self) -> bool {
        self.body == Up::Create.to_bytes()
    }

    /// Returns whether it is a push that deletes the document, if that has one of its lives.
    #[must_use]
    pub fn deletes(&self) -> bool {
        self.body == Up::Delete.to_bytes()
    }

    #[cfg(any(unix, windows))]
    pub(in crate::hub) fn refills(&self) -> bool {
        self.body.first() == Some(&crate::hub::message::REFILL)
    }

    /// Returns whether it is a push that only records that a device syncs the document.
    #[must_use]
    pub fn claims(&self) -> bool {
        self.body.is_empty()
    }

    /// Returns the end of an answer to this pull that asks its node for a [claim](super::Subscription::claim).
    #[must_use]
    pub fn unclaimed(&self) -> Vec<u8> {
        if self.is_of_old_node { Vec::new() } else { Down::answer(&[Down::Unclaimed]) }
    }

    /// Returns the answer to a push that has stored none of its edits. The device takes these lives, and uploads the edits again.
    #[must_use]
    pub fn repeat_with(lives: &Lives, limit_bytes: u64) -> Vec<u8> {
        Down::answer(&[Down::Opened(limit_bytes, lives.clone()), Down::Done(Version::default())])
    }

    /// Removes a life, and returns whether the request had it.
    pub fn remove_life(&mut self, life: &[u8]) -> bool {
        self.lives.remove(life)
    }

    /// Returns the answer that says that the device's document was deleted.
    #[must_use]
    pub fn deleted() -> Vec<u8> {
        Down::answer(&[Down::Deleted])
    }
}

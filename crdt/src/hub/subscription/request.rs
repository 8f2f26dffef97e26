//! The requests that a subscription sends to the key's coordinator, and their encoding.

use std::collections::BTreeSet;

use causal::{ActorBytes as _, ActorId, DecodeError, Reader};

use crate::bytes::{put_counted, put_varint};
use crate::hub::message::{Down, Lives, Up, Version, by_edit, read_lives, write_lives};

/// A pull or a push. It holds all that the coordinator needs, so any node can answer it, and it can be repeated.
#[derive(Debug, Default)]
pub struct Request<'r> {
    pub(super) lives: Lives,
    /// For a pull: the changes that the device has. For a deletion: those that it had when it deleted.
    pub(in crate::hub) version: Version,
    pub(in crate::hub) wants_digest: bool,
    /// The actors that the device has proved to be.
    pub(in crate::hub) actors: BTreeSet<ActorId>,
    /// The upload of a push, or the device's digest in a pull.
    pub(in crate::hub) body: &'r [u8],
    pub(in crate::hub) is_typed: bool,
    /// For a pull of a typed document: whether the device has had no answer on this connection.
    pub(super) is_first: bool,
    /// Whether the device may not write the document.
    pub(in crate::hub) is_read_only: bool,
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
        // Release 0.6.0 reads the first byte as the promise to understand `Down::Unclaimed`.
        out.extend([true, self.is_typed, self.is_first, self.is_read_only].map(u8::from));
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
            is_typed: from.rest().get(1) == Some(&1),
            is_first: from.rest().get(2) == Some(&1),
            is_read_only: from.rest().get(3) == Some(&1),
        })
    }

    /// Returns whether the device's last connection may have ended before it got the withheld values that its edit has brought back.
    #[cfg(any(unix, windows))]
    pub(in crate::hub) fn may_lack_withheld(&self) -> bool {
        self.is_first && !self.version.is_empty()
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

    /// Returns the upload of each edit in a push, in their order. A check sees them one by one.
    ///
    /// Initial values are no edit, and go with the first that follows them. A patch is one edit.
    #[must_use]
    pub fn edits(&self) -> Vec<Vec<u8>> {
        match Up::from_bytes(self.body) {
            Ok(Up::Changes(changes)) if !changes.is_empty() => {
                by_edit(&changes).map(|edit| Up::Changes(edit.to_vec()).to_bytes()).collect()
            }
            _ => vec![self.body.to_vec()],
        }
    }

    /// Returns this push with the upload of one of its [edits](Self::edits).
    #[must_use]
    pub fn of_edit<'e>(&self, edit: &'e [u8]) -> Request<'e> {
        Request {
            lives: self.lives.clone(),
            actors: self.actors.clone(),
            body: edit,
            is_typed: self.is_typed,
            ..Request::default()
        }
    }

    /// Returns whether it is a push that only records that a device syncs the document.
    #[must_use]
    pub fn claims(&self) -> bool {
        self.body.is_empty()
    }

    /// Returns the end of an answer to this pull that asks its node for a [claim](super::Subscription::claim).
    #[must_use]
    pub fn unclaimed(&self) -> Vec<u8> {
        Down::answer(&[Down::Unclaimed])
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

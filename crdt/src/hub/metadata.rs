//! The facts that a device stores beside its replica.

use std::collections::BTreeMap;

use causal::{ActorId, DecodeError, Reader};

use crate::hub::message::{Lives, Secret, actor_of, read_lives, write_lives};

#[derive(Clone, Default)]
pub(super) struct DeviceMetadata {
    pub(super) is_deleted: bool,
    /// Whether the device has deleted the document, and no node has confirmed that.
    pub(super) is_deleting: bool,
    pub(super) lives: Lives,
    pub(super) secrets: BTreeMap<ActorId, Secret>,
    /// The number of its own changes that a node had confirmed when this was stored.
    pub(super) confirmed: u64,
}

impl DeviceMetadata {
    pub(super) fn add_secrets(&mut self, secrets: impl IntoIterator<Item = Secret>) {
        self.secrets.extend(secrets.into_iter().map(|secret| (actor_of(&secret), secret)));
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![if self.is_deleting { 2 } else { self.is_deleted.into() }];
        write_lives(&self.lives, &mut out);
        out.extend(self.secrets.values().flatten());
        // It is shorter than a secret, so an earlier release ignores it.
        out.extend(Some(self.confirmed).filter(|count| *count > 0).into_iter().flat_map(u64::to_le_bytes));
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let Some((state, rest)) = bytes.split_first() else { return Ok(Self::default()) };
        let from = &mut Reader::new(rest);
        let lives = read_lives(from)?;
        let (secrets, rest) = from.rest().as_chunks();
        let confirmed = rest.try_into().map_or(0, u64::from_le_bytes);
        let mut metadata =
            Self { is_deleted: *state == 1, is_deleting: *state == 2, lives, confirmed, ..Self::default() };
        metadata.add_secrets(secrets.iter().copied());
        Ok(metadata)
    }
}

//! The facts that a device stores beside its replica.

use std::sync::Arc;

use causal::{ActorId, DecodeError, Reader, Reason};
use serde_json::Value;

use crate::btree::BTreeMap;
use crate::hub::message::{Lives, Secret, Version, actor_of, read_lives, write_lives};
use crate::hub::rejected::RejectedEdit;

/// It follows the last secret if there is more to store. That is JSON, padded with spaces to the length of some secrets. So an
/// earlier release takes both for secrets that it does not need.
const EXTENSION: Secret = *b"extension:\0\0\0\0\0\0";

#[derive(Clone, Default)]
pub(super) struct DeviceMetadata {
    pub(super) is_deleted: bool,
    /// Whether the device has deleted the document, and no node has confirmed that.
    pub(super) is_deleting: bool,
    /// The time of that deletion, which orders it among the edits of other documents.
    pub(super) deleted_ms: u64,
    /// The changes that the copy had at that deletion. A node keeps the document in its history if it has others.
    pub(super) deleted_version: Version,
    pub(super) lives: Lives,
    pub(super) secrets: BTreeMap<ActorId, Secret>,
    /// The number of its own changes that a node had confirmed when this was stored.
    pub(super) confirmed: u64,
    /// Whether its unsent changes are migrations, defaults and repairs, and none is an edit.
    pub(super) has_only_migrations: bool,
    /// How often it has taken back refused edits. That brings removed values back, so a copy with a lower count cannot just merge.
    pub(super) withdrawals: u64,
    pub(super) refused: Arc<RefusedEdits>,
    /// The value that its unsent deletion has discarded, if that had unsent edits. A refusal of the deletion lists it.
    pub(super) discarded: Option<Arc<Value>>,
}

/// The refused edits that the app has not dismissed.
#[derive(Default)]
pub(super) struct RefusedEdits {
    pub(super) all: Vec<RejectedEdit>,
    /// Their JSON. The metadata is encoded after each message, and they may be large.
    json: String,
}

impl RefusedEdits {
    pub(super) fn of(all: Vec<RejectedEdit>) -> Arc<Self> {
        let json = all.iter().map(RejectedEdit::to_json).collect::<Value>().to_string();
        Arc::new(Self { all, json })
    }
}

impl DeviceMetadata {
    pub(super) fn add_secrets(&mut self, secrets: impl IntoIterator<Item = Secret>) {
        self.secrets.extend(secrets.into_iter().map(|secret| (actor_of(&secret), secret)));
    }

    pub(super) fn add_refused(&mut self, edit: RejectedEdit) {
        self.refused = RefusedEdits::of([self.refused.all.clone(), vec![edit]].concat());
    }

    /// Returns the metadata of an empty copy. The refused edits outlast the copy in which they were made.
    pub(super) fn cleared(&self) -> Self {
        Self { withdrawals: self.withdrawals, refused: Arc::clone(&self.refused), ..Self::default() }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![if self.is_deleting { 2 } else { self.is_deleted.into() }];
        write_lives(&self.lives, &mut out);
        out.extend(self.secrets.values().flatten());
        let discarded = if self.is_deleting { self.discarded.as_deref() } else { None };
        let has_values = discarded.is_some() || !self.refused.all.is_empty();
        let has_counts = self.has_only_migrations || self.withdrawals > 0 || self.is_deleting;
        if has_counts || has_values {
            let mut version = Vec::new();
            self.deleted_version.write(&mut version);
            let version: Value = version.into_iter().collect();
            let counts = Value::Array(vec![
                self.has_only_migrations.into(),
                self.withdrawals.into(),
                self.deleted_ms.into(),
                version,
            ]);
            let refused = if self.refused.all.is_empty() { "[]" } else { &self.refused.json };
            let discarded = discarded.map(|value| format!(",{value}")).unwrap_or_default();
            let mut json = format!("[{counts},{refused}{discarded}]").into_bytes();
            json.resize(json.len().next_multiple_of(EXTENSION.len()), b' ');
            out.extend(EXTENSION);
            out.extend(json);
        }
        // It is shorter than a secret, so an earlier release ignores it.
        out.extend(Some(self.confirmed).filter(|count| *count > 0).into_iter().flat_map(u64::to_le_bytes));
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let Some((state, rest)) = bytes.split_first() else { return Ok(Self::default()) };
        let from = &mut Reader::new(rest);
        let lives = read_lives(from)?;
        let (chunks, rest) = from.rest().as_chunks();
        let confirmed = rest.try_into().map_or(0, u64::from_le_bytes);
        let mut metadata =
            Self { is_deleted: *state == 1, is_deleting: *state == 2, lives, confirmed, ..Self::default() };
        let mut parts = chunks.splitn(2, |chunk| *chunk == EXTENSION);
        metadata.add_secrets(parts.next().unwrap_or_default().iter().copied());
        if let Some(json) = parts.next() {
            metadata.read_extension(json.as_flattened()).ok_or(from.refuse(Reason::NotCanonical))?;
        }
        Ok(metadata)
    }

    fn read_extension(&mut self, json: &[u8]) -> Option<()> {
        let json: Value = serde_json::from_slice(json).ok()?;
        self.has_only_migrations = json[0][0].as_bool()?;
        self.withdrawals = json[0][1].as_u64()?;
        self.deleted_ms = json[0][2].as_u64().unwrap_or(0);
        // A deletion without a version has seen nothing.
        if let Some(numbers) = json[0][3].as_array() {
            let bytes: Vec<u8> = numbers.iter().map(|number| number.as_u64().unwrap_or(0) as u8).collect();
            self.deleted_version = Version::read(&mut Reader::new(&bytes)).ok()?;
        }
        self.refused =
            RefusedEdits::of(json[1].as_array()?.iter().map(RejectedEdit::from_json).collect::<Option<_>>()?);
        self.discarded = json.get(2).cloned().map(Arc::new);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_that_was_stored_without_a_version_has_seen_nothing() {
        let stored = [&[2, 0][..], &EXTENSION, b"[[false,0,7],[]]"].concat();
        let metadata = DeviceMetadata::from_bytes(&stored).unwrap();
        assert!(metadata.is_deleting && metadata.deleted_ms == 7 && metadata.deleted_version.is_empty());
    }
}

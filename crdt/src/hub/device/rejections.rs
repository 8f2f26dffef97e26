//! The list of a device's edits that will never sync.

use std::sync::Arc;

use serde_json::Value;

use crate::hub::content::Content;
use crate::hub::device::{Device, DeviceError};
use crate::hub::metadata::RefusedEdits;
use crate::hub::rejected::{RejectedChange, RejectedEdit, RejectionCause};
use crate::{Storage, Syncable as _};

/// The id of the edits that a deletion has stranded. They are not stored apart: the copy holds them.
const STRANDED: &str = "deleted";

impl<T: Storage, C: Content> Device<T, C> {
    /// Returns the edits that will never sync, oldest first: those that the backend has refused, and those that a deletion of the
    /// document has stranded. They stay until they are [dismissed](Self::dismiss_rejected).
    #[must_use]
    pub fn rejected(&self) -> Vec<RejectedEdit> {
        let mut all = self.metadata.refused.all.clone();
        if self.has_stranded_edits() {
            let reason = "the document was deleted before these edits were uploaded".to_owned();
            all.push(RejectedEdit {
                id: STRANDED.to_owned(),
                cause: RejectionCause::Deleted,
                reason,
                changes: self.whole_value(),
            });
        }
        all
    }

    /// Iterates over the ids of the [rejected](Self::rejected) edits, without copying their values.
    pub fn rejected_ids(&self) -> impl Iterator<Item = &str> {
        self.metadata
            .refused
            .all
            .iter()
            .map(|edit| edit.id.as_str())
            .chain(self.has_stranded_edits().then_some(STRANDED))
    }

    fn has_stranded_edits(&self) -> bool {
        self.metadata.is_deleted && self.unsent() > 0 && !self.has_no_unsent_edit()
    }

    fn whole_value(&self) -> Vec<RejectedChange> {
        vec![RejectedChange { new: Some(self.to_json()), ..RejectedChange::default() }]
    }

    /// Returns the value that a deletion must keep until it is confirmed, because the value has unsent edits.
    pub(super) fn value_to_discard(&self) -> Option<Arc<Value>> {
        if self.metadata.is_deleting {
            return self.metadata.discarded.clone();
        }
        let has_unsent_edit = self.unsent() > 0 && !self.has_no_unsent_edit();
        has_unsent_edit.then(|| Arc::new(self.to_json()))
    }

    /// Returns the changes of an unsent deletion: the edits that it has discarded, and the removal.
    pub(super) fn changes_of_deletion(&self) -> Vec<RejectedChange> {
        let to = |new| RejectedChange { new, ..RejectedChange::default() };
        let edits = self.metadata.discarded.as_deref().map(|value| to(Some(value.clone())));
        edits.into_iter().chain([to(None)]).collect()
    }

    /// Forgets a [rejected](Self::rejected) edit, and returns whether it was listed. For stranded edits that [resets](Self::reset) the copy.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn dismiss_rejected(&mut self, id: &str) -> Result<bool, DeviceError> {
        if !self.rejected_ids().any(|listed| listed == id) {
            return Ok(false);
        }
        if id == STRANDED {
            return self.reset().map(|()| true);
        }
        let rest = self.metadata.refused.all.iter().filter(|edit| edit.id != id);
        self.metadata.refused = RefusedEdits::of(rest.cloned().collect());
        self.save_metadata();
        self.durable.history()?;
        Ok(true)
    }

    /// Stops waiting for the unsent edits, for example because the token will never allow them. They are listed as
    /// [rejected](Self::rejected), with the whole value, and the copy is [reset](Self::reset). Returns whether there were any.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn reject_unsent(&mut self, reason: &str) -> Result<bool, DeviceError> {
        if self.unsent() == 0 || self.metadata.is_deleted {
            return Ok(false);
        }
        let changes = if self.metadata.is_deleting { self.changes_of_deletion() } else { self.whole_value() };
        let mut metadata = self.metadata.cleared();
        metadata.add_refused(RejectedEdit::refused(self.durable.new_actor()?, reason, changes));
        self.clear(metadata).map(|()| true)
    }
}

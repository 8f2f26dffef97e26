//! [`RejectedEdit`], an edit that will never sync, and its stored form.

use causal::ActorId;
use serde_json::{Value, json};

use crate::PathSegment;
pub use crate::types::json::replay::RejectedChange;

/// Edits that a device has made, and that will never sync. The device keeps them until the app dismisses them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RejectedEdit {
    /// The name by which it is dismissed, among those of its document.
    pub id: String,
    /// The event that keeps it from syncing.
    pub cause: RejectionCause,
    /// The reason, for people.
    pub reason: String,
    /// The places that the edits had changed.
    pub changes: Vec<RejectedChange>,
}

/// The cause of a [`RejectedEdit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RejectionCause {
    /// The backend has refused it, or the app has given up waiting for the right to write.
    Refused,
    /// The document was deleted before the edit was uploaded.
    Deleted,
}

impl RejectionCause {
    /// Returns the name that the npm package uses: `refused` or `deleted`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Deleted => "deleted",
        }
    }
}

pub(super) fn path_to_json(path: &[PathSegment]) -> Value {
    let segment =
        |it: &PathSegment| if let PathSegment::Index(index) = it { json!(index) } else { json!(it.to_string()) };
    path.iter().map(segment).collect()
}

impl RejectedEdit {
    /// `unique` is an actor that was just drawn.
    pub(super) fn refused(unique: ActorId, reason: &str, changes: Vec<RejectedChange>) -> Self {
        Self { id: format!("{:016x}", unique.0), cause: RejectionCause::Refused, reason: reason.to_owned(), changes }
    }

    /// Returns it as a JSON object with the same fields. A change has no member for a value that is `None`.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let change = |change: &RejectedChange| {
            let mut object = json!({"path": path_to_json(&change.path)});
            for (name, value) in [("old", &change.old), ("new", &change.new), ("record", &change.record)] {
                if let Some(value) = value {
                    object[name] = value.clone();
                }
            }
            object
        };
        let changes: Value = self.changes.iter().map(change).collect();
        json!({"id": self.id, "cause": self.cause.name(), "reason": self.reason, "changes": changes})
    }

    pub(super) fn from_json(json: &Value) -> Option<Self> {
        let segment = |it: &Value| match it.as_u64() {
            Some(index) => usize::try_from(index).ok().map(PathSegment::Index),
            None => it.as_str().map(|name| PathSegment::Name(name.to_owned())),
        };
        let change = |it: &Value| {
            let path = it["path"].as_array()?.iter().map(segment).collect::<Option<_>>()?;
            let [old, new, record] = ["old", "new", "record"].map(|name| it.get(name).cloned());
            Some(RejectedChange { path, old, new, record })
        };
        Some(Self {
            id: json["id"].as_str()?.to_owned(),
            cause: if json["cause"] == "deleted" { RejectionCause::Deleted } else { RejectionCause::Refused },
            reason: json["reason"].as_str()?.to_owned(),
            changes: json["changes"].as_array()?.iter().map(change).collect::<Option<_>>()?,
        })
    }
}

//! The changes in a stored part, each with its [basis](crate::types::json::observe::basis).
//!
//! A basis precedes its change, and has the form of one. It follows a head that no actor can have, so releases up to 0.6.0 skip it.

use causal::{ActorId, CausalContext, DecodeError, Reader};

use crate::hub::message::Change;
use crate::sync::history::Head;

/// An actor without changes has no hash.
const BASIS: Head = Head { count: 0, hash: 1, at_ms: 0 };

pub(super) struct StoredChange {
    pub(super) change: Change,
    /// It stays encoded, since a load merges few of the changes that it reads. `None` if it would be empty, or a release up to 0.6.0
    /// has stored the change.
    pub(super) basis: Option<Vec<u8>>,
}

pub(super) fn write(change: &Change, basis: &CausalContext<ActorId>, part: &mut Vec<u8>) {
    if !basis.is_empty() {
        Change::new(change.actor, BASIS, 0, basis.to_bytes()).write(part);
    }
    change.write(part);
}

pub(super) fn read(from: &mut Reader<'_>) -> Result<StoredChange, DecodeError> {
    let first = Change::read(from)?;
    if first.after == BASIS {
        Ok(StoredChange { change: Change::read(from)?, basis: Some(first.delta) })
    } else {
        Ok(StoredChange { change: first, basis: None })
    }
}

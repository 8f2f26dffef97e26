//! The changes in a stored part, each with its [basis](crate::types::json::observe::basis).
//!
//! A basis precedes its change, and has the form of one. It follows a head that no actor can have, so releases up to 0.6.0 skip it.

use causal::{ActorId, CausalContext, DecodeError, Reader};

use crate::hub::message::{Change, read_changes};
use crate::sync::history::Head;

/// An actor without changes has no hash.
const BASIS: Head = Head { count: 0, hash: 1, at_ms: 0 };

pub(super) struct StoredChange {
    pub(super) change: Change,
    /// `None` if it would be empty, or a release up to 0.6.0 has stored the change.
    pub(super) basis: Option<CausalContext<ActorId>>,
}

pub(super) fn write(change: &Change, basis: &CausalContext<ActorId>, part: &mut Vec<u8>) {
    if !basis.is_empty() {
        Change::new(change.actor, BASIS, 0, basis.to_bytes()).write(part);
    }
    change.write(part);
}

pub(super) fn read_all(from: &mut Reader<'_>) -> Result<Vec<StoredChange>, DecodeError> {
    let mut all = Vec::new();
    let mut basis = None;
    for change in read_changes(from)? {
        if change.after == BASIS {
            basis = Some(CausalContext::from_bytes(&change.delta)?);
        } else {
            all.push(StoredChange { change, basis: basis.take() });
        }
    }
    Ok(all)
}

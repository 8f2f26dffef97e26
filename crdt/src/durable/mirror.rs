//! [`Mirror`], a copy of a replica that a thread reads without holding the replica.

use std::ops::Deref;

use causal::ActorId;

use crate::durable::Durable;
use crate::sync::history::Version;
use crate::{Delta, State, Storage, StoreBytes};

/// A copy of what a replica shows.
#[derive(Debug)]
pub struct Mirror<S: StoreBytes> {
    state: State<S>,
    version: Version<S::Actor>,
    /// The replica's [`Durable::jumps`] when this was copied.
    jumps: u64,
    has_defaults: bool,
}

impl<S: StoreBytes> Deref for Mirror<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

impl<S: StoreBytes<Actor = ActorId>, T: Storage> Durable<S, T> {
    /// Returns a mirror of the replica as it is now. An earlier one saves the copy if the history has the changes since.
    pub(crate) fn mirror(&self, earlier: Option<Mirror<S>>) -> Mirror<S> {
        let shown = self.defaults.as_ref().and_then(|defaults| defaults.shown.as_ref());
        let copy = || Mirror {
            state: shown.unwrap_or(self.state()).clone(),
            version: self.history.version.clone(),
            jumps: self.jumps,
            has_defaults: shown.is_some(),
        };
        earlier.and_then(|mirror| self.catch_up(mirror)).unwrap_or_else(copy)
    }

    fn catch_up(&self, mut mirror: Mirror<S>) -> Option<Mirror<S>> {
        let changes = self.history.missing(&mirror.version).filter(|_| mirror.jumps == self.jumps)?;
        // A change may hide a default.
        if mirror.has_defaults && !changes.is_empty() {
            return None;
        }
        for change in changes {
            mirror.state.take(&Delta::from_own_bytes(&change.delta).ok()?);
            mirror.version.raise(&change.actor, change.head());
        }
        Some(mirror)
    }
}

//! [`Content`], the kinds of document.

use causal::{ActorId, CausalContext};
use serde_json::Value;

use crate::hub::any_device::{self, AnyDevice, AnyStorage, Random};
use crate::hub::withdrawal::Replayable;
use crate::kernel::rebase::Rebase;
use crate::{Counter, DotStore, Edit, Error, Json, OpenError, State, StoreBytes};

/// The contents of a document: [`Json`], or a type of the app as [`Typed`](super::Typed).
#[expect(private_bounds, reason = "only this crate implements it")]
pub trait Content: Synced {
    /// The store that the app reads and edits.
    type Value: DotStore<Actor = ActorId>;

    /// Returns that store.
    fn value(&self) -> &Self::Value;

    /// Runs an edit of that store.
    #[doc(hidden)]
    fn edit<R, E: From<Error<ActorId>>>(
        place: &mut Edit<'_, Self>,
        change: impl FnOnce(&mut Edit<'_, Self::Value>) -> Result<R, E>,
    ) -> Result<R, E>;

    /// Returns the value as a node shows it.
    fn to_json(&self) -> Value;

    /// Records what a node needs to know of contents that were written without one.
    #[doc(hidden)]
    fn describe(_place: &mut Edit<'_, Self>) -> Result<(), Error<ActorId>> {
        Ok(())
    }

    /// Returns the state of a `Durable` with that store, which has never had a node.
    #[doc(hidden)]
    fn plain_state(storage: AnyStorage) -> Result<State<Self>, OpenError> {
        crate::hub::device::adoption::plain_state(storage)
    }

    /// Opens a device with these contents. A type without parameters overrides this, so that its device is compiled here.
    #[doc(hidden)]
    fn open_device(storage: AnyStorage, random: Random) -> Result<Box<dyn AnyDevice>, OpenError>
    where
        Self: Send + 'static,
    {
        any_device::open::<Self>(storage, random)
    }
}

/// The operations that the protocol needs of a document.
pub(super) trait Synced: StoreBytes<Actor = ActorId> {
    const IS_TYPED: bool;

    /// The type as which a node merges it. That reads the same deltas.
    type AtNode: Replayable;

    /// Returns whether all that a delta inserts into a sequence is anchored in it. Elements that are `seen` need no anchors.
    fn has_anchors_of(&self, delta: &Self, seen: &CausalContext<ActorId>) -> bool;

    fn each_counter(&self, visit: &mut dyn FnMut(&Counter));

    /// Returns a delta for `theirs` with all that gets a new name.
    fn rebased(&self, theirs: &Self, rebase: &Rebase<ActorId>) -> Self;

    /// Returns the document if it is JSON.
    #[cfg(any(unix, windows))]
    fn as_json(&self) -> Option<&Json> {
        None
    }

    /// Returns it in the form that a node has.
    fn at_node(&self) -> Self::AtNode;

    /// Returns the name of another type that the document holds, unless an actor that is not the device's has written this one.
    fn other_type(&self, _is_own: &dyn Fn(&ActorId) -> bool) -> Option<String> {
        None
    }

    /// Returns whether a delta writes only types that the document holds, if it holds any.
    #[cfg(any(unix, windows))]
    fn has_type_of(&self, _delta: &Self) -> bool {
        true
    }

    /// Returns the dots of the removed values that the state still holds, and that a device does not need. O(n).
    #[cfg(any(unix, windows))]
    fn withheld_dots(&self) -> CausalContext<ActorId> {
        CausalContext::new()
    }

    /// Returns whether a merged delta may hold a withheld value, or may have moved one into view.
    #[cfg(any(unix, windows))]
    fn concerns_withheld(&self, _delta: &crate::Delta<Self>) -> bool {
        false
    }

    /// Returns whether it has the removal of a tree's node, for which values may be withheld. O(n).
    #[cfg(any(unix, windows))]
    fn has_tree_removals(&self) -> bool {
        false
    }
}

impl Content for Json {
    type Value = Self;

    fn value(&self) -> &Self {
        self
    }

    fn edit<R, E>(
        place: &mut Edit<'_, Self>,
        change: impl FnOnce(&mut Edit<'_, Self>) -> Result<R, E>,
    ) -> Result<R, E> {
        change(place)
    }

    fn to_json(&self) -> Value {
        self.to_value()
    }

    fn open_device(storage: AnyStorage, random: Random) -> Result<Box<dyn AnyDevice>, OpenError> {
        any_device::open::<Self>(storage, random)
    }
}

impl Synced for Json {
    const IS_TYPED: bool = false;

    type AtNode = Self;

    fn has_anchors_of(&self, delta: &Self, seen: &CausalContext<ActorId>) -> bool {
        self.has_anchors_of(delta, seen)
    }

    fn each_counter(&self, visit: &mut dyn FnMut(&Counter)) {
        self.each_counter(visit);
    }

    fn rebased(&self, theirs: &Self, rebase: &Rebase<ActorId>) -> Self {
        self.rebased(theirs, rebase)
    }

    #[cfg(any(unix, windows))]
    fn as_json(&self) -> Option<&Json> {
        Some(self)
    }

    fn at_node(&self) -> Self {
        self.clone()
    }
}

//! [`Content`], the kinds of document.

use causal::{ActorId, CausalContext};
use serde_json::Value;

use crate::hub::any_device::{self, AnyDevice, AnyStorage, Random};
use crate::hub::rejected::RejectedChange;
use crate::kernel::rebase::Rebase;
use crate::kernel::repair::{Address, Link};
use crate::types::json::withdrawal::Withdrawal;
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

    /// Plans how to take back the unsent edits at some places. Returns `None` if the document has no addresses.
    fn withdrawal(_ours: &State<Self>, _theirs: &State<Self>, _places: &[Address<ActorId>]) -> Option<Withdrawal> {
        None
    }

    /// Describes each unsent edit, unless the document has no addresses.
    fn describe_unsent(_ours: &State<Self>, _theirs: &State<Self>) -> Option<Vec<RejectedChange>> {
        None
    }

    /// Makes a correction that [`Self::withdrawal`] has planned.
    fn correct(
        _root: &mut Edit<'_, Self>,
        _place: &[Link<ActorId>],
        _value: Option<&Value>,
    ) -> Result<(), Error<ActorId>> {
        Ok(())
    }

    /// Returns the name of another type that the document holds, unless an actor that is not the device's has written this one.
    fn other_type(&self, _is_own: &dyn Fn(&ActorId) -> bool) -> Option<String> {
        None
    }

    /// Returns whether a delta writes only types that the document holds, if it holds any.
    #[cfg(any(unix, windows))]
    fn has_type_of(&self, _delta: &Self) -> bool {
        true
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

    fn withdrawal(ours: &State<Self>, theirs: &State<Self>, places: &[Address<ActorId>]) -> Option<Withdrawal> {
        Some(Withdrawal::of_places(ours, theirs, places))
    }

    fn describe_unsent(ours: &State<Self>, theirs: &State<Self>) -> Option<Vec<RejectedChange>> {
        Some(Withdrawal::describe_all(ours, theirs))
    }

    fn correct(
        root: &mut Edit<'_, Self>,
        place: &[Link<ActorId>],
        value: Option<&Value>,
    ) -> Result<(), Error<ActorId>> {
        root.correct(place, value)
    }
}

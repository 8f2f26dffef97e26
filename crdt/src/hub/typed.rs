//! Documents that hold a type of the app.
//!
//! Such a document is a struct with the fields `value` and `types`. Its [tagged encoding](crate::bytes::tagged) gives its
//! structure, so a node merges it as [`Unknown`] fields. `types` has the names of the fields' types, which a node needs only
//! to show the values. Both fields carry the hash of the value's type, so `types` tells that type even if the value is empty.

use causal::{ActorId, CausalContext, DecodeError, Hlc};
use serde_json::Value;

use crate::bytes::change::{ChangeKind, Changes};
use crate::bytes::defaults::Defaults;
use crate::bytes::tagged::{FieldUse, convert, types_in};
use crate::bytes::units::Units;
use crate::bytes::{name_hash, type_hash};
use crate::hub::any_device::{self, AnyDevice, AnyStorage, Random};
use crate::hub::content::{Content, Synced};
use crate::hub::device::adoption::plain_state;
use crate::hub::rejected::RejectedChange;
use crate::hub::withdrawal::Replayable;
use crate::kernel::rebase::Rebase;
use crate::kernel::replay::{Dependent, Replay, Sides};
use crate::kernel::undo::Renames;
use crate::types::unknown::schema;
use crate::types::unknown::view::{Siblings, view};
use crate::{
    AwSet, Counter, Delta, DotStore, Edit, Error, OpenError, PathSegment, State, StoreBytes, StoreReader, StoreWriter,
    Unknown, dot_store,
};

const VALUE: &str = "value";
const TYPES: &str = "types";
/// The label of the types in a path. No field of the value has it.
const TYPES_LABEL: &str = "\0types";

type Types = AwSet<ActorId, String>;

/// A document that holds an `S`: a derived struct, or any other type of this crate.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Typed<S> {
    value: S,
    types: Types,
    unknown: Unknown,
}

/// A [`Typed`] document at a replica that does not have its type. It can be synced and shown, but its fields not edited.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Untyped {
    fields: Unknown,
}

impl<S: StoreBytes<Actor = ActorId>> DotStore for Typed<S> {
    type Actor = ActorId;

    const HAS_PAYLOADS: bool = true;

    crate::__by_field!(@versioned unknown { value types unknown });
    crate::__by_field!({ value types unknown } agrees shows clear copies renamed repairs removed_by);

    /// The names stay, because the edits of others may need them.
    fn revert(
        place: &mut Edit<'_, Self>,
        step: [&Self; 2],
        renames: &mut Renames<ActorId>,
    ) -> Result<(), Error<ActorId>> {
        S::revert(&mut place.field(|it| &it.value, |it| &mut it.value), step.map(|it| &it.value), renames)
    }
}

impl<S: StoreBytes<Actor = ActorId>> StoreBytes for Typed<S> {
    crate::__bytes_by_field!(derived);

    /// The value has the paths of a plain replica, so its defaults and migrations keep their dots when a device adopts that.
    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut Defaults<'_, ActorId>) {
        self.value.each_default(stored.map(|it| it.map(|it| &it.value)), walk);
        walk.field(TYPES_LABEL, &self.types, stored.map(|it| it.map(|it| &it.types)));
    }

    fn each_unit(&self, walk: &mut Units<ActorId>) {
        self.value.each_unit(walk);
        walk.permanent(TYPES_LABEL.as_bytes(), &self.types);
    }

    fn write_tagged(&self, to: &mut StoreWriter<ActorId>) {
        let kind = to.kind_of::<S>();
        self.unknown.write_with(
            &[(TYPES, kind, &|to| self.types.write_tagged(to)), (VALUE, kind, &|to| self.value.write_tagged(to))],
            to,
        );
    }

    fn read_tagged(from: &mut StoreReader<'_, ActorId>) -> Result<Self, DecodeError> {
        let (mut value, mut types) = Default::default();
        let unknown = Unknown::read_with(from, |from, name, id| match name {
            b"value" => from.field_if_decodable(id, &mut value),
            b"types" if id.kind == type_hash::<S>() => {
                types = Types::read_tagged(from)?;
                Ok(FieldUse::Read)
            }
            _ => from.unknown_field(),
        })?;
        Ok(Self { value, types, unknown })
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        if effect.iter().any(|it| it.unknown.undecodable().next().is_some()) {
            to.push(ChangeKind::Undecodable);
        }
        self.value.each_change(effect.map(|it| &it.value), to);
    }

    fn may_begin_with(&self, actor: &ActorId) -> bool {
        self.types.dots().of(actor).is_some()
    }

    fn carry(&self, to: &mut Changes) {
        self.value.carry(to);
    }
}

impl<S: StoreBytes<Actor = ActorId>> Content for Typed<S> {
    type Value = S;

    fn value(&self) -> &S {
        &self.value
    }

    fn edit<R, E: From<Error<ActorId>>>(
        place: &mut Edit<'_, Self>,
        change: impl FnOnce(&mut Edit<'_, S>) -> Result<R, E>,
    ) -> Result<R, E> {
        Unknown::guard(place, |it| &it.unknown, VALUE);
        let result = change(&mut place.field(|it| &it.value, |it| &mut it.value))?;
        let mut names = place.delta.names()?;
        if place.delta.value.is_bottom() {
            return Ok(result);
        }
        if place.now() == Hlc(0) {
            // Defaults must have the bytes of 0.3.0, which are their identity there.
            names.retain(|name| !schema::is_entry(name));
        } else if let Some(base) = place.base.filter(|base| !base.types.iter().any(|name| schema::is_entry(name)))
            && names.iter().any(|name| schema::is_entry(name))
        {
            names.extend(base.names()?);
        }
        Self::add_names(place, names)?;
        Ok(result)
    }

    fn describe(place: &mut Edit<'_, Self>) -> Result<(), Error<ActorId>> {
        Self::add_names(place, place.base.map(Self::names).transpose()?.unwrap_or_default())
    }

    /// It shows the empty fields of this version of the app.
    fn to_json(&self) -> Value {
        self.untyped(false).view_with(self.names().ok()).0
    }

    fn plain_state(storage: AnyStorage) -> Result<State<Self>, OpenError> {
        let plain = plain_state::<S>(storage)?;
        Ok(State::from_parts(Self { value: S::clone(&plain), ..Self::default() }, plain.context().clone()))
    }
}

impl<S: StoreBytes<Actor = ActorId>> Typed<S> {
    fn untyped(&self, is_delta: bool) -> Untyped {
        convert(self, is_delta).expect("an edit refuses what cannot be read without its type")
    }

    /// Returns the names that a node needs to show the contents. Fails if a node could not merge them.
    fn names(&self) -> Result<Vec<String>, Error<ActorId>> {
        let refusal = |name| format!("a node cannot merge `{name}`: implement its `write_tagged` and `read_tagged`");
        let (names, structs) = types_in(self).map_err(|name| Error::Records(refusal(name)))?;
        // A replica without the type reads fewer levels than an edit can reach.
        convert::<_, Untyped>(self, true).ok_or(Error::TooDeep)?;
        Ok([names, schema::entries(&structs)].concat())
    }

    fn add_names(place: &mut Edit<'_, Self>, mut names: Vec<String>) -> Result<(), Error<ActorId>> {
        names.retain(|name| place.base.is_none_or(|base| !base.types.contains(name)));
        names.into_iter().try_for_each(|name| place.field(|it| &it.types, |it| &mut it.types).add(name))
    }
}

impl<S: StoreBytes<Actor = ActorId>> Synced for Typed<S> {
    const IS_TYPED: bool = true;

    type AtNode = Untyped;

    fn at_node(&self) -> Untyped {
        self.untyped(false)
    }

    fn has_anchors_of(&self, delta: &Self, seen: &CausalContext<ActorId>) -> bool {
        self.untyped(false).has_anchors_of(&delta.untyped(true), seen)
    }

    fn each_counter(&self, visit: &mut dyn FnMut(&Counter)) {
        self.untyped(true).each_counter(visit);
    }

    fn rebased(&self, theirs: &Self, rebase: &Rebase<ActorId>) -> Self {
        let delta = self.untyped(false).rebased(&theirs.untyped(false), rebase);
        convert(&delta, true).expect("a rebase changes only dots")
    }

    fn other_type(&self, is_own: &dyn Fn(&ActorId) -> bool) -> Option<String> {
        let (kind, names) = self.unknown.fields_as::<Types>(TYPES).next()?;
        let name = names.iter().find(|name| name_hash(name) == kind).cloned().unwrap_or_default();
        self.types.dots().iter().all(|(actor, _)| is_own(actor)).then_some(name)
    }
}

dot_store!(Untyped<> by ActorId { fields: Unknown });

impl StoreBytes for Untyped {
    crate::__bytes_by_field!(derived);

    fn write_tagged(&self, to: &mut StoreWriter<ActorId>) {
        self.fields.write_with(&[], to);
    }

    fn read_tagged(from: &mut StoreReader<'_, ActorId>) -> Result<Self, DecodeError> {
        Unknown::read_with(from, |from, _, _| from.unknown_field()).map(|fields| Self { fields })
    }
}

impl Untyped {
    /// Returns the value as JSON, and the places that have several values. O(n).
    pub(super) fn view(&self) -> (Value, Vec<Siblings>) {
        self.view_with(None)
    }

    /// Returns the view in which these writes have won against their rivals, if they have any. O(n).
    #[cfg(any(unix, windows))]
    pub(super) fn view_in_favour_of(&self, written: &CausalContext<ActorId>) -> Option<(Value, Vec<Siblings>)> {
        let rivals = self.fields.rivals_of(written);
        if rivals.is_empty() {
            return None;
        }
        let mut favoured = self.clone();
        favoured.join(&CausalContext::new(), &Self::default(), &rivals);
        Some(favoured.view())
    }

    /// Like [`Self::view`]. The structs among an app's own names take the place of the document's.
    fn view_with(&self, own: Option<Vec<String>>) -> (Value, Vec<Siblings>) {
        let types: Vec<([u8; 3], Types)> = self.fields.fields_as(TYPES).collect();
        let stored = types.iter().flat_map(|(_, names)| names.iter());
        let stored = stored.filter(|name| own.is_none() || !schema::is_entry(name));
        let names: Vec<&str> = stored.chain(own.iter().flatten()).map(String::as_str).collect();
        view(&self.fields, VALUE, types.first().map(|(kind, _)| *kind), &names)
    }
}

impl Content for Untyped {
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
        self.view().0
    }

    fn open_device(storage: AnyStorage, random: Random) -> Result<Box<dyn AnyDevice>, OpenError> {
        any_device::open::<Self>(storage, random)
    }
}

impl Synced for Untyped {
    const IS_TYPED: bool = true;

    type AtNode = Self;

    fn at_node(&self) -> Self {
        self.clone()
    }

    fn has_anchors_of(&self, delta: &Self, seen: &CausalContext<ActorId>) -> bool {
        self.fields.has_anchors_of(&delta.fields, seen)
    }

    fn each_counter(&self, visit: &mut dyn FnMut(&Counter)) {
        self.fields.each_counter(visit);
    }

    fn rebased(&self, theirs: &Self, rebase: &Rebase<ActorId>) -> Self {
        Self { fields: self.fields.rebased(&theirs.fields, rebase) }
    }

    #[cfg(any(unix, windows))]
    fn has_type_of(&self, delta: &Self) -> bool {
        let known: Vec<[u8; 3]> = self.fields.kinds().collect();
        known.is_empty() || delta.fields.kinds().all(|kind| known.contains(&kind))
    }

    #[cfg(any(unix, windows))]
    fn withheld_dots(&self) -> CausalContext<ActorId> {
        self.fields.withheld_dots()
    }

    #[cfg(any(unix, windows))]
    fn concerns_withheld(&self, delta: &crate::Delta<Self>) -> bool {
        let removes = !crate::kernel::twins::held(delta.touched()).covers(delta.context());
        self.fields.concerns_withheld(&delta.touched().fields, removes)
    }

    #[cfg(any(unix, windows))]
    fn has_tree_removals(&self) -> bool {
        self.fields.has_removals()
    }
}

impl Replayable for Untyped {
    type Move = ();
    type Place = Vec<Vec<u8>>;

    fn replayed(sides: Sides<'_, Self>, replay: &mut Replay<'_>) -> Result<Self, Dependent> {
        Unknown::replayed(sides.map(|it| &it.fields), replay).map(|fields| Self { fields })
    }

    /// Later edits do not write the names of their types again.
    fn lasting_dots(&self) -> CausalContext<ActorId> {
        self.fields.dots_of(TYPES)
    }

    fn describe([with, without]: [&Self; 2], [added, _]: [&Self; 2]) -> Vec<RejectedChange> {
        let [new, old] = [with, without].map(Self::to_json);
        let mut changes = Vec::new();
        add_differences(&mut Vec::new(), [Some(&old), Some(&new)], &mut changes);
        // A write that has lost changes no value.
        if changes.is_empty() && !added.fields.dots_of(VALUE).intersection(&with.dots()).is_empty() {
            changes.push(RejectedChange { old: Some(old), new: Some(new), ..RejectedChange::default() });
        }
        changes
    }

    fn shown(&self) -> Value {
        let (value, siblings) = self.view();
        [value, siblings.len().into()].into()
    }

    fn place_of_typing(delta: &Delta<Self>) -> Option<Self::Place> {
        delta.touched().fields.place_of_typing(delta.context())
    }
}

/// Adds the members that differ between an old and a new value.
fn add_differences(path: &mut Vec<PathSegment>, [old, new]: [Option<&Value>; 2], changes: &mut Vec<RejectedChange>) {
    if let (Some(Value::Object(old)), Some(Value::Object(new))) = (old, new) {
        for name in old.keys().chain(new.keys().filter(|name| !old.contains_key(*name))) {
            path.push(PathSegment::Name(name.clone()));
            add_differences(path, [old.get(name), new.get(name)], changes);
            path.pop();
        }
    } else if old != new {
        changes.push(RejectedChange { path: path.clone(), old: old.cloned(), new: new.cloned(), record: None });
    }
}

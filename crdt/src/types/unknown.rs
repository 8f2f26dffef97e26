//! The fields of a derived struct that this version of an app does not know.
//!
//! Their [tagged encoding](crate::bytes::tagged) gives their structure, and that is all that merging, removing and
//! compacting need. They are held as such structures, with keys and payloads as bytes.

#[cfg(feature = "hub")]
mod boxes;
#[cfg(all(feature = "hub", any(unix, windows)))]
mod losers;
#[cfg(feature = "hub")]
mod rebase;
#[cfg(feature = "hub")]
mod replay;
#[cfg(feature = "hub")]
pub(crate) mod schema;
#[cfg(feature = "hub")]
mod trees;
mod undecodable;
#[cfg(feature = "hub")]
pub(crate) mod view;

use causal::{Actor, ActorBytes, ActorId, CausalContext, DecodeError, DotFun, Reason};

use crate::bytes::change::{ChangeKind, Changes};
use crate::bytes::tagged::{
    BOX, EMPTY, FIELDS, FieldId, FieldUse, ITEMS, MAP, NUMBER, OPAQUE, POSITIONAL, VALUES, VARINTS,
};
use crate::kernel::runs::VisitRun;
use crate::kernel::stable::{Cut, Keep};
use crate::kernel::store::Removal;
use crate::kernel::twins::held;
use crate::kernel::undo::Renames;
use crate::types::bytes::read_box;
use crate::types::list::conflicts::has_edit;
use crate::{Boxed, Contribution, DotMap, DotStore, Edit, Error, Held, Seq, StoreBytes, StoreReader, StoreWriter};

/// The fields of a [derived](crate::Crdt) struct that other versions of the app have. Every such struct has one field of
/// this type. They are saved, merged and synced, and removed with their struct.
///
/// A field to which another version gives another type is kept here too, and [reported](Self::retyped).
#[derive(Clone, Debug, PartialEq)]
pub struct Unknown<A: Actor = ActorId> {
    fields: Boxed<DotMap<FieldId, Any<A>>>,
}

/// A store of any type. It uses one of its parts, unless a peer is faulty.
#[derive(Clone, Debug, PartialEq)]
struct Any<A: Actor> {
    values: DotFun<A, Held<Vec<u8>>>,
    number: DotFun<A, Contribution<A>>,
    map: Boxed<DotMap<Vec<u8>, Any<A>>>,
    inner: Boxed<Any<A>>,
    varints: Boxed<Seq<A, u64>>,
    items: Boxed<Seq<A, Vec<u8>>>,
    fields: Unknown<A>,
}

impl<A: Actor> Default for Unknown<A> {
    fn default() -> Self {
        Self { fields: Boxed::default() }
    }
}

impl<A: Actor> Default for Any<A> {
    fn default() -> Self {
        let (values, number, fields) = Default::default();
        let (map, inner, varints, items) = Default::default();
        Self { values, number, map, inner, varints, items, fields }
    }
}

impl<A: Actor> DotStore for Any<A> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;

    crate::__by_field!(
        { values number map inner varints items fields }
        agrees join join_delta group walks clear copies removed_by revert
    );

    /// The edits inside a removed element of a list are garbage too, unless conflicts are kept.
    fn each_garbage(&self, cut: &Cut<A>, visit: &mut VisitRun<'_, A>) {
        let Self { values, number, map, inner, varints, items, fields } = self;
        macro_rules! each {
            ($($part:ident)+) => { $($part.each_garbage(cut, visit);)+ };
        }
        each!(values number map inner varints items fields);
        let list = self.list_items().filter(|_| cut.keep == Keep::Nothing && self.positional(0).is_some());
        let removed = list.into_iter().flat_map(DotMap::iter).filter(|(_, item)| item.positional(0).is_none());
        for (_, item) in removed.filter(|(_, item)| cut.seen.covers(&held(*item))) {
            item.each_stray(&Self::default(), visit);
        }
    }

    /// A list shows if it has an element or a conflict, as in an app that has the type.
    fn shows(&self) -> bool {
        let Self { values, number, map, inner, varints, items, fields } = self;
        match self.list_items() {
            Some(all) => all.iter().any(|(_, item)| {
                item.positional(0).is_some_and(Self::shows) || item.positional(1).is_some_and(has_edit)
            }),
            None => {
                [values.shows(), number.shows(), varints.shows(), items.shows()].contains(&true)
                    || map.shows()
                    || inner.shows()
                    || fields.shows()
            }
        }
    }
}

impl<A: Actor> Any<A> {
    fn positional(&self, at: u8) -> Option<&Self> {
        self.fields.iter().find(|(id, _)| *id.name == [at] && id.kind == POSITIONAL).map(|(_, part)| part)
    }

    /// Returns the items, if it has the structure of a list: a sequence of slots, and a map from dots to pairs.
    fn list_items(&self) -> Option<&DotMap<Vec<u8>, Self>> {
        /// An actor, and at least one byte of a counter.
        const MIN_ID_BYTES: usize = 9;
        let is_pair =
            |any: &Self| any.fields.iter().all(|(id, _)| id.kind == POSITIONAL && matches!(*id.name, [0 | 1]));
        let is_item =
            |(id, item): (&Vec<u8>, &Self)| id.len() >= MIN_ID_BYTES && !item.fields.is_bottom() && is_pair(item);
        let has_slots = self.positional(0).is_none_or(|slots| slots.items.store().is_some());
        self.positional(1)?.map.store().filter(|items| has_slots && is_pair(self) && items.iter().all(is_item))
    }
}

impl<A: Actor> Unknown<A> {
    /// Returns the names of the unknown fields that have contents.
    pub fn names(&self) -> impl Iterator<Item = String> + '_ {
        let unknown = self.iter().filter(|(id, any)| !id.is_undecodable && any.shows());
        unknown.map(|(id, _)| String::from_utf8_lossy(&id.name).into_owned())
    }

    /// Returns the names of the struct's own fields that are kept here, because this version of the app
    /// [cannot decode](crate::undecodable) an element of a sequence, log, `ZSet` or `AwMap` in them. Such a field reads as
    /// empty and refuses edits until that element is removed.
    pub fn undecodable(&self) -> impl Iterator<Item = String> + '_ {
        self.iter().filter(|(id, _)| id.is_undecodable).map(|(id, _)| String::from_utf8_lossy(&id.name).into_owned())
    }

    /// Returns the names of the struct's own fields that have contents of another type, from another version of the app.
    /// Each version sees only the writes of its own type. A write of the other is announced as [`ChangeKind::Retyped`].
    pub fn retyped(&self) -> impl Iterator<Item = String> + '_ {
        let retyped = self.iter().filter(|(id, any)| id.is_retyped && any.shows());
        retyped.map(|(id, _)| String::from_utf8_lossy(&id.name).into_owned())
    }

    /// Reports the writes to retyped fields among what a delta has added.
    #[doc(hidden)]
    pub fn report_retyped(&self, to: &mut Changes) {
        self.retyped().for_each(|name| to.push_under(name, ChangeKind::Retyped));
    }

    /// Reports the fields that are undecodable in what a delta has added or removed.
    #[doc(hidden)]
    pub fn report_undecodable(effect: [&Self; 2], to: &mut Changes) {
        let names: crate::btree::BTreeSet<String> = effect.into_iter().flat_map(Self::undecodable).collect();
        names.into_iter().for_each(|name| to.push_under(name, ChangeKind::Undecodable));
    }

    fn iter(&self) -> impl Iterator<Item = (&FieldId, &Any<A>)> {
        self.fields.store().into_iter().flat_map(DotMap::iter)
    }

    fn get(&self, id: &FieldId) -> Option<&Any<A>> {
        self.fields.store()?.get(id)
    }

    /// Descends into the fields. Their boxes are not the app's, so they do not count as depth.
    fn inside<'e>(place: &'e mut Edit<'_, Self>) -> Edit<'e, Boxed<DotMap<FieldId, Any<A>>>> {
        Edit { depth: 0, ..place.field(|it| &it.fields, |it| &mut it.fields) }
    }
}

/// A delta names a struct, not its fields: like those of a known struct, all of them take part in its merge.
impl<A: Actor> DotStore for Unknown<A> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;

    crate::__by_field!({ fields } agrees join group visitors shows copies);

    fn join_delta(&mut self, own: &CausalContext<A>, delta: &Self, theirs: &CausalContext<A>) {
        if self.fields.store().is_some() {
            let nothing = Any::default();
            self.fields.joined(|fields| {
                fields.retain(|id, any| {
                    if delta.get(id).is_none() {
                        any.join_delta(own, &nothing, theirs);
                    }
                    !any.is_bottom()
                });
            });
        }
        self.fields.join_delta(own, &delta.fields, theirs);
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<A>> {
        Self::inside(place).clear()
    }

    fn removed_by(&self, delta: &Self, removal: &Removal<A>) -> Self {
        let nothing = Any::default();
        let removed =
            self.iter().map(|(id, any)| (id.clone(), any.removed_by(delta.get(id).unwrap_or(&nothing), removal)));
        let removed: DotMap<FieldId, Any<A>> = removed.filter(|(_, any)| !any.is_bottom()).collect();
        Self { fields: if removed.is_empty() { Boxed::default() } else { Boxed::of(removed) } }
    }

    fn revert(place: &mut Edit<'_, Self>, step: [&Self; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        Boxed::revert(&mut Self::inside(place), step.map(|it| &it.fields), renames)
    }
}

/// A known field to write: its name, the hash of its type, and its encoder.
type Known<'a, A> = (&'a str, [u8; 3], &'a dyn Fn(&mut StoreWriter<A>));

/// The encoding of derived structs.
#[doc(hidden)]
impl<A: ActorBytes> Unknown<A> {
    /// Writes a struct's known fields, given by ascending name, and these among them.
    pub fn write_with(&self, known: &[Known<'_, A>], to: &mut StoreWriter<A>) {
        to.fields(|to| self.write_list(known, to));
    }

    /// Like [`Self::write_with`], for a struct with this name in Rust.
    pub fn write_struct(&self, title: &'static str, known: &[Known<'_, A>], to: &mut StoreWriter<A>) {
        to.in_struct(title, known.iter().map(|(name, kind, _)| (*name, *kind)), |to| self.write_with(known, to));
    }

    fn write_list(&self, known: &[Known<'_, A>], to: &mut StoreWriter<A>) {
        to.fields.undecodable += self.undecodable().count();
        let mut unknown = self.iter().peekable();
        for (name, kind, write) in known {
            while let Some((id, any)) = unknown.next_if(|(id, _)| (&*id.name, id.kind) < (name.as_bytes(), *kind)) {
                to.field(&id.name, id.kind, |to| any.write(to));
            }
            to.field(name.as_bytes(), *kind, write);
        }
        unknown.for_each(|(id, any)| to.field(&id.name, id.kind, |to| any.write(to)));
    }

    /// Reads a struct. `known` is offered each field, with its name.
    pub fn read_with<'a>(
        from: &mut StoreReader<'a, A>,
        known: impl FnMut(&mut StoreReader<'a, A>, &[u8], &FieldId) -> Result<FieldUse, DecodeError>,
    ) -> Result<Self, DecodeError> {
        from.tagged(FIELDS, |from| Self::read_list(from, known))
    }

    fn read_list<'a>(
        from: &mut StoreReader<'a, A>,
        mut known: impl FnMut(&mut StoreReader<'a, A>, &[u8], &FieldId) -> Result<FieldUse, DecodeError>,
    ) -> Result<Self, DecodeError> {
        let mut unknown = Self::default();
        from.field_list(|from, id| {
            let (is_retyped, is_undecodable) = match known(from, &id.name, id)? {
                FieldUse::Read => return Ok(()),
                other => (other == FieldUse::Retyped, other == FieldUse::Undecodable),
            };
            let id = FieldId { is_retyped, is_undecodable, ..id.clone() };
            Any::read_tagged(from).map(|any| *unknown.fields.store_mut().touch(id) = any)
        })?;
        Ok(unknown)
    }
}

#[cfg(feature = "hub")]
impl<A: ActorBytes> Unknown<A> {
    /// Iterates over the hashes of the fields' types.
    #[cfg(any(unix, windows))]
    pub(crate) fn kinds(&self) -> impl Iterator<Item = [u8; 3]> {
        self.iter().map(|(id, _)| id.kind)
    }

    /// Decodes the fields with a name as `S`, whatever their hashes say.
    pub(crate) fn fields_as<S: StoreBytes<Actor = A>>(&self, name: &str) -> impl Iterator<Item = ([u8; 3], S)> {
        let named = self.iter().filter(move |(id, _)| *id.name == *name.as_bytes());
        named.filter_map(|(id, any)| Some((id.kind, crate::bytes::tagged::convert(any, false)?)))
    }
}

impl<A: ActorBytes> StoreBytes for Any<A> {
    crate::__bytes_by_field!(derived);

    fn write_tagged(&self, to: &mut StoreWriter<A>) {
        let map = self.map.store().filter(|map| !map.is_empty());
        let varints = self.varints.store().filter(|it| !it.is_bottom());
        let items = self.items.store().filter(|it| !it.is_bottom());
        let parts = [
            (VALUES, !self.values.is_empty()),
            (NUMBER, !self.number.is_empty()),
            (MAP, map.is_some()),
            (BOX, self.inner.store().is_some()),
            (VARINTS, varints.is_some()),
            (ITEMS, items.is_some()),
        ];
        let tag = parts.into_iter().filter(|(_, is_used)| *is_used).fold(EMPTY, |all, (tag, _)| all | tag);
        let start = to.position();
        to.byte(tag);
        Some(&self.values).filter(|it| !it.is_empty()).into_iter().for_each(|it| it.write(to));
        Some(&self.number).filter(|it| !it.is_empty()).into_iter().for_each(|it| it.write(to));
        map.into_iter()
            .for_each(|map| to.map_entries(map.iter().map(|(key, any)| (key.clone(), any)).collect(), Self::write));
        self.inner.store().into_iter().for_each(|it| it.write(to));
        varints.into_iter().for_each(|it| it.write(to));
        items.into_iter().for_each(|it| it.write(to));
        to.end_fields(start, |to| self.fields.write_list(&[], to));
    }

    fn read_tagged(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        let (tag, mut any) = (from.byte()?, Self::default());
        if tag & OPAQUE > 0 {
            return Err(from.refuse(Reason::OtherKind(tag)));
        }
        any.read_leaves(tag & (VALUES | NUMBER), from)?;
        if tag & MAP > 0 {
            let key_of = |key: &[u8]| Ok(key.to_vec());
            any.map = Boxed::of(from.nested(|from| from.map_entries(key_of, Self::read_tagged))?.into_iter().collect());
        }
        if tag & BOX > 0 {
            any.inner = from.nested(|from| read_box(from, Self::read_tagged))?;
        }
        any.read_leaves(tag & (VARINTS | ITEMS), from)?;
        if tag & FIELDS > 0 {
            any.fields = from.nested(|from| Unknown::read_list(from, |from, _, _| from.unknown_field()))?;
        }
        Ok(any)
    }
}

impl<A: ActorBytes> Any<A> {
    #[cfg(feature = "hub")]
    fn entries(&self) -> impl Iterator<Item = (&Vec<u8>, &Self)> {
        self.map.store().into_iter().flat_map(DotMap::iter)
    }

    /// Iterates over the stores directly inside.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    fn inner_stores(&self) -> impl Iterator<Item = &Self> {
        let entries = self.entries().map(|(_, any)| any);
        entries.chain(self.inner.store()).chain(self.fields.iter().map(|(_, any)| any))
    }

    /// Reads parts that hold no other stores. It is apart from the recursion, whose stack frames it would enlarge.
    #[inline(never)]
    fn read_leaves(&mut self, tag: u8, from: &mut StoreReader<'_, A>) -> Result<(), DecodeError> {
        if tag & VALUES > 0 {
            self.values = DotFun::read(from)?;
        }
        if tag & NUMBER > 0 {
            self.number = DotFun::read(from)?;
        }
        if tag & VARINTS > 0 {
            self.varints = Boxed::of(Seq::read(from)?);
        }
        if tag & ITEMS > 0 {
            self.items = Boxed::of(Seq::read(from)?);
        }
        Ok(())
    }
}

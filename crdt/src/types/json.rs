//! [`Json`], a replicated JSON value.

mod align;
mod assign;
mod atom;
mod body;
#[cfg(all(feature = "hub", any(unix, windows)))]
mod checked;
mod conflicts;
mod copy;
mod creations;
mod defaults;
#[cfg(feature = "hub")]
mod devices;
mod document;
mod edit;
mod flat;
mod keyed_records;
#[cfg(all(feature = "hub", any(unix, windows)))]
mod memory;
mod moves;
mod notes;
pub(crate) mod observe;
mod places;
mod reinsertions;
#[cfg(feature = "hub")]
pub(crate) mod relocation;
#[cfg(all(feature = "hub", any(unix, windows)))]
pub(crate) mod removed_records;
mod renames;
#[cfg(feature = "hub")]
pub(crate) mod replay;
mod rewrites;
mod stages;
mod store;
mod text_form;
mod texts;
mod undo;
mod words;
#[cfg(all(feature = "hub", any(unix, windows)))]
pub(crate) mod writes;

use std::cmp::Reverse;

use causal::{Actor, ActorId, DotFun, Hlc};
use serde_json::Value;

use crate::types::json::atom::Atom;
use crate::types::json::body::Body;
use crate::types::json::creations::Views;
use crate::types::json::store::Fields;
use crate::types::register::last;
use crate::{AwMap, Counter, DotStore, List, PathSegment, Stamped, Text};

pub use conflicts::{Conflict, ConflictKind};

type Atoms<A> = DotFun<A, Stamped<Atom>>;

/// The time of initial values, which is before that of any edit.
const INITIAL: Hlc = Hlc(0);
/// The time of migrations, and of initial values that have moved.
const MIGRATED: Hlc = Hlc(1);

/// Any JSON value, nested up to [`MAX_DEPTH`](crate::MAX_DEPTH) levels.
///
/// Every edit shows in the value that its author edited, or was replaced by an edit that had seen it, or is listed as a
/// [`Conflict`], with what was written.
///
/// ```
/// use crdt::prelude::*;
/// use serde_json::json;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Json, _>::in_memory());
/// a.edit(|doc| doc.set(json!({"stops": [{"km": 2.5}], "seats": 4, "driver": null})))?;
/// sync(&mut a, &mut b)?;
/// a.edit(|doc| doc.key("stops").index(0)?.key("name").set("Braga"))?;
/// b.edit(|doc| doc.key("stops").array().push()?.set(json!([])))?;
/// b.edit(|doc| doc.key("seats").add(-1))?;
/// sync(&mut a, &mut b)?;
/// assert_eq!(a.to_value(), json!({"stops": [{"km": 2.5, "name": "Braga"}, []], "seats": 3, "driver": null}));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Objects merge by key as an [`AwMap`], even if two replicas created them concurrently, and arrays as a [`List`]. Of
/// other concurrent writes to one place, and of arrays or texts that were set concurrently, one is the value and
/// [`Self::all_conflicts`] lists the others. Concurrent increments add up. A string is replaced whole, unless it is
/// edited as a [`Text`]. An object's keys are in sorted order.
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `set(value)` | sets the value; of a container or text that stays one, writes only the differences |
/// | `replace_sibling(old, new)` | replaces one value of the place, and keeps those that have arrived beside it |
/// | `set_text(text)` | replaces the value with a text that replicas can edit together |
/// | `add(amount)` | adds an `i64` to the number |
/// | `add_float(amount)` | adds an `f64`; up to 17 decimal places add up exactly |
/// | `add_as_float(amount)` | like `add_float`, and the number is a float from then on |
/// | `key(key)` | descends into a member of the object |
/// | `index(index)` | descends into an element of the array |
/// | `array()` | descends into the array, which has the edits of a [`List`] |
/// | `text()` | descends into the text, which has the edits of a [`Text`]; converts a plain string |
/// | `at(path, change)` | runs a change on the value at a path |
/// | `remove(key)` | removes a member of the object |
/// | `remove_at(path)` | removes the member or element at a path |
/// | `move_value(from, to)` | moves a value to another path, and concurrent edits follow; O(size of the value) |
/// | `resolve(id, choice)` | resolves a conflict by choosing one of its values |
/// | `restore(id)` | resolves a conflict in favour of the first value that does not show |
/// | `dismiss(id)` | resolves a conflict in favour of what shows |
/// | `type_name()` | returns the type of the value, including this edit's changes |
/// | `index_of(segment)` | returns the index of the element that a path segment names; O(n) for an id |
/// | `set_document(document)` | replaces the value with the contents of a deprecated `Document` |
///
/// `add`, `key`, `array` and `text` first replace a value of another type with 0 or an empty one of theirs.
#[derive(Clone, Debug)]
pub struct Json<A: Actor = ActorId> {
    fields: Body<A>,
    /// In a state: which of several creations shows.
    views: Option<Box<Views<A>>>,
}

impl<A: Actor> Default for Json<A> {
    fn default() -> Self {
        Self::of(Fields::default())
    }
}

impl<A: Actor> PartialEq for Json<A> {
    fn eq(&self, other: &Self) -> bool {
        self.fields == other.fields
    }
}

impl<A: Actor> Json<A> {
    /// Returns the value. A place that holds nothing is `null`.
    #[must_use]
    pub fn to_value(&self) -> Value {
        if let Some(flat) = self.fields.shown_flat() {
            return flat.to_value();
        }
        self.kind().map_or(Value::Null, |atom| self.value_as(atom))
    }

    /// Returns the different values that this place could have, the one that shows first. There is one if there is no
    /// conflict. A [`set`](crate::Edit::set) of one of them resolves it. [`Self::all_conflicts`] tells their causes.
    ///
    /// The last sibling is `null` if the value [is a remnant](Self::is_remnant). For an element that was removed while it was
    /// edited, there is the array with that element.
    ///
    /// Use it to show the versions of one field. To ask a user about each lost edit, use [`Self::all_conflicts`].
    #[must_use]
    pub fn conflicts(&self) -> Vec<Value> {
        [self.siblings(), self.alternatives()].concat()
    }

    /// Returns the values that concurrent writes have left at this place, the winner first.
    fn rival_values(&self) -> Vec<Value> {
        self.kinds().into_iter().flat_map(|it| [vec![self.value_as(it)], self.losing_values(it)]).flatten().collect()
    }

    fn siblings(&self) -> Vec<Value> {
        self.rival_values().into_iter().chain(self.is_remnant().then_some(Value::Null)).collect()
    }

    fn has_rivals(&self) -> bool {
        if self.fields.flat().is_some() {
            return false;
        }
        let kinds = self.kinds();
        kinds.len() > 1 || kinds.iter().any(|kind| !self.losing_values(kind).is_empty())
    }

    fn has_siblings(&self) -> bool {
        self.is_remnant() || self.has_rivals()
    }

    /// Returns whether the value was removed, and holds only what was concurrently edited inside it.
    #[must_use]
    pub fn is_remnant(&self) -> bool {
        let is_whole = |kind: &Atom| kind.is_number() && !self.fields.increments.get().is_some_and(Counter::had_base);
        let has_no_atom = self.fields.open().is_some_and(|fields| fields.atoms.is_empty());
        has_no_atom && self.contents().next().is_some_and(|kind| !is_whole(kind))
    }

    /// Returns the member with this key, if the value is an object. O(log n).
    #[must_use]
    pub fn key(&self, key: &str) -> Option<&Self> {
        self.object()?.get(key)
    }

    /// Returns the element at this index, if the value is an array. O(log n).
    #[must_use]
    pub fn index(&self, index: usize) -> Option<&Self> {
        self.array()?.get(index)
    }

    /// Returns the value at a path of names, indexes and ids.
    #[must_use]
    pub fn at(&self, path: &[PathSegment]) -> Option<&Self> {
        path.iter().try_fold(self, |place, segment| match segment {
            PathSegment::Index(index) => place.index(*index),
            PathSegment::Id(id) => place.record(id),
            name => place.key(&name.to_string()),
        })
    }

    /// Returns whether the value is an object, which may be empty.
    #[must_use]
    pub fn is_object(&self) -> bool {
        self.kind() == Some(&Atom::Object)
    }

    /// Returns whether the value is an array, which may be empty.
    #[must_use]
    pub fn is_array(&self) -> bool {
        self.kind() == Some(&Atom::Array)
    }

    /// Returns whether the value is a text, which may be empty.
    #[must_use]
    pub fn is_text(&self) -> bool {
        self.kind() == Some(&Atom::Text)
    }

    /// Returns whether a [conflict](Self::all_conflicts) is listed at this place. O(members and elements).
    #[must_use]
    pub fn has_conflict(&self) -> bool {
        !self.find_conflicts(false).is_empty()
    }

    /// Returns the paths of all places that [have a conflict](Self::has_conflict), for marking them in a view.
    /// [`Self::all_conflicts`] also has their values, and the ids that resolve them. O(n).
    #[must_use]
    pub fn paths_with_conflicts(&self) -> Vec<Vec<PathSegment>> {
        // The conflicts of many removed elements have the same path, which is made only once.
        let found = self.find_conflicts(true);
        let places = crate::btree::collect(found.iter().map(|found| (found.shown_place(), ())));
        let paths = places.into_keys().filter_map(|address| Some((self.path_of(address)?, ())));
        crate::btree::collect(paths).into_keys().collect()
    }

    fn has_atoms(&self) -> bool {
        self.fields.flat().map_or_else(|| !self.fields.atoms.is_empty(), |flat| flat.is_live())
    }

    fn atom_dots(&self) -> causal::CausalContext<A> {
        DotStore::dots(&self.fields.atoms)
    }

    fn members(&self) -> impl Iterator<Item = (&String, &Self)> {
        self.object().into_iter().flat_map(AwMap::iter)
    }

    fn elements(&self) -> impl Iterator<Item = &Self> {
        self.array().into_iter().flat_map(List::iter)
    }

    /// Returns the members, if the value is an object that has any.
    #[must_use]
    pub fn object(&self) -> Option<&AwMap<String, Self>> {
        self.is_object().then(|| self.fields.object.get())?
    }

    /// Returns the elements, if the value is an array that has any.
    #[must_use]
    pub fn array(&self) -> Option<&List<Self>> {
        self.is_array().then(|| self.fields.array.get())?
    }

    /// Returns the text, if the value is one and has ever had characters.
    #[must_use]
    pub fn text(&self) -> Option<&Text<A>> {
        self.is_text().then(|| self.shown_text())?
    }

    fn shown_text(&self) -> Option<&Text<A>> {
        self.fields.text.store().map(|whole| self.text_view().map_or(whole, |view| &view.text))
    }

    /// Returns the kinds whose contents show, also if a concurrent write has removed their atom.
    fn contents(&self) -> impl Iterator<Item = &'static Atom> {
        let kinds: [(&Atom, bool); 4] = [
            (&Atom::Object, self.fields.object.shows()),
            (&Atom::Array, self.fields.array.shows()),
            (&Atom::Text, self.fields.text.shows()),
            (&Atom::Integer(0), self.fields.increments.shows()),
        ];
        kinds.into_iter().filter_map(|(kind, shows)| shows.then_some(kind))
    }

    fn kind(&self) -> Option<&Atom> {
        if let Some(flat) = self.fields.flat() {
            return flat.kind();
        }
        match last(&self.fields.atoms) {
            None => self.contents().next(),
            Some(atom) if atom.at != INITIAL || self.contents().all(|kind| *kind == atom.value) => Some(&atom.value),
            Some(_) => self.kinds().first().copied(),
        }
    }

    /// Returns the different kinds and primitive values, the winner first. Initial values count only if there is nothing else.
    fn kinds(&self) -> Vec<&Atom> {
        let mut atoms: Vec<_> = self.fields.atoms.iter().collect();
        atoms.sort_by_key(|(dot, atom)| Reverse((atom.at, *dot)));
        let (written, initial) = atoms.split_at(atoms.partition_point(|(_, atom)| atom.at != INITIAL));
        let number = atoms.iter().map(|(_, atom)| &atom.value).find(|atom| atom.is_number());
        let contents = self.contents().map(|kind| number.filter(|_| kind.is_number()).unwrap_or(kind));
        let is_alone = |kind: &Atom| atoms.iter().all(|(_, atom)| atom.value == *kind) && self.contents().count() == 1;
        let contents = contents.filter(|kind| is_alone(kind) || !self.has_only_initial(kind));
        let mut kinds = Vec::new();
        for kind in written.iter().map(|(_, atom)| &atom.value).chain(contents) {
            if !kinds.contains(&kind) {
                kinds.push(kind);
            }
        }
        if kinds.is_empty() {
            kinds.extend(initial.first().map(|(_, atom)| &atom.value));
        }
        kinds
    }

    /// Returns whether all contents of a container or text are those of initial values.
    fn has_only_initial(&self, kind: &Atom) -> bool {
        let Fields { atoms, text, array, object, .. } = &*self.fields;
        let initial = atoms.iter().filter(|(_, atom)| atom.at == INITIAL && atom.value == *kind);
        let dots = match kind {
            _ if initial.clone().next().is_none() => return false,
            Atom::Text => text.dots(),
            Atom::Array => array.dots(),
            Atom::Object => object.dots(),
            _ => return false,
        };
        dots.iter().all(|(actor, _)| initial.clone().any(|(dot, _)| dot.actor == *actor))
    }

    fn value_as(&self, atom: &Atom) -> Value {
        let Fields { increments, array, object, .. } = &*self.fields;
        match atom {
            Atom::Text => self.shown_text().map(Text::to_string).unwrap_or_default().into(),
            Atom::Array => array.get().into_iter().flat_map(List::iter).map(Self::to_value).collect(),
            Atom::Object => {
                object.get().into_iter().flat_map(AwMap::iter).map(|(key, it)| (key.clone(), it.to_value())).collect()
            }
            primitive => {
                let (added, remainder) = increments.get().map(|it| (it.exact(), it.remainder())).unwrap_or_default();
                let value = primitive.to_value(added);
                value.as_f64().zip(remainder).map_or(value, |(number, remainder)| (number + remainder).into())
            }
        }
    }
}

impl<A: Actor> From<&Json<A>> for Value {
    fn from(json: &Json<A>) -> Self {
        json.to_value()
    }
}

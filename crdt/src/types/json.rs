//! [`Json`], a replicated JSON value.

mod atom;
mod document;

use causal::{Actor, ActorBytes, ActorId, DotFun};
use serde_json::Value;

use crate::bytes::change::{ChangeKind, Changes};
use crate::types::json::atom::Atom;
use crate::types::register::last;
use crate::{
    AwMap, Boxed, Counter, Decimal, DotStore, Edit, Error, List, PathSegment, Stamped, StoreBytes, Text, dot_store,
};

/// Any JSON value, nested up to [`MAX_DEPTH`](crate::MAX_DEPTH) levels.
///
/// Objects merge by key as an [`AwMap`], and arrays as a [`List`], even if two replicas created them concurrently. Of other
/// concurrent writes to one place the latest is the value, and [`Self::conflicts`] shows them all. Concurrent increments
/// add up. A string is replaced whole, unless it is edited as a [`Text`]. An object's keys are in sorted order.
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
#[derive(Clone, Debug, PartialEq)]
pub struct Json<A: Actor = ActorId> {
    /// The primitive value, or the kind of container.
    atoms: DotFun<A, Stamped<Atom>>,
    increments: Boxed<Counter<A>>,
    text: Boxed<Text<A>>,
    array: Boxed<List<Json<A>>>,
    object: Boxed<AwMap<String, Json<A>>>,
}

impl<A: Actor> Default for Json<A> {
    fn default() -> Self {
        let (atoms, increments, text, array, object) = Default::default();
        Self { atoms, increments, text, array, object }
    }
}

dot_store!(Json<A: Actor> by A {
    atoms: DotFun<A, Stamped<Atom>>,
    increments: Boxed<Counter<A>>,
    text: Boxed<Text<A>>,
    array: Boxed<List<Json<A>>>,
    object: Boxed<AwMap<String, Json<A>>>,
});

impl<A: ActorBytes> StoreBytes for Json<A> {
    crate::__bytes_by_field!(plain "json"
        atoms: DotFun<A, Stamped<Atom>>,
        increments: Boxed<Counter<A>>,
        text: Boxed<Text<A>>,
        array: Boxed<List<Json<A>>>,
        object: Boxed<AwMap<String, Json<A>>>
    );
    crate::__bytes_by_field!(tagged atoms increments text array object);

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        // A container that has lost its atom shows only while it has contents, so any change may change the kind.
        let is_sure = self.conflicting().len() == 1 && !self.atoms.is_empty();
        let is_inside = |it: &&Self| it.atoms.is_empty() && it.increments.is_bottom();
        let parts = [
            effect.map(|it| it.text.is_bottom()),
            effect.map(|it| it.array.is_bottom()),
            effect.map(|it| it.object.is_bottom()),
        ];
        let touched = parts.map(|is_bottom| is_bottom != [true; 2]);
        match self.kind().filter(|_| is_sure && effect.iter().all(is_inside)) {
            Some(Atom::Text) if !touched[1] && !touched[2] => self.text.each_change(effect.map(|it| &it.text), to),
            Some(Atom::Array) if !touched[0] && !touched[2] => self.array.each_change(effect.map(|it| &it.array), to),
            Some(Atom::Object) if !touched[0] && !touched[1] => {
                self.object.each_change(effect.map(|it| &it.object), to)
            }
            _ if effect.into_iter().all(Self::is_bottom) => {}
            _ => to.push(ChangeKind::Value),
        }
    }
}

impl<A: Actor> Json<A> {
    /// Returns the value. A place that holds nothing is `null`.
    #[must_use]
    pub fn to_value(&self) -> Value {
        self.kind().map_or(Value::Null, |atom| self.value_as(atom))
    }

    /// Returns the different values that concurrent writes have left at this place, the winner first. There is one if
    /// there is no conflict. The next [`set`](Edit::set) replaces them all.
    #[must_use]
    pub fn conflicts(&self) -> Vec<Value> {
        self.conflicting().into_iter().map(|atom| self.value_as(atom)).collect()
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

    /// Returns the value at a path of names and indexes.
    #[must_use]
    pub fn at(&self, path: &[PathSegment]) -> Option<&Self> {
        path.iter().try_fold(self, |place, segment| match segment {
            PathSegment::Index(index) => place.index(*index),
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

    /// Returns whether concurrent writes have left different values at this place.
    #[must_use]
    pub fn has_conflict(&self) -> bool {
        self.conflicting().len() > 1
    }

    /// Returns the paths of all places that [have a conflict](Self::has_conflict). O(n).
    #[must_use]
    pub fn paths_with_conflicts(&self) -> Vec<Vec<PathSegment>> {
        let members =
            self.object().into_iter().flat_map(AwMap::iter).map(|(key, it)| (PathSegment::Name(key.clone()), it));
        let elements = (0..).map(PathSegment::Index).zip(self.array().into_iter().flat_map(List::iter));
        let mut paths = Vec::from_iter(self.has_conflict().then(Vec::new));
        for (segment, inner) in members.chain(elements) {
            paths.extend(inner.paths_with_conflicts().into_iter().map(|rest| [vec![segment.clone()], rest].concat()));
        }
        paths
    }

    /// Returns the members, if the value is an object that has any.
    #[must_use]
    pub fn object(&self) -> Option<&AwMap<String, Self>> {
        self.object.get().filter(|_| self.kind() == Some(&Atom::Object))
    }

    /// Returns the elements, if the value is an array that has any.
    #[must_use]
    pub fn array(&self) -> Option<&List<Self>> {
        self.array.get().filter(|_| self.kind() == Some(&Atom::Array))
    }

    /// Returns the text, if the value is one and has ever had characters.
    #[must_use]
    pub fn text(&self) -> Option<&Text<A>> {
        self.text.store().filter(|_| self.kind() == Some(&Atom::Text))
    }

    /// Returns whether all that a delta inserts into arrays and texts is anchored in the same one.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn has_anchors_of(&self, delta: &Self) -> bool {
        delta.text.store().is_none_or(|text| self.text.or_empty().characters().has_anchors_of(text.characters()))
            && delta.array.store().is_none_or(|array| self.array.or_empty().has_anchors_of(array, Self::has_anchors_of))
            && delta.object.store().is_none_or(|object| self.object.or_empty().all_with(object, Self::has_anchors_of))
    }

    /// Returns the kinds whose contents show, also if a concurrent write has removed their atom.
    fn contents(&self) -> impl Iterator<Item = &'static Atom> {
        let kinds: [(&Atom, bool); 4] = [
            (&Atom::Object, self.object.shows()),
            (&Atom::Array, self.array.shows()),
            (&Atom::Text, self.text.shows()),
            (&Atom::Integer(0), self.increments.shows()),
        ];
        kinds.into_iter().filter_map(|(kind, shows)| shows.then_some(kind))
    }

    fn kind(&self) -> Option<&Atom> {
        last(&self.atoms).map(|stamped| &stamped.value).or_else(|| self.contents().next())
    }

    fn conflicting(&self) -> Vec<&Atom> {
        let mut written: Vec<_> = self.atoms.iter().collect();
        written.sort_by_key(|(dot, stamped)| std::cmp::Reverse((stamped.at, *dot)));
        let has_number = written.iter().any(|(_, stamped)| stamped.value.is_number());
        let contents = self.contents().filter(|kind| !(has_number && kind.is_number())).map(|kind| -> &Atom { kind });
        let mut kinds = Vec::new();
        for atom in written.into_iter().map(|(_, stamped)| &stamped.value).chain(contents) {
            if !kinds.contains(&atom) {
                kinds.push(atom);
            }
        }
        kinds
    }

    fn value_as(&self, atom: &Atom) -> Value {
        match atom {
            Atom::Text => self.text.get().map(Text::to_string).unwrap_or_default().into(),
            Atom::Array => self.array.get().into_iter().flat_map(List::iter).map(Self::to_value).collect(),
            Atom::Object => {
                let members = self.object.get().into_iter().flat_map(AwMap::iter);
                members.map(|(key, value)| (key.clone(), value.to_value())).collect()
            }
            primitive => primitive.to_value(self.increments.get().map(Counter::exact).unwrap_or_default()),
        }
    }
}

impl<A: Actor> From<&Json<A>> for Value {
    fn from(json: &Json<A>) -> Self {
        json.to_value()
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Replaces the value. An object or array that another replica sets concurrently is merged with it, so two arrays are
    /// concatenated: let one replica create shared arrays.
    ///
    /// # Errors
    /// [`Error::TooDeep`]; [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn set(&mut self, value: impl Into<Value>) -> Result<(), Error<A>> {
        self.or_fail_all(|place| place.clear().and_then(|()| place.fill(&value.into())))
    }

    /// Replaces the value with a text, which replicas can then edit together through [`Self::text`].
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub fn set_text(&mut self, text: &str) -> Result<(), Error<A>> {
        self.or_fail_all(|place| place.clear().and_then(|()| place.text().push(text)))
    }

    /// Adds to the number. Any other value is first replaced by 0.
    ///
    /// # Errors
    /// [`Error::Overflow`] if an integer, or the increments together, would exceed 64 bits, and those of [`Self::set`].
    pub fn add(&mut self, amount: i64) -> Result<(), Error<A>> {
        self.add_exactly(amount.into())
    }

    /// Like [`Self::add`], for an amount with a fraction. If the amount or the increments together do not fit a
    /// [`Decimal`], the sum is [set](Self::set) instead, and concurrent sums of that kind are a conflict.
    ///
    /// # Errors
    /// [`Error::Overflow`] if the sum is not finite, and those of [`Self::set`].
    pub fn add_float(&mut self, amount: f64) -> Result<(), Error<A>> {
        match amount.to_string().parse().map_or(Err(Error::Overflow), |exact| self.add_exactly(exact)) {
            Err(Error::Overflow) => {
                let sum = self.current().to_value().as_f64().unwrap_or(0.0) + amount;
                if sum.is_finite() { self.set(sum) } else { Err(Error::Overflow) }
            }
            done => done,
        }
    }

    fn add_exactly(&mut self, amount: Decimal) -> Result<(), Error<A>> {
        let integer: Option<i128> = match self.kind() {
            Some(Atom::Integer(number)) => Some(number.into()),
            Some(Atom::Large(number)) => Some(number.into()),
            Some(Atom::Float(_)) => None,
            _ => self.clear().map(|()| None)?,
        };
        let added = self.field(|it| &it.increments, |it| &mut it.increments).current();
        let added = added.get().map(Counter::exact).unwrap_or_default().checked_add(amount).ok_or(Error::Overflow)?;
        let sum = integer.unwrap_or(0) + i128::from(added.whole());
        if !(i64::MIN.into()..=u64::MAX.into()).contains(&sum) {
            return Err(Error::Overflow);
        }
        let outcome = self.field(|it| &it.increments, |it| &mut it.increments).inside().add_exactly(amount);
        if outcome == Err(Error::Overflow) { outcome } else { self.or_fail_all(|_| outcome) }
    }

    /// Descends into a member of the object. Any other value is first replaced by an empty object.
    pub fn key(&mut self, key: impl Into<String>) -> Edit<'_, Json<A>> {
        self.object().into_at(key.into())
    }

    /// Runs a change on the value at a path, which it follows as [`Self::key`] and [`Self::index`] do.
    ///
    /// # Errors
    /// Those of [`Self::index`] and of `change`, and [`Error::TooDeep`].
    pub fn at<R>(
        &mut self,
        path: &[PathSegment],
        change: impl FnOnce(&mut Edit<'_, Json<A>>) -> Result<R, Error<A>>,
    ) -> Result<R, Error<A>> {
        match path {
            _ if path.len() > crate::MAX_DEPTH.into() => Err(Error::TooDeep),
            [] => change(self),
            [PathSegment::Index(index), rest @ ..] => self.index(*index)?.at(rest, change),
            [name, rest @ ..] => self.key(name.to_string()).at(rest, change),
        }
    }

    /// Removes the member or element at a path. With an empty path the value becomes `null`. A path through a missing
    /// member changes nothing.
    ///
    /// # Errors
    /// Those of [`Self::index`] and [`Self::set`].
    pub fn remove_at(&mut self, path: &[PathSegment]) -> Result<(), Error<A>> {
        match path {
            [] => self.clear(),
            [PathSegment::Index(index)] => self.index(*index).map(drop).and_then(|()| self.array().remove(*index)),
            [PathSegment::Index(index), rest @ ..] => self.index(*index)?.remove_at(rest),
            [name] => self.remove(name.to_string()),
            [name, rest @ ..] if self.kind() == Some(Atom::Object) => self.key(name.to_string()).remove_at(rest),
            _ => Ok(()),
        }
    }

    /// Returns the type of the value, including this edit's changes: `null`, `boolean`, `number`, `string`, `text`, `array`
    /// or `object`.
    pub fn type_name(&mut self) -> &'static str {
        match self.kind() {
            None | Some(Atom::Null) => "null",
            Some(Atom::Bool(_)) => "boolean",
            Some(Atom::Integer(_) | Atom::Large(_) | Atom::Float(_)) => "number",
            Some(Atom::String(_)) => "string",
            Some(Atom::Text) => "text",
            Some(Atom::Array) => "array",
            Some(Atom::Object) => "object",
        }
    }

    /// Removes a member, if the value is an object.
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub fn remove(&mut self, key: impl Into<String>) -> Result<(), Error<A>> {
        if self.kind() == Some(Atom::Object) { self.object().remove(key) } else { Ok(()) }
    }

    /// Descends into an element of the array.
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if there is none, or the value is no array.
    pub fn index(&mut self, index: usize) -> Result<Edit<'_, Json<A>>, Error<A>> {
        if self.kind() == Some(Atom::Array) {
            self.array().into_at(index)
        } else {
            Err(Error::OutOfRange { index, len: 0 })
        }
    }

    /// Descends into the array. Any other value is first replaced by an empty one.
    pub fn array(&mut self) -> Edit<'_, List<Json<A>>> {
        self.make(Atom::Array);
        self.field(|it| &it.array, |it| &mut it.array).into_inside()
    }

    /// Descends into the text. A plain string is first converted, and any other value replaced by an empty text.
    ///
    /// If two replicas convert a string concurrently, the text holds it twice. Use [`Self::set_text`] from the start.
    pub fn text(&mut self) -> Edit<'_, Text<A>> {
        let before = self.make(Atom::Text);
        let mut text = self.field(|it| &it.text, |it| &mut it.text).into_inside();
        if let Some(Atom::String(string)) = before {
            // A failure fails the whole edit.
            let _ = text.or_fail_all(|text| text.push(&string));
        }
        text
    }

    fn object(&mut self) -> Edit<'_, AwMap<String, Json<A>>> {
        self.make(Atom::Object);
        self.field(|it| &it.object, |it| &mut it.object).into_inside()
    }

    /// Returns the kind of the value, including this edit's changes.
    fn kind(&mut self) -> Option<Atom> {
        let atoms = self.field(|it| &it.atoms, |it| &mut it.atoms);
        let written = atoms.live().max_by_key(|(dot, stamped)| (stamped.at, *dot)).map(|(_, it)| it.value.clone());
        written.or_else(|| self.current().kind().cloned())
    }

    /// Makes the value a container of this kind unless it is one, and returns its previous kind.
    fn make(&mut self, container: Atom) -> Option<Atom> {
        let before = self.kind();
        if before.as_ref() != Some(&container) {
            // A failure fails the whole edit.
            let _ = self.or_fail_all(|place| place.clear().and_then(|()| place.put(container)));
        }
        before
    }

    /// Adds an atom beside any others.
    fn put(&mut self, value: Atom) -> Result<(), Error<A>> {
        let at = self.now();
        self.field(|it| &it.atoms, |it| &mut it.atoms).mint(|_| Stamped { at, value }).map(drop)
    }

    /// Writes a value to an empty place.
    fn fill(&mut self, value: &Value) -> Result<(), Error<A>> {
        if self.session.too_deep {
            return Err(Error::TooDeep);
        }
        self.put(Atom::of(value))?;
        match value {
            Value::Array(all) => all.iter().try_for_each(|element| self.array().push()?.fill(element)),
            Value::Object(all) => all.iter().try_for_each(|(key, member)| self.key(key).fill(member)),
            _ => Ok(()),
        }
    }
}

//! Sets a value by writing only what differs, so that the rest keeps its identity and concurrent edits.

use std::borrow::Cow;

use causal::Actor;
use serde_json::{Map, Value};

use crate::types::json::align;
use crate::types::json::atom::Atom;
use crate::types::list::documents::Origin;
use crate::{DotStore as _, Edit, Error, Json, List};

impl<A: Actor> Json<A> {
    fn equals(&self, value: &Value) -> bool {
        match (self.kind(), value) {
            (Some(Atom::Object), Value::Object(all)) => {
                all.iter().all(|(key, value)| self.key(key).is_some_and(|member| member.equals(value)))
                    && self.members().count() == all.len()
            }
            (Some(Atom::Array), Value::Array(all)) => {
                self.array().map_or(0, List::len) == all.len()
                    && self.elements().zip(all).all(|(element, value)| element.equals(value))
            }
            (None | Some(Atom::Object | Atom::Array), _) => false,
            (Some(atom), _) => {
                let own = self.value_as(atom);
                own == *value && own.as_f64().map(f64::to_bits) == value.as_f64().map(f64::to_bits)
            }
        }
    }

    /// Returns whether it is neither a container, a text nor a counter.
    fn is_scalar(&self) -> bool {
        !matches!(self.kind(), Some(Atom::Object | Atom::Array | Atom::Text)) && !self.fields.increments.shows()
    }
}

impl<'e, A: Actor> Edit<'e, Json<A>> {
    /// Sets the value. If it is a container or text that stays one, only the differences are written.
    ///
    /// Equal parts keep their identity and any concurrent edits, and stay texts or counters. A string that is set over a text
    /// edits the text. Elements are matched by equality, then by a member `id`, `_id`, `uuid` or `key`, then by a
    /// string member that only one has, and then by position.
    /// An array of scalars is replaced whole if it differs: of concurrent ones, one shows and the others are
    /// [conflicts](Json::conflicts).
    ///
    /// # Errors
    /// [`Error::TooDeep`]; [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn set(&mut self, value: impl Into<Value>) -> Result<(), Error<A>> {
        let value = value.into();
        let kind = if value.is_string() { Atom::Text } else { Atom::of(&value) };
        let is_container = matches!(kind, Atom::Object | Atom::Array | Atom::Text);
        self.or_fail_all(|place| match is_container && place.kind().as_ref() == Some(&kind) {
            true => place.assign_named(&kind, &value),
            false => place.replace(&value, None),
        })
    }

    /// Replaces the value with a text, which replicas can then edit together through [`Self::text`]. Of texts that are set
    /// concurrently, one shows and the others are [conflicts](Json::conflicts).
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub fn set_text(&mut self, text: &str) -> Result<(), Error<A>> {
        self.or_fail_all(|place| place.clear().and_then(|()| place.fill_text(text)))
    }

    /// Returns the contents, including this edit's changes. It copies them only if there are such changes.
    fn contents(&mut self) -> Cow<'e, Json<A>> {
        self.delta.list();
        match self.base.filter(|_| self.is_untouched()) {
            Some(base) => Cow::Borrowed(base),
            None => Cow::Owned(self.current()),
        }
    }

    /// Sets a container or text that has this kind already, and replaces its siblings.
    fn assign_named(&mut self, kind: &Atom, value: &Value) -> Result<(), Error<A>> {
        let old = self.contents();
        if !old.has_conflict() {
            return if old.equals(value) { Ok(()) } else { self.assign(&old, value) };
        }
        // Two replicas that each kept another sibling in place would remove both.
        if *kind != Atom::Object || old.kinds().len() > 1 {
            return self.replace(value, Some(&old));
        }
        self.put(Atom::Object).and_then(|()| self.assign(&old, value))
    }

    /// Writes the differences between the old contents and another value.
    fn assign(&mut self, old: &Json<A>, value: &Value) -> Result<(), Error<A>> {
        let is_done = match (old.kind(), value) {
            _ if self.session.too_deep => return Err(Error::TooDeep),
            (Some(Atom::Object), Value::Object(members)) => self.assign_members(old, members).map(|()| true)?,
            (Some(Atom::Array), Value::Array(elements)) => self.assign_elements(old, elements)?,
            (Some(Atom::Text), Value::String(string)) => self.assign_characters(old, string)?,
            _ => false,
        };
        if is_done { Ok(()) } else { self.replace(value, Some(old).filter(|old| old.is_text())) }
    }

    fn assign_members(&mut self, old: &Json<A>, members: &Map<String, Value>) -> Result<(), Error<A>> {
        old.members().filter(|(key, _)| !members.contains_key(*key)).try_for_each(|(key, _)| self.remove(key))?;
        members.iter().try_for_each(|(key, value)| match old.key(key) {
            Some(member) if member.equals(value) => Ok(()),
            Some(member) => self.key(key).assign(member, value),
            None => self.key(key).fill(value, None),
        })
    }

    /// Returns `false`, and writes nothing, if the array must be replaced whole.
    fn assign_elements(&mut self, old: &Json<A>, values: &[Value]) -> Result<bool, Error<A>> {
        let old: Vec<&Json<A>> = old.elements().collect();
        if old.iter().all(|it| it.is_scalar()) && !values.iter().any(|it| it.is_object() || it.is_array()) {
            return Ok(false);
        }
        let origins = align::elements(&old.iter().map(|it| it.to_value()).collect::<Vec<_>>(), values);
        if origins.iter().all(|origin| *origin == Origin::New) {
            return Ok(false);
        }
        let before = |index: usize| origins[index].index().map(|index| old[index]);
        let is_equal = |index| before(index).is_some_and(|element| element.equals(&values[index]));
        let write = |index, place: &mut Edit<'_, Json<A>>| match before(index) {
            Some(element) => place.assign(element, &values[index]),
            None => place.fill(&values[index], None),
        };
        self.array().rearrange(&origins, is_equal, write).map(|()| true)
    }

    /// Returns `false`, and writes nothing, if the texts have too little in common.
    fn assign_characters(&mut self, old: &Json<A>, string: &str) -> Result<bool, Error<A>> {
        let old: Vec<char> = old.text().into_iter().flat_map(|text| text.characters().iter().copied()).collect();
        let new: Vec<char> = string.chars().collect();
        let splices = align::characters(&old, &new);
        let kept = old.len() - splices.iter().map(|(removed, _)| removed.len()).sum::<usize>();
        if 2 * kept <= old.len().min(new.len()) {
            return Ok(false);
        }
        let mut text = self.text();
        for (removed, inserted) in splices.into_iter().rev() {
            text.remove(removed.clone())?;
            text.characters().insert(removed.start, new[inserted].iter().copied())?;
        }
        Ok(true)
    }

    fn replace(&mut self, value: &Value, like: Option<&Json<A>>) -> Result<(), Error<A>> {
        self.clear().and_then(|()| self.fill(value, like))
    }

    /// Writes a value to an empty place. A string becomes a text where `like` has one.
    pub(super) fn fill(&mut self, value: &Value, like: Option<&Json<A>>) -> Result<(), Error<A>> {
        match value {
            _ if self.session.too_deep => Err(Error::TooDeep),
            Value::String(string) if like.is_some_and(Json::is_text) => self.fill_text(string),
            Value::Array(all) => self.create(Atom::Array, |place| {
                all.iter().enumerate().try_for_each(|(index, element)| {
                    place.list().insert(index)?.fill(element, like.and_then(|it| it.index(index)))
                })
            }),
            Value::Object(all) => {
                self.put(Atom::Object)?;
                all.iter()
                    .try_for_each(|(key, it)| self.members().at(key).fill(it, like.and_then(|like| like.key(key))))
            }
            scalar => self.put(Atom::of(scalar)),
        }
    }

    pub(super) fn fill_text(&mut self, text: &str) -> Result<(), Error<A>> {
        self.create(Atom::Text, |place| if text.is_empty() { Ok(()) } else { place.shown_text().insert(0, text) })
    }

    /// Writes contents between the two atoms of a [creation](super::creations).
    fn create(&mut self, kind: Atom, fill: impl FnOnce(&mut Self) -> Result<(), Error<A>>) -> Result<(), Error<A>> {
        self.put(kind.clone())?;
        fill(self)?;
        self.put(kind)
    }
}

//! The operations of an edit on a [`Json`], other than setting it.

use causal::Actor;

use crate::types::json::atom::{Atom, shortest_decimal};
use crate::types::json::store::Fields;
use crate::types::json::{Atoms, INITIAL, Json};
use crate::{AwMap, Counter, Decimal, DotStore as _, Edit, Error, List, PathSegment, Stamped, Text};

impl<A: Actor> Edit<'_, Json<A>> {
    /// Adds to the number. Any other value is first replaced by 0.
    ///
    /// # Errors
    /// [`Error::Overflow`] if an integer, or the increments together, would exceed 64 bits, and those of [`Self::set`].
    pub fn add(&mut self, amount: i64) -> Result<(), Error<A>> {
        self.add_exactly(amount.into(), None)
    }

    /// Like [`Self::add`], for an amount with a fraction. Up to 17 decimal places add up exactly. If the amount or the
    /// increments together exceed 64 bits, the sum is [set](Self::set) instead, and concurrent sums are a conflict.
    ///
    /// # Errors
    /// [`Error::Overflow`] if the sum is not finite, and those of [`Self::set`].
    pub fn add_float(&mut self, amount: f64) -> Result<(), Error<A>> {
        self.add_fraction(amount, false)
    }

    /// Like [`Self::add_float`], and the number is a float from then on, also if it is whole.
    ///
    /// # Errors
    /// Those of [`Self::add_float`].
    pub fn add_as_float(&mut self, amount: f64) -> Result<(), Error<A>> {
        self.add_fraction(amount, true)
    }

    fn add_fraction(&mut self, amount: f64, stays_float: bool) -> Result<(), Error<A>> {
        let rounded = || Decimal::from_parts(0, (amount * 1e17).round() as i64).filter(|_| amount.abs() < 1.0);
        let parts = shortest_decimal(amount).or_else(rounded).map(|exact: Decimal| (exact, amount - exact.to_float()));
        let add = |(exact, remainder)| self.add_exactly(exact, Some(remainder).filter(|it| stays_float || *it != 0.0));
        match parts.map_or(Err(Error::Overflow), add) {
            Err(Error::Overflow) => {
                let sum = self.current().to_value().as_f64().unwrap_or(0.0) + amount;
                if sum.is_finite() { self.set(sum) } else { Err(Error::Overflow) }
            }
            done => done,
        }
    }

    fn add_exactly(&mut self, amount: Decimal, remainder: Option<f64>) -> Result<(), Error<A>> {
        let integer: Option<i128> = match self.kind() {
            Some(Atom::Integer(number)) => Some(number.into()),
            Some(Atom::Large(number)) => Some(number.into()),
            Some(Atom::Float(_)) => None,
            _ => self.clear_value().map(|()| None)?,
        };
        let added = self.field(|it| &it.fields.increments, |it| &mut it.fields.increments).current();
        let added = added.get().map(Counter::exact).unwrap_or_default().checked_add(amount).ok_or(Error::Overflow)?;
        let sum = integer.unwrap_or(0) + i128::from(added.whole());
        if !(i64::MIN.into()..=u64::MAX.into()).contains(&sum) {
            return Err(Error::Overflow);
        }
        let has_base = self.atoms().live().next().is_some();
        let outcome = self.counter().add_to(has_base, amount, remainder);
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
            [element @ (PathSegment::Index(_) | PathSegment::Id(_)), rest @ ..] => {
                let index = self.index_of(element)?;
                self.index(index)?.at(rest, change)
            }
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
            [id @ PathSegment::Id(_), rest @ ..] => {
                let index = PathSegment::Index(self.index_of(id)?);
                self.remove_at(&[&[index], rest].concat())
            }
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
        if self.kind() != Some(Atom::Object) {
            return Ok(());
        }
        self.keep_remnant(Atom::Object);
        self.members().remove(key)
    }

    /// Descends into an element of the array.
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if there is none, or the value is no array.
    pub fn index(&mut self, index: usize) -> Result<Edit<'_, Json<A>>, Error<A>> {
        if self.kind() == Some(Atom::Array) {
            self.list().into_at(index)
        } else {
            Err(Error::OutOfRange { index, len: 0 })
        }
    }

    /// Descends into the array. Any other value is first replaced by an empty one.
    pub fn array(&mut self) -> Edit<'_, List<Json<A>>> {
        self.make(Atom::Array);
        self.keep_remnant(Atom::Array);
        self.list()
    }

    /// Descends into the text. A plain string is first converted, and any other value replaced by an empty text.
    pub fn text(&mut self) -> Edit<'_, Text<A>> {
        match self.kind() {
            // A failure fails the whole edit.
            Some(Atom::String(string)) => _ = self.set_text(&string),
            _ => self.make(Atom::Text),
        }
        self.keep_remnant(Atom::Text);
        self.shown_text()
    }

    fn object(&mut self) -> Edit<'_, AwMap<String, Json<A>>> {
        self.make(Atom::Object);
        self.members()
    }

    pub(super) fn fields(&mut self) -> Edit<'_, Fields<A>> {
        self.field(|it| &*it.fields, |it| &mut *it.fields)
    }

    pub(super) fn atoms(&mut self) -> Edit<'_, Atoms<A>> {
        self.field(|it| &it.fields.atoms, |it| &mut it.fields.atoms)
    }

    pub(super) fn members(&mut self) -> Edit<'_, AwMap<String, Json<A>>> {
        self.pass_guesses();
        self.field(|it| &it.fields.object, |it| &mut it.fields.object).into_inside()
    }

    pub(super) fn list(&mut self) -> Edit<'_, List<Json<A>>> {
        self.field(|it| &it.fields.array, |it| &mut it.fields.array).into_inside()
    }

    pub(super) fn shown_text(&mut self) -> Edit<'_, Text<A>> {
        if self.base.is_some_and(|base| base.views.is_some()) {
            self.delta.fields.text.list();
        }
        self.reborrow().into_box(Json::shown_text, |delta| delta.fields.text.store_mut())
    }

    /// Returns whether this edit has changed nothing here.
    pub(super) fn is_untouched(&mut self) -> bool {
        let Fields { atoms, increments, text, array, object } = &*self.delta.fields;
        let has_boxes = [increments.store().is_some(), text.store().is_some(), array.store().is_some()];
        atoms.is_empty()
            && !has_boxes.contains(&true)
            && object.store().is_none()
            && self.base.map_or(0, |base| base.fields.atoms.len()) == self.atoms().live().count()
    }

    /// Returns the kind of the value, including this edit's changes.
    pub(super) fn kind(&mut self) -> Option<Atom> {
        let (base, atoms) = (self.base, self.atoms());
        let latest = atoms.live().max_by_key(|(dot, atom)| (atom.at, *dot));
        match latest.map(|(dot, atom)| (atoms.delta.get(dot).is_some(), atom.clone())) {
            Some((is_new, atom)) if is_new || atom.at != INITIAL => Some(atom.value),
            // The kind changes only with a removal of all atoms, which lists the place.
            Some(_) => base.and_then(Json::kind).cloned(),
            None => {
                let remnant = base.filter(|base| base.is_remnant() && !self.delta.fields.object.is_listed());
                remnant.map_or_else(|| self.current().kind().cloned(), |base| base.kind().cloned())
            }
        }
    }

    /// Makes the value a container of this kind unless it is one.
    fn make(&mut self, container: Atom) {
        if self.kind().as_ref() != Some(&container) {
            // A failure fails the whole edit.
            let _ = self.or_fail_all(|place| place.clear_value().and_then(|()| place.put(container)));
        }
    }

    /// Gives a remnant an atom, so that it stays if this edit empties it.
    pub(super) fn keep_remnant(&mut self, kind: Atom) {
        if self.atoms().live().next().is_none() {
            // A failure fails the whole edit.
            let _ = self.or_fail_all(|place| place.put(kind));
        }
    }

    /// Adds an atom beside any others.
    pub(super) fn put(&mut self, value: Atom) -> Result<(), Error<A>> {
        let at = self.now();
        self.atoms().mint(|_| Stamped { at, value }).map(drop)
    }
}

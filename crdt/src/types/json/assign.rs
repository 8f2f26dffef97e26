//! Sets a value by writing only what differs, so that the rest keeps its identity and concurrent edits.

use std::borrow::Cow;
use std::collections::BTreeSet;

use causal::{Actor, Hlc};
use serde_json::{Map, Value};

use crate::kernel::renaming::{after, push_pair};
use crate::kernel::repair::Link;
use crate::kernel::undo::Renames;
use crate::types::json::INITIAL;
use crate::types::json::align;
use crate::types::json::atom::Atom;
use crate::types::json::conflicts::ConflictKind;
use crate::types::json::moves::sets::{Arrivals, key_of};
use crate::types::json::notes::sets::Guess;
use crate::types::json::notes::{Kind, Note};
use crate::types::json::rewrites::{Rewrite, SCALAR_DOTS};
use crate::types::list::documents::Origin;
use crate::{DotStore as _, Edit, Error, Json, List};

/// The number of replacements of an array of scalars across which a concurrent removal is applied.
const MAX_KEPT_NOTES: usize = 256;

/// Returns whether two primitive values are equal, also in the sign of a zero.
pub(super) fn is_same(one: &Value, other: &Value) -> bool {
    one == other && one.as_f64().map(f64::to_bits) == other.as_f64().map(f64::to_bits)
}

/// Returns whether a string is nine bytes in Base64, like the names of the Yjs binding's logs and updates.
pub(super) fn is_random_name(name: &str) -> bool {
    name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/'))
}

impl<A: Actor> Json<A> {
    pub(super) fn equals(&self, value: &Value) -> bool {
        if let Some(flat) = self.fields.shown_flat() {
            return flat.equals(value);
        }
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
            (Some(atom), _) => is_same(&self.value_as(atom), value),
        }
    }

    /// Returns whether it is neither a container, a text nor a counter.
    pub(super) fn is_scalar(&self) -> bool {
        !matches!(self.kind(), Some(Atom::Object | Atom::Array | Atom::Text)) && !self.fields.increments.shows()
    }

    /// Returns whether it is a record, and a value is one with another id. A member `key` is too often something else.
    fn is_other_record(&self, value: &Value) -> bool {
        let differs = |name: &&str| self.key(name).zip(value.get(name)).is_some_and(|(old, new)| !old.equals(new));
        align::ID_NAMES.iter().filter(|name| **name != "key").any(differs)
    }

    /// Returns whether it is a log of the npm package's Yjs binding, and `members` lack one of its updates. A concurrent update
    /// cannot be read without the earlier ones.
    fn loses_yjs_updates(&self, members: &Map<String, Value>) -> bool {
        let has_log_id = members.get("id").and_then(Value::as_str).is_some_and(is_random_name);
        has_log_id
            && self.members().all(|(name, _)| name == "id" || is_random_name(name))
            && self.members().any(|(name, _)| !members.contains_key(name))
    }
}

impl<'e, A: Actor> Edit<'e, Json<A>> {
    /// Sets the value. If it is a container or text that stays one, only the differences are written.
    ///
    /// Equal parts keep their identity and any concurrent edits, and stay texts or counters. A string that is set over a text
    /// replaces the words that differ. A record is identified by a member `id`, `_id`, `uuid` or `key`, also if it
    /// [moves](Self::move_value) to another array or object. Others are matched by equality, and then by what they have kept.
    /// Where that is a guess, a concurrent edit is a [conflict](Json::all_conflicts).
    ///
    /// An array of scalars gets the inserts and removals that make the difference. If elements are replaced, so is the whole
    /// array: of concurrent ones, one shows and the others are its siblings.
    ///
    /// It resolves the conflicts of this place, except removed elements that the value does not choose.
    ///
    /// # Errors
    /// [`Error::TooDeep`]; [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn set(&mut self, value: impl Into<Value>) -> Result<(), Error<A>> {
        let value = value.into();
        // An object is set by writers that have seen nothing of what is hidden in it.
        self.set_and_resolve(&value, |old| {
            old.is_array() && (old.equals(&value) || old.alternatives().contains(&value))
        })
    }

    /// Sets the value. If `is_chosen` is true of the old one, it resolves the conflicts of what is hidden in that too.
    pub(crate) fn set_and_resolve(
        &mut self,
        value: &Value,
        is_chosen: impl FnOnce(&Json<A>) -> bool,
    ) -> Result<(), Error<A>> {
        self.or_fail_all(|place| {
            if let Some(old) = place.base.filter(|old| (value.is_array() || value.is_object()) && old.shows()) {
                let mut hidden = old.find_conflicts(false);
                hidden.retain(|it| !it.address.is_empty());
                if !hidden.is_empty() && is_chosen(old) {
                    hidden.iter().try_for_each(|it| place.drop_conflict(it))?;
                }
            }
            place.write(value)
        })
    }

    pub(crate) fn write(&mut self, value: &Value) -> Result<(), Error<A>> {
        let kind = if value.is_string() { Atom::Text } else { Atom::of(value) };
        if !matches!(kind, Atom::Object | Atom::Array | Atom::Text) || self.kind().as_ref() != Some(&kind) {
            return self.clear_value().and_then(|()| self.fill(value, None));
        }
        let mut old = self.contents();
        if old.note_kinds().any(|(_, kind)| matches!(kind, Kind::Listed | Kind::Overruled)) {
            let is_noted = |kind| matches!(kind, ConflictKind::Text | ConflictKind::Record | ConflictKind::Move);
            let own = old.find_conflicts(false).into_iter().filter(|it| it.address.is_empty() && is_noted(it.kind));
            own.into_iter().try_for_each(|it| self.drop_conflict(&it))?;
        }
        // Two replicas that each kept another sibling in place would remove both.
        let replaces = old.has_siblings() && (kind != Atom::Object || old.kinds().len() > 1);
        if old.has_siblings() && !replaces {
            self.put(Atom::Object)?;
        } else if !replaces && old.equals(value) {
            return Ok(());
        }
        let arrivals = &mut self.depart_for(&old, value)?;
        if !arrivals.is_empty() {
            old = Cow::Owned(self.current());
        }
        if replaces {
            self.clear_for(&old, value)?;
            self.fill_with(value, Some(&old), arrivals)?;
        } else {
            self.assign(&old, value, arrivals)?;
        }
        debug_assert!(arrivals.is_empty(), "every record that has left arrives");
        Ok(())
    }

    /// Replaces the [siblings](Json::conflicts) that equal `old` with a string, number, boolean or `null`. Any other sibling stays, so
    /// the place has a conflict then. If the place holds a container or a text, or `new` is one, this is a [`Self::set`].
    ///
    /// Use it for a field that is stored while it is typed in. A `set` would overwrite a value that has arrived in between.
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub fn replace_sibling(&mut self, old: &Value, new: impl Into<Value>) -> Result<(), Error<A>> {
        let new = new.into();
        let is_scalar = |kind: &Atom| !matches!(kind, Atom::Object | Atom::Array | Atom::Text);
        let has_increments = self.base.and_then(Json::increments).is_some_and(|it| it.increments().next().is_some());
        if has_increments || !self.kind().is_some_and(|kind| is_scalar(&kind)) || !is_scalar(&Atom::of(&new)) {
            return self.set(new);
        }
        let old = Atom::of(old);
        self.or_fail_all(|place| {
            // A default gives way to any edit.
            place.atoms().discard(|_, atom| atom.value == old || atom.at == INITIAL);
            place.put(Atom::of(&new))
        })
    }

    /// Replaces the value with a text, which replicas can then edit together through [`Self::text`]. Of texts that are set
    /// concurrently, one shows and the others are [conflicts](Json::conflicts).
    ///
    /// # Errors
    /// Those of [`Self::set`].
    pub fn set_text(&mut self, text: &str) -> Result<(), Error<A>> {
        self.or_fail_all(|place| place.clear_value().and_then(|()| place.fill_text(text)))
    }

    /// Returns the contents, including this edit's changes. It copies them only if there are such changes.
    pub(super) fn contents(&mut self) -> Cow<'e, Json<A>> {
        self.delta.list();
        match self.base.filter(|_| self.is_untouched()) {
            Some(base) => Cow::Borrowed(base),
            None => Cow::Owned(self.current()),
        }
    }

    /// Writes a member or an element, which may be a record that has left another place.
    fn assign_inner(
        &mut self,
        [old, like]: [Option<&Json<A>>; 2],
        (value, is_member): (&Value, bool),
        arrivals: &mut Arrivals<A>,
    ) -> Result<(), Error<A>> {
        if let Some(parcel) = arrivals.remove(&key_of(value)) {
            let moved = if is_member {
                self.arrive_at_member(&parcel)
            } else {
                self.clear().and_then(|()| self.unpack(&parcel))
            }?;
            return if moved.equals(value) { Ok(()) } else { self.assign(&moved, value, arrivals) };
        }
        match old {
            Some(old) => self.assign(old, value, arrivals),
            None => self.fill_with(value, like, arrivals),
        }
    }

    /// Writes the differences between the old contents and another value.
    fn assign(&mut self, old: &Json<A>, value: &Value, arrivals: &mut Arrivals<A>) -> Result<(), Error<A>> {
        let is_done = match (old.kind(), value) {
            _ if self.session.too_deep => return Err(Error::TooDeep),
            (Some(Atom::Object), Value::Object(members)) => {
                if self.depth > 0 && (old.is_other_record(value) || old.loses_yjs_updates(members)) {
                    self.note_guess(old)?;
                }
                self.assign_members(old, members, arrivals).map(|()| true)?
            }
            (Some(Atom::Array), Value::Array(elements)) => self.assign_elements(old, elements, arrivals)?,
            (Some(Atom::Text), Value::String(string)) => self.assign_words(old, string)?,
            _ => false,
        };
        if is_done {
            return Ok(());
        }
        self.clear_for(old, value)?;
        self.fill_with(value, Some(old).filter(|old| old.is_text()), arrivals)
    }

    /// Notes that the value which replaces this one may be another record.
    pub(super) fn note_guess(&mut self, old: &Json<A>) -> Result<(), Error<A>> {
        let Some(Note { id, at, key, .. }) = self.new_note(Kind::Guessed)? else { return Ok(()) };
        for (dot, _) in old.guesses() {
            self.remove_note(dot);
        }
        self.put_note(&Guess { at, key, seen: old.edits_among(&old.dots()) }.into_note(id))
    }

    /// Moves the edit's time past the guesses at this place. A node tells by the time whether an edit has seen them, and a
    /// clock does not follow one that is far ahead.
    pub(super) fn pass_guesses(&mut self) {
        for (_, note) in self.base.into_iter().flat_map(Json::guesses) {
            self.session.at = self.session.at.max(Hlc(note.at.0.saturating_add(1)));
        }
    }

    fn assign_members(
        &mut self,
        old: &Json<A>,
        members: &Map<String, Value>,
        arrivals: &mut Arrivals<A>,
    ) -> Result<(), Error<A>> {
        old.members()
            .filter(|(key, _)| !members.contains_key(*key))
            .try_for_each(|(key, _)| self.members().remove(key))?;
        members.iter().try_for_each(|(key, value)| match old.key(key) {
            Some(member) if member.equals(value) => Ok(()),
            member => self.key(key).assign_inner([member, None], (value, true), arrivals),
        })
    }

    /// Returns `false`, and writes nothing, if the array must be replaced whole.
    fn assign_elements(
        &mut self,
        array: &Json<A>,
        values: &[Value],
        arrivals: &mut Arrivals<A>,
    ) -> Result<bool, Error<A>> {
        let old: Vec<&Json<A>> = array.elements().collect();
        let has_scalars =
            old.iter().all(|it| it.is_scalar()) && !values.iter().any(|it| it.is_object() || it.is_array());
        let found = if has_scalars { align::scalars(&old, values) } else { align::elements(&old, values) };
        let has_arrival = values.iter().any(|value| arrivals.contains_key(&key_of(value)));
        if found.is_replacement && !has_arrival {
            let keeps = found.origins.iter().any(|origin| *origin != Origin::New);
            return if keeps { self.replace_scalars(array, values, &found.origins).map(|()| true) } else { Ok(false) };
        }
        let before = |index: usize| found.origins[index].index().map(|index| old[index]);
        let is_equal = |index| before(index).is_some_and(|element| element.equals(&values[index]));
        let write = |index, place: &mut Edit<'_, Json<A>>| {
            before(index).filter(|_| found.is_guess[index]).map_or(Ok(()), |old| place.note_guess(old))?;
            place.assign_inner([before(index), None], (&values[index], false), arrivals)
        };
        self.array().rearrange(&found.origins, is_equal, write).map(|()| true)
    }

    /// Replaces an array of scalars, and notes which elements it has kept. A concurrent removal of one then removes it again.
    fn replace_scalars(&mut self, old: &Json<A>, values: &[Value], origins: &[Origin]) -> Result<(), Error<A>> {
        let array = values.into();
        self.clear_for(old, &array)?;
        self.fill(&array, None)?;
        let (Some(note), Some(list)) = (self.new_note(Kind::Kept)?, old.array()) else { return Ok(()) };
        let mut kept = Rewrite::new(SCALAR_DOTS, old.atom_dots());
        for (index, origin) in origins.iter().enumerate() {
            for dot in origin.index().and_then(|from| list.id_at(from)).into_iter().flat_map(|id| list.presence_of(id))
            {
                kept.replaced.insert(dot.clone());
                push_pair(&mut kept.names, dot.clone(), 1, self.list().id_at(index)?);
            }
        }
        let earlier = old.notes(&[Kind::Kept]);
        let oldest = earlier.iter().min_by_key(|(_, note)| note.at).filter(|_| earlier.len() >= MAX_KEPT_NOTES);
        oldest.into_iter().for_each(|(dot, _)| self.remove_note(dot));
        self.put_note(&kept.fill(note))
    }

    /// Notes which elements the undo of such a replacement has kept.
    pub(super) fn revert_kept(&mut self, added: &Json<A>, renames: &Renames<A>) -> Result<(), Error<A>> {
        for (_, forth) in added.notes(&[Kind::Kept]).into_iter().filter(|(_, note)| !note.is_reinsertion()) {
            let names = renames.with_pending();
            let Some(note) = self.new_note(Kind::Kept)? else { continue };
            let mut back = Rewrite::new(1, added.atom_dots().dots().map(|dot| renames.latest(&dot)).collect());
            let forth = Rewrite::of(forth);
            let pairs = forth
                .names
                .iter()
                .flat_map(|(old, len, new)| (0..*len).map(move |at| [old, new].map(|it| after(it, at))));
            // A later edit of the same group may have replaced an element again.
            let written = added.fields.array.dots();
            for [old, new] in pairs.filter(|[_, new]| written.contains(new)) {
                back.replaced.insert(renames.latest(&new));
                push_pair(&mut back.names, renames.latest(&new), 1, names.latest(&old));
            }
            self.put_note(&back.fill(note))?;
        }
        Ok(())
    }

    /// Removes the `old` value for a new one. The conflicts of its removed elements or records stay if that is of the same kind.
    fn clear_for(&mut self, old: &Json<A>, new: &Value) -> Result<(), Error<A>> {
        let mut kept = BTreeSet::new();
        let conflicts = if new.is_array() || new.is_object() { old.find_conflicts(false) } else { Vec::new() };
        for found in conflicts.into_iter().filter(|it| it.kind == ConflictKind::RemovedElement) {
            if let ([Link::Item(_)], Value::Array(_)) | ([Link::Key(_)], Value::Object(_)) = (&found.address[..], new) {
                kept.extend(found.address);
            }
        }
        if kept.is_empty() {
            return self.clear_value();
        }
        self.clear_without_children()?;
        self.list().clear_except(&|id| kept.contains(&Link::Item(id.clone())))?;
        self.members().clear_except(&|key| kept.contains(&Link::Key(key.as_str().into())))
    }

    /// Writes a value to an empty place. A string becomes a text where `like` has one.
    pub(super) fn fill(&mut self, value: &Value, like: Option<&Json<A>>) -> Result<(), Error<A>> {
        self.fill_with(value, like, &mut Arrivals::new())
    }

    fn fill_with(&mut self, value: &Value, like: Option<&Json<A>>, arrivals: &mut Arrivals<A>) -> Result<(), Error<A>> {
        match value {
            _ if self.session.too_deep => Err(Error::TooDeep),
            _ if like.is_none() && arrivals.is_empty() && self.fill_flat(value)? => Ok(()),
            Value::String(string) if like.is_some_and(Json::is_text) => self.fill_text(string),
            Value::Array(all) => self.create(Atom::Array, |place| {
                all.iter().enumerate().try_for_each(|(index, element)| {
                    let like = like.and_then(|it| it.index(index));
                    place.list().insert(index)?.assign_inner([None, like], (element, false), arrivals)
                })
            }),
            Value::Object(all) => {
                self.put(Atom::Object)?;
                all.iter().try_for_each(|(key, member)| {
                    let like = like.and_then(|it| it.key(key));
                    self.members().at(key).assign_inner([None, like], (member, true), arrivals)
                })
            }
            scalar => self.put(Atom::of(scalar)),
        }
    }

    pub(super) fn fill_text(&mut self, text: &str) -> Result<(), Error<A>> {
        self.create(Atom::Text, |place| if text.is_empty() { Ok(()) } else { place.shown_text().insert(0, text) })
    }

    /// Writes contents between the two atoms of a [creation](super::creations).
    pub(super) fn create(
        &mut self,
        kind: Atom,
        fill: impl FnOnce(&mut Self) -> Result<(), Error<A>>,
    ) -> Result<(), Error<A>> {
        self.put(kind.clone())?;
        fill(self)?;
        self.put(kind)
    }
}

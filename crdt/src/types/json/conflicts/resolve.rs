//! Resolves the conflicts of a [`Json`].

use causal::{Actor, CausalContext, Dot};
use serde_json::Value;

use crate::kernel::repair::Link;
use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::types::json::conflicts::{ConflictKind, Found, Listed};
use crate::types::json::notes::Kind;
use crate::types::json::notes::conflicts::ConflictNote;
use crate::types::json::places::{container_of, is_member};
use crate::types::json::texts::has_text_at;
use crate::{DotStore as _, Edit, Error};

impl<A: Actor> Edit<'_, Json<A>> {
    /// Resolves a [conflict](Json::all_conflicts) of this value by choosing one of its values. Returns `false`, and changes
    /// nothing, if there is no such conflict any more.
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if it has fewer values, or a move's destination is gone. Those of [`Self::set`].
    pub fn resolve(&mut self, id: &str, choice: usize) -> Result<bool, Error<A>> {
        let root = self.contents();
        let Some(found) =
            root.questions(self.session.derivation).into_iter().find(|it| it.id(&root, self.session.derivation) == id)
        else {
            return Ok(false);
        };
        self.choose_or_fail(&root, &found, choice).map(|()| true)
    }

    /// As [`Self::resolve`] for each id. Returns how many conflicts it has found.
    ///
    /// One search serves all conflicts that cannot affect each other. Those around or inside one that was just resolved wait
    /// for the next search, since their ids may have changed.
    ///
    /// A removed element or a lost move is restored at an index from before the edit, so each of those needs an edit to itself.
    #[cfg(feature = "hub")]
    pub(crate) fn resolve_each(
        &mut self,
        mut choices: std::collections::BTreeMap<String, usize>,
    ) -> Result<usize, Error<A>> {
        let derivation = self.session.derivation;
        let wanted = choices.len();
        loop {
            let root = self.contents();
            let mut last_address: Option<Vec<Link<A>>> = None;
            let mut has_deferred = false;
            // The search lists a place before those inside it, so only the last resolved one can be around the next.
            for found in root.questions(derivation) {
                let id = found.id(&root, derivation);
                let Some(&choice) = choices.get(&id) else { continue };
                if last_address.as_ref().is_some_and(|last| found.address.starts_with(last)) {
                    has_deferred = true;
                    continue;
                }
                self.choose_or_fail(&root, &found, choice)?;
                choices.remove(&id);
                last_address = Some(found.address);
            }
            if !has_deferred {
                return Ok(wanted - choices.len());
            }
        }
    }

    fn choose_or_fail(&mut self, root: &Json<A>, found: &Found<'_, A>, choice: usize) -> Result<(), Error<A>> {
        let len = if found.kind == ConflictKind::Move { 2 } else { found.values.len() };
        if choice >= len {
            return Err(Error::OutOfRange { index: choice, len });
        }
        self.or_fail_all(|edit| edit.choose(root, found, choice))
    }

    /// Resolves a conflict in favour of its second value, the first that does not show.
    ///
    /// # Errors
    /// Those of [`Self::resolve`].
    pub fn restore(&mut self, id: &str) -> Result<bool, Error<A>> {
        self.resolve(id, 1)
    }

    /// Resolves a conflict in favour of what shows.
    ///
    /// # Errors
    /// Those of [`Self::resolve`].
    pub fn dismiss(&mut self, id: &str) -> Result<bool, Error<A>> {
        self.resolve(id, 0)
    }

    fn choose(&mut self, root: &Json<A>, found: &Found<'_, A>, choice: usize) -> Result<(), Error<A>> {
        let (address, listed) = (&found.address[..], choice.checked_sub(1).and_then(|at| found.listed.get(at)));
        match (found.kind, found.values.get(choice)) {
            (ConflictKind::RemovedMember, _) if choice + 1 == found.values.len() => {
                self.at_address(address, &mut |place| place.clear())?;
                let [array @ .., Link::Item(id)] = address else { return Ok(()) };
                self.at_address(array, &mut |array| array.list().remove_but_keep_value(id))
            }
            (ConflictKind::Siblings | ConflictKind::RemovedMember, Some(value)) => {
                self.at_address(address, &mut |place| place.keep_sibling(found.place, value))
            }
            _ if choice == 0 => self.drop_conflict(found),
            (ConflictKind::RemovedElement, _) if is_member(address) => {
                let Some(listed) = listed else { return Ok(()) };
                self.drop_conflict(found)?;
                self.at_address(address, &mut |place| {
                    place.fill_listed(&listed.value, &listed.texts, &mut Vec::new())
                })?;
                self.restore_containers(root, address)
            }
            (ConflictKind::RemovedElement, _) => {
                self.restore_element(found, listed)?;
                self.restore_containers(root, address)
            }
            (ConflictKind::Move, _) => {
                let wanted = found.wanted.as_ref().filter(|wanted| root.pointer_to(wanted).is_some());
                let wanted = wanted.ok_or(Error::OutOfRange { index: 1, len: 1 })?;
                // A move settles the conflict, unless it has nowhere to go.
                if wanted.container == container_of(address) {
                    return self.drop_conflict(found);
                }
                let len = root.place_at(&wanted.container).map_or(0, |array| array.elements().count());
                self.move_between(address, &wanted.container, wanted.is_array.then_some(len))
            }
            (_, value) => {
                self.drop_conflict(found)?;
                self.at_address(address, &mut |place| place.write(value.unwrap_or(&Value::Null)))
            }
        }
    }

    /// Resolves a conflict in favour of what shows.
    pub(in crate::types::json) fn drop_conflict(&mut self, found: &Found<'_, A>) -> Result<(), Error<A>> {
        self.at_address(&found.address, &mut |place| {
            let kind = if found.kind == ConflictKind::Move { Kind::Overruled } else { Kind::Listed };
            let is_its = |note: &ConflictNote<A>| {
                kind == Kind::Listed || found.listed.iter().any(|it| it.note.cause == note.cause)
            };
            for (dot, note) in found.place.conflict_notes(kind).into_iter().filter(|(_, note)| is_its(note)) {
                place.resolve_note(dot, note)?;
            }
            if found.kind == ConflictKind::Siblings { place.write(&found.values[0]) } else { Ok(()) }
        })?;
        let has_contents = found.kind == ConflictKind::RemovedElement && !is_member(&found.address);
        if has_contents { self.discard_element(&found.address) } else { Ok(()) }
    }

    /// Replaces the note of a conflict by one of its resolution, because another replica may be about to list it again.
    pub(in crate::types::json) fn resolve_note(&mut self, dot: &Dot<A>, note: ConflictNote<A>) -> Result<(), Error<A>> {
        self.put_note(&ConflictNote { value: Vec::new(), ..note }.into_note(Kind::Resolved))?;
        self.remove_note(dot);
        Ok(())
    }

    /// Reverts an edit that has resolved a lost move or a removed record at this place, or the undo of such an edit.
    pub(in crate::types::json) fn revert_dismissals(
        &mut self,
        [added, removed]: [&Json<A>; 2],
    ) -> Result<(), Error<A>> {
        let kinds = [Kind::Overruled, Kind::Listed, Kind::Resolved];
        for (_, old) in removed.notes(&kinds) {
            if added.notes(&kinds).iter().any(|(_, new)| new.key == old.key) {
                let current = self.base.map(|place| place.notes(&kinds)).unwrap_or_default();
                for (dot, _) in current.iter().filter(|(_, note)| note.key == old.key) {
                    self.remove_note(dot);
                }
                self.put_note(&old)?;
            }
        }
        Ok(())
    }

    /// Brings an element back. 0.4.0 has listed its value in a note, and a device of 0.3.0 has left only its edits.
    fn restore_element(&mut self, found: &Found<'_, A>, listed: Option<&Listed<A>>) -> Result<(), Error<A>> {
        let [array @ .., Link::Item(id)] = &found.address[..] else { return Ok(()) };
        if listed.is_none() && !found.place.is_remnant() {
            return self.revive(&found.address);
        }
        self.at_address(&found.address, &mut |place| {
            let mut replaced: CausalContext<A> =
                found.place.notes(&[Kind::Listed]).into_iter().map(|it| it.0.clone()).collect();
            match listed {
                // The note has followed a move, and the place holds another version of the whole record.
                Some(listed) if listed.note.is_erased => replaced.union(&found.place.cargo()),
                Some(listed) => replaced.union(&listed.note.edits),
                None => {}
            }
            Edit { base: Some(&found.place.part(&replaced)), ..place.reborrow() }.clear()?;
            match listed {
                Some(listed) => place.fill_listed(&listed.value, &listed.texts, &mut Vec::new()),
                None => place.confirm(found.place),
            }
        })?;
        self.at_address(array, &mut |array| array.list().restore_item(id))
    }

    /// Brings back the removed members around a restored element. As remnants, each would ask the same question again.
    fn restore_containers(&mut self, root: &Json<A>, element: &[Link<A>]) -> Result<(), Error<A>> {
        for (depth, link) in element.iter().enumerate() {
            let container = &element[..depth];
            if matches!(container.last(), Some(Link::Item(_))) && !root.is_present(container) {
                // That element has a conflict of its own.
                break;
            }
            if root.place_at(container).is_some_and(|place| !place.shows()) {
                let kind = if matches!(link, Link::Item(_)) { Atom::Array } else { Atom::Object };
                self.at_address(container, &mut |place| place.put(kind.clone()))?;
            }
        }
        Ok(())
    }

    /// Writes a listed value beside what this place holds. `path` is that of the place within the value.
    fn fill_listed(&mut self, value: &Value, texts: &Value, path: &mut Vec<Value>) -> Result<(), Error<A>> {
        let mut inner = |place: &mut Edit<'_, Json<A>>, segment: Value, value: &Value| {
            path.push(segment);
            let outcome = place.fill_listed(value, texts, path);
            path.pop();
            outcome
        };
        match value {
            _ if self.session.too_deep => Err(Error::TooDeep),
            Value::Object(members) => {
                self.put(Atom::Object)?;
                members.iter().try_for_each(|(key, it)| inner(&mut self.members().at(key), key.as_str().into(), it))
            }
            Value::Array(elements) => self.create(Atom::Array, |place| {
                elements.iter().enumerate().try_for_each(|(at, it)| inner(&mut place.list().insert(at)?, at.into(), it))
            }),
            Value::String(text) if has_text_at(texts, path) => self.fill_text(text),
            scalar => self.fill(scalar, None),
        }
    }

    /// Makes what is left of a removed value a value again, with all inside it.
    pub(in crate::types::json) fn confirm(&mut self, remnant: &Json<A>) -> Result<(), Error<A>> {
        if let Some(kind) = remnant.kind().filter(|_| remnant.is_remnant()) {
            self.put(kind.clone())?;
        }
        let mut members = remnant.members();
        members.try_for_each(|(key, member)| self.members().at(key).confirm(member))
    }

    /// Keeps one of the values of a place that has several.
    fn keep_sibling(&mut self, place: &Json<A>, value: &Value) -> Result<(), Error<A>> {
        if place.is_remnant() && !place.has_rivals() { self.confirm(place) } else { self.write(value) }
    }
}

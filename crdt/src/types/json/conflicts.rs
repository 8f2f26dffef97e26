//! Lists the conflicts of a [`Json`].

mod resolve;

use causal::{Actor, CausalContext, Dot};
use serde_json::Value;

use crate::kernel::renaming::{Derivation, FIRST_DEFAULT, from_counter};
use crate::kernel::repair::{Address, Link, Version};
use crate::types::json::moves::graph::{Moves, overlaps};
use crate::types::json::moves::lost::Wanted;
use crate::types::json::notes::conflicts::ConflictNote;
use crate::types::json::notes::{Kind, Note};
use crate::types::json::places::container_of;
use crate::types::json::{Json, align};
use crate::{DotStore as _, Edit, Error, PathSegment};

/// An edit that does not show as it was written, because of a concurrent one.
///
/// ```
/// use crdt::prelude::*;
/// use serde_json::json;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Json, _>::in_memory());
/// a.edit(|list| list.set(json!([{"title": "milk"}])))?;
/// sync(&mut a, &mut b)?;
/// a.edit(|list| list.array().remove(0))?;
/// b.edit(|list| list.index(0)?.key("litres").set(2))?;
/// sync(&mut a, &mut b)?;
/// let conflict = a.all_conflicts().remove(0);
/// assert_eq!(conflict.kind, crdt::ConflictKind::RemovedElement);
/// a.edit(|list| list.restore(&conflict.id))?;
/// assert_eq!(a.to_value(), json!([{"title": "milk", "litres": 2}]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conflict {
    /// The name by which it is [resolved](Edit::resolve). It is the same at all replicas, and changes with its values.
    pub id: String,
    /// The cause.
    pub kind: ConflictKind,
    /// The place. For a place that does not show, it is the nearest one around it that does, such as an element's array.
    pub path: Vec<PathSegment>,
    /// The value that shows, which is `null` for a removed element, and then the others that were written.
    pub values: Vec<Value>,
    /// The id of the record that it is about: the innermost one at or around its place, whether or not that shows.
    pub record: Option<Value>,
}

/// The cause of a [`Conflict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConflictKind {
    /// Different values were written to one place.
    Siblings,
    /// A member that is no record with an id was removed while it was edited. It shows with those edits alone, and the last value is `null`.
    RemovedMember,
    /// An element, or a record with an id in an object, was removed while it was edited. It stays removed.
    RemovedElement,
    /// Edits of a text overlap, or it was written anew while it was edited.
    Text,
    /// A record was edited while a set put one in its place that may be another. The edit shows in that one.
    Record,
    /// A move lost against another, or would have closed a cycle. The values are the JSON pointers of the two destinations.
    Move,
}

impl ConflictKind {
    /// Returns the name that nodes and the npm package use, such as `removed-element`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::RemovedMember => "removed-member",
            Self::RemovedElement => "removed-element",
            Self::Text => "text",
            Self::Record => "record",
            Self::Move => "move",
        }
    }
}

/// Encodes a value for a note, with its [texts](super::texts).
pub(super) fn listed(value: Value, texts: Value) -> Vec<u8> {
    Value::Array(vec![value, texts]).to_string().into_bytes()
}

fn pointer_step(name: &str) -> String {
    format!("/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// A value that a note lists.
struct Listed<A> {
    value: Value,
    texts: Value,
    note: ConflictNote<A>,
}

/// A conflict with what its resolution needs.
pub(super) struct Found<'j, A: Actor> {
    pub(super) kind: ConflictKind,
    pub(super) address: Address<A>,
    /// The number of links of the address that lead to places which show.
    shown_len: usize,
    place: &'j Json<A>,
    pub(super) values: Vec<Value>,
    /// The notes of its values after the first, as far as they have any.
    listed: Vec<Listed<A>>,
    /// The destination of a lost move, once it has been looked up.
    wanted: Option<Wanted<A>>,
}

impl<A: Actor> Found<'_, A> {
    /// Returns the address of the nearest place at or around it that shows.
    pub(super) fn shown_place(&self) -> &[Link<A>] {
        &self.address[..self.shown_len]
    }

    /// Returns its id. That leaves out the dots which a rescue has minted: any replica may make one, and a node lists conflicts
    /// before it has stored its own.
    fn id(&self, root: &Json<A>, derivation: Option<Derivation<A>>) -> String {
        let mut hash = self.kind as u64;
        let mut place = Some(root);
        let mut outer_rescue: Option<Dot<A>> = None;
        for link in &self.address {
            place = place.and_then(|outer| outer.place(link)).map(|(inner, _)| inner);
            let name = match link {
                Link::Key(key) => align::hash(&Value::from(&**key)),
                Link::Item(id) => {
                    let rescue = place.and_then(Json::rescue);
                    let id = rescue.as_ref().map_or(id, |(_, removed)| removed);
                    let name = match &outer_rescue {
                        // Every rescue numbers its copy in the same order, from its own id on.
                        Some(first) if first.actor == id.actor => id.counter.wrapping_sub(first.counter),
                        _ => derivation.map_or(id.counter, |it| (it.key)(id)),
                    };
                    if let Some((first, _)) = rescue {
                        outer_rescue = Some(first);
                    }
                    name
                }
            };
            hash = align::mix(hash, name);
        }
        let lost = if self.kind == ConflictKind::Move { &self.listed[..] } else { &[] };
        let parts = self.values.iter().map(align::hash).chain(lost.iter().map(|it| it.note.cause));
        format!("{:016x}", parts.fold(hash, align::mix))
    }
}

/// A search for conflicts.
struct Search<'j, A: Actor> {
    /// Whether to look inside the members and elements that show.
    is_deep: bool,
    address: Address<A>,
    /// See [`Found::shown_len`].
    shown_len: usize,
    found: Vec<Found<'j, A>>,
}

impl<'j, A: Actor> Search<'j, A> {
    fn add(&mut self, kind: ConflictKind, place: &'j Json<A>, values: Vec<Value>, listed: Vec<Listed<A>>) {
        self.found.push(Found {
            kind,
            address: self.address.clone(),
            shown_len: self.shown_len,
            place,
            values,
            listed,
            wanted: None,
        });
    }

    fn visit(&mut self, place: &'j Json<A>, is_removed: bool, is_shown: bool) {
        if place.fields.flat().is_some_and(|flat| !is_removed || !flat.is_live()) {
            return;
        }
        let mut listed = place.listed_values();
        // What only migrations have written to a removed element is no question, even if they differ.
        if is_removed
            && listed.is_empty()
            && !place.has_atoms()
            && place.latest() == super::MIGRATED
            && !place.has_edits()
        {
            return;
        }
        let mut values: Vec<Value> = listed.iter().map(|it| it.value.clone()).collect();
        if is_removed {
            let unlisted =
                || listed.iter().fold(place.edits_among(&place.dots()), |rest, it| rest.minus(&it.note.edits));
            // Each move leaves a place that does not show, with tombstones that are slow to list.
            let has_unlisted_edits =
                place.shows() && !unlisted().is_empty() && (!place.is_remnant() || place.has_edits());
            // A note may claim edits that a sibling hid in its value. They show here once that sibling is gone.
            let differs_from_listed = place.has_atoms() && !values.is_empty() && !values.contains(&place.to_value());
            if has_unlisted_edits || differs_from_listed {
                values.push(place.to_value());
            }
            let lists_an_edit = listed.iter().any(|it| !it.note.edits.is_empty() && !it.note.is_of_lost_set());
            if !values.is_empty() && (place.shows() || lists_an_edit) {
                self.add(ConflictKind::RemovedElement, place, [vec![Value::Null], values].concat(), listed);
            }
        } else if !place.shows() && listed.iter().any(|it| it.note.is_erased && !it.note.is_of_lost_set()) {
            self.add(ConflictKind::RemovedElement, place, [vec![Value::Null], values].concat(), listed);
        } else if !values.is_empty() {
            let shown = place.to_value();
            listed.retain(|it| it.value != shown);
            values.retain(|value| *value != shown);
            let kind = if place.is_text() { ConflictKind::Text } else { ConflictKind::Record };
            if !values.is_empty() {
                self.add(kind, place, [vec![shown], values].concat(), listed);
            }
        }
        if is_shown && place.is_remnant() {
            self.add(ConflictKind::RemovedMember, place, place.siblings(), Vec::new());
        } else if place.has_rivals() {
            self.add(ConflictKind::Siblings, place, place.rival_values(), Vec::new());
        }
        for note in place.unresolved(Kind::Overruled).into_iter().filter(|_| is_shown) {
            let listed = Listed { value: Value::Null, texts: Value::Null, note };
            self.add(ConflictKind::Move, place, vec![Value::Null], vec![listed]);
        }
        for (link, inner, is_removed) in place.places() {
            // This saves the search for its index.
            if inner.fields.flat().is_some() && !is_removed {
                continue;
            }
            let is_inner_shown = is_shown && place.segment_of(&link).is_some();
            if is_inner_shown && !self.is_deep {
                continue;
            }
            self.address.push(link);
            self.shown_len += usize::from(is_inner_shown);
            self.visit(inner, is_removed, is_inner_shown);
            self.shown_len -= usize::from(is_inner_shown);
            self.address.pop();
        }
    }
}

impl<A: Actor> Json<A> {
    /// Returns every conflict at this place and inside it. An edit can `restore` or `dismiss` each by its id. O(n).
    #[must_use]
    pub fn all_conflicts(&self) -> Vec<Conflict>
    where
        A: 'static,
    {
        self.conflicts_except(&[])
    }

    /// Like [`Self::all_conflicts`], without the siblings of members that have these names, such as `updatedAt`. Such a member
    /// shows its latest write, as any does.
    #[must_use]
    pub fn conflicts_except(&self, members: &[&str]) -> Vec<Conflict>
    where
        A: 'static,
    {
        let derivation = Derivation::of_actor_type();
        let mut conflicts = Vec::new();
        for found in self.questions(derivation) {
            let is_ignored = matches!(found.address.last(), Some(Link::Key(key)) if members.contains(&&**key));
            if is_ignored && found.kind == ConflictKind::Siblings {
                continue;
            }
            let id = found.id(self, derivation);
            let path = self.path_of(found.shown_place()).unwrap_or_default();
            let mut values = found.values;
            if found.kind == ConflictKind::Move {
                let wanted = found.wanted.and_then(|wanted| self.pointer_to(&wanted));
                values = vec![self.pointer(container_of(&found.address)).into(), wanted.into()];
            }
            let listed =
                if found.kind == ConflictKind::RemovedElement { values.get(1).and_then(align::id_of) } else { None };
            let record = listed.cloned().or_else(|| self.record_around(&found.address));
            conflicts.push(Conflict { id, kind: found.kind, path, values, record });
        }
        conflicts
    }

    /// Returns the JSON pointer of a place that shows.
    fn pointer(&self, address: &[Link<A>]) -> Option<String> {
        Some(self.path_of(address)?.iter().map(|segment| pointer_step(&segment.to_string())).collect())
    }

    fn pointer_to(&self, wanted: &Wanted<A>) -> Option<String> {
        match &wanted.container[..] {
            // The member itself need not exist.
            [object @ .., Link::Key(key)] if !wanted.is_array => Some(self.pointer(object)? + &pointer_step(key)),
            array => self.pointer(array),
        }
    }

    /// Returns all conflicts, with one for the lost moves of a value that have the same destination.
    fn questions(&self, derivation: Option<Derivation<A>>) -> Vec<Found<'_, A>> {
        let seen = CausalContext::new();
        let mut moves = None;
        let mut all = Vec::<Found<'_, A>>::new();
        for mut found in self.find_conflicts(true) {
            if let (ConflictKind::Move, Some(derivation)) = (found.kind, derivation) {
                let moves = moves.get_or_insert_with(|| Moves::of(self, &seen, derivation));
                found.wanted = moves.wanted_by(&found.listed[0].note.id);
            }
            let mut at_place = all.iter_mut().rev().take_while(|other| other.address == found.address);
            match at_place.find(|other| found.wanted.is_some() && other.wanted == found.wanted) {
                Some(other) => other.listed.append(&mut found.listed),
                None => all.push(found),
            }
        }
        all
    }

    /// Returns the conflicts that are listed at this place, and if `is_deep` those at the places inside it.
    pub(super) fn find_conflicts(&self, is_deep: bool) -> Vec<Found<'_, A>> {
        let mut search = Search { is_deep, address: Vec::new(), shown_len: 0, found: Vec::new() };
        search.visit(self, false, true);
        search.found
    }

    /// Returns what this place would be with each value of its conflicts that are no siblings.
    pub(super) fn alternatives(&self) -> Vec<Value> {
        let mut all = Vec::new();
        for found in self.find_conflicts(false) {
            let values = found.values.into_iter().skip(1);
            match (found.kind, &found.address[..], self.to_value()) {
                (ConflictKind::Text | ConflictKind::Record, [], _) => all.extend(values),
                (ConflictKind::RemovedElement, [Link::Item(id)], Value::Array(elements)) => {
                    let (before, after) = elements.split_at(self.fields.array.or_empty().former_index(id));
                    all.extend(values.map(|value| Value::from([before, &[value], after].concat())));
                }
                (ConflictKind::RemovedElement, [Link::Key(key)], Value::Object(members)) => {
                    for record in values {
                        let mut members = members.clone();
                        members.insert(key.to_string(), record);
                        all.push(members.into());
                    }
                }
                _ => {}
            }
        }
        all
    }

    pub(super) fn to_listed(&self, edits: &CausalContext<A>) -> Vec<u8> {
        listed(self.value_with(edits), self.texts_for_note())
    }

    /// Returns the value in which these edits win against their siblings.
    pub(super) fn value_with(&self, edits: &CausalContext<A>) -> Value {
        let has_rivals = self.has_rivals();
        if has_rivals && overlaps(&self.atom_dots(), edits) {
            self.restricted_to(edits).to_value()
        } else if has_rivals && let Some(kind) = self.kind_with(edits).filter(|kind| Some(*kind) != self.kind()) {
            self.restricted_to(&self.dots_of_kind(kind)).value_with(edits)
        } else if self.is_object() {
            self.members().map(|(key, member)| (key.clone(), member.value_with(edits))).collect()
        } else if self.is_array() {
            self.elements().map(|element| element.value_with(edits)).collect()
        } else {
            self.to_value()
        }
    }

    /// Like [`Self::value_with`], without the members and elements that have none of the edits.
    fn value_of_edits(&self, edits: &CausalContext<A>) -> Value {
        let is_edited = |place: &Self| overlaps(&place.dots(), edits);
        if overlaps(&self.atom_dots(), edits) {
            self.value_with(edits)
        } else if self.is_object() {
            let edited = self.members().filter(|(_, member)| is_edited(member));
            edited.map(|(key, member)| (key.clone(), member.value_of_edits(edits))).collect()
        } else if self.is_array() {
            self.elements().filter(|element| is_edited(element)).map(|element| element.value_of_edits(edits)).collect()
        } else {
            self.to_value()
        }
    }

    /// Returns those of the dots that are edits of values inside: no defaults, and no bookkeeping.
    pub(super) fn edits_among(&self, dots: &CausalContext<A>) -> CausalContext<A> {
        let mut edits = dots.minus(&from_counter(dots, FIRST_DEFAULT));
        self.each_open_place(&mut |_, place, _| {
            let counter = place.fields.increments.store();
            edits = edits.minus(&counter.into_iter().flat_map(|it| it.resets()).cloned().collect());
            edits = edits.minus(&place.fields.object.store().map(|map| map.packed_dots()).unwrap_or_default());
        });
        edits
    }

    /// Returns the notes of a kind that no resolution has seen. Of those with one cause, one stands for all that it includes.
    pub(super) fn unresolved(&self, kind: Kind) -> Vec<ConflictNote<A>> {
        let notes = self.conflict_notes(kind);
        let resolved = if notes.is_empty() { Vec::new() } else { self.conflict_notes(Kind::Resolved) };
        let mut open = Vec::new();
        for (dot, note) in &notes {
            let is_repeated = notes.iter().any(|(other_dot, other)| {
                other.includes(note)
                    && (other.edits.len(), other.value.len(), other_dot) > (note.edits.len(), note.value.len(), dot)
                    && (!note.edits.is_empty() || other.value == note.value)
                    && !other.may_lack_edits_of(&note.edits, &note.value)
            });
            // 0.6.0 resolves a lost set without its characters.
            let resolves = |it: &ConflictNote<A>| {
                it.includes(note) || (note.is_of_lost_set() && it.id == note.id && it.edits.is_empty())
            };
            if !is_repeated && !resolved.iter().any(|(_, resolution)| resolves(resolution)) {
                open.push(note.clone());
            }
        }
        open
    }

    /// Returns whether all edits of a listed value have been replaced.
    pub(super) fn has_replaced(&self, listed: &ConflictNote<A>) -> bool {
        !listed.is_erased && !listed.edits.is_empty() && listed.edits.intersection(&self.dots()).is_empty()
    }

    /// Returns the different values that notes list here, unless their edits have all been replaced.
    fn listed_values(&self) -> Vec<Listed<A>> {
        let mut all = Vec::<Listed<A>>::new();
        for note in self.unresolved(Kind::Listed) {
            let Ok(Value::Array(parts)) = serde_json::from_slice(&note.value) else { continue };
            let Ok([value, texts]) = <[Value; 2]>::try_from(parts) else { continue };
            if self.has_replaced(&note) {
                continue;
            }
            match all.iter_mut().find(|known| known.value == value) {
                Some(known) => known.note.edits.union(&note.edits),
                None => all.push(Listed { value, texts, note }),
            }
        }
        // Their order is part of the conflict's id, which must not depend on the actor that has listed them.
        all.sort_by(|one, other| one.note.value.cmp(&other.note.value));
        all
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Lists a value that a merge has revealed, unless its edits have been replaced or it is listed already.
    pub(super) fn list_version(&mut self, version: &Version<A>) -> Result<bool, Error<A>> {
        let Some(place) = self.base.and_then(|root| root.place_at(&version.address)) else { return Ok(false) };
        let mut edits = version.edits.intersection(&place.dots());
        // A node finds the edits again with each load, and may have listed them in several parts.
        if version.value.is_none() {
            for (_, note) in place.conflict_notes(Kind::Resolved).iter().filter(|(_, note)| note.cause == version.cause)
            {
                edits = edits.minus(&note.edits);
            }
        }
        let value =
            version.value.clone().unwrap_or_else(|| listed(place.value_of_edits(&edits), Value::Array(Vec::new())));
        let is_known = |kind: Kind| {
            place.conflict_notes(kind).iter().any(|(_, note)| {
                note.cause == version.cause
                    && note.edits.covers(&edits)
                    && (kind == Kind::Resolved || note.value.len() >= value.len())
            })
        };
        let is_here = place.shows() && place.dots().contains(&version.witness);
        let is_moot = if version.edits.is_empty() { !is_here } else { edits.is_empty() };
        let shows_as_it_was = || {
            self.base.and_then(|root| root.path_of(&version.address)).is_some()
                && place.to_listed(&CausalContext::new()) == value
        };
        if is_moot || shows_as_it_was() || is_known(Kind::Listed) || is_known(Kind::Resolved) {
            return Ok(false);
        }
        let Some(Note { id, at, .. }) = self.new_note(Kind::Listed)? else { return Ok(false) };
        let note = ConflictNote { id, at, cause: version.cause, edits, is_erased: false, value, agrees: false };
        let note = note.into_note(Kind::Listed);
        self.at_address(&version.address, &mut |place| place.put_note(&note)).map(|()| true)
    }
}

//! Lists what a merge writes, one value at a time, so that a backend can check it.
//!
//! The places that the delta touches are read before the merge and after it, and the two readings are compared. So the cost
//! follows the delta and what it replaces, and not the document. A value that loses, or lies in a removed element, is listed too:
//! it could show later.

use std::collections::BTreeMap;

use causal::{ActorId, Dot};
use serde_json::{Value, json};

use crate::PathSegment;
use crate::kernel::renaming::FIRST_DEFAULT;
use crate::kernel::repair::{Address, Link};
use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::types::json::devices::Touch;

/// The estimated size of a write besides its path and its record.
const WRITE_BYTES: usize = 32;

/// The writes exceed their limit. Each repeats its path, so they can be far larger than their delta.
pub(crate) struct TooManyWrites;

/// One value that was written or removed. An object or an array is empty here, because each value inside has its own write.
#[derive(Debug, Default)]
pub(crate) struct Write {
    pub(crate) address: Address<ActorId>,
    pub(crate) path: Vec<PathSegment>,
    /// The id of the innermost record around it, and the length of that record's path.
    pub(crate) record: Option<(Value, usize)>,
    /// The record of `old`, if another record has taken its place.
    pub(crate) replaced_record: Option<(Value, usize)>,
    pub(crate) old: Option<Value>,
    pub(crate) new: Option<Value>,
    /// Whether `old` and `new` are only the characters that an edit of a text has removed and inserted.
    pub(crate) is_text_edit: bool,
    pub(crate) is_hidden: bool,
    pub(crate) is_moved: bool,
    pub(crate) is_default: bool,
}

/// Where a place is.
#[derive(Clone)]
struct Position {
    path: Vec<PathSegment>,
    record: Option<(Value, usize)>,
    is_visible: bool,
    /// The slot of an element, which changes when that moves within its array.
    slot: Option<Dot<ActorId>>,
    /// The estimated size of the path and the record.
    bytes: usize,
}

impl Position {
    fn of_root(root: &Json) -> Self {
        let mut position = Self { path: Vec::new(), record: None, is_visible: true, slot: None, bytes: WRITE_BYTES };
        position.note_record(root);
        position
    }

    fn inside(&self, place: &Json, link: &Link<ActorId>) -> Self {
        let mut inner = self.clone();
        inner.path.push(place.nearest_segment(link));
        inner.is_visible &= place.segment_of(link).is_some();
        inner.slot = place.slot_of(std::slice::from_ref(link));
        inner.bytes += size_of::<PathSegment>() + if let Link::Key(key) = link { key.len() } else { 0 };
        if let Some((value, _)) = place.place(link) {
            inner.note_record(value);
        }
        inner
    }

    fn note_record(&mut self, place: &Json) {
        if let Some(id) = place.id() {
            self.bytes += id.to_string().len();
            self.record = Some((id, self.path.len()));
        }
    }

    fn to_write(&self, address: &[Link<ActorId>]) -> Write {
        Write { address: address.to_vec(), path: self.path.clone(), record: self.record.clone(), ..Write::default() }
    }
}

/// The contents of one place, without those of the places inside it.
struct Reading {
    position: Position,
    winner: Option<Value>,
    /// The winner and its siblings, each with the dot of its atom if it has one.
    values: Vec<(Option<Dot<ActorId>>, Value)>,
}

impl Reading {
    fn of(place: &Json, position: Position) -> Self {
        let value_as = |atom: &Atom| match atom {
            Atom::Object => json!({}),
            Atom::Array => json!([]),
            other => place.value_as(other),
        };
        let atoms = &place.fields.atoms;
        let mut values: Vec<_> = atoms.iter().map(|(dot, atom)| (Some(*dot), value_as(&atom.value))).collect();
        let has_atom =
            |kind: &Atom| atoms.iter().any(|(_, it)| it.value == *kind || (it.value.is_number() && kind.is_number()));
        values.extend(place.contents().filter(|kind| !has_atom(kind)).map(|kind| (None, value_as(kind))));
        // Of texts that were created concurrently, only one shows.
        if let (Some(_), Some(all_texts)) = (place.text_view(), place.fields.text.store()) {
            values.push((None, all_texts.to_string().into()));
        }
        Self { position, winner: place.kind().map(value_as), values }
    }

    fn shown(&self) -> Option<&Value> {
        if self.position.is_visible { self.winner.as_ref() } else { None }
    }
}

type Readings = BTreeMap<Address<ActorId>, Reading>;

/// The first half of a listing: the touched places as they are before the merge.
pub(crate) struct BeforeMerge {
    touched: Vec<(Address<ActorId>, Touch)>,
    readings: Readings,
}

impl BeforeMerge {
    /// Reads the places at which a merge is about to add and to remove these contents. It takes their size from `room_bytes`.
    pub(crate) fn read(state: &Json, effect: [&Json; 2], room_bytes: &mut usize) -> Result<Self, TooManyWrites> {
        let touched = Json::touched_places(effect);
        let readings = read_values(state, &touched, room_bytes)?;
        Ok(Self { touched, readings })
    }

    /// Returns the writes, given the state after the merge.
    pub(crate) fn compare(mut self, state: &Json, room_bytes: &mut usize) -> Result<Vec<Write>, TooManyWrites> {
        let mut writes = Vec::new();
        for (address, after) in read_values(state, &self.touched, room_bytes)? {
            let before = self.readings.remove(&address);
            compare_place(&address, before.as_ref(), &after, &mut writes);
        }
        for (address, before) in self.readings {
            let is_hidden = !before.position.is_visible;
            writes.push(Write { old: before.winner, is_hidden, ..before.position.to_write(&address) });
        }
        for (address, touch) in self.touched {
            let Touch::Text { removed, inserted } = touch else { continue };
            let (position, place) = locate(state, &address);
            *room_bytes = room_bytes.checked_sub(position.bytes).ok_or(TooManyWrites)?;
            writes.push(Write {
                old: Some(removed.into()),
                new: Some(inserted.into()),
                is_text_edit: true,
                is_hidden: !position.is_visible || !place.is_some_and(Json::is_text),
                ..position.to_write(&address)
            });
        }
        Ok(writes)
    }
}

fn compare_place(address: &[Link<ActorId>], before: Option<&Reading>, after: &Reading, writes: &mut Vec<Write>) {
    let old_values = before.map_or(&[][..], |before| &before.values);
    let was_shown = before.and_then(Reading::shown);
    let mut has_listed_shown = false;
    let mut listed = Vec::new();
    for (dot, value) in after.values.iter().filter(|value| !old_values.contains(value)) {
        let is_default = dot.is_some_and(|dot| dot.counter >= FIRST_DEFAULT);
        // The creation of an array or a text has two atoms.
        if listed.contains(&(value, is_default)) {
            continue;
        }
        listed.push((value, is_default));
        let is_shown = after.shown() == Some(value);
        has_listed_shown |= is_shown;
        let old = if is_shown { was_shown.cloned() } else { before.and_then(|before| before.winner.clone()) };
        let old_record = before.and_then(|before| before.position.record.as_ref());
        let is_replacement = is_shown && old.is_some() && old_record != after.position.record.as_ref();
        let replaced_record = if is_replacement { old_record.cloned() } else { None };
        writes.push(Write {
            replaced_record,
            old,
            new: Some(value.clone()),
            is_hidden: !is_shown,
            is_default,
            ..after.position.to_write(address)
        });
    }
    if has_listed_shown {
        return;
    }
    let has_other_slot =
        was_shown.is_some() && before.is_some_and(|before| before.position.slot != after.position.slot);
    if was_shown != after.shown() || has_other_slot {
        let position = match before {
            Some(before) if after.shown().is_none() => &before.position,
            _ => &after.position,
        };
        let is_moved = was_shown == after.shown();
        writes.push(Write {
            old: was_shown.cloned(),
            new: after.shown().cloned(),
            is_moved,
            ..position.to_write(address)
        });
    }
}

fn locate<'j>(root: &'j Json, address: &[Link<ActorId>]) -> (Position, Option<&'j Json>) {
    let nothing = Json::default();
    let mut position = Position::of_root(root);
    let mut place = Some(root);
    for link in address {
        position = position.inside(place.unwrap_or(&nothing), link);
        place = place.and_then(|outer| outer.place(link)).map(|(inner, _)| inner);
    }
    (position, place)
}

fn read_values(
    root: &Json,
    touched: &[(Address<ActorId>, Touch)],
    room_bytes: &mut usize,
) -> Result<Readings, TooManyWrites> {
    let mut readings = Readings::new();
    for (address, _) in touched.iter().filter(|(_, touch)| matches!(touch, Touch::Value)) {
        if let (position, Some(place)) = locate(root, address) {
            read_all(place, position, &mut address.clone(), &mut readings, room_bytes)?;
        }
    }
    Ok(readings)
}

fn read_all(
    place: &Json,
    position: Position,
    address: &mut Address<ActorId>,
    readings: &mut Readings,
    room_bytes: &mut usize,
) -> Result<(), TooManyWrites> {
    *room_bytes = room_bytes.checked_sub(position.bytes).ok_or(TooManyWrites)?;
    for (link, inner, _) in place.places() {
        let inner_position = position.inside(place, &link);
        address.push(link);
        read_all(inner, inner_position, address, readings, room_bytes)?;
        address.pop();
    }
    let reading = Reading::of(place, position);
    if !reading.values.is_empty() {
        readings.insert(address.clone(), reading);
    }
    Ok(())
}

//! The values that the conflicts of a document hide, in the form in which its key's history keeps them.
//!
//! ```text
//! note = name: "Jhidden" JSON of [is_element, path]      value: JSON
//! ```

use std::collections::BTreeMap;

use crdt::hub::Hub;
use crdt::{ConflictKind, PathSegment, reading};
use replica::{ByteString, CellKind, Found, HistoryEntry};
use serde_json::{Value, json};

use crate::types::document::Document;

const NOTE: &[u8] = b"Jhidden";

#[derive(Clone, Debug)]
pub(crate) struct HiddenValue {
    pub(crate) path: Vec<PathSegment>,
    /// Whether it was an element or a record of the value at the path, and not that value.
    pub(crate) is_element: bool,
    /// Its JSON.
    pub(crate) text: String,
}

impl HiddenValue {
    /// Returns those of a document. It visits only the parts that were edited or read.
    pub(super) fn all_in(hub: &Hub) -> Vec<Self> {
        let typed = if hub.is_typed() { hub.paths_with_conflicts() } else { Vec::new() };
        let typed = typed.into_iter().map(|path| (ConflictKind::Siblings, hub.conflicts(&path), path));
        let mut all = Vec::new();
        for (kind, mut values, path) in
            hub.all_conflicts().into_iter().map(|it| (it.kind, it.values, it.path)).chain(typed)
        {
            match kind {
                // Its values are places.
                ConflictKind::Move => continue,
                // Its last value stands for the removal.
                ConflictKind::RemovedMember => drop(values.pop()),
                _ => {}
            }
            let is_element = kind == ConflictKind::RemovedElement;
            all.extend(values.iter().skip(1).map(|it| Self { path: path.clone(), is_element, text: it.to_string() }));
        }
        all
    }

    /// Returns those in an entry of history.
    pub(crate) fn kept_in(entry: &HistoryEntry) -> Vec<Self> {
        let segment = |it: &Value| match it.as_u64() {
            Some(index) => PathSegment::Index(index as usize),
            None => PathSegment::Name(it.as_str().unwrap_or_default().to_owned()),
        };
        let notes = entry.cells.iter().filter(|cell| cell.id.kind == CellKind::Note);
        notes
            .filter_map(|cell| {
                let (is_element, path): (bool, Vec<Value>) =
                    serde_json::from_slice(cell.id.name.strip_prefix(NOTE)?).ok()?;
                let text = String::from_utf8_lossy(&reading::winner(&cell.live).unwrap_or_default()).into_owned();
                Some(Self { path: path.iter().map(segment).collect(), is_element, text })
            })
            .collect()
    }

    fn to_note(&self) -> (ByteString, ByteString) {
        let segment = |it: &PathSegment| match it {
            PathSegment::Index(index) => json!(index),
            name => json!(name.to_string()),
        };
        let place = json!([self.is_element, Value::from_iter(self.path.iter().map(segment))]).to_string();
        ([NOTE, place.as_bytes()].concat().into(), self.text.as_bytes().into())
    }

    /// Returns its path without indexes, which other edits shift.
    fn place(&self) -> Vec<&PathSegment> {
        self.path.iter().filter(|it| !matches!(it, PathSegment::Index(_))).collect()
    }

    fn identity(&self) -> (Vec<&PathSegment>, &str) {
        (self.place(), &self.text)
    }
}

/// Returns the values that were hidden before an edit, and now are neither hidden nor shown.
pub(super) fn lost_in_edit<'v>(before: &'v [HiddenValue], after: &[HiddenValue], hub: &Hub) -> Vec<&'v HiddenValue> {
    let mut left = BTreeMap::<_, usize>::new();
    after.iter().for_each(|value| *left.entry(value.identity()).or_default() += 1);
    let shows = |value: &HiddenValue| {
        let place = hub.json().at(&value.path).filter(|_| !value.is_element);
        place.is_some_and(|it| serde_json::from_str::<Value>(&value.text).is_ok_and(|hidden| it.to_value() == hidden))
    };
    let mut lost = Vec::new();
    for value in before {
        match left.get_mut(&value.identity()) {
            Some(count @ 1..) => *count -= 1,
            _ if shows(value) => {}
            _ => lost.push(value),
        }
    }
    lost
}

/// As [`lost_in_edit`], for the upload of a device.
pub(super) fn lost_in_upload<'v>(before: &'v [HiddenValue], after: &[HiddenValue], hub: &Hub) -> Vec<&'v HiddenValue> {
    let mut lost_by_place = BTreeMap::<_, isize>::new();
    for (values, change) in [(before, 1), (after, -1)] {
        for value in values {
            *lost_by_place.entry(value.place()).or_default() += change;
        }
    }
    let mut lost = lost_in_edit(before, after, hub);
    // A device that has not seen the conflict edits the value that shows to it, and the place hides as many as before.
    // And it drops a removed element only by a decision on that conflict, or with the array.
    lost.retain(|value| lost_by_place[&value.place()] > 0 && !value.is_element);
    lost
}

pub(super) fn notes_of(values: &[&HiddenValue]) -> Vec<(ByteString, ByteString)> {
    values.iter().map(|value| value.to_note()).collect()
}

/// Returns the notes of the hidden values in a read of a whole key. A damaged document has none.
pub(crate) fn notes_in(found: &Found) -> Vec<(ByteString, ByteString)> {
    let all = Document::of_cells(found).map(|document| HiddenValue::all_in(&document.hub));
    all.unwrap_or_default().iter().map(HiddenValue::to_note).collect()
}

//! Earlier versions of a document, and the edits that lead back to one.
//!
//! Its devices may have the later edits, so a document that exists is never rolled back. It is edited until it has the old value.

use std::collections::BTreeMap;

use crdt::PathSegment;
use crdt::hub::json_change::Change;
use replica::{Cell, CellId, CellKind, Failure, Found, HistoryEntry, Keys, OldCell, Read, StoreError};
use serde_json::{Value, json};

use crate::pipeline::Host;
use crate::types::document::hidden::HiddenValue;
use crate::types::document::{self, Document, Extent};

pub(super) fn is_document_cell(id: &CellId) -> bool {
    id.kind == CellKind::Document || (id.kind == CellKind::Note && document::is_note(&id.name))
}

pub(super) fn has_document_cells(entry: &HistoryEntry) -> bool {
    entry.cells.iter().any(|cell| is_document_cell(&cell.id))
}

/// The cells of a key's document at one point of its history.
pub(super) struct Versions(BTreeMap<CellId, Cell>);

impl Versions {
    pub(super) fn current(key: &[u8], keys: &Keys<'_, '_>) -> Result<Self, StoreError> {
        let cells = keys.read(key, &Read::All)?.cells.into_iter().filter(|(id, _)| is_document_cell(id));
        Ok(Self(cells.map(|(id, cell)| (id, cell.live)).collect()))
    }

    /// Goes to the point before an entry. All later ones must be rolled back already.
    pub(super) fn roll_back(&mut self, entry: &HistoryEntry) {
        let cells = entry.cells.iter().filter(|cell| is_document_cell(&cell.id));
        self.0.extend(cells.map(|cell| (cell.id.clone(), cell.live.clone())));
    }

    pub(super) fn cells(&self) -> Vec<OldCell> {
        self.0.iter().map(|(id, live)| OldCell::new(id.clone(), live.clone())).collect()
    }

    pub(super) fn to_found(&self) -> Found {
        OldCell::to_found(&self.0)
    }
}

/// Returns the value of the document in some cells, if they have one.
pub(super) fn value_in(found: &Found) -> Result<Option<Value>, Failure> {
    let document = Document::of_cells(found)?;
    Ok(document.exists().then(|| document.json().to_value()))
}

/// Edits the document of a key until it has this value. The places that have it already are left alone.
pub(super) fn edit_to(key: &[u8], value: &Value, keys: &mut Keys<'_, '_>, node: &Host) -> Result<(), Failure> {
    let mut document = document::document(node, key, keys)?;
    let mut changes = Vec::new();
    add_differences(&document.json().to_value(), value, &mut Vec::new(), &mut changes);
    if changes.is_empty() {
        return Ok(());
    }
    let texts = document.json().paths_of_texts();
    document.edit(Extent::Parts, keys, |root| {
        changes.into_iter().try_for_each(|(path, change)| match change {
            Change::Set(Value::String(text)) if texts.contains(&path) => Change::SetText(text).apply(&path, root),
            other => other.apply(&path, root),
        })
    })
}

/// Returns a value with hidden ones in their places, unless one of those is gone. An element goes to the end of its array.
pub(super) fn with_hidden(mut value: Value, hidden: &[HiddenValue]) -> Option<Value> {
    for HiddenValue { path, is_element, text } in hidden {
        let place = path.iter().try_fold(&mut value, |outer, segment| match segment {
            PathSegment::Index(index) => outer.get_mut(index),
            name => Some(outer.as_object_mut()?.entry(name.to_string()).or_insert_with(|| json!({}))),
        })?;
        let old = serde_json::from_str(text).ok()?;
        if *is_element { place.as_array_mut()?.push(old) } else { *place = old }
    }
    Some(value)
}

/// Returns the lengths of the common start of two arrays, and of the common end of the rest.
fn common_ends(one: &[Value], other: &[Value]) -> (usize, usize) {
    let start = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    (start, one[start..].iter().rev().zip(other[start..].iter().rev()).take_while(|(a, b)| a == b).count())
}

fn add_differences(from: &Value, to: &Value, path: &mut Vec<PathSegment>, out: &mut Vec<(Vec<PathSegment>, Change)>) {
    let at = |path: &[PathSegment], segment| [path, &[segment]].concat();
    match (from, to) {
        _ if from == to => {}
        (Value::Object(from), Value::Object(to)) => {
            let removed = from.keys().filter(|name| !to.contains_key(*name));
            out.extend(removed.map(|name| (at(path, PathSegment::Name(name.clone())), Change::Remove)));
            for (name, value) in to {
                path.push(PathSegment::Name(name.clone()));
                match from.get(name) {
                    Some(old) => add_differences(old, value, path, out),
                    None => out.push((path.clone(), Change::Set(value.clone()))),
                }
                path.pop();
            }
        }
        (Value::Array(from), Value::Array(to)) if from.len() == to.len() => {
            for (index, (old, value)) in from.iter().zip(to).enumerate() {
                path.push(PathSegment::Index(index));
                add_differences(old, value, path, out);
                path.pop();
            }
        }
        (Value::Array(from), Value::Array(to)) => {
            let (start, end) = common_ends(from, to);
            out.extend(
                (start..from.len() - end).rev().map(|index| (at(path, PathSegment::Index(index)), Change::Remove)),
            );
            out.push((path.clone(), Change::Insert(start, to[start..to.len() - end].to_vec())));
        }
        _ => out.push((path.clone(), Change::Set(to.clone()))),
    }
}

/// Returns `now` without the edits that have led from `before` to `after`. A place that has changed since keeps its value.
pub(super) fn revert(now: Option<Value>, after: Option<&Value>, before: Option<&Value>) -> Option<Value> {
    match (now, after, before) {
        (now, ..) if after == before => now,
        (now, ..) if now.as_ref() == after => before.cloned(),
        (Some(Value::Object(mut now)), Some(Value::Object(after)), Some(Value::Object(before))) => {
            for name in after.keys().chain(before.keys().filter(|name| !after.contains_key(*name))) {
                match revert(now.get(name).cloned(), after.get(name), before.get(name)) {
                    Some(value) => now.insert(name.clone(), value),
                    None => now.remove(name),
                };
            }
            Some(Value::Object(now))
        }
        (Some(Value::Array(now)), Some(Value::Array(after)), Some(Value::Array(before))) => {
            Some(Value::Array(revert_array(now, after, before)))
        }
        (now, ..) => now,
    }
}

fn revert_array(mut now: Vec<Value>, after: &[Value], before: &[Value]) -> Vec<Value> {
    if now.len() == after.len() && after.len() == before.len() {
        let each = now.into_iter().zip(after.iter().zip(before));
        return each.filter_map(|(now, (after, before))| revert(Some(now), Some(after), Some(before))).collect();
    }
    let (start, end) = common_ends(after, before);
    let (inserted, removed) = (&after[start..after.len() - end], &before[start..before.len() - end]);
    // Later edits may have shifted the inserted elements.
    let places = (0..=now.len()).filter(|at| now[*at..].starts_with(inserted));
    if let Some(at) = places.min_by_key(|at| at.abs_diff(start)) {
        now.splice(at..at + inserted.len(), removed.iter().cloned());
    }
    now
}

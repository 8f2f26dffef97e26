//! `DOT.RESTORE` and `DOT.FORGET`, and the writing of old cells.

use std::ops::ControlFlow;
use std::sync::Arc;

use crdt::reading;
use replica::{
    ByteString, Cause, Cell, CellId, CellKind, CellState, Failure, Found, HistoryEntry, HistoryName, Keys, OldCell,
    Read, Section, Start, Write,
};

use crate::base::resp::Reply;
use crate::history::documents::{edit_to, is_document_cell, value_in, with_hidden};
use crate::history::entries::find;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::group::dump::Dump;
use crate::types::document::hidden::HiddenValue;
use crate::types::dump::{make_way, set_deadline};
use crate::types::sketch::additions;

/// Returns the values of a cell in the order in which they are written, which has the one that shows last.
pub(super) fn values_of(live: &Cell) -> Vec<ByteString> {
    reading::siblings(live).into_iter().rev().map(|sibling| sibling.value.into_owned().into()).collect()
}

/// Writes the cells of a read again, with their siblings. A field whose TTL has passed is left out.
pub(super) fn put_cells(key: &[u8], mut old: Found, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    // A sketch without its additions counts as it is.
    old.cells.retain(|(id, _)| !additions::is_note(id.kind, &id.name));
    let is_of_stream = |(id, _): &mut (CellId, CellState)| {
        matches!(id.kind, CellKind::Entry | CellKind::Note) && !is_document_cell(id)
    };
    let stream: Vec<_> = old.cells.extract_if(.., is_of_stream).collect();
    for (id, cell) in &old.cells {
        let expiry_ms = if id.kind == CellKind::Field { cell.field_deadline_ms(0) } else { None };
        if expiry_ms.is_some_and(|at_ms| at_ms <= keys.now_ms()) {
            continue;
        }
        keys.put_siblings(key, id, &values_of(&cell.live))?;
        // The TTL of a counter outlasts its replacement.
        if id.kind == CellKind::Field && keys.stored_cell(key, id)?.field_deadline_ms(0) != expiry_ms {
            keys.expire_field(key, &id.name, expiry_ms)?;
        }
    }
    // The progress of consumer groups names entries by their dots, and a dump translates that.
    let stream = Dump::of(&Found { kind: Some(CellKind::Entry), cells: stream, ..Found::default() });
    stream.map_or(Ok(()), |stream| stream.add_to(key, keys))
}

pub(super) fn remove_cell(key: &[u8], id: &CellId, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    let observed = replica::Observed::of(&keys.stored_cell(key, id)?);
    keys.write(key, &Write::RemoveObserved(id.clone(), Box::new(observed))).map(drop)
}

/// Gives a key that exists this expiry time, or none.
pub(super) fn set_expiry(key: &[u8], expiry_ms: Option<u64>, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    let summary = keys.read(key, &Read::Summary)?;
    match expiry_ms {
        _ if summary.kind.is_none() || summary.deadline_ms == expiry_ms => Ok(()),
        Some(at_ms) => set_deadline(keys, key, at_ms),
        None => keys.write(key, &Write::Remove(CellKind::Deadline, vec![ByteString::default()])).map(drop),
    }
}

pub(super) fn restore(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let entry = find(key, arguments.get(2), keys)?.entry;
    if entry.cause == Cause::Deleted {
        return Err(Reply::error("ERR that value was deleted, so the history has only its writer and its time").into());
    }
    if entry.cells.is_empty() && !entry.sets_ttl {
        return Err(Reply::error("ERR that entry has no value: dotted undo --undos takes an undo back").into());
    }
    let hidden = HiddenValue::kept_in(&entry);
    if !hidden.is_empty() {
        return restore_hidden(key, &hidden, keys, node);
    }
    let is_whole = entry.is_whole || entry.cells.iter().any(|cell| cell.id.kind == CellKind::Value);
    let read = if is_whole { Read::All } else { Read::Cells(entry.cells.iter().map(|it| it.id.clone()).collect()) };
    let shown = keys.read(key, &read)?;
    if !is_whole && entry.to_found().kind.zip(shown.kind).is_some_and(|(old, shown)| old != shown) {
        return Err(Reply::wrong_type().into());
    }
    // A failure must not leave a part of the old value.
    replace(key, &entry, &shown, is_whole, keys, node).map_err(Refused::Abort)?;
    Ok(Reply::ok())
}

fn restore_hidden(key: &[u8], hidden: &[HiddenValue], keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let shown = keys.read(key, &Read::All)?;
    let value = value_in(&shown)?.filter(|_| shown.kind == Some(CellKind::Document));
    let Some(value) = value.and_then(|value| with_hidden(value, hidden)) else {
        return Err(Reply::error("ERR that value has no place in the key now: DOT.HISTORY key ENTRY returns it").into());
    };
    keep_shown(key, &shown, true, keys, node)?;
    edit_to(key, &value, keys, node).map_err(Refused::Abort)?;
    Ok(Reply::ok())
}

fn replace(
    key: &[u8],
    entry: &HistoryEntry,
    shown: &Found,
    is_whole: bool,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<(), Failure> {
    let old = entry.to_found();
    keep_shown(key, shown, is_whole, keys, node)?;
    if let (Some(value), Some(CellKind::Document)) = (value_in(&old)?, shown.kind) {
        edit_to(key, &value, keys, node)?;
    } else {
        if is_whole && shown.kind.is_some() {
            make_way(key, keys)?;
        }
        put_cells(key, old, keys)?;
        for created in entry.cells.iter().filter(|cell| !is_whole && !reading::is_present(&cell.live)) {
            remove_cell(key, &created.id, keys)?;
        }
    }
    // A TTL that has passed would remove the value again. An unread value has none on record, and takes that of the key.
    let is_of_ttl = entry.sets_ttl && (entry.is_whole || entry.cells.is_empty());
    let has_own_ttl = is_of_ttl || (shown.kind.is_none() && entry.expiry_ms.is_some());
    let is_usable = has_own_ttl && entry.expiry_ms.is_none_or(|at_ms| at_ms > keys.now_ms());
    set_expiry(key, if is_usable { entry.expiry_ms } else { shown.deadline_ms }, keys)
}

/// Adds what a restore displaces to the history, unless that has every write of the key anyway.
fn keep_shown(key: &[u8], shown: &Found, is_whole: bool, keys: &mut Keys<'_, '_>, node: &Host) -> Result<(), Failure> {
    let cells =
        shown.cells.iter().filter(|(id, cell)| id.kind != CellKind::Deadline && reading::is_present(&cell.live));
    let cells: Vec<_> = cells.map(|(id, cell)| OldCell::new(id.clone(), cell.live.clone())).collect();
    if cells.is_empty() || shown.kind.is_none() || node.buckets.history_rules.keeps_writes_of(key) {
        return Ok(());
    }
    keys.add_to_history(key, HistoryEntry { is_whole, cells, ..keys.new_history_entry(Cause::Restore) })
}

/// Replies with the number of entries that it has erased.
pub(super) fn forget(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    // It enters the key's partition.
    keys.size(key)?;
    let stored = keys.namespace().unwrap_or_default().stored(key);
    let mut names = Vec::new();
    let mut entries = 0;
    for section in [Section::Unread, Section::Writes] {
        let prefix = HistoryName::prefix(section, &stored);
        keys.walk_history(Start::From(&prefix), &mut |name, _| {
            if !name.starts_with(&prefix) {
                return ControlFlow::Break(());
            }
            entries += usize::from(HistoryName::parse(name).is_some_and(|name| name.ends_entry));
            names.push(name.into());
            ControlFlow::Continue(())
        })?;
    }
    keys.remove_history_notes(names)?;
    Ok(Reply::count(entries))
}

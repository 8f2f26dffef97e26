//! Read helpers for handlers that run on the coordinator.

use crdt::reading;
use replica::{CellId, CellKind, Found, Keys, Namespace, Read};

use crate::base::resp::Reply;
use crate::pipeline::error::Refused;

/// A smaller collection is trimmed cell by cell.
pub(crate) const MIN_BULK_TRIM_CELLS: u64 = 1_024;

/// Runs `work` on the keys of a database, or with `None` on stored names. Any `SELECT` that it makes ends with it.
pub(crate) fn within<T>(
    database: Option<Namespace>,
    keys: &mut Keys<'_, '_>,
    work: impl FnOnce(&mut Keys<'_, '_>) -> T,
) -> T {
    let before = keys.select(database);
    let result = work(keys);
    keys.select(before);
    result
}

/// Reads a key, and fails with `WRONGTYPE` if it exists with another type.
pub(crate) fn of_kind(keys: &Keys<'_, '_>, key: &[u8], kind: CellKind, read: &Read) -> Result<Found, Refused> {
    let found = keys.read(key, read)?;
    match found.kind {
        Some(other) if other != kind => Err(Reply::wrong_type().into()),
        _ => Ok(found),
    }
}

/// Returns the value of a cell's winning sibling.
pub(crate) fn winner(found: &Found, cell: &CellId) -> Option<Vec<u8>> {
    found.cell(cell).and_then(|state| reading::winner(&state.live)).map(std::borrow::Cow::into_owned)
}

/// Reads the value of a cell, and fails with `WRONGTYPE` if the key exists with another type.
pub(crate) fn value(keys: &Keys<'_, '_>, key: &[u8], kind: CellKind, name: &[u8]) -> Result<Option<Vec<u8>>, Refused> {
    match keys.value(key, kind, name)? {
        (Some(other), _) if other != kind => Err(Reply::wrong_type().into()),
        (_, value) => Ok(value),
    }
}

/// Reads the value of a string.
pub(crate) fn string(keys: &Keys<'_, '_>, key: &[u8]) -> Result<Option<Vec<u8>>, Refused> {
    value(keys, key, CellKind::Value, b"")
}

/// Passes the value of a string to `read`, without copying a large one.
pub(crate) fn with_string<R>(keys: &Keys<'_, '_>, key: &[u8], read: impl Fn(Option<&[u8]>) -> R) -> Result<R, Refused> {
    match keys.with_large_string(key, |value| read(Some(value)))? {
        Some(result) => Ok(result),
        None => Ok(read(string(keys, key)?.as_deref())),
    }
}

/// Returns the number of cells of a collection, and fails with `WRONGTYPE` if the key exists with another type.
pub(crate) fn size(keys: &Keys<'_, '_>, key: &[u8], kind: CellKind) -> Result<u64, Refused> {
    match keys.size(key)? {
        (Some(other), _) if other != kind => Err(Reply::wrong_type().into()),
        (_, size) => Ok(size),
    }
}

/// Returns whether it pays to remove all but `kept` of so many cells [as one event](Keys::trim).
pub(crate) fn is_bulk_trim(cells: u64, kept: u64) -> bool {
    cells >= MIN_BULK_TRIM_CELLS && kept <= cells / 8
}

/// Returns whether a key exists.
pub(crate) fn exists(keys: &Keys<'_, '_>, key: &[u8]) -> Result<bool, Refused> {
    Ok(keys.size(key)?.0.is_some())
}

/// Converts inclusive indexes into a range. Negative ones count from the end, and a range that ends before index 0 is
/// empty.
pub(crate) fn index_range(len: usize, from: i64, to: i64) -> std::ops::Range<usize> {
    let len = len as i64;
    let place = |at: i64| if at < 0 { at.saturating_add(len) } else { at };
    let from = place(from).max(0);
    let to = place(to).min(len - 1);
    if from > to { 0..0 } else { from as usize..to as usize + 1 }
}

pub(crate) fn text(text: impl Into<String>) -> Reply {
    Reply::bulk(text.into())
}

/// Builds a map of named fields.
pub(crate) fn named<const N: usize>(fields: [(&'static str, Reply); N]) -> Reply {
    Reply::map(fields.map(|(name, value)| (Reply::bulk(name), value)))
}

/// Returns the `TYPE` name of a key with cells of this kind.
#[must_use]
pub(crate) fn type_name(kind: CellKind) -> &'static str {
    match kind {
        CellKind::Value => "string",
        CellKind::Member => "set",
        CellKind::Field => "hash",
        CellKind::Score => "zset",
        CellKind::Item => "list",
        CellKind::Entry => "stream",
        CellKind::Deadline => "expiry",
        CellKind::Note => "note",
        CellKind::Document => "ReJSON-RL",
    }
}

//! Reads and writes every cell of a key with all its siblings, for backups.
//!
//! Redis commands show the winning sibling of the type that a key shows, and no stream that has groups but no entries.
//! These functions show and write the rest as well. Dots are not exported: imported values get new ones.

use std::ops::ControlFlow;

use crdt::reading;
use crdt::rules::Ttls;
use replica::{ByteString, CellId, CellKind, Failure, Found, Keys, Position, Read, Start};

use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::parse_float;
use crate::pipeline::error::Refused;
use crate::pipeline::group::cross_slot::{Cell, Page};
use crate::pipeline::limits::check_value;
use crate::types;
use crate::types::document::{self, Documents, document};
use crate::types::sketch::additions;
use crate::types::stream::state::{self, Stream};
use crate::types::stream::{self, group};

/// A page ends when it has this many cells, or this many bytes.
const PAGE_CELLS: usize = 1_000;
const PAGE_BYTES: usize = 256 * 1024;

/// The kinds of cells, in the order in which they are exported, with their names in `DOT.EXPORT`.
pub(crate) const KINDS: [(CellKind, &str); 9] = [
    (CellKind::Value, "string"),
    (CellKind::Member, "set"),
    (CellKind::Field, "hash"),
    (CellKind::Score, "zset"),
    (CellKind::Item, "list"),
    (CellKind::Entry, "stream"),
    (CellKind::Note, "groups"),
    (CellKind::Document, "json"),
    (CellKind::Deadline, "ttls"),
];

/// Returns the page of a key that follows a cell.
pub(crate) fn export(
    key: &[u8],
    after: Option<(CellKind, &[u8])>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<Page, Failure> {
    export_with(key, after, keys, node, &types::state(node).documents)
}

/// As [`export`], with this cache of documents.
pub(crate) fn export_with(
    key: &[u8],
    after: Option<(CellKind, &[u8])>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
    documents: &Documents,
) -> Result<Page, Failure> {
    let found = keys.read(key, &additions::read_with_value())?;
    let mut cells = Vec::new();
    let mut bytes = 0;
    let mut is_full = false;
    let mut failed = None;
    let ttls = sibling_ttls(&found);
    let rank = |kind| KINDS.iter().position(|(other, _)| *other == kind);
    let has_document = found.counts.of(CellKind::Document) > 0;
    let exported =
        has_document.then(|| documents.open(key, keys, &node.view(), &node.config)).transpose()?.map(|it| it.export());
    for (kind, _) in KINDS {
        let start = match after {
            Some((last, name)) if last == kind => Start::After(name),
            Some((last, _)) if rank(last) > rank(kind) => continue,
            _ => Start::First,
        };
        let mut add = |name: &[u8], cell: &replica::CellState| {
            // A copy starts a history of its own.
            if additions::is_note(kind, name) {
                return ControlFlow::Continue(());
            }
            if kind == CellKind::Note && document::is_note(name) && !(has_document && name == document::DEVICES) {
                return ControlFlow::Continue(());
            }
            let values: Vec<Vec<u8>> = match group::marks_in(name, cell).filter(|_| kind == CellKind::Note) {
                Some(marks) => {
                    let late =
                        marks.late_entries(key, keys, &types::state(node).searches).map_err(|why| failed = Some(why));
                    vec![marks.note_for_copy(late.unwrap_or_default()).0]
                }
                None if kind == CellKind::Entry && name == state::NAME => {
                    match keys.read(key, &state::last_cells()).map(|found| Stream::of(&found)) {
                        Ok(stream) if stream.state.is_implied_by(stream.top_id) => return ControlFlow::Continue(()),
                        read => vec![
                            read.map(|it| it.state.encode().0).map_err(|why| failed = Some(why)).unwrap_or_default(),
                        ],
                    }
                }
                None if kind == CellKind::Document => exported.iter().cloned().collect(),
                None if kind == CellKind::Deadline => ttls.clone().unwrap_or_default(),
                None if kind == CellKind::Value && ttls.is_none() => {
                    additions::merged_for_copy(&found).map_or_else(|| values_of(cell), |sketch| vec![sketch])
                }
                None => values_of(cell),
            };
            let field_ttls = field_ttls(cell).filter(|_| kind == CellKind::Field);
            let values = values.into_iter().map(ByteString).collect();
            let cell = Cell { kind, is_field_ttl: false, name: name.into(), values };
            bytes += cell.size_bytes();
            cells.push(cell);
            cells.extend(field_ttls.map(|values| Cell { kind, is_field_ttl: true, name: name.into(), values }));
            is_full = cells.len() >= PAGE_CELLS || bytes >= PAGE_BYTES;
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        match kind {
            CellKind::Value | CellKind::Deadline | CellKind::Document if start != Start::First => {}
            CellKind::Document if has_document => drop(add(b"", &replica::CellState::default())),
            CellKind::Deadline if ttls.is_none() => {}
            CellKind::Value | CellKind::Deadline => drop(found.of(kind).try_for_each(|(name, cell)| add(name, cell))),
            CellKind::Note if has_notes(key, keys)? => keys.walk_charged(key, kind, start, &mut add)?,
            _ if found.counts.of(kind) > 0 => keys.walk_charged(key, kind, start, &mut add)?,
            _ => {}
        }
        if is_full {
            break;
        }
    }
    failed.map_or(Ok(()), Err)?;
    Ok(Page { cells, expires_ms: found.deadline_ms.filter(|_| ttls.is_none()), has_more: is_full })
}

/// Returns the siblings of a cell, the winner last.
fn values_of(cell: &replica::CellState) -> Vec<Vec<u8>> {
    reading::siblings(&cell.live).into_iter().rev().map(|it| it.value.into_owned()).collect()
}

/// Returns the expiry times of a string's values, the winner last, and then that of the rest of the key; 0 for none.
/// Returns `None` if they are all equal.
fn sibling_ttls(found: &Found) -> Option<Vec<Vec<u8>>> {
    let ttls = Ttls::of(&found.cell(&CellId::deadline())?.live);
    let string = &found.cell(&CellId::value())?.live;
    let of = |it: reading::Sibling<'_, _>| ttls.sibling_ms(string, it.dot);
    let mut times: Vec<Option<u64>> = reading::siblings(string).into_iter().rev().map(of).collect();
    times.push(if found.kinds_present > 1 { ttls.key_ms() } else { found.deadline_ms });
    let text = |ms: &Option<u64>| ms.unwrap_or(0).to_string().into_bytes();
    times.iter().any(|ms| *ms != found.deadline_ms).then(|| times.iter().map(text).collect())
}

/// Returns the expiry time of a hash field. If those of its siblings differ, it returns each, the winner last; 0 for none.
fn field_ttls(cell: &replica::CellState) -> Option<Vec<ByteString>> {
    let ttls = Ttls::of_field(&cell.live)?;
    let siblings = reading::siblings(&cell.live);
    let mut times: Vec<u64> =
        siblings.iter().rev().map(|it| ttls.sibling_ms(&cell.live, it.dot).unwrap_or(0)).collect();
    if times.iter().all(|ms| *ms == times[0]) {
        times.truncate(1);
    }
    times.iter().any(|ms| *ms > 0).then(|| times.iter().map(|ms| ms.to_string().into()).collect())
}

/// Sets the expiry times that [`field_ttls`] gave.
fn import_field_ttls(key: &[u8], field: &[u8], times: &[ByteString], keys: &mut Keys<'_, '_>) -> Result<(), Refused> {
    let times: Option<Vec<u64>> = times.iter().map(|time| u64::try_from(parse_integer(&time.0)?).ok()).collect();
    let times = times.filter(|times| !times.is_empty()).ok_or_else(invalid_cell)?;
    if let [at_ms] = times[..] {
        return Ok(keys.expire_field(key, field, Some(at_ms))?);
    }
    let cell = keys.stored_cell(key, &CellId::field(field))?;
    for (sibling, at_ms) in reading::siblings(&cell.live).iter().rev().zip(times).filter(|(_, at_ms)| *at_ms > 0) {
        keys.expire_sibling(key, field, *sibling.dot, at_ms)?;
    }
    Ok(())
}

/// Sets the expiry times that [`sibling_ttls`] gave.
fn import_ttls(key: &[u8], times: &[ByteString], keys: &mut Keys<'_, '_>) -> Result<(), Refused> {
    let found = keys.read(key, &Read::Cells(vec![CellId::value()]))?;
    let siblings = found.cell(&CellId::value()).map_or(Vec::new(), |cell| reading::siblings(&cell.live));
    let parts = siblings.iter().rev().map(|it| vec![*it.dot]).chain((found.kinds_present > 1).then(Vec::new));
    for (values, time) in parts.zip(times) {
        if let Some(at_ms) = parse_integer(&time.0).filter(|at_ms| *at_ms > 0) {
            keys.expire_only(key, &values, at_ms.unsigned_abs())?;
        }
    }
    Ok(())
}

/// Returns whether the key has notes, which hold its consumer groups.
fn has_notes(key: &[u8], keys: &Keys<'_, '_>) -> Result<bool, Failure> {
    let Some(name) = keys.outermost(key, CellKind::Note, Start::First)? else { return Ok(false) };
    let first = Read::Cells(vec![CellId { kind: CellKind::Note, name }]);
    Ok(keys.read(key, &first)?.of(CellKind::Note).next().is_some())
}

fn invalid_cell() -> Refused {
    Reply::error("ERR invalid cell: expected the format that DOT.EXPORT returns").into()
}

/// Writes one cell. A list element is appended, whatever its name, because positions contain dots.
pub(crate) fn import(key: &[u8], cell: Cell, keys: &mut Keys<'_, '_>, node: &Host) -> Result<(), Refused> {
    let Cell { kind, is_field_ttl, name: ByteString(name), mut values } = cell;
    let first = values.first().map_or(&[][..], |value| &value.0);
    if is_field_ttl {
        return import_field_ttls(key, &name, &values, keys);
    }
    if kind == CellKind::Document {
        return document(node, key, keys)?
            .import(first, keys)
            .map_err(|why| why.map_or_else(invalid_cell, Refused::from));
    }
    let is_valid = |value: &ByteString| match kind {
        CellKind::Value => name.is_empty(),
        CellKind::Score => parse_float(&value.0).is_some_and(|score| !score.is_nan()),
        CellKind::Entry => stream::is_cell(&name, &value.0),
        CellKind::Note => group::is_note(&name) || name == document::DEVICES,
        CellKind::Deadline => name.is_empty() && parse_integer(&value.0).is_some(),
        _ => true,
    };
    if values.is_empty() != (kind == CellKind::Member) || !values.iter().all(is_valid) {
        return Err(invalid_cell());
    }
    let name = match kind {
        CellKind::Item => {
            let last = keys.outermost(key, kind, Start::Last)?;
            Position::pushed_last(last.as_deref(), keys.now(), &keys.next_dot()).into_name()
        }
        CellKind::Deadline => return import_ttls(key, &values, keys),
        CellKind::Note => {
            values.iter_mut().for_each(|value| *value = group::copied_note(&name, value, keys));
            name
        }
        _ => check_value(node, &name).map(|()| name)?,
    };
    Ok(keys.put_siblings(key, &CellId { kind, name }, &values)?)
}

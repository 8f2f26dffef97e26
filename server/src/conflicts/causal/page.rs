//! `DOT.GET key CURSOR c [COUNT n] [DETAILS]`: a page of a key's conflicts.

use std::ops::ControlFlow;
use std::sync::Arc;

use crdt::reading::{self, Sibling};
use replica::{Actor, Cause, CellId, CellKind, CellState, Found, Keys, Section, View};
use xxhash_rust::xxh3::Xxh3;

use crate::base::cold;
use crate::base::resp::Reply;
use crate::conflicts::conflict::{Conflict, DELETED, SIBLINGS, Writer, decode_cell, encode_cell, writers_of};
use crate::conflicts::find::{conflict_of_types, conflicting, digest_type, id_of_siblings, kinds_of, walk};
use crate::conflicts::merge_report::dot_name;
use crate::moves::writers::Writers;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::values::{named, type_name};
use crate::types::document::{self, Document, document};
use crate::types::stream::{self, EntryId};

const DEFAULT_COUNT: usize = 1_000;
/// A page ends after the place with which it reaches this size.
const PAGE_BYTES: usize = 1024 * 1024;
/// The cursor before the first page and after the last.
const NO_CURSOR: &str = "0";

struct Page<'p> {
    key: &'p [u8],
    writers: &'p Writers,
    /// The key's types, starting with the one that shows.
    kinds: Vec<CellKind>,
    conflicts: Vec<Reply>,
    /// The values of all types, if the key has several.
    contents: Vec<Reply>,
    max_count: usize,
    /// With `DETAILS`, the view that names the dots.
    details: Option<Arc<View>>,
    bytes: usize,
    next: Option<CellId>,
}

/// Returns a value as plain reads show it.
fn value_reply(kind: CellKind, value: &[u8]) -> Reply {
    if kind == CellKind::Entry
        && let Some(fields) = stream::unpack(value)
    {
        return Reply::Array(fields.into_iter().map(|field| Reply::bulk(field.0)).collect());
    }
    Reply::copied(value)
}

fn conflict_of_siblings(
    cell: &CellId,
    path: Vec<u8>,
    state: &CellState,
    siblings: &[Sibling<'_, Actor>],
    writers: &Writers,
) -> Conflict {
    Conflict {
        id: Some(id_of_siblings(cell, siblings)),
        kind: SIBLINGS,
        path,
        values: siblings.iter().map(|sibling| Reply::copied(&sibling.value)).collect(),
        writers: siblings.iter().map(|sibling| Writer::of_sibling(sibling, &state.live, writers)).collect(),
    }
}

impl Page<'_> {
    fn is_full(&self) -> bool {
        self.conflicts.len() + self.contents.len() >= self.max_count || self.bytes >= PAGE_BYTES
    }

    fn add_conflict(&mut self, conflict: Conflict) {
        let dots = self.details.as_ref().map(|view| conflict.writers.iter().map(|it| dot_name(&it.dot, view)));
        let dots = dots.map(Reply::array);
        let mut reply = conflict.into_reply();
        if let (Reply::Map(fields), Some(dots)) = (&mut reply, dots) {
            fields.push((Reply::bulk("dots"), dots));
        }
        self.bytes += reply.size_bytes();
        self.conflicts.push(reply);
    }

    fn add_content(&mut self, kind: CellKind, path: &[u8], value: Reply, writer: Writer) {
        let reply = named([
            ("type", Reply::bulk(type_name(kind))),
            ("path", Reply::copied(path)),
            ("value", value),
            ("node", Reply::bulk(writer.node)),
            ("at", Reply::Integer(writer.at_ms)),
        ]);
        self.bytes += reply.size_bytes();
        self.contents.push(reply);
    }

    /// Adds the cell at an index of its collection. Breaks if it belongs to the next page.
    fn add_cell(&mut self, kind: CellKind, name: &[u8], index: u64, cell: &CellState) -> ControlFlow<()> {
        let siblings = if kind == self.kinds[0] { conflicting(kind, cell) } else { None };
        let is_content = self.kinds.len() > 1 && (kind != CellKind::Entry || name != stream::state::NAME);
        if siblings.is_none() && !is_content {
            return ControlFlow::Continue(());
        }
        let id = CellId { kind, name: name.to_vec() };
        if self.is_full() {
            self.next = Some(id);
            return ControlFlow::Break(());
        }
        let path = match (kind, EntryId::from_name(name)) {
            (CellKind::Item, _) => index.to_string().into_bytes(),
            (CellKind::Entry, Some(entry)) => entry.text(),
            _ => name.to_vec(),
        };
        if kind == CellKind::Member {
            if let Some((dot, entry)) = cell.live.iter().max_by_key(|(_, entry)| entry.at) {
                self.add_content(kind, &path, Reply::copied(name), Writer::of(dot, entry, self.writers));
            }
        } else if is_content {
            for sibling in reading::siblings(&cell.live) {
                let value = value_reply(kind, &sibling.value);
                self.add_content(kind, &path, value, Writer::of_sibling(&sibling, &cell.live, self.writers));
            }
        }
        if let Some(siblings) = siblings {
            self.add_conflict(conflict_of_siblings(&id, path, cell, &siblings, self.writers));
        }
        ControlFlow::Continue(())
    }

    fn add_cells(&mut self, kind: CellKind, from: &[u8], keys: &Keys<'_, '_>) -> Result<(), Refused> {
        let mut index = if kind == CellKind::Item { first_index(self.key, from, keys)? } else { 0 };
        walk(self.key, kind, from, keys, &mut |name, cell| {
            index += 1;
            self.add_cell(kind, name, index - 1, cell)
        })?;
        Ok(())
    }

    /// Adds the document of an absent key, if its deletion had not seen all edits. `DOT.RESTORE` brings it back.
    fn add_deleted_document(&mut self, keys: &Keys<'_, '_>) -> Result<(), Refused> {
        let latest = keys.history(self.key, Section::Unread, &mut |taken, _| match taken {
            [] => ControlFlow::Continue(true),
            _ => ControlFlow::Break(()),
        })?;
        for kept in latest.iter().filter(|kept| kept.entry.cause == Cause::UnseenEdit) {
            let value = Document::of_cells(&kept.entry.to_found())?.json().to_value();
            let values = vec![Reply::bulk("null"), Reply::bulk(value.to_string())];
            self.add_conflict(Conflict { id: None, kind: DELETED, path: b"$".into(), values, writers: Vec::new() });
        }
        Ok(())
    }

    fn add_document(&mut self, from: &[u8], keys: &Keys<'_, '_>, node: &Host) -> Result<(), Refused> {
        let kind = CellKind::Document;
        let document = document(node, self.key, keys)?;
        // Any other type hides a document.
        if self.kinds.len() > 1 {
            let Some(writer) = digest_type(self.key, kind, &mut Xxh3::new(), keys, self.writers)? else {
                return Ok(());
            };
            self.add_content(kind, b"$", Reply::bulk(document.json().to_value().to_string()), writer.clone());
            for conflict in crate::conflicts::json::all(&document) {
                for value in conflict.values.into_iter().skip(1) {
                    self.add_content(kind, &conflict.path, value, writer.clone());
                }
            }
            return Ok(());
        }
        // A path can change when another conflict is resolved, and an id does not.
        let position = |it: &Conflict| it.id.clone().map_or_else(|| it.path.clone(), String::into_bytes);
        let mut conflicts = crate::conflicts::json::all(&document);
        conflicts.retain(|conflict| position(conflict).as_slice() >= from);
        cold::sort_by(&mut conflicts, &|one, other| position(one).cmp(&position(other)));
        for conflict in conflicts {
            if self.is_full() && position(&conflict) != from {
                self.next = Some(CellId { kind, name: position(&conflict) });
                break;
            }
            self.add_conflict(conflict);
        }
        Ok(())
    }
}

/// Returns the index of a list's first element at or after a position.
fn first_index(key: &[u8], from: &[u8], keys: &Keys<'_, '_>) -> Result<u64, Refused> {
    if from.is_empty() {
        return Ok(0);
    }
    let mut first = CellId::item(from);
    walk(key, CellKind::Item, from, keys, &mut |name, _| {
        first = CellId::item(name);
        ControlFlow::Break(())
    })?;
    Ok(keys.place(key, &first)?.unwrap_or(0))
}

/// Parses the `COUNT` among the first `len` arguments.
fn parse_count(arguments: &Arguments<'_>, len: usize) -> Result<usize, Refused> {
    match len {
        4 => Ok(DEFAULT_COUNT),
        6 if arguments.is(4, "COUNT") => match usize::try_from(arguments.integer(5)?) {
            Ok(count @ 1..) => Ok(count),
            _ => Err(Reply::error("ERR COUNT must be at least 1").into()),
        },
        _ => Err(Reply::syntax_error().into()),
    }
}

pub(crate) fn read(arguments: &Arguments<'_>, keys: &Keys<'_, '_>, node: &Host) -> Done {
    let key = arguments.get(1);
    let has_details = arguments.len() > 4 && arguments.is(arguments.len() - 1, "DETAILS");
    let max_count = parse_count(arguments, arguments.len() - usize::from(has_details))?;
    let cursor = match arguments.get(3) {
        text if text == NO_CURSOR.as_bytes() => None,
        text => Some(decode_cell(text).ok_or_else(|| Reply::error("ERR invalid cursor"))?),
    };
    let writers = &writers_of(key, keys, node);
    let kinds = kinds_of(key, keys)?;
    let mut page = Page {
        key,
        writers,
        kinds: kinds.clone(),
        conflicts: Vec::new(),
        contents: Vec::new(),
        max_count,
        details: has_details.then(|| node.view()),
        bytes: 0,
        next: None,
    };
    if kinds.len() > 1 && cursor.is_none() {
        page.add_conflict(conflict_of_types(key, &kinds, keys, writers)?);
    }
    if kinds.is_empty() {
        page.add_deleted_document(keys)?;
    }
    // The hidden types come first, since no other command shows them.
    for &kind in kinds.iter().rev() {
        let from = match &cursor {
            Some(cursor) if cursor.kind < kind => continue,
            Some(cursor) if cursor.kind == kind => cursor.name.as_slice(),
            _ => &[],
        };
        match kind {
            _ if page.next.is_some() => break,
            CellKind::Member | CellKind::Entry if kinds.len() == 1 => {}
            CellKind::Document => page.add_document(from, keys, node)?,
            _ => page.add_cells(kind, from, keys)?,
        }
    }
    let mut reply = named([
        ("type", Reply::bulk(kinds.first().map_or("none", |kind| type_name(*kind)))),
        ("conflicts", Reply::Array(page.conflicts)),
        ("contents", Reply::Array(page.contents)),
        ("cursor", Reply::bulk(page.next.as_ref().map_or_else(|| NO_CURSOR.to_owned(), encode_cell))),
    ]);
    if has_details && let Reply::Map(fields) = &mut reply {
        fields.push((Reply::bulk("devices"), Reply::Integer(document::has_devices(key, keys)?.into())));
    }
    Ok(reply)
}

/// Returns the conflict of a string for a reply that has its siblings already. Large values are not repeated.
pub(super) fn conflict_of_string(found: &Found, writers: &Writers) -> Option<Reply> {
    let cell = CellId::value();
    let state = found.cell(&cell)?;
    let siblings = conflicting(cell.kind, state)?;
    if siblings.iter().map(|sibling| sibling.value.len()).sum::<usize>() > PAGE_BYTES {
        return None;
    }
    Some(conflict_of_siblings(&cell, Vec::new(), state, &siblings, writers).into_reply())
}

//! The rule: a key has a conflict if it has several types, a cell with siblings that no read merges, or a document that lists one.

use std::hash::Hash as _;
use std::ops::ControlFlow;

use crdt::Content;
use crdt::reading::{self, Sibling};
use replica::{Actor, CellId, CellKind, CellState, Failure, KeyHash, Keys, Read, Start, StoreError};
use xxhash_rust::xxh3::Xxh3;

use crate::base::resp::Reply;
use crate::conflicts::conflict::{Conflict, TYPES, Writer, decode_cell, encode_cell};
use crate::moves::writers::Writers;
use crate::pipeline::Host;
use crate::pipeline::values::type_name;
use crate::types::document::document;
use crate::types::hyperloglog;

/// The length of a digest in an id.
pub(super) const DIGEST_DIGITS: usize = 16;

/// Returns whether reads use all of these siblings: a stream shows each entry of an id, and HyperLogLogs count together.
pub(super) fn are_merged(kind: CellKind, siblings: &[Sibling<'_, Actor>]) -> bool {
    kind == CellKind::Entry
        || (kind == CellKind::Value && siblings.iter().all(|sibling| hyperloglog::is_sketch(&sibling.value)))
}

/// Returns the siblings of a cell, if they conflict.
pub(crate) fn conflicting(kind: CellKind, cell: &CellState) -> Option<Vec<Sibling<'_, Actor>>> {
    if cell.live.len() < 2 {
        return None;
    }
    let siblings = reading::siblings(&cell.live);
    if siblings.len() < 2 || are_merged(kind, &siblings) { None } else { Some(siblings) }
}

/// Returns the id of a conflict between siblings. It names their cell, so that resolving it reads no other.
pub(super) fn id_of_siblings(cell: &CellId, siblings: &[Sibling<'_, Actor>]) -> String {
    let mut digest = Xxh3::new();
    for sibling in siblings {
        (sibling.dot, &sibling.value).hash(&mut digest);
    }
    format!("{:016x}{}", digest.digest(), encode_cell(cell))
}

/// Returns a key's types, starting with the one that shows.
pub(super) fn kinds_of(key: &[u8], keys: &Keys<'_, '_>) -> Result<Vec<CellKind>, StoreError> {
    Ok(keys.read(key, &Read::Summary)?.kinds().collect())
}

/// Visits the present cells of a kind from a name on. Unlike [`Keys::walk`] it knows strings too.
pub(crate) fn walk(
    key: &[u8],
    kind: CellKind,
    from: &[u8],
    keys: &Keys<'_, '_>,
    visit: &mut dyn FnMut(&[u8], &CellState) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    if kind != CellKind::Value {
        return keys.walk(key, kind, Start::From(from), visit);
    }
    if let Some((name, cell)) = keys.read(key, &Read::Cells(vec![CellId::value()]))?.of(kind).next() {
        let _only_cell = visit(name, cell);
    }
    Ok(())
}

/// Returns the place of a key's first conflict. None precedes `known_place`, an earlier result for the key.
pub(crate) fn first_place(
    key: &[u8],
    known_place: &[u8],
    keys: &Keys<'_, '_>,
    node: &Host,
) -> Result<Option<Vec<u8>>, Failure> {
    let kind = match kinds_of(key, keys)?[..] {
        [] | [CellKind::Member | CellKind::Entry] => return Ok(None),
        [kind] => kind,
        _ => return Ok(Some(Vec::new())),
    };
    let known = decode_cell(known_place).filter(|cell| cell.kind == kind);
    let mut found = None;
    if kind != CellKind::Document {
        walk(key, kind, &known.map(|cell| cell.name).unwrap_or_default(), keys, &mut |name, cell| {
            if conflicting(kind, cell).is_none() {
                return ControlFlow::Continue(());
            }
            found = Some(name.to_vec());
            ControlFlow::Break(())
        })?;
    } else if known.is_some() || !document(node, key, keys)?.hub.paths_with_conflicts().is_empty() {
        // Any change of a document resets its known place.
        found = Some(Vec::new());
    }
    Ok(found.map(|name| encode_cell(&CellId { kind, name }).into_bytes()))
}

/// Adds the writes of one of a key's types to a digest, and returns the latest.
pub(super) fn digest_type(
    key: &[u8],
    kind: CellKind,
    digest: &mut Xxh3,
    keys: &Keys<'_, '_>,
    writers: &Writers,
) -> Result<Option<Writer>, StoreError> {
    let mut latest: Option<((crdt::Hlc, replica::Dot), Writer)> = None;
    let mut add = |_: &[u8], cell: &CellState| {
        // Each replica discards resets at its own time.
        for (dot, entry) in cell.live.iter().filter(|(_, entry)| !matches!(entry.content, Content::Reset { .. })) {
            dot.hash(digest);
            if latest.as_ref().is_none_or(|(time, _)| *time < (entry.at, *dot)) {
                latest = Some(((entry.at, *dot), Writer::of(dot, entry, writers)));
            }
        }
        ControlFlow::Continue(())
    };
    walk(key, kind, b"", keys, &mut add)?;
    if kind == CellKind::Document {
        walk(key, CellKind::Note, b"", keys, &mut add)?;
    }
    Ok(latest.map(|(_, writer)| writer))
}

/// Returns the conflict between a key's types. Its id ends with the digests of the hidden types and of the one that shows.
pub(super) fn conflict_of_types(
    key: &[u8],
    kinds: &[CellKind],
    keys: &Keys<'_, '_>,
    writers: &Writers,
) -> Result<Conflict, StoreError> {
    let mut shown = Xxh3::new();
    let mut hidden = Xxh3::new();
    kinds.hash(&mut hidden);
    let mut latest = Vec::new();
    for (index, kind) in kinds.iter().enumerate() {
        let digest = if index == 0 { &mut shown } else { &mut hidden };
        latest.extend(digest_type(key, *kind, digest, keys, writers)?);
    }
    let id = format!("{TYPES}-{:016x}{:016x}", hidden.digest(), shown.digest());
    let values = kinds.iter().map(|kind| Reply::bulk(type_name(*kind))).collect();
    Ok(Conflict { id: Some(id), kind: TYPES, path: Vec::new(), values, writers: latest })
}

/// Answers [`conflicts_operation`] at the coordinator.
pub(crate) fn page_of_conflicts(from: KeyHash, count: u32, keys: &Keys<'_, '_>, node: &Host) -> Result<Reply, Failure> {
    let page = keys.page_of_conflicts(from, count, &|key, known_place| first_place(key, known_place, keys, node))?;
    // Writing into memory does not fail for such types.
    Ok(Reply::bulk(postcard::to_vec(&page).unwrap_or_default()))
}

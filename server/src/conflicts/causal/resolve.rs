//! `DOT.RESOLVE`: keeps one value of a conflict, of a place, or of each conflict of a key.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use crdt::reading::{self, Sibling};
use crdt::rules::Ttls;
use replica::{Actor, ByteString, CellId, CellKind, CellState, Found, Intent, Keys, Observed, Read, Write};

use crate::base::resp::Reply;
use crate::conflicts::causal::{expire_written, seal};
use crate::conflicts::conflict::policy::Policy;
use crate::conflicts::conflict::{NO_SUCH_CONFLICT, SIBLINGS, TYPES, Writer, decode_cell, writers_of};
use crate::conflicts::find::{
    DIGEST_DIGITS, are_merged, conflict_of_types, conflicting, id_of_siblings, kinds_of, walk,
};
use crate::conflicts::json::{picked, resolved};
use crate::moves::writers::Writers;
use crate::pipeline::Host;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::limits::{CELLS_TIMES_KEY_BYTES, check_value};
use crate::pipeline::values::{of_kind, type_name};
use crate::types::document;
use crate::types::dump::score_text;

/// The approximate wire size of a cell's removal, without its key and name.
const REMOVAL_BYTES: usize = 64;
/// The expiry time that a TTL cell reads as none.
const NEVER_MS: u64 = u64::MAX;

/// The value that replaces siblings.
enum Choice {
    /// The sibling with this index. It keeps its own TTL.
    Sibling(usize),
    /// It gets the longest TTL of those that it replaces.
    New(Vec<u8>),
}

pub(crate) fn run(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    keys.with_intent(Intent::Resolve, |keys| resolve(arguments, keys, node))
}

fn resolve(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let key = arguments.get(1);
    let how = arguments.keyword(2);
    let policy = match (how.as_str(), arguments.len()) {
        ("TYPE", 4) => return keep_named_type(key, &arguments.text(3), keys),
        ("DISMISS", 4) => return resolve_by_id(key, arguments.get(3), &|_| Ok(0), keys, node),
        ("RESTORE", 4) => return resolve_by_id(key, arguments.get(3), &|_| Ok(1), keys, node),
        ("PICK", 6) if arguments.is(4, "CONFLICT") => {
            return resolve_by_id(key, arguments.get(5), &|count| picked(arguments, count), keys, node);
        }
        ("PICKS", len @ 5..) if len % 2 == 1 => return resolve_picks(arguments, keys, node).map(Reply::count),
        ("NODE", 4..) => Some(Policy::Nodes(arguments.text(3).split(',').map(str::to_owned).collect())),
        ("LWW", _) => Some(Policy::Latest),
        ("MIN", _) => Some(Policy::Least),
        ("MAX", _) => Some(Policy::Greatest),
        ("PICK" | "VALUE", 4..) | ("BITOR", _) => None,
        _ => return Err(Reply::syntax_error().into()),
    };
    let place_at = if matches!(how.as_str(), "PICK" | "VALUE" | "NODE") { 4 } else { 3 };
    let cell = match (arguments.len() - place_at, &policy) {
        (0, Some(policy)) => return resolve_key(key, policy, keys, node),
        (0, None) => cell_of_string(key, keys)?,
        (2, _) if arguments.is(place_at, "PATH") => {
            return crate::conflicts::json::resolve_at_path(arguments, policy.as_ref(), keys, node);
        }
        (2, _) if arguments.is(place_at, "FIELD") => CellId::field(arguments.get(place_at + 1)),
        (2, _) if arguments.is(place_at, "MEMBER") && how != "BITOR" => CellId::score(arguments.get(place_at + 1)),
        _ => return Err(Reply::syntax_error().into()),
    };
    check_value(node, &cell.name)?;
    match policy {
        Some(policy) => resolve_cell(key, &cell, &policy, keys, node),
        None => replace_as_told(arguments, &cell, keys, node),
    }
}

/// Returns the only place of a string. Any other type has many.
fn cell_of_string(key: &[u8], keys: &Keys<'_, '_>) -> Result<CellId, Refused> {
    let why = match kinds_of(key, keys)?.first() {
        None | Some(CellKind::Value) => return Ok(CellId::value()),
        Some(CellKind::Document) => "ERR a document is resolved by path: add PATH p, as DOT.GET lists them",
        Some(_) => "WRONGTYPE the key holds no string: add FIELD f or MEMBER m, or use PICK n CONFLICT id",
    };
    Err(Reply::error(why).into())
}

fn nothing_to_resolve() -> Refused {
    Reply::error("ERR no such key: there is nothing to resolve").into()
}

/// The reply without a context, when a conflict of so many values remains.
fn remaining(values: usize) -> Reply {
    Reply::Array(vec![Reply::Null, Reply::count(values)])
}

fn read_cell(key: &[u8], cell: &CellId, keys: &Keys<'_, '_>) -> Result<Found, Refused> {
    of_kind(keys, key, cell.kind, &Read::Cells(vec![cell.clone()]))
}

fn siblings_in<'f>(found: &'f Found, cell: &CellId) -> Result<Vec<Sibling<'f, Actor>>, Refused> {
    let siblings = found.cell(cell).map(|state| reading::siblings(&state.live)).unwrap_or_default();
    if siblings.is_empty() { Err(nothing_to_resolve()) } else { Ok(siblings) }
}

/// Executes `PICK n`, `VALUE v` or `BITOR` on a cell.
fn replace_as_told(arguments: &Arguments<'_>, cell: &CellId, keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let key = arguments.get(1);
    let found = read_cell(key, cell, keys)?;
    let siblings = siblings_in(&found, cell)?;
    let choice = match arguments.keyword(2).as_str() {
        "PICK" => Choice::Sibling(picked(arguments, siblings.len())?),
        "VALUE" if cell.kind == CellKind::Score => {
            let score = parse_float(arguments.get(3)).ok_or_else(|| Reply::error("ERR value is not a valid float"))?;
            Choice::New(score_text(score).0)
        }
        "VALUE" => Choice::New(arguments.get(3).to_vec()),
        _ if are_merged(cell.kind, &siblings) => return Ok(resolved()),
        _ => {
            let mut joined = vec![0; siblings.iter().map(|sibling| sibling.value.len()).max().unwrap_or(0)];
            for sibling in &siblings {
                joined.iter_mut().zip(&*sibling.value).for_each(|(all, one)| *all |= one);
            }
            Choice::New(joined)
        }
    };
    replace(key, cell, &found, &choice, keys, node)
}

fn choose(policy: &Policy, cell: &CellState, siblings: &[Sibling<'_, Actor>], writers: &Writers) -> Option<usize> {
    let nodes: Vec<String> = siblings.iter().map(|it| Writer::of_sibling(it, &cell.live, writers).node).collect();
    let values: Vec<&[u8]> = siblings.iter().map(|sibling| &*sibling.value).collect();
    policy.choose(SIBLINGS, &values, &nodes)
}

fn resolve_cell(key: &[u8], cell: &CellId, policy: &Policy, keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let found = read_cell(key, cell, keys)?;
    let siblings = siblings_in(&found, cell)?;
    // A needless write could conflict with a concurrent one.
    if siblings.len() == 1 || are_merged(cell.kind, &siblings) {
        let observed = found.cell(cell).map(Observed::of).unwrap_or_default();
        return Ok(Reply::Array(vec![seal(&observed, (key, cell), keys, node), Reply::Integer(1)]));
    }
    match found.cell(cell).and_then(|state| choose(policy, state, &siblings, &writers_of(key, keys, node))) {
        Some(index) => replace(key, cell, &found, &Choice::Sibling(index), keys, node),
        None => Ok(remaining(siblings.len())),
    }
}

/// Resolves each conflict of a key that the policy applies to.
fn resolve_key(key: &[u8], policy: &Policy, keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let writers = writers_of(key, keys, node);
    let mut kinds = kinds_of(key, keys)?;
    if kinds.len() > 1 {
        let nodes = conflict_of_types(key, &kinds, keys, &writers)?.nodes();
        if let Some(index) = policy.choose(TYPES, &[], &nodes) {
            keep_type(key, kinds[index], keys)?;
            kinds = vec![kinds[index]];
        }
    }
    let kind = match kinds[..] {
        [] => return Err(nothing_to_resolve()),
        [CellKind::Value] => return resolve_cell(key, &CellId::value(), policy, keys, node),
        [CellKind::Document] => return crate::conflicts::json::resolve_all(key, policy, keys, node).map(remaining),
        [CellKind::Member | CellKind::Entry, ..] => return Ok(remaining(kinds.len())),
        [kind, ..] => kind,
    };
    let mut most_values = kinds.len();
    let mut cells = Vec::new();
    walk(key, kind, b"", keys, &mut |name, cell| {
        if let Some(siblings) = conflicting(kind, cell) {
            match choose(policy, cell, &siblings, &writers) {
                Some(_) => cells.push(CellId { kind, name: name.to_vec() }),
                None => most_values = most_values.max(siblings.len()),
            }
        }
        ControlFlow::Continue(())
    })?;
    let held_bytes = keys.charged_bytes();
    for cell in cells {
        resolve_cell(key, &cell, policy, keys, node)?;
        keys.set_charged_bytes(held_bytes)?;
    }
    Ok(remaining(most_values))
}

/// Executes `PICKS n id ..` on a document, and returns how many of those conflicts it still had.
///
/// The id of another type's conflict names its cell, so a command for each costs no more than one for all.
fn resolve_picks(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Host) -> Result<usize, Refused> {
    let mut choices = BTreeMap::new();
    for at in (3..arguments.len()).step_by(2) {
        let index = usize::try_from(arguments.integer(at)?).ok().and_then(|number| number.checked_sub(1));
        let index = index.ok_or_else(|| Reply::error("ERR PICKS takes numbers from 1, as DOT.GET lists the values"))?;
        choices.insert(arguments.text(at + 1), index);
    }
    crate::conflicts::json::resolve_by_ids(arguments.get(1), choices, keys, node)
}

/// Resolves the conflict with this id. `index_among` chooses one of so many values.
fn resolve_by_id(
    key: &[u8],
    id: &[u8],
    index_among: &dyn Fn(usize) -> Result<usize, Refused>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Done {
    let kinds = kinds_of(key, keys)?;
    if matches!(kinds[..], [] | [CellKind::Document]) {
        return crate::conflicts::json::resolve_by_id(key, id, index_among, keys, node);
    }
    if kinds.len() > 1 && id.starts_with(TYPES.as_bytes()) {
        let index = index_among(kinds.len())?;
        let current = conflict_of_types(key, &kinds, keys, &writers_of(key, keys, node))?.id.unwrap_or_default();
        // Clients go on writing the type that shows. That matters only if it is to be removed.
        let compared = if index == 0 { current.len() - DIGEST_DIGITS } else { current.len() };
        if id.len() == current.len() && id[..compared] == current.as_bytes()[..compared] {
            return keep_type(key, kinds[index], keys).map(|_| resolved());
        }
    } else if let Some(cell) = id.get(DIGEST_DIGITS..).and_then(decode_cell)
        && cell.kind == kinds[0]
        && (cell.kind != CellKind::Value || cell.name.is_empty())
    {
        check_value(node, &cell.name)?;
        let found = read_cell(key, &cell, keys)?;
        if let Some(siblings) = found.cell(&cell).and_then(|state| conflicting(cell.kind, state))
            && id_of_siblings(&cell, &siblings).as_bytes() == id
        {
            return replace(key, &cell, &found, &Choice::Sibling(index_among(siblings.len())?), keys, node);
        }
    }
    Err(Reply::error(NO_SUCH_CONFLICT).into())
}

/// Replaces the siblings of a cell that has just been read.
fn replace(key: &[u8], cell: &CellId, found: &Found, choice: &Choice, keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let live = &found.cell(cell).ok_or_else(nothing_to_resolve)?.live;
    let siblings = reading::siblings(live);
    // The choice is a new write. If it only removed the others, two concurrent choices could leave no value.
    let (value, sources) = match choice {
        Choice::Sibling(index) => (&*siblings[*index].value, &siblings[*index..=*index]),
        Choice::New(value) => (value.as_slice(), siblings.as_slice()),
    };
    let written = keys.write(key, &Write::Put(cell.kind, vec![(ByteString(cell.name.clone()), value.into())]))?;
    let longest_ms =
        |ttls: Ttls<Actor>| sources.iter().try_fold(0, |ms, sibling| Some(ttls.sibling_ms(live, sibling.dot)?.max(ms)));
    match (cell.kind, choice, found.cell(&CellId::deadline())) {
        (CellKind::Field, ..) => {
            if let Some(ms) = Ttls::of_field(live).and_then(longest_ms) {
                keys.expire_field(key, &cell.name, Some(ms))?;
            }
        }
        (CellKind::Value, Choice::Sibling(_), Some(ttls)) => {
            let own_ms = longest_ms(Ttls::of(&ttls.live));
            if own_ms.is_some() || keys.read(key, &Read::Summary)?.deadline_ms.is_some() {
                expire_written(key, &written, own_ms.unwrap_or(NEVER_MS), keys)?;
            }
        }
        _ => {}
    }
    Ok(Reply::Array(vec![seal(&written.own, (key, cell), keys, node), Reply::Integer(1)]))
}

fn keep_named_type(key: &[u8], wanted: &str, keys: &mut Keys<'_, '_>) -> Done {
    let kinds = kinds_of(key, keys)?;
    let names: Vec<&str> = kinds.iter().map(|kind| type_name(*kind)).collect();
    match names.iter().position(|name| name.eq_ignore_ascii_case(wanted)) {
        Some(index) => keep_type(key, kinds[index], keys).map(Reply::count),
        None if kinds.is_empty() => Err(nothing_to_resolve()),
        None => {
            Err(Reply::error(format!("ERR TYPE takes one of the types that the key has: {}", names.join(", "))).into())
        }
    }
}

/// Removes the cells of a key's other types, and returns their number. A stream's groups and a document's parts go too.
fn keep_type(key: &[u8], kept: CellKind, keys: &mut Keys<'_, '_>) -> Result<usize, Refused> {
    let mut others = kinds_of(key, keys)?;
    others.retain(|kind| *kind != kept);
    let mut removals = Vec::new();
    let mut bytes = 0;
    let mut count = 0;
    for &kind in others.iter().chain([&CellKind::Note]) {
        walk(key, kind, b"", keys, &mut |name, cell| {
            let owner = match kind {
                CellKind::Note if document::is_note(name) => CellKind::Document,
                CellKind::Note => CellKind::Entry,
                _ => kind,
            };
            if others.contains(&owner) {
                count += usize::from(kind.makes_key());
                bytes += REMOVAL_BYTES + key.len() + name.len();
                if bytes <= CELLS_TIMES_KEY_BYTES {
                    removals.push(Write::RemoveObserved(
                        CellId { kind, name: name.to_vec() },
                        Box::new(Observed::of(cell)),
                    ));
                }
            }
            ControlFlow::Continue(())
        })?;
    }
    if bytes > CELLS_TIMES_KEY_BYTES {
        let why =
            format!("ERR {count} cells are too many to remove at once: DEL the key, then write the data to keep again");
        return Err(Reply::error(why).into());
    }
    for removal in &removals {
        keys.write(key, removal)?;
    }
    Ok(count)
}

//! `DOT.KEYS`, `DOT.EXPORT` and `DOT.IMPORT`: every cell of every key with all its siblings, for backups.
//!
//! Redis commands show the winning sibling of the type that a key shows, and no stream that has groups but no entries.
//! These show and write the rest as well. Dots are not exported: imported values get new ones.

use std::ops::ControlFlow;
use std::sync::Arc;

use crdt::reading;
use crdt::rules::Ttls;
use replica::{ByteString, Capabilities, CellId, CellKind, Found, Keys, Position, Read, Start};

use crate::command::data::keys::{KeyFilter, scan_keys};
use crate::command::dot::named;
use crate::command::limits::{check_member, require_documents};
use crate::command::requests::read_on_coordinator;
use crate::command::spec::{Command, IN_TURN, NO_KEYS, ONE_KEY, READ, WRITE, on_connection, on_coordinator};
use crate::keyspace::document;
use crate::keyspace::stream::state::{self, Stream};
use crate::keyspace::stream::{self, group};
use crate::node::Node;
use crate::request::arguments::{Arguments, parse_float};
use crate::request::error::{Done, Refused};
use crate::request::flow::Step;
use crate::request::session::Session;
use crate::resp::{Reply, parse_integer};

/// A page of cells ends when it has this many cells, or this many bytes.
const PAGE_CELLS: usize = 1_000;
const PAGE_BYTES: usize = 256 * 1024;

/// The kinds of cells, in the order in which they are exported, with their names in these commands.
const KINDS: [(CellKind, &str); 9] = [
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

/// The type of the cell that follows a hash field with a TTL. Its value is the expiry time.
pub(crate) const FIELD_TTL: &str = "field-ttl";

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "DOT.KEYS",
        -2,
        &["readonly", IN_TURN],
        NO_KEYS,
        "dot",
        "cursor [MATCH p] [COUNT n]: returns a page of keys like SCAN, including streams that have groups but no entries.",
        keys,
    )
    .categories(&["dot", "keyspace", "read", "dangerous", "slow"]),
    read_on_coordinator(
        "DOT.EXPORT",
        -2,
        READ,
        ONE_KEY,
        "dot",
        "key [type name]: returns a page of the key's cells with all their siblings, starting after the named cell.",
        export,
    ),
    on_coordinator(
        "DOT.IMPORT",
        -4,
        WRITE,
        ONE_KEY,
        "dot",
        "key type name [value ..]: writes one cell returned by DOT.EXPORT, whatever the key's current type.",
        import,
    )
    .categories(&["dot", "keyspace", "write", "dangerous", "slow"]),
];

/// Returns the kind of cell that has this name in `DOT.EXPORT`.
pub(crate) fn kind_named(name: &[u8]) -> Option<CellKind> {
    let mut all = KINDS.into_iter().chain([(CellKind::Field, FIELD_TTL)]);
    all.find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes())).map(|(kind, _)| kind)
}

fn kind_at(arguments: &Arguments<'_>, at: usize) -> Result<CellKind, Reply> {
    let why = "ERR the type must be one of string, set, hash, zset, list, stream, groups, json, ttls and field-ttl";
    kind_named(arguments.get(at)).ok_or_else(|| Reply::error(why))
}

pub(crate) fn keys(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    if !node.peers.all_have(Capabilities::WHOLE_COPIES) {
        return Reply::error("ERR a node of this cluster runs an earlier release without DOT.KEYS: upgrade it first")
            .into();
    }
    scan_keys(arguments, KeyFilter::All, session, node)
}

/// Replies with `more` (1 if cells may follow), `expires` (Unix time in ms, or nil) and `cells`: type, name, and the
/// values with the winner last. If the parts of a key expire at different times, `expires` is nil and [`sibling_ttls`]
/// is a cell.
fn export(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let after = match arguments.len() {
        2 => None,
        4 => Some((kind_at(arguments, 2)?, arguments.get(3))),
        _ => return Err(Reply::syntax_error().into()),
    };
    let key = arguments.get(1);
    let found = keys.read(key, &Read::Cells(vec![CellId::value()]))?;
    let mut cells = Vec::new();
    let mut bytes = 0;
    let mut is_full = false;
    let mut failed = None;
    let ttls = sibling_ttls(&found);
    let rank = |kind| KINDS.iter().position(|(other, _)| *other == kind);
    let has_document = found.counts.of(CellKind::Document) > 0;
    let exported = has_document.then(|| node.document(key, keys)).transpose()?.map(|it| it.export());
    for (kind, kind_name) in KINDS {
        let start = match after {
            Some((last, name)) if last == kind => Start::After(name),
            Some((last, _)) if rank(last) > rank(kind) => continue,
            _ => Start::First,
        };
        let mut add = |name: &[u8], cell: &replica::CellState| {
            if kind == CellKind::Note && document::is_part(name) {
                return ControlFlow::Continue(());
            }
            let values: Vec<Vec<u8>> = match group::marks_in(name, cell).filter(|_| kind == CellKind::Note) {
                Some(marks) => {
                    let late = marks.late_entries(key, keys, &node.searches).map_err(|why| failed = Some(why));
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
                None => reading::siblings(&cell.live).into_iter().rev().map(|it| it.value.into_owned()).collect(),
            };
            let field_ms = latest_field_ms(cell).filter(|_| kind == CellKind::Field);
            let values = values.into_iter().map(Reply::bulk);
            let cell = Reply::Array([Reply::bulk(kind_name), Reply::copied(name)].into_iter().chain(values).collect());
            bytes += cell.size_bytes();
            cells.push(cell);
            cells.extend(field_ms.map(|at_ms| {
                Reply::array([FIELD_TTL.as_bytes(), name, at_ms.to_string().as_bytes()].map(<[u8]>::to_vec))
            }));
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
    let expires = found.deadline_ms.filter(|_| ttls.is_none()).map(|at_ms| i64::try_from(at_ms).unwrap_or(i64::MAX));
    Ok(named([("more", Reply::Integer(is_full.into())), ("expires", expires.into()), ("cells", Reply::Array(cells))]))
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

/// Returns the time by which all siblings of a hash field have expired.
fn latest_field_ms(cell: &replica::CellState) -> Option<u64> {
    let ttls = Ttls::of_field(&cell.live)?;
    reading::siblings(&cell.live)
        .iter()
        .try_fold(0, |latest, it| Some(ttls.sibling_ms(&cell.live, it.dot)?.max(latest)))
}

/// Sets the expiry times that [`sibling_ttls`] gave.
fn import_ttls(key: &[u8], times: &[ByteString], keys: &mut Keys<'_, '_>) -> Done {
    let found = keys.read(key, &Read::Cells(vec![CellId::value()]))?;
    let siblings = found.cell(&CellId::value()).map_or(Vec::new(), |cell| reading::siblings(&cell.live));
    let parts = siblings.iter().rev().map(|it| vec![*it.dot]).chain((found.kinds_present > 1).then(Vec::new));
    for (values, time) in parts.zip(times) {
        if let Some(at_ms) = parse_integer(&time.0).filter(|at_ms| *at_ms > 0) {
            keys.expire_only(key, &values, at_ms.unsigned_abs())?;
        }
    }
    Ok(Reply::ok())
}

/// Returns whether the key has notes, which hold its consumer groups.
fn has_notes(key: &[u8], keys: &Keys<'_, '_>) -> Result<bool, Refused> {
    let Some(name) = keys.outermost(key, CellKind::Note, Start::First)? else { return Ok(false) };
    let first = Read::Cells(vec![CellId { kind: CellKind::Note, name }]);
    Ok(keys.read(key, &first)?.of(CellKind::Note).next().is_some())
}

const INVALID_CELL: &str = "ERR invalid cell: expected the format that DOT.EXPORT returns";

/// Writes one cell. A list element is appended, whatever its name, because positions contain dots.
fn import(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let key = arguments.get(1);
    let kind = kind_at(arguments, 2)?;
    let name = arguments.get(3);
    if arguments.is(2, FIELD_TTL) {
        node.require(Capabilities::FIELD_TTLS, "has no TTLs of fields")?;
        keys.expire_field(key, name, Some(arguments.non_negative(4, INVALID_CELL)?))?;
        return Ok(Reply::ok());
    }
    if kind == CellKind::Entry && name == state::NAME {
        node.require(Capabilities::STREAM_STATE, "keeps no state of streams")?;
    }
    if kind == CellKind::Document {
        require_documents(node)?;
        let mut document = node.document(key, keys)?;
        document
            .import(arguments.get(4), keys)
            .map_err(|why| why.map_or_else(|| Reply::error(INVALID_CELL).into(), Refused::from))?;
        return Ok(Reply::ok());
    }
    let mut values: Vec<ByteString> = arguments.skip(4).map(ByteString::from).collect();
    let is_valid = |value: &ByteString| match kind {
        CellKind::Value => name.is_empty(),
        CellKind::Score => parse_float(&value.0).is_some_and(|score| !score.is_nan()),
        CellKind::Entry => stream::is_cell(name, &value.0),
        CellKind::Note => group::is_note(name),
        CellKind::Deadline => name.is_empty() && parse_integer(&value.0).is_some(),
        _ => true,
    };
    if values.is_empty() != (kind == CellKind::Member) || !values.iter().all(is_valid) {
        return Err(Reply::error(INVALID_CELL).into());
    }
    let name = match kind {
        CellKind::Item => {
            let last = keys.outermost(key, kind, Start::Last)?;
            Position::pushed_last(last.as_deref(), keys.now(), &keys.next_dot()).into_name()
        }
        CellKind::Deadline => return import_ttls(key, &values, keys),
        CellKind::Note => {
            values.iter_mut().for_each(|value| *value = group::copied_note(name, value, keys));
            name.to_vec()
        }
        _ => check_member(node, name).map(|()| name.to_vec())?,
    };
    keys.put_siblings(key, &CellId { kind, name }, &values)?;
    Ok(Reply::ok())
}

//! `DOT.KEYS`, `DOT.EXPORT` and `DOT.IMPORT`: [every cell](cells) of every key with all its siblings, for backups.

use std::sync::Arc;

use replica::{ByteString, CellKind, Keys};

use crate::base::resp::Reply;
use crate::history;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::Done;
use crate::pipeline::group::cross_slot::{Cell, Page};
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::route::{Route, Uses};
use crate::pipeline::spec::{
    Command, IN_TURN, NO_KEYS, ONE_KEY, READ, WRITE, on_connection, on_coordinator, read_on_coordinator,
};
use crate::pipeline::step::Step;
use crate::pipeline::values::named;
use crate::types::cells::{self, KINDS};
use crate::types::keys::{KeyFilter, scan_keys};

/// The type of the cell that follows a hash field with a TTL. Its value is the expiry time, or that of each sibling.
pub(crate) const FIELD_TTL: &str = "field-ttl";

/// The type of a note that `DOT.HISTORYSCAN` has returned.
pub(crate) const HISTORY: &str = "history";

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "DOT.KEYS",
        -2,
        &["readonly", IN_TURN],
        NO_KEYS,
        "dot",
        "Returns a page of keys like SCAN, including streams that have groups but no entries.",
        keys,
    )
    .takes("cursor [MATCH pattern] [COUNT count]")
    .categories(&["dot", "keyspace", "read", "dangerous", "slow"])
    .route(Route::OWN.uses(Uses::Export))
    .with(Flags::EXPORTS),
    read_on_coordinator(
        "DOT.EXPORT",
        -2,
        READ,
        ONE_KEY,
        "dot",
        "Returns a page of the key's cells with all their siblings, starting after the named cell.",
        export,
    )
    .takes("key [type name]"),
    on_coordinator(
        "DOT.IMPORT",
        -4,
        WRITE,
        ONE_KEY,
        "dot",
        "Writes one cell returned by DOT.EXPORT, whatever the key's current type, or one note of its history.",
        import,
    )
    .takes("key type name [value ..]")
    .categories(&["dot", "keyspace", "write", "dangerous", "slow"]),
];

/// Returns the kind of cell that has this name in `DOT.EXPORT`.
pub(crate) fn kind_named(name: &[u8]) -> Option<CellKind> {
    let mut all = KINDS.into_iter().chain([(CellKind::Field, FIELD_TTL)]);
    all.find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes())).map(|(kind, _)| kind)
}

pub(super) fn kind_at(arguments: &Arguments<'_>, at: usize) -> Result<CellKind, Reply> {
    let why = "ERR the type must be one of string, set, hash, zset, list, stream, groups, json, ttls and field-ttl";
    kind_named(arguments.get(at)).ok_or_else(|| Reply::error(why))
}

pub(crate) fn keys(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    scan_keys(arguments, KeyFilter::All, session, node)
}

/// Replies with `more` (1 if cells may follow), `expires` (Unix time in ms, or nil) and `cells`: type, name, and the
/// values with the winner last. If the parts of a key expire at different times, `expires` is nil and their times
/// are a cell.
fn export(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let after = match arguments.len() {
        2 => None,
        4 => Some((kind_at(arguments, 2)?, arguments.get(3))),
        _ => return Err(Reply::syntax_error().into()),
    };
    Ok(describe_page(cells::export(arguments.get(1), after, keys, node)?))
}

pub(super) fn describe_page(page: Page) -> Reply {
    let describe = |Cell { kind, is_field_ttl, name, values }| {
        let kind = KINDS.iter().find(|(known, _)| *known == kind && !is_field_ttl).map_or(FIELD_TTL, |(_, name)| name);
        Reply::array([kind.into(), name].into_iter().chain(values).map(|ByteString(bytes)| bytes))
    };
    named([
        ("more", Reply::Integer(page.has_more.into())),
        ("expires", page.expires_ms.map(|at_ms| i64::try_from(at_ms).unwrap_or(i64::MAX)).into()),
        ("cells", Reply::Array(page.cells.into_iter().map(describe).collect())),
    ])
}

fn import(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    if arguments.is(2, HISTORY) && arguments.len() == 5 {
        return history::scan::load_note(arguments.get(1), arguments.get(3), arguments.get(4), keys, node);
    }
    let cell = Cell {
        kind: kind_at(arguments, 2)?,
        is_field_ttl: arguments.is(2, FIELD_TTL),
        name: arguments.get(3).into(),
        values: arguments.skip(4).map(ByteString::from).collect(),
    };
    cells::import(arguments.get(1), cell, keys, node).map(|()| Reply::ok())
}

//! The commands that read and replace siblings with causal contexts: `DOT.GET`, `DOT.SET` and others.

mod page;
mod poll;
mod resolve;

use std::sync::Arc;

use crdt::reading;
use replica::{
    Answer, ByteString, CellId, CellKind, Exposure, Found, Keys, Namespace, Observed, Operation, Read, Write,
};

use crate::access::Access;
use crate::base::resp::{Reply, parse_integer};
use crate::conflicts::conflict::Writer;
use crate::conflicts::merge_report::dot_name;
use crate::conflicts::{explain, modes};
use crate::moves::writers::{Writers, writers_of};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, refusal};
use crate::pipeline::group::call::{Call, decode_reply};
use crate::pipeline::limits::{check_name, check_value};
use crate::pipeline::requests::{call, read, read_first, read_on_keys, read_then, request, request_with};
use crate::pipeline::session::{Scope, Session};
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::route::{Rounds, Route, Uses};
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, ONE_KEY, WRITE, on_connection, on_coordinator, on_keys};
use crate::pipeline::step::Step;
use crate::pipeline::values::{named, of_kind, type_name};
use crate::pipeline::via::Via;
use crate::types::expiry::ExpiryUnit;
use crate::types::keys::{KeyFilter, scan_keys};

/// The maximum number of siblings that one command writes.
const MAX_VALUES: usize = 4_096;
/// The maximum number of context intervals that those siblings carry in total.
const MAX_INTERVALS: usize = 1 << 20;

pub(crate) static COMMANDS: &[Command] = &[
    on_keys(
        "DOT.GET",
        -2,
        &["readonly"],
        ONE_KEY,
        "dot",
        "Returns the siblings, the causal context that replaces them, and the conflicts of a key of any type.",
        get,
    ).takes("key [FIELD field | MEMBER member | PATH path | CURSOR cursor [COUNT count] [DETAILS]]").route(Route::OWN.rounds(Rounds::PagedWithoutOptions)),
    on_keys(
        "DOT.SET",
        -4,
        &["write", "denyoom"],
        ONE_KEY,
        "dot",
        "Replaces exactly the siblings that the context covers.",
        set,
    ).takes("key context value [ALSO numvalues value ..] [FIELD field] [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL] [IFCURRENT] [XX]").notifies(Events::Custom(events::dot_set)),
    on_connection(
        "DOT.DEL",
        -3,
        &["write"],
        ONE_KEY,
        "dot",
        "Removes exactly the siblings that the context covers.",
        del,
    ).takes("key context [FIELD field | MEMBER member]").notifies(Events::Custom(events::dot_del)),
    on_coordinator(
        "DOT.RESOLVE",
        -3,
        WRITE,
        ONE_KEY,
        "dot",
        "Keeps one value of each conflict of a key, of one place, or of one conflict.",
        resolve::run,
    ).takes("key (PICK n | LWW | MIN | MAX | NODE names | VALUE value | BITOR | TYPE type | RESTORE id | DISMISS id | PICKS (n id) ..) [FIELD field | MEMBER member | PATH path | CONFLICT id]").access(KeyAccess::All(Access::BOTH)).notifies(Events::Custom(events::dot_resolve)),
    on_connection(
        "DOT.POLL",
        -4,
        &["readonly", "noscript", "blocking", IN_TURN],
        ONE_KEY,
        "dot",
        "Waits for a change that the context does not cover.",
        poll::poll,
    ).takes("key context ms [FIELD field | MEMBER member]").route(Route::OWN.uses(Uses::Unknown)),
    on_connection(
        "DOT.CONFLICTS",
        -2,
        &["readonly", IN_TURN],
        NO_KEYS,
        "dot",
        "Returns a page of the keys that have conflicts, among those that the user may read.",
        conflicts,
    ).takes("cursor [MATCH pattern] [COUNT count]").categories(&["dot", "keyspace", "read", "dangerous", "slow"]).route(Route::OWN.uses(Uses::Listing)),
    on_keys("DOT.TYPES", 2, &["readonly", "fast"], ONE_KEY, "dot", "Returns all types of the key, starting with the one that commands see.", types).takes("key").access(KeyAccess::All(Access::NONE)),
    on_connection("DOT.EXPLAIN", 2, &["readonly"], ONE_KEY, "dot", "Returns the key's owners and the state of each replica.", explain::run).takes("key").access(KeyAccess::All(Access::NONE)),
    on_connection(
        "DOT.MODE",
        -1,
        &["fast", IN_TURN],
        NO_KEYS,
        "dot",
        "Sends the context and sibling count before each reply about a string (PUSH, ATTR), or refuses to read a string that has siblings (STRICT).",
        modes::mode,
    ).takes("[OFF | PUSH | ATTR | STRICT]"),
];

/// `[FIELD f | MEMBER m]` and the other options of these commands.
struct Options {
    cell: CellId,
    also: Vec<ByteString>,
    if_current: bool,
    if_present: bool,
    ttl: Option<TtlOption>,
}

/// The TTL option of a command.
#[derive(Clone, Copy)]
enum TtlOption {
    /// Expire at the time given by the argument at this position.
    Expire(ExpiryUnit, usize),
    /// `KEEPTTL`.
    Keep,
}

impl Options {
    /// Returns the cell, or a syntax error if any other option was given.
    fn only_cell(self) -> Result<CellId, Reply> {
        let is_plain = self.also.is_empty() && !self.if_current && !self.if_present && self.ttl.is_none();
        if is_plain { Ok(self.cell) } else { Err(Reply::syntax_error()) }
    }
}

fn options(arguments: &Arguments<'_>, from: usize, node: &Host) -> Result<Options, Reply> {
    let mut options =
        Options { cell: CellId::value(), also: Vec::new(), if_current: false, if_present: false, ttl: None };
    let mut at = from;
    while at < arguments.len() {
        let remaining = arguments.len() - at - 1;
        if arguments.is(at, "FIELD") && remaining > 0 {
            options.cell = CellId::field(arguments.get(at + 1));
            at += 2;
        } else if arguments.is(at, "MEMBER") && remaining > 0 {
            options.cell = CellId::member(arguments.get(at + 1));
            at += 2;
        } else if arguments.is(at, "IFCURRENT") {
            options.if_current = true;
            at += 1;
        } else if arguments.is(at, "XX") {
            options.if_present = true;
            at += 1;
        } else if arguments.is(at, "ALSO") && remaining > 0 {
            let count = parse_integer(arguments.get(at + 1)).and_then(|count| usize::try_from(count).ok());
            let count = count.filter(|count| *count < remaining).ok_or_else(Reply::syntax_error)?;
            if count >= MAX_VALUES {
                return Err(Reply::error(format!("ERR DOT.SET takes up to {MAX_VALUES} values at once")));
            }
            options.also = (at + 2..at + 2 + count).map(|at| ByteString::from(arguments.get(at))).collect();
            at += 2 + count;
        } else if options.ttl.is_some() {
            return Err(Reply::syntax_error());
        } else if arguments.is(at, "KEEPTTL") {
            options.ttl = Some(TtlOption::Keep);
            at += 1;
        } else {
            let unit = ExpiryUnit::from_option(&arguments.keyword(at)).filter(|_| remaining > 0);
            options.ttl = Some(TtlOption::Expire(unit.ok_or_else(Reply::syntax_error)?, at + 1));
            at += 2;
        }
    }
    check_value(node, &options.cell.name)?;
    options.also.iter().try_for_each(|value| check_value(node, &value.0))?;
    Ok(options)
}

fn get(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    if arguments.len() == 4 && arguments.is(2, "PATH") {
        return crate::conflicts::json::read(arguments.get(1), Some(arguments.get(3)), via.scope(), node);
    }
    if arguments.len() >= 4 && arguments.is(2, "CURSOR") {
        return read_on_keys(arguments.get(1), arguments, via, node, &|keys| page::read(arguments, keys, node));
    }
    let cell = match options(arguments, 2, node).and_then(Options::only_cell) {
        Ok(cell) => cell,
        Err(refused) => return refused.into(),
    };
    let key = arguments.get(1).to_vec();
    let scope = via.scope();
    let read = Read::Cells(either_member(&cell));
    read_first(via, node, arguments.get(1), Exposure::Events, read, move |found, node| match (found.kind, cell.kind) {
        (Some(CellKind::Document), CellKind::Value) => crate::conflicts::json::read(&key, None, scope, node),
        (_, CellKind::Value) => get_whole_key(&key, &found, scope, node),
        _ => siblings_reply(&found, scope.database, &key, &cell_for_type(cell, &found), node).into(),
    })
}

/// Replies with a key's string, and the first page of its conflicts. A collection without conflicts has the wrong type.
fn get_whole_key(key: &[u8], found: &Found, scope: Scope, node: &Host) -> Step {
    let mut reply = siblings_reply(found, scope.database, key, &CellId::value(), node);
    if let Reply::Map(fields) = &mut reply
        && found.kinds_present == 1
    {
        if let Some(conflict) = page::conflict_of_string(found, &writers_of(node, &scope.database.stored(key))) {
            fields.push((Reply::bulk("conflicts"), Reply::Array(vec![conflict])));
        }
        return reply.into();
    }
    let types = types_field(found);
    let first_page = Call::Command([b"DOT.GET", key, b"CURSOR", b"0"].map(ByteString::from).into()).encode();
    read_then(request_with(scope, node, key, Operation::Read(Read::Call(first_page))), node, move |found, _| {
        let page = match decode_reply(&found.said.0) {
            Reply::Map(page) => page,
            refused => return refused.into(),
        };
        let mut fields = match reply {
            _ if page.contains(&(Reply::bulk("conflicts"), Reply::Array(Vec::new()))) => return reply.into(),
            Reply::Map(fields) => fields,
            _ => sibling_fields(Reply::Null, Vec::new()).into_iter().chain(types).collect(),
        };
        fields.extend(page);
        Reply::Map(fields).into()
    })
}

/// Returns the field with a key's types, if it has several.
fn types_field(found: &Found) -> Option<(Reply, Reply)> {
    let types = found.kinds().map(|kind| Reply::bulk(type_name(kind)));
    (found.kinds_present > 1).then(|| (Reply::bulk("types"), Reply::Array(types.collect())))
}

/// Returns the cells to read: a member may belong to a set or a sorted set.
fn either_member(cell: &CellId) -> Vec<CellId> {
    let scored = (cell.kind == CellKind::Member).then(|| CellId::score(cell.name.as_slice()));
    std::iter::once(cell.clone()).chain(scored).collect()
}

/// Picks the set's or the sorted set's cell, according to the key's type.
fn cell_for_type(cell: CellId, found: &Found) -> CellId {
    match (cell.kind, found.kind) {
        (CellKind::Member, Some(CellKind::Score)) => CellId::score(cell.name),
        _ => cell,
    }
}

/// Returns a cell's context and siblings, and the key's types if it has several.
pub(crate) fn siblings_reply(found: &Found, database: Namespace, key: &[u8], cell: &CellId, node: &Host) -> Reply {
    let is_other_type = cell.kind == CellKind::Value && found.kind.is_some_and(|kind| kind != CellKind::Value);
    let mut reply = match found.cell(cell) {
        _ if is_other_type => Reply::wrong_type(),
        Some(state) => {
            let context = crate::conflicts::state(node).seals.seal(
                &Observed::of(state),
                &node.slots.token_name(database, key),
                cell,
            );
            answer(context, siblings(&state.live, cell, &writers_of(node, &database.stored(key)), node))
        }
        None => answer(Reply::Null, Vec::new()),
    };
    match &mut reply {
        Reply::Map(fields) => fields.extend(types_field(found)),
        Reply::Error(why) if found.kinds_present > 1 => {
            let types: Vec<&str> = found.kinds().map(type_name).collect();
            *why += &format!(": it was written as {} concurrently", types.join(" and "));
        }
        _ => {}
    }
    reply
}

fn sibling_fields(context: Reply, siblings: Vec<Reply>) -> [(Reply, Reply); 2] {
    [(Reply::bulk("context"), context), (Reply::bulk("siblings"), Reply::Array(siblings))]
}

fn answer(context: Reply, siblings: Vec<Reply>) -> Reply {
    Reply::map(sibling_fields(context, siblings))
}

fn siblings(live: &replica::Cell, cell: &CellId, writers: &Writers, node: &Host) -> Vec<Reply> {
    let view = node.view();
    let describe = |value: Reply, dot: &replica::Dot, writer: Writer| {
        named([
            ("value", value),
            ("dot", Reply::bulk(dot_name(dot, &view))),
            ("node", Reply::bulk(writer.node)),
            ("at", Reply::Integer(writer.at_ms)),
        ])
    };
    if cell.kind == CellKind::Member {
        let adds = live.iter().filter(|(_, entry)| entry.content == crdt::Content::Member);
        return adds
            .map(|(dot, entry)| describe(Reply::copied(&cell.name), dot, Writer::of(dot, entry, writers)))
            .collect();
    }
    let found = reading::siblings(live).into_iter();
    found
        .map(|sibling| {
            let writer = Writer::of_sibling(&sibling, live, writers);
            describe(Reply::bulk(sibling.value.into_owned()), sibling.dot, writer)
        })
        .collect()
}

fn set(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let session = match via {
        Via::Session(session) => session,
        Via::Call(call) => return call.run(node, &|keys| set_on_coordinator(arguments, keys, node)),
    };
    match DotSet::parse(arguments, session.database, node) {
        // The value and its TTL must be one batch on the coordinator.
        Ok(DotSet { expires: Some(_), .. }) => call(arguments, session, node),
        // A conditional write may have to read from other owners first.
        Ok(DotSet { write: Write::PutIfCurrent(..), .. } | DotSet { if_present: true, .. }) => {
            call(arguments, session, node)
        }
        Ok(DotSet { cell, write, .. }) => write_cell(arguments.get(1), cell, write, session, node),
        Err(refused) => refused.into(),
    }
}

/// The write that a `DOT.SET` asks for.
struct DotSet {
    cell: CellId,
    write: Write,
    expires: Option<(ExpiryUnit, usize)>,
    /// `XX`: write only if the cell has a value.
    if_present: bool,
}

impl DotSet {
    fn parse(arguments: &Arguments<'_>, database: Namespace, node: &Host) -> Result<Self, Reply> {
        check_value(node, arguments.get(3))?;
        let Options { cell, also, if_current, if_present, ttl } = options(arguments, 4, node)?;
        if cell.kind == CellKind::Member {
            return Err(Reply::error("ERR a member has no value: SADD adds it, DOT.DEL with MEMBER removes it"));
        }
        let expires = match ttl {
            Some(TtlOption::Expire(unit, at)) => Some((unit, at)),
            Some(TtlOption::Keep) | None => None,
        };
        if expires.is_some() && cell.kind == CellKind::Field {
            return Err(Reply::error("ERR a field cannot have a TTL: use EXPIRE on its hash"));
        }
        let observed = Box::new(unseal(arguments, database, &cell, node)?);
        let values: Vec<ByteString> = std::iter::once(ByteString::from(arguments.get(3))).chain(also).collect();
        // Each value keeps a copy of the context until every owner has it.
        if values.len().saturating_mul(observed.context.stretches().count()) > MAX_INTERVALS {
            return Err(Reply::error("ERR too many values for a context of this size: write a single value first"));
        }
        let write = match if_current {
            true => Write::PutIfCurrent(cell.clone(), values, observed),
            false => Write::PutObserved(cell.clone(), values, observed),
        };
        Ok(Self { cell, write, expires, if_present })
    }
}

fn set_on_coordinator(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let DotSet { cell, write, expires, if_present } =
        DotSet::parse(arguments, keys.namespace().unwrap_or_default(), node)?;
    let expiry_ms = expires.map(|(unit, at)| unit.parse(arguments, at, keys.now_ms(), "dot.set")).transpose()?;
    if if_present && of_kind(keys, key, cell.kind, &Read::Cells(vec![cell.clone()]))?.of(cell.kind).next().is_none() {
        return Ok(Reply::Null);
    }
    let written = keys.write(key, &write)?;
    if let Some(expiry_ms) = expiry_ms {
        expire_written(key, &written, expiry_ms, keys)?;
        keys.note(key, "expire");
    }
    Ok(Reply::Array(vec![seal(&written.own, (key, &cell), keys, node), Reply::Integer(written.siblings as i64)]))
}

fn seal(observed: &Observed, (key, cell): (&[u8], &CellId), keys: &Keys<'_, '_>, node: &Host) -> Reply {
    crate::conflicts::state(node).seals.seal(
        observed,
        &node.slots.token_name(keys.namespace().unwrap_or_default(), key),
        cell,
    )
}

/// Unseals the context that follows a command's key.
fn unseal(arguments: &Arguments<'_>, database: Namespace, cell: &CellId, node: &Host) -> Result<Observed, Reply> {
    crate::conflicts::state(node)
        .seals
        .unseal(arguments.get(2), &node.slots.token_name(database, arguments.get(1)), cell)
        .map_err(|it| match it {
            Reply::Error(why) if node.slots.version() > 0 => {
                Reply::error(why + "; a key that has moved to another slot must be read again")
            }
            other => other,
        })
}

/// Gives a TTL to the values of a string that a write has made. Other siblings keep theirs.
fn expire_written(
    key: &[u8],
    written: &replica::Written,
    at_ms: u64,
    keys: &mut Keys<'_, '_>,
) -> Result<(), replica::Failure> {
    let found = keys.read(key, &Read::Cells(vec![CellId::value()]))?;
    let siblings = found.cell(&CellId::value()).into_iter().flat_map(|cell| cell.live.dots().copied());
    keys.expire_only(key, &siblings.filter(|dot| written.own.context.contains(dot)).collect::<Vec<_>>(), at_ms)
}

fn types(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read(via, node, arguments.get(1), Read::Summary, |found| {
        Reply::Array(found.kinds().map(|kind| Reply::copied(type_name(kind).as_bytes())).collect())
    })
}

fn del(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let cell = options(arguments, 3, node).and_then(Options::only_cell);
    match cell.and_then(|cell| unseal_member(arguments, session.database, cell, node)) {
        Ok((cell, observed)) => {
            let write = Write::RemoveObserved(cell.clone(), Box::new(observed));
            write_cell(arguments.get(1), cell, write, session, node)
        }
        Err(refused) => refused.into(),
    }
}

/// Unseals a client's context. For a member, the seal tells whether it belongs to a set or a sorted set.
fn unseal_member(
    arguments: &Arguments<'_>,
    database: Namespace,
    cell: CellId,
    node: &Host,
) -> Result<(CellId, Observed), Reply> {
    let unseal = |cell: CellId| unseal(arguments, database, &cell, node).map(|observed| (cell, observed));
    let scored = (cell.kind == CellKind::Member).then(|| CellId::score(cell.name.as_slice()));
    unseal(cell).or_else(|refused| scored.and_then(|cell| unseal(cell).ok()).ok_or(refused))
}

/// Writes a cell. The returned context covers only this write, never siblings that the client has not read.
fn write_cell(key: &[u8], cell: CellId, write: Write, session: &Session, node: &Host) -> Step {
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    let (owned, database) = (key.to_vec(), session.database);
    let last = session.last_write.clone();
    Step::ask_one(request(session, node, key, Operation::Write(write)), move |answer, node| match answer {
        Answer::Written(written) => {
            last.note([(owned.clone(), written.own.context.clone())]);
            let context =
                crate::conflicts::state(node).seals.seal(&written.own, &node.slots.token_name(database, &owned), &cell);
            Reply::Array(vec![context, Reply::Integer(written.siblings as i64)]).into()
        }
        other => refusal(&other, node).into(),
    })
}

fn conflicts(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    scan_keys(arguments, KeyFilter::Conflicts, session, node)
}

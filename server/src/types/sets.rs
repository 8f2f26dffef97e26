//! Set commands. Each member is a cell, and an add wins over a concurrent removal.

pub(super) mod in_call;

use std::collections::BTreeSet;
use std::sync::Arc;

use crdt::reading;
use replica::{ByteString, CellId, CellKind, CellState, Found, Keys, Read, Write};

use crate::access::Access;
use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::group::dump::Contents;
use crate::pipeline::limits::{check_name, check_value, checked_members};
use crate::pipeline::requests::{Indexes, Listing, RequestOptions, read_kind, read_slice, read_value, write};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::route::{Rounds, Route};
use crate::pipeline::spec::{
    ALL_KEYS, COUNTED, Command, KeyList, ONE_KEY, READ, READ_FAST, REMOVE_FAST, TWO_KEYS, WRITE_FAST, on_coordinator,
    on_keys, read_on_coordinator, storing,
};
use crate::pipeline::step::Step;
use crate::pipeline::values::{of_kind, size};
use crate::pipeline::via::Via;
use crate::types::operands::{self, members_of};
use crate::types::scan::{Collection, fetch_cursor, scan};

const GROUP: &str = "set";

pub(crate) static COMMANDS: &[Command] = &[
    on_keys("SADD", -3, WRITE_FAST, ONE_KEY, GROUP, "Adds members to a set.", sadd)
        .takes("key member ..")
        .with(Flags::IDEMPOTENT)
        .with(Flags::BLIND_WRITE)
        .notifies(Events::IfPositive("sadd")),
    on_keys("SREM", -3, REMOVE_FAST, ONE_KEY, GROUP, "Removes members; a concurrent add survives.", srem)
        .takes("key member ..")
        .with(Flags::IDEMPOTENT)
        .notifies(Events::IfPositive("srem")),
    on_keys("SMEMBERS", 2, READ, ONE_KEY, GROUP, "Returns all members.", smembers).takes("key"),
    on_keys("SISMEMBER", 3, READ_FAST, ONE_KEY, GROUP, "Returns whether a value is a member.", sismember)
        .takes("key member")
        .access(KeyAccess::All(Access::NONE)),
    on_keys("SMISMEMBER", -3, READ_FAST, ONE_KEY, GROUP, "Returns whether each value is a member.", smismember)
        .takes("key member .."),
    on_keys("SCARD", 2, READ_FAST, ONE_KEY, GROUP, "Returns the number of members.", scard)
        .takes("key")
        .access(KeyAccess::All(Access::NONE)),
    on_coordinator("SPOP", -2, REMOVE_FAST, ONE_KEY, GROUP, "Pops random members.", spop)
        .takes("key [count]")
        .kind(Kind::Decides)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::IfWritten("spop")),
    read_on_coordinator("SRANDMEMBER", -2, READ, ONE_KEY, GROUP, "Returns random members.", srandmember)
        .takes("key [count]"),
    on_coordinator("SMOVE", 4, REMOVE_FAST, TWO_KEYS, GROUP, "Moves a member between two sets.", smove)
        .takes("source destination member")
        .kind(Kind::Decides)
        .access(KeyAccess::FirstAndRest(Access::BOTH, Access::WRITE))
        .notifies(Events::Custom(events::smove)),
    on_keys("SSCAN", -3, READ, ONE_KEY, GROUP, "Returns a page of members.", sscan)
        .takes("key cursor [MATCH pattern] [COUNT count]")
        .fetches(fetch_cursor)
        .route(Route::SCAN),
    on_keys("SINTER", -2, READ, ALL_KEYS, GROUP, "Returns the intersection of sets.", sinter)
        .takes("key ..")
        .route(Route::VALUES.rounds(Rounds::SizesFirst)),
    on_keys("SUNION", -2, READ, ALL_KEYS, GROUP, "Returns the union of sets.", sunion).takes("key .."),
    on_keys("SDIFF", -2, READ, ALL_KEYS, GROUP, "Returns the members that only the first set has.", sdiff)
        .takes("key ..")
        .route(Route::VALUES.rounds(Rounds::SizesFirst)),
    on_keys("SINTERCARD", -3, READ, COUNTED, GROUP, "Returns the size of an intersection of sets.", sintercard)
        .takes("numkeys key .. [LIMIT count]")
        .route(Route::VALUES.rounds(Rounds::SizesFirst)),
    storing("SINTERSTORE", -3, ALL_KEYS, GROUP, "Stores the intersection of sets.", sinterstore)
        .takes("destination key .."),
    storing("SUNIONSTORE", -3, ALL_KEYS, GROUP, "Stores the union of sets.", sunionstore).takes("destination key .."),
    storing("SDIFFSTORE", -3, ALL_KEYS, GROUP, "Stores the members that only the first set has.", sdiffstore)
        .takes("destination key .."),
];

/// Replies with the number of cells that a write has added or removed.
pub(crate) fn changed(applied: replica::Applied) -> Reply {
    Reply::Integer(applied.changed as i64)
}

fn sadd(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match checked_members(arguments, 2, node) {
        Ok(members) => write(via, node, arguments.get(1), Write::Add(members), changed),
        Err(refused) => refused.into(),
    }
}

fn srem(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    remove_members(arguments, via, node, CellKind::Member)
}

/// Executes `name key member ..`, which removes cells of this kind.
pub(super) fn remove_members(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>, kind: CellKind) -> Step {
    match checked_members(arguments, 2, node) {
        Ok(members) => write(via, node, arguments.get(1), Write::Remove(kind, members), changed),
        Err(refused) => refused.into(),
    }
}

fn smembers(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_slice(via, node, arguments.get(1), CellKind::Member, Indexes::ALL, Listing::Members)
}

fn is_member(cell: Option<&CellState>) -> Reply {
    Reply::Integer(cell.is_some_and(|state| reading::is_present(&state.live)).into())
}

fn sismember(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    if let Err(refused) = check_value(node, arguments.get(2)) {
        return refused.into();
    }
    read_value(via, node, arguments.get(1), CellKind::Member, arguments.get(2), |value| {
        Reply::Integer(value.is_some().into())
    })
}

fn smismember(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_members(arguments, via, node, CellKind::Member, |members, found| {
        let cells = found.by_id();
        Reply::Array(members.iter().map(|member| is_member(cells.get(member).copied())).collect())
    })
}

/// Executes `name key member ..`, which reads cells of this kind, each once. `reply` gets them as they were named.
pub(super) fn read_members(
    arguments: &Arguments<'_>,
    via: Via<'_>,
    node: &Host,
    kind: CellKind,
    reply: impl FnOnce(&[CellId], &Found) -> Reply + Send + 'static,
) -> Step {
    let members: Vec<CellId> = match checked_members(arguments, 2, node) {
        Ok(names) => names.into_iter().map(|ByteString(name)| CellId { kind, name }).collect(),
        Err(refused) => return refused.into(),
    };
    let mut distinct = members.clone();
    distinct.sort_unstable();
    distinct.dedup();
    read_kind(via, node, arguments.get(1), Read::Cells(distinct), kind, move |found| reply(&members, &found))
}

fn scard(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_kind(via, node, arguments.get(1), Read::Summary, CellKind::Member, |found| {
        Reply::Integer(found.counts.of(CellKind::Member) as i64)
    })
}

fn spop(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let draws = match arguments.len() {
        2 => Draws::One,
        3 => Draws::Distinct(arguments.non_negative(2, "ERR value is out of range, must be positive")?),
        _ => return Err(Reply::syntax_error().into()),
    };
    // Seed from the batch, so that the choice is deterministic.
    let mut rng = fastrand::Rng::with_seed(keys.next_dot().counter ^ keys.now_ms().rotate_left(32));
    let found = draw_random(keys, key, CellKind::Member, draws, &mut rng)?;
    let mut found: Vec<Vec<u8>> = found.into_iter().map(|(member, _)| member).collect();
    if !found.is_empty() {
        let names = found.iter().cloned().map(ByteString).collect();
        keys.apply(key, &Write::Remove(CellKind::Member, names))?;
    }
    Ok(if draws == Draws::One { found.pop().into() } else { Reply::set(found) })
}

fn srandmember(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    if arguments.len() > 3 {
        return Err(Reply::syntax_error().into());
    }
    let draws = parse_draws(arguments)?;
    let chosen = draw_random(keys, arguments.get(1), CellKind::Member, draws, &mut fastrand::Rng::new())?;
    let mut chosen = chosen.into_iter().map(|(member, _)| member);
    Ok(if draws == Draws::One { chosen.next().into() } else { Reply::array(chosen) })
}

/// The maximum number of random draws with repetition.
const MAX_DRAWS: u64 = 1 << 20;

/// The random sample that a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Draws {
    /// One element.
    One,
    /// Up to this many distinct elements.
    Distinct(u64),
    /// This many elements, with repetition.
    Repeated(u64),
}

/// Parses the count of a random sample. A negative count allows repetition.
pub(crate) fn parse_draws(arguments: &Arguments<'_>) -> Result<Draws, Reply> {
    match (arguments.len(), parse_integer(arguments.get(2))) {
        (2, _) => Ok(Draws::One),
        (_, Some(count)) if count < 0 && count.unsigned_abs() > MAX_DRAWS => {
            Err(Reply::error("ERR value is out of range"))
        }
        (_, Some(count)) if count < 0 => Ok(Draws::Repeated(count.unsigned_abs())),
        (_, Some(count)) => Ok(Draws::Distinct(count.unsigned_abs())),
        (_, None) => Err(Reply::not_an_integer()),
    }
}

/// Draws random cells of one kind, with their scores.
pub(crate) fn draw_random(
    keys: &Keys<'_, '_>,
    key: &[u8],
    kind: CellKind,
    draws: Draws,
    rng: &mut fastrand::Rng,
) -> Result<Vec<(Vec<u8>, f64)>, Refused> {
    let exists = size(keys, key, kind)? > 0;
    let len = if exists { keys.places(key, kind)? } else { 0 };
    if len == 0 {
        return Ok(Vec::new());
    }
    let indexes = match draws {
        Draws::One => vec![rng.u64(..len)],
        Draws::Repeated(count) => (0..count).map(|_| rng.u64(..len)).collect(),
        Draws::Distinct(count) => distinct(count, len, rng),
    };
    Ok(keys.at_each(key, kind, &indexes, usize::MAX)?)
}

/// Draws up to `count` distinct indexes below `len`.
fn distinct(count: u64, len: u64, rng: &mut fastrand::Rng) -> Vec<u64> {
    // For more than half of them, shuffling is faster than rejection sampling.
    if count > len / 2 {
        let mut indexes: Vec<u64> = (0..len).collect();
        rng.shuffle(&mut indexes);
        indexes.truncate(usize::try_from(count).unwrap_or(usize::MAX));
        return indexes;
    }
    let mut taken = BTreeSet::new();
    let mut indexes = Vec::new();
    while (indexes.len() as u64) < count {
        let index = rng.u64(..len);
        if taken.insert(index) {
            indexes.push(index);
        }
    }
    indexes
}

fn smove(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let (from, to, member) = (arguments.get(1), arguments.get(2), arguments.get(3));
    check_value(node, member)?;
    let cell = Read::Cells(vec![CellId::member(member)]);
    let found = of_kind(keys, from, CellKind::Member, &cell)?;
    if found.kind.is_none() {
        return Ok(Reply::Integer(0));
    }
    of_kind(keys, to, CellKind::Member, &Read::Summary)?;
    if found.of(CellKind::Member).next().is_none() {
        return Ok(Reply::Integer(0));
    }
    if from != to {
        keys.apply(from, &Write::Remove(CellKind::Member, vec![member.into()]))?;
        keys.apply(to, &Write::Add(vec![member.into()]))?;
    }
    Ok(Reply::Integer(1))
}

fn sscan(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    scan(arguments, via, node, Collection::Set)
}

/// An operation that combines sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SetOp {
    Intersection,
    Union,
    Difference,
}

impl SetOp {
    /// Returns the members of the result in name order.
    fn apply(self, sets: &[Found]) -> Vec<&[u8]> {
        let mut result: Vec<&[u8]> = sets.iter().take(1).flat_map(members_of).collect();
        if self == SetOp::Union {
            result.extend(sets.iter().skip(1).flat_map(members_of));
            result.sort();
            result.dedup();
            return result;
        }
        for set in sets.iter().skip(1) {
            let mut members = members_of(set).peekable();
            result.retain(|member| {
                while members.next_if(|other| other < member).is_some() {}
                (members.peek() == Some(member)) == (self == SetOp::Intersection)
            });
        }
        result
    }
}

/// Reads the sets, and continues with their combination.
fn combine(
    sources: &[&[u8]],
    op: SetOp,
    destination: Option<&[u8]>,
    session: &Session,
    node: &Arc<Host>,
    then: impl FnOnce(Vec<&[u8]>, &Host) -> Step + 'static,
) -> Step {
    if let Some(refused) = sources.iter().find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    // Read a repeated key once, except that a set may be subtracted from itself.
    let mut seen = BTreeSet::new();
    let sources = sources.iter().enumerate().filter(|(at, key)| {
        let is_minuend = *at == 0 && op == SetOp::Difference;
        is_minuend || seen.insert(**key)
    });
    let sources: Vec<&[u8]> = sources.map(|(_, key)| *key).collect();
    operands::read(&sources, op, destination, session, node, move |sets, node| {
        if sets.iter().any(|found| found.kind.is_some_and(|kind| kind != CellKind::Member)) {
            return Reply::wrong_type().into();
        }
        then(op.apply(&sets), node)
    })
}

/// Replies to a command that combines sets and stores nothing.
fn read_combined(
    sources: &[&[u8]],
    op: SetOp,
    via: Via<'_>,
    node: &Arc<Host>,
    reply: impl Fn(Vec<&[u8]>) -> Reply + 'static,
) -> Step {
    match via {
        Via::Session(session) => combine(sources, op, None, session, node, move |members, _| reply(members).into()),
        Via::Call(call) => call.run(node, &|keys| in_call::combine(keys, sources, &[CellKind::Member], op, &reply)),
    }
}

fn reply_with(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>, op: SetOp) -> Step {
    let sources: Vec<&[u8]> = arguments.skip(1).collect();
    read_combined(&sources, op, via, node, |members| {
        Listing::Members.reply(members.into_iter().map(Reply::copied).collect())
    })
}

fn sinter(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    reply_with(arguments, via, node, SetOp::Intersection)
}

fn sunion(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    reply_with(arguments, via, node, SetOp::Union)
}

fn sdiff(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    reply_with(arguments, via, node, SetOp::Difference)
}

fn sintercard(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match parse_integer(arguments.get(1)) {
        Some(count) if count > 0 && count as usize > arguments.len() - 2 => {
            return Reply::error("ERR Number of keys can't be greater than number of args").into();
        }
        Some(count) if count > 0 => {}
        _ => return Reply::error("ERR numkeys should be greater than 0").into(),
    }
    let (sources, limit) = match keys_and_limit(arguments) {
        Ok(parsed) => parsed,
        Err(refused) => return refused.into(),
    };
    read_combined(&sources, SetOp::Intersection, via, node, move |all| Reply::count(all.len().min(limit)))
}

/// Parses `numkeys key .. [LIMIT n]` into the keys and the maximum to count.
pub(super) fn keys_and_limit<'a>(arguments: &Arguments<'a>) -> Result<(KeyList<'a>, usize), Reply> {
    let keys = COUNTED.of(arguments)?;
    let at = 2 + keys.len();
    match arguments.len() - at {
        0 => Ok((keys, usize::MAX)),
        2 if arguments.is(at, "LIMIT") => match parse_integer(arguments.get(at + 1)) {
            Some(0) => Ok((keys, usize::MAX)),
            Some(limit) if limit > 0 => Ok((keys, limit as usize)),
            _ => Err(Reply::error("ERR LIMIT can't be negative")),
        },
        _ => Err(Reply::syntax_error()),
    }
}

/// Returns whether the arguments end with `option` at position `at`. Anything else there is a syntax error.
pub(super) fn has_last_option(arguments: &Arguments<'_>, at: usize, option: &str) -> Result<bool, Reply> {
    match arguments.len().saturating_sub(at) {
        0 => Ok(false),
        1 if arguments.is(at, option) => Ok(true),
        _ => Err(Reply::syntax_error()),
    }
}

fn store(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>, op: SetOp) -> Step {
    if let Err(refused) = check_name(node, arguments.get(1)) {
        return refused.into();
    }
    let sources: Vec<&[u8]> = arguments.skip(2).collect();
    let to = arguments.get(1).to_vec();
    let options = RequestOptions::of(session);
    let event = match op {
        SetOp::Intersection => "sinterstore",
        SetOp::Union => "sunionstore",
        SetOp::Difference => "sdiffstore",
    };
    combine(&sources, op, Some(arguments.get(1)), session, node, move |members, node| {
        let count = members.len();
        options.store(&to, event, Contents::Set(members.into_iter().map(ByteString::from).collect()), count, node)
    })
}

fn sinterstore(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    store(arguments, session, node, SetOp::Intersection)
}

fn sunionstore(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    store(arguments, session, node, SetOp::Union)
}

fn sdiffstore(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    store(arguments, session, node, SetOp::Difference)
}

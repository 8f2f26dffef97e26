//! String and counter commands. Each key is one cell.

use std::rc::Rc;
use std::sync::Arc;

use crdt::Decimal;
use crdt::rules::number;
use replica::{Answer, ByteString, CellId, CellKind, Keys, Operation, Patch, Read, Write};

use crate::access::Access;
use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::error::{Done, Refused, refusal_of};
use crate::pipeline::limits::{check_name, check_value, check_value_len};
use crate::pipeline::requests::{
    add_integer, ask_each, call, count_read, names_if_missed, notify_misses, read_on_keys, read_value, write,
};
use crate::pipeline::spec::access::{self, KeyAccess};
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::kind::{Kind, Options};
use crate::pipeline::spec::{
    ALL_KEYS, COUNTED_PAIRS, Command, ONE_KEY, OnKeys, PAIRS, READ, READ_FAST, REMOVE_FAST, WRITE, WRITE_FAST,
    on_coordinator, on_keys,
};
use crate::pipeline::step::Step;
use crate::pipeline::values::{exists, string, winner, with_string};
use crate::pipeline::via::Via;
use crate::types::comparisons::{Comparison, delex, digest_of};
use crate::types::expiry::{ExpiryUnit, expiry_of, put_expiry, remove_expiry};

const GROUP: &str = "string";

/// Builds the row of a command that adds an integer to a key.
const fn counting(name: &'static str, arity: i64, summary: &'static str, run: OnKeys) -> Command {
    on_keys(name, arity, WRITE_FAST, ONE_KEY, GROUP, summary, run)
        .with(Flags::BLIND_WRITE)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::Always("incrby"))
}

pub(crate) static COMMANDS: &[Command] = &[
    on_keys(
        "GET",
        2,
        READ_FAST,
        ONE_KEY,
        GROUP,
        "Returns a string's value; among siblings, every node picks the same one.",
        get,
    ).takes("key"),
    on_keys("SET", -3, WRITE, ONE_KEY, GROUP, "Sets a value, replacing the coordinator's siblings.", set).takes("key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL]")
        .kind(Kind::DecidesWith(&["NX", "XX", "IFEQ", "IFNE", "IFDEQ", "IFDNE", "GET"], Options::From(3)))
        .with(Flags::IDEMPOTENT)
        .with(Flags::BLIND_WRITE)
        .access(KeyAccess::ByArguments(access::of_set))
        .notifies(Events::Custom(events::set)),
    on_coordinator("SETNX", 3, WRITE_FAST, ONE_KEY, GROUP, "Sets a key that does not exist.", setnx).takes("key value")
        .kind(Kind::Decides)
        .notifies(Events::IfWritten("set")),
    on_coordinator("SETEX", 4, WRITE, ONE_KEY, GROUP, "Sets a value with a TTL in seconds.", setex).takes("key seconds value")
        .with(Flags::IDEMPOTENT)
        .with(Flags::BLIND_WRITE)
        .notifies(Events::Custom(events::setex)),
    on_coordinator("PSETEX", 4, WRITE, ONE_KEY, GROUP, "Sets a value with a TTL in milliseconds.", psetex).takes("key ms value")
        .with(Flags::IDEMPOTENT)
        .with(Flags::BLIND_WRITE)
        .notifies(Events::Custom(events::setex)),
    on_coordinator("GETSET", 3, WRITE_FAST, ONE_KEY, GROUP, "Sets a value and returns the old one.", getset).takes("key value")
        .kind(Kind::Decides)
        .with(Flags::READS_STRING)
        .with(Flags::NOTIFIES_MISS)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::IfWritten("set")),
    on_coordinator("GETDEL", 2, REMOVE_FAST, ONE_KEY, GROUP, "Returns a value and removes the key.", getdel).takes("key")
        .kind(Kind::Decides)
        .with(Flags::READS_STRING)
        .with(Flags::NOTIFIES_MISS)
        .access(KeyAccess::All(Access::BOTH)),
    on_coordinator("GETEX", -2, REMOVE_FAST, ONE_KEY, GROUP, "Returns a value and changes its TTL.", getex).takes("key [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | PERSIST]")
        .with(Flags::READS_STRING)
        .with(Flags::NOTIFIES_MISS)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::Custom(events::getex)),
    on_keys(
        "MGET",
        -2,
        READ_FAST,
        ALL_KEYS,
        GROUP,
        "Returns the values of several keys; in a cluster, not a snapshot across slots.",
        mget,
    ).takes("key .."),
    on_keys("MSET", -3, WRITE, PAIRS, GROUP, "Sets several keys; in a cluster, not atomic across slots.", mset).takes("(key value) ..")
        .with(Flags::IDEMPOTENT)
        .with(Flags::BLIND_WRITE)
        .notifies(Events::Custom(events::mset)),
    on_coordinator("MSETNX", -3, WRITE, PAIRS, GROUP, "Sets several keys if none of them exists.", msetnx).takes("(key value) ..")
        .kind(Kind::Decides)
        .notifies(Events::Custom(events::mset)),
    on_coordinator(
        "MSETEX",
        -4,
        WRITE,
        COUNTED_PAIRS,
        GROUP,
        "Sets several keys with one TTL; NX or XX applies to all.",
        msetex,
    ).takes("numkeys (key value) .. [NX | XX] [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL]")
        .kind(Kind::DecidesWith(&["NX", "XX"], Options::AfterPairs))
    .notifies(Events::Custom(events::msetex)),
    on_coordinator(
        "DELIFEQ",
        3,
        REMOVE_FAST,
        ONE_KEY,
        GROUP,
        "Removes a key if the coordinator's value is this one.",
        delifeq,
    ).takes("key value")
        .kind(Kind::Decides)
    .with(Flags::READS_STRING)
    .access(KeyAccess::All(Access::BOTH)),
    on_coordinator(
        "DELEX",
        -2,
        REMOVE_FAST,
        ONE_KEY,
        GROUP,
        "Removes a key, if its value meets IFEQ, IFNE, IFDEQ or IFDNE.",
        delex,
    ).takes("key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]")
        .kind(Kind::DecidesWith(&["IFEQ", "IFNE", "IFDEQ", "IFDNE"], Options::From(2)))
    .with(Flags::READS_STRING)
    .access(KeyAccess::All(Access::BOTH)),
    on_keys("DIGEST", 2, READ_FAST, ONE_KEY, GROUP, "Returns the XXH3 digest of a value.", digest).takes("key"),
    on_keys("STRLEN", 2, READ_FAST, ONE_KEY, GROUP, "Returns the length of a value.", strlen).takes("key")
        .access(KeyAccess::All(Access::NONE)),
    on_coordinator("APPEND", 3, WRITE_FAST, ONE_KEY, GROUP, "Appends to the coordinator's value.", append).takes("key value")
        .with(Flags::READS_STRING)
        .notifies(Events::Always("append")),
    on_keys("GETRANGE", 4, READ, ONE_KEY, GROUP, "Returns a substring of a value.", getrange).takes("key start end"),
    on_keys("SUBSTR", 4, READ, ONE_KEY, GROUP, "Returns a substring, like GETRANGE.", getrange).takes("key start end"),
    on_coordinator("SETRANGE", 4, WRITE, ONE_KEY, GROUP, "Overwrites part of the coordinator's value.", setrange).takes("key offset value")
        .with(Flags::READS_STRING)
        .notifies(Events::IfWritten("setrange")),
    counting("INCR", 2, "Adds 1; concurrent increments add up.", incr).takes("key"),
    counting("DECR", 2, "Subtracts 1; concurrent increments add up.", decr).takes("key"),
    counting("INCRBY", 3, "Adds a number; concurrent increments add up.", incrby).takes("key amount"),
    counting("DECRBY", 3, "Subtracts a number; concurrent increments add up.", decrby).takes("key amount"),
    on_coordinator(
        "INCRBYFLOAT",
        3,
        WRITE_FAST,
        ONE_KEY,
        GROUP,
        "Adds a float; concurrent increments add up.",
        incrbyfloat,
    ).takes("key amount")
    .with(Flags::BLIND_WRITE)
    .access(KeyAccess::All(Access::BOTH))
    .notifies(Events::Always("incrbyfloat")),
];

/// Reads the value of the first key, and builds the reply from it.
fn with_value(
    arguments: &Arguments<'_>,
    via: Via<'_>,
    node: &Host,
    reply: impl FnOnce(Option<Vec<u8>>) -> Reply + Send + 'static,
) -> Step {
    read_value(via, node, arguments.get(1), CellKind::Value, b"", reply)
}

/// As [`with_value`], for a reply about a part of the value. The command goes to the value, rather than the value to the command.
pub(super) fn with_part(
    arguments: &Arguments<'_>,
    via: Via<'_>,
    node: &Arc<Host>,
    reply: impl Fn(Option<&[u8]>) -> Reply,
) -> Step {
    read_on_keys(arguments.get(1), arguments, via, node, &|keys| with_string(keys, arguments.get(1), &reply))
}

fn get(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    with_value(arguments, via, node, Reply::from)
}

fn digest(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    with_value(arguments, via, node, |value| value.map_or(Reply::Null, |value| Reply::bulk(digest_of(&value))))
}

fn strlen(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    with_part(arguments, via, node, |value| Reply::count(value.map_or(0, <[u8]>::len)))
}

/// Sends a plain `SET` as one write. With options, it is forwarded to the coordinator.
fn set(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let session = match via {
        Via::Session(session) => session,
        Via::Call(call) => return call.run(node, &|keys| set_on_coordinator(arguments, keys, node)),
    };
    if arguments.len() > 3 {
        // A syntax error needs no coordinator.
        if !node.is_standalone()
            && let Err(refused) = SetOptions::parse(arguments, 3)
        {
            return refused.into();
        }
        return call(arguments, session, node);
    }
    if let Err(refused) = check_value(node, arguments.get(2)) {
        return refused.into();
    }
    write(Via::Session(session), node, arguments.get(1), Write::Set(arguments.get(2).to_vec()), |_| Reply::ok())
}

/// The options of SET.
#[derive(Default)]
struct SetOptions {
    absent_only: bool,
    present_only: bool,
    returns_old: bool,
    keeps_ttl: bool,
    comparison: Option<Comparison>,
    /// The kind of expiry time, and the position of its argument.
    expiry_arg: Option<(ExpiryUnit, usize)>,
}

impl SetOptions {
    fn parse(arguments: &Arguments<'_>, mut at: usize) -> Result<Self, Reply> {
        let mut options = Self::default();
        while at < arguments.len() {
            let word = arguments.short_keyword(at);
            let is_conditional = options.absent_only || options.present_only || options.comparison.is_some();
            match word.as_str() {
                "NX" if !options.present_only && options.comparison.is_none() => options.absent_only = true,
                "XX" if !options.absent_only && options.comparison.is_none() => options.present_only = true,
                "IFEQ" | "IFNE" | "IFDEQ" | "IFDNE" if !is_conditional => {
                    options.comparison = Some(Comparison::at(arguments, at).ok_or_else(Reply::syntax_error)?);
                    at += 1;
                }
                "GET" => options.returns_old = true,
                "KEEPTTL" if options.expiry_arg.is_none() => options.keeps_ttl = true,
                _ => {
                    let unit = ExpiryUnit::from_option(word.as_str()).filter(|_| options.expiry_arg.is_none());
                    let unit = unit.filter(|_| !options.keeps_ttl && at + 1 < arguments.len());
                    options.expiry_arg = Some((unit.ok_or_else(Reply::syntax_error)?, at + 1));
                    at += 1;
                }
            }
            at += 1;
        }
        Ok(options)
    }

    fn expiry_ms(&self, arguments: &Arguments<'_>, now_ms: u64, command: &str) -> Result<Option<u64>, Refused> {
        self.expiry_arg.map(|(unit, at)| unit.parse(arguments, at, now_ms, command)).transpose()
    }

    /// Returns whether `NX` or `XX` rules out a write to this key.
    fn refuses(&self, keys: &Keys<'_, '_>, key: &[u8]) -> Result<bool, Refused> {
        Ok((self.absent_only || self.present_only) && exists(keys, key)? == self.absent_only)
    }

    fn set(&self, keys: &mut Keys<'_, '_>, key: &[u8], value: &[u8], expiry_ms: Option<u64>) -> Result<(), Refused> {
        if self.keeps_ttl {
            let kept_ms = expiry_of(keys, key)?;
            return Ok(keys.keeping_ttl(|keys| keys.set(key, value, kept_ms))?);
        }
        match expiry_ms {
            Some(at_ms) if at_ms <= keys.now_ms() => Ok(keys.apply(key, &Write::RemoveKey).map(drop)?),
            expiry_ms => Ok(keys.set(key, value, expiry_ms)?),
        }
    }
}

/// Executes a `SET` on the coordinator.
pub(crate) fn set_on_coordinator(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let (key, value) = (arguments.get(1), arguments.get(2));
    let options = SetOptions::parse(arguments, 3)?;
    let expiry_ms = options.expiry_ms(arguments, keys.now_ms(), "set")?;
    let before = if options.returns_old { string(keys, key)? } else { None };
    let is_refused = match options.comparison {
        Some(comparison) => !with_string(keys, key, |value| comparison.holds(value, arguments))??,
        None => options.refuses(keys, key)?,
    };
    if !is_refused {
        options.set(keys, key, value, expiry_ms)?;
    }
    Ok(match (options.returns_old, is_refused) {
        (true, _) => before.into(),
        (false, true) => Reply::Null,
        (false, false) => Reply::ok(),
    })
}

fn msetex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let key_names = COUNTED_PAIRS.of(arguments)?;
    let options = SetOptions::parse(arguments, 2 + 2 * key_names.len())?;
    if options.returns_old || options.comparison.is_some() {
        return Err(Reply::syntax_error().into());
    }
    let expiry_ms = options.expiry_ms(arguments, keys.now_ms(), "msetex")?;
    for key in &key_names {
        if options.refuses(keys, key)? {
            return Ok(Reply::Integer(0));
        }
    }
    for (key, value) in key_names.into_iter().zip(arguments.skip(3).step_by(2)) {
        options.set(keys, key, value, expiry_ms)?;
    }
    Ok(Reply::Integer(1))
}

fn delifeq(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let is_equal = with_string(keys, arguments.get(1), |value| value == Some(arguments.get(2)))?;
    if is_equal {
        keys.apply(arguments.get(1), &Write::RemoveKey)?;
    }
    Ok(Reply::Integer(is_equal.into()))
}

fn setnx(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    if exists(keys, arguments.get(1))? {
        return Ok(Reply::Integer(0));
    }
    keys.set(arguments.get(1), arguments.get(2), None)?;
    Ok(Reply::Integer(1))
}

fn setex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    set_with_ttl(arguments, keys, ExpiryUnit::Seconds, "setex")
}

fn psetex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    set_with_ttl(arguments, keys, ExpiryUnit::Millis, "psetex")
}

fn set_with_ttl(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, unit: ExpiryUnit, command: &str) -> Done {
    let expiry_ms = unit.parse(arguments, 2, keys.now_ms(), command)?;
    keys.set(arguments.get(1), arguments.get(3), Some(expiry_ms))?;
    Ok(Reply::ok())
}

fn getset(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let before = string(keys, arguments.get(1))?;
    keys.set(arguments.get(1), arguments.get(2), None)?;
    Ok(before.into())
}

fn getdel(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let before = string(keys, arguments.get(1))?;
    // An undo of an earlier deletion must know of this one.
    if before.is_some() || node.buckets.history_rules.keeps_writes_of(arguments.get(1)) {
        keys.apply(arguments.get(1), &Write::RemoveKey)?;
    }
    Ok(before.into())
}

fn getex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let word = arguments.keyword(2);
    let expiry = match (word.as_str(), arguments.len()) {
        ("", 2) => None,
        ("PERSIST", 3) => Some(None),
        (_, 4) => {
            let unit = ExpiryUnit::from_option(&word).ok_or_else(Reply::syntax_error)?;
            Some(Some(unit.parse(arguments, 3, keys.now_ms(), "getex")?))
        }
        _ => return Err(Reply::syntax_error().into()),
    };
    let value = string(keys, key)?;
    match expiry.filter(|_| value.is_some()) {
        Some(Some(at_ms)) if at_ms <= keys.now_ms() => drop(keys.apply(key, &Write::RemoveKey)?),
        Some(Some(at_ms)) => put_expiry(keys, key, at_ms)?,
        Some(None) => drop(remove_expiry(keys, key, node)?),
        None => {}
    }
    Ok(value.into())
}

fn mget(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    if let Err(refused) = arguments.skip(1).try_for_each(|key| check_name(node, key)) {
        return refused.into();
    }
    if let Via::Call(call) = via {
        let mut values = Vec::with_capacity(arguments.len() - 1);
        for key in arguments.skip(1) {
            match call.value(key, CellKind::Value, b"") {
                Ok((kind, value)) => {
                    count_read(kind.is_some(), call.database(), key, node);
                    values.push(value.into());
                }
                Err(failure) => return refusal_of(&failure, node).into(),
            }
        }
        return Reply::Array(values).into();
    }
    // A key that is named again and again is read once.
    let mut keys = Vec::with_capacity(arguments.len() - 1);
    let mut distinct = foldhash::HashMap::default();
    let index_of = |key| {
        *distinct.entry(key).or_insert_with(|| {
            keys.push(key);
            keys.len() - 1
        })
    };
    let indexes: Rc<[usize]> = arguments.skip(1).map(index_of).collect();
    let (names, named) = (names_if_missed(arguments, via.database(), node), Rc::clone(&indexes));
    let count =
        move |answers: &[Answer], node: &Host| notify_misses(&names, named.iter().map(|it| &answers[*it]), node);
    let reads = keys.into_iter().map(|key| (key, Operation::Read(Read::Cells(vec![CellId::value()]))));
    ask_each(via, node, reads, count, move |answers| {
        let value = |answer: Answer| match answer {
            Answer::Found(found) if found.kind == Some(CellKind::Value) => winner(&found, &CellId::value()).into(),
            _ => Reply::Null,
        };
        let values: Vec<Reply> = answers.into_iter().map(value).collect();
        Reply::Array(if values.len() == indexes.len() {
            values
        } else {
            indexes.iter().map(|it| values[*it].clone()).collect()
        })
    })
}

fn mset(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    if arguments.len().is_multiple_of(2) {
        return Reply::wrong_number_of_arguments("mset").into();
    }
    let pairs = || (1..arguments.len()).step_by(2).map(|at| (arguments.get(at), arguments.get(at + 1)));
    if let Err(refused) =
        pairs().try_for_each(|(key, value)| check_name(node, key).and_then(|()| check_value(node, value)))
    {
        return refused.into();
    }
    let mut writes = pairs().map(|(key, value)| (key, Write::Set(value.to_vec())));
    let Via::Call(keys) = via else {
        return ask_each(
            via,
            node,
            writes.map(|(key, write)| (key, Operation::Write(write))),
            |_, _| {},
            |_| Reply::ok(),
        );
    };
    let failure = writes.find_map(|(key, write)| keys.apply(key, &write).err());
    failure.map_or_else(Reply::ok, |failure| refusal_of(&failure, node)).into()
}

fn msetnx(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    if arguments.len().is_multiple_of(2) {
        return Err(Reply::wrong_number_of_arguments("msetnx").into());
    }
    for at in (1..arguments.len()).step_by(2) {
        if exists(keys, arguments.get(at))? {
            return Ok(Reply::Integer(0));
        }
    }
    for at in (1..arguments.len()).step_by(2) {
        keys.set(arguments.get(at), arguments.get(at + 1), None)?;
    }
    Ok(Reply::Integer(1))
}

/// Changes the winner of a string. Other siblings stay, and so does the TTL.
pub(crate) fn patch(keys: &mut Keys<'_, '_>, key: &[u8], patch: Patch, node: &Host) -> Result<(), Refused> {
    check_value_len(node, patch.end())?;
    Ok(keys.patch(key, patch)?)
}

fn length(keys: &Keys<'_, '_>, key: &[u8]) -> Result<usize, Refused> {
    with_string(keys, key, |value| value.map_or(0, <[u8]>::len))
}

fn append(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let (key, added) = (arguments.get(1), arguments.get(2));
    let len = length(keys, key)?;
    patch(keys, key, Patch::at(len, added), node)?;
    Ok(Reply::count(len + added.len()))
}

fn getrange(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let (Some(from), Some(to)) = (parse_integer(arguments.get(2)), parse_integer(arguments.get(3))) else {
        return Reply::not_an_integer().into();
    };
    with_part(arguments, via, node, move |value| {
        let value = value.unwrap_or_default();
        Reply::copied(&value[range_of(value.len(), from, to)])
    })
}

/// Converts inclusive string offsets into a range. Negative ones count from the end, and are clamped to the start.
pub(crate) fn range_of(len: usize, from: i64, to: i64) -> std::ops::Range<usize> {
    // A reversed negative range is empty, even if clamping would make its ends equal.
    if from < 0 && to < 0 && from > to { 0..0 } else { clamp_range(len, from, to) }
}

/// Like [`range_of`], but for `BITPOS`, which reads the first byte if both offsets lie before the start.
pub(crate) fn clamp_range(len: usize, from: i64, to: i64) -> std::ops::Range<usize> {
    let len = len as i64;
    let absolute = |at: i64| if at < 0 { at.saturating_add(len) } else { at };
    let from = absolute(from).max(0);
    let to = absolute(to).max(0).min(len - 1);
    if len == 0 || from > to { 0..0 } else { from as usize..to as usize + 1 }
}

fn setrange(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let offset = arguments.integer(2)?;
    let offset = usize::try_from(offset).map_err(|_| Reply::error("ERR offset is out of range"))?;
    let (key, bytes) = (arguments.get(1), arguments.get(3));
    let len = length(keys, key)?;
    if bytes.is_empty() {
        return Ok(Reply::count(len));
    }
    let limit = node.config.max_value_bytes.get();
    let end = offset.checked_add(bytes.len()).filter(|end| *end as u64 <= limit);
    let end = end.ok_or_else(|| Reply::error("ERR string exceeds maximum allowed size (max-value-bytes)"))?;
    patch(keys, key, Patch::at(offset, bytes), node)?;
    Ok(Reply::count(len.max(end)))
}

fn incr(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    add(arguments, via, node, Some(1))
}

fn decr(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    add(arguments, via, node, Some(-1))
}

fn incrby(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    add(arguments, via, node, parse_integer(arguments.get(2)))
}

fn decrby(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    match parse_integer(arguments.get(2)) {
        Some(i64::MIN) => Reply::error("ERR decrement would overflow").into(),
        by => add(arguments, via, node, by.map(|by| -by)),
    }
}

fn add(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>, by: Option<i64>) -> Step {
    let Some(by) = by else { return Reply::not_an_integer().into() };

    add_integer(arguments, via, node, CellId::value(), by)
}

fn incrbyfloat(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let (key, by) = (arguments.get(1), arguments.get(2));
    let before = string(keys, key)?;
    Ok(add_float(keys, (key, CellId::value()), before, by, "value is not a valid float")?.into())
}

/// Adds to the number in a cell and gives the sum.
pub(crate) fn add_float(
    keys: &mut Keys<'_, '_>,
    (key, cell): (&[u8], CellId),
    before: Option<Vec<u8>>,
    by: &[u8],
    error_text: &str,
) -> Result<Vec<u8>, Refused> {
    let added = parse_float(by).ok_or_else(Reply::not_a_float)?;
    let before = before.unwrap_or_else(|| b"0".to_vec());
    let current = parse_float(&before).ok_or_else(|| Reply::error(format!("ERR {error_text}")))?;
    if !(current + added).is_finite() {
        return Err(Reply::error("ERR increment would produce NaN or Infinity").into());
    }
    // Redis also accepts forms that a merge cannot parse, such as hexadecimal.
    let plain = |text: &[u8], number: f64| {
        if number::parse(text).is_some() { text.to_vec() } else { number.to_string().into() }
    };
    let by = plain(by, added);
    if !increment(keys, (key, &cell), &before, &by)? {
        let sum = ByteString(number::sum(&[&plain(&before, current), &by]));
        let found = keys.read(key, &Read::Cells(vec![cell.clone()]))?;
        let field_ms = found.cell(&cell).and_then(|state| state.field_deadline_ms(keys.now_ms()));
        keys.apply(key, &Write::Put(cell.kind, vec![(ByteString(cell.name.clone()), sum)]))?;
        if field_ms.is_some() {
            keys.expire_field(key, &cell.name, field_ms)?;
        }
    }
    Ok(keys.value(key, cell.kind, &cell.name)?.1.unwrap_or_default())
}

/// Adds to a number so that concurrent increments add up.
///
/// Returns `false`, and the caller writes the sum instead, if an operand is not finite. It also does so if the operands
/// are not plain decimals, and nothing can be concurrent.
pub(crate) fn increment(
    keys: &mut Keys<'_, '_>,
    (key, cell): (&[u8], &CellId),
    before: &[u8],
    by: &[u8],
) -> Result<bool, Refused> {
    let decimal =
        |text| parse_integer(text).map(Decimal::from).or_else(|| std::str::from_utf8(text).ok()?.parse().ok());
    let exact = decimal(by).filter(|by| decimal(before).is_none_or(|before| before.checked_add(*by).is_some()));
    let are_finite = || number::parse(before).and(number::parse(by)).is_some();
    let merges = || are_finite() && !keys.is_alone();
    match exact {
        Some(by) if parse_integer(before).is_some() || Decimal::canonical(before).is_some() || merges() => {
            keys.apply(key, &Write::IncrementBy(cell.clone(), by))?;
        }
        None if merges() => keys.add_inexact(key, cell, by)?,
        _ => return Ok(false),
    }
    Ok(true)
}

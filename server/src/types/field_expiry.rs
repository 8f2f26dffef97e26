//! Commands on the TTLs of hash fields, and those that read or write fields together with their TTLs.
//!
//! A field's TTL merges as a key's does: it applies to the values that its writer has seen, and of concurrent TTLs the
//! latest wins. See [`crdt::rules::Ttls::of_field`].

use std::sync::Arc;

use replica::{ByteString, CellId, CellKind, Keys, Read, Write};

use crate::access::Access;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::limits::check_value;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::Events;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::kind::{Kind, Options};
use crate::pipeline::spec::{
    Command, ONE_KEY, OnCoordinator, READ_FAST, REMOVE_FAST, WRITE_FAST, on_coordinator, read_on_coordinator,
};
use crate::pipeline::values::{exists, of_kind, winner};
use crate::types::expiry::{ExpiryUnit, TtlCondition};

const GROUP: &str = "hash";

const fn write(name: &'static str, arity: i64, summary: &'static str, run: OnCoordinator) -> Command {
    on_coordinator(name, arity, REMOVE_FAST, ONE_KEY, GROUP, summary, run).notifies(Events::Own)
}

const fn read(name: &'static str, summary: &'static str) -> Command {
    read_on_coordinator(name, -5, READ_FAST, ONE_KEY, GROUP, summary, httl)
}

pub(crate) static COMMANDS: &[Command] = &[
    write("HEXPIRE", -6, "Sets the TTL of fields in seconds.", hexpire).takes("key seconds [NX | XX | GT | LT] FIELDS numfields field ..").with(Flags::SETS_TTL),
    write("HPEXPIRE", -6, "Sets the TTL of fields in milliseconds.", hexpire).takes("key ms [NX | XX | GT | LT] FIELDS numfields field ..").with(Flags::SETS_TTL),
    write("HEXPIREAT", -6, "Expires fields at a Unix time in seconds.", hexpire).takes("key unix-seconds [NX | XX | GT | LT] FIELDS numfields field ..").with(Flags::SETS_TTL),
    write("HPEXPIREAT", -6, "Expires fields at a Unix time in milliseconds.", hexpire).takes("key unix-ms [NX | XX | GT | LT] FIELDS numfields field ..").with(Flags::SETS_TTL),
    write("HPERSIST", -5, "Removes the TTL of fields.", hpersist).takes("key FIELDS numfields field ..").with(Flags::IDEMPOTENT),
    read("HTTL", "Returns the TTL of fields in seconds.").takes("key FIELDS numfields field .."),
    read("HPTTL", "Returns the TTL of fields in milliseconds.").takes("key FIELDS numfields field .."),
    read("HEXPIRETIME", "Returns the expiry time of fields in Unix seconds.").takes("key FIELDS numfields field .."),
    read("HPEXPIRETIME", "Returns the expiry time of fields in Unix milliseconds.").takes("key FIELDS numfields field .."),
    write("HGETEX", -5, "Returns fields, and changes their TTL.", hgetex).takes("key [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | PERSIST] FIELDS numfields field ..").access(KeyAccess::All(Access::BOTH)),
    write("HGETDEL", -5, "Returns fields, and removes them.", hgetdel).takes("key FIELDS numfields field ..")
        .kind(Kind::Decides).access(KeyAccess::All(Access::BOTH)),
    on_coordinator(
        "HSETEX",
        -6,
        WRITE_FAST,
        ONE_KEY,
        GROUP,
        "Sets fields with a TTL; FNX or FXX applies to all.",
        hsetex,
    ).takes("key [FNX | FXX] [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL] FIELDS numfields (field value) ..")
        .kind(Kind::DecidesWith(&["FNX", "FXX"], Options::BeforeFields))
    .notifies(Events::Own),
];

/// The replies for a field that does not exist, and for one without a TTL.
const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;

/// Returns the position of `FIELDS` at or after `from`, and the names after it. Each field takes `width` arguments.
fn fields<'a>(
    arguments: &Arguments<'a>,
    from: usize,
    width: usize,
    node: &Host,
) -> Result<(usize, Vec<&'a [u8]>), Refused> {
    let miscounted = || Reply::error("ERR numfields should be greater than 0 and match the provided number of fields");
    let at = (from..arguments.len() - 1).find(|at| arguments.is(*at, "FIELDS")).ok_or_else(miscounted)?;
    let count = usize::try_from(arguments.integer(at + 1)?).ok().filter(|count| *count > 0);
    if count.and_then(|count| count.checked_mul(width)) != Some(arguments.len() - at - 2) {
        return Err(miscounted().into());
    }
    let names: Vec<&[u8]> = arguments.skip(at + 2).step_by(width).collect();
    names.iter().try_for_each(|name| check_value(node, name))?;
    Ok((at, names))
}

/// Parses `FIELDS numfields field ..` right after the key.
fn only_fields<'a>(arguments: &Arguments<'a>, node: &Host) -> Result<Vec<&'a [u8]>, Refused> {
    if arguments.is(2, "FIELDS") { Ok(fields(arguments, 2, 1, node)?.1) } else { Err(Reply::syntax_error().into()) }
}

/// Parses an expiry time into Unix milliseconds. Unlike a key's, it may be 0.
fn time(unit: ExpiryUnit, arguments: &Arguments<'_>, at: usize, now_ms: u64) -> Result<u64, Refused> {
    let number = arguments.integer(at)?;
    let invalid = || format!("ERR invalid expire time in '{}' command", arguments.text(0).to_ascii_lowercase());
    let at_ms = unit.to_ms(number, now_ms).filter(|_| number >= 0).ok_or_else(|| Reply::error(invalid()))?;
    Ok(at_ms.unsigned_abs())
}

/// A field's value and expiry time.
type Field = (Vec<u8>, Option<u64>);

/// A hash during one command, with the events that the command has caused.
struct Hash<'h, 'a, 's> {
    keys: &'h mut Keys<'a, 's>,
    key: &'h [u8],
    events: Vec<&'static str>,
}

impl<'h, 'a, 's> Hash<'h, 'a, 's> {
    fn new(arguments: &Arguments<'h>, keys: &'h mut Keys<'a, 's>) -> Self {
        Self { keys, key: arguments.get(1), events: Vec::new() }
    }

    fn field(&self, name: &[u8]) -> Result<Option<Field>, Refused> {
        let cell = CellId::field(name);
        let found = of_kind(self.keys, self.key, CellKind::Field, &Read::Cells(vec![cell.clone()]))?;
        let at_ms = found.cell(&cell).and_then(|state| state.field_deadline_ms(self.keys.now_ms()));
        Ok(winner(&found, &cell).map(|value| (value, at_ms)))
    }

    fn note(&mut self, event: &'static str) {
        if !self.events.contains(&event) {
            self.events.push(event);
        }
    }

    fn remove(&mut self, name: &[u8], event: &'static str) -> Result<(), Refused> {
        self.keys.apply(self.key, &Write::Remove(CellKind::Field, vec![name.into()]))?;
        self.note(event);
        Ok(())
    }

    /// Sets the expiry time of a field, or removes the field if that time has come. Returns whether it stays.
    fn expire(&mut self, name: &[u8], at_ms: Option<u64>) -> Result<bool, Refused> {
        if at_ms.is_some_and(|at_ms| at_ms <= self.keys.now_ms()) {
            return self.remove(name, "hexpired").map(|()| false);
        }
        self.keys.expire_field(self.key, name, at_ms)?;
        self.note(if at_ms.is_some() { "hexpire" } else { "hpersist" });
        Ok(true)
    }

    /// Removes the TTL of a field. Another node may be evicting it as expired, so under a volatile policy it is written again.
    fn persist(&mut self, name: &[u8], node: &Host) -> Result<bool, Refused> {
        if node.others_evict_by_ttl() {
            self.keys.rewrite_field(self.key, name)?;
        }
        self.expire(name, None)
    }

    /// Builds a reply from one for each field, and records the events.
    fn for_each_field(mut self, names: &[&[u8]], reply: impl Fn(&mut Self, &[u8], Option<Field>) -> Done) -> Done {
        let mut replies = Vec::with_capacity(names.len());
        for name in names {
            let field = self.field(name)?;
            replies.push(reply(&mut self, name, field)?);
        }
        self.finish(Reply::Array(replies))
    }

    fn finish(mut self, reply: Reply) -> Done {
        if self.keys.takes_notes() && !self.events.is_empty() && !exists(self.keys, self.key)? {
            self.note("del");
        }
        self.events.into_iter().for_each(|event| self.keys.note(self.key, event));
        Ok(reply)
    }
}

fn hexpire(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let unit = match arguments.keyword(0).as_str() {
        "HEXPIRE" => ExpiryUnit::Seconds,
        "HPEXPIRE" => ExpiryUnit::Millis,
        "HEXPIREAT" => ExpiryUnit::AtSecond,
        _ => ExpiryUnit::AtMilli,
    };
    let (at, names) = fields(arguments, 3, 1, node)?;
    let condition = TtlCondition::parse(arguments, 3..at)?;
    let at_ms = time(unit, arguments, 2, keys.now_ms())?;
    Hash::new(arguments, keys).for_each_field(&names, |hash, name, field| {
        Ok(Reply::Integer(match field {
            None => NO_FIELD,
            Some((_, current_ms)) if !condition.holds(current_ms, at_ms) => 0,
            Some(_) => 2 - i64::from(hash.expire(name, Some(at_ms))?),
        }))
    })
}

fn hpersist(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    Hash::new(arguments, keys).for_each_field(&only_fields(arguments, node)?, |hash, name, field| {
        Ok(Reply::Integer(match field {
            None => NO_FIELD,
            Some((_, None)) => NO_TTL,
            Some(_) => hash.persist(name, node)?.into(),
        }))
    })
}

fn httl(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let command = arguments.keyword(0);
    let from_ms = if command.ends_with("TTL") { keys.now_ms() } else { 0 };
    let unit_ms = if command.starts_with("HP") { 1 } else { 1_000 };
    Hash::new(arguments, keys).for_each_field(&only_fields(arguments, node)?, |_, _, field| {
        let shown = |at_ms: u64| ((at_ms.saturating_sub(from_ms) + unit_ms / 2) / unit_ms) as i64;
        Ok(Reply::Integer(field.map_or(NO_FIELD, |(_, at_ms)| at_ms.map_or(NO_TTL, shown))))
    })
}

fn hgetdel(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    Hash::new(arguments, keys).for_each_field(&only_fields(arguments, node)?, |hash, name, field| {
        let Some((value, _)) = field else { return Ok(Reply::Null) };
        hash.remove(name, "hdel").map(|()| Reply::bulk(value))
    })
}

fn hgetex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let (at, names) = fields(arguments, 2, 1, node)?;
    let wanted = match (at, ExpiryUnit::from_option(&arguments.keyword(2))) {
        (2, _) => None,
        (3, _) if arguments.is(2, "PERSIST") => Some(None),
        (4, Some(unit)) => Some(Some(time(unit, arguments, 3, keys.now_ms())?)),
        _ => return Err(Reply::syntax_error().into()),
    };
    Hash::new(arguments, keys).for_each_field(&names, |hash, name, field| {
        let Some((value, current_ms)) = field else { return Ok(Reply::Null) };
        match wanted {
            Some(at_ms @ Some(_)) => drop(hash.expire(name, at_ms)?),
            Some(None) if current_ms.is_some() => drop(hash.persist(name, node)?),
            _ => {}
        }
        Ok(Reply::bulk(value))
    })
}

/// The options of `HSETEX`.
#[derive(Default)]
struct SetOptions {
    /// Whether the key must exist, or must not; and the same for every field.
    key_exists: Option<bool>,
    fields_exist: Option<bool>,
    keeps_ttl: bool,
    expires_at_ms: Option<u64>,
}

impl SetOptions {
    fn parse(arguments: &Arguments<'_>, end: usize, now_ms: u64) -> Result<Self, Refused> {
        let mut it = Self::default();
        let mut at = 2;
        while at < end {
            let word = arguments.keyword(at);
            let has_ttl = it.keeps_ttl || it.expires_at_ms.is_some();
            match (word.as_str(), ExpiryUnit::from_option(&word)) {
                ("NX" | "XX", _) if it.key_exists.is_none() => it.key_exists = Some(word == "XX"),
                ("FNX" | "FXX", _) if it.fields_exist.is_none() => it.fields_exist = Some(word == "FXX"),
                ("KEEPTTL", _) if !has_ttl => it.keeps_ttl = true,
                (_, Some(unit)) if !has_ttl && at + 1 < end => {
                    at += 1;
                    it.expires_at_ms = Some(time(unit, arguments, at, now_ms)?);
                }
                _ => return Err(Reply::syntax_error().into()),
            }
            at += 1;
        }
        Ok(it)
    }
}

fn hsetex(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let (at, names) = fields(arguments, 2, 2, node)?;
    let options = SetOptions::parse(arguments, at, keys.now_ms())?;
    let mut hash = Hash::new(arguments, keys);
    let before = names.iter().map(|name| Ok(hash.field(name)?.map(|(_, at_ms)| at_ms)));
    let before: Vec<Option<Option<u64>>> = before.collect::<Result<_, Refused>>()?;
    let existed = exists(hash.keys, hash.key)?;
    if options.key_exists == Some(!existed) || before.iter().any(|field| options.fields_exist == Some(field.is_none()))
    {
        return Ok(Reply::Integer(0));
    }
    hash.events.extend((!existed).then_some("new").into_iter().chain(["hset"]));
    for ((name, value), before) in names.iter().zip(arguments.skip(at + 3).step_by(2)).zip(before) {
        let put = Write::Put(CellKind::Field, vec![(ByteString::from(*name), value.into())]);
        if options.keeps_ttl {
            hash.keys.keeping_ttl(|keys| {
                keys.apply(hash.key, &put)?;
                before.flatten().map_or(Ok(()), |kept_ms| keys.expire_field(hash.key, name, Some(kept_ms)))
            })?;
            continue;
        }
        hash.keys.apply(hash.key, &put)?;
        if options.expires_at_ms.is_some() {
            hash.expire(name, options.expires_at_ms)?;
        }
    }
    hash.finish(Reply::Integer(1))
}

//! Commands that set and read TTLs. [`crdt::rules::Ttls`] says how concurrent ones merge.

use std::sync::Arc;

use replica::{ByteString, Cause, CellKind, Found, HistoryEntry, Keys, NEVER, Read, Write};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::requests::read;
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::{Command, ONE_KEY, OnCoordinator, OnKeys, READ_FAST, REMOVE_FAST, on_coordinator, on_keys};
use crate::pipeline::step::Step;
use crate::pipeline::values::exists;
use crate::pipeline::via::Via;

const GROUP: &str = "generic";

/// Builds the row of a command that sets a key's TTL.
const fn setting(name: &'static str, summary: &'static str, run: OnCoordinator) -> Command {
    on_coordinator(name, -3, REMOVE_FAST, ONE_KEY, GROUP, summary, run)
        .with(Flags::SETS_TTL)
        .notifies(Events::Custom(events::expire))
}

/// Builds the row of a command that reads a key's TTL.
const fn reading(name: &'static str, summary: &'static str, run: OnKeys) -> Command {
    on_keys(name, 2, READ_FAST, ONE_KEY, GROUP, summary, run).with(Flags::NO_TOUCH)
}

pub(crate) static COMMANDS: &[Command] = &[
    setting("EXPIRE", "Sets a key's TTL in seconds.", expire).takes("key seconds [NX | XX | GT | LT]"),
    setting("PEXPIRE", "Sets a key's TTL in milliseconds.", pexpire).takes("key ms [NX | XX | GT | LT]"),
    setting("EXPIREAT", "Expires a key at a Unix time in seconds.", expireat)
        .takes("key unix-seconds [NX | XX | GT | LT]"),
    setting("PEXPIREAT", "Expires a key at a Unix time in milliseconds.", pexpireat)
        .takes("key unix-ms [NX | XX | GT | LT]"),
    on_coordinator("PERSIST", 2, REMOVE_FAST, ONE_KEY, GROUP, "Removes a key's TTL.", persist)
        .takes("key")
        .with(Flags::IDEMPOTENT)
        .notifies(Events::IfPositive("persist")),
    reading("TTL", "Returns a key's TTL in seconds.", ttl).takes("key"),
    reading("PTTL", "Returns a key's TTL in milliseconds.", pttl).takes("key"),
    reading("EXPIRETIME", "Returns the expiry time in Unix seconds.", expiretime).takes("key"),
    reading("PEXPIRETIME", "Returns the expiry time in Unix milliseconds.", pexpiretime).takes("key"),
];

/// The unit and origin of an expiry time that a client gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpiryUnit {
    /// In seconds from now.
    Seconds,
    /// In milliseconds from now.
    Millis,
    /// Unix time in seconds.
    AtSecond,
    /// Unix time in milliseconds.
    AtMilli,
}

impl ExpiryUnit {
    /// Parses the option keyword of `SET` or `GETEX`.
    pub(crate) fn from_option(word: &str) -> Option<Self> {
        Some(match word {
            "EX" => ExpiryUnit::Seconds,
            "PX" => ExpiryUnit::Millis,
            "EXAT" => ExpiryUnit::AtSecond,
            "PXAT" => ExpiryUnit::AtMilli,
            _ => return None,
        })
    }

    /// Parses an argument into Unix milliseconds. It must be positive and must not overflow.
    pub(crate) fn parse(
        self,
        arguments: &Arguments<'_>,
        at: usize,
        now_ms: u64,
        command: &str,
    ) -> Result<u64, Refused> {
        let number = arguments.integer(at)?;
        let invalid = || Reply::error(format!("ERR invalid expire time in '{command}' command"));
        let at_ms = self.to_ms(number, now_ms).filter(|_| number > 0).ok_or_else(invalid)?;
        debug_assert!(at_ms > 0, "a positive number gives a time after 1970");
        Ok(at_ms.unsigned_abs())
    }

    pub(crate) fn to_ms(self, number: i64, now_ms: u64) -> Option<i64> {
        let now_ms = i64::try_from(now_ms).ok()?;
        match self {
            ExpiryUnit::Seconds => number.checked_mul(1_000)?.checked_add(now_ms),
            ExpiryUnit::Millis => number.checked_add(now_ms),
            ExpiryUnit::AtSecond => number.checked_mul(1_000),
            ExpiryUnit::AtMilli => Some(number),
        }
    }
}

/// Returns a key's expiry time, in Unix milliseconds.
pub(crate) fn expiry_of(keys: &Keys<'_, '_>, key: &[u8]) -> Result<Option<u64>, Refused> {
    Ok(keys.expiry_ms(key)?)
}

/// Sets a key's expiry time.
pub(crate) fn put_expiry(keys: &mut Keys<'_, '_>, key: &[u8], expires_at_ms: u64) -> Result<(), Refused> {
    Ok(crate::types::dump::set_deadline(keys, key, expires_at_ms)?)
}

/// Removes a key's TTL, and returns whether it had one. It writes "never" explicitly, so that a concurrent TTL does not
/// win, and under a volatile policy the contents again, so that a concurrent eviction does not.
pub(crate) fn remove_expiry(keys: &mut Keys<'_, '_>, key: &[u8], node: &Host) -> Result<bool, Refused> {
    if expiry_of(keys, key)?.is_none() {
        // An undo of an earlier write must not bring its TTL back.
        if node.buckets.history_rules.keeps_writes_of(key) {
            keys.add_to_history(key, HistoryEntry { sets_ttl: true, ..keys.new_history_entry(Cause::Write) })?;
        }
        return Ok(false);
    }
    if node.others_evict_by_ttl() {
        crate::types::dump::rewrite(key, keys)?;
    }
    keys.apply(key, &Write::Put(CellKind::Deadline, vec![(ByteString::default(), NEVER.into())]))?;
    Ok(true)
}

fn expire(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    expire_key(arguments, keys, ExpiryUnit::Seconds, "expire")
}

fn pexpire(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    expire_key(arguments, keys, ExpiryUnit::Millis, "pexpire")
}

fn expireat(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    expire_key(arguments, keys, ExpiryUnit::AtSecond, "expireat")
}

fn pexpireat(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    expire_key(arguments, keys, ExpiryUnit::AtMilli, "pexpireat")
}

/// The options `NX`, `XX`, `GT` and `LT`.
#[derive(Default)]
pub(super) struct TtlCondition {
    absent_only: bool,
    present_only: bool,
    later_only: bool,
    earlier_only: bool,
}

impl TtlCondition {
    pub(crate) fn parse(arguments: &Arguments<'_>, positions: std::ops::Range<usize>) -> Result<Self, Reply> {
        let mut it = Self::default();
        for at in positions {
            match arguments.keyword(at).as_str() {
                "NX" => it.absent_only = true,
                "XX" => it.present_only = true,
                "GT" => it.later_only = true,
                "LT" => it.earlier_only = true,
                _ => return Err(Reply::error(format!("ERR Unsupported option {}", arguments.text(at)))),
            }
        }
        if it.absent_only && (it.present_only || it.later_only || it.earlier_only) {
            return Err(Reply::error("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if it.later_only && it.earlier_only {
            return Err(Reply::error("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(it)
    }

    /// Returns whether an expiry time may replace the current one. Without a TTL, that counts as the latest.
    pub(crate) fn holds(&self, current_ms: Option<u64>, at_ms: u64) -> bool {
        match current_ms {
            None => !self.present_only && !self.later_only,
            Some(ms) => !self.absent_only && (!self.later_only || at_ms > ms) && (!self.earlier_only || at_ms < ms),
        }
    }
}

fn expire_key(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, unit: ExpiryUnit, command: &str) -> Done {
    let number = arguments.integer(2)?;
    let condition = TtlCondition::parse(arguments, 3..arguments.len())?;
    let invalid = || Reply::error(format!("ERR invalid expire time in '{command}' command"));
    let at_ms = unit.to_ms(number, keys.now_ms()).ok_or_else(invalid)?;
    let key = arguments.get(1);
    if !exists(keys, key)? {
        return Ok(Reply::Integer(0));
    }
    let at_ms = u64::try_from(at_ms).unwrap_or(0);
    if !condition.holds(expiry_of(keys, key)?, at_ms) {
        return Ok(Reply::Integer(0));
    }
    if at_ms <= keys.now_ms() {
        keys.apply(key, &Write::RemoveKey)?;
    } else {
        put_expiry(keys, key, at_ms)?;
    }
    Ok(Reply::Integer(1))
}

fn persist(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    Ok(Reply::Integer(remove_expiry(keys, arguments.get(1), node)?.into()))
}

fn ttl(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_ttl(arguments, via, node, |at_ms, now_ms| (at_ms.saturating_sub(now_ms) + 500) / 1_000)
}

fn pttl(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_ttl(arguments, via, node, |at_ms, now_ms| at_ms.saturating_sub(now_ms))
}

fn expiretime(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_ttl(arguments, via, node, |at_ms, _| (at_ms + 500) / 1_000)
}

fn pexpiretime(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read_ttl(arguments, via, node, |at_ms, _| at_ms)
}

fn read_ttl(arguments: &Arguments<'_>, via: Via<'_>, node: &Host, convert: fn(u64, u64) -> u64) -> Step {
    let clock = Arc::clone(&node.clock);
    read(via, node, arguments.get(1), Read::Summary, move |found: Found| match (found.kind, found.deadline_ms) {
        (None, _) => Reply::Integer(-2),
        (Some(_), None) => Reply::Integer(-1),
        (Some(_), Some(at_ms)) => Reply::Integer(convert(at_ms, clock.now_ms()) as i64),
    })
}

//! `XPENDING`, `XACK`, `XCLAIM` and `XAUTOCLAIM`: list, acknowledge and transfer a group's pending entries.

use std::ops::ControlFlow;
use std::sync::Arc;

use replica::Keys;

use crate::access::Access;
use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::limits::{CELLS_TIMES_KEY_BYTES, check_cells_of, check_name};
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::{Command, ONE_KEY, READ, REMOVE_FAST, on_coordinator, read_on_coordinator};
use crate::types::stream::EntryId;
use crate::types::stream::group::{Delivery, Group, Notes};
use crate::types::stream::progress::Marks;
use crate::types::streams::groups::{entry, existing_group, group_of, record_attempt};
use crate::types::streams::{GROUP, bound, invalid_id};

pub(crate) static COMMANDS: &[Command] = &[
    on_coordinator("XACK", -4, REMOVE_FAST, ONE_KEY, GROUP, "Acknowledges entries, and returns how many.", xack).takes("key group id .."),
    read_on_coordinator(
        "XPENDING",
        -3,
        READ,
        ONE_KEY,
        GROUP,
        "Returns a group's delivered but unacknowledged entries.",
        xpending,
    ).takes("key group [[IDLE ms] start end count [consumer]]"),
    on_coordinator("XCLAIM", -6, REMOVE_FAST, ONE_KEY, GROUP, "Transfers pending entries to a consumer.", xclaim).takes("key group consumer min-idle-ms id .. [IDLE ms] [TIME unix-ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]")
        .kind(Kind::Decides)
        .access(KeyAccess::All(Access::BOTH)),
    on_coordinator(
        "XAUTOCLAIM",
        -6,
        REMOVE_FAST,
        ONE_KEY,
        GROUP,
        "Transfers idle pending entries to a consumer, and returns the id to continue from.",
        xautoclaim,
    ).takes("key group consumer min-idle-ms start [COUNT count] [JUSTID]")
        .kind(Kind::Decides)
    .access(KeyAccess::All(Access::BOTH)),
];

fn xack(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let ids: Option<Vec<EntryId>> = arguments.skip(3).map(|id| EntryId::parse(id, 0)).collect();
    let group = group_of(arguments, keys, node)?;
    let ids = ids.ok_or_else(invalid_id);
    let Some(group) = group else { return Ok(Reply::Integer(0)) };
    let mut notes = Notes::default();
    ids?.into_iter().for_each(|id| notes.settled(group.name, id));
    Ok(Reply::count(notes.write(group.key, keys)? as usize))
}

/// Returns the milliseconds since a time, or 0 if another node's clock put it in the future.
pub(crate) fn idle(now_ms: u64, at_ms: u64) -> Reply {
    Reply::Integer(now_ms.saturating_sub(at_ms) as i64)
}

fn xpending(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let len = arguments.len();
    let has_idle = arguments.is(3, "IDLE");
    let min_idle_ms = if has_idle { arguments.integer(4)? } else { 0 };
    let at = if has_idle { 5 } else { 3 };
    let page = match len - at.min(len) {
        0 if at == 3 => None,
        3 | 4 => {
            let count = arguments.integer(at + 2)?;
            let from = bound(arguments.get(at), 0)?;
            let upto = bound(arguments.get(at + 1), u64::MAX)?;
            Some((from, upto, usize::try_from(count).unwrap_or(0)))
        }
        _ => return Err(Reply::syntax_error().into()),
    };
    let group = existing_group(arguments, keys, node)?;
    let Some((from, upto, count)) = page else { return summary(&group, keys) };
    let mut pending = Vec::new();
    let now_ms = keys.now_ms();
    let only = (len == at + 4).then(|| arguments.get(at + 3));
    group.deliveries(from, keys, &mut |id, delivery| {
        if id > upto || pending.len() >= count {
            return ControlFlow::Break(());
        }
        let is_idle = now_ms.saturating_sub(delivery.at_ms) as i64 >= min_idle_ms;
        if is_idle && only.is_none_or(|only| delivery.consumer.0 == only) {
            pending.push(Reply::Array(vec![
                Reply::bulk(id.to_string()),
                Reply::bulk(delivery.consumer.0),
                idle(now_ms, delivery.at_ms),
                Reply::Integer(delivery.times as i64),
            ]));
        }
        ControlFlow::Continue(())
    })?;
    Ok(Reply::Array(pending))
}

/// Returns the number of pending entries, the first and last id, and the number for each consumer.
fn summary(group: &Group<'_>, keys: &Keys<'_, '_>) -> Done {
    let mut ends = None;
    let mut held = std::collections::BTreeMap::<Vec<u8>, usize>::new();
    group.deliveries(EntryId::MIN, keys, &mut |id, delivery| {
        ends = Some((ends.map_or(id, |(first, _)| first), id));
        *held.entry(delivery.consumer.0).or_default() += 1;
        ControlFlow::Continue(())
    })?;
    let Some((first, last)) = ends else {
        return Ok(Reply::Array(vec![Reply::Integer(0), Reply::Null, Reply::Null, Reply::NullArray]));
    };
    let count = held.values().sum();
    let each =
        held.into_iter().map(|(name, count)| Reply::Array(vec![Reply::bulk(name), Reply::bulk(count.to_string())]));
    let ends = [first, last].map(|id| Reply::bulk(id.to_string()));
    Ok(Reply::Array([Reply::count(count)].into_iter().chain(ends).chain([Reply::Array(each.collect())]).collect()))
}

/// The options for transferring a pending entry.
struct Claim<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    at_ms: u64,
    /// The new delivery count. With `None` it grows by one, or stays the same for `JUSTID`.
    deliveries: Option<u64>,
    /// `FORCE`: claim an entry that is not pending.
    force: bool,
    /// `JUSTID`: return only ids, and do not count a delivery.
    ids_only: bool,
}

impl<'a> Claim<'a> {
    /// Returns the claim of `name key group consumer ..` without any option.
    fn new(arguments: &Arguments<'a>, at_ms: u64) -> Self {
        let (group, consumer) = (arguments.get(2), arguments.get(3));
        Self { group, consumer, at_ms, deliveries: None, force: false, ids_only: false }
    }

    /// Parses the options of `XCLAIM` from position `at` on. Also returns the `LASTID`.
    fn parse(arguments: &Arguments<'a>, mut at: usize, now_ms: u64) -> Result<(Self, Option<EntryId>), Refused> {
        let mut claim = Self::new(arguments, now_ms);
        let mut last = None;
        while at < arguments.len() {
            let is_given = |option: &str| arguments.is(at, option) && at + 1 < arguments.len();
            let value = |otherwise: &str| arguments.non_negative(at + 1, otherwise);
            let is_flag = arguments.is(at, "FORCE") || arguments.is(at, "JUSTID");
            if arguments.is(at, "FORCE") {
                claim.force = true;
            } else if arguments.is(at, "JUSTID") {
                claim.ids_only = true;
            } else if is_given("IDLE") {
                claim.at_ms = now_ms.saturating_sub(value("ERR Invalid IDLE option argument for XCLAIM")?);
            } else if is_given("TIME") {
                claim.at_ms = value("ERR Invalid TIME option argument for XCLAIM")?.min(now_ms);
            } else if is_given("RETRYCOUNT") {
                claim.deliveries = Some(value("ERR Invalid RETRYCOUNT option argument for XCLAIM")?);
            } else if is_given("LASTID") {
                last = Some(EntryId::parse(arguments.get(at + 1), 0).ok_or_else(invalid_id)?);
            } else {
                return Err(Reply::error(format!("ERR Unrecognized XCLAIM option '{}'", arguments.text(at))).into());
            }
            at += if is_flag { 1 } else { 2 };
        }
        Ok((claim, last))
    }

    /// Records that an entry now belongs to the consumer, and returns its part of the reply.
    fn take_over(&self, id: EntryId, entry: Reply, delivery: Option<Delivery>, notes: &mut Notes) -> Reply {
        let before = delivery.map_or(1, |delivery| delivery.times);
        let times = self.deliveries.unwrap_or(if self.ids_only { before } else { before + 1 });
        notes.delivery(self.group, id, &Delivery { at_ms: self.at_ms, times, consumer: self.consumer.into() });
        if self.ids_only { Reply::bulk(id.to_string()) } else { entry }
    }
}

/// Parses `min-idle-time`, in milliseconds.
fn parse_min_idle(arguments: &Arguments<'_>, command: &str) -> Result<u64, Refused> {
    let ms = parse_integer(arguments.get(4))
        .ok_or_else(|| Refused::from(Reply::error(format!("ERR Invalid min-idle-time argument for {command}"))))?;
    Ok(u64::try_from(ms).unwrap_or(0))
}

fn xclaim(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let group = existing_group(arguments, keys, node)?;
    check_name(node, arguments.get(3))?;
    check_cells_of(&[group.key, group.name, arguments.get(3)].concat(), arguments.len())?;
    let min_idle_ms = parse_min_idle(arguments, "XCLAIM")?;
    let now_ms = keys.now_ms();
    let ids: Vec<EntryId> = arguments.skip(5).map_while(|id| EntryId::parse(id, 0)).collect();
    let (claim, last) = Claim::parse(arguments, 5 + ids.len(), now_ms)?;
    let mut notes = Notes::default();
    let mut claimed = Vec::new();
    for id in ids {
        let delivery = group.delivery(id, keys)?;
        let is_idle_enough = |delivery: &Delivery| now_ms.saturating_sub(delivery.at_ms) >= min_idle_ms;
        let Some(entry) = entry(id, group.key, keys)? else {
            // A removed entry needs no acknowledgement.
            if delivery.is_some() {
                notes.settled(group.name, id);
            }
            continue;
        };
        if delivery.as_ref().map_or(claim.force, is_idle_enough) {
            claimed.push(claim.take_over(id, entry, delivery, &mut notes));
        }
    }
    if let Some(last) = last
        && let Some(marks) = group.marks(keys)?.filter(|marks| marks.last < last)
    {
        notes.marks(group.name, Marks::note_skipping_to(last, marks.entries_read, keys));
    }
    record_attempt(&group, arguments.get(3), !claimed.is_empty(), &mut notes, keys)?;
    notes.write(group.key, keys)?;
    Ok(Reply::Array(claimed))
}

fn xautoclaim(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    check_name(node, arguments.get(3))?;
    let min_idle_ms = parse_min_idle(arguments, "XAUTOCLAIM")?;
    let now_ms = keys.now_ms();
    let from = bound(arguments.get(5), 0)?;
    let mut count = 100;
    let mut claim = Claim::new(arguments, now_ms);
    let mut at = 6;
    while at < arguments.len() {
        if arguments.is(at, "COUNT") && at + 1 < arguments.len() {
            at += 1;
            count = usize::try_from(arguments.non_negative(at, "ERR COUNT must be > 0")?).unwrap_or(usize::MAX);
        } else if arguments.is(at, "JUSTID") {
            claim.ids_only = true;
        } else {
            return Err(Reply::syntax_error().into());
        }
        at += 1;
    }
    if count == 0 {
        return Err(Reply::error("ERR COUNT must be > 0").into());
    }
    let group = existing_group(arguments, keys, node)?;
    let names = group.key.len() + group.name.len() + arguments.get(3).len();
    count = count.min(CELLS_TIMES_KEY_BYTES / names.max(1)).max(1);
    // Examine at most ten times `count` entries, as Redis does, however few are idle.
    let mut seen = Vec::new();
    let mut next = None;
    group.deliveries(from, keys, &mut |id, delivery| {
        if seen.len() >= count.saturating_mul(10) {
            next = Some(id);
            return ControlFlow::Break(());
        }
        seen.push((id, delivery));
        ControlFlow::Continue(())
    })?;
    let mut notes = Notes::default();
    let mut claimed = Vec::new();
    let mut gone = Vec::new();
    for (id, delivery) in seen {
        if claimed.len() + gone.len() >= count {
            next = Some(id);
            break;
        }
        match entry(id, group.key, keys)? {
            None => {
                notes.settled(group.name, id);
                gone.push(Reply::bulk(id.to_string()));
            }
            Some(entry) if now_ms.saturating_sub(delivery.at_ms) >= min_idle_ms => {
                claimed.push(claim.take_over(id, entry, Some(delivery), &mut notes));
            }
            Some(_) => {}
        }
    }
    record_attempt(&group, arguments.get(3), !claimed.is_empty(), &mut notes, keys)?;
    notes.write(group.key, keys)?;
    let next = Reply::bulk(next.unwrap_or(EntryId::MIN).to_string());
    Ok(Reply::Array(vec![next, Reply::Array(claimed), Reply::Array(gone)]))
}

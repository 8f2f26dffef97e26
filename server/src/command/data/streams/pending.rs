//! `XPENDING`, `XACK`, `XCLAIM` and `XAUTOCLAIM`: list, acknowledge and transfer a group's pending entries.

use std::ops::ControlFlow;
use std::sync::Arc;

use replica::Keys;

use crate::acl::Access;
use crate::command::data::streams::groups::{entry, group_of, no_such_group, record_attempt};
use crate::command::data::streams::{GROUP, invalid_id};
use crate::command::limits::{CELLS_TIMES_KEY_BYTES, check_cells_of, check_name};
use crate::command::requests::read_on_coordinator;
use crate::command::spec::access::KeyAccess;
use crate::command::spec::{Command, ONE_KEY, READ, REMOVE_FAST, on_coordinator};
use crate::keyspace::stream::EntryId;
use crate::keyspace::stream::group::{Delivery, Group, Notes};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::error::{Done, Refused};
use crate::resp::{Reply, parse_integer};

pub(in crate::command) static COMMANDS: &[Command] = &[
    on_coordinator("XACK", -4, REMOVE_FAST, ONE_KEY, GROUP, "Acknowledges entries, and returns how many.", xack),
    read_on_coordinator(
        "XPENDING",
        -3,
        READ,
        ONE_KEY,
        GROUP,
        "Returns a group's delivered but unacknowledged entries.",
        xpending,
    ),
    on_coordinator("XCLAIM", -6, REMOVE_FAST, ONE_KEY, GROUP, "Transfers pending entries to a consumer.", xclaim)
        .access(KeyAccess::All(Access::BOTH)),
    on_coordinator(
        "XAUTOCLAIM",
        -6,
        REMOVE_FAST,
        ONE_KEY,
        GROUP,
        "Transfers idle pending entries to a consumer, and returns the id to continue from.",
        xautoclaim,
    )
    .access(KeyAccess::All(Access::BOTH)),
];

fn xack(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let ids: Option<Vec<EntryId>> = arguments.skip(3).map(|id| EntryId::parse(id, 0)).collect();
    let group = group_of(arguments, keys, node)?;
    let ids = ids.ok_or_else(invalid_id);
    let Some(group) = group else { return Ok(Reply::Integer(0)) };
    let mut notes = Notes::default();
    ids?.into_iter().for_each(|id| notes.settled(group.name, id));
    Ok(Reply::count(notes.write(group.key, keys)? as usize))
}

/// Returns the milliseconds since a time, or 0 if another node's clock put it in the future.
pub(super) fn idle(now_ms: u64, at_ms: u64) -> Reply {
    Reply::Integer(now_ms.saturating_sub(at_ms) as i64)
}

fn xpending(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let mut at = 3;
    let mut min_idle_ms = 0;
    let len = arguments.len();
    if len > 3 && arguments.is(3, "IDLE") {
        (min_idle_ms, at) = (arguments.integer(4)?, 5);
    }
    let page = match len - at.min(len) {
        0 if at == 3 => None,
        3 | 4 => {
            let count = arguments.integer(at + 2)?;
            let from = crate::command::data::streams::bound(arguments.get(at), 0)?;
            let upto = crate::command::data::streams::bound(arguments.get(at + 1), u64::MAX)?;
            Some((from, upto, usize::try_from(count).unwrap_or(0)))
        }
        _ => return Err(Reply::syntax_error().into()),
    };
    let named = Group { key: arguments.get(1), name: arguments.get(2) };
    let group = group_of(arguments, keys, node)?.ok_or_else(|| no_such_group(&named))?;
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
struct Claim {
    at_ms: u64,
    /// The new delivery count. With `None` it grows by one, or stays the same for `JUSTID`.
    deliveries: Option<u64>,
    /// `FORCE`: claim an entry that is not pending.
    force: bool,
    /// `JUSTID`: return only ids, and do not count a delivery.
    ids_only: bool,
}

/// Parses `min-idle-time`, in milliseconds.
fn parse_min_idle(arguments: &Arguments<'_>, command: &str) -> Result<u64, Refused> {
    let ms = parse_integer(arguments.get(4))
        .ok_or_else(|| Refused::from(Reply::error(format!("ERR Invalid min-idle-time argument for {command}"))))?;
    Ok(u64::try_from(ms).unwrap_or(0))
}

fn xclaim(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let named = Group { key: arguments.get(1), name: arguments.get(2) };
    let group = group_of(arguments, keys, node)?.ok_or_else(|| no_such_group(&named))?;
    check_name(node, arguments.get(3))?;
    check_cells_of(&[group.key, group.name, arguments.get(3)].concat(), arguments.len())?;
    let min_idle_ms = parse_min_idle(arguments, "XCLAIM")?;
    let now_ms = keys.now_ms();
    let len = arguments.len();
    let ids: Vec<EntryId> = arguments.skip(5).map_while(|id| EntryId::parse(id, 0)).collect();
    let mut claim = Claim { at_ms: now_ms, deliveries: None, force: false, ids_only: false };
    let mut last = None;
    let mut at = 5 + ids.len();
    while at < len {
        let remaining = len - at - 1;
        at += match () {
            () if arguments.is(at, "FORCE") => {
                claim.force = true;
                1
            }
            () if arguments.is(at, "JUSTID") => {
                claim.ids_only = true;
                1
            }
            () if arguments.is(at, "IDLE") && remaining >= 1 => {
                let idle = arguments.non_negative(at + 1, "ERR Invalid IDLE option argument for XCLAIM")?;
                claim.at_ms = now_ms.saturating_sub(idle);
                2
            }
            () if arguments.is(at, "TIME") && remaining >= 1 => {
                claim.at_ms =
                    arguments.non_negative(at + 1, "ERR Invalid TIME option argument for XCLAIM")?.min(now_ms);
                2
            }
            () if arguments.is(at, "RETRYCOUNT") && remaining >= 1 => {
                claim.deliveries =
                    Some(arguments.non_negative(at + 1, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?);
                2
            }
            () if arguments.is(at, "LASTID") && remaining >= 1 => {
                last = Some(EntryId::parse(arguments.get(at + 1), 0).ok_or_else(invalid_id)?);
                2
            }
            () => {
                return Err(Reply::error(format!("ERR Unrecognized XCLAIM option '{}'", arguments.text(at))).into());
            }
        };
    }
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
            claimed.push(take_over(id, entry, delivery, arguments.get(3), &claim, (&group, &mut notes)));
        }
    }
    if let Some(last) = last
        && let Some(marks) = group.marks(keys)?.filter(|marks| marks.last < last)
    {
        notes.marks(
            group.name,
            crate::keyspace::stream::progress::Marks::note_skipping_to(last, marks.entries_read, keys),
        );
    }
    record_attempt(&group, arguments.get(3), !claimed.is_empty(), &mut notes, keys)?;
    notes.write(group.key, keys)?;
    Ok(Reply::Array(claimed))
}

/// Records that an entry now belongs to `consumer`, and returns its part of the reply.
fn take_over(
    id: EntryId,
    entry: Reply,
    delivery: Option<Delivery>,
    consumer: &[u8],
    claim: &Claim,
    (group, notes): (&Group<'_>, &mut Notes),
) -> Reply {
    let before = delivery.map_or(1, |delivery| delivery.times);
    let times = claim.deliveries.unwrap_or(if claim.ids_only { before } else { before + 1 });
    notes.delivery(group.name, id, &Delivery { at_ms: claim.at_ms, times, consumer: consumer.into() });
    if claim.ids_only { Reply::bulk(id.to_string()) } else { entry }
}

fn xautoclaim(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    check_name(node, arguments.get(3))?;
    let min_idle_ms = parse_min_idle(arguments, "XAUTOCLAIM")?;
    let now_ms = keys.now_ms();
    let from = crate::command::data::streams::bound(arguments.get(5), 0)?;
    let mut count = 100;
    let mut ids_only = false;
    let mut at = 6;
    while at < arguments.len() {
        at += match () {
            () if arguments.is(at, "COUNT") && at + 1 < arguments.len() => {
                let given = arguments.non_negative(at + 1, "ERR COUNT must be > 0")?;
                count = usize::try_from(given).unwrap_or(usize::MAX);
                2
            }
            () if arguments.is(at, "JUSTID") => {
                ids_only = true;
                1
            }
            () => return Err(Reply::syntax_error().into()),
        };
    }
    if count == 0 {
        return Err(Reply::error("ERR COUNT must be > 0").into());
    }
    let named = Group { key: arguments.get(1), name: arguments.get(2) };
    let group = group_of(arguments, keys, node)?.ok_or_else(|| no_such_group(&named))?;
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
    let claim = Claim { at_ms: now_ms, deliveries: None, force: false, ids_only };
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
                claimed.push(take_over(id, entry, Some(delivery), arguments.get(3), &claim, (&group, &mut notes)));
            }
            Some(_) => {}
        }
    }
    record_attempt(&group, arguments.get(3), !claimed.is_empty(), &mut notes, keys)?;
    notes.write(group.key, keys)?;
    let next = Reply::bulk(next.unwrap_or(EntryId::MIN).to_string());
    Ok(Reply::Array(vec![next, Reply::Array(claimed), Reply::Array(gone)]))
}

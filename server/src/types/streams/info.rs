//! `XINFO`: describes a stream, its consumer groups and their consumers.

use std::collections::HashMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use replica::{CellKind, Keys, Start};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::limits::check_name;
use crate::pipeline::spec::{Command, READ, SECOND, read_on_coordinator, subcommands};
use crate::types;
use crate::types::stream::EntryId;
use crate::types::stream::group::{Delivery, Group, groups};
use crate::types::stream::progress::{EntriesRead, Progress};
use crate::types::stream::state::{self, Stream};
use crate::types::streams::groups::no_consumer_group;
use crate::types::streams::pending::idle;
use crate::types::streams::{GROUP, entry_replies, first_id};

pub(crate) static COMMANDS: &[Command] =
    &[read_on_coordinator("XINFO", -2, READ, SECOND, GROUP, "Describes a stream and its consumer groups.", xinfo)
        .subcommands(subcommands::XINFO)];

fn xinfo(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let sub = arguments.keyword(1);
    let key = arguments.get(2);
    match sub.as_str() {
        "STREAM" if arguments.len() > 3 => return full(arguments, keys, node),
        "STREAM" | "GROUPS" | "CONSUMERS" => {}
        _ => return Err(subcommands::unknown(arguments).into()),
    }
    check_name(node, arguments.get(3))?;
    let (whole, groups) = read_stream(key, keys)?;
    match sub.as_str() {
        "STREAM" => stream(key, &whole, groups.len(), keys),
        "GROUPS" => {
            let each =
                groups.iter().map(|(name, progress)| group(&Group { key, name }, progress.last, &whole, keys, node));
            each.collect::<Result<_, _>>().map(Reply::Array)
        }
        _ => consumers(&Group { key, name: arguments.get(3) }, keys),
    }
}

/// A stream and its groups.
type StreamAndGroups = (Stream, Vec<(Vec<u8>, Progress)>);

fn read_stream(key: &[u8], keys: &Keys<'_, '_>) -> Result<StreamAndGroups, Refused> {
    let stream = super::stream(keys, key)?;
    if stream.exists { Ok((stream, groups(key, keys)?)) } else { Err(Reply::error("ERR no such key").into()) }
}

/// The number of entries in a node of Redis' radix tree.
const NODE_ENTRIES: u64 = 100;

/// Builds a description of a stream: the fields that both forms have, and these.
fn describe<const N: usize>(
    key: &[u8],
    stream: &Stream,
    rest: [(&'static str, Reply); N],
    keys: &Keys<'_, '_>,
) -> Done {
    let id = |id: EntryId| Reply::bulk(id.to_string());
    let nodes = stream.length.div_ceil(NODE_ENTRIES) as usize;
    let common = [
        ("length", Reply::count(stream.length as usize)),
        ("radix-tree-keys", Reply::count(nodes)),
        ("radix-tree-nodes", Reply::count(nodes + 1)),
        ("last-generated-id", id(stream.state.last)),
        ("max-deleted-entry-id", id(stream.state.max_deleted)),
        ("entries-added", Reply::count(stream.added() as usize)),
        ("recorded-first-entry-id", id(first_id(keys, key)?)),
    ];
    Ok(Reply::Map(common.into_iter().chain(rest).map(|(name, value)| (Reply::bulk(name), value)).collect()))
}

/// The default number of entries that `FULL` shows of the stream and of each pending list.
const DEFAULT_FULL_COUNT: usize = 10;

/// `XINFO STREAM key FULL [COUNT n]`. A count of 0 shows all entries.
fn full(arguments: &Arguments<'_>, keys: &Keys<'_, '_>, node: &Host) -> Done {
    let key = arguments.get(2);
    let has_count = arguments.len() == 6 && arguments.is(4, "COUNT");
    if !arguments.is(3, "FULL") || !(arguments.len() == 4 || has_count) {
        let text = "ERR unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP.";
        return Err(Reply::error(text).into());
    }
    let limit = match if has_count { arguments.integer(5)? } else { -1 } {
        0 => usize::MAX,
        count => usize::try_from(count).unwrap_or(DEFAULT_FULL_COUNT),
    };
    let (stream, groups) = read_stream(key, keys)?;
    let mut entries = Vec::new();
    keys.walk_charged(key, CellKind::Entry, Start::First, &mut |name, cell| {
        entries.extend(EntryId::from_name(name).into_iter().flat_map(|id| entry_replies(id, cell)));
        if entries.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let each =
        groups.iter().map(|(name, progress)| full_group(&Group { key, name }, *progress, &stream, limit, keys, node));
    let groups = Reply::Array(each.collect::<Result<_, _>>()?);
    describe(key, &stream, [("entries", Reply::Array(entries)), ("groups", groups)], keys)
}

fn full_group(
    group: &Group<'_>,
    progress: Progress,
    stream: &Stream,
    limit: usize,
    keys: &Keys<'_, '_>,
    node: &Host,
) -> Done {
    let mut held = HashMap::<Vec<u8>, (usize, Vec<Reply>)>::new();
    let mut pending = Vec::new();
    let mut count = 0;
    group.deliveries(EntryId::MIN, keys, &mut |id, Delivery { at_ms, times, consumer }| {
        let id = Reply::bulk(id.to_string());
        let at = Reply::Integer(at_ms as i64);
        let times = Reply::Integer(times as i64);
        let (own_count, own) = held.entry(consumer.0.clone()).or_default();
        count += 1;
        *own_count += 1;
        if own.len() < limit {
            own.push(Reply::Array(vec![id.clone(), at.clone(), times.clone()]));
        }
        if pending.len() < limit {
            pending.push(Reply::Array(vec![id, Reply::bulk(consumer.0), at, times]));
        }
        ControlFlow::Continue(())
    })?;
    let consumers = group.activities(keys)?.into_iter().map(|(name, consumer)| {
        let (count, own) = held.remove(&name).unwrap_or_default();
        Reply::map([
            (Reply::copied(b"name"), Reply::bulk(name)),
            (Reply::copied(b"seen-time"), Reply::Integer(consumer.seen_ms as i64)),
            (Reply::copied(b"active-time"), Reply::Integer(consumer.active_ms.map_or(-1, |ms| ms as i64))),
            (Reply::copied(b"pel-count"), Reply::count(count)),
            (Reply::copied(b"pending"), Reply::Array(own)),
        ])
    });
    let (read, lag) = read_and_lag(group, stream, keys, node)?;
    Ok(Reply::map([
        (Reply::copied(b"name"), Reply::copied(group.name)),
        (Reply::copied(b"last-delivered-id"), Reply::bulk(progress.last.to_string())),
        (Reply::copied(b"entries-read"), read),
        (Reply::copied(b"lag"), lag),
        (Reply::copied(b"pel-count"), Reply::count(count)),
        (Reply::copied(b"pending"), Reply::Array(pending)),
        (Reply::copied(b"consumers"), Reply::Array(consumers.collect())),
    ]))
}

/// Returns a group's `entries-read` and `lag`. They follow from the counters as in Redis, and may be unknown. A merge can
/// spoil the counters, so in a cluster the lag is the number of unread entries.
fn read_and_lag(
    group: &Group<'_>,
    stream: &Stream,
    keys: &Keys<'_, '_>,
    node: &Host,
) -> Result<(Reply, Reply), Refused> {
    let marks = group.marks(keys)?.ok_or_else(|| no_consumer_group(group))?;
    if let (EntriesRead::Counted(read), true) = (marks.entries_read, keys.is_alone()) {
        let first = first_id(keys, group.key)?;
        let counted = read.filter(|_| stream.added() > 0 && !stream.has_gap_from(marks.last, first));
        let lag = counted
            .or_else(|| stream.added_up_to(marks.last, first))
            .map(|passed| stream.added().wrapping_sub(passed) as i64);
        // A group that is before the first entry has all of them to read.
        let is_behind_all = stream.length == 0 || marks.last.max(stream.state.max_deleted) < first;
        let lag = if is_behind_all { Some(stream.length as i64) } else { lag };
        return Ok((read.map(|read| read as i64).into(), lag.into()));
    }
    let late = marks.late_entries(group.key, keys, &types::state(node).searches)?.len() as u64;
    let unread = (Bound::Excluded(&marks.last.name().0[..]), Bound::Excluded(state::NAME));
    let lag = late + keys.places_named(group.key, CellKind::Entry, unread)?.map_or(0, |it| it.end - it.start);
    let read = match marks.entries_read {
        EntriesRead::Counted(read) => read,
        EntriesRead::Derived => (marks.last > EntryId::MIN).then(|| stream.added().saturating_sub(lag)),
    };
    Ok((read.map(|read| read as i64).into(), Reply::count(lag as usize)))
}

fn edge_entry(key: &[u8], start: Start<'_>, keys: &Keys<'_, '_>) -> Result<Reply, Refused> {
    let mut found = None;
    keys.walk(key, CellKind::Entry, start, &mut |name, cell| {
        found = EntryId::from_name(name).and_then(|id| entry_replies(id, cell).next());
        ControlFlow::Break(())
    })?;
    Ok(found.unwrap_or(Reply::Null))
}

fn stream(key: &[u8], stream: &Stream, groups: usize, keys: &Keys<'_, '_>) -> Done {
    let first = edge_entry(key, Start::First, keys)?;
    let last = edge_entry(key, Start::Before(state::NAME), keys)?;
    describe(key, stream, [("groups", Reply::count(groups)), ("first-entry", first), ("last-entry", last)], keys)
}

fn group(group: &Group<'_>, last: EntryId, stream: &Stream, keys: &Keys<'_, '_>, node: &Host) -> Done {
    let mut pending = 0;
    group.deliveries(EntryId::MIN, keys, &mut |_, _| {
        pending += 1;
        ControlFlow::Continue(())
    })?;
    let (read, lag) = read_and_lag(group, stream, keys, node)?;
    Ok(Reply::map([
        (Reply::copied(b"name"), Reply::copied(group.name)),
        (Reply::copied(b"consumers"), Reply::count(group.consumers(keys)?.len())),
        (Reply::copied(b"pending"), Reply::count(pending)),
        (Reply::copied(b"last-delivered-id"), Reply::bulk(last.to_string())),
        (Reply::copied(b"entries-read"), read),
        (Reply::copied(b"lag"), lag),
    ]))
}

fn consumers(group: &Group<'_>, keys: &Keys<'_, '_>) -> Done {
    if group.progress(keys)?.is_none() {
        return Err(no_consumer_group(group).into());
    }
    let mut held = HashMap::<Vec<u8>, usize>::new();
    group.deliveries(EntryId::MIN, keys, &mut |_, delivery| {
        *held.entry(delivery.consumer.0).or_default() += 1;
        ControlFlow::Continue(())
    })?;
    let each = group.activities(keys)?.into_iter().map(|(name, consumer)| {
        Reply::map([
            (Reply::copied(b"name"), Reply::copied(&name)),
            (Reply::copied(b"pending"), Reply::count(held.get(&name).copied().unwrap_or(0))),
            (Reply::copied(b"idle"), idle(keys.now_ms(), consumer.seen_ms)),
            (Reply::copied(b"inactive"), consumer.active_ms.map_or(Reply::Integer(-1), |ms| idle(keys.now_ms(), ms))),
        ])
    });
    Ok(Reply::Array(each.collect()))
}

//! `XINFO`: describes a stream, its consumer groups and their consumers.

use std::collections::HashMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use replica::{CellKind, Keys, Start};

use crate::command::data::streams::groups::no_consumer_group;
use crate::command::data::streams::pending::idle;
use crate::command::data::streams::{GROUP, last_id, length, shown};
use crate::command::limits::check_name;
use crate::command::requests::look_at;
use crate::command::spec::subcommands;
use crate::command::spec::{Command, READ, SECOND, on_connection};
use crate::keyspace::stream::EntryId;
use crate::keyspace::stream::group::{Delivery, Group, groups};
use crate::keyspace::stream::progress::Progress;
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::error::{Done, Refused};
use crate::resp::Reply;

pub(in crate::command) static COMMANDS: &[Command] = &[on_connection(
    "XINFO",
    -2,
    READ,
    SECOND,
    GROUP,
    "Describes a stream and its consumer groups: STREAM key [FULL [COUNT n]], GROUPS key, CONSUMERS key group.",
    |arguments, session, node| look_at(arguments.get(2), arguments, session, node),
)
.and_on_coordinator(xinfo)
.subcommands(subcommands::XINFO)];

fn xinfo(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let (what, key) = (arguments.word(1), arguments.get(2));
    let takes = match what.as_str() {
        "STREAM" if arguments.len() > 3 => return full(arguments, keys, node),
        "STREAM" | "GROUPS" => 3,
        "CONSUMERS" => 4,
        _ => {
            return Err(Reply::error(format!("ERR unknown subcommand '{}'. Try XINFO HELP.", arguments.text(1))).into());
        }
    };
    if arguments.len() < takes {
        return Err(Reply::wrong_number_of_arguments(&format!("xinfo|{}", what.to_ascii_lowercase())).into());
    }
    if arguments.len() > takes {
        return Err(Reply::syntax_error().into());
    }
    check_name(node, arguments.get(3))?;
    let (length, groups) = known(key, keys)?;
    match what.as_str() {
        "STREAM" => stream(key, length, groups.len(), keys),
        "GROUPS" => {
            let each =
                groups.iter().map(|(name, progress)| group(&Group { key, name }, progress.last, length, keys, node));
            each.collect::<Result<_, _>>().map(Reply::Array)
        }
        _ => consumers(&Group { key, name: arguments.get(3) }, keys),
    }
}

/// A stream's length and its groups.
type Known = (u64, Vec<(Vec<u8>, Progress)>);

fn known(key: &[u8], keys: &Keys<'_, '_>) -> Result<Known, Refused> {
    let (length, groups) = (length(keys, key)?, groups(key, keys)?);
    match length == 0 && groups.is_empty() {
        true => Err(Reply::error("ERR no such key").into()),
        false => Ok((length, groups)),
    }
}

/// The default number of entries that `FULL` shows of the stream and of each pending list.
const SHOWN_ENTRIES: usize = 10;

/// `XINFO STREAM key FULL [COUNT n]`. A count of 0 shows all entries.
fn full(arguments: &Arguments<'_>, keys: &Keys<'_, '_>, node: &Node) -> Done {
    let key = arguments.get(2);
    let has_count = arguments.len() == 6 && arguments.is(4, "COUNT");
    if !arguments.is(3, "FULL") || !(arguments.len() == 4 || has_count) {
        let text = "ERR unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP.";
        return Err(Reply::error(text).into());
    }
    let most = match if has_count { arguments.integer(5)? } else { -1 } {
        0 => usize::MAX,
        count => usize::try_from(count).unwrap_or(SHOWN_ENTRIES),
    };
    let (length, groups) = known(key, keys)?;
    let mut entries = Vec::new();
    keys.walk_charged(key, CellKind::Entry, Start::First, &mut |name, cell| {
        entries.extend(EntryId::from_name(name).into_iter().flat_map(|id| shown(id, cell)));
        if entries.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let each =
        groups.iter().map(|(name, progress)| full_group(&Group { key, name }, *progress, length, most, keys, node));
    Ok(Reply::map([
        (Reply::copied(b"length"), Reply::count(length as usize)),
        (Reply::copied(b"last-generated-id"), Reply::bulk(last_id(keys, key)?.unwrap_or(EntryId::MIN).to_string())),
        (Reply::copied(b"entries"), Reply::Array(entries)),
        (Reply::copied(b"groups"), Reply::Array(each.collect::<Result<_, _>>()?)),
    ]))
}

fn full_group(
    group: &Group<'_>,
    progress: Progress,
    length: u64,
    most: usize,
    keys: &Keys<'_, '_>,
    node: &Node,
) -> Done {
    let (mut held, mut pending, mut count) = (HashMap::<Vec<u8>, (usize, Vec<Reply>)>::new(), Vec::new(), 0);
    group.deliveries(EntryId::MIN, keys, &mut |id, Delivery { at_ms, times, consumer }| {
        let (id, at, times) = (Reply::bulk(id.to_string()), Reply::Integer(at_ms as i64), Reply::Integer(times as i64));
        let (own_count, own) = held.entry(consumer.0.clone()).or_default();
        (count, *own_count) = (count + 1, *own_count + 1);
        if own.len() < most {
            own.push(Reply::Array(vec![id.clone(), at.clone(), times.clone()]));
        }
        if pending.len() < most {
            pending.push(Reply::Array(vec![id, Reply::bulk(consumer.0), at, times]));
        }
        ControlFlow::Continue(())
    })?;
    let consumers = group.consumers(keys)?.into_iter().map(|(name, consumer)| {
        let (count, own) = held.remove(&name).unwrap_or_default();
        Reply::map([
            (Reply::copied(b"name"), Reply::bulk(name)),
            (Reply::copied(b"seen-time"), Reply::Integer(consumer.seen_ms as i64)),
            (Reply::copied(b"pel-count"), Reply::count(count)),
            (Reply::copied(b"pending"), Reply::Array(own)),
        ])
    });
    let (read, lag) = read_and_left(group, progress.last, length, keys, node)?;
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

/// Returns a group's `entries-read` (nil before its first delivery) and `lag`.
fn read_and_left(
    group: &Group<'_>,
    last: EntryId,
    length: u64,
    keys: &Keys<'_, '_>,
    node: &Node,
) -> Result<(Reply, Reply), Refused> {
    let behind = (Bound::Excluded(&last.name().0[..]), Bound::Unbounded);
    let lag = keys.places_named(group.key, CellKind::Entry, behind)?.map_or(0, |places| places.end - places.start);
    let late = group.marks(keys)?.map(|marks| marks.late(group.key, keys, &node.searches)).transpose()?;
    let lag = lag + late.map_or(0, |late| late.len() as u64);
    let read = if last == EntryId::MIN { Reply::Null } else { Reply::count(length.saturating_sub(lag) as usize) };
    Ok((read, Reply::count(lag as usize)))
}

fn end(key: &[u8], start: Start<'_>, keys: &Keys<'_, '_>) -> Result<Reply, Refused> {
    let mut found = None;
    keys.walk(key, CellKind::Entry, start, &mut |name, cell| {
        found = EntryId::from_name(name).and_then(|id| shown(id, cell).next());
        ControlFlow::Break(())
    })?;
    Ok(found.unwrap_or(Reply::Null))
}

fn stream(key: &[u8], length: u64, groups: usize, keys: &Keys<'_, '_>) -> Done {
    let last = last_id(keys, key)?.unwrap_or(EntryId::MIN);
    Ok(Reply::map([
        (Reply::copied(b"length"), Reply::count(length as usize)),
        (Reply::copied(b"last-generated-id"), Reply::bulk(last.to_string())),
        (Reply::copied(b"groups"), Reply::count(groups)),
        (Reply::copied(b"first-entry"), end(key, Start::First, keys)?),
        (Reply::copied(b"last-entry"), end(key, Start::Last, keys)?),
    ]))
}

fn group(group: &Group<'_>, last: EntryId, length: u64, keys: &Keys<'_, '_>, node: &Node) -> Done {
    let mut pending = 0;
    group.deliveries(EntryId::MIN, keys, &mut |_, _| {
        pending += 1;
        ControlFlow::Continue(())
    })?;
    let (read, lag) = read_and_left(group, last, length, keys, node)?;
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
    let each = group.consumers(keys)?.into_iter().map(|(name, consumer)| {
        Reply::map([
            (Reply::copied(b"name"), Reply::copied(&name)),
            (Reply::copied(b"pending"), Reply::count(held.get(&name).copied().unwrap_or(0))),
            (Reply::copied(b"idle"), idle(keys.now_ms(), consumer.seen_ms)),
        ])
    });
    Ok(Reply::Array(each.collect()))
}

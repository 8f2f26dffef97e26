//! The commands on the arrays of documents.

use std::sync::Arc;

use crdt::{Json, List, PathSegment};
use replica::Keys;
use serde_json::Value;

use crate::access::Access;
use crate::base::resp::Reply;
use crate::documents::json::format::Format;
use crate::documents::json::path::Path;
use crate::documents::json::reads::{inspect, reading};
use crate::documents::json::writes::editing;
use crate::documents::json::{Change, by_protocol, child, resp3_len, update};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::Events;
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::{Command, ONE_KEY, REMOVE, WRITE, on_keys};
use crate::pipeline::values::index_range;
use crate::types::document::limits::parse_json;

pub(crate) static COMMANDS: &[Command] = &[
    reading("JSON.ARRLEN", -2, "Returns the lengths of arrays.", length).takes("key [path]"),
    reading("JSON.ARRINDEX", -4, "Returns the first index of a value in arrays, or -1.", index)
        .takes("key path json [start [stop]]"),
    editing(
        ("JSON.ARRAPPEND", "json.arrappend"),
        -4,
        WRITE,
        "Appends to arrays. Concurrent elements are all kept.",
        insert,
    )
    .takes("key path json .."),
    editing(("JSON.ARRINSERT", "json.arrinsert"), -5, WRITE, "Inserts into arrays before an index.", insert)
        .takes("key path index json .."),
    on_keys(
        "JSON.ARRPOP",
        -2,
        REMOVE,
        ONE_KEY,
        "json",
        "Removes and returns an element of arrays, by default the last.",
        |arguments, via, node| by_protocol(pop, arguments, via, node),
    )
    .takes("key [FORMAT (STRINGS | EXPAND1 | EXPAND)] [path [index]]")
    .kind(Kind::Decides)
    .access(KeyAccess::All(Access::BOTH))
    .notifies(Events::IfWritten("json.arrpop")),
    editing(("JSON.ARRTRIM", "json.arrtrim"), 5, REMOVE, "Keeps only an inclusive range of arrays.", trim)
        .takes("key path start stop"),
];

fn len_of(json: &Json) -> Option<usize> {
    json.is_array().then(|| json.array().map_or(0, List::len))
}

/// Converts an index that counts from the end if it is negative. The result may be out of range.
fn absolute(index: i64, len: usize) -> i64 {
    if index < 0 { index.saturating_add(len as i64) } else { index }
}

fn optional(arguments: &Arguments<'_>, at: usize) -> Result<Option<i64>, Refused> {
    (at < arguments.len()).then(|| arguments.integer(at)).transpose()
}

fn length(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    inspect((arguments.get(1), &Path::optional(arguments, 0)?, "array"), keys, node, |json| {
        len_of(json).map(Reply::count)
    })
}

/// `stop` is exclusive, and 0 stands for the end.
fn index(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let path = Path::optional(arguments, 3)?;
    let wanted = parse_json(arguments.get(3), node)?;
    let start = optional(arguments, 4)?.unwrap_or(0);
    let stop = optional(arguments, 5)?.filter(|stop| *stop != 0);
    inspect((arguments.get(1), &path, "array"), keys, node, |json| {
        let len = len_of(json)?;
        let range = absolute(start, len)..stop.map_or(i64::MAX, |stop| absolute(stop, len));
        let mut elements = (0..).zip(json.array().into_iter().flat_map(List::iter));
        Some(Reply::Integer(
            elements.find(|(at, it)| range.contains(at) && it.to_value() == wanted).map_or(-1, |it| it.0),
        ))
    })
}

/// `JSON.ARRAPPEND` and `JSON.ARRINSERT`.
fn insert(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let index = arguments.is(0, "JSON.ARRINSERT").then(|| arguments.integer(3)).transpose()?;
    let values = arguments.skip(3 + usize::from(index.is_some())).map(|text| parse_json(text, node));
    let values: Vec<Value> = values.collect::<Result<_, _>>()?;
    update((arguments.get(1), &Path::parse(arguments.get(2))?, "an array"), keys, node, |place, json, plan| {
        let Some(len) = len_of(json) else { return Ok(None) };
        let at = usize::try_from(index.map_or(len as i64, |index| absolute(index, len))).ok().filter(|at| *at <= len);
        plan.add(place, Change::Insert(at.ok_or_else(|| Reply::error("ERR index out of bounds"))?, values.clone()))?;
        Ok(Some(Reply::count(len + values.len())))
    })
}

fn pop(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let (len, has_format) = (resp3_len(arguments), arguments.len() > 3 && arguments.is(2, "FORMAT"));
    let format = if has_format { Format::parse(&arguments.keyword(3), "STRINGS")? } else { Format::Text };
    let (path, index) = match (2 + 2 * usize::from(has_format)..len.unwrap_or(arguments.len())).collect::<Vec<_>>()[..]
    {
        _ if has_format && len.is_none() => return Err(Format::needs_resp3().into()),
        [] => (Path::parse(if has_format { b"$" } else { b"." })?, -1),
        [path] => (Path::parse(arguments.get(path))?, -1),
        [path, index] => (Path::parse(arguments.get(path))?, arguments.integer(index)?),
        _ => return Err(Reply::wrong_number_of_arguments("json.arrpop").into()),
    };
    if format != Format::Text && path.is_legacy {
        return Err(Reply::error("ERR this FORMAT needs a path that starts with $").into());
    }
    update((arguments.get(1), &path, "an array"), keys, node, |place, json, plan| {
        let Some(len) = len_of(json) else { return Ok(None) };
        let at = absolute(index, len).min(len as i64 - 1).max(0) as usize;
        let Some(element) = json.index(at) else { return Ok(Some(Reply::Null)) };
        plan.add(&child(place, PathSegment::Index(at)), Change::Remove)?;
        Ok(Some(format.reply(&element.to_value())))
    })
}

fn trim(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let path = Path::parse(arguments.get(2))?;
    let start = arguments.integer(3)?;
    let stop = arguments.integer(4)?;
    update((arguments.get(1), &path, "an array"), keys, node, |place, json, plan| {
        let Some(len) = len_of(json) else { return Ok(None) };
        let kept = index_range(len, start, stop);
        let mut others = (0..len).filter(|at| !kept.contains(at));
        others.try_for_each(|at| plan.add(&child(place, PathSegment::Index(at)), Change::Remove))?;
        Ok(Some(Reply::count(kept.len())))
    })
}

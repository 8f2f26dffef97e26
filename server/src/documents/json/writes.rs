//! The commands that set, merge and remove the values of documents, and edit booleans and strings.

use std::sync::Arc;

use crdt::{AwMap, DotStore as _, Json, List, PathSegment};
use replica::{Failure, Keys, Write};
use serde_json::Value;

use crate::access::Access;
use crate::base::resp::Reply;
use crate::documents::json::format::value_and_options;
use crate::documents::json::path::{Path, Place};
use crate::documents::json::{Change, Plan, child, existing, open, primitive, update};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::kind::{Kind, Options};
use crate::pipeline::spec::{Command, FlagNames, KeySpec, ONE_KEY, OnCoordinator, REMOVE, WRITE, on_coordinator};
use crate::types::document::limits::parse_json;

const ONLY_AT_ROOT: &str = "ERR new objects must be created at the root";

/// Builds the row of a command that reads and writes one document.
pub(super) const fn editing(
    (name, event): (&'static str, &'static str),
    arity: i64,
    flags: FlagNames,
    summary: &'static str,
    run: OnCoordinator,
) -> Command {
    on_coordinator(name, arity, flags, ONE_KEY, "json", summary, run)
        .access(KeyAccess::All(Access::BOTH))
        .notifies(Events::IfWritten(event))
}

pub(crate) static COMMANDS: &[Command] = &[
    editing(
        ("JSON.SET", "json.set"),
        -4,
        WRITE,
        "Sets values, or adds a member to an object. It writes only what differs.",
        set,
    )
    .takes("key path json [NX | XX] [FORMAT (JSON | BSON)]")
    .kind(Kind::DecidesWith(&["NX", "XX"], Options::From(4)))
    .notifies(Events::Custom(events::json_set)),
    on_coordinator(
        "JSON.MSET",
        -4,
        WRITE,
        KeySpec::Fixed(1, -1, 3),
        "json",
        "Sets values in documents of one slot, atomically.",
        mset,
    )
    .takes("(key path json) ..")
    .notifies(Events::Custom(events::json_mset)),
    editing(("JSON.MERGE", "json.merge"), -4, WRITE, "Applies a merge patch (RFC 7396).", merge)
        .takes("key path json [FORMAT (JSON | BSON)]"),
    editing(("JSON.DEL", "json.del"), -2, REMOVE, "Removes values; at the root, the key.", del).takes("key [path]"),
    editing(("JSON.FORGET", "json.del"), -2, REMOVE, "Is another name of JSON.DEL.", del).takes("key [path]"),
    editing(("JSON.CLEAR", "json.clear"), -2, REMOVE, "Empties objects and arrays, and sets numbers to 0.", clear)
        .takes("key [path]"),
    editing(
        ("JSON.COMPACT", "json.compact"),
        2,
        REMOVE,
        "Forgets all that was removed from a document. Devices that are away may have to rebase.",
        compact,
    )
    .takes("key"),
    editing(("JSON.TOGGLE", "json.toggle"), -2, WRITE, "Negates booleans.", toggle).takes("key [path]"),
    editing(("JSON.STRAPPEND", "json.strappend"), -3, WRITE, "Appends to strings.", strappend).takes("key [path] json"),
    editing(
        ("JSON.TOTEXT", "json.totext"),
        -2,
        WRITE,
        "Makes strings texts, which devices can edit together, and returns their lengths.",
        to_text,
    )
    .takes("key [path]"),
];

/// Writes to the places of a path, or creates its place. Replies nil if neither is possible or allowed.
fn write_at(
    (key, path): (&[u8], &Path),
    (may_create, may_replace): (bool, bool),
    keys: &mut Keys<'_, '_>,
    node: &Host,
    plan: impl Fn(&[PathSegment], Option<&Json>, &mut Plan<'_>) -> Result<(), Reply>,
) -> Done {
    let mut document = open(key, keys, node)?;
    let mut edits = Plan::new(node);
    if !document.exists() && !path.is_root() && may_create {
        return Err(Reply::error(ONLY_AT_ROOT).into());
    }
    // A device creates the key before it uploads its first edit, which may never come.
    let is_blank = !may_replace && document.json().is_bottom();
    let found = if document.exists() && !is_blank { path.find(document.json(), node)? } else { Vec::new() };
    match found.is_empty() {
        false if may_replace => found.iter().try_for_each(|(place, json)| plan(place, Some(json), &mut edits))?,
        true if may_create => match path.place_to_create(document.json())? {
            Some(place) => plan(&place, None, &mut edits)?,
            None => return Ok(Reply::Null),
        },
        _ => return Ok(Reply::Null),
    }
    edits.execute(&mut document, keys).map(|()| Reply::ok())
}

fn set_value(at: (&[u8], &Path), value: &Value, allowed: (bool, bool), keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    write_at(at, allowed, keys, node, |place, _, plan| {
        plan.is_whole |= place.is_empty();
        plan.add(place, Change::Set(value.clone()))
    })
}

fn set(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let path = Path::parse(arguments.get(2))?;
    let (value, options) = value_and_options(arguments, node)?;
    let allowed = match &options[..] {
        [] => (true, true),
        [only] if only == "NX" => (true, false),
        [only] if only == "XX" => (false, true),
        _ => return Err(Reply::syntax_error().into()),
    };
    set_value((arguments.get(1), &path), &value, allowed, keys, node)
}

fn mset(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    if arguments.len() % 3 != 1 {
        return Err(Reply::wrong_number_of_arguments("json.mset").into());
    }
    let parse =
        |at| Ok((arguments.get(at), Path::parse(arguments.get(at + 1))?, parse_json(arguments.get(at + 2), node)?));
    let writes = (1..arguments.len()).step_by(3).map(parse).collect::<Result<Vec<_>, Reply>>()?;
    // A failure after the first write rolls back a whole script or transaction, so the keys are checked before it.
    let mut checked = std::collections::BTreeSet::new();
    for (key, path, _) in writes.iter().filter(|(key, ..)| checked.insert(*key)) {
        if !open(key, keys, node)?.exists() && !path.is_root() {
            return Err(Reply::error(ONLY_AT_ROOT).into());
        }
    }
    let events = keys.events();
    for (key, path, value) in &writes {
        let refused = match set_value((key, path), value, (true, true), keys, node) {
            Ok(Reply::Null) => path.missing(),
            Ok(_) => continue,
            Err(refused) => refused.into_reply(node)?,
        };
        return match refused {
            Reply::Error(why) if keys.events() > events => Err(Refused::Abort(Failure::Application(why.into()))),
            refused => Err(refused.into()),
        };
    }
    Ok(Reply::ok())
}

/// Returns a merge patch as a new value, in which `null` removes nothing.
fn without_nulls(patch: &Value) -> Value {
    let Value::Object(members) = patch else { return patch.clone() };
    members.iter().filter(|(_, it)| !it.is_null()).map(|(key, member)| (key.clone(), without_nulls(member))).collect()
}

fn plan_merge(place: &[PathSegment], before: Option<&Json>, patch: &Value, plan: &mut Plan<'_>) -> Result<(), Reply> {
    match (patch, before) {
        (Value::Null, _) if place.is_empty() => plan.add(place, Change::Set(Value::Null)),
        (Value::Null, None) => Ok(()),
        (Value::Null, Some(_)) => plan.add(place, Change::Remove),
        (Value::Object(members), Some(before)) if before.is_object() => members.iter().try_for_each(|(key, member)| {
            plan_merge(&child(place, PathSegment::Name(key.clone())), before.key(key), member, plan)
        }),
        _ => plan.add(place, Change::Set(without_nulls(patch))),
    }
}

fn merge(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let path = Path::parse(arguments.get(2))?;
    let (patch, options) = value_and_options(arguments, node)?;
    if !options.is_empty() {
        return Err(Reply::syntax_error().into());
    }
    write_at((arguments.get(1), &path), (true, true), keys, node, |place, before, plan| {
        plan_merge(place, before, &patch, plan)
    })
}

/// Returns the selected places that are not inside another, in order.
fn outermost(mut found: Vec<(Place, &Json)>) -> Vec<(Place, &Json)> {
    found.sort_by(|(one, _), (other, _)| one.cmp(other));
    found.dedup_by(|(inner, _), (outer, _)| inner.starts_with(outer));
    found
}

fn del(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let path = Path::optional(arguments, 0)?;
    let mut document = open(key, keys, node)?;
    let mut plan = Plan::new(node);
    if path.is_root() || !document.exists() {
        return Ok(Reply::count(keys.apply(key, &Write::RemoveKey)?.changed as usize));
    }
    outermost(path.find(document.json(), node)?).iter().try_for_each(|(place, _)| plan.add(place, Change::Remove))?;
    let removed = plan.changes.len();
    plan.execute(&mut document, keys)?;
    // As in RedisJSON, the key goes with its last member. A device would take that for a deletion.
    let root = document.json();
    if removed > 0 && root.object().is_none() && root.array().is_none() && !document.has_devices {
        // The edit has put its hidden values into the history, so the document need not be decoded again.
        keys.with_intent(replica::Intent::Resolve, |keys| keys.apply(key, &Write::RemoveKey))?;
    }
    Ok(Reply::count(removed))
}

fn clear(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let path = Path::optional(arguments, 0)?;
    let mut document = existing(arguments.get(1), keys, node)?;
    let mut plan = Plan::new(node);
    let mut cleared = 0;
    for (place, json) in outermost(path.find(document.json(), node)?) {
        let before = plan.changes.len();
        let names = json.object().into_iter().flat_map(AwMap::iter).map(|(key, _)| PathSegment::Name(key.clone()));
        let mut inner = names.chain((0..json.array().map_or(0, List::len)).map(PathSegment::Index));
        inner.try_for_each(|segment| plan.add(&child(&place, segment), Change::Remove))?;
        if primitive(json).and_then(|value| value.as_f64()).is_some_and(|number| number != 0.0) {
            plan.add(&place, Change::Set(0.into()))?;
        }
        cleared += usize::from(plan.changes.len() > before);
    }
    plan.execute(&mut document, keys).map(|()| Reply::count(cleared))
}

fn compact(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    existing(arguments.get(1), keys, node)?.compact(keys)?;
    Ok(Reply::ok())
}

fn toggle(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let path = Path::optional(arguments, 0)?;
    update((arguments.get(1), &path, "a bool"), keys, node, |place, json, plan| {
        let Some(Value::Bool(before)) = primitive(json) else { return Ok(None) };
        plan.add(place, Change::Set((!before).into()))?;
        Ok(Some(if path.is_legacy { Reply::bulk((!before).to_string()) } else { Reply::Integer((!before).into()) }))
    })
}

/// A text is appended to. A plain string is replaced, because two nodes that converted it would each keep a copy.
fn strappend(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let path = if arguments.len() == 3 { Path::parse(b".")? } else { Path::optional(arguments, 1)? };
    let Value::String(tail) = parse_json(arguments.get(arguments.len() - 1), node)? else {
        return Err(Reply::error("WRONGTYPE wrong type of value - expected a JSON string").into());
    };
    update((arguments.get(1), &path, "a string"), keys, node, |place, json, plan| {
        let Some(Value::String(head)) = primitive(json) else { return Ok(None) };
        let len = head.len() + tail.len();
        let change = if json.is_text() { Change::Append(tail.clone()) } else { Change::Set((head + &tail).into()) };
        plan.add(place, change)?;
        Ok(Some(Reply::count(len)))
    })
}

fn to_text(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    update((arguments.get(1), &Path::optional(arguments, 0)?, "a string"), keys, node, |place, json, plan| {
        let Some(Value::String(string)) = primitive(json) else { return Ok(None) };
        if !json.is_text() {
            plan.add(place, Change::Append(String::new()))?;
        }
        Ok(Some(Reply::count(string.len())))
    })
}

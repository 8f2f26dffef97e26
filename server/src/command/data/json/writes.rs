//! The commands that set, merge and remove the values of documents, and edit numbers, booleans and strings.

use std::sync::Arc;

use crdt::{AwMap, DotStore as _, Json, List, PathSegment};
use replica::{Failure, Keys, Write};
use serde_json::{Number, Value};

use crate::acl::Access;
use crate::command::data::json::path::{Path, Place};
use crate::command::data::json::{Change, Plan, by_protocol, child, existing, is_resp3, open, primitive, update};
use crate::command::limits::parse_json;
use crate::command::spec::access::KeyAccess;
use crate::command::spec::events::{self, Events};
use crate::command::spec::{
    Command, FlagNames, KeySpec, ONE_KEY, OnCoordinator, REMOVE, WRITE, on_connection, on_coordinator,
};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::error::{Done, Refused};
use crate::resp::Reply;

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

const fn arithmetic((name, event): (&'static str, &'static str), summary: &'static str) -> Command {
    let row = on_connection(name, -4, WRITE, ONE_KEY, "json", summary, by_protocol).and_on_coordinator(compute);
    row.access(KeyAccess::All(Access::BOTH)).notifies(Events::IfWritten(event))
}

pub(crate) static COMMANDS: &[Command] = &[
    editing(
        ("JSON.SET", "json.set"),
        -4,
        WRITE,
        "key path json [NX | XX]: sets values, or adds a member to an object.",
        set,
    ),
    on_coordinator(
        "JSON.MSET",
        -4,
        WRITE,
        KeySpec::Fixed(1, -1, 3),
        "json",
        "key path json [key path json ..]: sets values in documents of one slot, atomically.",
        mset,
    )
    .notifies(Events::Custom(events::json_mset)),
    editing(("JSON.MERGE", "json.merge"), 4, WRITE, "key path json: applies a merge patch (RFC 7396).", merge),
    editing(("JSON.DEL", "json.del"), -2, REMOVE, "key [path]: removes values; at the root, the key.", del),
    editing(("JSON.FORGET", "json.del"), -2, REMOVE, "key [path]: another name of JSON.DEL.", del),
    editing(
        ("JSON.CLEAR", "json.clear"),
        -2,
        REMOVE,
        "key [path]: empties objects and arrays, and sets numbers to 0.",
        clear,
    ),
    arithmetic(("JSON.NUMINCRBY", "json.numincrby"), "key path number: adds to numbers. Concurrent increments add up."),
    arithmetic(("JSON.NUMMULTBY", "json.nummultby"), "key path number: sets numbers to their products with it."),
    editing(("JSON.TOGGLE", "json.toggle"), -2, WRITE, "key [path]: negates booleans.", toggle),
    editing(("JSON.STRAPPEND", "json.strappend"), -3, WRITE, "key [path] json: appends to strings.", strappend),
    editing(
        ("JSON.TOTEXT", "json.totext"),
        -2,
        WRITE,
        "key [path]: makes strings texts, which devices can edit together, and returns their lengths.",
        to_text,
    ),
];

/// Writes to the places of a path, or creates its place. Replies nil if neither is possible or allowed.
fn write_at(
    (key, path): (&[u8], &Path),
    (may_create, may_replace): (bool, bool),
    keys: &mut Keys<'_, '_>,
    node: &Node,
    plan: impl Fn(&[PathSegment], Option<&Json>, &mut Plan<'_>) -> Result<(), Reply>,
) -> Done {
    let mut document = open(key, keys, node)?;
    let mut edits = Plan::new(node);
    if !document.exists() && !path.is_root() && may_create {
        return Err(Reply::error("ERR new objects must be created at the root").into());
    }
    // A device creates the key before it uploads its first edit, which may never come.
    let is_blank = !may_replace && document.json().is_bottom();
    let found = if document.exists() && !is_blank { path.find(document.json()) } else { Vec::new() };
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

fn set_value(at: (&[u8], &Path), value: &Value, allowed: (bool, bool), keys: &mut Keys<'_, '_>, node: &Node) -> Done {
    write_at(at, allowed, keys, node, |place, _, plan| plan.add(place, Change::Set(value.clone())))
}

fn set(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let allowed = match (arguments.len(), arguments.keyword(4).as_str()) {
        (4, _) => (true, true),
        (5, "NX") => (true, false),
        (5, "XX") => (false, true),
        _ => return Err(Reply::syntax_error().into()),
    };
    let path = Path::parse(arguments.get(2))?;
    let value = parse_json(arguments.get(3), node)?;
    set_value((arguments.get(1), &path), &value, allowed, keys, node)
}

fn mset(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    if arguments.len() % 3 != 1 {
        return Err(Reply::wrong_number_of_arguments("json.mset").into());
    }
    let parse =
        |at| Ok((arguments.get(at), Path::parse(arguments.get(at + 1))?, parse_json(arguments.get(at + 2), node)?));
    let writes = (1..arguments.len()).step_by(3).map(parse).collect::<Result<Vec<_>, Reply>>()?;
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

fn merge(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let path = Path::parse(arguments.get(2))?;
    let patch = parse_json(arguments.get(3), node)?;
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

fn del(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let key = arguments.get(1);
    let path = Path::optional(arguments, 0)?;
    let mut document = open(key, keys, node)?;
    let mut plan = Plan::new(node);
    if path.is_root() || !document.exists() {
        return Ok(Reply::count(keys.apply(key, &Write::RemoveKey)?.changed as usize));
    }
    outermost(path.find(document.json())).iter().try_for_each(|(place, _)| plan.add(place, Change::Remove))?;
    let removed = plan.changes.len();
    plan.execute(&mut document, keys).map(|()| Reply::count(removed))
}

fn clear(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let path = Path::optional(arguments, 0)?;
    let mut document = existing(arguments.get(1), keys, node)?;
    let mut plan = Plan::new(node);
    let mut cleared = 0;
    for (place, json) in outermost(path.find(document.json())) {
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

fn product(one: &Number, other: &Number) -> Option<Number> {
    let exact = one.as_i64().zip(other.as_i64()).and_then(|(one, other)| one.checked_mul(other));
    exact.map(Number::from).or_else(|| Number::from_f64(one.as_f64()? * other.as_f64()?))
}

/// `JSON.NUMINCRBY` and `JSON.NUMMULTBY`.
fn compute(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let is_array = is_resp3(arguments, 4)?;
    let path = Path::parse(arguments.get(2))?;
    let Value::Number(by) = parse_json(arguments.get(3), node)? else {
        return Err(Reply::error("ERR bad input number").into());
    };
    let mut document = existing(arguments.get(1), keys, node)?;
    let mut plan = Plan::new(node);
    let mut places = Vec::new();
    for (place, json) in path.find(document.json()) {
        let Some(Value::Number(number)) = primitive(json) else {
            places.push(None);
            continue;
        };
        let change = match arguments.is(0, "JSON.NUMINCRBY") {
            true => Change::Add(by.clone()),
            false => {
                Change::Set(product(&number, &by).ok_or_else(|| Reply::error("ERR result is not a number"))?.into())
            }
        };
        plan.add(&place, change)?;
        places.push(Some(place));
    }
    plan.execute(&mut document, keys)?;
    let now = |place: &Option<Place>| {
        place.as_ref().and_then(|it| document.json().at(it)).map_or(Value::Null, Json::to_value)
    };
    let values: Vec<Value> = places.iter().map(now).collect();
    let number =
        |value: &Value| value.as_i64().map(Reply::Integer).or(value.as_f64().map(Reply::Double)).unwrap_or(Reply::Null);
    match values.iter().rfind(|value| !value.is_null()) {
        None if path.is_legacy => Err(path.type_mismatch("a number").into()),
        _ if is_array => Ok(Reply::Array(values.iter().map(number).collect())),
        Some(last) if path.is_legacy => Ok(Reply::bulk(last.to_string())),
        _ => Ok(Reply::bulk(Value::from(values).to_string())),
    }
}

fn toggle(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let path = Path::optional(arguments, 0)?;
    update((arguments.get(1), &path, "a bool"), keys, node, |place, json, plan| {
        let Some(Value::Bool(before)) = primitive(json) else { return Ok(None) };
        plan.add(place, Change::Set((!before).into()))?;
        Ok(Some(if path.is_legacy { Reply::bulk((!before).to_string()) } else { Reply::Integer((!before).into()) }))
    })
}

/// A text is appended to. A plain string is replaced, because two nodes that converted it would each keep a copy.
fn strappend(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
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

fn to_text(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    update((arguments.get(1), &Path::optional(arguments, 0)?, "a string"), keys, node, |place, json, plan| {
        let Some(Value::String(string)) = primitive(json) else { return Ok(None) };
        if !json.is_text() {
            plan.add(place, Change::Append(String::new()))?;
        }
        Ok(Some(Reply::count(string.len())))
    })
}

/// Executes `DOT.RESOLVE key how [argument] PATH path`, which replaces the siblings at each selected place.
pub(in crate::command) fn resolve(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Node) -> Done {
    let how = arguments.keyword(2);
    let path = Path::parse(arguments.get(arguments.len() - 1))?;
    let mut document = existing(arguments.get(1), keys, node)?;
    let mut plan = Plan::new(node);
    let found = path.find(document.json());
    if found.is_empty() {
        return Err(path.missing().into());
    }
    let order = |one: &Value, other: &Value| match one.as_f64().zip(other.as_f64()) {
        Some((one, other)) => one.total_cmp(&other),
        None => one.to_string().cmp(&other.to_string()),
    };
    for (place, json) in found.iter().filter(|(_, json)| json.has_conflict() || (path.is_singular() && how == "VALUE"))
    {
        let mut siblings = json.conflicts().into_iter();
        let count = siblings.len();
        let chosen = match how.as_str() {
            "LWW" => siblings.next(),
            "MIN" => siblings.min_by(order),
            "MAX" => siblings.max_by(order),
            "PICK" => {
                usize::try_from(arguments.integer(3)?).ok().and_then(|number| siblings.nth(number.checked_sub(1)?))
            }
            "VALUE" => Some(parse_json(arguments.get(3), node)?),
            _ => return Err(Reply::syntax_error().into()),
        };
        let why = || Reply::error(format!("ERR PICK takes a number from 1 to {count}, as DOT.GET lists them"));
        plan.add(place, Change::Set(chosen.ok_or_else(why)?))?;
    }
    plan.execute(&mut document, keys).map(|()| Reply::Array(vec![Reply::Null, Reply::Integer(1)]))
}

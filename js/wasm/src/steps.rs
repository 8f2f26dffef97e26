//! Paths, and the steps of an edit as `js/src/draft.ts` records them.

use std::error::Error;

use crdt::prelude::EditError;
use crdt::{Edit, Json, MAX_DEPTH, PathSegment, Unit};
use serde_json::Value;

use crate::text;

pub(crate) fn index(value: &Value) -> Result<usize, &'static str> {
    value.as_u64().and_then(|index| usize::try_from(index).ok()).ok_or("an index must be a natural number")
}

pub(crate) fn path(value: &Value) -> Result<Vec<PathSegment>, &'static str> {
    let segment = |it: &Value| match it {
        Value::String(name) => Ok(PathSegment::Name(name.clone())),
        Value::Object(record) => record.get("id").cloned().map(PathSegment::id).ok_or("a record is named as { id }"),
        _ => index(it).map(PathSegment::Index),
    };
    value.as_array().ok_or("a path must be an array of keys and indexes")?.iter().map(segment).collect()
}

pub(crate) fn path_value(path: &[PathSegment]) -> Value {
    path.iter()
        .map(|it| if let PathSegment::Index(index) = it { (*index).into() } else { Value::from(it.to_string()) })
        .collect()
}

/// Refuses to replace a value of another type than the wanted one. `null` may become anything.
fn require(place: &mut Edit<'_, Json>, wanted: &str) -> Result<(), String> {
    match place.type_name() {
        found if found == wanted || found == "null" => Ok(()),
        "string" if wanted == "text" => Err("found a plain string; make it a text with setText or JSON.TOTEXT".into()),
        "array" if wanted == "object" => Err("found an array, whose index must be a number".into()),
        found => Err(format!("expected {wanted}, found {found}")),
    }
}

/// Refuses a destination whose path leads through a value of another type.
fn require_way(path: &[PathSegment], place: &mut Edit<'_, Json>) -> Result<(), Box<dyn Error>> {
    let Some((first, rest)) = path.split_first() else { return Ok(()) };
    require(place, if matches!(first, PathSegment::Name(_)) { "object" } else { "array" })?;
    if rest.is_empty() {
        return Ok(());
    }
    place.at(std::slice::from_ref(first), |inner| Ok(require_way(rest, inner)))?
}

fn move_to(from: &[PathSegment], to: &[PathSegment], root: &mut Edit<'_, Json>) -> Result<(), Box<dyn Error>> {
    if to.len() <= MAX_DEPTH.into() {
        require_way(to, root)?;
    }
    root.move_value(from, to).map_err(|why| match why {
        EditError::TooDeep => {
            "a value cannot move into itself, to or from the root, or beyond the deepest level".into()
        }
        EditError::OutOfRange { len: 0, .. } => "there is no such value or index".into(),
        other => other.into(),
    })
}

/// Executes `[name, path, argument ..]`, of whose path `rest` is left.
fn execute(step: &Value, rest: &[PathSegment], it: &mut Edit<'_, Json>) -> Result<(), Box<dyn Error>> {
    let (first, second) = (&step[2], &step[3]);
    Ok(match (text(&step[0])?, rest) {
        _ if rest.len() > MAX_DEPTH.into() => Err(EditError::TooDeep),
        ("moveTo", _) => return move_to(rest, &path(first)?, it),
        ("remove", _) => it.remove_at(rest),
        (_, [record @ PathSegment::Id(id), rest @ ..]) => {
            let index = it.index_of(record).map_err(|_| format!("there is no record with the id {id}"))?;
            return execute(step, rest, &mut it.index(index)?);
        }
        (_, [PathSegment::Index(index), rest @ ..]) => return execute(step, rest, &mut it.index(*index)?),
        (_, [PathSegment::Name(name), rest @ ..]) => {
            require(it, "object")?;
            return execute(step, rest, &mut it.key(name));
        }
        ("set", []) => it.set(first.clone()),
        ("replaceSibling", []) => it.replace_sibling(first, second.clone()),
        ("setText", []) => it.set_text(text(first)?),
        ("add", []) => {
            require(it, "number")?;
            let amount = first.as_f64().ok_or("an amount must be a number")?;
            if let Some(whole) = first.as_i64() { it.add(whole) } else { it.add_float(amount) }
        }
        ("splice", []) => {
            require(it, "text")?;
            let at = index(first)?;
            it.text().splice(Unit::Utf16, at..at.saturating_add(index(second)?), text(&step[4])?)
        }
        (name, _) => {
            require(it, "array")?;
            match name {
                "push" => it.array().push()?.set(first.clone()),
                "insert" => it.array().insert(index(first)?)?.set(second.clone()),
                _ => it.array().move_to(index(first)?, index(second)?),
            }
        }
    }?)
}

pub(crate) fn edit(steps: &Value, root: &mut Edit<'_, Json>) -> Result<(), Box<dyn Error>> {
    steps.as_array().into_iter().flatten().try_for_each(|step| {
        let name = text(&step[0])?;
        Ok(execute(step, &path(&step[1])?, root).map_err(|why| format!("{name} at {}: {why}", step[1]))?)
    })
}

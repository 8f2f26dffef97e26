//! Paths into a document: JSONPath, which starts with `$`, and RedisJSON's legacy form, which does not.

mod parser;
mod patterns;
mod query;
mod regex;

use std::fmt::Write as _;

use crdt::{Json, List, PathSegment};
use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::documents::json::meter::{Meter, place_bytes};
use crate::documents::json::path::query::{Purpose, Query, Segment};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;

/// The path from the root to a value.
pub(crate) type Place = Vec<PathSegment>;

enum Selector {
    Name(String),
    /// A negative index counts from the end.
    Index(i64),
}

enum Form {
    Singular(Vec<Selector>),
    Query(Vec<Segment>),
}

pub(crate) struct Path {
    /// The path as JSONPath.
    text: String,
    /// Whether replies have one value in place of an array.
    pub(super) is_legacy: bool,
    form: Form,
    /// A command parses all its paths first, so they share one time limit from here on.
    parsed_at: Instant,
}

/// Splits the first selector off a path of only names and indexes.
fn selector(text: &str) -> Option<(Selector, &str)> {
    let Some(inner) = text.strip_prefix('[').or_else(|| text.strip_prefix(".[")).map(str::trim_start) else {
        let after = text.strip_prefix('.')?;
        let (name, rest) = after.split_at(after.find(['.', '[']).unwrap_or(after.len()));
        return (!name.is_empty() && !name.contains(['*', ']', '(', ')']))
            .then(|| (Selector::Name(name.to_owned()), rest));
    };
    let (selector, rest) = if inner.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(inner).into_iter();
        (Selector::Name(strings.next()?.ok()?), &inner[strings.byte_offset()..])
    } else if let Some(quoted) = inner.strip_prefix('\'') {
        let (name, rest) = quoted.split_once('\'').filter(|(name, _)| !name.contains('\\'))?;
        (Selector::Name(name.to_owned()), rest)
    } else {
        let (index, rest) = inner.split_at(inner.find(']')?);
        (Selector::Index(index.trim().parse().ok()?), rest)
    };
    Some((selector, rest.trim_start().strip_prefix(']')?))
}

fn singular(mut text: &str) -> Option<Vec<Selector>> {
    let mut selectors = Vec::new();
    while !text.is_empty() {
        let (next, rest) = selector(text)?;
        // No document is that deep, so further selectors change nothing.
        if selectors.len() <= usize::from(crdt::MAX_DEPTH) + 1 {
            selectors.push(next);
        }
        text = rest;
    }
    Some(selectors)
}

fn follow<'j>(selectors: &[Selector], root: &'j Json) -> Option<(Place, &'j Json)> {
    selectors.iter().try_fold((Vec::new(), root), |(mut place, json), selector| {
        place.push(match selector {
            Selector::Name(name) => PathSegment::Name(name.clone()),
            Selector::Index(index @ ..0) => {
                PathSegment::Index(json.array().map(List::len)?.checked_add_signed(*index as isize)?)
            }
            Selector::Index(index) => PathSegment::Index(*index as usize),
        });
        json.at(&place[place.len() - 1..]).map(|inner| (place, inner))
    })
}

/// Formats a place as a path.
pub(crate) fn text_of(place: &[PathSegment]) -> String {
    let mut text = "$".to_owned();
    for segment in place {
        // Writing into a string does not fail.
        let _ = match segment {
            PathSegment::Name(name) if !name.is_empty() && name.chars().all(char::is_alphanumeric) => {
                write!(text, ".{name}")
            }
            PathSegment::Name(name) => write!(text, "[{}]", serde_json::Value::from(name.as_str())),
            index => write!(text, "[{index}]"),
        };
    }
    text
}

impl Path {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Reply> {
        let given = std::str::from_utf8(bytes).map_err(|_| Reply::error("ERR a path must be UTF-8"))?;
        let is_legacy = given != "$" && !given.starts_with("$.") && !given.starts_with("$[");
        let text = match given {
            "" | "." => "$".to_owned(),
            _ if !is_legacy => given.to_owned(),
            _ if given.starts_with(['.', '[']) => format!("${given}"),
            _ => format!("$.{given}"),
        };
        let form = match singular(&text[1..]) {
            Some(selectors) => Form::Singular(selectors),
            None => Form::Query(parser::parse(&text).map_err(Reply::error)?),
        };
        Ok(Self { text, is_legacy, form, parsed_at: Instant::now() })
    }

    /// Parses the optional path that is the last argument but for `more` others. The default is the root.
    pub(crate) fn optional(arguments: &Arguments<'_>, more: usize) -> Result<Self, Reply> {
        match arguments.len() > 3 + more {
            true => Err(Reply::wrong_number_of_arguments(&arguments.text(0).to_ascii_lowercase())),
            false => Self::parse(arguments.get(2)),
        }
    }

    pub(super) fn is_root(&self) -> bool {
        self.text == "$"
    }

    pub(crate) fn is_singular(&self) -> bool {
        matches!(self.form, Form::Singular(_))
    }

    /// Returns a meter for the path's command.
    pub(crate) fn meter(&self, node: &Host) -> Meter {
        Meter::new(self.parsed_at, node)
    }

    /// Returns the selected values in order, each as often as it is selected.
    pub(crate) fn values<'j>(&'j self, root: &'j Json, node: &Host) -> Result<Vec<&'j Json>, Reply> {
        Ok(match &self.form {
            Form::Singular(selectors) => Vec::from_iter(follow(selectors, root).map(|(_, json)| json)),
            Form::Query(segments) => {
                Query::run(segments, root, Purpose::Read, &self.meter(node))?.iter().map(|it| it.json).collect()
            }
        })
    }

    /// As [`Self::values`], with the place of each.
    pub(crate) fn places<'j>(&'j self, root: &'j Json, node: &Host) -> Result<Vec<(Place, &'j Json)>, Reply> {
        self.select(root, Purpose::Read, node)
    }

    /// Returns the places that a write edits, each once, with their values.
    pub(crate) fn find<'j>(&'j self, root: &'j Json, node: &Host) -> Result<Vec<(Place, &'j Json)>, Reply> {
        self.select(root, Purpose::Write, node)
    }

    fn select<'j>(&'j self, root: &'j Json, purpose: Purpose, node: &Host) -> Result<Vec<(Place, &'j Json)>, Reply> {
        let segments = match &self.form {
            Form::Singular(selectors) => return Ok(Vec::from_iter(follow(selectors, root))),
            Form::Query(segments) => segments,
        };
        let meter = self.meter(node);
        let mut found = Vec::new();
        for reached in Query::run(segments, root, purpose, &meter)? {
            let place = reached.place();
            // The plan of the edits holds a copy.
            meter.charge(2 * place_bytes(&place))?;
            found.push((place, reached.json));
        }
        Ok(found)
    }

    /// Returns the place at which a write creates the value of a path that selects none: a new member of an object.
    pub(super) fn place_to_create(&self, root: &Json) -> Result<Option<Place>, Reply> {
        let Form::Singular(selectors) = &self.form else { return Err(Reply::error("ERR wrong static path")) };
        let Some((last, above)) = selectors.split_last() else { return Ok(Some(Vec::new())) };
        match (last, follow(above, root)) {
            (Selector::Name(name), Some((place, parent))) if parent.is_object() => {
                Ok(Some(super::child(&place, PathSegment::Name(name.clone()))))
            }
            (Selector::Index(_), Some((_, parent))) if parent.is_array() || parent.is_object() => {
                Err(Reply::error("ERR array index out of range"))
            }
            _ => Ok(None),
        }
    }

    /// Returns the error for a legacy path that selects nothing.
    pub(crate) fn missing(&self) -> Reply {
        Reply::error(format!("ERR Path '{}' does not exist", self.text))
    }

    /// Returns the error for a legacy path that selects nothing of the wanted type.
    pub(super) fn type_mismatch(&self, wanted: &str) -> Reply {
        Reply::error(format!("ERR Path '{}' does not exist or not {wanted}", self.text))
    }
}

//! Paths into a document: JSONPath (RFC 9535), which starts with `$`, and RedisJSON's legacy form, which does not.
//!
//! A path of only names and indexes is followed in the document. Any other is evaluated on a copy of the whole value.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crdt::{Json, List, PathSegment};
use serde_json_path::{JsonPath, PathElement};

use crate::request::arguments::Arguments;
use crate::resp::Reply;

/// The limits on a path with wildcards or filters. Parsing takes time exponential in its nesting, and evaluation in its descents.
const MAX_QUERY_BYTES: usize = 1_024;
const MAX_NESTING: usize = 6;
const MAX_DESCENTS: usize = 3;

/// The path from the root to a value.
pub(super) type Place = Vec<PathSegment>;

enum Selector {
    Name(String),
    /// A negative index counts from the end.
    Index(i64),
}

enum Form {
    Singular(Vec<Selector>),
    Query(JsonPath),
}

pub(super) struct Path {
    /// The path as JSONPath.
    text: String,
    /// Whether replies have one value in place of an array.
    pub(super) is_legacy: bool,
    form: Form,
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
        selectors.push(next);
        text = rest;
    }
    Some(selectors)
}

/// Returns the greatest nesting of brackets outside strings.
fn nesting(text: &str) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some(_), '\\') => drop(characters.next()),
            (Some(open), _) => quote = quote.filter(|_| character != open),
            (None, '"' | '\'') => quote = Some(character),
            (None, '(' | '[') => depth += 1,
            (None, ')' | ']') => depth = depth.saturating_sub(1),
            (None, _) => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

fn query(text: &str) -> Result<JsonPath, Reply> {
    if text.len() > MAX_QUERY_BYTES || nesting(text) > MAX_NESTING || text.matches("..").count() > MAX_DESCENTS {
        return Err(Reply::error(format!(
            "ERR a path with wildcards or filters is limited to {MAX_QUERY_BYTES} bytes, {MAX_NESTING} levels of brackets and {MAX_DESCENTS} descents"
        )));
    }
    JsonPath::parse(text).map_err(|why| Reply::error(format!("ERR invalid JSONPath: {why}")))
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
pub(super) fn text_of(place: &[PathSegment]) -> String {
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
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, Reply> {
        let given = std::str::from_utf8(bytes).map_err(|_| Reply::error("ERR a path must be UTF-8"))?;
        let is_legacy = given != "$" && !given.starts_with("$.") && !given.starts_with("$[");
        let text = match given {
            "" | "." => "$".to_owned(),
            _ if !is_legacy => given.to_owned(),
            _ if given.starts_with(['.', '[']) => format!("${given}"),
            _ => format!("$.{given}"),
        };
        let form = singular(&text[1..]).map_or_else(|| query(&text).map(Form::Query), |all| Ok(Form::Singular(all)))?;
        Ok(Self { text, is_legacy, form })
    }

    /// Parses the optional path that is the last argument but for `more` others. The default is the root.
    pub(super) fn optional(arguments: &Arguments<'_>, more: usize) -> Result<Self, Reply> {
        match arguments.len() > 3 + more {
            true => Err(Reply::wrong_number_of_arguments(&arguments.text(0).to_ascii_lowercase())),
            false => Self::parse(arguments.get(2)),
        }
    }

    pub(super) fn is_root(&self) -> bool {
        self.text == "$"
    }

    pub(super) fn is_singular(&self) -> bool {
        matches!(self.form, Form::Singular(_))
    }

    /// Returns the selected values in order, each once.
    pub(super) fn find<'j>(&self, root: &'j Json) -> Vec<(Place, &'j Json)> {
        let query = match &self.form {
            Form::Singular(selectors) => return Vec::from_iter(follow(selectors, root)),
            Form::Query(query) => query,
        };
        let segment = |element: &PathElement<'_>| match element {
            PathElement::Name(name) => PathSegment::Name((*name).to_owned()),
            PathElement::Index(index) => PathSegment::Index(*index),
        };
        let value = root.to_value();
        let mut seen = BTreeSet::new();
        let found = query.query_located(&value);
        let places = found.locations().map(|location| location.iter().map(segment).collect::<Place>());
        places
            .filter(|place| seen.insert(place.clone()))
            .filter_map(|place| root.at(&place).map(|json| (place, json)))
            .collect()
    }

    /// Returns the place at which a write creates the value of a path that selects none: a new member of an object.
    pub(super) fn place_to_create(&self, root: &Json) -> Result<Option<Place>, Reply> {
        let Form::Singular(selectors) = &self.form else { return Err(Reply::error("ERR wrong static path")) };
        let Some((last, above)) = selectors.split_last() else { return Ok(Some(Vec::new())) };
        match (last, follow(above, root)) {
            (Selector::Name(name), Some((place, parent))) if parent.is_object() => {
                Ok(Some(super::child(&place, PathSegment::Name(name.clone()))))
            }
            (Selector::Index(_), Some((_, parent))) if parent.is_array() => {
                Err(Reply::error("ERR array index out of range"))
            }
            _ => Ok(None),
        }
    }

    /// Returns the error for a legacy path that selects nothing.
    pub(super) fn missing(&self) -> Reply {
        Reply::error(format!("ERR Path '{}' does not exist", self.text))
    }

    /// Returns the error for a legacy path that selects nothing of the wanted type.
    pub(super) fn type_mismatch(&self, wanted: &str) -> Reply {
        Reply::error(format!("ERR Path '{}' does not exist or not {wanted}", self.text))
    }
}

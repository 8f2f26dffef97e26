//! Evaluates a path with wildcards, slices or filters.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::HashMap;

use crdt::{AwMap, Json, List, PathSegment};
use regex::{Regex, RegexBuilder};
use serde_json::Value;

use crate::command::data::json::child;
use crate::command::data::json::path::Place;

/// The memory of one compiled pattern, and the number of patterns that one evaluation keeps.
const MAX_REGEX_BYTES: usize = 1024 * 1024;
const MAX_REGEXES: usize = 16;

pub(super) struct Segment {
    /// Whether the selectors apply to every value below too.
    pub(super) descends: bool,
    pub(super) selectors: Vec<Selector>,
}

pub(super) enum Selector {
    Name(String),
    /// A negative index counts from the end.
    Index(i64),
    /// A start, an end and a step.
    Slice([Option<i64>; 3]),
    All,
    Filter(Test),
}

pub(super) enum Test {
    AnyOf(Vec<Test>),
    AllOf(Vec<Test>),
    Not(Box<Test>),
    /// A path selects something, or another term is `true`.
    Holds(Term),
    Compare(Term, &'static str, Term),
}

pub(super) enum Term {
    Literal(Value),
    /// A path from the root, or else from the tested value.
    Path(bool, Vec<Segment>),
    Call(&'static str, Vec<Term>),
}

/// One evaluation.
pub(super) struct Query<'j> {
    root: &'j Json,
    regexes: RefCell<HashMap<String, Option<Regex>>>,
}

fn children(json: &Json) -> impl Iterator<Item = (PathSegment, &Json)> {
    let members = json.object().into_iter().flat_map(AwMap::iter).map(|(key, it)| (PathSegment::Name(key.clone()), it));
    members.chain((0..).map(PathSegment::Index).zip(json.array().into_iter().flat_map(List::iter)))
}

fn slice([start, end, step]: [Option<i64>; 3], len: i64) -> Vec<i64> {
    let absolute = |index: i64| if index < 0 { index.saturating_add(len) } else { index };
    let bound = |index: Option<i64>, default, least: i64| index.map_or(default, absolute).clamp(least, len + least);
    match step.unwrap_or(1) {
        0 => Vec::new(),
        step @ 1.. => (bound(start, 0, 0)..bound(end, len, 0)).step_by(step as usize).collect(),
        step => (bound(end, -1, -1) + 1..=bound(start, len, -1)).rev().step_by(step.unsigned_abs() as usize).collect(),
    }
}

fn order(one: &Value, other: &Value) -> Option<Ordering> {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => match one.as_i128().zip(other.as_i128()) {
            Some((one, other)) => Some(one.cmp(&other)),
            None => one.as_f64().partial_cmp(&other.as_f64()),
        },
        (Value::String(one), Value::String(other)) => Some(one.cmp(other)),
        _ => (one == other).then_some(Ordering::Equal),
    }
}

impl<'j> Query<'j> {
    pub(super) fn new(root: &'j Json) -> Self {
        Self { root, regexes: RefCell::default() }
    }

    /// Returns the values that segments select, each with its place below `start`.
    pub(super) fn find(&self, segments: &[Segment], start: &'j Json) -> Vec<(Place, &'j Json)> {
        segments.iter().fold(vec![(Vec::new(), start)], |found, segment| {
            let mut next = Vec::new();
            found.into_iter().for_each(|(place, json)| self.apply(segment, &place, json, &mut next));
            // A value that is selected twice would multiply the work of the next segment.
            let mut seen = std::collections::HashSet::new();
            next.retain(|(_, json)| seen.insert(std::ptr::from_ref(*json)));
            next
        })
    }

    fn apply(&self, segment: &Segment, place: &[PathSegment], json: &'j Json, found: &mut Vec<(Place, &'j Json)>) {
        let len = json.array().map_or(0, List::len) as i64;
        let element = |index: i64| usize::try_from(index).ok().map(PathSegment::Index);
        for selector in &segment.selectors {
            let named: Vec<PathSegment> = match selector {
                Selector::Name(name) => vec![PathSegment::Name(name.clone())],
                Selector::Index(index) => element(if *index < 0 { index + len } else { *index }).into_iter().collect(),
                Selector::Slice(bounds) => slice(*bounds, len).into_iter().filter_map(element).collect(),
                Selector::All => children(json).map(|(segment, _)| segment).collect(),
                Selector::Filter(test) => {
                    children(json).filter(|(_, it)| self.holds(test, it)).map(|it| it.0).collect()
                }
            };
            let inner = |segment| Some((json.at(std::slice::from_ref(&segment))?, segment));
            found.extend(named.into_iter().filter_map(inner).map(|(inner, segment)| (child(place, segment), inner)));
        }
        if segment.descends {
            children(json).for_each(|(name, inner)| self.apply(segment, &child(place, name), inner, found));
        }
    }

    fn holds(&self, test: &Test, json: &'j Json) -> bool {
        match test {
            Test::AnyOf(all) => all.iter().any(|test| self.holds(test, json)),
            Test::AllOf(all) => all.iter().all(|test| self.holds(test, json)),
            Test::Not(test) => !self.holds(test, json),
            Test::Holds(path @ Term::Path(..)) => !self.selected(path, json).is_empty(),
            Test::Holds(term) => self.value(term, json) == Some(Value::Bool(true)),
            Test::Compare(left, operator, right) => {
                self.compare(self.value(left, json), operator, self.value(right, json))
            }
        }
    }

    fn compare(&self, left: Option<Value>, operator: &str, right: Option<Value>) -> bool {
        let (Some(left), Some(right)) = (&left, &right) else {
            return matches!((operator, left == right), ("==" | "<=" | ">=", true) | ("!=" | "nin", false));
        };
        let is_element =
            || right.as_array().is_some_and(|all| all.iter().any(|it| order(left, it) == Some(Ordering::Equal)));
        match (operator, order(left, right)) {
            ("=~", _) => left.as_str().zip(right.as_str()).is_some_and(|(text, pattern)| self.is_match(text, pattern)),
            ("in" | "nin", _) => is_element() == (operator == "in"),
            ("!=", order) => order != Some(Ordering::Equal),
            (_, Some(Ordering::Equal)) => operator.ends_with('='),
            (_, Some(Ordering::Less)) => operator.starts_with('<'),
            (_, Some(Ordering::Greater)) => operator.starts_with('>'),
            (_, None) => false,
        }
    }

    /// An invalid pattern matches nothing.
    fn is_match(&self, text: &str, pattern: &str) -> bool {
        let regexes = &mut *self.regexes.borrow_mut();
        if !regexes.contains_key(pattern) {
            if regexes.len() >= MAX_REGEXES {
                regexes.clear();
            }
            regexes.insert(pattern.to_owned(), RegexBuilder::new(pattern).size_limit(MAX_REGEX_BYTES).build().ok());
        }
        regexes[pattern].as_ref().is_some_and(|regex| regex.is_match(text))
    }

    fn selected(&self, term: &Term, json: &'j Json) -> Vec<(Place, &'j Json)> {
        let Term::Path(is_absolute, segments) = term else { return Vec::new() };
        self.find(segments, if *is_absolute { self.root } else { json })
    }

    /// Returns the value of a term. A path has one only if it selects exactly one.
    fn value(&self, term: &Term, json: &'j Json) -> Option<Value> {
        let Term::Call(name, arguments) = term else {
            return match (term, &self.selected(term, json)[..]) {
                (Term::Literal(value), _) => Some(value.clone()),
                (_, [(_, only)]) => Some(only.to_value()),
                _ => None,
            };
        };
        let argument = |at: usize| self.value(&arguments[at], json);
        match *name {
            "count" => Some(self.selected(&arguments[0], json).len().into()),
            "length" => match argument(0)? {
                Value::String(string) => Some(string.chars().count().into()),
                Value::Array(all) => Some(all.len().into()),
                other => other.as_object().map(|all| all.len().into()),
            },
            "match" => Some(self.is_match(argument(0)?.as_str()?, &format!("^(?:{})$", argument(1)?.as_str()?)).into()),
            "search" => Some(self.is_match(argument(0)?.as_str()?, argument(1)?.as_str()?).into()),
            _ => argument(0),
        }
    }
}

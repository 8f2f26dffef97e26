//! Evaluates a path with wildcards, slices or filters.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::ptr;
use std::rc::Rc;

use crdt::{AwMap, Json, List, PathSegment};
use serde_json::Value;

use crate::base::resp::Reply;
use crate::documents::json::meter::Meter;
use crate::documents::json::path::Place;
use crate::documents::json::path::patterns::literal_patterns;
use crate::documents::json::path::regex::{Extent, Regex};

/// One evaluation keeps up to this many compiled patterns, and no more once they have this size.
const MAX_REGEXES: usize = 16;
const MAX_REGEXES_BYTES: usize = 16 * 1024 * 1024;
/// The memory of a selected value, with a share of its parents.
const REPEAT_BYTES: usize = 256;

pub(crate) struct Segment {
    /// Whether the selectors apply to every value below too.
    pub(super) descends: bool,
    pub(crate) selectors: Vec<Selector>,
}

pub(crate) enum Selector {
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

pub(crate) enum Term {
    Literal(Value),
    /// A path from the root, or else from the tested value.
    Path(bool, Vec<Segment>),
    Call(&'static str, Vec<Term>),
}

/// The way from a value to one inside it.
#[derive(Clone, Copy)]
enum Edge<'j> {
    Name(&'j str),
    Index(usize),
}

/// A value that a query has reached. It shares its place with its parent, so its size does not depend on that.
pub(crate) struct Reached<'j> {
    pub(crate) json: &'j Json,
    parent: Option<(Rc<Reached<'j>>, Edge<'j>)>,
}

impl<'j> Reached<'j> {
    fn child(self: &Rc<Self>, edge: Edge<'j>, json: &'j Json) -> Rc<Self> {
        Rc::new(Self { json, parent: Some((Rc::clone(self), edge)) })
    }

    pub(crate) fn place(&self) -> Place {
        let Some((parent, edge)) = &self.parent else { return Vec::new() };
        let mut place = parent.place();
        place.push(match edge {
            Edge::Name(name) => PathSegment::Name((*name).to_owned()),
            Edge::Index(index) => PathSegment::Index(*index),
        });
        place
    }
}

/// The use that a command makes of the values of a path.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Purpose {
    /// As in RFC 9535, a value appears as often as it is selected, and a malformed pattern matches nothing.
    #[default]
    Read,
    /// Each value is edited once. A malformed pattern is an error, because its negation would select everything.
    Write,
}

/// The values that one segment selects.
#[derive(Default)]
struct Selection<'j> {
    purpose: Purpose,
    values: Vec<Rc<Reached<'j>>>,
    selected: HashSet<*const Json>,
    visited: HashSet<*const Json>,
}

/// A summary of the values that a path selects, for evaluating a filter.
#[derive(Clone, Copy)]
struct Summary<'j> {
    count: usize,
    /// The value, if there is exactly one.
    only: Option<&'j Json>,
}

/// One evaluation.
pub(crate) struct Query<'j, 'm> {
    root: &'j Json,
    purpose: Purpose,
    meter: &'m Meter,
    regexes: HashMap<(String, Extent), Option<Regex>>,
    /// The results of the paths from the root, which are the same for every tested value.
    absolute_paths: HashMap<*const Term, Summary<'j>>,
}

fn children(json: &Json) -> impl Iterator<Item = (Edge<'_>, &Json)> {
    let members = json.object().into_iter().flat_map(AwMap::iter).map(|(key, it)| (Edge::Name(key), it));
    members.chain((0..).map(Edge::Index).zip(json.array().into_iter().flat_map(List::iter)))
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

fn compare(left: Option<&Value>, operator: &str, right: Option<&Value>) -> bool {
    let (Some(left), Some(right)) = (left, right) else {
        return matches!((operator, left == right), ("==" | "<=" | ">=", true) | ("!=" | "nin", false));
    };
    let is_element =
        || right.as_array().is_some_and(|all| all.iter().any(|it| order(left, it) == Some(Ordering::Equal)));
    match (operator, order(left, right)) {
        ("in" | "nin", _) => is_element() == (operator == "in"),
        ("!=", order) => order != Some(Ordering::Equal),
        (_, Some(Ordering::Equal)) => operator.ends_with('='),
        (_, Some(Ordering::Less)) => operator.starts_with('<'),
        (_, Some(Ordering::Greater)) => operator.starts_with('>'),
        (_, None) => false,
    }
}

fn length(value: Value) -> Option<Value> {
    match value {
        Value::String(string) => Some(string.chars().count().into()),
        Value::Array(all) => Some(all.len().into()),
        other => other.as_object().map(|all| all.len().into()),
    }
}

impl<'j, 'm> Query<'j, 'm> {
    /// Returns the values that a path selects.
    pub(crate) fn run(
        segments: &'j [Segment],
        root: &'j Json,
        purpose: Purpose,
        meter: &'m Meter,
    ) -> Result<Vec<Rc<Reached<'j>>>, Reply> {
        let mut query = Self { root, purpose, meter, regexes: HashMap::new(), absolute_paths: HashMap::new() };
        if purpose == Purpose::Write {
            // The evaluation may never reach a pattern.
            for (pattern, extent) in literal_patterns(segments) {
                meter.check_time()?;
                query.regex(pattern.to_owned(), extent)?;
            }
        }
        query.find(segments, root, purpose)
    }

    /// Returns the values that segments select below `start`.
    fn find(
        &mut self,
        segments: &'j [Segment],
        start: &'j Json,
        purpose: Purpose,
    ) -> Result<Vec<Rc<Reached<'j>>>, Reply> {
        let mut found = vec![Rc::new(Reached { json: start, parent: None })];
        for segment in segments {
            let mut selection = Selection { purpose, ..Selection::default() };
            for reached in &found {
                self.apply(segment, reached, &mut selection)?;
            }
            found = selection.values;
        }
        Ok(found)
    }

    fn apply(
        &mut self,
        segment: &'j Segment,
        at: &Rc<Reached<'j>>,
        selection: &mut Selection<'j>,
    ) -> Result<(), Reply> {
        let is_container = at.json.is_object() || at.json.is_array();
        let keeps_repeats = selection.purpose == Purpose::Read;
        if !is_container || (segment.descends && !keeps_repeats && !selection.visited.insert(at.json)) {
            return Ok(());
        }
        for selector in &segment.selectors {
            self.meter.check_time()?;
            for (edge, inner) in self.select(selector, at.json)? {
                if selection.selected.insert(inner) {
                    selection.values.push(at.child(edge, inner));
                } else if keeps_repeats {
                    // The size of the document is no bound on repeats.
                    self.meter.charge(REPEAT_BYTES)?;
                    selection.values.push(at.child(edge, inner));
                }
            }
        }
        if segment.descends {
            for (edge, inner) in children(at.json) {
                self.apply(segment, &at.child(edge, inner), selection)?;
            }
        }
        Ok(())
    }

    fn select(&mut self, selector: &'j Selector, json: &'j Json) -> Result<Vec<(Edge<'j>, &'j Json)>, Reply> {
        let len = json.array().map_or(0, List::len) as i64;
        let element = |index: i64| {
            let index = usize::try_from(index).ok()?;
            Some((Edge::Index(index), json.index(index)?))
        };
        let mut selected = Vec::new();
        match selector {
            Selector::Name(name) => selected.extend(json.key(name).map(|member| (Edge::Name(name), member))),
            Selector::Index(index) => selected.extend(element(if *index < 0 { index + len } else { *index })),
            Selector::Slice(bounds) => selected.extend(slice(*bounds, len).into_iter().filter_map(element)),
            Selector::All => selected.extend(children(json)),
            Selector::Filter(test) => {
                for (edge, inner) in children(json) {
                    if self.holds(test, inner)? {
                        selected.push((edge, inner));
                    }
                }
            }
        }
        Ok(selected)
    }

    fn holds(&mut self, test: &'j Test, json: &'j Json) -> Result<bool, Reply> {
        self.meter.check_time()?;
        Ok(match test {
            Test::AnyOf(all) => self.any_gives(true, all, json)?,
            Test::AllOf(all) => !self.any_gives(false, all, json)?,
            Test::Not(test) => !self.holds(test, json)?,
            Test::Holds(path @ Term::Path(..)) => self.summary(path, json)?.count > 0,
            Test::Holds(term) => self.value(term, json)? == Some(Value::Bool(true)),
            Test::Compare(left, operator, right) => {
                match (self.value(left, json)?, *operator, self.value(right, json)?) {
                    (Some(Value::String(text)), "=~", Some(Value::String(pattern))) => {
                        self.is_match(&text, pattern, Extent::Anywhere)?
                    }
                    (_, "=~", _) => false,
                    (left, operator, right) => compare(left.as_ref(), operator, right.as_ref()),
                }
            }
        })
    }

    fn any_gives(&mut self, result: bool, tests: &'j [Test], json: &'j Json) -> Result<bool, Reply> {
        for test in tests {
            if self.holds(test, json)? == result {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_match(&mut self, text: &str, pattern: String, extent: Extent) -> Result<bool, Reply> {
        let meter = self.meter;
        self.regex(pattern, extent)?.map_or(Ok(false), |regex| regex.is_match(text, meter))
    }

    fn regex(&mut self, pattern: String, extent: Extent) -> Result<Option<&mut Regex>, Reply> {
        let entry = (pattern, extent);
        if !self.regexes.contains_key(&entry) {
            let bytes: usize = self.regexes.values().flatten().map(Regex::compiled_bytes).sum();
            if self.regexes.len() >= MAX_REGEXES || bytes > MAX_REGEXES_BYTES {
                self.regexes.clear();
            }
            self.regexes.insert(entry.clone(), Regex::new(&entry.0, extent, self.purpose)?);
        }
        Ok(self.regexes.get_mut(&entry).and_then(Option::as_mut))
    }

    fn summary(&mut self, term: &'j Term, json: &'j Json) -> Result<Summary<'j>, Reply> {
        let Term::Path(is_absolute, segments) = term else { return Ok(Summary { count: 0, only: None }) };
        if let Some(known) = self.absolute_paths.get(&ptr::from_ref(term)) {
            return Ok(*known);
        }
        // A filter only reads, so it selects the same values for every command.
        let found = self.find(segments, if *is_absolute { self.root } else { json }, Purpose::Read)?;
        let summary =
            Summary { count: found.len(), only: if let [only] = &found[..] { Some(only.json) } else { None } };
        if *is_absolute {
            self.absolute_paths.insert(term, summary);
        }
        Ok(summary)
    }

    /// Returns the value of a term. A path has one only if it selects exactly one.
    fn value(&mut self, term: &'j Term, json: &'j Json) -> Result<Option<Value>, Reply> {
        Ok(match term {
            Term::Literal(value) => Some(value.clone()),
            Term::Path(..) => self.summary(term, json)?.only.map(Json::to_value),
            Term::Call("count", arguments) => Some(self.summary(&arguments[0], json)?.count.into()),
            Term::Call("length", arguments) => self.value(&arguments[0], json)?.and_then(length),
            Term::Call(name @ ("match" | "search"), arguments) => {
                let Some(Value::String(text)) = self.value(&arguments[0], json)? else { return Ok(None) };
                let Some(Value::String(pattern)) = self.value(&arguments[1], json)? else { return Ok(None) };
                let extent = if *name == "match" { Extent::Whole } else { Extent::Anywhere };
                Some(self.is_match(&text, pattern, extent)?.into())
            }
            Term::Call(_, arguments) => self.value(&arguments[0], json)?,
        })
    }
}

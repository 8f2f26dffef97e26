//! Lists the changes of a typed document. It has no addresses, so its views before and after are compared.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use crate::PathSegment;
use crate::hub::review::Review;
use crate::hub::typed::Untyped;
use crate::types::json::writes::Write;
use crate::types::unknown::view::Siblings;

impl Review {
    /// Lists how a typed document differs from an earlier view, and the writes that do not show.
    pub(in crate::hub) fn add_typed(&mut self, (old, old_siblings): (Value, Vec<Siblings>), document: &Untyped) {
        let (new, mut siblings) = document.view();
        self.add_differences(&mut Vec::new(), Some(&old), Some(&new), false);
        // A register shows no siblings, so its losers are found by letting them win.
        if let Some((favoured, favoured_siblings)) = document.view_in_favour_of(&self.written) {
            self.add_differences(&mut Vec::new(), Some(&new), Some(&favoured), true);
            siblings.retain(|(path, values)| is_of_removed_elements(values) || !differs_at(path, [&new, &favoured]));
            let others: Vec<Siblings> = favoured_siblings.into_iter().filter(|it| !siblings.contains(it)).collect();
            siblings.extend(others);
        }
        for (mut path, values) in siblings {
            let known = old_siblings.iter().filter(|(place, _)| *place == path).flat_map(|(_, old)| rivals_in(old));
            let known: Vec<&Value> = known.collect();
            for (loser, rival) in values.iter().zip(rivals_in(&values)).skip(1) {
                if !known.contains(&rival) {
                    self.add_differences(&mut path, values.first(), Some(loser), true);
                }
            }
        }
    }

    /// Adds the differences between two values of a typed document, which has no addresses.
    fn add_differences(
        &mut self,
        path: &mut Vec<PathSegment>,
        old: Option<&Value>,
        new: Option<&Value>,
        is_hidden: bool,
    ) {
        if old == new || self.room_bytes.is_none() {
            return;
        }
        let without_contents = |value: &Value| match value {
            Value::Object(_) => json!({}),
            Value::Array(_) => json!([]),
            other => other.clone(),
        };
        let write =
            Write { old: old.map(without_contents), new: new.map(without_contents), is_hidden, ..Write::default() };
        if write.old != write.new {
            let bytes: usize = path.iter().map(|segment| size_of::<PathSegment>() + segment.to_string().len()).sum();
            self.room_bytes = self.room_bytes.and_then(|room| room.checked_sub(bytes));
            self.writes.push(Write { path: path.clone(), ..write });
        }
        let sides = || old.into_iter().chain(new);
        for name in sides().filter_map(Value::as_object).flat_map(Map::keys).collect::<BTreeSet<_>>() {
            path.push(PathSegment::Name(name.clone()));
            self.add_differences(path, old.and_then(|it| it.get(name)), new.and_then(|it| it.get(name)), is_hidden);
            path.pop();
        }
        for index in 0..sides().filter_map(Value::as_array).map(Vec::len).max().unwrap_or(0) {
            path.push(PathSegment::Index(index));
            self.add_differences(path, old.and_then(|it| it.get(index)), new.and_then(|it| it.get(index)), is_hidden);
            path.pop();
        }
    }
}

/// Returns whether siblings are an array, and that array with each of its removed elements.
fn is_of_removed_elements(siblings: &[Value]) -> bool {
    let Some((Value::Array(shown), others)) = siblings.split_first() else { return false };
    others.iter().all(|other| other.as_array().and_then(|it| it.split_last()).is_some_and(|(_, rest)| rest == shown))
}

/// Iterates over what tells each sibling from the others. That stays the same when the rest of an array changes.
fn rivals_in(siblings: &[Value]) -> impl Iterator<Item = &Value> {
    let is_array = is_of_removed_elements(siblings);
    siblings
        .iter()
        .map(move |sibling| sibling.as_array().and_then(|it| it.last()).filter(|_| is_array).unwrap_or(sibling))
}

fn differs_at(path: &[PathSegment], values: [&Value; 2]) -> bool {
    let [one, other] = values.map(|value| {
        path.iter().try_fold(value, |value, segment| match segment {
            PathSegment::Index(index) => value.get(index),
            name => value.get(name.to_string()),
        })
    });
    one != other
}

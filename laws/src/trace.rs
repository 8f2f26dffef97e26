//! The steps that a run has taken. Commands and values are formatted only for a failure, because that costs more than most steps.

use crate::diagram::Row;
use crate::history::View;
use crate::spec::{Spec, shown};

pub(crate) struct Taken<S: Spec> {
    pub(crate) at: usize,
    pub(crate) from: Option<usize>,
    /// The description, up to the command.
    pub(crate) text: String,
    pub(crate) command: Option<S::Command>,
    pub(crate) is_rejected: bool,
    /// The replica's clock, if any of the run is skewed.
    pub(crate) time: Option<u64>,
    /// The replica's events afterwards.
    pub(crate) view: View,
    /// What the replica read afterwards, unless the step failed before that.
    pub(crate) value: Option<S::Value>,
}

/// Returns the rows of a diagram, for replicas that start with these values.
pub(crate) fn rows<S: Spec>(initial: &[S::Value], trace: &[Taken<S>]) -> Vec<Row> {
    let mut values: Vec<String> = initial.iter().map(shown).collect();
    let mut rows = Vec::new();
    for taken in trace {
        let mut text = taken.text.clone();
        text.extend(taken.command.as_ref().map(spoken));
        if taken.is_rejected {
            text += ", rejected";
        }
        if let Some(time) = taken.time {
            text += &format!(", at {time} ms");
        }
        values[taken.at] = taken.value.as_ref().map_or("?".to_owned(), shown);
        rows.push(Row::new(text, Some(taken.at), taken.from, values.clone()));
    }
    rows
}

/// Formats a command for a diagram: `{"set": ["x", 1]}` as `set "x" 1`, and any other shape as its JSON.
fn spoken(command: &(impl serde::Serialize + std::fmt::Debug)) -> String {
    let json = serde_json::to_value(command).unwrap_or_default();
    match json.as_object().filter(|members| members.len() == 1).and_then(|members| members.iter().next()) {
        Some((verb, serde_json::Value::Array(all))) => {
            all.iter().fold(verb.escape_debug().to_string(), |text, word| format!("{text} {word}"))
        }
        Some((verb, argument)) => format!("{} {argument}", verb.escape_debug()),
        None => shown(command),
    }
}

//! Formats conflicts: as a summary, as text, and as JSON lines.

use std::collections::{BTreeMap, BTreeSet};

use redis_protocol::resp2::types::OwnedFrame;
use serde_json::{Value, json};

use crate::base::cold;
use crate::base::json_bytes::text as json_text;
use crate::base::os::clock::wall_ms;
use crate::conflicts::conflict::TYPES;
use crate::conflicts::conflict::policy::Policy;
use crate::conflicts::description::excerpt::pattern_of;
use crate::conflicts::description::{Row, excerpt, removal_among, role_of, table};
use crate::tools::client::{bytes, field, named};
use crate::tools::conflicts::read::{Conflict, KeyConflicts};
use crate::tools::table::Table;

const SHOWN_ROWS: usize = 30;
const SHOWN_CONTENTS: usize = 10;
const SHOWN_CHARS: usize = 200;

fn escaped(text: &[u8]) -> String {
    excerpt::unquoted(text, SHOWN_CHARS)
}

pub(super) fn quoted(text: &[u8]) -> String {
    excerpt::quoted(text, SHOWN_CHARS)
}

fn value_text(value: &OwnedFrame) -> String {
    match value {
        OwnedFrame::Array(fields) => fields.iter().map(value_text).collect::<Vec<_>>().join(" "),
        other => quoted(bytes(other)),
    }
}

fn value_json(value: &OwnedFrame) -> Value {
    match value {
        OwnedFrame::Array(fields) => fields.iter().map(value_json).collect(),
        OwnedFrame::Integer(number) => Value::from(*number),
        other => json_text(bytes(other)),
    }
}

/// Returns the rows of a conflict as `DOT.SHOW` has them. With a `choice`, their roles are those of the plan.
fn rows_of(conflict: &Conflict, is_json: bool, choice: Option<usize>) -> Vec<Row> {
    let mut rows = Vec::new();
    for (index, value) in conflict.values.iter().enumerate() {
        let role = match choice {
            Some(kept) if kept == index => "keep",
            Some(_) => "discard",
            None => role_of(index),
        };
        let value = if Some(index) == removal_among(&conflict.kind, conflict.values.len()) {
            "(removed)".to_owned()
        } else if is_json || conflict.kind == TYPES {
            escaped(bytes(value))
        } else {
            value_text(value)
        };
        rows.push(Row {
            label: (index + 1).to_string(),
            value,
            role: role.to_owned(),
            origin: conflict
                .nodes
                .get(index)
                .map(|node| format!("via {}", escaped(node.as_bytes())))
                .unwrap_or_default(),
            at_ms: conflict.times_ms.get(index).map(|at_ms| at_ms.unsigned_abs()),
            dots: conflict.dots.get(index).map(|dot| escaped(dot.as_bytes())).into_iter().collect(),
        });
    }
    rows
}

pub(super) fn text(key: &KeyConflicts, policy: Option<&Policy>) -> String {
    let mut lines = vec![format!("{} ({}, database {})", quoted(&key.name.key), key.type_name, key.name.database)];
    for (conflict, choice) in key.choices(policy) {
        let place = if conflict.path.is_empty() { String::new() } else { format!(" at {}", quoted(&conflict.path)) };
        let id = if conflict.id.is_empty() {
            "only a device can resolve it".to_owned()
        } else {
            format!("id {}", conflict.id)
        };
        lines.push(format!("  {}{place}, {id}", conflict.kind));
        for line in table(&rows_of(conflict, key.is_document(), choice), wall_ms()) {
            lines.push(format!("  {line}"));
        }
    }
    for content in key.contents.iter().take(SHOWN_CONTENTS) {
        let [path, value] = ["path", "value"].map(|name| named(content, name).map(value_text).unwrap_or_default());
        let place = if path == quoted(b"") || path == value { String::new() } else { format!(" at {path}") };
        lines.push(format!("  the {} has {value}{place}", field(content, "type")));
    }
    if key.contents.len() > SHOWN_CONTENTS {
        lines.push(format!("  and {} more values, which --json prints", key.contents.len() - SHOWN_CONTENTS));
    }
    lines.join("\n") + "\n"
}

pub(super) fn json_line(key: &KeyConflicts, conflict: &Conflict, choice: Option<usize>) -> String {
    let mut line = json!({
        "db": key.name.database,
        "key": json_text(&key.name.key),
        "type": key.type_name,
        "id": if conflict.id.is_empty() { None } else { Some(&conflict.id) },
        "kind": conflict.kind,
        "path": json_text(&conflict.path),
        "values": conflict.values.iter().map(value_json).collect::<Value>(),
        "nodes": conflict.nodes,
        "times": conflict.times_ms,
    });
    if conflict.kind == TYPES {
        let object = |content: &OwnedFrame| -> Value {
            let names = ["type", "path", "value", "node", "at"].into_iter();
            names.map(|name| (name, named(content, name).map(value_json))).collect()
        };
        line["contents"] = key.contents.iter().map(object).collect();
    }
    if let Some(index) = choice {
        line["pick"] = (index + 1).into();
    }
    format!("{line}\n")
}

pub(super) fn json_lines(key: &KeyConflicts, policy: Option<&Policy>) -> String {
    key.choices(policy).into_iter().map(|(conflict, choice)| json_line(key, conflict, choice)).collect()
}

#[derive(Default)]
struct Counts {
    keys: usize,
    conflicts: usize,
}

#[derive(Default)]
pub(super) struct Summary {
    /// By database, prefix and type.
    groups: BTreeMap<[String; 3], Counts>,
    /// The writers of all values.
    pub(super) nodes: BTreeSet<String>,
    planned: usize,
    /// The planned conflicts in documents that devices sync.
    of_devices: usize,
    /// The planned conflicts of which a hidden value is kept.
    changing: usize,
    /// Those of which the shown value is kept, although a hidden one is newer.
    older_shown: usize,
    discarded_values: usize,
    skipped: usize,
}

/// Returns a key up to its first colon or slash, or else up to its first digit.
fn prefix_of(key: &[u8]) -> String {
    escaped(&pattern_of(key))
}

impl Summary {
    pub(super) fn add(&mut self, key: &KeyConflicts, policy: Option<&Policy>) {
        let all = key.choices(None);
        let types = match all.first() {
            Some((first, _)) if first.kind == TYPES => {
                first.values.iter().map(|name| escaped(bytes(name))).collect::<Vec<_>>().join("+")
            }
            _ => key.type_name.clone(),
        };
        let group = self.groups.entry([key.name.database.to_string(), prefix_of(&key.name.key), types]).or_default();
        group.keys += 1;
        group.conflicts += all.len();
        for (conflict, choice) in key.choices(policy) {
            self.nodes.extend(conflict.nodes.iter().map(|node| escaped(node.as_bytes())));
            if let Some(index) = choice {
                self.planned += 1;
                self.of_devices += usize::from(key.has_devices);
                let is_newest = conflict.times_ms.first() == conflict.times_ms.iter().max();
                self.older_shown += usize::from(index == 0 && !is_newest);
                self.changing += usize::from(index > 0);
                self.discarded_values += match conflict.values.get(index) {
                    Some(kept) if conflict.kind == TYPES => {
                        key.contents.iter().filter(|it| named(it, "type") != Some(kept)).count()
                    }
                    _ => conflict.values.len().saturating_sub(1),
                };
            } else {
                self.skipped += 1;
            }
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.planned > 0
    }

    pub(super) fn table(&self) -> String {
        if self.groups.is_empty() {
            return "no conflicts".to_owned();
        }
        let mut groups: Vec<_> = self.groups.iter().collect();
        cold::sort_by(&mut groups, &|one, other| other.1.keys.cmp(&one.1.keys).then(one.0.cmp(other.0)));
        let mut table = Table::new(["DB", "PREFIX", "TYPE", "KEYS", "CONFLICTS"]);
        for (names, counts) in groups.iter().take(SHOWN_ROWS) {
            let [database, prefix, types] = (*names).clone();
            table.row([database, prefix, types, counts.keys.to_string(), counts.conflicts.to_string()]);
        }
        let mut text = table.to_string();
        if groups.len() > SHOWN_ROWS {
            text += &format!("and {} more rows\n", groups.len() - SHOWN_ROWS);
        }
        text += &format!("keys with conflicts: {}", self.groups.values().map(|counts| counts.keys).sum::<usize>());
        if !self.nodes.is_empty() {
            text += &format!(", written by {}", Vec::from_iter(self.nodes.iter().cloned()).join(", "));
        }
        text
    }

    pub(super) fn plan(&self) -> String {
        let Self { planned, changing, discarded_values, skipped, .. } = self;
        let mut text = format!(
            "plan: conflicts to resolve: {planned}; values to discard: {discarded_values}; reads that change: {changing}"
        );
        if self.older_shown > 0 {
            text += &format!(
                "\nconflicts in which the kept value shows, but a discarded one is newer: {}",
                self.older_shown
            );
        }
        if self.of_devices > 0 {
            text += &format!(
                "\nconflicts in documents of devices, whose users would no longer be asked: {}",
                self.of_devices
            );
        }
        if *skipped > 0 {
            text += &format!("\nconflicts that this policy does not apply to, which stay: {skipped}");
        }
        text
    }
}

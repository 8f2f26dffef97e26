//! The time and memory that one command on a document may use.
//!
//! A path can select nested values, and a write copies its value to every place. So a small command on a small document can
//! need any amount of both.

use std::cell::Cell;
use std::time::Duration;

use crdt::PathSegment;
use serde_json::Value;
use tokio::time::Instant;

use crate::base::budget::{self, over_budget_error};
use crate::base::resp::Reply;
use crate::pipeline::Host;

/// The least memory of an object with members: one node of a B-tree.
const OBJECT_BYTES: usize = 640;

pub(crate) struct Meter {
    started_at: Instant,
    time_limit: Duration,
    used_bytes: Cell<usize>,
    limit_bytes: usize,
}

impl Meter {
    pub(crate) fn new(started_at: Instant, node: &Host) -> Self {
        node.activity.note_progress();
        let time_limit = Duration::from_millis(node.config.script_ms.get());
        Self { started_at, time_limit, used_bytes: Cell::new(0), limit_bytes: budget::limit(node) }
    }

    pub(super) fn check_time(&self) -> Result<(), Reply> {
        if self.started_at.elapsed() <= self.time_limit {
            return Ok(());
        }
        Err(Reply::error(format!(
            "ERR the path took longer than {} ms (CONFIG SET lua-time-limit); nothing was changed",
            self.time_limit.as_millis()
        )))
    }

    /// Counts memory that is held until the command ends.
    pub(crate) fn charge(&self, bytes: usize) -> Result<(), Reply> {
        self.used_bytes.update(|used| used.saturating_add(bytes));
        if self.used_bytes.get() <= self.limit_bytes {
            return Ok(());
        }
        Err(Reply::error(over_budget_error(self.limit_bytes as u64)))
    }
}

/// Estimates the memory of a value.
pub(crate) fn value_bytes(value: &Value) -> usize {
    let member_bytes = |(name, member): (&String, &Value)| size_of::<String>() + name.len() + value_bytes(member);
    let inner_bytes = match value {
        Value::String(string) => string.len(),
        Value::Array(all) => all.iter().map(value_bytes).sum(),
        Value::Object(all) if !all.is_empty() => all.iter().map(member_bytes).sum::<usize>() + OBJECT_BYTES,
        _ => 0,
    };
    size_of::<Value>() + inner_bytes
}

/// Returns the memory of a place.
pub(super) fn place_bytes(place: &[PathSegment]) -> usize {
    let name_bytes = |segment: &PathSegment| if let PathSegment::Name(name) = segment { name.len() } else { 0 };
    size_of_val(place) + place.iter().map(name_bytes).sum::<usize>()
}

//! Finds the writes of an upload that only move a value: it has left a record, and is back at the same place of that record.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::PathSegment;
use crate::types::json::writes::Write;

/// The id of a record, a path inside it, the value there, and whether that is hidden. A move changes none of them.
type Identity = (String, Vec<PathSegment>, String, bool);

/// Marks both ends of each move among the writes of one delta.
pub(super) fn with_moves(writes: Vec<Write>) -> Vec<Write> {
    let mut writes = split_replacements(writes);
    let mut removals = BTreeMap::new();
    for (at, write) in writes.iter().enumerate().filter(|(_, write)| write.new.is_none()) {
        removals.extend(departure(write).map(|identity| (identity, at)));
    }
    for at in 0..writes.len() {
        if writes[at].old.is_none()
            && let Some(removal) = arrival(&writes[at]).and_then(|identity| removals.remove(&identity))
        {
            writes[at].is_moved = true;
            writes[removal].is_moved = true;
        }
    }
    writes
}

/// Where a record has taken the place of another and one of them has moved, makes a removal and an addition of each write.
fn split_replacements(writes: Vec<Write>) -> Vec<Write> {
    if writes.iter().all(|write| write.replaced_record.is_none()) {
        return writes;
    }
    let mut departures = BTreeSet::new();
    let mut arrivals = BTreeSet::new();
    for write in &writes {
        departures.extend(departure(write));
        arrivals.extend(arrival(write));
    }
    let mut split = Vec::new();
    for mut write in writes {
        let has_left = departure(&write).is_some_and(|identity| arrivals.contains(&identity));
        let has_arrived = arrival(&write).is_some_and(|identity| departures.contains(&identity));
        if write.replaced_record.is_some() && (has_left || has_arrived) {
            split.push(Write {
                address: write.address.clone(),
                path: write.path.clone(),
                record: write.replaced_record.take(),
                old: write.old.take(),
                ..Write::default()
            });
        }
        split.push(write);
    }
    split
}

fn departure(write: &Write) -> Option<Identity> {
    identity(write, write.replaced_record.as_ref().or(write.record.as_ref())?, write.old.as_ref()?)
}

fn arrival(write: &Write) -> Option<Identity> {
    identity(write, write.record.as_ref()?, write.new.as_ref()?)
}

fn identity(write: &Write, (id, depth): &(Value, usize), value: &Value) -> Option<Identity> {
    Some((id.to_string(), write.path.get(*depth..)?.to_vec(), value.to_string(), write.is_hidden))
}

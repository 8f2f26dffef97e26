//! Lets the edits of all documents leave in the order in which they were made, if a node asks for that.
//!
//! Each copy knows the time of its oldest unsent edit, and may upload up to the least such time of the others.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::UNIX_EPOCH;

use crdt::hub::EditClock;

use crate::lock;

#[derive(Default)]
pub(crate) struct Order {
    pub(crate) clock: EditClock,
    /// The times of the closed copies that wait for their transfers. Each is read once.
    closed: Mutex<HashMap<String, Option<u64>>>,
}

impl Order {
    pub(crate) fn oldest_of_closed(&self, key: &str, read: impl FnOnce() -> Option<u64>) -> Option<u64> {
        let known = lock(&self.closed).get(key).copied();
        known.unwrap_or_else(|| {
            let oldest_ms = read();
            lock(&self.closed).insert(key.to_owned(), oldest_ms);
            oldest_ms
        })
    }

    /// Notes that the time of a copy may change.
    pub(crate) fn forget(&self, key: &str) {
        lock(&self.closed).remove(key);
    }

    /// Returns the limits before any copy is added.
    pub(crate) fn limits(&self) -> Limits {
        let wall_ms = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
        Limits { began_ms: self.clock.latest_ms().max(wall_ms.saturating_sub(1)), oldest: Vec::new() }
    }
}

pub(crate) struct Limits {
    /// An edit after this time may follow one of a copy that had been read already.
    began_ms: u64,
    /// The two copies with the oldest edits.
    oldest: Vec<(u64, String)>,
}

impl Limits {
    pub(crate) fn add(&mut self, key: &str, oldest_ms: Option<u64>) {
        self.oldest.extend(oldest_ms.map(|at_ms| (at_ms, key.to_owned())));
        self.oldest.sort();
        self.oldest.truncate(2);
    }

    pub(crate) fn first(&self) -> Option<&str> {
        self.oldest.first().map(|(_, key)| key.as_str())
    }

    /// Returns the time up to which a copy may upload its edits.
    pub(crate) fn of(&self, key: &str) -> u64 {
        // The clock may have been set back since the oldest edit.
        let known_ms = self.oldest.first().map_or(0, |(at_ms, _)| *at_ms).max(self.began_ms);
        self.oldest.iter().find(|(_, other)| other != key).map_or(known_ms, |(at_ms, _)| known_ms.min(*at_ms))
    }
}

//! Keyspace notifications: what happens to keys, for whoever follows `__keyspace@0__:<key>` or
//! `__keyevent@0__:<event>`.
//!
//! As in a Redis Cluster each node tells of what it does itself: a write is told of by the node that coordinates its
//! key, a merge by every node that merges; with the flag `C` the subscribers of all nodes are told of writes. While nobody has asked for them (`notify-keyspace-events`), a write costs
//! one load of an atomic.

use std::sync::atomic::{AtomicU16, Ordering};

use crate::config::notify_flags::{
    CONCURRENCY, EXPIRED, Flag, Flags, GENERIC, HASH, LIST, MISS, NEW, SET, SORTED, STREAM, STRING,
};

/// Every event, and its class.
pub(crate) const EVENTS: &[(Flag, &[&str])] = &[
    (GENERIC, &["del", "expire", "persist", "rename_from", "rename_to", "copy_to", "restore"]),
    (STRING, &["set", "setrange", "append", "incrby", "incrbyfloat", "setbit", "pfadd"]),
    (LIST, &["lpush", "rpush", "lpop", "rpop", "linsert", "lset", "lrem", "ltrim", "sortstore"]),
    (SET, &["sadd", "srem", "spop", "sinterstore", "sunionstore", "sdiffstore"]),
    (HASH, &["hset", "hdel", "hincrby", "hincrbyfloat"]),
    (
        SORTED,
        &[
            "zadd",
            "zincr",
            "zrem",
            "zremrangebyscore",
            "zremrangebyrank",
            "zremrangebylex",
            "zpopmin",
            "zpopmax",
            "zunionstore",
            "zinterstore",
            "zdiffstore",
            "zrangestore",
            "geosearchstore",
            "georadiusstore",
        ],
    ),
    (STREAM, &["xadd", "xdel", "xtrim"]),
    (EXPIRED, &["expired"]),
    (NEW, &["new"]),
    (MISS, &["keymiss"]),
    (CONCURRENCY, &["sibling", "merged", "resolved"]),
];

/// What is told, as far as it was asked for.
#[derive(Debug, Default)]
pub struct Notifications(AtomicU16);

impl Notifications {
    /// From the start on.
    #[must_use]
    pub fn new(flags: Flags) -> Self {
        Self(AtomicU16::new(flags.0))
    }

    /// What is asked for.
    #[must_use]
    pub fn flags(&self) -> Flags {
        Flags(self.0.load(Ordering::Relaxed))
    }

    /// From now on.
    pub fn ask_for(&self, flags: Flags) {
        self.0.store(flags.0, Ordering::Relaxed);
    }

    /// Is anything asked for?
    #[must_use]
    pub fn are_wanted(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    /// The key, if it is to be told of should there be none.
    #[must_use]
    pub fn if_missed(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.flags().has(MISS).then(|| key.to_vec())
    }
}

/// The event of this name.
#[must_use]
pub fn event(name: &str) -> Option<&'static str> {
    EVENTS.iter().flat_map(|(_, names)| names.iter()).find(|known| **known == name).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_event_has_two_classes() {
        let mut names: Vec<_> = EVENTS.iter().flat_map(|(_, names)| names.iter()).collect();
        let all = names.len();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), all);
    }
}

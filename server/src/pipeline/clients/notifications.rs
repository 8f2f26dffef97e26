//! The event classes of keyspace notifications, and the current `notify-keyspace-events` setting.
//!
//! Events go to `__keyspace@<db>__:<key>` and `__keyevent@<db>__:<event>`; `pubsub/notify.rs` publishes them. The
//! coordinator reports a write to the subscribers of all nodes, and every node that merges reports the merge to its own.
//! While notifications are off, a write costs one atomic load.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use replica::{MergeReport, Noted, WriteNote};

use crate::base::config::notify_flags::{
    CONCURRENCY, EVICTED, EXPIRED, Flag, Flags, GENERIC, HASH, LIST, MISS, MODULE, NEW, SET, SORTED, STREAM, STRING,
};
use crate::pipeline::Host;

/// Every event, and its class. A class may have several rows.
pub(crate) const EVENTS: &[(Flag, &[&str])] = &[
    (GENERIC, &["del", "expire", "persist", "rename_from", "rename_to", "copy_to", "restore", "move_from", "move_to"]),
    (STRING, &["set", "setrange", "append", "incrby", "incrbyfloat", "setbit", "pfadd"]),
    (LIST, &["lpush", "rpush", "lpop", "rpop", "linsert", "lset", "lrem", "ltrim", "sortstore"]),
    (SET, &["sadd", "srem", "spop", "sinterstore", "sunionstore", "sdiffstore"]),
    (HASH, &["hset", "hdel", "hincrby", "hincrbyfloat", "hexpire", "hpersist", "hexpired"]),
    (SORTED, &["zadd", "zincr", "zrem", "zremrangebyscore", "zremrangebyrank", "zremrangebylex", "zpopmin", "zpopmax"]),
    (SORTED, &["zunionstore", "zinterstore", "zdiffstore", "zrangestore", "geosearchstore", "georadiusstore"]),
    (STREAM, &["xadd", "xdel", "xtrim", "xsetid"]),
    (STREAM, &["xgroup-create", "xgroup-createconsumer", "xgroup-delconsumer", "xgroup-destroy", "xgroup-setid"]),
    (MODULE, &["json.set", "json.merge", "json.del", "json.clear", "json.sync", "json.compact"]),
    (MODULE, &["json.numincrby", "json.nummultby", "json.numpowby", "json.toggle", "json.totext", "json.strappend"]),
    (MODULE, &["json.arrappend", "json.arrinsert", "json.arrpop", "json.arrtrim"]),
    (EVICTED, &["evicted"]),
    (EXPIRED, &["expired"]),
    (NEW, &["new"]),
    (MISS, &["keymiss"]),
    (CONCURRENCY, &["sibling", "merged", "resolved"]),
];

/// The enabled classes of keyspace notifications.
#[derive(Debug, Default)]
pub(crate) struct Notifications {
    flags: AtomicU16,
    /// The flags that the cluster had last.
    shared: AtomicU16,
    /// Whether each member has been given flags itself.
    is_set_everywhere: AtomicBool,
}

impl Notifications {
    /// Creates the setting with its initial flags.
    #[must_use]
    pub(crate) fn new(flags: Flags) -> Self {
        Self { flags: flags.0.into(), ..Self::default() }
    }

    pub(crate) fn note_set_everywhere(&self, is_set: bool) {
        self.is_set_everywhere.store(is_set, Ordering::Relaxed);
    }

    pub(crate) fn is_set_everywhere(&self) -> bool {
        self.is_set_everywhere.load(Ordering::Relaxed)
    }

    /// Records the cluster's flags, and returns whether they have changed.
    pub(crate) fn note_shared(&self, flags: Flags) -> bool {
        self.shared.swap(flags.0, Ordering::Relaxed) != flags.0
    }

    /// Returns the current flags.
    #[must_use]
    pub(crate) fn flags(&self) -> Flags {
        Flags(self.flags.load(Ordering::Relaxed))
    }

    /// Replaces the flags.
    pub(crate) fn ask_for(&self, flags: Flags) {
        self.flags.store(flags.0, Ordering::Relaxed);
    }

    /// Returns whether any flag is set.
    #[must_use]
    pub(crate) fn are_wanted(&self) -> bool {
        self.flags.load(Ordering::Relaxed) > 0
    }

    /// Returns whether events of commands are enabled, and not only those of expiry, eviction and merges.
    pub(crate) fn cover_commands(&self) -> bool {
        let flags = self.flags();
        EVENTS.iter().any(|(class, _)| ![EXPIRED, EVICTED, CONCURRENCY].contains(class) && flags.has(*class))
    }

    /// Returns a copy of the key if `keymiss` events are enabled.
    #[must_use]
    pub(crate) fn if_missed(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.flags().has(MISS).then(|| key.to_vec())
    }
}

/// Returns the static name of a known event.
#[must_use]
pub(crate) fn event(name: &str) -> Option<&'static str> {
    EVENTS.iter().flat_map(|(_, names)| names.iter()).find(|known| **known == name).copied()
}

impl Notifications {
    /// Publishes an event on the key with this [stored name](replica::Namespace::stored), if its class is enabled.
    pub(crate) fn tell(&self, event: &str, key: &[u8], node: &Host) {
        if self.flags() != Flags::default() {
            node.rooms.notify(event, key, node);
        }
    }

    /// Publishes the events of a write.
    pub(crate) fn tell_all(&self, notes: &[WriteNote], node: &Host) {
        for WriteNote { key, what } in notes {
            match what {
                Noted::Own(event) => self.tell(event, key, node),
                Noted::Ended => self.tell("expired", key, node),
                // Those of a note are bookkeeping.
                Noted::Siblings { cell, .. } if cell.kind == replica::CellKind::Note => {}
                Noted::Siblings { before, after, .. } => self.notify_siblings(key, *before, *after, node),
            }
        }
    }

    /// Publishes the events of a merge.
    pub(crate) fn tell_merge(&self, report: &MergeReport, node: &Host) {
        if self.flags().has(CONCURRENCY) {
            let note = &report.note;
            self.tell("merged", &note.key, node);
            self.notify_siblings(&note.key, note.siblings_before, note.siblings_after, node);
        }
    }

    fn notify_siblings(&self, key: &[u8], before: usize, after: usize, node: &Host) {
        if after > before.max(1) {
            self.tell("sibling", key, node);
        } else if before > 1 && after <= 1 {
            self.tell("resolved", key, node);
        }
    }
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

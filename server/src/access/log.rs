//! `ACL LOG`: denied commands and logins, newest first. Repeats within a minute are counted in one entry.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::os::clock::wall_ms;
use crate::base::resp::Reply;

/// Identical denials within this time share an entry.
const MERGE_WINDOW: Duration = Duration::from_secs(60);
/// Names are truncated to this length.
const MAX_NAME_CHARS: usize = 128;

/// The context in which a command was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogContext {
    /// A command of a client.
    TopLevel,
    /// A command that is being queued by `MULTI`, or was.
    Transaction,
    /// A command of a script.
    Script,
}

impl LogContext {
    fn name(self) -> &'static str {
        match self {
            LogContext::TopLevel => "toplevel",
            LogContext::Transaction => "multi",
            LogContext::Script => "lua",
        }
    }
}

struct Entry {
    id: u64,
    count: i64,
    reason: &'static str,
    context: LogContext,
    object: String,
    user: String,
    client: String,
    created_ms: u64,
    updated_ms: u64,
    updated_at: Instant,
}

/// The log.
#[derive(Default)]
pub(crate) struct AclLog(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    latest: VecDeque<Entry>,
    next_id: u64,
}

impl AclLog {
    fn with<T>(&self, work: impl FnOnce(&mut Entries) -> T) -> T {
        work(&mut self.0.lock())
    }

    /// Records a denial.
    pub(crate) fn record(
        &self,
        reason: &'static str,
        context: LogContext,
        object: &str,
        user: &str,
        client: String,
        limit_entries: u64,
    ) {
        let [object, user] = [object, user].map(|name| name.chars().take(MAX_NAME_CHARS).collect::<String>());
        let updated_at = Instant::now();
        let now_ms = wall_ms();
        self.with(|entries| {
            let is_same = |entry: &&mut Entry| {
                let known = (entry.reason, entry.context, &entry.object, &entry.user);
                known == (reason, context, &object, &user) && entry.updated_at.elapsed() < MERGE_WINDOW
            };
            if let Some(entry) = entries.latest.iter_mut().find(is_same) {
                entry.count += 1;
                entry.updated_ms = now_ms;
                entry.updated_at = updated_at;
                entry.client = client;
                return;
            }
            let id = entries.next_id;
            let created_ms = now_ms;
            let updated_ms = now_ms;
            entries.next_id += 1;
            let entry =
                Entry { id, count: 1, reason, context, object, user, client, created_ms, updated_ms, updated_at };
            entries.latest.push_front(entry);
            entries.latest.truncate(usize::try_from(limit_entries).unwrap_or(usize::MAX));
        });
    }

    pub(crate) fn clear(&self) {
        self.with(|entries| entries.latest.clear());
    }

    /// Returns the newest `count` entries.
    pub(crate) fn latest(&self, count: usize) -> Vec<Reply> {
        self.with(|entries| entries.latest.iter().take(count).map(Entry::describe).collect())
    }
}

impl Entry {
    fn describe(&self) -> Reply {
        let age = self.updated_at.elapsed().as_millis() as f64 / 1_000.0;
        let pairs = [
            ("count", Reply::Integer(self.count)),
            ("reason", Reply::copied(self.reason.as_bytes())),
            ("context", Reply::copied(self.context.name().as_bytes())),
            ("object", Reply::copied(self.object.as_bytes())),
            ("username", Reply::copied(self.user.as_bytes())),
            ("age-seconds", Reply::Double(age)),
            ("client-info", Reply::copied(self.client.as_bytes())),
            ("entry-id", Reply::Integer(self.id as i64)),
            ("timestamp-created", Reply::Integer(self.created_ms as i64)),
            ("timestamp-last-updated", Reply::Integer(self.updated_ms as i64)),
        ];
        Reply::map(pairs.map(|(name, value)| (Reply::copied(name.as_bytes()), value)))
    }
}

//! The slow log. A command's time is that of its execution, without any wait.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use crate::base::os::clock::wall;
use crate::base::resp::Reply;

/// The limits at which a command is truncated.
pub(crate) const MAX_ARGUMENTS: usize = 32;
pub(crate) const MAX_ARGUMENT_BYTES: usize = 128;

/// The most recent slow commands.
#[derive(Debug, Default)]
pub(crate) struct SlowLog(Mutex<Log>);

#[derive(Debug, Default)]
struct Log {
    next_id: u64,
    /// The fields of each entry, as `SLOWLOG GET` shows them.
    entries: VecDeque<[Reply; 6]>,
}

impl SlowLog {
    fn with<T>(&self, work: impl FnOnce(&mut Log) -> T) -> T {
        work(&mut self.0.lock())
    }

    /// Records a command that is already shortened, in a log of this length.
    pub(crate) fn note_within(
        &self,
        entries: usize,
        duration: Duration,
        words: Vec<Vec<u8>>,
        address: &str,
        client_name: String,
    ) {
        let command = Reply::array(words);
        let micros = Reply::Integer(duration.as_micros() as i64);
        self.with(|log| {
            let id = Reply::Integer(log.next_id as i64);
            let at_s = Reply::Integer(wall().as_secs() as i64);
            log.entries.push_front([id, at_s, micros, command, Reply::copied(address.as_bytes()), client_name.into()]);
            log.next_id += 1;
            log.entries.truncate(entries);
        });
    }

    /// Returns the newest entries, as `SLOWLOG GET` shows them.
    #[must_use]
    pub(crate) fn latest(&self, count: usize) -> Vec<Reply> {
        self.with(|log| log.entries.iter().take(count).map(|fields| Reply::Array(fields.to_vec())).collect())
    }

    /// Returns the number of entries ever recorded.
    #[must_use]
    pub(crate) fn noted(&self) -> u64 {
        self.with(|log| log.next_id)
    }

    /// Returns the number of entries.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.with(|log| log.entries.len())
    }

    /// Removes all entries.
    pub(crate) fn clear(&self) {
        self.with(|log| log.entries.clear());
    }
}

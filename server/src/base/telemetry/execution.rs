//! The report of the execution of a command: its duration apart from any wait, and the flushes inside it.
//!
//! The code that learns this is far from the code that knows the client. So it leaves a report with its thread, and whatever
//! ends or continues the command takes that before the thread turns to another. A coordinator sends its report behind the reply.

use std::cell::Cell;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The bytes that begin a report behind a reply.
const MARK: &[u8] = b"\xffreport\xff";
/// A report names at most this many commands of one transaction or batch.
const MAX_PARTS: usize = 128;

/// See the [module](self). It is part of the peer protocol, and a later release needs another mark to change it.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The time for which coordinators have executed the command.
    pub(crate) executed: Duration,
    /// The slow commands within a transaction or batch.
    pub(crate) parts: Vec<Part>,
    /// The flushes within a script or transaction: of the database with this number, or of all.
    pub(crate) flushes: Vec<Option<u8>>,
    /// The time for which the command has waited for another worker's lock.
    #[serde(skip)]
    pub(crate) lock_wait: Duration,
    /// Set if the command's whole time counts as execution, because no coordinator can tell.
    #[serde(skip)]
    pub(crate) unmeasured: Option<Unmeasured>,
}

/// A command within a transaction or batch.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) executed: Duration,
    /// Its arguments as the slow log shows them.
    pub(crate) words: Vec<Vec<u8>>,
}

/// The reason why nothing has measured the execution of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unmeasured {
    /// It worked on a large value or on many keys, in several steps.
    Large,
    /// It ran to a limit and was rolled back.
    Stopped,
}

thread_local! {
    static PENDING: Cell<Option<Box<Report>>> = const { Cell::new(None) };
    /// Whether there is one. A value without a destructor is faster to read.
    static IS_PENDING: Cell<bool> = const { Cell::new(false) };
}

/// Adds to this thread's report.
#[cold]
pub(crate) fn note(add: impl FnOnce(&mut Report)) {
    let mut report = PENDING.take().unwrap_or_default();
    add(&mut report);
    PENDING.set(Some(report));
    IS_PENDING.set(true);
}

/// Takes this thread's report.
#[inline]
pub(crate) fn take() -> Option<Box<Report>> {
    if IS_PENDING.get() { take_pending() } else { None }
}

#[cold]
fn take_pending() -> Option<Box<Report>> {
    IS_PENDING.set(false);
    PENDING.take()
}

/// Takes this thread's report, and adds it to that of a command.
#[inline]
pub(crate) fn take_into(report: &mut Option<Box<Report>>) {
    if let Some(pending) = take() {
        report.get_or_insert_default().add(*pending);
    }
}

/// Forgets the flushes of a call that was rolled back.
pub(crate) fn roll_back() {
    if IS_PENDING.get() {
        note(|report| report.flushes.clear());
    }
}

/// Takes the report that may follow a reply for this thread, and returns the bytes after it.
#[inline]
pub(crate) fn receive(rest: &[u8]) -> &[u8] {
    let Some(encoded) = rest.strip_prefix(MARK) else { return rest };
    let Ok((received, rest)) = postcard::take_from_bytes(encoded) else { return rest };
    note(|report| report.add(received));
    rest
}

/// Returns whether these bytes could be taken for a report, so that one must come before them.
pub(crate) fn is_ambiguous(bytes: &[u8]) -> bool {
    bytes.starts_with(MARK)
}

impl Report {
    #[cold]
    fn add(&mut self, other: Self) {
        self.executed = self.executed.saturating_add(other.executed);
        other.parts.into_iter().for_each(|part| self.add_part(part));
        other.flushes.into_iter().for_each(|database| self.add_flush(database));
        self.lock_wait += other.lock_wait;
        self.unmeasured = self.unmeasured.or(other.unmeasured);
    }

    pub(crate) fn add_part(&mut self, part: Part) {
        if self.parts.len() < MAX_PARTS {
            self.parts.push(part);
        }
    }

    pub(crate) fn add_flush(&mut self, database: Option<u8>) {
        if !self.flushes.contains(&database) {
            self.flushes.push(database);
        }
    }

    /// Appends it to an encoded reply. Earlier releases ignore what follows a reply.
    pub(crate) fn append_to(&self, reply: &mut Vec<u8>) {
        reply.extend(MARK);
        reply.extend(postcard::to_vec(self).expect("a vector has room"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_behind_a_reply_reaches_the_receiving_thread_and_other_bytes_do_not() {
        let part = Part { executed: Duration::from_millis(30), words: vec![b"GET".to_vec()] };
        let sent =
            Report { executed: Duration::from_millis(40), parts: vec![part], flushes: vec![None], ..Report::default() };
        let mut rest = Vec::new();
        sent.append_to(&mut rest);
        let report_bytes = rest.len();
        rest.extend(b"key");
        assert_eq!(receive(&rest), b"key");
        assert_eq!(take().as_deref(), Some(&sent));
        for cut in 0..report_bytes {
            assert_eq!(receive(&rest[..cut]), &rest[..cut]);
        }
        assert_eq!(take(), None);
    }
}

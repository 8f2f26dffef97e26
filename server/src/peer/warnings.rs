//! Rate-limited warnings about other nodes.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::{Mutex, PoisonError};

use replica::HintStats;
use tokio::time::Instant;

use crate::peer::{Peers, SAY_AGAIN_TIME, SILENT_TIME, VANISHED_TIME};

/// Recently logged warnings, which are not repeated for a while.
#[derive(Debug, Default)]
pub(crate) struct Complaints(Mutex<HashMap<String, Instant>>);

impl Complaints {
    /// The maximum number of distinct warnings per period, because non-members control their text.
    const MOST: usize = 256;

    pub(crate) fn is_news(&self, what: &str) -> bool {
        let mut said = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        said.retain(|_, at| at.elapsed() < SAY_AGAIN_TIME);
        let is_news = !said.contains_key(what) && said.len() < Self::MOST;
        if is_news {
            said.insert(what.to_owned(), Instant::now());
        }
        is_news
    }
}

impl Peers {
    /// Records a worker's stand-in usage, and warns if it refused writes.
    pub(crate) fn note_standing(&self, before_bytes: u64, now: HintStats) {
        self.counters.stands_in(before_bytes, now.bytes);
        self.counters.refused_to_stand_in(now.refused);
        let what = "this node has reached stand-in-bytes and refuses further writes for unreachable owners: \
                    those writes have fewer copies until the owners return";
        if now.refused > 0 && self.complaints.is_news(what) {
            tracing::warn!("{what}");
        }
    }

    /// Logs the unexpected end of a connection. Counts invalid data, silence and refusals.
    pub(crate) fn note_end(&self, what: &str, member: Option<&str>, why: &std::io::Error) {
        let name = member.unwrap_or("a node that is not a member");
        let why = match why.kind() {
            ErrorKind::InvalidData => {
                self.counters.broken();
                why.to_string()
            }
            ErrorKind::TimedOut => {
                self.counters.silent();
                // The kernel gives up sooner on a connection whose data is not acknowledged.
                let silent = if why.raw_os_error().is_some() { VANISHED_TIME } else { SILENT_TIME };
                format!("nothing was received for {} s", silent.as_secs())
            }
            ErrorKind::PermissionDenied => {
                self.counters.refused();
                why.to_string()
            }
            _ => return tracing::debug!("the {what} {name} ended: {why}"),
        };
        let said = format!("the {what} {name} ended: {why}");
        // Non-members choose their ids and their data, so keying by those would let them flood the log.
        let is_news = match member {
            Some(_) => self.complaints.is_news(&said),
            None => self.complaints_of_strangers.is_news(name),
        };
        if is_news {
            tracing::warn!("{said}");
        }
    }

    /// Warns that a peer claims that a reachable node was replaced.
    pub(crate) fn note_usurper(&self, by: &str, replaced: &str) {
        self.counters.claimed();
        if self.complaints_of_strangers.is_news(&format!("the place of {replaced}")) {
            tracing::warn!("ignoring the claim by {by} that {replaced} was replaced: that node is still reachable");
        }
    }

    /// Warns that a member sent events of an unknown incarnation.
    pub(crate) fn note_disbelief(&self, member: &str) {
        self.counters.claimed();
        let said = format!(
            "ignoring events from {member}: no member has announced their incarnation, which is dated many hours ahead; a clock is wrong, or the events are false"
        );
        if self.complaints.is_news(&said) {
            tracing::warn!("{said}");
        }
    }

    /// Warns that a member's timestamps are this far ahead of the local clock.
    pub(crate) fn note_clock(&self, member: &str, ahead_ms: u64) {
        // Each worker detects this separately.
        if self.complaints.is_news(&format!("the clock of {member}")) {
            self.counters.is_ahead();
            tracing::warn!(
                "the timestamps of {member} are {} s ahead of this machine's clock: one of the two clocks is wrong; until then, its writes win over concurrent ones",
                ahead_ms / 1_000
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_deduplicated_and_capped_per_period() {
        let complaints = Complaints::default();
        let news = |n: usize| complaints.is_news(&format!("a stranger called {n}"));
        assert_eq!([news(0), news(0), news(1)], [true, false, true]);
        assert_eq!((0..1_000).filter(|n| news(*n)).count(), Complaints::MOST - 2);
    }
}

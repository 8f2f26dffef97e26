//! Rate-limited warnings about other nodes.

use std::collections::HashMap;
use std::io::ErrorKind;

use parking_lot::Mutex;
use replica::HintStats;
use tokio::time::Instant;

use crate::cluster::peer::{LOG_REPEAT_TIME, Peers, SILENCE_TIMEOUT, TCP_USER_TIMEOUT};

/// Recently logged warnings, which are not repeated for a while.
#[derive(Debug, Default)]
pub(crate) struct RecentWarnings(Mutex<HashMap<String, Instant>>);

impl RecentWarnings {
    /// The maximum number of distinct warnings per period, because non-members control their text.
    const MAX_DISTINCT: usize = 256;

    pub(crate) fn should_log(&self, message: &str) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, at| at.elapsed() < LOG_REPEAT_TIME);
        let is_new = !logged.contains_key(message) && logged.len() < Self::MAX_DISTINCT;
        if is_new {
            logged.insert(message.to_owned(), Instant::now());
        }
        is_new
    }
}

impl Peers {
    /// Records a worker's stand-in usage, and warns if it refused writes.
    pub(crate) fn note_hint_stats(&self, before_bytes: u64, stats: HintStats) {
        self.counters.stand_in_bytes.add(stats.bytes.wrapping_sub(before_bytes));
        self.counters.stand_in_refusals.add(stats.refused);
        let message = "this node has reached stand-in-bytes and refuses further writes for unreachable owners: \
                    those writes have fewer copies until the owners return";
        if stats.refused > 0 && self.member_warnings.should_log(message) {
            tracing::warn!("{message}");
        }
    }

    /// Logs the unexpected end of a connection. Counts invalid data, silence and refusals.
    pub(crate) fn note_disconnect(&self, direction: &str, member: Option<&str>, why: &std::io::Error) {
        let name = member.unwrap_or("a node that is not a member");
        match why.kind() {
            ErrorKind::InvalidData => self.counters.invalid_frames.add(1),
            ErrorKind::TimedOut => self.counters.silent_connections.add(1),
            ErrorKind::PermissionDenied => self.counters.refused.add(1),
            _ => return tracing::debug!("the {direction} {name} ended: {why}"),
        }
        // The kernel gives up sooner on a connection whose data is not acknowledged.
        let silence = if why.raw_os_error().is_some() { TCP_USER_TIMEOUT } else { SILENCE_TIMEOUT };
        let why = match why.kind() {
            ErrorKind::TimedOut => format!("nothing was received for {} s", silence.as_secs()),
            _ => why.to_string(),
        };
        let message = format!("the {direction} {name} ended: {why}");
        // Non-members choose their ids and their data, so keying by those would let them flood the log.
        let is_new = match member {
            Some(_) => self.member_warnings.should_log(&message),
            None => self.non_member_warnings.should_log(name),
        };
        if is_new {
            tracing::warn!("{message}");
        }
    }

    /// Warns that a peer claims that a reachable node was replaced.
    pub(crate) fn warn_of_false_replacement(&self, by: &str, replaced: &str) {
        self.counters.rejected_claims.add(1);
        if self.non_member_warnings.should_log(&format!("the place of {replaced}")) {
            tracing::warn!("ignoring the claim by {by} that {replaced} was replaced: that node is still reachable");
        }
    }

    /// Warns that a member sent events of an unknown incarnation.
    pub(crate) fn warn_of_unknown_incarnation(&self, member: &str) {
        self.counters.rejected_claims.add(1);
        let message = format!(
            "ignoring events from {member}: no member has announced their incarnation, which is dated many hours ahead; a clock is wrong, or the events are false"
        );
        if self.member_warnings.should_log(&message) {
            tracing::warn!("{message}");
        }
    }

    /// Warns that a member's timestamps are this far ahead of the local clock.
    pub(crate) fn warn_of_clock_skew(&self, member: &str, ahead_ms: u64) {
        // Each worker detects this separately.
        if self.member_warnings.should_log(&format!("the clock of {member}")) {
            self.counters.clocks_ahead.add(1);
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
        let warnings = RecentWarnings::default();
        let should_log = |n: usize| warnings.should_log(&format!("a stranger called {n}"));
        assert_eq!([should_log(0), should_log(0), should_log(1)], [true, false, true]);
        assert_eq!((0..1_000).filter(|n| should_log(*n)).count(), RecentWarnings::MAX_DISTINCT - 2);
    }
}

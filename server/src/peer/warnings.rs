//! Rate-limited warnings about other nodes.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::{Mutex, PoisonError};

use replica::HintStats;
use tokio::time::Instant;

use crate::peer::{Peers, SAY_AGAIN_TIME, SILENT_TIME, VANISHED_TIME};

/// What was said in the log of late, and is not said again for a while.
#[derive(Debug, Default)]
pub(crate) struct Complaints(Mutex<HashMap<String, Instant>>);

impl Complaints {
    /// So many are said in that time, and no more: strangers choose what is complained of.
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
    /// What a worker keeps for owners that do not answer, and what it kept before.
    pub(crate) fn note_standing(&self, before_bytes: u64, now: HintStats) {
        self.counters.stands_in(before_bytes, now.bytes);
        self.counters.refused_to_stand_in(now.refused);
        let what = "this node keeps as much as it may for owners that do not answer (stand-in-bytes), and takes no more: \
                    what is written for them meanwhile has fewer copies until they are back";
        if now.refused > 0 && self.complaints.is_news(what) {
            tracing::warn!("{what}");
        }
    }

    /// A connection of a member, or of a node that is none, has ended by itself. What was sent that cannot be is counted,
    /// and so is silence.
    pub(crate) fn note_end(&self, what: &str, member: Option<&str>, why: &std::io::Error) {
        let name = member.unwrap_or("a node that is no member");
        let why = match why.kind() {
            ErrorKind::InvalidData => {
                self.counters.broken();
                why.to_string()
            }
            ErrorKind::TimedOut => {
                self.counters.silent();
                // The system gives one up earlier on which nothing is acknowledged.
                let silent = if why.raw_os_error().is_some() { VANISHED_TIME } else { SILENT_TIME };
                format!("nothing has come on it for {} s", silent.as_secs())
            }
            ErrorKind::PermissionDenied => {
                self.counters.refused();
                why.to_string()
            }
            _ => return tracing::debug!("the {what} {name} ended: {why}"),
        };
        let said = format!("the {what} {name} ended: {why}");
        // Strangers choose their ids and what they send: by those they could fill the log.
        let is_news = match member {
            Some(_) => self.complaints.is_news(&said),
            None => self.complaints_of_strangers.is_news(name),
        };
        if is_news {
            tracing::warn!("{said}");
        }
    }

    /// Somebody says that a node which answers has been replaced.
    pub(crate) fn note_usurper(&self, by: &str, replaced: &str) {
        self.counters.claimed();
        if self.complaints_of_strangers.is_news(&format!("the place of {replaced}")) {
            tracing::warn!(
                "{by} says that another node has taken the place of {replaced}, which answers: not believed"
            );
        }
    }

    /// A member speaks of a run that nobody has come to.
    pub(crate) fn note_disbelief(&self, member: &str) {
        self.counters.claimed();
        let said = format!(
            "{member} speaks of events of a run that no member has told of, and that is dated many hours ahead: a clock is wrong, or that is not true; nothing of it was taken"
        );
        if self.complaints.is_news(&said) {
            tracing::warn!("{said}");
        }
    }

    /// A member writes under dates so far ahead of this machine's clock.
    pub(crate) fn note_clock(&self, member: &str, ahead_ms: u64) {
        // Each worker finds it out by itself.
        if self.complaints.is_news(&format!("the clock of {member}")) {
            self.counters.is_ahead();
            tracing::warn!(
                "{member} dates what it writes {} s after this machine's clock: one of the two clocks is wrong; until that time has come, it wins over what others write beside it",
                ahead_ms / 1_000
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_said_twice_in_a_minute_and_no_more_than_so_much() {
        let complaints = Complaints::default();
        let news = |n: usize| complaints.is_news(&format!("a stranger called {n}"));
        assert_eq!([news(0), news(0), news(1)], [true, false, true]);
        assert_eq!((0..1_000).filter(|n| news(*n)).count(), Complaints::MOST - 2);
    }
}

//! The progress of the partitions that members copy after a join, a change of the layout or a recovery.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use replica::{PartitionId, View};

/// The least pause between two lines of progress in the log.
const LOG_TIME: Duration = Duration::from_secs(2);

/// Counts of partition replicas, since this node saw the first one bootstrapping.
struct Progress {
    began: Instant,
    logged_at: Instant,
    done: usize,
    left: usize,
    /// Whether an unreachable member has some of those left.
    is_stalled: bool,
}

impl Progress {
    fn note(&mut self, left: usize) {
        self.done += self.left.saturating_sub(left);
        self.left = left;
    }

    /// The estimate takes all partitions to have one size.
    fn describe(&self, now: Instant) -> String {
        let counts = format!("{} of {} copied", self.done, self.done + self.left);
        if self.is_stalled {
            return format!("{counts}, waiting for an unreachable member");
        }
        if self.done == 0 {
            return counts;
        }
        let seconds = ((now - self.began).as_secs_f64() * self.left as f64 / self.done as f64).ceil() as u64;
        if seconds < 120 {
            format!("{counts}, about {seconds} s left")
        } else {
            format!("{counts}, about {} min left", seconds / 60)
        }
    }
}

#[derive(Default)]
pub(crate) struct Bootstrap(Mutex<Option<Progress>>);

impl Bootstrap {
    pub(super) fn note_view(&self, view: &View) {
        if view.members.are_yet_to_join() {
            return;
        }
        let receivers = || PartitionId::all().flat_map(|partition| &view.replicas(partition).filling);
        let left = receivers().count();
        let now = Instant::now();
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if left == 0 {
            if let Some(progress) = current.take().filter(|progress| now - progress.began > LOG_TIME) {
                tracing::info!("no partition is bootstrapping any more, after {:.0?}", now - progress.began);
            }
            return;
        }
        let progress = current.get_or_insert(Progress { began: now, logged_at: now, done: 0, left, is_stalled: false });
        progress.note(left);
        progress.is_stalled = receivers().any(|node| !view.alive.contains(node));
        if now - progress.logged_at > LOG_TIME {
            progress.logged_at = now;
            tracing::info!("bootstrapping partition replicas: {}", progress.describe(now));
        }
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_ref().is_some_and(|progress| !progress.is_stalled)
    }

    /// Describes the cluster's progress, if any partition is bootstrapping.
    pub(crate) fn describe(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(|progress| progress.describe(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_follows_the_pace_so_far_and_further_joins() {
        let began = Instant::now();
        let later = began + Duration::from_secs(30);
        let mut progress = Progress { began, logged_at: began, done: 0, left: 400, is_stalled: false };
        assert_eq!(progress.describe(later), "0 of 400 copied");
        progress.note(300);
        assert_eq!(progress.describe(later), "100 of 400 copied, about 90 s left");
        progress.note(600);
        assert_eq!(progress.describe(later), "100 of 700 copied, about 3 min left");
    }
}

//! The progress of the partitions that members copy after a join, a change of the layout or a recovery.
//!
//! One partition may hold all keys, so the time left follows from bytes. Each receiver counts its own, and tells the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use replica::{Core, NodeId, PartitionId, View};
use tokio::time::Instant;

use crate::cluster::ClusterState;
use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::frame::CopiedBytes;

/// The least pause between two lines of progress in the log.
const LOG_TIME: Duration = Duration::from_secs(2);

/// A partition that this node copies, or has copied.
#[derive(Clone, Copy, Default)]
struct Copy {
    bytes: u64,
    /// `None` until its stream has begun.
    whole_bytes: Option<u64>,
    is_complete: bool,
}

/// Counts of partition replicas, since this node saw the first one bootstrapping.
struct Progress {
    began: Instant,
    logged_at: Instant,
    done: usize,
    left: usize,
    /// Whether an unreachable member has some of those left.
    is_stalled: bool,
    own_copies: BTreeMap<PartitionId, Copy>,
    /// The nodes that have partitions left.
    receivers: BTreeSet<NodeId>,
    reports: BTreeMap<NodeId, CopiedBytes>,
}

impl Progress {
    fn new(now: Instant, left: usize) -> Self {
        Self {
            began: now,
            logged_at: now,
            done: 0,
            left,
            is_stalled: false,
            own_copies: BTreeMap::new(),
            receivers: BTreeSet::new(),
            reports: BTreeMap::new(),
        }
    }

    fn note(&mut self, left: usize) {
        self.done += self.left.saturating_sub(left);
        self.left = left;
    }

    /// Takes the partitions whose streams have not begun to be as large as the complete ones.
    fn own_bytes(&self) -> CopiedBytes {
        let mut total = CopiedBytes::default();
        let mut complete_count = 0;
        let mut complete_bytes = 0;
        let mut unknown_count = 0;
        for copy in self.own_copies.values() {
            total.done += copy.bytes;
            if copy.is_complete {
                complete_count += 1;
                complete_bytes += copy.bytes;
            } else if let Some(whole_bytes) = copy.whole_bytes {
                total.left = total.left.saturating_add(whole_bytes.saturating_sub(copy.bytes));
            } else {
                unknown_count += 1;
            }
        }
        total.left = total.left.saturating_add(unknown_count * complete_bytes / complete_count.max(1));
        total
    }

    fn describe(&self, now: Instant) -> String {
        let mut text = format!("{} of {} copied", self.done, self.done + self.left);
        if self.is_stalled {
            return format!("{text}, waiting for an unreachable member");
        }
        let done: f64 = self.reports.values().map(|bytes| bytes.done as f64).sum();
        let unfinished = self.reports.iter().filter(|(node, _)| self.receivers.contains(node));
        let left: f64 = unfinished.map(|(_, bytes)| bytes.left as f64).sum();
        if done == 0.0 || left == 0.0 {
            return text;
        }
        text += &format!(", {:.0} of about {:.0} MB", done / 1e6, ((done + left) / 1e6).ceil());
        let seconds = ((now - self.began).as_secs_f64() * left / done).ceil() as u64;
        if seconds < 120 {
            format!("{text}, about {seconds} s left")
        } else {
            format!("{text}, about {} min left", seconds / 60)
        }
    }
}

#[derive(Default)]
pub(crate) struct Bootstrap(Mutex<Option<Progress>>);

impl Bootstrap {
    fn lock(&self) -> MutexGuard<'_, Option<Progress>> {
        self.0.lock()
    }

    pub(super) fn note_view(&self, view: &View) {
        if view.members.are_yet_to_join() {
            return;
        }
        let receivers = || PartitionId::all().flat_map(|partition| &view.replicas(partition).filling);
        let left = receivers().count();
        let now = Instant::now();
        let mut current = self.lock();
        if left == 0 {
            if let Some(progress) = current.take().filter(|progress| now - progress.began > LOG_TIME) {
                tracing::info!("no partition is bootstrapping any more, after {:.0?}", now - progress.began);
            }
            return;
        }
        let progress = current.get_or_insert_with(|| Progress::new(now, left));
        progress.note(left);
        progress.receivers = receivers().copied().collect();
        progress.is_stalled = progress.receivers.iter().any(|node| !view.alive.contains(node));
        for (partition, copy) in &mut progress.own_copies {
            copy.is_complete = !view.replicas(*partition).filling.contains(&view.me);
        }
        for partition in PartitionId::all() {
            if view.replicas(partition).filling.contains(&view.me) {
                progress.own_copies.entry(partition).or_default();
            }
        }
    }

    /// Records how far a worker has got with its partitions.
    pub(crate) fn note_copies(&self, core: &Core) {
        let mut current = self.lock();
        let Some(progress) = current.as_mut() else { return };
        for (partition, copy) in &mut progress.own_copies {
            if let Some((bytes, whole_bytes)) = core.copied_bytes(*partition) {
                copy.bytes = bytes;
                copy.whole_bytes = whole_bytes;
            }
        }
    }

    pub(crate) fn note_report(&self, from: NodeId, bytes: CopiedBytes) {
        if let Some(progress) = self.lock().as_mut() {
            progress.reports.insert(from, bytes);
        }
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.lock().as_ref().is_some_and(|progress| !progress.is_stalled)
    }

    /// Describes the cluster's progress, if any partition is bootstrapping.
    pub(crate) fn describe(&self) -> Option<String> {
        self.lock().as_ref().map(|progress| progress.describe(Instant::now()))
    }
}

impl ClusterState {
    /// Tells the peers how much this node has copied, and logs the cluster's progress.
    pub(crate) fn report_bootstrap(&self) {
        let mut current = self.membership.bootstrap.lock();
        let Some(progress) = current.as_mut() else { return };
        if !progress.own_copies.is_empty() {
            let bytes = progress.own_bytes();
            progress.reports.insert(self.id, bytes);
            for peer in self.peers.connected() {
                self.peers.send(peer, &PeerFrame::Copied(bytes));
            }
        }
        let now = Instant::now();
        if now - progress.logged_at > LOG_TIME && !progress.is_stalled {
            progress.logged_at = now;
            tracing::info!("bootstrapping partition replicas: {}", progress.describe(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_follows_the_bytes_when_the_last_partition_has_all_keys() {
        let began = Instant::now();
        let later = began + Duration::from_secs(30);
        let me = NodeId(uuid::Uuid::from_u128(1));
        let mut progress = Progress::new(began, 1_024);
        progress.note(1);
        assert_eq!(progress.describe(later), "1023 of 1024 copied");

        progress.own_copies =
            PartitionId::all().map(|it| (it, Copy { is_complete: true, ..Copy::default() })).collect();
        let large = Copy { bytes: 10_000_000, whole_bytes: Some(110_000_000), is_complete: false };
        progress.own_copies.insert(PartitionId::of_slot(0), large);
        progress.receivers.insert(me);
        progress.reports = [(me, progress.own_bytes())].into();
        assert_eq!(progress.describe(later), "1023 of 1024 copied, 10 of about 110 MB, about 5 min left");
    }
}

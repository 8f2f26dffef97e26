//! The tasks that keep a node running on a disk that fills up.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use replica::{Condition, Locality, PartitionId, View};
use tokio::time::{Instant, sleep, timeout};

use crate::backup;
use crate::base::config::storage::EngineKind;
use crate::base::os::ticks::Timer;
use crate::base::tasks::Task;
use crate::pipeline::Host;
use crate::storage::space::{AMPLE_BYTES, Level};

/// The pause between two measurements, with four times the ample free space, with ample space, and with less.
const RESTING_TIME: Duration = Duration::from_secs(1);
const RELAXED_TIME: Duration = Duration::from_millis(250);
const ALERT_TIME: Duration = Duration::from_millis(10);
/// The least pause between two reclaims, and the longest wait for the checkpoint before one.
const RECLAIM_PAUSE: Duration = Duration::from_millis(500);
const CHECKPOINT_WAIT: Duration = Duration::from_secs(10);

/// Measures the disk. As it fills, snapshots and saves end first, and then writes are refused.
pub(super) async fn watch(task: Task, node: &Arc<Host>) {
    let space = &node.disk.space;
    // The most room that there has been while snapshots were open.
    let mut best_room = 0;
    let mut has_warned = false;
    let mut views = node.membership.views.subscribe();
    let mut timer = Timer::new();
    loop {
        task.start_round();
        let level = space.measure(node.disk.log_stats().bytes, node.disk.records().needs_room());
        space.refuses_data.store(must_refuse_data(&node.view(), node, level), Relaxed);

        let has_snapshots = backup::state(node).frozen.count() > 0 || backup::state(node).snapshots.borrow().is_running;
        best_room = if has_snapshots { best_room.max(level.room) } else { level.room };
        if must_end_snapshots(level, best_room - level.room) {
            end_snapshots(node);
        }

        if level.is_low() && !has_warned {
            let data = node.options.data.display();
            tracing::warn!("{data} is nearly full: writes are refused after {} MiB more", level.spare() >> 20);
            has_warned = true;
        } else if level.spare() > 4 * level.volume.reserve {
            has_warned = false;
        }
        if level.is_full || level.is_low() {
            node.storage.space_is_low.notify_one();
        }
        task.finish_round(None);
        let pause = match level.room {
            room if room > 4 * AMPLE_BYTES => RESTING_TIME,
            room if room > AMPLE_BYTES => RELAXED_TIME,
            _ => ALERT_TIME,
        };
        // A view may tell of other nodes that are full.
        tokio::select! {
            () = timer.sleep_until(tokio::time::Instant::now() + pause) => {}
            _ = views.changed() => {}
        }
    }
}

/// A full node that has stepped aside forwards its clients' writes. If most nodes are full, no write finds a quorum.
fn must_refuse_data(view: &View, node: &Host, level: Level) -> bool {
    let is_full = |member: &&_| **member != node.id && view.condition(**member) == Some(Condition::FullDisk);
    let full_members = view.alive.iter().filter(is_full).count() + usize::from(level.is_full);
    if 2 * full_members > view.alive.len() {
        return true;
    }
    // Until the reserve is reached, there is time to step aside.
    if !level.is_full || (level.has_room_for_peers() && !view.has_stepped_aside(node.id)) {
        return false;
    }
    let coordinates = |locality| PartitionId::all().any(|it| view.coordinator_for(it, locality) == Some(node.id));
    coordinates(Locality::Cluster) || coordinates(Locality::Zone)
}

/// Snapshots keep replaced records. The more of the disk has gone since they began, the earlier they end, because that space
/// does not come back at once. A backup of a full node takes none, and goes on.
fn must_end_snapshots(level: Level, taken_bytes: u64) -> bool {
    let reserve = level.volume.reserve;
    taken_bytes > reserve / 16 && level.spare() < (taken_bytes / 2).clamp(reserve / 4, 2 * reserve)
}

fn end_snapshots(node: &Host) {
    node.disk.space.ends_save.store(true, Relaxed);
    let ended = backup::state(node).frozen.end_for_space();
    if ended > 0 {
        tracing::warn!(snapshots = ended, "ended the open snapshots, because the disk is nearly full");
    }
}

/// The figures that show whether the engine has gained obsolete records.
#[derive(Clone, Copy)]
struct Contents {
    level: Level,
    keys: u64,
    /// `None` until the first scrub has ended.
    live_bytes: Option<u64>,
}

impl Contents {
    fn of(node: &Host) -> Self {
        Self { level: node.disk.space.level(), keys: node.memory.keys(), live_bytes: node.storage.live_bytes.total() }
    }

    fn has_shrunk_since(&self, before: &Self) -> bool {
        let sizes = before.live_bytes.zip(self.live_bytes);
        let has_fewer_bytes = sizes.is_some_and(|(before, now)| now + self.level.volume.reserve / 16 < before);
        has_fewer_bytes || self.keys + self.keys / 64 < before.keys
    }

    /// Overwrites leave obsolete records, although the live ones do not change. So may removals before the size was known.
    fn may_have_garbage_since(&self, before: &Self) -> bool {
        let has_filled_up = self.level.is_full && !before.level.is_full;
        let has_lost_room = self.level.room + self.level.volume.reserve / 4 < before.level.room;
        has_filled_up || has_lost_room || (before.live_bytes.is_none() && self.live_bytes.is_some())
    }
}

/// Gives the space of removed and replaced records back while the disk is nearly full.
pub(super) async fn reclaim(task: Task, node: &Arc<Host>) {
    let space = &node.disk.space;
    // The baseline from which deletions and lost room are measured.
    let mut last = Contents::of(node);
    let mut is_due = true;
    let mut pause = RECLAIM_PAUSE;
    loop {
        sleep(pause).await;
        pause = RECLAIM_PAUSE;
        let now = Contents::of(node);
        // redb reuses its free pages, and its compaction holds up reads.
        let is_needed = now.level.is_full || (now.level.is_low() && node.options.engine() == EngineKind::Fjall);
        if !is_needed {
            last = now;
            is_due = true;
            if !last.level.is_low() {
                node.storage.space_is_low.notified().await;
                last = Contents::of(node);
                pause = Duration::ZERO;
            }
            continue;
        }
        let is_urgent = now.has_shrunk_since(&last) || space.has_waiting_write();
        is_due |= is_urgent || now.may_have_garbage_since(&last);
        if is_urgent && now.level.is_full {
            end_snapshots(node);
        }
        if !is_due || backup::state(node).frozen.count() > 0 {
            // A later deletion is measured from the most keys.
            last.keys = last.keys.max(now.keys);
            last.live_bytes = last.live_bytes.max(now.live_bytes);
            continue;
        }

        task.start_round();
        let has_deletions =
            timeout(CHECKPOINT_WAIT, node.disk.checkpoint_workers()).await.is_ok() && !space.has_waiting_write();
        let began = Instant::now();
        let result = space.reclaiming(|| node.disk.records().reclaim(&|| space.may_wait.load(Relaxed)));
        if let Err(why) = &result {
            tracing::error!("no space could be reclaimed: {why}");
        }
        if has_deletions && result == Ok(true) {
            // The next measurement has the freed space.
            sleep(RELAXED_TIME).await;
            last = Contents { level: space.level(), ..now };
            is_due = false;
        } else {
            pause = pause.max(began.elapsed());
        }
        task.finish_round(result.err().map(|why| why.to_string()));
    }
}

//! The task that pings the peers, declares this node's condition to them, and tells them when it is busy.
//!
//! It has a round every 50 ms while the node is used or anything is in doubt, and otherwise one with each heartbeat.

use std::time::Duration;

use replica::{Condition, HEARTBEAT_MS, PING_MS};
use tokio::time::Instant;

use crate::base::activity::{ActivityWatch, Load};
use crate::base::os::ticks::{Timer, next_multiple};
use crate::base::tasks::Task;
use crate::cluster::ClusterState;
use crate::cluster::peer::PeerFrame;

/// A disk is slow if one write or sync takes this long, or its backlog is over the limit for this long.
const SLOW_TIME: Duration = Duration::from_secs(1);
/// It counts as slow for this much longer, so that coordinators do not change with each sync.
const RECOVERY_TIME: Duration = Duration::from_secs(3);
/// Beside the time that it may run, a script may take as long to be compiled, and this long to be committed.
const COMMIT_TIME: Duration = Duration::from_secs(10);

#[derive(Default)]
struct DiskWatch {
    /// The time for which the disk was seen waiting. It is counted in rounds, so that a pause of the process does not add to it.
    waited: Duration,
    slow_at: Option<Instant>,
}

impl DiskWatch {
    fn is_slow(&mut self, node: &ClusterState) -> bool {
        self.waited += Duration::from_millis(PING_MS);
        if !node.is_busy() {
            self.waited = self.waited.min(node.disk.current_wait());
        }
        if self.waited >= SLOW_TIME && !node.options.is_in_memory() {
            self.slow_at = Some(Instant::now());
        }
        self.slow_at.is_some_and(|at| at.elapsed() < RECOVERY_TIME)
    }
}

/// Reports what the workers do.
struct LoadWatch {
    activity: ActivityWatch,
    stuck_at: Option<Instant>,
    was_free: bool,
}

impl LoadWatch {
    /// Tells the peers if the node is busy. Returns whether it is stuck, or has just been.
    fn report(&mut self, node: &ClusterState) -> bool {
        let now = Instant::now();
        let was_stuck = self.stuck_at.is_some_and(|at| now - at < RECOVERY_TIME);
        let command_limit = 2 * Duration::from_millis(node.config.script_ms.get()) + COMMIT_TIME;
        let load = self.activity.round(&node.activity, now, command_limit);
        self.was_free = load == Load::Free;
        match load {
            Load::Free => {}
            Load::Busy(busy_ms) => {
                for peer in node.view().alive.iter().filter(|peer| **peer != node.id) {
                    node.peers.send(*peer, &PeerFrame::Busy(busy_ms));
                }
            }
            // On a single node, workers wait for each other's commands, and no other node could take over.
            Load::Stuck(_) if node.view().alive.len() < 2 => {}
            Load::Stuck(worker) => {
                if !was_stuck {
                    tracing::warn!("worker {worker} is stuck: this node steps aside, as for a slow disk");
                }
                self.stuck_at = Some(now);
                return true;
            }
        }
        was_stuck
    }
}

/// Waits until the round after the one at `last_at` is due.
async fn next_round(timer: &mut Timer, last_at: Instant, is_calm: bool, node: &ClusterState) {
    let earliest_at = next_multiple(Duration::from_millis(PING_MS), last_at);
    if !is_calm {
        return timer.sleep_until(earliest_at).await;
    }
    while !node.activity.is_in_use() {
        let mut due_at = next_multiple(Duration::from_millis(HEARTBEAT_MS), last_at);
        let now_ms = node.now_ms();
        if let Some(due_ms) = node.cluster(|cluster| cluster.ping_due_ms(now_ms)) {
            due_at = due_at.min(Instant::now() + Duration::from_millis(due_ms.saturating_sub(now_ms)));
        }
        tokio::select! {
            biased;
            () = timer.sleep_until(due_at) => return,
            () = node.activity.schedule_changed.notified() => {}
        }
    }
    timer.sleep_until(earliest_at).await;
}

pub(crate) async fn run(task: Task, node: &ClusterState) {
    let mut timer = Timer::new();
    let mut disk = DiskWatch::default();
    let activity = ActivityWatch::new(&node.activity, Instant::now());
    let mut load = LoadWatch { activity, stuck_at: None, was_free: true };
    loop {
        task.start_round();
        let began = Instant::now();
        let was_used = node.activity.take_use();
        let is_stuck = load.report(node);
        let mut condition = (disk.is_slow(node) || is_stuck).then_some(Condition::SlowDisk);
        if node.disk.space.level().is_full {
            condition = Some(Condition::FullDisk);
        }
        node.with_cluster(|cluster, now, out| {
            if cluster.view().condition(node.id) != Some(Condition::Leaving) {
                cluster.set_condition(condition, now, out);
            }
            cluster.ping(now, &|peer| node.peers.take_use(peer), out);
        });
        task.finish_round(None);

        let is_calm = !was_used && load.was_free && disk.waited.is_zero();
        next_round(&mut timer, began, is_calm, node).await;
    }
}

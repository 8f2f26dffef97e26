//! The task that pings the peers, and declares this node's condition to them.

use std::time::{Duration, Instant};

use replica::{Condition, PING_MS};

use super::{Task, every};
use crate::node::Node;

/// A disk is slow if one write or sync takes this long, or its backlog is over the limit for this long.
const SLOW_TIME: Duration = Duration::from_secs(1);
/// It counts as slow for this much longer, so that coordinators do not change with each sync.
const RECOVERY_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
struct DiskWatch {
    /// The time for which the disk was seen waiting. It is counted in rounds, so that a pause of the process does not add to it.
    waited: Duration,
    slow_at: Option<Instant>,
}

impl DiskWatch {
    fn is_slow(&mut self, node: &Node) -> bool {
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

pub(super) async fn run(task: Task) {
    let node = &task.node;
    let mut ticks = every(Duration::from_millis(PING_MS));
    let mut disk = DiskWatch::default();
    loop {
        ticks.tick().await;
        task.start_round();
        let mut condition = disk.is_slow(node).then_some(Condition::SlowDisk);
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
    }
}

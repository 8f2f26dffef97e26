//! The tasks that keep the other nodes informed.

pub(crate) mod node_file;
pub(crate) mod pings;
pub(crate) mod replacement;

use std::time::Duration;

use replica::{HEARTBEAT_MS, PartitionId, Presence};
use tokio::time::{Instant, sleep_until};

use crate::base::os::ticks::Ticks;
use crate::base::tasks::Task;
use crate::cluster::ClusterState;

/// Changes of partitions are collected for at least this long.
const GATHER_TIME: Duration = Duration::from_millis(20);
/// The shortest time between two batches of them.
const MIN_ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);

/// Sends heartbeats and drives the failure detector.
pub(crate) async fn send_heartbeats(task: Task, node: &ClusterState) {
    let mut ticks = Ticks::every(Duration::from_millis(HEARTBEAT_MS));
    loop {
        ticks.tick().await;
        task.start_round();
        node.with_cluster(|cluster, now, out| {
            // A heartbeat would undo the notice that this node is leaving.
            if !node.drain.is_leaving() {
                cluster.tick(now, out);
            }
        });
        node.note_releases_of_members();
        node.declare_absent_members();
        task.finish_round(None);
    }
}

/// Tells the cluster which partitions this node has bootstrapped or dropped, in batches.
pub(crate) async fn announce_partitions(task: Task, node: &ClusterState) {
    let mut next_at = Instant::now();
    loop {
        node.membership.partition_changes.has_changed.notified().await;
        sleep_until(next_at.max(Instant::now() + GATHER_TIME)).await;
        task.start_round();
        next_at = Instant::now() + MIN_ANNOUNCE_INTERVAL;
        let changed = node.membership.partition_changes.take();
        let bootstrapped = changed.iter().filter(|(_, (presence, _))| *presence == Presence::In);
        // Record first: after the announcement, the view no longer shows that these partitions were unserved.
        let recorded = record_lost_partitions(bootstrapped.map(|(partition, _)| *partition), node);
        node.with_cluster(|cluster, now, out| {
            let current = cluster.view().placement;
            let is_current = |by: &Option<u64>| by.is_none_or(|placement| placement == current);
            for to in [Presence::Out, Presence::In] {
                let matching = changed.iter().filter(|(_, (presence, by))| *presence == to && is_current(by));
                let partitions: Vec<PartitionId> = matching.map(|(partition, _)| *partition).collect();
                cluster.set_filled(&partitions, to, now, out);
            }
        });
        task.finish_round(recorded.err().map(|why| why.to_string()));
    }
}

/// Records a loss if this node begins to serve partitions whose last complete copy was on a node that it has replaced.
fn record_lost_partitions(bootstrapped: impl Iterator<Item = PartitionId>, node: &ClusterState) -> std::io::Result<()> {
    let view = node.view();
    let replaced = view.members.nodes.get(&node.id).into_iter().flat_map(|own| &own.replaces);
    let unserved: Vec<PartitionId> = bootstrapped.filter(|it| view.replicas(*it).serving.is_empty()).collect();
    for member in replaced.filter_map(|id| view.members.nodes.get(id)) {
        if unserved.iter().any(|partition| member.filled.contains(*partition)) {
            node.storage
                .losses
                .add(&format!("the replaced node {} had the only complete copy of some partitions", member.name))?;
        }
    }
    Ok(())
}

/// Reports the progress of the partitions that are being copied.
pub(crate) async fn report_bootstrap(task: Task, node: &ClusterState) {
    let mut ticks = Ticks::every(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        task.start_round();
        node.report_bootstrap();
        task.finish_round(None);
    }
}

/// Compares the node's clock with those of its peers.
pub(crate) async fn compare_clocks(task: Task, node: &ClusterState) {
    let mut ticks = Ticks::every(Duration::from_secs(1));
    let mut had_problem = false;
    loop {
        ticks.tick().await;
        task.start_round();
        node.compare_clocks();
        let problem = node.clock_problem();
        match &problem {
            Some(problem) if !had_problem => tracing::warn!("{problem}"),
            None if had_problem => tracing::info!("the clocks of the reachable nodes agree again"),
            _ => {}
        }
        had_problem = problem.is_some();
        task.finish_round(problem);
    }
}

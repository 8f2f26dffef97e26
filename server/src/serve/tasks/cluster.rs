//! The tasks that keep the other nodes informed.

use std::time::Duration;

use replica::{HEARTBEAT_MS, PartitionId, Presence};
use tokio::time::{Instant, sleep_until};

use super::Task;
use crate::node::Node;
use crate::os::ticks::Ticks;

/// Changes of partitions are collected for at least this long.
const GATHER_TIME: Duration = Duration::from_millis(20);
/// The shortest time between two batches of them.
const MIN_ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);

/// Sends heartbeats and drives the failure detector.
pub(super) async fn send_heartbeats(task: Task) {
    let mut ticks = Ticks::every(Duration::from_millis(HEARTBEAT_MS));
    loop {
        ticks.tick().await;
        task.start_round();
        task.node.with_cluster(|cluster, now, out| {
            // A heartbeat would undo the notice that this node is leaving.
            if !task.node.drain.is_leaving() {
                cluster.tick(now, out);
            }
        });
        task.node.close_to_peers_without_proofs();
        task.node.declare_absent_members();
        task.finish_round(None);
    }
}

/// Renews and expires the watches and presences of open documents, and the watches of feeds.
pub(super) async fn renew_rooms(task: Task) {
    let mut ticks = Ticks::every(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        task.start_round();
        task.node.renew_rooms();
        task.node.renew_feed_watches();
        task.node.frozen.expire(std::time::Instant::now());
        task.finish_round(None);
    }
}

/// Tells the cluster which partitions this node has bootstrapped or dropped, in batches.
pub(super) async fn announce_partitions(task: Task) {
    let node = &task.node;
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
fn record_lost_partitions(bootstrapped: impl Iterator<Item = PartitionId>, node: &Node) -> std::io::Result<()> {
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
pub(super) async fn report_bootstrap(task: Task) {
    let mut ticks = Ticks::every(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        task.start_round();
        task.node.report_bootstrap();
        task.finish_round(None);
    }
}

/// Compares the node's clock with those of its peers.
pub(super) async fn compare_clocks(task: Task) {
    let mut ticks = Ticks::every(Duration::from_secs(1));
    let mut had_problem = false;
    loop {
        ticks.tick().await;
        task.start_round();
        task.node.compare_clocks();
        let problem = task.node.clock_problem();
        match &problem {
            Some(problem) if !had_problem => tracing::warn!("{problem}"),
            None if had_problem => tracing::info!("the clocks of the reachable nodes agree again"),
            _ => {}
        }
        had_problem = problem.is_some();
        task.finish_round(problem);
    }
}

pub(super) async fn announce_interests(task: Task) {
    let mut ticks = Ticks::every(Duration::from_millis(500));
    loop {
        ticks.tick().await;
        task.start_round();
        task.node.announce_interests();
        task.finish_round(None);
    }
}

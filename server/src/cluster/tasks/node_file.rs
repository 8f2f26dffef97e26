//! The task that keeps the files `node` and `sole-writes` current.

use std::time::Duration;

use replica::PartitionId;
use tokio::time::{Instant, sleep};

use crate::base::tasks::Task;
use crate::cluster::ClusterState;
use crate::storage::engine;

/// How stale the node file may be. A recovery reads from it which partitions other nodes hold.
const SAVE_TIME: Duration = Duration::from_millis(100);

const RECOVERY_CHECK_TIME: Duration = Duration::from_secs(2);

/// Writes the member list to the node file, unless the node has yet to join.
pub(crate) fn save_member_list(node: &ClusterState) {
    if !node.is_yet_to_join() {
        let members = node.view().members.clone();
        node.save_metadata(|metadata| metadata.members = Some(members));
    }
}

/// Keeps the member list in the node file current, and notices the end of a recovery.
pub(crate) async fn save_node_file(task: Task, node: &ClusterState, needs_bootstrap: bool) {
    // When the recovery was last checked, while it goes on.
    let mut checked_at = needs_bootstrap.then(Instant::now);
    let mut views = node.membership.views.subscribe();
    loop {
        task.start_round();
        views.mark_unchanged();
        save_member_list(node);
        if checked_at.is_some_and(|at| at.elapsed() >= RECOVERY_CHECK_TIME) {
            checked_at = check_progress(node).then(Instant::now);
        }
        let saved = node.storage.losses.save_sole_writes();
        task.finish_round(saved.as_ref().err().map(ToString::to_string));
        sleep(SAVE_TIME).await;
        if saved.is_ok() && checked_at.is_none() {
            tokio::select! {
                _ = views.changed() => {}
                () = node.storage.losses.sole_writes_changed.notified() => {}
            }
        }
    }
}

/// Ends a recovery once all partitions are bootstrapped. Returns whether it goes on.
fn check_progress(node: &ClusterState) -> bool {
    let view = node.view();
    let mine = PartitionId::all().map(|partition| view.replicas(partition));
    let (filling, serving) = mine.fold((0, 0), |(filling, serving), replicas| {
        let is_filling = replicas.filling.contains(&node.id);
        (filling + usize::from(is_filling), serving + usize::from(!is_filling && replicas.serving.contains(&node.id)))
    });
    if filling == 0 {
        tracing::info!("recovery is complete: all {serving} partitions are bootstrapped");
        if let Err(why) = engine::finish_bootstrap(node.options.engine(), &node.options.data) {
            tracing::warn!("{why}");
        }
    }
    filling > 0
}

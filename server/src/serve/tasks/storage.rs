//! The tasks that look after the node's memory and files.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use replica::Settings;
use tokio::time::sleep;

use super::Task;
use crate::node::Node;
use crate::serve::{eviction, recovery};
use crate::storage::compaction::{Policy, Usage};
use crate::storage::engine::EngineError;

/// The pause after a round that found nothing to evict.
const EVICTION_RETRY_TIME: Duration = Duration::from_millis(250);
const COMPACTION_CHECK_TIME: Duration = Duration::from_secs(10);
/// How stale the node file may be. A recovery reads from it which partitions other nodes hold.
const SAVE_TIME: Duration = Duration::from_millis(100);
const RECOVERY_CHECK_TIME: Duration = Duration::from_secs(2);

/// Evicts keys while the node is over `maxmemory` or `maxdisk`.
pub(super) async fn evict(task: Task) {
    let mut feeds = eviction::FeedShrinker::default();
    let node = &task.node;
    loop {
        if node.memory.is_eviction_stuck.load(Ordering::Relaxed) {
            sleep(EVICTION_RETRY_TIME).await;
        }
        while !node.is_over_limit() || !node.may_make_room() {
            node.memory.is_eviction_stuck.store(false, Ordering::Relaxed);
            node.memory.eviction_done.notify_waiters();
            node.memory.eviction_needed.notified().await;
        }
        task.start_round();
        let is_stuck = !eviction::make_room(node, &mut feeds).await;
        task.finish_round(is_stuck.then(|| "the node is over its limit, and no key can be evicted".to_owned()));
    }
}

/// Verifies the engine's files on request, and as often and as slowly as the workers scrub their records.
pub(super) async fn scrub_files(task: Task) {
    let node = &task.node;
    let bytes_per_s = Settings::default().scrub_bytes_per_s as f64;
    loop {
        // Opening the engine has just verified the files.
        node.storage.scrubs.wait_until_due(Duration::from_millis(Settings::default().scrub_every_ms));
        if node.threads.is_stopped() {
            return;
        }
        task.start_round();
        // A scrub cannot be interrupted, so it hurries when the node stops.
        let scrubbed = node.disk.scrub(&mut |bytes| {
            if !node.threads.is_stopped() {
                std::thread::sleep(Duration::from_secs_f64(bytes as f64 / bytes_per_s));
            }
        });
        match &scrubbed {
            // The engine logs damage, and remembers it.
            Ok(()) | Err(EngineError::Damaged(_)) => {}
            Err(why) => tracing::error!("the scrub could not read the data files: {why}"),
        }
        *node.storage.scrubs.is_scrubbing_files() = false;
        task.finish_round(scrubbed.err().map(|why| why.to_string()));
        if node.threads.is_stopped() {
            return;
        }
    }
}

fn disk_usage(node: &Node) -> Option<Usage> {
    let tables = node.disk.table_bytes()?;
    node.storage.table_bytes.store(tables, Ordering::Relaxed);
    Some(Usage { tables, live: node.storage.live_bytes.total()?, free: node.disk.space.level().spare() })
}

/// Gives the space of removed records back to the file system.
pub(super) async fn compact(task: Task) {
    let node = &task.node;
    let megabytes = || node.disk.table_bytes().unwrap_or(0) >> 20;
    let mut policy = Policy::default();
    loop {
        while !disk_usage(node).is_some_and(|usage| policy.is_due(usage)) {
            sleep(COMPACTION_CHECK_TIME).await;
        }
        task.start_round();
        let before = megabytes();
        let began = Instant::now();
        let live_before = node.storage.live_bytes.total().unwrap_or(0);
        // A record whose removal the engine lacks would survive, and count as overhead from then on.
        node.disk.checkpoint_workers().await;
        let error = node.disk.compact().err().map(|why| why.to_string());
        match &error {
            None => {
                tracing::info!("compacted {before} MiB of tables to {} MiB in {:.1?}", megabytes(), began.elapsed())
            }
            Some(why) => tracing::error!("the tables could not be compacted: {why}"),
        }
        if let Some(usage) = disk_usage(node) {
            // Records that were removed meanwhile are still in the tables, as garbage for the next round.
            policy.record_compaction(Usage { live: usage.live.max(live_before), ..usage });
        }
        task.finish_round(error);
    }
}

/// Writes the member list to the node file, unless the node has yet to join.
pub(super) fn save_member_list(node: &Node) {
    if !node.is_yet_to_join() {
        let members = node.view().members.clone();
        node.save_metadata(|metadata| metadata.members = Some(members));
    }
}

/// Keeps the member list in the node file current, and notices the end of a recovery.
pub(super) async fn save_node_file(task: Task, needs_bootstrap: bool) {
    let node = &task.node;
    // When the recovery was last checked, while it goes on.
    let mut checked_at = needs_bootstrap.then(Instant::now);
    let mut views = node.membership.views.subscribe();
    loop {
        task.start_round();
        views.mark_unchanged();
        save_member_list(node);
        if checked_at.is_some_and(|at| at.elapsed() >= RECOVERY_CHECK_TIME) {
            checked_at = recovery::check_progress(node).then(Instant::now);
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

//! The tasks that look after the node's files.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use replica::Settings;
use tokio::time::sleep;

use crate::base::tasks::Task;
use crate::storage::StorageState;
use crate::storage::compaction::{Policy, Usage};
use crate::storage::engine::EngineError;

const COMPACTION_CHECK_TIME: Duration = Duration::from_secs(10);

/// Verifies the engine's files on request, and as often and as slowly as the workers scrub their records.
pub(crate) async fn scrub_files(task: Task, node: &StorageState) {
    let bytes_per_s = Settings::default().scrub_bytes_per_s as f64;
    loop {
        // Opening the engine has just verified the files.
        node.scrubs.wait_until_due(Duration::from_millis(Settings::default().scrub_every_ms));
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
        *node.scrubs.is_scrubbing_files() = false;
        task.finish_round(scrubbed.err().map(|why| why.to_string()));
        if node.threads.is_stopped() {
            return;
        }
    }
}

fn disk_usage(node: &StorageState) -> Option<Usage> {
    let tables = node.disk.table_bytes()?;
    node.table_bytes.store(tables, Ordering::Relaxed);
    Some(Usage { tables, live: node.live_bytes.total()?, free: node.disk.space.level().spare() })
}

/// Gives the space of removed records back to the file system.
pub(crate) async fn compact(task: Task, node: &StorageState) {
    let megabytes = || node.disk.table_bytes().unwrap_or(0) >> 20;
    let mut policy = Policy::default();
    loop {
        while !disk_usage(node).is_some_and(|usage| policy.is_due(usage)) {
            sleep(COMPACTION_CHECK_TIME).await;
        }
        task.start_round();
        let before = megabytes();
        let began = Instant::now();
        let live_before = node.live_bytes.total().unwrap_or(0);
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

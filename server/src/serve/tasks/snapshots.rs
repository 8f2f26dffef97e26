//! The task that writes the RDB file, on request and by the `save` schedule.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::backup;
use crate::backup::saves::commands::write_commands;
use crate::base::os::clock::wall_ms;
use crate::base::tasks::Task;
use crate::pipeline::Host;
use crate::tools::own;

/// The pause before a scheduled save follows one that has failed.
const RETRY_TIME: Duration = Duration::from_secs(5);

pub(crate) async fn run(task: Task, node: &Arc<Host>) {
    let mut changes = backup::state(node).snapshots.subscribe();
    let mut retry_at = Instant::now();
    loop {
        let state = changes.borrow_and_update().clone();
        let (writes, began_s) = (write_commands(node), wall_ms() / 1_000);
        // The writes of other nodes' clients are not counted.
        let new_writes = writes.abs_diff(state.writes).max((!node.is_standalone()).into());
        let is_due =
            Instant::now() >= retry_at && state.schedule.is_due(began_s.saturating_sub(state.saved_at_s), new_writes);
        if !state.is_running && !is_due {
            let _ = timeout(
                if state.schedule.is_empty() { Duration::MAX } else { Duration::from_secs(1) },
                changes.changed(),
            )
            .await;
            continue;
        }
        backup::state(node).snapshots.send_modify(|state| state.is_running = true);
        task.start_round();
        node.disk.space.ends_save.store(false, Ordering::Relaxed);
        let path = node.options.data.join(&state.file_name);
        let saved = own::save(node, &path).map_err(|why| why.with_causes());
        match &saved {
            Ok((keys, losses)) => {
                tracing::info!(keys, "saved {}", path.display());
                losses.iter().for_each(|loss| tracing::warn!("{} is not exact: {loss}", state.file_name));
            }
            Err(why) => {
                tracing::error!("cannot save {}: {why}", path.display());
                retry_at = Instant::now() + RETRY_TIME;
            }
        }
        task.finish_round(saved.clone().err());
        backup::state(node).snapshots.send_modify(|state| {
            (state.is_running, state.ended, state.error) = (false, state.ended + 1, saved.clone().err());
            state.is_frozen = false;
            if let Ok((_, losses)) = saved {
                (state.saved_at_s, state.writes, state.losses) = (wall_ms() / 1_000, writes, losses);
            }
        });
    }
}

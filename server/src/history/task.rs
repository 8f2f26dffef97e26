//! The task that sweeps the history, keeps the documents that a merge has deleted, and records netsplits.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::os::ticks::Ticks;
use crate::base::tasks::Task;
use crate::history::calls::HistoryCall;
use crate::history::netsplits::Recorder;
use crate::history::sweep::sweep;
use crate::history::{dropped_entries, size_bytes, state};
use crate::pipeline::Host;

const TICK: Duration = Duration::from_secs(1);
/// It sweeps four times within the shortest retention, and at least this often.
const MAX_SWEEP_INTERVAL_S: u64 = 3_600;
/// The pause after a sweep that has not reached every partition.
const RETRY_TIME: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn run(task: Task, node: &Arc<Host>) {
    tokio::join!(keep_in_bounds(&task, node), record(node));
}

async fn keep_in_bounds(task: &Task, node: &Host) {
    let mut ticks = Ticks::every(TICK);
    // The time of the last complete sweep, with the slot rules and the retentions that it has followed.
    let mut last = None;
    let (mut logged, mut next_warning) = (0, Instant::now());
    loop {
        ticks.tick().await;
        task.start_round();
        let retentions = node.buckets.history_retentions();
        let interval_s = retentions.iter().map(|(_, seconds)| seconds / 4).fold(MAX_SWEEP_INTERVAL_S, u64::min);
        let rules = (node.slots.version(), node.slots.is_moving(), retentions);
        let is_due = |(at, followed): &(Instant, _)| at.elapsed().as_secs() >= interval_s || *followed != rules;
        let limit_bytes = node.config.history_max_bytes.get();
        let bytes = size_bytes(node);
        let mut is_complete = true;
        if bytes > 0 && node.buckets.history_rules.is_on() && (bytes > limit_bytes || last.as_ref().is_none_or(is_due))
        {
            is_complete = sweep(|_| limit_bytes, node).await.1;
            last = is_complete.then(|| (Instant::now(), rules));
        }
        task.finish_round(None);
        let dropped = dropped_entries(node);
        if dropped > logged && Instant::now() >= next_warning {
            let count = dropped - logged;
            tracing::warn!(
                "entries of history dropped before their time: {count}; history-max-bytes, maxmemory and maxdisk bound it"
            );
            (logged, next_warning) = (dropped, Instant::now() + WARNING_INTERVAL);
        }
        if !is_complete {
            tokio::time::sleep(RETRY_TIME).await;
        }
    }
}

async fn record(node: &Host) {
    let mut ticks = Ticks::every(TICK);
    let mut recorder = Recorder::load(node);
    let mut views = node.membership.views.subscribe();
    let mut documents = Vec::new();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            Ok(()) = views.changed() => {
                recorder.note_absent_members(node);
                continue;
            }
        }
        let mut overlaps = Vec::new();
        for findings in std::mem::take(&mut *state(node).findings.lock()) {
            overlaps.extend(findings.overlaps);
            documents.extend(findings.stranded);
        }
        recorder.tick(overlaps, node);
        while let Some((name, cells)) = documents.last() {
            let call = HistoryCall::KeepDocument(name.as_slice().into(), cells.clone());
            if call.send::<()>(node.slots.partition_of_stored(name), node).await.is_err() {
                break;
            }
            documents.pop();
        }
    }
}

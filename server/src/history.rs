//! Lists and restores the values that writes have displaced, takes writes back, and reports what each netsplit did.
//!
//! The replica core [keeps the entries](replica::HistoryEntry), in the batch of each write.
//!
//! Imports: `pipeline` and earlier rooms, `http`, `types`, `moves`, `feeds`, `documents`, `conflicts`.

pub(crate) mod calls;
pub(crate) mod commands;
mod documents;
mod entries;
pub(crate) mod http;
mod listing;
pub(crate) mod netsplits;
mod report;
mod restore;
pub(crate) mod scan;
mod sizes;
pub(crate) mod sweep;
pub(crate) mod task;
mod undo;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use replica::{Core, Findings};
use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::history::netsplits::Record;
use crate::history::sizes::Sizes;
use crate::pipeline::Host;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) sizes: Sizes,
    /// The entries that were dropped before their time.
    dropped_entries: AtomicU64,
    /// The last time at which a full node has found no history to drop.
    found_empty_at: Mutex<Option<Instant>>,
    /// What merges have found since the last round of the task.
    findings: Mutex<Vec<Findings>>,
    /// This node's records of netsplits, the latest last.
    netsplits: Mutex<Vec<Record>>,
}

impl State {
    /// Takes the news of a worker's core, at each of its ticks.
    pub(crate) fn exchange(&self, worker: usize, core: &mut Core, is_full_second: bool) {
        self.sizes.set_growth(worker, core.history_growth().collect());
        if is_full_second {
            self.findings.lock().extend(core.take_findings());
        }
    }
}

fn state(node: &Host) -> &State {
    node.room_state()
}

pub(crate) fn dropped_entries(node: &Host) -> u64 {
    state(node).dropped_entries.load(Relaxed)
}

pub(crate) fn size_bytes(node: &Host) -> u64 {
    state(node).sizes.total_bytes()
}

/// A node of release 0.6.0 would take the history for a change feed.
pub(crate) fn require_current_members(node: &Host) -> Result<(), Reply> {
    if node.buckets.history_rules.is_on() {
        return Ok(());
    }
    Err(Reply::error("ERR history begins once no member runs release 0.6.0: finish the upgrade first"))
}

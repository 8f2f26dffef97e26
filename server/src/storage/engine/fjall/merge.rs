//! Merges fjall's tables in the background, as far as the disk has room for the result.
//!
//! Each write adds a run to level 0, and a lookup may have to try each run. A merge deletes its input only at its end.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use fjall::AbstractTree as _;
use lsm_tree::compaction::{CompactionStrategy, Leveled, PullDown};

use crate::storage::engine::EngineError;
use crate::storage::engine::fjall::engine_error;
use crate::storage::engine::fjall::tree::{SharedTree, Tree};
use crate::storage::space::Volume;

/// A merge is due with this many tables in level 0. A large checkpoint writes several.
const L0_TABLES: u8 = 8;
/// With this many runs, a write waits for a merge that fits.
const OVERDUE_RUNS: usize = 16;
/// With this many, the disk counts as full until one fits.
const FULL_RUNS: usize = 64;
/// With this many, no write is taken. A manifest can list 255.
const MAX_RUNS: usize = 240;
/// No leveled merge below level 0 reads more.
const MAX_DEEP_MERGE_BYTES: u64 = 4 << 30;
/// The pause before a merge that did not fit is considered again.
const RETRY_TIME: Duration = Duration::from_secs(1);

pub(super) fn leveled() -> Arc<Leveled> {
    Arc::new(Leveled::default().with_l0_threshold(L0_TABLES))
}

#[derive(Debug, PartialEq, Eq)]
enum Merge {
    /// The one that fjall chooses.
    Leveled,
    /// That of level 0 with this level. The levels in between are empty.
    Into(u8),
}

/// Returns the best merge that writes at most `room` bytes, given the size of each level.
fn choose(levels: &[u64], room: u64) -> Option<Merge> {
    let next = (1..levels.len()).find(|level| levels[*level] > 0).unwrap_or(levels.len() - 1);
    if levels[0] + levels[next] <= room {
        let deep_bytes = levels.iter().sum::<u64>().min(MAX_DEEP_MERGE_BYTES);
        return Some(if deep_bytes <= room { Merge::Leveled } else { Merge::Into(next as u8) });
    }
    if levels[0] <= room && next > 1 { Some(Merge::Into(next as u8 - 1)) } else { None }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Merged,
    NothingDue,
    NoRoom,
}

/// The caller holds the lock of compactions.
fn merge_once(shared: &SharedTree) -> Result<Outcome, EngineError> {
    let outcome = shared.write(|tree| merge_within(tree, Volume::of(&shared.folder)))?;
    shared.needs_room.store(outcome == Outcome::NoRoom && runs(shared)? >= FULL_RUNS, Ordering::Relaxed);
    Ok(outcome)
}

fn merge_within(tree: &Tree, volume: Volume) -> Result<Outcome, EngineError> {
    let lsm = &tree.records.tree;
    let version = lsm.current_version();
    let levels: Vec<u64> = version.iter_levels().map(|level| level.size()).collect();
    // The log and the checkpoints go on meanwhile.
    let margin = if version.l0().run_count() < OVERDUE_RUNS { volume.reserve } else { volume.reserve / 2 };
    let strategy: Arc<dyn CompactionStrategy> = match choose(&levels, volume.free.saturating_sub(margin)) {
        Some(Merge::Leveled) => leveled(),
        _ if version.l0().table_count() < usize::from(L0_TABLES) => return Ok(Outcome::NothingDue),
        Some(Merge::Into(level)) => Arc::new(PullDown(0, level)),
        None => return Ok(Outcome::NoRoom),
    };
    lsm.compact(strategy, tree.oldest_read()).map_err(|why| engine_error(why.into()))?;
    tree.delete_replaced_tables().map_err(engine_error)?;
    Ok(if lsm.current_version().id() == version.id() { Outcome::NothingDue } else { Outcome::Merged })
}

fn runs(shared: &SharedTree) -> Result<usize, EngineError> {
    shared.with(|tree| Ok(tree.records.tree.l0_run_count()))
}

/// Waits for an overdue merge, and returns whether level 0 can take another run.
pub(super) fn catch_up(shared: &SharedTree) -> Result<bool, EngineError> {
    while runs(shared)? >= OVERDUE_RUNS {
        // The lock is not fair, and its holder may make this merge.
        let Some(_compacting) = shared.compacting.try_lock() else {
            std::thread::sleep(Duration::from_millis(1));
            continue;
        };
        if merge_once(shared)? != Outcome::Merged {
            break;
        }
    }
    Ok(runs(shared)? < MAX_RUNS)
}

/// The merging thread. It ends with this value.
pub(super) struct Merger {
    wake: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Merger {
    pub(super) fn start(shared: Arc<SharedTree>) -> std::io::Result<Self> {
        let (wake, woken) = sync_channel(1);
        let thread = std::thread::Builder::new().name("merge".to_owned()).spawn(move || run(&shared, &woken))?;
        Ok(Self { wake, thread: Some(thread) })
    }

    pub(super) fn wake_if_due(&self, tree: &Tree) {
        if tree.records.tree.current_version().l0().table_count() >= usize::from(L0_TABLES) {
            // A full queue wakes it already.
            let _ = self.wake.try_send(());
        }
    }
}

impl Drop for Merger {
    fn drop(&mut self) {
        // The thread runs until its queue is closed.
        self.wake = sync_channel(1).0;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn run(shared: &SharedTree, woken: &Receiver<()>) {
    let mut pause = Duration::MAX;
    while woken.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected) {
        let _compacting = shared.lock_compaction();
        pause = match merge_once(shared) {
            Ok(Outcome::Merged) => Duration::ZERO,
            Ok(Outcome::NothingDue) => Duration::MAX,
            Ok(Outcome::NoRoom) | Err(EngineError::Full(_)) => RETRY_TIME,
            // A write meets the same error once the merge is overdue.
            Err(why) => {
                tracing::error!("the tables could not be merged: {why}");
                Duration::MAX
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smaller_merges_are_chosen_as_the_room_shrinks() {
        let levels = [10, 0, 0, 0, 0, 40, 400];
        let expected = [Some(Merge::Leveled), Some(Merge::Into(5)), Some(Merge::Into(4)), None];
        assert_eq!([450, 449, 49, 9].map(|room| choose(&levels, room)), expected);
        assert_eq!(choose(&[10, 40, 0, 0, 0, 0, 400], 49), None);
    }
}

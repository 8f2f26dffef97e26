//! Reads the log at a start: replays it, tells a torn last write from damage, and salvages a damaged one.
//!
//! A broken batch is a torn write only if it is in the last segment, no acknowledged write is lost with it, and no later
//! batch says that it was synced. Everything else is damage.

use std::path::Path;

use replica::Replay;
use replica::wal::Change;

use crate::storage::engine::batch_number::MissingBatches;
use crate::storage::engine::log::format::{Item, items};
use crate::storage::engine::log::{Segment, count_covered};
use crate::storage::engine::unreadable::read_lossy;
use crate::storage::engine::{EngineError, Loss, Wanted};
use crate::storage::generation::Generation;

/// The changes of a log so far. The clocks that its events have advanced follow from `replay`, given the other records.
#[derive(Default)]
pub(in crate::storage::engine) struct Replaying {
    pub(in crate::storage::engine) records: Generation,
    pub(in crate::storage::engine) replay: Replay,
}

impl Replaying {
    fn apply(&mut self, change: Change<'_>) {
        self.replay.apply(change, &mut |change| self.records.apply(change));
    }
}

/// The intact part of a log.
pub(super) struct Replayed {
    /// The segments that are still needed, each with the length of its intact batches.
    pub(super) segments: Vec<Segment>,
    /// The changes after the checkpoint.
    pub(super) changes: Replaying,
    /// The number of the last batch.
    pub(super) last: u64,
}

/// Lists the segments, without those that the checkpoint covers.
fn needed_segments(folder: &Path, checkpointed: u64) -> Result<Vec<Segment>, EngineError> {
    let mut segments = Segment::all_in(folder)?;
    Ok(segments.split_off(count_covered(&segments, checkpointed)))
}

/// Replays the batches after `checkpointed`. It changes no file.
///
/// # Errors
/// [`EngineError::Damaged`] if a batch up to `required`, or before a synced one, is missing.
pub(super) fn replay(
    folder: &Path,
    store_id: u64,
    checkpointed: u64,
    mut required: u64,
) -> Result<Replayed, EngineError> {
    let mut segments = needed_segments(folder, checkpointed)?;
    let mut changes = Replaying::default();
    let mut last = checkpointed;
    for segment in &mut segments {
        // A segment is synced before the next is created.
        required = required.max(segment.first - 1);
        let (bytes, is_readable) = read_lossy(&segment.path(folder))?;
        if !is_readable || segment.store_id != store_id {
            return Err(EngineError::Damaged(format!("{} cannot be read", segment.path(folder).display())));
        }
        let mut batch = Vec::<Change<'_>>::new();
        let mut is_intact = true;
        for (item, end) in items(&bytes, segment.seed()) {
            match item {
                Item::Change(change) => batch.push(change),
                Item::Unreadable(_) => is_intact = false,
                Item::Commit { number, synced } => {
                    required = required.max(synced);
                    if is_intact && number == last + 1 {
                        batch.iter().for_each(|change| changes.apply(*change));
                        last = number;
                    }
                    if number <= last {
                        segment.bytes = end as u64;
                    }
                    batch.clear();
                    is_intact = true;
                }
            }
        }
    }
    if last < required {
        let why = format!("the log is intact up to batch {last}, but batch {required} was written");
        return Err(EngineError::Damaged(why));
    }
    Ok(Replayed { segments, changes, last })
}

/// Adds every intact and wanted change after `checkpointed` to `changes`, and the rest to `loss`. If the checkpoint is
/// unknown, it reads all segments.
///
/// # Errors
/// If a file cannot be read at all.
pub(in crate::storage::engine) fn salvage(
    folder: &Path,
    checkpointed: Option<u64>,
    required: u64,
    wanted: &Wanted<'_>,
    changes: &mut Replaying,
    loss: &mut Loss,
) -> Result<(), EngineError> {
    let segments = needed_segments(folder, checkpointed.unwrap_or(0))?;
    let checkpointed = checkpointed.or(segments.first().map(|segment| segment.first - 1)).unwrap_or(0);
    let mut last = checkpointed;
    for segment in segments {
        let (bytes, _) = read_lossy(&segment.path(folder))?;
        let mut batch = Vec::new();
        for (item, _) in items(&bytes, segment.seed()) {
            let Item::Commit { number, .. } = item else {
                batch.push(item);
                continue;
            };
            if number > last + 1 {
                loss.other.push(format!("all or part of {} of the log", MissingBatches::between(last, number - 1)));
            }
            if number > checkpointed {
                salvage_batch(&batch, wanted, changes, loss);
            }
            batch.clear();
            last = last.max(number);
        }
        salvage_batch(&batch, wanted, changes, loss);
    }
    if last < required {
        loss.other.push(format!("all or part of {} at the end", MissingBatches::between(last, required)));
    }
    Ok(())
}

fn salvage_batch(batch: &[Item<'_>], wanted: &Wanted<'_>, changes: &mut Replaying, loss: &mut Loss) {
    for item in batch {
        match item {
            Item::Change(change) if !change.is_prefix && !wanted(change.key) => {}
            Item::Change(change) => {
                let dropped_before = changes.replay.dropped_splices();
                changes.apply(*change);
                // It builds on a record of the log that is lost.
                if changes.replay.dropped_splices() > dropped_before && loss.keys.iter().any(|key| key == change.key) {
                    loss.add_record(change.key);
                }
            }
            Item::Unreadable(key) => loss.add_record(key),
            Item::Commit { .. } => {}
        }
    }
}

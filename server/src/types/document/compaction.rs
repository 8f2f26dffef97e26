//! Decides when a document forgets its removals.
//!
//! A *mark* records what had been removed at some time. That is compacted once every owner has the mark and all that was
//! concurrent with it. If devices sync the document, the mark must also be older than the horizon. Then the next mark is made.

use crdt::hub::{Author, Horizon, Hub, Part};
use replica::{ByteString, CellKind, CellState, Dot, Failure, Keys, Write};
use serde::{Deserialize, Serialize};

use crate::types::document::{Document, MARK, failure};

/// The size below which a document gets no mark, and the least growth that is worth a compaction.
const MIN_BYTES: usize = 1_024;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Mark {
    at_ms: u64,
    /// The size of the snapshot at that time.
    bytes: usize,
    removed: ByteString,
    #[serde(skip)]
    dots: Vec<Dot>,
}

impl Mark {
    pub(crate) fn of(cell: &CellState) -> Option<Self> {
        let mark: Self = postcard::from_bytes(&crdt::reading::winner(&cell.live)?).ok()?;
        Some(Self { dots: cell.live.dots().copied().collect(), ..mark })
    }
}

impl Document {
    /// Compacts as far as the mark allows if that is due, and returns whether a new mark is.
    pub(super) fn compact_if_due(
        &mut self,
        (author, part): (&mut Author, &mut Part),
        horizon_ms: u64,
        keys: &Keys<'_, '_>,
    ) -> Result<bool, Failure> {
        let Some(mark) = &self.mark else { return Ok(self.bytes() > MIN_BYTES) };
        let is_private = self.is_private();
        let has_grown = self.snapshot_sizes().sum::<usize>() > mark.bytes + mark.bytes / 2 + MIN_BYTES;
        let has_expired = keys.now_ms().saturating_sub(mark.at_ms) >= horizon_ms;
        if !(has_expired || (is_private && has_grown)) || !mark.dots.iter().all(|dot| keys.is_settled(dot)) {
            return Ok(false);
        }
        let horizon = Horizon::Mark(&mark.removed.0);
        if has_expired {
            self.hub.compact(author, keys.now_ms(), horizon).map_err(failure)?;
        } else if !keys.is_alone() {
            self.hub.compact_early(author, keys.now_ms(), horizon, false).map_err(failure)?;
        }
        if is_private && keys.is_alone() {
            self.compact_all(author, u64::MAX, keys)?;
        } else if is_private {
            self.hub.rewrite_sequences(author, keys.now_ms()).map_err(failure)?;
        }
        *part = Part::Snapshot;
        Ok(true)
    }

    /// Forgets the contents of the removed records that no other node can still edit. Call it before the hub changes.
    pub(super) fn forget_settled_removals(&mut self, keys: &Keys<'_, '_>) {
        // The second round drops them all at once if every part is settled.
        for _ in 0..2 {
            if !self.hub.has_removed_records() || !self.aged_at.iter().all(|dot| keys.is_settled(dot)) {
                return;
            }
            self.hub.age_removed_records();
            self.aged_at = self.parts.iter().flat_map(|part| &part.dots).copied().collect();
        }
    }

    fn is_private(&self) -> bool {
        self.records_devices && !self.has_devices
    }

    /// Compacts all removals, including those that a replica has not seen. Rewriting a text or array costs the offline edits
    /// of devices their places, so a synced document is rewritten only if it still exceeds `limit_bytes`. Its conflicts and the
    /// records of its moves go last.
    pub(super) fn compact_all(
        &mut self,
        author: &mut Author,
        limit_bytes: u64,
        keys: &Keys<'_, '_>,
    ) -> Result<(), Failure> {
        let (now_ms, has_devices) = (keys.now_ms(), !self.is_private());
        let is_too_large = |hub: &Hub| limit_bytes < u64::MAX && hub.snapshot().len() as u64 > limit_bytes;
        self.hub.compact_early(author, now_ms, Horizon::Now, has_devices).map_err(failure)?;
        let rewrites = !has_devices || is_too_large(&self.hub);
        if rewrites && self.hub.rewrite_sequences(author, now_ms).map_err(failure)? != Part::None {
            self.hub.compact_early(author, now_ms, Horizon::Now, has_devices).map_err(failure)?;
        }
        if is_too_large(&self.hub) {
            self.hub.compact(author, now_ms, Horizon::Now).map_err(failure)?;
            if self.hub.rewrite_sequences(author, now_ms).map_err(failure)? != Part::None {
                self.hub.compact(author, now_ms, Horizon::Now).map_err(failure)?;
            }
        }
        Ok(())
    }

    pub(super) fn write_mark(&mut self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        let (bytes, removed) = (self.snapshot_sizes().sum(), self.hub.mark().into());
        let mark = Mark { at_ms: keys.now_ms(), bytes, removed, dots: vec![keys.next_dot()] };
        let value = postcard::to_vec(&mark).map_err(failure)?;
        keys.write(key, &Write::Put(CellKind::Note, vec![(MARK.into(), value.into())]))?;
        self.mark = Some(mark);
        Ok(())
    }
}

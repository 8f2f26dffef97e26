//! Scrubs a large key a slice at a time, so that requests to its partition go on.

use std::ops::ControlFlow;

use crdt::reading;

use crate::error::StoreError;
use crate::model::place::{self, CellKind};
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::records::open::{OpenKey, count_if_large, size_of};
use crate::partition::write::remove_by_prefix::CellSummary;
use crate::record::{self, KeyRecord};
use crate::store::Txn;

/// The cells of a key that have been read so far.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct KeyScrub {
    pub(in crate::partition) key: Vec<u8>,
    /// The path from which cells remain; `None` at the end.
    pub(super) next_path: Option<Vec<u8>>,
    counted: KeyRecord,
    pub(in crate::partition) bytes: u64,
    pub(in crate::partition) large_cells: i64,
    pub(in crate::partition) is_damaged: bool,
    /// Whether the key was written since the first slice, so that the counts are of no single state.
    pub(super) has_changed: bool,
}

impl KeyScrub {
    pub(in crate::partition) fn new(key: &[u8]) -> Self {
        Self { key: key.to_vec(), next_path: Some(Vec::new()), ..Self::default() }
    }

    pub(in crate::partition) fn matches(&self, record: &KeyRecord) -> bool {
        let counted = &self.counted;
        (counted.live_cells_by_kind, counted.has_ttl, counted.cell_count, counted.digest)
            == (record.live_cells_by_kind, record.has_ttl, record.cell_count, record.digest ^ record.value_digest)
    }

    /// Returns the size of this many cells, by the mean of those that were read.
    pub(super) fn bytes_of(&self, cells: u64) -> u64 {
        (u128::from(self.bytes) * u128::from(cells) / u128::from(self.counted.cell_count.max(1))) as u64
    }
}

impl Partition {
    /// Reads the next cells of a key, and adds them to the summary.
    pub(super) fn scrub_slice(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        scrub: &mut KeyScrub,
        summary: &mut CellSummary,
        max_cells: u64,
    ) -> Result<(), StoreError> {
        /// A slice of large cells ends early.
        const MAX_BYTES: u64 = 8 << 20;
        let Some(from) = scrub.next_path.take() else { return Ok(()) };
        let prefix = record::cells(self.id, &open.key);
        let end_count = scrub.counted.cell_count + max_cells.max(1);
        let end_bytes = scrub.bytes + MAX_BYTES;
        summary.add(open.key_hash, &open.record.value.live, &self.meta.clock);
        self.index_scrubbed_key(&open.key, &open.record);
        txn.scan_stored(&prefix, &from, &mut |path, record| {
            let counted = &mut scrub.counted;
            if counted.cell_count == end_count || scrub.bytes >= end_bytes {
                scrub.next_path = Some(path.to_vec());
                return ControlFlow::Break(());
            }
            let (Ok(id), Ok(cell)) = (record::cell_in(path), key::unpack_cell(record, &self.actors)) else {
                scrub.is_damaged = true;
                return ControlFlow::Break(());
            };
            scrub.bytes += (path.len() + record.len()) as u64;
            scrub.large_cells += count_if_large(size_of(path, record));
            counted.cell_count += 1;
            if let Some(count) = counted.live_cells_by_kind.of_mut(id.kind) {
                *count += u64::from(reading::is_present(&cell.live));
            }
            counted.has_ttl |= id.kind == CellKind::Deadline;
            counted.digest ^= place::cell_digest(&id, &cell.live);
            summary.add(open.key_hash, &cell.live, &self.meta.clock);
            self.index_scrubbed_cell(&open.key, id.kind, &cell.live);
            ControlFlow::Continue(())
        })
    }
}

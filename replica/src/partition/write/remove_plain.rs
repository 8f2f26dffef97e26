//! Removes a small collection without decoding its cells, if each is [plain](crate::pack::plain) and the removal has seen them all.

use std::ops::{ControlFlow, Range};

use crate::error::StoreError;
use crate::id::Dot;
use crate::model::feed;
use crate::model::place::{CellId, CellKind, Counts};
use crate::pack::plain::{self, Payload};
use crate::partition::Partition;
use crate::partition::records::open::{OpenKey, count_if_large, size_of};
use crate::partition::slot_moves::removed_entries::Identity;
use crate::record;
use crate::store::Txn;
use crate::vector_clock::Context;

/// A larger key is removed by prefix.
const MAX_CELLS: u64 = if cfg!(test) { 4 } else { 1_023 };

/// The cells of a key, except for its TTLs.
#[derive(Default)]
struct PlainCells {
    paths: Vec<u8>,
    all: Vec<PlainCell>,
    stored_bytes: i64,
    large_cells: i64,
}

struct PlainCell {
    path: Range<usize>,
    kind: CellKind,
    dot: Dot,
    fingerprint: u64,
}

impl Partition {
    fn plain_cells(
        &self,
        txn: &Txn<'_>,
        prefix: &[u8],
        seen: &Context,
        needs_resets: bool,
    ) -> Result<Option<PlainCells>, StoreError> {
        let mut cells = PlainCells {
            paths: Vec::with_capacity(16 * 64),
            all: Vec::with_capacity(16),
            stored_bytes: 0,
            large_cells: 0,
        };
        let mut add = |path: &[u8], record: &[u8]| {
            let kind = CellKind::from_code(*path.get(prefix.len())?)?;
            if kind == CellKind::Deadline {
                return Some(());
            }
            let (dot, fingerprint) = plain::read_cell(record, &self.actors, |single| match single.payload {
                Payload::Labelled(..) => None,

                Payload::Tally(_) if needs_resets => None,
                _ => seen.contains(&single.dot).then(|| (single.dot, self.fingerprint_in(kind, single))),
            })??;
            cells.all.push(PlainCell {
                path: cells.paths.len()..cells.paths.len() + path.len(),
                kind,
                dot,
                fingerprint,
            });
            cells.paths.extend_from_slice(path);
            cells.stored_bytes += size_of(path, record);
            cells.large_cells += count_if_large(size_of(path, record));
            Some(())
        };
        let mut are_plain = true;
        txn.scan(prefix, prefix, &mut |path, record| {
            are_plain = add(path, record).is_some();
            if are_plain { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(are_plain.then_some(cells))
    }

    /// Removes all cells but the key's string and TTLs, or none. `is_own` tells whether the removal is this node's next event.
    pub(in crate::partition) fn remove_plain_cells(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        seen: &Context,
        is_own: bool,
    ) -> Result<(), StoreError> {
        let count = open.record.cell_count.saturating_sub(open.record.has_ttl.into());
        let is_small_collection = count > 0 && open.record.cell_count <= MAX_CELLS;
        if !is_small_collection || open.is_damaged || feed::is_hidden(&open.key) {
            return Ok(());
        }
        let prefix = record::cells(self.id, &open.key);
        let cells = self.plain_cells(txn, &prefix, seen, is_own && !self.is_alone())?;
        let Some(cells) = cells.filter(|cells| cells.all.len() as u64 == count) else { return Ok(()) };
        let Ok(ttls) = self.load_cell(txn, open, CellId::deadline()) else { return Ok(()) };
        // From the end, so that a leaf reuses the room at once.
        for of_kind in cells.all.chunk_by(|one, next| one.kind == next.kind).rev() {
            let last = of_kind.last().expect("a chunk has cells");
            let ((), mut hint) = txn.find(&cells.paths[last.path.clone()], |_| ())?;
            for cell in of_kind.iter().rev() {
                let path = &cells.paths[cell.path.clone()];
                if is_own {
                    let removed = Identity { id: cell.fingerprint, ..Identity::default() };
                    self.record_removed(&open.key, cell.kind, &path[prefix.len() + 1..], &cell.dot, removed);
                }
                txn.edit_at(path, None, hint);
                hint = hint.previous();
            }
        }
        open.size_delta_bytes -= cells.stored_bytes;
        open.large_cells_delta -= cells.large_cells;
        open.record.live_cells_by_kind = Counts::default();
        open.record.cell_count -= count;
        open.record.digest = open.record.value_digest ^ ttls.old_digest;
        self.caches.rank_indexes.get_mut().invalidate(&open.key);
        Ok(())
    }
}

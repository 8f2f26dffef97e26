//! Read-only access to a partition: reads of keys, pages of keys, and explain reports.

mod page;
mod report;
mod view;

pub(super) use page::Page;
pub use report::Contents;
pub(crate) use view::KeyView;

use std::ops::{ControlFlow, Range};

use crdt::reading;

use crate::error::StoreError;
use crate::id::Cell;
use crate::model::place::{CellId, CellKind, Counts};
use crate::operation::{CELL_BYTES, Failure, Found, Read, index_range};
use crate::pack::{ActorTable, key, plain};
use crate::partition::Partition;
use crate::partition::expiry::hide::{Expired, Ttls, hide_expired, hide_field};
use crate::partition::records::meter::MemoryMeter;
use crate::partition::records::open::{Digest, OpenKey};
use crate::partition::records::walk::{Start, walk_records};
use crate::record::{self, CellState, KeyRecord};
use crate::store::Txn;

/// The most cells for which a read reserves memory before it is charged.
const RESERVED_CELLS: u64 = 1_024;

/// A rank further than `NEAR_CELLS` from both ends uses the rank index, if there is one. An index is built if the
/// distance exceeds `FAR_CELLS`, and `1 / FAR_PART` of the cells.
const NEAR_CELLS: u64 = 16;
const FAR_CELLS: u64 = 512;
const FAR_PART: u64 = 16;

fn found(counts: Counts, has_value: bool, deadline_ms: Option<u64>, cells: Vec<(CellId, CellState)>) -> Found {
    let (kind, kinds_present) = (counts.visible_kind(has_value), counts.kinds(has_value));
    Found { kind, kinds_present, counts, deadline_ms, cells, ..Found::default() }
}

/// Builds a read's answer from these cells of a key, without their expired entries.
fn found_in(mut cells: Vec<(CellId, CellState)>, now_ms: u64) -> Found {
    let of = |cells: &[(CellId, CellState)], kind| cells.iter().position(|(id, _)| id.kind == kind);
    let ttls = of(&cells, CellKind::Deadline).map(|at| Ttls::of(&cells[at].1.live));
    if let Some(ttls) = ttls.as_ref().filter(|ttls| ttls.passed(now_ms) > 0) {
        cells.iter_mut().for_each(|(id, cell)| hide_expired(ttls, id.kind, cell, now_ms));
        cells.retain(|(_, cell)| !cell.live.is_empty());
    }
    hide_fields(&mut cells, now_ms);
    let mut counts = Counts::default();
    let nothing = Cell::default();
    for (id, _) in cells.iter().filter(|(_, cell)| reading::is_present(&cell.live)) {
        counts.of_mut(id.kind).into_iter().for_each(|count| *count += 1);
    }
    let string = of(&cells, CellKind::Value).map_or(&nothing, |at| &cells[at].1.live);
    let has_value = reading::is_present(string);
    let deadline_ms = ttls.and_then(|ttls| ttls.shown_ms(string, now_ms));
    found(counts, has_value, deadline_ms, cells)
}

fn hide_fields(cells: &mut [(CellId, CellState)], now_ms: u64) {
    cells.iter_mut().filter(|(id, _)| id.kind == CellKind::Field).for_each(|(_, cell)| hide_field(cell, now_ms));
}

/// Returns whether a read needs the bytes of the key's string.
fn shows_value(read: &Read) -> bool {
    match read {
        Read::Summary | Read::Call(_) => false,
        Read::Cells(ids) => ids.iter().any(|id| id.kind == CellKind::Value),
        _ => true,
    }
}

/// Adds the TTL cell to `ids`, so that expired entries can be hidden.
fn with_ttl_cell(mut ids: Vec<CellId>, open: &OpenKey) -> Vec<CellId> {
    if open.record.has_ttl && !ids.iter().any(|id| id.kind == CellKind::Deadline) {
        ids.push(CellId::deadline());
    }
    ids
}

/// The cells of a read. A state is empty unless a scan has loaded it. It stops growing when the request is over its memory limit.
struct Selection<'m> {
    cells: Vec<(CellId, CellState)>,
    memory_meter: &'m MemoryMeter,
    /// The time of the read, if the key has fields that may have expired by then.
    hides_fields_at_ms: Option<u64>,
}

impl Selection<'_> {
    fn add(&mut self, id: CellId, state: CellState) -> ControlFlow<()> {
        self.cells.push((id, state));
        self.charge_last()
    }

    /// Adds a cell without charging it. It is decoded in its place, since moving a state costs as much as decoding it.
    #[inline]
    fn decode(
        &mut self,
        (kind, name): (CellKind, &[u8]),
        record: &[u8],
        actors: &ActorTable,
    ) -> Result<&mut CellState, StoreError> {
        let index = self.cells.len();
        self.cells.push((CellId { kind, name: name.to_vec() }, CellState::default()));
        key::unpack_cell_into(&mut self.cells[index].1, record, actors)?;
        Ok(&mut self.cells[index].1)
    }

    #[inline]
    fn charge_last(&self) -> ControlFlow<()> {
        let bytes = self.cells.last().map_or(0, |(id, state)| CELL_BYTES + id.name.len() + state.value_bytes());
        if self.memory_meter.charge(bytes).is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn extend(&mut self, mut ids: impl Iterator<Item = CellId>) {
        let _ = ids.try_for_each(|id| self.add(id, CellState::default()));
    }
}

impl Partition {
    /// Answers a read from this replica alone.
    pub(crate) fn read(&self, txn: &Txn<'_>, key: &[u8], read: &Read, now_ms: u64) -> Result<Found, Failure> {
        let meter = MemoryMeter::new(self.limits.request_bytes);
        let found = self.read_metered(txn, key, read, &meter, now_ms);
        meter.finish(found.map_err(Failure::Store))
    }

    /// Answers a read without expired entries, and charges each name and value as it is loaded.
    pub(super) fn read_metered(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        read: &Read,
        meter: &MemoryMeter,
        now_ms: u64,
    ) -> Result<Found, StoreError> {
        let mut open = OpenKey::absent(key);
        self.load_key(txn, &mut open, Digest::Unused)??;
        if shows_value(read) {
            open.restore_value();
        }
        let has_due_fields = self.has_due_fields(txn, &open, now_ms)?;
        let may_have_expired = open.record.has_ttl || has_due_fields;
        let reads_no_cell = read.is_value_only() || *read == Read::Summary;
        if reads_no_cell && !may_have_expired {
            let KeyRecord { live_cells_by_kind: counts, value, .. } = open.record;
            let is_present = reading::is_present(&value.live);
            let is_wanted = read.is_value_only() && !value.is_empty();
            meter.charge(if is_wanted { CELL_BYTES + value.value_bytes() } else { 0 })?;
            return Ok(found(
                counts,
                is_present,
                None,
                if is_wanted { vec![(CellId::value(), value)] } else { Vec::new() },
            ));
        }
        let mut ttl_cell = self.stored_cell(txn, &open, &CellId::deadline())?.map(|(cell, _)| cell);
        let ttls = ttl_cell.as_ref().map(|cell| Ttls::of(&cell.live));
        let mut expired = ttls.as_ref().map_or(Ok(Expired::Nothing), |ttls| self.expired(txn, &open, ttls, now_ms))?;
        if expired == Expired::All {
            return Ok(Found::default());
        }
        if has_due_fields
            && expired == Expired::Nothing
            && matches!(read, Read::Cells(_) | Read::Summary | Read::Call(_) | Read::After { .. } | Read::Before { .. })
        {
            let hidden = self.expired_fields(txn, &open, now_ms)?;
            open.record
                .live_cells_by_kind
                .of_mut(CellKind::Field)
                .into_iter()
                .for_each(|it| *it = it.saturating_sub(hidden));
        } else if has_due_fields {
            expired = Expired::Part;
        }
        if expired == Expired::Part {
            open.restore_value();
        }
        // Counts and ranks cover all stored cells, so a partly expired key is loaded whole.
        let unlimited = MemoryMeter::new(usize::MAX);
        let (loaded, loading) = if expired == Expired::Part { (&Read::All, &unlimited) } else { (read, meter) };
        let mut selection = Selection {
            cells: Vec::new(),
            memory_meter: loading,
            hides_fields_at_ms: has_due_fields.then_some(now_ms),
        };
        self.select(txn, &open, loaded, &mut selection)?;
        loading.charge(0)?;
        let mut cells = selection.cells;
        if open.record.has_ttl && !cells.iter().any(|(id, _)| id.kind == CellKind::Deadline) {
            cells.push((CellId::deadline(), CellState::default()));
        }
        let has_value = reading::is_present(&open.record.value.live);
        let deadline_ms = ttls.and_then(|ttls| ttls.shown_ms(&open.record.value.live, now_ms));
        let mut has_absent = false;
        for (id, state) in cells.iter_mut().filter(|(_, state)| state.is_empty()) {
            *state = match id.kind {
                CellKind::Value => std::mem::take(&mut open.record.value),
                CellKind::Deadline => ttl_cell.take().unwrap_or_default(),
                _ => self.stored_cell(txn, &open, id)?.unwrap_or_default().0,
            };
            has_absent |= state.is_empty();
            loading.charge(state.value_bytes())?;
        }
        if has_absent {
            cells.retain(|(_, state)| !state.is_empty());
        }
        if expired == Expired::Nothing {
            if has_due_fields {
                hide_fields(&mut cells, now_ms);
            }
            return Ok(found(open.record.live_cells_by_kind, has_value, deadline_ms, cells));
        }
        let found = read.select_from(found_in(cells, now_ms));
        let bytes = found.cells.iter().map(|(id, cell)| CELL_BYTES + id.name.len() + cell.value_bytes());
        meter.charge(bytes.sum()).map(|()| found)
    }

    /// Selects the cells that a read asks for, in their order.
    fn select(&self, txn: &Txn<'_>, open: &OpenKey, read: &Read, ids: &mut Selection<'_>) -> Result<(), StoreError> {
        let key = &open.key;
        match read {
            Read::Summary | Read::Call(_) => Ok(()),
            Read::Cells(requested) => {
                ids.extend(requested.iter().cloned());
                Ok(())
            }
            Read::All => {
                txn.check_budget(open.record.cell_count)?;
                ids.cells.reserve(open.record.cell_count.min(RESERVED_CELLS) as usize + 1);
                ids.extend((!open.record.value.is_empty()).then(CellId::value).into_iter());
                if open.record.cell_count == u64::from(open.record.has_ttl) {
                    return Ok(());
                }
                walk_records(txn, &record::cells(self.id, key), Start::First, |rest, record| {
                    let kind = rest
                        .first()
                        .copied()
                        .and_then(CellKind::from_code)
                        .ok_or_else(|| StoreError("unknown cell kind".to_owned()))?;
                    if kind == CellKind::Deadline {
                        return Ok(ids.add(CellId { kind, name: rest[1..].to_vec() }, CellState::default()));
                    }
                    ids.decode((kind, &rest[1..]), record, &self.actors)?;
                    Ok(ids.charge_last())
                })
            }
            Read::Slice { kind, from, to } => {
                let count = open.record.live_cells_by_kind.of(*kind);
                self.select_at(txn, key, *kind, count, index_range(count, *from, *to), ids)
            }
            // Avoid scanning past tombstones only to find nothing. Notes are not counted.
            Read::After { kind, .. } | Read::Before { kind, .. } | Read::Within { kind, .. }
                if *kind != CellKind::Note && open.record.live_cells_by_kind.of(*kind) == 0 =>
            {
                Ok(())
            }
            Read::Within { kind, from, below, count } => {
                let start = from.as_ref().map_or(Start::First, |from| Start::From(&from.0));
                self.walk(txn, key, *kind, start, &mut |name, state| {
                    if below.as_ref().is_some_and(|below| name >= below.0.as_slice())
                        || ids.cells.len() as u64 >= u64::from(*count)
                    {
                        return ControlFlow::Break(());
                    }
                    ids.add(CellId { kind: *kind, name: name.to_vec() }, state.clone())
                })
            }
            Read::After { kind, name, count } => {
                let start = name.as_ref().map_or(Start::First, |name| Start::After(&name.0));
                self.select_from(txn, key, *kind, start, 0..u64::from(*count), ids)
            }
            Read::Before { kind, name, count } => {
                let start = name.as_ref().map_or(Start::Last, |name| Start::Before(&name.0));
                self.select_from(txn, key, *kind, start, 0..u64::from(*count), ids)
            }
        }
    }

    /// Selects the cells at these ranks, walking from the nearer end unless that is far.
    fn select_at(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        kind: CellKind,
        count: u64,
        ranks: Range<u64>,
        ids: &mut Selection<'_>,
    ) -> Result<(), StoreError> {
        let wanted = ranks.end - ranks.start;
        txn.check_budget(wanted)?;
        let to_end = count.saturating_sub(ranks.end);
        let distance = ranks.start.min(to_end);
        let is_far = distance > FAR_CELLS.max(count / FAR_PART)
            || (distance > NEAR_CELLS && self.caches.rank_indexes.borrow().has(key, kind));
        // Sorted sets are ordered by score, not by name.
        if wanted > 0 && is_far && kind != CellKind::Score {
            let first =
                self.with_rank_index(txn, key, kind, |index| index.at(ranks).next().map(|(name, _)| name.to_vec()))?;
            return first.map_or(Ok(()), |first| self.select_from(txn, key, kind, Start::From(&first), 0..wanted, ids));
        }
        match ranks.start <= to_end {
            true => self.select_from(txn, key, kind, Start::First, ranks, ids),
            false => self.select_from(txn, key, kind, Start::Last, to_end..to_end + wanted, ids),
        }
    }

    /// Selects the cells at these steps of a walk, and leaves them in ascending order.
    fn select_from(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        kind: CellKind,
        start: Start<'_>,
        steps: Range<u64>,
        ids: &mut Selection<'_>,
    ) -> Result<(), StoreError> {
        if steps.is_empty() {
            return Ok(());
        }
        let mut step = 0;
        ids.cells.reserve((steps.end - steps.start).min(32) as usize + 1);
        let prefix = record::cell(self.id, key, &CellId { kind, name: Vec::new() });
        walk_records(txn, &prefix, start, |name, record| {
            // A plain cell is present.
            if step < steps.start && plain::read_cell(record, &self.actors, |_| ()).is_some() {
                step += 1;
                return Ok(ControlFlow::Continue(()));
            }
            let hides_at_ms = if kind == CellKind::Field { ids.hides_fields_at_ms } else { None };
            let cell = ids.decode((kind, name), record, &self.actors)?;
            if let Some(now_ms) = hides_at_ms {
                hide_field(cell, now_ms);
            }
            let is_present = reading::is_present(&cell.live);
            step += u64::from(is_present);
            if !is_present || step <= steps.start {
                ids.cells.pop();
                return Ok(ControlFlow::Continue(()));
            }
            Ok(if ids.charge_last().is_break() || step == steps.end {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        })?;
        if matches!(start, Start::Last | Start::Before(_)) {
            ids.cells.reverse();
        }
        Ok(())
    }
}

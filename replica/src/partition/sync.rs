//! Clock-based anti-entropy: a replica sends its clock, and receives the events it lacks with the cells they touched.
//! The cost is proportional to what is missing.
//!
//! Answers are split between cells. A cell comes with all its missing events, so that its state is never ahead of the
//! clock. If an event concerns a whole key, the whole key is sent. The receiver keeps the sender's residuals.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::context::Context;
use crate::error::StoreError;
use crate::id::Dot;
use crate::message::{KeyState, MissingKeys};
use crate::model::place::{CellId, Place};
use crate::operation::ByteString;
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::merge::Merged;
use crate::partition::page_size::Receiver;
use crate::record::{self, CellState, DotTable};
use crate::store::Txn;

/// More missing events than this are cheaper to stream.
const MAX_PULLED_EVENTS: u64 = 65_536;

/// The data that another replica lacks.
#[derive(Debug)]
pub(crate) enum Backlog {
    /// These keys; `true` if there are more.
    Keys(Vec<KeyState>, bool),
    /// It must be streamed: the log does not reach back that far, or the whole partition is concerned.
    Stream,
}

impl Partition {
    /// Returns the next data that a replica with the clock `theirs` lacks.
    pub(crate) fn backlog(&mut self, txn: &Txn<'_>, to: Receiver, theirs: &Context) -> Result<Backlog, StoreError> {
        let missing = theirs.lacking(&self.meta.clock);
        let page_bytes = self.next_page_bytes(to, Some(missing.len()));
        let backlog = self.page_of_backlog(txn, &missing, page_bytes)?;
        if !matches!(backlog, Backlog::Keys(_, true)) {
            self.end_pages(to.node);
        }
        Ok(backlog)
    }

    fn page_of_backlog(&self, txn: &Txn<'_>, missing: &Context, page_bytes: usize) -> Result<Backlog, StoreError> {
        if missing.len() > MAX_PULLED_EVENTS {
            return Ok(Backlog::Stream);
        }
        let Some(touched) = self.touched_by(txn, missing)? else { return Ok(Backlog::Stream) };
        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut left = touched.len();
        for (key, events) in touched {
            let Some(room) = page_bytes.checked_sub(bytes).filter(|room| *room > 0) else { break };
            let (state, is_all) = if events.iter().any(|(_, place)| matches!(place, Place::Key(_))) {
                (self.whole_key_state(txn, key, events)?, true)
            } else {
                self.some_cells_state(txn, key, events, room)?
            };
            let cells: usize = state.cells.iter().map(size_of_cell).sum();
            let events: usize = state.events.iter().map(size_of_event).sum();
            let can_be_streamed = state.cells.len() > 1 || events > page_bytes;
            if cells + events > page_bytes && can_be_streamed {
                return Ok(Backlog::Stream);
            }
            bytes += cells + events;
            left -= usize::from(is_all);
            keys.push(state);
            if !is_all {
                break;
            }
        }
        Ok(Backlog::Keys(keys, left > 0))
    }

    /// The missing events by key; nothing if the log lacks any, or one concerns the whole partition.
    #[expect(clippy::type_complexity, reason = "events by key, used here only")]
    pub(super) fn touched_by(
        &self,
        txn: &Txn<'_>,
        missing: &Context,
    ) -> Result<Option<BTreeMap<Vec<u8>, Vec<(Dot, Place)>>>, StoreError> {
        let mut touched: BTreeMap<Vec<u8>, Vec<(Dot, Place)>> = BTreeMap::new();
        let buffered: BTreeMap<Dot, &[u8]> = self.log.buffered().filter(|(dot, _)| missing.contains(dot)).collect();
        for ((first, last), (_, interval)) in missing.stretches().zip(missing.intervals()) {
            let in_buffer = buffered.range(first..=last).map(|(dot, place)| (Ok(*dot), record::decode(place)));
            let last = DotTable::Log.record(self.id, &last);
            let mut found = Vec::new();
            txn.scan(&DotTable::Log.prefix(self.id), &DotTable::Log.record(self.id, &first), &mut |key, place| {
                if key > last.as_slice() {
                    return ControlFlow::Break(());
                }
                found.push((DotTable::dot_in(key), record::decode::<Place>(place)));
                ControlFlow::Continue(())
            })?;
            found.extend(in_buffer);
            if found.len() as u64 != interval.last - interval.first + 1 {
                return Ok(None);
            }
            for (dot, place) in found {
                let (dot, place) = (dot?, place?);
                let Some(key) = place.key() else { return Ok(None) };
                touched.entry(key.to_vec()).or_default().push((dot, place));
            }
        }
        Ok(Some(touched))
    }

    fn whole_key_state(&self, txn: &Txn<'_>, key: Vec<u8>, events: Vec<(Dot, Place)>) -> Result<KeyState, StoreError> {
        let open = self.open(txn, &key)?;
        let load = |id: CellId| Ok((id.clone(), self.load_cell(txn, &open, id)?.state));
        let cells = self.cell_ids(txn, &open)?.into_iter().map(load).collect::<Result<_, StoreError>>()?;
        Ok(KeyState { key: ByteString(key), residual: open.record.residual, cells, whole: true, events })
    }

    /// Returns as many touched cells as fit, at least one, each with all its events, and whether those are all.
    fn some_cells_state(
        &self,
        txn: &Txn<'_>,
        key: Vec<u8>,
        events: Vec<(Dot, Place)>,
        mut room: usize,
    ) -> Result<(KeyState, bool), StoreError> {
        let mut by_cell: BTreeMap<CellId, Vec<(Dot, Place)>> = BTreeMap::new();
        for (dot, place) in events {
            if let Place::Cell(_, id) = &place {
                by_cell.entry(id.clone()).or_default().push((dot, place));
            }
        }
        let open = self.open(txn, &key)?;
        let mut cells = Vec::new();
        let mut events = Vec::new();
        let mut is_all = true;
        for (id, of_cell) in by_cell {
            let cell = (id.clone(), self.load_cell(txn, &open, id)?.state);
            let bytes = size_of_cell(&cell) + of_cell.iter().map(size_of_event).sum::<usize>();
            if bytes > room && !cells.is_empty() {
                is_all = false;
                break;
            }
            room = room.saturating_sub(bytes);
            cells.push(cell);
            events.extend(of_cell);
        }
        let residual = open.record.residual;
        Ok((KeyState { key: ByteString(key), residual, cells, whole: false, events }, is_all))
    }

    /// Applies an answer: merges the cells, then adds the events to the clock.
    pub(super) fn apply_missing(&mut self, txn: &mut Txn<'_>, missing: &MissingKeys) -> Result<Merged, StoreError> {
        let MissingKeys { keys, clock, residual, .. } = missing;
        let mut joined = Merged::default();
        for key in keys {
            let mut open = self.open_lossy(txn, &key.key.0)?;
            for (id, state) in &key.cells {
                let theirs = [clock, residual, &key.residual, &state.residual];
                let keep = [residual, &key.residual, &state.residual];
                joined.add(self.join_cell(txn, &mut open, id, &state.live, &theirs, &keep)?);
            }
            if key.whole {
                let unlisted = self.cell_ids(txn, &open)?;
                let by_id = key.by_id();
                for id in unlisted.into_iter().filter(|id| !by_id.contains_key(id)) {
                    let theirs = [clock, residual, &key.residual];
                    let empty = CellState::default();
                    joined.add(self.join_cell(txn, &mut open, &id, &empty.live, &theirs, &[residual])?);
                }
                open.record.residual.union(&key.residual);
                open.record.residual.union(residual);
            }
            for (dot, place) in &key.events {
                if !self.meta.clock.contains(dot) {
                    self.add_to_clock(txn, *dot, place.borrowed());
                }
            }
            self.close(txn, open);
        }
        Ok(joined)
    }
}

/// Estimates the size of a cell in a message.
fn size_of_cell((id, cell): &(CellId, CellState)) -> usize {
    64 + id.name.len() + key::size_of(cell)
}

/// Each event names its key and cell.
fn size_of_event((_, place): &(Dot, Place)) -> usize {
    64 + place.name_bytes()
}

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

/// Events, each with the place that it changed.
type Events = Vec<(Dot, Place)>;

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

    /// Returns about `page_bytes` of the keys that the missing events have touched.
    fn page_of_backlog(&self, txn: &Txn<'_>, missing: &Context, page_bytes: usize) -> Result<Backlog, StoreError> {
        if missing.len() > MAX_PULLED_EVENTS {
            return Ok(Backlog::Stream);
        }
        let Some(touched) = self.touched_by(txn, missing)? else { return Ok(Backlog::Stream) };

        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut keys_left = touched.len();
        for (key, events) in touched {
            if bytes >= page_bytes {
                break;
            }
            let room = page_bytes - bytes;
            // The removal of a key does not name its cells, so the receiver needs all of them.
            let (state, is_all) = if events.iter().any(|(_, place)| matches!(place, Place::Key(_))) {
                (self.whole_key_state(txn, key, events)?, true)
            } else {
                self.some_cells_state(txn, key, events, room)?
            };

            let cell_bytes: usize = state.cells.iter().map(|(id, cell)| size_of_cell(id, cell)).sum();
            let event_bytes = size_of_events(&state.events);
            // A stream splits a key between its cells and lists no events. It would not make one large cell smaller.
            let can_be_streamed = state.cells.len() > 1 || event_bytes > page_bytes;
            if cell_bytes + event_bytes > page_bytes && can_be_streamed {
                return Ok(Backlog::Stream);
            }
            bytes += cell_bytes + event_bytes;
            keys.push(state);
            if !is_all {
                break;
            }
            keys_left -= 1;
        }
        Ok(Backlog::Keys(keys, keys_left > 0))
    }

    /// The missing events by key; nothing if the log lacks any, or one concerns the whole partition.
    pub(super) fn touched_by(
        &self,
        txn: &Txn<'_>,
        missing: &Context,
    ) -> Result<Option<BTreeMap<Vec<u8>, Events>>, StoreError> {
        let mut touched: BTreeMap<Vec<u8>, Events> = BTreeMap::new();
        let buffered: BTreeMap<Dot, &[u8]> = self.log.buffered().filter(|(dot, _)| missing.contains(dot)).collect();
        for ((first, last), (_, interval)) in missing.stretches().zip(missing.intervals()) {
            let last_path = DotTable::Log.record(self.id, &last);
            let mut found = Vec::new();
            txn.scan(&DotTable::Log.prefix(self.id), &DotTable::Log.record(self.id, &first), &mut |key, place| {
                if key > last_path.as_slice() {
                    return ControlFlow::Break(());
                }
                found.push((DotTable::dot_in(key), record::decode::<Place>(place)));
                ControlFlow::Continue(())
            })?;
            // The newest entries of the log are not stored yet.
            for (dot, place) in buffered.range(first..=last) {
                found.push((Ok(*dot), record::decode(place)));
            }
            // With an entry missing, there is no telling which key its event has changed.
            if found.len() as u64 != interval.last - interval.first + 1 {
                return Ok(None);
            }
            for (dot, place) in found {
                let dot = dot?;
                let place = place?;
                let Some(key) = place.key() else { return Ok(None) };
                touched.entry(key.to_vec()).or_default().push((dot, place));
            }
        }
        Ok(Some(touched))
    }

    fn whole_key_state(&self, txn: &Txn<'_>, key: Vec<u8>, events: Events) -> Result<KeyState, StoreError> {
        let open = self.open(txn, &key)?;
        let ids = self.cell_ids(txn, &open)?;
        let mut cells = Vec::with_capacity(ids.len());
        for id in ids {
            let state = self.load_cell(txn, &open, id.clone())?.state;
            cells.push((id, state));
        }
        Ok(KeyState { key: ByteString(key), residual: open.record.residual, cells, whole: true, events })
    }

    /// Returns as many touched cells as fit, at least one, each with all its events, and whether those are all.
    fn some_cells_state(
        &self,
        txn: &Txn<'_>,
        key: Vec<u8>,
        events: Events,
        mut room: usize,
    ) -> Result<(KeyState, bool), StoreError> {
        let mut by_cell: BTreeMap<CellId, Events> = BTreeMap::new();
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
            let state = self.load_cell(txn, &open, id.clone())?.state;
            let bytes = size_of_cell(&id, &state) + size_of_events(&of_cell);
            // The first cell is sent whatever its size, or the receiver would never get past it.
            if bytes > room && !cells.is_empty() {
                is_all = false;
                break;
            }
            room = room.saturating_sub(bytes);
            cells.push((id, state));
            events.extend(of_cell);
        }
        let residual = open.record.residual;
        Ok((KeyState { key: ByteString(key), residual, cells, whole: false, events }, is_all))
    }

    /// Applies an answer: merges the cells, then adds the events to the clock.
    pub(super) fn apply_missing(&mut self, txn: &mut Txn<'_>, missing: &MissingKeys) -> Result<Merged, StoreError> {
        let MissingKeys { keys, clock, residual, .. } = missing;
        let mut merged = Merged::default();
        for key in keys {
            let mut open = self.open_lossy(txn, &key.key.0)?;
            for (id, state) in &key.cells {
                let theirs = [clock, residual, &key.residual, &state.residual];
                // The sender's clock is not kept, since only the listed events are applied in full.
                let keep = [residual, &key.residual, &state.residual];
                merged.add(self.join_cell(txn, &mut open, id, &state.live, &theirs, &keep)?);
            }
            if key.whole {
                // A cell that is not listed is empty at the sender, so the dots seen there are removed here.
                let own_ids = self.cell_ids(txn, &open)?;
                let listed = key.by_id();
                for id in own_ids {
                    if listed.contains_key(&id) {
                        continue;
                    }
                    let theirs = [clock, residual, &key.residual];
                    let empty = CellState::default();
                    merged.add(self.join_cell(txn, &mut open, &id, &empty.live, &theirs, &[residual])?);
                }
                open.record.residual.union(&key.residual);
                open.record.residual.union(residual);
            }
            // After the joins: with their dots in the clock, the new values would count as seen and removed.
            for (dot, place) in &key.events {
                if !self.meta.clock.contains(dot) {
                    self.add_to_clock(txn, *dot, place.borrowed());
                }
            }
            self.close(txn, open);
        }
        Ok(merged)
    }
}

/// Estimates the size of a cell in a message.
fn size_of_cell(id: &CellId, cell: &CellState) -> usize {
    64 + id.name.len() + key::size_of(cell)
}

/// Estimates the size of events in a message. Each names its key and cell.
fn size_of_events(events: &[(Dot, Place)]) -> usize {
    events.iter().map(|(_, place)| 64 + place.name_bytes()).sum()
}

//! Clock-based anti-entropy: a replica sends its clock, and receives the events it lacks with the cells they touched.
//! The cost is proportional to what is missing.
//!
//! Answers are split between cells. If an event concerns a whole key, the whole key is sent. The receiver keeps the sender's
//! residuals.
//!
//! A long backlog is served one *window* of the log at a time. A cell's state may then show events that come in a later page.
//! Those are added to its residual, so that a late delta cannot bring back a value which they have replaced.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::id::Dot;
use crate::message::{KeyState, MissingKeys, Page};
use crate::model::place::{CellId, Place};
use crate::operation::ByteString;
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::anti_entropy::page_size::Receiver;
use crate::partition::causal_order::merge::Merged;
use crate::record::{self, CellState, DotTable};
use crate::store::Txn;
use crate::vector_clock::{Context, MAX_RUN_EVENTS};

/// The size of a packed event, by which a backlog is compared with a stream, and a window with a page.
const PACKED_EVENT_BYTES: u64 = 16;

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
        let window_events = (page_bytes as u64 / PACKED_EVENT_BYTES).max(1).next_power_of_two();
        let stream_bytes = self.bytes().unwrap_or(u64::MAX);
        if missing.len() > window_events && missing.len() > stream_bytes / PACKED_EVENT_BYTES {
            return Ok(Backlog::Stream);
        }
        let window = first_window(missing, window_events);
        let later = missing.minus(&window);
        let Some(touched) = self.touched_by(txn, &window)? else { return Ok(Backlog::Stream) };

        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut keys_left = touched.len();
        for (key, events) in touched {
            if bytes >= page_bytes {
                break;
            }
            let room = page_bytes - bytes;
            // The removal of a key does not name its cells, so the receiver needs all of them.
            let (mut state, mut is_all) = if events.iter().any(|(_, place)| matches!(place, Place::Key(_))) {
                (self.whole_key_state(txn, key, events)?, true)
            } else {
                self.some_cells_state(txn, key, events, room)?
            };

            let cell_bytes: usize = state.cells.iter().map(|(id, cell)| size_of_cell(id, cell)).sum();
            // A stream splits a key between its cells. That is worth sending all other keys only if they are few.
            let is_too_large = cell_bytes > self.limits.state_bytes / 2 || cell_bytes as u64 > stream_bytes / 4;
            if cell_bytes > page_bytes && state.cells.len() > 1 && is_too_large {
                return Ok(Backlog::Stream);
            }
            // The events of a hot cell may not fit. Each further page repeats its state, so it gets at least as much room as that.
            let count = fitting_events(&state.events, page_bytes.max(cell_bytes));
            is_all &= count == state.events.len();
            let mut undelivered: Context = state.events.drain(count..).map(|(dot, _)| dot).collect();
            undelivered.union(&later);
            // A stream sends residuals ahead of their cells, so a live dot in one would count as removed at its receiver.
            let live: Context = state.cells.iter().flat_map(|(_, cell)| cell.live.dots().copied()).collect();
            state.residual.union(&undelivered.minus(&live));
            bytes += cell_bytes + size_of_events(&state.events);
            keys.push(state);
            if !is_all {
                break;
            }
            keys_left -= 1;
        }
        Ok(Backlog::Keys(keys, keys_left > 0 || !later.is_empty()))
    }

    /// The missing events by key; nothing if the log lacks any, or one concerns the whole partition.
    pub(crate) fn touched_by(
        &self,
        txn: &Txn<'_>,
        missing: &Context,
    ) -> Result<Option<BTreeMap<Vec<u8>, Events>>, StoreError> {
        let mut touched: BTreeMap<Vec<u8>, Events> = BTreeMap::new();
        let buffered: BTreeMap<Dot, &[u8]> = self.log.buffered.among(missing).collect();
        for ((first, last), (_, interval)) in missing.stretches().zip(missing.intervals()) {
            let mut found = Vec::new();
            self.scan_log(txn, first..=last, &mut |key, place| {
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

    /// Returns whether a page is clearly smaller than the cells that it would replace.
    pub(crate) fn shrinks_by(&self, txn: &Txn<'_>, page: &Page) -> Result<bool, StoreError> {
        let size = |cell: &CellState| if cell.live.is_empty() { 0 } else { key::size_of(cell) as u64 };
        let added: u64 = page.keys().iter().flat_map(|key| &key.cells).map(|(_, cell)| size(cell)).sum();
        let needed = added + added / 4;
        if let Page::Range(range) = page {
            // A longer stream is stored whole before it is applied, and its size is not known.
            return Ok(range.after.is_none() && range.upto.is_none() && self.bytes() > Some(needed));
        }
        let mut replaced = 0;
        for key in page.keys() {
            let open = self.open(txn, &key.key.0)?;
            let ids = if key.whole {
                self.cell_ids(txn, &open)?
            } else {
                key.cells.iter().map(|(id, _)| id.clone()).collect()
            };
            for id in ids {
                replaced += size(&self.load_cell(txn, &open, id)?.state);
                if replaced > needed {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Applies an answer: merges the cells, then adds the events to the clock.
    pub(in crate::partition) fn apply_missing(
        &mut self,
        txn: &mut Txn<'_>,
        missing: &MissingKeys,
    ) -> Result<Merged, StoreError> {
        let MissingKeys { keys, clock, residual, .. } = missing;
        let mut merged = Merged::default();
        let own_keys = self.keys_unseen_by(txn, clock);
        for key in keys {
            let mut open = self.open_lossy(txn, &key.key.0)?;
            Self::begin_overlap(&mut open, own_keys.as_deref());
            // The sender may have received the edit since its deletion, so its clock does not tell.
            let document = if key.whole { self.endangered_document(txn, &open, Some(key))? } else { None };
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
            self.end_overlap(&open, Some(key));
            if let Some(document) = document {
                self.note_if_stranded(txn, &open, document);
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

/// Returns the first of the missing events: all if they are few, or else those of one aligned range of one node's counters. The
/// range stays the same from page to page, so each cell is sent once for it.
fn first_window(missing: &Context, events: u64) -> Context {
    if missing.len() <= events {
        return missing.clone();
    }
    let (first, _) = missing.stretches().next().expect("some events are missing");
    let counter = (first.counter | (events - 1)).min(MAX_RUN_EVENTS);
    let mut range = Context::new();
    range.insert_stretch(&first, &Dot { counter, ..first });
    missing.intersection(&range)
}

/// Returns how many of the events fit, at least one.
fn fitting_events(events: &[(Dot, Place)], room: usize) -> usize {
    let mut bytes = 0;
    for (index, event) in events.iter().enumerate() {
        bytes += size_of_events(std::slice::from_ref(event));
        if bytes > room {
            return index.max(1);
        }
    }
    events.len()
}

/// Estimates the size of a cell in a message.
fn size_of_cell(id: &CellId, cell: &CellState) -> usize {
    64 + id.name.len() + key::size_of(cell)
}

/// Estimates the size of events in a message. Each names its key and cell.
fn size_of_events(events: &[(Dot, Place)]) -> usize {
    events.iter().map(|(_, place)| 64 + place.name_bytes()).sum()
}

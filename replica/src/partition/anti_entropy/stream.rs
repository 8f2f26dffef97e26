//! Streams a partition in key order to a replica that the log cannot bring up to date, because it is new, was wiped, or
//! was away too long.
//!
//! Each range is merged as a whole: cells that only the receiver has are merged with empty ones. The *floor* is the
//! sender's clock and residual at the start. It is part of the context of every cell that the cursor has passed, and is
//! added to the clock only when the stream ends.
//!
//! A stream that is cut off before its last range starts again. A partition is also streamed if the missing events are larger
//! than it is, if an event cleared it, or if one key's changes exceed an answer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crate::digest::hash_of;
use crate::error::StoreError;
use crate::id::{Cell, NodeId, PartitionId};
use crate::message::{Cursor, KeyState, StreamedRange};
use crate::model::place::{CellId, Place};
use crate::operation::ByteString;
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::anti_entropy::page_size::Receiver;
use crate::partition::causal_order::merge::Merged;
use crate::partition::causal_order::waiting::StreamFloor;
use crate::record;
use crate::store::Txn;
use crate::vector_clock::Context;

impl StreamFloor {
    /// Returns whether the cursor has passed this cell.
    pub(in crate::partition) fn has_passed(&self, partition: PartitionId, key: &[u8], cell: &CellId) -> bool {
        self.cursor.as_ref().is_some_and(|cursor| !is_after(cursor, partition, key, cell))
    }
}

/// Returns whether the cell comes after the cursor in the partition's order.
fn is_after(cursor: &Cursor, partition: PartitionId, key: &[u8], cell: &CellId) -> bool {
    let order = |key| record::key_record(partition, key);
    match order(key).cmp(&order(&cursor.key.0)) {
        std::cmp::Ordering::Less => false,
        std::cmp::Ordering::Greater => true,
        std::cmp::Ordering::Equal => cursor.cell.as_ref().is_some_and(|last| cell > last),
    }
}

impl Partition {
    /// The range after `after`, for another replica, and its size. A range grows to at most `max_bytes`.
    pub(crate) fn stream_range(
        &mut self,
        txn: &Txn<'_>,
        to: Receiver,
        max_bytes: usize,
        after: Option<Cursor>,
    ) -> Result<(StreamedRange, usize), StoreError> {
        let page_bytes = self.next_page_bytes(to, None).min(max_bytes).max(self.limits.answer_bytes);
        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut upto = None;
        let start = after.as_ref().map_or(record::keys(self.id), |cursor| record::key_record(self.id, &cursor.key.0));
        let mut paths = Vec::new();
        // A page of keys: a key is at least this large, so that no more are ever needed.
        txn.scan(&record::keys(self.id), &start, &mut |path, _| {
            paths.push(path.to_vec());
            if paths.len() > page_bytes / 32 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let mut more = paths.len() > page_bytes / 32;
        if more {
            paths.pop();
        }
        for (index, path) in paths.iter().enumerate() {
            let key = record::key_in(path)?;
            let resumed = after.as_ref().filter(|cursor| cursor.key.0 == key);
            if resumed.is_some_and(|cursor| cursor.cell.is_none()) {
                continue;
            }
            let (state, last_cell) =
                self.stream_key(txn, key, resumed.and_then(|cursor| cursor.cell.as_ref()), &mut bytes, page_bytes)?;
            keys.push(state);
            upto = Some(Cursor { key: ByteString(key.to_vec()), cell: last_cell });
            if bytes >= page_bytes {
                more |= index + 1 < paths.len() || upto.as_ref().is_some_and(|cursor| cursor.cell.is_some());
                break;
            }
        }
        let upto = if more { upto.or_else(|| after.clone()) } else { None };
        if !more {
            self.end_pages(to.node);
        }
        let noted = if after.is_none() { self.all_residuals(txn)? } else { Vec::new() };
        let (clock, residual) = (self.meta.clock.clone(), self.meta.residual.clone());
        Ok((StreamedRange { after, upto, keys, clock, residual, noted }, bytes))
    }

    /// Returns the part of the keys that the inbound stream has brought, from 0 to 1. Keys arrive in the order of their hashes.
    pub(crate) fn streamed_share(&self) -> Option<f64> {
        let cursor = self.inbound()?.cursor.as_ref()?;
        Some(hash_of(&cursor.key.0) as f64 / u64::MAX as f64)
    }

    /// Returns the residuals of all keys and cells.
    fn all_residuals(&self, txn: &Txn<'_>) -> Result<Vec<(Place, Context)>, StoreError> {
        let prefix = record::residuals(self.id);
        let mut places = Vec::new();
        txn.scan(&prefix, &prefix, &mut |_, place| {
            places.push(record::decode::<Place>(place));
            ControlFlow::Continue(())
        })?;
        let mut residuals = Vec::new();
        for place in places {
            let place = place?;
            let residual = match &place {
                Place::Partition => continue,
                Place::Key(key) => self.open(txn, key)?.record.residual.into_context(),
                Place::Cell(key, id) => {
                    self.load_cell(txn, &self.open(txn, key)?, id.clone())?.state.residual.into_context()
                }
            };
            residuals.push((place, residual));
        }
        Ok(residuals)
    }

    /// Stores the residuals that the source had when the stream began. The source may strip them before the cursor
    /// reaches their place, but events in the floor rely on those dots having been seen.
    fn store_residuals(&mut self, txn: &mut Txn<'_>, residuals: &[(Place, Context)]) -> Result<(), StoreError> {
        for (place, residual) in residuals {
            let Some(key) = place.key() else { continue };
            let mut open = self.open_lossy(txn, key)?;
            if let Place::Cell(_, id) = place {
                let mut cell = self.load_lossy(txn, &open, id.clone())?;
                cell.state.residual.union(residual);
                self.store_cell(txn, &mut open, cell);
            } else {
                open.record.residual.union(residual);
            }
            self.close(txn, open);
        }
        Ok(())
    }

    /// The cells of one key after `from`; with the last one sent, if some are left.
    fn stream_key(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        from: Option<&CellId>,
        bytes: &mut usize,
        page_bytes: usize,
    ) -> Result<(KeyState, Option<CellId>), StoreError> {
        let open = self.open(txn, key)?;
        let mut cells = Vec::new();
        let mut last_cell = None;
        let mut damaged = None;
        *bytes += 64 + key.len();
        if from.is_none() && !open.record.value.is_empty() {
            *bytes += key::size_of(&open.record.value);
            cells.push((CellId::value(), open.record.value.clone()));
        }
        let residual = open.record.residual;
        if open.record.cell_count == 0 {
            // A scan would read the store, and leave a marker in the table, for each string.
            return Ok((KeyState { key: key.into(), residual, cells, whole: false, events: Vec::new() }, None));
        }
        let prefix = record::cells(self.id, key);
        let start = from.map_or(prefix.clone(), |cell| record::cell(self.id, key, cell));
        txn.scan(&prefix, &start, &mut |path, value| {
            let read = record::cell_in(path).and_then(|id| Ok((id, key::unpack_cell(value, &self.actors)?)));
            match read {
                Ok((id, _)) if from == Some(&id) => {}
                Ok((id, state)) => {
                    if *bytes >= page_bytes && !cells.is_empty() {
                        last_cell = cells.last().map(|(last, _): &(CellId, _)| last.clone());
                        return ControlFlow::Break(());
                    }
                    *bytes += 64 + path.len() + value.len();
                    cells.push((id, state));
                }
                Err(error) => {
                    damaged = Some(error);
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        })?;
        damaged.map_or(Ok(()), Err)?;
        Ok((KeyState { key: key.into(), residual, cells, whole: false, events: Vec::new() }, last_cell))
    }

    /// Merges the next range of a stream.
    pub(in crate::partition) fn apply_range(
        &mut self,
        txn: &mut Txn<'_>,
        source: NodeId,
        range: &StreamedRange,
    ) -> Result<Merged, StoreError> {
        let first =
            || StreamFloor { source, clock: range.clock.clone(), residual: range.residual.clone(), cursor: None };
        let floor = self.waiting_mut().floor.get_or_insert_with(first);
        debug_assert!(floor.source == source && floor.cursor == range.after, "ranges are applied in their order");
        self.store_residuals(txn, &range.noted)?;
        let joined = self.join_range(txn, range)?;
        self.waiting.floor.iter_mut().for_each(|floor| floor.cursor.clone_from(&range.upto));
        // Only after the last range: the clock must not cover an event whose cells have yet to arrive.
        if let Some(floor) = self.waiting.floor.take_if(|_| range.upto.is_none()) {
            let meta = self.meta_mut();
            meta.residual.union(&floor.residual);
            meta.clock.union(&floor.clock);
            meta.residual.union(&range.residual);
            self.announced.is_current = false;
            self.track_partition_residual();
        }
        Ok(joined)
    }

    fn join_range(&mut self, txn: &mut Txn<'_>, range: &StreamedRange) -> Result<Merged, StoreError> {
        let mut joined = Merged::default();
        let no_context = Context::new();
        let no_cell = Cell::new();
        // Find the range's dots that will be ahead of the clock when the stream has ended.
        let mut covered = self.meta.clock.clone();
        self.waiting.floor.iter().for_each(|floor| covered.union(&floor.clock));
        let ahead = covered.lacking(&range.clock);
        let by_key: BTreeMap<&[u8], &KeyState> = range.keys.iter().map(|state| (&state.key.0[..], state)).collect();
        let own_keys = self.keys_unseen_by(txn, &range.clock);
        for key in self.keys_in(txn, range)? {
            let mut open = self.open_lossy(txn, &key)?;
            let listed = by_key.get(key.as_slice()).copied();
            Self::begin_overlap(&mut open, own_keys.as_deref());
            let document = self.endangered_document(txn, &open, listed)?;
            let by_id = listed.map(KeyState::by_id).unwrap_or_default();
            let key_residual = listed.map_or(&no_context, |state| &state.residual);
            let own = self.cell_ids(txn, &open)?.into_iter().filter(|id| self.is_in_range(range, &key, id));
            let mut ids: BTreeSet<CellId> = own.collect();
            ids.extend(by_id.keys().copied().cloned());
            for id in ids {
                let (live, residual) =
                    by_id.get(&id).map_or((&no_cell, &no_context), |state| (&state.live, &state.residual));
                let theirs = [&range.clock, &range.residual, key_residual, residual];
                // A new dot may have replaced some of those, which another owner may still show or send late.
                let is_new = !ahead.is_empty() && live.dots().any(|dot| ahead.contains(dot));
                let removed = if is_new { ahead.minus(&live.dots().copied().collect()) } else { Context::new() };
                joined.add(self.join_cell(
                    txn,
                    &mut open,
                    &id,
                    live,
                    &theirs,
                    &[&range.residual, residual, &removed],
                )?);
            }
            self.end_overlap(&open, listed);
            if let Some(document) = document {
                self.note_if_stranded(txn, &open, document);
            }
            open.record.residual.union(key_residual);
            self.close(txn, open);
        }
        Ok(joined)
    }

    /// Every key either side has in the range.
    fn keys_in(&self, txn: &Txn<'_>, range: &StreamedRange) -> Result<BTreeSet<Vec<u8>>, StoreError> {
        let table = record::keys(self.id);
        let path_of = |cursor: &Cursor| record::key_record(self.id, &cursor.key.0);
        let start = range.after.as_ref().map_or(table.clone(), path_of);
        let end = range.upto.as_ref().map(path_of);
        let mut keys: BTreeSet<Vec<u8>> = range.keys.iter().map(|state| state.key.0.clone()).collect();
        let mut damaged = None;
        let mut add = |path: &[u8], _: &[u8]| {
            match record::key_in(path) {
                Ok(key) => keys.insert(key.to_vec()),
                Err(error) => {
                    damaged = Some(error);
                    return ControlFlow::Break(());
                }
            };
            ControlFlow::Continue(())
        };
        match end {
            Some(last) => txn.scan_between(&table, &start[..]..&[&last[..], &[0]].concat(), &mut add)?,
            None => txn.scan(&table, &start, &mut add)?,
        }
        damaged.map_or(Ok(keys), Err)
    }

    fn is_in_range(&self, range: &StreamedRange, key: &[u8], cell: &CellId) -> bool {
        let is_after_start = range.after.as_ref().is_none_or(|cursor| is_after(cursor, self.id, key, cell));
        let is_after_end = range.upto.as_ref().is_some_and(|cursor| is_after(cursor, self.id, key, cell));
        debug_assert!(!cell.kind.is_single() || cell.name.is_empty());
        is_after_start && !is_after_end
    }
}

//! The digests and views by which a quorum read compares and merges the copies of a key.

use std::collections::BTreeMap;

use crdt::reading;

use crate::error::StoreError;
use crate::message::KeyState;
use crate::model::place::{self, CellId};
use crate::operation::{Failure, Found, Read};
use crate::partition::Partition;
use crate::partition::inspect::{found, found_in, shows_value, with_ttl_cell};
use crate::partition::records::open::OpenKey;
use crate::record::CellState;
use crate::residual::Residual;
use crate::store::Txn;
use crate::vector_clock::Context;

/// Copies of a larger key are compared by their clocks, if a read needs only a part of it.
const MAX_COMPARED_CELLS: u64 = 4;

/// The cells of a key with their causal context, from one replica or merged from several.
#[derive(Clone, Debug)]
pub(crate) struct KeyView {
    pub(crate) state: KeyState,
    pub(crate) clock: Context,
}

impl KeyView {
    /// Returns the view of a replica that has seen nothing.
    pub(crate) fn empty(key: &[u8], read: &Read) -> Self {
        let whole = !matches!(read, Read::Cells(_));
        let state =
            KeyState { key: key.into(), residual: Residual::default(), cells: Vec::new(), whole, events: Vec::new() };
        Self { state, clock: Context::new() }
    }

    /// Merges another replica's view of the same cells.
    pub(crate) fn join(&mut self, other: &KeyState, clock: &Context) {
        let mut pairs: BTreeMap<CellId, (CellState, Option<&CellState>)> =
            std::mem::take(&mut self.state.cells).into_iter().map(|(id, own)| (id, (own, None))).collect();
        for (id, theirs) in &other.cells {
            pairs.entry(id.clone()).or_default().1.get_or_insert(theirs);
        }
        let nothing = CellState::default();
        let joined = pairs.into_iter().map(|(id, (mut own, theirs))| {
            let theirs = theirs.unwrap_or(&nothing);
            let ours = [&self.clock, &self.state.residual, &own.residual.clone()];
            // If one dot has two payloads, the local one stays. Replication reports the conflict.
            let _ = own.live.join(&ours[..], &theirs.live, &[clock, &other.residual, &theirs.residual][..]);
            own.residual.union(&theirs.residual);
            (id, own)
        });
        self.state.cells = joined.collect();
        self.state.residual.union(&other.residual);
        self.clock.union(clock);
    }

    pub(crate) fn digest(&self) -> u64 {
        self.state.cells.iter().fold(0, |digest, (id, cell)| digest ^ place::cell_digest(id, &cell.live))
    }

    /// Returns the cells that are not empty.
    pub(crate) fn into_cells(self) -> Vec<(CellId, CellState)> {
        self.state.cells.into_iter().filter(|(_, state)| !state.is_empty()).collect()
    }

    /// The answer to a read.
    pub(crate) fn found(self, now_ms: u64) -> Found {
        found_in(self.state.cells, now_ms)
    }
}

impl Partition {
    /// The digest of a read's result, computed from as few records as possible.
    pub(crate) fn read_digest(&self, txn: &Txn<'_>, key: &[u8], read: &Read) -> Result<u64, StoreError> {
        Ok(self.digest_and_size(txn, key, read)?.0)
    }

    /// Returns the digest of a read, and the size of the values loaded to compute it.
    pub(crate) fn digest_and_size(&self, txn: &Txn<'_>, key: &[u8], read: &Read) -> Result<(u64, usize), StoreError> {
        let mut open = self.open_with_stub(txn, key)?;
        if shows_value(read) {
            open.restore_value();
        }
        match read {
            _ if read.is_value_only() && !open.record.has_ttl => {
                Ok((open.record.value_digest, open.record.value.payload_bytes()))
            }
            Read::All
            | Read::Summary
            | Read::Slice { .. }
            | Read::After { .. }
            | Read::Before { .. }
            | Read::Within { .. }
            | Read::Call(_) => Ok((open.record.digest, 0)),
            Read::Cells(ids) => {
                with_ttl_cell(ids.clone(), &open).into_iter().try_fold((0, 0), |(digest, bytes), id| {
                    let cell = self.load_cell(txn, &open, id)?;
                    Ok((digest ^ cell.old_digest, bytes + cell.state.payload_bytes()))
                })
            }
        }
    }

    /// Returns the local result of a read and its digest. Named cells are cheap to keep for a merge, so they are
    /// returned as a view instead of in the result.
    pub(crate) fn read_for_quorum(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        read: &Read,
        now_ms: u64,
    ) -> Result<(Found, u64, Option<Box<KeyView>>), Failure> {
        if matches!(read, Read::Cells(_)) {
            let open = self.open(txn, key)?;
            let ttls = self.ttls(txn, &open)?;
            if ttls.as_ref().is_none_or(|ttls| ttls.passed(now_ms) == 0)
                && !self.has_due_fields(txn, &open, now_ms)?
                && let Some(view) = self.view_of(txn, &open, read)?
            {
                let string = &open.record.value.live;
                let deadline_ms = ttls.and_then(|ttls| ttls.shown_ms(string, now_ms));
                let found = found(open.record.live_cells_by_kind, reading::is_present(string), deadline_ms, Vec::new());
                return Ok((found, view.digest(), Some(Box::new(view))));
            }
        }
        Ok((self.read(txn, key, read, now_ms)?, self.read_digest(txn, key, read)?, None))
    }

    /// Everything a merge with another replica's view needs. `None` if it is too large to send at once.
    pub(crate) fn view(&self, txn: &Txn<'_>, key: &[u8], read: &Read) -> Result<Option<KeyView>, StoreError> {
        let mut open = self.open_with_stub(txn, key)?;
        if shows_value(read) || !matches!(read, Read::Cells(_)) {
            open.restore_value();
        }
        self.view_of(txn, &open, read)
    }

    /// Returns whether the [view](Partition::view) for a read would be much larger than its result.
    pub(crate) fn has_costly_view(&self, txn: &Txn<'_>, key: &[u8], read: &Read) -> bool {
        let is_large = |open: OpenKey| open.record.cell_count > MAX_COMPARED_CELLS || open.large_value.is_some();
        !matches!(read, Read::Cells(_) | Read::All) && self.open_with_stub(txn, key).is_ok_and(is_large)
    }

    fn view_of(&self, txn: &Txn<'_>, open: &OpenKey, read: &Read) -> Result<Option<KeyView>, StoreError> {
        let (ids, whole) = match read {
            Read::Cells(ids) => (with_ttl_cell(ids.clone(), open), false),
            _ => (self.cell_ids(txn, open)?, true),
        };
        let mut cells = Vec::with_capacity(ids.len());
        let mut bytes = 0;
        for id in ids {
            let state = self.load_cell(txn, open, id.clone())?.state;
            bytes += 64 + id.name.len() + state.payload_bytes();
            if bytes > self.limits.state_bytes && !cells.is_empty() {
                return Ok(None);
            }
            cells.push((id, state));
        }
        let mut residual = open.record.residual.clone();
        residual.union(&self.meta.residual);
        let state = KeyState { key: open.key.as_slice().into(), residual, cells, whole, events: Vec::new() };
        Ok(Some(KeyView { state, clock: self.meta.clock.clone() }))
    }
}

//! The state of a stream besides its entries: its last id and its counters.
//!
//! It is one more cell of the entries' kind, whose name sorts after every id. So a stream without entries is still a key,
//! with a type and a TTL. The cell is written only when it says more than the entries do: after a removal, `MKSTREAM` or
//! `XSETID`. Of concurrent states, the greatest value of each field counts.

use std::ops::ControlFlow;

use crdt::reading;
use replica::{ByteString, CellKind, CellState, Failure, Found, Keys, Read, Start, StoreError, Write};
use serde::{Deserialize, Serialize};

use crate::types::stream::EntryId;

/// The name of the state's cell.
pub(crate) const NAME: &[u8] = &[0xff; 17];

/// The contents of the state's cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    /// The last id, unless an entry has a greater one.
    pub(crate) last: EntryId,
    /// The number of entries that were added and are gone.
    pub(crate) removed: u64,
    /// The greatest id that `XDEL` has removed.
    pub(crate) max_deleted: EntryId,
}

impl State {
    /// The state of a stream without the cell.
    pub(crate) const NONE: Self = Self { last: EntryId::MIN, removed: 0, max_deleted: EntryId::MIN };

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        postcard::from_bytes(value).ok()
    }

    pub(crate) fn encode(self) -> ByteString {
        // Writing into memory does not fail for such types.
        postcard::to_vec(&self).unwrap_or_default().into()
    }

    /// Merges the siblings of the cell.
    pub(crate) fn of(cell: &CellState) -> Self {
        Self::merged(reading::siblings(&cell.live).iter().map(|sibling| &*sibling.value))
    }

    pub(crate) fn merged<'v>(values: impl Iterator<Item = &'v [u8]>) -> Self {
        values.filter_map(Self::decode).fold(Self::NONE, |one, other| Self {
            last: one.last.max(other.last),
            removed: one.removed.max(other.removed),
            max_deleted: one.max_deleted.max(other.max_deleted),
        })
    }

    /// Returns whether the entries imply this state, given the id of the last of them.
    pub(crate) fn is_implied_by(self, top: Option<EntryId>) -> bool {
        top.is_some_and(|last| self.last <= last && Self { last: EntryId::MIN, ..self } == Self::NONE)
    }

    pub(crate) fn write(self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        keys.apply(key, &Write::Put(CellKind::Entry, vec![(NAME.into(), self.encode())])).map(drop)
    }
}

/// Returns the read of a stream's last entry and its state.
pub(crate) fn last_cells() -> Read {
    Read::Before { kind: CellKind::Entry, name: None, count: 2 }
}

/// A stream as a whole.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stream {
    pub(crate) exists: bool,
    pub(crate) length: u64,
    /// The id of its last entry.
    pub(crate) top_id: Option<EntryId>,
    /// Its state, whose last id is at least that.
    pub(crate) state: State,
}

impl Stream {
    /// Takes the result of a read that ends with the stream's last cell, such as [`last_cells`].
    pub(crate) fn of(found: &Found) -> Self {
        let cell = found.of(CellKind::Entry).find(|(name, _)| *name == NAME).map(|(_, cell)| cell);
        let top_id = found.of(CellKind::Entry).filter_map(|(name, _)| EntryId::from_name(name)).last();
        Self::new(found.counts.of(CellKind::Entry), found.kind.is_some(), top_id, cell.map(State::of))
    }

    /// Reads a stream that has this many cells.
    pub(crate) fn read(keys: &Keys<'_, '_>, key: &[u8], cells: u64) -> Result<Self, StoreError> {
        let (mut top_id, mut state) = (None, None);
        if cells > 0 {
            keys.walk_values(key, CellKind::Entry, Start::Last, &mut |name, values| {
                if name == NAME {
                    state = Some(State::merged(values.iter().map(|value| &**value)));
                    return ControlFlow::Continue(());
                }
                top_id = EntryId::from_name(name);
                ControlFlow::Break(())
            })?;
        }
        Ok(Self::new(cells, cells > 0, top_id, state))
    }

    fn new(cells: u64, exists: bool, top_id: Option<EntryId>, stored: Option<State>) -> Self {
        let state = stored.unwrap_or(State::NONE);
        let last = top_id.map_or(state.last, |top| top.max(state.last));
        Self { exists, length: cells.saturating_sub(stored.is_some().into()), top_id, state: State { last, ..state } }
    }

    /// Returns the number of entries that were ever added.
    pub(crate) fn added(&self) -> u64 {
        self.length.saturating_add(self.state.removed)
    }

    /// Returns whether `XDEL` has left a gap at or after this id, given the id of the first entry.
    pub(crate) fn has_gap_from(&self, id: EntryId, first: EntryId) -> bool {
        self.length > 0 && self.state.max_deleted >= id.max(first)
    }

    /// Returns how many entries were added up to an id, if that follows from the counters.
    pub(crate) fn added_up_to(&self, id: EntryId, first: EntryId) -> Option<u64> {
        let State { last, removed, max_deleted } = self.state;
        if self.added() == 0 || id == last || (self.length == 0 && id < last) {
            return Some(self.added());
        }
        (id <= first && id < last && max_deleted < first).then(|| removed + u64::from(id == first))
    }
}

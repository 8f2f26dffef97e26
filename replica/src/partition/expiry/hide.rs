//! Hides expired entries from reads. They stay in the records until a write or a sweep removes them.

use std::collections::HashMap;

use crdt::reading;
use crdt::rules::{Label, number};

use crate::error::StoreError;
use crate::id::{Actor, Cell, Dot, Entry};
use crate::model::place::{CellId, CellKind};
use crate::partition::Partition;
use crate::partition::records::cursor::CellCursor;
use crate::partition::records::open::OpenKey;
use crate::record::CellState;
use crate::store::Txn;
use crate::vector_clock::Context;

pub(crate) type Ttls = crdt::rules::Ttls<Actor>;

/// [`Expired`] is cached for keys with more cells than this, up to `MAX_CACHED_KEYS`.
const CACHED_ABOVE_CELLS: u64 = 16;
const MAX_CACHED_KEYS: usize = 256;

/// How much of a key has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::partition) enum Expired {
    Nothing,
    Part,
    All,
}

/// A cache of [`Expired`] for large keys, valid for one digest and one number of passed expiry times.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct ExpiryCache(HashMap<Vec<u8>, ((u64, usize), Expired)>);

/// Removes the expired entries of a cell.
pub(in crate::partition) fn hide_expired(ttls: &Ttls, kind: CellKind, cell: &mut CellState, now_ms: u64) {
    if kind == CellKind::Field {
        hide_field(cell, now_ms);
    }
    if kind != CellKind::Deadline {
        ttls.hide(&mut cell.live, kind == CellKind::Value, now_ms);
    }
}

/// Returns the earliest time at which a field's cell has something to remove.
pub(in crate::partition) fn field_due_ms(cell: &Cell) -> Option<u64> {
    cell.iter().filter_map(|(dot, entry)| Label::field_ttl(dot, entry)?).min()
}

/// Removes the expired entries of a field's cell.
pub(in crate::partition) fn hide_field(cell: &mut CellState, now_ms: u64) {
    if let Some(ttls) = Ttls::of_field(&cell.live) {
        ttls.hide(&mut cell.live, true, now_ms);
    }
}

/// Returns whether an entry records that its field has expired.
pub(in crate::partition) fn is_expiry_record(dot: &Dot, entry: &Entry) -> bool {
    Label::all(dot, entry).any(|label| matches!(label, Label::Expired(_)))
}

/// Returns the TTL of a value that replaces these dots of a field: the longest of theirs, or else the field's.
pub(in crate::partition) fn inherited_ms(cell: &CellState, replaced: &Context, now_ms: u64) -> Option<u64> {
    let ttls = Ttls::of_field(&cell.live)?;
    let values = cell.live.iter().filter(|(dot, entry)| replaced.contains(dot) && number::value(dot, entry).is_some());
    let longest = values.map(|(dot, entry)| ttls.value_ms(dot, entry)).reduce(|x, y| Some(x?.max(y?)));
    match longest {
        Some(ms) => ms,
        None if reading::is_present(&cell.live) => cell.field_deadline_ms(now_ms),
        None => None,
    }
}

impl Partition {
    /// The TTLs of a key, if it has a TTL cell.
    pub(in crate::partition) fn ttls(&self, txn: &Txn<'_>, open: &OpenKey) -> Result<Option<Ttls>, StoreError> {
        if !open.record.has_ttl {
            return Ok(None);
        }
        Ok(self.stored_cell(txn, open, &CellId::deadline())?.map(|(cell, _)| Ttls::of(&cell.live)))
    }

    /// How much of a key has expired. O(1) while no expiry time has passed, else O(cells) once.
    pub(in crate::partition) fn expired(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        ttls: &Ttls,
        now_ms: u64,
    ) -> Result<Expired, StoreError> {
        let state = (open.record.digest, ttls.passed(now_ms));
        if state.1 == 0 {
            return Ok(Expired::Nothing);
        }
        if let Some((_, known)) = self.caches.expiry_states.borrow().0.get(&open.key).filter(|(of, _)| *of == state) {
            return Ok(*known);
        }
        let mut has_expired = false;
        let mut has_survivor = false;
        // The TTL of a string names only its values, but its notes end with them.
        let is_string = reading::is_present(&open.record.value.live);
        let mut cells = CellCursor::new(self.id, open);
        while !(has_expired && has_survivor)
            && let Some(listed) = cells.next(txn)?
        {
            if listed.0.kind != CellKind::Deadline {
                let mut cell = self.load_listed(txn, open, listed)?;
                let expired = ttls.expired_in(&cell.state.live, cell.id.kind == CellKind::Value, now_ms);
                cell.state.live.retain(|dot, _| expired.binary_search(dot).is_err());
                has_expired |= !expired.is_empty();
                let ends_with_string = is_string && cell.id.kind == CellKind::Note;
                has_survivor |= reading::is_present(&cell.state.live) && !ends_with_string;
            }
        }
        let extent = match (has_expired, has_survivor) {
            (false, _) => Expired::Nothing,
            (true, true) => Expired::Part,
            (true, false) => Expired::All,
        };
        self.cache_expiry(open, state.1, extent);
        Ok(extent)
    }

    pub(super) fn cache_expiry(&self, open: &OpenKey, passed: usize, extent: Expired) {
        if passed > 0 && open.record.cell_count > CACHED_ABOVE_CELLS {
            let cache = &mut self.caches.expiry_states.borrow_mut().0;
            if cache.len() >= MAX_CACHED_KEYS {
                cache.clear();
            }
            cache.insert(open.key.clone(), ((open.record.digest, passed), extent));
        }
    }

    /// The TTLs of a key, if any of its entries or fields has expired.
    pub(in crate::partition) fn ttls_if_expired(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        now_ms: u64,
    ) -> Result<Option<Ttls>, StoreError> {
        if self.caches.next_expiry_ms.is_none() && !self.caches.due_fields.borrow().may_have(now_ms) {
            return Ok(None);
        }
        let open = self.open_with_stub(txn, key)?;
        if self.has_due_fields(txn, &open, now_ms)? {
            return Ok(Some(self.ttls(txn, &open)?.unwrap_or_else(|| Ttls::of(&Cell::default()))));
        }
        let Some(ttls) = self.ttls(txn, &open)? else { return Ok(None) };
        Ok((self.expired(txn, &open, &ttls, now_ms)? != Expired::Nothing).then_some(ttls))
    }
}

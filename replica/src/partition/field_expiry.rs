//! TTLs of hash fields: setting them, their index by time, and the removal of expired fields.
//!
//! A field's TTLs are entries of its own cell ([`Ttls::of_field`]), so a write that replaces the field replaces them too.
//! The index is derived from the cells and is not replicated.

use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow;

use crdt::rules::{Label, number};
use crdt::{Content, reading};

use crate::context::Context;
use crate::error::StoreError;
use crate::id::Cell;
use crate::model::place::{CellId, CellKind};
use crate::partition::expiry::Ttls;
use crate::partition::expiry_index::Due;
use crate::partition::noted::Noted;
use crate::partition::write::{Put, Writing};
use crate::partition::{OpenCell, OpenKey, Partition};
use crate::record::{self, CellState};
use crate::store::Txn;

/// The note on a key that has lost fields to their TTLs.
const EXPIRED: &str = "hexpired";

/// The part of the index whose time has come, by key. Sweeps keep it small, unless an owner is away.
#[derive(Clone, Debug)]
pub(super) struct DueFields {
    /// The index has been read below this time.
    until_ms: u64,
    /// No entry from then on is earlier than this. `None`: there is none.
    next_ms: Option<u64>,
    by_key: HashMap<Vec<u8>, BTreeSet<(u64, Vec<u8>)>>,
}

impl Default for DueFields {
    fn default() -> Self {
        Self { until_ms: 0, next_ms: Some(0), by_key: HashMap::new() }
    }
}

impl DueFields {
    /// Returns whether a field may be due by this time.
    pub(super) fn may_have(&self, now_ms: u64) -> bool {
        !self.by_key.is_empty() || self.next_ms.is_some_and(|next_ms| next_ms <= now_ms)
    }
}

/// Returns the earliest time at which a field's cell has something to remove.
pub(super) fn field_due_ms(cell: &Cell) -> Option<u64> {
    cell.iter().filter_map(|(dot, entry)| Label::field_ttl(dot, entry)?).min()
}

/// Takes what has expired out of a field's cell.
pub(super) fn hide_field(cell: &mut CellState, now_ms: u64) {
    if let Some(ttls) = Ttls::of_field(&cell.live) {
        ttls.hide(&mut cell.live, true, now_ms);
    }
}

/// Returns the dots of a field's TTLs that expire by this time, or with `None` of all its TTLs.
fn ttls_in(cell: &Cell, until_ms: Option<u64>) -> Context {
    let is_meant = |ms: Option<u64>| until_ms.is_none_or(|until_ms| ms.is_some_and(|ms| ms <= until_ms));
    cell.iter().filter(|(dot, entry)| Label::field_ttl(dot, entry).is_some_and(is_meant)).map(|(dot, _)| *dot).collect()
}

impl Partition {
    /// Keeps the index in step with a field's cell.
    pub(super) fn note_field_expiry(
        &mut self,
        txn: &mut Txn<'_>,
        (key, field): (&[u8], &[u8]),
        before_ms: Option<u64>,
        after_ms: Option<u64>,
    ) {
        if before_ms == after_ms {
            return;
        }
        let due = self.due_fields.get_mut();
        if let Some(at_ms) = before_ms {
            txn.remove(record::field_ending(self.id, at_ms, key, field));
            if let Some(fields) = due.by_key.get_mut(key)
                && fields.remove(&(at_ms, field.to_vec()))
                && fields.is_empty()
            {
                due.by_key.remove(key);
            }
        }
        if let Some(at_ms) = after_ms {
            txn.put(record::field_ending(self.id, at_ms, key, field), Vec::new());
            if at_ms < due.until_ms {
                due.by_key.entry(key.to_vec()).or_default().insert((at_ms, field.to_vec()));
            } else {
                due.next_ms = Some(due.next_ms.map_or(at_ms, |next_ms| next_ms.min(at_ms)));
            }
        }
    }

    /// Reads the index up to this time, unless that is done.
    fn read_field_index(&self, txn: &Txn<'_>, now_ms: u64) -> Result<(), StoreError> {
        let due = &mut *self.due_fields.borrow_mut();
        let Some(from_ms) = due.next_ms.filter(|next_ms| *next_ms <= now_ms) else { return Ok(()) };
        let (mut next, from) = (Ok(None), record::field_ending(self.id, from_ms, b"", b""));
        txn.scan(&record::field_index(self.id), &from, &mut |path, _| match record::field_ending_in(path) {
            Ok((at_ms, key, field)) if at_ms <= now_ms => {
                due.by_key.entry(key.to_vec()).or_default().insert((at_ms, field.to_vec()));
                ControlFlow::Continue(())
            }
            other => {
                next = other.map(|(at_ms, ..)| Some(at_ms));
                ControlFlow::Break(())
            }
        })?;
        (due.next_ms, due.until_ms) = (next?, now_ms + 1);
        Ok(())
    }

    /// Returns whether any field of the partition may have a TTL.
    pub(super) fn has_field_ttls(&self, txn: &Txn<'_>) -> Result<bool, StoreError> {
        self.read_field_index(txn, 0)?;
        Ok(self.due_fields.borrow().may_have(u64::MAX))
    }

    /// Returns the fields of a key that have a TTL which has passed, each with the time under which it is indexed.
    #[inline]
    pub(super) fn due_fields(&self, txn: &Txn<'_>, open: &OpenKey, now_ms: u64) -> Result<Due, StoreError> {
        if open.record.cells == 0 || !self.due_fields.borrow().may_have(now_ms) {
            return Ok(Due::new());
        }
        self.read_field_index(txn, now_ms)?;
        let due = self.due_fields.borrow();
        Ok(due.by_key.get(&open.key).into_iter().flatten().take_while(|(ms, _)| *ms <= now_ms).cloned().collect())
    }

    /// Returns the number of these due fields that are stored as present and have expired.
    pub(super) fn expired_fields(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        due: Due,
        now_ms: u64,
    ) -> Result<u64, StoreError> {
        due.into_iter().try_fold(0, |expired, (_, field)| {
            let (mut cell, _) = self.stored_cell(txn, open, &CellId::field(field))?.unwrap_or_default();
            let was_present = reading::is_present(&cell.live);
            hide_field(&mut cell, now_ms);
            Ok(expired + u64::from(was_present && !reading::is_present(&cell.live)))
        })
    }

    /// Returns the keys with fields that are due by then, each with its earliest time, the earliest first.
    pub(super) fn keys_with_due_fields(&self, txn: &Txn<'_>, until_ms: u64) -> Result<Due, StoreError> {
        self.read_field_index(txn, until_ms)?;
        let due = self.due_fields.borrow();
        let firsts = due.by_key.iter().filter_map(|(key, fields)| Some((fields.first()?.0, key)));
        let mut keys: Due = firsts.filter(|(ms, _)| *ms <= until_ms).map(|(ms, key)| (ms, key.clone())).collect();
        keys.sort_unstable();
        Ok(keys)
    }

    /// Drops the index entries of a key up to this time that its cells do not confirm, as after damage.
    pub(super) fn correct_field_index(&mut self, txn: &mut Txn<'_>, key: &[u8], ms: u64) -> Result<(), StoreError> {
        let listed = self.due_fields.borrow().by_key.get(key).into_iter().flatten().next().cloned();
        let Some((at_ms, field)) = listed.filter(|(at_ms, _)| *at_ms <= ms) else { return Ok(()) };
        let due_ms = self.load_cell(txn, &self.open(txn, key)?, CellId::field(field.clone()))?.deadline_ms;
        self.dirty |= due_ms != Some(at_ms);
        self.note_field_expiry(txn, (key, &field), Some(at_ms), due_ms);
        Ok(())
    }

    /// Removes the expired fields of a key, as an `HDEL` of them would.
    pub(super) fn expire_fields(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        due: Due,
        writing: &mut Writing,
    ) -> Result<(), StoreError> {
        let (now_ms, fields) = (writing.now_ms(), open.record.counts.of(CellKind::Field));
        for (_, field) in due {
            let cell = self.load_cell(txn, open, CellId::field(field))?;
            let mut seen = ttls_in(&cell.state.live, Some(now_ms));
            let ttls = Ttls::of_field(&cell.state.live);
            seen.extend(ttls.into_iter().flat_map(|ttls| ttls.expired_in(&cell.state.live, true, now_ms)));
            if !seen.is_empty() {
                self.put_over(txn, open, cell, (&Put::Expired, &[]), seen, writing);
            }
        }
        if open.record.counts.of(CellKind::Field) < fields {
            writing.notes.add(&open.key, Noted::Own(EXPIRED));
            if !open.record.is_present() {
                writing.notes.add(&open.key, Noted::Own("del"));
            }
        }
        Ok(())
    }

    /// `HEXPIRE` and `HPERSIST`: replaces the TTLs of a field with one for all that is seen of it.
    pub(super) fn set_field_ttl(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        ms: Option<u64>,
        writing: &mut Writing,
    ) {
        let values = cell.state.live.iter().filter(|(dot, entry)| number::value(dot, entry).is_some());
        let labels = values.map(|(dot, _)| Label::ValueTtl(*dot)).chain([Label::FieldTtl(ms)]);
        let content = Content::Reset { seen: labels.map(|label| label.to_mark(&self.mint())).collect() };
        let seen = ttls_in(&cell.state.live, None);
        self.change(txn, open, cell, Some(content), seen, writing);
    }

    /// Makes the TTLs of a field after an increment what the field showed before it. A new field has none.
    pub(super) fn keep_field_ttl(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        (id, before_ms): (CellId, Option<u64>),
        writing: &mut Writing,
    ) -> Result<(), StoreError> {
        let cell = self.load_cell(txn, open, id)?;
        if cell.state.field_deadline_ms(writing.now_ms()) != before_ms {
            self.set_field_ttl(txn, open, cell, before_ms, writing);
        }
        Ok(())
    }
}

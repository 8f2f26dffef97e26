//! Increments a plain counter, which is a string or a hash field with one tally of this node.

use crdt::{Decimal, Mark, Tally};

use crate::error::StoreError;
use crate::id::Dot;
use crate::model::place::{CellId, CellKind};
use crate::pack::plain::Payload;
use crate::partition::plain::count_of;
use crate::partition::plain::write::{Applied, PlainWrite, tally_of};

impl PlainWrite<'_, '_> {
    pub(super) fn increment(&mut self, id: &CellId, by: i64) -> Result<Option<Applied>, StoreError> {
        let head = &self.open.head;
        let is_string = id.kind == CellKind::Value && id.name.is_empty() && head.present.is_none();
        let number = if is_string && self.keeps_ttl() && head.cell_count == u64::from(head.has_ttl) {
            self.increment_string(by)
        } else if id.kind == CellKind::Field && self.is_collection(id.kind) {
            self.increment_field(&id.name, by)?
        } else {
            None
        };
        if number.is_none() {
            return Ok(None);
        }
        // In a cluster, a large removal must read the records of a key that may hold a counter.
        self.partition.checksums.cell_summary.add_counter(self.open.hash);
        Ok(Some(Applied { changed: 0, number }))
    }

    /// Adds to the key's own counter, and returns its new value.
    #[inline]
    fn increment_string(&mut self, by: i64) -> Option<i64> {
        let (tally, number) = self.next_tally(self.open.value, by)?;
        let old = self.open.value.map(|(dot, _)| dot);
        let new = self.replace(CellKind::Value, b"", old, Some(Payload::Tally(&tally)));
        self.save(old, new.as_ref());
        Some(number)
    }

    /// Adds to the counter in a hash field, and returns its new value.
    #[inline]
    fn increment_field(&mut self, name: &[u8], by: i64) -> Result<Option<i64>, StoreError> {
        let mut old_tally = None;
        let found = self.find_cell(CellKind::Field, name, |_, single| {
            old_tally = tally_of(single);
            true
        })?;
        let Some(old) = found else { return Ok(None) };
        let old_entry = old.dot.map(|dot| (dot, old_tally));
        let Some((tally, number)) = self.next_tally(old_entry, by) else { return Ok(None) };
        self.change_cell(CellKind::Field, name, &old, Some(Payload::Tally(&tally)));
        self.save(None, None);
        Ok(Some(number))
    }

    /// Returns the tally that adds to this node's own, or the first, and the new value of the counter.
    #[inline]
    fn next_tally(&self, old: Option<(Dot, Option<Tally>)>, by: i64) -> Option<(Tally, i64)> {
        let Some((dot, tally)) = old else {
            return Some((Tally { run: self.partition.mint().counter, total: by.into(), reset: Mark::default() }, by));
        };
        let tally = tally?;
        // A tally is the running total of one actor, so only that actor continues it.
        if dot.actor != self.partition.me || !self.partition.meta.clock.contains(&dot) {
            return None;
        }
        let total = Decimal::from(tally.total.whole().checked_add(by)?);
        let number = count_of(&dot, &tally)?.checked_add(by)?;
        Some((Tally { total, ..tally }, number))
    }
}

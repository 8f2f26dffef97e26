//! Applies the events of other nodes to plain keys.

use crdt::Hlc;

use crate::error::StoreError;
use crate::model::feed;
use crate::model::place::CellKind;
use crate::pack::delta::{DeltaReader, PlainChange};
use crate::pack::plain::{Payload, Single};
use crate::partition::plain::count_of;
use crate::partition::plain::write::PlainWrite;

/// Returns whether an entry makes its cell present, whatever else the cell has seen.
#[inline]
fn is_present(kind: CellKind, single: &Single<'_>) -> bool {
    match single.payload {
        Payload::Value(_) => true,
        Payload::Member => kind == CellKind::Member,
        Payload::Tally(tally) => {
            matches!(kind, CellKind::Value | CellKind::Field) && count_of(&single.dot, tally).is_some()
        }
        Payload::Labelled(..) => false,
    }
}

impl PlainWrite<'_, '_> {
    /// Applies the next events of a delta while they are plain and of this key, whose record it stores once. Returns whether it has applied any.
    #[inline]
    pub(in crate::partition) fn apply_run(
        &mut self,
        changes: &mut DeltaReader<'_>,
        latest: &mut Hlc,
    ) -> Result<bool, StoreError> {
        let first = changes.next;
        let mut apply = |change: &PlainChange<'_>| {
            *latest = change.entry.map_or(*latest, |single| single.at.max(*latest));
            Ok(change.key == self.key
                && !self.partition.meta.clock.contains(&change.dot)
                && self.apply_remote(change)?)
        };
        while changes.apply_plain(&mut apply)? {}
        if self.is_unsaved {
            self.save(None, None);
        }
        Ok(changes.next != first)
    }

    /// Applies a new event that replaces exactly what its cell holds here. Returns `false` for any other, which needs a
    /// merge.
    #[inline]
    fn apply_remote(&mut self, change: &PlainChange<'_>) -> Result<bool, StoreError> {
        let PlainChange { cell: cell @ (kind, _), dot, replaced, entry, .. } = *change;
        if !entry.is_none_or(|single| is_present(kind, single))
            || !replaced.map_or(entry.is_some(), |old| self.partition.meta.clock.contains(&old))
        {
            return Ok(false);
        }
        if kind == CellKind::Value {
            let head = &self.open.head;
            let is_string = head.present.is_none() && head.cell_count == u64::from(head.has_ttl);
            if !is_string || self.open.value.map(|(dot, _)| dot) != replaced {
                return Ok(false);
            }
            self.partition.add_to_clock(self.txn, dot, change.place());
            self.save(replaced, entry);
        } else if kind == CellKind::Note && feed::is_hidden(change.key) {
            return Ok(change.key != feed::RETRACTIONS && self.apply_feed_entry(change)?);
        } else {
            let old =
                if self.holds_cells_of(kind) { self.find_cell(cell, |_, old| is_present(kind, old))? } else { None };
            let Some(old) = old.filter(|old| old.dot == replaced) else { return Ok(false) };
            self.partition.add_to_clock(self.txn, dot, change.place());
            self.store_in_collection(cell, &old, entry);
            self.is_unsaved = true;
        }
        if let Some(Single { payload: Payload::Tally(_), .. }) = entry {
            self.partition.checksums.cell_summary.add_counter(self.open.hash);
        }
        Ok(true)
    }
}

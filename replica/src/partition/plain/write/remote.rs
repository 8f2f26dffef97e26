//! Applies the events of other nodes to plain keys.

use crdt::{Hlc, reading};

use crate::error::StoreError;
use crate::model::feed;
use crate::model::place::CellKind;
use crate::pack::delta::{DeltaReader, PlainChange};
use crate::pack::plain::{Payload, Single};
use crate::partition::plain::count_of;
use crate::partition::plain::write::PlainWrite;
use crate::wal::splice::MIN_SPLICED_BYTES;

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

    /// As [`PlainWrite::apply_remote`], for a TTL of the whole key.
    fn apply_remote_ttl(&mut self, change: &PlainChange<'_>) -> Result<bool, StoreError> {
        let Some(single @ Single { payload: Payload::Labelled(text, mark), .. }) = change.entry else {
            return Ok(false);
        };
        let Some(ms) = reading::parse_integer(text).and_then(|ms| u64::try_from(ms).ok()) else { return Ok(false) };
        let covers_key = self.open.ttl_label().is_some_and(|label| label.to_mark(&change.dot) == **mark);
        if !covers_key || self.open.record.bytes >= MIN_SPLICED_BYTES as i64 {
            return Ok(false);
        }
        if self.open.head.has_ttl {
            self.partition.load_ttl(self.txn, self.open, 0)?;
        }
        let replaces_cell = match (self.open.ttl, change.replaced) {
            (Some(old), Some(replaced)) => old.dot == replaced && self.partition.meta.clock.contains(&replaced),
            (None, None) => !self.open.head.has_ttl,
            _ => false,
        };
        if replaces_cell {
            self.partition.add_to_clock(self.txn, change.dot, change.place());
            self.store_ttl(Some((*single, ms)));
            self.save_with_same_value()?;
        }
        Ok(replaces_cell)
    }

    /// Applies a new event that replaces exactly what its cell holds here. Returns `false` for any other, which needs a
    /// merge.
    #[inline]
    fn apply_remote(&mut self, change: &PlainChange<'_>) -> Result<bool, StoreError> {
        let PlainChange { cell: (kind, name), dot, replaced, entry, .. } = *change;
        if kind == CellKind::Deadline {
            return self.apply_remote_ttl(change);
        }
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
        } else if kind == CellKind::Note && feed::is_hidden(change.key) && change.key != feed::HISTORY {
            return Ok(feed::is_feed(change.key) && self.apply_feed_entry(change)?);
        } else {
            let old = if self.holds_cells_of(kind) {
                self.find_cell(kind, name, |_, old| is_present(kind, old))?
            } else {
                None
            };
            let Some(old) = old.filter(|old| old.dot == replaced) else { return Ok(false) };
            self.partition.add_to_clock(self.txn, dot, change.place());
            self.store_in_collection(kind, name, &old, entry);
            self.is_unsaved = true;
        }
        if let Some(Single { payload: Payload::Tally(_), .. }) = entry {
            self.partition.checksums.cell_summary.add_counter(self.open.hash);
        }
        Ok(true)
    }
}

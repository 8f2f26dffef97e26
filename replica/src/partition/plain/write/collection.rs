//! Writes the cells of a plain collection.

use crate::error::StoreError;
use crate::id::Dot;
use crate::model::feed;
use crate::model::place::CellKind;
use crate::pack::plain::{self, Payload, Single};
use crate::partition::Partition;
use crate::partition::indexes::ranks::{EAGER_INDEX_SCORES, SortKey};
use crate::partition::plain::Stored;
use crate::partition::plain::write::{Applied, OldCell, PlainWrite};
use crate::partition::records::open::size_of;
use crate::store::{Hint, Txn};

/// Returns the position of a cell in its rank index, unless it is a score that is a sum.
#[inline]
fn sort_key(kind: CellKind, single: &Single<'_>) -> Option<SortKey> {
    match single.payload {
        Payload::Value(text) if kind == CellKind::Score => Some(SortKey::of_score(text)),
        _ => (kind != CellKind::Score).then_some(SortKey::BY_NAME),
    }
}

impl PlainWrite<'_, '_> {
    /// Puts or removes cells, up to the first that is not plain. Returns how many it has added or removed, and how many
    /// are left.
    #[inline]
    pub(super) fn change_cells<'c>(
        &mut self,
        kind: CellKind,
        cells: impl ExactSizeIterator<Item = (&'c [u8], Option<Payload<'c>>)>,
    ) -> Result<(u64, usize), StoreError> {
        let mut left = cells.len();
        // The general code builds the rank index when a sorted set reaches its size.
        let count = self.open.size().1;
        let builds_index = kind == CellKind::Score && (count + 1..=count + left as u64).contains(&EAGER_INDEX_SCORES);
        if !self.is_collection(kind) || builds_index {
            // Even a write of no cells is left to the general code, which checks the type.
            return Ok((0, left.max(1)));
        }

        let mut changed = 0;
        let mut is_edited = false;
        for (name, new) in cells {
            // The general code removes the TTL with the last cell.
            if new.is_none() && self.open.ttl.is_some() && self.open.size().1 == 1 {
                break;
            }
            let mut is_repeated = false;
            let found = self.find_cell(kind, name, |partition, old| {
                is_repeated = matches!(kind, CellKind::Member | CellKind::Score)
                    && new == Some(old.payload)
                    && partition.is_unobserved(&old.dot);
                Self::can_replace(partition, &old.dot, matches!(old.payload, Payload::Tally(_)))
            });
            let Some(old) = found? else { break };
            left -= 1;
            if is_repeated && let Some(same) = old.dot {
                // Nobody has observed the equal event, so it can stand for this one too.
                self.pending.repeat(self.partition.id, same);
            } else if old.dot.is_some() || new.is_some() {
                changed += u64::from(old.dot.is_some() != new.is_some());
                self.change_cell(kind, name, &old, new);
                is_edited = true;
            }
        }
        if is_edited {
            self.save(None, None);
        }
        Ok((changed, left))
    }

    /// Adds a cell that cannot exist yet.
    #[inline]
    pub(in crate::partition) fn put_new(&mut self, kind: CellKind, name: &[u8], value: &[u8]) -> Option<()> {
        if !matches!(kind, CellKind::Item | CellKind::Entry) || !self.is_collection(kind) {
            return None;
        }
        self.open.cell_path(kind, name);
        let mut old = OldCell { sort_key: SortKey::Unranked, ..OldCell::default() };
        // A queue that is mostly empty needs no block: that of one cell is larger than its record.
        if self.open.head.cell_count == 0 {
            old.record.hint = Hint::OWN_RECORD;
        }
        self.change_cell(kind, name, &old, Some(Payload::Value(value)));
        self.save(None, None);
        self.count(Applied::changed(1));
        Some(())
    }

    /// Adds cells of which none is present, unless the key has any other record that one of them might be.
    pub(in crate::partition) fn put_all_new<'c>(
        &mut self,
        kind: CellKind,
        cells: &mut impl Iterator<Item = (&'c [u8], &'c [u8])>,
    ) -> Option<()> {
        let has_only_present = self.open.head.cell_count == self.open.size().1 + u64::from(self.open.head.has_ttl);
        if !has_only_present || !self.is_collection(kind) {
            return None;
        }
        let first = self.partition.mint();
        let was_direct = self.pending.is_direct;
        let mut old = OldCell { sort_key: SortKey::Unranked, ..OldCell::default() };
        for (name, value) in cells {
            let count = self.open.size().1;
            old.record.hint = Txn::hint_among(self.open.cell_path(kind, name), count);
            let payload = if kind == CellKind::Member { Payload::Member } else { Payload::Value(value) };
            self.change_cell(kind, name, &old, Some(payload));
            // No replica is sent these events, so the first stands for all.
            self.pending.is_direct |= self.partition.is_alone();
        }
        self.pending.is_direct = was_direct;
        let last = Dot { counter: self.partition.minted(), ..first };
        if self.pending.outcome.own.context.insert_stretch(&first, &last) {
            self.save(None, None);
            self.count(Applied::changed(last.counter + 1 - first.counter));
        }
        Some(())
    }

    /// Returns whether the key is absent or a collection of this kind, whose cells can be changed.
    #[inline]
    pub(super) fn is_collection(&mut self, kind: CellKind) -> bool {
        !self.needs_entry && self.holds_cells_of(kind) && self.keeps_ttl()
    }

    #[inline]
    pub(super) fn assume_no_cells_if_absent(&mut self) {
        if self.open.record.bytes == 0 {
            let path_len = self.open.path_len;
            self.txn.assume_empty(&self.open.cell_path(CellKind::Note, b"")[..path_len]);
        }
    }

    /// Returns whether the key is absent or a collection of this kind. Notes belong to a stream, or to the history.
    #[inline]
    pub(super) fn holds_cells_of(&mut self, kind: CellKind) -> bool {
        if kind == CellKind::Note {
            return self.open.kind() == Some(CellKind::Entry) || self.key == feed::HISTORY;
        }
        self.assume_no_cells_if_absent();
        match self.open.kind() {
            Some(own) => own == kind && kind != CellKind::Value,
            None => CellKind::COLLECTIONS.contains(&kind),
        }
    }

    /// Looks a cell up, and leaves its path in the buffer. Returns `None` unless it is absent, or plain and accepted.
    #[inline]
    pub(super) fn find_cell(
        &mut self,
        kind: CellKind,
        name: &[u8],
        accept: impl FnOnce(&Partition, &Single<'_>) -> bool,
    ) -> Result<Option<OldCell>, StoreError> {
        let partition = &*self.partition;
        let is_indexed = partition.caches.rank_indexes.borrow().has(self.key, kind);
        let count = self.open.size().1;
        let path = self.open.cell_path(kind, name);
        let (old, hint) = self.txn.find_among(path, count, |record| {
            let Some(record) = record else { return Some((None, 0, 0, SortKey::Unranked)) };
            plain::read_cell(record, &partition.actors, |single| {
                let sort_key = if is_indexed { sort_key(kind, single)? } else { SortKey::Unknown };
                let is_accepted = !matches!(single.payload, Payload::Labelled(..)) && accept(partition, single);
                if !is_accepted {
                    return None;
                }
                let fingerprint = partition.fingerprint_in(kind, single);
                Some((Some(single.dot), fingerprint, size_of(path, record), sort_key))
            })?
        })?;
        let Some((dot, fingerprint, bytes, sort_key)) = old else { return Ok(None) };
        Ok(Some(OldCell { dot, fingerprint, record: Stored { hint, bytes }, sort_key }))
    }

    /// Replaces a cell of a collection, whose path is in the buffer.
    pub(super) fn change_cell(&mut self, kind: CellKind, name: &[u8], old: &OldCell, new: Option<Payload<'_>>) {
        // A tally continues its predecessor, so it removes nothing.
        if let Some(dot) = &old.dot
            && !matches!(new, Some(Payload::Tally(_)))
        {
            self.record_removed(kind, name, dot, old.fingerprint);
        }
        let single = self.replace(kind, name, old.dot, new);
        self.store_in_collection(kind, name, old, single.as_ref());
    }

    /// Stores a cell of a collection, whose path is in the buffer, or removes it.
    #[inline]
    pub(super) fn store_in_collection(&mut self, kind: CellKind, name: &[u8], old: &OldCell, new: Option<&Single<'_>>) {
        let indexes = self.partition.caches.rank_indexes.get_mut();
        if indexes.may_have(self.key) {
            let sort_key = new.and_then(|single| sort_key(kind, single)).unwrap_or(SortKey::Unranked);
            indexes.update(self.key, kind, name, old.sort_key, sort_key);
        }
        self.store_cell(kind, name, old, new);
        if kind == CellKind::Note {
            return;
        }
        let count = (self.open.size().1 + u64::from(new.is_some())).saturating_sub(old.dot.is_some().into());
        self.open.head.present = (count > 0).then_some((kind, count));
    }
}

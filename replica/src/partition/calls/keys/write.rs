//! The writes of a call that take the general code. Each is added to the call only if it succeeds.

use crdt::rules::Label;

use crate::error::StoreError;
use crate::history::Intent;
use crate::id::{Actor, Dot};
use crate::model::namespace::Namespace;
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, Failure, Observed, Write, Written};
use crate::partition::Partition;
use crate::partition::calls::keys::{Access, Keys};
use crate::partition::records::open::OpenKey;
use crate::partition::write::execute::Replaces;
use crate::partition::write::increment::Amount;
use crate::partition::write::pending::{Labelled, PendingWrite, Put};
use crate::partition::write::target::Target;
use crate::record::value_bytes;
use crate::store::Txn;

impl Keys<'_, '_> {
    /// Changes a key.
    ///
    /// # Errors
    /// [`Failure`], among them that the key is of another type; then nothing is changed by this write.
    pub fn write(&mut self, key: &[u8], write: &Write) -> Result<Written, Failure> {
        let mut own = self.begin_write()?;
        let key = self.locate(key)?;
        self.partitions.current_mut().write_key(self.txn, &key, write, &mut own)?;
        let written = own.outcome.clone();
        self.end_write(own).map(|()| written)
    }

    /// Removes the partition's keys of a namespace, or with `None` of all.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn clear(&mut self, namespace: Option<Namespace>) -> Result<Written, Failure> {
        let mut own = self.begin_write()?;
        self.partitions.current_mut().clear(self.txn, namespace, &mut own)?;
        let written = own.outcome.clone();
        self.end_write(own).map(|()| written)
    }

    /// Replaces a cell with these values as siblings, of which the last is the winner; a member takes no values. The
    /// key may show another type: this recreates the conflicts that a backup has recorded.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn put_siblings(&mut self, key: &[u8], cell: &CellId, values: &[ByteString]) -> Result<(), Failure> {
        let mut own = self.begin_write()?;
        let key = self.locate(key)?;
        self.partitions.current_mut().put_siblings(self.txn, &key, cell, values, &mut own)?;
        self.end_write(own)
    }

    /// Replaces the winner of a string, and its equals, with a value that was computed from it. Other siblings stay.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn edit(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        self.change(key, Target::Cell(&CellId::value()), |partition, txn, open, own| {
            partition.edit(txn, open, value, Replaces::Winner, own)
        })
    }

    /// Replaces all siblings of a string with a value that was computed from them. It keeps their longest TTL.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn join(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        self.change(key, Target::Cell(&CellId::value()), |partition, txn, open, own| {
            if open.intent == Intent::Write {
                open.intent = Intent::Resolve;
            }
            partition.edit(txn, open, value, Replaces::AllSiblings, own)
        })
    }

    /// Replaces a cell with a value that merges as its label says: [`Label::Greatest`] or [`Label::Least`].
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn put_labelled(
        &mut self,
        key: &[u8],
        cell: &CellId,
        value: &[u8],
        label: Label<Actor>,
    ) -> Result<(), Failure> {
        self.change(key, Target::Cell(cell), |partition, txn, open, own| {
            let cell = partition.load_cell(txn, open, cell.clone())?;
            let seen = cell.state.live.dots().copied().collect();
            let new = Labelled { put: &Put::Value(value), labels: &[label] };
            partition.put_labelled(txn, open, cell, new, seen, own);
            Ok(())
        })
    }

    /// Adds a finite number that does not fit a [`Decimal`](crdt::Decimal), given as text, to the number in a cell.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn add_inexact(&mut self, key: &[u8], cell: &CellId, by: &[u8]) -> Result<(), Failure> {
        self.change(key, Target::Cell(cell), |partition, txn, open, own| {
            open.restore_value();
            partition.add(txn, open, partition.load_cell(txn, open, cell.clone())?, Amount::Text(by), own)
        })
    }

    /// Makes the values of a string that have these dots expire at a time; with no dots, the rest of the key. Other TTLs of
    /// the key stay.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn expire_only(&mut self, key: &[u8], values: &[Dot], at_ms: u64) -> Result<(), Failure> {
        self.change(key, Target::AnyType(&CellId::deadline()), |partition, txn, open, own| {
            partition.set_ttl_of(txn, open, values, at_ms, own)
        })
    }

    /// Makes what is seen of a hash field expire at a time, or with `None` never.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn expire_field(&mut self, key: &[u8], field: &[u8], at_ms: Option<u64>) -> Result<(), Failure> {
        let id = CellId::field(field);
        self.change(key, Target::AnyType(&id), |partition, txn, open, own| {
            let cell = partition.load_cell(txn, open, id.clone())?;
            if cell.was_present {
                partition.set_field_ttl(txn, open, cell, at_ms, own);
            }
            Ok(())
        })
    }

    /// Removes the expired fields of a key that are still stored, which puts them into its history.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn remove_expired_fields(&mut self, key: &[u8]) -> Result<(), Failure> {
        let stored = self.locate(key)?;
        for field in self.partitions.current().due_fields(self.txn, &stored, self.now_ms())? {
            // Any change of a field removes its expired entries first.
            self.change(key, Target::AnyType(&CellId::field(field)), |_, _, _, _| Ok(()))?;
        }
        Ok(())
    }

    /// Writes what a key shows again under new dots, so that it survives a concurrent removal. Values keep their times,
    /// so a concurrent overwrite still shows, and the increments of other actors become part of a counter's value. O(cells).
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn rewrite(&mut self, key: &[u8]) -> Result<(), Failure> {
        self.change(key, Target::AnyType(&CellId::deadline()), |partition, txn, open, own| {
            open.stop_history();
            txn.check_budget(open.record.cell_count)?;
            let ids = partition.cell_ids(txn, open)?.into_iter().filter(|id| id.kind != CellKind::Deadline);
            ids.into_iter().try_for_each(|id| partition.rewrite_cell(txn, open, id, own))
        })
    }

    /// As [`Keys::rewrite`], for one hash field.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn rewrite_field(&mut self, key: &[u8], field: &[u8]) -> Result<(), Failure> {
        let id = CellId::field(field);
        self.change(key, Target::AnyType(&id), |partition, txn, open, own| {
            open.stop_history();
            partition.rewrite_cell(txn, open, id.clone(), own)
        })
    }

    pub(super) fn change(
        &mut self,
        key: &[u8],
        target: Target<'_>,
        change: impl FnOnce(&mut Partition, &mut Txn<'_>, &mut OpenKey, &mut PendingWrite) -> Result<(), StoreError>,
    ) -> Result<(), Failure> {
        let mut own = self.begin_write()?;
        let key = self.locate(key)?;
        self.partitions
            .current_mut()
            .change_key(self.txn, &key, target, &mut own, |it, txn, open, own| Ok(change(it, txn, open, own)?))?;
        self.end_write(own)
    }

    pub(super) fn begin_write(&mut self) -> Result<PendingWrite, Failure> {
        self.open_key.get_mut().close();
        if self.access == Access::ReadOnly { Err(Failure::LooksOnly) } else { Ok(self.pending_write.nested()) }
    }

    /// Adds a write to the call, and checks the memory that the call's writes take.
    pub(super) fn end_write(&mut self, mut own: PendingWrite) -> Result<(), Failure> {
        let is_alone = self.partitions.current().is_alone();
        let last_event = own.changes.last().map(|change| (self.partition(), change.dot));
        self.pending_write.last_event = last_event.or(self.pending_write.last_event).or(own.last_event);
        if self.pending_write.is_direct {
            self.pending_write.push_unlisted(&own.changes);
            self.pending_write.outcome.changed += own.outcome.changed;
            self.pending_write.notes.append(own.notes);
            return Ok(self.check_direct_bytes()?);
        }
        for change in &mut own.changes {
            // No replica is sent these events, so a value that is rewritten many times is held only once.
            change.entry.take_if(|_| is_alone);
            self.delta_bytes += change.entry.as_ref().map_or(0, |entry| change.place.name_bytes() + value_bytes(entry));
        }
        // Dots of different partitions cannot be told apart.
        let partition = self.partition();
        if !own.changes.is_empty() && *self.first_written_partition.get_or_insert(partition) != partition {
            own.outcome.own = Observed::default();
        }
        self.pending_write.add(own);
        Ok(self.memory_meter.check(self.delta_bytes.max(self.txn.put_bytes()))?)
    }

    /// Checks the memory that the writes of a direct call take.
    #[inline]
    pub(super) fn check_direct_bytes(&self) -> Result<(), StoreError> {
        let delta_bytes = self.pending_write.delta.as_ref().map_or(0, |delta| delta.changes.len());
        self.memory_meter.check(delta_bytes.max(self.txn.put_bytes()))
    }

    /// Returns about how many bytes the call's writes so far take, on disk and in their delta.
    #[inline]
    #[must_use]
    pub fn written_bytes(&self) -> usize {
        let packed_bytes = self.pending_write.delta.as_ref().map_or(0, |delta| delta.changes.len());
        packed_bytes.max(self.delta_bytes).max(self.txn.put_bytes())
    }
}

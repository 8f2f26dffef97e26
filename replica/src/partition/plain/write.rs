//! Writes to plain keys.

mod collection;
mod counter;
mod feed;
mod history;
mod patch;
mod remote;
mod ttl;

use std::borrow::Cow;

use crdt::Tally;
use crdt::rules::Label;

use crate::error::StoreError;
use crate::id::Dot;
use crate::message::Change;
use crate::model::place::{CellKind, Place, PlaceRef, dot_digest};
use crate::operation::{Failure, Write, Written};
use crate::pack::delta::PlainChange;
use crate::pack::key::only_value;
use crate::pack::plain::{self, Payload, Single};
use crate::partition::Partition;
use crate::partition::indexes::ranks::SortKey;
use crate::partition::plain::{PlainKey, Stored};
use crate::partition::records::cells::KeyChange;
use crate::partition::records::large_value::LargeValue;
use crate::partition::records::open::{Growth, count_if_large, size_of};
use crate::partition::slot_moves::removed_entries::Identity;
use crate::partition::write::pending::PendingWrite;
use crate::store::Txn;

/// The result of a write, without its events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// See [`Written::changed`].
    pub changed: u64,
    /// See [`Written::number`].
    pub number: Option<i64>,
}

impl Applied {
    const fn changed(changed: u64) -> Self {
        Self { changed, number: None }
    }
}

impl From<&Written> for Applied {
    fn from(written: &Written) -> Self {
        Self { changed: written.changed, number: written.number }
    }
}

/// A write to the open key. Each of its functions that returns `None` has changed nothing.
pub(in crate::partition) struct PlainWrite<'w, 's> {
    partition: &'w mut Partition,
    txn: &'w mut Txn<'s>,
    open: &'w mut PlainKey,
    key: &'w [u8],
    pending: &'w mut PendingWrite,
    before: OldKey,
    /// The growth of its cells' records.
    grown_bytes: i64,
    large_cells_delta: i64,
    /// Whether it has stored cells since the key's record.
    is_unsaved: bool,
    /// Whether the history keeps every write of the key. Only [`PlainWrite::write`] makes such an entry.
    needs_entry: bool,
}

/// A key as its record was last stored.
#[derive(Clone, Copy)]
struct OldKey {
    is_present: bool,
    /// The digest of its cells, without its string.
    digest: u64,
    cell_count: u64,
}

impl OldKey {
    #[inline]
    fn of(open: &PlainKey) -> Self {
        Self { is_present: open.kind().is_some(), digest: open.head.digest, cell_count: open.head.cell_count }
    }
}

/// A cell of a collection before a write.
#[derive(Clone, Copy, Default)]
struct OldCell {
    dot: Option<Dot>,
    fingerprint: u64,
    record: Stored,
    sort_key: SortKey,
}

impl<'w, 's> PlainWrite<'w, 's> {
    /// Opens a key for a write, if both are plain.
    #[inline]
    pub(in crate::partition) fn open(
        partition: &'w mut Partition,
        txn: &'w mut Txn<'s>,
        open: &'w mut PlainKey,
        key: &'w [u8],
        pending: &'w mut PendingWrite,
    ) -> Result<Option<Self>, StoreError> {
        // Only the general code keeps the versions of watched keys.
        if !pending.is_plain() || partition.caches.watches.has(key) {
            return Ok(None);
        }
        // It alone looks at contexts other than the clock, too.
        if partition.waiting.floor.is_some() || !partition.meta.residual.is_empty() {
            return Ok(None);
        }
        if !partition.open_plain(txn, open, key, pending.now_ms())? {
            return Ok(None);
        }
        let before = OldKey::of(open);
        let needs_entry = partition.keeps_write(key, pending.env.intent);
        Ok(Some(Self {
            partition,
            txn,
            open,
            key,
            pending,
            before,
            grown_bytes: 0,
            large_cells_delta: 0,
            is_unsaved: false,
            needs_entry,
        }))
    }

    /// Executes as much of a write as is plain. Returns the result of that, and the rest.
    #[inline]
    pub(in crate::partition) fn write<'r>(
        &mut self,
        write: &'r Write,
    ) -> Result<(Applied, Option<Cow<'r, Write>>), Failure> {
        if self.needs_entry {
            return self.write_with_entry(write);
        }
        let whole = |applied: Option<Applied>| match applied {
            Some(applied) => (applied, None),
            None => (Applied::default(), Some(Cow::Borrowed(write))),
        };
        let (changed, left) = match write {
            Write::Set(value) => return Ok(whole(self.set_string(value, None))),
            Write::RemoveKey => return Ok(whole(self.remove_string())),
            Write::Increment(id, by) => return Ok(whole(self.increment(id, *by)?)),
            Write::Put(CellKind::Deadline, cells) => return Ok(whole(self.put_ttl(cells)?)),
            Write::Put(CellKind::Member, _) => return Ok(whole(None)),
            Write::Put(kind, cells) => {
                let cells = cells.iter().map(|(name, value)| (&name.0[..], Some(Payload::Value(&value.0))));
                self.change_cells(*kind, cells)?
            }
            Write::Add(names) => {
                let cells = names.iter().map(|name| (&name.0[..], Some(Payload::Member)));
                self.change_cells(CellKind::Member, cells)?
            }
            Write::Remove(kind, names) => {
                let cells = names.iter().map(|name| (&name.0[..], None));
                self.change_cells(*kind, cells)?
            }
            _ => return Ok(whole(None)),
        };
        let rest = if left == 0 { None } else { Some(last_cells(write, left)) };
        Ok((Applied::changed(changed), rest))
    }

    /// Adds a result to the outcome of the call.
    #[inline]
    pub(in crate::partition) fn count(&mut self, applied: Applied) {
        self.pending.outcome.changed += applied.changed;
    }

    /// Returns whether a write can replace this dot without leaving a residual or a counter's reset.
    #[inline]
    fn can_replace(partition: &Partition, dot: &Dot, is_tally: bool) -> bool {
        partition.meta.clock.contains(dot) && (!is_tally || partition.is_alone())
    }

    /// Returns whether the key's TTL, if any, covers a write to a counter or collection as it is.
    #[inline]
    fn keeps_ttl(&self) -> bool {
        match self.open.ttl {
            Some(ttl) => self.partition.is_alone() && ttl.ms > self.pending.env.timestamp.millis(),
            // A TTL cell with several entries is not loaded.
            None => !self.open.head.has_ttl,
        }
    }

    #[inline]
    fn record_removed(&mut self, kind: CellKind, name: &[u8], dot: &Dot, fingerprint: u64) {
        self.partition.record_removed(self.key, kind, name, dot, Identity { id: fingerprint, ..Identity::default() });
    }

    /// Records that the next event removes the key's string and its TTL.
    #[inline]
    fn record_removed_string(&mut self) {
        if let Some((dot, _)) = self.open.value {
            self.record_removed(CellKind::Value, b"", &dot, self.open.fingerprint);
        }
        self.record_removed_ttl();
    }

    #[inline]
    fn record_removed_ttl(&mut self) {
        if let Some(ttl) = self.open.ttl {
            self.partition.record_removed(
                self.key,
                CellKind::Deadline,
                b"",
                &ttl.dot,
                Identity::of_ttl(ttl.fingerprint, ttl.ms),
            );
        }
    }

    /// Adds one of this node's events to the clock.
    #[inline]
    fn add_event(&mut self, dot: Dot, place: PlaceRef<'_>) {
        self.pending.last_event = Some((self.partition.id, dot));
        self.partition.add_to_clock(self.txn, dot, place);
    }

    /// Adds the event that replaces a cell's dot, and returns the new entry.
    #[inline]
    fn replace<'p>(
        &mut self,
        kind: CellKind,
        name: &[u8],
        replaced: Option<Dot>,
        new: Option<Payload<'p>>,
    ) -> Option<Single<'p>> {
        let dot = self.partition.mint();
        let at = self.pending.env.timestamp;
        let single = new.map(|payload| Single { dot, at, payload });
        let change = PlainChange { key: self.key, cell: (kind, name), dot, replaced, entry: single.as_ref() };
        self.pending.push_plain(&change);
        self.add_event(dot, change.place());
        single
    }

    /// Stores a cell whose path is in the buffer, or removes it.
    #[inline]
    fn store_cell(&mut self, kind: CellKind, name: &[u8], old: &OldCell, new: Option<&Single<'_>>) -> Stored {
        let PlainKey { buffer, head, .. } = self.open;
        let cells_before = head.cell_count.saturating_sub(head.has_ttl.into());
        head.digest ^= dot_digest((kind, name), [old.dot.as_ref(), new.map(|single| &single.dot)]);
        head.cell_count = (head.cell_count + u64::from(new.is_some())).saturating_sub(old.dot.is_some().into());
        let path_len = buffer.len();
        if let Some(single) = new {
            plain::write_cell(buffer, single, &mut self.partition.actors);
        }
        let (path, record) = buffer.split_at(path_len);
        let stored = if new.is_some() { Some(record) } else { None };
        // The cells of an earlier release have other actors. So they are packed, and one that is rewritten often is tried once.
        if new.is_some_and(|new| old.dot.is_none_or(|old| old.actor != new.dot.actor)) {
            self.txn.pack(path, record, old.record.hint, cells_before);
        }
        self.txn.edit_at(path, stored, old.record.hint);
        let bytes = if new.is_some() { size_of(path, record) } else { 0 };
        self.grown_bytes += bytes - old.record.bytes;
        self.large_cells_delta += count_if_large(bytes) - count_if_large(old.record.bytes);
        Stored { bytes, ..old.record }
    }

    /// Stores the key's record with this value, which replaces that of the dot `old_value`.
    #[inline]
    fn save(&mut self, old_value: Option<Dot>, value: Option<&Single<'_>>) {
        self.save_around(None, old_value, value);
    }

    /// As [`PlainWrite::save`]. With a large value, `value` is its stub.
    fn save_around(&mut self, large: Option<LargeValue>, old_value: Option<Dot>, value: Option<&Single<'_>>) {
        let Self { partition, txn, open, key, before, .. } = self;
        // The buffer may hold the path of a cell, which has another first byte and goes on after the key's.
        open.buffer.truncate(open.path_len);
        open.buffer[0] = b'K';
        let is_kept = value.is_some() || open.head.cell_count > 0;
        if is_kept {
            plain::write_key(&mut open.buffer, &open.head, value, &mut partition.actors);
        }
        // The key stays open for the rest of the call, so it has to match its new record.
        open.value = value.map(|single| (single.dot, tally_of(single)));
        open.fingerprint = match value {
            Some(single) => partition.fingerprint_of(single),
            None => 0,
        };

        let (path, record) = open.buffer.split_at(open.path_len);
        let mut record_len = record.len();
        let mut splices = None;
        if let Some(large) = large {
            let stub = only_value(record, &partition.actors).expect("the record has the stub");
            let (edits, spliced_len) = large.into_splices(record, &stub);
            splices = Some(edits);
            record_len = spliced_len;
        }
        let bytes = if is_kept { (path.len() + record_len) as i64 } else { 0 };

        let old_digest = before.digest ^ dot_digest((CellKind::Value, b""), [old_value.as_ref(), None]);
        let new_dot = value.map(|single| &single.dot);
        let new_digest = open.head.digest ^ dot_digest((CellKind::Value, b""), [new_dot, None]);
        let growth = Growth::new(
            path,
            self.grown_bytes + bytes - open.record.bytes,
            self.large_cells_delta,
            before.cell_count,
            open.head.cell_count,
        );
        let change = KeyChange {
            key: (key, open.hash),
            path,
            has_ttl: open.head.has_ttl,
            may_conflict: matches!(open.head.present, Some((CellKind::Document, _))),
            is_present: (before.is_present, open.kind().is_some()),
            digests: (old_digest, new_digest),
            growth,
        };
        partition.count_change(txn, &change);

        if let Some(splices) = splices {
            txn.splice(path, &splices);
        } else if is_kept && !matches!(open.value, Some((_, None))) {
            // The record of a counter or a collection is small, and the transaction may well change it again.
            txn.put_key_record(path, record, open.record.hint);
        } else {
            let stored = if is_kept { Some(record) } else { None };
            txn.edit_at(path, stored, open.record.hint);
        }

        open.record.bytes = bytes;
        self.before = OldKey::of(open);
        self.grown_bytes = 0;
        self.large_cells_delta = 0;
        self.is_unsaved = false;
    }

    /// Returns whether the key is absent, or a string that can be replaced with its TTL.
    #[inline]
    fn is_replaceable(&self) -> bool {
        let PlainKey { head, value, ttl, .. } = &*self.open;
        if head.cell_count != u64::from(head.has_ttl) {
            return false;
        }
        if let Some((dot, tally)) = value
            && !Self::can_replace(self.partition, dot, tally.is_some())
        {
            return false;
        }
        match ttl {
            Some(ttl) => Self::can_replace(self.partition, &ttl.dot, false),
            None => !head.has_ttl,
        }
    }

    /// Adds the event that removes a whole key.
    fn remove_all(&mut self) {
        let key = self.key;
        let dot = self.partition.mint();
        // The clock is copied only if anyone reads the event.
        let change =
            || Change { place: Place::Key(key.to_vec()), dot, entry: None, seen: self.partition.clock().clone() };
        self.pending.push_lazily(change);
        self.add_event(dot, PlaceRef::Key(key));
    }

    /// Replaces the key with a string, and gives that a TTL.
    #[inline]
    pub(in crate::partition) fn set(&mut self, value: &[u8], expiry_ms: Option<u64>) -> Option<Applied> {
        if self.needs_entry { None } else { self.set_string(value, expiry_ms) }
    }

    #[inline]
    fn set_string(&mut self, value: &[u8], expiry_ms: Option<u64>) -> Option<Applied> {
        if !self.is_replaceable() {
            return None;
        }
        if let Some(ms) = expiry_ms {
            let env = &self.pending.env;
            let is_plain_ttl = env.allows_per_value_ttls && ms > env.wall_ms && i64::try_from(ms).is_ok();
            if !is_plain_ttl {
                return None;
            }
        }

        let old = self.open.value.map(|(dot, _)| dot);
        let had_ttl = self.open.ttl.is_some();
        self.record_removed_string();
        let mut replaced = old;
        if had_ttl {
            // SET drops the old TTL. One event removes it with the string, which leaves no dot to replace.
            self.remove_all();
            replaced = None;
        }
        let new = self.replace(CellKind::Value, b"", replaced, Some(Payload::Value(value)));
        if had_ttl || expiry_ms.is_some() {
            // A new TTL names the value's dot, so that it does not expire a concurrent sibling.
            let label = new.map(|single| Label::ValueTtl(single.dot));
            self.replace_ttl(None, label.as_ref().zip(expiry_ms));
        }
        self.save(old, new.as_ref());
        Some(Applied::changed(1 + u64::from(expiry_ms.is_some())))
    }

    fn remove_string(&mut self) -> Option<Applied> {
        if !self.is_replaceable() {
            return None;
        }
        let Some((old, _)) = self.open.value else { return Some(Applied::default()) };
        self.record_removed_string();
        if self.open.ttl.is_some() {
            self.remove_all();
            self.replace_ttl(None, None);
        } else {
            self.replace(CellKind::Value, b"", Some(old), None);
        }
        self.save(Some(old), None);
        Some(Applied::changed(1))
    }
}

/// Returns the part of a write that concerns its last `count` cells.
#[inline]
fn last_cells(write: &Write, count: usize) -> Cow<'_, Write> {
    let part = match write {
        Write::Put(kind, cells) if count < cells.len() => Write::Put(*kind, cells[cells.len() - count..].to_vec()),
        Write::Add(names) if count < names.len() => Write::Add(names[names.len() - count..].to_vec()),
        Write::Remove(kind, names) if count < names.len() => {
            Write::Remove(*kind, names[names.len() - count..].to_vec())
        }
        _ => return Cow::Borrowed(write),
    };
    Cow::Owned(part)
}

#[inline]
fn tally_of(single: &Single<'_>) -> Option<Tally> {
    match single.payload {
        Payload::Tally(tally) => Some(*tally),
        _ => None,
    }
}

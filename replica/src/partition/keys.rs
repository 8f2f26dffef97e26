//! The interface through which a procedure reads and writes the keys of a partition.

mod bulk;
pub(super) mod feed;
pub(super) mod frozen;
mod moving;
mod plain;
mod strings;

use std::borrow::Cow;
use std::cell::RefCell;
use std::ops::{Bound, ControlFlow, Range};

use crdt::rules::Label;
use crdt::{Hlc, reading};

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Actor, Dot, PartitionId};
use crate::model::namespace::Namespace;
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, CELL_BYTES, Failure, Found, KeyCount, Observed, Read, Write, Written};
use crate::partition::Partition;
use crate::partition::eviction::{Evictable, EvictionCandidate};
use crate::partition::expiry::{Ttls, hide_expired};
use crate::partition::increment::Amount;
use crate::partition::inspect::Page;
use crate::partition::meter::MemoryMeter;
use crate::partition::noted::{Noted, WriteNote};
use crate::partition::open::OpenKey;
use crate::partition::pending::{PendingWrite, Put};
use crate::partition::plain::PlainKey;
use crate::partition::rank_index::{IndexBuilder, RankIndex, RankIndexes, SortKey};
use crate::partition::reach::CallScope;
use crate::partition::target::Target;
use crate::partition::walk::{Start, VisitCell};
use crate::record::{KeyHash, value_bytes};
use crate::store::Txn;

/// The keys of one partition during one [call](crate::Procedures::call). Reads see the call's own writes.
///
/// A [cross-partition call](crate::CrossCall) has the keys of all partitions. Methods that take no key then refer to the
/// partition of the key that was used last.
///
/// What a call reads and writes is charged against [`Settings::request_bytes`](crate::Settings::request_bytes). Over
/// that limit its reads and writes fail, and the call ends with [`Failure::TooMuch`] whatever the procedure returns.
pub struct Keys<'a, 's> {
    /// The partition, or partitions, that the procedure can use.
    partitions: CallScope<'a, 's>,
    /// The namespace of the keys that the procedure names. With `None` it gives their stored names.
    namespace: Option<Namespace>,
    /// The first partition that the procedure wrote to.
    first_written_partition: Option<PartitionId>,
    txn: &'a mut Txn<'s>,
    pending_write: &'a mut PendingWrite,
    /// Whether the procedure may write, or only read.
    access: Access,
    memory_meter: MemoryMeter,
    /// The size of the keys and values written so far that are kept for sending to other replicas.
    delta_bytes: usize,
    open_key: RefCell<PlainKey>,
}

/// The access that a call has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    ReadWrite,
    ReadOnly,
}

impl<'a, 's> Keys<'a, 's> {
    #[inline]
    pub(super) fn new(partition: &'a mut Partition, txn: &'a mut Txn<'s>, pending: &'a mut PendingWrite) -> Self {
        Self::within(CallScope::One(partition), txn, pending)
    }

    #[inline]
    pub(super) fn within(partitions: CallScope<'a, 's>, txn: &'a mut Txn<'s>, pending: &'a mut PendingWrite) -> Self {
        let meter = MemoryMeter::new(partitions.current().limits.request_bytes);
        Self {
            partitions,
            namespace: None,
            first_written_partition: None,
            txn,
            pending_write: pending,
            access: Access::ReadWrite,
            memory_meter: meter,
            delta_bytes: 0,
            open_key: RefCell::default(),
        }
    }

    /// Returns the stored name of a key, and makes its partition the current one.
    #[inline]
    fn locate<'k>(&self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, StoreError> {
        let stored = self.namespace.map_or(key.into(), |namespace| namespace.stored(key));
        if self.has_all_partitions()
            && !self.open_key.try_borrow().is_ok_and(|open| open.is_in(self.partition(), &stored))
        {
            self.partitions.enter_key(&stored)?;
        }
        Ok(stored)
    }

    /// Returns the namespace of the keys that the call names. With `None`, as at first, it gives their
    /// [stored names](Namespace::stored).
    #[must_use]
    pub fn namespace(&self) -> Option<Namespace> {
        self.namespace
    }

    /// Sets [`Keys::namespace`], and returns the previous one. Pages and notes always have stored names.
    pub fn select(&mut self, namespace: Option<Namespace>) -> Option<Namespace> {
        std::mem::replace(&mut self.namespace, namespace)
    }

    /// Returns whether the call has the keys of all partitions.
    #[must_use]
    pub fn has_all_partitions(&self) -> bool {
        matches!(self.partitions, CallScope::Many(_))
    }

    /// Makes methods that take no key refer to this partition. Returns whether the call has its keys.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn enter(&self, partition: PartitionId) -> Result<bool, StoreError> {
        self.partitions.enter(partition)
    }

    /// Returns the number of events that the call has made so far.
    #[must_use]
    pub fn events(&self) -> usize {
        self.pending_write.changes.len() + self.pending_write.unlisted_events
    }

    /// Returns the stored name of the first key that the call has changed. The dots in the answer to a cross-partition
    /// call are those of this key's partition.
    #[must_use]
    pub fn first_written(&self) -> Option<&[u8]> {
        self.pending_write.changes.first()?.place.key()
    }

    /// Lifts the memory limit, for a single write whose size the request itself bounds.
    pub(super) fn unmetered(self) -> Self {
        Self { memory_meter: MemoryMeter::new(usize::MAX), ..self }
    }

    /// The outcome of the call, or [`Failure::TooMuch`] if it went over its memory limit.
    pub(super) fn finish<T>(&self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        self.memory_meter.finish(outcome)
    }

    /// Returns the bytes charged to the call for its reads.
    #[must_use]
    pub fn charged_bytes(&self) -> usize {
        self.memory_meter.charged()
    }

    /// Declares how many bytes the call holds now: fewer after it has dropped what it read, more after it has built a
    /// reply.
    ///
    /// # Errors
    /// [`StoreError`] if the call is, or has been, over its limit.
    pub fn set_charged_bytes(&self, bytes: usize) -> Result<(), StoreError> {
        self.memory_meter.set_charged(bytes)
    }

    /// Makes the handle read-only.
    pub(super) fn into_read_only(self) -> Self {
        Self { access: Access::ReadOnly, ..self }
    }

    /// The partition.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.partitions.current().id
    }

    /// Returns whether the call is read-only, as in [`Procedures::look`](crate::Procedures::look).
    #[must_use]
    pub fn may_only_look(&self) -> bool {
        self.access == Access::ReadOnly
    }

    /// Returns the coordinator's wall-clock time in milliseconds since 1970. It is constant during a call.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.pending_write.now_ms()
    }

    /// Returns the hybrid clock timestamp of the call's writes.
    #[must_use]
    pub fn now(&self) -> Hlc {
        self.pending_write.env.timestamp
    }

    /// Returns this replica's clock for the partition.
    #[must_use]
    pub fn clock(&self) -> &Context {
        self.partitions.current().clock()
    }

    /// Returns whether this is the only node, so that no write can be concurrent.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.partitions.current().is_alone()
    }

    /// Returns whether every replica has an event, and all events that are concurrent with it.
    #[must_use]
    pub fn is_settled(&self, dot: &Dot) -> bool {
        self.partitions.current().is_settled(dot)
    }

    /// Returns the dot of the next event. It is unique in the partition, and changes with each write.
    #[must_use]
    pub fn next_dot(&self) -> Dot {
        self.partitions.current().mint()
    }

    /// Reads a key from this replica.
    ///
    /// # Errors
    /// [`StoreError`] if a record cannot be read.
    pub fn read(&self, key: &[u8], read: &Read) -> Result<Found, StoreError> {
        let key = self.locate(key)?;
        if matches!(read, Read::Summary)
            && let Some(found) = self.open_plain(&key)?.and_then(|open| open.summary())
        {
            return Ok(found);
        }
        self.partitions.current().read_metered(self.txn, &key, read, &self.memory_meter, self.now_ms())
    }

    /// Returns a page of keys with their types, from a hash on, and the hash at which the next page starts. Omits keys
    /// that have expired by [`now_ms`](Self::now_ms).
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn page(&self, from: KeyHash, count_keys: u32, conflicts_only: bool) -> Result<Page, StoreError> {
        self.partitions.current().page(self.txn, from, count_keys, conflicts_only, self.now_ms())
    }

    /// A page of keys as [`Keys::page`] gives it, with those that have only [notes](CellKind::Note) as well.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn page_with_notes(&self, from: KeyHash, count_keys: u32) -> Result<Page, StoreError> {
        self.partitions.current().page_with_notes(self.txn, from, count_keys, self.now_ms())
    }

    /// Returns the number of unexpired keys in the partition.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.partitions
            .current()
            .count(self.txn, self.now_ms())
            .unwrap_or_else(|_| self.partitions.current().live_keys())
    }

    /// Counts the unexpired keys of each namespace in the partition, as [`Operation::Census`](crate::Operation) does.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn census(&self, with_ttls: bool) -> Result<[KeyCount; Namespace::COUNT], StoreError> {
        self.partitions.current().census(self.txn, with_ttls, self.now_ms())
    }

    /// Returns the stored names of up to `count` keys that expire at this time or later, with their expiry times, the
    /// earliest first.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn expiring(&self, from_ms: u64, count: usize) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        Ok(self.partitions.current().due_between(self.txn, (from_ms, u64::MAX), count)?.0)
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

    /// Returns the digest of a key's live dots, or 0 if it is absent. Compare digests to detect a change.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn digest(&self, key: &[u8]) -> Result<u64, StoreError> {
        if self.read(key, &Read::Summary)?.kind.is_none() {
            return Ok(0);
        }
        self.partitions.current().read_digest(self.txn, &self.locate(key)?, &Read::Summary)
    }

    /// Makes the [version](Keys::version) of a key exact for the next five minutes, for the writes of this node.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn watch(&mut self, key: &[u8]) -> Result<(), StoreError> {
        if self.read(key, &Read::Summary)?.kind.is_some_and(|kind| CellKind::COLLECTIONS.contains(&kind)) {
            let (digest, key) = (self.digest(key)?, self.locate(key)?);
            self.partitions.current_mut().caches.watches.add(&key, digest);
        }
        Ok(())
    }

    /// As [`Keys::digest`]. While the key is [watched](Keys::watch), every change gives it a new version, and adding a member that it has is no change.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn version(&self, key: &[u8]) -> Result<u64, StoreError> {
        let (digest, key) = (self.digest(key)?, self.locate(key)?);
        Ok(if digest == 0 { 0 } else { self.partitions.current().caches.watches.version(&key, digest) })
    }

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
            partition.edit(txn, open, (value, false), own)
        })
    }

    /// Replaces all siblings of a string with a value that was computed from them. It keeps their longest TTL.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn join(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        self.change(key, Target::Cell(&CellId::value()), |partition, txn, open, own| {
            partition.edit(txn, open, (value, true), own)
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
            partition.put_over(txn, open, cell, (&Put::Value(value), &[label]), seen, own);
            Ok(())
        })
    }

    /// Adds a finite number that does not fit a [`Decimal`](crdt::Decimal), given as text, to the number in a cell.
    /// Every node needs [`Capabilities::LABELS`](crate::Capabilities::LABELS) to read the sum.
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
            partition.set_ttl_of(txn, open, (values, at_ms), own)
        })
    }

    /// Makes what is seen of a hash field expire at a time, or with `None` never. Every node needs
    /// [`Capabilities::FIELD_TTLS`](crate::Capabilities::FIELD_TTLS).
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

    /// Writes what a key shows again under new dots, so that it survives a concurrent removal. Values keep their times,
    /// so a concurrent overwrite still shows, and the increments of other actors become part of a counter's value. O(cells).
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn rewrite(&mut self, key: &[u8]) -> Result<(), Failure> {
        self.change(key, Target::AnyType(&CellId::deadline()), |partition, txn, open, own| {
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
            partition.rewrite_cell(txn, open, id.clone(), own)
        })
    }

    /// Returns about `count` stored keys that may be evicted, from a hash on, and those that expire first. Keys that clients
    /// no longer see are among them.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn eviction_candidates(
        &self,
        which: Evictable,
        from: KeyHash,
        count: usize,
    ) -> Result<Vec<EvictionCandidate>, StoreError> {
        self.partitions.current().eviction_candidates(self.txn, which, (from, count), self.now_ms())
    }

    fn change(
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

    fn begin_write(&mut self) -> Result<PendingWrite, Failure> {
        self.open_key.get_mut().close();
        if self.access == Access::ReadOnly { Err(Failure::LooksOnly) } else { Ok(self.pending_write.nested()) }
    }

    /// Adds a write to the call, and checks the memory that the call's writes take.
    fn end_write(&mut self, mut own: PendingWrite) -> Result<(), Failure> {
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
    fn check_direct_bytes(&self) -> Result<(), StoreError> {
        let delta_bytes = self.pending_write.delta.as_ref().map_or(0, |delta| delta.changes.len());
        self.memory_meter.check(delta_bytes.max(self.txn.put_bytes()))
    }

    /// Returns whether writes are being noted. See [`Procedures::is_watched`](crate::Procedures::is_watched).
    #[must_use]
    pub fn takes_notes(&self) -> bool {
        self.pending_write.notes.are_enabled()
    }

    /// Adds the application's own note on a key, for [`Keys::take_notes`].
    pub fn note(&mut self, key: &[u8], what: &'static str) {
        let stored = self.namespace.map_or(key.into(), |namespace| namespace.stored(key));
        self.pending_write.notes.add(&stored, Noted::Own(what));
    }

    /// Takes the notes recorded so far, in order. There are none unless
    /// [`Procedures::is_watched`](crate::Procedures::is_watched) returned true.
    pub fn take_notes(&mut self) -> Vec<WriteNote> {
        self.pending_write.notes.take()
    }

    /// Visits the present cells of one kind in name order, or in reverse. O(log cells + cells visited).
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn walk(
        &self,
        key: &[u8],
        kind: CellKind,
        start: Start<'_>,
        visit: &mut VisitCell<'_>,
    ) -> Result<(), StoreError> {
        let key = &*self.locate(key)?;
        let Some(ttls) = self.ttls_if_expired(key)? else {
            return self.partitions.current().walk(self.txn, key, kind, start, visit);
        };
        self.partitions.current().walk(self.txn, key, kind, start, &mut |name, cell| {
            let mut cell = cell.clone();
            hide_expired(&ttls, kind, &mut cell, self.now_ms());
            if reading::is_present(&cell.live) { visit(name, &cell) } else { ControlFlow::Continue(()) }
        })
    }

    /// Returns the TTLs of the key with this stored name, if anything in it has expired.
    fn ttls_if_expired(&self, stored: &[u8]) -> Result<Option<Ttls>, StoreError> {
        match self.open_plain(stored)? {
            Some(_) => Ok(None),
            None => self.partitions.current().ttls_if_expired(self.txn, stored, self.now_ms()),
        }
    }

    /// Passes the rank index of the unexpired cells of a kind to `then`.
    fn with_rank_index<R>(
        &self,
        key: &[u8],
        kind: CellKind,
        then: impl FnOnce(&RankIndex) -> R,
    ) -> Result<R, StoreError> {
        let stored = self.locate(key)?;
        if self.ttls_if_expired(&stored)?.is_none() {
            return self.partitions.current().with_rank_index(self.txn, &stored, kind, then);
        }
        let mut builder = IndexBuilder::new(kind);
        self.walk(key, kind, Start::First, &mut |name, cell| {
            builder.add(name, &reading::winner(&cell.live).unwrap_or_default());
            ControlFlow::Continue(())
        })?;
        Ok(RankIndexes::default().build(key, builder, then))
    }

    /// Visits cells as [`Keys::walk`] does, for a caller that keeps them: each is charged against the call's limit.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn walk_charged(
        &self,
        key: &[u8],
        kind: CellKind,
        start: Start<'_>,
        visit: &mut VisitCell<'_>,
    ) -> Result<(), StoreError> {
        self.walk(key, kind, start, &mut |name, cell| match self
            .memory_meter
            .charge(CELL_BYTES + name.len() + cell.value_bytes())
        {
            Ok(()) => visit(name, cell),
            Err(_) => ControlFlow::Break(()),
        })?;
        self.memory_meter.charge(0)
    }

    /// Charges a cell of this size, which the caller keeps, against the call's limit.
    ///
    /// # Errors
    /// The call is over its limit.
    pub fn charge_cell(&self, bytes: usize) -> Result<(), StoreError> {
        self.memory_meter.charge(CELL_BYTES + bytes)
    }

    /// Copies a name out of a rank index, and charges it.
    fn copy_charged(&self, (name, score): (&[u8], f64)) -> Result<(Vec<u8>, f64), StoreError> {
        self.memory_meter.charge(CELL_BYTES + name.len()).map(|()| (name.to_vec(), score))
    }

    /// Returns the names and scores of the present cells of one kind in a range of ranks.
    ///
    /// [`CellKind::Score`] is ordered by score and then by name; a score that is not a number has no rank. Other kinds
    /// are ordered by name and have score 0. O(log cells + results) if the key's rank index was used within the last
    /// minute, otherwise O(cells log cells).
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn at_places(&self, key: &[u8], kind: CellKind, ranks: Range<u64>) -> Result<Vec<(Vec<u8>, f64)>, StoreError> {
        self.with_rank_index(key, kind, |index| index.at(ranks).map(|it| self.copy_charged(it)).collect())?
    }

    /// Returns the number of ranked cells of a kind. Costs as [`Keys::at_places`] does.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn places(&self, key: &[u8], kind: CellKind) -> Result<u64, StoreError> {
        self.with_rank_index(key, kind, RankIndex::len)
    }

    /// Returns the cells at each of these ranks, as [`Keys::at_places`] does, while their names fit in `limit_bytes`.
    /// O(places log cells).
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn at_each(
        &self,
        key: &[u8],
        kind: CellKind,
        ranks: &[u64],
        limit_bytes: usize,
    ) -> Result<Vec<(Vec<u8>, f64)>, StoreError> {
        self.with_rank_index(key, kind, |index| {
            let mut bytes = 0;
            let fitting = index.at_each(ranks).take_while(|(name, _)| {
                bytes += name.len();
                bytes <= limit_bytes
            });
            fitting.map(|it| self.copy_charged(it)).collect()
        })?
    }

    /// Returns the rank of a cell, if it has one. Costs as [`Keys::at_places`] does.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn place(&self, key: &[u8], cell: &CellId) -> Result<Option<u64>, StoreError> {
        let sort_key = match self.value(key, cell.kind, &cell.name)? {
            (Some(CellKind::Score), Some(score)) => SortKey::of_score(&score),
            _ => {
                let found = self.read(key, &Read::Cells(vec![cell.clone()]))?;
                found.cell(cell).map_or(SortKey::Unranked, |state| SortKey::of(cell.kind, &state.live))
            }
        };
        let SortKey::At(score) = sort_key else { return Ok(None) };
        self.with_rank_index(key, cell.kind, |index| index.rank(score, &cell.name))
    }

    /// Returns the ranks of the cells with names in this range, or `None` unless all cells have the same score. Costs
    /// as [`Keys::at_places`] does.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn places_named(
        &self,
        key: &[u8],
        kind: CellKind,
        (least, greatest): (Bound<&[u8]>, Bound<&[u8]>),
    ) -> Result<Option<Range<u64>>, StoreError> {
        self.with_rank_index(key, kind, |index| index.ranks_by_name(least, greatest))
    }

    /// Returns the ranks of the cells with scores in this range. Costs as [`Keys::at_places`] does.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn places_between(
        &self,
        key: &[u8],
        least: Bound<f64>,
        greatest: Bound<f64>,
    ) -> Result<Range<u64>, StoreError> {
        self.with_rank_index(key, CellKind::Score, |index| index.ranks_by_score(least, greatest))
    }
}

//! The interface through which a procedure reads and writes the keys of a partition.

mod bulk;
mod conflicts;
pub(in crate::partition) mod feed;
pub(in crate::partition) mod frozen;
mod history;
mod moving;
mod plain;
mod ranks;
mod strings;
mod write;

use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};
use std::ops::ControlFlow;

use crdt::{Hlc, reading};

use crate::error::StoreError;
use crate::id::{Dot, PartitionId};
use crate::model::namespace::Namespace;
use crate::model::place::CellKind;
use crate::operation::{CELL_BYTES, Failure, Found, KeyCount, Read};
use crate::partition::Partition;
use crate::partition::calls::reach::CallScope;
use crate::partition::expiry::hide::{Ttls, hide_expired};
use crate::partition::inspect::Page;
use crate::partition::plain::PlainKey;
use crate::partition::records::meter::MemoryMeter;
use crate::partition::records::walk::{Start, VisitCell};
use crate::partition::write::eviction::{Evictable, EvictionCandidate};
use crate::partition::write::notes::{Noted, WriteNote};
use crate::partition::write::pending::PendingWrite;
use crate::record::KeyHash;
use crate::store::Txn;
use crate::vector_clock::Context;

/// The keys of one partition during one [call](crate::Procedures::call). Reads see the call's own writes.
///
/// A [cross-partition call](crate::CrossCall) has the keys of all partitions. Methods that take no key then refer to the
/// partition of the key that was used last.
///
/// A procedure must name only keys of its partition. [`Core::refusing_foreign_keys`](crate::Core::refusing_foreign_keys) checks that.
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
    /// The reason that a key of another partition was refused.
    refusal: OnceCell<String>,
}

/// The access that a call has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    ReadWrite,
    ReadOnly,
}

impl<'a, 's> Keys<'a, 's> {
    #[inline]
    pub(in crate::partition) fn new(
        partition: &'a mut Partition,
        txn: &'a mut Txn<'s>,
        pending: &'a mut PendingWrite,
    ) -> Self {
        Self::within(CallScope::One(partition), txn, pending)
    }

    #[inline]
    pub(in crate::partition) fn within(
        partitions: CallScope<'a, 's>,
        txn: &'a mut Txn<'s>,
        pending: &'a mut PendingWrite,
    ) -> Self {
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
            refusal: OnceCell::new(),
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
        let partition = self.partitions.current();
        if let Err(why) = partition.key_guard.check(&stored, partition.id) {
            return Err(StoreError(self.refusal.get_or_init(|| why).clone()));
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
    pub(in crate::partition) fn finish<T>(&self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        // As a failure of the store it would be tried on the other owners, and the procedure may have ignored it.
        if let Some(why) = self.refusal.get() {
            return Err(Failure::Application(why.as_bytes().into()));
        }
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
        self.partitions.wall_ms().unwrap_or_else(|| self.pending_write.now_ms())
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

    /// Returns whether this node is a stand-in, whose copy has only the writes that it has received.
    #[must_use]
    pub fn is_stand_in(&self) -> bool {
        !self.partitions.current().cluster.is_replica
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
        let is_collection =
            self.read(key, &Read::Summary)?.kind.is_some_and(|kind| CellKind::COLLECTIONS.contains(&kind));
        let stored_key = self.locate(key)?;
        // The digest of a string is an exact version, unless a fold is about to change it.
        if is_collection || self.partitions.current().cleanup.counters.has_queued_string(&stored_key) {
            let digest = self.digest(key)?;
            self.partitions.current_mut().caches.watches.add(&stored_key, digest);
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
}

//! The figures that a shell reports of a core.

use std::collections::BTreeMap;

use crate::core::{Contents, Core, HedgeCount, HintStats, SoleWrites, Usage, ZoneLag};
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::model::namespace::Namespace;
use crate::operation::KeyCount;
use crate::partition::Partition;
use crate::store::{Store, Txn};
use crate::vector_clock::Context;

impl Core {
    /// Returns the dots of the deltas that wait.
    #[cfg(feature = "world")]
    pub(crate) fn deferred_dots(&self) -> crate::vector_clock::Context {
        self.receiver.deferred_dots()
    }

    /// Returns whether this core holds writes that no other node does, although their partitions have other replicas.
    pub fn sole_writes(&mut self) -> SoleWrites {
        self.replication.sole_writes(&self.local)
    }

    /// Returns the size of the deltas and pages that are stored here, and wait for earlier writes.
    #[must_use]
    pub fn waiting_bytes(&self) -> u64 {
        self.receiver.waiting_bytes(&self.local)
    }

    /// Returns the lag to each zone that has any. O(partitions that lag).
    #[must_use]
    pub fn zone_lag(&self, now_ms: u64) -> BTreeMap<String, ZoneLag> {
        self.replication.zone_lag(&self.local, now_ms)
    }

    /// Returns whether any range was streamed to another node since the last call.
    pub fn take_streamed(&mut self) -> bool {
        self.anti_entropy.take_streamed()
    }

    /// Returns whether this node has declared that it is [leaving](crate::Condition::Leaving), and no reachable member awaits its answer or
    /// will send it another request. They have also received all of its deltas.
    #[must_use]
    pub fn has_handed_over(&self) -> bool {
        self.coordinator.has_handed_over()
    }

    /// Returns whether a request still waits for other nodes.
    #[must_use]
    pub fn has_requests_in_flight(&self) -> bool {
        self.coordinator.has_requests_in_flight()
    }

    /// Returns this node's copy of a partition, for comparing replicas in tests.
    ///
    /// # Errors
    /// [`StoreError`] if a record cannot be read.
    pub fn contents(&self, partition: PartitionId, store: &dyn Store) -> Result<Contents, StoreError> {
        self.local
            .partitions
            .get(partition)
            .map_or(Ok(Contents::default()), |copy| copy.contents(&Txn::new(store, &self.local.table)))
    }

    /// Returns the number of records in a partition's log of dots.
    #[cfg(feature = "world")]
    pub(crate) fn log_entries(&self, partition: PartitionId, store: &dyn Store) -> usize {
        let report =
            self.local.partitions.get(partition).map(|copy| copy.explain(&Txn::new(store, &self.local.table), b""));
        report.and_then(Result::ok).map_or(0, |report| report.log_entries as usize)
    }

    /// The clock of a partition, if this core keeps it.
    #[must_use]
    #[inline]
    pub fn clock(&self, partition: PartitionId) -> Option<&Context> {
        self.local.clock(partition)
    }

    /// The partitions this core keeps.
    pub fn share(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.local.share()
    }

    /// Returns the partition being scrubbed, or `None` between scrubs.
    #[must_use]
    pub fn scrubs(&self) -> Option<u16> {
        self.anti_entropy.scrubs()
    }

    /// Returns the number of keys in this core's partitions.
    #[must_use]
    pub fn live_keys(&self) -> u64 {
        self.local.totals().live_keys
    }

    /// Returns the number of keys in the partitions that this core coordinates. Over all cores of a cluster whose nodes reach
    /// each other, every key counts once.
    #[must_use]
    pub fn coordinated_keys(&self) -> u64 {
        let is_coordinator =
            |id| self.local.view.as_ref().is_some_and(|view| view.coordinator(id) == Some(self.local.me.node));
        self.local.partitions.iter().filter(|copy| is_coordinator(copy.id)).map(|copy| copy.live_keys()).sum()
    }

    /// Returns the size of the key and cell records in this core's partitions, or `None` until the scrub has read all
    /// of those that hold keys.
    #[must_use]
    pub fn live_bytes(&self) -> Option<u64> {
        let partitions = self.local.partitions.iter();
        partitions.map(|partition| partition.bytes().or((partition.live_keys() == 0).then_some(0))).sum()
    }

    /// Returns and resets the counts of hedged reads.
    pub fn take_hedges(&mut self) -> HedgeCount {
        self.coordinator.take_hedges()
    }

    /// Returns the bytes held for unreachable owners, and the writes refused for lack of room since the last call.
    pub fn take_standing(&mut self) -> HintStats {
        self.ownership.take_standing(&self.local)
    }

    /// Returns and resets the number of expired keys that this core has removed.
    pub fn take_ended_keys(&mut self) -> u64 {
        self.upkeep.take_ended_keys()
    }

    /// Iterates over the partitions that may have conflicts, among those that the first scrub has read.
    #[doc(hidden)]
    pub fn partitions_with_conflict_candidates(&self) -> impl Iterator<Item = PartitionId> {
        self.local.partitions.iter().filter(|copy| copy.has_conflict_candidates()).map(|copy| copy.id)
    }

    /// Returns the number of keys that the scrub has yet to read. Their size is not known before its first pass.
    #[must_use]
    pub fn unscrubbed_keys(&self) -> u64 {
        self.anti_entropy.unscrubbed_keys(&self.local)
    }

    /// Returns the events that this node has applied, is applying or holds.
    #[cfg(feature = "world")]
    pub(crate) fn kept_dots(&self, partition: PartitionId) -> Option<Context> {
        self.local.partitions.get(partition).map(Partition::kept_dots)
    }

    /// Returns the size of the keys. It is too low while [`Core::live_bytes`] is unknown.
    #[must_use]
    #[inline]
    pub fn usage(&self) -> Usage {
        self.local.usage()
    }

    /// Returns the number of records that it has read or edited. Only a build with debug assertions counts them.
    #[doc(hidden)]
    #[must_use]
    pub fn visited_records(&self) -> u64 {
        self.local.table.borrow().visited_records.get()
    }

    /// Returns whether this node would now answer from its copy as an owner.
    #[cfg(feature = "world")]
    pub(crate) fn shows_copy(&self, partition: PartitionId) -> bool {
        self.local.is_readable_owner(partition) && !self.local.is_applying_atomically(partition)
    }

    /// Returns the bytes that this node has of a partition. While it is being streamed here, also returns an estimate of its
    /// whole size, which takes the keys that are left to be like those that have arrived.
    #[must_use]
    pub fn copied_bytes(&self, partition: PartitionId) -> Option<(u64, Option<u64>)> {
        let copy = self.local.partitions.get(partition)?;
        let bytes = copy.size().bytes;
        let share = copy.streamed_share().filter(|share| *share > 0.0);
        Some((bytes, share.map(|share| (bytes as f64 / share) as u64)))
    }

    /// Returns whether a partition's requests wait for work that ends by itself: a job, or the slices of an atomic apply.
    #[must_use]
    pub fn has_long_work(&self) -> bool {
        !self.local.jobs.is_idle() || self.receiver.has_atomic_apply_under_way(&self.local)
    }

    /// Adds up the keys of the partitions whose counts are in memory. Returns the others, which need an [`Operation::Census`].
    #[doc(hidden)]
    pub fn add_known_census(&self, sum: &mut [KeyCount; Namespace::COUNT], wall_ms: u64) -> Vec<PartitionId> {
        let is_current = |copy: &Partition| {
            let is_serving = self
                .local
                .view
                .as_ref()
                .is_some_and(|view| view.replicas(copy.id).serving.contains(&self.local.me.node));
            let has_caught_up = copy.is_whole() && !copy.catch_up.may_be_stale;
            is_serving && has_caught_up && !self.local.jobs.is_busy(copy.id)
        };
        let others =
            self.local.partitions.iter().filter(|copy| !(is_current(copy) && copy.add_known_census(sum, wall_ms)));
        others.map(|copy| copy.id).collect()
    }
}

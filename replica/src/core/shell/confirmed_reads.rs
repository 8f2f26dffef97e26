//! Reads of this node's copy under a confirmation. They need no request and no answer.

use smallvec::SmallVec;

use crate::core::coordinate::Origin;
use crate::core::{Confirmation, Core, Declined, Now, RequestId, RoundId, Turn};
use crate::id::PartitionId;
use crate::operation::{Exposure, Failure};
use crate::partition::{CallSpan, Keys, Locate, PendingWrite};
use crate::quorum::Quorum;
use crate::store::{Store, Txn};

impl Turn<'_> {
    /// Passes the keys of a confirmed partition to `read`. Its result must wait for [`Core::awaited_flush`].
    ///
    /// The read must have arrived before the confirmation was asked for. If its connection has sent a request on the partition
    /// since then, or had one in flight, [`Core::has_executed_all`] must hold too.
    ///
    /// # Errors
    /// [`Declined`] unless the partition is confirmed, and the read is short and succeeds.
    #[doc(hidden)]
    #[inline]
    pub fn read<R>(
        &mut self,
        confirmation: &Confirmation,
        partition: PartitionId,
        exposure: Exposure,
        read: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Result<R, Declined> {
        let (core, turn) = self.parts();
        if !core.coordinator.holds_confirmation(confirmation) || !core.coordinator().is_current(partition) {
            return Err(Declined::NeedsRequest);
        }
        let wall_ms =
            confirmation.wall_ms(&core.replication.bundles, partition, turn.now).ok_or(Declined::NeedsRequest)?;
        let env = core.local.read_env(wall_ms);
        let outcome = core.local.transact_within(turn, partition, core.local.settings.job_records, |copy, txn| {
            if exposure == Exposure::Events {
                copy.mark_observed();
            }
            copy.read_keys(txn, env, read)
        });
        if turn.is_over_budget {
            return Err(Declined::NeedsRequest);
        }
        outcome.map_err(declined_for)
    }
}

fn declined_for(failure: Failure) -> Declined {
    match failure {
        // A request goes on to an owner whose record is not damaged.
        Failure::Store(_) => Declined::NeedsRequest,
        other => Declined::Failed(other),
    }
}

impl Core {
    /// Sets the version of the application's rules from keys to partitions. Nodes with different ones confirm nothing to each other,
    /// because one of them looks for keys where they no longer are.
    #[doc(hidden)]
    #[inline]
    pub fn set_rules_version(&mut self, version: u64) {
        self.coordinator.set_rules_version(version);
    }

    /// Asks for a confirmation of one partition, or of all that this core has, for reads with this quorum that have already arrived.
    /// The round ends in [`Core::take_confirmation`], at the latest when a read would hedge. The shell must send the bundles.
    ///
    /// Returns `None` if nothing can be confirmed now.
    #[doc(hidden)]
    pub fn confirm(&mut self, now: Now, only_partition: Option<PartitionId>, quorum: Quorum) -> Option<RoundId> {
        self.coordinator().confirm(now, only_partition, quorum)
    }

    /// Takes the result of a round that has ended.
    #[doc(hidden)]
    #[inline]
    pub fn take_confirmation(&mut self) -> Option<(RoundId, Confirmation)> {
        self.coordinator.take_confirmation()
    }

    /// Returns whether a confirmation covers a partition. Its coordinator then has all that this node has confirmed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_confirmed(&self, confirmation: &Confirmation, partition: PartitionId, now: Now) -> bool {
        self.coordinator.holds_confirmation(confirmation)
            && confirmation.wall_ms(&self.replication.bundles, partition, now).is_some()
    }

    /// Returns whether this node coordinates a partition, and has executed all requests on it that it was given by the connection
    /// of this id. Its copy then has their writes, and all that they have shown.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn has_executed_all(&self, connection: RequestId, partition: PartitionId) -> bool {
        let origin = Origin::Client(connection);
        let coordinates =
            self.replication.bundles.owners(partition).is_some_and(|owners| owners.coordinator() == owners.own);
        coordinates
            && !self.coordinator.has_earlier_request(origin, partition)
            && !self.coordinator.has_forwarded_write(origin, partition)
    }

    /// As [`Turn::read`], with the keys of all confirmed partitions of these cores, which must have a [log](Core::use_wal). Each core
    /// has its confirmation at the same index. `store` must hold the records of all.
    ///
    /// # Errors
    /// [`Declined`] unless all partitions of the cores are confirmed, and the read is short and succeeds.
    ///
    /// # Panics
    /// If there is no core, or one has no confirmation.
    #[doc(hidden)]
    pub fn read_across<R>(
        cores: &mut [&mut Core],
        confirmations: &[&Confirmation],
        now: Now,
        (home, locate): (PartitionId, &Locate),
        store: &dyn Store,
        read: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Result<R, Declined> {
        assert_eq!(cores.len(), confirmations.len(), "each core has a confirmation");
        for (core, confirmation) in cores.iter().zip(confirmations) {
            // A read that is declined halfway may have counted hits and misses already.
            if !core.coordinator.holds_confirmation(confirmation) || !confirmation.is_complete() {
                return Err(Declined::NeedsRequest);
            }
        }
        let busy = Self::busy_partitions(cores);
        let locates_stored_names = cores[0].local.procedures.locates_stored_names();
        let budget = cores[0].local.settings.job_records;
        let mut pending = PendingWrite::new(cores[0].local.read_env(now.wall_ms));

        let (outcome, spanned) = {
            let mut parts = SmallVec::<[_; 2]>::new();
            let mut tables = SmallVec::<[_; 2]>::new();
            let mut routes = SmallVec::<[_; 2]>::new();
            for (core, confirmation) in cores.iter_mut().zip(confirmations) {
                parts.push(&mut core.local.partitions);
                tables.push(&core.local.table);
                routes.push((&core.replication.bundles, *confirmation));
            }
            let wall_ms_of = |partition| {
                routes.iter().find_map(|(bundles, confirmation)| confirmation.wall_ms(bundles, partition, now))
            };
            let partitions = parts.iter_mut().map(|of_core| &mut **of_core).collect();
            let mut txn = Txn::across(store, &tables);
            txn.set_budget(budget);
            let span = CallSpan::new(partitions, &busy, locate, locates_stored_names, home);
            span.for_reading(&wall_ms_of).execute(&mut txn, &mut pending, read)
        };
        Self::number_batches(cores, &spanned);

        if spanned.unavailable_partition.is_some() || spanned.is_over_budget {
            return Err(Declined::NeedsRequest);
        }
        // The read has changed nothing, so this can be checked afterwards.
        for (partition, _) in &spanned.touched_partitions {
            if !cores.iter_mut().any(|core| core.coordinator().is_current(*partition)) {
                return Err(Declined::NeedsRequest);
            }
        }
        outcome.map_err(declined_for)
    }
}

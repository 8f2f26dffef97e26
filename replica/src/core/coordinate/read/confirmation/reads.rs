//! Reads of this node's copy under a confirmation. They need no request and no answer.

use smallvec::SmallVec;

use crate::core::coordinate::read::confirmation::Confirmation;
use crate::core::{Core, Declined, Now, Origin, RequestId, Turn};
use crate::id::PartitionId;
use crate::operation::{Exposure, Failure};
use crate::partition::{CallSpan, Keys, Locate, PendingWrite};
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
        if confirmation.epoch != core.confirmations.epoch || !core.is_current(partition) {
            return Err(Declined::NeedsRequest);
        }
        let wall_ms = confirmation.wall_ms(&core.bundles, partition, turn.now).ok_or(Declined::NeedsRequest)?;
        let env = core.read_env(wall_ms);
        let outcome = core.transact_within(turn, partition, core.settings.job_records, |local, txn| {
            if exposure == Exposure::Events {
                local.mark_observed();
            }
            local.read_keys(txn, env, read)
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
    /// Returns whether a confirmation covers a partition. Its coordinator then has all that this node has confirmed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_confirmed(&self, confirmation: &Confirmation, partition: PartitionId, now: Now) -> bool {
        confirmation.epoch == self.confirmations.epoch && confirmation.wall_ms(&self.bundles, partition, now).is_some()
    }

    /// Returns whether this node coordinates a partition, and has executed all requests on it that it was given by the connection
    /// of this id. Its copy then has their writes, and all that they have shown.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn has_executed_all(&self, connection: RequestId, partition: PartitionId) -> bool {
        let origin = Origin::Client(connection);
        let coordinates = self.bundles.owners(partition).is_some_and(|owners| owners.coordinator() == owners.own);
        coordinates && !self.pipelines.has_earlier(origin, partition) && !self.has_forwarded_write(origin, partition)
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
            if confirmation.epoch != core.confirmations.epoch || !confirmation.is_complete() {
                return Err(Declined::NeedsRequest);
            }
        }
        let busy = Self::busy_partitions(cores);
        let locates_stored_names = cores[0].procedures.locates_stored_names();
        let budget = cores[0].settings.job_records;
        let mut pending = PendingWrite::new(cores[0].read_env(now.wall_ms));

        let (outcome, spanned) = {
            let mut parts = SmallVec::<[_; 2]>::new();
            let mut tables = SmallVec::<[_; 2]>::new();
            let mut routes = SmallVec::<[_; 2]>::new();
            for (core, confirmation) in cores.iter_mut().zip(confirmations) {
                parts.push(&mut core.partitions);
                tables.push(&core.table);
                routes.push((&core.bundles, *confirmation));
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
            if !cores.iter().any(|core| core.is_current(*partition)) {
                return Err(Declined::NeedsRequest);
            }
        }
        outcome.map_err(declined_for)
    }
}

//! Changes a partition atomically, as a part of the current event's batch.

use crate::core::{Action, Core, Step};
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::partition::Partition;
use crate::store::Txn;

impl Core {
    /// Runs `work` on a partition and adds what it changed to the event's batch. If it fails, nothing has changed.
    pub(super) fn transact<R, E: From<StoreError>>(
        &mut self,
        step: &mut Step<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.transact_within(step, partition, None, work)
    }

    /// As [`Self::transact`], but fails and sets `step.is_over_budget` if `work` needs more records than `budget`.
    pub(super) fn transact_within<R, E: From<StoreError>>(
        &mut self,
        step: &mut Step<'_>,
        partition: PartitionId,
        budget: Option<u64>,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        step.is_over_budget = false;
        let Some(local) = self.partitions.get_mut(partition) else {
            return Err(StoreError(format!("partition {partition} is not kept by this core")).into());
        };
        // The event's earlier edits are not in the store yet, so they are read through the transaction.
        let is_first = step.edits.is_empty();
        let mut txn = Txn::new(step.store, std::mem::take(&mut step.edits));
        let start = txn.savepoint();
        let size = local.size();
        txn.set_budget(budget);
        // The work may have ignored a failed read.
        let outcome = work(local, &mut txn).and_then(|result| Ok(txn.check_budget(0).map(|()| result)?));
        step.is_over_budget = txn.is_over_budget();
        txn.set_budget(None);
        let outcome = match outcome {
            Ok(result) => {
                // The clock joins the batch of the cells, so that no crash leaves one without the other (invariant 2).
                local.save_meta(&mut txn);
                let has_changed = txn.has_changed_since(&start);
                self.last_batch.0 += u64::from(is_first && has_changed);
                if has_changed {
                    local.last_batch = self.last_batch;
                }
                Ok(result)
            }
            Err(error) => {
                txn.roll_back(&start);
                // A request that was refused has changed nothing; a store that failed half-way may have.
                let rolled_back = match local.is_dirty() {
                    true => local.roll_back(&txn),
                    false => {
                        local.abort_event();
                        Ok(())
                    }
                };
                Err(rolled_back.map_or_else(E::from, |()| error))
            }
        };
        self.storage_usage.adjust(size, local.size());
        step.edits = txn.into_edits();
        outcome
    }

    /// Like [`Self::transact`], for background work: a store error becomes an alarm.
    pub(super) fn transact_or_warn<R>(
        &mut self,
        step: &mut Step<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, StoreError>,
    ) -> Option<R> {
        match self.transact(step, partition, work) {
            Ok(result) => Some(result),
            Err(error) => {
                step.out.push(Action::Alarm(format!("partition {partition}: {error}")));
                None
            }
        }
    }

    /// Runs `work` with an empty set of edits, and merges them into the event's batch afterwards. The work does not see
    /// the event's earlier edits, so it must concern another partition.
    pub(super) fn with_separate_edits(&mut self, step: &mut Step<'_>, work: impl FnOnce(&mut Self, &mut Step<'_>)) {
        let earlier = std::mem::take(&mut step.edits);
        work(self, step);
        let own = std::mem::replace(&mut step.edits, earlier);
        debug_assert!(own.keys().all(|path| !step.edits.contains_key(path)), "the work missed an earlier edit");
        step.edits.extend(own);
    }
}

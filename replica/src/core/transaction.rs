//! Changes a partition atomically, as a part of the current event's batch.

use crate::core::{Action, Core, TurnState};
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::partition::Partition;
use crate::store::{BatchSeq, Txn};

impl Core {
    /// Runs `work` on a partition and adds what it changed to the event's batch. If it fails, nothing has changed.
    pub(super) fn transact<R, E: From<StoreError>>(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.transact_within(turn, partition, None, work)
    }

    /// As [`Self::transact`], but fails and sets `step.is_over_budget` if `work` needs more records than `budget`.
    #[inline]
    pub(super) fn transact_within<R, E: From<StoreError>>(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        budget: Option<u64>,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        turn.is_over_budget = false;
        let Some(local) = self.partitions.get_mut(partition) else {
            return Err(StoreError(format!("partition {partition} is not kept by this core")).into());
        };
        let mut txn = Txn::new(turn.store, &self.table);
        let size = local.size();
        txn.set_budget(budget);
        // The work may have ignored a failed read.
        let outcome = work(local, &mut txn).and_then(|result| Ok(txn.check_budget(0).map(|()| result)?));
        turn.is_over_budget = txn.is_over_budget();
        txn.set_budget(None);
        let outcome = match outcome {
            Ok(result) => {
                // The clock joins the batch of the cells, so that no crash leaves one without the other (invariant 2).
                let is_edited = local.commit(&mut txn) || txn.is_edited();
                if self.output.note_commit(partition, is_edited, txn.commit()) {
                    local.last_batch = turn.number_batch(&mut self.last_batch);
                }
                Ok(result)
            }
            Err(error) => {
                txn.abort();
                Err(local.abort(&txn).map_or_else(E::from, |()| error))
            }
        };
        self.storage_usage.adjust(size, local.size());
        self.active_expiry.note_new_ttls(std::mem::take(&mut local.cleanup.new_ttls));
        outcome
    }

    /// Like [`Self::transact`], for background work: a store error becomes an alarm.
    pub(super) fn transact_or_warn<R>(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, StoreError>,
    ) -> Option<R> {
        match self.transact(turn, partition, work) {
            Ok(result) => Some(result),
            Err(error) => {
                turn.out.push(Action::Alarm(format!("partition {partition}: {error}")));
                None
            }
        }
    }
}

impl TurnState<'_> {
    /// Returns the number of the turn's batch, which follows `last_batch` if it is new.
    #[inline]
    pub(super) fn number_batch(&mut self, last_batch: &mut BatchSeq) -> BatchSeq {
        last_batch.0 += u64::from(!std::mem::replace(&mut self.has_batch, true));
        *last_batch
    }
}

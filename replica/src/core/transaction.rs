//! Changes a partition atomically, as a part of the current event's batch.

use crate::core::{Action, Core, Step};
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::partition::Partition;
use crate::store::Txn;

impl Core {
    /// Runs `work` on a partition and adds what it changed to the event's batch. If it fails, nothing has changed.
    pub(super) fn on_partition<R, E: From<StoreError>>(
        &mut self,
        step: &mut Step<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.attempt(step, partition, None, work)
    }

    /// As [`Self::on_partition`], but fails and sets `step.is_exhausted` if `work` needs more records than `budget`.
    pub(super) fn attempt<R, E: From<StoreError>>(
        &mut self,
        step: &mut Step<'_>,
        partition: PartitionId,
        budget: Option<u64>,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        step.is_exhausted = false;
        let slot = self.partitions.get_mut(usize::from(partition.number())).and_then(Option::as_mut);
        let Some(slot) = slot else {
            return Err(StoreError(format!("partition {partition} is not kept by this core")).into());
        };
        // What the event has written so far is not in the store yet: it is read through the transaction.
        let is_first = step.edits.is_empty();
        let mut txn = Txn::new(step.store, std::mem::take(&mut step.edits));
        let (start, size) = (txn.mark(), slot.size());
        txn.limit(budget);
        // The work may have ignored a failed read.
        let outcome = work(slot, &mut txn).and_then(|result| Ok(txn.expect(0).map(|()| result)?));
        step.is_exhausted = txn.is_exhausted();
        txn.limit(None);
        let outcome = match outcome {
            Ok(result) => {
                slot.save_meta(&mut txn);
                let has_changed = txn.has_changed_since(&start);
                self.last_batch.0 += u64::from(is_first && has_changed);
                if has_changed {
                    slot.last_batch = self.last_batch;
                }
                Ok(result)
            }
            Err(error) => {
                txn.go_back(&start);
                // A request that was refused has changed nothing; a store that failed half-way may have.
                let forgotten = match slot.is_dirty() {
                    true => slot.forget_changes(&txn),
                    false => {
                        slot.forget_touched_orders();
                        Ok(())
                    }
                };
                Err(forgotten.map_or_else(E::from, |()| error))
            }
        };
        self.usage.change(size, slot.size());
        step.edits = txn.into_edits();
        outcome
    }

    /// Like [`Self::on_partition`], for background work: a store error becomes an alarm.
    pub(super) fn quietly<R>(
        &mut self,
        step: &mut Step<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, StoreError>,
    ) -> Option<R> {
        match self.on_partition(step, partition, work) {
            Ok(result) => Some(result),
            Err(error) => {
                step.out.push(Action::Alarm(format!("partition {partition}: {error}")));
                None
            }
        }
    }

    /// Runs `work` with an empty set of edits, and merges them into the event's batch afterwards. The work does not see
    /// the event's earlier edits, so it must concern another partition.
    pub(super) fn apart(&mut self, step: &mut Step<'_>, work: impl FnOnce(&mut Self, &mut Step<'_>)) {
        let of_others = std::mem::take(&mut step.edits);
        work(self, step);
        let own = std::mem::replace(&mut step.edits, of_others);
        step.edits.extend(own);
    }
}

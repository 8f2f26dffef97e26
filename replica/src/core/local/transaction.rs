//! Changes a partition atomically, as a part of the current event's batch.

use crate::core::Action;
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::partition::{Partition, SpanOutcome};
use crate::store::Txn;

impl Local {
    /// Runs `work` on a partition and adds what it changed to the event's batch. If it fails, nothing has changed.
    pub(in crate::core) fn transact<R, E: From<StoreError>>(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.transact_within(turn, partition, None, work)
    }

    /// As [`Self::transact`], but fails and sets `turn.is_over_budget` if `work` needs more records than `budget`.
    #[inline]
    pub(in crate::core) fn transact_within<R, E: From<StoreError>>(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        budget: Option<u64>,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        turn.is_over_budget = false;
        let Some(copy) = self.partitions.get_mut(partition) else {
            return Err(StoreError(format!("partition {partition} is not kept by this core")).into());
        };
        let mut txn = Txn::new(turn.store, &self.table);
        let size = copy.size();
        txn.set_budget(budget);
        // The work may have ignored a failed read.
        let outcome = work(copy, &mut txn).and_then(|result| Ok(txn.check_budget(0).map(|()| result)?));
        turn.is_over_budget = txn.is_over_budget();
        txn.set_budget(None);
        let outcome = match outcome {
            Ok(result) => {
                // The clock joins the batch of the cells, so that no crash leaves one without the other (invariant 2).
                let is_edited = copy.commit(&mut txn) || txn.is_edited();
                if self.output.note_commit(partition, is_edited, txn.commit()) {
                    copy.last_batch = turn.number_batch(&mut self.last_batch);
                    self.delayable = None;
                    self.jobs.note_change(partition);
                }
                Ok(result)
            }
            Err(error) => {
                txn.abort();
                Err(copy.abort(&txn).map_or_else(E::from, |()| error))
            }
        };
        self.storage_usage.adjust(size, copy.size());
        self.expiry_queue.note_new_ttls(std::mem::take(&mut copy.cleanup.new_ttls));
        outcome
    }

    /// As [`Self::transact`], for changes that a crash cannot lose, because a majority has their proposal on disk. No answer waits for
    /// their flush, so they can share the next one.
    pub(in crate::core) fn transact_committed<R>(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, StoreError>,
    ) -> Result<R, StoreError> {
        let urgent = self.last_urgent_batch();
        let before = self.last_batch_of(partition);
        let result = self.transact(turn, partition, work)?;
        if let Some(copy) = self.partitions.get_mut(partition) {
            copy.proposed.commit_batch = std::mem::replace(&mut copy.last_batch, before);
        }
        self.delayable = Some((self.last_batch, urgent));
        Ok(result)
    }

    /// Like [`Self::transact`], for background work: a store error becomes an alarm.
    pub(in crate::core) fn transact_or_warn<R>(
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

    /// Accounts for a call on the partitions of several cores. Returns whether it has changed any here, and so has a new batch.
    #[inline]
    pub(in crate::core) fn end_call_across(&mut self, spanned: &SpanOutcome) -> bool {
        for (id, before) in &spanned.touched_partitions {
            let Some(copy) = self.partitions.get_mut(*id) else { continue };
            self.storage_usage.adjust(*before, copy.size());
            self.expiry_queue.note_new_ttls(std::mem::take(&mut copy.cleanup.new_ttls));
        }
        let mut has_batch = false;
        for id in &spanned.changed_partitions {
            let Some(copy) = self.partitions.get_mut(*id) else { continue };
            self.last_batch.0 += u64::from(!std::mem::replace(&mut has_batch, true));
            self.output.note_commit(*id, true, true);
            copy.last_batch = self.last_batch;
        }
        if self.output.uses_wal {
            self.table.get_mut().evict();
        }
        has_batch
    }

    /// Stores a record that belongs to no key. No answer waits for it.
    pub(in crate::core) fn store_record(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        path: &[u8],
        record: &[u8],
    ) {
        let mut txn = Txn::new(turn.store, &self.table);
        txn.put(path, record);
        self.output.note_commit(partition, true, txn.commit());
        turn.number_batch(&mut self.last_batch);
    }
}

//! The entry points of writes and calls. They give the application's procedures access to the keys.

use crate::id::PartitionId;
use crate::message::Change;
use crate::operation::{ByteString, Failure, Write, Written};
use crate::partition::Partition;
use crate::partition::calls::keys::Keys;
use crate::partition::calls::procedure::Procedures;
use crate::partition::calls::reach::{CallScope, CallSpan, Touched};
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::store::Txn;

/// A write with its time and the application's procedures.
pub(crate) struct WriteOp<'w> {
    pub(crate) write: &'w Write,
    /// The time and circumstances of the write.
    pub(crate) env: WriteEnv,
    pub(crate) procedures: &'w dyn Procedures,
}

impl Partition {
    /// Executes a write, and returns its result and the events for the other replicas.
    pub(crate) fn write(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        op: &WriteOp<'_>,
    ) -> Result<(Written, Vec<Change>), Failure> {
        let mut pending = PendingWrite::with_notes(op.env, op.procedures.is_watched());
        self.write_into(txn, key, op.write, op.procedures, &mut pending)?;
        Ok((pending.outcome, pending.changes))
    }

    /// Executes a write, and leaves its result and its events in `pending`.
    #[inline]
    pub(crate) fn write_into(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        write: &Write,
        procedures: &dyn Procedures,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        self.checksums.begin();
        let mut outcome = self.write_without_ending(txn, key, write, procedures, pending);
        // Retractions and feed entries share the write's transaction, so they are stored with it or not at all.
        if self.removed.is_due() && outcome.is_ok() {
            outcome = self.write_retractions(txn, pending);
        }
        if self.feeds.is_some() && outcome.is_ok() {
            outcome = self.write_feed_entries(txn, pending);
        }
        self.end_write(txn, outcome.as_ref().err());
        outcome
    }

    #[inline(always)]
    pub(super) fn write_without_ending(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        write: &Write,
        procedures: &dyn Procedures,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let outcome = match write {
            Write::Clear => self.clear(txn, None, pending),
            Write::ClearNamespace(namespace) => self.clear(txn, Some(*namespace), pending),
            Write::Call(call) => self.write_call(txn, call, procedures, pending),
            write if pending.notes.are_enabled() => self.write_with_notes(txn, key, write, procedures, pending),
            write => self.write_key(txn, key, write, pending),
        };

        pending.unlist();
        outcome
    }

    /// Runs a procedure that may write, and leaves its reply in `pending`.
    #[inline]
    fn write_call(
        &mut self,
        txn: &mut Txn<'_>,
        call: &ByteString,
        procedures: &dyn Procedures,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let mut keys = Keys::new(self, txn, pending);
        let reply = procedures.call(&call.0, &mut keys);
        let reply = keys.finish(reply);
        drop(keys);
        pending.outcome.said = ByteString(reply?);
        Ok(())
    }

    /// Executes a write through the application, so that it can take the notes.
    #[inline]
    fn write_with_notes(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        write: &Write,
        procedures: &dyn Procedures,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let mut keys = Keys::new(self, txn, pending).unmetered();
        let outcome = procedures.write(key, write, &mut keys);
        let written = keys.finish(outcome)?;
        pending.outcome = written;
        Ok(())
    }

    /// Passes the keys to `work`.
    #[inline]
    pub(crate) fn execute<R>(
        &mut self,
        txn: &mut Txn<'_>,
        pending: &mut PendingWrite,
        work: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Result<R, Failure> {
        self.checksums.begin();
        let mut keys = Keys::new(self, txn, pending);
        let result = work(&mut keys);
        let mut result = keys.finish(result);
        drop(keys);
        if self.feeds.is_some()
            && result.is_ok()
            && let Err(failure) = self.write_feed_entries(txn, pending)
        {
            result = Err(failure);
        }
        self.end_write(txn, result.as_ref().err());
        result
    }

    /// Runs a read-only procedure and returns its reply.
    pub(crate) fn call_read_only(
        &mut self,
        txn: &mut Txn<'_>,
        call: &ByteString,
        procedures: &dyn Procedures,
        env: WriteEnv,
    ) -> Result<ByteString, Failure> {
        self.read_keys(txn, env, |keys| procedures.look(&call.0, keys)).map(ByteString)
    }

    /// Passes the keys to `read`, which cannot write them.
    pub(crate) fn read_keys<R>(
        &mut self,
        txn: &mut Txn<'_>,
        env: WriteEnv,
        read: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Result<R, Failure> {
        let mut pending = PendingWrite::new(env);
        let mut keys = Keys::new(self, txn, &mut pending).into_read_only();
        let result = read(&mut keys);
        keys.finish(result)
    }
}

impl<'s> CallSpan<'s> {
    /// Passes the keys of all partitions to `work`, and ends the transaction. If the work fails, or has missed a
    /// partition, it is rolled back.
    pub(crate) fn execute<R>(
        &mut self,
        txn: &mut Txn<'s>,
        pending: &mut PendingWrite,
        work: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> (Result<R, Failure>, SpanOutcome) {
        let mut result = Err(Failure::NotOfOneKey);
        if self.enter_home() {
            let is_read_only = self.is_read_only();
            let mut keys = Keys::within(CallScope::Many(self), txn, pending);
            if is_read_only {
                keys = keys.into_read_only();
            }
            let unchecked = work(&mut keys);
            result = keys.finish(unchecked);
        }
        let touched_partitions = self.touched_partitions.take();
        for (id, _) in &touched_partitions {
            if let Some(partition) = self.get_mut(*id)
                && partition.feeds.is_some()
                && result.is_ok()
            {
                partition.checksums.begin_once();
                if let Err(failure) = partition.write_feed_entries(txn, pending) {
                    result = Err(failure);
                }
            }
        }

        // The work may have ignored an error, so a missed partition or a spent budget overrides its result.
        let unavailable_partition = self.unavailable_partition.get();
        if unavailable_partition.is_some() {
            result = Err(Failure::NotOfOneKey);
        } else if result.is_ok()
            && let Err(error) = txn.check_budget(0)
        {
            result = Err(error.into());
        }
        let is_over_budget = txn.is_over_budget();
        for (id, _) in &touched_partitions {
            if let Some(partition) = self.get_mut(*id) {
                partition.end_write(txn, result.as_ref().err());
            }
        }

        // Ending the transaction takes records too, and must not fail for lack of budget.
        txn.set_budget(None);
        // The edits are undone first, since a partition that aborts reloads its state from the records.
        if result.is_err() {
            txn.abort();
        }
        let mut changed_partitions = smallvec::SmallVec::new();
        for (id, _) in &touched_partitions {
            let Some(partition) = self.get_mut(*id) else { continue };
            if result.is_ok() {
                if partition.commit(txn) {
                    changed_partitions.push(*id);
                }
            } else if let Err(error) = partition.abort(txn) {
                result = Err(error.into());
            }
            partition.mark_observed();
        }
        txn.commit();
        let outcome = SpanOutcome { touched_partitions, changed_partitions, unavailable_partition, is_over_budget };
        (result, outcome)
    }
}

/// The partitions that a call has used or needed.
#[derive(Debug, Default)]
pub(crate) struct SpanOutcome {
    pub(crate) touched_partitions: Touched,
    pub(crate) changed_partitions: smallvec::SmallVec<[PartitionId; 16]>,
    pub(crate) unavailable_partition: Option<PartitionId>,
    /// Whether it failed because it read or edited more records than allowed on this thread.
    pub(crate) is_over_budget: bool,
}

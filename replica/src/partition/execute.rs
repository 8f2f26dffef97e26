//! The entry points of writes and calls. They give the application's procedures access to the keys.

use std::collections::BTreeSet;

use crate::id::PartitionId;
use crate::message::Change;
use crate::operation::{ByteString, Failure, Write, Written};
use crate::partition::Partition;
use crate::partition::keys::Keys;
use crate::partition::pending::{PendingWrite, WriteEnv};
use crate::partition::procedure::Procedures;
use crate::partition::reach::{CallScope, CallSpan, Sizes};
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
        let watched = op.procedures.is_watched();
        let mut pending = PendingWrite::with_notes(op.env, watched);
        self.checksums.begin();
        let outcome = match op.write {
            Write::Clear => self.clear(txn, None, &mut pending),
            Write::ClearNamespace(namespace) => self.clear(txn, Some(*namespace), &mut pending),
            Write::Call(call) => {
                let mut keys = Keys::new(self, txn, &mut pending);
                let reply = op.procedures.call(&call.0, &mut keys);
                keys.finish(reply).map(|reply| pending.outcome.said = ByteString(reply))
            }
            write if watched => {
                let mut keys = Keys::new(self, txn, &mut pending).unmetered();
                op.procedures.write(key, write, &mut keys).map(|written| pending.outcome = written)
            }
            write => self.write_key(txn, key, write, &mut pending),
        };
        self.end_write(txn, outcome.as_ref().err());
        outcome.map(|()| (pending.outcome, pending.changes))
    }

    /// Runs a read-only procedure and returns its reply.
    pub(crate) fn call_read_only(
        &mut self,
        txn: &mut Txn<'_>,
        call: &ByteString,
        procedures: &dyn Procedures,
        env: WriteEnv,
    ) -> Result<ByteString, Failure> {
        let mut pending = PendingWrite::new(env);
        let mut keys = Keys::new(self, txn, &mut pending).into_read_only();
        let reply = procedures.look(&call.0, &mut keys);
        keys.finish(reply).map(ByteString)
    }
}

impl CallSpan<'_> {
    /// Executes a call, and adds the metadata of the partitions that it has changed to its edits. If it fails, or has
    /// missed a partition, it is rolled back. `txn` must be empty.
    pub(crate) fn call(
        self,
        txn: &mut Txn<'_>,
        call: &[u8],
        procedures: &dyn Procedures,
        env: WriteEnv,
    ) -> (Result<Written, Failure>, SpanOutcome) {
        let start = txn.savepoint();
        let mut pending = PendingWrite::with_notes(env, procedures.is_watched());
        // `Keys` needs all its borrows to be equally short.
        let CallSpan {
            partitions_by_core: mut cores,
            busy_partitions: held_by_jobs,
            partition_of: locate,
            last_used_partition: current,
            touched_partitions: touched,
            sizes_before,
            unavailable_partition: unavailable,
        } = self;
        let borrowed = cores.iter_mut().map(|core| &mut **core).collect();
        let span = CallSpan {
            partitions_by_core: borrowed,
            busy_partitions: held_by_jobs,
            partition_of: locate,
            last_used_partition: current,
            touched_partitions: touched,
            sizes_before,
            unavailable_partition: unavailable,
        };
        let mut keys = Keys::within(CallScope::Many(Box::new(span)), txn, &mut pending);
        let reply = procedures.call(call, &mut keys);
        let reply = keys.finish(reply);
        let CallScope::Many(span) = keys.into_partitions() else { unreachable!("the reach of a call does not change") };
        let CallSpan {
            busy_partitions: held_by_jobs,
            last_used_partition: current,
            touched_partitions: touched,
            sizes_before,
            unavailable_partition: unavailable,
            ..
        } = *span;
        let mut span = CallSpan {
            partitions_by_core: cores,
            busy_partitions: held_by_jobs,
            partition_of: locate,
            last_used_partition: current,
            touched_partitions: touched,
            sizes_before,
            unavailable_partition: unavailable,
        };
        let mut reply = match span.unavailable_partition.get() {
            Some(_) => Err(Failure::NotOfOneKey),
            None => reply.and_then(|reply| Ok(txn.check_budget(0).map(|()| reply)?)),
        };
        let is_over_budget = txn.is_over_budget();
        let touched = span.touched_partitions.take();
        let sizes = std::mem::take(&mut span.sizes_before);
        for id in sizes.keys() {
            span.get_mut(*id).into_iter().for_each(|it| it.end_write(txn, reply.as_ref().err()));
        }
        txn.set_budget(None);
        if reply.is_err() {
            txn.roll_back(&start);
        }
        for id in &touched {
            let Some(partition) = span.get_mut(*id) else { continue };
            match &reply {
                Ok(_) => partition.save_meta(txn),
                Err(_) if partition.is_dirty() => reply = partition.roll_back(txn).map_err(Failure::from).and(reply),
                Err(_) => partition.abort_event(),
            }
            partition.mark_observed();
        }
        let written = reply.map(|reply| Written { said: ByteString(reply), ..pending.outcome });
        (
            written,
            SpanOutcome {
                touched_partitions: touched,
                sizes_before: sizes,
                unavailable_partition: span.unavailable_partition.get(),
                is_over_budget,
            },
        )
    }
}

/// The partitions that a call has used or needed.
#[derive(Debug, Default)]
pub(crate) struct SpanOutcome {
    /// The bytes and record count of each partition before the procedure could first change it.
    pub(crate) sizes_before: Sizes,
    pub(crate) touched_partitions: BTreeSet<PartitionId>,
    pub(crate) unavailable_partition: Option<PartitionId>,
    /// Whether it failed because it read or edited more records than allowed on this thread.
    pub(crate) is_over_budget: bool,
}

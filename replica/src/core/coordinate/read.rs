//! Executes reads. A read waits in its pipeline until it has passed its [`barrier`], and then runs once, on this node's copy.
//! Under a [`confirmation`], many reads share one barrier, and need no requests.
//!
//! Only if this copy is partial or far behind, [`merged`] answers from the states of the key on several nodes instead.

mod answers;
mod barrier;
mod confirmation;
mod merged;
mod read_repair;
mod write_back;

use std::sync::Arc;

use crate::core::coordinate::{Caller, Coordinator, Origin, Task};
use crate::core::local::turn_state::TurnState;
use crate::core::{Brief, RequestId, Reservation};
use crate::id::PartitionId;
use crate::operation::{Answer, ByteString, CELL_BYTES, Exposure, Failure, Found, Operation, Read, Request};
use crate::partition::calls::procedure::Procedures;
use crate::partition::{Partition, WriteEnv};
use crate::quorum::{AckLevel, Holder, Nodes, Receipt};
use crate::store::Txn;
use crate::vector_clock::Context;

pub(super) use barrier::{Barrier, CoordinatorClock, Passage};
pub(super) use confirmation::Confirmations;
pub use confirmation::{Confirmation, RoundId};
pub(super) use merged::MergedRead;
pub(super) use write_back::WriteBack;

/// No result in a smaller partition is worth a look-up of its size.
const SMALL_PARTITION_BYTES: u64 = 64 * 1024;

/// Returns whether a request reads a single key. A call without a key may use any of its partition.
fn is_of_one_key(request: &Request) -> bool {
    match &request.operation {
        Operation::Read(Read::Call(_)) => !request.key.is_empty(),
        Operation::Read(_) => true,
        _ => false,
    }
}

/// The outcome of a barrier that a read has passed.
pub(super) struct ReadQuorum {
    receipt: Receipt,
    /// For a write-back read: the other nodes that have all of this copy.
    sharing: Nodes,
    declined_by: Nodes,
}

impl Coordinator<'_> {
    /// Executes a read that has passed its barrier.
    #[inline]
    pub(super) fn execute_read(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        caller: Caller,
        request: Box<Request>,
        barrier: &Barrier,
    ) {
        let need = task.required_quorum;
        let wants_value_only = !need.write_back && !task.has_session;
        if let Caller::Brief(id) = caller
            && wants_value_only
            && self.read_plain_value(turn, id, &request)
        {
            return;
        }
        let mut nodes = barrier.covered(self.local.me.node);
        if need.max_count() == 1 {
            nodes.truncate(1);
        }
        let holder = |node| Holder { node, part: self.local.role_of(node, task.partition), medium: AckLevel::Memory };
        let receipt = Receipt { holders: nodes.into_iter().map(holder).collect() };
        let sharing = match self.local.clock(task.partition) {
            Some(clock) if need.write_back => barrier.sharing(clock),
            _ => Nodes::new(),
        };
        self.read_or_fail(
            turn,
            task,
            *request,
            Some(ReadQuorum { receipt, sharing, declined_by: barrier.declined() }),
            None,
        );
    }

    /// Ends a read of one cell with a brief. Returns `false` unless its key is plain, and its answer need not wait for a flush.
    #[inline]
    fn read_plain_value(&mut self, turn: &TurnState<'_>, id: RequestId, request: &Request) -> bool {
        let Operation::Read(Read::Cells(cells)) = &request.operation else { return false };
        let ([cell], Some(copy)) = (&cells[..], self.local.partitions.get(request.partition)) else { return false };
        if self.local.unflushed_batch_of(request.partition).is_some() {
            return false;
        }
        let txn = Txn::new(turn.store, &self.local.table);
        let Ok(Some((kind, bytes))) = copy.read_plain_value(&txn, &request.key, turn.now.wall_ms, cell) else {
            return false;
        };
        let size = CELL_BYTES + cell.name.len() + bytes.as_ref().map_or(0, Vec::len);
        if size > copy.limits.request_bytes {
            return false;
        }
        self.state.pipelines.result_bytes += size;
        self.state.briefs.push((id, Brief::of_value(kind, bytes, self.local.read_budget.reserve_if_large(size))));
        true
    }

    /// Reads this node's copy, unless a job has `found` the result, and answers. Without a `quorum` it starts a merged read.
    /// A long read becomes a job.
    pub(super) fn read_or_fail(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        request: Request,
        quorum: Option<ReadQuorum>,
        found: Option<Found>,
    ) {
        let Operation::Read(read) = &request.operation else { return };
        let partition = task.partition;
        if task.exposure == Exposure::Events
            && let Some(copy) = self.local.partitions.get(partition)
        {
            copy.mark_observed();
        }
        let may_be_job = match read {
            Read::Cells(_) => false,
            Read::Call(call) => self.local.procedures.may_become_job(&call.0),
            _ => true,
        };
        // Without a budget, the read runs to its end in this turn.
        let budget = if may_be_job && self.local.is_readable_owner(partition) {
            self.local.record_budget(turn, partition)
        } else {
            None
        };

        let (failure, quorum) = match quorum {
            Some(quorum) => {
                let outcome = match found {
                    Some(found) => Ok(found),
                    None => self.read_copy(turn, partition, &request.key, read, budget),
                };
                match outcome {
                    Ok(found) => return self.answer_read(turn, task, &request, quorum, found),
                    Err(failure) => (failure, Some(quorum)),
                }
            }
            None => match self.read_own_state(turn, &request, budget, found) {
                Ok(own) => return self.start_merged_read(turn, task, request, own),
                Err(failure) => (failure, None),
            },
        };
        if turn.is_over_budget {
            self.read_as_job(turn, task, request, quorum);
        } else {
            self.fail_or_forward(turn, task.origin, request, failure);
        }
    }

    /// Reads this node's copy. Sets `turn.is_over_budget` if that needs more records than `budget`.
    #[inline]
    fn read_copy(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        key: &[u8],
        read: &Read,
        budget: Option<u64>,
    ) -> Result<Found, Failure> {
        let now_ms = turn.now.wall_ms;
        // A read of named cells has no budget, and nothing to commit.
        if let (Read::Cells(_), Some(copy)) = (read, self.local.partitions.get(partition)) {
            turn.is_over_budget = false;
            return copy.read(&Txn::new(turn.store, &self.local.table), key, read, now_ms);
        }
        let procedure = self.prepare_procedure(turn, read);
        self.local.transact_within(turn, partition, budget, |copy, txn| procedure.read(copy, txn, key, read, now_ms))
    }

    fn answer_read(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        request: &Request,
        quorum: ReadQuorum,
        mut found: Found,
    ) {
        let partition = task.partition;
        let size = found.size_bytes();
        self.state.pipelines.result_bytes += size;
        self.state.recent_result_bytes = size.max(self.state.recent_result_bytes / 2);
        // A forwarding node keeps the clock, so that a hedged read shows no less later.
        let is_forwarded = matches!(task.origin, Origin::Node(..));
        found.seen = self.session_clock(partition, task.has_session || is_forwarded);
        if task.required_quorum.write_back {
            return self.write_back_own_copy(turn, task, request, quorum, found);
        }
        if is_forwarded {
            // That node should have the deltas of all that it is shown.
            self.replication.bundles.send_before(partition, turn.out);
        }
        found.receipt = quorum.receipt;
        self.answer_when_durable(turn, task.origin, partition, Answer::Found(found));
    }

    /// Returns the clock for a session's answer.
    pub(super) fn session_clock(&self, partition: PartitionId, has_session: bool) -> Option<Box<Context>> {
        if has_session { self.local.clock(partition).cloned().map(Box::new) } else { None }
    }

    /// Reserves the memory that a read will need, so that the shell does not start a thousand large ones at once.
    #[inline]
    pub(super) fn reserve_for_result(&self, turn: &TurnState<'_>, request: &Request) -> Option<Reservation> {
        let Operation::Read(read) = &request.operation else { return None };
        let copy = self.local.partitions.get(request.partition)?;
        if copy.bytes().is_some_and(|bytes| bytes < SMALL_PARTITION_BYTES) {
            return None;
        }
        let bytes = match read {
            Read::Cells(cells) => copy.stored_bytes(&Txn::new(turn.store, &self.local.table), &request.key, cells),
            Read::Summary => 0,
            // Only executing it would tell.
            _ => self.state.recent_result_bytes,
        };
        self.local.read_budget.reserve_if_large(bytes)
    }

    /// Prepares the read's procedure call, if it has one.
    pub(super) fn prepare_procedure(&mut self, turn: &TurnState<'_>, read: &Read) -> ReadProcedure {
        let Read::Call(call) = read else { return ReadProcedure(None) };
        ReadProcedure(Some((call.clone(), Arc::clone(&self.local.procedures), self.local.read_env(turn.now.wall_ms))))
    }
}

/// A read-only procedure call and its time.
pub(super) struct ReadProcedure(Option<(ByteString, Arc<dyn Procedures>, WriteEnv)>);

impl ReadProcedure {
    /// Reads a key, and adds the procedure's reply.
    pub(super) fn read(
        &self,
        copy: &mut Partition,
        txn: &mut Txn<'_>,
        key: &[u8],
        read: &Read,
        now_ms: u64,
    ) -> Result<Found, Failure> {
        let found = copy.read(txn, key, read, now_ms)?;
        self.run(copy, txn, found)
    }

    fn run(&self, partition: &mut Partition, txn: &mut Txn<'_>, found: Found) -> Result<Found, Failure> {
        let Some((call, procedures, env)) = &self.0 else { return Ok(found) };
        Ok(Found { said: partition.call_read_only(txn, call, procedures.as_ref(), *env)?, ..found })
    }
}

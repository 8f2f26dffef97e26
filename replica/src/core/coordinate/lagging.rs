//! Answers quorum reads that have found a difference between copies.
//!
//! No single key is repaired, because that would store a part of a write. Each node that is behind pulls instead. If this
//! node is behind, the answer waits for its pull, so that a write which follows the read replaces all that it showed. If
//! the pull takes long, the read is answered from the merged states of the owners, which is whole for one key.

use crate::context::Context;
use crate::core::coordinate::read::{PendingRead, may_be_partial};
use crate::core::coordinate::session::WriteBack;
use crate::core::coordinate::{Awaited, PendingRequest, Task};
use crate::core::durability::WaitFor;
use crate::core::{Core, TurnState};
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::operation::{Answer, ByteString, Failure, Found, Operation, Read, Request};
use crate::partition::{KeyView, Partition};
use crate::quorum::{Quorum, QuorumCounts, QuorumKind};
use crate::store::{MemoryStore, Table, Txn};

/// The longest wait for a pull. A read also waits for at most half of its remaining time.
const MAX_WAIT_MS: u64 = 1_000;

/// A read that has its quorum, and waits for this copy to catch up.
#[derive(Debug)]
pub(in crate::core) struct LaggingRead {
    pending: PendingRequest,
    /// The events that the other nodes had. Empty if none of them would change the result.
    target: Context,
    wait_until_ms: u64,
}

impl Core {
    pub(super) fn finish_differing_read(&mut self, turn: &mut TurnState<'_>, pending: PendingRequest) {
        let (Awaited::Read(reading), Some(view)) = (&pending.awaited, self.view.clone()) else { return };
        let partition = pending.partition;
        let is_changed = |merged: &KeyView| merged.digest() != reading.own_digest;
        let is_owner = |node| view.replicas(partition).serving.contains(node);
        let is_stale = !reading.has_merged
            || reading.merged_state.as_deref().is_some_and(is_changed)
            || !reading.unmerged_clock.is_empty()
            || !reading.nodes_ahead.iter().all(|(node, _)| is_owner(node));
        let mut target = Context::new();
        for (node, clock) in reading.nodes_ahead.iter().filter(|_| is_stale) {
            target.union(clock);
            let should_pull = |local: &Partition| local.can_pull() && local.is_behind(*node, clock);
            if self.is_readable_owner(partition) && self.partitions.get(partition).is_some_and(should_pull) {
                self.pull(turn, partition, *node);
            }
        }
        let me = self.me.node;
        for node in pending.receipt.all().into_iter().filter(|node| *node != me) {
            self.send_clock(turn, &view, partition, node, true);
        }
        let wait_ms = (pending.deadline_ms.saturating_sub(turn.now.mono_ms) / 2).min(MAX_WAIT_MS);
        self.resume_lagging_read(turn, LaggingRead { pending, target, wait_until_ms: turn.now.mono_ms + wait_ms });
    }

    pub(super) fn resume_lagging_reads(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        for lagging in self.lagging_reads.remove(&partition).unwrap_or_default() {
            self.resume_lagging_read(turn, lagging);
        }
    }

    fn resume_lagging_read(&mut self, turn: &mut TurnState<'_>, lagging: LaggingRead) {
        let LaggingRead { pending, target, wait_until_ms } = &lagging;
        let partition = pending.partition;
        let (Awaited::Read(reading), Some(local)) = (&pending.awaited, self.partitions.get(partition)) else { return };
        let is_readable = self.is_readable_owner(partition) && !local.is_in_step();
        let has_caught_up = is_readable && local.clock().has_all_of(target);
        let can_catch_up_soon = || is_readable && !local.is_far_behind() && !local.is_blocked_on(target);
        // Without a merged state, only this copy can show what the other owners have.
        let misses_owner = || !local.clock().has_all_of(&reading.unmerged_clock) && pending.required_quorum.is_strict;
        let runs_call_here = matches!(reading.read, Read::Call(_)) && reading.has_merged && !reading.omits_own_copy;
        let must_wait = !has_caught_up
            && (misses_owner() || (local.is_in_step() && (runs_call_here || !reading.unmerged_clock.is_empty())));
        let now_ms = turn.now.mono_ms;
        let may_wait = now_ms < *wait_until_ms && can_catch_up_soon();
        if let Some(task) = reading
            .fallback
            .filter(|_| !has_caught_up && !may_wait && !local.is_in_step() && !self.jobs.is_busy(partition))
        {
            let task = Task { timeout_ms: pending.deadline_ms.saturating_sub(now_ms), ..task };
            let request = request_of(task, reading);
            self.read_or_fail(turn, task, request, None);
        } else if must_wait && now_ms >= pending.deadline_ms {
            turn.out.push(pending.origin.fail(self.no_quorum(partition, pending.required_quorum, Vec::new(), false)));
        } else if must_wait || (!has_caught_up && may_wait) {
            self.lagging_reads.entry(partition).or_default().push(lagging);
        } else {
            let rereads = has_caught_up && !target.is_empty();
            self.answer_differing_read(turn, lagging.pending, rereads);
        }
    }

    /// Answers from the merged state, or from this copy if it `has_caught_up` with nodes whose states are not in that.
    fn answer_differing_read(&mut self, turn: &mut TurnState<'_>, mut pending: PendingRequest, has_caught_up: bool) {
        let partition = pending.partition;
        let Awaited::Read(reading) = &mut pending.awaited else { return };
        let mut shown_clock = self.partitions.get(partition).map(|local| local.clock().clone()).unwrap_or_default();
        let has_session = reading.local_result.seen.is_some();
        let is_merged = |(_, clock): &(_, Context)| {
            reading.has_merged && reading.merged_state.as_ref().is_some_and(|view| view.clock.covers(clock))
        };
        let is_all_merged = reading.nodes_ahead.iter().all(is_merged);
        let rereads = has_caught_up && (!is_all_merged || matches!(reading.read, Read::Call(_)));
        let is_whole_key = !rereads && reading.has_merged;
        let found = if rereads {
            let procedure = self.prepare_procedure(turn, &reading.read);
            let now_ms = turn.now.wall_ms;
            self.transact(turn, partition, |p, txn| {
                let found = p.read(txn, &reading.key, &reading.read, now_ms)?;
                procedure.run(p, txn, found)
            })
        } else if let Some(view) = reading.merged_state.take_if(|_| reading.has_merged) {
            shown_clock.union(&view.clock);
            self.found_in_merged(turn, partition, reading, *view)
        } else {
            Ok(reading.take_local_result())
        };
        let found = match found {
            Ok(found) if may_be_partial(&reading.read, &found, &pending.receipt) => {
                Err(self.no_quorum(partition, pending.required_quorum, Vec::new(), false))
            }
            Ok(found) if is_whole_key => Ok(reading.read.select_from(found)),
            found => found,
        };
        let found = match found {
            Ok(found) => found,
            Err(failure) => return turn.out.push(pending.origin.fail(failure)),
        };
        let result = Found { seen: has_session.then(|| Box::new(shown_clock.clone())), ..found };
        let PendingRequest { origin, deadline_ms, required_quorum, .. } = pending;
        if required_quorum.write_back {
            let declined_by = pending.declined_by;
            let merged_clock = shown_clock;
            let write_back =
                WriteBack { origin, deadline_ms, required_quorum, partition, result, merged_clock, declined_by };
            return self.start_write_back(turn, write_back);
        }
        let answer = origin.answer(Answer::Found(Found { receipt: pending.receipt, ..result }));
        self.emit_after(turn, WaitFor::Promised(self.last_batch_of(partition)), answer);
    }

    /// Returns all cells of the merged state, with the reply of the read's procedure.
    fn found_in_merged(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        reading: &mut PendingRead,
        view: KeyView,
    ) -> Result<Found, Failure> {
        let is_own_state = !reading.omits_own_copy && view.digest() == reading.own_digest;
        let own = std::mem::take(&mut reading.local_result);
        let said = match &reading.read {
            Read::Call(_) if !is_own_state => self.reply_from_merged(turn, partition, reading, &view)?,
            _ => own.said.clone(),
        };
        let merged = view.found(turn.now.wall_ms);
        // A few cells do not determine the key's type. If the merge did not change them, the local record does.
        let keeps_summary = is_own_state && matches!(reading.read, Read::Cells(_));
        Ok(if keeps_summary { Found { cells: merged.cells, ..own } } else { Found { said, ..merged } })
    }

    /// Runs the read's procedure on the merged state, which is applied to this copy or an empty one, and rolled back.
    fn reply_from_merged(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        reading: &PendingRead,
        view: &KeyView,
    ) -> Result<ByteString, Failure> {
        let procedure = self.prepare_procedure(turn, &reading.read);
        let run = |local: &mut Partition, txn: &mut Txn<'_>| -> Result<(), RolledBack> {
            local.repair(txn, &view.state, &view.clock)?;
            Err(RolledBack(procedure.run(local, txn, Found::default()).map(|found| found.said)))
        };
        let outcome = if reading.omits_own_copy {
            let store = MemoryStore::new();
            run(
                &mut Partition::load(partition, self.me, self.settings.limits(), &store)?,
                &mut Txn::new(&store, &std::cell::RefCell::new(Table::new([partition]))),
            )
        } else {
            self.transact(turn, partition, run)
        };
        outcome.err().map_or(Err(Failure::NotUnderstood), |RolledBack(reply)| reply)
    }
}

/// Rebuilds the request of a read.
fn request_of(task: Task, reading: &PendingRead) -> Request {
    let QuorumCounts { nodes, owners, is_strict, write_back, locality, .. } = task.required_quorum;
    let kind = if is_strict { QuorumKind::Strict } else { QuorumKind::Sloppy };
    Request {
        quorum: Quorum { nodes: Some(nodes), owners: Some(owners), on_disk: None, kind, write_back, locality },
        session: reading.local_result.seen.clone(),
        ..Request::new(task.partition, reading.key.clone(), Operation::Read(reading.read.clone()))
    }
}

/// A procedure's outcome, passed as an error so that the temporary merge is rolled back.
struct RolledBack(Result<ByteString, Failure>);

impl From<StoreError> for RolledBack {
    fn from(error: StoreError) -> Self {
        Self(Err(error.into()))
    }
}

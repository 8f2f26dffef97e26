//! Calls on the keys of several partitions, for a cluster of one node.
//!
//! Nothing is replicated then, so a call can change any partitions of any of the node's cores in one transaction. The
//! shell gives it exclusive use of those cores, and must make their batches durable together.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::core::coordinate::CALL_BYTES_PER_RECORD;
use crate::core::local::checkpoint::take_edits;
use crate::core::local::durability::WaitFor;
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, Core, Declined, Executed, Now, RequestId};
use crate::id::{Author, PartitionId};
use crate::operation::{Answer, ByteString, Failure, Written};
use crate::partition::calls::procedure::Procedures;
use crate::partition::{CallSpan, Keys, Locate, Partitions, PendingWrite, SpanOutcome, WriteEnv};
use crate::quorum::{AckLevel, Holder, Part, Quorum, Receipt};
use crate::store::{Batch, Edits, Store, Table, Txn};
use crate::vector_clock::MAX_RUN_EVENTS;

/// A [call](Procedures::call) that may use the keys of any partition.
#[derive(Clone)]
pub struct CrossCall {
    /// The id that its answer carries.
    pub id: RequestId,
    /// The call, in the application's encoding.
    pub call: Arc<[u8]>,
    /// The partitions that it is known to need; at least one.
    pub partitions: Vec<PartitionId>,
    /// The required quorum.
    pub quorum: Quorum,
    /// Finds the partitions of its keys.
    pub locate: Arc<Locate>,
    /// See [`Request::author`](crate::Request::author).
    pub author: Author,
}

/// The outcome of [`Core::call_across`]. Unless it is `Done`, nothing was changed.
#[derive(Debug)]
#[non_exhaustive]
#[must_use]
pub enum Crossed {
    /// The call has ended.
    Done {
        /// The batch of each core, if it has one. The shell must write all or none, and may report one as flushed only
        /// with the others. A batch of the first core may be empty, and so are all of cores with a [log](Core::use_wal).
        batches: Vec<Option<Batch>>,
        /// The answer, unless the first core holds it until its batch is flushed.
        answer: Option<Answer>,
    },
    /// It needs a partition of another core.
    NeedsAllCores,
    /// It needs a partition that belongs to a job, or a core has no view yet. Try again later.
    Busy,
    /// The cluster has other nodes.
    NotAlone,
    /// It is too long to be done in place. The shell must run the job and [finish](Core::finish_across) it.
    Long(CrossJob),
}

/// A long [`CrossCall`] with copies of its partitions, which wait meanwhile.
#[must_use = "its partitions wait until they are released"]
pub struct CrossJob {
    /// The procedure to run, with its arguments and the partitions that it needs.
    call: CrossCall,
    /// For each core, copies of the partitions that the call works on, and their table.
    shares: Vec<(Partitions, RefCell<Table>)>,
    uses_wal: bool,
    env: WriteEnv,
    procedures: Arc<dyn Procedures>,
}

/// The result of a [`CrossJob`].
#[must_use = "its partitions wait until they are released"]
pub struct CrossJobResult {
    job: CrossJob,
    /// `None` if it needed a partition that it did not have.
    outcome: Option<Result<Written, Failure>>,
    spanned: SpanOutcome,
    edits_by_core: Vec<Edits>,
}

impl fmt::Debug for CrossCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CrossCall({:?})", self.id)
    }
}

impl fmt::Debug for CrossJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CrossJob({:?})", self.call.id)
    }
}

impl fmt::Debug for CrossJobResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CrossJobResult({:?})", self.job.call.id)
    }
}

fn into_written(reply: Vec<u8>, pending: PendingWrite) -> Written {
    Written { said: ByteString(reply), ..pending.outcome }
}

impl CrossJob {
    /// Iterates over the partitions whose records it reads. The shell must [release](Core::release_partition) each after
    /// the job.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.shares.iter().flat_map(|(copies, _)| copies.iter().map(|copy| copy.id))
    }

    /// Does the work. `store` must hold the records of its partitions.
    pub fn run(mut self, store: &dyn Store) -> CrossJobResult {
        let (copies, tables): (_, Vec<_>) = self.shares.iter_mut().map(|(copies, table)| (copies, &*table)).unzip();
        let mut pending = PendingWrite::with_notes(self.env, self.procedures.is_watched());
        let locates_stored_names = self.procedures.locates_stored_names();
        let home = self.call.partitions[0];
        let (written, spanned) = CallSpan::new(copies, &[], &*self.call.locate, locates_stored_names, home).execute(
            &mut Txn::across(store, &tables),
            &mut pending,
            |keys| self.procedures.call(&self.call.call, keys),
        );
        let outcome =
            spanned.unavailable_partition.is_none().then(|| written.map(|reply| into_written(reply, pending)));
        let mut edits_by_core = vec![Edits::new(); self.shares.len()];
        if !self.uses_wal {
            for ((copies, table), edits) in self.shares.iter_mut().zip(&mut edits_by_core) {
                copies.iter_mut().for_each(|copy| take_edits(copy, table.get_mut(), edits));
            }
        }
        CrossJobResult { job: self, outcome, spanned, edits_by_core }
    }
}

impl CrossJobResult {
    /// Returns the edits of the batch that each core writes if the result is committed.
    #[must_use]
    pub fn edits(&self) -> &[BTreeMap<Vec<u8>, Option<Vec<u8>>>] {
        &self.edits_by_core
    }
}

/// The partitions that a call can use.
#[derive(Clone, Copy)]
struct Reach<'a> {
    /// The partition that it starts in.
    home: PartitionId,
    /// Finds the partitions of its keys.
    locate: &'a Locate,
    /// The partitions that jobs have reserved.
    busy: &'a [PartitionId],
}

impl Core {
    /// As [`Turn::execute`](crate::Turn::execute), with the keys of all partitions of these cores, which must have a
    /// [log](Core::use_wal). `store` must hold the records of all. The shell must store their logs atomically.
    ///
    /// # Errors
    /// [`Declined`] unless this is the only node, and the work is short, succeeds and needs no other core.
    ///
    /// # Panics
    /// If there is no core, or one has no log.
    pub fn execute_across<R>(
        cores: &mut [&mut Core],
        now: Now,
        (home, locate): (PartitionId, &Locate),
        store: &dyn Store,
        work: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Result<Executed<R>, Declined> {
        assert!(cores.iter().all(|core| core.local.uses_wal()), "only a log reports the changes");
        let has_dots =
            |core: &&mut Core| core.local.partitions.get(home).is_none_or(|it| it.minted() < MAX_RUN_EVENTS / 2);
        if !cores.iter().all(|core| core.executes_at_once() && has_dots(core)) {
            return Err(Declined::NeedsRequest);
        }
        let busy = Self::busy_partitions(cores);
        let mut pending =
            PendingWrite::with_notes(Self::shared_env(cores, now), cores[0].local.procedures.is_watched());
        pending.set_direct();
        let budget = cores[0].local.settings.job_records;
        let (outcome, spanned) =
            Self::attempt_across(cores, Reach { home, locate, busy: &busy }, store, &mut pending, budget, work);
        Self::number_batches(cores, &spanned);
        match (spanned.unavailable_partition, outcome) {
            (Some(missed), _) if !busy.contains(&missed) => Err(Declined::NeedsAllCores),
            (_, Ok(result)) => Ok(Executed { result, last_event: pending.last_event }),
            (None, Err(failure)) if !spanned.is_over_budget => Err(Declined::Failed(failure)),
            _ => Err(Declined::NeedsRequest),
        }
    }

    pub(super) fn busy_partitions(cores: &[&mut Core]) -> Vec<PartitionId> {
        let mut busy = Vec::new();
        cores
            .iter()
            .filter(|core| !core.local.jobs.is_idle())
            .for_each(|core| busy.extend(core.local.jobs.partitions()));
        busy
    }

    /// Returns the time of a call, which follows the earlier writes of every core, and precedes their later ones.
    fn shared_env(cores: &mut [&mut Core], now: Now) -> WriteEnv {
        let (first, others) = cores.split_first_mut().expect("there is a core");
        let mut env = first.local.env(now);
        if !others.is_empty() {
            others.iter_mut().for_each(|core| env.timestamp = env.timestamp.max(core.local.env(now).timestamp));
            cores.iter_mut().for_each(|core| core.local.observe_hlc(env.timestamp, now.wall_ms));
        }
        env
    }

    /// Executes work in place, within a budget of records.
    fn attempt_across<R>(
        cores: &mut [&mut Core],
        reach: Reach<'_>,
        store: &dyn Store,
        pending: &mut PendingWrite,
        budget: Option<u64>,
        work: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> (Result<R, Failure>, SpanOutcome) {
        let locates_stored_names = cores[0].local.procedures.locates_stored_names();
        let mut partitions = SmallVec::new();
        let mut tables = SmallVec::<[_; 2]>::new();
        for core in cores {
            partitions.push(&mut core.local.partitions);
            tables.push(&core.local.table);
        }
        let mut txn = Txn::across(store, &tables);
        txn.set_budget(budget);
        CallSpan::new(partitions, reach.busy, reach.locate, locates_stored_names, reach.home)
            .execute(&mut txn, pending, work)
    }

    /// Gives each core that a call has changed a new batch, and returns which those are.
    pub(super) fn number_batches(cores: &mut [&mut Core], spanned: &SpanOutcome) -> SmallVec<[bool; 8]> {
        cores.iter_mut().map(|core| core.local.end_call_across(spanned)).collect()
    }

    /// Executes a call on the partitions of these cores, of which the first answers. `store` must hold the records of all.
    ///
    /// # Panics
    /// If there is no core, or the call names no partition.
    pub fn call_across(
        cores: &mut [&mut Core],
        now: Now,
        call: &CrossCall,
        store: &dyn Store,
        may_be_job: bool,
    ) -> Crossed {
        let failed = |failure| Crossed::Done { batches: Vec::new(), answer: Some(Answer::Failed(failure)) };
        // A client can be quicker than the first view.
        if cores.iter().any(|core| core.local.view.is_none()) {
            return Crossed::Busy;
        }
        let is_alone = |core: &&mut Core| core.local.view.as_ref().is_some_and(|view| view.is_alone());
        if !cores.iter().all(is_alone) {
            return Crossed::NotAlone;
        }
        if call.quorum.need(1).max_count() > 1 {
            return failed(Failure::TooManyOwners { owners: 1 });
        }
        if cores.iter().any(|core| core.local.needs_incarnation || core.coordinator.has_proposals()) {
            return failed(Failure::NotAnOwner);
        }
        if call.quorum.need(1).on_disk > 0 && cores[0].local.granted_ack_level(AckLevel::Disk) != AckLevel::Disk {
            let answered = vec![cores[0].local.me.node];
            return failed(Failure::NoQuorum { needed: 1, answered, silent: Vec::new(), may_take_effect: false });
        }
        let busy = Self::busy_partitions(cores);
        if call.partitions.iter().any(|partition| busy.contains(partition)) {
            return Crossed::Busy;
        }
        let env = WriteEnv { author: call.author, ..Self::shared_env(cores, now) };
        let procedures = Arc::clone(&cores[0].local.procedures);
        let budget = match cores[0].local.settings.job_records {
            Some(records) if may_be_job && procedures.may_become_job(&call.call) => Some(records),
            _ => None,
        };
        let mut needed: BTreeSet<PartitionId> = call.partitions.iter().copied().collect();
        if budget.is_none_or(|records| call.call.len() as u64 / CALL_BYTES_PER_RECORD <= records) {
            let reach = Reach { home: call.partitions[0], locate: &*call.locate, busy: &busy };
            let mut pending = PendingWrite::with_notes(env, procedures.is_watched());
            let (written, spanned) = Self::attempt_across(cores, reach, store, &mut pending, budget, |keys| {
                procedures.call(&call.call, keys)
            });
            match spanned.unavailable_partition {
                Some(missed) if busy.contains(&missed) => return Crossed::Busy,
                Some(_) => return Crossed::NeedsAllCores,
                None if spanned.is_over_budget => needed.extend(spanned.touched_partitions.iter().map(|(id, _)| id)),
                None => {
                    return Self::commit_across(
                        cores,
                        now,
                        call,
                        written.map(|reply| into_written(reply, pending)),
                        &spanned,
                        store,
                    );
                }
            }
        }
        let reserve = |core: &mut &mut Core| {
            let ids: Vec<PartitionId> = needed.iter().copied().filter(|id| core.local.has_partition(*id)).collect();
            let table = RefCell::new(core.local.fork_table(&ids));
            (Partitions::new(ids.into_iter().filter_map(|id| core.local.reserve(id))), table)
        };
        let shares = cores.iter_mut().map(reserve).collect();
        Crossed::Long(CrossJob { call: call.clone(), shares, uses_wal: cores[0].local.uses_wal(), env, procedures })
    }

    /// Commits the result of a job, given the same cores in the same order. Gives [`Crossed::Busy`] if the result is
    /// discarded: the call must then be made again, without becoming a job.
    pub fn finish_across(cores: &mut [&mut Core], now: Now, result: CrossJobResult, store: &dyn Store) -> Crossed {
        let CrossJobResult { job, outcome, spanned, edits_by_core } = result;
        let is_valid = |(core, (copies, _)): (&&mut Core, &(Partitions, _))| {
            copies.iter().all(|copy| core.local.is_reservation_valid(copy.id))
        };
        let Some(outcome) = outcome else { return Crossed::Busy };
        if !cores.iter().zip(&job.shares).all(is_valid) {
            return Crossed::Busy;
        }
        if outcome.is_ok() {
            for ((core, (copies, table)), edits) in cores.iter_mut().zip(job.shares).zip(edits_by_core) {
                for changed in copies.into_boxes() {
                    if let Some(copy) = core.local.partitions.get_mut(changed.id) {
                        copy.replace_with(*changed);
                    }
                }
                core.local.adopt(table.into_inner(), edits);
            }
        }
        let crossed = Self::commit_across(cores, now, &job.call, outcome, &spanned, store);
        cores.iter_mut().for_each(|core| core.local.recompute_usage());
        crossed
    }

    /// Numbers the batches, and holds the answer until all that the call has read or written is as durable as promised.
    fn commit_across(
        cores: &mut [&mut Core],
        now: Now,
        call: &CrossCall,
        written: Result<Written, Failure>,
        spanned: &SpanOutcome,
        store: &dyn Store,
    ) -> Crossed {
        let requested = if call.quorum.need(1).on_disk > 0 { AckLevel::Disk } else { AckLevel::Memory };
        let ack_level = cores[0].local.granted_ack_level(requested);
        let mut batches = Vec::with_capacity(cores.len());
        let mut awaited = Vec::with_capacity(cores.len());
        for (has_batch, core) in Self::number_batches(cores, spanned).into_iter().zip(cores.iter_mut()) {
            let last = spanned.touched_partitions.iter().map(|(id, _)| core.local.last_batch_of(*id)).max();
            awaited.push(core.local.awaited_batch(core.local.ack_condition(ack_level, last.unwrap_or_default())));
            batches.push(has_batch.then(|| match core.local.uses_wal() {
                true => Batch { seq: core.local.last_batch(), edits: Edits::new() },
                false => core.local.take_batch(),
            }));
        }
        let first = &mut *cores[0];
        if awaited[1..].iter().any(Option::is_some) {
            // The other cores' batches are flushed no later than one that the first core writes with them.
            if batches[0].is_none() {
                batches[0] = Some(Batch { seq: first.local.add_empty_batch(), edits: Edits::new() });
            }
            awaited[0] = Some(first.local.last_batch());
        }
        let receipt =
            Receipt { holders: vec![Holder { node: first.local.me.node, part: Part::Owner, medium: ack_level }] };
        let answer = written.map_or_else(Answer::Failed, |written| Answer::Written(Written { receipt, ..written }));
        let Some(seq) = awaited[0] else { return Crossed::Done { batches, answer: Some(answer) } };
        first.local.emit_after(
            &mut TurnState::new(now, store, &mut Vec::new()),
            WaitFor::OnDisk(seq),
            Action::Answer(call.id, answer),
        );
        Crossed::Done { batches, answer: None }
    }
}

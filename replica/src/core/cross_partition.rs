//! Calls on the keys of several partitions, for a cluster of one node.
//!
//! Nothing is replicated then, so a call can change any partitions of any of the node's cores in one transaction. The
//! shell gives it exclusive use of those cores, and must make their batches durable together.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::core::coordinate::CALL_BYTES_PER_RECORD;
use crate::core::durability::WaitFor;
use crate::core::{Action, Core, Now, RequestId, Step};
use crate::id::PartitionId;
use crate::operation::{Answer, Failure, Written};
use crate::partition::procedure::Procedures;
use crate::partition::{CallSpan, Locate, Partition, Partitions, SpanOutcome, WriteEnv};
use crate::quorum::{AckLevel, Holder, Part, Quorum, Receipt};
use crate::record::{self, partition_of_record};
use crate::store::{Batch, Edits, Store, Txn};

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
}

/// The outcome of [`Core::call_across`]. Unless it is `Done`, nothing was changed.
#[derive(Debug)]
#[non_exhaustive]
#[must_use]
pub enum Crossed {
    /// The call has ended.
    Done {
        /// The batch of each core, if it has one. The shell must write all or none, and may report one as flushed only
        /// with the others. A batch of the first core may be empty.
        batches: Vec<Option<Batch>>,
        /// The answer, unless the first core holds it until its batch is flushed.
        answer: Option<Answer>,
    },
    /// It needs a partition of another core.
    NeedsAllCores,
    /// It needs a partition that belongs to a job. Try again later.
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
    /// Copies of the partitions that it works on, each with the index of its core.
    partition_copies: Vec<(usize, Box<Partition>)>,
    /// The number of [`Core`]s that take part. The edits are split into one batch for each.
    core_count: usize,
    env: WriteEnv,
    procedures: Arc<dyn Procedures>,
}

/// The result of a [`CrossJob`].
#[must_use = "its partitions wait until they are released"]
pub struct CrossJobResult {
    job: CrossJob,
    /// `None` if it needed a partition that it did not have.
    outcome: Option<Result<Written, Failure>>,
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

/// Divides edits among cores.
fn split_by_core(edits: Edits, cores: usize, core_of: impl Fn(PartitionId) -> Option<usize>) -> Vec<Edits> {
    if cores == 1 {
        return vec![edits];
    }
    let mut parts = vec![Vec::new(); cores];
    for edit in edits {
        parts[partition_of_record(&edit.0).and_then(&core_of).unwrap_or(0)].push(edit);
    }
    parts.into_iter().map(Edits::from_iter).collect()
}

impl CrossJob {
    /// Iterates over the partitions whose records it reads. The shell must [release](Core::release_partition) each after
    /// the job.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partition_copies.iter().map(|(_, copy)| copy.id)
    }

    /// Does the work. `store` must hold the records of its partitions.
    pub fn run(mut self, store: &dyn Store) -> CrossJobResult {
        let core_of: BTreeMap<PartitionId, usize> = self.partition_copies.iter().map(|(at, it)| (it.id, *at)).collect();
        let mut locals = Partitions::new(self.partition_copies.drain(..).map(|(_, copy)| copy));
        let mut txn = Txn::new(store, Edits::new());
        let span = CallSpan::new(vec![&mut locals], Vec::new(), &*self.call.locate, self.call.partitions[0]);
        let ran = span.map(|span| span.call(&mut txn, &self.call.call, &*self.procedures, self.env));
        let outcome = ran.filter(|(_, spanned)| spanned.unavailable_partition.is_none()).map(|(written, _)| written);
        let edits = split_by_core(txn.into_edits(), self.core_count, |id| core_of.get(&id).copied());
        self.partition_copies = core_of.into_iter().filter_map(|(id, at)| Some((at, locals.take(id)?))).collect();
        CrossJobResult { job: self, outcome, edits_by_core: edits }
    }
}

impl CrossJobResult {
    /// Returns the edits of the batch that each core writes if the result is committed.
    #[must_use]
    pub fn edits(&self) -> &[BTreeMap<Vec<u8>, Option<Vec<u8>>>] {
        &self.edits_by_core
    }
}

impl Core {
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
        let is_alone = |core: &&mut Core| core.view.as_ref().is_some_and(|view| view.is_alone());
        if !cores.iter().all(is_alone) {
            return Crossed::NotAlone;
        }
        if call.quorum.need(1).max_count() > 1 {
            return failed(Failure::TooManyOwners { owners: 1 });
        }
        if cores.iter().any(|core| core.needs_incarnation) {
            return failed(Failure::NotAnOwner);
        }
        if call.quorum.need(1).on_disk > 0 && cores[0].granted_ack_level(AckLevel::Disk) != AckLevel::Disk {
            let answered = vec![cores[0].me.node];
            return failed(Failure::NoQuorum { needed: 1, answered, silent: Vec::new(), may_take_effect: false });
        }
        let busy: Vec<PartitionId> = cores.iter().flat_map(|core| core.jobs.partitions()).collect();
        if call.partitions.iter().any(|partition| busy.contains(partition)) {
            return Crossed::Busy;
        }
        // The call's timestamp must follow the earlier writes of every core, and precede their later ones.
        let envs: Vec<WriteEnv> = cores.iter_mut().map(|core| core.env(now)).collect();
        let env = WriteEnv { timestamp: envs.iter().map(|it| it.timestamp).max().unwrap_or_default(), ..envs[0] };
        cores.iter_mut().for_each(|core| core.observe_hlc(env.timestamp, now.wall_ms));
        let procedures = Arc::clone(&cores[0].procedures);
        let mut txn = Txn::new(store, Edits::new());
        txn.set_budget(cores[0].settings.job_records.filter(|_| may_be_job && procedures.may_become_job(&call.call)));
        let mut needed: BTreeSet<PartitionId> = call.partitions.iter().copied().collect();
        if txn.check_budget(call.call.len() as u64 / CALL_BYTES_PER_RECORD).is_ok() {
            let locals = cores.iter_mut().map(|core| &mut core.partitions).collect();
            let Some(span) = CallSpan::new(locals, busy.clone(), &*call.locate, call.partitions[0]) else {
                return Crossed::NeedsAllCores;
            };
            let (written, spanned) = span.call(&mut txn, &call.call, &*procedures, env);
            match spanned.unavailable_partition {
                Some(missed) if busy.contains(&missed) => return Crossed::Busy,
                Some(_) => return Crossed::NeedsAllCores,
                None if spanned.is_over_budget => needed.extend(spanned.touched_partitions),
                None => {
                    let edits = split_by_core(txn.into_edits(), cores.len(), |id| {
                        cores.iter().position(|it| it.has_partition(id))
                    });
                    return Self::commit_across(cores, now, call, (written, &spanned), edits, store);
                }
            }
        }
        let mut reserve = |id| cores.iter_mut().enumerate().find_map(|(at, core)| Some((at, core.reserve(id)?)));
        let partition_copies = needed.into_iter().filter_map(&mut reserve).collect();
        Crossed::Long(CrossJob { call: call.clone(), partition_copies, core_count: cores.len(), env, procedures })
    }

    /// Commits the result of a job, given the same cores in the same order. Gives [`Crossed::Busy`] if the result is
    /// discarded: the call must then be made again, without becoming a job.
    pub fn finish_across(cores: &mut [&mut Core], now: Now, result: CrossJobResult, store: &dyn Store) -> Crossed {
        let CrossJobResult { job, outcome, edits_by_core: edits } = result;
        let Some(outcome) =
            outcome.filter(|_| job.partition_copies.iter().all(|(at, it)| cores[*at].is_reservation_valid(it.id)))
        else {
            return Crossed::Busy;
        };
        let touched = job.partitions().collect();
        for (at, copy) in job.partition_copies.into_iter().filter(|_| outcome.is_ok()) {
            if let Some(local) = cores[at].partitions.get_mut(copy.id) {
                local.replace_with(*copy);
            }
        }
        cores.iter_mut().for_each(|core| core.recompute_usage());
        let spanned = SpanOutcome { touched_partitions: touched, ..SpanOutcome::default() };
        Self::commit_across(cores, now, &job.call, (outcome, &spanned), edits, store)
    }

    /// Numbers the batches, and holds the answer until all that the call has read or written is as durable as promised.
    fn commit_across(
        cores: &mut [&mut Core],
        now: Now,
        call: &CrossCall,
        (written, spanned): (Result<Written, Failure>, &SpanOutcome),
        edits: Vec<Edits>,
        store: &dyn Store,
    ) -> Crossed {
        let requested = if call.quorum.need(1).on_disk > 0 { AckLevel::Disk } else { AckLevel::Memory };
        let ack_level = cores[0].granted_ack_level(requested);
        let mut batches = Vec::with_capacity(cores.len());
        let mut awaited = Vec::with_capacity(cores.len());
        for (core, edits) in cores.iter_mut().zip(edits) {
            core.last_batch.0 += u64::from(!edits.is_empty());
            for (id, before) in &spanned.sizes_before {
                if let Some(local) = core.partitions.get_mut(*id) {
                    core.storage_usage.adjust(*before, local.size());
                }
            }
            for id in &spanned.touched_partitions {
                if let Some(local) = core.partitions.get_mut(*id)
                    && edits.contains_key(&record::meta(*id))
                {
                    local.last_batch = core.last_batch;
                }
            }
            let last = spanned.touched_partitions.iter().map(|id| core.last_batch_of(*id)).max().unwrap_or_default();
            awaited.push(core.awaited_batch(core.ack_condition(ack_level, last)));
            batches.push((!edits.is_empty()).then_some(Batch { seq: core.last_batch, edits }));
        }
        let first = &mut *cores[0];
        if awaited[1..].iter().any(Option::is_some) {
            // The other cores' batches are flushed no later than one that the first core writes with them.
            if batches[0].is_none() {
                first.last_batch.0 += 1;
                batches[0] = Some(Batch { seq: first.last_batch, edits: Edits::new() });
            }
            awaited[0] = Some(first.last_batch);
        }
        let receipt = Receipt { holders: vec![Holder { node: first.me.node, part: Part::Owner, medium: ack_level }] };
        let answer = written.map_or_else(Answer::Failed, |written| Answer::Written(Written { receipt, ..written }));
        let Some(seq) = awaited[0] else { return Crossed::Done { batches, answer: Some(answer) } };
        first.emit_after(
            &mut Step::new(now, store, &mut Vec::new()),
            WaitFor::OnDisk(seq),
            Action::Answer(call.id, answer),
        );
        Crossed::Done { batches, answer: None }
    }
}

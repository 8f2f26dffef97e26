//! Jobs: work on a large key runs on another thread, so that the core serves other partitions meanwhile.
//!
//! A request first runs in place, with a budget of records. If that is spent, the attempt is rolled back and becomes a
//! [`Job`], which works on a copy of the partition and a snapshot of its table. Until the job ends, events that could change the partition wait,
//! and background work skips it. The copy then replaces the partition, and its edits are one atomic batch.
//!
//! Correctness does not depend on that waiting: if the partition or the view has changed after all, the job's result is
//! discarded, and the work is done again in place.
//!
//! Large deltas and the expiry of large keys are jobs too. The scrub reads a large key in slices, and needs a job only
//! if the key is damaged or, after the first pass, was written meanwhile. What a job publishes is sent only when it
//! commits.
//!
//! On a single node a short read passes the waiting requests, if its connection is on this core's worker and has
//! nothing else in flight.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use crate::core::local::Local;
use crate::core::local::checkpoint::take_edits;
use crate::core::local::turn_state::TurnState;
use crate::core::{Core, Event, Now};
use crate::id::{Actor, NodeId, PartitionId};
use crate::message::Message;
use crate::operation::Failure;
use crate::partition::Partition;
use crate::store::{BatchSeq, Edits, Store, Table, Txn};

/// The continuation of a job, which returns into the part that has started it. Its last argument says whether the result was committed.
type Continuation = Box<dyn FnOnce(&mut Core, &mut TurnState<'_>, bool) + Send>;

/// Work on a partition. It returns its continuation and a success flag.
type Work = Box<dyn FnOnce(&mut Partition, &mut Txn<'_>) -> (Continuation, bool) + Send>;

/// Work that a shell must [run](Job::run), usually on another thread. See [`Settings::job_records`](crate::Settings).
#[must_use = "its partition waits until it is finished"]
pub struct Job {
    partition_copy: Box<Partition>,
    table: Table,
    uses_wal: bool,
    work: Work,
}

/// The result of a [`Job`], for [`Core::finish_job`].
#[must_use = "its partition waits until it is finished"]
pub struct JobResult {
    partition_copy: Box<Partition>,
    /// The table with the job's changes, unless it has failed.
    table: Option<Table>,
    /// Without a log: the changes as edits.
    edits: Edits,
    /// The rest of the request, which the core runs on its own thread when it takes this result.
    continuation: Continuation,
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Job({})", self.partition_copy.id)
    }
}

impl fmt::Debug for JobResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JobResult({})", self.partition_copy.id)
    }
}

impl Job {
    /// Returns the partition whose records it reads.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.partition_copy.id
    }

    /// Does the work. `store` must hold the partition's records, with all batches or checkpoints that the core has
    /// written.
    pub fn run(self, store: &dyn Store) -> JobResult {
        let Self { partition_copy: mut partition, table, uses_wal, work } = self;
        let table = RefCell::new(table);
        let mut txn = Txn::new(store, &table);
        let (continuation, is_ok) = work(&mut partition, &mut txn);
        partition.commit(&mut txn);
        txn.commit();
        let mut table = is_ok.then(|| table.into_inner());
        let mut edits = Edits::new();
        if !uses_wal && let Some(table) = &mut table {
            take_edits(&mut partition, table, &mut edits);
        }
        JobResult { partition_copy: partition, table, edits, continuation }
    }
}

/// Answers and quorum reads change nothing, and have deadlines.
fn may_pass_job(message: &Message) -> bool {
    match message {
        Message::Handover(_, message) => message.is_answer(),
        Message::Bundle(_)
        | Message::DeltaHeld(..)
        | Message::HeldUnder(..)
        | Message::DeltaRefused(..)
        | Message::DeltaWaiting(..)
        | Message::Forwarded(..)
        | Message::ForwardedBy(..)
        | Message::Fetch(..)
        | Message::FetchedSame(..) => true,
        _ => false,
    }
}

impl JobResult {
    pub(in crate::core) fn partition(&self) -> PartitionId {
        self.partition_copy.id
    }

    /// Returns the edits of the batch that [`Core::finish_job`] writes first if it commits the result. A core
    /// with a [log](Core::use_wal) has none.
    #[must_use]
    pub fn edits(&self) -> &BTreeMap<Vec<u8>, Option<Vec<u8>>> {
        &self.edits
    }
}

/// The outcome of [`Core::finish_job`].
#[derive(Debug)]
#[non_exhaustive]
#[must_use = "the events that waited must be handled"]
pub struct JobOutcome {
    /// Whether its result counts. If not, the core has done the work again.
    pub is_committed: bool,
    /// The events that waited for it. The shell must handle them next, in order.
    pub waiting: Vec<Event>,
}

/// A job under way, and the state that its result depends on.
#[derive(Debug)]
struct RunningJob {
    actor_at_start: Actor,
    /// The members, owners and liveness when the work began. If they change, its result is discarded.
    view_at_start: u64,
    last_batch_at_start: BatchSeq,
    /// Whether the partition has changed since. A change in the turn that began the job has the same batch.
    is_outdated: bool,
    /// The messages and requests that wait for the partition, with their arrival times.
    queued_events: Vec<(Event, u64)>,
}

#[derive(Debug, Default)]
pub(in crate::core) struct Jobs {
    /// The jobs that the shell has not taken yet.
    unstarted: Vec<Job>,
    running: BTreeMap<PartitionId, RunningJob>,
}

impl Jobs {
    #[inline]
    pub(in crate::core) fn is_busy(&self, partition: PartitionId) -> bool {
        !self.running.is_empty() && self.running.contains_key(&partition)
    }

    pub(in crate::core) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub(in crate::core) fn partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.running.keys().copied()
    }

    #[inline]
    pub(super) fn note_change(&mut self, partition: PartitionId) {
        if let Some(running) = self.running.get_mut(&partition) {
            running.is_outdated = true;
        }
    }

    /// Keeps an event until the partition's job has ended.
    pub(in crate::core) fn queue_event(&mut self, partition: PartitionId, event: Event, now: Now) {
        self.running.entry(partition).and_modify(|running| running.queued_events.push((event, now.mono_ms)));
    }

    /// Takes a time for which this node was busy out of the wait of the queued events. Their senders do the same.
    pub(in crate::core) fn allow_busy_time(&mut self, busy_ms: u64, now_ms: u64) {
        for running in self.running.values_mut() {
            for (_, since_ms) in &mut running.queued_events {
                *since_ms = (*since_ms + busy_ms).min(now_ms);
            }
        }
    }

    /// Returns a peer's message, unless it must wait for a job.
    pub(in crate::core) fn admit(&mut self, from: NodeId, message: Message, now: Now) -> Option<Message> {
        if self.running.is_empty() || !self.is_busy(message.partition()) || may_pass_job(&message) {
            return Some(message);
        }
        self.queue_event(message.partition(), Event::Peer(from, message), now);
        None
    }
}

impl Local {
    /// See [`Core::take_job`](crate::Core::take_job).
    pub(in crate::core) fn take_job(&mut self) -> Option<Job> {
        self.jobs.unstarted.pop()
    }

    /// Replaces a partition with its job's copy, if the job has succeeded and `is_committed`. Returns the rest of the job.
    pub(in crate::core) fn take_result(
        &mut self,
        turn: &mut TurnState<'_>,
        result: JobResult,
        is_committed: bool,
    ) -> Continuation {
        let JobResult { partition_copy: changed, table, edits, continuation } = result;
        let id = changed.id;
        if is_committed
            && let Some(table) = table
            && let Some(copy) = self.partitions.get_mut(id)
        {
            copy.replace_with(*changed);
            if self.adopt(table, edits) {
                let seq = turn.number_batch(&mut self.last_batch);
                self.partitions.get_mut(id).into_iter().for_each(|copy| copy.last_batch = seq);
            }
        }
        self.recompute_usage();
        continuation
    }

    /// Takes the changes of a job. Returns whether they need a batch.
    pub(in crate::core) fn adopt(&mut self, table: Table, edits: Edits) -> bool {
        if !self.output.uses_wal {
            self.output.job_edits = edits;
            return !self.output.job_edits.is_empty();
        }
        let has_logged = !table.wal.is_empty();
        self.table.get_mut().adopt(table);
        has_logged
    }

    /// Makes events on a partition wait, and returns a copy of it for a job. Its table must be forked first.
    pub(in crate::core) fn reserve(&mut self, partition: PartitionId) -> Option<Box<Partition>> {
        let copy = self.partitions.get_mut(partition)?;
        let running = RunningJob {
            actor_at_start: self.me,
            view_at_start: self.view_count,
            last_batch_at_start: copy.last_batch,
            is_outdated: false,
            queued_events: Vec::new(),
        };
        assert!(self.jobs.running.insert(partition, running).is_none(), "a partition has one job at a time");
        Some(Box::new(copy.fork()))
    }

    /// Returns whether nothing that a job's result depends on has changed since the partition was reserved.
    pub(in crate::core) fn is_reservation_valid(&self, partition: PartitionId) -> bool {
        self.jobs.running.get(&partition).is_some_and(|running| {
            running.view_at_start == self.view_count
                && (running.actor_at_start, running.last_batch_at_start) == (self.me, self.last_batch_of(partition))
                && !running.is_outdated
                && !self.needs_incarnation
        })
    }

    /// See [`Core::release_partition`](crate::Core::release_partition).
    pub(in crate::core) fn release_partition(&mut self, now: Now, partition: PartitionId) -> Vec<Event> {
        let in_time = |(event, since_ms): (Event, u64)| match event {
            Event::Peer(from, message) => Some(Event::Peer(from, message.after(now.mono_ms.saturating_sub(since_ms))?)),
            event => Some(event),
        };
        self.jobs
            .running
            .remove(&partition)
            .into_iter()
            .flat_map(|running| running.queued_events)
            .filter_map(in_time)
            .collect()
    }

    /// Returns the number of records beyond which work on this partition becomes a job, if it may.
    pub(in crate::core) fn record_budget(&self, turn: &TurnState<'_>, partition: PartitionId) -> Option<u64> {
        let may_start = turn.may_start_jobs && !self.jobs.is_busy(partition);
        if may_start { self.settings.job_records } else { None }
    }

    /// Starts a job. `then` gets the input back, with the outcome of `work`, or with `None` if that was discarded. If
    /// `work` has succeeded, `then` must not change any partition.
    pub(in crate::core) fn start_job<I: Send + 'static, R: Send + 'static>(
        &mut self,
        partition: PartitionId,
        input: I,
        work: impl FnOnce(&I, &mut Partition, &mut Txn<'_>) -> Result<R, Failure> + Send + 'static,
        then: impl FnOnce(&mut Core, &mut TurnState<'_>, I, Option<Result<R, Failure>>) + Send + 'static,
    ) {
        if !self.has_partition(partition) {
            return;
        }
        let table = self.fork_table(&[partition]);
        let Some(copy) = self.reserve(partition) else { return };
        let work: Work = Box::new(move |partition, txn| {
            let outcome = work(&input, partition, txn).and_then(|result| Ok(txn.check_budget(0).map(|()| result)?));
            let is_ok = outcome.is_ok();
            (Box::new(move |core, turn, is_committed| then(core, turn, input, is_committed.then_some(outcome))), is_ok)
        });
        self.jobs.unstarted.push(Job { partition_copy: copy, table, uses_wal: self.output.uses_wal, work });
    }

    /// Has the results of the running jobs discarded, because the members, the owners or the live nodes have changed.
    pub(in crate::core) fn invalidate_jobs(&mut self) {
        self.view_count += 1;
    }
}

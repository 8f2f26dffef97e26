//! A worker: one thread with one replica core and its share of the partitions. This file routes requests and answers
//! and executes the core's actions; `event_loop` drives it.
//!
//! A request for another worker's partition travels there as a message, and the answer travels back. Most commands on a
//! single node, and most reads in a cluster, need no request: see [`direct`](super::direct).
//! At the end of a turn its writes go to the disk thread in one piece, after its messages to other nodes.

pub(crate) mod active;
mod bulk;
mod busy;
pub(crate) mod clock;
mod cross_slot;
pub(crate) mod event_loop;
pub(crate) mod gather;
mod ids;
mod jobs;
pub(crate) mod large_writes;
mod own_copy;
mod peers;
mod settings;
pub(crate) mod shards;
mod shorts;
mod throttle;
pub(crate) mod used_keys;

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use replica::{
    Action, Actor, Answer, Core, Event, Failure, Intake, Job, Message, NodeId, Now, Operation, PARTITIONS, PartitionId,
    Request, RequestId, Turn,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::base::budget::Budget;
use crate::base::error::Error;
use crate::base::os::thread::CpuMeter;
use crate::cluster::mailbox::{FrameArrival, ToWorker, worker_of};
use crate::cluster::peer::CreditGuard;
use crate::pipeline::Host;
use crate::pipeline::clients::admission::{Admission, HELD_BYTES};
use crate::pipeline::direct::{Direct, WorkerContext};
use crate::pipeline::group::call::{CrossSlot, names_of};
use crate::pipeline::group::coordinator::Commands;
use crate::pipeline::worker::bulk::BulkQueue;
use crate::pipeline::worker::cross_slot::PendingCall;
use crate::pipeline::worker::gather::Gather;
use crate::pipeline::worker::ids::{CONNECTION_MASK, connection_id, counted_id, waiting_worker};
use crate::pipeline::worker::settings::{Share, cache_bytes, settings};
use crate::pipeline::worker::shards::{AbortOnPanic, Shard, ShardGuard, Shards};
use crate::pipeline::worker::shorts::Shorts;
use crate::pipeline::worker::throttle::Throttle;

/// The maximum number of messages that one turn takes from the inbox.
const TURN_MESSAGES: usize = 512;

/// The recipient of an answer.
enum Waiter {
    Connection(Rc<Gather>, usize),
    Worker(usize, RequestId),
    External(oneshot::Sender<Answer>, Option<Arc<Budget>>),
}

impl Waiter {
    fn budget(&self) -> Option<&Budget> {
        match self {
            Waiter::Connection(gather, _) => Some(&gather.budget),
            Waiter::External(_, budget) => budget.as_deref(),
            Waiter::Worker(..) => None,
        }
    }
}

/// A request that waits because answers in flight hold too much memory.
enum Deferred {
    Local(Request, Waiter, Option<u64>),
    Short(RequestId, Box<Request>),
    /// Forwarded by another node.
    Forwarded(NodeId, Box<Message>, FrameArrival),
}

/// The state of one worker.
pub(crate) struct Worker {
    index: usize,
    shards: Shards,
    shared: Rc<WorkerContext>,
    node: Arc<Host>,
    waiters: HashMap<RequestId, Waiter, foldhash::fast::FixedState>,
    next_id: u64,
    shorts: Shorts,
    /// This turn's messages to other nodes.
    outgoing: Vec<(NodeId, Vec<Message>)>,
    actions: Vec<Action>,
    /// The jobs of this turn, each with the client that causes its writes.
    jobs: Vec<(Job, Option<u64>)>,
    /// Cross-slot calls of this turn that must wait, or need a job.
    cross_slot_calls: Vec<PendingCall>,
    /// The clients of unanswered requests, while any client tracks keys. A request may wait for a job.
    writers: foldhash::HashMap<RequestId, u64>,
    ready_answers: VecDeque<(Rc<Gather>, usize, Answer)>,
    is_delivering: bool,
    /// Credit for the peer messages of this turn, and for all that arrive while the disk is behind.
    credit_guards: Vec<Arc<CreditGuard>>,
    bulk: BulkQueue,
    /// Requests that wait for memory, in the order of their arrival.
    deferred: VecDeque<Deferred>,
    /// The due time of the pending timer for the core.
    timer_due_ms: Option<u64>,
    /// How long the core worked at that timer, since the mailbox last had its turn.
    timer_work_time: Duration,
    throttle: Throttle,
    /// Its part of the node's limits, as of the last tick.
    share: Share,
    ticks: u64,
    cpu_meter: CpuMeter,
    /// The part of the node's busy time that the core knows of.
    reported_busy_ms: u64,
    /// The bytes that wait for the disk, as of the last event.
    backlog_bytes: usize,
    /// Whether its core knows that a slot move is under way.
    has_keys_in_transit: bool,
    /// The stand-in bytes last reported.
    stand_in_bytes: u64,
    /// The same for the writes that wait for earlier ones.
    waiting_bytes: u64,
}

/// A connection's handle to its worker and to the worker's admission control.
#[derive(Clone)]
pub(crate) struct WorkerRef(Rc<RefCell<Worker>>, Rc<Admission>);

impl Shard {
    /// Tells clients of an event's changes, and takes its jobs. Returns the disk backlog.
    #[inline]
    fn commit(&mut self, worker: usize, node: &Host, jobs: &mut Vec<(Job, Option<u64>)>, writer: Option<u64>) -> usize {
        self.tell_changes(worker, node, writer);
        self.deliver_confirmations();
        jobs.extend(std::iter::from_fn(|| self.core.take_job()).map(|job| (job, writer)));
        self.disk.backlog_bytes(&self.core)
    }

    /// Submits its log to the disk. Returns whether writers must wait for its checkpoint.
    fn submit_wal(&mut self, worker: usize, node: &Host) -> bool {
        if self.core.take_flush_request() {
            self.disk.request_sync();
        }
        if let Some(piece) = self.disk.next_piece(&mut self.core) {
            node.peers.after_sending(move || piece.submit());
        }
        let is_behind = self.disk.is_behind(&self.core);
        node.memory.note_checkpoint_behind(worker, is_behind);
        node.memory.note_checkpoint_waiting(worker, self.disk.has_checkpoint_waiting(&self.core));
        is_behind
    }
}

impl Worker {
    fn new(index: usize, node: Arc<Host>, shards: Shards) -> Result<Self, Error> {
        let weak = Arc::downgrade(&node);
        let wake =
            move || weak.upgrade().into_iter().for_each(|it| it.send_to_worker(index, ToWorker::Event(Event::Due)));
        let mut disk = node.disk.for_core(index, Arc::new(wake));
        let share = Share::of_worker(&node, index);
        let partitions =
            (0..PARTITIONS).filter_map(PartitionId::new).filter(|p| worker_of(*p, node.workers()) == index);
        let actor = Actor { node: node.id, incarnation: node.incarnation() };
        let core = Core::new(actor, settings(&node, share), partitions, &disk.store);
        let core = core.and_then(|mut core| core.use_server_features(&disk.store).map(|()| core));
        let core = core.map_err(|why| Error::DamagedData { path: node.options.data.clone(), why: why.to_string() })?;
        let mut core = core
            .with_procedures(Arc::new(Commands::of(&node)))
            .with_read_budget(node.read_budget.clone())
            .with_large_writes(node.large_writes(index).clone());
        core.set_connection_mask(CONNECTION_MASK);
        core.set_feeds(&node.rooms.feed_prefixes());
        core.set_history(&node.buckets.history_rules, node.rooms.hidden_values());
        disk.limit_memory(&mut core, cache_bytes(&node, share));
        let shared = Rc::new(WorkerContext::new(index, &node, shards.clone()));
        let started_at = shared.clock.started_at;
        shards.set(index, Shard { core, disk, is_stopped: false, started_at, confirmation_waiters: Vec::new() });
        let throttle = Throttle::new(&node.latencies);
        let shorts = Shorts::new(node.workers());
        Ok(Self {
            index,
            shards,
            shared,
            node,
            waiters: HashMap::default(),
            next_id: 0,
            shorts,
            outgoing: Vec::new(),
            actions: Vec::new(),
            jobs: Vec::new(),
            cross_slot_calls: Vec::new(),
            backlog_bytes: 0,
            has_keys_in_transit: false,
            writers: foldhash::HashMap::default(),
            ready_answers: VecDeque::new(),
            is_delivering: false,
            credit_guards: Vec::new(),
            bulk: BulkQueue::default(),
            deferred: VecDeque::new(),
            timer_due_ms: None,
            timer_work_time: Duration::ZERO,
            throttle,
            share,
            ticks: 0,
            cpu_meter: CpuMeter::of_this_thread(),
            reported_busy_ms: 0,
            stand_in_bytes: 0,
            waiting_bytes: 0,
        })
    }

    #[inline]
    fn now_at(&self, at: Instant) -> Now {
        self.shared.clock.now_at(at)
    }

    fn handle(&mut self, event: Event) {
        self.handle_at(self.now_at(Instant::now()), event, None);
    }

    /// Handles an event. `writer` is the client that causes its writes, if known.
    fn handle_at(&mut self, now: Now, event: Event, writer: Option<u64>) {
        // A node that is shutting down still answers what has waited for a flush.
        let is_flush = matches!(event, Event::Flushed(_));
        self.in_turn_unless(|shard| shard.is_stopped && !is_flush, now, writer, |turn| turn.handle(event));
    }

    /// Runs a turn of the core and performs its actions, unless the node is shutting down.
    #[inline]
    fn in_turn<R>(&mut self, now: Now, writer: Option<u64>, work: impl FnOnce(&mut Turn<'_>) -> R) -> Option<R> {
        self.in_turn_unless(|shard| shard.is_stopped, now, writer, work)
    }

    #[inline]
    fn in_turn_unless<R>(
        &mut self,
        skips: impl FnOnce(&Shard) -> bool,
        now: Now,
        writer: Option<u64>,
        work: impl FnOnce(&mut Turn<'_>) -> R,
    ) -> Option<R> {
        // Also needed in connection tasks, whose panics the runtime would catch.
        let _abort_on_panic = AbortOnPanic;
        self.report_busy_time();
        let mut shard = self.shards.lock(self.index);
        if skips(&shard) {
            return None;
        }
        let Shard { core, disk, .. } = &mut *shard;
        disk.store.prefix_removals = self.node.prefix_removals();
        // A move can export its first keys before the next tick, and a sweep can follow any event.
        if self.node.slots.is_in_transit() != self.has_keys_in_transit {
            self.has_keys_in_transit = !self.has_keys_in_transit;
            core.set_exporting_partitions(self.node.slots.exporting_partitions());
        }
        let result = work(&mut core.turn(now, &disk.store, &mut self.actions));
        self.shorts.briefs.extend(core.take_briefs());
        self.backlog_bytes = shard.commit(self.index, &self.node, &mut self.jobs, writer);
        drop(shard);
        if !self.actions.is_empty() || !self.shorts.briefs.is_empty() {
            self.perform_actions();
        }
        Some(result)
    }

    /// Handles the events that waited for a job, before any cross-slot call of another worker.
    fn resume(&mut self, mut shard: ShardGuard<'_>, waiting: Vec<Event>) {
        let _abort_on_panic = AbortOnPanic;
        for event in waiting {
            let writer = if let Event::Client(id, _) = &event { self.writers.get(id).copied() } else { None };
            for (event, writer) in writer.map(|_| (Event::Due, None)).into_iter().chain([(event, writer)]) {
                self.report_busy_time_to(&mut shard);
                let Shard { core, disk, .. } = &mut *shard;
                core.handle(self.now_at(Instant::now()), event, &disk.store, &mut self.actions);
                self.backlog_bytes = shard.commit(self.index, &self.node, &mut self.jobs, writer);
            }
        }
        self.shorts.briefs.extend(shard.core.take_briefs());
        drop(shard);
        self.perform_actions();
    }

    /// Performs the core's actions.
    fn perform_actions(&mut self) {
        if !self.shorts.briefs.is_empty() {
            self.deliver_briefs();
        }
        let mut actions = std::mem::take(&mut self.actions);
        let mut merges = Vec::new();
        for action in actions.drain(..) {
            if let Action::Answer(id, _) = &action
                && !self.writers.is_empty()
            {
                self.writers.remove(id);
            }
            match action {
                Action::Write(_) => unreachable!("the core has a log"),
                Action::Send(to, message) => self.send(to, message),
                Action::Answer(id, answer) => self.answer(id, answer),
                Action::Merged(report) => merges.push(report),
                Action::Filled(partition, placement) => {
                    self.node.membership.partition_changes.note_bootstrapped(partition, placement)
                }
                Action::Dropped(partition) => self.node.membership.partition_changes.note_dropped(partition),
                Action::Amnesia(source) => {
                    if let Some(peer) = source {
                        self.node.peers.counters.rejected_claims.add(1);
                        tracing::warn!(
                            "ignoring events from {} that this incarnation has not written: this data directory is an old copy or a duplicate, or the events are false",
                            self.node.view().name(peer)
                        );
                    }
                    self.node.start_next_incarnation();
                }
                Action::Disbelieved(peer) => self.node.peers.warn_of_unknown_incarnation(&self.node.view().name(peer)),
                Action::ClockAhead(peer, ahead_ms) => {
                    self.node.peers.warn_of_clock_skew(&self.node.view().name(peer), ahead_ms);
                }
                Action::Alarm(alarm) => {
                    self.node.peers.counters.alarms.add(1);
                    tracing::error!("{alarm}");
                }
            }
        }
        self.actions = actions;
        if !merges.is_empty() {
            self.node.rooms.publish_merges(&merges, self, &self.node);
        }
    }

    /// Routes an answer. Those for local connections are delivered later, when the worker is not borrowed.
    fn answer(&mut self, id: RequestId, answer: Answer) {
        let waiter = match waiting_worker(id) {
            Some(worker) if worker == self.index => return self.answer_short(id, answer),
            Some(worker) => Some(Waiter::Worker(worker, id)),
            None => self.waiters.remove(&id),
        };
        let answer = match waiter.as_ref().and_then(Waiter::budget) {
            Some(budget) => budget.admit(answer),
            None => answer,
        };
        match waiter {
            Some(Waiter::Connection(gather, index)) => self.ready_answers.push_back((gather, index, answer)),
            // The caller may be gone.
            Some(Waiter::External(sender, _)) => drop(sender.send(answer)),
            Some(Waiter::Worker(worker, id)) => {
                let reservation = self.node.read_budget.weigh_answer(&answer);
                self.node.send_to_worker(worker, ToWorker::Answered { id, answer, weight: reservation });
            }
            None => {}
        }
    }

    fn is_backlog_full(&self) -> bool {
        self.backlog_bytes as u64 > self.share.of(self.node.config.backlog_bytes.get())
    }

    /// Returns the disk backlog if writes are refused for it. A node that has stepped aside forwards them instead.
    fn excess_backlog(&self) -> Option<u64> {
        let is_refused = self.is_backlog_full() && !self.can_forward_writes();
        is_refused.then_some(self.backlog_bytes as u64)
    }

    fn can_forward_writes(&self) -> bool {
        let view = self.node.view();
        view.has_stepped_aside(self.node.id) && view.members.replicas() > 1
    }

    fn must_defer(&self) -> bool {
        !self.deferred.is_empty() || !self.has_room()
    }

    /// Returns whether there is memory for another request's answer, and for its writes.
    fn has_room(&self) -> bool {
        self.node.read_budget.bytes() < HELD_BYTES && !self.node.large_writes(self.index).are_too_many()
    }

    /// Forgets the large writes once the disk and the healthy peers have taken most of them.
    fn clear_drained_large_writes(&self) {
        let large_writes = self.node.large_writes(self.index);
        if large_writes.bytes() == 0 {
            return;
        }
        let view = self.node.view();
        let queued_for = |peer: &NodeId| self.node.peers.queued_bytes_for(*peer);
        let peers = || view.alive.iter().filter(|peer| **peer != self.node.id && !view.is_impaired(**peer));
        // A peer that misses a ping holds nothing up, unless all do: a quorum needs one of them.
        let slowest_in_time = peers().filter(|peer| !view.is_overdue(**peer)).map(queued_for).max();
        let queued_bytes = slowest_in_time.or(peers().map(queued_for).min()).unwrap_or(0);
        // A node whose own disk is slow has stepped aside, and forwards its writes.
        let disk_bytes = if view.is_impaired(self.node.id) { 0 } else { self.backlog_bytes };
        if queued_bytes.max(disk_bytes) < replica::LargeWrites::MAX_BYTES / 2 {
            large_writes.clear();
        }
    }

    /// Starts deferred requests, as far as there is room.
    fn start_deferred(&mut self) {
        while self.has_room()
            && let Some(next) = self.deferred.pop_front()
        {
            match next {
                Deferred::Local(request, waiter, client) => self.start(request, waiter, client),
                Deferred::Short(id, request) => self.start_short(id, request, Instant::now()),
                Deferred::Forwarded(from, message, arrival) => {
                    self.handle_request(from, *message, Instant::now(), arrival);
                }
            }
        }
    }

    /// Starts or defers a request: the size of its answer is known only once it has run.
    fn start_or_defer(&mut self, request: Request, waiter: Waiter, client: Option<u64>) {
        if self.must_defer() {
            self.deferred.push_back(Deferred::Local(request, waiter, client));
        } else {
            self.start(request, waiter, client);
        }
    }

    fn start(&mut self, request: Request, waiter: Waiter, client: Option<u64>) {
        self.next_id += 1;
        let id = counted_id(self.next_id, client, &request);
        let over_budget = waiter.budget().and_then(Budget::refusal);
        let may_pass_job = matches!(&waiter, Waiter::Connection(gather, _) if gather.may_pass_job);
        self.waiters.insert(id, waiter);
        if let Some(refused) = over_budget {
            return self.answer(id, refused);
        }
        if may_pass_job && let Some(answer) = self.read_past_job(&request) {
            return self.answer(id, answer);
        }
        self.route(id, request, client);
    }

    /// Answers a short read that would otherwise wait for a job on its partition.
    fn read_past_job(&self, request: &Request) -> Option<Answer> {
        let shard = self.shard_for_read(request)?;
        if !shard.core.has_job(request.partition) {
            return None;
        }
        shard.core.read_ahead(self.now_at(Instant::now()), request, &shard.disk.store)
    }

    /// Locks this worker's shard, if the request is a read of it that overtakes no deferred write.
    fn shard_for_read(&self, request: &Request) -> Option<ShardGuard<'_>> {
        let is_local = worker_of(request.partition, self.node.workers()) == self.index;
        if !is_local || !self.deferred.is_empty() || !matches!(request.operation, Operation::Read(_)) {
            return None;
        }
        Some(self.shards.lock(self.index))
    }

    /// Returns the worker that executes a request. A cross-slot call stays where it is.
    fn executor(&self, request: &Request) -> usize {
        if CrossSlot::matches(&request.operation) {
            self.index
        } else {
            worker_of(request.partition, self.node.workers())
        }
    }

    fn route(&mut self, id: RequestId, request: Request, client: Option<u64>) {
        let owner = self.executor(&request);
        if owner != self.index {
            self.shorts.send(&self.node);
            return self.node.send_to_worker(owner, ToWorker::Ask { request, worker: self.index, id, client });
        }
        if matches!(request.operation, Operation::Write(_))
            && let Some(backlog_bytes) = self.excess_backlog()
            && CrossSlot::of(&request.operation).is_none_or(|across| across.may_write)
        {
            return self.answer(id, Answer::Failed(Failure::Busy { backlog_bytes }));
        }
        self.submit(id, request, client);
    }

    /// Hands a client's request to the core.
    fn submit(&mut self, id: RequestId, request: Request, client: Option<u64>) {
        if CrossSlot::matches(&request.operation) {
            self.start_cross_slot(id, request, client);
            return self.perform_actions();
        }
        if self.node.slots.refuses(&request, names_of) {
            self.actions.push(Action::Answer(id, Answer::Failed(Failure::NotAnOwner)));
            return self.perform_actions();
        }
        let writer = if self.node.rooms.has_tracking() { client } else { None };
        let now = self.now_at(Instant::now());
        if let Some(writer) = writer {
            self.writers.insert(id, writer);
            // Handle due work first: it would share the batch, and is not this client's.
            self.handle_at(now, Event::Due, None);
        }
        self.handle_at(now, Event::Client(id, request), writer);
    }
}

impl WorkerRef {
    pub(crate) fn index(&self) -> usize {
        self.0.borrow().index
    }

    /// Creates the direct route of a connection.
    pub(crate) fn direct(&self, client: u64) -> Direct {
        Direct::new(Rc::clone(&self.0.borrow().shared), connection_id(client))
    }

    /// Returns whether this is the worker that executes a request.
    fn executes(&self, request: &Request) -> bool {
        let worker = self.0.borrow();
        worker.executor(request) == worker.index
    }

    /// Returns whether a request is deferred, or a cross-slot call of this turn has not been executed yet.
    pub(super) fn has_unstarted(&self) -> bool {
        let worker = self.0.borrow();
        !worker.deferred.is_empty() || !worker.cross_slot_calls.is_empty()
    }

    /// Sends a request to the replicas. The answer goes to `gather`, at index `place`.
    pub(crate) fn ask(&self, request: Request, gather: &Rc<Gather>, place: usize) {
        self.0.borrow_mut().start_or_defer(request, Waiter::Connection(Rc::clone(gather), place), Some(gather.client));
        self.1.holds(self.0.borrow().node.read_budget.bytes());
    }

    /// Sets a timer for the core's next due time.
    fn set_timer(&self) {
        let worker = &mut *self.0.borrow_mut();
        let is_earlier = |due_ms: &u64| worker.timer_due_ms.is_none_or(|timed_ms| *due_ms < timed_ms);
        let Some(due_ms) = worker.shards.lock(worker.index).core.due_ms().filter(is_earlier) else { return };
        worker.timer_due_ms = Some(due_ms);
        let wait = Duration::from_millis(due_ms).saturating_sub(worker.shared.clock.started_at.elapsed());
        let this = self.clone();
        tokio::task::spawn_local(async move {
            tokio::time::sleep(wait).await;
            {
                let worker = &mut *this.0.borrow_mut();
                // A timer set later, for an earlier time, may have fired first.
                worker.timer_due_ms = worker.timer_due_ms.filter(|timed_ms| *timed_ms != due_ms);
                let started_at = Instant::now();
                worker.handle(Event::Due);
                worker.timer_work_time = started_at.elapsed();
            }
            this.end_turn();
        });
    }

    /// Delivers the answers that have arrived, and any that follow from them.
    pub(crate) fn settle(&self) {
        if std::mem::replace(&mut self.0.borrow_mut().is_delivering, true) {
            return;
        }
        self.1.holds(self.0.borrow().node.read_budget.bytes());
        loop {
            let Some((gather, index, answer)) = self.0.borrow_mut().ready_answers.pop_front() else { break };
            gather.accept(index, answer, self);
        }
        let worker = &mut *self.0.borrow_mut();
        worker.ready_answers.shrink_to(TURN_MESSAGES);
        worker.is_delivering = false;
    }

    /// Returns the worker's admission control.
    #[must_use]
    pub(crate) fn crowd(&self) -> &Rc<Admission> {
        &self.1
    }

    /// Ends a turn and submits its writes to the disk.
    pub(crate) fn end_turn(&self) {
        self.0.borrow_mut().start_deferred();
        self.settle();
        {
            let worker = &mut *self.0.borrow_mut();
            // Send before storing, so that a killed node's disk normally holds no write that the other owners lack.
            worker.send_turn();
            worker.shorts.send(&worker.node);
            for (other, has_pending_wal) in worker.shared.has_pending_wal.iter().enumerate() {
                if has_pending_wal.take() && other != worker.index {
                    worker.shards.lock(other).submit_wal(other, &worker.node);
                }
            }
            let mut shard = worker.shards.lock(worker.index);
            let is_behind = shard.submit_wal(worker.index, &worker.node);
            worker.backlog_bytes = shard.disk.backlog_bytes(&shard.core);
            worker.clear_drained_large_writes();
            let is_busy = worker.is_backlog_full();
            // Peers wait for a node that is briefly behind. One that has stepped aside refuses their deltas, and catches up later.
            let refuses_deltas = (is_busy || is_behind) && worker.can_forward_writes();
            shard.core.set_intake(if refuses_deltas { Intake::Removals } else { worker.node.disk.space.intake() });
            drop(shard);
            if worker.node.awaits_eviction() {
                worker.node.memory.eviction_needed.notify_one();
            }
            worker.node.set_busy(worker.index, is_busy);
            if refuses_deltas || (!is_busy && !is_behind) {
                worker.credit_guards.clear();
            }
        }
        self.set_timer();
        self.start_jobs();
        self.resume_cross_slot_calls();
    }
}

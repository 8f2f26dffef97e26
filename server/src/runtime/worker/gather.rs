//! Drives a command through its rounds of replica requests, gathering the answers until it has a reply.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use replica::{Answer, Namespace, Operation, PartitionId, Request};
use smallvec::SmallVec;

use crate::clients::Client;
use crate::clients::admission::Turn;
use crate::command::rounds;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::request::call::{self, CrossSlot};
use crate::request::flow::{Finish, LARGE_CELLS, Step, Wait};
use crate::request::session_clock::Seen;
use crate::resp::{Protocol, Reply};
use crate::runtime::outbox::{Outbox, SlotId};
use crate::runtime::worker::WorkerRef;
use crate::telemetry::latency::Family;

pub(crate) fn is_large(reply: &Reply) -> bool {
    match reply {
        Reply::Array(all) | Reply::Set(all) => all.len() > LARGE_CELLS,
        Reply::Map(all) => all.len() > LARGE_CELLS,
        _ => false,
    }
}

fn is_scan(operation: &Operation) -> bool {
    matches!(operation, Operation::Scan { .. })
}

fn is_clear(operation: &Operation) -> bool {
    matches!(operation, Operation::Write(write) if write.clears())
}

/// A command in flight, and the destination of its reply.
pub struct InFlight {
    /// The connection's reply queue.
    pub outbox: Rc<Outbox>,
    /// The reply's slot in it.
    pub slot: SlotId,
    /// The protocol of the reply.
    pub protocol: Protocol,
    /// The start time of the command.
    pub at: Instant,
    /// The start time of its current step.
    pub now: Instant,
    /// Its group, for the latency histograms.
    pub family: Family,
    /// Its number in the command statistics.
    pub(crate) stats_index: Option<u16>,
    /// The command's name and first argument, as far as the slow log shows them.
    pub what: SmallVec<[u8; 48]>,
    /// The client that sent it.
    pub client: Arc<Client>,
    /// The session's causal clock, if it keeps one.
    pub seen: Option<Seen>,
    /// Whether the client wants the reply.
    pub is_heard: bool,
    /// Its admission, which is released when the command ends.
    pub turn: Turn,
}

impl InFlight {
    /// Ends it with a reply, which is checked against the budget.
    #[inline]
    pub(super) fn reply(self, reply: Reply, budget: Budget, node: &Arc<Node>, now: Instant) {
        // An invalidation must follow its reply, so with tracking the reply cannot wait.
        if is_large(&reply) && node.tracking.count() == 0 {
            tokio::task::spawn_local(self.end_in_background(reply, budget, Arc::clone(node)));
        } else {
            self.end_at(&[budget.finish(reply)], node, now);
        }
    }

    fn end(&self, replies: &[Reply], node: &Node) {
        self.end_at(replies, node, Instant::now());
    }

    #[inline]
    fn end_at(&self, replies: &[Reply], node: &Node, now: Instant) {
        self.record_stats(replies, node, now);
        let is_heard = self.is_heard && !self.client.has_left();
        self.outbox.fill(self.slot, self.protocol, if is_heard { replies } else { &[] });
    }

    /// Ends it with a reply that is measured, encoded and freed on another thread.
    async fn end_in_background(self, reply: Reply, budget: Budget, node: Arc<Node>) {
        let protocol = self.protocol;
        let encode = move || match budget.finish(reply) {
            refused @ Reply::Error(_) => Err(refused),
            reply => {
                let mut bytes = Vec::new();
                reply.encode(protocol, &mut bytes);
                Ok(bytes)
            }
        };
        match tokio::task::spawn_blocking(encode).await {
            Ok(Ok(bytes)) if self.is_heard && !self.client.has_left() => {
                self.record_stats(&[], &node, Instant::now());
                self.outbox.fill_with(self.slot, |out| if out.is_empty() { *out = bytes } else { out.extend(bytes) });
            }
            Ok(Ok(_)) => self.end(&[], &node),
            Ok(Err(refused)) => self.end(&[refused], &node),
            Err(why) => self.end(&[Reply::error(format!("ERR {why}"))], &node),
        }
    }

    /// Blocks the connection until the future has the reply. That time does not count as latency.
    fn end_after(self, future: Wait, node: Arc<Node>) {
        // The block captures single fields and not `turn`, so a blocked command holds no admission.
        let reply = async move {
            let blocked = self.client.mark_blocked();
            let reply = future.await;
            drop(blocked);
            if let Reply::Error(text) = &reply {
                node.stats.count_error(text);
            }
            node.stats.calls.record(self.stats_index, Duration::ZERO, reply.is_error());
            self.is_heard.then_some(reply)
        };
        self.outbox.wait(self.slot, self.protocol, reply);
    }

    /// Sends one round of requests, and continues the command with their answers.
    #[inline]
    fn ask(self, mut requests: Vec<Request>, finish: Finish, budget: Budget, node: &Arc<Node>, worker: &WorkerRef) {
        if let Some(seen) = &self.seen {
            requests.iter_mut().for_each(|request| seen.demand(request));
        }
        // Fast path for most reads on a single node: the answer is available at once.
        if let [request] = requests.as_slice()
            && let Some(answer) = worker.read_now(request, self.now, self.outbox.in_flight() == 1)
        {
            let next = finish(vec![budget.admit(answer)], node);
            return Gather::run_step(next, self, budget, node, worker);
        }
        if !node.is_standalone() {
            requests.iter().for_each(|request| self.note_reads(request));
        }
        let can_start_now =
            |it: &Request| !is_scan(&it.operation) && !is_clear(&it.operation) && worker.may_start_now(it);
        // Most commands are one request, which often needs no other node: it then needs no gathering.
        if requests.len() == 1
            && self.seen.is_none()
            && budget.refusal().is_none()
            && let Some(request) = requests.pop_if(|request| can_start_now(request))
        {
            return match worker.start_now(request, self.client.id, self.now) {
                Ok(answer) => {
                    self.turn.crowd().note(Duration::ZERO);
                    let next = finish(vec![budget.admit(answer)], node);
                    Gather::run_step(next, self, budget.next_round(), node, worker);
                }
                Err(id) => {
                    // Later commands must not overtake a cross-slot call that has yet to be executed.
                    self.outbox.runs_alone.set(self.outbox.runs_alone.get() || worker.has_cross_slot_calls());
                    worker.await_answer(id, Rc::new(Gather::new(1, finish, self, budget, node)));
                }
            };
        }
        let is_cross_slot = requests.iter().any(|request| CrossSlot::matches(&request.operation));
        self.outbox.runs_alone.set(self.outbox.runs_alone.get() || is_cross_slot);
        self.outbox.has_unrouted.set(true);
        let seen = self.seen.clone().map(|seen| (seen, requests.iter().map(|request| request.partition).collect()));
        let gather = Rc::new(Gather { seen, ..Gather::new(requests.len(), finish, self, budget, node) });
        for (index, request) in requests.into_iter().enumerate() {
            worker.ask(request, &gather, index);
        }
    }

    /// Records the keys that a request reads, so that the connection's later writes to them wait for it.
    fn note_reads(&self, request: &Request) {
        if !matches!(request.operation, Operation::Read(_)) {
            return;
        }
        match request.key.is_empty().then(|| call::joined_keys(&request.operation)).flatten() {
            Some(keys) => keys.into_iter().for_each(|key| self.outbox.note_read(Namespace::split(key).1)),
            None => self.outbox.note_read(Namespace::split(&request.key).1),
        }
    }

    /// Notes how long it took, and whether it failed.
    #[inline]
    fn record_stats(&self, replies: &[Reply], node: &Node, now: Instant) {
        let command = (self.family, self.stats_index, now.saturating_duration_since(self.at));
        record_stats(command, || self.what.clone(), replies, &self.client, node);
        self.outbox.ended_at.set(Some(now));
    }
}

/// Records how long a command took, and whether it failed. `what` gives its text for the slow log.
#[inline]
pub(crate) fn record_stats(
    (family, stats_index, took): (Family, Option<u16>, Duration),
    what: impl FnOnce() -> SmallVec<[u8; 48]>,
    replies: &[Reply],
    client: &Client,
    node: &Node,
) {
    node.latencies.note(family, took);
    if node.config.slow_micros.get() <= took.as_micros() as u64 {
        let words: Vec<Vec<u8>> = what().splitn(2, |byte| *byte == b' ').map(<[u8]>::to_vec).collect();
        node.slow_log.note(took, &words, &client.address, client.name());
    }
    if let [Reply::Error(text)] = replies {
        node.stats.count_error(text);
    }
    node.stats.calls.record(stats_index, took, matches!(replies, [Reply::Error(_)]));
}

/// The answers to one round of a command's requests.
pub struct Gather {
    /// The client id.
    pub client: u64,
    in_flight: Cell<Option<InFlight>>,
    /// The session's causal clock, and the partition of each answer.
    seen: Option<(Seen, Vec<PartitionId>)>,
    node: Arc<Node>,
    answers: RefCell<Vec<Option<Answer>>>,
    unanswered: Cell<usize>,
    finish: Cell<Option<Finish>>,
    pub(crate) budget: Budget,
}

/// Executes a command with many requests, a window at a time.
async fn run_in_windows(step: Step, budget: Budget, seen: Option<Seen>, node: &Arc<Node>) -> Reply {
    match step.ask_replicas(budget, seen.as_ref(), node).await {
        (Step::Reply(reply), budget) => budget.finish(reply),
        (Step::Replies(replies), _) => Reply::Array(replies),
        (Step::Wait(future), _) => future.await,
        (Step::Ask(..) | Step::Short(..) | Step::Compute(..), _) => unreachable!("the command has no rounds left"),
    }
}

impl Gather {
    /// Executes a command's first step. The reply goes to its slot in the outbox.
    pub fn start(step: crate::request::step::Step, in_flight: InFlight, node: &Arc<Node>, worker: &WorkerRef) {
        Self::run_step(step.into_inner(), in_flight, Budget::of(node), node, worker);
    }

    /// Executes a step of a command with what is left of its budget.
    pub(crate) fn run_step(step: Step, in_flight: InFlight, budget: Budget, node: &Arc<Node>, worker: &WorkerRef) {
        match step {
            Step::Reply(reply) => in_flight.reply(reply, budget, node, Instant::now()),
            Step::Short(request, short)
                if !node.is_standalone() && in_flight.seen.is_none() && budget.refusal().is_none() =>
            {
                in_flight.note_reads(&request);
                worker.submit_short(request, short, in_flight);
            }
            Step::Short(..) => Self::run_step(step.expanded(), in_flight, budget, node, worker),
            // Subscription confirmations are sent even if replies are off.
            Step::Replies(replies) => {
                let is_push = replies.iter().all(|reply| matches!(reply, Reply::Push(_)));
                InFlight { is_heard: in_flight.is_heard || is_push, ..in_flight }.end(&replies, node);
            }
            Step::Wait(future) => in_flight.end_after(future, Arc::clone(node)),
            Step::Ask(requests, finish) if requests.is_empty() => {
                Self::run_step(finish(Vec::new(), node), in_flight, budget, node, worker);
            }
            Step::Compute(work, finish) => {
                let node = Arc::clone(node);
                let worker = worker.clone();
                tokio::task::spawn_local(async move {
                    // If it fails, the next step is an error.
                    let _ = tokio::task::spawn_blocking(work).await;
                    Self::run_step(finish(Vec::new(), &node), in_flight, budget, &node, &worker);
                    worker.end_turn();
                });
            }
            // Later commands on the connection wait for it. It runs to its end even if the client disconnects.
            Step::Ask(requests, finish) if requests.len() > rounds::window(&requests) => {
                let outbox = Rc::clone(&in_flight.outbox);
                let slot = in_flight.slot;
                let protocol = in_flight.protocol;
                let node = Arc::clone(node);
                let task = tokio::task::spawn_local(async move {
                    let reply =
                        run_in_windows(Step::Ask(requests, finish), budget, in_flight.seen.clone(), &node).await;
                    in_flight.record_stats(std::slice::from_ref(&reply), &node, Instant::now());
                    in_flight.is_heard.then_some(reply)
                });
                outbox.wait(slot, protocol, async move { task.await.ok().flatten() });
            }
            Step::Ask(requests, finish) => in_flight.ask(requests, finish, budget, node, worker),
        }
    }

    fn new(requests: usize, finish: Finish, in_flight: InFlight, budget: Budget, node: &Arc<Node>) -> Self {
        Self {
            client: in_flight.client.id,
            seen: None,
            in_flight: Cell::new(Some(in_flight)),
            node: Arc::clone(node),
            answers: RefCell::new((0..requests).map(|_| None).collect()),
            unanswered: Cell::new(requests),
            finish: Cell::new(Some(finish)),
            budget,
        }
    }

    /// Stores one answer, and continues the command once all have arrived.
    pub fn accept(self: Rc<Self>, index: usize, answer: Answer, worker: &WorkerRef) {
        if let Some((seen, partitions)) = &self.seen {
            seen.learn(partitions[index], &answer);
        }
        let before = self.answers.borrow_mut().get_mut(index).and_then(|slot| slot.replace(answer));
        debug_assert!(before.is_none(), "each request is answered once");
        self.unanswered.set(self.unanswered.get() - 1);
        if self.unanswered.get() == 0
            && let (Some(finish), Some(mut in_flight)) = (self.finish.take(), self.in_flight.take())
        {
            in_flight.now = Instant::now();
            in_flight.turn.crowd().note(in_flight.now.duration_since(in_flight.at));
            let answers = self.answers.take().into_iter().flatten().collect();
            let next = finish(answers, &self.node);
            let budget = self.budget.next_round();
            let scans = next.asks_only(is_scan);
            if scans && in_flight.client.has_left() {
                // No client would read the result.
            } else if scans || next.asks_only(is_clear) {
                // A single node answers each round at once, so yield: other clients would wait for the last round.
                let node = Arc::clone(&self.node);
                let worker = worker.clone();
                tokio::task::spawn_local(async move {
                    tokio::task::yield_now().await;
                    Self::run_step(next, in_flight, budget, &node, &worker);
                    worker.end_turn();
                });
            } else {
                Self::run_step(next, in_flight, budget, &self.node, worker);
            }
        }
    }
}

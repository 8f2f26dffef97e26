//! A command that has not ended at once. Each of its steps takes the short route or the general one, until it has a reply.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use crate::base::budget::Budget;
use crate::base::resp::{Protocol, Reply};
use crate::base::telemetry::execution::{self, Report, Unmeasured};
use crate::base::telemetry::latency::Family;
use crate::pipeline::Host;
use crate::pipeline::clients::Client;
use crate::pipeline::clients::admission::Turn;
use crate::pipeline::connection::outbox::{Outbox, SlotId};
use crate::pipeline::requests::rounds::{self, Caller};
use crate::pipeline::session::Publish;
use crate::pipeline::session::clock::Seen;
use crate::pipeline::step::{LARGE_CELLS, Step, Wait};
use crate::pipeline::timing::Timing;
use crate::pipeline::worker::WorkerRef;
use crate::pipeline::worker::gather::Gather;

/// Returns whether a reply has so many elements that another thread should encode it.
pub(crate) fn is_large(reply: &Reply) -> bool {
    match reply {
        Reply::Array(all) | Reply::Set(all) => all.len() > LARGE_CELLS,
        Reply::Map(all) => all.len() > LARGE_CELLS,
        _ => false,
    }
}

/// A command in flight, and the destination of its reply.
pub(crate) struct InFlight {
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
    /// As much of the command as the slow log shows.
    pub what: SmallVec<[u8; 48]>,
    /// The client that sent it.
    pub client: Arc<Client>,
    /// The session's causal clock, if it keeps one.
    pub seen: Option<Seen>,
    /// Whether the client wants the reply.
    pub is_heard: bool,
    /// Its admission, which is released when the command ends.
    pub turn: Turn,
    pub(crate) publication: Option<Publish>,
    /// The time for which its handler has run.
    pub(crate) handled: Duration,
    /// The report of its steps so far.
    pub(crate) report: Option<Box<Report>>,
}

impl InFlight {
    /// Executes a step with what is left of the command's budget. The reply goes to its slot in the outbox.
    pub(crate) fn run(mut self, step: Step, budget: Budget, node: &Arc<Host>, worker: &WorkerRef) {
        execution::take_into(&mut self.report);
        match step {
            Step::Reply(reply) => self.reply(reply, budget, node, Instant::now()),
            // The short route. It has no place for a session's clock.
            Step::Short(request, short)
                if !node.is_standalone() && self.seen.is_none() && budget.refusal().is_none() =>
            {
                worker.submit_short(request, short, self);
            }
            // The general route.
            Step::Short(..) | Step::Elements(_) => self.run(step.expanded(), budget, node, worker),
            Step::Ask(requests, finish) if requests.is_empty() => {
                // No answer will come to continue the command.
                self.run(finish(Vec::new(), node), budget, node, worker);
            }
            Step::Ask(ref requests, _) if requests.len() > rounds::window(requests) => {
                self.mark_large();
                self.run_in_windows(step, budget, Arc::clone(node));
            }
            Step::Ask(requests, finish) => Gather::ask(requests, finish, self, budget, node, worker),
            // Subscription confirmations are sent even if replies are off.
            Step::Replies(replies) => {
                let is_push = replies.iter().all(|reply| matches!(reply, Reply::Push(_)));
                let is_heard = self.is_heard || is_push;
                Self { is_heard, ..self }.end(&replies, node);
            }
            Step::Wait(future) => self.end_after(future, Arc::clone(node)),
            Step::Compute(work, finish) => {
                self.mark_large();
                let node = Arc::clone(node);
                let worker = worker.clone();
                tokio::task::spawn_local(async move {
                    // If it fails, the next step is an error.
                    let _ = tokio::task::spawn_blocking(work).await;
                    self.run(finish(Vec::new(), &node), budget, &node, &worker);
                    // This task runs outside the connection's loop, so it ends the turn itself.
                    worker.end_turn();
                });
            }
        }
    }

    /// Makes its whole time count as execution.
    pub(crate) fn mark_large(&mut self) {
        self.report.get_or_insert_default().unmeasured = Some(Unmeasured::Large);
    }

    /// Executes a command with many requests. Later commands on the connection wait for it. It runs to its end even if the
    /// client disconnects.
    fn run_in_windows(mut self, step: Step, budget: Budget, node: Arc<Host>) {
        let outbox = Rc::clone(&self.outbox);
        let slot = self.slot;
        let protocol = self.protocol;
        let task = tokio::task::spawn_local(async move {
            self.outbox.earlier_replies(slot).await;
            let caller = Caller { seen: self.seen.as_ref(), ..Caller::default() };
            let reply = step.run_to_reply(caller, budget, &node).await;
            execution::take_into(&mut self.report);
            let reply = published(self.publication.take(), reply, &node);
            self.record_stats(std::slice::from_ref(&reply), &node, Instant::now());
            if self.is_heard { Some(reply) } else { None }
        });
        outbox.wait(slot, protocol, async move { task.await.ok().flatten() });
    }

    /// Ends it with a reply, which is checked against the budget.
    #[inline]
    pub(crate) fn reply(mut self, reply: Reply, budget: Budget, node: &Arc<Host>, now: Instant) {
        execution::take_into(&mut self.report);
        if let Some(publish) = self.publication.take() {
            return self.publish_in_turn(publish, reply, budget, Arc::clone(node));
        }
        // An invalidation must follow its reply, so with tracking the reply cannot wait.
        if is_large(&reply) && !node.rooms.has_tracking() {
            self.mark_large();
            tokio::task::spawn_local(self.end_in_background(reply, budget, Arc::clone(node)));
        } else {
            self.end_at(&[budget.finish(reply)], node, now);
        }
    }

    /// Publishes its messages once all earlier commands have ended, and then ends it.
    fn publish_in_turn(self, publish: Publish, reply: Reply, budget: Budget, node: Arc<Host>) {
        let outbox = Rc::clone(&self.outbox);
        outbox.defer(self.slot, Box::new(move || self.reply(publish(reply, &node), budget, &node, Instant::now())));
    }

    pub(crate) fn end(mut self, replies: &[Reply], node: &Host) {
        self.end_at(replies, node, Instant::now());
    }

    #[inline]
    fn end_at(&mut self, replies: &[Reply], node: &Host, now: Instant) {
        self.record_stats(replies, node, now);
        let is_heard = self.is_heard && !self.client.has_left();
        // The slot is filled even without a reply, because later replies wait behind it.
        self.outbox.fill(self.slot, self.protocol, if is_heard { replies } else { &[] });
    }

    /// Ends it with a reply that is measured, encoded and freed on another thread.
    async fn end_in_background(mut self, reply: Reply, budget: Budget, node: Arc<Host>) {
        let protocol = self.protocol;
        let encode = move || encode_within(reply, budget, protocol);
        match tokio::task::spawn_blocking(encode).await {
            Ok(Ok(bytes)) if self.is_heard && !self.client.has_left() => {
                self.record_stats(&[], &node, Instant::now());
                self.outbox.fill_with(self.slot, |out| {
                    // Replacing an empty buffer saves a copy of the large reply.
                    if out.is_empty() {
                        *out = bytes;
                    } else {
                        out.extend(bytes);
                    }
                });
            }
            Ok(Ok(_)) => self.end(&[], &node),
            Ok(Err(refused)) => self.end(&[refused], &node),
            Err(why) => self.end(&[Reply::error(format!("ERR {why}"))], &node),
        }
    }

    /// Blocks the connection until the future has the reply. That time does not count as latency.
    fn end_after(self, future: Wait, node: Arc<Host>) {
        // The block captures single fields and not `turn`, so a blocked command holds no admission.
        let outbox = Rc::clone(&self.outbox);
        let reply = async move {
            outbox.earlier_replies(self.slot).await;
            let blocked = self.client.mark_blocked();
            let reply = published(self.publication, future.await, &node);
            drop(blocked);
            if let Some(report) = execution::take() {
                let timing = Timing { took: report.executed, handled: Duration::ZERO };
                timing.record(*report, &self.what, &[], &self.client, &node);
            }
            if let Reply::Error(text) = &reply {
                node.stats.count_error(text);
            }
            node.stats.calls.record(self.stats_index, Duration::ZERO, reply.is_error());
            if self.is_heard { Some(reply) } else { None }
        };
        self.outbox.wait(self.slot, self.protocol, reply);
    }

    /// Notes how long it took, and whether it failed.
    #[inline]
    fn record_stats(&mut self, replies: &[Reply], node: &Host, now: Instant) {
        let timing = Timing { took: now.saturating_duration_since(self.at), handled: self.handled };
        if self.report.is_some() || timing.is_notable(node) {
            timing.record(*self.report.take().unwrap_or_default(), &self.what, replies, &self.client, node);
        }
        Ended { family: self.family, stats_index: self.stats_index, took: timing.took }.count(replies, node);
        self.outbox.ended_at.set(Some(now));
    }
}

/// Publishes any messages of a command that has waited for the earlier ones, and returns its whole reply.
fn published(publication: Option<Publish>, reply: Reply, node: &Arc<Host>) -> Reply {
    match publication {
        Some(publish) => publish(reply, node),
        None => reply,
    }
}

/// Encodes a reply, or returns the error that replaces it if it exceeds the budget.
fn encode_within(reply: Reply, budget: Budget, protocol: Protocol) -> Result<Vec<u8>, Reply> {
    let reply = budget.finish(reply);
    if matches!(reply, Reply::Error(_)) {
        return Err(reply);
    }
    let mut bytes = Vec::new();
    reply.encode(protocol, &mut bytes);
    Ok(bytes)
}

/// The statistics of a command that has ended.
pub(crate) struct Ended {
    pub(crate) family: Family,
    pub(crate) stats_index: Option<u16>,
    pub(crate) took: Duration,
}

impl Ended {
    /// Counts how long the command took, and whether it failed.
    #[inline]
    pub(crate) fn count(self, replies: &[Reply], node: &Host) {
        let Self { family, stats_index, took } = self;
        node.latencies.note(family, took);
        if let [Reply::Error(text)] = replies {
            node.stats.count_error(text);
        }
        node.stats.calls.record(stats_index, took, matches!(replies, [Reply::Error(_)]));
    }
}

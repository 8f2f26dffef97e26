//! The short route: the commands of a cluster that are [one write](Short), and its batches. They wait in a slab, and their ids say where.
//!
//! Those for another worker's partitions go there in one message per connection and turn, and their results come back in one
//! per turn.
//!
//! A request goes from `WorkerRef::submit_short` through `Worker::start_short` to the core. Its result comes back through
//! `Worker::deliver_briefs` or `Worker::answer_short` to `Shorts::end`, which replies.

use std::sync::Arc;

use replica::{Answer, Brief, Failure, PartitionId, Request, RequestId};
use tokio::time::Instant;

use crate::base::budget::Budget;
use crate::cluster::mailbox::{ToWorker, worker_of};
use crate::pipeline::Host;
use crate::pipeline::connection::in_flight::InFlight;
use crate::pipeline::connection::sent_batch::SentBatch;
use crate::pipeline::group::call::names_of;
use crate::pipeline::group::result::{Short, last_event};
use crate::pipeline::worker::ids::{short_id, waiting_worker};
use crate::pipeline::worker::{Deferred, Worker, WorkerRef};

/// What waits for the result of a request.
enum Waiting {
    Command { in_flight: InFlight, short: Short, partition: PartitionId },
    Batch(Box<SentBatch>),
}

/// The result of a request.
enum Outcome {
    Brief(Brief),
    Answer(Answer),
}

/// The next messages for another worker.
#[derive(Default)]
struct Unsent {
    /// Requests on its partitions.
    requests: Vec<(RequestId, Box<Request>)>,
    /// Results for its connections.
    briefs: Vec<(RequestId, Brief)>,
}

/// One worker's commands on the short route.
#[derive(Default)]
pub(super) struct Shorts {
    slab: Vec<Option<Waiting>>,
    free_indexes: Vec<u32>,
    /// By worker.
    unsent: Vec<Unsent>,
    has_unsent: bool,
    /// The results that the core has just given.
    pub(super) briefs: Vec<(RequestId, Brief)>,
}

impl Shorts {
    pub(crate) fn new(workers: usize) -> Self {
        Self { unsent: (0..workers).map(|_| Unsent::default()).collect(), ..Self::default() }
    }

    /// Returns a free index of the slab, which grows if it has none.
    #[inline]
    fn take_index(&mut self) -> u32 {
        if let Some(index) = self.free_indexes.pop() {
            return index;
        }
        self.slab.push(None);
        self.slab.len() as u32 - 1
    }

    /// Ends a command or a batch of this worker.
    #[inline]
    fn end(&mut self, id: RequestId, outcome: Outcome, node: &Arc<Host>, now: Instant) {
        let index = id.0 as u32;
        let waiting = self.slab[index as usize].take().expect("each request is answered once");
        self.free_indexes.push(index);
        let (in_flight, short, partition) = match waiting {
            Waiting::Command { in_flight, short, partition } => (in_flight, short, partition),
            Waiting::Batch(batch) => return end_batch(*batch, outcome, node, now),
        };
        // A write cannot be taken back, so its reply is sent whatever its size.
        let budget = Budget::after_write(node);
        in_flight.turn.crowd().note(now.saturating_duration_since(in_flight.at));
        let reply = match outcome {
            Outcome::Brief(brief) => short.reply_to_brief(partition, brief),
            Outcome::Answer(answer) => short.reply_to_answer(partition, answer, node),
        };
        in_flight.reply(reply, budget, node, now);
    }

    /// Sends what is for other workers.
    #[inline]
    pub(crate) fn send(&mut self, node: &Host) {
        if !std::mem::take(&mut self.has_unsent) {
            return;
        }
        for (worker, Unsent { requests, briefs }) in self.unsent.iter_mut().enumerate() {
            if !requests.is_empty() {
                node.send_to_worker(worker, ToWorker::Submit(std::mem::take(requests)));
            }
            if !briefs.is_empty() {
                node.send_to_worker(worker, ToWorker::Briefs(std::mem::take(briefs)));
            }
        }
    }
}

fn end_batch(batch: SentBatch, outcome: Outcome, node: &Host, now: Instant) {
    match outcome {
        Outcome::Brief(brief) => batch.end(brief.bytes.as_deref().unwrap_or_default(), brief.last_event, node, now),
        Outcome::Answer(Answer::Written(written)) => batch.end(&written.said.0, last_event(&written), node, now),
        Outcome::Answer(Answer::Failed(failure)) => batch.fail(&failure, node, now),
        Outcome::Answer(_) => batch.end(&[], None, node, now),
    }
}

impl Worker {
    /// Starts a request on one of this worker's partitions.
    #[inline]
    pub(crate) fn submit_short(&mut self, id: RequestId, request: Box<Request>, at: Instant) {
        // Requests wait, in order, while pending reads hold too much memory.
        if self.must_defer() {
            self.deferred.push_back(Deferred::Short(id, request));
        } else {
            self.start_short(id, request, at);
        }
    }

    /// Submits a request to the core, unless the disk is too far behind or the slot rules refuse it.
    #[inline]
    pub(super) fn start_short(&mut self, id: RequestId, request: Box<Request>, at: Instant) {
        if let Some(backlog_bytes) = self.excess_backlog() {
            self.answer(id, Answer::Failed(Failure::Busy { backlog_bytes }));
        } else if self.node.slots.refuses(&request, names_of) {
            self.answer(id, Answer::Failed(Failure::NotAnOwner));
        } else {
            self.in_turn(self.now_at(at), None, |turn| turn.submit(id, request));
        }
    }

    /// Ends the commands that have their results, or passes those on to their workers.
    pub(super) fn deliver_briefs(&mut self) {
        let now = Instant::now();
        let Self { shorts, node, index, .. } = self;
        let mut briefs = std::mem::take(&mut shorts.briefs);
        for (id, brief) in briefs.drain(..) {
            if let Some(worker) = waiting_worker(id)
                && worker != *index
            {
                shorts.unsent[worker].briefs.push((id, brief));
                shorts.has_unsent = true;
            } else {
                shorts.end(id, Outcome::Brief(brief), node, now);
            }
        }
        // The empty list goes back, to keep its allocation.
        shorts.briefs = briefs;
    }

    /// Ends a short command of this worker that has got a whole answer.
    pub(super) fn answer_short(&mut self, id: RequestId, answer: Answer) {
        let Self { shorts, node, .. } = self;
        shorts.end(id, Outcome::Answer(answer), node, Instant::now());
    }
}

impl WorkerRef {
    /// Starts a command. Its reply goes to its slot in the outbox.
    #[inline]
    pub(crate) fn submit_short(&self, request: Box<Request>, short: Short, in_flight: InFlight) {
        let client = in_flight.client.id;
        let at = in_flight.now;
        let partition = request.partition;
        self.submit_for(Waiting::Command { in_flight, short, partition }, request, client, at);
    }

    /// Starts a batch.
    pub(crate) fn submit_batch(&self, request: Box<Request>, batch: Box<SentBatch>) {
        let client = batch.client.id;
        let at = batch.at;
        self.submit_for(Waiting::Batch(batch), request, client, at);
    }

    #[inline]
    fn submit_for(&self, waiting: Waiting, request: Box<Request>, client: u64, at: Instant) {
        let worker = &mut *self.0.borrow_mut();
        let partition = request.partition;
        // The command stays with its connection's worker. Only the request travels, and its id leads back here.
        let index = worker.shorts.take_index();
        let id = short_id(client, worker.index, index, &request);
        worker.shorts.slab[index as usize] = Some(waiting);

        let owner = worker_of(partition, worker.node.workers());
        if owner == worker.index {
            worker.submit_short(id, request, at);
        } else {
            worker.shorts.unsent[owner].requests.push((id, request));
            worker.shorts.has_unsent = true;
        }
        // Admission control stops new commands while pending reads hold too much memory.
        self.1.holds(worker.node.read_budget.bytes());
    }

    /// Sends the requests for other workers, before any task can send later ones.
    pub(crate) fn send_shorts(&self) {
        let worker = &mut *self.0.borrow_mut();
        worker.shorts.send(&worker.node);
    }
}

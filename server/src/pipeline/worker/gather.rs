//! The general route: sends one round of a command's requests, and gathers their answers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use replica::{Answer, Operation, PartitionId, Request};
use tokio::time::Instant;

use crate::base::budget::Budget;
use crate::pipeline::Host;
use crate::pipeline::group::call::CrossSlot;
use crate::pipeline::session::clock::Seen;
use crate::pipeline::step::Finish;
use crate::pipeline::worker::WorkerRef;

use crate::pipeline::connection::in_flight::InFlight;

fn is_scan(operation: &Operation) -> bool {
    matches!(operation, Operation::Scan { .. })
}

fn is_clear(operation: &Operation) -> bool {
    matches!(operation, Operation::Write(write) if write.clears())
}

/// The answers to one round of a command's requests.
pub(crate) struct Gather {
    /// The client id.
    pub client: u64,
    in_flight: Cell<Option<InFlight>>,
    /// The session's causal clock, and the partition of each answer.
    seen: Option<(Seen, Vec<PartitionId>)>,
    node: Arc<Host>,
    answers: RefCell<Vec<Option<Answer>>>,
    unanswered: Cell<usize>,
    finish: Cell<Option<Finish>>,
    pub(crate) budget: Budget,
    /// Whether this is the connection's only request, so that a read overtakes none of its writes.
    pub(super) may_pass_job: bool,
}

impl Gather {
    /// Sends the requests, and continues the command with their answers.
    pub(crate) fn ask(
        mut requests: Vec<Request>,
        finish: Finish,
        in_flight: InFlight,
        budget: Budget,
        node: &Arc<Host>,
        worker: &WorkerRef,
    ) {
        if let Some(seen) = &in_flight.seen {
            for request in &mut requests {
                seen.demand(request);
            }
        }
        let is_cross_slot = requests.iter().any(|request| CrossSlot::matches(&request.operation));
        let is_one_local = matches!(&requests[..], [request] if worker.executes(request));
        let outbox = Rc::clone(&in_flight.outbox);
        let gather = Rc::new(Self {
            client: in_flight.client.id,
            seen: in_flight.seen.clone().map(|seen| (seen, requests.iter().map(|request| request.partition).collect())),
            may_pass_job: requests.len() == 1 && in_flight.outbox.in_flight() == 1,
            in_flight: Cell::new(Some(in_flight)),
            node: Arc::clone(node),
            answers: RefCell::new(requests.iter().map(|_| None).collect()),
            unanswered: Cell::new(requests.len()),
            finish: Cell::new(Some(finish)),
            budget,
        });
        for (index, request) in requests.into_iter().enumerate() {
            worker.ask(request, &gather, index);
        }
        // A cross-slot call does not queue with the requests of its partitions. So it could overtake a request that has not
        // reached its partition, or be overtaken until it is executed. After that, a pipeline goes on and shares the flush.
        if !is_one_local || worker.has_unstarted() {
            outbox.has_unrouted.set(true);
            if is_cross_slot {
                outbox.runs_alone.set(true);
            }
        }
    }

    /// Stores one answer, and continues the command once all have arrived.
    pub(crate) fn accept(self: Rc<Self>, index: usize, answer: Answer, worker: &WorkerRef) {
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
                in_flight.mark_large();
                let node = Arc::clone(&self.node);
                let worker = worker.clone();
                tokio::task::spawn_local(async move {
                    tokio::task::yield_now().await;
                    in_flight.run(next, budget, &node, &worker);
                    worker.end_turn();
                });
            } else {
                in_flight.run(next, budget, &self.node, worker);
            }
        }
    }
}

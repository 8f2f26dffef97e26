//! The clients of a run: sends their requests, and checks the answers.

use std::sync::Arc;

use crate::sim::{Dice, SimEvent, World, nodes, partition};
use crate::{
    Answer, Brief, Contents, Context, Event, Locality, NoProcedures, Operation, PartitionId, Procedures, Read, Request,
    RequestId, Write,
};

/// The workload of a simulation run.
pub trait Clients {
    /// Returns the next request, which will have this id. It must use `partition`, whatever its key.
    fn next(&mut self, id: RequestId, dice: &mut Dice, partition: PartitionId) -> Request;

    /// Handles the answer to a request. A request whose coordinator is lost is never answered.
    fn answered(&mut self, id: RequestId, dice: &mut Dice, request: &Request, answer: &Answer);

    /// Returns whether a request is [submitted](crate::Turn::submit). If it then ends with a [`Brief`], the simulator checks
    /// that, and [`Clients::answered`] is not called.
    fn takes_brief(&self, _id: RequestId) -> bool {
        false
    }

    /// Checks the owners' final contents, and describes any violation. The oracle has already checked that no write was
    /// lost or resurrected.
    fn judge(&mut self, owners: &[Contents]) -> Option<String>;

    /// Returns the procedures that execute the workload's [`Write::Call`](crate::Write::Call)s.
    fn procedures(&self) -> Arc<dyn Procedures> {
        Arc::new(NoProcedures)
    }

    /// Returns the prefixes of the keys that have a [change feed](crate::Core::set_feeds).
    fn feeds(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// Returns the number of further partitions on each node. The simulator sends its own requests to those.
    fn other_partitions(&self) -> u8 {
        0
    }
}

impl World<'_> {
    pub(super) fn send_request(&mut self) {
        if self.now_ms >= self.plan.troubled_ms {
            return;
        }
        let more = if self.rng.percent(10) { self.rng.between(1, 5) } else { 0 };
        self.schedule_in(1..80 * (1 + more), SimEvent::Client);
        if self.scenario.are_clients_paused {
            return;
        }
        let first = RequestId(self.last_request_id + 1);
        for _ in 0..=more {
            self.last_request_id += 1;
            let id = RequestId(self.last_request_id);
            let mut request = self.clients.next(id, &mut self.rng, partition());
            let is_decision = |request: &Request| matches!(&request.operation, Operation::Write(Write::Call(call)) if self.clients.procedures().is_decision(&call.0));
            let may_be_local = self.plan.zones > 1 && self.sick.is_none() && !is_decision(&request);
            if may_be_local && self.rng.percent(70) {
                request.quorum.locality = Locality::Zone;
            }
            self.quorum_check.on_request(id, &request);
            self.pending_requests.insert(id, request);
        }
        let node = self.rng.below(self.nodes.len());
        self.note_sent(node, first.0..=first.0 + more);
        self.schedule(self.now_ms, SimEvent::Request(node, first, more));
    }

    /// Hands a pipeline to a node in one turn. The check of a removal of all keys needs one turn for each request.
    pub(super) fn handle_pipeline(&mut self, node: usize, first: RequestId, more: u64) {
        let ids = (first.0..=first.0 + more).map(RequestId);
        let requests: Vec<_> = ids.filter_map(|id| Some((id, self.pending_requests.get(&id)?.clone()))).collect();
        let may_clear = self.may_clear(node) || requests.iter().any(|(_, request)| nodes::clears(request));
        if !may_clear && first.0.is_multiple_of(4) {
            (self.dots_known_before_clear, self.arriving_dots) = Default::default();
            self.probe(node, first.0.is_multiple_of(8));
        }
        let events = requests.into_iter().map(|(id, request)| Event::Client(id, request));
        if may_clear || more == 0 {
            events.for_each(|event| self.core_event(node, event));
        } else {
            (self.dots_known_before_clear, self.arriving_dots) = Default::default();
            self.core_turn(node, events);
        }
    }

    pub(super) fn on_brief(&mut self, id: RequestId, brief: &Brief) {
        let Some(request) = self.pending_requests.remove(&id) else { return };
        match (&request.operation, brief.last_event) {
            // The other events of the write are in the same batch as its last.
            (Operation::Write(_), Some(last_event)) => {
                self.outcome.acknowledged += 1;
                self.oracle.acknowledged(&Context::from_iter([last_event]));
            }
            (Operation::Read(Read::Cells(cells)), None) => {
                if let Some(value) = &brief.bytes {
                    self.oracle.shown_value(&(request.key.clone(), cells[0].clone()), value);
                }
            }
            _ => self.violation = Some(format!("{request:?} has ended with {brief:?}")),
        }
    }

    pub(super) fn on_answer(&mut self, id: RequestId, answer: Answer) {
        let Some(request) = self.pending_requests.remove(&id) else { return };
        self.nodes.iter_mut().for_each(|node| _ = node.pending_clears.remove(&id));
        self.note_answered(id, &answer);
        self.clients.answered(id, &mut self.rng, &request, &answer);
        match answer {
            Answer::Written(written) => {
                self.outcome.acknowledged += written.own.context.len();
                self.check_receipt(&written);
                self.oracle.acknowledged(&written.own.context);
                self.quorum_check.on_write(id, &written.own.context);
            }
            Answer::Found(found) => {
                self.oracle.shown(&found.cells);
                if !self.plan.has_moves() {
                    self.oracle.check_concurrent(&found.cells);
                }
                let missed = self.check_read(id, &request, &found);
                self.violation = self.violation.take().or(missed).or_else(|| self.check_whole_read(&request, &found));
            }
            _ => {}
        }
    }
}

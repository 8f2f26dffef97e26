//! A [batch](crate::pipeline::group::batch) in flight, and what its connection gets when it ends.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use replica::{Dot, Failure};
use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::base::telemetry::execution::{self, Part, Report};
use crate::pipeline::Host;
use crate::pipeline::clients::Client;
use crate::pipeline::clients::admission::Turn;
use crate::pipeline::connection::in_flight::Ended;
use crate::pipeline::connection::outbox::{Outbox, SlotId};
use crate::pipeline::error::refusal_of;
use crate::pipeline::excerpt::{excerpt, shown_words};
use crate::pipeline::group::batch::wire::{Executed, stopped_command};
use crate::pipeline::group::batch::{Batch, Role, for_each_command, overtaken_commands};
use crate::pipeline::session::LastWrite;
use crate::pipeline::timing::{Timing, is_slow, log_slow_command};

/// The state that a connection shares with its batches in flight.
#[derive(Default)]
pub(crate) struct Batches {
    /// The number of their commands.
    pub(crate) commands: Cell<usize>,
    /// Set when one that ran alone has ended.
    pub(crate) rest: Cell<Option<Rest>>,
}

/// What is left of a batch that ran alone. Its commands are still in the connection's input.
#[derive(Default)]
pub(crate) struct Rest {
    /// The length of the commands that have their replies.
    pub(crate) answered_bytes: usize,
    /// The length of the commands that must now execute one by one.
    pub(crate) failed_bytes: usize,
    /// Those among them that must not execute again, each with its offset and its reply.
    pub(crate) refusals: VecDeque<(usize, Reply)>,
}

/// A batch that waits for its result.
pub(crate) struct SentBatch {
    pub(crate) batch: Batch,
    pub(crate) outbox: Rc<Outbox>,
    /// The one slot of all its replies.
    pub(crate) slot: SlotId,
    pub(crate) shared: Rc<Batches>,
    pub(crate) client: Arc<Client>,
    pub(crate) last_write: LastWrite,
    pub(crate) turn: Turn,
    /// The start time of its commands.
    pub(crate) at: Instant,
}

impl SentBatch {
    /// Ends it with the coordinator's encoded result.
    pub(crate) fn end(self, result: &[u8], last_event: Option<Dot>, node: &Host, now: Instant) {
        let executed = match postcard::take_from_bytes::<Executed<'_>>(result) {
            Ok((executed, rest)) if self.accepts_count(executed.commands) => {
                execution::receive(rest);
                executed
            }
            // Its writes may have been executed.
            _ => return self.fail_writes(&Reply::error("ERR cannot decode the coordinator's reply"), node, now),
        };
        self.last_write.note_direct(last_event.map(|dot| (self.batch.partition, dot)));
        self.turn.crowd().note(now.saturating_duration_since(self.at));
        self.record(0..executed.commands, &executed.errors, node, now);
        self.release(Rest { answered_bytes: self.batch.input_bytes(executed.commands), ..Rest::default() });

        let mut errors = executed.errors.into_iter().map(|(_, text)| Reply::Error(text));
        if errors.any(|error| self.outbox.cuts_at(self.slot, &[error])) {
            return;
        }
        self.outbox.fill_with(self.slot, |out| out.extend_from_slice(executed.replies));
    }

    fn accepts_count(&self, commands: usize) -> bool {
        let all = self.batch.parts.len();
        commands == all || (self.batch.header.runs_alone && (1..all).contains(&commands))
    }

    /// Ends it with a failure.
    #[cold]
    pub(crate) fn fail(self, failure: &Failure, node: &Host, now: Instant) {
        // The commands that merge go on without the majority that the others lack.
        let is_refused = self.batch.decides && matches!(failure, Failure::NoQuorum { may_take_effect: false, .. });
        if !self.batch.header.runs_alone || (matches!(failure, Failure::NoQuorum { .. }) && !is_refused) {
            return self.fail_writes(&refusal_of(failure, node), node, now);
        }
        // Nothing was changed. One by one, only the commands that cause such a failure get it.
        let mut refusals = VecDeque::new();
        if let Some((index, failure)) = stopped_command(failure)
            && index < self.batch.parts.len()
        {
            self.refuse(self.operation_at(index), &refusal_of(&failure, node), &mut refusals, node, now);
        }
        self.leave_to_connection(refusals);
    }

    /// Gives an error to each command that must not execute again.
    fn fail_writes(self, error: &Reply, node: &Host, now: Instant) {
        let parts = &self.batch.parts;
        let mut refusals = VecDeque::new();
        if !self.batch.header.runs_alone {
            self.refuse(0..parts.len(), error, &mut refusals, node, now);
            self.release(Rest::default());
            let replies = Vec::from_iter(refusals.into_iter().map(|(_, reply)| reply));
            return self.outbox.fill(self.slot, self.batch.header.protocol(), &replies);
        }
        for (index, is_overtaken) in overtaken_commands(&self.batch.text).into_iter().enumerate() {
            let may_repeat = matches!(parts[index].role, Role::Read | Role::SetsTtl) && !is_overtaken;
            if !may_repeat {
                self.refuse(index..index + 1, error, &mut refusals, node, now);
            }
        }
        self.leave_to_connection(refusals);
    }

    /// Returns the indexes of a command, or of its whole transaction.
    fn operation_at(&self, index: usize) -> Range<usize> {
        let parts = &self.batch.parts;
        if parts[index].role != Role::Queued {
            return index..index + 1;
        }
        let multi = parts[..index].iter().rposition(|part| part.role == Role::Multi);
        let exec = parts[index..].iter().position(|part| part.role == Role::Exec);
        multi.expect("a batch has whole transactions")..index + exec.expect("a batch has whole transactions") + 1
    }

    /// Adds the replies of commands that fail with this error. In a transaction, `EXEC` gets it.
    fn refuse(
        &self,
        indexes: Range<usize>,
        error: &Reply,
        refusals: &mut VecDeque<(usize, Reply)>,
        node: &Host,
        now: Instant,
    ) {
        let mut errors = Vec::new();
        for index in indexes.clone() {
            let reply = match self.batch.parts[index].role {
                Role::Multi => Reply::ok(),
                Role::Queued => Reply::status("QUEUED"),
                _ => error.clone(),
            };
            if let Reply::Error(text) = &reply {
                errors.push((index, text.clone()));
            }
            refusals.push_back((self.batch.input_bytes(index), reply));
        }
        self.record(indexes, &errors, node, now);
    }

    fn leave_to_connection(self, refusals: VecDeque<(usize, Reply)>) {
        let failed_bytes = self.batch.input_bytes(self.batch.parts.len());
        self.release(Rest { answered_bytes: 0, failed_bytes, refusals });
        self.outbox.fill_with(self.slot, |_| {});
    }

    fn release(&self, rest: Rest) {
        self.shared.commands.set(self.shared.commands.get() - self.batch.parts.len());
        if self.batch.header.runs_alone {
            self.shared.rest.set(Some(rest));
        }
    }

    /// Counts commands that have ended, as each would be counted alone.
    fn record(&self, indexes: Range<usize>, errors: &[(usize, String)], node: &Host, now: Instant) {
        let parts = &self.batch.parts[indexes.clone()];
        let Some(last) = parts.last() else { return };
        self.client.begin_many(parts.len(), last.command.name, self.at);
        let took = now.saturating_duration_since(self.at);
        let timing = Timing { took, handled: Duration::ZERO };
        let report = execution::take();
        if report.is_some() || timing.is_notable(node) {
            self.record_timing(*report.unwrap_or_default(), timing, indexes.clone(), node);
        }

        let mut errors = errors.iter().peekable();
        for (index, part) in indexes.zip(parts) {
            node.stats.command();
            let error = errors.next_if(|(at, _)| *at == index).map(|(_, text)| Reply::error(text.as_str()));
            // These two are answered at once when they come alone.
            let took = if matches!(part.role, Role::Multi | Role::Queued) { Default::default() } else { took };
            Ended { family: part.command.family, stats_index: Some(part.stats_index), took }
                .count(error.as_slice(), node);
        }
    }

    #[cold]
    fn record_timing(&self, mut report: Report, timing: Timing, indexes: Range<usize>, node: &Host) {
        let is_stopped = report.unmeasured.is_some() && self.batch.header.runs_alone;
        let logs_all = is_slow(Duration::ZERO, node) && report.parts.len() < indexes.len();
        let mut excerpts = Vec::new();
        if is_stopped || logs_all {
            for_each_command(&self.batch.text, |arguments| excerpts.push(excerpt(arguments)));
        }
        let excerpts = excerpts.get(indexes).unwrap_or_default();
        if logs_all {
            // The coordinator has reported only the commands that it finds slow.
            for words in excerpts.iter().map(|excerpt| shown_words(excerpt)) {
                let reported = report.parts.iter().find(|part| part.words == words);
                let executed = reported.map_or(Duration::ZERO, |part| part.executed);
                log_slow_command(Part { executed, words }, &self.client, node);
            }
            report.parts.clear();
        }
        // A batch is no command of the client's, so it has an entry only for a script that was stopped.
        let stopped = if is_stopped && !logs_all { excerpts.last() } else { None };
        timing.record(report, stopped.map_or(&[], |excerpt| excerpt), &[], &self.client, node);
    }
}

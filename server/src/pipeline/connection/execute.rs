//! Executes the commands in a connection's input. Each either ends at once, or goes on as an [`InFlight`].

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::budget::Budget;
use crate::base::resp::{Protocol, Reply, Scan};
use crate::base::telemetry::execution::{self, Report, Unmeasured};
use crate::base::telemetry::latency::Family;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::connection::batching::Batched;
use crate::pipeline::connection::flush::ReadyReply;
use crate::pipeline::connection::in_flight::{Ended, InFlight, is_large};
use crate::pipeline::connection::{Pipeline, Unfinished, access_of};
use crate::pipeline::direct::Effect;
use crate::pipeline::dispatch;
use crate::pipeline::excerpt::{Excerpt, excerpt};
use crate::pipeline::group::result::Short;
use crate::pipeline::session::{Pipelining, Session};
use crate::pipeline::step::Step;
use crate::pipeline::timing::Timing;

/// A long pipeline yields after this time. Otherwise it could delay other clients for seconds.
const TURN_TIME: Duration = Duration::from_millis(1);
const COMMANDS_PER_CLOCK_READING: usize = 8;
/// A shorter wait is not deducted from a command's timeout.
const MIN_DEDUCTED_WAIT: Duration = Duration::from_millis(10);
const KNOWN_SCRIPTS: usize = 64;

/// A command whose handler has returned.
#[derive(Clone, Copy)]
struct Handled {
    /// The time from which its latency counts.
    began: Instant,
    effect: Effect,
    /// Whether the client wants its reply.
    is_heard: bool,
}

impl Pipeline {
    /// Executes received commands, until none is left or the turn is over.
    pub(super) fn run_commands(&mut self) {
        // If its own replies woke it, it would run again before the other connections.
        self.outbox.waker.take();
        self.node.activity.note_use();
        let began = Instant::now();
        self.outbox.ended_at.set(Some(began));
        let ends_at = began + TURN_TIME;
        let late_from = self.arrived_at.map(|arrived_at| arrived_at + MIN_DEDUCTED_WAIT);
        while self.session.now < ends_at && self.can_start() {
            self.take_rest_of_batch();
            match self.scanner.scan(&self.input[self.consumed..]) {
                Ok(Scan::Incomplete { .. }) => break,
                Ok(Scan::Command { len }) => {
                    // An earlier command of the pipeline may have changed the setting.
                    self.outbox.closes_on_no_quorum.set(self.node.config.close_on_noquorum.get() > 0);
                    if self.refuse_failed(len) {
                        continue;
                    }
                    if self.must_delay(len) || self.must_wait_for_earlier(len) {
                        break;
                    }
                    if self.try_batch(len) == Batched::Yes {
                        continue;
                    }
                    if self.must_confirm(len) {
                        break;
                    }
                    self.look_ahead(len);
                    self.execute(len, late_from);
                    self.consumed += len;
                }
                Err(error) => {
                    // After a protocol error, the start of the next command is unknown.
                    let slot = self.outbox.open_slot();
                    self.outbox.fill(slot, self.session.protocol, &[Reply::from(error)]);
                    self.is_closing = true;
                }
            }
        }
        self.worker.settle();
        self.worker.send_shorts();
        self.has_executed = true;
    }

    /// Executes the command of `len` bytes that was just scanned. From `late_from` on, its wait is deducted from its timeout.
    fn execute(&mut self, len: usize, late_from: Option<Instant>) {
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        if arguments.is_empty() {
            return;
        }
        // A command starts when the last one ended, which saves a reading of the clock.
        let at = self.outbox.ended_at.take().unwrap_or_else(Instant::now);
        self.session.now = at;
        self.is_delayed.set(false);
        self.has_prefetched = false;
        self.session.replies.begin();
        self.session.delay = match late_from {
            Some(from) if at >= from => Some((at - from + MIN_DEDUCTED_WAIT, self.worker.crowd().expected())),
            _ => None,
        };
        // The direct route would overtake any command in flight.
        let is_first = self.outbox.in_flight() == 0;
        self.direct.is_first.set(is_first);
        self.session.pipelining = Pipelining {
            has_earlier: !is_first,
            has_later: self.consumed + len < self.input.len(),
            is_concurrent: false,
        };
        // `EXEC` takes the transaction, on which its order depends.
        let decides_early = self.session.transaction.is_some() && !self.node.is_standalone();
        if decides_early {
            if is_first {
                self.decide_order(&arguments, len);
            }
            self.session.pipelining.is_concurrent = !self.outbox.runs_alone.get();
        }

        // The handler runs here. On the direct route, it has read or written its keys when it returns.
        let step = dispatch::begin(&arguments, &mut self.session, &self.node);
        self.direct.own_copy.is_allowed.set(false);
        let effect = self.direct.take_effect();
        // The wait for a confirmation is a part of each read that uses it.
        let began = if effect.has_read_own_copy { at - self.direct.own_copy.waited.get() } else { at };
        let handled = Handled { began, effect, is_heard: self.session.replies.end() };
        self.is_closing = self.session.closing;

        // If the command has ended and no reply is ahead of it, it needs no slot.
        let is_next = is_first && self.session.continuation.is_none();
        match step {
            // A large reply takes one to be encoded on another thread, unless it must be held for a flush.
            Step::Reply(reply) if is_next && (effect.awaits_flush || !is_large(&reply)) => {
                // The reply to a write was checked before the write committed.
                let reply = [if effect.has_written { reply } else { Budget::of(&self.node).finish(reply) }];
                self.end_at_once(handled, &reply, |protocol, out| reply[0].encode(protocol, out));
            }
            // Its read was checked against the same limit.
            Step::Elements(elements) if is_next => {
                self.end_at_once(handled, &[], |protocol, out| elements.encode(protocol, out));
            }
            step => {
                if is_first && !decides_early {
                    self.decide_order(&arguments, len);
                }
                self.end_later(handled, step);
            }
        }
        // The command may have changed whether the client is authenticated.
        self.scanner.set_access(access_of(&self.session));
    }

    /// Ends the scanned command with a reply that `encode` appends. `replies` has it too if it may be an error.
    #[inline]
    fn end_at_once(&mut self, handled: Handled, replies: &[Reply], encode: impl FnOnce(Protocol, &mut Vec<u8>)) {
        // HELLO is answered in the protocol it has chosen.
        let Session { protocol, family, stats_index, .. } = self.session;
        let ended_at = Instant::now();
        let took = ended_at.saturating_duration_since(handled.began);
        let report = execution::take();
        if report.is_some() || (Timing { took, handled: took }).is_notable(&self.node) {
            self.record_timing(report, took, ended_at, replies);
        }
        Ended { family, stats_index, took }.count(replies, &self.node);
        self.outbox.ended_at.set(Some(ended_at));
        if handled.is_heard {
            let place = self.outbox.append(|out| encode(protocol, out));
            if handled.effect.awaits_flush {
                self.held_replies.ready.push(ReadyReply { place, protocol, has_written: handled.effect.has_written });
            }
        }
    }

    #[cold]
    fn record_timing(&self, report: Option<Box<Report>>, took: Duration, ended_at: Instant, replies: &[Reply]) {
        let mut report = *report.unwrap_or_default();
        let timing = Timing { took, handled: ended_at.saturating_duration_since(self.session.now) };
        // Only the reply of a collection is encoded without being built.
        if replies.is_empty() && timing.handled == took {
            report.unmeasured = Some(Unmeasured::Large);
        }
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        timing.record(report, &excerpt(&arguments), replies, &self.session.client, &self.node);
    }

    /// Gives the scanned command a slot, because its reply comes later or waits behind others. It is out of line, to keep the direct
    /// route within the processor's instruction cache.
    #[inline(never)]
    fn end_later(&mut self, handled: Handled, step: Step) {
        let Handled { began, effect, is_heard } = handled;
        let Session { now: at, family, stats_index, .. } = self.session;
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        let step = if matches!(step, Step::Elements(_)) { step.expanded() } else { step };
        if matches!(step, Step::Ask(..) | Step::Compute(..)) {
            self.protect_later_rounds(&arguments, &step);
        }
        self.note_requests(&step);
        let is_quick = matches!(step, Step::Short(_, Short::Write(..)));
        let handled = if is_quick { Duration::ZERO } else { at.elapsed() };
        let opened = self.open_in_flight(at, excerpt(&arguments));
        let in_flight =
            InFlight { at: began, family, stats_index, is_heard, handled, report: execution::take(), ..opened };
        if !matches!(step, Step::Short(..))
            && let Some(script) = self.new_script(&arguments)
        {
            self.known_scripts.insert(0, script);
            self.known_scripts.truncate(KNOWN_SCRIPTS);
        }
        // Starting such a write takes about a microsecond, so several share one reading of the clock.
        if is_quick && !self.outbox.in_flight().is_multiple_of(COMMANDS_PER_CLOCK_READING) {
            self.outbox.ended_at.set(Some(at));
        }
        match step {
            Step::Reply(reply) if effect.has_read_own_copy && effect.awaits_flush => self.hold(in_flight, reply),
            step => self.start(step, in_flight),
        }
    }

    /// Continues a command that has not ended at once.
    fn start(&mut self, step: Step, mut in_flight: InFlight) {
        let mut step = self.session.deduct_delay(step);
        if let Some(rest) = self.session.continuation.take() {
            let reply = Rc::new(Cell::new(None));
            // The client gets the reply of the rest, and not that of the first part.
            let is_heard = std::mem::take(&mut in_flight.is_heard);
            self.unfinished = Some(Unfinished { rest, reply: Rc::clone(&reply), is_heard });
            step = step.map_reply(move |so_far| {
                reply.set(Some(so_far));
                Reply::Null
            });
        }
        if let Some(publish) = self.session.publication.take() {
            self.outbox.has_publication.set(true);
            in_flight.publication = Some(publish);
        }
        in_flight.run(step, Budget::of(&self.node), &self.node, &self.worker);
        self.worker.settle();
    }

    /// Runs the rest of the last command, whose first part has ended.
    pub(crate) fn finish(&mut self) {
        let Some(Unfinished { rest, reply, is_heard }) = self.unfinished.take() else { return };
        let reply = reply.take().unwrap_or_else(|| Reply::error("ERR the command ended without a reply"));
        self.direct.is_first.set(self.outbox.in_flight() == 0);
        self.direct.own_copy.note_any_requests();
        self.session.pipelining = Pipelining::default();
        let step = rest(reply, &mut self.session, &self.node);
        let in_flight =
            InFlight { is_heard, ..self.open_in_flight(Instant::now(), excerpt(&Arguments::kept(&["EXEC".into()]))) };
        in_flight.run(step, Budget::of(&self.node), &self.node, &self.worker);
        self.worker.settle();
        self.has_executed = true;
    }

    /// Opens the reply slot of a command.
    #[inline]
    fn open_in_flight(&self, at: Instant, what: Excerpt) -> InFlight {
        InFlight {
            outbox: Rc::clone(&self.outbox),
            slot: self.outbox.open_slot(),
            protocol: self.session.protocol,
            at,
            now: at,
            family: Family::NONE,
            stats_index: None,
            what,
            client: Arc::clone(&self.session.client),
            turn: self.worker.crowd().enter(),
            seen: self.session.seen.clone(),
            is_heard: true,
            publication: None,
            handled: Duration::ZERO,
            report: None,
        }
    }
}

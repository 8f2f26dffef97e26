//! A connection's [`Pipeline`]: it takes the bytes that a client has sent, and gives the bytes of its replies. It has no socket, and its
//! time is Tokio's. `serve/connection.rs` does the reading and writing.
//!
//! Pipelined commands do not wait for each other. Each has a slot in the [`Outbox`], and the filled slots at its head
//! are sent together. A command that ends at once, while no other is in flight, needs no slot.
//!
//! `run_commands` in `execute` takes each command through these steps:
//!
//! 1. `delays` and `ordering` say whether it may start.
//! 2. In a cluster, `batching` sends it together with the commands behind it, or `confirmation` lets it read this node's copy.
//! 3. [`dispatch`] checks it and calls its handler, which returns the reply or sends a [group](crate::pipeline::group).
//! 4. `in_flight` takes a request to the worker, and fills the command's slot when the result comes.

mod batching;
mod buffers;
mod confirmation;
mod delays;
mod execute;
mod flush;
pub(crate) mod in_flight;
pub(crate) mod line;
mod lookahead;
mod ordering;
mod outbox;
pub(crate) mod sent_batch;

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use tokio::time::Instant;

use crate::base::resp::{Access, Limits, Reply, Scan, Scanner};
use crate::pipeline::clients::inbox::{Delivery, Messages};
use crate::pipeline::connection::batching::Batching;
use crate::pipeline::connection::buffers::MIN_READ_BYTES;
use crate::pipeline::connection::confirmation::Confirming;
use crate::pipeline::connection::delays::MoveTimeout;
use crate::pipeline::connection::flush::HeldReplies;
use crate::pipeline::connection::outbox::Outbox;
use crate::pipeline::direct::Direct;
use crate::pipeline::session::{Continuation, PortableSession, Session};
use crate::pipeline::worker::WorkerRef;
use crate::pipeline::{Host, dispatch};

/// The read-ahead limit while a command is blocked.
const READ_AHEAD_BYTES: usize = 1024 * 1024;
/// The bytes of push messages written at once, before the connection reads again.
const PUSH_BATCH_BYTES: usize = 256 * 1024;
/// A connection looks for a better worker after this many reads. A move costs as much as a few commands.
const READS_PER_CHECK: u32 = 32;

/// A command whose first part is in flight, and whose rest needs the session.
struct Unfinished {
    rest: Continuation,
    /// The reply of the first part, once that has ended.
    reply: Rc<Cell<Option<Reply>>>,
    /// Whether the client wants a reply.
    is_heard: bool,
}

/// The next step of a [`Pipeline`]'s driver.
pub(crate) enum Next {
    /// Take the replies again.
    Continue,
    /// Wait for what [`Pipeline::idle`] gives, or for a push message.
    Wait {
        takes_input: bool,
    },
    Close,
}

/// The commands of one connection, from its input to its replies.
pub(crate) struct Pipeline {
    worker: WorkerRef,
    node: Arc<Host>,
    pub(crate) session: Session,
    scanner: Scanner,
    outbox: Rc<Outbox>,
    direct: Rc<Direct>,
    confirming: Option<Confirming>,
    batching: Batching,
    held_replies: HeldReplies,
    input: Vec<u8>,
    /// The current read size.
    read_bytes: usize,
    /// The number of bytes of `input` already executed.
    consumed: usize,
    /// The number of bytes that the client has sent before those of `input`. A *position* counts them too.
    buffer_position: u64,
    /// The keys of the commands before this position are prefetched.
    prefetched_position: u64,
    /// The number of reads since it has last looked for a better worker.
    reads: u32,
    /// When the last input arrived. `None` if it queued behind a blocked command: its timeout starts when that ends.
    arrived_at: Option<Instant>,
    /// The buffer size last reported.
    reported_bytes: usize,
    unfinished: Option<Unfinished>,
    /// The next command waits for eviction, for a slot move, or for a pause to end.
    is_delayed: Cell<bool>,
    move_timeout: Rc<Cell<Option<MoveTimeout>>>,
    /// Set when the next command has had its turn behind blocked clients: whether its first key was empty then.
    turn_in_line: Rc<Cell<Option<bool>>>,
    /// Whether the next command has had its script or cursor fetched from other nodes.
    has_prefetched: bool,
    /// The digests of the scripts that it has run in a cluster.
    known_scripts: Vec<u64>,
    /// A command was executed since the last turn ended.
    has_executed: bool,
    is_closing: bool,
    /// The client has closed its side.
    is_at_eof: bool,
    /// The node is shutting down: commands already received are answered, and nothing more is read.
    pub(crate) is_draining: bool,
}

impl Pipeline {
    pub(crate) fn new(worker: WorkerRef, node: Arc<Host>, mut session: Session) -> Self {
        // A value beyond its limit is refused with a reason; one far beyond it costs the connection.
        let bulk_bytes = 64 * 1024 * 1024;
        let scanner = Scanner::new(Limits { bulk_bytes, ..Limits::default() }, access_of(&session));
        let is_draining = node.drain.has_begun();
        let outbox = Rc::default();
        let direct = Rc::new(worker.direct(session.client.id));
        session.direct = Some(Rc::clone(&direct));
        Self {
            worker,
            node,
            session,
            scanner,
            outbox,
            direct,
            confirming: None,
            batching: Batching::default(),
            held_replies: HeldReplies::default(),
            input: Vec::new(),
            read_bytes: MIN_READ_BYTES,
            consumed: 0,
            buffer_position: 0,
            prefetched_position: 0,
            reads: 0,
            arrived_at: None,
            reported_bytes: 0,
            unfinished: None,
            is_delayed: Cell::new(false),
            move_timeout: Rc::default(),
            turn_in_line: Rc::default(),
            has_prefetched: false,
            known_scripts: Vec::new(),
            has_executed: false,
            is_closing: false,
            is_at_eof: false,
            is_draining,
        }
    }

    /// Does all that is due, and returns the replies that are ready to send. Pass them to [`Self::resume`] afterwards.
    #[inline]
    pub(crate) async fn take_replies(&mut self) -> Vec<u8> {
        loop {
            if std::mem::take(&mut self.has_executed) {
                // Let other connections run first, so that all their writes go to the disk in one piece and their
                // replies leave together.
                tokio::task::yield_now().await;
                self.worker.end_turn();
            }
            if self.direct.awaits_flush() {
                // The rest of a pipeline shares the flush.
                if self.can_start() && self.has_input() {
                    self.run_commands();
                    continue;
                }
                self.wait_for_flush().await;
            }

            self.take_rest_of_batch();
            // Nothing is awaited between these checks and `take`, so only later events count as new.
            if (self.is_draining || self.is_at_eof) && self.is_done() {
                self.is_closing = true;
            }
            if self.outbox.is_blocked() {
                self.arrived_at = None;
            }
            if self.unfinished.is_some() && self.outbox.in_flight() == 0 {
                self.finish();
                continue;
            }
            let replies = self.outbox.take();
            self.report_buffers(replies.len());
            return replies;
        }
    }

    /// Awaits the sending of this many bytes of replies. Those that complete meanwhile are counted at once, because the client
    /// may never read.
    #[inline]
    pub(crate) async fn while_sending<T>(&mut self, bytes: usize, sending: impl Future<Output = T>) -> T {
        self.node.stats.count_output(bytes);
        let mut sending = pin!(sending);
        let mut has_event = false;
        loop {
            tokio::select! {
                biased;
                outcome = &mut sending => {
                    // `idle` must still see an event that was taken here.
                    self.outbox.has_event.set(has_event || self.outbox.has_event.get());
                    return outcome;
                }
                () = self.outbox.next_event() => {
                    has_event = self.outbox.has_event.replace(false);
                    self.report_buffers(bytes);
                }
            }
        }
    }

    /// Goes on after these replies have been sent.
    #[inline]
    pub(crate) fn resume(&mut self, sent: Vec<u8>) -> Next {
        self.outbox.reuse(sent);
        if self.has_sent_last_reply() {
            return Next::Close;
        }
        let can_start = self.can_start();
        if can_start && self.has_input() {
            self.run_commands();
            return Next::Continue;
        }
        self.prepare_input();
        // Stop counting the sent replies: the wait that follows may be long.
        self.report_buffers(0);
        // Input is taken while a command is blocked too, to notice a disconnect.
        let reads_ahead = !self.is_closing && self.outbox.is_blocked() && self.input.len() < READ_AHEAD_BYTES;
        self.session.client.note_activity(self.outbox.in_flight() > 0);
        Next::Wait { takes_input: (can_start || reads_ahead) && !self.is_draining && !self.is_at_eof }
    }

    /// Returns the buffer to which input is appended, and a future that ends when there is something else to do.
    #[inline]
    pub(crate) fn idle(&mut self) -> (&mut Vec<u8>, impl Future<Output = ()>) {
        let Self { input, confirming, direct, outbox, worker, .. } = self;
        // A connection at its own limit resumes on its own replies and does not wait for room: two such connections
        // would wake each other forever.
        let is_worker_full = !worker.crowd().has_room(0);
        let event = async move {
            tokio::select! {
                biased;
                () = Confirming::receive(confirming, &direct.own_copy), if confirming.is_some() => {}
                () = outbox.next_event() => {}
                () = worker.crowd().room(), if is_worker_full => {}
            }
        };
        (input, event)
    }

    /// Executes the bytes that were appended to the buffer, which had `room` for more. No bytes mean that the client has closed its side.
    #[inline]
    pub(crate) fn receive(&mut self, bytes: usize, room: usize, arrived_at: Instant) {
        self.arrived_at = Some(arrived_at);
        self.node.stats.count_input(bytes);
        self.is_at_eof = bytes == 0;
        self.reads = self.reads.saturating_add(1);
        self.adapt_read_size(bytes, room);
        self.direct.own_copy.note_input();
        self.run_commands();
    }

    /// Returns the worker that this connection should move to now, and its session.
    #[inline]
    pub(crate) fn relocation(&mut self) -> Option<(usize, PortableSession)> {
        if self.reads < READS_PER_CHECK || !self.input.is_empty() || self.outbox.in_flight() > 0 {
            return None;
        }
        self.reads = 0;
        let worker = self.node.active_workers.worker_for(self.session.id);
        let is_at_rest = self.can_start() && self.outbox.ready_bytes() == 0 && !self.direct.awaits_flush();
        let is_ending = self.is_draining || self.is_at_eof;
        // A worker that runs a long command would hold the connection up.
        if worker == self.worker.index() || !is_at_rest || is_ending || self.node.activity.is_late(worker) {
            return None;
        }
        Some((worker, self.session.to_portable()?))
    }

    /// Returns whether the connection is closing, and has nothing more to send.
    #[inline]
    fn has_sent_last_reply(&self) -> bool {
        // Replies that completed during the write are still to be sent.
        let is_all_sent = self.outbox.ready_bytes() == 0;
        let expects_no_reply = self.outbox.in_flight() == 0 || self.outbox.is_blocked();
        let has_ended = self.is_closing && self.unfinished.is_none() && expects_no_reply;
        is_all_sent && (has_ended || self.outbox.is_cut_off())
    }

    /// Returns the position of the next command.
    #[inline]
    fn position(&self) -> u64 {
        self.buffer_position + self.consumed as u64
    }

    /// Returns whether another command may start.
    #[inline]
    fn can_start(&self) -> bool {
        let in_flight = self.outbox.in_flight().max(self.batching.in_flight.commands.get());
        let has_room = self.outbox.has_room() && self.worker.crowd().has_room(in_flight);
        has_room && !self.is_closing && self.unfinished.is_none() && self.confirming.is_none()
    }

    /// Moves a push message, and those queued behind it, to the outbox, up to `PUSH_BATCH_BYTES`.
    pub(crate) fn push_messages(&mut self, first: Delivery, messages: &mut Messages) {
        let mut next = Some(first);
        while let Some(message) = next {
            if let Some(reply) = self.session.to_reply(message) {
                self.outbox.push(self.session.protocol, &reply);
            }
            next = if self.outbox.ready_bytes() < PUSH_BATCH_BYTES { messages.try_recv().ok() } else { None };
        }
    }

    /// Returns whether a complete command is left from an earlier read.
    fn has_input(&mut self) -> bool {
        self.consumed < self.input.len()
            && !matches!(self.scanner.scan(&self.input[self.consumed..]), Ok(Scan::Incomplete { .. }))
    }

    /// Returns whether all received commands have started, once the node or the client is closing. A command that could
    /// block forever ends here.
    fn is_done(&mut self) -> bool {
        if self.outbox.is_blocked() {
            return !self.is_delayed.get() && dispatch::ends_with_client(self.session.client.command());
        }
        !self.has_input()
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        if let Some(task) = self.outbox.blocked_task.take() {
            task.abort();
        }
        // Commands in flight keep the outbox alive.
        self.outbox.ready_replies.take();
    }
}

#[inline]
fn access_of(session: &Session) -> Access {
    if session.is_authenticated { Access::Authenticated } else { Access::Unauthenticated }
}

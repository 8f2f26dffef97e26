//! One client connection: reads and parses commands, executes them on its worker, and writes the replies.
//!
//! Pipelined commands do not wait for each other. Each has a slot in the [`Outbox`], and the filled slots at its head
//! are written together. A command that ends at once, while no other is in flight, needs no slot.
//!
//! # The way of a `SET`
//!
//! 1. `Connection::run` reads the socket, and `run_commands` in `execute` scans the command. `delays` and `ordering` say
//!    whether it may start. In a cluster, `batching` sends it together with the commands behind it, if there are any.
//! 2. `command::dispatch::begin` checks it and calls its handler, which calls `command::requests::write`.
//! 3. On a single node, `request::direct` locks the key's core and writes, and the handler returns the reply. In a
//!    cluster it returns a request: `InFlight::run` passes that to `worker::shorts`, which submits it to the core and
//!    fills the command's slot when the result comes.
//! 4. `Connection::run` ends the worker's turn, which hands the write to the peers and the disk. It sends the reply once
//!    that is in the outbox, and any flush that it needs is done.
//!
//! `replica`'s `core/coordinate/fast/write.rs` has the steps between the nodes. On each of them, `submit_wal` in `worker`
//! passes the core's log to `storage::disk::writer`, which appends and syncs it. `worker::event_loop` reports that to the core.

mod accept;
mod batching;
mod buffers;
mod confirmation;
mod delays;
mod execute;
mod flush;
mod lookahead;
mod ordering;
mod relocation;

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use tokio::io::AsyncWriteExt as _;

use crate::clients::pubsub::{Delivery, Messages};
use crate::command::dispatch;
use crate::net::arrival::Connected;
use crate::node::Node;
use crate::node::drain::Stage;
use crate::request::direct::Direct;
use crate::request::session::{Continuation, Session};
use crate::resp::{Access, Limits, Reply, Scan, Scanner};
use crate::runtime::connection::batching::Batching;
use crate::runtime::connection::buffers::MIN_READ_BYTES;
use crate::runtime::connection::confirmation::Confirming;
use crate::runtime::connection::delays::MoveTimeout;
use crate::runtime::connection::flush::HeldReplies;
use crate::runtime::connection::relocation::Left;
use crate::runtime::outbox::Outbox;
use crate::runtime::worker::WorkerRef;

pub use accept::accept;
pub(crate) use accept::accept_any;

/// The read-ahead limit while a command is blocked.
const READ_AHEAD_BYTES: usize = 1024 * 1024;
/// The bytes of push messages written at once, before the connection reads again.
const PUSH_BATCH_BYTES: usize = 256 * 1024;

/// A command whose first part is in flight, and whose rest needs the session.
struct Unfinished {
    rest: Continuation,
    /// The reply of the first part, once that has ended.
    reply: Rc<Cell<Option<Reply>>>,
    /// Whether the client wants a reply.
    is_heard: bool,
}

struct Connection {
    worker: WorkerRef,
    node: Arc<Node>,
    session: Session,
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
    /// When the last input arrived, in any case. A lower bound for the next.
    last_arrived_at: Instant,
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
    is_draining: bool,
}

impl Connection {
    fn new(worker: WorkerRef, node: Arc<Node>, mut session: Session) -> Self {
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
            last_arrived_at: Instant::now(),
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

    /// Serves the client until the connection closes or moves. Each round sends the ready replies, and then executes buffered
    /// commands or waits for an event.
    async fn run<S: Connected>(mut self, stream: &mut S, messages: &mut Messages) -> std::io::Result<Left> {
        let mut drain = pin!(self.node.drain.reached(Stage::Draining));
        loop {
            if std::mem::take(&mut self.has_executed) {
                // Let other connections run first, so that all their writes go to the disk in one piece and their
                // replies leave together.
                tokio::task::yield_now().await;
                self.worker.end_turn();
            }
            if std::mem::take(&mut self.session.has_new_subscriptions) {
                self.node.wait_until_subscriptions_are_shared().await;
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

            let out = self.outbox.take();
            self.report_buffers(out.len());
            if !out.is_empty() {
                self.node.stats.count_output(out.len());
                self.write(stream, &out).await?;
            }
            self.outbox.reuse(out);
            if self.has_sent_last_reply() {
                return stream.shutdown().await.map(|()| Left::Closed);
            }

            let can_start = self.can_start();
            // A connection at its own limit resumes on its own replies and does not wait for room: two such connections
            // would wake each other forever.
            let is_worker_full = !self.worker.crowd().has_room(0);
            if can_start && self.has_input() {
                self.run_commands();
                continue;
            }

            self.prepare_input();
            // Stop counting the written replies: the wait that follows may be long.
            self.report_buffers(0);
            if S::CAN_DETACH
                && let Some(left) = self.relocation()
            {
                return Ok(left);
            }
            let room = self.input.capacity() - self.input.len();
            // Keep reading while a command is blocked, to notice a disconnect.
            let reads_ahead = !self.is_closing && self.outbox.is_blocked() && self.input.len() < READ_AHEAD_BYTES;
            self.session.client.note_activity(self.outbox.in_flight() > 0);
            // Not biased: a client that receives many messages must still be read.
            tokio::select! {
                message = messages.recv() => match message {
                    Some(message) => self.push_messages(message, messages),
                    None => return Ok(Left::Closed),
                },
                read = buffers::read(stream, &mut self.input, self.last_arrived_at, self.worker.crowd()),
                    if (can_start || reads_ahead) && !self.is_draining && !self.is_at_eof =>
                {
                    let (bytes, arrived_at) = read?;
                    self.arrived_at = Some(arrived_at);
                    self.last_arrived_at = arrived_at;
                    self.node.stats.count_input(bytes);
                    self.is_at_eof = bytes == 0;
                    self.reads = self.reads.saturating_add(1);
                    self.adapt_read_size(bytes, room);
                    self.direct.own_copy.note_input();
                    self.run_commands();
                }
                () = Confirming::receive(&mut self.confirming, &self.direct.own_copy) => {}
                () = self.outbox.next_event() => {}
                () = self.worker.crowd().room(), if is_worker_full => {}
                () = &mut drain, if !self.is_draining => self.is_draining = true,
            }
        }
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
    fn push_messages(&mut self, first: Delivery, messages: &mut Messages) {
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

impl Drop for Connection {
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

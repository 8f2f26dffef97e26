//! One client connection: reads and parses commands, executes them on its worker, and writes the replies.
//!
//! Pipelined commands do not wait for each other. Each has a slot in the [`Outbox`], and the filled slots at its head
//! are written together. A command that ends at once, while no other is in flight, needs no slot.

use std::cell::Cell;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use replica::Failure;
use smallvec::SmallVec;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::acl::User;
use crate::clients::admission::Admission;
use crate::clients::pubsub::{Delivery, Messages};
use crate::command::data::blocking;
use crate::command::{dispatch, holding, scripting};
use crate::keyspace::slots::Footprint;
use crate::net::arrival::{self, Accepted, Connected};
use crate::net::tls::TLS_TIMEOUT;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::node::drain::Stage;
use crate::peer::IN_ORDER_BYTES;
use crate::request::arguments::Arguments;
use crate::request::direct::Direct;
use crate::request::error::refusal_of;
use crate::request::flow::Step;
use crate::request::session::{Continuation, Mode, Session};
use crate::request::short::Short;
use crate::resp::{Access, Limits, Protocol, Reply, Scan, Scanner};
use crate::runtime::held_writes::HeldWrite;
use crate::runtime::outbox::Outbox;
use crate::runtime::worker::WorkerRef;
use crate::runtime::worker::in_flight::{Ended, InFlight, is_large};
use crate::telemetry::latency::Family;

/// The read-ahead limit while a command is blocked.
const READ_AHEAD_BYTES: usize = 1024 * 1024;
/// The smallest and largest read size. It adapts, so that thousands of quiet clients use little memory.
const MIN_READ_BYTES: usize = 1024;
const MAX_READ_BYTES: usize = 64 * 1024;
/// A client's buffer size is reported each time it changes by this much.
const REPORT_STEP_BYTES: usize = 16 * 1024;
/// The bytes of push messages written at once, before the connection reads again.
const PUSH_BATCH_BYTES: usize = 256 * 1024;
/// A long pipeline yields after this time. Otherwise it could delay other clients for seconds.
const TURN_TIME: Duration = Duration::from_millis(1);
const COMMANDS_PER_CLOCK_READING: usize = 8;
/// A shorter wait is not deducted from a command's timeout.
const MIN_DEDUCTED_WAIT: Duration = Duration::from_millis(10);
const KNOWN_SCRIPTS: usize = 64;
/// The TCP keepalive time, as in Redis.
const KEEPALIVE_TIME: Duration = Duration::from_secs(300);

/// Serves a new connection of any kind until it closes.
pub(crate) async fn accept_any(client: Accepted, worker: WorkerRef, node: Arc<Node>) {
    match client {
        Accepted::Tcp(stream, tls) => accept(stream, tls, worker, node).await,
        Accepted::Unix(stream) => {
            let path = node.options.unixsocket.as_deref().unwrap_or(Path::new("")).display().to_string();
            let address = format!("{}:0", path.replace(|it: char| it.is_whitespace() || it.is_control(), "_"));
            serve(stream, address.clone(), address, worker, node).await;
        }
        Accepted::Own(stream) => {
            let (mut session, messages) = Session::new(&node, "rdb-file:0".to_owned(), String::new());
            (session.user, session.is_authenticated, session.touches_keys) = (User::internal(), true, false);
            session.client.spare(true);
            serve_session(stream, (session, messages), worker, node).await;
        }
    }
}

/// Serves a new connection until it closes, over TLS if an acceptor is given.
pub async fn accept(stream: TcpStream, tls: Option<TlsAcceptor>, worker: WorkerRef, node: Arc<Node>) {
    let name = |address: std::io::Result<SocketAddr>| address.map_or_else(|_| "?".to_owned(), |a| a.to_string());
    let (peer, local) = (name(stream.peer_addr()), name(stream.local_addr()));
    // These options are best effort: without them a connection is slower, or a dead client is noticed later.
    let _ = stream.set_nodelay(true);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_TIME / 3);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    arrival::enable_timestamps(&stream);
    let Some(tls) = tls else { return serve(stream, peer, local, worker, node).await };
    match timeout(TLS_TIMEOUT, tls.accept(stream)).await {
        Ok(Ok(stream)) => serve(stream, peer, local, worker, node).await,
        Ok(Err(why)) => tracing::info!("TLS handshake with a client at {peer} failed: {why}"),
        Err(_) => tracing::info!("TLS handshake with a client at {peer} timed out"),
    }
}

async fn serve(stream: impl Connected, peer: String, local: String, worker: WorkerRef, node: Arc<Node>) {
    serve_session(stream, Session::new(&node, peer, local), worker, node).await;
}

async fn serve_session(
    stream: impl Connected,
    (session, messages): (Session, Messages),
    worker: WorkerRef,
    node: Arc<Node>,
) {
    let id = session.id;
    let client = Arc::clone(&session.client);
    client.note_socket(stream.socket().map(TcpStream::as_raw_fd));
    node.clients.enter(&client);
    let result = tokio::select! {
        result = Connection::new(worker, Arc::clone(&node), session).run(stream, messages) => result,
        () = client.kill.notified() => Ok(()),
    };
    if let Err(why) = result {
        tracing::debug!("connection {id} ended: {why}");
    }
    node.clients.leave(id);
    node.pubsub.forget(id);
    node.share_subscriptions();
    node.monitors.forget(id);
    node.tracking.leave(id);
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

/// The rest of a command, which needs the session: with the reply so far, and whether the client wants one.
type Unfinished = (Continuation, Rc<Cell<Option<Reply>>>, bool);

struct Connection {
    worker: WorkerRef,
    node: Arc<Node>,
    session: Session,
    scanner: Scanner,
    outbox: Rc<Outbox>,
    direct: Rc<Direct>,
    /// The ready replies that wait for a flush: the place and protocol of each, and whether its command has written.
    held_replies: Vec<(Range<usize>, Protocol, bool)>,
    input: Vec<u8>,
    /// The current read size.
    read_bytes: usize,
    /// The number of bytes of `input` already executed.
    consumed: usize,
    /// When the last input arrived. `None` if it queued behind a blocked command: its timeout starts when that ends.
    arrived_at: Option<Instant>,
    /// When the last input arrived, in any case. A lower bound for the next.
    last_arrived_at: Instant,
    /// The buffer size last reported.
    reported_bytes: usize,
    unfinished: Option<Unfinished>,
    /// The next command waits for eviction, for a slot move, or for a pause to end.
    is_delayed: Cell<bool>,
    /// The reply to a command that has waited too long for a slot move, and the number of commands before it.
    move_timeout: Rc<Cell<Option<(u64, Reply)>>>,
    /// Set when the next command has had its turn behind blocked clients: whether its first key was empty then.
    turn_in_line: Rc<Cell<Option<bool>>>,
    /// The partition of the next command, if that is a write to be [held](super::held_writes).
    held_in: Cell<Option<replica::PartitionId>>,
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
        let access = if session.is_authenticated { Access::Authenticated } else { Access::Unauthenticated };
        let scanner = Scanner::new(Limits { bulk_bytes, ..Limits::default() }, access);
        let is_draining = node.drain.has_begun();
        let outbox = Rc::default();
        let direct = Rc::new(worker.direct());
        session.direct = Some(Rc::clone(&direct));
        Self {
            worker,
            node,
            session,
            scanner,
            outbox,
            direct,
            held_replies: Vec::new(),
            input: Vec::new(),
            read_bytes: MIN_READ_BYTES,
            consumed: 0,
            arrived_at: None,
            last_arrived_at: Instant::now(),
            reported_bytes: 0,
            unfinished: None,
            is_delayed: Cell::new(false),
            move_timeout: Rc::default(),
            turn_in_line: Rc::default(),
            held_in: Cell::new(None),
            known_scripts: Vec::new(),
            has_executed: false,
            is_closing: false,
            is_at_eof: false,
            is_draining,
        }
    }

    async fn run(mut self, mut stream: impl Connected, mut messages: Messages) -> std::io::Result<()> {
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
            // Nothing is awaited between these checks and `take`, so only later events count as new.
            self.is_closing |= (self.is_draining || self.is_at_eof) && self.is_done();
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
                self.write(&mut stream, &out).await?;
            }
            self.outbox.reuse(out);
            // Replies that completed during the write are still to be sent.
            let is_all_sent = self.outbox.ready_bytes() == 0;
            let expects_no_reply = self.outbox.in_flight() == 0 || self.outbox.is_blocked();
            let has_ended = self.is_closing && self.unfinished.is_none() && expects_no_reply;
            if is_all_sent && (has_ended || self.outbox.is_cut_off()) {
                return stream.shutdown().await;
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
            let room = self.input.capacity() - self.input.len();
            // Keep reading while a command is blocked, to notice a disconnect.
            let reads_ahead = !self.is_closing && self.outbox.is_blocked() && self.input.len() < READ_AHEAD_BYTES;
            self.session.client.note_activity(self.outbox.in_flight() > 0);
            // Not biased: a client that receives many messages must still be read.
            tokio::select! {
                message = messages.recv() => match message {
                    Some(message) => self.push_messages(message, &mut messages),
                    None => return Ok(()),
                },
                read = read(&mut stream, &mut self.input, self.last_arrived_at, self.worker.crowd()),
                    if (can_start || reads_ahead) && !self.is_draining && !self.is_at_eof =>
                {
                    let (bytes, arrived_at) = read?;
                    (self.arrived_at, self.last_arrived_at) = (Some(arrived_at), arrived_at);
                    self.node.stats.count_input(bytes);
                    self.is_at_eof = bytes == 0;
                    self.adapt_read_size(bytes, room);
                    self.run_commands();
                }
                () = self.outbox.next_event() => {}
                () = self.worker.crowd().room(), if is_worker_full => {}
                () = &mut drain, if !self.is_draining => self.is_draining = true,
            }
        }
    }

    /// Waits until the replies of directly executed commands may be sent. After the timeout they become errors.
    async fn wait_for_flush(&mut self) {
        let limit = Duration::from_millis(self.node.config.timeout_ms.get());
        if timeout(limit, self.direct.flushed()).await.is_err() {
            self.outbox.replace(self.held_replies.drain(..).map(|(place, protocol, may_take_effect)| {
                let silent = vec![self.node.id];
                let failure = Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect };
                (place, protocol, refusal_of(&failure, &self.node))
            }));
        }
        self.held_replies.clear();
        self.held_replies.shrink_to(64);
    }

    /// Returns whether another command may start.
    #[inline]
    fn can_start(&self) -> bool {
        let has_room = self.outbox.has_room() && self.worker.crowd().has_room(self.outbox.in_flight());
        has_room && !self.is_closing && self.unfinished.is_none()
    }

    /// Drops the executed input, and makes room for the next read.
    fn prepare_input(&mut self) {
        self.input.drain(..self.consumed);
        self.consumed = 0;
        if self.input.is_empty() && self.input.capacity() > 2 * MAX_READ_BYTES {
            // Free a large buffer.
            self.input = Vec::new();
        }
        self.input.reserve(self.read_bytes);
    }

    /// Writes replies. Those that complete meanwhile are counted at once, because the client may never read.
    async fn write(&mut self, stream: &mut impl Connected, out: &[u8]) -> std::io::Result<()> {
        let mut writing = pin!(async {
            stream.write_all(out).await?;
            stream.flush().await
        });
        let mut has_event = false;
        loop {
            tokio::select! {
                biased;
                written = &mut writing => {
                    self.outbox.has_event.set(has_event || self.outbox.has_event.get());
                    return written;
                }
                () = self.outbox.next_event() => {
                    has_event = self.outbox.has_event.replace(false);
                    self.report_buffers(out.len());
                }
            }
        }
    }

    /// Reports the buffer size, including the write in progress, if it has changed enough.
    fn report_buffers(&mut self, out_bytes: usize) {
        let replies = self.outbox.ready_bytes() + self.outbox.out_of_order_bytes.get() + out_bytes;
        let bytes = self.input.capacity() + self.scanner.held_bytes() + self.session.held_bytes() + replies;
        if bytes.abs_diff(self.reported_bytes) >= REPORT_STEP_BYTES {
            self.reported_bytes = bytes;
            let queued = self.session.transaction.as_ref().map_or(0, |transaction| transaction.bytes);
            let room = self.input.capacity() - self.input.len();
            self.session.client.note_buffers([self.input.len(), room, queued, replies]);
            let limit_bytes = self.node.config.clients_limit_bytes();
            if self.node.clients.note_buffered(&self.session.client, bytes as u64, limit_bytes) {
                self.node.stats.count_evicted_client();
            }
        }
    }

    /// Moves a push message, and those queued behind it, to the outbox, up to `PUSH_BATCH_BYTES`.
    fn push_messages(&mut self, first: Delivery, messages: &mut Messages) {
        let mut next = Some(first);
        while let Some(message) = next {
            let reply = self.session.to_reply(message);
            reply.iter().for_each(|message| self.outbox.push(self.session.protocol, message));
            next = if self.outbox.ready_bytes() < PUSH_BATCH_BYTES { messages.try_recv().ok() } else { None };
        }
    }

    /// Adapts the read size to the client's traffic.
    fn adapt_read_size(&mut self, bytes: usize, room: usize) {
        if bytes == room {
            self.read_bytes = (self.read_bytes * 4).min(MAX_READ_BYTES);
        } else if bytes < self.read_bytes / 8 {
            self.read_bytes = (self.read_bytes / 2).max(MIN_READ_BYTES);
            self.input.shrink_to(self.read_bytes);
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

    /// Executes received commands, until none is left or the turn is over.
    fn run_commands(&mut self) {
        // If its own replies woke it, it would run again before the other connections.
        self.outbox.waker.take();
        self.outbox.closes_on_no_quorum.set(self.node.config.close_on_noquorum.get() > 0);
        let began = Instant::now();
        self.outbox.ended_at.set(Some(began));
        let ends_at = began + TURN_TIME;
        let late_from = self.arrived_at.map(|arrived_at| arrived_at + MIN_DEDUCTED_WAIT);
        while self.session.now < ends_at && self.can_start() {
            match self.scanner.scan(&self.input[self.consumed..]) {
                Ok(Scan::Incomplete { .. }) => break,
                Ok(Scan::Command { len }) => {
                    let turn_in_line = self.turn_in_line.take();
                    self.session.has_found_key_empty = turn_in_line == Some(true);
                    let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
                    let is_held_up = |paused| dispatch::is_held_up(&arguments, &self.session, paused);
                    if self.node.pause.holds().is_some_and(is_held_up) {
                        let node = Arc::clone(&self.node);
                        self.wait_for(async move { node.pause.over().await });
                        break;
                    }
                    if self.node.slots.is_moving() && self.is_held_by_move(len) {
                        break;
                    }
                    let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
                    if self.node.awaits_eviction() && dispatch::may_add_data(&arguments) {
                        let node = Arc::clone(&self.node);
                        self.wait_for(async move { node.wait_for_eviction().await });
                        break;
                    }
                    if self.node.memory.awaits_checkpoint()
                        && !self.is_delayed.get()
                        && dispatch::may_add_data(&arguments)
                    {
                        let node = Arc::clone(&self.node);
                        self.wait_for(async move { node.memory.wait_for_checkpoint().await });
                        break;
                    }
                    if self.node.interests.has_pops() && turn_in_line.is_none() && self.waits_in_line(&arguments) {
                        break;
                    }
                    self.held_in.set(None);
                    if self.outbox.in_flight() > 0 {
                        self.decide_order(&arguments, len);
                        if !self.outbox.has_room() {
                            break;
                        }
                    }
                    self.execute(len, late_from);
                    self.consumed += len;
                }
                Err(error) => {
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

    /// Returns whether the command of `len` bytes cannot start, because its keys are moving between slots. It then waits, or
    /// is refused if it has waited for too long.
    #[cold]
    fn is_held_by_move(&mut self, len: usize) -> bool {
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        let mut footprint = holding::footprint(&arguments, &self.session, &self.node);
        let refused = self.move_timeout.take().filter(|(commands, _)| *commands == self.session.client.commands());
        if !self.node.must_wait_for_move(&footprint) {
            return false;
        }
        if let Some((_, refused)) = refused {
            self.session.replies.begin();
            let reply = [holding::refuse(&arguments, refused, &mut self.session, &self.node)];
            let is_heard = self.session.replies.end();
            self.outbox.fill(self.outbox.open_slot(), self.session.protocol, if is_heard { &reply } else { &[] });
            self.is_delayed.set(false);
            self.consumed += len;
            return true;
        }
        let timeout_ms = holding::timeout_ms(&arguments, &self.session);
        if let Footprint::Keys(names) | Footprint::AnyKey(names) = &mut footprint {
            names.extend(holding::keys_ahead(&self.input[self.consumed + len..], &self.session, &self.node));
        }
        let (node, refusal, commands) =
            (Arc::clone(&self.node), Rc::clone(&self.move_timeout), self.session.client.commands());
        self.wait_for(
            async move { refusal.set(node.pass(&footprint, timeout_ms).await.err().map(|it| (commands, it))) },
        );
        true
    }

    /// Returns whether a command waits, because it could see or take elements that belong to blocked clients.
    fn waits_in_line(&self, arguments: &Arguments<'_>) -> bool {
        let probes = blocking::probes_of_lines(arguments, &self.session, &self.node);
        if probes.is_empty() {
            return false;
        }
        self.outbox.runs_alone.set(true);
        if self.outbox.in_flight() == 0 {
            let (node, turn) = (Arc::clone(&self.node), Rc::clone(&self.turn_in_line));
            let may_skip =
                self.session.seen.is_none() && probes[0].key == *self.session.database.stored(arguments.get(1));
            self.wait_for(async move { turn.set(Some(blocking::wait_for_turn(probes, &node).await && may_skip)) });
        }
        true
    }

    /// Decides whether a command of `len` bytes must run alone.
    fn decide_order(&self, arguments: &Arguments<'_>, len: usize) {
        self.outbox.has_unrouted.set(self.outbox.has_unrouted.get() && self.outbox.in_flight() > 0);
        let mut simple = dispatch::simple_command(arguments);
        let is_exec = self.session.transaction.is_some() && !self.node.is_standalone() && arguments.is(0, "EXEC");
        let queued_keys = if is_exec { dispatch::keys_of_one_request(&self.session, &self.node) } else { None };
        if queued_keys.is_some() {
            simple = Some(dispatch::SimpleCommand { writes: true, is_in_turn: false });
        }
        let len =
            len + self.session.transaction.as_ref().filter(|_| is_exec).map_or(0, |transaction| transaction.bytes);
        let may_overtake = match self.node.is_standalone() {
            true => self.outbox.has_unrouted.get() && dispatch::may_cross_slots(arguments, &self.node),
            false if simple.is_some_and(|it| !it.writes) && self.outbox.in_flight() > 0 => false,
            false => self.outbox.is_reading(|| queued_keys.or_else(|| dispatch::written_keys(arguments))),
        };
        // A script may have to gather its keys and start again, which it cannot once it is overtaken.
        let may_gather = simple.is_none() && self.new_script(arguments).is_some();
        let runs_alone = may_gather || simple.map_or_else(|| dispatch::is_in_turn(arguments), |it| it.is_in_turn);
        // Between nodes, a long command could overtake others or be overtaken.
        let source_bytes = simple.map_or_else(|| scripting::source_bytes(arguments, &self.node), |_| 0);
        let is_long = len + source_bytes > IN_ORDER_BYTES;
        // With tracking, an invalidation must follow its reply, so nothing else may be in flight. A command that first
        // reads from the owners would be overtaken by later ones.
        let reads_first = self.node.asks_first() || self.session.mode != Mode::Off;
        let runs_alone = runs_alone || is_long || reads_first || self.session.tracking.is_some();
        let follows_monotonic_read =
            self.outbox.has_monotonic_read.get() && self.outbox.is_reading(|| dispatch::keys_of(arguments));
        let runs_alone = runs_alone || follows_monotonic_read;
        let held = &self.outbox.held_writes;
        let mut partition = None;
        if (may_overtake || held.len() > 0) && !runs_alone {
            partition = dispatch::only_partition(arguments, &self.session, &self.node);
        }
        if held.len() > 0 && partition.is_none_or(|partition| held.has(partition)) {
            held.blocks_next.set(true);
        }
        self.held_in.set(partition.filter(|_| may_overtake));
        self.outbox.runs_alone.set(runs_alone || (may_overtake && partition.is_none()));
    }

    /// Returns the digest of a script that this connection has not run yet, if it may need keys of other slots. During a
    /// move, any script may.
    fn new_script(&self, arguments: &Arguments<'_>) -> Option<u64> {
        if self.node.slots.is_moving() {
            return holding::script_digest(arguments);
        }
        if self.node.is_standalone() || self.node.slots.are_one() {
            return None;
        }
        holding::script_digest(arguments).filter(|digest| !self.known_scripts.contains(digest))
    }

    /// Waits before the next command. The input stays buffered and is scanned again then.
    fn wait_for(&self, event: impl Future<Output = ()> + 'static) {
        // Held writes would wait for this, and a slot move for them.
        if self.outbox.held_writes.len() > 0 {
            return self.outbox.held_writes.blocks_next.set(true);
        }
        self.is_delayed.set(true);
        let delay = async move {
            event.await;
            None
        };
        self.outbox.wait(self.outbox.open_slot(), self.session.protocol, delay);
    }

    /// Opens the reply slot of a command.
    #[inline]
    fn begin(&self, at: Instant, what: SmallVec<[u8; 48]>) -> InFlight {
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
        }
    }

    /// Runs the rest of the last command, whose first part has ended.
    fn finish(&mut self) {
        let Some((rest, reply, is_heard)) = self.unfinished.take() else { return };
        let reply = reply.take().unwrap_or_else(|| Reply::error("ERR the command ended without a reply"));
        self.direct.is_first.set(self.outbox.in_flight() == 0);
        let step = rest(reply, &mut self.session, &self.node);
        let in_flight = InFlight { is_heard, ..self.begin(Instant::now(), SmallVec::from_slice(b"EXEC")) };
        in_flight.run(step, Budget::of(&self.node), &self.node, &self.worker);
        self.worker.settle();
        self.has_executed = true;
    }

    /// Executes the command of `len` bytes that was just scanned. From `late_from` on, its wait is deducted from its timeout.
    fn execute(&mut self, len: usize, late_from: Option<Instant>) {
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        if arguments.is_empty() {
            return;
        }
        let at = self.outbox.ended_at.take().unwrap_or_else(Instant::now);
        self.session.now = at;
        self.is_delayed.set(false);
        self.session.replies.begin();
        let waited = late_from.filter(|from| at >= *from).map(|from| at - from + MIN_DEDUCTED_WAIT);
        self.session.delay = waited.map(|waited| (waited, self.worker.crowd().expected()));
        let is_first = self.outbox.in_flight() == 0;
        self.direct.is_first.set(is_first);
        // `EXEC` takes the transaction, on which its order depends.
        let decides_early = is_first && self.session.transaction.is_some() && !self.node.is_standalone();
        if decides_early {
            self.decide_order(&arguments, len);
        }
        let step = dispatch::begin(&arguments, &mut self.session, &self.node);
        let effect = self.direct.take_effect();
        let is_heard = self.session.replies.end();
        self.is_closing = self.session.closing;
        // HELLO is answered in the protocol it has chosen.
        let Session { protocol, family, stats_index, .. } = self.session;
        match step {
            Step::Reply(reply)
                if is_first && self.session.continuation.is_none() && (effect.awaits_flush || !is_large(&reply)) =>
            {
                // The reply to a write was checked before the write committed.
                let reply = [if effect.has_written { reply } else { Budget::of(&self.node).finish(reply) }];
                let what = || slow_log_text(&arguments);
                let ended_at = Instant::now();
                let ended = Ended { family, stats_index, took: ended_at.saturating_duration_since(at) };
                ended.record(what, &reply, &self.session.client, &self.node);
                self.outbox.ended_at.set(Some(ended_at));
                if is_heard {
                    let place = self.outbox.append(protocol, &reply[0]);
                    self.held_replies.extend(effect.awaits_flush.then_some((place, protocol, effect.has_written)));
                }
            }
            step => {
                if is_first && !decides_early {
                    self.decide_order(&arguments, len);
                }
                let in_flight = InFlight { family, stats_index, is_heard, ..self.begin(at, slow_log_text(&arguments)) };
                if !matches!(step, Step::Short(..))
                    && let Some(script) = self.new_script(&arguments)
                {
                    self.known_scripts.insert(0, script);
                    self.known_scripts.truncate(KNOWN_SCRIPTS);
                }
                // Starting a plain read or write takes about a microsecond, so several share one reading of the clock.
                let is_plain = matches!(step, Step::Short(_, Short::Value(..) | Short::Write(..)));
                if is_plain && !self.outbox.in_flight().is_multiple_of(COMMANDS_PER_CLOCK_READING) {
                    self.outbox.ended_at.set(Some(at));
                }
                self.start(step, in_flight);
            }
        }
        let access = if self.session.is_authenticated { Access::Authenticated } else { Access::Unauthenticated };
        self.scanner.set_access(access);
    }

    /// Continues a command that has not ended at once.
    fn start(&mut self, step: Step, mut in_flight: InFlight) {
        let mut step = self.session.deduct_delay(step);
        if let Some(rest) = self.session.continuation.take() {
            let reply = Rc::new(Cell::new(None));
            self.unfinished = Some((rest, Rc::clone(&reply), std::mem::take(&mut in_flight.is_heard)));
            step = step.map_reply(move |so_far| {
                reply.set(Some(so_far));
                Reply::Null
            });
        }
        if let Some(partition) = self.held_in.take() {
            self.outbox.held_writes.add(HeldWrite {
                partition,
                step,
                in_flight,
                node: Arc::clone(&self.node),
                worker: self.worker.clone(),
            });
            return self.outbox.release_held_writes();
        }
        in_flight.run(step, Budget::of(&self.node), &self.node, &self.worker);
        self.worker.settle();
    }
}

/// Reads more input, and returns its size and arrival time.
async fn read(
    stream: &mut impl Connected,
    input: &mut Vec<u8>,
    last_arrived_at: Instant,
    admission: &Admission,
) -> std::io::Result<(usize, Instant)> {
    poll_fn(|cx| {
        let now = Instant::now();
        let longest = now.saturating_duration_since(last_arrived_at);
        let socket = stream.socket().filter(|_| admission.is_late(now));
        let waited = socket.map_or(Duration::ZERO, |socket| arrival::time_in_buffer(socket).min(longest));
        pin!(stream.read_buf(input)).poll(cx).map(|read| Ok((read?, now - waited)))
    })
    .await
}

/// Returns the name and first argument for the slow log, truncated with `..` to avoid an allocation.
#[inline]
fn slow_log_text(arguments: &Arguments<'_>) -> SmallVec<[u8; 48]> {
    let (name, first) = (arguments.get(0), arguments.get(1));
    let mut text = [b' '; 48];
    let mut len = name.len().min(16);
    text[..len].copy_from_slice(&name[..len]);
    let is_secret = name.eq_ignore_ascii_case(b"auth") || name.eq_ignore_ascii_case(b"hello");
    if arguments.len() > 1 && !is_secret {
        let shown = &first[..first.len().min(31)];
        text[len + 1..][..shown.len()].copy_from_slice(shown);
        len += 1 + shown.len();
        if shown.len() < first.len() {
            text[len - 2..len].copy_from_slice(b"..");
        }
    }
    SmallVec::from_buf_and_len(text, len)
}

//! One client's connection: bytes in, commands to the worker, replies out in the order of the commands.
//!
//! A pipelined command never waits for the one before it: each has a slot in the outbox, and the filled slots at
//! its head leave together.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::clients::admission::Admission;
use crate::clients::pubsub::{Delivery, Messages};
use crate::command::{dispatch, scripting};
use crate::net::arrival::{self, Connected};
use crate::net::tls::HANDSHAKE_TIME;
use crate::node::Node;
use crate::node::drain::Stage;
use crate::peer::IN_ORDER_BYTES;
use crate::request::arguments::Arguments;
use crate::request::session::{Mode, Session};
use crate::resp::{Access, Limits, Reply, Scan, Scanner};
use crate::runtime::outbox::Outbox;
use crate::runtime::worker::WorkerRef;
use crate::runtime::worker::gather::{Gather, InFlight};
use crate::telemetry::latency::Family;

/// How much is read of what follows a command that waits.
const READ_AHEAD_BYTES: usize = 1024 * 1024;
/// How much is read at once, at least and at most: thousands of clients that say little must not cost what a busy one
/// does.
const LEAST_READ_BYTES: usize = 1024;
const READ_BYTES: usize = 64 * 1024;
/// What a client has in buffers counts for all from so much on, and again when it has changed by as much.
const COUNTED_BYTES: usize = 16 * 1024;
/// How much of what a client follows is told at once; then it is heard again.
const TOLD_BYTES: usize = 256 * 1024;
/// Whoever has sent many commands at once lets others have their turn after so long: thousands of them would keep those
/// waiting for seconds who send little.
const TURN_TIME: Duration = Duration::from_millis(1);
/// What has waited for less has all of its time before it.
const NOTICED: Duration = Duration::from_millis(10);
/// After how long a silence a client's system is asked whether it is there; as in Redis.
const VANISHED_TIME: Duration = Duration::from_secs(300);

/// Serves a new connection until it ends, by TLS if it came where that is spoken.
pub async fn accept(stream: TcpStream, tls: Option<TlsAcceptor>, worker: WorkerRef, node: Arc<Node>) {
    let name = |address: std::io::Result<SocketAddr>| address.map_or_else(|_| "?".to_owned(), |a| a.to_string());
    let (peer, local) = (name(stream.peer_addr()), name(stream.local_addr()));
    // A connection whose packets wait for each other is slow, not wrong; and one whose client has vanished is noticed
    // later, where the system does not look for it.
    let _ = stream.set_nodelay(true);
    let keepalive = TcpKeepalive::new().with_time(VANISHED_TIME).with_interval(VANISHED_TIME / 3);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    arrival::note(&stream);
    let Some(tls) = tls else { return serve(stream, peer, local, worker, node).await };
    match timeout(HANDSHAKE_TIME, tls.accept(stream)).await {
        Ok(Ok(stream)) => serve(stream, peer, local, worker, node).await,
        Ok(Err(why)) => tracing::info!("a client at {peer} does not come by TLS as it should: {why}"),
        Err(_) => tracing::info!("a client at {peer} took too long for TLS"),
    }
}

async fn serve(stream: impl Connected, peer: String, local: String, worker: WorkerRef, node: Arc<Node>) {
    let (session, messages) = Session::new(&node, peer, local);
    let (id, client) = (session.id, Arc::clone(&session.client));
    node.clients.enter(&client);
    let ended = tokio::select! {
        ended = Connection::new(worker, Arc::clone(&node), session).run(stream, messages) => ended,
        () = client.kill.notified() => Ok(()),
    };
    if let Err(why) = ended {
        tracing::debug!("connection {id} ended: {why}");
    }
    node.clients.leave(id);
    node.pubsub.forget(id);
    node.monitors.forget(id);
    node.tracking.leave(id);
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(task) = self.outbox.waiting.take() {
            task.abort();
        }
        // Commands that are under way keep the outbox.
        self.outbox.ready.take();
    }
}

struct Connection {
    worker: WorkerRef,
    node: Arc<Node>,
    session: Session,
    scanner: Scanner,
    outbox: Rc<Outbox>,
    input: Vec<u8>,
    /// How much is read at once for now.
    read_bytes: usize,
    /// How much of `input` has been carried out.
    done: usize,
    /// When the last of it came. Nothing if it has stood behind a command that waits: its time begins when that is over.
    came_at: Option<Instant>,
    /// When something came last, whatever that stood behind: what comes next came later.
    last_came_at: Instant,
    /// What was last said of its buffers.
    counted_bytes: usize,
    /// Something was carried out since the last turn was ended.
    has_worked: bool,
    closing: bool,
    /// The client has said all it wants to.
    has_ended: bool,
    /// The node ends: what has come in is answered, and nothing more is read.
    draining: bool,
}

impl Connection {
    fn new(worker: WorkerRef, node: Arc<Node>, session: Session) -> Self {
        // A value beyond its limit is refused with a reason; one far beyond it costs the connection.
        let bulk_bytes = 64 * 1024 * 1024;
        let access = if session.is_authenticated { Access::Authenticated } else { Access::Unauthenticated };
        let scanner = Scanner::new(Limits { bulk_bytes, ..Limits::default() }, access);
        let outbox = Rc::new(Outbox::default());
        let draining = node.drain.has_begun();
        Self {
            worker,
            node,
            session,
            scanner,
            outbox,
            input: Vec::new(),
            read_bytes: LEAST_READ_BYTES,
            done: 0,
            came_at: None,
            last_came_at: Instant::now(),
            counted_bytes: 0,
            has_worked: false,
            closing: false,
            has_ended: false,
            draining,
        }
    }

    async fn run(mut self, mut stream: impl Connected, mut messages: Messages) -> std::io::Result<()> {
        let mut drain = std::pin::pin!(self.node.drain.reached(Stage::Draining));
        loop {
            if std::mem::take(&mut self.has_worked) {
                // Whoever else has sent something has its turn first: what all of them write goes to the disk in one
                // piece, and their replies leave together.
                tokio::task::yield_now().await;
                self.worker.end_turn();
            }
            // Nothing is awaited between these looks and the taking: only what happens after that is news.
            self.closing |= (self.draining || self.has_ended) && self.is_done();
            if self.outbox.is_waiting() {
                self.came_at = None;
            }
            let out = self.outbox.take();
            self.count_buffers(out.len());
            if !out.is_empty() {
                self.node.stats.give_bytes(out.len());
                self.write(&mut stream, &out).await?;
            }
            drop(out);
            // What was answered while this was written is still to go.
            let is_all_told = self.outbox.ready_bytes() == 0;
            if self.closing && is_all_told && (self.outbox.under_way() == 0 || self.outbox.is_waiting()) {
                return stream.shutdown().await;
            }
            let crowd = self.worker.crowd();
            let reads = !self.closing && self.outbox.has_room() && crowd.has_room(self.outbox.under_way());
            // Who has had its share goes on when it is answered, and waits for nobody else: two of them would wake each
            // other for ever.
            let is_crowded = !crowd.has_room(0);
            if reads && self.has_input() {
                self.work();
                continue;
            }
            self.input.drain(..self.done);
            self.done = 0;
            if self.input.is_empty() && self.input.capacity() > 2 * READ_BYTES {
                // A long command is over.
                self.input = Vec::new();
            }
            self.input.reserve(self.read_bytes);
            // What has been written is gone: who waits now may wait for long.
            self.count_buffers(0);
            let room = self.input.capacity() - self.input.len();
            // Somebody who goes while a command waits must be noticed.
            let reads = reads || (!self.closing && self.outbox.is_waiting() && self.input.len() < READ_AHEAD_BYTES);
            // Whichever is ready: a client that is told much is heard all the same.
            tokio::select! {
                message = messages.recv() => match message {
                    Some(message) => self.tell(message, &mut messages),
                    None => return Ok(()),
                },
                read = read(&mut stream, &mut self.input, self.last_came_at, self.worker.crowd()),
                    if reads && !self.draining && !self.has_ended =>
                {
                    let (bytes, came_at) = read?;
                    (self.came_at, self.last_came_at) = (Some(came_at), came_at);
                    self.node.stats.take_bytes(bytes);
                    self.has_ended = bytes == 0;
                    self.follow(bytes, room);
                    self.work();
                }
                () = self.outbox.news() => {}
                () = self.worker.crowd().room(), if is_crowded => {}
                () = &mut drain, if !self.draining => self.draining = true,
            }
        }
    }

    /// Writes replies. Those that come meanwhile count as they come: the client may never take these.
    async fn write(&mut self, stream: &mut impl Connected, out: &[u8]) -> std::io::Result<()> {
        let mut writing = pin!(async {
            stream.write_all(out).await?;
            stream.flush().await
        });
        let mut has_news = false;
        loop {
            tokio::select! {
                biased;
                written = &mut writing => {
                    self.outbox.has_news.set(has_news || self.outbox.has_news.get());
                    return written;
                }
                () = self.outbox.news() => {
                    has_news = self.outbox.has_news.replace(false);
                    self.count_buffers(out.len());
                }
            }
        }
    }

    /// Tells how much it has in buffers, with what is being written, if that has changed much.
    fn count_buffers(&mut self, out_bytes: usize) {
        let replies = self.outbox.ready_bytes() + self.outbox.held_bytes.get() + out_bytes;
        let bytes = self.input.capacity() + self.scanner.held_bytes() + self.session.held_bytes() + replies;
        if bytes.abs_diff(self.counted_bytes) >= COUNTED_BYTES {
            self.counted_bytes = bytes;
            let limit_bytes = self.node.config.clients_bytes.get();
            if self.node.clients.note_buffered(&self.session.client, bytes as u64, limit_bytes) {
                self.node.stats.evict_client();
            }
        }
    }

    /// Tells the client what it follows: a message, and what waits behind it, as much as is written at once.
    fn tell(&mut self, first: Delivery, messages: &mut Messages) {
        let mut next = Some(first);
        while let Some(message) = next {
            let shown = self.session.show(message);
            shown.iter().for_each(|message| self.outbox.push(self.session.protocol, message));
            next = if self.outbox.ready_bytes() < TOLD_BYTES { messages.try_recv().ok() } else { None };
        }
    }

    /// Reads more at once where there is more, and less again where there is little.
    fn follow(&mut self, bytes: usize, room: usize) {
        if bytes == room {
            self.read_bytes = (self.read_bytes * 4).min(READ_BYTES);
        } else if bytes < self.read_bytes / 8 {
            self.read_bytes = (self.read_bytes / 2).max(LEAST_READ_BYTES);
            self.input.shrink_to(self.read_bytes);
        }
    }

    /// Is there a whole command left from an earlier read?
    fn has_input(&mut self) -> bool {
        self.done < self.input.len()
            && !matches!(self.scanner.scan(&self.input[self.done..]), Ok(Scan::Incomplete { .. }))
    }

    /// When the node ends, or the client has: has everything begun that has come in? What waits for something that may
    /// never be ends here.
    fn is_done(&mut self) -> bool {
        if self.outbox.is_waiting() {
            return dispatch::ends_with_client(self.session.client.command());
        }
        !self.has_input()
    }

    /// Carries out commands that have come in: all, or those of a turn.
    fn work(&mut self) {
        // Woken by its own replies, it would be on again before the others have had their turn.
        self.outbox.waker.take();
        let began = Instant::now();
        while self.session.now.saturating_duration_since(began) < TURN_TIME
            && !self.closing
            && self.outbox.has_room()
            && self.worker.crowd().has_room(self.outbox.under_way())
        {
            match self.scanner.scan(&self.input[self.done..]) {
                Ok(Scan::Incomplete { .. }) => break,
                Ok(Scan::Command { len }) => {
                    let arguments = Arguments::new(&self.scanner, &self.input[self.done..]);
                    if self.node.pause.holds().is_some_and(|held| dispatch::is_held_up(&arguments, &self.session, held))
                    {
                        self.wait_until_clients_go_on();
                        break;
                    }
                    let in_turn = dispatch::is_in_turn(&arguments);
                    // Between nodes a long one could overtake others, or be overtaken.
                    let is_long = len + scripting::source_bytes(&arguments, &self.node) > IN_ORDER_BYTES;
                    // What is void is told behind the reply it is about: nothing else is under way then.
                    // What asks the owners first comes later than what is sent behind it.
                    let asks_first = self.node.asks_first() || self.session.mode != Mode::Off;
                    self.outbox.in_turn.set(in_turn || is_long || asks_first || self.session.tracking.is_some());
                    if !self.outbox.has_room() {
                        break;
                    }
                    self.execute();
                    self.done += len;
                }
                Err(error) => {
                    let slot = self.outbox.open_slot();
                    self.outbox.fill(slot, self.session.protocol, &[Reply::from(error)]);
                    self.closing = true;
                }
            }
        }
        self.worker.settle();
        self.has_worked = true;
    }

    /// What has come in stays, and is looked at again then.
    fn wait_until_clients_go_on(&self) {
        let node = Arc::clone(&self.node);
        let over = async move {
            node.pause.over().await;
            None
        };
        self.outbox.wait(self.outbox.open_slot(), self.session.protocol, over);
    }

    fn execute(&mut self) {
        let arguments = Arguments::new(&self.scanner, &self.input[self.done..]);
        if arguments.is_empty() {
            return;
        }
        let at = Instant::now();
        self.session.now = at;
        let mut begun = InFlight {
            outbox: Rc::clone(&self.outbox),
            slot: self.outbox.open_slot(),
            protocol: self.session.protocol,
            at,
            now: at,
            family: Family::NONE,
            what: shown(&arguments),
            client: Arc::clone(&self.session.client),
            turn: self.worker.crowd().enter(),
            seen: self.session.seen.clone(),
            is_heard: true,
        };
        self.session.replies.begin();
        let step = dispatch::run(&arguments, &mut self.session, &self.node);
        let waited = self.came_at.map_or(Duration::ZERO, |came_at| at.saturating_duration_since(came_at));
        let expected = begun.turn.crowd().expected();
        let step = if waited < NOTICED { step } else { step.in_time_left(waited, expected) };
        begun.is_heard = self.session.replies.end();
        self.closing = self.session.closing;
        // HELLO is answered in the protocol it has chosen.
        begun.protocol = self.session.protocol;
        begun.family = self.session.family;
        let access = if self.session.is_authenticated { Access::Authenticated } else { Access::Unauthenticated };
        self.scanner.set_access(access);
        Gather::start(step, begun, &self.node, &self.worker);
        self.worker.settle();
    }
}

/// Reads more, and says when it came.
async fn read(
    stream: &mut impl Connected,
    input: &mut Vec<u8>,
    last_came_at: Instant,
    crowd: &Admission,
) -> std::io::Result<(usize, Instant)> {
    poll_fn(|cx| {
        let now = Instant::now();
        let longest = now.saturating_duration_since(last_came_at);
        let waited = if crowd.is_late(now) { arrival::waited(stream.socket()).min(longest) } else { Duration::ZERO };
        pin!(stream.read_buf(input)).poll(cx).map(|read| Ok((read?, now - waited)))
    })
    .await
}

/// Name and first argument, cut to what the slow log shows without an allocation: with `..` behind, where there is more.
fn shown(arguments: &Arguments<'_>) -> SmallVec<[u8; 48]> {
    let (name, first) = (arguments.get(0), arguments.get(1));
    let mut shown = SmallVec::new();
    shown.extend_from_slice(&name[..name.len().min(16)]);
    let is_secret = [&b"auth"[..], b"hello"].iter().any(|secret| name.eq_ignore_ascii_case(secret));
    if arguments.len() > 1 && !is_secret {
        shown.push(b' ');
        match first.get(..31).filter(|_| first.len() > 31) {
            Some(begins) => shown.extend_from_slice(&[&begins[..29], b".."].concat()),
            None => shown.extend_from_slice(first),
        }
    }
    shown
}

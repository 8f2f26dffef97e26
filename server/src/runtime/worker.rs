//! A worker: one thread, one replica core with its share of the partitions, and the connections it was given.
//!
//! Shared-nothing: a request for a partition of another worker travels to it as a message, and its answer back.
//! What a turn writes goes to the disk thread in one piece when the turn is over, behind what it tells other nodes.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use replica::{
    Action, Actor, Answer, Core, Event, Failure, Incarnation, Message, NodeId, Now, Operation, PARTITIONS, PartitionId,
    Repeats, Request, RequestId, Settings, TICK_MS, Weight, Write,
};
use tokio::net::TcpStream;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

use crate::clients::Seat;
use crate::clients::admission::{Crowd, HELD_BYTES};
use crate::command::procedures::Commands;
use crate::error::Error;
use crate::node::budget::{self, Budget};
use crate::node::{self, Node};
use crate::peer::transit::HeldUp;
use crate::peer::{Owed, PeerFrame};
use crate::runtime::connection;
use crate::runtime::gather::Gather;
use crate::runtime::throttle::Pace;
use crate::storage::disk::{DiskView, Durability, Piece, Progress};

/// How many messages one turn takes from the inbox.
const TURN_MESSAGES: usize = 512;

/// For how long messages of other nodes are looked at in a row, but for the last of them: what clients have sent waits
/// behind them.
const TURN_TIME: Duration = Duration::from_millis(5);

/// For how long one turn looks at what can wait, but for one message, which may take longer.
const TURN_OF_BULK: Duration = Duration::from_millis(1);

/// While more is to be handed to the disk, one message that fills a replica is looked at for each piece that is written:
/// what others write, and read of the same partitions, stands behind it there. The story: beside 120 MB that a node had missed, reads
/// that asked it took 0.6 s.
const BULK_STAGED_BYTES: usize = 1024 * 1024;

const TICKS_PER_SECOND: u64 = 1_000 / TICK_MS;

/// What reaches a worker from other threads. Bounded by what sends it: each connection has a limited number of
/// requests under way, each peer link a limited queue.
pub enum ToWorker {
    /// For the replica core.
    Event(Event),
    /// From another node.
    Peer(FromPeer),
    /// From the disk thread.
    Disk(Progress),
    /// A request of another worker's connection.
    Ask {
        /// The request.
        request: Request,
        /// The worker that waits.
        worker: usize,
        /// What the answer must name.
        id: RequestId,
        /// The number of the connection.
        client: Option<u64>,
    },
    /// A request of somebody outside the workers.
    AskFromOutside {
        /// The request.
        request: Request,
        /// Who waits.
        waits: oneshot::Sender<Answer>,
    },
    /// The answer to a request this worker has passed on.
    Answered {
        /// Which request.
        id: RequestId,
        /// What came of it.
        answer: Answer,
        /// What it holds until it is taken.
        weight: Weight,
    },
    /// A new connection, by TLS or not, and its place.
    Accept(std::net::TcpStream, Option<TlsAcceptor>, Seat),
    /// Mint under another incarnation.
    Reincarnate(Incarnation),
    /// The node ends: hand everything to the disk, and say so.
    HandOver(oneshot::Sender<()>),
    /// One of many requests of a command that runs outside a worker's turn.
    AskWithin {
        /// The request.
        request: Request,
        /// Receives the answer.
        waits: oneshot::Sender<Answer>,
        /// The command's memory budget, which the answer is charged against.
        budget: Arc<Budget>,
    },
}

/// Held by a worker: if it panics, as an application's own code may, the process ends. Its share of the partitions would
/// answer nobody, while the others take the node for well.
pub(crate) struct Vital;

impl Drop for Vital {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(
                "a worker has panicked, and so the node ends; what was answered is as durable as was asked for"
            );
            std::process::abort();
        }
    }
}

/// A message from another node.
pub struct FromPeer {
    from: NodeId,
    message: Box<Message>,
    /// It has to hear when this is dealt with.
    owed: Owed,
    /// Since when it waits here.
    since: Instant,
    held_up: HeldUp,
}

/// What can wait, in the order in which it came: looked at when nothing else waits, or a turn is over.
#[derive(Default)]
struct Bulk {
    /// What fills or repairs replicas here.
    fills: VecDeque<FromPeer>,
    /// What asks for much.
    asks: VecDeque<FromPeer>,
    /// Has the disk got on since something filled a replica?
    is_disk_on: bool,
    /// Did something fill a replica last?
    has_filled: bool,
}

impl Bulk {
    fn push(&mut self, sent: FromPeer) {
        if sent.message.is_bulk() { &mut self.fills } else { &mut self.asks }.push_back(sent);
    }

    fn may_fill(&self, staged_bytes: usize) -> bool {
        !self.fills.is_empty() && (self.is_disk_on || staged_bytes <= BULK_STAGED_BYTES)
    }

    fn has_any(&self, staged_bytes: usize) -> bool {
        !self.asks.is_empty() || self.may_fill(staged_bytes)
    }

    /// One of each in turn, as far as the disk lets it.
    fn next(&mut self, staged_bytes: usize) -> Option<FromPeer> {
        let may_fill = self.may_fill(staged_bytes);
        self.has_filled = may_fill && (!self.has_filled || self.asks.is_empty());
        if !self.has_filled {
            return self.asks.pop_front();
        }
        self.is_disk_on = false;
        self.fills.pop_front()
    }
}

/// Who waits for an answer.
enum Waiter {
    Here(Rc<Gather>, usize),
    Worker(usize, RequestId),
    Outside(oneshot::Sender<Answer>, Option<Arc<Budget>>),
}

impl Waiter {
    fn budget(&self) -> Option<&Budget> {
        match self {
            Waiter::Here(gather, _) => Some(&gather.budget),
            Waiter::Outside(_, budget) => budget.as_deref(),
            Waiter::Worker(..) => None,
        }
    }
}

/// A request that waits because answers in flight hold too much memory.
enum PutOff {
    Local(Request, Waiter, Option<u64>),
    /// Forwarded by another node: the message, and since when it waits.
    Forwarded(NodeId, Box<Message>, Instant, HeldUp),
}

/// The state of one worker.
pub struct Worker {
    index: usize,
    core: Core,
    disk: DiskView,
    node: Arc<Node>,
    waiters: HashMap<RequestId, Waiter, foldhash::fast::FixedState>,
    next_id: u64,
    started: Instant,
    /// What the clock on the wall said at some moment of late.
    wall: (Instant, Duration),
    actions: Vec<Action>,
    answered: VecDeque<(Rc<Gather>, usize, Answer)>,
    settling: bool,
    /// What other nodes have sent in this turn, and all that came while the disk is behind.
    owed: Vec<Owed>,
    bulk: Bulk,
    /// Requests that wait for memory, in the order of their arrival.
    put_off: VecDeque<PutOff>,
    /// For when there is a timer for what the core has to do next.
    timed_ms: Option<u64>,
    pace: Pace,
    ticks: u64,
    /// What it kept for owners that did not answer, last.
    standing_bytes: u64,
}

/// A worker as its connections hold it, with the commands that they have under way there.
#[derive(Clone)]
pub struct WorkerRef(Rc<RefCell<Worker>>, Rc<Crowd>);

/// The worker that has a partition.
#[must_use]
pub fn worker_of(partition: PartitionId, workers: usize) -> usize {
    usize::from(partition.number()) % workers
}

impl Worker {
    fn new(index: usize, node: Arc<Node>) -> Result<Self, Error> {
        let disk = node.disk.view(index);
        let share = (0..PARTITIONS).filter_map(PartitionId::new).filter(|p| worker_of(*p, node.workers()) == index);
        let actor = Actor { node: node.id, incarnation: node.incarnation() };
        let core = Core::new(actor, settings(&node), share, &disk);
        let core =
            core.map(|core| core.with_procedures(Arc::new(Commands::of(&node))).with_scales(node.scales.clone()));
        let core = core.map_err(|why| Error::DamagedData { path: node.options.data.clone(), why: why.to_string() })?;
        let pace = Pace::new(&node.latencies);
        Ok(Self {
            index,
            core,
            disk,
            node,
            waiters: HashMap::default(),
            next_id: 0,
            started: Instant::now(),
            wall: (Instant::now(), node::wall()),
            actions: Vec::new(),
            answered: VecDeque::new(),
            settling: false,
            owed: Vec::new(),
            bulk: Bulk::default(),
            put_off: VecDeque::new(),
            timed_ms: None,
            pace,
            ticks: 0,
            standing_bytes: 0,
        })
    }

    /// Both clocks by one look at one of them: how far they are apart is seen anew with each tick.
    fn now_at(&self, at: Instant) -> Now {
        let (noted, wall) = self.wall;
        let wall = wall + at.saturating_duration_since(noted);
        let mono = at.saturating_duration_since(self.started);
        Now { mono_ms: mono.as_millis() as u64, wall_ms: wall.as_millis() as u64 }
    }

    fn handle(&mut self, event: Event) {
        self.handle_at(self.now_at(Instant::now()), event, None);
    }

    /// Handles an event; what it writes may be known to be one client's.
    fn handle_at(&mut self, now: Now, event: Event, writer: Option<u64>) {
        // Also in tasks of connections, whose runtime bears a panic.
        let _vital = Vital;
        let mut actions = std::mem::take(&mut self.actions);
        self.core.handle(now, event, &self.disk, &mut actions);
        for action in actions.drain(..) {
            match action {
                Action::Write(batch) => {
                    self.node.waiting_clients.wake(&batch);
                    self.node.tracking.note(&batch, writer);
                    self.disk.stage(batch);
                }
                Action::Send(to, message) => self.node.peers.send(to, &PeerFrame::Core(Box::new(message))),
                Action::Answer(id, answer) => self.answer(id, answer),
                Action::Merged(report) => self.node.publish_merge(&report),
                Action::Filled(partition, placement) => self.node.holdings.is_filled(partition, placement),
                Action::Dropped(partition) => self.node.holdings.is_dropped(partition),
                Action::Amnesia(told_by) => {
                    if let Some(peer) = told_by {
                        self.node.peers.counters.claimed();
                        tracing::warn!(
                            "{} knows of events of this run that this node has not written: the data directory here is an old copy, or one of two, or that is not true; nothing of it was taken",
                            self.node.view().name(peer)
                        );
                    }
                    self.node.reincarnate(None);
                }
                Action::Disbelieved(peer) => self.node.peers.note_disbelief(&self.node.view().name(peer)),
                Action::ClockAhead(peer, ahead_ms) => {
                    self.node.peers.note_clock(&self.node.view().name(peer), ahead_ms);
                }
                Action::Alarm(what) => {
                    self.node.peers.counters.alarm();
                    tracing::error!("{what}");
                }
            }
        }
        self.actions = actions;
    }

    /// An answer is there. Those for a connection here are handed out when nothing of the worker is borrowed.
    fn answer(&mut self, id: RequestId, answer: Answer) {
        let waiter = self.waiters.remove(&id);
        let answer = match waiter.as_ref().and_then(Waiter::budget) {
            Some(budget) => budget.admit(answer),
            None => answer,
        };
        match waiter {
            Some(Waiter::Here(gather, place)) => self.answered.push_back((gather, place, answer)),
            // Whoever waited may be gone.
            Some(Waiter::Outside(waits, _)) => drop(waits.send(answer)),
            Some(Waiter::Worker(worker, id)) => {
                let weight = self.node.scales.weigh_answer(&answer);
                self.node.tell(worker, ToWorker::Answered { id, answer, weight });
            }
            None => {}
        }
    }

    /// How much waits for the disk, if that is too much.
    fn is_busy(&self) -> Option<u64> {
        let (backlog, limit) = (self.disk.backlog_bytes() as u64, self.node.config.backlog_bytes.get());
        (backlog > limit / self.node.workers() as u64).then_some(backlog)
    }

    /// A write that somebody has passed on fails at once if too much waits for the disk, or if its client may have been told
    /// that it has: nothing is changed. (The story: a node stood still for some seconds, and then carried out what had been
    /// given up, over what clients had written since.)
    fn is_refused(&self, from: NodeId, message: &Message, held_up: HeldUp) -> bool {
        let (Message::Forward(ticket, request) | Message::ForwardWrite(ticket, request)) = message else {
            return false;
        };
        let Request { partition, operation: Operation::Write(_), .. } = request else { return false };
        let failure = match self.is_busy() {
            _ if held_up.is_given_up => {
                self.node.peers.counters.dropped_late();
                let silent = vec![self.node.id];
                Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect: false }
            }
            Some(backlog_bytes) => Failure::Busy { backlog_bytes },
            None => return false,
        };
        let said = Message::Forwarded(*ticket, *partition, Answer::Failed(failure));
        self.node.peers.send(from, &PeerFrame::Core(Box::new(said)));
        true
    }

    fn hear(&mut self, sent: FromPeer) {
        let FromPeer { from, message, owed, since, held_up } = sent;
        let is_request =
            matches!(*message, Message::Forward(..) | Message::ForwardRead(..) | Message::ForwardWrite(..));
        if is_request && self.must_put_off() {
            self.put_off.push_back(PutOff::Forwarded(from, message, since, held_up));
        } else {
            self.handle_message(from, *message, since, held_up);
        }
        // Also for what is put off: the replies that free memory here travel on the same credit.
        self.owed.push(owed);
    }

    fn handle_message(&mut self, from: NodeId, message: Message, since: Instant, held_up: HeldUp) {
        // Whoever asked may have given up by now.
        match message.after((since.elapsed() + held_up.time).as_millis() as u64) {
            Some(message) if self.is_refused(from, &message, held_up) => {}
            Some(message) => self.handle(Event::Peer(from, message)),
            None => self.node.peers.counters.dropped_late(),
        }
    }

    fn must_put_off(&self) -> bool {
        !self.put_off.is_empty() || self.node.scales.bytes() >= HELD_BYTES
    }

    /// Starts the requests that were put off, as far as there is memory for their answers.
    fn take_put_off(&mut self) {
        while self.node.scales.bytes() < HELD_BYTES
            && let Some(next) = self.put_off.pop_front()
        {
            match next {
                PutOff::Local(request, waiter, client) => self.start(request, waiter, client),
                PutOff::Forwarded(from, message, since, held_up) => self.handle_message(from, *message, since, held_up),
            }
        }
    }

    /// Starts a request, or puts it off: the size of its answer is known only once it has run.
    fn ask(&mut self, request: Request, waiter: Waiter, client: Option<u64>) {
        if self.must_put_off() {
            self.put_off.push_back(PutOff::Local(request, waiter, client));
        } else {
            self.start(request, waiter, client);
        }
    }

    fn start(&mut self, request: Request, waiter: Waiter, client: Option<u64>) {
        self.next_id += 1;
        let id = RequestId(self.next_id);
        let owner = worker_of(request.partition, self.node.workers());
        let over_budget = waiter.budget().and_then(Budget::refusal);
        self.waiters.insert(id, waiter);
        if let Some(refused) = over_budget {
            return self.answer(id, refused);
        }
        if owner == self.index
            && matches!(request.operation, Operation::Write(_))
            && let Some(backlog_bytes) = self.is_busy()
        {
            return self.answer(id, Answer::Failed(Failure::Busy { backlog_bytes }));
        }
        if owner != self.index {
            return self.node.tell(owner, ToWorker::Ask { request, worker: self.index, id, client });
        }
        // Who removes everything is told of each key: he cannot know which there were.
        let names_keys = !matches!(request.operation, Operation::Write(Write::Clear));
        let writer = client.filter(|_| names_keys && self.node.tracking.count() > 0);
        let now = self.now_at(Instant::now());
        if writer.is_some() {
            // What is due by now would be in the same batch, and is not this client's.
            self.handle_at(now, Event::Due, None);
        }
        self.handle_at(now, Event::Client(id, request), writer);
    }
}

fn settings(node: &Node) -> Settings {
    let durability = match node.options.durability {
        _ if node.options.promises_no_disk() => replica::Durability::Volatile,
        Durability::Always => replica::Durability::Flushed,
        Durability::Interval | Durability::None => replica::Durability::Applied,
    };
    let stand_in_bytes = node.config.stand_in_bytes.get() / node.workers() as u64;
    let log_bytes = node.config.log_max_bytes.get() / node.workers() as u64;
    let timeout_ms = node.config.timeout_ms.get();
    let repeats_writes = repeats(node.config.retry_writes.get(), node.config.conditional_quorum.get() > 0);
    let request_bytes = budget::limit(node);
    Settings {
        durability,
        timeout_ms,
        repeats_writes,
        stand_in_bytes,
        log_bytes,
        request_bytes,
        expiry_grace_ms: node.config.expiry_grace_ms.get(),
        labels_ttls: node.peers.all_have(replica::Capabilities::LABELS),
        ..Settings::default()
    }
}

/// What `retry-writes` means. A removal that is done twice could free a lock that somebody else was given in between.
fn repeats(retry_writes: u64, guards_locks: bool) -> Repeats {
    match retry_writes {
        1 if !guards_locks => Repeats::IfEnded,
        2 if !guards_locks => Repeats::IfGone,
        _ => Repeats::Never,
    }
}

impl WorkerRef {
    /// The answer to a read of this moment that needs nobody else, and that this worker has the partition for.
    pub fn read_alone(&self, request: &Request, at: Instant) -> Option<Answer> {
        let worker = self.0.borrow();
        let is_here = worker_of(request.partition, worker.node.workers()) == worker.index;
        // It must not overtake a write that was put off.
        let may_start = is_here && worker.put_off.is_empty();
        may_start.then(|| worker.core.read_alone(worker.now_at(at), request, &worker.disk)).flatten()
    }

    /// Asks the replicas; the answer comes to the gathering of a command, at this place of it.
    pub fn ask(&self, request: Request, gather: &Rc<Gather>, place: usize) {
        self.0.borrow_mut().ask(request, Waiter::Here(Rc::clone(gather), place), Some(gather.client));
        self.1.holds(self.0.borrow().node.scales.bytes());
    }

    /// Sees to it that the core is called when it wants to be.
    fn set_timer(&self) {
        let worker = &mut *self.0.borrow_mut();
        let is_earlier = |due_ms: &u64| worker.timed_ms.is_none_or(|timed_ms| *due_ms < timed_ms);
        let Some(due_ms) = worker.core.due_ms().filter(is_earlier) else { return };
        worker.timed_ms = Some(due_ms);
        let wait = Duration::from_millis(due_ms).saturating_sub(worker.started.elapsed());
        let this = self.clone();
        tokio::task::spawn_local(async move {
            tokio::time::sleep(wait).await;
            {
                let worker = &mut *this.0.borrow_mut();
                // One that was set later, for an earlier time, may have been first.
                worker.timed_ms = worker.timed_ms.filter(|timed_ms| *timed_ms != due_ms);
                worker.handle(Event::Due);
            }
            this.end_turn();
        });
    }

    /// Hands out the answers that have come, and what they lead to.
    pub fn settle(&self) {
        if std::mem::replace(&mut self.0.borrow_mut().settling, true) {
            return;
        }
        self.1.holds(self.0.borrow().node.scales.bytes());
        loop {
            let Some((gather, place, answer)) = self.0.borrow_mut().answered.pop_front() else { break };
            gather.accept(place, answer, self);
        }
        let worker = &mut *self.0.borrow_mut();
        worker.answered.shrink_to(TURN_MESSAGES);
        worker.settling = false;
    }

    /// The commands that clients have under way here.
    #[must_use]
    pub fn crowd(&self) -> &Rc<Crowd> {
        &self.1
    }

    /// Ends a turn: what it wrote goes to the disk.
    pub fn end_turn(&self) {
        self.0.borrow_mut().take_put_off();
        self.settle();
        {
            let worker = &mut *self.0.borrow_mut();
            if let Some(piece) = worker.disk.next_piece() {
                worker.node.peers.after_sending(move || piece.submit());
            }
            let is_busy = worker.is_busy().is_some();
            worker.node.set_busy(worker.index, is_busy);
            if !is_busy {
                worker.owed.clear();
            }
        }
        self.set_timer();
    }

    fn receive(&self, message: ToWorker) {
        match message {
            ToWorker::Event(event) => self.0.borrow_mut().handle(event),
            ToWorker::Peer(sent) if sent.message.can_wait() => self.0.borrow_mut().bulk.push(sent),
            ToWorker::Peer(sent) => self.0.borrow_mut().hear(sent),
            ToWorker::Disk(progress) => {
                let worker = &mut *self.0.borrow_mut();
                worker.bulk.is_disk_on = true;
                let (Progress::Readable(seq) | Progress::Flushed(seq)) = progress;
                worker.disk.readable(seq);
                if matches!(progress, Progress::Flushed(_)) {
                    worker.handle(Event::Flushed(seq));
                }
            }
            ToWorker::Ask { request, worker, id, client } => {
                self.0.borrow_mut().ask(request, Waiter::Worker(worker, id), client);
            }
            ToWorker::AskFromOutside { request, waits } => {
                self.0.borrow_mut().ask(request, Waiter::Outside(waits, None), None);
            }
            ToWorker::AskWithin { request, waits, budget } => {
                self.0.borrow_mut().ask(request, Waiter::Outside(waits, Some(budget)), None);
            }
            ToWorker::Answered { id, answer, weight } => {
                let worker = &mut *self.0.borrow_mut();
                worker.answer(id, answer);
                let was_full = worker.node.scales.bytes() >= HELD_BYTES;
                drop(weight);
                if was_full {
                    // What was put off may begin.
                    worker.node.tell_all(&Event::Due);
                }
            }
            ToWorker::Accept(stream, tls, seat) => {
                let (worker, node) = (self.clone(), Arc::clone(&self.0.borrow().node));
                match TcpStream::from_std(stream) {
                    Ok(stream) => drop(tokio::task::spawn_local(async move {
                        let _seat = seat;
                        connection::accept(stream, tls, worker, node).await;
                    })),
                    Err(why) => tracing::warn!("a connection could not be served: {why}"),
                }
            }
            ToWorker::HandOver(done) => {
                let worker = &mut *self.0.borrow_mut();
                let rest = worker.disk.rest();
                worker.node.peers.after_sending(move || {
                    rest.into_iter().for_each(Piece::submit);
                    // Whoever waited may have given up.
                    let _ = done.send(());
                });
            }
            ToWorker::Reincarnate(incarnation) => self.0.borrow_mut().handle(Event::Reincarnate(incarnation)),
        }
    }

    /// Looks at what can wait: at one message at least, and at more as long as nothing else has come.
    fn take_bulk(&self, inbox: &UnboundedReceiver<ToWorker>) {
        let until = Instant::now() + TURN_OF_BULK;
        let worker = &mut *self.0.borrow_mut();
        while let Some(sent) = worker.bulk.next(worker.disk.staged_bytes()) {
            worker.hear(sent);
            if !inbox.is_empty() || Instant::now() > until {
                break;
            }
        }
    }

    /// Lets the connections have their turn, if they have had none for so long.
    async fn give_way(&self, since: &mut Instant) {
        if since.elapsed() > TURN_TIME {
            self.end_turn();
            tokio::task::yield_now().await;
            *since = Instant::now();
        }
    }

    fn has_bulk(&self) -> bool {
        let worker = self.0.borrow();
        worker.bulk.has_any(worker.disk.staged_bytes())
    }

    fn tick(&self) {
        let worker = &mut *self.0.borrow_mut();
        worker.wall = (Instant::now(), node::wall());
        worker.ticks += 1;
        if worker.ticks.is_multiple_of(TICKS_PER_SECOND) {
            if worker.index == 0 {
                worker.node.stats.note_second();
                while worker.node.clients.keep_within(worker.node.config.clients_bytes.get()) {
                    worker.node.stats.evict_client();
                }
            }
            let config = &worker.node.config;
            let limit = Duration::from_millis(config.stream_latency_ms.get());
            worker.pace.follow(
                &worker.node.latencies,
                worker.core.take_streamed(),
                limit,
                config.stream_bytes_per_s.get(),
            );
        }
        let stream_bytes_per_s = worker.pace.bytes_per_s() / worker.node.workers() as u64;
        worker.core.set(Settings { stream_bytes_per_s, ..settings(&worker.node) });
        worker.handle(Event::Tick);
        worker.node.stats.end_keys(worker.core.take_ended_keys());
        worker.node.stats.hedge(worker.core.take_hedges());
        let standing = worker.core.take_standing();
        worker.node.peers.note_standing(std::mem::replace(&mut worker.standing_bytes, standing.bytes), standing);
        worker.node.scrubs.note(worker.index, worker.core.scrubs());
    }
}

/// Runs a worker on this thread until the process ends.
pub(crate) async fn run(
    index: usize,
    node: Arc<Node>,
    mut inbox: UnboundedReceiver<ToWorker>,
    ready: impl FnOnce(),
) -> Result<(), Error> {
    let worker = WorkerRef(Rc::new(RefCell::new(Worker::new(index, node)?)), Rc::default());
    ready();
    let mut ticks = tokio::time::interval(Duration::from_millis(TICK_MS));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut turn = Vec::with_capacity(TURN_MESSAGES);
    // Since when the connections have had no turn.
    let mut since = Instant::now();
    loop {
        let waits = inbox.is_empty();
        let is_tick = tokio::select! {
            taken = inbox.recv_many(&mut turn, TURN_MESSAGES) => {
                if taken == 0 {
                    return Ok(());
                }
                false
            }
            due = ticks.tick() => {
                let now = Instant::now();
                worker.crowd().tick(now, now.saturating_duration_since(due.into_std()));
                true
            }
            // The connections have their turn before it.
            () = tokio::task::yield_now(), if worker.has_bulk() => false,
        };
        if waits {
            since = Instant::now();
        }
        if is_tick {
            worker.tick();
        }
        for message in turn.drain(..) {
            worker.receive(message);
            worker.give_way(&mut since).await;
        }
        worker.take_bulk(&inbox);
        worker.end_turn();
        // Where there is always something in the inbox, nothing above has waited.
        worker.give_way(&mut since).await;
    }
}

/// A message from another node, for the worker that has the partition.
pub(crate) fn deliver(node: &Node, from: NodeId, message: Box<Message>, owed: Owed, held_up: HeldUp) {
    let owner = worker_of(message.partition(), node.workers());
    node.tell(owner, ToWorker::Peer(FromPeer { from, message, owed, since: Instant::now(), held_up }));
}

#[cfg(test)]
mod tests {
    use super::repeats;
    use replica::Repeats;

    #[test]
    fn no_write_is_repeated_where_locks_ask_a_quorum() {
        assert_eq!(
            [0, 1, 2].map(|setting| repeats(setting, false)),
            [Repeats::Never, Repeats::IfEnded, Repeats::IfGone]
        );
        assert_eq!([0, 1, 2].map(|setting| repeats(setting, true)), [Repeats::Never; 3]);
    }
}

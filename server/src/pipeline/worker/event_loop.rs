//! A worker's event loop: its mailbox, its tick, and yielding to its connections.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use replica::{Context, Event, Evicted, Message, PartitionId, Settings, TICK_MS};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::base::error::Error;
use crate::base::net::arrival::Accepted;
use crate::base::net::permit::ConnectionPermit;
use crate::base::os::ticks::Ticks;
use crate::cluster::mailbox::{FromPeer, ToWorker};
use crate::cluster::slots::transit::DRAIN_POLL_TIME;
use crate::pipeline::Host;
use crate::pipeline::clients::admission::HELD_BYTES;
use crate::pipeline::worker::settings::{Share, cache_bytes, limit_process_memory, settings, waiting_limit_bytes};
use crate::pipeline::worker::shards::{Shard, Shards};
use crate::pipeline::worker::{TURN_MESSAGES, Waiter, Worker, WorkerRef};
use crate::storage::disk::Progress;

/// The function that serves a client's connection until it closes.
type Serve<F> = fn(Accepted, WorkerRef, Arc<Host>) -> F;

/// The worker yields to its connections after processing its mailbox for this long. The last message may overrun.
const TURN_TIME: Duration = Duration::from_millis(5);

/// The longest turn, which makes up for the work of the core's timer.
const MAX_TURN_TIME: Duration = Duration::from_millis(50);

/// The time per turn for low-priority messages. The last message may overrun.
const BULK_TURN_TIME: Duration = Duration::from_millis(1);

/// The time that a shutdown waits for the last checkpoint.
const LAST_CHECKPOINT_TIME: Duration = Duration::from_secs(10);

const TICKS_PER_SECOND: u64 = 1_000 / TICK_MS;

/// Runs a worker on this thread until the process ends.
pub(crate) async fn run<F: Future<Output = ()> + 'static>(
    index: usize,
    node: Arc<Host>,
    shards: Shards,
    mut inbox: UnboundedReceiver<ToWorker>,
    serve: Serve<F>,
    ready: impl FnOnce(),
) -> Result<(), Error> {
    if let Some(prepare) = crate::base::os::memory::ON_WORKER_START.get() {
        prepare();
    }
    let worker = WorkerRef(Rc::new(RefCell::new(Worker::new(index, node, shards)?)), Rc::default());
    worker.0.borrow().node.activity.register_worker(index);
    ready();
    let mut ticks = Ticks::every(Duration::from_millis(TICK_MS));
    let mut turn = Vec::with_capacity(TURN_MESSAGES);
    // When the connections last ran.
    let mut yielded_at = Instant::now();
    loop {
        let is_idle = inbox.is_empty();
        let is_tick = tokio::select! {
            taken = inbox.recv_many(&mut turn, TURN_MESSAGES) => {
                if taken == 0 {
                    return Ok(());
                }
                false
            }
            due = ticks.tick() => {
                let now = Instant::now();
                worker.crowd().tick(now, now.saturating_duration_since(due));
                true
            }
            // Let the connections run first.
            () = tokio::task::yield_now(), if worker.has_bulk() => false,
        };
        if is_idle {
            yielded_at = Instant::now();
        }
        if is_tick {
            worker.tick();
        }
        for message in turn.drain(..) {
            worker.receive(message, serve);
            worker.yield_if_due(&mut yielded_at).await;
        }
        worker.process_bulk(&inbox);
        worker.end_turn();
        // If the inbox is never empty, nothing above has yielded.
        worker.yield_if_due(&mut yielded_at).await;
    }
}

impl WorkerRef {
    fn receive<F: Future<Output = ()> + 'static>(&self, message: ToWorker, serve: Serve<F>) {
        let worker = &mut *self.0.borrow_mut();
        worker.node.activity.note_use();
        match message {
            ToWorker::Event(view @ Event::View(_)) => {
                // A node that the view has as reachable may have just connected.
                worker.update_bundle_readers();
                // The handshake with that node may have corrected the time.
                worker.shared.clock.refresh();
                worker.handle(view);
            }
            ToWorker::Event(event) => worker.handle(event),
            ToWorker::Peer(frame) if frame.messages.iter().all(Message::can_wait) => worker.bulk.push(frame),
            ToWorker::Peer(frame) => worker.handle_frame(frame),
            ToWorker::Disk(progress) => {
                worker.bulk.has_disk_progress = true;
                let (Progress::Readable(seq) | Progress::Flushed(seq)) = progress;
                let mut shard = worker.shards.lock(worker.index);
                shard.disk.readable(seq);
                worker.backlog_bytes = shard.disk.backlog_bytes(&shard.core);
                drop(shard);
                if matches!(progress, Progress::Flushed(_)) {
                    worker.handle(Event::Flushed(seq));
                    worker.shards.note_flushed(worker.index, seq);
                }
            }
            ToWorker::Ask { request, worker: from, id, client } => {
                worker.start_or_defer(request, Waiter::Worker(from, id), client);
            }
            ToWorker::AskFromOutside { request, waits } => {
                worker.start_or_defer(request, Waiter::External(waits, None), None);
            }
            ToWorker::AskWithin { request, waits, budget } => {
                worker.start_or_defer(request, Waiter::External(waits, Some(budget)), None);
            }
            ToWorker::Answered { id, answer, weight } => worker.freeing_memory(|worker| {
                worker.answer(id, answer);
                drop(weight);
            }),
            ToWorker::Submit(requests) => {
                for (id, request) in requests {
                    worker.submit_short(id, request, Instant::now());
                }
            }
            ToWorker::Briefs(mut briefs) => worker.freeing_memory(|worker| {
                worker.shorts.briefs.append(&mut briefs);
                worker.deliver_briefs();
            }),
            ToWorker::Accept(stream, tls, permit) => {
                self.accept(TcpStream::from_std(stream).map(|stream| Accepted::Tcp(stream, tls)), Some(permit), serve);
            }
            ToWorker::AcceptUnix(stream, permit) => {
                self.accept(UnixStream::from_std(stream).map(Accepted::Unix), Some(permit), serve)
            }
            ToWorker::AcceptOwn(stream) => self.accept(UnixStream::from_std(stream).map(Accepted::Own), None, serve),
            ToWorker::AcceptSimulated(stream) => self.accept(Ok(Accepted::Simulated(stream)), None, serve),
            ToWorker::Adopt(connection) => self.accept(Ok(Accepted::Relocated(connection)), None, serve),
            ToWorker::Read(loan) => drop(tokio::task::spawn_local(loan.read())),
            // The requester lives as long as the process.
            ToWorker::Evict(keys, done) => drop(done.send(worker.evict(keys))),
            ToWorker::Release(partitions) => worker.release(partitions),
            ToWorker::HandOver(done) => {
                worker.send_turn();
                let mut shard = worker.shards.lock(worker.index);
                shard.is_stopped = true;
                shard.confirmation_waiters.clear();
                tokio::task::spawn_local(self.clone().hand_over(done));
            }
            ToWorker::StopCoordinating(done) => {
                worker.shards.lock(worker.index).core.stop_coordinating();
                tokio::task::spawn_local(self.clone().finish_requests(done));
            }
            ToWorker::AwaitSuccessors(done) => drop(tokio::task::spawn_local(self.clone().await_successors(done))),
            ToWorker::Drain(done) => drop(tokio::task::spawn_local(self.clone().drain(done))),
            ToWorker::TellRooms(done) => {
                worker.node.rooms.tick(worker.index, &mut worker.shards.lock(worker.index).core, false);
                let _ = done.send(());
            }
            ToWorker::Feeds(prefixes) => worker.shards.lock(worker.index).core.set_feeds(&prefixes),
            ToWorker::PeerBusy(node, busy_ms) => {
                worker.allow_busy_time(&mut worker.shards.clone().lock(worker.index), node, busy_ms);
            }
            ToWorker::Describe(stored_name, done) => done(worker.describe_own_copy(&stored_name)),
            ToWorker::Reincarnate(incarnation) => worker.handle(Event::Reincarnate(incarnation)),
        }
    }

    async fn await_successors(self, done: oneshot::Sender<()>) {
        while !self.with_shard(|shard| shard.core.has_handed_over()) && !done.is_closed() {
            tokio::time::sleep(DRAIN_POLL_TIME).await;
        }
        // The caller may have given up.
        let _ = done.send(());
    }

    async fn finish_requests(self, done: oneshot::Sender<()>) {
        while self.with_shard(|shard| shard.core.has_requests_in_flight()) && !done.is_closed() {
            tokio::time::sleep(DRAIN_POLL_TIME).await;
        }
        self.end_turn();
        // The caller may have given up.
        self.0.borrow().node.peers.after_sending(move || _ = done.send(()));
    }

    async fn drain(self, done: oneshot::Sender<Vec<(PartitionId, Context)>>) {
        self.crowd().begin_drain();
        while !self.crowd().is_drained() && !done.is_closed() {
            tokio::time::sleep(DRAIN_POLL_TIME).await;
        }
        self.end_turn();
        let node = Arc::clone(&self.0.borrow().node);
        let view = node.view();
        let clocks = self.with_shard(|Shard { core, .. }| {
            let unserved = core.share().filter(|partition| !view.replicas(*partition).serving.contains(&node.id));
            let clocks = unserved.filter_map(|partition| Some((partition, core.clock(partition)?.clone())));
            clocks.filter(|(_, clock)| !clock.is_empty()).collect()
        });
        // The caller may have given up.
        node.peers.after_sending(move || _ = done.send(clocks));
    }

    /// Submits the rest of the log, and waits for its checkpoint unless that takes too long. The log has all writes anyway.
    async fn hand_over(self, done: oneshot::Sender<()>) {
        let began = Instant::now();
        let node = Arc::clone(&self.0.borrow().node);
        let submit_rest = |Shard { core, disk, .. }: &mut Shard| {
            disk.rest(core).into_iter().for_each(|piece| node.peers.after_sending(move || piece.submit()));
            disk.is_checkpointed(core)
        };
        while !self.with_shard(submit_rest) && began.elapsed() < LAST_CHECKPOINT_TIME {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // The caller may have given up.
        node.peers.after_sending(move || _ = done.send(()));
    }

    fn accept<F: Future<Output = ()> + 'static>(
        &self,
        client: std::io::Result<Accepted>,
        permit: Option<ConnectionPermit>,
        serve: Serve<F>,
    ) {
        let worker = self.clone();
        match client {
            Ok(client) => drop(tokio::task::spawn_local(async move {
                let _permit = permit;
                let node = Arc::clone(&worker.0.borrow().node);
                serve(client, worker, node).await;
            })),
            Err(why) => tracing::warn!("a connection could not be served: {why}"),
        }
    }

    /// Processes low-priority messages: at least one, and more while the inbox is empty.
    fn process_bulk(&self, inbox: &UnboundedReceiver<ToWorker>) {
        let until = Instant::now() + BULK_TURN_TIME;
        let worker = &mut *self.0.borrow_mut();
        while let Some(frame) = worker.next_bulk() {
            worker.handle_frame(frame);
            if !inbox.is_empty() || Instant::now() > until {
                break;
            }
        }
    }

    /// Yields to the connections if they have not run for `TURN_TIME`.
    ///
    /// The core's timer runs at a yield too, and during a catch-up it works many times as long. The mailbox then gets as much
    /// time as the timer took, or the requests that peers forward would pile up there.
    async fn yield_if_due(&self, yielded_at: &mut Instant) {
        let turn_time = self.0.borrow().timer_work_time.clamp(TURN_TIME, MAX_TURN_TIME);
        if yielded_at.elapsed() > turn_time {
            self.0.borrow_mut().timer_work_time = Duration::ZERO;
            self.end_turn();
            tokio::task::yield_now().await;
            *yielded_at = Instant::now();
        }
    }

    fn has_bulk(&self) -> bool {
        let worker = self.0.borrow();
        worker.bulk.has_any(worker.shards.lock(worker.index).core.pending_wal().1)
    }

    fn tick(&self) {
        let worker = &mut *self.0.borrow_mut();
        worker.shared.clock.refresh();
        worker.ticks += 1;
        if worker.node.workers() > 1 {
            let (cpu_time, length) = worker.cpu_meter.lap();
            worker.node.active_workers.note_tick(worker.index, cpu_time, length);
        }
        if worker.index == 0 {
            limit_process_memory(&worker.node);
        }
        if worker.ticks.is_multiple_of(TICKS_PER_SECOND) {
            if worker.index == 0 {
                worker.node.stats.update_rate();
                if worker.ticks.is_multiple_of(10 * TICKS_PER_SECOND) {
                    worker.node.absent_watches.expire(worker.node.now_ms());
                }
                worker.node.clients.close_slow_readers();
                worker.node.clients.close_idle(worker.node.config.idle_s.get());
                while worker.node.clients.evict_if_over(worker.node.config.clients_limit_bytes()) {
                    worker.node.stats.count_evicted_client();
                }
            }
            let core = &mut worker.shards.lock(worker.index).core;
            worker.node.storage.live_bytes.set(worker.index, core.live_bytes());
            worker.node.memory.note_coordinated_keys(worker.index, core.coordinated_keys());
            worker.node.membership.bootstrap.note_copies(core);
            let config = &worker.node.config;
            let limit = Duration::from_millis(config.stream_latency_ms.get());
            let max_bytes_per_s = config.stream_bytes_per_s.get();
            worker.throttle.adjust(&worker.node.latencies, core.take_streamed(), limit, max_bytes_per_s);
        }
        worker.share = Share::of_worker(&worker.node, worker.index);
        let share = worker.share;
        let stream_bytes_per_s = share.of(worker.throttle.bytes_per_s());
        {
            let Shard { core, disk, .. } = &mut *worker.shards.lock(worker.index);
            core.set(Settings { stream_bytes_per_s, ..settings(&worker.node, share) });
            core.set_only_partition(worker.node.slots.only_partition());
            core.set_waiting_limit(waiting_limit_bytes(&worker.node, share));
            core.set_exporting_partitions(worker.node.slots.exporting_partitions());
            worker.node.rooms.tick(worker.index, core, worker.ticks.is_multiple_of(TICKS_PER_SECOND));
            disk.limit_memory(core, cache_bytes(&worker.node, share));
            disk.are_partitions_moving = worker.node.membership.bootstrap.is_under_way();
        }
        worker.update_bundle_readers();
        worker.shared.used_keys.borrow_mut().send_all(&worker.node);
        worker.handle(Event::Tick);
        let now_ms = worker.now_at(Instant::now()).mono_ms;
        let core = &mut worker.shards.lock(worker.index).core;
        worker.node.activity.note_progress();
        // The requests that wait behind large writes get more time, as they do behind a job.
        if !core.has_long_work() && !worker.node.large_writes(worker.index).are_too_many() {
            worker.node.activity.note_free(worker.index, Instant::now());
        }
        worker.node.memory.note(worker.index, core.usage());
        worker.node.memory.note_keys(worker.index, core.live_keys());
        worker.node.storage.losses.set_sole_writes(worker.index, core.sole_writes());
        worker.node.stats.count_expired_keys(core.take_ended_keys());
        worker.node.stats.count_hedges(core.take_hedges());
        let hint_stats = core.take_standing();
        worker.node.peers.note_hint_stats(std::mem::replace(&mut worker.stand_in_bytes, hint_stats.bytes), hint_stats);
        let before_bytes = std::mem::replace(&mut worker.waiting_bytes, core.waiting_bytes());
        worker.node.peers.counters.waiting_bytes.add(worker.waiting_bytes.wrapping_sub(before_bytes));
        worker.node.membership.zone_lags.note(worker.index, core.zone_lag(now_ms));
        worker.node.storage.scrubs.set_position(worker.index, core.scrubs());
        worker.node.storage.scrubs.set_keys_left(worker.index, core.unscrubbed_keys());
    }
}

impl Worker {
    /// Runs work that frees the memory of another worker's answers, and resumes the requests that wait for that.
    fn freeing_memory(&mut self, work: impl FnOnce(&mut Self)) {
        let was_full = self.node.read_budget.bytes() >= HELD_BYTES;
        work(self);
        if was_full {
            self.node.send_to_workers(&Event::Due);
        }
    }

    fn next_bulk(&mut self) -> Option<FromPeer> {
        self.bulk.next(self.shards.lock(self.index).core.pending_wal().1)
    }

    /// Evicts these keys in turn until the node has room. Returns how many it removed.
    fn evict(&mut self, keys: Vec<(PartitionId, Vec<u8>)>) -> usize {
        let now = self.now_at(Instant::now());
        let mut evicted = 0;
        for (partition, key) in keys {
            if self.node.share_to_evict() == 0.0 {
                break;
            }

            let mut shard = self.shards.lock(self.index);
            let Shard { core, disk, .. } = &mut *shard;
            let evictable = self.node.config.eviction().evictable();
            let outcome = core.evict_from(evictable, now, (partition, &key), &disk.store, &mut self.actions);
            self.backlog_bytes = shard.commit(self.index, &self.node, &mut self.jobs, None);
            drop(shard);
            self.perform_actions();
            evicted += usize::from(outcome != Evicted::Nothing);
            if outcome == Evicted::Key {
                self.node.stats.count_evicted_key();
                self.node.notifications.tell("evicted", &key, &self.node);
            }
        }
        evicted
    }
}

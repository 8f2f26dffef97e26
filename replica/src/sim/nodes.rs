//! The life cycle of a simulated node: start, join, event handling and crash.

use std::sync::Arc;

use crate::sim::copies::RECONNECT_MS;
use crate::sim::disk::Checkpoint;
use crate::sim::network::{Packet, checked_changes, unbundled};
use crate::sim::{Boot, MANY_EVENTS, Node, START_WALL_MS, Sabotage, SimEvent, World, member, partition};
use crate::wal::Changes;
use crate::{
    Action, BatchSeq, Callers, Cluster, ClusterAction, Context, Core, DEFAULT_REPLICAS, Durability, Event, Exposure,
    HEARTBEAT_MS, Incarnation, JobResult, Member, MemoryStore, Message, Now, Operation, PING_MS, PartitionId,
    PartitionSet, Presence, Request, Settings, TICK_MS,
};

pub(super) fn clears(request: &Request) -> bool {
    matches!(request.operation, Operation::Write(crate::Write::Clear))
}

impl World<'_> {
    pub(super) fn start(&mut self, n: usize) {
        let (seconds, jitter) = self.seconds_and_jitter();
        if self.nodes[n].process.is_some() || self.nodes[n].is_decommissioned {
            return;
        }
        if self.has_just_started_elsewhere(n, seconds) {
            return self.schedule(self.now_ms + 100, SimEvent::Restart(n));
        }
        let node = &mut self.nodes[n];
        // Without room for its new incarnation a node does not start.
        if !node.disk.reserve_batch() {
            return self.schedule(self.now_ms + 300, SimEvent::Restart(n));
        }
        let must_discover = node.saved_members.are_yet_to_join();
        let joins = node.incarnation.0 == 0 || must_discover;
        if self.plan.sabotage != Some(Sabotage::SameIncarnation) || joins {
            node.incarnation = node.incarnation.next(seconds, jitter);
        }
        if joins {
            node.join_incarnation = node.incarnation;
        }
        node.boot_id += 1;
        let settings = self.settings(n);
        let partitions = self.partitions();
        let node = &mut self.nodes[n];
        let core = Core::new(node.actor(), settings, partitions, &node.disk.store);
        let mut core = core.expect("the simulated disk reads").with_procedures(Arc::clone(&self.procedures));
        core.set_feeds(&self.clients.feeds());
        // Runs of four requests share a connection.
        core.set_connection_mask(0b1_1100);
        core.use_server_features(&node.disk.store).expect("the simulated disk reads");
        // Most tables hold a few keys, so that they evict all the time.
        core.set_table_limit([1, 2_000, 6_000, usize::MAX][(n + node.boot_id as usize / 2) % 4]);
        if n % 3 == 1 {
            core.set_waiting_limit(2_000);
        }
        let filled = node.saved_members.nodes.get(&node.id).map_or(PartitionSet::none(), |own| own.filled.clone());
        let version = node.saved_members.nodes.get(&node.id).map_or(1, |own| own.version + 1);
        let own = Member { incarnation: node.incarnation, version, ..member(n, filled) };
        let cluster = Cluster::new(node.id, own, Some(node.saved_members.clone()), DEFAULT_REPLICAS);
        let cluster = cluster.with_decisions(node.cluster_metadata.clone()).joined_in(node.join_incarnation);
        let cluster = if self.plan.automatic { cluster.with_automatic_layouts() } else { cluster };
        node.process = Some((core, cluster));
        node.connected_peers = Callers::new(node.id);
        self.check_unique_actor(n);
        self.schedule_in(1..TICK_MS, SimEvent::Tick(self.boot(n)));
        self.schedule_in(1..HEARTBEAT_MS, SimEvent::Heartbeat(self.boot(n)));
        self.schedule_in(1..PING_MS, SimEvent::Ping(self.boot(n)));
        if must_discover {
            self.schedule_in(1..1_500, SimEvent::Discover(self.boot(n)));
        }
        self.on_cluster(n, |cluster, _, out| cluster.start(out));
        if self.plan.zones > 1 {
            let zone = format!("zone-{}", n % self.plan.zones);
            self.on_cluster(n, |cluster, _, out| cluster.set_zone(&zone, out).expect("the metadata has room"));
        }
    }

    /// The settings of a node's current boot.
    fn settings(&self, n: usize) -> Settings {
        if self.sick.is_some() {
            return Settings {
                durability: self.durability,
                verify_every_ms: 500,
                over_after_ms: 0,
                ..Settings::default()
            };
        }
        let boots = self.nodes[n].boot_id as usize;
        let durability = match self.plan.sabotage {
            Some(Sabotage::AnswerUnflushed) => Durability::Applied,
            _ => self.durability,
        };
        let answer_bytes = [150, 600, 256 * 1024][boots % 3];
        // Some nodes have little room for hints.
        let stand_in_bytes = if n % 5 == 4 { 1_000 } else { u64::MAX };
        // Some keep only a short log for absent owners.
        let log_bytes = if n % 5 == 2 { 3_000 } else { u64::MAX };
        let settings = Settings {
            durability,
            timeout_ms: 1_000,
            repeats_writes: if self.plan.once { crate::RetryPolicy::Once } else { crate::RetryPolicy::IfEnded },
            shortens_deltas: self.plan.once,
            answer_bytes,
            stand_in_bytes,
            log_bytes,
            verify_every_ms: 500,
            // After every other boot, all but the smallest requests become jobs.
            job_records: (boots / 2 + n).is_multiple_of(2).then_some(8),
            // Most blocks are tiny, so that keys change their form all the time.
            block_bytes: [96, 2_048, 160, 0, 64][(n + boots) % 5],
            // Copies of a disk may live on longer than the whole run lasts.
            over_after_ms: if self.plan.copies { u64::MAX } else { 0 },
            ..Settings::default()
        };
        if !self.plan.limits {
            return settings;
        }
        let Settings { cell_bytes, state_bytes, .. } = settings;
        // A key of hundreds of cells must not take hundreds of answers, and an answer with the largest cell must fit a
        // message.
        let answer_bytes = (answer_bytes * 16).min(64 * 1024);
        Settings { answer_bytes, cell_bytes: cell_bytes / 1_024, state_bytes: state_bytes / 1_024, ..settings }
    }

    pub(super) fn discover(&mut self, boot: Boot) {
        let n = boot.node;
        let belongs = |node: &Node| node.view().is_some_and(|view| !view.members.are_yet_to_join());
        if self.nodes[n].boot_id != boot.id || belongs(&self.nodes[n]) {
            return;
        }
        let is_reachable = |other: &usize| belongs(&self.nodes[*other]) && !self.network.is_blocked(n, *other);
        if let Some(peer) = (0..self.nodes.len()).find(is_reachable).map(|other| self.nodes[other].id) {
            self.on_cluster(n, |cluster, now, out| cluster.linked(peer, now, out));
        }
        self.schedule(self.now_ms + RECONNECT_MS, SimEvent::Discover(boot));
    }

    /// The arguments for [`Incarnation::next`].
    pub(super) fn seconds_and_jitter(&mut self) -> (u32, u64) {
        let jitter = if self.plan.copies { self.rng.between(0, Incarnation::STRIDE) } else { 0 };
        ((self.now_ms / 100) as u32 + 1, jitter)
    }

    pub(super) fn crash(&mut self, n: usize) {
        let keep = if self.rng.percent(40) { 0 } else { self.rng.below(self.nodes[n].disk.unsynced() + 1) };
        let node = &mut self.nodes[n];
        if node.process.take().is_none() {
            return;
        }
        node.boot_id += 1;
        node.queued_events.clear();
        node.pending_clears.clear();
        node.unsynced_ms.clear();
        node.probes.clear();
        node.fetched_dots = Context::new();
        node.busy_until_ms = 0;
        node.is_due_scheduled = false;
        if self.plan.sabotage == Some(Sabotage::ClockWithoutCells) {
            // The clock and its actor table.
            node.disk.crash_tearing(|key| matches!(key.first(), Some(b'M' | b'A')));
        } else if let Some(difference) = node.disk.crash(keep, || self.rng.percent(50)) {
            self.violation = Some(format!("node {n} has not recovered the records of its log: {difference}"));
        }
        self.record_lost_dots(|_, _| true);
        if self.plan.copies {
            self.hang_up_all(n);
        }
        self.schedule_in(100..3_000, SimEvent::Restart(n));
    }

    pub(super) fn core_event(&mut self, n: usize, event: Event) {
        self.dots_known_before_clear = self.dots_before_clear(n, &event);
        self.arriving_dots = Context::new();
        if let Event::Peer(from, message) = &event {
            for message in unbundled(*from, message).iter() {
                self.arriving_dots.extend(checked_changes(message).iter().map(|change| change.dot));
            }
        }
        self.core_turn(n, [event]);
    }

    /// Handles events in one turn, so that their messages share bundles.
    pub(super) fn core_turn(&mut self, n: usize, events: impl IntoIterator<Item = Event>) {
        // That sabotage edits ordinary deltas.
        let sends_bundles = self.plan.sabotage != Some(Sabotage::DeltaWithoutPast);
        let readers = if sends_bundles { self.nodes.iter().map(|node| node.id).collect() } else { [].into() };
        let takes_brief = |event: &Event| matches!(event, Event::Client(id, _) if self.clients.takes_brief(*id));
        let events: Vec<(bool, Event)> = events.into_iter().map(|event| (takes_brief(&event), event)).collect();
        self.on_core(n, |core, now, store, actions| {
            let mut turn = core.turn(now, store, actions);
            turn.use_bundles(&readers);
            for (takes_brief, event) in events {
                match event {
                    Event::Client(id, request) if takes_brief => turn.submit(id, Box::new(request)),
                    event => turn.handle(event),
                }
            }
        });
    }

    /// Ends a job, and handles the events that waited for it.
    pub(super) fn finish_job(&mut self, n: usize, result: JobResult) {
        // The job may be a clear, and on a slow node it can end after the request's timeout.
        self.dots_known_before_clear = self.known_dots(n);
        self.dots_known_before_clear.union(&self.nodes[n].fetched_dots);
        let outcome = self.on_core(n, |core, now, store, actions| core.finish_job(now, result, store, actions));
        let Some(outcome) = outcome else { return };
        self.outcome.jobs += u64::from(outcome.is_committed);
        outcome.waiting.into_iter().for_each(|event| self.core_event(n, event));
    }

    pub(super) fn on_core<R>(
        &mut self,
        n: usize,
        work: impl FnOnce(&mut Core, Now, &MemoryStore, &mut Vec<Action>) -> R,
    ) -> Option<R> {
        let mono_ms = self.local_ms(n);
        let node = &mut self.nodes[n];
        let wall_ms = (START_WALL_MS + mono_ms).saturating_add_signed(node.wall_offset_ms);
        let now = Now { mono_ms, wall_ms };
        let (core, _) = node.process.as_mut()?;
        let mut actions = Vec::new();
        let before = core.clock(partition()).cloned().unwrap_or_default();
        let deferred_before = core.deferred_dots();
        let batch_before = core.pending_wal().0;
        let result = work(core, now, &node.disk.store, &mut actions);
        let mut confirmed = Vec::new();
        while let Some((round, confirmation)) = core.take_confirmation() {
            let mut turn = core.turn(now, &node.disk.store, &mut actions);
            let clock = turn.read(&confirmation, partition(), Exposure::Values, |keys| Ok(keys.clock().clone()));
            confirmed.push((round, clock.ok()));
        }
        core.send_bundles(&mut actions);
        let briefs: Vec<_> = core.take_briefs().collect();
        let (seq, batch) = (core.pending_wal().0, core.take_wal(Vec::new()));
        assert!(seq > batch_before || batch.is_empty(), "each batch has a new number");
        // Retiring incarnations fills gaps in the clock, which may cover events that were lost with a disk.
        let new_dots = core.clock(partition()).map_or_else(Context::new, |clock| clock.minus(&before));
        // A queued clear can run in the turn that brings the events which it has waited for.
        self.dots_known_before_clear.union(&new_dots);
        if !new_dots.is_empty() {
            self.last_progress_ms = self.now_ms;
        }
        if new_dots.len() > MANY_EVENTS {
            let mut stored = self.durable_union(|other| other != n);
            // The event's batch is not written yet, so this has the held deltas that it has applied.
            stored.union(&self.partition_in(n, partition(), &self.nodes[n].disk.written()).stored_dots());
            stored.union(&self.arriving_dots);
            stored.union(&deferred_before);
            let own = Context::everything_of(&self.nodes[n].actor());
            self.oracle.filled(&new_dots.minus(&stored).minus(&own));
        }
        // A delta adds its own dots to the clock. Only a page, or a merge that adds none, can put cells ahead of it.
        let changes = Changes::new(&batch);
        let has_page = || changes.iter().any(|change| change.key.starts_with(b"P"));
        let may_have_merged = changes.keys().next().is_some() && (new_dots.is_empty() || has_page());
        if seq > batch_before {
            self.write(n, seq, batch);
        }
        for action in &actions {
            self.trace.add_action(n, action);
            if let Action::Send(to, message) = action {
                self.nodes[n].used_links.insert(*to);
                self.coverage.count_sent(self.nodes[n].id, message);
                // A read of this turn can show a write whose bundle leaves only after the answer.
                for message in unbundled(self.nodes[n].id, message).iter() {
                    self.causal_order.on_write(&checked_changes(message), &before);
                    checked_changes(message).iter().for_each(|change| self.oracle.minted(change));
                }
            }
        }
        for action in actions {
            self.perform(n, action);
        }
        for (id, brief) in briefs {
            self.trace.add_brief(id, &brief);
            self.on_brief(id, &brief);
        }
        for (round, clock) in confirmed {
            self.check_confirmation(n, round, clock.as_ref());
        }
        self.check_causal_order(n, may_have_merged);
        while let Some(job) = self.nodes[n].process.as_mut().and_then(|(core, _)| core.take_job()) {
            let result = job.run(&self.nodes[n].disk.store);
            self.schedule_in(1..30, SimEvent::JobDone(self.boot(n), Box::new(result)));
        }
        let due_ms = self.nodes[n].process.as_ref().and_then(|(core, _)| core.due_ms());
        if let Some(due_ms) = due_ms.filter(|_| !self.nodes[n].is_due_scheduled) {
            self.nodes[n].is_due_scheduled = true;
            let time_ms = due_ms.max(self.now_ms) + self.rng.between(1, 20);
            self.schedule(time_ms, SimEvent::Due(self.boot(n)));
        }
        Some(result)
    }

    /// The events known to a node that may be about to clear the partition. If the clear has waited for other requests,
    /// the answers to those count too.
    pub(super) fn dots_before_clear(&mut self, n: usize, event: &Event) -> Context {
        let is_clear = match event {
            Event::Client(id, request) if clears(request) => {
                self.nodes[n].pending_clears.insert(*id);
                true
            }
            Event::Peer(
                _,
                Message::Forward(_, request)
                | Message::ForwardWrite(_, request)
                | Message::Detour(_, request)
                | Message::ForwardAgain(_, request, _),
            ) if clears(request) => {
                let until_ms = &mut self.nodes[n].forwarded_clear_until_ms;
                // A request expires only at a tick.
                let timeout_ms = request.timeout_ms.map_or(Settings::default().timeout_ms, u64::from);
                *until_ms = (self.now_ms + timeout_ms + TICK_MS).max(*until_ms);
                self.nodes[n].has_forwarded_clear = true;
                true
            }
            Event::Peer(_, Message::FetchedState(_, of, state, _)) if *of == partition() => {
                let live = state.cells.iter().flat_map(|(_, cell)| cell.live.dots().copied());
                self.nodes[n].fetched_dots.extend(live);
                false
            }
            _ => false,
        };
        if !is_clear && !self.may_clear(n) && !self.nodes[n].has_forwarded_clear {
            return Context::new();
        }
        let mut known = self.known_dots(n);
        let node = &mut self.nodes[n];
        if matches!(event, Event::Tick) && self.now_ms > node.forwarded_clear_until_ms {
            node.has_forwarded_clear = false;
        }
        if !is_clear {
            known.union(&node.fetched_dots);
        }
        known
    }

    /// Returns whether a request to clear the partition may be waiting at a node.
    pub(super) fn may_clear(&self, n: usize) -> bool {
        !self.nodes[n].pending_clears.is_empty() || self.now_ms <= self.nodes[n].forwarded_clear_until_ms
    }

    /// The events in a node's clock, and the live dots in its cells.
    pub(super) fn known_dots(&self, n: usize) -> Context {
        let contents = self.contents(n);
        let mut known = contents.clock;
        contents.cells.values().for_each(|cell| known.extend(cell.live.dots().copied()));
        known
    }

    /// Appends a batch to a node's log, and schedules its sync.
    fn write(&mut self, n: usize, seq: BatchSeq, batch: Vec<u8>) {
        self.trace.add_batch(n, seq, &batch);
        self.coverage.count_logged(&batch);
        self.nodes[n].disk.write(seq, batch);
        if self.durability == Durability::Applied {
            // A power loss may take writes that were acknowledged before their sync. So these nodes are only killed,
            // which keeps all that they have written.
            self.nodes[n].disk.keep_unsynced();
        }
        self.nodes[n].unsynced_ms.push_back((seq, self.now_ms));
        let is_busy = self.has_slow_disk(n) || (self.sick.is_none() && self.rng.percent(5));
        let busy = if is_busy { self.rng.between(50, 1_500) } else { 0 };
        let start_ms = self.now_ms.max(self.nodes[n].faults.sync_stall_until_ms);
        let done = start_ms + self.rng.between(1, 20) + busy;
        self.schedule(done, SimEvent::Sync(self.boot(n), seq));
    }

    pub(super) fn advance_checkpoint(&mut self, n: usize) {
        if let Node { process: Some((core, _)), disk, .. } = &mut self.nodes[n] {
            Checkpoint::advance(core, disk);
        }
    }

    pub(super) fn perform(&mut self, n: usize, action: Action) {
        match action {
            Action::Write(_) => unreachable!("the core has a log"),
            Action::Send(to, message) => self.send(n, to, Packet::Core(Box::new(message))),
            Action::Answer(id, answer) => self.on_answer(id, answer),
            Action::Filled(partition, placement) => {
                if self.nodes[n].view().is_some_and(|view| view.placement == placement) {
                    self.set_presence(n, partition, Presence::In);
                }
            }
            Action::Dropped(partition) => self.set_presence(n, partition, Presence::Out),
            Action::Amnesia(_) => {
                let (seconds, jitter) = self.seconds_and_jitter();
                // Not in the second in which a copy has started: see `start`.
                let seconds = seconds + u32::from(self.has_just_started_elsewhere(n, seconds));
                let incarnation = self.nodes[n].incarnation.next(seconds, jitter);
                self.reincarnate(n, incarnation);
                self.on_cluster(n, |cluster, now, out| cluster.set_incarnation(incarnation, now, out));
            }
            // Alarms are expected after injected corruption.
            Action::Alarm(_) if self.plan.rot && self.now_ms > self.plan.troubled_ms => {}
            // Writes of a permanently lost machine may survive at some replicas. The difference is reported and
            // repaired.
            Action::Alarm(_) if self.oracle.has_lost_machine() => {}
            Action::Alarm(why) => self.violation = Some(why),
            Action::Merged(_) | Action::ClockAhead(..) | Action::Disbelieved(_) => {}
        }
    }

    fn reincarnate(&mut self, n: usize, incarnation: Incarnation) {
        self.nodes[n].incarnation = incarnation;
        self.check_unique_actor(n);
        self.core_event(n, Event::Reincarnate(incarnation));
    }

    pub(super) fn set_presence(&mut self, n: usize, partition: PartitionId, to: Presence) {
        self.on_cluster(n, |cluster, now, out| cluster.set_filled(&[partition], to, now, out));
    }

    pub(super) fn on_cluster(&mut self, n: usize, work: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) {
        let now_ms = self.local_ms(n);
        let Some((_, cluster)) = &mut self.nodes[n].process else { return };
        let mut actions = Vec::new();
        work(cluster, now_ms, &mut actions);
        for action in actions {
            match action {
                ClusterAction::Send(to, gossip) => self.send(n, to, Packet::Gossip(gossip)),
                ClusterAction::Connect(..) | ClusterAction::Doubted { .. } | ClusterAction::SharedOut(_) => {}
                ClusterAction::Decided(decisions) => self.nodes[n].cluster_metadata = decisions.as_ref().clone(),
                ClusterAction::View(view) => {
                    self.check_layouts(&view);
                    if !view.members.are_yet_to_join() {
                        self.nodes[n].saved_members = view.members.clone();
                    }
                    self.core_event(n, Event::View(view));
                }
                ClusterAction::Reincarnate(incarnation) => self.reincarnate(n, incarnation),
            }
        }
    }
}

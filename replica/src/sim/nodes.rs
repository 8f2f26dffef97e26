//! The life cycle of a simulated node: start, join, event handling and crash.

use std::sync::Arc;

use crate::sim::copies::REDIAL_MS;
use crate::sim::network::Packet;
use crate::sim::{MANY_EVENTS, Node, START_WALL_MS, Sabotage, What, World, member, partition};
use crate::{
    Action, Actor, Callers, Capabilities, Cluster, ClusterAction, Contents, Context, Core, DEFAULT_REPLICAS,
    Durability, Event, HEARTBEAT_MS, Incarnation, JobResult, Member, MemoryStore, Message, Now, Operation, PartitionId,
    PartitionSet, Presence, Request, Settings, TICK_MS,
};

impl World<'_> {
    pub(super) fn start(&mut self, n: usize) {
        let (seconds, chance) = self.seconds_and_chance();
        let node = &mut self.nodes[n];
        if node.running.is_some() || node.is_off {
            return;
        }
        if self.has_just_started_elsewhere(n, seconds) {
            return self.at(self.now_ms + 100, What::Restart { node: n });
        }
        let node = &mut self.nodes[n];
        // Without room for its new incarnation a node does not start.
        if !node.disk.takes_one() {
            return self.at(self.now_ms + 300, What::Restart { node: n });
        }
        let looks_for_others = node.kept.are_yet_to_join();
        let joins = node.incarnation.0 == 0 || looks_for_others;
        if self.plan.sabotage != Some(Sabotage::SameIncarnation) || joins {
            node.incarnation = node.incarnation.next(seconds, chance);
        }
        if joins {
            node.joined_in = node.incarnation;
        }
        node.life += 1;
        let actor = Actor { node: node.id, incarnation: node.incarnation };
        let durability = match self.plan.sabotage {
            Some(Sabotage::AnswerUnflushed) => Durability::Applied,
            _ => Durability::Flushed,
        };
        let answer_bytes = [150, 600, 256 * 1024][node.life as usize % 3];
        // Some nodes hardly stand in for others.
        let stand_in_bytes = if n % 5 == 4 { 1_000 } else { u64::MAX };
        // Some remember hardly anything for others that are away.
        let log_bytes = if n % 5 == 2 { 3_000 } else { u64::MAX };
        let settings = Settings {
            durability,
            timeout_ms: 1_000,
            answer_bytes,
            stand_in_bytes,
            log_bytes,
            verify_every_ms: 500,
            // In every other life, all but the smallest requests become jobs.
            job_records: (node.life as usize / 2 + n).is_multiple_of(2).then_some(8),
            // Copies of a disk may live on longer than the whole run lasts.
            over_after_ms: if self.plan.copies { u64::MAX } else { 0 },
            ..Settings::default()
        };
        let settings = if self.plan.limits {
            let Settings { cell_bytes, state_bytes, .. } = settings;
            // Keys of hundreds of cells are not told in hundreds of answers, and an answer with the largest cell is a
            // message.
            let answer_bytes = (answer_bytes * 16).min(64 * 1024);
            Settings { answer_bytes, cell_bytes: cell_bytes / 1_024, state_bytes: state_bytes / 1_024, ..settings }
        } else {
            settings
        };
        let core = Core::new(actor, settings, [partition()].into_iter(), &node.disk.visible);
        let core = core.expect("the simulated disk reads").with_procedures(Arc::clone(&self.procedures));
        let filled = node.kept.nodes.get(&node.id).map_or(PartitionSet::none(), |own| own.filled.clone());
        let version = node.kept.nodes.get(&node.id).map_or(1, |own| own.version + 1);
        let own = Member { incarnation: node.incarnation, version, ..member(n, filled) };
        let cluster = Cluster::new(node.id, own, Some(node.kept.clone()), DEFAULT_REPLICAS);
        let cluster = cluster.with_decisions(node.decisions()).joined_in(node.joined_in);
        let cluster = if self.plan.automatic { cluster.with_automatic_layouts() } else { cluster };
        node.running = Some((core, cluster));
        node.callers = Callers::new(node.id);
        let life = node.life;
        self.mints(n);
        let (tick, beat) = (self.dice.between(1, TICK_MS), self.dice.between(1, HEARTBEAT_MS));
        self.at(self.now_ms + tick, What::Tick { node: n, life });
        self.at(self.now_ms + beat, What::Beat { node: n, life });
        if looks_for_others {
            let found = self.dice.between(1, 1_500);
            self.at(self.now_ms + found, What::Find { node: n, life });
        }
        self.cluster(n, |cluster, _, out| cluster.start(out));
        if self.plan.zones > 1 && self.nodes[n].can.has(Capabilities::ZONES) {
            let zone = format!("zone-{}", n % self.plan.zones);
            self.cluster(n, |cluster, _, out| cluster.set_zone(&zone, out).expect("the metadata has room"));
        }
    }

    pub(super) fn find(&mut self, n: usize, life: u32) {
        let belongs = |node: &Node| node.running.as_ref().is_some_and(|(_, it)| !it.view().members.are_yet_to_join());
        if self.nodes[n].life != life || belongs(&self.nodes[n]) {
            return;
        }
        let is_met = |other: &usize| belongs(&self.nodes[*other]) && !self.network.is_cut(n, *other);
        if let Some(met) = (0..self.nodes.len()).find(is_met).map(|other| self.nodes[other].id) {
            self.cluster(n, |cluster, now, out| cluster.linked(met, now, out));
        }
        self.at(self.now_ms + REDIAL_MS, What::Find { node: n, life });
    }

    /// The arguments for [`Incarnation::next`].
    pub(super) fn seconds_and_chance(&mut self) -> (u32, u64) {
        let chance = if self.plan.copies { self.dice.between(0, Incarnation::STRIDE) } else { 0 };
        ((self.now_ms / 100) as u32 + 1, chance)
    }

    pub(super) fn crash(&mut self, n: usize) {
        let keep = if self.dice.percent(40) { 0 } else { self.dice.below(self.nodes[n].disk.unsynced() + 1) };
        let node = &mut self.nodes[n];
        if node.running.take().is_none() {
            return;
        }
        node.life += 1;
        node.waiting.clear();
        node.clears.clear();
        node.told = Context::new();
        node.busy_until_ms = 0;
        if self.plan.sabotage == Some(Sabotage::ClockWithoutCells) {
            // The clock and its actor table.
            node.disk.crash_tearing(|key| matches!(key.first(), Some(b'M' | b'A')));
        } else {
            node.disk.crash(keep);
        }
        if self.plan.copies {
            self.hang_up_all(n);
        }
        let back = self.now_ms + self.dice.between(100, 3_000);
        self.at(back, What::Restart { node: n });
    }

    pub(super) fn core(&mut self, n: usize, event: Event) {
        self.knew = self.known_before_clear(n, &event);
        self.on_core(n, |core, now, store, actions| core.handle(now, event, store, actions));
    }

    /// Ends a job, and handles the events that waited for it.
    pub(super) fn finish(&mut self, n: usize, result: JobResult) {
        // The job may be a clear, and on a slow node it can end after the request's timeout.
        self.knew = self.known(n);
        self.knew.union(&self.nodes[n].told);
        let Some(outcome) = self.on_core(n, |core, now, store, actions| core.finish_job(now, result, store, actions))
        else {
            return;
        };
        self.outcome.jobs += u64::from(outcome.is_committed);
        outcome.waiting.into_iter().for_each(|event| self.core(n, event));
    }

    fn on_core<R>(
        &mut self,
        n: usize,
        work: impl FnOnce(&mut Core, Now, &MemoryStore, &mut Vec<Action>) -> R,
    ) -> Option<R> {
        let now = Now {
            mono_ms: self.now_ms,
            wall_ms: (START_WALL_MS as i64 + self.now_ms as i64 + self.nodes[n].wall_offset_ms) as u64,
        };
        let node = &mut self.nodes[n];
        let (core, _) = node.running.as_mut()?;
        let mut actions = Vec::new();
        let before = core.clock(partition()).cloned().unwrap_or_default();
        let result = work(core, now, &node.disk.visible, &mut actions);
        // Retiring incarnations fills gaps in the clock, which may cover events that were lost with a disk.
        let news = core.clock(partition()).map_or_else(Context::new, |clock| clock.minus(&before));
        if news.stretches().any(|(first, _)| first.actor.node == self.nodes[n].id) {
            self.minted_ms = self.now_ms;
        }
        if news.len() > MANY_EVENTS {
            let of_others = self.durable_of(|other| other != n);
            let own = Context::everything_of(&Actor { node: self.nodes[n].id, incarnation: self.nodes[n].incarnation });
            self.oracle.filled(&news.minus(&of_others).minus(&own));
        }
        for action in actions {
            self.act(n, action);
        }
        while let Some(job) = self.nodes[n].running.as_mut().and_then(|(core, _)| core.take_job()) {
            let (result, life) = (job.run(&self.nodes[n].disk.visible), self.nodes[n].life);
            let done = self.now_ms + self.dice.between(1, 30);
            self.at(done, What::Finish { node: n, life, result });
        }
        Some(result)
    }

    /// The events known to a node that may be about to clear the partition. If the clear has waited for other requests,
    /// the answers to those count too.
    pub(super) fn known_before_clear(&mut self, n: usize, event: &Event) -> Context {
        let clears = |request: &Request| matches!(request.operation, Operation::Write(crate::Write::Clear));
        let asked = match event {
            Event::Client(id, request) if clears(request) => {
                self.nodes[n].clears.insert(*id);
                true
            }
            Event::Peer(_, Message::Forward(_, request) | Message::ForwardWrite(_, request)) if clears(request) => {
                let until_ms = &mut self.nodes[n].passed_clear_until_ms;
                *until_ms = (self.now_ms + request.timeout_ms.map_or(0, u64::from)).max(*until_ms);
                true
            }
            Event::Peer(_, Message::FetchedState(_, _, state, _)) => {
                let live = state.cells.iter().flat_map(|(_, cell)| cell.live.dots().copied());
                self.nodes[n].told.extend(live);
                false
            }
            _ => false,
        };
        if !asked && self.nodes[n].clears.is_empty() && self.now_ms > self.nodes[n].passed_clear_until_ms {
            return Context::new();
        }
        let mut known = self.known(n);
        if !asked {
            known.union(&self.nodes[n].told);
        }
        known
    }

    /// The events that have reached a node: as a whole, or with what they left in some cell.
    pub(super) fn known(&self, n: usize) -> Context {
        let contents = if self.nodes[n].running.is_some() { self.contents(n) } else { Contents::default() };
        let mut known = contents.clock;
        contents.cells.values().for_each(|cell| known.extend(cell.live.dots().copied()));
        known
    }

    pub(super) fn act(&mut self, n: usize, action: Action) {
        match action {
            Action::Write(batch) => {
                self.nodes[n].disk.write(batch);
                let life = self.nodes[n].life;
                // A sync takes everything written by the time it begins.
                if let Some(upto) = self.nodes[n].disk.last_written() {
                    let busy = if self.dice.percent(5) { self.dice.between(50, 1_500) } else { 0 };
                    let begins = self.now_ms.max(self.nodes[n].troubles.stalls_until_ms);
                    let done = begins + self.dice.between(1, 20) + busy;
                    self.at(done, What::Sync { node: n, life, upto });
                }
            }
            Action::Send(to, message) => self.send(n, to, Packet::Core(Box::new(message))),
            Action::Answer(id, answer) => self.answered(id, answer),
            Action::Filled(partition, placement) => {
                if self.nodes[n].running.as_ref().is_some_and(|(_, it)| it.view().placement == placement) {
                    self.filled(n, partition, Presence::In);
                }
            }
            Action::Dropped(partition) => self.filled(n, partition, Presence::Out),
            Action::Amnesia(_) => {
                let (seconds, chance) = self.seconds_and_chance();
                // Not in the second in which a copy has started: see `start`.
                let seconds = seconds + u32::from(self.has_just_started_elsewhere(n, seconds));
                let later = self.nodes[n].incarnation.next(seconds, chance);
                self.nodes[n].incarnation = later;
                self.mints(n);
                self.core(n, Event::Reincarnate(later));
            }
            // Alarms are expected after injected corruption.
            Action::Alarm(_) if self.plan.rot && self.now_ms > self.plan.troubled_ms => {}
            // Writes of a permanently lost machine may survive at some replicas. The difference is reported and
            // repaired.
            Action::Alarm(_) if self.oracle.has_given_up() => {}
            Action::Alarm(what) => self.alarm = Some(what),
            Action::Merged(_) | Action::ClockAhead(..) | Action::Disbelieved(_) => {}
        }
    }

    pub(super) fn filled(&mut self, n: usize, partition: PartitionId, to: Presence) {
        self.cluster(n, |cluster, now, out| cluster.set_filled(&[partition], to, now, out));
    }

    pub(super) fn cluster(&mut self, n: usize, work: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) {
        let Some((_, cluster)) = &mut self.nodes[n].running else { return };
        let mut actions = Vec::new();
        work(cluster, self.now_ms, &mut actions);
        for action in actions {
            match action {
                ClusterAction::Send(to, gossip) => self.send(n, to, Packet::Gossip(gossip)),
                ClusterAction::Connect(..) | ClusterAction::Doubted { .. } | ClusterAction::SharedOut(_) => {}
                ClusterAction::Decided(decisions) => self.nodes[n].decisions = decisions.as_ref().clone(),
                ClusterAction::View(view) => {
                    self.check_layouts(&view);
                    if !view.members.are_yet_to_join() {
                        self.nodes[n].kept = view.members.clone();
                    }
                    self.core(n, Event::View(view));
                }
                ClusterAction::Reincarnate(incarnation) => {
                    self.nodes[n].incarnation = incarnation;
                    self.mints(n);
                    self.core(n, Event::Reincarnate(incarnation));
                }
            }
        }
    }
}

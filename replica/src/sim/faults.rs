//! Fault injection for the network, machines and disks.

use uuid::Uuid;

use crate::message::term::Proposal;
use crate::partition::Partition;
use crate::quorum::Route;
use crate::sim::disk::Disk;
use crate::sim::{Node, SimEvent, World, partition};
use crate::{Actor, BatchSeq, Context, Event, Incarnation, MemoryStore, NodeId, Settings, Store as _, record};

/// A kind of injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A netsplit separates some nodes from the others.
    Cut,
    /// A link drops all messages in one direction.
    OneWay,
    /// A message is lost.
    Loss,
    /// A message is lost on a flapping link.
    Flap,
    /// A node crashes and may lose unsynced writes.
    Crash,
    /// Several nodes crash at once.
    Outage,
    /// A node is slow to handle an event, and others queue behind it.
    SlowStep,
    /// Syncs take long at one node.
    SlowDisk,
    /// A disk is full, and its node stops.
    FullDisk,
    /// A sync fails, which leaves the disk's contents unknown, and the node stops.
    FailedSync,
    /// A wall clock jumps.
    ClockJump,
    /// A node restarts under the same id with an older copy of its disk, or an empty one.
    Restore,
    /// A node is replaced by another at its address.
    Replaced,
    /// A record vanishes from a disk.
    Rot,
    /// A record becomes unreadable.
    ReadError,
    /// A layout is committed.
    Layout,
    /// A disk is copied, and the copy runs beside the original.
    Copied,
    /// One of two nodes with the same id is refused.
    Refused,
    /// A node starts as another release.
    Upgrade,
    /// A cluster metadata value is written.
    Decision,
}

impl Fault {
    /// All kinds of faults.
    pub const ALL: [Self; 20] = [
        Self::Cut,
        Self::OneWay,
        Self::Loss,
        Self::Flap,
        Self::Crash,
        Self::Outage,
        Self::SlowStep,
        Self::SlowDisk,
        Self::FullDisk,
        Self::FailedSync,
        Self::ClockJump,
        Self::Restore,
        Self::Replaced,
        Self::Rot,
        Self::ReadError,
        Self::Layout,
        Self::Copied,
        Self::Refused,
        Self::Upgrade,
        Self::Decision,
    ];
}

/// The faults that currently affect a node.
#[derive(Debug, Default)]
pub(super) struct ActiveFaults {
    /// The approximate time that a slowed node takes to handle each event.
    pub(super) event_delay_ms: u64,
    /// No sync completes before this time.
    pub(super) sync_stall_until_ms: u64,
    pub(super) should_fail_sync: bool,
}

impl Node {
    /// Clears the node's faults, including a full disk.
    pub(super) fn clear_faults(&mut self) {
        self.faults = ActiveFaults::default();
        self.disk.batches_until_full = None;
    }
}

impl World<'_> {
    pub(super) fn count(&mut self, fault: Fault) {
        *self.outcome.faults.entry(fault).or_default() += 1;
    }

    pub(super) fn inject_fault(&mut self) {
        if self.now_ms >= self.plan.troubled_ms {
            return;
        }
        let victim = self.rng.below(self.nodes.len());
        let other = self.rng.below(self.nodes.len());
        match self.rng.below(20) {
            0..=2 => {
                let side = self.random_nodes(40);
                self.netsplit(side);
            }
            3 | 4 => self.network.reconnect(),
            5 => self.network.loss_percent = [0, 2, 10, 30][self.rng.below(4)],
            6 | 7 => {
                self.count(Fault::Crash);
                self.crash(victim);
            }
            8 => {
                self.count(Fault::ClockJump);
                self.nodes[victim].wall_offset_ms = self.rng.between(0, 7_200_000) as i64 - 3_600_000;
            }
            9 => self.nodes[victim].backup = Some(self.nodes[victim].disk.durable().clone()),
            10 => self.restore(victim),
            11 => {
                self.count(Fault::OneWay);
                self.network.dead_links.insert((victim, other));
            }
            12 => {
                let period_ms = self.rng.between(10, 400);
                let both = self.rng.percent(50).then_some((other, victim));
                for link in [(victim, other)].into_iter().chain(both) {
                    self.network.flap_periods_ms.insert(link, period_ms);
                }
            }
            13 => {
                self.nodes[victim].faults.event_delay_ms = self.rng.between(2, 150);
                self.schedule_recovery(victim);
            }
            14 => {
                let stall_ms = self.rng.between(100, 2_500);
                self.slow_disk(victim, stall_ms);
            }
            15 => {
                self.nodes[victim].disk.batches_until_full = Some(self.rng.below(20));
                self.schedule_recovery(victim);
            }
            16 => self.nodes[victim].faults.should_fail_sync = true,
            17 => {
                let victims = self.random_nodes(60);
                self.power_outage(&victims);
            }
            18 if self.plan.has_moves() => self.replace(victim),
            _ => {}
        }
        let rare = if self.plan.scene.is_some() { 5 } else { 1 };
        let pause = self.rng.between(50, 900) * rare;
        self.schedule(self.now_ms + pause, SimEvent::Fault);
    }

    fn random_nodes(&mut self, percent: u64) -> Vec<usize> {
        (0..self.nodes.len()).filter(|_| self.rng.percent(percent)).collect()
    }

    fn schedule_recovery(&mut self, n: usize) {
        self.schedule_in(300..4_000, SimEvent::ClearFaults(n));
    }

    pub(super) fn netsplit(&mut self, nodes: Vec<usize>) {
        self.count(Fault::Cut);
        self.network.netsplit_side = nodes.into_iter().collect();
    }

    /// Stalls the node's syncs for this long.
    pub(super) fn slow_disk(&mut self, n: usize, for_ms: u64) {
        self.count(Fault::SlowDisk);
        self.nodes[n].faults.sync_stall_until_ms = self.now_ms + for_ms;
    }

    pub(super) fn power_outage(&mut self, nodes: &[usize]) {
        self.count(Fault::Outage);
        nodes.iter().for_each(|n| self.crash(*n));
    }

    /// Completes a sync. After a failure the disk's contents are unknown, and the node stops.
    pub(super) fn sync(&mut self, n: usize, upto: BatchSeq) {
        if std::mem::take(&mut self.nodes[n].faults.should_fail_sync) {
            self.count(Fault::FailedSync);
            return self.crash(n);
        }
        if self.nodes[n].disk.sync(upto) {
            self.nodes[n].unsynced_ms.retain(|(seq, _)| *seq > upto);
            self.core_event(n, Event::Flushed(upto));
        } else {
            self.count(Fault::FullDisk);
            self.crash(n);
        }
    }

    /// Returns whether other nodes have on disk everything that this node has.
    fn is_replicated(&self, n: usize) -> bool {
        self.partitions().all(|partition| {
            let stored_at = |n: usize| self.partition_in(n, partition, self.nodes[n].disk.durable()).stored_dots();
            let mut elsewhere = Context::new();
            for other in (0..self.nodes.len()).filter(|other| *other != n && !self.is_twin(*other)) {
                elsewhere.union(&stored_at(other));
            }
            elsewhere.has_all_of(&stored_at(n))
        })
    }

    /// The union of the events on these nodes' disks.
    pub(super) fn durable_union(&self, which: impl Fn(usize) -> bool) -> Context {
        (0..self.nodes.len()).filter(|n| which(*n)).fold(Context::new(), |mut all, n| {
            all.union(&self.durable_dots(n));
            all
        })
    }

    /// Replaces the node with an empty one at its address, unless that would lose the only durable copy of an event.
    fn replace(&mut self, n: usize) {
        if self.nodes[n].process.is_none() || !self.is_replicated(n) {
            return;
        }
        self.count(Fault::Replaced);
        self.crash(n);
        let node = &mut self.nodes[n];
        node.id = NodeId(Uuid::from_u128(node.id.0.as_u128() + (1 << 32)));
        node.incarnation = Incarnation(0);
        node.saved_members = crate::sim::unjoined_members();
        node.disk = Disk::default();
        node.is_restored = true;
        node.backup = None;
    }

    /// Restarts the node with an old or empty disk, unless that would lose the only durable copy of an event, which no
    /// protocol survives.
    fn restore(&mut self, n: usize) {
        if !self.is_replicated(n) || self.nodes[n].process.is_none() {
            return;
        }
        self.count(Fault::Restore);
        self.quorum_check.disable();
        self.crash(n);
        self.nodes[n].disk = Disk::holding(self.nodes[n].backup.take().unwrap_or_default());
        self.nodes[n].is_restored = true;
    }

    /// The events on a node's disk: those that it has applied, and those of its held deltas.
    pub(super) fn durable_dots(&self, n: usize) -> Context {
        self.partition_in(n, partition(), self.nodes[n].disk.durable()).stored_dots()
    }

    /// As [`World::durable_dots`], with those of the proposal that the node has accepted.
    pub(super) fn voted_dots(&self, n: usize) -> Context {
        let mut dots = self.durable_dots(n);
        for route in Route::both(partition()) {
            let record = self.nodes[n].disk.durable().get(&record::accepted_proposal(route));
            let Some(record) = record.expect("the simulated disk reads") else { continue };
            let (proposal, _): (Proposal, bool) = record::decode(&record).expect("it decodes");
            if let Some(changes) = proposal.changes {
                dots.insert_stretch(&changes.first, &changes.last_dot());
            }
        }
        dots
    }

    pub(super) fn partition_in(&self, n: usize, partition: crate::PartitionId, records: &MemoryStore) -> Partition {
        let actor = Actor { node: self.nodes[n].id, incarnation: Incarnation(0) };
        Partition::load(partition, actor, Settings::default().limits(), records).expect("the simulated disk reads")
    }

    /// Loses a record at one owner while all owners agree, and starts a scrub. A read or write before the scrub would
    /// unavoidably take a silent loss for a removal.
    pub(super) fn corrupt_record(&mut self) {
        let Some(owners) = self.nodes[0].view().map(|view| self.owners_in(view)) else { return };
        let victim = owners[self.rng.below(owners.len())];
        let contents: Vec<_> = owners.iter().map(|n| self.contents(*n)).collect();
        if contents.iter().any(|other| *other != contents[0]) {
            return;
        }
        let mut paths = Vec::new();
        let table = b"KC"[self.rng.below(2)];
        let scanned = crate::Store::scan(&self.nodes[victim].disk.store, &[table], &[table], &mut |path, _| {
            paths.push(path.to_vec());
            std::ops::ControlFlow::Continue(())
        });
        if scanned.is_ok() && !paths.is_empty() {
            let lost = paths[self.rng.below(paths.len())].clone();
            let is_noticed = self.rng.percent(50);
            self.nodes[victim].disk.corrupt(&lost, is_noticed.then_some(crate::DAMAGED));
            self.count(if is_noticed { Fault::ReadError } else { Fault::Rot });
        }
        self.core_event(victim, Event::Scrub);
    }

    pub(super) fn heal(&mut self) {
        self.stop_twin();
        self.network.reconnect();
        self.network.loss_percent = 0;
        self.nodes.iter_mut().for_each(Node::clear_faults);
    }
}

//! Runs in which one node falls sick and recovers, and nothing else goes wrong. They record how every client was served.
//!
//! Links behave as TCP connections here: they keep their order, and deliver late what a cut has held back. The nodes have the
//! default settings. Unlike the server, the simulator drops no request for its age.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use crate::sim::network::{Link, Packet};
use crate::sim::{Boot, Clients, Plan, SimEvent, World, partition};
use crate::{Answer, Condition, Intake, PING_MS, Request, RequestId};

/// The time by which the nodes have met, and the clients begin.
const WARM_UP_MS: u64 = 3_000;
/// The age of an unsynced batch at which a node declares its disk slow.
const SLOW_DISK_MS: u64 = 1_000;

/// The trouble of the sick node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Sickness {
    /// It handles no event, and its last messages leave only when it goes on.
    Paused,
    /// It is paused, and all its clocks stand still meanwhile, as those of a virtual machine can.
    Suspended,
    /// No message reaches it.
    Deaf,
    /// None of its messages arrives.
    Mute,
    /// Both.
    CutOff,
    /// Its syncs take up to 1.5 s.
    SlowDisk,
    /// No sync ends.
    HangingDisk,
    /// It has no room for the writes of other nodes.
    FullDisk,
    /// It hands its partition over, stops, and starts again.
    Restart,
}

/// A client's request, and its fate.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Visit {
    /// The request.
    pub request: Request,
    /// Whether the client is connected to the sick node.
    pub is_at_sick_node: bool,
    /// The time at which it was sent.
    pub sent_ms: u64,
    /// The answer, with its time.
    pub answer: Option<(u64, Answer)>,
}

/// The result of [`run_with_sick_node`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Served {
    /// The violated invariant, if any.
    pub violation: Option<String>,
    /// The time of the sickness.
    pub sick_ms: Range<u64>,
    /// All requests, in their order.
    pub visits: Vec<Visit>,
    /// See [`Outcome::trace`](crate::sim::Outcome::trace).
    pub trace: u64,
}

pub(super) struct SickNode {
    sickness: Sickness,
    /// `None` before the sickness.
    node: Option<usize>,
    is_sick: bool,
    time_ms: Range<u64>,
    clocks_stopped_at_ms: Option<u64>,
    last_arrival_ms: BTreeMap<Link, u64>,
    visits: BTreeMap<RequestId, (usize, Visit)>,
}

/// Runs the simulation with one sick node, which is mostly the coordinator.
#[must_use]
pub fn run_with_sick_node(seed: u64, plan: &Plan, sickness: Sickness, clients: &mut dyn Clients) -> Served {
    let mut dice = crate::sim::Dice::new(!seed);
    let from_ms = WARM_UP_MS + dice.between(500, 1_500);
    let sick_ms = from_ms..from_ms + dice.between(300, 5_000);
    let (last_arrival_ms, visits) = Default::default();
    let sick = SickNode {
        sickness,
        node: None,
        is_sick: false,
        time_ms: sick_ms.clone(),
        clocks_stopped_at_ms: None,
        last_arrival_ms,
        visits,
    };
    let mut world = World::new(seed, plan.clone(), clients, Some(sick));
    world.schedule(WARM_UP_MS, SimEvent::Client);
    world.schedule(sick_ms.start, SimEvent::Sicken);
    world.schedule(sick_ms.end, SimEvent::Recover);
    world.run_events();
    let violation = world.violation.take().or_else(|| world.final_violation());
    let mut visits = Vec::new();
    if let Some(sick) = world.sick {
        for (node, visit) in sick.visits.into_values() {
            visits.push(Visit { is_at_sick_node: sick.node == Some(node), ..visit });
        }
    }
    Served { violation, sick_ms, visits, trace: world.trace.finish() }
}

impl World<'_> {
    fn sickness_of(&self, n: usize) -> Option<Sickness> {
        self.sick.as_ref().filter(|sick| sick.is_sick && sick.node == Some(n)).map(|sick| sick.sickness)
    }

    /// Returns the time on a node's own clock.
    pub(super) fn local_ms(&self, n: usize) -> u64 {
        match &self.sick {
            Some(SickNode { node, time_ms, clocks_stopped_at_ms: Some(at_ms), .. }) if *node == Some(n) => {
                at_ms + self.now_ms.saturating_sub(time_ms.end)
            }
            _ => self.now_ms,
        }
    }

    pub(super) fn has_slow_disk(&self, n: usize) -> bool {
        self.sickness_of(n) == Some(Sickness::SlowDisk)
    }

    pub(super) fn sicken(&mut self) {
        let coordinator = self.nodes[0].view().and_then(|view| view.coordinator(partition()));
        let n = match self.nodes.iter().position(|node| Some(node.id) == coordinator) {
            Some(n) if self.rng.percent(80) => n,
            _ => self.rng.below(self.nodes.len()),
        };
        let Some(sick) = &mut self.sick else { return };
        sick.node = Some(n);
        sick.is_sick = true;
        let until_ms = sick.time_ms.end;
        match sick.sickness {
            Sickness::HangingDisk => self.nodes[n].faults.sync_stall_until_ms = until_ms,
            Sickness::Paused | Sickness::Suspended => self.schedule(until_ms, SimEvent::Wake(n)),
            _ => {}
        }
    }

    pub(super) fn recover(&mut self) {
        if let Some(sick) = &mut self.sick {
            sick.is_sick = false;
        }
    }

    /// Declares a node's condition and sends its pings, as the server does.
    pub(super) fn ping(&mut self, boot: Boot) {
        let n = boot.node;
        self.schedule(self.now_ms + PING_MS, SimEvent::Ping(boot));
        let sickness = self.sickness_of(n);
        let node = &mut self.nodes[n];
        let Some((core, _)) = &mut node.process else { return };
        if core.has_handed_over() {
            return self.stop_cleanly(n);
        }
        core.set_intake(if sickness == Some(Sickness::FullDisk) { Intake::Shrinking } else { Intake::All });
        let is_slow = node.unsynced_ms.front().is_some_and(|(_, since_ms)| self.now_ms >= since_ms + SLOW_DISK_MS);
        let condition = match sickness {
            Some(Sickness::FullDisk) => Some(Condition::FullDisk),
            Some(Sickness::Restart) => Some(Condition::Leaving),
            _ => is_slow.then_some(Condition::SlowDisk),
        };
        // The pause begins here, so that the node has executed some requests without sending anything.
        if let (Some(Sickness::Paused | Sickness::Suspended), Some(sick)) = (sickness, &mut self.sick) {
            node.busy_until_ms = sick.time_ms.end;
            if sick.sickness == Sickness::Suspended {
                sick.clocks_stopped_at_ms.get_or_insert(self.now_ms);
            }
        }
        let used_links = std::mem::take(&mut node.used_links);
        self.on_cluster(n, |cluster, now, out| {
            cluster.set_condition(condition, now, out);
            cluster.ping(now, &|peer| used_links.contains(&peer), out);
        });
    }

    fn stop_cleanly(&mut self, n: usize) {
        self.recover();
        self.nodes[n].disk.keep_unsynced();
        self.crash(n);
        let id = self.nodes[n].id;
        for other in 0..self.nodes.len() {
            self.on_cluster(other, |cluster, now, out| cluster.lost(id, now, out));
        }
    }

    pub(super) fn send_in_order(&mut self, link @ (from, to): Link, packet: Packet) {
        let is_held = matches!(
            self.sickness_of(from),
            Some(Sickness::Mute | Sickness::CutOff | Sickness::Paused | Sickness::Suspended)
        ) || matches!(self.sickness_of(to), Some(Sickness::Deaf | Sickness::CutOff));
        let zones = self.plan.zones.max(1);
        let trip_ms = self.rng.between(1, 8) + if from % zones == to % zones { 0 } else { 20 };
        let Some(sick) = &mut self.sick else { return };
        let last_ms = sick.last_arrival_ms.entry(link).or_default();
        if is_held && *last_ms < sick.time_ms.end {
            // Each connection resumes at its own time.
            *last_ms = sick.time_ms.end + self.rng.between(1, 100);
        }
        *last_ms = (self.now_ms + trip_ms).max(*last_ms);
        let arrival_ms = *last_ms;
        self.schedule(arrival_ms, SimEvent::Arrive(link, packet));
    }

    pub(super) fn note_sent(&mut self, node: usize, ids: RangeInclusive<u64>) {
        let Some(sick) = &mut self.sick else { return };
        for (id, request) in self.pending_requests.range(RequestId(*ids.start())..=RequestId(*ids.end())) {
            let visit = Visit { request: request.clone(), is_at_sick_node: false, sent_ms: self.now_ms, answer: None };
            sick.visits.insert(*id, (node, visit));
        }
    }

    pub(super) fn note_answered(&mut self, id: RequestId, answer: &Answer) {
        if let Some((_, visit)) = self.sick.as_mut().and_then(|sick| sick.visits.get_mut(&id)) {
            visit.answer = Some((self.now_ms, answer.clone()));
        }
    }
}

//! A deterministic cluster simulator for testing code built on this crate.
//!
//! Nodes, network, disks and clients share one event queue in virtual time. A 64-bit seed determines everything: client
//! requests; message delay, loss, duplication and reordering; netsplits and flapping links; slow nodes, full disks,
//! crashes, restores from old disks, replacements and joins. At the end an [`Oracle`] that has recorded every write
//! checks that exactly the expected entries are live, and the [`Clients`] check their own invariants.
//!
//! ```
//! use replica::sim::{Clients, Dice, Plan, run};
//! use replica::{Answer, CellId, Contents, Operation, PartitionId, Request, RequestId, Write};
//!
//! /// Clients that increment one counter.
//! #[derive(Default)]
//! struct Counting {
//!     asked: i64,
//! }
//!
//! impl Clients for Counting {
//!     fn next(&mut self, _: RequestId, _: &mut Dice, partition: PartitionId) -> Request {
//!         self.asked += 1;
//!         let operation = Operation::Write(Write::Increment(CellId::value(), 1));
//!         Request::new(partition, "n", operation)
//!     }
//!
//!     fn answered(&mut self, _: RequestId, _: &mut Dice, _: &Request, _: &Answer) {}
//!
//!     fn judge(&mut self, owners: &[Contents]) -> Option<String> {
//!         let cell = owners[0].cells.get(&(b"n".to_vec(), CellId::value()));
//!         let counted = cell.map_or(0, |cell| crdt::reading::tallies(&cell.live).value().whole());
//!         (counted > self.asked).then(|| format!("{counted} of {} increments", self.asked))
//!     }
//! }
//!
//! let outcome = run(7, &Plan::default(), &mut Counting::default());
//! assert_eq!(outcome.violation, None);
//! assert_eq!(outcome, run(7, &Plan::default(), &mut Counting::default()), "a seed replays exactly");
//! ```

mod checks;
mod copies;
mod coverage;
mod disk;
mod faults;
mod layouts;
mod network;
mod nodes;
mod oracle;
mod other_partitions;
mod rng;
mod scene;
mod sickness;
#[cfg(test)]
mod single_node;
mod trace;
mod upgrade;

pub use checks::Session;
#[doc(hidden)]
pub use coverage::Coverage;
pub use faults::Fault;
pub use oracle::Oracle;
pub use rng::Dice;
pub use scene::Scene;
#[doc(hidden)]
pub use sickness::{Served, Sickness, Visit, run_with_sick_node};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use uuid::Uuid;

use crate::sim::checks::{CausalOrderCheck, QuorumCheck};
use crate::sim::copies::Connections;
use crate::sim::disk::Disk;
use crate::sim::faults::ActiveFaults;
use crate::sim::network::{Link, Network, Packet};
use crate::sim::scene::ScenarioState;
use crate::sim::trace::Trace;
use crate::{
    Actor, Answer, BatchSeq, Brief, Callers, Capabilities, Cluster, ClusterId, Contents, Context, Core,
    DEFAULT_REPLICAS, Decisions, Dot, Durability, Event, HEARTBEAT_MS, Incarnation, JobResult, Locality, Member,
    Members, MemoryStore, NoProcedures, NodeId, Operation, PartitionId, PartitionSet, Procedures, Read, Request,
    RequestId, TICK_MS, View,
};

/// The configuration of a simulation run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The length of the phase with client requests and faults, in virtual milliseconds.
    pub troubled_ms: u64,
    /// The time that the cluster then has to converge. Some nodes send only 150 bytes per response, so clients that
    /// write more than a few dozen cells need a minute.
    pub calm_ms: u64,
    /// The initial number of nodes.
    pub nodes: usize,
    /// Whether another node joins during the run.
    pub join: bool,
    /// Whether nodes commit layouts [automatically](crate::Cluster::with_automatic_layouts).
    pub automatic: bool,
    /// Whether operators commit layouts, sometimes concurrently.
    pub layouts: bool,
    /// Whether a node's disk is sometimes copied, and the copy started beside the original.
    pub copies: bool,
    /// Whether nodes are upgraded and downgraded during the run, so that their capabilities differ.
    pub upgrades: bool,
    /// Whether size limits are divided by 1,024, so that clients come near them.
    pub limits: bool,
    /// Whether a record is lost from a disk after the cluster has converged.
    pub rot: bool,
    /// The number of zones. With several, messages between them take up to 150 ms longer, and most requests have
    /// [`Locality::Zone`].
    pub zones: usize,
    /// The number of replicas.
    pub replicas: u8,
    /// A fault scenario to repeat. Random faults are rarer then.
    pub scene: Option<Scene>,
    /// A safeguard to disable.
    pub sabotage: Option<Sabotage>,
}

impl Plan {
    /// Returns whether the partition's owners may change.
    fn has_moves(&self) -> bool {
        self.join || self.layouts || (self.automatic && self.zones > 1) || self.scene == Some(Scene::Bridge)
    }
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            troubled_ms: 12_000,
            calm_ms: 15_000,
            nodes: 3,
            join: false,
            automatic: false,
            layouts: false,
            copies: false,
            upgrades: false,
            limits: false,
            rot: false,
            zones: 1,
            replicas: DEFAULT_REPLICAS,
            scene: None,
            sabotage: None,
        }
    }
}

/// A deliberately injected bug, to test that the oracle detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// A restarted node mints under its old incarnation.
    SameIncarnation,
    /// After a crash the clock is newer than the cells.
    ClockWithoutCells,
    /// Deltas do not carry what their author had seen.
    DeltaWithoutPast,
    /// Writes are acknowledged before they are flushed.
    AnswerUnflushed,
    /// Nodes claim to hold what others hold.
    LyingClocks,
}

/// The result of a simulation run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The violated invariant, if any.
    pub violation: Option<String>,
    /// The number of acknowledged events.
    pub acknowledged: u64,
    /// The number of stand-ins in the receipts of writes.
    pub stood_in: u64,
    /// The number of messages delivered.
    pub delivered: u64,
    /// The number of majority reads that were checked against earlier majority writes.
    pub compared: u64,
    /// The number of [jobs](crate::Job) whose results were committed.
    pub jobs: u64,
    /// The number of injected faults of each kind.
    pub faults: BTreeMap<Fault, u64>,
    /// A hash of all events, messages, batches and answers, in order.
    pub trace: u64,
}

/// The partition of the clients: with four nodes, one that the joining node comes to own.
const PARTITION: u16 = 3;
/// More events than any run writes. A clock grows by this much at once only when gaps are filled.
const MANY_EVENTS: u64 = 1 << 20;
/// The time for an event to become stable, including two rounds of comparison.
const CONVERGENCE_MS: u64 = 5_000;
/// The wall clock time at the start of a run, on a machine without clock skew.
pub const START_WALL_MS: u64 = 1_700_000_000_000;

/// One process lifetime on a machine. Its timers lapse when it crashes.
#[derive(Clone, Copy, Debug)]
struct Boot {
    /// The machine's index in `World::nodes`.
    node: usize,
    id: u32,
}

/// An event in the queue. Nodes are given by their indexes. The trace depends on the order of the variants.
#[derive(Debug)]
enum SimEvent {
    Arrive(Link, Packet),
    Tick(Boot),
    Heartbeat(Boot),
    /// The batches up to this one are synced.
    Sync(Boot, BatchSeq),
    /// A job's thread is done.
    JobDone(Boot, Box<JobResult>),
    /// A client's request, and the number of further ones in its pipeline. They have the next ids.
    Request(usize, RequestId, u64),
    /// A slow node has handled one event.
    Wake(usize),
    Restart(usize),
    /// A joining node looks for a member of the cluster.
    Discover(Boot),
    Client,
    Fault,
    ClearFaults(usize),
    /// The scenario continues at this step.
    Scene(usize),
    Heal,
    Join,
    Layout,
    Rot,
    Copy,
    StopTwin,
    Upgrade,
    SetMetadata,
    /// Work of a node's core is due between two ticks.
    Due(Boot),
    Ping(Boot),
    Sicken,
    Recover,
    /// The time for a request to one of the [other partitions](other_partitions).
    OtherClient,
    OtherRequest(usize, RequestId, Box<Request>),
}

impl SimEvent {
    /// The node that handles this event, if any.
    fn node(&self) -> Option<usize> {
        match self {
            Self::Arrive((_, node), _) | Self::Request(node, ..) | Self::OtherRequest(node, ..) => Some(*node),
            Self::Tick(boot)
            | Self::Due(boot)
            | Self::Ping(boot)
            | Self::Heartbeat(boot)
            | Self::Sync(boot, _)
            | Self::JobDone(boot, _) => Some(boot.node),
            _ => None,
        }
    }
}

struct Node {
    id: NodeId,
    /// Grows at every start and crash.
    boot_id: u32,
    incarnation: Incarnation,
    /// The incarnation in which it joined the cluster at its address.
    join_incarnation: Incarnation,
    /// Its state machines while it runs; `None` while it is down.
    process: Option<(Core, Cluster)>,
    saved_members: Members,
    disk: Disk,
    /// An older copy of its disk, from which it may be restored.
    backup: Option<MemoryStore>,
    /// Whether it was ever restored from an old disk, copied, or started as a copy.
    is_restored: bool,
    /// Whether it is shut down permanently.
    is_decommissioned: bool,
    /// The peers connected to it, tracked to refuse a second process with the same node id.
    connected_peers: Callers,
    capabilities: Capabilities,
    /// Its saved copy of the gossiped cluster-wide values, which survives a restart.
    cluster_metadata: Decisions,
    wall_offset_ms: i64,
    faults: ActiveFaults,
    /// Events that arrived while it was busy.
    queued_events: VecDeque<SimEvent>,
    /// Its clients' unanswered requests to remove all keys of the partition.
    pending_clears: BTreeSet<RequestId>,
    /// The time until which another node's request to remove all keys may be pending here.
    forwarded_clear_until_ms: u64,
    /// The dots that other nodes returned for its reads.
    fetched_dots: Context,
    busy_until_ms: u64,
    is_due_scheduled: bool,
    /// The peers that its core has sent a message since the last round of pings.
    used_links: BTreeSet<NodeId>,
    /// The times of its unsynced batches.
    unsynced_ms: VecDeque<(BatchSeq, u64)>,
    probes: Vec<checks::Probe>,
}

impl Node {
    fn actor(&self) -> Actor {
        Actor { node: self.id, incarnation: self.incarnation }
    }

    /// Its view of the cluster, if it is running.
    fn view(&self) -> Option<&View> {
        self.process.as_ref().map(|(_, cluster)| &**cluster.view())
    }
}

/// The workload of a simulation run.
pub trait Clients {
    /// Returns the next request, which will have this id. It must use `partition`, whatever its key.
    fn next(&mut self, id: RequestId, dice: &mut Dice, partition: PartitionId) -> Request;

    /// Handles the answer to a request. A request whose coordinator is lost is never answered.
    fn answered(&mut self, id: RequestId, dice: &mut Dice, request: &Request, answer: &Answer);

    /// Returns whether a request is [submitted](crate::Turn::submit). If it then ends with a [`Brief`], the simulator checks
    /// that, and [`Clients::answered`] is not called.
    fn takes_brief(&self, _id: RequestId) -> bool {
        false
    }

    /// Checks the owners' final contents, and describes any violation. The oracle has already checked that no write was
    /// lost or resurrected.
    fn judge(&mut self, owners: &[Contents]) -> Option<String>;

    /// Returns the procedures that execute the workload's [`Write::Call`](crate::Write::Call)s.
    fn procedures(&self) -> Arc<dyn Procedures> {
        Arc::new(NoProcedures)
    }

    /// Returns the prefixes of the keys that have a [change feed](Core::set_feeds).
    fn feeds(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// Returns the number of further partitions on each node. The simulator sends its own requests to those.
    fn other_partitions(&self) -> u8 {
        0
    }
}

struct World<'c> {
    rng: Dice,
    /// The configuration of the run.
    plan: Plan,
    /// When the nodes acknowledge a write.
    durability: Durability,
    now_ms: u64,
    /// Keyed by due time, then by order of scheduling.
    event_queue: BTreeMap<(u64, u64), SimEvent>,
    last_event_seq: u64,
    nodes: Vec<Node>,
    network: Network,
    connections: Connections,
    /// The indexes of a node and of one started from a copy of its disk, until one of them is stopped for good.
    duplicate_id_nodes: Option<[usize; 2]>,
    /// The index of the machine on which each actor creates dots, to check that there is only one.
    actor_machines: BTreeMap<Actor, usize>,
    /// The dots known to the node that may be about to remove all keys. The removal is checked against them.
    dots_known_before_clear: Context,
    /// The dots of the delta that a node is handling.
    arriving_dots: Context,
    /// The time at which a node last created a dot, or received a page of a transfer.
    last_progress_ms: u64,
    pending_requests: BTreeMap<RequestId, Request>,
    last_request_id: u64,
    clients: &'c mut dyn Clients,
    procedures: Arc<dyn Procedures>,
    /// The history of all writes, against which the invariants are checked.
    oracle: Oracle,
    quorum_check: QuorumCheck,
    causal_order: CausalOrderCheck,
    /// The dots that identify the partition assignments that any node has used so far.
    seen_layouts: BTreeSet<Dot>,
    scenario: ScenarioState,
    /// In a run with one sick node and no other fault.
    sick: Option<sickness::SickNode>,
    violation: Option<String>,
    outcome: Outcome,
    coverage: Coverage,
    trace: Trace,
}

/// Runs the simulation for one seed.
#[must_use]
pub fn run(seed: u64, plan: &Plan, clients: &mut dyn Clients) -> Outcome {
    run_with_coverage(seed, plan, clients).0
}

/// As [`run`], and counts the mechanisms that the nodes have used.
#[doc(hidden)]
#[must_use]
pub fn run_with_coverage(seed: u64, plan: &Plan, clients: &mut dyn Clients) -> (Outcome, Coverage) {
    let mut world = World::new(seed, plan.clone(), clients, None);
    world.run_events();
    let violation = world.violation.take().or_else(|| world.final_violation());
    (Outcome { violation, trace: world.trace.finish(), ..world.outcome }, world.coverage)
}

fn partition() -> PartitionId {
    PartitionId::of_slot(PARTITION * 16)
}

impl<'c> World<'c> {
    fn new(seed: u64, plan: Plan, clients: &'c mut dyn Clients, sick: Option<sickness::SickNode>) -> Self {
        // Most seeds have the server's default. The others run as with `--durability interval`, which takes other paths.
        let durability = if seed % 4 == 1 { Durability::Applied } else { Durability::Flushed };
        let mut world = Self {
            rng: Dice::new(seed),
            durability,
            now_ms: 0,
            event_queue: BTreeMap::new(),
            last_event_seq: 0,
            nodes: Vec::new(),
            network: Network::default(),
            connections: Connections::default(),
            duplicate_id_nodes: None,
            actor_machines: BTreeMap::new(),
            dots_known_before_clear: Context::new(),
            arriving_dots: Context::new(),
            last_progress_ms: 0,
            pending_requests: BTreeMap::new(),
            last_request_id: 0,
            procedures: clients.procedures(),
            clients,
            oracle: Oracle::default(),
            quorum_check: QuorumCheck::default(),
            causal_order: CausalOrderCheck::default(),
            seen_layouts: BTreeSet::new(),
            scenario: ScenarioState::default(),
            sick,
            violation: None,
            outcome: Outcome::default(),
            coverage: Coverage::default(),
            trace: Trace::default(),
            plan,
        };
        let members = (0..world.plan.nodes).map(|n| (id(n), member(n, PartitionSet::all()))).collect();
        let saved_members = Members { cluster: ClusterId(Some(id(0).0)), ..Members::new(world.plan.replicas, members) };
        for n in 0..world.plan.nodes {
            world.add_node(n, saved_members.clone());
        }
        if world.sick.is_none() {
            world.schedule(300, SimEvent::Client);
            world.schedule(500, SimEvent::Fault);
        }
        if world.clients.other_partitions() > 0 {
            world.schedule(300, SimEvent::OtherClient);
        }
        world.schedule(world.plan.troubled_ms, SimEvent::Heal);
        if world.plan.layouts {
            world.schedule(700, SimEvent::Layout);
        } else if world.plan.scene == Some(Scene::Bridge) && !world.plan.join {
            // A final commit replaces any sibling layouts that the scene leaves.
            world.schedule(world.plan.troubled_ms + 5_000, SimEvent::Layout);
        }
        if world.plan.scene.is_some() {
            world.schedule(900, SimEvent::Scene(0));
        }
        if world.plan.rot {
            world.schedule(world.plan.troubled_ms + world.plan.calm_ms * 2 / 5, SimEvent::Rot);
        }
        if world.plan.join {
            world.schedule(world.plan.troubled_ms / 3, SimEvent::Join);
        }
        if world.plan.upgrades {
            world.schedule(800, SimEvent::Upgrade);
            world.schedule(600, SimEvent::SetMetadata);
        }
        if world.plan.copies {
            world.schedule(1_000, SimEvent::Copy);
        }
        world
    }

    fn add_node(&mut self, n: usize, saved_members: Members) {
        self.add_machine(id(n), saved_members);
        self.start(n);
    }

    /// Adds a machine for a node.
    fn add_machine(&mut self, id: NodeId, saved_members: Members) {
        self.nodes.push(Node {
            id,
            boot_id: 0,
            incarnation: Incarnation(0),
            join_incarnation: Incarnation(0),
            process: None,
            saved_members,
            disk: Disk::new(self.nodes.len() % 3 != 1),
            backup: None,
            is_restored: false,
            is_decommissioned: false,
            connected_peers: Callers::new(id),
            capabilities: if self.plan.upgrades { Capabilities::UNIVERSAL } else { Capabilities::OURS },
            cluster_metadata: Decisions::default(),
            wall_offset_ms: self.rng.between(0, 2_000) as i64 - 1_000,
            faults: ActiveFaults::default(),
            queued_events: VecDeque::new(),
            pending_clears: BTreeSet::new(),
            forwarded_clear_until_ms: 0,
            fetched_dots: Context::new(),
            busy_until_ms: 0,
            is_due_scheduled: false,
            used_links: BTreeSet::new(),
            unsynced_ms: VecDeque::new(),
            probes: Vec::new(),
        });
    }

    fn schedule(&mut self, time_ms: u64, event: SimEvent) {
        self.last_event_seq += 1;
        self.event_queue.insert((time_ms, self.last_event_seq), event);
    }

    /// Schedules an event after a random delay.
    fn schedule_in(&mut self, delay_ms: Range<u64>, event: SimEvent) {
        let time_ms = self.now_ms + self.rng.between(delay_ms.start, delay_ms.end);
        self.schedule(time_ms, event);
    }

    fn boot(&self, node: usize) -> Boot {
        Boot { node, id: self.nodes[node].boot_id }
    }

    /// The indexes of the nodes that serve the partition in a view.
    fn owners_in(&self, view: &View) -> Vec<usize> {
        let serving = &view.replicas(partition()).serving;
        (0..self.nodes.len()).filter(|n| serving.contains(&self.nodes[*n].id)).collect()
    }

    fn run_events(&mut self) {
        let end = self.plan.troubled_ms + self.plan.calm_ms;
        while let Some(((time, _), event)) = self.event_queue.pop_first() {
            // A key that expires near the end causes an event, which also needs time to become stable. So does the end of a
            // transfer, which the nodes' retractions make longer than the clients' cells alone would.
            let quiet_at = (self.last_progress_ms + CONVERGENCE_MS).min(end + self.plan.calm_ms);
            if time > end.max(quiet_at) || self.violation.is_some() {
                break;
            }
            self.now_ms = time;
            self.trace.add_event(time, &event);
            self.dispatch(event);
        }
    }

    /// Handles an event, or queues it if its node is busy.
    fn dispatch(&mut self, event: SimEvent) {
        match event.node() {
            Some(node) if self.is_busy(node) => self.nodes[node].queued_events.push_back(event),
            Some(node) => {
                self.handle(event);
                self.simulate_slowness(node);
            }
            None => self.handle(event),
        }
    }

    fn is_busy(&self, n: usize) -> bool {
        self.nodes[n].busy_until_ms > self.now_ms || !self.nodes[n].queued_events.is_empty()
    }

    /// A slow node does nothing else for a while.
    fn simulate_slowness(&mut self, n: usize) {
        let step_ms = self.nodes[n].faults.event_delay_ms;
        if step_ms > 0 && self.nodes[n].process.is_some() {
            let until = self.now_ms + self.rng.between(step_ms / 2, step_ms * 2).max(1);
            self.nodes[n].busy_until_ms = until;
            self.count(Fault::SlowStep);
            self.schedule(until, SimEvent::Wake(n));
        }
    }

    fn wake(&mut self, n: usize) {
        while self.nodes[n].busy_until_ms <= self.now_ms
            && let Some(event) = self.nodes[n].queued_events.pop_front()
        {
            self.handle(event);
            self.simulate_slowness(n);
        }
    }

    fn handle(&mut self, event: SimEvent) {
        match event {
            SimEvent::Arrive((from, to), packet) => self.arrive(from, to, packet),
            SimEvent::Tick(boot)
            | SimEvent::Due(boot)
            | SimEvent::Ping(boot)
            | SimEvent::Heartbeat(boot)
            | SimEvent::Sync(boot, _)
            | SimEvent::JobDone(boot, _)
                if self.nodes[boot.node].boot_id != boot.id => {}
            SimEvent::Tick(boot) => {
                self.core_event(boot.node, Event::Tick);
                if self.rng.percent(60) {
                    self.advance_checkpoint(boot.node);
                }
                self.schedule(self.now_ms + TICK_MS, SimEvent::Tick(boot));
            }
            SimEvent::Due(boot) => {
                self.nodes[boot.node].is_due_scheduled = false;
                self.core_event(boot.node, Event::Due);
            }
            SimEvent::Heartbeat(boot) => {
                self.on_cluster(boot.node, Cluster::tick);
                self.schedule(self.now_ms + HEARTBEAT_MS, SimEvent::Heartbeat(boot));
            }
            SimEvent::Ping(boot) => self.ping(boot),
            SimEvent::Sicken => self.sicken(),
            SimEvent::Recover => self.recover(),
            SimEvent::Sync(boot, upto) => self.sync(boot.node, upto),
            SimEvent::JobDone(boot, result) => self.finish_job(boot.node, *result),
            SimEvent::Wake(node) => self.wake(node),
            SimEvent::Request(node, first, more) => self.handle_pipeline(node, first, more),
            SimEvent::Restart(node) => self.start(node),
            SimEvent::Discover(boot) => self.discover(boot),
            SimEvent::Client => self.send_request(),
            SimEvent::OtherClient => self.send_other_request(),
            SimEvent::OtherRequest(node, id, request) => self.core_event(node, Event::Client(id, *request)),
            SimEvent::Fault => self.inject_fault(),
            SimEvent::ClearFaults(node) => self.nodes[node].clear_faults(),
            SimEvent::Scene(step) => self.run_scenario(step),
            SimEvent::Heal => self.heal(),
            SimEvent::Layout => self.change_layout(),
            SimEvent::Rot => self.corrupt_record(),
            SimEvent::Copy => self.copy_node(),
            SimEvent::Upgrade => self.upgrade(),
            SimEvent::SetMetadata => self.set_metadata(),
            SimEvent::StopTwin => self.stop_twin(),
            SimEvent::Join => self.add_node(self.nodes.len(), unjoined_members()),
        }
    }

    fn send_request(&mut self) {
        if self.now_ms >= self.plan.troubled_ms {
            return;
        }
        let more = if self.rng.percent(10) { self.rng.between(1, 5) } else { 0 };
        self.schedule_in(1..80 * (1 + more), SimEvent::Client);
        if self.scenario.are_clients_paused {
            return;
        }
        let first = RequestId(self.last_request_id + 1);
        for _ in 0..=more {
            self.last_request_id += 1;
            let id = RequestId(self.last_request_id);
            let mut request = self.clients.next(id, &mut self.rng, partition());
            if self.plan.zones > 1 && self.sick.is_none() && self.rng.percent(70) {
                request.quorum.locality = Locality::Zone;
            }
            self.quorum_check.on_request(id, &request);
            self.pending_requests.insert(id, request);
        }
        let node = self.rng.below(self.nodes.len());
        self.note_sent(node, first.0..=first.0 + more);
        self.schedule(self.now_ms, SimEvent::Request(node, first, more));
    }

    /// Hands a pipeline to a node in one turn. The check of a removal of all keys needs one turn for each request.
    fn handle_pipeline(&mut self, node: usize, first: RequestId, more: u64) {
        let ids = (first.0..=first.0 + more).map(RequestId);
        let requests: Vec<_> = ids.filter_map(|id| Some((id, self.pending_requests.get(&id)?.clone()))).collect();
        let may_clear = self.may_clear(node) || requests.iter().any(|(_, request)| nodes::clears(request));
        if !may_clear && first.0.is_multiple_of(4) {
            (self.dots_known_before_clear, self.arriving_dots) = Default::default();
            self.probe(node, first.0.is_multiple_of(8));
        }
        let events = requests.into_iter().map(|(id, request)| Event::Client(id, request));
        if may_clear || more == 0 {
            events.for_each(|event| self.core_event(node, event));
        } else {
            (self.dots_known_before_clear, self.arriving_dots) = Default::default();
            self.core_turn(node, events);
        }
    }

    fn on_brief(&mut self, id: RequestId, brief: &Brief) {
        let Some(request) = self.pending_requests.remove(&id) else { return };
        match (&request.operation, brief.last_event) {
            // The other events of the write are in the same batch as its last.
            (Operation::Write(_), Some(last_event)) => {
                self.outcome.acknowledged += 1;
                self.oracle.acknowledged(&Context::from_iter([last_event]));
            }
            (Operation::Read(Read::Cells(cells)), None) => {
                if let Some(value) = &brief.bytes {
                    self.oracle.shown_value(&(request.key.clone(), cells[0].clone()), value);
                }
            }
            _ => self.violation = Some(format!("{request:?} has ended with {brief:?}")),
        }
    }

    fn on_answer(&mut self, id: RequestId, answer: Answer) {
        let Some(request) = self.pending_requests.remove(&id) else { return };
        self.nodes.iter_mut().for_each(|node| _ = node.pending_clears.remove(&id));
        self.note_answered(id, &answer);
        self.clients.answered(id, &mut self.rng, &request, &answer);
        match answer {
            Answer::Written(written) => {
                self.outcome.acknowledged += written.own.context.len();
                self.check_receipt(&written);
                self.oracle.acknowledged(&written.own.context);
                self.quorum_check.on_write(id, &written.own.context);
            }
            Answer::Found(found) => {
                self.oracle.shown(&found.cells);
                if !self.plan.has_moves() {
                    self.oracle.check_concurrent(&found.cells);
                }
                let missed = self.check_read(id, &request, &found);
                self.violation = self.violation.take().or(missed).or_else(|| self.check_whole_read(&request, &found));
            }
            _ => {}
        }
    }
}

fn id(n: usize) -> NodeId {
    NodeId(Uuid::from_u128((n as u128 + 1) << 64 | 0xd07))
}

/// The member list of a node that has not joined yet.
fn unjoined_members() -> Members {
    Members::new(DEFAULT_REPLICAS, BTreeMap::new())
}

fn member(n: usize, filled: PartitionSet) -> Member {
    Member::starting(format!("n{n}"), address(n), address(n), Incarnation(0), filled)
}

/// The address of a machine.
fn address(n: usize) -> SocketAddr {
    ([127, 0, 0, 1], 7001 + n as u16).into()
}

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
mod clients;
mod copies;
mod coverage;
mod disk;
mod events;
mod faults;
mod layouts;
mod network;
mod nodes;
mod oracle;
mod other_partitions;
mod plan;
mod rng;
mod scene;
mod sickness;
#[cfg(test)]
mod single_node;
mod trace;
mod upgrade;

pub use checks::Session;
pub use clients::Clients;
#[doc(hidden)]
pub use coverage::Coverage;
pub use faults::Fault;
pub use oracle::Oracle;
pub use plan::{Outcome, Plan, Sabotage};
pub use rng::Dice;
pub use scene::Scene;
#[doc(hidden)]
pub use sickness::{Served, Sickness, Visit, run_with_sick_node};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use uuid::Uuid;

use crate::sim::checks::{CausalOrderCheck, QuorumCheck};
use crate::sim::copies::Connections;
use crate::sim::disk::Disk;
use crate::sim::events::SimEvent;
use crate::sim::faults::ActiveFaults;
use crate::sim::network::Network;
use crate::sim::scene::ScenarioState;
use crate::sim::trace::Trace;
use crate::{
    Actor, BatchSeq, Callers, Capabilities, Cluster, ClusterId, Context, Core, DEFAULT_REPLICAS, Decisions, Dot,
    Durability, Incarnation, Member, Members, MemoryStore, NodeId, PartitionId, PartitionSet, Procedures, Request,
    RequestId, View,
};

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
    /// Whether a forwarded clear may still run. It expires only at a tick, which a slow node gets late.
    has_forwarded_clear: bool,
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
    /// The time at which a node's clock last grew, or it received a page of a transfer.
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
            capabilities: if self.plan.upgrades { Capabilities::REQUIRED } else { Capabilities::OURS },
            cluster_metadata: Decisions::default(),
            wall_offset_ms: self.rng.between(0, 2_000) as i64 - 1_000,
            faults: ActiveFaults::default(),
            queued_events: VecDeque::new(),
            pending_clears: BTreeSet::new(),
            forwarded_clear_until_ms: 0,
            has_forwarded_clear: false,
            fetched_dots: Context::new(),
            busy_until_ms: 0,
            is_due_scheduled: false,
            used_links: BTreeSet::new(),
            unsynced_ms: VecDeque::new(),
            probes: Vec::new(),
        });
    }

    fn boot(&self, node: usize) -> Boot {
        Boot { node, id: self.nodes[node].boot_id }
    }

    /// The indexes of the nodes that serve the partition in a view.
    fn owners_in(&self, view: &View) -> Vec<usize> {
        let serving = &view.replicas(partition()).serving;
        (0..self.nodes.len()).filter(|n| serving.contains(&self.nodes[*n].id)).collect()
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

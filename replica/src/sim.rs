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
mod disk;
mod faults;
mod layouts;
mod network;
mod nodes;
mod oracle;
mod rng;
mod scene;
mod upgrade;

pub use checks::Session;
pub use faults::Fault;
pub use oracle::Oracle;
pub use rng::Dice;
pub use scene::Scene;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;

use uuid::Uuid;

use crate::sim::checks::Majorities;
use crate::sim::copies::{Lines, Twins};
use crate::sim::disk::Disk;
use crate::sim::faults::ActiveFaults;
use crate::sim::network::{Network, Packet};
use crate::sim::scene::Stage;
use crate::{
    Actor, Answer, BatchSeq, Callers, Capabilities, Cluster, ClusterId, Contents, Context, Core, DEFAULT_REPLICAS,
    Decisions, Dot, Event, HEARTBEAT_MS, Incarnation, JobResult, Locality, Member, Members, MemoryStore, NoProcedures,
    NodeId, PartitionId, PartitionSet, Procedures, Request, RequestId, TICK_MS,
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
    fn moves(&self) -> bool {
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
    /// A hash of everything that happened, in order.
    pub trace: u64,
}

/// The partition everything happens in: with four nodes, one that the joining node comes to own.
const PARTITION: u16 = 3;
/// More events than any run writes. A clock grows by this much at once only when gaps are filled.
const MANY_EVENTS: u64 = 1 << 20;
/// The time for an event to become stable, including two rounds of comparison.
const CONVERGENCE_MS: u64 = 5_000;
/// The wall clock time at the start of a run, on a machine without clock skew.
pub const START_WALL_MS: u64 = 1_700_000_000_000;

#[derive(Debug)]
enum What {
    Arrive {
        from: usize,
        to: usize,
        packet: Packet,
    },
    Tick {
        node: usize,
        life: u32,
    },
    Beat {
        node: usize,
        life: u32,
    },
    Sync {
        node: usize,
        life: u32,
        upto: BatchSeq,
    },
    /// A job's thread is done.
    Finish {
        node: usize,
        life: u32,
        result: JobResult,
    },
    Ask {
        node: usize,
        id: RequestId,
    },
    /// A slow node is done with one thing.
    Wake {
        node: usize,
    },
    Restart {
        node: usize,
    },
    /// A joining node looks for a member of the cluster.
    Find {
        node: usize,
        life: u32,
    },
    Client,
    Fault,
    Relief {
        node: usize,
    },
    Scene {
        step: usize,
    },
    Heal,
    Join,
    Layout,
    Rot,
    Copy,
    TurnOff,
    Upgrade,
    Decide,
}

impl What {
    /// The node that handles this event, if any.
    fn node(&self) -> Option<usize> {
        match self {
            What::Arrive { to: node, .. }
            | What::Tick { node, .. }
            | What::Beat { node, .. }
            | What::Sync { node, .. }
            | What::Finish { node, .. }
            | What::Ask { node, .. } => Some(*node),
            _ => None,
        }
    }
}

struct Node {
    id: NodeId,
    life: u32,
    incarnation: Incarnation,
    /// Its first incarnation at its address.
    joined_in: Incarnation,
    running: Option<(Core, Cluster)>,
    kept: Members,
    disk: Disk,
    backup: Option<MemoryStore>,
    /// Whether it was ever restored from an old disk, copied, or started as a copy.
    restored: bool,
    /// Whether it is shut down permanently.
    is_off: bool,
    /// Its connected peers.
    callers: Callers,
    can: Capabilities,
    decisions: Decisions,
    wall_offset_ms: i64,
    troubles: ActiveFaults,
    /// Events that arrived while it was busy.
    waiting: VecDeque<What>,
    /// Its clients' removals of everything that are not answered yet.
    clears: BTreeSet<RequestId>,
    /// The time until which a forwarded clear may be pending here.
    passed_clear_until_ms: u64,
    /// The dots that other nodes returned for its reads.
    told: Context,
    busy_until_ms: u64,
}

/// The workload of a simulation run.
pub trait Clients {
    /// Returns the next request, which will have this id. It must use `partition`, whatever its key.
    fn next(&mut self, id: RequestId, dice: &mut Dice, partition: PartitionId) -> Request;

    /// Handles the answer to a request. A request whose coordinator is lost is never answered.
    fn answered(&mut self, id: RequestId, dice: &mut Dice, request: &Request, answer: &Answer);

    /// Checks the owners' final contents, and describes any violation. The oracle has already checked that no write was
    /// lost or resurrected.
    fn judge(&mut self, owners: &[Contents]) -> Option<String>;

    /// Returns the procedures that execute the workload's [`Write::Call`](crate::Write::Call)s.
    fn procedures(&self) -> Arc<dyn Procedures> {
        Arc::new(NoProcedures)
    }
}

struct World<'c> {
    dice: Dice,
    plan: Plan,
    now_ms: u64,
    queue: BTreeMap<(u64, u64), What>,
    queued: u64,
    nodes: Vec<Node>,
    network: Network,
    lines: Lines,
    twins: Option<Twins>,
    /// The machine on which each actor mints.
    minters: BTreeMap<Actor, usize>,
    /// The events known to the node that is about to clear the partition.
    knew: Context,
    /// When the last event was minted.
    minted_ms: u64,
    requests: BTreeMap<RequestId, Request>,
    next_request: u64,
    clients: &'c mut dyn Clients,
    procedures: Arc<dyn Procedures>,
    oracle: Oracle,
    majorities: Majorities,
    /// The layouts that have been in some node's view.
    layouts: BTreeSet<Dot>,
    stage: Stage,
    alarm: Option<String>,
    outcome: Outcome,
    trace: DefaultHasher,
}

/// Runs the simulation for one seed.
#[must_use]
pub fn run(seed: u64, plan: &Plan, clients: &mut dyn Clients) -> Outcome {
    let mut world = World::new(seed, plan.clone(), clients);
    world.live();
    let violation = world.alarm.take().or_else(|| world.verdict());
    Outcome { violation, trace: world.trace.finish(), ..world.outcome }
}

fn partition() -> PartitionId {
    PartitionId::of_slot(PARTITION * 16)
}

impl<'c> World<'c> {
    fn new(seed: u64, plan: Plan, clients: &'c mut dyn Clients) -> Self {
        let mut world = Self {
            dice: Dice::new(seed),
            now_ms: 0,
            queue: BTreeMap::new(),
            queued: 0,
            nodes: Vec::new(),
            network: Network::default(),
            lines: Lines::default(),
            twins: None,
            minters: BTreeMap::new(),
            knew: Context::new(),
            minted_ms: 0,
            requests: BTreeMap::new(),
            next_request: 0,
            procedures: clients.procedures(),
            clients,
            oracle: Oracle::default(),
            majorities: Majorities::default(),
            layouts: BTreeSet::new(),
            stage: Stage::default(),
            alarm: None,
            outcome: Outcome::default(),
            trace: DefaultHasher::new(),
            plan,
        };
        let members: BTreeMap<NodeId, Member> =
            (0..world.plan.nodes).map(|n| (id(n), member(n, PartitionSet::all()))).collect();
        let kept = Members { cluster: ClusterId(Some(id(0).0)), ..Members::new(world.plan.replicas, members) };
        for n in 0..world.plan.nodes {
            world.add(n, kept.clone());
        }
        world.at(300, What::Client);
        world.at(500, What::Fault);
        world.at(world.plan.troubled_ms, What::Heal);
        if world.plan.layouts {
            world.at(700, What::Layout);
        } else if world.plan.scene == Some(Scene::Bridge) && !world.plan.join {
            // A final commit replaces any sibling layouts that the scene leaves.
            world.at(world.plan.troubled_ms + 5_000, What::Layout);
        }
        if world.plan.scene.is_some() {
            world.at(900, What::Scene { step: 0 });
        }
        if world.plan.rot {
            world.at(world.plan.troubled_ms + world.plan.calm_ms * 2 / 5, What::Rot);
        }
        if world.plan.join {
            world.at(world.plan.troubled_ms / 3, What::Join);
        }
        if world.plan.upgrades {
            world.at(800, What::Upgrade);
            world.at(600, What::Decide);
        }
        if world.plan.copies {
            world.at(1_000, What::Copy);
        }
        world
    }

    fn add(&mut self, n: usize, kept: Members) {
        self.put_up(id(n), kept);
        self.start(n);
    }

    /// Puts up a machine for a node.
    fn put_up(&mut self, id: NodeId, kept: Members) {
        self.nodes.push(Node {
            id,
            life: 0,
            incarnation: Incarnation(0),
            joined_in: Incarnation(0),
            running: None,
            kept,
            disk: Disk::new(self.nodes.len() % 3 != 1),
            backup: None,
            restored: false,
            is_off: false,
            callers: Callers::new(id),
            can: if self.plan.upgrades { Capabilities::default() } else { Capabilities::OURS },
            decisions: Decisions::default(),
            wall_offset_ms: self.dice.between(0, 2_000) as i64 - 1_000,
            troubles: ActiveFaults::default(),
            waiting: VecDeque::new(),
            clears: BTreeSet::new(),
            passed_clear_until_ms: 0,
            told: Context::new(),
            busy_until_ms: 0,
        });
    }

    fn at(&mut self, time_ms: u64, what: What) {
        self.queued += 1;
        self.queue.insert((time_ms, self.queued), what);
    }

    fn live(&mut self) {
        let end = self.plan.troubled_ms + self.plan.calm_ms;
        while let Some(((time, _), what)) = self.queue.pop_first() {
            // A key that expires near the end causes an event, which also needs time to become stable.
            let rests = (self.minted_ms + CONVERGENCE_MS).min(end + self.plan.calm_ms);
            if time > end.max(rests) || self.alarm.is_some() {
                break;
            }
            self.now_ms = time;
            (time, std::mem::discriminant(&what)).hash(&mut self.trace);
            self.happen(what);
        }
    }

    /// What comes while a node is busy waits for its turn.
    fn happen(&mut self, what: What) {
        match what {
            What::Wake { node } => self.wake(node),
            what => match what.node() {
                Some(node) if self.is_busy(node) => self.nodes[node].waiting.push_back(what),
                Some(node) => {
                    self.happen_now(what);
                    self.take_time(node);
                }
                None => self.happen_now(what),
            },
        }
    }

    fn is_busy(&self, n: usize) -> bool {
        self.nodes[n].busy_until_ms > self.now_ms || !self.nodes[n].waiting.is_empty()
    }

    /// A slow node does nothing else for a while.
    fn take_time(&mut self, n: usize) {
        let step_ms = self.nodes[n].troubles.step_ms;
        if step_ms > 0 && self.nodes[n].running.is_some() {
            let until = self.now_ms + self.dice.between(step_ms / 2, step_ms * 2).max(1);
            self.nodes[n].busy_until_ms = until;
            self.count(Fault::SlowStep);
            self.at(until, What::Wake { node: n });
        }
    }

    fn wake(&mut self, n: usize) {
        while self.nodes[n].busy_until_ms <= self.now_ms
            && let Some(what) = self.nodes[n].waiting.pop_front()
        {
            self.happen_now(what);
            self.take_time(n);
        }
    }

    fn happen_now(&mut self, what: What) {
        match what {
            What::Arrive { from, to, packet } => self.arrive(from, to, packet),
            What::Tick { node, life } if self.nodes[node].life == life => {
                self.core(node, Event::Tick);
                self.at(self.now_ms + TICK_MS, What::Tick { node, life });
            }
            What::Beat { node, life } if self.nodes[node].life == life => {
                self.cluster(node, |cluster, now, out| cluster.tick(now, out));
                self.at(self.now_ms + HEARTBEAT_MS, What::Beat { node, life });
            }
            What::Sync { node, life, upto } if self.nodes[node].life == life => self.sync(node, upto),
            What::Finish { node, life, result } if self.nodes[node].life == life => self.finish(node, result),
            What::Tick { .. } | What::Beat { .. } | What::Sync { .. } | What::Finish { .. } | What::Wake { .. } => {}
            What::Ask { node, id } => {
                if let Some(request) = self.requests.get(&id).cloned() {
                    self.core(node, Event::Client(id, request));
                }
            }
            What::Restart { node } => self.start(node),
            What::Find { node, life } => self.find(node, life),
            What::Client => self.client(),
            What::Fault => self.fault(),
            What::Relief { node } => self.nodes[node].relieve(),
            What::Scene { step } => self.play(step),
            What::Heal => self.heal(),
            What::Layout => self.operate(),
            What::Rot => self.rot(),
            What::Copy => self.copy(),
            What::Upgrade => self.upgrade(),
            What::Decide => self.decide(),
            What::TurnOff => self.turn_off(),
            What::Join => {
                self.add(self.nodes.len(), unjoined_members());
            }
        }
    }

    fn client(&mut self) {
        if self.now_ms >= self.plan.troubled_ms {
            return;
        }
        let pause = self.dice.between(1, 80);
        self.at(self.now_ms + pause, What::Client);
        if self.stage.is_quiet {
            return;
        }
        self.next_request += 1;
        let id = RequestId(self.next_request);
        let mut request = self.clients.next(id, &mut self.dice, partition());
        if self.plan.zones > 1 && self.dice.percent(70) {
            request.quorum.locality = Locality::Zone;
        }
        self.majorities.asked(id, &request);
        self.requests.insert(id, request);
        let node = self.dice.below(self.nodes.len());
        self.at(self.now_ms, What::Ask { node, id });
    }

    fn answered(&mut self, id: RequestId, answer: Answer) {
        let Some(request) = self.requests.remove(&id) else { return };
        self.nodes.iter_mut().for_each(|node| _ = node.clears.remove(&id));
        self.clients.answered(id, &mut self.dice, &request, &answer);
        match answer {
            Answer::Written(written) => {
                self.outcome.acknowledged += written.own.context.len();
                self.check_receipt(&written);
                self.oracle.acknowledged(&written.own.context);
                self.majorities.wrote(id, &written.own.context);
            }
            Answer::Found(found) => {
                self.oracle.shown(&found.cells);
                if !self.plan.moves() {
                    self.oracle.check_concurrent(&found.cells);
                }
                let missed = self.majorities.read(id, &request, &found, &self.oracle, &mut self.outcome.compared);
                self.alarm = self.alarm.take().or(missed);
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

//! How the runs of a node that are over come to be counted as seen: who fences them, speaks, seals and fills.
//!
//! Two replicas of a partition and a node that stands in. The first replica has written in its first run, and starts
//! again at some time; what it wrote is under way to the others for as long as it likes. The rules are those of
//! `replica/src/partition/compaction/incarnations.rs` and `stability.rs`. Invariant: a replica that has sealed a run has every event of it
//! that any node has, and is sent no more. From every state, both replicas can reach one in which they have
//! filled the run, with equal contents.
//!
//! Left out: what is written in later runs, disks but for their loss, streams (one is told all there is at an instant),
//! and the time that has to pass first: nobody lives on in the first run. A disk is lost only if others have what is on
//! it.

use stateright::{Model, Property};

use crate::{assert_fails, assert_holds};

const NODES: usize = 3;
/// The two replicas; the third node stands in.
const REPLICAS: usize = 2;

/// A set of events: a bit each.
type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// Who speaks for a run takes nothing from it directly any more.
    FenceBeforeReport,
    /// Every node has to speak, and not the replicas only.
    AllNodesReport,
    /// What was said to be there is at both replicas.
    ReportedIsStable,
    /// Words are void when a node has started again since: it may have lost what it had.
    RestartClearsReports,
}

#[derive(Clone, Debug)]
struct Incarnations {
    events: u8,
    /// How often a disk may be lost.
    losses: u8,
    without: &'static [Guard],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    events: Set,
    is_fenced: bool,
    has_sealed: bool,
    has_filled: bool,
    /// What others have said to have of the run, since they fenced it.
    reports: [Option<Set>; NODES],
    /// What others have told of all they have, and whether they had sealed.
    peer_clocks: [Option<(Set, bool)>; NODES],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    nodes: [Node; NODES],
    minted: u8,
    has_restarted: bool,
    losses: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Mint,
    /// A delta of the first run arrives, however late.
    Deliver {
        event: u8,
        to: usize,
    },
    Restart,
    /// The news that the first run is over.
    Fence {
        node: usize,
    },
    Report {
        from: usize,
        to: usize,
    },
    /// A clock; and all that the other lacks by it.
    Sync {
        from: usize,
        to: usize,
    },
    Seal {
        node: usize,
    },
    Fill {
        node: usize,
    },
    /// The one that stands in drops what both replicas have.
    DropCopy,
    LoseDisk {
        node: usize,
    },
}

impl Incarnations {
    fn has(&self, guard: Guard) -> bool {
        !self.without.contains(&guard)
    }

    fn may_seal(&self, node: &Node, me: usize) -> bool {
        let other = 1 - me;
        let Some((at_the_other, _)) = node.peer_clocks[other] else { return false };
        let is_everywhere = |set: Set| set & !(node.events & at_the_other) == 0 || !self.has(Guard::ReportedIsStable);
        let reporters = if self.has(Guard::AllNodesReport) { NODES } else { REPLICAS };
        let has_reported = |from: usize| from == me || node.reports[from].is_some_and(is_everywhere);
        node.is_fenced && (0..reporters).all(has_reported) && is_everywhere(node.events) && is_everywhere(at_the_other)
    }

    fn act(&self, world: &mut World, action: Action) -> Option<()> {
        match action {
            Action::Mint => {
                (!world.has_restarted && world.minted < self.events).then_some(())?;
                world.nodes[0].events |= 1 << world.minted;
                world.minted += 1;
            }
            Action::Deliver { event, to } => {
                (event < world.minted && !world.nodes[to].is_fenced).then_some(())?;
                world.nodes[to].events |= 1 << event;
            }
            Action::Restart => {
                (!world.has_restarted).then_some(())?;
                (world.has_restarted, world.nodes[0].is_fenced) = (true, true);
            }
            Action::Fence { node } => {
                world.has_restarted.then_some(())?;
                world.nodes[node].is_fenced = true;
            }
            Action::Report { from, to } => {
                let may_report = world.nodes[from].is_fenced || !self.has(Guard::FenceBeforeReport);
                (may_report && world.has_restarted).then_some(())?;
                world.nodes[to].reports[from] = Some(world.nodes[from].events);
            }
            Action::Sync { from, to } => {
                let sender = world.nodes[from];
                let receiver = &mut world.nodes[to];
                receiver.peer_clocks[from] = Some((sender.events, sender.has_sealed));
                // Who has sealed lacks nothing by its own clock; who has not is handed all there is, with what is said
                // of it.
                if to < REPLICAS && !receiver.has_sealed {
                    receiver.events |= sender.events;
                    (receiver.has_sealed, receiver.has_filled) = (sender.has_filled, sender.has_filled);
                }
            }
            Action::Seal { node } => {
                (!world.nodes[node].has_sealed && self.may_seal(&world.nodes[node], node)).then_some(())?;
                world.nodes[node].has_sealed = true;
            }
            Action::Fill { node } => {
                let is_sealed_there = world.nodes[node].peer_clocks[1 - node].is_some_and(|(_, has_sealed)| has_sealed);
                (world.nodes[node].has_sealed && is_sealed_there).then_some(())?;
                world.nodes[node].has_filled = true;
            }
            Action::DropCopy => {
                let stand_in = world.nodes[2];
                let has_it =
                    |replica: usize| stand_in.peer_clocks[replica].is_some_and(|(has, _)| stand_in.events & !has == 0);
                (0..REPLICAS).all(has_it).then_some(())?;
                world.nodes[2].events = 0;
            }
            Action::LoseDisk { node } => {
                let others =
                    (0..NODES).filter(|other| *other != node).fold(0, |all, other| all | world.nodes[other].events);
                (world.has_restarted && world.losses < self.losses && world.nodes[node].events & !others == 0)
                    .then_some(())?;
                world.losses += 1;
                world.nodes[node] = Node { is_fenced: true, ..Node::default() };
                for other in &mut world.nodes {
                    // Everybody hears of the new run before it hears anything else from there.
                    other.peer_clocks[node] = None;
                    if self.has(Guard::RestartClearsReports) {
                        other.reports = [None; NODES];
                    }
                }
            }
        }
        Some(())
    }

    fn actions_of(&self, all: &mut Vec<Action>) {
        all.extend([Action::Mint, Action::Restart, Action::DropCopy]);
        for node in 0..NODES {
            all.extend([Action::Fence { node }, Action::LoseDisk { node }]);
            all.extend((0..self.events).map(|event| Action::Deliver { event, to: node }));
            for to in (0..NODES).filter(|to| *to != node) {
                all.extend([Action::Report { from: node, to }, Action::Sync { from: node, to }]);
            }
        }
        all.extend((0..REPLICAS).flat_map(|node| [Action::Seal { node }, Action::Fill { node }]));
    }

    /// Where this ends if nothing is lost any more.
    fn settled(&self, world: &World) -> World {
        let (mut world, mut all) = (*world, Vec::new());
        self.actions_of(&mut all);
        all.retain(|action| !matches!(action, Action::Mint | Action::Deliver { .. } | Action::LoseDisk { .. }));
        for _ in 0..8 {
            for action in &all {
                self.act(&mut world, *action);
            }
        }
        world
    }
}

const SEAL_IS_COMPLETE: &str = "a replica that has sealed a run has every event of it";
const CONVERGES: &str = "from here both replicas can come to fill, with the same";

impl Model for Incarnations {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, _: &World, actions: &mut Vec<Action>) {
        self.actions_of(actions);
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = *before;
        self.act(&mut world, action)?;
        (world != *before).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SEAL_IS_COMPLETE, |_, world: &World| {
                let all = world.nodes.iter().fold(0, |all, node| all | node.events);
                world.nodes[..REPLICAS].iter().all(|node| !node.has_sealed || all & !node.events == 0)
            }),
            Property::always(CONVERGES, |model: &Incarnations, world| {
                let [one, other, _] = model.settled(world).nodes;
                one.has_filled && other.has_filled && one.events == other.events
            }),
            Property::sometimes("a run with events is over for all", |_, world: &World| {
                world.nodes[..REPLICAS].iter().all(|node| node.has_filled && node.events > 0)
            }),
        ]
    }
}

const ONE_EVENT: Incarnations = Incarnations { events: 1, losses: 1, without: &[] };

#[test]
fn sealing_a_retired_incarnation_misses_none_of_its_events() {
    assert!(assert_holds(ONE_EVENT) > 10_000);
}

/// The words of before a disk was lost would do no harm if nobody had taken anything since, and the other way round.
#[test]
fn sealing_misses_events_if_nodes_report_before_fencing() {
    let without = &[Guard::FenceBeforeReport, Guard::RestartClearsReports];
    assert_fails(Incarnations { without, ..ONE_EVENT }, SEAL_IS_COMPLETE);
}

#[test]
fn sealing_misses_events_if_stand_ins_need_not_report() {
    assert_fails(Incarnations { without: &[Guard::AllNodesReport], ..ONE_EVENT }, SEAL_IS_COMPLETE);
}

#[test]
fn sealing_misses_events_if_reported_events_need_not_be_at_all_replicas() {
    assert_fails(Incarnations { without: &[Guard::ReportedIsStable], ..ONE_EVENT }, SEAL_IS_COMPLETE);
}

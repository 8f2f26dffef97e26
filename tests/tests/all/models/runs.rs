//! How the runs of a node that are over come to be counted as seen: who fences them, speaks, seals and fills.
//!
//! Two replicas of a partition and a node that stands in. The first replica has written in its first run, and starts
//! again at some time; what it wrote is under way to the others for as long as it likes. The rules are those of
//! `replica/src/partition/retire.rs` and `stability.rs`. Invariant: a replica that has sealed a run has every event of it
//! that any node has, and is sent no more. From every state, both replicas can reach one in which they have
//! filled the run, with equal contents.
//!
//! Left out: what is written in later runs, disks but for their loss, streams (one is told all there is at an instant),
//! and the time that has to pass first: nobody lives on in the first run. A disk is lost only if others have what is on
//! it.

use stateright::{Model, Property};

use crate::models::{assert_fails, assert_holds};

const NODES: usize = 3;
/// The two replicas; the third node stands in.
const REPLICAS: usize = 2;

/// A set of events: a bit each.
type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// Who speaks for a run takes nothing from it directly any more.
    FencedBySpeakers,
    /// Every node has to speak, and not the replicas only.
    EverybodySpeaks,
    /// What was said to be there is at both replicas.
    AllIsAtAllReplicas,
    /// Words are void when a node has started again since: it may have lost what it had.
    WordsOfThisPicture,
}

#[derive(Clone, Debug)]
struct Runs {
    events: u8,
    /// How often a disk may be lost.
    losses: u8,
    without: &'static [Guard],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    has: Set,
    is_fenced: bool,
    has_sealed: bool,
    has_filled: bool,
    /// What others have said to have of the run, since they fenced it.
    words: [Option<Set>; NODES],
    /// What others have told of all they have, and whether they had sealed.
    told: [Option<(Set, bool)>; NODES],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    nodes: [Node; NODES],
    minted: u8,
    is_over: bool,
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
    StartAgain,
    /// The news that the first run is over.
    Fence {
        node: usize,
    },
    Speak {
        from: usize,
        to: usize,
    },
    /// A clock; and all that the other lacks by it.
    Tell {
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
    LetGo,
    LoseDisk {
        node: usize,
    },
}

impl Runs {
    fn has(&self, guard: Guard) -> bool {
        !self.without.contains(&guard)
    }

    fn may_seal(&self, node: &Node, me: usize) -> bool {
        let other = 1 - me;
        let Some((at_the_other, _)) = node.told[other] else { return false };
        let is_everywhere = |set: Set| set & !(node.has & at_the_other) == 0 || !self.has(Guard::AllIsAtAllReplicas);
        let speakers = if self.has(Guard::EverybodySpeaks) { NODES } else { REPLICAS };
        let has_spoken = |from: usize| from == me || node.words[from].is_some_and(is_everywhere);
        node.is_fenced && (0..speakers).all(has_spoken) && is_everywhere(node.has) && is_everywhere(at_the_other)
    }

    fn act(&self, world: &mut World, action: Action) -> Option<()> {
        match action {
            Action::Mint => {
                (!world.is_over && world.minted < self.events).then_some(())?;
                world.nodes[0].has |= 1 << world.minted;
                world.minted += 1;
            }
            Action::Deliver { event, to } => {
                (event < world.minted && !world.nodes[to].is_fenced).then_some(())?;
                world.nodes[to].has |= 1 << event;
            }
            Action::StartAgain => {
                (!world.is_over).then_some(())?;
                (world.is_over, world.nodes[0].is_fenced) = (true, true);
            }
            Action::Fence { node } => {
                world.is_over.then_some(())?;
                world.nodes[node].is_fenced = true;
            }
            Action::Speak { from, to } => {
                let may_speak = world.nodes[from].is_fenced || !self.has(Guard::FencedBySpeakers);
                (may_speak && world.is_over).then_some(())?;
                world.nodes[to].words[from] = Some(world.nodes[from].has);
            }
            Action::Tell { from, to } => {
                let teller = world.nodes[from];
                let listener = &mut world.nodes[to];
                listener.told[from] = Some((teller.has, teller.has_sealed));
                // Who has sealed lacks nothing by its own clock; who has not is handed all there is, with what is said
                // of it.
                if to < REPLICAS && !listener.has_sealed {
                    listener.has |= teller.has;
                    (listener.has_sealed, listener.has_filled) = (teller.has_filled, teller.has_filled);
                }
            }
            Action::Seal { node } => {
                (!world.nodes[node].has_sealed && self.may_seal(&world.nodes[node], node)).then_some(())?;
                world.nodes[node].has_sealed = true;
            }
            Action::Fill { node } => {
                let is_sealed_there = world.nodes[node].told[1 - node].is_some_and(|(_, has_sealed)| has_sealed);
                (world.nodes[node].has_sealed && is_sealed_there).then_some(())?;
                world.nodes[node].has_filled = true;
            }
            Action::LetGo => {
                let stand_in = world.nodes[2];
                let has_it = |replica: usize| stand_in.told[replica].is_some_and(|(has, _)| stand_in.has & !has == 0);
                (0..REPLICAS).all(has_it).then_some(())?;
                world.nodes[2].has = 0;
            }
            Action::LoseDisk { node } => {
                let others =
                    (0..NODES).filter(|other| *other != node).fold(0, |all, other| all | world.nodes[other].has);
                (world.is_over && world.losses < self.losses && world.nodes[node].has & !others == 0).then_some(())?;
                world.losses += 1;
                world.nodes[node] = Node { is_fenced: true, ..Node::default() };
                for other in &mut world.nodes {
                    // Everybody hears of the new run before it hears anything else from there.
                    other.told[node] = None;
                    if self.has(Guard::WordsOfThisPicture) {
                        other.words = [None; NODES];
                    }
                }
            }
        }
        Some(())
    }

    fn actions_of(&self, all: &mut Vec<Action>) {
        all.extend([Action::Mint, Action::StartAgain, Action::LetGo]);
        for node in 0..NODES {
            all.extend([Action::Fence { node }, Action::LoseDisk { node }]);
            all.extend((0..self.events).map(|event| Action::Deliver { event, to: node }));
            for to in (0..NODES).filter(|to| *to != node) {
                all.extend([Action::Speak { from: node, to }, Action::Tell { from: node, to }]);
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

const LACKS_NOTHING: &str = "a replica that has sealed a run has every event of it";
const AN_END: &str = "from here both replicas can come to fill, with the same";

impl Model for Runs {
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
            Property::always(LACKS_NOTHING, |_, world: &World| {
                let all = world.nodes.iter().fold(0, |all, node| all | node.has);
                world.nodes[..REPLICAS].iter().all(|node| !node.has_sealed || all & !node.has == 0)
            }),
            Property::always(AN_END, |runs: &Runs, world| {
                let [one, other, _] = runs.settled(world).nodes;
                one.has_filled && other.has_filled && one.has == other.has
            }),
            Property::sometimes("a run with events is over for all", |_, world: &World| {
                world.nodes[..REPLICAS].iter().all(|node| node.has_filled && node.has > 0)
            }),
        ]
    }
}

const ONE_EVENT: Runs = Runs { events: 1, losses: 1, without: &[] };

#[test]
#[ignore = "long: explores every order of events"]
fn sealing_a_retired_incarnation_misses_none_of_its_events() {
    assert!(assert_holds(ONE_EVENT) > 10_000);
}

/// The words of before a disk was lost would do no harm if nobody had taken anything since, and the other way round.
#[test]
#[ignore = "long: explores every order of events"]
fn sealing_misses_events_if_nodes_report_before_fencing() {
    let without = &[Guard::FencedBySpeakers, Guard::WordsOfThisPicture];
    assert_fails(Runs { without, ..ONE_EVENT }, LACKS_NOTHING);
}

#[test]
#[ignore = "long: explores every order of events"]
fn sealing_misses_events_if_stand_ins_need_not_report() {
    assert_fails(Runs { without: &[Guard::EverybodySpeaks], ..ONE_EVENT }, LACKS_NOTHING);
}

#[test]
#[ignore = "long: explores every order of events"]
fn sealing_misses_events_if_reported_events_need_not_be_at_all_replicas() {
    assert_fails(Runs { without: &[Guard::AllIsAtAllReplicas], ..ONE_EVENT }, LACKS_NOTHING);
}

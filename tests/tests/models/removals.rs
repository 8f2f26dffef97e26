//! Removals, of one cell and of everything in the partition: told by deltas, by clocks and by readers, in any order.
//!
//! Three replicas of a partition with a few cells. What is written replaces what its author sees in the cell; a removal
//! of everything, what its author has seen anywhere. Replicas hear of it by the event itself, by asking another for all
//! they lack, and when a reader has one cell of theirs joined with another's, ahead of the clock. The rules are those of
//! `replica/src/partition/causal_order/merge.rs` and `sync.rs`. Invariant: no two values are live at one place of which one
//! had seen the other. And from everywhere there is a way to where all replicas have exactly what no event had seen
//! that they know.
//!
//! Left out: keys (a cell is one), disks and their loss, streams (a removal of everything is told with all there is, at
//! an instant), those that stand in, and counters. (A stream tells what was removed before it tells what is live: that is
//! why a reader remembers nothing as removed that it has joined as live. Only the simulator notices.)

use stateright::{Model, Property};

use crate::{assert_fails, assert_holds};

const NODES: usize = 3;
const CELLS: usize = 2;
const EVENTS: usize = 3;

/// A set of events: a bit each.
type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// Who joins a cell ahead of the clock remembers what was removed there.
    ReadRepairKeepsResidual,
    /// What an event had seen beyond the clock is remembered.
    DeltaKeepsResidual,
    /// With a removal of everything come all cells, not only those that other events had touched.
    ClearSyncsAllCells,
}

#[derive(Clone, Debug)]
struct Removals {
    without: &'static [Guard],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Event {
    /// Everywhere, if nowhere in particular.
    cell: Option<u8>,
    is_value: bool,
    seen: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    clock: Set,
    live: [Set; CELLS],
    /// Seen beyond the clock, in each cell and everywhere.
    residual: [Set; CELLS],
    clear_residual: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    events: [Event; EVENTS],
    minted: usize,
    nodes: [Node; NODES],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Write {
        node: usize,
        cell: u8,
        is_value: bool,
    },
    Clear {
        node: usize,
    },
    /// An event arrives, however late.
    Deliver {
        event: usize,
        to: usize,
    },
    /// All that one lacks and the other has.
    Sync {
        from: usize,
        to: usize,
    },
    /// A reader at `to` has a cell joined with that of `from`.
    Read {
        cell: usize,
        from: usize,
        to: usize,
    },
}

impl Node {
    /// What is known to have been in a cell.
    fn context(&self, cell: usize) -> Set {
        self.clock | self.clear_residual | self.residual[cell]
    }

    fn join(&mut self, cell: usize, other: &Node) {
        let (ours, theirs) = (self.live[cell], other.live[cell]);
        self.live[cell] = ours & theirs | ours & !other.context(cell) | theirs & !self.context(cell);
    }

    /// What the clock counts need not be remembered beside it.
    fn strip(&mut self) {
        self.clear_residual &= !self.clock;
        self.residual.iter_mut().for_each(|residual| *residual &= !self.clock);
    }
}

impl Removals {
    fn has(&self, guard: Guard) -> bool {
        !self.without.contains(&guard)
    }

    fn incorporate(&self, node: &mut Node, number: usize, event: Event) {
        let (bit, beyond) =
            (1 << number, if self.has(Guard::DeltaKeepsResidual) { event.seen & !node.clock } else { 0 });
        match event.cell.map(usize::from) {
            Some(cell) => {
                let is_new = node.context(cell) & bit == 0;
                node.live[cell] = node.live[cell] & !event.seen | if is_new && event.is_value { bit } else { 0 };
                node.residual[cell] |= beyond;
            }
            None => {
                node.live.iter_mut().for_each(|live| *live &= !event.seen);
                node.clear_residual |= beyond;
            }
        }
        node.clock |= bit;
    }

    fn sync(&self, world: &mut World, from: usize, to: usize) {
        let (sender, receiver) = (world.nodes[from], &mut world.nodes[to]);
        let missing = sender.clock & !receiver.clock;
        let is_missing = |number: &usize| missing >> number & 1 == 1;
        let to_apply: Vec<Event> = (0..EVENTS).filter(is_missing).map(|number| world.events[number]).collect();
        let is_whole = self.has(Guard::ClearSyncsAllCells) && to_apply.iter().any(|event| event.cell.is_none());
        for cell in 0..CELLS {
            if is_whole || to_apply.iter().any(|event| event.cell == Some(cell as u8)) {
                receiver.join(cell, &sender);
                receiver.residual[cell] |= sender.residual[cell] | sender.clear_residual;
            }
        }
        if is_whole {
            receiver.clear_residual |= sender.clear_residual;
        }
        receiver.clock |= missing;
    }

    fn act(&self, world: &mut World, action: Action) -> Option<()> {
        match action {
            Action::Write { node, cell, is_value } => {
                let live = world.nodes[node].live[usize::from(cell)];
                let event = Event { cell: Some(cell), is_value, seen: live };
                (is_value || live != 0).then_some(())?;
                self.mint(world, node, event)?;
            }
            Action::Clear { node } => {
                let Node { clock, live, clear_residual: residual_of_all, .. } = world.nodes[node];
                (live != [0; CELLS]).then_some(())?;
                let seen = live.iter().fold(clock | residual_of_all, |seen, live| seen | live);
                self.mint(world, node, Event { cell: None, is_value: false, seen })?;
            }
            Action::Deliver { event, to } => {
                (event < world.minted && world.nodes[to].clock >> event & 1 == 0).then_some(())?;
                self.incorporate(&mut world.nodes[to], event, world.events[event]);
            }
            Action::Sync { from, to } => self.sync(world, from, to),
            Action::Read { cell, from, to } => {
                let (sender, reader) = (world.nodes[from], &mut world.nodes[to]);
                reader.join(cell, &sender);
                if self.has(Guard::ReadRepairKeepsResidual) {
                    reader.residual[cell] |= sender.context(cell) & !sender.live[cell];
                }
            }
        }
        world.nodes.iter_mut().for_each(Node::strip);
        Some(())
    }

    fn mint(&self, world: &mut World, node: usize, event: Event) -> Option<()> {
        let number = world.minted;
        // Replicas are alike: who has written nothing yet may have any name.
        (node <= number).then_some(())?;
        *world.events.get_mut(number)? = event;
        world.minted += 1;
        self.incorporate(&mut world.nodes[node], number, event);
        Some(())
    }

    /// Where this ends if everybody tells everybody.
    fn settled(&self, world: &World) -> World {
        let mut world = *world;
        for (from, to) in (0..2 * NODES).flat_map(|_| (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))))
        {
            self.act(&mut world, Action::Sync { from, to });
        }
        world
    }
}

impl World {
    /// The values of a cell that no event had seen.
    fn must_be_live(&self, cell: usize) -> Set {
        let events = &self.events[..self.minted];
        let reaches = |event: &&Event| event.cell.is_none_or(|at| usize::from(at) == cell);
        let seen = events.iter().filter(reaches).fold(0, |seen, event| seen | event.seen);
        let is_there = |(_, event): &(usize, &Event)| event.is_value && event.cell == Some(cell as u8);
        events.iter().enumerate().filter(is_there).fold(0, |all, (number, _)| all | 1 << number) & !seen
    }
}

const NO_FALSE_SIBLING: &str = "no value is live beside one that had seen it";
const CONVERGES: &str = "from here all replicas come to have what no event had seen";

impl Model for Removals {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, _: &World, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            actions.push(Action::Clear { node });
            actions.extend((0..CELLS as u8).map(|cell| Action::Write { node, cell, is_value: true }));
            // One cell of which things are removed alone will do.
            actions.push(Action::Write { node, cell: 0, is_value: false });
            actions.extend((0..EVENTS).map(|event| Action::Deliver { event, to: node }));
            for to in (0..NODES).filter(|to| *to != node) {
                actions.push(Action::Sync { from: node, to });
                actions.extend((0..CELLS).map(|cell| Action::Read { cell, from: node, to }));
            }
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = *before;
        self.act(&mut world, action)?;
        (world != *before).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_FALSE_SIBLING, |_, world: &World| {
                let has_false_sibling = |live: Set| {
                    let later = (0..EVENTS).filter(|number| live >> number & 1 == 1);
                    later.fold(0, |seen, number| seen | world.events[number].seen) & live != 0
                };
                !world.nodes.iter().flat_map(|node| node.live).any(has_false_sibling)
            }),
            Property::always(CONVERGES, |removals: &Removals, world| {
                let settled = removals.settled(world);
                let is_right = |node: &Node| (0..CELLS).all(|cell| node.live[cell] == settled.must_be_live(cell));
                settled.nodes.iter().all(|node| is_right(node) && node.clock == settled.nodes[0].clock)
            }),
            Property::sometimes("everything is removed but what was written beside", |_, world: &World| {
                let is_clear = |event: &Event| event.cell.is_none() && event.seen != 0;
                world.events.iter().any(is_clear)
                    && world.nodes.iter().all(|node| node.live.iter().any(|live| *live != 0))
            }),
        ]
    }
}

#[test]
fn removals_converge_and_remove_only_the_values_they_saw() {
    assert!(assert_holds(Removals { without: &[] }) > 10_000);
}

/// What the simulator found: a reader has the new value only, and then the old one from who is behind.
#[test]
fn read_repair_without_a_residual_leaves_a_replaced_value_as_a_sibling() {
    assert_fails(Removals { without: &[Guard::ReadRepairKeepsResidual] }, NO_FALSE_SIBLING);
}

#[test]
fn delta_without_a_residual_lets_replaced_values_return() {
    assert_fails(Removals { without: &[Guard::DeltaKeepsResidual] }, CONVERGES);
}

#[test]
fn clear_diverges_unless_anti_entropy_syncs_all_cells() {
    assert_fails(Removals { without: &[Guard::ClearSyncsAllCells] }, CONVERGES);
}

//! A change feed whose cursor is a partition clock, and a consumer that mirrors one key by reading it after each report.
//!
//! Every write or deletion of the key replaces the key's entry in the feed, so the entries are the events that no other has
//! seen. Replicas apply events in causal order. Invariant: once all replicas agree and the feed has nothing to report, the
//! mirror equals the key.
//!
//! Left out: several keys and partitions, paging, the start of a feed, and changes of the owners.

use stateright::{Model, Property};

use super::{assert_fails, assert_holds};

const NODES: usize = 3;
const EVENTS: usize = 3;

/// A set of events, by their numbers.
type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// A read of the feed first copies what it reports to a majority.
    FeedRepairsMajority,
    /// The consumer reads the key from a majority.
    ConsumerReadsMajority,
    /// That read copies what it shows to the majority.
    ConsumerRepairsMajority,
    /// A cursor that lacks a trimmed deletion gets a reset.
    Floor,
}

#[derive(Clone, Copy, Debug)]
struct ChangeFeed {
    without: Option<Guard>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    clock: Set,
    /// The deletions whose entries have been removed.
    floor: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    replicas: [Replica; NODES],
    /// The causal past of each event.
    pasts: [Set; EVENTS],
    minted: usize,
    deletions: Set,
    cursor: Set,
    /// Whether the consumer has yet to read the key after a report or a reset.
    is_reported: bool,
    mirror: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Write {
        node: usize,
        is_deletion: bool,
    },
    Sync {
        from: usize,
        to: usize,
    },
    /// A node loses the events that no other has.
    Crash {
        node: usize,
    },
    Trim {
        node: usize,
    },
    ReadFeed {
        node: usize,
        other: usize,
    },
    ReadKey {
        node: usize,
        other: usize,
    },
}

impl World {
    /// Returns the events of a clock that no other of them has seen.
    fn latest(&self, clock: Set) -> Set {
        clock & !(0..EVENTS).filter(|event| clock >> event & 1 == 1).fold(0, |seen, event| seen | self.pasts[event])
    }

    fn values(&self, clock: Set) -> Set {
        self.latest(clock) & !self.deletions
    }

    fn sync(&mut self, from: usize, to: usize) {
        self.replicas[to].clock |= self.replicas[from].clock;
        self.replicas[to].floor |= self.replicas[from].floor;
    }
}

impl ChangeFeed {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn reports(&self, world: &World, node: usize) -> bool {
        let Replica { clock, floor } = world.replicas[node];
        let entries = world.latest(clock) & !floor;
        (entries | if self.has(Guard::Floor) { floor } else { 0 }) & !world.cursor != 0
    }

    fn act(&self, world: &mut World, action: Action) -> Option<()> {
        match action {
            Action::Write { node, is_deletion } => {
                *world.pasts.get_mut(world.minted)? = world.replicas[node].clock;
                world.replicas[node].clock |= 1 << world.minted;
                world.deletions |= Set::from(is_deletion) << world.minted;
                world.minted += 1;
            }
            Action::Sync { from, to } => world.sync(from, to),
            Action::Crash { node } => {
                let others = (0..NODES).filter(|other| *other != node).map(|other| world.replicas[other]);
                let kept = others.fold(0, |all, other| all | other.clock);
                world.replicas[node].clock &= kept;
                world.replicas[node].floor &= kept;
            }
            Action::Trim { node } => {
                world.replicas[node].floor |= world.latest(world.replicas[node].clock) & world.deletions;
            }
            Action::ReadFeed { node, other } => {
                if self.has(Guard::FeedRepairsMajority) {
                    world.sync(node, other);
                }
                world.is_reported |= self.reports(world, node);
                world.cursor |= world.replicas[node].clock;
            }
            Action::ReadKey { node, other } => {
                std::mem::take(&mut world.is_reported).then_some(())?;
                if self.has(Guard::ConsumerReadsMajority) {
                    world.sync(other, node);
                }
                if self.has(Guard::ConsumerRepairsMajority) {
                    world.sync(node, other);
                }
                world.mirror = world.values(world.replicas[node].clock);
            }
        }
        Some(())
    }
}

const MIRRORS: &str = "once nothing is left to report, the mirror equals the key";

impl Model for ChangeFeed {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, _: &World, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            actions.extend([false, true].map(|is_deletion| Action::Write { node, is_deletion }));
            actions.extend([Action::Crash { node }, Action::Trim { node }]);
            for other in (0..NODES).filter(|other| *other != node) {
                actions.push(Action::Sync { from: node, to: other });
                actions.extend([Action::ReadFeed { node, other }, Action::ReadKey { node, other }]);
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
            Property::always(MIRRORS, |feed: &ChangeFeed, world: &World| {
                let is_settled = world.replicas.iter().all(|replica| *replica == world.replicas[0]);
                let is_idle = is_settled && !world.is_reported && !feed.reports(world, 0);
                !is_idle || world.mirror == world.values(world.replicas[0].clock)
            }),
            Property::sometimes("the mirror has siblings", |_, world: &World| world.mirror.count_ones() > 1),
        ]
    }
}

#[test]
fn consumer_of_the_feed_ends_with_the_value_of_the_key() {
    assert!(assert_holds(ChangeFeed { without: None }) > 1_000);
}

/// One replica reports a write that the consumer's read quorum lacks, and the cursor moves past it.
#[test]
fn feed_that_is_read_from_one_replica_leaves_a_gap() {
    assert_fails(ChangeFeed { without: Some(Guard::FeedRepairsMajority) }, MIRRORS);
}

#[test]
fn consumer_needs_monotonic_majority_reads() {
    for guard in [Guard::ConsumerReadsMajority, Guard::ConsumerRepairsMajority] {
        assert_fails(ChangeFeed { without: Some(guard) }, MIRRORS);
    }
}

#[test]
fn trimming_without_a_floor_hides_a_deletion() {
    assert_fails(ChangeFeed { without: Some(Guard::Floor) }, MIRRORS);
}

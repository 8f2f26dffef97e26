//! A write is forwarded to a coordinator that falls silent, and is retried at the next owner. Its client then overwrites or
//! deletes the key. The first attempt may run, and its delta may arrive, at any time.
//!
//! A copy is the set of its events, and copies exchange whole states, which keeps causal order. Invariant: a copy that has the
//! later write shows exactly that.
//!
//! Left out: other clients, and the timestamps that tell their entries from the first attempt's.

use stateright::{Model, Property};

use super::{assert_fails, assert_holds};

/// A set of events, with one bit for each.
type Events = u8;
const FIRST_ATTEMPT: Events = 1;
const RETRY: Events = 2;
const CANCELLATION: Events = 4;
const LATER_WRITE: Events = 8;
/// The event that removes the first attempt's entry.
const REMOVAL: Events = 16;

const SILENT: usize = 0;
const NEXT: usize = 1;
const OWNERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    /// A node that has the cancellation does not execute the first attempt.
    DropsCancelled,
    /// Every owner removes the first attempt's entry, and not only its author.
    AllOwnersRemove,
    /// The cancellation is in the retry's delta.
    OneDelta,
}

#[derive(Debug)]
struct Retries {
    without: Option<Guard>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    copies: [Events; OWNERS],
    /// Each write, with the events that it has replaced.
    writes: Vec<(Events, Events)>,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    FirstAttempt,
    Retry,
    Cancel,
    LaterWrite { at: usize },
    Send { from: usize, to: usize },
}

impl World {
    fn write(&mut self, at: usize, event: Events) {
        if self.writes.iter().all(|(written, _)| *written != event) {
            self.writes.push((event, self.copies[at]));
            self.copies[at] |= event;
        }
    }

    fn has(&self, at: usize, events: Events) -> bool {
        self.copies[at] & events == events
    }

    /// Returns the writes of a copy that nothing has replaced.
    fn live(&self, at: usize) -> Events {
        let mut live = self.copies[at] & (FIRST_ATTEMPT | RETRY | LATER_WRITE);
        for (_, replaced) in self.writes.iter().filter(|(event, _)| self.has(at, *event)) {
            live &= !replaced;
        }
        if self.has(at, REMOVAL) { live & !FIRST_ATTEMPT } else { live }
    }
}

const LATER_WRITE_STANDS: &str = "the later write stands alone";

impl Model for Retries {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, _: &World, actions: &mut Vec<Action>) {
        actions.extend([Action::FirstAttempt, Action::Retry, Action::Cancel]);
        for at in 0..OWNERS {
            actions.push(Action::LaterWrite { at });
            actions.extend((0..OWNERS).map(|to| Action::Send { from: at, to }));
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let keeps = |guard| self.without != Some(guard);
        let mut world = before.clone();
        match action {
            Action::FirstAttempt if keeps(Guard::DropsCancelled) && world.has(SILENT, CANCELLATION) => {}
            Action::FirstAttempt => world.write(SILENT, FIRST_ATTEMPT),
            Action::Retry => {
                world.write(NEXT, RETRY);
                if keeps(Guard::OneDelta) {
                    world.copies[NEXT] |= CANCELLATION;
                }
            }
            Action::Cancel if world.has(NEXT, RETRY) => world.copies[NEXT] |= CANCELLATION,
            // Its coordinator has claimed the partition, and so has the retry.
            Action::LaterWrite { at } if world.has(at, RETRY) => world.write(at, LATER_WRITE),
            Action::Send { from, to } => world.copies[to] |= world.copies[from],
            Action::Cancel | Action::LaterWrite { .. } => {}
        }
        for at in (0..OWNERS).filter(|at| *at == SILENT || keeps(Guard::AllOwnersRemove)) {
            if world.has(at, FIRST_ATTEMPT | CANCELLATION) {
                world.copies[at] |= REMOVAL;
            }
        }
        (world != *before).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(LATER_WRITE_STANDS, |_, world: &World| {
                (0..OWNERS).all(|at| !world.has(at, LATER_WRITE) || world.live(at) == LATER_WRITE)
            }),
            Property::always("the retried write is never missing", |_, world: &World| {
                (0..OWNERS).all(|at| !world.has(at, RETRY) || world.live(at) != 0)
            }),
            Property::sometimes("both attempts ran", |_, world: &World| world.has(NEXT, REMOVAL | LATER_WRITE)),
        ]
    }
}

#[test]
fn first_attempt_neither_replaces_nor_outlives_a_later_write() {
    assert!(assert_holds(Retries { without: None }) > 50);
}

#[test]
fn harmless_first_attempt_needs_each_guard() {
    for guard in [Guard::DropsCancelled, Guard::AllOwnersRemove, Guard::OneDelta] {
        assert_fails(Retries { without: Some(guard) }, LATER_WRITE_STANDS);
    }
}

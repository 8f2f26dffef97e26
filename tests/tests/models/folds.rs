//! Two owners increment and delete a counter, and fold the tally of a retired incarnation into their runs. That incarnation's last
//! increment may arrive late.
//!
//! A copy is the set of its events, and copies exchange whole states, which keeps causal order. Invariant: each copy counts exactly
//! the increments that none of its deletes has seen.
//!
//! Left out: stand-ins, the contexts of clients, and the pruning of settled resets.

use crdt::causal::Dot;
use crdt::{Mark, Seen, Tallies, Tally};
use stateright::{Model, Property};

use super::{assert_fails, assert_holds};

/// A set of events, by their indexes.
type Events = u16;
const OWNERS: [usize; 2] = [0, 1];
const RETIRED: usize = 2;
const LATE_INCREMENT: Events = 2;
const MAX_EVENTS: usize = 7;
/// The counter of the first event. The mark of a folded sum lies before it.
const FIRST_COUNTER: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guard {
    Closed,
    Settled,
    Youngest,
    /// A delete has marks for the runs of others. It never has one for its own.
    MarksOfOthers,
}

#[derive(Debug)]
struct Folds {
    without: Option<Guard>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Increment,
    Delete,
    Fold,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Event {
    kind: Kind,
    author: usize,
    seen: Events,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    events: Vec<Event>,
    copies: [Events; 2],
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Write(usize, Kind),
    Pull(usize),
    LateIncrementArrives(usize),
}

/// The entry of an event, and the entries that it replaces.
struct Entry {
    dot: Dot<usize>,
    tally: Option<Tally>,
    marks: Vec<Seen<usize>>,
    replaced: Events,
}

fn bit(counter: u64) -> Events {
    1 << (counter - FIRST_COUNTER)
}

fn live(entries: &[Entry], copy: Events) -> impl Iterator<Item = &Entry> + Clone {
    let known = entries.iter().filter(move |it| copy & bit(it.dot.counter) != 0);
    let replaced = known.clone().fold(0, |all, it| all | it.replaced);
    known.filter(move |it| replaced & bit(it.dot.counter) == 0)
}

fn counter(entries: &[Entry], copy: Events) -> Tallies<usize> {
    let live = live(entries, copy);
    Tallies::new(live.clone().filter_map(|it| Some((&it.dot, it.tally.as_ref()?))), live.flat_map(|it| &it.marks))
}

/// Returns an author's run as a reset would mark it, unless it is gone or has a mark already.
fn unmarked_run(entries: &[Entry], copy: Events, author: usize) -> Option<Seen<usize>> {
    let (dot, tally) =
        live(entries, copy).filter(|it| it.dot.actor == author).find_map(|it| Some((it.dot, it.tally?)))?;
    let run = Dot::new(author, tally.run);
    let has_mark = tally.reset.upto > 0 || live(entries, copy).flat_map(|it| &it.marks).any(|it| it.run == run);
    (!has_mark).then_some(Seen { run, mark: Mark { upto: dot.counter, total: tally.total } })
}

impl Folds {
    fn keeps(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn entries(&self, world: &World) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (&Event { kind, author, seen }, number) in world.events.iter().zip(FIRST_COUNTER..) {
            let mut entry = Entry { dot: Dot::new(author, number), tally: None, marks: Vec::new(), replaced: 0 };
            match kind {
                Kind::Increment => {
                    let next = counter(&entries, seen).increment(&entry.dot, i64::from(bit(number)).into());
                    let (tally, last) = next.expect("the numbers are small");
                    entry.tally = Some(tally);
                    entry.replaced = last.map_or(0, |dot| bit(dot.counter));
                }
                Kind::Delete => {
                    entry.marks = counter(&entries, seen).reset();
                    entry.marks.retain(|it| it.run.actor != author && self.keeps(Guard::MarksOfOthers));
                    entry.replaced = seen;
                }
                Kind::Fold => {
                    let [own, old] =
                        [author, RETIRED].map(|it| unmarked_run(&entries, seen, it).expect("it could fold"));
                    entry.marks.push(Seen { mark: Mark { upto: 1, total: (-old.mark.total.whole()).into() }, ..own });
                    entry.replaced = bit(old.mark.upto);
                }
            }
            entries.push(entry);
        }
        entries
    }

    fn can_fold(&self, world: &World, at: usize) -> bool {
        let (entries, copy) = (self.entries(world), world.copies[at]);
        let [Some(own), Some(old)] = [at, RETIRED].map(|it| unmarked_run(&entries, copy, it)) else { return false };
        // Both owners have it, and all that was written without it.
        let is_settled = |event: Events| {
            let stable = world.copies[0] & world.copies[1];
            let mut others = world.events.iter().enumerate().filter(|(_, it)| it.author != RETIRED);
            stable & event != 0 && others.all(|(index, it)| it.seen & event != 0 || stable & 1 << index != 0)
        };
        let has_younger = at == 0 && live(&entries, copy).any(|it| it.dot.actor == 1 && it.tally.is_some());
        (copy & LATE_INCREMENT != 0 || !self.keeps(Guard::Closed))
            && (is_settled(bit(own.run.counter)) && is_settled(bit(old.mark.upto)) || !self.keeps(Guard::Settled))
            && (!has_younger || !self.keeps(Guard::Youngest))
    }
}

impl World {
    /// Returns the increments of a copy that no delete has seen. The amount of each is its bit.
    fn expected(&self, copy: Events) -> Events {
        let mut counted = 0;
        for (index, event) in self.events.iter().enumerate().filter(|(index, _)| copy & 1 << index != 0) {
            match event.kind {
                Kind::Increment => counted |= 1 << index,
                Kind::Delete => counted &= !event.seen,
                Kind::Fold => {}
            }
        }
        counted
    }
}

const COUNTED_ONCE: &str = "each increment that no delete has seen counts once";

impl Model for Folds {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let events = [0, 1].map(|seen| Event { kind: Kind::Increment, author: RETIRED, seen });
        vec![World { events: events.into(), copies: [1, 1] }]
    }

    fn actions(&self, _: &World, actions: &mut Vec<Action>) {
        for at in OWNERS {
            actions.extend([Kind::Increment, Kind::Delete, Kind::Fold].map(|kind| Action::Write(at, kind)));
            actions.extend([Action::Pull(at), Action::LateIncrementArrives(at)]);
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Write(..) if world.events.len() == MAX_EVENTS => {}
            Action::Write(at, Kind::Fold) if !self.can_fold(before, at) => {}
            Action::Write(author, kind) => {
                world.events.push(Event { kind, author, seen: world.copies[author] });
                world.copies[author] |= 1 << before.events.len();
            }
            Action::Pull(at) => world.copies[at] |= world.copies[1 - at],
            Action::LateIncrementArrives(at) => world.copies[at] |= LATE_INCREMENT,
        }
        (world != *before).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(COUNTED_ONCE, |model: &Self, world: &World| {
                let entries = model.entries(world);
                world.copies.iter().all(|copy| {
                    let (counter, expected) = (counter(&entries, *copy), world.expected(*copy));
                    counter.value().whole() == i64::from(expected) && counter.is_empty() == (expected == 0)
                })
            }),
            Property::sometimes("a tally is folded", |_, world: &World| {
                world.events.iter().any(|it| it.kind == Kind::Fold)
            }),
        ]
    }
}

#[test]
fn folded_tallies_count_once_and_stay_deleted() {
    assert!(assert_holds(Folds { without: None }) > 10_000);
}

#[test]
fn exact_count_needs_each_guard() {
    for guard in [Guard::Closed, Guard::Settled, Guard::Youngest, Guard::MarksOfOthers] {
        assert_fails(Folds { without: Some(guard) }, COUNTED_ONCE);
    }
}

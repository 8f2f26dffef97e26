//! Bugs that `laws::check` finds without any option, and the assumption that excludes each.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use laws::spec::{self, CounterCommand, ListCommand, MapCommand, MapOfSetsCommand, SetCommand, TreeCommand};
use laws::{Assumption, Check, Delivery, Error, Failure, Replica, Spec};
use serde_json::json;

/// The bugs of a [`Map`].
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    /// A tie between replicas 0 and 4 goes to the write that came first.
    ShortWriter,
    /// An empty key is ignored.
    DropsEmptyKey,
    /// A state claims each writer's events up to the last that it has, so its receiver ignores the missing ones.
    HidesGaps,
    /// The time of a write is the number of known events, which in a gap can be less than the time of one of them.
    CountsEvents,
    /// The clock advances only in a read.
    ClockFollowsReads,
    /// A state lacks the events that have come since the last read.
    StateFollowsReads,
}

thread_local!(static BUG: Cell<Bug> = const { Cell::new(Bug::None) });

/// A writer, and the number of its write. The upper 16 bits of that count its crashes.
type Id = (u8, u32);

#[derive(Clone)]
struct Write {
    id: Id,
    time: usize,
    key: String,
    value: Option<u32>,
}

/// A last-writer-wins map that keeps every write.
#[derive(Clone, Default)]
struct Map {
    last_id: Id,
    known: BTreeSet<Id>,
    writes: Vec<Write>,
    /// The number of writes at the last read.
    read_writes: Cell<usize>,
}

impl Replica for Map {
    type Spec = spec::LwwMap;
    type Update = Write;

    fn new(id: u8) -> Self {
        Self { last_id: (id, 0), ..Self::default() }
    }

    fn edit(&mut self, command: &MapCommand) -> Write {
        let (key, value) = match command {
            MapCommand::Set(key, value) => (key.clone(), Some(*value)),
            MapCommand::Remove(key) => (key.clone(), None),
            _ => unreachable!(),
        };
        let after = |writes: &[Write]| writes.iter().map(|write| write.time + 1).max().unwrap_or(0);
        let time = match BUG.get() {
            Bug::CountsEvents => self.writes.len(),
            Bug::ClockFollowsReads => after(&self.writes[..self.read_writes.get()]),
            _ => after(&self.writes),
        };
        self.last_id.1 += 1;
        let write = Write { id: self.last_id, time, key, value };
        self.apply(&write);
        write
    }

    fn read(&self) -> BTreeMap<String, u32> {
        self.read_writes.set(self.writes.len());
        let writers = if BUG.get() == Bug::ShortWriter { 4 } else { u8::MAX };
        let rank = |write: &Write| (write.time, write.id.0 % writers, write.id.1 >> 16);
        let mut winners: BTreeMap<&str, &Write> = BTreeMap::new();
        for write in &self.writes {
            let winner = winners.entry(&write.key).or_insert(write);
            if rank(write) > rank(winner) {
                *winner = write;
            }
        }
        if BUG.get() == Bug::DropsEmptyKey {
            winners.remove("");
        }
        winners.into_iter().filter_map(|(key, write)| Some((key.to_owned(), write.value?))).collect()
    }
}

impl Map {
    fn apply(&mut self, write: &Write) {
        if self.known.insert(write.id) {
            self.writes.push(write.clone());
        }
    }

    fn state(&self) -> Self {
        let mut state = self.clone();
        if BUG.get() == Bug::HidesGaps {
            for (writer, last) in &self.known {
                state.known.extend((1..*last).map(|number| (*writer, number)));
            }
        }
        if BUG.get() == Bug::StateFollowsReads {
            state.writes.truncate(self.read_writes.get());
            state.known = state.writes.iter().map(|write| write.id).collect();
        }
        state
    }

    fn merge(&mut self, state: &Self) {
        for write in &state.writes {
            self.apply(write);
        }
        self.known.extend(&state.known);
    }

    fn check(bug: Bug) -> Check<Self> {
        BUG.set(bug);
        laws::check::<Self>().updates(Delivery::AnyOrder, Self::apply).sent_states(Self::state, Self::merge)
    }
}

#[track_caller]
fn failure_of<R: Replica>(check: Check<R>) -> Failure {
    let Err(Error::Failed(failure)) = check.try_run() else { panic!("the bug was not found") };
    *failure
}

/// Requires that each seed finds a bug, that its failure replays, and that the schedule passes under the assumption.
#[track_caller]
fn assert_found_unless(bug: Bug, narrowed: fn(Check<Map>) -> Check<Map>, message: &str) {
    for seed in [0, 1_000_000, 2_000_000] {
        let failure = failure_of(Map::check(bug).seed(seed));
        assert!(failure.to_string().contains(message) && failure.diagram.rows.len() <= 10, "{failure}");
        let replayed = std::panic::catch_unwind(|| Map::check(bug).replay(&failure.saved)).unwrap_err();
        assert!(replayed.downcast::<String>().unwrap().starts_with(&failure.to_string()));
        Map::check(Bug::None).replay(&failure.saved);
        narrowed(Map::check(bug)).seed(failure.seed.unwrap()).runs(1).run();
    }
}

#[test]
fn tie_with_a_fifth_replica_is_found_unless_the_type_has_a_limit() {
    assert_found_unless(Bug::ShortWriter, |check| check.replicas(4), "replicas diverge");
}

#[test]
fn unusual_key_is_found_unless_the_usual_values_are_assumed() {
    assert_found_unless(Bug::DropsEmptyKey, |check| check.assume(Assumption::UsualValues), "set \"\"");
}

#[test]
fn state_that_hides_a_gap_is_found_unless_gaps_are_idle() {
    assert_found_unless(Bug::HidesGaps, |check| check.assume(Assumption::IdleInGaps), "with a gap");
}

#[test]
fn edit_that_is_lost_in_a_gap_is_found_unless_gaps_are_idle() {
    assert_found_unless(Bug::CountsEvents, |check| check.assume(Assumption::IdleInGaps), "after its own edit");
}

#[test]
fn bugs_that_a_read_repairs_are_found_unless_reads_are_frequent() {
    for bug in [Bug::ClockFollowsReads, Bug::StateFollowsReads] {
        assert_found_unless(bug, |check| check.assume(Assumption::FrequentReads), "if nothing is read");
    }
}

#[test]
fn correct_map_passes_the_first_runs() {
    Map::check(Bug::None).runs(60).run();
}

#[test]
#[ignore = "long: many steps"]
fn correct_map_passes_with_crashes_and_restarts() {
    let restore = |id: u8, life: u8, backup: &Map| Map { last_id: (id, u32::from(life) << 16), ..backup.clone() };
    Map::check(Bug::None).saving(Map::clone, |_, saved| saved).crashes(Map::clone, restore).run();
}

#[test]
fn check_of_release_0_6_0_has_none_of_these_runs() {
    for bug in [Bug::ShortWriter, Bug::DropsEmptyKey, Bug::HidesGaps, Bug::CountsEvents, Bug::ClockFollowsReads] {
        BUG.set(bug);
        Check::new().updates(Delivery::AnyOrder, Map::apply).sent_states(Map::state, Map::merge).runs(36).run();
    }
}

#[test]
#[should_panic(expected = "after its own edit")]
fn check_that_is_never_run_runs_when_it_is_dropped() {
    let _ = Map::check(Bug::CountsEvents);
}

/// A grow-only counter that holds an addition back until it has its author's earlier ones. Its state lacks those that wait.
#[derive(Clone, Default)]
struct Ordered {
    id: u8,
    applied: BTreeMap<u8, Vec<i64>>,
    waiting: BTreeMap<(u8, usize), i64>,
    /// The sum at the last read, which `accepts` consults if the counter has a `limit`.
    cached: Cell<i64>,
    limit: Option<i64>,
}

type Addition = (u8, usize, i64);

impl Replica for Ordered {
    type Spec = spec::GrowOnlyCounter;
    type Update = Addition;

    fn new(id: u8) -> Self {
        Self { id, limit: LIMIT.get(), ..Self::default() }
    }

    fn accepts(&self, _: &CounterCommand) -> bool {
        self.limit.is_none_or(|limit| self.cached.get() < limit)
    }

    fn edit(&mut self, command: &CounterCommand) -> Addition {
        let addition = (self.id, self.applied.get(&self.id).map_or(0, Vec::len), command.add);
        self.apply(&addition);
        addition
    }

    fn read(&self) -> i64 {
        self.cached.set(self.applied.values().flatten().sum());
        self.cached.get()
    }
}

thread_local!(static LIMIT: Cell<Option<i64>> = const { Cell::new(None) });

impl Ordered {
    fn apply(&mut self, &(author, index, amount): &Addition) {
        self.waiting.insert((author, index), amount);
        let applied = self.applied.entry(author).or_default();
        while let Some(next) = self.waiting.remove(&(author, applied.len())) {
            applied.push(next);
        }
    }

    fn merge(&mut self, other: &Self) {
        for (author, amounts) in &other.applied {
            for (index, amount) in amounts.iter().enumerate() {
                self.apply(&(*author, index, *amount));
            }
        }
    }

    fn check() -> Check<Self> {
        laws::check::<Self>().updates(Delivery::AnyOrder, Self::apply).states(Self::merge)
    }
}

#[test]
fn type_whose_state_lacks_the_updates_that_wait_passes() {
    Ordered::check().runs(60).run();
}

#[test]
fn command_that_is_rejected_only_after_a_read_is_found() {
    LIMIT.set(Some(1));
    let failure = failure_of(Ordered::check());
    assert!(failure.diagram.headline.contains("executes the last step if nothing is read"), "{failure}");
    assert_eq!(failure.diagram.rows.len(), 2);
}

/// A register whose writers have random ids, so that either of two concurrent writes may win.
struct Random {
    writer: u64,
    last: Option<(u32, u64, u32)>,
}

thread_local!(static WRITERS: RefCell<laws::Rng> = const { RefCell::new(laws::Rng::with_seed(1)) });

impl Replica for Random {
    type Spec = spec::LwwRegister;
    type Update = Option<(u32, u64, u32)>;

    fn new(_: u8) -> Self {
        Self { writer: WRITERS.with_borrow_mut(|random| random.u64(..)), last: None }
    }

    fn edit(&mut self, command: &spec::RegisterCommand) -> Self::Update {
        self.last = Some((self.last.map_or(0, |last| last.0 + 1), self.writer, command.write));
        self.last
    }

    fn read(&self) -> Option<u32> {
        self.last.map(|last| last.2)
    }
}

#[test]
fn type_with_random_ids_passes_although_its_repetitions_differ() {
    laws::check::<Random>().updates(Delivery::AnyOrder, |it, write| it.last = it.last.max(*write)).runs(200).run();
}

/// A type whose edits do nothing, under a specification that asks only for convergence.
struct Idle;

#[derive(Default)]
struct Anything;

impl Spec for Anything {
    type Command = u8;
    type Value = u8;
    const NAME: &'static str = "anything";

    fn generate(&self, random: &mut laws::Rng) -> u8 {
        random.u8(..)
    }
}

impl Replica for Idle {
    type Spec = Anything;
    type Update = ();

    fn new(_: u8) -> Self {
        Self
    }

    fn edit(&mut self, _: &u8) {}

    fn read(&self) -> u8 {
        0
    }
}

#[test]
fn check_in_which_no_value_changes_is_an_error() {
    for check in [laws::check::<Idle>(), Check::new()] {
        let outcome = check.updates(Delivery::AnyOrder, |_, ()| {}).runs(20).try_run();
        assert!(matches!(outcome, Err(Error::Unusable(why)) if why.contains("no edit changed any value")));
    }
}

#[test]
fn each_specification_requires_that_an_edit_shows() {
    fn requires<S: Spec>(spec: S, command: S::Command, before: serde_json::Value, after: serde_json::Value) {
        let [before, after] = [before, after].map(|value| serde_json::from_value::<S::Value>(value).unwrap());
        assert_eq!(spec.check_edit(&command, &before, &after), Ok(()), "{command:?}");
        assert!(spec.check_edit(&command, &before, &before).is_err(), "{command:?}");
    }
    let x = || "x".to_owned();
    requires(spec::Counter, CounterCommand { add: -3 }, json!(2), json!(-1));
    requires(spec::MultiValueRegister, spec::RegisterCommand { write: 2 }, json!([1, 2]), json!([2]));
    requires(spec::AddWinsSet, SetCommand::Add(1), json!([]), json!([1]));
    requires(spec::RemoveWinsSet, SetCommand::Remove(1), json!([1]), json!([]));
    requires(spec::MultiValueMap, MapCommand::Set(x(), 2), json!({"x": [1]}), json!({"x": [2]}));
    requires(spec::LwwMap, MapCommand::Remove(x()), json!({"x": 1}), json!({}));
    requires(spec::MapOfSets, MapOfSetsCommand::Add(x(), 1), json!({"x": [0]}), json!({"x": [0, 1]}));
    requires(spec::List, ListCommand::Insert(0, 'b'), json!(["a"]), json!(["b", "a"]));
    requires(spec::Tree, TreeCommand::Insert(7, None, 0), json!([]), json!([{"name": 7}]));
    requires(spec::Document, spec::DocumentCommand::Add(2), json!({}), json!({"sixtieths": 2}));
}

#[test]
fn counter_that_is_never_negative_may_hide_a_part_of_an_edit_at_zero() {
    let shows = |before, add, after| spec::Counter.check_edit(&CounterCommand { add }, &before, &after).is_ok();
    assert!(shows(0, 3, 1) && shows(2, -3, 0));
    assert!(!shows(1, 3, 2) && !shows(0, 3, 4) && !shows(4, -3, 0));
}

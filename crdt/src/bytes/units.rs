//! The dots of migrations.
//!
//! What a migration writes at one place is a *unit*, such as a register's value or a run of characters. Its dots are a hash of
//! its path and its contents, under the migration's own actor. So all replicas that write the same give it the same dots, and
//! it counts once. Different units at one place are *rivals*. Where both would show, as in a text, the larger one stays, and
//! the others get a *mark*: a dot that tells their removal from an edit's. If an edit has removed one, all go.

use std::collections::{BTreeMap, BTreeSet};

use causal::{Actor, ActorBytes, CausalContext, Dot, Run};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::bytes::{StoreBytes, StoreWriter};
use crate::kernel::renaming::{FIRST_DEFAULT, FIRST_DERIVED, Pairs, Renaming, from_counter, push_pair};
use crate::kernel::runs::collect;
use crate::kernel::store::Part as _;
use crate::kernel::twins::held;

/// The counters of units: the upper half of the derived ones, which no copy of a minted dot reaches.
const FIRST_COUNTER: u64 = FIRST_DERIVED + FIRST_DERIVED / 2;
/// The number of counters for the units of devices that have never synced. Those of all others follow, and outrank them.
const COUNTERS: u64 = FIRST_DERIVED / 4;

fn mark_of<A: Actor>(unit: &Dot<A>) -> Dot<A> {
    Dot::new(unit.actor.clone(), FIRST_DERIVED + 1 + (unit.counter - FIRST_COUNTER))
}

/// Iterates over the runs of dots that migrations have written. Each of a whole context is one unit.
pub(crate) fn migrated_runs<A: Actor>(dots: &CausalContext<A>) -> impl Iterator<Item = (&A, Run)> {
    dots.runs().filter(|(_, run)| (FIRST_COUNTER..FIRST_DEFAULT).contains(&run.first))
}

/// A walk through the units of a store.
#[derive(Debug)]
pub struct Units<A> {
    /// The hash of the current path.
    path: u64,
    task: Task<A>,
}

#[derive(Debug)]
enum Task<A> {
    Name(Naming<A>),
    FindRivals(Rivals<A>),
    PrepareEvents,
}

#[derive(Debug)]
struct Naming<A> {
    actor: A,
    least_counter: u64,
    /// All dots that the delta may be anchored on.
    anchors: CausalContext<A>,
    named: CausalContext<A>,
    names: Pairs<A>,
}

#[derive(Debug)]
struct Rivals<A> {
    /// The last counter of each unit, by its first dot.
    units: BTreeMap<Dot<A>, u64>,
    /// The first dots of the units that their type settles itself.
    exempt: BTreeSet<Dot<A>>,
    seen: CausalContext<A>,
    losers: CausalContext<A>,
    marks: CausalContext<A>,
}

impl<A: ActorBytes> Units<A> {
    /// Returns the names of the dots that a migration has drafted under its actor.
    pub(crate) fn names<S: StoreBytes<Actor = A>>(
        delta: &S,
        actor: A,
        anchors: CausalContext<A>,
        is_newcomer: bool,
    ) -> Pairs<A> {
        let least_counter = if is_newcomer { FIRST_COUNTER } else { FIRST_COUNTER + COUNTERS };
        let naming = Naming { actor, least_counter, anchors, named: CausalContext::new(), names: Vec::new() };
        let mut walk = Self { path: 0, task: Task::Name(naming) };
        delta.each_unit(&mut walk);
        if let Task::Name(naming) = walk.task { naming.names } else { unreachable!("a walk keeps its task") }
    }

    /// Returns the dots of the units that have lost against a rival, and their marks.
    pub(crate) fn losers<S: StoreBytes<Actor = A>>(state: &S, seen: &CausalContext<A>) -> [CausalContext<A>; 2] {
        let units = migrated_runs(seen).map(|(actor, run)| (Dot::new(actor.clone(), run.first), run.last));
        let units = crate::btree::collect(units);
        let (exempt, losers, marks) = Default::default();
        let rivals = Rivals { units, exempt, seen: seen.clone(), losers, marks };
        let mut walk = Self { path: 0, task: Task::FindRivals(rivals) };
        state.each_unit(&mut walk);
        if let Task::FindRivals(rivals) = walk.task {
            [rivals.losers, rivals.marks]
        } else {
            unreachable!("a walk keeps its task")
        }
    }

    /// Encodes each tree in advance, so that its first event is cheap too.
    pub(crate) fn prepare_events<S: StoreBytes<Actor = A>>(state: &S) {
        state.each_unit(&mut Self { path: 0, task: Task::PrepareEvents });
    }

    pub(crate) fn prepares_events(&self) -> bool {
        matches!(self.task, Task::PrepareEvents)
    }

    /// Visits a field, an entry or an element.
    pub fn inside<S: StoreBytes<Actor = A>>(&mut self, label: &[u8], store: &S) {
        let outer = self.path;
        self.path = xxh3_64_with_seed(label, outer);
        store.each_unit(self);
        self.path = outer;
    }

    /// Returns whether a dot is one that the migration has drafted.
    pub(crate) fn is_drafted(&self, dot: &Dot<A>) -> bool {
        matches!(&self.task, Task::Name(naming) if naming.actor == dot.actor)
    }

    /// Visits some dots of a store as one place, at which only one unit may stay.
    pub(crate) fn exclusive<S: StoreBytes<Actor = A>>(&mut self, store: &S, dots: &CausalContext<A>) {
        match &mut self.task {
            Task::Name(naming) => naming.name(store, dots, self.path),
            Task::PrepareEvents => {}
            Task::FindRivals(rivals) => rivals.compare(store, dots),
        }
    }

    /// Visits a store as one place, at which rivals are concurrent values.
    pub(crate) fn concurrent<S: StoreBytes<Actor = A>>(&mut self, store: &S) {
        match &mut self.task {
            Task::Name(naming) => naming.name(store, &held(store), self.path),
            Task::PrepareEvents => {}
            Task::FindRivals(rivals) => {
                let units = rivals.units_of(&store.dots());
                rivals.exempt.extend(units.into_keys());
            }
        }
    }
}

impl<A: ActorBytes> Naming<A> {
    fn name<S: StoreBytes<Actor = A>>(&mut self, store: &S, dots: &CausalContext<A>, path: u64) {
        let drafted = dots.runs().filter(|(actor, _)| **actor == self.actor);
        let own = collect(|visit| drafted.for_each(|(actor, run)| visit(actor, run))).minus(&self.named);
        if own.is_empty() {
            return;
        }
        debug_assert!(from_counter(&own, FIRST_DERIVED).is_empty(), "a migration runs once on a state");
        let numbered_from = |first: u64| {
            let mut pairs = Pairs::new();
            for (dot, counter) in own.dots().zip(first..) {
                push_pair(&mut pairs, dot, 1, Dot::new(self.actor.clone(), counter));
            }
            pairs
        };
        let renaming = Renaming::new(&numbered_from(FIRST_COUNTER), None).with_anchors(self.anchors.clone());
        let contents = store.part(&own).renamed(&renaming).unwrap_or_default();
        let hash = xxh3_64_with_seed(&StoreWriter::record(|to| contents.write(to)), path);
        self.names.extend(numbered_from(self.least_counter + hash % COUNTERS));
        self.named.union(&own);
    }
}

impl<A: Actor> Rivals<A> {
    /// Returns the units that have some of these dots: all their dots, by the first.
    fn units_of(&self, dots: &CausalContext<A>) -> BTreeMap<Dot<A>, CausalContext<A>> {
        let unit_of = |(actor, run): (&A, Run)| {
            let (first, last) = self.units.range(..=Dot::new(actor.clone(), run.first)).next_back()?;
            Some((first.clone(), collect(|visit| visit(&first.actor, Run { first: first.counter, last: *last }))))
        };
        crate::btree::collect(migrated_runs(dots).filter_map(unit_of))
    }

    fn compare<S: StoreBytes<Actor = A>>(&mut self, store: &S, dots: &CausalContext<A>) {
        let mut units = self.units_of(dots);
        if units.len() < 2 {
            return;
        }
        // The reset of a counter is no rival. A unit that has been removed since still wins.
        let is_bookkeeping = |part: S| !part.dots().is_empty() && !part.holds_values();
        units.retain(|first, unit| !self.exempt.contains(first) && !is_bookkeeping(store.part(unit)));
        let is_live = |unit: &CausalContext<A>| !store.part(unit).dots().is_empty();
        let rank = |first: &Dot<A>, unit: &CausalContext<A>| {
            let was_replaced = !is_live(unit) && !self.seen.contains(&mark_of(first));
            (first.counter >= FIRST_COUNTER + COUNTERS, was_replaced, unit.len(), first.clone())
        };
        for (first, unit) in units.iter().filter(|(_, unit)| is_live(unit)) {
            let mut rivals = units.iter().filter(|(other, _)| other.actor == first.actor);
            if rivals.any(|(other, dots)| rank(other, dots) > rank(first, unit)) {
                self.losers.union(unit);
                self.marks.insert(mark_of(first));
            }
        }
    }
}

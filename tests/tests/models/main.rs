//! Models of the replication protocol, explored exhaustively: every order of events there is within small bounds.
//!
//! The simulator runs the code and draws some executions by lot; a model is a page of rules beside the code, with the
//! same names, of which every execution is looked at. With every guard in place the whole space is explored and no
//! property is violated; with one taken out the checker finds the counterexample. What a model leaves out stands in its
//! header. (Lamport, *Specifying Systems*, 2002; `stateright` explores.)

mod causal_order;
mod change_feed;
mod decisions;
mod folds;
mod moves;
mod read_order;
mod removals;
mod retired_incarnations;
mod retries;
mod slot_moves;
mod stand_ins;
mod terms;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Instant;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// A model that the checker can explore and print.
trait Explorable: Model<State: Printable + Hash + Send + Sync, Action: Printable> + Debug + Send + Sync + 'static {}
impl<M: Model<State: Printable + Hash + Send + Sync, Action: Printable> + Debug + Send + Sync + 'static> Explorable
    for M
{
}

trait Printable: Clone + Debug + PartialEq {}
impl<T: Clone + Debug + PartialEq> Printable for T {}

/// Explores all there is, and gives the number of states: with every guard in place nothing must fail, and whatever
/// should be possible must be.
fn assert_holds<M: Explorable>(model: M) -> usize {
    let (name, start) = (format!("{model:?}"), Instant::now());
    let checker = model.checker().threads(2).spawn_bfs().join();
    println!("{name}: {} states, {:?}", checker.unique_state_count(), start.elapsed());
    assert!(checker.is_done(), "not all was explored");
    checker.assert_properties();
    checker.unique_state_count()
}

/// The same of all that can happen in so many steps.
fn assert_holds_for<M: Explorable>(steps: usize, model: M) {
    let (name, start) = (format!("{model:?}"), Instant::now());
    let checker = model.checker().threads(2).target_max_depth(steps).spawn_bfs().join();
    println!("{name}: {} states, {:?}", checker.unique_state_count(), start.elapsed());
    let properties = checker.model().properties();
    let always = properties.iter().filter(|property| matches!(property.expectation, Expectation::Always));
    always.for_each(|property| checker.assert_no_discovery(property.name));
}

/// With a guard taken out the property fails: gives the shortest way there.
fn assert_fails<M: Explorable>(model: M, property: &'static str) -> Vec<M::Action> {
    let (name, start) = (format!("{model:?}"), Instant::now());
    let until = HasDiscoveries::AllOf(BTreeSet::from([property]));
    let checker = model.checker().threads(1).finish_when(until).spawn_bfs().join();
    let states = checker.unique_state_count();
    let Some(path) = checker.discovery(property) else {
        panic!("{name}: \"{property}\" holds without the guard, in all of {states} states")
    };
    let actions = path.into_actions();
    println!("{name}: {states} states, {:?}, {property}:\n    {actions:?}", start.elapsed());
    actions
}

//! The harness adapter for types built from dot stores.

use std::collections::BTreeSet;
use std::fmt::Debug;

use causal::{Hlc, Lease, Leased, Minter, NoSuccessor};
use quickcheck::Arbitrary;

use super::state::check_state;
use super::{Site, Subject, Visible};
use crate::{Delta, DotStore, Edit, Error, Replica, State};

/// The commands and specification of a dot store under test.
pub trait Specified: DotStore<Actor = Site> {
    /// An operation on the type. Small domains find more bugs: use two or three elements, not 256.
    type Command: Arbitrary + Debug;
    /// The result of a read.
    type Value: PartialEq + Debug;

    /// Executes a command.
    ///
    /// # Errors
    /// The operation's error. The harness then ignores the command.
    fn run(edit: &mut Edit<'_, Self>, command: &Self::Command) -> Result<(), Error<Site>>;

    /// Returns the current value.
    fn read(&self) -> Self::Value;

    /// Returns the elements in order, each as text, if the type is a sequence whose change events are splices.
    fn elements(&self) -> Option<Vec<String>> {
        None
    }

    /// Returns the expected value for the visible events, or `None` if there is no specification.
    #[must_use]
    fn spec(visible: &Visible<'_, Self::Command>) -> Option<Self::Value> {
        let _ = visible;
        None
    }
}

/// A replica of a type made of dot stores.
#[derive(Clone, Debug)]
pub struct Typed<S: DotStore<Actor = Site>> {
    state: State<S>,
    site: Site,
    minted: u64,
}

impl<S: DotStore<Actor = Site>> Typed<S> {
    /// The state.
    pub(crate) fn state(&self) -> &State<S> {
        &self.state
    }

    /// Runs `work` on a replica with this state and actor, and keeps the state that it leaves.
    pub(crate) fn as_replica<T>(&mut self, work: impl FnOnce(&mut Replica<S>) -> T) -> T {
        let lease = Kept(Leased { actor: self.site, through: self.minted });
        let minter = Minter::open(lease).expect("load cannot fail").with_block(1);
        let mut replica = Replica::recover(self.state.clone(), minter).expect("the lease covers all own dots");
        let outcome = work(&mut replica);
        self.state = replica.state().clone();
        self.minted = self.minted.max(self.state.context().max(&self.site));
        outcome
    }

    /// Wraps another replica's state for merging.
    pub(crate) fn of(state: State<S>) -> Self {
        Self { state, site: Site::default(), minted: 0 }
    }
}

/// The durable counter of a replica under test.
struct Kept(Leased<Site>);

impl Lease<Site> for Kept {
    type Error = NoSuccessor;
    fn load(&mut self) -> Result<Leased<Site>, NoSuccessor> {
        Ok(self.0.clone())
    }
    fn extend(&mut self, _through: u64) -> Result<(), NoSuccessor> {
        Ok(())
    }
    fn renew(&mut self) -> Result<Site, NoSuccessor> {
        Err(NoSuccessor)
    }
}

impl<S: Specified> Subject for Typed<S> {
    type Command = S::Command;
    type Value = S::Value;
    type Delta = Delta<S>;

    fn start(site: Site) -> Self {
        Self { state: State::new(), site, minted: 0 }
    }

    fn run(&mut self, wall_ms: u64, command: &S::Command) -> Option<(Delta<S>, Hlc)> {
        let change = |edit: &mut Edit<'_, S>| S::run(edit, command).map(|()| edit.now());
        self.as_replica(|replica| replica.try_edit(wall_ms, change).ok())
    }

    fn apply(&mut self, delta: &Delta<S>) {
        self.state.apply(delta).expect("a dot must not have two payloads");
    }

    fn group(first: &Delta<S>, second: &Delta<S>) -> Option<Delta<S>> {
        let mut both = first.clone();
        both.group(second).expect("a dot must not have two payloads");
        Some(both)
    }

    fn merge(&mut self, other: &Self) {
        self.state.merge(&other.state).expect("a dot must not have two payloads");
    }

    fn value(&self) -> S::Value {
        self.state.read()
    }

    fn same(&self, other: &Self) -> bool {
        self.state == other.state
    }

    fn renew(&mut self, site: Site) {
        (self.site, self.minted) = (site, 0);
    }

    fn spec(visible: &Visible<'_, S::Command>) -> Option<S::Value> {
        S::spec(visible)
    }

    fn live(&self) -> BTreeSet<String> {
        self.state.dots().dots().map(|dot| dot.to_string()).collect()
    }

    fn check(&self) -> Result<(), String> {
        check_state(&self.state)
    }

    fn check_complete(&self) -> Result<(), String> {
        let (runs, actors) = (self.state.context().runs().count(), self.state.context().iter().count());
        if runs == actors { Ok(()) } else { Err(format!("gaps remain: {actors} actors, {runs} intervals")) }
    }
}

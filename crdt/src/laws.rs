//! Property tests for types that are built on dot stores, with the harness of the crate [`laws`].
//!
//! Implement [`Tested`] for your type, and pass it to [`laws::check`](::laws::check()). A failure is shrunk, and printed as a diagram with
//! the call that replays it. That crate's README has the specifications, the assumptions, and the shapes of runs.
//!
//! ```
//! use crdt::laws::Tested;
//! use crdt::prelude::*;
//! use laws::spec::FromArbitrary;
//!
//! #[derive(Clone, Debug, Default, PartialEq, Crdt)]
//! struct Poll {
//!     voters: AwSet<u8>,
//!     votes: Counter,
//!     unknown: Unknown,
//! }
//!
//! impl Tested for Poll {
//!     type Spec = FromArbitrary<u8, (usize, i64)>;
//!     fn edit(poll: &mut Edit<'_, Self>, voter: &u8) -> Result<(), EditError> {
//!         poll.voters().add(voter % 3)?;
//!         poll.votes().add(1)
//!     }
//!     fn read(&self) -> (usize, i64) {
//!         (self.voters.len(), self.votes.value())
//!     }
//! }
//!
//! laws::check::<Poll>().runs(50).run();
//!
//! // Two devices can count one voter twice, so this does not hold.
//! let once = laws::check::<Poll>().invariant(|poll| match poll.read() {
//!     (voters, votes) if votes > voters as i64 => Err(format!("{voters} voters have {votes} votes")),
//!     _ => Ok(()),
//! });
//! assert!(once.try_run().is_err());
//! ```
//!
//! # Commands and values without serde
//!
//! [`check`] runs fewer schedules, with the same shrinking, on a [`Specified`] type or any [`Subject`], whose actor is a [`Site`].
//! Its runs have three replicas and a few dozen edits at most. It checks that:
//!
//! 1. merging is commutative, associative and idempotent *on the states reached*, and an edit's delta has exactly the
//!    effect of the edit;
//! 2. all replicas converge, whether they receive states, single deltas or groups of deltas;
//! 3. a state is the join of its parts, no part is redundant, and a diff is sufficient and minimal;
//! 4. every replica matches the specification after every step;
//! 5. encoding round-trips, and equal states have equal bytes ([`Sent`], for types with an encoding);
//! 6. once every event is delivered, a context is one interval of counters per actor;
//! 7. all of this also holds inside maps and nested maps, with no extra code ([`Nested`]).
//!
//! ```should_panic
//! use causal::{Actor, DotFun};
//! use crdt::laws::{self, Mode, Site, Specified, Typed, Visible};
//! use crdt::{Edit, Error, Payload, dot_store};
//!
//! /// A bid in an auction, in cents.
//! #[derive(Clone, Debug, PartialEq)]
//! struct Bid(u64);
//! impl<A> Payload<A> for Bid {}
//!
//! /// The best bid. The bug: a new bid replaces earlier ones even if it is lower.
//! #[derive(Clone, Debug, Default, PartialEq)]
//! struct Auction {
//!     bids: DotFun<Site, Bid>,
//! }
//! dot_store!(Auction<> by Site { bids: DotFun<Site, Bid> });
//!
//! impl Specified for Auction {
//!     type Command = u64;
//!     type Value = Option<u64>;
//!     fn run(edit: &mut Edit<'_, Self>, cents: &u64) -> Result<(), Error<Site>> {
//!         edit.field(|it| &it.bids, |it| &mut it.bids).replace(Bid(*cents)).map(drop)
//!     }
//!     fn read(&self) -> Option<u64> {
//!         self.bids.iter().map(|(_, bid)| bid.0).max()
//!     }
//!     fn spec(visible: &Visible<'_, u64>) -> Option<Option<u64>> {
//!         Some(visible.iter().map(|event| event.command).max())
//!     }
//! }
//!
//! laws::check::<Typed<Auction>>(Mode::Causal, 1_000);
//! ```

mod composite;
mod editor;
mod erased;
mod failure;
#[cfg(feature = "json")]
mod json;
mod lattices;
mod list;
mod nested;
mod run;
mod schedule;
mod sent;
mod sequence;
mod state;
mod tested;
mod typed;
pub mod types;

use std::collections::BTreeSet;
use std::fmt::{self, Debug};
use std::rc::Rc;

#[doc(hidden)]
pub use ::laws::Testable;
use causal::Hlc;
pub use quickcheck::{Arbitrary, Gen};

use erased::{AnySubject, Command, Pool, State};
use run::Violation;

pub use composite::Writing as DocumentWriting;
pub use editor::{Compacting, Cursors, Mirrored, Undoing, WithUndo};
pub use failure::Failure;
#[cfg(feature = "json")]
pub use json::JsonEdit;
pub use lattices::{Owned, SpecifiedLattice};
pub use list::Arranging;
pub use nested::{In, Nested};
pub use schedule::{Mode, Step};
pub use sent::Sent;
pub use sequence::{Change, Editing};
pub use tested::{Tested, TestedReplica};
pub use typed::{Specified, Typed};

/// The first schedules are short, and even a check that asks for no runs has them.
const MIN_RUNS: u64 = 48;

/// One incarnation of a replica. It is the actor type of every type under test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Site {
    /// The replica's index, from 0.
    pub replica: u8,
    /// The incarnation number, from 0. A crash increments it.
    pub life: u8,
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", char::from(b'a' + self.replica))?;
        if self.life > 0 { write!(f, "{}", self.life) } else { Ok(()) }
    }
}

impl causal::ActorBytes for Site {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[self.replica, self.life]);
    }

    fn read(from: &mut causal::Reader<'_>) -> Result<Self, causal::DecodeError> {
        from.array().map(|[replica, life]| Self { replica, life })
    }
}

/// A replicated data type under test. For a type built from dot stores, implement [`Specified`] and use [`Typed`].
pub trait Subject: Clone {
    /// An operation on the type.
    type Command: Arbitrary + Debug;
    /// The result of a read.
    type Value: PartialEq + Debug;
    /// The update that a command sends to other replicas.
    type Delta: Clone;

    /// Creates an empty replica.
    fn start(site: Site) -> Self;

    /// Executes a command at wall time `wall_ms`. Returns its delta and timestamp, or `None` if the type rejects it.
    fn run(&mut self, wall_ms: u64, command: &Self::Command) -> Option<(Self::Delta, Hlc)>;

    /// Applies a delta.
    fn apply(&mut self, delta: &Self::Delta);

    /// Combines two deltas into one, if the type supports that.
    fn group(first: &Self::Delta, second: &Self::Delta) -> Option<Self::Delta> {
        let _ = (first, second);
        None
    }

    /// Merges a whole state.
    fn merge(&mut self, other: &Self);

    /// Returns the current value.
    fn value(&self) -> Self::Value;

    /// Returns whether the states are equal, not just their values.
    fn same(&self, other: &Self) -> bool;

    /// Switches to a new actor after a crash has lost the latest changes.
    fn renew(&mut self, site: Site);

    /// Returns the expected value for the visible events, or `None` if there is no specification.
    #[must_use]
    fn spec(visible: &Visible<'_, Self::Command>) -> Option<Self::Value> {
        let _ = visible;
        None
    }

    /// Returns the names of the live dots, for the diagram.
    fn live(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// Checks further invariants of a state.
    ///
    /// # Errors
    /// A description of the violated invariant.
    fn check(&self) -> Result<(), String> {
        Ok(())
    }

    /// Checks the invariants of a state that has received every event.
    ///
    /// # Errors
    /// A description of the violated invariant.
    fn check_complete(&self) -> Result<(), String> {
        Ok(())
    }
}

/// An executed command.
#[derive(Clone, Debug)]
pub struct Event<C> {
    /// The event's index in the run.
    pub id: usize,
    /// The command.
    pub command: C,
    /// The replica that executed it.
    pub site: Site,
    /// Its hybrid clock timestamp.
    pub at: Hlc,
    /// The ids of the events that were visible to that replica.
    pub past: BTreeSet<usize>,
}

/// The events that are visible at one replica.
#[derive(Clone, Debug)]
pub struct Visible<'a, C> {
    events: Vec<&'a Event<C>>,
    /// The ids of the events that an enclosing map has removed.
    removed: Vec<usize>,
}

impl<'a, C> Visible<'a, C> {
    pub(crate) fn new(events: Vec<&'a Event<C>>) -> Self {
        Self { events, removed: Vec::new() }
    }

    /// Iterates over the events in execution order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &'a Event<C>> + Clone + '_ {
        self.events.iter().copied()
    }

    /// Returns the events whose command satisfies `wanted`.
    #[must_use]
    pub fn filter(&self, mut wanted: impl FnMut(&C) -> bool) -> Self {
        Self { events: self.iter().filter(|event| wanted(&event.command)).collect(), removed: self.removed.clone() }
    }

    /// Returns whether `event` is in the past of a visible event whose command satisfies `by`.
    pub fn is_seen(&self, event: &Event<C>, mut by: impl FnMut(&C) -> bool) -> bool {
        self.iter().any(|later| later.past.contains(&event.id) && by(&later.command))
    }

    /// Iterates over the events that no other visible event has seen.
    pub fn maximal(&self) -> impl Iterator<Item = &'a Event<C>> + '_ {
        self.iter().filter(|event| !self.is_seen(event, |_| true))
    }

    /// Returns the latest of `events`, by timestamp and then by site.
    #[must_use]
    pub fn last_of(events: impl Iterator<Item = &'a Event<C>>) -> Option<&'a Event<C>> {
        events.max_by_key(|event| (event.at, event.site, event.id))
    }
}

/// Checks the laws on `runs` random schedules, and at least 48.
///
/// In a failure's diagram, `>` marks the replica that changed and `~` the source of the update.
///
/// Set `CRDT_LAWS_SEED` to a failure's seed to rerun that schedule. `CRDT_LAWS_RUNS` overrides `runs`.
///
/// # Panics
/// If a law is violated, with the diagram as the message. Also if a new replica rejects every command, because then
/// nothing was checked.
pub fn check<T: Subject>(mode: Mode, runs: u64) {
    if let Some(failure) = find::<T>(mode, runs) {
        panic!("{failure}");
    }
    assert!(is_anything_accepted(&Pool::<T>::new()), "a new replica rejects every command, so nothing was checked");
}

/// Returns a shrunk failing schedule, if one is found. Use it in tests that expect a failure.
#[must_use]
pub fn find<T: Subject>(mode: Mode, runs: u64) -> Option<Failure<T>> {
    let violation = search(&Pool::<T>::new(), mode, runs)?;
    Some(Failure::new(mode, violation))
}

/// Runs only these steps of a failure, as a regression test.
///
/// # Panics
/// If a law is still violated, with the diagram as the message.
pub fn replay<T: Subject>(mode: Mode, steps: impl Into<Vec<Step<T::Command>>>) {
    let steps = steps.into().into_iter().map(|step| step.map(|command| Rc::new(command) as Command)).collect();
    if let Some(violation) = run::diagnose(&Pool::<T>::new(), mode, steps) {
        panic!("{}", Failure::<T>::new(mode, violation));
    }
}

/// Reads a number from an environment variable.
fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a CRDT_LAWS_* number"))
}

/// Returns whether a new replica accepts any command. If not, no schedule has an event.
fn is_anything_accepted(subject: &dyn AnySubject) -> bool {
    let mut generator = Gen::from_size_and_seed(4, 1);
    (0..200).any(|_| State::start(subject, Site::default()).run(0, &subject.arbitrary(&mut generator)).is_some())
}

fn search(subject: &dyn AnySubject, mode: Mode, runs: u64) -> Option<Violation> {
    if let Some(seed) = number("CRDT_LAWS_SEED") {
        return try_seed(subject, mode, seed);
    }
    for seed in 0..number("CRDT_LAWS_RUNS").unwrap_or(runs.max(MIN_RUNS)) {
        if let Some(violation) = try_seed(subject, mode, seed) {
            return Some(violation);
        }
    }
    None
}

fn try_seed(subject: &dyn AnySubject, mode: Mode, seed: u64) -> Option<Violation> {
    let violation = run::find(subject, mode, &schedule::draw(subject, mode, seed))?;
    Some(Violation { seed: Some(seed), ..violation })
}

//! Resettable counters and numbers. They count exactly the increments that no visible reset has seen, in bounded space.
//!
//! The server stores a counter as the tallies of one cell ([`Tallies`], [`rules::number`](crate::rules::number)). It increments them in
//! `replica/src/partition/write/increment.rs`.

#[cfg(feature = "json")]
mod documents;
#[cfg(feature = "hub")]
mod replay;
mod undo;

use causal::{Actor, ActorBytes, ActorId, Dot, DotFun, Hlc, Run};

use crate::kernel::renaming::Renaming;
use crate::kernel::undo::Renames;
use crate::{Decimal, Edit, Error, Mark, Payload, Seen, Tallies, Tally};
use crate::{dot_store, store_bytes};

/// The payload of a live dot in a [`Counter`] or a [`Num`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contribution<A> {
    /// An actor's running total of increments.
    Tally(Tally),
    /// An assignment of the number.
    Set {
        /// The hybrid clock timestamp, which orders concurrent assignments.
        at: Hlc,
        /// The assigned value.
        value: i64,
        /// The progress of each run of increments that this assignment replaced.
        seen: Vec<Seen<A>>,
    },
    /// A reset, with the progress of each run of increments that it removed.
    Reset(Vec<Seen<A>>),
}

impl<A> Contribution<A> {
    /// Returns whether none of its totals has a fraction.
    pub(super) fn is_whole(&self) -> bool {
        match self {
            Contribution::Tally(tally) => tally.total.is_whole() && tally.reset.total.is_whole(),
            _ => self.seen().iter().all(|it| it.mark.total.is_whole()),
        }
    }

    fn seen(&self) -> &[Seen<A>] {
        match self {
            Contribution::Tally(_) => &[],
            Contribution::Set { seen, .. } | Contribution::Reset(seen) => seen,
        }
    }
}

impl<A: Actor> Payload<A> for Contribution<A> {
    fn stamp(&self) -> Hlc {
        match self {
            Contribution::Set { at, .. } => *at,
            Contribution::Tally(_) | Contribution::Reset(_) => Hlc(0),
        }
    }

    /// Records the running totals that were reset, because a concurrent increment still includes them.
    fn cleared<'a>(live: impl Iterator<Item = (&'a Dot<A>, &'a Self)> + Clone) -> Option<Self>
    where
        A: 'a,
    {
        let seen = marks(live);
        if seen.is_empty() { None } else { Some(Contribution::Reset(seen)) }
    }

    fn is_hidden(&self) -> bool {
        matches!(self, Contribution::Reset(_))
    }

    fn check_seen(place: &Edit<'_, DotFun<A, Self>>) -> Result<(), Error<A>> {
        check_not_advanced(place)
    }

    fn renumbered(&self, number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        let Contribution::Reset(seen) = self else { return None };
        seen.iter().all(|it| it.mark.total.is_whole()).then_some(())?;
        let renumber = |Seen { run: old, mark }: &Seen<A>| {
            let run = Dot { actor: old.actor.clone(), counter: number(old.counter) };
            let upto = run.counter.wrapping_add(number(mark.upto.wrapping_sub(old.counter)));
            Seen { run, mark: Mark { upto, total: number(mark.total.whole().cast_unsigned()).cast_signed().into() } }
        };
        Some(Contribution::Reset(seen.iter().map(renumber).collect()))
    }

    /// A tally that is listed begins a run of its own. Any other keeps its run, which later increments continue.
    fn renamed(&self, dot: &Dot<A>, renaming: &Renaming<A>) -> Self {
        let counter = |actor: &A, counter| match counter {
            0 => 0,
            _ => renaming.unlisted(&Dot { actor: actor.clone(), counter }).counter,
        };
        let mark = |actor: &A, mark: Mark| Mark { upto: counter(actor, mark.upto), ..mark };
        let marks = |seen: &[Seen<A>]| {
            seen.iter().map(|it| Seen { run: renaming.unlisted(&it.run), mark: mark(&it.run.actor, it.mark) }).collect()
        };
        match (self, renaming.listed(dot)) {
            (Self::Tally(tally), Some((new, _))) => Self::Tally(Tally { run: new.counter, ..*tally }),
            (Self::Tally(Tally { run, total, reset }), None) => {
                Self::Tally(Tally { run: counter(&dot.actor, *run), total: *total, reset: mark(&dot.actor, *reset) })
            }
            (Self::Set { at, value, seen }, _) => Self::Set { at: *at, value: *value, seen: marks(seen) },
            (Self::Reset(seen), _) => Self::Reset(marks(seen)),
        }
    }

    fn revert(place: &mut Edit<'_, Live<A>>, step: [&Live<A>; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        undo::revert(place, step, renames)
    }
}

type Live<A> = DotFun<A, Contribution<A>>;

fn tallies<'a, A: Actor + 'a>(live: impl Iterator<Item = (&'a Dot<A>, &'a Contribution<A>)> + Clone) -> Tallies<A> {
    let counted = live.clone().filter_map(|(dot, said)| match said {
        Contribution::Tally(tally) => Some((dot, tally)),
        Contribution::Set { .. } | Contribution::Reset(_) => None,
    });
    Tallies::new(counted, live.flat_map(|(_, said)| said.seen()))
}

/// Returns the marks that a reset must record: each actor's newest run. An actor begins a run only after its previous
/// run was removed, so a replica that knows the newer run has seen that removal.
fn marks<'a, A: Actor + 'a>(live: impl Iterator<Item = (&'a Dot<A>, &'a Contribution<A>)> + Clone) -> Vec<Seen<A>> {
    let mut marks = tallies(live).reset(); // by actor, then by run
    marks.reverse();
    marks.dedup_by(|older, newer| older.run.actor == newer.run.actor);
    marks.reverse();
    marks
}

/// Checks that no running total has advanced since the client saw it. Such a total cannot be reset in part.
///
/// # Errors
/// [`Error::Stale`] if one has.
fn check_not_advanced<A: Actor>(place: &Edit<'_, Live<A>>) -> Result<(), Error<A>> {
    let moved = place.everything().any(|(dot, said)| match said {
        Contribution::Tally(tally) => {
            let (all, some) = place.sees_run(&dot.actor, Run { first: tally.run, last: dot.counter });
            some && !all && !place.live().any(|(seen, _)| seen == dot)
        }
        Contribution::Set { .. } | Contribution::Reset(_) => false,
    });
    if moved { Err(Error::Stale) } else { Ok(()) }
}

/// Adds to the actor's running total, and returns the new dot.
fn increment<A: Actor>(mut place: Edit<'_, Live<A>>, amount: Decimal) -> Result<Dot<A>, Error<A>> {
    let actor = place.actor().clone();
    let tallies = tallies(place.everything()); // an increment does not depend on the client's context
    let (mut tally, replaced) = tallies.increment(&Dot { actor, counter: 1 }, amount).ok_or(Error::Overflow)?;
    let begins = replaced.is_none();
    let dot = place.mint(|dot| {
        tally.run = if begins { dot.counter } else { tally.run };
        Contribution::Tally(tally)
    })?;
    replaced.into_iter().for_each(|dot| place.supersede(dot)); // last, so that a failure discards nothing
    Ok(dot)
}

/// A resettable counter: the exact sum of the increments that no visible reset has seen.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Counter, _>::in_memory());
/// a.edit(|count| count.add(5))?;
/// sync(&mut a, &mut b)?;
/// b.edit(|count| count.clear())?; // resets the 5 that it has seen
/// a.edit(|count| count.add(1))?;
/// sync(&mut a, &mut b)?;
/// assert_eq!((a.value(), b.value()), (1, 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// It keeps one live dot per actor, and one for each reset that other actors may not have seen yet. A reset holds one
/// mark per actor. [`Tallies`] implements the rule. Removing a counter from a map resets it.
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `add(amount)` | adds an `i64`, which may be negative |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counter<A = ActorId> {
    pub(super) live: Live<A>,
}

impl<A> Default for Counter<A> {
    fn default() -> Self {
        Self { live: DotFun::default() }
    }
}

dot_store!(Counter<A: Actor> by A { live: Live<A> });
store_bytes!(Counter<A: ActorBytes> by A, "counter" { live: DotFun<A, Contribution<A>> });

impl<A: Actor> Counter<A> {
    /// Returns the sum, saturating at the bounds of `i64`.
    #[must_use]
    pub fn value(&self) -> i64 {
        self.exact().whole()
    }

    /// Returns the sum with its fraction, which only the numbers of a JSON value have.
    pub(crate) fn exact(&self) -> Decimal {
        tallies(self.live.iter()).value()
    }
}

impl<A: Actor> Edit<'_, Counter<A>> {
    /// Adds `amount`, which may be negative.
    ///
    /// # Errors
    /// [`Error::Overflow`] if the actor's running total would overflow `i64`; [`Error::Lease`] or [`Error::Exhausted`]
    /// if no dot can be minted.
    pub fn add(&mut self, amount: i64) -> Result<(), Error<A>> {
        increment(self.field(|counter| &counter.live, |counter| &mut counter.live), amount.into()).map(drop)
    }
}

/// A number that can be both set and incremented. It reads as the last value set (by causality, then hybrid clock, then
/// actor) plus the increments that no visible set or reset has seen.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Num, _>::in_memory());
/// a.edit(|number| number.add(5))?;
/// sync(&mut a, &mut b)?;
/// a.edit(|number| number.set(10))?;
/// b.edit(|number| number.add(2))?; // the set has not seen this
/// sync(&mut a, &mut b)?;
/// assert_eq!((a.value(), b.value()), (Some(12), Some(12)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `set(value)` | replaces the number with an `i64` |
/// | `add(amount)` | adds an `i64`, which may be negative |
/// | `value()` | returns the number, including this edit's changes |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Num<A = ActorId> {
    live: Live<A>,
}

impl<A> Default for Num<A> {
    fn default() -> Self {
        Self { live: DotFun::default() }
    }
}

dot_store!(Num<A: Actor> by A { live: Live<A> });
store_bytes!(Num<A: ActorBytes> by A, "num" { live: DotFun<A, Contribution<A>> });

impl<A: Actor> Num<A> {
    /// Returns the number, saturating at the bounds of `i64`, or `None` if it was never written or has been removed.
    #[must_use]
    pub fn value(&self) -> Option<i64> {
        number(self.live.iter())
    }
}

/// Computes the value of a [`Num`] from its live dots.
fn number<'a, A: Actor + 'a>(live: impl Iterator<Item = (&'a Dot<A>, &'a Contribution<A>)> + Clone) -> Option<i64> {
    let tallies = tallies(live.clone());
    let sets = live.filter_map(|(dot, said)| match said {
        Contribution::Set { at, value, .. } => Some(((at, dot), *value)),
        Contribution::Tally(_) | Contribution::Reset(_) => None,
    });
    match sets.max_by_key(|(order, _)| *order) {
        Some((_, set)) => Some(set.saturating_add(tallies.value().whole())),
        None if tallies.is_empty() => None,
        None => Some(tallies.value().whole()),
    }
}

impl<A: Actor> Edit<'_, Num<A>> {
    /// Returns the number, including this edit's changes.
    pub fn value(&mut self) -> Option<i64> {
        number(self.field(|num| &num.live, |num| &mut num.live).everything())
    }

    /// Adds `amount`, which may be negative.
    ///
    /// # Errors
    /// Those of [`Edit::<Counter<A>>::add`].
    pub fn add(&mut self, amount: i64) -> Result<(), Error<A>> {
        increment(self.field(|num| &num.live, |num| &mut num.live), amount.into()).map(drop)
    }

    /// Sets the number, replacing the current value.
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn set(&mut self, value: i64) -> Result<(), Error<A>> {
        let at = self.now();
        let mut place = self.field(|num| &num.live, |num| &mut num.live);
        check_not_advanced(&place)?;
        let seen = marks(place.live());
        place.replace(Contribution::Set { at, value, seen }).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::Counter;
    use crate::Replica;
    use causal::Minter;

    /// Each reset once kept the mark of every run there had ever been.
    #[test]
    fn a_counter_that_is_reset_again_and_again_stays_small() {
        let mut counter = Replica::<Counter<&str>>::new(Minter::once("a"));
        for _ in 0..50 {
            let _ = counter
                .edit(|n| {
                    n.add(1)?;
                    n.clear()
                })
                .unwrap();
        }
        assert!(format!("{:?}", counter.live).len() < 300, "{:?}", counter.live);
    }
}

//! Resettable counters that are exact and use bounded space.
//!
//! One dot per increment is exact but grows without bound. Folding increments into one dot is bounded, but undoes a
//! reset that saw only the older dot (the known anomaly of embedded counters). So each actor keeps *one* live dot per
//! counter, a *tally*, with the running total of its *run* of increments. A reset records the last total that it saw of
//! each run, a *mark*:
//!
//! `value = sum over live tallies of (total - total at the last mark)`. The last mark is the run's newest mark in the
//! tally or in any live reset. A run is named by its first dot, so an actor whose tally was removed starts a new run.
//!
//! Each tally replaces the previous one. If a tally is lost with its author's disk before it is replicated, the tallies
//! before and after it both stay live. Totals are cumulative, so only the latest tally of a run is counted.

use causal::{Actor, Dot};

use crate::Decimal;

/// A position in a run of increments: the actor's event `upto`, at which the run's total was `total`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Mark {
    /// The counter of the last event of the run that was seen; 0 for none.
    pub upto: u64,
    /// The run's total at that event.
    pub total: Decimal,
}

/// One actor's contribution to one counter; its dot is the latest of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Tally {
    /// The counter of the run's first dot.
    pub run: u64,
    /// Sum of all increments of the run.
    pub total: Decimal,
    /// The newest mark of a reset on this run that the actor knew of.
    pub reset: Mark,
}

/// The position up to which a reset has seen one run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Seen<A> {
    /// The first dot of the run.
    pub run: Dot<A>,
    /// The last position seen.
    pub mark: Mark,
}

/// A view of one counter: its live tallies, and the marks of its live resets.
#[derive(Clone, Debug)]
pub struct Tallies<A> {
    live: Vec<(Dot<A>, Tally)>,
    seen: Vec<Seen<A>>,
}

impl<A: Actor> Tallies<A> {
    /// Builds a view from live tallies and the marks of live resets.
    pub fn new<'a>(
        live: impl IntoIterator<Item = (&'a Dot<A>, &'a Tally)>,
        seen: impl IntoIterator<Item = &'a Seen<A>>,
    ) -> Self
    where
        A: 'a,
    {
        let live = live.into_iter().map(|(dot, tally)| (dot.clone(), *tally)).collect();
        let mut view = Self { live, seen: Vec::new() };
        // A mark that has seen no event is a label.
        seen.into_iter().filter(|seen| seen.mark.upto > 0).for_each(|seen| view.see(seen));
        view
    }

    fn see(&mut self, seen: &Seen<A>) {
        match self.seen.iter_mut().find(|known| known.run == seen.run) {
            Some(known) if known.mark.upto < seen.mark.upto => known.mark = seen.mark,
            Some(_) => {}
            None => self.seen.push(seen.clone()),
        }
    }

    fn mark(&self, run: &Dot<A>, own: Mark) -> Mark {
        let known = self.seen.iter().find(|seen| seen.run == *run).map_or(own, |seen| seen.mark);
        if known.upto > own.upto { known } else { own }
    }

    /// Returns whether there is no live tally.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    /// Returns the sum of the increments that no visible reset has seen, saturating at the limits of `i64`.
    #[must_use]
    pub fn value(&self) -> Decimal {
        Decimal::saturating(self.units())
    }

    pub(crate) fn units(&self) -> i128 {
        let counted = self.live.iter().filter(|(dot, tally)| self.is_latest(dot, tally)).map(|(dot, tally)| {
            let mark = self.mark(&run_of(dot, tally), tally.reset);
            // A mark at or after this dot covers the whole tally.
            let is_seen = mark.upto >= dot.counter;
            if is_seen { 0 } else { tally.total.units() - mark.total.units() }
        });
        counted.fold(0, i128::saturating_add)
    }

    /// Returns whether this is the latest live tally of its run.
    fn is_latest(&self, dot: &Dot<A>, tally: &Tally) -> bool {
        let is_later = |(other, later): &(Dot<A>, Tally)| {
            other.actor == dot.actor && later.run == tally.run && other.counter > dot.counter
        };
        !self.live.iter().any(is_later)
    }

    /// Returns the tally that adds `amount` to the actor's total under the new `dot`, and the dot that it replaces.
    /// Returns `None` if the total would overflow.
    #[must_use]
    pub fn increment(&self, dot: &Dot<A>, amount: Decimal) -> Option<(Tally, Option<Dot<A>>)> {
        let Some((last, tally)) = self.live.iter().rev().find(|(live, _)| live.actor == dot.actor) else {
            return Some((Tally { run: dot.counter, total: amount, reset: Mark::default() }, None));
        };
        let total = tally.total.checked_add(amount)?;
        let reset = self.mark(&run_of(last, tally), tally.reset);
        Some((Tally { run: tally.run, total, reset }, Some(last.clone())))
    }

    /// Returns the marks that a reset of this counter must record: each live run up to its latest dot, and the marks of
    /// earlier resets.
    #[must_use]
    pub fn reset(&self) -> Vec<Seen<A>> {
        let mut all = self.clone();
        for (dot, tally) in &self.live {
            all.see(&Seen { run: run_of(dot, tally), mark: Mark { upto: dot.counter, total: tally.total } });
        }
        all.seen.sort_by(|x, y| x.run.cmp(&y.run));
        all.seen
    }

    /// Returns whether the value of a live tally still depends on this mark.
    #[must_use]
    pub fn needs(&self, seen: &Seen<A>) -> bool {
        self.live.iter().any(|(dot, tally)| run_of(dot, tally) == seen.run && tally.reset.upto < seen.mark.upto)
    }
}

fn run_of<A: Clone>(dot: &Dot<A>, tally: &Tally) -> Dot<A> {
    Dot { actor: dot.actor.clone(), counter: tally.run }
}

#[cfg(test)]
mod tests {
    use causal::Dot;

    use super::{Mark, Tallies, Tally};

    /// A node counts to 8, and its tally of 7 is lost with its disk. Nothing then replaces the tally of 6, which must
    /// not be added to that of 8.
    #[test]
    fn only_the_latest_tally_counts_when_an_intermediate_one_was_lost() {
        let tally = |total: i64| Tally { run: 24, total: total.into(), reset: Mark::default() };
        let (six, eight, other) = (Dot::new(1, 84), Dot::new(1, 99), Dot::new(2, 13));
        let others = Tally { run: 9, total: 2.into(), reset: Mark::default() };
        let live = [(&six, &tally(6)), (&eight, &tally(8)), (&other, &others)];
        assert_eq!(Tallies::new(live, []).value(), 10.into());
        // A reset that has seen all of it leaves nothing of it, whichever of the two is still heard of.
        let reset = Tallies::new(live, []).reset();
        for late in [(&six, &tally(6)), (&eight, &tally(8))] {
            let seen = Tallies::new([late], &reset);
            assert_eq!(seen.value(), 0.into());
        }
    }
}

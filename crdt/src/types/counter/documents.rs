//! The entries that only the counter of a JSON number has. A plain counter ignores them.
//!
//! An assignment holds the bits of a float: the sum of an actor's amounts beyond the digits of a [`Decimal`]. A reset without
//! marks says that the increments were made on a number that had been set. One whose marks have seen no event is a *label*.

use causal::{Actor, CausalContext, Dot, Hlc};

#[cfg(feature = "hub")]
use crate::kernel::rebase::Rebase;
use crate::kernel::renaming::Renaming;
use crate::types::counter::{Contribution, Counter};
use crate::{Decimal, Edit, Error, Payload as _, Seen};
#[cfg(feature = "hub")]
use crate::{Mark, Tally};

fn label_in<A>(entry: &Contribution<A>) -> Option<&[Seen<A>]> {
    let Contribution::Reset(marks) = entry else { return None };
    marks.first().is_some_and(|first| first.mark.upto == 0).then_some(marks)
}

fn remainder_in<A>(entry: &Contribution<A>) -> Option<f64> {
    let Contribution::Set { value, .. } = entry else { return None };
    Some(f64::from_bits(value.cast_unsigned())).filter(|remainder| remainder.abs() < 1.0)
}

fn run_of<A: Actor>(dot: &Dot<A>, entry: &Contribution<A>) -> Option<Dot<A>> {
    if let Contribution::Tally(tally) = entry { Some(Dot { counter: tally.run, ..dot.clone() }) } else { None }
}

impl<A: Actor> Counter<A> {
    pub(crate) fn labels(&self) -> impl Iterator<Item = (&Dot<A>, &[Seen<A>])> {
        self.live.iter().filter_map(|(dot, entry)| Some((dot, label_in(entry)?)))
    }

    /// Iterates over the dots of the resets and labels.
    pub(crate) fn resets(&self) -> impl Iterator<Item = &Dot<A>> {
        self.live.iter().filter(|(_, entry)| entry.is_hidden()).map(|(dot, _)| dot)
    }

    /// Iterates over the dots that increments have written.
    pub(crate) fn increments(&self) -> impl Iterator<Item = &Dot<A>> {
        self.live.iter().filter(|(_, entry)| entry.seen().is_empty()).map(|(dot, _)| dot)
    }

    /// Iterates over the dots of the resets that have taken back increments.
    pub(crate) fn resets_of_totals(&self) -> impl Iterator<Item = &Dot<A>> {
        let resets = self.live.iter().filter(|(_, entry)| entry.is_hidden());
        resets.filter(|(_, entry)| entry.seen().iter().any(|seen| seen.mark.upto > 0)).map(|(dot, _)| dot)
    }

    /// Iterates over the dots of the resets that have taken back one of these tallies.
    pub(crate) fn resets_of(&self, tallies: &CausalContext<A>) -> impl Iterator<Item = Dot<A>> {
        let is_named =
            |seen: &Seen<A>| seen.mark.upto > 0 && tallies.contains(&Dot::new(seen.run.actor.clone(), seen.mark.upto));
        self.live.iter().filter(move |(_, entry)| entry.seen().iter().any(is_named)).map(|(dot, _)| dot.clone())
    }

    /// Iterates over the dots of the tallies, each with the first dot of its run.
    pub(crate) fn runs(&self) -> impl Iterator<Item = (Dot<A>, Dot<A>)> {
        self.live.iter().filter_map(|(dot, entry)| Some((dot.clone(), run_of(dot, entry)?)))
    }

    /// Returns the entry that resets its increments, if it has any.
    pub(crate) fn to_reset(&self) -> Option<Contribution<A>> {
        Contribution::cleared(self.live.iter())
    }

    pub(crate) fn entries(&self) -> usize {
        self.live.len()
    }

    /// Returns a copy under other dots, with what `label` makes of each label.
    pub(crate) fn renamed_with(
        &self,
        renaming: &Renaming<A>,
        label: impl Fn(&[Seen<A>]) -> Option<Vec<Seen<A>>>,
    ) -> Self {
        let copy = |(dot, entry): (&Dot<A>, &Contribution<A>)| match label_in(entry) {
            Some(marks) => Some((renaming.dot(dot), Contribution::Reset(label(marks)?))),
            None => Some((renaming.dot(dot), entry.renamed(dot, renaming))),
        };
        Self { live: self.live.iter().filter_map(copy).collect() }
    }

    /// Returns the sum beyond the digits of [`Self::exact`], if the number must be a float.
    pub(crate) fn remainder(&self) -> Option<f64> {
        self.live.iter().filter_map(|(_, entry)| remainder_in(entry)).reduce(|sum, it| sum + it)
    }

    /// Returns whether the increments were made on more than is left: on a number that was set, or on earlier increments.
    pub(crate) fn had_base(&self) -> bool {
        let marks = || self.live.iter().flat_map(|(_, entry)| entry.seen()).filter(|seen| seen.mark.upto > 0);
        self.live.iter().any(|(dot, entry)| match entry {
            Contribution::Reset(marks) => marks.is_empty(),
            _ => run_of(dot, entry).is_some_and(|run| marks().any(|seen| seen.run == run)),
        })
    }
}

impl<A: Actor> Edit<'_, Counter<A>> {
    pub(crate) fn put(&mut self, entry: Contribution<A>) -> Result<(), Error<A>> {
        self.field(|counter| &counter.live, |counter| &mut counter.live).mint(|_| entry).map(drop)
    }

    pub(crate) fn add_label(&mut self, marks: Vec<Seen<A>>) -> Result<(), Error<A>> {
        self.put(Contribution::Reset(marks))
    }

    pub(crate) fn remove_label(&mut self, dot: Dot<A>) {
        self.field(|counter| &counter.live, |counter| &mut counter.live).supersede(dot);
    }

    /// Like [`Self::clear`], and keeps the labels that `stays` selects.
    pub(crate) fn clear_except(&mut self, stays: impl Fn(&[Seen<A>]) -> bool) -> Result<(), Error<A>> {
        let mut place = self.field(|counter| &counter.live, |counter| &mut counter.live);
        Contribution::check_seen(&place)?;
        let reset = if place.session.is_erasing { None } else { Contribution::cleared(place.live()) };
        let new = reset.map(|reset| place.mint(|_| reset)).transpose()?;
        place.discard(|dot, entry| Some(dot) != new.as_ref() && !label_in(entry).is_some_and(&stays));
        Ok(())
    }

    /// Adds an amount with a remainder, to a number that has or has not been set.
    pub(crate) fn add_to(&mut self, has_base: bool, amount: Decimal, remainder: Option<f64>) -> Result<(), Error<A>> {
        let actor = self.actor().clone();
        let mut place = self.field(|counter| &counter.live, |counter| &mut counter.live);
        let own = place.everything().filter(|(dot, it)| dot.actor == actor && !matches!(it, Contribution::Reset(_)));
        let own: Vec<_> = own.map(|(dot, entry)| (dot.clone(), remainder_in(entry))).collect();
        if amount != Decimal::default() || remainder.is_none() {
            super::increment(place.reborrow(), amount)?;
        }
        if let Some(remainder) = remainder {
            let sum = own.iter().filter_map(|(_, remainder)| *remainder).fold(remainder, |sum, it| sum + it);
            place.mint(|_| Contribution::Set { at: Hlc(0), value: sum.to_bits().cast_signed(), seen: Vec::new() })?;
            own.iter().filter(|(_, it)| it.is_some()).for_each(|(dot, _)| place.supersede(dot.clone()));
        }
        if has_base && own.is_empty() {
            place.mint(|_| Contribution::Reset(Vec::new()))?;
        }
        Ok(())
    }
}

#[cfg(feature = "hub")]
impl<A: Actor> Counter<A> {
    pub(crate) fn to_float(&self) -> f64 {
        self.exact().to_float()
    }

    /// Iterates over the totals that it knows of each run of increments.
    pub(crate) fn totals(&self) -> impl Iterator<Item = Seen<A>> {
        self.live.iter().flat_map(|(dot, entry)| {
            let own = run_of(dot, entry).into_iter().flat_map(move |run| {
                let Contribution::Tally(tally) = entry else { unreachable!("only a tally has a run") };
                [Mark { upto: dot.counter, total: tally.total }, tally.reset]
                    .map(|mark| Seen { run: run.clone(), mark })
            });
            own.chain(entry.seen().iter().cloned()).filter(|seen| seen.mark.upto > 0)
        })
    }

    /// Like [`Self::rebased`], for a counter that can have no sibling. If the amount of some increments is not known, the sum
    /// becomes what this replica has shown.
    pub(crate) fn rebased_whole(&self, theirs: &Self, rebase: &Rebase<A>) -> Self {
        let (mut delta, uncounted) = self.rebased(theirs, rebase);
        let missing = self.exact().checked_sub(theirs.exact()).and_then(|rest| rest.checked_sub(delta.exact()));
        if let Some((dot, total)) = uncounted.zip(missing) {
            let tally = Tally { run: dot.counter, total, reset: Mark::default() };
            delta.live.insert(dot, Contribution::Tally(tally));
        }
        delta
    }

    /// Returns a delta for `theirs` with all that gets a new name, and an unused new dot if some increments are left out
    /// because their amount is not known.
    pub(crate) fn rebased(&self, theirs: &Self, rebase: &Rebase<A>) -> (Self, Option<Dot<A>>) {
        let is_shared = |seen: &Seen<A>| rebase.new_name(&Dot::new(seen.run.actor.clone(), seen.mark.upto)).is_none();
        let (mut delta, mut uncounted) = (Self { live: rebase.place(&self.live) }, None);
        for (dot, entry) in self.live.iter() {
            let Some(new) = rebase.new_name(dot) else { continue };
            if let Some(marks) = label_in(entry) {
                let renamed = |it: &Seen<A>| Seen { run: rebase.new_name(&it.run).unwrap_or(it.run.clone()), ..*it };
                delta.live.retain(|other, _| *other != new);
                delta.live.insert(new, Contribution::Reset(marks.iter().map(renamed).collect()));
                continue;
            }
            let Some((run, Contribution::Tally(tally))) = run_of(dot, entry).zip(Some(entry)) else {
                if !entry.seen().is_empty() {
                    let marks: Vec<_> = entry.seen().iter().filter(|seen| is_shared(seen)).cloned().collect();
                    delta.live.retain(|other, _| *other != new);
                    if let Contribution::Set { at, value, .. } = *entry {
                        delta.live.insert(new, Contribution::Set { at, value, seen: marks });
                    } else if !marks.is_empty() {
                        delta.live.insert(new, Contribution::Reset(marks));
                    }
                }
                continue;
            };
            let in_theirs: Vec<_> = theirs.totals().filter(|seen| seen.run == run).collect();
            let resets = self.totals().filter(|seen| seen.run == run && seen.mark.upto < dot.counter);
            // The other state may have continued the run beyond all dots of this one.
            let is_common = |seen: &&Seen<A>| rebase.shared.contains(&Dot::new(run.actor.clone(), seen.mark.upto));
            let known = in_theirs.iter().filter(is_common).cloned().chain(resets).map(|seen| seen.mark);
            let base = known.chain(rebase.totals.get(&run).copied()).max_by_key(|mark| mark.upto);
            // If one of the increments was withdrawn, then those after it have begun a new run.
            let is_part =
                |other: Dot<A>| other.actor == run.actor && (run.counter..=dot.counter).contains(&other.counter);
            let continued = theirs.live.iter().filter(|(dot, entry)| run_of(dot, entry).is_some_and(is_part));
            rebase.kept.borrow_mut().extend(continued.map(|(dot, _)| dot.clone()));
            delta.live.retain(|other, _| *other != new);
            let is_known = base.is_some() || in_theirs.is_empty() || rebase.new_name(&run).is_some();
            match tally.total.checked_sub(base.unwrap_or_default().total) {
                Some(total) if is_known => {
                    let tally = Tally { run: new.counter, total, reset: Mark::default() };
                    delta.live.insert(new, Contribution::Tally(tally));
                }
                _ => uncounted = Some(new),
            }
        }
        (delta, uncounted)
    }
}

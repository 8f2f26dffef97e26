//! Dot stores: structures of live dots. They have no causal context of their own, only the one at the root.
//!
//! A data type is a dot store with operations and a way to read it. Only the root mints, so an entry that is removed
//! and recreated never reuses a counter. (Almeida, Shoker, Baquero 2018, section 7.)

use causal::{Actor, CausalContext, Dot, DotFun, DoubleSpentDot, Hlc};

use crate::kernel::renaming::Renaming;
use crate::kernel::repair::{Findings, Merge, Repair};
use crate::kernel::runs::{VisitRun, run_of};
use crate::kernel::session::Rename;
use crate::kernel::stable::Cut;
use crate::kernel::undo::{Renames, revert_place};
use crate::{Edit, Error};

/// A value that a live dot can carry.
pub trait Payload<A>: Clone + PartialEq {
    /// Returns the payload's timestamp, or zero. A replica can reject incoming timestamps that are too far in the
    /// future.
    fn stamp(&self) -> Hlc {
        Hlc(0)
    }

    /// Returns the payload to leave behind when a place holding `live` is cleared, if the removal must be recorded.
    fn cleared<'a>(live: impl Iterator<Item = (&'a Dot<A>, &'a Self)> + Clone) -> Option<Self>
    where
        Self: 'a,
        A: 'a,
    {
        let _ = live;
        None
    }

    /// Checks that the writes a token's client has seen can be removed without removing any others.
    ///
    /// # Errors
    /// [`Error::Stale`] if they cannot.
    fn check_seen(place: &Edit<'_, DotFun<A, Self>>) -> Result<(), Error<A>>
    where
        A: Actor,
    {
        let _ = place;
        Ok(())
    }

    /// Returns whether the payload is only bookkeeping. A place that holds only such payloads reads as empty.
    fn is_hidden(&self) -> bool {
        false
    }

    /// See [`DotStore::renumbered`].
    #[doc(hidden)]
    fn renumbered(&self, _number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        None
    }

    /// Returns the payload for the copy of `dot`. See [`DotStore::renamed`].
    #[doc(hidden)]
    #[must_use]
    fn renamed(&self, _dot: &Dot<A>, _renaming: &Renaming<A>) -> Self {
        self.clone()
    }

    /// See [`DotStore::revert`].
    #[doc(hidden)]
    fn revert(
        place: &mut Edit<'_, DotFun<A, Self>>,
        step: [&DotFun<A, Self>; 2],
        renames: &mut Renames<A>,
    ) -> Result<(), Error<A>>
    where
        A: Actor,
    {
        revert_place(place, step, renames)
    }
}

/// A structure of live dots.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a replicated type",
    note = "a plain value goes into a register, such as `LwwRegister<{Self}>`; a struct needs `#[derive(Crdt)]`"
)]
pub trait DotStore: Clone + Default + PartialEq {
    /// The type that identifies writers.
    type Actor: Actor;

    /// Whether dots can carry different payloads.
    const HAS_PAYLOADS: bool;

    /// Whether it finds the conflicts of the lists inside it even where those do not show, as a JSON value does.
    #[doc(hidden)]
    const FINDS_HIDDEN_CONFLICTS: bool = false;

    /// Whether it is a derived struct, whose fields belong together. A `Map` does not show a part of one.
    #[doc(hidden)]
    const IS_RECORD: bool = false;

    /// Checks that dots live at the same place in both stores have equal payloads.
    ///
    /// [`State`](crate::State) also checks that no dot is at two different places.
    ///
    /// # Errors
    /// [`DoubleSpentDot`] with the first dot whose payloads differ.
    fn agrees(&self, other: &Self) -> Result<(), DoubleSpentDot<Self::Actor>>;

    /// Merges a whole state that [agrees](Self::agrees). Dots that it has seen but no longer holds are removed.
    fn join(&mut self, own: &CausalContext<Self::Actor>, other: &Self, theirs: &CausalContext<Self::Actor>);

    /// Merges a delta that [agrees](Self::agrees): only the entries it names are touched. O(entries of the delta).
    fn join_delta(&mut self, own: &CausalContext<Self::Actor>, delta: &Self, theirs: &CausalContext<Self::Actor>);

    /// Joins another delta that [agrees](Self::agrees) into this one. Touched entries are kept even if they become
    /// empty.
    fn group(&mut self, own: &CausalContext<Self::Actor>, other: &Self, theirs: &CausalContext<Self::Actor>);

    /// Returns whether the store has no live dots.
    fn is_bottom(&self) -> bool;

    /// Visits every live dot.
    fn each_dot(&self, visit: &mut dyn FnMut(&Dot<Self::Actor>));

    /// Visits every live dot that is hidden until its anchors arrive, as in a sequence.
    fn each_waiting(&self, visit: &mut dyn FnMut(&Dot<Self::Actor>)) {
        let _ = visit;
    }

    /// Returns whether the store has visible contents. Some live dots are only bookkeeping.
    fn shows(&self) -> bool;

    /// Removes everything at a place.
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if a dot is needed to record the removal and none can be minted.
    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<Self::Actor>>;

    /// Returns the store restricted to `dots`, without empty entries.
    #[must_use]
    fn part(&self, dots: &CausalContext<Self::Actor>) -> Self;

    /// Returns the greatest timestamp in the store.
    fn latest(&self) -> Hlc;

    /// Records, in an edit's delta, that the edit needs everything under this place and not only the touched entries.
    fn list(&mut self) {}

    /// Returns the live dots.
    #[must_use]
    fn dots(&self) -> CausalContext<Self::Actor> {
        let mut dots = Vec::new();
        self.each_dot(&mut |dot| dots.push(dot.clone()));
        dots.sort_unstable(); // in order, each is appended in O(1)
        dots.into_iter().collect()
    }

    /// Visits the dots, live or of tombstones, that `other` does not hold at the same place.
    #[doc(hidden)]
    fn each_stray(&self, other: &Self, visit: &mut VisitRun<'_, Self::Actor>) {
        self.dots().minus(&other.dots()).runs().for_each(|(actor, run)| visit(actor, run));
    }

    /// Visits the dots of bookkeeping that no merge needs any more.
    #[doc(hidden)]
    fn each_garbage(&self, _cut: &Cut<Self::Actor>, _visit: &mut VisitRun<'_, Self::Actor>) {}

    /// Returns a copy with every counter and amount passed through `number`, if the store holds only bookkeeping. Maps
    /// keep removed entries as such numbers.
    #[doc(hidden)]
    fn renumbered(&self, _number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        self.is_bottom().then(Self::default)
    }

    /// Returns a delta with the same contents under other dots, if the store can be copied.
    #[doc(hidden)]
    fn renamed(&self, _renaming: &Renaming<Self::Actor>) -> Option<Self> {
        self.is_bottom().then(Self::default)
    }

    /// Notes what a [repair](Self::repair) needs to know of a delta that this state is about to merge.
    #[doc(hidden)]
    fn observe(&self, _delta: &Self, _merge: &Merge<'_, Self::Actor>, _findings: &mut Findings<Self::Actor>) {}

    /// Returns the entries that the next step of a repair touches, if this state needs one.
    #[doc(hidden)]
    fn repair(&self, _repair: &mut Repair<'_, Self::Actor>) -> Option<Self> {
        None
    }

    /// Takes out of the draft of a migration the moves that are better made by an edit. A rerun passes the present state.
    #[doc(hidden)]
    fn postpone_renames(
        _root: &mut Edit<'_, Self>,
        _present: Option<&Self>,
    ) -> Result<Vec<Rename<Self::Actor>>, Error<Self::Actor>> {
        Ok(Vec::new())
    }

    /// Makes one of those moves.
    #[doc(hidden)]
    fn make_rename(_root: &mut Edit<'_, Self>, _rename: &Rename<Self::Actor>) -> Result<(), Error<Self::Actor>> {
        Ok(())
    }

    /// Returns the ids of the moves that have made a rename, and have taken some of these dots.
    #[doc(hidden)]
    fn moves_of_rename(
        &self,
        _rename: &Rename<Self::Actor>,
        _dots: &CausalContext<Self::Actor>,
    ) -> Vec<Dot<Self::Actor>> {
        Vec::new()
    }

    /// Returns the live contents that merging `delta` will remove.
    #[doc(hidden)]
    #[must_use]
    fn removed_by(&self, _delta: &Self, removal: &Removal<Self::Actor>) -> Self {
        self.part(&removal.dots)
    }

    /// Undoes an earlier edit, given what it added and what it removed. It must be the only step of its edit.
    #[doc(hidden)]
    fn revert(
        _place: &mut Edit<'_, Self>,
        step: [&Self; 2],
        _renames: &mut Renames<Self::Actor>,
    ) -> Result<(), Error<Self::Actor>> {
        let refusal = || Error::Records(format!("{} cannot undo edits", std::any::type_name::<Self>()));
        if step.into_iter().all(Self::is_bottom) { Ok(()) } else { Err(refusal()) }
    }
}

/// Questions about a part of a state.
pub(crate) trait Part: DotStore {
    /// Returns whether it would show anything beside the rest of its state.
    fn holds_values(&self) -> bool {
        let mut has_unplaced = false;
        self.each_waiting(&mut |_| has_unplaced = true);
        has_unplaced || self.shows()
    }
}

impl<S: DotStore> Part for S {}

/// The dots that a delta removes.
#[derive(Debug)]
pub struct Removal<A> {
    pub(crate) dots: CausalContext<A>,
    /// Whether they all lie under the entries that it names.
    pub(crate) is_named: bool,
    pub(crate) purpose: Purpose,
}

/// Why removals are collected. It decides which hidden ones are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Reports no hidden removal, because an undo restores only what has shown.
    Undo,
    /// Reports the places at which a hidden removal can change a value or a conflict.
    Events,
    /// Reports every removal, also of bookkeeping.
    AllDots,
}

impl<A> Removal<A> {
    pub(crate) fn includes_hidden(&self) -> bool {
        self.purpose == Purpose::AllDots
    }
}

/// Returns whether two payloads differ. Those that are unequal to themselves, such as NaN, do not.
#[expect(clippy::eq_op, reason = "it finds values that are unequal to themselves")]
pub(crate) fn differ<V: PartialEq>(one: &V, other: &V) -> bool {
    one != other && (one == one || other == other)
}

/// A set of live dots without payloads.
pub type DotSet<A> = DotFun<A, ()>;

impl<A> Payload<A> for () {}
impl<A> Payload<A> for bool {}

impl<A: Actor, V: Payload<A>> DotStore for DotFun<A, V> {
    type Actor = A;

    const HAS_PAYLOADS: bool = size_of::<V>() > 0;

    fn agrees(&self, other: &Self) -> Result<(), DoubleSpentDot<A>> {
        let differs = |(dot, value): &(&Dot<A>, &V)| self.get(dot).is_some_and(|mine| differ(mine, value));
        other.iter().find(differs).map_or(Ok(()), |(dot, _)| Err(DoubleSpentDot(dot.clone())))
    }

    fn join(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        if DotFun::join(self, own, other, theirs).is_err() {
            debug_assert!(self.agrees(other).is_ok(), "joined without asking whether the payloads agree");
            // Without assertions, our payload stays.
            self.retain(|dot, _| other.get(dot).is_some() || !theirs.contains(dot));
            let news = other.iter().filter(|(dot, _)| !own.contains(dot));
            news.for_each(|(dot, value)| self.insert(dot.clone(), value.clone()));
        }
    }

    fn join_delta(&mut self, own: &CausalContext<A>, delta: &Self, theirs: &CausalContext<A>) {
        DotStore::join(self, own, delta, theirs);
    }

    fn group(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        DotStore::join(self, own, other, theirs);
    }

    fn is_bottom(&self) -> bool {
        self.is_empty()
    }

    fn each_dot(&self, visit: &mut dyn FnMut(&Dot<A>)) {
        DotFun::dots(self).for_each(visit);
    }

    fn shows(&self) -> bool {
        self.iter().any(|(_, payload)| !payload.is_hidden())
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<A>> {
        V::check_seen(place)?;
        match V::cleared(place.live()).filter(|_| !place.session.is_erasing) {
            Some(left) => place.replace(left).map(drop),
            None => {
                place.discard(|_, _| true);
                Ok(())
            }
        }
    }

    fn part(&self, dots: &CausalContext<A>) -> Self {
        let kept = self.iter().filter(|(dot, _)| dots.contains(dot));
        kept.map(|(dot, value)| (dot.clone(), value.clone())).collect()
    }

    fn latest(&self) -> Hlc {
        self.iter().map(|(_, value)| value.stamp()).max().unwrap_or_default()
    }

    fn each_stray(&self, other: &Self, visit: &mut VisitRun<'_, A>) {
        DotFun::dots(self).filter(|dot| other.get(dot).is_none()).for_each(|dot| visit(&dot.actor, run_of(dot, 1)));
    }

    fn each_garbage(&self, cut: &Cut<A>, visit: &mut VisitRun<'_, A>) {
        if !self.shows() && DotFun::dots(self).all(|dot| cut.seen.contains(dot)) {
            self.each_stray(&Self::new(), visit);
        }
    }

    fn renumbered(&self, number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        let entry = |(dot, value): (&Dot<A>, &V)| {
            Some((Dot { actor: dot.actor.clone(), counter: number(dot.counter) }, value.renumbered(number)?))
        };
        self.iter().map(entry).collect()
    }

    fn renamed(&self, renaming: &Renaming<A>) -> Option<Self> {
        Some(self.iter().map(|(dot, value)| (renaming.dot(dot), value.renamed(dot, renaming))).collect())
    }

    fn revert(place: &mut Edit<'_, Self>, step: [&Self; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        V::revert(place, step, renames)
    }
}

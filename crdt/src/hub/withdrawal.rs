//! Takes back a refused edit, and the later edits that depend on it.
//!
//! The device starts from the node's state, and [replays](crate::kernel::replay) its later edits one by one. Each stays an edit of its
//! own, so the check still sees them as the user has made them.

use causal::ActorId;
use serde_json::Value;

use crate::hub::content::Synced;
use crate::hub::rejected::RejectedChange;
use crate::kernel::renaming::{FIRST_DEFAULT, from_counter};
use crate::kernel::repair::Address;
use crate::kernel::replay::{Dependent, Dots, Replay, Restarts, Sides};
use crate::kernel::twins::held;
use crate::sync::history::Source;
use crate::types::json::relocation::WithdrawnMove;
use crate::{Delta, Json, State};

/// The operations on the edits of a document, in the form that a node has.
pub(super) trait Replayable: Synced {
    /// The record of a withdrawn move.
    type Move;
    /// The address of a text.
    type Place: PartialEq;

    fn replayed(sides: Sides<'_, Self>, replay: &mut Replay<'_>) -> Result<Self, Dependent>;

    /// Returns the dots that an edit has written for all later ones, besides defaults.
    fn lasting_dots(&self) -> Dots {
        Dots::new()
    }

    /// Adds the moves of a delta that is withdrawn after the edits that have added `gone`.
    fn add_moves(&self, _gone: &Dots, _moves: &mut Vec<Self::Move>) {}

    /// See [`Json::move_without_withdrawn`].
    fn move_without_withdrawn(
        _edit: &mut Delta<Self>,
        _withdrawn: &mut Delta<Self>,
        _now: &Self,
        _gone_and_back: [&mut Dots; 2],
    ) {
    }

    /// See [`WithdrawnMove::split`].
    fn split(
        _moved: &Self::Move,
        _edit: &Delta<Self>,
        _withdrawn_and_now: [&Self; 2],
        _gone: &Dots,
    ) -> Result<Option<[Delta<Self>; 2]>, Dependent> {
        Ok(None)
    }

    /// Describes withdrawn edits, given the document with and without them, what they have added, and what they have removed.
    fn describe(with_and_without: [&Self; 2], effect: [&Self; 2]) -> Vec<RejectedChange>;

    /// Returns the value, and the number of conflicts.
    fn shown(&self) -> Value;

    /// Returns the text in which a delta types, if that is all it does.
    fn place_of_typing(delta: &Delta<Self>) -> Option<Self::Place>;
}

impl Replayable for Json {
    type Move = WithdrawnMove;
    type Place = Address<ActorId>;

    fn replayed(sides: Sides<'_, Self>, replay: &mut Replay<'_>) -> Result<Self, Dependent> {
        Self::replayed(sides, replay)
    }

    fn add_moves(&self, gone: &Dots, moves: &mut Vec<WithdrawnMove>) {
        WithdrawnMove::add_all(self, gone, moves);
    }

    fn move_without_withdrawn(
        edit: &mut Delta<Self>,
        withdrawn: &mut Delta<Self>,
        now: &Self,
        gone_and_back: [&mut Dots; 2],
    ) {
        Self::move_without_withdrawn(edit, withdrawn, now, gone_and_back);
    }

    fn split(
        moved: &WithdrawnMove,
        edit: &Delta<Self>,
        withdrawn_and_now: [&Self; 2],
        gone: &Dots,
    ) -> Result<Option<[Delta<Self>; 2]>, Dependent> {
        moved.split(edit, withdrawn_and_now, gone)
    }

    fn describe(with_and_without: [&Self; 2], effect: [&Self; 2]) -> Vec<RejectedChange> {
        Self::describe(with_and_without, effect)
    }

    fn shown(&self) -> Value {
        [self.to_value(), self.all_conflicts().len().into()].into()
    }

    fn place_of_typing(delta: &Delta<Self>) -> Option<Self::Place> {
        delta.touched().place_of_typing(delta.context())
    }
}

/// The unsent edits of a device, as far as they have been withdrawn or kept.
pub(super) struct Withdrawal<P: Replayable> {
    /// The node's state with all of them, and with those that are kept.
    with: State<P>,
    without: State<P>,
    /// The sum of the withdrawn edits, without what kept ones have overwritten.
    withdrawn: Delta<P>,
    /// The sum of those that the user has made.
    listed: Delta<P>,
    /// The dots that the withdrawn edits have added, and those that they have removed.
    gone: Dots,
    back: Dots,
    /// The defaults and names that came with withdrawn edits. The next kept edit brings them.
    lasting: Delta<P>,
    restarts: Restarts,
    moves: Vec<P::Move>,
    /// Whether the last kept edit has removed what a withdrawn one had written.
    has_overwritten: bool,
}

/// An unsent edit.
pub(super) struct Unsent<P: Replayable> {
    pub(super) delta: Delta<P>,
    pub(super) source: Source,
    pub(super) is_refused: bool,
}

/// Joins a delta of a device into others of the same device, which have spent no dot twice.
fn add<P: Replayable>(sum: &mut Delta<P>, delta: &Delta<P>) {
    let grouped = sum.group(delta);
    debug_assert!(grouped.is_ok(), "the device has merged both");
}

impl<P: Replayable> Withdrawal<P> {
    /// Takes all edits, and returns each as it is kept.
    ///
    /// An undo that would bring a withdrawn value back is withdrawn. So must be the edit that it undoes, which may have removed far
    /// more than that value. That is known only afterwards, so the edits are then taken again.
    pub(super) fn of(at_node: &State<P>, mut edits: Vec<Unsent<P>>) -> (Self, Vec<Option<Delta<P>>>) {
        loop {
            let mut withdrawal = Self::new(at_node.clone());
            let mut all = Vec::new();
            // For each edit that is not undone, its index if it has overwritten a withdrawn one.
            let mut undoable = Vec::new();
            let mut undone = Vec::new();
            for (at, edit) in edits.iter().enumerate() {
                let kept = withdrawal.take(&edit.delta, edit.source, edit.is_refused);
                match edit.source {
                    Source::Edit => undoable.push((kept.is_some() && withdrawal.has_overwritten).then_some(at)),
                    Source::Undo if kept.is_none() && !edit.delta.touched().dots().is_empty() => {
                        undone.extend(undoable.pop().flatten());
                    }
                    Source::Undo => _ = undoable.pop_if(|latest| latest.is_none()),
                    Source::Repair => {}
                }
                all.push(kept);
            }
            if undone.is_empty() {
                return (withdrawal, all);
            }
            undone.into_iter().for_each(|at| edits[at].is_refused = true);
        }
    }

    fn new(at_node: State<P>) -> Self {
        Self {
            with: at_node.clone(),
            without: at_node,
            withdrawn: Delta::default(),
            listed: Delta::default(),
            gone: Dots::new(),
            back: Dots::new(),
            lasting: Delta::default(),
            restarts: Restarts::new(),
            moves: Vec::new(),
            has_overwritten: false,
        }
    }

    /// Takes the next edit, and returns it as it is kept. It is withdrawn if it `is_refused` or depends on a withdrawn one.
    fn take(&mut self, delta: &Delta<P>, source: Source, is_refused: bool) -> Option<Delta<P>> {
        // A repair may have followed from a withdrawn edit. The node makes those that are still needed.
        if source == Source::Repair {
            let _ = self.withdraw(delta);
            return None;
        }
        self.with.take(delta);
        let kept = if is_refused { Err(Dependent) } else { self.keep(delta, source == Source::Undo) };
        if kept.is_err() {
            let edit = self.withdraw(delta);
            add(&mut self.listed, &edit);
        }
        kept.ok()
    }

    /// Returns the delta without what lasts.
    fn withdraw(&mut self, delta: &Delta<P>) -> Delta<P> {
        let news = delta.context().minus(self.without.context()).minus(&self.gone);
        let mut lasting = from_counter(&delta.touched().dots(), FIRST_DEFAULT);
        lasting.union(&delta.touched().lasting_dots());
        let lasting = Delta::new(delta.touched().part(&lasting.intersection(&news)), lasting.intersection(&news));
        self.without.take(&lasting);
        add(&mut self.lasting, &lasting);
        if lasting.context() == delta.context() {
            return Delta::default();
        }
        let mut store = delta.touched().clone();
        store.group(delta.context(), &P::default(), lasting.context());
        let edit = Delta::new(store, delta.context().minus(lasting.context()));

        edit.touched().add_moves(&self.gone, &mut self.moves);
        self.gone.union(&news.minus(lasting.context()));
        self.back.union(&edit.context().minus(&self.gone));
        add(&mut self.withdrawn, &edit);
        edit
    }

    fn keep(&mut self, delta: &Delta<P>, is_undo: bool) -> Result<Delta<P>, Dependent> {
        let mut outside = delta.clone();
        let mut relocated = Delta::default();
        for moved in &self.moves {
            if let Some([rest, inside]) =
                P::split(moved, &outside, [self.withdrawn.touched(), &self.without], &self.gone)?
            {
                outside = rest;
                add(&mut relocated, &inside);
            }
        }
        if !is_undo {
            P::move_without_withdrawn(
                &mut outside,
                &mut self.withdrawn,
                &self.without,
                [&mut self.gone, &mut self.back],
            );
        }
        let mut replay = Replay {
            gone: &self.gone,
            back: &self.back,
            seen: self.without.context(),
            context: outside.context().clone(),
            restarts: self.restarts.clone(),
            adopted: Dots::new(),
            is_undo,
            is_cleared: false,
        };
        let store = P::replayed([outside.touched(), self.withdrawn.touched(), &self.without], &mut replay)?;
        // Another node may have accepted a withdrawn edit, and another replica may derive one of its dots.
        let context = replay.context.minus(&self.gone.minus(&held(&store)));
        let mut edit = Delta::new(store, context);
        add(&mut edit, &relocated);
        if !self.without.has_anchors_of(edit.touched(), self.without.context()) {
            return Err(Dependent);
        }

        self.restarts = replay.restarts;
        if !replay.adopted.is_empty() {
            let context = self.withdrawn.context().minus(&replay.adopted);
            let mut store = self.withdrawn.touched().clone();
            store.group(self.withdrawn.context(), &P::default(), &replay.adopted);
            self.withdrawn = Delta::new(store, context);
            self.gone = self.gone.minus(&replay.adopted);
        }
        // The user finds the withdrawn members of a moved value at its new place.
        let moved = delta.touched().dots().intersection(&self.gone);
        if !moved.is_empty() {
            add(&mut self.listed, &Delta::new(delta.touched().part(&moved), moved));
        }
        let overwritten = delta.context().intersection(&self.gone).minus(&delta.touched().dots());
        self.has_overwritten = !overwritten.is_empty();
        if self.has_overwritten {
            add(&mut self.withdrawn, &Delta::new(P::default(), overwritten));
        }
        self.without.take(&edit);
        let mut with_lasting = std::mem::take(&mut self.lasting);
        add(&mut with_lasting, &edit);
        Ok(with_lasting)
    }

    /// Describes what the withdrawn edits had changed, unless kept ones have overwritten that.
    pub(super) fn describe(&self) -> Vec<RejectedChange> {
        let removed = self.without.part(&self.back.minus(&self.with.dots()).intersection(&self.without.dots()));
        P::describe([&self.with, &self.without], [&self.listed.touched().part(&self.gone), &removed])
    }
}

/// Describes all edits that only a device has.
pub(super) fn describe_all<P: Replayable>(ours: &State<P>, theirs: &State<P>) -> Vec<RejectedChange> {
    let added = ours.part(&ours.context().minus(theirs.context()));
    P::describe([ours, theirs], [&added, &theirs.part(&theirs.dots().minus(&ours.dots()))])
}

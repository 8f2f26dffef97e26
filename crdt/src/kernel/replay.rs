//! [`Replay`], the rewriting of one edit for a state that lacks some earlier, *withdrawn* edits.
//!
//! The edit keeps its dots and its timestamps, so it is concurrent with exactly the writes that it had not seen. Each store walks three
//! [`Sides`], and only where the withdrawn edits have been.

use causal::{ActorId, CausalContext, Dot, DotFun};

use crate::Decimal;
use crate::btree::BTreeMap;

pub(crate) type Dots = CausalContext<ActorId>;

/// One place in the edit, in the sum of the withdrawn edits, and in the state without those.
pub(crate) type Sides<'s, S> = [&'s S; 3];

/// The edit makes no sense without a withdrawn one.
pub(crate) struct Dependent;

/// For the first dot of a run of increments that has lost one: the counter that names its rest, and the total before that.
pub(crate) type Restarts = BTreeMap<Dot<ActorId>, (u64, Decimal)>;

pub(crate) struct Replay<'w> {
    /// The dots that the withdrawn edits have added.
    pub(crate) gone: &'w Dots,
    /// The dots that they have removed.
    pub(crate) back: &'w Dots,
    /// The context of the state.
    pub(crate) seen: &'w Dots,
    /// The context of the edit, with what it takes over from the withdrawn ones.
    pub(crate) context: Dots,
    pub(crate) restarts: Restarts,
    /// The dots with which withdrawn edits have created the containers that the edit adds to. It creates those itself now.
    pub(crate) adopted: Dots,
    /// An undo that meets a withdrawn edit may be the undo of that one.
    pub(crate) is_undo: bool,
    /// Whether the current place is inside a container that the edit removes.
    pub(crate) is_cleared: bool,
}

impl Replay<'_> {
    /// Returns whether a place holds other values than the edit has found there.
    pub(crate) fn differs<V>(&self, [_, withdrawn, now]: Sides<'_, DotFun<ActorId, V>>) -> bool {
        !withdrawn.is_empty() || now.dots().any(|dot| self.back.contains(dot))
    }

    /// Returns whether the edit adds or removes a value at a place.
    pub(crate) fn writes<V>(&self, [edit, withdrawn, now]: Sides<'_, DotFun<ActorId, V>>) -> bool {
        !edit.is_empty() || withdrawn.dots().chain(now.dots()).any(|dot| self.context.contains(dot))
    }

    /// If the edit writes to a place, it also replaces the values that have come back there.
    pub(crate) fn overwrite<V>(&mut self, sides: Sides<'_, DotFun<ActorId, V>>) -> Result<(), Dependent> {
        if self.writes(sides) && self.differs(sides) {
            self.check_no_undo()?;
            self.context.extend(sides[2].dots().filter(|dot| self.back.contains(dot)).copied());
        }
        Ok(())
    }

    pub(crate) fn check_no_undo(&self) -> Result<(), Dependent> {
        if self.is_undo { Err(Dependent) } else { Ok(()) }
    }

    /// Fails if something would come back inside a container that the edit removes. It may be the only copy of a value whose move is
    /// withdrawn, so the edit must not take it along.
    pub(crate) fn check_none_is_left(&self, inside: &Dots) -> Result<(), Dependent> {
        if self.context.covers(&inside.intersection(self.back)) { Ok(()) } else { Err(Dependent) }
    }
}

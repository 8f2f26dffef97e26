//! Compaction: drops the bookkeeping of removals that every replica has seen.
//!
//! A counter's reset is needed while a concurrent increment can arrive, and a tombstone while a concurrent insertion
//! can. Neither can once every replica has seen the removal and this one has all that they did before. Compaction is a
//! delta that holds those dots in its context and nowhere in its store, so it spreads like any removal.

use causal::CausalContext;

use crate::kernel::runs::collect;
use crate::kernel::twins::held;
use crate::{Delta, Digest, DotStore, Error, State};

/// A stable cut: the dots that every replica has.
#[derive(Debug)]
pub struct Cut<A> {
    pub(crate) seen: CausalContext<A>,
    /// Those of them that are live at no other replica.
    pub(crate) removed: CausalContext<A>,
    pub(crate) keep: Keep,
}

/// The bookkeeping that a compaction spares although the cut allows it to go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Keep {
    Nothing,
    /// The edits that are listed as conflicts.
    Conflicts,
    /// Those, and the records of moves, which the replicas outside the cut need.
    #[cfg_attr(not(feature = "json"), expect(dead_code, reason = "only JSON values move"))]
    ConflictsAndMoves,
}

impl<S: DotStore> State<S> {
    /// Returns the delta that compacts this state, given the digests of all other replicas. O(n).
    pub(crate) fn compaction(&self, others: &[Digest<S>], keep: Keep) -> Result<Delta<S>, Error<S::Actor>> {
        self.cut(others).map(|cut| Delta::from_parts(S::default(), self.garbage(&Cut { keep, ..cut }), false))
    }

    /// Like [`Self::compaction`], and also names the removed dots that have left no bookkeeping. So a replica that merges it
    /// knows that there was a compaction.
    pub(crate) fn erasure(&self, others: &[Digest<S>]) -> Result<Delta<S>, Error<S::Actor>> {
        let cut = Cut { keep: Keep::Conflicts, ..self.cut(others)? };
        let mut dots = cut.removed.minus(&held(&**self));
        dots.union(&self.garbage(&cut));
        Ok(Delta::from_parts(S::default(), dots, false))
    }

    fn garbage(&self, cut: &Cut<S::Actor>) -> CausalContext<S::Actor> {
        collect(|visit| self.each_garbage(cut, visit))
    }

    fn cut(&self, others: &[Digest<S>]) -> Result<Cut<S::Actor>, Error<S::Actor>> {
        let (mut seen, mut live) = (self.context().clone(), CausalContext::new());
        for (context, theirs) in others.iter().map(Digest::parts) {
            if !self.context().covers(context) {
                return Err(Error::Behind);
            }
            seen = seen.intersection(context);
            live.union(theirs);
        }
        Ok(Cut { removed: seen.minus(&live), seen, keep: Keep::Nothing })
    }
}

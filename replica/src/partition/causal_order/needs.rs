//! Computes the needs of this node's deltas and pages, and tracks those of its own copy.

use crate::id::Dot;
use crate::partition::Partition;
use crate::residual::Residual;
use crate::vector_clock::Context;

/// Returns all needs of a delta: the given ones, and its author's previous event.
pub(in crate::partition) fn with_previous_dot(needs: &Context, first: &Dot) -> Context {
    let mut all = needs.clone();
    all.extend(previous_dot(first));
    all
}

pub(super) fn previous_dot(dot: &Dot) -> Option<Dot> {
    (dot.counter > 1).then(|| Dot { counter: dot.counter - 1, ..*dot })
}

impl Partition {
    /// Returns the needs of the delta that this node has just made, apart from its previous event. Those of earlier
    /// deltas need not be repeated.
    pub(crate) fn take_delta_needs(&mut self) -> Residual {
        if self.announced.is_current && self.waiting.needs.is_empty() {
            return Residual::default();
        }
        let mut applied = self.own_needs();
        applied.union(&self.meta.clock);
        let needs = self.announced.clock.lacking(&applied).minus(&Context::everything_of(&self.me));
        self.announced.clock = applied;
        self.announced.is_current = true;
        needs.into()
    }

    /// Returns the events that this copy lacks, although it holds writes that follow them.
    pub(crate) fn own_needs(&self) -> Context {
        let mut needs = self.waiting.needs.clone();
        self.waiting.step_goal.iter().for_each(|goal| needs.union(&self.unmet(goal)));
        needs
    }

    pub(super) fn unmet(&self, needs: &Context) -> Context {
        self.meta.clock.lacking(needs).minus(&self.waiting.released)
    }

    pub(super) fn is_met(&self, dot: &Dot) -> bool {
        self.meta.clock.contains(dot) || self.waiting.released.contains(dot)
    }

    /// Returns whether the needs of the delta that begins with `first` are met.
    pub(crate) fn are_met(&self, needs: &Context, first: &Dot) -> bool {
        self.follows(first) && (needs.is_empty() || self.unmet(needs).is_empty())
    }

    /// Returns whether this copy does not need the event that precedes this one of its author.
    #[inline]
    pub(crate) fn follows(&self, dot: &Dot) -> bool {
        previous_dot(dot).is_none_or(|previous| self.is_met(&previous))
    }

    /// Records the needs of a piece that is applied whether or not they are met.
    pub(in crate::partition) fn add_needs(&mut self, needs: &Context) {
        let unmet = self.unmet(needs);
        if !self.waiting.needs.covers(&unmet) {
            self.waiting_mut().needs.union(&unmet);
        }
    }

    /// Forgets the needs that are met, and the released events that the clock has come to cover.
    pub(in crate::partition) fn prune_needs(&mut self) {
        if self.waiting.needs.is_empty() && self.waiting.released.is_empty() {
            return;
        }
        let needs = self.unmet(&self.waiting.needs);
        let released = self.meta.clock.lacking(&self.waiting.released);
        // A stored superset is pruned again when it is loaded.
        self.is_waiting_dirty |= needs.is_empty() != self.waiting.needs.is_empty() || released != self.waiting.released;
        self.waiting.needs = needs;
        self.waiting.released = released;
    }

    /// Returns whether this copy is whole, or will be at the end of the current step.
    pub(crate) fn needs_nothing(&self) -> bool {
        self.waiting.needs.is_empty()
    }

    pub(crate) fn is_in_step(&self) -> bool {
        self.waiting.step_goal.is_some()
    }

    /// Returns whether this copy shows only whole writes, each with all that it follows.
    pub(crate) fn is_whole(&self) -> bool {
        self.needs_nothing() && !self.is_in_step() && self.waiting.floor.is_none()
    }

    /// Returns whether pieces are applied on arrival. So they are on a copy that does not answer as an owner.
    pub(crate) fn is_eager(&self) -> bool {
        !self.cluster.is_replica || self.catch_up.is_eager
    }

    /// Makes pieces wait from now on, unless a transfer is under way.
    pub(crate) fn try_end_eager(&mut self) {
        let is_applying = self.waiting.transfers.values().any(|transfer| transfer.is_admitted);
        self.catch_up.is_eager &= is_applying || self.inbound().is_some();
    }

    /// Returns whether any delta or page waits.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.held.dots.is_empty() || !self.waiting.transfers.is_empty() || self.is_in_step()
    }

    /// Returns the events that this node has applied or holds.
    pub(crate) fn stored_dots(&self) -> Context {
        let mut dots = self.meta.clock.clone();
        dots.union(&self.held.dots);
        dots
    }

    /// As [`Partition::stored_dots`], with the rest of the current step. No failure of another node can lose these.
    pub(crate) fn kept_dots(&self) -> Context {
        let mut dots = self.stored_dots();
        if let Some(goal) = &self.waiting.step_goal {
            dots.union(&self.unmet(goal));
        }
        dots
    }

    /// As [`Partition::stored_dots`], with the events of transfers, which may yet be discarded.
    pub(crate) fn received_dots(&self) -> Context {
        let mut dots = self.stored_dots();
        let with_pages = self.waiting.transfers.iter().filter(|(source, _)| **source != self.me.node);
        with_pages.for_each(|(_, transfer)| dots.union(&transfer.dots));
        self.waiting.step_goal.iter().for_each(|goal| dots.union(goal));
        dots
    }

    /// Returns the size of the deltas and pages that wait.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.held.bytes + self.waiting.transfers.values().map(|transfer| transfer.bytes).sum::<u64>()
    }
}

//! Computes the dependencies of this node's deltas and pages, and tracks those of its own copy.

use crate::id::Dot;
use crate::partition::Partition;
use crate::residual::Residual;
use crate::vector_clock::Context;

/// Returns all dependencies of a delta: the given ones, and its author's previous event.
pub(in crate::partition) fn with_previous_dot(dependencies: &Context, first: &Dot) -> Context {
    let mut all = dependencies.clone();
    all.extend(previous_dot(first));
    all
}

pub(super) fn previous_dot(dot: &Dot) -> Option<Dot> {
    (dot.counter > 1).then(|| Dot { counter: dot.counter - 1, ..*dot })
}

impl Partition {
    /// Returns the dependencies of the delta that this node has just made, apart from its previous event. Those of earlier
    /// deltas need not be repeated.
    pub(crate) fn take_delta_dependencies(&mut self) -> Residual {
        if self.announced.is_current && self.waiting.dependencies.is_empty() {
            return Residual::default();
        }
        let mut applied = self.missing_dependencies();
        applied.union(&self.meta.clock);
        let dependencies = self.announced.clock.lacking(&applied).minus(&Context::everything_of(&self.me));
        self.announced.clock = applied;
        self.announced.is_current = true;
        dependencies.into()
    }

    /// Returns the events that this copy lacks, although it holds writes that follow them.
    pub(crate) fn missing_dependencies(&self) -> Context {
        let mut dependencies = self.waiting.dependencies.clone();
        self.waiting.apply_goal.iter().for_each(|goal| dependencies.union(&self.unmet(goal)));
        dependencies
    }

    pub(super) fn unmet(&self, dependencies: &Context) -> Context {
        self.meta.clock.lacking(dependencies).minus(&self.waiting.released)
    }

    pub(super) fn is_met(&self, dot: &Dot) -> bool {
        self.meta.clock.contains(dot) || self.waiting.released.contains(dot)
    }

    /// Returns whether the dependencies of the delta that begins with `first` are met.
    pub(crate) fn are_met(&self, dependencies: &Context, first: &Dot) -> bool {
        self.follows(first) && (dependencies.is_empty() || self.unmet(dependencies).is_empty())
    }

    /// Returns whether this copy does not need the event that precedes this one of its author.
    #[inline]
    pub(crate) fn follows(&self, dot: &Dot) -> bool {
        previous_dot(dot).is_none_or(|previous| self.is_met(&previous))
    }

    /// Records the dependencies of a piece that is applied whether or not they are met.
    pub(in crate::partition) fn add_dependencies(&mut self, dependencies: &Context) {
        let unmet = self.unmet(dependencies);
        if !self.waiting.dependencies.covers(&unmet) {
            self.waiting_mut().dependencies.union(&unmet);
        }
    }

    /// Forgets the dependencies that are met, and the released events that the clock has come to cover.
    pub(in crate::partition) fn prune_dependencies(&mut self) {
        if self.waiting.dependencies.is_empty() && self.waiting.released.is_empty() {
            return;
        }
        let dependencies = self.unmet(&self.waiting.dependencies);
        let released = self.meta.clock.lacking(&self.waiting.released);
        // A stored superset is pruned again when it is loaded.
        self.is_waiting_dirty |=
            dependencies.is_empty() != self.waiting.dependencies.is_empty() || released != self.waiting.released;
        self.waiting.dependencies = dependencies;
        self.waiting.released = released;
    }

    /// Returns whether this copy is whole, or will be at the end of the current atomic apply.
    pub(crate) fn has_all_dependencies(&self) -> bool {
        self.waiting.dependencies.is_empty()
    }

    pub(crate) fn is_applying_atomically(&self) -> bool {
        self.waiting.apply_goal.is_some()
    }

    /// Returns whether this copy shows only whole writes, each with all that it follows.
    pub(crate) fn is_whole(&self) -> bool {
        self.has_all_dependencies() && !self.is_applying_atomically() && self.waiting.floor.is_none()
    }

    /// Returns whether pieces are applied on arrival. So they are on a copy that does not answer as an owner.
    pub(crate) fn applies_on_arrival(&self) -> bool {
        !self.cluster.is_replica || self.catch_up.applies_on_arrival
    }

    /// Makes pieces wait from now on, unless a transfer is under way.
    pub(crate) fn try_stop_applying_on_arrival(&mut self) {
        let is_applying = self.waiting.transfers.values().any(|transfer| transfer.is_admitted);
        self.catch_up.applies_on_arrival &= is_applying || self.inbound().is_some();
    }

    /// Returns whether any delta or page waits.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.held.dots.is_empty() || !self.waiting.transfers.is_empty() || self.is_applying_atomically()
    }

    /// Returns the events that this node has applied or holds.
    pub(crate) fn stored_dots(&self) -> Context {
        let mut dots = self.meta.clock.clone();
        dots.union(&self.held.dots);
        dots
    }

    /// As [`Partition::stored_dots`], with the rest of the current atomic apply. No failure of another node can lose these.
    pub(crate) fn kept_dots(&self) -> Context {
        let mut dots = self.stored_dots();
        if let Some(goal) = &self.waiting.apply_goal {
            dots.union(&self.unmet(goal));
        }
        dots
    }

    /// As [`Partition::stored_dots`], with the events of transfers, which may yet be discarded.
    pub(crate) fn received_dots(&self) -> Context {
        let mut dots = self.stored_dots();
        let with_pages = self.waiting.transfers.iter().filter(|(source, _)| **source != self.me.node);
        with_pages.for_each(|(_, transfer)| dots.union(&transfer.dots));
        self.waiting.apply_goal.iter().for_each(|goal| dots.union(goal));
        dots
    }

    /// Returns the size of the deltas and pages that wait.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.held.bytes + self.waiting.transfers.values().map(|transfer| transfer.bytes).sum::<u64>()
    }
}

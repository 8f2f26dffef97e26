//! Helpers for runs of dots.

use causal::{Actor, CausalContext, Dot, IntervalSet, Run};

/// A callback that receives runs of dots, in any order.
pub type VisitRun<'a, A> = dyn FnMut(&A, Run) + 'a;

/// Returns the counters of `len` dots from `first` on.
pub(crate) fn run_of<A>(first: &Dot<A>, len: u64) -> Run {
    Run { first: first.counter, last: first.counter + (len - 1) }
}

/// Returns whether a context has all of a run, and whether it has any of it. O(log runs).
pub(crate) fn overlap<A: Actor>(context: &CausalContext<A>, actor: &A, run: Run) -> (bool, bool) {
    let runs = context.of(actor).map(IntervalSet::runs).unwrap_or_default();
    let found = runs.get(runs.partition_point(|it| it.last < run.first)).filter(|it| it.first <= run.last);
    (found.is_some_and(|it| it.first <= run.first && run.last <= it.last), found.is_some())
}

/// Collects the runs that `each` visits.
pub(crate) fn collect<A: Actor>(each: impl FnOnce(&mut VisitRun<'_, A>)) -> CausalContext<A> {
    let mut runs = Vec::new();
    each(&mut |actor, run| runs.push((actor.clone(), run.first, run.last)));
    runs.sort_unstable(); // in order, each is appended in O(1)
    let mut context = CausalContext::new();
    runs.into_iter().for_each(|(actor, first, last)| context.insert_run(actor, Run { first, last }));
    context
}

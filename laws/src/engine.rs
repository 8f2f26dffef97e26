//! The scheduler, the runner and the shrinker. This crate and `crdt::laws` each give it a [`World`], which holds the replicas
//! and checks their laws. It is not part of the API.

mod guard;
mod nesting;
pub(crate) mod schedule;
mod shrink;

pub use guard::guarded;
pub use nesting::Nesting;
pub use schedule::{Action, REPLICAS, Step};
pub use shrink::shrink;

pub use crate::plan::draw;
pub use crate::subject::{Abilities, Fault};

/// The replicas of one run.
pub trait World<C> {
    /// Takes a step and checks the replica. Returns whether the step has applied.
    ///
    /// # Errors
    /// The law that does not hold.
    fn step(&mut self, at: usize, action: &Action<C>) -> Result<bool, Fault>;

    /// Checks what is left after the last step.
    ///
    /// # Errors
    /// The law that does not hold.
    fn finish(&mut self) -> Result<(), Fault>;
}

/// The steps that applied in a failing run, and its outcome.
#[derive(Debug)]
pub struct Found<C, R> {
    /// The steps.
    pub steps: Vec<Step<C>>,
    /// The reason that the run has ended.
    pub fault: Fault,
    /// The world's own record of the run.
    pub report: R,
}

/// Runs a schedule, and returns the failure if there is one.
pub fn run<C: Clone, W: World<C>, R>(
    world: &mut W,
    steps: &[Step<C>],
    report: impl FnOnce(&mut W) -> R,
) -> Option<Found<C, R>> {
    let mut taken = Vec::new();
    let outcome = steps.iter().try_for_each(|step| {
        let outcome = world.step(step.0, &step.1);
        taken.extend((!matches!(outcome, Ok(false))).then_some(step));
        outcome.map(drop)
    });
    let fault = outcome.and_then(|()| world.finish()).err()?;
    Some(Found { steps: taken.into_iter().cloned().collect(), fault, report: report(world) })
}

//! The laws of one state: it is the join of its parts, no part is redundant, and a diff is sufficient and minimal.

use std::fmt::Debug;

use crate::{DotStore, State};

/// Leaving out a part costs a join of all others, so a large state has only so many left out in turn.
const MAX_PARTS_LEFT_OUT: usize = 6;

fn require(holds: bool, law: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(law.to_owned()) }
}

pub(super) fn check_state<S: DotStore<Actor: Debug>>(state: &State<S>) -> Result<(), String> {
    check_leaving_out(MAX_PARTS_LEFT_OUT, state)
}

/// As [`check_state`], for the long runs of a [`Tested`](super::Tested) type, in which other steps leave out other parts.
pub(super) fn check_state_briefly<S: DotStore<Actor: Debug>>(state: &State<S>) -> Result<(), String> {
    check_leaving_out(1, state)
}

fn check_leaving_out<S: DotStore<Actor: Debug>>(most: usize, state: &State<S>) -> Result<(), String> {
    require(state.context().covers(&state.dots()), "a live dot is missing from the context")?;
    let parts = state.parts();
    let join = |left_out: Option<usize>| {
        let mut joined = State::<S>::new();
        for (at, part) in parts.iter().enumerate() {
            if Some(at) != left_out {
                joined.apply(part).expect("a dot must not have two payloads");
            }
        }
        joined
    };
    require(join(None) == *state, "a state differs from the join of its parts")?;
    let stride = parts.len().div_ceil(most).max(1);
    // The offset gives other parts their turn as the state grows.
    let offset = (parts.len() + state.context().len() as usize / 2) % stride;
    for (at, part) in parts.iter().enumerate().skip(offset).step_by(stride) {
        let mut behind = join(Some(at));
        require(behind != *state, "a part of the state is redundant")?;
        let diff = state.diff(&behind.digest());
        behind.apply(&diff).expect("a dot must not have two payloads");
        require(behind == *state, "a diff is incomplete")?;
        require(*diff.context() == *part.context(), "a diff is not minimal")?;
    }
    require(state.diff(&state.digest()).is_empty(), "a state's diff against itself is not empty")
}

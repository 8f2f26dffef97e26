//! Moves keys between slots. `cluster::slots` has the rules, and the protocol that changes them.
//!
//! Imports: `pipeline` and earlier rooms, `types`.

pub(crate) mod calls;
pub(crate) mod change;
pub(crate) mod commands;
pub(crate) mod fetch;
pub(crate) mod gather;
mod groups;
mod ledger;
mod leftovers;
mod loans;
mod pool;
mod retractions;
pub(crate) mod search;
mod strays;
pub(crate) mod survey;
pub(crate) mod tasks;
pub(crate) mod transfer;
mod watched;
pub(crate) mod writers;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::cluster::slots::rules::Rules;
use crate::moves::strays::Strays;
use crate::pipeline::Host;

#[derive(Default)]
pub(crate) struct State {
    /// Held by the one command that proposes a move. It keeps the last rules that exceeded a size limit, that limit, and the time.
    proposer: Mutex<Option<(Rules, u64, Instant)>>,
    pub(crate) strays: Strays,
}

impl State {
    pub(crate) fn new(has_application: bool) -> Self {
        let mut state = Self::default();
        state.strays.has_application = has_application;
        state
    }
}

pub(crate) fn state(node: &Host) -> &State {
    node.room_state()
}

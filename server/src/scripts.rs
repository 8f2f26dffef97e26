//! Lua: scripts, functions, and jobs over all keys.
//!
//! Imports: `pipeline` and earlier rooms, `pubsub`, `types`.

mod cache;
mod called;
mod commands;
pub(crate) mod coverage;
mod errors;
pub(crate) mod eval;
pub(crate) mod functions;
mod interpreter;
mod json;
mod libraries;
mod limits;
pub(crate) mod map_reduce;
mod patterns;
mod pinned;
mod registration;
pub(crate) mod sharing;
mod shebang;
mod structs;
mod values;

use crate::pipeline::Host;
use crate::scripts::cache::Scripts;
use crate::scripts::functions::stored::Functions;
use crate::scripts::pinned::PinnedScripts;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) cache: Scripts,
    /// The sources that calls name by their hashes.
    pub(crate) pinned: PinnedScripts,
    pub(crate) functions: Functions,
}

pub(crate) fn state(node: &Host) -> &State {
    node.room_state()
}

//! Saves, snapshots and exports.
//!
//! Imports: `pipeline` and earlier rooms, `types`, `moves`, `history`.

pub(crate) mod calls;
pub(crate) mod export;
mod frozen;
pub(crate) mod saves;
pub(crate) mod snapshot;

use std::sync::atomic::AtomicBool;

use tokio::sync::watch;

use crate::backup::frozen::FrozenPartitions;
use crate::backup::saves::Snapshots;
use crate::base::config::ServeOptions;
use crate::pipeline::Host;

pub(crate) struct State {
    pub(crate) snapshots: watch::Sender<Snapshots>,
    pub(crate) frozen: FrozenPartitions,
    /// Set until the data of a Redis is loaded.
    pub(crate) is_loading: AtomicBool,
}

impl State {
    pub(crate) fn new(options: &ServeOptions) -> Self {
        Self {
            snapshots: Snapshots::new(options),
            frozen: FrozenPartitions::default(),
            is_loading: AtomicBool::new(false),
        }
    }
}

pub(crate) fn state(node: &Host) -> &State {
    node.room_state()
}

//! The state of `SAVE` and `BGSAVE`, which write the cluster's keys to an RDB file for Redis and for backup jobs.

pub(crate) mod commands;

use tokio::sync::watch;

use crate::base::config::ServeOptions;
use crate::base::config::save::{RdbTarget, SavePoints};
use crate::base::os::clock::wall_ms;

#[derive(Clone, Debug)]
pub(crate) struct Snapshots {
    pub(crate) file_name: String,
    pub(crate) schedule: SavePoints,
    pub(crate) target: Option<RdbTarget>,
    /// Whether the running save has its snapshot.
    pub(crate) is_frozen: bool,
    /// Whether a save has been asked for, and has not ended.
    pub(crate) is_running: bool,
    /// The number of saves that have ended, and the error of the last.
    pub(crate) ended: u64,
    pub(crate) error: Option<String>,
    /// The Unix time of the last good save, or else of the start.
    pub(crate) saved_at_s: u64,
    /// The number of write commands before that save, and what its file lacks.
    pub(crate) writes: u64,
    pub(crate) losses: Vec<String>,
}

impl Snapshots {
    pub(crate) fn new(options: &ServeOptions) -> watch::Sender<Self> {
        watch::Sender::new(Self {
            file_name: options.dbfilename.clone(),
            schedule: options.save.clone(),
            target: options.rdb_target,
            is_frozen: false,
            is_running: false,
            ended: 0,
            error: None,
            saved_at_s: wall_ms() / 1_000,
            writes: 0,
            losses: Vec::new(),
        })
    }

    /// Asks for a save, unless one is running. Returns whether it did.
    pub(crate) fn begin(&mut self) -> bool {
        !std::mem::replace(&mut self.is_running, true)
    }
}

//! Durable records: the log and the engines, group commit, recovery, and the node's identity on disk.
//!
//! Imports: `base`.

pub(crate) mod compaction;
pub(crate) mod disk;
pub(crate) mod engine;
mod generation;
pub(crate) mod identity;
pub(crate) mod losses;
pub(crate) mod node_file;
pub(crate) mod recovery;
pub(crate) mod scrub;
pub(crate) mod space;
pub(crate) mod tasks;

use std::fs::File;
use std::ops::Deref;
use std::sync::atomic::AtomicU64;

use crate::base::BaseState;
use crate::storage::compaction::LiveBytes;
use crate::storage::disk::Disk;
use crate::storage::losses::Losses;
use crate::storage::node_file::NodeFile;
use crate::storage::scrub::Scrubs;

/// A node's records, and the other files of its data directory.
pub struct StorageState {
    pub(crate) base: BaseState,
    pub(crate) disk: Disk,
    /// `None` for an in-memory node.
    pub(crate) node_file: Option<NodeFile>,
    pub(crate) losses: Losses,
    pub(crate) scrubs: Scrubs,
    pub(crate) live_bytes: LiveBytes,
    /// The size of fjall's tables at the last measurement, which may wait for the disk.
    pub(crate) table_bytes: AtomicU64,
    /// Notified by each measurement that finds little free space.
    pub(crate) space_is_low: tokio::sync::Notify,
    /// Keeps other processes out of the directory.
    pub(crate) _lock: Option<File>,
}

impl Deref for StorageState {
    type Target = BaseState;

    fn deref(&self) -> &BaseState {
        &self.base
    }
}

impl StorageState {
    pub(crate) fn new(
        base: BaseState,
        disk: Disk,
        node_file: Option<NodeFile>,
        losses: Losses,
        lock: Option<File>,
        workers: usize,
    ) -> Self {
        Self {
            base,
            disk,
            node_file,
            losses,
            scrubs: Scrubs::new(workers),
            live_bytes: LiveBytes::new(workers),
            table_bytes: AtomicU64::new(0),
            space_is_low: Default::default(),
            _lock: lock,
        }
    }
}

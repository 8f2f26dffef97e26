//! The count of open client connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// One of the `maxclients` connection slots. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct ConnectionPermit(pub(crate) Arc<AtomicU64>);

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

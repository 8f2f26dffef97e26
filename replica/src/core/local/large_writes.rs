//! Holds writes back while the shell still has earlier large ones in its queues. Otherwise the writes that have waited in a pipeline would all
//! execute in one turn, whatever their size.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The bytes of a core's large writes since its queues to the disk and the peers were last short. The shell counts and clears them.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct LargeWrites(Arc<AtomicUsize>);

impl LargeWrites {
    /// No write starts beyond this. It is well below what a shell queues for a peer or a disk.
    pub const MAX_BYTES: usize = 16 * 1024 * 1024;

    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    #[must_use]
    #[inline]
    pub fn are_too_many(&self) -> bool {
        self.bytes() >= Self::MAX_BYTES
    }

    pub fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn clear(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

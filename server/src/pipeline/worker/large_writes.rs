//! Back-pressure for short commands with large writes, such as `COPY`, or `SETBIT` at a high offset.
//!
//! A long command is slowed by the socket that it arrives on. A pipeline of short ones could write gigabytes before the first byte has
//! reached a disk or a peer. So a worker counts them, and starts no request while it has too many in its queues.

use replica::Keys;

use crate::cluster::mailbox::worker_of;
use crate::pipeline::Host;

/// A call that writes less is not counted, and a batch ends once it has written this much.
pub(crate) const LARGE_WRITE_BYTES: usize = 256 * 1024;

impl Host {
    /// Counts the writes of a call that has ended.
    #[inline]
    pub(crate) fn count_large_write(&self, keys: &Keys<'_, '_>) {
        let bytes = keys.written_bytes();
        if bytes >= LARGE_WRITE_BYTES {
            self.large_writes(worker_of(keys.partition(), self.workers())).add(bytes);
        }
    }
}

//! Loads the records of the next commands into the processor's cache.

use std::hint::black_box;

use crate::core::Core;
use crate::digest::hash_of;
use crate::id::PartitionId;
use crate::record;

impl Core {
    /// Looks up keys by their stored names, all at once, so that their cache misses overlap. It changes nothing, and reads no store.
    #[doc(hidden)]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (PartitionId, &'k [u8])>) {
        let paths = keys.filter_map(|(partition, name)| {
            // Every command on the key begins with these.
            black_box((self.local.can_be_read_now(partition), self.local.partitions.get(partition)?.size()));
            Some(record::key_path_start(partition, hash_of(name)))
        });
        self.local.table.borrow().prefetch(paths);
    }
}

//! The keys that a connection is about to use, which the cores load into the processor's cache together.

use std::ops::Range;
use std::time::Duration;

use replica::{Namespace, PartitionId};
use smallvec::SmallVec;

use crate::cluster::mailbox::worker_of;
use crate::pipeline::Host;
use crate::pipeline::direct::Direct;

/// Stored names with their partitions.
#[derive(Default)]
pub(crate) struct NextKeys {
    names: SmallVec<[u8; 512]>,
    keys: SmallVec<[(PartitionId, Range<usize>); 24]>,
}

impl NextKeys {
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Adds a key, unless it is the last one again.
    #[inline]
    pub(crate) fn add(&mut self, database: Namespace, key: &[u8], node: &Host) {
        let name = database.stored(key);
        if self.keys.last().is_some_and(|(_, last)| self.names[last.clone()] == *name) {
            return;
        }
        let start = self.names.len();
        self.names.extend_from_slice(&name);
        self.keys.push((node.slots.partition_in(database, key), start..self.names.len()));
    }
}

impl Direct {
    /// Returns whether the next command may take this route, on a node whose keys are too many for the processor's cache.
    #[inline]
    pub(crate) fn gains_from_prefetch(&self) -> bool {
        let node = &self.worker.node;
        (node.is_standalone() || self.own_copy.is_allowed.get()) && node.memory.has_large_table()
    }

    /// Prefetches keys in the cores that are not locked.
    pub(crate) fn prefetch(&self, next: &NextKeys) {
        if next.len() < 2 {
            return;
        }
        let workers = self.worker.node.workers();
        let mut owners: SmallVec<[usize; 24]> = next.keys.iter().map(|(it, _)| worker_of(*it, workers)).collect();
        owners.sort_unstable();
        owners.dedup();
        for owner in owners {
            let Some(shard) = self.worker.shards.lock_within(owner, Duration::ZERO) else { continue };
            let own = next.keys.iter().filter(|(partition, _)| worker_of(*partition, workers) == owner);
            shard.core.prefetch(own.map(|(partition, name)| (*partition, &next.names[name.clone()])));
        }
    }
}

//! Reads a worker's own copy of a key: for `DOT.SHOW`, and for the subscribers of merges.

use replica::{ByteString, Failure, Keys, Namespace};
use tokio::time::Instant;

use crate::pipeline::worker::Worker;
use crate::pipeline::worker::shards::Shard;

impl Worker {
    pub(crate) fn read_own_copy<R>(
        &self,
        stored_name: &[u8],
        read: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Option<R> {
        let partition = self.node.slots.partition_of_stored(stored_name);
        let Shard { core, disk, .. } = &mut *self.shards.lock(self.index);
        core.read_own_copy(self.now_at(Instant::now()), partition, &disk.store, read)
    }

    pub(super) fn describe_own_copy(&self, stored_name: &[u8]) -> Option<ByteString> {
        let (database, key) = Namespace::split(stored_name);
        self.read_own_copy(stored_name, |keys| {
            keys.select(Some(database));
            self.node.rooms.describe_copy(key, keys, &self.node)
        })
    }
}

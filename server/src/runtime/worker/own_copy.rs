//! Reads a worker's own copy of a key: for `DOT.SHOW`, and for the subscribers of merges.

use std::time::Instant;

use replica::{Failure, Keys, MergeReport, Namespace};

use crate::command::describe::merges::KeyMerges;
use crate::command::describe::own_copy;
use crate::node::copies::CopyRequest;
use crate::node::shards::Shard;
use crate::runtime::worker::Worker;

impl Worker {
    fn read_own_copy<R>(
        &self,
        stored_name: &[u8],
        read: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Option<R> {
        let partition = self.node.slots.partition_of_stored(stored_name);
        let Shard { core, disk, .. } = &mut *self.shards.lock(self.index);
        core.read_own_copy(self.now_at(Instant::now()), partition, &disk.store, read)
    }

    pub(super) fn describe_own_copy(&self, CopyRequest { stored_name, done }: CopyRequest) {
        let (database, key) = Namespace::split(&stored_name);
        let copy = self.read_own_copy(&stored_name, |keys| {
            keys.select(Some(database));
            own_copy(key, keys, &self.node)
        });
        done(copy, &self.node);
    }

    /// Publishes the merges of one turn.
    pub(super) fn publish_merges(&self, reports: &[MergeReport]) {
        for report in reports {
            self.node.note_merge(report);
        }
        if self.node.pubsub.is_idle() {
            return;
        }
        for of_key in reports.chunk_by(|one, next| one.note.key == next.note.key) {
            if let Some(merges) = KeyMerges::new(of_key, &self.node) {
                let messages = self.read_own_copy(&of_key[0].note.key, |keys| merges.read(keys, &self.node));
                merges.publish(messages, &self.node);
            }
        }
    }
}

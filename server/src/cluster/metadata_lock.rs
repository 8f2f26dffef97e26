//! A lock on the cluster metadata, so that clients of different nodes change a user or a bucket in turn.
//!
//! The reachable member with the lowest id keeps the lock. It sends its metadata before a grant, and the holder sends its change before
//! the release, so each holder sees the changes of the earlier ones. The sides of a netsplit have a lock each, and their changes merge.

use std::time::Duration;

use parking_lot::Mutex;
use replica::{Capabilities, NodeId};
use tokio::time::Instant;

use crate::cluster::ClusterState;
use crate::cluster::peer::queries::Query;

/// The time after which a holder is taken for dead. It needs one write to its disk.
const LEASE_TIME: Duration = Duration::from_secs(2);
const RETRY_TIME: Duration = Duration::from_millis(2);

/// A client, by its node and its id there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(crate) node: NodeId,
    pub(crate) client: u64,
}

/// The lock, at the node that keeps it.
#[derive(Debug, Default)]
pub(crate) struct MetadataLock(Mutex<Option<(Holder, Instant)>>);

impl MetadataLock {
    pub(crate) fn try_lock(&self, holder: Holder, now: Instant) -> bool {
        let mut state = self.0.lock();
        let is_taken = state.is_some_and(|(other, since)| other != holder && now < since + LEASE_TIME);
        if !is_taken {
            *state = Some((holder, now));
        }
        !is_taken
    }

    pub(super) fn unlock(&self, holder: Holder) {
        self.0.lock().take_if(|(current, _)| *current == holder);
    }
}

impl ClusterState {
    /// Waits until a client of this node holds the lock. A keeper that does not answer soon counts as unreachable.
    pub(crate) async fn lock_metadata(&self, client: u64) {
        loop {
            let peers = &self.peers.having(Capabilities::METADATA_LOCK) & &self.view().alive;
            let is_granted = match peers.first().filter(|peer| **peer < self.id) {
                Some(keeper) => self.query(&[*keeper].into(), Query::Lock(client)).first_value().await.is_some(),
                None => self.membership.metadata_lock.try_lock(Holder { node: self.id, client }, Instant::now()),
            };
            if is_granted {
                return;
            }
            tokio::time::sleep(RETRY_TIME).await;
        }
    }

    /// Releases the lock if this client holds it. Every peer is told, because the keeper may have changed.
    pub(crate) fn unlock_metadata(&self, client: u64) {
        self.membership.metadata_lock.unlock(Holder { node: self.id, client });
        self.query(&self.peers.having(Capabilities::METADATA_LOCK), Query::Unlock(client));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_has_one_holder_until_that_unlocks_or_its_lease_ends() {
        let [one, two, three] = [1, 2, 3].map(|client| Holder { node: NodeId(uuid::Uuid::nil()), client });
        let lock = MetadataLock::default();
        let now = Instant::now();
        assert!(lock.try_lock(one, now));
        lock.unlock(two);
        assert!(!lock.try_lock(two, now));
        lock.unlock(one);
        assert!(lock.try_lock(two, now));
        assert!(lock.try_lock(three, now + LEASE_TIME));
    }
}

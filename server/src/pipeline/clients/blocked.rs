//! Blocked clients, which wait for keys to change.
//!
//! A change wakes all clients that only read. Clients that pop (`BLPOP`) queue per key and element kind, and may pop
//! only if there are more elements than clients ahead of them. A change wakes the first, which wakes as many others as
//! there are elements for.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

use parking_lot::Mutex;
use replica::CellKind;
use tokio::sync::Notify;

use crate::base::resp::Reply;

/// A client that waits.
#[derive(Debug, Default)]
struct BlockedClient {
    wake: Notify,
    /// Set by `CLIENT UNBLOCK`; 0 while it should keep waiting.
    unblock_reason: AtomicU8,
}

/// Unblocked as if it had timed out.
const TIMED_OUT: u8 = 1;
/// Unblocked with an error.
const UNBLOCKED_WITH_ERROR: u8 = 2;

/// A client's queue position: the kind that it pops (`None` if it only reads), and its arrival number.
type QueuePosition = (Option<CellKind>, u64);

#[derive(Debug, Default)]
struct BlockedByKey {
    by_key: HashMap<Vec<u8>, BTreeMap<QueuePosition, Arc<BlockedClient>>>,
    arrivals: u64,
    /// By client id.
    by_client: HashMap<u64, Arc<BlockedClient>>,
}

impl BlockedByKey {
    /// Returns the clients that pop this kind from a key, or only read it, longest waiting first.
    fn queue(&self, key: &[u8], pops: Option<CellKind>) -> impl Iterator<Item = &Arc<BlockedClient>> {
        let queue = self.by_key.get(key).into_iter().flat_map(move |all| all.range((pops, 0)..=(pops, u64::MAX)));
        queue.map(|(_, blocked)| blocked)
    }
}

/// The blocked clients of this node, by key.
#[derive(Debug, Default)]
pub(crate) struct WaitingClients {
    blocked: Mutex<BlockedByKey>,
    /// The number of blocked clients. Most writes check only this.
    count: AtomicUsize,
}

/// The registration of one blocked client, removed on drop.
#[derive(Debug)]
pub(crate) struct Waiting<'w> {
    registry: &'w WaitingClients,
    keys: Vec<Vec<u8>>,
    client: u64,
    position: QueuePosition,
    blocked: Arc<BlockedClient>,
}

impl WaitingClients {
    fn with<T>(&self, work: impl FnOnce(&mut BlockedByKey) -> T) -> T {
        work(&mut self.blocked.lock())
    }

    /// Blocks a client on these keys. A client that pops queues behind those already waiting.
    pub(crate) fn enter(&self, keys: &[Vec<u8>], client: u64, pops: Option<CellKind>) -> Waiting<'_> {
        let blocked = Arc::<BlockedClient>::default();
        let position = self.with(|all| {
            all.arrivals += 1;
            let position = (pops, all.arrivals);
            for key in keys {
                all.by_key.entry(key.clone()).or_default().insert(position, Arc::clone(&blocked));
            }
            all.by_client.insert(client, Arc::clone(&blocked));
            position
        });
        self.count.fetch_add(1, Ordering::SeqCst);
        Waiting { registry: self, keys: keys.to_vec(), client, position, blocked }
    }

    /// Unblocks a client, as if it had timed out or `with_error`. Returns whether it was blocked.
    pub(crate) fn let_go(&self, client: u64, with_error: bool) -> bool {
        let blocked = self.with(|all| all.by_client.get(&client).cloned());
        blocked.is_some_and(|waiter| {
            waiter.unblock_reason.store(if with_error { UNBLOCKED_WITH_ERROR } else { TIMED_OUT }, Ordering::SeqCst);
            waiter.wake.notify_one();
            true
        })
    }

    /// Returns the number of blocked clients.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Returns whether a key has more elements than queued clients, which leaves one for a new client.
    #[must_use]
    pub(crate) fn leave_one(&self, key: &[u8], kind: CellKind, elements: usize) -> bool {
        self.count() < elements || self.with(|all| all.queue(key, Some(kind)).take(elements).count() < elements)
    }

    /// As [`Self::wake`], given the stored names of the changed keys, and whether any other may be removed.
    pub(crate) fn wake_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, clears: bool) {
        self.with(|all| {
            let wake = |key: &[u8]| {
                let firsts = CellKind::COLLECTIONS.into_iter().filter_map(|kind| all.queue(key, Some(kind)).next());
                all.queue(key, None).chain(firsts).for_each(|blocked| blocked.wake.notify_one());
            };
            keys.for_each(wake);
            all.by_key.keys().filter(|_| clears).for_each(|key| wake(key));
        });
    }
}

impl Waiting<'_> {
    /// Waits until one of the keys changes or the client is unblocked.
    pub(crate) async fn changed(&self) {
        self.blocked.wake.notified().await;
    }

    /// Returns whether this client may pop one of a key's `elements`. The first in the queue wakes the others that may.
    #[must_use]
    pub(crate) fn has_turn(&self, key: &[u8], elements: usize) -> bool {
        self.registry.with(|all| {
            let served = || all.queue(key, self.position.0).take(elements);
            let index = served().position(|blocked| Arc::ptr_eq(blocked, &self.blocked));
            match index {
                Some(0) => served().skip(1).for_each(|blocked| blocked.wake.notify_one()),
                Some(_) => {}
                // The first client is not notified of changes to a key that this node does not own.
                None => served().take(1).for_each(|blocked| blocked.wake.notify_one()),
            }
            index.is_some()
        })
    }

    /// Returns the reply if the client was unblocked: `with` for a timeout, or an error.
    #[must_use]
    pub(crate) fn is_let_go(&self, with: Reply) -> Option<Reply> {
        match self.blocked.unblock_reason.load(Ordering::SeqCst) {
            TIMED_OUT => Some(with),
            UNBLOCKED_WITH_ERROR => Some(Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")),
            _ => None,
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.registry.with(|all| {
            for key in &self.keys {
                if let Some(waiting) = all.by_key.get_mut(key) {
                    waiting.remove(&self.position);
                    if waiting.is_empty() {
                        all.by_key.remove(key);
                    }
                }
                // Any remaining elements go to the next client.
                if let Some(next) = self.position.0.and_then(|kind| all.queue(key, Some(kind)).next()) {
                    next.wake.notify_one();
                }
            }
            all.by_client.remove(&self.client);
        });
        self.registry.count.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use replica::CellKind::{Item, Score};

    use super::WaitingClients;

    #[test]
    fn blocked_client_pops_only_if_elements_outnumber_the_clients_ahead() {
        let all = WaitingClients::default();
        let keys = [b"q".to_vec()];
        let _others = [all.enter(&keys, 1, None), all.enter(&keys, 2, Some(Score))];
        let [first, second] = [3, 4].map(|client| all.enter(&keys, client, Some(Item)));
        assert_eq!([first.has_turn(b"q", 1), second.has_turn(b"q", 1), second.has_turn(b"q", 2)], [true, false, true]);
        assert_eq!([2, 3].map(|elements| all.leave_one(b"q", Item, elements)), [false, true], "for one who comes now");
        drop(first);
        assert!(second.has_turn(b"q", 1));
    }
}

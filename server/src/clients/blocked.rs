//! Clients that wait for keys to change.
//!
//! Those who only look are all woken. Those who take (`BLPOP`) stand in line, one for each key and kind of element, and may take
//! only where there are more elements than clients before them. A change wakes the first, who calls as many as there is
//! something for.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use replica::{Batch, CellKind};
use tokio::sync::Notify;

use crate::resp::Reply;

/// A client that waits.
#[derive(Debug, Default)]
struct Sleeper {
    wake: Notify,
    /// What it has been told by another client: to wait on.
    told: AtomicU8,
}

/// That its time is over.
const OVER: u8 = 1;
/// That it is let go.
const LET_GO: u8 = 2;

/// Where a client stands at each of its keys: what it takes (nothing if it only looks), and how many came before it.
type Place = (Option<CellKind>, u64);

#[derive(Debug, Default)]
struct Sleepers {
    by_key: HashMap<Vec<u8>, BTreeMap<Place, Arc<Sleeper>>>,
    arrivals: u64,
    /// By the numbers of their connections.
    by_client: HashMap<u64, Arc<Sleeper>>,
}

impl Sleepers {
    /// Who waits for elements of this kind in a key, or only looks at it; the longest waiting first.
    fn line(&self, key: &[u8], takes: Option<CellKind>) -> impl Iterator<Item = &Arc<Sleeper>> {
        let line = self.by_key.get(key).into_iter().flat_map(move |all| all.range((takes, 0)..=(takes, u64::MAX)));
        line.map(|(_, sleeper)| sleeper)
    }
}

/// Who waits for which keys of this node.
#[derive(Debug, Default)]
pub struct WaitingClients {
    sleepers: Mutex<Sleepers>,
    /// How many there are: most writes look no further.
    count: AtomicUsize,
}

/// One client that waits, until this is dropped.
#[derive(Debug)]
pub struct Waiting<'w> {
    all: &'w WaitingClients,
    keys: Vec<Vec<u8>>,
    client: u64,
    place: Place,
    sleeper: Arc<Sleeper>,
}

impl WaitingClients {
    fn with<T>(&self, work: impl FnOnce(&mut Sleepers) -> T) -> T {
        work(&mut self.sleepers.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The client of this connection waits for these keys; if it takes from them, behind those that wait already.
    pub fn enter(&self, keys: &[Vec<u8>], client: u64, takes: Option<CellKind>) -> Waiting<'_> {
        let sleeper = Arc::<Sleeper>::default();
        let place = self.with(|all| {
            all.arrivals += 1;
            let place = (takes, all.arrivals);
            for key in keys {
                all.by_key.entry(key.clone()).or_default().insert(place, Arc::clone(&sleeper));
            }
            all.by_client.insert(client, Arc::clone(&sleeper));
            place
        });
        self.count.fetch_add(1, Ordering::SeqCst);
        Waiting { all: self, keys: keys.to_vec(), client, place, sleeper }
    }

    /// Lets a client go: as if its time was over, or `with_error`. Says whether it waited.
    pub fn let_go(&self, client: u64, with_error: bool) -> bool {
        let sleeper = self.with(|all| all.by_client.get(&client).cloned());
        sleeper.is_some_and(|sleeper| {
            sleeper.told.store(if with_error { LET_GO } else { OVER }, Ordering::SeqCst);
            sleeper.wake.notify_one();
            true
        })
    }

    /// How many clients wait.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Is one of so many elements of a key left for somebody who does not wait yet?
    #[must_use]
    pub fn leave_one(&self, key: &[u8], kind: CellKind, elements: usize) -> bool {
        self.count() < elements || self.with(|all| all.line(key, Some(kind)).take(elements).count() < elements)
    }

    /// Wakes whoever looks at keys that a batch changes, and the first of each line.
    pub fn wake(&self, batch: &Batch) {
        if self.count() > 0 {
            self.with(|all| {
                for key in batch.keys() {
                    let firsts = CellKind::COLLECTIONS.into_iter().filter_map(|kind| all.line(key, Some(kind)).next());
                    all.line(key, None).chain(firsts).for_each(|sleeper| sleeper.wake.notify_one());
                }
            });
        }
    }
}

impl Waiting<'_> {
    /// One of the keys has changed, or the client is let go.
    pub async fn changed(&self) {
        self.sleeper.wake.notified().await;
    }

    /// Is one of so many elements of a key for this client? The first in line calls the others for whom there is one.
    #[must_use]
    pub fn has_turn(&self, key: &[u8], elements: usize) -> bool {
        self.all.with(|all| {
            let served = || all.line(key, self.place.0).take(elements);
            let place = served().position(|sleeper| Arc::ptr_eq(sleeper, &self.sleeper));
            match place {
                Some(0) => served().skip(1).for_each(|sleeper| sleeper.wake.notify_one()),
                Some(_) => {}
                // Of a key that this node does not own, the first has not heard.
                None => served().take(1).for_each(|sleeper| sleeper.wake.notify_one()),
            }
            place.is_some()
        })
    }

    /// What the client is answered with if it was let go: this, or an error.
    #[must_use]
    pub fn is_let_go(&self, with: Reply) -> Option<Reply> {
        match self.sleeper.told.load(Ordering::SeqCst) {
            OVER => Some(with),
            LET_GO => Some(Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")),
            _ => None,
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.all.with(|all| {
            for key in &self.keys {
                if let Some(waiting) = all.by_key.get_mut(key) {
                    waiting.remove(&self.place);
                    if waiting.is_empty() {
                        all.by_key.remove(key);
                    }
                }
                // What it has left is the next one's.
                if let Some(next) = self.place.0.and_then(|kind| all.line(key, Some(kind)).next()) {
                    next.wake.notify_one();
                }
            }
            all.by_client.remove(&self.client);
        });
        self.all.count.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use replica::CellKind::{Item, Score};

    use super::WaitingClients;

    #[test]
    fn there_have_to_be_more_elements_than_clients_before_one() {
        let (all, keys) = (WaitingClients::default(), [b"q".to_vec()]);
        let _others = [all.enter(&keys, 1, None), all.enter(&keys, 2, Some(Score))];
        let [first, second] = [3, 4].map(|client| all.enter(&keys, client, Some(Item)));
        assert_eq!([first.has_turn(b"q", 1), second.has_turn(b"q", 1), second.has_turn(b"q", 2)], [true, false, true]);
        assert_eq!([2, 3].map(|elements| all.leave_one(b"q", Item, elements)), [false, true], "for one who comes now");
        drop(first);
        assert!(second.has_turn(b"q", 1));
    }
}

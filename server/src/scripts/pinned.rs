//! The sources that calls between nodes name by their SHA-1.
//!
//! A coordinator cannot ask for a source in the middle of a pipeline. So it *pins* the source beforehand: it promises to keep it
//! for some time, whatever happens to its script cache. A sender names a source only while it holds that promise of every peer.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use replica::{Actor, NodeId};
use tokio::time::Instant;

use crate::scripts::cache::sha1_hex;

/// Beyond this size, no more sources are pinned, and calls carry them.
const MAX_BYTES: usize = 64 * 1024 * 1024;
/// A sender renews a promise after the first time, and relies on it until the second. The third leaves room for calls in flight.
const RENEW_TIME: Duration = Duration::from_secs(5 * 60);
const PROMISE_TIME: Duration = Duration::from_secs(20 * 60);
const KEEP_TIME: Duration = Duration::from_secs(60 * 60);
/// The time after which a peer that has not confirmed is asked again.
const ASK_AGAIN_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct PinnedScripts(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    by_name: foldhash::HashMap<String, Pinned>,
    names: foldhash::HashMap<Arc<[u8]>, String>,
    bytes: usize,
    swept_at: Option<Instant>,
}

#[derive(Debug)]
struct Pinned {
    source: Arc<[u8]>,
    pinned_at: Instant,
    /// The peers that keep it too, each with the time of its promise. A restart ends a promise.
    promises: Vec<(Actor, Instant)>,
    asked_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct Sharing {
    /// The SHA-1, if all peers keep the source.
    pub(crate) name: Option<String>,
    pub(crate) peers_to_ask: Vec<NodeId>,
}

impl Table {
    fn pin(&mut self, source: &[u8], now: Instant) -> Option<String> {
        if let Some(name) = self.names.get(source) {
            self.by_name.get_mut(name)?.pinned_at = now;
            return Some(name.clone());
        }
        if self.swept_at.is_none_or(|at| now - at > RENEW_TIME) {
            self.swept_at = Some(now);
            for (_, expired) in self.by_name.extract_if(|_, pinned| now - pinned.pinned_at > KEEP_TIME) {
                self.bytes -= expired.source.len();
                self.names.remove(&expired.source);
            }
        }
        if self.bytes + source.len() > MAX_BYTES {
            return None;
        }
        let name = sha1_hex(source);
        // Another source with this SHA-1 must not take the place of one that calls name.
        if self.by_name.contains_key(&name) {
            return None;
        }
        let source = Arc::<[u8]>::from(source);
        self.bytes += source.len();
        self.names.insert(Arc::clone(&source), name.clone());
        self.by_name.insert(name.clone(), Pinned { source, pinned_at: now, promises: Vec::new(), asked_at: None });
        Some(name)
    }
}

impl PinnedScripts {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }

    /// Keeps a source and returns its SHA-1, unless there is no room.
    pub(crate) fn pin(&self, source: &[u8], now: Instant) -> Option<String> {
        self.lock().pin(source, now)
    }

    pub(crate) fn source(&self, name: &[u8]) -> Option<Arc<[u8]>> {
        Some(Arc::clone(&self.lock().by_name.get(std::str::from_utf8(name).ok()?)?.source))
    }

    /// Records a peer's promise.
    pub(crate) fn confirm(&self, name: &str, peer: Actor, now: Instant) {
        if let Some(pinned) = self.lock().by_name.get_mut(name) {
            pinned.promises.retain(|(other, _)| other.node != peer.node);
            pinned.promises.push((peer, now));
        }
    }

    /// Pins a source here, and tells whether these peers have too.
    pub(crate) fn share(&self, source: &[u8], peers: impl Iterator<Item = Actor>, now: Instant) -> Sharing {
        let mut table = self.lock();
        let Some(name) = table.pin(source, now) else { return Sharing::default() };
        let Some(pinned) = table.by_name.get_mut(&name) else { return Sharing::default() };
        let may_ask = pinned.asked_at.is_none_or(|at| now - at > ASK_AGAIN_TIME);
        let mut sharing = Sharing { name: Some(name), peers_to_ask: Vec::new() };
        for peer in peers {
            let promise = pinned.promises.iter().find(|(other, _)| *other == peer);
            let age = promise.map_or(Duration::MAX, |(_, at)| now - *at);
            if age > PROMISE_TIME {
                sharing.name = None;
            }
            if age > RENEW_TIME && may_ask {
                sharing.peers_to_ask.push(peer.node);
                pinned.asked_at = Some(now);
            }
        }
        sharing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_named_only_while_the_current_incarnation_of_each_peer_has_promised_to_keep_it() {
        let scripts = PinnedScripts::default();
        let peer = |number| Actor { node: NodeId(uuid::Uuid::from_u128(1)), incarnation: replica::Incarnation(number) };
        let start = Instant::now();
        let share = |incarnation, after| {
            let sharing = scripts.share(b"return 1", [peer(incarnation)].into_iter(), start + after);
            (sharing.name.is_some(), sharing.peers_to_ask.len())
        };
        assert_eq!(share(1, Duration::ZERO), (false, 1));
        assert_eq!(share(1, Duration::ZERO), (false, 0));
        scripts.confirm(&sha1_hex(b"return 1"), peer(1), start);
        assert_eq!(share(1, RENEW_TIME), (true, 0));
        assert_eq!(share(2, RENEW_TIME), (false, 1));
        assert_eq!(share(1, PROMISE_TIME), (true, 1));
        assert_eq!(share(1, KEEP_TIME), (false, 1));
    }

    #[test]
    fn full_table_refuses_a_source_until_another_has_expired() {
        let scripts = PinnedScripts::default();
        let start = Instant::now();
        let first = scripts.pin(b"return 1", start).unwrap();
        scripts.lock().bytes = MAX_BYTES;
        assert_eq!(scripts.pin(b"return 2", start + KEEP_TIME), None);
        assert!(scripts.source(first.as_bytes()).is_some());
        assert!(scripts.pin(b"return 2", start + 2 * KEEP_TIME).is_some());
        assert_eq!(scripts.source(first.as_bytes()), None);
    }
}

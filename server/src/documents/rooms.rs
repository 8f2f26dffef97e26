//! Rooms: the devices that have a document open, the nodes that watch it for theirs, and everyone's presence.
//!
//! A node with devices in a room asks the key's owners to tell it of changes, and presence travels through them too. All
//! of this is soft state, which its source renews and which otherwise expires.

pub(crate) mod sharing;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use replica::NodeId;
use tokio::sync::Notify;

use crate::cluster::peer::news::Presence;

/// The most presences in one room. Further ones are not shown.
const MAX_PRESENCES: usize = 256;

/// A device of this node in a room.
#[derive(Debug, Default)]
pub(crate) struct Member {
    pub(crate) wake: Notify,
    /// Whether the key may have changed since the device's last pull.
    pub(crate) is_stale: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct Room {
    pub(crate) members: HashMap<u64, Arc<Member>>,
    /// The watching nodes and the presences, each with the time at which it expires.
    pub(crate) watchers: HashMap<NodeId, u64>,
    pub(crate) presences: HashMap<u64, (Presence, u64)>,
}

impl Room {
    pub(crate) fn wake(&self, has_changed: bool) {
        for member in self.members.values() {
            member.is_stale.fetch_or(has_changed, Ordering::SeqCst);
            member.wake.notify_one();
        }
    }

    /// Takes or renews a presence, unless a later one is known.
    pub(crate) fn update_presence(&mut self, presence: Presence, until_ms: u64) {
        let known = self.presences.get(&presence.id).map(|(known, _)| known.version);
        if known.is_none() && self.presences.len() >= MAX_PRESENCES {
            self.presences.retain(|_, (other, _)| !other.state.0.is_empty());
        }
        if known.map_or(self.presences.len() < MAX_PRESENCES, |known| known <= presence.version) {
            let is_new = known != Some(presence.version);
            self.presences.insert(presence.id, (presence, until_ms));
            if is_new {
                self.wake(false);
            }
        }
    }

    /// Forgets what has expired, and returns whether anything is left.
    pub(crate) fn expire(&mut self, now_ms: u64) -> bool {
        let presences = self.presences.len();
        self.watchers.retain(|_, until_ms| *until_ms > now_ms);
        self.presences.retain(|id, (_, until_ms)| *until_ms > now_ms || self.members.contains_key(id));
        if self.presences.len() < presences {
            self.wake(false);
        }
        !(self.members.is_empty() && self.watchers.is_empty() && self.presences.is_empty())
    }
}

/// The rooms of a node, by the stored names of their keys.
#[derive(Debug, Default)]
pub(crate) struct Rooms {
    all: Mutex<HashMap<Vec<u8>, Room>>,
    /// Whether there are any. Most writes check only this.
    has_any: AtomicBool,
    has_new_view: AtomicBool,
}

impl Rooms {
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut HashMap<Vec<u8>, Room>) -> T) -> T {
        let mut all = self.all.lock();
        let result = work(&mut all);
        self.has_any.store(!all.is_empty(), Ordering::SeqCst);
        result
    }

    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::SeqCst)
    }

    /// Notes that keys may have new owners, and updates may have been lost.
    pub(crate) fn note_new_view(&self) {
        self.has_new_view.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_new_view(&self) -> bool {
        self.has_new_view.swap(false, Ordering::Relaxed)
    }
}

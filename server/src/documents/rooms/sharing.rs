//! Connects the [rooms](crate::documents::rooms) of all nodes through the owners of their keys.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use replica::wal::Changes;
use replica::{Namespace, NodeId, View};
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::news::{News, Presence};
use crate::documents;
use crate::documents::rooms::{Member, Room};
use crate::pipeline::Host;

/// Watches and presences are renewed at this interval, and expire after three.
const RENEWAL_S: u64 = 10;
const EXPIRY_MS: u64 = 3 * RENEWAL_S * 1_000;
/// Devices pull at this interval, in case a change notice was lost.
const PULL_S: u64 = 60;

/// Wakes the devices whose documents have changed.
pub(crate) fn wake_rooms(node: &Host, changes: Changes<'_>) {
    documents::state(node).rooms.with(|all| {
        let cleared = changes.clears().then(|| all.keys().map(Vec::as_slice)).into_iter().flatten();
        let keys: BTreeSet<&[u8]> = changes.keys().filter(|key| all.contains_key(*key)).chain(cleared).collect();
        for key in keys {
            all[key].wake(true);
            notify_watchers(node, key, &all[key], &News::Changed(key.into()), node.id);
        }
    });
}

fn owners(node: &Host, key: &[u8], view: &View) -> Vec<NodeId> {
    view.replicas(node.slots.partition_of_stored(key)).serving.clone()
}

fn notify_owners(node: &Host, key: &[u8], update: &News) {
    let view = node.view();
    let others = owners(node, key, &view).into_iter().filter(|owner| *owner != node.id && view.alive.contains(owner));
    others.for_each(|owner| node.peers.send(owner, &PeerFrame::Room(update.clone())));
}

/// Notifies the watching nodes, except the update's source and the owners, which receive it directly.
fn notify_watchers(node: &Host, key: &[u8], room: &Room, update: &News, source: NodeId) {
    let owners = if room.watchers.is_empty() { Vec::new() } else { owners(node, key, &node.view()) };
    let others = room.watchers.keys().filter(|node| **node != source && !owners.contains(node));
    others.for_each(|peer| node.peers.send(*peer, &PeerFrame::Room(update.clone())));
}

/// Shows the presence of one of this node's devices everywhere.
fn announce(node: &Host, key: &[u8], room: &mut Room, presence: Presence) {
    notify_owners(node, key, &News::Presence(key.into(), presence.clone(), true));
    notify_watchers(node, key, room, &News::Presence(key.into(), presence.clone(), false), node.id);
    room.update_presence(presence, node.now_ms() + EXPIRY_MS);
}

pub(crate) fn handle_room_update(node: &Host, from: NodeId, update: News) {
    let until_ms = node.now_ms() + EXPIRY_MS;
    documents::state(node).rooms.with(|all| match update {
        News::Changed(key) => all.get(&key.0).into_iter().for_each(|room| room.wake(true)),
        News::Watch(key) => {
            let room = all.entry(key.0.clone()).or_default();
            // The key may have changed between the watcher's first pull and now.
            if room.watchers.insert(from, until_ms).is_none() {
                let shown = room.presences.values().map(|(it, _)| News::Presence(key.clone(), it.clone(), false));
                shown.chain([News::Changed(key.clone())]).for_each(|it| node.peers.send(from, &PeerFrame::Room(it)));
            }
        }
        News::Presence(key, presence, should_forward) => {
            let room = all.entry(key.0.clone()).or_default();
            if should_forward {
                notify_watchers(node, &key.0, room, &News::Presence(key.clone(), presence.clone(), false), from);
            }
            room.update_presence(presence, until_ms);
        }
    });
}

/// Does one second's share of renewals, pulls and expiry, or all after a change of the cluster.
pub(crate) fn renew_rooms(node: &Host) {
    let now_ms = node.now_ms();
    let is_all_due = documents::state(node).rooms.take_new_view();
    documents::state(node).rooms.with(|all| {
        all.retain(|key, room| {
            let phase = xxh3_64(key) % PULL_S + now_ms / 1_000;
            if !room.members.is_empty() && (is_all_due || phase.is_multiple_of(RENEWAL_S)) {
                notify_owners(node, key, &News::Watch(key.as_slice().into()));
                let own = room.members.keys().filter_map(|id| Some(room.presences.get(id)?.0.clone()));
                own.collect::<Vec<_>>().into_iter().for_each(|presence| announce(node, key, room, presence));
            }
            if is_all_due || phase.is_multiple_of(PULL_S) {
                room.wake(true);
            }
            room.expire(now_ms)
        });
    });
}

/// One device's membership of a room, which ends on drop.
pub(crate) struct RoomMembership {
    node: Arc<Host>,
    key: Vec<u8>,
    member: Arc<Member>,
    presence: Presence,
    /// The versions of the presences that the device was shown.
    shown_versions: HashMap<u64, u64>,
}

impl RoomMembership {
    /// Enters the room of a key of database 0.
    pub(crate) fn enter(node: &Arc<Host>, key: &[u8], user: &str) -> Self {
        let key = Namespace::default().stored(key).into_owned();
        let member = Arc::<Member>::default();
        let presence = Presence { id: fastrand::u64(..), user: user.to_owned(), ..Presence::default() };
        documents::state(node).rooms.with(|all| {
            let members = &mut all.entry(key.clone()).or_default().members;
            if members.is_empty() {
                notify_owners(node, &key, &News::Watch(key.as_slice().into()));
            }
            members.insert(presence.id, Arc::clone(&member));
        });
        Self { node: Arc::clone(node), key, member, presence, shown_versions: HashMap::new() }
    }

    /// Waits until the key or a presence may have changed.
    pub(crate) async fn changed(&self) {
        self.member.wake.notified().await;
    }

    /// Returns whether the key may have changed since the last call.
    pub(crate) fn take_staleness(&self) -> bool {
        self.member.is_stale.swap(false, Ordering::SeqCst)
    }

    pub(crate) fn set_presence(&mut self, state: Vec<u8>) {
        (self.presence.state, self.presence.version) = (state.into(), self.presence.version + 1);
        let announce = |room: &mut Room| announce(&self.node, &self.key, room, self.presence.clone());
        documents::state(&self.node).rooms.with(|all| all.get_mut(&self.key).map(announce));
    }

    /// Returns the presences that have changed since the last call.
    pub(crate) fn take_presences(&mut self) -> Vec<Presence> {
        documents::state(&self.node).rooms.with(|all| {
            let known = all.get(&self.key).into_iter().flat_map(|room| room.presences.values().map(|(it, _)| it));
            let others: Vec<&Presence> =
                known.filter(|it| it.id != self.presence.id && !it.state.0.is_empty()).collect();
            let before =
                std::mem::replace(&mut self.shown_versions, others.iter().map(|it| (it.id, it.version)).collect());
            let left = before
                .keys()
                .filter(|id| !self.shown_versions.contains_key(id))
                .map(|id| Presence { id: *id, ..Presence::default() });
            others.into_iter().filter(|it| before.get(&it.id) != Some(&it.version)).cloned().chain(left).collect()
        })
    }
}

impl Drop for RoomMembership {
    fn drop(&mut self) {
        if !self.presence.state.0.is_empty() {
            self.set_presence(Vec::new());
        }
        documents::state(&self.node)
            .rooms
            .with(|all| all.get_mut(&self.key).map(|room| room.members.remove(&self.presence.id)));
    }
}

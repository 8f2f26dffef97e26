//! Remembers the keys that commands have used together on a single node or in the default slot, so that they stay together
//! when the other keys are spread.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use replica::{Decisions, Namespace};

use crate::access::User;
use crate::base::cold;
use crate::cluster::ClusterState;
use crate::cluster::slots::default_slot::Policy;
use crate::cluster::slots::joiner::all_owners_hold_all_keys;
use crate::cluster::slots::protocol::encode;
use crate::cluster::slots::rules::{KeySet, MAX_AUTOMATIC_PREFIXES, prefix_of};

/// The names of the lists in the cluster metadata, where they survive a restart.
const PREFIXES: &[u8] = b"cross-slot-prefixes";
const NEEDS: &[u8] = b"cross-slot-needs";
/// The needs of a store with the default policy. A node before 0.6.0 would erase the other list once all keys are gathered.
const DEFAULT_NEEDS: &[u8] = b"all-slot-needs";

/// The sets of keys that must be in one slot for a command to run in a cluster.
pub(crate) type Need = BTreeSet<KeySet>;

#[derive(Debug, Default)]
struct Recorded {
    /// The prefixes of keys in commands that a cluster executes too, but not atomically.
    prefixes: BTreeSet<Vec<u8>>,
    need: Need,
}

#[derive(Debug, Default)]
pub(crate) struct CrossSlotUse {
    recorded: RwLock<Recorded>,
    /// The slot moves requested by this node's commands that could not wait, by user name.
    wanted: Mutex<BTreeMap<String, Need>>,
}

impl CrossSlotUse {
    pub(crate) fn apply(&self, decisions: &Decisions) {
        let prefixes = decisions.of(PREFIXES).filter_map(|list| postcard::from_bytes::<Vec<Vec<u8>>>(list).ok());
        let need = decisions
            .of(NEEDS)
            .chain(decisions.of(DEFAULT_NEEDS))
            .filter_map(|list| postcard::from_bytes::<Need>(list).ok());
        let recorded = Recorded { prefixes: prefixes.flatten().collect(), need: need.flatten().collect() };
        *self.recorded.write() = recorded;
    }

    fn recorded(&self) -> RwLockReadGuard<'_, Recorded> {
        self.recorded.read()
    }

    /// Returns what commands have needed while they could use any keys.
    pub(crate) fn recorded_need(&self) -> Need {
        self.recorded().need.clone()
    }

    pub(crate) fn take_wanted(&self) -> BTreeMap<String, Need> {
        std::mem::take(&mut self.wanted.lock())
    }
}

pub(crate) const NOT_WRITABLE: &str = "it would move keys that this user may not write";

/// Returns whether a user's command may cause a move of these keys. A move delays them, and leaves them on one core.
pub(crate) fn may_move(user: &User, set: &KeySet) -> bool {
    match set {
        KeySet::Prefix(prefix) => user.may_write_prefix(&prefix.0),
        KeySet::All | KeySet::Database(_) => user.may_write_prefix(b""),
    }
}

impl ClusterState {
    /// Returns whether a call can use the keys of any slot although there are several.
    #[inline]
    pub(crate) fn spans_slots(&self) -> bool {
        self.is_standalone() && !self.slots.are_one()
    }

    /// Returns whether a call can use any keys now, but not once the cluster has grown.
    #[inline]
    pub(crate) fn records_needs(&self) -> bool {
        self.slots.has_default_slot() || self.spans_slots()
    }

    /// Returns what puts the keys with these stored names into one slot.
    pub(crate) fn need_of(&self, names: &[Vec<u8>]) -> Need {
        let keys = names.iter().map(|name| Namespace::split(name));
        keys.filter_map(|(database, key)| self.slots.set_for(database, key)).collect()
    }

    /// Returns why these keys are not gathered automatically, whatever their size.
    pub(crate) fn objection_to(&self, need: &Need) -> Option<&'static str> {
        let has_all_keys = all_owners_hold_all_keys(&self.view().members);
        let recorded = self.cross_slot.recorded();
        // A database that was recorded for its many prefixes stands for them.
        let stands_for = |recorded: &KeySet, set| recorded.includes(set) || matches!(recorded, KeySet::Database(_));
        if self.config.auto_slots.get() == 0 {
            Some("auto-slots is off")
        } else if !has_all_keys && !need.iter().all(|set| recorded.need.iter().any(|it| stands_for(it, set))) {
            Some("the cluster has more nodes than replicas, and one slot uses only some of them")
        } else {
            None
        }
    }

    /// As [`Self::objection_to`], for the command of a user.
    pub(crate) fn objection_for(&self, user: &User, need: &Need) -> Option<&'static str> {
        let is_gathered = |set: &KeySet| self.slots.known().rules().gathering(set).is_some();
        if need.iter().all(|set| may_move(user, set) || is_gathered(set)) {
            self.objection_to(need)
        } else {
            Some(NOT_WRITABLE)
        }
    }

    /// Has these keys gathered in the background.
    pub(crate) fn want(&self, user: &User, need: Need) {
        if self.objection_for(user, &need).is_some() {
            return;
        }
        let mut wanted = self.cross_slot.wanted.lock();
        wanted.entry(user.name().to_owned()).or_default().extend(need);
        self.transit.changes.send_replace(());
    }

    /// Records that a command has used these keys of several slots, and would be split in a cluster.
    pub(crate) fn note_cross_slot(&self, keys: &[&[u8]]) {
        let list = {
            let known = &self.cross_slot.recorded().prefixes;
            let room = MAX_AUTOMATIC_PREFIXES.saturating_sub(known.len());
            let new = keys.iter().map(|key| prefix_of(key)).filter(|prefix| room > 0 && !known.contains(*prefix));
            let new: BTreeSet<&[u8]> = cold::collect(new);
            if new.is_empty() {
                return;
            }
            encode(&known.iter().map(Vec::as_slice).chain(new.into_iter().take(room)).collect::<Vec<_>>())
        };
        self.record(PREFIXES, Some(&list));
    }

    /// Returns what must be added to the record to keep these keys together. It is empty if no rule can separate them.
    pub(crate) fn unrecorded_need<'k>(&self, keys: impl Iterator<Item = (Namespace, &'k [u8])> + Clone) -> Need {
        let mut need = Need::new();
        let recorded = self.cross_slot.recorded();
        let known = self.slots.known();
        let rules = known.lasting_rules();
        let is_recorded = |(database, key): &(Namespace, &[u8])| {
            recorded.need.iter().any(|set| set.contains(*database, rules.hashed(key)))
        };
        // Keys whose slots are equal by chance, or which are in different databases, may be separated by a later rule.
        let mut places = keys.clone().map(|(database, key)| (database, rules.hashed(key)));
        let first = places.next();
        if places.all(|place| Some(place) == first) {
            return need;
        }
        for (database, key) in keys.filter(|key| !is_recorded(key)) {
            let hashed = rules.hashed(key);
            let is_gathered = rules.gathered.keys().chain(&need).any(|set| set.contains(database, hashed));
            // The empty key is in the common slot, and its prefix would stand for all keys.
            if !is_gathered && !hashed.is_empty() {
                let is_full = recorded.need.len() + need.len() >= MAX_AUTOMATIC_PREFIXES;
                need.insert(if is_full {
                    KeySet::Database(database)
                } else {
                    KeySet::Prefix(prefix_of(hashed).into())
                });
            }
        }
        need
    }

    /// Records that a command needs these keys in one slot, if they would not be once the cluster has grown.
    pub(crate) fn note_needed_keys<'k>(&self, user: &User, keys: impl Iterator<Item = (Namespace, &'k [u8])> + Clone) {
        for set in self.unrecorded_need(keys) {
            self.note_need(user, set);
        }
    }

    pub(crate) fn note_need(&self, user: &User, set: KeySet) {
        // With the default slot the record moves no key. It only keeps some where they are.
        let is_permitted = self.slots.policy() == Policy::Default || may_move(user, &set);
        if is_permitted && !self.cross_slot.recorded().need.iter().any(|recorded| recorded.includes(&set)) {
            self.edit_need(|need| need.extend([set]));
        }
    }

    /// Forgets what commands have needed, once that is gathered.
    pub(crate) fn forget_need(&self) {
        self.edit_need(Need::clear);
    }

    pub(crate) fn edit_need(&self, edit: impl FnOnce(&mut Need)) {
        // Under the lock, so that no other worker's addition is lost. If the metadata is full, this one is.
        self.with_cluster(|cluster, _, out| {
            let before = self.cross_slot.recorded_need();
            let mut need = before.clone();
            edit(&mut need);
            if need == before {
                return;
            }
            let is_default = Policy::of(cluster.decisions()) == Policy::Default;
            let (name, other) = if is_default { (DEFAULT_NEEDS, NEEDS) } else { (NEEDS, DEFAULT_NEEDS) };
            let value = if need.is_empty() { None } else { Some(encode(&need)) };
            if cluster.decide(name, value.as_deref(), out).is_ok() && cluster.decisions().of(other).next().is_some() {
                let _ = cluster.decide(other, None, out);
            }
        });
    }

    fn record(&self, name: &[u8], value: Option<&[u8]>) {
        // If the metadata is full, the warning lacks these prefixes.
        self.with_cluster(|cluster, _, out| _ = cluster.decide(name, value, out));
    }

    /// Returns the prefixes that were used across slots and are not in one slot, escaped for display.
    pub(crate) fn cross_slot_prefixes(&self) -> Vec<String> {
        let (recorded, known) = (self.cross_slot.recorded(), self.slots.known());
        let needed =
            recorded.need.iter().filter_map(|set| if let KeySet::Prefix(it) = set { Some(&it.0) } else { None });
        let is_spread = |prefix: &&Vec<u8>| {
            let set = KeySet::Prefix(prefix.as_slice().into());
            known.rules().bucket_of(prefix).is_none() && known.rules().gathering(&set).is_none()
        };
        let spread: BTreeSet<&Vec<u8>> = cold::collect(recorded.prefixes.iter().chain(needed).filter(is_spread));
        spread.into_iter().map(|prefix| format!("\"{}\"", prefix.escape_ascii())).collect()
    }

    pub(crate) fn warn_of_cross_slot_use(&self) {
        let prefixes = self.cross_slot_prefixes();
        if !prefixes.is_empty() {
            tracing::warn!(
                "another node has joined, and this one has served cross-slot commands on keys with the prefixes {}: in a cluster, scripts, moves and transactions need their keys in one slot, and other commands are atomic only per slot; auto-slots gathers the keys of the former, and DOT.SLOTS GATHER PREFIX any others",
                prefixes.join(", ")
            );
        }
    }
}

//! Maps keys to slots and partitions. As in Redis Cluster, the slot is a hash of the key or of its `{tag}`. Rules can put
//! a prefix, a database or all keys into one slot, so that a command, script or transaction can take any of them.
//!
//! `protocol` describes how the rules change.

mod arrivals;
pub(crate) mod default_slot;
mod joiner;
mod known;
pub(crate) mod legacy;
pub(crate) mod move_times;
pub(crate) mod needs;
pub(crate) mod protocol;
pub(crate) mod rules;
pub(crate) mod transit;
pub(crate) mod two_phase;

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use replica::{Capabilities, Decisions, Namespace, PARTITIONS, PartitionId, Request};

use default_slot::Policy;
pub(crate) use known::{Footprint, Known};
use protocol::Roster;
use rules::{KeySet, ONLY_SLOT, Origin, keyslot, prefix_of};

/// The handshake bit that announces one-slot mode. No capability of the replication layer uses it.
const ONE_SLOT_BIT: Capabilities = Capabilities(1 << 48);

/// The handshake bit that announces other rules.
const RULES_BIT: Capabilities = Capabilities(1 << 49);

/// The handshake bit that announces the policy of the default slot.
const DEFAULT_POLICY_BIT: Capabilities = Capabilities(1 << 50);

/// Returns whether the cluster of a node with these capabilities has changed its slots by itself, or will.
pub(crate) fn peer_has_default_policy(theirs: Capabilities) -> bool {
    theirs.has(DEFAULT_POLICY_BIT)
}

/// Returns whether the cluster of a node with these capabilities has one-slot buckets, or has moved keys.
pub(crate) fn peer_has_rules(theirs: Capabilities) -> bool {
    theirs.has(RULES_BIT)
}

/// Returns whether a node with these capabilities is in one-slot mode.
pub(crate) fn peer_is_one_slot(theirs: Capabilities) -> bool {
    theirs.has(ONE_SLOT_BIT)
}

/// The mapping of keys to slots.
#[derive(Debug)]
pub(crate) struct Slots {
    is_one_slot: AtomicBool,
    has_default_slot: AtomicBool,
    /// Whether requests must be checked: a key may be in another slot than its sender thinks.
    has_rules: AtomicBool,
    /// Whether commands must be checked for keys that are held or in transit.
    is_moving: AtomicBool,
    known: RwLock<Known>,
}

impl Slots {
    pub(crate) fn new(is_one_slot: bool) -> Self {
        let mut known = Known::default();
        known.base.gathered.extend(is_one_slot.then_some((KeySet::All, Origin::Operator)));
        Self {
            is_one_slot: is_one_slot.into(),
            has_default_slot: false.into(),
            has_rules: false.into(),
            is_moving: false.into(),
            known: known.into(),
        }
    }

    #[inline]
    pub(crate) fn known(&self) -> RwLockReadGuard<'_, Known> {
        self.known.read()
    }

    /// Applies the rules and moves in the cluster metadata.
    pub(crate) fn apply(&self, decisions: &Decisions, roster: &Roster) {
        let known = &mut *self.known.write();
        known.apply(decisions, roster);
        let has_buckets = !known.base.buckets.is_empty();
        let has_moves =
            known.state.committed.is_some() || known.two_phase.unswept().is_some() || !known.held.is_empty();
        self.has_rules.store(has_buckets || has_moves, Ordering::SeqCst);
        self.is_one_slot.store(known.rules().gathering(&KeySet::All).is_some(), Ordering::SeqCst);
        self.has_default_slot.store(known.has_default_slot(), Ordering::SeqCst);
        self.is_moving.store(known.is_moving(), Ordering::SeqCst);
    }

    /// Records that this node has all keys that a partition has received in its absence.
    pub(crate) fn note_caught_up(&self, partition: PartitionId) {
        self.known.write().behind.remove(&partition);
    }

    /// Returns what is known, unless no key has a rule of its own. Costs one atomic load then.
    #[inline]
    pub(crate) fn if_ruled(&self) -> Option<RwLockReadGuard<'_, Known>> {
        self.has_rules.load(Ordering::Acquire).then(|| self.known())
    }

    /// Returns whether all keys are in one slot.
    #[must_use]
    #[inline]
    pub(crate) fn are_one(&self) -> bool {
        self.is_one_slot.load(Ordering::Acquire)
    }

    /// Returns whether all keys are in one slot only until the cluster grows.
    #[inline]
    pub(crate) fn has_default_slot(&self) -> bool {
        self.has_default_slot.load(Ordering::Acquire)
    }

    pub(crate) fn policy(&self) -> Policy {
        self.known().policy
    }

    /// Returns whether all keys of a database are in one slot.
    pub(crate) fn are_one_in(&self, database: Namespace) -> bool {
        let gathers =
            |known: RwLockReadGuard<'_, Known>| known.rules().gathering(&KeySet::Database(database)).is_some();
        self.are_one() || self.if_ruled().is_some_and(gathers)
    }

    #[inline]
    pub(crate) fn is_moving(&self) -> bool {
        self.is_moving.load(Ordering::Acquire)
    }

    pub(crate) fn is_in_transit(&self) -> bool {
        self.is_moving() && self.known().is_in_transit
    }

    /// Returns the number of committed moves.
    pub(crate) fn version(&self) -> u64 {
        self.if_ruled().map_or(0, |known| known.state.version())
    }

    pub(crate) fn describe_gathered(&self) -> String {
        KeySet::arguments(self.known().rules().gathered.keys())
    }

    /// Returns the capabilities that this node announces in the handshake.
    pub(crate) fn capabilities(&self) -> Capabilities {
        let bit = if self.are_one() { ONE_SLOT_BIT.0 } else { 0 };
        let rules = if self.has_rules.load(Ordering::Relaxed) { RULES_BIT.0 } else { 0 };
        let policy = if self.policy() == Policy::Default { DEFAULT_POLICY_BIT.0 } else { 0 };
        Capabilities(Capabilities::OURS.0 | bit | rules | policy)
    }

    /// Returns the partitions that keys are leaving.
    pub(crate) fn exporting_partitions(&self) -> std::collections::BTreeSet<PartitionId> {
        if !self.is_in_transit() {
            return Default::default();
        }
        let mut sources = self.known().sources();
        if self.are_one() {
            sources.remove(&PartitionId::of_slot(ONLY_SLOT));
        }
        sources
    }

    #[inline]
    pub(crate) fn slot_in(&self, database: Namespace, key: &[u8]) -> u16 {
        if self.are_one() {
            return ONLY_SLOT;
        }
        self.if_ruled().map_or_else(|| keyslot(key), |known| known.rules().slot(database, key))
    }

    /// The partition of a key of database 0.
    #[must_use]
    pub(crate) fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.partition_in(Namespace::default(), key)
    }

    #[inline]
    pub(crate) fn partition_in(&self, database: Namespace, key: &[u8]) -> PartitionId {
        PartitionId::of_slot(self.slot_in(database, key))
    }

    #[inline]
    pub(crate) fn partition_of_stored(&self, name: &[u8]) -> PartitionId {
        let (database, key) = Namespace::split(name);
        self.partition_in(database, key)
    }

    /// Returns whether a key that was found in a partition is a mere copy, which a [move of release 0.3.0](two_phase) has left.
    pub(crate) fn is_leftover(&self, name: &[u8], partition: PartitionId) -> bool {
        self.if_ruled().is_some_and(|known| {
            known.two_phase.unswept().is_some()
                && known.rules().partition(name) != partition
                && known.two_phase.proposals.iter().any(|it| it.change.moves(name))
        })
    }

    /// Returns the partition in which a key is found, unless that is the one it had before any move. Dots mean nothing in
    /// another partition, so whatever gives a client the dots of a key must include this.
    pub(crate) fn if_moved(&self, name: &[u8], partition: PartitionId) -> Option<PartitionId> {
        self.if_ruled().filter(|known| known.base.partition(name) != partition).map(|_| partition)
    }

    /// Returns the name to which the context tokens of a key are bound.
    pub(crate) fn token_name<'k>(&self, database: Namespace, key: &'k [u8]) -> Cow<'k, [u8]> {
        let moved = self.if_moved(&database.stored(key), self.partition_in(database, key));
        moved.map_or(key.into(), |partition| [key, b"\0slot", &partition.number().to_be_bytes()].concat().into())
    }

    /// Returns the set that is gathered for the sake of a key, unless the key is in the common slot.
    pub(crate) fn set_for(&self, database: Namespace, key: &[u8]) -> Option<KeySet> {
        (self.slot_in(database, key) != ONLY_SLOT).then(|| self.prefix_for(key))
    }

    pub(crate) fn prefix_for(&self, key: &[u8]) -> KeySet {
        KeySet::Prefix(prefix_of(self.known().rules().hashed(key)).into())
    }

    /// Returns whether the bucket with exactly this prefix has a slot of its own.
    pub(crate) fn has_own_slot(&self, prefix: &[u8]) -> bool {
        self.known().rules().buckets.contains(prefix)
    }

    /// Returns whether a request would use a key in another partition, because its sender has other rules.
    /// `names_of` gives the stored names of its keys.
    #[inline]
    pub(crate) fn refuses<'r, K>(&self, request: &'r Request, names_of: impl FnOnce(&'r Request) -> K) -> bool
    where
        K: Iterator<Item = &'r [u8]>,
    {
        if self.is_default_home(request.partition) {
            return false;
        }
        self.has_rules.load(Ordering::Acquire)
            && names_of(request).any(|name| self.refuses_key(request.partition, name))
    }

    /// As [`Slots::refuses`], for the key with this stored name.
    #[inline]
    pub(crate) fn refuses_key(&self, partition: PartitionId, name: &[u8]) -> bool {
        if self.is_default_home(partition) {
            return false;
        }
        self.if_ruled().is_some_and(|known| known.rules().partition(name) != partition)
    }

    /// Returns whether every key belongs in this partition by default, so that none needs to be checked.
    #[inline]
    pub(crate) fn is_default_home(&self, partition: PartitionId) -> bool {
        partition == PartitionId::of_slot(ONLY_SLOT) && self.has_default_slot()
    }

    /// Returns the partition of all keys, if they are in one.
    pub(crate) fn only_partition(&self) -> Option<PartitionId> {
        if self.are_one() && !self.is_in_transit() { Some(PartitionId::of_slot(ONLY_SLOT)) } else { None }
    }

    /// Returns the number of partitions that can hold keys. They are numbered from 0.
    #[must_use]
    pub(crate) fn partitions(&self) -> u16 {
        if self.are_one() && !self.is_in_transit() { 1 } else { PARTITIONS }
    }

    /// As [`Slots::partitions`], for the keys of one database.
    pub(crate) fn partitions_in(&self, database: Namespace) -> u16 {
        if self.are_one_in(database) && !self.is_in_transit() { 1 } else { PARTITIONS }
    }

    #[inline]
    pub(crate) fn are_together_in<'k>(&self, database: Namespace, keys: impl IntoIterator<Item = &'k [u8]>) -> bool {
        self.share_slot(keys.into_iter().map(|key| (database, key)))
    }

    /// Returns whether the keys with these stored names are in one slot.
    pub(crate) fn are_stored_together(&self, names: &[Vec<u8>]) -> bool {
        self.share_slot(names.iter().map(|name| Namespace::split(name)))
    }

    #[inline]
    fn share_slot<'k>(&self, keys: impl Iterator<Item = (Namespace, &'k [u8])>) -> bool {
        let mut keys = keys.peekable();
        let slot = |(database, key)| self.slot_in(database, key);
        let first = keys.next().filter(|_| keys.peek().is_some()).map(slot);
        keys.all(|key| Some(slot(key)) == first)
    }
}

#[cfg(test)]
mod tests {
    use replica::Write;

    use super::*;

    #[test]
    fn request_without_a_key_of_its_own_is_refused_if_one_of_its_joined_keys_has_moved() {
        let slots = Slots::new(false);
        slots.known.write().base.buckets.insert(b"jobs:".to_vec());
        slots.has_rules.store(true, Ordering::Relaxed);
        let request = Request::new(slots.partition_of(b"{t}"), "", replica::Operation::Write(Write::Call("".into())));
        assert!(!slots.refuses(&request, |_| [&b"{t}a"[..], b"{t}b"].into_iter()));
        assert!(slots.refuses(&request, |_| [&b"{t}a"[..], b"jobs:1"].into_iter()));
    }
}

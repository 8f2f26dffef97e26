//! Maps keys to slots and partitions. As in Redis Cluster, the slot is a hash of the key or of its `{tag}`. With
//! `--one-slot` all keys share one slot, as in a standalone Redis, so that a command, script or transaction can take
//! any keys.
//!
//! The first node of a cluster chooses the mode permanently: existing keys are never moved. For the same reason,
//! a bucket can be put into one slot, or taken out of it, only while it has no keys.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock};

use crc::{Crc, Table};
use replica::{Actor, Capabilities, Decisions, Operation, PARTITIONS, PartitionId, Request};

/// The cluster metadata entry that turns on one-slot mode. On overflow, the greatest names are dropped first.
const ONE_SLOT_ENTRY: &[u8] = b"all-in-one-slot";

/// The slot of all keys in one-slot mode.
pub(crate) const ONLY_SLOT: u16 = 0;

/// The handshake bit that announces one-slot mode. No capability of the replication layer uses it.
const ONE_SLOT_BIT: Capabilities = Capabilities(1 << 48);

/// The handshake bit that announces one-slot buckets.
const BUCKETS_BIT: Capabilities = Capabilities(1 << 49);

/// The prefix of a one-slot bucket's name in the cluster metadata; the key prefix follows.
const BUCKET_PREFIX: &[u8] = b"bslots:";

/// The slots of the keys with a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BucketSlot {
    /// Whether they are all in the slot of the prefix.
    pub(crate) is_one_slot: bool,
    /// Whether writes to them are refused, because `is_one_slot` will change.
    pub(crate) is_closed: bool,
}

impl BucketSlot {
    /// Returns its name in the cluster metadata.
    pub(crate) fn name(prefix: &[u8]) -> Vec<u8> {
        [BUCKET_PREFIX, prefix].concat()
    }

    pub(crate) fn bits(self) -> u8 {
        u8::from(self.is_one_slot) | u8::from(self.is_closed) << 1
    }

    /// Iterates over the buckets in the cluster metadata, each before those within it.
    pub(crate) fn all(decisions: &Decisions) -> impl Iterator<Item = (Vec<u8>, Self)> + '_ {
        decisions.iter().filter_map(|(name, values)| {
            let prefix = name.strip_prefix(BUCKET_PREFIX)?.to_vec();
            let bits = values.filter_map(|value| value.first().copied()).reduce(|one, other| one | other)?;
            Some((prefix, Self { is_one_slot: bits & 1 > 0, is_closed: bits & 2 > 0 }))
        })
    }
}

/// Returns whether the cluster of a node with these capabilities has one-slot buckets.
pub(crate) fn peer_has_buckets(theirs: Capabilities) -> bool {
    theirs.has(BUCKETS_BIT)
}

/// Returns whether a node with these capabilities is in one-slot mode.
pub(crate) fn peer_is_one_slot(theirs: Capabilities) -> bool {
    theirs.has(ONE_SLOT_BIT)
}

/// Records one-slot mode in the cluster metadata.
pub(crate) fn enable_one_slot(decisions: &mut Decisions, by: Actor) {
    if decisions.of(ONE_SLOT_ENTRY).next().is_none() {
        // The metadata is still too small to overflow.
        let _ = decisions.decide(by, ONE_SLOT_ENTRY, Some(b"1"));
    }
}

/// Returns the slot of a key in Redis Cluster: that of its first `{tag}`, unless it has none or that is empty.
#[inline]
pub(crate) fn keyslot(key: &[u8]) -> u16 {
    static XMODEM: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&crc::CRC_16_XMODEM);
    let rest = memchr::memchr(b'{', key).map(|open| &key[open + 1..]);
    let tag = rest.and_then(|rest| Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]));
    XMODEM.checksum(tag.filter(|tag| !tag.is_empty()).unwrap_or(key)) % 16_384
}

/// The slot mode of a node.
#[derive(Debug)]
pub struct Slots {
    is_one_slot: AtomicBool,
    has_buckets: AtomicBool,
    buckets: RwLock<Vec<(Vec<u8>, BucketSlot)>>,
}

impl Slots {
    pub(crate) fn new(is_one_slot: bool) -> Self {
        Self { is_one_slot: is_one_slot.into(), has_buckets: false.into(), buckets: RwLock::default() }
    }

    /// Applies the buckets in the cluster metadata, and its mode permanently. Returns whether the mode changed.
    pub(crate) fn apply(&self, decisions: &Decisions) -> bool {
        let buckets = &mut *self.buckets.write().unwrap_or_else(PoisonError::into_inner);
        *buckets = BucketSlot::all(decisions).collect();
        self.has_buckets.store(!buckets.is_empty(), Ordering::Relaxed);
        decisions.of(ONE_SLOT_ENTRY).next().is_some() && !self.is_one_slot.swap(true, Ordering::Relaxed)
    }

    /// Returns whether all keys are in one slot.
    #[must_use]
    pub fn are_one(&self) -> bool {
        self.is_one_slot.load(Ordering::Relaxed)
    }

    /// Returns the capabilities that this node announces in the handshake.
    pub(crate) fn capabilities(&self) -> Capabilities {
        let bit = if self.are_one() { ONE_SLOT_BIT.0 } else { 0 };
        let buckets = if self.has_buckets.load(Ordering::Relaxed) { BUCKETS_BIT.0 } else { 0 };
        Capabilities(Capabilities::OURS.0 | bit | buckets)
    }

    /// The slot of a key.
    #[must_use]
    pub fn of(&self, key: &[u8]) -> u16 {
        if self.are_one() { ONLY_SLOT } else { keyslot(self.bucket_of(key).unwrap_or(key)) }
    }

    /// Returns the shortest prefix of a key that is a bucket of this kind. Costs one atomic load if there are no buckets.
    #[inline]
    fn find<'k>(&self, key: &'k [u8], is_wanted: impl Fn(&BucketSlot) -> bool) -> Option<&'k [u8]> {
        let buckets = self.has_buckets.load(Ordering::Relaxed).then(|| self.buckets.read())?;
        let buckets = buckets.unwrap_or_else(PoisonError::into_inner);
        let (prefix, _) = buckets.iter().find(|(prefix, it)| is_wanted(it) && key.starts_with(prefix))?;
        Some(&key[..prefix.len()])
    }

    /// Returns the prefix of the one-slot bucket that a key is in.
    pub(crate) fn bucket_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        self.find(key, |bucket| bucket.is_one_slot)
    }

    /// Returns whether a key may not be written, because its bucket is changing its slots.
    pub(crate) fn is_closed(&self, key: &[u8]) -> bool {
        self.find(key, |bucket| bucket.is_closed).is_some()
    }

    /// Returns the state of the bucket with exactly this prefix.
    pub(crate) fn bucket(&self, prefix: &[u8]) -> BucketSlot {
        let buckets = self.buckets.read().unwrap_or_else(PoisonError::into_inner);
        buckets.iter().find(|(known, _)| known == prefix).map(|(_, bucket)| *bucket).unwrap_or_default()
    }

    /// Returns whether a request would write a key of a closed bucket, or would use a key of a one-slot bucket elsewhere
    /// because its sender has not heard of the bucket yet.
    #[inline]
    pub(crate) fn refuses<'r, K>(&self, request: &'r Request, keys_of: impl FnOnce(&'r Request) -> K) -> bool
    where
        K: Iterator<Item = &'r [u8]>,
    {
        let is_write = matches!(request.operation, Operation::Write(_));
        self.has_buckets.load(Ordering::Relaxed)
            && keys_of(request).any(|key| self.refuses_key(request.partition, key, is_write))
    }

    /// As [`Slots::refuses`], for one key of a request.
    #[inline]
    pub(crate) fn refuses_key(&self, partition: PartitionId, key: &[u8], is_write: bool) -> bool {
        self.has_buckets.load(Ordering::Relaxed)
            && (self.partition_of(key) != partition || (is_write && self.is_closed(key)))
    }

    /// The partition of a key.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> PartitionId {
        PartitionId::of_slot(self.of(key))
    }

    /// Returns the number of partitions that can hold keys. They are numbered from 0.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        if self.are_one() { 1 } else { PARTITIONS }
    }

    /// Returns whether these keys are in one slot.
    #[must_use]
    pub fn are_together<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> bool {
        let mut keys = keys.into_iter().peekable();
        let first = keys.next().filter(|_| keys.peek().is_some()).map(|key| self.of(key));
        keys.all(|key| Some(self.of(key)) == first)
    }
}

#[cfg(test)]
mod tests {
    use replica::Write;

    use super::*;

    #[test]
    fn keyslot_agrees_with_the_protocol_library() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let key = Vec::from_iter((0..rng.usize(..40)).map(|_| b"{}abcdefg\xff"[rng.usize(..10)]));
            assert_eq!(keyslot(&key), redis_protocol::redis_keyslot(&key), "{key:?}");
        }
    }

    #[test]
    fn request_without_a_key_of_its_own_is_refused_if_one_of_its_joined_keys_is_in_a_closed_bucket() {
        let slots = Slots::new(false);
        let closed = BucketSlot { is_closed: true, ..BucketSlot::default() };
        slots.buckets.write().expect("it is not poisoned").push((b"jobs:".to_vec(), closed));
        slots.has_buckets.store(true, Ordering::Relaxed);
        let request = Request::new(slots.partition_of(b"{t}"), "", Operation::Write(Write::Call("".into())));
        assert!(!slots.refuses(&request, |_| [&b"{t}a"[..], b"{t}b"].into_iter()));
        assert!(slots.refuses(&request, |_| [&b"{t}a"[..], b"jobs:{t}"].into_iter()));
    }
}

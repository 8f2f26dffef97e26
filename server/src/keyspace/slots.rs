//! Maps keys to slots and partitions. As in Redis Cluster, the slot is a hash of the key or of its `{tag}`. With
//! `--one-slot` all keys share one slot, as in a standalone Redis, so that a command, script or transaction can take
//! any keys.
//!
//! The first node of a cluster chooses the mode permanently: existing keys are never moved.

use std::sync::atomic::{AtomicBool, Ordering};

use replica::{Actor, Capabilities, Decisions, PARTITIONS, PartitionId};

/// The cluster metadata entry that turns on one-slot mode. On overflow, the greatest names are dropped first.
const ONE: &[u8] = b"all-in-one-slot";

/// The slot of all keys in one-slot mode.
pub(crate) const ONLY_SLOT: u16 = 0;

/// The handshake bit that announces one-slot mode. No capability of the replication layer uses it.
const GREETED_AS_ONE: Capabilities = Capabilities(1 << 48);

/// Returns whether a node with these capabilities is in one-slot mode.
pub(crate) fn are_one_at(theirs: Capabilities) -> bool {
    theirs.has(GREETED_AS_ONE)
}

/// Records one-slot mode in the cluster metadata.
pub(crate) fn decide_one(decisions: &mut Decisions, by: Actor) {
    if decisions.of(ONE).next().is_none() {
        // The metadata is still too small to overflow.
        let _ = decisions.decide(by, ONE, Some(b"1"));
    }
}

/// The slot mode of a node.
#[derive(Debug)]
pub struct Slots {
    are_one: AtomicBool,
}

impl Slots {
    pub(crate) fn new(are_one: bool) -> Self {
        Self { are_one: AtomicBool::new(are_one) }
    }

    /// Applies the mode in the cluster metadata, permanently. Returns whether it changed.
    pub(crate) fn live_by(&self, decisions: &Decisions) -> bool {
        decisions.of(ONE).next().is_some() && !self.are_one.swap(true, Ordering::Relaxed)
    }

    /// Returns whether all keys are in one slot.
    #[must_use]
    pub fn are_one(&self) -> bool {
        self.are_one.load(Ordering::Relaxed)
    }

    /// Returns the capabilities that this node announces in the handshake.
    pub(crate) fn greeting(&self) -> Capabilities {
        let bit = if self.are_one() { GREETED_AS_ONE.0 } else { 0 };
        Capabilities(Capabilities::OURS.0 | bit)
    }

    /// The slot of a key.
    #[must_use]
    pub fn of(&self, key: &[u8]) -> u16 {
        if self.are_one() { ONLY_SLOT } else { redis_protocol::redis_keyslot(key) }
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

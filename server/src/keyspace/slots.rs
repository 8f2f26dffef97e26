//! In which slot, and so in which partition, a key is: by the sum of its name or of the part in braces, as in Redis
//! Cluster; or all in one, as in a Redis that is no cluster, so that one command, script or transaction takes any keys.
//!
//! The first node of a cluster decides for all, and for ever: keys that stand somewhere are not moved.

use std::sync::atomic::{AtomicBool, Ordering};

use replica::{Actor, Capabilities, Decisions, PARTITIONS, PartitionId};

/// The name of the decision that all keys are in one slot. (Of too many decisions the greatest names go.)
const ONE: &[u8] = b"all-in-one-slot";

/// Where they are then.
pub(crate) const ONLY_SLOT: u16 = 0;

/// By this a node says in its greeting that all keys are in one: no ability of the replication layer has this bit.
const GREETED_AS_ONE: Capabilities = Capabilities(1 << 48);

/// Are all keys of a node in one slot that can do this?
pub(crate) fn are_one_at(theirs: Capabilities) -> bool {
    theirs.has(GREETED_AS_ONE)
}

/// Decides that all keys are in one slot.
pub(crate) fn decide_one(decisions: &mut Decisions, by: Actor) {
    if decisions.of(ONE).next().is_none() {
        // Nothing else was decided by then that there would be too much of.
        let _ = decisions.decide(by, ONE, Some(b"1"));
    }
}

/// Where keys are.
#[derive(Debug)]
pub struct Slots {
    are_one: AtomicBool,
}

impl Slots {
    pub(crate) fn new(are_one: bool) -> Self {
        Self { are_one: AtomicBool::new(are_one) }
    }

    /// Takes the decision, which is for ever; says whether it is news.
    pub(crate) fn live_by(&self, decisions: &Decisions) -> bool {
        decisions.of(ONE).next().is_some() && !self.are_one.swap(true, Ordering::Relaxed)
    }

    /// Are all keys in one?
    #[must_use]
    pub fn are_one(&self) -> bool {
        self.are_one.load(Ordering::Relaxed)
    }

    /// What the node can do, as it says to others.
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

    /// How many partitions have keys: the first so many.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        if self.are_one() { 1 } else { PARTITIONS }
    }

    /// Are these keys in one slot?
    #[must_use]
    pub fn are_together<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) -> bool {
        let mut slots = keys.into_iter().map(|key| self.of(key));
        let first = slots.next();
        slots.all(|slot| Some(slot) == first)
    }
}

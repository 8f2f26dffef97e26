//! The slot rules as releases without slot moves keep them: `--one-slot`, and buckets that were empty when their slot
//! changed. They are in force until the first move is committed.

use replica::{Actor, Decisions};

/// The cluster metadata entry that turns on one-slot mode. On overflow, the greatest names are dropped first.
const ONE_SLOT_ENTRY: &[u8] = b"all-in-one-slot";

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

    /// Iterates over the buckets in the cluster metadata.
    pub(crate) fn all(decisions: &Decisions) -> impl Iterator<Item = (Vec<u8>, Self)> + '_ {
        decisions.iter().filter_map(|(name, values)| {
            let prefix = name.strip_prefix(BUCKET_PREFIX)?.to_vec();
            let bits = values.filter_map(|value| value.first().copied()).reduce(|one, other| one | other)?;
            Some((prefix, Self { is_one_slot: bits & 1 > 0, is_closed: bits & 2 > 0 }))
        })
    }
}

pub(crate) fn has_one_slot(decisions: &Decisions) -> bool {
    decisions.of(ONE_SLOT_ENTRY).next().is_some()
}

/// Records one-slot mode in the cluster metadata.
pub(crate) fn enable_one_slot(decisions: &mut Decisions, by: Actor) {
    if !has_one_slot(decisions) {
        // The metadata is still too small to overflow.
        let _ = decisions.decide(by, ONE_SLOT_ENTRY, Some(b"1"));
    }
}

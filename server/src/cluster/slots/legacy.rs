//! The slot rules as releases without slot moves keep them: `--one-slot`, and buckets that were empty when their slot
//! changed. They are in force until the first move is committed.

use replica::{Actor, Decisions};

/// The cluster metadata entry that turns on one-slot mode. On overflow, the greatest names are dropped first.
const ONE_SLOT_ENTRY: &[u8] = b"all-in-one-slot";

/// The prefix of a one-slot bucket's name in the cluster metadata; the key prefix follows.
const BUCKET_PREFIX: &[u8] = b"bslots:";

/// Iterates over the prefixes of the buckets with a slot of their own. The second bit of a value marks a change that was cut off,
/// which has no effect.
pub(crate) fn one_slot_buckets(decisions: &Decisions) -> impl Iterator<Item = Vec<u8>> + '_ {
    decisions.iter().filter_map(|(name, mut values)| {
        let prefix = name.strip_prefix(BUCKET_PREFIX)?;
        values.any(|value| value.first().is_some_and(|bits| bits & 1 > 0)).then(|| prefix.to_vec())
    })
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

#[cfg(test)]
mod tests {
    use replica::{Incarnation, NodeId};

    use super::*;

    #[test]
    fn bucket_whose_change_was_cut_off_keeps_its_slot() {
        let by = Actor { node: NodeId(uuid::Uuid::from_u128(1)), incarnation: Incarnation(1) };
        let mut decisions = Decisions::default();
        for (name, bits) in [("bslots:own", 1), ("bslots:entering", 2), ("bslots:leaving", 3)] {
            decisions.decide(by, name.as_bytes(), Some(&[bits])).unwrap();
        }
        assert_eq!(Vec::from_iter(one_slot_buckets(&decisions)), [b"leaving".to_vec(), b"own".to_vec()]);
    }
}

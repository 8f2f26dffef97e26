//! Remembers the key prefixes that a single node has used across slots, to warn of them when it becomes a cluster.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};

use replica::Decisions;

use crate::node::Node;

/// The name of the list in the cluster metadata, where it survives a restart.
const METADATA_NAME: &[u8] = b"cross-slot-prefixes";
/// The most prefixes that are kept, and their greatest length.
const MAX_PREFIXES: usize = 32;
const MAX_PREFIX_BYTES: usize = 32;

/// The prefixes of keys that were in one command, script or transaction with a key of another slot.
#[derive(Debug, Default)]
pub(crate) struct CrossSlotUse(RwLock<BTreeSet<Vec<u8>>>);

/// Returns a key up to its first colon, or else up to its first digit.
fn prefix_of(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(MAX_PREFIX_BYTES)];
    let end = memchr::memchr(b':', key).map(|at| at + 1).or_else(|| key.iter().position(u8::is_ascii_digit));
    &key[..end.filter(|end| *end > 0).unwrap_or(key.len())]
}

impl CrossSlotUse {
    /// Adds the prefixes in the cluster metadata.
    pub(crate) fn apply(&self, decisions: &Decisions) {
        let listed = decisions.of(METADATA_NAME).filter_map(|list| postcard::from_bytes::<Vec<Vec<u8>>>(list).ok());
        self.0.write().unwrap_or_else(PoisonError::into_inner).extend(listed.flatten());
    }
}

impl Node {
    /// Returns whether a call can use the keys of any slot although there are several.
    #[inline]
    pub(crate) fn spans_slots(&self) -> bool {
        self.is_standalone() && !self.slots.are_one()
    }

    /// Records that these keys were used together with keys of other slots.
    pub(crate) fn note_cross_slot(self: &Arc<Self>, keys: &[&[u8]]) {
        let list = {
            let known = self.cross_slot.0.read().unwrap_or_else(PoisonError::into_inner);
            let room = MAX_PREFIXES.saturating_sub(known.len());
            let new = keys.iter().map(|key| prefix_of(key)).filter(|prefix| room > 0 && !known.contains(*prefix));
            let new: BTreeSet<&[u8]> = new.collect();
            if new.is_empty() {
                return;
            }
            postcard::to_allocvec(
                &known.iter().map(Vec::as_slice).chain(new.into_iter().take(room)).collect::<Vec<_>>(),
            )
        };
        // If the metadata is full, the warning lacks these prefixes.
        self.with_cluster(|cluster, _, out| _ = cluster.decide(METADATA_NAME, list.as_deref().ok(), out));
    }

    /// Returns the prefixes that were used across slots and are in no one-slot bucket, escaped for display.
    pub(crate) fn cross_slot_prefixes(&self) -> Vec<String> {
        let known = self.cross_slot.0.read().unwrap_or_else(PoisonError::into_inner);
        let spread = known.iter().filter(|prefix| self.slots.bucket_of(prefix).is_none());
        spread.map(|prefix| format!("\"{}\"", prefix.escape_ascii())).collect()
    }

    pub(super) fn warn_of_cross_slot_use(&self) {
        let prefixes = self.cross_slot_prefixes();
        if !prefixes.is_empty() && !self.slots.are_one() {
            tracing::warn!(
                "another node has joined, and this one has served cross-slot commands on keys with the prefixes {}: in a cluster, such scripts and moves fail with CROSSSLOT, and other commands are atomic only per slot; keep those keys in one slot with a {{hash tag}} or DOT.BUCKET SET prefix ONESLOT",
                prefixes.join(", ")
            );
        }
    }
}

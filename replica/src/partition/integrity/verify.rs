//! Detects and repairs silent divergence: a partition's checksums, the scrub, and the repair of replicas that differ
//! under equal clocks.
//!
//! The checksums are kept in memory and updated with every change. After a start they are unknown until the first
//! scrub; later scrubs find records that changed outside the store. If two replicas with equal clocks differ, one has
//! lost a value or failed to remove it, and there is no way to tell which. A merge would treat the value as removed, so
//! it is rewritten under a new dot instead.

mod reconcile;
mod scrub;

pub(crate) use scrub::ScrubReport;

use std::collections::BTreeMap;

use crate::id::{NodeId, Ticket};
use crate::merkle_tree::{FANOUT, HashTree};
use crate::model::namespace::{KeysByNamespace, Namespace};
use crate::partition::Partition;
use crate::partition::integrity::scrub_slices::KeyScrub;
use crate::partition::records::open::Growth;
use crate::partition::write::remove_by_prefix::CellSummary;
use crate::record;
use crate::vector_clock::Context;

/// The ticket that matches no request.
pub(crate) const NO_TICKET: Ticket = Ticket(0);

/// The checksums of a partition, and the results of comparing them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checksums {
    /// The Merkle tree of the keys' digests. `None` until the first scrub ends.
    tree: Option<HashTree>,
    /// Whether keys may hold counters or dots that the clock lacks. Lets a large removal skip reading its records.
    pub(in crate::partition) cell_summary: CellSummary,
    /// It is too low until the first scrub ends.
    size: Size,
    /// The background scan that recomputes these checksums from the stored records, while it runs.
    scrub: Option<ScrubPass>,
    /// The clock and root checksum at which each replica last matched.
    last_matches: BTreeMap<NodeId, (Context, u64)>,
    /// The last difference found with each replica.
    mismatches: BTreeMap<NodeId, Mismatch>,
    last_compare_requests: BTreeMap<NodeId, CompareRequest>,
    /// The changes of the current write, to undo if it fails.
    undo_log: Vec<KeyChange>,
    is_recording_undo: bool,
    /// Whether `undo_log` has been applied, so that the checksums are still valid after the failed write.
    is_rolled_back: bool,
}

/// A request to a replica to compare checksums.
#[derive(Clone, Debug)]
struct CompareRequest {
    sent_ms: u64,
    ticket: Ticket,
    /// The inner nodes of this replica's tree at that time, until the request is answered.
    own_nodes: Option<Vec<u64>>,
}

/// The difference between the checksums of two replicas.
#[derive(Clone, Debug, Default)]
struct Mismatch {
    /// For each child of the Merkle root, the XOR of both hashes and how many times in a row it was seen. Writes in
    /// flight cause a different one each time, or none.
    tree_diffs: [(u64, u32); FANOUT],
}

/// A key that has changed.
#[derive(Clone, Copy, Debug)]
struct KeyChange {
    key_hash: u64,
    namespace: Namespace,
    /// Whether the running checksum scan has passed the key, so that its totals need this change too.
    is_scrubbed: bool,
    /// Its digest before and after.
    old_new_digest: (u64, u64),
    /// Whether the key existed before the change, and after it.
    old_new_present: (bool, bool),
    /// The change in its size, in bytes and in records.
    size_delta: Growth,
}

/// A scrub in progress, with the checksums of the keys that it has passed.
#[derive(Clone, Debug, Default)]
struct ScrubPass {
    /// The large key that is being read.
    large_key: Option<KeyScrub>,
    tree: HashTree,
    /// The storage key of the last key record that was checked.
    last_path: Option<Vec<u8>>,
    /// The number of present keys that it has passed.
    live_keys: u64,
    keys_by_namespace: KeysByNamespace,
    size: Size,
}

/// The size of keys with their cells.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    pub(crate) bytes: u64,
    /// The number of member, field, element and TTL records. [`Partition::size`] adds those of the keys.
    pub(crate) records: u64,
    /// It is below zero if nearly all cells are large.
    pub(crate) shared_bytes: i64,
}

impl Size {
    #[inline]
    fn grow(&mut self, growth: Growth) {
        self.bytes = self.bytes.saturating_add_signed(growth.bytes);
        self.records = self.records.saturating_add_signed(growth.cells);
        self.shared_bytes += growth.shared_bytes;
    }
}

impl Checksums {
    /// Returns the summary of the cells, once a scrub has read them all.
    pub(in crate::partition) fn summary(&self) -> Option<&CellSummary> {
        self.tree.as_ref().map(|_| &self.cell_summary)
    }

    /// Records that the partition has no keys left.
    pub(in crate::partition) fn clear(&mut self) {
        *self = Self { tree: self.tree.as_ref().map(|_| HashTree::new()), ..Self::default() };
    }

    /// Starts recording a write's changes.
    pub(in crate::partition) fn begin(&mut self) {
        self.undo_log.clear();
        self.is_recording_undo = true;
        self.is_rolled_back = false;
    }

    /// Starts recording, unless that is under way.
    pub(in crate::partition) fn begin_once(&mut self) {
        if !self.is_recording_undo {
            self.begin();
        }
    }

    /// Commits the write's changes.
    pub(in crate::partition) fn commit(&mut self) {
        self.undo_log.clear();
        self.undo_log.shrink_to(4);
        self.is_recording_undo = false;
        self.is_rolled_back = false;
    }

    /// Undoes the changes of a failed write.
    pub(in crate::partition) fn roll_back(&mut self) {
        self.is_rolled_back = std::mem::take(&mut self.is_recording_undo);
        for change in std::mem::take(&mut self.undo_log).into_iter().rev() {
            let KeyChange { old_new_digest: (before, after), old_new_present: (was, is), size_delta: growth, .. } =
                change;
            let growth = Growth { bytes: -growth.bytes, cells: -growth.cells, shared_bytes: -growth.shared_bytes };
            self.apply(KeyChange {
                old_new_digest: (after, before),
                old_new_present: (is, was),
                size_delta: growth,
                ..change
            });
        }
    }

    /// Discards the checksums after a failed event, unless its changes were undone. The next scrub recomputes them.
    pub(in crate::partition) fn invalidate(&mut self) {
        if !std::mem::take(&mut self.is_rolled_back) {
            *self = Self::default();
        }
    }

    /// Records a change in a key's digest, presence and size.
    pub(in crate::partition) fn update_key(
        &mut self,
        path: &[u8],
        (key_hash, namespace): (u64, Namespace),
        old_new_digest: (u64, u64),
        old_new_present: (bool, bool),
        growth: Growth,
    ) {
        if let Some(large) = self.scrub.as_mut().and_then(|pass| pass.large_key.as_mut()) {
            large.has_changed |= record::key_in(path).is_ok_and(|key| key == large.key);
        }
        let is_scrubbed =
            self.scrub.as_ref().and_then(|pass| pass.last_path.as_deref()).is_some_and(|last| path <= last);
        let change =
            KeyChange { key_hash, namespace, is_scrubbed, old_new_digest, old_new_present, size_delta: growth };
        if self.is_recording_undo {
            self.undo_log.push(change);
        }
        self.apply(change);
    }

    fn apply(&mut self, change: KeyChange) {
        let KeyChange {
            key_hash,
            namespace,
            is_scrubbed,
            old_new_digest: (before, after),
            old_new_present: (was, is),
            size_delta: growth,
        } = change;
        self.size.grow(growth);
        self.tree.iter_mut().for_each(|tree| tree.replace_hashed(key_hash, before, after));
        if is_scrubbed && let Some(pass) = &mut self.scrub {
            pass.tree.replace_hashed(key_hash, before, after);
            pass.live_keys = (pass.live_keys + u64::from(is)).saturating_sub(u64::from(was));
            pass.keys_by_namespace.update(namespace, (was, is));
            pass.size.grow(growth);
        }
    }
}

impl Partition {
    /// Returns the checksums, unless they are unknown or the copy is not whole.
    pub(crate) fn tree(&self) -> Option<&HashTree> {
        if self.is_whole() { self.checksums.tree.as_ref() } else { None }
    }

    /// Returns the checksum of all keys, if there is a [tree](Self::tree).
    #[inline]
    pub(crate) fn checksum(&self) -> Option<u64> {
        self.tree().map(HashTree::root)
    }

    /// Returns the number of keys that the scrub in progress has passed.
    pub(crate) fn scrubbed_keys(&self) -> u64 {
        self.checksums.scrub.as_ref().map_or(0, |pass| pass.live_keys)
    }

    /// Returns the size of the key and cell records, if a scrub has read them all since the start.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.checksums.tree.as_ref().map(|_| self.checksums.size.bytes)
    }

    /// Returns the size and the number of the key and cell records of a replica. Before the first scrub ends, they may be
    /// too low.
    pub(crate) fn size(&self) -> Size {
        if self.cluster.is_replica {
            Size { records: self.meta.live_keys + self.checksums.size.records, ..self.checksums.size }
        } else {
            Size::default()
        }
    }

    /// Returns the root checksum if a comparison with this replica is due, and records the request.
    pub(crate) fn start_verifying(&mut self, with: NodeId, now_ms: u64, every_ms: u64, ticket: Ticket) -> Option<u64> {
        let root = self.tree()?.root();
        let known = self.checksums.last_matches.get(&with);
        let request = self.checksums.last_compare_requests.get(&with);
        let is_due = request.is_none_or(|request| now_ms.saturating_sub(request.sent_ms) >= every_ms);
        if !is_due || known.is_some_and(|(clock, digest)| *clock == self.meta.clock && *digest == root) {
            return None;
        }
        let request = CompareRequest { sent_ms: now_ms, ticket, own_nodes: self.tree().map(HashTree::nodes) };
        self.checksums.last_compare_requests.insert(with, request);
        Some(root)
    }

    /// Ends the last request to a replica, if it has this ticket, and returns the inner nodes of that time.
    fn take_compare_request(&mut self, with: NodeId, ticket: Ticket) -> Option<Vec<u64>> {
        let request = self.checksums.last_compare_requests.get_mut(&with)?;
        if request.ticket == ticket { request.own_nodes.take() } else { None }
    }

    /// Records that a replica had the same checksums under this clock. Answers to earlier requests are ignored.
    pub(crate) fn record_match(&mut self, with: NodeId, clock: Context, root: u64, ticket: Ticket) {
        if self.take_compare_request(with, ticket).is_some() {
            self.checksums.mismatches.remove(&with);
            self.checksums.last_matches.insert(with, (clock, root));
        }
    }

    /// Handles a replica's root checksum under the same clock: records a match, and returns the local tree.
    pub(crate) fn compare_root(&mut self, with: NodeId, root: u64) -> Option<&HashTree> {
        if self.tree().is_some_and(|tree| tree.root() == root) {
            self.checksums.last_matches.insert(with, (self.meta.clock.clone(), root));
        }
        self.tree()
    }

    /// Returns whether another replica is known to match the current state. Always false during a scrub, when the
    /// checksums predate the damage that it has found.
    pub(crate) fn agrees_with_any(&self) -> bool {
        if self.checksums.scrub.is_some() {
            return false;
        }
        let Some(root) = self.checksum() else { return false };
        self.checksums.last_matches.values().any(|(clock, digest)| *clock == self.meta.clock && *digest == root)
    }

    /// Forgets the last comparison with a replica, whose checksums may have changed under the same clock.
    pub(crate) fn forget_comparison(&mut self, with: NodeId) {
        self.checksums.last_matches.remove(&with);
        self.checksums.last_compare_requests.remove(&with);
    }

    /// Records a replica's differing checksums. Each request counts once.
    pub(crate) fn record_mismatch(&mut self, with: NodeId, theirs: &[u64], ticket: Ticket) {
        let Some(own) = self.take_compare_request(with, ticket) else { return };
        let mismatch = self.checksums.mismatches.entry(with).or_default();
        for ((known, times), (own, theirs)) in mismatch.tree_diffs.iter_mut().zip(own.into_iter().zip(theirs)) {
            let difference = own ^ theirs;
            *times = if difference == *known { *times + 1 } else { 1 };
            *known = difference;
        }
    }

    /// Returns the tree nodes in which a replica has differed `min_times` in a row.
    pub(crate) fn differing_tree_nodes(&self, with: NodeId, min_times: u32) -> Vec<usize> {
        let mismatch = self.checksums.mismatches.get(&with);
        let nodes = mismatch.iter().flat_map(|suspicion| suspicion.tree_diffs.iter().enumerate());
        nodes.filter(|(_, (difference, times))| *difference != 0 && *times >= min_times).map(|(node, _)| node).collect()
    }
}

//! Detects and repairs silent divergence: a partition's checksums, the scrub, and the repair of replicas that differ
//! under equal clocks.
//!
//! The checksums are kept in memory and updated with every change. After a start they are unknown until the first
//! scrub; later scrubs find records that changed outside the store. If two replicas with equal clocks differ, one has
//! lost a value or failed to remove it, and there is no way to tell which. A merge would treat the value as removed, so
//! it is rewritten under a new dot instead.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crdt::{Content, Tallies, reading};

use crate::context::Context;
use crate::error::StoreError;
use crate::hash_tree::{FANOUT, HashTree, LEAVES, first_hash_of};
use crate::id::{Cell, Dot, Entry, NodeId, Seen};
use crate::message::{Change, KeyState, Ticket};
use crate::model::feed;
use crate::model::namespace::{KeysByNamespace, Namespace};
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::ByteString;
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::damaged::Recount;
use crate::partition::merge::Merged;
use crate::partition::open::{Growth, OpenKey};
use crate::partition::rank_index::EAGER_INDEX_SCORES;
use crate::partition::removal::CellSummary;
use crate::partition::scrub_slices::KeyScrub;
use crate::record::{self, KeyHash, KeyRecord};
use crate::store::Txn;

/// The scrub's fixed charge per key, for the cost of looking it up. With a budget of bytes alone, one step could read
/// ten thousand small keys and stall clients.
const KEY_COST_BYTES: usize = 1_024;

/// The ticket that matches no request.
pub(crate) const NO_TICKET: Ticket = Ticket(0);

/// The checksums of a partition, and the results of comparing them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checksums {
    /// The Merkle tree of the keys' digests. `None` until the first scrub ends.
    tree: Option<HashTree>,
    /// Whether keys may hold counters or dots that the clock lacks. Lets a large removal skip reading its records.
    pub(super) cell_summary: CellSummary,
    /// The total size of the records of keys and their elements, once known.
    record_bytes: u64,
    /// The number of member, field, element and TTL records, once known.
    cell_count: u64,
    /// The background scan that recomputes these checksums from the stored records, while it runs.
    scrub: Option<ScrubPass>,
    /// The clock and root checksum at which each replica last matched.
    last_matches: BTreeMap<NodeId, (Context, u64)>,
    /// The last difference found with each replica.
    mismatches: BTreeMap<NodeId, Mismatch>,
    /// The send time and correlation id of the last request to each replica to compare checksums.
    last_compare_requests: BTreeMap<NodeId, (u64, Ticket)>,
    /// The changes of the current write, to undo if it fails.
    undo_log: Vec<KeyChange>,
    is_recording_undo: bool,
    /// Whether `undo_log` has been applied, so that the checksums are still valid after the failed write.
    is_rolled_back: bool,
}

/// The difference between the checksums of two replicas.
#[derive(Clone, Debug, Default)]
struct Mismatch {
    /// The clock that both replicas had when they differed.
    clock: Context,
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
    /// The total size of the records of those keys.
    record_bytes: u64,
    /// The number of their member, field, element and TTL records.
    cell_count: u64,
}

/// The result of one scrub step.
#[derive(Debug, Default)]
pub(crate) struct ScrubReport {
    pub(crate) scanned_bytes: usize,
    pub(crate) is_done: bool,
    /// Whether the checksums are known for the first time since the start.
    pub(crate) is_first_pass: bool,
    /// Whether it stopped before a key with too many elements to check on this thread.
    pub(crate) is_at_large_key: bool,
    /// Descriptions of the damage found.
    pub(crate) damage: Vec<String>,
}

/// The path of a key's record, and the record unless it is lost.
type KeyToScrub = (Vec<u8>, Option<Vec<u8>>);

impl ScrubReport {
    /// Adds the records that the store has lost while the table had them.
    fn with_restored(mut self, txn: &Txn<'_>) -> Self {
        if let records @ 1.. = txn.take_restored() {
            self.damage.push(format!("{records} stored records were lost or changed; they are restored from memory"));
        }
        self
    }
}

impl Checksums {
    /// Returns the summary of the cells, once a scrub has read them all.
    pub(super) fn summary(&self) -> Option<&CellSummary> {
        self.tree.as_ref().map(|_| &self.cell_summary)
    }

    /// Records that the partition has no keys left.
    pub(super) fn clear(&mut self) {
        *self = Self { tree: self.tree.as_ref().map(|_| HashTree::new()), ..Self::default() };
    }

    /// Starts recording a write's changes.
    pub(super) fn begin(&mut self) {
        self.undo_log.clear();
        self.is_recording_undo = true;
        self.is_rolled_back = false;
    }

    /// Starts recording, unless that is under way.
    pub(super) fn begin_once(&mut self) {
        if !self.is_recording_undo {
            self.begin();
        }
    }

    /// Commits the write's changes.
    pub(super) fn commit(&mut self) {
        self.undo_log.clear();
        self.undo_log.shrink_to(4);
        self.is_recording_undo = false;
        self.is_rolled_back = false;
    }

    /// Undoes the changes of a failed write.
    pub(super) fn roll_back(&mut self) {
        self.is_rolled_back = std::mem::take(&mut self.is_recording_undo);
        for change in std::mem::take(&mut self.undo_log).into_iter().rev() {
            let KeyChange { old_new_digest: (before, after), old_new_present: (was, is), size_delta: growth, .. } =
                change;
            let growth = Growth { bytes: -growth.bytes, cells: -growth.cells };
            self.apply(KeyChange {
                old_new_digest: (after, before),
                old_new_present: (is, was),
                size_delta: growth,
                ..change
            });
        }
    }

    /// Discards the checksums after a failed event, unless its changes were undone. The next scrub recomputes them.
    pub(super) fn invalidate(&mut self) {
        if !std::mem::take(&mut self.is_rolled_back) {
            *self = Self::default();
        }
    }

    /// Records a change in a key's digest, presence and size.
    pub(super) fn update_key(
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
        self.record_bytes = self.record_bytes.saturating_add_signed(growth.bytes);
        self.cell_count = self.cell_count.saturating_add_signed(growth.cells);
        self.tree.iter_mut().for_each(|tree| tree.replace_hashed(key_hash, before, after));
        if let Some(pass) = self.scrub.as_mut().filter(|_| is_scrubbed) {
            pass.tree.replace_hashed(key_hash, before, after);
            pass.live_keys = (pass.live_keys + u64::from(is)).saturating_sub(u64::from(was));
            pass.keys_by_namespace.update(namespace, (was, is));
            pass.record_bytes = pass.record_bytes.saturating_add_signed(growth.bytes);
            pass.cell_count = pass.cell_count.saturating_add_signed(growth.cells);
        }
    }
}

impl Partition {
    /// Returns the checksums, unless they are unknown or the copy is not whole.
    pub(crate) fn tree(&self) -> Option<&HashTree> {
        self.checksums.tree.as_ref().filter(|_| self.is_whole())
    }

    /// Returns the size of the key and cell records, if a scrub has read them all since the start.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.checksums.tree.as_ref().map(|_| self.checksums.record_bytes)
    }

    /// Returns the size and the number of the key and cell records of a replica. Before the first scrub ends, they may be
    /// too low.
    pub(crate) fn size(&self) -> (u64, u64) {
        if self.cluster.is_replica {
            (self.checksums.record_bytes, self.meta.live_keys + self.checksums.cell_count)
        } else {
            (0, 0)
        }
    }

    /// Returns the records of the keys that the scrub reads next, up to the first that spends the budget, and whether
    /// more follow.
    fn next_to_scrub(&mut self, txn: &Txn<'_>, budget_bytes: usize) -> Result<(Vec<KeyToScrub>, bool), StoreError> {
        let prefix = record::keys(self.id);
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut has_more = false;
        let last = self.checksums.scrub.get_or_insert_default().last_path.clone();
        txn.scan_stored(
            &prefix,
            &last.map_or(prefix.clone(), |last| [&last[..], &[0]].concat()),
            &mut |path, stored| {
                has_more = bytes >= budget_bytes && !records.is_empty();
                if has_more {
                    return ControlFlow::Break(());
                }
                bytes += KEY_COST_BYTES + stored.len();
                records.push((path.to_vec(), Some(stored.to_vec())));
                ControlFlow::Continue(())
            },
        )?;
        Ok((records, has_more))
    }

    /// Scrubs the next key, however large it is.
    pub(crate) fn scrub_next_key(&mut self, txn: &mut Txn<'_>) -> Result<ScrubReport, StoreError> {
        let mut report = ScrubReport::default();
        for next in self.next_to_scrub(txn, 0)?.0 {
            self.adopt_orphans(txn, Some(&next.0), &mut report)?;
            self.scrub_path(txn, next, &mut report)?;
        }
        Ok(report.with_restored(txn))
    }

    /// Continues the scrub for about `budget_bytes`, or up to a slice of a key with more than `max_cells`.
    pub(crate) fn scrub(
        &mut self,
        txn: &mut Txn<'_>,
        budget_bytes: usize,
        max_cells: u64,
    ) -> Result<ScrubReport, StoreError> {
        let mut report = ScrubReport::default();
        let (records, has_more) = self.next_to_scrub(txn, budget_bytes)?;
        let mut left = records.len() + usize::from(has_more);
        for next in records {
            if report.scanned_bytes >= budget_bytes {
                break;
            }
            let decoded = next.1.as_ref().and_then(|stored| key::unpack(stored, &self.actors).ok());
            if decoded.is_some_and(|record| record.cell_count > max_cells) {
                self.adopt_orphans(txn, Some(&next.0), &mut report)?;
                self.scrub_large_key(txn, next, max_cells, &mut report)?;
                report.scanned_bytes = report.scanned_bytes.max(budget_bytes);
                break;
            }
            left -= 1;
            self.adopt_orphans(txn, Some(&next.0), &mut report)?;
            self.scrub_path(txn, next, &mut report)?;
        }
        if left == 0 {
            self.adopt_orphans(txn, None, &mut report)?;
            report.is_done = true;
            report.is_first_pass = self.checksums.tree.is_none();
            let ScrubPass { tree, live_keys, keys_by_namespace, record_bytes, cell_count, .. } =
                self.checksums.scrub.take().unwrap_or_default();
            if self.checksums.tree.as_ref().is_some_and(|known| *known != tree) {
                report.damage.push("stored records no longer match their checksums".to_owned());
            }
            self.checksums.tree = Some(tree);
            self.checksums.record_bytes = record_bytes;
            self.checksums.cell_count = cell_count;
            if self.meta.live_keys != live_keys || self.meta.keys_by_namespace != keys_by_namespace {
                self.meta_mut().live_keys = live_keys;
                self.meta_mut().keys_by_namespace = keys_by_namespace;
            }
        }
        Ok(report.with_restored(txn))
    }

    /// Scrubs one key.
    fn scrub_path(
        &mut self,
        txn: &mut Txn<'_>,
        (path, stored): KeyToScrub,
        report: &mut ScrubReport,
    ) -> Result<(), StoreError> {
        let key = record::key_in(&path)?.to_vec();
        let (digest, is_present, (bytes, cells)) = self.scrub_key(txn, (&path, stored.as_deref()), &key, report)?;
        self.count_scrubbed((path, &key), digest, is_present, (bytes, cells));
        Ok(())
    }

    /// Reads a slice of a large key. Where slices cannot vouch for the key, the report asks for a job that reads it in one state.
    fn scrub_large_key(
        &mut self,
        txn: &Txn<'_>,
        (path, stored): KeyToScrub,
        max_cells: u64,
        report: &mut ScrubReport,
    ) -> Result<(), StoreError> {
        let stored = stored.unwrap_or_default();
        let open = self.open_record(path.clone(), &stored)?;
        let begun = self.checksums.scrub.get_or_insert_default().large_key.take().filter(|scrub| scrub.key == open.key);
        let mut scrub = begun.unwrap_or_else(|| KeyScrub::new(&open.key));
        let mut summary = self.checksums.cell_summary.clone();
        self.scrub_slice(txn, &open, &mut scrub, &mut summary, max_cells)?;
        self.checksums.cell_summary = summary;

        // The first pass trusts the record of a busy key, so that no request waits after a start.
        let is_right = if scrub.has_changed { self.checksums.tree.is_none() } else { scrub.matches(&open.record) };
        if scrub.next_path.is_some() {
            self.checksums.scrub.get_or_insert_default().large_key = Some(scrub);
        } else if scrub.is_damaged || !is_right {
            report.is_at_large_key = true;
        } else {
            let cells = open.record.cell_count;
            let bytes = (path.len() + stored.len()) as u64 + scrub.bytes_of(cells);
            self.count_scrubbed((path, &open.key), open.record.digest, open.record.is_present(), (bytes, cells));
        }
        Ok(())
    }

    fn count_scrubbed(&mut self, (path, key): (Vec<u8>, &[u8]), digest: u64, is_present: bool, size: (u64, u64)) {
        let (bytes, cells) = if key == feed::RETRACTIONS { (0, 0) } else { size };
        if let Some(pass) = &mut self.checksums.scrub {
            pass.record_bytes += bytes;
            pass.cell_count += cells;
            pass.keys_by_namespace.update(Namespace::split(key).0, (false, is_present));
            pass.tree.replace(key, 0, digest);
            pass.live_keys += u64::from(is_present);
            pass.last_path = Some(path);
        }
    }

    /// Scrubs the keys between the last one and `upto` that have cells but have lost their key record.
    fn adopt_orphans(
        &mut self,
        txn: &mut Txn<'_>,
        upto: Option<&[u8]>,
        report: &mut ScrubReport,
    ) -> Result<(), StoreError> {
        let prefix = record::all_cells(self.id);
        loop {
            let last = self.checksums.scrub.as_ref().and_then(|pass| pass.last_path.as_deref());
            let from = last
                .map_or(Ok(prefix.clone()), |path| record::key_in(path).map(|key| record::after_cells(self.id, key)))?;
            let mut next = None;
            txn.scan(&prefix, &from, &mut |path, _| {
                next = Some(record::key_in(path).map(<[u8]>::to_vec));
                ControlFlow::Break(())
            })?;
            let Some(key) = next.transpose()? else { return Ok(()) };
            let path = record::key_record(self.id, &key);
            if upto.is_some_and(|upto| path.as_slice() >= upto) {
                return Ok(());
            }
            report.damage.push(format!("the record of key {:?} is missing", String::from_utf8_lossy(&key)));
            self.scrub_path(txn, (path, None), report)?;
        }
    }

    /// Reads a key and all its cells, and corrects its record. Returns its digest, whether it is present, and its bytes
    /// and cells.
    fn scrub_key(
        &mut self,
        txn: &mut Txn<'_>,
        (path, stored): (&[u8], Option<&[u8]>),
        key: &[u8],
        report: &mut ScrubReport,
    ) -> Result<(u64, bool, (u64, u64)), StoreError> {
        let name = || String::from_utf8_lossy(key).into_owned();
        // Leave an undecodable record in place until it is rewritten, so that it is not mistaken for a removal.
        let mut bytes = stored.map_or(0, |record| (path.len() + record.len()) as u64);
        let mut open = match stored.map_or(Ok(OpenKey::absent(key)), |it| self.open_record(path.to_vec(), it)) {
            Ok(open) => open,
            Err(why) => {
                report.damage.push(format!("the record of key {:?} is unreadable ({why})", name()));
                self.damage.unreadable_paths.insert(path.to_vec());
                return Ok((0, true, (0, 0)));
            }
        };
        let mut summary = self.checksums.cell_summary.clone();
        summary.add(open.key_hash, &open.record.value.live, &self.meta.clock);
        let Recount { record: actual, bytes: of_cells, damaged_cells } =
            self.recount_with(txn, key, |live| summary.add(open.key_hash, live, &self.meta.clock))?;
        self.checksums.cell_summary = summary;
        report.scanned_bytes += KEY_COST_BYTES + key::size_of(&open.record.value) + of_cells as usize;
        bytes += of_cells;
        let decodes = damaged_cells.is_empty();
        for (path, why) in damaged_cells {
            self.damage.unreadable_paths.insert(path);
            report.damage.push(format!("a cell of key {:?} is unreadable ({why})", name()));
        }
        let KeyRecord { live_cells_by_kind: counts, has_ttl, cell_count, .. } = actual;
        let digest = actual.digest ^ open.record.value_digest;
        let is_present = counts.visible_kind(reading::is_present(&open.record.value.live)).is_some();
        let OpenKey { record, .. } = &open;
        let is_right = (record.live_cells_by_kind, record.has_ttl, record.cell_count, record.digest)
            == (counts, has_ttl, cell_count, digest);
        if !is_right {
            self.caches.rank_indexes.get_mut().invalidate(key);
            if decodes {
                report.damage.push(format!("the cells of key {:?} do not match its record", name()));
            }
            let record = &mut open.record;
            record.live_cells_by_kind = counts;
            record.has_ttl = has_ttl;
            record.cell_count = cell_count;
            record.digest = digest;
            self.close(txn, open);
        }

        if decodes && counts.of(CellKind::Score) >= EAGER_INDEX_SCORES {
            self.with_rank_index(txn, key, CellKind::Score, |_| ())?;
        }
        Ok((digest, is_present, (bytes, cell_count)))
    }

    /// Returns the root checksum if a comparison with this replica is due, and records the request.
    pub(crate) fn start_verifying(&mut self, with: NodeId, now_ms: u64, every_ms: u64, ticket: Ticket) -> Option<u64> {
        let root = self.tree()?.root();
        let known = self.checksums.last_matches.get(&with);
        let request = self.checksums.last_compare_requests.get(&with);
        let is_due = request.is_none_or(|(at_ms, _)| now_ms.saturating_sub(*at_ms) >= every_ms);
        if !is_due || known.is_some_and(|(clock, digest)| *clock == self.meta.clock && *digest == root) {
            return None;
        }
        self.checksums.last_compare_requests.insert(with, (now_ms, ticket));
        Some(root)
    }

    /// Records that a replica has the same checksums. Answers to earlier requests are ignored.
    pub(crate) fn record_match(&mut self, with: NodeId, root: u64, ticket: Ticket) {
        let is_last = self.checksums.last_compare_requests.get(&with).is_some_and(|(_, asked)| *asked == ticket);
        if is_last && self.tree().is_some_and(|tree| tree.root() == root) {
            self.checksums.mismatches.remove(&with);
            self.checksums.last_matches.insert(with, (self.meta.clock.clone(), root));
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
        let Some(root) = self.tree().map(HashTree::root).filter(|_| self.checksums.scrub.is_none()) else {
            return false;
        };
        self.checksums.last_matches.values().any(|(clock, digest)| *clock == self.meta.clock && *digest == root)
    }

    /// Forgets the last comparison with a replica, whose checksums may have changed under the same clock.
    pub(crate) fn forget_comparison(&mut self, with: NodeId) {
        self.checksums.last_matches.remove(&with);
        self.checksums.last_compare_requests.remove(&with);
    }

    /// Records a replica's differing checksums under the current clock. Each request counts once.
    pub(crate) fn record_mismatch(&mut self, with: NodeId, theirs: &[u64], ticket: Ticket) {
        match self.checksums.last_compare_requests.get_mut(&with) {
            Some((_, last)) if *last == ticket && ticket != NO_TICKET => *last = NO_TICKET,
            _ => return,
        }
        let Some(own) = self.tree().map(HashTree::nodes) else { return };
        let mismatch = self.checksums.mismatches.entry(with).or_default();
        mismatch.clock.clone_from(&self.meta.clock);
        for ((known, times), (own, theirs)) in mismatch.tree_diffs.iter_mut().zip(own.into_iter().zip(theirs)) {
            let difference = own ^ theirs;
            *times = if difference == *known { *times + 1 } else { 1 };
            *known = difference;
        }
    }

    /// Returns the tree nodes in which a replica has differed `min_times` in a row, last under the current clock.
    pub(crate) fn differing_tree_nodes(&self, with: NodeId, min_times: u32) -> Vec<usize> {
        let mismatch = self.checksums.mismatches.get(&with).filter(|suspicion| suspicion.clock == self.meta.clock);
        let nodes = mismatch.iter().flat_map(|suspicion| suspicion.tree_diffs.iter().enumerate());
        nodes.filter(|(_, (difference, times))| *difference != 0 && *times >= min_times).map(|(node, _)| node).collect()
    }

    /// The keys of a leaf with their digests.
    pub(crate) fn digests_of(&self, txn: &Txn<'_>, leaf: usize) -> Result<BTreeMap<Vec<u8>, u64>, StoreError> {
        let mut digests = BTreeMap::new();
        let mut damaged = None;
        if leaf >= LEAVES {
            return Ok(digests);
        }
        let end = first_hash_of(leaf + 1);
        let from = record::keys_from(self.id, KeyHash(first_hash_of(leaf)));
        txn.scan(&record::keys(self.id), &from, &mut |path, bytes| {
            if leaf + 1 < LEAVES && record::hash_in(path).0 >= end {
                return ControlFlow::Break(());
            }
            // An undecodable record counts as absent, so that the other replica's replaces it.
            match (record::key_in(path), key::unpack(bytes, &self.actors)) {
                (Ok(key), Ok(record)) if record.digest != 0 => drop(digests.insert(key.to_vec(), record.digest)),
                (Ok(_), _) => {}
                (Err(error), _) => damaged = Some(error),
            }
            ControlFlow::Continue(())
        })?;
        damaged.map_or(Ok(digests), Err)
    }

    /// A key's whole state, for a replica with the same clock.
    pub(crate) fn whole_key(&self, txn: &Txn<'_>, key: &[u8]) -> Result<KeyState, StoreError> {
        let open = self.open_lossy(txn, key)?;
        let load = |id: CellId| Ok((id.clone(), self.load_lossy(txn, &open, id)?.state));
        let cells = self.cell_ids(txn, &open)?.into_iter().map(load).collect::<Result<_, StoreError>>()?;
        let mut residual = open.record.residual.clone();
        residual.union(&self.meta.residual);
        Ok(KeyState { key: ByteString(key.to_vec()), residual, cells, whole: true, events: Vec::new() })
    }

    /// Reconciles a key with a replica that has the same clock. Rewrites the values that one has and the other has only
    /// seen, then merges the rest. Returns the events to send to all replicas.
    pub(crate) fn reconcile(
        &mut self,
        txn: &mut Txn<'_>,
        theirs: &KeyState,
    ) -> Result<(Vec<Change>, Merged), StoreError> {
        let key = theirs.key.0.clone();
        let mut changes = Vec::new();
        let empty = Cell::new();
        self.caches.rank_indexes.get_mut().invalidate(&key);
        // Their clock, which excludes the events minted below.
        let clock = self.meta.clock.clone();
        let mut open = self.open_lossy(txn, &key)?;
        let theirs_by_id = theirs.by_id();
        let mut ids: BTreeSet<CellId> = self.cell_ids(txn, &open)?.into_iter().collect();
        ids.extend(theirs.cells.iter().map(|(id, _)| id.clone()));
        for id in ids {
            let own = self.load_lossy(txn, &open, id.clone())?.state.live;
            let their_cell = theirs_by_id.get(&id);
            let live = their_cell.map_or(&empty, |cell| &cell.live);
            let marks = own.iter().chain(live.iter()).flat_map(|(_, entry)| entry.content.seen().to_vec());
            let marks: Vec<Seen> = marks.collect();
            let replaced =
                |dot: &Dot| theirs.residual.contains(dot) || their_cell.is_some_and(|cell| cell.residual.contains(dot));
            for (dot, entry) in self.one_sided_entries(&own, live, replaced) {
                changes.extend(self.rewrite(txn, &mut open, &id, &marks, (dot, entry))?);
            }
        }
        self.close(txn, open);
        let joined = self.repair(txn, theirs, &clock)?;
        Ok((changes, joined))
    }

    /// Returns the dots that are in both clocks but live on one side only. A dot in neither clock came from read
    /// repair, and its event may be lost. The merge brings such a dot here; a local one is returned too, unless it was
    /// `replaced` there.
    fn one_sided_entries(&self, own: &Cell, theirs: &Cell, replaced: impl Fn(&Dot) -> bool) -> Vec<(Dot, Entry)> {
        let is_in_clock = |dot: &Dot| self.meta.clock.contains(dot);
        let lost_here = theirs.iter().filter(|(dot, _)| own.get(dot).is_none() && is_in_clock(dot));
        let lost_there =
            own.iter().filter(|(dot, _)| theirs.get(dot).is_none() && (is_in_clock(dot) || !replaced(dot)));
        let entries = lost_here.chain(lost_there);
        let entries = entries.filter(|(_, entry)| !matches!(entry.content, Content::Reset { .. }));
        entries.map(|(dot, entry)| (*dot, entry.clone())).collect()
    }

    /// Rewrites an entry under a new dot. Increments are reset and become this node's own, so that nothing counts twice
    /// if their author continues meanwhile.
    fn rewrite(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        marks: &[Seen],
        (old, entry): (Dot, Entry),
    ) -> Result<Vec<Change>, StoreError> {
        let seen = [old].into_iter().collect::<Context>();
        let at = entry.at;
        let Content::Tally(tally) = &entry.content else {
            return Ok(vec![self.put_entry(txn, open, id, entry, seen)?]);
        };
        let run = Tallies::new([(&old, tally)], marks);
        let reset = Entry { at, content: Content::Reset { seen: run.reset() } };
        let mut changes = vec![self.put_entry(txn, open, id, reset, seen)?];
        let cell = self.load_cell(txn, open, id.clone())?;
        if let Some((tally, replaced)) = reading::tallies(&cell.state.live).increment(&self.mint(), run.value()) {
            let entry = Entry { at, content: Content::Tally(tally) };
            changes.push(self.put_entry(txn, open, id, entry, replaced.into_iter().collect())?);
        }
        Ok(changes)
    }

    fn put_entry(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        entry: Entry,
        seen: Context,
    ) -> Result<Change, StoreError> {
        let mut cell = self.load_lossy(txn, open, id.clone())?;
        let place = Place::Cell(open.key.clone(), id.clone());
        let change = Change { place, dot: self.mint(), entry: Some(entry), seen };
        self.apply_to_cell(txn, open, &mut cell, &change);
        self.store_cell(txn, open, cell);
        Ok(change)
    }
}

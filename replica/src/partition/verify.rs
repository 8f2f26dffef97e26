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
use crate::model::namespace::{KeysByNamespace, Namespace};
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::ByteString;
use crate::pack::key;
use crate::partition::damaged::Recount;
use crate::partition::rank_index::INDEXED_FROM_SCORES;
use crate::partition::removal::Summary;
use crate::partition::{Joined, OpenKey, Partition};
use crate::record::{self, KeyHash, KeyRecord};
use crate::store::Txn;

/// The scrub's fixed charge per key, for the cost of looking it up. With a budget of bytes alone, one step could read
/// ten thousand small keys and stall clients.
const KEY_COSTS_BYTES: usize = 1_024;

/// The ticket that matches no request.
pub(crate) const NO_QUESTION: Ticket = Ticket(0);

/// The checksums of a partition, and the results of comparing them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sums {
    /// Not known before the first scrub.
    tree: Option<HashTree>,
    pub(super) summary: Summary,
    /// The size of the key and cell records, once known.
    bytes: u64,
    /// The number of cell records, once known.
    cells: u64,
    scrub: Option<Pass>,
    /// The clock and root checksum at which each replica last matched.
    verified: BTreeMap<NodeId, (Context, u64)>,
    /// The last difference found with each replica.
    suspected: BTreeMap<NodeId, Suspicion>,
    /// The time and ticket of the last request to each replica.
    asked: BTreeMap<NodeId, (u64, Ticket)>,
    /// The changes of the current write, to undo if it fails.
    undo: Vec<Replaced>,
    is_recording: bool,
    /// Whether the current event has undone such changes.
    is_undone: bool,
}

/// The difference between the checksums of two replicas.
#[derive(Clone, Debug, Default)]
struct Suspicion {
    /// Their clock at that time.
    clock: Context,
    /// For each tree node, the XOR difference and how many times in a row it was seen. Events in flight cause a
    /// different one each time, or none.
    nodes: [(u64, u32); FANOUT],
}

/// A key that has changed.
#[derive(Clone, Copy, Debug)]
struct Replaced {
    hash: u64,
    namespace: Namespace,
    /// Whether the current scrub has passed it.
    is_passed: bool,
    /// Its digest before and after.
    digests: (u64, u64),
    /// Whether it was present, and is.
    present: (bool, bool),
    grown: Growth,
}

/// The change in the size of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    pub(super) bytes: i64,
    pub(super) cells: i64,
}

/// A scrub in progress, with the checksums of the keys that it has passed.
#[derive(Clone, Debug, Default)]
struct Pass {
    tree: HashTree,
    /// The path of the last key it has looked at.
    last: Option<Vec<u8>>,
    /// The number of present keys that it has passed.
    live_keys: u64,
    namespaced: KeysByNamespace,
    /// Their total size, and the number of their cell records.
    bytes: u64,
    cells: u64,
}

/// The result of one scrub step.
#[derive(Debug, Default)]
pub(crate) struct Scrubbed {
    pub(crate) bytes: usize,
    pub(crate) is_done: bool,
    /// Whether the checksums are known for the first time since the start.
    pub(crate) is_first: bool,
    /// Whether it stopped before a key with too many cells.
    pub(crate) is_at_large_key: bool,
    /// Descriptions of the damage found.
    pub(crate) damage: Vec<String>,
}

impl Sums {
    /// Returns the summary of the cells, once a scrub has read them all.
    pub(super) fn summary(&self) -> Option<&Summary> {
        self.tree.as_ref().map(|_| &self.summary)
    }

    /// Records that the partition has no keys left.
    pub(super) fn empty(&mut self) {
        *self = Self { tree: self.tree.as_ref().map(|_| HashTree::new()), ..Self::default() };
    }

    /// Starts recording a write's changes.
    pub(super) fn note(&mut self) {
        self.undo.clear();
        (self.is_recording, self.is_undone) = (true, false);
    }

    /// Commits the write's changes.
    pub(super) fn settle(&mut self) {
        self.undo.clear();
        self.undo.shrink_to(4);
        (self.is_recording, self.is_undone) = (false, false);
    }

    /// Undoes the changes of a failed write.
    pub(super) fn undo(&mut self) {
        self.is_undone = std::mem::take(&mut self.is_recording);
        for change in std::mem::take(&mut self.undo).into_iter().rev() {
            let Replaced { digests: (before, after), present: (was, is), grown, .. } = change;
            let grown = Growth { bytes: -grown.bytes, cells: -grown.cells };
            self.apply(Replaced { digests: (after, before), present: (is, was), grown, ..change });
        }
    }

    /// Discards the checksums after a failed event, unless its changes were undone. The next scrub recomputes them.
    pub(super) fn forget(&mut self) {
        if !std::mem::take(&mut self.is_undone) {
            *self = Self::default();
        }
    }

    /// Records a change in a key's digest, presence and size.
    pub(super) fn replace(
        &mut self,
        path: &[u8],
        (hash, namespace): (u64, Namespace),
        digests: (u64, u64),
        present: (bool, bool),
        grown: Growth,
    ) {
        let is_passed = self.scrub.as_ref().and_then(|pass| pass.last.as_deref()).is_some_and(|last| path <= last);
        let change = Replaced { hash, namespace, is_passed, digests, present, grown };
        if self.is_recording {
            self.undo.push(change);
        }
        self.apply(change);
    }

    fn apply(&mut self, change: Replaced) {
        let Replaced { hash, namespace, is_passed, digests: (before, after), present: (was, is), grown } = change;
        self.bytes = self.bytes.saturating_add_signed(grown.bytes);
        self.cells = self.cells.saturating_add_signed(grown.cells);
        self.tree.iter_mut().for_each(|tree| tree.replace_hashed(hash, before, after));
        if let Some(pass) = self.scrub.as_mut().filter(|_| is_passed) {
            pass.tree.replace_hashed(hash, before, after);
            pass.live_keys = (pass.live_keys + u64::from(is)).saturating_sub(u64::from(was));
            pass.namespaced.note(namespace, (was, is));
            pass.bytes = pass.bytes.saturating_add_signed(grown.bytes);
            pass.cells = pass.cells.saturating_add_signed(grown.cells);
        }
    }
}

impl Partition {
    /// Returns the checksums, unless they are unknown or the partition is bootstrapping.
    pub(crate) fn tree(&self) -> Option<&HashTree> {
        self.sums.tree.as_ref().filter(|_| self.inbound.is_none() && !self.incomplete)
    }

    /// Returns the size of the key and cell records, if a scrub has read them all since the start.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.sums.tree.as_ref().map(|_| self.sums.bytes)
    }

    /// Returns the size and the number of the key and cell records of a replica. Before the first scrub ends, they may be
    /// too low.
    pub(crate) fn size(&self) -> (u64, u64) {
        if self.is_replica { (self.sums.bytes, self.meta.live_keys + self.sums.cells) } else { (0, 0) }
    }

    /// Returns the paths of the keys that the scrub reads next: one more than `most`, if there are as many.
    fn next_to_scrub(&mut self, txn: &Txn<'_>, most: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        let (prefix, mut paths) = (record::keys(self.id), Vec::new());
        let last = self.sums.scrub.get_or_insert_default().last.clone();
        txn.scan(&prefix, last.as_deref().unwrap_or(&prefix), &mut |path, _| {
            if last.as_deref() != Some(path) {
                paths.push(path.to_vec());
            }
            if paths.len() > most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(paths)
    }

    /// Scrubs the next key, however large it is.
    pub(crate) fn scrub_next_key(&mut self, txn: &mut Txn<'_>) -> Result<Scrubbed, StoreError> {
        let mut found = Scrubbed::default();
        for path in self.next_to_scrub(txn, 0)? {
            self.adopt_orphans(txn, Some(&path), &mut found)?;
            self.pass(txn, path, &mut found)?;
        }
        Ok(found)
    }

    /// Continues the scrub for about `budget_bytes`, or up to a key with more than `most_cells`.
    pub(crate) fn scrub(
        &mut self,
        txn: &mut Txn<'_>,
        budget_bytes: usize,
        most_cells: u64,
    ) -> Result<Scrubbed, StoreError> {
        let mut found = Scrubbed::default();
        let paths = self.next_to_scrub(txn, budget_bytes / KEY_COSTS_BYTES + 1)?;
        let mut left = paths.len();
        for path in paths {
            if found.bytes >= budget_bytes {
                break;
            }
            if most_cells < u64::MAX && self.is_larger(txn, record::key_in(&path)?, most_cells) {
                return Ok(Scrubbed { is_at_large_key: true, ..found });
            }
            left -= 1;
            self.adopt_orphans(txn, Some(&path), &mut found)?;
            self.pass(txn, path, &mut found)?;
        }
        if left == 0 {
            self.adopt_orphans(txn, None, &mut found)?;
            found.is_done = true;
            found.is_first = self.sums.tree.is_none();
            let Pass { tree, live_keys, namespaced, bytes, cells, .. } = self.sums.scrub.take().unwrap_or_default();
            if self.sums.tree.as_ref().is_some_and(|known| *known != tree) {
                found.damage.push("stored records no longer match their checksums".to_owned());
            }
            (self.sums.tree, self.sums.bytes, self.sums.cells) = (Some(tree), bytes, cells);
            self.dirty |= self.meta.live_keys != live_keys || self.meta.namespaced != namespaced;
            (self.meta.live_keys, self.meta.namespaced) = (live_keys, namespaced);
        }
        Ok(found)
    }

    /// Scrubs one key.
    fn pass(&mut self, txn: &mut Txn<'_>, path: Vec<u8>, found: &mut Scrubbed) -> Result<(), StoreError> {
        let key = record::key_in(&path)?.to_vec();
        let (digest, is_present, (bytes, cells)) = self.scrub_key(txn, &path, &key, found)?;
        if let Some(pass) = &mut self.sums.scrub {
            (pass.bytes, pass.cells) = (pass.bytes + bytes, pass.cells + cells);
            pass.namespaced.note(Namespace::split(&key).0, (false, is_present));
            pass.tree.replace(&key, 0, digest);
            pass.live_keys += u64::from(is_present);
            pass.last = Some(path);
        }
        Ok(())
    }

    /// Scrubs the keys between the last one and `upto` that have cells but have lost their key record.
    fn adopt_orphans(
        &mut self,
        txn: &mut Txn<'_>,
        upto: Option<&[u8]>,
        found: &mut Scrubbed,
    ) -> Result<(), StoreError> {
        let prefix = record::cells_of_all(self.id);
        loop {
            let last = self.sums.scrub.as_ref().and_then(|pass| pass.last.as_deref());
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
            found.damage.push(format!("the record of key {:?} is missing", String::from_utf8_lossy(&key)));
            self.pass(txn, path, found)?;
        }
    }

    /// Reads a key and all its cells, and corrects its record. Returns its digest, whether it is present, and its bytes
    /// and cells.
    fn scrub_key(
        &mut self,
        txn: &mut Txn<'_>,
        path: &[u8],
        key: &[u8],
        found: &mut Scrubbed,
    ) -> Result<(u64, bool, (u64, u64)), StoreError> {
        let name = || String::from_utf8_lossy(key).into_owned();
        // Leave an undecodable record in place until it is rewritten, so that it is not mistaken for a removal.
        let stored = txn.get(path)?;
        let mut bytes = stored.as_ref().map_or(0, |record| (path.len() + record.len()) as u64);
        let stored = stored.map(|bytes| key::unpack(&bytes, &self.names));
        if let Some(Err(why)) = stored {
            found.damage.push(format!("the record of key {:?} is unreadable ({why})", name()));
            self.unreadable.insert(path.to_vec());
            return Ok((0, true, (0, 0)));
        }
        let mut open = self.open(txn, key)?;
        let mut summary = self.sums.summary.clone();
        summary.note(key, &open.record.value.live, &self.meta.clock);
        let Recount { record: actual, bytes: of_cells, broken } =
            self.recount_with(txn, key, |live| summary.note(key, live, &self.meta.clock))?;
        self.sums.summary = summary;
        found.bytes += KEY_COSTS_BYTES + key::size_of(&open.record.value) + of_cells as usize;
        bytes += of_cells;
        let decodes = broken.is_empty();
        for (path, why) in broken {
            self.unreadable.insert(path);
            found.damage.push(format!("a cell of key {:?} is unreadable ({why})", name()));
        }
        let KeyRecord { counts, has_deadline, cells, .. } = actual;
        let digest = actual.digest ^ open.record.value_digest;
        let is_present = counts.shown(reading::is_present(&open.record.value.live)).is_some();
        let OpenKey { record, .. } = &open;
        let is_right =
            (record.counts, record.has_deadline, record.cells, record.digest) == (counts, has_deadline, cells, digest);
        if !is_right {
            self.orders.get_mut().forget(key);
            if decodes {
                found.damage.push(format!("the cells of key {:?} do not match its record", name()));
            }
            let record = &mut open.record;
            (record.counts, record.has_deadline, record.cells, record.digest) = (counts, has_deadline, cells, digest);
            self.close(txn, open);
        }
        if decodes && counts.of(CellKind::Score) >= INDEXED_FROM_SCORES {
            self.with_order(txn, key, CellKind::Score, |_| ())?;
        }
        Ok((digest, is_present, (bytes, cells)))
    }

    /// Returns the root checksum if a comparison with this replica is due, and records the request.
    pub(crate) fn should_verify(&mut self, with: NodeId, now_ms: u64, every_ms: u64, ticket: Ticket) -> Option<u64> {
        let root = self.tree()?.root();
        let known = self.sums.verified.get(&with);
        let asked = self.sums.asked.get(&with);
        let is_due = asked.is_none_or(|(at_ms, _)| now_ms.saturating_sub(*at_ms) >= every_ms);
        if !is_due || known.is_some_and(|(clock, sum)| *clock == self.meta.clock && *sum == root) {
            return None;
        }
        self.sums.asked.insert(with, (now_ms, ticket));
        Some(root)
    }

    /// Records that a replica has the same checksums. Answers to earlier requests are ignored.
    pub(crate) fn is_verified(&mut self, with: NodeId, root: u64, ticket: Ticket) {
        let is_last = self.sums.asked.get(&with).is_some_and(|(_, asked)| *asked == ticket);
        if is_last && self.tree().is_some_and(|tree| tree.root() == root) {
            self.sums.suspected.remove(&with);
            self.sums.verified.insert(with, (self.meta.clock.clone(), root));
        }
    }

    /// Handles a replica's root checksum under the same clock: records a match, and returns the local tree.
    pub(crate) fn agrees(&mut self, with: NodeId, root: u64) -> Option<&HashTree> {
        if self.tree().is_some_and(|tree| tree.root() == root) {
            self.sums.verified.insert(with, (self.meta.clock.clone(), root));
        }
        self.tree()
    }

    /// Returns whether another replica is known to match the current state. Always false during a scrub, when the
    /// checksums predate the damage that it has found.
    pub(crate) fn agrees_with_any(&self) -> bool {
        let Some(root) = self.tree().map(HashTree::root).filter(|_| self.sums.scrub.is_none()) else { return false };
        self.sums.verified.values().any(|(clock, sum)| *clock == self.meta.clock && *sum == root)
    }

    /// Forgets the last comparison with a replica, whose checksums may have changed under the same clock.
    pub(crate) fn is_in_doubt(&mut self, with: NodeId) {
        self.sums.verified.remove(&with);
        self.sums.asked.remove(&with);
    }

    /// Records a replica's differing checksums under the current clock. Each request counts once.
    pub(crate) fn suspect(&mut self, with: NodeId, theirs: &[u64], ticket: Ticket) {
        match self.sums.asked.get_mut(&with) {
            Some((_, asked)) if *asked == ticket && ticket != NO_QUESTION => *asked = NO_QUESTION,
            _ => return,
        }
        let Some(own) = self.tree().map(HashTree::nodes) else { return };
        let suspicion = self.sums.suspected.entry(with).or_default();
        suspicion.clock.clone_from(&self.meta.clock);
        for ((known, times), (own, theirs)) in suspicion.nodes.iter_mut().zip(own.into_iter().zip(theirs)) {
            let difference = own ^ theirs;
            *times = if difference == *known { *times + 1 } else { 1 };
            *known = difference;
        }
    }

    /// Returns the tree nodes in which a replica has differed `so_often` times in a row, last under the current clock.
    pub(crate) fn suspected(&self, with: NodeId, so_often: u32) -> Vec<usize> {
        let suspicion = self.sums.suspected.get(&with).filter(|suspicion| suspicion.clock == self.meta.clock);
        let nodes = suspicion.iter().flat_map(|suspicion| suspicion.nodes.iter().enumerate());
        nodes.filter(|(_, (difference, times))| *difference != 0 && *times >= so_often).map(|(node, _)| node).collect()
    }

    /// The keys of a leaf with their digests.
    pub(crate) fn digests_of(&self, txn: &Txn<'_>, leaf: usize) -> Result<BTreeMap<Vec<u8>, u64>, StoreError> {
        let (mut digests, mut damaged) = (BTreeMap::new(), None);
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
            match (record::key_in(path), key::unpack(bytes, &self.names)) {
                (Ok(key), Ok(record)) if record.digest != 0 => drop(digests.insert(key.to_vec(), record.digest)),
                (Ok(_), _) => {}
                (Err(error), _) => damaged = Some(error),
            }
            ControlFlow::Continue(())
        })?;
        damaged.map_or(Ok(digests), Err)
    }

    /// Everything of a key, for a replica with the same clock.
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
    pub(crate) fn heal(&mut self, txn: &mut Txn<'_>, theirs: &KeyState) -> Result<(Vec<Change>, Joined), StoreError> {
        let (key, mut changes, nothing) = (theirs.key.0.clone(), Vec::new(), Cell::new());
        self.orders.get_mut().forget(&key);
        // Their clock, which excludes the events minted below.
        let clock = self.meta.clock.clone();
        let mut open = self.open_lossy(txn, &key)?;
        let theirs_by_id = theirs.by_id();
        let mut ids: BTreeSet<CellId> = self.cell_ids(txn, &open)?.into_iter().collect();
        ids.extend(theirs.cells.iter().map(|(id, _)| id.clone()));
        for id in ids {
            let own = self.load_lossy(txn, &open, id.clone())?.state.live;
            let their_cell = theirs_by_id.get(&id);
            let live = their_cell.map_or(&nothing, |cell| &cell.live);
            let marks = own.iter().chain(live.iter()).flat_map(|(_, entry)| entry.content.seen().to_vec());
            let marks: Vec<Seen> = marks.collect();
            let replaced =
                |dot: &Dot| theirs.residual.contains(dot) || their_cell.is_some_and(|cell| cell.residual.contains(dot));
            for (dot, entry) in self.torn(&own, live, replaced) {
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
    fn torn(&self, own: &Cell, theirs: &Cell, replaced: impl Fn(&Dot) -> bool) -> Vec<(Dot, Entry)> {
        let is_counted = |dot: &Dot| self.meta.clock.contains(dot);
        let lost_here = theirs.iter().filter(|(dot, _)| own.get(dot).is_none() && is_counted(dot));
        let lost_there = own.iter().filter(|(dot, _)| theirs.get(dot).is_none() && (is_counted(dot) || !replaced(dot)));
        let torn = lost_here.chain(lost_there);
        let torn = torn.filter(|(_, entry)| !matches!(entry.content, Content::Reset { .. }));
        torn.map(|(dot, entry)| (*dot, entry.clone())).collect()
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
        let (seen, at) = ([old].into_iter().collect::<Context>(), entry.at);
        let Content::Tally(tally) = &entry.content else {
            return Ok(vec![self.put_back(txn, open, id, entry, seen)?]);
        };
        let run = Tallies::new([(&old, tally)], marks);
        let reset = Entry { at, content: Content::Reset { seen: run.reset() } };
        let mut changes = vec![self.put_back(txn, open, id, reset, seen)?];
        let cell = self.load_cell(txn, open, id.clone())?;
        if let Some((tally, replaced)) = reading::tallies(&cell.state.live).increment(&self.mint(), run.value()) {
            let entry = Entry { at, content: Content::Tally(tally) };
            changes.push(self.put_back(txn, open, id, entry, replaced.into_iter().collect())?);
        }
        Ok(changes)
    }

    fn put_back(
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

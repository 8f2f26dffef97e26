//! Repairs the keys in which two replicas differ under equal clocks. A value that only one has gets a new dot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crdt::{Content, Tallies, reading};

use crate::error::StoreError;
use crate::id::{Cell, Dot, Entry, Seen};
use crate::merkle_tree::{LEAVES, first_hash_of};
use crate::message::{Change, KeyState};
use crate::model::place::{CellId, Place};
use crate::operation::ByteString;
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::causal_order::merge::Merged;
use crate::partition::records::open::OpenKey;
use crate::record::{self, KeyHash};
use crate::store::Txn;
use crate::vector_clock::Context;

impl Partition {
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

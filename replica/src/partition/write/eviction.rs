//! Removes keys to make room, and protects a key against a concurrent removal.
//!
//! An eviction leaves no record: whatever it left would count towards the limit for as long as an owner is away. So no
//! replica can tell it from a `DEL`, and a key survives it only by being written again.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crdt::rules::{Label, number};
use crdt::{Content, Decimal, reading};

use crate::error::StoreError;
use crate::history::Intent;
use crate::id::{Dot, Entry};
use crate::message::Change;
use crate::model::feed;
use crate::model::place::{CellId, CellKind};
use crate::operation::{Failure, Read, Write};
use crate::partition::Partition;
use crate::partition::expiry::hide::{Expired, Ttls, hide_field, is_expiry_record};
use crate::partition::records::meter::MemoryMeter;
use crate::partition::records::open::{OpenCell, OpenKey};
use crate::partition::slot_moves::retraction::prefix_of;
use crate::partition::write::pending::{PendingWrite, Put, Sweep, WriteEnv};
use crate::record::{self, KeyHash};
use crate::store::Txn;
use crate::vector_clock::Context;

/// The largest hash that may be a lock.
const MAX_RENEWED_FIELDS: u64 = 4;

/// A time by which every TTL has passed.
const END_OF_TIME_MS: u64 = u64::MAX - 1;

/// The keys that an eviction may remove. Whatever clients no longer see may always be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Evictable {
    /// All keys.
    AnyKey,
    /// Keys that have nothing without a TTL.
    KeysWithTtl,
}

/// The result of an eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Evicted {
    /// A key that clients could see was removed.
    Key,
    /// Only records that clients could not see were removed, such as those of an expired key.
    Hidden,
    /// Nothing was removed.
    Nothing,
}

/// A stored key that may be evicted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EvictionCandidate {
    /// Its stored name.
    pub key: Vec<u8>,
    /// The type that it shows.
    pub kind: Option<CellKind>,
    /// Its expiry time, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// Whether its eviction removes nothing that clients see.
    pub is_hidden: bool,
    /// Whether it is a removed counter that another node has incremented. Once it is evicted, a concurrent increment by
    /// that node brings back the removed ones, so other keys should go first.
    pub guards_removal: bool,
}

impl Partition {
    /// Returns about `count` keys from a hash on, and up to as many that are first in the expiry indexes.
    pub(in crate::partition) fn eviction_candidates(
        &self,
        txn: &Txn<'_>,
        which: Evictable,
        (from, count): (KeyHash, usize),
        now_ms: u64,
    ) -> Result<Vec<EvictionCandidate>, StoreError> {
        if self.size().bytes == 0 && self.meta.live_keys == 0 {
            return Ok(Vec::new());
        }
        let mut keys = BTreeSet::new();
        for from in [from, KeyHash(0)] {
            if keys.len() >= count {
                break;
            }
            txn.scan(&record::keys(self.id), &record::keys_from(self.id, from), &mut |path, _| {
                keys.extend(record::key_in(path).map(<[u8]>::to_vec));
                if keys.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        let until_ms = if which == Evictable::KeysWithTtl { u64::MAX } else { now_ms };
        keys.extend(self.due_between(txn, (0, until_ms), count)?.0.into_iter().map(|(_, key)| key));
        keys.extend(self.due_field_times(txn, now_ms, count)?.into_iter().map(|(_, key)| key));
        keys.retain(|key| !feed::is_hidden(key));
        keys.into_iter().filter_map(|key| self.candidate(txn, key, which, now_ms).transpose()).collect()
    }

    fn candidate(
        &self,
        txn: &Txn<'_>,
        key: Vec<u8>,
        which: Evictable,
        now_ms: u64,
    ) -> Result<Option<EvictionCandidate>, StoreError> {
        let open = self.open(txn, &key)?;
        let found = self.read_metered(txn, &key, &Read::Summary, &MemoryMeter::new(usize::MAX), now_ms)?;
        let is_hidden = match which {
            _ if open.record.cell_count == 0 && open.record.value.live.is_empty() => return Ok(None),
            _ if found.kind.is_none() && self.is_removable(txn, &open, which, now_ms)? => true,
            Evictable::KeysWithTtl if self.has_expired_entries(txn, &open, now_ms)? => true,
            Evictable::KeysWithTtl if found.deadline_ms.is_none() => return Ok(None),
            _ => false,
        };
        let guards_removal = !open.record.is_present() && self.resets_remote_increments(txn, &open)?;
        Ok(Some(EvictionCandidate { key, kind: found.kind, expires_ms: found.deadline_ms, is_hidden, guards_removal }))
    }

    fn has_expired_entries(&self, txn: &Txn<'_>, open: &OpenKey, now_ms: u64) -> Result<bool, StoreError> {
        let due_ms = self.ttls(txn, open)?.and_then(|ttls| ttls.due_ms());
        Ok(due_ms.is_some_and(|ms| ms <= now_ms) || self.has_due_fields(txn, open, now_ms)?)
    }

    /// Returns whether a key has cancelled increments of another node.
    fn resets_remote_increments(&self, txn: &Txn<'_>, open: &OpenKey) -> Result<bool, StoreError> {
        for id in self.cell_ids(txn, open)? {
            let cell = self.load_cell(txn, open, id)?;
            let mut marks = cell.state.live.iter().flat_map(|(_, entry)| entry.content.seen());
            if marks.any(|seen| seen.mark.upto > 0 && seen.run.actor.node != self.me.node) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the whole key may be removed.
    fn is_removable(&self, txn: &Txn<'_>, open: &OpenKey, which: Evictable, now_ms: u64) -> Result<bool, StoreError> {
        if which == Evictable::AnyKey {
            return Ok(true);
        }
        if let Some(ttls) = self.ttls(txn, open)?
            && self.expired(txn, open, &ttls, END_OF_TIME_MS)? == Expired::All
        {
            return Ok(true);
        }
        // Notes, such as the consumer groups of a stream without entries, are data although they make no key.
        let has_notes = || Ok(self.cell_ids(txn, open)?.iter().any(|id| id.kind == CellKind::Note));
        Ok(!self.is_visible(txn, open, now_ms)? && !has_notes()?)
    }

    /// Removes a key, or only its expired entries if it is not evictable. Returns the events for the other replicas.
    pub(crate) fn evict(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        which: Evictable,
        env: WriteEnv,
    ) -> Result<(Evicted, Vec<Change>), Failure> {
        let mut open = self.open(txn, key)?;
        let was_visible = self.read(txn, key, &Read::Summary, env.wall_ms)?.kind.is_some();
        // It must make room, so it adds no history.
        let env = WriteEnv { expiry_sweep: Some(Sweep::AllOwnersSeen), intent: Intent::Upkeep, ..env };
        let mut pending = PendingWrite::new(env);
        let is_removable = self.is_removable(txn, &open, which, env.wall_ms)?;
        // A moved copy need not be evicted, unless its TTL has been retracted.
        let is_retracted = self.removed.cut_off_at.is_some()
            && !self.retractions(txn, &prefix_of(key), &prefix_of(key), 0)?.is_empty();
        let minted = self.minted();
        self.checksums.begin();
        let outcome = match is_removable {
            true => self.remove_key(txn, &mut open, &Put::Evicted, &mut pending).map_err(Failure::from),
            false => self.write_key(txn, key, &Write::RemoveKey, &mut pending),
        };
        if is_removable && outcome.is_ok() && !pending.changes.is_empty() {
            self.close(txn, open);
        }
        if !is_retracted {
            self.removed.forget_after(minted);
        }
        let outcome = outcome.and_then(|()| self.write_retractions(txn, &mut pending));
        let outcome = outcome.and_then(|()| self.write_feed_entries(txn, &mut pending));
        self.end_write(txn, outcome.as_ref().err());
        let evicted = match () {
            () if pending.changes.is_empty() => Evicted::Nothing,
            () if is_removable && was_visible => Evicted::Key,
            () => Evicted::Hidden,
        };
        outcome.map(|()| (evicted, pending.changes))
    }

    /// Writes a string or a small hash again, when a term gives it a new TTL. A lock then survives the failed command of an earlier
    /// term that found it expired.
    pub(super) fn renew(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        if !open.record.has_ttl || open.record.cell_count > MAX_RENEWED_FIELDS + 1 {
            return Ok(());
        }
        for id in
            self.cell_ids(txn, open)?.into_iter().filter(|id| matches!(id.kind, CellKind::Value | CellKind::Field))
        {
            let mut cell = self.load_cell(txn, open, id.clone())?;
            if id.kind == CellKind::Field && cell.old_expiry_ms.is_some() {
                // A TTL of the key does not renew a field that has its own.
            } else if cell.state.live.iter().any(|(dot, entry)| number::is_increment(dot, entry)) {
                // Concurrent rewrites of a counter would cancel each other's increments.
                self.add_zero(txn, open, &mut cell, pending);
                self.store_cell(txn, open, cell);
            } else {
                self.rewrite_cell(txn, open, id, pending)?;
            }
        }
        Ok(())
    }

    /// Gives this actor's run of increments a new dot.
    fn add_zero(&mut self, txn: &mut Txn<'_>, open: &mut OpenKey, cell: &mut OpenCell, pending: &mut PendingWrite) {
        if let Some((tally, replaced)) = reading::tallies(&cell.state.live).increment(&self.mint(), Decimal::default())
        {
            self.change_open(txn, open, cell, Some(Content::Tally(tally)), replaced.into_iter().collect(), pending);
        }
    }

    /// Rewrites a cell's visible values under new dots. Each sibling keeps its time, its merge rule and its TTL.
    ///
    /// Only its actor can write a run of increments again, so those of other actors become part of the value. This actor's
    /// run goes on: it then still adds to the value that a concurrent rewrite leaves.
    pub(in crate::partition) fn rewrite_cell(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: CellId,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        open.restore_value();
        let mut cell = self.load_cell(txn, open, id.clone())?;
        let mut shown = cell.state.clone();
        hide_field(&mut shown, pending.now_ms());
        if !reading::is_present(&shown.live) {
            return Ok(());
        }
        if id.kind == CellKind::Member {
            self.put(txn, open, cell, &Put::Member, pending);
            return Ok(());
        }
        let now = pending.env.timestamp;
        let field_ms = if id.kind == CellKind::Field { shown.field_deadline_ms(pending.now_ms()) } else { None };
        let is_own_run = |dot: &Dot, entry: &Entry| dot.actor == self.me && matches!(entry.content, Content::Tally(_));
        let run_at = shown.live.iter().filter(|(dot, entry)| is_own_run(dot, entry)).map(|(_, entry)| entry.at).max();
        shown.live.retain(|dot, entry| !is_own_run(dot, entry));
        let shown = &shown.live;
        let replaced = cell.state.live.iter().filter(|(dot, it)| !is_expiry_record(dot, it) && !is_own_run(dot, it));
        let seen: Context = replaced.map(|(dot, _)| *dot).collect();
        let counted_at = shown.iter().filter(|(dot, it)| number::is_increment(dot, it)).map(|(_, it)| it.at).max();
        let field_ttls = Ttls::of_field(shown);
        let mut expiring = Vec::new();
        for (rank, sibling) in reading::siblings(shown).iter().enumerate().rev() {
            let Some(entry) = shown.get(sibling.dot) else { continue };
            let dot = self.mint();
            let mut content = self.content(&cell, &seen, &Put::Value(&sibling.value), &[]);
            if let Some(content @ Content::Value { .. }) = &mut content {
                let rules = [Label::Blind, Label::Greatest, Label::Least];
                rules.iter().filter(|it| it.is_on(sibling.dot, entry)).for_each(|it| it.attach(&dot, content));
                // Only the winner gets the current term.
                if let Some(term) = Label::term(sibling.dot, entry)
                    && (rank > 0 || pending.env.term.is_none())
                {
                    Label::Term(term).attach(&dot, content);
                }
            }
            let changed_at = if number::is_base(sibling.dot, entry) { counted_at } else { None };
            pending.env.timestamp = sibling.at.max(changed_at.unwrap_or_default());
            self.change_open(txn, open, &mut cell, content, seen.clone(), pending);
            expiring.extend(field_ttls.as_ref().and_then(|it| it.sibling_ms(shown, sibling.dot)).map(|ms| (dot, ms)));
        }
        if let Some(at) = run_at {
            pending.env.timestamp = at;
            self.add_zero(txn, open, &mut cell, pending);
        }
        pending.env.timestamp = now;
        self.store_cell(txn, open, cell);
        for (dot, ms) in expiring {
            self.set_ttl_of_values(txn, open, self.load_cell(txn, open, id.clone())?, (&[dot], ms), pending);
        }
        if run_at.is_some() && field_ms.is_some() {
            self.keep_field_ttl(txn, open, (id, field_ms), pending)?;
        }
        Ok(())
    }
}

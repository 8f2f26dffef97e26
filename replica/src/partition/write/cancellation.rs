//! Cancellations keep the first attempt of a retried write from doing harm when it shows late.
//!
//! A cancellation is a note of a hidden key, written in the same delta as the retry. So by causal order, a copy that has a
//! later write has the cancellation too:
//!
//! - If the first attempt has not run yet, its node drops it. It therefore never replaces a later write.
//! - If it has run, its entries are concurrent with the retry. Each owner removes them before it executes another request, so
//!   they never revive a deleted key.
//!
//! Nobody else knows their dots. They are recognized by their author, their cell, their content, and a timestamp before the
//! retry's. Another client's entry can match only if the retry has written the same over it.
//!
//! The node of the first attempt removes the note. (Model: `tests/tests/models/retries.rs`.)

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crdt::rules::Label;
use crdt::{Content, Hlc};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::digest::hash_of;
use crate::error::StoreError;
use crate::id::{Dot, Entry, NodeId};
use crate::message::Change;
use crate::message::handover::Attempt;
use crate::model::feed::{self, CANCELLATIONS};
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::{ByteString, Failure, Write};
use crate::partition::Partition;
use crate::partition::records::walk::Start;
use crate::partition::write::pending::{PendingWrite, Put, WriteEnv};
use crate::partition::write::target::Target;
use crate::record::{self, CellState};
use crate::store::Txn;
use crate::vector_clock::Context;

/// The most entries of one note.
const MAX_ENTRIES: usize = 128;

#[derive(Debug, Serialize, Deserialize)]
struct Cancellation {
    attempt: Attempt,
    entries: Vec<RetriedEntry>,
}

/// An entry that a retry has written.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct RetriedEntry {
    key: ByteString,
    cell: CellId,
    fingerprint: u64,
    at: Hlc,
}

/// The progress of a partition that has cancellations.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct Cancellations {
    /// The notes that have been stored since they were last applied.
    pub(in crate::partition) new_names: Vec<Vec<u8>>,
    /// The nodes that had the cancelled attempts.
    receivers: BTreeSet<NodeId>,
    /// Their events when the notes were last applied. `None` if all notes must be applied again.
    pub(in crate::partition) checked_events: Option<Vec<(Dot, Dot)>>,
}

/// Returns a hash of the part of an entry that two attempts of a write have in common.
fn fingerprint(kind: CellKind, dot: &Dot, entry: &Entry) -> Option<u64> {
    match &entry.content {
        // The expiry times differ, so a TTL is known by what it applies to.
        Content::Value { .. } if kind == CellKind::Deadline => {
            let mut values = Vec::new();
            for label in Label::all(dot, entry) {
                match label {
                    Label::ValueTtl(value) => values.push(value),
                    Label::KeyTtl => {}
                    _ => return None,
                }
            }
            Some(hash_of(&record::encode(&values)))
        }
        Content::Value { bytes, .. } => Some(hash_of(bytes)),
        Content::Member => Some(0),
        _ => None,
    }
}

impl RetriedEntry {
    fn of(change: &Change) -> Option<Self> {
        let Place::Cell(key, cell) = &change.place else { return None };
        let entry = change.entry.as_ref()?;
        if feed::is_hidden(key) {
            return None;
        }
        let fingerprint = fingerprint(cell.kind, &change.dot, entry)?;
        Some(Self { key: key.clone().into(), cell: cell.clone(), fingerprint, at: entry.at })
    }
}

impl Partition {
    /// Cancels attempts of a write whose retry has made these changes. Returns the further changes for its delta.
    pub(crate) fn cancel(
        &mut self,
        txn: &mut Txn<'_>,
        env: WriteEnv,
        attempts: &[Attempt],
        retried: &[Change],
    ) -> Result<Vec<Change>, Failure> {
        let entries: Vec<RetriedEntry> = retried.iter().filter_map(RetriedEntry::of).collect();
        let parts = if entries.is_empty() { vec![&entries[..]] } else { entries.chunks(MAX_ENTRIES).collect() };
        let mut notes = Vec::new();
        for attempt in attempts {
            for part in &parts {
                let value = record::encode(&Cancellation { attempt: *attempt, entries: part.to_vec() });
                notes.push((xxh3_128(&value).to_be_bytes().to_vec().into(), value.into()));
            }
        }
        let mut pending = PendingWrite::new(env);
        self.checksums.begin();
        let outcome = self.write_any_key(txn, CANCELLATIONS, &Write::Put(CellKind::Note, notes), &mut pending);
        self.end_write(txn, outcome.as_ref().err());
        outcome.map(|()| pending.changes)
    }

    /// Returns whether there are new cancellations, or new events that one may apply to.
    #[inline]
    pub(crate) fn has_due_cancellations(&self) -> bool {
        self.cancellations.as_ref().is_some_and(|state| !state.new_names.is_empty() || self.has_unchecked_events(state))
    }

    fn events_of<'a>(&'a self, nodes: &'a BTreeSet<NodeId>) -> impl Iterator<Item = (Dot, Dot)> + 'a {
        self.clock().stretches().filter(|(first, _)| nodes.contains(&first.actor.node))
    }

    fn has_unchecked_events(&self, state: &Cancellations) -> bool {
        state.checked_events.as_ref().is_none_or(|checked| self.events_of(&state.receivers).ne(checked.iter().copied()))
    }

    /// Removes the entries of cancelled attempts, and the notes that have served. Returns those attempts and the changes.
    pub(crate) fn apply_cancellations(
        &mut self,
        txn: &mut Txn<'_>,
        env: WriteEnv,
    ) -> Result<(Vec<Attempt>, Vec<Change>), Failure> {
        let mut pending = PendingWrite::new(env);
        self.checksums.begin();
        let attempts = self.apply_due_notes(txn, &mut pending);
        self.end_write(txn, attempts.as_ref().err());
        if attempts.is_err() {
            // The store may be readable the next time.
            self.cancellations = Some(Default::default());
        }
        Ok((attempts?, pending.changes))
    }

    fn apply_due_notes(&mut self, txn: &mut Txn<'_>, pending: &mut PendingWrite) -> Result<Vec<Attempt>, Failure> {
        let Some(mut state) = self.cancellations.take() else { return Ok(Vec::new()) };
        let mut attempts = Vec::new();
        let mut served = Vec::new();
        for (name, Cancellation { attempt, entries }) in self.due_notes(txn, &mut state)? {
            for entry in &entries {
                self.remove_first_attempt(txn, attempt.receiver, entry, pending)?;
            }
            let mut other_holders = self.cluster.other_replicas.iter().chain(&self.cluster.previous_owners);
            if other_holders.any(|node| *node == attempt.receiver) {
                state.receivers.insert(attempt.receiver);
            } else {
                served.push(name);
            }
            attempts.push(attempt);
        }
        if !served.is_empty() {
            self.write_any_key(txn, CANCELLATIONS, &Write::Remove(CellKind::Note, served), pending)?;
        }
        self.write_feed_entries(txn, pending)?;
        state.checked_events = Some(self.events_of(&state.receivers).collect());
        self.cancellations = if state.receivers.is_empty() { None } else { Some(state) };
        Ok(attempts)
    }

    /// Returns the new notes, or all if there are new events that they may apply to.
    fn due_notes(
        &self,
        txn: &Txn<'_>,
        state: &mut Cancellations,
    ) -> Result<Vec<(ByteString, Cancellation)>, StoreError> {
        let mut due = Vec::new();
        let mut add = |name: &[u8], cell: &CellState| {
            if let Some(value) = crdt::reading::winner(&cell.live) {
                due.push(record::decode(&value).map(|note| (name.into(), note)));
            }
        };
        let new_names = std::mem::take(&mut state.new_names);
        if self.has_unchecked_events(state) {
            state.receivers.clear();
            self.walk(txn, CANCELLATIONS, CellKind::Note, Start::First, &mut |name, cell| {
                add(name, cell);
                ControlFlow::Continue(())
            })?;
        } else {
            let open = self.open(txn, CANCELLATIONS)?;
            for name in new_names {
                let cell = self.load_cell(txn, &open, CellId { kind: CellKind::Note, name })?;
                add(&cell.id.name, &cell.state);
            }
        }
        due.into_iter().collect()
    }

    fn remove_first_attempt(
        &mut self,
        txn: &mut Txn<'_>,
        author: NodeId,
        retried: &RetriedEntry,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let RetriedEntry { key: ByteString(key), cell: id, .. } = retried;
        let is_first_attempt = |(dot, entry): &(&Dot, &Entry)| {
            dot.actor.node == author
                && entry.at < retried.at
                && fingerprint(id.kind, dot, entry) == Some(retried.fingerprint)
        };
        let cell = self.load_cell(txn, &self.open(txn, key)?, id.clone())?;
        let dots: Context = cell.state.live.iter().filter(is_first_attempt).map(|(dot, _)| *dot).collect();
        if dots.is_empty() {
            return Ok(());
        }
        self.change_key(txn, key, Target::AnyType(id), pending, |this, txn, open, pending| {
            open.stop_history();
            open.restore_value();
            let cell = this.load_cell(txn, open, id.clone())?;
            if id.kind == CellKind::Deadline {
                this.change(txn, open, cell, None, dots, pending);
            } else {
                this.put_over(txn, open, cell, &Put::Nothing, dots, pending);
            }
            Ok(())
        })
    }
}

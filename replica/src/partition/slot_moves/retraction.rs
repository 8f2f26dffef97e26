//! Retractions: stored lists of [removed](crate::partition::slot_moves::removed_entries) entries, which follow their keys to other partitions.
//!
//! They are the notes of one hidden key, each named by the hashes of its key and of its value.
//!
//! A retraction names entries by their timestamps and values, and runs of increments by an id that their copies carry.
//! It is discarded if its key has not moved.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crdt::{Content, Decimal};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::error::StoreError;
use crate::id::NodeId;
use crate::message::Change;
use crate::model::feed::{MARKER, RETRACTIONS};
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, CELL_BYTES, Failure, Write};
use crate::partition::Partition;
use crate::partition::records::open::OpenKey;
use crate::partition::records::walk::Start;
use crate::partition::slot_moves::removed_entries::Identity;
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::record;
use crate::store::Txn;
use crate::vector_clock::Context;

/// The most entries of one retraction.
const MAX_ENTRIES: usize = 128;

/// Entries of a key that a node has removed or referred to while it was cut off from a majority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retraction {
    /// The key's stored name.
    pub key: ByteString,
    /// The node.
    pub node: NodeId,
    pub(in crate::partition) removed: Vec<(CellId, Identity)>,
    pub(super) references: Vec<(CellId, Reference)>,
}

/// See [`references`](crate::partition::slot_moves::references).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::partition) enum Reference {
    /// The fingerprints of the values to which the node has given a TTL.
    Values(Vec<u64>),
    /// The name of the stream's last entry that both sides had. Whatever the majority has added since comes after it.
    EntriesUpTo(ByteString),
}

pub(in crate::partition) fn prefix_of(key: &[u8]) -> [u8; 16] {
    xxh3_128(key).to_be_bytes()
}

impl Retraction {
    /// The name of the hidden key that has them.
    pub(in crate::partition) const HIDDEN_KEY: &[u8] = RETRACTIONS.split_at(MARKER.len()).1;

    /// Returns the name of its note.
    #[must_use]
    pub fn name(&self) -> ByteString {
        [prefix_of(&self.key.0), xxh3_128(&record::encode(self)).to_be_bytes()].concat().into()
    }

    /// Returns its approximate size.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let cells = self.removed.iter().map(|(cell, _)| cell).chain(self.references.iter().map(|(cell, _)| cell));
        cells.map(|cell| CELL_BYTES + self.key.0.len() + cell.name.len()).sum()
    }

    fn entry_count(&self) -> usize {
        self.removed.len() + self.references.len()
    }

    pub(in crate::partition) fn to_write(&self) -> Write {
        Write::Put(CellKind::Note, vec![(self.name(), record::encode(self).into())])
    }
}

impl Partition {
    /// Stores the recorded removals, if the node is cut off. It must follow all removals of a write.
    pub(in crate::partition) fn write_retractions(
        &mut self,
        txn: &mut Txn<'_>,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        if !self.removed.is_due() {
            return Ok(());
        }
        let mut retractions: Vec<Retraction> = Vec::new();
        let mut referring = BTreeSet::new();
        for (key, cell, removed) in self.removed.take() {
            let mut current = retractions
                .pop_if(|last| last.key.0 == key && last.entry_count() < MAX_ENTRIES)
                .unwrap_or_else(|| Retraction {
                    key: key.clone().into(),
                    node: self.me.node,
                    removed: Vec::new(),
                    references: Vec::new(),
                });
            match removed {
                Some(removed) if self.has_twin(txn, &key, &cell, removed)? => self.note_copies(),
                Some(removed) => current.removed.push((cell, removed)),
                None if referring.insert((key.clone(), cell.clone())) => {
                    current.references.extend(self.reference_of(txn, &key, &cell)?.map(|reference| (cell, reference)));
                }
                None => {}
            }
            if current.entry_count() > 0 {
                retractions.push(current);
            }
        }
        let mut own = PendingWrite::new(WriteEnv { is_blind: false, expiry_sweep: None, ..pending.env });
        for retraction in retractions {
            self.write_any_key(txn, RETRACTIONS, &retraction.to_write(), &mut own)?;
        }
        pending.add_hidden(own);
        Ok(())
    }

    /// Returns whether a removed entry has been written again with its timestamp. A retraction would remove that copy.
    fn has_twin(&self, txn: &Txn<'_>, key: &[u8], cell: &CellId, removed: Identity) -> Result<bool, StoreError> {
        let cell = self.load_cell(txn, &self.open(txn, key)?, cell.clone())?;
        Ok(cell.state.live.iter().any(|(dot, entry)| Identity::of(self.id, cell.id.kind, dot, entry) == Some(removed)))
    }

    pub(crate) fn has_unstored_retractions(&self) -> bool {
        self.removed.is_due()
    }

    /// As [`Partition::write_retractions`], as a write of its own.
    pub(crate) fn store_retractions(&mut self, txn: &mut Txn<'_>, env: WriteEnv) -> Result<Vec<Change>, Failure> {
        let mut pending = PendingWrite::new(env);
        self.checksums.begin();
        let outcome = self.write_retractions(txn, &mut pending);
        self.end_write(txn, outcome.as_ref().err());
        outcome.map(|()| pending.changes)
    }

    /// Returns the retractions whose names have a prefix, from a name on, up to the first that takes them to `max_bytes`.
    pub(in crate::partition) fn retractions(
        &self,
        txn: &Txn<'_>,
        prefix: &[u8],
        from: &[u8],
        max_bytes: usize,
    ) -> Result<Vec<Retraction>, StoreError> {
        let mut found = Vec::new();
        if !self.open(txn, RETRACTIONS)?.is_stored {
            return Ok(Vec::new());
        }
        let mut bytes = 0;
        self.walk(txn, RETRACTIONS, CellKind::Note, Start::From(from), &mut |name, cell| {
            if !name.starts_with(prefix) {
                return ControlFlow::Break(());
            }
            let retraction = record::decode::<Retraction>(&crdt::reading::winner(&cell.live).unwrap_or_default());
            bytes = retraction.as_ref().map_or(max_bytes, |retraction| bytes + retraction.size_bytes());
            found.push(retraction);
            if bytes < max_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        found.into_iter().collect()
    }

    /// Removes the moved copies of a retraction's entries. A second time changes nothing.
    pub(in crate::partition) fn retract(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        retraction: &Retraction,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let env = pending.env;
        pending.env.term = None;
        for (id, removed) in &retraction.removed {
            let mut cell = self.load_cell(txn, open, id.clone())?;
            for (dot, entry) in cell.state.live.clone().iter() {
                let Some(own) = Identity::of(self.id, id.kind, dot, entry).filter(|own| own.id == removed.id) else {
                    continue;
                };
                let has_gone_on = own.upto > removed.upto;
                if has_gone_on && removed.amount == Decimal::default() {
                    continue;
                }
                // The increments that the removal has not seen stay.
                let unseen = if has_gone_on { own.amount.checked_sub(removed.amount) } else { None };
                let rest = unseen.map(|amount| {
                    let labels = Identity { id: own.id + 1, ..own }.labels();
                    let seen = labels.iter().map(|label| label.to_mark(&self.mint())).collect();
                    Content::Value { bytes: amount.to_string().into_bytes(), seen }
                });
                pending.env.timestamp = entry.at;
                self.change_open(txn, open, &mut cell, rest, Context::from_iter([*dot]), pending);
            }
            self.store_cell(txn, open, cell);
        }
        pending.env = env;
        Ok(())
    }
}

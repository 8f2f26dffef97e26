//! References: what a TTL or a note of a cut-off node means once the entries that it names have moved, and have other dots.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crdt::rules::{Label, number};

use crate::error::StoreError;
use crate::id::{Cell, Dot, Entry, PartitionId};
use crate::model::place::{CellId, CellKind};
use crate::operation::ByteString;
use crate::partition::Partition;
use crate::partition::records::walk::Start;
use crate::partition::slot_moves::removed_entries::Identity;
use crate::partition::slot_moves::retraction::{Reference, Retraction, prefix_of};
use crate::store::Txn;
use crate::vector_clock::Context;

impl Retraction {
    /// Iterates over the notes of a stream that the node has written, each with a name up to which it knew all entries.
    pub fn known_entries(&self) -> impl Iterator<Item = (&CellId, &[u8])> {
        self.references.iter().filter_map(|(note, reference)| match reference {
            Reference::EntriesUpTo(name) => Some((note, &name.0[..])),
            Reference::Values(_) => None,
        })
    }
}

/// Iterates over the values that a TTL names.
pub(super) fn named_values<'e>((dot, ttl): (&'e Dot, &'e Entry)) -> impl Iterator<Item = Dot> + 'e {
    Label::all(dot, ttl).filter_map(|label| if let Label::ValueTtl(value) = label { Some(value) } else { None })
}

/// The values of one key that have got TTLs from cut-off nodes.
#[derive(Default)]
pub(in crate::partition) struct TtlReferences {
    pub(in crate::partition) values: BTreeMap<CellId, BTreeSet<u64>>,
    /// The expiry times that those TTLs have replaced.
    replaced_ms: BTreeSet<u64>,
}

impl TtlReferences {
    pub(in crate::partition) fn add(&mut self, retraction: &Retraction) {
        for (cell, reference) in &retraction.references {
            if let Reference::Values(values) = reference {
                self.values.entry(cell.clone()).or_default().extend(values);
            }
        }
        let ttls = retraction.removed.iter().filter(|(cell, ttl)| cell.kind == CellKind::Deadline && ttl.upto > 0);
        self.replaced_ms.extend(ttls.map(|(_, ttl)| ttl.upto));
    }

    /// Returns the dots that those values of a cell have now, if there were any.
    pub(in crate::partition) fn resolve(
        &self,
        partition: PartitionId,
        id: &CellId,
        live: &Cell,
        key_ttls: &Cell,
    ) -> Option<Context> {
        let values = self.values.get(id)?;
        let mut dots = Context::new();
        for (dot, entry) in live.iter() {
            if Identity::of(partition, id.kind, dot, entry).is_some_and(|value| values.contains(&value.id)) {
                dots.insert(*dot);
            }
        }
        if id.kind != CellKind::Value {
            return Some(dots);
        }
        // A string that was derived from one of them has kept its expiry time.
        for (dot, entry) in key_ttls.iter() {
            if Identity::of(partition, CellKind::Deadline, dot, entry)
                .is_some_and(|ttl| self.replaced_ms.contains(&ttl.upto))
            {
                dots.extend(
                    named_values((dot, entry))
                        .filter(|value| live.get(value).is_some_and(|entry| Label::origin(value, entry).is_some())),
                );
            }
        }
        Some(dots)
    }
}

impl Partition {
    /// Describes what a [recorded](Partition::record_reference) write refers to, unless the majority has none of it.
    pub(super) fn reference_of(&self, txn: &Txn<'_>, key: &[u8], id: &CellId) -> Result<Option<Reference>, StoreError> {
        if id.kind == CellKind::Note {
            return Ok(Some(Reference::EntriesUpTo(self.last_shared_entry(txn, key)?)));
        }
        let live = self.load_cell(txn, &self.open(txn, key)?, id.clone())?.state.live;
        let shared = live.iter().filter(|(dot, entry)| number::value(dot, entry).is_some() && !self.is_private(dot));
        let values: Vec<u64> =
            shared.filter_map(|(dot, entry)| Some(Identity::of(self.id, id.kind, dot, entry)?.id)).collect();
        Ok((!values.is_empty()).then_some(Reference::Values(values)))
    }

    fn last_shared_entry(&self, txn: &Txn<'_>, key: &[u8]) -> Result<ByteString, StoreError> {
        let is_shared = |dot: &Dot| {
            let has_dot = |node| self.peers.get(node).is_some_and(|peer| peer.clock.contains(dot));
            self.removed.unreachable.iter().any(|node| dot.actor.node == *node || has_dot(node))
        };
        let mut last = ByteString::default();
        self.walk(txn, key, CellKind::Entry, Start::Last, &mut |name, cell| {
            if !cell.live.dots().any(is_shared) {
                return ControlFlow::Continue(());
            }
            last = name.into();
            ControlFlow::Break(())
        })?;
        Ok(last)
    }

    pub(super) fn ttl_references(&self, txn: &Txn<'_>, key: &[u8]) -> Result<TtlReferences, StoreError> {
        let mut references = TtlReferences::default();
        for retraction in self.retractions(txn, &prefix_of(key), &prefix_of(key), usize::MAX)? {
            references.add(&retraction);
        }
        Ok(references)
    }
}

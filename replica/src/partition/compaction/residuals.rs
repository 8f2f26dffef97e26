//! Residuals: removed dots that are not in the clock, because the removal arrived first or the write was lost
//! everywhere.
//!
//! A client may read a value whose write is later lost with its author's disk. The write that replaces it has seen its
//! dot. The cell must remember that dot, or a replica that still has the value could bring it back. It may forget the
//! dot once both of these hold:
//!
//! - The author's incarnation is *closed* (`stability.rs`): it has restarted, and every node has fenced it and
//!   reported its events, all of which are stable.
//! - Everything known here at that time, including the replacing write, is in every replica's durable clock, so no
//!   replica shows the value.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::id::Actor;
use crate::model::place::{CellId, Place};
use crate::partition::Partition;
use crate::record;
use crate::residual::Residual;
use crate::store::Txn;
use crate::vector_clock::Context;

/// The most places that one step examines.
const MAX_PLACES_PER_STEP: usize = 4_096;

/// Tracks removed dots whose own writes may never arrive, until it is safe to forget them.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct LostDots {
    /// Past incarnations with dots that were removed here although their writes never arrived.
    retired_authors: BTreeSet<Actor>,
    /// The `retired_authors` from which no more writes can arrive, and the local clock when that was established.
    closed_authors: Option<(BTreeSet<Actor>, Context)>,
    /// During a pruning pass: the removed dots that can be forgotten.
    droppable_dots: Context,
    /// The storage key at which the pruning pass stopped, if more records remain.
    prune_cursor: Option<Vec<u8>>,
    /// Whether a pruning pass is running. The removed dots that it stores again are not new, so they restart no wait.
    pub(super) is_pruning: bool,
}

impl LostDots {
    fn add_authors(&mut self, authors: impl Iterator<Item = Actor>) {
        for author in authors {
            self.retired_authors.insert(author);
            if !self.is_pruning {
                // Not every replica has the write that saw this dot yet.
                self.closed_authors = None;
            }
        }
    }

    pub(in crate::partition) fn authors(&self) -> impl Iterator<Item = Actor> {
        self.retired_authors.iter().copied()
    }

    fn end_pass(&mut self, is_all: bool) {
        if is_all && !self.droppable_dots.is_empty() {
            self.closed_authors = None;
        }
        self.droppable_dots = Context::new();
        self.is_pruning = false;
    }
}

/// Returns the incarnations that minted these dots. An interval that spans several yields the last, since closing it
/// closes the earlier ones.
fn authors(residual: &Context) -> impl Iterator<Item = Actor> + '_ {
    residual.stretches().map(|(_, last)| last.actor)
}

impl Partition {
    /// Returns the part of a residual that must still be stored.
    pub(in crate::partition) fn residual_to_keep(&self, residual: &Residual) -> Residual {
        let residual = residual.beyond(&self.meta.clock);
        if self.damage.lost_dots.droppable_dots.is_empty() {
            residual
        } else {
            residual.beyond(&self.damage.lost_dots.droppable_dots)
        }
    }

    /// Determines which lost dots can be forgotten, at the start of a pass over the residuals.
    fn find_droppable_dots(&mut self) {
        let authors = std::mem::take(&mut self.damage.lost_dots.retired_authors);
        authors.iter().for_each(|author| self.start_closing(*author));
        // Incarnations without residuals need not be closed.
        let closed = |author: &&Actor| authors.contains(*author) && self.is_closed(author);
        match &self.damage.lost_dots.closed_authors {
            Some((then, known)) if self.is_everywhere(known) => {
                let mut droppable = Context::new();
                then.iter().filter(closed).for_each(|author| droppable.union(&Context::everything_until(author)));
                if droppable.is_empty() {
                    self.damage.lost_dots.closed_authors = None;
                }
                if !droppable.is_empty() {
                    self.meta_mut().residual = self.meta.residual.minus(&droppable);
                }
                self.damage.lost_dots.droppable_dots = droppable;
            }
            Some(_) => {}
            None => {
                let closed: BTreeSet<Actor> = authors.iter().filter(closed).copied().collect();
                self.damage.lost_dots.closed_authors = (!closed.is_empty()).then(|| (closed, self.meta.clock.clone()));
            }
        }
    }

    /// Records that a place has a residual.
    pub(in crate::partition) fn index_residual(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        id: Option<&CellId>,
        residual: &Context,
    ) {
        let place = id.map_or(Place::Key(key.to_vec()), |id| Place::Cell(key.to_vec(), id.clone()));
        txn.put(&record::residual(self.id, key, id), &record::encode(&place));
        self.cleanup.has_residuals_to_prune = true;
        self.damage.lost_dots.add_authors(authors(residual).filter(|actor| self.cluster.roster.has_fenced(actor)));
    }

    /// Records that the partition as a whole has a residual, if it does.
    pub(in crate::partition) fn track_partition_residual(&mut self) {
        let residual = self.meta.residual.minus(&self.meta.clock);
        if !residual.is_empty() {
            self.cleanup.has_residuals_to_prune = true;
            self.damage.lost_dots.add_authors(authors(&residual).filter(|actor| self.cluster.roster.has_fenced(actor)));
        }
    }

    /// Removes the residuals that the clock now covers, and records that become empty as a result.
    pub(crate) fn prune_residuals(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        if !std::mem::take(&mut self.cleanup.has_residuals_to_prune) {
            return Ok(());
        }
        self.damage.lost_dots.is_pruning = true;
        let is_all = self.prune_some_residuals(txn);
        let has_all = is_all.as_ref().is_ok_and(|is_all| *is_all);
        self.damage.lost_dots.end_pass(has_all);
        self.cleanup.has_residuals_to_prune |= !has_all;
        is_all.map(drop)
    }

    /// Prunes at most [`MAX_PLACES_PER_STEP`] places, and returns whether those were all.
    fn prune_some_residuals(&mut self, txn: &mut Txn<'_>) -> Result<bool, StoreError> {
        let prefix = record::residuals(self.id);
        let mut places = Vec::new();
        let last = self.damage.lost_dots.prune_cursor.take();
        txn.scan(&prefix, last.as_ref().unwrap_or(&prefix), &mut |path, place| {
            if last.as_deref() != Some(path) {
                places.push((path.to_vec(), record::decode::<Place>(place)));
            }
            if places.len() < MAX_PLACES_PER_STEP { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let is_end = places.len() < MAX_PLACES_PER_STEP;
        let mut is_all = is_end && last.is_none();
        self.damage.lost_dots.prune_cursor = if is_end { None } else { places.last().map(|(path, _)| path.clone()) };
        self.track_partition_residual();
        self.find_droppable_dots();
        for (path, place) in places {
            let (key, id) = match place? {
                Place::Partition => (None, None),
                Place::Key(key) => (Some(key), None),
                Place::Cell(key, id) => (Some(key), Some(id)),
            };
            let opened = key.map(|key| self.open(txn, &key)).transpose();
            let loaded = opened.and_then(|open| {
                let cell = open.as_ref().zip(id).map(|(open, id)| self.load_cell(txn, open, id)).transpose()?;
                Ok((open, cell))
            });
            // Damaged records must be repaired first.
            let Ok((open, cell)) = loaded else {
                is_all = false;
                continue;
            };
            let residual = cell.as_ref().map(|cell| &cell.state.residual);
            let residual = residual.or_else(|| open.as_ref().map(|open| &open.record.residual));
            if let Some(same) = residual.filter(|it| !it.is_empty() && self.residual_to_keep(it) == **it) {
                // Nothing to write: the residual may wait for an absent node for days.
                self.cleanup.has_residuals_to_prune = true;
                self.damage.lost_dots.add_authors(authors(same).filter(|actor| self.cluster.roster.has_fenced(actor)));
                continue;
            }
            txn.remove(&path);
            if let Some(mut open) = open {
                cell.into_iter().for_each(|cell| self.store_cell(txn, &mut open, cell));
                self.close(txn, open);
            }
        }
        Ok(is_all)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use uuid::Uuid;

    use crate::id::{Actor, Dot, Incarnation, NodeId, PartitionId};
    use crate::message::claims::Roster;
    use crate::message::{Change, ClockNote};
    use crate::model::place::{CellId, Place};
    use crate::partition::{Partition, PartitionView};
    use crate::store::{MemoryStore, Table, Txn};
    use crate::vector_clock::Context;

    fn actor(node: u128, incarnation: u32) -> Actor {
        Actor { node: NodeId(Uuid::from_u128(node)), incarnation: Incarnation(incarnation) }
    }

    /// Node 1's replica. Node 2, in its second incarnation, is the other owner; `previous` are previous owners.
    fn partition(store: &MemoryStore, previous: &[NodeId]) -> Partition {
        let id = PartitionId::new(3).expect("there is one");
        let mut partition =
            Partition::load(id, actor(1, 1), crate::Settings::default().limits(), store).expect("an empty store reads");
        let incarnations = [actor(1, 1), actor(2, 2), actor(3, 1)].map(|actor| (actor.node, actor.incarnation));
        let roster = Roster { incarnations: BTreeMap::from(incarnations), ..Roster::default() };
        let other_replicas = vec![actor(2, 2).node];
        let previous_owners = previous.to_vec();
        partition.set_view(PartitionView {
            other_replicas,
            previous_owners,
            is_replica: true,
            roster: Arc::new(roster),
        });
        partition
    }

    fn report(partition: &mut Partition, from: NodeId, clock: &Context) {
        let note = ClockNote { ask: false, counts_you: true, retired: None, placement: 0, serves: true };
        partition.record_clock(from, clock.clone(), note, 0);
    }

    /// Prunes residuals until nothing more can be done, and returns whether one remains.
    fn keeps_residual(partition: &mut Partition, txn: &mut Txn<'_>) -> bool {
        for _ in 0..4 {
            partition.advance_stability(txn).expect("it can be");
            partition.cleanup.has_residuals_to_prune = true;
            partition.prune_residuals(txn).expect("it can be");
            for (node, author) in partition.missing_fence_reports() {
                partition.record_fence_report(node, &author, Context::new());
            }
        }
        let open = partition.open(txn, b"k").expect("it reads");
        !open.record.value.residual.is_empty()
    }

    /// A write that replaces a lost dot of node 2's first incarnation.
    fn overwrite_lost_dot(partition: &mut Partition, txn: &mut Txn<'_>) -> Context {
        let place = Place::Cell(b"k".to_vec(), CellId::value());
        let lost: Context = [Dot::new(actor(2, 1), 7)].into_iter().collect();
        let dot = Dot::new(actor(2, 2), 1);
        partition.apply_delta(txn, &[Change { place, dot, entry: None, seen: lost }]).expect("it can be");
        partition.clock().clone()
    }

    #[test]
    fn tombstone_of_a_write_that_never_arrived_is_dropped_once_every_replica_has_the_overwrite() {
        let store = MemoryStore::new();
        let mut partition = partition(&store, &[]);
        let table = std::cell::RefCell::new(Table::new([partition.id]));
        let mut txn = Txn::new(&store, &table);
        let clock = overwrite_lost_dot(&mut partition, &mut txn);
        report(&mut partition, actor(2, 2).node, &Context::new());
        assert!(keeps_residual(&mut partition, &mut txn), "the other might bring it back");
        report(&mut partition, actor(2, 2).node, &clock);
        assert!(!keeps_residual(&mut partition, &mut txn));
    }

    /// A previous owner may still show the value, and become an owner again.
    #[test]
    fn tombstone_of_a_write_that_never_arrived_is_kept_until_a_previous_owner_has_the_overwrite() {
        let store = MemoryStore::new();
        let previous = actor(3, 1).node;
        let mut partition = partition(&store, &[previous]);
        let table = std::cell::RefCell::new(Table::new([partition.id]));
        let mut txn = Txn::new(&store, &table);
        let clock = overwrite_lost_dot(&mut partition, &mut txn);
        report(&mut partition, actor(2, 2).node, &clock);
        report(&mut partition, previous, &Context::new());
        assert!(keeps_residual(&mut partition, &mut txn));
        report(&mut partition, previous, &clock);
        assert!(!keeps_residual(&mut partition, &mut txn));
    }
}

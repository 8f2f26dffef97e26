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
//!
//! A value that spread only by read repair, and whose event was then lost, is found by verification and merged. This
//! module does not discard it, and its removal leaves a residual like any other.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crate::context::Context;
use crate::error::StoreError;
use crate::id::Actor;
use crate::model::place::{CellId, Place};
use crate::partition::Partition;
use crate::record;
use crate::residual::Residual;
use crate::store::Txn;

/// The most places that one step examines.
const STRIPPED_AT_ONCE: usize = 4_096;

#[derive(Clone, Debug, Default)]
pub(super) struct Lost {
    /// Earlier incarnations that have dots in residuals.
    authors: BTreeSet<Actor>,
    /// The closed ones among them, and the local clock when they were found closed.
    closed: Option<(BTreeSet<Actor>, Context)>,
    /// During a pass over the residuals: the dots that can be forgotten.
    void: Context,
    /// The last place examined, if more remain.
    looked_at: Option<Vec<u8>>,
    /// Whether places are being stored again without new residuals.
    pub(super) is_going_over: bool,
}

impl Lost {
    fn note(&mut self, authors: impl Iterator<Item = Actor>) {
        for author in authors {
            self.authors.insert(author);
            if !self.is_going_over {
                // Not every replica has the write that saw this dot yet.
                self.closed = None;
            }
        }
    }

    pub(super) fn authors(&self) -> impl Iterator<Item = Actor> {
        self.authors.iter().copied()
    }

    fn is_stripped(&mut self, is_all: bool) {
        if is_all && !self.void.is_empty() {
            self.closed = None;
        }
        (self.void, self.is_going_over) = (Context::new(), false);
    }
}

/// Returns the incarnations that minted these dots. An interval that spans several yields the last, since closing it
/// closes the earlier ones.
fn authors(residual: &Context) -> impl Iterator<Item = Actor> + '_ {
    residual.stretches().map(|(_, last)| last.actor)
}

impl Partition {
    /// Returns the part of a residual that must still be stored.
    pub(super) fn to_remember(&self, residual: &Residual) -> Residual {
        let residual = residual.beyond(&self.meta.clock);
        if self.lost.void.is_empty() { residual } else { residual.beyond(&self.lost.void) }
    }

    /// Determines which lost dots can be forgotten, at the start of a pass over the residuals.
    fn void_what_is_lost(&mut self) {
        let authors = std::mem::take(&mut self.lost.authors);
        authors.iter().for_each(|author| self.want_closed(*author));
        // Incarnations without residuals need not be closed.
        let closed = |author: &&Actor| authors.contains(*author) && self.is_closed(author);
        match &self.lost.closed {
            Some((then, known)) if self.is_everywhere(known) => {
                let mut void = Context::new();
                then.iter().filter(closed).for_each(|author| void.union(&Context::everything_until(author)));
                if void.is_empty() {
                    self.lost.closed = None;
                }
                self.meta.residual = self.meta.residual.minus(&void);
                // No replica still shows what read repair had merged of these dots.
                self.ahead = self.ahead.minus(&void);
                self.dirty |= !void.is_empty();
                self.lost.void = void;
            }
            Some(_) => {}
            None => {
                let closed: BTreeSet<Actor> = authors.iter().filter(closed).copied().collect();
                self.lost.closed = (!closed.is_empty()).then(|| (closed, self.meta.clock.clone()));
            }
        }
    }

    /// Records that a place has a residual.
    pub(super) fn note_residual(&mut self, txn: &mut Txn<'_>, key: &[u8], id: Option<&CellId>, residual: &Context) {
        let place = id.map_or(Place::Key(key.to_vec()), |id| Place::Cell(key.to_vec(), id.clone()));
        txn.put(record::residual(self.id, key, id), record::encode(&place));
        self.strip_due = true;
        self.lost.note(authors(residual).filter(|actor| self.roster.has_fenced(actor)));
    }

    /// Records that the partition as a whole has a residual, if it does.
    pub(super) fn note_residual_of_all(&mut self) {
        let residual = self.meta.residual.minus(&self.meta.clock);
        if !residual.is_empty() {
            self.strip_due = true;
            self.lost.note(authors(&residual).filter(|actor| self.roster.has_fenced(actor)));
        }
    }

    /// Removes the residuals that the clock now covers, and records that become empty as a result.
    pub(crate) fn strip(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        if !std::mem::take(&mut self.strip_due) {
            return Ok(());
        }
        self.lost.is_going_over = true;
        let is_all = self.strip_some(txn);
        let has_all = is_all.as_ref().is_ok_and(|is_all| *is_all);
        self.lost.is_stripped(has_all);
        self.strip_due |= !has_all;
        is_all.map(drop)
    }

    /// Strips at most [`STRIPPED_AT_ONCE`] places, and returns whether those were all.
    fn strip_some(&mut self, txn: &mut Txn<'_>) -> Result<bool, StoreError> {
        let prefix = record::residuals(self.id);
        let (mut noted, last) = (Vec::new(), self.lost.looked_at.take());
        txn.scan(&prefix, last.as_ref().unwrap_or(&prefix), &mut |path, place| {
            if last.as_deref() != Some(path) {
                noted.push((path.to_vec(), record::decode::<Place>(place)));
            }
            if noted.len() < STRIPPED_AT_ONCE { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let is_end = noted.len() < STRIPPED_AT_ONCE;
        let mut is_all = is_end && last.is_none();
        self.lost.looked_at = noted.last().filter(|_| !is_end).map(|(path, _)| path.clone());
        self.note_residual_of_all();
        self.void_what_is_lost();
        for (path, place) in noted {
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
            let remembered = cell.as_ref().map(|cell| &cell.state.residual);
            let remembered = remembered.or_else(|| open.as_ref().map(|open| &open.record.residual));
            if let Some(same) = remembered.filter(|it| !it.is_empty() && self.to_remember(it) == **it) {
                // Nothing to write: the residual may wait for an absent node for days.
                self.strip_due = true;
                self.lost.note(authors(same).filter(|actor| self.roster.has_fenced(actor)));
                continue;
            }
            txn.remove(path);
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

    use crate::context::Context;
    use crate::id::{Actor, Dot, Incarnation, NodeId, PartitionId};
    use crate::message::claims::Roster;
    use crate::message::{Change, ClockNote};
    use crate::model::place::{CellId, Place};
    use crate::partition::{Partition, PartitionView};
    use crate::store::{Edits, MemoryStore, Txn};

    fn actor(node: u128, run: u32) -> Actor {
        Actor { node: NodeId(Uuid::from_u128(node)), incarnation: Incarnation(run) }
    }

    /// A partition of node 1, beside node 2, which runs for the second time and was an owner as well as `former` are.
    fn partition(store: &MemoryStore, former: &[NodeId]) -> Partition {
        let id = PartitionId::new(3).expect("there is one");
        let mut partition = Partition::load(id, actor(1, 1), store).expect("an empty store reads");
        let runs = [actor(1, 1), actor(2, 2), actor(3, 1)].map(|actor| (actor.node, actor.incarnation));
        let roster = Roster { runs: BTreeMap::from(runs), ..Roster::default() };
        let (others, former) = (vec![actor(2, 2).node], former.to_vec());
        partition.set_view(PartitionView { others, former, is_replica: true, roster: Arc::new(roster) });
        partition
    }

    fn hear(partition: &mut Partition, from: NodeId, clock: &Context) {
        let note = ClockNote { ask: false, counts_you: true, retired: None, placement: 0, serves: true };
        partition.hear(from, clock.clone(), note, 0);
    }

    /// Strips residuals until nothing more can be done, and returns whether one remains.
    fn remembers(partition: &mut Partition, txn: &mut Txn<'_>) -> bool {
        for _ in 0..4 {
            partition.advance_stability(txn).expect("it can be");
            partition.strip_due = true;
            partition.strip(txn).expect("it can be");
            for (node, author) in partition.to_close() {
                partition.hear_closed(node, &author, Context::new());
            }
        }
        let open = partition.open(txn, b"k").expect("it reads");
        !open.record.value.residual.is_empty()
    }

    /// A write that replaces a dot of the second node's first run, which nobody has.
    fn replace_what_is_lost(partition: &mut Partition, txn: &mut Txn<'_>) -> Context {
        let place = Place::Cell(b"k".to_vec(), CellId::value());
        let lost: Context = [Dot::new(actor(2, 1), 7)].into_iter().collect();
        let dot = Dot::new(actor(2, 2), 1);
        partition.incorporate(txn, &[Change { place, dot, entry: None, seen: lost }]).expect("it can be");
        partition.clock().clone()
    }

    #[test]
    fn lost_dot_is_dropped_once_every_replica_has_the_write_that_replaced_it() {
        let store = MemoryStore::new();
        let (mut partition, mut txn) = (partition(&store, &[]), Txn::new(&store, Edits::new()));
        let clock = replace_what_is_lost(&mut partition, &mut txn);
        hear(&mut partition, actor(2, 2).node, &Context::new());
        assert!(remembers(&mut partition, &mut txn), "the other might bring it back");
        hear(&mut partition, actor(2, 2).node, &clock);
        assert!(!remembers(&mut partition, &mut txn));
    }

    /// One that was an owner may show a value still that it was handed by a read, and be one again.
    #[test]
    fn lost_dot_is_kept_until_previous_owner_has_the_write_that_replaced_it() {
        let (store, former) = (MemoryStore::new(), actor(3, 1).node);
        let (mut partition, mut txn) = (partition(&store, &[former]), Txn::new(&store, Edits::new()));
        let clock = replace_what_is_lost(&mut partition, &mut txn);
        hear(&mut partition, actor(2, 2).node, &clock);
        hear(&mut partition, former, &Context::new());
        assert!(remembers(&mut partition, &mut txn));
        hear(&mut partition, former, &clock);
        assert!(!remembers(&mut partition, &mut txn));
    }
}

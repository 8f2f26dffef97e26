//! The history of a run: every event as minted, with all that its author had seen, and every acknowledgement.
//!
//! The oracle knows nothing of clocks, logs or merges. The invariants are in [`checks`](crate::sim::checks).

use std::collections::{BTreeMap, BTreeSet};

use crate::{CellId, Change, Context, Dot, Place};

/// A history of the events in one partition, against which the simulator checks its invariants.
#[derive(Debug, Default)]
pub struct Oracle {
    pub(super) events: BTreeMap<Dot, Change>,
    pub(super) acknowledged: BTreeSet<Dot>,
    /// The dots that only a permanently stopped machine had on disk. `None` if no machine was stopped.
    dots_lost_with_machines: Option<Context>,
    /// Dots that no node had, but that clocks came to cover when entries of past incarnations were compacted.
    pub(super) filled_gaps: Context,
    pub(super) violation: Option<String>,
}

impl Oracle {
    /// Records the events that are lost because the only machine that had them is shut down permanently.
    pub fn gave_up(&mut self, only_there: &Context) {
        self.dots_lost_with_machines.get_or_insert_default().union(only_there);
    }

    pub(super) fn is_lost_with_machine(&self, dot: &Dot) -> bool {
        self.dots_lost_with_machines.as_ref().is_some_and(|gone| gone.contains(dot))
    }

    /// Returns whether any machine was shut down permanently.
    pub(super) fn has_lost_machine(&self) -> bool {
        self.dots_lost_with_machines.is_some()
    }

    /// Returns whether the event was lost with a machine, so that only what a broken transfer has brought can remain.
    pub(super) fn is_orphaned(&self, dot: &Dot, known: &Context) -> bool {
        self.has_lost_machine() && !known.contains(dot) && self.events.contains_key(dot)
    }

    /// The lost events that affect this cell. A transfer that broke off may have spread their removals.
    pub(super) fn orphaned_events<'a>(
        &'a self,
        place: &'a (Vec<u8>, CellId),
        known: &'a Context,
    ) -> impl Iterator<Item = &'a Change> {
        self.events.values().filter(|event| self.is_orphaned(&event.dot, known) && event.affects(place))
    }

    /// Every cell that was written.
    pub(super) fn places(&self) -> BTreeSet<(Vec<u8>, CellId)> {
        let place = |event: &Change| match &event.place {
            Place::Cell(key, id) => Some((key.clone(), id.clone())),
            _ => None,
        };
        self.events.values().filter_map(place).collect()
    }

    /// Returns whether any event replaced or removed this event's entry.
    pub(super) fn has_successor(&self, dot: &Dot) -> bool {
        let Some(Change { place: Place::Cell(key, cell), .. }) = self.events.get(dot) else { return false };
        let place = (key.clone(), cell.clone());
        self.events.values().any(|other| other.seen.contains(dot) && other.affects(&place))
    }

    pub(super) fn report(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }
}

impl Change {
    /// Returns whether the event affects only this cell.
    pub(super) fn is_at(&self, place: &(Vec<u8>, CellId)) -> bool {
        matches!(&self.place, Place::Cell(key, id) if *key == place.0 && *id == place.1)
    }

    /// Returns whether the event removes what it has seen from this cell.
    pub(super) fn affects(&self, place: &(Vec<u8>, CellId)) -> bool {
        match &self.place {
            Place::Partition => true,
            Place::Key(key) => *key == place.0,
            Place::Cell(..) => self.is_at(place),
        }
    }
}

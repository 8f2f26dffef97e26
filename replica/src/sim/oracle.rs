//! The history of a run: every event as it was minted, with everything its author had seen, and every acknowledgement.
//!
//! It knows nothing of clocks, logs or merges. What follows from it is in [`checks`](crate::sim::checks).

use std::collections::{BTreeMap, BTreeSet};

use crate::{CellId, Change, Context, Dot, Place};

/// A history of events in one partition, and the judgement over it.
#[derive(Debug, Default)]
pub struct Oracle {
    pub(super) events: BTreeMap<Dot, Change>,
    pub(super) acknowledged: BTreeSet<Dot>,
    /// What was on the disk of a machine that was turned off for good and on no other, if one ever was.
    given_up: Option<Context>,
    /// What clocks count that nobody had when the runs were over that had written it.
    pub(super) filled: Context,
    pub(super) violation: Option<String>,
}

impl Oracle {
    /// A machine is turned off for good, whose disk alone has this.
    pub fn gave_up(&mut self, only_there: &Context) {
        self.given_up.get_or_insert_default().union(only_there);
    }

    pub(super) fn is_given_up(&self, dot: &Dot) -> bool {
        self.given_up.as_ref().is_some_and(|gone| gone.contains(dot))
    }

    /// Has some machine been turned off for good?
    pub(super) fn has_given_up(&self) -> bool {
        self.given_up.is_some()
    }

    /// Was it written where it is lost, and is left of it what readers had put right elsewhere?
    pub(super) fn is_left_over(&self, dot: &Dot, known: &Context) -> bool {
        self.has_given_up() && !known.contains(dot) && self.events.contains_key(dot)
    }

    /// What was written here where it is lost: what it had removed readers may have removed elsewhere.
    pub(super) fn left_over<'a>(
        &'a self,
        place: &'a (Vec<u8>, CellId),
        known: &'a Context,
    ) -> impl Iterator<Item = &'a Change> {
        self.events.values().filter(|event| self.is_left_over(&event.dot, known) && event.reaches(place))
    }

    /// Everywhere that anything was written.
    pub(super) fn places(&self) -> BTreeSet<(Vec<u8>, CellId)> {
        let place = |event: &Change| match &event.place {
            Place::Cell(key, id) => Some((key.clone(), id.clone())),
            _ => None,
        };
        self.events.values().filter_map(place).collect()
    }

    /// Has anybody replaced or removed what this event wrote, wherever that is known by now?
    pub(super) fn has_successor(&self, dot: &Dot) -> bool {
        let place = match self.events.get(dot).map(|event| &event.place) {
            Some(Place::Cell(key, cell)) => (key.clone(), cell.clone()),
            _ => return false,
        };
        self.events.values().any(|other| other.seen.contains(dot) && other.reaches(&place))
    }

    pub(super) fn complain(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }
}

impl Change {
    /// Is it about this cell alone?
    pub(super) fn is_at(&self, place: &(Vec<u8>, CellId)) -> bool {
        matches!(&self.place, Place::Cell(key, id) if *key == place.0 && *id == place.1)
    }

    /// Does it remove what it has seen from this cell?
    pub(super) fn reaches(&self, place: &(Vec<u8>, CellId)) -> bool {
        match &self.place {
            Place::Partition => true,
            Place::Key(key) => *key == place.0,
            Place::Cell(..) => self.is_at(place),
        }
    }
}

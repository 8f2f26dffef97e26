//! What a board of records is, given the writes that a device knows.
//!
//! A record has an identity, contents and a place. The place is a multi-value register, and "removed" is one of its values. A
//! move, a removal, a restore and their undos write that register, and never touch the contents.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

pub(super) const COLUMNS: [&str; 3] = ["todo", "doing", "done"];

/// Writes are numbered by their times.
pub(super) type WriteId = usize;
/// A position in an array is named after the write that first gave it. An undo gives it again.
pub(super) type Position = WriteId;
pub(super) type RecordId = usize;

/// An array of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Array {
    Column(usize),
    ItemsOf(RecordId),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Op {
    /// Puts the record into an array. `revivals` counts the times that it had come back from a removal.
    Place {
        array: Array,
        revivals: u32,
        position: Position,
    },
    /// Its author gives up the edits that it has seen of the record and its items. The undo of a restore gives up none.
    Remove {
        revivals: u32,
        gives_up: Vec<RecordId>,
    },
    /// Gives one placement another position in its array.
    Reorder {
        placement: WriteId,
        position: Position,
    },
    /// Keeps a removed record as a conflict, for as long as a placement wins.
    Report {
        placement: WriteId,
    },
    /// Gives up moves that have lost.
    Dismiss {
        moves: Vec<WriteId>,
    },
    /// Replaces a dismissal.
    Reopen {
        moves: Vec<WriteId>,
    },
    /// A title is the time at which it was first written.
    Title(usize),
    Letter(char),
    Vote(i64),
    Migrate,
    /// Only replaces other writes.
    Erase,
}

#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) record: RecordId,
    pub(super) op: Op,
    pub(super) replaces: Vec<WriteId>,
    pub(super) seen: BTreeSet<WriteId>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Placement {
    pub(super) id: WriteId,
    pub(super) array: Array,
    pub(super) revivals: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Question {
    /// The record was removed, and has this JSON text.
    Removed(RecordId, String),
    /// The record was also moved to an array, which is unknown while it does not show.
    Moved(RecordId, Option<Array>),
    Titles(RecordId, Vec<usize>),
}

/// The writes that a device knows. Two devices merge by their union.
#[derive(Clone, Debug, Default)]
pub(super) struct Board {
    pub(super) writes: BTreeMap<WriteId, Write>,
}

impl Board {
    fn of(&self, record: RecordId) -> impl Iterator<Item = (WriteId, &Write)> {
        self.writes.iter().filter(move |(_, write)| write.record == record).map(|(id, write)| (*id, write))
    }

    /// Returns the writes to a record that no other has replaced.
    pub(super) fn live(&self, record: RecordId) -> Vec<(WriteId, &Op)> {
        let replaced: BTreeSet<&WriteId> = self.of(record).flat_map(|(_, write)| &write.replaces).collect();
        self.of(record).filter(|(id, _)| !replaced.contains(id)).map(|(id, write)| (id, &write.op)).collect()
    }

    pub(super) fn live_ids(&self, record: RecordId, is_wanted: impl Fn(&Op) -> bool) -> Vec<WriteId> {
        self.live(record).into_iter().filter(|(_, op)| is_wanted(op)).map(|(id, _)| id).collect()
    }

    pub(super) fn records(&self) -> BTreeSet<RecordId> {
        self.writes.values().map(|write| write.record).collect()
    }

    /// Of concurrent placements, the one with the most revivals wins, and then the latest.
    pub(super) fn placement(&self, record: RecordId) -> Placement {
        let mut all = Vec::new();
        for (id, write) in self.of(record) {
            if let Op::Place { array, revivals, .. } = write.op {
                all.push(Placement { id, array, revivals });
            }
        }
        all.into_iter().max_by_key(|it| (it.revivals, it.id)).unwrap()
    }

    /// A removal wins against concurrent moves. Concurrent removals agree, so one revival ends them all.
    pub(super) fn is_removed(&self, record: RecordId) -> bool {
        let latest = self.placement(record).revivals;
        self.of(record).any(|(_, write)| matches!(write.op, Op::Remove { revivals, .. } if revivals == latest))
    }

    /// Of concurrent reorderings, the latest wins.
    pub(super) fn position(&self, record: RecordId) -> Position {
        let winner = self.placement(record).id;
        let mut latest = winner;
        for (id, write) in self.of(record) {
            match write.op {
                Op::Place { position, .. } if id == winner => latest = position,
                Op::Reorder { placement, position } if placement == winner => latest = position,
                _ => {}
            }
        }
        latest
    }

    pub(super) fn elements(&self, array: Array) -> Vec<RecordId> {
        self.records().into_iter().filter(|it| self.placement(*it).array == array && !self.is_removed(*it)).collect()
    }

    pub(super) fn array_shows(&self, array: Array) -> bool {
        match array {
            Array::Column(_) => true,
            Array::ItemsOf(parent) => self.shows(parent),
        }
    }

    pub(super) fn shows(&self, record: RecordId) -> bool {
        !self.is_removed(record) && self.array_shows(self.placement(record).array)
    }

    pub(super) fn is_reported(&self, record: RecordId) -> bool {
        let report = Op::Report { placement: self.placement(record).id };
        self.is_removed(record) && !self.live_ids(record, |op| *op == report).is_empty()
    }

    pub(super) fn array_is_readable(&self, array: Array) -> bool {
        match array {
            Array::Column(_) => true,
            Array::ItemsOf(parent) => self.is_readable(parent),
        }
    }

    /// Returns whether a record is in the value or in a conflict.
    pub(super) fn is_readable(&self, record: RecordId) -> bool {
        (!self.is_removed(record) || self.is_reported(record)) && self.array_is_readable(self.placement(record).array)
    }

    /// Returns whether a record was removed with something that none of its removals has seen. A merge then reports it.
    pub(super) fn needs_report(&self, record: RecordId) -> bool {
        if !self.is_removed(record) || self.is_reported(record) {
            return false;
        }
        let mut seen = BTreeSet::new();
        for write in self.writes.values() {
            let is_removal = matches!(&write.op, Op::Remove { gives_up, .. } if gives_up.contains(&record));
            if is_removal && !self.is_readable(write.record) {
                seen.extend(&write.seen);
            }
        }
        self.has_news(record, &seen)
    }

    fn has_news(&self, record: RecordId, seen: &BTreeSet<WriteId>) -> bool {
        for (_, op) in self.live(record).into_iter().filter(|(id, _)| !seen.contains(id)) {
            match op {
                Op::Place { .. } | Op::Title(_) | Op::Letter(_) | Op::Vote(_) => return true,
                Op::Reopen { moves } if moves.iter().any(|id| !self.is_replaced_by_move(record, *id)) => return true,
                Op::Report { .. } if self.is_reported(record) => return true,
                _ => {}
            }
        }
        let mut items = self.records();
        items.retain(|item| self.placement(*item).array == Array::ItemsOf(record));
        items.retain(|item| !self.is_removed(*item) || self.is_reported(*item));
        items.into_iter().any(|item| self.has_news(item, seen))
    }

    fn is_replaced_by_move(&self, record: RecordId, id: WriteId) -> bool {
        self.of(record).any(|(_, write)| matches!(write.op, Op::Place { .. }) && write.replaces.contains(&id))
    }

    /// Returns the moves that have lost, and that nobody has answered.
    pub(super) fn lost_moves(&self, record: RecordId) -> BTreeMap<WriteId, Array> {
        let mut lost = BTreeMap::new();
        for (id, op) in self.live(record) {
            match op {
                Op::Place { array, .. } => _ = lost.insert(id, *array),
                Op::Dismiss { moves } => lost.retain(|id, _| !moves.contains(id)),
                _ => {}
            }
        }
        lost.remove(&self.placement(record).id);
        lost
    }

    /// Returns the concurrent titles, the latest first.
    fn titles(&self, record: RecordId) -> Vec<usize> {
        let mut titles = BTreeSet::new();
        for (_, op) in self.live(record) {
            if let Op::Title(title) = op {
                titles.insert(*title);
            }
        }
        titles.into_iter().rev().collect()
    }

    /// Returns a record with its letters and items sorted. [`Order`] specifies their order.
    pub(super) fn value_of(&self, record: RecordId) -> Value {
        let mut value = json!({"id": record, "title": self.titles(record)[0], "voters": {"0": true, "1": true}});
        let mut letters = BTreeSet::new();
        let mut votes = 0;
        for (_, op) in self.live(record) {
            match op {
                Op::Letter(letter) => _ = letters.insert(*letter),
                Op::Vote(amount) => votes += amount,
                Op::Migrate => value["priority"] = "low".into(),
                _ => {}
            }
        }
        value["notes"] = String::from_iter(letters).into();
        value["votes"] = votes.into();
        value["items"] = self.value_of_array(Array::ItemsOf(record));
        value.sort_all_objects();
        value
    }

    fn value_of_array(&self, array: Array) -> Value {
        self.elements(array).into_iter().map(|record| self.value_of(record)).collect()
    }

    pub(super) fn value(&self) -> Value {
        COLUMNS.iter().enumerate().map(|(at, name)| (*name, self.value_of_array(Array::Column(at)))).collect()
    }

    /// Returns the conflicts, sorted. Moves to one array agree.
    pub(super) fn questions(&self) -> Vec<Question> {
        let mut all = Vec::new();
        for record in self.records().into_iter().filter(|it| self.is_readable(*it)) {
            if self.is_removed(record) {
                all.push(Question::Removed(record, self.value_of(record).to_string()));
            }
            if self.titles(record).len() > 1 {
                all.push(Question::Titles(record, self.titles(record)));
            }
            for array in BTreeSet::from_iter(self.lost_moves(record).into_values()) {
                if self.shows(record) && array != self.placement(record).array {
                    all.push(Question::Moved(record, Some(array).filter(|it| self.array_shows(*it))));
                }
            }
        }
        all.sort();
        all
    }
}

/// The order of positions, or of letters. Two that any device has shown in one order are in that order everywhere, for good.
/// This is the strong list specification (Attiya et al. 2016).
#[derive(Clone, Debug, Default)]
pub(super) struct Order {
    pairs: BTreeSet<(usize, usize)>,
}

impl Order {
    /// Iterates over the pairs that a sequence has in the opposite order of an earlier one.
    pub(super) fn reversed_in(&self, sequence: &[usize]) -> impl Iterator<Item = (usize, usize)> {
        let place = move |element: &usize| sequence.iter().position(|it| it == element);
        self.pairs
            .iter()
            .copied()
            .filter(move |(first, second)| place(first).zip(place(second)).is_some_and(|(x, y)| x > y))
    }

    /// Records a sequence that shows, and returns whether it agrees with all earlier ones.
    pub(super) fn admits(&mut self, sequence: &[usize]) -> bool {
        for (at, first) in sequence.iter().enumerate() {
            for second in &sequence[at + 1..] {
                if self.pairs.contains(&(*second, *first)) {
                    return false;
                }
                self.pairs.insert((*first, *second));
            }
        }
        true
    }
}

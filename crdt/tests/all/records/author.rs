//! The writes that each edit, undo and redo makes in the [specification](super::specification).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value;

use super::specification::{Array, Board, Op, Position, Question, RecordId, Write, WriteId};

/// An edit that can be reverted.
#[derive(Clone, Debug)]
pub(super) enum Done {
    Inserted { array: Array, value: Value },
    Moved { from: Array, position: Position, to: Array },
    Removed { from: Array, position: Position },
    Revived { to: Array, was_reported: bool },
    Reordered { from: Position, to: Position },
    DismissedRemoval,
    Reported,
    DismissedMoves(WriteId),
    ReopenedMoves(Vec<WriteId>),
    Titled { added: Vec<WriteId>, removed: Vec<WriteId> },
    Typed(char),
    Erased(char),
    Voted(i64),
}

#[derive(Clone, Default)]
pub(super) struct Author {
    pub(super) board: Board,
    /// The number of the next write of any device.
    pub(super) clock: Rc<Cell<WriteId>>,
    /// The edits to undo, and those to redo.
    pub(super) stacks: [Vec<(RecordId, Done)>; 2],
    /// For each title that this device has written again: that write.
    repeats: BTreeMap<WriteId, WriteId>,
}

fn is_of_place(op: &Op) -> bool {
    matches!(op, Op::Place { .. } | Op::Remove { .. } | Op::Report { .. })
}

impl Author {
    pub(super) fn write(&mut self, record: RecordId, op: Op, replaces: Vec<WriteId>) -> WriteId {
        let id = self.clock.replace(self.clock.get() + 1);
        let seen = self.board.writes.keys().copied().collect();
        self.board.writes.insert(id, Write { record, op, replaces, seen });
        id
    }

    fn latest(&self, id: WriteId) -> WriteId {
        self.repeats.get(&id).map_or(id, |repeat| self.latest(*repeat))
    }

    pub(super) fn insert(&mut self, record: RecordId, array: Array, letters: &str) -> Done {
        self.write(record, Op::Place { array, revivals: 0, position: self.clock.get() }, Vec::new());
        self.write(record, Op::Title(0), Vec::new());
        self.write(record, Op::Vote(1), Vec::new());
        for letter in letters.chars() {
            self.write(record, Op::Letter(letter), Vec::new());
        }
        Done::Inserted { array, value: self.board.value_of(record) }
    }

    /// Moves a record or revives it, to a new position or to one that it has had.
    pub(super) fn place(&mut self, record: RecordId, to: Array, former: Option<Position>) -> Done {
        let before = self.board.placement(record);
        let is_revival = self.board.is_removed(record);
        let done = if is_revival {
            Done::Revived { to, was_reported: self.board.is_reported(record) }
        } else {
            Done::Moved { from: before.array, position: self.board.position(record), to }
        };
        let position = former.unwrap_or(self.clock.get());
        let op = Op::Place { array: to, revivals: before.revivals + u32::from(is_revival), position };
        self.write(record, op, self.board.live_ids(record, is_of_place));
        done
    }

    pub(super) fn remove(&mut self, record: RecordId) -> Done {
        self.write_removal(record, true)
    }

    fn write_removal(&mut self, record: RecordId, gives_up: bool) -> Done {
        let before = self.board.placement(record);
        let done = if self.board.is_removed(record) {
            Done::DismissedRemoval
        } else {
            Done::Removed { from: before.array, position: self.board.position(record) }
        };
        let replaced = if gives_up { self.board.live_ids(record, is_of_place) } else { vec![before.id] };
        let mut records = self.board.records();
        records.retain(|it| gives_up && (*it == record || self.board.placement(*it).array == Array::ItemsOf(record)));
        self.write(record, Op::Remove { revivals: before.revivals, gives_up: Vec::from_iter(records) }, replaced);
        done
    }

    /// Reports what a merge, or a record that has come back, has revealed.
    pub(super) fn report_all(&mut self) {
        while let Some(record) = self.board.records().into_iter().find(|it| self.board.needs_report(*it)) {
            self.report(record);
        }
    }

    fn report(&mut self, record: RecordId) -> Done {
        self.write(record, Op::Report { placement: self.board.placement(record).id }, Vec::new());
        Done::Reported
    }

    pub(super) fn reorder(&mut self, record: RecordId, former: Option<Position>) -> Done {
        let from = self.board.position(record);
        let to = former.unwrap_or(self.clock.get());
        self.write(record, Op::Reorder { placement: self.board.placement(record).id, position: to }, Vec::new());
        Done::Reordered { from, to }
    }

    pub(super) fn dismiss_moves(&mut self, record: RecordId, moves: Vec<WriteId>) -> Done {
        Done::DismissedMoves(self.write(
            record,
            Op::Dismiss { moves },
            self.board.live_ids(record, |op| matches!(op, Op::Reopen { .. })),
        ))
    }

    pub(super) fn title(&mut self, record: RecordId, title: usize) -> Done {
        let removed = self.board.live_ids(record, |op| matches!(op, Op::Title(_)));
        Done::Titled { added: vec![self.write(record, Op::Title(title), removed.clone())], removed }
    }

    pub(super) fn type_letter(&mut self, record: RecordId, letter: char) -> Done {
        self.write(record, Op::Letter(letter), Vec::new());
        Done::Typed(letter)
    }

    pub(super) fn erase(&mut self, record: RecordId, letter: char) -> Done {
        self.write(record, Op::Erase, self.board.live_ids(record, |op| *op == Op::Letter(letter)));
        Done::Erased(letter)
    }

    pub(super) fn vote(&mut self, record: RecordId, amount: i64) -> Done {
        self.write(record, Op::Vote(amount), Vec::new());
        Done::Voted(amount)
    }

    /// Reverts the latest edit of a stack that others have not overwritten. Returns whether there was one.
    pub(super) fn revert(&mut self, stack: usize) -> bool {
        while let Some((record, done)) = self.stacks[stack].pop() {
            if let Some(reversal) = self.reversal(record, done) {
                self.stacks[1 - stack].push((record, reversal));
                self.report_all();
                return true;
            }
        }
        false
    }

    fn reversal(&mut self, record: RecordId, done: Done) -> Option<Done> {
        let board = self.board.clone();
        let array = board.placement(record).array;
        let is_removed = board.is_removed(record);
        let is_in = |wanted: Array| !is_removed && array == wanted;
        Some(match done {
            Done::Removed { from, position } if is_removed && board.array_is_readable(from) => {
                self.place(record, from, Some(position))
            }
            Done::DismissedRemoval if is_removed && !board.is_reported(record) && board.array_is_readable(array) => {
                self.report(record)
            }
            _ if !board.is_readable(record) => return None,
            // A new record stays if others have changed it.
            Done::Inserted { array, value } if is_in(array) && self.is_unchanged(record, &value) => self.remove(record),
            Done::Moved { from, position, to } if is_in(to) && board.array_is_readable(from) => {
                self.place(record, from, Some(position))
            }
            Done::Revived { to, was_reported } if is_in(to) => {
                let done = self.write_removal(record, !was_reported);
                if was_reported {
                    self.report(record);
                }
                done
            }
            Done::Reported if is_removed => self.remove(record),
            Done::Reordered { from, to } if !is_removed && board.position(record) == to => {
                self.reorder(record, Some(from))
            }
            Done::DismissedMoves(dismissal) => {
                let Op::Dismiss { moves } = board.writes[&dismissal].op.clone() else { unreachable!() };
                self.write(record, Op::Reopen { moves: moves.clone() }, vec![dismissal]);
                Done::ReopenedMoves(moves)
            }
            Done::ReopenedMoves(moves) => self.dismiss_moves(record, moves),
            Done::Titled { added, removed } => self.restore_titles(record, &added, &removed)?,
            Done::Typed(letter) if !board.live_ids(record, |op| *op == Op::Letter(letter)).is_empty() => {
                self.erase(record, letter)
            }
            Done::Erased(letter) => self.type_letter(record, letter),
            Done::Voted(amount) => self.vote(record, -amount),
            _ => return None,
        })
    }

    fn is_unchanged(&self, record: RecordId, value: &Value) -> bool {
        let is_inside = |question: &Question| {
            let (Question::Removed(about, _) | Question::Moved(about, _) | Question::Titles(about, _)) = question;
            *about == record || self.board.placement(*about).array == Array::ItemsOf(record)
        };
        self.board.value_of(record) == *value && !self.board.questions().iter().any(is_inside)
    }

    fn restore_titles(&mut self, record: RecordId, added: &[WriteId], removed: &[WriteId]) -> Option<Done> {
        let mut own = self.board.live_ids(record, |op| matches!(op, Op::Title(_)));
        own.retain(|live| added.iter().any(|id| self.latest(*id) == *live));
        if own.is_empty() {
            return None;
        }
        let mut repeats = Vec::new();
        for id in removed {
            let repeat = self.write(record, self.board.writes[id].op.clone(), own.clone());
            self.repeats.insert(*id, repeat);
            repeats.push(repeat);
        }
        Some(Done::Titled { added: repeats, removed: own })
    }
}

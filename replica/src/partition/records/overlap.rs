//! Tells how the writes of two sides to one key have merged, from the joins of its cells.

use crdt::{Content, reading};
use serde::{Deserialize, Serialize};

use crate::id::{Cell, Dot, Entry};
use crate::model::place::CellKind;
use crate::vector_clock::Context;

/// How the writes of two sides to one key have merged. Each says more than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Overlap {
    /// Nothing is hidden.
    Merged,
    /// One side has removed the key, and the other has added to it.
    DeletedAndAdded,
    /// Both have incremented a number in the same direction, and have replied with the numbers from the first to the second.
    AnsweredTwice(i64, i64),
    /// A value is hidden.
    Conflict,
}

/// Returns the replies that two sides have both given, from a counter's values on each side and after the merge.
fn common_replies(own: &Cell, theirs: &Cell, merged: &Cell) -> Option<Overlap> {
    let number = |cell: &Cell| {
        let is_counter = cell.iter().any(|(_, entry)| matches!(entry.content, Content::Tally(_)));
        reading::parse_integer(&reading::winner(cell).filter(|_| is_counter)?)
    };
    // After a SET on one side, the sides have counted from different numbers.
    let bases = |cell: &Cell| {
        let bytes = |(_, entry): (_, &Entry)| match &entry.content {
            Content::Value { bytes, .. } => Some(bytes.clone()),
            _ => None,
        };
        cell.iter().filter_map(bytes).collect::<Vec<_>>()
    };
    if bases(own) != bases(theirs) {
        return None;
    }
    let (own, theirs, merged) = (number(own)?, number(theirs)?, number(merged)?);
    let (own_added, they_added) = (merged.checked_sub(theirs)?, merged.checked_sub(own)?);
    let direction = own_added.signum();
    let first = own.checked_sub(own_added)?.checked_add(direction)?;
    let last = if own_added.unsigned_abs() < they_added.unsigned_abs() { own } else { theirs };
    (direction != 0 && direction == they_added.signum()).then_some(Overlap::AnsweredTwice(first, last))
}

/// What is known of a key's overlap while its cells are joined.
pub(in crate::partition) struct OverlapSearch {
    /// Whether this side has written the key, and whether it has removed it.
    pub(in crate::partition) has_own_write: bool,
    pub(in crate::partition) has_own_removal: bool,
    pub(in crate::partition) found: Option<Overlap>,
}

impl OverlapSearch {
    /// Notes the join of one cell with that of a replica that has seen these events.
    pub(in crate::partition) fn note(&mut self, kind: CellKind, [own, theirs, merged]: [&Cell; 3], seen: &Context) {
        let is_unseen = |dot: &Dot| !seen.contains(dot) && theirs.get(dot).is_none();
        let has_own_write = own.dots().any(is_unseen);
        self.has_own_write |= has_own_write;
        let found = if own == merged {
            return;
        } else if !has_own_write {
            Overlap::Merged
        } else if matches!(kind, CellKind::Value | CellKind::Field | CellKind::Score | CellKind::Item)
            && reading::siblings(merged).len() > 1
        {
            Overlap::Conflict
        } else {
            common_replies(own, theirs, merged).unwrap_or(Overlap::Merged)
        };
        self.found = self.found.max(Some(found));
    }
}

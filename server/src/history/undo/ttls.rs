//! The TTLs that a key and its fields would have without the writes that an undo takes back.
//!
//! A write can change a value and leave its TTL, or the reverse, so each is followed back by itself.

use crdt::Hlc;
use crdt::rules::Label;
use replica::{Cause, Cell, CellState, OldCell, Untouched};

use crate::history::undo::timeline::Event;

/// Returns the key's expiry time without the writes that are not kept, given the present one.
pub(super) fn expiry_without_undone(events: &[Event], now_ms: Option<u64>) -> Option<u64> {
    let mut result = now_ms;
    // The expiry time after the event, unless that has ended the key.
    let mut after = Some(now_ms);
    for Event { entry, is_kept, .. } in events {
        if !is_kept && entry.cause == Cause::Expiry {
            after = None;
            continue;
        }
        let changes_ttl = entry.sets_ttl || after.is_some_and(|after| after != entry.expiry_ms);
        match (changes_ttl, is_kept) {
            (true, true) => break,
            // The entry of a flush knows nothing of this key.
            (true, false) if entry.cells.is_empty() && entry.is_whole => continue,
            (true, false) => result = entry.expiry_ms,
            (false, _) => {}
        }
        after = Some(entry.expiry_ms);
    }
    result
}

/// The writes of one field, from the latest back to the last kept one that has set its TTL.
#[derive(Default)]
pub(super) struct FieldTtl<'e> {
    has_ended: bool,
    /// The field before the earliest of those that are not kept.
    before_earliest: Option<&'e Cell>,
    /// Whether a kept one has changed only the value or only the TTL.
    has_partial_write: bool,
    /// Whether any write of the field is not kept, also an earlier one.
    has_undone_write: bool,
    /// The time of the latest kept one that has set the value.
    set_ms: u64,
}

impl<'e> FieldTtl<'e> {
    /// Adds the next earlier write.
    pub(super) fn go_back(&mut self, old: &'e OldCell, at: Hlc, is_kept: bool) {
        self.has_undone_write |= !is_kept;
        match old.untouched {
            _ if self.has_ended => {}
            _ if !is_kept => self.before_earliest = Some(&old.live),
            // An increment leaves the TTL alone.
            Untouched::Nothing => self.has_ended = old.added.is_none(),
            Untouched::Value => (self.has_partial_write, self.has_ended) = (true, true),
            Untouched::Ttl => (self.has_partial_write, self.set_ms) = (true, self.set_ms.max(at.millis())),
        }
    }

    /// Returns whether the field may need another TTL than the one that comes with its value.
    pub(super) fn is_apart_from_value(&self) -> bool {
        self.has_partial_write && self.has_undone_write
    }

    /// Returns its expiry time, given the present field.
    pub(super) fn expiry_ms(&self, now: &Cell) -> Option<u64> {
        let field = CellState { live: self.before_earliest.unwrap_or(now).clone(), ..CellState::default() };
        // A write that would have found the field expired has no TTL to keep.
        field.field_deadline_ms(0).filter(|at_ms| *at_ms > self.set_ms)
    }
}

/// Returns a field without its TTL.
pub(super) fn without_ttl(field: &Cell) -> Cell {
    let mut rest = Cell::new();
    for (dot, entry) in field.iter().filter(|(dot, entry)| Label::field_ttl(dot, entry).is_none()) {
        rest.insert(*dot, entry.clone());
    }
    rest
}

//! Reads the writes of a key, and tells those that an undo takes back from those that stay.
//!
//! The last entry of an undo is its *marker*, which has the ids of what it has taken back. The result of the next undo depends only on which
//! writes count. So the writes of an earlier undo never do, nor those that it has taken back.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};
use std::ops::ControlFlow;

use replica::{
    Author, Cause, CellKind, HistoryEntry, HistoryName, KeptEntry, Keys, Namespace, Section, StoreError, Untouched,
};
use serde::{Deserialize, Serialize};

use crate::access::author_of;
use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::Refused;

/// The writes that an undo takes back.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Choice {
    pub(crate) since_ms: u64,
    until_ms: u64,
    /// `None` for any user.
    author: Option<Author>,
    /// Whether it takes back undos instead.
    pub(super) is_of_undos: bool,
}

impl Choice {
    /// Parses `since until [USER name] [UNDOS]`, which ends the arguments.
    pub(crate) fn parse(arguments: &Arguments<'_>, first: usize) -> Result<Self, Refused> {
        if arguments.len() < first + 2 {
            return Err(Reply::syntax_error().into());
        }
        let time = |at| arguments.non_negative(at, "ERR a time is a number of milliseconds since 1970");
        let mut choice = Self { since_ms: time(first)?, until_ms: time(first + 1)?, author: None, is_of_undos: false };
        if choice.since_ms > choice.until_ms {
            return Err(Reply::error("ERR the first time is after the second").into());
        }
        let mut at = first + 2;
        while at < arguments.len() {
            match arguments.keyword(at).as_str() {
                "UNDOS" => choice.is_of_undos = true,
                "USER" if at + 1 < arguments.len() => {
                    at += 1;
                    choice.author = Some(author_of(&arguments.text(at)));
                }
                _ => return Err(Reply::syntax_error().into()),
            }
            at += 1;
        }
        Ok(choice)
    }

    fn covers(&self, entry: &HistoryEntry) -> bool {
        let is_wanted = match entry.cause {
            Cause::Write => !self.is_of_undos,
            Cause::Undo => self.is_of_undos && !entry.taken_back.is_empty(),
            _ => false,
        };
        is_wanted
            && (self.since_ms..=self.until_ms).contains(&entry.at.millis())
            && self.author.is_none_or(|author| author == entry.author)
    }
}

pub(super) struct Event {
    pub(super) entry: HistoryEntry,
    /// Whether its effect stays.
    pub(super) is_kept: bool,
    /// Whether this undo takes it back.
    pub(super) is_chosen: bool,
}

pub(crate) struct Timeline {
    /// The latest first.
    pub(super) events: Vec<Event>,
    /// The ids for the marker.
    pub(super) taken_back: Vec<u64>,
    /// The number of the key's own writes among those.
    pub(crate) writes: usize,
}

/// Returns the entries of a key since a time, and as many older ones as the undos among them have taken back.
/// Also returns whether it has further ones.
fn entries_since(
    name: &[u8],
    since_ms: u64,
    flushes: &[KeptEntry],
    keys: &Keys<'_, '_>,
) -> Result<(Vec<KeptEntry>, bool), StoreError> {
    let mut awaited = HashSet::<u64>::new();
    let mut has_older = false;
    let entries = keys.stored_history(name, Section::Writes, &mut |taken, next| {
        if let Some(last) = taken.last() {
            awaited.remove(&last.id);
            awaited.extend(last.entry.taken_back.iter().filter(|id| flushes.iter().all(|flush| flush.id != **id)));
        }
        has_older = next.at.millis() < since_ms && awaited.is_empty();
        if has_older { ControlFlow::Break(()) } else { ControlFlow::Continue(true) }
    })?;
    Ok((entries, has_older))
}

/// Returns the flushes of a database. They have also removed the keys that were absent, so what was deleted before must stay away.
pub(crate) fn flushes_of(database: Namespace, keys: &Keys<'_, '_>) -> Result<Vec<KeptEntry>, StoreError> {
    keys.stored_history(&HistoryName::key_of_flushes(database), Section::Writes, &mut |_, _| {
        ControlFlow::Continue(true)
    })
}

impl Timeline {
    /// Reads that of a stored name in the current partition, given the flushes of its database.
    pub(crate) fn read(
        name: &[u8],
        choice: &Choice,
        flushes: &[KeptEntry],
        keys: &Keys<'_, '_>,
    ) -> Result<Self, StoreError> {
        let (mut all, has_older) = entries_since(name, choice.since_ms, flushes, keys)?;
        let first_at = all.last().map(|first| first.at);
        let mut has_chosen_flush = false;
        let flush_ids: Vec<u64> = flushes.iter().map(|flush| flush.id).collect();
        if !flushes.is_empty() {
            all.extend_from_slice(flushes);
            all.sort_by_key(|kept| Reverse(kept.at));
        }

        let has_markers = all.iter().any(|kept| !kept.entry.taken_back.is_empty());
        let ids: HashSet<u64> = all.iter().map(|kept| kept.id).filter(|_| has_markers).collect();
        // An undo can be reasoned about only while all that it has taken back is known. Otherwise it stays, with those.
        let (mut undone, mut settled, mut settled_times) = (HashSet::new(), HashSet::new(), BTreeSet::new());
        let mut timeline = Self { events: Vec::with_capacity(all.len()), taken_back: Vec::new(), writes: 0 };
        for KeptEntry { id, entry, .. } in all {
            if !entry.taken_back.iter().all(|id| ids.contains(id)) {
                settled.extend(entry.taken_back.iter().copied());
                settled_times.insert(entry.at);
            }
            let is_undo = matches!(entry.cause, Cause::Undo | Cause::Redo);
            let is_settled = settled.contains(&id) || (is_undo && settled_times.contains(&entry.at));
            let is_open = !is_settled && !undone.contains(&id);
            let is_chosen = is_open && choice.covers(&entry);
            if is_chosen {
                timeline.taken_back.push(id);
                let is_flush = flush_ids.contains(&id);
                timeline.writes += usize::from(!is_flush);
                has_chosen_flush |= is_flush && (has_older || first_at.is_some_and(|at| at < entry.at));
            } else if is_open {
                undone.extend(entry.taken_back.iter().copied());
            }
            let is_kept = is_settled || (is_open && !is_chosen && !is_undo);
            timeline.events.push(Event { entry, is_kept, is_chosen });
        }
        // A flush that has found the key absent would otherwise keep the undo of an earlier deletion from bringing it back.
        timeline.writes = timeline.writes.max(has_chosen_flush.into());
        timeline.drop_expiries_of_undone_ttls();
        Ok(timeline)
    }

    /// An expiry counts only while the write of its TTL does. That of a field never does, because an old field has its TTL with it.
    fn drop_expiries_of_undone_ttls(&mut self) {
        let mut is_ttl_kept = true;
        for Event { entry, is_kept, .. } in self.events.iter_mut().rev() {
            match entry.cause {
                Cause::Write if entry.sets_ttl => is_ttl_kept = *is_kept,
                Cause::Expiry => {
                    let old = entry.to_found();
                    let has_ttl =
                        |cell: &replica::CellState| cell.field_deadline_ms(0).is_some_and(|ms| ms <= entry.at.millis());
                    let is_of_fields =
                        old.kind == Some(CellKind::Field) && old.cells.iter().all(|(_, cell)| has_ttl(cell));
                    *is_kept &= is_ttl_kept && !is_of_fields;
                }
                _ => {}
            }
        }
    }

    /// Returns the events after the last kept one that has replaced the whole key. Earlier ones have left no trace.
    pub(super) fn since_last_replacement(&self) -> &[Event] {
        let end = self.events.iter().position(|event| event.is_kept && event.entry.is_whole);
        &self.events[..end.unwrap_or(self.events.len())]
    }

    /// Returns whether a kept write has replaced what a chosen one had written.
    pub(crate) fn is_overwritten(&self) -> bool {
        let mut replaced = BTreeSet::new();
        let mut is_whole_replaced = false;
        self.events.iter().any(|Event { entry, is_kept, is_chosen }| {
            // Each edit of a document or a stream writes its bookkeeping too.
            let mut cells = entry.cells.iter().filter(|cell| !matches!(cell.id.kind, CellKind::Note | CellKind::Entry));
            if *is_kept {
                is_whole_replaced |= entry.is_whole;
                let set = cells.filter(|cell| cell.added.is_none() && cell.untouched != Untouched::Value);
                replaced.extend(set.map(|cell| &cell.id));
                return false;
            }
            *is_chosen
                && !entry.cells.is_empty()
                && (is_whole_replaced || cells.any(|cell| replaced.contains(&cell.id)))
        })
    }
}

//! The merge rule of consumer groups, which decides which entries a group has read.
//!
//! The last id is not enough, because a merge can bring entries below it. So a group keeps marks. Each covers the
//! entries up to an id that its writer knew of, and an entry is unread while no mark of any sibling covers it.
//!
//! ```text
//! note = postcard of Progress, postcard of the marks, postcard of EntriesRead
//! ```
//! An earlier release reads only the first part, and writes only that: it covers everything up to its id.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::ControlFlow;

use crdt::reading;
use parking_lot::Mutex;
use replica::{Actor, ByteString, CellKind, CellState, Context, Dot, Keys, Start, StoreError};
use serde::{Deserialize, Serialize};

use crate::types::stream::EntryId;

/// The maximum number of remembered searches for late entries.
const MAX_SEARCHES: usize = 10_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Mark {
    last: EntryId,
    /// The actor that wrote it, and the events it had seen. That actor's later entries have higher ids. `None` is all
    /// events.
    seen: Option<(Actor, Context)>,
    /// Entries that it leaves out, in their order. Only a copy has any, since its entries have new dots.
    unread: Vec<EntryId>,
}

impl Mark {
    fn now(last: EntryId, keys: &Keys<'_, '_>) -> Self {
        Self { last, seen: Some((keys.next_dot().actor, keys.clock().clone())), unread: Vec::new() }
    }

    fn covers(&self, id: EntryId, dot: &Dot) -> bool {
        let is_seen = self.seen.as_ref().is_none_or(|(_, seen)| seen.contains(dot));
        id <= self.last && is_seen && self.unread.binary_search(&id).is_err()
    }

    /// Returns whether it covers every entry up to its id that this replica can have.
    fn is_complete(&self, keys: &Keys<'_, '_>) -> bool {
        let has_seen_all = |(by, seen): &(Actor, Context)| {
            // A single node goes on after a restart where it has stopped.
            let continues = |actor: Actor| actor == *by || (keys.is_alone() && actor.node == by.node && actor > *by);
            keys.clock().minus(seen).stretches().all(|(first, last)| continues(first.actor) && continues(last.actor))
        };
        self.unread.is_empty() && self.seen.as_ref().is_none_or(has_seen_all)
    }
}

/// Searches that found no late entry, so that a consumer that polls does not repeat them.
#[derive(Debug, Default)]
pub(crate) struct SearchCache(RandomState, Mutex<HashMap<u64, Mark>>);

/// The `entries-read` of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EntriesRead {
    /// It is counted as in Redis, where it may be unknown.
    Counted(Option<u64>),
    /// A merge or an earlier release has spoilt the count. It follows from the unread entries.
    Derived,
}

/// The marks of one group.
pub(crate) struct Marks {
    /// The highest id delivered to it.
    pub(crate) last: EntryId,
    pub(crate) entries_read: EntriesRead,
    marks: Vec<Mark>,
    /// The dots of its note.
    dots: Vec<Dot>,
}

fn note(last: EntryId, marks: &[Mark], read: EntriesRead) -> ByteString {
    // Writing into memory does not fail for such types.
    ByteString(postcard::to_vec(&(Progress { last }, marks, read)).unwrap_or_default())
}

fn marks_in(note: &[u8]) -> Vec<Mark> {
    let Ok((Progress { last }, rest)) = postcard::take_from_bytes(note) else { return Vec::new() };
    postcard::from_bytes(rest).unwrap_or_else(|_| vec![Mark { last, seen: None, unread: Vec::new() }])
}

fn entries_read_in(note: &[u8]) -> EntriesRead {
    postcard::from_bytes::<(Progress, Vec<Mark>, _)>(note).map_or(EntriesRead::Derived, |(.., read)| read)
}

/// Decodes the note of a copy: the last id, the entries read if they are counted, and whether entries below the id are unread.
pub(super) fn of_copy(note: &[u8]) -> Option<(EntryId, Option<u64>, bool)> {
    let mark = marks_in(note).into_iter().max_by_key(|mark| mark.last)?;
    let read = if let EntriesRead::Counted(read) = entries_read_in(note) { read } else { None };
    Some((mark.last, read, !mark.unread.is_empty()))
}

impl Marks {
    /// The marks of a group that has read nothing.
    pub(crate) fn none() -> Self {
        Self { last: EntryId::MIN, entries_read: EntriesRead::Derived, marks: Vec::new(), dots: Vec::new() }
    }

    /// Reads a group's note.
    pub(crate) fn of(cell: &CellState) -> Option<Self> {
        let siblings = reading::siblings(&cell.live);
        let marks: Vec<Mark> = siblings.iter().flat_map(|sibling| marks_in(&sibling.value)).collect();
        let read = if let [only] = &siblings[..] { entries_read_in(&only.value) } else { EntriesRead::Derived };
        let last = marks.iter().map(|mark: &Mark| mark.last).max()?;
        Some(Self { last, entries_read: read, marks, dots: cell.live.dots().copied().collect() })
    }

    /// The note of a group that skips known entries up to an id.
    pub(crate) fn note_skipping_to(last: EntryId, read: EntriesRead, keys: &Keys<'_, '_>) -> ByteString {
        note(last, &[Mark::now(last, keys)], read)
    }

    /// The note of a group of another server, which has read everything up to an id.
    pub(crate) fn note_for_import(last: EntryId, read: Option<u64>) -> ByteString {
        note(last, &[Mark { last, seen: None, unread: Vec::new() }], EntriesRead::Counted(read))
    }

    pub(crate) fn is_unread(&self, id: EntryId, entry: &CellState) -> bool {
        entry.live.dots().any(|dot| !self.marks.iter().any(|mark| mark.covers(id, dot)))
    }

    /// The note for a copy of the stream, given its unread entries up to the last id, in their order.
    pub(crate) fn note_for_copy(&self, late: Vec<EntryId>) -> ByteString {
        note(self.last, &[Mark { last: self.last, seen: None, unread: late }], self.entries_read)
    }

    /// Decodes a note that is in no cell.
    pub(crate) fn of_note(note: &[u8]) -> Option<Self> {
        let marks = marks_in(note);
        Some(Self {
            last: marks.iter().map(|mark| mark.last).max()?,
            entries_read: entries_read_in(note),
            marks,
            dots: Vec::new(),
        })
    }

    /// Returns an id up to which each writer of its note has read all the entries that it knew.
    pub(crate) fn floor(&self) -> EntryId {
        let is_exact = |mark: &Mark| mark.seen.is_some() && mark.unread.is_empty();
        self.marks
            .iter()
            .map(|mark| if is_exact(mark) { mark.last } else { EntryId::MIN })
            .min()
            .unwrap_or(EntryId::MIN)
    }

    /// Returns whether it means something else in another partition.
    pub(crate) fn has_dots(&self) -> bool {
        !matches!(&self.marks[..], [Mark { seen: None, .. }])
    }

    /// As [`Marks::note_for_copy`]. If the note is one already, its entries need not be there.
    pub(crate) fn note_without_dots(
        &self,
        key: &[u8],
        keys: &Keys<'_, '_>,
        searches: &SearchCache,
    ) -> Result<ByteString, StoreError> {
        if !self.has_dots() {
            return Ok(note(self.last, &self.marks, self.entries_read));
        }
        Ok(self.note_for_copy(self.late_entries(key, keys, searches)?))
    }

    /// The note for a merge of two copies, which has read all entries up to an id but these.
    pub(crate) fn note_of_merge(last: EntryId, unread: Vec<EntryId>, read: EntriesRead) -> ByteString {
        let unread: BTreeSet<EntryId> = unread.into_iter().filter(|id| *id <= last).collect();
        note(last, &[Mark { last, seen: None, unread: unread.into_iter().collect() }], read)
    }

    /// Ties the note of a copy to the entries that were just written, so that it covers no concurrent ones.
    pub(crate) fn rebind_copy(copied: &[u8], keys: &Keys<'_, '_>) -> Option<ByteString> {
        let Mark { last, unread, .. } = marks_in(copied).into_iter().max_by_key(|mark| mark.last)?;
        Some(note(last, &[Mark { unread, ..Mark::now(last, keys) }], entries_read_in(copied)))
    }

    /// Visits the unread entries in their order. O(visited) as long as only one node writes, else O(entries) once.
    pub(crate) fn walk_unread(
        &self,
        key: &[u8],
        keys: &Keys<'_, '_>,
        SearchCache(hasher, searches): &SearchCache,
        visit: &mut dyn FnMut(EntryId, &CellState) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let name = hasher.hash_one((keys.partition(), key, &self.dots));
        let lock = || searches.lock();
        let complete = |marks: &[Mark]| marks.iter().filter(|mark| mark.is_complete(keys)).map(|mark| mark.last).max();
        let mut from = complete(&self.marks).unwrap_or(EntryId::MIN);
        if from < self.last {
            from = from.max(complete(lock().get(&name).cloned().as_slice()).unwrap_or(from));
        }
        let mut has_late = false;
        keys.walk(key, CellKind::Entry, Start::After(&from.name().0), &mut |name, cell| {
            let Some(id) = EntryId::from_name(name).filter(|id| self.is_unread(*id, cell)) else {
                return ControlFlow::Continue(());
            };
            has_late |= id <= self.last;
            visit(id, cell)
        })?;
        if from < self.last && !has_late && !keys.may_only_look() {
            let mut searches = lock();
            if searches.len() >= MAX_SEARCHES {
                searches.clear();
            }
            searches.insert(name, Mark::now(self.last, keys));
        }
        Ok(())
    }

    /// The unread entries up to the last id.
    pub(crate) fn late_entries(
        &self,
        key: &[u8],
        keys: &Keys<'_, '_>,
        searches: &SearchCache,
    ) -> Result<Vec<EntryId>, StoreError> {
        let mut late = Vec::new();
        self.walk_unread(key, keys, searches, &mut |id, _| {
            late.extend((id <= self.last).then_some(id));
            if id < self.last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(late)
    }

    /// The note after all unread entries up to an id were delivered, which had these dots.
    pub(crate) fn note_after_delivery(self, to: EntryId, delivered: &Context, keys: &Keys<'_, '_>) -> ByteString {
        let mut mark = Mark::now(to, keys);
        // Pages from a node of an earlier release can bring entries before the clock has them.
        if let Some((_, seen)) = &mut mark.seen {
            seen.union(delivered);
        }
        self.note_with(mark)
    }

    /// The note in which a new mark replaces those that reach no further.
    fn note_with(mut self, new: Mark) -> ByteString {
        let last = self.last.max(new.last);
        self.marks.retain(|mark| mark.last > new.last);
        self.marks.push(new);
        note(last, &self.marks, self.entries_read)
    }
}

#[cfg(test)]
mod laws;

/// The read position of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The last delivered id.
    pub last: EntryId,
}

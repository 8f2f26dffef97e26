//! The storage of consumer groups: note cells beside a stream's entries. They are removed with the stream but are not
//! entries.
//!
//! ```text
//! 'G'                             -> nothing      the stream has had groups
//! 'g' group                       -> Progress     the last delivered id, and the entries read (progress.rs)
//! 'c' length:4 group consumer     -> Activity     length: the group's, big-endian
//! 'p' length:4 group id:16        -> Delivery     a pending entry: delivered, not acknowledged
//! ```
//! Both sides of a netsplit may deliver an entry, so delivery is at least once. Of concurrent notes, the later wins.

use std::ops::ControlFlow;

use crdt::reading;
use replica::{ByteString, CellId, CellKind, CellState, Keys, Read, Start, StoreError, Write};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::config::MAX_NAME_BYTES;
use crate::types::stream::EntryId;
pub(crate) use crate::types::stream::progress::Progress;
use crate::types::stream::progress::{self, Marks};

/// A consumer in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Consumer {
    /// The time of its last delivery, or of its creation, in Unix milliseconds.
    pub seen_ms: u64,
}

/// The times of a consumer, in Unix milliseconds. An earlier release reads and writes only the first, as a [`Consumer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Activity {
    /// Its last attempt to read or claim.
    pub(crate) seen_ms: u64,
    /// Its last delivery.
    pub(crate) active_ms: Option<u64>,
}

impl Activity {
    fn of(cell: &CellState) -> Option<Self> {
        let earlier = latest(cell).map(|Consumer { seen_ms }| Self { seen_ms, active_ms: Some(seen_ms) });
        latest(cell).or(earlier)
    }
}

/// A pending entry: delivered and not yet acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Delivery {
    /// The delivery time, in Unix milliseconds.
    pub at_ms: u64,
    /// The delivery count.
    pub times: u64,
    /// The consumer that received it.
    pub consumer: ByteString,
}

/// A piece of a consumer group's state that Redis has too, decoded from a note of a copied stream.
pub(crate) enum GroupRecord<'n> {
    Progress {
        last: EntryId,
        read: Option<u64>,
        has_late: bool,
    },
    /// A consumer, and when it was last seen.
    Consumer(&'n [u8], u64),
    Pending(EntryId, Delivery),
}

impl<'n> GroupRecord<'n> {
    /// Decodes a note, and returns its group too.
    pub(crate) fn decode(name: &'n [u8], value: &[u8]) -> Option<(&'n [u8], Self)> {
        if let Some(group) = name.strip_prefix(b"g") {
            return progress::of_copy(value)
                .map(|(last, read, has_late)| (group, Self::Progress { last, read, has_late }));
        }
        let (&[table, length @ ..], rest) = name.split_first_chunk::<5>()?;
        let (group, rest) = rest.split_at_checked(u32::from_be_bytes(length) as usize)?;
        Some(match table {
            b'c' => (group, Self::Consumer(rest, postcard::from_bytes::<Consumer>(value).ok()?.seen_ms)),
            _ => (group, Self::Pending(EntryId::from_name(rest)?, postcard::from_bytes(value).ok()?)),
        })
    }
}

/// Returns the one of a note's siblings that counts: that with the latest time, which comes first in it.
pub(crate) fn latest_note(siblings: Vec<Vec<u8>>) -> Option<Vec<u8>> {
    siblings.into_iter().max_by_key(|value| postcard::from_bytes::<u64>(value).ok())
}

/// Returns a note's name in a dump, which lists notes among the entries. No entry has the id 0-0 or so long a name.
#[must_use]
pub(crate) fn beside_entries(name: &[u8]) -> ByteString {
    ByteString([&EntryId::MIN.name().0, name].concat())
}

/// Returns the note's own name, if this name in a dump is that of a note.
#[must_use]
pub(crate) fn note_beside_entries(name: &[u8]) -> Option<&[u8]> {
    let name = name.strip_prefix(&EntryId::MIN.name().0[..])?;
    is_note(name).then_some(name)
}

/// Returns whether this is a valid note name.
pub(crate) fn is_note(name: &[u8]) -> bool {
    matches!(name.first(), Some(b'G' | b'g' | b'c' | b'p')) && name.len() <= MAX_NOTE_NAME_BYTES
}

/// The maximum length of a note name: a group name, a consumer name and their prefix.
const MAX_NOTE_NAME_BYTES: usize = 2 * MAX_NAME_BYTES as usize + 32;

const HAS_GROUPS: &[u8] = b"G";

fn note_name(table: u8, group: &[u8], rest: &[u8]) -> Vec<u8> {
    [&[table][..], &(group.len() as u32).to_be_bytes(), group, rest].concat()
}

pub(crate) fn progress_name(group: &[u8]) -> Vec<u8> {
    [b"g", group].concat()
}

/// The marks in a note, if it is that of a group's progress.
pub(crate) fn marks_in(name: &[u8], cell: &CellState) -> Option<Marks> {
    name.starts_with(b"g").then(|| Marks::of(cell))?
}

/// Returns the value of a note for a copied stream, after its entries are written.
pub(crate) fn copied_note(name: &[u8], value: &ByteString, keys: &Keys<'_, '_>) -> ByteString {
    name.starts_with(b"g").then(|| Marks::rebind_copy(&value.0, keys)).flatten().unwrap_or_else(|| value.clone())
}

/// Reads one note of a stream, and decodes it if it exists.
fn read_note<T>(
    key: &[u8],
    name: Vec<u8>,
    keys: &Keys<'_, '_>,
    decode: impl FnOnce(&CellState) -> Option<T>,
) -> Result<Option<T>, StoreError> {
    let id = CellId { kind: CellKind::Note, name };
    Ok(keys.read(key, &Read::Cells(vec![id.clone()]))?.cell(&id).and_then(decode))
}

/// Returns the greatest sibling, which is the latest.
fn latest<T: DeserializeOwned + Ord>(cell: &CellState) -> Option<T> {
    reading::siblings(&cell.live).iter().filter_map(|sibling| postcard::from_bytes(&sibling.value).ok()).max()
}

fn note<T: Serialize>(name: Vec<u8>, value: &T) -> (ByteString, ByteString) {
    // Writing into memory does not fail for such types.
    (ByteString(name), ByteString(postcard::to_vec(value).unwrap_or_default()))
}

/// Pending changes to a group's notes: one write for the updates and one for the removals.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    puts: Vec<(ByteString, ByteString)>,
    removed: Vec<ByteString>,
}

impl Notes {
    /// Notes which entries a group has read, as [`Marks`] encodes it.
    pub(crate) fn marks(&mut self, group: &[u8], note: ByteString) {
        self.puts.push((ByteString(progress_name(group)), note));
    }

    pub(crate) fn activity(&mut self, group: &[u8], name: &[u8], activity: Activity) {
        self.puts.push(note(note_name(b'c', group, name), &activity));
    }

    /// Records that the stream has groups, so that one lookup can check for them.
    pub(crate) fn has_groups(&mut self) {
        self.puts.push((ByteString::from(HAS_GROUPS), ByteString::default()));
    }

    /// Records a pending entry.
    pub(crate) fn delivery(&mut self, group: &[u8], id: EntryId, delivery: &Delivery) {
        self.puts.push(note(note_name(b'p', group, &id.name().0), delivery));
    }

    /// Removes a pending entry.
    pub(crate) fn settled(&mut self, group: &[u8], id: EntryId) {
        self.removed.push(ByteString(note_name(b'p', group, &id.name().0)));
    }

    /// Removes a consumer.
    pub(crate) fn no_consumer(&mut self, group: &[u8], name: &[u8]) {
        self.removed.push(ByteString(note_name(b'c', group, name)));
    }

    /// The names and values of the notes to be written.
    pub(crate) fn into_cells(self) -> Vec<(ByteString, ByteString)> {
        self.puts
    }

    /// Writes the changes and returns the number of existing notes that were removed.
    ///
    /// # Errors
    /// The failure of a write.
    pub(crate) fn write(self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<u64, replica::Failure> {
        for (name, _) in self.puts.iter().filter(|(name, _)| name.0.starts_with(b"g")) {
            keys.refer_to_entries(key, &name.0)?;
        }
        if !self.puts.is_empty() {
            keys.apply(key, &Write::Put(CellKind::Note, self.puts))?;
        }
        match self.removed.is_empty() {
            true => Ok(0),
            false => Ok(keys.apply(key, &Write::Remove(CellKind::Note, self.removed))?.changed),
        }
    }
}

/// A consumer group of a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group<'k> {
    /// The stream's key.
    pub key: &'k [u8],
    /// The group's name.
    pub name: &'k [u8],
}

impl Group<'_> {
    /// Returns the group's progress, or `None` if the group does not exist.
    ///
    /// # Errors
    /// [`StoreError`] if a record cannot be read.
    pub(crate) fn progress(&self, keys: &Keys<'_, '_>) -> Result<Option<Progress>, StoreError> {
        read_note(self.key, progress_name(self.name), keys, latest)
    }

    /// Returns which entries it has read, if the group exists.
    pub(crate) fn marks(&self, keys: &Keys<'_, '_>) -> Result<Option<Marks>, StoreError> {
        read_note(self.key, progress_name(self.name), keys, Marks::of)
    }

    /// Returns one of the group's consumers.
    ///
    /// # Errors
    /// As [`Group::progress`].
    pub(crate) fn consumer(&self, name: &[u8], keys: &Keys<'_, '_>) -> Result<Option<Consumer>, StoreError> {
        read_note(self.key, note_name(b'c', self.name, name), keys, latest)
    }

    /// Returns the times of one of the group's consumers.
    pub(crate) fn activity(&self, name: &[u8], keys: &Keys<'_, '_>) -> Result<Option<Activity>, StoreError> {
        read_note(self.key, note_name(b'c', self.name, name), keys, Activity::of)
    }

    /// Returns the delivery of a pending entry.
    ///
    /// # Errors
    /// As [`Group::progress`].
    pub(crate) fn delivery(&self, id: EntryId, keys: &Keys<'_, '_>) -> Result<Option<Delivery>, StoreError> {
        read_note(self.key, note_name(b'p', self.name, &id.name().0), keys, latest)
    }

    /// Adds the removal of the group and all its notes to `notes`.
    ///
    /// # Errors
    /// As [`Group::progress`].
    pub(crate) fn forget(&self, keys: &Keys<'_, '_>, notes: &mut Notes) -> Result<(), StoreError> {
        notes.removed.push(ByteString(progress_name(self.name)));
        self.consumers(keys)?.iter().for_each(|(name, _)| notes.no_consumer(self.name, name));
        self.deliveries(EntryId::MIN, keys, &mut |id, _| {
            notes.settled(self.name, id);
            ControlFlow::Continue(())
        })
    }

    /// Returns the group's consumers, sorted by name.
    ///
    /// # Errors
    /// As [`Group::progress`].
    pub(crate) fn consumers(&self, keys: &Keys<'_, '_>) -> Result<Vec<(Vec<u8>, Consumer)>, StoreError> {
        Ok(self.activities(keys)?.into_iter().map(|(name, it)| (name, Consumer { seen_ms: it.seen_ms })).collect())
    }

    pub(crate) fn activities(&self, keys: &Keys<'_, '_>) -> Result<Vec<(Vec<u8>, Activity)>, StoreError> {
        let mut consumers = Vec::new();
        let prefix = note_name(b'c', self.name, b"");
        walk(self.key, &prefix, &prefix, keys, &mut |name, cell| {
            consumers.extend(Activity::of(cell).map(|consumer| (name.to_vec(), consumer)));
            ControlFlow::Continue(())
        })?;
        Ok(consumers)
    }

    /// Visits the pending entries in id order, starting at `from`.
    ///
    /// # Errors
    /// As [`Group::progress`].
    pub(crate) fn deliveries(
        &self,
        from: EntryId,
        keys: &Keys<'_, '_>,
        visit: &mut dyn FnMut(EntryId, Delivery) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let prefix = note_name(b'p', self.name, b"");
        let from = note_name(b'p', self.name, &from.name().0);
        walk(self.key, &prefix, &from, keys, &mut |name, cell| match (EntryId::from_name(name), latest(cell)) {
            (Some(id), Some(delivery)) => visit(id, delivery),
            _ => ControlFlow::Continue(()),
        })
    }
}

/// Returns the groups of a stream, sorted by name.
///
/// # Errors
/// As [`Group::progress`].
pub(crate) fn groups(key: &[u8], keys: &Keys<'_, '_>) -> Result<Vec<(Vec<u8>, Progress)>, StoreError> {
    let mut groups = Vec::new();
    walk(key, b"g", b"g", keys, &mut |name, cell| {
        groups.extend(latest(cell).map(|progress| (name.to_vec(), progress)));
        ControlFlow::Continue(())
    })?;
    Ok(groups)
}

/// Visits the notes of a prefix, without it, from a name on.
fn walk(
    key: &[u8],
    prefix: &[u8],
    from: &[u8],
    keys: &Keys<'_, '_>,
    visit: &mut dyn FnMut(&[u8], &CellState) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    keys.walk(key, CellKind::Note, Start::From(from), &mut |name, cell| match name.strip_prefix(prefix) {
        Some(name) => visit(name, cell),
        None => ControlFlow::Break(()),
    })
}

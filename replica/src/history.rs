//! History: the values that writes have displaced, in a hidden key of each partition.
//!
//! An *entry* is a [note](crate::CellKind::Note) of that key, and is made in the same batch as the write that it describes. So it is replicated
//! like any cell, and no plain read sees it. A large entry has several parts.
//!
//! ```text
//! name  = section:1 length:4 key !time:8 !dot:28 !part:4      big-endian; `!` inverts the bits, so that the latest comes first
//! value = version:1 postcard of HistoryEntry
//! ```
//! A hidden sibling's entry has the time and dot of that sibling, so two nodes that displace it write one entry.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{PoisonError, RwLock};

use crdt::{Hlc, reading};
use serde::{Deserialize, Serialize};

use crate::digest::{hash_of, mix};
use crate::error::StoreError;
use crate::id::{Author, Cell, Dot, NodeId};
use crate::model::feed;
use crate::model::namespace::Namespace;
use crate::model::place::CellId;
use crate::operation::{ByteString, Found};
use crate::record::{self, CellState, DOT_BYTES, value_bytes};

/// An entry gets another part once its last has this size.
const PART_BYTES: usize = 256 * 1024;
/// The approximate size of an encoded cell, without its name and values.
const CELL_BYTES: usize = 48;
const STAMP_BYTES: usize = 8 + DOT_BYTES;
const NUMBER_BYTES: usize = 4;

/// The rules by which the partitions of a node keep history. They share them, so a change applies from the next write on.
#[derive(Debug, Default)]
pub struct HistoryRules {
    is_on: AtomicBool,
    has_prefixes: AtomicBool,
    prefixes: RwLock<Vec<Vec<u8>>>,
}

impl HistoryRules {
    /// Returns whether writes add to the history at all.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Sets that. Every node must know of history first.
    pub fn switch(&self, is_on: bool) {
        self.is_on.store(is_on, Relaxed);
    }

    /// Sets the prefixes of the keys of which every write is kept.
    pub fn set_prefixes(&self, prefixes: Vec<Vec<u8>>) {
        let mut current = self.prefixes.write().unwrap_or_else(PoisonError::into_inner);
        self.has_prefixes.store(!prefixes.is_empty(), Relaxed);
        *current = prefixes;
    }

    /// Returns whether every write of any key is kept.
    #[inline]
    pub fn keeps_writes(&self) -> bool {
        self.has_prefixes.load(Relaxed) && self.is_on()
    }

    /// Returns whether every write of the key with this stored name is kept.
    #[inline]
    pub fn keeps_writes_of(&self, stored_name: &[u8]) -> bool {
        self.keeps_writes() && self.has_prefix_of(stored_name)
    }

    fn has_prefix_of(&self, stored_name: &[u8]) -> bool {
        let key = Namespace::split(stored_name).1;
        let prefixes = self.prefixes.read().unwrap_or_else(PoisonError::into_inner);
        prefixes.iter().any(|prefix| key.starts_with(prefix)) && !feed::is_hidden(stored_name)
    }
}

/// The functions with which the shell tells the values that reads hide.
#[derive(Clone, Copy, Debug)]
pub struct HiddenValues {
    /// Tells the strings of which a read uses all siblings, so that none is hidden.
    pub is_merged: fn(&[u8]) -> bool,
    /// Returns those of the document in a read of a whole key, as the names and values of notes.
    pub in_document: fn(&Found) -> Vec<(ByteString, ByteString)>,
}

impl Default for HiddenValues {
    fn default() -> Self {
        Self { is_merged: |_| false, in_document: |_| Vec::new() }
    }
}

/// The purpose of a write, which decides what its key's history keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Intent {
    /// It only stores again what a key has, or drops a duplicate. Nothing is kept.
    #[default]
    Upkeep,
    /// A client's write. Of a hidden sibling that it deletes, only the fact is kept.
    Write,
    /// Its removals make room for another value, or leave siblings behind in a rename. So their values are kept too.
    Replace,
    /// Its author has seen the hidden siblings.
    Resolve,
    /// It removes what has expired.
    Expire,
    /// It takes writes back.
    Undo,
    /// It takes an undo back.
    Redo,
}

/// The two parts of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Section {
    /// Values that were displaced although nobody may have read them. Every key has this part.
    Unread,
    /// Every write of a key with one of the [prefixes](HistoryRules::set_prefixes).
    Writes,
}

/// The reason for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A hidden sibling or type was replaced, or left behind.
    Replaced,
    /// One was deleted, or has expired. The entry has its dot and time, and no value.
    Deleted,
    /// A document was deleted by someone who had not seen all its edits.
    UnseenEdit,
    /// The value showed until an earlier one was restored.
    Restore,
    /// A client has written the key. This and the following are of [`Section::Writes`].
    Write,
    /// Its TTL has passed.
    Expiry,
    /// See [`Intent::Undo`].
    Undo,
    /// See [`Intent::Redo`].
    Redo,
}

impl Cause {
    /// Returns that of the entry of a write, in [`Section::Writes`].
    pub(crate) fn of_write(intent: Intent) -> Self {
        match intent {
            Intent::Expire => Self::Expiry,
            Intent::Undo => Self::Undo,
            Intent::Redo => Self::Redo,
            _ => Self::Write,
        }
    }

    /// Returns the section of its entries.
    #[must_use]
    pub fn section(self) -> Section {
        match self {
            Self::Replaced | Self::Deleted | Self::UnseenEdit | Self::Restore => Section::Unread,
            Self::Write | Self::Expiry | Self::Undo | Self::Redo => Section::Writes,
        }
    }
}

/// A cell as it was before a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldCell {
    /// The cell.
    pub id: CellId,
    /// Its entries. There are none if the write has created it.
    pub live: Cell,
    /// The number that the write has added, if it is an increment.
    pub added: Option<ByteString>,
    /// The part of it that the write has left as it was.
    pub untouched: Untouched,
}

/// The part of a field that a write leaves as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Untouched {
    /// It replaces the value and its TTL.
    Nothing,
    /// It changes only the TTL.
    Value,
    /// It changes only the value.
    Ttl,
}

impl OldCell {
    /// Creates one that a write has overwritten or removed.
    #[must_use]
    pub fn new(id: CellId, live: Cell) -> Self {
        Self { id, live, added: None, untouched: Untouched::Nothing }
    }

    /// Returns the read of a key that has only these cells.
    pub fn to_found<'c>(cells: impl IntoIterator<Item = (&'c CellId, &'c Cell)>) -> Found {
        let present = cells.into_iter().filter(|(_, live)| reading::is_present(live));
        let state = |live: &Cell| CellState { live: live.clone(), ..CellState::default() };
        let cells: Vec<_> = present.map(|(id, live)| (id.clone(), state(live))).collect();
        let kind = cells.iter().map(|(id, _)| id.kind).filter(|kind| kind.makes_key()).min();
        Found { kind, cells, ..Found::default() }
    }

    fn size_bytes(&self) -> usize {
        self.id.name.len() + self.live.iter().map(|(_, entry)| CELL_BYTES + value_bytes(entry)).sum::<usize>()
    }
}

/// The cells that one write has displaced in one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The reason for it.
    pub cause: Cause,
    /// The time of that write.
    pub at: Hlc,
    /// The node that has executed it.
    pub node: NodeId,
    /// Its user.
    pub author: Author,
    /// Whether it has displaced a whole key or type. Otherwise it has left the other cells alone.
    pub is_whole: bool,
    /// Whether it has set or removed the key's TTL, or the key's last element.
    pub sets_ttl: bool,
    /// The expiry time that the key had before.
    pub expiry_ms: Option<u64>,
    /// The [ids](HistoryName::id) of the entries that it takes back.
    pub taken_back: Vec<u64>,
    /// The cells before the write, without that of the key's TTLs.
    pub cells: Vec<OldCell>,
}

impl HistoryEntry {
    /// Returns the read of a key that has only its cells.
    #[must_use]
    pub fn to_found(&self) -> Found {
        OldCell::to_found(self.cells.iter().map(|cell| (&cell.id, &cell.live)))
    }

    /// Decodes one part.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn decode(value: &[u8]) -> Result<Self, StoreError> {
        record::decode(value)
    }

    /// Returns the time and dot of the latest value in it.
    #[must_use]
    pub fn latest(&self) -> Option<(Hlc, Dot)> {
        self.cells.iter().flat_map(|cell| cell.live.iter()).map(|(dot, entry)| (entry.at, *dot)).max()
    }

    /// Returns the names and values of its notes. A hidden value's entry is named after that value, and any other after `next_dot`.
    pub(crate) fn into_notes(mut self, key: &[u8], next_dot: Dot) -> Vec<(ByteString, ByteString)> {
        let latest = if self.cause.section() == Section::Unread { self.latest() } else { None };
        let (at, dot) = latest.unwrap_or((self.at, next_dot));
        let mut name = HistoryName::prefix(self.cause.section(), key);
        name.extend(at.0.to_be_bytes().iter().chain(&record::dot_bytes(&dot)).map(|byte| !byte));

        // Nearly every entry has one part.
        let bytes: usize = self.cells.iter().map(|cell| CELL_BYTES + cell.size_bytes()).sum();
        if bytes < PART_BYTES {
            name.extend(u32::MAX.to_be_bytes());
            return vec![(name.into(), record::encode_sized(&self, CELL_BYTES + bytes).into())];
        }

        let mut cells = std::mem::take(&mut self.cells).into_iter();
        let mut notes = Vec::new();
        while cells.len() > 0 {
            let mut bytes = 0;
            while bytes < PART_BYTES
                && let Some(cell) = cells.next()
            {
                bytes += CELL_BYTES + cell.size_bytes();
                self.cells.push(cell);
            }
            let part = !(notes.len() as u32);
            notes.push(([&name[..], &part.to_be_bytes()].concat().into(), record::encode(&self).into()));
            self.cells.clear();
        }
        notes
    }
}

/// The name of one part of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryName<'n> {
    /// Its section.
    pub section: Section,
    /// The stored name of its key.
    pub key: &'n [u8],
    /// The time of the write, or of the hidden value.
    pub at: Hlc,
    /// Whether it is the last part of its entry, in the order of names.
    pub ends_entry: bool,
    /// The name after its key.
    stamp: &'n [u8],
    part: &'n [u8; NUMBER_BYTES],
}

impl<'n> HistoryName<'n> {
    /// Returns the start of the names of a key's entries.
    #[must_use]
    pub fn prefix(section: Section, key: &[u8]) -> Vec<u8> {
        let mut prefix = Vec::with_capacity(1 + 2 * NUMBER_BYTES + key.len() + STAMP_BYTES);
        prefix.push(section as u8);
        prefix.extend((key.len() as u32).to_be_bytes());
        prefix.extend(key);
        prefix
    }

    /// Returns `None` for a note that is no entry.
    #[must_use]
    pub fn parse(name: &'n [u8]) -> Option<Self> {
        let (without_part, part) = name.split_last_chunk::<NUMBER_BYTES>()?;
        let (section, rest) = without_part.split_first()?;
        let section = *[Section::Unread, Section::Writes].get(usize::from(*section))?;
        let (length, rest) = rest.split_first_chunk::<NUMBER_BYTES>()?;
        let (key, stamp) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        let at = Hlc(!u64::from_be_bytes(*stamp.first_chunk()?));
        let ends_entry = !u32::from_be_bytes(*part) == 0;
        (stamp.len() == STAMP_BYTES).then_some(Self { section, key, at, ends_entry, stamp, part })
    }

    /// Returns a number that is the same for all parts of its entry, on every node and in every namespace.
    #[must_use]
    pub fn id(&self) -> u64 {
        mix(hash_of(self.stamp))
    }

    /// Returns the same name for another key.
    #[must_use]
    pub fn with_key(&self, key: &[u8]) -> Vec<u8> {
        [&Self::prefix(self.section, key)[..], self.stamp, self.part].concat()
    }

    /// Returns bytes that sort after all names of its key in its section, and before those of the next key.
    #[must_use]
    pub fn end_of_key(&self) -> Vec<u8> {
        [&Self::prefix(self.section, self.key)[..], &[u8::MAX; STAMP_BYTES + NUMBER_BYTES + 1]].concat()
    }

    /// Returns whether its entry stands for a flush, and belongs to no key.
    #[must_use]
    pub fn is_of_flush(&self) -> bool {
        feed::is_hidden(self.key)
    }

    /// Returns the name that takes the place of a key in the entries of a namespace's flushes.
    #[must_use]
    pub fn key_of_flushes(namespace: Namespace) -> Vec<u8> {
        feed::key_of(&[namespace.into()])
    }
}

/// An entry with all its parts.
#[derive(Clone, Debug)]
pub struct KeptEntry {
    /// See [`HistoryName::id`].
    pub id: u64,
    /// See [`HistoryName::at`].
    pub at: Hlc,
    /// The sum of its parts.
    pub entry: HistoryEntry,
}

#[cfg(test)]
mod tests {
    use crdt::Content;
    use uuid::Uuid;

    use super::*;
    use crate::id::{Actor, Entry, Incarnation};

    #[test]
    fn large_entry_has_parts_with_one_id_and_later_entries_come_first() {
        let dot = Dot::new(Actor { node: NodeId(Uuid::from_u128(1)), incarnation: Incarnation(1) }, 7);
        let mut live = Cell::new();
        live.insert(
            dot,
            Entry { at: Hlc(5), content: Content::Value { bytes: vec![0; PART_BYTES], seen: Vec::new() } },
        );
        let entry = |at| HistoryEntry {
            cause: Cause::Write,
            at: Hlc(at),
            node: dot.actor.node,
            author: None,
            is_whole: true,
            sets_ttl: true,
            expiry_ms: None,
            taken_back: Vec::new(),
            cells: ["f", "g"].map(|name| OldCell::new(CellId::field(name), live.clone())).into(),
        };
        let mut notes = [entry(8).into_notes(b"k", dot), entry(9).into_notes(b"k", dot)].concat();
        notes.sort();
        let names: Vec<_> = notes.iter().map(|(name, _)| HistoryName::parse(&name.0).unwrap()).collect();
        let order: Vec<_> = names.iter().map(|name| (name.key, name.at.0, name.ends_entry)).collect();
        assert_eq!(order, [(&b"k"[..], 9, false), (b"k", 9, true), (b"k", 8, false), (b"k", 8, true)]);
        assert!(names[0].id() == names[1].id() && names[1].id() != names[2].id());
        assert!(notes.iter().all(|(_, value)| HistoryEntry::decode(&value.0).unwrap().cells.len() == 1));
        assert!((0..notes[0].0.0.len()).all(|end| HistoryName::parse(&notes[0].0.0[..end]).is_none()));
    }
}

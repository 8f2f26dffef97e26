//! The open key of a call, if it is [plain](crate::pack::plain). It is looked up and decoded once, for all of a command's
//! reads and writes.
//!
//! Plain keys need no merge rule: a write replaces the one dot of a cell, and nothing has expired. So their records are
//! read and changed without building cells or contexts. Each function here returns `None` for any other key, which takes
//! the general code. A property test holds both to the same records, events and results.

#[cfg(test)]
mod tests;
mod write;

use crdt::rules::Label;
use crdt::{Tally, reading};

use crate::digest::hash_of;
use crate::error::StoreError;
use crate::id::{Actor, Dot, PartitionId};
use crate::model::place::{CellId, CellKind};
use crate::operation::Found;
use crate::pack::key;
use crate::pack::plain::{self, Head, Payload, Single};
use crate::partition::Partition;
use crate::partition::expiry::hide::Ttls;
use crate::partition::records::open::size_of;
use crate::partition::slot_moves::removed_entries::fingerprint;
use crate::record;
use crate::store::{Hint, Txn};

pub use write::Applied;
pub(super) use write::PlainWrite;

/// The capacity of a key's buffer beyond its path: enough for most names and records.
const SPARE_BYTES: usize = 200;

/// See the [module](self).
#[derive(Default)]
pub(super) struct PlainKey {
    /// The path of its record. The paths and records of its cells are built after it.
    buffer: Vec<u8>,
    /// The length of that path; 0 while no key is open.
    path_len: usize,
    hash: u64,
    record: Stored,
    head: Head,
    /// The dot of its string, and its tally if it is a counter.
    value: Option<(Dot, Option<Tally>)>,
    /// The [fingerprint](Partition::fingerprint_of) of its string.
    fingerprint: u64,
    /// `None` also if its TTL cell has several entries, of which none has passed. Only reads and the events of other nodes are plain then.
    ttl: Option<Ttl>,
}

/// The place and size of a record; 0 bytes if there is none.
#[derive(Clone, Copy, Default)]
struct Stored {
    hint: Hint,
    bytes: i64,
}

/// The one TTL of a plain key, which applies to all of it and has not passed.
#[derive(Clone, Copy)]
struct Ttl {
    dot: Dot,
    ms: u64,
    fingerprint: u64,
    record: Stored,
}

/// The type of a key, and the value of one of its cells.
pub(crate) type Value = (Option<CellKind>, Option<Vec<u8>>);

impl PlainKey {
    #[inline]
    fn is_of(&self, key: &[u8]) -> bool {
        self.path_len > 0 && self.buffer[record::KEY_AT..self.path_len] == *key
    }

    #[inline]
    pub(super) fn is_in(&self, partition: PartitionId, key: &[u8]) -> bool {
        self.is_of(key) && self.buffer[1..3] == partition.number().to_be_bytes()
    }

    /// Forgets the key, before other code changes any.
    #[inline]
    pub(super) fn close(&mut self) {
        self.path_len = 0;
    }

    #[inline]
    fn kind(&self) -> Option<CellKind> {
        if self.value.is_some() { Some(CellKind::Value) } else { self.head.present.map(|(kind, _)| kind) }
    }

    /// Returns the label of its TTL, if it exists.
    #[inline]
    fn ttl_label(&self) -> Option<Label<Actor>> {
        match self.value {
            Some((value, None)) => Some(Label::ValueTtl(value)),
            _ => self.kind().map(|_| Label::KeyTtl),
        }
    }

    /// Returns its expiry time, unless only the merge rules can tell.
    #[inline]
    pub(super) fn expiry_ms(&self) -> Option<Option<u64>> {
        (self.ttl.is_some() == self.head.has_ttl).then(|| self.ttl.map(|ttl| ttl.ms))
    }

    /// Makes the buffer the path of one of its cells.
    #[inline]
    pub(super) fn cell_path(&mut self, kind: CellKind, name: &[u8]) -> &[u8] {
        self.buffer.truncate(self.path_len);
        self.buffer[0] = b'C';
        self.buffer.push(kind.code());
        if !name.is_empty() {
            self.buffer.extend_from_slice(name);
        }
        &self.buffer
    }

    /// Returns the answer to a [`Read::Summary`](crate::Read::Summary), unless the key has a TTL cell, which that includes.
    #[inline]
    pub(super) fn summary(&self) -> Option<Found> {
        let mut found = Found { kind: self.kind(), kinds_present: self.kind().is_some().into(), ..Found::default() };
        if let Some((kind, count)) = self.head.present {
            found.counts.of_mut(kind).into_iter().for_each(|it| *it = count);
        }
        (!self.head.has_ttl).then_some(found)
    }

    /// Returns the type of the key, and the number of its members, fields or elements.
    #[inline]
    pub(super) fn size(&self) -> (Option<CellKind>, u64) {
        (self.kind(), self.head.present.map_or(0, |(_, count)| count))
    }

    /// Returns whether the key has cells with records of their own.
    #[inline]
    pub(super) fn has_cells(&self) -> bool {
        self.head.cell_count > 0
    }
}

/// Returns the value that a client sees, unless a label may change it.
#[inline]
fn value_of(single: &Single<'_>) -> Option<Vec<u8>> {
    match single.payload {
        Payload::Value(bytes) => Some(bytes.to_vec()),
        Payload::Member => Some(Vec::new()),
        Payload::Tally(tally) => count_of(&single.dot, tally).map(|count| count.to_string().into_bytes()),
        Payload::Labelled(..) => None,
    }
}

/// Returns the value of a counter that has one tally.
#[inline]
fn count_of(dot: &Dot, tally: &Tally) -> Option<i64> {
    (tally.reset.upto < dot.counter).then(|| tally.total.whole().checked_sub(tally.reset.total.whole()))?
}

impl Partition {
    /// Returns what is [recorded](super::removed) when an entry is removed.
    #[inline]
    pub(super) fn fingerprint_of(&self, single: &Single<'_>) -> u64 {
        match single.payload {
            _ if !self.removed.is_recording => 0,
            Payload::Value(bytes) | Payload::Labelled(bytes, _) => fingerprint(single.at, bytes),
            Payload::Member | Payload::Tally(_) => fingerprint(single.at, b""),
        }
    }

    /// As [`Partition::fingerprint_of`], for a cell that may be a note.
    #[inline]
    pub(super) fn fingerprint_in(&self, kind: CellKind, single: &Single<'_>) -> u64 {
        if kind == CellKind::Note { fingerprint(single.at, b"") } else { self.fingerprint_of(single) }
    }

    /// Opens a key unless it is open. Returns whether it is plain, with nothing expired.
    #[inline]
    pub(super) fn open_plain(
        &self,
        txn: &Txn<'_>,
        open: &mut PlainKey,
        key: &[u8],
        now_ms: u64,
    ) -> Result<bool, StoreError> {
        Ok(open.is_of(key) || self.load_plain(txn, open, key, now_ms, None)?)
    }

    /// As [`Partition::open_plain`], and copies the value of a string if there is a place for it.
    fn load_plain(
        &self,
        txn: &Txn<'_>,
        open: &mut PlainKey,
        key: &[u8],
        now_ms: u64,
        value: Option<&mut Option<Vec<u8>>>,
    ) -> Result<bool, StoreError> {
        open.close();
        (open.hash, open.head, open.value, open.ttl) = (hash_of(key), Head::default(), None, None);
        if open.buffer.capacity() == 0 {
            open.buffer = Vec::with_capacity(record::KEY_AT + key.len() + SPARE_BYTES);
        }
        open.buffer.clear();
        record::write_key_path(&mut open.buffer, b'K', self.id, (key, open.hash));
        let mut is_plain = true;
        let (bytes, hint) = txn.find(&open.buffer, |record| {
            let Some(record) = record else { return 0 };
            let parsed = plain::read_key(record, &self.actors, &mut open.head, |single| {
                let tally = if let Payload::Tally(tally) = single.payload { Some(*tally) } else { None };
                open.value = Some((single.dot, tally));
                open.fingerprint = self.fingerprint_of(single);
                is_plain = matches!(single.payload, Payload::Value(_))
                    || tally.is_some_and(|it| count_of(&single.dot, &it).is_some());
                value.into_iter().for_each(|value| *value = value_of(single));
            });
            is_plain &= parsed.is_some();
            size_of(&open.buffer, record)
        })?;
        open.record = Stored { hint, bytes };
        if !is_plain || (open.head.cell_count > 0 && self.key_has_due_fields(txn, key, now_ms)?) {
            return Ok(false);
        }
        open.path_len = open.buffer.len();
        // At time 0 nothing has expired.
        if open.head.has_ttl && now_ms > 0 && !self.load_ttl(txn, open, now_ms).inspect_err(|_| open.close())? {
            open.close();
        }
        Ok(open.path_len > 0)
    }

    /// Reads the TTL cell. Returns whether nothing has expired.
    fn load_ttl(&self, txn: &Txn<'_>, open: &mut PlainKey, now_ms: u64) -> Result<bool, StoreError> {
        let Some(label) = open.ttl_label() else { return Ok(false) };
        let path = open.cell_path(CellKind::Deadline, b"");
        let mut ttl = None;
        let (is_unexpired, hint) = txn.find(path, |record| {
            let Some(record) = record else { return false };
            let read = |single: &Single<'_>| match single.payload {
                Payload::Labelled(text, mark) if *mark == label.to_mark(&single.dot) => Some(Ttl {
                    dot: single.dot,
                    ms: u64::try_from(reading::parse_integer(text)?).ok()?,
                    fingerprint: self.fingerprint_of(single),
                    record: Stored { bytes: size_of(path, record), ..Stored::default() },
                }),
                _ => None,
            };
            ttl = plain::read_cell(record, &self.actors, read).flatten();
            match ttl {
                Some(ttl) => ttl.ms > now_ms,
                None => {
                    key::unpack_cell(record, &self.actors).is_ok_and(|cell| Ttls::of(&cell.live).passed(now_ms) == 0)
                }
            }
        })?;
        open.ttl = ttl.map(|ttl| Ttl { record: Stored { hint, ..ttl.record }, ..ttl });
        Ok(is_unexpired)
    }

    /// As [`Partition::plain_value`], for a key that is not open.
    #[inline]
    pub(crate) fn read_plain_value(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        now_ms: u64,
        cell: &CellId,
    ) -> Result<Option<Value>, StoreError> {
        self.plain_value(txn, &mut PlainKey::default(), key, now_ms, cell.kind, &cell.name)
    }

    /// Returns the size of the records that hold these cells, without decoding them.
    pub(crate) fn stored_bytes(&self, txn: &Txn<'_>, key: &[u8], cells: &[CellId]) -> usize {
        let buffer = record::key_record(self.id, key);
        let size_at = |path: &[u8]| txn.read(path, |record| record.map_or(0, <[u8]>::len)).unwrap_or(0);
        // A string is in the record of its key.
        let mut bytes = if cells.iter().any(|cell| cell.kind == CellKind::Value) { size_at(&buffer) } else { 0 };
        let mut open = PlainKey { path_len: buffer.len(), buffer, ..PlainKey::default() };
        for cell in cells.iter().filter(|cell| cell.kind != CellKind::Value) {
            bytes += size_at(open.cell_path(cell.kind, &cell.name));
        }
        bytes
    }

    /// Reads the value of a cell. A key of another type has none.
    #[inline]
    pub(super) fn plain_value(
        &self,
        txn: &Txn<'_>,
        open: &mut PlainKey,
        key: &[u8],
        now_ms: u64,
        kind: CellKind,
        name: &[u8],
    ) -> Result<Option<Value>, StoreError> {
        if kind == CellKind::Value {
            let mut value = None;
            return Ok(self.load_plain(txn, open, key, now_ms, Some(&mut value))?.then(|| (open.kind(), value)));
        }
        if !self.open_plain(txn, open, key, now_ms)? {
            return Ok(None);
        }
        if open.kind() != Some(kind) {
            return Ok(Some((open.kind(), None)));
        }
        let count = open.size().1;
        let read = |record: Option<&[u8]>| match record {
            Some(record) => {
                // A cell may have several entries, as a score with increments does. Nothing in a plain key has expired.
                let of_any_cell =
                    || Some(reading::winner(&key::unpack_cell(record, &self.actors).ok()?.live)?.into_owned());
                let value = plain::read_cell(record, &self.actors, value_of).flatten().or_else(of_any_cell)?;
                Some((Some(kind), Some(value)))
            }
            None => Some((Some(kind), None)),
        };
        Ok(txn.find_among(open.cell_path(kind, name), count, read)?.0)
    }
}

//! A key's contents as one value: the payload of `DUMP` and `RESTORE`, also used by `COPY`, `RENAME` and the commands
//! that store a result. It has no causal history, and of siblings only the one that a plain read returns.
//!
//! ```text
//! dump = "DOT1", checksum:4 (CRC32 of the rest, little-endian), postcard of Dump
//! ```

use crdt::reading;
use replica::{ByteString, CellId, CellKind, CellState, Failure, Found, Intent, Keys, Observed, Position, Read, Write};

use crate::base::resp::{DoubleText, Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::group::call::Conditions;
use crate::pipeline::group::dump::{Contents, Dump};
use crate::pipeline::limits::{check_cells_of, check_value};
use crate::types::collection;
use crate::types::document;
use crate::types::document::limits::{check_document, parse_json};
use crate::types::sketch::additions::merged_for_copy;
use crate::types::stream::progress::Marks;
use crate::types::stream::state::{self, State};
use crate::types::stream::{self, EntryId, group};

const MAGIC: &[u8; 4] = b"DOT1";

impl Contents {
    /// Builds a hash from fields with their values and expiry times.
    pub(crate) fn hash(fields: Vec<(ByteString, ByteString, Option<u64>)>) -> Self {
        match fields.iter().any(|(.., at_ms)| at_ms.is_some()) {
            true => Contents::ExpiringHash(fields),
            false => Contents::Hash(fields.into_iter().map(|(field, value, _)| (field, value)).collect()),
        }
    }

    /// Returns the encoding that Redis 7.2 would use with its default limits.
    #[must_use]
    pub fn encoding(&self) -> &'static str {
        let small = |count: usize, longest: Option<usize>| count <= 128 && longest.unwrap_or(0) <= 64;
        match self {
            Contents::String(value) if parse_integer(&value.0).is_some() => "int",
            Contents::String(value) if value.0.len() <= 44 => "embstr",
            Contents::String(_) => "raw",
            Contents::Set(all) if all.len() <= 512 && all.iter().all(|member| parse_integer(&member.0).is_some()) => {
                "intset"
            }
            Contents::Set(all) if small(all.len(), all.iter().map(|member| member.0.len()).max()) => "listpack",
            Contents::Hash(all) if small(all.len(), all.iter().map(|(f, v)| f.0.len().max(v.0.len())).max()) => {
                "listpack"
            }
            Contents::Set(_) | Contents::Hash(_) | Contents::ExpiringHash(_) => "hashtable",
            Contents::Sorted(all) if small(all.len(), all.iter().map(|(member, _)| member.0.len()).max()) => "listpack",
            Contents::Sorted(_) => "skiplist",
            Contents::List(all) if all.iter().map(|element| element.0.len() + 11).sum::<usize>() <= 8 * 1024 => {
                "listpack"
            }
            Contents::List(_) => "quicklist",
            Contents::Stream(_) => "stream",
            Contents::Json(_) => "raw",
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Contents::String(_) | Contents::Json(_) => false,
            Contents::Set(members) => members.is_empty(),
            Contents::Hash(fields) => fields.is_empty(),
            Contents::ExpiringHash(fields) => fields.is_empty(),
            Contents::Sorted(members) => members.is_empty(),
            Contents::List(elements) => elements.is_empty(),
            Contents::Stream(entries) => entries.is_empty(),
        }
    }
}

impl Dump {
    /// Builds a dump from a read of a whole key. Returns `None` if the key does not exist.
    #[must_use]
    pub fn of(found: &Found) -> Option<Self> {
        let kind = found.kind?;
        let cells = found.of(kind);
        let contents = match kind {
            CellKind::Value if let Some(sketch) = merged_for_copy(found) => Contents::String(sketch.into()),
            CellKind::Value => Contents::String(value_of(found.cell(&CellId::value())?)?),
            CellKind::Member => Contents::Set(cells.map(|(name, _)| name.into()).collect()),
            CellKind::Field => {
                // The read has already dropped expired fields.
                let all = cells.filter_map(|(name, it)| Some((name.into(), value_of(it)?, it.field_deadline_ms(0))));
                Contents::hash(all.collect())
            }
            CellKind::Entry => Contents::Stream(stream_cells(found)),
            CellKind::Score => {
                Contents::Sorted(cells.filter_map(|(name, cell)| Some((name.into(), score_of(&cell.live)?))).collect())
            }
            CellKind::Item => Contents::List(cells.filter_map(|(_, cell)| value_of(cell)).collect()),
            CellKind::Document => Contents::Json(document::text_in(found)?.into()),
            CellKind::Deadline | CellKind::Note => return None,
        };
        Some(Self { contents, deadline_ms: found.deadline_ms })
    }

    /// Replaces the key with this dump; an empty dump removes it. [Check](Self::check) the dump first.
    ///
    /// # Errors
    /// The [`Failure`] of a write.
    pub fn restore(&self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        // Also removes the notes of a key that no longer exists.
        make_way(key, keys)?;
        // Names in ascending order are distinct, as those of a stored result are. So they need no lookups.
        match (&self.contents, self.deadline_ms) {
            (Contents::Set(members), None) if !members.is_empty() && members.is_sorted_by(|one, next| one < next) => {
                keys.put_all_new(key, CellKind::Member, members.iter().map(|member| (&member.0[..], &[][..])))
            }
            (Contents::Sorted(members), None)
                if !members.is_empty() && members.is_sorted_by(|one, next| one.0 < next.0) =>
            {
                let scores: Vec<DoubleText> = members.iter().map(|(_, score)| DoubleText::new(score + 0.0)).collect();
                let cells = members.iter().zip(&scores).map(|((member, _), score)| (&member.0[..], score.as_bytes()));
                keys.put_all_new(key, CellKind::Score, cells)?;
                collection::index_if_large(key, members.len() as u64, keys)
            }
            _ => self.add_to(key, keys),
        }
    }

    /// Writes its cells, and leaves the key's others alone.
    pub(crate) fn add_to(&self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        if self.contents.is_empty() || self.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= keys.now_ms()) {
            return Ok(());
        }
        match &self.contents {
            Contents::String(value) => drop(keys.apply(key, &Write::Set(value.0.clone()))?),
            Contents::Set(members) => drop(keys.apply(key, &Write::Add(members.clone()))?),
            Contents::Hash(fields) => drop(keys.apply(key, &Write::Put(CellKind::Field, fields.clone()))?),
            Contents::ExpiringHash(fields) => {
                let now_ms = keys.now_ms();
                for (field, value, at_ms) in fields.iter().filter(|(.., at_ms)| at_ms.is_none_or(|ms| ms > now_ms)) {
                    keys.apply(key, &Write::Put(CellKind::Field, vec![(field.clone(), value.clone())]))?;
                    if at_ms.is_some() {
                        keys.expire_field(key, &field.0, *at_ms)?;
                    }
                }
            }
            Contents::Sorted(members) => {
                let cells = members.iter().map(|(member, score)| (member.clone(), score_text(*score)));
                keys.apply(key, &Write::Put(CellKind::Score, cells.collect()))?;
            }
            Contents::Stream(entries) => {
                let note = |(name, value): &(ByteString, ByteString)| {
                    group::note_beside_entries(&name.0).map(|name| (ByteString::from(name), value.clone()))
                };
                let notes: Vec<_> = entries.iter().filter_map(note).collect();
                let entries = entries.iter().filter(|entry| note(entry).is_none()).cloned().collect();
                keys.apply(key, &Write::Put(CellKind::Entry, entries))?;
                if !notes.is_empty() {
                    let notes =
                        notes.iter().map(|(name, value)| (name.clone(), group::copied_note(&name.0, value, keys)));
                    keys.apply(key, &Write::Put(CellKind::Note, notes.collect()))?;
                }
            }
            Contents::Json(text) => document::create(key, &text.0, keys)?,
            Contents::List(elements) => {
                let mut last: Option<Vec<u8>> = None;
                for element in elements {
                    let name = Position::pushed_last(last.as_deref(), keys.now(), &keys.next_dot()).into_name();
                    keys.apply(key, &Write::Put(CellKind::Item, vec![(ByteString(name.clone()), element.clone())]))?;
                    last = Some(name);
                }
            }
        }
        if let Some(deadline_ms) = self.deadline_ms
            && keys.read(key, &Read::Summary)?.kind.is_some()
        {
            set_deadline(keys, key, deadline_ms)?;
        }
        Ok(())
    }

    /// Encodes the payload of `DUMP`.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        // Writing into memory does not fail for such types.
        let body = postcard::to_vec(&Self { deadline_ms: None, ..self.clone() }).unwrap_or_default();
        [&MAGIC[..], &crc32fast::hash(&body).to_le_bytes(), &body].concat()
    }

    /// Decodes the payload of `RESTORE`.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (checksum, body) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<4>()?;
        if crc32fast::hash(body) != u32::from_le_bytes(*checksum) {
            return None;
        }
        postcard::from_bytes(body).ok()
    }
}

/// Removes a key that is replaced or renamed. Nobody means to delete its hidden siblings, so its history keeps them.
pub(crate) fn make_way(key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    keys.with_intent(Intent::Replace, |keys| keys.apply(key, &Write::RemoveKey)).map(drop)
}

/// Returns the value that a plain read of the cell shows.
fn value_of(cell: &CellState) -> Option<ByteString> {
    reading::winner(&cell.live).map(|value| ByteString(value.into_owned()))
}

/// Returns the names and values of a stream's entries, its state and its notes.
fn stream_cells(stream: &Found) -> Vec<(ByteString, ByteString)> {
    let entries = stream.of(CellKind::Entry).filter_map(|(name, cell)| {
        let value = if name == state::NAME { State::of(cell).encode() } else { value_of(cell)? };
        Some((ByteString::from(name), value))
    });
    let notes = stream.of(CellKind::Note).filter(|(name, _)| !document::is_note(name)).filter_map(|(name, cell)| {
        let progress = group::marks_in(name, cell).map(|marks| progress_for_copy(&marks, stream));
        Some((group::beside_entries(name), progress.or_else(|| value_of(cell))?))
    });
    entries.chain(notes).collect()
}

/// Encodes a group's progress by the ids of the entries, for a stream whose entries get new dots.
fn progress_for_copy(marks: &Marks, stream: &Found) -> ByteString {
    let entries = stream.of(CellKind::Entry).filter_map(|(name, cell)| Some((EntryId::from_name(name)?, cell)));
    let late = entries.filter(|(id, cell)| *id <= marks.last && marks.is_unread(*id, cell));
    marks.note_for_copy(late.map(|(id, _)| id).collect())
}

/// Writes a key again, so that it survives a concurrent removal. Consumer groups keep their progress.
pub(crate) fn rewrite(key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    let has_entries = keys.read(key, &Read::Summary)?.counts.of(CellKind::Entry) > 0;
    let stream = if has_entries { keys.read(key, &Read::All)? } else { Found::default() };
    keys.rewrite(key)?;
    for (name, cell) in stream.of(CellKind::Note) {
        let Some(marks) = group::marks_in(name, cell) else { continue };
        let note = group::copied_note(name, &progress_for_copy(&marks, &stream), keys);
        keys.write(key, &Write::Put(CellKind::Note, vec![(name.into(), note)]))?;
    }
    Ok(())
}

/// Sets a key's expiry time.
///
/// # Errors
/// The [`Failure`] of the write.
pub(crate) fn set_deadline(keys: &mut Keys<'_, '_>, key: &[u8], deadline_ms: u64) -> Result<(), Failure> {
    let text = ByteString(deadline_ms.to_string().into_bytes());
    keys.apply(key, &Write::Put(CellKind::Deadline, vec![(ByteString::default(), text)])).map(drop)
}

/// Encodes a score. An integer is stored as an integer, so that increments add up.
#[must_use]
pub(crate) fn score_text(score: f64) -> ByteString {
    // Adding 0.0 turns -0 into 0.
    ByteString(DoubleText::new(score + 0.0).as_bytes().to_vec())
}

/// The score in a cell.
#[must_use]
pub(crate) fn score_of(live: &replica::Cell) -> Option<f64> {
    parse_score(&reading::winner(live)?)
}

/// Decodes a score.
pub(crate) fn parse_score(text: &[u8]) -> Option<f64> {
    match parse_integer(text) {
        Some(integer) => Some(integer as f64),
        None => std::str::from_utf8(text).ok()?.parse().ok(),
    }
}

impl Dump {
    /// Checks that the dump may be stored under `key`. Whatever its origin, the limits on client writes apply.
    ///
    /// # Errors
    /// The error reply for the client.
    pub fn check(&self, key: &[u8], node: &Host) -> Result<(), Reply> {
        let check_field = |field: &[u8], value: &[u8]| check_value(node, field).and_then(|()| check_value(node, value));
        let mut cells = 1;
        match &self.contents {
            Contents::String(value) => check_value(node, &value.0)?,
            Contents::Set(members) => {
                cells = members.len();
                members.iter().try_for_each(|member| check_value(node, &member.0))?;
            }
            Contents::Hash(fields) => {
                cells = fields.len();
                fields.iter().try_for_each(|(field, value)| check_field(&field.0, &value.0))?;
            }
            Contents::ExpiringHash(fields) => {
                cells = fields.len();
                fields.iter().try_for_each(|(field, value, _)| check_field(&field.0, &value.0))?;
            }
            Contents::Sorted(members) => {
                cells = members.len();
                members.iter().try_for_each(|(member, _)| check_value(node, &member.0))?;
                if members.iter().any(|(_, score)| score.is_nan()) {
                    return Err(Reply::error("ERR a score is not a number"));
                }
            }
            Contents::List(elements) => {
                cells = elements.len();
                elements.iter().try_for_each(|element| check_value(node, &element.0))?;
            }
            Contents::Json(text) => {
                match document::split_state(&text.0) {
                    (_, Some(state)) => {
                        // Base64 adds a third, and the stored form may be smaller.
                        check_document(state.len() / 2, node)?;
                    }
                    (json, None) => drop(parse_json(json, node)?),
                }
            }
            Contents::Stream(entries) => {
                cells = entries.len();
                let is_valid = |(name, fields): &(ByteString, ByteString)| {
                    stream::is_cell(&name.0, &fields.0) || group::note_beside_entries(&name.0).is_some()
                };
                if !entries.iter().all(is_valid) {
                    return Err(Reply::error("ERR Bad data format"));
                }
                entries.iter().try_for_each(|(_, fields)| check_value(node, &fields.0))?;
            }
        }
        check_cells_of(key, cells)
    }
}

pub(crate) fn store(
    key: &[u8],
    dump: &Dump,
    conditions: Conditions,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<Reply, Failure> {
    if conditions.absent_only && keys.read(key, &Read::Summary)?.kind.is_some() {
        return Ok(Reply::Integer(0));
    }
    if let Err(refused) = dump.check(key, node) {
        return Ok(refused);
    }
    dump.restore(key, keys)?;
    Ok(Reply::Integer(1))
}

pub(crate) fn remove(key: &[u8], cells: &[(CellId, Observed)], keys: &mut Keys<'_, '_>) -> Result<Reply, Failure> {
    if cells.iter().any(|(cell, _)| cell.kind == CellKind::Document) {
        let hidden = document::hidden::notes_in(&keys.read(key, &Read::All)?);
        keys.with_intent(Intent::Replace, |keys| keys.keep_hidden_notes(key, hidden, true))?;
    }
    for (cell, observed) in cells {
        let removal = Write::RemoveObserved(cell.clone(), Box::new(observed.clone()));
        keys.with_intent(Intent::Replace, |keys| keys.write(key, &removal))?;
    }
    Ok(Reply::Integer(1))
}

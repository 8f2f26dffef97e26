//! The records of a map in its storage. FORMAT.md specifies them.
//!
//! ```text
//! g counter              Note: a write in the journal
//! h                      Header
//! w dot                  Counters of a writer; the dot's counter is 0
//! r key                  Row
//! d dot                  Indexed: where a live dot is, or one that the log names was
//! b dot                  Block: which of 128 dots are live; the dot's counter is the block's number
//! l dot                  the log: the dots that this write has replaced
//! t device               Transfer: an unfinished sync from that device
//! s device kind number   a page or a piece of it
//! ```
//! A value is postcard, followed by four bytes of the hash of its key and itself.

use alloc::format;
use alloc::string::String;
use alloc::vec::{self, Vec};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::map::error::printable;
use crate::map::{Error, Record, Storage, Writer, writer};
use crate::{ActorId, CausalContext, Dot, MAX_COUNTER, Run};

/// The version of the records. The first had no journal.
const VERSION: u8 = 2;

/// It sorts just before the header, so that a put finds both in one page.
pub(super) const JOURNAL: u8 = b'g';
pub(super) const HEADER: u8 = b'h';
pub(super) const WRITERS: u8 = b'w';
pub(super) const ROWS: u8 = b'r';
pub(super) const INDEX: u8 = b'd';
pub(super) const BLOCKS: u8 = b'b';
pub(super) const LOG: u8 = b'l';
pub(super) const TRANSFERS: u8 = b't';
pub(super) const STAGED: u8 = b's';

pub(super) type Dots = CausalContext<Writer>;

/// The record that each change rewrites. Its size does not depend on the map's age.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Header {
    version: u8,
    pub(super) name: String,
    pub(super) device: ActorId,
    /// The last dot that was minted here. Its writer's record may be behind, so that a put need not write that.
    pub(super) latest: Option<Dot<Writer>>,
    /// The XOR of the hashes of all values.
    pub(super) values_hash: u64,
    /// The XOR of the hashes of the writers' records.
    pub(super) writers_hash: u64,
    pub(super) values: u64,
    pub(super) log_length: u64,
    pub(super) journal_length: u64,
}

impl Header {
    pub(super) fn new(name: &str, device: ActorId) -> Self {
        let name = name.into();
        Self {
            version: VERSION,
            name,
            device,
            latest: None,
            values_hash: 0,
            writers_hash: 0,
            values: 0,
            log_length: 0,
            journal_length: 0,
        }
    }

    pub(super) fn find(storage: &dyn Storage) -> Result<Option<Self>, Error> {
        let Some(bytes) = storage.get(&[HEADER]).map_err(Error::Storage)? else { return Ok(None) };
        match checked(&[HEADER], &bytes)? {
            [version, ..] if *version > VERSION => Err(Error::NewerFormat(*version)),
            [1, fields @ ..] => {
                postcard::from_bytes(&[&[VERSION], fields, &[0]].concat()).map(Some).map_err(|_| damaged(&[HEADER]))
            }
            _ => decode(&[HEADER], &bytes).map(Some),
        }
    }

    pub(super) fn read(storage: &dyn Storage) -> Result<Self, Error> {
        Self::find(storage)?.ok_or_else(|| damaged(&[HEADER]))
    }
}

/// The record of a writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counters {
    /// This device has the writer's changes up to this one.
    pub(super) seen: u64,
    /// The log may lack them up to this one.
    pub(super) truncated: u64,
}

impl Counters {
    pub(super) fn hash(self, actor: Writer) -> u64 {
        if self == Self::default() {
            return 0;
        }
        xxh3_64_with_seed(&self.truncated.to_be_bytes(), writer::hash(&Dot { actor, counter: self.seen }))
    }
}

/// The changes that a device has.
pub(super) struct History {
    pub(super) seen: Dots,
    /// Those of which the log may not tell what they have replaced.
    pub(super) truncated: Dots,
}

impl History {
    pub(super) fn read(storage: &dyn Storage, header: &Header) -> Result<Self, Error> {
        let mut history = Self { seen: Dots::new(), truncated: Dots::new() };
        let mut hash = 0;
        let mut cursor = Cursor::below(&[WRITERS]);
        while let Some((writer, _, counters)) = cursor.next_by_dot::<Counters>(storage)? {
            hash ^= counters.hash(writer);
            for (dots, last) in [(&mut history.seen, counters.seen), (&mut history.truncated, counters.truncated)] {
                if (1..=MAX_COUNTER).contains(&last) {
                    dots.insert_run(writer, Run { first: 1, last });
                }
            }
        }
        if hash != header.writers_hash {
            return Err(damaged(&[WRITERS]));
        }
        if let Some(latest) = header.latest {
            history.seen.insert_run(latest.actor, Run { first: 1, last: latest.counter });
        }
        Ok(history)
    }
}

/// The values of a key, in ascending order. A dot has two only if maps in memory have held different values under it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Row(pub(super) Vec<(Dot<Writer>, ByteBuf)>);

impl Row {
    pub(super) fn read(storage: &dyn Storage, key: &[u8]) -> Result<Self, Error> {
        Ok(get(storage, &row_key(key))?.unwrap_or_default())
    }

    pub(super) fn dots(&self) -> Dots {
        self.0.iter().map(|(dot, _)| *dot).collect()
    }
}

/// The record of a live dot. If this device replaces the dot, it stays until the log is truncated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Indexed {
    pub(super) key: ByteBuf,
    /// The XOR of the hashes of the dot's values.
    pub(super) hash: u64,
}

pub(super) fn value_hash(dot: &Dot<Writer>, key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64_with_seed(key, writer::hash(dot)))
}

/// Calls `visit` with each key and row, and then checks that no row was missing.
pub(super) fn visit_rows(
    storage: &dyn Storage,
    mut visit: impl FnMut(&[u8], Row) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut hash = 0;
    let mut cursor = Cursor::below(&[ROWS]);
    while let Some((id, bytes)) = cursor.next_record(storage)? {
        let row: Row = decode(&id, &bytes)?;
        for (dot, value) in &row.0 {
            hash ^= value_hash(dot, &id[1..], value);
        }
        visit(&id[1..], row)?;
    }
    if hash != Header::read(storage)?.values_hash {
        return Err(Error::Damaged("a row".into()));
    }
    Ok(())
}

pub(super) fn row_key(key: &[u8]) -> Vec<u8> {
    [&[ROWS], key].concat()
}

/// Returns a key that sorts by writer, and then by number.
pub(super) fn dot_key(kind: u8, writer: Writer, number: u64) -> Vec<u8> {
    let words = [writer.device.0, writer.start, writer.nonce.0, number].map(u64::to_be_bytes);
    [&[kind], words.as_flattened()].concat()
}

pub(super) fn parse_dot_key(id: &[u8]) -> Result<(Writer, u64), Error> {
    let (&[device, start, nonce, number], []) = id[1..].as_chunks::<8>() else { return Err(damaged(id)) };
    let [device, start, nonce, number] = [device, start, nonce, number].map(u64::from_be_bytes);
    Ok((Writer { device: ActorId(device), start, nonce: ActorId(nonce) }, number))
}

/// Returns the least key after this one.
pub(super) fn successor(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}

pub(super) fn damaged(id: &[u8]) -> Error {
    Error::Damaged(match id {
        [ROWS, key @ ..] => format!("the row \"{}\"", printable(key)),
        [HEADER] => "the header".into(),
        [WRITERS, ..] => "a part of the clock".into(),
        [LOG, ..] => "a part of the log".into(),
        [TRANSFERS | STAGED, ..] => "a page of an unfinished sync, which `truncate` drops".into(),
        _ => "a part of the index".into(),
    })
}

pub(super) fn checksum(id: &[u8], value: &[u8]) -> [u8; 4] {
    (xxh3_64_with_seed(value, xxh3_64(id)) as u32).to_be_bytes()
}

pub(super) fn to_postcard(value: &impl Serialize) -> Vec<u8> {
    // Most records then need one allocation.
    let mut bytes = Vec::with_capacity(256);
    postcard::to_extend(value, &mut bytes).expect("the map's own types can be serialized");
    bytes
}

pub(super) fn encode(id: &[u8], value: &impl Serialize) -> Vec<u8> {
    let mut bytes = to_postcard(value);
    bytes.extend(checksum(id, &bytes));
    bytes
}

fn checked<'b>(id: &[u8], bytes: &'b [u8]) -> Result<&'b [u8], Error> {
    match bytes.split_last_chunk::<4>() {
        Some((value, sum)) if *sum == checksum(id, value) => Ok(value),
        _ => Err(damaged(id)),
    }
}

pub(super) fn decode<T: DeserializeOwned>(id: &[u8], bytes: &[u8]) -> Result<T, Error> {
    postcard::from_bytes(checked(id, bytes)?).map_err(|_| damaged(id))
}

pub(super) fn get<T: DeserializeOwned>(storage: &dyn Storage, id: &[u8]) -> Result<Option<T>, Error> {
    match storage.get(id).map_err(Error::Storage)? {
        Some(bytes) => decode(id, &bytes).map(Some),
        None => Ok(None),
    }
}

/// A scan that reads a few records at a time. It does not borrow the storage, so its records can be deleted on the way.
pub(super) struct Cursor {
    from: Vec<u8>,
    to: Vec<u8>,
    read: vec::IntoIter<Record>,
    /// How many records to read next. It follows their size, so that large ones do not fill the memory.
    limit: usize,
}

impl Cursor {
    pub(super) fn new(from: Vec<u8>, to: Vec<u8>) -> Self {
        Self { from, to, read: Vec::new().into_iter(), limit: 2 }
    }

    /// Scans the keys with a prefix, whose last byte is a letter.
    pub(super) fn below(prefix: &[u8]) -> Self {
        let mut to = prefix.to_vec();
        *to.last_mut().expect("a prefix") += 1;
        Self::new(prefix.to_vec(), to)
    }

    /// Scans the records of a writer whose numbers are in an interval.
    pub(super) fn over(kind: u8, writer: Writer, numbers: Run) -> Self {
        Self::new(dot_key(kind, writer, numbers.first), dot_key(kind, writer, numbers.last + 1))
    }

    /// Returns the next record. After an error of the storage there is none.
    pub(super) fn next_record(&mut self, storage: &dyn Storage) -> Result<Option<Record>, Error> {
        if self.read.as_slice().is_empty() && self.from < self.to {
            let from = core::mem::replace(&mut self.from, self.to.clone());
            let records = storage.scan(&from, &self.to, self.limit).map_err(Error::Storage)?;
            if let Some((last, _)) = records.get(self.limit - 1) {
                self.from = successor(last.clone());
            }
            let bytes: usize = records.iter().map(|(_, value)| value.len()).sum();
            self.limit = if bytes < 128 << 10 { (self.limit * 2).min(128) } else { self.limit.div_ceil(2) };
            self.read = records.into_iter();
        }
        Ok(self.read.next())
    }

    /// Returns the writer, the number and the value of the next record with a [`dot_key`].
    pub(super) fn next_by_dot<T: DeserializeOwned>(
        &mut self,
        storage: &dyn Storage,
    ) -> Result<Option<(Writer, u64, T)>, Error> {
        let Some((id, bytes)) = self.next_record(storage)? else { return Ok(None) };
        let (writer, number) = parse_dot_key(&id)?;
        Ok(Some((writer, number, decode(&id, &bytes)?)))
    }
}

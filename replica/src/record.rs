//! The storage format of a partition's records.
//!
//! ```text
//! 'M' p:2                                         -> Meta       clock and residual of the partition
//! 'A' p:2 number:4                                -> Actor      the actor table of the partition's packed records
//! 'K' p:2 h:6 len:4 key                           -> KeyRecord  per-key data; a string's one cell
//! 'C' p:2 h:6 len:4 key kind:1 name               -> CellState  one member or field; or a block of such cells
//! 'L' p:2 node:16 incarnation:4 counter:8         -> Place      what an event touched, until it is stable
//! 'R' p:2 node:16 incarnation:4 counter:8         -> Place      where a counter's reset waits to settle
//! 'X' p:2 h:6 len:4 key [kind:1 name]             -> Place      where a residual waits for the clock
//! 'E' p:2 at:8 key                                -> nothing    the expiry index
//! 'T' p:2 at:8 len:4 key field                    -> nothing    the expiry index of hash fields
//! 'D' p:2 h:6 len:4 key node:16 incarnation:4 counter:8 -> name   the entries of a change feed by their dots
//! 'F' p:2                                         -> [NodeId]   previous owners that may still serve, and the placement
//! 'F' p:2 't'                                     -> u64        the latest term that this node has promised
//! 'F' p:2 'p'                                     -> Proposal   the last one that this node has accepted, and whether it holds the casting vote
//! 'N' p:2                                         -> Waiting    unmet dependencies, and the transfers that wait; usually absent
//! 'H' p:2 node:16 incarnation:4 counter:8         -> a held delta by its first dot: its last counter, dependencies and changes
//! 'P' p:2 source:16 number:8                      -> Page       a page of a transfer that waits
//! ```
//! Numbers in keys are big-endian. `h` is 48 bits of the key's hash, so that a scan cursor fits in a number. A value is
//! a version byte followed by [packed bytes](crate::pack) (M, K, C) or postcard. Key records and cell records sort by
//! key in the same order.

use crdt::Content;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::digest::hash_of;
use crate::error::{DAMAGED, StoreError};
use crate::id::{Actor, Cell, Dot, Entry, Incarnation, NodeId, PartitionId};
use crate::model::feed;
use crate::model::namespace::KeysByNamespace;
use crate::model::place::{CellId, CellKind, Counts, PlaceRef};
use crate::quorum::{Locality, Route};
use crate::residual::Residual;
use crate::vector_clock::Context;

pub(crate) const VERSION: u8 = 5;

/// The position of the user's key in the path of a key or cell.
pub(crate) const KEY_AT: usize = 13;

/// The length of the key of a log record. An event is logged once, so a store may assume that such a record is new.
pub const LOG_KEY_BYTES: usize = 31;

/// The per-partition record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The partition's version vector: the dots of all writes that are fully applied here.
    pub(crate) clock: Context,
    /// Dots that a partition-wide removal covered but `clock` lacks, kept so that their writes stay removed.
    pub(crate) residual: Context,
    /// This actor's dot counter when the partition was last dropped here, so that no dot is reused.
    pub(crate) dot_counter_at_drop: u64,
    /// Keys with anything present.
    pub(crate) live_keys: u64,
    /// The number of those keys in each namespace but the default one.
    pub(crate) keys_by_namespace: KeysByNamespace,
    /// The approximate bytes accepted for hinted handoff since the partition was last dropped here.
    pub(crate) hint_bytes: u64,
}

/// A stored cell: its live entries, and the removed dots that the clock does not cover yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellState {
    /// The live dots with their entries.
    pub live: Cell,
    /// Dots seen here that are not in the partition's clock.
    pub residual: Residual,
}

impl CellState {
    pub(crate) fn is_empty(&self) -> bool {
        self.live.is_empty() && self.residual.is_empty()
    }

    /// The approximate size of the cell's entries.
    pub(crate) fn payload_bytes(&self) -> usize {
        let payload_bytes = |entry: &Entry| match &entry.content {
            Content::Value { bytes, seen } => bytes.len() + 48 * seen.len(),
            Content::Reset { seen } => 48 * seen.len(),
            Content::Member | Content::Tally(_) => 0,
        };
        self.live.iter().map(|(_, entry)| 64 + payload_bytes(entry)).sum()
    }

    /// The total length of the values of its siblings.
    pub(crate) fn value_bytes(&self) -> usize {
        self.live.iter().map(|(_, entry)| value_bytes(entry)).sum()
    }

    /// Returns the expiry time of a hash field's winning value, in Unix milliseconds, if it is after `now_ms`.
    #[must_use]
    pub fn field_deadline_ms(&self, now_ms: u64) -> Option<u64> {
        crdt::rules::Ttls::of_field(&self.live)?.shown_ms(&self.live, now_ms)
    }

    /// Returns the expiry time in a [TTL cell](CellKind::Deadline), in Unix milliseconds.
    ///
    /// Of concurrent times the latest wins, and [`NEVER`] beats all. Each sibling of a string may have its own TTL;
    /// [`Found::deadline_ms`](crate::Found::deadline_ms) is the one that the key shows.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        let siblings = crdt::reading::siblings(&self.live);
        let each = siblings.iter().map(|sibling| crdt::reading::parse_integer(&sibling.value));
        let latest = each.collect::<Option<Vec<i64>>>()?.into_iter().max()?;
        Some(u64::try_from(latest).unwrap_or(0))
    }
}

/// The length of the value that an entry holds; 0 if it holds none.
pub(crate) fn value_bytes(entry: &Entry) -> usize {
    match &entry.content {
        Content::Value { bytes, .. } => bytes.len(),
        _ => 0,
    }
}

/// The value of a TTL cell after `PERSIST`.
pub const NEVER: &[u8] = crdt::rules::NEVER;

/// The per-key record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyRecord {
    /// Dots that a removal of the whole key covered but the clock lacks, kept so that their writes stay removed.
    pub(crate) residual: Residual,
    /// The siblings of the key's string value. Members and fields have records of their own.
    pub(crate) value: CellState,
    /// The number of set members, hash fields, list elements and so on that the key has.
    pub(crate) live_cells_by_kind: Counts,
    /// Whether the key has a TTL record.
    pub(crate) has_ttl: bool,
    /// The number of the key's separate records: one per member, field or element, and one for its TTL.
    pub(crate) cell_count: u64,
    /// A checksum of the key's live dots: the XOR of the digests of its value, members, fields and TTL.
    pub(crate) digest: u64,
    /// The digest of `value`, which is part of `digest`.
    pub(crate) value_digest: u64,
}

impl KeyRecord {
    pub(crate) fn is_empty(&self) -> bool {
        self.cell_count == 0 && self.residual.is_empty() && self.value.is_empty()
    }

    pub(crate) fn is_present(&self) -> bool {
        self.kind().is_some()
    }

    pub(crate) fn kind(&self) -> Option<CellKind> {
        self.live_cells_by_kind.visible_kind(crdt::reading::is_present(&self.value.live))
    }

    pub(crate) fn kinds_present(&self) -> u8 {
        self.live_cells_by_kind.kinds(crdt::reading::is_present(&self.value.live))
    }
}

/// A scan cursor within a partition: the next key hash to visit, below 2^48.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// The number of low bits that are 0 at the start of a page.
    ///
    /// The partition number and the remaining bits fit in 53 bits, so a client that parses the cursor as a double keeps
    /// it exact.
    pub const PAGE_BITS: u32 = 5;

    /// Rounds down to a possible page start.
    pub(crate) fn page(self) -> Self {
        Self(self.0 >> Self::PAGE_BITS << Self::PAGE_BITS)
    }
}

/// The hash by which keys are ordered inside their partition.
pub(crate) fn key_hash(key: &[u8]) -> KeyHash {
    KeyHash(hash_of(key) >> 16)
}

fn table_prefix(table: u8, partition: PartitionId) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    key.push(table);
    key.extend_from_slice(&partition.number().to_be_bytes());
    key
}

/// Returns the length of the common prefix of two paths.
#[inline]
pub(crate) fn common_len(one: &[u8], other: &[u8]) -> usize {
    let mut len = 0;
    for (own, theirs) in one.as_chunks::<8>().0.iter().zip(other.as_chunks::<8>().0) {
        let difference = u64::from_le_bytes(*own) ^ u64::from_le_bytes(*theirs);
        if difference != 0 {
            return len + difference.trailing_zeros() as usize / 8;
        }
        len += 8;
    }
    len + one[len..].iter().zip(&other[len..]).take_while(|(own, theirs)| own == theirs).count()
}

/// Appends parts to a path.
#[inline]
fn extended<const N: usize>(mut path: Vec<u8>, parts: [&[u8]; N]) -> Vec<u8> {
    parts.into_iter().for_each(|part| path.extend_from_slice(part));
    path
}

pub(crate) fn meta(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'M', partition)
}

/// The prefix of the partition's actor table.
pub(crate) fn actor_table(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'A', partition)
}

pub(crate) fn actor_entry(partition: PartitionId, number: u32) -> Vec<u8> {
    extended(actor_table(partition), [&number.to_be_bytes()])
}

pub(crate) fn keys(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'K', partition)
}

pub(crate) fn keys_from(partition: PartitionId, hash: KeyHash) -> Vec<u8> {
    extended(keys(partition), [&hash.0.to_be_bytes()[2..]])
}

pub(crate) fn all_cells(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'C', partition)
}

/// Returns the path of a key in a table, with capacity for `spare_bytes` more.
fn key_path(table: u8, partition: PartitionId, key: (&[u8], u64), spare_bytes: usize) -> Vec<u8> {
    let mut path = Vec::with_capacity(KEY_AT + key.0.len() + spare_bytes);
    write_key_path(&mut path, table, partition, key);
    path
}

/// Appends the path of a key in a table.
#[inline]
pub(crate) fn write_key_path(out: &mut Vec<u8>, table: u8, partition: PartitionId, (key, hash): (&[u8], u64)) {
    let mut head = [table; KEY_AT];
    head[1..9].copy_from_slice(&key_path_start(partition, hash)[1..]);
    head[9..].copy_from_slice(&(key.len() as u32).to_be_bytes());
    out.extend_from_slice(&head);
    out.extend_from_slice(key);
}

/// The start of the paths of a key and of its cells: the table, the partition and the key's hash.
pub(crate) type PathStart = [u8; 9];

#[inline]
pub(crate) fn key_path_start(partition: PartitionId, hash: u64) -> PathStart {
    let mut start = [b'K'; 9];
    start[1..3].copy_from_slice(&partition.number().to_be_bytes());
    start[3..].copy_from_slice(&hash.to_be_bytes()[..6]);
    start
}

/// As [`key_record`], given the key with its hash.
pub(crate) fn hashed_key_record(partition: PartitionId, key: (&[u8], u64)) -> Vec<u8> {
    key_path(b'K', partition, key, 0)
}

/// As [`cell`], given the key with its hash.
pub(crate) fn hashed_cell(partition: PartitionId, key: (&[u8], u64), cell: &CellId) -> Vec<u8> {
    extended(key_path(b'C', partition, key, 1 + cell.name.len()), [&[cell.kind.code()], &cell.name])
}

pub(crate) fn key_record(partition: PartitionId, key: &[u8]) -> Vec<u8> {
    hashed_key_record(partition, (key, hash_of(key)))
}

pub(crate) fn cells(partition: PartitionId, key: &[u8]) -> Vec<u8> {
    key_path(b'C', partition, (key, hash_of(key)), 1)
}

/// A key that sorts after all cells of a key and before those of the next.
pub(crate) fn after_cells(partition: PartitionId, key: &[u8]) -> Vec<u8> {
    extended(cells(partition, key), [&[u8::MAX]])
}

pub(crate) fn cell(partition: PartitionId, key: &[u8], cell: &CellId) -> Vec<u8> {
    hashed_cell(partition, (key, hash_of(key)), cell)
}

pub(crate) fn residuals(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'X', partition)
}

/// The record that marks a key or cell as having a residual.
pub(crate) fn residual(partition: PartitionId, key: &[u8], id: Option<&CellId>) -> Vec<u8> {
    let mut path = id.map_or_else(|| key_record(partition, key), |id| cell(partition, key, id));
    path[0] = b'X';
    path
}

/// The user's key inside the key of a key record or of a cell record.
pub(crate) fn key_in(record: &[u8]) -> Result<&[u8], StoreError> {
    let damaged = || StoreError("a record has a damaged key".to_owned());
    let (head, rest) = record.split_at_checked(KEY_AT).ok_or_else(damaged)?;
    let len = u32::from_be_bytes([head[9], head[10], head[11], head[12]]) as usize;
    rest.get(..len).ok_or_else(damaged)
}

/// The user's key, if this is the key of a key record.
pub(crate) fn changed_key(record: &[u8]) -> Option<&[u8]> {
    if record.first() == Some(&b'K') { key_in(record).ok() } else { None }
}

/// As [`changed_key`], unless that is the hidden key of a feed.
pub(crate) fn client_key(record: &[u8]) -> Option<&[u8]> {
    changed_key(record).filter(|key| !feed::is_hidden(key))
}

/// The cell inside the key of a cell record.
pub(crate) fn cell_in(record: &[u8]) -> Result<CellId, StoreError> {
    let damaged = || StoreError("a cell record has a damaged key".to_owned());
    let after = KEY_AT + key_in(record)?.len();
    let (kind, name) = record[after..].split_first().ok_or_else(damaged)?;
    let kind = CellKind::from_code(*kind).filter(|kind| *kind != CellKind::Value).ok_or_else(damaged)?;
    Ok(CellId { kind, name: name.to_vec() })
}

/// The record of previous owners that may still act as owners.
pub(crate) fn previous_owners(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'F', partition)
}

pub(crate) fn promised_term(partition: PartitionId) -> Vec<u8> {
    [&table_prefix(b'F', partition)[..], b"t"].concat()
}

pub(crate) fn accepted_proposal(route: Route) -> Vec<u8> {
    let name = if route.locality == Locality::Zone { b"z" } else { b"p" };
    [&table_prefix(b'F', route.partition)[..], name].concat()
}

pub(crate) fn waiting(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'N', partition)
}

pub(crate) fn pages(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'P', partition)
}

pub(crate) fn page(partition: PartitionId, source: NodeId, number: u64) -> Vec<u8> {
    extended(pages(partition), [source.0.as_bytes(), &number.to_be_bytes()])
}

/// The prefix of the expiry index, which is ordered by time.
pub(crate) fn expiry_index(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'E', partition)
}

/// An entry of the expiry index.
pub(crate) fn expiry_entry(partition: PartitionId, at_ms: u64, key: &[u8]) -> Vec<u8> {
    extended(expiry_index(partition), [&at_ms.to_be_bytes(), key])
}

/// The expiry time and the key in an entry of the expiry index.
pub(crate) fn expiry_in(record: &[u8]) -> Result<(u64, &[u8]), StoreError> {
    let (at_ms, key) =
        record[3..].split_first_chunk().ok_or_else(|| StoreError("an expiry index entry is damaged".to_owned()))?;
    Ok((u64::from_be_bytes(*at_ms), key))
}

/// The prefix of the expiry index of hash fields, which is ordered by time.
pub(crate) fn field_index(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'T', partition)
}

/// An entry of the expiry index of hash fields.
pub(crate) fn field_entry(partition: PartitionId, at_ms: u64, key: &[u8], field: &[u8]) -> Vec<u8> {
    [&field_index(partition), &at_ms.to_be_bytes()[..], &(key.len() as u32).to_be_bytes(), key, field].concat()
}

/// The expiry time, the key and the field in such an entry.
pub(crate) fn field_entry_in(record: &[u8]) -> Result<(u64, &[u8], &[u8]), StoreError> {
    let (at_ms, rest) = expiry_in(record)?;
    let parts =
        rest.split_first_chunk().and_then(|(len, rest)| rest.split_at_checked(u32::from_be_bytes(*len) as usize));
    let (key, field) = parts.ok_or_else(|| StoreError("an expiry index entry is damaged".to_owned()))?;
    Ok((at_ms, key, field))
}

/// The prefix of the indexes of a partition's change feeds.
pub(crate) fn feed_index(partition: PartitionId) -> Vec<u8> {
    table_prefix(b'D', partition)
}

/// The prefix of the index of the feed with this hidden key. A [dot](dot_bytes) follows it.
pub(crate) fn feed_entries(partition: PartitionId, key: &[u8]) -> Vec<u8> {
    key_path(b'D', partition, (key, hash_of(key)), DOT_BYTES)
}

/// The length of a dot in a path.
pub(crate) const DOT_BYTES: usize = 28;

/// Returns a dot as it stands in a path, where dots sort in their own order.
#[inline]
pub(crate) fn dot_bytes(dot: &Dot) -> [u8; DOT_BYTES] {
    let mut bytes = [0; DOT_BYTES];
    bytes[..16].copy_from_slice(dot.actor.node.0.as_bytes());
    bytes[16..20].copy_from_slice(&dot.actor.incarnation.0.to_be_bytes());
    bytes[20..].copy_from_slice(&dot.counter.to_be_bytes());
    bytes
}

/// Returns the partition that the key of a record, a prefix of a partition's records, or the key of an edit belongs to.
#[must_use]
pub fn partition_of_record(key: &[u8]) -> Option<PartitionId> {
    let key = key.strip_prefix(PREFIX_REMOVAL).unwrap_or(key);
    PartitionId::new(u16::from_be_bytes(*key.get(1..)?.first_chunk()?))
}

/// The start of an edit's key that stands for a prefix removal. It sorts before every record.
pub(crate) const PREFIX_REMOVAL: &[u8] = b"\0prefix:";

pub(crate) fn hash_in(record: &[u8]) -> KeyHash {
    let mut wide = [0; 8];
    wide[2..].copy_from_slice(&record[3..9]);
    KeyHash(u64::from_be_bytes(wide))
}

/// The tables that are ordered by dots.
#[derive(Clone, Copy)]
pub(crate) enum DotTable {
    Log,
    Resets,
    Held,
}

impl DotTable {
    pub(crate) fn prefix(self, partition: PartitionId) -> Vec<u8> {
        let table = match self {
            DotTable::Log => b'L',
            DotTable::Resets => b'R',
            DotTable::Held => b'H',
        };
        table_prefix(table, partition)
    }

    pub(crate) fn record(self, partition: PartitionId, dot: &Dot) -> Vec<u8> {
        let path = extended(self.prefix(partition), [&dot_bytes(dot)]);
        debug_assert_eq!(path.len(), LOG_KEY_BYTES, "a store knows log records by their length");
        path
    }

    /// The dot with which a path ends.
    pub(crate) fn dot_in(record: &[u8]) -> Result<Dot, StoreError> {
        let damaged = || StoreError("a log record has a damaged key".to_owned());
        let dot = record.last_chunk::<DOT_BYTES>().ok_or_else(damaged)?;
        let (node, rest) = dot.split_first_chunk().ok_or_else(damaged)?;
        let (incarnation, counter) = rest.split_first_chunk().ok_or_else(damaged)?;
        let counter = u64::from_be_bytes(counter.try_into().map_err(|_| damaged())?);
        let incarnation = Incarnation(u32::from_be_bytes(*incarnation));
        Ok(Dot { actor: Actor { node: NodeId(uuid::Uuid::from_bytes(*node)), incarnation }, counter })
    }
}

/// The bytes of a record's value.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_sized(value, 96)
}

/// As [`encode`], for a value that takes about this many bytes.
pub(crate) fn encode_sized<T: Serialize>(value: &T, bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes);
    out.push(VERSION);
    // Writing into memory fails only for types that no record has (such as maps of unknown length).
    postcard::serialize_with_flavor(value, out).expect("every record can be encoded")
}

/// Appends what [`encode`] gives for a place.
#[inline]
pub(crate) fn write_place(out: &mut Vec<u8>, place: PlaceRef<'_>) {
    let write_name = |out: &mut Vec<u8>, name: &[u8]| {
        let mut len = name.len();
        while len >= 0x80 {
            out.push(len as u8 | 0x80);
            len >>= 7;
        }
        out.push(len as u8);
        out.extend_from_slice(name);
    };
    match place {
        PlaceRef::Partition => out.extend_from_slice(&[VERSION, 0]),
        PlaceRef::Key(key) => {
            out.extend_from_slice(&[VERSION, 1]);
            write_name(out, key);
        }
        PlaceRef::Cell(key, kind, name) => {
            out.extend_from_slice(&[VERSION, 2]);
            write_name(out, key);
            out.push(kind.code());
            write_name(out, name);
        }
    }
}

/// A record's value from its bytes.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StoreError> {
    let rest = check_version(bytes)?;
    postcard::from_bytes(rest).map_err(|why| StoreError(format!("cannot decode a record: {why}")))
}

/// Checks the version byte, and returns the rest.
pub(crate) fn check_version(bytes: &[u8]) -> Result<&[u8], StoreError> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => Ok(rest),
        Some(_) if bytes.starts_with(DAMAGED) => Err(StoreError("a record is damaged".to_owned())),
        Some((version, _)) => Err(StoreError(format!("a record has version {version}, this build supports {VERSION}"))),
        None => Err(StoreError("a record is empty".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::{DotTable, cell, cell_in, key_in};
    use crate::id::{Actor, Dot, Incarnation, NodeId, PartitionId};
    use crate::model::place::CellId;

    #[test]
    fn key_set_member_and_dot_round_trip_through_storage_keys() {
        let partition = PartitionId::new(700).unwrap();
        let record = cell(partition, b"tags", &CellId::member("x"));
        assert_eq!(key_in(&record).unwrap(), b"tags");
        assert_eq!(cell_in(&record).unwrap(), CellId::member("x"));
        let actor = Actor { node: NodeId(uuid::Uuid::from_u128(7 << 90)), incarnation: Incarnation(9) };
        let dot = Dot::new(actor, 1 << 40);
        assert_eq!(DotTable::dot_in(&DotTable::Log.record(partition, &dot)).unwrap(), dot);
    }
}

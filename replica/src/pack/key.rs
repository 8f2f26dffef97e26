//! The packed records of keys, cells and partitions. Each starts with a version byte.
//!
//! ```text
//! key       = version:1 head:1 [residual context] [collection] cell (the value's)
//! head      = bit 0: there is a residual; bit 1: there is a collection; bit 2: it has a TTL cell
//! collection = kinds:1 (a bit each), per kind its count, cells number, digest:8 little-endian (of all cells but the value)
//! cell      = version:1 cell
//! partition = version:1 clock context, residual context, minted, keys, standing bytes number
//! ```

use crate::error::StoreError;
use crate::id::Dot;
use crate::model::namespace::{KeysByNamespace, Namespace};
use crate::model::place::{self, CellId};
use crate::pack::{ActorTable, Packer, Unpacker, damaged};
use crate::record::{CellState, KeyRecord, Meta, VERSION};

/// The bits of a key's head.
const HAS_RESIDUAL: u8 = 1;
pub(super) const HAS_CELLS: u8 = 1 << 1;
pub(super) const HAS_TTL: u8 = 1 << 2;
/// The head of a cell without a residual and with one live dot.
pub(super) const ONE_DOT: u8 = 1 << 1;
/// The bits of an entry's tag that are zero for a value.
const CONTENT_BITS: u8 = 3;

fn begin(actors: &mut ActorTable, value_bytes: usize) -> Packer<'_> {
    let mut bytes = Vec::with_capacity(48 + value_bytes);
    bytes.push(VERSION);
    Packer::new(actors, bytes)
}

fn open<'b>(bytes: &'b [u8], actors: &'b ActorTable) -> Result<Unpacker<'b>, StoreError> {
    crate::record::check_version(bytes).map(|rest| Unpacker::new(actors, rest))
}

pub(crate) fn pack(key: &KeyRecord, actors: &mut ActorTable) -> Vec<u8> {
    let mut packer = begin(actors, key.value.value_bytes());
    // A string's digest follows from its one cell.
    let digest = key.digest ^ key.value_digest;
    let kinds = key
        .live_cells_by_kind
        .iter()
        .enumerate()
        .fold(0, |kinds, (bit, (_, count))| kinds | u8::from(count > 0) << bit);
    let is_collection = kinds > 0 || (key.cell_count | digest) != 0;
    packer.byte(u8::from(!key.residual.is_empty()) | u8::from(is_collection) << 1 | u8::from(key.has_ttl) << 2);
    if !key.residual.is_empty() {
        packer.context(&key.residual);
    }
    if is_collection {
        packer.byte(kinds);
        key.live_cells_by_kind.iter().filter(|(_, count)| *count > 0).for_each(|(_, count)| packer.number(count));
        packer.number(key.cell_count);
        packer.array(digest.to_le_bytes());
    }
    packer.cell(&key.value);
    packer.into_bytes()
}

pub(crate) fn unpack(bytes: &[u8], actors: &ActorTable) -> Result<KeyRecord, StoreError> {
    let mut key = KeyRecord::default();
    unpack_into(&mut key, bytes, actors)?;
    key.add_value_digest();
    Ok(key)
}

impl KeyRecord {
    /// Completes the digest after [`unpack_into`].
    pub(crate) fn add_value_digest(&mut self) {
        self.value_digest = place::cell_digest(&CellId::value(), &self.value.live);
        self.digest ^= self.value_digest;
    }
}

/// Fills an empty record, except for the digest of its value.
pub(crate) fn unpack_into(key: &mut KeyRecord, bytes: &[u8], actors: &ActorTable) -> Result<(), StoreError> {
    let mut unpacker = open(bytes, actors)?;
    let head = unpacker.byte()?;
    if head > 7 {
        return Err(damaged("invalid key header"));
    }
    if head & HAS_RESIDUAL != 0 {
        key.residual = unpacker.context()?.into();
    }
    key.has_ttl = head & HAS_TTL != 0;
    if head & HAS_CELLS != 0 {
        let kinds = unpacker.byte()?;
        if kinds > 0x3f {
            return Err(damaged("unknown cell kind"));
        }
        for (_, count) in
            key.live_cells_by_kind.all_mut().iter_mut().enumerate().filter(|(bit, _)| kinds >> bit & 1 == 1)
        {
            *count = unpacker.number()?;
        }
        key.cell_count = unpacker.number()?;
        key.digest = u64::from_le_bytes(unpacker.array()?);
    }
    unpacker.cell_into(&mut key.value)?;
    unpacker.end()
}

/// The place of a value in the record of its key.
pub(crate) struct ValueSpan {
    pub(crate) dot: Dot,
    /// The offset of its length.
    len_at: usize,
    pub(crate) bytes: std::ops::Range<usize>,
}

impl ValueSpan {
    /// Returns the part of the record before the value, for a value of another length.
    pub(crate) fn head(&self, record: &[u8], len: usize) -> Vec<u8> {
        let mut head = Vec::with_capacity(self.len_at + 8);
        head.extend_from_slice(&record[..self.len_at]);
        let mut no_actors = ActorTable::default();
        let mut packer = Packer::new(&mut no_actors, head);
        packer.number(len as u64);
        packer.into_bytes()
    }
}

/// Finds the value of a key that has exactly one, and neither a residual nor another type.
pub(crate) fn only_value(record: &[u8], actors: &ActorTable) -> Option<ValueSpan> {
    let mut unpacker = open(record, actors).ok()?;
    if unpacker.byte().ok().filter(|head| head & HAS_RESIDUAL == 0)? & HAS_CELLS != 0 {
        unpacker.byte().ok().filter(|kinds| *kinds == 0)?;
        let _cell_count = unpacker.number().ok()?;
        let _digest: [u8; 8] = unpacker.array().ok()?;
    }
    unpacker.byte().ok().filter(|head| *head == ONE_DOT)?;
    let dot = unpacker.dot().ok()?;
    unpacker.timestamp().ok()?;
    unpacker.byte().ok().filter(|tag| tag & CONTENT_BITS == 0)?;
    let len_at = record.len() - unpacker.remaining.len();
    let len = unpacker.slice().ok()?.len();
    let end = record.len() - unpacker.remaining.len();
    Some(ValueSpan { dot, len_at, bytes: end - len..end })
}

pub(crate) fn pack_cell(cell: &CellState, actors: &mut ActorTable) -> Vec<u8> {
    let mut packer = begin(actors, cell.value_bytes());
    packer.cell(cell);
    packer.into_bytes()
}

pub(crate) fn unpack_cell(bytes: &[u8], actors: &ActorTable) -> Result<CellState, StoreError> {
    let mut cell = CellState::default();
    unpack_cell_into(&mut cell, bytes, actors).map(|()| cell)
}

/// As [`unpack_cell`], into an empty cell.
#[inline]
pub(crate) fn unpack_cell_into(cell: &mut CellState, bytes: &[u8], actors: &ActorTable) -> Result<(), StoreError> {
    let mut unpacker = open(bytes, actors)?;
    unpacker.cell_into(cell)?;
    unpacker.end()
}

pub(crate) fn pack_meta(meta: &Meta, actors: &mut ActorTable) -> Vec<u8> {
    let mut packer = begin(actors, 16);
    packer.context(&meta.clock);
    packer.context(&meta.residual);
    packer.number(meta.dot_counter_at_drop);
    packer.number(meta.live_keys);
    packer.number(meta.hint_bytes);
    meta.keys_by_namespace.0.iter().for_each(|keys| packer.number(*keys));
    packer.into_bytes()
}

pub(crate) fn unpack_meta(bytes: &[u8], actors: &ActorTable) -> Result<Meta, StoreError> {
    let mut unpacker = open(bytes, actors)?;
    let mut meta = Meta {
        clock: unpacker.context()?,
        residual: unpacker.context()?,
        dot_counter_at_drop: unpacker.number()?,
        live_keys: unpacker.number()?,
        hint_bytes: unpacker.number()?,
        keys_by_namespace: KeysByNamespace::default(),
    };
    while !unpacker.is_at_end() && meta.keys_by_namespace.0.len() + 1 < Namespace::COUNT {
        meta.keys_by_namespace.0.push(unpacker.number()?);
    }
    unpacker.end().map(|()| meta)
}

/// The approximate size of a cell in a message.
pub(crate) fn size_of(cell: &CellState) -> usize {
    pack_cell(cell, &mut ActorTable::default()).len()
}

/// The size of a cell's causal metadata: everything but names, payloads and timestamps.
pub(crate) fn metadata_bytes(cell: &CellState) -> usize {
    let mut actors = ActorTable::default();
    let mut packer = Packer::new(&mut actors, Vec::new());
    if !cell.residual.is_empty() {
        packer.context(&cell.residual);
    }
    cell.live.dots().for_each(|dot| packer.dot(dot));
    packer.into_bytes().len()
}

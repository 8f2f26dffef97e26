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
use crate::model::namespace::{KeysByNamespace, Namespace};
use crate::model::place::{self, CellId};
use crate::pack::{Names, Packer, Unpacker, damaged};
use crate::record::{CellState, KeyRecord, Meta, VERSION};

fn begin(names: &mut Names, value_bytes: usize) -> Packer<'_> {
    let mut bytes = Vec::with_capacity(48 + value_bytes);
    bytes.push(VERSION);
    Packer::new(names, bytes)
}

fn open<'b>(bytes: &'b [u8], names: &'b Names) -> Result<Unpacker<'b>, StoreError> {
    crate::record::check_version(bytes).map(|rest| Unpacker::new(names, rest))
}

pub(crate) fn pack(key: &KeyRecord, names: &mut Names) -> Vec<u8> {
    let mut packer = begin(names, key.value.value_bytes());
    // A string's digest follows from its one cell.
    let digest = key.digest ^ key.value_digest;
    let kinds = key.counts.iter().enumerate().fold(0, |kinds, (bit, (_, count))| kinds | u8::from(count > 0) << bit);
    let is_collection = kinds > 0 || (key.cells | digest) != 0;
    packer.byte(u8::from(!key.residual.is_empty()) | u8::from(is_collection) << 1 | u8::from(key.has_deadline) << 2);
    if !key.residual.is_empty() {
        packer.context(&key.residual);
    }
    if is_collection {
        packer.byte(kinds);
        key.counts.iter().filter(|(_, count)| *count > 0).for_each(|(_, count)| packer.number(count));
        packer.number(key.cells);
        packer.array(digest.to_le_bytes());
    }
    packer.cell(&key.value);
    packer.into_bytes()
}

pub(crate) fn unpack(bytes: &[u8], names: &Names) -> Result<KeyRecord, StoreError> {
    let mut key = KeyRecord::default();
    unpack_into(&mut key, bytes, names)?;
    key.add_value_digest();
    Ok(key)
}

impl KeyRecord {
    /// Completes the digest after [`unpack_into`].
    pub(crate) fn add_value_digest(&mut self) {
        self.value_digest = place::of_cell(&CellId::value(), &self.value.live);
        self.digest ^= self.value_digest;
    }
}

/// Fills an empty record, except for the digest of its value.
pub(crate) fn unpack_into(key: &mut KeyRecord, bytes: &[u8], names: &Names) -> Result<(), StoreError> {
    let mut unpacker = open(bytes, names)?;
    let head = unpacker.byte()?;
    if head > 7 {
        return Err(damaged("invalid key header"));
    }
    if head & 1 == 1 {
        key.residual = unpacker.context()?.into();
    }
    key.has_deadline = head & 4 == 4;
    if head & 2 == 2 {
        let kinds = unpacker.byte()?;
        if kinds > 0x3f {
            return Err(damaged("unknown cell kind"));
        }
        for (_, count) in key.counts.all_mut().iter_mut().enumerate().filter(|(bit, _)| kinds >> bit & 1 == 1) {
            *count = unpacker.number()?;
        }
        key.cells = unpacker.number()?;
        key.digest = u64::from_le_bytes(unpacker.array()?);
    }
    unpacker.cell_into(&mut key.value)?;
    unpacker.end()
}

pub(crate) fn pack_cell(cell: &CellState, names: &mut Names) -> Vec<u8> {
    let mut packer = begin(names, cell.value_bytes());
    packer.cell(cell);
    packer.into_bytes()
}

pub(crate) fn unpack_cell(bytes: &[u8], names: &Names) -> Result<CellState, StoreError> {
    let mut unpacker = open(bytes, names)?;
    let cell = unpacker.cell()?;
    unpacker.end().map(|()| cell)
}

pub(crate) fn pack_meta(meta: &Meta, names: &mut Names) -> Vec<u8> {
    let mut packer = begin(names, 16);
    packer.context(&meta.clock);
    packer.context(&meta.residual);
    packer.number(meta.minted);
    packer.number(meta.live_keys);
    packer.number(meta.standing_bytes);
    meta.namespaced.0.iter().for_each(|keys| packer.number(*keys));
    packer.into_bytes()
}

pub(crate) fn unpack_meta(bytes: &[u8], names: &Names) -> Result<Meta, StoreError> {
    let mut unpacker = open(bytes, names)?;
    let (clock, residual) = (unpacker.context()?, unpacker.context()?);
    let (minted, live_keys, standing_bytes) = (unpacker.number()?, unpacker.number()?, unpacker.number()?);
    let mut namespaced = KeysByNamespace::default();
    while !unpacker.is_at_end() && namespaced.0.len() + 1 < Namespace::COUNT {
        namespaced.0.push(unpacker.number()?);
    }
    unpacker.end().map(|()| Meta { clock, residual, minted, live_keys, namespaced, standing_bytes })
}

/// The approximate size of a cell in a message.
pub(crate) fn size_of(cell: &CellState) -> usize {
    pack_cell(cell, &mut Names::default()).len()
}

/// The size of a cell's causal metadata: everything but names, payloads and timestamps.
pub(crate) fn metadata_bytes(cell: &CellState) -> usize {
    let mut names = Names::default();
    let mut packer = Packer::new(&mut names, Vec::new());
    if !cell.residual.is_empty() {
        packer.context(&cell.residual);
    }
    cell.live.dots().for_each(|dot| packer.dot(dot));
    packer.into_bytes().len()
}

//! The [block](crate::store::block) that a transaction has used last. Edits change this copy, so a series of them is stored and logged once.

use std::ops::Range;

use smallvec::SmallVec;

use crate::store::block::{Block, CellPath, MAX_CELLS, Offsets, Short};
use crate::store::table::{Logging, Table};
use crate::store::tree::{Hint, PathBuf};
use crate::wal::splice::Unchanged;

/// The name before which the range of a block ends. `None` if it has all later names.
pub(super) type End = Option<SmallVec<[u8; 32]>>;

pub(super) struct OpenBlock {
    /// The prefix of its cells, followed by the least name that they may have.
    path: PathBuf,
    prefix_len: usize,
    end: End,
    /// It is empty if the block has never had a cell.
    bytes: Vec<u8>,
    offsets: Offsets,
    /// The result of the last search. The next is usually for the same cell, or for one beside it.
    cursor: usize,
    hint: Hint,
    is_stored: bool,
    /// The bytes that it has in common with the stored block, if it has been edited.
    unchanged: Option<Unchanged>,
}

impl OpenBlock {
    /// Room for a few more cells.
    const SPARE_BYTES: usize = 512;

    /// Opens the stored block at a path, or without bytes a new one.
    #[inline]
    pub(super) fn new(cell: CellPath<'_>, path: PathBuf, end: End, stored: &[u8], hint: Hint) -> Box<Self> {
        let mut open = Box::new(Self {
            path,
            prefix_len: cell.prefix().len(),
            end,
            bytes: Vec::with_capacity(stored.len() + Self::SPARE_BYTES),
            offsets: Offsets::new(),
            cursor: 0,
            hint,
            is_stored: !stored.is_empty(),
            unchanged: None,
        });
        if open.is_stored {
            open.bytes.extend_from_slice(stored);
            open.offsets.read(stored);
            open.cursor = if cell.is_sequence { open.cells() } else { open.cells() / 2 };
        }
        open
    }

    pub(super) fn path(&self) -> &[u8] {
        &self.path
    }

    #[inline]
    pub(super) fn cells(&self) -> usize {
        self.offsets.cells()
    }

    #[inline]
    pub(super) fn is_edited(&self) -> bool {
        self.unchanged.is_some()
    }

    /// Returns whether a cell is in this block, if it exists.
    #[inline]
    pub(super) fn covers(&self, cell: CellPath<'_>) -> bool {
        let (prefix, least) = self.path.split_at(self.prefix_len);
        let is_in_range = |name: &[u8]| name >= least && self.end.as_ref().is_none_or(|end| name < &end[..]);
        cell.prefix() == prefix && (!cell.is_sequence || is_in_range(cell.name()))
    }

    #[inline]
    pub(super) fn search(&mut self, name: &[u8]) -> Result<usize, usize> {
        if self.cells() == 0 {
            return Err(0);
        }
        let found = Block::new(&self.bytes).search(&self.offsets, name, self.cursor);
        self.cursor = found.unwrap_or_else(|gap| gap);
        found
    }

    #[inline]
    pub(super) fn record(&self, index: usize, out: &mut Short) {
        let block = Block::new(&self.bytes);
        block.record(block.cell_at(self.offsets.of(index)), out);
    }

    pub(super) fn path_of(&self, index: usize) -> PathBuf {
        let block = Block::new(&self.bytes);
        let mut name = Short::new();
        block.name(block.cell_at(self.offsets.of(index)), &mut name);
        let mut path = PathBuf::from_slice(&self.path[..self.prefix_len]);
        path.extend_from_slice(&name);
        path
    }

    /// Puts a small cell where a search has ended, unless the block would then have others and exceed the limit. Returns whether it has.
    #[inline]
    pub(super) fn put(&mut self, found: Result<usize, usize>, name: &[u8], record: &[u8], limit_bytes: usize) -> bool {
        if self.cells() == 0 {
            self.bytes.clear();
            Block::begin(name, record, &mut self.bytes);
            self.offsets.read(&self.bytes);
            self.unchanged = Some(Unchanged::default());
        }
        let replaced = found.map_or_else(|gap| gap..gap, |index| index..index + 1);
        let mut packed = Short::new();
        Block::new(&self.bytes).pack(name, record, &mut packed);
        let others = self.cells() - replaced.len();
        let freed_bytes = self.offsets.of(replaced.end) - self.offsets.of(replaced.start);
        let fits = others == 0 || (others < MAX_CELLS && self.bytes.len() + packed.len() - freed_bytes <= limit_bytes);
        if fits {
            self.cursor = replaced.start + 1;
            self.replace(replaced, &packed);
        }
        fits
    }

    #[inline]
    pub(super) fn remove(&mut self, cells: Range<usize>) {
        if !cells.is_empty() {
            self.replace(cells, &[]);
        }
    }

    #[inline]
    fn replace(&mut self, cells: Range<usize>, packed: &[u8]) {
        let (from, to, len) = (self.offsets.of(cells.start), self.offsets.of(cells.end), self.bytes.len());
        let before = self.unchanged.unwrap_or(Unchanged { head: from, tail: len - to });
        self.unchanged = Some(Unchanged { head: before.head.min(from), tail: before.tail.min(len - to) });
        if to == len {
            self.bytes.truncate(from);
            self.bytes.extend_from_slice(packed);
        } else {
            let new_len = len + packed.len() - (to - from);
            self.bytes.resize(len.max(new_len), 0);
            self.bytes.copy_within(to..len, from + packed.len());
            self.bytes.truncate(new_len);
            self.bytes[from..from + packed.len()].copy_from_slice(packed);
        }
        self.offsets.replace(cells, packed.len());
    }

    /// Moves the cells from an index on into a new block, whose range begins at this path.
    pub(super) fn split_off(&mut self, index: usize, cell: CellPath<'_>, path: PathBuf) -> Box<Self> {
        let end = self.end.replace(SmallVec::from_slice(&path[self.prefix_len..]));
        let mut upper = Self::new(cell, path, end, &[], Hint::default());
        if index < self.cells() {
            upper.bytes.extend_from_slice(&self.bytes[..self.offsets.of(0)]);
            upper.bytes.extend_from_slice(&self.bytes[self.offsets.of(index)..]);
            upper.offsets.read(&upper.bytes);
            upper.unchanged = Some(Unchanged::default());
            self.remove(index..self.cells());
        }
        upper
    }

    /// Stores it if it is edited, or removes it if it has no cell left. Returns the bytes that the transaction holds beyond before.
    #[inline]
    pub(super) fn store(&mut self, table: &mut Table) -> usize {
        let Some(unchanged) = self.unchanged.take() else { return 0 };
        let has_cells = self.cells() > 0;
        if !std::mem::replace(&mut self.is_stored, has_cells) && !has_cells {
            return 0;
        }
        table.edit((&self.path, self.hint), has_cells.then_some(&self.bytes[..]), Logging::Block(unchanged))
    }
}

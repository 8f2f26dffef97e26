//! Keeps the cells of collections in [blocks](crate::store::block). The callers of a transaction see each cell as a record.
//!
//! - A set, hash or sorted set has one block, at the path of the empty name, or only records. One that outgrows its block
//!   becomes records: an edit would otherwise dirty far more than it changes.
//! - A list or stream has a sequence of blocks, and records for its large cells. A block is at the least path that its cells may
//!   have, and has all cells up to the next block or record.
//!
//! The table, the log and the store take a block for any other record. So a replay needs to know nothing of the two forms, whatever
//! part of a checkpoint was written.

use std::ops::ControlFlow;

use smallvec::SmallVec;

use crate::error::{DAMAGED, StoreError};
use crate::record::VERSION;
use crate::store::block::{Block, CellPath, Contents, MAX_CELL_BYTES, MAX_CELLS, Offsets, Short, is_block};
use crate::store::table::Logging;
use crate::store::tree::{Direction, Hint, Neighbours, PathBuf, Scratch, Span, Value};
use crate::store::txn::Txn;
use crate::store::txn::open_block::{End, OpenBlock};

/// The record that an absent cell has if it may have been in a damaged block.
pub(crate) const IN_DAMAGED_BLOCK: &[u8] = &[DAMAGED[0], 0];

/// The place of a cell, whether or not it exists.
enum Place {
    /// In the transaction's open block.
    Block,
    /// In a record of its own.
    Record(Hint),
    /// As `Record`, but the record before it is unreadable, and may have been its block.
    AfterDamage,
    /// It is of a sequence, does not exist, and belongs to no block.
    Gap { is_first: bool, end: End, hint: Hint },
}

/// The last record at or before the path of a cell, among those of its key and kind.
type Floor<'r> = Option<(PathBuf, &'r [u8])>;

/// Returns the record at the path itself, unless that is a block.
#[inline]
fn own_record<'t>(near: &Neighbours<'t>) -> Option<Value<'t>> {
    near.last?.1.filter(|record| near.is_exact && !record.starts_with(is_block))
}

impl Txn<'_> {
    /// Stores the open block, so that the table has all edits.
    #[inline]
    pub(super) fn store_open_block(&self) {
        if let Some(open) = self.open_block.borrow_mut().as_mut().filter(|open| open.is_edited()) {
            self.store_block(open);
        }
    }

    fn store_block(&self, block: &mut OpenBlock) {
        let bytes = block.store(&mut self.table_of(block.path()).borrow_mut());
        self.put_bytes.update(|sum| sum + bytes);
    }

    /// Returns whether a cell belongs to the open block. If not, that is stored.
    #[inline]
    fn is_in_open_block(&self, cell: CellPath<'_>) -> bool {
        let is_covered = self.open_block.borrow().as_ref().is_some_and(|open| open.covers(cell));
        if !is_covered {
            self.store_open_block();
        }
        is_covered
    }

    /// Finds the place of a cell, and opens its block if it has one.
    #[inline]
    fn locate(&self, cell: CellPath<'_>, hint: Hint) -> Result<Place, StoreError> {
        if self.is_in_open_block(cell) {
            return Ok(Place::Block);
        }
        let table = self.table_of(cell.path).borrow();
        let place =
            table.records(cell.path).tree.neighbours(cell.path, hint).and_then(|near| self.place_among(cell, &near));
        drop(table);
        place.map_or_else(|| self.locate_in_store(cell), Ok)
    }

    /// As [`Txn::find`].
    #[inline]
    pub(super) fn find_cell<R>(
        &self,
        cell: CellPath<'_>,
        read: impl FnOnce(Option<&[u8]>) -> R,
    ) -> Result<(R, Hint), StoreError> {
        let mut place = Some(Place::Block);
        if !self.is_in_open_block(cell) {
            let table = self.table_of(cell.path).borrow();
            let near = table.records(cell.path).tree.neighbours(cell.path, Hint::default());
            if let Some(near) = &near
                && let Some(record) = own_record(near)
            {
                let hint = near.hint.with_own_record().unpacked_if(!cell.is_sequence);
                return Ok((read(Some(record.read(&mut Scratch::new()))), hint));
            }
            place = near.and_then(|near| self.place_among(cell, &near));
        }
        let (hint, if_absent) = match place.map_or_else(|| self.locate_in_store(cell), Ok)? {
            Place::Block => {
                let mut record = Short::new();
                let exists = self.read_from_block(cell, &mut record);
                return Ok((read(exists.then_some(&record[..])), Hint::default()));
            }
            Place::Gap { hint, .. } => return Ok((read(None), hint)),
            Place::Record(hint) => (hint, None),
            Place::AfterDamage => (Hint::default(), Some(IN_DAMAGED_BLOCK)),
        };
        let (result, hint) = self.find_record(cell.path, hint, |record| read(record.or(if_absent)))?;
        Ok((result, hint.unpacked_if(!cell.is_sequence && if_absent.is_none())))
    }

    /// Returns `None` unless the neighbours of the path in the table tell.
    fn place_among(&self, cell: CellPath<'_>, near: &Neighbours<'_>) -> Option<Place> {
        if own_record(near).is_some() {
            return Some(Place::Record(near.hint));
        }
        let last = near.last.filter(|(path, _)| path.starts_with(cell.prefix()));
        if !near.is_complete && (cell.is_sequence || last.is_none()) {
            return None;
        }
        let mut scratch = Scratch::new();
        let floor = match last {
            // It is a cell, so the collection has no block.
            Some((path, Some(_))) if !cell.is_sequence && path.len() > cell.prefix().len() => {
                return Some(Place::Record(near.hint));
            }
            Some((path, value)) => Some((path.to_buf(), value?.read(&mut scratch))),
            None => None,
        };
        let next = near.next.filter(|next| cell.is_sequence && next.starts_with(cell.prefix()));
        let end = next.map(|next| SmallVec::from_slice(&next.to_buf()[cell.prefix().len()..]));
        let floor_hint = if near.is_exact { near.hint } else { near.hint.previous() };
        Some(self.place_after(cell, floor, end, [near.hint, floor_hint]))
    }

    #[inline(never)]
    fn locate_in_store(&self, cell: CellPath<'_>) -> Result<Place, StoreError> {
        let prefix = cell.prefix();
        let no_hints = [Hint::default(); 2];
        if !cell.is_sequence {
            let place =
                |first: Option<&[u8]>| self.place_after(cell, first.map(|it| (prefix.into(), it)), None, no_hints);
            return Ok(self.find_record(prefix, Hint::default(), place)?.0);
        }
        let after = [cell.path, &[0]].concat();
        let mut end = None;
        self.scanner(prefix, Direction::Ascending).scan(Some(&after), &mut |path, _| {
            end = Some(SmallVec::from_slice(&path[prefix.len()..]));
            ControlFlow::Break(())
        })?;
        let mut place = None;
        self.scanner(prefix, Direction::Descending).scan(Some(&after), &mut |path, record| {
            place = Some(self.place_after(cell, Some((path.into(), record)), end.take(), no_hints));
            ControlFlow::Break(())
        })?;
        Ok(place.unwrap_or(Place::Gap { is_first: true, end, hint: Hint::default() }))
    }

    /// Takes the hints for the cell and for its floor.
    #[inline]
    fn place_after(&self, cell: CellPath<'_>, floor: Floor<'_>, end: End, [hint, floor_hint]: [Hint; 2]) -> Place {
        match floor {
            Some((path, record)) if is_block(record) => {
                *self.open_block.borrow_mut() = Some(OpenBlock::new(cell, path, end, record, floor_hint));
                Place::Block
            }
            Some((path, _)) if *path == *cell.path => Place::Record(hint),
            Some((_, record)) if record.first() != Some(&VERSION) => Place::AfterDamage,
            _ if cell.is_sequence => Place::Gap { is_first: floor.is_none(), end, hint },
            _ => Place::Record(hint),
        }
    }

    /// Copies the record of a cell of the open block, and returns whether it has one.
    #[inline]
    fn read_from_block(&self, cell: CellPath<'_>, record: &mut Short) -> bool {
        let open = &mut *self.open_block.borrow_mut();
        let open = open.as_mut().expect("the cell is located");
        open.search(cell.name()).map(|index| open.record(index, record)).is_ok()
    }

    fn block_bytes(&self) -> usize {
        self.table.borrow().block_bytes
    }

    pub(super) fn edit_cell(
        &mut self,
        cell: CellPath<'_>,
        record: Option<&[u8]>,
        hint: Hint,
    ) -> Result<(), StoreError> {
        let block_bytes = self.block_bytes();
        let small = record.filter(|record| block_bytes > 0 && cell.name().len() + record.len() <= MAX_CELL_BYTES);
        let limit_bytes = if cell.is_sequence { block_bytes / 2 } else { block_bytes };
        match self.locate(cell, hint)? {
            Place::Block => {}
            Place::Gap { is_first, end, .. } if small.is_some() => {
                // The pushes at the head that follow then go into this block too.
                let path = if is_first { cell.prefix() } else { cell.path };
                *self.open_block.get_mut() = Some(OpenBlock::new(cell, path.into(), end, &[], Hint::default()));
            }
            place => {
                let hint = if let Place::Record(hint) | Place::Gap { hint, .. } = place { hint } else { hint };
                self.edit_record((cell.path, hint), record, Logging::Logged);
                return Ok(());
            }
        }

        let open = self.open_block.get_mut().as_mut().expect("the cell is located");
        let found = open.search(cell.name());
        match (record, small) {
            (None, _) => found.into_iter().for_each(|index| open.remove(index..index + 1)),
            (_, Some(small)) if open.put(found, cell.name(), small, limit_bytes) => {}
            (_, Some(_)) if cell.is_sequence => {
                self.make_room(cell, found);
                return self.edit_cell(cell, record, Hint::default());
            }
            _ => {
                if cell.is_sequence {
                    self.make_gap(cell, found);
                } else {
                    self.unpack_open_block();
                }
                self.edit_record((cell.path, Hint::default()), record, Logging::Logged);
            }
        }
        Ok(())
    }

    /// Splits the open block, and leaves the part open that a cell belongs to.
    #[cold]
    fn make_room(&mut self, cell: CellPath<'_>, found: Result<usize, usize>) {
        let mut open = self.open_block.get_mut().take().expect("the cell is located");
        // A push leaves the full block as it is. A stream may have its state after its last entry.
        let (index, path) = match found {
            Err(0) => (0, open.path_of(0)),
            Err(gap) if gap + 1 >= open.cells() => (gap, cell.path.into()),
            _ => (open.cells() / 2, open.path_of(open.cells() / 2)),
        };
        let mut other = open.split_off(index, cell, path);
        if other.covers(cell) {
            std::mem::swap(&mut open, &mut other);
        }
        self.store_block(&mut other);
        *self.open_block.get_mut() = Some(open);
    }

    /// Splits the open block around a cell that needs a record of its own.
    #[cold]
    fn make_gap(&mut self, cell: CellPath<'_>, found: Result<usize, usize>) {
        let mut lower = self.open_block.get_mut().take().expect("the cell is located");
        let index = found.inspect(|index| lower.remove(*index..index + 1)).unwrap_or_else(|gap| gap);
        if index < lower.cells() {
            let path = lower.path_of(index);
            self.store_block(&mut lower.split_off(index, cell, path));
        }
        self.store_block(&mut lower);
    }

    /// Gives each cell of the open block a record of its own.
    #[cold]
    fn unpack_open_block(&mut self) {
        let mut open = self.open_block.get_mut().take().expect("a block is open");
        let mut record = Short::new();
        let unpack = |index| {
            open.record(index, &mut record);
            (open.path_of(index), record.to_vec())
        };
        let cells: Vec<_> = (0..open.cells()).map(unpack).collect();
        // The block goes first, because the cell with the empty name has its path.
        open.remove(0..cells.len());
        self.store_block(&mut open);
        for (path, record) in cells {
            self.edit_record((&path, Hint::default()), Some(&record), Logging::Logged);
        }
    }

    /// Unpacks the block of a set, hash or sorted set with this prefix. Returns whether it had one.
    pub(crate) fn unpack(&mut self, prefix: &[u8]) -> Result<bool, StoreError> {
        let Some(cell) = CellPath::of(prefix).filter(|cell| !cell.is_sequence) else { return Ok(false) };
        let has_block = matches!(self.locate(cell, Hint::default())?, Place::Block);
        if has_block {
            self.unpack_open_block();
        }
        Ok(has_block)
    }

    /// Makes the set, hash or sorted set that is about to get this cell a block, if it is small. Its key has so many cells, without
    /// that of its TTL. A collection that cannot be read stays as it is.
    #[inline]
    pub(crate) fn pack(&mut self, path: &[u8], record: &[u8], hint: Hint, cells: u64) {
        let Some(cell) = CellPath::of(path).filter(|cell| !cell.is_sequence) else { return };
        let cell_bytes = cell.name().len() + record.len();
        // A packed cell is smaller, so a collection that has just outgrown its block does not go back.
        let may_fit = cell_bytes <= MAX_CELL_BYTES && (cells + 1) * cell_bytes as u64 <= self.block_bytes() as u64;
        if may_fit && matches!(self.locate(cell, hint), Ok(Place::Record(_))) {
            self.pack_records(cell, cells == 0);
        }
    }

    fn pack_records(&mut self, cell: CellPath<'_>, is_empty: bool) {
        let prefix = cell.prefix();
        let limit_bytes = self.block_bytes();
        let mut block = OpenBlock::new(cell, prefix.into(), None, &[], Hint::default());
        let mut fits = true;
        let mut add = |path: &[u8], record: &[u8]| {
            let name = &path[prefix.len()..];
            fits = name.len() + record.len() <= MAX_CELL_BYTES
                && record.first() == Some(&VERSION)
                && block.cells() + 1 < MAX_CELLS
                && block.put(Err(block.cells()), name, record, limit_bytes);
            if fits { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        if !is_empty && (self.scanner(prefix, Direction::Ascending).scan(None, &mut add).is_err() || !fits) {
            return;
        }
        for index in (0..block.cells()).rev() {
            self.edit_record((&block.path_of(index), Hint::default()), None, Logging::Logged);
        }
        *self.open_block.get_mut() = Some(block);
    }

    /// Returns the path of the block that has the cell at a path, if that is in one.
    #[inline]
    pub(super) fn block_of(&self, path: &[u8]) -> Result<Option<PathBuf>, StoreError> {
        let Some(cell) = CellPath::of(path).filter(|cell| !cell.name().is_empty()) else { return Ok(None) };
        let is_packed = matches!(self.locate(cell, Hint::default())?, Place::Block);
        Ok(self.open_block.borrow().as_ref().filter(|_| is_packed).map(|open| open.path().into()))
    }
}

/// A block that a scan has reached.
pub(super) struct ScannedBlock<'b> {
    at: CellPath<'b>,
    bytes: &'b [u8],
}

impl<'b> ScannedBlock<'b> {
    #[inline]
    pub(super) fn of(path: &'b [u8], record: &'b [u8]) -> Option<Self> {
        is_block(record).then(|| CellPath::of(path)).flatten().map(|at| Self { at, bytes: record })
    }

    /// Visits the paths and records of its cells within a span.
    pub(super) fn visit_records(
        &self,
        span: Span<'_>,
        direction: Direction,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let block = Block::new(self.bytes);
        let mut path = PathBuf::from_slice(self.at.prefix());
        let [mut name, mut record] = [Short::new(), Short::new()];
        self.visit_offsets(span, direction, |at| {
            let cell = block.cell_at(at);
            block.name(cell, &mut name);
            block.record(cell, &mut record);
            path.truncate(self.at.prefix().len());
            path.extend_from_slice(&name);
            visit(&path, &record)
        })
    }

    /// As [`Self::visit_records`], with names and contents.
    #[inline]
    pub(super) fn visit_contents(
        &self,
        span: Span<'_>,
        direction: Direction,
        mut visit: impl FnMut(&[u8], Contents<'_>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let block = Block::new(self.bytes);
        let [mut name, mut room] = [Short::new(), Short::new()];
        self.visit_offsets(span, direction, |at| {
            let cell = block.cell_at(at);
            block.name(cell, &mut name);
            visit(&name, block.contents(cell, &mut room))
        })
    }

    #[inline(always)]
    fn visit_offsets(
        &self,
        (from, end): Span<'_>,
        direction: Direction,
        mut visit: impl FnMut(usize) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let block = Block::new(self.bytes);
        let prefix = self.at.prefix();
        let from = from.strip_prefix(prefix).filter(|name| *name > self.at.name());
        let end = end.and_then(|end| end.strip_prefix(prefix));
        // A pop needs only the first cell.
        if direction == Direction::Ascending && from.is_none() && end.is_none() {
            let mut at = block.start();
            while at < self.bytes.len() {
                visit(at)?;
                at += block.cell_at(at).len();
            }
            return ControlFlow::Continue(());
        }
        let mut offsets = Offsets::new();
        offsets.read(self.bytes);
        let index_of = |name| block.search(&offsets, name, offsets.cells()).unwrap_or_else(|gap| gap);
        let mut cells = from.map_or(0, index_of)..end.map_or(offsets.cells(), index_of);
        while let Some(index) = if direction == Direction::Ascending { cells.next() } else { cells.next_back() } {
            visit(offsets.of(index))?;
        }
        ControlFlow::Continue(())
    }
}

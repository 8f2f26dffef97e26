//! A block: the records of neighbouring cells of one key and kind, packed into one.
//!
//! Each cell keeps its exact name and record. It stores only how those differ from the block's base, and nothing of its
//! neighbours, so an edit changes no other bytes.
//!
//! ```text
//! block = 6 actor:1 counter:4 time:8 name_len:1 name  cell ..      the base, little-endian; then the cells in name order
//! cell  = head:1 own_len:1 rest_len:1 own rest
//! head  = bits 0-3: its name starts with so many bytes of the base's; 4-5: its form; 6: it has an actor and a time;
//!         7: its name ends as a list position does, with the base's author and the cell's counter
//! rest  = counter signed [actor:1 time signed] payload             differences from the base
//! form  = 0 the payload is the rest of the record, 1 a member, 2 the payload is a value, 3 `rest` is the whole record
//! ```
//! `actor`, `counter` and `time` are the fields with which the [record of a cell](crate::pack) with one dot starts. `time` is
//! its first eight bytes, taken as one number.

#[cfg(test)]
pub(super) mod tests;

use std::cmp::Ordering;
use std::ops::Range;

use crate::model::place::CellKind;
use crate::record::{KEY_AT, VERSION, common_len};
use crate::store::tree::copy_short;

/// The first byte of a block. That of a cell's own record is [`VERSION`].
const TAG: u8 = 6;
/// A cell whose name and record take more has a record of its own. A block would save it little, and each edit copies the block.
pub(super) const MAX_CELL_BYTES: usize = 112;
/// A search steps over all cells of a block.
pub(super) const MAX_CELLS: usize = 255;
/// The greatest value of [`Settings::block_bytes`](crate::Settings::block_bytes).
pub const MAX_BLOCK_BYTES: usize = 16 * 1024;

const BASE_BYTES: usize = 15;
const CELL_HEAD_BYTES: usize = 3;
const SHARED: u8 = 0x0f;
const FORM: u8 = 0x30;
const MEMBER: u8 = 0x10;
const VALUE: u8 = 0x20;
const WHOLE: u8 = 0x30;
const HAS_TIME: u8 = 0x40;
const IS_POSITION: u8 = 0x80;

/// The start of the record of a cell with one dot, and the tags of its contents.
const ONE_DOT: [u8; 2] = [VERSION, 2];
const VALUE_TAG: u8 = 0;
const MEMBER_TAG: u8 = 1;
/// The length of the usual [`Position`](crate::Position), the place of its author, and the length of its unique end.
const POSITION_BYTES: usize = 20;
const AUTHOR: Range<usize> = 8..14;
const UNIQUE_BYTES: usize = 12;

/// The path of a cell that can be in a block.
#[derive(Clone, Copy)]
pub(super) struct CellPath<'p> {
    pub(super) path: &'p [u8],
    /// The length of the start that all cells of its key and kind have.
    prefix_len: usize,
    /// Whether it is of a list or a stream, which has any number of blocks. Another collection has one, or only records.
    pub(super) is_sequence: bool,
}

impl<'p> CellPath<'p> {
    #[inline]
    pub(super) fn of(path: &'p [u8]) -> Option<Self> {
        let [b'C', .., a, b, c, d] = *path.first_chunk::<KEY_AT>()? else { return None };
        let kind_at = KEY_AT + u32::from_be_bytes([a, b, c, d]) as usize;
        let is_sequence = match CellKind::from_code(*path.get(kind_at)?)? {
            CellKind::Item | CellKind::Entry => true,
            CellKind::Member | CellKind::Field | CellKind::Score => false,
            _ => return None,
        };
        Some(Self { path, prefix_len: kind_at + 1, is_sequence })
    }

    /// Returns whether its cell can be in a block, if its key has so many of its kind.
    #[inline]
    pub(super) fn may_be_packed(self, cells: u64) -> bool {
        self.is_sequence || cells <= MAX_CELLS as u64
    }

    #[inline]
    pub(super) fn prefix(self) -> &'p [u8] {
        &self.path[..self.prefix_len]
    }

    #[inline]
    pub(super) fn name(self) -> &'p [u8] {
        &self.path[self.prefix_len..]
    }
}

/// Returns whether the record at the path of a cell is a block.
#[inline]
pub(crate) fn is_block(record: &[u8]) -> bool {
    record.first() == Some(&TAG)
}

/// Returns whether a stored record claims to be a block, and cannot be read as one. All other code relies on this check.
pub(super) fn is_damaged(path: &[u8], record: &[u8]) -> bool {
    is_block(record) && CellPath::of(path).is_some_and(|path| check(path, record).is_none())
}

fn check(path: CellPath<'_>, bytes: &[u8]) -> Option<()> {
    let mut at = BASE_BYTES + usize::from(*bytes.get(BASE_BYTES - 1)?);
    let is_in_place = path.is_sequence || path.name().is_empty();
    (is_in_place && at < bytes.len() && bytes.len() <= 2 * MAX_BLOCK_BYTES).then_some(())?;
    let block = Block::new(bytes);
    let [mut last, mut name] = [Short::new(), Short::new()];
    for count in 0..MAX_CELLS {
        let [head, own_len, rest_len] = *bytes[at..].first_chunk()?;
        bytes.get(at + CELL_HEAD_BYTES + usize::from(own_len) + usize::from(rest_len) - 1)?;
        let cell = block.cell_at(at);
        let can_be_position = block.name.len() == POSITION_BYTES && head & FORM != WHOLE;
        (usize::from(head & SHARED) <= block.name.len() && (head & IS_POSITION == 0 || can_be_position))
            .then_some(())?;
        (head & FORM == WHOLE || block.try_stamp(cell).is_some()).then_some(())?;
        block.name(cell, &mut name);
        (if count == 0 { *name >= *path.name() } else { *name > *last }).then_some(())?;
        last.set(&name);
        at += cell.len();
        if at == bytes.len() {
            return Some(());
        }
    }
    None
}

/// Room for a name, a record or a packed cell.
pub(super) struct Short {
    len: usize,
    bytes: [u8; 288],
}

impl std::ops::Deref for Short {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Short {
    #[inline]
    pub(super) fn new() -> Self {
        Self { len: 0, bytes: [0; _] }
    }

    #[inline(always)]
    fn set(&mut self, bytes: &[u8]) {
        self.len = 0;
        self.extend(bytes);
    }

    #[inline(always)]
    fn extend(&mut self, bytes: &[u8]) {
        copy_short(bytes, &mut self.bytes[self.len..]);
        self.len += bytes.len();
    }

    #[inline(always)]
    fn push(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    #[inline(always)]
    fn push_number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.push(number as u8);
    }

    #[inline(always)]
    fn push_difference(&mut self, number: u64, base: u64) {
        let difference = number.wrapping_sub(base) as i64;
        self.push_number((difference << 1 ^ difference >> 63) as u64);
    }
}

/// Splits off a number that is in its shortest form.
#[inline(always)]
fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return (shift == 0 || (byte > 0 && (shift < 63 || byte == 1))).then_some(number);
        }
    }
    None
}

#[inline(always)]
fn take_difference(bytes: &mut &[u8], base: u64) -> Option<u64> {
    take_number(bytes).map(|number| base.wrapping_add(number >> 1 ^ (number & 1).wrapping_neg()))
}

/// The dot and the time of a cell.
#[derive(Clone, Copy, Default)]
struct Stamp {
    actor: u8,
    counter: u64,
    time: u64,
}

impl Stamp {
    /// Returns that of a record with one dot, and the rest of the record.
    #[inline]
    fn split_off(record: &[u8]) -> Option<(Self, &[u8])> {
        let mut rest = record.strip_prefix(&ONE_DOT)?;
        let actor = *rest.split_off_first().filter(|actor| **actor < 0x80)?;
        // The record has it in the zigzag form.
        let counter = take_number(&mut rest).filter(|doubled| doubled % 2 == 0)? / 2;
        let (time, rest) = rest.split_first_chunk()?;
        Some((Self { actor, counter, time: u64::from_le_bytes(*time) }, rest))
    }

    /// Returns whether the time of its record has exactly eight bytes, so that the tag of the content follows.
    #[inline]
    fn has_whole_time(self) -> bool {
        self.time & 0x8080_8080_8080_8080 == 0x0080_8080_8080_8080
    }
}

/// One cell of a block.
#[derive(Clone, Copy)]
pub(super) struct Cell<'b> {
    head: u8,
    own: &'b [u8],
    rest: &'b [u8],
}

impl Cell<'_> {
    #[inline(always)]
    pub(super) fn len(self) -> usize {
        CELL_HEAD_BYTES + self.own.len() + self.rest.len()
    }
}

/// The contents of a cell, for a reader that needs neither its dot nor its time.
pub(crate) enum Contents<'r> {
    /// It has one dot, and is a member.
    Member,
    /// It has one dot, with this value and no label.
    Value(&'r [u8]),
    /// Its record, which may be of any kind.
    Record(&'r [u8]),
}

/// The offset of each cell of a block, followed by that of its end.
#[derive(Clone)]
pub(super) struct Offsets {
    cells: usize,
    all: [u16; MAX_CELLS + 1],
}

impl Offsets {
    #[inline]
    pub(super) fn new() -> Self {
        Self { cells: 0, all: [0; _] }
    }

    #[inline]
    pub(super) fn cells(&self) -> usize {
        self.cells
    }

    #[inline]
    pub(super) fn of(&self, index: usize) -> usize {
        self.all[index].into()
    }

    #[inline]
    pub(super) fn read(&mut self, block: &[u8]) {
        let mut at = BASE_BYTES + usize::from(block[BASE_BYTES - 1]);
        for (index, offset) in self.all.iter_mut().enumerate() {
            *offset = at as u16;
            let Some([_, own_len, rest_len]) = block.get(at..at + CELL_HEAD_BYTES) else {
                self.cells = index;
                break;
            };
            at += CELL_HEAD_BYTES + usize::from(*own_len) + usize::from(*rest_len);
        }
    }

    /// Replaces some cells with one of this length, or with 0 with none.
    #[inline]
    pub(super) fn replace(&mut self, cells: Range<usize>, len: usize) {
        let growth = (len as u16).wrapping_sub(self.all[cells.end] - self.all[cells.start]);
        let end = cells.start + usize::from(len > 0);
        self.all.copy_within(cells.end..=self.cells, end);
        self.cells = self.cells + end - cells.end;
        self.all[end..=self.cells].iter_mut().for_each(|offset| *offset = offset.wrapping_add(growth));
    }
}

/// A block that this module has written or [checked](is_damaged).
#[derive(Clone, Copy)]
pub(super) struct Block<'b> {
    bytes: &'b [u8],
    base: Stamp,
    name: &'b [u8],
}

impl<'b> Block<'b> {
    /// Starts a block in an empty buffer, with this cell as its base.
    pub(super) fn begin(name: &[u8], record: &[u8], out: &mut Vec<u8>) {
        let Stamp { actor, counter, time } = Stamp::split_off(record).unwrap_or_default().0;
        let name = if name.len() == POSITION_BYTES { name } else { &name[..name.len().min(SHARED.into())] };
        out.extend_from_slice(&[TAG, actor]);
        out.extend_from_slice(&(counter as u32).to_le_bytes());
        out.extend_from_slice(&time.to_le_bytes());
        out.push(name.len() as u8);
        out.extend_from_slice(name);
    }

    #[inline]
    pub(super) fn new(bytes: &'b [u8]) -> Self {
        let ([_, actor, a, b, c, d, time @ .., name_len], rest) =
            bytes.split_first_chunk::<BASE_BYTES>().expect("a block has a base");
        let counter = u32::from_le_bytes([*a, *b, *c, *d]).into();
        let base = Stamp { actor: *actor, counter, time: u64::from_le_bytes(*time) };
        Self { bytes, base, name: &rest[..usize::from(*name_len)] }
    }

    /// Returns the offset of its first cell.
    #[inline]
    pub(super) fn start(self) -> usize {
        BASE_BYTES + self.name.len()
    }

    #[inline(always)]
    pub(super) fn cell_at(self, at: usize) -> Cell<'b> {
        let (&[head, own_len, rest_len], body) = self.bytes[at..].split_first_chunk().expect("a cell has a head");
        let (own, body) = body.split_at(own_len.into());
        Cell { head, own, rest: &body[..rest_len.into()] }
    }

    /// Returns the stamp and the payload of a cell whose form is not `WHOLE`.
    #[inline(always)]
    fn try_stamp(self, Cell { head, mut rest, .. }: Cell<'b>) -> Option<(Stamp, &'b [u8])> {
        let mut stamp = Stamp { counter: take_difference(&mut rest, self.base.counter)?, ..self.base };
        if head & HAS_TIME != 0 {
            stamp.actor = *rest.split_off_first()?;
            stamp.time = take_difference(&mut rest, self.base.time)?;
        }
        Some((stamp, rest))
    }

    #[inline(always)]
    fn stamp(self, cell: Cell<'b>) -> (Stamp, &'b [u8]) {
        self.try_stamp(cell).expect("a cell has a stamp")
    }

    /// Returns the end of the position that the base's author gives the event with this counter.
    #[inline(always)]
    fn position_end(self, counter: u64) -> [u8; UNIQUE_BYTES] {
        let mut end = [0x80; UNIQUE_BYTES];
        end[..6].copy_from_slice(&self.name[AUTHOR]);
        end[6..11].copy_from_slice(&counter.to_be_bytes()[3..]);
        end
    }

    #[inline(always)]
    pub(super) fn name(self, cell: Cell<'b>, out: &mut Short) {
        out.set(&self.name[..usize::from(cell.head & SHARED)]);
        out.extend(cell.own);
        if cell.head & IS_POSITION != 0 {
            out.extend(&self.position_end(self.stamp(cell).0.counter));
        }
    }

    #[inline]
    pub(super) fn record(self, cell: Cell<'b>, out: &mut Short) {
        if cell.head & FORM == WHOLE {
            return out.set(cell.rest);
        }
        let (stamp, payload) = self.stamp(cell);
        out.set(&ONE_DOT);
        out.push(stamp.actor);
        out.push_number(stamp.counter << 1);
        out.extend(&stamp.time.to_le_bytes());
        match cell.head & FORM {
            MEMBER => out.push(MEMBER_TAG),
            VALUE => out.extend(&[VALUE_TAG, payload.len() as u8]),
            _ => {}
        }
        out.extend(payload);
    }

    #[inline(always)]
    pub(super) fn contents<'r>(self, cell: Cell<'b>, room: &'r mut Short) -> Contents<'r>
    where
        'b: 'r,
    {
        match cell.head & FORM {
            MEMBER => Contents::Member,
            VALUE => Contents::Value(self.stamp(cell).1),
            _ => {
                self.record(cell, room);
                Contents::Record(room)
            }
        }
    }

    /// Packs a cell of at most [`MAX_CELL_BYTES`] for this block.
    #[inline]
    pub(super) fn pack(self, mut name: &[u8], record: &[u8], out: &mut Short) {
        let split = Stamp::split_off(record);
        let mut head = 0;
        if let Some((stamp, _)) = split
            && self.name.len() == POSITION_BYTES
            && let Some((steps, end)) = name.split_last_chunk()
            && *end == self.position_end(stamp.counter)
        {
            name = steps;
            head = IS_POSITION;
        }
        let shared = common_len(name, self.name).min(SHARED.into());
        out.len = CELL_HEAD_BYTES;
        out.extend(&name[shared..]);
        let rest_at = out.len;
        let (form, payload) = match split {
            None => (WHOLE, record),
            Some((stamp, [MEMBER_TAG])) if stamp.has_whole_time() => (MEMBER, &[][..]),
            Some((stamp, [VALUE_TAG, len @ ..0x80, value @ ..]))
                if stamp.has_whole_time() && usize::from(*len) == value.len() =>
            {
                (VALUE, value)
            }
            Some((_, rest)) => (0, rest),
        };
        if let Some((stamp, _)) = split {
            out.push_difference(stamp.counter, self.base.counter);
            if (stamp.actor, stamp.time) != (self.base.actor, self.base.time) {
                head |= HAS_TIME;
                out.push(stamp.actor);
                out.push_difference(stamp.time, self.base.time);
            }
        }
        out.extend(payload);
        let lengths = [name.len() - shared, out.len - rest_at].map(|len| len as u8);
        out.bytes[..CELL_HEAD_BYTES].copy_from_slice(&[head | form | shared as u8, lengths[0], lengths[1]]);
    }

    /// Compares a cell with a name that has `common` bytes of the base's.
    #[inline(always)]
    fn order_of(self, cell: Cell<'b>, name: &[u8], common: usize) -> Ordering {
        let shared = usize::from(cell.head & SHARED);
        if shared > common {
            return self.name.get(common).cmp(&name.get(common));
        }
        let name = &name[shared..];
        if let (Some(own), Some(other)) = (cell.own.first(), name.first())
            && own != other
        {
            return own.cmp(other);
        }
        if cell.head & IS_POSITION == 0 {
            return cell.own.cmp(name);
        }
        let (steps, end) = name.split_at(cell.own.len().min(name.len()));
        cell.own.cmp(steps).then_with(|| self.position_end(self.stamp(cell).0.counter)[..].cmp(end))
    }

    /// Returns the index of the cell with this name, or that at which it would be inserted. It looks beside `guess` first.
    #[inline]
    pub(super) fn search(self, offsets: &Offsets, name: &[u8], guess: usize) -> Result<usize, usize> {
        let common = common_len(name, self.name);
        let (mut low, mut high) = (0, offsets.cells());
        let mut probe = guess.min(high.saturating_sub(1));
        while low < high {
            let is_at_guess = probe == guess;
            match self.order_of(self.cell_at(offsets.of(probe)), name, common) {
                Ordering::Equal => return Ok(probe),
                Ordering::Less => low = probe + 1,
                Ordering::Greater => high = probe,
            }
            probe = if is_at_guess && high == guess { guess.saturating_sub(1) } else { low.midpoint(high) };
        }
        Err(low)
    }
}

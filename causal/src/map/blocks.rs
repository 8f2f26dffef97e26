//! [`Block`], and the hashes of ranges of blocks, by which two devices find their differences without the log.
//!
//! The index has all live dots, so new values are found without hashes. Only what was removed is unknown, and that is a set of
//! dots. So the ranges are over dots and not over keys: a put changes one block, and a comparison reads no row.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::map::records::{self, BLOCKS, Cursor, Dots, Header, damaged, dot_key};
use crate::map::{Error, Storage, Writer, writer};
use crate::{Dot, MAX_COUNTER, Run};

const DOTS: u64 = u128::BITS as u64;
/// The number of parts of a range.
pub(super) const PARTS: usize = 16;

/// Names the dots of a writer from `128 * number` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct BlockId {
    pub(super) writer: Writer,
    pub(super) number: u64,
}

impl BlockId {
    pub(super) fn of(dot: &Dot<Writer>) -> Self {
        Self { writer: dot.actor, number: dot.counter / DOTS }
    }

    pub(super) fn read(self, storage: &dyn Storage) -> Result<Block, Error> {
        Ok(records::get(storage, &dot_key(BLOCKS, self.writer, self.number))?.unwrap_or_default())
    }

    /// Returns the numbers of the blocks that have these counters.
    pub(super) fn numbers(counters: Run) -> Run {
        Run { first: counters.first / DOTS, last: counters.last / DOTS }
    }

    /// Iterates over the dots whose bits are set.
    pub(super) fn dots(self, bits: u128) -> impl Iterator<Item = Dot<Writer>> {
        let offsets = (0..DOTS).filter(move |offset| bits >> offset & 1 == 1);
        let counters = offsets.map(move |offset| self.number.saturating_mul(DOTS).saturating_add(offset));
        counters
            .filter(|counter| (1..=MAX_COUNTER).contains(counter))
            .map(move |counter| Dot::new(self.writer, counter))
    }

    /// Returns where the block is among the ranges. A hash spreads the blocks evenly, however the writers share them.
    fn position(self) -> u64 {
        writer::hash(&Dot { actor: self.writer, counter: self.number })
    }
}

/// Tells which of 128 consecutive dots have a value. A block without any has no record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Block {
    pub(super) live: u128,
    /// The XOR of the hashes of the values.
    pub(super) hash: u64,
}

impl Block {
    pub(super) fn bit(dot: &Dot<Writer>) -> u128 {
        1 << (dot.counter % DOTS)
    }
}

/// Returns all dots that have a value.
pub(super) fn live_dots(storage: &dyn Storage, header: &Header) -> Result<Dots, Error> {
    let all = summarize(storage, header, &[(Range::default(), usize::MAX)])?;
    Ok(all.into_iter().flat_map(|summary| summary.blocks).flat_map(|(id, block)| id.dots(block.live)).collect())
}

/// The blocks whose positions begin with the same `depth` hexadecimal digits as `first`. The default has all blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Range {
    first: u64,
    depth: u8,
}

impl Range {
    /// Returns the number of bits below the digit that chooses a part, unless the range is a single position.
    fn shift(self) -> Option<u32> {
        60_u32.checked_sub(4 * u32::from(self.depth))
    }

    fn contains(self, position: u64) -> bool {
        (position ^ self.first).leading_zeros() >= 4 * u32::from(self.depth)
    }

    pub(super) fn part(self, digit: usize) -> Option<Self> {
        Some(Self { first: self.first | ((digit as u64) << self.shift()?), depth: self.depth + 1 })
    }
}

/// The content of a range on one device.
#[derive(Clone, Debug, Default)]
pub(super) struct Summary {
    pub(super) hashes: [u64; PARTS],
    pub(super) blocks: Vec<(BlockId, Block)>,
}

/// Summarizes disjoint ranges, and lists up to the given number of blocks of each.
///
/// It reads all blocks, and checks them against the header. A lost one would otherwise look like the removal of its values.
pub(super) fn summarize(
    storage: &dyn Storage,
    header: &Header,
    ranges: &[(Range, usize)],
) -> Result<Vec<Summary>, Error> {
    let by_first: BTreeMap<u64, usize> = ranges.iter().enumerate().map(|(at, (range, _))| (range.first, at)).collect();
    let mut summaries = alloc::vec![Summary::default(); ranges.len()];
    let mut total = 0;
    let mut cursor = Cursor::below(&[BLOCKS]);
    while let Some((writer, number, block)) = cursor.next_by_dot::<Block>(storage)? {
        total ^= block.hash;
        let id = BlockId { writer, number };
        let position = id.position();
        let Some((_, &at)) = by_first.range(..=position).next_back() else { continue };
        let (range, most) = ranges[at];
        if range.contains(position) {
            let digit = range.shift().map_or(0, |shift| (position >> shift) as usize % PARTS);
            summaries[at].hashes[digit] ^= block.hash;
            if summaries[at].blocks.len() < most {
                summaries[at].blocks.push((id, block));
            }
        }
    }
    if total != header.values_hash {
        return Err(damaged(&[BLOCKS]));
    }
    Ok(summaries)
}

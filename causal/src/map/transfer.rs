//! [`Transfer`], the progress of a sync from one device, and the pages that it has staged.
//!
//! The sender may write between two pages. Each page states facts that stay true: these dots had these values, and those are not
//! live. The transfer ends with a page after which the receiver knows the sender's whole clock. Then the staged facts add up to the
//! sender's state at that moment, so the clock covers no row that has not arrived, and no transaction is split.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use xxhash_rust::xxh3::xxh3_64;

use crate::ActorId;
use crate::map::blocks::{self, BlockId, Range};
use crate::map::clock::{Boundaries, latest_starts};
use crate::map::message::{MAX_RANGES, Page, Partial, Piece, RangeContent, Request};
use crate::map::records::{self, Cursor, Dots, STAGED, TRANSFERS, damaged};
use crate::map::writes::Writes;
use crate::map::{Clock, Error, Storage};

const PAGES: u8 = b'p';
const PIECES: u8 = b'q';

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Transfer {
    pub(super) sender: ActorId,
    /// The dots that this device had at the beginning, and those of the staged pages.
    pub(super) known: Dots,
    /// The sender's dots at its first and at its latest answer.
    pub(super) first_clock: Dots,
    pub(super) clock: Dots,
    /// The sender's dots whose entries of the log will not arrive.
    pub(super) unlogged: Dots,
    /// For each device, the first start that may not be folded, because the sender may lack it.
    limits: Boundaries,
    /// Whether this device could have a value that an unlogged write has replaced, and has not begun to look for it.
    may_compare: bool,
    /// The ranges that are still to be compared. The last ones are next.
    ranges: Vec<Range>,
    /// Known dots under which the sender has other values.
    again: Dots,
    /// The page of which some pieces have arrived.
    pub(super) partial: Option<Partial>,
    pages: u64,
}

fn transfer_key(sender: ActorId) -> Vec<u8> {
    [&[TRANSFERS][..], &sender.0.to_be_bytes()].concat()
}

impl Transfer {
    pub(super) fn new(sender: ActorId, known: Dots, limits: Boundaries) -> Self {
        Self {
            sender,
            may_compare: !known.is_empty(),
            known,
            first_clock: Dots::new(),
            clock: Dots::new(),
            unlogged: Dots::new(),
            limits,
            ranges: Vec::new(),
            again: Dots::new(),
            partial: None,
            pages: 0,
        }
    }

    pub(super) fn find(storage: &dyn Storage, sender: ActorId) -> Result<Option<Self>, Error> {
        let id = transfer_key(sender);
        match records::get::<Self>(storage, &id)? {
            // Its progress would be saved under another key, and the sync would never end.
            Some(transfer) if transfer.sender != sender => Err(damaged(&id)),
            found => Ok(found),
        }
    }

    pub(super) fn save(&self, writes: &mut Writes<'_>) -> Result<(), Error> {
        writes.set(&transfer_key(self.sender), self)
    }

    pub(super) fn delete(&self, writes: &mut Writes<'_>) -> Result<(), Error> {
        writes.delete_all(Cursor::below(&self.prefix(PAGES)))?;
        writes.delete_all(Cursor::below(&self.prefix(PIECES)))?;
        writes.delete(&transfer_key(self.sender))
    }

    fn prefix(&self, kind: u8) -> Vec<u8> {
        [&[STAGED][..], &self.sender.0.to_be_bytes(), &[kind]].concat()
    }

    fn staged_key(&self, kind: u8, number: u64) -> Vec<u8> {
        [&self.prefix(kind)[..], &number.to_be_bytes()].concat()
    }

    fn boundaries(&self) -> Boundaries {
        let mut boundaries = latest_starts(&self.known);
        for (device, boundary) in &mut boundaries {
            if let Some(&limit) = self.limits.get(device) {
                *boundary = limit.min(*boundary);
            }
        }
        boundaries
    }

    fn next_ranges(&self) -> &[Range] {
        &self.ranges[self.ranges.len().saturating_sub(MAX_RANGES)..]
    }

    pub(super) fn request(&self) -> Request {
        let known = Clock::fold(&self.known, &self.boundaries());
        if self.ranges.is_empty() {
            Request::Fetch { known, again: self.again.clone(), partial: self.partial }
        } else {
            Request::Compare { known, ranges: self.next_ranges().to_vec() }
        }
    }

    /// Folds less of these devices, of which a backup or a copy has started too. That was probably not long ago.
    pub(super) fn unfold(&mut self, devices: &[ActorId]) -> Result<(), Error> {
        let (latest, boundaries) = (latest_starts(&self.known), self.boundaries());
        if devices.is_empty() {
            return Err(Error::Malformed);
        }
        for device in devices {
            let Some(&boundary) = boundaries.get(device).filter(|it| **it > 0) else { return Err(Error::Malformed) };
            let step = (latest[device] - boundary).max(4).saturating_mul(4);
            self.limits.insert(*device, boundary.saturating_sub(step));
        }
        Ok(())
    }

    pub(super) fn begin_comparison(&mut self) {
        if core::mem::take(&mut self.may_compare) {
            self.ranges.push(Range::default());
        }
    }

    /// Compares the sender's ranges with this device's, and stages the removal of the values that the sender no longer has.
    pub(super) fn compare(&mut self, writes: &mut Writes<'_>, contents: &[RangeContent]) -> Result<(), Error> {
        let ranges = self.next_ranges().to_vec();
        if ranges.is_empty() || contents.len() != ranges.len() {
            return Err(Error::Malformed);
        }
        self.ranges.truncate(self.ranges.len() - ranges.len());
        let mut limited = Vec::new();
        for (range, content) in ranges.iter().zip(contents) {
            limited.push((*range, if matches!(content, RangeContent::Blocks(_)) { usize::MAX } else { 0 }));
        }
        let summaries = blocks::summarize(writes.storage(), &writes.header, &limited)?;

        let mut absent: Vec<(BlockId, u128)> = Vec::new();
        let mut differing = Dots::new();
        for ((range, content), own) in ranges.iter().zip(contents).zip(summaries) {
            match content {
                RangeContent::Hashes(hashes) => {
                    for (digit, (theirs, own)) in hashes.iter().zip(own.hashes).enumerate() {
                        // New values come from the index, so a part that is empty here needs no comparison.
                        if *theirs != own && own != 0 {
                            self.ranges.push(range.part(digit).ok_or(Error::Malformed)?);
                        }
                    }
                }
                RangeContent::Blocks(blocks) => {
                    for (id, own) in own.blocks {
                        let theirs = blocks.iter().find(|(other, _)| *other == id).map(|it| it.1).unwrap_or_default();
                        absent.push((id, own.live & !theirs.live));
                        if own.live == theirs.live && own.hash != theirs.hash {
                            differing.extend(id.dots(u128::MAX));
                        }
                    }
                }
            }
        }
        self.again.union(&differing.intersection(&self.clock));
        // In ascending order, each dot is appended.
        absent.sort_unstable();
        let absent: Dots = absent.into_iter().flat_map(|(id, bits)| id.dots(bits)).collect();
        // The sender has removed only what it has seen.
        self.stage(writes, &Page { covered: absent.intersection(&self.clock), ..Page::default() })
    }

    /// Takes in a piece, and returns its page once that is complete.
    pub(super) fn assemble(&mut self, writes: &mut Writes<'_>, piece: Piece) -> Result<Option<Page>, Error> {
        let Piece { after, bytes, is_last, .. } = piece;
        let partial = self.partial.take();
        if after.length > 0 && Some(after) != partial || bytes.is_empty() {
            return Err(Error::Malformed);
        }
        if after.length == 0 && partial.is_some() {
            writes.delete_all(Cursor::below(&self.prefix(PIECES)))?;
        }
        if !is_last {
            writes.set(&self.staged_key(PIECES, after.length), &bytes)?;
            self.partial = Some(Partial { length: after.length.saturating_add(bytes.len() as u64), ..after });
            return Ok(None);
        }

        let mut whole = Vec::new();
        while (whole.len() as u64) < after.length {
            let id = self.staged_key(PIECES, whole.len() as u64);
            let earlier: ByteBuf = records::get(writes.storage(), &id)?.ok_or_else(|| damaged(&id))?;
            whole.extend_from_slice(&earlier);
            writes.delete(&id)?;
        }
        whole.extend_from_slice(&bytes);
        if xxh3_64(&whole) != after.hash {
            return Err(Error::Malformed);
        }
        postcard::from_bytes(&whole).map(Some).map_err(|_| Error::Malformed)
    }

    /// Counts a page's dots as known.
    pub(super) fn advance(&mut self, page: &Page) -> Result<(), Error> {
        let mut wanted = self.clock.minus(&self.known);
        wanted.union(&self.again);
        let is_valid = wanted.covers(&page.covered)
            && wanted.is_empty() == page.covered.is_empty()
            && page.values.iter().all(|value| page.covered.contains(&value.dot))
            && page.log.iter().all(|(dot, replaced)| page.covered.contains(dot) && self.clock.covers(replaced));
        if !is_valid {
            return Err(Error::Malformed);
        }
        self.known.union(&page.covered);
        self.again = self.again.minus(&page.covered);
        Ok(())
    }

    pub(super) fn is_complete(&self) -> bool {
        self.known.covers(&self.clock) && self.again.is_empty() && self.ranges.is_empty()
    }

    pub(super) fn stage(&mut self, writes: &mut Writes<'_>, page: &Page) -> Result<(), Error> {
        if !page.covered.is_empty() {
            writes.set(&self.staged_key(PAGES, self.pages), page)?;
            self.pages = self.pages.saturating_add(1);
        }
        Ok(())
    }

    /// Removes a staged page from the storage, and returns it. Later records can then use its space.
    pub(super) fn unstage(&self, writes: &mut Writes<'_>, number: u64) -> Result<Option<Page>, Error> {
        if number >= self.pages {
            return Ok(None);
        }
        let id = self.staged_key(PAGES, number);
        let page = records::get(writes.storage(), &id)?.ok_or_else(|| damaged(&id))?;
        writes.delete(&id)?;
        Ok(Some(page))
    }
}

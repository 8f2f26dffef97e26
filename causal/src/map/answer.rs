//! The sending side of a sync. It keeps no state, so any request can be answered at any time.

use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_64;

use crate::map::blocks::{self, Block, BlockId, PARTS, Range};
use crate::map::clock::{Boundaries, latest_starts};
use crate::map::message::{
    Answer, Content, MAX_MESSAGE_BYTES, MAX_RANGES, Message as _, Page, Partial, Piece, RangeContent, Request, Value,
};
use crate::map::records::{
    BLOCKS, Cursor, Dots, Header, History, INDEX, Indexed, LOG, Row, damaged, row_key, to_postcard, value_hash,
};
use crate::map::storage::in_snapshot;
use crate::map::{Clock, Error, ReplicatedMap, Storage, Writer, journal};
use crate::{ActorId, Dot, Run};

/// An upper bound for the bytes of a dot or an interval in a page, with the lengths around it.
const DOT_BYTES: usize = 56;
/// How many entries of the log are sent as one.
const JOINED_ENTRIES: usize = 256;

impl<K, V, S: Storage> ReplicatedMap<K, V, S> {
    /// Answers a request of another device. It writes nothing, and decodes no value.
    ///
    /// # Errors
    /// [`Error::OtherMap`], [`Error::Malformed`] or [`Error::NewerFormat`]. [`Error::Damaged`] if the device asks for a row that
    /// the storage has lost.
    pub fn answer(&self, request: &[u8]) -> Result<Vec<u8>, Error> {
        in_snapshot(&self.store, || answer(&self.store, request))
    }
}

fn answer(storage: &dyn Storage, request_bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let header = Header::read(storage)?;
    let request = Request::decode(request_bytes, &header.name)?;
    let history = History::read(storage, &header)?;
    let mut answer = Answer {
        sender: header.device,
        request: xxh3_64(request_bytes),
        clock: Clock::fold(&Dots::new(), &Boundaries::new()),
        values_hash: header.values_hash,
        content: Content::Hello,
    };
    let own_devices = latest_starts(&history.seen);
    let (Request::Fetch { known, .. } | Request::Compare { known, .. }) = &request else {
        answer.clock = Clock::fold(&history.seen, &own_devices);
        return Ok(answer.encode(&header.name));
    };

    let theirs = known.unfold(&history.seen);
    let is_unreadable = |device: &ActorId| own_devices.contains_key(device) && !theirs.boundaries.contains_key(device);
    let unreadable: Vec<_> = known.folded_devices().filter(is_unreadable).collect();
    if !unreadable.is_empty() {
        answer.content = Content::Unfold(unreadable);
        return Ok(answer.encode(&header.name));
    }
    answer.clock = Clock::fold(&history.seen, &theirs.boundaries);

    let storage = &journal::settled(storage)?;
    if let Request::Compare { ranges, .. } = &request {
        answer.content = Content::Ranges(describe(storage, &header, ranges)?);
    } else if let Request::Fetch { again, partial, .. } = &request {
        let mut wanted = history.seen.minus(&theirs.dots);
        wanted.union(&again.intersection(&history.seen));
        let unlogged = history.truncated.minus(&theirs.dots);
        let envelope = to_postcard(&(&header.name, &answer, &unlogged)).len() + 2 * DOT_BYTES;
        let room = MAX_MESSAGE_BYTES.saturating_sub(envelope).max(MAX_MESSAGE_BYTES / 16);
        let page = to_postcard(&page(storage, &wanted, room)?);
        answer.content = Content::Piece(piece(&page, *partial, room, unlogged).into());
    }
    Ok(answer.encode(&header.name))
}

fn describe(storage: &dyn Storage, header: &Header, ranges: &[Range]) -> Result<Vec<RangeContent>, Error> {
    if ranges.len() > MAX_RANGES {
        return Err(Error::Malformed);
    }
    let limited: Vec<_> = ranges.iter().map(|range| (*range, PARTS + 1)).collect();
    let mut contents = Vec::new();
    for summary in blocks::summarize(storage, header, &limited)? {
        if summary.blocks.len() <= PARTS {
            contents.push(RangeContent::Blocks(summary.blocks));
        } else {
            contents.push(RangeContent::Hashes(summary.hashes));
        }
    }
    Ok(contents)
}

/// Returns the next piece of a page. If the page has changed since the receiver got its beginning, it begins again.
fn piece(page: &[u8], partial: Option<Partial>, room: usize, unlogged: Dots) -> Piece {
    let hash = xxh3_64(page);
    let start = match partial {
        Some(partial) if partial.hash == hash && partial.length < page.len() as u64 => partial.length as usize,
        _ => 0,
    };
    let end = page.len().min(start + room);
    let after = Partial { hash, length: start as u64 };
    Piece { unlogged, after, bytes: page[start..end].to_vec().into(), is_last: end == page.len() }
}

/// Returns the first of the wanted changes that fit into `room` bytes, and at least one.
pub(super) fn page(storage: &dyn Storage, wanted: &Dots, room: usize) -> Result<Page, Error> {
    let mut page = Page::default();
    let mut size = 0;
    let (mut block, mut has_skipped) = (None, false);
    for (writer, run) in wanted.runs() {
        size += DOT_BYTES;
        let mut covered = run;
        let mut live = Dots::new();
        let mut entries = Vec::new();
        let (mut index, mut log) = (Cursor::over(INDEX, *writer, run), Cursor::over(LOG, *writer, run));
        let mut next_live = index.next_by_dot::<Indexed>(storage)?;
        let mut next_logged = log.next_by_dot::<Dots>(storage)?;
        loop {
            let counters = [next_live.as_ref().map(|it| it.1), next_logged.as_ref().map(|it| it.1)];
            let Some(counter) = counters.into_iter().flatten().min() else { break };
            let dot = Dot::new(*writer, counter);
            let mut values = Vec::new();
            if let Some((_, _, indexed)) = next_live.take_if(|it| it.1 == counter) {
                // The index keeps a dot that this device has replaced until the log is truncated.
                if is_live(storage, &dot, &mut block)? {
                    values = values_of(storage, dot, &indexed)?;
                } else {
                    has_skipped = true;
                }
                next_live = index.next_by_dot(storage)?;
            }
            let mut replaced = None;
            if let Some((_, _, dots)) = next_logged.take_if(|it| it.1 == counter) {
                size += DOT_BYTES * (1 + dots.runs().count());
                replaced = Some((dot, dots));
                next_logged = log.next_by_dot(storage)?;
            }
            let values_size: usize = values.iter().map(|value| DOT_BYTES + value.key.len() + value.bytes.len()).sum();
            size += values_size;
            let is_first = page.values.is_empty() && page.log.is_empty() && entries.is_empty();
            if size > room && !is_first {
                // A large value goes first. Otherwise each new write of an earlier writer would take its turn, and drop its pieces.
                if values_size > room / 2 && live.is_empty() && entries.is_empty() {
                    let mut from_here = Dots::new();
                    from_here.insert_run(*writer, run);
                    return self::page(storage, &from_here, room);
                }
                covered.last = counter - 1;
                break;
            }
            if !values.is_empty() {
                live.insert(dot);
            }
            page.values.append(&mut values);
            entries.extend(replaced);
        }
        page.log.extend(entries.chunks(JOINED_ENTRIES).map(join));
        if covered.first <= covered.last {
            check_live(storage, *writer, covered, &live)?;
            page.covered.insert_run(*writer, covered);
        }
        if size > room {
            break;
        }
    }
    // A lost block would look the same.
    if has_skipped {
        blocks::summarize(storage, &Header::read(storage)?, &[])?;
    }
    Ok(page)
}

/// Returns whether a dot's block has it. `last` is the block that was read before.
fn is_live(storage: &dyn Storage, dot: &Dot<Writer>, last: &mut Option<(BlockId, Block)>) -> Result<bool, Error> {
    let id = BlockId::of(dot);
    let block = match *last {
        Some((last_id, block)) if last_id == id => block,
        _ => last.insert((id, id.read(storage)?)).1,
    };
    Ok(block.live & Block::bit(dot) != 0)
}

/// Joins entries of one writer under the last one's dot, which every device lacks that lacks an earlier one. The values of a key
/// that was written again and again then cost an interval, and not an entry each.
pub(super) fn join(entries: &[(Dot<Writer>, Dots)]) -> (Dot<Writer>, Dots) {
    let mut joined = Dots::new();
    for (_, replaced) in entries {
        joined.union(replaced);
    }
    (entries[entries.len() - 1].0, joined)
}

fn values_of(storage: &dyn Storage, dot: Dot<Writer>, indexed: &Indexed) -> Result<Vec<Value>, Error> {
    let mut values = Vec::new();
    let mut hash = 0;
    for (other, bytes) in Row::read(storage, &indexed.key)?.0 {
        if other == dot {
            hash ^= value_hash(&dot, &indexed.key, &bytes);
            values.push(Value { dot, key: indexed.key.clone(), bytes });
        }
    }
    if hash != indexed.hash {
        return Err(damaged(&row_key(&indexed.key)));
    }
    Ok(values)
}

/// Checks the live dots that the index has in an interval against the blocks. The receiver takes any other dot as removed.
fn check_live(storage: &dyn Storage, writer: Writer, counters: Run, indexed: &Dots) -> Result<(), Error> {
    let mut live = Dots::new();
    let mut cursor = Cursor::over(BLOCKS, writer, BlockId::numbers(counters));
    while let Some((writer, number, block)) = cursor.next_by_dot::<Block>(storage)? {
        let dots = BlockId { writer, number }.dots(block.live);
        live.extend(dots.filter(|dot| (counters.first..=counters.last).contains(&dot.counter)));
    }
    if live == *indexed { Ok(()) } else { Err(damaged(&[INDEX])) }
}

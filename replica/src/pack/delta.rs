//! The packed form of a delta. A write packs its events as it makes them, once for all recipients.
//!
//! ```text
//! delta   = needs context, first dot, changes to the end             their dots are consecutive
//! change  = tag:1 [key bytes] [kind:1 name bytes] [seen] [entry]
//! tag     = bits 0-1: partition, key, cell, next cell; bit 2: seen is one dot; bit 3: seen is a context; bit 4: there is an entry; bit 5: it is a patch
//!           bit 6, bit 7: it has no name, and is the list element that was pushed right after, or before, the previous one
//! ```
//! Actors are numbers in the table of the [bundle](super::bundle). Counters are relative to that of the change's dot.
//!
//! A *next cell* has the key and the kind of the change before it, and a time relative to that one's. So a command that writes
//! many elements names those once. Release 0.6.0 knows no such change.

use std::ops::Range;

use crdt::{Content, Tallies, Tally};

use crate::error::StoreError;
use crate::id::{Dot, Entry, Seen};
use crate::message::Change;
use crate::message::term::PackedDelta;
use crate::model::place::{CellId, CellKind, Place, PlaceRef};
use crate::model::position::Pushed;
use crate::pack::plain::{Payload, Single};
use crate::pack::{ActorTable, EPOCH, Packer, Unpacker, damaged};
use crate::vector_clock::{Context, MAX_RUN_EVENTS};

const PARTITION: u8 = 0;
const KEY: u8 = 1;
const CELL: u8 = 2;
const NEXT_CELL: u8 = 3;
const PLACE: u8 = 3;
const SEEN_DOT: u8 = 4;
const SEEN_CONTEXT: u8 = 8;
const ENTRY: u8 = 16;
/// Makes a release without patches refuse one.
const PATCH: u8 = 32;
const PUSHED_AFTER: u8 = 64;
const PUSHED_BEFORE: u8 = 128;
const PUSHED: u8 = PUSHED_AFTER | PUSHED_BEFORE;

/// A longer key is repeated, so that a short delta cannot unpack to a huge one.
const MAX_SHARED_KEY_BYTES: usize = 256;

/// A larger buffer is not kept for the next delta.
const KEPT_BYTES: usize = 64 * 1024;

/// An event that replaces at most one dot of a cell, with a plain entry or none.
#[derive(Clone, Copy)]
pub(crate) struct PlainChange<'c> {
    pub(crate) key: &'c [u8],
    pub(crate) cell: (CellKind, &'c [u8]),
    pub(crate) dot: Dot,
    pub(crate) replaced: Option<Dot>,
    pub(crate) entry: Option<&'c Single<'c>>,
}

impl PlainChange<'_> {
    pub(crate) fn place(&self) -> PlaceRef<'_> {
        PlaceRef::Cell(self.key, self.cell.0, self.cell.1)
    }

    pub(crate) fn to_change(self) -> Change {
        Change {
            place: Place::Cell(self.key.to_vec(), CellId { kind: self.cell.0, name: self.cell.1.to_vec() }),
            dot: self.dot,
            entry: self.entry.map(|single| single.to_entry()),
            seen: self.replaced.into_iter().collect(),
        }
    }
}

/// The last change of a cell, as far as a next cell refers to it.
#[derive(Clone, Copy, Debug)]
struct Previous<K> {
    key: K,
    kind: CellKind,
    position: Option<Pushed>,
    timestamp: u64,
}

/// The changes of the write in progress, and the actors of all that was packed since the table was last reset.
#[derive(Debug, Default)]
pub(crate) struct DeltaPacker {
    pub(crate) actors: ActorTable,
    pub(crate) changes: Vec<u8>,
    /// The first dot and the last counter.
    pub(crate) dots: Option<(Dot, u64)>,
    /// The runs of increments among the changes, for [`Written::own`](crate::Written::own).
    pub(crate) counter_runs: Vec<Seen>,
    /// Whether its recipients apply patches.
    pub(crate) takes_patches: bool,
    /// Whether they read next cells.
    pub(crate) takes_next_cells: bool,
    /// Its key is a part of `changes`.
    previous: Option<Previous<Range<usize>>>,
}

impl DeltaPacker {
    /// Begins the next delta.
    #[inline]
    pub(crate) fn clear(&mut self) {
        if self.changes.capacity() > KEPT_BYTES {
            self.changes = Vec::new();
        }
        self.truncate(0, None);
        self.counter_runs.clear();
    }

    /// Goes back to an earlier length of its changes, and its dots at that time.
    #[inline]
    pub(crate) fn truncate(&mut self, len: usize, dots: Option<(Dot, u64)>) {
        self.changes.truncate(len);
        self.dots = dots;
        self.previous = None;
    }

    /// Adds a change. `write_rest` packs what follows its place.
    #[inline]
    fn add(&mut self, tag: u8, place: PlaceRef<'_>, dot: Dot, write_rest: impl FnOnce(&mut Packer<'_>)) {
        let (first, last) = self.dots.get_or_insert((dot, dot.counter - 1));
        *last += 1;
        assert!(dot == Dot { counter: *last, ..*first }, "the dots of a delta are consecutive");
        let mut packer = Packer::new(&mut self.actors, std::mem::take(&mut self.changes));
        packer.last_counter = dot.counter;
        let previous = self.previous.take();
        match place {
            PlaceRef::Partition => packer.byte(tag | PARTITION),
            PlaceRef::Key(key) => {
                packer.byte(tag | KEY);
                packer.bytes(key);
            }
            PlaceRef::Cell(key, kind, name) => {
                let position = Pushed::of(name);
                match previous.filter(|it| it.kind == kind && packer.bytes[it.key.clone()] == *key) {
                    Some(previous) => {
                        let follows =
                            |is_after| position.is_some() && previous.position.map(|it| it.next(is_after)) == position;
                        let pushed = if follows(true) {
                            PUSHED_AFTER
                        } else if follows(false) {
                            PUSHED_BEFORE
                        } else {
                            0
                        };
                        packer.byte(tag | NEXT_CELL | pushed);
                        if pushed == 0 {
                            packer.bytes(name);
                        }
                        packer.last_timestamp = previous.timestamp;
                        self.previous = Some(Previous { position, ..previous });
                    }
                    None => {
                        packer.byte(tag | CELL);
                        packer.bytes(key);
                        if self.takes_next_cells && key.len() <= MAX_SHARED_KEY_BYTES {
                            let key = packer.bytes.len() - key.len()..packer.bytes.len();
                            self.previous = Some(Previous { key, kind, position, timestamp: EPOCH });
                        }
                        packer.byte(kind.code());
                        packer.bytes(name);
                    }
                }
            }
        }
        write_rest(&mut packer);
        self.previous.iter_mut().for_each(|previous| previous.timestamp = packer.last_timestamp);
        self.changes = packer.into_bytes();
    }

    fn add_counter_run(&mut self, dot: &Dot, tally: &Tally) {
        self.counter_runs.extend(Tallies::new([(dot, tally)], []).reset());
    }

    #[inline]
    pub(crate) fn add_plain(&mut self, change: &PlainChange<'_>) {
        let tag = change.replaced.map_or(0, |_| SEEN_DOT) | change.entry.map_or(0, |_| ENTRY);
        self.add(tag, change.place(), change.dot, |packer| {
            change.replaced.iter().for_each(|dot| packer.dot(dot));
            packer.last_counter = change.dot.counter;
            change.entry.into_iter().for_each(|single| packer.plain_entry(single));
        });
        if let Some(Single { payload: Payload::Tally(tally), .. }) = change.entry {
            self.add_counter_run(&change.dot, tally);
        }
    }

    pub(crate) fn add_change(&mut self, change: &Change) {
        let Change { place, dot, entry, seen } = change;
        let only_dot = (seen.len() == 1).then(|| seen.dots().next()).flatten();
        let seen_tag = only_dot.map_or(if seen.is_empty() { 0 } else { SEEN_CONTEXT }, |_| SEEN_DOT);
        let entry_tag = entry.as_ref().map_or(0, |_| if change.is_patch() { ENTRY | PATCH } else { ENTRY });
        self.add(seen_tag | entry_tag, place.borrowed(), *dot, |packer| {
            only_dot.iter().for_each(|dot| packer.dot(dot));
            if seen_tag == SEEN_CONTEXT {
                packer.context(seen);
            }
            packer.last_counter = dot.counter;
            entry.iter().for_each(|entry| packer.entry(entry));
        });
        if let Some(Entry { content: Content::Tally(tally), .. }) = entry {
            self.add_counter_run(dot, tally);
        }
    }

    /// Returns the changes, unless there are none.
    pub(crate) fn into_packed(self) -> Option<PackedDelta> {
        let (first, last) = self.dots?;
        Some(PackedDelta { actors: self.actors.actors().to_vec(), first, last, changes: self.changes })
    }

    /// Unpacks the changes.
    pub(crate) fn to_changes(&self) -> Vec<Change> {
        let reader = self.dots.map(|(next, _)| DeltaReader::new(&self.actors, &self.changes, next));
        reader.map_or(Ok(Vec::new()), DeltaReader::into_changes).expect("what this node has packed unpacks")
    }
}

impl PackedDelta {
    pub(crate) fn read<R>(&self, read: impl FnOnce(DeltaReader<'_>) -> R) -> R {
        read(DeltaReader::new(&ActorTable::for_reading(&self.actors), &self.changes, self.first))
    }

    pub(crate) fn to_changes(&self) -> Result<Vec<Change>, StoreError> {
        self.read(|reader| reader.into_changes())
    }
}

/// Reads the changes of a delta.
#[derive(Clone, Copy)]
pub(crate) struct DeltaReader<'b> {
    actors: &'b ActorTable,
    rest: &'b [u8],
    /// The dot of the next change.
    pub(crate) next: Dot,
    previous: Option<Previous<&'b [u8]>>,
}

impl<'b> Unpacker<'b> {
    /// Reads the start of a delta, and returns its dependencies and its changes.
    #[inline]
    pub(super) fn delta(mut self) -> Result<(Option<Box<Context>>, DeltaReader<'b>), StoreError> {
        let dependencies = match self.remaining {
            [0, rest @ ..] => {
                self.remaining = rest;
                None
            }
            _ => Some(Box::new(self.context()?)),
        };
        self.last_counter = 0;
        let next = self.dot()?;
        if self.is_at_end() {
            return Err(damaged("a delta has no changes"));
        }
        Ok((dependencies, DeltaReader::new(self.actors, self.remaining, next)))
    }
}

/// The cell of a change, and its name unless that is its position.
type NamedCell<'b> = (Previous<&'b [u8]>, Option<&'b [u8]>);

/// Returns whether a change with this tag may be plain.
#[inline]
fn may_be_plain(tag: u8) -> bool {
    matches!(tag & !(SEEN_DOT | ENTRY | PUSHED), CELL | NEXT_CELL)
}

impl<'b> DeltaReader<'b> {
    #[inline]
    fn new(actors: &'b ActorTable, rest: &'b [u8], next: Dot) -> Self {
        Self { actors, rest, next, previous: None }
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    fn unpacker(&self) -> Option<Unpacker<'b>> {
        let unpacker = Unpacker { last_counter: self.next.counter, ..Unpacker::new(self.actors, self.rest) };
        (self.next.counter <= MAX_RUN_EVENTS).then_some(unpacker)
    }

    /// Reads the cell of a change with this tag.
    #[inline(always)]
    fn cell(&self, tag: u8, unpacker: &mut Unpacker<'b>) -> Result<NamedCell<'b>, StoreError> {
        let cell = if tag & (PLACE | PUSHED) == CELL {
            let key = unpacker.slice()?;
            let kind = CellKind::from_code(unpacker.byte()?).ok_or_else(|| damaged("unknown cell kind"))?;
            Previous { key, kind, position: None, timestamp: EPOCH }
        } else {
            let previous = self.previous.filter(|it| tag & PLACE == NEXT_CELL && it.key.len() <= MAX_SHARED_KEY_BYTES);
            previous.ok_or_else(|| damaged("a change follows no cell"))?
        };
        unpacker.last_timestamp = cell.timestamp;
        let (position, name) = match (tag & PUSHED, cell.position) {
            (0, _) => unpacker.slice().map(|name| (Pushed::of(name), Some(name)))?,
            (PUSHED_AFTER | PUSHED_BEFORE, Some(last)) => (Some(last.next(tag & PUSHED == PUSHED_AFTER)), None),
            _ => return Err(damaged("an element follows no position")),
        };
        if cell.kind.is_single() && name != Some(&[]) {
            return Err(damaged("a value or TTL cell has a name"));
        }
        Ok((Previous { position, ..cell }, name))
    }

    /// Steps past a change that has been read to its end.
    #[inline(always)]
    fn advance(&mut self, unpacker: &Unpacker<'b>, cell: Option<Previous<&'b [u8]>>) {
        self.rest = unpacker.remaining;
        self.next.counter += 1;
        self.previous = cell.map(|cell| Previous { timestamp: unpacker.last_timestamp, ..cell });
    }

    /// Returns the key of the next change, if that may be plain.
    #[inline]
    pub(crate) fn next_plain_key(&self) -> Option<&'b [u8]> {
        self.next_key().filter(|_| may_be_plain(self.rest[0]))
    }

    /// Passes the next change to `apply` if it is plain, and steps past it if that returns `true`. Returns whether it has.
    #[inline]
    pub(crate) fn apply_plain(
        &mut self,
        apply: impl FnOnce(&PlainChange<'_>) -> Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        let Some(mut unpacker) = self.unpacker() else { return Ok(false) };
        let Some(tag) = unpacker.byte().ok().filter(|tag| may_be_plain(*tag)) else { return Ok(false) };
        let Ok((cell, name)) = self.cell(tag, &mut unpacker) else { return Ok(false) };
        let dot = self.next;
        let read_and_apply = || {
            let name = name.or_else(|| cell.position.as_ref().map(Pushed::name))?;
            let replaced = if tag & SEEN_DOT == 0 { None } else { Some(unpacker.dot().ok()?) };
            unpacker.last_counter = dot.counter;
            let apply = |entry: Option<&Single<'_>>| {
                apply(&PlainChange { key: cell.key, cell: (cell.kind, name), dot, replaced, entry })
            };
            if tag & ENTRY == 0 {
                Some(apply(None))
            } else {
                unpacker.plain_entry(dot, |single, _| apply(Some(single)))
            }
        };
        let is_applied = read_and_apply().unwrap_or(Ok(false))?;
        if is_applied {
            self.advance(&unpacker, Some(cell));
        }
        Ok(is_applied)
    }

    /// Unpacks the changes that are left.
    pub(crate) fn into_changes(mut self) -> Result<Vec<Change>, StoreError> {
        let mut changes = Vec::new();
        while !self.is_at_end() {
            changes.push(self.take_next()?);
        }
        Ok(changes)
    }

    /// Unpacks the next change, and those behind it that have the same key.
    pub(crate) fn take_of_next_key(&mut self) -> Result<Vec<Change>, StoreError> {
        let key = self.next_key();
        let mut changes = vec![self.take_next()?];
        while key.is_some() && self.next_key() == key {
            changes.push(self.take_next()?);
        }
        Ok(changes)
    }

    /// Returns the key of the next change, if there is one and it has a key.
    #[inline]
    fn next_key(&self) -> Option<&'b [u8]> {
        let mut unpacker = self.unpacker()?;
        match unpacker.byte().ok()? & PLACE {
            KEY | CELL => unpacker.slice().ok(),
            NEXT_CELL => self.previous.map(|previous| previous.key),
            _ => None,
        }
    }

    fn take_next(&mut self) -> Result<Change, StoreError> {
        let mut unpacker = self.unpacker().ok_or_else(|| damaged("a dot is out of range"))?;
        let tag = unpacker.byte()?;
        let (place, cell) = match tag & (PLACE | PUSHED) {
            PARTITION => (Place::Partition, None),
            KEY => (Place::Key(unpacker.bytes()?), None),
            _ => {
                let (cell, name) = self.cell(tag, &mut unpacker)?;
                let name = name.or_else(|| cell.position.as_ref().map(Pushed::name)).unwrap_or_default().to_vec();
                (Place::Cell(cell.key.to_vec(), CellId { kind: cell.kind, name }), Some(cell))
            }
        };
        let seen = match tag & !(PLACE | ENTRY | PATCH | PUSHED) {
            0 => Context::new(),
            SEEN_DOT => Context::from_iter([unpacker.dot()?]),
            SEEN_CONTEXT => unpacker.context()?,
            _ => return Err(damaged("invalid change tag")),
        };
        unpacker.last_counter = self.next.counter;
        let entry = (tag & ENTRY != 0).then(|| unpacker.entry()).transpose()?;
        let dot = self.next;
        self.advance(&unpacker, cell);
        Ok(Change { place, dot, entry, seen })
    }
}

#[cfg(test)]
mod tests {
    use crdt::Hlc;

    use super::*;
    use crate::id::{Actor, Incarnation, NodeId};
    use crate::model::position::Position;

    /// Returns the changes of one push of these many elements at either end.
    fn push(count: u64, is_at_tail: bool) -> Vec<Change> {
        let actor = Actor { node: NodeId(uuid::Uuid::from_u128(1)), incarnation: Incarnation(1) };
        let at = Hlc(1_790_000_000_000 << 16);
        let mut last = None::<Vec<u8>>;
        let change = |counter| {
            let dot = Dot { actor, counter };
            let position = if is_at_tail { Position::pushed_last } else { Position::pushed_first };
            let name = position(last.as_deref(), at, &dot).into_name();
            let place = Place::Cell(b"inbox".to_vec(), CellId::item(last.insert(name).clone()));
            let content = Content::Value { bytes: b"v".to_vec(), seen: Vec::new() };
            Change { place, dot, entry: Some(Entry { at, content }), seen: Context::new() }
        };
        (250..250 + count).map(change).collect()
    }

    fn packed(changes: &[Change]) -> DeltaPacker {
        let mut delta = DeltaPacker { takes_next_cells: true, ..DeltaPacker::default() };
        changes.iter().for_each(|change| delta.add_change(change));
        delta
    }

    #[test]
    fn further_element_of_a_push_takes_four_bytes_beside_its_value() {
        for is_at_tail in [true, false] {
            let [one, many] = [1, 11].map(|count| packed(&push(count, is_at_tail)));
            assert_eq!(many.changes.len() - one.changes.len(), 10 * 5);
            assert_eq!(many.to_changes(), push(11, is_at_tail));
        }
    }

    #[test]
    fn changed_delta_is_refused_or_reads_the_same_by_both_ways() {
        for seed in seeds::range(3_000) {
            let rng = &mut fastrand::Rng::with_seed(seed);
            let mut delta = packed(&push(4, rng.bool())).into_packed().unwrap();
            let at = rng.usize(..delta.changes.len());
            delta.changes[at] = rng.u8(..);
            let mut plain = Vec::new();
            delta.read(|mut reader| {
                let mut take = |change: &PlainChange<'_>| {
                    plain.push(change.to_change());
                    Ok(true)
                };
                while reader.apply_plain(&mut take).unwrap() {}
            });
            assert!(delta.to_changes().ok().is_none_or(|all| all.starts_with(&plain)), "seed {seed}");
        }
    }
}

//! The packed form of a delta. A write packs its events as it makes them, once for all recipients.
//!
//! ```text
//! delta   = needs context, first dot, changes to the end             their dots are consecutive
//! change  = tag:1 [key bytes] [kind:1 name bytes] [seen] [entry]
//! tag     = bits 0-1: partition, key, cell; bit 2: seen is one dot; bit 3: seen is a context; bit 4: there is an entry; bit 5: it is a patch
//! ```
//! Actors are numbers in the table of the [bundle](super::bundle). Each change is packed on its own, with counters
//! relative to that of its dot.

use crdt::{Content, Tallies, Tally};

use crate::error::StoreError;
use crate::id::{Dot, Entry, Seen};
use crate::message::Change;
use crate::message::term::PackedDelta;
use crate::model::place::{CellId, CellKind, Place, PlaceRef};
use crate::pack::plain::{Payload, Single};
use crate::pack::{ActorTable, Packer, Unpacker, damaged};
use crate::vector_clock::{Context, MAX_RUN_EVENTS};

const PARTITION: u8 = 0;
const KEY: u8 = 1;
const CELL: u8 = 2;
const PLACE: u8 = 3;
const SEEN_DOT: u8 = 4;
const SEEN_CONTEXT: u8 = 8;
const ENTRY: u8 = 16;
/// Makes a release without patches refuse one.
const PATCH: u8 = 32;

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
}

impl DeltaPacker {
    /// Begins the next delta.
    #[inline]
    pub(crate) fn clear(&mut self) {
        if self.changes.capacity() > KEPT_BYTES {
            self.changes = Vec::new();
        }
        self.changes.clear();
        self.dots = None;
        self.counter_runs.clear();
    }

    /// Adds a change. `write_rest` packs what follows its place.
    #[inline]
    fn add(&mut self, tag: u8, place: PlaceRef<'_>, dot: Dot, write_rest: impl FnOnce(&mut Packer<'_>)) {
        let (first, last) = self.dots.get_or_insert((dot, dot.counter - 1));
        *last += 1;
        assert!(dot == Dot { counter: *last, ..*first }, "the dots of a delta are consecutive");
        let mut packer = Packer::new(&mut self.actors, std::mem::take(&mut self.changes));
        packer.last_counter = dot.counter;
        match place {
            PlaceRef::Partition => packer.byte(tag | PARTITION),
            PlaceRef::Key(key) => {
                packer.byte(tag | KEY);
                packer.bytes(key);
            }
            PlaceRef::Cell(key, kind, name) => {
                packer.byte(tag | CELL);
                packer.bytes(key);
                packer.byte(kind.code());
                packer.bytes(name);
            }
        }
        write_rest(&mut packer);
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
        let reader = self.dots.map(|(next, _)| DeltaReader { actors: &self.actors, rest: &self.changes, next });
        reader.map_or(Ok(Vec::new()), DeltaReader::into_changes).expect("what this node has packed unpacks")
    }
}

impl PackedDelta {
    pub(crate) fn read<R>(&self, read: impl FnOnce(DeltaReader<'_>) -> R) -> R {
        read(DeltaReader { actors: &ActorTable::for_reading(&self.actors), rest: &self.changes, next: self.first })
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
        Ok((dependencies, DeltaReader { actors: self.actors, rest: self.remaining, next }))
    }

    #[inline(always)]
    fn cell_name(&mut self) -> Result<(CellKind, &'b [u8]), StoreError> {
        let kind = CellKind::from_code(self.byte()?).ok_or_else(|| damaged("unknown cell kind"))?;
        let name = Some(self.slice()?).filter(|name| name.is_empty() || !kind.is_single());
        Ok((kind, name.ok_or_else(|| damaged("a value or TTL cell has a name"))?))
    }
}

impl<'b> DeltaReader<'b> {
    pub(crate) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    fn unpacker(&self) -> Option<Unpacker<'b>> {
        let unpacker = Unpacker { last_counter: self.next.counter, ..Unpacker::new(self.actors, self.rest) };
        (self.next.counter <= MAX_RUN_EVENTS).then_some(unpacker)
    }

    /// Returns the key of the next change, if that may be plain.
    #[inline]
    pub(crate) fn next_plain_key(&self) -> Option<&'b [u8]> {
        let mut unpacker = self.unpacker()?;
        unpacker.byte().ok().filter(|tag| tag & !(SEEN_DOT | ENTRY) == CELL)?;
        unpacker.slice().ok()
    }

    /// Passes the next change to `apply` if it is plain, and steps past it if that returns `true`. Returns whether it has.
    #[inline]
    pub(crate) fn apply_plain(
        &mut self,
        apply: impl FnOnce(&PlainChange<'_>) -> Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        let Some(mut unpacker) = self.unpacker() else { return Ok(false) };
        let dot = self.next;
        let read_and_apply = || {
            let tag = unpacker.byte().ok().filter(|tag| tag & !(SEEN_DOT | ENTRY) == CELL)?;
            let key = unpacker.slice().ok()?;
            let cell = unpacker.cell_name().ok()?;
            let replaced = if tag & SEEN_DOT == 0 { None } else { Some(unpacker.dot().ok()?) };
            unpacker.last_counter = dot.counter;
            let apply = |entry: Option<&Single<'_>>| apply(&PlainChange { key, cell, dot, replaced, entry });
            if tag & ENTRY == 0 {
                Some(apply(None))
            } else {
                unpacker.plain_entry(dot, |single, _| apply(Some(single)))
            }
        };
        let is_applied = read_and_apply().unwrap_or(Ok(false))?;
        if is_applied {
            self.rest = unpacker.remaining;
            self.next.counter += 1;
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
        unpacker.byte().ok().filter(|tag| matches!(tag & PLACE, KEY | CELL))?;
        unpacker.slice().ok()
    }

    fn take_next(&mut self) -> Result<Change, StoreError> {
        let mut unpacker = self.unpacker().ok_or_else(|| damaged("a dot is out of range"))?;
        let tag = unpacker.byte()?;
        let place = match tag & PLACE {
            PARTITION => Place::Partition,
            KEY => Place::Key(unpacker.bytes()?),
            CELL => {
                let key = unpacker.bytes()?;
                let (kind, name) = unpacker.cell_name()?;
                Place::Cell(key, CellId { kind, name: name.to_vec() })
            }
            _ => return Err(damaged("invalid place tag")),
        };
        let seen = match tag & !(PLACE | ENTRY | PATCH) {
            0 => Context::new(),
            SEEN_DOT => Context::from_iter([unpacker.dot()?]),
            SEEN_CONTEXT => unpacker.context()?,
            _ => return Err(damaged("invalid change tag")),
        };
        unpacker.last_counter = self.next.counter;
        let entry = (tag & ENTRY != 0).then(|| unpacker.entry()).transpose()?;
        let dot = self.next;
        self.rest = unpacker.remaining;
        self.next.counter += 1;
        Ok(Change { place, dot, entry, seen })
    }
}

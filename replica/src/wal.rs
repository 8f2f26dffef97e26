//! The records of a write-ahead log, for shells that [keep one](crate::Core::use_wal).
//!
//! ```text
//! record = kind:1 key_len:4 value_len:4 key value checksum:4           numbers little-endian
//! kind   = 1 put, 2 remove, 3 remove all keys with this prefix, 5 put with events, 6 remove with events, 7 splice with events
//! value  = events_len:4 events value                                   for the kinds 5 to 7
//! event  = 1 node:16 incarnation:4 counter:4 place_len:4 place         a dot; without a place if no replica needs it
//!        | 2 count:1 keys:8 ..                                         the partition's keys: all, and by namespace
//!        | 3 count:4                                                   so many dots follow the last one, without places
//!        | 4 shared:1 len:1 rest                                       the next dot; its place starts as that of the last event 1
//! ```
//! The core leaves the checksum zero, for the shell to fill in. The shell may add records of other kinds.
//!
//! A change is one record: the new bytes of a cell or key, with its dot and the partition's counts. A partition's clock
//! and its log of dots reach the store at checkpoints, and [`Replay`](crate::Replay) rebuilds them in between.

pub(crate) mod splice;

use std::ops::Range;

use crate::id::{Actor, Dot, Incarnation, NodeId, PartitionId};
use crate::model::feed;
use crate::model::place::PlaceRef;
use crate::record;

const PUT: u8 = 1;
const REMOVE: u8 = 2;
const REMOVE_PREFIX: u8 = 3;
const PUT_WITH_EVENTS: u8 = 5;
const REMOVE_WITH_EVENTS: u8 = 6;
const SPLICE: u8 = 7;
const DOT: u8 = 1;
const COUNTS: u8 = 2;
const RUN: u8 = 3;
const NEXT: u8 = 4;

/// The length of a record's kind and lengths.
pub const HEADER_BYTES: usize = 9;
/// The length of the checksum at the end of a record.
pub const CHECKSUM_BYTES: usize = 4;

/// A change of the stored records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<'a> {
    /// The key of the record, or the prefix.
    pub key: &'a [u8],
    /// The new record, unless it is removed.
    pub value: Option<&'a [u8]>,
    /// Whether it removes all records whose keys start with `key`.
    pub is_prefix: bool,
    /// The events of the key's partition that precede it.
    pub(crate) events: &'a [u8],
    /// Whether `value` has only [splices](crate::Core::log_splices) of the record.
    pub(crate) is_splice: bool,
}

impl<'a> Change<'a> {
    /// Puts a record, or with `None` removes it.
    #[must_use]
    pub const fn edit(key: &'a [u8], value: Option<&'a [u8]>) -> Self {
        Self { key, value, is_prefix: false, events: &[], is_splice: false }
    }

    /// Removes all records with a prefix.
    #[must_use]
    pub const fn remove_prefix(prefix: &'a [u8]) -> Self {
        Self { is_prefix: true, ..Self::edit(prefix, None) }
    }

    /// Appends its record to a log.
    #[inline]
    pub fn write(&self, log: &mut Vec<u8>) {
        let value = self.value.unwrap_or_default();
        if self.events.is_empty() && !self.is_splice {
            let removal = if self.is_prefix { REMOVE_PREFIX } else { REMOVE };
            return Record { kind: self.value.map_or(removal, |_| PUT), key: self.key, value }.write(log);
        }
        let kind = self.value.map_or(REMOVE_WITH_EVENTS, |_| if self.is_splice { SPLICE } else { PUT_WITH_EVENTS });
        write_header(log, kind, self.key, 4 + self.events.len() + value.len());
        log.extend_from_slice(&(self.events.len() as u32).to_le_bytes());
        log.extend_from_slice(self.events);
        log.extend_from_slice(value);
        log.extend_from_slice(&[0; CHECKSUM_BYTES]);
    }
}

/// A record of any kind, whose checksum is not verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// Its kind.
    pub kind: u8,
    /// Its key.
    pub key: &'a [u8],
    /// Its value.
    pub value: &'a [u8],
}

#[inline]
fn write_header(log: &mut Vec<u8>, kind: u8, key: &[u8], value_len: usize) {
    let [a, b, c, d] = (key.len() as u32).to_le_bytes();
    let [e, f, g, h] = (value_len as u32).to_le_bytes();
    log.reserve(HEADER_BYTES + key.len() + value_len + CHECKSUM_BYTES);
    log.extend_from_slice(&[kind, a, b, c, d, e, f, g, h]);
    log.extend_from_slice(key);
}

impl<'a> Record<'a> {
    /// Returns the record at the start of these bytes, and its length.
    #[must_use]
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Option<(Self, usize)> {
        let (&[kind, a, b, c, d, e, f, g, h], rest) = bytes.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u32::from_le_bytes([a, b, c, d]) as usize)?;
        let (value, rest) = rest.split_at_checked(u32::from_le_bytes([e, f, g, h]) as usize)?;
        Some((Self { kind, key, value }, bytes.len() - rest.get(CHECKSUM_BYTES..)?.len()))
    }

    /// Appends it to a log.
    #[inline]
    pub fn write(&self, log: &mut Vec<u8>) {
        write_header(log, self.kind, self.key, self.value.len());
        log.extend_from_slice(self.value);
        log.extend_from_slice(&[0; CHECKSUM_BYTES]);
    }

    /// Returns its change, if it is a valid record of one.
    #[must_use]
    pub fn change(&self) -> Option<Change<'a>> {
        let (events, value) = match self.kind {
            PUT_WITH_EVENTS | REMOVE_WITH_EVENTS | SPLICE => take_counted(self.value)?,
            _ => (&[][..], self.value),
        };
        match (self.kind, value) {
            (PUT | PUT_WITH_EVENTS, _) => Some(Change { events, ..Change::edit(self.key, Some(value)) }),
            (REMOVE | REMOVE_WITH_EVENTS, []) => Some(Change { events, ..Change::edit(self.key, None) }),
            (SPLICE, _) => Some(Change { events, is_splice: true, ..Change::edit(self.key, Some(value)) }),
            (REMOVE_PREFIX, []) => Some(Change::remove_prefix(self.key)),
            _ => None,
        }
    }
}

/// Splits off the bytes that follow their length.
fn take_counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// The changes in a sequence of whole records.
#[derive(Clone, Copy, Debug)]
pub struct Changes<'a>(&'a [u8]);

impl<'a> Changes<'a> {
    /// Wraps the bytes of records.
    #[must_use]
    pub fn new(records: &'a [u8]) -> Self {
        Self(records)
    }

    /// Returns whether there is no record.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the changes in order.
    pub fn iter(self) -> impl Iterator<Item = Change<'a>> + Clone {
        let mut rest = self.0;
        let records = std::iter::from_fn(move || {
            let (record, len) = Record::parse(rest)?;
            rest = &rest[len..];
            Some(record)
        });
        records.filter_map(|record| record.change())
    }

    /// Iterates over the user keys that change, some repeatedly, except those that are [cleared](Changes::clears).
    pub fn keys(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        self.iter().filter_map(|change| record::client_key(change.key))
    }

    /// Iterates over the user keys whose records are stored, with their partitions.
    pub fn stored_keys(self) -> impl Iterator<Item = (PartitionId, &'a [u8])> {
        let puts = self.iter().filter(|change| change.value.is_some());
        puts.filter_map(|change| {
            record::client_key(change.key).and_then(|key| Some((record::partition_of_record(change.key)?, key)))
        })
    }

    /// Returns the size of the records.
    #[must_use]
    pub fn size_bytes(self) -> usize {
        self.0.len()
    }

    /// Iterates over the user keys whose records are written, if any change is a write rather than upkeep.
    pub fn written_keys(self) -> impl Iterator<Item = &'a [u8]> {
        let has_events = self.iter().any(|change| change.events.first() == Some(&DOT));
        let puts = self.iter().filter(move |change| has_events && change.value.is_some());
        puts.filter_map(|change| record::client_key(change.key))
    }

    /// Iterates over the [feeds](crate::Core::set_feeds) that change, by prefix and partition, some repeatedly.
    pub fn feeds(self) -> impl Iterator<Item = (&'a [u8], PartitionId)> {
        let prefix = |path| record::changed_key(path).and_then(feed::prefix_in);
        self.iter().filter_map(move |change| prefix(change.key).zip(record::partition_of_record(change.key)))
    }

    /// Returns whether all keys of a partition are removed by prefix.
    #[must_use]
    pub fn clears(self) -> bool {
        self.iter().any(|change| change.is_prefix && change.key.starts_with(b"K"))
    }
}

/// A change of a partition's clock or counts.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event<'a> {
    /// A dot, with the two parts of its record in the log of dots, unless that is empty.
    Dot(Dot, [&'a [u8]; 2]),
    /// The first and the last of consecutive dots that need no such record.
    Run(Dot, Dot),
    /// The number of keys, followed by that of each namespace but the default one.
    Counts(&'a [[u8; 8]]),
}

/// The length of a dot's event without its place.
const DOT_BYTES: usize = 29;

/// Returns the event of a dot whose place no replica needs.
#[inline]
fn dot_event(dot: &Dot) -> [u8; DOT_BYTES] {
    let mut event = [0; DOT_BYTES];
    event[0] = DOT;
    event[1..17].copy_from_slice(dot.actor.node.0.as_bytes());
    event[17..21].copy_from_slice(&dot.actor.incarnation.0.to_le_bytes());
    event[21..25].copy_from_slice(&(dot.counter as u32).to_le_bytes());
    event
}

/// Appends the event of a dot with its place.
#[inline]
pub(crate) fn write_dot(events: &mut Vec<u8>, dot: &Dot, place: PlaceRef<'_>) {
    events.extend_from_slice(&dot_event(dot));
    let start = events.len();
    record::write_place(events, place);
    let place_len = (events.len() - start) as u32;
    events[start - 4..start].copy_from_slice(&place_len.to_le_bytes());
}

/// Splits the event of a dot off these bytes. Returns the dot, its place, and the rest.
#[inline]
pub(crate) fn take_dot(bytes: &[u8]) -> Option<(Dot, &[u8], &[u8])> {
    let (node, rest) = bytes.strip_prefix(&[DOT])?.split_first_chunk()?;
    let (incarnation, rest) = rest.split_first_chunk()?;
    let (counter, rest) = rest.split_first_chunk()?;
    let (place, rest) = take_counted(rest)?;
    let node = NodeId(uuid::Uuid::from_bytes(*node));
    let actor = Actor { node, incarnation: Incarnation(u32::from_le_bytes(*incarnation)) };
    Some((Dot { actor, counter: u32::from_le_bytes(*counter).into() }, place, rest))
}

/// The events of one partition that no record has taken along yet.
#[derive(Debug, Default)]
pub(crate) struct Events {
    pub(crate) partition: u16,
    bytes: Vec<u8>,
    /// If they end with dots without places: the last of those, and the number that have followed the first.
    run: Option<(Dot, u32)>,
    /// The last dot with a place, and the last whole place in `bytes`.
    placed: Option<(Dot, Range<usize>)>,
}

#[inline]
fn follows(dot: &Dot, last: &Dot) -> bool {
    dot.counter == last.counter + 1 && dot.actor == last.actor
}

impl Events {
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.run = None;
        self.placed = None;
    }

    /// Adds the [event](write_dot) of a dot with its place. It `may_join` the one before it.
    #[inline]
    pub(crate) fn add_dot(&mut self, dot: Dot, event: &[u8], may_join: bool) {
        self.run = None;
        let place = &event[DOT_BYTES..];
        if let Some((last, whole)) = &mut self.placed
            && follows(&dot, last)
            && let shared = record::common_len(place, &self.bytes[whole.clone()]).min(u8::MAX.into())
            && let Ok(len) = u8::try_from(place.len() - shared)
        {
            last.counter += 1;
            self.bytes.extend_from_slice(&[NEXT, shared as u8, len]);
            return self.bytes.extend_from_slice(&place[shared..]);
        }
        self.bytes.extend_from_slice(event);
        self.placed = may_join.then_some((dot, self.bytes.len() - place.len()..self.bytes.len()));
    }

    /// Adds a dot whose place no replica needs. It `may_join` a run of such dots.
    #[inline]
    pub(crate) fn add_bare_dot(&mut self, dot: Dot, may_join: bool) {
        let Some((last, count)) = self.run.as_mut().filter(|(last, _)| follows(&dot, last)) else {
            self.placed = None;
            self.bytes.extend_from_slice(&dot_event(&dot));
            self.run = may_join.then_some((dot, 0));
            return;
        };
        if *count == 0 {
            self.bytes.extend_from_slice(&[RUN, 0, 0, 0, 0]);
        }
        last.counter += 1;
        *count += 1;
        *self.bytes.last_chunk_mut().expect("a run ends with its count") = count.to_le_bytes();
    }

    pub(crate) fn add_counts(&mut self, live_keys: u64, by_namespace: &[u64]) {
        self.run = None;
        self.bytes.extend_from_slice(&[COUNTS, 1 + by_namespace.len() as u8]);
        self.bytes.extend_from_slice(&live_keys.to_le_bytes());
        by_namespace.iter().for_each(|keys| self.bytes.extend_from_slice(&keys.to_le_bytes()));
    }
}

/// Iterates over the events of a change, up to the first that is malformed.
pub(crate) fn events<'a>(change: &Change<'a>) -> impl Iterator<Item = Event<'a>> + use<'a> {
    let mut bytes = change.events;
    let mut last = None;
    std::iter::from_fn(move || match bytes {
        [DOT, ..] => {
            let (dot, place, rest) = take_dot(bytes)?;
            bytes = rest;
            last = Some((dot, place));
            Some(Event::Dot(dot, [place, &[]]))
        }
        [NEXT, shared, len, rest @ ..] => {
            let (dot, whole) = last.as_mut()?;
            let own;
            (own, bytes) = rest.split_at_checked(usize::from(*len))?;
            dot.counter += 1;
            Some(Event::Dot(*dot, [whole.get(..usize::from(*shared))?, own]))
        }
        [RUN, rest @ ..] => {
            let (count, rest) = rest.split_first_chunk()?;
            bytes = rest;
            let (first, _) = last.take()?;
            Some(Event::Run(first, Dot { counter: first.counter + u64::from(u32::from_le_bytes(*count)), ..first }))
        }
        [COUNTS, count, rest @ ..] => {
            let counts;
            (counts, bytes) = rest.split_at_checked(usize::from(*count) * 8)?;
            Some(Event::Counts(counts.as_chunks().0))
        }
        _ => None,
    })
}

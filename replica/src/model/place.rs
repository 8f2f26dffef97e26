//! Cell kinds and ids, and the scopes of events: a cell, a key or a partition.

use crdt::Content;
use crdt::rules::Label;
use serde::{Deserialize, Serialize};

use crate::digest::{OFFSET, fold, mix};
use crate::id::{Cell, Dot, Entry};

/// The kind of a cell. A key that has several kinds shows the first in this order as its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CellKind {
    /// The one value of a string.
    Value,
    /// A member of a set.
    Member,
    /// A field of a hash.
    Field,
    /// A member of a sorted set, with its score.
    Score,
    /// An element of a list. The cell names sort in list order.
    Item,
    /// The TTLs of the key. There is one such cell, and it alone does not make the key exist.
    Deadline,
    /// An entry of a stream, named by its id.
    Entry,
    /// Application data attached to a key, such as the progress of consumer groups. Notes alone do not make the key
    /// exist, and are removed with it.
    Note,
    /// A creation of a document, whose contents the application keeps in notes.
    Document,
}

impl CellKind {
    /// The kinds of which a key has many cells.
    pub const COLLECTIONS: [Self; 5] = [Self::Member, Self::Field, Self::Score, Self::Item, Self::Entry];
    /// The kinds whose cells a key counts.
    const COUNTED: [Self; 6] = [Self::Member, Self::Field, Self::Score, Self::Item, Self::Entry, Self::Document];
    const ALL: [Self; 9] = [
        Self::Value,
        Self::Member,
        Self::Field,
        Self::Score,
        Self::Item,
        Self::Deadline,
        Self::Entry,
        Self::Note,
        Self::Document,
    ];

    /// The byte that encodes the kind in records and messages.
    pub(crate) fn code(self) -> u8 {
        self as u8
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::ALL.get(usize::from(code)).copied()
    }

    /// Returns whether a key has at most one cell of this kind, without a name.
    pub(crate) fn is_single(self) -> bool {
        matches!(self, Self::Value | Self::Deadline)
    }

    /// Returns whether a cell of this kind alone makes a key exist.
    #[must_use]
    pub fn makes_key(self) -> bool {
        !matches!(self, Self::Deadline | Self::Note)
    }

    /// Returns whether cells of this kind can have siblings that a client resolves.
    pub(crate) fn may_have_siblings(self) -> bool {
        self != Self::Member && self.makes_key()
    }
}

/// The number of present cells of each collection kind in a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WireCounts", into = "WireCounts")]
pub struct Counts([u64; CellKind::COUNTED.len()]);

/// [`Counts`] in a message. The number of documents is in the high bits of the last number.
#[derive(Serialize, Deserialize)]
struct WireCounts([u64; CellKind::COLLECTIONS.len()]);

const DOCUMENTS_SHIFT: u32 = 48;

impl From<Counts> for WireCounts {
    fn from(Counts([members, fields, scores, items, entries, documents]): Counts) -> Self {
        Self([members, fields, scores, items, entries | documents.min(u16::MAX.into()) << DOCUMENTS_SHIFT])
    }
}

impl From<WireCounts> for Counts {
    fn from(WireCounts([members, fields, scores, items, last]): WireCounts) -> Self {
        Self([members, fields, scores, items, last & ((1 << DOCUMENTS_SHIFT) - 1), last >> DOCUMENTS_SHIFT])
    }
}

impl Counts {
    fn position(kind: CellKind) -> Option<usize> {
        CellKind::COUNTED.iter().position(|other| *other == kind)
    }

    /// Returns the count for a kind; 0 for a kind that is not a collection.
    #[must_use]
    pub fn of(&self, kind: CellKind) -> u64 {
        Self::position(kind).map_or(0, |at| self.0[at])
    }

    pub(crate) fn of_mut(&mut self, kind: CellKind) -> Option<&mut u64> {
        Self::position(kind).map(|at| &mut self.0[at])
    }

    /// In the order of [`Counts::iter`].
    pub(crate) fn all_mut(&mut self) -> &mut [u64] {
        &mut self.0
    }

    /// Kinds with their counts, those that are 0 among them, in the order in which they are shown.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (CellKind, u64)> {
        CellKind::COUNTED.into_iter().zip(self.0)
    }

    /// The type that a key with these counts shows. `has_value`: it also has a string value.
    pub(crate) fn visible_kind(&self, has_value: bool) -> Option<CellKind> {
        let value = has_value.then_some(CellKind::Value);
        value.or_else(|| self.iter().find(|(_, count)| *count > 0).map(|(kind, _)| kind))
    }

    /// The number of kinds present.
    pub(crate) fn kinds(&self, has_value: bool) -> u8 {
        u8::from(has_value) + self.0.iter().filter(|count| **count > 0).count() as u8
    }
}

/// The id of a cell within its key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CellId {
    /// The kind of cell.
    pub kind: CellKind,
    /// The cell's name; empty for [`CellKind::Value`] and [`CellKind::Deadline`].
    #[serde(with = "serde_bytes")]
    pub name: Vec<u8>,
}

impl CellId {
    /// The value of a string.
    #[must_use]
    pub fn value() -> Self {
        Self { kind: CellKind::Value, name: Vec::new() }
    }

    /// A member of a set.
    #[must_use]
    pub fn member(name: impl Into<Vec<u8>>) -> Self {
        Self { kind: CellKind::Member, name: name.into() }
    }

    /// A field of a hash.
    #[must_use]
    pub fn field(name: impl Into<Vec<u8>>) -> Self {
        Self { kind: CellKind::Field, name: name.into() }
    }

    /// A member of a sorted set.
    #[must_use]
    pub fn score(member: impl Into<Vec<u8>>) -> Self {
        Self { kind: CellKind::Score, name: member.into() }
    }

    /// An element of a list, by its position.
    #[must_use]
    pub fn item(position: impl Into<Vec<u8>>) -> Self {
        Self { kind: CellKind::Item, name: position.into() }
    }

    /// An entry of a stream, by its id.
    #[must_use]
    pub fn entry(id: impl Into<Vec<u8>>) -> Self {
        Self { kind: CellKind::Entry, name: id.into() }
    }

    /// The TTL cell of a key.
    #[must_use]
    pub fn deadline() -> Self {
        Self { kind: CellKind::Deadline, name: Vec::new() }
    }
}

/// The scope of an event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    /// Everything in the partition.
    Partition,
    /// Everything of a key.
    Key(#[serde(with = "serde_bytes")] Vec<u8>),
    /// One cell of a key.
    Cell(#[serde(with = "serde_bytes")] Vec<u8>, CellId),
}

/// A [`Place`] that borrows its names.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PlaceRef<'p> {
    Partition,
    Key(&'p [u8]),
    Cell(&'p [u8], CellKind, &'p [u8]),
}

impl Place {
    #[inline]
    pub(crate) fn borrowed(&self) -> PlaceRef<'_> {
        match self {
            Place::Partition => PlaceRef::Partition,
            Place::Key(key) => PlaceRef::Key(key),
            Place::Cell(key, id) => PlaceRef::Cell(key, id.kind, &id.name),
        }
    }

    /// Returns the key, or `None` for the whole partition.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        match self {
            Place::Partition => None,
            Place::Key(key) | Place::Cell(key, _) => Some(key),
        }
    }

    /// The total length of the key and the cell name.
    pub(crate) fn name_bytes(&self) -> usize {
        match self {
            Place::Partition => 0,
            Place::Key(key) => key.len(),
            Place::Cell(key, cell) => key.len() + cell.name.len(),
        }
    }
}

/// The digest of one cell's live dots; 0 if it has none, so that absent and empty cells agree. Counter resets are left
/// out, because each replica discards them at its own time.
pub(crate) fn cell_digest(id: &CellId, live: &Cell) -> u64 {
    let is_included = |(dot, entry): &(&Dot, &Entry)| {
        !matches!(entry.content, Content::Reset { .. }) || Label::field_ttl(dot, entry).is_some()
    };
    let mut entries = live.iter().filter(is_included).peekable();
    if entries.peek().is_none() {
        return 0;
    }
    let start = fold(fold(OFFSET, &[id.kind as u8]), &id.name);
    mix(entries.fold(start, |hash, (dot, _)| {
        let hash = fold(hash, dot.actor.node.0.as_bytes());
        fold(fold(hash, &dot.actor.incarnation.0.to_le_bytes()), &dot.counter.to_le_bytes())
    }))
}

/// The XOR of the [digests](cell_digest) of a cell with the one live dot and with the other.
#[inline]
pub(crate) fn dot_digest((kind, name): (CellKind, &[u8]), dots: [Option<&Dot>; 2]) -> u64 {
    let start = fold(fold(OFFSET, &[kind as u8]), name);
    let of_actor = |dot: &Dot| fold(fold(start, dot.actor.node.0.as_bytes()), &dot.actor.incarnation.0.to_le_bytes());
    let finish = |hash, dot: &Dot| mix(fold(hash, &dot.counter.to_le_bytes()));
    match dots {
        [Some(one), Some(other)] => {
            let hash = of_actor(one);
            finish(hash, one) ^ finish(if one.actor == other.actor { hash } else { of_actor(other) }, other)
        }
        [one, other] => one.or(other).map_or(0, |dot| finish(of_actor(dot), dot)),
    }
}

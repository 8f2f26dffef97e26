//! Plain records, read and written without an allocation. The format is that of [`key`](super::key).
//!
//! A cell is *plain* if it has one live dot and no residual. A key is plain if it has no residual, and is either a string
//! with a plain cell or has cells of one kind. Nearly all records are. Any other, or a damaged one, parses as `None`.

use crdt::{Content, Hlc, Tally};

use crate::id::{Dot, Entry, Seen};
use crate::model::place::CellKind;
use crate::pack::key::{HAS_CELLS, HAS_TTL, ONE_DOT};
use crate::pack::{ActorTable, Packer, Totals, Unpacker};
use crate::record::VERSION;

/// The tags of contents.
const VALUE: u8 = 0;
const MEMBER: u8 = 1;
const WHOLE_TALLY: u8 = 2;
const LABELLED_VALUE: u8 = 4 | 8;

/// The content of a plain cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload<'r> {
    Value(&'r [u8]),
    Member,
    /// A tally of whole numbers.
    Tally(&'r Tally),
    /// A value with one label, as a TTL is.
    Labelled(&'r [u8], &'r Seen),
}

/// The one entry of a plain cell.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Single<'r> {
    pub(crate) dot: Dot,
    pub(crate) at: Hlc,
    pub(crate) payload: Payload<'r>,
}

impl<'r> Single<'r> {
    /// Borrows a value or tally that [`Single::to_entry`] has given.
    pub(crate) fn of(dot: Dot, entry: &'r Entry) -> Option<Self> {
        let payload = match &entry.content {
            Content::Value { bytes, seen } if seen.is_empty() => Payload::Value(bytes),
            Content::Tally(tally) => Payload::Tally(tally),
            _ => return None,
        };
        Some(Self { dot, at: entry.at, payload })
    }

    pub(crate) fn to_entry(self) -> Entry {
        let content = match self.payload {
            Payload::Value(bytes) => Content::Value { bytes: bytes.to_vec(), seen: Vec::new() },
            Payload::Member => Content::Member,
            Payload::Tally(tally) => Content::Tally(*tally),
            Payload::Labelled(bytes, label) => Content::Value { bytes: bytes.to_vec(), seen: vec![label.clone()] },
        };
        Entry { at: self.at, content }
    }
}

/// A plain key's record, without its value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Head {
    /// The kind and the number of its present members, fields or elements.
    pub(crate) present: Option<(CellKind, u64)>,
    pub(crate) has_ttl: bool,
    /// The number of its separate records, and the XOR of their digests.
    pub(crate) cell_count: u64,
    pub(crate) digest: u64,
}

impl Unpacker<'_> {
    /// Passes the entry of a plain cell that ends the record to `read`.
    #[inline]
    fn single<R>(&mut self, read: impl FnOnce(&Single<'_>) -> R) -> Option<R> {
        let dot = self.dot().ok()?;
        self.plain_entry(dot, |single, is_at_end| is_at_end.then(|| read(single)))?
    }

    /// Passes the entry of a dot to `read` if it is plain, with whether all bytes are read.
    #[inline]
    pub(super) fn plain_entry<R>(&mut self, dot: Dot, read: impl FnOnce(&Single<'_>, bool) -> R) -> Option<R> {
        let at = self.timestamp().ok()?;
        let (tally, label);
        let payload = match self.byte().ok()? {
            VALUE => Payload::Value(self.slice().ok()?),
            MEMBER => Payload::Member,
            WHOLE_TALLY => {
                tally = self.tally(Totals::Whole).ok()?;
                Payload::Tally(&tally)
            }
            LABELLED_VALUE => {
                let value = self.slice().ok()?;
                self.byte().ok().filter(|marks| *marks == 1)?;
                label = Seen { run: self.dot().ok()?, mark: self.mark(Totals::Fractional).ok()? };
                Payload::Labelled(value, &label)
            }
            _ => return None,
        };
        Some(read(&Single { dot, at, payload }, self.is_at_end()))
    }
}

/// Passes the entry of a plain cell's record to `read`.
#[inline]
pub(crate) fn read_cell<R>(record: &[u8], actors: &ActorTable, read: impl FnOnce(&Single<'_>) -> R) -> Option<R> {
    Unpacker::new(actors, record.strip_prefix(&[VERSION, ONE_DOT])?).single(read)
}

/// Fills an empty head from a plain key's record, and passes its value to `read` if it has one.
#[inline]
pub(crate) fn read_key(
    record: &[u8],
    actors: &ActorTable,
    head: &mut Head,
    read: impl FnOnce(&Single<'_>),
) -> Option<()> {
    let [VERSION, flags, rest @ ..] = record else { return None };
    let mut unpacker = Unpacker::new(actors, rest);
    if *flags != 0 {
        (flags & !HAS_TTL == HAS_CELLS).then_some(())?;
        head.has_ttl = flags & HAS_TTL != 0;
        if let kinds @ 1.. = unpacker.byte().ok()? {
            let kind =
                CellKind::COLLECTIONS.get(kinds.trailing_zeros() as usize).filter(|_| kinds.is_power_of_two())?;
            head.present = Some((*kind, unpacker.number().ok().filter(|count| *count > 0)?));
        }
        head.cell_count = unpacker.number().ok()?;
        head.digest = u64::from_le_bytes(unpacker.array().ok()?);
    }
    match unpacker.byte().ok()? {
        0 => (unpacker.is_at_end() && head.cell_count > 0).then_some(()),
        ONE_DOT if head.cell_count == u64::from(head.has_ttl) && head.present.is_none() => unpacker.single(read),
        _ => None,
    }
}

impl Packer<'_> {
    #[inline]
    fn single(&mut self, single: &Single<'_>) {
        self.byte(ONE_DOT);
        self.dot(&single.dot);
        self.plain_entry(single);
    }

    #[inline]
    pub(super) fn plain_entry(&mut self, single: &Single<'_>) {
        self.timestamp(single.at);
        match single.payload {
            Payload::Value(bytes) => {
                self.byte(VALUE);
                self.bytes(bytes);
            }
            Payload::Member => self.byte(MEMBER),
            Payload::Tally(tally) => {
                self.byte(WHOLE_TALLY);
                self.tally(tally, Totals::Whole);
            }
            Payload::Labelled(bytes, label) => {
                debug_assert!(!label.mark.total.is_whole(), "a label is in the fraction of its mark");
                self.byte(LABELLED_VALUE);
                self.bytes(bytes);
                self.seen(std::slice::from_ref(label), Totals::Fractional);
            }
        }
    }
}

/// Appends the record of a plain cell.
#[inline]
pub(crate) fn write_cell(out: &mut Vec<u8>, single: &Single<'_>, actors: &mut ActorTable) {
    let mut packer = Packer::new(actors, std::mem::take(out));
    packer.byte(VERSION);
    packer.single(single);
    *out = packer.into_bytes();
}

/// Appends the record of a plain key.
#[inline]
pub(crate) fn write_key(out: &mut Vec<u8>, head: &Head, value: Option<&Single<'_>>, actors: &mut ActorTable) {
    let mut packer = Packer::new(actors, std::mem::take(out));
    if head.present.is_none() && (head.cell_count | head.digest) == 0 {
        packer.array([VERSION, 0]);
    } else {
        let bit = |(kind, _)| CellKind::COLLECTIONS.iter().position(|known| *known == kind);
        let kinds = head.present.and_then(bit).map_or(0, |bit| 1 << bit);
        packer.array([VERSION, HAS_CELLS | if head.has_ttl { HAS_TTL } else { 0 }, kinds]);
        head.present.into_iter().for_each(|(_, count)| packer.number(count));
        packer.number(head.cell_count);
        packer.array(head.digest.to_le_bytes());
    }
    match value {
        Some(value) => packer.single(value),
        None => packer.byte(0),
    }
    *out = packer.into_bytes();
}

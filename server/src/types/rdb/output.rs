//! Writes the RDB format, in the plain encodings that every Redis since 5 and Valkey load.

mod spool;
mod stream;

use std::io::{self, Seek, Write};

use crc::Digest;
use replica::CellKind;
pub(crate) use spool::{Element, Spool};

use crate::base::config::save::RdbTarget;
use crate::types::dump::parse_score;
use crate::types::rdb::VALKEY_VERSION;
use crate::types::rdb::input::CHECKSUM;

/// The versions of Redis 5 to 6.2, of 7.0, which has functions and the counters of streams, and of 7.4, which has TTLs of
/// fields.
pub(crate) const OLDEST_VERSION: u16 = 9;
pub(crate) const DEFAULT_VERSION: u16 = 10;
pub(crate) const FIELD_TTL_VERSION: u16 = 12;

pub(super) const LIBRARY: u8 = 0xf5;

/// The points in which the formats of servers differ.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialect {
    pub(crate) version: u16,
    /// The version to which a file rises if a hash has TTLs of fields. Redis and Valkey do not read each other's.
    pub(crate) field_ttl_version: Option<u16>,
    /// Whether an item of a listpack with one of three lengths has a further byte, as before Redis 8.8 and Valkey 9.1. No version number
    /// tells of that, and a server that expects the other form crashes.
    pads_lengths: bool,
    /// Whether the user has named the server.
    pub(crate) is_chosen: bool,
}

impl Dialect {
    /// Without a target, it is that of the current Redis.
    pub(crate) fn of_target(target: Option<RdbTarget>) -> Self {
        let is_at_least = |redis, valkey| target.is_none_or(|target| target.is_at_least(redis, valkey));
        let field_ttl_version =
            if target.is_some_and(|target| target.is_valkey) { VALKEY_VERSION } else { FIELD_TTL_VERSION };
        Self {
            version: if is_at_least((7, 0), (7, 0)) { DEFAULT_VERSION } else { OLDEST_VERSION },
            field_ttl_version: is_at_least((7, 4), (9, 0)).then_some(field_ttl_version),
            pads_lengths: !is_at_least((8, 8), (9, 1)),
            is_chosen: target.is_some(),
        }
    }

    /// Returns that of the Redis which introduced a version.
    pub(crate) fn of_version(version: u16) -> Self {
        Self {
            version,
            field_ttl_version: (version >= FIELD_TTL_VERSION).then_some(version),
            pads_lengths: true,
            is_chosen: false,
        }
    }
}

/// The basic encodings.
trait Output: Write {
    fn length(&mut self, length: u64) -> io::Result<()> {
        match length {
            ..0x40 => self.write_all(&[length as u8]),
            0x40..0x4000 => self.write_all(&(length as u16 | 0x4000).to_be_bytes()),
            0x4000..=0xffff_ffff => self.write_all(&[&[0x80][..], &(length as u32).to_be_bytes()].concat()),
            _ => self.write_all(&[&[0x81][..], &length.to_be_bytes()].concat()),
        }
    }

    fn u64_le(&mut self, number: u64) -> io::Result<()> {
        self.write_all(&number.to_le_bytes())
    }

    fn string(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.length(bytes.len() as u64)?;
        self.write_all(bytes)
    }
}

impl<W: Write + ?Sized> Output for W {}

/// Returns the payload of `FUNCTION DUMP`.
pub(crate) fn libraries_payload<'c>(sources: impl Iterator<Item = &'c [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in sources {
        out.push(LIBRARY);
        // Writing into memory does not fail.
        let _ = out.string(code);
    }
    out.extend(DEFAULT_VERSION.to_le_bytes());
    out.extend(CHECKSUM.checksum(&out).to_le_bytes());
    out
}

fn header(version: u16) -> Vec<u8> {
    if version == VALKEY_VERSION { format!("VALKEY{version:03}") } else { format!("REDIS{version:04}") }.into_bytes()
}

/// A file with its checksum so far: with the header as it is written, and with that for TTLs of fields.
struct Checksummed<W> {
    file: W,
    digests: [Digest<'static, u64>; 2],
}

impl<W: Write> Write for Checksummed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.digests.iter_mut().for_each(|digest| digest.update(bytes));
        self.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// A snapshot that is being written.
pub(crate) struct SnapshotWriter<W> {
    out: Checksummed<W>,
    dialect: Dialect,
    has_field_ttls: bool,
}

impl<W: Write + Seek> SnapshotWriter<W> {
    pub(crate) fn create(mut file: W, dialect: Dialect) -> io::Result<Self> {
        file.write_all(&header(dialect.version))?;
        let digests = [dialect.version, dialect.field_ttl_version.unwrap_or(dialect.version)].map(|version| {
            let mut digest = CHECKSUM.digest();
            digest.update(&header(version));
            digest
        });
        Ok(Self { out: Checksummed { file, digests }, dialect, has_field_ttls: false })
    }

    pub(crate) fn library(&mut self, code: &[u8]) -> io::Result<()> {
        debug_assert!(self.dialect.version >= DEFAULT_VERSION, "earlier versions have no functions");
        self.out.write_all(&[LIBRARY])?;
        self.out.string(code)
    }

    pub(crate) fn select(&mut self, database: u32) -> io::Result<()> {
        self.out.write_all(&[0xfe])?;
        self.out.length(database.into())
    }

    fn begin_key(&mut self, key: &[u8], code: u8, expires_ms: Option<u64>) -> io::Result<()> {
        if let Some(at_ms) = expires_ms {
            self.out.write_all(&[0xfc])?;
            self.out.u64_le(at_ms)?;
        }
        self.out.write_all(&[code])?;
        self.out.string(key)
    }

    pub(crate) fn string(&mut self, key: &[u8], value: &[u8], expires_ms: Option<u64>) -> io::Result<()> {
        self.begin_key(key, 0, expires_ms)?;
        self.out.string(value)
    }

    /// Writes a collection. Returns whether its bytes depend on the dialect's server.
    pub(crate) fn collection(
        &mut self,
        key: &[u8],
        kind: CellKind,
        elements: &Spool,
        expires_ms: Option<u64>,
    ) -> io::Result<bool> {
        let earliest_ms = elements.earliest_expiry_ms.filter(|_| self.dialect.field_ttl_version.is_some());
        let encoding = match kind {
            CellKind::Item => Encoding::List,
            CellKind::Member => Encoding::Set,
            CellKind::Score => Encoding::Sorted,
            CellKind::Field if earliest_ms.is_none() => Encoding::Hash,
            CellKind::Field if self.dialect.field_ttl_version == Some(VALKEY_VERSION) => Encoding::ValkeyExpiringHash,
            CellKind::Field => Encoding::ExpiringHash,
            _ => {
                self.begin_key(key, if self.dialect.version >= DEFAULT_VERSION { 19 } else { 15 }, expires_ms)?;
                return stream::write(elements, self.dialect, &mut self.out);
            }
        };
        self.has_field_ttls |= earliest_ms.is_some();
        self.begin_key(key, encoding as u8, expires_ms)?;
        if encoding == Encoding::ExpiringHash {
            self.out.u64_le(earliest_ms.unwrap_or(0))?;
        }
        self.out.length(elements.count)?;
        elements.visit(0, elements.count, &mut |_, element| {
            encoding.write(&element, earliest_ms.unwrap_or(0), &mut self.out)
        })?;
        Ok(earliest_ms.is_some())
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&[0xff])?;
        let Checksummed { mut file, digests } = self.out;
        let [as_written, as_raised] = digests.map(|digest| digest.finalize());
        file.u64_le(if self.has_field_ttls { as_raised } else { as_written })?;
        if let Some(version) = self.dialect.field_ttl_version.filter(|_| self.has_field_ttls) {
            file.rewind()?;
            file.write_all(&header(version))?;
        }
        file.flush().map(|()| file)
    }
}

/// The types of collections, with their numbers in a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    List = 1,
    Set = 2,
    Hash = 4,
    Sorted = 5,
    ValkeyExpiringHash = 22,
    ExpiringHash = 24,
}

impl Encoding {
    fn write(
        self,
        Element { name, value, expires_ms }: &Element,
        earliest_ms: u64,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        if self == Self::ExpiringHash {
            out.length(expires_ms.map_or(0, |at_ms| at_ms - earliest_ms + 1))?;
        }
        if self != Self::List {
            out.string(&name.0)?;
        }
        match self {
            Self::Set => Ok(()),
            Self::Sorted => out.u64_le(parse_score(&value.0).unwrap_or_default().to_bits()),
            Self::List | Self::Hash | Self::ExpiringHash => out.string(&value.0),
            Self::ValkeyExpiringHash => out.string(&value.0).and_then(|()| out.u64_le(expires_ms.unwrap_or(u64::MAX))),
        }
    }
}

#[cfg(test)]
mod tests {
    use replica::ByteString;

    use super::*;
    use crate::pipeline::group::dump::{Contents, Dump};
    use crate::types::rdb::{Item, Snapshot};
    use crate::types::stream::group::{Activity, Delivery, Notes, beside_entries};
    use crate::types::stream::progress::Marks;
    use crate::types::stream::state::{self, State};
    use crate::types::stream::{EntryId, pack};

    fn bytes(rng: &mut fastrand::Rng) -> ByteString {
        let lengths = [0, 1, 63, 64, 125, 126, 4_095, 4_096, 16_378, 16_384];
        let length = if rng.u8(..8) == 0 { lengths[rng.usize(..lengths.len())] } else { rng.usize(..4) };
        ByteString(vec![b"07-a"[rng.usize(..4)]; length])
    }

    fn stream(rng: &mut fastrand::Rng) -> Contents {
        let mut id = EntryId { ms: 1, seq: 0 };
        let mut cells = Vec::new();
        for _ in 0..rng.usize(..250) {
            id = if rng.bool() {
                EntryId { ms: id.ms + rng.u64(1..1 << 40), seq: rng.u64(..1 << 63) }
            } else {
                id.next().unwrap()
            };
            let fields = Vec::from_iter((0..2 * rng.usize(1..3)).map(|_| bytes(rng)));
            cells.push((id.name(), pack(&fields).into()));
        }
        cells.push((
            state::NAME.into(),
            State { last: id, removed: 3, max_deleted: EntryId { ms: 1, seq: 0 } }.encode(),
        ));
        let mut notes = Notes::default();
        notes.marks(b"g", Marks::note_for_import(id, rng.bool().then_some(2)));
        let consumers = ["a", "b", "c", "d"];
        consumers
            .iter()
            .for_each(|name| notes.activity(b"g", name.as_bytes(), Activity { seen_ms: 5, active_ms: Some(5) }));
        for seq in 0..rng.u64(1..14) {
            notes.delivery(
                b"g",
                EntryId { ms: 1, seq },
                &Delivery { at_ms: 4, times: 2, consumer: consumers[rng.usize(..4)].into() },
            );
        }
        notes.has_groups();
        cells.extend(notes.into_cells().into_iter().map(|(name, value)| (beside_entries(&name.0), value)));
        Contents::Stream(cells)
    }

    fn write(Dump { contents, deadline_ms }: Dump, writer: &mut SnapshotWriter<io::Cursor<Vec<u8>>>) {
        let pairs = |all: Vec<_>| all.into_iter().map(|(name, value)| (name, value, None)).collect();
        let singles = |all: Vec<ByteString>| pairs(all.into_iter().map(|it| (it.clone(), it)).collect());
        let (kind, elements) = match contents {
            Contents::String(value) | Contents::Json(value) => {
                return writer.string(b"k", &value.0, deadline_ms).unwrap();
            }
            Contents::ExpiringHash(all) => (CellKind::Field, all),
            Contents::Hash(all) => (CellKind::Field, pairs(all)),
            Contents::Stream(all) => (CellKind::Entry, pairs(all)),
            Contents::List(all) => (CellKind::Item, singles(all)),
            Contents::Set(all) => (CellKind::Member, singles(all)),
            Contents::Sorted(all) => (
                CellKind::Score,
                pairs(all.into_iter().map(|(name, score)| (name, score.to_string().into())).collect()),
            ),
        };
        let mut spool = Spool::new(&std::env::temp_dir());
        elements
            .into_iter()
            .for_each(|(name, value, expires_ms)| spool.push(&Element { name, value, expires_ms }).unwrap());
        writer.collection(b"k", kind, &spool, deadline_ms).unwrap();
    }

    #[test]
    fn every_type_is_read_back_as_it_was_written() {
        for seed in seeds::range(60) {
            let rng = &mut fastrand::Rng::with_seed(seed);
            let list = Vec::from_iter((0..rng.usize(1..80)).map(|_| bytes(rng)));
            let fields = list.iter().map(|it| (it.clone(), bytes(rng), (seed % 2 == 0).then(|| rng.u64(1..1 << 46))));
            let hash = Contents::hash(fields.collect());
            let sorted = Contents::Sorted(list.iter().map(|it| (it.clone(), 1.0 / f64::from(rng.i8(..)))).collect());
            let all = [
                hash,
                sorted,
                stream(rng),
                Contents::String(bytes(rng)),
                Contents::Set(list.clone()),
                Contents::List(list),
            ];
            let dumps = all.map(|contents| Dump { contents, deadline_ms: rng.bool().then(|| rng.u64(..)) });
            let dialect = Dialect::of_target(["redis", "valkey", "redis-7.4"][seed as usize % 3].parse().ok());
            let mut writer = SnapshotWriter::create(io::Cursor::new(Vec::new()), dialect).unwrap();
            dumps.iter().for_each(|dump| write(dump.clone(), &mut writer));
            let file = writer.finish().unwrap().into_inner();
            assert_eq!(
                file[..9],
                header(dialect.field_ttl_version.filter(|_| seed % 2 == 0).unwrap_or(DEFAULT_VERSION))
            );
            let mut snapshot = Snapshot::open(&file[..]).unwrap();
            for dump in dumps {
                let Some(Item::Key(_, Some(read))) = snapshot.next().unwrap() else { panic!("seed {seed}") };
                let [read, dump] = [read, dump].map(|mut it| {
                    if let Contents::Stream(cells) = &mut it.contents {
                        cells.sort();
                    }
                    it
                });
                assert!(read == dump, "seed {seed}");
            }
            assert!(snapshot.next().unwrap().is_none());
        }
    }
}

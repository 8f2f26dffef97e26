//! Writes the RDB format, in the plain encodings that every Redis since 5 and Valkey load.

mod stream;

use std::io::{self, Seek, Write};

use crc::Digest;

use crate::keyspace::dump::{Contents, Dump};
use crate::keyspace::rdb::input::CHECKSUM;

/// The versions of Redis 5 to 6.2, of 7.0, which has functions and the counters of streams, and of 7.4, which has TTLs of
/// fields.
pub(crate) const OLDEST_VERSION: u16 = 9;
pub(crate) const DEFAULT_VERSION: u16 = 10;
pub(crate) const FIELD_TTL_VERSION: u16 = 12;

pub(super) const LIBRARY: u8 = 0xf5;

/// Encoded bytes.
#[derive(Default)]
struct Output(Vec<u8>);

impl Output {
    fn length(&mut self, length: u64) {
        match length {
            ..0x40 => self.0.push(length as u8),
            0x40..0x4000 => self.0.extend((length as u16 | 0x4000).to_be_bytes()),
            0x4000..=0xffff_ffff => self.0.extend([0x80].into_iter().chain((length as u32).to_be_bytes())),
            _ => self.0.extend([0x81].into_iter().chain(length.to_be_bytes())),
        }
    }

    fn u64_le(&mut self, number: u64) {
        self.0.extend(number.to_le_bytes());
    }

    fn string(&mut self, bytes: &[u8]) {
        self.length(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    /// Writes a count, and that many items.
    fn repeated<I: ExactSizeIterator>(&mut self, items: I, mut item: impl FnMut(&mut Self, I::Item)) {
        self.length(items.len() as u64);
        items.for_each(|it| item(self, it));
    }

    fn library(&mut self, code: &[u8]) {
        self.0.push(LIBRARY);
        self.string(code);
    }

    /// Writes a value, and returns its type.
    fn contents(&mut self, contents: &Contents, version: u16) -> u8 {
        match contents {
            Contents::String(value) => self.string(&value.0),
            Contents::Json(text) => self.string(crate::keyspace::document::split_state(&text.0).0),
            Contents::List(all) | Contents::Set(all) => self.repeated(all.iter(), |out, item| out.string(&item.0)),
            Contents::Hash(all) => self.repeated(all.iter(), |out, (field, value)| {
                out.string(&field.0);
                out.string(&value.0);
            }),
            Contents::Sorted(all) => self.repeated(all.iter(), |out, (member, score)| {
                out.string(&member.0);
                out.u64_le(score.to_bits());
            }),
            Contents::ExpiringHash(all) => {
                let earliest_ms = all.iter().filter_map(|(.., at_ms)| *at_ms).min().unwrap_or(0);
                self.u64_le(earliest_ms);
                self.repeated(all.iter(), |out, (field, value, at_ms)| {
                    out.length(at_ms.map_or(0, |at_ms| at_ms - earliest_ms + 1));
                    out.string(&field.0);
                    out.string(&value.0);
                });
            }
            Contents::Stream(cells) => stream::write(cells, version >= DEFAULT_VERSION, self),
        }
        match contents {
            Contents::String(_) | Contents::Json(_) => 0,
            Contents::List(_) => 1,
            Contents::Set(_) => 2,
            Contents::Hash(_) => 4,
            Contents::Sorted(_) => 5,
            Contents::ExpiringHash(_) => 24,
            Contents::Stream(_) if version >= DEFAULT_VERSION => 19,
            Contents::Stream(_) => 15,
        }
    }
}

/// Returns the payload of `FUNCTION DUMP`.
pub(crate) fn libraries_payload<'c>(sources: impl Iterator<Item = &'c [u8]>) -> Vec<u8> {
    let mut out = Output::default();
    sources.for_each(|code| out.library(code));
    out.0.extend(DEFAULT_VERSION.to_le_bytes());
    out.u64_le(CHECKSUM.checksum(&out.0));
    out.0
}

fn header(version: u16) -> Vec<u8> {
    format!("REDIS{version:04}").into_bytes()
}

/// A snapshot that is being written. Its version rises if a hash has TTLs of fields.
pub(crate) struct SnapshotWriter<W> {
    file: W,
    version: u16,
    has_field_ttls: bool,
    /// The checksum so far with the header as it is written, and with that of the higher version.
    digests: [Digest<'static, u64>; 2],
}

impl<W: Write + Seek> SnapshotWriter<W> {
    pub(crate) fn create(mut file: W, version: u16) -> io::Result<Self> {
        file.write_all(&header(version))?;
        let digests = [version, FIELD_TTL_VERSION].map(|version| {
            let mut digest = CHECKSUM.digest();
            digest.update(&header(version));
            digest
        });
        Ok(Self { file, version, has_field_ttls: false, digests })
    }

    fn put(&mut self, write: impl FnOnce(&mut Output)) -> io::Result<()> {
        let mut out = Output::default();
        write(&mut out);
        self.digests.iter_mut().for_each(|digest| digest.update(&out.0));
        self.file.write_all(&out.0)
    }

    pub(crate) fn library(&mut self, code: &[u8]) -> io::Result<()> {
        debug_assert!(self.version >= DEFAULT_VERSION, "earlier versions have no functions");
        self.put(|out| out.library(code))
    }

    pub(crate) fn select(&mut self, database: u32) -> io::Result<()> {
        self.put(|out| {
            out.0.push(0xfe);
            out.length(database.into());
        })
    }

    /// Writes a key. A document becomes a string.
    pub(crate) fn key(&mut self, key: &[u8], dump: &Dump) -> io::Result<()> {
        self.has_field_ttls |= matches!(dump.contents, Contents::ExpiringHash(_));
        let version = self.version;
        self.put(|out| {
            out.0.extend(dump.deadline_ms.into_iter().flat_map(|at_ms| [0xfc].into_iter().chain(at_ms.to_le_bytes())));
            let type_at = out.0.len();
            out.0.push(0);
            out.string(key);
            out.0[type_at] = out.contents(&dump.contents, version);
        })
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.put(|out| out.0.push(0xff))?;
        let [as_written, as_raised] = self.digests.map(|digest| digest.finalize());
        self.file.write_all(&if self.has_field_ttls { as_raised } else { as_written }.to_le_bytes())?;
        if self.has_field_ttls {
            self.file.rewind()?;
            self.file.write_all(&header(FIELD_TTL_VERSION))?;
        }
        self.file.flush().map(|()| self.file)
    }
}

#[cfg(test)]
mod tests {
    use replica::ByteString;

    use super::*;
    use crate::keyspace::rdb::{Item, Snapshot};
    use crate::keyspace::stream::group::{Activity, Delivery, Notes, beside_entries};
    use crate::keyspace::stream::progress::Marks;
    use crate::keyspace::stream::state::{self, State};
    use crate::keyspace::stream::{EntryId, pack};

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
        notes.activity(b"g", b"c", Activity { seen_ms: 5, active_ms: Some(5) });
        notes.delivery(b"g", id, &Delivery { at_ms: 4, times: 2, consumer: "c".into() });
        notes.has_groups();
        cells.extend(notes.into_cells().into_iter().map(|(name, value)| (beside_entries(&name.0), value)));
        Contents::Stream(cells)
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
            let mut writer = SnapshotWriter::create(io::Cursor::new(Vec::new()), DEFAULT_VERSION).unwrap();
            dumps.iter().for_each(|dump| writer.key(b"k", dump).unwrap());
            let file = writer.finish().unwrap().into_inner();
            assert_eq!(file[..9], header(if seed % 2 == 0 { FIELD_TTL_VERSION } else { DEFAULT_VERSION }));
            let mut snapshot = Snapshot::open(&file[..]).unwrap();
            for dump in dumps {
                assert!(
                    matches!(snapshot.next().unwrap(), Some(Item::Key(_, Some(read))) if read == dump),
                    "seed {seed}"
                );
            }
            assert!(snapshot.next().unwrap().is_none());
        }
    }
}

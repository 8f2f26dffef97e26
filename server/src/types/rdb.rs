//! Reads the RDB format of Redis up to 8 and of Valkey: snapshots, and the payloads of `DUMP`. [`output`] writes it.
//!
//! The published parsers skip streams, do not know Valkey's format, or trust their input, which here may come from any
//! client.

mod input;
mod module;
pub(crate) mod output;
mod packed;
mod stream;

use std::io::Read;

use replica::ByteString;

use crate::base::resp::{Reply, parse_float};
use crate::pipeline::group::dump::{Contents, Dump};
use crate::types::rdb::input::{CHECKSUM, Input};

/// The first of Valkey's own versions. A new version only adds types and opcodes, so any is read until it has an unknown one.
const VALKEY_VERSION: u16 = 80;
/// From this type on, Redis and Valkey give numbers their own meanings.
const FIRST_DIVERGENT_TYPE: u8 = 22;

/// The reason why RDB data cannot be read.
#[derive(Debug)]
pub(crate) enum Unreadable {
    Io(std::io::Error),
    Damaged(&'static str),
    /// It is of a later release.
    Unknown(String),
    /// A value takes more than this many bytes.
    TooLarge(u64),
}

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Io(why) => why.fmt(f),
            Self::Damaged(why) => write!(f, "the RDB data is damaged: {why}"),
            Self::Unknown(what) => write!(f, "the RDB data has {what}, which Dotted does not know"),
            Self::TooLarge(limit) => write!(f, "a value takes more than {limit} bytes"),
        }
    }
}

type Parsed<T> = Result<T, Unreadable>;

/// A part of a snapshot.
pub(crate) enum Item {
    /// The keys that follow are in this database.
    Database(u64),
    /// A key; without contents if it is of a module's type.
    Key(Vec<u8>, Option<Dump>),
    /// The source of a function library.
    Library(Vec<u8>),
    /// The replication stream after the snapshot starts in this database. A replica relays its primary's stream, and so
    /// sends no `SELECT` of its own.
    StreamDatabase(u32),
}

/// A snapshot that is being read.
pub(crate) struct Snapshot<R> {
    input: Input<R>,
    version: u16,
}

impl<R: Read> Snapshot<R> {
    /// Reads the header.
    pub(crate) fn open(reader: R) -> Parsed<Self> {
        let mut input = Input::new(reader, u64::MAX);
        let header: [u8; 9] = input.array()?;
        let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"));
        let version = digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        let version = version.ok_or(Unreadable::Damaged("it does not start with REDIS or VALKEY"))?;
        Ok(Self { input, version })
    }

    /// Returns the next item. At the end it verifies the checksum, and has read nothing beyond it.
    pub(crate) fn next(&mut self) -> Parsed<Option<Item>> {
        let input = &mut self.input;
        let mut deadline_ms = None;
        loop {
            match input.byte()? {
                0xff if self.version < 5 => return Ok(None),
                0xff => {
                    // A server with `rdbchecksum no` writes 0.
                    let is_valid = [input.checksum(), 0].contains(&input.u64_le()?);
                    return is_valid.then_some(None).ok_or(Unreadable::Damaged("its checksum is wrong"));
                }
                0xfe => return Ok(Some(Item::Database(input.length()?))),
                0xfd => deadline_ms = Some(u64::from(u32::from_le_bytes(input.array()?)) * 1_000),
                0xfc => deadline_ms = Some(input.u64_le()?),
                0xfa => {
                    let [name, value] = [input.string()?, input.string()?];
                    let database = std::str::from_utf8(&value).ok().and_then(|number| number.parse().ok());
                    if let Some(database) = database.filter(|_| name == b"repl-stream-db") {
                        return Ok(Some(Item::StreamDatabase(database)));
                    }
                }
                // Table sizes, and a key's frequency and idle time.
                0xfb => input.skip_lengths(2)?,
                0xf9 => drop(input.byte()?),
                0xf8 => input.skip_lengths(1)?,
                // Data that a module keeps beside the keys.
                0xf7 => drop(module::read(input)?),
                output::LIBRARY => return Ok(Some(Item::Library(input.string()?))),
                // The sizes of a slot.
                0xf4 => input.skip_lengths(3)?,
                // The name and the slot ranges of an import into a Valkey cluster.
                0xf3 if self.version >= VALKEY_VERSION => {
                    drop(input.string().and_then(|_| input.repeated(|it| it.skip_lengths(2)))?)
                }
                code @ 0xf0.. => return Err(Unreadable::Unknown(format!("the opcode {code}"))),
                kind => {
                    let key = input.string()?;
                    let shown = key[..key.len().min(64)].escape_ascii();
                    let contents = contents(kind, self.version, input).map_err(|why| match why {
                        Unreadable::Unknown(what) => Unreadable::Unknown(format!("{what} in the key '{shown}'")),
                        why => why,
                    })?;
                    return Ok(Some(Item::Key(key, contents.map(|contents| Dump { contents, deadline_ms }))));
                }
            }
        }
    }
}

/// Returns the body and the version of a payload, if its checksum is right.
fn verified(bytes: &[u8]) -> Option<(&[u8], u16)> {
    let (rest, checksum) = bytes.split_last_chunk()?;
    let (body, version) = rest.split_last_chunk().map(|(body, version)| (body, u16::from_le_bytes(*version)))?;
    (CHECKSUM.checksum(rest) == u64::from_le_bytes(*checksum)).then_some((body, version))
}

fn unverified() -> Reply {
    Reply::error("ERR DUMP payload version or checksum are wrong")
}

/// Decodes the output of `FUNCTION DUMP` into the sources of its libraries, which may take up to `limit_bytes`.
///
/// # Errors
/// The reply of `FUNCTION RESTORE`.
pub(crate) fn libraries(bytes: &[u8], limit_bytes: u64) -> Result<Vec<Vec<u8>>, Reply> {
    let mut input = Input::new(verified(bytes).ok_or_else(unverified)?.0, limit_bytes);
    let mut sources = Vec::new();
    while let Ok(opcode) = input.byte() {
        if opcode != output::LIBRARY {
            return Err(Reply::error("ERR given type is not a function"));
        }
        sources.push(input.string().map_err(|why| Reply::error(format!("ERR {why}")))?);
    }
    Ok(sources)
}

/// Decodes the output of Redis' `DUMP`, which may take up to `limit_bytes`.
///
/// # Errors
/// The reply of `RESTORE`.
pub(crate) fn payload(bytes: &[u8], limit_bytes: u64) -> Result<Dump, Reply> {
    let Some(([kind, body @ ..], version)) = verified(bytes) else { return Err(unverified()) };
    match contents(*kind, version, &mut Input::new(body, limit_bytes)) {
        Ok(Some(contents)) => Ok(Dump { contents, deadline_ms: None }),
        Ok(None) => Err(Reply::error("ERR the payload is of a module's type, and Dotted has no modules")),
        Err(Unreadable::Damaged(_) | Unreadable::Io(_)) => Err(Reply::error("ERR Bad data format")),
        Err(why) => Err(Reply::error(format!("ERR {why}"))),
    }
}

/// Reads a value of a type. Skips one of an unknown module.
fn contents<R: Read>(kind: u8, version: u16, input: &mut Input<R>) -> Parsed<Option<Contents>> {
    let string = |input: &mut Input<R>| input.string().map(ByteString);
    let scored = |items| {
        groups(items)?.into_iter().map(|[member, score]| Ok((member, parse_score(&score.0)?))).collect::<Parsed<_>>()
    };
    let fields = |items| Ok(groups(items)?.into_iter().map(|[field, value]| (field, value)).collect());
    Ok(Some(match kind {
        0 => Contents::String(string(input)?),
        1 => Contents::List(input.repeated(string)?),
        2 => Contents::Set(input.repeated(string)?),
        3 => Contents::Sorted(input.repeated(|input| Ok((string(input)?, text_score(input)?)))?),
        4 => Contents::Hash(input.repeated(|input| Ok((string(input)?, string(input)?)))?),
        5 => Contents::Sorted(input.repeated(|input| Ok((string(input)?, f64::from_bits(input.u64_le()?))))?),
        7 => return Ok(module::read(input)?.map(|text| Contents::Json(text.into()))),
        9 => Contents::Hash(fields(packed::zipmap(input)?)?),
        10 => Contents::List(packed::ziplist(input)?),
        11 => Contents::Set(packed::intset(input)?),
        12 => Contents::Sorted(scored(packed::ziplist(input)?)?),
        13 => Contents::Hash(fields(packed::ziplist(input)?)?),
        14 => Contents::List(input.repeated(packed::ziplist)?.into_iter().flatten().collect()),
        16 => Contents::Hash(fields(packed::listpack(input)?)?),
        17 => Contents::Sorted(scored(packed::listpack(input)?)?),
        18 => {
            // A node is one long element, or a listpack.
            let node = |input: &mut Input<R>| {
                if input.length()? == 1 { Ok(vec![string(input)?]) } else { packed::listpack(input) }
            };
            Contents::List(input.repeated(node)?.into_iter().flatten().collect())
        }
        20 => Contents::Set(packed::listpack(input)?),
        FIRST_DIVERGENT_TYPE if version >= VALKEY_VERSION => Contents::hash(input.repeated(|input| {
            Ok((string(input)?, string(input)?, Some(input.u64_le()?).filter(|at_ms| *at_ms != u64::MAX)))
        })?),
        FIRST_DIVERGENT_TYPE.. if version >= VALKEY_VERSION => return Err(unknown_type(kind)),
        15 | 19 | 21 | 26 | 27 => stream::read(kind, input)?,
        22 | 24 => {
            // Each expiry time is 0 for none, or one more than its distance from the earliest. Release candidates of Redis
            // 7.4 wrote the types 22 and 23, without that.
            let earliest_ms = if kind == 24 { input.u64_le()? } else { 1 };
            Contents::hash(input.repeated(|input| {
                let at_ms = input.length()?.checked_sub(1).map(|distance| earliest_ms.saturating_add(distance));
                Ok((string(input)?, string(input)?, at_ms))
            })?)
        }
        23 | 25 => {
            (kind == 25).then(|| input.u64_le()).transpose()?;
            let field = |[field, value, at_ms]: [ByteString; 3]| {
                Ok((field, value, u64::try_from(packed::integer(&at_ms)?).ok().filter(|ms| *ms > 0)))
            };
            Contents::hash(groups(packed::listpack(input)?)?.into_iter().map(field).collect::<Parsed<_>>()?)
        }
        _ => return Err(unknown_type(kind)),
    }))
}

fn unknown_type(kind: u8) -> Unreadable {
    Unreadable::Unknown(format!("a value of type {kind}"))
}

/// Splits items into groups of equal size.
fn groups<const N: usize>(items: Vec<ByteString>) -> Parsed<Vec<[ByteString; N]>> {
    if !items.len().is_multiple_of(N) {
        return Err(Unreadable::Damaged("a field or member lacks its value"));
    }
    let count = items.len() / N;
    let mut items = items.into_iter();
    Ok((0..count).map(|_| std::array::from_fn(|_| items.next().unwrap_or_default())).collect())
}

fn parse_score(text: &[u8]) -> Parsed<f64> {
    parse_float(text).ok_or(Unreadable::Damaged("a score is not a number"))
}

fn text_score(input: &mut Input<impl Read>) -> Parsed<f64> {
    match input.byte()? {
        255 => Ok(f64::NEG_INFINITY),
        254 => Ok(f64::INFINITY),
        length => parse_score(&input.bytes(length.into())?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_footer(body: &[u8]) -> Vec<u8> {
        let bytes = [body, &[11, 0]].concat();
        [&bytes[..], &CHECKSUM.checksum(&bytes).to_le_bytes()].concat()
    }

    #[test]
    fn later_version_is_read_until_it_has_a_type_that_its_server_may_have_added() {
        let first_key = |header: &str, kind: u8| {
            let file = [header.as_bytes(), &[kind], b"\x01k\x01v\xff", &[0; 8]].concat();
            let item = Snapshot::open(&file[..]).and_then(|mut snapshot| snapshot.next());
            item.map(|item| matches!(item, Some(Item::Key(_, Some(_))))).map_err(|why| why.to_string())
        };
        for (header, unknown) in [("REDIS0015", 40), ("REDIS0042", 40), ("VALKEY081", 23), ("VALKEY080", 26)] {
            assert_eq!(first_key(header, 0), Ok(true), "{header}");
            let why = first_key(header, unknown).unwrap_err();
            assert!(why.contains(&format!("type {unknown} in the key 'k'")), "{why}");
        }
    }

    #[test]
    fn a_payload_cannot_claim_more_memory_than_the_limit() {
        // A compressed string that announces 4 GB, and a list that announces 2^63 elements.
        let string = payload(&with_footer(&[0, 0xc3, 2, 0x80, 0xff, 0xff, 0xff, 0xff, 0, b'x']), 1 << 20);
        assert_eq!(string, Err(Reply::error("ERR a value takes more than 1048576 bytes")));
        let list = payload(&with_footer(&[1, 0x81, 0x80, 0, 0, 0, 0, 0, 0, 0, 1, b'x']), 1 << 20);
        assert_eq!(list, Err(Reply::error("ERR Bad data format")));
    }

    #[test]
    fn random_restore_payloads_of_every_type_never_panic() {
        let mut rng = fastrand::Rng::with_seed(7);
        let mut read = 0;
        for _ in 0..200_000 {
            let byte = |rng: &mut fastrand::Rng| if rng.bool() { rng.u8(..20) } else { rng.u8(..) };
            let body: Vec<u8> =
                [rng.u8(..30)].into_iter().chain((0..rng.usize(..60)).map(|_| byte(&mut rng))).collect();
            read += usize::from(payload(&with_footer(&body), 1 << 16).is_ok());
        }
        assert!(read > 1_000, "only {read} payloads were valid");
    }
}

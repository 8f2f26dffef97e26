//! The numbers and strings of the RDB format.

use std::io::{ErrorKind, Read};

use crc::{CRC_64_REDIS, Crc, Digest};

use crate::types::rdb::{Parsed, Unreadable};

pub(super) static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

/// The memory of an item besides its bytes.
const ITEM_BYTES: u64 = 32;

const TRUNCATED: Unreadable = Unreadable::Damaged("it is truncated");

/// A reader with a running checksum, and a limit on the memory of decoded values.
pub(crate) struct Input<R> {
    reader: R,
    digest: Digest<'static, u64>,
    used_bytes: u64,
    limit_bytes: u64,
}

impl<R: Read> Input<R> {
    pub(crate) fn new(reader: R, limit_bytes: u64) -> Self {
        Self { reader, digest: CHECKSUM.digest(), used_bytes: 0, limit_bytes }
    }

    pub(crate) fn checksum(&self) -> u64 {
        self.digest.clone().finalize()
    }

    /// Counts a decoded item of this length against the limit.
    pub(crate) fn charge(&mut self, bytes: u64) -> Parsed<()> {
        self.used_bytes = self.used_bytes.saturating_add(bytes).saturating_add(ITEM_BYTES);
        if self.used_bytes > self.limit_bytes { Err(Unreadable::TooLarge(self.limit_bytes)) } else { Ok(()) }
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Parsed<[u8; N]> {
        let mut bytes = [0; N];
        let failed =
            |why: std::io::Error| if why.kind() == ErrorKind::UnexpectedEof { TRUNCATED } else { Unreadable::Io(why) };
        self.reader.read_exact(&mut bytes).map_err(failed)?;
        self.digest.update(&bytes);
        Ok(bytes)
    }

    pub(crate) fn byte(&mut self) -> Parsed<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Reads eight bytes, little-endian.
    pub(super) fn u64_le(&mut self) -> Parsed<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads this many bytes. It allocates only for bytes that arrive.
    pub(crate) fn bytes(&mut self, length: u64) -> Parsed<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length.min(1 << 16) as usize);
        (&mut self.reader).take(length).read_to_end(&mut bytes).map_err(Unreadable::Io)?;
        self.digest.update(&bytes);
        if bytes.len() as u64 == length { self.charge(length).map(|()| bytes) } else { Err(TRUNCATED) }
    }

    pub(crate) fn length(&mut self) -> Parsed<u64> {
        let first = self.byte()?;
        self.length_after(first)
    }

    fn length_after(&mut self, first: u8) -> Parsed<u64> {
        match first {
            ..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3f, self.byte()?]).into()),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => self.array().map(u64::from_be_bytes),
            _ => Err(Unreadable::Damaged("a length has an unknown encoding")),
        }
    }

    pub(super) fn skip_lengths(&mut self, count: usize) -> Parsed<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    /// Reads a count, and that many items.
    pub(crate) fn repeated<T>(&mut self, mut item: impl FnMut(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        (0..self.length()?).map(|_| self.charge(0).and_then(|()| item(self))).collect()
    }

    /// Reads a string, which may be stored as an integer or compressed.
    pub(crate) fn string(&mut self) -> Parsed<Vec<u8>> {
        let number = match self.byte()? {
            0xc0 => i8::from_le_bytes(self.array()?).into(),
            0xc1 => i16::from_le_bytes(self.array()?).into(),
            0xc2 => i32::from_le_bytes(self.array()?),
            0xc3 => {
                let (stored, length) = (self.length()?, self.length()?);
                self.charge(length)?;
                return decompress(&self.bytes(stored)?, length)
                    .ok_or(Unreadable::Damaged("a compressed string is invalid"));
            }
            first => return self.length_after(first).and_then(|length| self.bytes(length)),
        };
        Ok(number.to_string().into_bytes())
    }
}

/// Decodes LZF: runs of literal bytes, and references to earlier output.
fn decompress(mut stored: &[u8], length: u64) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some(control) = stored.split_off_first().map(|byte| usize::from(*byte)) {
        if control < 32 {
            out.extend_from_slice(stored.split_off(..=control)?);
            continue;
        }
        let more = if control >> 5 == 7 { usize::from(*stored.split_off_first()?) } else { 0 };
        let from = out.len().checked_sub(((control & 31) << 8) + usize::from(*stored.split_off_first()?) + 1)?;
        // The reference may overlap its own output.
        (from..from + (control >> 5) + more + 2).for_each(|at| out.push(out[at]));
        if out.len() as u64 > length {
            return None;
        }
    }
    (out.len() as u64 == length).then_some(out)
}

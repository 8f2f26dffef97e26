//! The compact encodings of small collections, each stored as one string: zipmaps, ziplists, listpacks and intsets.

use std::io::Read;

use replica::ByteString;

use crate::base::resp::parse_integer;
use crate::types::rdb::input::Input;
use crate::types::rdb::{Parsed, Unreadable};

const INVALID: Unreadable = Unreadable::Damaged("a packed collection is invalid");
/// The byte after the last item.
const END: u8 = 0xff;

/// Parses an item that must be an integer.
pub(crate) fn integer(item: &ByteString) -> Parsed<i64> {
    parse_integer(&item.0).ok_or(INVALID)
}

/// Takes a signed little-endian integer of this many bytes, as text.
fn signed(rest: &mut &[u8], width: usize) -> Option<Vec<u8>> {
    let mut bytes = [0; 8];
    bytes[8 - width..].copy_from_slice(rest.split_off(..width)?);
    Some((i64::from_le_bytes(bytes) >> (64 - 8 * width)).to_string().into_bytes())
}

fn text(rest: &mut &[u8], length: usize) -> Option<Vec<u8>> {
    rest.split_off(..length).map(<[u8]>::to_vec)
}

fn four_bytes(rest: &mut &[u8]) -> Option<[u8; 4]> {
    rest.split_off(..4)?.try_into().ok()
}

/// Reads a string, and the items between its header and its end.
fn items(
    input: &mut Input<impl Read>,
    header: usize,
    item: fn(&mut &[u8]) -> Option<Vec<u8>>,
) -> Parsed<Vec<ByteString>> {
    let string = input.string()?;
    let mut rest = string.get(header..).and_then(|rest| rest.strip_suffix(&[END])).ok_or(INVALID)?;
    let mut all = Vec::new();
    while !rest.is_empty() {
        all.push(ByteString(item(&mut rest).ok_or(INVALID)?));
        input.charge(0)?;
    }
    Ok(all)
}

/// Reads the fields and values of a hash of Redis before 2.6. A value is followed by unused bytes.
pub(super) fn zipmap(input: &mut Input<impl Read>) -> Parsed<Vec<ByteString>> {
    let length = |rest: &mut &[u8]| match *rest.split_off_first()? {
        0xfe => four_bytes(rest).map(|length| u32::from_le_bytes(length) as usize),
        short => Some(short.into()),
    };
    let pair = |rest: &mut &[u8]| {
        let field = length(rest).and_then(|length| text(rest, length))?;
        let (length, unused) = (length(rest)?, *rest.split_off_first()?);
        let value = text(rest, length)?;
        rest.split_off(..unused.into()).map(|_| [field, value].map(ByteString))
    };
    let string = input.string()?;
    let mut rest = string.get(1..).and_then(|rest| rest.strip_suffix(&[END])).ok_or(INVALID)?;
    let mut all = Vec::new();
    while !rest.is_empty() {
        all.extend(pair(&mut rest).ok_or(INVALID)?);
        input.charge(0)?;
    }
    Ok(all)
}

pub(super) fn ziplist(input: &mut Input<impl Read>) -> Parsed<Vec<ByteString>> {
    items(input, 10, |rest| {
        // An item starts with the length of the one before.
        if *rest.split_off_first()? == 0xfe {
            four_bytes(rest)?;
        }
        match *rest.split_off_first()? {
            first @ ..0x40 => text(rest, first.into()),
            first @ 0x40..0x80 => {
                let length = u16::from_be_bytes([first & 0x3f, *rest.split_off_first()?]);
                text(rest, length.into())
            }
            0x80 => four_bytes(rest).and_then(|length| text(rest, u32::from_be_bytes(length) as usize)),
            0xfe => signed(rest, 1),
            0xc0 => signed(rest, 2),
            0xf0 => signed(rest, 3),
            0xd0 => signed(rest, 4),
            0xe0 => signed(rest, 8),
            first @ 0xf1..=0xfd => Some((first - 0xf1).to_string().into_bytes()),
            _ => None,
        }
    })
}

pub(crate) fn listpack(input: &mut Input<impl Read>) -> Parsed<Vec<ByteString>> {
    items(input, 6, |rest| {
        let before = rest.len();
        let item = match *rest.split_off_first()? {
            first @ ..0x80 => first.to_string().into_bytes(),
            first @ 0x80..0xc0 => text(rest, (first & 0x3f).into())?,
            first @ 0xc0..0xe0 => {
                (i16::from_be_bytes([first, *rest.split_off_first()?]) << 3 >> 3).to_string().into_bytes()
            }
            first @ 0xe0..0xf0 => {
                let length = u16::from_be_bytes([first & 0x0f, *rest.split_off_first()?]);
                text(rest, length.into())?
            }
            0xf0 => four_bytes(rest).and_then(|length| text(rest, u32::from_le_bytes(length) as usize))?,
            first @ 0xf1..=0xf4 => signed(rest, [2, 3, 4, 8][usize::from(first - 0xf1)])?,
            _ => return None,
        };
        // An item ends with its length, seven bits in each byte. Older servers take one byte more than needed for the
        // greatest length of each size; that byte is 0.
        let length = before - rest.len();
        let padding = usize::from(rest.first() == Some(&0));
        rest.split_off(..padding + (length.ilog2() / 7) as usize + 1).map(|_| item)
    })
}

pub(crate) fn intset(input: &mut Input<impl Read>) -> Parsed<Vec<ByteString>> {
    let string = input.string()?;
    let mut rest = &string[..];
    let [width, count] = [four_bytes(&mut rest), four_bytes(&mut rest)].map(|number| number.map(u32::from_le_bytes));
    let (Some(width @ (2 | 4 | 8)), Some(count)) = (width, count) else { return Err(INVALID) };
    (0..count).map(|_| input.charge(0).and(signed(&mut rest, width as usize).map(ByteString).ok_or(INVALID))).collect()
}

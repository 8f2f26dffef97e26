//! Frames, which give files and the sync protocol their checksums and compression.
//!
//! ```text
//! frame = kind:1 length:4 check:4 body check:4 0xa5        little endian; kind 0xd7 plain, 0xd8 compressed
//! body  = the payload, or its length:varint and its DEFLATE stream
//! ```
//! Each check is the low half of XXH3-64, seeded with the frame's offset in its file or stream. So a frame that is lost,
//! repeated or moved is noticed too.

use std::borrow::Cow;

use causal::Reader;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::bytes::put_varint;

const PLAIN: u8 = 0xd7;
const COMPRESSED: u8 = 0xd8;
const END: u8 = 0xa5;
pub(crate) const HEAD_BYTES: usize = 9;
const TAIL_BYTES: usize = 5;

/// The longest payload.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 1 << 31;
/// Longer payloads are compressed if that shortens them.
pub(crate) const COMPRESSED_FROM_BYTES: usize = 384;
/// Higher levels take twice the time and save 3 % on text.
const LEVEL: u8 = 3;

/// The reason that a frame cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Broken {
    /// The bytes end within the frame.
    Incomplete,
    /// Its header is damaged.
    Header,
    /// The rest of a frame with this length is damaged.
    Body(usize),
    /// Its payload has this length, which exceeds the limit.
    TooLong(u64),
}

fn check(bytes: &[u8], offset: u64) -> [u8; 4] {
    (xxh3_64_with_seed(bytes, offset) as u32).to_le_bytes()
}

/// Encodes a frame that starts at `offset`, or returns `None` if the payload is too long.
pub(crate) fn encode(payload: &[u8], offset: u64) -> Option<Vec<u8>> {
    let mut frame = Vec::new();
    append(payload, offset, COMPRESSED_FROM_BYTES, &mut frame).map(|()| frame)
}

/// Like [`encode`], into a buffer.
pub(crate) fn append(payload: &[u8], offset: u64, compressed_from_bytes: usize, out: &mut Vec<u8>) -> Option<()> {
    if payload.len() > MAX_PAYLOAD_BYTES {
        return None;
    }
    let compressed = (payload.len() >= compressed_from_bytes).then(|| {
        let mut body = Vec::new();
        put_varint(payload.len() as u64, &mut body);
        body.extend(miniz_oxide::deflate::compress_to_vec(payload, LEVEL));
        body
    });
    let (kind, body) = match &compressed {
        Some(body) if body.len() < payload.len() => (COMPRESSED, body.as_slice()),
        _ => (PLAIN, payload),
    };
    let [a, b, c, d] = (body.len() as u32).to_le_bytes();
    let head = [kind, a, b, c, d];
    out.reserve(HEAD_BYTES + body.len() + TAIL_BYTES);
    out.extend_from_slice(&head);
    out.extend_from_slice(&check(&head, offset));
    out.extend_from_slice(body);
    out.extend_from_slice(&check(body, offset));
    out.push(END);
    Some(())
}

/// Returns the body of what follows a frame's header, if it is intact.
pub(crate) fn intact_body(rest: &[u8], offset: u64) -> Option<&[u8]> {
    let (body, [sum @ .., end]) = rest.split_last_chunk::<TAIL_BYTES>()?;
    (*end == END && *sum == check(body, offset)).then_some(body)
}

/// Decodes the frame that `bytes` start with, and returns its payload and its own length.
pub(crate) fn decode(bytes: &[u8], offset: u64, limit: usize) -> Result<(Cow<'_, [u8]>, usize), Broken> {
    let head @ [kind, a, b, c, d, ..] = *bytes.first_chunk::<HEAD_BYTES>().ok_or(Broken::Incomplete)?;
    if !matches!(kind, PLAIN | COMPRESSED) || head[5..] != check(&head[..5], offset) {
        return Err(Broken::Header);
    }
    let within_limit = |len: u64| usize::try_from(len).ok().filter(|len| *len <= limit).ok_or(Broken::TooLong(len));
    let len = HEAD_BYTES + within_limit(u32::from_le_bytes([a, b, c, d]).into())? + TAIL_BYTES;
    let rest = bytes.get(HEAD_BYTES..len).ok_or(Broken::Incomplete)?;
    let body = intact_body(rest, offset).ok_or(Broken::Body(len))?;
    if kind == PLAIN {
        return Ok((Cow::Borrowed(body), len));
    }
    let mut from = Reader::new(body);
    let payload_len = within_limit(from.varint().map_err(|_| Broken::Body(len))?)?;
    let payload = miniz_oxide::inflate::decompress_to_vec_with_limit(from.rest(), payload_len).ok();
    Ok((Cow::Owned(payload.filter(|it| it.len() == payload_len).ok_or(Broken::Body(len))?), len))
}

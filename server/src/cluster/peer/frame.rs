//! Frames between nodes.
//!
//! ```text
//! handshake = length:u32 | crc32(payload):u32 | payload = postcard(value)        all little-endian
//! short     = length + 1:u8 | ms since the last frame:u8 | check of both:u8 | checksum:u32 | payload
//! long      = 00 00 ff | length:u32 | checksum:u32 | send time:u32 | crc32 of those three:u32 | payload
//! ```
//!
//! After the handshake a frame is short if both numbers fit. Its checksum is the crc32 of the payload, mixed with its position in the
//! connection ([`Sequence`]). The header has its own check, so that a reader never waits on a damaged length. An empty payload is a
//! heartbeat. A bad checksum closes the connection before any of the frame is used; its contents are lost, as on any network.

use std::time::Duration;

use futures_util::FutureExt as _;
use replica::{Bundle, Gossip, Message, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::{Instant, timeout};

use crate::cluster::peer::SILENCE_TIMEOUT;
use crate::cluster::peer::clock::ClockNews;
use crate::cluster::peer::fault::Faults;
use crate::cluster::peer::news::{FeedNews, InterestNews, News, Topic, UsageNews};
use crate::cluster::peer::queries::QueryNews;
use crate::cluster::peer::sequence::Sequence;

/// The largest frame: a key's state, or an anti-entropy batch with one value of the maximum size.
pub(crate) const MAX_FRAME_BYTES: usize = 256 * 1024 * 1024;
/// The largest frame from a non-member.
pub(crate) const NON_MEMBER_FRAME_BYTES: usize = 256 * 1024;
/// The minimum rate at which a frame must arrive, after a grace of `SILENCE_TIMEOUT`. Otherwise a frame with a wrong
/// length would swallow the following frames for minutes.
const MIN_BYTES_PER_S: usize = 128 * 1024;
/// The initial buffer size, which fits most frames.
pub(super) const INITIAL_BYTES: usize = 320;
/// Length and checksum.
pub(crate) const HEAD_BYTES: usize = 8;
/// The first byte of a frame that has the whole header.
const LONG_HEADER: u8 = 0;
/// A heartbeat: an empty payload and its checksum.
pub(super) const HEARTBEAT: &[u8] = &[0; HEAD_BYTES];

/// A message between nodes after the handshake. New variants go at the end and need a new [capability](replica::Capabilities).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerFrame {
    /// A message for the replica core.
    Core(Box<Message>),
    /// A message for the membership state machine.
    Gossip(Gossip),
    /// A published message.
    Publish(Topic, Vec<u8>, Vec<u8>),
    /// Sets the injected faults, and asks for an acknowledgement with this ticket.
    Faults(u64, Faults),
    /// Acknowledges [`PeerFrame::Faults`].
    FaultsSet(u64),
    /// Messages for the replica core follow, to the end of the frame.
    Turn,
    /// Another payload follows as an LZ4 block, after its length as a `u32`.
    Compressed,
    /// Neither end sends heartbeats on this connection until the next frame.
    Quiet,
    /// News of a document that devices have open.
    Room(News),
    /// News of a change feed that has readers.
    Feed(FeedNews),
    /// A comparison of wall clocks.
    Clock(ClockNews),
    /// News of what the users of devices store.
    Usage(UsageNews),
    /// News of subscribers and blocked clients.
    Interests(InterestNews),
    /// News of scripts and cursors.
    Query(QueryNews),
    /// The number of keys with conflicts that the sender coordinates.
    Conflicts(u64),
    /// The sender has been busy for this many more milliseconds.
    Busy(u64),
    /// How far the sender has got with the partitions that it copies.
    Copied(CopiedBytes),
    /// How many of the keys of [`PeerFrame::Conflicts`] are documents of devices.
    DeviceConflicts(u64),
    /// The hashes of keys that were read from the sender's copy.
    UsedKeys(Vec<u64>),
    /// One bundle follows in its compact form, to the end of the frame.
    CompactBundle,
}

/// The most messages in one frame.
pub(crate) const TURN_MESSAGES: usize = 256;
/// A longer frame is decoded on another thread, and is never compressed.
const LARGE_BYTES: usize = 1024 * 1024;

/// A shorter frame is not worth compressing.
const MIN_COMPRESSED_BYTES: usize = 128;
/// The encoded variants [`PeerFrame::Turn`] and [`PeerFrame::Compressed`].
pub(super) const TURN: u8 = 5;
const COMPRESSED: u8 = 6;

/// The bytes that one node has copied, and an estimate of those that it has yet to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedBytes {
    pub(crate) done: u64,
    pub(crate) left: u64,
}

/// A decoded frame.
pub(crate) enum Received {
    /// Messages for the replica core.
    Messages(Vec<Message>),
    Other(PeerFrame),
}

pub(crate) fn decode(payload: &[u8], sender: Option<NodeId>) -> std::io::Result<Received> {
    Ok(match postcard::take_from_bytes(payload).map_err(decode_error)? {
        (PeerFrame::CompactBundle, rest) => {
            let bundle = sender.and_then(|sender| Bundle::from_compact(rest, sender));
            Received::Messages(vec![Message::Bundle(bundle.ok_or_else(|| invalid("a compact bundle is damaged"))?)])
        }
        (PeerFrame::Core(message), _) => Received::Messages(vec![*message]),
        (PeerFrame::Turn, mut rest) => {
            let mut messages = Vec::new();
            while !rest.is_empty() {
                if messages.len() == TURN_MESSAGES {
                    return Err(invalid(format!("a frame has more than {TURN_MESSAGES} messages")));
                }
                let (message, after) = postcard::take_from_bytes(rest).map_err(decode_error)?;
                messages.push(message);
                rest = after;
            }
            Received::Messages(messages)
        }
        (other, _) => Received::Other(other),
    })
}

/// Compresses a frame, if that makes it shorter.
pub(crate) fn compressed(frame: Vec<u8>) -> Vec<u8> {
    if !(MIN_COMPRESSED_BYTES..=LARGE_BYTES).contains(&frame.len()) {
        return frame;
    }
    let packed =
        [begin(&PeerFrame::Compressed, 0), lz4_flex::block::compress_prepend_size(&frame[HEAD_BYTES..])].concat();
    if packed.len() < frame.len() { end(packed) } else { frame }
}

/// Returns a payload as it was before [`compressed`].
fn decompressed(payload: Vec<u8>) -> std::io::Result<Vec<u8>> {
    let Some((&COMPRESSED, block)) = payload.split_first() else { return Ok(payload) };
    let damaged = |why| invalid(format!("cannot decompress a frame: {why}"));
    match lz4_flex::block::uncompressed_size(block).map_err(damaged)? {
        (bytes, block) if bytes <= LARGE_BYTES => lz4_flex::block::decompress(block, bytes).map_err(damaged),
        (bytes, _) => Err(invalid(format!("a compressed frame of {bytes} bytes is over the limit of {LARGE_BYTES}"))),
    }
}

/// Starts a frame with its first value.
pub(crate) fn begin<T: Serialize>(value: &T, capacity_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(capacity_bytes);
    out.extend_from_slice(HEARTBEAT);
    add(&mut out, value);
    out
}

/// Adds a value to a frame.
pub(crate) fn add<T: Serialize>(frame: &mut Vec<u8>, value: &T) {
    // Writing into memory fails only for types that no frame has.
    let _ = postcard::to_extend(value, frame);
}

/// A frame, ready to be sent.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    end(begin(value, INITIAL_BYTES))
}

/// Fills in a frame's length and checksum.
pub(crate) fn end(mut out: Vec<u8>) -> Vec<u8> {
    let (head, payload) = out.split_at_mut(HEAD_BYTES);
    head[..4].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    head[4..].copy_from_slice(&crc32fast::hash(payload).to_le_bytes());
    out
}

/// Appends a frame to a write buffer.
pub(crate) fn append(out: &mut Vec<u8>, frame: &[u8], sequence: &mut Sequence) {
    let (head, payload) = frame.split_at(HEAD_BYTES);
    let checksum = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) ^ sequence.next_mask();
    let sent_ms = sequence.transit.elapsed_ms(Instant::now());
    let gap_ms = sent_ms.wrapping_sub(std::mem::replace(&mut sequence.last_sent_ms, sent_ms));
    if let (Ok(first), Ok(gap_ms)) = (u8::try_from(payload.len() + 1), u8::try_from(gap_ms)) {
        out.extend_from_slice(&short_header(first, gap_ms));
        out.extend_from_slice(&checksum.to_le_bytes());
    } else {
        let words = [payload.len() as u32, checksum, sent_ms].map(u32::to_le_bytes);
        out.extend_from_slice(&short_header(LONG_HEADER, 0));
        out.extend_from_slice(words.as_flattened());
        out.extend_from_slice(&crc32fast::hash(words.as_flattened()).to_le_bytes());
    }
    out.extend_from_slice(payload);
}

fn short_header(first: u8, gap_ms: u8) -> [u8; 3] {
    [first, gap_ms, !(first ^ gap_ms)]
}

/// The fields of either header.
struct Header {
    len: usize,
    checksum: u32,
    sent_ms: u32,
}

async fn read_header(stream: &mut (impl AsyncRead + Unpin), sequence: &mut Sequence) -> std::io::Result<Header> {
    let damaged = || invalid("a frame header has a bad checksum: it was damaged");
    let mut short = [0; 3];
    stream.read_exact(&mut short).await?;
    let [first, gap_ms, _] = short;
    if short != short_header(first, gap_ms) {
        return Err(damaged());
    }
    if first != LONG_HEADER {
        let sent_ms = sequence.last_sent_ms.wrapping_add(gap_ms.into());
        return Ok(Header { len: usize::from(first - 1), checksum: stream.read_u32_le().await?, sent_ms });
    }
    let mut words = [[0; 4]; 3];
    stream.read_exact(words.as_flattened_mut()).await?;
    if stream.read_u32_le().await? != crc32fast::hash(words.as_flattened()) {
        return Err(damaged());
    }
    let [len, checksum, sent_ms] = words.map(u32::from_le_bytes);
    Ok(Header { len: len as usize, checksum, sent_ms })
}

/// Reads one handshake frame. Also returns the bytes that a later version has appended to the value.
pub(crate) async fn read_handshake<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> std::io::Result<(T, Vec<u8>)> {
    let len = stream.read_u32_le().await? as usize;
    let header = Header { len, checksum: stream.read_u32_le().await?, sent_ms: 0 };
    let bytes = read_payload(stream, header, HANDSHAKE_BYTES, None).await?;
    let (value, more) = postcard::take_from_bytes(&bytes).map_err(decode_error)?;
    Ok((value, more.to_vec()))
}

/// Reads the next frame that is not a heartbeat, and returns it with its uncompressed size. The limit is evaluated when the frame
/// arrives. Bytes after the value belong to a later version and are ignored.
pub(crate) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    sequence: &mut Sequence,
    limit_bytes: impl Fn() -> usize,
) -> std::io::Result<(Received, usize)> {
    loop {
        let silence_limit = sequence.silence_limit;
        let mut header = unless_silent(silence_limit, read_header(stream, sequence)).await?;
        sequence.last_sent_ms = header.sent_ms;
        sequence.transit.note(Instant::now(), header.sent_ms);
        header.checksum ^= sequence.next_mask();
        let bytes = decompressed(read_payload(stream, header, limit_bytes(), silence_limit).await?)?;
        if !bytes.is_empty() {
            let size = HEAD_BYTES + bytes.len();
            let sender = sequence.sender;
            let frame = match size > LARGE_BYTES {
                true => tokio::task::spawn_blocking(move || decode(&bytes, sender)).await?,
                false => decode(&bytes, sender),
            };
            return Ok((frame?, size));
        }
    }
}

/// Reads a payload. The buffer's pages are touched only as bytes arrive, whatever length is announced.
async fn read_payload(
    stream: &mut (impl AsyncRead + Unpin),
    Header { len, checksum, .. }: Header,
    limit_bytes: usize,
    silence_limit: Option<Duration>,
) -> std::io::Result<Vec<u8>> {
    if len > limit_bytes {
        return Err(invalid(format!("a frame of {len} bytes is over the limit of {limit_bytes}")));
    }
    let mut bytes = Vec::with_capacity(len);
    let mut payload = stream.take(len as u64);
    // Most arrive whole and need no timer.
    if len > 0 && payload.read_buf(&mut bytes).now_or_never().transpose()? != Some(len) {
        let time = SILENCE_TIMEOUT + Duration::from_secs((len / MIN_BYTES_PER_S) as u64);
        let read_rest = async {
            while bytes.len() < len && unless_silent(silence_limit, payload.read_buf(&mut bytes)).await? > 0 {}
            std::io::Result::Ok(())
        };
        timeout(time, read_rest).await.map_err(|_| {
            invalid(format!("a frame of {len} bytes was still incomplete after {} s", time.as_secs()))
        })??;
    }
    if bytes.len() < len {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    if crc32fast::hash(&bytes) != checksum {
        return Err(invalid(format!(
            "a frame of {len} bytes has a bad checksum: it was damaged, or is out of sequence on this connection"
        )));
    }
    Ok(bytes)
}

/// Fails a read that gets nothing for this long. Its timer starts only if it has to wait.
async fn unless_silent<T>(
    limit: Option<Duration>,
    read: impl Future<Output = std::io::Result<T>>,
) -> std::io::Result<T> {
    match limit {
        Some(limit) => timeout(limit, read).await.map_err(|_| std::io::ErrorKind::TimedOut)?,
        None => read.await,
    }
}

fn decode_error(why: impl std::fmt::Display) -> std::io::Error {
    invalid(format!("cannot decode a frame: {why}"))
}

pub(crate) fn invalid(why: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, why.into())
}

/// The largest handshake frame.
const HANDSHAKE_BYTES: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::{HEARTBEAT, MAX_FRAME_BYTES, PeerFrame, Received, append, encode, read};
    use crate::cluster::peer::sequence::Sequence;
    use quickcheck::quickcheck;
    use replica::Gossip;

    fn decode_next(bytes: &[u8], sequence: &mut Sequence) -> std::io::Result<PeerFrame> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(read(&mut &bytes[..], sequence, || MAX_FRAME_BYTES)).map(|(frame, _)| match frame {
            Received::Other(frame) => frame,
            Received::Messages(_) => PeerFrame::Turn,
        })
    }

    fn decode(bytes: &[u8]) -> std::io::Result<PeerFrame> {
        decode_next(bytes, &mut Sequence::new(7))
    }

    fn sent(frame: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        append(&mut out, frame, &mut Sequence::new(7));
        out
    }

    fn beat() -> PeerFrame {
        PeerFrame::Gossip(Gossip::Beat { digest: 7, hears_you: true })
    }

    #[test]
    fn frames_round_trip() {
        assert!(matches!(decode(&sent(&encode(&beat()))).unwrap(), PeerFrame::Gossip(Gossip::Beat { digest: 7, .. })));
    }

    #[test]
    fn replayed_skipped_or_foreign_frame_is_refused() {
        let sequence = || Sequence::new(7);
        let mut out = Vec::new();
        let mut writes = sequence();
        (0..2).for_each(|_| append(&mut out, &encode(&beat()), &mut writes));
        let (first, second) = out.split_at(out.len() / 2);
        let mut reads = sequence();
        decode_next(first, &mut reads).unwrap();
        decode_next(second, &mut reads).unwrap();
        assert!(decode_next(second, &mut reads).is_err(), "it came twice");
        assert!(decode_next(second, &mut sequence()).is_err(), "the first was left out");
        assert!(decode_next(first, &mut Sequence::new(8)).is_err(), "it is of another connection");
    }

    #[test]
    fn oversized_frame_is_refused_before_its_payload_is_read() {
        let words = [255; 12];
        let header = [&[0, 0, 255], &words[..], &crc32fast::hash(&words).to_le_bytes()].concat();
        assert!(decode(&header).unwrap_err().to_string().contains("limit"));
    }

    #[test]
    fn every_flipped_bit_of_a_frame_is_noticed() {
        let bytes = sent(&encode(&beat()));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&damaged).is_err(), "bit {bit}");
        }
    }

    /// A flipped bit in a length must not leave both ends waiting for bytes that never come.
    #[test]
    fn damaged_length_fails_the_header_checksum_without_waiting_for_a_payload() {
        let long = PeerFrame::UsedKeys(vec![u64::MAX; 100]);
        for (frame, checked_bits) in [(beat(), 24), (long, 152)] {
            let sequence = || Sequence::new(7);
            let mut writes = sequence();
            let mut out = Vec::new();
            append(&mut out, HEARTBEAT, &mut writes);
            let beats = out.len();
            append(&mut out, &encode(&frame), &mut writes);
            assert!(decode_next(&out, &mut sequence()).is_ok(), "beats are passed over");
            for bit in 0..checked_bits {
                let mut damaged = out.clone();
                damaged[beats + bit / 8] ^= 1 << (bit % 8);
                let why = decode_next(&damaged, &mut sequence()).unwrap_err();
                assert!(why.to_string().contains("a frame header"), "{why}");
            }
        }
    }

    #[test]
    fn reader_has_the_send_time_of_each_frame_whichever_header_that_has() {
        let mut writes = Sequence::new(7);
        let mut reads = Sequence::new(7);
        for pause_ms in [0, 20, 300, 20] {
            std::thread::sleep(std::time::Duration::from_millis(pause_ms));
            let mut out = Vec::new();
            append(&mut out, &encode(&beat()), &mut writes);
            decode_next(&out, &mut reads).unwrap();
            assert_eq!(reads.last_sent_ms, writes.last_sent_ms);
        }
        assert!(reads.last_sent_ms >= 340);
    }

    quickcheck! {
        fn random_bytes_are_an_error_or_a_frame_and_never_a_panic(bytes: Vec<u8>) -> bool {
            let head = [(bytes.len() as u32).to_le_bytes(), crc32fast::hash(&bytes).to_le_bytes()].concat();
            let _ = (decode(&bytes), decode(&sent(&[&head[..], &bytes].concat())));
            true
        }
    }
}

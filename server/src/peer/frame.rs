//! Frames between nodes.
//!
//! ```text
//! frame = length:u32 | crc32(payload):u32 | payload = postcard(value)        both little-endian
//! ```
//!
//! Once two nodes have met, the sum is mixed with the frame's place in its connection ([`Sequence`]), and two more words
//! stand before the payload: when the frame was sent ([`Transit`](super::transit)), and the crc32 of the three before it, so
//! that of a damaged length nothing is waited for. An empty payload says that the sender is there.
//! A frame whose sum is wrong ends the connection before anything of it is believed: what was in it is lost as on any
//! network.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use replica::{Gossip, Message};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

use crate::clients::pubsub::Topic;
use crate::peer::SILENT_TIME;
use crate::peer::fault::Faults;
use crate::peer::sequence::Sequence;

/// The greatest frame: a key's state, or a batch of anti-entropy with one greatest value in it.
pub(crate) const FRAME_BYTES: usize = 256 * 1024 * 1024;
/// The greatest of a node that is no member: it has little to say.
pub(crate) const STRANGER_FRAME_BYTES: usize = 256 * 1024;
/// How much of a frame comes in a second at least, beside what comes in any case until a connection is given up. The story: one
/// was announced 16 MiB longer than it was, with right sums; what was said after it was taken for its end, and two nodes
/// were strangers to each other for minutes.
const SLOWEST_BYTES_PER_S: usize = 128 * 1024;
/// Most frames have less, and are written without growing.
const USUAL_BYTES: usize = 320;
/// Length and sum.
const HEAD_BYTES: usize = 8;
/// What says that the sender is there: nothing, and the sum of nothing.
pub(super) const BEAT: &[u8] = &[0; HEAD_BYTES];

/// What nodes send each other once they have met. New variants come at the end, with a new version of the protocol.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerFrame {
    /// For the replica core.
    Core(Box<Message>),
    /// For the membership machine.
    Gossip(Gossip),
    /// A published message.
    Publish(Topic, Vec<u8>, Vec<u8>),
    /// These faults are in force from now on; say when they are.
    Faults(u64, Faults),
    /// They are.
    FaultsSet(u64),
}

/// A frame, ready to be sent.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut head = Vec::with_capacity(USUAL_BYTES);
    head.extend_from_slice(BEAT);
    // Writing into memory fails only for types that no frame has.
    let mut out = postcard::to_extend(value, head).unwrap_or_else(|_| BEAT.to_vec());
    let (head, payload) = out.split_at_mut(HEAD_BYTES);
    head[..4].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    head[4..].copy_from_slice(&crc32fast::hash(payload).to_le_bytes());
    out
}

/// Puts a frame behind those that are written with it.
pub(super) fn append(out: &mut Vec<u8>, frame: &[u8], sequence: &mut Sequence) {
    let start = out.len();
    let (head, payload) = frame.split_at(HEAD_BYTES);
    out.extend_from_slice(head);
    let place = sequence.next().to_le_bytes();
    out[start + 4..].iter_mut().zip(place).for_each(|(sum, place)| *sum ^= place);
    if let Some(transit) = sequence.transit() {
        out.extend_from_slice(&transit.count_ms(Instant::now()).to_le_bytes());
    }
    if sequence.is_watched() {
        let sum = crc32fast::hash(&out[start..]).to_le_bytes();
        out.extend_from_slice(&sum);
    }
    out.extend_from_slice(payload);
}

/// Reads one frame of a greeting. With it comes what a later version has put behind the value.
pub(crate) async fn read_handshake<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> std::io::Result<(T, Vec<u8>)> {
    let bytes = read_payload(stream, || HANDSHAKE_BYTES, &mut Sequence::of_greeting()).await?;
    let (value, more) = postcard::take_from_bytes(&bytes).map_err(undecoded)?;
    Ok((value, more.to_vec()))
}

/// Reads the next frame of a connection that says something, and says how many bytes it took. How large it may be is
/// asked when it comes. What is behind the value belongs to a later version, and is no matter.
pub(crate) async fn read<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    sequence: &mut Sequence,
    limit_bytes: impl Fn() -> usize,
) -> std::io::Result<(T, usize)> {
    loop {
        let bytes = read_payload(stream, &limit_bytes, sequence).await?;
        if !bytes.is_empty() || !sequence.is_watched() {
            return Ok((postcard::from_bytes(&bytes).map_err(undecoded)?, HEAD_BYTES + bytes.len()));
        }
    }
}

/// What has no bytes yet takes no memory, however long the frame is to be.
async fn read_payload(
    stream: &mut (impl AsyncRead + Unpin),
    limit_bytes: impl Fn() -> usize,
    sequence: &mut Sequence,
) -> std::io::Result<Vec<u8>> {
    let (mut head, head_bytes) = ([0; HEAD_BYTES + 4], HEAD_BYTES + if sequence.transit().is_some() { 4 } else { 0 });
    stream.read_exact(&mut head[..head_bytes]).await?;
    if sequence.is_watched() && stream.read_u32_le().await? != crc32fast::hash(&head[..head_bytes]) {
        return Err(invalid("the head of a frame whose sum is wrong: it was damaged"));
    }
    let [len, sum, sent_ms] =
        [0, 4, 8].map(|at| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]));
    if let Some(transit) = sequence.transit() {
        transit.note(Instant::now(), sent_ms);
    }
    let (len, place) = (len as usize, sequence.next());
    let limit_bytes = limit_bytes();
    if len > limit_bytes {
        return Err(invalid(format!("a frame of {len} bytes, the limit is {limit_bytes}")));
    }
    let mut bytes = Vec::with_capacity(len);
    let mut payload = stream.take(len as u64);
    // Most have come whole, and need no timer.
    if len > 0 && payload.read_buf(&mut bytes).now_or_never().transpose()? != Some(len) {
        let time = SILENT_TIME + Duration::from_secs((len / SLOWEST_BYTES_PER_S) as u64);
        timeout(time, payload.read_to_end(&mut bytes)).await.map_err(|_| {
            invalid(format!("a frame of {len} bytes of which {} s have not brought the end", time.as_secs()))
        })??;
    }
    if bytes.len() < len {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    if crc32fast::hash(&bytes) ^ place != sum {
        return Err(invalid(format!(
            "a frame of {len} bytes whose sum is wrong: it was damaged, or is not the next one of this connection"
        )));
    }
    Ok(bytes)
}

fn undecoded(why: postcard::Error) -> std::io::Error {
    invalid(format!("a frame that does not decode: {why}"))
}

pub(crate) fn invalid(why: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, why.into())
}

/// A frame that greets is small.
pub(super) const HANDSHAKE_BYTES: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::{BEAT, FRAME_BYTES, PeerFrame, append, encode, read};
    use crate::peer::sequence::Sequence;
    use quickcheck::quickcheck;
    use replica::{Capabilities, Gossip};

    fn decode_next(bytes: &[u8], sequence: &mut Sequence) -> std::io::Result<PeerFrame> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(read(&mut &bytes[..], sequence, || FRAME_BYTES)).map(|(frame, _)| frame)
    }

    fn decode(bytes: &[u8]) -> std::io::Result<PeerFrame> {
        decode_next(bytes, &mut Sequence::of_greeting())
    }

    fn beat() -> PeerFrame {
        PeerFrame::Gossip(Gossip::Beat { digest: 7, hears_you: true })
    }

    #[test]
    fn frames_round_trip() {
        assert!(matches!(decode(&encode(&beat())).unwrap(), PeerFrame::Gossip(Gossip::Beat { digest: 7, .. })));
    }

    #[test]
    fn a_frame_is_read_at_its_place_only() {
        let sequence = || Sequence::new(7, Capabilities::OURS);
        let (mut out, mut writes) = (Vec::new(), sequence());
        (0..2).for_each(|_| append(&mut out, &encode(&beat()), &mut writes));
        let (first, second) = out.split_at(out.len() / 2);
        let mut reads = sequence();
        decode_next(first, &mut reads).unwrap();
        decode_next(second, &mut reads).unwrap();
        assert!(decode_next(second, &mut reads).is_err(), "it came twice");
        assert!(decode_next(second, &mut sequence()).is_err(), "the first was left out");
        assert!(decode_next(first, &mut Sequence::new(8, Capabilities::OURS)).is_err(), "it is of another connection");
    }

    #[test]
    fn a_frame_beyond_the_limit_is_refused_before_it_is_read() {
        assert!(decode(&[255; 8]).unwrap_err().to_string().contains("limit"));
    }

    #[test]
    fn every_flipped_bit_of_a_frame_is_noticed() {
        let bytes = encode(&beat());
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&damaged).is_err(), "bit {bit}");
        }
    }

    /// The story: one bit of a length flipped, and both ends waited for 16 MiB that nobody was to send.
    #[test]
    fn of_a_damaged_length_nothing_is_waited_for() {
        let sequence = || Sequence::new(7, Capabilities::OURS);
        let mut out = Vec::new();
        append(&mut out, BEAT, &mut sequence());
        let beats = out.len();
        let mut writes = sequence();
        out.clear();
        [BEAT, &encode(&beat())].iter().for_each(|frame| append(&mut out, frame, &mut writes));
        assert!(matches!(decode_next(&out, &mut sequence()), Ok(PeerFrame::Gossip(_))), "beats are passed over");
        for bit in 0..32 {
            let mut damaged = out.clone();
            damaged[beats + bit / 8] ^= 1 << (bit % 8);
            let why = decode_next(&damaged, &mut sequence()).unwrap_err();
            assert!(why.to_string().contains("the head of a frame"), "{why}");
        }
    }

    quickcheck! {
        fn random_bytes_are_an_error_or_a_frame_and_never_a_panic(bytes: Vec<u8>) -> bool {
            let head = [(bytes.len() as u32).to_le_bytes(), crc32fast::hash(&bytes).to_le_bytes()].concat();
            let _ = decode(&[head, bytes].concat());
            true
        }
    }
}

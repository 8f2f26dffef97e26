//! The cursor of a change feed: a position in each partition that has been read.
//!
//! ```text
//! cursor = "c" base64url(crc32:4 deflate(postcard(header, actors, partitions)))
//! ```

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use replica::{Actor, Context, Dot, FeedPosition, PartitionId};
use serde::{Deserialize, Serialize};

/// The first character, which names the format.
const FORMAT: char = 'c';
/// The limit on a client's cursor, and on its contents.
pub(crate) const MAX_BYTES: usize = 1024 * 1024;

/// The parts of a cursor that do not belong to a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) feed_id: u64,
    /// A digest of the prefix and the database.
    pub(crate) scope: u32,
    /// The time at which the listing began.
    pub(crate) listed_ms: u64,
    /// The number of the partition that is read first, so that all get their turn.
    pub(crate) next_partition: u16,
    /// The state of a node's watch when nothing was left to read.
    pub(crate) watched: Option<(u64, u64)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) header: Header,
    pub(crate) positions: BTreeMap<PartitionId, FeedPosition>,
}

/// The first and last dots of a context's intervals, each as the number of its actor and its counter.
type Intervals = Vec<[(usize, u64); 2]>;
/// The distance from the previous partition, and the position.
type Packed = (u16, bool, Intervals, Intervals);

fn pack(context: &Context, actors: &mut Vec<Actor>) -> Intervals {
    let mut number = |dot: Dot| {
        let known = actors.iter().position(|actor| *actor == dot.actor);
        actors.extend(known.is_none().then_some(dot.actor));
        (known.unwrap_or(actors.len() - 1), dot.counter)
    };
    context.stretches().map(|(first, last)| [number(first), number(last)]).collect()
}

fn unpack(intervals: &Intervals, actors: &[Actor]) -> Option<Context> {
    let dot = |(number, counter): (usize, u64)| Some(Dot { actor: *actors.get(number)?, counter });
    let (mut context, mut previous) = (Context::new(), None);
    for [first, last] in intervals {
        let (first, last) = (dot(*first)?, dot(*last)?);
        // In ascending order each interval is appended.
        (previous.replace(last) < Some(first) && context.insert_stretch(&first, &last)).then_some(())?;
    }
    Some(context)
}

impl Cursor {
    pub(crate) fn encode(&self) -> String {
        let (mut actors, mut previous) = (Vec::new(), 0);
        let packed = |(partition, position): (&PartitionId, &FeedPosition)| {
            let distance = partition.number() - std::mem::replace(&mut previous, partition.number());
            (distance, position.has_listed, pack(&position.seen, &mut actors), pack(&position.target, &mut actors))
        };
        let partitions: Vec<Packed> = self.positions.iter().map(packed).collect();
        seal(FORMAT, &(self.header, actors, partitions))
    }

    pub(crate) fn decode(text: &[u8]) -> Option<Self> {
        Self::from_contents(&unseal(FORMAT, text, MAX_BYTES)?)
    }

    /// Decodes a cursor that a node has stored, which may have any size.
    pub(crate) fn decode_stored(text: &str) -> Option<Self> {
        Self::from_contents(&unseal(FORMAT, text.as_bytes(), usize::MAX)?)
    }

    fn from_contents(contents: &[u8]) -> Option<Self> {
        let (header, actors, partitions): (Header, Vec<Actor>, Vec<Packed>) = postcard::from_bytes(contents).ok()?;
        let (mut positions, mut number) = (BTreeMap::new(), 0_u16);
        for (distance, has_listed, seen, target) in &partitions {
            number = number.checked_add(*distance)?;
            let mut position = FeedPosition::default();
            position.has_listed = *has_listed;
            position.seen = unpack(seen, &actors)?;
            position.target = unpack(target, &actors)?;
            positions.insert(PartitionId::new(number)?, position);
        }
        Some(Self { header, positions })
    }
}

/// Returns the text of a cursor with these contents.
pub(crate) fn seal(format: char, contents: &impl Serialize) -> String {
    // Writing into memory does not fail for such types.
    let contents = postcard::to_vec(contents).unwrap_or_default();
    let compressed = miniz_oxide::deflate::compress_to_vec(&contents, 3);
    let checksum = crc32fast::hash(&compressed).to_le_bytes();
    format!("{format}{}", URL_SAFE_NO_PAD.encode([&checksum, &compressed[..]].concat()))
}

pub(crate) fn unseal(format: char, text: &[u8], limit_bytes: usize) -> Option<Vec<u8>> {
    let text = text.strip_prefix(&[format as u8]).filter(|text| text.len() <= limit_bytes)?;
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (checksum, compressed) = bytes.split_first_chunk()?;
    if crc32fast::hash(compressed).to_le_bytes() != *checksum {
        return None;
    }
    miniz_oxide::inflate::decompress_to_vec_with_limit(compressed, limit_bytes).ok()
}

#[cfg(test)]
mod tests {
    use replica::{Incarnation, NodeId};

    use super::*;

    fn sample(rng: &mut fastrand::Rng) -> Cursor {
        let mut context = || -> Context {
            let actor =
                |n: u32| Actor { node: NodeId(uuid::Uuid::from_u128((n / 2).into())), incarnation: Incarnation(n) };
            (0..rng.usize(..4)).map(|_| Dot::new(actor(rng.u32(..6)), rng.u64(1..300))).collect()
        };
        let position = |partition: PartitionId| {
            let mut position = FeedPosition::default();
            (position.seen, position.target, position.has_listed) = (context(), context(), partition.number() > 300);
            (partition, position)
        };
        let positions = PartitionId::all().step_by(97).map(position).collect();
        Cursor { header: Header { feed_id: rng.u64(..), watched: Some((7, 9)), ..Header::default() }, positions }
    }

    #[test]
    fn cursor_round_trips_and_any_changed_or_missing_character_is_detected() {
        for seed in 0..5 {
            let cursor = sample(&mut fastrand::Rng::with_seed(seed));
            let text = cursor.encode().into_bytes();
            assert_eq!(Cursor::decode(&text), Some(cursor));
            for at in 0..text.len() {
                let mut changed = text.clone();
                changed[at] = if text[at] == b'A' { b'B' } else { b'A' };
                assert_eq!((Cursor::decode(&changed), Cursor::decode(&text[..at])), (None, None));
            }
        }
    }

    #[test]
    fn mutated_contents_decode_to_nothing_or_to_a_cursor_that_round_trips() {
        let mut rng = fastrand::Rng::with_seed(1);
        let bytes = URL_SAFE_NO_PAD.decode(&sample(&mut rng).encode()[1..]).unwrap();
        let contents = miniz_oxide::inflate::decompress_to_vec(&bytes[4..]).unwrap();
        let mut decoded = 0;
        for _ in 0..1_000 {
            let mut mutated = contents.clone();
            mutated[rng.usize(..contents.len())] = rng.u8(..);
            let Some(cursor) = Cursor::from_contents(&mutated) else { continue };
            assert_eq!(Cursor::decode(cursor.encode().as_bytes()), Some(cursor));
            decoded += 1;
        }
        assert!(decoded > 100);
    }
}

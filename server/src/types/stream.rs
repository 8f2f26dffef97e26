//! Stream entry ids and the encoding of entries. A stream has one cell per entry, named by the 16 bytes of its id.

pub(crate) mod group;
pub(crate) mod progress;
pub(crate) mod state;

use std::fmt;

use parking_lot::Mutex;
use replica::{ByteString, NodeId};
use serde::{Deserialize, Serialize};

/// A stream entry's id: a timestamp, and a sequence number within that millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct EntryId {
    /// Milliseconds since 1970.
    pub ms: u64,
    /// The sequence number.
    pub seq: u64,
}

/// In a cluster, this many low bits of a sequence number identify the node that issued it.
const NODE_BITS: u32 = 16;

impl EntryId {
    /// The id `0-0`, which no entry has and which sorts before all.
    pub(crate) const MIN: Self = Self { ms: 0, seq: 0 };
    /// The greatest id.
    pub(crate) const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// Parses `ms-seq`, or `ms` alone with `seq` as the default sequence number.
    #[must_use]
    pub(crate) fn parse(text: &[u8], seq: u64) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit()).then(|| part.parse().ok()).flatten();
        match text.split_once('-') {
            Some((ms, seq)) => Some(Self { ms: number(ms)?, seq: number(seq)? }),
            None => Some(Self { ms: number(text)?, seq }),
        }
    }

    /// Decodes a cell name.
    #[must_use]
    pub(crate) fn from_name(name: &[u8]) -> Option<Self> {
        let (ms, seq) = name.split_first_chunk::<8>()?;
        Some(Self { ms: u64::from_be_bytes(*ms), seq: u64::from_be_bytes(seq.try_into().ok()?) })
    }

    /// Returns the entry's cell name. Names sort like ids.
    #[must_use]
    pub(crate) fn name(self) -> ByteString {
        ByteString([self.ms.to_be_bytes(), self.seq.to_be_bytes()].concat())
    }

    /// Returns the id as clients see it.
    pub(crate) fn text(self) -> Vec<u8> {
        [itoa::Buffer::new().format(self.ms), "-", itoa::Buffer::new().format(self.seq)].concat().into()
    }

    /// Returns the next id.
    #[must_use]
    pub(crate) fn next(self) -> Option<Self> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// Returns the previous id.
    #[must_use]
    pub(crate) fn previous(self) -> Option<Self> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => Some(Self { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    /// Returns an id in this millisecond that is greater than `last`, or `None` if none is left. In a cluster the id
    /// carries a tag of the node, because both sides of a netsplit may add entries at once.
    #[must_use]
    pub(crate) fn after(last: Option<Self>, ms: u64, issuer: Option<NodeId>) -> Option<Self> {
        let tag = issuer.map_or(0, |node| u64::from(crc32fast::hash(node.0.as_bytes()) & ((1 << NODE_BITS) - 1)));
        let seq = match (last.filter(|last| last.ms == ms), issuer) {
            (None, _) => tag,
            (Some(last), None) => last.seq.checked_add(1)?,
            (Some(last), Some(_)) => ((last.seq >> NODE_BITS) + 1).checked_mul(1 << NODE_BITS)? | tag,
        };
        // No entry is called 0-0.
        let id = Self { ms, seq };
        if id == Self::MIN { id.next() } else { Some(id) }
    }
}

/// The maximum clock difference between workers.
const MAX_SKEW_MS: u64 = 1_000;

/// The last id that this node issued for any stream. A stream that is deleted forgets its ids, and a consumer that
/// has read one would miss a new entry with the same id.
#[derive(Debug, Default)]
pub(crate) struct LastGiven(Mutex<IssuedIds>);

#[derive(Debug, Default)]
struct IssuedIds {
    /// The last id that followed the clock.
    last: Option<EntryId>,
    /// The last id for a stream that is far ahead of the clock.
    last_ahead: Option<EntryId>,
}

impl LastGiven {
    /// Returns an id [after](EntryId::after) the stream's last that was not issued before. `now_ms` comes from one
    /// worker's clock; others may be slightly ahead.
    pub(crate) fn next(&self, last: Option<EntryId>, now_ms: u64, issuer: Option<NodeId>) -> Option<EntryId> {
        let mut issued = self.0.lock();
        // A stream that is far ahead of the clock must not affect the others.
        let (issued, last) = match last.filter(|last| last.ms > now_ms + MAX_SKEW_MS) {
            Some(last) => {
                let before = issued.last_ahead.filter(|given| given.ms == last.ms);
                (&mut issued.last_ahead, Some(last).max(before))
            }
            None => {
                let before = issued.last.filter(|given| given.ms <= now_ms + MAX_SKEW_MS);
                (&mut issued.last, last.max(before))
            }
        };
        let ms = last.map_or(0, |last| last.ms).max(now_ms);
        let id = EntryId::after(last, ms, issuer).or_else(|| EntryId::after(None, ms.checked_add(1)?, issuer))?;
        *issued = Some(id);
        Some(id)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// Encodes alternating fields and values as the value of a cell.
#[must_use]
pub(crate) fn pack(fields: &[ByteString]) -> Vec<u8> {
    // Writing into memory does not fail for such types.
    postcard::to_vec(fields).unwrap_or_default()
}

/// Returns whether this name and value are those of an entry or of the [`state`].
pub(crate) fn is_cell(name: &[u8], value: &[u8]) -> bool {
    if name == state::NAME {
        state::State::decode(value).is_some()
    } else {
        EntryId::from_name(name).and(unpack(value)).is_some()
    }
}

/// Decodes the output of [`pack`].
#[must_use]
pub(crate) fn unpack(bytes: &[u8]) -> Option<Vec<ByteString>> {
    let (fields, rest): (Vec<ByteString>, _) = postcard::take_from_bytes(bytes).ok()?;
    (rest.is_empty() && fields.len() % 2 == 0).then_some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ms: u64, seq: u64) -> EntryId {
        EntryId { ms, seq }
    }

    #[test]
    fn entry_ids_parse_format_and_sort_like_their_cell_names() {
        assert_eq!(EntryId::parse(b"5-3", 0), Some(id(5, 3)));
        assert_eq!(EntryId::parse(b"5", u64::MAX), Some(id(5, u64::MAX)));
        assert_eq!(id(5, 3).to_string(), "5-3");
        for wrong in [&b""[..], b"-", b"5-", b"-5", b"+5", b"a", b"5-3-1", b"5-*", b"18446744073709551616"] {
            assert_eq!(EntryId::parse(wrong, 0), None, "{}", String::from_utf8_lossy(wrong));
        }
        let ordered = [EntryId::MIN, id(0, 1), id(0, u64::MAX), id(1, 0), id(256, 0), EntryId::MAX];
        for pair in ordered.windows(2) {
            assert!(pair[0] < pair[1] && pair[0].name() < pair[1].name());
            assert_eq!(EntryId::from_name(&pair[0].name().0), Some(pair[0]));
        }
        assert_eq!(id(0, u64::MAX).next(), Some(id(1, 0)));
        assert_eq!(id(1, 0).previous(), Some(id(0, u64::MAX)));
        assert_eq!((EntryId::MAX.next(), EntryId::MIN.previous()), (None, None));
    }

    #[test]
    fn entry_id_is_not_reused_after_its_entry_or_stream_is_deleted() {
        let issued = LastGiven::default();
        assert_eq!(issued.next(None, 5, None), Some(id(5, 0)));
        // The entry has gone, and the stream is empty again.
        assert_eq!(issued.next(None, 5, None), Some(id(5, 1)));
        assert_eq!(issued.next(Some(id(9_000, 7)), 5, None), Some(id(9_000, 8)), "a stream ahead of the clock");
        assert_eq!(issued.next(Some(id(9_000, 7)), 5, None), Some(id(9_000, 9)), "that was removed as well");
        assert_eq!(issued.next(None, 6, None), Some(id(6, 0)));
        assert_eq!(issued.next(None, 5, None), Some(id(6, 1)), "a worker that is a little behind");
        // A stream that has used up a millisecond's ids must not hold up other streams.
        assert_eq!(issued.next(Some(id(6, u64::MAX)), 6, None), Some(id(7, 0)));
        assert_eq!(issued.next(None, 6, None), Some(id(7, 1)));
        assert_eq!(issued.next(Some(EntryId::MAX), 6, None), None);
    }

    #[test]
    fn two_nodes_issue_distinct_ids_and_a_single_node_counts_like_redis() {
        assert_eq!(EntryId::after(None, 5, None), Some(id(5, 0)));
        assert_eq!(EntryId::after(Some(id(5, 0)), 5, None), Some(id(5, 1)));
        assert_eq!(EntryId::after(None, 0, None), Some(id(0, 1)));
        assert_eq!(EntryId::after(Some(id(5, u64::MAX)), 5, None), None);
        let nodes = [1, 2].map(|n| Some(NodeId(uuid::Uuid::from_u128(n))));
        let mut last = EntryId::after(None, 5, nodes[0]);
        for _ in 0..3 {
            let [one, other] = nodes.map(|node| EntryId::after(last, 5, node).expect("there is room"));
            assert!(one != other && Some(one) > last && Some(other) > last);
            last = Some(one);
        }
    }
}

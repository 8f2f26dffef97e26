//! The times of the last moves. A moved value has a dot of its new partition, which no longer names its writer. Its timestamp
//! is older than the move, and that tells it from the values that were written there.

use replica::{Decisions, PartitionId};
use serde::{Deserialize, Serialize};

use crate::cluster::slots::protocol::{encode, values};
use crate::cluster::slots::rules::Change;

/// The name in the cluster metadata.
pub(crate) const NAME: &[u8] = b"all-slot-times";
/// Beyond this size the oldest moves are merged.
const MAX_BYTES: usize = 2_048;

/// The times of a move, by the wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MoveTime {
    pub(crate) committed_ms: u64,
    /// The end of the last search for its keys. A node that has missed the move brings values from up to then.
    pub(crate) searched_ms: u64,
}

impl MoveTime {
    fn latest(self, other: Self) -> Self {
        Self {
            committed_ms: self.committed_ms.max(other.committed_ms),
            searched_ms: self.searched_ms.max(other.searched_ms),
        }
    }
}

/// The moves, oldest first. One without a change stands for several, and for any key.
#[derive(Clone, Debug, Default)]
pub(crate) struct MoveTimes(Vec<(Option<Change>, MoveTime)>);

impl MoveTimes {
    pub(crate) fn of(decisions: &Decisions) -> Self {
        let mut moves = Vec::new();
        for sibling in values::<Vec<(Option<Change>, MoveTime)>>(decisions, NAME) {
            for known in sibling {
                if !moves.contains(&known) {
                    moves.push(known);
                }
            }
        }
        moves.sort_by_key(|(_, time)| time.committed_ms);
        Self(moves)
    }

    /// Returns the times of the last move that has taken the key with this stored name to a partition.
    pub(crate) fn of_arrival(&self, name: &[u8], partition: PartitionId) -> Option<MoveTime> {
        let has_brought = |change: &Change| change.to.partition(name) == partition && change.moves(name);
        let moves = self.0.iter().filter(|(change, _)| change.as_ref().is_none_or(has_brought));
        moves.map(|(_, time)| *time).reduce(MoveTime::latest)
    }

    /// Returns the encoded list with one more move.
    pub(crate) fn with_commit(mut self, change: Change, now_ms: u64) -> Vec<u8> {
        if !change.from.maps_like(&change.to) {
            self.0.push((Some(change), MoveTime { committed_ms: now_ms, searched_ms: u64::MAX }));
        }
        while encode(&self.0).len() > MAX_BYTES {
            let (change, time) = self.0.remove(0);
            if change.is_some() {
                self.0.insert(0, (None, time));
            } else {
                self.0[0] = (None, self.0[0].1.latest(time));
            }
        }
        encode(&self.0)
    }

    /// Returns the encoded list after a search, which has brought home the keys of the last move and of the unfinished ones.
    pub(crate) fn with_search(mut self, now_ms: u64) -> Vec<u8> {
        let last = self.0.len().saturating_sub(1);
        for (index, (_, time)) in self.0.iter_mut().enumerate() {
            if index == last || time.searched_ms == u64::MAX {
                time.searched_ms = now_ms;
            }
        }
        encode(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::slots::rules::{KeySet, Origin, Rules};

    fn gather(times: MoveTimes, prefix: &str, now_ms: u64) -> MoveTimes {
        let mut to = Rules::default();
        to.gather(&KeySet::Prefix(prefix.into()), Origin::Operator);
        let encoded = times.with_commit(Change { from: Rules::default(), to }, now_ms);
        assert!(encoded.len() <= MAX_BYTES);
        MoveTimes(postcard::from_bytes(&encoded).unwrap())
    }

    #[test]
    fn move_counts_only_for_its_keys_until_the_list_is_full() {
        let home = PartitionId::of_slot(0);
        let mut times = gather(MoveTimes::default(), "cart:", 7);
        assert_eq!(times.of_arrival(b"cart:1", home).map(|time| time.committed_ms), Some(7));
        assert_eq!(times.of_arrival(b"cart:1", Rules::default().partition(b"cart:1")), None);
        assert_eq!(times.of_arrival(b"user:1", home), None);
        for number in 0..200 {
            times = gather(times, &format!("prefix{number}:"), 100 + number);
        }
        assert!(times.of_arrival(b"cart:1", home).is_some_and(|time| time.committed_ms >= 7));
    }
}

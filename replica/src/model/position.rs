//! List positions: cell names whose byte order is the order of the list.
//!
//! ```text
//! position = steps, author:6, counter:5, 0x80
//! ```
//! At the ends of a list the steps are an eight-byte [rank](crdt::rules::rank). Between two neighbours they are a byte
//! string that sorts between theirs. The event's author and counter make a position unique, so elements pushed
//! concurrently at one place are different cells and are all kept. (Weiss, Urso, Molli: *Logoot*, 2009; without its
//! randomness, as a coordinator sees both neighbours.)

use crdt::Hlc;
use crdt::rules::rank::{self, MIDDLE};

use crate::digest;
use crate::id::Dot;

const RANK_BYTES: usize = 8;
/// The length of the unique suffix: author, counter and a final byte.
const UNIQUE_BYTES: usize = 6 + 5 + 1;

/// The position of a list element, used as the name of its cell.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(Vec<u8>);

impl Position {
    /// Returns the first position of an empty list.
    #[must_use]
    pub fn only(dot: &Dot) -> Self {
        Self::ranked(MIDDLE, dot)
    }

    /// Returns the position for a push at the head: before `first`, and before all pushes with an earlier timestamp.
    #[must_use]
    pub fn pushed_first(first: Option<&[u8]>, at: Hlc, dot: &Dot) -> Self {
        let ranked = rank::first(first.map(rank), at).map(|rank| Self::ranked(rank, dot));
        ranked.unwrap_or_else(|| Self::before(first.unwrap_or_default(), dot))
    }

    /// Returns the position for a push at the tail: after `last`, and after all pushes with an earlier timestamp.
    #[must_use]
    pub fn pushed_last(last: Option<&[u8]>, at: Hlc, dot: &Dot) -> Self {
        let ranked = rank::last(last.map(rank), at).map(|rank| Self::ranked(rank, dot));
        ranked.unwrap_or_else(|| Self::after(last.unwrap_or_default(), dot))
    }

    /// Returns the position for the next element of one push, at the tail or at the head. That of the element before it has the
    /// previous dot. It is faster than the two above, but returns `None` near the end of the ranks.
    #[must_use]
    pub fn pushed_next(previous: &[u8], is_at_tail: bool) -> Option<Self> {
        let previous = Pushed::of(previous).filter(|_| (2..u64::MAX).contains(&rank(previous)))?;
        Some(Self(previous.next(is_at_tail).name().to_vec()))
    }

    /// Returns a position before the first element.
    #[must_use]
    pub fn before(first: &[u8], dot: &Dot) -> Self {
        match rank(first).checked_sub(1).filter(|rank| *rank > 0) {
            Some(rank) => Self::ranked(rank, dot),
            None => Self::between(&[], first, dot),
        }
    }

    /// Returns a position after the last element.
    #[must_use]
    pub fn after(last: &[u8], dot: &Dot) -> Self {
        match rank(last).checked_add(1) {
            Some(rank) => Self::ranked(rank, dot),
            None => Self::unique([last, &[0x80]].concat(), dot),
        }
    }

    /// Returns a position between two neighbours, where `low < high`. Repeated insertions at one spot add a byte about
    /// every seventh time.
    #[must_use]
    pub fn between(low: &[u8], high: &[u8], dot: &Dot) -> Self {
        debug_assert!(low < high, "neighbours are in order");
        let common = low.iter().zip(high).take_while(|(x, y)| x == y).count();
        let mut steps = high[..common].to_vec();
        match (low.get(common), high.get(common)) {
            // `low` ends here: something below the rest of `high`.
            (None, _) => {
                for byte in &high[common..] {
                    if *byte > 1 {
                        steps.push(byte / 2);
                        break;
                    }
                    steps.push(0);
                    if *byte == 1 {
                        break;
                    }
                }
            }
            (Some(x), Some(y)) if y - x > 1 => steps.push(x + (y - x) / 2),
            // Behind `low`, and still below `high`, which is greater in the first byte they do not share.
            _ => {
                let (shared, rest) = low.split_at(common + 1);
                steps = shared.to_vec();
                let full = rest.iter().take_while(|byte| **byte == u8::MAX).count();
                steps.extend_from_slice(&rest[..full]);
                steps.push(rest.get(full).map_or(0x80, |byte| byte + (u8::MAX - byte).div_ceil(2)));
            }
        }
        let position = Self::unique(steps, dot);
        debug_assert!(low < position.0.as_slice(), "a position sorts after its predecessor");
        // There may be no room below a name that ends in 0, which no position does.
        debug_assert!(position.0.as_slice() < high || high.ends_with(&[0]), "a position sorts before its successor");
        position
    }

    /// Converts the position to its cell name.
    #[must_use]
    pub fn into_name(self) -> Vec<u8> {
        self.0
    }

    fn ranked(rank: u64, dot: &Dot) -> Self {
        let mut steps = Vec::with_capacity(RANK_BYTES + UNIQUE_BYTES);
        steps.extend_from_slice(&rank.to_be_bytes());
        Self::unique(steps, dot)
    }

    fn unique(mut steps: Vec<u8>, dot: &Dot) -> Self {
        let node = digest::fold(digest::OFFSET, dot.actor.node.0.as_bytes());
        let author = digest::mix(digest::fold(node, &dot.actor.incarnation.0.to_be_bytes()));
        steps.extend_from_slice(&author.to_be_bytes()[..6]);
        steps.extend_from_slice(&dot.counter.to_be_bytes()[3..]);
        // No position ends in 0: there is always room between two of them.
        steps.push(0x80);
        Self(steps)
    }
}

/// A name that has the length of a position at an end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pushed([u8; RANK_BYTES + UNIQUE_BYTES]);

impl Pushed {
    #[inline]
    pub(crate) fn of(name: &[u8]) -> Option<Self> {
        name.as_array().copied().map(Self)
    }

    #[inline]
    pub(crate) fn name(&self) -> &[u8] {
        &self.0
    }

    /// Returns the position of the next element of the same push, which is after this one or before it.
    #[inline]
    pub(crate) fn next(mut self, is_after: bool) -> Self {
        let rank = rank(&self.0).wrapping_add_signed(if is_after { 1 } else { -1 });
        self.0[..RANK_BYTES].copy_from_slice(&rank.to_be_bytes());
        // The counter stands before the last byte.
        let end = self.0.last_chunk_mut().expect("a position has an end");
        *end = u64::from_be_bytes(*end).wrapping_add(1 << 8).to_be_bytes();
        self
    }
}

#[inline]
fn rank(name: &[u8]) -> u64 {
    let mut rank = [0; RANK_BYTES];
    let known = name.len().min(RANK_BYTES);
    rank[..known].copy_from_slice(&name[..known]);
    u64::from_be_bytes(rank)
}

#[cfg(test)]
mod tests {
    use super::Position;
    use crate::id::{Actor, Dot, Incarnation, NodeId};
    use quickcheck::quickcheck;

    fn dot(author: u8, counter: u64) -> Dot {
        let node = NodeId(uuid::Uuid::from_u128(author.into()));
        Dot::new(Actor { node, incarnation: Incarnation(1) }, counter)
    }

    quickcheck! {
        /// After any insertions, name order equals the order of a `Vec` with the same insertions.
        fn positions_sort_in_list_order_after_random_inserts(places: Vec<(u16, bool)>) -> bool {
            let mut list: Vec<Vec<u8>> = Vec::new();
            for ((place, author), counter) in places.into_iter().zip(1..) {
                // Half of them at one spot, which makes positions long.
                let at = if place % 2 == 0 { list.len() / 2 } else { usize::from(place) % (list.len() + 1) };
                let dot = dot(author.into(), counter);
                let position = match (at.checked_sub(1).map(|before| &list[before]), list.get(at)) {
                    (None, None) => Position::only(&dot),
                    (None, Some(first)) => Position::before(first, &dot),
                    (Some(last), None) => Position::after(last, &dot),
                    (Some(low), Some(high)) => Position::between(low, high, &dot),
                };
                list.insert(at, position.into_name());
            }
            list.windows(2).all(|pair| pair[0] < pair[1])
        }

        fn next_position_of_a_push_is_that_of_a_push_with_the_next_dot(at: u64, counter: u32) -> bool {
            let [dot, next] = [1, 2].map(|step| dot(1, u64::from(counter) + step));
            let at = crdt::Hlc(at);
            let (last, first) = (Position::pushed_last(None, at, &dot).0, Position::pushed_first(None, at, &dot).0);
            Position::pushed_next(&last, true) == Some(Position::pushed_last(Some(&last), at, &next))
                && Position::pushed_next(&first, false) == Some(Position::pushed_first(Some(&first), at, &next))
        }

        fn concurrent_inserts_at_one_spot_get_distinct_positions(at: u64) -> bool {
            let counter = at % (1 << 40) + 1;
            let (x, y) = (Position::only(&dot(1, counter)), Position::only(&dot(2, counter)));
            let (low, high) = if x < y { (x, y) } else { (y, x) };
            let [x, y] = [1, 2].map(|author| Position::between(&low.0, &high.0, &dot(author, counter + 1)));
            low < high && x != y && low < x && x < high && low < y && y < high
        }
    }
}

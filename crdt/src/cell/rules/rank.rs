//! List order: elements are sorted by rank, and the ranks at both ends follow the hybrid clock.
//!
//! A push therefore lands beyond elements pushed earlier on any node, even if its writer has seen none of them.
//!
//! ```
//! use crdt::{Hlc, rules::rank};
//!
//! let seen = rank::last(None, Hlc(100));
//! let blind = rank::last(None, Hlc(200));
//! assert!(rank::first(None, Hlc(200)) < seen && seen < blind);
//! ```

use crate::Hlc;

/// The rank from which both ends grow.
pub const MIDDLE: u64 = 1 << 63;

/// Converts a clock reading to a distance from the middle, capped to leave room at both ends.
fn distance(at: Hlc) -> u64 {
    at.0.min(MIDDLE / 2)
}

/// Returns the rank of an element pushed after the last one, or `None` if ranks are exhausted.
#[must_use]
pub fn last(last: Option<u64>, at: Hlc) -> Option<u64> {
    Some(last.map_or(Some(0), |last| last.checked_add(1))?.max(MIDDLE + distance(at)))
}

/// Returns the rank of an element pushed before the first one, or `None` if ranks are exhausted.
#[must_use]
pub fn first(first: Option<u64>, at: Hlc) -> Option<u64> {
    Some(first.map_or(Some(u64::MAX), |first| first.checked_sub(1))?.min(MIDDLE - distance(at)))
        .filter(|rank| *rank > 0)
}

//! Lists: elements stand in the order of their ranks, and the ranks at both ends follow the hybrid clock.
//!
//! So a push lands beyond what was pushed earlier anywhere, even if its writer has seen none of it.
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

/// A clock reading as a distance from the middle, which leaves room at the ends.
fn distance(at: Hlc) -> u64 {
    at.0.min(MIDDLE / 2)
}

/// The rank of an element that is pushed behind the last one; `None` if ranks have run out.
#[must_use]
pub fn last(last: Option<u64>, at: Hlc) -> Option<u64> {
    Some(last.map_or(Some(0), |last| last.checked_add(1))?.max(MIDDLE + distance(at)))
}

/// The rank of an element that is pushed before the first one; `None` if ranks have run out.
#[must_use]
pub fn first(first: Option<u64>, at: Hlc) -> Option<u64> {
    Some(first.map_or(Some(u64::MAX), |first| first.checked_sub(1))?.min(MIDDLE - distance(at)))
        .filter(|rank| *rank > 0)
}

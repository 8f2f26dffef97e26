//! Actors that consist of a node id and an incarnation number.

use core::fmt;

/// One incarnation of a node. A node that may have lost its own writes continues as the next incarnation.
///
/// ```
/// use causal::Incarnation;
/// let phone = Incarnation { node: "phone", number: 1 };
/// let next = phone.next().expect("the number does not overflow");
/// assert!(phone < next);
/// assert_eq!(next.to_string(), "phone.2");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Incarnation<N> {
    /// The node id, which lasts as long as the device or data directory. It must be unique; a UUID is best.
    pub node: N,
    /// The incarnation number.
    pub number: u64,
}

impl<N: Clone> Incarnation<N> {
    /// Returns the next incarnation, or `None` if the number would overflow.
    ///
    /// If a node's storage was *copied*, both copies would choose the same next incarnation. Give one of them a new
    /// `node` instead.
    #[must_use]
    pub fn next(&self) -> Option<Self> {
        Some(Self { node: self.node.clone(), number: self.number.checked_add(1)? })
    }
}

impl<N: fmt::Display> fmt::Display for Incarnation<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.node, self.number)
    }
}

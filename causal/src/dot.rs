//! Dots, the unique names of events.

use core::fmt;

/// The greatest valid counter. The encoding reserves the other two bits.
pub const MAX_COUNTER: u64 = (1 << 62) - 1;

/// The name of an event: an actor and its event counter, starting at 1. A dot must never name two writes.
///
/// The derived order (actor, then counter) is only for sorting; it is not the causal order.
///
/// ```
/// use causal::Dot;
/// let dot = Dot::new("a", 3);
/// assert_eq!(dot.to_string(), "a:3");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Dot<A> {
    /// The writer.
    pub actor: A,
    /// The event's position among the actor's events, starting at 1.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "read_counter"))]
    pub counter: u64,
}

impl<A> Dot<A> {
    /// Creates the dot of `actor`'s event number `counter`.
    ///
    /// # Panics
    /// If `counter` is 0 or greater than [`MAX_COUNTER`].
    #[must_use]
    pub fn new(actor: A, counter: u64) -> Self {
        assert!((1..=MAX_COUNTER).contains(&counter), "a dot counts from 1 to 2^62 - 1");
        Self { actor, counter }
    }
}

/// Deserializes a counter, rejecting values outside `1..=MAX_COUNTER`.
#[cfg(feature = "serde")]
fn read_counter<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let counter = <u64 as serde::Deserialize>::deserialize(deserializer)?;
    if (1..=MAX_COUNTER).contains(&counter) {
        Ok(counter)
    } else {
        Err(serde::de::Error::custom("a dot counts from 1 to 2^62 - 1"))
    }
}

impl<A: fmt::Display> fmt::Display for Dot<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.actor, self.counter)
    }
}

/// The error for a dot that has two different payloads. Nothing was merged.
///
/// Either two writers used the same actor, or an actor restarted without its history.
///
/// Two payloads that are each unequal to themselves, such as NaN or structs that hold one, count as the same: `==`
/// cannot tell a copy of such a payload from another write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DoubleSpentDot<A>(pub Dot<A>);

impl<A: fmt::Debug> fmt::Display for DoubleSpentDot<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "dot ({:?}, {}) names two different writes: the actor is in use twice or was restored from a copy; start a new incarnation",
            self.0.actor, self.0.counter
        )
    }
}

impl<A: fmt::Debug> core::error::Error for DoubleSpentDot<A> {}

/// Returns whether two payloads of one dot prove that it names two writes. See [`DoubleSpentDot`].
#[expect(clippy::eq_op, reason = "only a payload that equals itself can be told from its copy")]
pub(crate) fn differ<V: PartialEq>(one: &V, other: &V) -> bool {
    one != other && (one == one || other == other)
}

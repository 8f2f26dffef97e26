//! Identifiers of nodes, clusters, incarnations, partitions and requests.

use std::fmt;

use causal::{ActorBytes, DecodeError, Reader};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The number of hash slots, as in Redis Cluster.
pub const SLOTS: u16 = 16_384;
/// The number of equal partitions into which the slots are divided.
pub const PARTITIONS: u16 = 1_024;

/// The user on whose behalf a write is made, as a hash of the name. The default user is `None`.
pub type Author = Option<std::num::NonZeroU64>;

/// A correlation id that matches a reply to its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket(pub u64);

impl Ticket {
    /// The ticket of a message whose reply no node waits for.
    pub const NOBODY: Self = Self(0);
}

/// The name of a forwarded write, which is the same in all its attempts (`core/coordinate/retry/names.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestName {
    pub(crate) sender: NodeId,
    /// It tells the sender's cores and starts apart.
    pub(crate) first_ticket: Ticket,
    pub(crate) ticket: Ticket,
    /// The sender retries no write of the partition with an earlier ticket.
    pub(crate) oldest_open: Ticket,
    /// Whether another attempt may be committed.
    pub(crate) is_retry: bool,
    /// Whether its connection sends nothing more until it is answered. If it changes nothing, it can then run again.
    pub(crate) is_alone: bool,
    /// Whether the receiver is to forward it, as a [`Message::Detour`](crate::Message::Detour).
    pub(crate) is_detour: bool,
}

impl RequestName {
    /// Returns the part that all names of one core have in common.
    pub(crate) fn session(&self) -> [u8; 24] {
        let mut session = [0; 24];
        session[..16].copy_from_slice(self.sender.0.as_bytes());
        session[16..].copy_from_slice(&self.first_ticket.0.to_be_bytes());
        session
    }
}

/// The id of a node. It lasts as long as the node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub Uuid);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.simple().fmt(f)
    }
}

/// The id of a cluster: the id of its founding node, or a fresh one if a node split off alone. `None` before a node
/// joins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub Option<Uuid>);

impl ClusterId {
    /// Returns whether nodes with these cluster ids may communicate. A node that has not joined may contact any
    /// cluster.
    #[must_use]
    pub fn may_meet(self, other: Self) -> bool {
        self == other || self.0.is_none() || other.0.is_none()
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(founder) => founder.simple().fmt(f),
            None => f.write_str("none"),
        }
    }
}

/// The number of one process lifetime of a node. A node takes a greater one at every start, before its first write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u32);

impl Incarnation {
    /// The epoch of incarnation numbers, in Unix seconds: the start of 2026.
    pub const FROM_S: u64 = 1_767_225_600;

    /// An upper bound on valid incarnations, which leaves room for successors.
    pub(crate) const MAX: Self = Self(u32::MAX / 2);

    /// The latest incarnation that can have started by this time.
    pub(crate) fn latest_at(wall_ms: u64) -> Self {
        Self(u32::try_from((wall_ms / 1_000).saturating_sub(Self::FROM_S)).unwrap_or(u32::MAX))
    }

    /// Returns the incarnation for a start at `seconds` after [`Self::FROM_S`].
    ///
    /// It is greater than `self` and at least `seconds`, so that a restored data directory does not reuse an
    /// incarnation. If the clock is not ahead of `self`, `random` picks a step of up to [`Self::STRIDE`] to separate
    /// two copies of a directory.
    ///
    /// A clock that is decades ahead is ignored. Peers would reject an incarnation that leaves no room for successors,
    /// and the node would stay locked out after its clock was corrected.
    #[must_use]
    pub fn next(self, seconds: u32, random: u64) -> Self {
        let seconds = if seconds < Self::MAX.0 / 2 { seconds } else { 0 };
        let step = random % Self::STRIDE;
        if seconds > self.0 { Self(seconds) } else { Self(self.0.saturating_add(1 + step as u32)) }
    }

    /// The maximum step between two incarnations when the clock does not order them.
    pub const STRIDE: u64 = 4_096;
}

/// The author of dots: one incarnation of one node. No other process mints dots as this actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor {
    /// The node.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.8}.{}", self.node.to_string(), self.incarnation.0)
    }
}

/// The token encoding: 16 bytes of node id, then the incarnation as a minimal varint.
impl ActorBytes for Actor {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.node.0.as_bytes());
        let mut rest = self.incarnation.0;
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let node = NodeId(Uuid::from_bytes(from.array()?));
        let incarnation = u32::try_from(from.varint()?).map_err(|_| from.refuse(causal::Reason::Overflow))?;
        Ok(Self { node, incarnation: Incarnation(incarnation) })
    }
}

impl ActorBytes for NodeId {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.0.as_bytes());
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self(Uuid::from_bytes(from.array()?)))
    }
}

/// The unique id of an event: an actor and a counter.
pub type Dot = causal::Dot<Actor>;
/// The timestamp and content stored under a live dot.
pub type Entry = crdt::Entry<Actor>;
/// The live dots of one cell.
pub type Cell = crdt::reading::Cell<Actor>;
/// The observed part of a counter run, which is a series of increments by one actor.
pub type Seen = crdt::Seen<Actor>;

/// One of the [`PARTITIONS`] equal slices of the key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16")]
#[doc(alias = "consistent_hashing", alias = "vnode")]
pub struct PartitionId(u16);

impl TryFrom<u16> for PartitionId {
    type Error = String;

    fn try_from(number: u16) -> Result<Self, String> {
        Self::new(number).ok_or_else(|| format!("partition {number} is out of range 0..{PARTITIONS}"))
    }
}

impl PartitionId {
    /// Returns the partition of a slot.
    ///
    /// # Panics
    /// If `slot` is not below [`SLOTS`].
    #[must_use]
    pub fn of_slot(slot: u16) -> Self {
        assert!(slot < SLOTS, "slot {slot} is out of range 0..{SLOTS}");
        Self(slot / (SLOTS / PARTITIONS))
    }

    /// Returns the partition with this number, if there is one.
    #[must_use]
    pub fn new(number: u16) -> Option<Self> {
        (number < PARTITIONS).then_some(Self(number))
    }

    /// Returns the partition's number, which is below [`PARTITIONS`].
    #[must_use]
    pub fn number(self) -> u16 {
        self.0
    }

    /// Iterates over all partitions in ascending order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..PARTITIONS).map(Self)
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Returns an actor's next dot in a context that is gossiped.
///
/// A faulty peer may claim to have seen the greatest counter. The dot is then of an incarnation beyond the valid ones, which
/// no process has.
pub(crate) fn next_gossip_dot(context: &causal::CausalContext<Actor>, actor: Actor) -> Dot {
    let spares =
        (0..=u32::MAX - actor.incarnation.0).rev().map(|number| Actor { incarnation: Incarnation(number), ..actor });
    let mut actors = std::iter::once(actor).chain(spares);
    let actor = actors.find(|it| context.max(it) < causal::MAX_COUNTER).expect("no message holds 2^31 actors");
    Dot { actor, counter: context.max(&actor) + 1 }
}

#[cfg(test)]
mod tests {
    use super::Incarnation;

    /// One start with a clock far in the future must not get a node refused for ever.
    #[test]
    fn next_incarnation_ignores_a_wall_clock_that_is_decades_ahead() {
        let incarnation = Incarnation(30_000_000);
        assert_eq!(incarnation.next(30_000_007, 5), Incarnation(30_000_007));
        assert_eq!(incarnation.next(Incarnation::MAX.0, 5), Incarnation(30_000_006));
        assert_eq!(incarnation.next(u32::MAX, 0), Incarnation(30_000_001));
    }
}

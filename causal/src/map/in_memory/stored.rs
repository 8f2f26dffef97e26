//! [`Header`] and [`Row`], which the app stores.

use crate::map::writer::{self, Writer};
use crate::{ActorId, CausalContext, Dot, DotFun, MAX_COUNTER, NodeClock, Watermarks};

/// The stored state of one key. A removed key keeps its row until the log is truncated.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Row<V> {
    pub(in crate::map) values: DotFun<Writer, V>,
    /// The dots of removals. They only tell which rows a peer must get.
    pub(in crate::map) removals: DotFun<Writer, ()>,
}

impl<V> Default for Row<V> {
    fn default() -> Self {
        Self { values: DotFun::new(), removals: DotFun::new() }
    }
}

impl<V> Row<V> {
    /// Iterates over the values.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> + Clone {
        self.values.iter().map(|(_, value)| value)
    }

    /// Returns the values with their dots, which name the devices that wrote them.
    #[must_use]
    pub fn siblings(&self) -> &DotFun<Writer, V> {
        &self.values
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty() && self.removals.is_empty()
    }

    pub(super) fn dots(&self) -> impl Iterator<Item = Dot<Writer>> + '_ {
        self.values.dots().chain(self.removals.dots()).copied()
    }

    pub(super) fn checksum(&self) -> u64 {
        self.dots().fold(0, |sum, dot| sum ^ writer::hash(&dot))
    }
}

/// The stored state of a map beside its rows: its device, its clock and its peers.
///
/// It grows by about 20 bytes for each start of any device that has written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Header {
    pub(super) device: ActorId,
    /// The id that it had before it learned that it is a restored backup or a copy.
    pub(super) former: Option<ActorId>,
    /// With each dot it has all that its writer had seen, because a sync takes in all that the sender has.
    pub(in crate::map) clock: CausalContext<Writer>,
    /// The dots of the clock that are not truncated.
    pub(super) logged: CausalContext<Writer>,
    /// For each peer: the logged dots that it is known to have.
    pub(super) peers: Watermarks<ActorId, Writer>,
    /// The XOR of the hashes of all dots in the rows.
    pub(super) checksum: u64,
}

impl Header {
    pub(super) fn of_new_device(device: ActorId) -> Self {
        let (clock, logged) = (CausalContext::new(), CausalContext::new());
        Self { device, former: None, clock, logged, peers: Watermarks::new([]), checksum: 0 }
    }

    /// Returns the next dot of the start with this nonce, and adds it to the clock.
    pub(super) fn mint(&mut self, nonce: ActorId) -> Dot<Writer> {
        let device = self.device;
        let latest = self.clock.iter().map(|(writer, _)| *writer).filter(|writer| writer.device == device).last();
        let writer = match latest {
            Some(latest) if latest.nonce == nonce && self.clock.max(&latest) < MAX_COUNTER => latest,
            // Also when a copy of this device has started since. Only the latest writers of a device are cheap to send.
            Some(latest) => Writer { device, start: latest.start.saturating_add(1), nonce },
            None => Writer { device, start: 0, nonce },
        };
        let dot = Dot::new(writer, self.clock.max(&writer) + 1);
        self.clock.insert(dot);
        self.logged.insert(dot);
        dot
    }

    /// Records that a peer has these dots.
    pub(super) fn note_peer(&mut self, device: ActorId, seen: &CausalContext<Writer>) {
        self.peers.add_member(device);
        self.peers.advance(&device, &NodeClock::from(seen.intersection(&self.logged)));
    }

    /// Truncates the dots that every peer has.
    pub(super) fn truncate_stable(&mut self) {
        if self.peers.members().next().is_none() {
            self.truncate(&self.logged.clone());
        } else {
            self.truncate(self.peers.stable_cut().seen());
        }
    }

    pub(super) fn truncate(&mut self, dots: &CausalContext<Writer>) {
        self.logged = self.logged.minus(dots);
        self.peers.forget(dots);
    }
}

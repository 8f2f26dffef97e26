//! The protocol features that a node announces, so that nodes of two releases can run side by side during a rolling upgrade.
//!
//! An unknown message makes a node close the connection. So a new message needs a new bit, and goes only to the nodes that have it.

use serde::{Deserialize, Serialize};

/// A bit set of the protocol features that a node supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities(pub u64);

impl Capabilities {
    /// Those of release 0.6.0, which every peer must have. Nodes go on announcing each, or that release would send them older messages.
    /// The bits 48 to 50 are no features: they describe the slots of the server's cluster.
    pub const REQUIRED: Self = Self(((1 << 56) - 1) & !(0b111 << 48));
    /// Its shell proves a secret in the handshake.
    pub const PEER_PROOFS: Self = Self(1 << 56);
    /// Its shell keeps a lock, so that changes of the cluster metadata at different nodes apply in turn.
    pub const METADATA_LOCK: Self = Self(1 << 57);
    /// It votes on the proposals of [decisions](crate::Procedures::is_decision), keeps [history](crate::Core::set_history), and reads
    /// [short deltas](crate::Settings::shortens_deltas).
    pub const PROPOSALS: Self = Self(1 << 58);
    /// All capabilities of this build.
    pub const OURS: Self = Self(Self::REQUIRED.0 | Self::PEER_PROOFS.0 | Self::METADATA_LOCK.0 | Self::PROPOSALS.0);

    /// Returns whether the set contains all of `wanted`.
    #[must_use]
    pub fn has(self, wanted: Self) -> bool {
        self.0 & wanted.0 == wanted.0
    }
}

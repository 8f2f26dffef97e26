//! The quorum options of a connection, a command or a bucket.

use std::sync::atomic::Ordering;

use replica::{Capabilities, Decisions, Locality, QuorumKind, View};
use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::peer_trust::has_members_without_proofs;

/// The quorum options that a connection or a command has set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorums {
    /// The number of nodes that must answer a read.
    pub r: Option<u8>,
    /// The number of nodes that must hold a write.
    pub w: Option<u8>,
    /// The number of owners that must answer a read.
    pub pr: Option<u8>,
    /// The number of owners that must hold a write.
    pub pw: Option<u8>,
    /// The number of nodes that must hold a write on disk.
    pub dw: Option<u8>,
    /// Whether stand-ins may replace owners.
    pub kind: Option<QuorumKind>,
    /// Whether a read writes its result back to a read quorum before it replies.
    pub write_back: bool,
    /// The request timeout.
    pub timeout_ms: Option<u32>,
    /// The owners that coordinate and form the quorums. A bucket encodes it after the other options.
    #[serde(skip)]
    pub locality: Option<Locality>,
}

impl Quorums {
    /// Returns the greatest number of nodes that any option asks for.
    pub(crate) fn largest(&self) -> u8 {
        [self.r, self.w, self.pr, self.pw, self.dw].into_iter().flatten().max().unwrap_or(0)
    }

    /// Fills the unset options from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            r: self.r.or(other.r),
            w: self.w.or(other.w),
            pr: self.pr.or(other.pr),
            pw: self.pw.or(other.pw),
            dw: self.dw.or(other.dw),
            kind: self.kind.or(other.kind),
            write_back: self.write_back || other.write_back,
            timeout_ms: self.timeout_ms.or(other.timeout_ms),
            locality: self.locality.or(other.locality),
        }
    }
}

/// The values of `conditional-quorum` with which every conditional command needs a majority, and with which only decisions do.
pub(super) const ALL_CONDITIONAL: u64 = 1;
const DECISIONS: u64 = 2;

impl ClusterState {
    /// Returns whether decisions on any key need a majority of its owners.
    #[inline]
    pub(crate) fn decides_by_majority(&self) -> bool {
        self.can_propose() && self.config.conditional_quorum.get() == DECISIONS
    }

    /// Returns whether keys have several owners, and none runs release 0.6.0, which knows no proposals.
    #[inline]
    pub(crate) fn can_propose(&self) -> bool {
        self.membership.can_propose.load(Ordering::Relaxed)
    }

    /// Returns whether no member runs release 0.6.0.
    pub(crate) fn are_all_members_current(&self) -> bool {
        self.buckets.history_rules.is_on()
    }

    /// Turns on what needs every member to run this release, once they do.
    pub(crate) fn note_releases_of_members(&self) {
        self.close_to_peers_without_proofs();
        self.cluster(|cluster| self.note_whether_all_propose(cluster.view(), cluster.decisions()));
    }

    pub(super) fn note_whether_all_propose(&self, view: &View, decisions: &Decisions) {
        // A cluster without a password admits that release at any time.
        let are_all_current = !has_members_without_proofs(decisions)
            && self.peers.having(Capabilities::PROPOSALS).len() == self.peers.connected().len();
        self.buckets.history_rules.switch(are_all_current);
        let has_copies = !view.is_alone() && view.members.replicas() > 1;
        self.membership.can_propose.store(are_all_current && has_copies, Ordering::Relaxed);
    }

    /// Returns whether a conditional command may have to read from other nodes first.
    #[must_use]
    pub(crate) fn asks_first(&self) -> bool {
        self.membership.has_orphan_partitions.load(Ordering::Relaxed)
    }

    /// Returns whether the conditional commands on a key need a majority of its owners.
    #[inline]
    pub(crate) fn has_conditional_quorum(&self, key: &[u8]) -> bool {
        (self.config.conditional_quorum.get() == ALL_CONDITIONAL || self.buckets.is_conditional(key))
            && !self.is_standalone()
    }

    /// Returns whether any key may have a conditional quorum.
    #[inline]
    pub(crate) fn uses_conditional_quorum(&self) -> bool {
        self.config.conditional_quorum.get() == ALL_CONDITIONAL || self.buckets.has_conditional.load(Ordering::Relaxed)
    }
}

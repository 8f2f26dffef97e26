//! What happens at the peer port and is nobody's answer: counted, for INFO and the metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// The counters.
#[derive(Debug, Default)]
pub struct Counters {
    refused: AtomicU64,
    broken: AtomicU64,
    silent: AtomicU64,
    dropped_full: AtomicU64,
    dropped_late: AtomicU64,
    strange: AtomicU64,
    refused_to_stand_in: AtomicU64,
    standing_bytes: AtomicU64,
    claimed: AtomicU64,
    ahead: AtomicU64,
    alarms: AtomicU64,
}

impl Counters {
    pub(crate) fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn broken(&self) {
        self.broken.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn silent(&self) {
        self.silent.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn dropped_full(&self) {
        self.dropped_full.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn dropped_late(&self) {
        self.dropped_late.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn strange(&self) {
        self.strange.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn refused_to_stand_in(&self, writes: u64) {
        self.refused_to_stand_in.fetch_add(writes, Ordering::Relaxed);
    }

    /// A worker keeps so much for owners that do not answer, and kept so much before.
    pub(super) fn stands_in(&self, before_bytes: u64, bytes: u64) {
        self.standing_bytes.fetch_add(bytes.wrapping_sub(before_bytes), Ordering::Relaxed);
    }

    /// How much this node keeps for owners that do not answer.
    #[must_use]
    pub fn standing_bytes(&self) -> u64 {
        self.standing_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn claimed(&self) {
        self.claimed.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn is_ahead(&self) {
        self.ahead.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn alarm(&self) {
        self.alarms.fetch_add(1, Ordering::Relaxed);
    }

    /// Each with its name and what it counts.
    #[must_use]
    pub fn all(&self) -> [(&'static str, &'static str, u64); 10] {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        [
            (
                "peers_refused",
                "Connections at the peer port that were refused, with a reason in the log",
                of(&self.refused),
            ),
            ("peer_frames_broken", "Connections of peers that ended with a frame that is none", of(&self.broken)),
            (
                "peers_silent",
                "Connections of peers that were ended because nothing came on them any more",
                of(&self.silent),
            ),
            (
                "peer_frames_dropped_full",
                "Frames for peers that were dropped, the queue being full",
                of(&self.dropped_full),
            ),
            (
                "peer_frames_dropped_late",
                "Frames for peers that were dropped, having waited too long",
                of(&self.dropped_late),
            ),
            (
                "peer_frames_of_strangers",
                "Frames of nodes that are no members of the cluster, which were dropped",
                of(&self.strange),
            ),
            (
                "stand_in_refused",
                "Writes for owners that do not answer which this node did not keep, as it keeps as much as it may",
                of(&self.refused_to_stand_in),
            ),
            (
                "peer_claims",
                "Messages of peers that knew of events of this run which this node has not written; it went on as another",
                of(&self.claimed),
            ),
            (
                "peer_clocks_ahead",
                "Minutes in which a peer wrote under dates more than a minute after this machine's clock",
                of(&self.ahead),
            ),
            (
                "alarms",
                "What must not happen and did, with a reason in the log: damage, events that cannot be",
                of(&self.alarms),
            ),
        ]
    }
}

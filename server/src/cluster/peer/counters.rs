//! Counters of peer events that no client reply shows, for `INFO` and the metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// A number that any thread may add to.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    /// Adds to the number, wrapping around.
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Counters of refused connections, dropped frames and other peer events.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) refused: Counter,
    pub(super) invalid_frames: Counter,
    pub(super) silent_connections: Counter,
    pub(super) dropped_full: Counter,
    pub(crate) dropped_late: Counter,
    pub(crate) non_member_frames: Counter,
    pub(super) stand_in_refusals: Counter,
    pub(crate) stand_in_bytes: Counter,
    /// The size of the writes that wait here for earlier ones.
    pub(crate) waiting_bytes: Counter,
    pub(crate) rejected_claims: Counter,
    pub(super) clocks_ahead: Counter,
    pub(crate) alarms: Counter,
    pub(crate) zone_bytes: Counter,
}

impl Counters {
    /// Returns the bytes that this node holds for unreachable owners.
    #[must_use]
    pub(crate) fn standing_bytes(&self) -> u64 {
        self.stand_in_bytes.get()
    }

    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes.get()
    }

    /// Returns the size of the frames sent to other zones, after compression.
    #[must_use]
    pub(crate) fn zone_bytes(&self) -> u64 {
        self.zone_bytes.get()
    }

    /// Returns each counter's name, help text and value.
    #[must_use]
    pub(crate) fn all(&self) -> [(&'static str, &'static str, u64); 10] {
        [
            ("peers_refused", "Connections refused at the peer port; the log gives the reason", &self.refused),
            ("peer_frames_broken", "Peer connections closed because of an invalid frame", &self.invalid_frames),
            ("peers_silent", "Peer connections closed because they went silent", &self.silent_connections),
            ("peer_frames_dropped_full", "Outgoing peer frames dropped because the queue was full", &self.dropped_full),
            ("peer_frames_dropped_late", "Peer frames dropped because they waited too long", &self.dropped_late),
            (
                "peer_frames_of_strangers",
                "Frames dropped because their sender is not a cluster member",
                &self.non_member_frames,
            ),
            (
                "stand_in_refused",
                "Writes for unreachable owners that this node refused because it reached stand-in-bytes",
                &self.stand_in_refusals,
            ),
            (
                "peer_claims",
                "Peer messages rejected for claiming unknown events or the replacement of a live node",
                &self.rejected_claims,
            ),
            (
                "peer_clocks_ahead",
                "Minutes in which a peer's timestamps were more than a minute ahead of this machine's clock",
                &self.clocks_ahead,
            ),
            (
                "alarms",
                "Invariant violations, such as damage or impossible events; the log gives the reason",
                &self.alarms,
            ),
        ]
        .map(|(name, help, counter)| (name, help, counter.get()))
    }
}

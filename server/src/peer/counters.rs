//! Counters of peer events that no client reply shows, for `INFO` and the metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counters of refused connections, dropped frames and other peer events.
#[derive(Debug, Default)]
pub struct Counters {
    refused: AtomicU64,
    invalid_frames: AtomicU64,
    silent_connections: AtomicU64,
    dropped_full: AtomicU64,
    dropped_late: AtomicU64,
    non_member_frames: AtomicU64,
    stand_in_refusals: AtomicU64,
    stand_in_bytes: AtomicU64,
    rejected_claims: AtomicU64,
    clocks_ahead: AtomicU64,
    alarms: AtomicU64,
    zone_bytes: AtomicU64,
}

impl Counters {
    pub(crate) fn count_refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_invalid_frame(&self) {
        self.invalid_frames.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_silent(&self) {
        self.silent_connections.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_dropped_full(&self) {
        self.dropped_full.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_dropped_late(&self) {
        self.dropped_late.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_non_member_frame(&self) {
        self.non_member_frames.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_stand_in_refusals(&self, writes: u64) {
        self.stand_in_refusals.fetch_add(writes, Ordering::Relaxed);
    }

    /// Records the change in a worker's stand-in bytes.
    pub(super) fn update_stand_in_bytes(&self, before_bytes: u64, bytes: u64) {
        self.stand_in_bytes.fetch_add(bytes.wrapping_sub(before_bytes), Ordering::Relaxed);
    }

    /// Returns the bytes that this node holds for unreachable owners.
    #[must_use]
    pub fn standing_bytes(&self) -> u64 {
        self.stand_in_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_rejected_claim(&self) {
        self.rejected_claims.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_clock_ahead(&self) {
        self.clocks_ahead.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn add_zone_bytes(&self, bytes: usize) {
        self.zone_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the size of the frames sent to other zones, after compression.
    #[must_use]
    pub fn zone_bytes(&self) -> u64 {
        self.zone_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_alarm(&self) {
        self.alarms.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns each counter's name, help text and value.
    #[must_use]
    pub fn all(&self) -> [(&'static str, &'static str, u64); 10] {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        [
            ("peers_refused", "Connections refused at the peer port; the log gives the reason", of(&self.refused)),
            ("peer_frames_broken", "Peer connections closed because of an invalid frame", of(&self.invalid_frames)),
            ("peers_silent", "Peer connections closed because they went silent", of(&self.silent_connections)),
            (
                "peer_frames_dropped_full",
                "Outgoing peer frames dropped because the queue was full",
                of(&self.dropped_full),
            ),
            ("peer_frames_dropped_late", "Peer frames dropped because they waited too long", of(&self.dropped_late)),
            (
                "peer_frames_of_strangers",
                "Frames dropped because their sender is not a cluster member",
                of(&self.non_member_frames),
            ),
            (
                "stand_in_refused",
                "Writes for unreachable owners that this node refused because it reached stand-in-bytes",
                of(&self.stand_in_refusals),
            ),
            (
                "peer_claims",
                "Peer messages rejected for claiming unknown events or the replacement of a live node",
                of(&self.rejected_claims),
            ),
            (
                "peer_clocks_ahead",
                "Minutes in which a peer's timestamps were more than a minute ahead of this machine's clock",
                of(&self.clocks_ahead),
            ),
            (
                "alarms",
                "Invariant violations, such as damage or impossible events; the log gives the reason",
                of(&self.alarms),
            ),
        ]
    }
}

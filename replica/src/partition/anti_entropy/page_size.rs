//! Chooses the size of a transfer's next page. One page is in flight at a time, and the receiver shows nothing before it
//! has caught up. So pages grow if the round trip is long, or if the backlog does not shrink.

use crate::id::NodeId;
use crate::partition::Partition;

/// Pages to another zone grow to this many times their usual size, and those of a growing backlog to `MAX_FACTOR` times.
const REMOTE_FACTOR: usize = 16;
const MAX_FACTOR: usize = 64;
/// A page grows only if the last one was answered within this time, and shrinks after twice as long. A pull times out soon
/// after that.
const PROMPT_MS: u64 = 800;

/// The last page that was sent to a replica.
#[derive(Clone, Copy, Debug)]
pub(in crate::partition) struct LastPage {
    bytes: usize,
    sent_ms: u64,
    missing_events: Option<u64>,
}

/// The receiver of a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Receiver {
    pub(crate) node: NodeId,
    pub(crate) is_remote: bool,
    pub(crate) now_ms: u64,
}

impl Partition {
    /// Returns the size of the next page. A pull says how many events are missing.
    pub(super) fn next_page_bytes(&mut self, to: Receiver, missing_events: Option<u64>) -> usize {
        let usual = self.limits.answer_bytes;
        let Some(peer) = self.peers.get_mut(&to.node) else { return usual };
        let bytes = peer.last_page.map_or(usual, |last| {
            let is_falling_behind = missing_events.zip(last.missing_events).is_some_and(|(now, before)| now >= before);
            let is_latency_bound = to.is_remote && last.bytes < usual.saturating_mul(REMOTE_FACTOR);
            match to.now_ms.saturating_sub(last.sent_ms) {
                took_ms if took_ms > 2 * PROMPT_MS => last.bytes / 2,
                ..PROMPT_MS if is_falling_behind || is_latency_bound => last.bytes.saturating_mul(2),
                _ => last.bytes,
            }
        });
        let bytes = bytes.min(usual.saturating_mul(MAX_FACTOR)).min(self.limits.state_bytes / 2).max(usual);
        peer.last_page = Some(LastPage { bytes, sent_ms: to.now_ms, missing_events });
        bytes
    }

    /// Lets the next transfer to this node begin with the usual size.
    pub(super) fn end_pages(&mut self, to: NodeId) {
        self.peers.entry(to).and_modify(|peer| peer.last_page = None);
    }
}

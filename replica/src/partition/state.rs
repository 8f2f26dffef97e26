//! The parts of a [`Partition`](super::Partition) that are in memory only, grouped by what they are for.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::context::Context;
use crate::id::{Incarnation, NodeId};
use crate::message::claims::Roster;
use crate::partition::bounds_cache::BoundsCache;
use crate::partition::expiry::ExpiryCache;
use crate::partition::expiry_index::{ExpiredKeys, TtlTotals};
use crate::partition::field_index::DueFields;
use crate::partition::lost::LostDots;
use crate::partition::rank_index::RankIndexes;
use crate::partition::stream::InboundStream;

/// The last report from another replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    /// Its last reported clock, which is durable there.
    pub(crate) clock: Context,
    /// Whether it has reported since the last view change.
    pub(crate) has_fresh_report: bool,
    /// The local wall-clock time of the report.
    pub(crate) last_seen_ms: u64,
    /// Whether it counted this node among the replicas.
    pub(crate) sees_me_as_replica: bool,
    /// The digest of its layouts at that time.
    pub(crate) layout_digest: u64,
    /// Whether it served the partition under them.
    pub(crate) is_serving: bool,
    /// The last clock sent to it, with the placement at that time.
    pub(crate) last_sent_clock: Option<(u64, Context)>,
    /// If it held nothing: the number of events that its incarnation had minted in this partition.
    pub(super) minted_if_empty: Option<u64>,
}

impl Peer {
    /// Returns whether it served the partition under this placement, so that its report can be relied on.
    pub(crate) fn serves_under(&self, placement: u64) -> bool {
        self.is_serving && self.layout_digest == placement
    }
}

/// The part of the cluster view that concerns one partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionView {
    /// The other serving and bootstrapping owners.
    pub(crate) other_replicas: Vec<NodeId>,
    /// Other nodes that owned it, have not dropped their data yet, and may still bring events.
    pub(crate) previous_owners: Vec<NodeId>,
    /// Whether this node is a replica. Otherwise it holds data only on behalf of the replicas.
    pub(crate) is_replica: bool,
    /// The members and their incarnations.
    pub(crate) roster: Arc<Roster>,
}

/// The size limits of [`Settings`](crate::Settings) that a partition enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// The memory that one request may read or write.
    pub(crate) request_bytes: usize,
    /// The total size of a cell's siblings.
    pub(crate) cell_bytes: u64,
    /// The size of a key's state in a quorum read.
    pub(crate) state_bytes: usize,
    /// The approximate size of one answer to a pull or stream request.
    pub(crate) answer_bytes: usize,
}

/// The reasons why this copy may lack writes, and the transfers that bring them.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatchUp {
    /// Whether this node has started, paused or lost contact with a majority, and not caught up since. Until it has, it
    /// leaves coordination to another owner if it can, because it would decide on stale state.
    pub(crate) may_be_stale: bool,
    /// The time of the start or pause that set `may_be_stale`, until this node has all that reachable holders have.
    /// Local requests go by this while no majority is reachable.
    pub(crate) resumed_at_ms: Option<u64>,
    /// Whether a stream has begun since the copy was last complete. If so, it must not count in reads.
    pub(crate) is_incomplete: bool,
    /// Whether other owners may have taken writes under a layout that this node skipped. If so, it catches up before it
    /// serves reads.
    pub(crate) has_skipped_layout: bool,
    /// The number of copies that every majority write is known to have, from the views since this node last served the
    /// partition. 0 if it has not served it since its start.
    pub(crate) min_write_copies: u8,
    /// The node of the outstanding pull, and when it was sent.
    pub(crate) pending_pull: Option<(NodeId, u64)>,
    pub(super) inbound: Option<InboundStream>,
}

/// Data that is derived from the records, to save reading them.
#[derive(Clone, Debug, Default)]
pub(super) struct Caches {
    /// No key expires before this time. `None`: no key has a TTL.
    pub(super) next_expiry_ms: Option<u64>,
    pub(super) rank_indexes: RefCell<RankIndexes>,
    /// The keys that have expired and are still stored.
    pub(super) expired_keys: RefCell<ExpiredKeys>,
    /// The totals of the expiry index, from their first use.
    pub(super) ttl_totals: RefCell<Option<Box<TtlTotals>>>,
    pub(super) due_fields: RefCell<DueFields>,
    /// How much of each large key has expired.
    pub(super) expiry_states: RefCell<ExpiryCache>,
    /// The first and last names of lists and streams.
    pub(super) bounds: RefCell<BoundsCache>,
}

/// Records and events that were found unreadable or lost, until they are repaired.
#[derive(Clone, Debug, Default)]
pub(crate) struct Damage {
    pub(super) lost_dots: LostDots,
    /// The keys of the records that the scrub could not read.
    pub(crate) unreadable_paths: BTreeSet<Vec<u8>>,
    /// The last stream source that reported damaged records.
    pub(crate) damaged_source: Option<NodeId>,
}

/// The state of the removal of garbage: residuals, records without a clock, and retired incarnations.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cleanup {
    /// Whether records may exist despite an empty clock, left by a stream or repair before this node lost ownership.
    pub(crate) may_have_garbage: bool,
    /// Whether the clock may have caught up with some residuals.
    pub(super) has_residuals_to_prune: bool,
    /// Incarnations up to this one started so long ago that their predecessors may be sealed.
    pub(crate) max_sealable: Option<Incarnation>,
    /// Dots that read repair has merged into cells without adding them to the clock. While one is live, its incarnation
    /// cannot be sealed.
    pub(crate) ahead_of_clock: Context,
    /// The number of unsuccessful attempts to show that no such dot is still live.
    pub(super) ahead_scan_attempts: u32,
}

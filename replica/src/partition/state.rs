//! The parts of a [`Partition`](super::Partition) that are in memory only, grouped by what they are for.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::history::{HiddenValues, HistoryEntry, HistoryRules};
use crate::id::{Incarnation, NodeId};
use crate::message::claims::Roster;
use crate::partition::anti_entropy::page_size::LastPage;
use crate::partition::causal_order::waiting::InboundStream;
use crate::partition::compaction::counters::Counters;
use crate::partition::compaction::residuals::LostDots;
use crate::partition::expiry::field_index::DueFields;
use crate::partition::expiry::hide::ExpiryCache;
use crate::partition::expiry::key_index::{ExpiredKeys, TtlTotals};
use crate::partition::indexes::conflicts::ConflictIndex;
use crate::partition::indexes::ranks::RankIndexes;
use crate::partition::indexes::watches::Watches;
use crate::vector_clock::Context;

/// The last report from another replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    /// Its last reported clock, which is durable there.
    pub(crate) clock: Context,
    /// Whether it has reported its clock since the last change of members, owners or liveness, or local pause.
    pub(crate) has_fresh_report: bool,
    /// The local wall-clock time of the report.
    pub(crate) last_report_wall_ms: u64,
    /// Whether it counted this node among the replicas.
    pub(crate) sees_me_as_replica: bool,
    /// The digest of the members and partition assignments that it knew when it reported.
    pub(crate) placement_digest: u64,
    /// Whether it was serving the partition when it reported.
    pub(crate) is_serving: bool,
    /// The last clock sent to it, with this node's digest of members and partition assignments at that time.
    pub(crate) last_sent_clock: Option<(u64, Context)>,
    /// If it reported holding no data of this partition: the last dot counter that its incarnation had used in it.
    pub(super) minted_if_empty: Option<u64>,
    /// Set during a transfer to it.
    pub(super) last_page: Option<LastPage>,
}

impl Peer {
    /// Returns whether it served the partition under this placement, so that its report can be relied on.
    pub(crate) fn serves_under(&self, placement: u64) -> bool {
        self.is_serving && self.placement_digest == placement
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
    /// The limit on the total size of the siblings of one value, member or field.
    pub(crate) cell_bytes: u64,
    /// The limit on the size of a key's state that is sent for a quorum read.
    pub(crate) state_bytes: usize,
    /// The approximate size of one answer to a pull or stream request.
    pub(crate) answer_bytes: usize,
}

/// The reasons why this copy may lack writes, and the transfers that bring them.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatchUp {
    /// Whether this node has started, paused, lost contact with a majority or begun a long transfer, and not caught up
    /// since. Until it has, it leaves coordination to another owner if it can, because it would decide on stale state.
    pub(crate) may_be_stale: bool,
    /// The time of the start or pause that set `may_be_stale`, until this node has caught up with the reachable
    /// replicas. Zone-local requests check this instead while no majority is reachable.
    pub(crate) resumed_at_ms: Option<u64>,
    /// Whether this replica applies pieces on arrival: while it bootstraps, or if too many deltas have waited.
    pub(crate) applies_on_arrival: bool,
    /// Whether the dependencies of a transfer may have been met since they were last checked.
    pub(crate) may_close_transfer: bool,
    /// Whether this node missed a partition assignment under which others may have taken writes. If so, it catches up
    /// before it serves reads.
    pub(crate) has_skipped_layout: bool,
    /// The fewest copies that any majority write can have, given the owner changes since this node last served the
    /// partition. 0 if unknown.
    pub(crate) min_write_copies: u8,
    /// The node that was asked for missing writes and has not answered, and when it was asked.
    pub(crate) pending_pull: Option<(NodeId, u64)>,
    pub(super) inbound_stream: Option<InboundStream>,
}

/// Data that is derived from the records, to save reading them.
#[derive(Clone, Debug, Default)]
pub(super) struct Caches {
    /// No key expires before this time. `None`: no key has a TTL.
    pub(super) next_expiry_ms: Option<u64>,
    /// In-memory sorted indexes, to find a key's elements by rank or score.
    pub(super) rank_indexes: RefCell<RankIndexes>,
    /// The keys that have expired and are still stored.
    pub(super) expired_keys: RefCell<ExpiredKeys>,
    /// For each namespace, the number of expiry index entries and the sum of their times. `None` until first used.
    pub(super) ttl_counts_and_sums: RefCell<Option<Box<TtlTotals>>>,
    /// The hash fields whose TTL has passed and that are still stored.
    pub(super) due_fields: RefCell<DueFields>,
    /// Whether none, part or all of each large key has expired.
    pub(super) expiry_states: RefCell<ExpiryCache>,
    pub(super) watches: Watches,
    pub(super) conflicts: RefCell<ConflictIndex>,
}

/// Records and events that were found unreadable or lost, until they are repaired.
#[derive(Clone, Debug, Default)]
pub(crate) struct Damage {
    /// Tracks removed dots whose own writes may never arrive, until it is safe to forget them.
    pub(super) lost_dots: LostDots,
    /// The storage keys of the records that the background checksum scan could not decode.
    pub(crate) unreadable_paths: BTreeSet<Vec<u8>>,
    /// The last node that failed to send the partition because of damaged records. It is skipped once.
    pub(crate) damaged_source: Option<NodeId>,
}

/// The state of the removal of garbage: residuals, records without a clock, and retired incarnations.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cleanup {
    /// The keys and fields that have got a TTL since the core last took this count, which paces its sweeps.
    pub(crate) new_ttls: usize,
    /// Whether records may exist despite an empty clock, left by a transfer before this node lost ownership.
    pub(crate) may_have_garbage: bool,
    /// Whether some dots that were removed before their writes arrived may no longer need to be remembered.
    pub(super) has_residuals_to_prune: bool,
    /// Incarnations up to this one started so long ago that their predecessors' clock entries may be compacted.
    pub(crate) max_sealable_incarnation: Option<Incarnation>,
    pub(crate) counters: Counters,
}

/// What is known of the partition's [history](crate::history).
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) rules: Arc<HistoryRules>,
    pub(super) hidden: HiddenValues,
    /// Whether it has had an entry since the start.
    pub(super) may_exist: bool,
    /// Its growth since the start. Writes that were rolled back count too, and clears do not.
    pub(super) grown_bytes: i64,
    /// During an [undo](crate::Keys::take_back): its latest entry, which is not written yet.
    pub(super) last_of_undo: Option<Box<HistoryEntry>>,
}

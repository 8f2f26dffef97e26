//! One replica of a partition: a map of keys and cells under one clock.
//!
//! The state is the clock `K` (every event whose whole effect is applied), residual contexts `X` (dots removed here
//! that are not in `K`) on three levels, and the cells' live dots `L`. A cell's logical context is `K + X_partition +
//! X_key + X_cell`, plus its own live dots.
//!
//! Invariants: the clock and the cells change in one atomic batch; `K` advances only by local writes, received deltas,
//! and completed anti-entropy batches or streams; a replica with a dot in `K` has removed everything that the dot's
//! author had seen.
//!
//! Based on Gonçalves, Almeida, Baquero, Fonte: *Concise Server-Wide Causality Management for Eventually Consistent
//! Data Stores* (2015) and *DottedDB* (2017), extended with deltas, removals that mint a dot, and streams.

mod actor_table_recovery;
mod bounds_cache;
mod cells;
mod clear;
mod cursor;
mod damaged;
mod eviction;
mod expiry;
mod expiry_index;
mod field_expiry;
mod field_index;
mod increment;
pub(crate) mod inspect;
mod keys;
mod lag;
mod log;
mod lost;
mod map;
mod merge;
mod meter;
mod noted;
pub(crate) mod procedure;
mod rank_index;
mod reach;
pub(crate) mod reduced;
mod removal;
mod retire;
mod stability;
mod stream;
mod sync;
mod target;
mod ttl;
mod verify;
mod walk;
mod write;
mod write_elision;

pub use actor_table_recovery::introduce_anew;
pub(crate) use cells::{OpenCell, OpenKey};
pub use eviction::{Evictable, Evicted, EvictionCandidate};
pub(crate) use inspect::KeyView;
pub use keys::{Keys, Start, VisitCell};
pub use merge::MergeNote;
pub(crate) use merge::Merged;
pub use noted::{Noted, WriteNote};
pub(crate) use rank_index::IndexBudget;
pub use reach::Locate;
pub(crate) use reach::{CallSpan, SpanOutcome};
pub(crate) use sync::Backlog;
pub(crate) use write::{Sweep, WriteEnv, WriteOp};

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Actor, Dot, Incarnation, NodeId, PartitionId};
use crate::message::claims::Roster;
use crate::message::{ClockNote, LastEvent};
use crate::model::place::Place;
use crate::pack::{ActorTable, key};
use crate::partition::bounds_cache::BoundsCache;
use crate::partition::expiry::ExpiryCache;
use crate::partition::expiry_index::{ExpiredKeys, TtlTotals};
use crate::partition::field_index::DueFields;
use crate::partition::lag::LagSamples;
use crate::partition::log::DotLog;
use crate::partition::lost::LostDots;
use crate::partition::rank_index::RankIndexes;
use crate::partition::stability::Stability;
use crate::partition::stream::InboundStream;
use crate::partition::verify::Checksums;
use crate::partition::write_elision::ObservedCounter;
use crate::record::{self, DotTable, Meta};
use crate::store::{BatchSeq, Store, Txn};

pub(crate) use verify::{NO_TICKET, ScrubReport};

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
    /// Its placement at that time, and whether it served under it.
    pub(crate) layout_digest: u64,
    pub(crate) is_serving: bool,
    /// The last clock sent to it, with the placement at that time.
    pub(crate) last_sent_clock: Option<(u64, Context)>,
    /// If it held nothing: the number of events that its incarnation had minted in this partition.
    minted_if_empty: Option<u64>,
}

impl Peer {
    /// Returns whether it served the partition under this placement, so that its report can be relied on.
    pub(crate) fn serves_under(&self, placement: u64) -> bool {
        self.is_serving && self.layout_digest == placement
    }
}

/// The part of the cluster view that concerns one partition.
pub(crate) struct PartitionView {
    /// The other replicas.
    pub(crate) other_replicas: Vec<NodeId>,
    /// Previous owners, excluding this node.
    pub(crate) previous_owners: Vec<NodeId>,
    /// Whether this node is a replica.
    pub(crate) is_replica: bool,
    /// The members and their incarnations.
    pub(crate) roster: Arc<Roster>,
}

/// One replica of a partition. The fields that every request reads come first, so that they share cache lines.
#[derive(Clone, Debug)]
#[repr(C)]
pub(crate) struct Partition {
    pub(crate) id: PartitionId,
    /// Whether this node has started, paused or lost contact with a majority, and not caught up since. Until it has, it
    /// leaves coordination to another owner if it can, because it would decide on stale state.
    pub(crate) is_catching_up: bool,
    /// The time of the start or pause that set `is_catching_up`, until this node has all that reachable holders have.
    /// Local requests go by this while no majority is reachable.
    pub(crate) resumed_at_ms: Option<u64>,
    /// Whether a stream has begun since the copy was last complete. If so, it must not count in reads.
    is_incomplete: bool,
    /// Whether other owners may have taken writes under a layout that this node skipped. If so, it catches up before it
    /// serves reads.
    pub(crate) has_skipped_layout: bool,
    /// Whether this node is a replica. Otherwise it holds data only on behalf of the replicas.
    is_replica: bool,
    is_dirty: bool,
    me: Actor,
    /// The last batch that changed this partition. Reads depend on it.
    pub(crate) last_batch: BatchSeq,
    max_observed: ObservedCounter,
    pub(crate) max_request_bytes: usize,
    /// The other replicas: serving and bootstrapping owners.
    other_replicas: Vec<NodeId>,
    pub(crate) roster: Arc<Roster>,
    /// No key expires before this time.
    next_expiry_ms: Option<u64>,
    /// The actor table: maps the numbers in records to actors.
    actors: ActorTable,
    meta: Meta,
    checksums: Checksums,
    /// Rank indexes of large keys.
    rank_indexes: RefCell<RankIndexes>,
    /// The keys that have expired and are still stored.
    expired_keys: RefCell<ExpiredKeys>,
    /// The totals of the expiry index, cached from their first use.
    ttl_totals: RefCell<Option<Box<TtlTotals>>>,
    field_expiries: RefCell<DueFields>,
    /// The approximate size of one answer to a pull or stream request.
    pub(crate) max_answer_bytes: usize,
    pub(crate) max_cell_bytes: u64,
    pub(crate) max_state_bytes: usize,
    /// Former owners that have not dropped their data yet, and may still bring events.
    previous_owners: Vec<NodeId>,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    stability: Stability,
    lag_samples: LagSamples,
    log: DotLog,
    lost_dots: LostDots,
    inbound: Option<InboundStream>,
    /// The number of copies that every majority write is known to have, from the views since this node last served the
    /// partition. 0 if it has not served it since its start.
    pub(crate) min_write_copies: u8,
    /// The paths of records that the scrub could not read.
    pub(crate) damaged_paths: BTreeSet<Vec<u8>>,
    /// The last stream source that reported damaged records.
    pub(crate) damaged_peer: Option<NodeId>,
    /// Dots merged into cells without being added to the clock. Some may be ahead of it.
    pub(crate) ahead_of_clock: Context,
    /// The number of unsuccessful attempts to show that no such dot is still live.
    ahead_scan_attempts: u32,
    /// The node of the outstanding pull, and when it was sent.
    pending_pull: Option<(NodeId, u64)>,
    /// Incarnations up to this one started so long ago that their predecessors may be sealed.
    pub(crate) max_sealable: Incarnation,
    /// Whether records may exist despite an empty clock, left by a stream or repair before this node lost ownership.
    may_have_garbage: bool,
    /// Whether the clock may have caught up with some residuals.
    has_residuals_to_prune: bool,
    /// Cached expiry states of large keys.
    expiry_cache: RefCell<ExpiryCache>,
    /// Cached bounds of lists and streams.
    bounds_cache: RefCell<BoundsCache>,
    empty_context: Context,
}

impl Partition {
    pub(crate) fn load(id: PartitionId, me: Actor, store: &dyn Store) -> Result<Self, StoreError> {
        let (actors, meta) = Self::load_meta(id, &Txn::new(store, BTreeMap::new()))?;
        // The stored count belongs to an earlier incarnation.
        let meta = Meta { minted_events: 0, ..meta };
        Ok(Self {
            id,
            me,
            max_answer_bytes: usize::MAX,
            max_cell_bytes: u64::MAX,
            max_state_bytes: usize::MAX,
            max_request_bytes: usize::MAX,
            meta,
            actors,
            other_replicas: Vec::new(),
            peers: BTreeMap::new(),
            stability: Stability::default(),
            lag_samples: LagSamples::default(),
            log: DotLog::default(),
            lost_dots: LostDots::default(),
            max_observed: ObservedCounter::default(),
            checksums: Checksums::default(),
            inbound: None,
            min_write_copies: 0,
            damaged_peer: None,
            pending_pull: None,
            is_incomplete: false,
            damaged_paths: BTreeSet::new(),
            has_skipped_layout: false,
            is_catching_up: false,
            resumed_at_ms: None,
            ahead_of_clock: Context::new(),
            ahead_scan_attempts: 0,
            previous_owners: Vec::new(),
            is_replica: true,
            roster: Arc::default(),
            has_residuals_to_prune: true,
            next_expiry_ms: Some(0),
            expired_keys: RefCell::default(),
            ttl_totals: RefCell::default(),
            field_expiries: RefCell::default(),
            expiry_cache: RefCell::default(),
            bounds_cache: RefCell::default(),
            rank_indexes: RefCell::default(),
            may_have_garbage: true,
            max_sealable: Incarnation(0),
            last_batch: BatchSeq::default(),
            is_dirty: false,
            empty_context: Context::new(),
        })
    }

    fn load_meta(id: PartitionId, txn: &Txn<'_>) -> Result<(ActorTable, Meta), StoreError> {
        let prefix = record::actor_table(id);
        let mut actors = Vec::new();
        let mut damaged = None;
        txn.scan(&prefix, &prefix, &mut |path, actor| {
            let expected = record::actor_entry(id, actors.len() as u32);
            match record::decode::<Actor>(actor) {
                Ok(actor) if path == expected => actors.push(actor),
                Ok(_) => damaged = Some(StoreError(format!("partition {id}: actor {} is missing", actors.len()))),
                Err(error) => damaged = Some(error),
            }
            if damaged.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let table = damaged.map_or(Ok(ActorTable::from_actors(actors)), Err)?;
        let meta = txn.get(&record::meta(id))?;
        let meta = meta.map_or(Ok(Meta::default()), |bytes| key::unpack_meta(&bytes, &table))?;
        Ok((table, meta))
    }

    /// Returns a copy for a job, which takes the large caches with it.
    pub(crate) fn fork(&mut self) -> Self {
        // Clients may read here while the job runs, so it must not skip writes as unobserved.
        self.mark_observed();
        let (expired_keys, field_expiries) = (self.expired_keys.take(), self.field_expiries.take());
        let copy = Self { expired_keys: expired_keys.into(), field_expiries: field_expiries.into(), ..self.clone() };
        self.rank_indexes.swap(&copy.rank_indexes);
        copy
    }

    /// Takes the state of a job's copy, but keeps the peer state that was updated here meanwhile.
    pub(crate) fn replace_with(&mut self, copy: Self) {
        let (peers, ahead_of_clock) = (std::mem::take(&mut self.peers), std::mem::take(&mut self.ahead_of_clock));
        let Self {
            is_catching_up,
            resumed_at_ms,
            pending_pull,
            max_cell_bytes,
            max_state_bytes,
            max_request_bytes,
            ..
        } = *self;
        *self = Self {
            peers,
            ahead_of_clock,
            is_catching_up,
            resumed_at_ms,
            pending_pull,
            max_cell_bytes,
            max_state_bytes,
            max_request_bytes,
            ..copy
        };
    }

    /// Sets the memory budget for rank indexes.
    pub(crate) fn set_index_budget(&mut self, budget: IndexBudget) {
        self.rank_indexes.get_mut().set_budget(budget);
    }

    /// Ends an event that failed before it changed anything. Drops the rank indexes that it built.
    pub(crate) fn abort_event(&mut self) {
        self.checksums.commit();
        self.rank_indexes.get_mut().roll_back();
    }

    /// Ages caches and lag samples by one round.
    pub(crate) fn age(&mut self, now_ms: u64) {
        self.rank_indexes.get_mut().age();
        self.lag_samples.sample(&self.meta.clock, now_ms);
    }

    /// Returns the events that are too old to still be in flight to a reachable replica.
    pub(crate) fn overdue_dots(&self) -> Context {
        self.lag_samples.overdue_in(&self.meta.clock)
    }

    /// Mints under a new incarnation from now on.
    pub(crate) fn set_actor(&mut self, me: Actor) {
        self.me = me;
        self.meta.minted_events = 0;
    }

    pub(crate) fn set_view(&mut self, view: PartitionView) {
        let PartitionView { other_replicas: others, previous_owners: previous, is_replica, roster } = view;
        self.peers.retain(|node, _| roster.incarnations.contains_key(node));
        for (node, peer) in &mut self.peers {
            peer.has_fresh_report = false;
            // An earlier incarnation's count does not apply to the new one.
            peer.minted_if_empty =
                peer.minted_if_empty.filter(|_| roster.incarnations.get(node) == self.roster.incarnations.get(node));
        }
        (self.other_replicas, self.previous_owners, self.is_replica, self.roster) =
            (others, previous, is_replica, roster);
        // Earlier members may have seen any event, and current ones have yet to report on retired incarnations.
        self.mark_observed();
        self.forget_reports();
        // A returning node has missed the writes made in its absence.
        self.lag_samples = LagSamples::all_overdue(&self.meta.clock);
    }

    /// Adds to the bytes held for unreachable owners.
    pub(crate) fn add_hint_bytes(&mut self, bytes: u64) {
        self.meta.hint_bytes += bytes;
        self.is_dirty = true;
    }

    /// Returns the approximate bytes held for unreachable owners.
    pub(crate) fn hint_bytes(&self) -> u64 {
        if self.is_replica { 0 } else { self.meta.hint_bytes }
    }

    /// Returns the non-replicas whose last report says that they hold data of this partition.
    pub(crate) fn stand_ins_with_data(&self) -> impl Iterator<Item = NodeId> + '_ {
        let holds = |(node, peer): &(&NodeId, &Peer)| !self.other_replicas.contains(node) && !peer.clock.is_empty();
        self.peers.iter().filter(holds).map(|(node, _)| *node)
    }

    /// Returns the number of events minted if this node holds nothing. It is sent with the clock.
    pub(crate) fn minted_if_empty(&self) -> Option<u64> {
        (!self.holds_anything()).then(|| self.minted())
    }

    pub(crate) fn clock(&self) -> &Context {
        &self.meta.clock
    }

    pub(crate) fn live_keys(&self) -> u64 {
        self.meta.live_keys
    }

    /// Returns whether this is the cluster's only node, so that no event can arrive from elsewhere.
    pub(crate) fn is_alone(&self) -> bool {
        self.other_replicas.is_empty() && self.roster.incarnations.len() < 2
    }

    pub(crate) fn has_other_replicas(&self) -> bool {
        !self.other_replicas.is_empty()
    }

    /// Returns whether this node serves or is bootstrapping the partition.
    pub(crate) fn is_replica(&self) -> bool {
        self.is_replica
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    pub(crate) fn holds_anything(&self) -> bool {
        !self.meta.clock.is_empty() || !self.meta.residual.is_empty()
    }

    /// Returns the number of events that this actor has minted here.
    pub(crate) fn minted(&self) -> u64 {
        self.meta.minted_events.max(self.meta.clock.max(&self.me))
    }

    /// The last event that this actor has minted here; its counter is 0 if there is none.
    pub(crate) fn last_event(&self) -> LastEvent {
        LastEvent(Dot { actor: self.me, counter: self.minted() })
    }

    fn mint(&self) -> Dot {
        Dot::new(self.me, self.minted() + 1)
    }

    /// Records a clock that another replica has reported.
    pub(crate) fn record_clock(&mut self, from: NodeId, clock: Context, note: ClockNote, wall_ms: u64) {
        let peer = self.peers.entry(from).or_default();
        (peer.clock, peer.has_fresh_report, peer.last_seen_ms) = (clock, true, wall_ms);
        (peer.sees_me_as_replica, peer.minted_if_empty) = (note.counts_you, note.retired);
        (peer.layout_digest, peer.is_serving) = (note.placement, note.serves);
    }

    /// Returns whether there may be records to drop once this node is not a replica.
    pub(crate) fn may_have_garbage(&self) -> bool {
        self.may_have_garbage
    }

    /// Returns whether residuals may be ready to strip. During a stream the clock has yet to catch up.
    pub(crate) fn can_prune_residuals(&self) -> bool {
        self.has_residuals_to_prune && self.inbound.is_none()
    }

    pub(crate) fn residual(&self) -> &Context {
        &self.meta.residual
    }

    /// Records that a pull was sent to `node`.
    pub(crate) fn start_pull(&mut self, node: NodeId, now_ms: u64) {
        self.pending_pull = Some((node, now_ms));
    }

    pub(crate) fn finish_pull(&mut self, by: NodeId) {
        self.pending_pull = self.pending_pull.filter(|(node, _)| *node != by);
    }

    pub(crate) fn is_pulling(&self) -> bool {
        self.pending_pull.is_some()
    }

    pub(crate) fn is_pulling_from(&self, node: NodeId) -> bool {
        self.pending_pull.is_some_and(|(source, _)| source == node)
    }

    /// Marks the copy as caught up with another owner, so that it counts in reads again.
    pub(crate) fn mark_complete(&mut self) {
        self.is_incomplete = false;
    }

    pub(crate) fn time_out_pull(&mut self, now_ms: u64, timeout_ms: u64) {
        self.pending_pull = self.pending_pull.filter(|(_, at_ms)| now_ms.saturating_sub(*at_ms) < timeout_ms);
    }

    /// Returns whether the current event has changed anything.
    pub(crate) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Reloads the state from the store, after an event that failed half-way.
    pub(crate) fn roll_back(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        // The stored count may belong to an earlier incarnation.
        let minted = self.meta.minted_events;
        (self.actors, self.meta) = Self::load_meta(self.id, txn)?;
        self.meta.minted_events = minted;
        (self.stability, self.log, self.lost_dots) = (Stability::default(), DotLog::default(), LostDots::default());
        (self.inbound, self.pending_pull, self.is_dirty) = (None, None, false);
        self.checksums.invalidate();
        self.bounds_cache.get_mut().clear();
        self.rank_indexes.get_mut().roll_back();
        self.next_expiry_ms = Some(0);
        self.forget_expiry_caches();
        Ok(())
    }

    /// Returns whether this node has everything that a replica has reported since the last view change.
    pub(crate) fn has_caught_up_with(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.has_fresh_report && self.meta.clock.has_all_of(&peer.clock))
    }

    /// Adds an event to the clock, and logs its place until every replica has it.
    fn add_to_clock(&mut self, txn: &mut Txn<'_>, dot: Dot, place: &Place) {
        self.meta.clock.insert(dot);
        self.is_dirty = true;
        if !self.is_alone() {
            self.log(txn, dot, place);
        }
    }

    /// Adds the partition's metadata record to the event's edits, so that clock and cells share one batch.
    pub(crate) fn save_meta(&mut self, txn: &mut Txn<'_>) {
        self.rank_indexes.get_mut().commit();
        if std::mem::take(&mut self.is_dirty) {
            if !self.meta.residual.is_empty() {
                self.meta.residual = self.meta.residual.minus(&self.meta.clock);
            }
            txn.put(record::meta(self.id), key::pack_meta(&self.meta, &mut self.actors));
            for (number, actor) in self.actors.take_unstored() {
                txn.put(record::actor_entry(self.id, number), record::encode(&actor));
            }
        }
    }

    /// Removes every record. Keeps the dot counter, so that no dot is reused if the partition returns.
    pub(crate) fn drop_all(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        let tables = [record::keys(self.id), record::all_cells(self.id), record::residuals(self.id)];
        let tables = tables.into_iter().chain([
            record::actor_table(self.id),
            record::expiry_index(self.id),
            record::field_index(self.id),
        ]);
        for prefix in tables.chain([DotTable::Log.prefix(self.id), DotTable::Resets.prefix(self.id)]) {
            if txn.removes_prefix(&prefix, self.meta.live_keys) {
                txn.remove_prefix(&prefix);
                self.is_dirty = true;
                continue;
            }
            let mut paths = Vec::new();
            txn.scan(&prefix, &prefix, &mut |path, _| {
                paths.push(path.to_vec());
                ControlFlow::Continue(())
            })?;
            self.is_dirty |= !paths.is_empty();
            paths.into_iter().for_each(|path| txn.remove(path));
        }
        self.is_dirty |= self.holds_anything();
        (self.actors, self.meta) = (ActorTable::default(), Meta { minted_events: self.minted(), ..Meta::default() });
        (self.stability, self.log, self.lost_dots) = (Stability::default(), DotLog::default(), LostDots::default());
        (self.inbound, self.pending_pull) = (None, None);
        self.checksums = Checksums::default();
        self.forget_expiry_caches();
        self.bounds_cache.get_mut().clear();
        self.rank_indexes.get_mut().clear();
        (self.may_have_garbage, self.is_incomplete, self.ahead_of_clock) = (false, false, Context::new());
        Ok(())
    }
}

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
pub(crate) use merge::Joined;
pub use merge::MergeNote;
pub use noted::{Noted, WriteNote};
pub(crate) use rank_index::Budget;
pub use reach::Locate;
pub(crate) use reach::{Span, Spanned};
pub(crate) use sync::Backlog;
pub(crate) use write::{Moment, Order, Sweep};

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
use crate::pack::{Names, key};
use crate::partition::bounds_cache::Ends;
use crate::partition::expiry::Verdicts;
use crate::partition::expiry_index::{Census, Expiring};
use crate::partition::field_index::DueFields;
use crate::partition::lag::LagSamples;
use crate::partition::log::Log;
use crate::partition::lost::Lost;
use crate::partition::rank_index::Orders;
use crate::partition::stability::Stability;
use crate::partition::stream::Inbound;
use crate::partition::verify::Sums;
use crate::partition::write_elision::Shown;
use crate::record::{self, DotTable, Meta};
use crate::store::{BatchSeq, Store, Txn};

pub(crate) use verify::{NO_QUESTION, Scrubbed};

/// The last report from another replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    /// Its last reported clock, which is durable there.
    pub(crate) clock: Context,
    /// Whether it has reported since the last view change.
    pub(crate) is_fresh: bool,
    /// The local wall-clock time of the report.
    pub(crate) heard_ms: u64,
    /// Whether it counted this node among the replicas.
    pub(crate) counts_me: bool,
    /// Its placement at that time, and whether it served under it.
    pub(crate) placement: u64,
    pub(crate) serves: bool,
    /// The last clock sent to it, with the placement at that time.
    pub(crate) told: Option<(u64, Context)>,
    /// If it held nothing: the number of events that its incarnation had minted in this partition.
    retired: Option<u64>,
}

impl Peer {
    /// Returns whether it served the partition under this placement, so that its report can be relied on.
    pub(crate) fn serves_by(&self, placement: u64) -> bool {
        self.serves && self.placement == placement
    }
}

/// The part of the cluster view that concerns one partition.
pub(crate) struct PartitionView {
    /// The other replicas.
    pub(crate) others: Vec<NodeId>,
    /// Previous owners, excluding this node.
    pub(crate) former: Vec<NodeId>,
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
    pub(crate) was_away: bool,
    /// The time of the start or pause that set `was_away`, until this node has caught up with the reachable holders.
    /// Local requests go by this while no majority is reachable.
    pub(crate) resumed_ms: Option<u64>,
    /// Whether a stream has begun since the copy was last complete. If so, it must not count in reads.
    incomplete: bool,
    /// Whether other owners may have taken writes under a layout that this node skipped. If so, it catches up before it
    /// serves reads.
    pub(crate) is_behind: bool,
    /// Whether this node is a replica. Otherwise it holds data only on behalf of the replicas.
    is_replica: bool,
    dirty: bool,
    me: Actor,
    /// The last batch that changed anything here: what reads depend on.
    pub(crate) last_batch: BatchSeq,
    shown: Shown,
    pub(crate) request_bytes: usize,
    /// The other replicas: serving and bootstrapping owners.
    others: Vec<NodeId>,
    pub(crate) roster: Arc<Roster>,
    /// No key expires before this time.
    next_expiry_ms: Option<u64>,
    /// The actor table: maps the numbers in records to actors.
    names: Names,
    meta: Meta,
    sums: Sums,
    /// Rank indexes of large keys.
    orders: RefCell<Orders>,
    /// The keys that have expired and are still stored.
    census: RefCell<Census>,
    /// The totals of the expiry index, once a census has asked for them.
    expiring: RefCell<Option<Box<Expiring>>>,
    due_fields: RefCell<DueFields>,
    /// The approximate size of one answer to a pull or stream request.
    pub(crate) answer_bytes: usize,
    pub(crate) cell_bytes: u64,
    pub(crate) state_bytes: usize,
    /// Former owners that have not dropped their data yet, and may still bring events.
    former: Vec<NodeId>,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    stability: Stability,
    lately: LagSamples,
    log: Log,
    lost: Lost,
    inbound: Option<Inbound>,
    /// The number of copies that every majority write is known to have, from the views since this node last served the
    /// partition. 0 if it has not served it since its start.
    pub(crate) fewest_copies: u8,
    /// The paths of records that the scrub could not read.
    pub(crate) unreadable: BTreeSet<Vec<u8>>,
    /// The last stream source that reported damaged records.
    pub(crate) unreadable_at: Option<NodeId>,
    /// Dots merged into cells without being added to the clock. Some may be ahead of it.
    pub(crate) ahead: Context,
    /// The number of unsuccessful attempts to show that no such dot is still live.
    looks_for_uncounted: u32,
    /// The node of the outstanding pull, and when it was sent.
    asked: Option<(NodeId, u64)>,
    /// Incarnations up to this one started so long ago that their predecessors may be sealed.
    pub(crate) long_ago: Incarnation,
    /// Whether records may exist despite an empty clock, left by a stream or repair before this node lost ownership.
    debris: bool,
    /// Whether the clock may have caught up with some residuals.
    strip_due: bool,
    /// Cached expiry states of large keys.
    verdicts: RefCell<Verdicts>,
    /// Cached bounds of lists and streams.
    ends: RefCell<Ends>,
    nothing: Context,
}

impl Partition {
    pub(crate) fn load(id: PartitionId, me: Actor, store: &dyn Store) -> Result<Self, StoreError> {
        let (names, meta) = Self::load_meta(id, &Txn::new(store, BTreeMap::new()))?;
        // The stored count belongs to an earlier incarnation.
        let meta = Meta { minted: 0, ..meta };
        Ok(Self {
            id,
            me,
            answer_bytes: usize::MAX,
            cell_bytes: u64::MAX,
            state_bytes: usize::MAX,
            request_bytes: usize::MAX,
            meta,
            names,
            others: Vec::new(),
            peers: BTreeMap::new(),
            stability: Stability::default(),
            lately: LagSamples::default(),
            log: Log::default(),
            lost: Lost::default(),
            shown: Shown::default(),
            sums: Sums::default(),
            inbound: None,
            fewest_copies: 0,
            unreadable_at: None,
            asked: None,
            incomplete: false,
            unreadable: BTreeSet::new(),
            is_behind: false,
            was_away: false,
            resumed_ms: None,
            ahead: Context::new(),
            looks_for_uncounted: 0,
            former: Vec::new(),
            is_replica: true,
            roster: Arc::default(),
            strip_due: true,
            next_expiry_ms: Some(0),
            census: RefCell::default(),
            expiring: RefCell::default(),
            due_fields: RefCell::default(),
            verdicts: RefCell::default(),
            ends: RefCell::default(),
            orders: RefCell::default(),
            debris: true,
            long_ago: Incarnation(0),
            last_batch: BatchSeq::default(),
            dirty: false,
            nothing: Context::new(),
        })
    }

    fn load_meta(id: PartitionId, txn: &Txn<'_>) -> Result<(Names, Meta), StoreError> {
        let (prefix, mut actors, mut damaged) = (record::names(id), Vec::new(), None);
        txn.scan(&prefix, &prefix, &mut |path, actor| {
            let expected = record::name(id, actors.len() as u32);
            match record::decode::<Actor>(actor) {
                Ok(actor) if path == expected => actors.push(actor),
                Ok(_) => damaged = Some(StoreError(format!("partition {id}: actor {} is missing", actors.len()))),
                Err(error) => damaged = Some(error),
            }
            if damaged.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let names = damaged.map_or(Ok(Names::known(actors)), Err)?;
        let meta = txn.get(&record::meta(id))?;
        let meta = meta.map_or(Ok(Meta::default()), |bytes| key::unpack_meta(&bytes, &names))?;
        Ok((names, meta))
    }

    /// Returns a copy for a job, which takes the large caches with it.
    pub(crate) fn fork(&mut self) -> Self {
        // Clients may read here while the job runs, so it must not skip writes as unobserved.
        self.show();
        let (census, due_fields) = (self.census.take(), self.due_fields.take());
        let copy = Self { census: census.into(), due_fields: due_fields.into(), ..self.clone() };
        self.orders.swap(&copy.orders);
        copy
    }

    /// Takes the state of a job's copy, except for what has been learned here about other nodes meanwhile.
    pub(crate) fn replace_with(&mut self, copy: Self) {
        let (peers, ahead) = (std::mem::take(&mut self.peers), std::mem::take(&mut self.ahead));
        let Self { was_away, resumed_ms, asked, cell_bytes, state_bytes, request_bytes, .. } = *self;
        *self = Self { peers, ahead, was_away, resumed_ms, asked, cell_bytes, state_bytes, request_bytes, ..copy };
    }

    /// Sets the memory budget for rank indexes.
    pub(crate) fn keep_orders_within(&mut self, budget: Budget) {
        self.orders.get_mut().within(budget);
    }

    /// Ends an event that failed before it changed anything. Drops the rank indexes that it built.
    pub(crate) fn forget_touched_orders(&mut self) {
        self.sums.settle();
        self.orders.get_mut().forget_touched();
    }

    /// Ages caches and lag samples by one round.
    pub(crate) fn age(&mut self, now_ms: u64) {
        self.orders.get_mut().age();
        self.lately.note(&self.meta.clock, now_ms);
    }

    /// Returns the events that are too old to still be in flight to a reachable replica.
    pub(crate) fn due(&self) -> Context {
        self.lately.due_of(&self.meta.clock)
    }

    /// Mints under a new incarnation from now on.
    pub(crate) fn become_actor(&mut self, me: Actor) {
        self.me = me;
        self.meta.minted = 0;
    }

    pub(crate) fn set_view(&mut self, picture: PartitionView) {
        let PartitionView { others, former, is_replica, roster } = picture;
        self.peers.retain(|node, _| roster.runs.contains_key(node));
        for (node, peer) in &mut self.peers {
            peer.is_fresh = false;
            // An earlier incarnation's count does not apply to the new one.
            peer.retired = peer.retired.filter(|_| roster.runs.get(node) == self.roster.runs.get(node));
        }
        (self.others, self.former, self.is_replica, self.roster) = (others, former, is_replica, roster);
        // Earlier members may have seen any event, and current ones have yet to report on retired incarnations.
        self.show();
        self.forget_reports();
        // A returning node has missed the writes made in its absence.
        self.lately = LagSamples::all_of(&self.meta.clock);
    }

    /// Adds to the bytes held for unreachable owners.
    pub(crate) fn count_standing(&mut self, bytes: u64) {
        self.meta.standing_bytes += bytes;
        self.dirty = true;
    }

    /// Returns the approximate bytes held for unreachable owners.
    pub(crate) fn standing_bytes(&self) -> u64 {
        if self.is_replica { 0 } else { self.meta.standing_bytes }
    }

    /// Returns the non-replicas whose last report says that they hold data of this partition.
    pub(crate) fn stand_ins_with_data(&self) -> impl Iterator<Item = NodeId> + '_ {
        let holds = |(node, peer): &(&NodeId, &Peer)| !self.others.contains(node) && !peer.clock.is_empty();
        self.peers.iter().filter(holds).map(|(node, _)| *node)
    }

    /// Returns the number of events minted if this node holds nothing. It is sent with the clock.
    pub(crate) fn retired(&self) -> Option<u64> {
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
        self.others.is_empty() && self.roster.runs.len() < 2
    }

    pub(crate) fn has_other_replicas(&self) -> bool {
        !self.others.is_empty()
    }

    /// Returns whether this node serves or is bootstrapping the partition.
    pub(crate) fn is_replica(&self) -> bool {
        self.is_replica
    }

    pub(crate) fn is_filling(&self) -> bool {
        self.incomplete
    }

    pub(crate) fn holds_anything(&self) -> bool {
        !self.meta.clock.is_empty() || !self.meta.residual.is_empty()
    }

    /// Returns the number of events that this actor has minted here.
    pub(crate) fn minted(&self) -> u64 {
        self.meta.minted.max(self.meta.clock.max(&self.me))
    }

    /// The last event that this actor has minted here; its counter is 0 if there is none.
    pub(crate) fn last_event(&self) -> LastEvent {
        LastEvent(Dot { actor: self.me, counter: self.minted() })
    }

    fn mint(&self) -> Dot {
        Dot::new(self.me, self.minted() + 1)
    }

    /// Records a clock that another replica has reported.
    pub(crate) fn hear(&mut self, from: NodeId, clock: Context, note: ClockNote, wall_ms: u64) {
        let peer = self.peers.entry(from).or_default();
        (peer.clock, peer.is_fresh, peer.heard_ms) = (clock, true, wall_ms);
        (peer.counts_me, peer.retired) = (note.counts_you, note.retired);
        (peer.placement, peer.serves) = (note.placement, note.serves);
    }

    /// Returns whether there may be records to drop once this node is not a replica.
    pub(crate) fn has_debris(&self) -> bool {
        self.debris
    }

    /// Returns whether residuals may be ready to strip. During a stream the clock has yet to catch up.
    pub(crate) fn may_strip(&self) -> bool {
        self.strip_due && self.inbound.is_none()
    }

    pub(crate) fn residual(&self) -> &Context {
        &self.meta.residual
    }

    /// Notes that `node` was asked for what is missing here.
    pub(crate) fn ask(&mut self, node: NodeId, now_ms: u64) {
        self.asked = Some((node, now_ms));
    }

    pub(crate) fn answered(&mut self, by: NodeId) {
        self.asked = self.asked.filter(|(node, _)| *node != by);
    }

    pub(crate) fn is_asking_anybody(&self) -> bool {
        self.asked.is_some()
    }

    pub(crate) fn is_asking(&self, node: NodeId) -> bool {
        self.asked.is_some_and(|(asked, _)| asked == node)
    }

    /// Marks the copy as caught up with another owner, so that it counts in reads again.
    pub(crate) fn is_complete(&mut self) {
        self.incomplete = false;
    }

    pub(crate) fn expire_questions(&mut self, now_ms: u64, after_ms: u64) {
        self.asked = self.asked.filter(|(_, at_ms)| now_ms.saturating_sub(*at_ms) < after_ms);
    }

    /// Returns whether the current event has changed anything.
    pub(crate) fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Goes back to what the store has, after an event that failed half-way.
    pub(crate) fn forget_changes(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        // The stored count may belong to an earlier incarnation.
        let minted = self.meta.minted;
        (self.names, self.meta) = Self::load_meta(self.id, txn)?;
        self.meta.minted = minted;
        (self.stability, self.log, self.lost) = (Stability::default(), Log::default(), Lost::default());
        (self.inbound, self.asked, self.dirty) = (None, None, false);
        self.sums.forget();
        self.ends.get_mut().clear();
        self.orders.get_mut().forget_touched();
        self.next_expiry_ms = Some(0);
        self.forget_expiry_caches();
        Ok(())
    }

    /// Returns whether this node has everything that a replica has reported since the last view change.
    pub(crate) fn knows_all_of(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_fresh && self.meta.clock.has_all_of(&peer.clock))
    }

    /// Adds an event to the clock, and logs its place until every replica has it.
    fn add_to_clock(&mut self, txn: &mut Txn<'_>, dot: Dot, place: &Place) {
        self.meta.clock.insert(dot);
        self.dirty = true;
        if !self.is_alone() {
            self.log(txn, dot, place);
        }
    }

    /// Adds the partition's metadata record to the event's edits, so that clock and cells share one batch.
    pub(crate) fn save_meta(&mut self, txn: &mut Txn<'_>) {
        self.orders.get_mut().settle();
        if std::mem::take(&mut self.dirty) {
            if !self.meta.residual.is_empty() {
                self.meta.residual = self.meta.residual.minus(&self.meta.clock);
            }
            txn.put(record::meta(self.id), key::pack_meta(&self.meta, &mut self.names));
            for (number, actor) in self.names.take_fresh() {
                txn.put(record::name(self.id, number), record::encode(&actor));
            }
        }
    }

    /// Removes every record. Keeps the dot counter, so that no dot is reused if the partition returns.
    pub(crate) fn drop_all(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        let tables = [record::keys(self.id), record::cells_of_all(self.id), record::residuals(self.id)];
        let tables = tables.into_iter().chain([
            record::names(self.id),
            record::expiry_index(self.id),
            record::field_index(self.id),
        ]);
        for prefix in tables.chain([DotTable::Log.all(self.id), DotTable::Resets.all(self.id)]) {
            if txn.removes_prefix(&prefix, self.meta.live_keys) {
                txn.remove_prefix(&prefix);
                self.dirty = true;
                continue;
            }
            let mut paths = Vec::new();
            txn.scan(&prefix, &prefix, &mut |path, _| {
                paths.push(path.to_vec());
                ControlFlow::Continue(())
            })?;
            self.dirty |= !paths.is_empty();
            paths.into_iter().for_each(|path| txn.remove(path));
        }
        self.dirty |= self.holds_anything();
        (self.names, self.meta) = (Names::default(), Meta { minted: self.minted(), ..Meta::default() });
        (self.stability, self.log, self.lost) = (Stability::default(), Log::default(), Lost::default());
        (self.inbound, self.asked) = (None, None);
        self.sums = Sums::default();
        self.forget_expiry_caches();
        self.ends.get_mut().clear();
        self.orders.get_mut().clear();
        (self.debris, self.incomplete, self.ahead) = (false, false, Context::new());
        Ok(())
    }
}

//! One replica of a partition: a map of keys and cells under one clock.
//!
//! The state is the clock `K` (every event whose whole effect is applied), residual contexts `X` (dots removed here
//! that are not in `K`) on three levels, and the cells' live dots `L`. A cell's logical context is `K + X_partition +
//! X_key + X_cell`, plus its own live dots.
//!
//! Invariants: the clock and the cells change in one atomic batch; `K` advances only by local writes, received deltas,
//! and completed anti-entropy batches or streams; a replica with a dot in `K` has removed everything that the dot's
//! author had seen. An owner applies events in causal order (`causal_order/waiting.rs`).
//!
//! Based on Gonçalves, Almeida, Baquero, Fonte: *Concise Server-Wide Causality Management for Eventually Consistent
//! Data Stores* (2015) and *DottedDB* (2017), extended with deltas, removals that mint a dot, and streams.
//!
//! | to follow | start in |
//! |---|---|
//! | a write on its coordinator | [`mod@write`], or [`plain`] for a key without siblings; [`calls`] for a command or script |
//! | a read | [`inspect`] |
//! | a delta or page from another replica | [`causal_order`] |
//! | what another replica is sent | [`anti_entropy`] |
//! | what is stored | [`records`], [`indexes`] |
//! | work in the background | [`expiry`], [`compaction`], [`integrity`], [`slot_moves`] |

mod anti_entropy;
pub(crate) mod calls;
mod causal_order;
mod compaction;
mod expiry;
mod indexes;
pub(crate) mod inspect;
mod integrity;
mod plain;
pub(crate) mod records;
mod share;
mod slot_moves;
mod state;
mod write;

pub(crate) use anti_entropy::missing::Backlog;
pub(crate) use anti_entropy::page_size::Receiver;
pub(crate) use calls::execute::{SpanOutcome, WriteOp};
pub use calls::keys::Keys;
pub use calls::keys::feed::{FeedChange, FeedGap, FeedPage, FeedPosition};
pub use calls::keys::frozen::Frozen;
pub(crate) use calls::reach::CallSpan;
pub use calls::reach::Locate;
pub(crate) use calls::results::SHARED_REPLY_BYTES;
pub(crate) use calls::trial::ReplyPlace;
pub(crate) use calls::trial::Trial;
pub use causal_order::findings::Findings;
pub use causal_order::merge::MergeNote;
pub(crate) use causal_order::merge::Merged;
pub(crate) use causal_order::waiting::Piece;
pub(crate) use indexes::ranks::IndexBudget;
pub(crate) use inspect::KeyView;
pub use plain::Applied;
pub use records::actor_table_recovery::introduce_anew;
pub use records::overlap::Overlap;
pub use records::replay::Replay;
pub use records::walk::{Start, VisitCell, VisitValues};
pub(crate) use share::{Changed, Partitions, Watcher};
pub use slot_moves::moved_cells::{Cargo, CargoCell};
pub use slot_moves::retraction::Retraction;
pub(crate) use state::{Limits, PartitionView, Peer};
pub use write::eviction::{Evictable, Evicted, EvictionCandidate};
pub use write::notes::{Noted, WriteNote};
pub(crate) use write::pending::{PendingWrite, Sweep, WriteEnv};

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::history::Intent;
use crate::id::{Actor, Dot, NodeId, PartitionId};
use crate::key_hash::KeyGuard;
use crate::message::{ClockNote, LastEvent};
use crate::model::feed::{CANCELLATIONS, HISTORY, RETRACTIONS};
use crate::model::place::PlaceRef;
use crate::pack::{ActorTable, key};
use crate::partition::anti_entropy::lag::LagSamples;
use crate::partition::anti_entropy::log::DotLog;
use crate::partition::calls::trial::Proposed;
use crate::partition::causal_order::lost_events::Survey;
use crate::partition::causal_order::waiting::{Announced, HeldDeltas, Waiting};
use crate::partition::compaction::residuals::LostDots;
use crate::partition::compaction::stability::Stability;
use crate::partition::integrity::verify::Checksums;
use crate::partition::records::meta::LiveMeta;
use crate::partition::records::replay::load_actors;
use crate::partition::slot_moves::removed_entries::Removed;
use crate::partition::state::{Caches, CatchUp, Cleanup, Damage, History};
use crate::partition::write::cancellation::Cancellations;
use crate::partition::write::elision::ObservedCounter;
use crate::partition::write::feed::Feeds;
use crate::record::{self, DotTable, Meta};
use crate::store::{BatchSeq, Store, Table, Txn};
use crate::vector_clock::Context;
use crate::wal;

pub(crate) use integrity::verify::{NO_TICKET, ScrubReport, Size};

/// One replica of a partition. The fields that every request reads come first, so that they share cache lines.
#[derive(Clone, Debug)]
#[repr(C)]
pub(crate) struct Partition {
    pub(crate) id: PartitionId,
    /// Whether the current transaction has changed anything.
    is_dirty: bool,
    /// Whether any transaction has since the last checkpoint, so that the next one stores `meta`.
    is_meta_unstored: bool,
    /// Whether the current transaction has changed `waiting`.
    is_waiting_dirty: bool,
    me: Actor,
    /// The change feeds that its writes go to, if there are any.
    feeds: Option<Box<Feeds>>,
    history: History,
    /// `None` if it has no cancellations.
    cancellations: Option<Box<Cancellations>>,
    pub(crate) proposed: Proposed,
    /// The last storage batch that changed this partition. An answer to a read may have to wait for its flush.
    pub(crate) last_batch: BatchSeq,
    /// The highest counter among this actor's dots that a peer or a client may have seen.
    max_observed_counter: ObservedCounter,
    /// The partition's other replicas and previous owners, and the cluster's members.
    pub(crate) cluster: PartitionView,
    pub(crate) limits: Limits,
    pub(crate) key_guard: KeyGuard,
    pub(crate) catch_up: CatchUp,
    /// Maps the numbers in records to actors.
    actors: ActorTable,
    /// The stored per-partition record: the version vector, removed dots that it lacks, and key counts.
    meta: LiveMeta,
    announced: Announced,
    removed: Removed,
    waiting: Waiting,
    held: HeldDeltas,
    /// The search for needs that no member can meet.
    survey: Option<Box<Survey>>,
    checksums: Checksums,
    caches: Caches,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    /// Tracks which dots every replica has, so that log entries and counter tombstones can be deleted.
    stability: Stability,
    /// Versions of the clock from a few seconds ago, against which other replicas' lag is measured.
    lag_samples: LagSamples,
    /// The size and pruning state of the stored log that maps dots to the keys they changed, for anti-entropy.
    log: DotLog,
    /// Records and events that were found unreadable or lost, until they are repaired.
    pub(crate) damage: Damage,
    /// The latest term of any value that was stored since the start.
    pub(crate) latest_term: u64,
    /// Whether it has loaded or stored retractions since the shell last asked.
    pub(crate) has_new_retractions: bool,
    findings: Option<Box<Findings>>,
    /// The state of garbage collection.
    pub(crate) cleanup: Cleanup,
    /// An always empty context, for code that must return a reference to one.
    empty_context: Context,
}

impl Partition {
    /// Returns whether this replica's copy is whole, and has missed nothing that it knows of.
    #[inline]
    pub(crate) fn is_current(&self) -> bool {
        let is_whole = (self.has_all_dependencies() || !self.cluster.is_replica) && !self.is_applying_atomically();
        let may_have_missed_writes = self.catch_up.has_skipped_layout || self.catch_up.may_be_stale;
        is_whole && !may_have_missed_writes && !self.has_due_cancellations()
    }

    pub(crate) fn load(id: PartitionId, me: Actor, limits: Limits, store: &dyn Store) -> Result<Self, StoreError> {
        let table = RefCell::new(Table::new([id]));
        let txn = Txn::new(store, &table);
        let actors = load_actors(id, |prefix, visit| txn.scan(prefix, prefix, visit))??;
        let meta = txn.get(&record::meta(id))?.map_or(Ok(Meta::default()), |it| key::unpack_meta(&it, &actors))?;
        let mut partition = Self {
            id,
            is_dirty: false,
            is_meta_unstored: false,
            is_waiting_dirty: false,
            me,
            feeds: None,
            history: History { may_exist: txn.get(&record::key_record(id, HISTORY))?.is_some(), ..History::default() },
            findings: None,
            cancellations: txn.get(&record::key_record(id, CANCELLATIONS))?.map(|_| Box::default()),
            proposed: Proposed::default(),
            last_batch: BatchSeq::default(),
            max_observed_counter: ObservedCounter::default(),
            cluster: PartitionView { is_replica: true, ..PartitionView::default() },
            limits,
            key_guard: KeyGuard::default(),
            actors,
            meta: LiveMeta::new(meta),
            announced: Announced::default(),
            waiting: Waiting::default(),
            held: HeldDeltas::load(id, &txn)?,
            survey: None,
            checksums: Checksums::default(),
            // Nothing is known of the records yet, so each kind of work may be due.
            caches: Caches { next_expiry_ms: Some(0), ..Caches::default() },
            cleanup: Cleanup { may_have_garbage: true, has_residuals_to_prune: true, ..Cleanup::default() },
            catch_up: CatchUp::default(),
            peers: BTreeMap::new(),
            stability: Stability::default(),
            lag_samples: LagSamples::default(),
            log: DotLog::default(),
            damage: Damage::default(),
            latest_term: 0,
            removed: Removed::default(),
            has_new_retractions: txn.get(&record::key_record(id, RETRACTIONS))?.is_some(),
            empty_context: Context::new(),
        };
        partition.load_waiting(&txn)?;
        Ok(partition)
    }

    /// A record that does not decode counts as empty. Verification repairs what an unfinished atomic apply then leaves behind.
    fn load_waiting(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        let record = txn.get(&record::waiting(self.id))?;
        self.waiting = record.and_then(|record| record::decode(&record).ok()).unwrap_or_default();
        self.is_waiting_dirty = false;
        self.prune_dependencies();
        Ok(())
    }

    fn meta_mut(&mut self) -> &mut Meta {
        self.is_dirty = true;
        self.meta.edit()
    }

    fn waiting_mut(&mut self) -> &mut Waiting {
        self.is_dirty = true;
        self.is_waiting_dirty = true;
        &mut self.waiting
    }

    /// Returns a copy for a job, which takes the large caches with it.
    pub(crate) fn fork(&mut self) -> Self {
        // Clients may read here while the job runs, so it must not skip writes as unobserved.
        self.mark_observed();
        let expired_keys = self.caches.expired_keys.take();
        let due_fields = self.caches.due_fields.take();
        let copy = self.clone();
        copy.caches.expired_keys.replace(expired_keys);
        copy.caches.due_fields.replace(due_fields);
        self.caches.rank_indexes.swap(&copy.caches.rank_indexes);
        copy
    }

    /// Takes the state of a job's copy, but keeps the settings and the peer state that were updated here meanwhile.
    pub(crate) fn replace_with(&mut self, mut copy: Self) {
        assert!(copy.id == self.id && copy.minted() >= self.minted(), "a job's copy must not let a dot be reused");
        copy.limits = self.limits;
        copy.key_guard = self.key_guard;
        copy.proposed = self.proposed;
        copy.set_recording(self.removed.is_recording, &self.removed.unreachable);
        copy.feeds = self.feeds.take();
        copy.history = History { may_exist: copy.history.may_exist, ..std::mem::take(&mut self.history) };
        copy.peers = std::mem::take(&mut self.peers);
        copy.catch_up.may_be_stale = self.catch_up.may_be_stale;
        copy.catch_up.resumed_at_ms = self.catch_up.resumed_at_ms;
        copy.catch_up.pending_pull = self.catch_up.pending_pull;
        *self = copy;
    }

    /// Returns how much its history has grown since the start, unless it has had none.
    pub(crate) fn history_growth(&self) -> Option<i64> {
        self.history.may_exist.then_some(self.history.grown_bytes)
    }

    /// Returns whether the history keeps all that such a write to a key displaces.
    #[inline]
    fn keeps_write(&self, key: &[u8], intent: Intent) -> bool {
        self.history.rules.keeps_writes_of(key) && intent != Intent::Upkeep
    }

    /// Sets the memory budget for rank indexes.
    pub(crate) fn set_index_budget(&mut self, budget: IndexBudget) {
        self.caches.rank_indexes.get_mut().set_budget(budget);
    }

    /// Ends a transaction that has failed, and whose edits are rolled back.
    pub(crate) fn abort(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        // A request that was refused has changed nothing; a store that failed half-way may have.
        if self.is_dirty {
            return self.roll_back(txn);
        }
        self.checksums.commit();
        self.caches.rank_indexes.get_mut().roll_back();
        Ok(())
    }

    /// Ages caches and lag samples by one round.
    pub(crate) fn age(&mut self, now_ms: u64) {
        self.caches.rank_indexes.get_mut().age();
        self.caches.watches.age();
        self.lag_samples.sample(&self.meta.clock, now_ms);
    }

    /// Returns the events that are too old to still be in flight to a reachable replica.
    pub(crate) fn overdue_dots(&self) -> Context {
        self.lag_samples.overdue_in(&self.meta.clock)
    }

    /// Mints under a new incarnation from now on.
    pub(crate) fn set_actor(&mut self, me: Actor) {
        self.me = me;
        self.announced = Announced::default();
        self.meta.reset_dot_counter();
        self.proposed.reserved_counter = 0;
        self.removed.forget_after(0);
        self.note_copies();
    }

    pub(crate) fn set_view(&mut self, view: PartitionView) {
        let incarnations = &view.roster.incarnations;
        self.peers.retain(|node, _| incarnations.contains_key(node));
        for (node, peer) in &mut self.peers {
            peer.has_fresh_report = false;
            // An earlier incarnation's count does not apply to the new one.
            peer.minted_if_empty.take_if(|_| incarnations.get(node) != self.cluster.roster.incarnations.get(node));
        }
        self.cluster = view;
        // The node of a cancelled attempt may have left.
        if let Some(cancellations) = &mut self.cancellations {
            cancellations.checked_events = None;
        }
        // Earlier members may have seen any event, and current ones have yet to report on retired incarnations.
        self.mark_observed();
        self.forget_reports();
        self.survey = None;
        // A returning node has missed the writes made in its absence.
        self.lag_samples = LagSamples::all_overdue(&self.meta.clock);
    }

    /// Adds to the bytes held for unreachable owners.
    pub(crate) fn add_hint_bytes(&mut self, bytes: u64) {
        self.meta_mut().hint_bytes += bytes;
    }

    /// Returns the approximate bytes held for unreachable owners.
    pub(crate) fn hint_bytes(&self) -> u64 {
        if self.cluster.is_replica { 0 } else { self.meta.hint_bytes }
    }

    /// Returns the non-replicas whose last report says that they hold data of this partition.
    pub(crate) fn stand_ins_with_data(&self) -> impl Iterator<Item = NodeId> + '_ {
        let holds =
            |(node, peer): &(&NodeId, &Peer)| !self.cluster.other_replicas.contains(node) && !peer.clock.is_empty();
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
    #[inline]
    pub(crate) fn is_alone(&self) -> bool {
        self.cluster.other_replicas.is_empty() && self.cluster.roster.incarnations.len() < 2
    }

    pub(crate) fn has_other_replicas(&self) -> bool {
        !self.cluster.other_replicas.is_empty()
    }

    pub(crate) fn holds_anything(&self) -> bool {
        !self.meta.clock.is_empty() || !self.meta.residual.is_empty() || self.has_waiting()
    }

    /// Returns the number of events that this actor has minted here.
    #[inline]
    pub(crate) fn minted(&self) -> u64 {
        self.meta.dot_counter_at_drop.max(self.meta.clock.max(&self.me))
    }

    /// The last event that this actor has minted or proposed here; its counter is 0 if there is none.
    pub(crate) fn last_event(&self) -> LastEvent {
        LastEvent(Dot { actor: self.me, counter: self.minted().max(self.proposed.reserved_counter) })
    }

    #[inline]
    fn mint(&self) -> Dot {
        Dot::new(self.me, self.minted() + 1)
    }

    /// Records a clock that another replica has reported.
    pub(crate) fn record_clock(&mut self, from: NodeId, clock: Context, note: ClockNote, wall_ms: u64) {
        let peer = self.peers.entry(from).or_default();
        *peer = Peer {
            clock,
            has_fresh_report: true,
            last_report_wall_ms: wall_ms,
            sees_me_as_replica: note.counts_you,
            placement_digest: note.placement,
            is_serving: note.serves,
            last_sent_clock: peer.last_sent_clock.take(),
            minted_if_empty: note.retired,
            last_page: peer.last_page,
        };
    }

    /// Returns whether residuals may be ready to strip. During a stream the clock has yet to catch up.
    pub(crate) fn can_prune_residuals(&self) -> bool {
        self.cleanup.has_residuals_to_prune && self.waiting.floor.is_none()
    }

    pub(crate) fn residual(&self) -> &Context {
        &self.meta.residual
    }

    pub(crate) fn finish_pull(&mut self, by: NodeId) {
        self.catch_up.pending_pull.take_if(|(source, _)| *source == by);
    }

    pub(crate) fn time_out_pull(&mut self, now_ms: u64, timeout_ms: u64) {
        self.catch_up.pending_pull.take_if(|(_, sent_ms)| now_ms.saturating_sub(*sent_ms) >= timeout_ms);
    }

    pub(crate) fn is_pulling_from(&self, node: NodeId) -> bool {
        self.catch_up.pending_pull.is_some_and(|(source, _)| source == node)
    }

    /// Restores the state after a transaction that failed half-way. Its edits must be rolled back already.
    fn roll_back(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        self.meta.roll_back();
        self.actors = load_actors(self.id, |prefix, visit| txn.scan(prefix, prefix, visit))??;
        self.load_waiting(txn)?;
        self.is_dirty = false;
        self.checksums.invalidate();
        self.caches.rank_indexes.get_mut().roll_back();
        self.caches.next_expiry_ms = Some(0);
        self.forget_derived_state();
        Ok(())
    }

    /// Discards the state in memory that describes the records, after they have been replaced.
    fn forget_derived_state(&mut self) {
        self.stability = Stability::default();
        self.log.forget_records();
        self.forget_undone_events();
        self.damage.lost_dots = LostDots::default();
        self.forget_expiry_caches();
    }

    /// Deletes the log's entries of events that have left the clock again.
    fn forget_undone_events(&mut self) {
        self.log.buffered.keep_only(&self.meta.clock);
        self.removed.forget_after(self.minted());
    }

    /// Returns whether this node has everything that a replica has reported since the last view change.
    pub(crate) fn has_caught_up_with(&self, node: &NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.has_fresh_report && self.meta.clock.has_all_of(&peer.clock))
    }

    /// Adds an event to the clock, and logs its place until every replica has it.
    #[inline]
    fn add_to_clock(&mut self, txn: &mut Txn<'_>, dot: Dot, place: PlaceRef<'_>) {
        debug_assert!(!self.meta.clock.contains(&dot), "an event is applied only once");
        self.meta.add_dot(dot);
        // A replay packs the clock, and must not number an actor itself.
        self.actors.number(&dot.actor);
        if dot.actor != self.me {
            self.announced.is_current = false;
        } else {
            if !self.announced.is_current && self.applies_on_arrival() {
                // This node may have handed off its previous event.
                self.add_dependencies(&causal_order::dependencies::with_previous_dot(&Context::new(), &dot));
            }
            if let Some(feeds) = &mut self.feeds {
                feeds.note(place);
            }
        }
        self.is_dirty = true;
        if self.is_alone() {
            txn.log_bare_dot(self.id, dot);
        } else if !self.proposed.is_trial {
            self.log(txn, &dot, place);
        }
    }

    /// Ends a transaction that has succeeded, so that the clock and the cells share one batch. Returns whether it has
    /// changed the partition.
    #[inline]
    pub(crate) fn commit(&mut self, txn: &mut Txn<'_>) -> bool {
        self.caches.rank_indexes.get_mut().commit();
        if !self.is_dirty {
            return false;
        }
        if !self.meta.residual.is_empty() {
            self.meta_mut().residual = self.meta.residual.minus(&self.meta.clock);
        }
        self.prune_dependencies();
        self.log.limit_buffers(self.id, |path, place| txn.edit_derived(path, Some(place)));
        match std::mem::take(&mut self.is_waiting_dirty) {
            true if self.waiting == Waiting::default() => txn.remove(&record::waiting(self.id)),
            true => txn.put(&record::waiting(self.id), &record::encode(&self.waiting)),
            false => {}
        }
        if self.meta.commit() {
            txn.log(&record::meta(self.id), &key::pack_meta(&self.meta, &mut self.actors));
        }
        for (number, actor) in self.actors.take_unstored() {
            txn.put(&record::actor_entry(self.id, number), &record::encode(&actor));
        }
        self.is_dirty = false;
        self.is_meta_unstored = true;
        true
    }

    /// Passes all changes since the last checkpoint to `visit`.
    pub(crate) fn take_changes(&mut self, table: &mut Table, visit: &mut dyn FnMut(wal::Change<'_>)) {
        self.log.store_buffers(self.id, 0, |path, place| table.put_derived(path, place));
        table.take_dirty(self.id, visit);
        if std::mem::take(&mut self.is_meta_unstored) {
            visit(wal::Change::edit(&record::meta(self.id), Some(&key::pack_meta(&self.meta, &mut self.actors))));
            assert!(self.actors.take_unstored().next().is_none(), "the log has every actor of the clock");
        }
    }

    /// Removes every record. Keeps the dot counter, so that no dot is reused if the partition returns.
    pub(crate) fn drop_all(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        assert!(!self.cluster.is_replica, "a replica never drops its copy");
        assert!(!self.has_waiting(), "a held delta is applied and handed off first");
        let tables = [record::keys, record::all_cells, record::residuals, record::actor_table];
        let indexes = [record::expiry_index, record::field_index, record::feed_index, record::pages];
        let id = self.id;
        let prefixes = tables.into_iter().chain(indexes).map(|prefix_of| prefix_of(id));
        for prefix in prefixes.chain([DotTable::Log.prefix(self.id), DotTable::Resets.prefix(self.id)]) {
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
            paths.into_iter().for_each(|path| txn.remove(&path));
        }
        self.actors = ActorTable::default();
        if self.is_dirty || self.holds_anything() {
            *self.meta_mut() = Meta { dot_counter_at_drop: self.minted(), ..Meta::default() };
        }
        self.checksums = Checksums::default();
        self.caches.rank_indexes.get_mut().clear();
        self.forget_derived_state();
        self.cleanup.may_have_garbage = false;
        self.catch_up.inbound_stream = None;
        self.catch_up.pending_pull = None;
        self.announced = Announced::default();
        if self.waiting != Waiting::default() {
            *self.waiting_mut() = Waiting::default();
        }
        Ok(())
    }
}

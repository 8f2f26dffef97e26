//! The replica core: an event-driven state machine for a share of a node's partitions.

mod active_expiry;
mod anti_entropy;
mod bundles;
mod checkpoint;
mod clock;
mod conflict_index;
mod coordinate;
mod cross_partition;
mod dormant;
mod durability;
mod eviction;
mod features;
mod in_flight;
mod intake;
mod interface;
mod jobs;
mod live_holders;
mod moves;
mod own_copy;
mod patches;
mod prefetch;
mod previous_owners;
mod read_budget;
mod receive;
mod replicate;
mod retractions;
mod sole_writes;
mod streams;
mod survey;
mod totals;
mod transaction;
mod turn;
mod verify;
mod view;
mod waiting;
mod zones;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use causal::HybridClock;

use crate::context::Context;
use crate::core::active_expiry::ActiveExpiry;
use crate::core::bundles::Bundles;
use crate::core::checkpoint::Output;
use crate::core::clock::MAX_DRIFT_MS;
use crate::core::coordinate::{
    Attempts, Caller, Confirmations, Handovers, Hedges, OldRoute, PendingRequest, Pipelines, Queue, SentWrites,
    WriteBack,
};
use crate::core::dormant::DORMANT_ROUNDS;
use crate::core::durability::Deferred;
use crate::core::in_flight::RepairsInFlight;
use crate::core::jobs::Jobs;
use crate::core::previous_owners::PreviousOwners;
use crate::core::streams::OutboundStreams;
use crate::core::totals::Totals;
use crate::core::verify::ScrubProgress;
use crate::core::waiting::WaitingPieces;
use crate::core::zones::ZoneLagSamples;
use crate::error::StoreError;
use crate::id::{Actor, NodeId, PARTITIONS, PartitionId};
use crate::key_hash::KeyGuard;
use crate::layout::View;
use crate::message::{Message, Ticket};
use crate::model::feed;
use crate::operation::{Answer, Failure};
use crate::partition::procedure::{NoProcedures, Procedures};
use crate::partition::{IndexBudget, Limits, Partition, Partitions};
use crate::quorum::Route;
use crate::record;
use crate::store::{BatchSeq, Store, Table, Txn};

pub use crate::operation::RequestId;
pub use crate::partition::inspect::Contents;
pub use checkpoint::TableUsage;
pub use coordinate::{Brief, Confirmation, HedgeCount, RoundId};
pub use cross_partition::{CrossCall, CrossJob, CrossJobResult, Crossed};
pub use eviction::Usage;
pub use intake::Intake;
pub use interface::{
    Action, Durability, Event, HintStats, LAST_WORDS_MS, MergeReport, Now, RetryPolicy, Settings, TICK_MS,
};
pub use jobs::{Job, JobOutcome, JobResult};
pub use read_budget::{ReadBudget, Reservation};
pub use sole_writes::SoleWrites;
pub use turn::{Declined, Executed, Turn};
pub use zones::ZoneLag;

/// A partition is compared with its other replicas once in so many ticks.
const TICKS_PER_ROUND: u64 = 10;
/// A longer gap between events means that the process was paused, and may have been bypassed. It claims its partitions again.
const SHORT_PAUSE_MS: u64 = 350;
const _: () = assert!(SHORT_PAUSE_MS + TICK_MS < crate::cluster::pings::SILENT_MS);
/// After a longer one it may be far behind, so the next owners coordinate until it has caught up.
const LONG_PAUSE_MS: u64 = 1_000;
/// An anti-entropy answer that takes longer than this is treated as lost.
const ANSWER_TIMEOUT_MS: u64 = 2_000;

/// The replication state machine for a share of a node's partitions.
#[derive(Debug)]
pub struct Core {
    me: Actor,
    settings: Settings,
    /// The members, partition owners and live nodes. `None` until the first [`Event::View`].
    view: Option<Arc<View>>,
    /// Counts the views that have changed more than conditions.
    view_count: u64,
    /// Whether the view has this node as the only member, and as the owner of every partition.
    is_only_node: bool,
    /// See [`Core::set_only_partition`].
    only_partition: Option<PartitionId>,
    /// See [`Core::set_moves_keys`].
    moves_keys: bool,
    /// See [`Core::send_patches`].
    sends_patches: bool,
    deferred_patches: BTreeMap<PartitionId, std::collections::VecDeque<patches::DeferredPatch>>,
    partitions: Partitions,
    /// The records of the partitions that are in memory.
    table: RefCell<Table>,
    /// The way in which changes reach the store.
    output: Output,
    /// The requests that wait for other nodes.
    pending_requests: BTreeMap<Ticket, PendingRequest>,
    /// Those that do so on the fast path.
    queue: Queue,
    /// The results that the shell has not taken yet.
    briefs: Vec<(RequestId, Brief)>,
    bundles: Bundles,
    confirmations: Confirmations,
    attempts: Attempts,
    sent_writes: SentWrites,
    handovers: Handovers,
    /// Whether all nodes have [`Capabilities::FOLDS`](crate::Capabilities::FOLDS).
    folds_counters: bool,
    /// Whether all nodes have [`Capabilities::BUSY_NOTICES`](crate::Capabilities::BUSY_NOTICES).
    waits_for_busy_nodes: bool,
    /// Whether [`Core::handle`] sends bundles to all members.
    sends_own_bundles: bool,
    key_guard: KeyGuard,
    /// Counts the memory held by reads that wait for other nodes.
    read_budget: ReadBudget,
    /// Timers and budget for hedged reads, which ask further replicas when the first ones are slow.
    hedges: Hedges,
    /// The number of writes refused for lack of room for hinted handoff, since the count was last taken.
    refused_hint_count: u64,
    /// Partitions with no reachable owner for which this node had no room to take a write.
    partitions_without_hint_room: BTreeSet<PartitionId>,
    /// The requests that have not been executed or forwarded yet.
    pipelines: Pipelines,
    /// The routes whose coordinator has changed while requests were in flight.
    old_routes: BTreeMap<Route, OldRoute>,
    /// The copies that reads have found to differ from this node's since the last tick.
    read_repairs: BTreeSet<(PartitionId, NodeId)>,
    /// The size of recent results of reads. It rises at once and decays gradually.
    recent_result_bytes: usize,
    terms: coordinate::Terms,
    /// Whether the node is about to stop, and leaves coordination to the next owner.
    is_leaving: bool,
    /// The deltas and pages that wait for earlier writes.
    waiting: WaitingPieces,
    /// Reads that are answered only once read repair has brought their result to a quorum.
    pending_write_backs: BTreeMap<PartitionId, Vec<WriteBack>>,
    /// The next correlation id for a request to another node.
    next_ticket: u64,
    /// Actions and acknowledgements that wait until their batch is on disk.
    awaiting_flush: BTreeMap<BatchSeq, Vec<Deferred>>,
    /// The sequence number of the last storage batch that this core has emitted.
    last_batch: BatchSeq,
    flushed_batch: BatchSeq,
    /// The number of ticks for which something has waited without any flush.
    ticks_without_flush: u64,
    intake: Intake,
    /// Whether a transfer has begun to wait for a flush since the shell last asked.
    wants_flush: bool,
    hlc: HybridClock,
    /// Time of the last warning that another node's clock is too far ahead.
    skew_warned_at_ms: Option<u64>,
    clock_leads: clock::ClockLeads,
    tick_count: u64,
    /// Partitions that get an extra anti-entropy round at the next tick, because their replicas or liveness changed.
    partitions_to_sync: BTreeSet<PartitionId>,
    /// Whether creating another dot is unsafe, so that writes are refused until the node has a new incarnation.
    needs_incarnation: bool,
    /// Partitions that this node is listed as serving again, but must first copy anew because it missed writes.
    partitions_to_bootstrap: BTreeSet<PartitionId>,
    /// The progress of the background scan that checks stored records against their checksums.
    scrub: ScrubProgress,
    outbound_streams: OutboundStreams,
    /// The last anti-entropy or stream reply sent to each peer, so that it is not resent while in flight.
    repairs_in_flight: RepairsInFlight,
    /// Work on large keys that runs on other threads.
    jobs: Jobs,
    active_expiry: ActiveExpiry,
    /// Time of the last event.
    last_event_ms: u64,
    last_event_wall_ms: u64,
    previous_owners: PreviousOwners,
    /// Whether the partitions' anti-entropy logs together exceeded [`Settings::log_bytes`] at the last check.
    is_over_log_limit: bool,
    zone_lag_samples: ZoneLagSamples,
    /// Partitions that may hold writes that no other node has, each with the clock that a peer must report to clear it.
    unreplicated_writes: BTreeMap<PartitionId, (SoleWrites, Context)>,
    /// The bytes and records stored, summed over the partitions. Each tick recomputes it.
    storage_usage: Usage,
    totals: Totals,
    /// The application's server-side code, which requests can invoke.
    procedures: Arc<dyn Procedures>,
}

impl Core {
    /// Loads the given partitions from the store and creates a core for them.
    ///
    /// # Errors
    /// [`StoreError`] if a partition's record cannot be read.
    pub fn new(
        me: Actor,
        settings: Settings,
        share: impl Iterator<Item = PartitionId>,
        store: &dyn Store,
    ) -> Result<Self, StoreError> {
        let mut partitions = Vec::new();
        let rank_budget = IndexBudget::default();
        let mut previous_owners = PreviousOwners::default();
        let mut unreplicated = BTreeMap::new();
        let mut terms = coordinate::Terms::default();
        for id in share {
            // An unreadable promise is a lost one, which the other owners make up for.
            if let Ok(Some(stored)) = store.get(&record::promised_term(id)) {
                terms.voter.note_term(id, record::decode(&stored).unwrap_or(0));
            }
            if let Some(stored) = store.get(&record::previous_owners(id))? {
                previous_owners.load(id, &stored)?;
            }
            let mut partition = Partition::load(id, me, settings.limits(), store)?;
            partition.set_index_budget(rank_budget.clone());
            unreplicated.insert(id, (SoleWrites::Unknown, partition.clock().clone()));
            partitions.push(Box::new(partition));
        }
        // No answer to an earlier incarnation, and no run of replies for another core, may match this core's tickets.
        let core_tag = partitions.iter().map(|partition| u64::from(partition.id.number())).min().unwrap_or(0);
        let next_ticket = core_tag << 54 | u64::from(me.incarnation.0 % (1 << 21)) << 32;
        Ok(Self {
            me,
            settings,
            view: None,
            view_count: 0,
            is_only_node: false,
            only_partition: None,
            moves_keys: false,
            sends_patches: false,
            deferred_patches: BTreeMap::new(),
            table: RefCell::new(Table::new(partitions.iter().map(|partition| partition.id))),
            output: Output::default(),
            partitions: Partitions::new(partitions),
            pending_requests: BTreeMap::new(),
            queue: Queue::default(),
            briefs: Vec::new(),
            bundles: Bundles::default(),
            confirmations: Confirmations::default(),
            attempts: Attempts::default(),
            sent_writes: SentWrites::default(),
            handovers: Handovers::default(),
            folds_counters: false,
            waits_for_busy_nodes: false,
            read_budget: ReadBudget::default(),
            hedges: Hedges::default(),
            refused_hint_count: 0,
            partitions_without_hint_room: BTreeSet::new(),
            pipelines: Pipelines::default(),
            old_routes: BTreeMap::new(),
            read_repairs: BTreeSet::new(),
            recent_result_bytes: 0,
            terms,
            is_leaving: false,
            waiting: WaitingPieces::default(),
            pending_write_backs: BTreeMap::new(),
            next_ticket,
            awaiting_flush: BTreeMap::new(),
            last_batch: BatchSeq::default(),
            flushed_batch: BatchSeq::default(),
            ticks_without_flush: 0,
            intake: Intake::All,
            wants_flush: false,
            hlc: HybridClock::new(MAX_DRIFT_MS),
            skew_warned_at_ms: None,
            clock_leads: Default::default(),
            tick_count: 0,
            partitions_to_sync: BTreeSet::new(),
            partitions_to_bootstrap: BTreeSet::new(),
            scrub: ScrubProgress::default(),
            outbound_streams: OutboundStreams::default(),
            repairs_in_flight: RepairsInFlight::default(),
            jobs: Jobs::default(),
            active_expiry: ActiveExpiry::default(),
            last_event_ms: 0,
            last_event_wall_ms: 0,
            previous_owners,
            is_over_log_limit: false,
            zone_lag_samples: ZoneLagSamples::default(),
            unreplicated_writes: unreplicated,
            storage_usage: Usage::default(),
            totals: Totals::default(),
            needs_incarnation: false,
            sends_own_bundles: false,
            key_guard: KeyGuard::default(),
            procedures: Arc::new(NoProcedures),
        })
    }

    /// Sets the application's procedures.
    #[must_use]
    pub fn with_procedures(self, procedures: Arc<dyn Procedures>) -> Self {
        Self { procedures, ..self }
    }

    /// Sets the budget that counts the memory of pending answers. Several cores can share one.
    #[must_use]
    pub fn with_read_budget(self, read_budget: ReadBudget) -> Self {
        Self { read_budget, ..self }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_scales(self, read_budget: ReadBudget) -> Self {
        self.with_read_budget(read_budget)
    }

    /// Replaces the settings, from the next event on.
    pub fn set(&mut self, settings: Settings) {
        if settings.limits() != self.settings.limits() {
            self.partitions.iter_mut().for_each(|partition| partition.limits = settings.limits());
        }
        if settings.stand_in_bytes > self.settings.stand_in_bytes {
            self.partitions_without_hint_room.clear();
        }
        self.settings = settings;
    }

    /// Sets the prefixes of the keys that have a change feed, which [`Keys::read_feed`](crate::Keys::read_feed) reads.
    ///
    /// A write to such a key has one more event for each of its feeds. A feed is complete once every node has it, and the
    /// keys that were written before have been [added](crate::Keys::add_to_feeds).
    pub fn set_feeds(&mut self, prefixes: &[Vec<u8>]) {
        let hidden_keys = prefixes.iter().map(|prefix| feed::key_of(prefix)).collect();
        self.partitions.iter_mut().for_each(|partition| partition.set_feeds(&hidden_keys));
    }

    /// Forwards all further reads and writes to the next owner. A node that is about to stop calls this before it tells the others,
    /// so that it executes nothing beside its successor.
    pub fn stop_coordinating(&mut self) {
        self.is_leaving = true;
    }

    /// Returns whether a request still waits for other nodes.
    #[must_use]
    pub fn has_requests_in_flight(&self) -> bool {
        !self.pending_requests.is_empty() || !self.queue.is_empty() || !self.pipelines.is_empty()
    }

    /// Handles one event and appends the resulting actions to `out`. It is a [turn](Core::turn) of that one event.
    pub fn handle(&mut self, now: Now, event: Event, store: &dyn Store, out: &mut Vec<Action>) {
        if self.sends_own_bundles {
            return self.handle_with_bundles(now, event, store, out);
        }
        self.turn(now, store, out).handle(event);
    }

    fn on_event(&mut self, turn: &mut TurnState<'_>, event: Event) {
        let now = turn.now;
        self.note_time(now);
        // Most events concern one partition.
        let mut only_partition = match &event {
            Event::Client(_, request) => Some(request.partition),
            Event::Peer(_, Message::Bundle(_)) => None,
            Event::Peer(_, message) => Some(message.partition()),
            _ => None,
        };
        // A slice takes longer than its pause. If any event could begin the next one, each would wait for a slice of its own.
        let may_apply_slice = matches!(event, Event::Due | Event::Tick);
        match event {
            Event::Client(id, request) => {
                self.on_request(turn, Caller::Answer(Origin::Client(id)), Box::new(request), None);
            }
            Event::Peer(from, message) => self.on_message(turn, from, message),
            Event::Flushed(seq) => self.on_flushed(turn, seq),
            Event::Tick => self.on_tick(turn),
            Event::Due => {}
            Event::View(view) => self.on_view(turn, view),
            Event::Ended(node) => self.on_node_exit(turn, node),
            Event::Scrub => self.start_scrub(),
            Event::Reincarnate(incarnation) => {
                self.me.incarnation = incarnation;
                self.needs_incarnation = false;
                let me = self.me;
                self.partitions.iter_mut().for_each(|partition| partition.set_actor(me));
            }
        }
        if self.timers_due_ms().is_some_and(|due_ms| due_ms <= now.mono_ms) {
            self.send_hedges(turn);
            self.send_streams(turn);
            self.sweep_next(turn);
            if may_apply_slice {
                self.apply_ready(turn);
            }
            only_partition = None;
        }
        self.end_event(turn, only_partition);
    }

    /// Tells the core that its process has answered its peers throughout these monotonic times. A gap between events that
    /// lies within them was this core's own work, and is not taken for a pause.
    pub fn note_awake(&mut self, awake_ms: Range<u64>) {
        if awake_ms.contains(&self.last_event_ms) {
            self.last_event_wall_ms += awake_ms.end - self.last_event_ms;
            self.last_event_ms = awake_ms.end;
        }
    }

    /// Notices if the process was paused since the last event.
    #[inline]
    fn note_time(&mut self, now: Now) {
        let gap_ms = now.mono_ms.saturating_sub(self.last_event_ms);
        // The monotonic clock of a suspended machine stands still. After a step back, the claims compare the clocks again.
        let wall_gap_ms = now.wall_ms.abs_diff(self.last_event_wall_ms);
        if gap_ms.max(wall_gap_ms) > SHORT_PAUSE_MS {
            self.handovers.lapse_after_pause(gap_ms);
        }
        if gap_ms > LONG_PAUSE_MS {
            self.mark_stale(now.mono_ms);
        }
        self.last_event_ms = now.mono_ms;
        self.last_event_wall_ms = now.wall_ms;
    }

    /// Starts the requests that an event has let through.
    #[inline]
    fn end_event(&mut self, turn: &mut TurnState<'_>, only_partition: Option<PartitionId>) {
        if !self.old_routes.is_empty() {
            self.end_old_routes(turn.now.mono_ms, only_partition);
        }
        if self.pipelines.has_woken() {
            self.advance_woken(turn);
        }
        if self.handovers.has_due_grants() {
            self.send_due_grants(turn);
        }
    }

    /// Returns the monotonic time at which the shell should send [`Event::Due`], unless another event comes first.
    /// Without it the work waits for the next [`Event::Tick`].
    #[must_use]
    pub fn due_ms(&self) -> Option<u64> {
        if self.pipelines.has_woken() { Some(self.last_event_ms) } else { self.timers_due_ms() }
    }

    fn timers_due_ms(&self) -> Option<u64> {
        let work = [
            self.hedges.next_ms(),
            self.outbound_streams.next_ms(),
            self.active_expiry.next_ms(),
            self.waiting.next_ms(self.flushed_batch),
        ];
        work.into_iter().flatten().min()
    }

    /// Returns this node's copy of a partition, for comparing replicas in tests.
    ///
    /// # Errors
    /// [`StoreError`] if a record cannot be read.
    pub fn contents(&self, partition: PartitionId, store: &dyn Store) -> Result<Contents, StoreError> {
        self.partitions
            .get(partition)
            .map_or(Ok(Contents::default()), |local| local.contents(&Txn::new(store, &self.table)))
    }

    /// Returns the number of records in a partition's log of dots.
    #[cfg(feature = "world")]
    pub(crate) fn log_entries(&self, partition: PartitionId, store: &dyn Store) -> usize {
        let report = self.partitions.get(partition).map(|local| local.explain(&Txn::new(store, &self.table), b""));
        report.and_then(Result::ok).map_or(0, |report| report.log_entries as usize)
    }

    /// The clock of a partition, if this core keeps it.
    #[must_use]
    pub fn clock(&self, partition: PartitionId) -> Option<&Context> {
        self.partitions.get(partition).map(|partition| partition.clock())
    }

    /// The partitions this core keeps.
    pub fn share(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partitions.iter().map(|partition| partition.id)
    }

    /// Returns the partition being scrubbed, or `None` between scrubs.
    #[must_use]
    pub fn scrubs(&self) -> Option<u16> {
        self.scrub.current_partition()
    }

    /// Returns the number of keys in this core's partitions.
    #[must_use]
    pub fn live_keys(&self) -> u64 {
        self.totals().live_keys
    }

    /// Returns the number of keys in the partitions that this core coordinates. Over all cores of a cluster whose nodes reach
    /// each other, every key counts once.
    #[must_use]
    pub fn coordinated_keys(&self) -> u64 {
        let is_coordinator = |id| self.view.as_ref().is_some_and(|view| view.coordinator(id) == Some(self.me.node));
        self.partitions.iter().filter(|local| is_coordinator(local.id)).map(|local| local.live_keys()).sum()
    }

    /// Returns the size of the key and cell records in this core's partitions, or `None` until the scrub has read all
    /// of those that hold keys.
    #[must_use]
    pub fn live_bytes(&self) -> Option<u64> {
        let partitions = self.partitions.iter();
        partitions.map(|partition| partition.bytes().or((partition.live_keys() == 0).then_some(0))).sum()
    }

    /// Returns and resets the counts of hedged reads.
    pub fn take_hedges(&mut self) -> HedgeCount {
        self.hedges.take_stats()
    }

    /// Returns the bytes held for unreachable owners, and the writes refused for lack of room since the last call.
    pub fn take_standing(&mut self) -> HintStats {
        HintStats { bytes: self.hint_bytes(), refused: std::mem::take(&mut self.refused_hint_count) }
    }

    /// Returns and resets the number of expired keys that this core has removed.
    pub fn take_ended_keys(&mut self) -> u64 {
        self.active_expiry.take_expired_keys()
    }

    fn on_tick(&mut self, turn: &mut TurnState<'_>) {
        self.tick_count += 1;
        self.ticks_without_flush += u64::from(!self.awaiting_flush.is_empty());
        let mut due = std::mem::take(&mut self.partitions_to_sync);
        let in_turn = ((self.tick_count % TICKS_PER_ROUND) as u16..PARTITIONS).step_by(TICKS_PER_ROUND as usize);
        let round = self.tick_count / TICKS_PER_ROUND;
        for partition in in_turn.filter_map(PartitionId::new) {
            let has_rare_round =
                (round + u64::from(partition.number()) / TICKS_PER_ROUND).is_multiple_of(DORMANT_ROUNDS);
            if self.has_partition(partition) && (has_rare_round || !self.is_dormant(partition)) {
                due.insert(partition);
            }
        }
        for partition in due {
            self.sync_partition(turn, partition);
            self.prune_conflict_index(turn, partition);
        }
        self.watch_waiting(turn);
        self.expire_requests(turn);
        self.begin_pipeline_round(turn);
        self.read_repairs.clear();
        let changed = self.take_changed_partitions();
        self.shorten_logs(turn, changed);
        self.scrub(turn, changed);
        self.recompute_usage();
    }

    fn new_ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    fn has_partition(&self, partition: PartitionId) -> bool {
        self.partitions.get(partition).is_some()
    }

    /// Returns whether this node serves or is bootstrapping the partition.
    fn is_replica(&self, partition: PartitionId) -> bool {
        self.view.as_ref().is_some_and(|view| view.replicas(partition).contains(self.me.node))
    }

    /// Returns the approximate bytes held for unreachable owners.
    fn hint_bytes(&self) -> u64 {
        self.totals().hint_bytes
    }

    /// Returns how many more bytes may be held for unreachable owners.
    fn free_hint_bytes(&self) -> u64 {
        self.settings.stand_in_bytes.saturating_sub(self.hint_bytes())
    }
}

impl Settings {
    pub(crate) fn limits(&self) -> Limits {
        let Self { request_bytes, cell_bytes, state_bytes, answer_bytes, .. } = *self;
        Limits { request_bytes, cell_bytes, state_bytes, answer_bytes }
    }
}

/// A turn in progress: the clocks and the store it came with, and the actions so far.
struct TurnState<'s> {
    now: Now,
    store: &'s dyn Store,
    out: &'s mut Vec<Action>,
    /// The index in `out` of the turn's first action.
    first_action_index: usize,
    /// Whether the turn has changed anything, and so has numbered its batch.
    has_batch: bool,
    /// Whether long work may be moved to another thread. False while the result of such work is handled.
    may_start_jobs: bool,
    /// Whether the last attempt failed because it read or edited too many records, and must move to another thread.
    is_over_budget: bool,
}

impl<'s> TurnState<'s> {
    fn new(now: Now, store: &'s dyn Store, out: &'s mut Vec<Action>) -> Self {
        let first_action = out.len();
        Self {
            now,
            store,
            out,
            first_action_index: first_action,
            has_batch: false,
            may_start_jobs: true,
            is_over_budget: false,
        }
    }
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Client(RequestId),
    Node(NodeId, Ticket, PartitionId),
}

impl Origin {
    fn answer(self, answer: Answer) -> Action {
        match self {
            Origin::Client(id) => Action::Answer(id, answer),
            Origin::Node(node, ticket, partition) => {
                Action::Send(node, Message::Forwarded(ticket, partition, answer.into_wire_form()))
            }
        }
    }

    /// Relays another node's answer.
    fn relay(self, by: NodeId, answer: Answer) -> Action {
        match self {
            Origin::Node(node, ticket, partition) if answer.covered_by().is_some() => {
                Action::Send(node, Message::ForwardedBy(by, ticket, partition, answer))
            }
            _ => self.answer(answer),
        }
    }

    fn fail(self, failure: Failure) -> Action {
        self.answer(Answer::Failed(failure))
    }
}

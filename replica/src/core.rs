//! The replica core: an event-driven state machine for a share of a node's partitions.

mod active_expiry;
mod anti_entropy;
mod clock;
mod coordinate;
mod cross_partition;
mod durability;
mod eviction;
mod in_flight;
mod interface;
mod jobs;
mod live_holders;
mod previous_owners;
mod read_budget;
mod receive;
mod replicate;
mod sole_writes;
mod streams;
mod transaction;
mod verify;
mod view;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use causal::HybridClock;

use crate::context::Context;
use crate::core::active_expiry::ActiveExpiry;
use crate::core::clock::MAX_DRIFT_MS;
use crate::core::coordinate::{Hedges, InPlace, Parked, Pending, WriteBack};
use crate::core::durability::Held;
use crate::core::in_flight::InFlight;
use crate::core::jobs::Jobs;
use crate::core::previous_owners::PreviousOwners;
use crate::core::streams::Streams;
use crate::core::verify::Scrubbing;
use crate::core::zones::LagProbes;
use crate::error::StoreError;
use crate::id::{Actor, NodeId, PARTITIONS, PartitionId};
use crate::layout::View;
use crate::message::{Message, Ticket};
use crate::operation::{Answer, Failure};
use crate::partition::procedure::{NoProcedures, Procedures};
use crate::partition::{Budget, Partition};
use crate::quorum::Route;
use crate::record;
use crate::store::{Batch, BatchSeq, Edits, Store};

pub use crate::operation::RequestId;
pub use crate::partition::inspect::Contents;
pub use coordinate::HedgeCount;
pub use cross_partition::{CrossCall, CrossJob, CrossJobResult, Crossed};
pub use eviction::Usage;
pub use interface::{
    Action, Durability, Event, HintStats, LAST_WORDS_MS, MergeReport, Now, RetryPolicy, Settings, TICK_MS,
};
pub use jobs::{Job, JobOutcome, JobResult};
pub use read_budget::{ReadBudget, Reservation};
pub use sole_writes::SoleWrites;
pub use zones::ZoneLag;

/// A partition is compared with its other replicas once in so many ticks.
const TICKS_PER_ROUND: u64 = 10;
/// A longer gap between events means that the process was paused. Other nodes, whose failure timeout is longer than
/// this, may have gone on without it.
const STOPPED_MS: u64 = 1_000;
/// An anti-entropy answer that takes longer than this is treated as lost.
const ANSWER_MS: u64 = 2_000;

/// The replication state machine for a share of a node's partitions.
#[derive(Debug)]
pub struct Core {
    me: Actor,
    settings: Settings,
    view: Option<Arc<View>>,
    partitions: Vec<Option<Box<Partition>>>,
    pending: BTreeMap<Ticket, Pending>,
    /// Retried writes that are not answered yet.
    repeated: BTreeSet<RequestId>,
    scales: ReadBudget,
    hedges: Hedges,
    refused_to_stand_in: u64,
    /// Partitions with no reachable owner for which this node had no room to take a write.
    too_full_for: BTreeSet<PartitionId>,
    in_place: BTreeMap<Route, InPlace>,
    parked: BTreeMap<PartitionId, Vec<Parked>>,
    bringing: BTreeMap<PartitionId, Vec<WriteBack>>,
    next_ticket: u64,
    /// The ticket of the last forwarded write, by partition.
    last_write_forwarded: Box<[Ticket]>,
    /// The ticket of the last forwarded write that is known to have been executed, by partition.
    last_write_executed: Box<[Ticket]>,
    held: BTreeMap<BatchSeq, Vec<Held>>,
    last_batch: BatchSeq,
    flushed: BatchSeq,
    hlc: HybridClock,
    /// Time of the last warning that another node's clock is too far ahead.
    clock_said_ms: Option<u64>,
    ticks: u64,
    /// Partitions to compare at the next tick, out of turn, because their replicas or the reachable ones have changed.
    compared_next: BTreeSet<u16>,
    amnesia: bool,
    /// Partitions that this node would serve again after it may have lost them, and whose need for a bootstrap it has
    /// not announced yet.
    returning: BTreeSet<PartitionId>,
    scrubbing: Scrubbing,
    streams: Streams,
    in_flight: InFlight,
    jobs: Jobs,
    active_expiry: ActiveExpiry,
    /// Time of the last event.
    handled_ms: u64,
    formers: PreviousOwners,
    logs_are_too_large: bool,
    lag: LagProbes,
    /// The clocks that some other node must report before it is known to hold all that this one has acknowledged.
    unshared: BTreeMap<PartitionId, (SoleWrites, Context)>,
    /// The sum over the partitions. Each tick recomputes it.
    usage: Usage,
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
        let (mut partitions, orders): (Vec<_>, _) = ((0..PARTITIONS).map(|_| None).collect(), Budget::default());
        let mut formers = PreviousOwners::default();
        let mut unshared = BTreeMap::new();
        for id in share {
            if let Some(kept) = store.get(&record::formers(id))? {
                formers.load(id, &kept)?;
            }
            let mut partition = Partition::load(id, me, store)?;
            partition.answer_bytes = settings.answer_bytes;
            partition.cell_bytes = settings.cell_bytes;
            partition.state_bytes = settings.state_bytes;
            partition.request_bytes = settings.request_bytes;
            partition.keep_orders_within(orders.clone());
            unshared.insert(id, (SoleWrites::Unknown, partition.clock().clone()));
            partitions[usize::from(id.number())] = Some(Box::new(partition));
        }
        Ok(Self {
            me,
            settings,
            view: None,
            partitions,
            pending: BTreeMap::new(),
            repeated: BTreeSet::new(),
            scales: ReadBudget::default(),
            hedges: Hedges::default(),
            refused_to_stand_in: 0,
            too_full_for: BTreeSet::new(),
            in_place: BTreeMap::new(),
            parked: BTreeMap::new(),
            bringing: BTreeMap::new(),
            // Answers to an earlier incarnation's messages must not match this one's tickets.
            next_ticket: u64::from(me.incarnation.0) << 32,
            last_write_forwarded: vec![Ticket(0); usize::from(PARTITIONS)].into(),
            last_write_executed: vec![Ticket(0); usize::from(PARTITIONS)].into(),
            held: BTreeMap::new(),
            last_batch: BatchSeq::default(),
            flushed: BatchSeq::default(),
            hlc: HybridClock::new(MAX_DRIFT_MS),
            clock_said_ms: None,
            ticks: 0,
            compared_next: BTreeSet::new(),
            returning: BTreeSet::new(),
            scrubbing: Scrubbing::default(),
            streams: Streams::default(),
            in_flight: InFlight::default(),
            jobs: Jobs::default(),
            active_expiry: ActiveExpiry::default(),
            handled_ms: 0,
            formers,
            logs_are_too_large: false,
            lag: LagProbes::default(),
            unshared,
            usage: Usage::default(),
            amnesia: false,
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
    pub fn with_scales(self, scales: ReadBudget) -> Self {
        Self { scales, ..self }
    }

    /// Replaces the settings, from the next event on.
    pub fn set(&mut self, settings: Settings) {
        let limits = (settings.cell_bytes, settings.state_bytes, settings.request_bytes);
        if limits != (self.settings.cell_bytes, self.settings.state_bytes, self.settings.request_bytes) {
            for partition in self.partitions.iter_mut().flatten() {
                (partition.cell_bytes, partition.state_bytes, partition.request_bytes) = limits;
            }
        }
        if settings.stand_in_bytes > self.settings.stand_in_bytes {
            self.too_full_for.clear();
        }
        self.settings = settings;
    }

    /// Handles one event and appends the resulting actions to `out`.
    pub fn handle(&mut self, now: Now, event: Event, store: &dyn Store, out: &mut Vec<Action>) {
        let start = out.len();
        if now.mono_ms > self.handled_ms + STOPPED_MS {
            self.was_stopped(now.mono_ms);
        }
        self.handled_ms = now.mono_ms;
        let mut step = Step::new(now, store, out);
        // Most events concern one partition.
        let mut only = match &event {
            Event::Client(_, request) => Some(request.partition),
            Event::Peer(_, message) => Some(message.partition()),
            _ => None,
        };
        match event {
            Event::Client(id, request) => self.on_client(&mut step, id, request),
            Event::Peer(from, message) => {
                if let Some(message) = self.jobs.admit(from, message, now) {
                    let partition = message.partition();
                    self.on_peer(&mut step, from, message);
                    self.resume(&mut step, partition);
                }
            }
            Event::Flushed(seq) => self.on_flushed(&mut step, seq),
            Event::Tick => self.on_tick(&mut step),
            Event::Due => {}
            Event::View(view) => self.on_view(&mut step, view),
            Event::Ended(node) => self.on_ended(&mut step, node),
            Event::Scrub => self.scrub_now(),
            Event::Reincarnate(incarnation) => {
                self.me.incarnation = incarnation;
                self.amnesia = false;
                let me = self.me;
                self.partitions.iter_mut().flatten().for_each(|partition| partition.become_actor(me));
            }
        }
        if self.due_ms().is_some_and(|due_ms| due_ms <= now.mono_ms) {
            self.hedge(&mut step);
            self.send_streams(&mut step);
            self.sweep_next(&mut step);
            only = None;
        }
        if !self.in_place.is_empty() {
            self.go_on_behind_reads(&mut step, only);
        }
        if !self.repeated.is_empty() {
            self.doubt_repeated(&mut step.out[start..]);
        }
        if !step.edits.is_empty() {
            let batch = Batch { seq: self.last_batch, edits: step.edits };
            step.out.insert(start, Action::Write(batch));
        }
    }

    /// Returns the monotonic time at which the shell should send [`Event::Due`], unless another event comes first.
    /// Without it the work waits for the next [`Event::Tick`].
    #[must_use]
    pub fn due_ms(&self) -> Option<u64> {
        let work = [self.hedges.next_ms(), self.streams.next_ms(), self.active_expiry.next_ms()];
        work.into_iter().flatten().min()
    }

    /// Returns this node's copy of a partition, for comparing replicas in tests.
    ///
    /// # Errors
    /// [`StoreError`] if a record cannot be read.
    pub fn contents(&self, partition: PartitionId, store: &dyn Store) -> Result<Contents, StoreError> {
        match &self.partitions[usize::from(partition.number())] {
            Some(partition) => partition.contents(store),
            None => Ok(Contents::default()),
        }
    }

    /// The clock of a partition, if this core keeps it.
    #[must_use]
    pub fn clock(&self, partition: PartitionId) -> Option<&Context> {
        self.partitions[usize::from(partition.number())].as_ref().map(|partition| partition.clock())
    }

    /// Returns the partition being scrubbed, or `None` between scrubs.
    #[must_use]
    pub fn scrubs(&self) -> Option<u16> {
        self.scrubbing.at()
    }

    /// Returns the number of keys in this core's partitions.
    #[must_use]
    pub fn live_keys(&self) -> u64 {
        self.partitions.iter().flatten().map(|partition| partition.live_keys()).sum()
    }

    /// Returns the number of keys in the partitions that this core coordinates. Over all cores of a cluster whose nodes reach
    /// each other, every key counts once.
    #[must_use]
    pub fn coordinated_keys(&self) -> u64 {
        let is_own = |id| self.view.as_ref().is_some_and(|view| view.coordinator(id) == Some(self.me.node));
        self.partitions.iter().flatten().filter(|slot| is_own(slot.id)).map(|slot| slot.live_keys()).sum()
    }

    /// Returns the size of the key and cell records in this core's partitions, or `None` until the scrub has read all
    /// of those that hold keys.
    #[must_use]
    pub fn live_bytes(&self) -> Option<u64> {
        let partitions = self.partitions.iter().flatten();
        partitions.map(|partition| partition.bytes().or((partition.live_keys() == 0).then_some(0))).sum()
    }

    /// Returns and resets the counts of hedged reads.
    pub fn take_hedges(&mut self) -> HedgeCount {
        self.hedges.take_count()
    }

    /// Returns the bytes held for unreachable owners, and the writes refused for lack of room since the last call.
    pub fn take_standing(&mut self) -> HintStats {
        HintStats { bytes: self.standing_bytes(), refused: std::mem::take(&mut self.refused_to_stand_in) }
    }

    /// Returns and resets the number of expired keys that this core has removed.
    pub fn take_ended_keys(&mut self) -> u64 {
        self.active_expiry.take_keys()
    }

    fn on_tick(&mut self, step: &mut Step<'_>) {
        self.ticks += 1;
        // This comes first, because a round does not see earlier changes of the same event.
        let mut next = std::mem::take(&mut self.compared_next);
        let in_turn = ((self.ticks % TICKS_PER_ROUND) as u16..PARTITIONS).step_by(TICKS_PER_ROUND as usize);
        next.extend(in_turn.filter(|number| self.partitions[usize::from(*number)].is_some()));
        for number in next {
            self.apart(step, |this, step| this.compare(step, number));
        }
        self.expire(step);
        self.resume_all(step);
        if self.logs_are_too_large || self.ticks.is_multiple_of(TICKS_PER_ROUND) {
            self.bound_logs(step);
        }
        self.scrub(step);
        self.measure();
    }

    fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    fn has(&self, partition: PartitionId) -> bool {
        self.partitions[usize::from(partition.number())].is_some()
    }

    /// Returns whether this node serves or is bootstrapping the partition.
    fn is_replica(&self, partition: PartitionId) -> bool {
        self.view.as_ref().is_some_and(|view| view.replicas(partition).contains(self.me.node))
    }

    /// Returns the approximate bytes held for unreachable owners.
    fn standing_bytes(&self) -> u64 {
        self.partitions.iter().flatten().map(|partition| partition.standing_bytes()).sum()
    }

    /// Returns how many more bytes may be held for unreachable owners.
    fn room_to_stand_in(&self) -> u64 {
        self.settings.stand_in_bytes.saturating_sub(self.standing_bytes())
    }
}

/// One event being handled: the clocks and the store it came with, the actions and the edits so far.
struct Step<'s> {
    now: Now,
    store: &'s dyn Store,
    out: &'s mut Vec<Action>,
    edits: Edits,
    may_start_jobs: bool,
    /// Whether the last attempt failed because its budget was spent.
    is_exhausted: bool,
}

impl<'s> Step<'s> {
    fn new(now: Now, store: &'s dyn Store, out: &'s mut Vec<Action>) -> Self {
        Self { now, store, out, edits: Edits::new(), may_start_jobs: true, is_exhausted: false }
    }
}

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
enum Origin {
    Client(RequestId),
    Node(NodeId, Ticket, PartitionId),
}

impl Origin {
    fn answer(self, answer: Answer) -> Action {
        match self {
            Origin::Client(id) => Action::Answer(id, answer),
            Origin::Node(node, ticket, partition) => {
                Action::Send(node, Message::Forwarded(ticket, partition, answer.into_sent()))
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

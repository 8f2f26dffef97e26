//! The replica core: one share of a node's partitions, driven by events.

mod active_expiry;
mod anti_entropy;
mod clock;
mod coordinate;
mod durability;
mod in_flight;
mod interface;
mod previous_owners;
mod read_budget;
mod receive;
mod replicate;
mod streams;
mod transaction;
mod verify;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use causal::HybridClock;

use crate::context::Context;
use crate::core::active_expiry::ActiveExpiry;
use crate::core::clock::MAX_DRIFT_MS;
use crate::core::coordinate::{Bringing, Hedges, InPlace, Parked, Pending};
use crate::core::durability::Held;
use crate::core::in_flight::InFlight;
use crate::core::previous_owners::PreviousOwners;
use crate::core::streams::Streams;
use crate::core::verify::Scrubbing;
use crate::error::StoreError;
use crate::id::{Actor, NodeId, PARTITIONS, PartitionId};
use crate::layout::View;
use crate::message::{Message, Ticket};
use crate::operation::{Answer, Failure};
use crate::partition::procedure::{NoProcedures, Procedures};
use crate::partition::{Budget, Partition};
use crate::record;
use crate::store::{Batch, BatchSeq, Edits, Store};

pub use crate::operation::RequestId;
pub use crate::partition::inspect::Contents;
pub use coordinate::HedgeCount;
pub use interface::{
    Action, Durability, Event, HintStats, LAST_WORDS_MS, MergeReport, Now, RetryPolicy, Settings, TICK_MS,
};
pub use read_budget::{ReadBudget, Reservation};

/// A partition is compared with its other replicas once in so many ticks.
const TICKS_PER_ROUND: u64 = 10;
/// Who has done nothing for so long was stopped, and others may have gone on without it: they wait for a word of it for
/// longer.
const STOPPED_MS: u64 = 1_000;
/// An answer of anti-entropy that has not come by then was lost, or is slow.
const ANSWER_MS: u64 = 2_000;

/// One share of a node's partitions.
#[derive(Debug)]
pub struct Core {
    me: Actor,
    settings: Settings,
    view: Option<Arc<View>>,
    partitions: Vec<Option<Box<Partition>>>,
    pending: BTreeMap<Ticket, Pending>,
    /// Writes that were passed on again and are not answered yet.
    repeated: BTreeSet<RequestId>,
    scales: ReadBudget,
    hedges: Hedges,
    refused_to_stand_in: u64,
    /// Partitions of which no owner answers, and for a write to which it has had no room.
    too_full_for: BTreeSet<PartitionId>,
    in_place: BTreeMap<PartitionId, InPlace>,
    parked: BTreeMap<PartitionId, Vec<Parked>>,
    bringing: BTreeMap<PartitionId, Vec<Bringing>>,
    next_ticket: u64,
    /// Of each partition.
    last_write_passed_on: Box<[Ticket]>,
    /// The last of those that is known to have been carried out.
    last_write_carried_out: Box<[Ticket]>,
    held: BTreeMap<BatchSeq, Vec<Held>>,
    last_batch: BatchSeq,
    flushed: BatchSeq,
    hlc: HybridClock,
    /// When it was last said that others are too far ahead of it.
    clock_said_ms: Option<u64>,
    ticks: u64,
    /// Partitions that are compared at the next tick, before their turn: who holds them, or who of those answers, has
    /// changed.
    compared_next: BTreeSet<u16>,
    amnesia: bool,
    /// Partitions that it would serve after it had lost them, or perhaps, and of which nobody has heard yet that it has
    /// to be filled.
    returning: BTreeSet<PartitionId>,
    scrubbing: Scrubbing,
    streams: Streams,
    in_flight: InFlight,
    active_expiry: ActiveExpiry,
    /// When the last event was handled.
    handled_ms: u64,
    formers: PreviousOwners,
    logs_are_too_large: bool,
    procedures: Arc<dyn Procedures>,
}

impl Core {
    /// A core for the given partitions, as the store has them.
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
            // Answers to an earlier run's questions must not look like answers to this one's.
            next_ticket: u64::from(me.incarnation.0) << 32,
            last_write_passed_on: vec![Ticket(0); usize::from(PARTITIONS)].into(),
            last_write_carried_out: vec![Ticket(0); usize::from(PARTITIONS)].into(),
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
            active_expiry: ActiveExpiry::default(),
            handled_ms: 0,
            formers,
            logs_are_too_large: false,
            amnesia: false,
            procedures: Arc::new(NoProcedures),
        })
    }

    /// The same, with the application's own commands.
    #[must_use]
    pub fn with_procedures(self, procedures: Arc<dyn Procedures>) -> Self {
        Self { procedures, ..self }
    }

    /// The same, weighing what waits on these scales.
    #[must_use]
    pub fn with_scales(self, scales: ReadBudget) -> Self {
        Self { scales, ..self }
    }

    /// Changes what the shell decides, from the next event on.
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

    /// Handles one event.
    pub fn handle(&mut self, now: Now, event: Event, store: &dyn Store, out: &mut Vec<Action>) {
        let start = out.len();
        if now.mono_ms > self.handled_ms + STOPPED_MS {
            self.was_stopped();
        }
        self.handled_ms = now.mono_ms;
        let mut step = Step { now, store, out, edits: Edits::new() };
        match event {
            Event::Client(id, request) => self.on_client(&mut step, id, request),
            Event::Peer(from, message) => {
                let partition = message.partition();
                self.on_peer(&mut step, from, message);
                self.resume(&mut step, partition);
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
            self.end_some(&mut step);
        }
        if !self.in_place.is_empty() {
            self.go_on_behind_reads(&mut step);
        }
        if !self.repeated.is_empty() {
            self.doubt_repeated(&mut step.out[start..]);
        }
        if !step.edits.is_empty() {
            let batch = Batch { seq: self.last_batch, edits: step.edits };
            step.out.insert(start, Action::Write(batch));
        }
    }

    /// When an [`Event::Due`] is wanted if nothing else happens before; otherwise it is not missed until the next
    /// [`Event::Tick`].
    #[must_use]
    pub fn due_ms(&self) -> Option<u64> {
        let work = [self.hedges.next_ms(), self.streams.next_ms(), self.active_expiry.next_ms()];
        work.into_iter().flatten().min()
    }

    /// What this node has of a partition: for comparing replicas in tests.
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

    /// Which partition the scrub reads; nothing while it rests.
    #[must_use]
    pub fn scrubs(&self) -> Option<u16> {
        self.scrubbing.at()
    }

    /// How many keys the partitions of this core have.
    #[must_use]
    pub fn live_keys(&self) -> u64 {
        self.partitions.iter().flatten().map(|partition| partition.live_keys()).sum()
    }

    /// How many reads have asked further owners because the first were late, since it was last asked.
    pub fn take_hedges(&mut self) -> HedgeCount {
        self.hedges.take_count()
    }

    /// What it keeps for owners that did not answer, and how often it has taken no more since it was last asked.
    pub fn take_standing(&mut self) -> HintStats {
        HintStats { bytes: self.standing_bytes(), refused: std::mem::take(&mut self.refused_to_stand_in) }
    }

    /// How many keys that had ended it has removed, since it was last asked.
    pub fn take_ended_keys(&mut self) -> u64 {
        self.active_expiry.take_keys()
    }

    fn on_tick(&mut self, step: &mut Step<'_>) {
        self.ticks += 1;
        // First of all: a round does not see what was changed in the same event before it.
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
    }

    fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    fn has(&self, partition: PartitionId) -> bool {
        self.partitions[usize::from(partition.number())].is_some()
    }

    /// Is this node a replica of the partition, or will it be once it is filled?
    fn is_replica(&self, partition: PartitionId) -> bool {
        self.view.as_ref().is_some_and(|view| view.replicas(partition).contains(self.me.node))
    }

    /// How much this node keeps for absent owners, about.
    fn standing_bytes(&self) -> u64 {
        self.partitions.iter().flatten().map(|partition| partition.standing_bytes()).sum()
    }

    /// How much more it may keep for them.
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
}

/// Who asked.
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

    /// Passes on what another node has answered.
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

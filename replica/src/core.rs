//! The replica core: one share of a node's partitions, driven by events.

mod active_expiry;
mod anti_entropy;
mod coordinate;
mod in_flight;
mod interface;
mod previous_owners;
mod replicate;
mod streams;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use causal::{FarFuture, Hlc, HybridClock};

use crate::context::Context;
use crate::core::active_expiry::Endings;
use crate::core::coordinate::{Bringing, Hedges, InPlace, Parked, Pending, Share};
use crate::core::in_flight::OnTheWay;
use crate::core::previous_owners::Formers;
use crate::core::streams::Streams;
use crate::core::verify::Scrubbing;
use crate::id::{Actor, NodeId, PARTITIONS, PartitionId};
use crate::layout::View;
use crate::message::{Horizon, Message, Ticket};
use crate::operation::{Answer, Failure, OwnerReport};
use crate::partition::procedure::{NoProcedures, Procedures};
use crate::partition::{Budget, Gone, Joined, Moment, Partition, Picture, Roster};
use crate::quorum::{Medium, Part};
use crate::record;
use crate::store::{Batch, BatchSeq, Edits, Store, StoreError, Txn};

pub use coordinate::{HedgeCount, Scales, Weight};
pub use interface::{
    Action, Contents, Durability, Event, LAST_WORDS_MS, MergeReport, Now, Repeats, RequestId, Settings, Standing,
    TICK_MS,
};

/// A partition is compared with its other replicas once in so many ticks.
const TICKS_PER_ROUND: u64 = 10;
/// Who has done nothing for so long was stopped, and others may have gone on without it: they wait for a word of it for
/// longer.
const STOPPED_MS: u64 = 1_000;
/// An answer of anti-entropy that has not come by then was lost, or is slow.
const ANSWER_MS: u64 = 2_000;
/// Clock readings further ahead than this are not followed.
const MAX_DRIFT_MS: u64 = 60_000;
/// How often it is said that there are such ones.
const SAY_AGAIN_MS: u64 = 60_000;

/// What waits for a batch to be flushed.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "moved once into its queue and once out; a box would cost more")]
enum Held {
    /// An action, with the weight of the answer that it carries.
    Action(Action, #[expect(dead_code, reason = "it weighs until it is dropped")] Option<Weight>),
    /// This node holds the write, too.
    OwnWrite(Ticket, Medium),
    /// Where this node stands itself.
    OwnReport(Ticket, Box<OwnerReport>),
}

/// What something has to wait for.
#[derive(Clone, Copy)]
enum Until {
    /// The promise made to clients and coordinators.
    Promised(BatchSeq),
    /// The disk: what others will rely on for good.
    OnDisk(BatchSeq),
}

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
    scales: Scales,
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
    on_the_way: OnTheWay,
    endings: Endings,
    /// When the last event was handled.
    handled_ms: u64,
    formers: Formers,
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
        let mut formers = Formers::default();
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
            scales: Scales::default(),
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
            on_the_way: OnTheWay::default(),
            endings: Endings::default(),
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
    pub fn with_scales(self, scales: Scales) -> Self {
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
        let work = [self.hedges.next_ms(), self.streams.next_ms(), self.endings.next_ms()];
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
    pub fn take_standing(&mut self) -> Standing {
        Standing { bytes: self.standing_bytes(), refused: std::mem::take(&mut self.refused_to_stand_in) }
    }

    /// How many keys that had ended it has removed, since it was last asked.
    pub fn take_ended_keys(&mut self) -> u64 {
        self.endings.take_keys()
    }

    /// What this node owns others may have written to meanwhile, though it has not seen them go: it asks around first.
    fn was_stopped(&mut self) {
        let Some(view) = &self.view else { return };
        for slot in self.partitions.iter_mut().flatten() {
            let serving = &view.replicas(slot.id).serving;
            if serving.len() > 1 && serving.contains(&self.me.node) {
                slot.was_away = true;
                slot.peers.values_mut().for_each(|peer| peer.is_fresh = false);
            }
        }
    }

    fn on_flushed(&mut self, step: &mut Step<'_>, seq: BatchSeq) {
        self.flushed = self.flushed.max(seq);
        let later = self.held.split_off(&BatchSeq(seq.0 + 1));
        for held in std::mem::replace(&mut self.held, later).into_values().flatten() {
            match held {
                Held::Action(action, _) => step.out.push(action),
                Held::OwnWrite(ticket, medium) => self.on_held(step, self.me.node, ticket, medium, None),
                Held::OwnReport(ticket, report) => self.on_inspected(step, self.me.node, ticket, *report),
            }
        }
    }

    fn on_view(&mut self, step: &mut Step<'_>, view: Arc<View>) {
        let me = self.me.node;
        let runs: BTreeMap<_, _> = view.members.current().map(|(node, member)| (*node, member.incarnation)).collect();
        let gone = view.members.nodes.iter().filter(|(node, _)| !runs.contains_key(node)).map(|(node, member)| {
            let is_replaced = view.members.nodes.values().any(|other| other.replaces.contains(node));
            (*node, Gone { run: member.incarnation, is_replaced })
        });
        let gone = gone.collect();
        let roster = Arc::new(Roster { runs, gone });
        for partition in self.partitions.iter_mut().flatten() {
            let replicas = view.replicas(partition.id);
            partition.set_picture(Picture {
                others: replicas.all().filter(|node| *node != me).collect(),
                former: replicas.former.iter().copied().filter(|node| *node != me).collect(),
                is_replica: replicas.contains(me),
                roster: Arc::clone(&roster),
            });
        }
        let before = self.view.replace(Arc::clone(&view));
        let turned = before.as_ref().map(|before| &before.alive ^ &view.alive).unwrap_or_default();
        self.note_formers(step, before.as_deref(), &view);
        self.on_the_way.keep(|node| view.alive.contains(node));
        let has_skipped = before.as_ref().is_some_and(|it| view.members.layouts.skip_some_of(&it.members.layouts));
        for partition in self.share().collect::<Vec<_>>() {
            let (were, replicas) = (before.as_ref().map(|before| before.replicas(partition)), view.replicas(partition));
            if were != Some(replicas) || replicas.all().any(|node| turned.contains(&node)) {
                self.compared_next.insert(partition.number());
            }
            let serves = replicas.serving.contains(&me);
            if serves && were.is_some_and(|were| !were.contains(me)) {
                // It was not told of writes meanwhile, and may have dropped what it had: whether it is to own the
                // partition or only serves until others are filled, it is filled like one that joins.
                self.returning.insert(partition);
                step.out.push(Action::Dropped(partition));
            } else if !serves {
                self.returning.remove(&partition);
            } else if has_skipped && let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() {
                // Nor was it told of all while others owned it. Strict writes counted with it; for the rest it asks
                // around first.
                slot.is_behind = true;
            }
            // Those that are silent could be a majority by themselves, and take writes of which this node does not hear.
            let silent = replicas.serving.iter().filter(|node| !view.alive.contains(node)).count();
            let hears_few = silent >= usize::from(replicas.majority()) || before.is_none();
            if serves
                && replicas.serving.len() > 1
                && hears_few
                && let Some(slot) = self.partitions[usize::from(partition.number())].as_mut()
            {
                slot.was_away = true;
            }
        }
        self.too_full_for.retain(|partition| view.coordinator(*partition).is_none());
        if let Some(before) = before {
            self.await_old_ways(step, &before, &view);
        }
        self.settle_pending(step);
        self.dispatch_parked(step);
    }

    fn on_peer(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        self.hedges.heard(from);
        let partition = message.partition();
        if !message.is_sound() {
            let what = format!("partition {partition}: node {from} sends events that cannot be");
            return step.out.push(Action::Alarm(what));
        }
        if let Some(slot) = self.partitions[usize::from(partition.number())].as_ref() {
            // It may be shown whatever is here.
            slot.show();
            if message.goes_beyond(&slot.last_event()) {
                if !std::mem::replace(&mut self.amnesia, true) {
                    step.out.push(Action::Amnesia(Some(from)));
                }
                // Who asks is answered all the same: that nothing is written here before this node has another run.
                if !message.is_request() {
                    return;
                }
            } else if message.goes_beyond(&Horizon::at(step.now.wall_ms, &slot.roster)) {
                step.out.push(Action::Disbelieved(from));
                if !message.is_request() {
                    return;
                }
            }
        }
        match message {
            Message::Forward(ticket, request) => self.on_forward(step, from, ticket, request, None),
            Message::ForwardRead(ticket, request, digest) => {
                self.on_forward(step, from, ticket, request, Some(Share::Looked(digest)));
            }
            Message::ForwardWrite(ticket, request) => {
                self.on_forward(step, from, ticket, request, Some(Share::Counts));
            }
            Message::Forwarded(ticket, _, answer) => self.on_forwarded(step, from, ticket, answer),
            Message::ForwardedBy(by, ticket, _, answer) => self.on_forwarded(step, by, ticket, answer),
            Message::Delta(ticket, partition, medium, changes) => {
                self.on_delta(step, (from, from), ticket, partition, medium, &changes);
            }
            Message::DeltaFor(counting, ticket, partition, medium, changes) => {
                self.on_delta(step, (from, counting), ticket, partition, medium, &changes);
            }
            Message::DeltaWritten(ticket, partition, medium, written, changes) => {
                self.on_written(step, from, ticket, (partition, medium), written, &changes);
            }
            Message::DeltaHeld(ticket, _, medium) => self.on_held(step, from, ticket, medium, None),
            Message::HeldUnder(ticket, _, medium, placement) => {
                self.on_held(step, from, ticket, medium, Some(placement));
            }
            Message::DeltaRefused(ticket, _) => self.on_nothing(step, from, ticket),
            Message::Fetch(ticket, partition, key, read, digest) => {
                self.on_fetch(step, from, ticket, partition, &key.0, &read, digest);
            }
            Message::FetchedSame(ticket, _) => self.on_fetched(step, (from, Part::Owner), ticket, None),
            Message::FetchedState(ticket, _, state, clock) => {
                self.on_fetched(step, (from, Part::Owner), ticket, Some((*state, clock)));
            }
            Message::FetchedAside(ticket, _, state) => {
                self.on_fetched(step, (from, Part::StandIn), ticket, state.map(|it| *it));
            }
            Message::FetchedNothing(ticket, _) => self.on_nothing(step, from, ticket),
            Message::Inspect(ticket, partition, key) => {
                self.on_inspect(step, (from, ticket), partition, &key.0, Medium::Memory);
            }
            Message::InspectStored(ticket, partition, key) => {
                self.on_inspect(step, (from, ticket), partition, &key.0, Medium::Disk);
            }
            Message::Inspected(ticket, _, report) => self.on_inspected(step, from, ticket, *report),
            Message::Clock(partition, note, clock) => self.on_clock(step, from, partition, note, clock),
            Message::Verify(partition, comparison) => self.on_verify(step, from, partition, *comparison),
            Message::Close(partition, actor) => self.on_close(step, from, partition, actor),
            Message::Closed(partition, actor, dots) => {
                if let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() {
                    slot.hear_closed(from, &actor, dots);
                }
            }
            Message::Pull(partition, clock) => self.on_pull(step, from, partition, &clock),
            Message::Missing(partition, missing) => self.on_missing(step, from, partition, *missing),
            Message::MustStream(partition) => self.on_must_stream(step, from, partition),
            Message::Stream(partition, after) => self.on_stream(step, from, partition, after),
            Message::Unreadable(partition) => self.on_unreadable(from, partition),
            Message::WhoMayOwn(partition) => self.on_who_may_own(step, from, partition),
            Message::MayOwn(partition, placement, nodes) => self.on_may_own(step, partition, placement, &nodes),
            Message::Streamed(partition, range) => self.on_streamed(step, from, partition, &range),
        }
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

    /// Runs `work` on a partition and adds what it changed to the event's batch. If it fails, nothing has changed.
    fn on_partition<R, E: From<StoreError>>(
        &mut self,
        step: &mut Step<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let slot = self.partitions.get_mut(usize::from(partition.number())).and_then(Option::as_mut);
        let Some(slot) = slot else {
            return Err(StoreError(format!("partition {partition} is not kept by this core")).into());
        };
        // What the event has written so far is not in the store yet: it is read through the transaction.
        let is_first = step.edits.is_empty();
        let mut txn = Txn::new(step.store, std::mem::take(&mut step.edits));
        let start = txn.mark();
        let outcome = match work(slot, &mut txn) {
            Ok(result) => {
                slot.seal(&mut txn);
                let has_changed = txn.has_changed_since(&start);
                self.last_batch.0 += u64::from(is_first && has_changed);
                if has_changed {
                    slot.last_batch = self.last_batch;
                }
                Ok(result)
            }
            Err(error) => {
                txn.go_back(&start);
                // A request that was refused has changed nothing; a store that failed half-way may have.
                let forgotten = match slot.is_dirty() {
                    true => slot.forget_changes(&txn),
                    false => {
                        slot.forget_touched_orders();
                        Ok(())
                    }
                };
                Err(forgotten.map_or_else(E::from, |()| error))
            }
        };
        step.edits = txn.into_edits();
        outcome
    }

    /// The same where nobody waits for the outcome: a failing store is for the operator.
    fn quietly<R>(
        &mut self,
        step: &mut Step<'_>,
        partition: PartitionId,
        work: impl FnOnce(&mut Partition, &mut Txn<'_>) -> Result<R, StoreError>,
    ) -> Option<R> {
        match self.on_partition(step, partition, work) {
            Ok(result) => Some(result),
            Err(error) => {
                step.out.push(Action::Alarm(format!("partition {partition}: {error}")));
                None
            }
        }
    }

    /// Does what concerns another partition than the event has changed so far: each change is made beside a copy of
    /// what the event has changed, to be taken back if it fails, and that is put aside.
    fn apart(&mut self, step: &mut Step<'_>, work: impl FnOnce(&mut Self, &mut Step<'_>)) {
        let of_others = std::mem::take(&mut step.edits);
        work(self, step);
        let own = std::mem::replace(&mut step.edits, of_others);
        step.edits.extend(own);
    }

    /// The last batch that changed the partition.
    fn batch_of(&self, partition: PartitionId) -> BatchSeq {
        self.partitions[usize::from(partition.number())].as_ref().map_or(BatchSeq::default(), |p| p.last_batch)
    }

    fn release(&mut self, step: &mut Step<'_>, until: Until, action: Action) {
        match self.waits_for(until) {
            Some(seq) => {
                let weight = self.scales.weigh_action(&action);
                self.hold(seq, Held::Action(action, weight));
            }
            None => step.out.push(action),
        }
    }

    fn hold(&mut self, until: BatchSeq, held: Held) {
        // Mostly one thing waits for a batch, and room for four is beyond what allocators have at hand.
        self.held.entry(until).or_insert_with(|| Vec::with_capacity(1)).push(held);
    }

    /// The batch that an answer about the partition has to wait for.
    fn waits_for_promise(&self, partition: PartitionId) -> Option<BatchSeq> {
        self.waits_for(Until::Promised(self.batch_of(partition)))
    }

    fn waits_for(&self, until: Until) -> Option<BatchSeq> {
        let seq = match (until, self.settings.durability) {
            (Until::Promised(_), Durability::Applied | Durability::Volatile) => return None,
            (Until::Promised(seq), Durability::Flushed) | (Until::OnDisk(seq), _) => seq,
        };
        (seq > self.flushed).then_some(seq)
    }

    fn report(&self, step: &mut Step<'_>, from: NodeId, joined: Joined) {
        let merged = joined.merges.into_iter().map(|note| Action::Merged(MergeReport { from, note }));
        step.out.extend(merged);
        if let Some(dot) = joined.double_spent {
            step.out.push(Action::Alarm(format!(
                "dot {dot} names two different writes: node {from} and this one disagree; its actor is in use twice"
            )));
        }
    }

    /// When something is written now.
    fn moment(&mut self, now: Now) -> Moment {
        if self.hlc.last().millis() > now.wall_ms + MAX_DRIFT_MS {
            // The clock was set back. What is written now is not to be dated ahead until that time has come.
            self.hlc = HybridClock::new(MAX_DRIFT_MS);
        }
        Moment {
            at: self.hlc.tick(now.wall_ms),
            wall_ms: now.wall_ms,
            is_blind: false,
            labels_ttls: self.settings.labels_ttls,
            sweep: None,
        }
    }

    /// Clock readings of others are followed, so that what is written next is later than what was seen; one that is
    /// too far ahead is not. (Of what somebody passes on it says nothing of his clock.)
    fn follow(&mut self, at: Hlc, wall_ms: u64) {
        let _too_far_ahead = self.hlc.observe(at, wall_ms);
    }

    /// The same, of what a node has written just now.
    fn follow_writer(&mut self, step: &mut Step<'_>, writer: NodeId, at: Hlc) {
        let Err(FarFuture { ahead_ms, .. }) = self.hlc.observe(at, step.now.wall_ms) else { return };
        if self.clock_said_ms.is_none_or(|said_ms| step.now.mono_ms >= said_ms + SAY_AGAIN_MS) {
            self.clock_said_ms = Some(step.now.mono_ms);
            step.out.push(Action::ClockAhead(writer, ahead_ms));
        }
    }

    /// What a promise to hold something is worth here, if it is asked to be there.
    fn promised(&self, asked: Medium) -> Medium {
        match self.settings.durability {
            Durability::Flushed => Medium::Disk,
            Durability::Applied => asked,
            Durability::Volatile => Medium::Memory,
        }
    }

    /// What is there of a key, so far as it is in this medium.
    fn told_of(&self, report: OwnerReport, medium: Medium) -> OwnerReport {
        let is_there = medium == Medium::Memory || self.settings.durability != Durability::Volatile;
        if is_there { report } else { OwnerReport::default() }
    }

    /// When this node may say that it holds a batch there.
    fn held_until(&self, medium: Medium, seq: BatchSeq) -> Until {
        if medium == Medium::Disk { Until::OnDisk(seq) } else { Until::Promised(seq) }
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

//! The replica core: an event-driven state machine for a share of a node's partitions.
//!
//! [`Core`] dispatches events to seven parts. Each owns its state, and calls only the parts below it in this table.
//!
//! | part | its job |
//! |---|---|
//! | [`receive`] | applies the deltas and pages of other replicas in causal order, and acknowledges them |
//! | [`coordinate`] | routes requests, executes them, and counts their quorums; read repair |
//! | [`anti_entropy`] | finds what other replicas lack and sends it; Merkle trees and the scrub |
//! | [`upkeep`] | removes expired and evicted keys, and the history that every replica has |
//! | [`ownership`] | bootstraps new owners, and tracks previous ones; hinted handoff |
//! | [`replicate`] | sends deltas and acknowledgements, in bundles and across zones |
//! | [`local`] | has the partitions, and changes them atomically and durably |
//!
//! A part that needs several others is a pair: its state, and a handle that borrows that state and those parts.
//!
//! The dispatch is here and in [`messages`], [`rounds`] and [`view`]. The other public methods are in [`shell`].
//! To follow a request, start at [`coordinate`].

mod anti_entropy;
mod coordinate;
mod interface;
mod local;
mod messages;
mod ownership;
mod receive;
mod replicate;
mod rounds;
mod shell;
mod upkeep;
mod view;

use std::ops::Range;
use std::sync::Arc;

use crate::core::anti_entropy::{AntiEntropy, AntiEntropyState};
use crate::core::coordinate::{Caller, Coordinator, CoordinatorState, Origin};
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::ownership::Ownership;
use crate::core::receive::{Receiver, ReceiverState};
use crate::core::replicate::Replication;
use crate::core::upkeep::{Upkeep, UpkeepState};
use crate::error::StoreError;
use crate::id::{Actor, PartitionId};
use crate::message::Message;
use crate::partition::Limits;
use crate::partition::calls::procedure::Procedures;
use crate::store::Store;

pub use crate::operation::RequestId;
pub use crate::partition::inspect::Contents;
pub use coordinate::{Brief, Confirmation, HedgeCount, RoundId};
pub use interface::{
    Action, Durability, Event, HintStats, LAST_WORDS_MS, MergeReport, Now, RetryPolicy, Settings, TICK_MS,
};
pub use local::checkpoint::TableUsage;
pub use local::intake::Intake;
pub use local::jobs::{Job, JobOutcome, JobResult};
pub use local::large_writes::LargeWrites;
pub use local::read_budget::{ReadBudget, Reservation};
pub use local::totals::Usage;
pub use replicate::sole_writes::SoleWrites;
pub use replicate::zones::ZoneLag;
pub use shell::cross_partition::{CrossCall, CrossJob, CrossJobResult, Crossed};
pub use shell::turn::{Declined, Executed, Turn};

/// A partition is compared with its other replicas once in so many ticks.
const TICKS_PER_ROUND: u64 = 10;
/// A longer gap between events means that the process was paused, and may have been bypassed. It claims its partitions again.
const SHORT_PAUSE_MS: u64 = 350;
const _: () = assert!(SHORT_PAUSE_MS + TICK_MS < crate::cluster::pings::SILENT_AFTER_MS);
/// After a longer one it may be far behind, so the next owners coordinate until it has caught up.
const LONG_PAUSE_MS: u64 = 1_000;
/// An anti-entropy answer that takes longer than this is treated as lost.
const ANSWER_TIMEOUT_MS: u64 = 2_000;

/// The replication state machine for a share of a node's partitions.
#[derive(Debug)]
pub struct Core {
    receiver: ReceiverState,
    coordinator: CoordinatorState,
    anti_entropy: AntiEntropyState,
    upkeep: UpkeepState,
    ownership: Ownership,
    replication: Replication,
    local: Local,
    /// Whether [`Core::handle`] sends bundles to all members.
    sends_own_bundles: bool,
    /// Time of the last event.
    last_event_ms: u64,
    last_event_wall_ms: u64,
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
        let mut local = Local::load(me, settings, share, store)?;
        Ok(Self {
            receiver: ReceiverState::default(),
            coordinator: CoordinatorState::load(&mut local, store),
            anti_entropy: AntiEntropyState::default(),
            upkeep: UpkeepState::default(),
            ownership: Ownership::load(&local, store)?,
            replication: Replication::new(&local),
            local,
            sends_own_bundles: false,
            last_event_ms: 0,
            last_event_wall_ms: 0,
        })
    }

    /// Sets the application's procedures.
    #[must_use]
    pub fn with_procedures(mut self, procedures: Arc<dyn Procedures>) -> Self {
        self.local.procedures = procedures;
        self
    }

    /// Sets the budget that counts the memory of pending answers. Several cores can share one.
    #[must_use]
    pub fn with_read_budget(mut self, read_budget: ReadBudget) -> Self {
        self.local.read_budget = read_budget;
        self
    }

    /// Starts no write while these are too many.
    #[doc(hidden)]
    #[must_use]
    pub fn with_large_writes(mut self, large_writes: LargeWrites) -> Self {
        self.local.large_writes = large_writes;
        self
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
        // A slice of background work takes longer than its pause. If any event could begin the next one, each would wait for a slice of its own.
        let may_apply_slice = matches!(event, Event::Due | Event::Tick);
        match event {
            Event::Client(id, request) => {
                self.coordinator().on_request(turn, Caller::Answer(Origin::Client(id)), Box::new(request), None);
            }
            Event::Peer(from, message) => self.on_message(turn, from, message),
            Event::Flushed(seq) => self.on_flushed(turn, seq),
            Event::Tick => self.on_tick(turn),
            Event::Due => {}
            Event::View(view) => self.on_view(turn, view),
            Event::Ended(node) => self.coordinator().on_node_exit(turn, node),
            Event::Scrub => self.anti_entropy.start_scrub(),
            Event::Reincarnate(incarnation) => {
                self.local.me.incarnation = incarnation;
                self.local.needs_incarnation = false;
                let me = self.local.me;
                self.local.partitions.iter_mut().for_each(|partition| partition.set_actor(me));
                self.coordinator().begin_pipeline_round(turn);
            }
        }
        self.resume_after_proposals(turn);
        if self.timers_due_ms().is_some_and(|due_ms| due_ms <= now.mono_ms) {
            self.coordinator().send_hedges(turn);
            self.anti_entropy().send_streams(turn);
            self.upkeep().sweep_next(turn);
            if may_apply_slice {
                self.receiver().apply_ready(turn);
            }
            only_partition = None;
        }
        self.coordinator().end_event(turn, only_partition);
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
            self.coordinator().note_pause(gap_ms, now.mono_ms);
        }
        if gap_ms > LONG_PAUSE_MS {
            self.coordinator().mark_stale(now.mono_ms);
        }
        self.last_event_ms = now.mono_ms;
        self.last_event_wall_ms = now.wall_ms;
    }

    /// Returns the monotonic time at which the shell should send [`Event::Due`], unless another event comes first.
    /// Without it the work waits for the next [`Event::Tick`].
    #[must_use]
    pub fn due_ms(&self) -> Option<u64> {
        if self.coordinator.has_woken_requests() { Some(self.last_event_ms) } else { self.timers_due_ms() }
    }

    fn timers_due_ms(&self) -> Option<u64> {
        let work = [
            self.coordinator.next_hedge_ms(),
            self.anti_entropy.next_range_ms(),
            self.upkeep.next_sweep_ms(&self.local),
            self.receiver.next_slice_ms(&self.local),
        ];
        work.into_iter().flatten().min()
    }

    #[inline(always)]
    fn receiver(&mut self) -> Receiver<'_> {
        let Self { receiver, coordinator, anti_entropy, ownership, replication, local, .. } = self;
        Receiver::new(receiver, coordinator, anti_entropy, ownership, replication, local)
    }

    #[inline(always)]
    fn coordinator(&mut self) -> Coordinator<'_> {
        let Self { coordinator, anti_entropy, ownership, replication, local, .. } = self;
        Coordinator::new(coordinator, anti_entropy, ownership, replication, local)
    }

    fn anti_entropy(&mut self) -> AntiEntropy<'_> {
        AntiEntropy::new(&mut self.anti_entropy, &self.ownership, &mut self.replication, &mut self.local)
    }

    fn upkeep(&mut self) -> Upkeep<'_> {
        Upkeep::new(&mut self.upkeep, &mut self.replication, &mut self.local)
    }
}

impl Settings {
    pub(crate) fn limits(&self) -> Limits {
        let Self { request_bytes, cell_bytes, state_bytes, answer_bytes, .. } = *self;
        Limits { request_bytes, cell_bytes, state_bytes, answer_bytes }
    }
}

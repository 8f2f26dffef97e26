//! A turn: any number of events and commands that share one time and one batch.

use std::collections::BTreeSet;

use crate::core::coordinate::Caller;
use crate::core::local::durability::WaitFor;
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, Brief, Core, Event, Now};
use crate::id::{Dot, NodeId, PartitionId};
use crate::message::Message;
use crate::operation::{Exposure, Failure, Request, RequestId};
use crate::pack::bundle::Items;
use crate::partition::{Keys, Partition, PendingWrite};
use crate::store::{BatchSeq, Store, Txn};
use crate::vector_clock::MAX_RUN_EVENTS;

/// A turn in progress. It ends when it is dropped: its batch is complete then, and its actions may be performed.
pub struct Turn<'t> {
    core: &'t mut Core,
    state: TurnState<'t>,
}

/// The outcome of work that a core has executed at once.
#[derive(Debug)]
#[non_exhaustive]
pub struct Executed<R> {
    /// The result of the work.
    pub result: R,
    /// The last event of its writes, and the partition of that.
    pub last_event: Option<(PartitionId, Dot)>,
}

/// The reason why a core has not executed some work at once. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Declined {
    /// The work has failed.
    Failed(Failure),
    /// It needs a partition of another core.
    NeedsAllCores,
    /// It must be a request: it needs other nodes, is long, or has to wait.
    NeedsRequest,
}

impl Core {
    /// Begins a turn, whose actions are appended to `out`.
    #[inline]
    pub fn turn<'t>(&'t mut self, now: Now, store: &'t dyn Store, out: &'t mut Vec<Action>) -> Turn<'t> {
        Turn { core: self, state: TurnState::new(now, store, out) }
    }

    /// Returns the batch that must be flushed before the result of [executed](Turn::execute) work may be shown, if any.
    /// With `None` it is for work on any partitions.
    #[must_use]
    #[inline]
    pub fn awaited_flush(&self, partition: Option<PartitionId>) -> Option<BatchSeq> {
        self.local.awaited_batch(WaitFor::Promised(
            partition.map_or(self.local.last_batch(), |id| self.local.last_batch_of(id)),
        ))
    }

    /// Returns whether this is the only node, and no request waits in a queue that later work would overtake.
    #[inline]
    pub(super) fn executes_at_once(&self) -> bool {
        self.local.is_only_node && !self.local.needs_incarnation && !self.coordinator.has_queued_requests()
    }

    #[inline]
    pub(super) fn end_turn(&mut self, turn: &mut TurnState<'_>) {
        self.coordinator.end_attempts(&mut turn.out[turn.first_action_index..], turn.now.mono_ms);
        self.local.end_batch(turn);
    }

    /// Takes the results of [submitted](crate::Turn::submit) requests that have ended.
    #[inline]
    pub fn take_briefs(&mut self) -> impl Iterator<Item = (RequestId, Brief)> + '_ {
        self.coordinator.take_briefs()
    }

    /// Sends the bundles that are not full yet. A shell that [uses bundles](crate::Turn::use_bundles) must call this after
    /// its turns, and before it stores their changes.
    pub fn send_bundles(&mut self, out: &mut Vec<Action>) {
        self.replication.bundles.send(out);
    }
}

impl<'t> Turn<'t> {
    #[inline]
    pub(in crate::core) fn parts(&mut self) -> (&mut Core, &mut TurnState<'t>) {
        (self.core, &mut self.state)
    }

    /// Handles an event.
    pub fn handle(&mut self, event: Event) {
        self.core.on_event(&mut self.state, event);
    }

    /// Makes the core send [bundles](crate::Bundle) to these nodes. Requests take a faster path in partitions whose other
    /// reachable owners are all among them. The shell must then call [`Core::send_bundles`].
    pub fn use_bundles(&mut self, readers: &BTreeSet<NodeId>) {
        self.core.coordinator().set_bundle_readers(&mut self.state, readers);
    }

    /// Starts a client's request, as [`Event::Client`] does. A write, or a read of one cell, may end with a
    /// [brief](Core::take_briefs) instead of an answer.
    #[inline]
    pub fn submit(&mut self, id: RequestId, request: Box<Request>) {
        let Self { core, state } = self;
        core.note_time(state.now);
        let partition = request.partition;
        core.coordinator().on_request(state, Caller::Brief(id), request, None);
        core.coordinator().end_event(state, Some(partition));
    }

    /// Handles the items of a bundle, up to the first that needs more than the usual steps. Returns the message that
    /// this one stands for. The shell must handle that as any other, and then call this again for the rest.
    ///
    /// The bundle has been under way for `waited_ms`. A forwarded request is executed only if `admits` returns `true` for
    /// its partition, its key and whether it writes. It is returned otherwise, as every call is.
    pub fn receive(
        &mut self,
        from: NodeId,
        items: &mut Items<'_>,
        waited_ms: u64,
        admits: &mut dyn FnMut(PartitionId, &[u8], bool) -> bool,
    ) -> Option<Message> {
        let Self { core, state } = self;
        core.note_time(state.now);
        let message = core.receiver().receive_items(state, from, items, waited_ms, admits);
        core.coordinator().end_event(state, None);
        message
    }

    /// Gives the requests that may wait for `node` more time, because it was busy for `busy_ms`. It may be this node.
    ///
    /// Requests for which `has_own_timeout` returns `true` keep their deadlines.
    pub fn allow_busy_time(&mut self, node: NodeId, busy_ms: u64, has_own_timeout: &dyn Fn(RequestId) -> bool) {
        let Self { core, state } = self;
        core.coordinator().extend_for_busy_node(state, node, busy_ms, has_own_timeout);
    }

    /// Passes the keys of a partition to `work`, as a [call](crate::Procedures::call) does, but without a request or an
    /// answer. Its result must wait for [`Core::awaited_flush`].
    ///
    /// # Errors
    /// [`Declined`] unless this is the only node, and the work is short and succeeds.
    #[inline]
    pub fn execute<R>(
        &mut self,
        partition: PartitionId,
        exposure: Exposure,
        work: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Result<Executed<R>, Declined> {
        let Self { core, state } = self;
        // Only a request can start a new incarnation when the dots run out.
        let has_dots = |copy: &Partition| copy.minted() < MAX_RUN_EVENTS / 2;
        if !core.executes_at_once() || core.local.jobs.is_busy(partition) {
            return Err(Declined::NeedsRequest);
        }
        if !core.local.can_be_read_now(partition) || !core.local.partitions.get(partition).is_some_and(has_dots) {
            return Err(Declined::NeedsRequest);
        }
        let mut pending = PendingWrite::with_notes(core.local.env(state.now), core.local.procedures.is_watched());
        pending.set_direct();
        let execute = |copy: &mut Partition, txn: &mut Txn<'_>| {
            if exposure == Exposure::Events {
                copy.observe_all();
            }
            let executed = copy.execute(txn, &mut pending, work);
            if exposure == Exposure::Events {
                copy.mark_observed();
            }
            executed
        };
        match core.local.transact_within(state, partition, core.local.settings.job_records, execute) {
            Ok(result) => Ok(Executed { result, last_event: pending.last_event }),
            Err(_) if state.is_over_budget => Err(Declined::NeedsRequest),
            Err(failure) => Err(Declined::Failed(failure)),
        }
    }
}

impl Drop for Turn<'_> {
    #[inline]
    fn drop(&mut self) {
        self.core.end_turn(&mut self.state);
    }
}

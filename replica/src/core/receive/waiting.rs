//! Drives the pieces that wait for their dependencies (`partition/causal_order/waiting.rs`): holds deltas, acknowledges them, pulls what they
//! need, and runs an atomic apply a slice at a time, so that other partitions are served meanwhile.
//!
//! A held delta starts a pull only at a later tick, because a large delta or another zone's is often just late. If an
//! author is down, the pull starts at once. The delta is acknowledged when it is applied. A report that it is waiting
//! counts for a sloppy quorum once every other node has answered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::core::Action;
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::receive::{Receiver, ReceiverState};
use crate::core::replicate::deltas::{Ack, estimated_bytes};
use crate::error::StoreError;
use crate::id::{Dot, NodeId, PartitionId};
use crate::message::Change;
use crate::partition::{Merged, Partition, Piece};
use crate::store::{BatchSeq, Txn};
use crate::vector_clock::Context;

/// A held delta starts a pull after this time. Until then, what it needs is usually on its way.
const PULL_AFTER_MS: u64 = 50;
/// A held delta is reported as waiting after this time, or at once if the copy is far behind.
const REPORT_AFTER_MS: u64 = 200;
/// The most held deltas whose arrival a core remembers. Older ones are reported as waiting, and not acknowledged later.
const MAX_ARRIVALS: usize = 32_768;
/// A slice applies about the size of one page, because a request that this node passes on waits for several slices. A piece counts
/// as at least this share of it.
const MAX_PIECES_PER_PAGE: usize = 256;
/// The pause between two slices, which leaves time for clients.
const SLICE_PAUSE_MS: u64 = 1;
/// After this many slices, the next waits for the disk, which bounds the edits in memory.
const SLICES_PER_FLUSH: u64 = 64;
/// The default limit on the size of a core's held deltas.
const HELD_LIMIT_BYTES: u64 = 256 * 1024 * 1024;

/// The arrival of a delta that is held.
#[derive(Debug)]
struct Arrival {
    first_dot: Dot,
    from: NodeId,
    ack: Ack,
    at_ms: u64,
    has_pulled: bool,
    is_reported: bool,
}

#[derive(Debug, Default)]
pub(super) struct WaitingPieces {
    /// The partitions in which pieces wait, each with its recent arrivals, oldest first.
    partitions: BTreeMap<PartitionId, VecDeque<Arrival>>,
    /// The partitions that may have a piece to apply.
    ready: BTreeSet<PartitionId>,
    next_slice_ms: u64,
    /// The number of full slices so far.
    slice_count: u64,
    /// The batch that must be on disk before the next slice.
    awaited_batch: BatchSeq,
    /// The number of arrivals and the size of the held deltas. Each tick recomputes them.
    arrival_count: usize,
    held_bytes: u64,
    held_limit_bytes: Option<u64>,
}

impl WaitingPieces {
    pub(in crate::core) fn mark_ready(&mut self, partition: PartitionId) {
        self.ready.insert(partition);
    }
}

impl ReceiverState {
    /// See [`Core::waiting_bytes`](crate::Core::waiting_bytes).
    pub(in crate::core) fn waiting_bytes(&self, local: &Local) -> u64 {
        self.waiting.partitions.keys().filter_map(|id| local.partitions.get(*id)).map(Partition::waiting_bytes).sum()
    }

    /// See [`Core::set_waiting_limit`](crate::Core::set_waiting_limit).
    pub(in crate::core) fn set_waiting_limit(&mut self, bytes: u64) {
        self.waiting.held_limit_bytes = Some(bytes);
    }

    /// Returns when the next slice is due.
    #[inline]
    pub(in crate::core) fn next_slice_ms(&self, local: &Local) -> Option<u64> {
        let is_due = !self.waiting.ready.is_empty() && self.waiting.awaited_batch <= local.flushed_batch();
        is_due.then_some(self.waiting.next_slice_ms)
    }

    /// Returns whether a partition is in an atomic apply whose slices go on.
    pub(in crate::core) fn has_atomic_apply_under_way(&self, local: &Local) -> bool {
        self.waiting.ready.iter().any(|partition| local.is_applying_atomically(*partition))
    }

    /// Has the partition's pieces tried again at the next slice.
    pub(in crate::core) fn mark_ready(&mut self, partition: PartitionId) {
        self.waiting.mark_ready(partition);
    }
}

impl Receiver<'_> {
    /// Holds a delta whose dependencies are not met. Returns `false` if the delta is to be applied at once instead.
    ///
    /// At the limit, a transfer could not end without the deltas that arrive meanwhile. The copy then applies everything
    /// on arrival, and is not read until it has caught up. Without a transfer, the delta is refused.
    pub(super) fn hold_delta(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        from: NodeId,
        ack: Ack,
        dependencies: &Context,
        changes: &[Change],
    ) -> bool {
        let (Some(copy), Some(first)) = (self.local.partitions.get_mut(partition), changes.first()) else {
            return false;
        };
        let is_full = self.state.waiting.held_bytes > self.state.waiting.held_limit_bytes.unwrap_or(HELD_LIMIT_BYTES);
        if is_full && copy.is_far_behind() && !copy.is_applying_atomically() {
            copy.catch_up.applies_on_arrival = true;
            self.state.waiting.mark_ready(partition);
            return false;
        } else if is_full && !copy.is_applying_atomically() {
            self.refuse_delta(turn, partition, ack);
            return true;
        }
        let is_far_behind = copy.is_far_behind();
        let has_silent_author = |dot: Dot| {
            copy.cluster.roster.has_fenced(&dot.actor)
                || self.local.view.as_ref().is_some_and(|view| !view.alive.contains(&dot.actor.node))
        };
        let pulls_now = copy.can_pull() && copy.clock().lacking(dependencies).last_dots().any(has_silent_author);
        self.local.transact_or_warn(turn, partition, |p, txn| {
            p.hold(txn, dependencies, changes);
            Ok(())
        });
        self.state.waiting.held_bytes += estimated_bytes(changes);
        let arrivals = self.state.waiting.partitions.entry(partition).or_default();
        let at_ms = turn.now.mono_ms;
        let is_reported = is_far_behind;
        arrivals.push_back(Arrival { first_dot: first.dot, from, ack, at_ms, has_pulled: pulls_now, is_reported });
        let evicted = arrivals.pop_front_if(|_| self.state.waiting.arrival_count >= MAX_ARRIVALS);
        self.state.waiting.arrival_count += usize::from(evicted.is_none());
        let unreported = evicted.filter(|arrival| !arrival.is_reported).map(|arrival| arrival.ack);
        for ack in unreported.into_iter().chain(is_far_behind.then_some(ack)) {
            self.coordinator().report_waiting(turn, partition, ack);
        }
        if pulls_now {
            self.local.pull(turn, partition, from);
        }
        true
    }

    /// Applies a slice of each partition that is ready, if that is due.
    pub(in crate::core) fn apply_ready(&mut self, turn: &mut TurnState<'_>) {
        if self.state.next_slice_ms(self.local).is_some_and(|next_ms| next_ms <= turn.now.mono_ms) {
            self.state.waiting.next_slice_ms = turn.now.mono_ms + SLICE_PAUSE_MS;
            let mut bytes_left = self.local.settings.answer_bytes;
            while bytes_left > 0
                && let Some(partition) = self.state.waiting.ready.pop_first()
            {
                self.apply_slice(turn, partition, &mut bytes_left);
            }
            self.state.waiting.slice_count += u64::from(bytes_left == 0);
            if bytes_left == 0 && self.state.waiting.slice_count.is_multiple_of(SLICES_PER_FLUSH) {
                self.state.waiting.awaited_batch = self.local.request_flush_of_all();
            }
        }
    }

    /// Applies what has stopped waiting in a partition, up to one slice. An atomic apply that has begun goes on at its own pace.
    pub(super) fn apply_waiting(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(copy) = self.local.partitions.get(partition).filter(|copy| copy.has_waiting()) else { return };
        if copy.is_applying_atomically() {
            self.state.waiting.mark_ready(partition);
        } else {
            let mut bytes_left = self.local.settings.answer_bytes;
            self.apply_slice(turn, partition, &mut bytes_left);
        }
    }

    fn apply_slice(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, bytes_left: &mut usize) {
        self.state.waiting.partitions.entry(partition).or_default();
        let mut finished = Vec::new();
        let mut has_applied_delta = false;
        // If the partition has a job, the next tick tries again.
        while !self.local.jobs.is_busy(partition) {
            let piece = match self.local.transact(turn, partition, |p, txn| p.next_piece(txn, &mut finished)) {
                Ok(Some(piece)) => piece,
                Ok(None) => break,
                Err(error) => {
                    self.abandon_transfers(turn, partition, &error);
                    break;
                }
            };
            if *bytes_left == 0 {
                self.state.waiting.mark_ready(partition);
                break;
            }
            let Some(bytes) = self.apply_piece(turn, partition, piece) else { break };
            has_applied_delta |= matches!(piece, Piece::Delta(_));
            *bytes_left = bytes_left.saturating_sub(bytes.max(self.local.settings.answer_bytes / MAX_PIECES_PER_PAGE));
        }
        if has_applied_delta {
            self.acknowledge_applied(turn, partition);
        }
        if !self.local.jobs.is_busy(partition) {
            finished.into_iter().for_each(|source| self.on_transfer_end(turn, partition, source));
        }
        // During a job too, so that they join its queue ahead of later requests.
        self.resume_waiters(turn, partition);
    }

    /// Applies a piece and returns its size, unless that fails or becomes a job.
    fn apply_piece(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, piece: Piece) -> Option<usize> {
        let (source, budget) = match piece {
            Piece::Delta(first) => (first.actor.node, self.local.record_budget(turn, partition)),
            Piece::Page(source) => (source, None),
        };
        let apply = move |copy: &mut Partition, txn: &mut Txn<'_>| match piece {
            Piece::Delta(first) => copy.apply_held(txn, &first),
            Piece::Page(source) => copy.apply_page(txn, source),
        };
        let report = move |turn: &mut TurnState<'_>, merged: Option<Merged>| match merged {
            Some(merged) => turn.report_merges(source, merged),
            None => turn.out.push(Action::Alarm(format!(
                "partition {partition}: a stored write from node {source} is damaged, and will be fetched again"
            ))),
        };
        match self.local.transact_within::<_, StoreError>(turn, partition, budget, apply) {
            Ok((merged, bytes)) => {
                report(turn, merged);
                return Some(bytes);
            }
            Err(_) if turn.is_over_budget => self.local.start_job(
                partition,
                (),
                move |(), copy, txn| Ok(apply(copy, txn)?),
                move |core, turn, (), applied| match applied {
                    Some(Ok((merged, _))) => {
                        report(turn, merged);
                        core.receiver().acknowledge_applied(turn, partition);
                        core.receiver.waiting.mark_ready(partition);
                    }
                    Some(Err(failure)) => core.receiver().abandon_transfers(turn, partition, &format!("{failure:?}")),
                    None => core.receiver.waiting.mark_ready(partition),
                },
            ),
            Err(error) => self.abandon_transfers(turn, partition, &error),
        }
        None
    }

    /// Ends an atomic apply that the store has failed, so that requests do not wait for it for ever.
    fn abandon_transfers(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, error: &dyn std::fmt::Display) {
        turn.out.push(Action::Alarm(format!("partition {partition}: {error}")));
        self.local.transact_or_warn(turn, partition, |p, txn| {
            p.abandon_transfers(txn);
            Ok(())
        });
    }

    fn acknowledge_applied(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let (Some(copy), Some(arrivals)) =
            (self.local.partitions.get(partition), self.state.waiting.partitions.get_mut(&partition))
        else {
            return;
        };
        let mut acks = Vec::new();
        arrivals.retain(|arrival| {
            let is_held = copy.holds_delta(&arrival.first_dot);
            acks.extend((!is_held && copy.clock().contains(&arrival.first_dot)).then_some(arrival.ack));
            is_held
        });
        acks.into_iter().for_each(|ack| self.coordinator().acknowledge_write(turn, partition, ack));
    }

    /// Pulls for the deltas that are still held, reports them as waiting, and checks the transfers again.
    pub(in crate::core) fn watch_waiting(&mut self, turn: &mut TurnState<'_>) {
        let now_ms = turn.now.mono_ms;
        for partition in self.state.waiting.partitions.keys().copied().collect::<Vec<_>>() {
            let (Some(copy), Some(arrivals)) =
                (self.local.partitions.get_mut(partition), self.state.waiting.partitions.get_mut(&partition))
            else {
                continue;
            };
            if !copy.has_waiting() && arrivals.is_empty() {
                self.state.waiting.partitions.remove(&partition);
                continue;
            }
            copy.catch_up.may_close_transfer = true;
            let can_pull = copy.can_pull() && copy.cluster.is_replica;
            let mut source = None;
            let mut acks = Vec::new();
            for arrival in arrivals.iter_mut() {
                if can_pull
                    && now_ms >= arrival.at_ms + PULL_AFTER_MS
                    && !std::mem::replace(&mut arrival.has_pulled, true)
                {
                    source = Some(arrival.from);
                }
                if now_ms >= arrival.at_ms + REPORT_AFTER_MS && !std::mem::replace(&mut arrival.is_reported, true) {
                    acks.push(arrival.ack);
                }
            }
            arrivals.retain(|arrival| !arrival.is_reported || now_ms <= arrival.at_ms + self.local.settings.timeout_ms);
            acks.into_iter().for_each(|ack| self.coordinator().report_waiting(turn, partition, ack));
            source.into_iter().for_each(|source| self.local.pull(turn, partition, source));
            self.state.waiting.mark_ready(partition);
        }
        self.state.waiting.arrival_count = self.state.waiting.partitions.values().map(VecDeque::len).sum();
        let copies = self.state.waiting.partitions.keys().filter_map(|id| self.local.partitions.get(*id));
        self.state.waiting.held_bytes = copies.map(Partition::held_bytes).sum();
    }
}

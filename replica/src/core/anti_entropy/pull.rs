//! Transfers the events that a replica lacks. The receiver asks for each page, so it sets the pace.

use crate::context::Context;
use crate::core::in_flight::RepairRequest;
use crate::core::{ANSWER_TIMEOUT_MS, Action, Core, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::{Message, MissingKeys, Page};
use crate::partition::{Backlog, Receiver};

/// A stream without progress for this long is restarted, possibly from another source.
const STREAM_STALL_MS: u64 = 600_000;

impl Core {
    /// Asks a peer for the events that this node lacks. Held deltas and its earlier pages count as known.
    pub(in crate::core) fn pull(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, from: NodeId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        local.catch_up.pending_pull = Some((from, turn.now.mono_ms));
        turn.out.push(Action::Send(from, Message::Pull(partition, local.known_for(from))));
    }

    /// Answers a pull with the next page of what `clock` lacks, or tells the peer to ask for a stream.
    pub(in crate::core) fn on_pull(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        clock: &Context,
    ) {
        let now_ms = turn.now.mono_ms;
        let request = RepairRequest::Missing(clock.clone());
        // A slow peer repeats its pull, and a second answer would slow it down further.
        if self.repairs_in_flight.is_in_flight(from, partition, &request, now_ms) {
            return;
        }
        let receiver = self.receiver(turn, from);
        let found = self.transact_or_warn(turn, partition, |local, txn| {
            let backlog = local.backlog(txn, receiver, clock)?;
            Ok((backlog, local.clock().clone(), local.residual().clone()))
        });
        let Some((backlog, own_clock, residual)) = found else { return };
        match backlog {
            Backlog::Stream => turn.out.push(Action::Send(from, Message::MustStream(partition))),
            Backlog::Keys(keys, more) => {
                if !keys.is_empty() {
                    self.repairs_in_flight.record(from, partition, request, now_ms);
                }
                let missing =
                    Box::new(MissingKeys { keys, clock: own_clock, residual, more, asked_with: clock.clone() });
                self.send_page(turn, partition, from, Page::Missing(missing));
            }
        }
    }

    /// Describes the node that a page is for, which decides the size of the page.
    pub(in crate::core) fn receiver(&self, turn: &TurnState<'_>, node: NodeId) -> Receiver {
        Receiver {
            node,
            is_remote: self.view.as_ref().is_some_and(|view| view.is_remote(node)),
            now_ms: turn.now.mono_ms,
        }
    }

    /// Stores a page whose source lacks `needs`, applies what has stopped waiting, and asks for the next page.
    pub(in crate::core) fn on_page(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        page: Page,
        needs: &Context,
    ) {
        if !self.is_replica(partition) || !self.has_room_for_page(turn, partition, &page) {
            return;
        }
        // This node's later writes must be dated after the values that it receives.
        for key in page.keys() {
            for (_, state) in &key.cells {
                self.observe_hlc(crdt::reading::latest(&state.live), turn.now.wall_ms);
            }
        }
        let now_ms = turn.now.mono_ms;

        // A page is only stored at first, because its writes may depend on those of a later page.
        let has_more = matches!(&page, Page::Missing(missing) if missing.more);
        let is_expected = self.transact_or_warn(turn, partition, |local, txn| match page {
            Page::Missing(missing) => Ok(local.receive_missing(txn, from, missing, needs)),
            Page::Range(range) => Ok(local.receive_range(txn, from, range, needs, now_ms)),
        });
        if is_expected != Some(true) {
            return;
        }
        if has_more {
            self.pull(turn, partition, from);
        }
        self.apply_waiting(turn, partition);
        let Some(local) = self.partitions.get_mut(partition) else { return };
        // The next owner coordinates meanwhile.
        if local.is_far_behind() {
            local.catch_up.may_be_stale = true;
        }
        if let Some(stream) = local.inbound()
            && stream.source == from
        {
            turn.out.push(Action::Send(from, Message::Stream(partition, stream.cursor.clone())));
        }
    }

    /// Reports the new clock at once, because the source may be waiting for it.
    pub(in crate::core) fn on_transfer_end(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        source: NodeId,
    ) {
        let Some(view) = self.view.clone() else { return };
        let Some(local) = self.partitions.get(partition) else { return };
        if local.is_pulling_from(source) {
            return;
        }
        if source != self.me.node {
            self.send_clock(turn, &view, partition, source, false);
        }
        // The replicas of this zone can now pull from this node instead of the other zone.
        if view.is_remote(source) {
            self.notify_own_zone(turn, &view, partition);
        }
        self.try_finish_move(turn, partition);
    }

    /// Starts a stream of the whole partition from a peer whose log cannot answer a pull.
    pub(in crate::core) fn on_must_stream(&mut self, turn: &mut TurnState<'_>, from: NodeId, partition: PartitionId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        // A late duplicate must not discard the pages that have arrived since.
        let is_current = local.is_pulling_from(from) || !local.has_transfer_from(from);
        local.finish_pull(from);
        if !is_current || local.inbound().is_some() {
            return;
        }
        // Skip a source with damaged records only once: it may have the only copy, and be repaired by the next try.
        let damaged_source = local.damage.damaged_source.take();
        if damaged_source == Some(from) {
            return;
        }
        local.catch_up.may_be_stale = true;
        let now_ms = turn.now.mono_ms;
        let has_begun = self.transact_or_warn(turn, partition, |local, txn| Ok(local.begin_stream(txn, from, now_ms)));
        if has_begun == Some(true) {
            turn.out.push(Action::Send(from, Message::Stream(partition, None)));
        }
    }

    /// Abandons a stream whose source has damaged records in the requested range.
    pub(in crate::core) fn on_unreadable(&mut self, from: NodeId, partition: PartitionId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        if local.inbound().is_some_and(|stream| stream.source == from) {
            local.abandon_stream();
            local.damage.damaged_source = Some(from);
        }
    }

    /// Requests a lost range again, and abandons the stream if its source is unreachable or stalled.
    pub(super) fn watch_stream(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        let Some(stream) = local.inbound() else { return };
        let silence_ms = turn.now.mono_ms.saturating_sub(stream.last_progress_ms);
        if !view.alive.contains(&stream.source) || silence_ms > STREAM_STALL_MS {
            local.abandon_stream();
        } else if silence_ms > ANSWER_TIMEOUT_MS {
            turn.out.push(Action::Send(stream.source, Message::Stream(partition, stream.cursor.clone())));
        }
    }
}

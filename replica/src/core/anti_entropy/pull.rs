//! Transfers the events that a replica lacks. The receiver asks for each page, so it sets the pace.

use crate::core::anti_entropy::AntiEntropy;
use crate::core::anti_entropy::in_flight::RepairRequest;
use crate::core::local::turn_state::TurnState;
use crate::core::{ANSWER_TIMEOUT_MS, Action};
use crate::id::{NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::message::{Message, MissingKeys, Page, SurveyAnswer};
use crate::partition::{Backlog, Partition, Receiver};
use crate::vector_clock::Context;

/// A stream without progress for this long is restarted, possibly from another source.
const STREAM_STALL_MS: u64 = 600_000;

impl AntiEntropy<'_> {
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
        if self.state.repairs_in_flight.is_in_flight(from, partition, &request, now_ms) {
            return;
        }
        let receiver = self.page_receiver(turn, from);
        let found = self.local.transact_or_warn(turn, partition, |copy, txn| {
            let backlog = copy.backlog(txn, receiver, clock)?;
            Ok((backlog, copy.clock().clone(), copy.residual().clone()))
        });
        let Some((backlog, own_clock, residual)) = found else { return };
        match backlog {
            Backlog::Stream => turn.out.push(Action::Send(from, Message::MustStream(partition))),
            Backlog::Keys(keys, more) => {
                if !keys.is_empty() {
                    self.state.repairs_in_flight.record(from, partition, request, now_ms);
                }
                let missing =
                    Box::new(MissingKeys { keys, clock: own_clock, residual, more, asked_with: clock.clone() });
                self.send_page(turn, partition, from, Page::Missing(missing));
            }
        }
    }

    /// Describes the node that a page is for, which decides the size of the page.
    pub(super) fn page_receiver(&self, turn: &TurnState<'_>, node: NodeId) -> Receiver {
        Receiver {
            node,
            is_remote: self.local.view.as_ref().is_some_and(|view| view.is_remote(node)),
            now_ms: turn.now.mono_ms,
        }
    }

    /// Starts a stream of the whole partition from a peer whose log cannot answer a pull.
    pub(in crate::core) fn on_must_stream(&mut self, turn: &mut TurnState<'_>, from: NodeId, partition: PartitionId) {
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        // A late duplicate must not discard the pages that have arrived since.
        let is_current = copy.is_pulling_from(from) || !copy.has_transfer_from(from);
        copy.finish_pull(from);
        if !is_current || copy.inbound().is_some() {
            return;
        }
        // Skip a source with damaged records only once: it may have the only copy, and be repaired by the next try.
        let damaged_source = copy.damage.damaged_source.take();
        if damaged_source == Some(from) {
            return;
        }
        copy.catch_up.may_be_stale = true;
        let now_ms = turn.now.mono_ms;
        let has_begun =
            self.local.transact_or_warn(turn, partition, |copy, txn| Ok(copy.begin_stream(txn, from, now_ms)));
        if has_begun == Some(true) {
            turn.out.push(Action::Send(from, Message::Stream(partition, None)));
        }
    }

    /// Abandons a stream whose source has damaged records in the requested range.
    pub(in crate::core) fn on_unreadable(&mut self, from: NodeId, partition: PartitionId) {
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        if copy.inbound().is_some_and(|stream| stream.source == from) {
            copy.abandon_stream();
            copy.damage.damaged_source = Some(from);
        }
    }

    /// Requests a lost range again, and abandons the stream if its source is unreachable or stalled.
    pub(super) fn watch_stream(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        let Some(stream) = copy.inbound() else { return };
        let silence_ms = turn.now.mono_ms.saturating_sub(stream.last_progress_ms);
        if !view.alive.contains(&stream.source) || silence_ms > STREAM_STALL_MS {
            copy.abandon_stream();
        } else if silence_ms > ANSWER_TIMEOUT_MS {
            turn.out.push(Action::Send(stream.source, Message::Stream(partition, stream.cursor.clone())));
        }
    }

    pub(in crate::core) fn on_survey(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        from: NodeId,
        ticket: Ticket,
        wanted: &Context,
    ) {
        let max_bytes = self.local.settings.answer_bytes;
        let answer =
            self.local.transact_or_warn(turn, partition, |copy, txn| copy.answer_survey(txn, wanted, max_bytes));
        let Some(answer) = answer else { return };
        let has_deltas = matches!(answer, SurveyAnswer::Deltas(_));
        let reply = Action::Send(from, Message::Surveyed(ticket, partition, answer));
        if !has_deltas {
            return turn.out.push(reply);
        }
        let request = RepairRequest::HeldDeltas(wanted.clone());
        if self.state.repairs_in_flight.is_in_flight(from, partition, &request, turn.now.mono_ms) {
            return;
        }
        self.state.repairs_in_flight.record(from, partition, request, turn.now.mono_ms);
        // The asker accepts the deltas even if their author is fenced. Flush first, so that a crash cannot remove them
        // from this node's fence report.
        self.local.request_flush(partition);
        self.local.emit_when_on_disk(turn, partition, reply);
    }

    /// Sends a page once the partition's state is on disk. The receiver's writes may wait for it, so the flush is urgent.
    pub(super) fn send_page(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, to: NodeId, page: Page) {
        let dependencies =
            self.local.partitions.get(partition).map(Partition::missing_dependencies).unwrap_or_default();
        self.local.request_flush(partition);
        self.local.emit_when_on_disk(turn, partition, Action::Send(to, page.message(partition, dependencies)));
    }
}

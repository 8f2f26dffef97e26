//! Receives the pages of a transfer, and ends what has waited for it.

use crate::core::Action;
use crate::core::local::turn_state::TurnState;
use crate::core::receive::Receiver;
use crate::id::{NodeId, PartitionId};
use crate::message::{Message, Page};
use crate::vector_clock::Context;

impl Receiver<'_> {
    /// Ends what has waited for a copy to catch up, here or on other nodes: an absence, a bootstrap or a handoff.
    pub(in crate::core) fn try_finish_move(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(view) = self.local.view.clone() else { return };
        self.coordinator().clear_stale_flags(&view, partition, turn.now.mono_ms);
        if view.replicas(partition).contains(view.me) {
            self.ownership.try_finish_bootstrap(self.local, turn, &view, partition);
        } else {
            self.ownership.try_finish_handoff(self.local, turn, &view, partition);
        }
    }

    /// Stores a page whose source lacks `dependencies`, applies what has stopped waiting, and asks for the next page.
    pub(in crate::core) fn on_page(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        page: Page,
        dependencies: &Context,
    ) {
        if !self.local.is_replica(partition) || !self.local.has_room_for_page(turn, partition, &page) {
            return;
        }
        // This node's later writes must be dated after the values that it receives.
        for key in page.keys() {
            for (_, state) in &key.cells {
                self.local.observe_hlc(crdt::reading::latest(&state.live), turn.now.wall_ms);
            }
        }
        let now_ms = turn.now.mono_ms;

        // A page is only stored at first, because its writes may depend on those of a later page.
        let has_more = matches!(&page, Page::Missing(missing) if missing.more);
        let is_expected = self.local.transact_or_warn(turn, partition, |copy, txn| match page {
            Page::Missing(missing) => Ok(copy.receive_missing(txn, from, missing, dependencies)),
            Page::Range(range) => Ok(copy.receive_range(txn, from, range, dependencies, now_ms)),
        });
        if is_expected != Some(true) {
            return;
        }
        if has_more {
            self.local.pull(turn, partition, from);
        }
        self.apply_waiting(turn, partition);
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        // The next owner coordinates meanwhile.
        if copy.is_far_behind() {
            copy.catch_up.may_be_stale = true;
        }
        if let Some(stream) = copy.inbound()
            && stream.source == from
        {
            turn.out.push(Action::Send(from, Message::Stream(partition, stream.cursor.clone())));
        }
    }

    /// Reports the new clock at once, because the source may be waiting for it.
    pub(super) fn on_transfer_end(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, source: NodeId) {
        let Some(view) = self.local.view.clone() else { return };
        let Some(copy) = self.local.partitions.get(partition) else { return };
        if copy.is_pulling_from(source) {
            return;
        }
        if source != self.local.me.node {
            self.local.send_clock(turn, &view, partition, source, false);
        }
        // The replicas of this zone can now pull from this node instead of the other zone.
        if view.is_remote(source) {
            self.anti_entropy().notify_own_zone(turn, &view, partition);
        }
        self.try_finish_move(turn, partition);
    }
}

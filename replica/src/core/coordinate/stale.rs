//! Decides when an owner that may have missed writes has caught up, and can coordinate again.

use crate::cluster::SILENCE_MS;
use crate::core::coordinate::Coordinator;
use crate::id::PartitionId;
use crate::layout::View;
use crate::layout::detours::Detour;

impl Coordinator<'_> {
    /// Clears `has_skipped_layout` once this node has caught up with the reachable holders, and `may_be_stale`
    /// if a majority of the owners is reachable too.
    pub(in crate::core) fn clear_stale_flags(&mut self, view: &View, partition: PartitionId, now_ms: u64) {
        let me = self.local.me.node;
        let replicas = view.replicas(partition);
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        if !copy.catch_up.has_skipped_layout && !copy.catch_up.may_be_stale {
            return;
        }
        for node in &view.alive {
            let is_holder = *node != me && (replicas.contains(*node) || replicas.former.contains(node));
            if is_holder && !copy.has_caught_up_with(node) {
                return;
            }
        }

        let reachable = replicas.serving.iter().filter(|node| view.alive.contains(node)).count();
        // A member that has not heard of this node's return still turns to the next owner.
        let is_known = view.detours.values().all(|detour| *detour != Detour::Unknown);
        // An owner that has not connected yet may coordinate in this one's place, and its deltas do not arrive here.
        let is_recent = |since_ms: u64| now_ms <= since_ms + 2 * SILENCE_MS;
        let awaits_link = copy.catch_up.resumed_at_ms.is_some_and(is_recent)
            && replicas.serving.iter().any(|node| view.detours.contains_key(node));
        let has_majority = reachable >= usize::from(replicas.majority());
        let has_heard_enough = is_known && has_majority && !awaits_link;
        let takes_over = copy.catch_up.may_be_stale && has_heard_enough;

        copy.catch_up.has_skipped_layout = false;
        // Right after a start, live owners have not reported yet.
        let have_owners_reported = reachable > 1 && !awaits_link;
        if have_owners_reported || !copy.catch_up.resumed_at_ms.is_some_and(is_recent) {
            copy.catch_up.resumed_at_ms = None;
        }
        if takes_over {
            copy.catch_up.may_be_stale = false;
            self.take_over(view, partition, now_ms);
        }
    }

    /// Marks owned partitions as stale after a time in which other nodes may have taken writes without this one.
    pub(in crate::core) fn mark_stale(&mut self, now_ms: u64) {
        let Some(view) = &self.local.view else { return };
        for copy in self.local.partitions.iter_mut() {
            let serving = &view.replicas(copy.id).serving;
            if serving.len() > 1 && serving.contains(&self.local.me.node) {
                copy.catch_up.may_be_stale = true;
                copy.catch_up.resumed_at_ms = Some(now_ms);
                self.state.terms.end(copy.id);
                if view.has_zones() {
                    self.state.handovers.note_absence_from_zone(copy.id);
                }
                copy.peers.values_mut().for_each(|peer| peer.has_fresh_report = false);
            }
        }
    }
}

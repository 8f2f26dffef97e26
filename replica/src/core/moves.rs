//! The end of a move: a new owner announces that it has bootstrapped, and a previous owner drops its copy.
//!
//! Both steps keep the required copies of every acknowledged write (invariant 10). Both rely on reports of other nodes,
//! which count only if they were made under the current layouts. (Model: `tests/tests/models/moves.rs`.)

use crate::core::{Action, Core, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::partition::{Partition, Peer};

/// Returns whether this node bootstraps a partition, and no majority of its serving owners is reachable.
pub(super) fn bootstraps_without_majority(view: &View, partition: PartitionId) -> bool {
    let replicas = view.replicas(partition);
    let reachable = || replicas.serving.iter().copied().filter(|node| view.alive.contains(node)).collect::<Vec<_>>();
    replicas.filling.contains(&view.me) && !replicas.reached(&reachable(), replicas.majority())
}

impl Core {
    /// Announces that the bootstrap is complete, or drops a partition that this node no longer owns, once that is safe.
    pub(super) fn try_finish_move(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(view) = self.view.clone() else { return };
        self.clear_stale_flags(&view, partition, turn.now.mono_ms);
        let Some(local) = self.partitions.get_mut(partition) else { return };
        let replicas = view.replicas(partition);
        let is_bootstrapped = replicas.filling.contains(&self.me.node) && local.is_bootstrapped(&view);
        let serves = replicas.serving.contains(&self.me.node) && !self.partitions_to_bootstrap.contains(&partition);
        if is_bootstrapped || (serves && local.can_pull()) {
            local.try_end_eager();
        }
        if is_bootstrapped && !local.is_eager() && local.is_whole() {
            // Previous owners drop their copies once they learn of this, so the data must be on disk first.
            self.emit_when_on_disk(turn, partition, Action::Filled(partition, view.placement));
        } else if !replicas.contains(self.me.node) && local.holds_anything() && local.is_handed_off(&view) {
            self.transact_or_warn(turn, partition, |p, txn| p.drop_all(txn));
            for node in replicas.serving.iter().filter(|node| view.alive.contains(node)) {
                self.send_clock(turn, &view, partition, *node, false);
            }
        }
    }

    /// Removes the last records of a partition that this node neither owns nor holds, and announces that it has no copy.
    pub(super) fn finish_drop(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        if self.partitions.get(partition).is_some_and(|local| local.cleanup.may_have_garbage) {
            self.transact_or_warn(turn, partition, |p, txn| p.drop_all(txn));
        }
        if view.members.nodes.get(&self.me.node).is_some_and(|own| own.filled.contains(partition)) {
            turn.out.push(Action::Dropped(partition));
        }
    }
}

impl Partition {
    /// Returns whether this new owner has every acknowledged write.
    fn is_bootstrapped(&self, view: &View) -> bool {
        if self.inbound().is_some() {
            false
        } else if bootstraps_without_majority(view, self.id) && self.covers_live_holders(view) {
            true
        } else if view.replicas(self.id).serving.is_empty() {
            self.covers_all_members(view)
        } else {
            self.covers_serving_owners(view)
        }
    }

    /// Returns whether this node has everything that every member has reported. It goes by this while no node serves the
    /// partition, because its targets have all announced that they may have lost it.
    fn covers_all_members(&self, view: &View) -> bool {
        // A report must date from when its sender saw no serving node, to which it could have handed data off since.
        let is_current = |peer: &Peer| peer.placement_digest == view.placement_of(self.id);
        let has_reported = |node| self.has_caught_up_with(node) && self.peers.get(node).is_some_and(is_current);
        let mut others = view.members.current().map(|(node, _)| node).filter(|node| **node != view.me);
        // A node that has set its records aside cannot report what it had.
        !view.members.are_yet_to_join()
            && view.members.current().all(|(_, member)| !member.lost.contains(self.id))
            && others.all(|node| view.alive.contains(node) && has_reported(node))
    }

    /// Returns whether this node has caught up with every reachable owner, and with a majority.
    fn covers_serving_owners(&self, view: &View) -> bool {
        let replicas = view.replicas(self.id);
        let placement = view.placement_of(self.id);
        let is_covered = |node: &&NodeId| {
            let relies_on = |peer: &Peer| peer.sees_me_as_replica && peer.serves_under(placement);
            self.peers.get(node).is_some_and(|peer| relies_on(peer) && self.clock().has_all_of(&peer.clock))
        };
        let caught_up: Vec<NodeId> = replicas.serving.iter().filter(is_covered).copied().collect();
        let mut reachable = replicas.serving.iter().filter(|node| view.alive.contains(node));
        // If copies were lost, the serving owners may be less than a majority. The rest of that majority may be
        // bootstrapping too.
        let has_lost = replicas.owners_with_lost() > replicas.owners();
        let mut others = replicas.filling.iter().chain(&replicas.former).filter(|node| **node != view.me && has_lost);
        replicas.reached(&caught_up, replicas.majority())
            && reachable.all(|node| caught_up.contains(node))
            && others.all(|node| !view.alive.contains(node) || self.has_caught_up_with(node))
    }

    /// Returns whether every serving owner has all of this copy, and none is bootstrapping. While one is, few may serve.
    fn is_handed_off(&self, view: &View) -> bool {
        let replicas = view.replicas(self.id);
        let placement = view.placement_of(self.id);
        let holds_all = |node: &NodeId| {
            // A report from before the last view change may describe a disk that has been lost since.
            let peer = self.peers.get(node).filter(|peer| peer.has_fresh_report && peer.serves_under(placement));
            peer.is_some_and(|peer| peer.clock.has_all_of(self.clock()))
        };
        !self.has_waiting()
            && replicas.filling.is_empty()
            && !replicas.serving.is_empty()
            && replicas.serving.iter().all(holds_all)
    }
}

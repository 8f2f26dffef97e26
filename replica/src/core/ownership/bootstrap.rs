//! Bootstrap: a new owner copies a partition by anti-entropy, and announces that it serves once it has every acknowledged write.
//!
//! The previous owner then drops its copy, as a stand-in does after a [handoff](super::hinted_handoff). Both steps keep the required
//! copies of every acknowledged write (invariant 10). Both rely on reports of other nodes, which count only if they were made under the current layouts. (Model: `tests/tests/models/moves.rs`.)

use crate::core::Action;
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::ownership::Ownership;
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::partition::{Partition, Peer};

/// Returns whether this node bootstraps a partition, and no majority of its serving owners is reachable.
pub(in crate::core) fn bootstraps_without_majority(view: &View, partition: PartitionId) -> bool {
    let replicas = view.replicas(partition);
    let reachable = || replicas.serving.iter().copied().filter(|node| view.alive.contains(node)).collect::<Vec<_>>();
    replicas.filling.contains(&view.me) && !replicas.reached(&reachable(), replicas.majority())
}

impl Ownership {
    /// Announces that the bootstrap is complete, once that is safe.
    pub(in crate::core) fn try_finish_bootstrap(
        &self,
        local: &mut Local,
        turn: &mut TurnState<'_>,
        view: &View,
        partition: PartitionId,
    ) {
        let Some(copy) = local.partitions.get_mut(partition) else { return };
        let replicas = view.replicas(partition);
        let is_bootstrapped = replicas.filling.contains(&local.me.node) && copy.is_bootstrapped(view);
        let serves = replicas.serving.contains(&local.me.node) && !local.partitions_to_bootstrap.contains(&partition);
        if is_bootstrapped || (serves && copy.can_pull()) {
            copy.try_stop_applying_on_arrival();
        }
        if is_bootstrapped && !copy.applies_on_arrival() && copy.is_whole() {
            // Previous owners drop their copies once they learn of this, so the data must be on disk first.
            local.emit_when_on_disk(turn, partition, Action::Filled(partition, view.placement));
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
        let has_any_lost_it = view.members.current().any(|(_, member)| member.lost.contains(self.id));
        if has_any_lost_it || view.members.are_yet_to_join() {
            return false;
        }
        others.all(|node| view.alive.contains(node) && has_reported(node))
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
        let has_majority = replicas.reached(&caught_up, replicas.majority());
        if !has_majority || !reachable.all(|node| caught_up.contains(node)) {
            return false;
        }
        if replicas.owners_with_lost() <= replicas.owners() {
            return true;
        }
        // Copies were lost, so the serving owners may be less than a majority. The rest of that majority may be
        // bootstrapping too.
        let mut others = replicas.filling.iter().chain(&replicas.former).filter(|node| **node != view.me);
        others.all(|node| !view.alive.contains(node) || self.has_caught_up_with(node))
    }
}

//! Lets a replica finish its bootstrap although no majority of the serving owners is reachable.
//!
//! A write that a majority has acknowledged keeps that many copies through any move, though not always on serving nodes. So
//! a replica has every such write once it has all that every reachable member holds, if fewer nodes are silent than the write
//! has copies. (Model: `tests/tests/models/moves.rs`.)

use crate::id::NodeId;
use crate::layout::View;
use crate::partition::Partition;

impl Partition {
    /// Updates the minimum copies of a write for a new view. `has_skipped`: this node missed a layout in between.
    pub(in crate::core) fn update_min_copies(&mut self, view: &View, is_serving: bool, has_skipped: bool) {
        let replicas = view.replicas(self.id);
        self.catch_up.min_write_copies = match () {
            () if is_serving => replicas.least_serving_majority(),
            () if has_skipped => 0,
            () => self.catch_up.min_write_copies.min(replicas.least_target_majority()),
        };
    }

    /// Returns whether this bootstrapping replica has every write that a majority has acknowledged.
    pub(super) fn covers_live_holders(&self, view: &View) -> bool {
        let replicas = view.replicas(self.id);
        let others = || view.members.current().map(|(node, _)| node).filter(|node| **node != view.me);
        // While too few serve, a node that has announced no copy may still hold one.
        let may_hold =
            |node: &NodeId| replicas.has_vacancy() || replicas.contains(*node) || replicas.former.contains(node);
        let silent = others().filter(|node| !view.alive.contains(node) && may_hold(node)).count();
        let lost = usize::from(replicas.owners_with_lost() - replicas.owners());
        let copies = usize::from(self.catch_up.min_write_copies.max(replicas.least_serving_majority()));
        let is_covered = |node: &NodeId| {
            let Some(peer) = self.peers.get(node) else { return false };
            if !self.has_caught_up_with(node) || !peer.sees_me_as_replica {
                return false;
            }
            let placement = view.placement_of(self.id);
            // A report from before this placement may predate a hand-off to a node that had reported earlier.
            if peer.placement_digest != placement {
                return false;
            }
            // An owner that no longer serves has handed off to a node that is unknown here.
            peer.serves_under(placement) || !replicas.serving.contains(node)
        };
        silent + lost < copies && others().filter(|node| view.alive.contains(node)).all(is_covered)
    }
}

//! Sloppy quorums: while an owner is unreachable, another node *stands in* for it, and counts towards the quorum.
//!
//! [`View::stand_ins`] names them, and [`Replicas::verdict`] says whether the nodes that have answered are enough. A stand-in
//! keeps the write until the owners have it (`core/ownership/hinted_handoff.rs`). A *strict* quorum counts only owners.
//!
//! Dynamo fails a request if it reaches fewer than `R` or `W` nodes. Here a sloppy quorum shrinks to the nodes that are reachable,
//! unless the request sets a minimum of owners. While a partition moves, a write also waits for enough of its new owners.

use std::collections::BTreeSet;

use crate::consistent_hashing::ranked;
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::layout::preference_list::{LayoutQuorum, Replicas};
use crate::quorum::{AckLevel, QuorumCounts, QuorumState, Receipt, Route};

/// Tells whether a node holds a write.
type Holds<'a> = &'a dyn Fn(&NodeId) -> bool;

impl View {
    /// Returns one live stand-in for each unreachable owner, as far as there are nodes.
    ///
    /// Bootstrapping replicas come first, as they receive every write anyway. The rest follow by their rank for the
    /// partition.
    #[doc(alias = "hinted_handoff", alias = "sloppy_quorum", alias = "fallback")]
    #[must_use]
    pub fn stand_ins(&self, partition: PartitionId) -> Vec<NodeId> {
        self.stand_ins_on(partition.into())
    }

    /// As [`View::stand_ins`]. For the replicas of one zone, only nodes of that zone stand in.
    pub(crate) fn stand_ins_on(&self, route: Route) -> Vec<NodeId> {
        let replicas = self.replicas_on(route);
        let absent = replicas.serving.iter().filter(|node| !self.alive.contains(node)).count();
        if absent == 0 {
            return Vec::new();
        }
        let is_near = |node: &NodeId| replicas.zone.as_deref().is_none_or(|zone| zone == self.zone(*node));
        let is_candidate = |node: &NodeId| self.alive.contains(node) && is_near(node);
        let filling = replicas.filling.iter().copied().filter(is_candidate);
        let others = self.members.current().map(|(node, _)| *node);
        let others: Vec<NodeId> = others.filter(|node| is_candidate(node) && !replicas.contains(*node)).collect();
        filling.chain(ranked(&others, route.partition)).take(absent).collect()
    }
}

impl LayoutQuorum {
    /// The current or target number of owners, whichever is greater.
    fn owners(&self) -> usize {
        self.serving_owners.len().max(self.target_owners.len())
    }

    /// The number of owners that a write needs. A majority of the current owners is raised to a majority of the target
    /// owners.
    fn required_owners(&self, need: QuorumCounts, majority: u8) -> usize {
        let requested = usize::from(need.nodes.max(need.owners));
        if requested == usize::from(majority) { requested.max(self.owners() / 2 + 1) } else { requested }
    }
}

impl Replicas {
    /// The state of a request's quorum, given the nodes that have answered and those that are `possible`.
    pub(crate) fn verdict(&self, need: QuorumCounts, receipt: &Receipt, possible: &[NodeId]) -> QuorumState {
        debug_assert!(need.nodes > 0, "a quorum has at least one node");
        debug_assert!(!need.is_strict || need.owners >= need.nodes, "a strict quorum counts only owners");
        let done = receipt.all();
        let on_disk = usize::from(need.on_disk);
        let holders = receipt.holders.iter().filter(|holder| holder.medium == AckLevel::Disk);
        let on_disk_now = holders.filter(|holder| !need.is_strict || self.serving.contains(&holder.node)).count();
        if self.is_quorum(need, &done, possible) && on_disk_now >= on_disk {
            QuorumState::Reached
        } else if self.is_quorum(need, possible, possible)
            && possible.len() >= on_disk
            // Once all nodes have acknowledged, no further one will report the write on disk.
            && !possible.iter().all(|node| receipt.contains(*node))
        {
            QuorumState::Waiting
        } else {
            QuorumState::Impossible
        }
    }

    /// The state of a write's quorum. `bootstrapping` lists such replicas that hold the write, `alive` the live nodes,
    /// and `previous` the earlier owners that may still act as owners.
    pub(crate) fn verdict_of_write(
        &self,
        need: QuorumCounts,
        receipt: &Receipt,
        bootstrapping: &[NodeId],
        possible: &[NodeId],
        (alive, previous): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
    ) -> QuorumState {
        let holds = |node: &NodeId| bootstrapping.contains(node) || receipt.contains(*node);
        let is_safe = |could: Holds<'_>| match need.is_strict {
            true => self.meets_every_read_quorum(need, previous, could),
            false => self.has_target_quorum(need, alive, could),
        };
        let may_hold = |node: &NodeId| holds(node) || (alive.contains(node) && !previous.contains(node));
        match self.verdict(need, receipt, possible) {
            QuorumState::Reached if is_safe(&holds) => QuorumState::Reached,
            QuorumState::Impossible => QuorumState::Impossible,
            // Live previous owners will eventually report their status.
            _ if is_safe(&may_hold) || previous.iter().any(|node| alive.contains(node)) => QuorumState::Waiting,
            _ => QuorumState::Impossible,
        }
    }

    /// Returns whether no read quorum can miss the write during a move, in any node's view. Of the serving,
    /// bootstrapping and previous owners, no more may lack it than a read leaves out. (Model:
    /// `tests/tests/models/moves.rs`.)
    fn meets_every_read_quorum(&self, need: QuorumCounts, previous: &BTreeSet<NodeId>, holds: Holds<'_>) -> bool {
        if self.filling.is_empty() && previous.is_empty() && self.layout_quorums.len() == 1 {
            return true;
        }
        // The replicas of sibling layouts count together: the next layout may make any of them its owners, with no bootstrap.
        let missing = count_missing(self.serving.iter().chain(&self.filling).chain(previous), holds);
        self.layout_quorums.iter().all(|layout| missing <= self.skipped_by_read(layout, need))
    }

    /// Returns whether enough target owners hold the write, and no more live replicas lack it than a read leaves out.
    fn has_target_quorum(&self, need: QuorumCounts, alive: &BTreeSet<NodeId>, holds: Holds<'_>) -> bool {
        let is_moving = |layout: &&LayoutQuorum| layout.target_owners.iter().any(|node| self.filling.contains(node));
        let holds_or_is_away = |node: &NodeId| holds(node) || !alive.contains(node);
        self.layout_quorums.iter().filter(is_moving).all(|layout| {
            let held = layout.target_owners.iter().filter(|node| holds(node)).count();
            let reachable = layout.target_owners.iter().filter(|node| alive.contains(node)).count();
            held >= layout.required_owners(need, self.majority()).min(reachable)
                && count_missing(layout.serving_owners.iter().chain(&layout.target_owners), &holds_or_is_away)
                    <= self.skipped_by_read(layout, need)
        })
    }

    /// The number of owners that a read with the same quorum leaves out.
    fn skipped_by_read(&self, layout: &LayoutQuorum, need: QuorumCounts) -> usize {
        layout.owners().saturating_sub(layout.required_owners(need, self.majority()))
    }

    /// Returns whether there is one layout, and the owners among `nodes` are a quorum whichever others can answer.
    #[inline]
    pub(crate) fn has_enough_owners(&self, need: QuorumCounts, nodes: &[NodeId]) -> bool {
        let [layout] = &self.layout_quorums[..] else { return false };
        let needed = usize::from(need.nodes.max(need.owners));
        nodes.len() >= needed && layout.serving_owners.iter().filter(|node| nodes.contains(node)).count() >= needed
    }

    /// Returns whether `nodes` is a quorum in every current layout, given that only `possible` can answer.
    #[inline]
    pub(crate) fn is_quorum(&self, need: QuorumCounts, nodes: &[NodeId], possible: &[NodeId]) -> bool {
        if self.has_enough_owners(need, nodes) {
            return true;
        }
        let stand_ins = |of: &[NodeId]| of.iter().filter(|node| !self.serving.contains(node)).count();
        let by_layout = |LayoutQuorum { serving_owners: quorum, lost_copies: lost, .. }: &LayoutQuorum| {
            let owners = |of: &[NodeId]| quorum.iter().filter(|node| of.contains(node)).count();
            // Stand-ins count only up to the number of this layout's absent owners.
            let absent = quorum.len() - owners(possible);
            let wanted = usize::from(need.nodes).min(owners(possible) + stand_ins(possible).min(absent));
            owners(nodes) + stand_ins(nodes).min(absent) >= wanted
                && owners(nodes) >= usize::from(need.owners).min(quorum.len() + lost)
        };
        !nodes.is_empty() && !self.layout_quorums.is_empty() && self.layout_quorums.iter().all(by_layout)
    }
}

/// Returns the number of distinct nodes that lack a write.
fn count_missing<'n>(nodes: impl Iterator<Item = &'n NodeId>, holds: Holds<'_>) -> usize {
    BTreeSet::from_iter(nodes).into_iter().filter(|node| !holds(node)).count()
}

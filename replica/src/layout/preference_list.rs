//! The preference list: the owners of a partition, in the order in which they coordinate its requests.
//!
//! It is [`Replicas::serving`]. The first node in it that is reachable and healthy is the [coordinator](super::View::coordinator).
//!
//! In Dynamo, any of the first `N` nodes may coordinate a write, and the list goes on with the nodes that replace failed ones. Here
//! one node coordinates, so that writes are concurrent only after a failure. The replacements are in [`super::sloppy_quorum`].
//! A new owner enters the list only once it has the data, and its predecessor serves until then.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::id::NodeId;
use crate::layout::members::distinct;

/// The replicas of one partition, in preference order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[doc(alias = "preference_list")]
pub struct Replicas {
    /// The replicas that serve requests and count towards quorums: the preference list.
    pub serving: Vec<NodeId>,
    /// The replicas that are bootstrapping and will serve later.
    pub filling: Vec<NodeId>,
    /// Previous owners that have not reported dropping the partition.
    pub former: Vec<NodeId>,
    /// The owners that form quorums under each current partition assignment. Concurrent changes can leave several.
    pub(super) layout_quorums: Vec<LayoutQuorum>,
    /// The zone to which these lists are limited, if any.
    pub(super) zone: Option<Arc<str>>,
}

/// The quorum set of one layout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LayoutQuorum {
    /// The members of [`Replicas::serving`] that count towards quorums under this partition assignment.
    pub(super) serving_owners: Vec<NodeId>,
    /// The nodes to which the partition is assigned, whether or not they have its data yet.
    pub(super) target_owners: Vec<NodeId>,
    /// The number of copies on lost disks that are not rebuilt yet. A write that a majority accepted may be left on
    /// fewer nodes.
    pub(super) lost_copies: usize,
}

impl Replicas {
    /// Computes the replicas from each layout's targets and replica count, the filled members in rank order, and the
    /// members that are rebuilding a lost copy.
    pub(super) fn new(layouts: &[(Vec<NodeId>, usize)], filled: &[NodeId], lost: &[NodeId]) -> Self {
        let by_layout = |(targets, wanted): &(Vec<NodeId>, usize)| {
            debug_assert!(distinct(targets.iter().copied()) == *targets, "a layout's owners are distinct");
            let targets_filled = targets.iter().filter(|node| filled.contains(node));
            let others = filled.iter().filter(|node| !targets.contains(node));
            let serving_owners: Vec<NodeId> = targets_filled.chain(others).take(*wanted).copied().collect();
            let vacancies = wanted - serving_owners.len();
            let lost_copies = targets.iter().filter(|node| lost.contains(node)).count().min(vacancies);
            LayoutQuorum { serving_owners, target_owners: targets.clone(), lost_copies }
        };
        let mut layout_quorums: Vec<LayoutQuorum> = layouts.iter().map(by_layout).collect();
        layout_quorums.dedup();
        let serving = distinct(layout_quorums.iter().flat_map(|layout| &layout.serving_owners).copied());
        let targets = layouts.iter().flat_map(|(targets, _)| targets);
        let filling = distinct(targets.filter(|node| !serving.contains(node)).copied());
        let former = filled.iter().filter(|node| !serving.contains(node)).copied().collect();
        Self { serving, filling, former, layout_quorums, zone: None }
    }

    /// Iterates over the nodes that receive every write: serving and bootstrapping replicas.
    pub fn all(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.serving.iter().chain(&self.filling).copied()
    }

    /// Returns whether this node receives every write.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.all().any(|replica| replica == node)
    }

    fn quorums(&self) -> impl Iterator<Item = &Vec<NodeId>> {
        self.layout_quorums.iter().map(|layout| &layout.serving_owners)
    }

    /// Returns the number of serving replicas per layout; the greatest, if there are sibling layouts.
    #[must_use]
    pub fn owners(&self) -> u8 {
        self.quorums().map(Vec::len).max().unwrap_or(0) as u8
    }

    /// Returns the size of a majority of [`Self::owners`].
    #[must_use]
    pub fn majority(&self) -> u8 {
        self.owners() / 2 + 1
    }

    /// Returns the smallest majority of the serving replicas of any layout; 0 if a layout has none.
    pub(crate) fn least_serving_majority(&self) -> u8 {
        self.quorums().map(Vec::len).min().filter(|owners| *owners > 0).map_or(0, |owners| owners as u8 / 2 + 1)
    }

    /// Returns the smallest majority of the target owners of any layout.
    pub(crate) fn least_target_majority(&self) -> u8 {
        self.layout_quorums.iter().map(|layout| layout.target_owners.len() as u8 / 2 + 1).min().unwrap_or(0)
    }

    /// Returns whether fewer replicas serve than a layout has target owners.
    pub(crate) fn has_vacancy(&self) -> bool {
        self.layout_quorums.iter().any(|layout| layout.serving_owners.len() < layout.target_owners.len())
    }

    /// The number of copies per layout, including lost ones that are not rebuilt yet.
    pub(crate) fn owners_with_lost(&self) -> u8 {
        let copies = self.layout_quorums.iter().map(|layout| layout.serving_owners.len() + layout.lost_copies);
        copies.max().unwrap_or(0) as u8
    }

    /// Returns whether there is one layout, no copy is lost or moving, and every owner is reachable. Any quorum that the
    /// owners can form is then possible.
    pub(crate) fn is_healthy(&self, alive: &BTreeSet<NodeId>) -> bool {
        self.is_settled() && self.serving.iter().all(|node| alive.contains(node))
    }

    /// Returns whether there is one layout, and no copy is lost or moving.
    pub(crate) fn is_settled(&self) -> bool {
        matches!(self.layout_quorums[..], [LayoutQuorum { lost_copies: 0, .. }]) && self.filling.is_empty()
    }

    /// The majority for a strict read. It counts lost copies, because a smaller quorum could miss a write that a
    /// majority accepted.
    pub(crate) fn majority_with_lost(&self) -> u8 {
        self.owners_with_lost() / 2 + 1
    }

    /// Returns whether `nodes` includes `needed` serving replicas, or all if there are fewer, in every current layout.
    #[must_use]
    pub fn reached(&self, nodes: &[NodeId], needed: u8) -> bool {
        let count = |quorum: &Vec<NodeId>| quorum.iter().filter(|node| nodes.contains(node)).count();
        let is_enough = |quorum: &Vec<NodeId>| count(quorum) >= usize::from(needed).min(quorum.len()).max(1);
        !self.layout_quorums.is_empty() && self.quorums().all(is_enough)
    }
}

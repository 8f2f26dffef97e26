//! Zones: where each member is, and the owners that serve requests with [`Locality::Zone`].
//!
//! Such a request runs the usual protocol on a smaller preference list: the replicas in this node's zone, or, if none
//! of those is a live owner, the replicas in the zone of the first live owner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::id::{NodeId, PartitionId};
use crate::layout::preference_list::LayoutQuorum;
use crate::layout::{Replicas, View};
use crate::placement::DEFAULT_ZONE;
use crate::quorum::{Locality, Nodes, Route};

/// The zones of the current members.
#[derive(Clone, Debug, Default)]
pub(super) struct Zones {
    /// The zone that each node has declared for itself. It overrides the zone that an operator assigned.
    declared_zones: Arc<BTreeMap<NodeId, String>>,
    /// The zone of each current member.
    zone_by_node: Arc<BTreeMap<NodeId, Arc<str>>>,
    /// By partition number, the replicas in the nearest zone with a live owner. `None` if there is only one zone.
    zone_local_replicas: Option<Arc<[Arc<Replicas>]>>,
}

impl Replicas {
    /// Returns the replicas in one zone.
    fn within_zone(&self, zone: &Arc<str>, is_in: impl Fn(&NodeId) -> bool) -> Self {
        let of = |nodes: &Vec<NodeId>| nodes.iter().copied().filter(&is_in).collect::<Vec<_>>();
        let layout_quorums = self.layout_quorums.iter().map(|layout| {
            let serving_owners = of(&layout.serving_owners);
            let target_owners = of(&layout.target_owners);
            let lost_copies = layout.lost_copies.min(target_owners.len().saturating_sub(serving_owners.len()));
            LayoutQuorum { serving_owners, target_owners, lost_copies }
        });
        Self {
            serving: of(&self.serving),
            filling: of(&self.filling),
            former: of(&self.former),
            layout_quorums: layout_quorums.filter(|layout| !layout.serving_owners.is_empty()).collect(),
            zone: Some(Arc::clone(zone)),
        }
    }
}

impl View {
    /// Returns the view with the zones that nodes have declared. Other nodes are in the zones of their roles.
    #[must_use]
    pub fn with_zones(mut self, declared: BTreeMap<NodeId, String>) -> Self {
        self.zones.declared_zones = Arc::new(declared);
        self.with_member_zones()
    }

    pub(super) fn with_member_zones(mut self) -> Self {
        let roles = if self.members.layouts.iter().len() > 0 { self.members.decided() } else { BTreeMap::new() };
        let zone = |node: &NodeId| self.zones.declared_zones.get(node).or(roles.get(node).map(|role| &role.zone));
        let zones = self.members.current().map(|(node, _)| (*node, zone(node).map_or(DEFAULT_ZONE, |it| it).into()));
        self.zones.zone_by_node = Arc::new(zones.collect());
        self.with_local_replicas()
    }

    pub(super) fn with_local_replicas(mut self) -> Self {
        let mut zones = self.zones.zone_by_node.values();
        let are_several = zones.next().is_some_and(|first| zones.any(|zone| zone != first));
        let mut known: BTreeMap<&Replicas, Arc<Replicas>> = BTreeMap::new();
        let local =
            self.replicas.iter().map(|all| Arc::clone(known.entry(all).or_insert_with(|| self.nearest_replicas(all))));
        self.zones.zone_local_replicas = are_several.then(|| local.collect());
        self
    }

    fn nearest_replicas(&self, all: &Arc<Replicas>) -> Arc<Replicas> {
        let live = all.serving.iter().filter(|node| self.alive.contains(node));
        let nearest = live.min_by_key(|node| (self.has_stepped_aside(**node), self.is_remote(**node)));
        match nearest.and_then(|node| self.zones.zone_by_node.get(node)) {
            Some(zone) => Arc::new(all.within_zone(zone, |node| self.zone(*node) == &**zone)),
            None => Arc::clone(all),
        }
    }

    /// Returns a member's zone.
    #[must_use]
    pub fn zone(&self, node: NodeId) -> &str {
        self.zones.zone_by_node.get(&node).map_or(DEFAULT_ZONE, |zone| zone)
    }

    /// Returns the zones that have members.
    #[must_use]
    pub fn zones(&self) -> BTreeSet<&str> {
        self.zones.zone_by_node.values().map(|zone| &**zone).collect()
    }

    /// Returns whether the members are in more than one zone.
    #[must_use]
    pub fn has_zones(&self) -> bool {
        self.zones.zone_local_replicas.is_some()
    }

    /// Returns whether a member is in another zone than this node.
    #[must_use]
    pub fn is_remote(&self, node: NodeId) -> bool {
        self.zone(node) != self.zone(self.me)
    }

    /// Returns the replicas of a partition that take part in this node's requests of a locality.
    #[must_use]
    pub fn replicas_for(&self, partition: PartitionId, locality: Locality) -> &Replicas {
        match (locality, &self.zones.zone_local_replicas) {
            (Locality::Zone, Some(local)) => &local[usize::from(partition.number())],
            _ => self.replicas(partition),
        }
    }

    /// Returns the coordinator of this node's requests of a locality.
    #[must_use]
    pub fn coordinator_for(&self, partition: PartitionId, locality: Locality) -> Option<NodeId> {
        let serving = &self.replicas_for(partition, locality).serving;
        let live = || serving.iter().copied().filter(|node| self.alive.contains(node));
        live().find(|node| !self.is_passed_over(*node)).or_else(|| live().next())
    }

    /// Returns whether a majority of the owners that take part in this node's requests of a locality is reachable.
    #[must_use]
    pub fn has_majority(&self, partition: PartitionId, locality: Locality) -> bool {
        let replicas = self.replicas_for(partition, locality);
        replicas.serving.iter().filter(|node| self.alive.contains(node)).count() >= usize::from(replicas.majority())
    }

    pub(crate) fn replicas_on(&self, route: Route) -> &Replicas {
        self.replicas_for(route.partition, route.locality)
    }

    /// Returns the replica through which a zone receives the deltas of other zones: its first live one, if any is.
    pub(crate) fn relay(&self, partition: PartitionId, zone: &str) -> Option<NodeId> {
        let of_zone = self.replicas(partition).all().filter(|node| self.zone(*node) == zone);
        of_zone.min_by_key(|node| !self.alive.contains(node))
    }

    /// Returns each relay of a zone that takes no part in a request, with the other replicas of that zone.
    pub(crate) fn relays(&self, route: Route) -> impl Iterator<Item = (NodeId, Nodes)> + '_ {
        let all = self.replicas(route.partition);
        let own = self.replicas_on(route).zone.as_deref();
        let is_relay = move |node: &NodeId| {
            own.is_some_and(|own| own != self.zone(*node))
                && self.relay(route.partition, self.zone(*node)) == Some(*node)
        };
        all.all().filter(is_relay).map(move |relay| {
            (relay, all.all().filter(|node| *node != relay && self.zone(*node) == self.zone(relay)).collect())
        })
    }
}

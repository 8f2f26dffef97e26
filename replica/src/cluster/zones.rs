//! The zones that nodes declare in the cluster metadata, and the number of replicas in each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::Cluster;
use crate::cluster::interface::ClusterAction;
use crate::cluster_metadata::Undecided;
use crate::id::NodeId;
use crate::layout::MAX_REPLICAS;
use crate::placement::{DEFAULT_ZONE, MAX_ZONE_BYTES, Role};

/// The names in the cluster metadata.
const ZONE: &[u8] = b"node:zone";
const REPLICAS_PER_ZONE: &[u8] = b"replicas-per-zone";

impl Cluster {
    /// Declares this node's zone. It decides where requests with [`Locality::Zone`](crate::Locality::Zone) go, and
    /// automatic layouts follow it.
    ///
    /// # Errors
    /// [`Undecided`] if the name is empty or longer than [`MAX_ZONE_BYTES`], or the metadata is full.
    pub fn set_zone(&mut self, zone: &str, out: &mut Vec<ClusterAction>) -> Result<(), Undecided> {
        if zone.is_empty() || zone.len() > MAX_ZONE_BYTES {
            return Err(Undecided::Value(zone.len()));
        }
        self.declare(ZONE, Some(zone.as_bytes()), out)
    }

    /// Makes automatic layouts keep this many replicas in each zone, and at most [`MAX_REPLICAS`] in all.
    ///
    /// # Errors
    /// [`Undecided`] if the metadata is full.
    pub fn set_replicas_per_zone(&mut self, replicas: u8, out: &mut Vec<ClusterAction>) -> Result<(), Undecided> {
        self.decide(REPLICAS_PER_ZONE, Some(&[replicas]), out)
    }

    /// Returns the number that [`Cluster::set_replicas_per_zone`] has set, on any node.
    #[must_use]
    pub fn replicas_per_zone(&self) -> Option<u8> {
        self.metadata.of(REPLICAS_PER_ZONE).filter_map(|value| value.first().copied()).max().filter(|it| *it > 0)
    }

    /// Updates the view with the declared zones, and returns whether they have changed.
    pub(super) fn update_zones(&mut self) -> bool {
        let is_valid = |zone: &&str| (1..=MAX_ZONE_BYTES).contains(&zone.len()) && !zone.contains(char::is_control);
        let zone = |(node, zone)| Some((node, std::str::from_utf8(zone).ok().filter(is_valid)?.to_owned()));
        let zones: BTreeMap<NodeId, String> = self.metadata.declared(ZONE).filter_map(zone).collect();
        let has_changed = zones != self.zones;
        if has_changed {
            self.view = Arc::new(self.view.as_ref().clone().with_zones(zones.clone()));
            self.zones = zones;
        }
        has_changed
    }

    /// Returns the role that an automatic layout gives a node.
    pub(super) fn automatic_role(&self, node: NodeId) -> Role {
        Role { zone: self.zones.get(&node).map_or(DEFAULT_ZONE, |zone| zone).to_owned(), ..Role::default() }
    }

    /// Returns the roles and the number of replicas of an automatic layout with these owners.
    pub(super) fn automatic_roles(&self, owners: &BTreeSet<NodeId>) -> (BTreeMap<NodeId, Role>, u8) {
        let roles: BTreeMap<NodeId, Role> = owners.iter().map(|node| (*node, self.automatic_role(*node))).collect();
        let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
        for role in roles.values() {
            *sizes.entry(&role.zone).or_default() += 1;
        }
        let replicas = self.replicas_per_zone().map_or(self.members.replicas(), |per_zone| {
            let all: usize = sizes.values().map(|size| usize::from(per_zone).min(*size)).sum();
            all.min(MAX_REPLICAS.into()) as u8
        });
        (roles, replicas)
    }
}

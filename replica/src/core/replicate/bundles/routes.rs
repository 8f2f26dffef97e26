//! Decides which partitions may use bundles. This is done once for each view, so a request only looks its owners up.

use std::collections::BTreeSet;

use crate::core::local::Local;
use crate::core::replicate::Replication;
use crate::core::replicate::bundles::{Bundles, Member, MemberIndex, Owners, PartitionRoute};
use crate::id::{Actor, NodeId, PartitionId};
use crate::layout::{MAX_REPLICAS, View};
use crate::pack::bundle::BundlePacker;

impl Replication {
    /// Finds the members and each partition's owners in the current view.
    pub(in crate::core) fn compute_bundle_routes(&mut self, local: &Local) {
        let bundles = &mut self.bundles;
        debug_assert!(bundles.open.is_empty(), "no item refers to the old members");
        bundles.members.clear();
        bundles.partitions.clear();
        let Some(view) = &local.view else { return };
        if bundles.readers.is_empty() {
            return;
        }
        let members = view.members.current().take(MemberIndex::MAX.into()).map(|(node, member)| Member {
            actor: Actor { node: *node, incarnation: member.incarnation },
            reads_bundles: bundles.readers.contains(node),
            bundle: BundlePacker::default(),
        });
        bundles.members = members.collect();
        let routes = PartitionId::all().map(|id| {
            let owners = if local.partitions.get(id).is_some() { bundles.owners_in(view, id) } else { None };
            PartitionRoute { owners, last_generation: u64::MAX }
        });
        bundles.partitions = routes.collect();
    }
}

impl Bundles {
    pub(in crate::core) fn has_readers(&self, readers: &BTreeSet<NodeId>) -> bool {
        self.readers == *readers
    }

    pub(in crate::core) fn set_readers(&mut self, readers: &BTreeSet<NodeId>) {
        self.readers.clone_from(readers);
    }

    /// Returns the owners of a partition, if it may use bundles in this view.
    fn owners_in(&self, view: &View, partition: PartitionId) -> Option<Owners> {
        let replicas = view.replicas(partition);
        let count = u8::try_from(replicas.serving.len()).ok()?;
        if count > MAX_REPLICAS {
            return None;
        }
        let coordinator = view.coordinator(partition)?;
        // Writes may have to wait then.
        if view.is_overdue(coordinator) || view.bypasses_silent_owner(partition.into()) {
            return None;
        }
        let mut owners = Owners {
            members: Default::default(),
            count,
            own: replicas.serving.iter().position(|node| *node == view.me)? as u8,
            alive: 0,
            majority: replicas.majority(),
            unimpaired: 0,
            coordinator: replicas.serving.iter().position(|node| *node == coordinator)? as u8,
        };
        for (position, node) in replicas.serving.iter().enumerate() {
            owners.members[position] = self.index_of(*node)?;
            if view.alive.contains(node) {
                if *node != view.me && !self.readers.contains(node) {
                    return None;
                }
                owners.alive |= 1 << position;
                owners.unimpaired += u8::from(!view.is_impaired(*node));
            }
        }
        let has_other = owners.is_alive(owners.own) && owners.alive.count_ones() > 1;
        if !has_other {
            return None;
        }
        // The fast path sends only to serving owners, and only directly.
        if !replicas.is_settled() || !view.stand_ins(partition).is_empty() || view.detour(partition.into()).is_some() {
            return None;
        }
        Some(owners)
    }
}

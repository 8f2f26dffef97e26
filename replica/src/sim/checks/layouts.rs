//! Layouts are valid: each partition has the right number of owners, all with roles, and no zone holds more than it
//! must. At the end one layout is left, and its owners have bootstrapped.

use std::collections::BTreeMap;

use crate::sim::{Node, World, partition};
use crate::{Layout, NodeId, PartitionId, View};

/// Returns a layout's first violation, if any.
fn violation(layout: &Layout) -> Option<String> {
    let wanted = usize::from(layout.replicas).min(layout.roles.len());
    let zone = |node: &NodeId| layout.roles.get(node).map(|role| role.zone.as_str());
    let mut sizes: BTreeMap<_, usize> = BTreeMap::new();
    layout.roles.keys().for_each(|node| *sizes.entry(zone(node)).or_default() += 1);
    let room = |limit: usize| sizes.values().map(|size| limit.min(*size)).sum::<usize>();
    let per_zone = (0..=wanted).find(|most| room(*most) >= wanted).unwrap_or(wanted);
    PartitionId::all().find_map(|partition| {
        let owners = layout.owners.of(partition);
        let together = |node: &NodeId| owners.iter().filter(|other| zone(other) == zone(node)).count();
        let is_twice = |node: &NodeId| owners.iter().filter(|other| *other == node).count() > 1;
        let is_wrong = |node: &NodeId| zone(node).is_none() || is_twice(node) || together(node) > per_zone;
        (owners.len() != wanted || owners.iter().any(is_wrong))
            .then(|| format!("{partition:?} is to be owned by {owners:?}, of {:?}", layout.roles))
    })
}

impl World<'_> {
    /// Checks the layouts in a node's new view.
    pub(in crate::sim) fn check_layouts(&mut self, view: &View) {
        for (commit, layout) in view.members.layouts.iter() {
            if self.seen_layouts.insert(*commit) {
                self.violation = self.violation.take().or_else(|| violation(layout));
            }
        }
    }

    /// The partition's owners after all faults have healed.
    pub(super) fn final_owners(&self) -> Result<Vec<usize>, String> {
        let view = self.nodes.iter().find_map(Node::view).ok_or("after healing no node runs")?;
        let replicas = view.replicas(partition());
        let members = &view.members;
        let with_role = members.layouts.iter().map(|(_, layout)| layout.roles.len()).max();
        let with_role = with_role.unwrap_or(self.nodes.iter().filter(|node| !node.is_decommissioned).count());
        if !replicas.filling.is_empty() || replicas.serving.len() != with_role.min(members.replicas().into()) {
            return Err(format!("after healing the owners are still {replicas:?}"));
        }
        if members.layouts.iter().len() > 1 {
            return Err("after one more commit there are still several layouts".to_owned());
        }
        self.metadata_mismatch().map_or_else(|| Ok(self.owners_in(view)), Err)
    }
}

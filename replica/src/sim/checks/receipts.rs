//! Receipts are accurate: a node that is listed as holding a write on disk does.

use crate::sim::{World, partition};
use crate::{AckLevel, Holder, Part, Written};

impl World<'_> {
    /// Checks that each listed node has the write on disk, or dropped it because every owner has it. Skipped if owners
    /// may change.
    pub(in crate::sim) fn check_receipt(&mut self, written: &Written) {
        self.outcome.stood_in += written.receipt.nodes(Part::StandIn).count() as u64;
        if self.plan.has_moves() {
            return;
        }
        let has_all = |n: usize| self.nodes[n].is_restored || self.durable_clock(n).covers(&written.own.context);
        let view = self.nodes.iter().find_map(|node| node.process.as_ref().map(|(_, cluster)| cluster.view()));
        let owners = view.map_or(Vec::new(), |view| view.replicas(partition()).serving.clone());
        let all_have_it = (0..self.nodes.len()).filter(|n| owners.contains(&self.nodes[*n].id)).all(has_all);
        let untruthful = |holder: &&Holder| {
            if holder.part == Part::StandIn && all_have_it {
                return false;
            }
            let node = self.nodes.iter().position(|node| node.id == holder.node);
            node.is_some_and(|n| {
                let clock = self.durable_clock(n);
                let is_old_copy = self.nodes[n].is_restored;
                !is_old_copy && !clock.is_empty() && !clock.covers(&written.own.context)
            })
        };
        let on_disk = written.receipt.holders.iter().filter(|holder| holder.medium == AckLevel::Disk);
        if let Some(holder) = on_disk.clone().find(untruthful) {
            self.violation = Some(format!("by its receipt {:?} holds {:?} on disk", holder, written.own.context));
        }
    }
}

//! Receipts are accurate: a node that is listed as holding a write on disk does.

use crate::sim::{Node, World};
use crate::{AckLevel, Holder, Part, Written};

impl World<'_> {
    /// Checks that each listed node has the write on disk, or dropped it because every owner has it. Skipped if owners
    /// may change.
    pub(in crate::sim) fn check_receipt(&mut self, written: &Written) {
        self.outcome.stood_in += written.receipt.nodes(Part::StandIn).count() as u64;
        if self.plan.has_moves() {
            return;
        }
        let has_all = |n: usize| self.nodes[n].is_restored || self.voted_dots(n).covers(&written.own.context);
        let owners = self.nodes.iter().find_map(Node::view).map_or(Vec::new(), |view| self.owners_in(view));
        let all_have_it = owners.into_iter().all(has_all);
        let untruthful = |holder: &&Holder| {
            if holder.part == Part::StandIn && all_have_it {
                return false;
            }
            let node = self.nodes.iter().position(|node| node.id == holder.node);
            node.is_some_and(|n| !has_all(n) && !self.durable_dots(n).is_empty())
        };
        let mut on_disk = written.receipt.holders.iter().filter(|holder| holder.medium == AckLevel::Disk);
        if let Some(holder) = on_disk.find(untruthful) {
            self.violation = Some(format!("by its receipt {:?} holds {:?} on disk", holder, written.own.context));
        }
    }
}

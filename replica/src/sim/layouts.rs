//! Simulated operators that commit layouts.

use crate::sim::{Fault, SimEvent, World};
use crate::{LayoutChange, Role};

impl World<'_> {
    /// Commits one layout, or two concurrent ones. After all faults have healed, one last commit replaces the
    /// sibling layouts.
    pub(super) fn change_layout(&mut self) {
        if self.now_ms >= self.plan.troubled_ms {
            let running = (0..self.nodes.len()).find(|n| self.nodes[*n].process.is_some());
            match running {
                // Each side may have made all other nodes leave, so give two of them a role.
                Some(n) => self.commit(n, &[0, 1].map(|n| LayoutChange::Role(self.nodes[n].id, Role::default()))),
                None => self.schedule(self.now_ms + 100, SimEvent::Layout),
            }
            return;
        }
        for _ in 0..=self.rng.below(2) {
            let changes: Vec<LayoutChange> = (0..=self.rng.below(2)).map(|_| self.random_change()).collect();
            let at = self.rng.below(self.nodes.len());
            self.commit(at, &changes);
        }
        let next = self.now_ms + self.rng.between(500, 4_000);
        let next = if next < self.plan.troubled_ms { next } else { self.plan.troubled_ms + 5_000 };
        self.schedule(next, SimEvent::Layout);
    }

    fn random_change(&mut self) -> LayoutChange {
        let at = self.rng.below(self.nodes.len());
        let node = self.nodes[at].id;
        match self.rng.below(6) {
            0 => LayoutChange::Leave(node),
            1 => LayoutChange::Replicas(self.rng.between(2, 4) as u8),
            _ => {
                let zone = ["x", "y", "z"][self.rng.below(3)].to_owned();
                LayoutChange::Role(node, Role { zone, capacity: self.rng.between(1, 4) as u32 })
            }
        }
    }

    pub(super) fn commit(&mut self, n: usize, changes: &[LayoutChange]) {
        self.count(Fault::Layout);
        self.on_cluster(n, |cluster, now, out| {
            changes.iter().for_each(|change| drop(cluster.stage(change.clone())));
            // The oracle learns of writes from their deltas, so the partition needs a second owner.
            match cluster.propose() {
                Ok(proposal) if proposal.layout.roles.len() > 1 => drop(cluster.commit(proposal.id, now, out)),
                _ => cluster.revert(),
            }
        });
    }
}

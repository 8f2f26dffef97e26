//! A copy that is read under a confirmation has all that a read quorum had when it was asked for, with the coordinator among it.

use crate::sim::{World, partition};
use crate::{Context, Quorum, RoundId};

/// A confirmation that a node waits for.
pub(in crate::sim) struct Probe {
    round: RoundId,
    /// The other owners that were running then.
    owners: Vec<OwnerClock>,
    /// The coordinator in the node's view, if that is another node.
    coordinator: Option<usize>,
}

struct OwnerClock {
    node: usize,
    boot_id: u32,
    clock: Context,
}

impl World<'_> {
    /// Has a node ask for a confirmation, of the partition or of its whole core.
    pub(in crate::sim) fn probe(&mut self, n: usize, is_of_core: bool) {
        let Some(view) = self.nodes[n].view() else { return };
        let mut owners = Vec::new();
        let mut coordinator = None;
        for (index, node) in self.nodes.iter().enumerate() {
            let Some((core, _)) = &node.process else { continue };
            if index == n || !view.replicas(partition()).serving.contains(&node.id) {
                continue;
            }
            let clock = core.clock(partition()).cloned().unwrap_or_default();
            owners.push(OwnerClock { node: index, boot_id: node.boot_id, clock });
            if view.coordinator(partition()) == Some(node.id) {
                coordinator = Some(index);
            }
        }
        let only_partition = if is_of_core { None } else { Some(partition()) };
        let round = self.on_core(n, |core, now, _, _| core.confirm(now, only_partition, Quorum::default()));
        if let Some(round) = round.flatten() {
            self.nodes[n].probes.push(Probe { round, owners, coordinator });
        }
    }

    /// Checks a round that has ended. `clock` is that of the copy that it has let the node read, if it has.
    pub(in crate::sim) fn check_confirmation(&mut self, n: usize, round: RoundId, clock: Option<&Context>) {
        let probes: Vec<Probe> = self.nodes[n].probes.extract_if(.., |probe| probe.round == round).collect();
        // Two processes may have one id then, and either may answer.
        let Some(clock) = clock.filter(|_| !self.plan.copies) else { return };
        for probe in probes {
            self.coverage.confirmed_reads += 1;
            // A crash may have taken what an owner had.
            let is_covered =
                |owner: &OwnerClock| self.nodes[owner.node].boot_id != owner.boot_id || clock.has_all_of(&owner.clock);
            let mut needed = probe.owners.iter().filter(|owner| probe.coordinator.is_none_or(|it| it == owner.node));
            if !probe.owners.is_empty() && !needed.any(is_covered) {
                self.violation = Some(format!("node {n} has read its copy at {clock:?}, behind a read quorum"));
            }
        }
    }
}

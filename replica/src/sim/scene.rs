//! Scripted fault sequences that random faults rarely produce, repeated with varying timing.

use crate::sim::network::{Link, Network};
use crate::sim::{Fault, SimEvent, World, partition};
use crate::{Contents, LayoutChange, NodeId};

/// A scripted fault scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scene {
    /// All owners are cut off until stand-ins take over. They return and receive the missed writes. Then either all of
    /// them lose power while their disks are slow, or the scenario restarts at once. Needs five nodes.
    Handover,
    /// An isolated owner accepts writes. It then reaches only a second owner, over a slow link, while that one loses
    /// and regains ownership. The third owner knows none of the writes. Needs three nodes.
    Bridge,
    /// An isolated stand-in accepts increments, starts to hand them over to one owner, and is cut off again. It keeps
    /// incrementing while the owners reset what they received. Needs five nodes, and clients that use counters.
    Relapse,
}

/// The roles of the nodes in the current scenario.
#[derive(Debug, Default)]
pub(super) struct ScenarioState {
    owners: Vec<usize>,
    isolated_node: usize,
    bridge_node: usize,
    /// Whether clients pause, so that the nodes converge.
    pub(super) are_clients_paused: bool,
    /// The time limit of the current wait.
    wait_until_ms: u64,
}

impl World<'_> {
    pub(super) fn run_scenario(&mut self, step: usize) {
        if self.now_ms >= self.plan.troubled_ms {
            return;
        }
        let next = match self.plan.scene {
            Some(Scene::Handover) => self.hand_over(step),
            Some(Scene::Bridge) => self.bridge(step),
            Some(Scene::Relapse) => self.relapse(step),
            None => None,
        };
        let (step, pause_ms) = next.unwrap_or((0, 500));
        self.schedule(self.now_ms + pause_ms, SimEvent::Scene { step });
    }

    /// The owners, if all nodes are running.
    fn current_owners(&self) -> Option<Vec<usize>> {
        let all_run = self.nodes.iter().all(|node| node.process.is_some());
        let (_, cluster) = self.nodes[0].process.as_ref().filter(|_| all_run)?;
        let serving = &cluster.view().replicas(partition()).serving;
        Some((0..self.nodes.len()).filter(|n| serving.contains(&self.nodes[*n].id)).collect())
    }

    fn hand_over(&mut self, step: usize) -> Option<(usize, u64)> {
        match step {
            0 => {
                self.scenario.owners = self.current_owners()?;
                self.netsplit(self.scenario.owners.clone());
                Some((1, self.rng.between(2_000, 4_500)))
            }
            1 => {
                self.network.reconnect();
                let power_fails = self.rng.percent(60);
                if power_fails {
                    self.scenario.owners.clone().into_iter().for_each(|n| self.slow_disk(n, 3_000));
                }
                Some((if power_fails { 2 } else { 0 }, self.rng.between(300, 2_000)))
            }
            _ => {
                self.power_outage(&self.scenario.owners.clone());
                self.scenario.owners.clone().into_iter().for_each(|n| self.nodes[n].clear_faults());
                Some((0, self.rng.between(1_500, 3_500)))
            }
        }
    }

    fn relapse(&mut self, step: usize) -> Option<(usize, u64)> {
        match step {
            0 => {
                self.scenario.owners = self.current_owners()?;
                let others: Vec<usize> = (0..self.nodes.len()).filter(|n| !self.scenario.owners.contains(n)).collect();
                self.scenario.isolated_node = *others.get(self.rng.below(others.len()))?;
                self.netsplit(vec![self.scenario.isolated_node]);
                Some((1, self.rng.between(1_800, 3_000)))
            }
            1 => {
                let alone = self.scenario.isolated_node;
                let owners = self.scenario.owners.clone();
                self.scenario.bridge_node = owners[self.rng.below(owners.len())];
                self.network.reconnect();
                for other in (0..self.nodes.len()).filter(|n| *n != self.scenario.bridge_node && *n != alone) {
                    self.network.dead_links.extend([(alone, other), (other, alone)]);
                }
                self.count(Fault::OneWay);
                Some((2, self.rng.between(400, 2_500)))
            }
            2 => {
                self.network.reconnect();
                self.netsplit(vec![self.scenario.isolated_node]);
                Some((3, self.rng.between(2_500, 6_000)))
            }
            _ => {
                self.network.reconnect();
                Some((0, self.rng.between(300, 2_000)))
            }
        }
    }

    fn bridge(&mut self, step: usize) -> Option<(usize, u64)> {
        match step {
            0 => {
                let owners = self.current_owners()?;
                let departing = self.departing_owner()?;
                self.scenario.bridge_node = self.nodes.iter().position(|node| node.id == departing)?;
                let others: Vec<usize> = owners.into_iter().filter(|n| *n != self.scenario.bridge_node).collect();
                self.scenario.isolated_node = *others.get(self.rng.below(others.len()))?;
                self.netsplit(vec![self.scenario.isolated_node]);
                Some((1, self.rng.between(1_500, 3_500)))
            }
            1 => {
                let (alone, bridge) = (self.scenario.isolated_node, self.scenario.bridge_node);
                self.network.reconnect();
                for other in (0..self.nodes.len()).filter(|n| *n != bridge && *n != alone) {
                    self.network.dead_links.extend([(alone, other), (other, alone)]);
                }
                self.network.held_packets.insert((alone, bridge), Vec::new());
                self.count(Fault::OneWay);
                self.scenario.are_clients_paused = true;
                self.scenario.wait_until_ms = self.now_ms + 2_500;
                Some((2, 50))
            }
            // Until an answer is under way.
            2 if self.waits_for(|network, link| network.held_packets.get(&link).is_some_and(Vec::is_empty)) => {
                Some((2, 20))
            }
            2 if self.network.held_packets.values().all(Vec::is_empty) => Some((5, 1)),
            2 => {
                self.commit(self.scenario.bridge_node, &[LayoutChange::Replicas(2)]);
                self.scenario.wait_until_ms = self.now_ms + 4_000;
                Some((3, 100))
            }
            // Until it has dropped its copy.
            3 if self.now_ms < self.scenario.wait_until_ms
                && self.contents(self.scenario.bridge_node) != Contents::default() =>
            {
                Some((3, 20))
            }
            3 => {
                self.network.dead_links.insert((self.scenario.isolated_node, self.scenario.bridge_node));
                self.commit(self.scenario.bridge_node, &[LayoutChange::Replicas(3)]);
                Some((4, self.rng.between(1, 500)))
            }
            4 => {
                self.release_held((self.scenario.isolated_node, self.scenario.bridge_node), 200);
                Some((5, self.rng.between(500, 2_000)))
            }
            _ => {
                self.network.reconnect();
                self.scenario.are_clients_paused = false;
                Some((0, self.rng.between(500, 1_500)))
            }
        }
    }

    fn waits_for(&self, condition: impl Fn(&Network, Link) -> bool) -> bool {
        self.now_ms < self.scenario.wait_until_ms
            && condition(&self.network, (self.scenario.isolated_node, self.scenario.bridge_node))
    }

    /// The node that would lose the partition if there were two replicas.
    fn departing_owner(&mut self) -> Option<NodeId> {
        let owners = self.current_owners()?;
        let mut remaining = None;
        self.on_cluster(0, |cluster, _, _| {
            drop(cluster.stage(LayoutChange::Replicas(2)));
            remaining = cluster.propose().ok().map(|proposal| proposal.layout.owners.of(partition()));
            cluster.revert();
        });
        let remaining = remaining?;
        owners.into_iter().map(|n| self.nodes[n].id).find(|node| !remaining.contains(node))
    }
}

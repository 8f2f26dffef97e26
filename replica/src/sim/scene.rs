//! Scripted fault sequences that random faults rarely produce, repeated with varying timing.

use crate::sim::{Fault, SimEvent, World, partition};
use crate::{Contents, LayoutChange};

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
    /// The indexes of the nodes that owned the partition when the scenario began.
    owners: Vec<usize>,
    isolated_node: usize,
    /// The only node that the isolated one reaches, for part of the scenario.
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
        self.schedule(self.now_ms + pause_ms, SimEvent::Scene(step));
    }

    /// The owners, if all nodes are running.
    fn current_owners(&self) -> Option<Vec<usize>> {
        let all_run = self.nodes.iter().all(|node| node.process.is_some());
        self.nodes[0].view().filter(|_| all_run).map(|view| self.owners_in(view))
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
                self.scenario.bridge_node = self.scenario.owners[self.rng.below(self.scenario.owners.len())];
                self.open_bridge();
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
        let ScenarioState { isolated_node: alone, bridge_node: bridge, wait_until_ms, .. } = self.scenario;
        let may_wait = self.now_ms < wait_until_ms;
        match step {
            0 => {
                let owners = self.current_owners()?;
                self.scenario.bridge_node = self.departing_owner(&owners)?;
                let others: Vec<usize> = owners.into_iter().filter(|n| *n != self.scenario.bridge_node).collect();
                self.scenario.isolated_node = *others.get(self.rng.below(others.len()))?;
                self.netsplit(vec![self.scenario.isolated_node]);
                Some((1, self.rng.between(1_500, 3_500)))
            }
            1 => {
                self.open_bridge();
                self.network.held_packets.insert((alone, bridge), Vec::new());
                self.scenario.are_clients_paused = true;
                self.scenario.wait_until_ms = self.now_ms + 2_500;
                Some((2, 50))
            }
            // Until an answer is under way.
            2 if may_wait && self.network.held_packets.get(&(alone, bridge)).is_some_and(Vec::is_empty) => {
                Some((2, 20))
            }
            2 if self.network.held_packets.values().all(Vec::is_empty) => Some((5, 1)),
            2 => {
                self.commit(bridge, &[LayoutChange::Replicas(2)]);
                self.scenario.wait_until_ms = self.now_ms + 4_000;
                Some((3, 100))
            }
            // Until it has dropped its copy.
            3 if may_wait && self.contents(bridge) != Contents::default() => Some((3, 20)),
            3 => {
                self.network.dead_links.insert((alone, bridge));
                self.commit(bridge, &[LayoutChange::Replicas(3)]);
                Some((4, self.rng.between(1, 500)))
            }
            4 => {
                self.release_held((alone, bridge), 200);
                Some((5, self.rng.between(500, 2_000)))
            }
            _ => {
                self.network.reconnect();
                self.scenario.are_clients_paused = false;
                Some((0, self.rng.between(500, 1_500)))
            }
        }
    }

    /// Ends the netsplit, but lets the isolated node reach only the bridge node.
    fn open_bridge(&mut self) {
        let ScenarioState { isolated_node: alone, bridge_node: bridge, .. } = self.scenario;
        self.network.reconnect();
        for other in (0..self.nodes.len()).filter(|n| *n != bridge && *n != alone) {
            self.network.dead_links.extend([(alone, other), (other, alone)]);
        }
        self.count(Fault::OneWay);
    }

    /// The node that would lose the partition if there were two replicas.
    fn departing_owner(&mut self, owners: &[usize]) -> Option<usize> {
        let mut remaining = None;
        self.on_cluster(0, |cluster, _, _| {
            drop(cluster.stage(LayoutChange::Replicas(2)));
            remaining = cluster.propose().ok().map(|proposal| proposal.layout.owners.of(partition()));
            cluster.revert();
        });
        let remaining = remaining?;
        owners.iter().copied().find(|n| !remaining.contains(&self.nodes[*n].id))
    }
}

//! Simulates a copied data directory that runs beside the original, until one of the two is shut down.

use std::collections::BTreeMap;

use crate::sim::disk::Disk;
use crate::sim::network::Link;
use crate::sim::{Fault, SimEvent, World, address};
use crate::{Actor, Incarnation, NodeId, REFUSED_MS};

/// The interval at which a refused node reconnects.
pub(super) const RECONNECT_MS: u64 = 200;
/// The minimum interval between liveness updates for a connection.
const KEEPALIVE_MS: u64 = 100;

/// A connection that one node has dialled to another.
#[derive(Debug)]
pub(super) struct Connection {
    id: u64,
    /// The boot ids of the dialling and the accepting node. A restart of either ends the connection.
    boot_ids: (u32, u32),
    last_seen_ms: u64,
}

/// The connections between nodes, and the refused attempts.
#[derive(Debug, Default)]
pub(super) struct Connections {
    open: BTreeMap<Link, Connection>,
    /// For each refused link, the times in milliseconds of the first refusal and of the next attempt.
    refusal_times: BTreeMap<Link, (u64, u64)>,
    last_connection_id: u64,
}

impl World<'_> {
    /// Copies the disk of a node and starts the copy on another machine.
    pub(super) fn copy_node(&mut self) {
        if self.now_ms >= self.plan.troubled_ms {
            return;
        }
        if self.duplicate_id_nodes.is_none() {
            let original = self.rng.below(self.nodes.len());
            if self.nodes[original].disk.batches_until_full.is_none() && !self.nodes[original].is_decommissioned {
                self.start_copy(original);
            }
        }
        self.schedule_in(1_000..6_000, SimEvent::Copy);
    }

    fn start_copy(&mut self, original: usize) {
        self.count(Fault::Copied);
        self.quorum_check.disable();
        let copy = self.nodes.len();
        self.duplicate_id_nodes = Some([original, copy]);
        self.add_machine(self.nodes[original].id, self.nodes[original].saved_members.clone());
        self.nodes[copy].incarnation = self.nodes[original].incarnation;
        self.nodes[copy].disk = Disk::holding(self.nodes[original].disk.durable().clone());
        self.nodes[copy].is_restored = true;
        self.nodes[original].is_restored = true;
        if self.rng.percent(30) {
            // It was copied to replace its machine.
            self.crash(original);
        }
        self.start(copy);
        self.schedule_in(300..9_000, SimEvent::StopTwin);
    }

    /// Shuts down one of the two copies permanently.
    pub(super) fn stop_twin(&mut self) {
        let Some([original, copy]) = self.duplicate_id_nodes.take() else { return };
        let victim = if self.rng.percent(50) { original } else { copy };
        self.crash(victim);
        let elsewhere = self.durable_union(|other| other != victim);
        self.oracle.gave_up(&self.durable_dots(victim).minus(&elsewhere));
        let node = &mut self.nodes[victim];
        node.is_decommissioned = true;
        // A placeholder, so that the id resolves to the other machine.
        node.id = NodeId(uuid::Uuid::from_u128(victim as u128));
        node.disk = Disk::default();
    }

    /// Checks that no other machine mints as this machine's actor.
    pub(super) fn check_unique_actor(&mut self, n: usize) {
        let actor = self.nodes[n].actor();
        let by = *self.actor_machines.entry(actor).or_insert(n);
        if by != n {
            self.violation = Some(format!("the machines {by} and {n} both mint as {actor}"));
        }
    }

    /// The machine that a node id resolves to. During the fault phase it must be at the address that the sender knows.
    pub(super) fn resolve(&self, from: usize, to: NodeId) -> Option<usize> {
        if !self.plan.copies {
            return self.nodes.iter().position(|node| node.id == to);
        }
        let listed = self.nodes[from].view()?.members.nodes.get(&to)?.peer_address;
        let known = self.nodes[from].connected_peers.address(to, self.now_ms).unwrap_or(listed);
        // Two nodes that know only each other's dead addresses cannot reconnect without an operator's `--join`.
        let has_operator_help = self.now_ms > self.plan.troubled_ms;
        (0..self.nodes.len()).find(|n| self.nodes[*n].id == to && (has_operator_help || address(*n) == known))
    }

    /// Returns whether another copy, even one that is off by now, started in the same second. Both would be the same
    /// actor.
    pub(super) fn has_just_started_elsewhere(&self, n: usize, second: u32) -> bool {
        let actor = Actor { node: self.nodes[n].id, incarnation: Incarnation(second) };
        self.actor_machines.get(&actor).is_some_and(|by| *by != n)
    }

    pub(super) fn is_twin(&self, n: usize) -> bool {
        self.duplicate_id_nodes.is_some_and(|twins| twins.contains(&n))
    }

    /// Returns whether a connection exists or can be opened. A node that is refused for too long exits.
    pub(super) fn is_connected(&mut self, from: usize, to: usize) -> bool {
        let boot_ids = (self.nodes[from].boot_id, self.nodes[to].boot_id);
        if self.connections.open.get(&(from, to)).is_some_and(|it| it.boot_ids == boot_ids) {
            return true;
        }
        if self.nodes[to].process.is_none() {
            return false;
        }
        let (since_ms, again_ms) = self.connections.refusal_times.get(&(from, to)).copied().unwrap_or((self.now_ms, 0));
        if again_ms > self.now_ms {
            return false;
        }
        if self.nodes[to].connected_peers.objection(self.nodes[from].id, address(from), self.now_ms).is_none() {
            self.connections.last_connection_id += 1;
            let connection = Connection { id: self.connections.last_connection_id, boot_ids, last_seen_ms: 0 };
            self.connections.open.insert((from, to), connection);
            self.connections.refusal_times.remove(&(from, to));
            let peer = self.nodes[to].id;
            self.on_cluster(from, |cluster, now, out| cluster.linked(peer, now, out));
            return true;
        }
        self.count(Fault::Refused);
        self.connections.refusal_times.insert((from, to), (since_ms, self.now_ms + RECONNECT_MS));
        if self.now_ms > since_ms + REFUSED_MS {
            self.connections.refusal_times.retain(|(refused, _), _| *refused != from);
            self.crash(from);
        }
        false
    }

    /// A connection on which nothing arrives eventually times out.
    pub(super) fn maybe_time_out(&mut self, from: usize, to: usize) {
        if self.plan.copies && self.rng.percent(2) {
            self.connections.open.remove(&(from, to));
        }
    }

    /// Returns whether a message is accepted. It is not if another process now has the sender's id.
    pub(super) fn is_accepted(&mut self, from: usize, to: usize) -> bool {
        let now_ms = self.now_ms;
        let sender = self.nodes[from].id;
        let Some(connection) = self.connections.open.get_mut(&(from, to)) else { return true };
        if now_ms < connection.last_seen_ms + KEEPALIVE_MS {
            return true;
        }
        connection.last_seen_ms = now_ms;
        let is_accepted = self.nodes[to].connected_peers.hear(sender, address(from), connection.id, now_ms).is_ok();
        if !is_accepted {
            self.connections.open.remove(&(from, to));
        }
        is_accepted
    }

    /// A node has stopped: some of the others notice at once.
    pub(super) fn hang_up_all(&mut self, from: usize) {
        let sender = self.nodes[from].id;
        for to in 0..self.nodes.len() {
            if self.rng.percent(70)
                && let Some(connection) = self.connections.open.remove(&(from, to))
            {
                self.nodes[to].connected_peers.ended(sender, connection.id);
            }
        }
    }
}

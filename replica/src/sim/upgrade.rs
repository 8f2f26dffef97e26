//! Simulates rolling upgrades: each node has the capabilities of its release, and must be sent nothing beyond them.

use crate::Capabilities;
use crate::sim::network::Packet;
use crate::sim::{Fault, SimEvent, World};

/// The names of the cluster metadata values.
const NAMES: [&[u8]; 3] = [b"x", b"y", b"z"];

impl World<'_> {
    /// Restarts a node as another release, usually a later one. At the end all nodes run the latest.
    pub(super) fn upgrade(&mut self) {
        let is_rolling = self.now_ms < self.plan.troubled_ms;
        let n = self.rng.below(self.nodes.len());
        let is_earlier = is_rolling && self.rng.percent(50);
        let capabilities = if is_earlier { Capabilities::REQUIRED } else { Capabilities::OURS };
        for n in if is_rolling { n..n + 1 } else { 0..self.nodes.len() } {
            if self.nodes[n].capabilities != capabilities {
                self.count(Fault::Upgrade);
                self.nodes[n].capabilities = capabilities;
                self.crash(n);
            }
        }
        if is_rolling {
            let next = (self.now_ms + self.rng.between(500, 4_000)).min(self.plan.troubled_ms);
            self.schedule(next, SimEvent::Upgrade);
        }
    }

    /// Writes a metadata value at a random node.
    pub(super) fn set_metadata(&mut self) {
        if self.now_ms >= self.plan.troubled_ms {
            return;
        }
        let n = self.rng.below(self.nodes.len());
        if self.nodes[n].process.is_some() {
            self.count(Fault::Decision);
            let name = NAMES[self.rng.below(NAMES.len())];
            let value = self.now_ms.to_string();
            let value = self.rng.percent(80).then_some(value);
            self.on_cluster(n, |cluster, _, out| {
                let _ = cluster.decide(name, value.as_ref().map(String::as_bytes), out);
            });
        }
        let next = self.rng.between(200, 2_000);
        self.schedule(self.now_ms + next, SimEvent::SetMetadata);
    }

    /// Checks that the receiver of a packet can decode it.
    pub(super) fn check_known(&mut self, to: usize, packet: &Packet) {
        if !self.nodes[to].capabilities.has(needed_for(packet)) {
            self.violation = Some(format!("node {to} is sent what its release does not know: {packet:?}"));
        }
    }

    /// Checks that all nodes end with the same cluster metadata.
    pub(super) fn metadata_mismatch(&self) -> Option<String> {
        let mut known = self.nodes.iter().filter_map(|node| node.process.as_ref()).map(|(_, it)| it.decisions());
        let first = known.next()?;
        known.find(|other| *other != first).map(|other| format!("after healing {first:?} is decided, and {other:?}"))
    }
}

/// Returns the capabilities that decode a packet, judged by its variant number (the first byte).
fn needed_for(packet: &Packet) -> Capabilities {
    let (bytes, variants_of_0_6) = match packet {
        Packet::Core(message) => (postcard::to_vec(&**message), 43),
        Packet::Gossip(gossip) => (postcard::to_vec(gossip), 7),
    };
    let is_old = bytes.is_ok_and(|bytes| bytes[0] < variants_of_0_6);
    if is_old { Capabilities::REQUIRED } else { Capabilities::OURS }
}

//! Simulates rolling upgrades: each node has the capabilities of its release, and must be sent nothing beyond them.

use crate::sim::network::Packet;
use crate::sim::{Fault, SimEvent, World};
use crate::{Capabilities, Locality, Message};

/// The names of the cluster metadata values.
const NAMES: [&[u8]; 3] = [b"x", b"y", b"z"];

impl World<'_> {
    /// Restarts a node as another release, usually a later one. At the end all nodes run the latest.
    pub(super) fn upgrade(&mut self) {
        let is_rolling = self.now_ms < self.plan.troubled_ms;
        let n = self.rng.below(self.nodes.len());
        let capabilities = match self.rng.below(4) {
            0 if is_rolling => Capabilities::UNIVERSAL,
            1 if is_rolling => Capabilities(self.rng.between(0, Capabilities::OURS.0 + 1) | Capabilities::UNIVERSAL.0),
            _ => Capabilities::OURS,
        };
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

    /// Downgrades a packet to the capabilities that both nodes have.
    pub(super) fn downgrade(&mut self, from: usize, to: usize, packet: Packet) -> Option<Packet> {
        let both = self.nodes[from].capabilities.common(self.nodes[to].capabilities);
        let downgraded = match &packet {
            Packet::Core(message) => message.understood(both).map(|it| Packet::Core(Box::new(it.into_owned()))),
            Packet::Gossip(gossip) => gossip.understood(both).map(|it| Packet::Gossip(it.into_owned())),
        };
        if downgraded.as_ref() != Some(&packet) {
            self.count(Fault::NotUnderstood);
        }
        if let Some(packet) = downgraded.as_ref().filter(|packet| !can_decode(self.nodes[to].capabilities, packet)) {
            self.violation = Some(format!("node {to} is sent what its release does not know: {packet:?}"));
        }
        downgraded
    }

    /// Checks that all nodes end with the same cluster metadata.
    pub(super) fn metadata_mismatch(&self) -> Option<String> {
        let mut known = self.nodes.iter().filter_map(|node| node.process.as_ref()).map(|(_, it)| it.decisions());
        let first = known.next()?;
        known.find(|other| *other != first).map(|other| format!("after healing {first:?} is decided, and {other:?}"))
    }
}

/// Returns whether a node with these capabilities can decode the packet, judged by its variant number (the first byte).
/// A node knows the variants of release 0.1.0 and those that its capabilities add.
fn can_decode(supported: Capabilities, packet: &Packet) -> bool {
    let bytes = match packet {
        Packet::Core(message) => postcard::to_extend(&**message, Vec::new()),
        Packet::Gossip(gossip) => postcard::to_extend(gossip, Vec::new()),
    };
    if let Packet::Core(message) = packet
        && let Message::Forward(_, request) | Message::ForwardRead(_, request, _) | Message::ForwardWrite(_, request) =
            &**message
        && request.quorum.locality == Locality::Zone
    {
        return supported.has(Capabilities::ZONES);
    }
    match (packet, bytes.unwrap_or_default().first()) {
        (Packet::Core(_), Some(..31)) | (Packet::Gossip(_), Some(..4)) => true,
        (Packet::Core(_), Some(31)) => supported.has(Capabilities::ZONES),
        (Packet::Core(_), Some(32..35)) => supported.has(Capabilities::CAUSAL_ORDER),
        (Packet::Core(_), Some(35)) => supported.has(Capabilities::BUNDLES),
        (Packet::Core(_), Some(36 | 37)) | (Packet::Gossip(_), Some(5)) => supported.has(Capabilities::TERMS),
        (Packet::Core(_), Some(38)) => supported.has(Capabilities::READ_BARRIERS),
        (Packet::Core(_), Some(39 | 40)) | (Packet::Gossip(_), Some(6)) => supported.has(Capabilities::HANDOVERS),
        (Packet::Core(_), Some(41 | 42)) => supported.has(Capabilities::SURVEYS),
        (Packet::Gossip(_), Some(4)) => supported.has(Capabilities::QUIET),
        _ => false,
    }
}

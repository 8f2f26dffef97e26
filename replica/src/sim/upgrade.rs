//! Simulates rolling upgrades: each node has the capabilities of its release, and must be sent nothing beyond them.

use crate::sim::network::Packet;
use crate::sim::{Fault, Node, What, World};
use crate::{Capabilities, Decisions, Locality, Message, Operation, Read};

/// The names of the cluster metadata values.
const NAMES: [&[u8]; 3] = [b"x", b"y", b"z"];

impl Node {
    /// The node's cluster metadata; empty if its release does not support it.
    pub(super) fn decisions(&self) -> Decisions {
        if self.can.has(Capabilities::DECISIONS) { self.decisions.clone() } else { Decisions::default() }
    }
}

impl World<'_> {
    /// Restarts a node as another release, usually a later one. At the end all nodes run the latest.
    pub(super) fn upgrade(&mut self) {
        let rolls = self.now_ms < self.plan.troubled_ms;
        let n = self.dice.below(self.nodes.len());
        let can = match self.dice.below(4) {
            0 if rolls => Capabilities::default(),
            1 if rolls => Capabilities(self.dice.between(0, Capabilities::OURS.0 + 1)),
            _ => Capabilities::OURS,
        };
        for n in if rolls { n..n + 1 } else { 0..self.nodes.len() } {
            if self.nodes[n].can != can {
                self.count(Fault::Upgrade);
                self.nodes[n].can = can;
                self.crash(n);
            }
        }
        if rolls {
            let next = (self.now_ms + self.dice.between(500, 4_000)).min(self.plan.troubled_ms);
            self.at(next, What::Upgrade);
        }
    }

    /// Writes a metadata value at a node that supports it.
    pub(super) fn decide(&mut self) {
        if self.now_ms >= self.plan.troubled_ms {
            return;
        }
        let n = self.dice.below(self.nodes.len());
        if self.nodes[n].can.has(Capabilities::DECISIONS) && self.nodes[n].running.is_some() {
            self.count(Fault::Decision);
            let (name, value) = (NAMES[self.dice.below(NAMES.len())], self.now_ms.to_string());
            let value = self.dice.percent(80).then_some(value);
            self.cluster(n, |cluster, _, out| {
                let _ = cluster.decide(name, value.as_ref().map(String::as_bytes), out);
            });
        }
        let next = self.dice.between(200, 2_000);
        self.at(self.now_ms + next, What::Decide);
    }

    /// Downgrades a packet to the capabilities that both nodes have.
    pub(super) fn understood(&mut self, from: usize, to: usize, packet: Packet) -> Option<Packet> {
        let both = self.nodes[from].can.common(self.nodes[to].can);
        let understood = match &packet {
            Packet::Core(message) => message.understood(both).map(|it| Packet::Core(Box::new(it.into_owned()))),
            Packet::Gossip(gossip) => gossip.understood(both).map(|it| Packet::Gossip(it.into_owned())),
        };
        if understood.as_ref() != Some(&packet) {
            self.count(Fault::NotUnderstood);
        }
        if let Some(packet) = understood.as_ref().filter(|packet| !knows(self.nodes[to].can, packet)) {
            self.alarm = Some(format!("node {to} is sent what its release does not know: {packet:?}"));
        }
        understood
    }

    /// Checks that all nodes end with the same cluster metadata.
    pub(super) fn differ_in_decisions(&self) -> Option<String> {
        let mut known = self.nodes.iter().filter_map(|node| node.running.as_ref()).map(|(_, it)| it.decisions());
        let first = known.next()?;
        known.find(|other| *other != first).map(|other| format!("after healing {first:?} is decided, and {other:?}"))
    }
}

/// Returns whether a node with these capabilities can decode the packet, judged by its variant number (the first byte).
/// A node knows the base variants and those that its capabilities add.
fn knows(can: Capabilities, packet: &Packet) -> bool {
    let bytes = match packet {
        Packet::Core(message) => postcard::to_extend(&**message, Vec::new()),
        Packet::Gossip(gossip) => postcard::to_extend(gossip, Vec::new()),
    };
    if let Packet::Core(message) = packet
        && !can.has(asked_by(message))
    {
        return false;
    }
    match (packet, bytes.unwrap_or_default().first()) {
        (Packet::Core(_), Some(..20)) | (Packet::Gossip(_), Some(..3)) => true,
        (Packet::Core(_), Some(20)) => can.has(Capabilities::READS_WITH_DIGEST),
        (Packet::Core(_), Some(21)) => can.has(Capabilities::STORED),
        (Packet::Core(_), Some(22..=23)) => can.has(Capabilities::PLACED_ANSWERS),
        (Packet::Core(_), Some(24)) => can.has(Capabilities::UNREADABLE),
        (Packet::Core(_), Some(25..=27)) => can.has(Capabilities::COUNTS_HOLDERS),
        (Packet::Core(_), Some(28)) => can.has(Capabilities::RELAYED),
        (Packet::Core(_), Some(29..=30)) => can.has(Capabilities::FORMERS),
        (Packet::Core(_), Some(31)) => can.has(Capabilities::ZONES),
        (Packet::Gossip(_), Some(3)) => can.has(Capabilities::DECISIONS),
        (Packet::Gossip(_), Some(4)) => can.has(Capabilities::QUIET),
        _ => false,
    }
}

/// The capabilities needed to execute the request in a message.
fn asked_by(message: &Message) -> Capabilities {
    let read = match message {
        Message::Forward(_, request) | Message::ForwardRead(_, request, _) | Message::ForwardWrite(_, request)
            if request.quorum.locality == Locality::Zone =>
        {
            return Capabilities::ZONES;
        }
        Message::Forward(_, request) | Message::ForwardRead(_, request, _) => match &request.operation {
            Operation::ExplainStored => return Capabilities::STORED,
            Operation::Weigh => return Capabilities::WEIGHTS,
            Operation::Read(read) => read,
            _ => return Capabilities::default(),
        },
        Message::Fetch(_, _, _, read, _) => read,
        _ => return Capabilities::default(),
    };
    match read {
        Read::Within { .. } => Capabilities::RANGES,
        Read::Call(_) => Capabilities::LOOKS,
        _ => Capabilities::default(),
    }
}

//! The simulated network: links that lose, duplicate and delay messages, split in one or both directions, or flap.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::sim::{Fault, Sabotage, SimEvent, World, address, partition};
use crate::{Change, Context, Event, Gossip, Message, NodeId, Place};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Packet {
    Core(Box<Message>),
    Gossip(Gossip),
}

impl Packet {
    /// Returns whether this is a response with repair or bootstrap data.
    fn is_bulk(&self) -> bool {
        matches!(self, Packet::Core(message) if matches!(**message, Message::Missing(..) | Message::Streamed(..)))
    }
}

/// Returns the messages that a message stands for.
pub(super) fn unbundled(from: NodeId, message: &Message) -> Cow<'_, [Message]> {
    match message {
        Message::Bundle(bundle) => bundle.to_messages(from).into(),
        message => std::slice::from_ref(message).into(),
    }
}

/// Returns the changes of a message that the oracle follows: those in the clients' partition.
pub(super) fn checked_changes(message: &Message) -> Cow<'_, [Change]> {
    match message {
        _ if message.partition() != partition() => Cow::Borrowed(&[]),
        Message::Term(_, message) => {
            let changes = message.proposal().and_then(|proposal| proposal.changes.as_ref());
            changes.map_or(Vec::new(), |changes| changes.to_changes().expect("they unpack")).into()
        }
        _ => message.changes().into(),
    }
}

/// The longest frame between two nodes.
const FRAME_BYTES: usize = 256 * 1024 * 1024;

/// A directed link: sender and receiver.
pub(super) type Link = (usize, usize);

#[derive(Debug, Default)]
pub(super) struct Network {
    /// The nodes on one side of the netsplit.
    pub(super) netsplit_side: BTreeSet<usize>,
    /// Links that drop everything, though the reverse direction may work.
    pub(super) dead_links: BTreeSet<Link>,
    /// Flapping links, with the length of each up and down phase. They flap too fast for failure detection.
    pub(super) flap_periods_ms: BTreeMap<Link, u64>,
    /// Links that hold back bulk responses, with the held packets.
    pub(super) held_packets: BTreeMap<Link, Vec<Packet>>,
    pub(super) loss_percent: u64,
}

impl Network {
    pub(super) fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.netsplit_side.contains(&from) != self.netsplit_side.contains(&to) || self.dead_links.contains(&(from, to))
    }

    fn is_flapped_down(&self, from: usize, to: usize, now_ms: u64) -> bool {
        self.flap_periods_ms.get(&(from, to)).is_some_and(|period_ms| now_ms / period_ms % 2 == 1)
    }

    pub(super) fn reconnect(&mut self) {
        *self = Self { loss_percent: self.loss_percent, ..Self::default() };
    }
}

impl World<'_> {
    pub(super) fn send(&mut self, from: usize, to: NodeId, mut packet: Packet) {
        if let Packet::Core(message) = &mut packet {
            self.intercept(from, message);
        }
        let Some(to) = self.resolve(from, to) else {
            if matches!(packet, Packet::Gossip(Gossip::Beat { .. })) && !self.plan.copies {
                self.meet_successor(from, to);
            }
            return;
        };
        if self.sick.is_some() {
            return self.send_in_order((from, to), packet);
        }
        if self.network.is_blocked(from, to) {
            return self.maybe_time_out(from, to);
        }
        if self.network.is_flapped_down(from, to, self.now_ms) {
            return self.count(Fault::Flap);
        }
        if self.plan.copies && !self.is_connected(from, to) {
            return;
        }
        if self.rng.percent(self.network.loss_percent) {
            return self.count(Fault::Loss);
        }
        // No transport duplicates a forwarded request: it travels on one connection.
        let is_forward = |message: &Message| {
            matches!(
                message,
                Message::Forward(..)
                    | Message::ForwardWrite(..)
                    | Message::Detour(..)
                    | Message::ForwardAgain(..)
                    | Message::ForwardOnce(..)
            )
        };
        let sender = self.nodes[from].id;
        let can_duplicate =
            !matches!(&packet, Packet::Core(message) if unbundled(sender, message).iter().any(is_forward));
        let doubled = can_duplicate && self.rng.percent(self.network.loss_percent);
        if let Some(held) = self.network.held_packets.get_mut(&(from, to)).filter(|_| packet.is_bulk()) {
            return held.push(packet);
        }
        if self.plan.upgrades {
            self.check_known(to, &packet);
        }
        for _ in 0..=u8::from(doubled) {
            let slow = if self.rng.percent(3) { self.rng.between(100, 3_000) } else { 0 };
            let zones = self.plan.zones.max(1);
            let far = if from % zones == to % zones { 0 } else { self.rng.between(30, 150) };
            let arrival = self.now_ms + self.rng.between(1, 30) + slow + far;
            self.schedule(arrival, SimEvent::Arrive((from, to), packet.clone()));
        }
    }

    /// Delivers the link's held packets, some of them twice.
    pub(super) fn release_held(&mut self, link: Link, within_ms: u64) {
        for packet in self.network.held_packets.remove(&link).into_iter().flatten() {
            for _ in 0..=usize::from(self.rng.percent(30)) {
                self.schedule_in(1..within_ms, SimEvent::Arrive(link, packet.clone()));
            }
        }
    }

    /// A node that dials a replaced node reaches its successor at that address.
    fn meet_successor(&mut self, from: usize, before: NodeId) {
        let Some(view) = self.nodes[from].view() else { return };
        let listed = view.members.nodes.get(&before).map(|member| member.peer_address);
        let is_there = |n: &usize| Some(address(*n)) == listed && self.nodes[*n].process.is_some();
        let successor = (0..self.nodes.len()).find(is_there).filter(|n| !self.network.is_blocked(from, *n));
        if let Some(peer) = successor.map(|n| self.nodes[n].id) {
            self.on_cluster(from, |cluster, now, out| cluster.linked(peer, now, out));
        }
    }

    fn intercept(&mut self, from: usize, message: &mut Message) {
        match message {
            Message::Bundle(bundle) => {
                bundle.to_messages(self.nodes[from].id).iter_mut().for_each(|message| self.intercept(from, message));
            }
            _ if message.partition() != partition() => {}
            Message::Delta(.., changes)
            | Message::DeltaFor(.., changes)
            | Message::DeltaWritten(.., changes)
            | Message::Relay(.., changes)
            | Message::OrderedDelta(.., changes) => {
                let author = self.nodes[from].id;
                for clear in changes.iter().filter(|it| it.place == Place::Partition && it.dot.actor.node == author) {
                    self.oracle.cleared(clear, &self.dots_known_before_clear);
                }
                if self.plan.sabotage == Some(Sabotage::DeltaWithoutPast) {
                    changes.iter_mut().for_each(|change| change.seen = Context::new());
                }
            }
            Message::Clock(_, _, clock) if self.plan.sabotage == Some(Sabotage::LyingClocks) => {
                for n in 0..self.nodes.len() {
                    clock.union(&self.contents(n).clock);
                }
            }
            _ => {}
        }
    }

    pub(super) fn arrive(&mut self, from: usize, to: usize, packet: Packet) {
        // The packets of a decommissioned machine are lost. They would arrive under its placeholder id.
        if self.nodes[from].is_decommissioned {
            return;
        }
        if self.nodes[to].process.is_none() || (self.plan.copies && !self.is_accepted(from, to)) {
            return;
        }
        self.outcome.delivered += 1;
        if packet.is_bulk() {
            self.last_progress_ms = self.now_ms;
        }
        let sender = self.nodes[from].id;
        // Every message is encoded and decoded.
        let arrived = match packet {
            Packet::Gossip(gossip) => self.over_the_wire((from, to), &gossip).map(Packet::Gossip),
            Packet::Core(message) => {
                self.over_the_wire((from, to), &*message).map(|message| Packet::Core(Box::new(message)))
            }
        };
        match arrived {
            Ok(Packet::Gossip(gossip)) => self.on_cluster(to, |it, now, out| it.receive(sender, gossip, now, out)),
            Ok(Packet::Core(message)) => {
                self.on_cluster(to, |cluster, now, out| cluster.heard(sender, now, out));
                self.core_event(to, Event::Peer(sender, *message));
            }
            Err(why) => self.violation = Some(format!("a message from node {from} to {to} does not decode: {why}")),
        }
    }

    /// Encodes and decodes a packet; checks the frame size limit.
    fn over_the_wire<T: Serialize + DeserializeOwned>(
        &mut self,
        link: Link,
        packet: &T,
    ) -> Result<T, Box<dyn std::error::Error>> {
        let bytes = postcard::to_vec(packet)?;
        let limit = if self.plan.limits { FRAME_BYTES / 1_024 } else { FRAME_BYTES };
        if bytes.len() > limit {
            self.violation = Some(format!("a message of {} bytes is over the limit of {limit}", bytes.len()));
        }
        self.trace.add_delivery(link, &bytes);
        Ok(postcard::from_bytes(&bytes)?)
    }
}

//! Pings notice a silent peer long before heartbeats do, and carry the conditions that nodes declare.
//!
//! A peer that does not answer becomes overdue, and then silent. [Failure detection](crate::failure_detection) has the table of its states.
//!
//! A node that is short of CPU can look silent. Conditional commands wait until it is unreachable, so that it does not get a rival for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::cluster::Cluster;
use crate::cluster::interface::{ClusterAction, Gossip, Ping};
use crate::failure_detection::HEARTBEAT_MS;
use crate::id::{Incarnation, NodeId};
use crate::layout::conditions::{Condition, Conditions, Declared};
use crate::layout::detours::{Detour, Detours};

/// The interval at which the shell calls [`Cluster::ping`].
pub const PING_MS: u64 = 50;
/// Two usual round trips are added to each of these times.
const OVERDUE_AFTER_MS: u64 = 150;
pub(crate) const SILENT_AFTER_MS: u64 = 500;
/// An idle link is pinged once its heartbeat is late. So a node that is cut off knows it before its peers bypass it.
const IDLE_MS: u64 = HEARTBEAT_MS + PING_MS / 2;
const _: () = assert!(IDLE_MS + PING_MS + OVERDUE_AFTER_MS < SILENT_AFTER_MS);
/// The usual round trip is the median of this many.
const ROUND_TRIPS: usize = 5;
/// A node with a bad disk first waits this long for others to declare the same, as those on a shared disk do.
const STEP_ASIDE_MS: u64 = 300;

/// The pings between this node and one process of a peer.
#[derive(Debug, Default)]
struct Link {
    incarnation: Option<Incarnation>,
    /// Empty if the peer has never answered. Its driver may send no pings then, and it is not judged.
    round_trips_ms: VecDeque<u64>,
    /// Pings are repeated until one from this time or later is answered.
    awaited_from_ms: Option<u64>,
    /// The time since the last answer for which this node has listened for one.
    waited_ms: u64,
    is_overdue: bool,
    is_silent: bool,
    /// How often this node has gone on without the peer.
    bypasses: u64,
    /// The peer stays overdue until it answers a ping from after this time.
    overdue_until_ms: u64,
    /// Whether it has begun to answer again since it became overdue.
    is_resuming: bool,
    /// The peer's latest message, and when it arrived.
    report: Option<Ping>,
    reported_ms: u64,
}

impl Link {
    fn usual_round_trip_ms(&self) -> Option<u64> {
        let mut sorted: Vec<u64> = self.round_trips_ms.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied()
    }

    fn has_waited(&self, limit_ms: u64) -> bool {
        self.waited_ms >= limit_ms && self.usual_round_trip_ms().is_some_and(|ms| self.waited_ms >= limit_ms + 2 * ms)
    }

    /// Notes that requests go past the peer. It gets no more until it has confirmed that it knows.
    fn bypass(&mut self, now_ms: u64) {
        self.bypasses += 1;
        self.overdue_until_ms = now_ms;
        self.awaited_from_ms = Some(now_ms + 1);
        self.is_overdue = !self.round_trips_ms.is_empty();
    }

    fn on_answer(&mut self, asked_ms: u64, now_ms: u64) {
        self.round_trips_ms.truncate(ROUND_TRIPS - 1);
        self.round_trips_ms.push_front(now_ms.saturating_sub(asked_ms));
        self.awaited_from_ms.take_if(|from_ms| asked_ms >= *from_ms);
        self.waited_ms = 0;
        // An answer that was held up does not tell whether the peer has gone on without this node since.
        if self.is_overdue && !self.is_resuming && now_ms > asked_ms + 2 * OVERDUE_AFTER_MS {
            self.is_resuming = true;
            self.overdue_until_ms = now_ms;
            self.awaited_from_ms = Some(now_ms + 1);
        }
        if asked_ms > self.overdue_until_ms {
            self.is_resuming = false;
            self.is_overdue = false;
            self.is_silent = false;
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Pings {
    links: BTreeMap<NodeId, Link>,
    last_round_ms: u64,
    last_number: u64,
    own: Option<Declared>,
    /// Since when at most half of the reachable nodes have had a bad disk, this one among them.
    worse_off_since_ms: Option<u64>,
    absences: u64,
}

impl Pings {
    /// Returns the link to a peer, which starts afresh with each of its processes.
    fn link(&mut self, node: NodeId, incarnation: Incarnation) -> &mut Link {
        let link = self.links.entry(node).or_default();
        if link.incarnation < Some(incarnation) {
            *link = Link { incarnation: Some(incarnation), ..Link::default() };
        }
        link
    }

    fn nodes_with(&self, has: impl Fn(&Link) -> bool) -> impl Iterator<Item = NodeId> {
        self.links.iter().filter(move |(_, link)| has(link)).map(|(node, _)| *node)
    }
}

impl Cluster {
    /// Declares why this node should not coordinate, or with `None` that it is healthy. [`Cluster::ping`] tells the peers.
    pub fn set_condition(&mut self, condition: Option<Condition>, now_ms: u64, out: &mut Vec<ClusterAction>) {
        self.declare_condition(condition, now_ms);
        self.publish_conditions(now_ms, out);
    }

    /// Pings the peers that `is_in_use` reports as having been sent a core's message since the last call, and those in doubt.
    /// Call it every [`PING_MS`], or on an idle node when [`Cluster::ping_due_ms`] says. Without it, only heartbeats judge the peers.
    pub fn ping(&mut self, now_ms: u64, is_in_use: &dyn Fn(NodeId) -> bool, out: &mut Vec<ClusterAction>) {
        // A stall of this node is not the silence of a peer.
        let listened_ms = now_ms.saturating_sub(self.pings.last_round_ms).min(PING_MS + PING_MS / 2);
        self.pings.last_round_ms = now_ms;
        let peers: Vec<NodeId> = self.view.alive.iter().copied().filter(|node| *node != self.me).collect();
        let mut has_doubts = false;
        for node in &peers {
            let Some(link) = self.pings.links.get_mut(node).filter(|link| link.awaited_from_ms.is_some()) else {
                continue;
            };
            link.waited_ms += listened_ms;
            link.is_overdue |= link.has_waited(OVERDUE_AFTER_MS);
            has_doubts |= link.is_overdue;
        }
        self.find_silent_peers(now_ms);
        self.declare_condition(self.pings.own.map(|own| own.condition), now_ms);

        for node in peers {
            let is_in_doubt = self.is_neighbour(node) && (has_doubts || self.silence_ms(node, now_ms) > IDLE_MS);
            let Some(link) = self.pings.links.get_mut(&node) else { continue };
            if is_in_use(node) || is_in_doubt || link.round_trips_ms.is_empty() {
                link.awaited_from_ms = link.awaited_from_ms.max(Some(now_ms));
            }
            if link.awaited_from_ms.is_some() {
                self.send_ping(node, now_ms, false, out);
            }
        }
        self.publish_conditions(now_ms, out);
    }

    /// Returns the time at which [`Cluster::ping`] has work again, unless a link is used or any other input comes first.
    /// Until then a shell need not call it.
    #[doc(hidden)]
    #[must_use]
    pub fn ping_due_ms(&self, now_ms: u64) -> Option<u64> {
        let next_round_ms = self.pings.last_round_ms + PING_MS;
        if self.pings.own.is_some() {
            return Some(next_round_ms);
        }
        let mut due_ms = None;
        for (node, link) in self.pings.links.iter().filter(|(node, _)| self.view.alive.contains(node)) {
            if link.awaited_from_ms.is_some() || link.is_overdue || link.round_trips_ms.is_empty() {
                return Some(next_round_ms);
            }
            if self.is_neighbour(*node) {
                let in_doubt_ms = now_ms + (IDLE_MS + 1).saturating_sub(self.silence_ms(*node, now_ms));
                due_ms = Some(in_doubt_ms.min(due_ms.unwrap_or(u64::MAX)).max(next_round_ms));
            }
        }
        due_ms
    }

    fn declare_condition(&mut self, condition: Option<Condition>, now_ms: u64) {
        let has_bad_disk = |condition: Option<Condition>| condition.is_some_and(|it| it != Condition::Leaving);
        let peers = self.view.alive.iter().filter(|node| **node != self.me);
        let bad_disks = 1 + peers.filter(|node| has_bad_disk(self.view.condition(**node))).count();
        let is_worse_off = has_bad_disk(condition) && 2 * bad_disks <= self.view.alive.len();
        let since_ms = if is_worse_off { self.pings.worse_off_since_ms.or(Some(now_ms)) } else { None };
        self.pings.worse_off_since_ms = since_ms;
        let is_aside = condition == Some(Condition::Leaving) || since_ms.is_some_and(|ms| now_ms >= ms + STEP_ASIDE_MS);
        let own = condition.map(|condition| Declared { condition, is_aside });
        if std::mem::replace(&mut self.pings.own, own) != own {
            for link in self.pings.links.values_mut() {
                link.awaited_from_ms = Some(now_ms + 1);
            }
        }
    }

    fn find_silent_peers(&mut self, now_ms: u64) {
        let overdue = self.pings.nodes_with(|link| link.is_overdue && !link.is_silent);
        let silent: Vec<NodeId> = overdue.filter(|node| self.is_silent_for_all(*node, now_ms)).collect();
        for node in silent {
            let Some(link) = self.pings.links.get_mut(&node) else { continue };
            link.is_silent = true;
            link.bypass(now_ms);
        }
    }

    /// Returns whether an overdue peer has been so for long, and is overdue for the others too. If one of them hears it, only
    /// a link has failed, and it goes on coordinating.
    fn is_silent_for_all(&self, node: NodeId, now_ms: u64) -> bool {
        let Some(suspect) = self.pings.links.get(&node) else { return false };
        if !self.view.alive.contains(&node) || !suspect.has_waited(OVERDUE_AFTER_MS) {
            return false;
        }
        let mut has_witness = false;
        let mut is_long = suspect.has_waited(SILENT_AFTER_MS);
        for (other, link) in &self.pings.links {
            if link.is_overdue || !self.view.alive.contains(other) || !self.is_neighbour(*other) {
                continue;
            }
            let is_recent = link.reported_ms + suspect.waited_ms >= now_ms;
            let Some(report) = link.report.as_ref().filter(|report| is_recent && report.overdue.contains(&node)) else {
                return false;
            };
            has_witness = true;
            is_long |= report.silent.contains(&node);
        }
        // Without a witness among several peers, this node is the one that is cut off.
        is_long && (has_witness || self.pings.links.len() == 1)
    }

    fn send_ping(&mut self, to: NodeId, asked_ms: u64, is_answer: bool, out: &mut Vec<ClusterAction>) {
        self.pings.last_number += 1;
        let ping = Ping {
            incarnation: self.own().incarnation,
            number: self.pings.last_number,
            asked_ms,
            is_answer,
            declared: self.pings.own,
            overdue: self.pings.nodes_with(|link| link.is_overdue).collect(),
            silent: self.pings.nodes_with(|link| link.is_silent).collect(),
            bypasses: self.pings.links.get(&to).map_or(0, |link| link.bypasses),
        };
        out.push(ClusterAction::Send(to, Gossip::Ping(ping)));
    }

    pub(super) fn on_ping(&mut self, from: NodeId, ping: Ping, now_ms: u64, out: &mut Vec<ClusterAction>) {
        if !self.pings.links.contains_key(&from) {
            return;
        }
        for node in &ping.overdue {
            if let Some(link) = self.pings.links.get_mut(node) {
                link.awaited_from_ms.get_or_insert(now_ms);
            }
        }
        let Ping { asked_ms, is_answer, .. } = ping;
        let link = self.pings.link(from, ping.incarnation);
        if is_answer {
            link.on_answer(asked_ms, now_ms);
        }
        let is_latest = link.report.as_ref().is_none_or(|last| last.number < ping.number);
        if is_latest && link.incarnation == Some(ping.incarnation) {
            let was_bypassed = ping.bypasses > link.report.as_ref().map_or(0, |last| last.bypasses);
            link.report = Some(ping);
            link.reported_ms = now_ms;
            self.pings.absences += u64::from(was_bypassed);
        }
        self.find_silent_peers(now_ms);
        // The cores learn of an absence first, because the answer lets the peer send them requests again.
        self.publish_conditions(now_ms, out);
        if !is_answer {
            self.send_ping(from, asked_ms, true, out);
        }
    }

    fn publish_conditions(&mut self, now_ms: u64, out: &mut Vec<ClusterAction>) {
        if self.conditions(&self.view.alive, &self.view.detours) != self.view.conditions {
            self.publish(now_ms, out);
        }
    }

    /// Follows the members and the live nodes of the next view.
    pub(super) fn update_ping_links(&mut self, alive: &BTreeSet<NodeId>, now_ms: u64) {
        for (node, member) in self.members.current().filter(|(node, _)| **node != self.me) {
            let link = self.pings.link(*node, member.incarnation);
            if self.view.alive.contains(node) && !alive.contains(node) {
                link.bypass(now_ms);
                link.waited_ms = 0;
            }
        }
        if self.has_member_changes {
            let current: BTreeSet<NodeId> = self.members.current().map(|(node, _)| *node).collect();
            self.pings.links.retain(|node, _| current.contains(node));
        }
    }

    /// Returns the conditions of a view.
    pub(super) fn conditions(&self, alive: &BTreeSet<NodeId>, detours: &Detours) -> Conditions {
        let mut conditions = Conditions { absences: self.pings.absences, ..Conditions::default() };
        conditions.declared.extend(self.pings.own.map(|own| (self.me, own)));
        for (node, link) in &self.pings.links {
            let is_alive = alive.contains(node);
            if is_alive && let Some(declared) = link.report.as_ref().and_then(|report| report.declared) {
                conditions.declared.insert(*node, declared);
            }
            if is_alive && link.is_overdue {
                conditions.overdue.insert(*node);
            }
            // Retryable writes go on bypassing it while the probes run.
            if link.is_silent && (is_alive || detours.get(node) == Some(&Detour::Unknown)) {
                conditions.silent.insert(*node);
            }
        }
        conditions
    }
}

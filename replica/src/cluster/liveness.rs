//! Heartbeats: a node counts as alive while it and this node hear each other.

use crate::cluster::interface::{ClusterAction, Gossip};
use crate::cluster::{Cluster, SILENCE_MS};
use crate::detector::{Detector, Opinion, Word};
use crate::id::NodeId;

/// After how long a silence a node is skipped that others hear: its link has failed.
const LINK_SILENCE_MS: u64 = 2_500;

/// What is known of the way to another node and back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    heard_at_ms: u64,
    pub(super) hears_me: bool,
}

impl Cluster {
    /// There is a connection to a node now, which perhaps has never heard of this one.
    pub fn linked(&mut self, node: NodeId, now_ms: u64, out: &mut Vec<ClusterAction>) {
        out.push(ClusterAction::Send(node, self.beat(node, now_ms)));
        out.push(ClusterAction::Send(node, Gossip::List(Box::new(self.members.clone()))));
    }

    /// A node was heard, by whatever message.
    pub fn heard(&mut self, from: NodeId, now_ms: u64, out: &mut Vec<ClusterAction>) {
        let before = self.contacts.get(&from).copied();
        let hears_me = before.is_some_and(|contact| contact.hears_me);
        self.contacts.insert(from, Contact { heard_at_ms: now_ms, hears_me });
        if before.is_none_or(|contact| !self.is_heard(from, contact, now_ms)) {
            // It waits for that word to count this node.
            out.push(ClusterAction::Send(from, self.beat(from, now_ms)));
        }
        // One that does not count any more is told when it says that its list is another one, and not at every word of
        // it.
        let counts = || self.members.current().any(|(node, _)| *node == from);
        if before.is_none() || (hears_me && !self.view.alive.contains(&from) && counts()) {
            out.push(ClusterAction::Send(from, Gossip::List(Box::new(self.members.clone()))));
            self.publish(now_ms, out);
        }
    }

    /// The connection to a node is gone, or the one from it.
    pub fn lost(&mut self, node: NodeId, now_ms: u64, out: &mut Vec<ClusterAction>) {
        self.contacts.remove(&node);
        self.publish(now_ms, out);
    }

    pub(super) fn detect(
        &mut self,
        out: &mut Vec<ClusterAction>,
        work: impl FnOnce(&mut dyn Detector, &mut Vec<Word>),
    ) {
        let mut words = Vec::new();
        work(self.detector.as_mut(), &mut words);
        out.extend(words.into_iter().map(|(to, word)| ClusterAction::Send(to, Gossip::Detector(word))));
    }

    /// Was the node heard of late? Longer silences are borne of one that others hear, and by a node that runs badly
    /// itself.
    pub(super) fn is_heard(&self, node: NodeId, contact: Contact, now_ms: u64) -> bool {
        let usual_ms = match self.detector.opinion(node) {
            Opinion::Alive => LINK_SILENCE_MS,
            Opinion::Doubtful | Opinion::Down => SILENCE_MS,
        };
        now_ms.saturating_sub(contact.heard_at_ms) < usual_ms * self.health.stretch_percent() / 100
    }

    /// Every [`HEARTBEAT_MS`].
    pub fn tick(&mut self, now_ms: u64, out: &mut Vec<ClusterAction>) {
        let deaf_ms = self.health.tick(now_ms);
        for contact in self.contacts.values_mut() {
            contact.heard_at_ms = (contact.heard_at_ms + deaf_ms).min(now_ms);
        }
        let stretch_percent = self.health.stretch_percent();
        self.detect(out, |detector, out| detector.tick(now_ms, stretch_percent, out));
        self.publish(now_ms, out);
        self.share_out(now_ms, out);
        for (node, _) in self.members.current().filter(|(node, _)| **node != self.me) {
            out.push(ClusterAction::Send(*node, self.beat(*node, now_ms)));
        }
    }

    fn beat(&self, to: NodeId, now_ms: u64) -> Gossip {
        let hears_you = self.contacts.get(&to).is_some_and(|contact| self.is_heard(to, *contact, now_ms));
        Gossip::Beat { digest: self.digest(), hears_you }
    }
}

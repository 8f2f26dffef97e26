//! Publishes keyspace notifications to the subscribers of this node, or of all nodes.

use replica::{MergeReport, Namespace, Noted, WriteNote};

use crate::clients::notifications::{EVENTS, Notifications};
use crate::clients::pubsub::Topic;
use crate::config::notify_flags::{CONCURRENCY, EVERYWHERE, Flags, KEYEVENT, KEYSPACE};
use crate::node::Node;

impl Notifications {
    /// Publishes an event on the key with this [stored name](Namespace::stored), if its class is enabled.
    pub fn tell(&self, event: &str, key: &[u8], node: &Node) {
        let flags = self.flags();
        if flags == Flags::default() {
            return;
        }
        let class = EVENTS.iter().find(|(_, names)| names.contains(&event)).map(|(class, _)| *class);
        let Some(class) = class.filter(|class| flags.has(*class)) else { return };
        let is_for_all = flags.has(EVERYWHERE) && class != CONCURRENCY;
        if !is_for_all && node.pubsub.is_idle() {
            return;
        }
        let publish = |channel: &[u8], message: &[u8]| match is_for_all {
            true => node.publish_everywhere(Topic::Channel, channel, message),
            false => node.pubsub.publish(Topic::Channel, channel, message),
        };
        let (database, key) = Namespace::split(key);
        if flags.has(KEYSPACE) {
            publish(&[format!("__keyspace@{database}__:").as_bytes(), key].concat(), event.as_bytes());
        }
        if flags.has(KEYEVENT) {
            publish(format!("__keyevent@{database}__:{event}").as_bytes(), key);
        }
    }

    /// Publishes the events of a write.
    pub fn tell_all(&self, notes: &[WriteNote], node: &Node) {
        for WriteNote { key, what } in notes {
            match what {
                Noted::Own(event) => self.tell(event, key, node),
                Noted::Ended => self.tell("expired", key, node),
                Noted::Siblings { before, after, .. } => self.notify_siblings(key, *before, *after, node),
            }
        }
    }

    /// Publishes the events of a merge.
    pub fn tell_merge(&self, report: &MergeReport, node: &Node) {
        if self.flags().has(CONCURRENCY) {
            let note = &report.note;
            self.tell("merged", &note.key, node);
            self.notify_siblings(&note.key, note.siblings_before, note.siblings_after, node);
        }
    }

    fn notify_siblings(&self, key: &[u8], before: usize, after: usize, node: &Node) {
        if after > before.max(1) {
            self.tell("sibling", key, node);
        } else if before > 1 && after <= 1 {
            self.tell("resolved", key, node);
        }
    }
}

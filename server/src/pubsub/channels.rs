//! Publish and subscribe. Messages reach every node of the cluster; the merge channels are local to each node.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::base::glob;
use crate::cluster::peer::news::Topic;
use crate::pipeline::clients::inbox::{Kind, Subscriber};

/// The channel that shows this node's merges to people. With `:key` it has those of one key.
/// Clients may publish to it, because programs of earlier releases may use the name.
pub(crate) const LINES_CHANNEL: &[u8] = b"__merges__";

/// The subscriptions at this node.
#[derive(Default)]
pub(crate) struct PubSub {
    tables: Mutex<Tables>,
}

#[derive(Default)]
struct Tables {
    channels: HashMap<Vec<u8>, Vec<Subscriber>>,
    patterns: HashMap<Vec<u8>, Vec<Subscriber>>,
    shards: HashMap<Vec<u8>, Vec<Subscriber>>,
    /// The names whose subscribers have changed since the other nodes were told.
    changed: Vec<(Topic, Vec<u8>)>,
}

impl PubSub {
    /// Returns the number of this node's subscribers that would receive a message on the channel.
    pub(crate) fn receivers(&self, topic: Topic, channel: &[u8]) -> usize {
        self.with(|tables| tables.subscribers(topic, channel).count())
    }

    fn with<R>(&self, work: impl FnOnce(&mut Tables) -> R) -> R {
        work(&mut self.tables.lock())
    }

    pub(crate) fn subscribe(&self, topic: Topic, name: &[u8], subscriber: &Subscriber) {
        self.with(|tables| {
            tables.changed.push((topic, name.to_vec()));
            tables.of(topic).entry(name.to_vec()).or_default().push(subscriber.clone());
        });
    }

    pub(crate) fn unsubscribe(&self, topic: Topic, name: &[u8], id: u64) {
        self.with(|tables| {
            tables.changed.push((topic, name.to_vec()));
            let table = tables.of(topic);
            if let Some(subscribers) = table.get_mut(name) {
                subscribers.retain(|subscriber| subscriber.id != id);
                if subscribers.is_empty() {
                    table.remove(name);
                }
            }
        });
    }

    /// Removes all subscriptions of a connection.
    pub(crate) fn forget(&self, id: u64) {
        self.with(|tables| {
            for topic in [Topic::Channel, Topic::Pattern, Topic::Shard] {
                let mut changed = Vec::new();
                tables.of(topic).retain(|name, subscribers| {
                    changed.extend(
                        subscribers.extract_if(.., |subscriber| subscriber.id == id).map(|_| (topic, name.clone())),
                    );
                    !subscribers.is_empty()
                });
                tables.changed.append(&mut changed);
            }
        });
    }

    /// Takes the names whose subscribers have changed, with their numbers.
    pub(crate) fn take_changes(&self) -> Vec<(Topic, Vec<u8>, usize)> {
        self.with(|tables| {
            let changed = std::mem::take(&mut tables.changed).into_iter();
            changed
                .map(|(topic, name)| (topic, name.clone(), tables.of(topic).get(&name).map_or(0, Vec::len)))
                .collect()
        })
    }

    /// Returns the subscriptions of these connections.
    pub(crate) fn subscriptions_of(&self, ids: &HashSet<u64>) -> Vec<(u64, Topic, Vec<u8>)> {
        self.with(|tables| {
            let mut found = Vec::new();
            for topic in [Topic::Channel, Topic::Pattern, Topic::Shard] {
                for (name, subscribers) in tables.of(topic).iter() {
                    let theirs = subscribers.iter().filter(|subscriber| ids.contains(&subscriber.id));
                    found.extend(theirs.map(|subscriber| (subscriber.id, topic, name.clone())));
                }
            }
            found
        })
    }

    /// Returns whether this node has no channel or pattern subscriptions.
    pub(crate) fn is_idle(&self) -> bool {
        self.with(|tables| tables.channels.is_empty() && tables.patterns.is_empty())
    }

    /// Returns the subscribed channels and their subscriber counts.
    pub(crate) fn channels(&self, topic: Topic) -> Vec<(Vec<u8>, usize)> {
        self.with(|tables| tables.of(topic).iter().map(|(name, all)| (name.clone(), all.len())).collect())
    }

    /// Returns the number of subscribed patterns.
    pub(crate) fn patterns(&self) -> usize {
        self.with(|tables| tables.patterns.len())
    }

    /// Delivers a message to this node's subscribers and returns how many received it.
    pub(crate) fn publish(&self, topic: Topic, channel: &[u8], payload: &[u8]) -> usize {
        self.publish_to(topic, channel, payload, |_| true)
    }

    /// As [`PubSub::publish`], for the connections whose ids pass a test.
    pub(crate) fn publish_to(
        &self,
        topic: Topic,
        channel: &[u8],
        payload: &[u8],
        is_reader: impl Fn(u64) -> bool,
    ) -> usize {
        let (name, payload) = (Bytes::copy_from_slice(channel), Bytes::copy_from_slice(payload));
        self.with(|tables| {
            let readers = tables.subscribers(topic, channel).filter(|(subscriber, _)| is_reader(subscriber.id));
            let delivered = readers.filter(|(subscriber, pattern)| {
                let pattern = pattern.map(Bytes::copy_from_slice);
                subscriber.send(Kind::Message { topic, pattern, channel: name.clone(), payload: payload.clone() })
            });
            delivered.count()
        })
    }

    /// Returns the connections that would receive a message on the channel.
    pub(crate) fn subscriber_ids(&self, channel: &[u8]) -> Vec<u64> {
        self.with(|tables| tables.subscribers(Topic::Channel, channel).map(|(subscriber, _)| subscriber.id).collect())
    }

    /// Delivers a line to those subscribers that are among `readers`.
    pub(crate) fn publish_line(&self, channel: &[u8], line: &str, readers: &[u64]) {
        self.with(|tables| {
            for (subscriber, pattern) in tables.subscribers(Topic::Channel, channel) {
                if !readers.contains(&subscriber.id) {
                    continue;
                }
                let channel = Bytes::copy_from_slice(channel);
                // A pattern may be a program's, which expects a bulk string from every channel.
                subscriber.send(match pattern.map(Bytes::copy_from_slice) {
                    None => Kind::Line { channel, line: line.to_owned() },
                    pattern => {
                        Kind::Message { topic: Topic::Channel, pattern, channel, payload: line.to_owned().into() }
                    }
                });
            }
        });
    }
}

impl Tables {
    /// The subscribers of a channel, each with the pattern that it matched. A pattern matches no channel of a slot.
    fn subscribers(&self, topic: Topic, channel: &[u8]) -> impl Iterator<Item = (&Subscriber, Option<&[u8]>)> {
        let table = if topic == Topic::Shard { &self.shards } else { &self.channels };
        let direct = table.get(channel).into_iter().flatten().map(|subscriber| (subscriber, None));
        let patterns = self.patterns.iter();
        let patterns = patterns.filter(move |(pattern, _)| topic == Topic::Channel && glob::matches(pattern, channel));
        direct.chain(patterns.flat_map(|(pattern, all)| all.iter().map(|subscriber| (subscriber, Some(&pattern[..])))))
    }

    fn of(&mut self, topic: Topic) -> &mut HashMap<Vec<u8>, Vec<Subscriber>> {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::Shard => &mut self.shards,
        }
    }
}

/// The channel of all merges.
pub(crate) const MERGES_CHANNEL: &[u8] = b"__dot__:merges";

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    use super::*;
    use crate::pipeline::clients::inbox::Delivery;

    /// Otherwise large names could queue without limit, even with small messages.
    #[test]
    fn backlog_limit_counts_channel_and_pattern_names() {
        const NAME_BYTES: usize = 1024 * 1024;
        let pubsub = PubSub::default();
        let channel = vec![b'c'; NAME_BYTES];
        let pattern = [&channel[1..], b"*"].concat();
        let limit = Arc::new(AtomicU64::new(32 << 20));
        let [(one, mut messages), (other, _matched)] = [1, 2].map(|id| Subscriber::with_limit(id, Arc::clone(&limit)));
        pubsub.subscribe(Topic::Channel, &channel, &one);
        pubsub.subscribe(Topic::Pattern, &pattern, &other);
        let reached = (0..64).map(|_| pubsub.publish(Topic::Channel, &channel, b"")).sum::<usize>();
        assert_eq!(reached, 31 + 15);
        assert!(one.has_overflowed() && other.has_overflowed());
        drop(messages.try_recv().map(Delivery::into_reply));
        assert_eq!(pubsub.publish(Topic::Channel, &channel, b""), 0, "no message follows a gap");
    }
}

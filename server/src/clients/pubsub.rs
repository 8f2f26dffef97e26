//! Publish and subscribe. Messages reach every node of the cluster; the merge channels are local to each node.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::glob;
use crate::resp::Reply;

/// The channel that shows this node's merges to people. With `:key` it has those of one key.
/// Clients may publish to it, because programs of earlier releases may use the name.
pub(crate) const LINES_CHANNEL: &[u8] = b"__merges__";

/// A push message for a connection.
#[derive(Clone, Debug)]
pub struct Delivery {
    kind: Kind,
    /// The bytes queued for the connection, including this message.
    queued_bytes: Arc<AtomicUsize>,
}

/// The content of a push message.
#[derive(Clone, Debug)]
pub(super) enum Kind {
    /// A pub/sub message.
    Message { topic: Topic, pattern: Option<Bytes>, channel: Bytes, payload: Bytes },
    /// A message that is one line of printable text. It is sent as a status, which redis-cli prints without escapes.
    Line { channel: Bytes, line: String },
    /// Invalidates a cached key, or all keys.
    Invalidate(Option<Vec<Bytes>>),
    /// The client that was to receive invalidations has disconnected.
    RedirectionBroken(u64),
    /// A line for `MONITOR`.
    MonitorLine(Bytes),
}

impl Delivery {
    fn bytes(&self) -> usize {
        let content_bytes = match &self.kind {
            Kind::Message { pattern, channel, payload, .. } => {
                payload.len() + channel.len() + pattern.as_ref().map_or(0, Bytes::len)
            }
            Kind::Line { channel, line } => channel.len() + line.len(),
            Kind::Invalidate(keys) => keys.iter().flatten().map(Bytes::len).sum(),
            Kind::RedirectionBroken(_) => 0,
            Kind::MonitorLine(line) => line.len(),
        };
        content_bytes + size_of::<Self>()
    }

    /// Converts it to a RESP3 push.
    pub(crate) fn into_reply(self) -> Reply {
        self.queued_bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
        let items = match self.kind {
            Kind::Message { pattern: Some(pattern), channel, payload, .. } => {
                vec![Reply::copied(b"pmessage"), Reply::Bulk(pattern), Reply::Bulk(channel), Reply::Bulk(payload)]
            }
            Kind::Message { topic, channel, payload, .. } => {
                let label: &[u8] = if topic == Topic::Shard { b"smessage" } else { b"message" };
                vec![Reply::copied(label), Reply::Bulk(channel), Reply::Bulk(payload)]
            }
            Kind::Line { channel, line } => {
                vec![Reply::copied(b"message"), Reply::Bulk(channel), Reply::Simple(line.into())]
            }
            Kind::Invalidate(key) => vec![Reply::copied(b"invalidate"), invalidated_keys(key)],
            Kind::RedirectionBroken(to) => vec![Reply::copied(b"tracking-redir-broken"), Reply::Integer(to as i64)],
            Kind::MonitorLine(line) => return Reply::Simple(String::from_utf8_lossy(&line).into_owned().into()),
        };
        Reply::Push(items)
    }

    /// Converts it for RESP2, where an invalidation is a message to the subscribers of `__redis__:invalidate`.
    pub(crate) fn into_resp2_reply(self, is_subscribed: impl FnOnce() -> bool) -> Option<Reply> {
        match self.kind {
            Kind::Message { .. } | Kind::Line { .. } | Kind::MonitorLine(_) => Some(self.into_reply()),
            Kind::Invalidate(ref key) => {
                let items = [Reply::copied(b"message"), Reply::copied(CHANNEL), invalidated_keys(key.clone())];
                self.queued_bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
                is_subscribed().then(|| Reply::Push(items.into()))
            }
            Kind::RedirectionBroken(_) => {
                self.queued_bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
                None
            }
        }
    }
}

fn invalidated_keys(keys: Option<Vec<Bytes>>) -> Reply {
    keys.map_or(Reply::NullArray, |keys| Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
}

/// The receiving end of a connection's push queue.
pub type Messages = UnboundedReceiver<Delivery>;

/// The sending end of a connection's push queue.
#[derive(Clone, Debug)]
pub struct Subscriber {
    id: u64,
    queue: UnboundedSender<Delivery>,
    queued_bytes: Arc<AtomicUsize>,
    /// 0 is no limit.
    max_bytes: Arc<AtomicU64>,
    has_overflowed: Arc<AtomicBool>,
    /// Notified to close the connection.
    pub(super) kill: Arc<Notify>,
}

impl Subscriber {
    /// Creates a queue without a limit.
    pub(crate) fn new(id: u64) -> (Self, Messages) {
        Self::with_limit(id, Arc::default())
    }

    pub(super) fn with_limit(id: u64, max_bytes: Arc<AtomicU64>) -> (Self, Messages) {
        let (queue, messages) = unbounded_channel();
        let subscriber = Self {
            id,
            queue,
            queued_bytes: Arc::default(),
            max_bytes,
            has_overflowed: Arc::default(),
            kill: Arc::default(),
        };
        (subscriber, messages)
    }

    /// Disconnects a client that has fallen too far behind. It gets no later message, so it never sees a gap.
    pub(super) fn overflow(&self) {
        if !self.has_overflowed.swap(true, Ordering::Relaxed) {
            tracing::warn!("disconnecting client {}: its unread output is over client-output-buffer-limit", self.id);
            self.kill.notify_one();
        }
    }

    pub(crate) fn has_overflowed(&self) -> bool {
        self.has_overflowed.load(Ordering::Relaxed)
    }

    /// Returns the queued bytes.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed) as u64
    }

    /// Queues a message and returns whether there was room. If not, the client is disconnected.
    pub(super) fn send(&self, kind: Kind) -> bool {
        let delivery = Delivery { kind, queued_bytes: Arc::clone(&self.queued_bytes) };
        let bytes = delivery.bytes();
        let queued_bytes = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let max_bytes = self.max_bytes.load(Ordering::Relaxed);
        if max_bytes > 0 && queued_bytes as u64 > max_bytes {
            self.overflow();
        }
        let is_sent = !self.has_overflowed() && self.queue.send(delivery).is_ok();
        if !is_sent {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        is_sent
    }
}

/// The subscriptions at this node.
#[derive(Default)]
pub struct PubSub {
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

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Topic {
    /// One channel.
    Channel,
    /// All channels that match.
    Pattern,
    /// One shard channel, which belongs to a slot.
    Shard,
}

impl PubSub {
    /// Returns the number of this node's subscribers that would receive a message on the channel.
    pub(crate) fn receivers(&self, topic: Topic, channel: &[u8]) -> usize {
        self.with(|tables| tables.subscribers(topic, channel).count())
    }

    fn with<R>(&self, work: impl FnOnce(&mut Tables) -> R) -> R {
        work(&mut self.tables.lock().unwrap_or_else(PoisonError::into_inner))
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
        let (name, payload) = (Bytes::copy_from_slice(channel), Bytes::copy_from_slice(payload));
        self.with(|tables| {
            let delivered = tables.subscribers(topic, channel).filter(|(subscriber, pattern)| {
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

/// The channel on which RESP2 connections receive invalidations.
pub(crate) const CHANNEL: &[u8] = b"__redis__:invalidate";

#[cfg(test)]
mod tests {
    use super::*;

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

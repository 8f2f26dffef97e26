//! A connection's queue of push messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::base::resp::Reply;
use crate::cluster::peer::news::Topic;

/// The channel on which RESP2 connections receive invalidations.
pub(crate) const CHANNEL: &[u8] = b"__redis__:invalidate";

/// A push message for a connection.
#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    kind: Kind,
    /// The bytes queued for the connection, including this message.
    queued_bytes: Arc<AtomicUsize>,
}

/// The content of a push message.
#[derive(Clone, Debug)]
pub(crate) enum Kind {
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
pub(crate) type Messages = UnboundedReceiver<Delivery>;

/// The sending end of a connection's push queue.
#[derive(Clone, Debug)]
pub struct Subscriber {
    pub(crate) id: u64,
    queue: UnboundedSender<Delivery>,
    queued_bytes: Arc<AtomicUsize>,
    /// 0 is no limit.
    max_bytes: Arc<AtomicU64>,
    has_overflowed: Arc<AtomicBool>,
    /// Notified to close the connection.
    pub(crate) kill: Arc<Notify>,
}

impl Subscriber {
    /// Creates a queue without a limit.
    pub(crate) fn new(id: u64) -> (Self, Messages) {
        Self::with_limit(id, Arc::default())
    }

    pub(crate) fn with_limit(id: u64, max_bytes: Arc<AtomicU64>) -> (Self, Messages) {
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
    pub(crate) fn overflow(&self) {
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
    pub(crate) fn send(&self, kind: Kind) -> bool {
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

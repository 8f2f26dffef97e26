//! The messages that later rooms send between nodes.

use replica::{ByteString, CellKind, PartitionId};
use serde::{Deserialize, Serialize};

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

/// Something that clients wait for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Interest {
    /// A blocked pop: the key's stored name, the type, and the client's place in line.
    Pop(Vec<u8>, CellKind, u64),
    /// A channel or pattern.
    Subscription(Topic, Vec<u8>),
}

/// A message between nodes about their tables.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum InterestNews {
    /// New numbers of clients, from the first version to the second. Without a first version, they begin the table anew.
    Changes(Option<u64>, u64, Vec<(Interest, u32)>),
    /// Asks for the whole table, after a lost message.
    Resend,
    /// Asks for a [`InterestNews::Pong`] with this number, which shows that the earlier changes have arrived.
    Ping(u64),
    /// Answers a ping.
    Pong(u64),
    /// A key has elements that are left to the receiver's blocked clients.
    Wake(Vec<u8>),
}

/// The random name of a [`Versions`], and its latest version.
pub(crate) type Stamp = (u64, u64);

/// A message between nodes about the feed with a prefix.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FeedNews {
    /// The sender has readers, and knows the receiver's changes up to this stamp.
    Watch(ByteString, Option<Stamp>),
    /// These partitions, or with `None` any, have changed up to this stamp.
    Changed(ByteString, Stamp, Option<Vec<PartitionId>>),
}

/// A message between nodes about the room of a key, by its stored name.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum News {
    /// The sender has devices in the room.
    Watch(ByteString),
    /// The key has changed.
    Changed(ByteString),
    /// A device's presence, and whether the receiver, an owner, is to pass it on.
    Presence(ByteString, Presence, bool),
}

/// The state that a device shows to the others in its room.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Presence {
    pub(crate) id: u64,
    /// It grows with each change.
    pub(crate) version: u64,
    pub(crate) user: String,
    /// Empty once the device has left.
    pub(crate) state: ByteString,
}

/// The documents that a subject has created, and the bytes that it has added to any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub(crate) documents: u64,
    pub(crate) bytes: u64,
}

impl Usage {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            documents: self.documents.saturating_add(other.documents),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            documents: self.documents.saturating_sub(other.documents),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    /// Returns a share of a deleted document, of which this many bytes stay in change feeds.
    pub(crate) fn after_deletion(self, bytes: u64) -> Self {
        Self { documents: 0, bytes: self.bytes.min(bytes) }
    }

    /// Returns a share of a document once that has this size. Nothing is left of it if the size is 0.
    pub(crate) fn within(self, document_bytes: u64) -> Self {
        if document_bytes == 0 {
            Self::default()
        } else {
            Self { documents: self.documents.min(1), bytes: self.bytes.min(document_bytes) }
        }
    }
}

/// A message between nodes about what subjects have stored through each of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum UsageNews {
    /// A subject has connected to the sender, which asks for its total.
    Ask(String),
    /// A subject has reached a quota. Some of its documents may have been deleted or have shrunk.
    Recount(String),
    /// The sender's totals.
    Totals(Vec<(String, Usage)>),
}

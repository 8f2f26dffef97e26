//! The calls of change feeds: sends them to a partition's coordinator, and executes them there.

use replica::{
    Answer, ByteString, Context, FeedPosition, KeyHash, Keys, Namespace, Operation, PartitionId, Quorum, QuorumKind,
    Read, Request, Write,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::keyspace::slots::protocol::encode;
use crate::node::Node;
use crate::request::call::{self, Call};
use crate::request::error::{Done, refusal};
use crate::resp::Reply;

/// The keys that one call looks at when a feed starts.
const PAGE_KEYS: u32 = 1_000;

/// A call on the feed of one partition. `feed` is the prefix of its bucket.
#[derive(Debug, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "a call is encoded at once")]
pub(crate) enum FeedCall {
    /// Returns a page of the changes to the keys with a prefix, or the gap that prevents it.
    Read { feed: ByteString, keys: (Namespace, ByteString), from: (FeedPosition, u64), count: usize },
    /// Returns the partition's clock.
    Clock,
    /// Adds a page of the existing keys to the feed, and returns the start of the next.
    AddKeys { feed: ByteString, from: KeyHash },
    /// Removes old deletions. Returns the dots that it has checked by now, and whether there are more.
    Trim { feed: ByteString, retention_s: u64, checked: Context },
    /// Removes some entries of the feeds that have ended, and returns whether there were any.
    RemoveEnded,
}

/// Returns the quorum of a read that leaves so many owners, or a majority, with all that it shows.
pub(crate) fn repairing(nodes: Option<u8>) -> Quorum {
    Quorum { nodes, kind: QuorumKind::Strict, write_back: true, ..Quorum::default() }
}

impl FeedCall {
    pub(crate) fn to_request(&self, partition: PartitionId) -> Request {
        let call = Call::Feed(encode(self).into()).encode();
        match self {
            Self::Read { .. } | Self::Clock => {
                Request { quorum: repairing(None), ..Request::new(partition, "", Operation::Read(Read::Call(call))) }
            }
            _ => {
                let quorum = Quorum { kind: QuorumKind::Strict, ..Quorum::default() };
                Request { quorum, ..Request::new(partition, "", Operation::Write(Write::Call(call))) }
            }
        }
    }
}

/// Sends the request of a call, and returns its result.
pub(crate) async fn send<T: DeserializeOwned>(request: Request, node: &Node) -> Result<T, Reply> {
    let reply = match node.ask(request).await {
        Answer::Found(found) => call::decode_reply(&found.said.0),
        Answer::Written(written) => call::decode_reply(&written.said.0),
        other => refusal(&other, node),
    };
    let Reply::Bulk(result) = reply else { return Err(reply) };
    postcard::from_bytes(&result)
        .map_err(|why| Reply::error(format!("ERR cannot decode a coordinator's result: {why}")))
}

/// Executes an encoded call on keys that go by their stored names.
pub(super) fn execute(call: &[u8], keys: &mut Keys<'_, '_>, node: &Node) -> Done {
    let result = match postcard::from_bytes(call).map_err(|_| replica::Failure::NotUnderstood)? {
        FeedCall::Read { feed, keys: (database, prefix), from: (position, listed_ms), count } => {
            let is_wanted = |name: &[u8]| matches!(Namespace::split(name), (of, key) if of == database && key.starts_with(&prefix.0));
            encode(&keys.read_feed(&feed.0, (&position, listed_ms), count, &is_wanted)?)
        }
        FeedCall::Clock => encode(keys.clock()),
        FeedCall::AddKeys { feed, from } => {
            let (page, next) = keys.page_with_notes(from, PAGE_KEYS)?;
            let names = page.iter().map(|(name, _)| &name.0).filter(|it| Namespace::split(it).1.starts_with(&feed.0));
            names.for_each(|name| keys.add_to_feeds(name));
            encode(&next)
        }
        FeedCall::Trim { feed, retention_s, mut checked } => {
            let before_ms = keys.now_ms().saturating_sub(retention_s.saturating_mul(1_000));
            let has_more = keys.trim_feed(&feed.0, before_ms, &mut checked)?;
            encode(&(checked, has_more))
        }
        FeedCall::RemoveEnded => {
            let feeds = node.feeds.known.borrow().clone();
            encode(&keys.remove_ended_feed(&|prefix| feeds.get(prefix).is_some())?)
        }
    };
    Ok(Reply::bulk(result))
}

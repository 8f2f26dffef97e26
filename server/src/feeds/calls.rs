//! The calls of change feeds: sends them to a partition's coordinator, and executes them there.

use replica::{
    Answer, ByteString, Context, FeedPosition, KeyHash, Keys, Namespace, Operation, PartitionId, Quorum, QuorumKind,
    Read, Request, Write,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::resp::Reply;
use crate::cluster::slots::protocol::encode;
use crate::cluster::slots::transit;
use crate::feeds;
use crate::feeds::short_cursor::StoredBase;
use crate::pipeline::Host;
use crate::pipeline::error::{Done, refusal};
use crate::pipeline::group::call::{self, Call};
use crate::types::renames;

/// The keys that one call looks at when a feed starts.
const PAGE_KEYS: u32 = 1_000;
/// The name of the value that holds a partition's base of cursors.
const BASE: &[u8] = b"\xff\0cursors";
/// The time after which eviction skips a partition.
const SHRINK_TIMEOUT_MS: u32 = 500;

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
    /// As `Trim`, to make room: it waits for no replica. It answers as `CountDeletions` does, without sizes.
    Shrink { feed: ByteString, before_ms: u64, checked: Context },
    /// Returns the dots counted by now, whether there are more, and
    /// the sizes of the deletions, by the number of bits of their age at `now_ms`.
    CountDeletions { feed: ByteString, now_ms: u64, counted: Context },
    /// Returns the partition's base of cursors, if it has this id.
    LoadBase(u64),
    /// Stores a base of cursors, unless the partition's last one is still in use. Returns whether it did.
    StoreBase(StoredBase),
    /// Returns whether any feed has an entry for the key with this stored name.
    HasEntry(ByteString),
}

/// Returns the quorum of a read that leaves so many owners, or a majority, with all that it shows.
pub(crate) fn repairing(nodes: Option<u8>) -> Quorum {
    Quorum { nodes, kind: QuorumKind::Strict, write_back: true, ..Quorum::default() }
}

impl FeedCall {
    pub(crate) fn to_request(&self, partition: PartitionId) -> Request {
        let call = Call::Feed(encode(self).into()).encode();
        // Like eviction, it must work whichever nodes are down.
        let at_coordinator = |operation| Request {
            quorum: Quorum { nodes: Some(1), ..Quorum::default() },
            timeout_ms: Some(SHRINK_TIMEOUT_MS),
            ..Request::new(partition, "", operation)
        };
        match self {
            Self::Shrink { .. } => at_coordinator(Operation::Write(Write::Call(call))),
            Self::CountDeletions { .. } | Self::HasEntry(_) => at_coordinator(Operation::Read(Read::Call(call))),
            Self::Read { .. } | Self::Clock | Self::LoadBase(_) => {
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
pub(crate) async fn send<T: DeserializeOwned>(request: Request, node: &Host) -> Result<T, Reply> {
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
pub(crate) fn execute(call: &[u8], keys: &mut Keys<'_, '_>, node: &Host) -> Done {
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
            let feeds = feeds::state(node).known.borrow().clone();
            encode(&keys.remove_ended_feed(&|prefix| {
                feeds.get(prefix).is_some()
                    || [renames::HIDDEN_KEY, transit::HIDDEN_KEY].contains(&prefix)
                    || (prefix == BASE && !feeds.all.is_empty())
            })?)
        }
        FeedCall::Shrink { feed, before_ms, mut checked } => {
            let has_more = keys.shrink_feed(&feed.0, before_ms, &mut checked)?;
            encode(&(checked, has_more, Vec::<u64>::new()))
        }
        FeedCall::CountDeletions { feed, now_ms, mut counted } => {
            let mut sizes: Vec<u64> = Vec::new();
            let has_more = keys.count_feed_deletions(&feed.0, &mut counted, &mut |at_ms, bytes| {
                let bits = (u64::BITS - now_ms.saturating_sub(at_ms).leading_zeros()) as usize;
                sizes.resize(sizes.len().max(bits + 1), 0);
                sizes[bits] += bytes;
            })?;
            encode(&(counted, has_more, sizes))
        }
        FeedCall::HasEntry(stored) => {
            let mut has_entry = false;
            for feed in feeds::state(node).known.borrow().covering(Namespace::split(&stored.0).1) {
                has_entry |= keys.has_feed_entry(&feed.prefix, &stored.0)?;
            }
            encode(&has_entry)
        }
        FeedCall::LoadBase(id) => encode(&stored_bases(keys)?.into_iter().find(|base| base.id == id)),
        FeedCall::StoreBase(base) => {
            let is_free = stored_bases(keys)?.iter().all(|old| old.kept_until_ms < keys.now_ms());
            if is_free {
                keys.put_feed_value(BASE, &encode(&base))?;
            }
            encode(&is_free)
        }
    };
    Ok(Reply::bulk(result))
}

fn stored_bases(keys: &Keys<'_, '_>) -> Result<Vec<StoredBase>, replica::StoreError> {
    Ok(keys.feed_values(BASE)?.iter().filter_map(|value| postcard::from_bytes(value).ok()).collect())
}

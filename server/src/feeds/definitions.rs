//! The change feeds of buckets, as the cluster metadata has them.
//!
//! A bucket's settings have the feed's retention. Its id has a name of its own, which is written only once, so that a feed
//! that was removed on one side of a netsplit never continues under the same id. A feed goes through these steps:
//!
//! 1. Each member that learns of it writes its entries, hands over its earlier writes, and then declares the id.
//! 2. Once all have, one node adds the existing keys and lists the id as started. Only then can the feed be read.
//! 3. Once the feed is removed and no member declares it, one node removes its entries, and takes the id off that list.

use std::collections::BTreeSet;

use replica::{Decisions, NodeId};

use crate::base::cold;
use crate::cluster::buckets::feed_retentions;

/// The most feeds. Each write searches them for its own.
pub(crate) const MAX_FEEDS: usize = 32;
/// The names in the cluster metadata of the started ids, and of each member's own.
pub(crate) const STARTED: &[u8] = b"feeds-started";
pub(crate) const DECLARED: &[u8] = b"node:feeds";

pub(crate) type Ids = BTreeSet<u64>;

/// Returns the name of a feed's id in the cluster metadata.
pub(crate) fn name_of(prefix: &[u8]) -> Vec<u8> {
    [b"feed:", prefix].concat()
}

/// Encodes ids for the cluster metadata, in which `None` stands for none.
pub(crate) fn encode(ids: &Ids) -> Option<Vec<u8>> {
    (!ids.is_empty()).then(|| ids.iter().flat_map(|id| id.to_le_bytes()).collect())
}

fn decode(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().map(|id| u64::from_le_bytes(*id))
}

/// The feed of one bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Feed {
    pub(crate) prefix: Vec<u8>,
    /// The time for which it keeps deletions.
    pub(crate) retention_s: u64,
    /// It has none for a moment after a change that was concurrent with its removal.
    pub(crate) id: Option<u64>,
}

/// The cluster's feeds, as far as this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Feeds {
    /// The longest prefix first.
    pub(crate) all: Vec<Feed>,
    /// The ids of the feeds that can be read, and of the removed ones that still have entries.
    pub(crate) started: Ids,
    declared: BTreeSet<(NodeId, u64)>,
}

impl Feeds {
    pub(crate) fn of(decisions: &Decisions) -> Self {
        // Feeds that were created concurrently become a third.
        let id_of = |prefix: &[u8]| decisions.of(&name_of(prefix)).flat_map(decode).reduce(|one, other| one ^ other);
        let feed = |(prefix, retention_s): (Vec<u8>, u64)| Feed { id: id_of(&prefix), prefix, retention_s };
        let mut all: Vec<Feed> = feed_retentions(decisions).map(feed).collect();
        cold::sort_by(&mut all, &|one, other| other.prefix.len().cmp(&one.prefix.len()));
        let declared = decisions.declared(DECLARED).flat_map(|(node, ids)| decode(ids).map(move |id| (node, id)));
        Self { all, started: decisions.of(STARTED).flat_map(decode).collect(), declared: declared.collect() }
    }

    pub(crate) fn prefixes(&self) -> Vec<Vec<u8>> {
        self.all.iter().map(|feed| feed.prefix.clone()).collect()
    }

    pub(crate) fn ids(&self) -> Ids {
        self.all.iter().filter_map(|feed| feed.id).collect()
    }

    /// Returns the feed of the bucket with exactly this prefix.
    pub(crate) fn get(&self, prefix: &[u8]) -> Option<&Feed> {
        self.all.iter().find(|feed| feed.prefix == prefix)
    }

    /// Iterates over the feeds that have all keys with a prefix, the smallest first.
    pub(crate) fn covering(&self, prefix: &[u8]) -> impl Iterator<Item = &Feed> {
        self.all.iter().filter(move |feed| prefix.starts_with(&feed.prefix))
    }

    pub(crate) fn has_started(&self, feed: &Feed) -> bool {
        feed.id.is_some_and(|id| self.started.contains(&id))
    }

    pub(crate) fn declared_by(&self, node: NodeId) -> Ids {
        self.declared.range((node, 0)..=(node, u64::MAX)).map(|(_, id)| *id).collect()
    }
}

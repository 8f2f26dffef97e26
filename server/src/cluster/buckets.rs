//! Buckets: default request options for keys with a common prefix.
//!
//! The settings are [cluster metadata](replica::Decisions): gossiped to every node, stored on each disk, and merged
//! after a netsplit. This module applies them to a node's requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use replica::{Decisions, HistoryRules, Locality, QuorumKind};

use crate::base::cold;
use crate::cluster::quorums::Quorums;

/// The maximum number of buckets. Each request searches them for its own.
pub(crate) const MAX_BUCKETS: usize = 256;

/// The names of a bucket's options.
pub(crate) const OPTIONS: &str =
    "R W PR PW DW STRICT SLOPPY MONOTONIC TIMEOUT LOCALITY CONDITIONAL EACHSIDE EVICTABLE FEED HISTORY CHECK ONESLOT";
/// The prefix of a bucket's name in the cluster metadata; the key prefix follows.
const NAME_PREFIX: &[u8] = b"bucket:";
/// That of the entry with the name of a bucket's function.
const CHECK_PREFIX: &[u8] = b"check:";
/// The encoding version.
const VERSION: u8 = 1;
/// The bits of the byte after the quorums, if there is one. Without any, the locality is the cluster. The retentions of the
/// history and of a feed follow it, in seconds.
const ZONE: u8 = 1;
const NO_LOCALITY: u8 = 2;
const EVICTABLE: u8 = 4;
const CONDITIONAL: u8 = 8;
const EACH_SIDE: u8 = 16;
const HISTORY: u8 = 32;

/// One bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    /// The prefix of its keys.
    pub prefix: Vec<u8>,
    /// The default options of requests for its keys.
    pub quorums: Quorums,
    /// The number of concurrent settings. The strictest value of each option applies.
    pub siblings: usize,
}

/// The cluster's buckets, as far as this node knows.
#[derive(Debug, Default)]
pub(crate) struct Buckets {
    has_buckets: AtomicBool,
    /// The longest prefix first.
    all: RwLock<Arc<[Bucket]>>,
    /// The prefixes of those whose documents may be evicted although devices sync them.
    evictable: RwLock<Vec<Vec<u8>>>,
    /// The prefixes of those that have a conditional quorum.
    conditional: RwLock<Vec<Vec<u8>>>,
    pub(crate) has_conditional: AtomicBool,
    /// The prefixes of those whose decisions need no majority.
    each_side: RwLock<Vec<Vec<u8>>>,
    has_each_side: AtomicBool,
    /// The prefixes of those whose uploads are checked, each with a function. Concurrent settings give one prefix several.
    checks: RwLock<Vec<(Vec<u8>, String)>>,
    /// The prefixes of those that keep every write, each with its retention in seconds.
    history: RwLock<Vec<(Vec<u8>, u64)>>,
    pub(crate) history_rules: Arc<HistoryRules>,
}

impl Buckets {
    /// Returns all buckets, longest prefix first.
    #[must_use]
    pub(crate) fn all(&self) -> Arc<[Bucket]> {
        Arc::clone(&self.all.read())
    }

    /// Returns the bucket with the longest prefix of the key.
    #[must_use]
    pub(crate) fn of(&self, key: &[u8]) -> Option<Bucket> {
        self.all().iter().find(|bucket| key.starts_with(&bucket.prefix)).cloned()
    }

    pub(crate) fn is_evictable(&self, key: &[u8]) -> bool {
        let evictable = self.evictable.read();
        !evictable.is_empty() && self.of(key).is_some_and(|bucket| evictable.contains(&bucket.prefix))
    }

    /// Returns whether a key is in a bucket with a conditional quorum, even if a longer prefix has other settings.
    #[inline]
    pub(crate) fn is_conditional(&self, key: &[u8]) -> bool {
        self.has_conditional.load(Ordering::Relaxed)
            && self.conditional.read().iter().any(|prefix| key.starts_with(prefix))
    }

    #[inline]
    pub(crate) fn has_each_side(&self) -> bool {
        self.has_each_side.load(Ordering::Relaxed)
    }

    /// Returns whether the decisions on a key need no majority. A bucket with a longer prefix does not inherit that.
    #[inline]
    pub(crate) fn lets_each_side_decide(&self, key: &[u8]) -> bool {
        self.has_each_side() && self.of(key).is_some_and(|bucket| self.each_side.read().contains(&bucket.prefix))
    }

    /// Returns the functions that must accept a device's upload to a key. A bucket with a longer prefix does not lift a check.
    pub(crate) fn checks_of(&self, key: &[u8]) -> Vec<String> {
        let mut functions = Vec::new();
        for (prefix, function) in self.checks.read().iter() {
            if key.starts_with(prefix) && !functions.contains(function) {
                functions.push(function.clone());
            }
        }
        functions
    }

    /// Returns whether a bucket has a check, among those whose prefixes `is_wanted` selects.
    pub(crate) fn has_check(&self, is_wanted: impl Fn(&[u8]) -> bool) -> bool {
        self.checks.read().iter().any(|(prefix, _)| is_wanted(prefix))
    }

    /// Returns the function that the bucket with this prefix names itself.
    pub(crate) fn own_check(&self, prefix: &[u8]) -> Option<String> {
        let checks = self.checks.read();
        checks.iter().find(|(own, _)| own == prefix).map(|(_, function)| function.clone())
    }

    /// Returns the prefixes of the buckets with `HISTORY`, each with its retention in seconds. A longer prefix does not lift that option.
    pub(crate) fn history_retentions(&self) -> Vec<(Vec<u8>, u64)> {
        self.history.read().clone()
    }

    /// Fills the unset options from the key's bucket. Costs one atomic load while there are no buckets.
    #[must_use]
    pub(crate) fn fill_in(&self, chosen: Quorums, key: &[u8]) -> Quorums {
        if !self.has_buckets.load(Ordering::Relaxed) {
            return chosen;
        }
        let all = self.all.read();
        let bucket = all.iter().find(|bucket| key.starts_with(&bucket.prefix));
        bucket.map_or(chosen, |bucket| chosen.or(bucket.quorums))
    }

    /// Replaces the buckets with those in the cluster metadata.
    pub(crate) fn apply(&self, decisions: &Decisions) {
        let mut checks = Vec::new();
        for (name, functions) in decisions.iter() {
            if let Some(prefix) = name.strip_prefix(CHECK_PREFIX) {
                checks.extend(functions.map(|function| (prefix.to_vec(), String::from_utf8_lossy(function).into())));
            }
        }
        *self.checks.write() = checks;
        let all: Vec<_> = decisions.iter().filter_map(|(name, values)| decode_bucket(name, values)).collect();
        let prefixes_with = |has: fn(&Extras) -> bool| -> Vec<Vec<u8>> {
            all.iter().filter(|(_, extras)| has(extras)).map(|(bucket, _)| bucket.prefix.clone()).collect()
        };
        *self.evictable.write() = prefixes_with(|extras| extras.is_evictable);
        let each_side = prefixes_with(|extras| extras.lets_each_side_decide);
        self.has_each_side.store(!each_side.is_empty(), Ordering::Relaxed);
        *self.each_side.write() = each_side;
        let conditional = prefixes_with(|extras| extras.is_conditional);
        self.has_conditional.store(!conditional.is_empty(), Ordering::Relaxed);
        *self.conditional.write() = conditional;
        self.history_rules.set_prefixes(prefixes_with(|extras| extras.history_s.is_some()));
        let retentions = all.iter().filter_map(|(bucket, extras)| Some((bucket.prefix.clone(), extras.history_s?)));
        *self.history.write() = retentions.collect();
        let mut all: Vec<Bucket> = all.into_iter().map(|(bucket, _)| bucket).collect();
        cold::sort_by(&mut all, &|one, other| other.prefix.len().cmp(&one.prefix.len()));
        self.has_buckets.store(!all.is_empty(), Ordering::Relaxed);
        *self.all.write() = all.into();
    }
}

/// Returns a bucket's name in the cluster metadata.
#[must_use]
pub(crate) fn name_of(prefix: &[u8]) -> Vec<u8> {
    [NAME_PREFIX, prefix].concat()
}

/// Returns the name of the entry that holds a bucket's function.
pub(crate) fn name_of_check(prefix: &[u8]) -> Vec<u8> {
    [CHECK_PREFIX, prefix].concat()
}

/// Encodes a bucket's settings for the cluster metadata.
#[must_use]
pub(crate) fn encode(quorums: &Quorums) -> Vec<u8> {
    // Writing into memory does not fail for such types.
    let mut bytes = postcard::serialize_with_flavor(quorums, vec![VERSION]).unwrap_or_default();
    // Earlier releases ignore this byte.
    bytes.extend(quorums.locality.map(|locality| u8::from(locality == Locality::Zone)));
    bytes
}

/// The settings of a bucket other than its quorums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extras {
    pub(crate) is_evictable: bool,
    pub(crate) is_conditional: bool,
    pub(crate) lets_each_side_decide: bool,
    /// The retention of its feed, if it has one.
    pub(crate) feed_s: Option<u64>,
    /// The time for which it keeps every write, if it does.
    pub(crate) history_s: Option<u64>,
}

/// Like [`encode`], with extras. An earlier release cannot read a bucket that has any.
pub(crate) fn encode_with(quorums: &Quorums, extras: Extras) -> Vec<u8> {
    let mut bytes = encode(quorums);
    if extras != Extras::default() {
        let locality = bytes.pop_if(|_| quorums.locality.is_some());
        let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        bytes.push(
            locality.unwrap_or(NO_LOCALITY)
                | bit(extras.is_evictable, EVICTABLE)
                | bit(extras.is_conditional, CONDITIONAL)
                | bit(extras.lets_each_side_decide, EACH_SIDE)
                | bit(extras.history_s.is_some(), HISTORY),
        );
        bytes.extend(extras.history_s.into_iter().chain(extras.feed_s).flat_map(u64::to_le_bytes));
    }
    bytes
}

/// Iterates over the prefixes of the buckets that have a feed, with its retention.
pub(crate) fn feed_retentions(decisions: &Decisions) -> impl Iterator<Item = (Vec<u8>, u64)> {
    let buckets = decisions.iter().filter_map(|(name, values)| decode_bucket(name, values));
    buckets.filter_map(|(bucket, extras)| Some((bucket.prefix, extras.feed_s?)))
}

/// Returns the settings of the bucket with exactly this prefix.
pub(crate) fn settings_of(decisions: &Decisions, prefix: &[u8]) -> Option<(Quorums, Extras)> {
    let name = name_of(prefix);
    decode_bucket(&name, decisions.of(&name)).map(|(bucket, extras)| (bucket.quorums, extras))
}

/// Returns a bucket. It is evictable, or lets each side decide, if all its concurrent settings say so. It has the longest retentions of any.
fn decode_bucket<'v>(name: &[u8], values: impl Iterator<Item = &'v [u8]>) -> Option<(Bucket, Extras)> {
    let prefix = name.strip_prefix(NAME_PREFIX)?.to_vec();
    let read = |value: &[u8]| match value.split_first() {
        Some((&VERSION, rest)) => {
            let (quorums, rest) = postcard::take_from_bytes(rest).ok()?;
            let (&bits, rest) = rest.split_first().unwrap_or((&NO_LOCALITY, &[]));
            let locality = if bits & ZONE > 0 { Locality::Zone } else { Locality::Cluster };
            let mut retentions = rest.as_chunks().0.iter().copied().map(u64::from_le_bytes);
            let history_s = if bits & HISTORY > 0 { retentions.next() } else { None };
            let extras = Extras {
                is_evictable: bits & EVICTABLE > 0,
                is_conditional: bits & CONDITIONAL > 0,
                lets_each_side_decide: bits & EACH_SIDE > 0,
                feed_s: retentions.next(),
                history_s,
            };
            Some((Quorums { locality: (bits & NO_LOCALITY == 0).then_some(locality), ..quorums }, extras))
        }
        // Written by a later release.
        _ => None,
    };
    let settings: Vec<(Quorums, Extras)> = values.filter_map(read).collect();
    let quorums = settings.iter().map(|(quorums, _)| *quorums).reduce(strictest)?;
    let extras = Extras {
        is_evictable: settings.iter().all(|(_, extras)| extras.is_evictable),
        is_conditional: settings.iter().any(|(_, extras)| extras.is_conditional),
        lets_each_side_decide: settings.iter().all(|(_, extras)| extras.lets_each_side_decide),
        feed_s: settings.iter().filter_map(|(_, extras)| extras.feed_s).max(),
        history_s: settings.iter().filter_map(|(_, extras)| extras.history_s).max(),
    };
    Some((Bucket { prefix, quorums, siblings: settings.len() }, extras))
}

/// Merges concurrent settings: the larger of each number, and a strict quorum or one coordinator if either asks for it.
fn strictest(one: Quorums, other: Quorums) -> Quorums {
    let kind = match (one.kind, other.kind) {
        (Some(QuorumKind::Strict), _) | (_, Some(QuorumKind::Strict)) => Some(QuorumKind::Strict),
        (one, other) => one.or(other),
    };
    Quorums {
        r: one.r.max(other.r),
        w: one.w.max(other.w),
        pr: one.pr.max(other.pr),
        pw: one.pw.max(other.pw),
        dw: one.dw.max(other.dw),
        kind,
        write_back: one.write_back || other.write_back,
        timeout_ms: one.timeout_ms.max(other.timeout_ms),
        locality: one.locality.into_iter().chain(other.locality).min(),
    }
}

pub(crate) const MAX_PREFIX_BYTES: usize = 249;

#[cfg(test)]
mod tests {
    use super::*;
    use replica::{Actor, Incarnation, NodeId};

    fn buckets_with(settings: &[(u128, &str, Quorums)]) -> Buckets {
        let mut all = Decisions::default();
        for (node, prefix, quorums) in settings {
            let actor = Actor { node: NodeId(uuid::Uuid::from_u128(*node)), incarnation: Incarnation(1) };
            let mut one = Decisions::default();
            one.decide(actor, &name_of(prefix.as_bytes()), Some(&encode(quorums))).expect("there is room");
            all.merge(&one);
        }
        let buckets = Buckets::default();
        buckets.apply(&all);
        buckets
    }

    #[test]
    fn longest_prefix_supplies_defaults_and_explicit_options_override_them() {
        let of_all = Quorums { r: Some(1), ..Quorums::default() };
        let of_users = Quorums { w: Some(3), ..Quorums::default() };
        let buckets = buckets_with(&[(1, "", of_all), (1, "user:", of_users)]);
        assert_eq!(buckets.fill_in(Quorums::default(), b"user:1"), of_users);
        assert_eq!(buckets.fill_in(Quorums::default(), b"users"), of_all);
        let chosen = Quorums { w: Some(1), ..Quorums::default() };
        assert_eq!(buckets.fill_in(chosen, b"user:1"), chosen);
    }

    #[test]
    fn concurrent_bucket_settings_merge_to_the_strictest() {
        let one = Quorums { r: Some(1), w: Some(3), kind: Some(QuorumKind::Sloppy), ..Quorums::default() };
        let other = Quorums { r: Some(2), kind: Some(QuorumKind::Strict), ..Quorums::default() };
        let bucket = buckets_with(&[(1, "k", one), (2, "k", other)]).of(b"key").expect("there is one");
        let expected = Quorums { r: Some(2), w: Some(3), kind: Some(QuorumKind::Strict), ..Quorums::default() };
        assert_eq!((bucket.quorums, bucket.siblings), (expected, 2));
    }
}

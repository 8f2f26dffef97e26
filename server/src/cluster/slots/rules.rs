//! The rules that put keys into other slots than Redis Cluster would.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use replica::key_hash::{slot_of_hashed, tag_or_key};
use replica::{ByteString, Namespace, PartitionId};
use serde::{Deserialize, Serialize};

use crate::base::cold;

/// The slot of all gathered keys. It is also that of the empty key, and so of scripts that declare no key.
pub(crate) const ONLY_SLOT: u16 = 0;

/// With more automatic prefixes than this, the whole database is gathered.
pub(crate) const MAX_AUTOMATIC_PREFIXES: usize = 32;
const MAX_AUTOMATIC_PREFIX_BYTES: usize = 32;

/// Returns the slot of a key in Redis Cluster.
#[inline]
pub(crate) fn keyslot(key: &[u8]) -> u16 {
    slot_of_hashed(tag_or_key(key))
}

/// Returns a name up to its first colon, or else its leading letters, or else its first byte.
pub(crate) fn prefix_of(name: &[u8]) -> &[u8] {
    let name = &name[..name.len().min(MAX_AUTOMATIC_PREFIX_BYTES)];
    let letters = || name.iter().take_while(|byte| byte.is_ascii_alphabetic()).count().max(1).min(name.len());
    &name[..memchr::memchr(b':', name).map_or_else(letters, |at| at + 1)]
}

/// Keys that can be gathered in [`ONLY_SLOT`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum KeySet {
    All,
    Database(Namespace),
    /// The keys of any database whose [hashed part](Rules::hashed) has this prefix. So keys that share a slot by a tag or a
    /// bucket stay together.
    Prefix(ByteString),
}

impl KeySet {
    #[inline]
    pub(crate) fn contains(&self, database: Namespace, hashed: &[u8]) -> bool {
        match self {
            KeySet::All => true,
            KeySet::Database(own) => *own == database,
            KeySet::Prefix(prefix) => hashed.starts_with(&prefix.0),
        }
    }

    pub(crate) fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (KeySet::All, _) => true,
            (KeySet::Prefix(own), KeySet::Prefix(other)) => other.0.starts_with(&own.0),
            _ => self == other,
        }
    }

    /// Formats sets as the arguments of `DOT.SLOTS`, quoted for redis-cli.
    pub(crate) fn arguments<'s>(sets: impl IntoIterator<Item = &'s Self>) -> String {
        let sets: BTreeSet<&Self> = cold::collect(sets);
        let mut words: Vec<String> = Vec::new();
        let mut is_in_prefixes = false;
        for set in sets {
            let is_prefix = matches!(set, KeySet::Prefix(_));
            let text = set.to_string();
            let is_further_prefix = std::mem::replace(&mut is_in_prefixes, is_prefix);
            words.push(if is_further_prefix { text["PREFIX ".len()..].to_owned() } else { text });
        }
        words.join(" ")
    }
}

impl fmt::Display for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b":._-/".contains(byte);
        match self {
            KeySet::All => f.write_str("ALL"),
            KeySet::Database(database) => write!(f, "DATABASE {database}"),
            KeySet::Prefix(ByteString(prefix)) if !prefix.is_empty() && prefix.iter().all(is_plain) => {
                write!(f, "PREFIX {}", prefix.escape_ascii())
            }
            KeySet::Prefix(prefix) => write!(f, "PREFIX \"{}\"", prefix.0.escape_ascii()),
        }
    }
}

/// The cause of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    Operator,
    Automatic,
}

/// The mapping of keys to slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rules {
    /// The prefixes whose keys are in the slot of the prefix.
    pub(crate) buckets: BTreeSet<Vec<u8>>,
    pub(crate) gathered: BTreeMap<KeySet, Origin>,
}

impl Rules {
    /// Returns the shortest prefix of a key that is a one-slot bucket.
    #[inline]
    pub(crate) fn bucket_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        self.buckets.iter().find(|prefix| key.starts_with(prefix)).map(|prefix| &key[..prefix.len()])
    }

    /// Returns the part of a key that decides its slot: its bucket, or else its tag, or else all of it.
    #[inline]
    pub(crate) fn hashed<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        tag_or_key(self.bucket_of(key).unwrap_or(key))
    }

    #[inline]
    pub(crate) fn slot(&self, database: Namespace, key: &[u8]) -> u16 {
        let hashed = self.hashed(key);
        let is_gathered = self.gathered.keys().any(|set| set.contains(database, hashed));
        if is_gathered { ONLY_SLOT } else { slot_of_hashed(hashed) }
    }

    /// Returns the partition of the key with this stored name.
    pub(crate) fn partition(&self, stored: &[u8]) -> PartitionId {
        let (database, key) = Namespace::split(stored);
        PartitionId::of_slot(self.slot(database, key))
    }

    /// Returns the partitions that can have keys with a prefix.
    pub(crate) fn partitions_of_prefix(&self, database: Namespace, prefix: &[u8]) -> BTreeSet<PartitionId> {
        let has_one_slot = self.bucket_of(prefix).is_some() || tag_or_key(prefix).len() < prefix.len();
        if !has_one_slot && self.gathering(&KeySet::Database(database)).is_none() {
            return PartitionId::all().collect();
        }
        let longer = self.buckets.iter().map(Vec::as_slice).filter(|bucket| bucket.starts_with(prefix));
        longer.chain([prefix]).map(|key| PartitionId::of_slot(self.slot(database, key))).collect()
    }

    /// Returns the rule that gathers all keys of a set.
    pub(crate) fn gathering(&self, set: &KeySet) -> Option<&KeySet> {
        self.gathered.keys().find(|gathered| gathered.includes(set))
    }

    pub(crate) fn gather(&mut self, set: &KeySet, origin: Origin) {
        // `DOT.SLOTS SPREAD` ends the automatic rule for all keys, so narrower ones are kept beside it.
        let is_covered = self.gathered.contains_key(set) || self.lasting().gathering(set).is_some();
        // An operator adopts an automatic rule.
        if !is_covered || (origin == Origin::Operator && self.gathered.contains_key(set)) {
            self.gathered.insert(set.clone(), origin);
        }
    }

    /// Returns whether all keys are gathered, and no operator has asked for that.
    pub(crate) fn gather_all_automatically(&self) -> bool {
        self.gathered.get(&KeySet::All) == Some(&Origin::Automatic)
    }

    /// Returns these rules without the automatic one for all keys.
    pub(crate) fn lasting(&self) -> Self {
        let mut lasting = self.clone();
        if self.gather_all_automatically() {
            lasting.gathered.remove(&KeySet::All);
        }
        lasting
    }

    /// Returns whether these keys are in one slot.
    #[inline]
    pub(crate) fn share_slot<'k>(&self, keys: impl IntoIterator<Item = (Namespace, &'k [u8])>) -> bool {
        let mut slots = keys.into_iter().map(|(database, key)| self.slot(database, key));
        let first = slots.next();
        slots.all(|slot| Some(slot) == first)
    }

    /// Returns the partitions in which these rules may have keys that `other` has elsewhere.
    pub(crate) fn partitions_unlike(&self, other: &Self) -> BTreeSet<PartitionId> {
        let has_all_of_other =
            other.buckets.is_subset(&self.buckets) && other.gathered.keys().all(|set| self.gathering(set).is_some());
        if has_all_of_other { self.common_partitions() } else { PartitionId::all().collect() }
    }

    /// Returns whether both put every key into the same slot.
    pub(crate) fn maps_like(&self, other: &Self) -> bool {
        self.common_partitions_beyond(other).is_empty() && other.common_partitions_beyond(self).is_empty()
    }

    /// Returns the partitions that get keys by a rule which `other` lacks.
    pub(crate) fn common_partitions_beyond(&self, other: &Self) -> BTreeSet<PartitionId> {
        let mut beyond = Self { buckets: &self.buckets - &other.buckets, gathered: self.gathered.clone() };
        // A bucket can be gathered too.
        beyond.gathered.retain(|set, _| other.gathering(set).is_none() || !beyond.buckets.is_empty());
        beyond.common_partitions()
    }

    /// Returns the partitions of the buckets and of the gathered keys.
    pub(crate) fn common_partitions(&self) -> BTreeSet<PartitionId> {
        let gathered = (!self.gathered.is_empty()).then_some(ONLY_SLOT);
        self.buckets.iter().map(|prefix| keyslot(prefix)).chain(gathered).map(PartitionId::of_slot).collect()
    }
}

/// The rules before and after a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) from: Rules,
    pub(crate) to: Rules,
}

impl Change {
    /// Returns whether the key with this stored name changes its partition.
    pub(crate) fn moves(&self, stored: &[u8]) -> bool {
        self.from.partition(stored) != self.to.partition(stored)
    }

    /// Returns the partitions that may have keys to move.
    pub(crate) fn sources(&self) -> BTreeSet<PartitionId> {
        self.from.partitions_unlike(&self.to)
    }

    /// Returns the partitions that may receive keys.
    pub(crate) fn targets(&self) -> BTreeSet<PartitionId> {
        self.to.partitions_unlike(&self.from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(rng: &mut fastrand::Rng, max_len: usize) -> Vec<u8> {
        Vec::from_iter((0..rng.usize(..max_len)).map(|_| b"{}ab:c\xff"[rng.usize(..7)]))
    }

    fn database(rng: &mut fastrand::Rng) -> Namespace {
        Namespace::new(rng.u8(..2)).unwrap()
    }

    fn rules(rng: &mut fastrand::Rng) -> Rules {
        let mut rules = Rules::default();
        for _ in 0..rng.usize(..3) {
            match rng.usize(..8) {
                0 => rules.gather(&KeySet::All, Origin::Operator),
                1 => rules.gather(&KeySet::Database(database(rng)), Origin::Operator),
                2..5 => rules.gather(&KeySet::Prefix(name(rng, 3).into()), Origin::Operator),
                _ => drop(rules.buckets.insert(name(rng, 4))),
            }
        }
        rules
    }

    #[test]
    fn keyslot_agrees_with_the_protocol_library() {
        let mut rng = fastrand::Rng::with_seed(1);
        for key in (0..20_000).map(|_| name(&mut rng, 40)) {
            assert_eq!(keyslot(&key), redis_protocol::redis_keyslot(&key), "{key:?}");
        }
    }

    #[test]
    fn every_moving_key_goes_from_a_source_to_a_target() {
        let mut rng = fastrand::Rng::with_seed(2);
        for _ in 0..300 {
            let change = Change { from: rules(&mut rng), to: rules(&mut rng) };
            let (sources, targets) = (change.sources(), change.targets());
            for _ in 0..200 {
                let stored = database(&mut rng).stored(&name(&mut rng, 8)).into_owned();
                if change.moves(&stored) {
                    assert!(sources.contains(&change.from.partition(&stored)), "{change:?} {stored:?}");
                    assert!(targets.contains(&change.to.partition(&stored)), "{change:?} {stored:?}");
                }
            }
        }
    }

    #[test]
    fn gathering_the_prefix_of_a_key_moves_it_and_separates_no_tag_or_bucket() {
        let mut rng = fastrand::Rng::with_seed(3);
        for _ in 0..5_000 {
            let (mut rules, key, database) = (rules(&mut rng), name(&mut rng, 8), database(&mut rng));
            let other = [&name(&mut rng, 3)[..], &key].concat();
            let share_slot = rules.hashed(&key) == rules.hashed(&other);
            rules.gather(&KeySet::Prefix(prefix_of(rules.hashed(&key)).into()), Origin::Automatic);
            assert_eq!(rules.slot(database, &key), ONLY_SLOT);
            assert!(!share_slot || rules.slot(database, &other) == ONLY_SLOT);
        }
    }

    #[test]
    fn sets_are_shown_as_arguments_that_redis_cli_reads() {
        let prefix = |text: &str| KeySet::Prefix(text.into());
        let sets = [prefix("rq:"), KeySet::Database(Namespace::new(2).unwrap()), prefix("a \"b\"\n")];
        assert_eq!(KeySet::arguments(&sets), r#"DATABASE 2 PREFIX "a \"b\"\n" rq:"#);
    }
}

//! Cluster metadata: named values that are gossiped to every node, regardless of partition ownership.
//!
//! Each is a causal value, like a layout. A write replaces the values that its node knew, and concurrent writes stay as
//! siblings until a later write has seen both.

use std::collections::BTreeMap;
use std::fmt;

use causal::{CausalContext, DotFun, Siblings};
use serde::{Deserialize, Serialize};

use crate::digest::{hash_of, mix};
use crate::id::{Actor, NodeId, next_gossip_dot};
use crate::operation::ByteString;

/// The maximum number of metadata names ever used. A deleted name still counts, as it keeps its causal context.
pub const MAX_DECISIONS: usize = 1_024;
/// The maximum length of a metadata name.
pub const MAX_DECISION_NAME_BYTES: usize = 256;
/// The maximum length of a metadata value.
pub const MAX_DECISION_BYTES: usize = 256 * 1024;
/// The maximum total size of all metadata names and values. A node that lacks one is sent all of them.
pub const MAX_DECISIONS_BYTES: usize = 1024 * 1024;

/// The cluster metadata: a gossiped map from names to sibling values.
///
/// ```
/// use replica::{Actor, Decisions, Incarnation, NodeId};
/// use uuid::Uuid;
///
/// let actor = |n| Actor { node: NodeId(Uuid::from_u128(n)), incarnation: Incarnation(1) };
/// let (mut here, mut there) = (Decisions::default(), Decisions::default());
/// here.decide(actor(1), b"colour", Some(b"red"))?;
/// there.decide(actor(2), b"colour", Some(b"blue"))?;
/// assert!(here.merge(&there) && there.merge(&here));
/// assert_eq!(here.digest(), there.digest());
/// assert_eq!(here.of(b"colour").count(), 2);
/// here.decide(actor(1), b"colour", Some(b"violet"))?;
/// there.merge(&here);
/// assert_eq!(there.of(b"colour").collect::<Vec<_>>(), [b"violet"]);
/// # Ok::<(), replica::Undecided>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decisions(BTreeMap<ByteString, Siblings<Actor, ByteString>>);

/// The reason why a metadata write was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undecided {
    /// The name is too long.
    Name(usize),
    /// The value is too long.
    Value(usize),
    /// Too many names have been used.
    TooMany,
    /// The total size would exceed the limit.
    TooMuch,
}

impl fmt::Display for Undecided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Undecided::Name(bytes) => write!(f, "the name has {bytes} bytes; the limit is {MAX_DECISION_NAME_BYTES}"),
            Undecided::Value(bytes) => write!(f, "the value has {bytes} bytes; the limit is {MAX_DECISION_BYTES}"),
            Undecided::TooMany => write!(f, "cluster metadata has used all {MAX_DECISIONS} names"),
            Undecided::TooMuch => write!(f, "cluster metadata is limited to {MAX_DECISIONS_BYTES} bytes in total"),
        }
    }
}

impl std::error::Error for Undecided {}

impl Decisions {
    /// Returns whether no name has ever been written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the names that have values, each with its values. Concurrent writes leave several.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], impl Iterator<Item = &[u8]>)> {
        let decided = self.0.iter().filter(|(_, siblings)| !siblings.is_empty());
        decided.map(|(name, siblings)| (name.0.as_slice(), siblings.values().map(|value| value.0.as_slice())))
    }

    /// Iterates over the values of a name.
    pub fn of(&self, name: &[u8]) -> impl Iterator<Item = &[u8]> {
        self.declared(name).map(|(_, value)| value)
    }

    /// Replaces the known values of a name with `value`, or deletes them if it is `None`.
    ///
    /// # Errors
    /// [`Undecided`] if a size limit would be exceeded. Nothing is changed then.
    pub fn decide(&mut self, actor: Actor, name: &[u8], value: Option<&[u8]>) -> Result<(), Undecided> {
        if name.len() > MAX_DECISION_NAME_BYTES {
            return Err(Undecided::Name(name.len()));
        }
        if let Some(value) = value.filter(|value| value.len() > MAX_DECISION_BYTES) {
            return Err(Undecided::Value(value.len()));
        }
        let name = ByteString::from(name);
        if self.0.len() >= MAX_DECISIONS && !self.0.contains_key(&name) {
            return Err(Undecided::TooMany);
        }
        let others: usize = self.0.iter().filter(|(known, _)| **known != name).map(|(name, it)| size(name, it)).sum();
        if value.is_some_and(|value| others + name.0.len() + value.len() > MAX_DECISIONS_BYTES) {
            return Err(Undecided::TooMuch);
        }
        let siblings = self.0.entry(name).or_default();
        let mut context = siblings.context().clone();
        let dot = next_gossip_dot(&context, actor);
        context.insert(dot);
        let live = value.map(|value| (dot, ByteString::from(value)));
        *siblings = Siblings::from_parts(DotFun::from_iter(live), context);
        Ok(())
    }

    /// Iterates over the values that nodes have [declared](crate::Cluster::declare) under a name.
    pub fn declared(&self, name: &[u8]) -> impl Iterator<Item = (NodeId, &[u8])> {
        let siblings = self.0.get(&ByteString::from(name)).into_iter();
        siblings.flat_map(|siblings| siblings.live().iter().map(|(dot, value)| (dot.actor.node, value.0.as_slice())))
    }

    /// Replaces the value that this actor's node has written under a name. The values of other nodes stay as siblings,
    /// so one name serves any number of nodes.
    pub(crate) fn declare(&mut self, actor: Actor, name: &[u8], value: Option<&[u8]>) -> Result<(), Undecided> {
        let name = ByteString::from(name);
        let others = self.0.get(&name).into_iter().flat_map(|siblings| siblings.live().iter());
        let others = others.filter(|(dot, _)| dot.actor.node != actor.node).map(|(dot, value)| (*dot, value.clone()));
        let others: Vec<_> = others.collect();
        self.decide(actor, &name.0, value)?;
        self.0.entry(name).and_modify(|siblings| {
            let own = siblings.live().iter().map(|(dot, value)| (*dot, value.clone()));
            *siblings = Siblings::from_parts(own.chain(others).collect(), siblings.context().clone());
        });
        Ok(())
    }

    /// Merges another node's metadata, and returns whether anything changed.
    ///
    /// Oversized names and values are skipped. Above the total limits every node keeps the smallest names, so that all
    /// converge.
    pub fn merge(&mut self, other: &Self) -> bool {
        let before = self.digest();
        self.merge_beyond_limits(other);
        let mut bytes: usize = self.0.iter().map(|(name, it)| size(name, it)).sum();
        while (bytes > MAX_DECISIONS_BYTES || self.0.len() > MAX_DECISIONS)
            && let Some((name, siblings)) = self.0.pop_last()
        {
            bytes -= size(&name, &siblings);
        }
        self.digest() != before
    }

    /// Merges another copy, and keeps all names, however many and large they are together.
    #[doc(hidden)]
    pub fn merge_beyond_limits(&mut self, other: &Self) {
        for (name, theirs) in &other.0 {
            let is_long = theirs.values().any(|value| value.0.len() > MAX_DECISION_BYTES);
            if !is_long && name.0.len() <= MAX_DECISION_NAME_BYTES {
                // This cannot fail: each writer has its own incarnation, so no dot names two values.
                let _ = self.0.entry(name.clone()).or_default().sync(theirs);
            }
        }
    }

    /// Drops a name with its causal context. A merge with a copy that still has the name brings it back.
    #[doc(hidden)]
    pub fn forget(&mut self, name: &[u8]) {
        self.0.remove(&ByteString::from(name));
    }

    /// Returns a number that changes with each write to a name.
    #[doc(hidden)]
    #[must_use]
    pub fn revision(&self, name: &[u8]) -> u64 {
        self.0.get(&ByteString::from(name)).map_or(0, |siblings| hash_of(&siblings.context().to_bytes()))
    }

    /// Returns a digest that is equal for equal metadata, and 0 if no name has ever been written.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.0.iter().fold(0, |digest, (name, siblings)| {
            let live: CausalContext<Actor> = siblings.dots().copied().collect();
            let bytes = [siblings.context().to_bytes(), live.to_bytes()].concat();
            mix(digest ^ hash_of(&name.0) ^ mix(hash_of(&bytes)))
        })
    }
}

/// The size of a name and its values.
fn size(name: &ByteString, siblings: &Siblings<Actor, ByteString>) -> usize {
    name.0.len() + siblings.values().map(|value| value.0.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::{
        Decisions, MAX_DECISION_BYTES, MAX_DECISION_NAME_BYTES, MAX_DECISIONS, MAX_DECISIONS_BYTES, Undecided,
    };
    use crate::id::{Actor, Incarnation, NodeId};
    use uuid::Uuid;

    fn actor(n: u128) -> Actor {
        Actor { node: NodeId(Uuid::from_u128(n)), incarnation: Incarnation(1) }
    }

    #[test]
    fn deleted_metadata_value_is_not_resurrected_by_merging_a_stale_copy() {
        let mut here = Decisions::default();
        here.decide(actor(1), b"a", Some(b"x")).expect("there is room");
        let stale = here.clone();
        here.decide(actor(1), b"a", None).expect("there is room");
        assert!(!here.merge(&stale));
        assert_eq!((here.of(b"a").count(), here.iter().count()), (0, 0));
        assert!(!here.is_empty() && here.digest() != stale.digest());
    }

    #[test]
    fn metadata_limits_apply_to_local_writes_and_to_merges() {
        let mut here = Decisions::default();
        assert_eq!(here.decide(actor(1), &[0; MAX_DECISION_NAME_BYTES + 1], None), Err(Undecided::Name(257)));
        let long = vec![0; MAX_DECISION_BYTES + 1];
        assert_eq!(here.decide(actor(1), b"a", Some(&long)), Err(Undecided::Value(long.len())));
        for number in 0..MAX_DECISIONS {
            here.decide(actor(1), &number.to_le_bytes(), Some(b"x")).expect("there is room");
        }
        assert_eq!(here.decide(actor(1), b"one more", Some(b"x")), Err(Undecided::TooMany));
        let mut other = Decisions::default();
        other.decide(actor(2), &[0xff; 9], Some(b"x")).expect("there is room");
        assert!(!here.merge(&other));
        assert!(other.merge(&here) && other.0.len() == MAX_DECISIONS);
        assert_eq!(here.digest(), other.digest());
    }

    #[test]
    fn metadata_merge_over_the_size_limit_keeps_the_names_that_sort_first_on_both_nodes() {
        let long = vec![7; MAX_DECISION_BYTES];
        let decided = |by: u128, names: &[&[u8]]| {
            let mut all = Decisions::default();
            names.iter().for_each(|name| all.decide(actor(by), name, Some(&long)).expect("there is room"));
            all
        };
        let mut here = decided(1, &[b"a", b"c", b"e"]);
        let mut there = decided(2, &[b"b", b"d"]);
        assert_eq!(here.decide(actor(1), b"x", Some(&long)), Err(Undecided::TooMuch), "there are the names as well");
        assert_eq!(here.decide(actor(1), b"a", Some(&long)), Ok(()), "one takes the place of another");
        let stale = there.clone();
        assert!(there.merge(&here) && here.merge(&stale));
        assert_eq!(here, there);
        assert_eq!(here.iter().map(|(name, _)| name).collect::<Vec<_>>(), [b"a", b"b", b"c"]);
        assert!(MAX_DECISIONS_BYTES < 4 * long.len() + 4 && !here.merge(&stale), "what has gone does not come back");
    }

    #[test]
    fn metadata_merge_over_the_entry_limit_keeps_the_names_that_sort_first_on_both_nodes() {
        let full = |by: u128| {
            let mut all = Decisions::default();
            for number in 0..MAX_DECISIONS as u32 {
                let name = format!("{:05}", u128::from(number) * 2 + by);
                all.decide(actor(by + 1), name.as_bytes(), Some(b"x")).expect("there is room");
            }
            all
        };
        let (mut here, mut there) = (full(0), full(1));
        let before = here.clone();
        assert!(here.merge(&there) && there.merge(&before));
        assert_eq!((here.0.len(), here.digest()), (MAX_DECISIONS, there.digest()));
        assert_eq!(here, there);
        assert!(!here.merge(&there) && !here.merge(&before), "what has gone does not come back");
        assert_eq!(here.of(b"01023").count() + here.of(b"01024").count(), 1);
    }

    #[test]
    fn write_after_gossip_of_the_greatest_counter_replaces_the_value_on_all_nodes() {
        let greatest = crate::Dot::new(actor(1), causal::MAX_COUNTER);
        let siblings = causal::Siblings::from_parts(
            [(greatest, "old".into())].into_iter().collect(),
            [greatest].into_iter().collect(),
        );
        let mut there = Decisions([("name".into(), siblings)].into());
        let mut here = there.clone();
        for value in [b"one", b"two"] {
            here.decide(actor(1), b"name", Some(value)).unwrap();
            assert!(there.merge(&here) && there.of(b"name").eq([value]));
        }
    }
}

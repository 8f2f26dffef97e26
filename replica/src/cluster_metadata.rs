//! What an application has decided for the whole cluster: values by name, told by gossip to every node, whoever owns
//! what.
//!
//! Each is a causal value, as a layout is: what is decided replaces what its node knew, and what two nodes decide at
//! once is kept side by side until one more decision has seen both.

use std::collections::BTreeMap;
use std::fmt;

use causal::{CausalContext, DotFun, Siblings};
use serde::{Deserialize, Serialize};

use crate::digest::{hash_of, mix};
use crate::id::{Actor, Dot};
use crate::operation::ByteString;

/// How many names may ever have been used: each keeps what it has seen, even when nothing is decided under it any more.
pub const MAX_DECISIONS: usize = 1_024;
/// The longest name.
pub const MAX_DECISION_NAME_BYTES: usize = 256;
/// The longest value.
pub const MAX_DECISION_BYTES: usize = 256 * 1024;
/// How much names and values may come to, all together: whoever lacks one is told all.
pub const MAX_DECISIONS_BYTES: usize = 1024 * 1024;

/// The decisions that hold.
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

/// Why something was not decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undecided {
    /// The name is too long.
    Name(usize),
    /// The value is too long.
    Value(usize),
    /// Too many names have been used.
    TooMany,
    /// It would be too much, together with the rest.
    TooMuch,
}

impl fmt::Display for Undecided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Undecided::Name(bytes) => write!(f, "a name of {bytes} bytes: at most {MAX_DECISION_NAME_BYTES}"),
            Undecided::Value(bytes) => write!(f, "a value of {bytes} bytes: at most {MAX_DECISION_BYTES}"),
            Undecided::TooMany => write!(f, "{MAX_DECISIONS} names have been used, and there can be no others"),
            Undecided::TooMuch => write!(f, "all that is decided may take {MAX_DECISIONS_BYTES} bytes"),
        }
    }
}

impl std::error::Error for Undecided {}

impl Decisions {
    /// Has nothing ever been decided?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Names under which something is decided, each with what: several values if they were decided at once.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], impl Iterator<Item = &[u8]>)> {
        let of = |siblings: &'_ Siblings<Actor, ByteString>| siblings.live().iter().len() > 0;
        let decided = self.0.iter().filter(move |(_, siblings)| of(siblings));
        decided.map(|(name, siblings)| (name.0.as_slice(), siblings.live().iter().map(|(_, value)| value.0.as_slice())))
    }

    /// What is decided under a name.
    pub fn of(&self, name: &[u8]) -> impl Iterator<Item = &[u8]> {
        let siblings = self.0.get(&ByteString::from(name)).into_iter();
        siblings.flat_map(|siblings| siblings.live().iter().map(|(_, value)| value.0.as_slice()))
    }

    /// Puts a value, or none, in the place of those that are here.
    ///
    /// # Errors
    /// [`Undecided`]; nothing is changed.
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
        let dot = Dot { actor, counter: context.max(&actor).saturating_add(1) };
        context.insert(dot);
        let live = value.map(|value| (dot, ByteString::from(value)));
        *siblings = Siblings::from_parts(DotFun::from_iter(live), context);
        Ok(())
    }

    /// Takes over what others have decided; says whether that changed anything. What is over the limits is passed over:
    /// of more than there may be, all nodes keep the smallest names, so that they end up with the same.
    pub fn merge(&mut self, other: &Self) -> bool {
        let before = self.digest();
        for (name, theirs) in &other.0 {
            let is_long = theirs.live().iter().any(|(_, value)| value.0.len() > MAX_DECISION_BYTES);
            if !is_long && name.0.len() <= MAX_DECISION_NAME_BYTES {
                // One decision is never two: whoever decides has an incarnation of its own.
                let _ = self.0.entry(name.clone()).or_default().sync(theirs);
            }
        }
        let mut bytes: usize = self.0.iter().map(|(name, it)| size(name, it)).sum();
        while (bytes > MAX_DECISIONS_BYTES || self.0.len() > MAX_DECISIONS)
            && let Some((name, siblings)) = self.0.pop_last()
        {
            bytes -= size(&name, &siblings);
        }
        self.digest() != before
    }

    /// Tells them apart: what is the same has the same digest; 0 if nothing has ever been decided.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.0.iter().fold(0, |digest, (name, siblings)| {
            let live: CausalContext<Actor> = siblings.dots().copied().collect();
            let bytes = [siblings.context().to_bytes(), live.to_bytes()].concat();
            mix(digest ^ hash_of(&name.0) ^ mix(hash_of(&bytes)))
        })
    }
}

/// What a name takes, with what is decided under it.
fn size(name: &ByteString, siblings: &Siblings<Actor, ByteString>) -> usize {
    name.0.len() + siblings.live().iter().map(|(_, value)| value.0.len()).sum::<usize>()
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
    fn what_is_taken_back_does_not_come_back_from_who_has_not_heard() {
        let mut here = Decisions::default();
        here.decide(actor(1), b"a", Some(b"x")).expect("there is room");
        let late = here.clone();
        here.decide(actor(1), b"a", None).expect("there is room");
        assert!(!here.merge(&late));
        assert_eq!((here.of(b"a").count(), here.iter().count()), (0, 0));
        assert!(!here.is_empty() && here.digest() != late.digest());
    }

    #[test]
    fn limits_hold_for_what_is_decided_and_for_what_others_say() {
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
    fn what_two_sides_of_a_cut_have_decided_may_be_too_much_together() {
        let long = vec![7; MAX_DECISION_BYTES];
        let decided = |by: u128, names: &[&[u8]]| {
            let mut all = Decisions::default();
            names.iter().for_each(|name| all.decide(actor(by), name, Some(&long)).expect("there is room"));
            all
        };
        let (mut here, mut there) = (decided(1, &[b"a", b"c", b"e"]), decided(2, &[b"b", b"d"]));
        assert_eq!(here.decide(actor(1), b"x", Some(&long)), Err(Undecided::TooMuch), "there are the names as well");
        assert_eq!(here.decide(actor(1), b"a", Some(&long)), Ok(()), "one takes the place of another");
        let late = there.clone();
        assert!(there.merge(&here) && here.merge(&late));
        assert_eq!(here, there);
        assert_eq!(here.iter().map(|(name, _)| name).collect::<Vec<_>>(), [b"a", b"b", b"c"]);
        assert!(MAX_DECISIONS_BYTES < 4 * long.len() + 4 && !here.merge(&late), "what has gone does not come back");
    }

    #[test]
    fn nodes_that_have_decided_too_much_between_them_keep_the_same() {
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
}

//! [`NodeId`], the identity of a node.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use causal::{ActorBytes, DecodeError, Dot, Hlc, Reader};
use xxhash_rust::xxh3::xxh3_64;

use crate::kernel::renaming::Renaming;
use crate::{ItemBytes, KeyBytes, PathSegment};

/// The identity of a node of a [`Tree`](crate::Tree). It is equal at all replicas and stays valid.
///
/// A default node that 0.4.0 has stored too has two ids. The tree accepts both, and reports that of 0.4.0.
///
/// It prints and parses as 16 hexadecimal digits, and can be a key or a value of other replicated types.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub(super) u64);

/// Returns a number that identifies a write, and survives the renaming of its dot by a rebase or an undo.
///
/// A replica that was rolled back mints a dot again, so the time and the destination count too.
pub(super) fn write_hash<A: ActorBytes>(dot: &Dot<A>, at: Hlc, parent: Option<NodeId>, position: &[i64]) -> u64 {
    let mut bytes = Vec::new();
    dot.actor.write(&mut bytes);
    dot.counter.write_key(&mut bytes);
    at.0.write_key(&mut bytes);
    parent.write_key(&mut bytes);
    position.iter().for_each(|digit| digit.write_key(&mut bytes));
    xxh3_64(&bytes)
}

impl NodeId {
    pub(super) fn renamed<A>(self, renaming: &Renaming<A>) -> Self {
        renaming.nodes.get(&self.0).map_or(self, |new| Self(*new))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({self})")
    }
}

impl FromStr for NodeId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// Eight bytes, big endian.
impl ItemBytes for NodeId {
    const NAME: &'static str = "node-id";

    fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
        self.write_key(out);
    }

    fn read_item(before: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = Self::read_key(from)?;
        if before.is_some_and(|before| *before >= id) {
            return Err(from.refuse(causal::Reason::NotCanonical));
        }
        Ok(id)
    }
}

impl KeyBytes for NodeId {
    fn write_key(&self, out: &mut Vec<u8>) {
        self.0.write_key(out);
    }

    fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        u64::read_key(from).map(Self)
    }

    fn path_segment(&self) -> PathSegment {
        PathSegment::Name(self.to_string())
    }
}

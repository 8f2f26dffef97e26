//! Merkle trees: each partition has a hash tree over its keys. Replicas with equal clocks must have equal trees.
//!
//! Keys are hashed into [`LEAVES`] leaves. A leaf's digest is the XOR of its keys' contributions, an inner node's is
//! the XOR of its leaves, and the root's is the XOR of all. An update therefore takes constant time, and a difference
//! is found in three steps (`core/anti_entropy/merkle.rs`).
//!
//! Dynamo compares these trees to find the writes that a replica has missed (section 4.7). Here the clocks find those, at less cost.
//! The trees find what clocks cannot: a record that a disk has lost or changed.

use crate::digest::{hash_of, mix};

/// The number of leaves of a hash tree.
pub const LEAVES: usize = 1_024;
/// The number of leaves per inner node of a hash tree, and of inner nodes under the root.
pub const FANOUT: usize = 32;
const _: () = assert!(LEAVES == FANOUT * FANOUT && LEAVES.is_power_of_two(), "the tree has two full levels");

/// A Merkle tree of the digests of a partition's keys.
///
/// ```
/// use replica::HashTree;
///
/// let (mut here, mut there) = (HashTree::new(), HashTree::new());
/// here.replace(b"cart", 0, 0xd1); // a key that had nothing has cells of this digest now
/// assert_ne!(here.root(), there.root());
/// there.replace(b"cart", 0, 0xd1);
/// assert_eq!(here, there);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(alias = "MerkleTree")]
pub struct HashTree {
    leaves: Box<[u64]>,
    root: u64,
}

impl Default for HashTree {
    fn default() -> Self {
        Self::new()
    }
}

impl HashTree {
    /// Creates the tree of an empty partition. It takes 8 KiB.
    #[must_use]
    pub fn new() -> Self {
        Self { leaves: vec![0; LEAVES].into_boxed_slice(), root: 0 }
    }

    /// Updates the digest of a key. A key without cells has the digest 0. O(1).
    pub fn replace(&mut self, key: &[u8], before: u64, after: u64) {
        self.replace_hashed(hash_of(key), before, after);
    }

    /// As [`HashTree::replace`], given the key's hash.
    pub(crate) fn replace_hashed(&mut self, hash: u64, before: u64, after: u64) {
        let change = contribution(hash, before) ^ contribution(hash, after);
        self.leaves[leaf_of_hash(hash)] ^= change;
        self.root ^= change;
    }

    /// Returns the digest of all keys. O(1).
    #[must_use]
    pub fn root(&self) -> u64 {
        self.root
    }

    /// Returns the digests of the inner nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<u64> {
        self.leaves.chunks(FANOUT).map(|leaves| leaves.iter().fold(0, |digest, leaf| digest ^ leaf)).collect()
    }

    /// Returns the digests of an inner node's leaves, or an empty slice if there is no such node.
    #[must_use]
    pub fn leaves_of(&self, node: usize) -> &[u64] {
        self.leaves.chunks(FANOUT).nth(node).unwrap_or(&[])
    }
}

fn contribution(hash: u64, digest: u64) -> u64 {
    if digest == 0 { 0 } else { mix(hash ^ digest.rotate_left(17)) }
}

/// By the leading bits, so that a leaf is a range in the order of the keys.
fn leaf_of_hash(hash: u64) -> usize {
    (hash >> (u64::BITS - LEAVES.trailing_zeros())) as usize
}

/// The first 48-bit hash of a leaf.
pub(crate) fn first_hash_of(leaf: usize) -> u64 {
    debug_assert!(leaf <= LEAVES, "a leaf is in the tree, or marks its end");
    (leaf as u64) << (48 - LEAVES.trailing_zeros())
}

#[cfg(test)]
mod tests {
    use super::{FANOUT, HashTree, LEAVES, first_hash_of, leaf_of_hash};
    use crate::record::key_hash;

    #[test]
    fn one_differing_key_changes_exactly_one_inner_node_and_one_leaf() {
        let (mut here, mut there) = (HashTree::new(), HashTree::new());
        for n in 0..10_000_u64 {
            here.replace(&n.to_be_bytes(), 0, n + 1);
            there.replace(&n.to_be_bytes(), 0, n + 1);
        }
        assert_eq!(here, there);
        there.replace(&7_u64.to_be_bytes(), 8, 0);
        let differing: Vec<usize> = (0..FANOUT).filter(|node| here.nodes()[*node] != there.nodes()[*node]).collect();
        let [node] = differing[..] else { panic!("one node differs: {differing:?}") };
        let leaves: Vec<usize> =
            (0..FANOUT).filter(|leaf| here.leaves_of(node)[*leaf] != there.leaves_of(node)[*leaf]).collect();
        let [leaf] = leaves[..] else { panic!("one leaf differs: {leaves:?}") };
        let leaf = node * FANOUT + leaf;
        let hash = key_hash(&7_u64.to_be_bytes()).0;
        assert!(first_hash_of(leaf) <= hash && (leaf + 1 == LEAVES || hash < first_hash_of(leaf + 1)));
        assert_eq!(leaf_of_hash(crate::digest::hash_of(&7_u64.to_be_bytes())), leaf);
        assert!(there.leaves_of(FANOUT).is_empty());
    }
}

//! Consistent hashing: spreads the partitions over the nodes, so that a change of the members moves few of them.
//!
//! A key's hash names one of 1,024 fixed partitions (`key_hash.rs`). For each partition, every node has a score, which is a hash of
//! the two. The `N` nodes with the greatest scores own it. So a new node takes over only the partitions in which it outranks an owner.
//!
//! Dynamo gives each node several positions on a ring, and a key belongs to the next `N` nodes after its hash. The scores here are
//! rendezvous hashing (Thaler and Ravishankar 1998), which needs no ring to agree on. Fixed partitions are Dynamo's third strategy
//! (section 6.2).
//!
//! The scores decide only until a layout is committed. That is planned by capacity and zone (`placement.rs`). The scores then break
//! its ties, and still choose the stand-ins.

use crate::digest::{hash_of, mix};
use crate::id::{NodeId, PartitionId};

/// Returns the score of a node for a partition.
pub(crate) fn rendezvous_score(node: NodeId, partition: PartitionId) -> u64 {
    mix(hash_of(node.0.as_bytes()) ^ mix(u64::from(partition.number()) + 1))
}

/// Returns the nodes by their scores for a partition, the greatest first.
pub(crate) fn ranked(nodes: &[NodeId], partition: PartitionId) -> Vec<NodeId> {
    let mut order: Vec<(u64, NodeId)> = nodes.iter().map(|node| (rendezvous_score(*node, partition), *node)).collect();
    order.sort_unstable_by(|x, y| y.cmp(x));
    order.into_iter().map(|(_, node)| node).collect()
}

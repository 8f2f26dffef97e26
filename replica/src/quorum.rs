//! Quorums and receipts: the nodes that must take part in a request, and those that did.
//!
//! A *sloppy* quorum (Dynamo, section 4.6) uses the live nodes: the highest-ranked live node that is no owner stands in
//! for each unreachable owner (`layout/sloppy_quorum.rs`).
//! If owners and stand-ins together are fewer than `R` or `W`, those are enough. A *strict* quorum
//! uses only owners. A stand-in that has no data for a key never counts as an answer to a read.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::id::{NodeId, PartitionId};

/// The nodes involved in one request. They rarely need an allocation.
pub(crate) type Nodes = SmallVec<[NodeId; 5]>;

/// The number of nodes that must take part before a request is answered.
///
/// ```
/// use replica::{Quorum, QuorumKind};
///
/// let quorum = Quorum { nodes: Some(2), owners: Some(1), ..Quorum::default() }; // W 2 PW 1, or R 2 PR 1
/// assert_eq!(quorum.kind, QuorumKind::Sloppy);
/// assert_eq!(Quorum::strict(2).kind, QuorumKind::Strict);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedQuorum", into = "EncodedQuorum")]
pub struct Quorum {
    /// The number of nodes that must answer a read or hold a write (R, W). The default is a majority of the owners.
    pub nodes: Option<u8>,
    /// The number of those that must be owners (PR, PW). The default is 0.
    pub owners: Option<u8>,
    /// The number of those that must hold a write on disk (DW). By default the nodes' durability settings decide.
    pub on_disk: Option<u8>,
    /// Whether stand-ins count in place of unreachable owners.
    pub kind: QuorumKind,
    /// Whether a read that finds differing replicas writes its result back to a quorum before it answers. No later read
    /// with an overlapping quorum then returns an older value (Attiya, Bar-Noy, Dolev 1995).
    #[doc(alias = "read_repair")]
    pub write_back: bool,
    /// The owners that coordinate the request and count towards its quorum.
    pub locality: Locality,
}

/// The owners that coordinate a request and count towards its quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Locality {
    /// All owners. A key has one coordinator in the cluster.
    #[default]
    Cluster,
    /// The owners in the zone of the node that is asked, or in another zone if none of those is reachable. A key has one
    /// coordinator in each zone, and the other zones receive a write asynchronously.
    Zone,
}

/// A partition and a locality, which together determine a request's coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub(crate) partition: PartitionId,
    /// Whether the request uses all owners, or only those in one zone.
    pub(crate) locality: Locality,
}

impl Route {
    pub(crate) fn both(partition: PartitionId) -> [Self; 2] {
        [Locality::Cluster, Locality::Zone].map(|locality| Self { partition, locality })
    }

    /// Returns the partition's route with the other locality.
    pub(crate) fn other(self) -> Self {
        Self { locality: if self.locality == Locality::Zone { Locality::Cluster } else { Locality::Zone }, ..self }
    }
}

impl From<PartitionId> for Route {
    fn from(partition: PartitionId) -> Self {
        Self { partition, locality: Locality::Cluster }
    }
}

/// The encoding of a [`Quorum`]. The locality is part of the kind, so that [`Locality::Cluster`] adds no bytes.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Quorum")]
struct EncodedQuorum {
    /// R or W; `None` for a majority.
    nodes: Option<u8>,
    /// PR or PW: how many of the nodes must be owners.
    owners: Option<u8>,
    /// DW: how many of the nodes must hold a write on disk.
    on_disk: Option<u8>,
    /// Sloppy or strict, and whether limited to one zone.
    kind: EncodedKind,
    /// Whether a read repairs a quorum before it answers.
    write_back: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "QuorumKind")]
enum EncodedKind {
    Sloppy,
    Strict,
    SloppyInZone,
    StrictInZone,
}

impl From<Quorum> for EncodedQuorum {
    fn from(Quorum { nodes, owners, on_disk, kind, write_back, locality }: Quorum) -> Self {
        let kind = match (kind, locality) {
            (QuorumKind::Sloppy, Locality::Cluster) => EncodedKind::Sloppy,
            (QuorumKind::Strict, Locality::Cluster) => EncodedKind::Strict,
            (QuorumKind::Sloppy, Locality::Zone) => EncodedKind::SloppyInZone,
            (QuorumKind::Strict, Locality::Zone) => EncodedKind::StrictInZone,
        };
        Self { nodes, owners, on_disk, kind, write_back }
    }
}

impl From<EncodedQuorum> for Quorum {
    fn from(EncodedQuorum { nodes, owners, on_disk, kind, write_back }: EncodedQuorum) -> Self {
        let (kind, locality) = match kind {
            EncodedKind::Sloppy => (QuorumKind::Sloppy, Locality::Cluster),
            EncodedKind::Strict => (QuorumKind::Strict, Locality::Cluster),
            EncodedKind::SloppyInZone => (QuorumKind::Sloppy, Locality::Zone),
            EncodedKind::StrictInZone => (QuorumKind::Strict, Locality::Zone),
        };
        Self { nodes, owners, on_disk, kind, write_back, locality }
    }
}

/// The choice between a sloppy and a strict quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuorumKind {
    /// Owners and stand-ins count. Fewer nodes are enough if no more are reachable.
    #[default]
    Sloppy,
    /// Only owners count, and the full number is required.
    Strict,
}

impl Quorum {
    /// Creates a sloppy quorum of this many nodes.
    #[must_use]
    pub fn of(nodes: u8) -> Self {
        Self { nodes: Some(nodes), ..Self::default() }
    }

    /// Creates a strict quorum of this many owners.
    #[must_use]
    pub fn strict(owners: u8) -> Self {
        Self { nodes: Some(owners), kind: QuorumKind::Strict, ..Self::default() }
    }

    pub(crate) fn need(self, majority: u8) -> QuorumCounts {
        debug_assert!(majority > 0, "a majority has at least one node");
        let nodes = self.nodes.unwrap_or(majority).max(1);
        let is_strict = self.kind == QuorumKind::Strict;
        let owners = if is_strict { nodes } else { 0 };
        QuorumCounts {
            is_strict,
            nodes,
            owners: self.owners.unwrap_or(0).max(owners),
            on_disk: self.on_disk.unwrap_or(0),
            write_back: self.write_back,
            locality: self.locality,
        }
    }
}

/// A quorum in numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QuorumCounts {
    /// R or W: how many nodes must answer a read or hold a write.
    pub(crate) nodes: u8,
    /// PR or PW: how many of the nodes must be owners.
    pub(crate) owners: u8,
    /// DW: how many of the nodes must hold a write on disk.
    pub(crate) on_disk: u8,
    /// Whether the quorum is strict rather than sloppy: only owners count, also towards `on_disk`.
    pub(crate) is_strict: bool,
    /// Whether a read repairs a quorum before it answers.
    pub(crate) write_back: bool,
    /// Whether all owners count, or only those in one zone.
    pub(crate) locality: Locality,
}

impl QuorumCounts {
    /// Any one node.
    pub(crate) const ANY_NODE: QuorumCounts = QuorumCounts {
        nodes: 1,
        owners: 0,
        on_disk: 0,
        is_strict: false,
        write_back: false,
        locality: Locality::Cluster,
    };

    pub(crate) fn max_count(self) -> u8 {
        self.nodes.max(self.owners).max(self.on_disk)
    }
}

/// The state of a request's quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumState {
    /// Enough have taken part.
    Reached,
    /// Not yet.
    Waiting,
    /// Too few nodes are left to reach the quorum.
    Impossible,
}

/// The durability level at which a node holds a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AckLevel {
    /// The write is applied and submitted to the disk.
    Memory,
    /// The write is on disk.
    Disk,
}

/// The role in which a node took part in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// An owner of the partition.
    Owner,
    /// A stand-in for an unreachable owner.
    StandIn,
}

/// A node that took part in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The node.
    pub node: NodeId,
    /// Its role.
    pub part: Part,
    /// The level at which it holds a write; [`AckLevel::Memory`] for a read.
    pub medium: AckLevel,
}

/// The nodes that had taken part in a request when it was answered. Others may have done so since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The nodes, in the order of their answers.
    pub holders: Vec<Holder>,
}

impl Receipt {
    /// The receipt of a read by a single owner.
    pub(crate) fn read_by(owner: NodeId) -> Self {
        Self { holders: vec![Holder { node: owner, part: Part::Owner, medium: AckLevel::Memory }] }
    }

    /// Adds the nodes of another receipt, without duplicates. O(holders x holders).
    pub fn add(&mut self, other: &Receipt) {
        other.holders.iter().for_each(|holder| self.record(*holder));
    }

    /// Iterates over the nodes that took part in this role.
    pub fn nodes(&self, part: Part) -> impl Iterator<Item = NodeId> + '_ {
        self.holders.iter().filter(move |holder| holder.part == part).map(|holder| holder.node)
    }

    /// Returns the number of nodes that hold the write on disk.
    #[must_use]
    pub fn on_disk(&self) -> usize {
        self.holders.iter().filter(|holder| holder.medium == AckLevel::Disk).count()
    }

    /// Records an acknowledgement. A second one from the same node may raise its level.
    pub(crate) fn record(&mut self, holder: Holder) {
        match self.holders.iter_mut().find(|known| known.node == holder.node) {
            Some(known) => known.medium = known.medium.max(holder.medium),
            None => self.holders.push(holder),
        }
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.holders.iter().any(|holder| holder.node == node)
    }

    pub(crate) fn all(&self) -> Nodes {
        self.holders.iter().map(|holder| holder.node).collect()
    }
}

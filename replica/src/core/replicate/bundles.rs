//! Collects the items for each node until the shell takes them as [bundles](Bundle), and knows which partitions may use
//! them: those that this node owns, that are not moving, and whose reachable owners all read bundles.

mod replies;
mod routes;

use std::collections::BTreeSet;

use crate::core::Action;
use crate::id::{Actor, NodeId, PartitionId};
use crate::layout::MAX_REPLICAS;
use crate::message::Message;
use crate::pack::ActorTable;
use crate::pack::bundle::BundlePacker;
use crate::pack::delta::DeltaPacker;

/// A larger delta or request is a message of its own.
pub(in crate::core) const MAX_ITEM_BYTES: usize = 16 * 1024;
/// Bundles end when one has this size, so that none reaches the 64 KiB at which a server treats a message as bulk.
const FULL_BYTES: usize = 24 * 1024;
/// The longest bundle with a larger item.
const MAX_BYTES: usize = 56 * 1024;
/// A table with more actors is not kept for the next bundles.
const KEPT_ACTORS: usize = 3;

/// The index of a member in [`Bundles::members`].
pub(in crate::core) type MemberIndex = u16;

/// The owners of a partition. Each is known by its position in the preference list.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Owners {
    members: [MemberIndex; MAX_REPLICAS as usize],
    count: u8,
    /// The position of this node.
    pub(in crate::core) own: u8,
    /// One bit for each that is reachable.
    pub(in crate::core) alive: u16,
    pub(in crate::core) majority: u8,
    /// The number of reachable owners whose acknowledgements can be expected.
    pub(in crate::core) unimpaired: u8,
    coordinator: u8,
}

impl Owners {
    /// Returns the position of the coordinator.
    pub(in crate::core) fn coordinator(&self) -> u8 {
        self.coordinator
    }

    pub(in crate::core) fn member(&self, position: u8) -> MemberIndex {
        self.members[usize::from(position)]
    }

    #[inline]
    pub(in crate::core) fn position(&self, member: MemberIndex) -> Option<u8> {
        (0..self.count).find(|position| self.member(*position) == member)
    }

    /// Returns whether the owner at this position is reachable.
    #[inline]
    pub(in crate::core) fn is_alive(&self, position: u8) -> bool {
        self.alive & 1 << position != 0
    }

    /// Iterates over the positions of the other owners, reachable or not.
    pub(in crate::core) fn others(&self) -> impl Iterator<Item = u8> + use<> {
        let own = self.own;
        (0..self.count).filter(move |position| *position != own)
    }
}

/// A member of the cluster, with the items that wait to be sent to it.
#[derive(Debug)]
pub(in crate::core) struct Member {
    pub(in crate::core) actor: Actor,
    reads_bundles: bool,
    pub(in crate::core) bundle: BundlePacker,
}

/// A partition's use of bundles.
#[derive(Debug)]
struct PartitionRoute {
    /// `None` if the partition may not use bundles.
    owners: Option<Owners>,
    /// The [`Bundles::generation`] of its last delta or request.
    last_generation: u64,
}

/// The unsent bundles of a core, and their routes.
#[derive(Debug, Default)]
pub(in crate::core) struct Bundles {
    /// The nodes that read bundles.
    readers: BTreeSet<NodeId>,
    /// The current members, in the order of their ids. Empty if none reads bundles.
    pub(in crate::core) members: Vec<Member>,
    /// The members for which there are items.
    open: Vec<MemberIndex>,
    /// By partition number.
    partitions: Vec<PartitionRoute>,
    /// Counts how often the bundles have ended.
    generation: u64,
    /// `None` only while a write has it.
    pub(in crate::core) delta: Option<Box<DeltaPacker>>,
}

impl Bundles {
    #[inline]
    pub(in crate::core) fn owners(&self, partition: PartitionId) -> Option<Owners> {
        self.partitions.get(usize::from(partition.number()))?.owners
    }

    #[inline]
    pub(in crate::core) fn index_of(&self, node: NodeId) -> Option<MemberIndex> {
        let index = self.members.binary_search_by_key(&node, |member| member.actor.node).ok()?;
        Some(index as MemberIndex)
    }

    #[inline]
    pub(in crate::core) fn node(&self, member: MemberIndex) -> NodeId {
        self.members[usize::from(member)].actor.node
    }

    /// Returns a number that changes whenever bundles are sent.
    #[inline]
    pub(in crate::core) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether an item for a member can be added outside a turn, where a full bundle could not be sent.
    #[inline]
    pub(in crate::core) fn has_room(&self, member: MemberIndex) -> bool {
        self.members[usize::from(member)].bundle.len() < FULL_BYTES
    }

    /// Returns whether an item of this size fits into any bundle now. One over [`MAX_ITEM_BYTES`] does while they are short.
    #[inline]
    pub(in crate::core) fn can_take(&self, item_bytes: usize) -> bool {
        let longest = || self.open.iter().map(|member| self.members[usize::from(*member)].bundle.len()).max();
        item_bytes <= MAX_ITEM_BYTES || longest().unwrap_or(0) + item_bytes <= MAX_BYTES
    }

    /// Adds a delta, request or clock for a member. One that reads no bundles is an unreachable owner, and gets nothing.
    #[inline]
    pub(in crate::core) fn add(
        &mut self,
        member: MemberIndex,
        partition: PartitionId,
        add: impl FnOnce(&mut BundlePacker, &mut DeltaPacker),
    ) {
        self.partitions[usize::from(partition.number())].last_generation = self.generation;
        let Member { bundle, reads_bundles: true, .. } = &mut self.members[usize::from(member)] else { return };
        if bundle.len() == 0 {
            self.open.push(member);
        }
        add(bundle, self.delta.get_or_insert_default());
    }

    /// Sends all bundles if any is full.
    #[inline]
    pub(in crate::core) fn send_if_full(&mut self, out: &mut Vec<Action>) {
        if self.open.iter().any(|member| self.members[usize::from(*member)].bundle.len() >= FULL_BYTES) {
            self.send(out);
        }
    }

    /// Sends all bundles if they have a delta or request of this partition, which no later message may overtake.
    #[inline]
    pub(in crate::core) fn send_before(&mut self, partition: PartitionId, out: &mut Vec<Action>) {
        if !self.open.is_empty() && self.partitions[usize::from(partition.number())].last_generation == self.generation
        {
            self.send(out);
        }
    }

    /// Sends all bundles. They end together, because they share their table of actors.
    pub(in crate::core) fn send(&mut self, out: &mut Vec<Action>) {
        if self.open.is_empty() {
            return;
        }
        let actors = &mut self.delta.get_or_insert_default().actors;
        for index in self.open.drain(..) {
            let Member { actor, bundle, .. } = &mut self.members[usize::from(index)];
            if let Some(bundle) = bundle.take(actors) {
                out.push(Action::Send(actor.node, Message::Bundle(bundle)));
            }
        }
        if actors.actors().len() > KEPT_ACTORS {
            *actors = ActorTable::default();
        }
        self.generation += 1;
    }
}

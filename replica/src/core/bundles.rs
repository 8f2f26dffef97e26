//! Collects the items for each node until the shell takes them as [bundles](Bundle), and knows which partitions may use
//! them: those that this node owns, that are not moving, and whose reachable owners all read bundles.

mod receive;
mod replies;
mod routes;

use std::collections::BTreeSet;

use crate::core::{Action, Core};
use crate::id::{Actor, NodeId, PartitionId};
use crate::layout::MAX_REPLICAS;
use crate::message::Message;
use crate::pack::ActorTable;
use crate::pack::bundle::BundlePacker;
use crate::pack::delta::DeltaPacker;

/// A larger delta or request is a message of its own.
pub(super) const MAX_ITEM_BYTES: usize = 16 * 1024;
/// Bundles end when one has this size, so that none reaches the 64 KiB at which a server treats a message as bulk.
const FULL_BYTES: usize = 24 * 1024;
/// The longest bundle with a larger item.
const MAX_BYTES: usize = 56 * 1024;
/// A table with more actors is not kept for the next bundles.
const KEPT_ACTORS: usize = 3;

/// The index of a member in [`Bundles::members`].
pub(super) type MemberIndex = u16;

/// The owners of a partition. Each is known by its position in the preference list.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owners {
    members: [MemberIndex; MAX_REPLICAS as usize],
    count: u8,
    /// The position of this node.
    pub(super) own: u8,
    /// One bit for each that is reachable.
    pub(super) alive: u16,
    pub(super) majority: u8,
    /// The number of reachable owners whose acknowledgements can be expected.
    pub(super) unimpaired: u8,
    coordinator: u8,
}

impl Owners {
    /// Returns the position of the coordinator.
    pub(super) fn coordinator(&self) -> u8 {
        self.coordinator
    }

    pub(super) fn member(&self, position: u8) -> MemberIndex {
        self.members[usize::from(position)]
    }

    #[inline]
    pub(super) fn position(&self, member: MemberIndex) -> Option<u8> {
        (0..self.count).find(|position| self.member(*position) == member)
    }

    /// Returns whether the owner at this position is reachable.
    #[inline]
    pub(super) fn is_alive(&self, position: u8) -> bool {
        self.alive & 1 << position != 0
    }

    /// Iterates over the positions of the other owners, reachable or not.
    pub(super) fn others(&self) -> impl Iterator<Item = u8> + use<> {
        let own = self.own;
        (0..self.count).filter(move |position| *position != own)
    }
}

/// A member of the cluster, with the items that wait to be sent to it.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) actor: Actor,
    reads_bundles: bool,
    pub(super) bundle: BundlePacker,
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
pub(super) struct Bundles {
    /// The nodes that read bundles.
    readers: BTreeSet<NodeId>,
    /// Whether they also read the items that ask for clocks and report them.
    pub(super) has_clock_items: bool,
    /// The current members, in the order of their ids. Empty if none reads bundles.
    pub(super) members: Vec<Member>,
    /// The members for which there are items.
    open: Vec<MemberIndex>,
    /// By partition number.
    partitions: Vec<PartitionRoute>,
    /// Counts how often the bundles have ended.
    generation: u64,
    /// `None` only while a write has it.
    pub(super) delta: Option<Box<DeltaPacker>>,
}

impl Bundles {
    #[inline]
    pub(super) fn owners(&self, partition: PartitionId) -> Option<Owners> {
        self.partitions.get(usize::from(partition.number()))?.owners
    }

    #[inline]
    pub(super) fn index_of(&self, node: NodeId) -> Option<MemberIndex> {
        let index = self.members.binary_search_by_key(&node, |member| member.actor.node).ok()?;
        Some(index as MemberIndex)
    }

    #[inline]
    pub(super) fn node(&self, member: MemberIndex) -> NodeId {
        self.members[usize::from(member)].actor.node
    }

    /// Returns a number that changes whenever bundles are sent.
    #[inline]
    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether an item for a member can be added outside a turn, where a full bundle could not be sent.
    #[inline]
    pub(super) fn has_room(&self, member: MemberIndex) -> bool {
        self.members[usize::from(member)].bundle.len() < FULL_BYTES
    }

    /// Returns whether an item of this size fits into any bundle now. One over [`MAX_ITEM_BYTES`] does while they are short.
    #[inline]
    pub(super) fn can_take(&self, item_bytes: usize) -> bool {
        let longest = || self.open.iter().map(|member| self.members[usize::from(*member)].bundle.len()).max();
        item_bytes <= MAX_ITEM_BYTES || longest().unwrap_or(0) + item_bytes <= MAX_BYTES
    }

    /// Adds a delta, request or clock for a member. One that reads no bundles is an unreachable owner, and gets nothing.
    #[inline]
    pub(super) fn add(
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
    pub(super) fn send_if_full(&mut self, out: &mut Vec<Action>) {
        if self.open.iter().any(|member| self.members[usize::from(*member)].bundle.len() >= FULL_BYTES) {
            self.send(out);
        }
    }

    /// Sends all bundles if they have a delta or request of this partition, which no later message may overtake.
    #[inline]
    pub(super) fn send_before(&mut self, partition: PartitionId, out: &mut Vec<Action>) {
        if !self.open.is_empty() && self.partitions[usize::from(partition.number())].last_generation == self.generation
        {
            self.send(out);
        }
    }

    /// Sends all bundles. They end together, because they share their table of actors.
    pub(super) fn send(&mut self, out: &mut Vec<Action>) {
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

impl Core {
    /// Sends the bundles that are not full yet. A shell that [uses bundles](crate::Turn::use_bundles) must call this after
    /// its turns, and before it stores their changes.
    pub fn send_bundles(&mut self, out: &mut Vec<Action>) {
        self.bundles.send(out);
    }
}

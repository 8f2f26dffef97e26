//! Collects the items for each node until the shell takes them as [bundles](Bundle), and knows which partitions may use
//! them: those that this node owns, that are not moving, and whose reachable owners all read bundles.

mod receive;

use std::collections::BTreeSet;

use crate::core::durability::{Deferred, WaitFor};
use crate::core::{Action, Core, TurnState};
use crate::id::{Actor, NodeId, PartitionId};
use crate::layout::{MAX_REPLICAS, View};
use crate::message::{Message, Ticket};
use crate::pack::ActorTable;
use crate::pack::bundle::{BundlePacker, Reply};
use crate::pack::delta::DeltaPacker;

/// A larger delta or request is a message of its own.
pub(super) const MAX_ITEM_BYTES: usize = 16 * 1024;
/// Bundles end when one has this size, so that none reaches the 64 KiB at which a server treats a message as bulk.
const FULL_BYTES: usize = 24 * 1024;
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
}

impl Owners {
    /// Returns the position of the coordinator.
    pub(super) fn coordinator(&self) -> u8 {
        self.alive.trailing_zeros() as u8
    }

    pub(super) fn member(&self, position: u8) -> MemberIndex {
        self.members[usize::from(position)]
    }

    #[inline]
    pub(super) fn position(&self, member: MemberIndex) -> Option<u8> {
        (0..self.count).find(|position| self.member(*position) == member)
    }

    /// Iterates over the positions of the other owners, reachable or not.
    pub(super) fn others(&self) -> impl Iterator<Item = u8> + use<> {
        let own = self.own;
        (0..self.count).filter(move |position| *position != own)
    }
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) actor: Actor,
    reads_bundles: bool,
    pub(super) bundle: BundlePacker,
}

#[derive(Debug, Default)]
pub(super) struct Bundles {
    readers: BTreeSet<NodeId>,
    /// The current members, in the order of their ids. Empty if none reads bundles.
    pub(super) members: Vec<Member>,
    /// The members for which there are items.
    open: Vec<MemberIndex>,
    /// By partition number: its owners if it may use bundles, and the `generation` of its last delta or request.
    partitions: Vec<(Option<Owners>, u64)>,
    /// Counts how often the bundles have ended.
    generation: u64,
    /// `None` only while a write has it.
    pub(super) delta: Option<Box<DeltaPacker>>,
}

impl Bundles {
    #[inline]
    pub(super) fn owners(&self, partition: PartitionId) -> Option<Owners> {
        self.partitions.get(usize::from(partition.number()))?.0
    }

    #[inline]
    pub(super) fn index_of(&self, node: NodeId) -> Option<MemberIndex> {
        self.members.binary_search_by_key(&node, |member| member.actor.node).ok().map(|index| index as MemberIndex)
    }

    #[inline]
    pub(super) fn node(&self, member: MemberIndex) -> NodeId {
        self.members[usize::from(member)].actor.node
    }

    /// Adds a delta, request or check for a member. One that reads no bundles is an unreachable owner, and gets nothing.
    #[inline]
    pub(super) fn add(
        &mut self,
        (member, partition): (MemberIndex, PartitionId),
        add: impl FnOnce(&mut BundlePacker, &mut DeltaPacker),
    ) {
        self.partitions[usize::from(partition.number())].1 = self.generation;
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
        if !self.open.is_empty() && self.partitions[usize::from(partition.number())].1 == self.generation {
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
            out.extend(bundle.take(actors).map(|bundle| Action::Send(actor.node, Message::Bundle(bundle))));
        }
        if actors.actors().len() > KEPT_ACTORS {
            *actors = ActorTable::default();
        }
        self.generation += 1;
    }

    fn owners_in(&self, view: &View, partition: PartitionId) -> Option<Owners> {
        let replicas = view.replicas(partition);
        let mut owners = Owners {
            members: Default::default(),
            count: u8::try_from(replicas.serving.len()).ok().filter(|count| *count <= MAX_REPLICAS)?,
            own: replicas.serving.iter().position(|node| *node == view.me)? as u8,
            alive: 0,
            majority: replicas.majority(),
        };
        for (position, node) in replicas.serving.iter().enumerate() {
            owners.members[position] = self.index_of(*node)?;
            if view.alive.contains(node) {
                (*node == view.me || self.readers.contains(node)).then_some(())?;
                owners.alive |= 1 << position;
            }
        }
        let has_other = owners.alive & 1 << owners.own != 0 && owners.alive.count_ones() > 1;
        (has_other
            && replicas.is_settled()
            && view.stand_ins(partition).is_empty()
            && view.detour(partition.into()).is_none())
        .then_some(owners)
    }
}

impl Core {
    /// Sends the bundles that are not full yet. A shell that [uses bundles](crate::Turn::use_bundles) must call this after
    /// its turns, and before it stores their changes.
    pub fn send_bundles(&mut self, out: &mut Vec<Action>) {
        self.bundles.send(out);
    }

    pub(super) fn set_bundle_readers(&mut self, turn: &mut TurnState<'_>, readers: &BTreeSet<NodeId>) {
        if self.bundles.readers != *readers {
            self.leave_fast_path(turn);
            self.bundles.readers.clone_from(readers);
            self.update_bundle_routes();
        }
    }

    /// Applies a change of the view or the readers. No item or queued request may be left from before.
    pub(super) fn update_bundle_routes(&mut self) {
        let bundles = &mut self.bundles;
        debug_assert!(bundles.open.is_empty() && self.queue.is_empty(), "nothing refers to the old members");
        bundles.members.clear();
        bundles.partitions.clear();
        let Some(view) = self.view.as_ref().filter(|_| !bundles.readers.is_empty()) else { return };
        let members = view.members.current().take(MemberIndex::MAX.into()).map(|(node, member)| Member {
            actor: Actor { node: *node, incarnation: member.incarnation },
            reads_bundles: bundles.readers.contains(node),
            bundle: BundlePacker::default(),
        });
        bundles.members = members.collect();
        let owners = |id| self.partitions.get(id).and_then(|_| bundles.owners_in(view, id));
        bundles.partitions = PartitionId::all().map(|id| (owners(id), u64::MAX)).collect();
    }

    /// Sends a reply once the partition's last batch is as durable as promised.
    #[inline]
    pub(super) fn reply_when_durable(
        &mut self,
        to: MemberIndex,
        about: (PartitionId, Ticket),
        reply: Reply,
        turn: &mut TurnState<'_>,
    ) {
        match self.awaited_batch(WaitFor::Promised(self.last_batch_of(about.0))) {
            Some(seq) => self.defer(seq, Deferred::Reply(self.bundles.node(to), about, reply)),
            None => self.reply(to, about, reply, turn),
        }
    }

    #[inline]
    fn reply(
        &mut self,
        to: MemberIndex,
        (partition, ticket): (PartitionId, Ticket),
        reply: Reply,
        turn: &mut TurnState<'_>,
    ) {
        let Member { actor, reads_bundles, bundle } = &mut self.bundles.members[usize::from(to)];
        if !*reads_bundles {
            return turn.out.push(Action::Send(actor.node, reply.to_message(ticket, partition)));
        }
        if bundle.len() == 0 {
            self.bundles.open.push(to);
        }
        bundle.add_reply((partition, ticket), reply);
        if bundle.len() >= FULL_BYTES {
            self.bundles.send(turn.out);
        }
    }

    /// Sends a reply that has waited for a flush.
    pub(super) fn reply_to_node(
        &mut self,
        to: NodeId,
        about: (PartitionId, Ticket),
        reply: Reply,
        turn: &mut TurnState<'_>,
    ) {
        match self.bundles.index_of(to) {
            Some(member) => self.reply(member, about, reply, turn),
            None => turn.out.push(Action::Send(to, reply.to_message(about.1, about.0))),
        }
    }
}

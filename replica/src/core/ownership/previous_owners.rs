//! Tracks previous owners that may still serve a partition because they have not seen the new layout.
//!
//! A node that served or was bootstrapping a partition keeps answering for it until it learns of the move. A strict
//! write counts it among the nodes that lack the write, until it reports that it no longer serves (`meets_every_read_quorum`
//! of [`Replicas`]). A node that skipped a layout cannot know who owned the partition in between, so it counts every
//! member. A dead node never reports, so other nodes are asked too: if one of them, under the same layouts, does not
//! count a node, then that node is an owner in no view.
//!
//! Invariant: a node's list omits no possible owner, because others rely on it. So it also counts every member when it
//! joins, and when it starts with a stored list from other layouts.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::ownership::Ownership;
use crate::core::{Action, TICKS_PER_ROUND};
use crate::error::StoreError;
use crate::id::{NodeId, PartitionId};
use crate::layout::{Replicas, View};
use crate::message::Message;
use crate::record;

impl Ownership {
    /// Updates the previous owners after a view change.
    pub(in crate::core) fn update_previous_owners(
        &mut self,
        local: &mut Local,
        turn: &mut TurnState<'_>,
        before: Option<&View>,
        view: &View,
    ) {
        let members: BTreeSet<NodeId> = view.members.current().map(|(node, _)| *node).collect();
        let is_another_member = |node: &NodeId| *node != view.me && members.contains(node);
        self.previous_owners.retain(is_another_member);
        let unseen = before.map(|before| unseen_owners(before, view));
        let loaded = std::mem::take(&mut self.previous_owners.stored_placement_digests);
        for partition in local.share().collect::<Vec<_>>() {
            let were = before.map(|before| before.replicas(partition));
            let are = view.replicas(partition);
            let placement = before.map(|before| before.placement).or_else(|| loaded.get(&partition).copied());
            let is_new_placement = placement != Some(view.placement);
            let between = unseen.as_ref().unwrap_or(if is_new_placement { &members } else { &NO_NODES });
            let has_changed =
                self.previous_owners.update(partition, were, are, between.iter().copied(), is_another_member);
            if has_changed {
                self.partitions_to_sync.insert(partition);
            }
            if has_changed || (is_new_placement && are.all().count() < members.len()) {
                self.store_previous_owners(local, turn, partition);
            }
        }
    }

    /// Returns the previous owners that do not claim to hold the partition.
    fn unconfirmed_previous_owners(&self, view: &View, partition: PartitionId) -> Vec<NodeId> {
        let holders = &view.replicas(partition).former;
        self.previous_owners.of(partition).iter().copied().filter(|node| !holders.contains(node)).collect()
    }

    /// Asks about those previous owners: all replicas, and one other member per round, since all replicas may be new.
    ///
    /// Reachable previous owners report to a replica directly, so it asks only about the rest. A non-replica needs the
    /// list only in case it coordinates, and does not keep asking about dead nodes.
    pub(in crate::core) fn query_previous_owners(
        &self,
        local: &Local,
        turn: &mut TurnState<'_>,
        view: &View,
        partition: PartitionId,
    ) {
        let is_wanted = |node: &NodeId| view.alive.contains(node) != local.is_replica(partition);
        if !self.unconfirmed_previous_owners(view, partition).iter().any(is_wanted) {
            return;
        }
        let round = (local.tick_count / TICKS_PER_ROUND) as usize;
        for (at, node) in view.alive.iter().enumerate().filter(|(_, node)| **node != local.me.node) {
            if view.replicas(partition).contains(*node) || at == round % view.alive.len() {
                turn.out.push(Action::Send(*node, Message::WhoMayOwn(partition)));
            }
        }
    }

    pub(in crate::core) fn on_who_may_own(
        &self,
        local: &Local,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
    ) {
        if !local.has_partition(partition) {
            return;
        }
        let Some(view) = &local.view else { return };
        let nodes = view.replicas(partition).all().chain(self.previous_owners.of(partition).iter().copied());
        turn.out.push(Action::Send(from, Message::MayOwn(partition, view.placement, nodes.collect())));
    }

    /// Returns the previous owners that a peer's list of possible owners rules out.
    pub(in crate::core) fn ruled_out_owners(
        &self,
        local: &Local,
        partition: PartitionId,
        placement: u64,
        possible: &[NodeId],
    ) -> Vec<NodeId> {
        let Some(view) = local.view.as_ref().filter(|view| view.placement == placement) else { return Vec::new() };
        let mut nodes = self.unconfirmed_previous_owners(view, partition);
        nodes.retain(|node| !possible.contains(node));
        nodes
    }

    /// Removes a node from the previous owners, and returns whether it was one.
    pub(in crate::core) fn remove_previous_owner(
        &mut self,
        local: &mut Local,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        node: NodeId,
    ) -> bool {
        let was_listed = self.previous_owners.remove(partition, node);
        if was_listed {
            self.store_previous_owners(local, turn, partition);
        }
        was_listed
    }

    /// Stores a partition's previous owners. No answer waits for this write.
    fn store_previous_owners(&mut self, local: &mut Local, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(view) = &local.view else { return };
        let encoded = record::encode(&(self.previous_owners.of(partition), view.placement));
        local.store_record(turn, partition, &record::previous_owners(partition), &encoded);
    }

    /// Returns the previous owners of a partition that may still serve it.
    pub(in crate::core) fn previous_owners_of(&self, partition: PartitionId) -> &BTreeSet<NodeId> {
        self.previous_owners.of(partition)
    }
}

/// Returns the nodes that may have owned partitions between two views without showing in either. Before the first
/// layout every member could be an owner, and to a joining node all members are new.
fn unseen_owners(before: &View, view: &View) -> BTreeSet<NodeId> {
    let (were, are) = (&before.members, &view.members);
    let has_skipped = are.layouts.has_skipped_since(&were.layouts);
    let came_before_layouts = |node: &NodeId| were.layouts.commits() == 0 && !were.nodes.contains_key(node);
    are.current().map(|(node, _)| *node).filter(|node| has_skipped || came_before_layouts(node)).collect()
}

/// The empty set.
static NO_NODES: BTreeSet<NodeId> = BTreeSet::new();

#[derive(Debug, Default)]
pub(super) struct PreviousOwners {
    by_partition: BTreeMap<PartitionId, BTreeSet<NodeId>>,
    /// The digest of members and partition assignments stored with each list. Kept only until those are next known.
    stored_placement_digests: BTreeMap<PartitionId, u64>,
}

impl PreviousOwners {
    /// Loads a partition's record. The older format has no placement.
    pub(super) fn load(&mut self, partition: PartitionId, encoded: &[u8]) -> Result<(), StoreError> {
        self.set(partition, record::decode(encoded)?);
        if let Ok((_, placement)) = record::decode::<(Vec<NodeId>, u64)>(encoded) {
            self.stored_placement_digests.insert(partition, placement);
        }
        Ok(())
    }

    /// Updates the list from the old and new replicas of a partition, and returns whether it changed.
    ///
    /// `between` gives the nodes that may have owned it in the meantime.
    fn update(
        &mut self,
        partition: PartitionId,
        were: Option<&Replicas>,
        are: &Replicas,
        between: impl Iterator<Item = NodeId>,
        is_eligible: impl Fn(&NodeId) -> bool,
    ) -> bool {
        let mut between = between.peekable();
        if were == Some(are) && between.peek().is_none() {
            return false;
        }
        let were = were.cloned().unwrap_or_default();
        let newly_known = are.former.iter().filter(|node| !were.former.contains(node));
        let before = self.of(partition).clone();
        let mut owners: BTreeSet<NodeId> = before.iter().copied().chain(between).collect();
        owners.extend(were.all().chain(newly_known.copied()));
        owners.retain(|node| is_eligible(node) && !are.contains(*node));
        let has_changed = owners != before;
        self.set(partition, owners);
        has_changed
    }

    /// Replaces a partition's list.
    fn set(&mut self, partition: PartitionId, owners: BTreeSet<NodeId>) {
        if owners.is_empty() {
            self.by_partition.remove(&partition);
        } else {
            self.by_partition.insert(partition, owners);
        }
    }

    /// Removes a node, and returns whether it was listed.
    fn remove(&mut self, partition: PartitionId, node: NodeId) -> bool {
        let Some(owners) = self.by_partition.get_mut(&partition) else { return false };
        let was_listed = owners.remove(&node);
        if owners.is_empty() {
            self.by_partition.remove(&partition);
        }
        was_listed
    }

    /// Keeps only the nodes that satisfy the predicate.
    fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.by_partition.values_mut().for_each(|owners| owners.retain(&is_member));
        self.by_partition.retain(|_, owners| !owners.is_empty());
    }

    /// Returns the previous owners of a partition.
    pub(super) fn of(&self, partition: PartitionId) -> &BTreeSet<NodeId> {
        self.by_partition.get(&partition).unwrap_or(&NO_NODES)
    }
}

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

use crate::core::{Action, Core, Step, TICKS_PER_ROUND};
use crate::error::StoreError;
use crate::id::{NodeId, PartitionId};
use crate::layout::{Replicas, View};
use crate::message::Message;
use crate::record;

impl Core {
    /// Updates the previous owners after a view change.
    pub(super) fn note_formers(&mut self, step: &mut Step<'_>, before: Option<&View>, view: &View) {
        let members: BTreeSet<NodeId> = view.members.current().map(|(node, _)| *node).collect();
        let is_another_member = |node: &NodeId| *node != view.me && members.contains(node);
        self.formers.keep(is_another_member);
        let unseen = before.map(|before| owners_unseen(before, view));
        let loaded = std::mem::take(&mut self.formers.loaded);
        for partition in self.share().collect::<Vec<_>>() {
            let (were, are) = (before.map(|before| before.replicas(partition)), view.replicas(partition));
            let placement = before.map(|before| before.placement).or_else(|| loaded.get(&partition).copied());
            let is_other = placement != Some(view.placement);
            let between = unseen.as_ref().unwrap_or(if is_other { &members } else { &NOBODY });
            let has_changed = self.formers.note(partition, (were, are), between.iter().copied(), is_another_member);
            if has_changed {
                self.compared_next.insert(partition.number());
            }
            if has_changed || (is_other && are.all().count() < members.len()) {
                self.keep_formers(step, partition);
            }
        }
    }

    /// Returns the previous owners that do not claim to hold the partition.
    fn formers_in_doubt(&self, view: &View, partition: PartitionId) -> Vec<NodeId> {
        let holders = &view.replicas(partition).former;
        self.formers.of(partition).iter().copied().filter(|node| !holders.contains(node)).collect()
    }

    /// Asks about those previous owners: all replicas, and one other member per round, since all replicas may be new.
    ///
    /// A replica hears from reachable previous owners directly, and asks only about the others. A non-replica needs the
    /// list only in case it coordinates, and does not keep asking about dead nodes.
    pub(super) fn ask_after_formers(&self, step: &mut Step<'_>, view: &View, partition: PartitionId) {
        let is_wanted = |node: &NodeId| view.alive.contains(node) != self.is_replica(partition);
        if !self.formers_in_doubt(view, partition).iter().any(is_wanted) {
            return;
        }
        let round = (self.ticks / TICKS_PER_ROUND) as usize;
        for (at, node) in view.alive.iter().enumerate().filter(|(_, node)| **node != self.me.node) {
            if view.replicas(partition).contains(*node) || at == round % view.alive.len() {
                step.out.push(Action::Send(*node, Message::WhoMayOwn(partition)));
            }
        }
    }

    pub(super) fn on_who_may_own(&self, step: &mut Step<'_>, from: NodeId, partition: PartitionId) {
        let Some(view) = self.view.as_ref().filter(|_| self.has(partition)) else { return };
        let nodes = view.replicas(partition).all().chain(self.formers.of(partition).iter().copied());
        step.out.push(Action::Send(from, Message::MayOwn(partition, view.placement, nodes.collect())));
    }

    pub(super) fn on_may_own(&mut self, step: &mut Step<'_>, partition: PartitionId, placement: u64, nodes: &[NodeId]) {
        let Some(view) = self.view.as_ref().filter(|view| view.placement == placement) else { return };
        for node in self.formers_in_doubt(view, partition).into_iter().filter(|node| !nodes.contains(node)) {
            self.forget_former(step, partition, node);
        }
    }

    /// Records that a node no longer considers itself an owner, so that writes stop waiting for it.
    pub(super) fn forget_former(&mut self, step: &mut Step<'_>, partition: PartitionId, node: NodeId) {
        if self.formers.forget(partition, node) {
            self.keep_formers(step, partition);
            self.settle_writes_of(step, partition);
        }
    }

    /// Stores a partition's previous owners. No answer waits for this write.
    fn keep_formers(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let Some(view) = &self.view else { return };
        if step.edits.is_empty() {
            self.last_batch.0 += 1;
        }
        let kept = record::encode(&(self.formers.of(partition), view.placement));
        step.edits.insert(record::formers(partition), Some(kept));
    }
}

/// Returns the nodes that may have owned partitions between two views without showing in either. Before the first
/// layout every member could be an owner, and to a joining node all members are new.
fn owners_unseen(before: &View, view: &View) -> BTreeSet<NodeId> {
    let (were, are) = (&before.members, &view.members);
    let has_skipped = are.layouts.skip_some_of(&were.layouts);
    let came_before_layouts = |node: &NodeId| were.layouts.commits() == 0 && !were.nodes.contains_key(node);
    are.current().map(|(node, _)| *node).filter(|node| has_skipped || came_before_layouts(node)).collect()
}

/// The empty set.
static NOBODY: BTreeSet<NodeId> = BTreeSet::new();

#[derive(Debug, Default)]
pub(super) struct PreviousOwners {
    nodes: BTreeMap<PartitionId, BTreeSet<NodeId>>,
    /// The placement under which each stored list was written. Kept until the first view.
    loaded: BTreeMap<PartitionId, u64>,
}

impl PreviousOwners {
    /// Loads a partition's record. The older format has no placement.
    pub(super) fn load(&mut self, partition: PartitionId, kept: &[u8]) -> Result<(), StoreError> {
        self.set(partition, record::decode(kept)?);
        if let Ok((_, placement)) = record::decode::<(Vec<NodeId>, u64)>(kept) {
            self.loaded.insert(partition, placement);
        }
        Ok(())
    }

    /// Updates the list from the old and new replicas of a partition, and returns whether it changed.
    ///
    /// `between` gives the nodes that may have owned it in the meantime.
    fn note(
        &mut self,
        partition: PartitionId,
        (were, are): (Option<&Replicas>, &Replicas),
        between: impl Iterator<Item = NodeId>,
        counts: impl Fn(&NodeId) -> bool,
    ) -> bool {
        let mut between = between.peekable();
        if were == Some(are) && between.peek().is_none() {
            return false;
        }
        let were = were.cloned().unwrap_or_default();
        let comes_to_light = are.former.iter().filter(|node| !were.former.contains(node));
        let before = self.of(partition).clone();
        let mut formers: BTreeSet<NodeId> = before.iter().copied().chain(between).collect();
        formers.extend(were.all().chain(comes_to_light.copied()));
        formers.retain(|node| counts(node) && !are.contains(*node));
        let has_changed = formers != before;
        self.set(partition, formers);
        has_changed
    }

    /// Replaces a partition's list.
    fn set(&mut self, partition: PartitionId, formers: BTreeSet<NodeId>) {
        if formers.is_empty() {
            self.nodes.remove(&partition);
        } else {
            self.nodes.insert(partition, formers);
        }
    }

    /// Removes a node, and returns whether it was listed.
    fn forget(&mut self, partition: PartitionId, node: NodeId) -> bool {
        let Some(formers) = self.nodes.get_mut(&partition) else { return false };
        let was = formers.remove(&node);
        if formers.is_empty() {
            self.nodes.remove(&partition);
        }
        was
    }

    /// Keeps only the nodes that satisfy the predicate.
    fn keep(&mut self, is_there: impl Fn(&NodeId) -> bool) {
        self.nodes.values_mut().for_each(|formers| formers.retain(&is_there));
        self.nodes.retain(|_, formers| !formers.is_empty());
    }

    /// Returns the previous owners of a partition.
    pub(super) fn of(&self, partition: PartitionId) -> &BTreeSet<NodeId> {
        self.nodes.get(&partition).unwrap_or(&NOBODY)
    }
}

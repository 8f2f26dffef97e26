//! Who may take themselves for owners of a partition still, although they are none in this node's picture.
//!
//! News of a move travels: one that served, or was to, goes on answering for the partition until it has heard that it
//! does not any more. A strict write counts it among those that lack the write until it has said so itself
//! ([`Replicas`]: `is_missing_at_few`). What is not known by a node that hears of a layout only when that has been
//! replaced is who owned the partition in between: it counts everybody. One that is dead would never say that it did
//! not, so others are asked: whom one of them does not count, by the same layouts, is no owner in anybody's picture.
//!
//! Invariant: a node leaves nobody out, as others rely on its word. So it counts everybody when it joins, too, and when
//! it starts with a list on disk that is not of the layouts which hold.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::{Action, Core, Step, TICKS_PER_ROUND};
use crate::error::StoreError;
use crate::id::{NodeId, PartitionId};
use crate::layout::{Replicas, View};
use crate::message::Message;
use crate::record;

impl Core {
    /// The picture was one, if any, and is another.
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

    /// Formers that do not say themselves to hold the partition.
    fn formers_in_doubt(&self, view: &View, partition: PartitionId) -> Vec<NodeId> {
        let holders = &view.replicas(partition).former;
        self.formers.of(partition).iter().copied().filter(|node| !holders.contains(node)).collect()
    }

    /// Asks after those: the replicas, and another member in each round, as all replicas may be new.
    ///
    /// A replica has the word of those who answer from themselves. Any other node wants to know for when it is asked, and
    /// does not go on asking for the dead.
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

    /// A node does not take itself for an owner: no write waits for its word any more.
    pub(super) fn forget_former(&mut self, step: &mut Step<'_>, partition: PartitionId, node: NodeId) {
        if self.formers.forget(partition, node) {
            self.keep_formers(step, partition);
            self.settle_writes_of(step, partition);
        }
    }

    /// Has the disk know who the formers of a partition are. No answer waits for that.
    fn keep_formers(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let Some(view) = &self.view else { return };
        if step.edits.is_empty() {
            self.last_batch.0 += 1;
        }
        let kept = record::encode(&(self.formers.of(partition), view.placement));
        step.edits.insert(record::formers(partition), Some(kept));
    }
}

/// Who may have owned anything between two pictures, though neither shows it. Before the first layout it was enough to be
/// a member; and to one who joins all members are new.
fn owners_unseen(before: &View, view: &View) -> BTreeSet<NodeId> {
    let (were, are) = (&before.members, &view.members);
    let has_skipped = are.layouts.skip_some_of(&were.layouts);
    let came_before_layouts = |node: &NodeId| were.layouts.commits() == 0 && !were.nodes.contains_key(node);
    are.current().map(|(node, _)| *node).filter(|node| has_skipped || came_before_layouts(node)).collect()
}

/// Nobody.
static NOBODY: BTreeSet<NodeId> = BTreeSet::new();

#[derive(Debug, Default)]
pub(super) struct PreviousOwners {
    nodes: BTreeMap<PartitionId, BTreeSet<NodeId>>,
    /// Until the first picture: by which placement those on disk were noted.
    loaded: BTreeMap<PartitionId, u64>,
}

impl PreviousOwners {
    /// Takes the record of a partition. That of an earlier release names no placement.
    pub(super) fn load(&mut self, partition: PartitionId, kept: &[u8]) -> Result<(), StoreError> {
        self.set(partition, record::decode(kept)?);
        if let Ok((_, placement)) = record::decode::<(Vec<NodeId>, u64)>(kept) {
            self.loaded.insert(partition, placement);
        }
        Ok(())
    }

    /// The picture of a partition was one, and is another.
    ///
    /// `between`: those who may have owned it in the meantime. Says whether that changed anything.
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

    /// These, as far as there are any.
    fn set(&mut self, partition: PartitionId, formers: BTreeSet<NodeId>) {
        if formers.is_empty() {
            self.nodes.remove(&partition);
        } else {
            self.nodes.insert(partition, formers);
        }
    }

    /// Says whether it was one.
    fn forget(&mut self, partition: PartitionId, node: NodeId) -> bool {
        let Some(formers) = self.nodes.get_mut(&partition) else { return false };
        let was = formers.remove(&node);
        if formers.is_empty() {
            self.nodes.remove(&partition);
        }
        was
    }

    /// Only these nodes are there still.
    fn keep(&mut self, is_there: impl Fn(&NodeId) -> bool) {
        self.nodes.values_mut().for_each(|formers| formers.retain(&is_there));
        self.nodes.retain(|_, formers| !formers.is_empty());
    }

    /// Those of a partition.
    pub(super) fn of(&self, partition: PartitionId) -> &BTreeSet<NodeId> {
        self.nodes.get(&partition).unwrap_or(&NOBODY)
    }
}

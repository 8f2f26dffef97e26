//! Who may take themselves for owners of a partition still, although they are none in this node's picture.
//!
//! News of a move travels: one that served, or was to, goes on answering for the partition until it has heard that it
//! does not any more. A strict write counts it among those that lack the write until it has said so itself
//! ([`Replicas`]: `is_missing_at_few`). What is not known by a node that hears of a layout only when that has been
//! replaced is who owned the partition in between: it counts everybody. One that is dead would never say that it did
//! not, so others are asked: whom one of them does not count, by the same layouts, is no owner in anybody's picture.
//!
//! It is on disk: who starts again has to know it still.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::{Action, Core, Step, TICKS_PER_ROUND};
use crate::id::{NodeId, PartitionId};
use crate::layout::{Replicas, View};
use crate::message::Message;
use crate::record;

impl Core {
    /// Formers that cannot speak for themselves, and are not known to have held the partition.
    fn formers_in_doubt(&self, view: &View, partition: PartitionId) -> Vec<NodeId> {
        let is_known = |node: &NodeId| view.alive.contains(node) || view.replicas(partition).former.contains(node);
        self.formers.of(partition).iter().copied().filter(|node| !is_known(node)).collect()
    }

    /// Asks after those: the other replicas, and another member in each round, as all replicas may be new.
    pub(super) fn ask_after_formers(&self, step: &mut Step<'_>, view: &View, partition: PartitionId) {
        if self.formers_in_doubt(view, partition).is_empty() {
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
    pub(super) fn keep_formers(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let formers = self.formers.of(partition);
        if step.edits.is_empty() {
            self.last_batch.0 += 1;
        }
        let kept = (!formers.is_empty()).then(|| record::encode(formers));
        step.edits.insert(record::formers(partition), kept);
    }
}

/// Nobody.
static NOBODY: BTreeSet<NodeId> = BTreeSet::new();

#[derive(Debug, Default)]
pub(super) struct Formers(BTreeMap<PartitionId, BTreeSet<NodeId>>);

impl Formers {
    /// The picture of a partition was one, and is another.
    ///
    /// `between`: those who may have owned it in the meantime. Says whether that changed anything.
    pub(super) fn note(
        &mut self,
        partition: PartitionId,
        (were, are): (Option<&Replicas>, &Replicas),
        between: impl Iterator<Item = NodeId>,
        me: NodeId,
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
        formers.retain(|node| *node != me && !are.contains(*node));
        let has_changed = formers != before;
        self.set(partition, formers);
        has_changed
    }

    /// These, as far as there are any.
    pub(super) fn set(&mut self, partition: PartitionId, formers: BTreeSet<NodeId>) {
        if formers.is_empty() {
            self.0.remove(&partition);
        } else {
            self.0.insert(partition, formers);
        }
    }

    /// Says whether it was one.
    fn forget(&mut self, partition: PartitionId, node: NodeId) -> bool {
        let Some(formers) = self.0.get_mut(&partition) else { return false };
        let was = formers.remove(&node);
        if formers.is_empty() {
            self.0.remove(&partition);
        }
        was
    }

    /// Only these nodes are there still.
    pub(super) fn keep(&mut self, is_there: impl Fn(&NodeId) -> bool) {
        self.0.values_mut().for_each(|formers| formers.retain(&is_there));
        self.0.retain(|_, formers| !formers.is_empty());
    }

    /// Those of a partition.
    pub(super) fn of(&self, partition: PartitionId) -> &BTreeSet<NodeId> {
        self.0.get(&partition).unwrap_or(&NOBODY)
    }
}

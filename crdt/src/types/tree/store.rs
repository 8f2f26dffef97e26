//! Merging and compaction of a [`Tree`]. It merges as the map of its nodes.

use causal::{Actor, CausalContext};

use crate::kernel::renaming::Renaming;
use crate::kernel::runs::VisitRun;
use crate::kernel::stable::Cut;
use crate::kernel::store::Removal;
use crate::kernel::twins::held;
use crate::kernel::undo::Renames;
use crate::types::tree::Tree;
use crate::types::tree::id::NodeId;
use crate::types::tree::node::Node;
use crate::{DotStore, Edit, Error};

impl<A: Actor, S: DotStore<Actor = A>> DotStore for Tree<S> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;

    crate::__by_field!({ nodes } agrees walks repairs);

    fn join(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        self.nodes.join(own, &other.nodes, theirs);
        self.index.take();
        self.watch = Default::default();
    }

    fn join_delta(&mut self, own: &CausalContext<A>, delta: &Self, theirs: &CausalContext<A>) {
        self.nodes.join_delta(own, &delta.nodes, theirs);
        if let Some(index) = self.index.get_mut() {
            self.watch.note(index.update(&self.nodes, delta.nodes.keys().copied()));
        }
    }

    fn group(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        self.nodes.group(own, &other.nodes, theirs);
        self.index.take();
        self.watch = Default::default();
    }

    /// A removed subtree is garbage once it has no conflicts and every replica has all of it.
    fn each_garbage(&self, cut: &Cut<A>, visit: &mut VisitRun<'_, A>) {
        self.nodes.each_garbage(cut, visit);
        // A removed node may be part of the cycle for which a move is skipped.
        if !self.index().skipped.is_empty() {
            return;
        }
        for subtree in self.disposable_subtrees() {
            let nodes: Vec<&Node<S>> = subtree.nodes.iter().filter_map(|id| self.nodes.get(id)).collect();
            // Only the dot of a removal proves that no replica still edits the value.
            let is_given_up = nodes.first().is_some_and(|root| !root.removals.is_empty() || root.value.is_bottom());
            if is_given_up && nodes.iter().all(|node| cut.seen.covers(&held(*node))) {
                nodes.iter().for_each(|node| node.each_stray(&Node::default(), visit));
            }
        }
    }

    /// Conflicts count, so that a map keeps the key under which they can be read.
    fn shows(&self) -> bool {
        !self.is_empty() || !self.conflicts().is_empty()
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<A>> {
        place.nodes().clear()?;
        place.redraft();
        Ok(())
    }

    fn part(&self, dots: &CausalContext<A>) -> Self {
        Self::of(self.nodes.part(dots))
    }

    fn renamed(&self, renaming: &Renaming<A>) -> Option<Self> {
        let copy = |(id, node): (&NodeId, &Node<S>)| {
            let mut copy = node.renamed(renaming)?;
            for alias in renaming.aliases.iter().filter(|alias| alias.node == id.0) {
                copy.add_alias(&alias.first, NodeId(alias.twin));
            }
            Some((id.renamed(renaming), copy))
        };
        let copies = self.nodes.iter().filter(|(_, node)| !node.is_bottom()).map(copy);
        copies.collect::<Option<_>>().map(Self::of)
    }

    fn removed_by(&self, delta: &Self, removal: &Removal<A>) -> Self {
        Self::of(self.nodes.removed_by(&delta.nodes, removal))
    }

    fn revert(place: &mut Edit<'_, Self>, step: [&Self; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        place.revert_nodes(step.map(|it| &it.nodes), renames)
    }
}

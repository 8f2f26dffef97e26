//! The edits of a tree that do not show.

use causal::{CausalContext, Hlc};

use crate::DotStore;
use crate::types::tree::Tree;
use crate::types::tree::id::NodeId;
use crate::types::tree::node::{Location, Node};

/// An edit of a [`Tree`] that does not show because of a concurrent one. An edit can `restore` or `dismiss` it.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TreeConflict<S> {
    /// The kind of edit, and the reason that it does not show.
    pub kind: TreeConflictKind,
    /// The node that was inserted, moved or edited.
    pub node: NodeId,
    /// The parent that the insertion or the move gave the node. For an edit of its value, the parent that it has.
    pub parent: Option<NodeId>,
    /// The node's value, with all edits.
    pub value: S,
    /// The nodes that came into a removed subtree below this one, with their values. They have no conflicts of their own.
    pub descendants: Vec<(NodeId, S)>,
    /// The destination of the insertion or the move.
    pub(super) to: Option<Location>,
}

/// The kind of a [`TreeConflict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TreeConflictKind {
    /// A move lost to a later, concurrent move of the node.
    LostMove,
    /// A move was skipped, because it would have closed a cycle.
    Cycle,
    /// A node was inserted into a subtree that was concurrently removed.
    InsertedInRemoved,
    /// A node was moved into or within a subtree that was concurrently removed, or was itself removed.
    MovedInRemoved,
    /// The value of a node was edited while the node or an ancestor was concurrently removed.
    EditedInRemoved,
}

impl<S: DotStore> Tree<S> {
    /// Returns the edits that do not show, and that no edit has replaced, restored or dismissed. Replicas with equal states
    /// return equal lists. O(n log n).
    #[must_use]
    pub fn conflicts(&self) -> Vec<TreeConflict<S>> {
        let nothing = CausalContext::new();
        let shown = self.nodes.iter().filter(|(id, _)| self.contains(**id));
        let mut conflicts: Vec<_> = shown.flat_map(|(id, node)| self.failed_moves(*id, node, &nothing)).collect();
        conflicts.extend(self.hidden_subtrees().into_iter().flat_map(|subtree| subtree.conflicts));
        conflicts
    }

    /// Returns the moves of a node that have no effect, except those that a removal has `seen`.
    pub(super) fn failed_moves(
        &self,
        id: NodeId,
        node: &Node<S>,
        seen: &CausalContext<S::Actor>,
    ) -> Vec<TreeConflict<S>> {
        let Some(location) = self.index().location(id) else { return Vec::new() };
        let skipped = self.index().skipped.get(&id).map_or(&[][..], Vec::as_slice);
        // The placement of a default has no time, and is no edit.
        let unseen =
            node.placements.iter().filter(|(dot, it)| !seen.contains(dot) && it.at > Hlc(0)).map(|(_, it)| &it.to);
        let conflict = |to: &Location| {
            let mut vetoes = node.vetoes.iter().map(|(_, veto)| veto).filter(|veto| veto.tag == to.tag);
            let is_cycle = skipped.contains(&to.tag) || vetoes.clone().next().is_some();
            let kind = if is_cycle { TreeConflictKind::Cycle } else { TreeConflictKind::LostMove };
            (!vetoes.any(|veto| veto.is_dismissed)).then(|| TreeConflict::new(kind, id, node, Some(to)))
        };
        unseen.filter(|to| !to.is_same_place(location)).filter_map(conflict).collect()
    }
}

impl<S: DotStore> TreeConflict<S> {
    pub(super) fn new(kind: TreeConflictKind, id: NodeId, node: &Node<S>, to: Option<&Location>) -> Self {
        let parent = to.and_then(|to| to.parent);
        Self { kind, node: id, parent, value: node.value.clone(), descendants: Vec::new(), to: to.cloned() }
    }
}

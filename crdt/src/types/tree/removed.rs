//! Finds the writes in removed subtrees that no removal has seen.
//!
//! A removal only marks the root of its subtree, because a concurrent move may take any other node out of it. It records the
//! dots that it has seen there.

use std::rc::Rc;

use causal::CausalContext;

use crate::DotStore;
use crate::btree::BTreeMap;
use crate::kernel::renaming::{FIRST_DEFAULT, from_counter};
use crate::types::tree::Tree;
use crate::types::tree::conflicts::{TreeConflict, TreeConflictKind};
use crate::types::tree::id::NodeId;
use crate::types::tree::node::{INSERTION, Node};

/// A hidden node whose parent is not hidden, with all nodes below it.
pub(super) struct HiddenSubtree<S> {
    /// The root first.
    pub(super) nodes: Vec<NodeId>,
    pub(super) conflicts: Vec<TreeConflict<S>>,
}

type Children = BTreeMap<NodeId, Vec<NodeId>>;

impl<S: DotStore> Tree<S> {
    /// Returns all hidden nodes, by subtree. O(their dots).
    pub(super) fn hidden_subtrees(&self) -> Vec<HiddenSubtree<S>> {
        let index = self.index();
        let mut roots = Vec::new();
        let mut children = Children::new();
        for id in &index.hidden {
            match index.parent(*id).filter(|parent| index.hidden.contains(parent)) {
                Some(parent) => children.entry(parent).or_default().push(*id),
                None => roots.push(*id),
            }
        }
        roots.into_iter().map(|root| self.hidden_subtree(root, &children)).collect()
    }

    /// Returns the hidden subtrees that no reader needs.
    pub(super) fn disposable_subtrees(&self) -> Vec<HiddenSubtree<S>> {
        let mut subtrees = self.hidden_subtrees();
        subtrees.retain(|it| it.conflicts.is_empty() && !self.is_alias(it.nodes[0]));
        subtrees
    }

    /// Returns the dots of the values in those subtrees.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn dots_of_removed_values(&self) -> CausalContext<S::Actor> {
        let ids = self.disposable_subtrees().into_iter().flat_map(|subtree| subtree.nodes);
        let values = ids.filter_map(|id| self.nodes.get(&id)).map(|node| &node.value);
        crate::kernel::runs::collect(|visit| values.for_each(|value| value.each_stray(&S::default(), visit)))
    }

    fn hidden_subtree(&self, root: NodeId, children: &Children) -> HiddenSubtree<S> {
        let mut nodes = Vec::new();
        let mut conflicts: Vec<TreeConflict<S>> = Vec::new();
        // A node, the dots that the removals above it have seen, and the conflict that has brought its parent here.
        let mut pending = vec![(root, Rc::new(CausalContext::new()), None::<usize>)];
        while let Some((id, mut seen, arrival)) = pending.pop() {
            let Some(node) = self.nodes.get(&id) else { continue };
            nodes.push(id);
            node.removals.iter().for_each(|(_, removal)| Rc::make_mut(&mut seen).union(&removal.seen));
            // Another version of the app may have added defaults, which are no edits.
            let defaults = from_counter(&node.dots(), FIRST_DEFAULT);
            if !seen.covers(&defaults) {
                Rc::make_mut(&mut seen).union(&defaults);
            }
            let mut is_new = !node.placements.is_empty() && node.removals.is_empty();
            node.each_dot(&mut |dot| is_new &= !seen.contains(dot));
            let mut arrival = arrival.filter(|_| is_new);
            if let Some(arrival) = arrival {
                conflicts[arrival].descendants.push((id, node.value.clone()));
            } else if is_new {
                arrival = Some(conflicts.len());
                conflicts.push(self.arrival(id, node));
            } else {
                conflicts.extend(self.unseen_writes(id, node, &seen));
            }
            conflicts.extend(self.failed_moves(id, node, &seen));
            pending.extend(children.get(&id).into_iter().flatten().map(|child| (*child, Rc::clone(&seen), arrival)));
        }
        HiddenSubtree { nodes, conflicts }
    }

    /// Returns the conflict of the insertion or the move that has put a hidden node where it is.
    fn arrival(&self, id: NodeId, node: &Node<S>) -> TreeConflict<S> {
        let to = self.index().location(id);
        let is_inserted = node.placements.iter().any(|(_, it)| it.to.tag == INSERTION && Some(&it.to) == to);
        let kind = if is_inserted { TreeConflictKind::InsertedInRemoved } else { TreeConflictKind::MovedInRemoved };
        TreeConflict::new(kind, id, node, to)
    }

    /// Returns the conflicts of a node of which a removal has seen a part.
    fn unseen_writes(&self, id: NodeId, node: &Node<S>, seen: &CausalContext<S::Actor>) -> Vec<TreeConflict<S>> {
        let location = self.index().location(id);
        let mut conflicts = Vec::new();
        let is_here = |to| location.is_some_and(|location| location.is_same_place(to));
        if node.placements.iter().any(|(dot, it)| is_here(&it.to) && !seen.contains(dot)) {
            conflicts.push(self.arrival(id, node));
        }
        if node.value.shows() && !seen.covers(&node.value.dots()) {
            conflicts.push(TreeConflict::new(TreeConflictKind::EditedInRemoved, id, node, location));
        }
        conflicts
    }
}

//! Keeps the id of a [default node](super::defaults) valid after the node has given way to its twin of 0.4.0.
//!
//! An app may hold that id, or have stored it in a value. So the old node stays as an *alias*: it has no placement, and two
//! vetoes whose tags are the halves of the twin's id. Every release stores such a node, and shows nothing of it.

use causal::{CausalContext, Dot};

use crate::kernel::renaming::{FIRST_DEFAULT, after, from_counter};
use crate::types::tree::Tree;
use crate::types::tree::id::NodeId;
use crate::types::tree::node::{Node, Veto};
use crate::{DotStore, Edit};

impl<S: DotStore> Node<S> {
    pub(super) fn add_alias(&mut self, first: &Dot<S::Actor>, twin: NodeId) {
        self.vetoes.insert(first.clone(), Veto { tag: (twin.0 >> u32::BITS) as u32, is_dismissed: true });
        self.vetoes.insert(after(first, 1), Veto { tag: twin.0 as u32, is_dismissed: true });
    }

    /// The vetoes of edits have lower counters.
    pub(super) fn dots_of_alias(&self) -> CausalContext<S::Actor> {
        from_counter(&DotStore::dots(&self.vetoes), FIRST_DEFAULT)
    }

    fn twin(&self) -> Option<NodeId> {
        let vetoes = self.vetoes.iter().filter(|(dot, _)| dot.counter >= FIRST_DEFAULT);
        let mut halves = vetoes.map(|(_, veto)| u64::from(veto.tag));
        Some(NodeId(halves.next()? << u32::BITS | halves.next()?))
    }
}

impl<S: DotStore> Tree<S> {
    /// Returns the id under which the tree has a node.
    pub(super) fn canonical(&self, id: NodeId) -> NodeId {
        // A placement that has just arrived shows, until a replica with the defaults moves it to the twin.
        if !self.index().hidden.contains(&id) {
            return id;
        }
        self.nodes.get(&id).and_then(Node::twin).unwrap_or(id)
    }

    /// Returns whether a hidden node must stay, because it leads to one that is stored.
    pub(super) fn is_alias(&self, id: NodeId) -> bool {
        self.nodes.get(&id).and_then(Node::twin).is_some_and(|twin| self.nodes.get(&twin).is_some())
    }
}

impl<S: DotStore> Edit<'_, Tree<S>> {
    pub(super) fn canonical(&self, id: NodeId) -> NodeId {
        self.base.map_or(id, |tree| tree.canonical(id))
    }
}

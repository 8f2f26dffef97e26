//! Trees of replicated values, with a move that neither duplicates a node nor forms a cycle.
//!
//! The state is a flat map of [nodes](node), each of which names its parent. The shape that readers see is derived from it
//! by the [index], so a replica without the type can merge a tree like any other map.

mod aliases;
mod bytes;
pub(crate) mod conflicts;
mod cycles;
mod defaults;
mod draft;
mod edit;
pub(crate) mod events;
pub(crate) mod id;
mod index;
pub(super) mod node;
mod position;
mod removed;
mod resolve;
mod store;
mod undo;

use std::fmt::{self, Debug};
use std::sync::OnceLock;

use crate::types::tree::draft::Draft;
use crate::types::tree::events::Watch;
use crate::types::tree::id::NodeId;
use crate::types::tree::index::Index;
use crate::types::tree::node::Node;
use crate::{DotMap, DotStore};

/// An ordered tree whose nodes hold replicated values, and can be edited in place and moved with their subtrees.
///
/// A node keeps its [`NodeId`] and all concurrent edits when it moves, and is always in one place. A parent of `None`
/// is the top level, which holds any number of nodes.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Tree<Text>, _>::in_memory());
/// let work = a.edit(|tree| tree.insert(None, 0))?;
/// let home = a.edit(|tree| tree.insert(None, 1))?;
/// sync(&mut a, &mut b)?;
///
/// a.edit(|tree| tree.move_to(home, Some(work), 0))?;
/// b.edit(|tree| tree.at(home)?.push("Home"))?;
/// sync(&mut a, &mut b)?;
/// assert_eq!(b.children(Some(work)), [home]);
/// assert_eq!(a.get(home).map(Text::to_string).as_deref(), Some("Home"));
///
/// a.edit(|tree| tree.remove(work))?;
/// b.edit(|tree| tree.at(home)?.push(" office"))?;      // has not seen the removal
/// sync(&mut a, &mut b)?;
/// assert!(a.is_empty());
/// let conflict = a.conflicts().remove(0);
/// assert_eq!(conflict.value.to_string(), "Home office");
/// a.edit(|tree| tree.restore(&conflict))?;
/// assert_eq!(a.parent(home), Some(work));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `push(parent)` | appends a node with an empty value to the children of `parent`, and returns its id |
/// | `insert(parent, index)` | like `push`, at an index among the children; O(depth + siblings) |
/// | `at(node)` | descends into the value of a node; O(log n) |
/// | `move_to(node, parent, index)` | moves a node with its subtree; O(depth + siblings) |
/// | `remove(node)` | removes a node with its subtree; O(size of the subtree) |
/// | `restore(conflict)` | makes the edit of a conflict show; O(n log n) |
/// | `dismiss(conflict)` | gives up the edit of a conflict; O(n log n) |
/// | `purge()` | drops the removed subtrees that have no conflicts, without waiting for other replicas; O(n log n) |
/// | `contains(node)`, `parent(node)`, `children(parent)` | read the shape, including this edit's changes |
///
/// # Conflicts and limits
///
/// | Concurrent edits | Result |
/// |---|---|
/// | moves of one node | the latest wins |
/// | moves that form a cycle | the latest has no effect |
/// | a removal, and a move out of the removed subtree | the moved node stays, with its value and its subtree |
/// | a removal, and any other edit of the removed subtree | the subtree stays removed |
///
/// [`Self::conflicts`] lists each edit that does not show, until an edit restores or dismisses it.
///
/// A node remembers two earlier parents. If its move and both of those would close a cycle, it goes to the top level.
/// Removed nodes stay in the state until it is [compacted](crate::Durable::compact), or an edit purges them.
///
/// An edit of a node's value has [events](crate::ChangeEvent) under the node's id, as a name. Any other change has one
/// event, which lists the [nodes that have changed](crate::ChangeEvent::nodes). It also has the whole tree, which costs time
/// only if it is read.
#[derive(Clone)]
pub struct Tree<S: DotStore> {
    nodes: Nodes<S>,
    /// Built by the first read, and then kept up to date by each delta.
    index: OnceLock<Box<Index>>,
    /// In an edit's delta: the edit's changes to the shape.
    draft: Option<Box<Draft>>,
    watch: Watch,
}

type Nodes<S> = DotMap<NodeId, Node<S>>;

impl<S: DotStore> Default for Tree<S> {
    fn default() -> Self {
        Self::of(DotMap::default())
    }
}

impl<S: DotStore> PartialEq for Tree<S> {
    fn eq(&self, other: &Self) -> bool {
        self.nodes == other.nodes
    }
}

impl<S: DotStore + Debug> Debug for Tree<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(id, value)| (id, (self.parent(id), value)))).finish()
    }
}

impl<S: DotStore> Tree<S> {
    fn of(nodes: Nodes<S>) -> Self {
        Self { nodes, index: OnceLock::new(), draft: None, watch: Watch::default() }
    }

    fn index(&self) -> &Index {
        self.index.get_or_init(|| Box::new(Index::of(&self.nodes)))
    }

    /// Returns the number of nodes, at all levels. O(1).
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len() - self.index().hidden.len()
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether a node is in the tree. O(log n).
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.index().shows(self.canonical(node))
    }

    /// Returns the value of a node. O(log n).
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&S> {
        let node = self.canonical(node);
        if self.index().shows(node) { Some(&self.nodes.get(&node)?.value) } else { None }
    }

    /// Returns the parent of a node, or `None` if the node is at the top level or missing. O(log n).
    #[must_use]
    pub fn parent(&self, node: NodeId) -> Option<NodeId> {
        let node = self.canonical(node);
        if self.index().shows(node) { self.index().parent(node) } else { None }
    }

    /// Returns the children of a node in order, or the top level for `None`. A missing node has none. O(log n).
    #[must_use]
    pub fn children(&self, parent: Option<NodeId>) -> &[NodeId] {
        let parent = parent.map(|parent| self.canonical(parent));
        if parent.is_none_or(|parent| self.contains(parent)) { self.index().children(parent) } else { &[] }
    }

    /// Iterates over all nodes with their values, depth first: each node comes before its children.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &S)> + '_ {
        let mut pending: Vec<NodeId> = self.children(None).iter().rev().copied().collect();
        std::iter::from_fn(move || {
            let id = pending.pop()?;
            pending.extend(self.index().children(Some(id)).iter().rev());
            Some((id, &self.nodes.get(&id)?.value))
        })
    }
}

//! The replicated state of one node.

use std::cmp::Reverse;

use causal::{Actor, CausalContext, Dot, DotFun, Hlc};

use crate::kernel::renaming::Renaming;
use crate::types::tree::id::NodeId;
use crate::{DotStore, Edit, Payload, dot_store};

/// The tag of the location at which a node was inserted. Those of moves are odd.
pub(super) const INSERTION: u32 = 0;
/// The tag of the top level as a node's last resort.
const LAST_RESORT: u32 = 2;
/// The number of earlier parents that a placement keeps. A bound, so that moves do not grow the state.
pub(super) const MAX_FALLBACKS: usize = 2;

#[derive(Clone, PartialEq)]
pub(super) struct Node<S: DotStore> {
    /// A multi-value register: a move replaces all placements that it has seen.
    pub(super) placements: DotFun<S::Actor, Placement>,
    pub(super) vetoes: DotFun<S::Actor, Veto>,
    pub(super) removals: DotFun<S::Actor, Removal<S::Actor>>,
    pub(super) value: S,
}

/// A place in the tree.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Location {
    /// Tells it from the node's other locations.
    pub(super) tag: u32,
    /// The time at which the node got this parent. A move among siblings keeps it, because that closes no cycle.
    pub(super) since: Hlc,
    pub(super) parent: Option<NodeId>,
    pub(super) position: Vec<i64>,
}

/// An insertion or a move.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Placement {
    pub(super) at: Hlc,
    pub(super) to: Location,
    /// The node's earlier locations, the latest first. It returns to one if the move closes a cycle.
    pub(super) fallbacks: Vec<Location>,
}

/// A record that a location has no effect, whatever happens to the cycle or the move that it lost to.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Veto {
    pub(super) tag: u32,
    /// Whether its conflict is resolved.
    pub(super) is_dismissed: bool,
}

/// The removal of a subtree, or the dismissal of a conflict in a removed one.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Removal<A> {
    /// A dismissal hides nothing, so its node comes back with the removed ancestor.
    pub(crate) is_dismissal: bool,
    /// The dots in the subtree that its author gave up. Any other write there is a conflict.
    pub(crate) seen: CausalContext<A>,
}

#[cfg(feature = "hub")]
impl Placement {
    /// Returns the parent that it gives its node, and those to which the node may return.
    pub(crate) fn into_parents(self) -> impl Iterator<Item = NodeId> {
        self.fallbacks.into_iter().chain([self.to]).filter_map(|location| location.parent)
    }
}

impl<A> Payload<A> for Placement {
    fn stamp(&self) -> Hlc {
        self.at
    }

    fn renamed(&self, _: &Dot<A>, renaming: &Renaming<A>) -> Self {
        let mut copy = self.clone();
        for location in copy.fallbacks.iter_mut().chain([&mut copy.to]) {
            location.parent = location.parent.map(|parent| parent.renamed(renaming));
        }
        copy
    }
}

impl<A> Payload<A> for Veto {}

impl<A: Actor> Payload<A> for Removal<A> {
    fn renamed(&self, _: &Dot<A>, renaming: &Renaming<A>) -> Self {
        Self { is_dismissal: self.is_dismissal, seen: renaming.dots(&self.seen) }
    }
}

impl<S: DotStore> Default for Node<S> {
    fn default() -> Self {
        Self { placements: DotFun::new(), vetoes: DotFun::new(), removals: DotFun::new(), value: S::default() }
    }
}

dot_store!(Node<S: DotStore> by S::Actor {
    placements: DotFun<S::Actor, Placement>,
    vetoes: DotFun<S::Actor, Veto>,
    removals: DotFun<S::Actor, Removal<S::Actor>>,
    value: S,
});

impl Location {
    pub(super) fn is_same_place(&self, other: &Self) -> bool {
        self.parent == other.parent && self.position == other.position
    }
}

impl<S: DotStore> Node<S> {
    pub(super) fn is_removed(&self) -> bool {
        self.removals.iter().any(|(_, removal)| !removal.is_dismissal)
    }

    /// Returns the locations that the node may take, the preferred one first. The last is at the top level, unless the node
    /// has no placement.
    pub(super) fn candidates(&self) -> Vec<Location> {
        let mut placements: Vec<&Placement> = self.placements.iter().map(|(_, it)| it).collect();
        placements.sort_by_key(|it| Reverse((it.at, it.to.tag)));
        let Some(latest) = placements.first() else { return Vec::new() };
        let mut fallbacks: Vec<&Location> = placements.iter().flat_map(|it| &it.fallbacks).collect();
        fallbacks.sort_by_key(|it| Reverse(it.since));
        let last_resort = Location { tag: LAST_RESORT, parent: None, ..latest.to.clone() };
        let is_allowed = |it: &&Location| self.vetoes.iter().all(|(_, veto)| veto.tag != it.tag);
        placements.iter().map(|it| &it.to).chain(fallbacks).filter(is_allowed).cloned().chain([last_resort]).collect()
    }
}

impl<A: Actor, S: DotStore<Actor = A>> Edit<'_, Node<S>> {
    pub(super) fn placements(&mut self) -> Edit<'_, DotFun<A, Placement>> {
        self.field(|node| &node.placements, |node| &mut node.placements)
    }

    pub(super) fn vetoes(&mut self) -> Edit<'_, DotFun<A, Veto>> {
        self.field(|node| &node.vetoes, |node| &mut node.vetoes)
    }

    pub(super) fn removals(&mut self) -> Edit<'_, DotFun<A, Removal<A>>> {
        self.field(|node| &node.removals, |node| &mut node.removals)
    }

    pub(super) fn value(&mut self) -> Edit<'_, S> {
        self.field(|node| &node.value, |node| &mut node.value)
    }
}

//! Finds the trees in a typed document by their structure.
//!
//! A removed subtree keeps its values, because an undo or a concurrent move may bring a node back. A node *withholds* them from the
//! devices that have not seen them, and sends them if they come back.

use causal::ActorId;

#[cfg(any(unix, windows))]
use crate::btree::BTreeSet;
use crate::bytes::item::key_bytes;
#[cfg(any(unix, windows))]
use crate::bytes::tagged::convert;
#[cfg(any(unix, windows))]
use crate::kernel::replay::Dots;
use crate::types::tree::node::Placement;
#[cfg(any(unix, windows))]
use crate::types::tree::node::Removal;
use crate::types::unknown::Any;
#[cfg(any(unix, windows))]
use crate::types::unknown::Unknown;
use crate::{PayloadBytes, StoreReader};

/// The positions of a node's fields.
const PLACEMENTS: u8 = 0;
#[cfg(any(unix, windows))]
const VETOES: u8 = 1;
#[cfg(any(unix, windows))]
const REMOVALS: u8 = 2;

impl Any<ActorId> {
    /// Iterates over the payloads at a position that decode as `P`.
    fn payloads_at<P: PayloadBytes<ActorId>>(&self, position: u8) -> impl Iterator<Item = P> {
        let values = self.positional(position).into_iter().flat_map(|field| field.values.iter());
        values.filter_map(|(_, held)| StoreReader::record(&held.0).and_then(|mut from| P::read(&mut from)).ok())
    }

    /// Iterates over the keys of the nodes that this node of a tree may have as its parent.
    pub(super) fn parents(&self) -> impl Iterator<Item = Vec<u8>> {
        self.payloads_at::<Placement>(PLACEMENTS).flat_map(Placement::into_parents).map(|parent| key_bytes(&parent))
    }
}

#[cfg(any(unix, windows))]
impl Any<ActorId> {
    fn is_removed_node(&self) -> bool {
        self.payloads_at::<Removal<ActorId>>(REMOVALS).next().is_some()
    }

    fn is_placed_node(&self) -> bool {
        self.payloads_at::<Placement>(PLACEMENTS).next().is_some()
    }

    fn add_withheld(&self, dots: &mut Dots) {
        if self.has_removed_node()
            && let Some(tree) = convert::<_, crate::Tree<Self>>(self, false)
        {
            dots.union(&tree.dots_of_removed_values());
        }
        self.inner_stores().for_each(|inner| inner.add_withheld(dots));
    }

    /// Returns whether a node of this tree, or one that may be above it, is removed.
    fn may_hide(&self, key: &[u8]) -> bool {
        let mut visited = BTreeSet::new();
        let mut pending = vec![key.to_vec()];
        while let Some(key) = pending.pop() {
            let Some(node) = self.map.store().and_then(|nodes| nodes.get(&key)) else { continue };
            if node.is_removed_node() {
                return true;
            }
            if visited.insert(key) {
                pending.extend(node.parents());
            }
        }
        false
    }

    fn has_removed_node(&self) -> bool {
        self.entries().any(|(_, node)| node.is_removed_node())
    }

    fn concerns_withheld(&self, delta: &Self, removes: bool) -> bool {
        let nothing = Self::default();
        let in_entry = |(key, touched): (&Vec<u8>, &Self)| {
            let entry = self.map.store().and_then(|map| map.get(key)).unwrap_or(&nothing);
            // A move may take a node out of a removed one, or close a cycle and so undo another move.
            let may_move =
                touched.positional(VETOES).is_some() || (removes && touched.positional(PLACEMENTS).is_some());
            let may_reveal = || self.may_hide(key) || (may_move && self.has_removed_node());
            (entry.is_placed_node() && may_reveal()) || entry.concerns_withheld(touched, removes)
        };
        delta.entries().any(in_entry)
            || delta.inner.store().is_some_and(|inner| self.inner.or_empty().concerns_withheld(inner, removes))
            || self.fields.concerns_withheld(&delta.fields, removes)
    }

    fn has_removals(&self) -> bool {
        self.has_removed_node() || self.inner_stores().any(Self::has_removals)
    }
}

#[cfg(any(unix, windows))]
impl Unknown {
    /// Returns the dots of the values in removed subtrees without conflicts. O(n).
    pub(crate) fn withheld_dots(&self) -> Dots {
        let mut dots = Dots::new();
        self.iter().for_each(|(_, any)| any.add_withheld(&mut dots));
        dots
    }

    /// Returns whether a merged delta may hold a withheld value, or may have moved one into view. It `removes` dots or only adds some.
    pub(crate) fn concerns_withheld(&self, delta: &Self, removes: bool) -> bool {
        delta.iter().any(|(id, touched)| self.get(id).is_some_and(|any| any.concerns_withheld(touched, removes)))
    }

    /// Returns whether it has the removal of a tree's node. O(n).
    pub(crate) fn has_removals(&self) -> bool {
        self.iter().any(|(_, any)| any.has_removals())
    }
}

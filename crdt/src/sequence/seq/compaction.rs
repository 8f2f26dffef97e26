//! Drops compacted tombstones, and packs those of an empty sequence in a map.

use causal::{Actor, CausalContext, MAX_COUNTER};

use crate::DotStore as _;
use crate::kernel::runs::{collect, overlap};
use crate::sequence::seq::Seq;
use crate::sequence::seq::order::Ordered;
use crate::sequence::seq::span::{Id, Span};

/// An empty sequence with more spans is not packed, because each write to it would unpack them.
const PACKED_SPANS: usize = 256;

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Drops the elements that `other`, with the context `theirs`, has compacted. In a state, spans that were anchored on
    /// such elements are placed again.
    pub(super) fn drop_compacted(&mut self, other: &Self, theirs: &CausalContext<A>, is_state: bool) {
        let is_theirs = |span: &Span<T>| overlap(theirs, self.order.names.name(span.id.actor), span.run()).1;
        let gone = match self.order.spans().any(is_theirs) {
            true => collect(|visit| self.each_stray(other, visit)).intersection(theirs),
            false => CausalContext::new(),
        };
        let mut anchors = self.order.loose.values().flat_map(|span| [span.left, span.right]).flatten();
        if gone.is_empty() && !(is_state && anchors.any(|id| self.order.is_compacted(id, theirs))) {
            return;
        }
        drop(anchors);
        self.drop_elements(&gone, theirs, is_state);
    }

    /// Drops elements. An anchor that is then in `theirs` and not in the sequence counts as none.
    pub(super) fn drop_elements(&mut self, gone: &CausalContext<A>, theirs: &CausalContext<A>, is_state: bool) {
        let kept = collect(|visit| self.each_stray(&Self::default(), visit)).minus(gone);
        let Self { order, .. } = self.part(&kept);
        self.order = Ordered { names: order.names.clone(), ..Ordered::default() };
        let is_compacted = |order: &Ordered<A, T>, id: Id| {
            let dot = order.names.dot(id);
            theirs.contains(&dot) && !kept.contains(&dot)
        };
        for span in order.spans().cloned() {
            if is_state { self.order.settle(span, &is_compacted) } else { self.order.keep(span) }
        }
    }

    /// Implements [`DotStore::renumbered`](crate::DotStore::renumbered).
    pub(super) fn renumber_tombstones(&self, number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        let placed = &self.order.placed;
        if !self.is_empty() || self.has_waiting() || placed.is_in_records() || placed.iter().nth(PACKED_SPANS).is_some()
        {
            return None;
        }
        let mut copy = Self::default();
        copy.order.names = self.order.names.clone();
        let mut number = |old: u64| Some(number(old)).filter(|new| (1..=MAX_COUNTER).contains(new));
        for span in placed.iter() {
            let len = usize::try_from(number(span.len as u64)?).ok()?;
            let mut renumber = |id: Id| Some(Id { counter: number(id.counter)?, ..id });
            let id = renumber(span.id)?;
            let [left, right] = [span.left, span.right].map(|anchor| anchor.and_then(&mut renumber));
            let span = Span { id, len, left, right, ..span.clone_names() };
            copy.order.note_end(&span);
            copy.order.insert(None, span);
        }
        Some(copy)
    }
}

//! Copies a value to another place with all its structure: tombstones, anchors, siblings and running totals.

use std::collections::VecDeque;

use causal::{Actor, CausalContext, Dot};

use crate::btree::BTreeMap;
use crate::kernel::renaming::{Pairs, Renaming, push_pair};
use crate::kernel::repair::{Address, renamed};
use crate::kernel::runs::{overlap, run_of};
use crate::kernel::twins::held;
use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::types::json::creations::creations;
use crate::types::json::moves::graph::overlaps;
use crate::types::json::moves::notes::Rank;
use crate::types::json::notes::Kind;
use crate::{DotStore as _, Edit, Error};

type Anchors<A> = [Option<Dot<A>>; 2];

/// The facts about a value's dots that a copy needs.
pub(super) struct Layout<A> {
    /// The dots of the notes that stay at their places, and of the bookkeeping in elements that are gone.
    staying: CausalContext<A>,
    /// The dots of counters. They get derived names, so that their runs of increments go on.
    counted: CausalContext<A>,
    /// The ids of elements, also of removed ones that hold anything.
    pub(super) ids: CausalContext<A>,
    /// The length and the anchors of each span, by its first dot.
    spans: BTreeMap<Dot<A>, (u64, Anchors<A>)>,
    /// For the first dot of a span: that of the span before it with the same anchors. For an atom: the sibling before it with the
    /// same time. Only their names order the two.
    predecessors: BTreeMap<Dot<A>, Dot<A>>,
    /// The last counter of each creation, by its first dot.
    creations: BTreeMap<Dot<A>, u64>,
    /// The number of boxes inside each other.
    pub(super) depth: usize,
    includes_debris: bool,
}

impl<A: Actor> Layout<A> {
    pub(super) fn of(value: &Json<A>) -> Self {
        let [staying, counted, ids] = [(); 3].map(|()| CausalContext::new());
        let mut layout = Self {
            staying,
            counted,
            ids,
            spans: BTreeMap::new(),
            predecessors: BTreeMap::new(),
            creations: BTreeMap::new(),
            depth: 0,
            includes_debris: false,
        };
        layout.add(value, 1);
        layout
    }

    /// Returns the layout of a place that its value has left, with the tombstones in the elements that went along.
    pub(super) fn of_source(place: &Json<A>) -> Self {
        let mut layout = Self::of(&Json::default());
        layout.includes_debris = true;
        layout.add(place, 1);
        layout
    }

    fn add(&mut self, value: &Json<A>, depth: usize) {
        let fields = &value.fields;
        if !(fields.increments.is_bottom()
            && fields.text.is_bottom()
            && fields.array.is_bottom()
            && fields.object.is_bottom())
        {
            self.depth = self.depth.max(depth);
        }
        self.counted.union(&fields.increments.dots().minus(&value.note_kinds().map(|(dot, _)| dot.clone()).collect()));
        self.staying.extend(value.note_kinds().filter(|(_, kind)| kind.stays()).map(|(dot, _)| dot.clone()));
        for creation in [Atom::Array, Atom::Text].iter().flat_map(|kind| creations(&fields.atoms, kind)) {
            self.creations.insert(creation.first_atom, creation.last_atom.counter);
        }
        for (dot, atom) in fields.atoms.iter() {
            let earlier =
                fields.atoms.iter().filter(|(other, sibling)| other.actor < dot.actor && sibling.at == atom.at);
            self.predecessors.extend(earlier.map(|(other, _)| (dot.clone(), other.clone())).max());
        }
        if let Some(text) = fields.text.store() {
            text.characters().each_span(self.sequence());
        }
        if let Some(list) = fields.array.store() {
            list.each_span(self.sequence());
            let items = list.stored_items().filter(|(_, element, is_present)| *is_present || !element.is_debris());
            self.ids.extend(items.map(|(id, ..)| id.clone()));
            list.each_value(|element| {
                // In a copy, its tombstones would say that the element was erased, also if it has only moved.
                if element.is_debris() && !self.includes_debris {
                    self.staying.union(&held(element))
                } else {
                    self.add(element, depth + 1)
                }
            });
        }
        fields.object.store().into_iter().for_each(|map| map.each_value(|member| self.add(member, depth + 1)));
    }

    /// Returns the function that takes the spans of one sequence, in their order.
    fn sequence(&mut self) -> impl FnMut(Dot<A>, u64, Anchors<A>) {
        let mut last_in_gap = BTreeMap::new();
        move |first, len, anchors| {
            if let Some(before) = last_in_gap.insert(anchors.clone(), first.clone()) {
                self.predecessors.insert(first.clone(), before);
            }
            self.spans.insert(first, (len, anchors));
        }
    }

    /// Returns those of a value's dots that go with it.
    pub(super) fn travelling(&self, dots: &CausalContext<A>) -> CausalContext<A> {
        dots.minus(&self.staying)
    }

    /// Adds to these dots the tombstones that they are anchored on, unless those are `known` at the destination.
    pub(super) fn with_anchors(
        &self,
        mut dots: CausalContext<A>,
        is_known: impl Fn(&Dot<A>) -> bool,
    ) -> CausalContext<A> {
        let needed = self.spans.iter().filter(|(first, (len, _))| overlap(&dots, &first.actor, run_of(first, *len)).1);
        let mut waiting: Vec<Dot<A>> = needed.map(|(first, _)| first.clone()).collect();
        while let Some(dot) = waiting.pop() {
            let span = self.spans.range(..=&dot).next_back();
            let holds = |(first, (len, _)): &(&Dot<A>, &(u64, _))| {
                first.actor == dot.actor && dot.counter < first.counter + len
            };
            let Some((first, (len, anchors))) = span.filter(holds) else { continue };
            dots.insert_run(first.actor.clone(), run_of(first, *len));
            waiting.extend(anchors.iter().flatten().filter(|it| !dots.contains(it) && !is_known(it)).cloned());
        }
        dots
    }

    /// Splits the dots of one actor into blocks. A creation stays whole, and so does the id of an element with its slot.
    fn blocks(&self, dots: impl Iterator<Item = Dot<A>>) -> VecDeque<Block<A>> {
        let mut blocks = VecDeque::<Block<A>>::new();
        let mut joined_until = 0;
        for dot in dots {
            let span = self.spans.get(&dot);
            let end = if self.ids.contains(&dot) { Some(dot.counter + 1) } else { self.creations.get(&dot).copied() };
            let predecessor = self.predecessors.get(&dot);
            let may_begin = span.is_some() || end.is_some() || predecessor.is_some();
            if blocks.is_empty() || (dot.counter > joined_until && may_begin) {
                blocks.push_back(Block { dots: CausalContext::new(), anchors: Vec::new(), predecessors: Vec::new() });
            }
            joined_until = joined_until.max(end.unwrap_or(0));
            let block = blocks.back_mut().expect("the first dot has begun one");
            if let Some((_, anchors)) = span {
                block.anchors.extend(anchors.iter().flatten().cloned());
            }
            block.predecessors.extend(predecessor.cloned());
            block.dots.insert(dot);
        }
        blocks
    }

    /// Names the dots of a value with new ones of one actor. Each anchor gets its name before the elements that need it, as
    /// in any edit. Concurrent inserts keep their order, and a creation keeps exactly the dots that it owns.
    fn number(
        &self,
        all: &CausalContext<A>,
        mut mint: impl FnMut() -> Result<Dot<A>, Error<A>>,
    ) -> Result<Pairs<A>, Error<A>> {
        let all = all.minus(&self.counted);
        let mut queues = Vec::new();
        for (actor, counters) in all.iter() {
            queues.push(self.blocks(counters.iter().map(|counter| Dot::new(actor.clone(), counter))));
        }
        let mut named = CausalContext::new();
        let mut pairs = Vec::new();
        while !queues.is_empty() {
            let (queue, index) = next_block(&queues, &|dot| all.contains(dot) && !named.contains(dot));
            let block = queues[queue].remove(index).expect("no queue is empty");
            if queues[queue].is_empty() {
                queues.remove(queue);
            }
            for dot in block.dots.dots() {
                push_pair(&mut pairs, dot, 1, mint()?);
            }
            named.union(&block.dots);
        }
        Ok(pairs)
    }
}

/// Dots of one actor that get consecutive names.
struct Block<A> {
    dots: CausalContext<A>,
    anchors: Vec<Dot<A>>,
    predecessors: Vec<Dot<A>>,
}

/// Returns the queue and the index of the block to name next.
fn next_block<A: Actor>(queues: &[VecDeque<Block<A>>], is_unnamed: &dyn Fn(&Dot<A>) -> bool) -> (usize, usize) {
    let has = |block: &Block<A>, needs: &[Dot<A>]| needs.iter().all(|dot| !is_unnamed(dot) || block.dots.contains(dot));
    let has_anchors = |block: &Block<A>| has(block, &block.anchors);
    let is_ready = |block: &Block<A>| has_anchors(block) && has(block, &block.predecessors);
    // Dots that stay in their order take few pairs.
    if let Some(queue) = queues.iter().position(|queue| is_ready(&queue[0])) {
        return (queue, 0);
    }
    // Three actors can each wait for the next. Creations that undos have restored can even precede each other.
    for is_wanted in [&is_ready as &dyn Fn(&Block<A>) -> bool, &has_anchors] {
        for (queue, blocks) in queues.iter().enumerate() {
            if let Some(index) = blocks.iter().position(is_wanted) {
                return (queue, index);
            }
        }
    }
    // Only a faulty writer makes anchors that need each other.
    (0, 0)
}

/// A value under new dots.
pub(crate) struct Copy<A: Actor> {
    contents: Json<A>,
    /// The dots of the contents, and the ids of their removed elements.
    pub(super) dots: CausalContext<A>,
    depth: usize,
    /// The elements inside that have come back from removals. The notes that say so stay behind.
    ranks: Vec<(Address<A>, Rank)>,
}

impl<A: Actor> Copy<A> {
    /// Copies the dots of a value that `wanted` selects by their new names.
    pub(super) fn of(value: &Json<A>, layout: &Layout<A>, renaming: Renaming<A>, wanted: &CausalContext<A>) -> Self {
        let renaming = renaming.with_anchors(held(value));
        let contents = value.renamed(&renaming).unwrap_or_default().part(wanted);
        let mut dots = held(&contents);
        dots.union(&Layout::of(&contents).ids.intersection(wanted));
        let mut ranks = Vec::new();
        value.each_open_place(&mut |address, place, _| {
            let rank = place.arrival_rank();
            if !address.is_empty() && rank.revivals() > 0 && overlaps(&renaming.dots(&place.atom_dots()), wanted) {
                ranks.push((renamed(address, &renaming), rank));
            }
        });
        Self { contents, dots, depth: layout.depth, ranks }
    }

    /// Returns whether each dot is at one place. Only the note of a faulty writer gives two the same name.
    pub(super) fn is_sound(&self) -> bool {
        let mut count = 0_u64;
        self.contents
            .each_stray(&Json::default(), &mut |_, run| count = count.saturating_add(run.last - run.first + 1));
        count == held(&self.contents).len()
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Gives each dot of a value a name of this actor. Returns the pairs, and the copy under the names of the move with this key.
    pub(super) fn copy_of(
        &mut self,
        value: &Json<A>,
        omitted: &CausalContext<A>,
        key: u64,
    ) -> Result<(Pairs<A>, Copy<A>), Error<A>> {
        let layout = Layout::of(value);
        let mut all = layout.travelling(&held(value)).minus(omitted);
        all.union(&layout.ids);
        let pairs = layout.number(&all, || self.session.mint())?;
        let renaming = Renaming::new(&pairs, self.session.derivation.map(|it| (it, key)));
        let names = renaming.dots(&all);
        Ok((pairs, Copy::of(value, &layout, renaming, &names)))
    }

    /// Adds a copy to this place.
    pub(super) fn put_copy(&mut self, copy: &Copy<A>) -> Result<(), Error<A>> {
        self.session.too_deep |= usize::from(self.depth) + copy.depth > crate::MAX_DEPTH.into();
        self.paste(&copy.contents, &copy.dots);
        copy.ranks
            .iter()
            .try_for_each(|(address, rank)| self.at_address(address, &mut |inner| inner.inherit_rank(*rank)))
    }

    /// Adds the copy of a whole value to this empty place, so that later steps of the edit see it. Returns it as a state.
    pub(super) fn put_whole_copy(&mut self, copy: &Copy<A>) -> Result<Json<A>, Error<A>> {
        self.put_copy(copy)?;
        let mut value = Json::default();
        value.join(&CausalContext::new(), &copy.contents, &copy.dots);
        self.show_copy(&value);
        Ok(value)
    }

    fn show_copy(&mut self, value: &Json<A>) {
        if let Some(text) = value.shown_text() {
            self.shown_text().characters().show_copy(text.characters());
        }
        if let Some(list) = value.fields.array.store() {
            self.list().show_copy(list);
        }
        for (link, inner, _) in value.places() {
            let _ = self.at_address(&[link], &mut |place| {
                place.show_copy(inner);
                Ok(())
            });
        }
    }
}

impl<A: Actor> Json<A> {
    /// Returns the value under other dots, as a state has it.
    pub(super) fn renamed_state(&self, renaming: &Renaming<A>) -> Self {
        self.renamed(&renaming.clone().with_anchors(held(self))).unwrap_or_default().to_state()
    }

    /// Returns the state that has merged only this delta.
    pub(super) fn to_state(&self) -> Self {
        let mut state = Self::default();
        state.join(&CausalContext::new(), self, &held(self));
        state
    }

    /// Returns whether it holds only what a removal or a move leaves.
    fn is_debris(&self) -> bool {
        !self.has_atoms() && self.resets().covers(&self.cargo())
    }

    /// Returns the live dots, without those of the notes that stay at their places.
    pub(super) fn cargo(&self) -> CausalContext<A> {
        let mut staying = CausalContext::new();
        self.each_open_place(&mut |_, place, _| {
            staying.extend(place.note_kinds().filter(|(_, kind)| Kind::stays(*kind)).map(|(dot, _)| dot.clone()));
        });
        self.dots().minus(&staying)
    }
}

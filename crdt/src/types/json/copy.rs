//! Copies a value to another place with all its structure: tombstones, anchors, siblings and running totals.

use std::collections::BTreeMap;

use causal::{Actor, CausalContext, Dot};

use crate::kernel::renaming::{Pairs, Renaming, after, push_pair};
use crate::kernel::runs::{overlap, run_of};
use crate::kernel::twins::held;
use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::types::json::creations::creations;
use crate::types::json::notes::Kind;
use crate::{DotStore as _, Edit, Error};

type Anchors<A> = [Option<Dot<A>>; 2];

/// The facts about a value's dots that a copy needs.
pub(super) struct Layout<A> {
    /// The dots of the notes that stay at their places.
    staying: CausalContext<A>,
    /// The dots of counters. They get derived names, so that their runs of increments go on.
    counted: CausalContext<A>,
    /// The ids of elements, also of removed ones.
    pub(super) ids: CausalContext<A>,
    /// The length and the anchors of each span, by its first dot.
    spans: BTreeMap<Dot<A>, (u64, Anchors<A>)>,
    /// The last counter of each creation, by its first dot.
    creations: BTreeMap<Dot<A>, u64>,
    /// The number of boxes inside each other.
    pub(super) depth: usize,
}

impl<A: Actor> Layout<A> {
    pub(super) fn of(value: &Json<A>) -> Self {
        let [staying, counted, ids] = [(); 3].map(|()| CausalContext::new());
        let mut layout = Self { staying, counted, ids, spans: BTreeMap::new(), creations: BTreeMap::new(), depth: 0 };
        layout.add(value, 1);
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
        let mut span = |first, len, anchors| _ = self.spans.insert(first, (len, anchors));
        fields.text.store().into_iter().for_each(|text| text.characters().each_span(&mut span));
        if let Some(list) = fields.array.store() {
            list.each_span(&mut span);
            self.ids.extend(list.stored_items().map(|(id, ..)| id.clone()));
            list.each_value(|element| self.add(element, depth + 1));
        }
        fields.object.store().into_iter().for_each(|map| map.each_value(|member| self.add(member, depth + 1)));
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

    /// Names the dots of a value with new ones of one actor. Each anchor gets its name before the elements that need it, as
    /// in any edit, and a creation keeps exactly the dots that it owns.
    fn number(
        &self,
        all: &CausalContext<A>,
        mut mint: impl FnMut() -> Result<Dot<A>, Error<A>>,
    ) -> Result<Pairs<A>, Error<A>> {
        let (mut left, mut pairs, mut is_stuck) = (all.minus(&self.counted), Vec::new(), false);
        while !left.is_empty() {
            let before = left.len();
            for actor in Vec::from_iter(left.iter().map(|(actor, _)| actor.clone())) {
                let (mut done, mut creation_end) = (CausalContext::new(), 0);
                let runs = left.of(&actor).into_iter().flat_map(|dots| dots.runs());
                for dot in runs.flat_map(|run| run.first..=run.last).map(|counter| Dot::new(actor.clone(), counter)) {
                    let end = self.creations.get(&dot).copied().unwrap_or(dot.counter);
                    let spans = self.spans.range(&dot..=&after(&dot, end - dot.counter));
                    let mut anchors = spans.flat_map(|(_, (_, anchors))| anchors.iter().flatten());
                    let is_first = dot.counter > creation_end;
                    if is_first
                        && anchors.any(|it| it.actor != actor && left.contains(it))
                        && !std::mem::take(&mut is_stuck)
                    {
                        break;
                    }
                    creation_end = creation_end.max(end);
                    push_pair(&mut pairs, dot.clone(), 1, mint()?);
                    done.insert(dot);
                }
                left = left.minus(&done);
            }
            // Only a faulty writer makes anchors that need each other.
            is_stuck = left.len() == before;
        }
        Ok(pairs)
    }
}

/// A value under new dots.
pub(super) struct Copy<A: Actor> {
    contents: Json<A>,
    /// The dots of the contents, and the ids of their removed elements.
    pub(super) dots: CausalContext<A>,
    depth: usize,
}

impl<A: Actor> Copy<A> {
    /// Copies the dots of a value that `wanted` selects by their new names.
    pub(super) fn of(value: &Json<A>, layout: &Layout<A>, renaming: Renaming<A>, wanted: &CausalContext<A>) -> Self {
        let renaming = renaming.with_anchors(held(value));
        let contents = value.renamed(&renaming).unwrap_or_default().part(wanted);
        let mut dots = held(&contents);
        dots.union(&Layout::of(&contents).ids.intersection(wanted));
        Self { contents, dots, depth: layout.depth }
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
    pub(super) fn copy_of(&mut self, value: &Json<A>, key: u64) -> Result<(Pairs<A>, Copy<A>), Error<A>> {
        let layout = Layout::of(value);
        let mut all = layout.travelling(&held(value));
        all.union(&layout.ids);
        let pairs = layout.number(&all, || self.session.mint())?;
        let renaming = Renaming::new(&pairs, self.session.derivation.map(|it| (it, key)));
        let names = renaming.dots(&all);
        Ok((pairs, Copy::of(value, &layout, renaming, &names)))
    }

    /// Adds a copy to this place.
    pub(super) fn put_copy(&mut self, copy: &Copy<A>) {
        self.session.too_deep |= usize::from(self.depth) + copy.depth > crate::MAX_DEPTH.into();
        self.paste(&copy.contents, &copy.dots);
    }

    /// Adds the copy of a whole value to this empty place, so that later steps of the edit see it. Returns it as a state.
    pub(super) fn put_whole_copy(&mut self, copy: &Copy<A>) -> Json<A> {
        self.put_copy(copy);
        let mut value = Json::default();
        value.join(&CausalContext::new(), &copy.contents, &copy.dots);
        self.show_copy(&value);
        value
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
    /// Returns the live dots, without those of the notes that stay at their places.
    pub(super) fn cargo(&self) -> CausalContext<A> {
        let mut staying = CausalContext::new();
        self.each_open_place(&mut |_, place, _| {
            staying.extend(place.note_kinds().filter(|(_, kind)| Kind::stays(*kind)).map(|(dot, _)| dot.clone()));
        });
        self.dots().minus(&staying)
    }
}

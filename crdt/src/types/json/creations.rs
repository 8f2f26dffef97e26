//! Concurrent creations of an array or a text, of which one shows.
//!
//! A creation writes an atom before its contents and an equal one after them, so it owns the dots between the two. The
//! contents of all creations are in one list or text, and those of the losers are hidden. What was inserted later, or by a
//! release that wrote one atom, has no owner and always shows.
//!
//! An undo restores an array as a new creation of the old elements. So after concurrent undos an element has several owners,
//! and shows if one of them wins.

use std::sync::OnceLock;

use causal::{Actor, CausalContext, Dot, Hlc, Run};
use serde_json::Value;

use crate::kernel::renaming::FIRST_DEFAULT;
use crate::types::json::atom::Atom;
use crate::types::json::moves::graph::overlaps;
use crate::types::json::{Atoms, INITIAL, Json, MIGRATED};
use crate::{DotSet, DotStore as _, List, Text};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Creation<A> {
    at: Hlc,
    pub(super) first_atom: Dot<A>,
    pub(super) last_atom: Dot<A>,
}

impl<A: Actor> Creation<A> {
    fn len(&self) -> u64 {
        self.last_atom.counter - self.first_atom.counter - 1
    }

    fn first(&self) -> Dot<A> {
        Dot::new(self.first_atom.actor.clone(), self.first_atom.counter + 1)
    }

    /// Returns the number of its dots before one that it owns.
    fn offset_of(&self, dot: &Dot<A>) -> Option<u64> {
        (self.first_atom < *dot && *dot < self.last_atom).then(|| dot.counter - self.first_atom.counter - 1)
    }

    /// Returns the offset of an element that is present by these dots, if it owns that.
    fn offset_of_element(&self, present: &DotSet<A>) -> Option<u64> {
        present.iter().find_map(|(dot, _)| self.offset_of(dot))
    }

    pub(super) fn dots(&self) -> CausalContext<A> {
        let (mut dots, first) = (CausalContext::new(), self.first());
        if self.len() > 0 {
            dots.insert_run(first.actor, Run { first: first.counter, last: self.last_atom.counter - 1 });
        }
        dots
    }
}

/// Returns the creations of one kind, by ascending dots.
pub(super) fn creations<A: Actor>(atoms: &Atoms<A>, kind: &Atom) -> Vec<Creation<A>> {
    let (mut found, mut all) = (Vec::new(), atoms.iter().filter(|(_, atom)| atom.value == *kind).peekable());
    while let Some((first, atom)) = all.next() {
        let last = all.next_if(|(last, other)| last.actor == first.actor && other.at == atom.at);
        found.extend(last.map(|(last, _)| Creation {
            at: atom.at,
            first_atom: first.clone(),
            last_atom: last.clone(),
        }));
    }
    found
}

/// The creations of one kind at a place where some must be hidden.
#[derive(Clone, Debug)]
pub(super) struct Rivals<A> {
    creations: Vec<Creation<A>>,
    /// Whether any atom of this kind is no initial value.
    has_edit: bool,
    /// For each creation: whether its contents have been edited.
    is_edited: Vec<bool>,
    winner: Option<usize>,
    /// Whether they are arrays that were judged while elements waited for their anchors. A text needs no such flag: a creation
    /// whose characters wait looks edited, and `is_edited` is found anew after each merge.
    is_provisional: bool,
}

/// The elements that a creation owns: for each, its offset, its index among all, and its value without what edits have added.
type Owned<T> = Vec<(u64, usize, T)>;

impl<A: Actor> Rivals<A> {
    fn of(atoms: &Atoms<A>, kind: &Atom) -> Option<Self> {
        let creations = if atoms.len() > 2 { creations(atoms, kind) } else { return None };
        let has_edit = atoms.iter().any(|(_, atom)| atom.value == *kind && atom.at != INITIAL);
        let has_losers = creations.len() > 1 || (has_edit && creations.iter().any(|it| it.at == INITIAL));
        has_losers.then_some(Self { creations, has_edit, is_edited: Vec::new(), winner: None, is_provisional: false })
    }

    /// Returns whether what was found out about these rivals is still of use for those after a merge.
    fn holds_for(&self, later: &Self) -> bool {
        !self.is_provisional && self.creations == later.creations && self.has_edit == later.has_edit
    }

    /// Chooses the latest of the edited creations, or else of all. Of equal ones the first shows, so that what was appended
    /// to any of them follows it.
    fn choose<T: PartialEq>(&mut self, owned: impl Fn(&Creation<A>) -> Owned<T>) {
        let all = self.creations.iter().enumerate().filter(|(_, it)| it.at != INITIAL || !self.has_edit);
        self.winner = all.clone().max_by_key(|(at, it)| (self.is_edited[*at], it.at)).map(|(at, _)| at);
        if let Some(latest) = self.winner.filter(|latest| !self.is_edited[*latest]) {
            let contents = owned(&self.creations[latest]);
            let all = all.map(|(at, creation)| (at, owned(creation)));
            let equal = all.filter(|(_, other)| other.len() == contents.len() && is_part_of(other, &contents));
            self.winner = equal.min_by_key(|(_, other)| other.first().map(|(_, index, _)| *index)).map(|(at, _)| at);
            debug_assert!(self.winner.is_some(), "the latest creation equals itself");
        }
    }

    fn losers(&self) -> impl Iterator<Item = (usize, &Creation<A>)> {
        self.creations.iter().enumerate().filter(|(at, _)| Some(*at) != self.winner)
    }

    /// Returns the dots that are hidden while a creation shows.
    fn hidden_by(&self, shown: Option<usize>) -> CausalContext<A> {
        let mut hidden = CausalContext::new();
        let others = self.creations.iter().enumerate().filter(|(at, _)| Some(*at) != shown);
        others.for_each(|(_, creation)| hidden.union(&creation.dots()));
        hidden
    }

    pub(super) fn hidden(&self) -> CausalContext<A> {
        self.hidden_by(self.winner)
    }

    pub(super) fn is_losers_atom(&self, dot: &Dot<A>) -> bool {
        self.losers().any(|(_, creation)| [&creation.first_atom, &creation.last_atom].contains(&dot))
    }

    /// Returns the hidden dots for each loser that is a sibling, the latest first. One that nobody has edited is none if it is
    /// an initial value, or surely what the winner was before its edits: `is_whole` says whether those have only added.
    fn siblings<T: PartialEq>(
        &self,
        owned: impl Fn(&Creation<A>) -> Owned<T>,
        is_whole: impl Fn(&Creation<A>) -> bool,
    ) -> Vec<CausalContext<A>> {
        let winner =
            self.winner.map(|at| &self.creations[at]).filter(|it| is_whole(it)).map(|it| (it.len(), owned(it)));
        let is_copy = |it: &Creation<A>| {
            winner.as_ref().is_some_and(|(len, contents)| *len == it.len() && is_part_of(contents, &owned(it)))
        };
        let losers = self.losers().filter(|(at, it)| self.is_edited[*at] || (it.at != INITIAL && !is_copy(it)));
        let mut losers: Vec<_> = losers.collect();
        losers.sort_by_key(|(_, creation)| creation.at);
        losers.into_iter().rev().map(|(at, _)| self.hidden_by(Some(at))).collect()
    }
}

/// Returns whether each element is also in the contents of an unedited creation, at the same offset and in the same order.
/// Offsets need not ascend, because an undo restores elements in the order of their ids.
fn is_part_of<T: PartialEq>(part: &Owned<T>, whole: &Owned<T>) -> bool {
    let mut rest = whole.iter();
    part.iter().all(|(offset, _, value)| rest.any(|(other_offset, _, other)| other_offset == offset && other == value))
}

fn holds_only<A: Actor>(element: &Json<A>, creation: &Creation<A>) -> bool {
    let mut holds_only = true;
    element.each_dot(&mut |dot| holds_only &= creation.offset_of(dot).is_some());
    holds_only
}

fn owned_elements<A: Actor>(list: &List<Json<A>>, creation: &Creation<A>) -> Owned<Value> {
    let owned = list.all_elements().enumerate().filter_map(|(index, (present, element))| {
        Some((
            creation.offset_of_element(present)?,
            index,
            if holds_only(element, creation) {
                element.to_value()
            } else {
                element.restricted_to(&creation.dots()).to_value()
            },
        ))
    });
    owned.collect()
}

fn owned_characters<A: Actor>(text: &Text<A>, creation: &Creation<A>) -> Owned<char> {
    let all = text.characters().dotted().enumerate();
    all.filter_map(|(index, (dot, character))| Some((creation.offset_of(&dot)?, index, *character))).collect()
}

/// The rivals of a text, and a copy of it without the hidden characters.
#[derive(Clone, Debug)]
pub(super) struct TextView<A: Actor> {
    pub(super) rivals: Rivals<A>,
    pub(super) text: Text<A>,
}

/// The facts that a state's atoms imply, at a place that has rivals.
#[derive(Clone, Debug)]
pub(super) struct Views<A: Actor> {
    pub(super) array: Option<Rivals<A>>,
    /// It is made on first use, because a text in ordered storage is loaded in parts.
    text: OnceLock<Option<TextView<A>>>,
    /// Whether the last merge may have changed a winner.
    pub(super) has_jumped: bool,
}

/// A delta that was just merged: the context before it, its store, and its context.
pub(super) type Merged<'m, A> = (&'m CausalContext<A>, &'m Json<A>, &'m CausalContext<A>);

impl<A: Actor> Json<A> {
    pub(super) fn text_view(&self) -> Option<&TextView<A>> {
        let build = || {
            let (mut rivals, mut text) = (self.text_rivals()?, self.fields.text.or_empty().into_owned());
            rivals.choose(|creation| owned_characters(&text, creation));
            text.characters_mut().kill(&rivals.hidden());
            Some(TextView { rivals, text })
        };
        self.views.as_ref()?.text.get_or_init(build).as_ref()
    }

    /// Returns the rivals of the text, without a winner.
    fn text_rivals(&self) -> Option<Rivals<A>> {
        let (mut rivals, text) = (Rivals::of(&self.fields.atoms, &Atom::Text)?, self.fields.text.or_empty());
        let is_edited = |it: &Creation<A>| !text.characters().is_intact(&it.first(), it.len() as usize);
        rivals.is_edited = rivals.creations.iter().map(is_edited).collect();
        Some(rivals)
    }

    /// Updates the views after a change. If that is a delta, it costs little unless a creation gets its first edit.
    pub(super) fn update_views(&mut self, merged: Option<Merged<'_, A>>) {
        if self.views.is_none() && self.fields.open().is_none_or(|fields| fields.atoms.len() <= 2) {
            return;
        }
        let old = self.views.take().filter(|_| merged.is_some());
        let (old_array, old_text) = old.map(|old| (old.array, old.text.into_inner().flatten())).unwrap_or_default();
        let (array, has_array_jumped) = self.array_rivals(old_array, merged);
        if self.fields.array.store().is_some() {
            self.fields.array.store_mut().hide(array.as_ref().map(Rivals::hidden).unwrap_or_default());
        }
        let has_text_rivals = Rivals::of(&self.fields.atoms, &Atom::Text).is_some();
        let text = old_text.zip(merged).and_then(|(view, merged)| self.follow(view, merged));
        let has_jumped = has_array_jumped || (has_text_rivals && text.is_none());
        let text = text.map_or_else(OnceLock::new, |view| Some(view).into());
        self.views = (array.is_some() || has_text_rivals).then(|| Box::new(Views { array, text, has_jumped }));
    }

    /// Merges a delta into the view of the text, unless the winner may have changed.
    fn follow(&self, mut view: TextView<A>, (own, delta, theirs): Merged<'_, A>) -> Option<TextView<A>> {
        let rivals = self.text_rivals()?;
        let is_complete = rivals.creations.iter().all(|creation| own.covers(&creation.dots()));
        let is_same = is_complete && view.rivals.holds_for(&rivals) && rivals.is_edited == view.rivals.is_edited;
        delta.fields.text.store().filter(|_| is_same).into_iter().for_each(|it| view.text.join_delta(own, it, theirs));
        is_same.then_some(view)
    }

    /// Returns the rivals of the array, and whether they were judged anew.
    fn array_rivals(&self, old: Option<Rivals<A>>, merged: Option<Merged<'_, A>>) -> (Option<Rivals<A>>, bool) {
        let Some(mut rivals) = Rivals::of(&self.fields.atoms, &Atom::Array) else { return (None, false) };
        let (list, old) = (self.fields.array.or_empty(), old.filter(|old| old.holds_for(&rivals)));
        let is_edited = |(at, creation): (usize, &Creation<A>)| {
            let dots = creation.dots();
            let owns = |present: &DotSet<A>| creation.offset_of_element(present).is_some();
            // The atoms of a default array enclose the dots of all defaults, also of those at other places.
            if creation.first_atom.counter >= FIRST_DEFAULT {
                return list.all_elements().any(|(present, element)| owns(present) && !holds_only(element, creation));
            }
            let (Some(old), Some((own, delta, theirs))) = (&old, merged) else { return !list.is_intact(&dots) };
            let (named, delta) = (theirs.intersection(&dots), delta.fields.array.or_empty());
            let mut touched = list.elements_in(&delta).filter(|(present, _)| owns(present)).peekable();
            match touched.peek() {
                None if named.is_empty() => old.is_edited[at],
                _ if own.covers(&dots) && !delta.dots().covers(&named) => true,
                _ => touched.any(|(_, element)| !holds_only(element, creation)) || !list.is_intact(&dots),
            }
        };
        rivals.is_edited = rivals.creations.iter().enumerate().map(is_edited).collect();
        if let Some(old) = old.filter(|old| old.is_edited == rivals.is_edited) {
            return (Some(old), false);
        }
        rivals.is_provisional = list.has_waiting();
        rivals.choose(|creation| owned_elements(&list, creation));
        (Some(rivals), true)
    }

    /// Returns the dots of each value that was written at this place, starting with the one that shows. An object has only
    /// its atom, since concurrent ones share their members.
    pub(super) fn dots_of_siblings(&self) -> Vec<CausalContext<A>> {
        let atoms = &self.fields.atoms;
        let rivals = [self.views.as_ref().and_then(|it| it.array.as_ref()), self.text_view().map(|it| &it.rivals)];
        let mut siblings = Vec::new();
        for (dot, atom) in atoms.iter().filter(|(_, atom)| atom.at != INITIAL) {
            let encloses = matches!(atom.value, Atom::Array | Atom::Text);
            let all = if encloses { creations(atoms, &atom.value) } else { Vec::new() };
            let dots = match all.iter().find(|it| it.first_atom == *dot) {
                Some(creation) => creation.dots().with(creation.last_atom.clone()),
                None if all.iter().any(|it| it.last_atom == *dot) => continue,
                None => CausalContext::new(),
            };
            let shows = self.kind() == Some(&atom.value) && !rivals.iter().flatten().any(|it| it.is_losers_atom(dot));
            siblings.insert(if shows { 0 } else { siblings.len() }, dots.with(dot.clone()));
        }
        siblings
    }

    /// Returns the dots of all values of a kind at this place, with the later edits inside them.
    pub(super) fn dots_of_kind(&self, kind: &Atom) -> CausalContext<A> {
        let mut dots = match kind {
            Atom::Object => self.fields.object.dots(),
            Atom::Array => self.fields.array.dots(),
            Atom::Text => self.fields.text.dots(),
            number if number.is_number() => self.fields.increments.dots(),
            _ => CausalContext::new(),
        };
        dots.extend(self.fields.atoms.iter().filter(|(_, atom)| atom.value == *kind).map(|(dot, _)| dot.clone()));
        dots
    }

    /// Returns the kind of value that one of these edits has written, or else one inside which they are.
    pub(super) fn kind_with(&self, edits: &CausalContext<A>) -> Option<&Atom> {
        let (kinds, written) = (self.kinds(), self.atom_dots().intersection(edits));
        let first_with = |dots| kinds.iter().copied().find(|kind| overlaps(&self.dots_of_kind(kind), dots));
        first_with(&written).or_else(|| first_with(edits))
    }

    /// Returns the first atoms of the creations of migrations inside which an edit has written.
    pub(super) fn extended_results(&self) -> Vec<Dot<A>> {
        let Some(fields) = self.fields.open() else { return Vec::new() };
        let results = |kind| creations(&fields.atoms, kind).into_iter().filter(|it| it.at == MIGRATED);
        let mut extended = Vec::new();
        for array in results(&Atom::Array) {
            let list = fields.array.or_empty();
            if list.all_elements().any(|(present, it)| array.offset_of_element(present).is_some() && it.has_edits()) {
                extended.push(array.first_atom);
            }
        }
        for text in results(&Atom::Text) {
            if !fields.text.or_empty().characters().is_intact(&text.first(), text.len() as usize) && self.has_edits() {
                extended.push(text.first_atom);
            }
        }
        extended
    }

    /// Returns the values of the losing creations of a kind.
    pub(super) fn losing_values(&self, kind: &Atom) -> Vec<Value> {
        let (list, text) = (self.fields.array.or_empty(), self.fields.text.or_empty());
        let array = |hidden: CausalContext<A>| -> Value {
            let shows = |present: &DotSet<A>| present.iter().any(|(dot, _)| !hidden.contains(dot));
            list.all_elements().filter(|(present, _)| shows(present)).map(|(_, it)| it.to_value()).collect()
        };
        let string = |hidden: CausalContext<A>| -> Value {
            let placed = text.characters().dotted().take(text.len());
            placed.filter(|(dot, _)| !hidden.contains(dot)).map(|(_, it)| it).collect::<String>().into()
        };
        let values: Vec<Value> = match (kind, self.views.as_ref().and_then(|views| views.array.as_ref())) {
            (Atom::Array, Some(rivals)) => rivals
                .siblings(|it| owned_elements(&list, it), |it| list.dots().covers(&it.dots()))
                .into_iter()
                .map(array)
                .collect(),
            (Atom::Text, _) => {
                let is_whole = |it: &Creation<A>| text.dots().covers(&it.dots());
                let siblings =
                    self.text_view().map(|it| it.rivals.siblings(|it| owned_characters(&text, it), is_whole));
                siblings.into_iter().flatten().map(string).collect()
            }
            _ => Vec::new(),
        };
        let mut distinct = Vec::from_iter((!values.is_empty()).then(|| self.value_as(kind)));
        for value in values {
            if !distinct.contains(&value) {
                distinct.push(value);
            }
        }
        distinct.into_iter().skip(1).collect()
    }
}

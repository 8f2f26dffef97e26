//! Observes the removals of whole elements, which [leave their contents alone](crate::types::json::moves).

use std::sync::Arc;

use causal::{Actor, Dot};

use crate::DotStore as _;
use crate::types::json::Json;
use crate::types::json::moves::graph::{Dots, overlaps};
use crate::types::json::notes::Kind;
use crate::types::json::observe::{Observer, Scope, Side};
use crate::types::json::places::is_member;

/// An element in the state and in the delta.
pub(super) struct Element<'e, A: Actor> {
    id: &'e Dot<A>,
    /// The dots by which it is in the state's array.
    presence: Vec<&'e Dot<A>>,
    ours: &'e Json<A>,
    theirs: &'e Json<A>,
}

impl<'e, A: Actor> Element<'e, A> {
    pub(super) fn of(id: &'e Dot<A>, our_array: &'e Json<A>, [ours, theirs]: [&'e Json<A>; 2]) -> Self {
        let presence = our_array.fields.array.store().into_iter().flat_map(|list| list.presence_of(id)).collect();
        Self { id, presence, ours, theirs }
    }
}

impl<A: Actor> Observer<'_, A> {
    /// Returns the scope inside the element.
    pub(super) fn element(&mut self, element: &Element<'_, A>, outer: Scope) -> Scope {
        let Element { id, ours, theirs, .. } = *element;
        let mut scope = outer;
        if !self.merge.own.contains(id) && ours.is_bottom() && !self.is_moved(theirs) {
            return scope;
        }
        let is_absent = element.presence.is_empty() && (self.merge.own.contains(id) || !ours.is_bottom());
        scope.is_away |= is_absent;
        if outer.is_being_removed {
            return scope;
        }
        // A repair has sent the element back to this place.
        if theirs.arrivals().iter().any(|(dot, arrival)| arrival.stamp.is_way_back() && !self.merge.own.contains(dot)) {
            self.findings.journal.removed.remove(&self.address);
            return scope;
        }
        // An element that has come back in its place leaves with its present contents, and not with those of its removal.
        if let Some(removed) = self.findings.journal.removed.get(&self.address)
            && !element.presence.is_empty()
            && self.is_moved(theirs)
            && removed.is_whole
            && !overlaps(&removed.contents.dots(), &ours.dots())
        {
            self.findings.journal.removed.remove(&self.address);
        }
        let was_removed = is_absent && self.was_removed(element, outer);
        let is_remembered = is_absent && self.findings.journal.removed.contains_key(&self.address);
        if outer.discarded_at.is_some_and(|depth| self.has_escaped(ours, depth)) {
            scope.discarded_at = None;
        }
        if (was_removed || is_remembered) && !ours.has_atoms() {
            scope.discarded_at.get_or_insert(self.address.len());
        }
        let is_taken = || theirs.departures().iter().any(|(dot, note)| note.takes_all && !self.merge.own.contains(dot));
        if was_removed && is_taken() && !ours.has_note(Kind::Moved) {
            self.note_removal();
        }
        if self.removes(element) {
            // A move of the container may have taken its dots, so that only the delta has them.
            let is_copied =
                self.merge.is_named && element.presence.is_empty() && (outer.is_source || outer.discarded_at.is_some());
            let mut dropped =
                if is_copied { self.merge.gone().clone() } else { ours.dots().intersection(self.merge.gone()) };
            dropped.insert(id.clone());
            // A scalar has no edits inside, and must go in one step with an array that a set replaces.
            if ours.has_atoms() && ours.is_scalar() {
                dropped = Dots::new();
            }
            self.dropped.union(&dropped);
            // A repair only hides an element, and a whole state may have its conflict.
            scope.is_being_removed = !theirs.has_atoms();
            if scope.is_being_removed {
                self.remember(element, scope, &dropped);
            }
            if ours.has_note(Kind::Moved) {
                self.note_removal();
            }
        } else if !self.merge.is_named && self.is_moved(theirs) && ours.has_atoms() {
            // The delta may have removed the copy too, and then nobody else has the contents.
            let seen = self.context_of(ours);
            let erased = ours.dots().intersection(self.merge.gone()).minus(self.delta.carried());
            self.findings.journal.remember(&self.address, ours, seen).omitted.union(&erased);
        } else if !self.merge.is_own_edit && self.findings.journal.removed.contains_key(&self.address) {
            self.findings.is_due = true;
            if self.merge.is_named {
                let mut own = self.findings.journal.removed[&self.address].contents.dots();
                own = own.intersection(self.merge.gone()).minus(self.delta.carried());
                self.gone.union(&own);
            }
        }
        scope
    }

    /// Returns whether the removal of the container at a depth has dropped nothing of an element, which came later or had left.
    fn has_escaped(&self, ours: &Json<A>, depth: usize) -> bool {
        let (container, inner) = self.address.split_at(depth);
        let Some(removed) = self.findings.journal.removed.get(container) else { return ours.has_atoms() };
        ours.has_atoms()
            || (ours.has_note(Kind::Moved) && removed.contents.place_at(inner).is_none_or(|it| it.cargo().is_empty()))
    }

    /// Returns whether an element that the state lacks was removed, and has not only moved, by itself or with a container.
    fn was_removed(&self, element: &Element<'_, A>, outer: Scope) -> bool {
        if element.ours.has_note(Kind::Moved) {
            return element.ours.has_note_of_removal() || self.findings.removed_elements.contains(&self.address);
        }
        if let Some(depth) = outer.discarded_at {
            let container = self.findings.journal.removed.get(&self.address[..depth]);
            if container.is_none_or(|it| !it.is_whole || it.contents.is_present(&self.address[depth..])) {
                return false;
            }
        }
        !outer.is_source || !self.moved_away().contains(element.id)
    }

    /// Returns whether the delta removes the element.
    fn removes(&self, element: &Element<'_, A>) -> bool {
        let Element { id, ours, theirs, .. } = *element;
        let is_gone = |dot: &Dot<A>| self.merge.theirs.contains(dot) && self.merge.gone().contains(dot);
        let is_removed = |dot: &Dot<A>| is_gone(dot) && !self.delta.carried().contains(dot);
        if !element.presence.is_empty() {
            return element.presence.iter().all(|dot| is_removed(dot)) && !self.is_moved(theirs);
        }
        if theirs.has_note(Kind::Moved) {
            return false;
        }
        if ours.has_atoms() {
            return !theirs.has_atoms() && ours.atom_dots().dots().all(|dot| is_removed(&dot));
        }
        // In a whole state the id is gone for good. It tells something only if that state lacks the move.
        let is_unaware =
            || ours.note_kinds().any(|(dot, kind)| kind == Kind::Moved && !self.merge.theirs.contains(dot));
        // Edits that follow a container name the ids of the elements that they are in.
        self.merge.is_exact && is_removed(id) && if self.merge.is_named { !theirs.has_edits() } else { is_unaware() }
    }

    /// Returns the dots that the state has seen, without those that have moved out of an element.
    pub(super) fn context_of(&self, element: &Json<A>) -> Arc<Dots<A>> {
        let element = Side::of(element);
        if element.carried().is_empty() {
            return Arc::clone(self.own.get_or_init(|| Arc::new(self.merge.own.clone())));
        }
        Arc::new(self.merge.own.minus(element.carried()))
    }

    /// Keeps an element that the delta removes.
    fn remember(&mut self, element: &Element<'_, A>, scope: Scope, dropped: &Dots<A>) {
        let Element { ours, theirs, .. } = *element;
        let live = ours.cargo();
        let seen = self.context_of(ours);
        // The first removal of an element that has moved. What the state has seen of it, and no move has taken, was erased.
        let has_moved = scope.discarded_at.is_none() && !ours.has_atoms() && self.moved_away().contains(element.id);
        let seen_at_source = has_moved.then(|| self.merge.own.minus(self.moved_away()));
        let journal = &mut self.findings.journal;
        if ours.has_atoms() && !overlaps(&live, self.merge.gone()) {
            return;
        }
        // An element may have come back in its place, by a restore of 0.4.0 or by the undo of a whole array.
        if !element.presence.is_empty() {
            journal.removed.remove(&self.address);
        }
        // An earlier removal has left its resets here.
        let is_rest = scope.discarded_at.is_some() && !journal.removed.contains_key(&self.address);
        let removed = journal.remember(&self.address, ours, seen);
        if let Some(seen) = seen_at_source {
            removed.seen = Arc::new(seen);
        }
        removed.dropped.union(dropped);
        removed.is_own |= self.merge.is_own_edit;
        // The same edit may have moved something out of it.
        theirs.each_open_place(&mut |address, source, _| {
            if !self.merge.is_named {
                return;
            }
            let Some(value) = ours.place_at(address) else { return };
            if source.departures().iter().any(|(_, note)| !is_member(address) || overlaps(&note.taken, &value.dots())) {
                removed.omitted.union(&value.dots());
                removed.omitted.union(&ours.element_dots(address));
            }
        });
        if is_rest {
            removed.omitted.union(&ours.resets());
        }
        self.findings.is_due |= !self.merge.is_own_edit && (!self.merge.gone().covers(&live) || theirs.shows());
    }

    /// Notes that the source of a move is in a removed element. The edits that were removed with that must still follow.
    pub(super) fn note_emptied(&mut self, ours: &Json<A>, scope: Scope) {
        self.findings.emptied.push(self.address.clone());
        self.findings.is_due = true;
        let journal = &mut self.findings.journal;
        if is_member(&self.address) || (journal.removed.contains_key(&self.address) && !scope.is_being_removed) {
            return;
        }
        let discarded_at = if scope.is_being_removed { None } else { scope.discarded_at };
        let Some(depth) = discarded_at else {
            journal.remember(&self.address, ours, Arc::default());
            return;
        };
        if let Some(container) = journal.removed.get(&self.address[..depth])
            && container.contents.is_present(&self.address[depth..])
            && let Some(contents) = container.contents.place_at(&self.address[depth..]).cloned()
        {
            let seen = Arc::clone(&container.seen);
            journal.remember(&self.address, &contents, seen);
        }
    }

    /// Notes that the element at the current place was both removed and moved.
    fn note_removal(&mut self) {
        if !self.merge.is_own_edit {
            self.findings.removed_elements.push(self.address.clone());
            self.findings.is_due = true;
        }
    }
}

//! Merging, undo and encoding of a [`Json`]: those of its fields, and the upkeep of its views.

use causal::{Actor, ActorBytes, CausalContext, DecodeError, Dot, DoubleSpentDot, Hlc, Reader};

use crate::bytes::change::{ChangeKind, Changes};
use crate::bytes::defaults::Defaults;
use crate::bytes::units::{Shown, Units};
use crate::kernel::renaming::Renaming;
use crate::kernel::repair::{Findings, Merge, Repair};
use crate::kernel::runs::{VisitRun, collect, run_of};
use crate::kernel::session::Rename;
use crate::kernel::stable::{Cut, Keep};
use crate::kernel::store::{Purpose, Removal};
use crate::kernel::undo::Renames;
use crate::sequence::seq::appended::Role;
use crate::types::json::atom::Atom;
use crate::types::json::body::Body;
use crate::types::json::creations::creations;
use crate::types::json::flat::Flat;
use crate::types::json::moves::graph::Moves;
use crate::types::json::notes::{Kind, Note};
use crate::types::json::observe::Observer;
use crate::types::json::{Atoms, INITIAL, Json};
use crate::{
    AwMap, Boxed, Counter, DotStore, Edit, Error, List, Stamped, StoreBytes, StoreReader, StoreWriter, Text, Visit,
    Wanted, dot_store, store_bytes,
};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Fields<A: Actor> {
    /// The primitive value, or the kind of container.
    pub(super) atoms: Atoms<A>,
    pub(super) increments: Boxed<Counter<A>>,
    pub(super) text: Boxed<Text<A>>,
    pub(super) array: Boxed<List<Json<A>>>,
    pub(super) object: Boxed<AwMap<String, Json<A>>>,
}

impl<A: Actor> Default for Fields<A> {
    fn default() -> Self {
        let (atoms, increments, text, array, object) = Default::default();
        Self { atoms, increments, text, array, object }
    }
}

dot_store!(Fields<A: Actor> by A {
    atoms: Atoms<A>,
    increments: Boxed<Counter<A>>,
    text: Boxed<Text<A>>,
    array: Boxed<List<Json<A>>>,
    object: Boxed<AwMap<String, Json<A>>>,
});

store_bytes!(Fields<A: ActorBytes> by A, "json" {
    atoms: Atoms<A>,
    increments: Boxed<Counter<A>>,
    text: Boxed<Text<A>>,
    array: Boxed<List<Json<A>>>,
    object: Boxed<AwMap<String, Json<A>>>,
});

impl<A: Actor> Json<A> {
    pub(super) fn of(fields: Fields<A>) -> Self {
        Self { fields: Body::Open(fields), views: None }
    }

    pub(super) fn of_flat(flat: Flat<A>) -> Self {
        Self { fields: Body::Flat(flat), views: None }
    }

    /// Merges without unpacking either side, if the other is all new here or changes nothing. Returns whether it has.
    fn join_flat(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>, role: Role) -> bool {
        match (self.fields.flat(), other.fields.flat()) {
            (Some(ours), Some(new)) => ours.is_same(new),
            (Some(ours), None) => other.fields.is_blank() && ours.is_outside(theirs),
            (None, Some(new)) if self.fields.is_blank() && new.is_outside(own) => {
                *self = Self::of_flat(new.copy_as(role, self.fields.is_listed()));
                true
            }
            _ => false,
        }
    }

    /// Returns whether a delta removes anything here, shown or hidden. It visits only the places that the delta names.
    fn loses_dots(&self, delta: &Self, removal: &Removal<A>) -> bool {
        if removal.dots.is_empty() {
            return false;
        }
        let removal = Removal { dots: removal.dots.clone(), is_named: removal.is_named, purpose: Purpose::AllDots };
        !self.removed_by(delta, &removal).is_bottom()
    }

    /// Returns the value as it would be if only these dots were live.
    pub(super) fn restricted_to(&self, dots: &CausalContext<A>) -> Self {
        let (all, mut rest) = (crate::kernel::twins::held(self), Self::default());
        rest.join(&all.minus(dots), &self.part(dots), dots);
        rest
    }

    fn with_views_if_state(mut self, from: &StoreReader<'_, A>) -> Self
    where
        A: ActorBytes,
    {
        if !from.is_delta() {
            self.update_views(None);
        }
        self
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Removes all at this place but its members and elements.
    pub(super) fn clear_without_children(&mut self) -> Result<(), Error<A>> {
        if let Some((base, view)) = self.base.and_then(|base| Some((base, base.text_view()?))) {
            self.delta.list();
            let mut text = self.shown_text();
            text.characters().remove_hidden(base.fields.text.or_empty().characters(), &view.rivals.hidden());
            text.clear()?;
        } else {
            self.fields().field(|it| &it.text, |it| &mut it.text).clear()?;
        }
        self.fields().field(|it| &it.atoms, |it| &mut it.atoms).clear()?;
        if self.base.into_iter().chain([&*self.delta]).any(|it| it.note_kinds().next().is_some()) {
            // These notes are for edits that arrive later.
            let leaves = self.session.is_erasing;
            let stays = |kind: Kind| kind.stays() || (!leaves && matches!(kind, Kind::Kept | Kind::Resolved));
            let is_reinsertion = |marks: &[_]| Note::from_marks(marks).is_some_and(|note| note.is_reinsertion());
            self.counter().clear_except(|marks| Kind::of(marks).is_some_and(stays) && !is_reinsertion(marks))?;
        } else {
            self.fields().field(|it| &it.increments, |it| &mut it.increments).clear()?;
        }
        Ok(())
    }
}

impl<A: Actor> DotStore for Json<A> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;
    const FINDS_HIDDEN_CONFLICTS: bool = true;

    fn agrees(&self, other: &Self) -> Result<(), DoubleSpentDot<A>> {
        if self.fields.is_blank() || other.fields.is_blank() || self.fields.is_same_flat(&other.fields) {
            return Ok(());
        }
        self.fields.agrees(&other.fields.peek())
    }

    fn join(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        if !self.join_flat(own, other, theirs, Role::State) {
            self.fields.join(own, &other.fields.peek(), theirs);
            self.update_views(None);
        }
    }

    fn join_delta(&mut self, own: &CausalContext<A>, delta: &Self, theirs: &CausalContext<A>) {
        if !self.join_flat(own, delta, theirs, Role::State) {
            self.fields.join_delta(own, &delta.fields.peek(), theirs);
            self.update_views(Some((own, delta, theirs)));
        }
    }

    fn group(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        if !self.join_flat(own, other, theirs, Role::Delta) {
            self.fields.group(own, &other.fields.peek(), theirs);
        }
    }

    fn is_bottom(&self) -> bool {
        self.fields.open().is_some_and(Fields::is_bottom)
    }

    fn each_dot(&self, visit: &mut dyn FnMut(&Dot<A>)) {
        match &self.fields {
            Body::Open(fields) => fields.each_dot(visit),
            Body::Flat(flat) => flat.each_dot(visit),
        }
    }

    fn each_waiting(&self, visit: &mut dyn FnMut(&Dot<A>)) {
        if !self.fields.flat().is_some_and(Flat::is_in_state) {
            self.fields.peek().each_waiting(visit);
        }
    }

    fn each_stray(&self, other: &Self, visit: &mut VisitRun<'_, A>) {
        match self.fields.flat() {
            Some(flat) if other.fields.is_blank() => flat.each_run(visit),
            _ if self.fields.is_blank() || self.fields.is_same_flat(&other.fields) => {}
            _ => self.fields.peek().each_stray(&other.fields, visit),
        }
    }

    fn shows(&self) -> bool {
        match &self.fields {
            Body::Open(fields) => fields.shows(),
            Body::Flat(flat) => flat.is_live(),
        }
    }

    fn latest(&self) -> Hlc {
        match &self.fields {
            Body::Open(fields) => fields.latest(),
            Body::Flat(flat) => flat.latest(),
        }
    }

    fn list(&mut self) {
        self.fields.list();
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<A>> {
        place.clear_without_children()?;
        place.fields().field(|it| &it.array, |it| &mut it.array).clear()?;
        place.fields().field(|it| &it.object, |it| &mut it.object).clear()
    }

    fn part(&self, dots: &CausalContext<A>) -> Self {
        match self.fields.flat().map(|flat| (flat, flat.overlap(dots))) {
            Some((flat, (true, _))) => Self::of_flat(flat.copy_as(Role::Delta, false)),
            Some((_, (_, false))) => Self::default(),
            _ => Self::of(self.fields.peek().part(dots)),
        }
    }

    fn renumbered(&self, number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        // A flat value is small enough as it is.
        let fields = self.fields.open().filter(|_| self.note_kinds().next().is_none())?;
        fields.renumbered(number).map(Self::of)
    }

    fn renamed(&self, renaming: &Renaming<A>) -> Option<Self> {
        let Fields { atoms, increments, text, array, object } = &*self.fields.peek();
        let counter = increments.store().map(|counter| Self::renamed_counter(counter, renaming));
        // A default that has moved is none at its new place.
        let least = if renaming.is_move() { INITIAL.next(0) } else { INITIAL };
        let atom = |(dot, atom): (&Dot<A>, &Stamped<Atom>)| {
            (renaming.dot(dot), Stamped { at: atom.at.max(least), ..atom.clone() })
        };
        Some(Self::of(Fields {
            atoms: atoms.iter().map(atom).collect(),
            increments: counter.filter(|counter| !counter.is_bottom()).map(Boxed::of).unwrap_or_default(),
            text: text.renamed(renaming)?,
            array: array.renamed(renaming)?,
            object: object.renamed(renaming)?,
        }))
    }

    fn observe(&self, delta: &Self, merge: &Merge<'_, A>, findings: &mut Findings<A>) {
        Observer::run(self, delta, merge, findings);
    }

    /// Values are listed first, so that their notes follow any move. Texts come next, so that no move meets half a set.
    fn repair(&self, Repair { seen, findings, session }: &mut Repair<'_, A>) -> Option<Self> {
        let (derivation, mut delta) = (session.derivation?, Self::default());
        let step = |root: &mut Edit<'_, Self>| {
            // A second version of a place is compared with the first, so it waits for the next step.
            let mut listed = crate::btree::BTreeSet::new();
            for version in &findings.versions {
                if !listed.contains(&version.address) && root.list_version(version)? {
                    listed.insert(&version.address);
                }
            }
            if !listed.is_empty() || root.repair_words()? {
                return Ok(true);
            }
            let moves = Moves::of(self, seen, derivation);
            Ok(moves.repair(root, findings)?
                || root.repair_reinsertions(self)?
                || moves.review_copies(root, findings)?)
        };
        // A failure ends the search, and fails the edit.
        let is_made = Edit { base: Some(self), delta: &mut delta, session, depth: 0 }.or_fail_all(step);
        is_made.unwrap_or(true).then_some(delta)
    }

    fn postpone_renames(root: &mut Edit<'_, Self>, present: Option<&Self>) -> Result<Vec<Rename<A>>, Error<A>> {
        root.postpone_renames(present)
    }

    fn make_rename(root: &mut Edit<'_, Self>, rename: &Rename<A>) -> Result<(), Error<A>> {
        root.rename(rename)
    }

    fn moves_of_rename(&self, rename: &Rename<A>, dots: &CausalContext<A>) -> Vec<Dot<A>> {
        let mut departures = self.place_at(&rename.source).map(Self::departures).unwrap_or_default();
        departures.retain(|(_, note)| !note.is_follower && !note.taken.intersection(dots).is_empty());
        departures.into_iter().map(|(_, note)| note.stamp.id).collect()
    }

    /// The reset of a number stays while its place has a value: an increment of a device that is away still needs it. The
    /// source and the destination of a move keep their tombstones, on which edits that follow it may be anchored.
    fn each_garbage(&self, cut: &Cut<A>, visit: &mut VisitRun<'_, A>) {
        if self.fields.flat().is_some_and(|flat| flat.is_live() || flat.is_outside(&cut.removed)) {
            return;
        }
        let Fields { atoms, increments, text, array, object } = &*self.fields.peek();
        let mut replaced = self.conflict_notes(Kind::Listed);
        replaced.retain(|(_, note)| self.has_replaced(note));
        let is_kept = |(dot, kind): &(&Dot<A>, Kind)| {
            let is_conflict = matches!(kind, Kind::Listed | Kind::Overruled) && replaced.iter().all(|it| it.0 != *dot);
            !cut.seen.contains(dot) || cut.keep >= if is_conflict { Keep::Conflicts } else { Keep::ConflictsAndMoves }
        };
        let mut kept = self.note_kinds().filter(is_kept).peekable();
        if atoms.is_empty() && kept.peek().is_none() {
            increments.each_garbage(cut, visit);
        }
        // A conflict may depend on the notes of its resolution, so those stay as long as it does.
        let has_conflict =
            self.note_kinds().filter(is_kept).any(|(_, kind)| matches!(kind, Kind::Listed | Kind::Overruled));
        let garbage = self.note_kinds().filter(|note| !(is_kept(note) || (has_conflict && note.1 == Kind::Resolved)));
        garbage.for_each(|(dot, _)| visit(&dot.actor, run_of(dot, 1)));
        if kept.any(|(_, kind)| kind.stays()) {
            return;
        }
        text.each_garbage(cut, visit);
        array.each_garbage(cut, visit);
        if has_conflict && atoms.is_empty() {
            // A restore gives the numbers of a removed record their values back.
            let garbage = collect(|visit| object.each_garbage(cut, visit)).minus(&self.resets());
            garbage.dots().for_each(|dot| visit(&dot.actor, run_of(&dot, 1)));
        } else {
            object.each_garbage(cut, visit);
        }
    }

    /// Events and undo leave out the contents of losing creations, and undo their atoms too.
    fn removed_by(&self, delta: &Self, removal: &Removal<A>) -> Self {
        let stays = |flat: &Flat<A>| flat.is_outside(&removal.dots);
        if (delta.fields.is_blank() || delta.fields.flat().is_some()) && self.fields.flat().is_some_and(stays) {
            return Self::default();
        }
        let mut removed = self.fields.removed_by(&delta.fields.peek(), removal);
        let Some(views) = self.views.as_ref().filter(|_| !removal.includes_hidden()) else { return Self::of(removed) };
        if let Some(view) = self.text_view().filter(|_| removed.text.store().is_some()) {
            removed.text = Boxed::of(view.text.removed_by(&delta.fields.text.or_empty(), removal));
        }
        if removal.purpose == Purpose::Undo {
            let rivals = views.array.iter().chain(self.text_view().map(|view| &view.rivals));
            let is_loser = |dot: &Dot<A>| rivals.clone().any(|rivals| rivals.is_losers_atom(dot));
            // A loser's atom may be the reason that its kind wins against another.
            let has_other_kind = |kind: &Atom| self.fields.atoms.iter().any(|(_, atom)| atom.value != *kind);
            let latest = self.fields.atoms.iter().max_by_key(|(dot, atom)| (atom.at, *dot));
            let deciding = latest.filter(|(_, atom)| has_other_kind(&atom.value)).map(|(dot, _)| dot);
            removed.atoms.retain(|dot, _| !is_loser(dot) || Some(dot) == deciding);
        } else if removed.is_bottom() && self.loses_dots(delta, removal) {
            // Only hidden contents go. That can make another creation win, so the value counts as replaced.
            removed.atoms = self.fields.atoms.clone();
        }
        Self::of(removed)
    }

    fn revert(place: &mut Edit<'_, Self>, step: [&Self; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        if std::mem::replace(&mut renames.is_in_json, true) {
            return Self::revert_place(place, step, renames);
        }
        let outcome = place.undo(step, renames);
        renames.is_in_json = false;
        outcome
    }
}

impl<A: Actor> Json<A> {
    /// A restored creation gets its last atom after its contents. A container that holds others' edits stays, and a record
    /// stays whole.
    pub(super) fn revert_place(
        place: &mut Edit<'_, Self>,
        step: [&Self; 2],
        renames: &mut Renames<A>,
    ) -> Result<(), Error<A>> {
        // With derived names, the plan of the undo has left such a record out.
        let is_unplanned = place.depth > 0 && place.session.derivation.is_none();
        let is_new_record = is_unplanned && step[0].has_atoms() && step[0].id().is_some();
        if renames.is_undo && is_new_record && step[1].is_bottom() && place.has_edits_of_others(step[0]) {
            return Ok(());
        }
        let [added, removed] = step.map(|it| &it.fields);
        let created = [Atom::Array, Atom::Text].map(|kind| creations(&removed.atoms, &kind));
        // A default that is restored is an edit, and so does not lose in silence against a concurrent one.
        let as_edit = |atom: &Stamped<Atom>| Stamped { at: atom.at.max(INITIAL.next(0)), value: atom.value.clone() };
        let mut opening: Atoms<A> = removed.atoms.iter().map(|(dot, atom)| (dot.clone(), as_edit(atom))).collect();
        let mut fields = place.fields();
        opening.retain(|dot, _| created.iter().flatten().all(|creation| creation.last_atom != *dot));
        DotStore::revert(&mut fields.field(|it| &it.atoms, |it| &mut it.atoms), [&added.atoms, &opening], renames)?;
        let is_restored = !fields.delta.atoms.is_empty();
        macro_rules! revert {
            ($($field:ident)+) => {$(
                let step = [&added.$field, &removed.$field];
                DotStore::revert(&mut fields.field(|it| &it.$field, |it| &mut it.$field), step, renames)?;
            )+};
        }
        let mark = renames.mark();
        revert!(increments array);
        let slots: CausalContext<A> = removed.array.or_empty().written_slots().into_values().collect();
        let mut restored_slots = renames.added_since(mark);
        restored_slots.retain(|(old, ..)| slots.contains(old));
        revert!(object);
        place.revert_words(step, renames)?;
        let mut fields = place.fields();
        for (old, atom) in removed.atoms.iter().filter(|(dot, _)| is_restored && opening.get(dot).is_none()) {
            renames.add(old.clone(), 1, fields.field(|it| &it.atoms, |it| &mut it.atoms).mint(|_| as_edit(atom))?);
        }
        // After a move, opposite increments undo a counter. Their sum of zero would still show.
        if added.increments.shows() && !removed.increments.shows() && place.session.derivation.is_some() {
            let counter = place.counter().current();
            if counter.runs().count() > 1 && counter.exact() == Default::default() {
                place.counter().clear_except(|_| true)?;
            }
        }
        // The note comes after the last atom, because it is no part of the creation.
        place.note_reinsertion(restored_slots, CausalContext::new())?;
        place.revert_kept(step[0], renames)?;
        place.revert_dismissals(step)?;
        // The record that comes back may be another one too.
        if let Some(old) = place.base.filter(|_| !step[0].has_atoms() && step[0].has_note(Kind::Guessed)) {
            place.note_guess(old)?;
        }
        let is_container = |kind: &Atom| matches!(kind, Atom::Object | Atom::Array | Atom::Text);
        let containers = added.atoms.iter().filter(|(_, atom)| renames.is_undo && is_container(&atom.value));
        if containers.clone().next().is_some() {
            let now = place.current();
            let has_atom = |kind: &Atom| now.fields.atoms.iter().any(|(_, atom)| atom.value == *kind);
            let is_needed = |kind: &Atom| now.contents().any(|shown| shown == kind) && !has_atom(kind);
            let needed = containers.filter(|(_, atom)| is_needed(&atom.value)).map(|(dot, _)| renames.latest(dot));
            let needed: CausalContext<A> = needed.collect();
            if !needed.is_empty() {
                place.session.context = place.session.context.minus(&needed);
            }
        }
        Ok(())
    }
}

impl<A: Actor> Json<A> {
    /// Returns whether a delta has changed the edits inside an element that was removed before, which are a conflict.
    fn has_hidden_change(&self, effect: [&Self; 2]) -> bool {
        let lists = effect.map(|it| it.fields.array.or_empty());
        let is_removed =
            |id| self.fields.array.store().and_then(|list| list.item(id)).is_none_or(|(_, is_present)| !is_present);
        let was_removed = |id| lists[1].item(id).is_none_or(|(_, is_present)| !is_present);
        let is_listed = |value: &Self| value.note_kinds().any(|(_, kind)| kind == Kind::Listed);
        let mut touched = lists.iter().flat_map(|list| list.stored_items());
        touched.any(|(id, value, _)| {
            is_removed(id) && was_removed(id) && (is_listed(value) || !value.edits_among(&value.dots()).is_empty())
        })
    }
}

impl<A: ActorBytes> StoreBytes for Json<A> {
    const HAS_TREES: bool = true;

    fn name(out: &mut String) {
        Fields::<A>::name(out);
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        match self.fields.flat() {
            Some(flat) if !to.omits_anchors => flat.write(to),
            _ => self.fields.peek().write(to),
        }
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        let atoms = Atoms::read(from)?;
        if let Some(flat) = Flat::read(&atoms, from) {
            return Ok(Self::of_flat(flat));
        }
        let (increments, text) = (Boxed::read(from)?, Boxed::read(from)?);
        let (array, object) = (Boxed::read(from)?, Boxed::read(from)?);
        Ok(Self::of(Fields { atoms, increments, text, array, object }).with_views_if_state(from))
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        self.fields.peek().unload(wanted, path, visit);
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        self.fields.load(path, record).map(|()| self.update_views(None))
    }

    fn write_tagged(&self, to: &mut StoreWriter<A>) {
        self.fields.peek().write_tagged(to);
    }

    fn read_tagged(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        Ok(Self::of(Fields::read_tagged(from)?).with_views_if_state(from))
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        // A value is flat only until its first change.
        if self.fields.flat().is_some() {
            if !effect.into_iter().all(Self::is_bottom) {
                to.push(ChangeKind::Value);
            }
            return;
        }
        let parts = effect.map(|it| &it.fields);
        // A container without an atom of an edit may change its kind with its contents.
        let atoms = &self.fields.atoms;
        let is_only =
            |kind: &Atom| atoms.iter().all(|(_, it)| it.value == *kind) && self.contents().all(|it| it == kind);
        let is_sure = atoms.iter().any(|(_, it)| it.at != INITIAL || is_only(&it.value));
        let has_jumped = self.views.as_ref().is_some_and(|views| views.has_jumped);
        // A note is no change, unless it begins or ends a conflict.
        let is_quiet = |kind: Kind| !matches!(kind, Kind::Listed | Kind::Overruled);
        let is_inside = |it: &&Self| {
            let notes = it.note_kinds().filter(|(_, kind)| is_quiet(*kind)).count();
            it.fields.atoms.is_empty() && it.fields.increments.store().map_or(0, Counter::entries) == notes
        };
        let is_inside = effect.iter().all(is_inside) && !self.has_hidden_change(effect);
        let are_bottom = [
            parts.map(|it| it.text.is_bottom()),
            parts.map(|it| it.array.is_bottom()),
            parts.map(|it| it.object.is_bottom()),
        ];
        let [text, array, object] = are_bottom.map(|is_bottom| is_bottom != [true; 2]);
        match self.kind().filter(|_| is_sure && !has_jumped && is_inside) {
            Some(Atom::Text) if !array && !object => match self.text_view().filter(|_| text) {
                Some(view) => view.text.each_change(parts.map(|it| it.text.or_empty()).each_ref().map(|it| &**it), to),
                None => self.fields.text.each_change(parts.map(|it| &it.text), to),
            },
            Some(Atom::Array) if !text && !object => self.fields.array.each_change(parts.map(|it| &it.array), to),
            Some(Atom::Object) if !text && !array => self.fields.object.each_change(parts.map(|it| &it.object), to),
            _ if effect.into_iter().all(Self::is_bottom) && !has_jumped => {}
            _ => to.push(ChangeKind::Value),
        }
    }

    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut Defaults<'_, A>) {
        self.visit_defaults(stored, walk);
    }

    fn record_id(&self) -> Option<u64> {
        self.id().map(|id| xxhash_rust::xxh3::xxh3_64(id.to_string().as_bytes()))
    }

    /// An array or a text is one unit with the atoms that enclose it.
    fn each_unit(&self, walk: &mut Units<A>) {
        if walk.prepares_events() {
            return;
        }
        walk.extended(&|| self.extended_results());
        if walk.lists_input() && self.has_rivals() {
            walk.siblings(self.dots_of_siblings());
        }
        let fields = self.fields.peek();
        let mut atoms = fields.atoms.iter();
        if atoms.any(|(dot, atom)| matches!(atom.value, Atom::Array | Atom::Text) && walk.is_drafted(dot)) {
            walk.whole(Shown::AsSiblings, self);
        } else {
            fields.each_unit(walk);
        }
    }

    fn may_begin_with(&self, actor: &A) -> bool {
        self.fields.atoms.iter().any(|(dot, atom)| dot.actor == *actor && atom.at == INITIAL)
    }

    fn carry(&self, to: &mut Changes) {
        to.carry_json(self.to_value());
    }
}

//! Merging, undo and encoding of a [`Json`]: those of its fields, and the upkeep of its views.

use causal::{Actor, ActorBytes, CausalContext, DecodeError, Dot, Reader};

use crate::bytes::change::{ChangeKind, Changes};
use crate::kernel::runs::VisitRun;
use crate::kernel::stable::Cut;
use crate::kernel::store::Removal;
use crate::kernel::undo::Renames;
use crate::types::json::atom::Atom;
use crate::types::json::creations::creations;
use crate::types::json::{Atoms, INITIAL, Json};
use crate::{
    AwMap, Boxed, Counter, DotStore, Edit, Error, List, StoreBytes, StoreReader, StoreWriter, Text, Visit, Wanted,
    dot_store, store_bytes,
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
        Self { fields, views: None }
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

impl<A: Actor> DotStore for Json<A> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;

    crate::__by_field!({ fields } agrees group walks shows);

    fn join(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        self.fields.join(own, &other.fields, theirs);
        self.update_views(None);
    }

    fn join_delta(&mut self, own: &CausalContext<A>, delta: &Self, theirs: &CausalContext<A>) {
        self.fields.join_delta(own, &delta.fields, theirs);
        self.update_views(Some((own, delta, theirs)));
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<A>> {
        let Some((base, view)) = place.base.and_then(|base| Some((base, base.text_view()?))) else {
            return Fields::clear(&mut place.fields());
        };
        place.delta.list();
        let mut text = place.shown_text();
        text.characters().remove_hidden(base.fields.text.or_empty().characters(), &view.rivals.hidden());
        text.clear()?;
        let mut fields = place.fields();
        fields.field(|it| &it.atoms, |it| &mut it.atoms).clear()?;
        fields.field(|it| &it.increments, |it| &mut it.increments).clear()?;
        fields.field(|it| &it.array, |it| &mut it.array).clear()?;
        fields.field(|it| &it.object, |it| &mut it.object).clear()
    }

    fn part(&self, dots: &CausalContext<A>) -> Self {
        Self::of(self.fields.part(dots))
    }

    fn renumbered(&self, number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        self.fields.renumbered(number).map(Self::of)
    }

    /// The reset of a number stays while its place has a value: an increment of a device that is away still needs it.
    fn each_garbage(&self, cut: &Cut<A>, visit: &mut VisitRun<'_, A>) {
        let Fields { atoms, increments, text, array, object } = &self.fields;
        if atoms.is_empty() {
            increments.each_garbage(cut, visit);
        }
        text.each_garbage(cut, visit);
        array.each_garbage(cut, visit);
        object.each_garbage(cut, visit);
    }

    /// Events and undo leave the losing creations out.
    fn removed_by(&self, delta: &Self, removal: &Removal<A>) -> Self {
        let mut removed = self.fields.removed_by(&delta.fields, removal);
        if let Some(views) = self.views.as_ref().filter(|_| !removal.includes_hidden) {
            let rivals = views.array.iter().chain(self.text_view().map(|view| &view.rivals));
            let is_loser = |dot: &Dot<A>| rivals.clone().any(|rivals| rivals.is_losers_atom(dot));
            // A loser's atom may be the reason that its kind wins against another.
            let has_other_kind = |kind: &Atom| self.fields.atoms.iter().any(|(_, atom)| atom.value != *kind);
            let latest = self.fields.atoms.iter().max_by_key(|(dot, atom)| (atom.at, *dot));
            let deciding = latest.filter(|(_, atom)| has_other_kind(&atom.value)).map(|(dot, _)| dot);
            removed.atoms.retain(|dot, _| !is_loser(dot) || Some(dot) == deciding);
            if let Some(view) = self.text_view().filter(|_| removed.text.store().is_some()) {
                removed.text = Boxed::of(view.text.removed_by(&delta.fields.text.or_empty(), removal));
            }
        }
        Self::of(removed)
    }

    /// A restored creation gets its last atom after its contents. A container that holds others' edits stays.
    fn revert(place: &mut Edit<'_, Self>, step: [&Self; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        let [added, removed] = step.map(|it| &it.fields);
        let created = [Atom::Array, Atom::Text].map(|kind| creations(&removed.atoms, &kind));
        let (mut opening, mut fields) = (removed.atoms.clone(), place.fields());
        opening.retain(|dot, _| created.iter().flatten().all(|creation| creation.last_atom != *dot));
        DotStore::revert(&mut fields.field(|it| &it.atoms, |it| &mut it.atoms), [&added.atoms, &opening], renames)?;
        let is_restored = !fields.delta.atoms.is_empty();
        macro_rules! revert {
            ($($field:ident)+) => {$(
                let step = [&added.$field, &removed.$field];
                DotStore::revert(&mut fields.field(|it| &it.$field, |it| &mut it.$field), step, renames)?;
            )+};
        }
        revert!(increments text array object);
        for (old, atom) in removed.atoms.iter().filter(|(dot, _)| is_restored && opening.get(dot).is_none()) {
            renames.add(old.clone(), 1, fields.field(|it| &it.atoms, |it| &mut it.atoms).mint(|_| atom.clone())?);
        }
        let is_container = |kind: &Atom| matches!(kind, Atom::Object | Atom::Array | Atom::Text);
        let containers = added.atoms.iter().filter(|(_, atom)| renames.is_undo && is_container(&atom.value));
        if containers.clone().next().is_some() {
            let now = place.current();
            let has_atom = |kind: &Atom| now.fields.atoms.iter().any(|(_, atom)| atom.value == *kind);
            let is_needed = |kind: &Atom| now.contents().any(|shown| shown == kind) && !has_atom(kind);
            let needed = containers.filter(|(_, atom)| is_needed(&atom.value)).map(|(dot, _)| renames.latest(dot));
            place.session.context = place.session.context.minus(&needed.collect());
        }
        Ok(())
    }
}

impl<A: ActorBytes> StoreBytes for Json<A> {
    const HAS_TREES: bool = true;

    fn name(out: &mut String) {
        Fields::<A>::name(out);
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        self.fields.write(to);
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        Ok(Self::of(Fields::read(from)?).with_views_if_state(from))
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        self.fields.unload(wanted, path, visit);
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        self.fields.load(path, record).map(|()| self.update_views(None))
    }

    fn write_tagged(&self, to: &mut StoreWriter<A>) {
        self.fields.write_tagged(to);
    }

    fn read_tagged(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        Ok(Self::of(Fields::read_tagged(from)?).with_views_if_state(from))
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        let parts = effect.map(|it| &it.fields);
        // A container without an atom of an edit may change its kind with its contents.
        let atoms = &self.fields.atoms;
        let is_only =
            |kind: &Atom| atoms.iter().all(|(_, it)| it.value == *kind) && self.contents().all(|it| it == kind);
        let is_sure = atoms.iter().any(|(_, it)| it.at != INITIAL || is_only(&it.value));
        let has_jumped = self.views.as_ref().is_some_and(|views| views.has_jumped);
        let is_inside = |it: &&Fields<A>| it.atoms.is_empty() && it.increments.is_bottom();
        let are_bottom = [
            parts.map(|it| it.text.is_bottom()),
            parts.map(|it| it.array.is_bottom()),
            parts.map(|it| it.object.is_bottom()),
        ];
        let [text, array, object] = are_bottom.map(|is_bottom| is_bottom != [true; 2]);
        match self.kind().filter(|_| is_sure && !has_jumped && parts.iter().all(is_inside)) {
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

    fn carry(&self, to: &mut Changes) {
        to.carry_json(self.to_value());
    }
}

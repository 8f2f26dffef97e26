//! The operations on a [`Json`] that only devices and their nodes need.

use causal::{Actor, ActorBytes as _, ActorId, CausalContext, DecodeError, Dot, Reader, Reason};
use serde_json::Value;

use crate::btree::BTreeMap;
use crate::bytes::{put_counted, put_varint};
use crate::kernel::rebase::Rebase;
use crate::kernel::repair::{Address, Link};
use crate::types::json::atom::Atom;
use crate::types::json::body::Body;
use crate::types::json::store::Fields;
use crate::types::json::{INITIAL, Json};
use crate::{Boxed, Counter, PathSegment, Stamped, Text};

/// How a merge has written to a place.
pub(super) enum Touch {
    /// It has replaced the value or added to the number. Or it has inserted, removed or moved the element.
    Value,
    /// It has only edited the text. These are the characters that it has removed and inserted.
    #[cfg_attr(not(any(unix, windows)), expect(dead_code, reason = "only a node reads the characters"))]
    Text { removed: String, inserted: String },
}

impl Link<ActorId> {
    /// Writes `00` and the name of a member, or the counter and the actor of an element.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Key(key) => {
                put_varint(0, out);
                put_counted(key.as_bytes(), out);
            }
            Self::Item(id) => {
                put_varint(id.counter, out);
                id.actor.write(out);
            }
        }
    }

    pub(crate) fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match from.varint()? {
            0 => Ok(Self::Key(String::from_utf8_lossy(from.counted()?).as_ref().into())),
            counter @ ..=causal::MAX_COUNTER => Ok(Self::Item(Dot::new(ActorId::read(from)?, counter))),
            _ => Err(from.refuse(Reason::NotCanonical)),
        }
    }
}

impl<A: Actor> Json<A> {
    /// Returns whether a delta writes inside a value that this state no longer has. O(the places that the delta names).
    #[cfg(any(unix, windows))]
    pub(crate) fn has_removed_target_of(&self, delta: &Self) -> bool {
        use crate::DotStore as _;

        if !self.shows() {
            // An insertion does not show in a delta, which lacks its anchor. Nor does an edit of an element.
            return if delta.shows() { delta.is_remnant() } else { delta.has_edits() };
        }
        // A flat value is new as a whole.
        if delta.fields.flat().is_some() {
            return false;
        }
        let nothing = Self::default();
        for (link, theirs, _) in delta.places() {
            let ours = self.place(&link).map_or(&nothing, |(inner, _)| inner);
            if ours.has_removed_target_of(theirs) {
                return true;
            }
        }
        false
    }

    /// Returns the outermost places at which a merge has added or removed anything but notes. O(what it has).
    pub(super) fn touched_places(effect: [&Self; 2]) -> Vec<(Address<A>, Touch)> {
        let mut found = Vec::new();
        Self::find_touched(effect, &mut Vec::new(), &mut found);
        found
    }

    fn find_touched(effect: [&Self; 2], address: &mut Address<A>, found: &mut Vec<(Address<A>, Touch)>) {
        let has_amounts = |it: &Self| it.increments().is_some_and(|all| all.entries() > all.labels().count());
        if effect.iter().any(|it| it.has_atoms() || has_amounts(it)) {
            return found.push((address.clone(), Touch::Value));
        }
        let [inserted, removed] = effect.map(|it| -> String {
            let characters = it.fields.text.store().into_iter().flat_map(|text| text.characters().dotted());
            characters.map(|(_, character)| *character).collect()
        });
        if !inserted.is_empty() || !removed.is_empty() {
            found.push((address.clone(), Touch::Text { removed, inserted }));
        }
        // An element's own place is written with its slot or its presence.
        let mut links = BTreeMap::new();
        for side in effect {
            for (link, _, is_absent) in side.places() {
                *links.entry(link.clone()).or_default() |= matches!(link, Link::Item(_)) && !is_absent;
            }
            for id in side.fields.array.store().into_iter().flat_map(|list| list.written_slots().into_keys()) {
                links.insert(Link::Item(id), true);
            }
        }
        let nothing = Self::default();
        for (link, is_placed) in links {
            let inner = effect.map(|it| it.place(&link).map_or(&nothing, |(inner, _)| inner));
            address.push(link);
            if is_placed {
                found.push((address.clone(), Touch::Value));
            } else {
                Self::find_touched(inner, address, found);
            }
            address.pop();
        }
    }

    /// Returns the segment of a place directly inside. An element that does not show has the index at which it would come back.
    pub(super) fn nearest_segment(&self, link: &Link<A>) -> PathSegment {
        match link {
            Link::Key(key) => PathSegment::Name(key.to_string()),
            Link::Item(id) => {
                let index = self
                    .fields
                    .array
                    .store()
                    .map(|list| list.index_of_item(id).unwrap_or_else(|| list.former_index(id)));
                PathSegment::Index(index.unwrap_or(0))
            }
        }
    }

    /// Returns whether all that a delta inserts into arrays and texts is anchored in the same one. Elements that are `seen`
    /// need no anchors.
    pub(crate) fn has_anchors_of(&self, delta: &Self, seen: &CausalContext<A>) -> bool {
        // A flat value has all its anchors inside.
        let Some(Fields { text, array, object, .. }) = delta.fields.open() else { return true };
        let ours = &self.fields;
        let holds = |ours: &Self, theirs: &Self| ours.has_anchors_of(theirs, seen);
        text.store().is_none_or(|text| ours.text.or_empty().characters().has_anchors_of(text.characters(), seen))
            && array.store().is_none_or(|array| ours.array.or_empty().has_anchors_of(array, seen, holds))
            && object.store().is_none_or(|object| ours.object.or_empty().all_with(object, holds))
    }

    pub(crate) fn each_counter(&self, visit: &mut dyn FnMut(&Counter<A>)) {
        let Some(fields) = self.fields.open() else { return };
        fields.increments.store().into_iter().for_each(&mut *visit);
        fields.array.store().into_iter().for_each(|list| list.each_value(|it| it.each_counter(visit)));
        fields.object.store().into_iter().for_each(|map| map.each_value(|it| it.each_counter(visit)));
    }

    /// Returns a delta for `theirs` with all that gets a new name.
    pub(crate) fn rebased(&self, theirs: &Self, rebase: &Rebase<A>) -> Self {
        let both = [&self.fields, &theirs.fields].map(Body::peek);
        let (both, inner) = ([&*both[0], &*both[1]], |ours: &Self, theirs: &Self| ours.rebased(theirs, rebase));
        let mut atoms = rebase.place(&both[0].atoms);
        let increments = Boxed::rebased(both.map(|it| &it.increments), |ours, theirs| {
            let (delta, uncounted) = ours.rebased(theirs, rebase);
            // The number as it is here becomes a sibling, if the increments that only it has cannot be told.
            if let Some(dot) = uncounted {
                let number = self.to_value().as_f64().unwrap_or_default() - theirs.to_float() - delta.to_float();
                let number = if number.fract() == 0.0 { Value::from(number as i64) } else { number.into() };
                atoms.insert(dot, Stamped { at: INITIAL.next(0), value: Atom::of(&number) });
            }
            delta
        });
        let is_in_move = rebase.keeps_tombstones.get();
        rebase.keeps_tombstones.set(is_in_move || self.note_kinds().any(|(_, kind)| kind.stays()));
        let delta = Self::of(Fields {
            atoms,
            increments,
            text: Boxed::rebased(both.map(|it| &it.text), |ours, theirs| {
                let mut text = Text::default();
                *text.characters_mut() = ours.characters().rebased(theirs.characters(), rebase, |_| None, |it| *it);
                text
            }),
            array: Boxed::rebased(both.map(|it| &it.array), |ours, theirs| ours.rebased(theirs, rebase, inner)),
            object: Boxed::rebased(both.map(|it| &it.object), |ours, theirs| {
                ours.rebased(theirs, String::clone, inner)
            }),
        });
        rebase.keeps_tombstones.set(is_in_move);
        delta
    }
}

#[cfg(any(unix, windows))]
impl<A: Actor> crate::Edit<'_, Json<A>> {
    /// Writes each array and text again that is mostly tombstones, so that all of those follow its last element and can be
    /// compacted. It must be the only step of its edit. Concurrent edits of them lose their places.
    pub(crate) fn rewrite_sequences(&mut self) -> Result<(), crate::Error<A>> {
        use crate::types::list::documents::Origin;
        let Some(old) = self.base else { return Ok(()) };
        for (key, _) in old.members().filter(|(_, member)| member.has_wasteful_sequence()) {
            self.key(key).rewrite_sequences()?;
        }
        for (index, _) in old.elements().enumerate().filter(|(_, element)| element.has_wasteful_sequence()) {
            self.index(index)?.rewrite_sequences()?;
        }
        match (old.is_wasteful(), old.text(), old.array()) {
            (true, Some(text), _) => self.set_text(&text.to_string()),
            (true, _, Some(list)) => {
                let origins: Vec<Origin> = (0..list.len()).map(Origin::Moves).collect();
                self.array().rearrange(&origins, |_| true, |_, _| Ok(()))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(any(unix, windows))]
impl<A: Actor> Json<A> {
    /// Returns whether the tombstones of its array or text take more room than the contents.
    fn is_wasteful(&self) -> bool {
        /// The tombstones that are always tolerated, and the number of characters that take the room of one.
        const MIN_SPANS: usize = 32;
        const SPAN_CHARACTERS: usize = 8;
        let text = self.text().map(|text| (text.characters().removed_spans(), text.len() / SPAN_CHARACTERS));
        let array = self.array().map(|list| (list.removed_spans(), 4 * list.len()));
        text.or(array).is_some_and(|(removed, live)| removed > live.max(MIN_SPANS))
            && !self.has_conflict()
            && !self.note_kinds().any(|(_, kind)| kind.stays())
    }

    fn has_wasteful_sequence(&self) -> bool {
        if self.fields.flat().is_some() {
            return false;
        }
        let mut inner = self.members().map(|(_, member)| member).chain(self.elements());
        self.is_wasteful() || inner.any(Self::has_wasteful_sequence)
    }
}

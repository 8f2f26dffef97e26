//! Replays an edit of a JSON value without the withdrawn edits before it, and describes those.

use causal::ActorId;
use serde_json::Value;

use crate::kernel::repair::{Address, Link};
use crate::kernel::replay::{Dependent, Dots, Replay, Sides};
use crate::kernel::twins::held;
use crate::types::json::assign::is_random_name;
use crate::types::json::atom::Atom;
use crate::types::json::notes::Kind;
use crate::types::json::places::is_member;
use crate::types::json::store::Fields;
use crate::types::json::{Atoms, Json};
use crate::{AwMap, Boxed, Counter, DotStore as _, List, PathSegment, Text};

/// One place of a [`RejectedEdit`](crate::hub::RejectedEdit).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RejectedChange {
    /// The place, as it was on this device. The empty path stands for the whole document.
    pub path: Vec<PathSegment>,
    /// The value that the cluster had there, if that is known and there was one.
    pub old: Option<Value>,
    /// The value that the device had there. `None` stands for a removal.
    pub new: Option<Value>,
    /// The id of the innermost record at or around the place. Unlike an index, it stays right.
    pub record: Option<Value>,
}

impl Json {
    /// Replays a place that the withdrawn edits have touched too.
    pub(crate) fn replayed(sides: Sides<'_, Self>, replay: &mut Replay<'_>) -> Result<Self, Dependent> {
        let fields = sides.map(|it| it.fields.peek());
        let fields = fields.each_ref().map(|it| &**it);
        let mut atoms = fields.map(|it| &it.atoms);
        let no_atoms = Atoms::default();
        let [_, withdrawn, now] = sides;
        let is_created_by_withdrawn = now.is_bottom() && withdrawn.is_mere_collection();
        // An edit that adds to such a container creates it itself now.
        if is_created_by_withdrawn && !replay.is_undo && !replay.writes(atoms) {
            replay.context.extend(atoms[1].dots().copied());
            replay.adopted.extend(atoms[1].dots().copied());
            atoms = [atoms[1], &no_atoms, atoms[2]];
        }
        let is_inside_other_value = replay.differs(atoms) && !replay.writes(atoms);
        // The copy that a move makes has what the withdrawn edits have left here.
        if is_inside_other_value || sides[0].has_note(Kind::Moved) || Self::share_yjs_log(sides) {
            return Err(Dependent);
        }
        replay.overwrite(atoms)?;
        let is_container = |atom: &Atom| matches!(atom, Atom::Object | Atom::Array | Atom::Text);
        let mut old_atoms = atoms[1].iter().chain(atoms[2].iter());
        let clears = old_atoms.any(|(dot, atom)| is_container(&atom.value) && replay.context.contains(dot));
        let was_cleared = replay.is_cleared;
        replay.is_cleared |= clears;
        let replayed = Fields {
            atoms: atoms[0].clone(),
            increments: Boxed::replayed(fields.map(|it| &it.increments), |sides| Counter::replayed(sides, replay))?,
            text: Boxed::replayed(fields.map(|it| &it.text), |[edit, withdrawn, _]| {
                let mut text = Text::default();
                *text.characters_mut() = edit.characters().replayed_text(withdrawn.characters(), replay)?;
                Ok(text)
            })?,
            array: Boxed::replayed(fields.map(|it| &it.array), |sides| List::replayed(sides, replay, Self::replayed))?,
            object: Boxed::replayed(fields.map(|it| &it.object), |sides| {
                AwMap::replayed(sides, |sides| Self::replayed(sides, replay))
            })?,
        };
        replay.is_cleared = was_cleared;
        if clears {
            replay.check_none_is_left(&sides[2].dots())?;
        }
        Ok(Self::of(replayed))
    }

    /// Returns whether it is an array, or an object that may have been created only to hold its one member.
    fn is_mere_collection(&self) -> bool {
        let has_only = |kind: Atom| self.has_atoms() && self.fields.peek().atoms.iter().all(|(_, it)| it.value == kind);
        has_only(Atom::Array) || (has_only(Atom::Object) && self.id().is_none() && self.places().count() == 1)
    }

    /// Returns whether both add to one log of the npm package's Yjs binding. An update cannot be read without those before it.
    fn share_yjs_log([edit, withdrawn, now]: Sides<'_, Self>) -> bool {
        let has_log_id = || now.id().is_some_and(|id| id.as_str().is_some_and(is_random_name));
        edit.adds_yjs_updates() && withdrawn.adds_yjs_updates() && has_log_id()
    }

    fn adds_yjs_updates(&self) -> bool {
        let is_update = |link: &Link<ActorId>| matches!(link, Link::Key(name) if is_random_name(name));
        self.places().all(|(link, ..)| is_update(&link)) && self.places().any(|(_, update, _)| update.has_atoms())
    }

    /// Returns the address of the text or the Yjs log in which a delta types, if that is all it does.
    pub(crate) fn place_of_typing(&self, context: &Dots) -> Option<Address<ActorId>> {
        let mut address = Vec::new();
        let mut place = self;
        loop {
            let fields = place.fields.open()?;
            if place.has_atoms() || fields.array.store().is_some_and(List::has_slots) {
                return None;
            }
            if matches!(&address[..], [.., Link::Key(name), Link::Item(_)] if &**name == "logs")
                && place.adds_yjs_updates()
            {
                return Some(address);
            }
            let mut inner = place.places();
            match (inner.next(), inner.next(), fields.text.is_bottom()) {
                // A removal of the text itself has the dots of its atoms too.
                (None, _, false) => return held(place).covers(context).then_some(address),
                (Some((link, only, _)), None, true) if fields.increments.is_bottom() => {
                    address.push(link);
                    place = only;
                }
                _ => return None,
            }
        }
    }

    /// Describes the places of withdrawn edits, given the value with and without them, what they have added, and what they have removed.
    pub(crate) fn describe([with, without]: [&Self; 2], effect: [&Self; 2]) -> Vec<RejectedChange> {
        let added = effect[0].dots();
        let describe = |address: &[Link<ActorId>]| {
            let old = without.path_of(address).and_then(|_| without.place_at(address)).map(Self::to_value);
            // An edit that has lost against a sibling, or lies in a removed element, is described too.
            let has_value = |place: &&Self| {
                with.path_of(address).is_some() || !place.edits_among(&place.dots().intersection(&added)).is_empty()
            };
            let new = with.place_at(address).filter(has_value).map(|place| place.value_with(&added));
            // An element may have moved within its array.
            if old == new && (old.is_none() || address.is_empty() || is_member(address)) {
                return None;
            }
            let side = if new.is_some() { with } else { without };
            Some(RejectedChange {
                path: side.nearest_path(address),
                old,
                new,
                record: side.record_around(outside_yjs_logs(address)),
            })
        };
        Self::touched_places(effect).iter().filter_map(|(address, _)| describe(address)).collect()
    }

    fn nearest_path(&self, address: &[Link<ActorId>]) -> Vec<PathSegment> {
        let nothing = Self::default();
        let segment = |depth| self.place_at(&address[..depth]).unwrap_or(&nothing).nearest_segment(&address[depth]);
        (0..address.len()).map(segment).collect()
    }
}

/// Returns the address of the rich text that a place is in, or else its own. A log has an id, and is no record of the app.
fn outside_yjs_logs(address: &[Link<ActorId>]) -> &[Link<ActorId>] {
    match address {
        [text @ .., Link::Key(logs), Link::Item(_), Link::Key(name)] if &**logs == "logs" && is_random_name(name) => {
            text
        }
        _ => address,
    }
}

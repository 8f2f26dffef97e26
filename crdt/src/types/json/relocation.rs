//! Keeps a move and the edits inside its value apart, if only one of the two is withdrawn.
//!
//! - If the move is withdrawn, the later edits inside the value go to the place where that stays.
//! - If an earlier edit of its members is withdrawn, the move takes the members that come back.

use causal::{ActorId, Dot};

use crate::btree::BTreeMap;
use crate::kernel::renaming::{Derivation, Pairs, Renaming, after};
use crate::kernel::repair::{Address, Link};
use crate::kernel::replay::{Dependent, Dots};
use crate::kernel::twins::held;
use crate::types::json::Json;
use crate::types::json::moves::graph::overlaps;
use crate::types::json::moves::notes::Departure;
use crate::{Delta, DotStore as _};

/// A withdrawn move, or a series of them.
pub(crate) struct WithdrawnMove {
    source: Address<ActorId>,
    destination: Address<ActorId>,
    /// The dots of the copy at the destination, with those that they have at the source.
    originals: Pairs<ActorId>,
    /// The atoms of that copy. A member may have got another value since.
    atoms: Dots,
}

impl WithdrawnMove {
    /// Adds the moves of a delta that is withdrawn. `gone` has the dots of the earlier ones.
    pub(crate) fn add_all(delta: &Json, gone: &Dots, all: &mut Vec<Self>) {
        for Move { mut source, destination, note, .. } in moves_in(delta) {
            let atoms = delta.place_at(&destination).map(Json::atom_dots).unwrap_or_default();
            let copies = note.renaming(derivation()).pairs(&note.taken);
            let mut originals: Pairs<ActorId> = copies.into_iter().map(|(old, len, new)| (new, len, old)).collect();
            let is_previous = |it: &Self| it.destination == source && note.taken.covers(&it.atoms);
            if let Some(previous) = all.iter().position(is_previous).map(|at| all.remove(at)) {
                originals = composed(&originals, &Renaming::new(&previous.originals, None));
                source = previous.source;
            }
            let is_gone = |link: &Link<ActorId>| matches!(link, Link::Item(id) if gone.contains(id));
            let has_source =
                !overlaps(&Renaming::new(&originals, None).dots(&atoms), gone) && !source.iter().any(is_gone);
            if has_source {
                all.push(Self { source, destination, originals, atoms });
            }
        }
    }

    /// Splits an edit into what it does outside the moved value, and what it does inside, as an edit at the source. Returns `None` if
    /// it does nothing inside. `withdrawn` is the sum of the withdrawn edits, and `now` the state without them.
    pub(crate) fn split(
        &self,
        edit: &Delta<Json>,
        [withdrawn, now]: [&Json; 2],
        gone: &Dots,
    ) -> Result<Option<[Delta<Json>; 2]>, Dependent> {
        let Some((inside, copy)) =
            edit.touched().place_at(&self.destination).zip(withdrawn.place_at(&self.destination))
        else {
            return Ok(None);
        };
        // An edit that replaces or removes the value itself is not inside it.
        if !overlaps(&copy.atom_dots(), &self.atoms) || overlaps(edit.context(), &self.atoms) {
            return Ok(None);
        }
        let mut has_moves = false;
        inside.each_open_place(&mut |_, place, _| has_moves |= place.note_kinds().any(|(_, kind)| kind.stays()));
        let stays = now.stored_at(&self.source).unwrap_or_default();

        // The edit has removed dots of the copy, and dots that earlier edits have added to it.
        let mut dots = held(inside);
        dots.union(&edit.context().intersection(&held(copy)));
        dots.union(&edit.context().intersection(&held(&stays)));
        let mut anchors = dots.clone();
        [copy, &stays].into_iter().for_each(|it| anchors.union(&held(it)));
        let renaming = Renaming::new(&self.originals, None).with_anchors(anchors);
        let context = renaming.dots(&dots);
        let renamed = inside.renamed(&renaming).ok_or(Dependent)?;
        let mut is_in_gone_element = false;
        renamed.each_place(&mut |address, _, _| {
            is_in_gone_element |= matches!(address.last(), Some(Link::Item(id)) if gone.contains(id));
        });
        if has_moves || is_in_gone_element || overlaps(&context, gone) {
            return Err(Dependent);
        }
        // A copy has no empty entries, so the removals get theirs from what they remove.
        let removed = context.minus(&renamed.dots()).intersection(&stays.dots());
        let mut relocated = stays.part(&removed);
        relocated.group(&removed, &renamed, &context);

        let mut at_source = Json::default();
        *at_source.touch(&self.source) = relocated;
        let mut outside = edit.touched().clone();
        outside.forget(&self.destination);
        Ok(Some([Delta::new(outside, edit.context().minus(&dots)), Delta::new(at_source, context)]))
    }
}

impl Json {
    /// Rewrites the moves of an edit whose values have withdrawn members. The copies of those count as withdrawn too, so they join
    /// `withdrawn` and `gone`, and those of the members that come back join `back`.
    pub(crate) fn move_without_withdrawn(
        edit: &mut Delta<Self>,
        withdrawn: &mut Delta<Self>,
        now: &Self,
        [gone, back]: [&mut Dots; 2],
    ) {
        for Move { source, destination, mut note, note_dot } in moves_in(edit.touched()) {
            let Some((changed, value)) = withdrawn.touched().place_at(&source).zip(now.place_at(&source)) else {
                continue;
            };
            let returning = value.dots().intersection(back);
            let is_whole = !changed.has_atoms() && !overlaps(&value.atom_dots(), back);
            let returned = value.part(&returning);
            if !is_whole || !changed.has_only_members() || !returned.has_only_members() {
                continue;
            }
            let renaming = note.renaming(derivation());
            let copies = renaming.dots(&note.taken.intersection(gone));
            let Some(arriving) = returned.renamed(&renaming) else { continue };
            note.taken = note.taken.minus(gone);
            note.taken.union(&returning);
            // The node may derive one of those dots again, and would take it for copied if it had a name.
            note.names = renaming.pairs(&note.taken);

            let mut context = edit.context().clone();
            let mut store = edit.touched().clone();
            let mut left = Self::default();
            *left.touch(&destination) = store.touch(&destination).part(&copies);
            left.touch(&destination).add_entries_of(&arriving);
            store.group(&context, &Self::default(), &copies);
            store.touch(&destination).group(&context, &arriving, &arriving.dots());
            store.touch(&source).add_entries_of(&returned);
            store.touch(&source).fields.increments.store_mut().relabel(note_dot, note.to_note().to_marks());
            context.union(&returning);
            context.union(&arriving.dots());
            *edit = Delta::new(store, context);

            let mut rest = withdrawn.touched().clone();
            rest.forget(&source);
            rest.group(withdrawn.context(), &left, &copies);
            let mut context = withdrawn.context().clone();
            context.union(&copies);
            *withdrawn = Delta::new(rest, context);
            gone.union(&copies);
            back.union(&arriving.dots());
        }
    }

    /// Returns whether it has no text, array, counter or note at any depth.
    fn has_only_members(&self) -> bool {
        let fields = self.fields.peek();
        let has_others = !fields.text.is_bottom() || !fields.array.is_bottom() || !fields.increments.is_bottom();
        !has_others && self.places().all(|(_, member, _)| member.has_only_members())
    }

    /// Makes a delta name all places of another.
    fn add_entries_of(&mut self, other: &Self) {
        other.each_place(&mut |address, _, _| _ = self.touch(address));
    }
}

fn derivation() -> Derivation<ActorId> {
    Derivation::of_actor_type().expect("a device's actors can derive names")
}

struct Move {
    source: Address<ActorId>,
    destination: Address<ActorId>,
    /// Its note at the source, and the dot of that.
    note: Departure<ActorId>,
    note_dot: Dot<ActorId>,
}

/// Returns the moves that a delta makes, in their order.
fn moves_in(delta: &Json) -> Vec<Move> {
    let mut departures = BTreeMap::new();
    let mut arrivals = BTreeMap::new();
    delta.each_open_place(&mut |address, place, _| {
        for (dot, note) in place.departures().into_iter().filter(|(_, note)| !note.is_follower) {
            departures.insert(note.stamp.id, (address.to_vec(), *dot, note));
        }
        for (_, note) in place.arrivals() {
            arrivals.insert(note.stamp.id, address.to_vec());
        }
    });
    let to_move = |(id, destination)| {
        let (source, note_dot, note) = departures.remove(&id)?;
        Some(Move { source, destination, note, note_dot })
    };
    arrivals.into_iter().filter_map(to_move).collect()
}

/// Returns pairs whose new dots are renamed once more.
fn composed(pairs: &Pairs<ActorId>, then: &Renaming<ActorId>) -> Pairs<ActorId> {
    let mut all = Pairs::new();
    for (old, len, middle) in pairs {
        for (piece, len, new) in then.pieces(middle, *len) {
            all.push((after(old, piece.counter - middle.counter), len, new));
        }
    }
    all
}

impl Json {
    /// Returns a place of a delta, which then names it.
    fn touch(&mut self, address: &[Link<ActorId>]) -> &mut Self {
        address.iter().fold(self, |place, link| match link {
            Link::Key(key) => place.fields.object.store_mut().touched_mut().touch(key.to_string()),
            Link::Item(id) => place.fields.array.store_mut().touch_item(*id),
        })
    }

    /// Makes a delta name a place no longer, nor the containers that it has named only for that.
    fn forget(&mut self, address: &[Link<ActorId>]) {
        let Some((link, outer)) = address.split_last() else { return };
        let container = self.touch(outer);
        match link {
            Link::Key(key) => container.fields.object.store_mut().touched_mut().update(&key.to_string(), |_| false),
            Link::Item(id) => container.fields.array.store_mut().forget_item(*id),
        }
        if container.is_bottom() && container.places().next().is_none() {
            self.forget(outer);
        }
    }
}

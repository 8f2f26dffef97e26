//! Plans how a device takes back its unsent edits at the places that a backend has refused.
//!
//! Mostly it leaves out the dots that it has added there, and keeps those that it has removed. But a move has two ends, and
//! a value must be neither lost nor doubled:
//!
//! - If a member inside the moved value is refused, the move stays, and the member is set back.
//! - Otherwise the move is withdrawn at both ends, and the edits inside the value are written again where the node has it.
//!   If two withdrawn moves share a place, those edits are only listed.

use causal::{ActorId, CausalContext};
use serde_json::Value;

use crate::btree::BTreeMap;
use crate::kernel::renaming::Derivation;
use crate::kernel::repair::Link;
use crate::types::json::Json;
use crate::types::json::moves::graph::{Moves, overlaps};
use crate::types::json::moves::notes::Stamp;
use crate::types::json::places::is_member;
use crate::{DotStore as _, Edit, Error, PathSegment, State};

type Address = crate::kernel::repair::Address<ActorId>;
type Dots = CausalContext<ActorId>;

/// One place of a [`RejectedEdit`](crate::hub::RejectedEdit).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RejectedChange {
    /// The place, as it was on this device. The empty path stands for the whole document.
    pub path: Vec<PathSegment>,
    /// The value that the cluster had there, if that is known and there was one.
    pub old: Option<Value>,
    /// The value that the device had there. `None` stands for a removal.
    pub new: Option<Value>,
}

/// The exceptions that a rebase must make.
#[derive(Default)]
pub(crate) struct Withdrawal {
    /// The dots that only the device has, and that it must not write again.
    pub(crate) dropped: Dots,
    /// The node's dots that must stay, although the device may have removed them.
    pub(crate) kept: Dots,
    /// The values to set after the rebase. `None` removes a member.
    pub(crate) corrections: Vec<(Address, Option<Value>)>,
    /// What is withdrawn, for the app.
    pub(crate) changes: Vec<RejectedChange>,
}

struct Move {
    source: Address,
    destination: Address,
    /// The dots of the value at the source.
    taken: Dots,
    /// Their names at the destination.
    copies: Dots,
    is_unsent: bool,
}

/// The unsent moves of one value.
struct Route {
    /// The places that they have taken it through, its source first.
    places: Vec<Address>,
    /// Its places at the node, the same source first. There are more if another device has moved it too.
    at_node: Vec<Address>,
    /// Its dots at the last of its places.
    dots: Dots,
}

impl Route {
    fn all_unsent(moves: &[Move], theirs: &State<Json>) -> Vec<Self> {
        let moves_at_node = Moves::of(theirs, theirs.context(), derivation());
        let mut routes: Vec<Self> = Vec::new();
        for Move { source, destination, taken, copies, .. } in moves.iter().filter(|it| it.is_unsent) {
            // Several values may pass through one member.
            let is_same_value = |route: &Self| !is_member(source) || overlaps(&route.dots, taken);
            match routes.iter_mut().find(|route| route.destination() == source && is_same_value(route)) {
                Some(route) => {
                    route.places.push(destination.clone());
                    route.dots = copies.clone();
                }
                None => routes.push(Self {
                    places: vec![source.clone(), destination.clone()],
                    at_node: moves_at_node.trail_of_value(source, taken.clone()),
                    dots: copies.clone(),
                }),
            }
        }
        routes
    }

    fn place_at_node(&self) -> &Address {
        &self.at_node[self.at_node.len() - 1]
    }

    fn destination(&self) -> &Address {
        &self.places[self.places.len() - 1]
    }

    /// Returns whether the value has been inside the other one, or at one of its places.
    fn is_inside(&self, other: &Self) -> bool {
        self.places.iter().any(|place| is_within(place, &other.places))
    }
}

struct Planner<'p> {
    ours: &'p Json,
    theirs: &'p Json,
    /// The dots that only the device has.
    news: Dots,
    plan: Withdrawal,
}

impl Withdrawal {
    /// Plans for a device that has merged all of the node's state.
    pub(crate) fn of_places(ours: &State<Json>, theirs: &State<Json>, refused: &[Address]) -> Self {
        let news = ours.context().minus(theirs.context());
        let mut planner = Planner { ours, theirs, news, plan: Self::default() };
        let mut moves = planner.moves();
        let mut routes = Route::all_unsent(&moves, theirs);
        let mut places = Vec::new();
        for address in refused {
            places.extend(planner.place_to_withdraw(address, &routes));
        }
        let mut withdrawn = Vec::new();
        loop {
            if let Some(at) = routes.iter().position(|route| route.places.iter().any(|it| is_within(it, &places))) {
                let route = routes.swap_remove(at);
                places.extend(route.places.iter().cloned());
                // If the move has won against another, the device has erased that one's copy, which must come back.
                if planner.has_erased(route.place_at_node()) {
                    // A member that it has only passed through may hold another value.
                    places.extend(route.at_node.iter().filter(|place| !is_member(place)).cloned());
                    places.push(route.place_at_node().clone());
                }
                withdrawn.push(route);
            } else if let Some(at) = moves.iter().position(|it| is_within(&it.destination, &places)) {
                // The device may have edited the value before it knew of this move. Its notes there would repeat that.
                let source = moves.swap_remove(at).source;
                let has_other_value = is_member(&source) && ours.path_of(&source).is_some();
                if !has_other_value {
                    places.push(source);
                }
            } else {
                break;
            }
        }
        for route in &withdrawn {
            // Writing an outer value again would remove the inner one that returns to it, or double the one that leaves.
            let mut others = withdrawn.iter().filter(|other| other.places != route.places);
            if !others.any(|other| other.is_inside(route) || route.is_inside(other)) {
                planner.keep_edits_of(route);
            }
        }
        let mut outermost: Vec<Address> = Vec::new();
        for place in crate::btree::collect(places.into_iter().map(|place| (place, ()))).into_keys() {
            if !is_within(&place, &outermost) {
                planner.withdraw(&place);
                outermost.push(place);
            }
        }
        planner.plan
    }

    /// Describes all edits that only the device has.
    pub(crate) fn describe_all(ours: &State<Json>, theirs: &State<Json>) -> Vec<RejectedChange> {
        let news = ours.context().minus(theirs.context());
        let planner = Planner { ours, theirs, news, plan: Self::default() };
        let effect = [ours.part(&planner.news), theirs.part(&theirs.dots().minus(&ours.dots()))];
        let places = Json::touched_places(effect.each_ref());
        places.iter().filter_map(|(address, _)| planner.describe(address)).collect()
    }
}

fn derivation() -> Derivation<ActorId> {
    Derivation::of_actor_type().expect("a device's actors can derive names")
}

fn is_within(address: &[Link<ActorId>], places: &[Address]) -> bool {
    places.iter().any(|place| address.starts_with(place))
}

impl Planner<'_> {
    /// Returns the moves that the document remembers. Those of one value are in order of rank, since a rebase mixes their ids.
    fn moves(&self) -> Vec<Move> {
        let mut sources = BTreeMap::new();
        let mut arrivals = Vec::new();
        self.ours.each_open_place(&mut |address, place, _| {
            for (_, note) in place.departures().iter().filter(|(_, note)| !note.is_follower) {
                sources.insert((note.stamp.id, note.stamp.key), (address.to_vec(), note.clone()));
            }
            for (dot, note) in place.arrivals() {
                let Stamp { id, rank, key } = note.stamp;
                arrivals.push(((rank, id, key), (self.news.contains(dot), address.to_vec())));
            }
        });
        let to_move = |((_, id, key), (is_unsent, destination))| {
            let (source, note) = sources.get(&(id, key))?.clone();
            let copies = note.renaming(derivation()).dots(&note.taken);
            Some(Move { source, destination, taken: note.taken, copies, is_unsent })
        };
        crate::btree::collect(arrivals.into_iter()).into_iter().filter_map(to_move).collect()
    }

    /// Returns whether the device no longer has the value that the node has at a place.
    fn has_erased(&self, address: &[Link<ActorId>]) -> bool {
        let Some(theirs) = self.theirs.place_at(address) else { return false };
        !overlaps(&theirs.atom_dots(), &dots_at(self.ours, address))
    }

    /// Returns the place whose dots must be withdrawn for a refusal, unless a correction is enough.
    fn place_to_withdraw(&mut self, address: &[Link<ActorId>], routes: &[Route]) -> Option<Address> {
        if let Some(end) = routes.iter().flat_map(|route| &route.places).find(|end| address.starts_with(end)) {
            // The elements inside a moved value have new ids, so only its members can be found at both ends.
            let members: Address =
                address[end.len()..].iter().take_while(|link| matches!(link, Link::Key(_))).cloned().collect();
            // Several values may have been at one member. The refusal most likely means the one that is there now.
            let there = routes.iter().filter(|route| route.destination() == end);
            let gone = routes.iter().filter(|route| route.destination() != end && route.places.contains(end));
            let is_corrected = !members.is_empty() && there.chain(gone).any(|route| self.set_back(route, &members));
            return (!is_corrected).then(|| end.clone());
        }
        // A value cannot come back without the containers that the device has removed or replaced around it.
        for len in 1..=address.len() {
            let (place, container) = (&address[..len], &address[..len - 1]);
            if self.theirs.path_of(place).is_some() && self.ours.path_of(place).is_none() {
                let is_container = |it: &Json| if is_member(place) { it.is_object() } else { it.is_array() };
                let has_container = self.ours.place_at(container).is_some_and(is_container);
                return Some(if has_container { place } else { container }.to_vec());
            }
        }
        Some(address.to_vec())
    }

    /// Gives a member of a moved value what it has at the node, and returns whether that differs.
    fn set_back(&mut self, route: &Route, members: &[Link<ActorId>]) -> bool {
        if self.theirs.path_of(route.place_at_node()).is_none() || self.ours.path_of(route.destination()).is_none() {
            return false;
        }
        let [source, destination] = [route.place_at_node(), route.destination()].map(|end| [end, members].concat());
        if self.plan.corrections.iter().any(|(address, _)| *address == destination) {
            return true;
        }
        let old = shown_value(self.theirs, &source);
        let new = shown_value(self.ours, &destination);
        if old == new {
            return false;
        }
        let path = nearest_path(self.ours, &destination);
        self.plan.changes.push(RejectedChange { path, old: old.clone(), new });
        self.plan.corrections.push((destination, old));
        true
    }

    /// Writes the edits inside a moved value again, at the place where it stays.
    fn keep_edits_of(&mut self, route: &Route) {
        let old = shown_value(self.theirs, route.place_at_node());
        let new = shown_value(self.ours, route.destination());
        if old.is_some() && new.is_some() && old != new {
            self.plan.corrections.push((route.place_at_node().clone(), new));
        }
    }

    fn withdraw(&mut self, address: &[Link<ActorId>]) {
        let dropped = dots_at(self.ours, address).intersection(&self.news);
        let kept = dots_at(self.theirs, address).minus(&dots_at(self.ours, address));
        if !dropped.is_empty() || !kept.is_empty() {
            self.plan.changes.extend(self.describe(address));
        }
        self.plan.dropped.union(&dropped);
        self.plan.kept.union(&kept);
    }

    fn describe(&self, address: &[Link<ActorId>]) -> Option<RejectedChange> {
        let old = shown_value(self.theirs, address);
        // An edit that has lost against a sibling, or lies in a removed element, is described too.
        let has_value = |place: &&Json| {
            self.ours.path_of(address).is_some()
                || !place.edits_among(&place.dots().intersection(&self.news)).is_empty()
        };
        let new = self.ours.place_at(address).filter(has_value).map(|place| place.value_with(&self.news));
        let path = nearest_path(if new.is_some() { self.ours } else { self.theirs }, address);
        (old.is_some() || new.is_some()).then_some(RejectedChange { path, old, new })
    }
}

fn shown_value(root: &Json, address: &[Link<ActorId>]) -> Option<Value> {
    root.path_of(address)?;
    root.place_at(address).map(Json::to_value)
}

fn nearest_path(root: &Json, address: &[Link<ActorId>]) -> Vec<crate::PathSegment> {
    let nothing = Json::default();
    let segment = |depth| root.place_at(&address[..depth]).unwrap_or(&nothing).nearest_segment(&address[depth]);
    (0..address.len()).map(segment).collect()
}

/// Returns the dots at a place and inside it. Those of an element include its presence and its slots.
fn dots_at(root: &Json, address: &[Link<ActorId>]) -> Dots {
    let mut dots = root.stored_at(address).map(|place| place.dots()).unwrap_or_default();
    if let [array @ .., Link::Item(id)] = address
        && let Some(list) = root.place_at(array).and_then(|array| array.fields.array.store())
    {
        dots.extend(list.presence_of(id).copied());
        dots.extend(list.all_slots_of(id));
    }
    dots
}

impl Edit<'_, Json> {
    /// Makes one of the corrections of a [`Withdrawal`].
    pub(crate) fn correct(&mut self, address: &[Link<ActorId>], value: Option<&Value>) -> Result<(), Error<ActorId>> {
        self.at_address(address, &mut |place| match value {
            Some(value) => place.write(value),
            None => place.clear(),
        })
    }
}

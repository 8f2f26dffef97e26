//! Finds places by their addresses, and records by their ids.

use causal::{Actor, CausalContext, Dot};
use serde_json::Value;

use crate::kernel::repair::{Address, Link};
use crate::types::json::Json;
use crate::types::json::align::ID_NAMES;
use crate::types::json::flat::Flat;
use crate::{DotStore as _, Edit, Error, PathSegment};

/// A callback that gets a place with its address, and whether it is an element that was removed.
type Visit<'v, 'j, A> = dyn FnMut(&[Link<A>], &'j Json<A>, bool) + 'v;
pub(super) type Change<'c, A> = dyn FnMut(&mut Edit<'_, Json<A>>) -> Result<(), Error<A>> + 'c;

pub(super) fn is_member<A>(address: &[Link<A>]) -> bool {
    matches!(address.last(), Some(Link::Key(_)))
}

/// Returns the array of an element. A member is its own container.
pub(super) fn container_of<A>(address: &[Link<A>]) -> &[Link<A>] {
    if let [array @ .., Link::Item(_)] = address { array } else { address }
}

impl<A: Actor> Json<A> {
    /// Iterates over the places directly inside, whether or not they show, by ascending link. Each comes with whether it is
    /// an element that was removed. Places that hold only tombstones and resets are left out.
    pub(super) fn places(&self) -> impl Iterator<Item = (Link<A>, &Self, bool)> {
        let members = self.fields.object.store().into_iter().flat_map(|map| map.entries().iter());
        let items = self.fields.array.store().into_iter().flat_map(|list| list.stored_items());
        let members = members.map(|(key, member)| (Link::Key(key.as_str().into()), member, false));
        members.chain(items.map(|(id, value, is_present)| (Link::Item(id.clone()), value, !is_present)))
    }

    pub(super) fn place(&self, link: &Link<A>) -> Option<(&Self, bool)> {
        match link {
            Link::Key(key) => self.fields.object.store()?.entries().get(&**key).map(|member| (member, false)),
            Link::Item(id) => self.fields.array.store()?.item(id).map(|(value, is_present)| (value, !is_present)),
        }
    }

    pub(super) fn place_at(&self, address: &[Link<A>]) -> Option<&Self> {
        address.iter().try_fold(self, |place, link| place.place(link).map(|(inner, _)| inner))
    }

    /// Like [`Self::place_at`], for a place that may hold only tombstones and resets. It returns a copy.
    pub(super) fn stored_at(&self, address: &[Link<A>]) -> Option<Self> {
        match address {
            [] => Some(self.clone()),
            [Link::Key(key), rest @ ..] => self.fields.object.store()?.find(&key.to_string())?.stored_at(rest),
            [Link::Item(id), rest @ ..] => {
                self.fields.array.store()?.read_stored(id, &|value| value.stored_at(rest))?
            }
        }
    }

    /// Returns whether an element is in its array, or a member has a value. The container need not show.
    pub(super) fn is_present(&self, address: &[Link<A>]) -> bool {
        let Some((link, container)) = address.split_last() else { return true };
        let Some((place, is_removed)) = self.place_at(container).and_then(|it| it.place(link)) else { return false };
        if is_member(address) { place.shows() } else { !is_removed }
    }

    /// Returns whether one of these consecutive deltas edits a container that is older than all of them, and is not present here.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn has_lost_edited_container(&self, deltas: &[&Self]) -> bool {
        let mut created = std::collections::BTreeSet::<Address<A>>::new();
        let mut is_found = false;
        for delta in deltas {
            delta.each_place(&mut |address, place, _| {
                if place.has_atoms() {
                    created.insert(address.to_vec());
                }
                if let Some((_, container)) = address.split_last() {
                    is_found |= !created.contains(container) && !self.is_present(container);
                }
            });
        }
        is_found
    }

    /// Returns whether an address is that of a removed element, which has at most the edits that its removal had not seen.
    pub(super) fn is_discarded(&self, address: &[Link<A>]) -> bool {
        let is_whole = |place: &Self| place.shows() && !place.is_remnant();
        !is_member(address) && !self.is_present(address) && !self.place_at(address).is_some_and(is_whole)
    }

    /// Returns whether a place or one around it is discarded.
    pub(super) fn is_discarded_within(&self, address: &[Link<A>]) -> bool {
        (1..=address.len()).any(|len| self.is_discarded(&address[..len]))
    }

    /// Returns the slot at which an element shows.
    pub(super) fn slot_of(&self, address: &[Link<A>]) -> Option<Dot<A>> {
        let [array @ .., Link::Item(id)] = address else { return None };
        self.place_at(array)?.fields.array.store()?.slot_of_item(id)
    }

    /// Visits this place and all inside it, by ascending address.
    pub(super) fn each_place<'j>(&'j self, visit: &mut Visit<'_, 'j, A>) {
        self.visit_places(&mut Vec::new(), false, &|_| true, visit);
    }

    /// Like [`Self::each_place`], for a search for notes and counters. It leaves out flat values, which have neither.
    pub(super) fn each_open_place<'j>(&'j self, visit: &mut Visit<'_, 'j, A>) {
        self.visit_places(&mut Vec::new(), false, &|_| false, visit);
    }

    /// Like [`Self::each_place`], for a search for these dots. It leaves out the flat values that have none of them.
    pub(super) fn each_place_with<'j>(&'j self, dots: &CausalContext<A>, visit: &mut Visit<'_, 'j, A>) {
        self.visit_places(&mut Vec::new(), false, &|flat| !flat.is_outside(dots), visit);
    }

    fn visit_places<'j>(
        &'j self,
        address: &mut Address<A>,
        is_removed: bool,
        unpacks: &dyn Fn(&Flat<A>) -> bool,
        visit: &mut Visit<'_, 'j, A>,
    ) {
        if self.fields.flat().is_some_and(|flat| !unpacks(flat)) {
            return;
        }
        visit(address, self, is_removed);
        for (link, inner, is_removed) in self.places() {
            address.push(link);
            inner.visit_places(address, is_removed, unpacks, visit);
            address.pop();
        }
    }

    /// Returns the segment under which a place directly inside shows.
    pub(super) fn segment_of(&self, link: &Link<A>) -> Option<PathSegment> {
        match link {
            Link::Key(key) => self.key(key).map(|_| PathSegment::Name(key.to_string())),
            Link::Item(id) => self.array()?.index_of_item(id).map(PathSegment::Index),
        }
    }

    /// Returns the path of a place, if it shows.
    pub(super) fn path_of(&self, address: &[Link<A>]) -> Option<Vec<PathSegment>> {
        (0..address.len()).map(|depth| self.place_at(&address[..depth])?.segment_of(&address[depth])).collect()
    }

    /// Returns the id of a record.
    pub(super) fn id(&self) -> Option<Value> {
        match self.fields.shown_flat() {
            Some(flat) => ID_NAMES.iter().find_map(|name| flat.member(name)),
            None => ID_NAMES.iter().find_map(|name| self.key(name)).map(Self::to_value),
        }
    }

    /// Returns the id of the innermost record at or around an address.
    pub(super) fn record_around(&self, address: &[Link<A>]) -> Option<Value> {
        (0..=address.len()).rev().find_map(|len| self.place_at(&address[..len])?.id())
    }

    /// Returns the first record in the array whose id has this JSON text. O(n).
    pub(super) fn record(&self, id: &str) -> Option<&Self> {
        let id: Value = serde_json::from_str(id).ok()?;
        self.elements().find(|element| element.id().as_ref() == Some(&id))
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Runs a change at an address. It creates nothing on its way.
    pub(super) fn at_address(&mut self, address: &[Link<A>], change: &mut Change<'_, A>) -> Result<(), Error<A>> {
        match address {
            [] => change(self),
            [Link::Key(key), rest @ ..] => self.members().at(&**key).at_address(rest, change),
            [Link::Item(id), rest @ ..] => self.list().into_item(id.clone()).at_address(rest, change),
        }
    }

    /// Takes an element out of its array, and leaves its value. No later step of the edit may use an index.
    pub(super) fn hide(&mut self, address: &[Link<A>]) -> Result<(), Error<A>> {
        let [array @ .., Link::Item(id)] = address else { return Ok(()) };
        self.at_address(array, &mut |array| array.list().hide_item(id))
    }

    /// Removes an element with its value, whether or not it shows.
    pub(super) fn discard_element(&mut self, address: &[Link<A>]) -> Result<(), Error<A>> {
        self.hide(address)?;
        // Others tell the removal of an element from edits inside it by its id, so this names the id even if it is gone.
        if let Some(Link::Item(id)) = address.last() {
            self.session.context.insert(id.clone());
        }
        self.at_address(address, &mut |element| element.clear())
    }

    /// Returns the index of the element that a segment names, including this edit's changes. The first searches of an edit
    /// for an id are O(n), and build an index for the later ones.
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if the array has no record with that id, or the segment is a name.
    pub fn index_of(&mut self, segment: &PathSegment) -> Result<usize, Error<A>> {
        let wanted: Option<Value> = match segment {
            PathSegment::Index(index) => return Ok(*index),
            PathSegment::Id(id) if self.type_name() == "array" => serde_json::from_str(id).ok(),
            _ => return Err(Error::OutOfRange { index: 0, len: 0 }),
        };
        let mut list = self.list();
        let found = wanted.and_then(|id| list.index_of_key(&id, Json::id));
        found.ok_or_else(|| Error::OutOfRange { index: list.len(), len: list.len() })
    }

    /// Returns the address of a path. The members at its end need not exist.
    pub(super) fn address_of(&mut self, path: &[PathSegment]) -> Result<Address<A>, Error<A>> {
        let (link, rest) = match path {
            _ if path.len() > crate::MAX_DEPTH.into() => return Err(Error::TooDeep),
            [] => return Ok(Vec::new()),
            [element @ (PathSegment::Index(_) | PathSegment::Id(_)), rest @ ..] => {
                let index = self.index_of(element)?;
                let rest = self.index(index)?.address_of(rest)?;
                (Link::Item(self.list().id_at(index)?), rest)
            }
            [name, rest @ ..] => {
                let name = name.to_string();
                (Link::Key(name.as_str().into()), self.key(name).address_of(rest)?)
            }
        };
        Ok([vec![link], rest].concat())
    }
}

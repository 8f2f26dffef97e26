//! Moves a value to another array or object.
//!
//! A move copies the value under new dots and removes the original, so a release that knows no moves shows the right result.
//! A [note](super::notes) at the source names the copy of each dot. Concurrent edits arrive at the source, and a
//! [repair](super::follow) takes them on.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use causal::{Actor, Hlc};
use serde_json::{Map, Value};

use crate::kernel::repair::{Address, Link};
use crate::types::json::atom::Atom;
use crate::types::json::copy::Copy;
use crate::types::json::notes::{Kind, Note};
use crate::types::json::{Json, align};
use crate::{DotStore, Edit, Error, PathSegment};

/// A value that has left its place.
pub(super) enum Departure<A: Actor> {
    Copy(Box<(Note<A>, Copy<A>)>),
    /// The type of actor allows no repairs, so the value is written anew.
    Plain(Json<A>),
}

/// The values that a set moves, by the address in memory of their new versions.
pub(super) type Arrivals<A> = BTreeMap<usize, Departure<A>>;

pub(super) fn key_of(value: &Value) -> usize {
    std::ptr::from_ref(value).addr()
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Moves the value at one path to another, with its texts and counters. Concurrent edits of it follow.
    ///
    /// `to` ends in a key, whose value is replaced, or in the element before which it goes. An index one past the last
    /// appends. Both paths name places as they are before the move. Of concurrent moves of one value the latest wins, and one
    /// that would close a cycle is undone. Those that lose are [conflicts](Json::all_conflicts). O(size of the value).
    ///
    /// ```
    /// use crdt::prelude::*;
    /// use serde_json::json;
    /// let [mut a, mut b] = [(); 2].map(|()| Durable::<Json, _>::in_memory());
    /// a.edit(|board| board.set(json!({"todo": [{"id": 7}], "done": []})))?;
    /// sync(&mut a, &mut b)?;
    /// let card = [PathSegment::Name("todo".into()), PathSegment::id(7)];
    /// a.edit(|board| board.move_value(&card, &[PathSegment::Name("done".into()), PathSegment::Index(0)]))?;
    /// b.edit(|board| board.at(&card, |card| card.key("owner").set("Ann")))?;
    /// sync(&mut a, &mut b)?;
    /// assert_eq!(b.to_value(), json!({"todo": [], "done": [{"id": 7, "owner": "Ann"}]}));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if there is no value at `from`, or no such index. [`Error::TooDeep`] if `to` is inside the value, or
    /// either path is empty. Those of [`Self::set`]. Any of them fails the whole edit.
    pub fn move_value(&mut self, from: &[PathSegment], to: &[PathSegment]) -> Result<(), Error<A>> {
        self.or_fail_all(|root| {
            let (Some((last, parent)), false) = (to.split_last(), from.is_empty()) else { return Err(Error::TooDeep) };
            let (source, mut target) = (root.address_of(from)?, root.address_of(parent)?);
            let index = match last {
                PathSegment::Index(_) | PathSegment::Id(_) => Some(root.at(parent, |array| array.index_of(last))?),
                name => {
                    target.push(Link::Key(name.to_string()));
                    None
                }
            };
            root.move_between(&source, &target, index)
        })
    }

    /// Moves a value to a member, or into an array before an index.
    pub(super) fn move_between(
        &mut self,
        source: &[Link<A>],
        target: &[Link<A>],
        index: Option<usize>,
    ) -> Result<(), Error<A>> {
        match (source.split_last(), index) {
            (Some((Link::Item(id), array)), Some(index)) if array == target => {
                return self.at_address(array, &mut |array| {
                    let from = array.list().index_of_item(id)?;
                    array.list().move_to(from, index - usize::from(index > from))
                });
            }
            (_, None) if source == target => return Ok(()),
            _ if target.starts_with(source) => return Err(Error::TooDeep),
            _ => {}
        }
        if let Some((link, container)) = source.split_last() {
            self.at_address(container, &mut |container| {
                container.keep_remnant(if matches!(link, Link::Item(_)) { Atom::Array } else { Atom::Object });
                Ok(())
            })?;
        }
        let mut departure = Some(self.depart(source)?);
        let (parent, key) = match (target, index) {
            ([parent @ .., Link::Key(key)], None) => (parent, key.as_str()),
            _ => (target, ""),
        };
        self.at_address(parent, &mut |parent| {
            let departure = departure.take().expect("a change runs once");
            match index {
                Some(index) => parent.array().insert(index)?.arrive(departure, false).map(drop),
                None => parent.key(key).arrive(departure, true).map(drop),
            }
        })
    }

    /// Removes the value at an address, to put it elsewhere.
    fn depart(&mut self, address: &[Link<A>]) -> Result<Departure<A>, Error<A>> {
        let (mut departure, missing) = (None, Error::OutOfRange { index: 0, len: 0 });
        self.at_address(address, &mut |place| {
            let mut value = place.current();
            if !value.shows() {
                if matches!(address.last(), Some(Link::Key(_))) {
                    return Err(missing.clone());
                }
                // An empty element reads as `null`, but an empty member would be none.
                place.put(Atom::Null)?;
                value = place.current();
            }
            let Some(mut note) = place.new_note(Kind::Moved)? else {
                departure = Some(Departure::Plain(value));
                return place.clear();
            };
            let (pairs, copy) = place.copy_of(&value, note.key)?;
            // A move outranks the one that it follows, whatever the clocks say.
            let earlier = value.notes(&[Kind::Moved, Kind::Arrived]).into_iter().map(|(_, it)| it.at).max();
            note.at = note.at.max(Hlc(earlier.map_or(0, |at| at.0.saturating_add(1))));
            place.take_out()?;
            place.put_note(&Note { len: 1, dots: value.cargo(), pairs, ..note.clone() })?;
            departure = Some(Departure::Copy(Box::new((Note { kind: Kind::Arrived, ..note }, copy))));
            Ok(())
        })?;
        if let [array @ .., Link::Item(id)] = address {
            self.at_address(array, &mut |array| array.list().remove_but_keep_value(id))?;
        }
        departure.ok_or(missing)
    }

    /// Replaces this place with a value that has left another, and returns that value.
    pub(super) fn arrive(&mut self, departure: Departure<A>, is_member: bool) -> Result<Json<A>, Error<A>> {
        let old = self.current();
        self.clear()?;
        match departure {
            Departure::Plain(value) => self.fill(&value.to_value(), Some(&value)).map(|()| self.current()),
            Departure::Copy(parts) => {
                let value = self.put_whole_copy(&parts.1);
                self.put_note(&parts.0)?;
                // A concurrent write to this member was not meant for this value.
                if is_member { self.note_guess(&old) } else { Ok(()) }.map(|()| value)
            }
        }
    }

    /// Takes out the records that a new value has at other places.
    pub(super) fn depart_for(&mut self, old: &Json<A>, value: &Value) -> Result<Arrivals<A>, Error<A>> {
        let mut plan = Plan { old, value, sources: OnceCell::new(), targets: OnceCell::new(), moves: Vec::new() };
        if self.session.derivation.is_some() {
            plan.inside(Some(old), value);
        }
        // A record leaves its parent before that moves.
        let moves = crate::btree::collect(plan.moves.into_iter());
        moves.into_iter().rev().map(|(address, key)| Ok((key, self.depart(&address)?))).collect()
    }
}

impl<A: Actor> Json<A> {
    /// Visits each record that shows inside, with its id and its address.
    fn each_record<'j>(&'j self, address: &mut Address<A>, visit: &mut impl FnMut(Value, &[Link<A>], &'j Self)) {
        if self.fields.flat().is_some_and(|flat| !flat.has_records()) {
            return;
        }
        for (link, inner, _) in self.places().filter(|(link, ..)| self.segment_of(link).is_some()) {
            address.push(link);
            inner.id().into_iter().for_each(|id| visit(id, address, inner));
            inner.each_record(address, visit);
            address.pop();
        }
    }
}

fn each_record<'v>(value: &'v Value, visit: &mut dyn FnMut(&'v Value, &'v Map<String, Value>)) {
    let members = value.as_object().into_iter().flat_map(Map::values);
    for inner in members.chain(value.as_array().into_iter().flatten()) {
        align::id_of(inner).zip(inner.as_object()).into_iter().for_each(|(id, record)| visit(id, record));
        each_record(inner, visit);
    }
}

/// Returns whether two records with equal ids are one: most members are equal. Different kinds may each count their ids from 1.
fn is_alike<A: Actor>(old: &Json<A>, new: &Map<String, Value>) -> bool {
    let equal = old.members().filter(|(key, member)| new.get(*key).is_some_and(|it| member.equals(it))).count();
    2 * equal > old.members().count().min(new.len())
}

/// Records by the text of their ids.
type Records<T> = BTreeMap<String, Vec<T>>;

/// Finds the records that a set moves: those that are not in their places, and whose ids the old and the new value have once.
struct Plan<'p, A: Actor> {
    old: &'p Json<A>,
    value: &'p Value,
    sources: OnceCell<Records<(Address<A>, &'p Json<A>)>>,
    targets: OnceCell<Records<&'p Map<String, Value>>>,
    /// The source of each move, and the key of its new version.
    moves: Vec<(Address<A>, usize)>,
}

impl<'p, A: Actor> Plan<'p, A> {
    fn visit(&mut self, old: Option<&'p Json<A>>, value: &'p Value) {
        if !(value.is_object() || value.is_array()) || old.is_some_and(|old| old.equals(value)) {
            return;
        }
        let is_new = |id: &&Value| old.and_then(Json::id).as_ref() != Some(id);
        match align::id_of(value).filter(is_new).and_then(|id| self.source_of(id, value.as_object()?)) {
            Some((address, source)) => {
                self.moves.push((address, key_of(value)));
                self.inside(Some(source), value);
            }
            None => self.inside(old, value),
        }
    }

    fn inside(&mut self, old: Option<&'p Json<A>>, value: &'p Value) {
        for (key, member) in value.as_object().into_iter().flatten() {
            self.visit(old.and_then(|old| old.key(key)), member);
        }
        let Some(values) = value.as_array().filter(|all| all.iter().any(|it| it.is_object() || it.is_array())) else {
            return;
        };
        let old: Vec<&Json<A>> = old.into_iter().flat_map(Json::elements).collect();
        if values.iter().all(|it| align::id_of(it).is_some()) {
            let by_id = crate::btree::collect(old.into_iter().filter_map(|it| Some((it.id()?.to_string(), it))));
            let old_of = |value| align::id_of(value).and_then(|id| by_id.get(&id.to_string()).copied());
            values.iter().for_each(|value| self.visit(old_of(value), value));
        } else {
            let origins = align::elements(&old, values).origins;
            origins.iter().zip(values).for_each(|(origin, value)| self.visit(origin.index().map(|at| old[at]), value));
        }
    }

    fn source_of(&self, id: &Value, record: &Map<String, Value>) -> Option<(Address<A>, &'p Json<A>)> {
        let sources = self.sources.get_or_init(|| {
            let mut all = Records::new();
            self.old.each_record(&mut Vec::new(), &mut |id, address, record| {
                all.entry(id.to_string()).or_default().push((address.to_vec(), record));
            });
            all
        });
        let mut alike = sources.get(&id.to_string())?.iter().filter(|(_, source)| is_alike(source, record));
        let (Some(source), None) = (alike.next(), alike.next()) else { return None };
        let targets = self.targets.get_or_init(|| {
            let mut all = Records::new();
            each_record(self.value, &mut |id, record| all.entry(id.to_string()).or_default().push(record));
            all
        });
        let mut alike = targets.get(&id.to_string())?.iter().filter(|target| is_alike(source.1, target));
        alike.nth(1).is_none().then(|| source.clone())
    }
}

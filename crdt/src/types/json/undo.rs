//! Undo in a JSON value. It is made of ordinary writes and moves, so it merges as they do.
//!
//! An edit has changed contents and places. Its writes are reverted where their values are now. A value that it has moved
//! moves back, an element that it has inserted is removed, and one that it has removed moves out of the journal.

mod parts;
mod plan;
mod routes;

use causal::Actor;

use crate::btree::BTreeMap;
use crate::kernel::journal::Journal;
use crate::kernel::renaming::Derivation;
use crate::kernel::repair::{Address, Link};
use crate::kernel::twins::held;
use crate::kernel::undo::Renames;
use crate::types::json::Json;
use crate::types::json::moves::Parcel;
use crate::types::json::moves::notes::Motive;
use crate::types::json::places::{container_of, is_member};
use crate::types::json::stages::Stages;
use crate::types::json::undo::parts::{Part, Spot, parts_of};
use crate::types::json::undo::plan::{Plan, Planner, Return, Whereabouts};
use crate::types::json::undo::routes::{Routes, Start};
use crate::{DotStore as _, Edit, Error};

impl<A: Actor> Edit<'_, Json<A>> {
    /// Reverts an edit, given what it has added and removed.
    pub(super) fn undo(&mut self, step: [&Json<A>; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        // Without derived names no value moves. If a container has removed this one whole, nothing is left to move.
        let (Some(state), Some(derivation)) = (self.base, self.session.derivation) else {
            return Json::revert_place(self, step, renames);
        };
        let mut journal = std::mem::take(&mut self.session.journal);
        let mut routes = Routes::since(renames.entries.start, &journal, state, derivation);
        let parts = parts_of(step, &mut routes, renames.entries.end);
        let plan = Plan {
            contents: Vec::new(),
            returns: Vec::new(),
            removals: Vec::new(),
            hidings: Vec::new(),
            tombstones: Vec::new(),
        };
        let mut planner = Planner {
            state,
            added: step[0],
            start: Start::default(),
            routes: &routes,
            journal: &journal,
            renames,
            plan,
        };
        for part in parts {
            planner.add(part);
        }
        let plan = planner.plan;
        let mut undo = Undo { ignored: routes.ignored, state, journal: &mut journal, renames, derivation };
        let outcome = undo.execute(&plan, &mut Stages::new(self.reborrow(), state));
        self.session.journal = journal;
        outcome
    }

    fn revert_part(&mut self, part: &Part<A>, renames: &mut Renames<A>) -> Result<(), Error<A>> {
        let state = self.base.expect("a stage has a state");
        let is_removal = part.removed.has_atoms() && !part.added.shows();
        let spared = state.place_at(&part.address).filter(|place| is_removal && !place.spared_dots().is_empty());
        // A member that was removed while it moved has kept its contents, as a conflict.
        match (spared.filter(|place| place.shows()), &part.address[..]) {
            (Some(_), [.., Link::Item(_)]) if !state.is_present(&part.address) => self.revive(&part.address),
            (Some(spared), _) => self.at_address(&part.address, &mut |place| place.confirm(spared)),
            (None, address) => {
                self.at_address(address, &mut |place| Json::revert_place(place, [&part.added, &part.removed], renames))
            }
        }
    }
}

/// A step of an undo at one depth. The deepest go first, so that a value leaves its place with its former contents.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Removal,
    Hiding,
    Departure,
    Contents,
}

struct Undo<'u, A: Actor> {
    /// The value before the undo.
    state: &'u Json<A>,
    journal: &'u mut Journal<A>,
    renames: &'u mut Renames<A>,
    derivation: Derivation<A>,
    /// The moves of values that the edit itself has written.
    ignored: Vec<u64>,
}

impl<A: Actor> Undo<'_, A> {
    fn execute(&mut self, plan: &Plan<A>, stages: &mut Stages<'_, A>) -> Result<(), Error<A>> {
        for (address, tombstones) in &plan.tombstones {
            stages.run(&mut |root| {
                root.at_address(address, &mut |place| {
                    place.paste(tombstones, &held(tombstones));
                    Ok(())
                })
            })?;
        }
        let mut tasks = BTreeMap::<(usize, Phase), Vec<usize>>::new();
        let mut add = |phase, index, address: &Address<A>| tasks.entry((address.len(), phase)).or_default().push(index);
        plan.removals.iter().enumerate().for_each(|(index, address)| add(Phase::Removal, index, address));
        plan.hidings.iter().enumerate().for_each(|(index, address)| add(Phase::Hiding, index, address));
        plan.contents.iter().enumerate().for_each(|(index, part)| add(Phase::Contents, index, &part.address));
        for (index, it) in plan.returns.iter().enumerate() {
            if let Whereabouts::Moved(now) | Whereabouts::Hidden(now) | Whereabouts::Reordered(now) = &it.from {
                add(Phase::Departure, index, now);
            }
        }
        let first_entry = self.journal.next;
        let mut parcels: Vec<Option<Parcel<A>>> = plan.returns.iter().map(|_| None).collect();
        for ((_, phase), indexes) in tasks.into_iter().rev() {
            stages.run(&mut |root| {
                for index in indexes.iter().copied() {
                    match phase {
                        Phase::Contents => root.revert_part(&plan.contents[index], self.renames)?,
                        Phase::Departure => parcels[index] = self.leave(root, &plan.returns[index])?,
                        Phase::Hiding => root.make_conflict(&plan.hidings[index])?,
                        Phase::Removal => root.discard_element(&plan.removals[index])?,
                    }
                }
                Ok(())
            })?;
        }
        let arrives = |it: &&Return<A>| !matches!(it.from, Whereabouts::Reordered(_));
        let mut done = 0;
        while let Some(depth) = plan.returns.iter().filter(arrives).map(|it| it.to.depth).filter(|it| *it > done).min()
        {
            let routes = Routes::since(self.renames.entries.start, self.journal, self.state, self.derivation)
                .without(&self.ignored);
            stages.run(&mut |root| {
                for (it, parcel) in plan.returns.iter().zip(&mut parcels).filter(|(it, _)| it.to.depth == depth) {
                    let spot = it.to.now(&routes, self.renames);
                    root.bring_back(&it.from, parcel.take(), &spot, self.renames)?;
                }
                Ok(())
            })?;
            // Deeper values go into these, and earlier edits of the same group follow them.
            self.journal.rewind(first_entry);
            self.journal.log_moves(self.state, stages.edit.delta, &Default::default());
            done = depth;
        }
        Ok(())
    }

    /// Takes a value from its place. One that stays in its array gets its former position at once.
    fn leave(&mut self, root: &mut Edit<'_, Json<A>>, it: &Return<A>) -> Result<Option<Parcel<A>>, Error<A>> {
        match &it.from {
            Whereabouts::Moved(now) | Whereabouts::Hidden(now) => {
                let parcel = if matches!(it.from, Whereabouts::Moved(_)) {
                    root.take_value(now)
                } else {
                    root.take_hidden(now)
                }?;
                root.hide(now)?;
                // The dots of the copy belong to the stage in which it arrives. Here they would count as removed.
                if let Parcel::Copy(copy, _) = &parcel {
                    root.session.context = root.session.context.minus(&copy.dots);
                }
                Ok(Some(parcel))
            }
            Whereabouts::Reordered(now) => {
                let routes = Routes::since(self.renames.entries.start, self.journal, self.state, self.derivation)
                    .without(&self.ignored);
                if let ([array @ .., Link::Item(id)], Some(slot)) = (&now[..], it.to.now(&routes, self.renames).slot) {
                    root.at_address(array, &mut |array| {
                        let new = array.list().move_behind(id, &slot)?;
                        array.note_return(&slot, new, self.renames)
                    })?;
                }
                Ok(None)
            }
            Whereabouts::Dropped(..) => Ok(None),
        }
    }
}

impl<A: Actor> Spot<A> {
    /// Returns whether the value was kept as a conflict there.
    fn is_hidden(&self) -> bool {
        self.slot.is_none() && !is_member(&self.address)
    }

    /// Returns the spot in its container, where that is now.
    fn now(&self, routes: &Routes<'_, A>, renames: &Renames<A>) -> Self {
        let (container, link) = self.address.split_at(self.address.len() - 1);
        let route = routes.of(container, &self.start);
        let slot = self.slot.as_ref().map(|slot| route.name(slot, renames));
        Self { address: [route.end(), link].concat(), slot, ..self.clone() }
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Puts a value at its former spot. One that has moved has left its place already, and is this parcel.
    fn bring_back(
        &mut self,
        from: &Whereabouts<A>,
        parcel: Option<Parcel<A>>,
        to: &Spot<A>,
        renames: &mut Renames<A>,
    ) -> Result<(), Error<A>> {
        let parcel = match (from, parcel) {
            (_, Some(parcel)) => parcel,
            (Whereabouts::Dropped(now, removed), _) if to.is_hidden() => {
                let parcel = self.take_dropped(now, removed, Motive::Rescue)?;
                return self.arrive_hidden(if is_member(now) { &to.address } else { now }, parcel);
            }
            (Whereabouts::Dropped(now, removed), _) => self.take_dropped(now, removed, Motive::Revival)?,
            _ => return Ok(()),
        };
        let Some(slot) = &to.slot else {
            return self.at_address(&to.address, &mut |member| member.unpack(&parcel).map(drop));
        };
        self.at_address(container_of(&to.address), &mut |array| {
            let (id, new_slot) = array.list().insert_behind(slot)?;
            array.note_return(slot, new_slot, renames)?;
            array.list().into_item(id).unpack(&parcel).map(drop)
        })
    }

    /// Records that a new slot of this array stands for a former one.
    fn note_return(
        &mut self,
        former: &causal::Dot<A>,
        new: causal::Dot<A>,
        renames: &mut Renames<A>,
    ) -> Result<(), Error<A>> {
        renames.add(former.clone(), 1, new.clone());
        self.note_reinsertion(vec![(former.clone(), 1, new)], Default::default())
    }
}

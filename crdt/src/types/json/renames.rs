//! Members that a migration renames.
//!
//! A migration writes a moved value anew, and an array or a text is then one result: of two runs that differ, one loses. So if it
//! moves such a value from one member to another, its run leaves the value at the old name, with the changes that it makes inside.
//! An ordinary move follows in the same change. Concurrent edits follow that move, and so do the results of reruns.

use causal::Actor;

use crate::kernel::repair::Link;
use crate::kernel::session::Rename;
use crate::types::json::Json;
use crate::{DotStore as _, Edit, Error};

impl<A: Actor> Rename<A> {
    fn ends(&self) -> [&[Link<A>]; 2] {
        [&self.source, &self.target]
    }

    /// Returns whether either touches a place of the other, so that their order matters.
    fn overlaps(&self, other: &Self) -> bool {
        let are_nested = |one: &[Link<A>], other: &[Link<A>]| one.starts_with(other) || other.starts_with(one);
        self.ends().iter().any(|own| other.ends().iter().any(|end| are_nested(own, end)))
    }

    /// Returns the value at the old name and that at the new one, if one move can take the place of the migration's.
    fn values<'j>(&self, old: &'j Json<A>, new: &'j Json<A>) -> Option<[&'j Json<A>; 2]> {
        let before = old.place_at(&self.source)?;
        let after = new.place_at(&self.target)?;
        let has_parts = before.is_array() || before.is_object() || before.is_text();
        let is_vacated = !new.is_present(&self.source) && !self.source.starts_with(&self.target);
        (has_parts && is_vacated && before.kind() == after.kind()).then_some([before, after])
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Notes a move of a migration, unless it passes through an array. Those places differ from replica to replica.
    pub(super) fn note_rename(&mut self, source: &[Link<A>], target: &[Link<A>]) {
        let has_only_names = source.iter().chain(target).all(|link| matches!(link, Link::Key(_)));
        if self.session.derivation.is_none() && self.depth == 0 && has_only_names {
            self.session.renames.push(Rename { source: source.to_vec(), target: target.to_vec() });
        }
    }

    /// Takes the renames out of the draft of a migration, and returns them. A rerun passes the present value, and takes out only
    /// those that a run has made.
    pub(super) fn postpone_renames(&mut self, present: Option<&Json<A>>) -> Result<Vec<Rename<A>>, Error<A>> {
        let all = std::mem::take(&mut self.session.renames);
        if all.is_empty() {
            return Ok(Vec::new());
        }
        let Some(old) = self.base else { return Ok(Vec::new()) };
        let new = self.current();
        let mut postponed = Vec::new();
        for rename in &all {
            let is_alone = all.iter().filter(|other| rename.overlaps(other)).count() == 1;
            let has_moved =
                |present: &Json<A>| present.place_at(&rename.source).is_some_and(|it| !it.departures().is_empty());
            let Some([before, after]) = rename.values(old, &new) else { continue };
            if !is_alone || !present.is_none_or(has_moved) {
                continue;
            }
            for end in rename.ends() {
                self.at_address(end, &mut |place| {
                    place.forget_changes();
                    Ok(())
                })?;
            }
            self.at_address(&rename.source, &mut |place| place.write_differences(before, after))?;
            postponed.push(rename.clone());
        }
        Ok(postponed)
    }

    /// Drops what this edit has written and removed at this place.
    fn forget_changes(&mut self) {
        *self.delta = Json::default();
        let old = self.base.map(Json::dots).unwrap_or_default();
        self.session.context = self.session.context.minus(&old);
    }

    fn write_differences(&mut self, before: &Json<A>, after: &Json<A>) -> Result<(), Error<A>> {
        let value = after.to_value();
        if !before.equals(&value) {
            self.write(&value)?;
        }
        let written = self.current();
        let mut outcome = Ok(());
        after.each_text(&mut Vec::new(), &mut |path| {
            if outcome.is_ok()
                && let Some(string) = written.at(path).filter(|place| !place.is_text()).map(Json::to_value)
            {
                outcome = self.at(path, |place| place.set_text(string.as_str().unwrap_or_default()));
            }
        });
        outcome
    }

    /// Makes the move of a postponed rename. The migration may have removed the object around its source.
    pub(super) fn rename(&mut self, rename: &Rename<A>) -> Result<(), Error<A>> {
        let parcel = self.take_value(&rename.source)?;
        // Unlike after other moves, a concurrent write to the new name was meant for this value.
        self.at_address(&rename.target, &mut |member| {
            member.clear_value()?;
            member.unpack(&parcel).map(drop)
        })
    }
}

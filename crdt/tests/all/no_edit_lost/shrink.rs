//! Shortens a run that fails, by replaying it without some of its turns.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crdt::prelude::*;
use serde_json::Value;

use super::model::{Edits, Model, Path, Step, Turn, View, World, tokens, visit};

/// Runs a seed. If that fails, it fails with the shortest script that it finds for the same complaint.
pub(super) fn run<W: World>(seed: u64, edits: Edits, new_world: impl Fn(u64) -> W) {
    let mut model = Model::new(seed, edits);
    let Some(mut report) = failure(|| model.run(&mut new_world(seed))) else { return };
    let mut turns = model.turns.clone();
    loop {
        let len = turns.len();
        for index in (0..len).rev() {
            let fewer = [&turns[..index], &turns[index + 1..]].concat();
            let other = failure(|| replay(model.for_replay(), &fewer, &mut new_world(seed)));
            if let Some(other) = other.filter(|other| other.lines().next() == report.lines().next()) {
                (turns, report) = (fewer, other);
            }
        }
        assert!(turns.len() < len, "seed {seed}, {edits:?}: {report}");
    }
}

fn failure(run: impl FnOnce()) -> Option<String> {
    let panic = catch_unwind(AssertUnwindSafe(run)).err()?;
    panic.downcast_ref::<String>().cloned().or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string))
}

fn replay<W: World>(mut model: Model, turns: &[(usize, Turn)], world: &mut W) {
    for (writer, turn) in turns {
        let turn = match turn {
            Turn::Edit(step, then, removes) => {
                let now = world.read(*writer);
                let Some(step) = Views { model: &model, then, now: &now }.step(step) else { continue };
                Turn::Edit(step, now, *removes)
            }
            other => other.clone(),
        };
        model.take_turn(world, *writer, turn);
    }
    model.finish(world);
}

/// The view in which an edit was chosen, and the one in which it is replayed.
struct Views<'v> {
    model: &'v Model,
    then: &'v View,
    now: &'v View,
}

fn value_at<'v>(value: &'v Value, path: &[PathSegment]) -> Option<&'v Value> {
    path.iter().try_fold(value, |value, segment| match segment {
        PathSegment::Index(index) => value.get(index),
        name => value.get(name.to_string()),
    })
}

fn tokens_in(value: &Value) -> BTreeSet<String> {
    tokens(value, &Vec::new()).into_iter().map(|(token, _)| token).collect()
}

impl Views<'_> {
    /// Returns the same edit of the same records, unless one of them is missing.
    fn step(&self, step: &Step) -> Option<Step> {
        Some(match step {
            Step::Set(path, value) => {
                let [then, now, kept] = [&self.then.value, &self.now.value, value].map(tokens_in);
                let writes_unseen = kept.intersection(&then).any(|token| !now.contains(token));
                Step::Set(self.path(path, false).filter(|_| !writes_unseen)?, value.clone())
            }
            Step::Remove(path) => Step::Remove(self.path(path, true)?),
            Step::Insert(path, index, value) => {
                let array = self.path(path, true)?;
                let index = self.index_in(&array, *index)?;
                Step::Insert(array, index, value.clone())
            }
            Step::Type(path, index, text) => {
                let path = self.path(path, true)?;
                let before = value_at(&self.now.value, &path)?.as_str()?.match_indices(' ').map(|(at, _)| at + 1);
                Step::Type(path, before.take_while(|start| start <= index).last().unwrap_or(0), text.clone())
            }
            Step::Add(path, amount) => Step::Add(self.path(path, false)?, *amount),
            Step::Move(from, to) => {
                let to = match &to[..] {
                    [array @ .., PathSegment::Index(index)] => {
                        let array = self.path(array, true)?;
                        [&array[..], &[PathSegment::Index(self.index_in(&array, *index)?)]].concat()
                    }
                    _ if value_at(&self.now.value, to).is_some() => return None,
                    _ => to.clone(),
                };
                Step::Move(self.path(from, true)?, to)
            }
            Step::Resolve(id, choice) => {
                let (_, path, values) = self.then.conflicts.iter().find(|(other, ..)| other == id)?;
                let is_alike = |it: &&(_, Path, Vec<Value>)| it.1.last() == path.last() && it.2.len() == values.len();
                let same = self.now.conflicts.iter().find(|(other, ..)| other == id);
                Step::Resolve(same.or_else(|| self.now.conflicts.iter().find(is_alike))?.0.clone(), *choice)
            }
            Step::Undo => Step::Undo,
        })
    }

    /// Follows the innermost record of a path to its present place.
    fn path(&self, path: &[PathSegment], includes_last: bool) -> Option<Path> {
        let (len, record) = (0..path.len() + usize::from(includes_last)).rev().find_map(|len| {
            let value = value_at(&self.then.value, &path[..len]).filter(|it| it.is_object())?;
            Some((len, self.model.identity(&path[..len].to_vec(), value)?))
        })?;
        let mut found = None;
        visit(&self.now.value, &mut Vec::new(), &mut |place, value| {
            if self.model.identity(place, value) == Some(record) {
                found = Some([place, &path[len..]].concat());
            }
        });
        found.filter(|path| !includes_last || value_at(&self.now.value, path).is_some())
    }

    fn index_in(&self, array: &[PathSegment], index: usize) -> Option<usize> {
        Some(value_at(&self.now.value, array)?.as_array()?.len().min(index))
    }
}

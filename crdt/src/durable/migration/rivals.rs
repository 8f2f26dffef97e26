//! Chooses between the results of concurrent runs of a migration.
//!
//! A run loses to one that had seen all that it had. If each had seen an edit that the other had not, both results stay until
//! the migration runs again, except in a counter, and in a text or list whose source still exists.

use std::collections::{BTreeMap, BTreeSet};

use causal::{ActorBytes, ActorId, CausalContext, Dot, Run as Interval};

use crate::StoreBytes;
use crate::bytes::units::{Place, Shown, Units, migrated_runs, tag_of};
use crate::durable::migration::records::{Migration, NOBODY, Numbers, Run, Table, unit_dots, unit_numbers};
use crate::kernel::renaming::FIRST_DERIVED;
use crate::kernel::runs::{collect, overlap};

/// The least counter of the units of 0.4.0, and the least of those whose device had synced. It compares no others.
const FIRST_LEGACY: u64 = FIRST_DERIVED + FIRST_DERIVED / 2;
const FIRST_LEGACY_SYNCED: u64 = FIRST_LEGACY + FIRST_DERIVED / 4;

/// The units that lose, and the records that say so.
pub(super) struct Verdict<A> {
    pub(super) losers: CausalContext<A>,
    pub(super) records: CausalContext<A>,
}

struct Unit<'m, A> {
    actor: A,
    counters: Interval,
    /// Its migration, and the index of the best run that has written it. 0.4.0 has recorded no runs.
    origin: Option<(&'m Migration, usize)>,
}

struct Judge<'j, A> {
    context: &'j CausalContext<A>,
    live: CausalContext<A>,
    verdict: Verdict<A>,
}

/// O(n) if runs differ.
pub(super) fn judge<A, S>(store: &S, context: &CausalContext<A>) -> Verdict<A>
where
    A: ActorBytes + From<ActorId>,
    S: StoreBytes<Actor = A>,
{
    let verdict = Verdict { losers: CausalContext::new(), records: CausalContext::new() };
    let migrations: Vec<Migration> =
        Migration::ids(context).into_iter().map(|id| Migration::read(id, context)).collect();
    let has_rivals = migrations.iter().any(|it| it.runs.iter().any(|run| run.units != it.runs[0].units));
    if !has_rivals && migrated_runs(context).all(|(_, run)| run.first < FIRST_LEGACY) {
        return verdict;
    }
    let mut judge = Judge { context, live: store.dots(), verdict };
    for migration in &migrations {
        judge.remove_outdated_runs(migration);
    }
    judge.live = judge.live.minus(&judge.verdict.losers);
    judge.compare_at(&Units::places(store), &units_by_counter(&migrations, context));
    judge.verdict
}

/// A unit that follows a move gets another actor, and keeps its counters.
fn units_by_counter<'m, A: ActorBytes + From<ActorId>>(
    migrations: &'m [Migration],
    context: &CausalContext<A>,
) -> BTreeMap<u64, Unit<'m, A>> {
    let mut units = BTreeMap::new();
    for (actor, counters) in migrated_runs(context).filter(|(_, run)| run.first >= FIRST_LEGACY) {
        if context.contains(&Dot::new(actor.clone(), FIRST_DERIVED)) {
            units.insert(counters.first, Unit { actor: actor.clone(), counters, origin: None });
        }
    }
    for migration in migrations {
        for (index, run) in migration.runs.iter().enumerate() {
            for (actor, counters) in unit_dots::<A>(&migration.id.into(), &run.units).runs() {
                units.insert(counters.first, Unit { actor: actor.clone(), counters, origin: Some((migration, index)) });
            }
        }
    }
    units
}

/// Returns whether all units of a run can go. If it has removed what the winner has kept, they may be all that is left of that.
fn replaces(winner: &Run, loser: &Run) -> bool {
    let only_loser = loser.removed.minus(&winner.removed);
    let is_harmless =
        only_loser.is_empty() || winner.kept.as_ref().is_some_and(|kept| kept.intersection(&only_loser).is_empty());
    is_harmless && winner.seen.covers(&loser.seen)
}

/// Leaves out the units in records that a run has found removed. They do not show, and an undo or a restore needs them.
fn in_records_of(run: &Run, units: &Numbers) -> Numbers {
    let Some(records) = &run.records else { return units.clone() };
    let mut inside = Numbers::new();
    for (_, unit) in units.runs() {
        if tag_of(unit.first - 1).is_none_or(|tag| records.contains(&Dot::new(NOBODY, tag))) {
            inside.insert_run(NOBODY, unit);
        }
    }
    inside
}

impl<A: ActorBytes + From<ActorId>> Judge<'_, A> {
    fn remove_outdated_runs(&mut self, migration: &Migration) {
        let mut outdated = Numbers::new();
        let mut current = Numbers::new();
        for (index, run) in migration.runs.iter().enumerate() {
            let first_rival = if migration.is_intact(run) { index + 1 } else { 0 };
            let mut winners = migration.runs[first_rival..].iter();
            match winners.rfind(|winner| migration.is_intact(winner) && replaces(winner, run)) {
                Some(winner) => outdated.union(&in_records_of(winner, &run.units)),
                None => current.union(&run.units),
            }
        }
        let losers = outdated.minus(&current).minus(&migration.lost);
        self.verdict.losers.union(&unit_dots(&migration.id.into(), &losers));
        Table::Lost(migration.id).write(&losers, &mut self.verdict.records);
    }

    fn compare_at(&mut self, places: &[Place<A>], units: &BTreeMap<u64, Unit<'_, A>>) {
        // The contents of a JSON array or text belong to its atoms, which are siblings.
        let mut siblings = BTreeSet::new();
        for place in places {
            let mut rivals = Vec::new();
            for dot in &place.dots {
                let Some((first, unit)) = units.range(..=dot.counter).next_back() else { continue };
                if dot.counter > unit.counters.last || (siblings.contains(first) && place.shown != Shown::AsSiblings) {
                    continue;
                }
                if place.shown == Shown::AsSiblings {
                    siblings.insert(*first);
                }
                if rivals.last().is_none_or(|(last, ..): &(&Unit<'_, A>, _, _)| last.counters != unit.counters) {
                    rivals.push((unit, &dot.actor, overlap(&self.live, &dot.actor, unit.counters).1));
                }
            }
            for (unit, actor, _) in rivals.iter().filter(|(.., is_live)| *is_live) {
                if rivals.iter().any(|(other, _, is_live)| self.beats(other, *is_live, unit, place.shown)) {
                    self.remove(unit, actor);
                }
            }
        }
    }

    fn beats(&self, winner: &Unit<'_, A>, is_live: bool, loser: &Unit<'_, A>, shown: Shown) -> bool {
        if winner.actor != loser.actor {
            return false;
        }
        let (Some((migration, better)), Some((_, worse))) = (winner.origin, loser.origin) else {
            let counts = is_live
                || (winner.origin.is_none()
                    && (loser.origin.is_none() || !self.context.contains(&legacy_mark(winner))));
            return counts
                && shown != Shown::AsSiblings
                && self.legacy_rank(winner, is_live) > self.legacy_rank(loser, true);
        };
        if !is_live || better <= worse {
            return false;
        }
        let run = &migration.runs[worse];
        if migration.runs[better].seen.covers(&run.seen) {
            return true;
        }
        match shown {
            Shown::AsSiblings => false,
            // Otherwise the unit may be the only trace of an edit.
            Shown::SideBySide => run.removed.is_empty() || run.is_newcomer,
            Shown::AsSum => true,
        }
    }

    /// The order of 0.4.0, whose devices apply it too: a unit that an edit has replaced wins, and then the larger one.
    fn legacy_rank(&self, unit: &Unit<'_, A>, is_live: bool) -> (bool, bool, u64, u64) {
        let Interval { first, last } = unit.counters;
        let had_synced = unit.origin.map_or(first >= FIRST_LEGACY_SYNCED, |(it, run)| !it.runs[run].is_newcomer);
        (had_synced, !is_live && !self.context.contains(&legacy_mark(unit)), last - first, first)
    }

    fn remove(&mut self, unit: &Unit<'_, A>, actor: &A) {
        self.verdict.losers.union(&collect(|visit| visit(actor, unit.counters)));
        match unit.origin {
            Some((migration, _)) => {
                Table::Lost(migration.id).write(&unit_numbers(unit.counters), &mut self.verdict.records)
            }
            None => _ = self.verdict.records.insert(legacy_mark(unit)),
        }
    }
}

/// Returns the dot by which 0.4.0 tells that a unit has lost, and was not removed by an edit.
fn legacy_mark<A: ActorBytes>(unit: &Unit<'_, A>) -> Dot<A> {
    Dot::new(unit.actor.clone(), FIRST_DERIVED + 1 + (unit.counters.first - FIRST_LEGACY))
}

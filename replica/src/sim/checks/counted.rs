//! A counter counts every increment that no reset has seen, once.

use std::collections::BTreeMap;

use crdt::{Content, Decimal, reading};

use crate::model::folded_sum::folded_sum_in;
use crate::sim::Oracle;
use crate::sim::checks::FinalCell;
use crate::{Actor, CellId, Change, Context, Dot, Entry, Place};

impl FinalCell<'_> {
    pub(super) fn check_counted(&self) -> Result<(), String> {
        let counted = reading::tallies(&self.actual_state.live).value();
        let expected = self.oracle.increments(self.key_and_cell, self.owners_clock);
        if counted == expected || self.oracle.orphaned_events(self.key_and_cell, self.owners_clock).next().is_some() {
            return Ok(());
        }
        Err(format!("{counted} is counted, the increments that no reset has seen are {expected}"))
    }
}

impl Oracle {
    /// The sum of the increments at a cell that no incorporated reset has seen.
    fn increments(&self, place: &(Vec<u8>, CellId), known: &Context) -> Decimal {
        let tallies = self.events.values().filter(|event| known.contains(&event.dot) && event.is_at(place));
        let mut runs: BTreeMap<(Actor, u64), Vec<(u64, Decimal)>> = BTreeMap::new();
        for event in tallies {
            if let Some(Entry { content: Content::Tally(tally), .. }) = &event.entry {
                runs.entry((event.dot.actor, tally.run)).or_default().push((event.dot.counter, tally.total));
            }
        }
        let is_reset = |event: &&Change| {
            let own = matches!(event.entry, Some(Entry { content: Content::Tally(_), .. }));
            known.contains(&event.dot)
                && event.affects(place)
                && !own
                && event.entry.as_ref().and_then(folded_sum_in).is_none()
        };
        let resets: Vec<&Change> = self.events.values().filter(is_reset).collect();
        runs.iter()
            .map(|((actor, run), totals)| {
                let first = Dot { actor: *actor, counter: *run };
                let seen = |counter: &u64| self.is_reset(&first, *counter, &resets, known);
                let undone = totals.iter().filter(|(counter, _)| seen(counter)).map(|(_, total)| *total).next_back();
                let total = totals.last().map_or(Decimal::default(), |(_, total)| *total);
                total.checked_sub(undone.unwrap_or_default()).unwrap_or_default()
            })
            .fold(Decimal::default(), |sum, of_run| sum.checked_add(of_run).unwrap_or_default())
    }

    /// Returns whether a reset has seen an increment of a run. After a fold, resets name only the run that carries it.
    fn is_reset(&self, run: &Dot, counter: u64, resets: &[&Change], known: &Context) -> bool {
        let dot = Dot { counter, ..*run };
        let removals = self.events.values().filter(|event| event.seen.contains(&dot) && known.contains(&event.dot));
        let mut successors = removals.clone().filter_map(|event| event.entry.as_ref());
        let is_continued = successors.any(|it| matches!(it.content, Content::Tally(_)) || folded_sum_in(it).is_some());
        let removes = |reset: &Change| reset.seen.contains(&dot) && !(is_continued && self.is_trim(reset));
        if resets.iter().any(|reset| removes(reset) || reset_upto(reset, run) >= Some(counter)) {
            return true;
        }
        let mut folding_runs = removals.filter_map(|event| Some(folded_sum_in(event.entry.as_ref()?)?.run));
        folding_runs.any(|folding_run| {
            let is_its_tally = |event: &&Change| match &event.entry {
                Some(Entry { content: Content::Tally(tally), .. }) => {
                    Dot { counter: tally.run, ..event.dot } == folding_run
                }
                _ => false,
            };
            let mut tallies = self.events.values().filter(is_its_tally);
            resets.iter().any(|reset| reset_upto(reset, &folding_run) >= Some(folding_run.counter - 1))
                || tallies.any(|tally| self.is_reset(&folding_run, tally.dot.counter, resets, known))
        })
    }

    /// Returns whether an event is a trim, which follows an empty event that it has not seen. The cells that it keeps
    /// count whole, although it has seen their earlier increments.
    fn is_trim(&self, event: &Change) -> bool {
        let is_empty = |before: &Change| before.entry.is_none() && before.seen.is_empty();
        let previous = Dot { counter: event.dot.counter - 1, ..event.dot };
        matches!(event.place, Place::Key(_))
            && !event.seen.contains(&previous)
            && self.events.get(&previous).is_some_and(is_empty)
    }
}

/// The last increment of this counter run that the event has seen. An earlier event that removed them may be lost.
fn reset_upto(event: &Change, run: &Dot) -> Option<u64> {
    let seen = event.entry.as_ref()?.content.seen();
    seen.iter().filter(|seen| seen.run == *run).map(|seen| seen.mark.upto).max()
}

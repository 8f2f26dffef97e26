//! The *folded sum* of a run of increments: the sum of the finished runs that it has taken over.
//!
//! It is stored as a mark that lies before the run's first dot, and has the negated sum as its total. A run counts as its total
//! less its last mark. So every release adds the folded sum, and any reset that has seen the run cancels it.

use crdt::{Content, Decimal, Hlc, Mark, Tally};

use crate::id::{Cell, Dot, Entry, Seen};

/// A run needs room for marks before its first dot: one for each fold, and one to cancel the folded sum.
pub(crate) const MIN_FIRST_COUNTER: u64 = 8;

/// The latest tally of a run.
pub(crate) struct Run {
    pub(crate) first: Dot,
    pub(crate) last: Dot,
    pub(crate) at: Hlc,
    pub(crate) total: Decimal,
    /// The last mark on it, in the tally or in any other entry.
    pub(crate) cancelled: Mark,
}

impl Run {
    pub(crate) fn of(dot: &Dot, at: Hlc, tally: &Tally) -> Self {
        Self { first: Dot { counter: tally.run, ..*dot }, last: *dot, at, total: tally.total, cancelled: tally.reset }
    }

    pub(crate) fn all(live: &Cell) -> Vec<Self> {
        let mut runs: Vec<Self> = Vec::new();
        for (dot, entry) in live.iter() {
            let Content::Tally(tally) = &entry.content else { continue };
            let mut run = Self::of(dot, entry.at, tally);
            for seen in live.iter().flat_map(|(_, entry)| entry.content.seen()) {
                if seen.run == run.first && seen.mark.upto > run.cancelled.upto {
                    run.cancelled = seen.mark;
                }
            }
            runs.retain(|earlier| earlier.first != run.first);
            runs.push(run);
        }
        runs
    }

    /// Returns whether a reset has cancelled any of its own increments.
    pub(crate) fn is_reset(&self) -> bool {
        self.cancelled.upto >= self.first.counter
    }

    /// Returns its folded sum as a client's context has it: a mark that cancels nothing.
    pub(crate) fn observed_folded_sum(&self) -> Option<Seen> {
        let has_folded_sum = !self.is_reset() && self.cancelled.total != Decimal::default();
        has_folded_sum.then_some(Seen { run: self.first, mark: Mark { upto: 0, ..self.cancelled } })
    }

    /// Returns the mark that adds these runs to its folded sum, unless there is no room for it or the sum overflows.
    pub(crate) fn folding(&self, finished: &[&Self]) -> Option<Seen> {
        let mut total = self.cancelled.total;
        for run in finished {
            total = total.checked_sub(run.total.checked_sub(run.cancelled.total)?)?;
        }
        let upto = self.cancelled.upto + 1;
        (upto < self.without_folded_sum()?.mark.upto).then_some(Seen { run: self.first, mark: Mark { upto, total } })
    }

    /// Returns the mark that cancels any folded sum and none of its own increments, if it can have a folded sum.
    pub(crate) fn without_folded_sum(&self) -> Option<Seen> {
        let mark = Mark { upto: self.first.counter.saturating_sub(1), total: Decimal::default() };
        (self.first.counter >= MIN_FIRST_COUNTER && !self.is_reset()).then_some(Seen { run: self.first, mark })
    }
}

/// Returns the mark of an entry that only gives a run its folded sum.
pub(crate) fn folded_sum_in(entry: &Entry) -> Option<&Seen> {
    let Content::Reset { seen } = &entry.content else { return None };
    let [only] = &seen[..] else { return None };
    (1..only.run.counter.saturating_sub(1)).contains(&only.mark.upto).then_some(only)
}

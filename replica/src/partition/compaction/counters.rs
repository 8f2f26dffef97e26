//! Folds the tallies of retired incarnations into a running one, so that a counter does not grow with every restart.
//!
//! ```text
//! an increment finds old tallies --> its run settles, and their incarnations are closed
//!   --> one event removes them, and gives their sum to the run as its folded sum --> the next increment takes that into its tally
//! ```
//! The fold leaves the run's tally as it is, so it brings no deleted counter back. It has three guards:
//!
//! - The old incarnations are [closed](crate::partition::compaction::stability), so no later total of theirs can arrive.
//! - The run has settled. So a reset that is concurrent with the fold has seen the run, and cancels its [folded sum](crate::model::folded_sum).
//! - Of the running actors with a tally, only the youngest folds. Its run has settled, so the others know of it.
//!
//! A client's context may still name the old tallies. They are folded only when they have not changed for
//! `Settings::over_after_ms`, so a younger context has seen all of the folded sum. (Model: `tests/tests/models/folds.rs`.)

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crdt::{Content, Decimal, reading};

use crate::error::StoreError;
use crate::id::{Actor, Cell, Dot, Entry, Seen};
use crate::message::Change;
use crate::model::folded_sum::{MIN_FIRST_COUNTER, Run, folded_sum_in};
use crate::model::place::{CellId, Place};
use crate::operation::{Failure, Observed};
use crate::partition::Partition;
use crate::partition::expiry::key_ttl::is_expiry_entry;
use crate::partition::records::open::{OpenCell, OpenKey};
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::store::Txn;
use crate::vector_clock::Context;

/// The most counters of a partition that wait for a fold. A later increment queues each of the others.
const MAX_QUEUED_FOLDS: usize = 512;
/// Another node may take a tally for old so much earlier than this one.
const CLOCK_SKEW_MS: u64 = 60 * 60 * 1_000;

/// The counters of a partition that can shrink.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    /// A tally that has not changed since this time is old.
    pub(crate) old_before_ms: u64,
    /// Whether a member is unreachable. Resets may then not settle, and no incarnation is closed.
    pub(crate) has_absent_member: bool,
    /// Their keys and cells.
    queue: BTreeSet<(Vec<u8>, CellId)>,
    /// The incarnations that must be closed first.
    pub(super) closing: BTreeSet<Actor>,
}

impl Counters {
    pub(crate) fn has_work(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(in crate::partition) fn has_queued_string(&self, key: &[u8]) -> bool {
        self.has_work() && self.queue.contains(&(key.to_vec(), CellId::value()))
    }
}

/// The next step for a queued counter.
#[expect(clippy::large_enum_variant, reason = "it is never stored")]
enum Cleanup {
    Nothing,
    Wait,
    /// Write an event with this folded sum, which replaces these dots.
    Write(Option<Seen>, Context),
}

impl Partition {
    /// Returns whether an incarnation has stopped for good. A removed node may only have been cut off.
    fn is_retired(&self, actor: &Actor) -> bool {
        match self.cluster.roster.departed.get(&actor.node) {
            _ if actor.node == self.me.node => actor.incarnation < self.me.incarnation,
            Some(departed) => departed.is_replaced,
            None => self.cluster.roster.has_fenced(actor),
        }
    }

    /// Prepares a cell for an increment, if it has tallies of retired incarnations.
    pub(in crate::partition) fn prepare_fold(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: &mut OpenCell,
        pending: &mut PendingWrite,
    ) {
        let is_finished =
            |(dot, entry): &(&Dot, &Entry)| matches!(entry.content, Content::Tally(_)) && self.is_retired(&dot.actor);
        let Some(oldest) = cell.state.live.iter().filter(is_finished).map(|(_, entry)| entry.at).min() else { return };
        // Events that change nothing use up the first dots, so that the run has room for its folded sum.
        while self.mint().counter < MIN_FIRST_COUNTER {
            self.change_open(txn, open, cell, None, Context::new(), pending);
        }
        let counters = &mut self.cleanup.counters;
        let is_old = oldest.millis() < counters.old_before_ms;
        if is_old && !counters.has_absent_member && counters.queue.len() < MAX_QUEUED_FOLDS {
            counters.queue.insert((open.key.clone(), cell.id.clone()));
        }
    }

    /// Looks at the resets of a cell that is about to be stored.
    pub(in crate::partition) fn review_resets(&mut self, txn: &mut Txn<'_>, key: &[u8], cell: &OpenCell) {
        let live = &cell.state.live;
        for (dot, entry) in live.iter().filter(|(_, entry)| matches!(entry.content, Content::Reset { .. })) {
            // A folded sum leaves the index while it is needed, since an idle counter may need it for ever.
            if folded_sum_in(entry).is_some_and(|mark| !reading::tallies(live).needs(mark)) {
                self.index_reset(txn, dot, &Place::Cell(key.to_vec(), cell.id.clone()));
            }
            // These have no limit: no later write would queue them, and the next round removes them all.
            if self.cleanup.counters.has_absent_member && self.is_spent_reset(live, dot, entry) {
                self.cleanup.counters.queue.insert((key.to_vec(), cell.id.clone()));
            }
        }
    }

    /// Returns whether an entry is a reset that no increment can need any more. Often only the author of the increments can tell.
    fn is_spent_reset(&self, live: &Cell, dot: &Dot, entry: &Entry) -> bool {
        let Content::Reset { seen } = &entry.content else { return false };
        !is_expiry_entry(dot, entry)
            && seen.iter().all(|mark| self.has_whole_run(&mark.run, &[]) && !reading::tallies(live).needs(mark))
    }

    /// Folds the queued counters that are ready, or removes their resets if those cannot settle. Returns the events.
    pub(crate) fn shrink_counters(&mut self, txn: &mut Txn<'_>, env: WriteEnv) -> Result<Vec<Change>, Failure> {
        let mut pending = PendingWrite::new(env);
        // These events change no value, so a slot move has nothing to retract.
        let was_recording = std::mem::take(&mut self.removed.is_recording);
        self.cleanup.counters.closing.clear();
        self.checksums.begin();
        let queue = std::mem::take(&mut self.cleanup.counters.queue);
        let outcome = queue.into_iter().try_for_each(|(key, id)| self.shrink_counter(txn, key, id, &mut pending));
        let outcome = outcome.map_err(Failure::Store);
        self.removed.is_recording = was_recording;
        self.end_write(txn, outcome.as_ref().err());
        outcome.map(|()| pending.changes)
    }

    fn shrink_counter(
        &mut self,
        txn: &mut Txn<'_>,
        key: Vec<u8>,
        id: CellId,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let mut open = self.open(txn, &key)?;
        let cell = self.load_cell(txn, &open, id)?;
        let live = &cell.state.live;
        let now_ms = pending.now_ms();
        let has_expired = cell.old_expiry_ms.is_some_and(|ms| ms <= now_ms)
            || self.ttls(txn, &open)?.is_some_and(|ttls| ttls.passed(now_ms) > 0);
        let spent: Context =
            live.iter().filter(|(dot, entry)| self.is_spent_reset(live, dot, entry)).map(|(dot, _)| *dot).collect();
        let step = match self.cleanup.counters.has_absent_member {
            true if !spent.is_empty() => Cleanup::Write(None, spent),
            // Expired increments would live on in the folded sum.
            false if !has_expired => self.fold(live),
            _ => Cleanup::Nothing,
        };
        match step {
            Cleanup::Nothing => {}
            Cleanup::Wait => _ = self.cleanup.counters.queue.insert((key, cell.id)),
            Cleanup::Write(folded_sum, replaced) => {
                let content = folded_sum.map(|folded_sum| Content::Reset { seen: vec![folded_sum] });
                let version = self.caches.watches.begin_write(&key, open.record.digest);
                self.change(txn, &mut open, cell, content, replaced, pending);
                self.caches.watches.end_write(&key, open.record.digest, version, self.minted());
                self.close(txn, open);
            }
        }
        Ok(())
    }

    fn fold(&mut self, live: &Cell) -> Cleanup {
        let runs = Run::all(live);
        let (finished, running): (Vec<&Run>, Vec<&Run>) =
            runs.iter().partition(|run| self.is_retired(&run.first.actor));
        let youngest = running.into_iter().max_by_key(|run| (run.first.actor.incarnation, run.first));
        let Some(own) = youngest.filter(|run| run.first.actor == self.me) else { return Cleanup::Nothing };
        // A context does not tell how much of a run a reset had left. The next reset removes such a run anyway.
        let whole = finished.iter().copied().filter(|run| !run.is_reset());
        let (old, recent): (Vec<&Run>, Vec<&Run>) =
            whole.partition(|run| run.at.millis() < self.cleanup.counters.old_before_ms);
        // A run has room for few folds, so each takes at least half of the tallies.
        if old.is_empty() || old.len() < recent.len() {
            return Cleanup::Nothing;
        }
        let Some(folded_sum) = own.folding(&old) else { return Cleanup::Nothing };

        // Those that stay must be closed too, since they may have folded the others.
        let are_closed = self.close_incarnations(&finished);
        let is_settled = self.is_settled(&own.first) && old.iter().all(|run| self.is_settled(&run.last));
        if !are_closed || !is_settled {
            return Cleanup::Wait;
        }
        // Such a copy may have the old tallies without the run.
        let has_partial_copies =
            self.stand_ins_with_data().next().is_some() || !self.cluster.previous_owners.is_empty();
        if has_partial_copies || self.has_waiting() {
            return Cleanup::Wait;
        }
        let is_replaced = |(dot, entry): &(&Dot, &Entry)| match &entry.content {
            Content::Tally(tally) => old.iter().any(|run| run.first == Dot { counter: tally.run, ..**dot }),
            _ => folded_sum_in(entry).is_some_and(|mark| old.iter().chain([&own]).any(|run| run.first == mark.run)),
        };
        Cleanup::Write(Some(folded_sum), live.iter().filter(is_replaced).map(|(dot, _)| *dot).collect())
    }

    /// Begins to close the incarnations of these runs, and returns whether all are closed.
    fn close_incarnations(&mut self, runs: &[&Run]) -> bool {
        // The runs are sorted, and an incarnation is closed together with the earlier ones of its node.
        let open = runs.iter().filter(|run| !self.has_whole_run(&run.first, &[]));
        let latest: BTreeMap<_, Actor> = open.map(|run| (run.first.actor.node, run.first.actor)).collect();
        let are_closed = latest.values().all(|actor| self.is_closed(actor));
        for actor in latest.into_values() {
            self.start_closing(actor);
            self.cleanup.counters.closing.insert(actor);
        }
        are_closed
    }

    /// Makes a client's context cancel the folded tallies that it has seen. Returns `None` if it has seen only a part of a
    /// carry, which cannot be taken apart.
    pub(in crate::partition) fn through_folds<'o>(
        &self,
        live: &Cell,
        observed: &'o Observed,
    ) -> Option<Cow<'o, Observed>> {
        if observed.seen.is_empty() {
            return Some(Cow::Borrowed(observed));
        }
        let runs = Run::all(live);
        let folded_sums: Vec<_> = runs.iter().filter_map(Run::observed_folded_sum).collect();
        if folded_sums.is_empty() {
            // Another node may be folding the old tallies right now.
            let mut old = runs
                .iter()
                .filter(|run| {
                    run.at.millis() < self.cleanup.counters.old_before_ms + CLOCK_SKEW_MS
                        && self.is_retired(&run.first.actor)
                })
                .peekable();
            if old.peek().is_none() || !old.all(|run| observed.context.contains(&run.last)) {
                return Some(Cow::Borrowed(observed));
            }
        } else {
            let present = folded_sums
                .iter()
                .try_fold(Decimal::default(), |sum, folded_sum| sum.checked_sub(folded_sum.mark.total))?;
            if present != self.seen_of_folded_sums(&runs, observed)? {
                return None;
            }
        }
        let mut observed = observed.clone();
        observed.seen.extend(runs.iter().filter_map(Run::without_folded_sum));
        Some(Cow::Owned(observed))
    }

    /// Returns the total of the folded sums that a context has seen, and of its tallies whose runs are gone since.
    fn seen_of_folded_sums(&self, runs: &[Run], observed: &Observed) -> Option<Decimal> {
        let mut sum = Decimal::default();
        for seen in &observed.seen {
            let tally = Dot { counter: seen.mark.upto, ..seen.run };
            let was_live = || seen.mark.upto >= seen.run.counter && observed.context.contains(&tally);
            if seen.mark.upto == 0 {
                sum = sum.checked_sub(seen.mark.total)?;
            } else if was_live() && self.meta.clock.contains(&tally) && runs.iter().all(|run| run.first != seen.run) {
                sum = sum.checked_add(seen.mark.total)?;
            }
        }
        Some(sum)
    }
}

//! The unsent edits of a device. It keeps each as it was made, so that a check sees them one by one and in order.
//!
//! Only typing is folded: once many edits wait, those that follow each other in one text become a *run*, which counts as one edit.

use std::collections::VecDeque;

use causal::ActorId;

use crate::durable::edit_clock::EditClock;
use crate::hub::content::Content;
use crate::hub::device::{Device, Status};
use crate::hub::message::{Change, by_edit};
use crate::hub::problem::ProblemKind;
use crate::hub::withdrawal::Replayable;
use crate::sync::history::{KEPT_BYTES, Source};
use crate::{Delta, Storage};

/// The limit on the history, which is about 30,000 small edits. Beyond it the unsent edits are uploaded as their sum.
pub(super) const MAX_HISTORY_BYTES: usize = 4 * 1024 * 1024;
/// The history is trimmed whenever it has grown by this much.
const TRIM_BYTES: usize = 64 * 1024;
/// While fewer edits wait, none are folded.
const MIN_EDITS_TO_FOLD: u64 = 100;
/// A larger run grows no further, because each fold decodes it again.
const MAX_OPEN_RUN_BYTES: usize = 16 * 1024;

impl<T: Storage, C: Content> Device<T, C> {
    /// Lets this device and others with the same clock order their edits. Call it before the first edit.
    pub fn share_clock(&mut self, clock: &EditClock) {
        self.durable.share_clock(clock.clone());
    }

    /// Returns the time of the oldest edit that is still to be uploaded, unless a lasting problem holds it up. A client that uploads
    /// the edits of its documents in order passes the least of those of the others to [`Self::hold_edits_after`].
    #[must_use]
    pub fn oldest_unsent_ms(&self) -> Option<u64> {
        let is_stuck = match self.status() {
            Status::Failed(problem) => ![ProblemKind::Unavailable, ProblemKind::Missing].contains(&problem.kind),
            status => status == Status::Deleted,
        };
        if is_stuck || self.unsent() == 0 {
            return None;
        }
        if self.metadata.is_deleting {
            return Some(self.metadata.deleted_ms);
        }
        Some(by_edit(&self.unsent_changes()).next().map_or(0, time_of))
    }

    /// Uploads no edit that was made after this time, until the next call. `None` holds back none.
    pub fn hold_edits_after(&mut self, time_ms: Option<u64>) {
        self.held_after_ms = time_ms.unwrap_or(u64::MAX);
    }

    /// Returns the unconfirmed changes that the history still has.
    pub(super) fn unsent_changes(&self) -> Vec<&Change> {
        let recent = &self.durable.unflushed_history().recent;
        recent.range(self.first_unsent()..).filter(|change| self.is_own(&change.actor)).collect()
    }

    /// Returns the index of the first of them in the history.
    fn first_unsent(&self) -> usize {
        let recent = &self.durable.unflushed_history().recent;
        let mut left = self.unsent();
        let mut first = recent.len();
        while left > 0 && first > 0 {
            first -= 1;
            if self.is_own(&recent[first].actor) {
                left = left.saturating_sub(recent[first].count() - recent[first].after.count);
            }
        }
        first
    }

    /// Folds typing, and drops the oldest confirmed changes, if the history has grown since the last time.
    pub(super) fn trim_history(&mut self) {
        let bytes = self.durable.unflushed_history().bytes;
        let is_all_confirmed = || bytes > KEPT_BYTES && self.unsent() == 0;
        if bytes < self.trimmed_bytes + TRIM_BYTES && !is_all_confirmed() {
            self.trimmed_bytes = self.trimmed_bytes.min(bytes);
            return;
        }
        self.fold_typing();
        let first_unsent = self.first_unsent();
        self.durable.history_mut().revise(|recent| {
            let mut room = KEPT_BYTES - TRIM_BYTES;
            let is_beyond_room = |change: &Change| {
                room = room.saturating_sub(change.bytes());
                room == 0
            };
            if let Some(last) = recent.range(..first_unsent).rposition(is_beyond_room) {
                recent.drain(..=last);
            }
        });
        self.trimmed_bytes = self.durable.unflushed_history().bytes;
    }

    /// Folds the typing that has come since the last time, if many edits wait.
    pub(super) fn fold_typing(&mut self) {
        if self.unsent() < MIN_EDITS_TO_FOLD {
            return;
        }
        let first_unsent = self.first_unsent();
        // A fold of fewer edits may have been skipped before.
        let mut unread_bytes =
            self.durable.unflushed_history().bytes.saturating_sub(self.trimmed_bytes) + TRIM_BYTES / 4;
        let secrets = &self.metadata.secrets;
        self.durable.history_mut().revise(|recent| {
            let mut latest_first = Vec::new();
            while recent.len() > first_unsent && unread_bytes > 0 {
                let (change, folded_bytes) = pop_run::<C::AtNode>(recent, first_unsent, |it| secrets.contains_key(it));
                unread_bytes = unread_bytes.saturating_sub(folded_bytes);
                latest_first.extend(change);
            }
            recent.extend(latest_first.into_iter().rev());
        });
    }
}

/// Returns the time of an edit. Initial values have none, so it is that of its last change.
pub(super) fn time_of(edit: &[&Change]) -> u64 {
    edit.last().map_or(0, |change| change.at_ms())
}

/// Takes the last change, with those from the index `first` on that continue to it in one text. Returns their run, and their size.
fn pop_run<P: Replayable>(
    recent: &mut VecDeque<Change>,
    first: usize,
    is_own: impl Fn(&ActorId) -> bool,
) -> (Option<Change>, usize) {
    let mut deltas = Vec::new();
    let mut place = None;
    let mut start = recent.len();
    while start > first {
        let change = &recent[start - 1];
        let continues =
            recent.get(start).is_none_or(|next| next.actor == change.actor && next.after.count == change.count());
        let is_open = change.source == Source::Edit && change.delta.len() <= MAX_OPEN_RUN_BYTES;
        if !continues || !is_open || !is_own(&change.actor) {
            break;
        }
        let delta = Delta::<P>::from_own_bytes(&change.delta).unwrap_or_default();
        let Some(here) = P::place_of_typing(&delta) else { break };
        if place.as_ref().is_some_and(|place| *place != here) {
            break;
        }
        place = Some(here);
        deltas.push(delta);
        start -= 1;
    }
    deltas.reverse();
    let sum = if deltas.len() > 1 { Delta::group_all(deltas).ok().flatten() } else { None };
    let Some(sum) = sum else {
        let change = recent.pop_back();
        let bytes = change.as_ref().map_or(0, Change::bytes);
        return (change, bytes);
    };
    let bytes = recent.range(start..).map(Change::bytes).sum();
    let end_of_run = recent.back().map(Change::head);
    let mut run = recent.drain(start..).next();
    if let Some(run) = &mut run {
        run.delta = sum.to_bytes();
        run.end_of_run = end_of_run;
    }
    (run, bytes)
}

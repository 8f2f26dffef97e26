//! The state of a turn, which every part is given along with its event.

use crate::core::{Action, MergeReport, Now};
use crate::id::NodeId;
use crate::partition::Merged;
use crate::store::{BatchSeq, Store};

/// A turn in progress: the clocks and the store it came with, and the actions so far.
pub(in crate::core) struct TurnState<'s> {
    pub(in crate::core) now: Now,
    pub(in crate::core) store: &'s dyn Store,
    pub(in crate::core) out: &'s mut Vec<Action>,
    /// The index in `out` of the turn's first action.
    pub(in crate::core) first_action_index: usize,
    /// Whether the turn has changed anything, and so has numbered its batch.
    pub(in crate::core) has_batch: bool,
    /// Whether long work may be moved to another thread. False while the result of such work is handled.
    pub(in crate::core) may_start_jobs: bool,
    /// Whether the last attempt failed because it read or edited too many records, and must move to another thread.
    pub(in crate::core) is_over_budget: bool,
}

impl<'s> TurnState<'s> {
    /// Tells the shell what a merge of another node's events has changed.
    pub(in crate::core) fn report_merges(&mut self, from: NodeId, merged: Merged) {
        self.out.extend(merged.merge_notes.into_iter().map(|note| Action::Merged(MergeReport { from, note })));
        if let Some(dot) = merged.reused_dot {
            self.out.push(Action::Alarm(format!(
                "dot {dot} names different writes here and on node {from}: two processes have written as the same actor"
            )));
        }
    }

    pub(in crate::core) fn new(now: Now, store: &'s dyn Store, out: &'s mut Vec<Action>) -> Self {
        let first_action = out.len();
        Self {
            now,
            store,
            out,
            first_action_index: first_action,
            has_batch: false,
            may_start_jobs: true,
            is_over_budget: false,
        }
    }

    /// Returns the number of the turn's batch, which follows `last_batch` if it is new.
    #[inline]
    pub(super) fn number_batch(&mut self, last_batch: &mut BatchSeq) -> BatchSeq {
        last_batch.0 += u64::from(!std::mem::replace(&mut self.has_batch, true));
        *last_batch
    }
}

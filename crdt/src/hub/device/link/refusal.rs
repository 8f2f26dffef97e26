//! Takes back the edits that the bucket's function has refused.
//!
//! 1. The node checks the edits of an upload one by one, and stores none if it refuses one. So the device halves its uploads, until a
//!    single edit is refused.
//! 2. It asks for the whole document, and [withdraws](crate::hub::withdrawal) that edit. One write stores the result and lists what was
//!    taken back, so a crash loses and doubles nothing.
//! 3. It uploads the edits that it has kept, as the changes of a new actor.

use causal::ActorId;

use crate::durable::minter;
use crate::hub::content::{Content, Synced};
use crate::hub::device::Device;
use crate::hub::device::link::{Link, Rebasing};
use crate::hub::message::{Change, Version};
use crate::hub::problem::{Problem, ProblemKind};
use crate::hub::rebase::Rebased;
use crate::hub::rejected::{RejectedChange, RejectedEdit};
use crate::hub::withdrawal::{Replayable as _, Unsent, Withdrawal, describe_all};
use crate::sync::history::{Advance, History, Source, Update};
use crate::{Delta, Patch, Replica, State, Storage, SyncError, Syncable as _};

/// The reason for which a device awaits the whole document.
pub(super) enum Pending {
    /// The check has refused the changes up to these heads, for this reason.
    Withdrawal(Version, String),
    /// The token does not allow its edits, as this problem says, but they may cancel each other.
    Comparison(Problem),
}

impl<C: Synced> Link<C> {
    /// Lets the next poll upload again, if the token has not allowed the last upload.
    pub(in crate::hub::device) fn try_forbidden_again(&mut self) {
        if self.stored.is_some() && self.problem.take_if(|it| it.kind == ProblemKind::Forbidden).is_some() {
            self.is_waiting = false;
        }
    }
}

fn at_node<C: Synced>(state: &State<C>) -> State<C::AtNode> {
    State::from_parts(state.at_node(), state.context().clone())
}

impl<T: Storage, C: Content> Device<T, C> {
    pub(super) fn note_refusal(&mut self, reason: &str, link: &mut Link<C>) -> Result<(), Problem> {
        if self.metadata.is_deleting {
            return self.cancel_deletion(reason, link);
        }
        // The rebase that is under way will change the upload.
        if link.rebase == Rebasing::Waiting {
            return Ok(());
        }
        link.window = Some((link.upload.edits / 2).max(1));
        if link.upload.edits > 1 {
            link.is_waiting = false;
        } else {
            link.pending = Some(Pending::Withdrawal(link.upload.heads.clone(), reason.to_owned()));
            link.begin_rebase();
        }
        Ok(())
    }

    /// Lists the deletion as refused, and gets the document again.
    fn cancel_deletion(&mut self, reason: &str, link: &mut Link<C>) -> Result<(), Problem> {
        let id = self.durable.new_actor().map_err(SyncError::from)?;
        self.metadata.add_refused(RejectedEdit::refused(id, reason, self.changes_of_deletion()));
        self.metadata.is_deleting = false;
        link.is_waiting = false;
        link.begin_rebase();
        Ok(())
    }

    /// Returns whether the last unsent edit is an undo, and the device has not compared its copy with the node's since.
    pub(super) fn may_cancel_out(&self) -> bool {
        let last = self.unsent_changes().into_iter().rfind(|change| change.source != Source::Repair);
        last.is_some_and(|change| change.source == Source::Undo) && self.uncancelled != self.count_own(self.version())
    }

    /// Acts on the whole document, which has come as this state and patch.
    pub(super) fn settle(
        &mut self,
        pending: Pending,
        (theirs, patch): (State<C>, Patch<C>),
        version: Version,
        link: &mut Link<C>,
    ) -> Result<(), Problem> {
        // The edits must fit the node's state. After a plain rebase, the node refuses them again.
        if !self.ours().forks(&theirs, &version).is_empty() || self.would_lose_anchors(&patch) {
            return self.rebase(theirs, version, link);
        }
        self.durable.merge_update(Update::Patch(version.clone(), patch))?;
        link.stored = None;
        link.is_waiting = false;
        link.rebase = Rebasing::No;
        link.expected = self.version().clone();
        // The node has lost edits of others, so the next upload is a refill.
        if !self.version().beyond(&version).actors().all(|actor| self.is_own(actor)) {
            return Ok(());
        }

        let actor = self.durable.new_actor().map_err(SyncError::from)?;
        let mut metadata = self.metadata.clone();
        let rebased = match pending {
            // Another node may have accepted them meanwhile.
            Pending::Withdrawal(refused, _) if refused.beyond(&version).is_empty() => return Ok(()),
            Pending::Withdrawal(refused, reason) => {
                let (rebased, changes) = self.withdraw(&refused, theirs, &version, actor);
                if !changes.is_empty() {
                    metadata.add_refused(RejectedEdit::refused(actor, &reason, changes));
                }
                rebased
            }
            Pending::Comparison(problem) if self.durable.state().at_node().shown() != theirs.at_node().shown() => {
                self.uncancelled = self.count_own(self.version());
                return Err(problem);
            }
            Pending::Comparison(_) => Rebased::unchanged(theirs, History::new(version.clone(), Vec::new())),
        };
        metadata.withdrawals += 1;
        self.continue_with(rebased, actor, metadata, &version, link)?;
        // The rest of the edits may be refused too, and can go one by one.
        link.rebase = Rebasing::No;
        self.prefers_patch = false;
        Ok(())
    }

    /// Returns the node's state with the edits that are kept, as changes of `actor`, and what the others had changed.
    fn withdraw(
        &self,
        refused: &Version,
        theirs: State<C>,
        version: &Version,
        actor: ActorId,
    ) -> (Rebased<C>, Vec<RejectedChange>) {
        let mut history = History::new(version.clone(), Vec::new());
        history.limit_bytes = usize::MAX;
        let Some(unsent) = self.durable.unflushed_history().missing(version) else {
            // Only their sum is known.
            let changes = describe_all(&at_node(self.durable.state()), &at_node(&theirs));
            return (Rebased::unchanged(theirs, history), changes);
        };
        let edits = unsent.iter().map(|change| Unsent {
            delta: Delta::from_own_bytes(&change.delta).unwrap_or_default(),
            source: change.source,
            is_refused: change.after.count < refused.of(&change.actor).count,
        });
        let (withdrawal, kept) = Withdrawal::of(&at_node(&theirs), edits.collect());
        let minter = minter(actor, &theirs);
        let mut replica = Replica::recover(theirs, minter).unwrap_or_else(|_| unreachable!("the actor is new"));
        for (change, kept) in unsent.into_iter().zip(kept) {
            let Some(kept) = kept.filter(|kept| !kept.is_empty()) else { continue };
            let mut kept: Change = history.next(&actor, change.at_ms(), kept.to_bytes());
            kept.source = change.source;
            replica.take_checked(&Delta::from_own_bytes(&kept.delta).unwrap_or_default());
            history.record(Advance::Change(kept));
        }
        let rebased = Rebased { state: replica.state().clone(), history, findings: replica.findings };
        (rebased, withdrawal.describe())
    }
}

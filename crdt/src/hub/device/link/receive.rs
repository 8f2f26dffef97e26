//! Takes a node's messages: merges the changes of others, and records which of the device's own are confirmed.

use causal::ActorId;

use crate::bytes::defaults;
use crate::hub::content::{Content, Synced};
use crate::hub::device::link::refusal::Pending;
use crate::hub::device::link::{Link, Rebasing};
use crate::hub::device::{Device, Peer};
use crate::hub::message::{Change, Down, Lives, Refusal, Up, Version};
use crate::hub::problem::{Problem, ProblemKind};
use crate::sync::history::Update;
use crate::{Delta, Digest, Patch, Storage, SyncError, Syncable as _};

impl<T: Storage, C: Content> Device<T, C> {
    /// Takes a message from the node.
    pub fn receive(&mut self, message: &[u8]) {
        let Some(mut link) = self.link.take() else { return };
        // A rebase may find its edits at the node already.
        let had_unsent = self.unsent() > 0;
        if let Err(problem) = self.handle(message, &mut link) {
            self.handle_problem(problem, &mut link);
        }
        self.drop_unwanted_changes(&mut link);
        if let Some(stored) = link.stored.as_ref().filter(|_| had_unsent && !link.is_waiting) {
            self.durable.observe_node(stored);
        }
        if let Err(why) = self.repair(had_unsent) {
            link.problem.get_or_insert(SyncError::from(why).into());
        }
        if let Some(stored) = &link.stored
            && link.rebase != Rebasing::Waiting
        {
            let settled = if self.withholds_changes(&link) && link.refusal.is_none() { self.version() } else { stored };
            self.confirmed = self.count_own(settled);
        }
        self.trim_history();
        self.check_type(&mut link);
        self.save_metadata();
        self.link = Some(link);
    }

    /// Begins a rebase if that can solve a problem. Otherwise the link fails, and keeps its first problem.
    fn handle_problem(&mut self, problem: Problem, link: &mut Link<C>) {
        match (problem.kind, link.rebase) {
            (ProblemKind::ActorReused, Rebasing::No) => link.begin_rebase(),
            // These concern the replica that the rebase is about to replace.
            (ProblemKind::ActorReused | ProblemKind::Missing, Rebasing::Waiting) => {}
            (ProblemKind::Missing, Rebasing::No) if self.has_unsent_followers() => link.begin_rebase(),
            (ProblemKind::Forbidden, _) if link.is_waiting && self.has_no_unsent_edit() => {
                link.is_waiting = false;
                link.is_read_only = true;
                link.refusal = Refusal::reason_in(&problem).is_some().then_some(problem);
            }
            (ProblemKind::Forbidden, Rebasing::No) if link.is_waiting && self.may_cancel_out() => {
                link.pending = Some(Pending::Comparison(problem));
                link.begin_rebase();
            }
            // A node of 0.6.0 knows no runs, and takes their sum.
            (ProblemKind::Invalid, _) if link.is_waiting && link.upload.has_runs => {
                self.prefers_patch = true;
                link.is_waiting = false;
            }
            _ => {
                link.problem.get_or_insert(problem);
            }
        }
    }

    /// Fails the link if the document holds another type, unless a node has confirmed a change of this device.
    fn check_type(&self, link: &mut Link<C>) {
        let is_own = |actor: &ActorId| self.is_own(actor) || *actor == defaults::ACTOR;
        if let Some(name) = self.durable.other_type(&is_own)
            && self.confirmed == 0
        {
            let why = format!("the document holds another type, which is encoded as `{name}`");
            link.problem = Some(ProblemKind::WrongType.because(why));
        }
    }

    fn handle(&mut self, message: &[u8], link: &mut Link<C>) -> Result<(), Problem> {
        match Down::from_bytes(message)? {
            Down::Opened(_, lives) if self.metadata.is_deleting => self.request_deletion(lives, link),
            // The copy stays empty while its deletion is on its way.
            Down::Changes(_) | Down::Patch(..) | Down::Have(_) | Down::AskDigest if self.metadata.is_deleting => {}
            Down::Opened(limit_bytes, lives) => {
                link.limit_bytes = usize::try_from(limit_bytes).unwrap_or(usize::MAX);
                if !lives.is_empty() {
                    self.metadata.lives = lives;
                }
            }
            Down::Patch(version, patch) => self.merge_patch(version, Patch::from_bytes(patch)?, link)?,
            // The subscription is starting over, and its patch will bring the whole document.
            Down::Changes(_) | Down::Have(_) | Down::Done(_) | Down::AskDigest | Down::Digest(_)
                if link.rebase == Rebasing::Waiting => {}
            Down::Changes(changes) => {
                for change in changes {
                    // Changes come from a pull, so a quorum holds them.
                    if let Some(stored) = &mut link.stored {
                        stored.raise(&change.actor, change.head());
                    }
                    self.merge(change)?;
                }
            }
            Down::Have(version) => self.confirm(&version, link)?,
            Down::Done(version) => {
                link.is_waiting = false;
                link.window = link.window.map(|edits| edits.saturating_mul(2));
                self.confirm(&version, link)?;
            }
            Down::Problem(problem) => {
                if let Some(reason) = Refusal::reason_in(&problem)
                    && !self.has_no_unsent_edit()
                {
                    return self.note_refusal(reason, link);
                }
                if problem.kind == ProblemKind::TooLarge {
                    self.backoff.note_refusal(&problem);
                }
                // A patch holds only the sum of the edits, and builds on what the node has.
                if matches!(problem.kind, ProblemKind::TooLarge | ProblemKind::Missing) {
                    self.prefers_patch = true;
                }
                return Err(problem);
            }
            Down::AskDigest => {
                let digest = self.durable.state().digest().to_bytes();
                link.outbox.push(Up::Digest(&digest).to_bytes());
            }
            Down::Digest(digest) => {
                link.digest = Some(Digest::from_bytes(digest)?);
                link.is_waiting = false;
            }
            Down::Deleted => self.end_deleted(link),
            Down::Presence(id, user, state) => link.update_peer(id, user, state),
            Down::Unclaimed | Down::Refused(_) => {}
        }
        Ok(())
    }

    /// Notes the document that the node has opened as the one to delete, if there is one.
    fn request_deletion(&mut self, lives: Lives, link: &mut Link<C>) {
        if lives.is_empty() {
            self.end_deleted(link);
            return;
        }
        self.metadata.lives = lives;
        link.may_delete = true;
    }

    /// Records that the document is deleted, and forgets what the node had of it.
    fn end_deleted(&mut self, link: &mut Link<C>) {
        self.metadata.is_deleted = true;
        self.metadata.is_deleting = false;
        link.may_delete = false;
        link.stored = None;
        link.is_waiting = false;
        link.expected = self.version().clone();
    }

    /// Records that a quorum holds a version.
    fn confirm(&mut self, version: &Version, link: &mut Link<C>) -> Result<(), Problem> {
        self.version().agrees(version)?;
        // After a rollback, edits with the numbers of the lost ones must not count as confirmed.
        if link.stored.is_none() && self.has_forked_from(version) {
            return Err(SyncError::ActorReused.into());
        }
        link.stored.get_or_insert_default().join(version);
        // A deleted document comes back with a backup.
        if !version.is_empty() {
            self.metadata.is_deleted = false;
        }
        Ok(())
    }

    /// Returns whether a recent change follows another change than the one that the node has under that number.
    fn has_forked_from(&self, version: &Version) -> bool {
        for change in &self.durable.unflushed_history().recent {
            let theirs = version.of(&change.actor);
            if change.after.count == theirs.count && change.after != theirs {
                return true;
            }
        }
        false
    }

    /// Merges a change if it is the next one of its actor.
    fn merge(&mut self, change: Change) -> Result<(), Problem> {
        let ours = self.version().of(&change.actor);
        let head = change.head();
        if ours == change.after {
            let delta = Delta::from_bytes(&change.delta)?;
            Ok(self.durable.merge_update(Update::Change(change, delta))?)
        } else if ours.count < change.after.count {
            Err(ProblemKind::Invalid.because("a change has come before its predecessor"))
        } else if ours == head || ours.count > head.count {
            // The device has it already.
            Ok(())
        } else {
            // The actor has made two changes with one number.
            Err(SyncError::ActorReused.into())
        }
    }

    fn merge_patch(&mut self, version: Version, patch: Patch<C>, link: &mut Link<C>) -> Result<(), Problem> {
        if link.rebase == Rebasing::Waiting {
            // A patch that is not the whole document answers a request from before the restart.
            let Some(theirs) = patch.clone().into_state() else { return Ok(()) };
            match link.pending.take() {
                Some(pending) => self.settle(pending, (theirs, patch), version, link)?,
                None => self.rebase(theirs, version, link)?,
            }
        } else if self.would_lose_anchors(&patch) {
            link.begin_rebase();
        } else if let Some(run) = self.run_in(&version, &patch) {
            self.durable.merge_update(Update::Change(run, patch.delta))?;
        } else {
            self.durable.merge_update(Update::Patch(version, patch))?;
        }
        Ok(())
    }

    /// Returns the sum of one actor's changes as a run. The history keeps that, so that a migration can run again on it.
    fn run_in(&self, heads: &Version, patch: &Patch<C>) -> Option<Change> {
        if !patch.is_sum() || heads.actors().count() != 1 {
            return None;
        }
        let actor = heads.actors().next()?;
        let head = heads.of(actor);
        let mut run = self.durable.unflushed_history().next(actor, head.at_ms, patch.delta.to_bytes());
        run.end_of_run = Some(head);
        (run.after.count < head.count).then_some(run)
    }
}

impl<C: Synced> Link<C> {
    fn update_peer(&mut self, id: u64, user: &[u8], state: &[u8]) {
        if let Ok(state) = serde_json::from_slice(state) {
            let user = String::from_utf8_lossy(user).into();
            self.peers.insert(id, Peer { user, state });
        } else {
            // A peer without a presence has an empty state, which is not JSON.
            self.peers.remove(&id);
        }
    }
}

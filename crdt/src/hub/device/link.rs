//! A device's end of a subscription.

use std::collections::{BTreeMap, BTreeSet};

use causal::{ActorId, CausalContext};

use crate::bytes::defaults;
use crate::hub::content::{Content, Synced};
use crate::hub::device::{Device, Peer, Status};
use crate::hub::message::{Change, Down, Secret, Up, Version};
use crate::hub::note::Note;
use crate::hub::problem::{Problem, ProblemKind};
use crate::hub::rebase::Ours;
use crate::kernel::repair::Findings;
use crate::sync::history::Update;
use crate::{Delta, Digest, Patch, State, Storage, SyncError, Syncable as _};

/// The secret of the actor of default values.
const DEFAULTS_SECRET: Secret = *b"defaults\0\0\0\0\0\x24\xf0\x01";

/// The state of a connection.
#[derive(Default)]
pub(super) struct Link<C: Synced> {
    pub(super) outbox: Vec<Vec<u8>>,
    limit_bytes: usize,
    /// The changes that a quorum holds. `None` until the node has said.
    stored: Option<Version>,
    /// The changes that the device had before the node first said so. It uploads those of others too, if the node lacks any.
    expected: Version,
    /// The device's initial values, if it had nothing else and has never synced.
    initial: Option<Version>,
    proved: BTreeSet<ActorId>,
    /// Whether an upload, or the request for a digest, awaits its answer.
    is_waiting: bool,
    digest: Option<Digest<C>>,
    rebase: Rebasing,
    problem: Option<Problem>,
    pub(super) peers: BTreeMap<u64, Peer>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Rebasing {
    #[default]
    No,
    /// The device waits for the whole document, and ignores changes.
    Waiting,
    /// It has rebased, and nothing has been confirmed since.
    Done,
}

impl<C: Synced> Link<C> {
    fn begin_rebase(&mut self) {
        (self.rebase, self.problem, self.digest) = (Rebasing::Waiting, None, None);
        self.outbox.push(Up::Restart.to_bytes());
    }
}

impl<T: Storage, C: Content> Device<T, C> {
    /// Returns the sync state.
    #[must_use]
    pub fn status(&self) -> Status {
        match &self.link {
            _ if self.note.is_deleted => Status::Deleted,
            Some(Link { problem: Some(problem), .. }) => Status::Failed(problem.clone()),
            Some(Link { rebase: Rebasing::Waiting, .. }) => Status::Syncing,
            Some(Link { is_waiting: true, .. }) if self.note.is_deleting => Status::Syncing,
            Some(link @ Link { stored: Some(stored), .. }) => {
                match stored.beyond(self.version()).is_empty() && self.unconfirmed(stored, link).is_empty() {
                    true => Status::Synced,
                    false => Status::Syncing,
                }
            }
            _ => Status::Offline,
        }
    }

    /// Returns the heads that the device must upload: its own that are ahead of the node, and all if the node has lost any.
    fn unconfirmed(&self, stored: &Version, link: &Link<C>) -> Version {
        let is_own = |actor: &ActorId| self.note.secrets.contains_key(actor);
        let has_lost = !link.expected.beyond(stored).actors().all(is_own);
        self.version().beyond(stored).only(|actor| has_lost || is_own(actor))
    }

    /// Starts a subscription to the key. No message of an earlier one may be received after this.
    pub fn connect(&mut self, key: &[u8]) {
        let expected = self.version().clone();
        let open = Up::Open(key, self.note.lives.clone(), expected.clone(), C::IS_TYPED);
        let presence = Some(Up::Presence(&self.presence)).filter(|_| !self.presence.is_empty());
        let outbox = [open].iter().chain(&presence).map(Up::to_bytes).collect();
        let is_initial = self.note.lives.is_empty() && self.unsent() == 1 && self.durable.state().latest().0 == 0;
        let initial =
            Some(expected.clone()).filter(|it| is_initial && it.actors().all(|actor| it.of(actor).at_ms == 0));
        self.link = Some(Link { outbox, expected, initial, ..Link::default() });
    }

    /// Ends the subscription, and returns the message that tells the node so.
    pub fn disconnect(&mut self) -> Vec<u8> {
        self.link = None;
        Up::Close.to_bytes()
    }

    /// Stores what has been received, and returns the messages to send.
    pub fn poll(&mut self) -> Vec<Vec<u8>> {
        let Some(mut link) = self.link.take() else { return Vec::new() };
        let flushed = self.durable.history().map(drop).map_err(|why| SyncError::from(why).into());
        if let Err(problem) = flushed.and_then(|()| self.upload(&mut link)) {
            link.problem = Some(problem);
        }
        std::mem::take(&mut self.link.insert(link).outbox)
    }

    fn upload(&mut self, link: &mut Link<C>) -> Result<(), Problem> {
        let is_free = !link.is_waiting && link.problem.is_none() && link.rebase != Rebasing::Waiting;
        let Some(stored) = link.stored.as_ref().filter(|_| is_free && !self.note.is_deleted) else { return Ok(()) };
        let (history, own) = (self.durable.unflushed_history(), self.unconfirmed(stored, link));
        if own.is_empty() {
            (self.prefers_patch, link.digest, link.rebase) = (false, None, Rebasing::No);
            return Ok(());
        }
        link.is_waiting = true;
        // The lives are stored before any edit leaves, so a device that misses an answer cannot undo a deletion.
        if self.note.lives.is_empty() {
            link.outbox.push(Up::Create.to_bytes());
            return Ok(());
        }
        for (actor, secret) in &self.note.secrets {
            if own.of(actor).count > 0 && link.proved.insert(*actor) {
                link.outbox.push(Up::Prove(*secret).to_bytes());
            }
        }
        // Nodes of 0.3.0 accept the dots of default values only from a device that has proved their actor.
        if self.durable.state().context().of(&defaults::ACTOR).is_some() && link.proved.insert(defaults::ACTOR) {
            link.outbox.push(Up::Prove(DEFAULTS_SECRET).to_bytes());
        }
        let refills = own.actors().any(|actor| !self.note.secrets.contains_key(actor));
        let mut theirs = history.version.only(|actor| own.of(actor).count == 0);
        theirs.join(stored);
        let changes = history.missing(&theirs).filter(|_| !self.prefers_patch && !refills);
        let changes = changes.map(|all| Up::Changes(all.into_iter().cloned().collect()).to_bytes());
        link.outbox.push(match (changes.filter(|it| it.len() <= link.limit_bytes), link.digest.take()) {
            (Some(changes), _) => changes,
            (None, None) => Up::AskDigest.to_bytes(),
            (None, Some(digest)) => {
                let (mut patch, versions) = (Vec::new(), [stored.clone(), own]);
                self.durable.state().patch(&digest).write(&mut patch);
                let upload = if refills { Up::Refill(versions, &patch) } else { Up::Patch(versions, &patch) };
                let (upload, limit) = (upload.to_bytes(), link.limit_bytes);
                let why = format!("edits of {} bytes exceed the limit of {limit} on a document", upload.len());
                Some(upload).filter(|it| it.len() <= limit).ok_or(ProblemKind::TooLarge.because(why))?
            }
        });
        Ok(())
    }

    /// Takes a message from the node.
    pub fn receive(&mut self, message: &[u8]) {
        let Some(mut link) = self.link.take() else { return };
        // A rebase may find its edits at the node already.
        let had_unsent = self.unsent() > 0;
        if let Err(problem) = self.handle(message, &mut link) {
            match (problem.kind, link.rebase) {
                (ProblemKind::ActorReused, Rebasing::No) => link.begin_rebase(),
                (ProblemKind::ActorReused | ProblemKind::Missing, Rebasing::Waiting) => {}
                (ProblemKind::Missing, _) if self.has_unsent_without_anchors() => link.begin_rebase(),
                _ => drop(link.problem.get_or_insert(problem)),
            }
        }
        if let Err(why) = self.repair(had_unsent) {
            link.problem.get_or_insert(SyncError::from(why).into());
        }
        if let Some(stored) = link.stored.as_ref().filter(|_| link.rebase != Rebasing::Waiting) {
            self.confirmed = self.count_own(stored);
        }
        let is_own = |actor: &ActorId| self.note.secrets.contains_key(actor) || *actor == defaults::ACTOR;
        if let Some(name) = self.durable.other_type(&is_own).filter(|_| self.confirmed == 0) {
            link.problem = Some(
                ProblemKind::WrongType
                    .because(format!("the document holds another type, which is encoded as `{name}`")),
            );
        }
        self.save_note();
        self.link = Some(link);
    }

    fn handle(&mut self, message: &[u8], link: &mut Link<C>) -> Result<(), Problem> {
        match Down::from_bytes(message)? {
            Down::Opened(_, lives) if self.note.is_deleting && lives.is_empty() => self.end_deleted(link),
            Down::Opened(_, lives) if self.note.is_deleting => {
                // The lives are stored before the deletion leaves, so that a repetition cannot remove a later document.
                self.note.lives = lives;
                if !std::mem::replace(&mut link.is_waiting, true) {
                    link.outbox.push(Up::Delete.to_bytes());
                }
            }
            Down::Changes(_) | Down::Patch(..) | Down::Have(_) | Down::AskDigest if self.note.is_deleting => {}
            Down::Opened(limit_bytes, lives) => {
                link.limit_bytes = usize::try_from(limit_bytes).unwrap_or(usize::MAX);
                if !lives.is_empty() {
                    self.note.lives = lives;
                }
            }
            Down::Patch(version, patch) => self.merge_patch(version, Patch::from_bytes(patch)?, link)?,
            Down::Changes(_) | Down::Have(_) | Down::Done(_) | Down::AskDigest | Down::Digest(_)
                if link.rebase == Rebasing::Waiting => {}
            Down::Changes(changes) => {
                for change in changes {
                    link.stored.iter_mut().for_each(|stored| stored.raise(&change.actor, change.head()));
                    self.merge(change)?;
                }
            }
            Down::Have(version) => self.confirm(&version, link)?,
            Down::Done(version) => {
                link.is_waiting = false;
                self.confirm(&version, link)?;
            }
            Down::Problem(problem) => {
                self.prefers_patch |= matches!(problem.kind, ProblemKind::TooLarge | ProblemKind::Missing);
                return Err(problem);
            }
            Down::AskDigest => link.outbox.push(Up::Digest(&self.durable.state().digest().to_bytes()).to_bytes()),
            Down::Digest(digest) => (link.digest, link.is_waiting) = (Some(Digest::from_bytes(digest)?), false),
            Down::Deleted => self.end_deleted(link),
            Down::Presence(id, user, state) => match serde_json::from_slice(state) {
                Ok(state) => drop(link.peers.insert(id, Peer { user: String::from_utf8_lossy(user).into(), state })),
                Err(_) => drop(link.peers.remove(&id)),
            },
            Down::Unclaimed => {}
        }
        Ok(())
    }

    fn end_deleted(&mut self, link: &mut Link<C>) {
        (self.note.is_deleted, self.note.is_deleting) = (true, false);
        (link.stored, link.is_waiting, link.expected) = (None, false, self.version().clone());
    }

    fn confirm(&mut self, version: &Version, link: &mut Link<C>) -> Result<(), Problem> {
        self.version().agrees(version)?;
        // After a rollback, edits with the numbers of the lost ones must not count as confirmed.
        let is_forked =
            |it: &Change| it.after.count == version.of(&it.actor).count && it.after != version.of(&it.actor);
        if link.stored.is_none() && self.durable.unflushed_history().recent.iter().any(is_forked) {
            return Err(SyncError::ActorReused.into());
        }
        link.stored.get_or_insert_default().join(version);
        // A deleted document comes back with a backup.
        self.note.is_deleted &= version.is_empty();
        if self.has_unwanted_initial(version, link) && link.rebase == Rebasing::No {
            link.begin_rebase();
        } else {
            link.initial = None;
        }
        Ok(())
    }

    /// Returns whether the device has only initial values of its own, and the document began without them.
    fn has_unwanted_initial(&self, theirs: &Version, link: &Link<C>) -> bool {
        let lacks_it = |initial: &Version| !theirs.is_empty() && !initial.beyond(theirs).is_empty();
        link.initial.as_ref().is_some_and(lacks_it) && self.count_own(self.version()) == 1
    }

    fn merge(&mut self, change: Change) -> Result<(), Problem> {
        let (ours, head) = (self.version().of(&change.actor), change.head());
        if ours == change.after {
            let delta = Delta::from_bytes(&change.delta)?;
            Ok(self.durable.merge_update(Update::Change(change, delta))?)
        } else if ours.count < change.after.count {
            Err(ProblemKind::Invalid.because("a change has come before its predecessor"))
        } else if ours == head || ours.count > head.count {
            Ok(())
        } else {
            Err(SyncError::ActorReused.into())
        }
    }

    fn merge_patch(&mut self, version: Version, patch: Patch<C>, link: &mut Link<C>) -> Result<(), Problem> {
        if link.rebase == Rebasing::Waiting {
            return patch.into_state().map_or(Ok(()), |theirs| self.rebase(theirs, version, link));
        }
        let state = self.durable.state();
        let news = state.context().minus(patch.senders_context());
        if !news.is_empty() && !patch.delta.is_named() && state.agrees(patch.delta.touched()).is_ok() {
            let mut merged = state.clone();
            merged.take(&patch.delta);
            if !merged.has_anchors_of(&state.part(&news), &CausalContext::new()) {
                link.begin_rebase();
                return Ok(());
            }
        }
        Ok(self.durable.merge_update(Update::Patch(version, patch))?)
    }

    /// Returns the unconfirmed changes that the history still has.
    fn unsent_changes(&self) -> Vec<&Change> {
        let recent = &self.durable.unflushed_history().recent;
        let own = recent.iter().filter(|change| self.note.secrets.contains_key(&change.actor));
        own.clone().skip(own.count().saturating_sub(self.unsent() as usize)).collect()
    }

    /// Returns whether an unsent change has anchors that no node will accept. An insert that follows a move can find its two
    /// neighbours in the other order there.
    fn has_unsent_without_anchors(&self) -> bool {
        let state = self.durable.state();
        let mut deltas = self.unsent_changes().into_iter().flat_map(|it| Delta::<C>::from_own_bytes(&it.delta));
        deltas.any(|delta| !state.has_anchors_of(delta.touched(), &CausalContext::new()))
    }

    fn rebase(&mut self, theirs: State<C>, version: Version, link: &mut Link<C>) -> Result<(), Problem> {
        let failed = |why| Problem::from(SyncError::from(why));
        let actor = self.durable.new_actor().map_err(failed)?;
        let (state, history) = (self.durable.state(), self.durable.unflushed_history());
        let unsent = self.unsent_changes();
        let (rebased, findings) = match self.has_unwanted_initial(&version, link) {
            true => ((theirs, version.clone()), Findings::default()),
            false => Ours { state, history, unsent, replaced: &[] }.onto(theirs, version.clone(), actor),
        };
        self.replace(rebased, (actor, Note { confirmed: 0, ..self.note.clone() }), false).map_err(failed)?;
        *self.durable.findings() = findings;
        self.confirmed = self.count_own(&version);
        (link.stored, link.initial, link.is_waiting, link.rebase) = (None, None, false, Rebasing::Done);
        link.expected = self.version().clone();
        Ok(())
    }
}

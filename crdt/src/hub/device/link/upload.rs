//! Uploads a device's edits, one upload at a time.
//!
//! The changes go as they are if possible, the oldest first. Otherwise the device asks for the node's digest, and answers it with a
//! patch, which is the sum of all.

use crate::hub::content::Content;
use crate::hub::device::Device;
use crate::hub::device::backoff::{Backoff, Room};
use crate::hub::device::link::{Link, Rebasing};
use crate::hub::device::unsent::time_of;
use crate::hub::message::{Up, Version, by_edit};
use crate::hub::problem::{Problem, ProblemKind};
use crate::kernel::replay::Dots;
use crate::{Delta, Storage, SyncError, Syncable as _};

/// The most edits of one upload.
const MAX_EDITS: usize = 1_000;

/// The facts about an upload that its refusal needs.
#[derive(Default)]
pub(super) struct Upload {
    /// The number of its edits. A patch is one.
    pub(super) edits: usize,
    /// The heads of its changes.
    pub(super) heads: Version,
    pub(super) has_runs: bool,
}

impl<T: Storage, C: Content> Device<T, C> {
    /// Stores what has been received, and returns the messages to send.
    pub fn poll(&mut self) -> Vec<Vec<u8>> {
        let Some(mut link) = self.link.take() else { return Vec::new() };
        // Asking for the history flushes the storage. If that fails, the edits that are stored may still leave.
        link.storage_problem = self.durable.history().err().map(|why| SyncError::from(why).into());
        if self.metadata.is_deleting {
            self.upload_deletion(&mut link);
        } else if !self.durable.has_deferred_edits()
            && let Err(problem) = self.upload(&mut link)
        {
            link.problem = Some(problem);
        }
        let messages = std::mem::take(&mut link.outbox);
        self.link = Some(link);
        messages
    }

    /// The lives are stored before the deletion leaves, so that a repetition cannot remove a later document.
    fn upload_deletion(&self, link: &mut Link<C>) {
        let is_stored = link.may_delete && link.storage_problem.is_none();
        if is_stored && !link.is_waiting && self.metadata.deleted_ms <= self.held_after_ms {
            link.is_waiting = true;
            link.outbox.push(Up::Delete.to_bytes());
        }
    }

    /// Queues the next step of an upload, if the node lacks changes and the link is free.
    fn upload(&mut self, link: &mut Link<C>) -> Result<(), Problem> {
        let is_free = !link.is_waiting && link.problem.is_none() && link.rebase != Rebasing::Waiting;
        if !is_free || self.metadata.is_deleted {
            return Ok(());
        }
        let Some(stored) = &link.stored else { return Ok(()) };
        let unconfirmed = self.unconfirmed(stored, link);
        if unconfirmed.is_empty() {
            // Any recovery has succeeded, so the next edit takes the usual way.
            self.prefers_patch = false;
            self.backoff = Backoff::default();
            link.digest = None;
            link.rebase = Rebasing::No;
            return Ok(());
        }

        if self.held_after_ms < u64::MAX && self.oldest_unsent_ms().is_some_and(|at_ms| at_ms > self.held_after_ms) {
            return Ok(());
        }

        link.is_waiting = true;
        // The lives are stored before any edit leaves, so a device that misses an answer cannot undo a deletion.
        if self.metadata.lives.is_empty() {
            link.outbox.push(Up::Create.to_bytes());
            return Ok(());
        }
        let stored = stored.clone();
        // The device cannot prove the actors of others, so their changes can go only as a refill.
        let is_refill = unconfirmed.actors().any(|actor| !self.is_own(actor));
        if !self.prefers_patch && !is_refill {
            self.fold_typing();
            if self.upload_changes(&stored, &unconfirmed, link) {
                return Ok(());
            }
        }
        self.upload_patch([stored, unconfirmed], is_refill, link)
    }

    /// Queues the oldest unconfirmed changes. Returns `false` if the history lacks any, or the first is too large.
    fn upload_changes(&self, stored: &Version, unconfirmed: &Version, link: &mut Link<C>) -> bool {
        let history = self.durable.unflushed_history();
        // The node counts as up to date on all other actors, so that their changes are left out.
        let mut theirs = history.version.only(|actor| unconfirmed.of(actor).count == 0);
        theirs.join(stored);
        let Some(missing) = history.missing(&theirs) else { return false };
        let mut upload = Upload::default();
        let mut changes = Vec::new();
        let mut bytes = 0;
        for edit in by_edit(&missing).take(link.window.unwrap_or(MAX_EDITS).min(MAX_EDITS)) {
            bytes += edit.iter().map(|change| change.bytes()).sum::<usize>();
            if bytes > link.limit_bytes || (upload.edits > 0 && time_of(edit) > self.held_after_ms) {
                break;
            }
            upload.edits += 1;
            changes.extend(edit.iter().copied().cloned());
        }
        if changes.is_empty() {
            return false;
        }
        let mut dots = Dots::new();
        for change in &changes {
            upload.heads.raise(&change.actor, change.head());
            upload.has_runs |= change.end_of_run.is_some();
            if self.metadata.withdrawals > 0 {
                dots.union(Delta::<C>::from_own_bytes(&change.delta).unwrap_or_default().context());
            }
        }
        self.prove_actors(&upload.heads, &dots, link);
        link.outbox.push(Up::Changes(changes).to_bytes());
        link.upload = upload;
        true
    }

    /// Queues the sum of the unconfirmed changes, or the request for the digest that it needs.
    fn upload_patch(&mut self, versions: [Version; 2], is_refill: bool, link: &mut Link<C>) -> Result<(), Problem> {
        let limit_bytes = link.limit_bytes;
        let room = self.prefers_patch.then(|| Room { json_bytes: self.to_json().to_string().len(), limit_bytes });
        if let Some(room) = room {
            self.backoff.take_skip(room)?;
        }
        link.upload = Upload { edits: 1, heads: versions[1].clone(), has_runs: false };
        let Some(digest) = link.digest.take() else {
            link.outbox.push(Up::AskDigest.to_bytes());
            return Ok(());
        };
        let state = self.durable.state();
        self.prove_actors(&versions[1], &state.context().minus(digest.parts().0), link);
        let mut patch = Vec::new();
        state.patch(&digest).write(&mut patch);
        let message = if is_refill { Up::Refill(versions, &patch) } else { Up::Patch(versions, &patch) }.to_bytes();
        if message.len() > limit_bytes {
            let why = format!("edits of {} bytes exceed the limit of {limit_bytes} on a document", message.len());
            return Err(ProblemKind::TooLarge.because(why));
        }
        if let Some(room) = room {
            self.backoff.note_upload(message.len(), room);
        }
        link.outbox.push(message);
        Ok(())
    }

    /// Queues the secrets for changes with these heads and dots, each once per connection. A node accepts none without them.
    fn prove_actors(&self, heads: &Version, dots: &Dots, link: &mut Link<C>) {
        for (actor, secret) in &self.metadata.secrets {
            let is_needed = heads.of(actor).count > 0 || dots.of(actor).is_some();
            if is_needed && link.proved.insert(*actor) {
                link.outbox.push(Up::Prove(*secret).to_bytes());
            }
        }
    }
}

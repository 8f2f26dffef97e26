//! A device's end of a subscription.
//!
//! This file has the state of a connection. `upload` sends the device's edits, `receive` takes the node's messages, and
//! `rebase` recovers when the node cannot accept the edits as they are. `refusal` takes back those that the backend does not want.

mod rebase;
mod receive;
mod refusal;
mod upload;

use causal::ActorId;

use crate::btree::{BTreeMap, BTreeSet};
use crate::hub::content::{Content, Synced};
use crate::hub::device::link::refusal::Pending;
use crate::hub::device::link::upload::Upload;
use crate::hub::device::{Device, Peer, Status};
use crate::hub::message::{Up, Version};
use crate::hub::problem::{Problem, ProblemKind};
use crate::{Digest, Storage};

/// The state of a connection.
#[derive(Default)]
pub(super) struct Link<C: Synced> {
    pub(super) outbox: Vec<Vec<u8>>,
    /// The node's limit on a document, which also bounds an upload.
    limit_bytes: usize,
    /// The changes that a quorum holds. `None` until the node has said.
    stored: Option<Version>,
    /// The changes that the device had before the node first said so. It uploads those of others too, if the node lacks any.
    expected: Version,
    /// The device's initial values, if it had nothing else and has never synced. Those that 0.3.0 has stored have no other mark.
    initial: Option<Version>,
    /// Whether the node has refused changes that are no edits, because the user may not write them.
    is_read_only: bool,
    /// The reason, if it was the bucket's check that has refused them.
    refusal: Option<Problem>,
    /// Whether the device knows which document its deletion removes.
    may_delete: bool,
    /// The actors whose secrets were sent on this connection.
    proved: BTreeSet<ActorId>,
    /// Whether an upload, or the request for a digest, awaits its answer.
    is_waiting: bool,
    /// The node's digest, until the next upload.
    digest: Option<Digest<C>>,
    rebase: Rebasing,
    /// The reason for which the device awaits the whole document, unless that is a plain rebase.
    pending: Option<Pending>,
    /// The latest upload of edits.
    upload: Upload,
    /// The most edits of the next upload, since the check has refused one.
    window: Option<usize>,
    /// The failure of the storage at the last poll. It does not hold up the edits that are stored.
    storage_problem: Option<Problem>,
    /// The failure that stops uploads, until a rebase or the next connection.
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

impl<T: Storage, C: Content> Device<T, C> {
    /// Returns the sync state.
    #[must_use]
    pub fn status(&self) -> Status {
        if self.metadata.is_deleted {
            return Status::Deleted;
        }
        let Some(link) = &self.link else { return Status::Offline };
        let waits_without_edits = link.refusal.is_some() && self.has_no_unsent_edit() && self.unsent() > 0;
        let refusal = if waits_without_edits { link.refusal.as_ref() } else { None };
        if let Some(problem) = link.storage_problem.as_ref().or(link.problem.as_ref()).or(refusal) {
            return Status::Failed(problem.clone());
        }
        let awaits_deletion = link.may_delete && self.metadata.is_deleting;
        if link.rebase == Rebasing::Waiting || awaits_deletion {
            return Status::Syncing;
        }
        let Some(stored) = &link.stored else { return Status::Offline };
        let has_received_all = stored.beyond(self.version()).is_empty();
        if has_received_all && self.unconfirmed(stored, link).is_empty() { Status::Synced } else { Status::Syncing }
    }

    /// Returns whether the token does not allow reading the document, and the copy has no unsent edit.
    #[doc(hidden)]
    #[must_use]
    pub fn is_off_limits(&self) -> bool {
        let Some(Link { stored: None, problem: Some(problem), .. }) = &self.link else { return false };
        problem.kind == ProblemKind::Forbidden && (self.unsent() == 0 || self.has_no_unsent_edit())
    }

    /// Returns whether the device has the secret of an actor.
    pub(super) fn is_own(&self, actor: &ActorId) -> bool {
        self.metadata.secrets.contains_key(actor)
    }

    /// Returns the heads that the device must upload: its own that are ahead of the node, and all if the node has lost any.
    fn unconfirmed(&self, stored: &Version, link: &Link<C>) -> Version {
        if self.withholds_changes(link) {
            return Version::default();
        }
        // The changes of others came from a node, so the cluster once had them.
        let has_lost = !link.expected.beyond(stored).actors().all(|actor| self.is_own(actor));
        self.version().beyond(stored).only(|actor| has_lost || self.is_own(actor))
    }

    /// Returns whether the device has only defaults or migrations that the node does not take. A reader with those counts as synced.
    fn withholds_changes(&self, link: &Link<C>) -> bool {
        link.is_read_only && self.has_no_unsent_edit()
    }

    /// Returns whether all that the device could upload was made by the app at its start, and not by the user.
    pub(super) fn has_no_unsent_edit(&self) -> bool {
        self.metadata.has_only_migrations || self.has_only_initial_change()
    }

    /// Starts a subscription to the key. No message of an earlier one may be received after this.
    pub fn connect(&mut self, key: &[u8]) {
        let expected = self.version().clone();
        // A deletion has emptied the copy, but the node must know which edits it has seen.
        let seen = if self.metadata.is_deleting { &self.metadata.deleted_version } else { &expected };
        let open = Up::Open(key, self.metadata.lives.clone(), seen.clone(), C::IS_TYPED);
        let mut outbox = vec![open.to_bytes()];
        // A presence lasts only as long as its subscription.
        if !self.presence.is_empty() {
            outbox.push(Up::Presence(&self.presence).to_bytes());
        }
        let initial = if self.has_only_initial_values() { Some(expected.clone()) } else { None };
        self.link = Some(Link { outbox, expected, initial, ..Link::default() });
    }

    /// Returns whether the device has never synced, and its only change is that of its initial values, which has time 0.
    fn has_only_initial_values(&self) -> bool {
        let version = self.version();
        self.metadata.lives.is_empty()
            && self.unsent() == 1
            && self.durable.state().latest().0 == 0
            && version.actors().all(|actor| version.of(actor).at_ms == 0)
    }

    /// Ends the subscription, and returns the message that tells the node so.
    pub fn disconnect(&mut self) -> Vec<u8> {
        self.link = None;
        Up::Close.to_bytes()
    }
}

//! Decides whether a device must rebase, and replaces its replica once the whole document has come.
//!
//! [`Ours::onto`] writes the edits again.

use causal::{ActorId, CausalContext};

use crate::hub::content::{Content, Synced};
use crate::hub::device::Device;
use crate::hub::device::link::{Link, Rebasing};
use crate::hub::message::{Up, Version};
use crate::hub::metadata::DeviceMetadata;
use crate::hub::problem::Problem;
use crate::hub::rebase::{Exceptions, Ours, Rebased};
use crate::kernel::renaming::{FIRST_DERIVED, FIRST_MIGRATED};
use crate::kernel::twins::held;
use crate::sync::history::History;
use crate::{Delta, Patch, State, Storage, SyncError};

impl<C: Synced> Link<C> {
    /// Asks the node for the whole document.
    pub(super) fn begin_rebase(&mut self) {
        self.rebase = Rebasing::Waiting;
        self.problem = None;
        self.digest = None;
        self.outbox.push(Up::Restart.to_bytes());
    }
}

impl<T: Storage, C: Content> Device<T, C> {
    /// Returns whether the device has no edit of its own, and only changes that the document does not need. Those are initial values
    /// that it began without, and the migrations of a reader that a writer has made too.
    fn has_unwanted_changes(&self, theirs: &Version, link: &Link<C>) -> bool {
        if theirs.is_empty() {
            return false;
        }
        if self.metadata.has_only_migrations {
            let only_here = self.version().beyond(theirs);
            let is_all_own = only_here.actors().all(|actor| self.is_own(actor));
            return link.is_read_only && is_all_own && self.durable.has_only_repeated_runs(theirs);
        }
        if self.has_only_initial_change() {
            // If the node has lost changes of others, this copy must stay to refill it.
            let only_here = self.version().beyond(theirs);
            return !only_here.is_empty() && only_here.actors().all(|actor| self.is_own(actor));
        }
        let Some(initial) = &link.initial else { return false };
        !initial.beyond(theirs).is_empty() && self.count_own(self.version()) == 1
    }

    /// Begins the rebase that drops unwanted changes, unless their upload is under way.
    pub(super) fn drop_unwanted_changes(&self, link: &mut Link<C>) {
        let Some(stored) = &link.stored else { return };
        if link.is_waiting || link.rebase != Rebasing::No {
            return;
        }
        if self.has_unwanted_changes(stored, link) {
            link.begin_rebase();
        } else {
            link.initial = None;
        }
    }

    /// Returns whether merging a patch would leave edits that the node lacks without their anchors.
    pub(super) fn would_lose_anchors(&self, patch: &Patch<C>) -> bool {
        let state = self.durable.state();
        let only_ours = state.context().minus(patch.senders_context());
        if only_ours.is_empty() || patch.delta.is_named() || state.agrees(patch.delta.touched()).is_err() {
            return false;
        }
        // The trial runs on a copy, because a rebase needs the state that still has the anchors.
        let mut merged = state.clone();
        merged.take(&patch.delta);
        !merged.has_anchors_of(&state.part(&only_ours), &CausalContext::new())
    }

    /// Returns whether an unsent change has taken edits along a move. An insert can find its two neighbours in the other
    /// order there, which a node of 0.4.0 refuses.
    pub(super) fn has_unsent_followers(&self) -> bool {
        let mut deltas = self.unsent_changes().into_iter().filter_map(|it| Delta::<C>::from_own_bytes(&it.delta).ok());
        deltas.any(|delta| {
            held(delta.touched()).runs().any(|(_, run)| (FIRST_DERIVED..FIRST_MIGRATED).contains(&run.first))
        })
    }

    /// Takes the node's state, and writes what only this device has on top of it as a new actor.
    pub(super) fn rebase(&mut self, theirs: State<C>, version: Version, link: &mut Link<C>) -> Result<(), Problem> {
        let actor = self.durable.new_actor().map_err(SyncError::from)?;
        let rebased = if self.has_unwanted_changes(&version, link) {
            // The device has no edit to keep.
            Rebased::unchanged(theirs, History::new(version.clone(), Vec::new()))
        } else {
            self.ours().onto(theirs, version.clone(), actor)
        };
        self.continue_with(rebased, actor, self.metadata.clone(), &version, link)
    }

    pub(super) fn ours(&self) -> Ours<'_, C> {
        let (state, history) = (self.durable.state(), self.durable.unflushed_history());
        Ours { state, history, unsent: self.unsent_changes(), replaced: &[], exceptions: Exceptions::default() }
    }

    /// Stores the result of a rebase onto the node's `version`, together with the metadata.
    pub(super) fn continue_with(
        &mut self,
        rebased: Rebased<C>,
        actor: ActorId,
        metadata: DeviceMetadata,
        version: &Version,
        link: &mut Link<C>,
    ) -> Result<(), Problem> {
        let metadata = DeviceMetadata { confirmed: 0, ..metadata };
        self.replace(rebased, actor, metadata, false).map_err(SyncError::from)?;
        self.confirmed = self.count_own(version);

        // The subscription has started over, so the node will say again what it holds.
        link.stored = None;
        link.initial = None;
        link.is_waiting = false;
        link.rebase = Rebasing::Done;
        link.expected = self.version().clone();
        Ok(())
    }
}

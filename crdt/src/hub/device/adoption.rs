//! Turns a [`Durable`] that has never had a node into a [`Device`].
//!
//! The device has no secrets for the actors of that replica, so it uploads their edits as it would for a node that has lost
//! them. They keep their dots: replicas that have synced with each other before count each edit once.

use causal::ActorId;

use crate::durable::minter;
use crate::hub::content::Content;
use crate::hub::device::Device;
use crate::hub::message::Version;
use crate::hub::metadata::DeviceMetadata;
use crate::hub::rebase::Rebased;
use crate::kernel::renaming::{FIRST_DERIVED, from_counter};
use crate::sync::history::{Head, History};
use crate::{Durable, Error, OpenError, Options, Replica, State, Storage, StoreBytes};

/// Returns the state of the plain replica in a storage.
pub(in crate::hub) fn plain_state<S>(storage: impl Storage) -> Result<State<S>, OpenError>
where
    S: StoreBytes<Actor = ActorId>,
{
    let name = storage.name();
    let plain = Durable::<S, _>::open_with(storage, Options::new(|| 0, || Ok(ActorId(0))))?;
    if plain.note().is_empty() { Ok(plain.state().clone()) } else { Err(OpenError::OtherType { storage: name }) }
}

impl<T: Storage, C: Content> Device<T, C> {
    /// Replaces the copy and its storage with the state of a plain replica.
    pub(in crate::hub) fn adopt(&mut self, state: State<C>) -> Result<(), Error<ActorId>> {
        let actor = self.durable.new_actor()?;
        // No node has heard of this one, so the state is uploaded even if all that is new in it are removals.
        let stranger = ActorId(!actor.0);
        let mut replica = Replica::recover(state.clone(), minter(stranger, &state))?;
        let _ = replica.edit(|root| root.session.mint().and_then(|_| C::describe(root)))?;
        let (state, mut version) = (replica.state().clone(), Version::default());
        // Every replica with the same edits of an actor must derive the same head.
        for (actor, dots) in state.context().minus(&from_counter(state.context(), FIRST_DERIVED)).iter() {
            version.raise(actor, Head { count: dots.len(), hash: 0, at_ms: 1 });
        }
        self.replace(
            Rebased::unchanged(state, History::new(version, Vec::new())),
            actor,
            DeviceMetadata::default(),
            true,
        )?;
        // An edit of its own makes the upload count as unsent.
        self.durable.edit(|root| root.session.mint())?;
        self.durable.clear_undo_history();
        Ok(())
    }
}

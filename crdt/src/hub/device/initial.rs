//! A device's default values, and the initial change that stores them.
//!
//! That change is no edit. It is uploaded only to create the document: the device drops it if the document began without it,
//! and keeps it to itself while its token may not write.

use causal::ActorId;
use sha2::{Digest as _, Sha256};

use crate::hub::content::Content;
use crate::hub::device::Device;
use crate::hub::message::{Secret, actor_of};
use crate::{Edit, Error, Storage};

/// The secret of an initial change's actor begins with this, which tells the change from an edit after a restart too.
const INITIAL_MARK: &[u8] = b"initial\0";

/// Returns a secret that every device with these values has.
fn secret_of(delta: &[u8]) -> Secret {
    Sha256::digest(delta).first_chunk().copied().unwrap_or_default()
}

impl<T: Storage, C: Content> Device<T, C> {
    /// Supplies the app's default values, as [`Durable::initialize`](crate::Durable::initialize) does.
    ///
    /// A new copy stores them, and creates the document with them if its token may write. If the document exists, the
    /// defaults that it lacks show here, and are stored with the next edit.
    ///
    /// # Errors
    /// Those of [`Self::try_edit`].
    pub fn initialize<E: From<Error<ActorId>>>(
        &mut self,
        change: impl Fn(&mut Edit<'_, C::Value>) -> Result<(), E>,
    ) -> Result<bool, E> {
        let is_new = self.show_defaults(change)?;
        self.store_defaults()?;
        Ok(is_new)
    }

    /// Like [`Self::initialize`], but nothing is stored or uploaded before the next edit. So it creates no document.
    ///
    /// # Errors
    /// Those of [`Self::try_edit`].
    pub fn show_defaults<E: From<Error<ActorId>>>(
        &mut self,
        change: impl Fn(&mut Edit<'_, C::Value>) -> Result<(), E>,
    ) -> Result<bool, E> {
        if self.ignores_defaults() {
            return Ok(false);
        }
        let metadata = &mut self.metadata;
        self.durable.show_defaults_as(
            |place| C::edit(place, &change),
            |delta| actor_of(&secret_of(delta)),
            |durable, delta| {
                metadata.add_secrets([secret_of(delta)]);
                durable.set_note(metadata.to_bytes());
            },
        )
    }

    /// Returns whether [`Self::show_defaults`] would have no effect.
    #[doc(hidden)]
    #[must_use]
    pub fn ignores_defaults(&self) -> bool {
        self.metadata.is_deleting || self.metadata.is_deleted || self.durable.has_only_own_defaults()
    }

    /// Completes [`Self::show_defaults`] to an [`initialize`](Self::initialize), for a holder that has had to wait for its turn.
    #[doc(hidden)]
    pub fn store_defaults(&mut self) -> Result<(), Error<ActorId>> {
        let metadata = &mut self.metadata;
        if metadata.is_deleting || metadata.is_deleted {
            return Ok(());
        }
        self.durable.store_defaults_if_new(|durable, delta| {
            let mut secret = secret_of(delta);
            secret[..INITIAL_MARK.len()].copy_from_slice(INITIAL_MARK);
            metadata.add_secrets([secret]);
            durable.set_note(metadata.to_bytes());
            actor_of(&secret)
        })
    }

    pub(super) fn is_initial_actor(&self, actor: &ActorId) -> bool {
        self.metadata.secrets.get(actor).is_some_and(|secret| secret.starts_with(INITIAL_MARK))
    }

    /// Returns whether the device has stored its defaults, and has never edited.
    pub(super) fn has_only_initial_change(&self) -> bool {
        let mut authors = self.metadata.secrets.keys().filter(|actor| self.version().of(actor).count > 0).peekable();
        authors.peek().is_some() && authors.all(|actor| self.is_initial_actor(actor))
    }
}

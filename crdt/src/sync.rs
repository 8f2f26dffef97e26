//! The sync protocol. FORMAT.md specifies its bytes.
//!
//! A replica numbers the deltas that it makes, its *changes*, and keeps the latest changes of all replicas. Its *version*
//! says how many changes of each actor it has. Two peers exchange versions, and each sends the changes that the other
//! lacks. If it no longer has them all, it asks for a digest and answers with a [`Patch`](crate::Patch).

pub(crate) mod history;
mod message;
pub(crate) mod session;

use std::sync::Arc;

use crate::sync::history::{History, Update, Version};
use crate::sync::session::SyncSession;
use crate::{Error, State, StoreBytes, SyncError};

/// The actor type of a replica.
pub(crate) type ActorOf<R> = <<R as Syncable>::Store as crate::DotStore>::Actor;

/// Tells a replica that one of its sessions is still open, by the number of its copies.
#[derive(Clone, Debug, Default)]
pub struct Connection(pub(crate) Arc<()>);

/// A replica that can take part in the sync protocol: a [`Durable`](crate::Durable) or a [`Stored`](crate::Stored).
pub trait Syncable {
    /// The type of the object.
    type Store: StoreBytes;

    /// Returns the history, all of which is durable.
    #[doc(hidden)]
    fn history(&mut self) -> Result<&History<ActorOf<Self>>, Error<ActorOf<Self>>>;

    /// Returns the version, which need not be durable.
    #[doc(hidden)]
    fn version(&mut self) -> Result<&Version<ActorOf<Self>>, Error<ActorOf<Self>>>;

    /// Returns whether [`Self::meet`] may drop all changes. A peer must not be told of them before that.
    #[doc(hidden)]
    fn may_take_back_all(&self) -> bool {
        false
    }

    /// Takes the version with which a peer begins a session. The session keeps the result.
    #[doc(hidden)]
    fn meet(&mut self, _theirs: &Version<ActorOf<Self>>) -> Result<Connection, Error<ActorOf<Self>>> {
        Ok(Connection::default())
    }

    /// Reads the whole state.
    #[doc(hidden)]
    fn with_state<T>(&mut self, read: impl FnOnce(&State<Self::Store>) -> T) -> Result<T, Error<ActorOf<Self>>>;

    /// Merges an update that follows the history. It need not be durable before the next call of `history`.
    #[doc(hidden)]
    fn merge_update(&mut self, update: Update<Self::Store>) -> Result<(), SyncError<ActorOf<Self>>>;

    /// Begins or ends a batch of updates, whose events may be merged.
    #[doc(hidden)]
    fn batch_events(&mut self, _is_batching: bool) {}
}

/// Syncs two replicas of one process. Between processes, use a [`SyncSession`].
///
/// # Errors
/// Those of [`SyncSession::receive`].
pub fn sync<S: StoreBytes>(
    one: &mut impl Syncable<Store = S>,
    other: &mut impl Syncable<Store = S>,
) -> Result<(), SyncError<S::Actor>> {
    let [mut ours, mut theirs] = [(); 2].map(|()| SyncSession::new().with_limit(usize::MAX));
    loop {
        let (there, back) = (ours.poll(one)?, theirs.poll(other)?);
        if there.is_empty() && back.is_empty() {
            return Ok(());
        }
        theirs.receive(other, &there)?;
        ours.receive(one, &back)?;
    }
}

//! [`ReplicatedMap`], which syncs the keys and values of an offline app, and the types that it stores and sends.
//!
//! All keys share one clock, as in "Concise Server-Wide Causality Management" (Gonçalves and others, 2015). The map keeps the
//! rules that this design needs:
//!
//! - *Every change has a dot*, and a sync takes in all that the sender has. So the clock tells which changes a device has.
//! - *The clock is stored in one transaction with the rows*, and nothing is sent before that.
//! - *Each start writes as a new [`Writer`]*, so a restored backup or a copy cannot reuse a dot. So does the write after
//!   one that was not committed, because a backup may have that.
//! - *A device that hears of its own id from elsewhere takes a new one.* It is a restored backup or a copy.

mod clock;
mod in_memory;
#[cfg(feature = "storage")]
mod on_disk;
mod writer;

use core::marker::PhantomData;

pub use clock::Clock;
pub use in_memory::InMemory;
pub use in_memory::batch::Batch;
pub use in_memory::error::MapError;
pub use in_memory::stored::{Header, Row};
pub use in_memory::sync::Changes;
#[cfg(feature = "sqlite")]
pub use on_disk::sqlite::Sqlite;
#[cfg(feature = "storage")]
pub use on_disk::{
    entry::Entry,
    error::Error,
    key::Key,
    memory::MemoryStorage,
    message::MAX_MESSAGE_BYTES,
    storage::{Record, Storage, StorageError},
    transaction::Transaction,
};
pub use writer::Writer;

use crate::ActorId;

/// A map from keys to siblings, of which each device has a copy. Concurrent values of a key all stay, until a write that has seen
/// them replaces them. A value wins over a concurrent removal.
///
/// `S` is where the rows are. `open_in` opens a map on disk, in a `Storage` such as `Sqlite`, and needs the feature `storage` or
/// `sqlite`. `open` opens one whose rows are [`InMemory`].
#[derive(Debug)]
pub struct ReplicatedMap<K, V, S = InMemory<K, V>> {
    store: S,
    /// The random number of this start, or one that is derived from it.
    nonce: ActorId,
    /// The last dot that this start has minted in a `Storage`, whether or not it was committed.
    #[cfg(feature = "storage")]
    last_dot: Option<crate::Dot<Writer>>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V, S> ReplicatedMap<K, V, S> {
    fn start(store: S, nonce: ActorId) -> Self {
        Self {
            store,
            nonce,
            #[cfg(feature = "storage")]
            last_dot: None,
            types: PhantomData,
        }
    }
}

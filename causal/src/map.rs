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
//! - *A value is removed only where a record says so*: the log names the dots that each write has replaced, and a block has a bit
//!   for each dot that is live. A row that is missing is therefore an error, and never a removal.
//!
//! The map keeps nothing of its [`Storage`] in memory. So several processes can open one map, and a failed commit needs no repair.

mod answer;
mod batch;
mod blocks;
mod changes;
mod clock;
mod entry;
mod error;
#[cfg(test)]
mod fuzz;
mod in_memory;
mod journal;
mod key;
mod memory;
mod message;
mod overlay;
mod receive;
mod records;
mod row;
#[cfg(feature = "sqlite")]
mod sqlite;
mod storage;
mod transaction;
mod transfer;
mod writer;
mod writes;

use alloc::borrow::ToOwned as _;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::marker::PhantomData;
use core::ops::{Bound, RangeBounds};

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use batch::{Batch, Header};
pub use changes::Changes;
pub use clock::Clock;
pub use entry::Entry;
pub use error::{Error, MapError};
pub use in_memory::InMemory;
pub use key::Key;
pub use memory::MemoryStorage;
pub use message::MAX_MESSAGE_BYTES;
pub use row::Row;
#[cfg(feature = "sqlite")]
pub use sqlite::Sqlite;
pub use storage::{Record, Storage, StorageError};
pub use transaction::Transaction;
pub use writer::Writer;

use crate::map::records::{Cursor, ROWS, TRANSFERS};
use crate::map::writer::take_nonce;
use crate::map::writes::Writes;
use crate::{ActorId, CausalContext, Dot};

/// A map from keys to siblings, of which each device has a copy. Concurrent values of a key all stay, until a write that has seen
/// them replaces them. A value wins over a concurrent removal.
///
/// `S` is where the rows are. `open_in` opens a map in a [`Storage`], such as `Sqlite`. `open` keeps that storage [`InMemory`], and
/// leaves the writing to the app.
#[derive(Debug)]
pub struct ReplicatedMap<K, V, S = InMemory<K, V>> {
    store: S,
    /// The random number of this start, or one that is derived from it.
    nonce: ActorId,
    /// The last dot that this start has minted, whether or not it was committed.
    last_dot: Option<Dot<Writer>>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V, S> ReplicatedMap<K, V, S> {
    fn start(store: S, nonce: ActorId) -> Self {
        Self { store, nonce, last_dot: None, types: PhantomData }
    }
}

/// A map on disk. A value is stored as CBOR and forwarded as it was written. Only a read decodes it, so devices may run different
/// versions of an app.
///
/// Each method can fail with [`Error::Storage`] or [`Error::Damaged`]. A method that fails has changed nothing, unless the storage
/// has reported an error for a commit that took effect.
///
/// ```
/// use causal::map::MemoryStorage;
/// use causal::{ActorId, ReplicatedMap};
///
/// type Notes = ReplicatedMap<String, String, MemoryStorage>;
/// let mut phone = Notes::open_in_with(ActorId(1), MemoryStorage::new(), "notes")?;    // an app calls `open_in`
/// let mut laptop = Notes::open_in_with(ActorId(2), MemoryStorage::new(), "notes")?;
/// phone.put("shopping".into(), "milk".into())?;
/// laptop.put("shopping".into(), "bread".into())?;
/// phone.pull(|request| laptop.answer(request))?;
/// assert_eq!(phone.get("shopping")?, ["milk", "bread"]);
/// # Ok::<(), causal::map::Error>(())
/// ```
impl<K: Key, V: Serialize + DeserializeOwned + PartialEq, S: Storage> ReplicatedMap<K, V, S> {
    /// Opens the map in a storage, or creates it in an empty one. It reads only the header.
    ///
    /// The storage may be a restored backup, or a copy from another device. Only maps of one name sync with each other, so put the
    /// account into the name if there are several.
    ///
    /// # Errors
    /// [`Error::OtherMap`], [`Error::NewerFormat`] or [`Error::NoRandomNumbers`].
    #[cfg(all(feature = "std", any(unix, windows)))]
    pub fn open_in(storage: S, name: &str) -> Result<Self, Error> {
        let random = ActorId::random().map_err(|_| Error::NoRandomNumbers)?;
        Self::open_in_with(random, storage, name)
    }

    /// Like `open_in`, without the standard library. `random` must be drawn anew for each call, and must not be stored.
    ///
    /// # Errors
    /// [`Error::OtherMap`] or [`Error::NewerFormat`].
    pub fn open_in_with(random: ActorId, storage: S, name: &str) -> Result<Self, Error> {
        let mut map = Self::start(storage, random);
        if records::Header::find(&map.store)?.is_none() {
            Writes::create(&mut map.store, records::Header::new(name, take_nonce(&mut map.nonce)))?;
        }
        let found = records::Header::read(&map.store)?.name;
        if found != name {
            return Err(Error::OtherMap { expected: name.to_owned(), found });
        }
        Ok(map)
    }

    /// Returns the values of a key: none, one, or several concurrent ones. Every device has them in the same order.
    ///
    /// # Errors
    /// [`Error::Undecodable`] if one is not a `V`. [`Entry::siblings`] returns the others.
    pub fn get<Q: Key + ?Sized>(&self, key: &Q) -> Result<Vec<V>, Error>
    where
        K: Borrow<Q>,
    {
        entry::values(&self.store, &key.to_bytes())
    }

    /// Iterates over the keys that have a value, in ascending order. It reads a few rows at a time, so another process's
    /// transaction may show in the later rows only.
    pub fn iter(&self) -> impl Iterator<Item = Result<Entry<K, V>, Error>> {
        self.range(..)
    }

    /// Like [`Self::iter`], for a range of keys.
    pub fn range(&self, keys: impl RangeBounds<K>) -> impl Iterator<Item = Result<Entry<K, V>, Error>> {
        let from = match keys.start_bound() {
            Bound::Included(key) => records::row_key(&key.to_bytes()),
            Bound::Excluded(key) => records::successor(records::row_key(&key.to_bytes())),
            Bound::Unbounded => [ROWS].into(),
        };
        let to = match keys.end_bound() {
            Bound::Included(key) => records::successor(records::row_key(&key.to_bytes())),
            Bound::Excluded(key) => records::row_key(&key.to_bytes()),
            Bound::Unbounded => [ROWS + 1].into(),
        };
        let mut cursor = Cursor::new(from, to);
        core::iter::from_fn(move || Some(cursor.next_record(&self.store).transpose()?.and_then(Entry::new)))
    }

    /// Returns the dots of a key's values, for a later [`Self::update`].
    pub fn context<Q: Key + ?Sized>(&self, key: &Q) -> Result<CausalContext<Writer>, Error>
    where
        K: Borrow<Q>,
    {
        Ok(records::Row::read(&self.store, &key.to_bytes())?.dots())
    }

    /// Replaces all values that the key has on this device.
    ///
    /// # Errors
    /// [`Error::Unencodable`].
    pub fn put(&mut self, key: K, value: V) -> Result<(), Error> {
        self.transaction(|map| map.put(key, value))
    }

    /// Removes all values that the key has on this device.
    pub fn remove(&mut self, key: K) -> Result<(), Error> {
        self.transaction(|map| map.remove(key))
    }

    /// Replaces the values that a user has seen, or with `None` removes them. Those that have arrived since then stay.
    ///
    /// Use it if the app syncs while a user edits. `seen` is the key's [context](Self::context) from when the editing began.
    ///
    /// # Errors
    /// [`Error::Unencodable`].
    pub fn update(&mut self, key: K, seen: &CausalContext<Writer>, value: Option<V>) -> Result<(), Error> {
        self.transaction(|map| map.update(key, seen, value))
    }

    /// Reads and writes several keys. Every device shows all of the writes or none. Concurrent transactions merge key by key.
    ///
    /// # Errors
    /// The error of `work`, which undoes its writes.
    pub fn transaction<T, E: From<Error>>(
        &mut self,
        work: impl FnOnce(&mut Transaction<'_, K, V>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut transaction =
            Transaction::new(Writes::begin_unsettled(&mut self.store)?, &mut self.nonce, &mut self.last_dot);
        let result = work(&mut transaction)?;
        transaction.commit()?;
        Ok(result)
    }

    /// Frees the space of the log, and of the pages of unfinished syncs. That is always safe, and the log is bounded without it.
    pub fn truncate(&mut self) -> Result<(), Error> {
        let mut writes = Writes::begin(&mut self.store)?;
        writes.truncate_log()?;
        writes.delete_all(Cursor::below(&[TRANSFERS]))?;
        writes.delete_all(Cursor::below(&[records::STAGED]))?;
        writes.commit()
    }

    /// Reads all rows, and checks that they are those that the map has stored. A row that the storage has lost whole reads as absent,
    /// so only this or a device that asks for the row notices it.
    ///
    /// # Errors
    /// [`Error::Damaged`] if they are not.
    pub fn verify(&self) -> Result<(), Error> {
        storage::in_snapshot(&self.store, || records::visit_rows(&self.store, |_, _| Ok(())))
    }

    /// Returns the id of this device. A restored backup or a copy takes a new one when a sync shows it that its original has gone on.
    pub fn device(&self) -> Result<ActorId, Error> {
        Ok(records::Header::read(&self.store)?.device)
    }

    /// Returns the storage.
    pub fn storage(&self) -> &S {
        &self.store
    }

    /// Closes the map, and returns its storage.
    pub fn into_storage(self) -> S {
        self.store
    }
}

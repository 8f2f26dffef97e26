//! The map in a [`Storage`]: opening it, reading it, and single writes.
//!
//! It keeps nothing of the storage in memory. So several processes can open one map, and a failed commit needs no repair.
//!
//! A value is removed only where a record says so: the log names the dots that each write has replaced, and a block has a bit for
//! each dot that is live. A row that is missing is therefore an error, and never a removal.

mod answer;
mod blocks;
pub(super) mod entry;
pub(super) mod error;
#[cfg(test)]
mod fuzz;
pub(super) mod key;
pub(super) mod memory;
pub(super) mod message;
mod receive;
mod records;
#[cfg(feature = "sqlite")]
pub(super) mod sqlite;
pub(super) mod storage;
pub(super) mod transaction;
mod transfer;
mod upgrade;
mod writes;

use alloc::borrow::ToOwned as _;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::ops::{Bound, RangeBounds};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::map::on_disk::records::{Cursor, Header, ROWS, Row, TRANSFERS};
use crate::map::on_disk::writes::Writes;
use crate::map::writer::take_nonce;
use crate::map::{Entry, Error, Key, ReplicatedMap, Storage, Transaction, Writer};
use crate::{ActorId, CausalContext};

/// A map on disk. A value is stored as CBOR and passed on as it was written. Only a read decodes it, so devices may run different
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
        if Header::find(&map.store)?.is_none() {
            Writes::create(&mut map.store, Header::new(name, take_nonce(&mut map.nonce)))?;
        }
        let found = Header::read(&map.store)?.name;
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
        Ok(Row::read(&self.store, &key.to_bytes())?.dots())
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
        let mut transaction = Transaction::new(Writes::begin(&mut self.store)?, &mut self.nonce, &mut self.last_dot);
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
        Ok(Header::read(&self.store)?.device)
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

//! [`Storage`], the ordered store below a map.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::map::Error;

/// The error of a [`Storage`].
pub type StorageError = Box<dyn core::error::Error + Send + Sync>;

/// A key and its value in a [`Storage`].
pub type Record = (Vec<u8>, Vec<u8>);

/// An ordered store of byte strings with atomic writes, which holds one map. `Sqlite` is one.
///
/// The map calls [`Self::set`] only within a transaction, and nests none. Reads within it must see its writes. A transaction may
/// be as large as the map, because a sync shows all its pages together.
pub trait Storage {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError>;

    /// Returns the first `limit` records with `from <= key < to`, in ascending order of their keys' bytes. `from` is less than `to`.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>, StorageError>;

    /// Begins a transaction. Other writers must wait for its end.
    fn begin(&mut self) -> Result<(), StorageError>;

    /// Writes a record, or with `None` deletes it.
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError>;

    /// Stores all writes of the transaction, or none. After an error the map calls [`Self::rollback`].
    fn commit(&mut self) -> Result<(), StorageError>;

    /// Undoes the writes of the transaction, unless it has ended already.
    fn rollback(&mut self);

    /// Calls `reads` once, and lets it see one state. Implement it if another process or thread can write meanwhile.
    fn snapshot(&self, reads: &mut dyn FnMut()) -> Result<(), StorageError> {
        reads();
        Ok(())
    }
}

/// Runs reads that must see one state of the storage.
pub(super) fn in_snapshot<T>(storage: &dyn Storage, reads: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let mut result = None;
    storage.snapshot(&mut || result = Some(reads())).map_err(Error::Storage)?;
    result.unwrap_or_else(|| Err(Error::Storage("`snapshot` has not called its argument".into())))
}

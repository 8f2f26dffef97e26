//! The storage of a durable replica.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use causal::{Loaded, OwnedFile};

/// Durable bytes for one [`Durable`](crate::Durable), such as a file, rows of an SQLite table, or a browser's private file.
/// The replica adds its own checksums. The storage must keep other replicas out while it is open.
pub trait Storage {
    /// Returns the bytes of the last [`Self::replace`] followed by those of each later [`Self::append`], or `None` if
    /// nothing was ever written.
    ///
    /// If the storage could have been copied or restored from a backup, [`Loaded::is_original`] must be false. The replica
    /// then takes a new actor, which adds about 30 bytes to the object for ever if it edits.
    ///
    /// # Errors
    /// If they cannot be read.
    fn load(&mut self) -> io::Result<Option<Loaded>>;

    /// Appends bytes, and returns once they are durable.
    ///
    /// # Errors
    /// If they may not be. Any first part of them may have been written.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Replaces all bytes atomically, and returns once the new ones are durable.
    ///
    /// # Errors
    /// If they may not be.
    fn replace(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Names the storage in error messages.
    fn name(&self) -> String {
        "the storage".to_owned()
    }
}

/// A directory with the files `replica` and `replica.lock`. It notices copies and restored backups as an [`OwnedFile`] does.
#[derive(Debug)]
pub struct Directory(OwnedFile);

impl Directory {
    /// Locks a directory, and creates it if needed.
    ///
    /// # Errors
    /// Those of [`OwnedFile::open`].
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        OwnedFile::open(path.as_ref().join("replica")).map(Self)
    }
}

impl Storage for Directory {
    fn load(&mut self) -> io::Result<Option<Loaded>> {
        self.0.load()
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.append(bytes)
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.replace(bytes)
    }

    fn name(&self) -> String {
        self.0.path().display().to_string()
    }
}

/// Storage in memory, for tests. Clones share their bytes, so a test can open a replica again. It has no lock, and so never
/// counts as original.
#[derive(Clone, Debug, Default)]
pub struct Memory(Arc<Mutex<Option<Vec<u8>>>>);

impl Memory {
    fn bytes(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Storage for Memory {
    fn load(&mut self) -> io::Result<Option<Loaded>> {
        Ok(self.bytes().clone().map(|bytes| Loaded { bytes, is_original: false }))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes().get_or_insert_default().extend_from_slice(bytes);
        Ok(())
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        *self.bytes() = Some(bytes.to_vec());
        Ok(())
    }
}

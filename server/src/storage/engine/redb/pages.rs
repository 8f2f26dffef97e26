//! redb's file backend, with an in-memory checksum of each page read or written: 8 bytes per 4 KiB.
//!
//! redb verifies its own checksums only with exclusive access. These let a scrub find damage while the file is open.
//! Opening reads and verifies every page in use, so each has a checksum.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend};

use crate::storage::engine::{EngineError, Pace, missing_records};
use crate::storage::space::{Volume, retry_while_full};

const PAGE_BYTES: usize = 4096;

/// The file, as redb and the scrub share it.
#[derive(Clone, Debug)]
pub(super) struct Pages {
    path: PathBuf,
    file: Arc<FileBackend>,
    /// Checksums by page number. Locked during a write, so that the scrub never sees half a page.
    checksums: Arc<Mutex<Vec<Option<u32>>>>,
}

impl Pages {
    pub(super) fn open(path: PathBuf) -> Result<Self, DatabaseError> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
        Ok(Self { path, file: Arc::new(FileBackend::new(file)), checksums: Arc::default() })
    }

    fn checksums(&self) -> MutexGuard<'_, Vec<Option<u32>>> {
        self.checksums.lock()
    }

    /// Returns the number of edits whose copied pages take a small part of the free space.
    pub(super) fn max_edits_per_commit(&self) -> usize {
        let free_pages = Volume::of(&self.path).free / PAGE_BYTES as u64;
        usize::try_from(free_pages / 16).unwrap_or(usize::MAX).max(16)
    }

    /// Verifies each page against its checksum.
    pub(super) fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        if !self.path.try_exists()? {
            return Err(missing_records());
        }
        let mut page = [0; PAGE_BYTES];
        let count = self.checksums().len();
        for number in 0..count {
            let checksums = self.checksums();
            let Some(checksum) = checksums.get(number).copied().flatten() else { continue };
            self.file.read((number * PAGE_BYTES) as u64, &mut page).map_err(io::Error::from)?;
            drop(checksums);
            if crc32fast::hash(&page) != checksum {
                return Err(EngineError::Damaged(format!("page {number} of the file is not what was written")));
            }
            pace(PAGE_BYTES);
        }
        Ok(())
    }
}

/// Yields the checksum slot of each page that the bytes touch, and the page if they cover it.
fn touched_pages<'a>(
    checksums: &'a mut Vec<Option<u32>>,
    offset: u64,
    bytes: &'a [u8],
) -> impl Iterator<Item = (&'a mut Option<u32>, Option<&'a [u8]>)> {
    let offset = offset as usize;
    let numbers = offset / PAGE_BYTES..(offset + bytes.len()).div_ceil(PAGE_BYTES);
    checksums.resize(checksums.len().max(numbers.end), None);
    let page = move |number: usize| bytes.get((number * PAGE_BYTES).checked_sub(offset)?..)?.get(..PAGE_BYTES);
    checksums[numbers.clone()].iter_mut().zip(numbers.map(page))
}

impl StorageBackend for Pages {
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)?;
        for (checksum, page) in touched_pages(&mut self.checksums(), offset, out).filter(|(sum, _)| sum.is_none()) {
            *checksum = page.map(crc32fast::hash);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        // After a failed write, redb would refuse reads too.
        let write = || {
            let mut checksums = self.checksums();
            let written = self.file.write(offset, data);
            for (checksum, page) in touched_pages(&mut checksums, offset, data) {
                *checksum = if written.is_ok() { page.map(crc32fast::hash) } else { None };
            }
            written.map_err(io::Error::from)
        };
        Ok(retry_while_full(&self.path, write)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.checksums().truncate(len as usize / PAGE_BYTES);
        self.file.set_len(len)
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

//! Writes zeros ahead of the newest journal's end, to make syncs faster.
//!
//! fjall creates a journal as a sparse file. Syncing a batch written into a hole also commits the file system's
//! journal, which about doubles the time. Over written zeros, only the batch is synced. Readers see the same bytes
//! either way.
//!
//! Only journals that fjall has created since opening are filled, because it appends to an existing one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::storage::engine::EngineError;
use crate::storage::engine::fjall::journal::format::ITEM_BYTES;
use crate::storage::engine::fjall::journal::journals_in;

/// The amount filled at once, which adds about a millisecond to the next sync.
const PIECE_BYTES: u64 = 256 * 1024;
/// The size at which fjall creates a journal. Writes beyond it get no zeros.
const JOURNAL_BYTES: u64 = 64 * 1024 * 1024;
/// fjall starts a new journal only after 64,000,000 bytes, so checking for one starts a little earlier.
const LOOKED_FOR_FROM_BYTES: u64 = 63_000_000;
/// Zeros are written a page at a time. Linux caches a larger write as one unit, and any change dirties all of it.
pub(super) static PAGE: [u8; 4096] = [0; 4096];

/// Tracks how much of the newest journal is used, and how much is filled with zeros.
pub(in crate::storage::engine) struct Preallocator {
    folder: PathBuf,
    /// The number of the journal that comes next.
    next: u64,
    /// The newest one, if it was made since the opening.
    file: Option<File>,
    /// Its last batch ends here or before.
    used_bytes: u64,
    /// Zeros, or what was written over them, reach up to here.
    filled_bytes: u64,
    /// The bytes written since the last check for a new journal, which may be in one.
    unlooked_bytes: u64,
}

/// Returns an upper bound for an edit's size in a journal. Compression makes some long values slightly longer.
pub(in crate::storage::engine) fn most_bytes(key: &[u8], value: Option<&[u8]>) -> usize {
    let value_bytes = value.map_or(0, <[u8]>::len);
    ITEM_BYTES + key.len() + value_bytes + value_bytes / 64
}

impl Preallocator {
    /// For a folder that fjall has yet to open.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(in crate::storage::engine) fn before_opening(folder: &Path) -> Result<Self, EngineError> {
        let found = if folder.exists() { journals_in(folder)? } else { Vec::new() };
        let next = found.last().map_or(0, |(number, _)| *number) + 1;
        let folder = folder.to_owned();
        Ok(Self { folder, next, file: None, used_bytes: 0, filled_bytes: 0, unlooked_bytes: 0 })
    }

    /// Checks whether fjall has created new journals.
    fn look(&mut self) {
        loop {
            match File::options().write(true).open(self.folder.join(format!("{}.jnl", self.next))) {
                Ok(file) => {
                    (self.next, self.file, self.used_bytes, self.filled_bytes) =
                        (self.next + 1, Some(file), self.unlooked_bytes, 0);
                }
                Err(why) if why.kind() == io::ErrorKind::NotFound => {
                    self.unlooked_bytes = 0;
                    return;
                }
                // It may be there: what was written may be in it.
                Err(_) => return,
            }
        }
    }

    /// Records a batch that is about to be written. If it will be synced, fills the space ahead with zeros.
    pub(in crate::storage::engine) fn expect(&mut self, batch_bytes: u64, is_synced: bool) {
        if self.file.is_none() || self.used_bytes > LOOKED_FOR_FROM_BYTES {
            self.look();
        }
        let begin = self.used_bytes;
        self.used_bytes += batch_bytes;
        self.unlooked_bytes += batch_bytes;
        // A long batch costs more than what could be saved.
        if is_synced && self.used_bytes > self.filled_bytes && batch_bytes < PIECE_BYTES / 2 {
            // A failure only costs speed. If the disk is full, the batch's write reports it.
            let _ = self.fill(begin.max(self.filled_bytes).next_multiple_of(PAGE.len() as u64));
        }
    }

    fn fill(&mut self, from: u64) -> io::Result<()> {
        let end = from + PIECE_BYTES;
        let Some(file) = self.file.as_ref().filter(|_| end <= JOURNAL_BYTES) else { return Ok(()) };
        self.filled_bytes = end;
        // Never overwrite data, even if more was written than expected.
        match seek(file, SeekFrom::Data(from)) {
            Err(Errno::NXIO) => {}
            data if data? >= end => {}
            _ => return Ok(()),
        }
        for at in (from..end).step_by(PAGE.len()) {
            file.write_all_at(&PAGE, at)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::MetadataExt as _;
    use std::path::Path;

    use fastrand::Rng;
    use rustix::fs::{SeekFrom, seek};

    use super::{PIECE_BYTES, Preallocator};
    use crate::storage::engine::fjall::journal::journals_in;
    use crate::storage::engine::{Engine, EngineKind, Sync, open};

    fn key(n: u64) -> Vec<u8> {
        [b"K".as_slice(), &n.to_be_bytes()].concat()
    }

    /// Bytes that cannot be pressed, a few or thousands.
    fn value(n: u64) -> Vec<u8> {
        let mut random = Rng::with_seed(n);
        let most = 1 << random.u32(4..15);
        (0..random.usize(..most)).map(|_| random.u8(1..)).collect()
    }

    fn write(engine: &dyn Engine, n: u64, sync: Sync) {
        engine.write(&mut std::iter::once((key(n).as_slice(), Some(value(n).as_slice()))), sync).unwrap();
    }

    /// The newest journal's number, and how far there is anything in it.
    fn newest(folder: &Path) -> (u64, u64) {
        let (number, path) = journals_in(&folder.join("records")).unwrap().pop().unwrap();
        (number, seek(File::open(path).unwrap(), SeekFrom::Hole(0)).unwrap())
    }

    #[test]
    fn batches_that_are_synced_go_over_zeros_which_go_over_no_batch() {
        const BATCHES: u64 = 1_000;
        let folder = tempfile::tempdir().unwrap();
        let engine = open(EngineKind::Fjall, folder.path()).unwrap();
        let mut pieces = 0;
        for n in 0..BATCHES {
            let (_, before) = newest(folder.path());
            write(&*engine, n, Sync::Disk);
            let (_, after) = newest(folder.path());
            assert!(after == before || after >= before + PIECE_BYTES, "batch {n}: {before} to {after}");
            pieces += u64::from(after != before);
        }
        assert!((2..BATCHES / 10).contains(&pieces), "{pieces}");
        // Those that are not synced take no zeros; those after them do again.
        for n in BATCHES..2 * BATCHES {
            write(&*engine, n, if n % 7 == 0 { Sync::Disk } else { Sync::Later });
        }
        drop(engine);
        let engine = open(EngineKind::Fjall, folder.path()).unwrap();
        assert!((0..2 * BATCHES).all(|n| engine.get(&key(n)).unwrap() == Some(value(n))));
    }

    #[test]
    fn of_several_new_journals_the_last_is_filled_behind_all_that_may_be_in_it() {
        const BATCH: usize = 1024 * 1024;
        let folder = tempfile::tempdir().unwrap();
        let journal = |number: u64| folder.path().join(format!("{number}.jnl"));
        let mut ahead = Preallocator::before_opening(folder.path()).unwrap();
        ahead.expect(BATCH as u64, false);
        for number in [1, 2] {
            std::fs::write(journal(number), vec![7; BATCH]).unwrap();
        }
        for _ in 0..3 {
            ahead.expect(10, true);
        }
        let bytes = std::fs::read(journal(2)).unwrap();
        assert!(bytes.len() as u64 >= BATCH as u64 + PIECE_BYTES && bytes[..BATCH].iter().all(|byte| *byte == 7));
    }

    #[test]
    fn nothing_goes_over_what_is_there_however_little_was_expected() {
        let folder = tempfile::tempdir().unwrap();
        let mut ahead = Preallocator::before_opening(folder.path()).unwrap();
        let journal = folder.path().join("1.jnl");
        std::fs::write(&journal, vec![7; 100_000]).unwrap();
        (0..3).for_each(|_| ahead.expect(10, true));
        assert_eq!(std::fs::read(&journal).unwrap(), vec![7; 100_000]);
        // In the next piece there is room again.
        ahead.expect(PIECE_BYTES / 2 - 1, true);
        ahead.expect(PIECE_BYTES / 2 - 1, true);
        ahead.expect(PIECE_BYTES / 2 - 1, true);
        let bytes = std::fs::read(&journal).unwrap();
        assert!(bytes.len() as u64 >= 2 * PIECE_BYTES && bytes[..100_000].iter().all(|byte| *byte == 7));
    }

    /// A journal that cannot be opened for lack of file descriptors is not absent: its contents must not be overwritten
    /// with zeros.
    #[test]
    fn a_journal_that_cannot_be_opened_for_now_may_be_there() {
        const BATCH: usize = 1024 * 1024;
        let folder = tempfile::tempdir().unwrap();
        let journal = folder.path().join("1.jnl");
        let mut ahead = Preallocator::before_opening(folder.path()).unwrap();
        std::os::unix::fs::symlink(&journal, &journal).unwrap(); // opening it fails
        ahead.expect(BATCH as u64, true);
        ahead.expect(10, true);
        std::fs::remove_file(&journal).unwrap();
        std::fs::write(&journal, vec![7; BATCH + 10]).unwrap();
        ahead.expect(10, true);
        let bytes = std::fs::read(&journal).unwrap();
        assert!(bytes.len() > BATCH + 10 && bytes[..BATCH + 10].iter().all(|byte| *byte == 7));
    }

    /// fjall begins a new journal by itself, between any two batches.
    #[test]
    fn the_next_journal_is_filled_as_well() {
        let folder = tempfile::tempdir().unwrap();
        let engine = open(EngineKind::Fjall, folder.path()).unwrap();
        let mut random = Rng::with_seed(7);
        let long: Vec<u8> = (0..1024 * 1024).map(|_| random.u8(1..)).collect();
        let mut n = 0u64;
        while newest(folder.path()).0 == 1 {
            engine.write(&mut std::iter::once((b"Klong".as_slice(), Some(long.as_slice()))), Sync::Later).unwrap();
            write(&*engine, n, Sync::Disk);
            n += 1;
        }
        write(&*engine, n, Sync::Disk);
        // Zeros may begin behind a hole: what was written just before is perhaps the first in this journal.
        let (number, _) = newest(folder.path());
        let journal = folder.path().join(format!("records/{number}.jnl"));
        let written_bytes = journal.metadata().unwrap().blocks() * 512;
        assert!(written_bytes >= PIECE_BYTES, "{written_bytes}");
        drop(engine);
        let engine = open(EngineKind::Fjall, folder.path()).unwrap();
        assert!((0..=n).all(|n| engine.get(&key(n)).unwrap() == Some(value(n))));
    }
}

//! [`FileLease`], a lease with a random actor in a file.
//!
//! ```text
//! "dls" version:1 actor:8 through:8 crc32:4        version 1, big endian
//! ```

use alloc::format;
use std::io;
use std::path::PathBuf;

use crate::{ActorId, Lease, Leased, Minter, OwnedFile, Reader};

const HEADER: [u8; 4] = *b"dls\x01";

/// A [`Lease`] in an [`OwnedFile`]. It keeps its random actor from start to start, and takes a new one if the file is a
/// copy or a restored backup. See [`Minter::in_file`].
///
/// When it is dropped, it gives back the counters that its minter has not used.
#[derive(Debug)]
pub struct FileLease {
    file: OwnedFile,
    actor: ActorId,
    /// The last counter that a minter has taken from the stored block.
    minted: Option<u64>,
    through: u64,
}

impl FileLease {
    /// Locks a lease file, which need not exist.
    ///
    /// # Errors
    /// Those of [`OwnedFile::open`].
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        Ok(Self { file: OwnedFile::open(path)?, actor: ActorId::default(), minted: None, through: 0 })
    }

    fn store(&mut self, actor: ActorId, through: u64) -> io::Result<()> {
        let body = [&HEADER[..], &actor.0.to_be_bytes(), &through.to_be_bytes()].concat();
        self.file.replace(&[&body[..], &crc32fast::hash(&body).to_be_bytes()].concat())?;
        (self.actor, self.minted, self.through) = (actor, None, through);
        Ok(())
    }
}

impl Drop for FileLease {
    fn drop(&mut self) {
        if let Some(minted) = self.minted
            && minted < self.through
        {
            // If this fails, the block stays leased, which only leaves a gap.
            let _ = self.store(self.actor, minted);
        }
    }
}

fn decode(bytes: &[u8]) -> Option<Leased<ActorId>> {
    let (body, checksum) = bytes.split_last_chunk()?;
    let mut from =
        Reader::new(body.strip_prefix(&HEADER).filter(|_| crc32fast::hash(body).to_be_bytes() == *checksum)?);
    let mut number = || from.array().ok().map(u64::from_be_bytes);
    Some(Leased { actor: ActorId(number()?), through: number()? })
}

impl Lease<ActorId> for FileLease {
    type Error = io::Error;

    fn load(&mut self) -> io::Result<Leased<ActorId>> {
        let Some(loaded) = self.file.load()? else { return Ok(Leased { actor: self.renew()?, through: 0 }) };
        let damaged = || {
            let why = format!("{} is damaged, or is no lease file", self.file.path().display());
            io::Error::new(io::ErrorKind::InvalidData, why)
        };
        let leased = decode(&loaded.bytes).ok_or_else(damaged)?;
        self.actor = leased.actor;
        Ok(if loaded.is_original { leased } else { Leased { actor: self.renew()?, through: 0 } })
    }

    fn extend(&mut self, through: u64) -> io::Result<()> {
        self.store(self.actor, through)
    }

    fn renew(&mut self) -> io::Result<ActorId> {
        self.store(ActorId::random()?, 0).map(|()| self.actor)
    }

    fn note_minted(&mut self, counter: u64) {
        self.minted = Some(counter);
    }
}

impl Minter<ActorId, FileLease> {
    /// Opens a minter that never reuses a dot: not after a crash, a reinstall, a restored backup or a copy.
    ///
    /// ```
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("lease");
    /// let first = causal::Minter::in_file(&path)?.mint()?;
    /// let second = causal::Minter::in_file(&path)?.mint()?;
    /// assert_ne!(first, second);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// If the file is in use or damaged, or the file system fails.
    pub fn in_file(path: impl Into<PathBuf>) -> io::Result<Self> {
        Self::open(FileLease::open(path)?)
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_restart_keeps_the_actor_and_a_restored_or_copied_file_does_not() {
        let [folder, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mint = |folder: &tempfile::TempDir| Minter::in_file(folder.path().join("lease")).unwrap().mint().unwrap();
        let copy = |from: &tempfile::TempDir, to: &tempfile::TempDir| {
            for name in ["lease", "lease.lock"] {
                fs::copy(from.path().join(name), to.path().join(name)).unwrap();
            }
        };
        let first = mint(&folder);
        copy(&folder, &backup);
        let second = mint(&folder);
        assert!(first.actor == second.actor && first.counter < second.counter);
        copy(&backup, &folder);
        assert!([&folder, &backup].into_iter().all(|it| mint(it).actor != first.actor));
    }

    #[test]
    fn a_clean_stop_leaves_no_gap_and_a_crash_skips_the_block() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lease");
        let mut counters = alloc::vec::Vec::new();
        for mints in [1, 0, 3, 2] {
            let mut minter = Minter::in_file(&path).unwrap().with_block(2);
            counters.extend((0..mints).map(|_| minter.mint().unwrap().counter));
        }
        assert_eq!(counters, [1, 2, 3, 4, 5, 6]);
        let mut minter = Minter::in_file(&path).unwrap();
        minter.mint().unwrap();
        assert_eq!(decode(&fs::read(&path).unwrap()).unwrap().through, 1_006);
    }

    #[test]
    fn a_lease_in_use_or_damaged_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/lease");
        let open = Minter::in_file(&path).unwrap();
        assert_eq!(Minter::in_file(&path).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        drop(open);
        let bytes = fs::read(&path).unwrap();
        assert_eq!((bytes.len(), &bytes[..4]), (24, &HEADER[..]));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            fs::write(&path, damaged).unwrap();
            assert_eq!(Minter::in_file(&path).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}

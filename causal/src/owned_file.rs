//! [`OwnedFile`], a file that one process owns and that notices being copied or restored.

use alloc::format;
use alloc::vec::Vec;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The contents of durable storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// All bytes.
    pub bytes: Vec<u8>,
    /// Whether these are certainly the latest bytes that were written, and no copy of them is in use elsewhere. If not,
    /// their actor must not be used again.
    pub is_original: bool,
}

/// A file with durable writes, locked against other processes, that notices if it is a copy or a restored backup.
///
/// After each write, the file's inode number and status change time go into `<file>.lock`. No copying tool can preserve
/// that time. A snapshot of the whole file system does, so a rollback to one is not noticed. On systems other than Unix
/// the file never counts as original.
#[derive(Debug)]
pub struct OwnedFile {
    path: PathBuf,
    lock: File,
    appending: Option<File>,
}

/// Returns the inode number, the length, and the status change time in seconds and nanoseconds.
#[cfg(unix)]
fn identity(file: &fs::Metadata) -> Option<[u64; 4]> {
    use std::os::unix::fs::MetadataExt as _;
    Some([file.ino(), file.len(), file.ctime().cast_unsigned(), file.ctime_nsec().cast_unsigned()])
}

#[cfg(not(unix))]
fn identity(_: &fs::Metadata) -> Option<[u64; 4]> {
    None
}

fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_os_string();
    name.push(ending);
    name.into()
}

/// Makes the creation or renaming of a file durable.
fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if cfg!(unix) { File::open(parent)?.sync_all() } else { Ok(()) }
}

impl OwnedFile {
    /// Locks a file, which need not exist, and creates its directory.
    ///
    /// # Errors
    /// [`io::ErrorKind::ResourceBusy`] if it is already open, or an error of the file system.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        let locked = || {
            let missing: Vec<&Path> = path.ancestors().skip(1).take_while(|it| !it.exists()).collect();
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            missing.into_iter().try_for_each(sync_parent)?;
            let lock =
                File::options().read(true).write(true).create(true).truncate(false).open(beside(&path, ".lock"))?;
            match lock.try_lock() {
                Ok(()) => Ok(lock),
                Err(TryLockError::WouldBlock) => Err(io::Error::new(io::ErrorKind::ResourceBusy, "it is already open")),
                Err(TryLockError::Error(why)) => Err(why),
            }
        };
        let lock =
            locked().map_err(|why| io::Error::new(why.kind(), format!("cannot open {}: {why}", path.display())))?;
        Ok(Self { path, lock, appending: None })
    }

    /// Returns the file's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the file, or returns `None` if it was never written.
    ///
    /// # Errors
    /// An error of the file system, also if the file was written and is gone.
    pub fn load(&mut self) -> io::Result<Option<Loaded>> {
        let mut noted = Vec::new();
        self.lock.rewind().and_then(|()| self.lock.read_to_end(&mut noted))?;
        match fs::read(&self.path) {
            Ok(bytes) => Ok(Some(Loaded { bytes, is_original: self.stamp()? == Some(noted) })),
            Err(why) if why.kind() == io::ErrorKind::NotFound && noted.is_empty() => Ok(None),
            Err(why) => Err(io::Error::new(why.kind(), format!("cannot read {}: {why}", self.path.display()))),
        }
    }

    /// Appends bytes durably.
    ///
    /// # Errors
    /// An error of the file system. Some of the bytes may have been written.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = self.appending.take().map_or_else(|| File::options().append(true).open(&self.path), Ok)?;
        let file = self.appending.insert(file);
        file.write_all(bytes).and_then(|()| file.sync_data())?;
        self.note()
    }

    /// Replaces the contents atomically and durably.
    ///
    /// # Errors
    /// An error of the file system. The file has either its old or its new contents.
    pub fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        let draft = beside(&self.path, ".new");
        let written = File::create(&draft).and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
        // On a full disk the draft would keep it full.
        written.inspect_err(|_| drop(fs::remove_file(&draft)))?;
        self.appending = None;
        fs::rename(&draft, &self.path).and_then(|()| sync_parent(&self.path))?;
        self.note()
    }

    fn stamp(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(identity(&fs::metadata(&self.path)?).map(|numbers| numbers.map(u64::to_le_bytes).concat()))
    }

    /// Records the file's identity. It is not synced, because a stale one only costs an actor.
    fn note(&mut self) -> io::Result<()> {
        let stamp = self.stamp()?.unwrap_or_default();
        self.lock.rewind().and_then(|()| self.lock.write_all(&stamp))
    }
}

/// Waits for the next tick of the file system's clock. A backup restored within the tick of its last write would pass
/// for the original.
impl Drop for OwnedFile {
    fn drop(&mut self) {
        let changed = |file: io::Result<fs::Metadata>| identity(&file.ok()?).map(|[_, _, time @ ..]| time);
        let Some(written) = changed(fs::metadata(&self.path)) else { return };
        for _ in 0..20 {
            let touched = self.lock.set_modified(std::time::SystemTime::now()).and_then(|()| self.lock.metadata());
            if changed(touched).is_none_or(|now| now > written) {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        // A child process that is being started may share the descriptor, so closing it would not unlock at once.
        let _ = self.lock.unlock();
    }
}

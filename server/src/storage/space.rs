//! The free space of a data directory, and the reserve that lets a node delete keys and restart on a full disk.
//!
//! A file holds the reserve, so that other programs cannot take it. It shrinks when a write of the node does not fit.
//! Where root has filled an ext4 disk, freed blocks go to root's share. So the log also keeps blocks of its own for a restart.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use replica::Intake;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_64;

const RESERVE_FILE: &str = "reserve";
/// The reserve is an eighth of the file system, and at most this: twice the largest table that must be rewritten.
const MAX_RESERVE_BYTES: u64 = 128 << 20;
/// With this much free space, the file holds only enough for a restart.
pub(crate) const AMPLE_BYTES: u64 = 2 << 30;
const RESTART_BYTES: u64 = 2 << 20;
/// The log may always grow to this size before a checkpoint.
const MIN_LOG_BYTES: u64 = 1 << 20;
const RETRY_TIME: Duration = Duration::from_millis(100);
/// A write that does not fit gets this much of the reserve at a time, and this long to use it.
const RELEASE_BYTES: u64 = 512 << 10;
const RELEASE_TIME: Duration = Duration::from_secs(1);
/// The size of each write, where the reserve must be written.
const NOISE_BYTES: u64 = 1 << 20;

/// The directories of this process' nodes. An engine is opened by its path alone, and finds its node here.
static WATCHED: Mutex<Vec<Weak<Space>>> = Mutex::new(Vec::new());

/// One measurement of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Volume {
    pub(crate) free: u64,
    pub(crate) reserve: u64,
}

impl Volume {
    const UNLIMITED: Self = Self { free: u64::MAX / 4, reserve: MAX_RESERVE_BYTES };

    /// A file system that does not report its size counts as unlimited.
    pub(crate) fn of(path: &Path) -> Self {
        match rustix::fs::statvfs(path) {
            Ok(stats) if stats.f_blocks > 0 => Self {
                free: stats.f_bavail.saturating_mul(stats.f_frsize).min(Self::UNLIMITED.free),
                reserve: (stats.f_blocks.saturating_mul(stats.f_frsize) / 8).min(MAX_RESERVE_BYTES),
            },
            _ => Self::UNLIMITED,
        }
    }
}

/// The state of a node's disk at the last measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Level {
    pub(crate) volume: Volume,
    /// The free bytes, with the reserve and without those that the next checkpoints need.
    pub(crate) room: u64,
    pub(crate) is_full: bool,
}

impl Level {
    /// Returns the bytes that can be added before the disk is full. A quarter of the reserve's size is left for writes in flight.
    pub(crate) fn spare(&self) -> u64 {
        self.room.saturating_sub(self.volume.reserve + self.volume.reserve / 4)
    }

    pub(crate) fn is_low(&self) -> bool {
        self.is_full || self.spare() < self.volume.reserve
    }

    /// Returns whether the writes that other nodes have accepted still fit.
    pub(crate) fn has_room_for_peers(&self) -> bool {
        self.room > self.volume.reserve
    }

    /// Returns the size at which the log needs a checkpoint, so that it never takes most of the spare room.
    pub(crate) fn max_log_bytes(&self) -> u64 {
        (self.spare() / 8).max(self.volume.reserve / 32).max(MIN_LOG_BYTES)
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Space {
    directory: PathBuf,
    level: Mutex<Level>,
    /// A copy from `level`, which each turn of a worker reads.
    has_room_for_peers: AtomicBool,
    /// When a write last took some of the reserve. It is locked while the file changes.
    released_at: Mutex<Option<Instant>>,
    /// The number of threads that wait for room.
    waiting: AtomicUsize,
    /// Whether a write waits for room. Otherwise it fails: while the records open or close, nothing would make any.
    pub(crate) may_wait: AtomicBool,
    /// Whether commands that add data are refused.
    pub(crate) refuses_data: AtomicBool,
    /// Whether the running save must end.
    pub(crate) ends_save: AtomicBool,
    /// While the engine reclaims space: the bytes that were logged since it began.
    logged_during_reclaim: Mutex<Option<u64>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Space {
    /// Returns the space of a node without a disk.
    pub(crate) fn unlimited() -> Arc<Self> {
        Self::new(PathBuf::new())
    }

    fn new(directory: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            directory,
            level: Mutex::new(Level { volume: Volume::UNLIMITED, room: Volume::UNLIMITED.free, is_full: false }),
            has_room_for_peers: AtomicBool::new(true),
            released_at: Mutex::new(None),
            waiting: AtomicUsize::new(0),
            may_wait: AtomicBool::new(false),
            refuses_data: AtomicBool::new(false),
            ends_save: AtomicBool::new(false),
            logged_during_reclaim: Mutex::new(None),
        })
    }

    /// Releases the reserve of a locked directory for the node's start. The first measurement takes it again.
    pub(crate) fn open(directory: &Path) -> Arc<Self> {
        let space = Self::new(directory.to_owned());
        space.shrink_reserve(0);
        let mut watched = lock(&WATCHED);
        watched.retain(|space| space.strong_count() > 0);
        watched.push(Arc::downgrade(&space));
        space
    }

    pub(crate) fn level(&self) -> Level {
        *lock(&self.level)
    }

    /// Returns which writes of other nodes fit.
    #[inline]
    pub(crate) fn intake(&self) -> Intake {
        if self.has_room_for_peers.load(Relaxed) {
            return Intake::All;
        }
        let Level { room, volume, .. } = self.level();
        if room > volume.reserve / 2 { Intake::Shrinking } else { Intake::Removals }
    }

    pub(crate) fn has_waiting_write(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    /// Measures the disk, and fills up the reserve. `engine_needs_room` is [`Engine::needs_room`](super::engine::Engine::needs_room).
    pub(crate) fn measure(&self, log_bytes: u64, engine_needs_room: bool) -> Level {
        let released_at = lock(&self.released_at);
        let volume = Volume::of(&self.directory);
        let held = self.held_bytes();
        // In an engine, a record can take twice its size in the log.
        let mut room = (volume.free + held).saturating_sub(2 * log_bytes);
        // The file system does not report a quota, so a failed write counts more than its figures.
        if self.has_waiting_write() || engine_needs_room {
            room = 0;
        }
        let mut level = Level { volume, room, is_full: false };
        // The margin keeps the node from stepping aside and back with each checkpoint.
        let margin = if self.level().is_full { volume.reserve / 8 } else { 0 };
        level.is_full = level.spare() <= margin;
        *lock(&self.level) = level;
        self.has_room_for_peers.store(level.has_room_for_peers(), Relaxed);

        let wanted = if room > AMPLE_BYTES { RESTART_BYTES } else { volume.reserve };
        // A little stays free for the writes that cannot be repeated.
        let affordable = (volume.free + held).saturating_sub(volume.reserve / 16).min(wanted);
        let is_lent =
            released_at.is_some_and(|at| at.elapsed() < RELEASE_TIME) || lock(&self.logged_during_reclaim).is_some();
        if held > wanted {
            self.shrink_reserve(wanted);
        } else if held < affordable && !is_lent {
            self.grow_reserve(held, affordable);
        }
        level
    }

    fn held_bytes(&self) -> u64 {
        std::fs::metadata(self.directory.join(RESERVE_FILE)).map_or(0, |file| file.len())
    }

    /// Where this fails, the node still refuses writes in time, but other programs can take the rest.
    fn grow_reserve(&self, held: u64, bytes: u64) {
        let file = File::options().write(true).create(true).truncate(false).open(self.directory.join(RESERVE_FILE));
        if file.is_ok_and(|file| allocate(&file, held, bytes).is_err()) {
            self.shrink_reserve(held);
        }
    }

    /// Returns whether the file exists, and has this size now.
    fn shrink_reserve(&self, bytes: u64) -> bool {
        File::options().write(true).open(self.directory.join(RESERVE_FILE)).and_then(|file| file.set_len(bytes)).is_ok()
    }

    /// Gives up to this much of the reserve to the node's own writes. Returns false if none is left.
    fn release(&self, bytes: u64) -> bool {
        let mut released_at = lock(&self.released_at);
        *released_at = Some(Instant::now());
        let held = self.held_bytes();
        held > 0 && self.shrink_reserve(held.saturating_sub(bytes))
    }

    /// Runs the engine's reclaim with the whole reserve. The log must leave it room meanwhile.
    pub(crate) fn reclaiming<T>(&self, reclaim: impl FnOnce() -> T) -> T {
        *lock(&self.logged_during_reclaim) = Some(0);
        self.release(u64::MAX);
        let result = reclaim();
        // The next measurement takes the reserve back.
        *lock(&self.released_at) = None;
        *lock(&self.logged_during_reclaim) = None;
        result
    }

    /// Delays a batch of the log while a reclaim needs the rest of the reserve. Deletions take space before they free any.
    pub(crate) fn admit_batch(&self, bytes: u64) {
        if let Some(logged) = lock(&self.logged_during_reclaim).as_mut() {
            *logged += bytes;
        }
        while *lock(&self.logged_during_reclaim) > Some(MIN_LOG_BYTES) && self.may_wait.load(Relaxed) {
            let Volume { free, reserve } = self.level().volume;
            if free > reserve / 2 + reserve / 8 {
                return;
            }
            std::thread::sleep(RETRY_TIME);
        }
    }
}

/// Makes a file take the space from `start` to `end`.
fn allocate(file: &File, start: u64, end: u64) -> io::Result<()> {
    let blocks_before = file.metadata()?.blocks();
    match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, end) {
        Ok(()) if file.metadata()?.blocks() > blocks_before => return Ok(()),
        // ZFS only checks that the space is free, and leaves the file sparse.
        Ok(()) | Err(Errno::OPNOTSUPP) => {}
        Err(why) => return Err(why.into()),
    }
    // Such a file system may also compress and deduplicate, so no two pieces are alike.
    let mut piece = vec![0; NOISE_BYTES as usize];
    for offset in (start..end).step_by(piece.len()) {
        for (index, word) in piece.as_chunks_mut().0.iter_mut().enumerate() {
            *word = xxh3_64(&(offset + 8 * index as u64).to_le_bytes()).to_le_bytes();
        }
        file.write_all_at(&piece[..NOISE_BYTES.min(end - offset) as usize], offset)?;
    }
    file.sync_data()
}

fn lacks_space<T, E: Display>(result: &Result<T, E>) -> bool {
    result.as_ref().is_err_and(|why| is_lack_of_space(&why.to_string()))
}

fn space_of(path: &Path) -> Option<Arc<Space>> {
    lock(&WATCHED).iter().rev().filter_map(Weak::upgrade).find(|space| path.starts_with(&space.directory))
}

/// Repeats a write in a node's directory while it fails for lack of space and some of the reserve is left.
pub(crate) fn retry_with_reserve<T, E: Display>(path: &Path, mut write: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let mut result = write();
    // Another program may be taking all that is freed, so the steps are small.
    while lacks_space(&result) && space_of(path).is_some_and(|space| space.release(RELEASE_BYTES)) {
        result = write();
    }
    result
}

/// Repeats a write in a running node's directory while it fails for lack of space. It must not be a sync, which may succeed the
/// second time without the data.
pub(crate) fn retry_while_full<T, E: Display>(path: &Path, mut write: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let mut result = retry_with_reserve(path, &mut write);
    if !lacks_space(&result) {
        return result;
    }
    let Some(space) = space_of(path).filter(|space| space.may_wait.load(Relaxed)) else { return result };
    tracing::warn!("a write to {} waits for free space", path.display());
    space.waiting.fetch_add(1, Relaxed);
    while lacks_space(&result) && space.may_wait.load(Relaxed) {
        std::thread::sleep(RETRY_TIME);
        space.release(u64::MAX);
        result = write();
    }
    space.waiting.fetch_sub(1, Relaxed);
    result
}

/// The errors of an engine keep only the text of their cause.
fn is_lack_of_space(error: &str) -> bool {
    [Errno::NOSPC, Errno::DQUOT].iter().any(|errno| error.contains(&errno.to_string()))
}

//! The write-ahead log: numbered batches of changes, in segment files beside the engine's own.
//!
//! A segment is deleted once the engine's checkpoint covers all its batches. A writer that still has changes in memory
//! holds a [`Pin`], which keeps the checkpoint's number below its first batch.

pub(crate) mod format;
pub(super) mod replay;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use crate::base::cold;
use crate::base::os::file_limit::retry_while_exhausted;
use crate::storage::engine::high_water::Ledger;
use crate::storage::engine::log::format::{Frame, Item, items};
use crate::storage::engine::log::replay::{Replayed, Replaying, replay};
use crate::storage::engine::unreadable::used_bytes;
use crate::storage::engine::{EngineError, Sync};
use crate::storage::space::{retry_while_full, retry_with_reserve};

/// The size from which the next batch starts a new segment.
const SEGMENT_BYTES: u64 = 32 * 1024 * 1024;

/// Small synced batches are written over this many zeros. A sync that extends the file also commits the file system's
/// journal, which about doubles its time.
const PREALLOCATED_BYTES: u64 = 256 * 1024;
/// Zeros are written a page at a time. Linux caches a larger write as one unit, and any change dirties all of it.
static ZERO_PAGE: [u8; 4096] = [0; 4096];

/// The active segment owns this many blocks beyond its end, or up to twice that. With them a node can restart, and log some
/// deletions, although the file system gives it no more.
const AHEAD_BYTES: u64 = 512 * 1024;
/// A new segment is made under this name, which a replay ignores.
const DRAFT: &str = "next-segment";

/// Allocates blocks without changing the file's length. Fails only if there is no room.
#[cfg(target_os = "linux")]
fn allocate_ahead(file: &File, from: u64, bytes: u64) -> io::Result<()> {
    use rustix::io::Errno;
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, from, bytes) {
        Err(why @ (Errno::NOSPC | Errno::DQUOT)) => Err(why.into()),
        _ => Ok(()),
    }
}

/// Elsewhere `fallocate` would lengthen the file, so a full disk has only the reserve.
#[cfg(not(target_os = "linux"))]
fn allocate_ahead(_file: &File, _from: u64, _bytes: u64) -> io::Result<()> {
    Ok(())
}

/// One file of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Segment {
    /// The number of its first batch.
    pub(super) first: u64,
    /// The id of its store. It is in the file's name, so that a repair needs no other file.
    store_id: u64,
    /// The length of its batches.
    bytes: u64,
}

impl Segment {
    /// Lists the segments in order, without their lengths.
    pub(super) fn all_in(folder: &Path) -> io::Result<Vec<Self>> {
        let parse_name = |name: &str| {
            let (first, store_id) = name.strip_suffix(".log")?.split_once('-')?;
            let first = first.parse().ok().filter(|first| *first > 0)?;
            Some(Self { first, store_id: u64::from_str_radix(store_id, 16).ok()?, bytes: 0 })
        };
        let mut segments = Vec::new();
        for entry in retry_while_exhausted(|| std::fs::read_dir(folder))? {
            segments.extend(entry?.file_name().to_str().and_then(parse_name));
        }
        cold::sort(&mut segments);
        Ok(segments)
    }

    fn path(&self, folder: &Path) -> PathBuf {
        folder.join(format!("{:020}-{:016x}.log", self.first, self.store_id))
    }

    fn seed(&self) -> u64 {
        self.store_id ^ self.first.rotate_left(40)
    }

    fn create(&self, folder: &Path) -> io::Result<File> {
        let file = retry_while_full(folder, || retry_while_exhausted(|| File::create(self.path(folder))))?;
        retry_while_exhausted(|| File::open(folder))?.sync_all().map(|()| file)
    }

    /// Overwrites a torn last write with zeros, and saves it in a file. Truncating would free the blocks ahead.
    fn erase_torn(&self, folder: &Path) -> io::Result<File> {
        let path = self.path(folder);
        let file = File::options().read(true).write(true).open(&path)?;
        let mut rest = vec![0; file.metadata()?.len().saturating_sub(self.bytes) as usize];
        file.read_exact_at(&mut rest, self.bytes)?;
        rest.truncate(used_bytes(&rest));
        if !rest.is_empty() {
            let saved = path.with_extension(format!("torn-{}", self.bytes));
            let fate = match std::fs::write(&saved, &rest) {
                Ok(()) => format!("saved in {}", saved.display()),
                Err(why) if why.kind() == io::ErrorKind::StorageFull => "not saved, as the disk is full".to_owned(),
                Err(why) => return Err(why),
            };
            let bytes = rest.len();
            tracing::warn!(
                "the log's last write was torn and never acknowledged: its {bytes} bytes were cut off and {fate}"
            );
            rest.fill(0);
            file.write_all_at(&rest, self.bytes)?;
        }
        file.sync_all().map(|()| file)
    }

    /// Verifies the batches that it had when it was listed. Later ones may be half written.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if one is unreadable or missing.
    pub(super) fn verify(&self, folder: &Path) -> Result<usize, EngineError> {
        let path = self.path(folder);
        let damaged = || EngineError::Damaged(format!("{} cannot be read", path.display()));
        let bytes = match std::fs::read(&path) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Err(damaged()),
            read => read?,
        };
        let bytes = bytes.get(..self.bytes as usize).ok_or_else(damaged)?;
        let intact = items(bytes, self.seed()).take_while(|(item, _)| !matches!(item, Item::Unreadable(_)));
        if intact.last().map_or(0, |(_, end)| end) == bytes.len() { Ok(bytes.len()) } else { Err(damaged()) }
    }
}

/// Keeps the batches from one on in the log, until it is dropped.
#[derive(Debug)]
pub(crate) struct Pin(#[expect(dead_code, reason = "the log watches it until it is dropped")] Arc<u64>);

/// The open log.
pub(super) struct Log {
    folder: PathBuf,
    ledger: Arc<Ledger>,
    /// The full segments, oldest first.
    full: Vec<Segment>,
    active: Segment,
    file: File,
    /// The end of the zeros ahead of the active segment's batches.
    zeroed_bytes: u64,
    /// The end of the blocks that it has tried to allocate.
    allocated_bytes: u64,
    last_batch: u64,
    last_synced: u64,
    pins: Vec<Weak<u64>>,
}

impl Log {
    /// Opens the log, and returns it with the changes after the checkpoint.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if a batch up to `required` is missing. No file changes then.
    pub(super) fn open(
        folder: &Path,
        ledger: Arc<Ledger>,
        checkpointed: u64,
        required: u64,
    ) -> Result<(Self, Replaying), EngineError> {
        let store_id = ledger.entry().store_id;
        let Replayed { mut segments, changes, last: last_batch } = replay(folder, store_id, checkpointed, required)?;
        let (active, file) = match segments.pop() {
            Some(active) => (active, active.erase_torn(folder)?),
            None => {
                let active = Segment { first: last_batch + 1, store_id, bytes: 0 };
                (active, active.create(folder)?)
            }
        };
        debug_assert!(active.first <= last_batch + 1, "the replay has reached the active segment");
        // Only now are the replayed batches synced: they may have been in the page cache alone.
        ledger.mark_synced(last_batch)?;
        let folder = folder.to_owned();
        let last_synced = last_batch;
        let pins = Vec::new();
        let full = segments;
        let log = Self {
            folder,
            ledger,
            full,
            active,
            file,
            zeroed_bytes: 0,
            allocated_bytes: 0,
            last_batch,
            last_synced,
            pins,
        };
        Ok((log, changes))
    }

    /// Lists the segments.
    pub(super) fn segments(&self) -> Vec<Segment> {
        self.full.iter().copied().chain([self.active]).collect()
    }

    /// Returns the size of all segments.
    pub(super) fn bytes(&self) -> u64 {
        self.active.bytes + self.full.iter().map(|segment| segment.bytes).sum::<u64>()
    }

    /// Pins the batches from the next one on.
    pub(super) fn pin(&mut self) -> Pin {
        let first = Arc::new(self.last_batch + 1);
        self.pins.push(Arc::downgrade(&first));
        Pin(first)
    }

    pub(super) fn last_batch(&self) -> u64 {
        self.last_batch
    }

    /// Returns the last batch before all pinned ones.
    pub(super) fn last_unpinned(&mut self) -> u64 {
        self.pins.retain(|pin| pin.strong_count() > 0);
        self.pins.iter().filter_map(Weak::upgrade).map(|first| *first - 1).fold(self.last_batch, u64::min)
    }

    /// Appends frames as one atomic batch.
    pub(super) fn append(&mut self, mut frames: Vec<Frame>, sync: Sync) -> io::Result<()> {
        if self.active.bytes >= SEGMENT_BYTES {
            self.start_segment()?;
        }
        let mut last_frame = frames.pop().unwrap_or_default();
        last_frame.commit(self.last_batch + 1, self.last_synced);
        frames.push(last_frame);
        let end = self.active.bytes + frames.iter().map(|frame| frame.bytes() as u64).sum::<u64>();
        for mut frame in frames {
            let sealed = frame.seal(self.active.seed(), self.active.bytes);
            retry_while_full(&self.folder, || self.file.write_all_at(sealed, self.active.bytes))?;
            self.active.bytes += frame.bytes() as u64;
            if sync == Sync::Disk && self.active.bytes == end && (frame.bytes() as u64) < PREALLOCATED_BYTES / 2 {
                self.write_zeros_ahead();
            }
        }
        self.last_batch += 1;
        if self.active.bytes + AHEAD_BYTES > self.allocated_bytes {
            self.allocated_bytes = self.active.bytes + 2 * AHEAD_BYTES;
            // If the disk is full, a later batch reports it.
            let _ = allocate_ahead(&self.file, self.active.bytes, 2 * AHEAD_BYTES);
        }
        if sync == Sync::Disk { self.sync() } else { self.ledger.update(|entry| entry.written = self.last_batch) }
    }

    fn write_zeros_ahead(&mut self) {
        if self.active.bytes >= self.zeroed_bytes {
            let from = self.active.bytes.next_multiple_of(ZERO_PAGE.len() as u64);
            self.zeroed_bytes = from + PREALLOCATED_BYTES;
            // A failure only costs speed. If the disk is full, a batch reports it.
            let _ = (from..self.zeroed_bytes)
                .step_by(ZERO_PAGE.len())
                .try_for_each(|at| self.file.write_all_at(&ZERO_PAGE, at));
        }
    }

    /// Records in the ledger that the log may have events, and perhaps blocks, which earlier releases cannot replay.
    pub(super) fn note_frames(&self, has_blocks: bool) -> io::Result<()> {
        self.ledger.note_frames(has_blocks)
    }

    /// Syncs all batches to disk.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.last_synced < self.last_batch {
            self.file.sync_data()?;
            self.last_synced = self.last_batch;
            // The ledger follows the sync, so that it never requires a batch that a power loss can take.
            self.ledger.update(|entry| (entry.written, entry.synced) = (self.last_batch, self.last_batch))?;
        }
        Ok(())
    }

    /// Syncs the active segment and starts another, unless it is empty or the disk has no room for one.
    pub(super) fn start_segment(&mut self) -> io::Result<()> {
        if self.active.first <= self.last_batch {
            // A replay takes a broken batch for damage unless it is in the last segment, so the sync comes first.
            self.sync()?;
            let draft = self.folder.join(DRAFT);
            let file = retry_while_full(&self.folder, || retry_while_exhausted(|| File::create(&draft)))?;
            if retry_with_reserve(&self.folder, || allocate_ahead(&file, 0, AHEAD_BYTES)).is_err() {
                // The active segment keeps the blocks that it has.
                return std::fs::remove_file(&draft);
            }
            self.file.set_len(self.active.bytes)?;
            let next = Segment { first: self.last_batch + 1, bytes: 0, ..self.active };
            retry_while_full(&self.folder, || std::fs::rename(&draft, next.path(&self.folder)))?;
            retry_while_exhausted(|| File::open(&self.folder))?.sync_all()?;
            self.file = file;
            self.zeroed_bytes = 0;
            self.allocated_bytes = AHEAD_BYTES;
            self.full.push(std::mem::replace(&mut self.active, next));
        }
        assert_eq!(self.last_synced, self.last_batch, "every batch before an empty segment is synced");
        Ok(())
    }

    /// Forgets the segments that a checkpoint covers, and returns the number of the first batch that stays.
    pub(super) fn release(&mut self, checkpointed: u64) -> u64 {
        assert!(checkpointed <= self.last_synced, "a checkpoint covers only synced batches");
        assert!(checkpointed <= self.last_unpinned(), "a checkpoint covers no pinned batch");
        let covered = count_covered(&self.segments(), checkpointed);
        self.full.drain(..covered);
        let first = self.full.first().unwrap_or(&self.active).first;
        assert!(first <= self.last_unpinned() + 1, "no pinned batch is in a deleted segment");
        first
    }
}

/// Returns how many of these segments hold only checkpointed batches. The last never counts.
fn count_covered(segments: &[Segment], checkpointed: u64) -> usize {
    segments.iter().skip(1).take_while(|next| next.first <= checkpointed + 1).count()
}

/// Deletes the segments that start before a batch.
pub(super) fn delete_before(folder: &Path, first: u64) -> io::Result<()> {
    let mut earlier = Segment::all_in(folder)?.into_iter().take_while(|segment| segment.first < first);
    earlier.try_for_each(|segment| std::fs::remove_file(segment.path(folder)))
}

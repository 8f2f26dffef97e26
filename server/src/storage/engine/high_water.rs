//! The high-water mark of batch numbers, in the file `ledger` beside the engine's own. It reveals a lost tail of the
//! records.
//!
//! ```text
//! two slots, at 0 and 4096, written in turn:
//! "dtlg" version:1 suspect:1 store_id:8 turn:8 written:8 synced:8 min_seqno:8 boot_id:16 crc32:4  big-endian
//! ```
//! It is written after each batch, so it is never ahead of the records. It is one batch behind if the process was
//! killed in between, and up to a second behind after a power loss, because it is synced once a second. Unsynced
//! batches must be present until the machine reboots (`boot_id` is the kernel's); after that, only synced ones.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::base::error::Error;
use crate::storage::engine::Engine;
use crate::storage::engine::batch_number::BATCH_KEY;

const MAGIC: &[u8; 4] = b"dtlg";
/// The version of a store that may have blocks of cells. Earlier releases refuse it, instead of taking those for damage.
const VERSION: u8 = 6;
/// The version of any other store whose log may have events.
const VERSION_WITHOUT_BLOCKS: u8 = 5;
/// The version of a store of release 0.3.0, whose log may have events but no splices.
const VERSION_WITHOUT_SPLICES: u8 = 4;
/// The version of a store with any other log. Release 0.1.0 refuses it, instead of ignoring the log.
const VERSION_WITHOUT_EVENTS: u8 = 3;
/// Versions 1 and 2 are those of stores without one.
const VERSION_WITHOUT_LOG: u8 = 2;
const SLOT_BYTES: u64 = 4096;
const ENTRY_BYTES: usize = 4 + 2 + 5 * 8 + 16 + 4;
/// The read size when searching the records.
const CHUNK_BYTES: u64 = 1024 * 1024;
/// The sync period of the file.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The contents of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    /// The id of its store.
    pub(super) store_id: u64,
    /// The last batch that was written.
    pub(super) written: u64,
    /// The last batch that was synced.
    pub(super) synced: u64,
    /// Whether batches go to the log. If not, the store must be migrated.
    pub(super) has_log: bool,
    /// Whether the log may have the events of clocks.
    pub(super) has_events: bool,
    /// Whether the log and the records may have blocks of cells.
    pub(super) has_blocks: bool,
    /// Without a log: a lower bound for the next batch's sequence number in fjall's journal.
    pub(super) min_seqno: u64,
    /// Whether a damaged record was found.
    pub(super) is_suspect: bool,
    /// The kernel's boot id when it was written.
    pub(super) boot_id: [u8; 16],
}

impl Entry {
    /// Returns the last batch that must be present, if every write was passed to the operating system.
    pub(super) fn last_required(&self) -> u64 {
        if self.boot_id != [0; 16] && self.boot_id == boot_id() { self.written } else { self.synced }
    }

    /// Returns the last batch that must be present in a store with this engine.
    pub(super) fn last_required_for(&self, raw: &dyn Engine) -> u64 {
        if raw.wants_syncs() && !self.has_log { self.synced } else { self.last_required() }
    }

    fn encode(&self, turn: u64) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        let version = match self {
            Self { has_log: false, .. } => VERSION_WITHOUT_LOG,
            Self { has_events: false, .. } => VERSION_WITHOUT_EVENTS,
            Self { has_blocks: false, .. } => VERSION_WITHOUT_BLOCKS,
            _ => VERSION,
        };
        out.extend([version, u8::from(self.is_suspect)]);
        for number in [self.store_id, turn, self.written, self.synced, self.min_seqno] {
            out.extend(number.to_be_bytes());
        }
        out.extend(self.boot_id);
        out.extend(crc32fast::hash(&out).to_be_bytes());
        out
    }

    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Result<(u64, Self), Unreadable> {
        let (entry, checksum) = bytes.split_last_chunk::<4>().ok_or(Unreadable::Damaged)?;
        if u32::from_be_bytes(*checksum) != crc32fast::hash(entry) {
            return Err(Unreadable::Damaged);
        }
        let (head, rest) = entry.split_first_chunk::<6>().ok_or(Unreadable::Damaged)?;
        if !head.starts_with(MAGIC) || !(1..=VERSION).contains(&head[4]) {
            return Err(Unreadable::OtherVersion);
        }
        let (numbers, boot_id) = rest.split_last_chunk::<16>().ok_or(Unreadable::Damaged)?;
        let (numbers, _) = numbers.as_chunks::<8>();
        let [store_id, turn, written, synced, min_seqno] = numbers else { return Err(Unreadable::Damaged) };
        let [store_id, turn, written, synced, min_seqno] =
            [store_id, turn, written, synced, min_seqno].map(|bytes| u64::from_be_bytes(*bytes));
        let has_log = head[4] >= VERSION_WITHOUT_EVENTS;
        let has_events = head[4] >= VERSION_WITHOUT_SPLICES;
        let has_blocks = head[4] > VERSION_WITHOUT_BLOCKS;
        let is_suspect = head[5] != 0;
        let boot_id = *boot_id;
        Ok((turn, Self { store_id, written, synced, min_seqno, has_log, has_events, has_blocks, is_suspect, boot_id }))
    }
}

/// The reason a slot is unusable.
enum Unreadable {
    Damaged,
    OtherVersion,
}

/// Returns the kernel's boot id, or zeros if there is none. Then only synced batches are required.
fn boot_id() -> [u8; 16] {
    let name = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    uuid::Uuid::parse_str(name.trim()).map_or([0; 16], uuid::Uuid::into_bytes)
}

/// The file.
pub(super) struct Ledger {
    file: File,
    state: Mutex<State>,
    /// A copy for monitoring, which must not wait for the lock during a sync.
    is_suspect: AtomicBool,
}

struct State {
    turn: u64,
    entry: Entry,
    synced_at: Instant,
}

impl Ledger {
    /// Creates the file for a new store.
    ///
    /// # Errors
    /// [`Error::Directory`] if it cannot be made.
    pub(super) fn create(records: &Path) -> Result<Self, Error> {
        let create = || -> io::Result<Self> {
            std::fs::create_dir_all(records)?;
            // Rename it only when complete: a store without this file is refused.
            let path = records.join("ledger");
            let draft = records.join("ledger.new");
            let file = File::options().create(true).truncate(true).read(true).write(true).open(&draft)?;
            let store_id = uuid::Uuid::new_v4().as_u64_pair().0;
            let entry = Entry { store_id, has_log: true, boot_id: boot_id(), ..Entry::default() };
            for turn in [0, 1] {
                let mut slot = entry.encode(turn);
                slot.resize(SLOT_BYTES as usize, 0);
                file.write_all_at(&slot, turn * SLOT_BYTES)?;
            }
            file.sync_all()?;
            std::fs::rename(&draft, &path)?;
            File::open(records)?.sync_all()?;
            Ok(Self {
                file,
                is_suspect: entry.is_suspect.into(),
                state: Mutex::new(State { turn: 1, entry, synced_at: Instant::now() }),
            })
        };
        create().map_err(|why| Error::Directory(records.to_owned(), why))
    }

    /// Opens the file of an existing store.
    ///
    /// # Errors
    /// [`Error::OtherVersion`] if it is missing or from another release; [`Error::DamagedData`] if it is unreadable.
    pub(super) fn open(records: &Path) -> Result<Self, Error> {
        let path = records.join("ledger");
        let damaged = |why: &str| Error::DamagedData { path: records.to_owned(), why: why.to_owned() };
        let file = match File::options().read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(why) if matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                // An earlier release's interrupted creation, or an empty folder that cannot be replaced: a mount or a
                // link.
                if has_only_drafts(records) {
                    return Self::create(records);
                }
                let is_lost = has_batches(records);
                return Err(if is_lost { damaged("its ledger is gone") } else { Error::OtherVersion(records.into()) });
            }
            Err(why) => return Err(Error::Directory(path, why)),
        };
        let slots = [0, 1].map(|slot| {
            let mut bytes = [0; ENTRY_BYTES];
            file.read_exact_at(&mut bytes, slot * SLOT_BYTES).map_err(|_| Unreadable::Damaged)?;
            Entry::decode(&bytes)
        });
        let is_other_release = slots.iter().all(|slot| matches!(slot, Err(Unreadable::OtherVersion)));
        match slots.into_iter().filter_map(Result::ok).max_by_key(|(turn, _)| *turn) {
            Some((turn, entry)) => Ok(Self {
                file,
                is_suspect: entry.is_suspect.into(),
                state: Mutex::new(State { turn, entry, synced_at: Instant::now() }),
            }),
            None if is_other_release => Err(Error::OtherVersion(records.to_owned())),
            None => Err(damaged("its ledger cannot be read")),
        }
    }

    /// Returns the current entry.
    pub(super) fn entry(&self) -> Entry {
        self.state.lock().entry
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.is_suspect.load(Ordering::Relaxed)
    }

    /// Changes the entry and writes it.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(super) fn update(&self, edit: impl FnOnce(&mut Entry)) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let before = state.entry;
        edit(&mut state.entry);
        self.is_suspect.store(state.entry.is_suspect, Ordering::Relaxed);
        // The numbers of a store without a log were written by another release.
        if before.has_log {
            debug_assert!(before.synced <= state.entry.synced, "a synced batch stays synced");
            debug_assert!(state.entry.synced <= state.entry.written, "only a written batch is synced");
        }
        state.turn += 1;
        self.file.write_all_at(&state.entry.encode(state.turn), state.turn % 2 * SLOT_BYTES)?;
        if state.synced_at.elapsed() >= SYNC_INTERVAL {
            self.file.sync_data()?;
            state.synced_at = Instant::now();
        }
        Ok(())
    }

    /// Records that the log may have events, and perhaps blocks, in both slots, unless that is the case already.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(super) fn note_frames(&self, has_blocks: bool) -> io::Result<()> {
        let known = self.entry();
        let has_blocks = has_blocks || known.has_blocks;
        if known.has_events && known.has_blocks == has_blocks {
            return Ok(());
        }
        let note = |entry: &mut Entry| (entry.has_events, entry.has_blocks) = (true, has_blocks);
        (0..2).try_for_each(|_| self.update(note).and_then(|()| self.file.sync_data()))
    }

    /// Records that the store has a log and that all batches up to `last` are synced, in both slots.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(super) fn mark_synced(&self, last: u64) -> io::Result<()> {
        let entry =
            Entry { written: last, synced: last, has_log: true, min_seqno: 0, boot_id: boot_id(), ..self.entry() };
        (0..2).try_for_each(|_| self.update(|current| *current = entry).and_then(|()| self.file.sync_data()))
    }
}

/// Returns whether the folder holds only the remains of an interrupted creation.
fn has_only_drafts(records: &Path) -> bool {
    let is_draft = |entry: io::Result<std::fs::DirEntry>| entry.is_ok_and(|entry| entry.file_name() == "ledger.new");
    std::fs::read_dir(records).is_ok_and(|mut entries| entries.all(is_draft))
}

/// Returns whether the records have a log or batch numbers, in which case the file once existed.
fn has_batches(records: &Path) -> bool {
    let find_batch_key = |path: PathBuf| {
        let mut file = File::open(path).ok()?;
        let mut bytes = Vec::new();
        // Overlap the reads, to find a match that spans two.
        while file.by_ref().take(CHUNK_BYTES).read_to_end(&mut bytes).ok()? > 0 {
            if bytes.windows(BATCH_KEY.len()).any(|window| window == BATCH_KEY) {
                return Some(());
            }
            bytes.drain(..bytes.len().saturating_sub(BATCH_KEY.len()));
        }
        None
    };
    let is_log = |path: &Path| path.extension().is_some_and(|ending| ending == "log");
    let mut paths = std::fs::read_dir(records).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.any(|path| is_log(&path) || find_batch_key(path).is_some())
}

#[cfg(test)]
mod tests {
    use super::{Entry, Ledger};
    use crate::base::config::storage::EngineKind;
    use crate::storage::engine::{Sync, open};

    /// A missing ledger is damage, not a sign of another release.
    #[test]
    fn missing_ledger_is_reported_as_damage() {
        for (kind, name) in [(EngineKind::Fjall, "records"), (EngineKind::Redb, "records.redb")] {
            let folder = tempfile::tempdir().unwrap();
            let engine = open(kind, folder.path()).unwrap();
            engine.write(&mut std::iter::once((b"K".as_slice(), Some(b"v".as_slice()))), Sync::Disk).unwrap();
            drop(engine);
            let records = folder.path().join(name);
            std::fs::remove_file(records.join("ledger")).unwrap();
            assert!(Ledger::open(&records).err().unwrap().to_string().contains("its ledger is gone"));
        }
    }

    #[test]
    fn ledger_survives_one_corrupt_slot_but_not_two() {
        let folder = tempfile::tempdir().unwrap();
        let records = folder.path().join("records");
        let ledger = Ledger::create(&records).unwrap();
        for written in 1..=5 {
            ledger.update(|entry| *entry = Entry { written, ..*entry }).unwrap();
        }
        drop(ledger);
        let path = records.join("ledger");
        let whole = std::fs::read(&path).unwrap();
        assert_eq!(Ledger::open(&records).unwrap().entry().written, 5);
        for (broken, left) in [(0, 4), (4096, 5), (20, 4)] {
            let mut bytes = whole.clone();
            // The fifth change is turn 6, in the first slot.
            bytes[broken] ^= 1;
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(Ledger::open(&records).unwrap().entry().written, left, "{broken}");
        }
        let mut bytes = whole;
        bytes[10] ^= 1;
        bytes[4106] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(Ledger::open(&records).err().unwrap().to_string().contains("ledger cannot be read"));
    }

    #[test]
    fn open_creates_a_ledger_in_an_empty_folder_or_after_an_interrupted_creation() {
        let folder = tempfile::tempdir().unwrap();
        let records = folder.path().join("records");
        std::fs::create_dir(&records).unwrap();
        std::fs::write(records.join("ledger.new"), b"half").unwrap();
        assert_eq!(Ledger::open(&records).unwrap().entry().written, 0);
        let (elsewhere, link) = (folder.path().join("elsewhere"), folder.path().join("link"));
        std::fs::create_dir(&elsewhere).unwrap();
        std::os::unix::fs::symlink(&elsewhere, &link).unwrap();
        assert_eq!(Ledger::open(&link).unwrap().entry().written, 0);
    }

    #[test]
    fn old_records_without_a_ledger_are_reported_as_another_release() {
        let folder = tempfile::tempdir().unwrap();
        let records = folder.path().join("records");
        std::fs::create_dir(&records).unwrap();
        std::fs::write(records.join("0.jnl"), b"something").unwrap();
        assert!(Ledger::open(&records).err().unwrap().to_string().contains("another release"));
    }
}

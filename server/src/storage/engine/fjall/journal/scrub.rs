//! Verifies the journals of an open store incrementally. fjall also has their contents in memory and reads them only
//! when opening, so damage would otherwise stay hidden until all owners restart, perhaps at once.
//!
//! Only batches written before the scrub began are checked. Later ones may be half written.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::Path;

use crate::storage::engine::batch_number::Note;
use crate::storage::engine::fjall::journal::format::{Batch, batch_at};
use crate::storage::engine::fjall::journal::{journals_in, used_bytes};
use crate::storage::engine::{EngineError, Pace};

/// The read size, unless a batch is longer.
const PIECE_BYTES: usize = 256 * 1024;

/// Verifies every journalled batch up to `last`. That batch may be absent if `in_tables`, the highest sequence number
/// in the tables, has reached it. `in_tables` is called after the journals are opened, because a journal is removed
/// only after its table is written.
///
/// # Errors
/// [`EngineError::Damaged`] if one is not whole, out of its order, or missing.
pub(in crate::storage::engine) fn scrub(
    folder: &Path,
    last: &Note,
    in_tables: impl Fn() -> Option<u64>,
    pace: &mut Pace<'_>,
) -> Result<(), EngineError> {
    let mut before: Option<Batch> = None;
    let (files, in_tables) = (open_all(folder)?, in_tables());
    for file in files {
        let mut journal = Batches { file, unread: Vec::new(), at: 0 };
        while let Some(batch) = journal.next(last.store, pace)? {
            let follows =
                |before: &Batch| before.note.number + 1 == batch.note.number && before.seqno < batch.note.place;
            if batch.seqno < batch.note.place || !before.as_ref().is_none_or(follows) {
                return Err(damaged_behind(before));
            }
            if batch.note.number >= last.number {
                return Ok(());
            }
            before = Some(batch);
        }
        if used_bytes(&journal.unread) > 0 {
            return Err(damaged_behind(before));
        }
    }
    if before.is_none() && in_tables >= Some(last.place) { Ok(()) } else { Err(damaged_behind(before)) }
}

fn damaged_behind(whole: Option<Batch>) -> EngineError {
    let which = whole.map_or("the first batch".to_owned(), |whole| format!("batch {}", whole.note.number + 1));
    EngineError::Damaged(format!("{which} of the journal cannot be read"))
}

/// Opens the journals in order and without gaps. fjall may remove the oldest at any time.
fn open_all(folder: &Path) -> Result<Vec<File>, EngineError> {
    let mut files = Vec::new();
    for (_, path) in journals_in(folder)?.into_iter().rev() {
        match File::open(path) {
            Err(why) if why.kind() == ErrorKind::NotFound => break,
            file => files.insert(0, file?),
        }
    }
    Ok(files)
}

/// The whole batches with which a journal begins.
struct Batches {
    file: File,
    /// From `at` on, what was read of the file and is in no batch so far.
    unread: Vec<u8>,
    at: usize,
}

impl Batches {
    /// Returns the next batch. After the last, `unread` holds the rest of the file.
    fn next(&mut self, store: u64, pace: &mut Pace<'_>) -> Result<Option<Batch>, EngineError> {
        loop {
            if let Some(batch) = batch_at(&self.unread, self.at, store) {
                self.at = batch.end;
                return Ok(Some(batch));
            }
            self.unread.drain(..std::mem::take(&mut self.at));
            let had = self.unread.len();
            if self.file.by_ref().take(had.max(PIECE_BYTES) as u64).read_to_end(&mut self.unread)? == 0 {
                return Ok(None);
            }
            // The hole at the end costs no disk reads.
            pace(used_bytes(&self.unread[had..]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::engine::{EngineKind, Sync, open};

    /// Each of them is whole, as after a write that the disk has put in the wrong place.
    #[test]
    fn batches_that_have_changed_places_are_damage() {
        let folder = tempfile::tempdir().unwrap();
        let engine = open(EngineKind::Fjall, folder.path()).unwrap();
        let (_, journal) = journals_in(&folder.path().join("records")).unwrap().pop().unwrap();
        let [from, between, upto, _] = [1, 2, 3, 4].map(|value| {
            engine.write(&mut std::iter::once((b"K".as_slice(), Some([value].as_slice()))), Sync::Disk).unwrap();
            used_bytes(&std::fs::read(&journal).unwrap())
        });
        assert_eq!(engine.scrub(&mut |_| {}), Ok(()));
        let mut bytes = std::fs::read(&journal).unwrap();
        bytes[from..upto].rotate_left(between - from);
        std::fs::write(&journal, bytes).unwrap();
        assert!(matches!(engine.scrub(&mut |_| {}), Err(EngineError::Damaged(_))));
    }

    #[test]
    fn no_journal_is_no_damage_if_the_last_batch_is_in_a_table() {
        let (folder, last) = (tempfile::tempdir().unwrap(), Note { number: 3, place: 7, ..Note::default() });
        let is_whole = |in_tables| scrub(folder.path(), &last, || in_tables, &mut |_| {}).is_ok();
        assert_eq!([None, Some(6), Some(7)].map(is_whole), [false, false, true]);
    }
}

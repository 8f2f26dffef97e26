//! Verifies the journals of a store without a log, before its migration. fjall takes any unreadable batch for a torn
//! last write and silently truncates there, and it refuses to open after a real torn write inside a long value.
//!
//! Each batch holds a [`BatchInfo`](crate::storage::engine::batch_number::BatchInfo). A broken batch is a torn write
//! only if it ends the last journal, no acknowledged write is lost with it ([`Entry::last_required`]), and no later
//! batch says that it was synced. Everything else is damage.
//!
//! fjall's checksum does not cover `seqno`, which orders the batches. It must lie between the batch's `min_seqno`
//! and that of the next. Otherwise it is damaged, and is corrected when the journal is rewritten.

mod format;
mod fragments;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::base::cold;
use crate::storage::engine::batch_number::{BATCH_KEY, MissingBatches};
use crate::storage::engine::fjall::journals_in;
use crate::storage::engine::fjall::legacy::journal::format::{Batch, SEQNO, batch_at};
use crate::storage::engine::fjall::legacy::journal::fragments::Fragments;
use crate::storage::engine::high_water::Entry;
use crate::storage::engine::unreadable::{read_lossy, used_bytes};
use crate::storage::engine::{EngineError, Loss};

/// One journal, examined.
#[derive(Default)]
struct Journal {
    path: PathBuf,
    /// The bytes up to the zeros at its end.
    used_bytes: usize,
    /// The ranges of consecutive intact batches.
    intact_spans: Vec<Range<usize>>,
    /// The offsets of batches with wrong sequence numbers, and the correct numbers.
    seqno_fixes: Vec<(usize, u64)>,
    /// Batches rebuilt from the fragments between those ranges, with their offsets.
    rebuilt: Vec<(usize, Vec<u8>)>,
}

/// The result of examining a store's journals.
#[derive(Default)]
pub(crate) struct Journals {
    files: Vec<Journal>,
    /// The intact batch that was read last, with the index of its file and its offset there.
    previous: Option<(Batch, usize, usize)>,
    /// Detected gaps in the batch numbers, and whether some of their records were salvaged.
    missing: Vec<(MissingBatches, bool)>,
    /// The keys of lost records or edits, and the number of lost bytes.
    lost_keys: Vec<Vec<u8>>,
    lost_bytes: usize,
    /// The number of removals among them that could not be verified.
    unverified_removals: usize,
    /// The number of corrupt sequence numbers.
    wrong_seqnos: usize,
    /// The offset of the first broken batch in the last journal.
    torn_at: Option<usize>,
    /// The number of the last batch before the torn one, and the torn one's, if readable.
    last_intact: Option<u64>,
    torn_batch: Option<u64>,
    /// The highest `synced` number in any batch.
    synced: u64,
    is_damaged: bool,
}

impl Journals {
    /// Reads the journals of a store.
    ///
    /// # Errors
    /// If a file cannot be read at all.
    pub(crate) fn examine(records: &Path, entry: &Entry) -> Result<Self, EngineError> {
        let mut all = Self::default();
        let paths = journals_in(records)?;
        for (index, (_, path)) in paths.iter().enumerate() {
            let is_last = index + 1 == paths.len();
            all.read(path, is_last, entry.store_id)?;
        }
        // The next sequence number is known only if the high-water mark names the last batch.
        let is_named = all.previous.as_ref().is_some_and(|(last, ..)| last.info.number == entry.written);
        all.check_previous_seqno(if is_named { entry.min_seqno } else { u64::MAX });
        if all.torn_at.is_some() {
            let required = entry.last_required().max(all.synced);
            // With no batch before it, use the torn batch's own number, if readable.
            all.is_damaged |=
                all.last_intact.map_or(all.torn_batch.is_some_and(|torn| torn <= required), |last| last < required);
        }
        Ok(all)
    }

    fn read(&mut self, path: &Path, is_last: bool, store_id: u64) -> Result<(), EngineError> {
        let (bytes, is_readable) = read_lossy(path)?;
        // An unreadable sector is damage, not a torn write.
        self.is_damaged |= !is_readable;
        let used = used_bytes(&bytes);
        self.files.push(Journal { path: path.to_owned(), used_bytes: used, ..Journal::default() });
        let mut at = 0;
        while at < used {
            let next = (at..used).find_map(|from| Some((batch_at(&bytes, from, store_id)?, from)));
            let mut is_rebuilt = false;
            if next.as_ref().is_none_or(|(_, from)| *from > at) {
                self.handle_bad_bytes(at, is_last, next.is_some());
                is_rebuilt = self.rebuild(&bytes, at, next.as_ref());
            }
            let Some((batch, from)) = next else { break };
            at = batch.end;
            self.add_batch(batch, from, is_rebuilt);
        }
        Ok(())
    }

    /// Handles bytes that are not an intact batch.
    fn handle_bad_bytes(&mut self, at: usize, is_last: bool, is_followed: bool) {
        self.is_damaged |= !is_last || (is_followed && self.last_intact.is_none());
        if is_last && self.torn_at.is_none() {
            self.torn_at = Some(at);
        }
    }

    /// Salvages the fragments up to the next intact batch. Returns whether there are any.
    fn rebuild(&mut self, bytes: &[u8], at: usize, next: Option<&(Batch, usize)>) -> bool {
        let Some(file) = self.files.last_mut() else { return false };
        let end = next.map_or(file.used_bytes, |(_, from)| *from).max(at);
        let fragments = Fragments::of(&bytes[at..end]);
        self.torn_batch = self.torn_batch.or(fragments.batch_info().map(|info| info.number));
        self.lost_keys.extend(fragments.lost_keys.iter().cloned());
        self.lost_bytes += fragments.lost_bytes;
        self.unverified_removals += fragments.unverified_removals;
        let has_records = fragments.has_records();
        if has_records {
            // Use a sequence number between its neighbours', which no other batch had.
            let seqno = match (next, &self.previous) {
                (Some((next, _)), _) => next.info.min_seqno.saturating_sub(1),
                (None, Some((before, ..))) => before.seqno.max(before.info.min_seqno) + 1,
                (None, None) => fragments.batch_info().map_or(0, |info| info.min_seqno),
            };
            file.rebuilt.push((at, fragments.to_batch(seqno)));
        }
        has_records
    }

    fn add_batch(&mut self, batch: Batch, from: usize, is_rebuilt: bool) {
        let file = self.files.len() - 1;
        if let Some((last, ..)) = &self.previous {
            let expected = last.info.number + 1;
            if batch.info.number > expected {
                self.missing.push((MissingBatches::between(last.info.number, batch.info.number - 1), is_rebuilt));
            }
            // After a torn write, later batches need not be in order.
            self.is_damaged |= batch.info.number != expected && self.torn_at.is_none();
        }
        self.check_previous_seqno(batch.info.min_seqno);
        self.synced = self.synced.max(batch.info.synced);
        if self.torn_at.is_none() {
            self.last_intact = Some(batch.info.number);
        }
        let spans = &mut self.files[file].intact_spans;
        match spans.last_mut().filter(|span| span.end == from) {
            Some(span) => span.end = batch.end,
            None => spans.push(from..batch.end),
        }
        self.previous = Some((batch, file, from));
    }

    /// Checks the sequence number of the previous batch, once the lower bound of the next is known.
    fn check_previous_seqno(&mut self, next: u64) {
        let Some((batch, file, at)) = &self.previous else { return };
        if !(batch.info.min_seqno..next).contains(&batch.seqno) {
            self.wrong_seqnos += 1;
            self.is_damaged = true;
            self.files[*file].seqno_fixes.push((*at, batch.info.min_seqno));
        }
    }

    /// Describes the damage, if any.
    pub(crate) fn damage(&self, entry: &Entry) -> Option<String> {
        self.is_damaged.then(|| {
            let mut problems: Vec<String> =
                self.missing.iter().map(|(missing, _)| format!("{missing} cannot be read")).collect();
            if let (Some(_), Some(last), true) = (self.torn_at, self.last_intact, self.missing.is_empty()) {
                let end = entry.last_required().max(self.synced).max(last + 1);
                problems.push(format!("{} at the end cannot be read", MissingBatches::between(last, end)));
            }
            if self.wrong_seqnos > 0 {
                problems.push(format!("the order of {} batches was changed", self.wrong_seqnos));
            }
            if problems.is_empty() { "a journal cannot be read".to_owned() } else { problems.join(", ") }
        })
    }

    /// Truncates a torn last write, and saves the removed bytes beside the journal.
    ///
    /// # Errors
    /// If that cannot be written.
    pub(crate) fn truncate_torn(&self) -> Result<(), EngineError> {
        let (Some(at), Some(file)) = (self.torn_at, self.files.last()) else { return Ok(()) };
        let mut bytes = std::fs::read(&file.path)?.split_off(at);
        bytes.truncate(used_bytes(&bytes));
        let saved = file.path.with_extension(format!("torn-{at}"));
        std::fs::write(&saved, &bytes)?;
        let journal = std::fs::File::options().write(true).open(&file.path)?;
        journal.set_len(at as u64)?;
        journal.sync_all()?;
        tracing::warn!(
            "the journal's last write was torn and never acknowledged: its {} bytes were cut off and saved in {}",
            bytes.len(),
            saved.display()
        );
        Ok(())
    }

    /// Writes the intact and the rebuilt batches into journals of the same names in another folder.
    ///
    /// # Errors
    /// If they cannot be written.
    pub(crate) fn write_repaired(&self, into: &Path) -> Result<(), EngineError> {
        for journal in &self.files {
            let (mut bytes, _) = read_lossy(&journal.path)?;
            for (at, seqno) in &journal.seqno_fixes {
                bytes[*at..][SEQNO].copy_from_slice(&seqno.to_le_bytes());
            }
            let intact = journal.intact_spans.iter().map(|span| (span.start, &bytes[span.clone()]));
            let rebuilt = journal.rebuilt.iter().map(|(at, batch)| (*at, batch.as_slice()));
            let in_order: BTreeMap<usize, &[u8]> = cold::collect(intact.chain(rebuilt));
            let written = in_order.into_values().collect::<Vec<_>>().concat();
            std::fs::write(into.join(journal.path.file_name().unwrap_or_default()), written)?;
        }
        Ok(())
    }

    /// Adds the losses from broken batches to `loss`.
    pub(crate) fn report_loss(&self, loss: &mut Loss) {
        let lost = self.missing.iter().filter(|(_, is_rebuilt)| !is_rebuilt);
        loss.other.extend(lost.map(|(missing, _)| format!("{missing} of the journal")));
        if self.lost_bytes > 0 {
            loss.other.push(format!("{} bytes of the journal that hold no intact record", self.lost_bytes));
        }
        if self.unverified_removals > 0 {
            loss.other.push(format!("the removals of {} records, which are kept", self.unverified_removals));
        }
        loss.keys.extend(self.lost_keys.iter().filter(|key| key.as_slice() != BATCH_KEY).cloned());
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::format::{SEQNO, batch_at};
    use super::{Journals, journals_in, used_bytes};
    use crate::storage::engine::batch_number::{BATCH_KEY, BatchInfo};
    use crate::storage::engine::fjall::Fjall;
    use crate::storage::engine::fjall::rescue::open_readable;
    use crate::storage::engine::high_water::Entry;
    use crate::storage::engine::{Engine as _, Loss, envelope};

    type Batch<'a> = Vec<(&'a [u8], Option<&'a [u8]>)>;

    /// Writes batches through a journal, as release 0.1.0 did, and removes it. Returns its bytes and the ledger.
    fn journalled(records: &Path, batches: &[Batch<'_>]) -> (Vec<u8>, Entry) {
        let mut entry = Entry { store_id: 7, ..Entry::default() };
        let database = fjall::Database::builder(records).open().unwrap();
        let keyspace = database.keyspace("records", fjall::KeyspaceCreateOptions::default).unwrap();
        for edits in batches {
            let number = entry.written + 1;
            let info = BatchInfo { store_id: 7, number, min_seqno: database.seqno(), synced: entry.written };
            let mut batch = database.batch();
            let encoded = info.encode();
            for (key, edit) in edits.iter().copied().chain([(BATCH_KEY, Some(encoded.as_slice()))]) {
                let mut sealed = Vec::new();
                match edit.inspect(|value| envelope::seal(key, value, &mut sealed)) {
                    Some(_) => batch.insert(&keyspace, key, sealed),
                    None => batch.remove(&keyspace, key),
                }
            }
            batch.commit().unwrap();
            entry = Entry { written: number, synced: number, min_seqno: database.seqno(), ..entry };
        }
        drop((keyspace, database));
        let (_, journal) = journals_in(records).unwrap().pop().unwrap();
        let mut bytes = std::fs::read(&journal).unwrap();
        bytes.truncate(used_bytes(&bytes));
        std::fs::remove_file(journal).unwrap();
        (bytes, entry)
    }

    /// Makes these bytes the store's only journal, and examines it.
    fn examine(records: &Path, journal: &[u8], entry: &Entry) -> Journals {
        std::fs::write(records.join("1.jnl"), journal).unwrap();
        Journals::examine(records, entry).unwrap()
    }

    fn ten_batches(folder: &Path) -> (Vec<u8>, Entry) {
        let values: Vec<_> = (0..10).map(|n| [n; 200]).collect();
        journalled(folder, &values.iter().map(|value| vec![(&b"K"[..], Some(&value[..]))]).collect::<Vec<_>>())
    }

    fn starts(bytes: &[u8], store: u64) -> Vec<usize> {
        let mut starts = vec![0];
        while let Some(batch) = batch_at(bytes, *starts.last().unwrap(), store) {
            starts.push(batch.end);
        }
        starts
    }

    #[test]
    fn journal_parser_reads_the_batches_that_fjall_writes() {
        let folder = tempfile::tempdir().unwrap();
        let (bytes, entry) = ten_batches(folder.path());
        let starts = starts(&bytes, entry.store_id);
        assert_eq!((starts.len(), starts.last()), (11, Some(&bytes.len())));
        let last = batch_at(&bytes, starts[9], entry.store_id).unwrap();
        assert_eq!(last.info, BatchInfo { store_id: entry.store_id, number: 10, min_seqno: last.seqno, synced: 9 });
        assert!(batch_at(&bytes, starts[9], entry.store_id + 1).is_none(), "another store's batch is none");
        let journals = examine(folder.path(), &bytes, &entry);
        assert!(journals.damage(&entry).is_none() && journals.torn_at.is_none());
    }

    #[test]
    #[ignore = "long: many steps"]
    fn flipped_bit_anywhere_in_a_journal_is_reported_as_damage() {
        let folder = tempfile::tempdir().unwrap();
        let (bytes, entry) = ten_batches(folder.path());
        for bit in (0..bytes.len() * 8).step_by(7) {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let journals = examine(folder.path(), &flipped, &entry);
            assert!(journals.damage(&entry).is_some(), "bit {bit} of {}", bytes.len() * 8);
        }
    }

    #[test]
    fn broken_tail_is_a_torn_write_only_if_it_was_never_acknowledged() {
        let folder = tempfile::tempdir().unwrap();
        let (bytes, entry) = ten_batches(folder.path());
        let starts = starts(&bytes, entry.store_id);
        let behind = Entry { written: 9, synced: 9, ..entry };
        for cut in starts[9] + 1..starts[10] {
            assert!(examine(folder.path(), &bytes[..cut], &entry).damage(&entry).is_some(), "cut at {cut}");
            let journals = examine(folder.path(), &bytes[..cut], &behind);
            assert_eq!((journals.damage(&behind), journals.torn_at), (None, Some(starts[9])), "cut at {cut}");
        }
        // The ledger knows of two batches only; the ninth says that the eighth was synced.
        let mut holed = bytes.clone();
        holed[starts[7] + 40] ^= 1;
        let old = Entry { written: 2, synced: 2, ..entry };
        assert!(examine(folder.path(), &holed, &old).damage(&old).is_some_and(|why| why.contains("batch 8")));
    }

    #[test]
    fn repair_fixes_a_corrupt_sequence_number_and_drops_only_the_damaged_batch() {
        let folder = tempfile::tempdir().unwrap();
        let (bytes, entry) = ten_batches(folder.path());
        let starts = starts(&bytes, entry.store_id);
        let mut flipped = bytes.clone();
        flipped[starts[9] + SEQNO.start] ^= 0x80;
        flipped[starts[3] + 60] ^= 1;
        let into = tempfile::tempdir().unwrap();
        let mut loss = Loss::default();
        let journals = examine(folder.path(), &flipped, &entry);
        journals.write_repaired(into.path()).unwrap();
        journals.report_loss(&mut loss);
        assert!(loss.to_string().contains("batch 4"), "{loss}");
        assert_eq!(loss.keys, [b"K"]);
        let written = std::fs::read(into.path().join("1.jnl")).unwrap();
        assert_eq!(written, [&bytes[..starts[3]], &bytes[starts[4]..]].concat());
    }

    /// A repair writes batches of a megabyte. A later flipped bit must not cost a whole one.
    #[test]
    #[ignore = "long: many steps"]
    fn flipped_bit_loses_at_most_one_record_of_a_large_batch() {
        let folder = tempfile::tempdir().unwrap();
        let key = |n: usize| format!("K{n:03}").into_bytes();
        // Some get compressed.
        let value = |n: usize| vec![b'a' + (n % 26) as u8; if n.is_multiple_of(10) { 9_000 } else { 9 }];
        let pairs: Vec<_> = (0..50).map(|n| (key(n), value(n))).collect();
        let all = || pairs.iter().map(|(key, value)| (key.as_slice(), Some(value.as_slice())));
        let removals = pairs[40..].iter().map(|(key, _)| (key.as_slice(), None)).collect();
        let (bytes, entry) = journalled(folder.path(), &[all().collect(), removals]);
        for at in (0..bytes.len()).step_by(17) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            std::fs::write(folder.path().join("1.jnl"), flipped).unwrap();
            let into = tempfile::tempdir().unwrap();
            let mut loss = Loss::default();
            let (old, _) = open_readable(folder.path(), into.path(), &entry, &mut loss).unwrap();
            let left: Vec<usize> = (0..50).filter(|n| old.get(&key(*n)).unwrap().is_some()).collect();
            let lost: Vec<usize> = (0..40).filter(|n| !left.contains(n)).collect();
            assert!(lost.len() <= 1, "bit at {at} of {}: {lost:?} {loss}", bytes.len());
            let resurrected: Vec<usize> = left.iter().copied().filter(|n| *n >= 40).collect();
            let is_reported = |n: &usize| loss.keys.contains(&key(*n)) || !loss.is_nothing();
            let outcome = format!("bit at {at}: {lost:?} lost, {resurrected:?} back, {loss:?}");
            assert!(resurrected.iter().chain(&lost).all(is_reported), "{outcome}");
            assert!(resurrected.len() <= 1 || loss.keys.len() >= resurrected.len(), "{outcome}");
        }
    }

    #[test]
    fn corrupt_sole_batch_is_damage_only_if_it_was_acknowledged() {
        let folder = tempfile::tempdir().unwrap();
        let (mut bytes, entry) = journalled(folder.path(), &[vec![(b"K", Some(b"v")), (b"Ka", Some(b"w"))]]);
        let at = bytes.iter().position(|byte| *byte == b'w').unwrap();
        bytes[at] ^= 1;
        assert!(examine(folder.path(), &bytes, &entry).damage(&entry).is_some());
        let into = tempfile::tempdir().unwrap();
        let mut loss = Loss::default();
        let (old, _) = open_readable(folder.path(), into.path(), &entry, &mut loss).unwrap();
        assert_eq!((old.get(b"K").unwrap().is_some(), old.get(b"Ka").unwrap().is_some()), (true, false));
        let unwritten = Entry { written: 0, synced: 0, ..entry };
        assert!(examine(folder.path(), &bytes, &unwritten).damage(&unwritten).is_none(), "it was never acknowledged");
    }

    #[test]
    fn empty_store_is_not_reported_as_damaged() {
        let folder = tempfile::tempdir().unwrap();
        drop(Fjall::open(folder.path()).unwrap());
        let entry = Entry::default();
        assert!(Journals::examine(folder.path(), &entry).unwrap().damage(&entry).is_none());
    }
}

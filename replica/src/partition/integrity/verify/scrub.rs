//! The scrub: reads every record in small steps, reports damage, and recomputes the checksums.

use std::ops::ControlFlow;

use crdt::reading;

use crate::error::StoreError;
use crate::model::feed;
use crate::model::namespace::Namespace;
use crate::model::place::CellKind;
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::indexes::ranks::EAGER_INDEX_SCORES;
use crate::partition::integrity::damaged::Recount;
use crate::partition::integrity::scrub_slices::KeyScrub;
use crate::partition::integrity::verify::ScrubPass;
use crate::partition::records::open::{Growth, OpenKey};
use crate::record::{self, KeyRecord};
use crate::store::Txn;

/// The scrub's fixed charge per key, for the cost of looking it up. With a budget of bytes alone, one step could read
/// ten thousand small keys and stall clients.
const KEY_COST_BYTES: usize = 1_024;

/// The result of one scrub step.
#[derive(Debug, Default)]
pub(crate) struct ScrubReport {
    pub(crate) scanned_bytes: usize,
    pub(crate) is_done: bool,
    /// Whether the checksums are known for the first time since the start.
    pub(crate) is_first_pass: bool,
    /// Whether it stopped before a key with too many elements to check on this thread.
    pub(crate) is_at_large_key: bool,
    /// Descriptions of the damage found.
    pub(crate) damage: Vec<String>,
}

/// The path of a key's record, and the record unless it is lost.
type KeyToScrub = (Vec<u8>, Option<Vec<u8>>);

/// What a scan has shown of a key's cells before the key is scrubbed.
#[derive(Clone, Copy)]
enum Cells {
    None,
    Unknown,
}

impl ScrubReport {
    /// Adds the records that the store has lost while the table had them.
    fn with_restored(mut self, txn: &Txn<'_>) -> Self {
        if let records @ 1.. = txn.take_restored() {
            self.damage.push(format!("{records} stored records were lost or changed; they are restored from memory"));
        }
        self
    }
}

impl Partition {
    /// Returns the records of the keys that the scrub reads next, up to the first that spends the budget, and whether
    /// more follow.
    fn next_to_scrub(&mut self, txn: &Txn<'_>, budget_bytes: usize) -> Result<(Vec<KeyToScrub>, bool), StoreError> {
        let prefix = record::keys(self.id);
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut has_more = false;
        let last = self.checksums.scrub.get_or_insert_default().last_path.clone();
        txn.scan_stored(
            &prefix,
            &last.map_or(prefix.clone(), |last| [&last[..], &[0]].concat()),
            &mut |path, stored| {
                has_more = bytes >= budget_bytes && !records.is_empty();
                if has_more {
                    return ControlFlow::Break(());
                }
                bytes += KEY_COST_BYTES + stored.len();
                records.push((path.to_vec(), Some(stored.to_vec())));
                ControlFlow::Continue(())
            },
        )?;
        Ok((records, has_more))
    }

    /// Scrubs the next key, however large it is.
    pub(crate) fn scrub_next_key(&mut self, txn: &mut Txn<'_>) -> Result<ScrubReport, StoreError> {
        let mut report = ScrubReport::default();
        for next in self.next_to_scrub(txn, 0)?.0 {
            self.adopt_orphans(txn, Some(&next.0), &mut report)?;
            self.scrub_path(txn, next, Cells::Unknown, &mut report)?;
        }
        Ok(report.with_restored(txn))
    }

    /// Continues the scrub for about `budget_bytes`, or up to a slice of a key with more than `max_cells`.
    pub(crate) fn scrub(
        &mut self,
        txn: &mut Txn<'_>,
        budget_bytes: usize,
        max_cells: u64,
    ) -> Result<ScrubReport, StoreError> {
        let mut report = ScrubReport::default();
        let (records, has_more) = self.next_to_scrub(txn, budget_bytes)?;
        let mut left = records.len() + usize::from(has_more);
        let last_path = records.last().map(|(path, _)| path.clone()).unwrap_or_default();
        // A scan of the store costs more than all else that is done for a string. So one scan finds the next key with
        // cells, and the keys before it need none.
        let mut next_with_cells = Vec::new();
        for next in records {
            if report.scanned_bytes >= budget_bytes {
                break;
            }
            if next_with_cells < next.0 {
                next_with_cells = self.next_key_with_cells(txn, &last_path)?;
            }
            if next_with_cells < next.0 {
                self.adopt_orphans(txn, Some(&next.0), &mut report)?;
            }
            let decoded = next.1.as_ref().and_then(|stored| key::unpack(stored, &self.actors).ok());
            if decoded.is_some_and(|record| record.cell_count > max_cells) {
                self.scrub_large_key(txn, next, max_cells, &mut report)?;
                report.scanned_bytes = report.scanned_bytes.max(budget_bytes);
                break;
            }
            left -= 1;
            let cells = if next.0 < next_with_cells { Cells::None } else { Cells::Unknown };
            self.scrub_path(txn, next, cells, &mut report)?;
        }
        if left == 0 {
            self.adopt_orphans(txn, None, &mut report)?;
            report.is_done = true;
            report.is_first_pass = self.checksums.tree.is_none();
            let ScrubPass { tree, live_keys, keys_by_namespace, size, .. } =
                self.checksums.scrub.take().unwrap_or_default();
            if self.checksums.tree.as_ref().is_some_and(|known| *known != tree) {
                report.damage.push("stored records no longer match their checksums".to_owned());
            }
            self.checksums.tree = Some(tree);
            self.checksums.size = size;
            if self.meta.live_keys != live_keys || self.meta.keys_by_namespace != keys_by_namespace {
                self.meta_mut().live_keys = live_keys;
                self.meta_mut().keys_by_namespace = keys_by_namespace;
            }
        }
        Ok(report.with_restored(txn))
    }

    /// Returns the path of the record of the next key that has cells, whether or not that record exists. If there is no
    /// such key up to `last_path`, it returns a path after that.
    fn next_key_with_cells(&self, txn: &Txn<'_>, last_path: &[u8]) -> Result<Vec<u8>, StoreError> {
        let from = self.first_unscrubbed_cell()?;
        let end = record::after_cells(self.id, record::key_in(last_path)?);
        let mut found = Ok([last_path, &[0]].concat());
        txn.scan_stored_before(&record::all_cells(self.id), &from, Some(&end), &mut |path, _| {
            found = record::key_in(path).map(|key| record::key_record(self.id, key));
            ControlFlow::Break(())
        })?;
        found
    }

    /// Returns the path at which the cells of the keys that are not scrubbed yet begin.
    fn first_unscrubbed_cell(&self) -> Result<Vec<u8>, StoreError> {
        match self.checksums.scrub.as_ref().and_then(|pass| pass.last_path.as_deref()) {
            Some(last_path) => Ok(record::after_cells(self.id, record::key_in(last_path)?)),
            None => Ok(record::all_cells(self.id)),
        }
    }

    /// Scrubs one key.
    fn scrub_path(
        &mut self,
        txn: &mut Txn<'_>,
        (path, stored): KeyToScrub,
        cells: Cells,
        report: &mut ScrubReport,
    ) -> Result<(), StoreError> {
        let key = record::key_in(&path)?.to_vec();
        let (digest, is_present, size) = self.scrub_key(txn, (&path, stored.as_deref()), &key, cells, report)?;
        self.count_scrubbed((path, &key), digest, is_present, size);
        Ok(())
    }

    /// Reads a slice of a large key. Where slices cannot vouch for the key, the report asks for a job that reads it in one state.
    fn scrub_large_key(
        &mut self,
        txn: &Txn<'_>,
        (path, stored): KeyToScrub,
        max_cells: u64,
        report: &mut ScrubReport,
    ) -> Result<(), StoreError> {
        let stored = stored.unwrap_or_default();
        let open = self.open_record(path.clone(), &stored)?;
        let begun = self.checksums.scrub.get_or_insert_default().large_key.take().filter(|scrub| scrub.key == open.key);
        let mut scrub = begun.unwrap_or_else(|| KeyScrub::new(&open.key));
        let mut summary = self.checksums.cell_summary.clone();
        self.scrub_slice(txn, &open, &mut scrub, &mut summary, max_cells)?;
        self.checksums.cell_summary = summary;

        // The first pass trusts the record of a busy key, so that no request waits after a start.
        let is_right = if scrub.has_changed { self.checksums.tree.is_none() } else { scrub.matches(&open.record) };
        if scrub.next_path.is_some() {
            self.checksums.scrub.get_or_insert_default().large_key = Some(scrub);
        } else if scrub.is_damaged || !is_right {
            report.is_at_large_key = true;
        } else {
            let cells = open.record.cell_count;
            let bytes = (path.len() + stored.len()) as u64 + scrub.bytes_of(cells);
            let size = Growth::new(&path, bytes as i64, scrub.large_cells, 0, cells);
            self.count_scrubbed((path, &open.key), open.record.digest, open.record.is_present(), size);
        }
        Ok(())
    }

    fn count_scrubbed(&mut self, (path, key): (Vec<u8>, &[u8]), digest: u64, is_present: bool, size: Growth) {
        let size = if key == feed::RETRACTIONS { Growth::default() } else { size };
        if let Some(pass) = &mut self.checksums.scrub {
            pass.size.grow(size);
            pass.keys_by_namespace.update(Namespace::split(key).0, (false, is_present));
            pass.tree.replace(key, 0, digest);
            pass.live_keys += u64::from(is_present);
            pass.last_path = Some(path);
        }
    }

    /// Scrubs the keys between the last one and `upto` that have cells but have lost their key record.
    fn adopt_orphans(
        &mut self,
        txn: &mut Txn<'_>,
        upto: Option<&[u8]>,
        report: &mut ScrubReport,
    ) -> Result<(), StoreError> {
        let prefix = record::all_cells(self.id);
        loop {
            let from = self.first_unscrubbed_cell()?;
            let mut next = None;
            let mut take_first = |path: &[u8], _: &[u8]| {
                next = Some(record::key_in(path).map(<[u8]>::to_vec));
                ControlFlow::Break(())
            };
            match upto {
                Some(upto) => {
                    let end = record::cells(self.id, record::key_in(upto)?);
                    txn.scan_between(&prefix, &from[..]..&end[..], &mut take_first)?;
                }
                None => txn.scan(&prefix, &from, &mut take_first)?,
            }
            let Some(key) = next.transpose()? else { return Ok(()) };
            let path = record::key_record(self.id, &key);
            report.damage.push(format!("the record of key {:?} is missing", String::from_utf8_lossy(&key)));
            self.scrub_path(txn, (path, None), Cells::Unknown, report)?;
        }
    }

    /// Reads a key and all its cells, and corrects its record. Returns its digest, whether it is present, and its size.
    fn scrub_key(
        &mut self,
        txn: &mut Txn<'_>,
        (path, stored): (&[u8], Option<&[u8]>),
        key: &[u8],
        cells: Cells,
        report: &mut ScrubReport,
    ) -> Result<(u64, bool, Growth), StoreError> {
        let name = || String::from_utf8_lossy(key).into_owned();
        // Leave an undecodable record in place until it is rewritten, so that it is not mistaken for a removal.
        let mut bytes = stored.map_or(0, |record| (path.len() + record.len()) as u64);
        let mut open = match stored.map_or(Ok(OpenKey::absent(key)), |it| self.open_record(path.to_vec(), it)) {
            Ok(open) => open,
            Err(why) => {
                report.damage.push(format!("the record of key {:?} is unreadable ({why})", name()));
                self.damage.unreadable_paths.insert(path.to_vec());
                return Ok((0, true, Growth::default()));
            }
        };
        let mut summary = self.checksums.cell_summary.clone();
        summary.add(open.key_hash, &open.record.value.live, &self.meta.clock);
        self.index_scrubbed_key(key, &open.record);
        let Recount { record: actual, bytes: of_cells, large_cells, damaged_cells } = match cells {
            Cells::None => Recount::default(),
            Cells::Unknown => self.recount_with(txn, key, |live| summary.add(open.key_hash, live, &self.meta.clock))?,
        };
        self.checksums.cell_summary = summary;
        report.scanned_bytes += KEY_COST_BYTES + key::size_of(&open.record.value) + of_cells as usize;
        bytes += of_cells;
        let decodes = damaged_cells.is_empty();
        for (path, why) in damaged_cells {
            self.damage.unreadable_paths.insert(path);
            report.damage.push(format!("a cell of key {:?} is unreadable ({why})", name()));
        }
        let KeyRecord { live_cells_by_kind: counts, has_ttl, cell_count, .. } = actual;
        let digest = actual.digest ^ open.record.value_digest;
        let is_present = counts.visible_kind(reading::is_present(&open.record.value.live)).is_some();
        let OpenKey { record, .. } = &open;
        let is_right = (record.live_cells_by_kind, record.has_ttl, record.cell_count, record.digest)
            == (counts, has_ttl, cell_count, digest);
        // A key that had lost its record may have got a block beside its old cells.
        if !is_right && self.unpack(txn, key)? {
            return self.scrub_key(txn, (path, stored), key, Cells::Unknown, report);
        }
        if !is_right {
            self.caches.rank_indexes.get_mut().invalidate(key);
            if decodes {
                report.damage.push(format!("the cells of key {:?} do not match its record", name()));
            }
            let record = &mut open.record;
            record.live_cells_by_kind = counts;
            record.has_ttl = has_ttl;
            record.cell_count = cell_count;
            record.digest = digest;
            self.close(txn, open);
        }

        if decodes && counts.of(CellKind::Score) >= EAGER_INDEX_SCORES {
            self.with_rank_index(txn, key, CellKind::Score, |_| ())?;
        }
        Ok((digest, is_present, Growth::new(path, bytes as i64, large_cells, 0, cell_count)))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use crdt::{Content, Hlc};

    use crate::id::{Actor, Dot, Entry, Incarnation, NodeId, PartitionId};
    use crate::message::Change;
    use crate::model::place::{CellId, Place};
    use crate::partition::Partition;
    use crate::record;
    use crate::store::counting::CountingStore;
    use crate::store::{Table, Txn};
    use crate::vector_clock::Context;

    const KEYS: u64 = 1_000;
    /// One key in this many is a hash.
    const HASH_EVERY: u64 = 100;

    fn actor(node: u128) -> Actor {
        Actor { node: NodeId(uuid::Uuid::from_u128(node)), incarnation: Incarnation(1) }
    }

    fn write(number: u64) -> Change {
        let cell = if number.is_multiple_of(HASH_EVERY) { CellId::field(b"name") } else { CellId::value() };
        Change {
            place: Place::Cell(number.to_string().into_bytes(), cell),
            dot: Dot::new(actor(2), number),
            entry: Some(Entry { at: Hlc(number), content: Content::Value { bytes: b"v".to_vec(), seen: Vec::new() } }),
            seen: Context::new(),
        }
    }

    #[test]
    fn scrub_of_a_cold_store_scans_only_for_collections_and_finds_those_without_a_record() {
        let id = PartitionId::new(3).unwrap();
        let mut store = CountingStore::default();
        let mut table = RefCell::new(Table::new([id]));
        let mut partition = Partition::load(id, actor(1), crate::Settings::default().limits(), &store).unwrap();
        let mut txn = Txn::new(&store, &table);
        partition.apply_delta(&mut txn, &(1..=KEYS).map(write).collect::<Vec<_>>()).unwrap();
        partition.commit(&mut txn);
        txn.commit();
        table.get_mut().take_dirty(id, &mut |change| store.records.change(change));
        table.get_mut().end_checkpoint();
        table.get_mut().forget(id);
        for lost in [&b"300"[..], b"700"] {
            store.records.change(crate::wal::Change::edit(&record::key_record(id, lost), None));
        }

        store.scans.set(0);
        let report = partition.scrub(&mut Txn::new(&store, &table), usize::MAX, u64::MAX).unwrap();

        assert!(report.is_done);
        let missing = report.damage.iter().filter(|damage| damage.ends_with("is missing"));
        assert_eq!(missing.count(), 2, "{:?}", report.damage);
        assert_eq!(partition.live_keys(), KEYS);
        assert!(store.scans.get() < 4 * (KEYS / HASH_EVERY) as usize, "{}", store.scans.get());
    }
}

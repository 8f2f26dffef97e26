//! Frees space on a full disk, by replacing one table at a time with a copy that lacks its obsolete records.
//!
//! A merge needs room for all tables that overlap, and this only for one. The copy has the id, the sequence numbers and a part of the
//! key range of the original. So the manifest stays valid, and one rename replaces the table atomically. The manifest keeps the checksum
//! of the whole original, which fjall never checks: blocks have their own.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use fjall::AbstractTree as _;
use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{InternalValue, SeqNo, Table, TableId};

use crate::base::os::files::{remove_durably, rename_durably};
use crate::storage::engine::EngineError;
use crate::storage::engine::batch_number::BATCH_KEY;
use crate::storage::engine::fjall::engine_error;
use crate::storage::engine::fjall::tree::{SharedTree, Tree};
use crate::storage::space::Volume;

/// The copy, until it is complete.
const DRAFT: &str = "pruned";
/// A table is replaced if at least one part in this many is obsolete.
const MIN_GAIN_DIVISOR: u64 = 256;

/// Deletes the copy that a crash or an error has left.
pub(super) fn remove_draft(folder: &Path) -> std::io::Result<()> {
    remove_durably(&folder.join(DRAFT))
}

/// See [`Engine::reclaim`](crate::storage::engine::Engine::reclaim).
pub(super) fn prune_all(shared: &SharedTree, may_continue: &dyn Fn() -> bool) -> Result<bool, EngineError> {
    if shared.with(|tree| Ok(!tree.open_snapshots().is_empty()))? {
        return Ok(false);
    }
    shared.with(|tree| tree.delete_replaced_tables().map_err(engine_error))?;
    if shared.has_orphans.load(Ordering::Relaxed) {
        shared.reopen(&shared.lock_compaction(), shared.cache_bytes()?, &|| Ok(()))?;
    }
    let ids: Vec<TableId> =
        shared.with(|tree| Ok(tree.records.tree.current_version().iter_tables().map(Table::id).collect()))?;
    // The oldest comes first, because a tombstone must stay while an older table has its key.
    for id in ids.into_iter().rev() {
        let pruned = prune(shared, id);
        remove_draft(&shared.folder)?;
        if !pruned? || !may_continue() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns false if a snapshot needs the table.
fn prune(shared: &SharedTree, id: TableId) -> Result<bool, EngineError> {
    let no_compaction = shared.lock_compaction();
    let draft = shared.folder.join(DRAFT);
    match shared.with(|tree| copy_if_worthwhile(tree, id, &draft).map_err(|why| engine_error(why.into())))? {
        Some(original) => shared.reopen(&no_compaction, shared.cache_bytes()?, &|| rename_durably(&draft, &original)),
        None => Ok(true),
    }
}

/// Returns the path of the table if it has written and synced a smaller copy.
fn copy_if_worthwhile(tree: &Tree, id: TableId, draft: &Path) -> lsm_tree::Result<Option<PathBuf>> {
    let version = tree.records.tree.current_version();
    // It may have been merged meanwhile.
    let Some(table) = version.iter_tables().find(|table| table.id() == id) else { return Ok(None) };
    let overlaps = |other: &&Table| other.metadata.key_range.overlaps_with_key_range(&table.metadata.key_range);
    let others: Vec<&Table> = version.iter_tables().filter(|other| other.id() != id).filter(overlaps).collect();

    let survey = Survey::of(table, &others)?;
    let all_bytes = survey.needed_bytes + survey.obsolete_bytes;
    let copy_bytes = table.metadata.file_size as f64 * survey.needed_bytes as f64 / all_bytes as f64;
    if survey.obsolete_bytes * MIN_GAIN_DIVISOR < all_bytes || copy_bytes > Volume::of(&table.path).free as f64 {
        return Ok(None);
    }

    let mut writer = Writer::new(draft.to_owned(), id, 0)?
        .use_data_block_compression(table.metadata.data_block_compression)
        .use_partitioned_index()
        .use_partitioned_filter();
    for (record, is_needed) in table.scan()?.zip(survey.is_needed) {
        let mut record = record?;
        if is_needed {
            // The manifest has this offset, and each read adds it.
            record.key.seqno -= table.global_seqno();
            writer.write(record)?;
        }
    }
    // fjall has no empty tables. If nothing is needed, a record that another table hides stands in, without its value.
    if survey.needed_bytes == 0 {
        let Some(first) = table.scan()?.next().transpose()? else { return Ok(None) };
        if table.metadata.item_count == 1 && first.is_tombstone() {
            return Ok(None);
        }
        writer.write(InternalValue::new_tombstone(first.key.user_key, first.key.seqno - table.global_seqno()))?;
    }
    writer.finish()?;
    Ok(Some(table.path.to_path_buf()))
}

/// The records of a table that a read can depend on.
#[derive(Default)]
struct Survey {
    /// In the table's order.
    is_needed: Vec<bool>,
    needed_bytes: u64,
    obsolete_bytes: u64,
}

impl Survey {
    fn of(table: &Table, others: &[&Table]) -> lsm_tree::Result<Self> {
        let mut survey = Self::default();
        let mut previous_key = None;
        for record in table.scan()? {
            let record = record?;
            // The latest version of a key comes first.
            let is_needed = previous_key.as_ref() != Some(&record.key.user_key) && is_needed(&record, others)?;
            let bytes = if is_needed { &mut survey.needed_bytes } else { &mut survey.obsolete_bytes };
            *bytes += (record.key.user_key.len() + record.value.len()) as u64;
            survey.is_needed.push(is_needed);
            previous_key = Some(record.key.user_key);
        }
        Ok(survey)
    }
}

fn is_needed(record: &InternalValue, others: &[&Table]) -> lsm_tree::Result<bool> {
    let key: &[u8] = &record.key.user_key;
    // A rescue reads the table's age from it.
    if key == BATCH_KEY {
        return Ok(true);
    }
    let hash = Builder::get_hash(key);
    let mut hides_older = false;
    for other in others.iter().filter(|other| other.metadata.key_range.contains_key(key)) {
        match other.get(key, SeqNo::MAX, hash)? {
            Some(found) if found.key.seqno > record.key.seqno => return Ok(false),
            Some(_) => hides_older = true,
            None => {}
        }
    }
    Ok(hides_older || !record.is_tombstone())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::ControlFlow;

    use crate::storage::engine::fjall::Fjall;
    use crate::storage::engine::{EVERYTHING, Engine, Sync};

    type Records = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

    fn write(engine: &Fjall, edits: &Records) {
        engine.write(&mut edits.iter().map(|(key, value)| (&key[..], value.as_deref())), Sync::Disk).unwrap();
    }

    fn assert_holds(engine: &dyn Engine, model: &Records) {
        let mut scanned = Records::new();
        let mut collect = |key: &[u8], value: &[u8]| {
            scanned.insert(key.to_vec(), Some(value.to_vec()));
            ControlFlow::Continue(())
        };
        engine.scan(EVERYTHING, &mut collect).unwrap();
        assert!(scanned.iter().eq(model.iter().filter(|(_, value)| value.is_some())));
        assert!(model.iter().all(|(key, value)| engine.get(key).unwrap() == *value));
    }

    #[test]
    fn pruning_changes_no_record_and_no_snapshot() {
        let mut rng = fastrand::Rng::with_seed(1);
        let folder = tempfile::tempdir().unwrap();
        let mut engine = Fjall::open(folder.path()).unwrap();
        let mut model = Records::new();
        let mut snapshot = None;
        for _ in 0..150 {
            let first = rng.u8(..20);
            let keys = first..first + rng.u8(1..20);
            let edits: Records = keys.map(|key| (vec![key], rng.bool().then(|| vec![rng.u8(..); 50]))).collect();
            write(&engine, &edits);
            model.extend(edits);
            match rng.u8(..12) {
                0 => snapshot = Some((engine.snapshot().unwrap(), model.clone())),
                1 | 2 => {
                    snapshot = None;
                    drop(engine);
                    engine = Fjall::open(folder.path()).unwrap();
                }
                3 | 4 => assert_eq!(engine.reclaim(&|| true).unwrap(), snapshot.is_none()),
                5 => assert!(!engine.reclaim(&|| false).unwrap()),
                _ => {}
            }
            assert_holds(&engine, &model);
            if let Some((snapshot, model)) = &snapshot {
                assert_holds(snapshot.as_ref(), model);
            }
        }
    }

    #[test]
    fn pruning_frees_the_space_of_removed_records() {
        let folder = tempfile::tempdir().unwrap();
        let engine = Fjall::open(folder.path()).unwrap();
        write(&engine, &(0..200).map(|key| (vec![key], Some(vec![key; 5_000]))).collect());
        write(&engine, &(0..200).step_by(2).map(|key| (vec![key], None)).collect());
        let before = engine.table_bytes().unwrap();
        assert!(engine.reclaim(&|| true).unwrap());
        assert!(engine.table_bytes().unwrap() < before * 6 / 10);
    }

    /// A table can stay as it is for lack of room, or of gain.
    #[test]
    fn tombstone_stays_while_an_older_table_has_its_key() {
        let folder = tempfile::tempdir().unwrap();
        let engine = Fjall::open(folder.path()).unwrap();
        write(&engine, &[(vec![1], Some(vec![0; 100_000])), (vec![2], Some(vec![0]))].into());
        write(&engine, &[(vec![0], Some(vec![0])), (vec![2], None)].into());
        assert!(engine.reclaim(&|| true).unwrap());
        assert_eq!(engine.get(&[2]).unwrap(), None);
    }
}

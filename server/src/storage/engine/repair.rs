//! Sets damaged records aside and copies the readable ones into a new store.
//!
//! ```text
//! records.mending    being written          an interrupted repair starts over
//! records.mended     complete and synced    replaces `records` once that is gone
//! records.damaged-7  the old store, unchanged
//! ```
//! At any moment one of these names holds a complete store, and the damaged one is never half opened.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::config::storage::EngineKind;
use crate::base::error::Error;
use crate::storage::engine::batch_number::{BatchInfo, MissingBatches};
use crate::storage::engine::checkpoint::{CHUNK_BYTES, Sorted};
use crate::storage::engine::fjall::legacy;
use crate::storage::engine::fjall::rescue::{self, Tables};
use crate::storage::engine::high_water::{Entry, Ledger};
use crate::storage::engine::log::replay::{self, Replaying};
use crate::storage::engine::logged::Logged;
use crate::storage::engine::salvage::{salvage, salvage_keys};
use crate::storage::engine::unreadable::{copy_lossy, remove_folder};
use crate::storage::engine::{BOOTSTRAP_MARKER, Engine, EngineError, Loss, Sync, open_logged, redb, with_suffix};

/// The result of a repair.
pub struct Mended {
    /// The new path of the damaged records, if there were any.
    pub aside: Option<PathBuf>,
    /// The losses.
    pub loss: Loss,
}

/// A filter that selects records by key.
pub(crate) type Wanted<'a> = dyn Fn(&[u8]) -> bool + 'a;

/// A callback that writes further records into the repaired store.
pub(crate) type Complete<'a> = dyn Fn(&Arc<dyn Engine>, &mut Loss) -> Result<(), EngineError> + 'a;

/// Renames the records by adding `suffix`, and replaces them with the intact, wanted ones plus what `complete`
/// writes. The damaged records are not read if none are wanted. With `is_bootstrapping`, the new store is marked as
/// such before it takes their place.
///
/// # Errors
/// If the new store cannot be written, or records are wanted and the old store is wholly unreadable. The old store then
/// stays in place.
pub fn mend(
    kind: EngineKind,
    directory: &Path,
    suffix: &str,
    wanted: Option<&Wanted<'_>>,
    complete: &Complete<'_>,
    is_bootstrapping: bool,
) -> Result<Mended, Error> {
    let Some(path) = kind.path(directory) else {
        let why = "in-memory records cannot be repaired".to_owned();
        return Err(Error::of_records(directory, EngineError::Failed(why)));
    };
    let [mending, mended, scratch] = [".mending", ".mended", ".scratch"].map(|suffix| with_suffix(&path, suffix));
    let io_failed = |why| Error::of_records(&path, EngineError::from(why));
    remove_folder(&mending).and_then(|()| remove_folder(&scratch)).map_err(io_failed)?;
    let ledger = Ledger::create(&mending)?;
    let mut loss = Loss::default();
    let write = |loss: &mut Loss| -> Result<(), EngineError> {
        let records = open_logged(kind, &mending, ledger)?;
        if let Some(wanted) = wanted {
            copy_readable(kind, (&path, &scratch), &records, wanted, loss)?;
        }
        let records: Arc<dyn Engine> = Arc::new(records);
        complete(&records, loss)?;
        records.sync()?;
        if is_bootstrapping {
            File::create(mending.join(BOOTSTRAP_MARKER))?.sync_all()?;
            File::open(&mending)?.sync_all()?;
        }
        Ok(())
    };
    write(&mut loss).map_err(|error| Error::of_records(&path, error))?;
    let exchange = || -> io::Result<Option<PathBuf>> {
        remove_folder(&scratch)?;
        std::fs::rename(&mending, &mended)?;
        let aside = path.exists().then(|| with_suffix(&path, suffix));
        if let Some(aside) = &aside {
            std::fs::rename(&path, aside)?;
        }
        std::fs::rename(&mended, &path)?;
        File::open(directory)?.sync_all()?;
        Ok(aside)
    };
    Ok(Mended { aside: exchange().map_err(io_failed)?, loss })
}

/// Completes a repair that was interrupted between two renames.
pub(super) fn finish_interrupted(path: &Path) -> Result<(), Error> {
    let mended = with_suffix(path, ".mended");
    if !mended.exists() {
        return Ok(());
    }
    let done = if path.exists() { remove_folder(&mended) } else { std::fs::rename(&mended, path) };
    done.map_err(|why| Error::of_records(path, EngineError::from(why)))
}

/// Copies the wanted records of the old checkpoint, and then the changes in the old log. The engine is opened in a
/// scratch copy, which it may modify.
fn copy_readable(
    kind: EngineKind,
    (path, scratch): (&Path, &Path),
    new: &Logged,
    wanted: &Wanted<'_>,
    loss: &mut Loss,
) -> Result<(), EngineError> {
    let entry = Ledger::open(path).map_or_else(|_| Entry::default(), |ledger| ledger.entry());
    let mut changes = Replaying::default();
    let (old, tables): (Box<dyn Engine>, _) = if kind == EngineKind::Fjall {
        let (opened, tables) = rescue::open_readable(path, scratch, &entry, loss)?;
        if !entry.has_log {
            let groups = legacy::unpack_groups(&opened, &mut |why| {
                loss.other.push(why.to_string());
                Ok(())
            })?;
            groups.edits().filter(|(key, _)| wanted(key)).for_each(|edit| changes.records.put(edit));
        }
        (Box::new(opened), tables)
    } else {
        std::fs::create_dir_all(scratch)?;
        copy_lossy(&redb::file(path), &mut File::create(redb::file(scratch))?)?;
        (Box::new(redb::Redb::open_unchecked(scratch)?), None)
    };
    let checkpointed = BatchInfo::read(old.as_ref()).ok().map(|info| info.map_or(0, |info| info.number));
    let required = entry.last_required_for(old.as_ref());
    if let Some(last) = checkpointed.filter(|last| !entry.has_log && *last < required) {
        loss.other.push(format!("{} at the end", MissingBatches::between(last, required)));
    }
    replay::salvage(path, checkpointed, if entry.has_log { required } else { 0 }, wanted, &mut changes, loss)?;
    copy(old.as_ref(), tables.as_ref(), new.checked(), wanted, loss)?;
    let Replaying { records: changes, replay } = changes;
    loss.kept += changes.edits().filter(|(key, value)| value.is_some() && new.get(key) == Ok(None)).count() as u64;
    new.checkpoint(Sorted::of_generation(&changes), None)?;
    new.finish_replay(replay)?;
    new.flush()
}

fn copy(
    old: &dyn Engine,
    tables: Option<&Tables>,
    new: &dyn Engine,
    wanted: &Wanted<'_>,
    loss: &mut Loss,
) -> Result<(), EngineError> {
    let mut batch = BTreeMap::<Vec<u8>, Vec<u8>>::new();
    let mut bytes = 0;
    let write = |batch: &BTreeMap<Vec<u8>, Vec<u8>>| {
        new.write(&mut batch.iter().map(|(key, value)| (key.as_slice(), Some(value.as_slice()))), Sync::Later)
    };
    let mut keep = |key: &[u8], value: &[u8]| {
        if wanted(key) {
            bytes += key.len() + value.len();
            batch.insert(key.to_vec(), value.to_vec());
        }
        if bytes >= CHUNK_BYTES {
            write(&batch)?;
            batch.clear();
            bytes = 0;
        }
        Ok(())
    };
    salvage(old, loss, &mut keep)?;
    if let Some(tables) = tables.filter(|_| !loss.ranges.is_empty()) {
        let keys = tables.keys_within(&loss.ranges)?;
        salvage_keys(old, keys, loss, &mut keep)?;
    }
    write(&batch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::engine::{finish_bootstrap, is_bootstrapping, open};

    #[test]
    fn open_completes_or_discards_a_repair_interrupted_between_renames() {
        let folder = tempfile::tempdir().unwrap();
        let write = |value: &[u8]| {
            let engine = open(EngineKind::Fjall, folder.path()).unwrap();
            engine.write(&mut std::iter::once((b"K".as_slice(), Some(value))), Sync::Disk).unwrap();
        };
        let read = || open(EngineKind::Fjall, folder.path()).unwrap().get(b"K").unwrap();
        let (records, mended) = (folder.path().join("records"), folder.path().join("records.mended"));
        write(b"mended");
        std::fs::rename(&records, &mended).unwrap();
        assert_eq!((read(), mended.exists()), (Some(b"mended".to_vec()), false), "the old ones were set aside");
        std::fs::rename(&records, &mended).unwrap();
        std::fs::create_dir(folder.path().join("other")).unwrap();
        std::fs::create_dir(&records).unwrap();
        assert_eq!((read(), mended.exists()), (None, false), "the old ones were still there: it is done again");
    }

    /// The mark must precede the rename. After a kill in between, the next repair would take partial partitions for
    /// whole ones.
    #[test]
    fn bootstrap_marker_survives_an_interrupted_repair_until_cleared() {
        let folder = tempfile::tempdir().unwrap();
        let kind = EngineKind::Fjall;
        let (records, mended) = (folder.path().join("records"), folder.path().join("records.mended"));
        for bootstraps in [true, false] {
            mend(kind, folder.path(), &format!(".damaged-{bootstraps}"), None, &|_, _| Ok(()), bootstraps).unwrap();
            std::fs::rename(&records, &mended).unwrap();
            finish_interrupted(&records).unwrap();
            assert_eq!(is_bootstrapping(kind, folder.path()), bootstraps);
        }
        mend(kind, folder.path(), ".damaged", None, &|_, _| Ok(()), true).unwrap();
        finish_bootstrap(kind, folder.path()).unwrap();
        assert!(!is_bootstrapping(kind, folder.path()));
    }

    /// A damaged block whose records have all been overwritten must not cost the newer records in its range.
    #[test]
    fn repair_keeps_newer_records_in_the_key_range_of_a_damaged_block() {
        let folder = tempfile::tempdir().unwrap();
        let kind = EngineKind::Fjall;
        let key = |n: u32| format!("K{n:04}").into_bytes();
        for (step, value) in [(1, [b'o'; 100]), (2, [b'n'; 100]), (4, [b'j'; 100])] {
            let engine = open(kind, folder.path()).unwrap();
            let keys: Vec<_> = (0..2_000).step_by(step).map(key).collect();
            engine.write(&mut keys.iter().map(|key| (key.as_slice(), Some(&value[..]))), Sync::Disk).unwrap();
            // The last stay in the log.
            if step < 4 {
                engine.flush().unwrap();
            }
        }
        drop(open(kind, folder.path()).unwrap());
        let tables = folder.path().join("records").join(rescue::KEYSPACE).join("tables");
        let size = |table: &PathBuf| std::fs::metadata(table).unwrap().len();
        let all = std::fs::read_dir(tables).unwrap().map(|table| table.unwrap().path());
        let old = all.max_by_key(size).unwrap();
        let mut bytes = std::fs::read(&old).unwrap();
        let middle = bytes.len() / 3;
        bytes[middle] ^= 1;
        std::fs::write(&old, bytes).unwrap();
        let loss = mend(kind, folder.path(), ".damaged", Some(&|_| true), &|_, _| Ok(()), false).unwrap().loss;
        assert_eq!(loss.ranges.len(), 1, "{loss}");
        let engine = open(kind, folder.path()).unwrap();
        let found = |n: u32| engine.get(&key(n)).unwrap();
        let last = |n: u32| if n.is_multiple_of(4) { b'j' } else { b'n' };
        assert!((0..2_000).step_by(2).all(|n| found(n) == Some(vec![last(n); 100])));
        let lost = (0..2_000).filter(|n| found(*n).is_none()).count();
        assert!((1..200).contains(&lost), "{lost} stood in the damaged block and nowhere else");
    }
}

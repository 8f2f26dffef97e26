//! Opens the readable part of a damaged fjall store, in a copy.
//!
//! A damaged table block stops every scan of its key range, including the records that other tables have there. So the
//! keys are listed from each table and the journals separately ([`Tables`]), and then looked up one by one. A lookup
//! tries the newest table first, so it either finds the latest record or fails on the damaged block.
//!
//! Journals lose their broken batches. An untrusted manifest is rebuilt from the table files, each of which knows its
//! age by its [`BatchInfo`]. A table that does not open, or has no index, is left out. fjall's own keyspace metadata
//! never varies, so it is taken from a new database.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};

use crate::storage::engine::batch_number::BatchInfo;
use crate::storage::engine::fjall::legacy::Journals;
use crate::storage::engine::fjall::manifest::Manifest;
use crate::storage::engine::fjall::{Fjall, remove_journals};
use crate::storage::engine::high_water::Entry;
use crate::storage::engine::unreadable::remove_folder;
use crate::storage::engine::{EVERYTHING, Engine as _, EngineError, Loss, with_suffix};

/// The folder of the records' keyspace. fjall's own metadata is in `keyspaces/0`.
pub(crate) const KEYSPACE: &str = "keyspaces/1";

/// The maximum number of keys in damaged ranges that are looked up.
const MAX_KEYS: usize = 1_000_000;

/// The tables of damaged records whose order is known, and the journals, which are later than all of them.
pub(crate) struct Tables {
    damaged: Manifest,
    journals: Journals,
    /// The scratch folder in which each is opened in turn.
    probe: PathBuf,
}

impl Tables {
    /// Returns the readable keys of all tables within these ranges, excluding the bounds.
    ///
    /// # Errors
    /// If the tables cannot be listed, or the probe cannot be removed.
    pub(crate) fn keys_within(&self, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<BTreeSet<Vec<u8>>, EngineError> {
        let mut keys = BTreeSet::new();
        let tables: Vec<_> = self.damaged.tables()?.into_iter().map(|table| (table, 0)).collect();
        let each = tables.iter().map(|table| (std::slice::from_ref(table), None));
        for (tables, journals) in each.chain([(&[][..], Some(&self.journals))]) {
            let Ok(store) = open_tables(&self.damaged, tables, journals, &self.probe) else { continue };
            for (from, upto) in ranges {
                let range = (Bound::Excluded(from.as_slice()), Bound::Excluded(upto.as_slice()));
                let mut collect = |key: &[u8], _: &[u8]| {
                    if keys.len() >= MAX_KEYS {
                        return ControlFlow::Break(());
                    }
                    keys.insert(key.to_vec());
                    ControlFlow::Continue(())
                };
                // Scan from both ends: the damage is in between.
                if store.scan(range, &mut collect).is_err() {
                    let _ = store.scan_back(range, &mut collect);
                }
            }
        }
        remove_folder(&self.probe)?;
        Ok(keys)
    }
}

/// Opens the readable records in a scratch folder, and adds the rest to `loss`. Also returns the tables, if their order
/// is known.
///
/// # Errors
/// If nothing can be opened, or that cannot be written.
pub(crate) fn open_readable(
    path: &Path,
    into: &Path,
    entry: &Entry,
    loss: &mut Loss,
) -> Result<(Fjall, Option<Tables>), EngineError> {
    let journals = Journals::examine(path, entry)?;
    journals.report_loss(loss);
    let damaged = Manifest { keyspace: path.join(KEYSPACE) };
    let probe = with_suffix(into, ".probe");
    let is_trusted = damaged.check(entry).is_ok();
    if is_trusted
        && let Ok(opened) = open_with_manifest(&damaged, &journals, into)
        && is_readable(&opened)
    {
        return Ok((opened, Some(Tables { damaged, journals, probe })));
    }
    let mut readable = Vec::new();
    let tables = damaged.tables()?;
    for table in &tables {
        match open_tables(&damaged, &[(*table, 0)], None, &probe) {
            Ok(store) if is_readable(&store) => {
                let info = store.lacks_sequence_numbers().then(|| BatchInfo::read(&store).ok().flatten());
                readable.push((*table, info.flatten().map_or(0, |info| info.min_seqno)));
            }
            _ => loss.other.push(format!("table {table} of {}, which cannot be read", tables.len())),
        }
    }
    remove_folder(&probe)?;
    if !is_trusted {
        loss.other.push("the manifest (what was removed shortly before may be back)".to_owned());
    }
    Ok((open_tables(&damaged, &readable, Some(&journals), into)?, None))
}

/// Returns whether it can be scanned from at least one end. A table with a damaged index stops every scan.
fn is_readable(opened: &Fjall) -> bool {
    let mut first = |_: &[u8], _: &[u8]| ControlFlow::Break(());
    opened.scan(EVERYTHING, &mut first).is_ok() || opened.scan_back(EVERYTHING, &mut first).is_ok()
}

fn open_with_manifest(damaged: &Manifest, journals: &Journals, into: &Path) -> Result<Fjall, EngineError> {
    new_database(into)?;
    let keyspace = into.join(KEYSPACE);
    std::fs::remove_dir_all(&keyspace)?;
    copy_or_link(&damaged.keyspace, &keyspace)?;
    journals.write_repaired(into)?;
    Fjall::open(into)
}

fn open_tables(
    damaged: &Manifest,
    tables: &[(u64, u64)],
    journals: Option<&Journals>,
    into: &Path,
) -> Result<Fjall, EngineError> {
    new_database(into)?;
    let new = Manifest { keyspace: into.join(KEYSPACE) };
    for (table, _) in tables {
        let [from, to] = [damaged, &new].map(|manifest| manifest.keyspace.join("tables").join(table.to_string()));
        link(&from, &to)?;
    }
    new.write(tables)?;
    journals.map_or(Ok(()), |journals| journals.write_repaired(into))?;
    Fjall::open(into)
}

/// An empty database with no journal.
fn new_database(into: &Path) -> Result<(), EngineError> {
    remove_folder(into)?;
    drop(Fjall::open(into)?);
    remove_journals(into)
}

/// Tables are never written again: they are linked, everything else is copied.
fn copy_or_link(from: &Path, into: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(into)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let path = entry.path();
        let target = into.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_or_link(&path, &target)?;
        } else if from.ends_with("tables") {
            link(&path, &target)?;
        } else {
            std::fs::copy(&path, &target)?;
        }
    }
    Ok(())
}

fn link(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::hard_link(from, to).or_else(|_| std::fs::copy(from, to).map(drop))
}

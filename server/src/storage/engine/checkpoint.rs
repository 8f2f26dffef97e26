//! Copies changes into an engine: first the purge of the removed prefixes, then the edits in key order.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use replica::prefix_end;
use replica::wal::Changes;

use crate::base::os::file_limit::retry_while_exhausted;
use crate::storage::engine::{Engine, EngineError, Sync};
use crate::storage::generation::{Edit, Generation};

/// The size of one write of a checkpoint. It bounds the memory, and keeps the write within one of fjall's tables.
pub(super) const CHUNK_BYTES: usize = 16 * 1024 * 1024;
/// The memory of an edit in a chunk, besides its key and value.
const EDIT_BYTES: usize = 64;
/// The tables of keys, of cells and of the log of dots. A core knows which of their records the engine has.
const KNOWN_TABLES: &[u8] = b"KCL";

/// Changes in the order in which an engine takes them.
#[derive(Default)]
pub(crate) struct Sorted<'c> {
    removed_prefixes: Vec<&'c [u8]>,
    /// In key order, each key once.
    edits: Vec<Edit<'c>>,
}

impl<'c> Sorted<'c> {
    pub(crate) fn of_generation(generation: &'c Generation) -> Self {
        let removed_prefixes = generation.removed_prefixes().iter().map(Vec::as_slice).collect();
        Self { removed_prefixes, edits: generation.edits().collect() }
    }

    /// Sorts a core's checkpoint. Of two edits of a key the later counts, and no edit precedes the removal of its prefix.
    pub(crate) fn of_checkpoint(changes: Changes<'c>) -> Self {
        let removed_prefixes = changes.iter().filter(|it| it.is_prefix).map(|it| it.key).collect();
        let unsorted: Vec<_> = changes.iter().filter(|it| !it.is_prefix).map(|it| (it.key, it.value)).collect();
        // A core lists each table of a partition nearly in order. With those lists in order, little is left to sort.
        let mut tables: Vec<_> = unsorted.chunk_by(|one, next| table_of(one.0) == table_of(next.0)).collect();
        tables.sort_by_key(|edits| table_of(edits[0].0));
        let mut edits = tables.concat();
        drop(unsorted);
        edits.sort_by_key(|(key, _)| *key);
        edits.dedup_by(|later, earlier| (later.0 == earlier.0).then(|| *earlier = *later).is_some());
        Self { removed_prefixes, edits }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.removed_prefixes.is_empty() && self.edits.is_empty()
    }
}

/// Returns the first bytes of a key, which name its table and partition.
fn table_of(key: &[u8]) -> Option<&[u8; 3]> {
    key.first_chunk()
}

/// Removes the records with these prefixes.
///
/// # Errors
/// Those of the engine.
pub(crate) fn purge<'p>(
    prefixes: impl Iterator<Item = &'p [u8]>,
    engine: &dyn Engine,
    chunk_bytes: usize,
) -> Result<(), EngineError> {
    let remove = |keys: &[Vec<u8>]| engine.write(&mut keys.iter().map(|key| (key.as_slice(), None)), Sync::Later);
    let mut keys = Vec::new();
    let mut bytes = 0;
    // An engine takes the keys of a write in order, each once.
    let mut prefixes: Vec<&[u8]> = prefixes.collect();
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    for prefix in prefixes {
        let mut from = Included(prefix.to_vec());
        let end = prefix_end(prefix);
        loop {
            let range = (from.as_ref().map(Vec::as_slice), end.as_deref().map_or(Unbounded, Excluded));
            let (keys_before, bytes_before) = (keys.len(), bytes);
            retry_while_exhausted(|| {
                keys.truncate(keys_before);
                bytes = bytes_before;
                engine.scan(range, &mut |key, _| {
                    keys.push(key.to_vec());
                    bytes += EDIT_BYTES + key.len();
                    if bytes < chunk_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })
            })?;
            if bytes < chunk_bytes {
                break;
            }
            remove(&keys)?;
            from = Excluded(keys.pop().expect("a full chunk has a key"));
            keys.clear();
            bytes = 0;
        }
    }
    if keys.is_empty() { Ok(()) } else { remove(&keys) }
}

/// Writes changes in chunks, and returns the last chunk, which the caller must write. Until then the changes must stay
/// readable, and in the log.
///
/// # Errors
/// Those of the engine.
pub(super) fn write_all_but_last<'c>(changes: Sorted<'c>, engine: &dyn Engine) -> Result<Vec<Edit<'c>>, EngineError> {
    purge(changes.removed_prefixes.into_iter(), engine, CHUNK_BYTES)?;
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for (key, value) in changes.edits {
        // A record that was put and removed since the last checkpoint needs no tombstone.
        if value.is_none() && !KNOWN_TABLES.contains(&key[0]) && engine.get(key) == Ok(None) {
            continue;
        }
        if bytes >= CHUNK_BYTES {
            engine.write(&mut chunk.drain(..), Sync::Disk)?;
            bytes = 0;
        }
        bytes += EDIT_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        chunk.push((key, value));
    }
    debug_assert!(chunk.is_sorted_by(|one, next| one.0 < next.0), "edits are in key order, each key once");
    Ok(chunk)
}

//! Copies a generation's changes into an engine: first the purge of its removed prefixes, then its edits in key order.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use replica::prefix_end;

use crate::storage::engine::{Engine, EngineError, Sync};
use crate::storage::generation::{Edit, Generation};

/// The size of one write of a checkpoint. It bounds the memory, and keeps the write within one of fjall's tables.
pub(super) const CHUNK_BYTES: usize = 16 * 1024 * 1024;
/// The memory of an edit in a chunk, besides its key and value.
const EDIT_BYTES: usize = 64;

/// Removes the records that the generation's removed prefixes hide.
///
/// # Errors
/// Those of the engine.
pub(crate) fn purge(generation: &Generation, engine: &dyn Engine, chunk_bytes: usize) -> Result<(), EngineError> {
    let remove = |keys: &[Vec<u8>]| engine.write(&mut keys.iter().map(|key| (key.as_slice(), None)), Sync::Later);
    let mut keys = Vec::new();
    let mut bytes = 0;
    for prefix in generation.removed_prefixes() {
        let mut from = Included(prefix.clone());
        let end = prefix_end(prefix);
        loop {
            let range = (from.as_ref().map(Vec::as_slice), end.as_deref().map_or(Unbounded, Excluded));
            engine.scan(range, &mut |key, _| {
                keys.push(key.to_vec());
                bytes += EDIT_BYTES + key.len();
                if bytes < chunk_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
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

/// Writes a generation's changes in chunks, and returns the last chunk, which the caller must write. Until then the
/// generation must stay readable, and in the log.
///
/// # Errors
/// Those of the engine.
pub(super) fn write_all_but_last<'g>(
    generation: &'g Generation,
    engine: &dyn Engine,
) -> Result<Vec<Edit<'g>>, EngineError> {
    purge(generation, engine, CHUNK_BYTES)?;
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for (key, value) in generation.edits() {
        // A job that was pushed and popped since the last checkpoint needs no tombstone.
        if value.is_none() && engine.get(key) == Ok(None) {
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

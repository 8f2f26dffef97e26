//! `OBJECT ENCODING` and `MEMORY USAGE`, which read only a part of a large key.

use replica::{CellKind, Keys, Read};

use crate::base::resp::Reply;
use crate::pipeline::error::Done;
use crate::pipeline::group::dump::Dump;

/// No compact encoding of Redis has more cells.
const MAX_READ_CELLS: u64 = 1_024;
const SAMPLED_CELLS: u32 = 64;
/// Each cell stores its key, name and values, and about this much more.
const CELL_BYTES: usize = 20;

pub(crate) fn encoding(key: &[u8], keys: &Keys<'_, '_>) -> Done {
    let (kind, cells) = keys.size(key)?;
    let name = match kind {
        Some(CellKind::Value) if keys.with_large_string(key, |_| ())?.is_some() => Some("raw"),
        Some(CellKind::Document) => Some("raw"),
        Some(CellKind::Entry) => Some("stream"),
        _ if cells <= MAX_READ_CELLS => Dump::of(&keys.read(key, &Read::All)?).map(|dump| dump.contents.encoding()),
        Some(CellKind::Score) => Some("skiplist"),
        Some(CellKind::Item) => Some("quicklist"),
        _ => Some("hashtable"),
    };
    Ok(name.map_or(Reply::Null, Reply::bulk))
}

/// Estimates the stored size of a key: that of a large one from its first cells, unless it `reads_all`.
pub(crate) fn usage(key: &[u8], reads_all: bool, keys: &Keys<'_, '_>) -> Done {
    let (Some(kind), cells) = keys.size(key)? else { return Ok(Reply::Null) };
    if let Some(len) = keys.with_large_string(key, <[u8]>::len)? {
        return Ok(Reply::count(key.len() + CELL_BYTES + len));
    }
    let is_sampled = cells > MAX_READ_CELLS && !reads_all;
    let read = if is_sampled { Read::After { kind, name: None, count: SAMPLED_CELLS } } else { Read::All };
    let found = keys.read(key, &read)?;
    let bytes: usize =
        found.cells.iter().map(|(id, cell)| key.len() + id.name.len() + CELL_BYTES + bytes_of(cell)).sum();
    Ok(Reply::count(if is_sampled { bytes * cells as usize / SAMPLED_CELLS as usize } else { bytes }))
}

fn bytes_of(cell: &replica::CellState) -> usize {
    let values = cell.live.iter().map(|(_, entry)| match &entry.content {
        crdt::Content::Value { bytes, .. } => bytes.len(),
        _ => 8,
    });
    values.sum()
}

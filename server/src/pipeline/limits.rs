//! Size limits on keys, members and values.

use replica::ByteString;

use crate::base::glob::MAX_PATTERN_BYTES;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;

/// The limit on a key's length times the number of cells that one command writes.
pub(crate) const CELLS_TIMES_KEY_BYTES: usize = 32 * 1024 * 1024;

/// Checks the length of a key, channel, consumer group or consumer.
pub(crate) fn check_name(node: &Host, name: &[u8]) -> Result<(), Reply> {
    check_length(name, node.config.max_key_bytes.get())
}

pub(super) fn check_length(name: &[u8], limit: u64) -> Result<(), Reply> {
    if name.len() as u64 <= limit {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR a key, group, consumer or channel of {} bytes is over the limit of {limit} (CONFIG GET max-key-bytes)",
        name.len()
    )))
}

pub(crate) fn check_value(node: &Host, value: &[u8]) -> Result<(), Reply> {
    check_value_len(node, value.len())
}

#[inline]
pub(crate) fn check_value_len(node: &Host, len: usize) -> Result<(), Reply> {
    let limit = node.config.max_value_bytes.get();
    if len as u64 <= limit {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR a value of {len} bytes is over the limit of {limit} (CONFIG SET max-value-bytes changes it)"
    )))
}

/// Each cell carries its key to the disk and to the other owners: a long key with many cells is refused.
pub(crate) fn check_cells(arguments: &Arguments<'_>) -> Result<(), Reply> {
    check_cells_of(arguments.get(1), arguments.len())
}

pub(crate) fn check_cells_of(key: &[u8], cells: usize) -> Result<(), Reply> {
    let key = key.len();
    if key.saturating_mul(cells) <= CELLS_TIMES_KEY_BYTES {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR {cells} cells under a key of {key} bytes are too many for one command: write them with several commands"
    )))
}

pub(crate) fn checked_members(arguments: &Arguments<'_>, from: usize, node: &Host) -> Result<Vec<ByteString>, Reply> {
    check_cells(arguments)?;
    let checked = arguments.skip(from).map(|name| check_value(node, name).map(|()| ByteString::from(name)));
    checked.collect()
}

/// Checks the length of a glob pattern, which is matched against every name of a search.
pub(crate) fn check_pattern(pattern: &[u8]) -> Result<&[u8], Reply> {
    if pattern.len() <= MAX_PATTERN_BYTES {
        return Ok(pattern);
    }
    Err(Reply::error(format!("ERR a pattern of {} bytes is over the limit of {MAX_PATTERN_BYTES}", pattern.len())))
}

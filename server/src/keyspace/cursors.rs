//! Cursors of `SSCAN`, `HSCAN` and `ZSCAN`. A cursor must be a number, so the node maps it to the name at which the
//! page ended.
//!
//! Cursors stay below 2^53 because some clients parse them as floats. A rounded cursor would be unknown, so the scan
//! would restart forever.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use replica::{Incarnation, NodeId};
use xxhash_rust::xxh3::xxh3_64;

/// The size limit of the table. Scans whose cursors are evicted restart.
const MAX_TABLE_BYTES: usize = 64 * 1024 * 1024;
/// The overhead of an entry beside its name.
const ENTRY_BYTES: usize = 128;
const COUNTER_BITS: u32 = 36;

/// The cursors that a node has issued.
#[derive(Debug)]
pub struct Cursors {
    /// Distinguishes this node's cursors from those of others. Never 0.
    tag: u64,
    table: Mutex<CursorTable>,
}

#[derive(Debug, Default)]
struct CursorTable {
    counter: u64,
    oldest_first: VecDeque<u64>,
    /// A hash of the key, and the name.
    names: HashMap<u64, (u64, Vec<u8>)>,
    bytes: usize,
}

/// The error for a cursor that another node issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Foreign;

impl Cursors {
    /// Creates the table for one incarnation of a node.
    #[must_use]
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        let seed = node.0.as_u128() as u64 ^ u64::from(incarnation.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self { tag: (seed >> 48 | 0x1_0000) << COUNTER_BITS, table: Mutex::default() }
    }

    /// Returns a cursor that resumes after this name in the key.
    pub fn keep(&self, key: &[u8], name: &[u8]) -> u64 {
        let table = &mut *self.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.counter = (table.counter + 1) % (1 << COUNTER_BITS);
        let cursor = self.tag | table.counter;
        table.names.insert(cursor, (xxh3_64(key), name.to_vec()));
        table.oldest_first.push_back(cursor);
        table.bytes += name.len() + ENTRY_BYTES;
        while table.bytes > MAX_TABLE_BYTES
            && let Some(oldest) = table.oldest_first.pop_front()
        {
            let name = table.names.remove(&oldest).map_or(0, |(_, name)| name.len());
            table.bytes -= name + ENTRY_BYTES;
        }
        cursor
    }

    /// Returns the name after which to resume, or `None` to start over if the cursor is 0 or too old.
    ///
    /// # Errors
    /// [`Foreign`] if another node issued the cursor.
    pub fn name(&self, cursor: u64, key: &[u8]) -> Result<Option<Vec<u8>>, Foreign> {
        if cursor == 0 {
            return Ok(None);
        }
        if cursor >> COUNTER_BITS != self.tag >> COUNTER_BITS {
            return Err(Foreign);
        }
        let table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(table.names.get(&cursor).filter(|(key_hash, _)| *key_hash == xxh3_64(key)).map(|(_, name)| name.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::{Cursors, Foreign, MAX_TABLE_BYTES};
    use replica::{Incarnation, NodeId};

    #[test]
    fn cursor_resumes_only_on_its_own_node_and_key_until_evicted() {
        let [here, there] = [1, 2].map(|n| Cursors::new(NodeId(uuid::Uuid::from_u128(n << 48)), Incarnation(1)));
        let cursor = here.keep(b"tags", b"m");
        assert!(cursor < 1 << 53, "{cursor}");
        assert_eq!(here.name(cursor, b"tags"), Ok(Some(b"m".to_vec())));
        assert_eq!(here.name(cursor, b"other"), Ok(None));
        assert_eq!(here.name(0, b"tags"), Ok(None));
        assert_eq!(there.name(cursor, b"tags"), Err(Foreign));
        for _ in 0..MAX_TABLE_BYTES / 16_384 {
            here.keep(b"tags", &[0; 16_384]);
        }
        assert_eq!(here.name(cursor, b"tags"), Ok(None));
    }
}

//! Cursors of `SSCAN`, `HSCAN` and `ZSCAN`. A cursor must be a number, so the node maps it to the name at which the
//! page ended.
//!
//! Cursors stay below 2^53 because some clients parse them as floats. A rounded cursor would be unknown, so the scan
//! would restart forever.

use lru::LruCache;
use parking_lot::Mutex;
use replica::{Incarnation, NodeId};
use xxhash_rust::xxh3::xxh3_64;

/// The size limit of the table. Scans whose cursors are evicted restart.
const MAX_TABLE_BYTES: usize = 64 * 1024 * 1024;
/// The overhead of an entry beside its name.
const ENTRY_BYTES: usize = 128;
const COUNTER_BITS: u32 = 36;

/// The cursors that a node has issued.
#[derive(Debug)]
pub(crate) struct Cursors {
    /// Distinguishes this node's cursors from those of others. Never 0.
    tag: u64,
    table: Mutex<CursorTable>,
}

#[derive(Debug)]
struct CursorTable {
    counter: u64,
    /// By cursor and hash of the key. `None` stands for the start.
    names: LruCache<(u64, u64), Option<Vec<u8>>>,
    bytes: usize,
}

impl CursorTable {
    fn insert(&mut self, cursor: u64, key: &[u8], name: Option<Vec<u8>>) {
        let size_of = |name: &Option<Vec<u8>>| name.as_ref().map_or(0, Vec::len) + ENTRY_BYTES;
        let id = (cursor, xxh3_64(key));
        if self.names.contains(&id) {
            return;
        }
        self.bytes += size_of(&name);
        self.names.put(id, name);
        while self.bytes > MAX_TABLE_BYTES
            && let Some((_, oldest)) = self.names.pop_lru()
        {
            self.bytes -= size_of(&oldest);
        }
    }
}

/// The error for a cursor that another node issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Foreign;

impl Cursors {
    /// Creates the table for one incarnation of a node.
    #[must_use]
    pub(crate) fn new(node: NodeId, incarnation: Incarnation) -> Self {
        let seed = node.0.as_u128() as u64 ^ u64::from(incarnation.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let table = Mutex::new(CursorTable { counter: 0, names: LruCache::unbounded(), bytes: 0 });
        Self { tag: (seed >> 48 | 0x1_0000) << COUNTER_BITS, table }
    }

    /// Returns a cursor that resumes after this name in the key.
    pub(crate) fn keep(&self, key: &[u8], name: &[u8]) -> u64 {
        let table = &mut *self.table.lock();
        table.counter = (table.counter + 1) % (1 << COUNTER_BITS);
        let cursor = self.tag | table.counter;
        table.insert(cursor, key, Some(name.to_vec()));
        cursor
    }

    /// Returns whether some node may have issued this cursor.
    pub(crate) fn is_well_formed(cursor: u64) -> bool {
        cursor >> (COUNTER_BITS + u16::BITS) == 1
    }

    /// Learns where another node's cursor resumes.
    pub(crate) fn adopt(&self, cursor: u64, key: &[u8], name: Option<Vec<u8>>) {
        self.table.lock().insert(cursor, key, name);
    }

    /// Returns the name after which to resume, or `None` to start over if the cursor is 0 or too old.
    ///
    /// # Errors
    /// [`Foreign`] if another node issued the cursor, and this one has not learnt it.
    pub(crate) fn name(&self, cursor: u64, key: &[u8]) -> Result<Option<Vec<u8>>, Foreign> {
        if cursor == 0 {
            return Ok(None);
        }
        let table = self.table.lock();
        match table.names.peek(&(cursor, xxh3_64(key))) {
            Some(name) => Ok(name.clone()),
            None if cursor >> COUNTER_BITS == self.tag >> COUNTER_BITS => Ok(None),
            None => Err(Foreign),
        }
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

//! Cursors of `SSCAN`, `HSCAN` and `ZSCAN`. A cursor must be a number, so the node maps it to the name at which the
//! page ended.
//!
//! Cursors stay below 2^53 because some clients parse them as floats. A rounded cursor would be unknown, so the scan
//! would restart forever.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::{Mutex, PoisonError};

use replica::{Incarnation, NodeId};

/// The size limit of the table. Scans whose cursors are evicted restart.
const PLACES_BYTES: usize = 64 * 1024 * 1024;
/// The overhead of an entry beside its name.
const PLACE_BYTES: usize = 128;
const COUNTER_BITS: u32 = 36;

/// The cursors that a node has issued.
#[derive(Debug)]
pub struct Cursors {
    /// Distinguishes this node's cursors from those of others. Never 0.
    tag: u64,
    places: Mutex<Places>,
}

#[derive(Debug, Default)]
struct Places {
    next: u64,
    order: VecDeque<u64>,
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
        let run = node.0.as_u128() as u64 ^ u64::from(incarnation.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self { tag: (run >> 48 | 0x1_0000) << COUNTER_BITS, places: Mutex::default() }
    }

    /// Returns a cursor that resumes after this name in the key.
    pub fn keep(&self, key: &[u8], name: &[u8]) -> u64 {
        let places = &mut *self.places.lock().unwrap_or_else(PoisonError::into_inner);
        places.next = (places.next + 1) % (1 << COUNTER_BITS);
        let cursor = self.tag | places.next;
        places.names.insert(cursor, (hash_of(key), name.to_vec()));
        places.order.push_back(cursor);
        places.bytes += name.len() + PLACE_BYTES;
        while places.bytes > PLACES_BYTES
            && let Some(oldest) = places.order.pop_front()
        {
            let name = places.names.remove(&oldest).map_or(0, |(_, name)| name.len());
            places.bytes -= name + PLACE_BYTES;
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
        let places = self.places.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(places.names.get(&cursor).filter(|(of, _)| *of == hash_of(key)).map(|(_, name)| name.clone()))
    }
}

fn hash_of(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::{Cursors, Foreign, PLACES_BYTES};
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
        for _ in 0..PLACES_BYTES / 16_384 {
            here.keep(b"tags", &[0; 16_384]);
        }
        assert_eq!(here.name(cursor, b"tags"), Ok(None));
    }
}

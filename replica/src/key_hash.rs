//! The hash from a key to its slot, as Redis Cluster defines it: CRC-16 of the key, or of its `{tag}` if it has one.

use crc::{Crc, Table};

use crate::id::{PartitionId, SLOTS};

/// Returns the first `{tag}` of a key, or the key if it has none or that is empty.
#[inline]
#[must_use]
pub fn tag_or_key(key: &[u8]) -> &[u8] {
    let rest = memchr::memchr(b'{', key).map(|open| &key[open + 1..]);
    let tag = rest.and_then(|rest| Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]));
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

/// Returns the slot of a tag, or of a key without one.
#[inline]
#[must_use]
pub fn slot_of_hashed(hashed: &[u8]) -> u16 {
    static XMODEM: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&crc::CRC_16_XMODEM);
    // `checksum` is too large to be inlined, and would read the algorithm's parameters for every key.
    let mut digest = XMODEM.digest();
    digest.update(hashed);
    digest.finalize() % SLOTS
}

impl PartitionId {
    /// Returns the partition of a key, by a hash that never changes.
    ///
    /// Only the text in a key's first braces is hashed, if there is any. So keys with the same such *tag* share a partition, and
    /// one procedure can use them all.
    ///
    /// ```
    /// use replica::driver::PartitionId;
    /// assert_eq!(PartitionId::of_key(b"cart"), PartitionId::of_slot(15997));
    /// assert_eq!(PartitionId::of_key(b"{ann}:cart"), PartitionId::of_key(b"{ann}:orders"));
    /// ```
    #[must_use]
    pub fn of_key(key: &[u8]) -> Self {
        Self::of_slot(slot_of_hashed(tag_or_key(key)))
    }
}

/// A service's function from keys to partitions, if it wants other keys refused.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyGuard(pub(crate) Option<fn(&[u8]) -> PartitionId>);

impl KeyGuard {
    /// Fails with the reason if a key belongs to another partition.
    #[inline]
    pub(crate) fn check(self, key: &[u8], partition: PartitionId) -> Result<(), String> {
        match self.0.map(|partition_of| partition_of(key)) {
            Some(home) if home != partition => Err(refusal(key, home, partition)),
            _ => Ok(()),
        }
    }
}

#[cold]
fn refusal(key: &[u8], home: PartitionId, partition: PartitionId) -> String {
    const SHOWN_BYTES: usize = 100;
    let shown = key[..key.len().min(SHOWN_BYTES)].escape_ascii();
    format!("the key \"{shown}\" belongs to partition {home}, and the request is for partition {partition}")
}

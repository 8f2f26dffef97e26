//! The checksum appended to every record, so that a damaged value is detected whatever the engine itself checks.
//!
//! ```text
//! value | crc32(key value):4        little-endian
//! ```
//! The checksum also covers the key, so a value stored under the wrong key is rejected.

const CHECKSUM_BYTES: usize = 4;

fn checksum(key: &[u8], value: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(value);
    hasher.finalize().to_le_bytes()
}

/// Appends the value and its checksum.
pub(super) fn seal(key: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(value);
    out.extend_from_slice(&checksum(key, value));
}

/// Returns the value of a stored record, or `None` if its checksum does not match.
pub(super) fn unseal<'r>(key: &[u8], record: &'r [u8]) -> Option<&'r [u8]> {
    let (value, stored) = record.split_last_chunk()?;
    (*stored == checksum(key, value)).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::{seal, unseal};

    #[test]
    fn unseal_rejects_a_flipped_bit_truncation_or_wrong_key() {
        let mut record = Vec::new();
        seal(b"key", b"value", &mut record);
        assert_eq!(record, b"value\xe6\xf3\x55\xc6", "the bytes on disk");
        assert_eq!(unseal(b"key", &record), Some(b"value".as_slice()));
        assert_eq!(unseal(b"kez", &record), None);
        assert_eq!(unseal(b"key", &record[..3]), None);
        for bit in 0..record.len() * 8 {
            let mut flipped = record.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(unseal(b"key", &flipped), None, "bit {bit}");
        }
    }
}

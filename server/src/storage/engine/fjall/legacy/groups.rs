//! Reads the groups in which stores without a log kept their `L` and `M` records. The migration unpacks them.
//!
//! ```text
//! 'G' number:8   -> version:1 crc32(number oldest edits):4 oldest:8 edits     numbers big-endian
//! edit           =  key_len:4 value_len:4 key value              little-endian; a length of 0xffffffff removes the key
//! ```
//! The latest edit of a key is in a group, or else in the tree under that key. Each group names the oldest live one, so
//! a removed group is ignored if damage brings it back.

use std::collections::BTreeMap;

use crate::storage::engine::fjall::GROUPS;
use crate::storage::engine::fjall::legacy::OnDamage;
use crate::storage::engine::{EngineError, envelope};
use crate::storage::generation::{Edit, Generation};

const VERSION: u8 = 1;
/// The value length that marks a removal.
const REMOVED: u32 = u32::MAX;

/// Returns whether a record is an intact group.
pub(super) fn is_intact_group(key: &[u8], group: &[u8]) -> bool {
    decode(key, group).is_some()
}

/// Returns the number of the oldest live group, and the edits of this one.
fn decode<'g>(key: &[u8], group: &'g [u8]) -> Option<(&'g [u8; 8], Vec<Edit<'g>>)> {
    let ([VERSION, checksum @ ..], rest) = group.split_first_chunk::<5>()? else { return None };
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key.strip_prefix(GROUPS)?);
    hasher.update(rest);
    let (oldest, mut rest) = rest.split_first_chunk().filter(|_| hasher.finalize().to_le_bytes() == *checksum)?;
    let mut edits = Vec::new();
    while let Some((&[a, b, c, d, e, f, g, h], after)) = rest.split_first_chunk() {
        let (key, after) = after.split_at_checked(u32::from_le_bytes([a, b, c, d]) as usize)?;
        let len = Some(u32::from_le_bytes([e, f, g, h])).filter(|len| *len != REMOVED);
        let (record, after) = after.split_at_checked(len.unwrap_or(0) as usize)?;
        edits.push((key, len.map(|_| record)));
        rest = after;
    }
    rest.is_empty().then_some((oldest, edits))
}

/// Returns the changes that replace these groups with the records in them.
///
/// # Errors
/// Those of `on_damage`, which is given each unreadable group.
pub(super) fn unpack(
    groups: &BTreeMap<Vec<u8>, Vec<u8>>,
    on_damage: &mut OnDamage<'_>,
) -> Result<Generation, EngineError> {
    let newest = groups.iter().rev().find_map(|(key, group)| decode(key, group));
    let oldest = newest.map(|(oldest, _)| [GROUPS, oldest].concat()).unwrap_or_default();
    let mut changes = Generation::default();
    for (key, group) in groups {
        changes.put((key, None));
        match decode(key, group) {
            _ if *key < oldest => {}
            Some((_, edits)) => {
                for (key, record) in edits {
                    changes.put((key, record.and_then(|record| envelope::unseal(key, record))));
                }
            }
            None => {
                let why = format!("the group {} of recent records cannot be read", key.escape_ascii());
                on_damage(EngineError::Damaged(why))?;
            }
        }
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8] = b"G\0\0\0\0\0\0\0\x07";
    const RELEASED_BYTES: &[u8] =
        b"\x01\x43\xd9\x94\x05\0\0\0\0\0\0\0\x05\x04\0\0\0\x05\0\0\0Lkeyvalue\x04\0\0\0\xff\xff\xff\xffMkey";

    #[test]
    fn released_group_format_decodes_and_a_flipped_bit_or_wrong_key_is_rejected() {
        let edits: Vec<Edit<'_>> = vec![(b"Lkey", Some(b"value")), (b"Mkey", None)];
        assert_eq!(decode(KEY, RELEASED_BYTES), Some((&5_u64.to_be_bytes(), edits)));
        assert!(!is_intact_group(b"G\0\0\0\0\0\0\0\x08", RELEASED_BYTES));
        for bit in 0..RELEASED_BYTES.len() * 8 {
            let mut flipped = RELEASED_BYTES.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_intact_group(KEY, &flipped), "bit {bit}");
        }
    }

    #[test]
    fn damaged_group_is_ignored_only_if_older_than_the_oldest_live_group() {
        let with =
            |number: u8| [(KEY.to_vec(), RELEASED_BYTES.to_vec()), ([&KEY[..8], &[number]].concat(), vec![9])].into();
        assert!(unpack(&with(4), &mut Err).is_ok() && unpack(&with(5), &mut Err).is_err());
    }
}

//! Fractional positions, which order siblings.
//!
//! A position is a list of signed digits. Siblings sort by their *keys*: the position, followed by the node's id.
//! So nodes that concurrent edits gave one position still have room between them.

use crate::types::tree::id::NodeId;

/// The distance from a digit to a new one that has no other neighbour. It leaves room for 12 bisections.
const STRIDE: i64 = 1 << 12;

/// Returns the digits by which a node sorts among its siblings. The top bits of the id come first, because a new position
/// often starts from that digit, and a small one takes fewer bytes.
pub(super) fn key(position: &[i64], node: NodeId) -> impl Iterator<Item = i64> + '_ {
    let id = node.0.cast_signed();
    position.iter().copied().chain([id >> 52, id])
}

/// Returns a position whose keys, for any node, lie between two keys. An empty key is no bound.
pub(super) fn between(mut low: &[i64], mut high: &[i64]) -> Vec<i64> {
    let mut position = Vec::new();
    loop {
        let (free, bound) = match (low.first().copied(), high.first().copied()) {
            (None, None) => (Some(0), 0),
            (Some(low), None) => (low.checked_add(STRIDE), low),
            (None, Some(high)) => (high.checked_sub(STRIDE), high),
            (Some(low), Some(high)) => (Some(low.midpoint(high)).filter(|it| low < *it && *it < high), low),
        };
        position.push(free.unwrap_or(bound));
        if free.is_some() {
            return position;
        }
        // A key bounds the next digit only while the position is a prefix of it.
        low = low.strip_prefix(&[bound]).unwrap_or_default();
        high = high.strip_prefix(&[bound]).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::between;

    #[test]
    fn position_lies_between_its_bounds_for_any_node() {
        let keys: [&[i64]; 7] =
            [&[i64::MIN, 5], &[-1, i64::MAX], &[0, -7], &[0, -7, 3], &[0, -6], &[1, i64::MIN], &[i64::MAX, i64::MAX]];
        for (at, low) in keys.iter().enumerate() {
            for node in [i64::MIN, 0, i64::MAX] {
                let key = |low, high| [between(low, high), vec![node]].concat();
                assert!(*key(&[], low) < **low && **low < *key(low, &[]));
                for high in &keys[at + 1..] {
                    assert!(**low < *key(low, high) && *key(low, high) < **high, "{low:?} {high:?}");
                }
            }
        }
    }
}

//! B-tree operations for generic code.
//!
//! The standard library compiles a sort for each iterator that is collected, and a removal for each closure that `retain`
//! gets. These functions compile them once for each type of map.

use std::collections::BTreeMap;

pub(crate) fn collect<K: Ord, V>(entries: impl Iterator<Item = (K, V)>) -> BTreeMap<K, V> {
    if cfg!(crdt_small_code) {
        let mut map = BTreeMap::new();
        entries.for_each(|(key, value)| drop(map.insert(key, value)));
        return map;
    }
    // `from_iter` sorts in a vector, and reuses this one.
    let entries: Vec<(K, V)> = entries.collect();
    BTreeMap::from_iter(entries)
}

pub(crate) fn retain<K: Ord, V>(map: &mut BTreeMap<K, V>, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
    map.retain(keep);
}

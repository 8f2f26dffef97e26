//! Sorting for code that runs rarely, or on few items.
//!
//! The standard library compiles a sort for each type and comparison, and another for each iterator that is collected into
//! a B-tree. These functions are a little slower, and share one sort.

use std::cmp::Ordering;

/// Sorts stably.
pub(crate) fn sort<T: Ord>(items: &mut [T]) {
    sort_by(items, &T::cmp);
}

/// Sorts stably, by a comparison.
pub(crate) fn sort_by<T>(items: &mut [T], compare: &dyn Fn(&T, &T) -> Ordering) {
    for (one, other) in sorting_swaps(items.len(), &|one, other| compare(&items[one], &items[other])) {
        items.swap(one, other);
    }
}

/// Returns the swaps that sort `len` items, given a comparison of their indexes.
fn sorting_swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    // For each position, the index of the item that belongs there.
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|one, other| compare(*one, *other));
    let mut swaps = Vec::new();
    for start in 0..len {
        // The item at `start` moves along its cycle, and each swap puts another item in its place.
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swaps.push((at, source));
            at = source;
        }
    }
    swaps
}

/// Collects into a B-tree by insertion.
pub(crate) fn collect<C: Default + Extend<T>, T>(items: impl IntoIterator<Item = T>) -> C {
    let mut collection = C::default();
    collection.extend(items);
    collection
}

#[cfg(test)]
mod tests {
    quickcheck::quickcheck! {
        fn sort_equals_the_stable_sort_of_the_standard_library(items: Vec<u8>) -> bool {
            let mut sorted = items.clone();
            super::sort_by(&mut sorted, &|one, other| (one % 8).cmp(&(other % 8)));
            let mut expected = items;
            expected.sort_by_key(|item| item % 8);
            sorted == expected
        }
    }
}

//! A generation: changes that an engine does not have yet, such as those of a replayed log.
//!
//! Generations are stacked above an engine, the newest on top. Each hides the records below that it has edited, and those
//! with a prefix that it has removed.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use replica::wal::Change;
use replica::{Visit, merge_scan, prefix_end};

/// The memory of a record besides its key and value.
const RECORD_BYTES: usize = 64;

/// A record's key, and its value unless it is removed.
pub(crate) type Edit<'a> = (&'a [u8], Option<&'a [u8]>);

/// The keys from the first up to, and not including, the second.
pub(crate) type Span<'a> = (&'a [u8], Option<&'a [u8]>);

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

impl Direction {
    /// Iterates over ascending items in this order.
    pub(crate) fn arrange<I: DoubleEndedIterator>(self, mut ascending: I) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(move || if self == Direction::Ascending { ascending.next() } else { ascending.next_back() })
    }
}

/// Edited records and removed prefixes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Generation {
    edits: BTreeMap<Box<[u8]>, Option<Box<[u8]>>>,
    /// None of them starts with another.
    removed_prefixes: BTreeSet<Vec<u8>>,
    /// The size of all changes so far.
    bytes: usize,
}

impl Generation {
    /// Returns an upper bound for its memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the prefixes that it hides in the layers below.
    pub(crate) fn removed_prefixes(&self) -> &BTreeSet<Vec<u8>> {
        &self.removed_prefixes
    }

    fn hides(&self, key: &[u8]) -> bool {
        let before = self.removed_prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back();
        before.is_some_and(|prefix| key.starts_with(prefix))
    }

    /// Returns a record, `Some(None)` if it is known to be absent, or `None` if the layers below decide.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.edits.get(key).map(Option::as_deref).or_else(|| self.hides(key).then_some(None))
    }

    pub(crate) fn put(&mut self, (key, value): Edit<'_>) {
        self.bytes += RECORD_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        self.edits.insert(key.into(), value.map(Into::into));
    }

    pub(crate) fn apply(&mut self, change: Change<'_>) {
        if change.is_prefix { self.remove_prefix(change.key) } else { self.put((change.key, change.value)) }
    }

    /// Removes all records with a prefix, here and below.
    fn remove_prefix(&mut self, prefix: &[u8]) {
        let end = prefix_end(prefix);
        let edited = (Included(Box::from(prefix)), end.clone().map_or(Unbounded, |end| Excluded(end.into())));
        self.edits.extract_if(edited, |_, _| true).for_each(drop);
        if !self.hides(prefix) {
            let longer = (Included(prefix.to_vec()), end.map_or(Unbounded, Excluded));
            self.removed_prefixes.extract_if(longer, |_| true).for_each(drop);
            self.removed_prefixes.insert(prefix.to_vec());
            self.bytes += RECORD_BYTES + prefix.len();
        }
    }

    /// Iterates over all edits in key order.
    pub(crate) fn edits(&self) -> impl Iterator<Item = Edit<'_>> {
        self.edits_within((&[], None), Direction::Ascending)
    }

    fn edits_within<'a>(&'a self, span: Span<'a>, direction: Direction) -> impl Iterator<Item = Edit<'a>> {
        let edits = self.edits.range::<[u8], _>((Included(span.0), span.1.map_or(Unbounded, Excluded)));
        direction.arrange(edits.map(|(key, value)| (&key[..], value.as_deref())))
    }

    /// Returns the parts of a span that no removed prefix hides, in order.
    fn visible_parts(&self, (from, end): Span<'_>) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let first = self.removed_prefixes.range::<[u8], _>((Unbounded, Excluded(from))).next_back();
        let within = self.removed_prefixes.range::<[u8], _>((Included(from), end.map_or(Unbounded, Excluded)));
        let mut parts = Vec::new();
        let mut from = from.to_vec();
        for prefix in first.into_iter().chain(within) {
            parts.extend((from < *prefix).then(|| (from.clone(), Some(prefix.clone()))));
            let Some(after) = prefix_end(prefix) else { return parts };
            from = from.max(after);
        }
        parts.push((from, end.map(<[u8]>::to_vec)));
        parts
    }
}

/// Scans the records below all generations.
pub(crate) type Below<'a, E> = dyn Fn(Span<'_>, &mut Visit<'_>) -> Result<(), E> + 'a;

/// Scans a stack of generations, the newest first, above other records.
///
/// # Errors
/// Those of `below`.
pub(crate) fn scan<E>(
    stack: &[&Generation],
    span: Span<'_>,
    direction: Direction,
    below: &Below<'_, E>,
    visit: &mut Visit<'_>,
) -> Result<(), E> {
    if span.1.is_some_and(|end| end <= span.0) {
        return Ok(());
    }
    let Some((top, rest)) = stack.split_first() else { return below(span, visit) };
    if top.bytes == 0 {
        return scan(rest, span, direction, below, visit);
    }
    let order = if direction == Direction::Ascending { Ordering::Less } else { Ordering::Greater };
    merge_scan(top.edits_within(span, direction), order, visit, |visit| {
        if top.removed_prefixes.is_empty() {
            return scan(rest, span, direction, below, visit);
        }
        let mut is_done = false;
        for (from, end) in direction.arrange(top.visible_parts(span).into_iter()) {
            scan(rest, (&from, end.as_deref()), direction, below, &mut |key, value| {
                let flow = visit(key, value);
                is_done = flow.is_break();
                flow
            })?;
            if is_done {
                break;
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use super::*;

    fn key(random: &mut fastrand::Rng) -> Vec<u8> {
        (0..random.usize(1..6)).map(|_| [0, 1, b'M', u8::MAX][random.usize(..4)]).collect()
    }

    #[test]
    fn stack_of_generations_matches_a_map_model() {
        for seed in seeds::range(200) {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();
            let mut stack = vec![Generation::default()];
            for step in 0..200_u8 {
                let (one, other) = (key(&mut random), key(&mut random));
                match random.u8(..20) {
                    0 => stack.insert(0, Generation::default()),
                    1 => {
                        stack[0].remove_prefix(&one);
                        model.retain(|key, _| !key.starts_with(&one));
                    }
                    8..12 => {
                        stack[0].put((&one, None));
                        model.remove(&one);
                    }
                    _ => {
                        let value = vec![step; random.usize(..3)];
                        stack[0].put((&one, Some(&value)));
                        model.insert(one.clone(), value);
                    }
                }
                let found = stack.iter().find_map(|generation| generation.get(&other)).flatten();
                assert_eq!(found, model.get(&other).map(Vec::as_slice), "seed {seed}");
                let end = (step % 4 > 0).then_some(&other[..]);
                let limit = random.usize(1..40);
                let within = model.iter().filter(|(key, _)| **key >= one && end.is_none_or(|end| &key[..] < end));
                for direction in [Direction::Ascending, Direction::Descending] {
                    let layers: Vec<_> = stack.iter().collect();
                    let mut seen = Vec::new();
                    let scanned = scan::<()>(&layers, (&one, end), direction, &|_, _| Ok(()), &mut |key, value| {
                        seen.push((key.to_vec(), value.to_vec()));
                        if seen.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                    });
                    let expected = direction.arrange(within.clone()).take(limit).map(|(k, v)| (k.clone(), v.clone()));
                    assert_eq!((scanned, seen), (Ok(()), expected.collect()), "seed {seed}");
                }
            }
        }
    }
}

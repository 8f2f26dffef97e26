//! A generation: the records that were written or read during one period, in hash tables.
//!
//! Generations are stacked above an engine, the newest on top. Each hides the records below that it has edited, and those
//! with a prefix that it has removed. A checkpoint copies a generation's edits into the engine, and eviction drops a
//! whole generation, so that neither needs bookkeeping per record.
//!
//! Records are sharded by their first three bytes: table and partition. A shard sorts its edits only once it is scanned
//! or has many.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, Hasher as _};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Arc, LazyLock, OnceLock};

use foldhash::fast::{FixedState, RandomState};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use replica::{Visit, merge_scan, prefix_end};

/// The memory of a record besides its key and value: its header, its slot and the allocator's rounding.
const RECORD_BYTES: usize = 48;
/// The memory of a sorted key of a usual length.
const SORTED_BYTES: usize = 72;
/// A shard with this many edits keeps them sorted, because sorting them all at its first scan would stall the worker.
const SORT_THRESHOLD: usize = 8_192;

/// Clients choose the keys, so the seed is random.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

fn hash(key: &[u8]) -> u64 {
    let mut hasher = HASHER.build_hasher();
    hasher.write(key);
    hasher.finish()
}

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

/// How a record relates to the layers below.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Origin {
    /// It is a copy of what they hold.
    Cached,
    /// It replaces what they hold.
    Edited,
    /// They do not hold it, so its removal needs no tombstone.
    Created,
}

/// A record in one allocation: `key_len:4 origin:1 has_value:1 key value`.
#[derive(Clone, Debug)]
struct Record(Box<[u8]>);

impl Record {
    const HEADER_BYTES: usize = 6;

    fn new(key: &[u8], value: Option<&[u8]>, origin: Origin) -> Self {
        let mut bytes = Vec::with_capacity(Self::HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len));
        let [a, b, c, d] = (key.len() as u32).to_le_bytes();
        bytes.extend_from_slice(&[a, b, c, d, origin as u8, u8::from(value.is_some())]);
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value.unwrap_or_default());
        Self(bytes.into())
    }

    fn key_end(&self) -> usize {
        Self::HEADER_BYTES + u32::from_le_bytes([self.0[0], self.0[1], self.0[2], self.0[3]]) as usize
    }

    fn key(&self) -> &[u8] {
        &self.0[Self::HEADER_BYTES..self.key_end()]
    }

    fn value(&self) -> Option<&[u8]> {
        (self.0[5] == 1).then(|| &self.0[self.key_end()..])
    }

    fn is(&self, origin: Origin) -> bool {
        self.0[4] == origin as u8
    }

    fn bytes(&self) -> usize {
        RECORD_BYTES - Self::HEADER_BYTES + self.0.len()
    }

    /// Replaces the value, in place if its length is the same.
    fn set(&mut self, value: Option<&[u8]>, origin: Origin) {
        let from = self.key_end();
        let new = value.unwrap_or_default();
        if self.0.len() - from == new.len() {
            self.0[4] = origin as u8;
            self.0[5] = u8::from(value.is_some());
            self.0[from..].copy_from_slice(new);
        } else {
            *self = Self::new(self.key(), value, origin);
        }
    }
}

/// The records of one table of one partition.
#[derive(Clone, Debug, Default)]
struct Shard {
    records: HashTable<Record>,
    /// The number of records that are not merely cached.
    edit_count: usize,
    /// Their keys.
    sorted_keys: OnceLock<BTreeSet<Box<[u8]>>>,
    record_bytes: usize,
}

impl Shard {
    fn bytes(&self) -> usize {
        self.record_bytes + if self.edit_count >= SORT_THRESHOLD { self.edit_count * SORTED_BYTES } else { 0 }
    }

    fn find(&self, key: &[u8]) -> Option<&Record> {
        self.records.find(hash(key), |record| record.key() == key)
    }

    fn edited(&self) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(|record| !record.is(Origin::Cached))
    }

    fn sorted(&self) -> &BTreeSet<Box<[u8]>> {
        self.sorted_keys.get_or_init(|| self.edited().map(|record| record.key().into()).collect())
    }

    fn put(&mut self, key: &[u8], value: Option<&[u8]>, origin: Origin) {
        let was_edited = match self.records.entry(hash(key), |it| it.key() == key, |it| hash(it.key())) {
            Entry::Occupied(known) => {
                let record = known.into_mut();
                let was_edited = !record.is(Origin::Cached);
                let is_absent_below = record.is(Origin::Created) || (!was_edited && record.value().is_none());
                self.record_bytes -= record.bytes();
                record.set(value, if is_absent_below && value.is_some() { Origin::Created } else { Origin::Edited });
                self.record_bytes += record.bytes();
                was_edited
            }
            Entry::Vacant(slot) => {
                self.record_bytes += slot.insert(Record::new(key, value, origin)).get().bytes();
                false
            }
        };
        if was_edited || origin == Origin::Cached {
            return;
        }
        self.edit_count += 1;
        if let Some(sorted) = self.sorted_keys.get_mut() {
            sorted.insert(key.into());
        } else if self.edit_count == SORT_THRESHOLD {
            self.sorted();
        }
    }

    fn cancel(&mut self, key: &[u8]) -> bool {
        let Ok(known) = self.records.find_entry(hash(key), |it| it.key() == key && it.is(Origin::Created)) else {
            return false;
        };
        self.record_bytes -= known.remove().0.bytes();
        self.edit_count -= 1;
        self.sorted_keys.get_mut().map(|sorted| sorted.remove(key));
        true
    }

    fn remove_prefix(&mut self, prefix: &[u8]) {
        self.records.retain(|record| !record.key().starts_with(prefix));
        self.sorted_keys.get_mut().into_iter().for_each(|sorted| sorted.retain(|key| !key.starts_with(prefix)));
        self.edit_count = self.edited().count();
        self.record_bytes = self.records.iter().map(Record::bytes).sum();
    }
}

/// Returns the shard of a key. Shards are in the order of their keys.
fn shard_of(key: &[u8]) -> u32 {
    // Each partition has one `M` record, and every write changes it. In one shard they take fewer cache lines.
    let key = if key.first() == Some(&b'M') { &key[..1] } else { key };
    let byte = |at: usize| key.get(at).copied().unwrap_or(0);
    u32::from_be_bytes([0, byte(0), byte(1), byte(2)])
}

/// Records and removed prefixes. A clone shares the shards, and an edit copies a shard that is shared.
#[derive(Clone, Debug, Default)]
pub(crate) struct Generation {
    shards: HashMap<u32, Arc<Shard>, FixedState>,
    /// None of them starts with another.
    removed_prefixes: BTreeSet<Vec<u8>>,
    bytes: usize,
    is_edited: bool,
}

impl Generation {
    /// Returns its approximate memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether it has anything for a checkpoint.
    pub(crate) fn is_edited(&self) -> bool {
        self.is_edited
    }

    /// Returns the prefixes that it hides in the layers below.
    pub(crate) fn removed_prefixes(&self) -> &BTreeSet<Vec<u8>> {
        &self.removed_prefixes
    }

    fn hides(&self, key: &[u8]) -> bool {
        let before = || self.removed_prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back();
        !self.removed_prefixes.is_empty() && before().is_some_and(|prefix| key.starts_with(prefix))
    }

    /// Returns a record, `Some(None)` if it is known to be absent, or `None` if the layers below decide.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        match self.shards.get(&shard_of(key)).and_then(|shard| shard.find(key)) {
            Some(record) => Some(record.value()),
            None => self.hides(key).then_some(None),
        }
    }

    /// Stores an edit. `origin` matters only if the generation does not have the record yet.
    pub(crate) fn put(&mut self, (key, value): Edit<'_>, origin: Origin) {
        let shard = Arc::make_mut(self.shards.entry(shard_of(key)).or_default());
        self.bytes -= shard.bytes();
        shard.put(key, value, origin);
        self.bytes += shard.bytes();
        self.is_edited |= origin != Origin::Cached;
    }

    /// Removes a record without a tombstone, if the layers below do not hold it. Returns whether it did.
    pub(crate) fn cancel(&mut self, key: &[u8]) -> bool {
        let Some(shard) = self.shards.get_mut(&shard_of(key)).map(Arc::make_mut) else { return false };
        self.bytes -= shard.bytes();
        let is_cancelled = shard.cancel(key);
        self.bytes += shard.bytes();
        is_cancelled
    }

    /// Caches a record that [`Generation::get`] did not know, unless its shard would have to be copied.
    pub(crate) fn cache(&mut self, record: Edit<'_>) {
        debug_assert!(self.get(record.0).is_none(), "a cached copy replaces nothing");
        if self.shards.get(&shard_of(record.0)).is_none_or(|shard| Arc::strong_count(shard) == 1) {
            self.put(record, Origin::Cached);
        }
    }

    /// Returns the number of records that [`Generation::remove_prefix`] would visit.
    pub(crate) fn shard_len(&self, prefix: &[u8]) -> usize {
        self.shards.get(&shard_of(prefix)).map_or(0, |shard| shard.records.len())
    }

    /// Removes all records with a prefix, here and below.
    pub(crate) fn remove_prefix(&mut self, prefix: &[u8]) {
        let end = prefix_end(prefix);
        for id in self.shards_within((prefix, end.as_deref())) {
            let Some(shard) = self.shards.get_mut(&id).map(Arc::make_mut) else { continue };
            self.bytes -= shard.bytes();
            shard.remove_prefix(prefix);
            self.bytes += shard.bytes();
        }
        if !self.hides(prefix) {
            let longer = (Included(prefix.to_vec()), end.map_or(Unbounded, Excluded));
            self.removed_prefixes.extract_if(longer, |_| true).for_each(drop);
            self.removed_prefixes.insert(prefix.to_vec());
            self.bytes += RECORD_BYTES + prefix.len();
        }
        self.is_edited = true;
    }

    /// Returns a snapshot of the records of one partition.
    pub(crate) fn of_partition(&self, partition: u16) -> Self {
        let shard_id = |table: u8| u32::from(table) << 16 | u32::from(partition);
        let shards = (b'A'..=b'Z')
            .filter(|table| *table != b'M')
            .map(shard_id)
            .filter_map(|id| Some((id, Arc::clone(self.shards.get(&id)?))));
        let mut copy = Self { shards: shards.collect(), removed_prefixes: self.removed_prefixes.clone(), ..*self };
        // Sharing their shard would make the next write copy it.
        let meta = [&b"M"[..], &partition.to_be_bytes()].concat();
        self.get(&meta).into_iter().for_each(|record| copy.put((&meta, record), Origin::Edited));
        copy
    }

    /// Iterates over all edits in key order.
    pub(crate) fn edits(&self) -> impl Iterator<Item = Edit<'_>> {
        self.shards_within((&[], None)).into_iter().flat_map(|id| {
            let mut edits: Vec<_> = self.shards[&id].edited().map(|it| (it.key(), it.value())).collect();
            edits.sort_unstable_by_key(|(key, _)| *key);
            edits
        })
    }

    /// Returns the shards that may have keys in a span, in order.
    fn shards_within(&self, (from, end): Span<'_>) -> Vec<u32> {
        let last = match end {
            Some(end @ [table, _, 1..=u8::MAX]) if *table != b'M' => shard_of(end) - 1,
            end => end.map_or(u32::MAX, shard_of),
        };
        let ids = shard_of(from)..=last;
        if ids.start() == ids.end() {
            return ids.filter(|id| self.shards.contains_key(id)).collect();
        }
        let mut ids: Vec<u32> = self.shards.keys().copied().filter(|id| ids.contains(id)).collect();
        ids.sort_unstable();
        ids
    }

    fn edits_within<'a>(&'a self, span: Span<'a>, direction: Direction) -> impl Iterator<Item = Edit<'a>> {
        let shards =
            self.shards_within(span).into_iter().map(|id| &self.shards[&id]).filter(|shard| shard.edit_count > 0);
        direction.arrange(shards.flat_map(move |shard| {
            let keys = shard.sorted().range::<[u8], _>((Included(span.0), span.1.map_or(Unbounded, Excluded)));
            keys.map(|key| (&key[..], shard.find(key).and_then(Record::value)))
        }))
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
    if !top.is_edited {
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
    use std::collections::BTreeMap;
    use std::ops::ControlFlow;

    use super::*;

    fn key(random: &mut fastrand::Rng) -> Vec<u8> {
        (0..random.usize(1..6)).map(|_| [0, 1, b'M', u8::MAX][random.usize(..4)]).collect()
    }

    #[test]
    fn stack_of_generations_matches_a_map_model() {
        for seed in 0..200 {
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
                    2..8 if stack[0].get(&one).is_none() => stack[0].cache((&one, model.get(&one).map(Vec::as_slice))),
                    8..12 => {
                        if !stack[0].cancel(&one) {
                            stack[0].put((&one, None), Origin::Edited);
                        }
                        model.remove(&one);
                    }
                    _ => {
                        let value = vec![step; random.usize(..3)];
                        stack[0].put((&one, Some(&value)), Origin::Edited);
                        model.insert(one.clone(), value);
                    }
                }
                let found = stack.iter().find_map(|generation| generation.get(&other)).flatten();
                assert_eq!(found, model.get(&other).map(Vec::as_slice), "seed {seed}");
                let end = Some(&other[..]).filter(|_| step % 4 > 0);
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

    #[test]
    fn put_then_remove_of_a_known_absent_record_leaves_no_tombstone() {
        let mut generation = Generation::default();
        generation.cache((b"Cppjob", None));
        generation.put((b"Cppjob", Some(b"value")), Origin::Edited);
        assert!(generation.cancel(b"Cppjob"));
        assert_eq!((generation.edits().count(), generation.bytes()), (0, 0));
    }

    #[test]
    fn partition_snapshot_does_not_see_later_edits() {
        let mut generation = Generation::default();
        generation.put((b"K\0\x07key", Some(b"old")), Origin::Edited);
        let copy = generation.of_partition(7);
        generation.put((b"K\0\x07key", Some(b"new")), Origin::Edited);
        assert_eq!(copy.get(b"K\0\x07key"), Some(Some(b"old".as_slice())));
    }
}

//! Stores records whose keys are longer than an engine takes (fjall: 65,535 bytes), in their exact order.
//!
//! A member or field is part of its record's key, and may be as long as a value. A key of more than [`HEAD_BYTES`] is
//! split:
//!
//! ```text
//! stored key    = head | sha256(tail)
//! stored value  = length of tail:4 (big-endian) | tail | value
//! ```
//! Long keys with the same head are adjacent in the engine, ordered by hash. A scan collects such a group and sorts it
//! by tail, so it holds one group in memory. Shorter keys are stored as they are.

use std::borrow::Cow;
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use crate::storage::engine::{Edits, Engine, EngineError, KeyRange, Pace, Sync, VisitRecord};
use crate::storage::generation::Direction;

/// The longest key that is stored as it is. It is part of the format, and above the longest key of a record that has no
/// long member or field (49,198 bytes: a consumer of a group of a stream).
const HEAD_BYTES: usize = 49 * 1024;
const HASH_BYTES: usize = 32;

/// An engine that takes keys of any length.
pub(super) struct LongKeys(Arc<dyn Engine>);

/// Head and tail of a long key.
fn split(key: &[u8]) -> Option<(&[u8], &[u8])> {
    (key.len() > HEAD_BYTES).then(|| key.split_at(HEAD_BYTES))
}

fn stored_key(key: &[u8]) -> Cow<'_, [u8]> {
    split(key).map_or(Cow::Borrowed(key), |(head, tail)| Cow::Owned([head, &Sha256::digest(tail)].concat()))
}

fn stored_value<'v>(key: &[u8], value: &'v [u8]) -> Cow<'v, [u8]> {
    let with_tail = |(_, tail): (_, &[u8])| Cow::Owned([&(tail.len() as u32).to_be_bytes(), tail, value].concat());
    split(key).map_or(Cow::Borrowed(value), with_tail)
}

/// Tail and value of the record of a long key.
fn tail_and_value(stored: &[u8]) -> Result<(&[u8], &[u8]), EngineError> {
    let parts =
        stored.split_first_chunk().and_then(|(len, rest)| rest.split_at_checked(u32::from_be_bytes(*len) as usize));
    parts.ok_or_else(|| EngineError::Damaged("the record of a long key is cut off".to_owned()))
}

/// Widens a bound that falls inside a group to the group's first or last possible key.
fn widened(bound: Bound<&[u8]>, hash: u8) -> Bound<Cow<'_, [u8]>> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) if key.len() > HEAD_BYTES => {
            Bound::Included(Cow::Owned([&key[..HEAD_BYTES], &[hash; HASH_BYTES]].concat()))
        }
        bound => bound.map(Cow::Borrowed),
    }
}

/// The records of a group that a scan has collected and not visited yet, under their whole keys.
#[derive(Default)]
struct Group(Vec<(Vec<u8>, Vec<u8>)>);

impl Group {
    /// Visits the collected records in order, unless the next stored key belongs to the group too.
    fn visit_before(&mut self, next: &[u8], direction: Direction, visit: &mut VisitRecord<'_>) -> ControlFlow<()> {
        let Some((first, _)) = self.0.first() else { return ControlFlow::Continue(()) };
        if split(next).is_some_and(|(head, _)| first.starts_with(head)) {
            return ControlFlow::Continue(());
        }
        let mut records = std::mem::take(&mut self.0);
        records.sort_unstable_by(|(one, _), (other, _)| one[HEAD_BYTES..].cmp(&other[HEAD_BYTES..]));
        direction.arrange(records.iter()).try_for_each(|(key, value)| visit(key, value))
    }
}

impl LongKeys {
    pub(super) fn wrap(engine: Arc<dyn Engine>) -> Arc<dyn Engine> {
        Arc::new(Self(engine))
    }

    fn walk(&self, range: KeyRange<'_>, direction: Direction, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        let from = widened(range.0, u8::MIN);
        let to = widened(range.1, u8::MAX);
        let stored_range = (from.as_ref().map(AsRef::as_ref), to.as_ref().map(AsRef::as_ref));
        let mut group = Group::default();
        let mut damage = None;
        let mut each = |key: &[u8], stored: &[u8]| {
            group.visit_before(key, direction, visit)?;
            let Some((head, _)) = split(key) else { return visit(key, stored) };
            match tail_and_value(stored) {
                Ok((tail, value)) => {
                    let key = [head, tail].concat();
                    if RangeBounds::<[u8]>::contains(&range, &key[..]) {
                        group.0.push((key, value.to_vec()));
                    }
                    ControlFlow::Continue(())
                }
                Err(error) => {
                    damage = Some(error);
                    ControlFlow::Break(())
                }
            }
        };
        match direction {
            Direction::Ascending => self.0.scan(stored_range, &mut each)?,
            Direction::Descending => self.0.scan_back(stored_range, &mut each)?,
        }
        damage.map_or(Ok(()), Err)?;
        let _ = group.visit_before(&[], direction, visit);
        Ok(())
    }
}

impl Engine for LongKeys {
    fn snapshot(&self) -> Result<Box<dyn Engine>, EngineError> {
        Ok(Box::new(Self(self.0.snapshot()?.into())))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let Some((_, tail)) = split(key) else { return self.0.get(key) };
        let Some(stored) = self.0.get(&stored_key(key))? else { return Ok(None) };
        let (stored_tail, value) = tail_and_value(&stored)?;
        Ok((stored_tail == tail).then(|| value.to_vec()))
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.walk(range, Direction::Ascending, visit)
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.walk(range, Direction::Descending, visit)
    }

    fn write(&self, edits: &mut Edits<'_>, sync: Sync) -> Result<(), EngineError> {
        let (short, long): (Vec<_>, Vec<_>) = edits.partition(|(key, _)| key.len() <= HEAD_BYTES);
        let stored = |(key, edit): (_, Option<_>)| (stored_key(key), edit.map(|value| stored_value(key, value)));
        let long: Vec<_> = long.into_iter().map(stored).collect();
        let long = long.iter().map(|(key, edit)| (key.as_ref(), edit.as_deref()));
        let mut all: Vec<(&[u8], Option<&[u8]>)> = short;
        if long.len() > 0 {
            all.extend(long);
            all.sort_by_key(|(key, _)| *key);
        }
        self.0.write(&mut all.into_iter(), sync)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.0.sync()
    }

    fn wants_syncs(&self) -> bool {
        self.0.wants_syncs()
    }

    fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        self.0.scrub(pace)
    }

    fn limit_cache(&self, bytes: u64) {
        self.0.limit_cache(bytes);
    }

    fn table_bytes(&self) -> Option<u64> {
        self.0.table_bytes()
    }

    fn compact(&self) -> Result<(), EngineError> {
        self.0.compact()
    }

    fn has_met_damage(&self) -> bool {
        self.0.has_met_damage()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::config::storage::EngineKind;
    use crate::storage::engine::open;

    /// Keys around the split, of which many share their head.
    fn key(rng: &mut fastrand::Rng) -> Vec<u8> {
        let length =
            [1, HEAD_BYTES - 2, HEAD_BYTES - 1, HEAD_BYTES, HEAD_BYTES + HASH_BYTES - 1, 70_000][rng.usize(..6)];
        let mut key = vec![b'C'; length];
        key.extend((0..rng.usize(..3)).map(|_| [0, b'C', u8::MAX][rng.usize(..3)]));
        key
    }

    fn bound<'k>(key: &'k [u8], rng: &mut fastrand::Rng) -> Bound<&'k [u8]> {
        [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][rng.usize(..3)]
    }

    #[test]
    fn keys_of_any_length_behave_as_in_an_ordered_map() {
        for kind in [EngineKind::Fjall, EngineKind::Redb] {
            let directory = tempfile::tempdir().unwrap();
            let mut rng = fastrand::Rng::with_seed(7);
            let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();
            for _ in 0..3 {
                let engine = open(kind, directory.path()).unwrap();
                for round in 0..30_u8 {
                    let edits: BTreeMap<_, _> =
                        (0..4).map(|_| (key(&mut rng), (rng.u8(..4) > 0).then(|| vec![round]))).collect();
                    let mut batch = edits.iter().map(|(key, edit)| (&key[..], edit.as_deref()));
                    engine.write(&mut batch, Sync::Later).unwrap();
                    for (key, edit) in edits {
                        model.remove(&key);
                        model.extend(edit.map(|value| (key, value)));
                    }
                    let mut ends = [key(&mut rng), key(&mut rng)];
                    ends.sort();
                    assert!(engine.get(&ends[0]).unwrap().as_ref() == model.get(&ends[0]));
                    if ends[0] == ends[1] {
                        continue;
                    }
                    let range = (bound(&ends[0], &mut rng), bound(&ends[1], &mut rng));
                    let limit = rng.usize(1..30);
                    let scanned = |scan: fn(&dyn Engine, KeyRange<'_>, &mut VisitRecord<'_>) -> _| {
                        let mut found = Vec::new();
                        let outcome: Result<(), EngineError> = scan(engine.as_ref(), range, &mut |key, value| {
                            found.push((key.to_vec(), value.to_vec()));
                            if found.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                        });
                        outcome.map(|()| found).unwrap()
                    };
                    let expected = || model.range::<[u8], _>(range).map(|(key, value)| (key.clone(), value.clone()));
                    assert!(scanned(|it, range, visit| it.scan(range, visit)).into_iter().eq(expected().take(limit)));
                    let back = scanned(|it, range, visit| it.scan_back(range, visit));
                    assert!(back.into_iter().eq(expected().rev().take(limit)));
                }
                engine.flush().unwrap();
            }
        }
    }
}

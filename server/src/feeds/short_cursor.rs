//! A cursor as its difference from a *base*: a whole cursor that the cluster stores.
//!
//! A cursor has an interval for each partition and each recent incarnation of a node, and no compression keeps that within an
//! HTTP header. But only the last few intervals change, and all readers of a feed pass the same ones.
//!
//! ```text
//! cursor = "d" base64url(crc32:4 deflate(postcard(ShortCursor)))
//! ```

use std::collections::BTreeMap;

use replica::{Actor, Context, Dot, FeedPosition, PartitionId};
use serde::{Deserialize, Serialize};

use crate::feeds::cursor::{Cursor, Header, MAX_BYTES, seal, unseal};

const FORMAT: char = 'd';

/// The place and the id of a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BaseName {
    pub(crate) partition: PartitionId,
    pub(crate) id: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredBase {
    pub(crate) id: u64,
    /// The time after which another base may take its place.
    pub(crate) kept_until_ms: u64,
    pub(crate) cursor: String,
}

type Interval = (Dot, Dot);

/// A change to the intervals that the base has in a partition. They are numbered from the last.
#[derive(Debug, Serialize, Deserialize)]
enum Edit {
    /// Removes this and all later intervals.
    RemoveFrom(usize),
    Remove(usize),
    /// Moves the end of an interval by the next of the counters.
    Resize(usize),
    /// Adds an interval between dots of the actors with these numbers. The second counter is the next of the counters.
    Add {
        first: (usize, u64),
        last_actor: usize,
    },
}

#[derive(Debug, Serialize, Deserialize)]
enum Difference {
    Same,
    Empty,
    Edited(Vec<Edit>),
}

#[derive(Debug, Serialize, Deserialize)]
struct Position {
    /// The distance from the previous partition.
    distance: u16,
    has_listed: bool,
    seen: Difference,
    target: Difference,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShortCursor {
    pub(crate) header: Header,
    pub(crate) base: BaseName,
    actors: Vec<Actor>,
    positions: Vec<Position>,
    /// These stand apart, because the rest repeats and compresses to almost nothing.
    counters: Vec<i64>,
}

/// Returns the intervals that edits refer to, the last first.
fn intervals_of(base: &FeedPosition) -> Vec<Interval> {
    let mut all = base.seen.clone();
    all.union(&base.target);
    let mut intervals: Vec<_> = all.stretches().collect();
    intervals.reverse();
    intervals
}

impl ShortCursor {
    pub(crate) fn encode(cursor: &Cursor, name: BaseName, base: &Cursor) -> String {
        let mut short =
            Self { header: cursor.header, base: name, actors: Vec::new(), positions: Vec::new(), counters: Vec::new() };
        let unread = FeedPosition::default();
        let mut previous = 0;
        for (partition, position) in &cursor.positions {
            let old = base.positions.get(partition).unwrap_or(&unread);
            let seen = short.difference(&position.seen, &old.seen, old);
            let target = short.difference(&position.target, &old.target, old);
            short.positions.push(Position {
                distance: partition.number() - previous,
                has_listed: position.has_listed,
                seen,
                target,
            });
            previous = partition.number();
        }
        seal(FORMAT, &short)
    }

    fn difference(&mut self, new: &Context, old: &Context, base: &FeedPosition) -> Difference {
        if new.is_empty() {
            return Difference::Empty;
        }
        if new == old {
            return Difference::Same;
        }
        // The last dot of each interval that no edit has produced yet, by its first.
        let mut missing: BTreeMap<Dot, Dot> = crate::base::cold::collect(new.stretches());
        let mut edits = Vec::new();
        for (at, (first, old_last)) in intervals_of(base).into_iter().enumerate() {
            match missing.get(&first).copied() {
                Some(last) if last.actor == old_last.actor => {
                    missing.remove(&first);
                    if last != old_last {
                        edits.push(Edit::Resize(at));
                        self.counters.push(last.counter as i64 - old_last.counter as i64);
                    }
                }
                _ if at == 0 || matches!(edits[..], [Edit::RemoveFrom(from)] if from + 1 == at) => {
                    edits = vec![Edit::RemoveFrom(at)]
                }
                _ => edits.push(Edit::Remove(at)),
            }
        }
        for (first, last) in missing {
            edits.push(Edit::Add {
                first: (self.number_of(first.actor), first.counter),
                last_actor: self.number_of(last.actor),
            });
            self.counters.push(last.counter as i64);
        }
        Difference::Edited(edits)
    }

    fn number_of(&mut self, actor: Actor) -> usize {
        if let Some(number) = self.actors.iter().position(|known| *known == actor) {
            return number;
        }
        self.actors.push(actor);
        self.actors.len() - 1
    }

    pub(crate) fn decode(text: &[u8]) -> Option<Self> {
        postcard::from_bytes(&unseal(FORMAT, text, MAX_BYTES)?).ok()
    }

    /// Returns the whole cursor, unless this does not fit the base.
    pub(crate) fn expand(&self, base: &Cursor) -> Option<Cursor> {
        let mut cursor = Cursor { header: self.header, ..Cursor::default() };
        let mut counters = self.counters.iter();
        let unread = FeedPosition::default();
        let mut number = 0_u16;
        for short in &self.positions {
            number = number.checked_add(short.distance)?;
            let partition = PartitionId::new(number)?;
            let old = base.positions.get(&partition).unwrap_or(&unread);
            let mut context = |difference: &Difference, same: &Context| match difference {
                Difference::Same => Some(same.clone()),
                Difference::Empty => Some(Context::new()),
                Difference::Edited(edits) => self.apply(edits, old, &mut counters),
            };
            let mut position = FeedPosition::default();
            position.has_listed = short.has_listed;
            position.seen = context(&short.seen, &old.seen)?;
            position.target = context(&short.target, &old.target)?;
            if cursor.positions.insert(partition, position).is_some() {
                return None;
            }
        }
        Some(cursor)
    }

    fn apply(&self, edits: &[Edit], base: &FeedPosition, counters: &mut std::slice::Iter<'_, i64>) -> Option<Context> {
        let mut kept: Vec<Option<Interval>> = intervals_of(base).into_iter().map(Some).collect();
        let mut intervals = Vec::new();
        for edit in edits {
            match *edit {
                Edit::RemoveFrom(at) => kept.get_mut(..=at)?.fill(None),
                Edit::Remove(at) => *kept.get_mut(at)? = None,
                Edit::Resize(at) => {
                    let (_, last) = kept.get_mut(at)?.as_mut()?;
                    last.counter = last.counter.checked_add_signed(*counters.next()?)?;
                }
                Edit::Add { first: (actor, counter), last_actor } => {
                    let first = Dot { actor: *self.actors.get(actor)?, counter };
                    let last =
                        Dot { actor: *self.actors.get(last_actor)?, counter: u64::try_from(*counters.next()?).ok()? };
                    intervals.push((first, last));
                }
            }
        }
        intervals.extend(kept.into_iter().flatten());
        // In ascending order each interval is appended.
        crate::base::cold::sort(&mut intervals);
        let mut context = Context::new();
        intervals.iter().all(|(first, last)| context.insert_stretch(first, last)).then_some(context)
    }
}

#[cfg(test)]
mod tests {
    use replica::{Incarnation, NodeId};

    use super::*;

    fn random_cursor(rng: &mut fastrand::Rng) -> Cursor {
        let mut cursor = Cursor::default();
        for _ in 0..rng.u8(..40) {
            let node = NodeId(uuid::Uuid::from_u128(rng.u128(..2)));
            let mut dot = |counters| Dot {
                actor: Actor { node, incarnation: Incarnation(rng.u32(1..4)) },
                counter: rng.u64(..counters),
            };
            let [first, last] = [dot(2), dot(5)];
            let position = cursor.positions.entry(PartitionId::new(rng.u16(..3)).unwrap()).or_default();
            position.has_listed = rng.bool();
            if rng.bool() { &mut position.seen } else { &mut position.target }.insert_stretch(&first, &last);
        }
        cursor
    }

    #[test]
    fn any_cursor_round_trips_through_any_base_and_mutated_ones_never_panic() {
        let name = BaseName { partition: PartitionId::new(1).unwrap(), id: 7 };
        for seed in seeds::range(2_000) {
            let rng = &mut fastrand::Rng::with_seed(seed);
            let [cursor, base] = [random_cursor(rng), random_cursor(rng)];
            let short = ShortCursor::decode(ShortCursor::encode(&cursor, name, &base).as_bytes()).unwrap();
            assert_eq!(short.expand(&base), Some(cursor), "seed {seed}");
            let mut bytes = postcard::to_vec(&short).unwrap();
            let at = rng.usize(..bytes.len());
            bytes[at] = rng.u8(..);
            if let Ok(mutated) = postcard::from_bytes::<ShortCursor>(&bytes) {
                mutated.expand(&base);
            }
        }
    }
}

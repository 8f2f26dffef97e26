//! Finds out which parts of an old array or text a new value keeps.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::types::list::documents::Origin;

/// The members that identify a record.
const ID_NAMES: [&str; 4] = ["id", "_id", "uuid", "key"];
/// The number of elements with which one is compared to find its changed version.
const CANDIDATES: usize = 16;

/// Hashes a value, whatever the order of its members.
fn hash(value: &Value) -> u64 {
    match value {
        Value::Array(all) => all.iter().fold(1, |sum, it| xxh3_64_with_seed(&hash(it).to_le_bytes(), sum)),
        Value::Object(all) => all.iter().fold(2, |sum, (key, it)| sum ^ xxh3_64_with_seed(key.as_bytes(), hash(it))),
        Value::String(string) => xxh3_64_with_seed(string.as_bytes(), 3),
        other => xxh3_64_with_seed(other.to_string().as_bytes(), 4),
    }
}

fn id_of(value: &Value) -> Option<&Value> {
    ID_NAMES.iter().find_map(|name| value.get(name))
}

/// Returns how much two elements have in common, or `None` if one cannot be a version of the other.
fn likeness(old: &Value, new: &Value) -> Option<usize> {
    match (old, new) {
        _ if id_of(old).zip(id_of(new)).is_some_and(|(old, new)| old != new) => None,
        (Value::Object(old), Value::Object(new)) => {
            Some(new.iter().filter(|(key, member)| old.get(*key) == Some(member)).count())
        }
        (Value::Array(old), Value::Array(new)) => Some(old.iter().zip(new).filter(|(old, new)| old == new).count()),
        (Value::String(old), Value::String(new)) => {
            let [prefix, suffix] = common_ends(old.as_bytes(), new.as_bytes());
            Some(prefix + suffix)
        }
        _ if [old, new].iter().any(|it| it.is_object() || it.is_array()) => None,
        _ => Some(0),
    }
}

/// Returns the lengths of the common prefix, and of the common suffix of the rest.
fn common_ends<T: PartialEq>(old: &[T], new: &[T]) -> [usize; 2] {
    let prefix = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let rests = old[prefix..].iter().rev().zip(new[prefix..].iter().rev());
    [prefix, rests.take_while(|(old, new)| old == new).count()]
}

/// Returns a longest series of the pairs of an old and a new index in which both ascend. The new ones ascend already.
fn longest_in_order(pairs: &[(usize, usize)]) -> Vec<(usize, usize)> {
    let (mut ends, mut before) = (Vec::<usize>::new(), Vec::with_capacity(pairs.len()));
    for (at, (old, _)) in pairs.iter().enumerate() {
        let len = ends.partition_point(|end| pairs[*end].0 < *old);
        before.push(len.checked_sub(1).map(|shorter| ends[shorter]));
        if len == ends.len() { ends.push(at) } else { ends[len] = at }
    }
    let series = std::iter::successors(ends.last().copied(), |at| before[*at]);
    let mut series: Vec<_> = series.map(|at| pairs[at]).collect();
    series.reverse();
    series
}

/// Returns the ranges before, between and after pairs of indexes.
fn gaps(pairs: &[(usize, usize)], lens: (usize, usize)) -> impl Iterator<Item = (Range<usize>, Range<usize>)> {
    let starts = std::iter::once((0, 0)).chain(pairs.iter().map(|(old, new)| (old + 1, new + 1)));
    starts.zip(pairs.iter().copied().chain([lens])).map(|(from, to)| (from.0..to.0, from.1..to.1))
}

/// The old index of each new element that has one.
struct Matches {
    sources: Vec<Option<usize>>,
    is_taken: Vec<bool>,
}

impl Matches {
    fn add(&mut self, old: usize, new: usize) {
        (self.sources[new], self.is_taken[old]) = (Some(old), true);
    }

    /// Matches the remaining elements that have equal keys, in order.
    fn add_by_key(&mut self, old: &[Value], new: &[Value], key: fn(&Value) -> Option<u64>) {
        let mut waiting = BTreeMap::<u64, VecDeque<usize>>::new();
        for at in (0..old.len()).filter(|at| !self.is_taken[*at]) {
            key(&old[at]).into_iter().for_each(|key| waiting.entry(key).or_default().push_back(at));
        }
        for (at, value) in new.iter().enumerate() {
            if self.sources[at].is_none()
                && let Some(old) = key(value).and_then(|key| waiting.get_mut(&key)?.pop_front())
            {
                self.add(old, at);
            }
        }
    }

    /// Matches the remaining records that have a string member which no other of them has, such as a name.
    fn add_by_name(&mut self, old: &[Value], new: &[Value]) {
        let names = |value: &Value| -> Vec<u64> {
            let strings = value.as_object().into_iter().flatten().filter(|(_, member)| member.is_string());
            strings.map(|(key, member)| xxh3_64_with_seed(key.as_bytes(), hash(member))).collect()
        };
        let mut holders = BTreeMap::<u64, VecDeque<usize>>::new();
        let olds = old.iter().enumerate().filter(|(at, _)| !self.is_taken[*at]);
        for (at, value) in olds.chain((old.len()..).zip(new).filter(|(at, _)| self.sources[at - old.len()].is_none())) {
            names(value).into_iter().for_each(|name| holders.entry(name).or_default().push_back(at));
        }
        for (at, value) in new.iter().enumerate() {
            let pairs = names(value).into_iter().filter_map(|name| holders.get(&name)).filter(|it| it.len() == 2);
            let sources = pairs.map(|pair| pair[0]).filter(|it| *it < old.len() && !self.is_taken[*it]);
            let best = sources.filter_map(|source| Some((likeness(&old[source], value)?, source))).max();
            if let Some((_, source)) = best.filter(|_| self.sources[at].is_none()) {
                self.add(source, at);
            }
        }
    }

    fn in_order(&self) -> Vec<(usize, usize)> {
        let pairs: Vec<_> = self.sources.iter().enumerate().filter_map(|(new, old)| Some(((*old)?, new))).collect();
        longest_in_order(&pairs)
    }

    /// Matches the remaining elements of a gap: by position if they are as many, and else each with the one most like it.
    fn add_alike(&mut self, old: &[Value], new: &[Value], gap: (Range<usize>, Range<usize>)) {
        let olds: Vec<usize> = gap.0.filter(|at| !self.is_taken[*at]).collect();
        let news: Vec<usize> = gap.1.filter(|at| self.sources[*at].is_none()).collect();
        let (spare, mut skipped) = (olds.len().abs_diff(news.len()), 0);
        for at in 0..olds.len().min(news.len()) {
            let pair =
                |skip| if olds.len() > news.len() { (olds[at + skip], news[at]) } else { (olds[at], news[at + skip]) };
            let candidates = (skipped..=spare.min(skipped + CANDIDATES)).rev();
            let best = candidates.filter_map(|skip| Some((likeness(&old[pair(skip).0], &new[pair(skip).1])?, skip)));
            if let Some((_, skip)) = best.max_by_key(|(likeness, _)| *likeness).filter(|it| it.0 > 0 || spare == 0) {
                self.add(pair(skip).0, pair(skip).1);
                skipped = skip;
            }
        }
    }
}

/// Returns the origin of each new element: an equal one, one with its id or name, or the one in its place. O(n log n).
pub(super) fn elements(old: &[Value], new: &[Value]) -> Vec<Origin> {
    let mut matches = Matches { sources: vec![None; new.len()], is_taken: vec![false; old.len()] };
    let [prefix, suffix] = common_ends(old, new);
    (1..=suffix).for_each(|from_end| matches.add(old.len() - from_end, new.len() - from_end));
    let in_place = if old.len() == new.len() { old.len() } else { prefix };
    (0..in_place).filter(|at| old[*at] == new[*at]).for_each(|at| matches.add(at, at));
    matches.add_by_key(old, new, |value| id_of(value).map(hash));
    matches.add_by_key(old, new, |value| Some(hash(value)));
    matches.add_by_name(old, new);
    gaps(&matches.in_order(), (old.len(), new.len())).for_each(|gap| matches.add_alike(old, new, gap));
    let mut origins: Vec<Origin> = matches.sources.iter().map(|old| old.map_or(Origin::New, Origin::Moves)).collect();
    matches.in_order().into_iter().for_each(|(old, new)| origins[new] = Origin::Stays(old));
    origins
}

/// Returns the words of a text with their positions. The last entry is its end.
fn words(text: &[char]) -> Vec<(usize, &[char])> {
    let mut at = 0;
    let words = text.chunk_by(|one, next| one.is_alphanumeric() && next.is_alphanumeric()).chain([&[][..]]);
    words.map(|word| (at, word, at += word.len())).map(|(start, word, ())| (start, word)).collect()
}

/// Returns the ranges of an old text to replace, each with its range in the new one, ascending. The two are aligned at the
/// words that each has once. O(n log n).
pub(super) fn characters(old: &[char], new: &[char]) -> Vec<(Range<usize>, Range<usize>)> {
    let trimmed = |(from, to): (Range<usize>, Range<usize>)| {
        let [prefix, suffix] = common_ends(&old[from.clone()], &new[to.clone()]);
        (from.start + prefix..from.end - suffix, to.start + prefix..to.end - suffix)
    };
    let (from, to) = trimmed((0..old.len(), 0..new.len()));
    let [old_words, new_words] = [&old[from.clone()], &new[to.clone()]].map(words);
    let mut places = BTreeMap::<&[char], [Vec<usize>; 2]>::new();
    for (side, all) in [&old_words, &new_words].into_iter().enumerate() {
        let all = all.iter().enumerate().filter(|(_, (_, word))| word.len() > 1);
        all.for_each(|(at, (_, word))| places.entry(word).or_default()[side].push(at));
    }
    let unique =
        new_words.iter().filter_map(|(_, word)| places.get(word)).filter(|it| it.iter().all(|at| at.len() == 1));
    let anchors = longest_in_order(&unique.map(|[old, new]| (old[0], new[0])).collect::<Vec<_>>());
    let in_characters = |(olds, news): (Range<usize>, Range<usize>)| {
        let range =
            |words: &[(usize, &[char])], start, of: Range<usize>| start + words[of.start].0..start + words[of.end].0;
        trimmed((range(&old_words, from.start, olds), range(&new_words, to.start, news)))
    };
    let splices = gaps(&anchors, (old_words.len() - 1, new_words.len() - 1)).map(in_characters);
    splices.filter(|(from, to)| !from.is_empty() || !to.is_empty()).collect()
}

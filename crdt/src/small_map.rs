//! A sorted map that does not allocate until it has two entries.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::collections::btree_map::{self, Entry};
use std::ops::{Bound, RangeBounds};

use crate::btree;

#[derive(Clone, Debug, Default)]
pub(crate) enum SmallMap<K, V> {
    #[default]
    None,
    One(K, V),
    Many(BTreeMap<K, V>),
}

impl<K, V> SmallMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        match self {
            SmallMap::None => 0,
            SmallMap::One(..) => 1,
            SmallMap::Many(entries) => entries.len(),
        }
    }

    /// The entries, ascending.
    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        match self {
            SmallMap::None => Iter::One(None),
            SmallMap::One(key, value) => Iter::One(Some((key, value))),
            SmallMap::Many(entries) => Iter::Many(entries.iter()),
        }
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            SmallMap::None => true,
            SmallMap::One(..) => false,
            SmallMap::Many(entries) => entries.is_empty(),
        }
    }

    /// The entries of a range of keys, ascending.
    pub(crate) fn range(&self, keys: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> + '_ {
        let (one, many) = match self {
            SmallMap::None => (None, None),
            SmallMap::One(key, value) => (keys.contains(key).then_some((key, value)), None),
            SmallMap::Many(_) if is_empty_range(&keys) => (None, None), // `BTreeMap::range` would panic
            SmallMap::Many(entries) => (None, Some(entries.range(keys))),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match self {
            SmallMap::None => None,
            SmallMap::One(only, value) => (only.borrow() == key).then_some(value),
            SmallMap::Many(entries) => entries.get(key),
        }
    }

    /// Applies `change` to the value under a key, or to a default value. Keeps the entry if `change` returns true.
    pub(crate) fn update(&mut self, key: &K, change: impl FnOnce(&mut V) -> bool)
    where
        K: Clone,
        V: Default,
    {
        if let SmallMap::Many(entries) = self {
            match entries.entry(key.clone()) {
                Entry::Vacant(vacant) => {
                    let mut value = V::default();
                    if change(&mut value) {
                        vacant.insert(value);
                    }
                }
                Entry::Occupied(mut occupied) => {
                    if !change(occupied.get_mut()) {
                        occupied.remove();
                    }
                }
            }
            return;
        }
        let mut value = self.remove(key).unwrap_or_default();
        if change(&mut value) {
            self.insert(key.clone(), value);
        }
    }

    /// Returns the value under a key, inserting a default if needed.
    pub(crate) fn get_or_default(&mut self, key: K) -> &mut V
    where
        K: Clone,
        V: Default,
    {
        if !matches!(self, SmallMap::Many(_)) && self.get(&key).is_none() {
            self.insert(key.clone(), V::default());
        }
        match self {
            SmallMap::Many(entries) => entries.entry(key).or_default(),
            SmallMap::One(_, value) => value,
            SmallMap::None => unreachable!("an entry was put in"),
        }
    }

    /// Keeps the entries for which `keep` returns true.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        match self {
            SmallMap::None => {}
            SmallMap::One(key, value) => {
                if !keep(key, value) {
                    *self = SmallMap::None;
                }
            }
            SmallMap::Many(entries) => btree::retain(entries, &mut keep),
        }
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> + '_ {
        let (one, many) = match self {
            SmallMap::None => (None, None),
            SmallMap::One(key, value) => (Some((&*key, value)), None),
            SmallMap::Many(entries) => (None, Some(entries)),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    pub(crate) fn values(&self) -> impl ExactSizeIterator<Item = &V> + Clone + '_ {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn last_up_to(&self, key: &K) -> Option<(&K, &V)> {
        match self {
            SmallMap::None => None,
            SmallMap::One(only, value) => (only <= key).then_some((only, value)),
            SmallMap::Many(entries) => entries.range(..=key).next_back(),
        }
    }

    pub(crate) fn last_before_mut(&mut self, key: &K) -> Option<&mut V> {
        match self {
            SmallMap::None => None,
            SmallMap::One(only, value) => (&*only < key).then_some(value),
            SmallMap::Many(entries) => entries.range_mut(..key).next_back().map(|(_, value)| value),
        }
    }

    pub(crate) fn first_from(&self, key: &K) -> Option<(&K, &V)> {
        match self {
            SmallMap::None => None,
            SmallMap::One(only, value) => (only >= key).then_some((only, value)),
            SmallMap::Many(entries) => entries.range(key..).next(),
        }
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        *self = match std::mem::take(self) {
            SmallMap::None => SmallMap::One(key, value),
            SmallMap::One(only, _) if only == key => SmallMap::One(key, value),
            SmallMap::One(only, first) => {
                let mut entries = BTreeMap::new();
                entries.insert(only, first);
                entries.insert(key, value);
                SmallMap::Many(entries)
            }
            SmallMap::Many(mut entries) => {
                entries.insert(key, value);
                SmallMap::Many(entries)
            }
        };
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        match self {
            SmallMap::One(only, _) if only == key => match std::mem::take(self) {
                SmallMap::One(_, value) => Some(value),
                _ => None,
            },
            SmallMap::Many(entries) => entries.remove(key),
            _ => None,
        }
    }
}

fn is_empty_range<K: Ord>(keys: &impl RangeBounds<K>) -> bool {
    match (keys.start_bound(), keys.end_bound()) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Excluded(start), Bound::Excluded(end)) => start >= end,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Included(end) | Bound::Excluded(end)) => start > end,
    }
}

/// Compares the entries, whichever variant holds them.
impl<K: PartialEq, V: PartialEq> PartialEq for SmallMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SmallMap<K, V> {}

impl<K: Ord, V> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut entries = entries.into_iter();
        match (entries.next(), entries.next()) {
            (None, _) => SmallMap::None,
            (Some((key, value)), None) => SmallMap::One(key, value),
            (Some(first), Some(second)) => SmallMap::Many(btree::collect([first, second].into_iter().chain(entries))),
        }
    }
}

/// The entries, ascending.
#[derive(Debug)]
pub(crate) enum Iter<'a, K, V> {
    One(Option<(&'a K, &'a V)>),
    Many(btree_map::Iter<'a, K, V>),
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        match self {
            Iter::One(entry) => Iter::One(*entry),
            Iter::Many(entries) => Iter::Many(entries.clone()),
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Iter::One(entry) => entry.take(),
            Iter::Many(entries) => entries.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = match self {
            Iter::One(entry) => usize::from(entry.is_some()),
            Iter::Many(entries) => entries.len(),
        };
        (len, Some(len))
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Iter::One(entry) => entry.take(),
            Iter::Many(entries) => entries.next_back(),
        }
    }
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}

#[cfg(test)]
mod tests {
    use super::SmallMap;
    use quickcheck::quickcheck;
    use std::collections::BTreeMap;
    use std::ops::Bound;

    quickcheck! {
        /// Steps on a small domain, so that it often has none, one or two entries.
        fn small_map_matches_a_btree_map_model(steps: Vec<(u8, u8, u16)>) -> bool {
            let (mut few, mut model) = (SmallMap::default(), BTreeMap::new());
            for (kind, key, value) in steps {
                let key = key % 4;
                match kind % 5 {
                    0 => {
                        few.insert(key, value);
                        model.insert(key, value);
                    }
                    1 => assert_eq!(few.remove(&key), model.remove(&key)),
                    2 => {
                        *few.get_or_default(key) ^= value;
                        *model.entry(key).or_default() ^= value;
                    }
                    3 => {
                        let keep = value % 3 > 0;
                        few.update(&key, |it| {
                            *it = value;
                            keep
                        });
                        if keep {
                            model.insert(key, value);
                        } else {
                            model.remove(&key);
                        }
                    }
                    _ => {
                        few.retain(|other, _| *other != key);
                        model.retain(|other, _| *other != key);
                    }
                }
                assert!(few.iter().eq(&model) && few.iter().rev().eq(model.iter().rev()) && few.len() == model.len());
                let backwards = (Bound::Included(3), Bound::Excluded(1));
                assert!(few.range(1..3).eq(model.range(1..3)) && few.range(backwards).count() == 0);
                assert_eq!(few.get(&key), model.get(&key));
                assert_eq!(few.last_up_to(&key), model.range(..=key).next_back());
                assert_eq!(few.first_from(&key), model.range(key..).next());
                assert_eq!(few.last_before_mut(&key).map(|it| *it), model.range(..key).next_back().map(|it| *it.1));
                assert_eq!(few, model.clone().into_iter().collect());
            }
            true
        }
    }
}

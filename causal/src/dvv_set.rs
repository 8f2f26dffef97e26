//! The classic, dense DVV set (Almeida, Baquero, Gonçalves, Preguiça, Fonte 2014).
//!
//! Each actor has a row `(i, n, [v..])`. Its values, newest first, belong to the dots `n, n-1, ..`, and its context is
//! `1..=n`. This is exact as long as no context has a gap: replicas exchange whole sets, and each set counts its own
//! dots. With deltas, partial reads, or one counter for many places, use [`Siblings`](crate::Siblings). Every value has
//! a dot, because the reference implementation's "anonymous list" makes `sync` non-associative.

use core::cmp::Ordering;

use smallvec::SmallVec;

use crate::actor_map::ActorMap;
use crate::dot::differ;
use crate::{
    Actor, CausalContext, Causality, Dot, DoubleSpentDot, Gap, MAX_COUNTER, MintError, Siblings, VersionVector,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Row<V> {
    counter: u64,
    /// Newest first: `values[k]` is the value of the dot `counter - k`.
    values: SmallVec<[V; 1]>,
}

/// All siblings of a key under one version vector.
///
/// The set counts its own dots, so it must be as durable as a [`Lease`](crate::Lease): a coordinator restored from a
/// backup reuses dots. A write detects this only if the client's context is ahead of the set ([`MintError::Amnesia`]).
/// [`Siblings`] with a [`Minter`](crate::Minter) gives stronger protection.
///
/// ```
/// use causal::{DvvSet, VersionVector};
/// let mut here = DvvSet::new();
/// here.update(&VersionVector::new(), "r", "v1")?;
/// let seen = here.context();
/// here.update(&seen, "r", "v2")?;                   // has read v1
/// here.update(&seen, "r", "v3")?;                   // has read v1 as well: v2 and v3 are concurrent
/// assert_eq!(here.values().copied().collect::<Vec<_>>(), ["v3", "v2"]);
/// # Ok::<(), causal::MintError<&str>>(())
/// ```
///
/// # Resolving siblings
///
/// | Form | Right when | Settles if every replica calls it after every sync | Can undo a concurrent removal |
/// |---|---|---|---|
/// | [`last`](Self::last), or a fold over [`values`](Self::values) | Readers can resolve, and the siblings may stay until the next write | Yes: it changes nothing | No |
/// | [`keep_last`](Self::keep_last) | One value wins, and each write is greater than those it replaces | Yes | No |
/// | [`reconcile_by_rank`](Self::reconcile_by_rank) | A merged value must be stored, or the order is arbitrary | Yes | Yes |
/// | [`lww`](Self::lww), [`reconcile`](Self::reconcile) | Only one replica resolves, or a user asks for it | No | Yes |
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DvvSet<A, V> {
    rows: ActorMap<A, Row<V>>,
}

impl<A, V> Default for DvvSet<A, V> {
    fn default() -> Self {
        Self { rows: ActorMap::default() }
    }
}

impl<A: Actor, V> DvvSet<A, V> {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Iterates over the values by ascending actor, newest first.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone + '_ {
        self.rows.iter().flat_map(|(_, row)| row.values.iter())
    }

    /// Iterates over the live dots and their values by ascending actor, newest first.
    pub fn iter(&self) -> impl Iterator<Item = (Dot<A>, &V)> + '_ {
        self.rows.iter().flat_map(|(actor, row)| {
            let dots = (0..).map(|k| Dot { actor: actor.clone(), counter: row.counter - k });
            dots.zip(row.values.iter())
        })
    }

    /// Iterates over the live dots by ascending actor, newest first.
    pub fn dots(&self) -> impl Iterator<Item = Dot<A>> + '_ {
        self.iter().map(|(dot, _)| dot)
    }

    /// Returns the number of live values.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.iter().map(|(_, row)| row.values.len()).sum()
    }

    /// Returns whether no value is live.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the context that a reader passes to its next write (*join* in the papers).
    #[must_use]
    pub fn context(&self) -> VersionVector<A> {
        let mut context = VersionVector::new();
        for (actor, row) in self.rows.iter() {
            context.push(actor.clone(), row.counter);
        }
        context
    }

    /// Merges another replica of the same key and returns whether this set changed. O(actors + values).
    ///
    /// # Errors
    /// [`DoubleSpentDot`] if one dot has two values; the set is unchanged.
    pub fn sync(&mut self, other: &Self) -> Result<bool, DoubleSpentDot<A>>
    where
        V: Clone + PartialEq,
    {
        if !self
            .rows
            .all_of(&other.rows, |ours, theirs| ours.is_none_or(|ours| ours.first_disagreement(theirs).is_none()))
        {
            return Err(self.double_spent(other));
        }
        let (mut changed, mut fresh) = (false, false);
        let keep = |ours: &mut Row<V>, theirs: &Row<V>| changed |= ours.merge(theirs);
        self.rows.merge(&other.rows, keep, |theirs| {
            fresh = true;
            theirs.clone()
        });
        Ok(changed || fresh)
    }

    #[cold]
    fn double_spent(&self, other: &Self) -> DoubleSpentDot<A>
    where
        V: PartialEq,
    {
        let rows = self.rows.iter().filter_map(|(actor, ours)| Some((actor, ours, other.rows.get(actor)?)));
        let mut found = rows.filter_map(|(actor, ours, theirs)| {
            Some(DoubleSpentDot(Dot { actor: actor.clone(), counter: ours.first_disagreement(theirs)? }))
        });
        found.next().expect("rows that disagree have a dot with two values")
    }

    /// Removes the values whose dots are in `context`, and adds `context` to this set's context.
    pub fn discard(&mut self, context: &VersionVector<A>) {
        let fresh = |counter: &u64| Row { counter: *counter, values: SmallVec::new() };
        self.rows.merge(context.entries(), |row, seen| row.discard(*seen), fresh);
    }

    /// Returns the next dot of coordinator `actor`, for a client that has read `context`.
    ///
    /// # Errors
    /// [`MintError::Amnesia`] if `context` has a greater counter for `actor` than this set does: the set was restored
    /// from a copy, or is not `actor`'s replica. [`MintError::Exhausted`] at [`MAX_COUNTER`].
    pub fn event(&self, context: &VersionVector<A>, actor: A) -> Result<Dot<A>, MintError<A>> {
        let (minted, seen) = (self.rows.get(&actor).map_or(0, |row| row.counter), context.get(&actor));
        if seen > minted {
            return Err(MintError::Amnesia { actor, seen, minted });
        }
        if minted >= MAX_COUNTER {
            return Err(MintError::Exhausted { actor });
        }
        Ok(Dot { actor, counter: minted + 1 })
    }

    /// Writes `value` at coordinator `actor` for a client that has read `context`, and returns the new dot.
    ///
    /// This is *discard*, then *event*. O(actors + siblings of `actor`).
    ///
    /// # Errors
    /// See [`Self::event`]; the set is unchanged.
    pub fn update(&mut self, context: &VersionVector<A>, actor: A, value: V) -> Result<Dot<A>, MintError<A>> {
        let dot = self.event(context, actor)?;
        self.discard(context);
        let row = self.rows.entry(dot.actor.clone(), || Row { counter: 0, values: SmallVec::new() });
        row.counter = dot.counter;
        row.values.insert(0, value);
        Ok(dot)
    }

    /// Returns the greatest value by `order`, such as the one with the latest timestamp. Of equal ones, that with the
    /// greatest dot wins, so all replicas choose alike.
    pub fn last(&self, mut order: impl FnMut(&V, &V) -> Ordering) -> Option<&V> {
        self.ascending().map(|(_, value)| value).max_by(|one, other| order(one, other))
    }

    /// Drops the siblings that lose to the [last](Self::last) one, and returns whether it dropped any.
    /// O(actors + values).
    ///
    /// The winner keeps its dot and nothing is minted, so replicas that call this after every sync settle, and a
    /// removal of the winner holds. The losers do not come back then, even if the remover has never seen them.
    ///
    /// A row can lose only its oldest values, so later writes of the winner's coordinator stay. Read with
    /// [`Self::last`]. The context does not change: use [`Self::compare`] to tell whether a peer is behind.
    ///
    /// All replicas must use the same total `order`, and **each write must be greater than the values that it
    /// replaces**, as with timestamps of a [`HybridClock`](crate::HybridClock) that has observed them. Otherwise
    /// replicas can drop each other's winners and leave the set empty.
    ///
    /// ```
    /// use causal::{DvvSet, VersionVector};
    /// let (mut here, mut there) = (DvvSet::new(), DvvSet::new());
    /// here.update(&VersionVector::new(), "r", (20, "open"))?;      // (timestamp, value)
    /// there.update(&VersionVector::new(), "s", (10, "shut"))?;
    /// here.sync(&there)?;
    /// there.sync(&here)?;
    /// assert!(here.keep_last(Ord::cmp) && there.keep_last(Ord::cmp));
    /// assert_eq!(here, there);                                     // nothing is left to send
    /// assert_eq!(here.last(Ord::cmp), Some(&(20, "open")));
    /// # Ok::<(), Box<dyn core::error::Error>>(())
    /// ```
    pub fn keep_last(&mut self, mut order: impl FnMut(&V, &V) -> Ordering) -> bool {
        // All values compete. The reference compares only the newest of each row, so two of its replicas can rank the
        // same pair differently and drop both.
        let Some((winner, _)) = self.ascending().max_by(|(_, one), (_, other)| order(one, other)) else {
            return false;
        };
        let mut losers = VersionVector::new();
        for (actor, row) in self.rows.iter() {
            let counter = if *actor == winner.actor { winner.counter - 1 } else { row.counter };
            if counter > 0 {
                losers.push(actor.clone(), counter);
            }
        }
        let held = self.len();
        self.discard(&losers);
        self.len() < held
    }

    /// Writes the [last](Self::last) sibling again under a new dot, in place of all siblings.
    ///
    /// This is a write, with the limits of [`Self::reconcile`]. To resolve after every sync, use [`Self::keep_last`].
    ///
    /// # Errors
    /// Those of [`Self::reconcile`].
    pub fn lww(&mut self, actor: A, order: impl FnMut(&V, &V) -> Ordering) -> Result<Option<Dot<A>>, MintError<A>>
    where
        V: Clone,
    {
        let winner = self.last(order).filter(|_| self.len() > 1).cloned();
        winner.map(|winner| self.update(&self.context(), actor, winner)).transpose()
    }

    /// Replaces the siblings with the value that `merge` makes of them, and returns its dot. It does nothing without a
    /// conflict.
    ///
    /// Every value has a dot, so this is a write by coordinator `actor`, and it survives a concurrent removal of the
    /// siblings. If two replicas reconcile concurrently, their results are siblings, so `merge` should be idempotent.
    /// Replicas that reconcile after every sync never settle while their messages cross: use
    /// [`Self::reconcile_by_rank`] for that.
    ///
    /// ```
    /// use causal::{DvvSet, VersionVector};
    /// let mut cart = DvvSet::new();
    /// cart.update(&VersionVector::new(), "r", 3)?;
    /// cart.update(&VersionVector::new(), "r", 5)?;
    /// assert_eq!(cart.last(Ord::cmp), Some(&5));
    /// cart.reconcile("r", |siblings| siblings.iter().fold(0, |all, bits| all | **bits))?;
    /// assert_eq!(cart.map(|bits| format!("{bits:b}")).values().collect::<Vec<_>>(), ["111"]);
    /// # Ok::<(), causal::MintError<&str>>(())
    /// ```
    ///
    /// # Errors
    /// [`MintError::Exhausted`] at [`MAX_COUNTER`]; the set is unchanged.
    pub fn reconcile(&mut self, actor: A, merge: impl FnOnce(&[&V]) -> V) -> Result<Option<Dot<A>>, MintError<A>> {
        let merged = (self.len() > 1).then(|| merge(&self.values().collect::<SmallVec<[&V; 4]>>()));
        merged.map(|merged| self.update(&self.context(), actor, merged)).transpose()
    }

    /// [Reconciles](Self::reconcile) unless a sibling was written by an actor greater than `actor`.
    ///
    /// Replicas that call this after every sync settle, whatever `merge` returns: a result can make only a greater
    /// actor write again. They settle on one value if the greatest writer, or a greater actor, still takes part.
    /// Until its result arrives, the others hold siblings, which readers must resolve.
    ///
    /// The result is still a write. It survives a concurrent removal, and `merge` can meet results that share inputs,
    /// so it should be idempotent.
    ///
    /// ```
    /// use causal::{DvvSet, VersionVector};
    /// let union = |siblings: &[&u8]| siblings.iter().fold(0, |all, bits| all | **bits);
    /// let (mut here, mut there) = (DvvSet::new(), DvvSet::new());
    /// here.update(&VersionVector::new(), "r", 0b01)?;
    /// there.update(&VersionVector::new(), "s", 0b10)?;
    /// here.sync(&there)?;
    /// there.sync(&here)?;
    /// assert!(here.reconcile_by_rank("r", union)?.is_none());      // "r" leaves it to "s"
    /// assert!(there.reconcile_by_rank("s", union)?.is_some());
    /// here.sync(&there)?;
    /// assert_eq!(here.values().collect::<Vec<_>>(), [&0b11]);
    /// # Ok::<(), Box<dyn core::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Those of [`Self::reconcile`].
    pub fn reconcile_by_rank(
        &mut self,
        actor: A,
        merge: impl FnOnce(&[&V]) -> V,
    ) -> Result<Option<Dot<A>>, MintError<A>> {
        let is_outranked = self.rows.iter().any(|(writer, row)| *writer > actor && !row.values.is_empty());
        if is_outranked {
            return Ok(None);
        }
        self.reconcile(actor, merge)
    }

    /// Converts every value and keeps the dots. It is a local conversion, such as decoding, and no write: syncing the
    /// result with a set that was converted differently is a [`DoubleSpentDot`].
    #[must_use]
    pub fn map<W>(&self, mut convert: impl FnMut(&V) -> W) -> DvvSet<A, W> {
        let mut set = DvvSet::new();
        for (actor, Row { counter, values }) in self.rows.iter() {
            set.rows.push(actor.clone(), Row { counter: *counter, values: values.iter().map(&mut convert).collect() });
        }
        set
    }

    /// Returns whether this set has seen every dot of `context`.
    #[must_use]
    pub fn covers(&self, context: &VersionVector<A>) -> bool {
        self.rows.all_of(context.entries(), |row, seen| row.is_some_and(|row| *seen <= row.counter))
    }

    /// Compares in the lattice order, which accounts for both seen and removed dots. O(actors).
    #[must_use]
    pub fn compare(&self, other: &Self) -> Causality {
        self.rows.compare(&other.rows, |ours, theirs| (ours.within(theirs), theirs.within(ours)))
    }

    /// The live dots with their values, ascending.
    pub(crate) fn ascending(&self) -> impl Iterator<Item = (Dot<A>, &V)> + '_ {
        self.rows.iter().flat_map(|(actor, row)| {
            let dots = (row.dropped() + 1..).map(|counter| Dot { actor: actor.clone(), counter });
            dots.zip(row.values.iter().rev())
        })
    }

    /// Converts to the representation that allows gaps.
    #[must_use]
    pub fn to_siblings(&self) -> Siblings<A, V>
    where
        V: Clone,
    {
        let live = self.ascending().map(|(dot, value)| (dot, value.clone())).collect();
        Siblings::from_parts(live, CausalContext::from(&self.context()))
    }
}

/// Converts from the representation that allows gaps.
impl<A: Actor, V: Clone> TryFrom<&Siblings<A, V>> for DvvSet<A, V> {
    type Error = Gap<A>;

    /// # Errors
    /// [`Gap`] if an actor's counters have a gap, or its live dots are not its newest ones.
    fn try_from(siblings: &Siblings<A, V>) -> Result<Self, Gap<A>> {
        let context = VersionVector::try_from(siblings.context())?;
        let mut set = Self::new();
        for (actor, counter) in context.iter() {
            set.rows.push(actor.clone(), Row { counter, values: SmallVec::new() });
        }
        let newest_first = siblings.live().iter().rev();
        for (dot, value) in newest_first {
            let row = set.rows.entry(dot.actor.clone(), || unreachable!("live dots are within the context"));
            if dot.counter + row.values.len() as u64 != row.counter {
                return Err(Gap(dot.clone()));
            }
            row.values.push(value.clone());
        }
        Ok(set)
    }
}

impl<V> Row<V> {
    /// The number of dots in `1..=counter` that are not live. They are always the oldest.
    fn dropped(&self) -> u64 {
        self.counter - self.values.len() as u64
    }

    /// Returns whether `other` has seen and dropped at least the dots that this row has.
    fn within(&self, other: &Self) -> bool {
        self.counter <= other.counter && self.dropped() <= other.dropped()
    }

    fn discard(&mut self, seen: u64) {
        let unseen = usize::try_from(self.counter.saturating_sub(seen)).unwrap_or(usize::MAX);
        self.values.truncate(unseen);
        self.counter = self.counter.max(seen);
    }

    /// The number of values that survive a merge with an older row, `n - n' + |l'|`. That row has dropped the rest.
    fn kept_beside(&self, older: &Self) -> usize {
        let kept = (self.counter - older.counter).saturating_add(older.values.len() as u64);
        usize::try_from(kept).unwrap_or(usize::MAX).min(self.values.len())
    }

    /// The newest dot that is live on both sides with two values.
    fn first_disagreement(&self, other: &Self) -> Option<u64>
    where
        V: PartialEq,
    {
        let (newer, older) = if self.counter >= other.counter { (self, other) } else { (other, self) };
        let ahead = usize::try_from(newer.counter - older.counter).unwrap_or(usize::MAX);
        let both = newer.values.iter().skip(ahead).zip(&older.values);
        let at = both.into_iter().position(|(x, y)| differ(x, y))?;
        Some(older.counter - at as u64)
    }

    fn merge(&mut self, other: &Self) -> bool
    where
        V: Clone,
    {
        if self.counter >= other.counter {
            let (held, kept) = (self.values.len(), self.kept_beside(other));
            self.values.truncate(kept);
            kept < held
        } else {
            self.values = other.values[..other.kept_beside(self)].iter().cloned().collect();
            self.counter = other.counter;
            true
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DvvSet, Row};
    use crate::{MAX_COUNTER, MintError, VersionVector, dvv};
    use smallvec::smallvec;

    #[test]
    fn lww_resolution_replaces_seen_siblings_and_keeps_a_concurrent_write_in_any_sync_order() {
        let write = |actor, value: (u8, char)| {
            let mut set = DvvSet::new();
            set.update(&VersionVector::new(), actor, value).map(|_| set).unwrap()
        };
        let [a, b, c] = [("a", (2, 'a')), ("b", (2, 'b')), ("c", (1, 'c'))].map(|(actor, value)| write(actor, value));
        let by_time = |one: &(u8, char), other: &(u8, char)| one.0.cmp(&other.0);
        let mut resolved = a.clone();
        assert_eq!(resolved.lww("a", by_time), Ok(None));
        resolved.sync(&b).unwrap();
        assert_eq!(resolved.lww("a", by_time).unwrap().map(|dot| dot.counter), Some(2));
        for order in [[&a, &b, &c, &resolved], [&resolved, &c, &b, &a], [&c, &a, &resolved, &b]] {
            let mut all = DvvSet::new();
            assert!(order.into_iter().all(|other| all.sync(other).is_ok()));
            assert!(all.values().eq(&[(2, 'b'), (1, 'c')]));
            assert!(all.map(|value| value.1).dots().eq(all.dots()));
        }
    }

    #[test]
    fn update_past_the_max_counter_fails_instead_of_wrapping() {
        let mut set = DvvSet::new();
        set.rows.entry("r", || Row { counter: MAX_COUNTER - 1, values: smallvec![1] });
        let seen = set.context();
        assert_eq!(set.update(&seen, "r", 2).unwrap().counter, MAX_COUNTER);
        let (seen, before) = (set.context(), set.clone());
        assert_eq!(set.update(&seen, "r", 3), Err(MintError::Exhausted { actor: "r" }));
        assert_eq!(set, before);
        let last = [(dvv::Dvv { dot: set.dots().next().unwrap(), past: VersionVector::new() }, 2)];
        assert_eq!(dvv::event(&last, &seen, "r"), Err(MintError::Exhausted { actor: "r" }));
    }
}

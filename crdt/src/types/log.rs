//! A log with the same order on every replica, and cursors that miss no entry.

use causal::{Actor, ActorBytes, CausalContext, DecodeError, Dot, DotFun, Hlc};

use crate::kernel::undo::Renames;
use crate::types::register::Stamped;
use crate::{DotMap, DotStore, Edit, Error};

/// A log ordered by hybrid clock, then actor.
///
/// An old entry that arrives late is inserted in the middle. A [`Cursor`] records which entries were read and not a
/// position, so its reader still receives that entry.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Log<u32>, _>::in_memory());
/// a.edit(|log| log.append(1))?;
/// b.edit(|log| log.append(2))?;
/// let mut reader = crdt::data::Cursor::default();
/// assert!(b.read(&mut reader).eq(&[2]));
/// sync(&mut a, &mut b)?;
/// assert!(b.read(&mut reader).eq(&[1])); // wherever it was inserted
/// assert!(a.iter().eq(b.iter()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `append(value)` | appends an entry after all entries that this replica has |
/// | `trim(first)` | removes the entries with timestamps before `first`; one that arrives later stays until the next trim |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log<A, V> {
    entries: Entries<A, V>,
}

/// By stamp, then by actor.
pub(crate) type Entries<A, V> = DotMap<Hlc, DotMap<A, DotFun<A, Stamped<V>>>>;

/// The set of log entries that a reader has read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor<A> {
    read: CausalContext<A>,
}

impl<A> Default for Cursor<A> {
    fn default() -> Self {
        Self { read: CausalContext::default() }
    }
}

impl<A: ActorBytes> Cursor<A> {
    /// Encodes the cursor canonically, as a causal context.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.read.to_bytes()
    }

    /// Decodes a cursor.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the canonical bytes of a cursor.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        CausalContext::from_bytes(bytes).map(|read| Self { read })
    }
}

impl<A, V> Default for Log<A, V> {
    fn default() -> Self {
        Self { entries: DotMap::default() }
    }
}

impl<A: Actor, V: Clone + PartialEq> DotStore for Log<A, V> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;

    crate::__by_field!({ entries } agrees join join_delta group visitors shows clear copies removed_by);

    fn renamed(&self, renaming: &crate::internal::Renaming<A>) -> Option<Self> {
        let mut copy = Self::default();
        for (dot, stamped) in self.dotted(self.entries.iter()) {
            let dot = renaming.dot(dot);
            copy.entries.touch(stamped.at).touch(dot.actor.clone()).insert(dot, stamped.clone());
        }
        Some(copy)
    }

    /// An entry is stored under the actor of its dot, so a restored one moves to this actor.
    fn revert(
        place: &mut Edit<'_, Self>,
        [added, removed]: [&Self; 2],
        renames: &mut Renames<A>,
    ) -> Result<(), Error<A>> {
        let (actor, mut entries) = (place.actor().clone(), place.field(|log| &log.entries, |log| &mut log.entries));
        for (dot, stamped) in added.dotted(added.entries.iter()) {
            let dot = renames.latest(dot);
            entries.at(stamped.at).at(dot.actor.clone()).discard(|live, _| *live == dot);
        }
        for (old, stamped) in removed.dotted(removed.entries.iter()) {
            renames.add(old.clone(), 1, entries.at(stamped.at).at(actor.clone()).mint(|_| stamped.clone())?);
        }
        Ok(())
    }
}

impl<A: Actor, V: Clone + PartialEq> Log<A, V> {
    pub(crate) fn of(entries: Entries<A, V>) -> Self {
        Self { entries }
    }

    pub(crate) fn entries(&self) -> &Entries<A, V> {
        &self.entries
    }

    pub(crate) fn entries_mut(&mut self) -> &mut Entries<A, V> {
        &mut self.entries
    }

    /// Returns the entries in order, with their timestamps.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Hlc, &V)> + '_ {
        self.dotted(self.entries.iter()).map(|(_, stamped)| (stamped.at, &stamped.value))
    }

    /// Returns the entries from `first` to `last` inclusive, in order. O(log n + entries).
    pub fn between(&self, first: Hlc, last: Hlc) -> impl DoubleEndedIterator<Item = (Hlc, &V)> + '_ {
        let some = if first <= last { Some(self.entries.range(first..=last)) } else { None };
        self.dotted(some.into_iter().flatten()).map(|(_, stamped)| (stamped.at, &stamped.value))
    }

    fn dotted<'a>(
        &'a self,
        entries: impl DoubleEndedIterator<Item = (&'a Hlc, &'a DotMap<A, DotFun<A, Stamped<V>>>)> + 'a,
    ) -> impl DoubleEndedIterator<Item = (&'a Dot<A>, &'a Stamped<V>)> + 'a {
        entries.flat_map(|(_, actors)| actors.iter()).flat_map(|(_, live)| live.iter())
    }

    /// Returns the entries that the cursor has not read, in order, and marks them as read. O(n).
    pub fn read<'a>(&'a self, reader: &mut Cursor<A>) -> impl Iterator<Item = &'a V> + use<'a, A, V> {
        let unread = self.dotted(self.entries.iter()).filter(|(dot, _)| !reader.read.contains(dot));
        let news: Vec<(&Dot<A>, &V)> = unread.map(|(dot, stamped)| (dot, &stamped.value)).collect();
        reader.read.extend(news.iter().map(|(dot, _)| (*dot).clone()));
        news.into_iter().map(|(_, value)| value)
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl<A: Actor, V: Clone + PartialEq> Edit<'_, Log<A, V>> {
    /// Appends an entry after all entries that this replica has.
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn append(&mut self, value: V) -> Result<(), Error<A>> {
        let (at, actor) = (self.now(), self.actor().clone());
        // A replica does not follow a clock that is far ahead, but its entry must follow those that it has.
        let last = self.base.and_then(|log| log.entries.iter().next_back()).map(|(last, _)| last.next(0));
        let at = at.max(last.unwrap_or_default());
        let mut entries = self.field(|log| &log.entries, |log| &mut log.entries);
        entries.at(at).at(actor).mint(|_| Stamped { at, value }).map(drop)
    }

    /// Removes the entries with timestamps before `first`. An older entry that arrives later stays until the next trim.
    ///
    /// # Errors
    /// None at present: the operation needs no dot.
    pub fn trim(&mut self, first: Hlc) -> Result<(), Error<A>> {
        let mut entries = self.field(|log| &log.entries, |log| &mut log.entries);
        let old: Vec<_> = entries.keys().into_iter().take_while(|at| *at < first).collect();
        old.into_iter().try_for_each(|at| entries.at(at).clear())
    }
}

#[cfg(test)]
mod tests {
    use super::{Cursor, Log};
    use crate::{Error, Replica};
    use causal::{Hlc, Minter};

    fn replica(name: &'static str) -> Replica<Log<&'static str, &'static str>> {
        Replica::new(Minter::once(name))
    }

    fn entries(log: &Log<&'static str, &'static str>) -> Vec<&'static str> {
        log.iter().map(|(_, entry)| *entry).collect()
    }

    /// The stamp once stood in the key alone, where the clock did not see it.
    #[test]
    fn append_sorts_after_seen_entries_despite_clock_skew() {
        let [mut a, mut b] = ["a", "b"].map(replica);
        b.apply(&a.edit_at(2_000_000, |log| log.append("first")).unwrap()).unwrap();
        let _ = b.edit_at(1_000, |log| log.append("reply")).unwrap();
        assert_eq!(entries(&b), ["first", "reply"]);
        let mut recovered = Replica::recover(a.state().clone(), Minter::once("c")).unwrap();
        let _ = recovered.edit(|log| log.append("later")).unwrap();
        assert_eq!(entries(&recovered), ["first", "later"]);
    }

    #[test]
    fn an_entry_from_the_far_future_is_refused_and_nothing_is_changed() {
        let [mut a, mut b] = ["a", "b"].map(replica);
        let delta = a.edit_at(2_000_000, |log| log.append("first")).unwrap();
        assert!(matches!(b.apply_at(1_000, &delta), Err(Error::FarFuture(_))));
        assert!(matches!(b.merge_at(1_000, a.state()), Err(Error::FarFuture(_))));
        assert!(b.is_empty() && b.state().context().is_empty());
        b.apply_at(1_990_000, &delta).unwrap();
    }

    #[test]
    fn between_and_trim_select_entries_by_timestamp() {
        let mut a = replica("a");
        for (wall_ms, entry) in [(1, "one"), (2, "two"), (3, "three")] {
            let _ = a.edit_at(wall_ms, |log| log.append(entry)).unwrap();
        }
        let at = |wall_ms: u64| Hlc(wall_ms << 16);
        assert!(a.between(at(2), at(3)).map(|(_, entry)| *entry).eq(["two", "three"]));
        assert_eq!(a.between(at(3), at(2)).count(), 0);
        let _ = a.edit(|log| log.trim(at(3))).unwrap();
        assert_eq!(entries(&a), ["three"]);
    }

    #[test]
    fn serialized_cursor_resumes_at_the_next_entry() {
        let mut log = Replica::<Log<u64, u8>>::new(Minter::once(1));
        let _ = log.edit(|log| log.append(1)).unwrap();
        let mut cursor = Cursor::default();
        assert_eq!(log.read(&mut cursor).count(), 1);
        let mut kept = Cursor::from_bytes(&cursor.to_bytes()).unwrap();
        let _ = log.edit(|log| log.append(2)).unwrap();
        assert!(log.read(&mut kept).eq(&[2]));
    }
}

//! A replica's version, and its latest changes.

use std::collections::VecDeque;

use causal::{Actor, ActorBytes, DecodeError, MAX_COUNTER, Reader, Reason};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::btree::BTreeMap;
use crate::bytes::{put_counted, put_varint};
use crate::kernel::replica::MAX_AHEAD_MS;
use crate::{Delta, Patch, StoreBytes, SyncError};

/// The size of the changes that are kept: those of about 2,500 keystrokes.
pub(crate) const KEPT_BYTES: usize = 256 * 1024;
/// The memory of a change besides its delta.
const CHANGE_BYTES: usize = 64;

/// The number of an actor's changes, a hash of them all, and the time of the last. Hash and time reveal an actor that was
/// used twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) count: u64,
    pub(crate) hash: u64,
    /// It never falls from one change to the next.
    pub(crate) at_ms: u64,
}

impl Head {
    /// Returns whether its actor has one change, which has no time. So it is with the change that stores default values.
    pub(crate) fn may_be_initial(self) -> bool {
        self.count == 1 && self.at_ms == 0
    }

    fn write(self, out: &mut Vec<u8>) {
        put_varint(self.count, out);
        out.extend(self.hash.to_le_bytes());
        put_varint(self.at_ms, out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let head = Self { count: from.varint()?, hash: u64::from_le_bytes(from.array()?), at_ms: from.varint()? };
        if head.count <= MAX_COUNTER { Ok(head) } else { Err(from.refuse(Reason::Overflow)) }
    }
}

/// The changes that a replica has, by actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version<A>(BTreeMap<A, Head>);

impl<A> Default for Version<A> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<A: Actor> Version<A> {
    pub(crate) fn of(&self, actor: &A) -> Head {
        self.0.get(actor).copied().unwrap_or_default()
    }

    fn latest(&self) -> Option<(u64, A)> {
        self.0.iter().map(|(actor, head)| (head.at_ms, actor)).max().map(|(at_ms, actor)| (at_ms, actor.clone()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn raise(&mut self, actor: &A, head: Head) {
        if self.of(actor).count < head.count {
            self.0.insert(actor.clone(), head);
        }
    }

    pub(crate) fn join(&mut self, other: &Self) {
        other.0.iter().for_each(|(actor, head)| self.raise(actor, *head));
    }

    /// Returns the entries of the actors that `is_wanted` selects.
    pub(crate) fn only(&self, is_wanted: impl Fn(&A) -> bool) -> Self {
        let wanted = self.0.iter().filter(|(actor, _)| is_wanted(actor));
        Self(crate::btree::collect(wanted.map(|(actor, head)| (actor.clone(), *head))))
    }

    pub(crate) fn actors(&self) -> impl Iterator<Item = &A> {
        self.0.keys()
    }

    /// Returns the entries that are ahead of another version's.
    pub(crate) fn beyond(&self, other: &Self) -> Self {
        let ahead = self.0.iter().filter(|(actor, head)| other.of(actor).count < head.count);
        Self(ahead.map(|(actor, head)| (actor.clone(), *head)).collect())
    }

    /// Fails if neither version's changes of some actor can be the first part of the other's: they are as many and
    /// differ, or the fewer end later. The latter shows an edit after a rollback, however far the peer is ahead.
    pub(crate) fn agrees(&self, other: &Self) -> Result<(), SyncError<A>> {
        let is_fork = |(actor, theirs): (&A, &Head)| match self.of(actor) {
            ours if ours.count == theirs.count => ours != *theirs,
            ours => ours.at_ms != theirs.at_ms && (ours.count < theirs.count) != (ours.at_ms < theirs.at_ms),
        };
        if other.0.iter().any(is_fork) { Err(SyncError::ActorReused) } else { Ok(()) }
    }
}

impl<A: ActorBytes> Version<A> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_varint(self.0.len() as u64, out);
        for (actor, head) in &self.0 {
            actor.write(out);
            head.write(out);
        }
    }

    pub(crate) fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut version = Self::default();
        for _ in 0..from.varint()? {
            version.raise(&A::read(from)?, Head::read(from)?);
        }
        Ok(version)
    }
}

/// The way in which a replica has made a delta. An edit is made on the defaults that show, and the others on the stored state alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Edit,
    /// An undo or a redo.
    Undo,
    Repair,
}

/// The flags of a change in a series. Its [`Source`] is in the bits above them.
const CONTINUES: u8 = 1;
const IS_RUN: u8 = 2;
const FLAG_BITS: u8 = 2;

/// An encoded delta, and its place among its actor's changes.
#[derive(Clone, Debug)]
pub struct Change<A> {
    pub(crate) actor: A,
    /// The head of the actor's changes before it.
    pub(crate) after: Head,
    /// The time since that head.
    later_ms: u64,
    pub(crate) delta: Vec<u8>,
    /// Only a device records it, and only of its own changes.
    pub(crate) source: Source,
    /// If it is a *run*, the sum of several changes of a device: the head after the last of them.
    pub(crate) end_of_run: Option<Head>,
    /// Whether it repeats a concurrent removal by key. Only a node notes that, and only in memory.
    #[cfg_attr(not(all(feature = "hub", any(unix, windows))), expect(dead_code, reason = "only a node reads it"))]
    pub(crate) names_removed_keys: bool,
}

impl<A> Change<A> {
    /// Returns an edit that follows a head by this time.
    pub(crate) fn new(actor: A, after: Head, later_ms: u64, delta: Vec<u8>) -> Self {
        Self { actor, after, later_ms, delta, source: Source::Edit, end_of_run: None, names_removed_keys: false }
    }

    pub(crate) fn head(&self) -> Head {
        self.end_of_run.unwrap_or_else(|| Head {
            count: self.after.count + 1,
            hash: xxh3_64_with_seed(&self.delta, self.after.hash),
            at_ms: self.at_ms(),
        })
    }

    /// Returns its time. That of a run is the time of its first change.
    pub(crate) fn at_ms(&self) -> u64 {
        self.after.at_ms.saturating_add(self.later_ms)
    }

    /// Returns the count of its head.
    pub(crate) fn count(&self) -> u64 {
        self.end_of_run.map_or(self.after.count + 1, |head| head.count)
    }

    /// Returns the memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        CHANGE_BYTES + self.delta.len()
    }

    /// Returns whether [`Self::write`] keeps all of it.
    pub(crate) fn is_plain(&self) -> bool {
        self.source == Source::Edit && self.end_of_run.is_none()
    }
}

impl<A: ActorBytes> Change<A> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.actor.write(out);
        self.after.write(out);
        put_varint(self.later_ms, out);
        put_counted(&self.delta, out);
    }

    pub(crate) fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::new(A::read(from)?, Head::read(from)?, from.varint()?, from.counted()?.to_vec()))
    }

    /// Writes a change of a series, with its source and the end of its run. It leaves out the actor and the head if it continues the
    /// change before it.
    pub(crate) fn write_after(&self, before: Option<&Self>, out: &mut Vec<u8>) {
        let continues = before.is_some_and(|before| before.actor == self.actor && before.head() == self.after);
        let flags = u8::from(continues) * CONTINUES + u8::from(self.end_of_run.is_some()) * IS_RUN;
        out.push((self.source as u8) << FLAG_BITS | flags);
        if continues {
            put_varint(self.later_ms, out);
            put_counted(&self.delta, out);
        } else {
            self.write(out);
        }
        if let Some(head) = self.end_of_run {
            head.write(out);
        }
    }

    pub(crate) fn read_after(before: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let [flags] = from.array()?;
        let source = [Source::Edit, Source::Undo, Source::Repair].get(usize::from(flags >> FLAG_BITS)).copied();
        let source = source.ok_or(from.refuse(Reason::NotCanonical))?;
        let mut change = if flags & CONTINUES == 0 {
            Self { source, ..Self::read(from)? }
        } else {
            let before = before.ok_or(from.refuse(Reason::NotCanonical))?;
            Self { source, ..Self::new(before.actor.clone(), before.head(), from.varint()?, from.counted()?.to_vec()) }
        };
        if flags & IS_RUN > 0 {
            change.end_of_run = Some(Head::read(from)?);
        }
        if change.count() > change.after.count { Ok(change) } else { Err(from.refuse(Reason::NotCanonical)) }
    }
}

/// A step in a history: one change, or a jump to a version whose changes are not known one by one.
#[derive(Clone, Debug)]
pub(crate) enum Advance<A> {
    Change(Change<A>),
    Jump(Version<A>),
}

/// Something that a peer has sent.
#[derive(Debug)]
#[non_exhaustive]
pub enum Update<S: StoreBytes> {
    /// The next change of an actor, and its decoded delta.
    Change(Change<S::Actor>, Delta<S>),
    /// The answer to a digest, and its sender's version.
    Patch(Version<S::Actor>, Patch<S>),
}

/// A version, and the latest changes in an order in which each follows all that it depends on.
#[derive(Clone, Debug)]
pub struct History<A> {
    pub(crate) version: Version<A>,
    pub(crate) recent: VecDeque<Change<A>>,
    pub(crate) bytes: usize,
    /// The size beyond which the oldest changes are dropped.
    pub(crate) limit_bytes: usize,
    /// The latest time of any change, and its actor.
    latest: Option<(u64, A)>,
}

impl<A: Actor> History<A> {
    pub(crate) fn new(version: Version<A>, recent: Vec<Change<A>>) -> Self {
        let bytes = recent.iter().map(Change::bytes).sum();
        let latest = version.latest();
        Self { version, recent: recent.into(), bytes, limit_bytes: KEPT_BYTES, latest }
    }

    /// Lets `change` drop changes, or fold them into runs.
    pub(crate) fn revise(&mut self, change: impl FnOnce(&mut VecDeque<Change<A>>)) {
        change(&mut self.recent);
        self.bytes = self.recent.iter().map(Change::bytes).sum();
    }

    /// Returns the time for an actor's next change that follows those of all others, unless one is a minute ahead of the wall
    /// clock. A node loads changes by their times, and must know which of them had seen which.
    pub(crate) fn time_after_all(&self, actor: &A, wall_ms: u64) -> u64 {
        let latest = self
            .latest
            .as_ref()
            .filter(|(at_ms, other)| other != actor && *at_ms < wall_ms.saturating_add(MAX_AHEAD_MS));
        latest.map_or(wall_ms, |(at_ms, _)| wall_ms.max(at_ms + 1))
    }

    /// Forgets the changes that a version includes. They may hold removed values.
    pub(crate) fn forget(&mut self, known: &Version<A>) {
        self.revise(|recent| recent.retain(|change| known.of(&change.actor).count < change.count()));
    }

    /// Returns an actor's next change.
    pub(crate) fn next(&self, actor: &A, wall_ms: u64, delta: Vec<u8>) -> Change<A> {
        let after = self.version.of(actor);
        Change::new(actor.clone(), after, wall_ms.saturating_sub(after.at_ms), delta)
    }

    /// Adds a step, and returns the number of old changes that it has pushed out.
    pub(crate) fn record(&mut self, step: Advance<A>) -> usize {
        match step {
            Advance::Jump(version) => {
                self.version.join(&version);
                self.latest = self.version.latest();
            }
            Advance::Change(change) => {
                let head = change.head();
                self.version.raise(&change.actor, head);
                self.latest = self.latest.take().max(Some((head.at_ms, change.actor.clone())));
                self.bytes += change.bytes();
                self.recent.push_back(change);
            }
        }
        let kept = self.recent.len();
        while let Some(oldest) = self.recent.pop_front_if(|_| self.bytes > self.limit_bytes) {
            self.bytes -= oldest.bytes();
        }
        kept - self.recent.len()
    }

    /// Returns the changes that a version lacks, in order, or `None` if some are no longer kept. The first run of an actor may begin
    /// with changes that it has. It reads back only as far as the oldest of them.
    pub(crate) fn missing(&self, theirs: &Version<A>) -> Option<Vec<&Change<A>>> {
        let lacks = |(actor, head): (&A, &Head)| head.count.saturating_sub(theirs.of(actor).count);
        let mut count = self.version.0.iter().map(lacks).fold(0, u64::saturating_add);
        let mut missing = Vec::new();
        let mut latest_first = self.recent.iter().rev();
        while count > 0 {
            let change = latest_first.next()?;
            let lacking = change.count().saturating_sub(theirs.of(&change.actor).count.max(change.after.count));
            if lacking > 0 {
                missing.push(change);
                count = count.saturating_sub(lacking);
            }
        }
        missing.reverse();
        Some(missing)
    }
}

//! A write in progress: its circumstances, and the events and notes that it has produced so far.

use std::num::NonZeroU64;

use crdt::rules::Label;
use crdt::{Content, Hlc, Tallies};

use crate::history::Intent;
use crate::id::{Actor, Author, Dot, Entry, PartitionId};
use crate::message::Change;
use crate::model::folded_sum::Run;
use crate::operation::Written;
use crate::pack::delta::{DeltaPacker, PlainChange};
use crate::partition::records::open::{OpenCell, OpenKey};
use crate::partition::write::notes::{Noted, Notes};

/// The content that a write puts in place of the dots it has seen.
pub(in crate::partition) enum Put<'a> {
    Value(&'a [u8]),
    Member,
    Nothing,
    /// Nothing, and no increment is cancelled: a counter that goes on elsewhere survives whole.
    Expired,
    /// Nothing, not even the record of increments that were cancelled before.
    Evicted,
}

/// The new content of a cell, with the labels that say how it merges.
pub(in crate::partition) struct Labelled<'a> {
    pub(in crate::partition) put: &'a Put<'a>,
    pub(in crate::partition) labels: &'a [Label<Actor>],
}

/// The time and circumstances of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteEnv {
    /// The hybrid clock timestamp that orders writes. It follows other nodes' clocks, and may be ahead.
    pub(crate) timestamp: Hlc,
    /// The local wall-clock time in milliseconds since 1970. Writes and reads both use it for TTLs.
    pub(crate) wall_ms: u64,
    /// Whether this node is not an owner with a complete copy, so that it may not know the key's current value.
    pub(crate) is_blind: bool,
    /// Whether every node supports a separate TTL for each sibling. If not, a TTL applies to the whole key.
    pub(crate) allows_per_value_ttls: bool,
    /// Set for active expiry, whose [`Write::RemoveKey`] removes only what has expired by `wall_ms`.
    pub(crate) expiry_sweep: Option<Sweep>,
    /// The term with which its values are labelled.
    pub(crate) term: Option<NonZeroU64>,
    pub(crate) intent: Intent,
    /// See [`Keys::keeping_ttl`](crate::Keys::keeping_ttl).
    pub(crate) keeps_ttl: bool,
    pub(crate) author: Author,
}

impl WriteEnv {
    /// For work that mints no event, and to which nothing has expired.
    pub(in crate::partition) const TIMELESS: Self = Self {
        timestamp: Hlc(0),
        wall_ms: 0,
        is_blind: false,
        allows_per_value_ttls: true,
        expiry_sweep: None,
        term: None,
        intent: Intent::Upkeep,
        keeps_ttl: false,
        author: None,
    };
}

/// The condition that lets a sweep remove expired entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sweep {
    /// Every owner has reported since.
    AllOwnersSeen,
    /// An owner is silent, and the grace period is over.
    AfterGrace,
}

/// The accumulated effects of a write in progress.
pub(crate) struct PendingWrite {
    /// The time and circumstances of the write.
    pub(in crate::partition) env: WriteEnv,
    /// The changes made so far, each under its own dot, to send to the other replicas.
    pub(crate) changes: Vec<Change>,
    /// The result for the client, so far.
    pub(crate) outcome: Written,
    /// The side effects of the write, for keyspace notifications.
    pub(in crate::partition) notes: Notes,
    /// Whether nobody reads `changes` or the events in `outcome`: it is [executed directly](crate::Turn::execute), or has
    /// a `delta`.
    pub(in crate::partition) is_direct: bool,
    /// Takes its changes, if they are sent in packed form.
    pub(crate) delta: Option<Box<DeltaPacker>>,
    /// The number of its events that are not among `changes` for that reason.
    pub(in crate::partition) unlisted_events: usize,
    /// Its last event, or the one that it has repeated.
    pub(crate) last_event: Option<(PartitionId, Dot)>,
}

impl PendingWrite {
    #[inline]
    pub(crate) fn new(env: WriteEnv) -> Self {
        Self::with_notes(env, false)
    }

    #[inline]
    pub(crate) fn with_notes(env: WriteEnv, takes_notes: bool) -> Self {
        let notes = if takes_notes { Notes::enabled() } else { Notes::default() };
        let (changes, outcome) = Default::default();
        Self { env, changes, outcome, notes, is_direct: false, delta: None, unlisted_events: 0, last_event: None }
    }

    /// Marks it as executed directly.
    #[inline]
    pub(crate) fn set_direct(&mut self) {
        self.is_direct = true;
    }

    /// Makes it pack its changes.
    #[inline]
    pub(crate) fn set_delta(&mut self, mut delta: Box<DeltaPacker>) {
        delta.clear();
        self.continue_delta(delta);
    }

    /// Makes it pack its changes behind those of earlier writes.
    #[inline]
    pub(in crate::partition) fn continue_delta(&mut self, delta: Box<DeltaPacker>) {
        self.is_direct = true;
        self.delta = Some(delta);
    }

    /// Adds an event of a plain key.
    #[inline]
    pub(in crate::partition) fn push_plain(&mut self, change: &PlainChange<'_>) {
        if !self.is_direct {
            return self.push_change(change.to_change());
        }
        self.unlisted_events += 1;
        if let Some(delta) = &mut self.delta {
            delta.add_plain(change);
        }
    }

    /// Adds an event, which is built only if anyone reads it.
    #[inline]
    pub(in crate::partition) fn push_lazily(&mut self, change: impl FnOnce() -> Change) {
        match (self.is_direct, &self.delta) {
            (true, None) => self.unlisted_events += 1,
            (true, Some(_)) => self.push_unlisted(&[change()]),
            (false, _) => self.push_change(change()),
        }
    }

    /// Adds events to a direct write.
    pub(in crate::partition) fn push_unlisted(&mut self, changes: &[Change]) {
        self.unlisted_events += changes.len();
        if let Some(delta) = &mut self.delta {
            changes.iter().for_each(|change| delta.add_change(change));
        }
    }

    /// Ends a direct write. The general code lists its events, but nobody reads that list.
    #[inline]
    pub(in crate::partition) fn unlist(&mut self) {
        if self.is_direct && !self.changes.is_empty() {
            let changes = std::mem::take(&mut self.changes);
            self.push_unlisted(&changes);
        }
    }

    /// Returns whether it is an ordinary write, of which nobody takes notes.
    #[inline]
    pub(in crate::partition) fn is_plain(&self) -> bool {
        let is_ordinary = !self.env.is_blind && self.env.expiry_sweep.is_none() && self.env.term.is_none();
        is_ordinary && !self.notes.are_enabled()
    }

    /// Records that an unobserved event stands for a write that repeats it.
    pub(in crate::partition) fn repeat(&mut self, partition: PartitionId, dot: Dot) {
        self.last_event.get_or_insert((partition, dot));
        self.outcome.own.context.insert(dot);
    }

    pub(in crate::partition) fn now_ms(&self) -> u64 {
        self.env.wall_ms
    }

    /// Starts another write of the same call, to be added only if it succeeds.
    pub(in crate::partition) fn nested(&self) -> Self {
        Self::with_notes(self.env, self.notes.are_enabled())
    }

    /// Adds another write of the same call.
    pub(in crate::partition) fn add(&mut self, other: PendingWrite) {
        self.outcome.changed += other.outcome.changed;
        self.unlisted_events += other.unlisted_events;
        self.outcome.own.context.union(&other.outcome.own.context);
        self.outcome.own.seen.extend(other.outcome.own.seen);
        if self.changes.is_empty() {
            self.changes = other.changes;
        } else {
            self.changes.extend(other.changes);
        }
        self.notes.append(other.notes);
    }

    /// Adds the events of a write that the client has not asked for, and is not told of.
    pub(in crate::partition) fn add_hidden(&mut self, other: PendingWrite) {
        if self.takes_unlisted() { self.push_unlisted(&other.changes) } else { self.changes.extend(other.changes) }
    }

    /// Returns whether the next event may go straight into the delta. It must not pass those that the general code has listed.
    pub(in crate::partition) fn takes_unlisted(&self) -> bool {
        self.is_direct && self.changes.is_empty()
    }

    pub(super) fn note_siblings(&mut self, open: &OpenKey, cell: &OpenCell, before: usize, after: usize) {
        if before.max(after) > 1 {
            self.notes.add(&open.key, Noted::Siblings { cell: cell.id.clone(), before, after });
        }
    }

    pub(super) fn push_change(&mut self, change: Change) {
        self.outcome.own.context.insert(change.dot);
        if let Some(Entry { content: Content::Tally(tally), at }) = &change.entry {
            let view = Tallies::new([(&change.dot, tally)], []);
            self.outcome.own.seen.extend(view.reset());
            self.outcome.own.seen.extend(Run::of(&change.dot, *at, tally).observed_folded_sum());
        }
        if self.changes.is_empty() {
            // Most writes are one event, and the default capacity of four exceeds the allocator's fast size classes.
            self.changes.reserve_exact(1);
        }
        self.changes.push(change);
    }
}

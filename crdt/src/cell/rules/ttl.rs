//! Decides which entries of a key have expired, from the live entries of its TTL cell.
//!
//! Each value of a string has its own TTL. Everything else in a key shares one TTL, which expires the entries written
//! before the expiry time. The longest of concurrent TTLs wins, and [`NEVER`] beats all. An unlabelled entry, written
//! by a release without labels, is the TTL of the key and of every value that has none.
//!
//! A hash field follows the rule of a string, with its TTLs in its own cell: see [`Ttls::of_field`].

use causal::{Actor, Dot};
use smallvec::SmallVec;

use crate::cell::rules::reading::{self, Cell};
use crate::cell::rules::{Label, number};
use crate::{Content, Entry, Hlc};

/// The text of a TTL cell after `PERSIST`.
pub const NEVER: &[u8] = b"never";

/// The expiry time that represents [`NEVER`].
const NEVER_MS: u64 = u64::MAX;

/// An expiry time in milliseconds since 1970, and when it was last written. The greater limit wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Limit {
    ms: u64,
    written: Hlc,
}

impl Limit {
    /// Entries written before this time expire. That includes all that the TTL's writer had seen, even with a fast
    /// clock.
    fn cutoff(self) -> Hlc {
        Hlc(self.ms.saturating_mul(1 << 16).max(self.written.0.saturating_add(1)))
    }

    fn finite_ms(self) -> Option<u64> {
        Some(self.ms).filter(|ms| *ms != NEVER_MS)
    }
}

/// The TTLs of one key.
#[derive(Clone, Debug)]
pub struct Ttls<A> {
    /// The expiry time of each string value, sorted by dot.
    values: SmallVec<[(Dot<A>, u64); 1]>,
    key: Option<Limit>,
    unlabelled: Option<Limit>,
    /// The greatest [`Label::Expired`], and when the last of them was written.
    expired: Option<(Hlc, Hlc)>,
}

impl<A: Actor> Ttls<A> {
    /// Reads a key's TTL cell.
    #[must_use]
    pub fn of(cell: &Cell<A>) -> Self {
        let mut ttls = Self { values: SmallVec::new(), key: None, unlabelled: None, expired: None };
        let mut kept = SmallVec::<[Limit; 2]>::new();
        for (dot, entry) in cell.iter() {
            let limit = number::value(dot, entry).map(|text| {
                let ms = reading::parse_integer(text).map_or(NEVER_MS, |ms| u64::try_from(ms).unwrap_or(0));
                Limit { ms, written: entry.at }
            });
            if Label::all(dot, entry).next().is_none() {
                ttls.unlabelled = ttls.unlabelled.max(limit);
                ttls.key = ttls.key.max(limit);
            }
            for label in Label::all(dot, entry) {
                match label {
                    Label::ValueTtl(value) => ttls.values.extend(limit.map(|limit| (value, limit.ms))),
                    Label::KeyTtl => ttls.key = ttls.key.max(limit),
                    Label::KeptTtl => kept.extend(limit),
                    Label::Expired(before) => ttls.remember(before, entry.at),
                    _ => {}
                }
            }
        }
        ttls.add_kept(kept);
        ttls.sorted()
    }

    /// Reads the TTLs in the cell of a hash field, if it has any. Each applies to the values that its writer had seen, and
    /// to the increments made before it runs out. [`Label::KeptTtl`] and [`Label::Expired`] mean what they do for a key.
    #[must_use]
    pub fn of_field(cell: &Cell<A>) -> Option<Self> {
        let mut ttls = Self { values: SmallVec::new(), key: None, unlabelled: None, expired: None };
        let mut kept = SmallVec::<[Limit; 2]>::new();
        for (dot, entry) in cell.iter() {
            let Some(ms) = Label::field_ttl(dot, entry).map(|ms| ms.unwrap_or(NEVER_MS)) else { continue };
            let limit = Limit { ms, written: entry.at };
            let mut is_set = true;
            for label in Label::all(dot, entry) {
                is_set &= !matches!(label, Label::KeptTtl | Label::Expired(_));
                match label {
                    Label::ValueTtl(value) => ttls.values.push((value, ms)),
                    Label::KeptTtl => kept.push(limit),
                    Label::Expired(before) => ttls.remember(before, entry.at),
                    _ => {}
                }
            }
            ttls.key = ttls.key.max(is_set.then_some(limit));
        }
        ttls.add_kept(kept);
        (ttls.key.is_some() || ttls.expired.is_some()).then(|| ttls.sorted())
    }

    fn remember(&mut self, before: Hlc, written: Hlc) {
        let (known, known_written) = self.expired.unwrap_or_default();
        self.expired = Some((known.max(before), known_written.max(written)));
    }

    /// A kept TTL never changes a time that was set. If it has the same, it covers its write even after a fast clock.
    fn add_kept(&mut self, kept: impl IntoIterator<Item = Limit>) {
        let set = self.key;
        self.key = kept.into_iter().filter(|kept| set.is_none_or(|set| set.ms == kept.ms)).chain(set).max();
    }

    /// Keeps the longest TTL of each value.
    fn sorted(mut self) -> Self {
        self.values.sort_by(|x, y| x.0.cmp(&y.0).then(y.1.cmp(&x.1)));
        self.values.dedup_by(|shorter, longest| shorter.0 == longest.0);
        self
    }

    /// Returns the expiry time of everything in the key except string values.
    #[must_use]
    pub fn key_ms(&self) -> Option<u64> {
        self.key?.finite_ms()
    }

    /// Returns the expiry time of a string value.
    #[must_use]
    pub fn value_ms(&self, dot: &Dot<A>, entry: &Entry<A>) -> Option<u64> {
        let of =
            |dot: &Dot<A>| self.values.binary_search_by(|(value, _)| value.cmp(dot)).ok().map(|at| self.values[at].1);
        match of(dot).max(Label::origin(dot, entry).as_ref().and_then(of)) {
            Some(ms) => Some(ms).filter(|ms| *ms != NEVER_MS),
            None => self.unlabelled.filter(|limit| entry.at < limit.cutoff())?.finite_ms(),
        }
    }

    /// Returns the expiry time of the string sibling with this dot, which may be a value or a counter's total.
    #[must_use]
    pub fn sibling_ms(&self, string: &Cell<A>, dot: &Dot<A>) -> Option<u64> {
        match string.get(dot).filter(|entry| !number::is_increment(dot, entry)) {
            Some(entry) => self.value_ms(dot, entry),
            None => self.key_ms(),
        }
    }

    /// Returns the expiry time reported to clients: that of the winning string value, or else the key's.
    ///
    /// `string` must contain no expired entries.
    #[must_use]
    pub fn shown_ms(&self, string: &Cell<A>, now_ms: u64) -> Option<u64> {
        let winner = match string.len() {
            0 | 1 if !reading::is_present(string) => None,
            0 | 1 => string.dots().next(),
            _ => reading::siblings(string).first().map(|winner| winner.dot),
        };
        winner.map_or(self.key_ms(), |dot| self.sibling_ms(string, dot)).filter(|ms| *ms > now_ms)
    }

    /// Returns the time before which every entry has expired, except string values.
    #[must_use]
    pub fn cutoff(&self, now_ms: u64) -> Hlc {
        let passed = self.key.filter(|limit| limit.ms <= now_ms).map(Limit::cutoff);
        passed.max(self.expired.map(|(before, _)| before)).unwrap_or_default()
    }

    fn times_ms(&self) -> impl Iterator<Item = u64> {
        let shared = [self.key, self.unlabelled].into_iter().flatten().map(|limit| limit.ms);
        self.values.iter().map(|(_, ms)| *ms).chain(shared).filter(|ms| *ms != NEVER_MS)
    }

    /// Returns the number of expiry times that have passed. Nothing more expires until this number changes.
    #[must_use]
    pub fn passed(&self, now_ms: u64) -> usize {
        self.times_ms().filter(|ms| *ms <= now_ms).count() + usize::from(self.expired.is_some())
    }

    /// Returns the time at which the last [`Label::Expired`] was written.
    #[must_use]
    pub fn remembered_since_ms(&self) -> Option<u64> {
        self.expired.map(|(_, written)| written.millis())
    }

    /// Returns the earliest time at which there is something to remove: expired entries or a [`Label::Expired`] marker.
    #[must_use]
    pub fn due_ms(&self) -> Option<u64> {
        self.times_ms().chain(self.remembered_since_ms()).min()
    }

    /// Returns the dots of the expired entries in one of the key's cells. `is_string` is true for a string's cell.
    #[must_use]
    pub fn expired_in(&self, cell: &Cell<A>, is_string: bool, now_ms: u64) -> Vec<Dot<A>> {
        let is_over = |dot: &Dot<A>, entry: &Entry<A>| self.value_ms(dot, entry).is_some_and(|ms| ms <= now_ms);
        // Increments last as long as a value that they add to.
        let has_base = is_string && cell.iter().any(|(dot, it)| number::is_base(dot, it) && !is_over(dot, it));
        let cutoff = if has_base { Hlc::default() } else { self.cutoff(now_ms) };
        let has_expired = |(dot, entry): &(&Dot<A>, &Entry<A>)| match entry.content {
            Content::Reset { .. } => false,
            _ if is_string && !number::is_increment(dot, entry) => is_over(dot, entry),
            _ => entry.at < cutoff,
        };
        cell.iter().filter(has_expired).map(|(dot, _)| dot.clone()).collect()
    }

    /// Removes the expired entries from a cell for a read. Increments that an expired value had reset stay reset.
    pub fn hide(&self, cell: &mut Cell<A>, is_string: bool, now_ms: u64) {
        let expired = self.expired_in(cell, is_string, now_ms);
        let reset = |dot: &Dot<A>| {
            let entry = cell.get(dot)?;
            let seen: Vec<_> = entry.content.seen().iter().filter(|seen| seen.mark.upto > 0).cloned().collect();
            (!seen.is_empty()).then(|| (dot.clone(), Entry { at: entry.at, content: Content::Reset { seen } }))
        };
        let resets: Vec<_> = expired.iter().filter_map(reset).collect();
        cell.retain(|dot, _| expired.binary_search(dot).is_err());
        resets.into_iter().for_each(|(dot, reset)| cell.insert(dot, reset));
    }
}

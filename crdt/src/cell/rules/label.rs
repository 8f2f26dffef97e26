//! Labels, which select the merge rule of an entry.
//!
//! A label is stored among the entry's counter marks, as a mark with `upto` 0. A release without labels stores and
//! forwards it but otherwise ignores it. Such a release may also copy marks to the entry that replaces this one, so a
//! label includes the counter of its entry's dot and is ignored on any other entry.
//!
//! ```text
//! run   = the dot that the label names, or else the entry's own
//! total = integer part: the label's argument; fraction: counter * 16 + tag
//! ```

use causal::{Actor, Dot};

use crate::{Content, Decimal, Entry, Hlc, Mark, Seen};

/// A tag that selects how an entry merges with concurrent entries.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Label<A> {
    /// A value written by a node that did not hold the key. Increments do not add to it.
    Blind,
    /// A number for which the greatest concurrent value wins.
    Greatest,
    /// A number for which the least concurrent value wins.
    Least,
    /// An increment that does not fit a [`Decimal`], stored as text.
    Addend,
    /// The TTL of the string value with this dot.
    ValueTtl(Dot<A>),
    /// The TTL of everything in a key except string values.
    KeyTtl,
    /// The key's TTL at the time of a write to it. It applies only while no [`Label::KeyTtl`] is live.
    KeptTtl,
    /// The key has expired, along with everything written to it before this time.
    Expired(Hlc),
    /// A value derived, in one or more steps, from the value with this dot while that value had a TTL. A longer TTL set
    /// concurrently on the original applies to this value too.
    Origin(Dot<A>),
    /// The TTL of a hash field, as an expiry time in milliseconds since 1970; `None` after `HPERSIST`. It is a reset in
    /// the field's own cell, and its [`Label::ValueTtl`]s name the values that it applies to. With [`Label::KeptTtl`] or
    /// [`Label::Expired`], the entry is that instead; a release that knows neither on a field takes it for a TTL.
    FieldTtl(Option<u64>),
    /// A value that a coordinator wrote in this term. It never shows beside a value of a later term.
    Term(u64),
    /// An [`Addend`](Label::Addend) that is a copy of the run of increments with this id. Of several, only the most complete counts.
    Run(u64),
    /// The counter of the last increment in a [`Run`](Label::Run).
    RunEnd(u64),
    /// In a message between replicas: the changes to the value that this one replaces. It is never stored.
    Patch,
    /// A value that has got a new dot since it was written. The number, below 2^63, stands for its writer, and is 0 if that
    /// is unknown. No merge depends on it.
    Writer(u64),
}

const TAGS: u64 = 16;

/// The part of a label that ties it to its entry.
fn tie(counter: u64) -> u64 {
    counter % (1 << 48)
}

impl<A: Actor> Label<A> {
    /// Encodes the label as a mark on the entry with dot `own`.
    #[must_use]
    pub fn to_mark(&self, own: &Dot<A>) -> Seen<A> {
        let (tag, run, argument) = match self {
            Label::Blind => (1, own, 0),
            Label::Greatest => (2, own, 0),
            Label::Least => (3, own, 0),
            Label::Addend => (4, own, 0),
            Label::ValueTtl(value) => (5, value, 0),
            Label::Origin(value) => (9, value, 0),
            Label::Run(id) => (13, own, i64::try_from(*id).unwrap_or(i64::MAX)),
            Label::RunEnd(counter) => (14, own, i64::try_from(*counter).unwrap_or(i64::MAX)),
            Label::Writer(writer) => (12, own, i64::try_from(*writer).unwrap_or(0)),
            Label::KeyTtl => (6, own, 0),
            Label::Patch => (15, own, 0),
            Label::KeptTtl => (7, own, 0),
            Label::Term(term) => (11, own, i64::try_from(*term).unwrap_or(i64::MAX)),
            Label::FieldTtl(ms) => (10, own, ms.map_or(0, |ms| i64::try_from(ms).unwrap_or(i64::MAX).max(1))),
            Label::Expired(before) => (8, own, i64::try_from(before.0).unwrap_or(i64::MAX)),
        };
        let total = Decimal::from_parts(argument, (tie(own.counter) * TAGS + tag) as i64).unwrap_or_default();
        Seen { run: run.clone(), mark: Mark { upto: 0, total } }
    }

    /// Iterates over an entry's labels.
    pub fn all<'e>(dot: &'e Dot<A>, entry: &'e Entry<A>) -> impl Iterator<Item = Self> + 'e {
        entry.content.seen().iter().filter_map(move |Seen { run, mark }| {
            let code = u64::try_from(mark.total.part())
                .ok()
                .filter(|code| mark.upto == 0 && code / TAGS == tie(dot.counter))?;
            Some(match code % TAGS {
                5 => Label::ValueTtl(run.clone()),
                9 => Label::Origin(run.clone()),
                _ if run != dot => return None,
                1 => Label::Blind,
                2 => Label::Greatest,
                3 => Label::Least,
                4 => Label::Addend,
                13 => Label::Run(u64::try_from(mark.total.whole()).ok()?),
                14 => Label::RunEnd(u64::try_from(mark.total.whole()).ok()?),
                12 => Label::Writer(u64::try_from(mark.total.whole()).ok()?),
                6 => Label::KeyTtl,
                15 => Label::Patch,
                7 => Label::KeptTtl,
                11 => Label::Term(u64::try_from(mark.total.whole()).ok()?),
                8 => Label::Expired(Hlc(u64::try_from(mark.total.whole()).ok()?)),
                10 => Label::FieldTtl(u64::try_from(mark.total.whole()).ok().filter(|ms| *ms > 0)),
                _ => return None,
            })
        })
    }

    /// Returns the dot in the entry's [`Label::Origin`], if it has one.
    #[must_use]
    pub fn origin(dot: &Dot<A>, entry: &Entry<A>) -> Option<Dot<A>> {
        Self::all(dot, entry).find_map(|label| if let Label::Origin(origin) = label { Some(origin) } else { None })
    }

    /// Returns the number in the entry's [`Label::Term`], if it has one.
    pub fn term(dot: &Dot<A>, entry: &Entry<A>) -> Option<u64> {
        Self::all(dot, entry).find_map(|label| if let Label::Term(term) = label { Some(term) } else { None })
    }

    /// Returns the numbers in the entry's [`Label::Run`] and [`Label::RunEnd`], if it has those.
    pub fn run(dot: &Dot<A>, entry: &Entry<A>) -> Option<(u64, u64)> {
        let id = Self::all(dot, entry).find_map(|label| if let Label::Run(id) = label { Some(id) } else { None })?;
        Self::all(dot, entry).find_map(|label| if let Label::RunEnd(end) = label { Some((id, end)) } else { None })
    }

    /// Returns the time in the entry's [`Label::FieldTtl`], if it has that label.
    #[must_use]
    pub fn field_ttl(dot: &Dot<A>, entry: &Entry<A>) -> Option<Option<u64>> {
        let Content::Reset { .. } = entry.content else { return None };
        Self::all(dot, entry).find_map(|label| if let Label::FieldTtl(ms) = label { Some(ms) } else { None })
    }

    /// Returns whether the entry has this label.
    #[must_use]
    pub fn is_on(&self, dot: &Dot<A>, entry: &Entry<A>) -> bool {
        Self::all(dot, entry).any(|label| label == *self)
    }

    /// Adds the label to the content of the entry with dot `own`. Does nothing for members and tallies.
    pub fn attach(&self, own: &Dot<A>, content: &mut Content<A>) {
        if let Content::Value { seen, .. } | Content::Reset { seen } = content {
            seen.push(self.to_mark(own));
        }
    }
}

//! Labels, which say how an entry merges.
//!
//! A label is stored among the entry's counter marks, as one that has seen no event (`upto` is 0). A release without labels
//! stores and forwards it and otherwise ignores it. Such a release may also copy marks to the entry that replaces this one,
//! so a label holds the counter of its own entry's dot, and means nothing anywhere else.
//!
//! ```text
//! run = the dot that it names, else the entry's own     total = argument, and behind the point: counter * 16 + tag
//! ```

use causal::{Actor, Dot};

use crate::{Content, Decimal, Entry, Hlc, Mark, Seen};

/// How an entry merges with concurrent ones.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Label<A> {
    /// A value whose writer did not hold the key. No increment adds to it.
    Blind,
    /// A number of which the greatest concurrent one counts.
    Greatest,
    /// A number of which the least concurrent one counts.
    Least,
    /// An increment that is no [`Decimal`], as text.
    Addend,
    /// The TTL of the string value with this dot.
    ValueTtl(Dot<A>),
    /// The TTL of everything in a key but the values of a string.
    KeyTtl,
    /// The TTL that the key had when something was written to it. It counts only while no [`Label::KeyTtl`] is live.
    KeptTtl,
    /// The key has expired, and so has what was written to it before this time.
    Expired(Hlc),
    /// A value that was computed, in one or more steps, from the value with this dot while that had a TTL. A longer TTL
    /// that the other is given concurrently holds for this one too.
    Origin(Dot<A>),
}

const TAGS: u64 = 16;

/// The part of a label that ties it to its entry.
fn tie(counter: u64) -> u64 {
    counter % (1 << 48)
}

impl<A: Actor> Label<A> {
    /// The label as a mark of the entry with this dot.
    #[must_use]
    pub fn to_mark(&self, own: &Dot<A>) -> Seen<A> {
        let (tag, run, argument) = match self {
            Label::Blind => (1, own, 0),
            Label::Greatest => (2, own, 0),
            Label::Least => (3, own, 0),
            Label::Addend => (4, own, 0),
            Label::ValueTtl(value) => (5, value, 0),
            Label::Origin(value) => (9, value, 0),
            Label::KeyTtl => (6, own, 0),
            Label::KeptTtl => (7, own, 0),
            Label::Expired(before) => (8, own, i64::try_from(before.0).unwrap_or(i64::MAX)),
        };
        let total = Decimal::from_parts(argument, (tie(own.counter) * TAGS + tag) as i64).unwrap_or_default();
        Seen { run: run.clone(), mark: Mark { upto: 0, total } }
    }

    /// The labels of an entry.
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
                6 => Label::KeyTtl,
                7 => Label::KeptTtl,
                8 => Label::Expired(Hlc(u64::try_from(mark.total.whole()).ok()?)),
                _ => return None,
            })
        })
    }

    /// The dot in the entry's [`Label::Origin`].
    #[must_use]
    pub fn origin(dot: &Dot<A>, entry: &Entry<A>) -> Option<Dot<A>> {
        Self::all(dot, entry).find_map(|label| if let Label::Origin(origin) = label { Some(origin) } else { None })
    }

    /// Does the entry have this label?
    #[must_use]
    pub fn is_on(&self, dot: &Dot<A>, entry: &Entry<A>) -> bool {
        Self::all(dot, entry).any(|label| label == *self)
    }

    /// Puts the label on the content of the entry with this dot. Members and tallies take none.
    pub fn attach(&self, own: &Dot<A>, content: &mut Content<A>) {
        if let Content::Value { seen, .. } | Content::Reset { seen } = content {
            seen.push(self.to_mark(own));
        }
    }
}

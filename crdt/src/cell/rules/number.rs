//! Numbers: concurrent increments add up, on any text that is a finite number.
//!
//! An increment is a [`Tally`](crate::Tally) if it is a [`Decimal`], and otherwise an entry with [`Label::Addend`].

use causal::{Actor, Dot};

use crate::cell::rules::Label;
use crate::cell::rules::reading::{Cell, tallies};
use crate::{Content, Decimal, Entry};

/// Parses `text` as a finite number.
#[must_use]
pub fn parse(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Returns the entry's value, or `None` if it is an increment or holds no value.
#[must_use]
pub fn value<'e, A: Actor>(dot: &Dot<A>, entry: &'e Entry<A>) -> Option<&'e [u8]> {
    match &entry.content {
        Content::Value { bytes, .. } if !Label::Addend.is_on(dot, entry) => Some(bytes),
        _ => None,
    }
}

/// Returns whether the entry is an increment.
#[must_use]
pub fn is_increment<A: Actor>(dot: &Dot<A>, entry: &Entry<A>) -> bool {
    matches!(entry.content, Content::Tally(_)) || Label::Addend.is_on(dot, entry)
}

/// Returns whether the entry is a *base*: a numeric value that increments add to.
#[must_use]
pub fn is_base<A: Actor>(dot: &Dot<A>, entry: &Entry<A>) -> bool {
    value(dot, entry).and_then(parse).is_some() && !Label::Blind.is_on(dot, entry)
}

/// Iterates over the entries labelled [`Label::Addend`] that count, by ascending actor.
pub fn addends<A: Actor>(cell: &Cell<A>) -> impl Iterator<Item = (&Dot<A>, &[u8])> {
    cell.iter().filter_map(|(dot, entry)| match &entry.content {
        Content::Value { bytes, .. } if Label::Addend.is_on(dot, entry) && !is_spare_copy(cell, dot, entry) => {
            Some((dot, bytes.as_slice()))
        }
        _ => None,
    })
}

/// Returns whether another copy of the same [`Label::Run`] counts instead of this one.
fn is_spare_copy<A: Actor>(cell: &Cell<A>, dot: &Dot<A>, entry: &Entry<A>) -> bool {
    let Some((id, end)) = Label::run(dot, entry) else { return false };
    cell.iter().any(|(other, entry)| {
        Label::run(other, entry).is_some_and(|(other_id, other_end)| other_id == id && (other_end, other) > (end, dot))
    })
}

/// The increments of a cell, to be added to each of its bases.
pub(crate) struct Increments<'c> {
    /// The sum of the tallies, as text.
    exact: Vec<u8>,
    addends: Vec<&'c [u8]>,
}

impl<'c> Increments<'c> {
    pub(crate) fn of<A: Actor>(cell: &'c Cell<A>) -> Self {
        Self {
            exact: Decimal::text_of(tallies(cell).units()).into_bytes(),
            addends: addends(cell).map(|(_, text)| text).collect(),
        }
    }

    pub(crate) fn added_to(&self, base: &[u8]) -> Vec<u8> {
        sum(&[&[base], &self.addends[..], &[&self.exact]].concat())
    }
}

fn exactly<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses an integer written as a decimal, such as `13.0`, or as digits beyond a decimal's range.
fn whole(text: &[u8]) -> Option<i128> {
    exactly::<Decimal>(text).filter(|it| it.is_whole()).map(|it| it.whole().into()).or_else(|| exactly(text))
}

/// Adds numbers given as text: exactly if all are decimals or all are integers, otherwise as doubles in the given
/// order.
///
/// ```
/// use crdt::rules::number::sum;
///
/// assert_eq!(sum(&[b"0.1", b"0.2"]), b"0.3");
/// assert_eq!(sum(&[b"9223372036854775807", b"1.0"]), b"9223372036854775808");
/// assert_eq!(sum(&[b"100", b"0.0033333333333333335"]), b"100.00333333333333");
/// ```
#[must_use]
pub fn sum(terms: &[&[u8]]) -> Vec<u8> {
    let decimal = || terms.iter().try_fold(Decimal::default(), |sum, term| sum.checked_add(exactly(term)?));
    let integer = || terms.iter().try_fold(0_i128, |sum, term| sum.checked_add(whole(term)?));
    let double =
        || terms.iter().filter_map(|term| parse(term)).fold(0.0, |sum, term| (sum + term).clamp(f64::MIN, f64::MAX));
    let exact = decimal().map(|sum| sum.to_string()).or_else(|| Some(integer()?.to_string()));
    exact.unwrap_or_else(|| double().to_string()).into_bytes()
}

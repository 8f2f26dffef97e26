//! Computes the values that a client sees from the live dots of a stored cell.
//!
//! Every function here depends only on the live dots, so replicas with the same dots give the same answer.

use std::borrow::Cow;
use std::cmp::Reverse;

use causal::{Actor, Dot, DotFun};

use crate::cell::rules::Label;
use crate::cell::rules::number::{self, Increments};
use crate::{Content, Entry, Hlc, Tallies};

/// The live dots of one cell.
pub type Cell<A> = DotFun<A, Entry<A>>;

/// One of the concurrent values of a cell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling<'a, A> {
    /// The value.
    pub value: Cow<'a, [u8]>,
    /// The dot of the write. If several writes have this value, the dot of the winning one.
    pub dot: &'a Dot<A>,
    /// The time of the write.
    pub at: Hlc,
}

/// Returns whether the cell's member, field or string exists, that is, whether it has an entry other than a reset.
#[must_use]
pub fn is_present<A>(cell: &Cell<A>) -> bool
where
    A: Actor,
{
    cell.iter().any(|(_, entry)| !matches!(entry.content, Content::Reset { .. }))
}

/// Returns a view of the cell as a counter.
#[must_use]
pub fn tallies<A: Actor>(cell: &Cell<A>) -> Tallies<A> {
    let live = cell.iter().filter_map(|(dot, entry)| match &entry.content {
        Content::Tally(tally) => Some((dot, tally)),
        _ => None,
    });
    Tallies::new(live, cell.iter().flat_map(|(_, entry)| entry.content.seen()))
}

/// Returns the distinct concurrent values, with the deterministic winner first. O(n log n).
///
/// The later value wins, by clock and then by dot. A value labelled [`Label::Greatest`], [`Label::Least`] or [`Label::Term`] comes last
/// if another with the same label beats it. Increments add to every [base](number::is_base); without a base they form a
/// value of their own. A [blind](Label::Blind) value precedes the values last written or incremented before it.
#[must_use]
pub fn siblings<A: Actor>(cell: &Cell<A>) -> Vec<Sibling<'_, A>> {
    let sibling = |(dot, entry)| Some(Sibling { value: Cow::Borrowed(number::value(dot, entry)?), dot, at: entry.at });
    let mut found: Vec<Sibling<'_, A>> = cell.iter().filter_map(sibling).collect();
    if found.len() == cell.len() && found.len() < 2 {
        return found;
    }
    sort_by_rank(cell, &mut found);
    let (blind, sighted): (Vec<_>, Vec<_>) = found.into_iter().partition(|it| has_label(cell, it, &Label::Blind));

    let mut all = Vec::with_capacity(cell.len());
    let mut blind = blind.into_iter().peekable();
    for (changed_at, sibling) in with_increments(cell, sighted) {
        while let Some(later) = blind.next_if(|blind| blind.at > changed_at) {
            all.push(later);
        }
        all.push(sibling);
    }
    all.extend(blind);
    drop_repeated(&mut all);
    all
}

fn has_label<A: Actor>(cell: &Cell<A>, sibling: &Sibling<'_, A>, label: &Label<A>) -> bool {
    cell.get(sibling.dot).is_some_and(|entry| label.is_on(sibling.dot, entry))
}

/// Puts the later values first, except those that another with the same label beats.
fn sort_by_rank<A: Actor>(cell: &Cell<A>, values: &mut [Sibling<'_, A>]) {
    let numbers_with = |label: Label<A>| {
        let labelled = values.iter().filter(move |it| has_label(cell, it, &label));
        labelled.filter_map(|it| parse_float(&it.value))
    };
    let greatest = numbers_with(Label::Greatest).reduce(f64::max);
    let least = numbers_with(Label::Least).reduce(f64::min);
    let term_of = |it: &Sibling<'_, A>| Label::term(it.dot, cell.get(it.dot)?);
    let last_term = values.iter().filter_map(term_of).max();

    values.sort_by_cached_key(|it| {
        let is_of_earlier_term = term_of(it).is_some_and(|term| Some(term) < last_term);
        let is_below_greatest = has_label(cell, it, &Label::Greatest) && parse_float(&it.value) < greatest;
        let is_above_least = has_label(cell, it, &Label::Least) && parse_float(&it.value) > least;
        (is_of_earlier_term, is_below_greatest || is_above_least, Reverse((it.at, it.dot)))
    });
}

/// Adds the cell's increments to its values, and returns each value with the time of its last change.
fn with_increments<'c, A: Actor>(cell: &'c Cell<A>, values: Vec<Sibling<'c, A>>) -> Vec<(Hlc, Sibling<'c, A>)> {
    let mut values: Vec<_> = values.into_iter().map(|value| (value.at, value)).collect();
    let increments = cell.iter().filter(|(dot, entry)| number::is_increment(dot, entry));
    let Some((incremented_at, dot)) = increments.map(|(dot, entry)| (entry.at, dot)).max() else { return values };

    let increments = Increments::of(cell);
    let mut has_base = false;
    for (changed_at, base) in &mut values {
        if number::parse(&base.value).is_none() {
            continue;
        }
        has_base = true;
        *changed_at = incremented_at.max(base.at);
        base.value = Cow::Owned(increments.added_to(&base.value));
    }
    if !has_base {
        let value = Cow::Owned(increments.added_to(b"0"));
        values.push((incremented_at, Sibling { value, dot, at: incremented_at }));
    }
    values
}

fn parse_float(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Keeps the first sibling with each value. O(n log n), because a client can create any number of siblings.
fn drop_repeated<A>(siblings: &mut Vec<Sibling<'_, A>>) {
    if siblings.len() < 2 {
        return;
    }
    let mut places: Vec<usize> = (0..siblings.len()).collect();
    places.sort_by_key(|place| (&siblings[*place].value, *place));
    let mut is_first = vec![true; siblings.len()];
    for two in places.windows(2).filter(|two| siblings[two[0]].value == siblings[two[1]].value) {
        is_first[two[1]] = false;
    }
    let mut is_first = is_first.into_iter();
    siblings.retain(|_| is_first.next().unwrap_or(true));
}

/// Returns the value of a plain read: the winning sibling.
#[must_use]
pub fn winner<A: Actor>(cell: &Cell<A>) -> Option<Cow<'_, [u8]>> {
    if let Some((_, Entry { content: Content::Value { bytes, .. }, .. })) = only(cell) {
        return Some(Cow::Borrowed(bytes));
    }
    if let Some(count) = whole_count(cell) {
        return Some(Cow::Owned(count.to_string().into_bytes()));
    }
    if let Some((_, Entry { content: Content::Tally(_), .. })) = only(cell) {
        return Some(Cow::Owned(crate::Decimal::text_of(tallies(cell).units()).into_bytes()));
    }
    siblings(cell).into_iter().next().map(|sibling| sibling.value)
}

/// Returns the value of a cell that has tallies, and at most one base without labels, if all are integers.
fn whole_count<A: Actor>(cell: &Cell<A>) -> Option<i64> {
    let mut base = None;
    let mut has_tally = false;
    for (dot, entry) in cell.iter() {
        match &entry.content {
            Content::Tally(_) => has_tally = true,
            Content::Value { bytes, .. } if base.is_none() && Label::all(dot, entry).next().is_none() => {
                base = Some(parse_integer(bytes)?);
            }
            _ => return None,
        }
    }
    if !has_tally {
        return None;
    }
    let sum = tallies(cell).value();
    let may_have_saturated = matches!(sum.whole(), i64::MIN | i64::MAX);
    if !sum.is_whole() || may_have_saturated {
        return None;
    }
    sum.whole().checked_add(base.unwrap_or(0))
}

/// Parses the winning value as an `f64`, including infinities and `NaN`. Returns `None` if it is missing or not a
/// number.
///
/// ```
/// # use crdt::{Content, Entry, Hlc, causal::Dot, reading};
/// let mut cell = reading::Cell::<&str>::default();
/// assert_eq!(reading::number(&cell), None);
/// let content = Content::Value { bytes: b"2.5".to_vec(), seen: Vec::new() };
/// cell.insert(Dot::new("a", 1), Entry { at: Hlc::default(), content });
/// assert_eq!(reading::number(&cell), Some(2.5));
/// ```
#[must_use]
pub fn number<A: Actor>(cell: &Cell<A>) -> Option<f64> {
    let text = winner(cell)?;
    match parse_integer(&text) {
        Some(integer) => Some(integer as f64),
        None => parse_float(&text),
    }
}

fn only<A: Actor>(cell: &Cell<A>) -> Option<(&Dot<A>, &Entry<A>)> {
    if cell.len() == 1 { cell.iter().next() } else { None }
}

/// Returns the greatest clock reading in the cell.
#[must_use]
pub fn latest<A: Actor>(cell: &Cell<A>) -> Hlc {
    cell.iter().map(|(_, entry)| entry.at).max().unwrap_or_default()
}

/// Parses a canonical decimal `i64`: no plus sign, leading zeros or spaces.
#[must_use]
pub fn parse_integer(bytes: &[u8]) -> Option<i64> {
    let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
    // Nineteen digits fit 64 bits.
    if !matches!(digits, [b'1'..=b'9', ..]) || digits.len() > 19 {
        return (bytes == b"0").then_some(0);
    }
    let mut magnitude = 0_u64;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        magnitude = 10 * magnitude + u64::from(digit - b'0');
    }
    if digits.len() < bytes.len() { 0_i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

#[cfg(test)]
mod tests {
    use super::parse_integer;

    #[test]
    fn parse_integer_accepts_only_the_canonical_form() {
        assert_eq!(parse_integer(b"-9223372036854775808"), Some(i64::MIN));
        assert_eq!(parse_integer(b"0"), Some(0));
        for not in ["", "-", "+1", "01", "-0", " 1", "1 ", "9223372036854775808", "1.0"] {
            assert_eq!(parse_integer(not.as_bytes()), None, "{not:?}");
        }
    }
}

//! Splits a counter into what each node has added.

use std::collections::BTreeMap;

use crdt::rules::{Label, number};
use crdt::{Content, Decimal, Mark, Tally};
use replica::{Cell, Dot};

/// The increments that one origin has added to a counter.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Term {
    pub(crate) amount: Vec<u8>,
    pub(crate) dots: Vec<Dot>,
}

/// Returns the terms by the name of their node. Those without one have lost their author, in a fold or a slot move.
pub(super) fn terms(cell: &Cell, node_of: &dyn Fn(&Dot) -> Option<String>) -> BTreeMap<Option<String>, Term> {
    let mut terms = BTreeMap::<Option<String>, Term>::new();
    let mut add = |node: Option<String>, amount: &[u8], dot: Option<&Dot>| {
        let term = terms.entry(node).or_default();
        term.amount = if term.amount.is_empty() { amount.to_vec() } else { number::sum(&[&term.amount, amount]) };
        term.dots.extend(dot);
    };
    for (dot, entry) in cell.iter() {
        let Content::Tally(tally) = &entry.content else { continue };
        let mark = last_mark(cell, dot, tally);
        if mark.upto >= dot.counter || has_later_tally(cell, dot, tally) {
            continue;
        }
        let total = tally.total.to_string();
        let cancelled = negated(mark.total);
        // A mark before the first dot of a run cancels nothing. It holds what a fold has taken from finished runs.
        if mark.upto >= tally.run {
            add(node_of(dot), &number::sum(&[total.as_bytes(), cancelled.as_bytes()]), Some(dot));
        } else {
            add(node_of(dot), total.as_bytes(), Some(dot));
            if mark.total != Decimal::default() {
                add(None, cancelled.as_bytes(), None);
            }
        }
    }
    for (dot, amount) in number::addends(cell) {
        let is_copy = cell.get(dot).is_some_and(|entry| Label::run(dot, entry).is_some());
        add(if is_copy { None } else { node_of(dot) }, amount, Some(dot));
    }
    terms
}

/// Returns the position up to which the run of a tally is cancelled.
fn last_mark(cell: &Cell, dot: &Dot, tally: &Tally) -> Mark {
    let first = Dot { counter: tally.run, ..*dot };
    let mut last = tally.reset;
    for seen in cell.iter().flat_map(|(_, entry)| entry.content.seen()) {
        if seen.run == first && seen.mark.upto > last.upto {
            last = seen.mark;
        }
    }
    last
}

/// Totals are cumulative, so only the latest tally of a run counts.
fn has_later_tally(cell: &Cell, dot: &Dot, tally: &Tally) -> bool {
    cell.iter().any(|(other, entry)| {
        let is_same_run = matches!(&entry.content, Content::Tally(later) if later.run == tally.run);
        is_same_run && other.actor == dot.actor && other.counter > dot.counter
    })
}

fn negated(amount: Decimal) -> String {
    let text = amount.to_string();
    text.strip_prefix('-').map_or_else(|| format!("-{text}"), str::to_owned)
}

#[cfg(test)]
mod tests {
    use crdt::rules::number;
    use crdt::{Content, Hlc, Mark, Seen, Tally, reading};
    use replica::{Actor, Cell, Dot, Entry, Incarnation, NodeId};

    use super::terms;

    fn dot(node: u128, counter: u64) -> Dot {
        Dot::new(Actor { node: NodeId(uuid::Uuid::from_u128(node)), incarnation: Incarnation(1) }, counter)
    }

    fn mark(upto: u64, total: i64) -> Mark {
        Mark { upto, total: total.into() }
    }

    fn cell_of(entries: Vec<(Dot, Content<Actor>)>) -> Cell {
        let mut cell = Cell::default();
        for (dot, content) in entries {
            cell.insert(dot, Entry { at: Hlc(1), content });
        }
        cell
    }

    fn name(dot: &Dot) -> Option<String> {
        Some(dot.actor.node.0.as_u128().to_string())
    }

    #[test]
    fn folded_increments_have_no_author() {
        let cell = cell_of(vec![
            (dot(1, 12), Content::Tally(Tally { run: 10, total: 3.into(), reset: Mark::default() })),
            (dot(1, 13), Content::Reset { seen: vec![Seen { run: dot(1, 10), mark: mark(1, -40) }] }),
        ]);
        let amounts: Vec<_> = terms(&cell, &name).into_iter().map(|(node, term)| (node, term.amount)).collect();
        assert_eq!(amounts, [(None, b"40".to_vec()), (Some("1".to_owned()), b"3".to_vec())]);
    }

    #[test]
    fn terms_add_up_to_the_value_whatever_was_reset_or_folded() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..2_000 {
            let mut entries = Vec::new();
            for _ in 0..rng.usize(1..5) {
                let node = rng.u128(..3);
                let reset = if rng.bool() { Mark::default() } else { mark(rng.u64(1..16), rng.i64(-9..9)) };
                let tally = Tally { run: 10, total: rng.i64(-99..99).into(), reset };
                entries.push((dot(node, rng.u64(10..15)), Content::Tally(tally)));
                let seen = vec![Seen { run: dot(rng.u128(..6), 10), mark: mark(rng.u64(1..16), rng.i64(-9..9)) }];
                entries.push((dot(9, rng.u64(1..99)), Content::Reset { seen }));
            }
            let cell = cell_of(entries);
            let terms = terms(&cell, &name);
            let amounts: Vec<&[u8]> = terms.values().map(|term| &term.amount[..]).collect();
            assert_eq!(number::sum(&amounts), reading::winner(&cell).unwrap().to_vec(), "{cell:?}");
        }
    }
}

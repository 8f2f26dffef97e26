//! Chooses the order that a sequence should have, and the shifts that give it that order.
//!
//! An element is named by its current index.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use causal::{Actor, Dot};

use crate::types::json::moves::graph::Dots;
use crate::types::json::reinsertions::Shifts;

/// Elements in an order that a replica has shown.
pub(super) type Chain = Vec<usize>;

/// Sorts `len` elements so that they agree with all chains, and else stay as they are. In a contradiction, `ours` win.
pub(super) fn merge_chains(len: usize, ours: &[Chain], theirs: &[Chain]) -> Chain {
    let mut is_ours = vec![false; len];
    for index in ours.iter().flatten() {
        is_ours[*index] = true;
    }
    // The sender's chains may hold elements that have only passed through its place, so they never order two of ours.
    let their_pairs =
        theirs.iter().flat_map(|chain| chain.windows(2)).filter(|pair| !is_ours[pair[0]] || !is_ours[pair[1]]);
    let mut successors = vec![Vec::new(); len];
    let mut blockers = vec![0_usize; len];
    for pair in ours.iter().flat_map(|chain| chain.windows(2)).chain(their_pairs) {
        successors[pair[0]].push(pair[1]);
        blockers[pair[1]] += 1;
    }
    let mut own = ours.iter().flatten().copied().peekable();
    let mut others = (0..len).filter(|index| !is_ours[*index]).peekable();

    let mut ready: BinaryHeap<_> = (0..len).filter(|index| blockers[*index] == 0).map(Reverse).collect();
    let mut is_placed = vec![false; len];
    let mut order = Chain::new();
    loop {
        let index = match ready.pop() {
            Some(Reverse(index)) => Some(index),
            // All that is left waits in a cycle.
            None => others.next_if(|other| own.peek().is_none_or(|own| other < own)).or_else(|| own.next()),
        };
        let Some(index) = index else { return order };
        if std::mem::replace(&mut is_placed[index], true) {
            continue;
        }
        order.push(index);
        for &next in &successors[index] {
            blockers[next] -= 1;
            if blockers[next] == 0 {
                ready.push(Reverse(next));
            }
        }
    }
}

/// Returns the shifts that put the visible elements in the order of these indexes. It prefers to shift those that are not
/// `shared` yet, because no other replica can have edited next to them.
pub(super) fn shifts_for<A: Actor>(visible: &[Dot<A>], order: &[usize], shared: &Dots<A>) -> Shifts<A> {
    let wanted: Vec<(usize, bool)> = order.iter().map(|index| (*index, !shared.contains(&visible[*index]))).collect();
    let mut fixed = wanted.iter().filter(|(_, is_new)| !is_new).map(|(index, _)| *index).peekable();
    let mut shifts = Shifts::new();
    let mut at_start = Vec::new();
    let mut leader = None;
    for &(index, is_new) in &wanted {
        let is_late = fixed.next_if(|_| !is_new).is_none() && fixed.peek().is_some_and(|next| index > *next);
        match leader {
            _ if !is_late && leader < Some(index) => leader = Some(index),
            Some(leader) => shifts.entry(visible[leader].clone()).or_default().push(visible[index].clone()),
            None => at_start.push(visible[index].clone()),
        }
    }
    // A shift needs an element to go behind. So one that belongs at the start stays, and all before it go behind it.
    let Some((first, rest)) = at_start.split_first() else { return shifts };
    let shifted: Dots<A> = shifts.values().flatten().chain(rest).cloned().collect();
    let mut behind = rest.to_vec();
    for dot in visible.iter().take_while(|dot| *dot != first).filter(|dot| !shifted.contains(dot)) {
        behind.push(dot.clone());
        behind.extend(shifts.remove(dot).unwrap_or_default());
    }
    shifts.insert(first.clone(), behind);
    shifts
}

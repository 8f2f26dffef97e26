//! The moves of one edit, each from where a value was before the edit to where it is afterwards.
//!
//! An edit may move a value twice, move the container that it has just put it in, or take a part out of a copy. Its notes then
//! name dots and places that existed only between two steps, and an undo cannot use those.

use std::collections::BTreeMap;

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::DotStore as _;
use crate::kernel::renaming::{Derivation, Pairs, Renaming, after, push_pair};
use crate::kernel::repair::{Address, renamed};
use crate::kernel::undo::Renames;
use crate::types::json::Json;
use crate::types::json::notes::Kind;

#[derive(Clone)]
pub(super) struct NetMove<A> {
    pub(super) source: Address<A>,
    pub(super) target: Address<A>,
    pub(super) at: Hlc,
    /// With `pairs`, it gives the names at the target of the dots at the source.
    pub(super) key: u64,
    pub(super) pairs: Pairs<A>,
    /// The dots that it has taken, each with its copy. A dot has none if a later step has removed that.
    pub(super) copies: BTreeMap<Dot<A>, Option<Dot<A>>>,
}

impl<A: Actor> NetMove<A> {
    pub(super) fn renaming(&self, derivation: Derivation<A>) -> Renaming<A> {
        Renaming::new(&self.pairs, Some((derivation, self.key)))
    }

    pub(super) fn inverse_pairs(&self) -> Pairs<A> {
        self.pairs.iter().map(|(old, len, new)| (new.clone(), *len, old.clone())).collect()
    }

    /// Appends a later move of the value, or of a container around it.
    fn continue_with(&mut self, next: &Self, renaming: &Renaming<A>) {
        let inner = renamed(&self.target[next.source.len()..], renaming);
        self.target = [next.target.clone(), inner].concat();
        self.at = self.at.max(next.at);
        self.key ^= next.key;
        for (old, len, copy) in std::mem::take(&mut self.pairs) {
            for (piece, len, new) in renaming.pieces(&copy, len) {
                if renaming.listed(&piece).is_some() {
                    push_pair(&mut self.pairs, after(&old, piece.counter - copy.counter), len, new);
                }
            }
        }
    }

    /// Returns the move of only that part of the value which is at an address now. It has no copies yet.
    fn part_at(&self, address: &Address<A>, derivation: Derivation<A>) -> Option<Self> {
        let back = Renaming::new(&self.inverse_pairs(), Some((derivation, self.key)));
        let inner = renamed(address.strip_prefix(&self.target[..])?, &back);
        let source = [self.source.clone(), inner].concat();
        Some(Self { source, target: address.clone(), pairs: self.pairs.clone(), copies: BTreeMap::new(), ..*self })
    }
}

/// Returns the single moves of an edit in the order of its steps, each with the dots that it has taken.
fn single_moves<A: Actor>(added: &Json<A>) -> Vec<(NetMove<A>, CausalContext<A>)> {
    let mut departures = BTreeMap::new();
    let mut targets = BTreeMap::new();
    added.each_open_place(&mut |address, place, _| {
        for (_, note) in place.notes(&[Kind::Moved, Kind::Arrived]) {
            if note.kind == Kind::Moved {
                departures.insert(note.id.clone(), (address.to_vec(), note));
            } else {
                targets.insert(note.id, address.to_vec());
            }
        }
    });
    let mut moves = Vec::new();
    for (id, (source, note)) in departures {
        let Some(target) = targets.remove(&id) else { continue };
        let copies = BTreeMap::new();
        moves.push((NetMove { source, target, at: note.at, key: note.key, pairs: note.pairs, copies }, note.dots));
    }
    moves
}

/// Returns the net moves of an edit. That of a value which the edit has written itself has no copies.
pub(super) fn net_moves<A: Actor>(
    [added, removed]: [&Json<A>; 2],
    renames: &Renames<A>,
    derivation: Derivation<A>,
) -> Vec<NetMove<A>> {
    let steps = single_moves(added);
    if steps.is_empty() {
        return Vec::new();
    }
    let originals = removed.dots();
    let mut written = added.dots();
    steps.iter().for_each(|(_, taken)| written.union(&taken.minus(&originals)));

    let mut moves = Vec::<NetMove<A>>::new();
    // For each copy so far: the index of its move, and its original.
    let mut origins = BTreeMap::<Dot<A>, (usize, Dot<A>)>::new();
    for (step, taken) in steps {
        let renaming = step.renaming(derivation);
        // The taken dots with their originals, by the move that has brought them to this step's source.
        let mut groups = BTreeMap::<Option<usize>, Vec<[Dot<A>; 2]>>::new();
        for dot in taken.dots() {
            if let Some((earlier, original)) = origins.remove(&dot) {
                moves[earlier].copies.remove(&original);
                groups.entry(Some(earlier)).or_default().push([original, dot]);
            } else if originals.contains(&dot) {
                groups.entry(None).or_default().push([dot.clone(), dot]);
            }
        }
        if groups.is_empty() {
            moves.push(step.clone());
        }
        for (earlier, dots) in groups {
            let mut index = moves.len();
            match earlier {
                None => moves.push(step.clone()),
                Some(earlier) if moves[earlier].target.starts_with(&step.source) => index = earlier,
                Some(earlier) => moves.extend(moves[earlier].part_at(&step.source, derivation)),
            }
            let Some(net) = moves.get_mut(index) else { continue };
            if earlier.is_some() {
                net.continue_with(&step, &renaming);
            }
            for [original, dot] in dots {
                // An undo gives an element its old id back, and makes it present by a later name of that.
                let names = renames.names(&renaming.dot(&dot), 1);
                let copy = names.into_iter().map(|(name, _)| name).find(|name| written.contains(name));
                origins.extend(copy.clone().map(|copy| (copy, (index, original.clone()))));
                net.copies.insert(original, copy);
            }
        }
    }
    moves
}

//! Keeps concurrent insertions in the order in which they showed before a move.
//!
//! Say that Bob and Cleo both append to a card, and see each other's words, while Ann moves the card. Only their dots order
//! those words, and the copies that follow the move have other dots. So a replica notes its order before it merges the move. If
//! the copies are in another, it [inserts them again](crate::types::json::reinsertions).

use causal::{Actor, Dot};

use crate::kernel::repair::{Address, Findings, Link};
use crate::types::json::Json;
use crate::types::json::moves::graph::{Dots, Move, Moves};
use crate::types::json::reinsertions::{Originals, Shifts};
use crate::{Edit, Error};

impl<A: Actor> Json<A> {
    /// Notes the order of each text and array in this value, which is at an address.
    pub(crate) fn note_orders(&self, address: &[Link<A>], findings: &mut Findings<A>) {
        self.each_open_place(&mut |inner, place, _| {
            let shown = place.entries().into_iter().filter(|it| it.is_live && !findings.unshown.contains(&it.dot));
            let dots: Vec<Dot<A>> = shown.map(|entry| entry.dot).collect();
            if dots.len() > 1 {
                findings.orders.push(([address, inner].concat(), dots));
            }
        });
    }

    /// Returns the shifts that put the visible ones of these characters or slots in this order. It prefers to shift those that
    /// have just `followed` here, because no other replica has shown them yet.
    fn shifts_for(&self, order: &[Dot<A>], followed: &Dots<A>) -> Shifts<A> {
        let visible: Vec<Dot<A>> = self.entries().into_iter().filter(|it| it.is_live).map(|it| it.dot).collect();
        // Another replica may have inserted some of them again.
        let originals = Originals::new(&self.reinsertions());
        let indexes =
            crate::btree::collect(visible.iter().enumerate().map(|(index, dot)| (originals.of(dot).clone(), index)));
        let mut wanted = Vec::new();
        for dot in order {
            wanted.extend(indexes.get(originals.of(dot)).map(|index| (*index, followed.contains(dot))));
        }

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
}

impl<A: Actor> Moves<'_, A> {
    pub(crate) fn restore_order(
        &self,
        root: &mut Edit<'_, Json<A>>,
        findings: &mut Findings<A>,
    ) -> Result<bool, Error<A>> {
        for index in (0..findings.orders.len()).rev() {
            let (address, dots) = findings.orders[index].clone();
            let (address, dots) = self.follow_sequence(address, dots);
            let Some(place) = self.state.place_at(&address).filter(|place| place.has_atoms()) else { continue };
            // Each order is restored once, since two may contradict each other.
            findings.orders.remove(index);
            let shifts = place.shifts_for(&dots, &findings.followed);
            if place.can_shift(&shifts) {
                root.at_address(&address, &mut |sequence| sequence.shift(place, &shifts))?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the place and the names that the elements of a sequence have now.
    fn follow_sequence(&self, mut address: Address<A>, mut dots: Vec<Dot<A>>) -> (Address<A>, Vec<Dot<A>>) {
        for _ in &self.all {
            // A move never vacates a member.
            let has_taken = |it: &&Move<A>| dots.iter().any(|dot| it.carried.contains(dot));
            let Some(next) = self.next_move(&address).or_else(|| self.around(&address).into_iter().find(has_taken))
            else {
                break;
            };
            let Some(image) = self.image(&address, next).filter(|image| image.len() <= crate::MAX_DEPTH.into()) else {
                break;
            };
            let renaming = self.renaming(next);
            address = image;
            dots = dots.iter().map(|dot| renaming.dot(dot)).collect();
        }
        (address, dots)
    }
}

//! [`Flat`], a container and all inside it as one string of bytes.
//!
//! Most of a document is written once and never meets a concurrent edit. As [`Fields`] it would take some hundred bytes for
//! each value. A container can be flat if it has no conflict, counter or note inside, and each of its arrays and texts was only
//! appended to, by one actor. Either all of it is live, or it was removed whole and holds only the tombstones.
//!
//! A flat value means exactly the fields that it [unpacks](Flat::unpack) to, and is stored and sent as they are.
//!
//! ```text
//! value = scalar | string | container atom * atoms, contents
//! contents of an object = (key, value) * len
//!          of an array  = slot * len, value * len        without the values if it was removed
//!          of a text    = characters
//! ```

mod fill;
mod stream;
#[cfg(test)]
mod tests;
mod tokens;
mod unpack;
mod value;

use std::sync::OnceLock;

use causal::{Actor, CausalContext, Dot, Hlc, Run};
use smallvec::SmallVec;

use crate::kernel::runs::{VisitRun, overlap};
use crate::sequence::seq::appended::Role;
use crate::types::json::atom::Atom;
use crate::types::json::flat::tokens::{Cursor, Token};
use crate::types::json::store::Fields;

pub(super) struct Flat<A: Actor> {
    actors: SmallVec<[A; 1]>,
    bytes: Box<[u8]>,
    role: Role,
    latest: Hlc,
    /// Whether it is live, and not only tombstones.
    is_live: bool,
    /// In an edit's delta: whether the edit needs everything under this place.
    is_listed: bool,
    /// Its fields, once a reference into it has been taken.
    unpacked: OnceLock<Box<Fields<A>>>,
}

impl<A: Actor> Clone for Flat<A> {
    fn clone(&self) -> Self {
        self.copy_as(self.role, self.is_listed)
    }
}

impl<A: Actor> Flat<A> {
    pub(super) fn copy_as(&self, role: Role, is_listed: bool) -> Self {
        let (actors, bytes) = (self.actors.clone(), self.bytes.clone());
        Self { actors, bytes, role, latest: self.latest, is_live: self.is_live, is_listed, unpacked: OnceLock::new() }
    }

    fn cursor(&self) -> Cursor<'_, A> {
        Cursor::new(&self.actors, &self.bytes)
    }

    pub(super) fn is_live(&self) -> bool {
        self.is_live
    }

    /// Returns whether it is a part of a state. In a delta, the elements of arrays and texts have no positions yet.
    pub(super) fn is_in_state(&self) -> bool {
        self.role == Role::State
    }

    pub(super) fn kind(&self) -> Option<&'static Atom> {
        match self.cursor().next() {
            Some(Token::Container(head)) if self.is_live => Some(head.kind.atom()),
            _ => None,
        }
    }

    /// Returns the fields, and keeps them.
    pub(super) fn fields(&self) -> &Fields<A> {
        self.unpacked.get_or_init(|| Box::new(self.unpack()))
    }

    pub(super) fn kept_fields(&self) -> Option<&Fields<A>> {
        self.unpacked.get().map(|fields| &**fields)
    }

    pub(super) fn take_fields(&mut self) -> Fields<A> {
        self.unpacked.take().map_or_else(|| self.unpack(), |fields| *fields)
    }

    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(super) fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Visits all dots, live or of tombstones. Consecutive ones come as one run.
    pub(super) fn each_run(&self, visit: &mut VisitRun<'_, A>) {
        let (mut cursor, mut pending) = (self.cursor(), None::<(&A, Run)>);
        while let Some(token) = cursor.next() {
            let (first, last) = match token {
                Token::Key(_) | Token::Container(_) => continue,
                // A live element is present by the dot before its slot.
                Token::Slot if self.is_live => (cursor.counter - 1, cursor.counter),
                Token::Characters(len, _) => (cursor.counter, cursor.counter + len - 1),
                _ => (cursor.counter, cursor.counter),
            };
            match &mut pending {
                Some((actor, run)) if run.last + 1 == first && *actor == cursor.actor() => run.last = last,
                _ => {
                    if let Some((actor, run)) = pending.replace((cursor.actor(), Run { first, last })) {
                        visit(actor, run);
                    }
                }
            }
        }
        if let Some((actor, run)) = pending {
            visit(actor, run);
        }
    }

    pub(super) fn each_dot(&self, visit: &mut dyn FnMut(&Dot<A>)) {
        if self.is_live {
            self.each_run(&mut |actor, run| {
                (run.first..=run.last).for_each(|counter| visit(&Dot { actor: actor.clone(), counter }));
            });
        }
    }

    /// Returns whether a context has all of its dots, and whether it has any.
    pub(super) fn overlap(&self, context: &CausalContext<A>) -> (bool, bool) {
        if self.actors.iter().all(|actor| context.of(actor).is_none()) {
            return (false, false);
        }
        let (mut has_all, mut has_any) = (true, false);
        self.each_run(&mut |actor, run| {
            let (all, any) = overlap(context, actor, run);
            has_all &= all;
            has_any |= any;
        });
        (has_all, has_any)
    }

    pub(super) fn is_outside(&self, context: &CausalContext<A>) -> bool {
        !self.overlap(context).1
    }

    pub(super) fn latest(&self) -> Hlc {
        self.latest
    }

    /// Returns whether both have the same dots at the same places, with the same values.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.bytes == other.bytes && self.actors == other.actors
    }
}

//! Known fields that hold something undecodable outside a register, a set or a `Map`, such as an element of a sequence.
//!
//! Such a field is kept whole among the [`Unknown`] ones. Two stores must have it in the same form to merge, so the one that
//! still has it with its type is decoded again.

use std::borrow::Cow;

use causal::{ActorBytes, CausalContext};

use crate::bytes::tagged::{FieldId, decode_again};
use crate::kernel::runs::VisitRun;
use crate::{DotStore as _, Edit, Error, StoreBytes, Unknown};

impl<A: ActorBytes> Unknown<A> {
    fn undecodable_ids(&self) -> impl Iterator<Item = &FieldId> {
        self.iter().map(|(id, _)| id).filter(|id| id.is_undecodable)
    }

    fn undecodable_dots(&self) -> CausalContext<A> {
        let mut dots = CausalContext::new();
        self.iter().filter(|(id, _)| id.is_undecodable).for_each(|(_, any)| dots.union(&any.dots()));
        dots
    }

    /// Returns a struct, whose unknown fields these are, in the form that it needs to meet another.
    fn aligned<'s, S: StoreBytes<Actor = A>>(&self, store: &'s S, other: &Self, is_delta: bool) -> Cow<'s, S> {
        if other.undecodable_ids().all(|id| self.get(id).is_some()) {
            return Cow::Borrowed(store);
        }
        let ids = self.undecodable_ids().chain(other.undecodable_ids()).cloned().collect();
        decode_again(store, is_delta, ids).map_or(Cow::Borrowed(store), Cow::Owned)
    }

    /// Merges two derived structs with `join`. `unknown` returns their unknown fields.
    #[doc(hidden)]
    pub fn join_structs<S: StoreBytes<Actor = A>>(
        ours: &mut S,
        is_delta: bool,
        theirs: &S,
        unknown: fn(&S) -> &Self,
        join: impl FnOnce(&mut S, &S),
    ) {
        if unknown(ours).undecodable_ids().chain(unknown(theirs).undecodable_ids()).next().is_none() {
            return join(ours, theirs);
        }
        let before = unknown(ours).undecodable_dots();
        let theirs = unknown(theirs).aligned(theirs, unknown(ours), true);
        if let Cow::Owned(aligned) = unknown(ours).aligned(ours, unknown(&theirs), is_delta) {
            *ours = aligned;
        }
        join(ours, &theirs);
        // The value that could not be decoded may be gone now.
        if !is_delta
            && unknown(ours).undecodable_dots() != before
            && let Some(decoded) = decode_again(ours, false, Vec::new())
        {
            *ours = decoded;
        }
    }

    /// Compares the places of the dots of two derived structs with `each_stray`.
    #[doc(hidden)]
    pub fn compare_structs<S: StoreBytes<Actor = A>>(
        [ours, theirs]: [&S; 2],
        unknown: fn(&S) -> &Self,
        visit: &mut VisitRun<'_, A>,
        each_stray: impl FnOnce(&S, &S, &mut VisitRun<'_, A>),
    ) {
        let ours = unknown(ours).aligned(ours, unknown(theirs), true);
        each_stray(&ours, &unknown(theirs).aligned(theirs, unknown(&ours), true), visit);
    }

    /// Fails an edit that enters a field which is undecodable, because its author would not see what it writes.
    #[doc(hidden)]
    pub fn guard<S: StoreBytes<Actor = A>>(place: &mut Edit<'_, S>, unknown: fn(&S) -> &Self, name: &str) {
        let mut ids = place.base.into_iter().flat_map(|base| unknown(base).undecodable_ids());
        if ids.any(|id| *id.name == *name.as_bytes()) {
            let why = format!("`{name}` holds a value of another version of the app, so this one cannot edit it");
            place.session.partial_error = Some(Error::Records(why));
        }
    }
}

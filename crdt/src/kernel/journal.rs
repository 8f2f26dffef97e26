//! [`Journal`], a replica's memory of the moves and removals of JSON elements that it has merged.
//!
//! A removal drops the contents of an element from the state. A concurrent edit or an undo may bring the element back, so the
//! journal keeps them until the next repair, or for as long as the undo history reaches back. An undo also needs the moves
//! since its edit, to find the places and names that the edit's writes have now. None of this is stored or sent.
#![cfg_attr(not(feature = "json"), expect(dead_code, reason = "only JSON values move"))]

use std::collections::VecDeque;
use std::sync::Arc;

use causal::{Actor, CausalContext, Dot};

use crate::btree::BTreeMap;
use crate::kernel::renaming::Pairs;
use crate::kernel::repair::Address;

/// The type whose elements move implements this for every actor. The kernel only keeps such values, and never reads them.
pub(crate) trait Journaled {
    type Contents: Clone + Default;
}

#[cfg(not(feature = "json"))]
impl<A: Actor> Journaled for A {
    type Contents = std::marker::PhantomData<A>;
}

type Contents<A> = <A as Journaled>::Contents;

/// The number of later entries after which an element that another replica has removed is forgotten.
const MAX_AGE_OF_REMOVAL: u64 = 4_096;
/// An own removal stays at least so long, even if it is undone. Concurrent erasures in its element still use the former names.
const MIN_AGE_OF_OWN_REMOVAL: u64 = 64;
/// The number of later entries after which the address of a removed record is forgotten. It serves edits that were under way.
const MAX_AGE_OF_ADDRESS: u64 = 64;
/// The number of later entries after which an edit can no longer be undone.
pub(crate) const MAX_AGE_OF_EDIT: u64 = 100_000;

#[derive(Clone, Debug)]
pub(crate) struct Journal<A: Actor> {
    /// The number of the next entry.
    pub(crate) next: u64,
    /// The first entry that the undo history needs, if there is a history.
    pub(crate) needed_from: Option<u64>,
    /// By ascending number.
    pub(crate) moves: VecDeque<LoggedMove<A>>,
    pub(crate) removed: BTreeMap<Address<A>, Removed<A>>,
    /// The records that were removed from objects. Their addresses stay longer than their contents.
    pub(crate) records: BTreeMap<Address<A>, Removed<A>>,
    /// The dots that edits have erased since. If an element comes back with one, a repair erases its copy.
    pub(crate) erased: CausalContext<A>,
    /// Likewise the dots that have gone together with a whole element, inside a value that was copied.
    pub(crate) dropped: CausalContext<A>,
    /// The values of `next` and `needed_from` at the last trim.
    trimmed_at: (u64, Option<u64>),
}

#[derive(Clone, Debug)]
pub(crate) struct LoggedMove<A: Actor> {
    pub(crate) number: u64,
    /// The number of the last move that had left when this one arrived. Two values that swap places both leave first.
    pub(crate) arrives_after: u64,
    /// A dot of the JSON value in which it was made. An object may hold several such values.
    pub(crate) root: Option<Dot<A>>,
    pub(crate) source: Address<A>,
    pub(crate) target: Address<A>,
    pub(crate) taken: CausalContext<A>,
    pub(crate) names: Pairs<A>,
    pub(crate) key: u64,
    pub(crate) is_of_removed: bool,
    /// For a move of this replica: the source before its edit, which may go on to remove the value or a part of it.
    pub(crate) before: Option<Contents<A>>,
}

/// An element as it was before its removal.
#[derive(Clone, Debug)]
pub(crate) struct Removed<A: Actor> {
    pub(crate) number: u64,
    pub(crate) is_own: bool,
    /// Whether it is the element, and not only edits that had come to its place.
    pub(crate) is_whole: bool,
    /// For a record in an object: whether edits may have come that `contents` lacks. It then takes no later ones.
    pub(crate) has_missed_edits: bool,
    /// The rank of its last move.
    pub(crate) rank: u64,
    pub(crate) contents: Contents<A>,
    /// The dots of `contents` that are no part of it.
    pub(crate) omitted: CausalContext<A>,
    /// The dots of `contents` that come from an earlier removal. The element has come back with them, so they may have been erased.
    pub(crate) outdated: CausalContext<A>,
    /// The dots that its removals have dropped, and its id.
    pub(crate) dropped: CausalContext<A>,
    /// The context that goes with `contents`: any of these dots that it lacks was erased in it. The elements of one
    /// removal share it.
    pub(crate) seen: Arc<CausalContext<A>>,
}

impl<A: Actor> Removed<A> {
    fn forget_contents(&mut self) {
        self.is_whole = false;
        std::mem::take(&mut self.contents);
        self.omitted = CausalContext::new();
        self.seen = Arc::default();
    }
}

impl<A: Actor> Default for Journal<A> {
    fn default() -> Self {
        Self {
            next: 0,
            needed_from: None,
            moves: VecDeque::new(),
            removed: BTreeMap::new(),
            records: BTreeMap::new(),
            erased: CausalContext::new(),
            dropped: CausalContext::new(),
            trimmed_at: (0, None),
        }
    }
}

impl<A: Actor> Journal<A> {
    pub(crate) fn new_number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Forgets what the undo history does not need. No repair may be due.
    pub(crate) fn trim(&mut self) {
        self.forget_before(self.needed_from.unwrap_or(self.next));
    }

    /// Bounds the journal of a replica whose owner never repairs it. No repair may be due.
    pub(crate) fn trim_if_long(&mut self) {
        if self.next > self.trimmed_at.0 + MAX_AGE_OF_REMOVAL {
            self.forget_before(0);
        }
    }

    fn forget_before(&mut self, first: u64) {
        let now = (self.next, Some(first));
        if std::mem::replace(&mut self.trimmed_at, now) == now {
            return;
        }
        let first_foreign = first.max(self.next.saturating_sub(MAX_AGE_OF_REMOVAL));
        let has_history = self.needed_from.is_some();
        let recent = self.next.saturating_sub(MIN_AGE_OF_OWN_REMOVAL);
        let is_needed = |it: &Removed<A>| {
            if it.is_own {
                it.number >= first || (has_history && it.number >= recent)
            } else {
                it.number >= first_foreign
            }
        };
        crate::btree::retain(&mut self.removed, &mut |_, it| is_needed(it));
        let first_address = self.next.saturating_sub(MAX_AGE_OF_ADDRESS);
        crate::btree::retain(&mut self.records, &mut |_, it| {
            if !is_needed(it) {
                it.forget_contents();
            }
            it.is_whole || it.number >= first_address
        });
        if self.removed.is_empty() {
            (self.erased, self.dropped) = Default::default();
        }
        while self.moves.front().is_some_and(|it| it.number < first) {
            self.moves.pop_front();
        }
    }

    /// Returns whether it has each removed element and record whose contents another journal has.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn has_removals_of(&self, other: &Self) -> bool {
        for (ours, theirs) in [(&self.removed, &other.removed), (&self.records, &other.records)] {
            for (address, removed) in theirs {
                if removed.is_whole && !ours.get(address).is_some_and(|own| own.is_whole) {
                    return false;
                }
            }
        }
        true
    }

    /// Forgets the moves of a draft, which began at this number.
    pub(crate) fn rewind(&mut self, next: u64) {
        self.moves.truncate(self.moves.partition_point(|it| it.number < next));
        self.next = next;
    }
}

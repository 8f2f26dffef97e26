//! Repairs: the edits by which a replica completes a merge.
//!
//! A merge keeps every concurrent write at the place where it was made. If that place has moved, or the write overlaps
//! another, a further edit must follow. Some of the facts that it needs are gone after the merge, so a store *observes* each
//! delta before it merges it. Any number of replicas may make the same repair.
#![cfg_attr(not(feature = "json"), expect(dead_code, reason = "only JSON values need repairs"))]

use std::cell::OnceCell;

use causal::{Actor, CausalContext, Dot};

use crate::kernel::journal::Journal;
use crate::kernel::member_name::MemberName;
use crate::kernel::renaming::Renaming;
use crate::kernel::session::Session;
use crate::{Delta, DotStore, State};

/// One step from a value to a member or an element. Unlike an index, it stays valid.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Link<A> {
    Key(MemberName),
    Item(Dot<A>),
}

/// The way from the root to a place, whether or not that shows.
pub(crate) type Address<A> = Vec<Link<A>>;

/// A delta that is about to be merged.
pub struct Merge<'m, A> {
    /// The contexts of the state and of the delta.
    pub(crate) own: &'m CausalContext<A>,
    pub(crate) theirs: &'m CausalContext<A>,
    /// Whether the delta names every place that it changes.
    pub(crate) is_named: bool,
    /// Whether the dots that it removes were all removed by replicas that had only its own context.
    pub(crate) is_exact: bool,
    /// Whether the replica has made it on this state. Then only the journal needs to know.
    pub(crate) is_own_edit: bool,
    /// At a node: the time of the change that holds the delta.
    pub(crate) change_ms: Option<u64>,
    /// At a node: the [basis](crate::types::json::observe::basis) that is stored with that change.
    pub(crate) basis: Option<CausalContext<A>>,
    live: &'m dyn Fn() -> CausalContext<A>,
    gone: OnceCell<CausalContext<A>>,
}

impl<A> std::fmt::Debug for Merge<'_, A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Merge").finish_non_exhaustive()
    }
}

impl<A: Actor> Merge<'_, A> {
    /// Returns the dots that the delta removes.
    pub(crate) fn gone(&self) -> &CausalContext<A> {
        self.gone.get_or_init(|| self.theirs.minus(&(self.live)()))
    }
}

/// One step of a repair.
pub struct Repair<'r, A: Actor> {
    /// The context of the state.
    pub(crate) seen: &'r CausalContext<A>,
    pub(crate) findings: &'r mut Findings<A>,
    pub(crate) session: &'r mut Session<A>,
}

impl<A: Actor> std::fmt::Debug for Repair<'_, A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Repair").finish_non_exhaustive()
    }
}

/// A value as a replica had it before a merge changed its meaning.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Version<A> {
    pub(crate) address: Address<A>,
    /// A dot at that address. An object may hold several values that have one.
    pub(crate) witness: Dot<A>,
    /// The key of the write that it conflicts with, or 0.
    pub(crate) cause: u64,
    /// The dots of the edits that the other side had not seen.
    pub(crate) edits: CausalContext<A>,
    /// `None` if the replica has only the edits. They are read after the merge, since insertions have no positions before.
    pub(crate) value: Option<Vec<u8>>,
}

/// The dots of a state at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot<A> {
    pub(crate) seen: CausalContext<A>,
    pub(crate) live: CausalContext<A>,
}

impl<A: Actor> Snapshot<A> {
    pub(crate) fn of<S: DotStore<Actor = A>>(state: &State<S>) -> Self {
        Self { seen: state.context().clone(), live: state.dots() }
    }
}

/// The facts that merges have revealed since the last repair.
#[derive(Clone, Debug)]
pub struct Findings<A: Actor> {
    /// Whether a repair may be needed.
    pub(crate) is_due: bool,
    /// The dots that were removed while another replica copied them.
    pub(crate) removed: CausalContext<A>,
    /// The elements that were removed while they moved.
    pub(crate) removed_elements: Vec<Address<A>>,
    /// The sources of moves that were in an element when that was removed.
    pub(crate) emptied: Vec<Address<A>>,
    /// The dots that runs of migrations have read and removed.
    pub(crate) migrated: CausalContext<A>,
    /// The results of migrations that the next delta removes, although they have been edited.
    pub(crate) edited_losers: CausalContext<A>,
    pub(crate) journal: Journal<A>,
    /// For each move: the dots at its source that it had not seen.
    pub(crate) unseen: Vec<(Dot<A>, CausalContext<A>)>,
    /// For each move: the dots that were at its destination.
    pub(crate) displaced: Vec<(Dot<A>, CausalContext<A>)>,
    pub(crate) versions: Vec<Version<A>>,
    /// The state before the merge that has made a repair due, and before the first step of that repair.
    pub(crate) before: Option<Snapshot<A>>,
    pub(crate) merged: Option<Snapshot<A>>,
    /// The dots that have arrived since the last repair, so that no user has seen them here.
    pub(crate) unshown: CausalContext<A>,
    /// The texts and arrays whose order this repair has restored.
    pub(crate) ordered: Vec<Address<A>>,
    /// See [`Merge::change_ms`] and [`Merge::basis`]. They hold for the next delta alone.
    pub(crate) change_ms: Option<u64>,
    pub(crate) basis: Option<CausalContext<A>>,
}

impl<A: Actor> Default for Findings<A> {
    fn default() -> Self {
        Self {
            is_due: false,
            removed: CausalContext::new(),
            removed_elements: Vec::new(),
            emptied: Vec::new(),
            migrated: CausalContext::new(),
            edited_losers: CausalContext::new(),
            journal: Journal::default(),
            unseen: Vec::new(),
            displaced: Vec::new(),
            versions: Vec::new(),
            before: None,
            merged: None,
            ordered: Vec::new(),
            unshown: CausalContext::new(),
            change_ms: None,
            basis: None,
        }
    }
}

impl<A: Actor> Findings<A> {
    /// Observes a delta before a state merges it.
    pub(crate) fn observe<S: DotStore<Actor = A>>(&mut self, state: &State<S>, delta: &Delta<S>) {
        self.observe_store(state, (delta.touched(), delta.context()), [delta.is_named(); 2]);
    }

    /// Writes an edit to the journal before the state on which it was made merges it.
    pub(crate) fn observe_own<S: DotStore<Actor = A>>(&mut self, state: &State<S>, delta: &Delta<S>) {
        let merge = Merge {
            own: state.context(),
            theirs: delta.context(),
            is_named: true,
            is_exact: true,
            is_own_edit: true,
            change_ms: None,
            basis: None,
            live: &|| delta.touched().dots(),
            gone: OnceCell::new(),
        };
        state.observe(delta.touched(), &merge, self);
    }

    /// Makes the next repair remove the copies that moves have made of these dots.
    pub(crate) fn remove_copies_of(&mut self, dots: &CausalContext<A>) {
        self.removed.union(dots);
        self.is_due |= !dots.is_empty();
    }

    /// Adds the edits that moves and sets had not seen, from a replica that has merged the same changes in another order.
    /// An edit that is merged after such a change looks like a later one, so only the other order may have revealed it.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn add_unseen_edits(&mut self, other: Self) {
        self.is_due |= other.is_due;
        for (ours, theirs) in [(&mut self.unseen, other.unseen), (&mut self.displaced, other.displaced)] {
            for edits in theirs {
                if !ours.contains(&edits) {
                    ours.push(edits);
                }
            }
        }
        for version in other.versions {
            if !self.versions.contains(&version) {
                self.versions.push(version);
            }
        }
    }

    /// Forgets all that only a repair needs.
    pub(crate) fn finish(&mut self) {
        if self.is_due {
            if !self.journal.removed.is_empty() {
                self.journal.erased.union(&self.removed);
            }
            *self = Self { journal: std::mem::take(&mut self.journal), ..Self::default() };
        }
        self.unshown = CausalContext::new();
        self.journal.trim();
    }

    /// Observes a whole state before another merges it.
    pub(crate) fn observe_state<S: DotStore<Actor = A>>(&mut self, state: &State<S>, other: &State<S>) {
        self.observe_store(state, (other, other.context()), [false, true]);
    }

    fn observe_store<S: DotStore<Actor = A>>(
        &mut self,
        state: &State<S>,
        (store, theirs): (&S, &CausalContext<A>),
        [is_named, is_exact]: [bool; 2],
    ) {
        let merge = Merge {
            own: state.context(),
            theirs,
            is_named,
            is_exact,
            is_own_edit: false,
            change_ms: self.change_ms.take(),
            basis: self.basis.take(),
            live: &|| store.dots(),
            gone: OnceCell::new(),
        };
        let was_due = self.is_due;
        if !was_due {
            self.journal.trim_if_long();
        }
        state.observe(store, &merge, self);
        if self.is_due && !was_due && !merge.own.is_empty() {
            self.before = Some(Snapshot::of(state));
        }
    }

    /// Follows a rebase, which has given the replica's own edits new dots.
    #[cfg(feature = "hub")]
    pub(crate) fn rename(&mut self, renaming: &Renaming<A>) {
        self.unseen
            .iter_mut()
            .chain(&mut self.displaced)
            .for_each(|(id, dots)| (*id, *dots) = (renaming.dot(id), renaming.dots(dots)));
        for address in self.removed_elements.iter_mut().chain(&mut self.emptied) {
            *address = renamed(address, renaming);
        }
        for entries in [&mut self.journal.removed, &mut self.journal.records] {
            for (address, removed) in std::mem::take(entries) {
                entries.insert(renamed(&address, renaming), removed.renamed(renaming));
            }
        }
        for version in &mut self.versions {
            version.witness = renaming.dot(&version.witness);
            (version.address, version.edits) = (renamed(&version.address, renaming), renaming.dots(&version.edits));
        }
    }
}

pub(crate) fn renamed<A: Actor>(address: &[Link<A>], renaming: &Renaming<A>) -> Address<A> {
    let link = |link: &Link<A>| if let Link::Item(id) = link { Link::Item(renaming.dot(id)) } else { link.clone() };
    address.iter().map(link).collect()
}

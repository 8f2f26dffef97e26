//! The dots of default values.
//!
//! A default has a dot that is a hash of its path and its value. So all replicas give it the same one, whatever other defaults
//! they have: it counts once, and stays removed. Each place also has a *marker*, a dot without contents, which says that
//! the place has had a default.
//!
//! 0.3.0 wrote all defaults as one edit, whose actor is a hash of them all. Where an object has those, they are the ones that
//! count. A default of today that is stored beside its *twin* of 0.3.0 is removed, and the edits in it are copied to the twin.

use causal::{ActorBytes, ActorId, CausalContext, Dot};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::bytes::{StoreBytes, StoreWriter};
use crate::kernel::renaming::{Alias, FIRST_DEFAULT, NodeIds, Pairs, Renaming, from_counter, push_pair};
use crate::kernel::twins::held;

/// The actor of all default values. It is the hash of a secret that every device knows.
pub(crate) const ACTOR: ActorId = ActorId(0xffff_fa54_bf22_9696);

/// The ranges of counters. The two atoms that enclose the elements of a JSON array lie before and after all others.
#[derive(Clone, Copy)]
pub(crate) enum Range {
    #[cfg(feature = "json")]
    Opening = 1,
    /// The nodes of trees. 0.4.0 would give up its own tree for one with greater counters.
    Nodes = 2,
    Contents = 4,
    #[cfg(feature = "json")]
    Closing = 8,
}

/// The defaults of 0.3.0 that an object has.
#[derive(Clone, Debug)]
pub(crate) struct Legacy<A> {
    pub(crate) actor: A,
    /// Whether they equal ours, so that their counters do too.
    pub(crate) is_equal: bool,
}

/// A walk through default values, beside the object that they are for.
#[derive(Debug)]
pub struct Defaults<'d, A> {
    actor: A,
    /// The context of the object.
    seen: &'d CausalContext<A>,
    pub(crate) legacy: Option<Legacy<A>>,
    /// Whether the defaults are stored ones, whose dots are their names.
    pub(crate) has_names: bool,
    /// Whether the walk has passed a marker that the object has.
    has_met_marker: bool,
    /// The hash of the current path.
    path: u64,
    /// Whether the current place must not get its defaults, because something else is there or they were removed.
    is_closed: bool,
    /// The dots that the defaults were drafted with, and their names.
    pub(crate) names: Pairs<A>,
    pub(crate) markers: Vec<Dot<A>>,
    /// The names of the defaults that the object lacks.
    pub(crate) missing: CausalContext<A>,
    /// The names of stored defaults, and their twins.
    pub(crate) twins: Pairs<A>,
    /// The stored dots that must be copied to a twin.
    pub(crate) followers: CausalContext<A>,
    /// The stored defaults that give way to others.
    pub(crate) losers: CausalContext<A>,
    /// The number of default dots whose places hold something of 0.3.0 or of an edit.
    pub(crate) accounted: u64,
    /// The names of the defaults at all other places.
    pub(crate) unaccounted: CausalContext<A>,
    /// The ids that nodes of trees must get in a second draft, by the counters of their insertions.
    pub(crate) node_ids: NodeIds,
    pub(crate) node_twins: NodeIds,
    pub(crate) aliases: Vec<Alias<A>>,
    /// The ids that the nodes had in the first draft.
    pub(crate) first_node_ids: NodeIds,
}

impl<'d, A: ActorBytes> Defaults<'d, A> {
    pub(crate) fn new(actor: A, seen: &'d CausalContext<A>, legacy: Option<Legacy<A>>) -> Self {
        let (names, markers, twins) = Default::default();
        let [missing, followers, losers, unaccounted] = [(); 4].map(|()| CausalContext::new());
        let (is_closed, path, accounted) = (legacy.as_ref().is_some_and(|it| it.is_equal), 0, 0);
        Self {
            actor,
            seen,
            legacy,
            has_names: false,
            has_met_marker: false,
            path,
            is_closed,
            names,
            markers,
            missing,
            twins,
            followers,
            losers,
            accounted,
            unaccounted,
            node_ids: NodeIds::new(),
            node_twins: NodeIds::new(),
            aliases: Vec::new(),
            first_node_ids: NodeIds::new(),
        }
    }

    /// Visits a field of a struct.
    pub fn field<S: StoreBytes<Actor = A>>(&mut self, name: &str, field: &S, stored: [Option<&S>; 2]) {
        self.under(name.as_bytes(), false, |walk| field.each_default(stored, walk));
    }

    /// Visits an entry of a map. One that was removed gets no defaults, not even new ones.
    pub(crate) fn entry<S: StoreBytes<Actor = A>>(&mut self, key: &[u8], entry: &S, stored: [Option<&S>; 2]) {
        self.under(key, false, |walk| {
            walk.is_closed |= walk.mark() && !stored.into_iter().flatten().any(S::shows);
            entry.each_default(stored, walk);
        });
    }

    /// Visits a place below the current one, which may be closed.
    pub(crate) fn under(&mut self, label: &[u8], is_closed: bool, visit: impl FnOnce(&mut Self)) {
        let outer = (self.path, self.is_closed);
        (self.path, self.is_closed) = (xxh3_64_with_seed(label, self.path), self.is_closed || is_closed);
        visit(self);
        (self.path, self.is_closed) = outer;
    }

    /// Returns the dot for a hash at the current path. Of two with different `rank`, the higher has the greater counter.
    pub(crate) fn dot(&self, range: Range, rank: Option<u64>, hash: u64) -> Dot<A> {
        const RANK_SHIFT: u32 = 44;
        let offset = xxh3_64_with_seed(&hash.to_le_bytes(), self.path) % FIRST_DEFAULT;
        let ranked = |rank: u64| ((rank << RANK_SHIFT) | (offset % (1 << RANK_SHIFT))) % FIRST_DEFAULT;
        Dot::new(self.actor.clone(), range as u64 * FIRST_DEFAULT + rank.map_or(offset, ranked))
    }

    pub(crate) fn has_seen(&self, dot: &Dot<A>) -> bool {
        self.seen.contains(dot)
    }

    pub(crate) fn seen_among(&self, dots: &CausalContext<A>) -> CausalContext<A> {
        self.seen.intersection(dots)
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.has_seen(&self.dot(Range::Contents, None, 0))
    }

    /// Notes the marker of the current place, and returns whether the object has it.
    pub(crate) fn mark(&mut self) -> bool {
        let marker = self.dot(Range::Contents, None, 0);
        let is_known = self.has_seen(&marker);
        self.markers.extend((!is_known).then_some(marker));
        self.has_met_marker |= is_known;
        is_known
    }

    /// Returns whether the object has a marker of any place in a default below the current place.
    pub(crate) fn has_marker_in<S: StoreBytes<Actor = A>>(&self, label: &[u8], default: &S) -> bool {
        let mut walk = Self { path: self.path, ..Self::new(self.actor.clone(), self.seen, None) };
        walk.under(label, false, |walk| default.each_default([None; 2], walk));
        walk.has_met_marker
    }

    /// Gives a drafted dot its name. `is_taken` says whether its place holds something of 0.3.0 or of an edit.
    pub(crate) fn name(&mut self, (old, new): (Dot<A>, Dot<A>), twin: Option<Dot<A>>, is_wanted: bool, is_taken: bool) {
        let new = if self.has_names { old.clone() } else { new };
        let equal = self.legacy.as_ref().filter(|it| it.is_equal).map(|it| Dot::new(it.actor.clone(), old.counter));
        match (self.has_seen(&new), equal.or(twin)) {
            (true, Some(twin)) => push_pair(&mut self.twins, new.clone(), 1, twin),
            (false, _) if is_wanted && !self.is_closed => _ = self.missing.insert(new.clone()),
            _ => {}
        }
        match is_taken {
            true => self.accounted += 1,
            false => _ = self.unaccounted.insert(new.clone()),
        }
        push_pair(&mut self.names, old, 1, new);
    }

    /// Returns those of the dots that are defaults of 0.3.0.
    pub(crate) fn legacy_among(&self, dots: &CausalContext<A>) -> Vec<Dot<A>> {
        let runs = self.legacy.iter().flat_map(|legacy| dots.runs().filter(|(actor, _)| **actor == legacy.actor));
        runs.flat_map(|(actor, run)| (run.first..=run.last).map(|counter| Dot::new(actor.clone(), counter))).collect()
    }

    /// Returns a hash of contents, whatever their dots are.
    pub(crate) fn hash<S: StoreBytes<Actor = A>>(&self, store: &S) -> u64 {
        let dots = held(store);
        let numbered = dots.dots().zip(1..).map(|(dot, counter)| (dot, 1, Dot::new(self.actor.clone(), counter)));
        let copy = store.renamed(&Renaming::new(&numbered.collect::<Vec<_>>(), None).with_anchors(dots));
        xxh3_64_with_seed(&StoreWriter::record(|to| copy.unwrap_or_default().write(to)), 1)
    }

    /// Visits a value that is a default as a whole. Returns the names of those of its dots that are stored beside twins.
    pub(crate) fn leaf<S: StoreBytes<Actor = A>>(&mut self, value: &S, stored: [Option<&S>; 2]) -> CausalContext<A> {
        let (first, mut own) = (self.dot(Range::Contents, None, self.hash(value)), CausalContext::new());
        let names = (first.counter..).map(|counter| Dot::new(self.actor.clone(), counter));
        let names: Vec<(Dot<A>, Dot<A>)> = held(value).dots().zip(names).collect();
        own.extend(names.iter().map(|(_, new)| new.clone()));
        // Of the different defaults of two versions of an app, the one with the greater dots stays.
        if let Some(stored) = stored[0].filter(|_| self.has_seen(&first))
            && from_counter(&stored.dots(), first.counter).minus(&own).of(&self.actor).is_some()
        {
            self.losers.union(&own);
            let yielded = self.yielded(&first);
            self.markers.extend((!self.has_seen(&yielded)).then_some(yielded));
        }
        self.keep_removed(&names, stored[0]);
        self.values(names, stored).intersection(&own)
    }

    /// Returns the marker that says that a default, given by its first dot, has given way to that of another version.
    fn yielded(&self, first: &Dot<A>) -> Dot<A> {
        self.dot(Range::Contents, None, first.counter)
    }

    /// If an edit has removed a default with these names, removes the one that another version has stored meanwhile.
    pub(crate) fn keep_removed<S: StoreBytes<Actor = A>>(&mut self, names: &[(Dot<A>, Dot<A>)], stored: Option<&S>) {
        let (Some((_, first)), Some(stored), None) = (names.first(), stored, &self.legacy) else { return };
        let live = stored.dots();
        let is_gone = self.has_seen(first) && !names.iter().any(|(_, name)| live.contains(name));
        if is_gone && !self.has_seen(&self.yielded(first)) {
            self.losers.extend(from_counter(&live, FIRST_DEFAULT).dots().filter(|dot| dot.actor == first.actor));
        }
    }

    /// Visits the dots of a value that has these names for them. Returns the stored names that have twins.
    pub(crate) fn values<S: StoreBytes<Actor = A>>(
        &mut self,
        names: Vec<(Dot<A>, Dot<A>)>,
        stored: [Option<&S>; 2],
    ) -> CausalContext<A> {
        if names.is_empty() {
            return CausalContext::new();
        }
        let is_wanted = !self.mark() && stored.into_iter().flatten().all(S::is_bottom);
        let theirs = stored[1].filter(|_| self.legacy.is_some()).map(held).unwrap_or_default();
        let (twins, count) = (self.legacy_among(&theirs), self.twins.len());
        let is_taken = !theirs.minus(&from_counter(&theirs, FIRST_DEFAULT)).is_empty();
        let mut twins_in_order = twins.iter().filter(|_| twins.len() == names.len()).cloned();
        for (old, new) in names.iter().cloned() {
            if !twins.is_empty() {
                self.losers.insert(new.clone());
            }
            self.name((old, new), twins_in_order.next(), is_wanted, is_taken);
        }
        crate::kernel::renaming::old_side(&self.twins[count..])
    }

    /// Notes stored dots that must be copied to a twin.
    pub(crate) fn follow(&mut self, dots: &CausalContext<A>) {
        self.followers.union(dots);
    }
}

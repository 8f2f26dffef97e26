//! Shows default values where nothing has been written, and stores them with the replica's next edit.

use causal::{ActorBytes, ActorId, CausalContext, Dot, Hlc};

use crate::bytes::defaults::{ACTOR, Defaults, Legacy};
use crate::durable::minter;
use crate::kernel::renaming::{Derivation, FIRST_DEFAULT, Renaming, from_counter, old_side};
use crate::kernel::twins::held;
use crate::sync::history::Version;
use crate::{Delta, Edit, Error, Replica, State, StoreBytes};

/// The key that derives the dots of edits which follow a default to its twin.
const TWIN_KEY: u64 = 0x7477_696e;

/// The default values of a replica.
pub(crate) struct Overlay<S: StoreBytes> {
    /// The defaults, as an edit of an empty object wrote them.
    draft: State<S>,
    /// The actor that 0.3.0 gave them.
    legacy_actor: S::Actor,
    /// The change that they make to the stored state.
    pub(crate) pending: Delta<S>,
    /// The stored state with that change, if it shows.
    pub(crate) shown: Option<State<S>>,
    /// The numbers of actors and of default dots in the stored state when `pending` was made.
    basis: (usize, u64),
}

/// Runs a change on an empty object, as an actor and before the time of any edit.
pub(crate) fn draft<A, S, E>(
    actor: ActorId,
    change: impl FnOnce(&mut Edit<'_, S>) -> Result<(), E>,
) -> Result<Delta<S>, E>
where
    A: ActorBytes + From<ActorId> + Send + 'static,
    S: StoreBytes<Actor = A>,
    E: From<Error<A>>,
{
    let mut replica = Replica::<S>::new(minter::<S>(actor, &State::new()));
    replica.begin(Hlc(0));
    let (touched, done) = replica.draft(change);
    done.map(|()| replica.drafted(touched))
}

impl<A: ActorBytes + From<ActorId> + Send + 'static, S: StoreBytes<Actor = A>> Overlay<S> {
    /// Returns `None` for a store that cannot be copied under other dots.
    pub(crate) fn new(defaults: &Delta<S>, legacy_actor: A) -> Option<Self> {
        defaults.touched().renamed(&Renaming::new(&[], None))?;
        let mut draft = State::<S>::new();
        draft.take(defaults);
        Some(Self { draft, legacy_actor, pending: Delta::default(), shown: None, basis: (usize::MAX, 0) })
    }

    /// Returns whether the pending change removes stored contents, which other replicas still show.
    pub(crate) fn is_repair(&self, stored: &State<S>) -> bool {
        !self.pending.context().intersection(stored.context()).is_empty()
    }

    /// Follows a change of the stored state. Returns whether what shows has changed by more than that.
    pub(crate) fn update(&mut self, stored: &State<S>, version: &Version<A>) -> bool {
        let defaults = stored.context().of(&ACTOR.into()).map_or(0, |dots| dots.runs().len() as u64);
        let basis = (stored.context().iter().len(), defaults);
        if std::mem::replace(&mut self.basis, basis) == basis && self.shown.is_none() {
            return false;
        }
        let pending = self.change_of(stored, version);
        if pending == self.pending && (self.shown.is_some() || !shows(&pending, stored)) {
            return false;
        }
        let shown = shows(&pending, stored).then(|| {
            let mut shown = stored.clone();
            shown.take(&pending);
            shown
        });
        let before = std::mem::replace(&mut self.shown, shown);
        self.pending = pending;
        let [before, now] = [&before, &self.shown].map(|it| &**it.as_ref().unwrap_or(stored));
        before != now
    }

    /// Forgets the pending change, because it has been stored or the stored state was replaced.
    pub(crate) fn reset(&mut self) -> Delta<S> {
        (self.shown, self.basis) = (None, (usize::MAX, 0));
        std::mem::take(&mut self.pending)
    }

    /// Returns the defaults that 0.3.0 has written into the object. Their actor has one change, which has no time.
    fn legacy_in(&self, stored: &State<S>, version: &Version<A>) -> Option<Legacy<A>> {
        if stored.context().of(&self.legacy_actor).is_some() {
            return Some(Legacy { actor: self.legacy_actor.clone(), is_equal: true });
        }
        let is_initial = |actor: &&A| {
            let mut dots = CausalContext::new();
            stored
                .context()
                .runs()
                .filter(|(it, _)| it == actor)
                .for_each(|(it, run)| dots.insert_run(it.clone(), run));
            !dots.is_empty() && stored.may_begin_with(actor) && stored.part(&dots).latest() == Hlc(0)
        };
        let timeless = version.actors().filter(|actor| (version.of(actor).count, version.of(actor).at_ms) == (1, 0));
        timeless.into_iter().find(is_initial).map(|actor| Legacy { actor: actor.clone(), is_equal: false })
    }

    fn change_of(&self, stored: &State<S>, version: &Version<A>) -> Delta<S> {
        let mut walk = Defaults::new(ACTOR.into(), stored.context(), self.legacy_in(stored, version));
        self.draft.each_default([Some(&**stored); 2], &mut walk);
        let drafted = held(&*self.draft);
        if let Some(Legacy { actor, is_equal: false }) = &walk.legacy {
            // If a default of 0.3.0 has been removed, a missing one of ours cannot be told from it.
            let overwritten = self.draft.context().len() - drafted.len();
            if walk.accounted + overwritten < stored.context().max(actor) {
                walk.losers.union(&walk.unaccounted.minus(&walk.followers));
                walk.missing = CausalContext::new();
            }
        }
        let copy = self.draft.renamed(&Renaming::new(&walk.names, None).with_anchors(drafted)).unwrap_or_default();
        let mut dots = walk.missing.clone();
        dots.extend(walk.markers.iter().cloned());
        let (removed, followed) = Self::yield_to_twins(&walk, stored, &mut dots);
        let change = |root: &mut Edit<'_, S>| {
            root.erase(&stored.part(&removed))?;
            root.paste(&copy.part(&walk.missing), &dots);
            root.paste(&followed, &CausalContext::new());
            Ok::<(), Error<A>>(())
        };
        draft(ACTOR, change).unwrap_or_default()
    }

    /// Returns the stored dots to remove, and the copies of the edits that follow a default to its twin. Adds to `dots` those
    /// of the copies.
    fn yield_to_twins(walk: &Defaults<'_, A>, stored: &State<S>, dots: &mut CausalContext<A>) -> (CausalContext<A>, S) {
        let (twinned, mut removed) = (old_side(&walk.twins), walk.losers.intersection(stored.context()));
        let Some(derivation) = Derivation::of_actor_type().filter(|_| !twinned.is_empty()) else {
            return (removed, S::default());
        };
        let (live, all, followers) = (stored.dots(), held(&**stored), walk.followers.minus(&twinned));
        let mut pairs = walk.twins.clone();
        pairs.extend(Renaming::new(&[], None).pairs(&stored.context().minus(&twinned).minus(&followers)));
        let renaming = Renaming::new(&pairs, Some((derivation, TWIN_KEY))).with_anchors(all.clone());
        // Until this marker is stored, a default that is not live was removed by an edit, and so must its twin be.
        let marker = Dot::new(ACTOR.into(), FIRST_DEFAULT);
        if !stored.context().contains(&marker) {
            removed.union(&renaming.dots(&twinned.minus(&live)));
            dots.insert(marker);
        }
        removed.union(&twinned);
        removed.union(&followers);
        let news = renaming.dots(&followers.intersection(&all)).minus(stored.context());
        debug_assert!(from_counter(&news, crate::kernel::renaming::FIRST_DERIVED) == news);
        dots.union(&news);
        let copies = stored.part(&followers).renamed(&renaming).unwrap_or_default();
        (removed.intersection(&live), copies.part(&news))
    }
}

/// Returns whether a change does more than add markers.
fn shows<S: StoreBytes>(change: &Delta<S>, stored: &State<S>) -> bool {
    !change.touched().is_bottom() || !change.context().intersection(stored.context()).is_empty()
}

//! Shows default values where nothing has been written, and stores them with the replica's next edit.

use causal::{ActorBytes, ActorId, CausalContext, Dot, Hlc};

use crate::bytes::defaults::{ACTOR, Defaults, Legacy};
use crate::durable::minter;
use crate::kernel::renaming::{Derivation, FIRST_DEFAULT, NodeIds, Renaming, from_counter, old_side};
use crate::kernel::twins::held;
use crate::sync::history::Version;
use crate::{Delta, Edit, Error, Replica, State, StoreBytes};

/// The key that derives the dots of edits which follow a default to its twin.
const TWIN_KEY: u64 = 0x7477_696e;

/// The default values of a replica.
pub(crate) struct Overlay<S: StoreBytes> {
    /// The defaults, as an edit of an empty object wrote them.
    draft: State<S>,
    /// The ids that 0.4.0 gave their nodes of trees.
    first_node_ids: NodeIds,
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
        Some(Self {
            draft,
            first_node_ids: NodeIds::new(),
            legacy_actor,
            pending: Delta::default(),
            shown: None,
            basis: (usize::MAX, 0),
        })
    }

    /// Drafts the defaults again if they have trees, so that each node has the id of its value.
    pub(crate) fn identify_nodes<E: From<Error<A>>>(
        &mut self,
        stored: &State<S>,
        change: &impl Fn(&mut Edit<'_, S>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut walk = Defaults::new(ACTOR.into(), stored.context(), None);
        self.draft.each_default([Some(&**stored); 2], &mut walk);
        if walk.node_ids.is_empty() {
            return Ok(());
        }
        let mut second = State::<S>::new();
        second.take(&draft(ActorId(0), |root| {
            root.session.node_ids = walk.node_ids;
            change(root)
        })?);
        let unchanged = Renaming::new(&[], None).with_anchors(held(&*second));
        let back = unchanged.clone().with_nodes(walk.first_node_ids.clone());
        if second.renamed(&back) == self.draft.renamed(&unchanged) {
            self.draft = second;
            self.first_node_ids = walk.first_node_ids;
            return Ok(());
        }
        // A default value holds the id of a node, so the ids must stay. The app may keep those of the last call.
        draft(ActorId(0), change).map(drop)
    }

    /// Returns whether the pending change removes stored contents, which other replicas still show.
    pub(crate) fn is_repair(&self, stored: &State<S>) -> bool {
        !self.pending.context().intersection(stored.context()).is_empty()
    }

    /// Returns whether a state has no dots but those that these defaults give an empty object.
    pub(crate) fn has_all_dots_of(&self, stored: &State<S>) -> bool {
        self.change_of(&State::new(), &Version::default()).context().covers(stored.context())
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
        let timeless = version.actors().filter(|actor| version.of(actor).may_be_initial());
        timeless.into_iter().find(is_initial).map(|actor| Legacy { actor: actor.clone(), is_equal: false })
    }

    /// Returns the marker that says that stored defaults have met their twins.
    fn meeting() -> Dot<A> {
        Dot::new(ACTOR.into(), FIRST_DEFAULT)
    }

    fn change_of(&self, stored: &State<S>, version: &Version<A>) -> Delta<S> {
        let mut walk = Defaults::new(ACTOR.into(), stored.context(), self.legacy_in(stored, version));
        walk.first_node_ids.clone_from(&self.first_node_ids);
        self.draft.each_default([Some(&**stored); 2], &mut walk);
        let drafted = held(&*self.draft);
        if let Some(Legacy { actor, is_equal: false }) = &walk.legacy {
            // If a default of 0.3.0 has been removed, a missing one of ours cannot be told from it.
            let overwritten = self.draft.context().len() - drafted.len();
            if walk.accounted + overwritten < stored.context().max(actor) {
                walk.missing = CausalContext::new();
                if !walk.twins.is_empty() && !stored.context().contains(&Self::meeting()) {
                    walk.losers.union(&walk.unaccounted.minus(&walk.followers));
                }
            }
        }
        let mut renaming = Renaming::new(&walk.names, None).with_anchors(drafted);
        renaming.aliases.clone_from(&walk.aliases);
        let copy = self.draft.renamed(&renaming).unwrap_or_default();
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
        let renaming = Renaming::new(&pairs, Some((derivation, TWIN_KEY)))
            .with_anchors(all.clone())
            .with_nodes(walk.node_twins.clone());
        // When they first meet, a default that is not live was removed by an edit, and so must its twin be.
        if !stored.context().contains(&Self::meeting()) {
            removed.union(&renaming.dots(&twinned.minus(&live)));
            dots.insert(Self::meeting());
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

#[cfg(test)]
#[cfg(feature = "json")]
mod tests {
    use causal::ActorId;
    use serde_json::{Value, json};
    use xxhash_rust::xxh3::xxh3_64;

    use super::draft;
    use crate::{Counter, Durable, Edit, Error, Json, Memory, StoreBytes, Text, sync};

    type Change<'c, S> = &'c dyn Fn(&mut Edit<'_, S>) -> Result<(), Error<ActorId>>;

    /// Returns a replica with defaults as 0.3.0 wrote them.
    fn of_release<S: StoreBytes<Actor = ActorId>>(defaults: Change<'_, S>) -> Durable<S, Memory> {
        let mut old = Durable::<S, _>::in_memory();
        let actor = ActorId(xxh3_64(&draft(ActorId(0), defaults).unwrap().to_bytes()));
        let delta = draft(actor, defaults).unwrap();
        old.log_initial_change(actor, delta.to_bytes()).unwrap();
        old.take(&delta);
        old
    }

    fn board(extra: Value) -> impl Fn(&mut Edit<'_, Json>) -> Result<(), Error<ActorId>> {
        move |root| {
            root.set(json!({"columns": [{"id": "todo", "cards": []}, {"id": "done", "cards": []}], "hint": "drag"}))?;
            root.key("about").set_text("Hello world")?;
            extra.as_object().into_iter().flatten().try_for_each(|(key, value)| root.key(key).set(value.clone()))
        }
    }

    fn add_card(board: &mut Durable<Json, Memory>, id: u8) {
        board.edit(|root| root.key("columns").index(0)?.key("cards").array().push()?.set(json!({"id": id}))).unwrap();
    }

    #[test]
    fn edits_on_new_defaults_go_to_those_of_the_earlier_release() {
        for extra in [json!({}), json!({"a theme": "dark"})] {
            let (mut old, mut new) = (of_release(&board(json!({}))), Durable::<Json, _>::in_memory());
            add_card(&mut old, 1);
            new.initialize(board(extra.clone())).unwrap();
            add_card(&mut new, 2);
            new.edit(|root| root.key("about").text().insert(5, ",").and(root.remove("hint"))).unwrap();
            new.edit(|root| root.key("columns").array().move_to(1, 0)).unwrap();
            sync(&mut old, &mut new).unwrap();
            let mut value = old.to_value();
            value["columns"][1]["cards"].as_array_mut().unwrap().sort_by_key(|card| card["id"].as_u64());
            let columns = json!([{"id": "done", "cards": []}, {"id": "todo", "cards": [{"id": 1}, {"id": 2}]}]);
            let mut expected = extra;
            (expected["about"], expected["columns"]) = (json!("Hello, world"), columns);
            assert_eq!((value, old.to_value(), old.all_conflicts()), (expected, new.to_value(), Vec::new()));
        }
    }

    #[test]
    fn a_new_default_shows_beside_those_of_the_earlier_release_unless_it_may_be_a_removed_one() {
        for (removes, has_theme) in [(false, true), (true, false)] {
            let mut old = of_release(&board(json!({})));
            old.edit(|root| if removes { root.remove("hint") } else { root.key("hint").set("drop") }).unwrap();
            old.initialize(board(json!({"theme": "dark"}))).unwrap();
            assert_eq!((old.key("hint").is_some(), old.key("theme").is_some()), (!removes, has_theme));
            assert_eq!(old.to_value()["columns"].as_array().map(Vec::len), Some(2));
        }
    }

    #[test]
    fn an_insertion_after_the_defaults_of_both_releases_have_met_stays_in_its_place() {
        for index in 0..=2 {
            let hello = |text: &mut Edit<'_, Text>| text.push("Hi");
            let (mut old, mut new) = (of_release(&hello), Durable::<Text, _>::in_memory());
            new.initialize(hello).unwrap();
            sync(&mut old, &mut new).unwrap();
            let events = new.subscribe();
            new.edit(|text| text.insert(index, "!")).unwrap();
            sync(&mut old, &mut new).unwrap();
            let mut expected = "Hi".to_owned();
            expected.insert(index, '!');
            assert_eq!(old.to_string(), expected);
            assert_eq!(events.try_iter().count(), 1);
            assert_eq!(new.undo(), Ok(true));
            assert_eq!(new.to_string(), "Hi");
        }
    }

    #[test]
    fn defaults_of_the_earlier_release_yield_to_data_in_use() {
        for is_reopened in [false, true] {
            let hello = |text: &mut Edit<'_, Text>| text.push("Write here");
            let (mut old, mut used) = (of_release(&hello), Durable::<Text, _>::in_memory());
            if is_reopened {
                old.initialize(hello).unwrap();
            }
            used.edit(|text| text.push("my notes")).unwrap();
            sync(&mut old, &mut used).unwrap();
            assert_eq!([old.to_string(), used.to_string()], ["my notes"; 2]);
        }
    }

    #[test]
    fn a_counter_has_the_default_of_both_releases_once() {
        let credit = |counter: &mut Edit<'_, Counter>| counter.add(100);
        let (mut old, mut new) = (of_release(&credit), Durable::<Counter, _>::in_memory());
        new.initialize(credit).unwrap();
        old.edit(|it| it.add(-30)).and(new.edit(|it| it.add(-5))).unwrap();
        sync(&mut old, &mut new).unwrap();
        assert_eq!([old.value(), new.value()], [65; 2]);
    }
}

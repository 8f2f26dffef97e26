//! Chooses how a node sends a device what it lacks, so that no removed value is among it.
//!
//! Changes go as they are, unless one has removed what another has written. Those two, and all between them, then go as their sum.
//!
//! A sum tells a device less than its changes would, so it has no move or migration. A device gets a patch in place of such a sum.
//!
//! A [returning writer](Receiver) may have edits and undos of its own that meet a move, a migration or the removal of an edited record.
//! It repairs after each message, from what it knows then. So if it lacks one of those, it gets all changes as they are, and at once.

use causal::ActorId;

use crate::durable::migration::upkeep::is_of_migration;
use crate::hub::content::Synced;
use crate::hub::message::{Change, Version};
use crate::hub::subscription::Request;
use crate::kernel::replay::Dots;
use crate::kernel::store::Purpose;
use crate::kernel::twins::held;
use crate::sync::history::History;
use crate::{Delta, Digest, Json, Patch, State};

/// A part of what a device lacks.
pub(super) enum News {
    Changes(Vec<Change>),
    /// An encoded patch, and the heads that it brings.
    Patch(Version, Vec<u8>),
}

/// The device that lacks some changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Receiver {
    /// It has nothing.
    Empty,
    /// It may write the JSON document, and has synced it before those changes.
    ReturningWriter,
    Other,
}

impl Receiver {
    pub(super) fn of(request: &Request<'_>, history: &History<ActorId>, missing: &[&Change]) -> Self {
        let theirs = &request.version;
        let is_first_missing = |change: &Change| missing.first().is_some_and(|first| std::ptr::eq(*first, change));
        let later = history.recent.iter().skip_while(|change| !is_first_missing(change));
        let has_earlier_edit = |actor: &ActorId| {
            let earlier = later.clone().find(|change| change.actor == *actor).map(|change| change.after);
            // Initial values have no time, and a new device has them too.
            earlier.unwrap_or(history.version.of(actor)).count > 0 && theirs.of(actor).at_ms > 0
        };
        if theirs.is_empty() {
            Self::Empty
        } else if !request.is_read_only && !request.is_typed && theirs.actors().any(has_earlier_edit) {
            Self::ReturningWriter
        } else {
            Self::Other
        }
    }
}

/// Consecutive changes that are sent in one way.
struct Stretch<C: Synced> {
    changes: Vec<Change>,
    deltas: Vec<Delta<C>>,
    written: Dots,
    /// Whether one has removed what another has written.
    has_removed_value: bool,
    may_be_sum: bool,
}

impl<C: Synced> Stretch<C> {
    fn append(&mut self, later: Self) {
        self.changes.extend(later.changes);
        self.deltas.extend(later.deltas);
        self.written.union(&later.written);
        self.has_removed_value |= later.has_removed_value;
        self.may_be_sum &= later.may_be_sum;
    }

    /// Returns whether one device has made both, so that their sum would be a run.
    fn continues(&self, earlier: &Self) -> bool {
        let is_of_same_actor = earlier.changes.last().map(|it| it.actor) == self.changes.first().map(|it| it.actor);
        is_of_same_actor && self.may_be_sum && earlier.may_be_sum
    }

    fn into_news(self, state: &State<C>) -> Option<News> {
        if !self.has_removed_value {
            return Some(News::Changes(self.changes));
        }
        let mut heads = Version::default();
        self.changes.iter().for_each(|change| heads.raise(&change.actor, change.head()));
        Some(News::Patch(heads, Patch::uncompared(sum_of(self.deltas)?, state.context().clone()).to_bytes()))
    }
}

/// Returns the news for a device that lacks these changes of the state, or `None` if it needs a patch.
pub(super) fn news_of<C: Synced>(state: &State<C>, missing: &[&Change], receiver: Receiver) -> Option<Vec<News>> {
    let deltas: Vec<Delta<C>> = missing.iter().map(|it| Delta::from_own_bytes(&it.delta).unwrap_or_default()).collect();
    if deltas.iter().any(|delta| state.concerns_withheld(delta)) {
        return None;
    }
    if receiver == Receiver::ReturningWriter && may_need_repairs(state, &deltas) {
        return Some(vec![News::Changes(missing.iter().copied().cloned().collect())]);
    }

    let mut stretches: Vec<Stretch<C>> = Vec::new();
    let mut earlier = Dots::new();
    for (change, delta) in missing.iter().zip(deltas) {
        if change.names_removed_keys && receiver != Receiver::ReturningWriter {
            return None;
        }
        let moved = delta.touched().as_json().and_then(Json::moved_dots);
        let written = delta.touched().dots();
        // A value that has moved is still there.
        let gone = delta.context().minus(&written).minus(moved.as_ref().unwrap_or(&Dots::new()));
        let mut removed = gone.intersection(&earlier);
        let has_removed_value = !removed.is_empty();
        let may_be_sum = moved.is_none() && !is_of_migration(&delta);
        earlier.union(&written);

        let changes = vec![(*change).clone()];
        let mut last = Stretch { changes, deltas: vec![delta], written, has_removed_value, may_be_sum };
        while let Some(mut before) = stretches.pop_if(|before| !removed.is_empty() || last.continues(before)) {
            removed = removed.minus(&before.written);
            before.append(last);
            last = before;
        }
        if last.has_removed_value && (receiver == Receiver::Empty || !last.may_be_sum) {
            return None;
        }
        stretches.push(last);
    }
    // Each message costs the device a write.
    let mut news = Vec::new();
    for stretch in stretches {
        match (news.last_mut(), stretch.into_news(state)?) {
            (Some(News::Changes(earlier)), News::Changes(later)) => earlier.extend(later),
            (_, other) => news.push(other),
        }
    }
    Some(news)
}

/// Returns whether these changes of the state have a move, a migration, or an edit of a record that was removed afterwards.
fn may_need_repairs<C: Synced>(state: &State<C>, deltas: &[Delta<C>]) -> bool {
    let edits: Vec<&Json> = deltas.iter().filter_map(|delta| delta.touched().as_json()).collect();
    deltas.iter().any(is_of_migration)
        || edits.iter().any(|edit| edit.moved_dots().is_some())
        || state.as_json().is_some_and(|json| json.has_lost_edited_container(&edits))
}

/// Returns whether a device's merged change may have moved values into view that were withheld from that device.
pub(super) fn may_reveal<C: Synced>(state: &State<C>, change: &Change) -> bool {
    C::IS_TYPED && Delta::<C>::from_own_bytes(&change.delta).is_ok_and(|delta| state.concerns_withheld(&delta))
}

/// Returns whether a delta that is about to be merged repeats a concurrent removal. It then names keys that a reader may never
/// have had.
pub(super) fn names_removed_keys<C: Synced>(delta: &Delta<C>, state: &mut State<C>) -> bool {
    let gone = delta.context().minus(&held(delta.touched())).intersection(state.context());
    !gone.is_empty() && names_keys(delta) && !state.removed_by(delta, Purpose::AllDots).dots().covers(&gone)
}

/// Returns whether a delta has empty entries, which name the places of its removals.
fn names_keys<C: Synced>(delta: &Delta<C>) -> bool {
    delta.touched().part(delta.context()) != *delta.touched()
}

/// Returns the sum of deltas. Its empty entries are left out if one of their keys may be a removed value.
fn sum_of<C: Synced>(deltas: Vec<Delta<C>>) -> Option<Delta<C>> {
    let mut added = Dots::new();
    let mut names_new_keys = false;
    for delta in &deltas {
        let removes_new = !added.intersection(delta.context()).is_empty();
        names_new_keys |= removes_new && (!delta.is_named() || names_keys(delta));
        added.union(&delta.touched().dots());
    }
    let sum = Delta::group_all(deltas).ok()??;
    if !names_new_keys {
        return Some(sum);
    }
    let store = sum.touched().part(sum.context());
    // Otherwise the device must search for the dots that it loses.
    let is_named = held(&store).covers(&sum.context().minus(&added));
    Some(Delta::from_parts(store, sum.context().clone(), is_named))
}

/// Returns the answer to a digest. It has neither the withheld values nor their dots, so a later patch can bring them.
pub(super) fn patch_for<C: Synced>(state: &State<C>, digest: &Digest<C>) -> Patch<C> {
    let withheld = state.withheld_dots().minus(digest.parts().0);
    if withheld.is_empty() {
        return state.patch(digest);
    }
    let context = state.context().minus(&withheld);
    State::from_parts(state.part(&context), context).patch(digest)
}

//! Replays an edit of a list without the withdrawn edits before it.

use causal::{ActorId, Dot};

use crate::kernel::replay::{Dependent, Replay, Sides};
use crate::types::list::{Item, ItemId, List};
use crate::{AwMap, DotStore};

impl<S: DotStore<Actor = ActorId>> List<S> {
    /// An edit of an element depends on the edit that has inserted or removed that.
    pub(crate) fn replayed(
        sides: Sides<'_, Self>,
        replay: &mut Replay<'_>,
        value: impl Fn(Sides<'_, S>, &mut Replay<'_>) -> Result<S, Dependent>,
    ) -> Result<Self, Dependent> {
        let slots = sides[0].slots.replayed(&sides[1].slots, replay)?;
        let items = AwMap::replayed(sides.map(|it| &it.items), |sides| {
            if replay.differs(sides.map(|it| &it.present)) && !replay.is_cleared {
                return Err(Dependent);
            }
            Ok(Item { present: sides[0].present.clone(), value: value(sides.map(|it| &it.value), replay)? })
        })?;
        Ok(Self::of(slots, items))
    }

    /// Returns the value of an item in a delta, which then names that item.
    pub(crate) fn touch_item(&mut self, id: Dot<ActorId>) -> &mut S {
        &mut self.items.touched_mut().touch(ItemId(id)).value
    }

    /// Makes a delta name an item no longer.
    pub(crate) fn forget_item(&mut self, id: Dot<ActorId>) {
        self.items.touched_mut().update(&ItemId(id), |_| false);
    }

    /// Returns whether a delta inserts, removes or moves any element.
    pub(crate) fn has_slots(&self) -> bool {
        !self.slots.is_bottom()
    }
}

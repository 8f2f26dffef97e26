//! Replays an edit of a sequence without the withdrawn edits before it.

use causal::ActorId;

use crate::DotStore as _;
use crate::kernel::renaming::{FIRST_DERIVED, from_counter};
use crate::kernel::replay::{Dependent, Replay};
use crate::kernel::twins::held;
use crate::sequence::seq::Seq;

impl<T: Clone + PartialEq> Seq<ActorId, T> {
    /// Returns the edit with the tombstones of the withdrawn elements, which it may need as anchors.
    pub(crate) fn replayed(&self, withdrawn: &Self, replay: &mut Replay<'_>) -> Result<Self, Dependent> {
        let mut edit = self.clone();
        if edit.is_bottom() || withdrawn.is_bottom() {
            return Ok(edit);
        }
        replay.check_no_undo()?;
        let removed = held(self).intersection(replay.gone);
        // The tombstone of a derived dot would remove what another replica derives later.
        let is_removable = replay.is_cleared && from_counter(&removed, FIRST_DERIVED).is_empty();
        if !removed.is_empty() && !is_removable {
            return Err(Dependent);
        }
        let unknown = replay.gone.minus(replay.seen).minus(&removed);
        let anchors = withdrawn.part(&unknown.minus(&from_counter(&unknown, FIRST_DERIVED)));
        for span in anchors.order.spans() {
            edit.note(&anchors, span.clone_names());
        }
        replay.context.union(&held(&anchors));
        Ok(edit)
    }

    /// Like [`Self::replayed`], for a text. A keystroke behind a withdrawn character would be a part of a word.
    pub(crate) fn replayed_text(&self, withdrawn: &Self, replay: &mut Replay<'_>) -> Result<Self, Dependent> {
        let mut inserted = self.order.spans().filter(|span| span.is_live());
        if let (Some(only), None) = (inserted.next(), inserted.next())
            && only.len == 1
            && only.left.is_some_and(|left| replay.gone.minus(replay.seen).contains(&self.order.names.dot(left)))
        {
            return Err(Dependent);
        }
        self.replayed(withdrawn, replay)
    }
}

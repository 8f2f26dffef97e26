//! A node without room stores only the removals of other nodes. It catches up like one that was down.

use crdt::Content;

use crate::core::TICKS_PER_ROUND;
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::id::{Entry, PartitionId};
use crate::message::{Change, Page};
use crate::model::feed;

/// Without room, a partition is pulled in one of this many rounds, since most pages are then dropped.
const ROUNDS_PER_PULL: u64 = 16;

/// The writes of other nodes that a store can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Intake {
    /// Everything.
    All,
    /// Removals, and the missed writes that come with larger removals. Causal order lets no removal pass a missed write.
    Shrinking,
    /// Only removals.
    Removals,
}

fn is_data(entry: &Entry) -> bool {
    !matches!(entry.content, Content::Reset { .. })
}

impl Local {
    /// See [`Core::set_intake`](crate::Core::set_intake).
    pub(in crate::core) fn set_intake(&mut self, intake: Intake) {
        self.intake = intake;
    }

    #[inline]
    pub(in crate::core) fn has_room(&self) -> bool {
        self.intake == Intake::All
    }

    pub(in crate::core) fn has_room_for_delta(&self, changes: &[Change], must_be_held: bool) -> bool {
        let adds_data = |change: &Change| {
            change.entry.as_ref().is_some_and(is_data) && !change.place.key().is_some_and(feed::is_hidden)
        };
        self.has_room() || !(must_be_held || changes.iter().any(adds_data))
    }

    pub(in crate::core) fn has_room_for_page(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        page: &Page,
    ) -> bool {
        let mut cells = page.keys().iter().filter(|key| !feed::is_hidden(&key.key.0)).flat_map(|key| &key.cells);
        if self.has_room() || !cells.any(|(_, cell)| cell.live.iter().any(|(_, entry)| is_data(entry))) {
            return true;
        }
        self.intake == Intake::Shrinking
            && self.transact_or_warn(turn, partition, |copy, txn| copy.shrinks_by(txn, page)) == Some(true)
    }

    pub(in crate::core) fn may_pull(&self, partition: PartitionId) -> bool {
        let round = self.tick_count / TICKS_PER_ROUND;
        self.has_room() || (round + u64::from(partition.number())).is_multiple_of(ROUNDS_PER_PULL)
    }
}

//! Makes the partitions store what their writes remove, while the other nodes could move keys without this one.

use crate::core::{Action, Core, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::partition::Watcher;

impl Core {
    /// Sets whether a majority of the nodes can move keys between partitions. The shell must then deliver and remove each
    /// [`Retraction`](crate::Retraction).
    #[doc(hidden)]
    pub fn set_moves_keys(&mut self, moves_keys: bool) {
        if std::mem::replace(&mut self.moves_keys, moves_keys) != moves_keys {
            self.update_recording();
        }
    }

    /// Names the nodes that may have TTLs in other partitions than their keys. Expired keys wait for them as for a silent owner.
    #[doc(hidden)]
    pub fn set_late_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.active_expiry.late_nodes = nodes.into_iter().collect();
    }

    /// Returns the partitions that have loaded or stored retractions since the last call.
    #[doc(hidden)]
    pub fn take_retracting(&mut self) -> impl Iterator<Item = PartitionId> {
        self.partitions.take_changed(Watcher::Retractions).filter(|partition| {
            let local = self.partitions.get_mut_unwatched(*partition);
            local.is_some_and(|local| std::mem::take(&mut local.has_new_retractions))
        })
    }

    pub(super) fn update_recording(&mut self) {
        let Some(view) = &self.view else { return };
        let members = view.members.current().count();
        let others = view.members.current().map(|(node, _)| *node).filter(|node| *node != view.me);
        let unreachable: Vec<NodeId> = others.filter(|node| !view.alive.contains(node)).collect();
        let cut_off_from = if 2 * unreachable.len() > members { &unreachable[..] } else { &[] };
        for local in self.partitions.iter_mut() {
            // Of two nodes, neither is a majority.
            local.set_recording(self.moves_keys && members > 2, cut_off_from);
        }
    }

    /// Stores the removals from before the node noticed that it was cut off.
    pub(super) fn store_retractions(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let is_due = self.partitions.get(partition).is_some_and(|local| local.has_unstored_retractions());
        if !is_due || self.needs_incarnation || self.jobs.is_busy(partition) {
            return;
        }
        let env = self.env(turn.now);
        match self.transact(turn, partition, |local, txn| local.store_retractions(txn, env)) {
            Ok(changes) => self.send_unacknowledged(turn, partition, &changes),
            Err(why) => {
                turn.out.push(Action::Alarm(format!("partition {partition}: cannot store its retractions: {why:?}")))
            }
        }
    }
}

//! Hinted handoff: a *stand-in* keeps the writes of an unreachable owner, and hands them over when that one returns.
//!
//! 1. A sloppy quorum (`layout/sloppy_quorum.rs`) names one stand-in for each unreachable owner, and the coordinator sends it every delta.
//! 2. The stand-in applies them to a copy of the partition, as far as it has [room](Ownership::free_hint_bytes).
//! 3. Since it holds a partition that it does not own, it sends its clock to the owners in each round of anti-entropy. They pull
//!    what they lack (`Core::sync_partition` and `Core::on_clock` in `core/rounds.rs`). The returning owner pulls from the other owners too.
//! 4. It [drops its copy](Ownership::try_finish_handoff) once every owner has reported all of it. `Receiver::try_finish_move`
//!    checks that after each clock that arrives.
//!
//! In Dynamo, a *hint* names the owner for which a write is meant, and the write is deleted once that owner has it. Here no write
//! has a hint: the clocks show who lacks what. And the stand-in waits for all owners, so a write never has fewer copies than were
//! acknowledged. (Model: `tests/tests/models/stand_ins.rs`.)
//!
//! With no more nodes than replicas there are no stand-ins. An owner that was down then catches up by anti-entropy alone.

use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::ownership::Ownership;
use crate::core::{Action, HintStats};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::partition::Partition;

impl Ownership {
    pub(in crate::core) fn count_refused_hint(&mut self) {
        self.refused_hint_count += 1;
    }

    /// Returns whether this node has had no room for a write to a partition, since that lost its last reachable owner.
    pub(in crate::core) fn lacks_hint_room(&self, partition: PartitionId) -> bool {
        self.partitions_without_hint_room.contains(&partition)
    }

    pub(in crate::core) fn note_no_hint_room(&mut self, partition: PartitionId) {
        self.partitions_without_hint_room.insert(partition);
    }

    pub(in crate::core) fn note_more_hint_room(&mut self) {
        self.partitions_without_hint_room.clear();
    }

    /// A partition whose owner is back needs no room here any more.
    pub(in crate::core) fn note_reachable_owners(&mut self, view: &View) {
        self.partitions_without_hint_room.retain(|partition| view.coordinator(*partition).is_none());
    }

    /// See [`Core::take_standing`](crate::Core::take_standing).
    pub(in crate::core) fn take_standing(&mut self, local: &Local) -> HintStats {
        HintStats { bytes: self.hint_bytes(local), refused: std::mem::take(&mut self.refused_hint_count) }
    }

    /// Returns the approximate bytes held for unreachable owners.
    fn hint_bytes(&self, local: &Local) -> u64 {
        local.totals().hint_bytes
    }

    /// Returns how many more bytes may be held for unreachable owners.
    pub(in crate::core) fn free_hint_bytes(&self, local: &Local) -> u64 {
        local.settings.stand_in_bytes.saturating_sub(self.hint_bytes(local))
    }

    /// Drops the copy of a stand-in or a previous owner, once every owner has all of it.
    pub(in crate::core) fn try_finish_handoff(
        &self,
        local: &mut Local,
        turn: &mut TurnState<'_>,
        view: &View,
        partition: PartitionId,
    ) {
        let Some(copy) = local.partitions.get_mut(partition) else { return };
        if copy.holds_anything() && copy.is_handed_off(view) {
            local.transact_or_warn(turn, partition, |p, txn| p.drop_all(txn));
            for node in view.replicas(partition).serving.iter().filter(|node| view.alive.contains(node)) {
                local.send_clock(turn, view, partition, *node, false);
            }
        }
    }

    /// Removes the last records of a partition that this node neither owns nor holds, and announces that it has no copy.
    pub(in crate::core) fn finish_drop(
        &self,
        local: &mut Local,
        turn: &mut TurnState<'_>,
        view: &View,
        partition: PartitionId,
    ) {
        if local.partitions.get(partition).is_some_and(|copy| copy.cleanup.may_have_garbage) {
            local.transact_or_warn(turn, partition, |p, txn| p.drop_all(txn));
        }
        if view.members.nodes.get(&local.me.node).is_some_and(|own| own.filled.contains(partition)) {
            turn.out.push(Action::Dropped(partition));
        }
    }
}

impl Partition {
    /// Returns whether every serving owner has all of this copy, and none is bootstrapping. While one is, few may serve.
    fn is_handed_off(&self, view: &View) -> bool {
        let replicas = view.replicas(self.id);
        let placement = view.placement_of(self.id);
        let holds_all = |node: &NodeId| {
            // A report from before the last view change may describe a disk that has been lost since.
            let peer = self.peers.get(node).filter(|peer| peer.has_fresh_report && peer.serves_under(placement));
            peer.is_some_and(|peer| peer.clock.has_all_of(self.clock()))
        };
        let do_all_owners_serve = replicas.filling.is_empty() && !replicas.serving.is_empty();
        do_all_owners_serve && !self.has_waiting() && replicas.serving.iter().all(holds_all)
    }
}

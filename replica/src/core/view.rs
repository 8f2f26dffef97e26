//! Applies a new view of the cluster to the partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::core::local::turn_state::TurnState;
use crate::core::{Action, Core};
use crate::layout::View;
use crate::message::claims::{DepartedNode, Roster};
use crate::partition::{Partition, PartitionView};

impl Core {
    pub(super) fn on_view(&mut self, turn: &mut TurnState<'_>, view: Arc<View>) {
        self.coordinator().leave_fast_path(turn);
        let before = self.local.view.replace(Arc::clone(&view));
        self.coordinator().update_bundle_routes();
        if before.as_ref().is_none_or(|before| !view.differs_only_in_conditions(before)) {
            self.local.invalidate_jobs();
            self.apply_membership(turn, before.as_deref(), &view);
        }
        self.coordinator().follow_view(turn, before.as_deref(), &view);
    }

    /// Applies a change of the members, the owners or the live nodes.
    fn apply_membership(&mut self, turn: &mut TurnState<'_>, before: Option<&View>, view: &View) {
        let me = self.local.me.node;
        let incarnations: BTreeMap<_, _> =
            view.members.current().map(|(node, member)| (*node, member.incarnation)).collect();
        let departed =
            view.members.nodes.iter().filter(|(node, _)| !incarnations.contains_key(node)).map(|(node, member)| {
                let is_replaced = view.members.nodes.values().any(|other| other.replaces.contains(node));
                (*node, DepartedNode { last_incarnation: member.incarnation, is_replaced })
            });
        let departed = departed.collect();
        let roster = Arc::new(Roster { incarnations, departed });
        for partition in self.local.partitions.iter_mut() {
            let replicas = view.replicas(partition.id);
            partition.set_view(PartitionView {
                other_replicas: replicas.all().filter(|node| *node != me).collect(),
                previous_owners: replicas.former.iter().copied().filter(|node| *node != me).collect(),
                is_replica: replicas.contains(me),
                roster: Arc::clone(&roster),
            });
        }
        let is_only_owner = |id| view.replicas(id).serving == [me] && view.replicas(id).owners_with_lost() == 1;
        let has_others = |copy: &Partition| copy.has_other_replicas() || !is_only_owner(copy.id);
        self.local.is_only_node = view.is_alone() && !self.local.partitions.iter().any(has_others);
        self.upkeep().update_recording();
        let liveness_changed = before.as_ref().map(|before| &before.alive ^ &view.alive).unwrap_or_default();
        self.ownership.update_previous_owners(&mut self.local, turn, before, view);
        self.anti_entropy.forget_lost_repairs(view);
        let has_skipped = before.as_ref().is_some_and(|it| view.members.layouts.has_skipped_since(&it.members.layouts));
        for partition in self.local.share().collect::<Vec<_>>() {
            let were = before.as_ref().map(|before| before.replicas(partition));
            let replicas = view.replicas(partition);
            if were != Some(replicas) || replicas.all().any(|node| liveness_changed.contains(&node)) {
                self.ownership.sync_at_next_tick(partition);
                self.coordinator.end_terms(partition);
            } else if before.as_ref().is_some_and(|before| before.placement != view.placement) {
                self.coordinator.end_terms(partition);
            }
            // Owners that this node did not know of have granted it nothing.
            if were.is_none_or(|were| were.serving != replicas.serving) {
                self.coordinator.lapse_grants_in(partition);
            }
            let serves = replicas.serving.contains(&me);
            if serves && were.is_some_and(|were| !were.contains(me)) {
                // This node missed writes and may have dropped its copy. It bootstraps like a new node, whether it is a
                // target or serves only until others have bootstrapped.
                self.local.partitions_to_bootstrap.insert(partition);
                turn.out.push(Action::Dropped(partition));
            } else if !serves {
                self.local.partitions_to_bootstrap.remove(&partition);
            } else if has_skipped && let Some(copy) = self.local.partitions.get_mut(partition) {
                // It also missed writes while others owned the partition. Strict writes accounted for it; for the rest
                // it catches up first.
                copy.catch_up.has_skipped_layout = true;
            }
            if let Some(copy) = self.local.partitions.get_mut(partition) {
                let is_serving = serves && !self.local.partitions_to_bootstrap.contains(&partition);
                copy.update_min_copies(view, is_serving, has_skipped);
                copy.catch_up.applies_on_arrival |= !is_serving;
                if is_serving && !were.is_some_and(|were| were.serving.contains(&me)) {
                    copy.try_stop_applying_on_arrival();
                }
                if copy.has_waiting() {
                    self.receiver.mark_ready(partition);
                }
            }
            self.upkeep().store_retractions(turn, partition);
            // The unreachable owners could form a majority, and take writes that this node misses.
            let silent = replicas.serving.iter().filter(|node| !view.alive.contains(node)).count();
            let may_miss_writes = silent >= usize::from(replicas.majority()) || before.is_none();
            if serves
                && replicas.serving.len() > 1
                && may_miss_writes
                && let Some(copy) = self.local.partitions.get_mut(partition)
            {
                self.coordinator.lapse_grants_in(partition);
                copy.catch_up.may_be_stale = true;
                copy.catch_up.resumed_at_ms =
                    copy.catch_up.resumed_at_ms.or(before.is_none().then_some(turn.now.mono_ms));
            }
        }
        self.ownership.note_reachable_owners(view);
    }
}

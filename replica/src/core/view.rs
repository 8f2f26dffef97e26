//! Applies a new view of the cluster to the partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::core::{Action, Core, TurnState};
use crate::layout::View;
use crate::message::claims::{DepartedNode, Roster};
use crate::partition::{Partition, PartitionView};

impl Core {
    /// Marks owned partitions as stale after a time in which other nodes may have taken writes without this one.
    pub(super) fn mark_stale(&mut self, now_ms: u64) {
        let Some(view) = &self.view else { return };
        for local in self.partitions.iter_mut() {
            let serving = &view.replicas(local.id).serving;
            if serving.len() > 1 && serving.contains(&self.me.node) {
                local.catch_up.may_be_stale = true;
                local.catch_up.resumed_at_ms = Some(now_ms);
                self.terms.end(local.id);
                local.peers.values_mut().for_each(|peer| peer.has_fresh_report = false);
            }
        }
    }

    pub(super) fn on_view(&mut self, turn: &mut TurnState<'_>, view: Arc<View>) {
        self.leave_fast_path(turn);
        let before = self.view.replace(Arc::clone(&view));
        self.update_bundle_routes();
        if before.as_ref().is_none_or(|before| !view.differs_only_in_conditions(before)) {
            self.view_count += 1;
            self.apply_membership(turn, before.as_deref(), &view);
        }
        if let Some(before) = before {
            if view.conditions.absences != before.conditions.absences {
                self.handovers.lapse();
                self.handovers.bypassed_at_ms = Some(turn.now.mono_ms);
            }
            // It may have refused deltas.
            if before.is_impaired(view.me) && !view.is_impaired(view.me) {
                self.mark_stale(turn.now.mono_ms);
            }
            self.await_old_routes(turn, &before, &view);
            self.hedges.forget_shown(&before, &view);
        }
        self.reevaluate_pending(turn);
        self.begin_pipeline_round(turn);
    }

    /// Applies a change of the members, the owners or the live nodes.
    fn apply_membership(&mut self, turn: &mut TurnState<'_>, before: Option<&View>, view: &View) {
        let me = self.me.node;
        let incarnations: BTreeMap<_, _> =
            view.members.current().map(|(node, member)| (*node, member.incarnation)).collect();
        let departed =
            view.members.nodes.iter().filter(|(node, _)| !incarnations.contains_key(node)).map(|(node, member)| {
                let is_replaced = view.members.nodes.values().any(|other| other.replaces.contains(node));
                (*node, DepartedNode { last_incarnation: member.incarnation, is_replaced })
            });
        let departed = departed.collect();
        let roster = Arc::new(Roster { incarnations, departed });
        for partition in self.partitions.iter_mut() {
            let replicas = view.replicas(partition.id);
            partition.set_view(PartitionView {
                other_replicas: replicas.all().filter(|node| *node != me).collect(),
                previous_owners: replicas.former.iter().copied().filter(|node| *node != me).collect(),
                is_replica: replicas.contains(me),
                roster: Arc::clone(&roster),
            });
        }
        let is_only_owner = |id| view.replicas(id).serving == [me] && view.replicas(id).owners_with_lost() == 1;
        let has_others = |local: &Partition| local.has_other_replicas() || !is_only_owner(local.id);
        self.is_only_node = view.is_alone() && !self.partitions.iter().any(has_others);
        self.update_recording();
        let liveness_changed = before.as_ref().map(|before| &before.alive ^ &view.alive).unwrap_or_default();
        self.update_previous_owners(turn, before, view);
        self.repairs_in_flight.retain_nodes(|node| view.alive.contains(node));
        let has_skipped = before.as_ref().is_some_and(|it| view.members.layouts.has_skipped_since(&it.members.layouts));
        for partition in self.share().collect::<Vec<_>>() {
            let were = before.as_ref().map(|before| before.replicas(partition));
            let replicas = view.replicas(partition);
            if were != Some(replicas) || replicas.all().any(|node| liveness_changed.contains(&node)) {
                self.partitions_to_sync.insert(partition);
                self.terms.end(partition);
            } else if before.as_ref().is_some_and(|before| before.placement != view.placement) {
                self.terms.end(partition);
            }
            // Owners that this node did not know of have granted it nothing.
            if were.is_none_or(|were| were.serving != replicas.serving) {
                self.handovers.lapse_in(partition);
            }
            let serves = replicas.serving.contains(&me);
            if serves && were.is_some_and(|were| !were.contains(me)) {
                // This node missed writes and may have dropped its copy. It bootstraps like a new node, whether it is a
                // target or serves only until others have bootstrapped.
                self.partitions_to_bootstrap.insert(partition);
                turn.out.push(Action::Dropped(partition));
            } else if !serves {
                self.partitions_to_bootstrap.remove(&partition);
            } else if has_skipped && let Some(local) = self.partitions.get_mut(partition) {
                // It also missed writes while others owned the partition. Strict writes accounted for it; for the rest
                // it catches up first.
                local.catch_up.has_skipped_layout = true;
            }
            if let Some(local) = self.partitions.get_mut(partition) {
                let is_serving = serves && !self.partitions_to_bootstrap.contains(&partition);
                local.update_min_copies(view, is_serving, has_skipped);
                local.catch_up.is_eager |= !is_serving;
                if is_serving && !were.is_some_and(|were| were.serving.contains(&me)) {
                    local.try_end_eager();
                }
                if local.has_waiting() {
                    self.waiting.mark_ready(partition);
                }
            }
            self.store_retractions(turn, partition);
            // The unreachable owners could form a majority, and take writes that this node misses.
            let silent = replicas.serving.iter().filter(|node| !view.alive.contains(node)).count();
            let may_miss_writes = silent >= usize::from(replicas.majority()) || before.is_none();
            if serves
                && replicas.serving.len() > 1
                && may_miss_writes
                && let Some(local) = self.partitions.get_mut(partition)
            {
                self.handovers.lapse_in(partition);
                local.catch_up.may_be_stale = true;
                local.catch_up.resumed_at_ms =
                    local.catch_up.resumed_at_ms.or(before.is_none().then_some(turn.now.mono_ms));
            }
        }
        self.partitions_without_hint_room.retain(|partition| view.coordinator(*partition).is_none());
    }
}

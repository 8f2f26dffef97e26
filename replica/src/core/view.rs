//! Applies a new view of the cluster to the partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::core::{Action, Core, Step};
use crate::layout::View;
use crate::message::claims::{Gone, Roster};
use crate::partition::PartitionView;

impl Core {
    /// Marks owned partitions as stale after a process pause, during which other nodes may have taken writes.
    pub(super) fn was_stopped(&mut self, now_ms: u64) {
        let Some(view) = &self.view else { return };
        for slot in self.partitions.iter_mut().flatten() {
            let serving = &view.replicas(slot.id).serving;
            if serving.len() > 1 && serving.contains(&self.me.node) {
                (slot.was_away, slot.resumed_ms) = (true, Some(now_ms));
                slot.peers.values_mut().for_each(|peer| peer.is_fresh = false);
            }
        }
    }

    pub(super) fn on_view(&mut self, step: &mut Step<'_>, view: Arc<View>) {
        let me = self.me.node;
        let runs: BTreeMap<_, _> = view.members.current().map(|(node, member)| (*node, member.incarnation)).collect();
        let gone = view.members.nodes.iter().filter(|(node, _)| !runs.contains_key(node)).map(|(node, member)| {
            let is_replaced = view.members.nodes.values().any(|other| other.replaces.contains(node));
            (*node, Gone { run: member.incarnation, is_replaced })
        });
        let gone = gone.collect();
        let roster = Arc::new(Roster { runs, gone });
        for partition in self.partitions.iter_mut().flatten() {
            let replicas = view.replicas(partition.id);
            partition.set_view(PartitionView {
                others: replicas.all().filter(|node| *node != me).collect(),
                former: replicas.former.iter().copied().filter(|node| *node != me).collect(),
                is_replica: replicas.contains(me),
                roster: Arc::clone(&roster),
            });
        }
        let before = self.view.replace(Arc::clone(&view));
        let turned = before.as_ref().map(|before| &before.alive ^ &view.alive).unwrap_or_default();
        self.note_formers(step, before.as_deref(), &view);
        self.in_flight.keep(|node| view.alive.contains(node));
        let has_skipped = before.as_ref().is_some_and(|it| view.members.layouts.skip_some_of(&it.members.layouts));
        for partition in self.share().collect::<Vec<_>>() {
            let (were, replicas) = (before.as_ref().map(|before| before.replicas(partition)), view.replicas(partition));
            if were != Some(replicas) || replicas.all().any(|node| turned.contains(&node)) {
                self.compared_next.insert(partition.number());
            }
            let serves = replicas.serving.contains(&me);
            if serves && were.is_some_and(|were| !were.contains(me)) {
                // This node missed writes and may have dropped its copy. It bootstraps like a new node, whether it is a
                // target or serves only until others have bootstrapped.
                self.returning.insert(partition);
                step.out.push(Action::Dropped(partition));
            } else if !serves {
                self.returning.remove(&partition);
            } else if has_skipped && let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() {
                // It also missed writes while others owned the partition. Strict writes accounted for it; for the rest
                // it catches up first.
                slot.is_behind = true;
            }
            if let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() {
                slot.note_copies(&view, serves && !self.returning.contains(&partition), has_skipped);
            }
            // The unreachable owners could form a majority, and take writes that this node misses.
            let silent = replicas.serving.iter().filter(|node| !view.alive.contains(node)).count();
            let hears_few = silent >= usize::from(replicas.majority()) || before.is_none();
            if serves
                && replicas.serving.len() > 1
                && hears_few
                && let Some(slot) = self.partitions[usize::from(partition.number())].as_mut()
            {
                slot.was_away = true;
                slot.resumed_ms = slot.resumed_ms.or(before.is_none().then_some(step.now.mono_ms));
            }
        }
        self.too_full_for.retain(|partition| view.coordinator(*partition).is_none());
        if let Some(before) = before {
            self.await_old_ways(step, &before, &view);
        }
        self.settle_pending(step);
        self.dispatch_parked(step);
    }
}

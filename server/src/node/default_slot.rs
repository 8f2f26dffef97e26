//! Decides when the keys of a cluster with the [default slot](crate::keyspace::slots::default_slot) are gathered or spread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use replica::{Capabilities, Members, View};

use crate::keyspace::slots::Footprint;
use crate::keyspace::slots::default_slot::{self, Policy};
use crate::keyspace::slots::rules::{KeySet, Origin, Rules};
use crate::node::Node;

/// A change of the rules that the size of the cluster calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DefaultMove {
    Gather,
    Spread,
}

/// Returns whether every member that owns data owns all of it. A member that has no role yet is not counted.
pub(crate) fn all_owners_hold_all_keys(members: &Members) -> bool {
    members.decided().len() <= usize::from(members.replicas())
}

/// Returns whether more reachable nodes own data than there are replicas. An unreachable owner may be about to be replaced.
fn has_grown(view: &View) -> bool {
    let roles = view.members.decided();
    let reachable = roles.keys().filter(|node| view.alive.contains(node)).count();
    // Until the first layout, a successor has a role too.
    view.members.layouts.iter().len() > 0 && reachable > usize::from(view.members.replicas())
}

impl Node {
    /// Returns the move that is due, given the rules in force.
    pub(crate) fn due_default_move(&self, rules: &Rules) -> Option<DefaultMove> {
        let is_enabled = self.slots.policy() == Policy::Default && self.config.auto_slots.get() > 0;
        if !is_enabled || self.is_yet_to_join() || !self.peers.all_have(Capabilities::DEFAULT_SLOT) {
            return None;
        }
        let view = self.view();
        if rules.gather_all_automatically() {
            let needs_all = self.cross_slot.recorded_need().contains(&KeySet::All);
            return (has_grown(&view) && !needs_all).then_some(DefaultMove::Spread);
        }
        // One node is one Redis already, on all its cores. With one replica, a second node is growth.
        let is_cluster = !view.is_alone() || self.slot_moves.has_joiner.load(Ordering::Relaxed);
        let is_small = view.members.replicas() > 1 && all_owners_hold_all_keys(&view.members);
        (is_cluster && is_small && rules.gathering(&KeySet::All).is_none()).then_some(DefaultMove::Gather)
    }

    /// Returns the move that is due now.
    pub(crate) fn next_default_move(&self) -> Option<DefaultMove> {
        let rules = self.slots.known().rules().clone();
        self.due_default_move(&rules)
    }

    /// Returns whether keys are moving between slots, or are about to.
    pub(crate) fn is_moving_keys(&self) -> bool {
        // In this order, a move that begins in between is seen.
        self.next_default_move().is_some() || self.slots.known().holds(&Footprint::AllAtHome)
    }

    /// Returns the rules after a spread. What scripts and transactions have used together stays gathered.
    pub(crate) fn spread_rules(&self, rules: &Rules) -> Rules {
        let mut spread = rules.lasting();
        for set in self.cross_slot.recorded_need() {
            spread.gather(&set, Origin::Automatic);
        }
        spread
    }

    /// Stores a policy in the cluster metadata.
    pub(crate) fn set_slot_policy(self: &Arc<Self>, policy: Policy) -> Result<(), String> {
        let mut outcome = Ok(());
        self.with_cluster(|cluster, _, out| {
            if Policy::of(cluster.decisions()) != policy {
                outcome = cluster.decide(default_slot::NAME, policy.value(), out);
            }
        });
        outcome.map_err(|why| why.to_string())
    }

    /// Waits until a single node has gathered its keys for a node with these capabilities that is about to join. So that one
    /// copies each key once, and no client ever meets a cluster with spread keys.
    pub(crate) async fn prepare_for_joiner(self: &Arc<Self>, theirs: Capabilities) {
        if !self.is_standalone() || self.slots.policy() != Policy::Default || !theirs.has(Capabilities::DEFAULT_SLOT) {
            return;
        }
        if self.config.auto_slots.get() == 0 {
            // The value is no longer than the one that it replaces.
            let _ = self.set_slot_policy(Policy::Spread);
            return;
        }
        let mut changes = self.slot_moves.changes.subscribe();
        self.slot_moves.has_joiner.store(true, Ordering::Relaxed);
        self.slot_moves.changes.send_replace(());
        while self.is_standalone() && (self.next_default_move().is_some() || self.slots.is_in_transit()) {
            // The sender lives as long as the node.
            let _ = changes.changed().await;
        }
        self.slot_moves.has_joiner.store(false, Ordering::Relaxed);
    }
}

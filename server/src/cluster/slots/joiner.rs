//! Gathers the keys of a single node for the [default slot](crate::cluster::slots::default_slot), when a second one joins.

use std::sync::atomic::Ordering;

use replica::{Members, PartitionId};

use crate::cluster::ClusterState;
use crate::cluster::slots::Footprint;
use crate::cluster::slots::default_slot::{self, Policy};
use crate::cluster::slots::rules::{ONLY_SLOT, Origin, Rules};

/// Returns whether every member that owns data owns all of it. A member that has no role yet is not counted.
pub(crate) fn all_owners_hold_all_keys(members: &Members) -> bool {
    members.decided().len() <= usize::from(members.replicas())
}

impl ClusterState {
    /// Returns whether a second node waits for this one to gather its keys. One node alone is one Redis already, on all its cores.
    pub(crate) fn must_gather_for_joiner(&self) -> bool {
        self.transit.has_joiner.load(Ordering::Relaxed)
            && self.is_standalone()
            && self.slots.policy() == Policy::Default
            && !self.slots.are_one()
    }

    /// Describes the members that have no keys because all are in the default slot, with the command that changes that.
    pub(crate) fn members_without_keys(&self) -> Option<String> {
        let view = self.view();
        if !self.slots.has_default_slot() || all_owners_hold_all_keys(&view.members) {
            return None;
        }
        let replicas = view.replicas(PartitionId::of_slot(ONLY_SLOT));
        let idle = view.members.decided().into_keys().filter(|owner| !replicas.contains(*owner));
        let mut names: Vec<String> = idle.map(|owner| view.name(owner)).collect();
        crate::base::cold::sort(&mut names);
        let subject = match &names[..] {
            [] => return None,
            [name] => format!("{name} has"),
            names => format!("{} have", names.join(", ")),
        };
        Some(format!(
            "{subject} no keys yet, because all are in one slot: DOT.SLOTS SPREAD spreads them over all nodes"
        ))
    }

    /// Returns whether keys are moving between slots, or are about to.
    pub(crate) fn is_moving_keys(&self) -> bool {
        // In this order, a move that begins in between is seen.
        self.must_gather_for_joiner() || self.slots.known().holds(&Footprint::AllAtHome)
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
    pub(crate) fn set_slot_policy(&self, policy: Policy) -> Result<(), String> {
        let mut outcome = Ok(());
        self.with_cluster(|cluster, _, out| {
            if Policy::of(cluster.decisions()) != policy {
                outcome = cluster.decide(default_slot::NAME, policy.value(), out);
            }
        });
        outcome.map_err(|why| why.to_string())
    }

    /// Waits until a single node has gathered its keys for a node that is about to join. So that one
    /// copies each key once, and no client ever meets a cluster with spread keys.
    pub(crate) async fn prepare_for_joiner(&self) {
        if !self.is_standalone() || self.slots.policy() != Policy::Default {
            return;
        }
        if self.config.auto_slots.get() == 0 {
            // The value is no longer than the one that it replaces.
            let _ = self.set_slot_policy(Policy::Spread);
            return;
        }
        let mut changes = self.transit.changes.subscribe();
        self.transit.has_joiner.store(true, Ordering::Relaxed);
        self.transit.changes.send_replace(());
        while self.is_standalone() && (self.must_gather_for_joiner() || self.slots.is_in_transit()) {
            // The sender lives as long as the node.
            let _ = changes.changed().await;
        }
        self.transit.has_joiner.store(false, Ordering::Relaxed);
    }
}

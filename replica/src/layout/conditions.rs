//! The states between healthy and unreachable. `cluster/pings.rs` finds them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::layout::View;
use crate::quorum::Route;

/// A reason for a reachable node to leave coordination to the next owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Condition {
    /// It is about to stop.
    Leaving,
    /// Its disk is slow, or hangs.
    SlowDisk,
    /// Its disk has no room for more data.
    FullDisk,
}

/// A node's statement about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Declared {
    pub(crate) condition: Condition,
    /// Whether it has stepped aside. It stays if most nodes are no better off.
    pub(crate) is_aside: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(crate) declared: BTreeMap<NodeId, Declared>,
    /// The members that have not answered a ping in time. They are sent no writes.
    pub(crate) overdue: BTreeSet<NodeId>,
    /// Those of them that no peer has heard for a while. Reads and retryable writes go to the next owner.
    pub(crate) silent: BTreeSet<NodeId>,
    /// How often this node has learned that a peer had gone on without it.
    pub(crate) absences: u64,
}

impl View {
    /// Returns the condition that a reachable member has [declared](crate::Cluster::set_condition).
    #[must_use]
    pub fn condition(&self, node: NodeId) -> Option<Condition> {
        self.conditions.declared.get(&node).map(|declared| declared.condition)
    }

    /// Returns whether a member has stepped aside because of its condition.
    #[must_use]
    #[inline]
    pub fn has_stepped_aside(&self, node: NodeId) -> bool {
        self.conditions.declared.get(&node).is_some_and(|declared| declared.is_aside)
    }

    /// Returns whether a member answers no node's pings, so that reads and retryable writes go to the next owner.
    #[must_use]
    #[inline]
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.conditions.silent.contains(&node)
    }

    /// Returns whether this view has the members, owners and live nodes of an earlier one, and other conditions.
    #[must_use]
    pub fn differs_only_in_conditions(&self, before: &View) -> bool {
        self.conditions != before.conditions
            && Arc::ptr_eq(&self.replicas, &before.replicas)
            && self.alive == before.alive
            && self.detours == before.detours
    }

    /// Returns whether a member has yet to answer this node's ping.
    #[must_use]
    #[inline]
    pub fn is_overdue(&self, node: NodeId) -> bool {
        self.conditions.overdue.contains(&node)
    }

    /// Returns whether all reachable peers are overdue, so that they may be bypassing this node.
    #[inline]
    pub(crate) fn may_be_cut_off(&self) -> bool {
        let Conditions { overdue, silent, .. } = &self.conditions;
        !overdue.is_empty() && overdue.len() + 1 == self.alive.len() && silent.is_empty()
    }

    /// Returns whether a member coordinates only if no other owner can.
    #[inline]
    pub(crate) fn is_passed_over(&self, node: NodeId) -> bool {
        self.has_stepped_aside(node) || self.is_silent(node)
    }

    /// Returns whether a member's acknowledgement may never come. A sloppy quorum does not wait for it.
    #[must_use]
    #[inline]
    pub fn is_impaired(&self, node: NodeId) -> bool {
        self.is_silent(node) || (self.has_stepped_aside(node) && self.condition(node) != Some(Condition::Leaving))
    }

    /// Returns whether the owner that would otherwise coordinate a route is silent.
    #[inline]
    pub(crate) fn bypasses_silent_owner(&self, route: Route) -> bool {
        if self.conditions.silent.is_empty() {
            return false;
        }
        let coordinator = self.coordinator_for(route.partition, route.locality);
        let mut earlier = self.replicas_on(route).serving.iter().take_while(|node| Some(**node) != coordinator);
        earlier.any(|node| self.is_silent(*node) && !self.has_stepped_aside(*node))
    }

    pub(crate) fn with_conditions(&self, conditions: Conditions) -> Self {
        Self { conditions, ..self.clone() }.with_local_replicas()
    }
}

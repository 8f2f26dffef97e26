//! The ways to members that this node cannot reach itself. `cluster/probes.rs` finds them.

use std::collections::BTreeMap;

use crate::id::NodeId;
use crate::layout::View;
use crate::quorum::Route;

/// The state of an unreachable member that may still coordinate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Detour {
    /// Not all peers have said whether they reach it.
    Unknown,
    /// This peer reaches it. The list has the members that it cannot reach itself.
    Through(NodeId, Vec<NodeId>),
}

pub(crate) type Detours = BTreeMap<NodeId, Detour>;

impl View {
    /// Returns whether requests may go to a member that is not among the [live nodes](View::alive), through a third one.
    #[must_use]
    pub fn has_detours(&self) -> bool {
        !self.detours.is_empty()
    }

    /// Returns the detour to an owner that precedes all reachable ones. One without a majority is no better than the next.
    pub(crate) fn detour(&self, route: Route) -> Option<&Detour> {
        if self.detours.is_empty() {
            return None;
        }
        let replicas = self.replicas_on(route);
        let unreachable = replicas.serving.iter().take_while(|node| !self.alive.contains(node));
        unreachable.filter_map(|node| self.detours.get(node)).find(|detour| match detour {
            Detour::Unknown => true,
            Detour::Through(_, lacks) => {
                replicas.serving.iter().filter(|node| !lacks.contains(node)).count() >= replicas.majority().into()
            }
        })
    }

    /// Returns the node to which this one sends a route's reads and writes.
    pub(crate) fn next_hop(&self, route: Route) -> Option<NodeId> {
        match self.detour(route) {
            Some(Detour::Through(peer, _)) => Some(*peer),
            _ => self.first_hop(route),
        }
    }

    /// Returns whether a route's writes wait, because their coordinator may only be out of this node's reach.
    pub(crate) fn awaits_probes(&self, route: Route) -> bool {
        self.detour(route) == Some(&Detour::Unknown)
    }
}

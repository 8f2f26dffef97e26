//! Compacts the clock entries of retired incarnations, so that a clock does not grow with every restart.
//!
//! ```text
//! the node restarts --> every node fences its earlier incarnations, and reports the events that it has of them
//!   --> all of those events are in every replica's durable clock: this replica seals
//!   --> every replica's durable clock has the seal: this replica fills the gaps (see `crate::context`)
//! ```
//! A restart does not prove that the earlier incarnation has stopped: a copy of its data directory may be running out
//! of reach. So sealing waits for `Settings::over_after_ms`.
//!
//! The last incarnation of a replaced node is retired too, or its lost events would leave a permanent gap in clocks.
//! That of a removed node is not: it may only have been cut off, and may return through a layout from its own side.
//!
//! A replica seals only when it has every event of those incarnations, whatever others have sealed, because a lost or
//! restored disk has lost its seal too. A replica without the seal that meets a filled clock is streamed the partition.

use std::collections::BTreeSet;

use crate::id::{Actor, Incarnation, NodeId};
use crate::partition::Partition;

impl Partition {
    /// Returns, for each node with retired incarnations in the clock, the incarnation that follows them: its current
    /// one, or for a replaced node the one after its last.
    fn actors_to_seal(&self) -> Vec<Actor> {
        let clock = &self.meta.clock;
        let nodes: BTreeSet<_> = clock.stretches().map(|(first, _)| first.actor.node).collect();
        // A departed node's last incarnation may be known only from its writes. A seal is not an event.
        let after_departed = |node: &NodeId| {
            let gone = self.cluster.roster.departed.get(node)?;
            let after = |it: Incarnation| Incarnation(it.0.saturating_add(gone.is_replaced.into()));
            let last = clock.stretches().map(|(_, last)| last).filter(|last| last.actor.node == *node).max()?;
            let latest = last.actor.incarnation;
            Some(after(gone.last_incarnation).max(if last.counter > 0 { after(latest) } else { latest }))
        };
        let actor_of = |node: NodeId| {
            let current = self.cluster.roster.incarnations.get(&node).copied().or_else(|| after_departed(&node));
            current
                .filter(|incarnation| Some(*incarnation) <= self.cleanup.max_sealable_incarnation)
                .map(|incarnation| Actor { node, incarnation })
        };
        let has_retired = |actor: &Actor| {
            !clock.is_filled_up_to(actor) && predecessor(actor).is_some_and(|before| !clock.until(&before).is_empty())
        };
        nodes.into_iter().filter_map(actor_of).filter(has_retired).collect()
    }

    /// Seals or fills retired incarnations where that is possible now.
    pub(super) fn retire_incarnations(&mut self) {
        if !self.cluster.is_replica || !self.is_whole() || self.inbound().is_some() {
            return;
        }
        for actor in self.actors_to_seal() {
            let Some(last) = predecessor(&actor) else { continue };
            let all_have_sealed = || {
                self.cluster
                    .other_replicas
                    .iter()
                    .all(|node| self.peers.get(node).is_some_and(|it| it.clock.is_sealed(&actor)))
            };
            if !self.meta.clock.is_sealed(&actor) {
                let is_sole_copy = self.is_alone() && !self.has_waiting();
                if is_sole_copy || self.is_closed(&last) {
                    self.meta_mut().clock.seal(&actor);
                } else {
                    self.start_closing(last);
                }
            } else if all_have_sealed() {
                // A replica without the seal could take the filled gaps for events that it lacks.
                self.meta_mut().clock.fill(&actor);
            }
        }
    }

    /// Returns whether this replica has every event of this node's earlier incarnations.
    pub(in crate::partition) fn has_all_earlier_incarnations(&self) -> bool {
        self.is_alone() || self.meta.clock.is_sealed(&self.me)
    }

    /// Returns whether any retired incarnation is still to be sealed or filled.
    pub(super) fn has_incarnations_to_retire(&self) -> bool {
        self.cluster.is_replica && !self.actors_to_seal().is_empty()
    }

    /// Returns the incarnations that must be closed before this replica can seal.
    pub(super) fn actors_to_close(&self) -> impl Iterator<Item = Actor> + '_ {
        let actors = if self.cluster.is_replica { self.actors_to_seal() } else { Default::default() };
        let unsealed = actors.into_iter().filter(|it| !self.meta.clock.is_sealed(it));
        unsealed.filter_map(|actor| predecessor(&actor))
    }
}

/// Returns the preceding incarnation number, which need not have been used.
fn predecessor(actor: &Actor) -> Option<Actor> {
    let incarnation = Incarnation(actor.incarnation.0.checked_sub(1)?);
    Some(Actor { incarnation, ..*actor })
}

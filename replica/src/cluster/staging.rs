//! Layout changes: staged on this node, proposed as one plan, and committed by that plan's id.

use crate::cluster::Cluster;
use crate::cluster::interface::ClusterAction;
use crate::id::NodeId;
use crate::layout::{Layout, LayoutChange, Proposal, Refused, check_change, propose};
use crate::placement::{DEFAULT_ZONE, Role};

impl Cluster {
    /// Returns the changes staged on this node. They do not survive a restart.
    #[must_use]
    pub fn staged(&self) -> &[LayoutChange] {
        &self.staged_changes
    }

    /// Stages a layout change, to be [proposed](Self::propose) and committed with the others.
    ///
    /// # Errors
    /// [`Refused`] if the change is invalid.
    pub fn stage(&mut self, change: LayoutChange) -> Result<(), Refused> {
        check_change(&change, &self.members, &self.view.alive)?;
        let node_of = |change: &LayoutChange| match change {
            LayoutChange::Role(node, _) | LayoutChange::Leave(node) | LayoutChange::Remove(node) => Some(*node),
            LayoutChange::Replicas(_) => None,
        };
        // A later change replaces an earlier one for the same node, or for the number of replicas.
        self.staged_changes.retain(|other| node_of(other) != node_of(&change));
        self.staged_changes.push(change);
        Ok(())
    }

    /// Discards the staged changes.
    pub fn revert(&mut self) {
        self.staged_changes.clear();
    }

    /// Computes the owners and moves that a commit would cause, without changing anything.
    ///
    /// # Errors
    /// [`Refused`] if the staged changes cannot be applied.
    pub fn propose(&self) -> Result<Proposal, Refused> {
        // Check again: a node staged for removal may have returned.
        self.staged_changes.iter().try_for_each(|change| check_change(change, &self.members, &self.view.alive))?;
        let mut proposal = match self.automatic_changes() {
            Some(changes) => propose(&self.members, &changes)?.staying_automatic(&self.members),
            None => propose(&self.members, &self.planned_changes())?,
        };
        let silent = |node: &NodeId| self.members.nodes.get(node).filter(|_| !self.view.alive.contains(node));
        proposal.plan.violations.extend(self.staged_changes.iter().filter_map(|change| match change {
            LayoutChange::Leave(node) => Some(format!(
                "{} does not answer: it hands over its partitions when it returns (stage REMOVE if it never will)",
                silent(node)?.name
            )),
            LayoutChange::Remove(node) => Some(format!(
                "{} is taken for dead: if it is only cut off, the writes that only it holds will be lost",
                silent(node)?.name
            )),
            _ => None,
        }));
        Ok(proposal)
    }

    /// Returns the staged changes, after those that give each role in the default zone the zone that its node has declared.
    fn planned_changes(&self) -> Vec<LayoutChange> {
        let located = self.members.decided().into_iter().filter_map(|(node, role)| {
            let zone = self.zones.get(&node).filter(|zone| role.zone == DEFAULT_ZONE && **zone != role.zone)?;
            Some(LayoutChange::Role(node, Role { zone: zone.clone(), ..role }))
        });
        located.chain(self.staged_changes.iter().cloned()).collect()
    }

    /// Commits the proposal with this `id`. Old owners serve until the new ones have bootstrapped.
    ///
    /// # Errors
    /// [`Refused::OtherPlan`] if the current proposal has another id, or any error of [`Self::propose`].
    pub fn commit(&mut self, id: u64, now_ms: u64, out: &mut Vec<ClusterAction>) -> Result<(), Refused> {
        let proposal = self.propose()?;
        if proposal.id != id {
            return Err(Refused::OtherPlan { now: proposal.id });
        }
        self.staged_changes.clear();
        self.apply_layout(proposal.layout, now_ms, out);
        Ok(())
    }

    /// Replaces the current layouts with this one, and gossips it.
    pub(super) fn apply_layout(&mut self, layout: Layout, now_ms: u64, out: &mut Vec<ClusterAction>) {
        self.members.layouts.commit(self.actor(), layout);
        self.has_member_changes = true;
        self.publish(now_ms, out);
        self.broadcast_members(out);
    }
}

//! Changes of the layout: staged on this node, proposed as one plan, and committed only as that.

use crate::cluster::Cluster;
use crate::cluster::interface::ClusterAction;
use crate::id::NodeId;
use crate::layout::{Layout, LayoutChange, Proposal, Refused, check, propose};

impl Cluster {
    /// What is staged here: on this node, as long as it runs.
    #[must_use]
    pub fn staged(&self) -> &[LayoutChange] {
        &self.staged
    }

    /// Notes a change of the layout, to be [proposed](Self::propose) and committed with the others.
    ///
    /// # Errors
    /// [`Refused`] if it cannot be.
    pub fn stage(&mut self, change: LayoutChange) -> Result<(), Refused> {
        check(&change, &self.members, &self.view.alive)?;
        let node_of = |change: &LayoutChange| match change {
            LayoutChange::Role(node, _) | LayoutChange::Leave(node) | LayoutChange::Remove(node) => Some(*node),
            LayoutChange::Replicas(_) => None,
        };
        // The last word on a node, and on the number of replicas, counts.
        self.staged.retain(|other| node_of(other) != node_of(&change));
        self.staged.push(change);
        Ok(())
    }

    /// Forgets what is staged.
    pub fn revert(&mut self) {
        self.staged.clear();
    }

    /// What committing would do: who owns what then, and what moves. Changes nothing.
    ///
    /// # Errors
    /// [`Refused`] if it cannot be done.
    pub fn propose(&self) -> Result<Proposal, Refused> {
        // What could be staged then may not be committed now: a node may be back.
        self.staged.iter().try_for_each(|change| check(change, &self.members, &self.view.alive))?;
        let mut proposal = propose(&self.members, &self.staged)?;
        let silent = |node: &NodeId| self.members.nodes.get(node).filter(|_| !self.view.alive.contains(node));
        proposal.plan.violations.extend(self.staged.iter().filter_map(|change| match change {
            LayoutChange::Leave(node) => Some(format!(
                "{} does not answer: it hands over what it has when it is back (REMOVE is for one that will not be)",
                silent(node)?.name
            )),
            LayoutChange::Remove(node) => Some(format!(
                "{} is taken for dead: if it is only cut off, the cluster loses what it alone has taken since",
                silent(node)?.name
            )),
            _ => None,
        }));
        Ok(proposal)
    }

    /// Commits what was proposed as `id`. Old owners serve until the new ones hold everything.
    ///
    /// # Errors
    /// [`Refused::OtherPlan`] if that is not what would be proposed now.
    pub fn commit(&mut self, id: u64, now_ms: u64, out: &mut Vec<ClusterAction>) -> Result<(), Refused> {
        let proposal = self.propose()?;
        if proposal.id != id {
            return Err(Refused::OtherPlan { now: proposal.id });
        }
        self.staged.clear();
        self.live_by(proposal.layout, now_ms, out);
        Ok(())
    }

    /// Puts a layout in place of those that hold, and tells everybody.
    pub(super) fn live_by(&mut self, layout: Layout, now_ms: u64, out: &mut Vec<ClusterAction>) {
        self.members.commit(self.actor(), layout);
        self.changed = true;
        self.publish(now_ms, out);
        self.tell_all(out);
    }
}

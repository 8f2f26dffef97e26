//! Changes and gossips the cluster metadata.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::cluster::interface::{ClusterAction, Gossip};
use crate::cluster_metadata::{Decisions, Undecided};
use crate::id::NodeId;

impl Cluster {
    /// Returns the cluster metadata.
    #[must_use]
    pub fn decisions(&self) -> &Decisions {
        &self.metadata
    }

    /// Sets a cluster-wide value, or deletes it if `value` is `None`.
    ///
    /// # Errors
    /// [`Undecided`] if a size limit would be exceeded.
    pub fn decide(&mut self, name: &[u8], value: Option<&[u8]>, out: &mut Vec<ClusterAction>) -> Result<(), Undecided> {
        self.metadata.decide(self.actor(), name, value)?;
        self.publish_metadata(out);
        Ok(())
    }

    /// Sets or deletes this node's own value under a name, beside those of the other nodes. See [`Decisions::declared`].
    ///
    /// # Errors
    /// [`Undecided`] if a size limit would be exceeded.
    pub fn declare(
        &mut self,
        name: &[u8],
        value: Option<&[u8]>,
        out: &mut Vec<ClusterAction>,
    ) -> Result<(), Undecided> {
        if !self.metadata.declared(name).filter(|(node, _)| *node == self.me).map(|(_, own)| own).eq(value) {
            self.metadata.declare(self.actor(), name, value)?;
            self.publish_metadata(out);
        }
        Ok(())
    }

    pub(super) fn apply_metadata(&mut self, out: &mut Vec<ClusterAction>) {
        out.push(ClusterAction::Decided(Arc::new(self.metadata.clone())));
        if self.update_zones() {
            out.push(ClusterAction::View(Arc::clone(&self.view)));
        }
    }

    pub(super) fn publish_metadata(&mut self, out: &mut Vec<ClusterAction>) {
        self.apply_metadata(out);
        for node in self.view.alive.iter().filter(|node| **node != self.me) {
            self.send_metadata(*node, out);
        }
    }

    pub(super) fn send_metadata(&self, to: NodeId, out: &mut Vec<ClusterAction>) {
        if !self.metadata.is_empty() {
            let decided = Gossip::Decided(self.members.cluster, Box::new(self.metadata.clone()));
            out.push(ClusterAction::Send(to, decided));
        }
    }
}

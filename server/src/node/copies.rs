//! Fetches the description of one node's own copy of a key. No quorum is asked, and nothing is repaired.

use std::sync::Arc;

use replica::{Capabilities, NodeId};
use tokio::sync::oneshot;

use crate::keyspace::description::OwnCopy;
use crate::node::Node;
use crate::node::mailbox::{ToWorker, worker_of};
use crate::peer::queries::Query;

/// Asks a worker to describe its copy of a key.
pub struct CopyRequest {
    pub(crate) stored_name: Vec<u8>,
    /// Gets `None` if the partition cannot be read now.
    pub(crate) done: CopyReceiver,
}

type CopyReceiver = Box<dyn FnOnce(Option<OwnCopy>, &Node) + Send>;

impl Node {
    pub(super) fn describe_own_copy(&self, stored_name: Vec<u8>, done: CopyReceiver) {
        let worker = worker_of(self.slots.partition_of_stored(&stored_name), self.workers());
        self.send_to_worker(worker, ToWorker::Describe(CopyRequest { stored_name, done }));
    }

    /// Returns the copy that a node has, or the reason that it is not known.
    pub(crate) async fn copy_at(self: &Arc<Self>, owner: NodeId, stored_name: &[u8]) -> Result<OwnCopy, &'static str> {
        const NO_ANSWER: &str = "did not answer, or is busy";
        if owner == self.id {
            let (sender, copy) = oneshot::channel();
            // The client may be gone by then.
            self.describe_own_copy(stored_name.to_vec(), Box::new(move |copy, _| drop(sender.send(copy))));
            return copy.await.ok().flatten().ok_or(NO_ANSWER);
        }
        if !self.view().alive.contains(&owner) {
            return Err("unreachable");
        }
        if !self.peers.having(Capabilities::DESCRIPTIONS).contains(&owner) {
            return Err("runs an earlier release, or is not connected");
        }
        let answer = self.query(&[owner].into(), Query::Copy(stored_name.into())).first_value().await;
        answer.and_then(|encoded| postcard::from_bytes(&encoded.0).ok()).ok_or(NO_ANSWER)
    }
}

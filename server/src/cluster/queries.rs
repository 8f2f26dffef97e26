//! Asks other nodes for what they keep in memory, and answers them.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use replica::{ByteString, Gossip, NodeId, SILENCE_MS};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

use crate::cluster::mailbox::{CopyReceiver, ToWorker, worker_of};
use crate::cluster::metadata_lock::Holder;
use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::queries::{Query, QueryBody, QueryNews};
use crate::cluster::{ClusterState, Handle};

/// A peer that takes longer is about to count as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(SILENCE_MS);

type Senders = HashMap<u64, UnboundedSender<Option<ByteString>>>;

/// The queries that wait for answers.
#[derive(Debug, Default)]
pub(crate) struct Queries(Mutex<Senders>);

impl Queries {
    fn lock(&self) -> MutexGuard<'_, Senders> {
        self.0.lock()
    }
}

/// The answers to a query that has been sent.
pub(crate) struct Answers {
    node: Handle,
    id: u64,
    expected: usize,
    deadline: Instant,
    received: UnboundedReceiver<Option<ByteString>>,
}

impl Answers {
    pub(crate) fn are_expected(&self) -> bool {
        self.expected > 0
    }

    /// Returns the first value that a peer has, or `None` once all have answered or timed out.
    pub(crate) async fn first_value(mut self) -> Option<ByteString> {
        for _ in 0..self.expected {
            let answer = tokio::time::timeout_at(self.deadline, self.received.recv()).await.ok()??;
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    /// Returns the values of all peers that answer in time.
    pub(crate) async fn all_values(mut self) -> Vec<ByteString> {
        let mut values = Vec::new();
        for _ in 0..self.expected {
            let Ok(Some(answer)) = tokio::time::timeout_at(self.deadline, self.received.recv()).await else { break };
            values.extend(answer);
        }
        values
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.node.queries.lock().remove(&self.id);
    }
}

impl ClusterState {
    /// Sends a query to every reachable peer.
    pub(crate) fn query_peers(&self, query: Query) -> Answers {
        self.query(&(&self.peers.connected() & &self.view().alive), query)
    }

    /// Waits until every reachable member has this node's cluster metadata, and this node has theirs. A link keeps the order
    /// of gossip and queries, so an answer shows that all earlier gossip has been applied.
    pub(crate) async fn exchange_metadata(&self) {
        let peers = &self.peers.connected() & &self.view().alive;
        self.query(&peers, Query::Metadata).first_value().await;
    }

    pub(crate) fn query(&self, peers: &BTreeSet<NodeId>, query: Query) -> Answers {
        let id = self.peers.next_id();
        let (sender, received) = unbounded_channel();
        self.queries.lock().insert(id, sender);
        let frame = PeerFrame::Query(QueryNews(QueryBody::Ask(id, query)));
        for peer in peers {
            self.peers.send(*peer, &frame);
        }
        Answers { node: self.handle(), id, expected: peers.len(), deadline: Instant::now() + ANSWER_TIMEOUT, received }
    }

    pub(crate) fn handle_query_news(&self, from: NodeId, news: QueryNews) {
        let reply = match news.0 {
            QueryBody::Ask(id, Query::Copy(stored_name)) => {
                let node = self.handle();
                let answer =
                    move |copy| node.peers.send(from, &PeerFrame::Query(QueryNews(QueryBody::Answer(id, copy))));
                return self.describe_own_copy(stored_name.0, Box::new(answer));
            }
            QueryBody::Ask(id, Query::Metadata) => {
                self.send_metadata(from);
                QueryBody::Answer(id, None)
            }
            QueryBody::Ask(id, Query::Lock(client)) => {
                let is_locked = self.membership.metadata_lock.try_lock(Holder { node: from, client }, Instant::now());
                if is_locked {
                    self.send_metadata(from);
                }
                QueryBody::Answer(id, is_locked.then(ByteString::default))
            }
            QueryBody::Ask(id, Query::Unlock(client)) => {
                self.membership.metadata_lock.unlock(Holder { node: from, client });
                QueryBody::Answer(id, None)
            }
            QueryBody::Answer(id, value) => {
                if let Some(sender) = self.queries.lock().get(&id) {
                    // Its receiver may be dropped at this moment.
                    let _ = sender.send(value);
                }
                return;
            }
            other => {
                let Some(reply) = self.handle().on_query(from, other) else { return };
                reply
            }
        };
        self.peers.send(from, &PeerFrame::Query(QueryNews(reply)));
    }

    /// Has a worker describe this node's copy of a key.
    pub(crate) fn describe_own_copy(&self, stored_name: Vec<u8>, done: CopyReceiver) {
        let worker = worker_of(self.slots.partition_of_stored(&stored_name), self.workers());
        self.send_to_worker(worker, ToWorker::Describe(stored_name, done));
    }

    fn send_metadata(&self, to: NodeId) {
        let decisions = self.cluster(|cluster| Box::new(cluster.decisions().clone()));
        self.peers.send(to, &PeerFrame::Gossip(Gossip::Decided(self.view().members.cluster, decisions)));
    }
}

//! Shares scripts and cursors between nodes. Behind a load balancer, a client's next command may reach any of them.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use replica::{Actor, ByteString, Capabilities, Gossip, NodeId, SILENCE_MS};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::keyspace::description::OwnCopy;
use crate::node::Node;
use crate::node::metadata_lock::Holder;
use crate::peer::PeerFrame;
use crate::peer::queries::{Query, QueryBody, QueryNews};

/// A peer that takes longer is about to count as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(SILENCE_MS);

type Senders = HashMap<u64, UnboundedSender<Option<ByteString>>>;

/// The queries that wait for answers.
#[derive(Debug, Default)]
pub(crate) struct Queries(Mutex<Senders>);

impl Queries {
    fn lock(&self) -> MutexGuard<'_, Senders> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The answers to a query that has been sent.
pub(crate) struct Answers {
    node: Arc<Node>,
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
            let answer = tokio::time::timeout_at(self.deadline.into(), self.received.recv()).await.ok()??;
            if answer.is_some() {
                return answer;
            }
        }
        None
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.node.queries.lock().remove(&self.id);
    }
}

impl Node {
    /// Sends a query to every reachable peer that understands it.
    pub(crate) fn query_peers(self: &Arc<Self>, query: Query) -> Answers {
        self.query(&(&self.peers.having(Capabilities::READ_BARRIERS) & &self.view().alive), query)
    }

    /// Waits until every reachable member has this node's cluster metadata, and this node has theirs. A link keeps the order
    /// of gossip and queries, so an answer shows that all earlier gossip has been applied.
    pub(crate) async fn exchange_metadata(self: &Arc<Self>) {
        let peers = &self.peers.having(Capabilities::CLUSTER_SETTINGS) & &self.view().alive;
        self.query(&peers, Query::Metadata).first_value().await;
    }

    pub(super) fn query(self: &Arc<Self>, peers: &BTreeSet<NodeId>, query: Query) -> Answers {
        let id = self.peers.next_id();
        let (sender, received) = unbounded_channel();
        self.queries.lock().insert(id, sender);
        let frame = PeerFrame::Query(QueryNews(QueryBody::Ask(id, query)));
        for peer in peers {
            self.peers.send(*peer, &frame);
        }
        Answers {
            node: Arc::clone(self),
            id,
            expected: peers.len(),
            deadline: Instant::now() + ANSWER_TIMEOUT,
            received,
        }
    }

    pub(crate) fn handle_query_news(&self, from: NodeId, news: QueryNews) {
        let reply = match news.0 {
            QueryBody::Ask(id, Query::Copy(stored_name)) => {
                let answer = move |copy: Option<OwnCopy>, node: &Node| {
                    let encoded = copy.and_then(|copy| postcard::to_allocvec(&copy).ok()).map(ByteString);
                    node.peers.send(from, &PeerFrame::Query(QueryNews(QueryBody::Answer(id, encoded))));
                };
                return self.describe_own_copy(stored_name.0, Box::new(answer));
            }
            QueryBody::Ask(id, Query::Metadata) => {
                self.send_metadata(from);
                QueryBody::Answer(id, None)
            }
            QueryBody::Ask(id, query) => QueryBody::Answer(id, self.answer_query(from, query)),
            QueryBody::Answer(id, value) => {
                if let Some(sender) = self.queries.lock().get(&id) {
                    // Its receiver may be dropped at this moment.
                    let _ = sender.send(value);
                }
                return;
            }
            QueryBody::Pin(source) => {
                let Some(name) = self.pinned_scripts.pin(&source.0, Instant::now()) else { return };
                QueryBody::Pinned(name, self.incarnation())
            }
            QueryBody::Pinned(name, incarnation) => {
                return self.pinned_scripts.confirm(&name, Actor { node: from, incarnation }, Instant::now());
            }
        };
        self.peers.send(from, &PeerFrame::Query(QueryNews(reply)));
    }

    fn send_metadata(&self, to: NodeId) {
        let decisions = self.cluster(|cluster| Box::new(cluster.decisions().clone()));
        self.peers.send(to, &PeerFrame::Gossip(Gossip::Decided(self.view().members.cluster, decisions)));
    }

    fn answer_query(&self, from: NodeId, query: Query) -> Option<ByteString> {
        match query {
            Query::Lock(client) => {
                if self.membership.metadata_lock.try_lock(Holder { node: from, client }, Instant::now()) {
                    self.send_metadata(from);
                    return Some(ByteString::default());
                }
            }
            Query::Unlock(client) => self.membership.metadata_lock.unlock(Holder { node: from, client }),
            Query::Script(name) => return self.scripts.named(&name.0).map(|source| source.to_vec().into()),
            Query::Cursor { cursor, key } => return self.cursors.name(cursor, &key.0).ok()?.map(ByteString),
            Query::LoadScript(source) => drop(self.scripts.keep(&source.0)),
            Query::Copy(_) | Query::Metadata => unreachable!("the caller answers it"),
            Query::FlushScripts => self.scripts.clear(),
            Query::KeepCursor { cursor, key, name } => self.cursors.adopt(cursor, &key.0, name.map(|name| name.0)),
        }
        None
    }

    /// Returns the SHA-1 by which a call can name a source, if every node that may execute the call has pinned it. Asks those
    /// that have not.
    pub(crate) fn shared_script_name(&self, source: &[u8]) -> Option<String> {
        let view = self.view();
        // A coordinator that is reached through a third node has not been asked.
        if view.has_detours() {
            return None;
        }
        let peers = view.members.current().filter(|(node, _)| **node != self.id && view.alive.contains(node));
        let peers = peers.map(|(node, member)| Actor { node: *node, incarnation: member.incarnation });
        let sharing = self.pinned_scripts.share(source, peers, Instant::now());
        for peer in sharing.peers_to_ask {
            self.peers.send(peer, &PeerFrame::Query(QueryNews(QueryBody::Pin(source.into()))));
        }
        sharing.name
    }
}

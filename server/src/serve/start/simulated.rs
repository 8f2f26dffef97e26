//! A whole node without threads or sockets. A simulator polls its threads' futures, and carries its frames.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use replica::{Cluster, Members, Message, NodeId};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::LocalSet;
use tokio::time::Instant;

use super::{Parts, assemble, initialize, start_disk};
use crate::access::Acl;
use crate::access::tokens::Verifier;
use crate::base::BaseState;
use crate::base::config::ServeOptions;
use crate::base::error::Error;
use crate::base::net::tls::Certificates;
use crate::base::tasks::Task;
use crate::cluster::listen;
use crate::cluster::mailbox::{FrameArrival, ToWorker};
use crate::cluster::membership::{Join, Membership};
use crate::cluster::peer::credit::Credit;
use crate::cluster::peer::frame::Received;
use crate::cluster::peer::lane::{LaneQueue, lane};
use crate::cluster::peer::{Lane, Link, Peers};
use crate::cluster::slots::Slots;
use crate::moves;
use crate::pipeline::Host;
use crate::pipeline::worker::event_loop;
use crate::pipeline::worker::shards::Shards;
use crate::serve::sockets::Addresses;
use crate::serve::{accept, shutdown, table, tasks};
use crate::storage::losses::Losses;
use crate::storage::space::Space;
use crate::storage::{StorageState, recovery};

/// A node in memory, which is connected to all other members.
pub struct SimulatedNode {
    node: Arc<Host>,
    lanes: Vec<(NodeId, LaneQueue)>,
}

/// A frame on its way between two nodes.
pub struct Frame(Received);

impl Frame {
    /// Returns its messages for the replica cores. Gossip has none.
    #[must_use]
    pub fn messages(&self) -> &[Message] {
        if let Received::Messages(messages) = &self.0 { messages } else { &[] }
    }
}

/// The work of one thread of a node.
pub type Thread = LocalBoxFuture<'static, ()>;

fn thread(body: impl Future<Output = ()> + 'static) -> Thread {
    Box::pin(async { LocalSet::new().run_until(body).await })
}

impl SimulatedNode {
    /// Creates the member `id`, and returns it with its workers' threads and its network thread, which comes last.
    ///
    /// # Errors
    /// The flags are invalid.
    pub fn new(id: NodeId, members: Members, options: ServeOptions) -> Result<(Self, Vec<Thread>), Error> {
        table::install();
        let options = options.resolved()?;
        let workers = usize::from(options.workers.unwrap_or(1));
        let (inboxes, receivers): (Vec<_>, Vec<_>) = (0..workers).map(|_| unbounded_channel()).unzip();
        let losses = Losses::open(None, workers);
        let disk = start_disk(&options, &recovery::open(&options, &losses)?, Space::unlimited(), inboxes.clone())?;
        let peers = Peers::new(id, unbounded_channel().0, Duration::ZERO);
        let mut lanes = Vec::new();
        for (peer, member) in members.current().filter(|(peer, _)| **peer != id) {
            let [(requests, requests_queue), (bulk, bulk_queue)] = Lane::ALL.map(lane);
            peers.links.write().insert(*peer, Link { address: member.peer_address, requests, bulk });
            lanes.extend([(*peer, requests_queue), (*peer, bulk_queue)]);
        }
        let own = members.nodes[&id].clone();
        let (incarnation, address) = (own.incarnation, own.client_address);
        let join = Join { is_first: false, brought_keys_in_one_slot: None, had_slot_rules: false };
        let certificates = Certificates::new(&options.tls)?;
        let parts = Parts {
            acl: Acl::open(&options)?,
            tokens: Verifier::new(&options.sync, None)?,
            slots: Slots::new(options.one_slot),
            membership: Membership::new(Cluster::new(id, own, Some(members), options.replicas), incarnation, join),
            storage: StorageState::new(
                BaseState::new(id, options, certificates, workers),
                disk,
                None,
                losses,
                None,
                workers,
            ),
            peers,
            incarnation,
            inboxes,
            application: None,
        };
        let addresses = Addresses {
            client: address,
            tls: None,
            http: None,
            https: None,
            sync: None,
            sentinel: None,
            advertised_client: address,
            advertised_peer: address,
        };
        let node = assemble(parts, addresses);
        lanes.iter_mut().for_each(|(_, queue)| queue.set_connected(Some(node.slots.capabilities())));
        initialize(&node);
        for (peer, _) in &lanes {
            node.with_cluster(|cluster, now, out| cluster.linked(*peer, now, out));
        }

        let shards = Shards::new(workers);
        let mut threads = Vec::new();
        for (index, inbox) in receivers.into_iter().enumerate() {
            let running = event_loop::run(index, Arc::clone(&node), shards.clone(), inbox, accept::accept_any, || {});
            threads.push(thread(async { running.await.expect("a worker without files starts") }));
        }
        let host = Arc::clone(&node);
        threads.push(thread(async move {
            tasks::start_on_network(&host);
            moves::tasks::run(Task::new("slot-moves", &host.tasks), &host).await;
        }));
        Ok((Self { node, lanes }, threads))
    }

    /// Connects a client to a worker. The connection buffers this many bytes in each direction.
    #[must_use]
    pub fn connect(&self, worker: usize, buffer_bytes: usize) -> DuplexStream {
        let (client, server) = duplex(buffer_bytes);
        self.node.send_to_worker(worker, ToWorker::AcceptSimulated(server));
        client
    }

    /// Takes the frames that it has queued on a lane, with their receivers.
    pub fn take_frames(&mut self, of: Lane) -> Vec<(NodeId, Frame)> {
        let mut frames = Vec::new();
        for (to, queue) in self.lanes.iter_mut().filter(|(_, queue)| queue.lane == of) {
            frames.extend(std::iter::from_fn(|| queue.take_frame(self.node.id)).map(|frame| (*to, Frame(frame))));
        }
        frames
    }

    /// Receives a frame of another node.
    pub fn receive(&self, from: NodeId, frame: Frame) {
        match frame.0 {
            Received::Messages(messages) => {
                let credit = Credit::new(Lane::Requests).acquire(0).expect("it has room");
                let arrival = FrameArrival {
                    at: Instant::now(),
                    delay: Default::default(),
                    busy_ms: self.node.activity.busy_ms(),
                };
                listen::deliver(&self.node, from, messages, credit, arrival);
            }
            Received::Other(frame) => listen::handle_frame(&self.node, from, frame).expect("a valid frame"),
        }
        self.node.with_cluster(|cluster, now, out| cluster.heard(from, now, out));
    }

    /// Notices that another node's process has ended.
    pub fn disconnect(&mut self, peer: NodeId) {
        self.lanes.iter_mut().filter(|(to, _)| *to == peer).for_each(|(_, queue)| queue.set_connected(None));
        self.node.with_cluster(|cluster, now, out| cluster.lost(peer, now, out));
    }

    /// Returns its graceful shutdown, after which its threads are to be dropped.
    pub fn shut_down(&self) -> impl Future<Output = ()> + use<> {
        let node = Arc::clone(&self.node);
        async move { shutdown::run(&node).await }
    }
}

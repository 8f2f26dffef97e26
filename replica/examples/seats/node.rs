//! One node: a task that gives events to the two state machines, and performs their actions.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use replica::driver::{
    Action, Actor, Cluster, ClusterAction, Core, DEFAULT_REPLICAS, Event, HEARTBEAT_MS, Incarnation, Member, NodeId,
    Now, PartitionId, PartitionSet, Presence, RequestId, Settings, TICK_MS, View,
};
use replica::service::{Answer, Procedures, Request};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior};

use crate::Outcome;
use crate::disk::{Disk, Identity};
use crate::network::{Frame, Network, Payload, Peer};

struct Submission {
    request: Request,
    reply_to: oneshot::Sender<Answer>,
}

/// A running node, as the service sees it.
pub(crate) struct Handle {
    pub(crate) peer: Peer,
    pub(crate) view: watch::Receiver<Arc<View>>,
    submissions: mpsc::Sender<Submission>,
    task: JoinHandle<()>,
}

impl Handle {
    /// Any node takes any request, and forwards it if necessary.
    pub(crate) async fn request(&self, request: Request) -> Outcome<Answer> {
        let (reply_to, answer) = oneshot::channel();
        self.submissions.send(Submission { request, reply_to }).await?;
        Ok(answer.await?)
    }

    /// Stops the node without telling its peers.
    pub(crate) async fn kill(self) -> Peer {
        self.task.abort();
        // Its port and its file are free once the task has ended.
        let _ = self.task.await;
        self.peer
    }
}

struct Node {
    core: Core,
    cluster: Cluster,
    identity: Identity,
    disk: Disk,
    network: Network,
    view: watch::Sender<Arc<View>>,
    started_at: Instant,
    last_request: RequestId,
    waiting: BTreeMap<RequestId, oneshot::Sender<Answer>>,
    /// The partitions that have arrived since the last heartbeat, each with the placement under which it did.
    filled: BTreeMap<PartitionId, u64>,
}

/// Starts a node. With a new file it joins the cluster of `seed`, or else founds one. A new node replaces the member that had its address.
/// A node that restarts must keep its address.
pub(crate) async fn start(
    file: PathBuf,
    address: SocketAddr,
    seed: Option<Peer>,
    procedures: Arc<dyn Procedures>,
) -> Outcome<Handle> {
    let listener = TcpListener::bind(address).await?;
    let (disk, stored) = Disk::open(&file)?;
    let new_actor = Actor { node: NodeId(uuid::Uuid::new_v4()), incarnation: Incarnation(0) };
    let mut identity = stored.unwrap_or(Identity { actor: new_actor, joined_in: Incarnation(0), members: None });
    // Dots must never repeat, so each start stores a new incarnation before its first write.
    identity.actor.incarnation = next_incarnation(identity.actor.incarnation);
    if identity.members.is_none() {
        identity.joined_in = identity.actor.incarnation;
    }
    disk.save(&identity)?;

    let peer = Peer { id: identity.actor.node, address: listener.local_addr()? };
    let own = own_entry(&identity, peer.address, seed);
    let cluster = Cluster::new(peer.id, own, identity.members.clone(), DEFAULT_REPLICAS).joined_in(identity.joined_in);
    let core = Core::new(identity.actor, Settings::default(), PartitionId::all(), &disk.store)?;
    let node = Node {
        core: core.with_procedures(procedures),
        view: watch::Sender::new(Arc::clone(cluster.view())),
        cluster,
        identity,
        disk,
        network: Network::new(peer.id, listener),
        started_at: Instant::now(),
        last_request: RequestId(0),
        waiting: BTreeMap::new(),
        filled: BTreeMap::new(),
    };
    let view = node.view.subscribe();
    let (submissions, submitted) = mpsc::channel(1_024);
    let task = tokio::spawn(async move {
        if let Err(why) = node.run(seed, submitted).await {
            eprintln!("the node at {} has stopped: {why}", peer.address);
        }
    });
    Ok(Handle { peer, view, submissions, task })
}

/// Returns the node's entry in the member list.
fn own_entry(identity: &Identity, address: SocketAddr, seed: Option<Peer>) -> Member {
    let Actor { node, incarnation } = identity.actor;
    if let Some(before) = identity.members.as_ref().and_then(|members| members.nodes.get(&node)) {
        return Member { incarnation, version: before.version + 1, peer_address: address, ..before.clone() };
    }
    // A founder has all the data that there is. A node that joins must first receive its partitions.
    let filled = if seed.is_none() { PartitionSet::all() } else { PartitionSet::none() };
    Member::starting(address.to_string(), address, address, incarnation, filled)
}

fn wall_clock() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn next_incarnation(last: Incarnation) -> Incarnation {
    last.next(wall_clock().as_secs().saturating_sub(Incarnation::FROM_S) as u32, fastrand::u64(..))
}

fn every(ms: u64) -> Interval {
    let mut interval = tokio::time::interval(Duration::from_millis(ms));
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

impl Node {
    async fn run(mut self, seed: Option<Peer>, mut submitted: mpsc::Receiver<Submission>) -> Outcome {
        let mut ticks = every(TICK_MS);
        let mut heartbeats = every(HEARTBEAT_MS);
        self.on_cluster(|cluster, _, out| cluster.start(out))?;
        loop {
            tokio::select! {
                _ = ticks.tick() => self.on_core(Event::Tick)?,
                _ = heartbeats.tick() => self.heartbeat(seed)?,
                frames = self.network.receive() => frames.into_iter().try_for_each(|frame| self.receive(frame))?,
                Some(Submission { request, reply_to }) = submitted.recv() => {
                    self.last_request.0 += 1;
                    self.waiting.insert(self.last_request, reply_to);
                    self.on_core(Event::Client(self.last_request, request))?;
                }
            }
            // The core acknowledges no write before this event. A busy service would flush on another thread.
            while let Some(last) = self.disk.flush()? {
                self.on_core(Event::Flushed(last))?;
            }
        }
    }

    fn now(&self) -> Now {
        Now { mono_ms: self.started_at.elapsed().as_millis() as u64, wall_ms: wall_clock().as_millis() as u64 }
    }

    fn heartbeat(&mut self, seed: Option<Peer>) -> Outcome {
        if let Some(seed) = seed
            && self.cluster.view().members.are_yet_to_join()
        {
            self.network.connect(seed);
            self.on_cluster(|cluster, now_ms, out| cluster.linked(seed.id, now_ms, out))?;
        }
        // Each announcement makes a new view at every node, so partitions are announced together.
        self.filled.retain(|_, placement| *placement == self.cluster.view().placement);
        let filled: Vec<PartitionId> = std::mem::take(&mut self.filled).into_keys().collect();
        self.on_cluster(|cluster, now_ms, out| cluster.set_filled(&filled, Presence::In, now_ms, out))?;
        self.on_cluster(Cluster::tick)
    }

    fn receive(&mut self, Frame { from, payload, .. }: Frame) -> Outcome {
        match payload {
            Payload::Core(message) => self.on_core(Event::Peer(from, *message)),
            Payload::Cluster(gossip) if gossip.is_sound() => {
                self.on_cluster(|cluster, now_ms, out| cluster.receive(from, gossip, now_ms, out))
            }
            Payload::Cluster(_) => Ok(()),
        }
    }

    fn on_core(&mut self, event: Event) -> Outcome {
        let mut actions = Vec::new();
        self.core.handle(self.now(), event, &self.disk.store, &mut actions);
        let mut dropped = Vec::new();
        let mut needs_incarnation = false;
        for action in actions {
            match action {
                Action::Write(batch) => self.disk.write(batch),
                Action::Send(to, message) => self.network.send(to, Payload::Core(Box::new(message))),
                Action::Answer(id, answer) => self.answer(id, answer),
                Action::Filled(partition, placement) => _ = self.filled.insert(partition, placement),
                Action::Dropped(partition) => dropped.push(partition),
                Action::Amnesia(_) => needs_incarnation = true,
                Action::Alarm(_) | Action::ClockAhead(..) | Action::Disbelieved(_) => eprintln!("{action:?}"),
                Action::Merged(_) => {}
            }
        }
        // These two cause further events, which must see the batch of this one.
        if needs_incarnation {
            self.reincarnate(next_incarnation(self.identity.actor.incarnation))?;
        }
        self.on_cluster(|cluster, now_ms, out| cluster.set_filled(&dropped, Presence::Out, now_ms, out))
    }

    fn answer(&mut self, id: RequestId, answer: Answer) {
        if let Some(reply_to) = self.waiting.remove(&id) {
            // The caller may have stopped waiting.
            let _ = reply_to.send(answer);
        }
    }

    fn on_cluster(&mut self, event: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) -> Outcome {
        let mut actions = Vec::new();
        let now_ms = self.now().mono_ms;
        event(&mut self.cluster, now_ms, &mut actions);
        for action in actions {
            match action {
                ClusterAction::Send(to, gossip) => self.network.send(to, Payload::Cluster(gossip)),
                ClusterAction::Connect(id, address) => self.network.connect(Peer { id, address }),
                ClusterAction::View(_) => self.publish_view()?,
                ClusterAction::Reincarnate(incarnation) => self.reincarnate(incarnation)?,
                // This driver has no cluster metadata, and the other two are for logs.
                ClusterAction::Decided(_) | ClusterAction::SharedOut(_) | ClusterAction::Doubted { .. } => {}
            }
        }
        Ok(())
    }

    /// Stores the latest view and gives it to the core. That of an action may be outdated by the actions before it.
    fn publish_view(&mut self) -> Outcome {
        let view = Arc::clone(self.cluster.view());
        if !view.members.are_yet_to_join() && self.identity.members.as_ref() != Some(&view.members) {
            self.identity.members = Some(view.members.clone());
            self.disk.save(&self.identity)?;
        }
        self.view.send_replace(Arc::clone(&view));
        self.on_core(Event::View(view))
    }

    /// A node needs a new incarnation if its disk turns out to be an old copy.
    fn reincarnate(&mut self, proposed: Incarnation) -> Outcome {
        let current = self.identity.actor.incarnation;
        self.identity.actor.incarnation = if proposed > current { proposed } else { next_incarnation(current) };
        self.disk.save(&self.identity)?;
        self.on_core(Event::Reincarnate(self.identity.actor.incarnation))
    }
}

//! One node: a task that gives events to the two state machines, and performs their actions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use replica::driver::{
    Action, Actor, Cluster, ClusterAction, Condition, Core, DEFAULT_REPLICAS, Event, HEARTBEAT_MS, Incarnation, Member,
    NodeId, Now, PING_MS, PartitionId, PartitionSet, Presence, RequestId, Settings, TICK_MS, View,
};
use replica::service::{Application, Procedures, Quorum, Request, Service, Step};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior};

use crate::Outcome;
use crate::disk::{Disk, Identity};
use crate::network::{Frame, Network, Payload, Peer};

/// A node that stops waits this long for its peers to take over.
const HANDOVER_TIME: Duration = Duration::from_secs(30);

/// A service's commands and procedures.
pub(crate) trait App: Application<Command: Send, Reply: Send> + Procedures + Clone + 'static {}

impl<A: Application<Command: Send, Reply: Send> + Procedures + Clone + 'static> App for A {}

enum Order<A: App> {
    Command(A::Command, Quorum, oneshot::Sender<A::Reply>),
    Stop,
}

/// A running node, as the service sees it.
pub(crate) struct Handle<A: App> {
    pub(crate) peer: Peer,
    pub(crate) view: watch::Receiver<Arc<View>>,
    orders: mpsc::Sender<Order<A>>,
    task: JoinHandle<()>,
}

impl<A: App> Handle<A> {
    /// Any node takes any command, and forwards its requests if necessary.
    pub(crate) async fn execute(&self, command: A::Command, quorum: Quorum) -> Outcome<A::Reply> {
        let (reply_to, reply) = oneshot::channel();
        self.orders.send(Order::Command(command, quorum, reply_to)).await.map_err(|_| "the node has stopped")?;
        Ok(reply.await?)
    }

    /// Stops the node once its peers have taken over, so that none of their requests fails.
    pub(crate) async fn stop(mut self) -> Outcome<Peer> {
        self.orders.send(Order::Stop).await.map_err(|_| "the node has stopped")?;
        if tokio::time::timeout(HANDOVER_TIME, &mut self.task).await.is_err() {
            self.kill().await;
            return Err("the node has stopped, but some peers have not confirmed its handover".into());
        }
        Ok(self.peer)
    }

    /// Stops the node without telling its peers.
    pub(crate) async fn kill(self) -> Peer {
        self.task.abort();
        // Its port and its file are free once the task has ended.
        let _ = self.task.await;
        self.peer
    }
}

struct Node<A: App> {
    service: Service<A>,
    core: Core,
    cluster: Cluster,
    identity: Identity,
    disk: Disk,
    network: Network,
    view: watch::Sender<Arc<View>>,
    started_at: Instant,
    last_command: u64,
    waiting: BTreeMap<u64, oneshot::Sender<A::Reply>>,
    /// The service's requests that the core has not been given yet.
    requests: Vec<(RequestId, Request)>,
    /// The peers that were sent a message of the core since the last ping.
    used_links: BTreeSet<NodeId>,
    /// The partitions that have arrived since the last heartbeat, each with the placement under which it did.
    filled: BTreeMap<PartitionId, u64>,
}

/// Starts a node. With a new file it joins the cluster of `seed`, or else founds one. A new node replaces the member that had its address.
/// A node that restarts must keep its address.
pub(crate) async fn start<A: App>(
    file: PathBuf,
    address: SocketAddr,
    seed: Option<Peer>,
    app: A,
) -> Outcome<Handle<A>> {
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
        service: Service::new(app.clone(), PartitionId::of_key),
        core: core.with_procedures(Arc::new(app)).with_handovers().refusing_foreign_keys(PartitionId::of_key),
        view: watch::Sender::new(Arc::clone(cluster.view())),
        cluster,
        identity,
        disk,
        network: Network::new(peer.id, listener),
        started_at: Instant::now(),
        last_command: 0,
        waiting: BTreeMap::new(),
        requests: Vec::new(),
        used_links: BTreeSet::new(),
        filled: BTreeMap::new(),
    };
    let view = node.view.subscribe();
    let (orders, ordered) = mpsc::channel(1_024);
    let task = tokio::spawn(async move {
        if let Err(why) = node.run(seed, ordered).await {
            eprintln!("the node at {} has stopped: {why}", peer.address);
        }
    });
    Ok(Handle { peer, view, orders, task })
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

impl<A: App> Node<A> {
    async fn run(mut self, seed: Option<Peer>, mut orders: mpsc::Receiver<Order<A>>) -> Outcome {
        let mut pings = every(PING_MS);
        let mut ticks = every(TICK_MS);
        let mut heartbeats = every(HEARTBEAT_MS);
        self.on_cluster(|cluster, _, out| cluster.start(out))?;
        while !(self.core.has_handed_over() && self.waiting.is_empty()) {
            tokio::select! {
                _ = pings.tick() => self.ping()?,
                _ = ticks.tick() => self.on_core(Event::Tick)?,
                _ = heartbeats.tick() => self.heartbeat(seed)?,
                frames = self.network.receive() => frames.into_iter().try_for_each(|frame| self.receive(frame))?,
                Some(order) = orders.recv() => self.obey(order)?,
            }
            self.finish_round()?;
        }
        Ok(())
    }

    fn obey(&mut self, order: Order<A>) -> Outcome {
        let Order::Command(command, quorum, reply_to) = order else {
            return self
                .on_cluster(|cluster, now_ms, out| cluster.set_condition(Some(Condition::Leaving), now_ms, out));
        };
        self.last_command += 1;
        self.waiting.insert(self.last_command, reply_to);
        let step = self.service.command(self.last_command, command, quorum);
        self.follow(step);
        Ok(())
    }

    /// Starts the service's requests, and flushes what was written. A flush brings answers, and those may bring more requests.
    fn finish_round(&mut self) -> Outcome {
        loop {
            for (id, request) in std::mem::take(&mut self.requests) {
                self.on_core(Event::Client(id, request))?;
            }
            // The core acknowledges no write before this event. A busy service would flush on another thread.
            match self.disk.flush()? {
                Some(last) => self.on_core(Event::Flushed(last))?,
                None if self.requests.is_empty() => return Ok(()),
                None => {}
            }
        }
    }

    fn ping(&mut self) -> Outcome {
        let used_links = std::mem::take(&mut self.used_links);
        self.on_cluster(|cluster, now_ms, out| cluster.ping(now_ms, &|peer| used_links.contains(&peer), out))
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
                Action::Send(to, message) => {
                    self.used_links.insert(to);
                    self.network.send(to, Payload::Core(Box::new(message)));
                }
                Action::Answer(id, answer) => {
                    let step = self.service.answered(id, answer);
                    self.follow(step);
                }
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
            let incarnation = self.identity.actor.incarnation;
            self.on_cluster(|cluster, now_ms, out| cluster.set_incarnation(incarnation, now_ms, out))?;
        }
        self.on_cluster(|cluster, now_ms, out| cluster.set_filled(&dropped, Presence::Out, now_ms, out))
    }

    fn follow(&mut self, step: Step<A::Reply>) {
        match step {
            Step::Ask(requests) => self.requests.extend(requests),
            Step::Done(command, reply) => {
                if let Some(reply_to) = self.waiting.remove(&command) {
                    // The caller may have stopped waiting.
                    let _ = reply_to.send(reply);
                }
            }
            Step::Wait => {}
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

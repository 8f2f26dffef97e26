//! A node: what its threads share, and how it starts.

mod application;
mod holdings;
mod network;

use std::fs::File;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use replica::{
    Actor, Cluster, ClusterAction, ClusterId, Decisions, Gossip, Incarnation, Member, Members, MergeReport,
    NoProcedures, NodeId, PartitionId, PartitionSet, Procedures, Scales, View,
};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use uuid::Uuid;

use crate::acl::Acl;
use crate::buckets::Buckets;
use crate::clients::Clients;
use crate::config::{Config, Placement, ServeOptions};
use crate::cursors::Cursors;
use crate::disk::{self, Disk, Durability};
use crate::drain::{self, Drain};
use crate::engine::EngineError;
use crate::error::Error;
use crate::functions::Functions;
use crate::http::{self, Door};
use crate::identity::{self, DECISIONS, IDENTITY, Identity, MEMBERS};
use crate::latency::Latencies;
use crate::merges;
use crate::monitors::Monitors;
use crate::nameplate::{Nameplate, Plate};
use crate::notifications::Notifications;
use crate::pause::Pause;
use crate::peer::{PeerFrame, Peers};
use crate::place::advertised;
use crate::pubsub::{PubSub, Topic};
use crate::recovery;
use crate::scripts::Scripts;
use crate::scrubs::{Scrubs, scrub_files};
use crate::signals::Signals;
use crate::slots::{self, Slots};
use crate::slow_log::SlowLog;
use crate::stats::Stats;
use crate::stream::LastGiven;
use crate::supervisor;
use crate::tls::Certificates;
use crate::token::{self, Seals};
use crate::tracking::Tracking;
use crate::waiting::WaitingClients;
use crate::worker::{self, ToWorker};
use holdings::Holdings;
use network::{Network, start_network};

pub(crate) use network::{wait_for_contact, wait_for_decisions};

/// The distance of the peer port from the client port.
const PEER_PORT_OFFSET: u16 = 10_000;
/// So many connections may wait to be taken at each port; the system has a limit of its own.
const WAITING_CONNECTIONS: i32 = 1_024;
/// With less room on its disk a node says so when it starts.
const LITTLE_ROOM_BYTES: u64 = 512 * 1024 * 1024;
/// Milliseconds since 1970, as this machine believes.
#[must_use]
pub fn wall_ms() -> u64 {
    wall().as_millis() as u64
}

/// The same, exactly.
#[must_use]
pub fn wall() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// What the threads of a node share.
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// The flags it was started with.
    pub options: ServeOptions,
    /// What can be changed while it runs.
    pub config: Config,
    /// Who may do what.
    pub acl: Acl,
    /// Its disk.
    pub disk: Disk,
    /// What it shows clients and other nodes where TLS is spoken.
    pub certificates: Certificates,
    /// The links to other nodes.
    pub peers: Peers,
    /// What runs at the keys beside the server's own commands.
    pub application: Arc<dyn Procedures>,
    /// Who follows which channel.
    pub pubsub: PubSub,
    /// What is told of keys to whoever follows them.
    pub notifications: Arc<Notifications>,
    /// Who sees every command.
    pub monitors: Monitors,
    /// What keys with a common prefix ask for.
    pub buckets: Buckets,
    /// What clients call by name.
    pub functions: Functions,
    /// What the contexts are sealed with that clients carry.
    pub seals: Seals,
    /// In which slots keys are.
    pub slots: Slots,
    /// Does it join a cluster that it has never been a member of?
    joins_afresh: bool,
    /// Where the keys are that it brings there, if it brings some: all in one slot?
    pub(crate) brings_in_one_slot: Option<bool>,
    /// What it holds of late.
    pub(crate) holdings: Holdings,
    /// Who is connected.
    pub clients: Clients,
    /// Whether they wait.
    pub pause: Pause,
    /// Commands that took long.
    pub slow_log: SlowLog,
    /// Scripts clients have sent.
    pub scripts: Scripts,
    /// Told when the process is to end.
    pub stop: tokio::sync::Notify,
    /// How far that has come.
    pub drain: Drain,
    /// How long commands took.
    pub latencies: Latencies,
    /// What reads hold that wait for other nodes.
    pub scales: Scales,
    /// The last id it has given to an entry of a stream.
    pub last_given: LastGiven,
    /// Where the pages of scans ended.
    pub cursors: Cursors,
    /// Who waits for which keys.
    pub waiting_clients: WaitingClients,
    /// Who is told which of the keys read are void.
    pub tracking: Tracking,
    /// When it started.
    pub started: Instant,
    /// Where HTTP is spoken, if it is.
    pub http_address: Option<SocketAddr>,
    /// Where clients come by TLS, if they can.
    pub tls_address: Option<SocketAddr>,
    /// Where HTTP is spoken by TLS, if it is.
    pub https_address: Option<SocketAddr>,
    /// The number of the next connection.
    pub next_client: AtomicU64,
    /// What it has done so far.
    pub stats: Stats,
    /// Merges here that changed something.
    pub merges: AtomicU64,
    incarnation: AtomicU32,
    cluster: Mutex<Cluster>,
    view: RwLock<Arc<View>>,
    /// Are there partitions of which no owner answers?
    has_orphans: AtomicBool,
    inboxes: Vec<UnboundedSender<ToWorker>>,
    /// Per worker, whether too much waits for its disk.
    busy: Vec<AtomicBool>,
    pub(crate) scrubs: Scrubs,
    nameplate: Option<Nameplate>,
    _lock: Option<File>,
}

/// A started node: it runs until the process ends.
pub struct Running {
    /// The node.
    pub node: Arc<Node>,
    /// Where clients reach it.
    pub client_address: SocketAddr,
}

impl Node {
    /// How many workers it has.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.inboxes.len()
    }

    /// The incarnation it mints under.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::SeqCst))
    }

    /// The current picture of the cluster.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Does an owner of the partition answer?
    #[must_use]
    pub fn sees_owner(&self, partition: PartitionId) -> bool {
        !self.has_orphans.load(Ordering::Relaxed) || self.view().coordinator(partition).is_some()
    }

    /// May something have to be asked before a command that decides by what is there?
    #[must_use]
    pub fn asks_first(&self) -> bool {
        self.config.conditional_quorum.get() > 0 || self.has_orphans.load(Ordering::Relaxed)
    }

    /// Sends a worker a message.
    pub fn tell(&self, worker: usize, message: ToWorker) {
        if let Some(inbox) = self.inboxes.get(worker) {
            // A worker ends only with the process.
            let _ = inbox.send(message);
        }
    }

    /// Too much waits for a worker's disk, or does not any more.
    pub(crate) fn set_busy(&self, worker: usize, is_busy: bool) {
        if let Some(busy) = self.busy.get(worker) {
            busy.store(is_busy, Ordering::Relaxed);
        }
    }

    /// Does too much wait for some worker's disk?
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.busy.iter().any(|busy| busy.load(Ordering::Relaxed))
    }

    /// May nobody from there ask? Without a password only this machine may, unless the operator has said otherwise.
    #[must_use]
    pub fn is_closed_to(&self, from: IpAddr) -> bool {
        self.acl.is_open() && !self.options.unprotected && !from.to_canonical().is_loopback()
    }

    /// Milliseconds since the start.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    pub(crate) fn with_cluster(self: &Arc<Self>, work: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) {
        let mut cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        let mut actions = Vec::new();
        work(&mut cluster, self.now_ms(), &mut actions);
        // Carried out under the lock, so that pictures reach every worker in one order.
        for action in actions {
            match action {
                // What it has told them stays true.
                ClusterAction::Send(_, Gossip::Beat { hears_you: true, .. }) if self.drain.is_leaving() => {}
                ClusterAction::Send(to, gossip) => self.peers.send(to, &PeerFrame::Gossip(gossip)),
                ClusterAction::Connect(node, address) => self.peers.connect(node, address, self.now_ms()),
                ClusterAction::View(view) => self.publish_view(view, cluster.decisions()),
                ClusterAction::Reincarnate(incarnation) => self.reincarnate(Some(incarnation)),
                ClusterAction::SharedOut(plan) => tracing::info!(
                    "placement is automatic: a layout is committed in which each of {} members owns up to {} partitions",
                    plan.load.len(),
                    plan.load.values().map(|(_, owned)| *owned).max().unwrap_or(0),
                ),
                ClusterAction::Doubted { by, replaced } => {
                    let view = cluster.view();
                    self.peers.note_usurper(&view.name(by), &view.name(replaced));
                }
                ClusterAction::Decided(decisions) => {
                    if !self.is_yet_to_join() {
                        self.disk.put(DECISIONS, identity::encode(decisions.as_ref()));
                    }
                    self.buckets.live_by(&decisions);
                    self.functions.live_by(&decisions);
                    self.seals.live_by(&decisions);
                    if self.slots.live_by(&decisions)
                        && let Some(Err(why)) = self.nameplate.as_ref().map(Nameplate::keep_one_slot)
                    {
                        disk::stop(&EngineError::from(why));
                    }
                }
            }
        }
    }

    /// Looks at the membership machine.
    pub(crate) fn cluster<T>(&self, look: impl FnOnce(&Cluster) -> T) -> T {
        look(&self.cluster.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Has it yet to find the cluster that it is to join? Until then it stays on disk what it was: whoever gives the place
    /// of nobody starts it as before.
    pub(crate) fn is_yet_to_join(&self) -> bool {
        self.view().members.are_yet_to_join()
    }

    /// Returns when the member list, with the layouts in it, is on disk.
    pub(crate) fn keep_members(&self) {
        if self.is_yet_to_join() {
            return;
        }
        // Under the lock: an older list must not come after a newer one.
        self.cluster(|cluster| self.disk.put_and_wait(MEMBERS, identity::encode(&cluster.view().members)));
        let members = self.view().members.clone();
        self.keep_plate(|plate| plate.members = Some(members));
    }

    /// Returns when what the cluster has decided is on disk.
    pub(crate) fn keep_decisions(&self) {
        if self.is_yet_to_join() {
            return;
        }
        // Under the lock: an older one must not come after a newer one.
        self.cluster(|cluster| self.disk.put_and_wait(DECISIONS, identity::encode(cluster.decisions())));
    }

    /// Changes what stands about the node outside its records; it is on disk when this returns.
    pub(crate) fn keep_plate(&self, how: impl FnOnce(&mut Plate)) {
        let kept = self.nameplate.as_ref().map_or(Ok(()), |nameplate| nameplate.change(how));
        if let Err(why) = kept {
            disk::stop(&EngineError::from(why));
        }
    }

    fn publish_view(&self, view: Arc<View>, decisions: &Decisions) {
        let has_orphans = PartitionId::all().any(|partition| view.coordinator(partition).is_none());
        self.has_orphans.store(has_orphans, Ordering::Relaxed);
        let before =
            std::mem::replace(&mut *self.view.write().unwrap_or_else(PoisonError::into_inner), Arc::clone(&view));
        if before.members != view.members && !self.is_yet_to_join() {
            if before.members.are_yet_to_join() {
                // What the node decided while it was alone must not come to the others with its next start.
                self.disk.put(DECISIONS, identity::encode(decisions));
            }
            self.disk.put(MEMBERS, identity::encode(&view.members));
        }
        self.tell_who_answers(&before, &view);
        self.tracking.own_others(self.id, &before, &view);
        for worker in 0..self.workers() {
            self.tell(worker, ToWorker::Event(replica::Event::View(Arc::clone(&view))));
        }
    }

    fn tell_who_answers(&self, before: &View, now: &View) {
        for (other, _) in now.members.current().filter(|(other, _)| **other != self.id) {
            match (before.alive.contains(other), now.alive.contains(other)) {
                (true, false) => tracing::warn!("{} does not answer any more", now.name(*other)),
                (false, true) => tracing::info!("{} answers", now.name(*other)),
                _ => {}
            }
        }
    }

    /// Takes a later incarnation, puts it on disk, and has every worker mint under it: the one that the member list
    /// says, if it says one.
    pub(crate) fn reincarnate(&self, listed: Option<Incarnation>) {
        let next = Identity { node: self.id, incarnation: self.incarnation() }.next();
        let incarnation = listed.filter(|listed| *listed > self.incarnation()).unwrap_or(next.incarnation);
        tracing::warn!(
            "this run of the node ends, as others know more of it than its own disk, or it has written so much: it goes on as incarnation {}",
            incarnation.0
        );
        let next = Identity { incarnation, ..next };
        self.keep_plate(|plate| plate.identity = next);
        self.disk.put_and_wait(IDENTITY, identity::encode(&next));
        self.incarnation.store(incarnation.0, Ordering::SeqCst);
        for worker in 0..self.workers() {
            self.tell(worker, ToWorker::Reincarnate(incarnation));
        }
    }

    /// Tells subscribers on all nodes; says how many this one has.
    pub(crate) fn publish_everywhere(&self, topic: Topic, channel: &[u8], message: &[u8]) -> usize {
        for other in self.view().alive.iter().filter(|other| **other != self.id) {
            self.peers.send(*other, &PeerFrame::Publish(topic, channel.to_vec(), message.to_vec()));
        }
        self.pubsub.publish(topic, channel, message)
    }

    pub(crate) fn publish_merge(&self, report: &MergeReport) {
        self.merges.fetch_add(1, Ordering::Relaxed);
        self.notifications.tell_merge(report, self);
        if !self.pubsub.is_idle() {
            let payload = merges::describe(report, &self.view());
            self.pubsub.publish(Topic::Channel, merges::CHANNEL, payload.as_bytes());
            let channel = [merges::CHANNEL, b":", &report.note.key].concat();
            self.pubsub.publish(Topic::Channel, &channel, payload.as_bytes());
        }
    }

    /// Returns when the node has been asked to end, by a signal or by SHUTDOWN, and has done so: what was under way is
    /// answered, if that took no longer than `--drain-ms` and no second signal came, and what was answered is on disk.
    pub fn wait_for_end(self: &Arc<Self>, (runtime, mut signals): (Runtime, Signals)) {
        runtime.block_on(async {
            tokio::select! {
                () = signals.next() => {}
                () = self.stop.notified() => {}
            }
            supervisor::stopping(self.options.drain_ms);
            tokio::select! {
                () = drain::run(self) => {}
                () = signals.next() => {}
            }
            for worker in 0..self.workers() {
                let (done, handed_over) = oneshot::channel();
                self.tell(worker, ToWorker::HandOver(done));
                // A worker ends only with the process.
                let _ = handed_over.await;
            }
        });
        // It comes behind everything that waits to be written, and is synced.
        self.keep_members();
    }

    /// Starts a node and returns when it takes connections.
    ///
    /// # Errors
    /// [`Error`] says what is in the way.
    pub fn start(options: ServeOptions) -> Result<Running, Error> {
        Self::start_with(options, Arc::new(NoProcedures))
    }

    /// The same, with procedures of one's own for [`Node::call`] and [`Node::sweep`]. Every node of the cluster must
    /// know them.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start_with(options: ServeOptions, application: Arc<dyn Procedures>) -> Result<Running, Error> {
        let acl = Acl::new(&options)?;
        let lock = if options.is_in_memory() { None } else { Some(identity::lock(&options.data)?) };
        let (clients, peers) = listen(&options)?;
        let pages = options.http.map(bind).transpose()?;
        let certificates = Certificates::new(&options.tls)?;
        let secret = options.tls.tls_listen.map(bind).transpose()?;
        let secret_pages = options.tls.https.map(bind).transpose()?;
        let listen = options.listen;
        let address = |listener: &TcpListener| listener.local_addr().map_err(|why| Error::Listen(listen, why));
        let client_address = address(&clients)?;
        let (advertised, peer_address) = advertised(&options, client_address, address(&peers)?)?;

        let workers = usize::from(options.workers.unwrap_or_else(default_workers));
        let (inboxes, outlets): (Vec<_>, Vec<_>) = (0..workers).map(|_| unbounded_channel()).unzip();
        let Opened { identity, members, decisions, disk, has_keys, nameplate, is_refilled } = open(&options, &inboxes)?;
        for door in [&clients, &peers].into_iter().chain(&pages).chain(&secret).chain(&secret_pages) {
            let at = address(door)?;
            SockRef::from(door).listen(WAITING_CONNECTIONS).map_err(|why| Error::Listen(at, why))?;
        }
        if let Some(free_bytes) = options.free_bytes().filter(|free| *free < LITTLE_ROOM_BYTES) {
            let data = options.data.display();
            tracing::warn!(free_bytes, "{data} is nearly full: the node ends at a write that has no room; make some");
        }

        let name = options.name.clone().unwrap_or_else(|| peer_address.to_string());
        let members = if options.alone {
            members.map(|kept| kept.alone(identity.node, ClusterId(Some(Uuid::new_v4()))))
        } else {
            members
        };
        if let Some(nameplate) = nameplate.as_ref().filter(|_| options.alone) {
            // Before the records: of two lists the later one counts at the next start.
            let kept = nameplate.change(|plate| plate.members.clone_from(&members));
            kept.map_err(|why| Error::Directory(options.data.clone(), why))?;
        }
        let joins_afresh = options.join.is_some() && members.as_ref().is_none_or(|members| members.nodes.len() < 2);
        let own = members.as_ref().and_then(|members| members.nodes.get(&identity.node));
        let filled = match own {
            Some(own) if !joins_afresh => own.filled.clone(),
            None if !joins_afresh => PartitionSet::all(),
            _ => PartitionSet::none(),
        };
        let version = own.map_or(1, |own| own.version + 1);
        let joins = joins_afresh || own.is_none();
        let moved_from = own.map(|own| own.peer_address).filter(|before| *before != peer_address);
        let lost = own.filter(|_| !joins_afresh).map_or_else(PartitionSet::none, |own| own.lost.clone());
        let member =
            Member { version, lost, ..Member::starting(name, peer_address, advertised, identity.incarnation, filled) };
        // What a node decided while it was alone is nothing to those it joins.
        let members = members.map(|kept| if joins_afresh { Members::new(kept.replicas, kept.nodes) } else { kept });
        let mut decisions = if joins_afresh { Decisions::default() } else { decisions };
        let had_one_slot = nameplate.as_ref().is_some_and(Nameplate::has_one_slot);
        let has_one_slot = had_one_slot && !joins_afresh;
        if options.join.is_none() && members.as_ref().is_none_or(|members| members.nodes.len() < 2) {
            let by = Actor { node: identity.node, incarnation: identity.incarnation };
            // Only before there is anything: keys that stand somewhere are not moved.
            if has_one_slot || options.one_slot && members.is_none() && decisions.is_empty() {
                slots::decide_one(&mut decisions, by);
            }
            token::decide_secret(&mut decisions, by);
        }
        let cluster = Cluster::new(identity.node, member, members, options.replicas);
        let cluster = cluster.with_decisions(decisions).with_automatic_layouts();
        let joined_in = nameplate.as_ref().map(|nameplate| nameplate.joined_in(joins, moved_from.is_some()));
        let joined_in = joined_in.transpose().map_err(|why| Error::Directory(options.data.clone(), why))?;
        let cluster = cluster.joined_in(joined_in.unwrap_or(Incarnation(0)));
        let cluster = match options.placement {
            Placement::Planned => cluster.with_planned_placement(),
            Placement::Automatic => cluster,
        };
        let (links, wanted) = unbounded_channel();
        let node = Arc::new(Node {
            id: identity.node,
            config: Config::new(&options),
            acl,
            disk,
            certificates,
            peers: Peers::new(identity.node, links),
            application,
            pubsub: PubSub::default(),
            notifications: Arc::new(Notifications::new(options.notify_keyspace_events)),
            monitors: Monitors::default(),
            buckets: Buckets::default(),
            functions: Functions::default(),
            seals: Seals::default(),
            slots: Slots::new(has_one_slot),
            joins_afresh,
            brings_in_one_slot: (joins_afresh && has_keys).then_some(had_one_slot),
            holdings: Holdings::default(),
            clients: Clients::default(),
            pause: Pause::default(),
            slow_log: SlowLog::default(),
            scripts: Scripts::default(),
            stop: tokio::sync::Notify::new(),
            drain: Drain::default(),
            latencies: Latencies::default(),
            scales: Scales::default(),
            last_given: LastGiven::default(),
            cursors: Cursors::new(identity.node, identity.incarnation),
            waiting_clients: WaitingClients::default(),
            tracking: Tracking::default(),
            started: Instant::now(),
            http_address: pages.as_ref().map(address).transpose()?,
            tls_address: secret.as_ref().map(address).transpose()?,
            https_address: secret_pages.as_ref().map(address).transpose()?,
            next_client: AtomicU64::new(1),
            stats: Stats::default(),
            merges: AtomicU64::new(0),
            incarnation: AtomicU32::new(identity.incarnation.0),
            view: RwLock::new(Arc::clone(cluster.view())),
            has_orphans: AtomicBool::new(false),
            cluster: Mutex::new(cluster),
            busy: (0..workers).map(|_| AtomicBool::new(false)).collect(),
            scrubs: Scrubs::new(workers),
            inboxes,
            options,
            nameplate,
            _lock: lock,
        });
        node.with_cluster(|cluster, _, out| cluster.start(out));
        // What a node begins with is no change that would be written.
        node.keep_members();
        node.keep_decisions();
        recovery::keep_nameplate(&node, is_refilled)?;
        scrub_files(Arc::clone(&node))?;
        let plain_pages = pages.map(|listener| Door { listener, by_tls: false });
        let secret_pages = secret_pages.map(|listener| Door { listener, by_tls: true });
        let opens = http::start(&node, plain_pages.into_iter().chain(secret_pages).collect())?;
        start_threads(&node, outlets, Network { clients, secret, peers, wanted, peer_address, moved_from })?;
        // Nobody hears it where no HTTP is spoken.
        let _ = opens.send(());
        Ok(Running { node, client_address })
    }
}

fn default_workers() -> u16 {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    u16::try_from(cores / 2).unwrap_or(1).max(1)
}

/// Takes a port, and lets nobody in yet: while the records are opened clients are to turn to other nodes, not to wait. One
/// that another node serves already is refused here; of two that start at once, one is refused when it opens its doors.
fn bind(address: SocketAddr) -> Result<TcpListener, Error> {
    let bound = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        Ok(socket.into())
    };
    bound().map_err(|why| Error::Listen(address, why))
}

fn listen(options: &ServeOptions) -> Result<(TcpListener, TcpListener), Error> {
    let clients = bind(options.listen)?;
    let peer = match (options.peer_listen, options.listen.port()) {
        (Some(address), _) => address,
        (None, 0) => options.listen,
        (None, port) => {
            let port = port.checked_add(PEER_PORT_OFFSET).ok_or(Error::PeerPort(port))?;
            SocketAddr::new(options.listen.ip(), port)
        }
    };
    Ok((clients, bind(peer)?))
}

struct Opened {
    identity: Identity,
    members: Option<Members>,
    decisions: Decisions,
    disk: Disk,
    has_keys: bool,
    nameplate: Option<Nameplate>,
    is_refilled: bool,
}

/// Opens the disk, with this run's incarnation on it; or memory in its place.
fn open(options: &ServeOptions, inboxes: &[UnboundedSender<ToWorker>]) -> Result<Opened, Error> {
    let recovery::Opened { identity, members, decisions, records, nameplate, is_refilled } = recovery::open(options)?;
    // Only who joins others wants to know.
    let has_keys = options.join.is_some()
        && disk::has_keys(records.as_ref()).map_err(|why| Error::of_records(&options.data, why))?;
    let inboxes = inboxes.to_vec();
    let on_progress = Box::new(move |worker: usize, progress| {
        if let Some(inbox) = inboxes.get(worker) {
            let _ = inbox.send(ToWorker::Disk(progress));
        }
    });
    // Nobody waits for what is never on disk.
    let durability = if options.is_in_memory() { Durability::None } else { options.durability };
    let disk = Disk::start(records, durability, on_progress)?;
    Ok(Opened { identity, members, decisions, disk, has_keys, nameplate, is_refilled })
}

fn start_threads(node: &Arc<Node>, outlets: Vec<UnboundedReceiver<ToWorker>>, network: Network) -> Result<(), Error> {
    let (started, starts) = mpsc::channel();
    let mut network = Some(network);
    let workers = outlets.len();
    for (index, outlet) in outlets.into_iter().enumerate() {
        let (node, started, network) = (Arc::clone(node), started.clone(), network.take());
        let thread = std::thread::Builder::new().name(format!("worker-{index}"));
        let body = move || {
            let _vital = worker::Vital;
            let runtime = match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(why) => return drop(started.send(Err(Error::Thread(why)))),
            };
            LocalSet::new().block_on(&runtime, async {
                if let Some(network) = network
                    && let Err(error) = start_network(&node, network).await
                {
                    return drop(started.send(Err(error)));
                }
                let ready = started.clone();
                let running = worker::run(index, node, outlet, move || drop(ready.send(Ok(()))));
                if let Err(error) = running.await {
                    drop(started.send(Err(error)));
                }
            });
        };
        thread.spawn(body).map_err(Error::Thread)?;
    }
    for _ in 0..workers {
        starts.recv().unwrap_or(Ok(()))?;
    }
    Ok(())
}

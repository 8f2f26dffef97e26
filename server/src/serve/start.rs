//! Node start-up: binds the ports, opens the records, establishes identity and membership, and starts the threads.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, RwLock, mpsc};
use std::time::{Duration, Instant};

use replica::{
    Actor, Cluster, ClusterId, Decisions, Incarnation, Member, Members, NoProcedures, PartitionSet, Procedures,
    ReadBudget,
};
use socket2::SockRef;
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::LocalSet;
use uuid::Uuid;

use crate::acl::Acl;
use crate::acl::tokens::Verifier;
use crate::clients::Clients;
use crate::clients::blocked::WaitingClients;
use crate::clients::monitors::Monitors;
use crate::clients::notifications::Notifications;
use crate::clients::pause::Pause;
use crate::clients::pubsub::PubSub;
use crate::clients::rooms::Rooms;
use crate::clients::tracking::Tracking;
use crate::command::dispatch;
use crate::config::{Config, Placement, ServeOptions, check_label};
use crate::error::Error;
use crate::http::{self, Listener};
use crate::keyspace::buckets::Buckets;
use crate::keyspace::cursors::Cursors;
use crate::keyspace::document::Documents;
use crate::keyspace::functions::Functions;
use crate::keyspace::scripts::Scripts;
use crate::keyspace::slots::{self, Slots};
use crate::keyspace::stream::LastGiven;
use crate::keyspace::stream::progress::SearchCache;
use crate::keyspace::token::{self, Seals};
use crate::net::address::Place;
use crate::net::tls::Certificates;
use crate::node::cross_slot::CrossSlotUse;
use crate::node::drain::Drain;
use crate::node::holdings::PartitionChanges;
use crate::node::mailbox::ToWorker;
use crate::node::memory::Memory;
use crate::node::tasks::Tasks;
use crate::node::zones::ZoneLags;
use crate::node::{Node, Running};
use crate::peer::Peers;
use crate::runtime::worker::shards::Shards;
use crate::runtime::worker::{self, event_loop};
use crate::runtime::{connection, discover};
use crate::serve::network::{Network, start_network};
use crate::serve::recovery;
use crate::serve::sockets::{LISTEN_BACKLOG, bind, bind_only, bind_unix, listen};
use crate::serve::tasks;
use crate::storage::compaction::LiveBytes;
use crate::storage::disk::{self, Disk, Durability};
use crate::storage::identity::{self, Identity};
use crate::storage::losses::Losses;
use crate::storage::node_file::NodeFile;
use crate::storage::scrub::Scrubs;
use crate::telemetry::devices::DeviceStats;
use crate::telemetry::latency::Latencies;
use crate::telemetry::slow_log::SlowLog;
use crate::telemetry::stats::Stats;

/// A node warns at start-up if its disk has less free space.
const LOW_DISK_BYTES: u64 = 512 * 1024 * 1024;
/// The stack of each thread that executes commands. In a build without optimization, the most deeply nested JSON of a script
/// overflows the default.
const STACK_BYTES: usize = 16 * 1024 * 1024;

impl Acl {
    /// Creates the users from the flags: `default`, with `--requirepass` if given, and those in `--aclfile`.
    ///
    /// # Errors
    /// [`Error::Acl`] with the invalid line; [`Error::Setting`] if the file needs no password although one is given.
    pub fn new(options: &ServeOptions) -> Result<Self, Error> {
        dispatch::install();
        Self::open(options)
    }
}

impl Node {
    /// Starts a node and returns once it accepts connections.
    ///
    /// # Errors
    /// An [`Error`] that says why the node cannot start.
    pub fn start(options: ServeOptions) -> Result<Running, Error> {
        Self::start_with(options, Arc::new(NoProcedures))
    }

    /// Starts a node with an application's procedures, for [`Node::call`] and [`Node::sweep`]. Every node of the
    /// cluster must have them.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start_with(options: ServeOptions, application: Arc<dyn Procedures>) -> Result<Running, Error> {
        let options = options.resolved()?;
        let name = options.name.as_deref().map(check_label).transpose();
        let name = name.map_err(|why| Error::Setting("--name".to_owned(), why))?;
        let acl = Acl::new(&options)?;
        let tokens = Verifier::new(&options.sync)?;
        let lock = if options.is_in_memory() { None } else { Some(identity::lock(&options.data)?) };
        let (clients, peers) = listen(&options)?;
        let http_socket = options.http.map(bind).transpose()?;
        let certificates = Certificates::new(&options.tls)?;
        let tls_socket = options.tls.tls_listen.map(bind).transpose()?;
        let https_socket = options.tls.https.map(bind).transpose()?;
        let tls_port = tls_socket.as_ref().filter(|_| options.tls_port.is_some()).map(|listener| (listener, true));
        let plain_port = options.has_plain_port().then_some((&clients, false));
        let mut listeners = Vec::new();
        for (first, uses_tls) in plain_port.into_iter().chain(tls_port) {
            let port = first.local_addr().map_err(|why| Error::Listen(options.listen, why))?.port();
            for host in options.extra_hosts() {
                listeners.push((bind_only(SocketAddr::new(host, port))?, uses_tls));
            }
        }
        let listen = options.listen;
        let address = |listener: &TcpListener| listener.local_addr().map_err(|why| Error::Listen(listen, why));
        let client_address = address(&clients)?;
        let (advertised, peer_address) = advertised(&options, client_address, address(&peers)?)?;

        let workers = usize::from(options.workers.unwrap_or_else(default_workers));
        let (inboxes, receivers): (Vec<_>, Vec<_>) = (0..workers).map(|_| unbounded_channel()).unzip();
        let losses = Losses::open((!options.is_in_memory()).then_some(&options.data), workers);
        let Opened { identity, members, decisions, disk, has_keys, node_file, needs_bootstrap } =
            open(&options, &inboxes, &losses)?;
        let tls_address = tls_socket.as_ref().map(address).transpose()?;
        listeners.extend(
            options.has_plain_port().then_some((clients, false)).into_iter().chain(tls_socket.map(|it| (it, true))),
        );
        let unix = options.unixsocket.as_deref().map(|path| bind_unix(path, options.unixsocketperm)).transpose()?;
        for socket in
            listeners.iter().map(|(listener, _)| listener).chain([&peers]).chain(&http_socket).chain(&https_socket)
        {
            let at = address(socket)?;
            SockRef::from(socket).listen(LISTEN_BACKLOG).map_err(|why| Error::Listen(at, why))?;
        }
        if let Some(free_bytes) = options.free_bytes().filter(|free| *free < LOW_DISK_BYTES) {
            let data = options.data.display();
            tracing::warn!(
                free_bytes,
                "{data} is nearly full: the node exits if a write does not fit; free some space"
            );
        }

        let before = members.as_ref().and_then(|members| members.nodes.get(&identity.node));
        let previous_name = before.filter(|own| own.name != own.peer_address.to_string()).map(|own| own.name.clone());
        let name = name.or(previous_name).unwrap_or_else(|| peer_address.to_string());
        if members.is_none() {
            warn_of_redis_files(&options);
        }
        let members = if options.alone {
            members.map(|stored| stored.alone(identity.node, ClusterId(Some(Uuid::new_v4()))))
        } else {
            members
        };
        if let Some(node_file) = node_file.as_ref().filter(|_| options.alone) {
            // Written before the records: at the next start, the newer of the two lists wins.
            let kept = node_file.change(|metadata| metadata.members.clone_from(&members));
            kept.map_err(|why| Error::Directory(options.data.clone(), why))?;
        }
        let is_first_join = options.join.is_some() && members.as_ref().is_none_or(|members| members.nodes.len() < 2);
        let own = members.as_ref().and_then(|members| members.nodes.get(&identity.node));
        let filled = match own {
            Some(own) if !is_first_join => own.filled.clone(),
            None if !is_first_join => PartitionSet::all(),
            _ => PartitionSet::none(),
        };
        let version = own.map_or(1, |own| own.version + 1);
        let joins = is_first_join || own.is_none();
        let moved_from = own.map(|own| own.peer_address).filter(|before| *before != peer_address);
        let lost = own.filter(|_| !is_first_join).map_or_else(PartitionSet::none, |own| own.lost.clone());
        let member =
            Member { version, lost, ..Member::starting(name, peer_address, advertised, identity.incarnation, filled) };
        // A joining node discards the metadata that it had while alone.
        let members =
            members.map(|stored| if is_first_join { Members::new(stored.replicas, stored.nodes) } else { stored });
        let had_slot_buckets = slots::BucketSlot::all(&decisions).next().is_some();
        let mut decisions = if is_first_join { Decisions::default() } else { decisions };
        let had_one_slot = node_file.as_ref().is_some_and(NodeFile::has_one_slot);
        let has_one_slot = had_one_slot && !is_first_join;
        let is_founder = options.join.is_none() && members.as_ref().is_none_or(|members| members.nodes.len() < 2);
        if is_founder {
            let by = Actor { node: identity.node, incarnation: identity.incarnation };
            // Only at the first start: existing keys are never moved.
            if has_one_slot || options.one_slot && members.is_none() && decisions.is_empty() {
                slots::enable_one_slot(&mut decisions, by);
            }
            token::ensure_secret(&mut decisions, by);
        }
        let cluster = Cluster::new(identity.node, member, members, options.replicas);
        let mut cluster = cluster.with_decisions(decisions).with_automatic_layouts();
        discover::declare_node(&mut cluster, &options, peer_address, is_founder)?;
        let joined_in = node_file.as_ref().map(|node_file| node_file.joined_in(joins, moved_from.is_some()));
        let joined_in = joined_in.transpose().map_err(|why| Error::Directory(options.data.clone(), why))?;
        let cluster = cluster.joined_in(joined_in.unwrap_or(Incarnation(0)));
        let cluster = match options.placement {
            Placement::Planned => cluster.with_planned_placement(),
            Placement::Automatic => cluster,
        };
        let (links, link_requests) = unbounded_channel();
        let read_budget = ReadBudget::default();
        let node = Arc::new(Node {
            id: identity.node,
            config: Config::new(&options),
            acl,
            disk,
            certificates,
            peers: Peers::new(identity.node, links, Duration::from_millis(options.zone_delay_ms)),
            application,
            pubsub: PubSub::default(),
            notifications: Arc::new(Notifications::new(options.notify_keyspace_events)),
            monitors: Monitors::default(),
            buckets: Buckets::default(),
            functions: Functions::default(),
            seals: Seals::default(),
            slots: Slots::new(has_one_slot),
            is_first_join,
            brought_keys_in_one_slot: (is_first_join && has_keys).then_some(had_one_slot),
            had_slot_buckets,
            partition_changes: PartitionChanges::default(),
            clients: Clients::default(),
            pause: Pause::default(),
            slow_log: SlowLog::default(),
            scripts: Scripts::default(),
            stop: tokio::sync::Notify::new(),
            drain: Drain::default(),
            latencies: Latencies::default(),
            scales: read_budget.clone(),
            read_budget,
            last_given: LastGiven::default(),
            searches: SearchCache::default(),
            cursors: Cursors::new(identity.node, identity.incarnation),
            waiting_clients: WaitingClients::default(),
            tracking: Tracking::default(),
            started: Instant::now(),
            http_address: http_socket.as_ref().map(address).transpose()?,
            tls_address,
            https_address: https_socket.as_ref().map(address).transpose()?,
            next_client: AtomicU64::new(1),
            stats: Stats::default(),
            merges: AtomicU64::new(0),
            incarnation: AtomicU32::new(identity.incarnation.0),
            view: RwLock::new(Arc::clone(cluster.view())),
            has_orphan_partitions: AtomicBool::new(false),
            is_standalone: AtomicBool::new(false),
            has_met_member: AtomicBool::new(false),
            documents: Documents::default(),
            rooms: Rooms::default(),
            tokens,
            devices: DeviceStats::default(),
            zone_lags: ZoneLags::default(),
            cross_slot: CrossSlotUse::default(),
            memory: Memory::new(workers),
            cluster: Mutex::new(cluster),
            is_worker_busy: (0..workers).map(|_| AtomicBool::new(false)).collect(),
            scrubs: Scrubs::new(workers),
            live_bytes: LiveBytes::new(workers),
            tasks: Tasks::default(),
            inboxes,
            options,
            node_file,
            losses,
            _lock: lock,
        });
        node.losses.all().iter().for_each(|loss| tracing::warn!("a loss of data is not acknowledged yet: {loss}"));
        node.resize_access_table();
        node.config.ignore(node.options.ignored.iter().cloned());
        node.with_cluster(|cluster, _, out| cluster.start(out));
        // The initial state is not a change, so nothing else would write it.
        node.save_members();
        node.save_decisions();
        tasks::start_threads(&node, needs_bootstrap)?;
        let http_listener = http_socket.map(|listener| Listener { listener, uses_tls: false });
        let https_listener = https_socket.map(|listener| Listener { listener, uses_tls: true });
        let ready = http::start(&node, http_listener.into_iter().chain(https_listener).collect())?;
        start_threads(&node, receivers, Network { clients: listeners, unix, peers, link_requests, moved_from })?;
        // There is no receiver if HTTP is off.
        let _ = ready.send(());
        Ok(Running { node, client_address })
    }
}

/// Warns a new node's operator of Redis data that they may expect it to load.
fn warn_of_redis_files(options: &ServeOptions) {
    let name = options.ignored.iter().rfind(|(name, _)| name == "dbfilename").map_or("dump.rdb", |(_, name)| name);
    for path in [name, "appendonlydir", "appendonly.aof"].map(|name| options.data.join(name)) {
        if path.exists() {
            tracing::warn!("{0} is not loaded: `dotted import {0}` copies its keys to this node", path.display());
        }
    }
}

fn default_workers() -> u16 {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    u16::try_from(cores / 2).unwrap_or(1).max(1)
}

struct Opened {
    identity: Identity,
    members: Option<Members>,
    decisions: Decisions,
    disk: Disk,
    has_keys: bool,
    node_file: Option<NodeFile>,
    needs_bootstrap: bool,
}

/// Opens the disk, or its in-memory substitute, with the new incarnation saved.
fn open(options: &ServeOptions, inboxes: &[UnboundedSender<ToWorker>], losses: &Losses) -> Result<Opened, Error> {
    let recovery::Opened { identity, members, decisions, records, log, node_file, needs_bootstrap } =
        recovery::open(options, losses)?;
    // Needed only when joining.
    let has_keys = options.join.is_some()
        && disk::has_keys(records.as_ref()).map_err(|why| Error::of_records(&options.data, why))?;
    let inboxes = inboxes.to_vec();
    let on_progress = Box::new(move |worker: usize, progress| {
        if let Some(inbox) = inboxes.get(worker) {
            let _ = inbox.send(ToWorker::Disk(progress));
        }
    });
    // An in-memory node has no disk to wait for.
    let durability = if options.is_in_memory() { Durability::None } else { options.durability };
    let disk = Disk::start_with(records, log, durability, on_progress)?;
    Ok(Opened { identity, members, decisions, disk, has_keys, node_file, needs_bootstrap })
}

fn start_threads(node: &Arc<Node>, receivers: Vec<UnboundedReceiver<ToWorker>>, network: Network) -> Result<(), Error> {
    let (started, starts) = mpsc::channel();
    let mut network = Some(network);
    let workers = receivers.len();
    let shards = Shards::new(workers);
    for (index, inbox) in receivers.into_iter().enumerate() {
        let node = Arc::clone(node);
        let shards = shards.clone();
        let started = started.clone();
        let network = network.take();
        let thread = std::thread::Builder::new().name(format!("worker-{index}")).stack_size(STACK_BYTES);
        let body = move || {
            let _abort_on_panic = worker::AbortOnPanic;
            let runtime = match Builder::new_current_thread().enable_all().thread_stack_size(STACK_BYTES).build() {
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
                let running = event_loop::run(index, (node, shards), inbox, connection::accept_any, move || {
                    drop(ready.send(Ok(())))
                });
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

/// Returns the addresses advertised to clients and to other nodes.
pub(crate) fn advertised(
    options: &ServeOptions,
    clients: SocketAddr,
    peers: SocketAddr,
) -> Result<(SocketAddr, SocketAddr), Error> {
    let resolve = |address: &Place, port: u16| {
        let address = address.or_port(port);
        address.resolve().map_err(|why| Error::Unresolved(address.to_string(), why))
    };
    let for_clients = options.advertise.as_ref().map_or(Ok(clients), |address| resolve(address, clients.port()))?;
    let for_peers = match (&options.peer_advertise, &options.advertise) {
        (Some(address), _) => resolve(address, peers.port())?,
        (None, Some(_)) => SocketAddr::new(for_clients.ip(), peers.port()),
        (None, None) => peers,
    };
    // A wildcard is fine for clients: they use the address that they connected to.
    if options.join.is_some() && for_peers.ip().is_unspecified() {
        return Err(Error::NowhereToReach(for_peers));
    }
    Ok((for_clients, for_peers))
}

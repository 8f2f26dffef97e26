//! Node start-up: binds the ports, opens the records, establishes identity and membership, and starts the threads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use replica::{NoProcedures, Procedures, ReadBudget};
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::LocalSet;

use crate::acl::Acl;
use crate::acl::tokens::Verifier;
use crate::clients::notifications::Notifications;
use crate::command::dispatch;
use crate::config::{Config, ServeOptions, check_label};
use crate::error::Error;
use crate::http;
use crate::keyspace::cursors::Cursors;
use crate::keyspace::slots::Slots;
use crate::net::tls::Certificates;
use crate::node::active_workers::ActiveWorkers;
use crate::node::activity::Activity;
use crate::node::mailbox::ToWorker;
use crate::node::membership::Membership;
use crate::node::memory::Memory;
use crate::node::settings::change::check_quorum;
use crate::node::shards::{AbortOnPanic, Shards};
use crate::node::slot_moves::SlotMoves;
use crate::node::snapshots::Snapshots;
use crate::node::{DeviceSync, Node, Running, Storage, WorkerHandle};
use crate::peer::Peers;
use crate::runtime::connection;
use crate::runtime::worker::event_loop;
use crate::serve::membership::{self, Restored};
use crate::serve::network::{self, Network};
use crate::serve::recovery::{self, Opened};
use crate::serve::sockets::{Addresses, Sockets};
use crate::serve::{redis_data, tasks};
use crate::storage::compaction::LiveBytes;
use crate::storage::disk::{Disk, Durability};
use crate::storage::identity::{self, Identity};
use crate::storage::losses::Losses;
use crate::storage::scrub::Scrubs;
use crate::storage::space::Space;
use crate::storage::uploads::Uploads;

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
        Self::start_node(options, None)
    }

    /// Starts a node with an application's procedures, for [`Node::call`] and [`Node::sweep`]. Every node of the
    /// cluster must have them.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start_with(options: ServeOptions, application: Arc<dyn Procedures>) -> Result<Running, Error> {
        Self::start_node(options, Some(application))
    }

    fn start_node(options: ServeOptions, application: Option<Arc<dyn Procedures>>) -> Result<Running, Error> {
        let options = options.resolved()?;
        let name = options.name.as_deref().map(check_label).transpose();
        let name = name.map_err(|why| Error::Setting("--name".to_owned(), why))?;
        let acl = Acl::new(&options)?;
        let tokens = Verifier::new(&options.sync, (!options.is_in_memory()).then_some(&options.data))?;
        let lock = if options.is_in_memory() { None } else { Some(identity::lock(&options.data)?) };
        // The ports come before the records, so that a wrong address fails at once and changes nothing.
        let (mut sockets, certificates) = Sockets::bind(&options)?;
        let workers = usize::from(options.workers.unwrap_or_else(default_workers));
        let (inboxes, receivers): (Vec<_>, Vec<_>) = (0..workers).map(|_| unbounded_channel()).unzip();
        let space = if options.is_in_memory() { Space::unlimited() } else { Space::open(&options.data) };
        let losses = Losses::open((!options.is_in_memory()).then_some(&options.data), workers);
        let opened = recovery::open(&options, &losses)?;
        let join = membership::join_of(&options, &opened, sockets.addresses.advertised_peer)?;
        let load = redis_data::plan(&options, opened.members.is_none() && !membership::has_keys(&options, &opened)?)?;
        let disk = start_disk(&options, &opened, space, inboxes.clone())?;
        sockets.listen(&options)?;
        let Restored { cluster, has_one_slot, moved_from } =
            membership::restore(&options, application.is_some(), &opened, &join, name, sockets.addresses)?;

        // A joining node does not know the number of replicas yet. Its health reports such a quorum.
        if !join.is_first {
            for (flag, nodes) in [("--read-quorum", options.read_quorum), ("--write-quorum", options.write_quorum)] {
                check_quorum(nodes, cluster.view().members.replicas())
                    .map_err(|why| Error::Setting(flag.to_owned(), why))?;
            }
        }

        let (links, link_requests) = unbounded_channel();
        let parts = Parts {
            identity: opened.identity,
            acl,
            disk,
            certificates,
            peers: Peers::new(opened.identity.node, links, Duration::from_millis(options.zone_delay_ms)),
            membership: Membership::new(cluster, opened.identity.incarnation, join),
            storage: Storage {
                node_file: opened.node_file,
                losses,
                scrubs: Scrubs::new(workers),
                live_bytes: LiveBytes::new(workers),
                table_bytes: AtomicU64::new(0),
                space_is_low: Default::default(),
                _lock: lock,
            },
            slots: Slots::new(has_one_slot),
            tokens,
            inboxes,
        };
        let node = Arc::new(Self::assemble(options, application, parts, sockets.addresses));
        node.is_loading.store(load.is_some(), Ordering::Relaxed);
        node.initialize();
        tasks::start_threads(&node, opened.needs_bootstrap)?;
        let Sockets { clients, unix, peers, http, addresses } = sockets;
        http::start(&node, http)?;
        // The workers come first: a node that answers its peers gets their requests.
        start_workers(&node, receivers)?;
        network::start_thread(&node, Network { clients, unix, peers, link_requests, moved_from })?;
        load.map_or(Ok(()), |load| load.run(&node))?;
        node.is_loading.store(false, Ordering::Relaxed);
        Ok(Running { node, client_address: addresses.client })
    }

    fn assemble(
        options: ServeOptions,
        application: Option<Arc<dyn Procedures>>,
        parts: Parts,
        addresses: Addresses,
    ) -> Self {
        let Parts { identity, acl, disk, certificates, peers, membership, storage, slots, tokens, inboxes } = parts;
        let read_budget = ReadBudget::default();
        let uploads = Uploads::open(disk.clone());
        Self {
            id: identity.node,
            config: Config::new(&options),
            settings: Default::default(),
            slot_moves: SlotMoves::new(application.is_some()),
            application: application.unwrap_or_else(|| Arc::new(NoProcedures)),
            started: Instant::now(),
            stop: Default::default(),
            drain: Default::default(),
            activity: Activity::new(inboxes.len()),
            active_workers: ActiveWorkers::new(inboxes.len()),
            tasks: Default::default(),
            threads: Default::default(),
            clock: Default::default(),
            membership,
            peers,
            certificates,
            disk,
            storage,
            memory: Memory::new(inboxes.len(), options.is_in_memory()),
            scales: read_budget.clone(),
            read_budget,
            slots,
            buckets: Default::default(),
            feeds: Default::default(),
            seals: Default::default(),
            functions: Default::default(),
            scripts: Default::default(),
            splits: Default::default(),
            pinned_scripts: Default::default(),
            queries: Default::default(),
            cursors: Cursors::new(identity.node, identity.incarnation),
            last_given: Default::default(),
            searches: Default::default(),
            cross_slot: Default::default(),
            absent_watches: Default::default(),
            master_names: Default::default(),
            frozen: Default::default(),
            snapshots: Snapshots::new(&options),
            is_loading: false.into(),
            acl,
            clients: Default::default(),
            next_client: AtomicU64::new(1),
            pause: Default::default(),
            waiting_clients: Default::default(),
            interests: Default::default(),
            conflicts: Default::default(),
            has_renamed: Default::default(),
            pubsub: Default::default(),
            notifications: Arc::new(Notifications::new(options.notify_keyspace_events)),
            tracking: Default::default(),
            monitors: Default::default(),
            sync: DeviceSync {
                tokens,
                documents: Default::default(),
                rooms: Default::default(),
                devices: Default::default(),
                connections: Default::default(),
                uploads,
                recounts: Default::default(),
                address: addresses.sync,
            },
            http_address: addresses.http,
            tls_address: addresses.tls,
            https_address: addresses.https,
            stats: Default::default(),
            latencies: Default::default(),
            slow_log: Default::default(),
            merges: AtomicU64::new(0),
            workers: inboxes
                .into_iter()
                .map(|inbox| WorkerHandle { inbox, is_busy: false.into(), large_writes: Default::default() })
                .collect(),
            options,
        }
    }

    /// Applies the settings, publishes the first view, and saves the member list and the cluster metadata.
    fn initialize(self: &Arc<Self>) {
        for loss in self.storage.losses.all() {
            tracing::warn!("a loss of data is not acknowledged yet: {loss}");
        }
        if self.storage.losses.awaits_operator() {
            tracing::error!("this node serves no key until you accept the loss: dotted status --acknowledge-loss");
        }
        if let Some(address) = self.sync.address {
            tracing::info!("devices sync at ws://{address}/sync");
        }
        self.clients.set_output_limits(self.options.client_output_buffer_limit);
        self.keep_initial_settings();
        let has_unused_schedule = self.options.is_in_memory() && !self.options.save.is_empty();
        let schedule = has_unused_schedule.then(|| ("save".to_owned(), self.options.save.to_string()));
        self.config.ignore(self.options.ignored.iter().cloned().chain(schedule));
        self.with_cluster(|cluster, _, out| cluster.start(out));
        self.with_cluster(|cluster, _, out| self.declare_settings(cluster, out));
        // The initial state is not a change, so nothing else would write it.
        self.save_members();
        self.save_decisions();
    }
}

/// The parts of a node that come from its files and flags. The others start empty.
struct Parts {
    identity: Identity,
    acl: Acl,
    disk: Disk,
    certificates: Certificates,
    peers: Peers,
    membership: Membership,
    storage: Storage,
    slots: Slots,
    tokens: Verifier,
    inboxes: Vec<UnboundedSender<ToWorker>>,
}

fn default_workers() -> u16 {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    u16::try_from(cores / 2).unwrap_or(1).max(1)
}

/// Starts the disk thread, which tells each worker of the progress of its batches.
fn start_disk(
    options: &ServeOptions,
    opened: &Opened,
    space: Arc<Space>,
    inboxes: Vec<UnboundedSender<ToWorker>>,
) -> Result<Disk, Error> {
    let on_progress = Box::new(move |worker: usize, progress| {
        if let Some(inbox) = inboxes.get(worker) {
            let _ = inbox.send(ToWorker::Disk(progress));
        }
    });
    // An in-memory node has no disk to wait for.
    let durability = if options.is_in_memory() { Durability::None } else { options.durability };
    if let Some(log) = &opened.log {
        let level = space.measure(log.log_bytes(), false);
        space.refuses_data.store(level.is_full, Ordering::Relaxed);
        space.may_wait.store(true, Ordering::Relaxed);
    }
    Disk::start_with(Arc::clone(&opened.records), opened.log.clone(), space, durability, on_progress)
}

fn start_workers(node: &Arc<Node>, receivers: Vec<UnboundedReceiver<ToWorker>>) -> Result<(), Error> {
    let (started, starts) = mpsc::channel();
    let workers = receivers.len();
    let shards = Shards::new(workers);
    for (index, inbox) in receivers.into_iter().enumerate() {
        let threads = &node.threads;
        let node = Arc::clone(node);
        let shards = shards.clone();
        let started = started.clone();
        let thread = std::thread::Builder::new().name(format!("worker-{index}")).stack_size(STACK_BYTES);
        let body = move || {
            let _abort_on_panic = AbortOnPanic;
            let runtime = match Builder::new_current_thread().enable_all().thread_stack_size(STACK_BYTES).build() {
                Ok(runtime) => runtime,
                Err(why) => return drop(started.send(Err(Error::Thread(why)))),
            };
            // The tasks that are left at the end are dropped within the runtime.
            let _runtime = runtime.enter();
            let stopped = node.threads.stopped();
            LocalSet::new().block_on(&runtime, async {
                if index == 0 {
                    tasks::start_on_worker(&node);
                }
                let ready = started.clone();
                let running = event_loop::run(index, node, shards, inbox, connection::accept_any, move || {
                    drop(ready.send(Ok(())))
                });
                // As a task of its own, the stop is not polled in each turn of the worker.
                tokio::select! {
                    biased;
                    Err(error) = running => drop(started.send(Err(error))),
                    _ = tokio::task::spawn_local(stopped) => {}
                }
            });
        };
        threads.spawn(thread, body)?;
    }
    for _ in 0..workers {
        starts.recv().unwrap_or(Ok(()))?;
    }
    Ok(())
}

//! Node start-up: binds the ports, opens the records, establishes identity and membership, and starts the threads.

pub(crate) mod simulated;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use replica::{Incarnation, NoProcedures, Procedures};
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::LocalSet;

use crate::access::Acl;
use crate::access::tokens::Verifier;
use crate::admin::sentinel::roles::declare_ports;
use crate::admin::settings::change::check_quorum;
use crate::admin::settings::differences::declare_settings;
use crate::admin::settings::keep_initial_settings;
use crate::base::BaseState;
use crate::base::config::storage::Durability;
use crate::base::config::{ServeOptions, check_label};
use crate::base::error::Error;
use crate::cluster::ClusterState;
use crate::cluster::mailbox::{ToWorker, WorkerHandle};
use crate::cluster::membership::Membership;
use crate::cluster::peer::Peers;
use crate::cluster::slots::Slots;
use crate::pipeline::Host;
use crate::pipeline::worker::event_loop;
use crate::pipeline::worker::shards::{AbortOnPanic, Shards};
use crate::serve::http::start;
use crate::serve::membership::{self, Restored};
use crate::serve::network::{self, Network};
use crate::serve::node::{Node, Running};
use crate::serve::rooms::States;
use crate::serve::sockets::{Addresses, Sockets};
use crate::serve::{accept, redis_data, table, tasks};
use crate::storage::disk::Disk;
use crate::storage::losses::Losses;
use crate::storage::recovery::{self, Opened};
use crate::storage::space::Space;
use crate::storage::{StorageState, identity};
use crate::{admin, backup, documents, moves, types};

/// The stack of each thread that executes commands. In a build without optimization, the most deeply nested JSON of a script
/// overflows the default.
const STACK_BYTES: usize = 16 * 1024 * 1024;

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
        table::install();
        let acl = Acl::open(&options)?;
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
        let storage = StorageState::new(
            BaseState::new(opened.identity.node, options, certificates, workers),
            disk,
            opened.node_file,
            losses,
            lock,
            workers,
        );
        let parts = Parts {
            peers: Peers::new(storage.id, links, Duration::from_millis(storage.options.zone_delay_ms)),
            storage,
            acl,
            membership: Membership::new(cluster, opened.identity.incarnation, join),
            incarnation: opened.identity.incarnation,
            slots: Slots::new(has_one_slot),
            tokens,
            inboxes,
            application,
        };
        let node = assemble(parts, sockets.addresses);
        backup::state(&node).is_loading.store(load.is_some(), Ordering::Relaxed);
        initialize(&node);
        tasks::start_threads(&node, opened.needs_bootstrap)?;
        let Sockets { clients, unix, peers, http, addresses } = sockets;
        start(&node, http)?;
        // The workers come first: a node that answers its peers gets their requests.
        start_workers(&node, receivers)?;
        network::start_thread(&node, Network { clients, unix, peers, link_requests, moved_from })?;
        load.map_or(Ok(()), |load| load.run(&node))?;
        backup::state(&node).is_loading.store(false, Ordering::Relaxed);
        let node = Arc::new(Self { stop: Arc::clone(&node.stop), http_address: addresses.http, host: node });
        Ok(Running { node, client_address: addresses.client })
    }
}

/// The parts of a node that come from its files and flags. The others start empty.
struct Parts {
    storage: StorageState,
    acl: Acl,
    peers: Peers,
    membership: Membership,
    incarnation: Incarnation,
    slots: Slots,
    tokens: Verifier,
    inboxes: Vec<UnboundedSender<ToWorker>>,
    application: Option<Arc<dyn Procedures>>,
}

fn assemble(parts: Parts, addresses: Addresses) -> Arc<Host> {
    let Parts { storage, acl, peers, membership, incarnation, slots, tokens, inboxes, application } = parts;
    let rooms = States {
        pubsub: Default::default(),
        types: types::State::new(storage.id, incarnation),
        scripts: Default::default(),
        moves: moves::State::new(application.is_some()),
        feeds: Default::default(),
        documents: documents::State::new(tokens, storage.disk.clone(), addresses.sync),
        conflicts: Default::default(),
        history: Default::default(),
        backup: backup::State::new(&storage.options),
        admin: admin::State::new(addresses.http, addresses.tls, addresses.https, addresses.sentinel),
    };
    let handle = |inbox| WorkerHandle { inbox, is_busy: false.into(), large_writes: Default::default() };
    Arc::new_cyclic(|host: &Weak<Host>| {
        let cluster = ClusterState {
            storage,
            acl,
            membership,
            clock: Default::default(),
            peers,
            queries: Default::default(),
            workers: inboxes.into_iter().map(handle).collect(),
            slots,
            transit: Default::default(),
            cross_slot: Default::default(),
            buckets: Default::default(),
            pause: Default::default(),
            observer: host.clone(),
        };
        Host::new(cluster, Box::new(rooms), application.unwrap_or_else(|| Arc::new(NoProcedures)))
    })
}

/// Applies the settings, publishes the first view, and saves the member list and the cluster metadata.
pub(super) fn initialize(node: &Arc<Host>) {
    for loss in node.storage.losses.all() {
        tracing::warn!("a loss of data is not acknowledged yet: {loss}");
    }
    if node.storage.losses.awaits_operator() {
        tracing::error!("this node serves no key until you accept the loss: dotted status --acknowledge-loss");
    }
    if let Some(address) = documents::state(node).address {
        tracing::info!("devices sync at ws://{address}/sync");
    }
    node.clients.set_output_limits(node.options.client_output_buffer_limit);
    keep_initial_settings(node);
    let has_unused_schedule = node.options.is_in_memory() && !node.options.save.is_empty();
    let schedule = has_unused_schedule.then(|| ("save".to_owned(), node.options.save.to_string()));
    node.config.ignore(node.options.ignored.iter().cloned().chain(schedule));
    node.with_cluster(|cluster, _, out| cluster.start(out));
    node.with_cluster(|cluster, _, out| declare_settings(node, cluster, out));
    node.with_cluster(|cluster, _, out| declare_ports(node, cluster, out));
    // The first write must keep its history too.
    node.note_releases_of_members();
    // The initial state is not a change, so nothing else would write it.
    node.save_members();
    node.save_decisions();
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
    Disk::start(Arc::clone(&opened.records), opened.log.clone(), space, durability, on_progress)
}

fn start_workers(node: &Arc<Host>, receivers: Vec<UnboundedReceiver<ToWorker>>) -> Result<(), Error> {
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
                let running =
                    event_loop::run(index, node, shards, inbox, accept::accept_any, move || drop(ready.send(Ok(()))));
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

//! Starts the node's background tasks. Each is a loop that waits for its next round and then runs it; `DOT.STATUS`
//! shows their state.

mod cluster;
mod conflicts;
mod credentials;
mod feeds;
mod pings;
mod quotas;
mod renames;
mod replacement;
mod slots;
mod snapshots;
mod space;
mod storage;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Builder;
use tokio::task::spawn_local;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::error::Error;
use crate::node::Node;

/// Work that a node repeats for as long as it runs.
struct Task {
    /// Its name in `DOT.STATUS`, and that of its thread if it has one.
    name: &'static str,
    node: Arc<Node>,
}

impl Task {
    /// Creates a task and lists it in `DOT.STATUS`.
    fn new(name: &'static str, node: &Arc<Node>) -> Self {
        node.tasks.update(name, |_| {});
        Self { name, node: Arc::clone(node) }
    }

    fn start_round(&self) {
        self.node.tasks.update(self.name, |state| state.is_running = true);
    }

    /// Ends a round. Its error is shown in `DOT.STATUS` until the next one ends; logging it is up to the task.
    fn finish_round(&self, error: Option<String>) {
        self.node.tasks.update(self.name, |state| {
            assert!(state.is_running, "a round starts before it finishes");
            state.is_running = false;
            state.rounds += 1;
            state.finished_at = Some(Instant::now());
            state.error = error;
        });
    }

    fn spawn_thread<F: Future<Output = ()>>(self, body: impl FnOnce(Self) -> F + Send + 'static) -> Result<(), Error> {
        self.spawn_on(Builder::new_current_thread().enable_time(), body)
    }

    /// As [`Task::spawn_thread`], for a task with [timers](crate::os::ticks::Timer) that wake it only once. They take file descriptors.
    fn spawn_ticking_thread<F: Future<Output = ()>>(
        self,
        body: impl FnOnce(Self) -> F + Send + 'static,
    ) -> Result<(), Error> {
        self.spawn_on(Builder::new_current_thread().enable_all(), body)
    }

    fn spawn_on<F: Future<Output = ()>>(
        self,
        runtime: &mut Builder,
        body: impl FnOnce(Self) -> F + Send + 'static,
    ) -> Result<(), Error> {
        let runtime = runtime.build().map_err(Error::Thread)?;
        let thread = std::thread::Builder::new().name(self.name.to_owned());
        let (node, stopped) = (Arc::clone(&self.node), self.node.threads.stopped());
        let run = async move |task| {
            tokio::select! {
                () = body(task) => {}
                () = stopped => {}
            }
        };
        node.threads.spawn(thread, move || runtime.block_on(run(self)))
    }
}

/// Starts the tasks that keep the other nodes informed, on the network thread.
pub(super) fn start_on_network(node: &Arc<Node>) {
    spawn_local(cluster::send_heartbeats(Task::new("heartbeat", node)));
    spawn_local(pings::run(Task::new("pings", node)));
    spawn_local(cluster::announce_partitions(Task::new("announce-partitions", node)));
    spawn_local(cluster::report_bootstrap(Task::new("bootstrap", node)));
    spawn_local(cluster::compare_clocks(Task::new("clocks", node)));
    spawn_local(cluster::announce_interests(Task::new("interests", node)));
    if node.options.replace_same_name {
        spawn_local(replacement::run(Task::new("replacement", node)));
    }
}

/// Starts the other tasks that never block, on the first worker.
pub(super) fn start_on_worker(node: &Arc<Node>) {
    spawn_local(renames::run(Task::new("renames", node)));
    spawn_local(storage::evict(Task::new("eviction", node)));
    spawn_local(cluster::renew_rooms(Task::new("devices", node)));
    if node.certificates.has_files() {
        spawn_local(credentials::watch_certificates(Task::new("certificates", node)));
    }
}

/// Starts the tasks that block on files, each on its own thread. `needs_bootstrap` is set after a recovery.
pub(super) fn start_threads(node: &Arc<Node>, needs_bootstrap: bool) -> Result<(), Error> {
    if !node.options.is_in_memory() {
        storage::save_member_list(node);
        Task::new("disk-space", node).spawn_ticking_thread(space::watch)?;
        Task::new("reclaim", node).spawn_thread(space::reclaim)?;
        Task::new("snapshots", node).spawn_thread(snapshots::run)?;
        Task::new("node-file", node).spawn_thread(move |task| storage::save_node_file(task, needs_bootstrap))?;
    }
    Task::new("slot-moves", node).spawn_ticking_thread(slots::run)?;
    Task::new("feeds", node).spawn_thread(feeds::run)?;
    Task::new("conflicts", node).spawn_ticking_thread(conflicts::run)?;
    Task::new("file-scrub", node).spawn_thread(storage::scrub_files)?;
    if node.options.sync.sync_keys.is_some() {
        Task::new("sync-keys", node).spawn_thread(credentials::fetch_keys)?;
        Task::new("quotas", node).spawn_thread(quotas::run)?;
    }
    if node.disk.table_bytes().is_some() {
        Task::new("compaction", node).spawn_thread(storage::compact)?;
    }
    Ok(())
}

fn every(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

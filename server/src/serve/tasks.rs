//! Starts the node's background tasks. Each is a loop that waits for its next round and then runs it; `DOT.STATUS`
//! shows their state.

mod snapshots;
mod space;

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Builder;

use crate::base::error::Error;
use crate::base::os::ticks::Ticks;
use crate::base::tasks::Task;
use crate::cluster::tasks::{self, node_file, pings, replacement};
use crate::documents::rooms::sharing::renew_rooms;
use crate::feeds::watching::renew_feed_watches;
use crate::pipeline::Host;
use crate::{access, backup, conflicts, documents, eviction, feeds, history, moves, pubsub, storage, types};

/// Starts the tasks that keep the other nodes informed, on the network thread.
pub(super) fn start_on_network(node: &Arc<Host>) {
    spawn("heartbeat", node, async |task, node| tasks::send_heartbeats(task, node).await);
    spawn("pings", node, async |task, node| pings::run(task, node).await);
    spawn("announce-partitions", node, async |task, node| tasks::announce_partitions(task, node).await);
    spawn("bootstrap", node, async |task, node| tasks::report_bootstrap(task, node).await);
    spawn("clocks", node, async |task, node| tasks::compare_clocks(task, node).await);
    spawn("interests", node, pubsub::subscriptions::announce_interests);
    if node.options.replace_same_name {
        spawn("replacement", node, async |task, node| replacement::run(task, node).await);
    }
}

/// Starts the other tasks that never block, on the first worker.
pub(super) fn start_on_worker(node: &Arc<Host>) {
    spawn("renames", node, types::renames::task::run);
    spawn("eviction", node, eviction::run);
    spawn("devices", node, renew_watches);
    if node.certificates.has_files() {
        spawn("certificates", node, async |task, node| access::tasks::watch_certificates(task, node).await);
    }
}

/// Starts the tasks that block on files, each on its own thread. `needs_bootstrap` is set after a recovery.
pub(super) fn start_threads(node: &Arc<Host>, needs_bootstrap: bool) -> Result<(), Error> {
    if !node.options.is_in_memory() {
        node_file::save_member_list(node);
        spawn_thread("disk-space", node, Timers::Kernel, space::watch)?;
        spawn_thread("reclaim", node, Timers::Tokio, space::reclaim)?;
        spawn_thread("snapshots", node, Timers::Tokio, snapshots::run)?;
        let save = async move |task, node: &Arc<Host>| node_file::save_node_file(task, node, needs_bootstrap).await;
        spawn_thread("node-file", node, Timers::Tokio, save)?;
    }
    spawn_thread("slot-moves", node, Timers::Kernel, moves::tasks::run)?;
    spawn_thread("feeds", node, Timers::Tokio, feeds::task::run)?;
    spawn_thread("conflicts", node, Timers::Kernel, conflicts::task::run)?;
    spawn_thread("history", node, Timers::Kernel, history::task::run)?;
    spawn_thread("file-scrub", node, Timers::Tokio, async |task, node| storage::tasks::scrub_files(task, node).await)?;
    if node.options.sync.sync_keys.is_some() {
        spawn_thread("sync-keys", node, Timers::Tokio, documents::key_fetch::fetch_keys)?;
        spawn_thread("quotas", node, Timers::Tokio, documents::quotas::task::run)?;
    }
    if node.disk.table_bytes().is_some() {
        spawn_thread("compaction", node, Timers::Tokio, async |task, node| storage::tasks::compact(task, node).await)?;
    }
    Ok(())
}

fn spawn(name: &'static str, node: &Arc<Host>, body: impl AsyncFnOnce(Task, &Arc<Host>) + 'static) {
    let task = Task::new(name, &node.tasks);
    let node = Arc::clone(node);
    tokio::task::spawn_local(async move { body(task, &node).await });
}

/// The timers that a task uses.
enum Timers {
    Tokio,
    /// Also [those](crate::base::os::ticks::Timer) that wake it only once. They take file descriptors.
    Kernel,
}

fn spawn_thread(
    name: &'static str,
    node: &Arc<Host>,
    timers: Timers,
    body: impl AsyncFnOnce(Task, &Arc<Host>) + Send + 'static,
) -> Result<(), Error> {
    let runtime = match timers {
        Timers::Tokio => Builder::new_current_thread().enable_time().build(),
        Timers::Kernel => Builder::new_current_thread().enable_all().build(),
    };
    let runtime = runtime.map_err(Error::Thread)?;
    let task = Task::new(name, &node.tasks);
    let own = Arc::clone(node);
    let run = async move || {
        tokio::select! {
            () = body(task, &own) => {}
            () = own.threads.stopped() => {}
        }
    };
    node.threads.spawn(std::thread::Builder::new().name(name.to_owned()), move || runtime.block_on(run()))
}

/// Renews and expires the watches and presences of open documents, and the watches of feeds.
async fn renew_watches(task: Task, node: &Arc<Host>) {
    let mut ticks = Ticks::every(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        task.start_round();
        renew_rooms(node);
        renew_feed_watches(node);
        backup::state(node).frozen.expire(tokio::time::Instant::now());
        task.finish_round(None);
    }
}

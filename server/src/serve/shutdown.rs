//! Graceful shutdown: waits for a signal, drains the connections, notifies the other nodes and syncs the disk.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use replica::{ClusterAction, Condition, Gossip, LAST_WORDS_MS};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::base::drain::Stage;
use crate::base::os::signals::Signals;
use crate::base::os::systemd;
use crate::cluster::mailbox::ToWorker;
use crate::documents;
use crate::pipeline::Host;
use crate::serve::node::Node;
use crate::storage::identity;

impl Node {
    /// Waits for a signal or `SHUTDOWN`, then shuts the node down. Commands in flight are answered, unless `--drain-ms`
    /// passes or a second signal arrives. Every acknowledged write is on disk when this returns.
    pub fn wait_for_end(self: &Arc<Self>, (runtime, mut signals): (Runtime, Signals)) {
        runtime.block_on(async {
            tokio::select! {
                () = signals.next() => {}
                () = self.stop.notified() => {}
            }
            systemd::stopping(self.host.options.drain_ms);
            tokio::select! {
                () = run(&self.host) => {}
                () = signals.next() => {}
            }
            store_all(&self.host).await;
        });
    }

    /// Shuts the node down unless [`Self::wait_for_end`] has, and ends its threads. If this is its last handle, the data
    /// directory is free when it returns. It must not run within a runtime.
    pub(super) fn end(self: Arc<Self>) {
        if *self.host.drain.stage.borrow() == Stage::Serving {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(async {
                    run(&self.host).await;
                    store_all(&self.host).await;
                }),
                Err(why) => tracing::error!("the node stops without a last sync of the disk: {why}"),
            }
        }
        self.host.threads.stop();
        self.host.storage.scrubs.start();
        self.host.threads.join();
        if let Some(node) = Arc::into_inner(self).and_then(|node| Arc::into_inner(node.host)) {
            // The directory stays locked until the engine is closed.
            let (writer, lock) = (node.disk.take_thread(), node.storage._lock.as_ref().map(File::try_clone));
            drop(node);
            drop(writer.map(JoinHandle::join));
            drop(lock);
        }
    }
}

/// How often the connections are counted.
const POLL_TIME: Duration = Duration::from_millis(5);

/// The longest wait for a member that is reachable, but does not confirm the handover.
const HANDOVER_TIME: Duration = Duration::from_secs(10);

/// How many times the peers are told that the node is leaving, while it answers their forwarded requests.
const LEAVE_NOTICES: u32 = 5;

/// Stops serving clients and peers. Acknowledged writes may not be on disk yet.
pub(crate) async fn run(node: &Arc<Host>) {
    let began = Instant::now();
    let limit = Duration::from_millis(node.options.drain_ms);
    let open = || node.clients.count() + node.drain.http_connections.load(Ordering::Acquire);
    let connections = open();
    tracing::info!(connections, limit_ms = node.options.drain_ms, "shutting down: finishing the commands in flight");
    // The listeners close first, so that no connection arrives while the open ones are counted down.
    node.drain.stage.send_replace(Stage::Closing);
    while node.drain.listeners.load(Ordering::Acquire) > 0 && began.elapsed() < limit {
        tokio::time::sleep(POLL_TIME).await;
    }
    node.drain.stage.send_replace(Stage::Draining);
    while open() > 0 && began.elapsed() < limit {
        tokio::time::sleep(POLL_TIME).await;
    }
    let left = open();
    let took_ms = began.elapsed().as_millis() as u64;
    if left > 0 {
        tracing::warn!(connections = left, took_ms, "some connections did not finish within --drain-ms");
    }
    let has_handed_over = hand_over(node).await;
    stop_coordinating(node).await;
    node.drain.stage.send_replace(Stage::Leaving);
    // Members that have not confirmed the handover get several notices and some time.
    for _ in 0..LEAVE_NOTICES {
        if announce_leaving(node) || has_handed_over {
            return;
        }
        tokio::time::sleep(Duration::from_millis(LAST_WORDS_MS / 2) / LEAVE_NOTICES).await;
    }
    stop_coordinating(node).await;
}

/// Steps aside, and waits until the other members have confirmed that. Returns whether they have.
async fn hand_over(node: &Arc<Host>) -> bool {
    node.with_cluster(|cluster, now, out| cluster.set_condition(Some(Condition::Leaving), now, out));
    let confirmations = (0..node.workers()).map(|worker| {
        let (done, confirmed) = oneshot::channel();
        node.send_to_worker(worker, ToWorker::AwaitSuccessors(done));
        confirmed
    });
    let is_confirmed = tokio::time::timeout(HANDOVER_TIME, futures_util::future::join_all(confirmations)).await.is_ok();
    if !is_confirmed {
        tracing::warn!("some members have not confirmed the handover within {HANDOVER_TIME:?}");
    }
    is_confirmed
}

/// Has the workers forward all requests to the next owners, and briefly waits for those in flight.
async fn stop_coordinating(node: &Host) {
    let stop = |worker| {
        let (done, stopped) = oneshot::channel();
        node.send_to_worker(worker, ToWorker::StopCoordinating(done));
        stopped
    };
    // Under load some request is always in flight.
    let _ = tokio::time::timeout(
        Duration::from_millis(LAST_WORDS_MS / 2),
        futures_util::future::join_all((0..node.workers()).map(stop)),
    )
    .await;
}

/// Tells the peers that this node no longer hears them. Returns whether it is alone.
fn announce_leaving(node: &Arc<Host>) -> bool {
    let mut is_alone = true;
    node.with_cluster(|cluster, _, out| {
        let members = &cluster.view().members;
        let notice = Gossip::Beat { digest: cluster.digest(), hears_you: false };
        let others = members.current().map(|(other, _)| *other).filter(|other| *other != node.id);
        out.extend(others.map(|other| ClusterAction::Send(other, notice.clone())));
        is_alone = cluster.view().alive.len() < 2;
    });
    is_alone
}

/// Waits until the workers have stopped writing, and all that they have written is on disk.
async fn store_all(node: &Arc<Host>) {
    node.disk.space.may_wait.store(false, Ordering::Relaxed);
    let hand_over = |worker| {
        let (done, handed_over) = oneshot::channel();
        node.send_to_worker(worker, ToWorker::HandOver(done));
        handed_over
    };
    futures_util::future::join_all((0..node.workers()).map(hand_over)).await;
    documents::state(node).uploads.save();
    // This write queues behind all pending ones, and is synced.
    node.save_members();
    node.disk.close();
    if !node.options.is_in_memory() {
        identity::wait_until_past(node.incarnation()).await;
    }
}

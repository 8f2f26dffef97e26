//! The node's background tasks. Each waits for its next round and then runs it; `DOT.STATUS` shows their state.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use replica::{HEARTBEAT_MS, PartitionId, Presence, Settings};
use tokio::runtime::Builder;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, sleep_until};

use crate::config::EvictionPolicy;
use crate::error::Error;
use crate::net::tls::certificates::{DAY, expiry_warning};
use crate::node::Node;
use crate::serve::{eviction, recovery};
use crate::storage::compaction::{Policy, Usage};
use crate::storage::engine::EngineError;

/// Work that a node repeats for as long as it runs.
#[async_trait]
trait Task: Send {
    /// Its name in `DOT.STATUS`.
    fn name(&self) -> &'static str;

    /// Returns when the next round is due.
    async fn wait(&mut self, node: &Node);

    /// Runs one round. An error is shown in `DOT.STATUS` until the next round; logging it is up to the task.
    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String>;
}

/// Renews and expires the watches and presences of open documents.
struct Devices(Interval);

#[async_trait]
impl Task for Devices {
    fn name(&self) -> &'static str {
        "devices"
    }

    async fn wait(&mut self, _: &Node) {
        self.0.tick().await;
    }

    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String> {
        node.renew_rooms();
        Ok(())
    }
}

async fn repeat(mut task: Box<dyn Task>, node: Arc<Node>) {
    let name = task.name();
    loop {
        node.tasks.update(name, |state| state.is_running = false);
        task.wait(&node).await;
        node.tasks.update(name, |state| state.is_running = true);
        let error = task.run(&node).await.err();
        let finished_at = Some(std::time::Instant::now());
        node.tasks.update(name, |state| {
            (state.rounds, state.finished_at, state.error) = (state.rounds + 1, finished_at, error)
        });
    }
}

/// Starts the tasks that never block, on the current runtime.
pub(super) fn start_on_worker(node: &Arc<Node>) {
    let mut tasks: Vec<Box<dyn Task>> = vec![
        Box::new(Heartbeat(every(Duration::from_millis(HEARTBEAT_MS)))),
        Box::new(Announce { next_at: Instant::now() }),
        Box::new(Eviction),
        Box::new(Devices(every(Duration::from_secs(1)))),
    ];
    if node.certificates.has_files() {
        tasks.push(Box::new(Certificates { checks: every(Certificates::CHECK_TIME), warned_at: None }));
    }
    tasks.into_iter().for_each(|task| drop(tokio::task::spawn_local(repeat(task, Arc::clone(node)))));
}

/// Starts the tasks that block on files, each on its own thread. `needs_bootstrap` is set after a recovery.
pub(super) fn start_threads(node: &Arc<Node>, needs_bootstrap: bool) -> Result<(), Error> {
    let mut tasks: Vec<Box<dyn Task>> = vec![Box::new(FileScrub)];
    if !node.options.is_in_memory() {
        SaveNodeFile::save(node);
        tasks.push(Box::new(SaveNodeFile { logged_at: needs_bootstrap.then(Instant::now) }));
    }
    if node.options.sync.sync_keys.is_some() {
        tasks.push(Box::new(FetchKeys::default()));
    }
    if node.disk.table_bytes().is_some() {
        tasks.push(Box::new(Compaction(Policy::default())));
    }
    tasks
        .into_iter()
        .try_for_each(|task| {
            let runtime = Builder::new_current_thread().enable_time().build()?;
            let node = Arc::clone(node);
            std::thread::Builder::new()
                .name(task.name().to_owned())
                .spawn(move || runtime.block_on(repeat(task, node)))
                .map(drop)
        })
        .map_err(Error::Thread)
}

fn every(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Sends heartbeats and drives the failure detector.
struct Heartbeat(Interval);

#[async_trait]
impl Task for Heartbeat {
    fn name(&self) -> &'static str {
        "heartbeat"
    }

    async fn wait(&mut self, _: &Node) {
        self.0.tick().await;
    }

    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String> {
        node.with_cluster(|cluster, now, out| {
            // A heartbeat would undo the notice that this node is leaving.
            if !node.drain.is_leaving() {
                cluster.tick(now, out);
            }
        });
        Ok(())
    }
}

/// Tells the cluster which partitions this node has bootstrapped or dropped, in batches.
struct Announce {
    /// The earliest time for the next batch.
    next_at: Instant,
}

impl Announce {
    /// Changes are collected for at least this long.
    const GATHER_TIME: Duration = Duration::from_millis(20);
    /// The shortest time between two batches.
    const MIN_INTERVAL: Duration = Duration::from_millis(250);
}

#[async_trait]
impl Task for Announce {
    fn name(&self) -> &'static str {
        "announce-partitions"
    }

    async fn wait(&mut self, node: &Node) {
        node.partition_changes.has_changed.notified().await;
        sleep_until(self.next_at.max(Instant::now() + Self::GATHER_TIME)).await;
    }

    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String> {
        self.next_at = Instant::now() + Self::MIN_INTERVAL;
        let changed = node.partition_changes.take();
        let bootstrapped = changed.iter().filter(|(_, (presence, _))| *presence == Presence::In);
        let recorded = record_lost_partitions(bootstrapped.map(|(partition, _)| *partition), node);
        node.with_cluster(|cluster, now, out| {
            let current = cluster.view().placement;
            let is_current = |by: &Option<u64>| by.is_none_or(|placement| placement == current);
            for to in [Presence::Out, Presence::In] {
                let matching = changed.iter().filter(|(_, (presence, by))| *presence == to && is_current(by));
                let partitions: Vec<PartitionId> = matching.map(|(partition, _)| *partition).collect();
                cluster.set_filled(&partitions, to, now, out);
            }
        });
        recorded.map_err(|why| why.to_string())
    }
}

/// Records a loss if this node begins to serve partitions whose last complete copy was on a node that it has replaced.
fn record_lost_partitions(bootstrapped: impl Iterator<Item = PartitionId>, node: &Node) -> std::io::Result<()> {
    let view = node.view();
    let replaced = view.members.nodes.get(&node.id).into_iter().flat_map(|own| &own.replaces);
    let unserved: Vec<PartitionId> = bootstrapped.filter(|it| view.replicas(*it).serving.is_empty()).collect();
    for member in replaced.filter_map(|id| view.members.nodes.get(id)) {
        if unserved.iter().any(|partition| member.filled.contains(*partition)) {
            node.losses
                .add(&format!("the replaced node {} had the only complete copy of some partitions", member.name))?;
        }
    }
    Ok(())
}

/// Evicts keys while the node is over `maxmemory` or `maxdisk`.
struct Eviction;

impl Eviction {
    /// The pause after a round that found nothing to evict.
    const RETRY_TIME: Duration = Duration::from_millis(250);
}

#[async_trait]
impl Task for Eviction {
    fn name(&self) -> &'static str {
        "eviction"
    }

    async fn wait(&mut self, node: &Node) {
        if node.memory.is_eviction_stuck.load(Ordering::Relaxed) {
            sleep(Self::RETRY_TIME).await;
        }
        while !node.is_over_limit() || node.config.eviction() == EvictionPolicy::Noeviction {
            node.memory.is_eviction_stuck.store(false, Ordering::Relaxed);
            node.memory.eviction_done.notify_waiters();
            node.memory.eviction_needed.notified().await;
        }
    }

    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String> {
        let has_room = eviction::make_room(node).await;
        has_room.then_some(()).ok_or("the node is over its limit, and no key can be evicted".to_owned())
    }
}

/// Reloads certificates whose files were replaced, and warns daily of those that expire soon.
struct Certificates {
    checks: Interval,
    warned_at: Option<Instant>,
}

impl Certificates {
    const CHECK_TIME: Duration = Duration::from_secs(5);
}

#[async_trait]
impl Task for Certificates {
    fn name(&self) -> &'static str {
        "certificates"
    }

    async fn wait(&mut self, _: &Node) {
        self.checks.tick().await;
    }

    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String> {
        match node.certificates.reload_if_changed() {
            Ok(false) => {}
            Ok(true) => {
                tracing::info!("reloaded the certificates: new connections use them");
                self.warned_at = None;
            }
            Err(why) => tracing::warn!("{why}; keeping the current certificates"),
        }
        if self.warned_at.is_none_or(|warned| warned.elapsed() >= DAY) {
            self.warned_at = Some(Instant::now());
            node.certificates
                .expiries()
                .iter()
                .filter_map(expiry_warning)
                .for_each(|warning| tracing::warn!("{warning}"));
        }
        node.certificates.error().map_or(Ok(()), Err)
    }
}

/// Fetches the keys that verify tokens, if they come from a URL.
#[derive(Default)]
struct FetchKeys {
    fetched_at: Option<Instant>,
    error: Option<String>,
}

impl FetchKeys {
    /// The longest time for which a removed key is still accepted, while the provider responds.
    const REFRESH_TIME: Duration = Duration::from_secs(60);
    /// The shortest time between two fetches. Anyone can cause one, with a token of an unknown key.
    const MIN_INTERVAL: Duration = Duration::from_secs(3);
}

#[async_trait]
impl Task for FetchKeys {
    fn name(&self) -> &'static str {
        "sync-keys"
    }

    async fn wait(&mut self, node: &Node) {
        tokio::select! {
            () = node.tokens.keys.refresh_requested.notified() => {}
            () = sleep(Self::REFRESH_TIME), if node.tokens.keys.has_url() => {}
        }
        if let Some(fetched_at) = self.fetched_at {
            sleep_until(fetched_at + Self::MIN_INTERVAL).await;
        }
    }

    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String> {
        self.fetched_at = Some(Instant::now());
        let outcome = node.tokens.keys.refresh();
        let error = outcome.clone().err();
        if let Some(why) = error.as_ref().filter(|_| error != self.error) {
            tracing::error!("{why}");
        }
        self.error = error;
        outcome
    }
}

/// Verifies the engine's files on request, and as often and as slowly as the workers scrub their records.
struct FileScrub;

#[async_trait]
impl Task for FileScrub {
    fn name(&self) -> &'static str {
        "file-scrub"
    }

    async fn wait(&mut self, node: &Node) {
        // Opening the engine has just verified the files.
        node.scrubs.wait_until_due(Duration::from_millis(Settings::default().scrub_every_ms));
    }

    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String> {
        let bytes_per_s = Settings::default().scrub_bytes_per_s as f64;
        let scrubbed =
            node.disk.scrub(&mut |bytes| std::thread::sleep(Duration::from_secs_f64(bytes as f64 / bytes_per_s)));
        match &scrubbed {
            // The engine logs damage, and remembers it.
            Ok(()) | Err(EngineError::Damaged(_)) => {}
            Err(why) => tracing::error!("the scrub could not read the data files: {why}"),
        }
        *node.scrubs.is_scrubbing_files() = false;
        scrubbed.map_err(|why| why.to_string())
    }
}

/// Gives the space of removed records back to the file system.
struct Compaction(Policy);

impl Compaction {
    const CHECK_TIME: Duration = Duration::from_secs(10);

    fn usage(node: &Node) -> Option<Usage> {
        Some(Usage {
            tables: node.disk.table_bytes()?,
            live: node.live_bytes.total()?,
            free: node.options.free_bytes()?,
        })
    }
}

#[async_trait]
impl Task for Compaction {
    fn name(&self) -> &'static str {
        "compaction"
    }

    async fn wait(&mut self, node: &Node) {
        while !Self::usage(node).is_some_and(|usage| self.0.is_due(usage)) {
            sleep(Self::CHECK_TIME).await;
        }
    }

    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String> {
        let megabytes = || node.disk.table_bytes().unwrap_or(0) >> 20;
        let before = megabytes();
        let began = Instant::now();
        let live_before = node.live_bytes.total().unwrap_or(0);
        let compacted = node.disk.compact();
        match &compacted {
            Ok(()) => {
                tracing::info!("compacted {before} MiB of tables to {} MiB in {:.1?}", megabytes(), began.elapsed())
            }
            Err(why) => tracing::error!("the tables could not be compacted: {why}"),
        }
        // Records that were removed meanwhile are still in the tables, as garbage for the next round.
        let usage = Self::usage(node).map(|usage| Usage { live: usage.live.max(live_before), ..usage });
        usage.into_iter().for_each(|usage| self.0.record_compaction(usage));
        compacted.map_err(|why| why.to_string())
    }
}

/// Keeps the member list in the node file current, and logs the progress of a bootstrap after a recovery.
struct SaveNodeFile {
    /// When progress was last logged, while there is any to log.
    logged_at: Option<Instant>,
}

impl SaveNodeFile {
    /// How stale the node file may be. A recovery reads from it which partitions other nodes hold.
    const SAVE_TIME: Duration = Duration::from_millis(100);
    const LOG_TIME: Duration = Duration::from_secs(2);

    fn save(node: &Node) {
        if !node.is_yet_to_join() {
            let members = node.view().members.clone();
            node.save_metadata(|metadata| metadata.members = Some(members));
        }
    }
}

#[async_trait]
impl Task for SaveNodeFile {
    fn name(&self) -> &'static str {
        "node-file"
    }

    async fn wait(&mut self, _: &Node) {
        sleep(Self::SAVE_TIME).await;
    }

    async fn run(&mut self, node: &Arc<Node>) -> Result<(), String> {
        Self::save(node);
        if self.logged_at.is_some_and(|at| at.elapsed() >= Self::LOG_TIME) {
            self.logged_at = recovery::log_progress(node).then(Instant::now);
        }
        node.losses.save_sole_writes().map_err(|why| why.to_string())
    }
}

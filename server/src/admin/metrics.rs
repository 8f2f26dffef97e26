//! Prometheus metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use replica::{PartitionId, View};

use crate::admin::settings::differences::setting_differences;
use crate::base::config::storage::EngineKind;
use crate::base::net::tls::certificates::CertificateExpiry;
use crate::base::os::memory::resident_bytes;
use crate::base::telemetry::delays::Cause;
use crate::base::telemetry::latency::HistogramCollector;
use crate::cluster::ready::Readiness;
use crate::cluster::redundancy::Shortage;
use crate::conflicts::counts::{conflict_count, conflict_keys};
use crate::documents::quotas::{UserReport, heaviest_users};
use crate::history;
use crate::pipeline::Host;
use crate::{conflicts, documents, feeds};

/// The replication lag between this node and a peer, in events.
#[derive(Debug)]
pub(crate) struct Lack {
    /// The other node's name.
    pub node: String,
    /// Events that this node has and the peer lacks, as of the peer's last report.
    pub there: i64,
    /// Events that the peer has and this node lacks.
    pub here: i64,
}

/// The names and values of a metric's labels.
type Labels<const N: usize> = [(&'static str, String); N];

/// Renders the node's metrics in the OpenMetrics text format.
#[must_use]
pub(crate) fn render(node: &Host, keys: Option<i64>, lags: &[Lack], names_subjects: bool) -> String {
    let view = node.view();
    let mut registry = Registry::with_prefix("dotted");
    register_counters(&mut registry, node);
    register_gauges(&mut registry, node, &view, keys);
    register_replication(&mut registry, node, &view, lags);
    register_latencies(&mut registry, node);
    register_storage(&mut registry, node);
    register_devices(&mut registry, node);
    if names_subjects {
        register_subjects(&mut registry, node);
    }
    register_health(&mut registry, node);
    let mut text = String::new();
    // Writing into a string does not fail.
    let _ = encode(&mut text, &registry);
    text
}

fn register_counters(registry: &mut Registry, node: &Host) {
    let mut counter = |name: &str, help: &str, value: u64| registry.register(name, help, ConstCounter::new(value));
    counter("commands", "Commands executed", node.stats.commands());
    counter("connections", "Connections accepted, plus HTTP requests", node.next_client.load(Ordering::Relaxed) - 1);
    counter("merges", "Merges that changed local state", conflicts::state(node).merges.load(Ordering::Relaxed));
    counter("slow_commands", "Commands recorded in the slow log", node.slow_log.noted());
    counter("split_transactions", "Transactions that ran slot by slot, and so were not atomic", node.splits.count());
    counter(
        "batched_commands",
        "Commands that were sent to their coordinator in a batch",
        node.stats.batched_commands(),
    );
    let hedges = node.stats.hedges();
    counter("reads_of_others", "Reads that first contacted only a quorum of owners and could be hedged", hedges.reads);
    counter("hedged_reads", "Reads that contacted further owners because the first were slow", hedges.hedged);
    counter("zone_sent_bytes", "Bytes sent to other zones, after compression", node.peers.counters.zone_bytes());
    for (name, help, value) in node.peers.counters.all() {
        counter(name, help, value);
    }
    let errors = Family::<Labels<1>, Counter>::default();
    // An alert on an increase needs a sample from before the first error.
    let alerted = ["BUSY", "NOQUORUM", "OOM"].map(|code| (code.to_owned(), 0));
    for (code, count) in alerted.into_iter().chain(node.stats.errors()) {
        errors.get_or_create(&[("code", code)]).inc_by(count);
    }
    registry.register("errors", "Error replies sent to clients, by error code", errors);
}

fn register_gauges(registry: &mut Registry, node: &Host, view: &View, keys: Option<i64>) {
    let mut gauge = |name: &str, help: &str, value: i64| registry.register(name, help, ConstGauge::new(value));
    if let Some(keys) = keys {
        gauge("keys", "Distinct keys in the whole cluster; the same on every node, so do not sum it", keys);
    }
    gauge("clients", "Connected clients", node.clients.count() as i64);
    gauge("waiting_clients", "Clients blocked on a key", node.waiting_clients.count() as i64);
    gauge("members", "Members of the cluster", view.members.current().count() as i64);
    gauge("members_alive", "Reachable members, including this node", view.alive.len() as i64);
    gauge("peer_queue_bytes", "Bytes queued for other nodes", node.peers.queued_bytes() as i64);
    let stand_in = node.peers.counters.standing_bytes() as i64;
    gauge("standing_bytes", "Bytes held as a stand-in for unreachable owners", stand_in);
    let waiting = node.peers.counters.waiting_bytes() as i64;
    gauge("waiting_bytes", "Bytes of writes from other nodes that wait for earlier ones", waiting);
    let uptime = ConstGauge::new(node.started.elapsed().as_secs_f64());
    registry.register_with_unit("uptime", "Time since the node started", Unit::Seconds, uptime);
    let resident = ConstGauge::new(resident_bytes().0 as i64);
    registry.register_with_unit("resident", "Resident memory of the process", Unit::Bytes, resident);
    let certificates = Family::<Labels<1>, Gauge>::default();
    for CertificateExpiry { audience, expires_at: at, .. } in node.certificates.expiries() {
        let at = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        certificates.get_or_create(&[("shown_to", audience.to_owned())]).set(at as i64);
    }
    let help = "Expiry time of the certificate presented to clients or nodes, as Unix time";
    registry.register_with_unit("certificate_expiry", help, Unit::Seconds, certificates);
}

fn register_replication(registry: &mut Registry, node: &Host, view: &View, lags: &[Lack]) {
    let partitions = Family::<Labels<1>, Gauge>::default();
    let count = |of: fn(&replica::Replicas) -> &Vec<replica::NodeId>| {
        PartitionId::all().filter(|partition| of(view.replicas(*partition)).contains(&node.id)).count() as i64
    };
    partitions.get_or_create(&[("state", "serving".to_owned())]).set(count(|replicas| &replicas.serving));
    partitions.get_or_create(&[("state", "filling".to_owned())]).set(count(|replicas| &replicas.filling));
    partitions.get_or_create(&[("state", "giving_away".to_owned())]).set(count(|replicas| &replicas.former));
    registry.register("partitions", "Partitions on this node, by state", partitions);
    let missing = Family::<Labels<2>, Gauge>::default();
    for peer_lag in lags {
        let between = |missing: &str| [("peer", peer_lag.node.clone()), ("missing", missing.to_owned())];
        missing.get_or_create(&between("there")).set(peer_lag.there);
        missing.get_or_create(&between("here")).set(peer_lag.here);
    }
    registry.register("missing_events", "Events missing on the peer (there) or on this node (here)", missing);
    let seconds = Family::<Labels<1>, Gauge<f64, AtomicU64>>::default();
    let bytes = Family::<Labels<1>, Gauge>::default();
    for (zone, lag) in node.membership.zone_lags.all(view).into_iter().filter(|(zone, _)| *zone != view.zone(node.id)) {
        let zone = [("zone", zone.to_owned())];
        seconds.get_or_create(&zone).set(lag.ms as f64 / 1_000.0);
        bytes.get_or_create(&zone).set(i64::try_from(lag.bytes).unwrap_or(i64::MAX));
    }
    let help = "Time for which the oldest write that another zone has not confirmed has been waiting";
    registry.register_with_unit("zone_lag", help, Unit::Seconds, seconds);
    let help = "Estimated size of the writes that another zone has not confirmed";
    registry.register_with_unit("zone_lag", help, Unit::Bytes, bytes);
}

fn register_latencies(registry: &mut Registry, node: &Host) {
    let help = "Time from reading a command until its reply is ready, excluding blocked commands";
    let took = HistogramCollector::families("command_duration", help, &node.latencies);
    registry.register_collector(Box::new(took));
    let took = HistogramCollector::one("sync_duration", "Time to write a batch and sync it to disk", &node.disk.syncs);
    registry.register_collector(Box::new(took));
    let delays = Family::<Labels<1>, Counter>::default();
    for cause in Cause::ALL {
        delays.get_or_create(&[("cause", cause.name().to_owned())]).inc_by(node.disk.delays.count(cause));
    }
    registry.register("delays", "Delays over latency-monitor-threshold, by their events in LATENCY", delays);
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
}

fn register_storage(registry: &mut Registry, node: &Host) {
    let memory = &node.memory;
    let coordinated = memory.coordinated_keys();
    let log = node.disk.log_stats();
    for (name, help, value) in [
        ("stored_keys", "Keys that this node stores, as one of their replicas", memory.keys()),
        ("coordinated_keys", "Stored keys that this node coordinates; sums to the cluster's", coordinated),
        ("memory_used_bytes", "Estimated memory of this node's keys, which maxmemory limits", memory.used_bytes()),
        ("memory_limit_bytes", "The setting maxmemory; 0 for no limit", node.config.max_memory.get()),
        ("disk_used_bytes", "Size of this node's records, which maxdisk limits", memory.stored_bytes()),
        ("disk_limit_bytes", "The setting maxdisk; 0 for no limit", node.config.max_disk.get()),
        ("wal_bytes", "Size of the write-ahead log", log.bytes),
    ] {
        gauge(registry, name, help, value);
    }
    if let Some(bytes) = node.free_disk_bytes() {
        gauge(registry, "disk_free_bytes", "Free space on the file system of the data directory", bytes);
    }
    if node.options.engine() == EngineKind::Fjall {
        let bytes = node.storage.table_bytes.load(Ordering::Relaxed);
        gauge(registry, "disk_table_bytes", "Size of the engine's tables, with space that awaits compaction", bytes);
    }
    gauge(registry, "history_bytes", "Estimated size of the history of this node's keys", history::size_bytes(node));
    for (name, help, value) in [
        ("checkpoints", "Checkpoints written to the engine", log.checkpoints),
        ("evicted_keys", "Keys that this node evicted at maxmemory or maxdisk", node.stats.evicted_keys()),
        ("dropped_history_entries", "Entries of history that this node dropped early", history::dropped_entries(node)),
        ("expired_keys", "Expired keys that this node removed", node.stats.ended_keys()),
    ] {
        registry.register(name, help, ConstCounter::new(value));
    }
    let took = ConstCounter::new(log.checkpoint_time.as_secs_f64());
    registry.register_with_unit("checkpoint", "Time spent writing checkpoints", Unit::Seconds, took);
}

fn register_devices(registry: &mut Registry, node: &Host) {
    let documents =
        documents::state(node).rooms.with(|all| all.values().filter(|room| !room.members.is_empty()).count());
    gauge(
        registry,
        "devices",
        "Devices connected to this node",
        documents::state(node).devices.connected.load(Ordering::Relaxed),
    );
    gauge(registry, "open_documents", "Documents that this node's devices have open", documents as u64);
    let refused = ConstCounter::new(documents::state(node).devices.refused.load(Ordering::Relaxed));
    registry.register("devices_refused", "Connections of devices that had no valid token", refused);
    let feed_reads = ConstCounter::new(feeds::state(node).reads.load(Ordering::Relaxed));
    registry.register("feed_reads", "Reads of one partition's change feed, by this node's consumers", feed_reads);
    let over_quota = ConstCounter::new(documents::state(node).devices.over_quota.load(Ordering::Relaxed));
    registry.register(
        "devices_over_quota",
        "Connections, uploads and subscriptions that a quota has refused or ended",
        over_quota,
    );
    let refused_uploads = ConstCounter::new(documents::state(node).devices.refused_uploads.load(Ordering::Relaxed));
    registry.register(
        "uploads_refused",
        "Uploads of devices that their bucket's function has refused",
        refused_uploads,
    );
    let failed_checks = ConstCounter::new(documents::state(node).devices.failed_checks.load(Ordering::Relaxed));
    registry.register(
        "upload_checks_failed",
        "Uploads whose function was missing, has failed or has timed out",
        failed_checks,
    );
    gauge(
        registry,
        "device_buffer_bytes",
        "Memory of the uploads and downloads of devices",
        documents::state(node).connections.pools.message_bytes(),
    );
}

fn register_subjects(registry: &mut Registry, node: &Host) {
    let users = heaviest_users(node);
    let mut by_user = |name: &str, help: &str, value: fn(&UserReport) -> u64| {
        let family = Family::<Labels<1>, Gauge>::default();
        for report in &users {
            family.get_or_create(&[("user", report.user.clone())]).set(value(report) as i64);
        }
        registry.register(name, help, family);
    };
    by_user("user_connections", "Connections of the heaviest token subjects", |it| it.connections);
    by_user("user_documents", "Documents that the heaviest token subjects have created through this node", |it| {
        it.documents
    });
    by_user("user_stored_bytes", "Bytes that the heaviest token subjects have stored through this node", |it| {
        it.stored_bytes
    });
    by_user("user_buffer_bytes", "Memory of the heaviest token subjects", |it| it.buffer_bytes);
}

fn register_health(registry: &mut Registry, node: &Host) {
    let help = "Distance of the system's clock from the cluster's time, while this node does not use it";
    registry.register_with_unit(
        "clock_error",
        help,
        Unit::Seconds,
        ConstGauge::new(node.clock.error_ms() as f64 / 1_000.0),
    );
    let differing = Family::<Labels<1>, Gauge>::default();
    let differences = setting_differences(node);
    for difference in &differences {
        differing.get_or_create(&[("setting", difference.setting.to_owned())]).set(1);
    }
    registry.register("setting_differs", "1 for each setting that differs between members and should not", differing);
    let readiness = Readiness::of(node);
    let under_replicated = Shortage::of(&node.view()).map_or(0, |shortage| shortage.partitions);
    let has_slow_disk = node.view().condition(node.id) == Some(replica::Condition::SlowDisk);
    let failing_tasks = node.tasks.all().values().filter(|task| task.error.is_some()).count();
    for (name, help, value) in [
        ("ready", "1 if this node can serve its default requests", readiness.is_ready.into()),
        ("partitions_without_majority", "Partitions with too few reachable owners", readiness.without_majority),
        (
            "partitions_under_replicated",
            "Partitions with too few complete copies on reachable members",
            under_replicated,
        ),
        ("unacknowledged_losses", "Losses of data that no peer has repaired", node.unacknowledged_losses().len()),
        ("damaged", "1 if this node has found damaged records since its start", node.disk.has_met_damage().into()),
        ("disk_slow", "1 if the disk of this node is slow, or hangs", has_slow_disk.into()),
        ("disk_full", "1 if the disk of this node has only its reserve left", node.disk.space.level().is_full.into()),
        ("conflict_keys", "Keys with conflicts in the whole cluster", conflict_keys(node) as usize),
        (
            "device_conflict_keys",
            "Those of them that are documents of devices",
            conflict_count(node).of_devices as usize,
        ),
        ("failing_tasks", "Background tasks whose last round failed", failing_tasks),
    ] {
        gauge(registry, name, help, value as u64);
    }
}

//! Prometheus metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use replica::PartitionId;

use crate::net::tls::certificates::RunsOut;
use crate::node::Node;
use crate::telemetry::latency::Shown;

/// The replication lag between this node and a peer, in events.
#[derive(Debug)]
pub struct Lack {
    /// The other node's name.
    pub node: String,
    /// Events that this node has and the peer lacks, as of the peer's last report.
    pub there: i64,
    /// Events that the peer has and this node lacks.
    pub here: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Between {
    peer: String,
    missing: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Partitions {
    state: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ShownTo {
    shown_to: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Zone {
    zone: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Code {
    code: String,
}

/// Renders the node's metrics in the OpenMetrics text format.
#[must_use]
pub fn render(node: &Node, keys: Option<i64>, lacks: &[Lack]) -> String {
    let view = node.view();
    let mut registry = Registry::with_prefix("dotted");
    let mut counter = |name: &str, help: &str, value: u64| registry.register(name, help, ConstCounter::new(value));
    counter("commands", "Commands executed", node.stats.commands());
    counter("connections", "Connections accepted, plus HTTP requests", node.next_client.load(Ordering::Relaxed) - 1);
    counter("merges", "Merges that changed local state", node.merges.load(Ordering::Relaxed));
    counter("slow_commands", "Commands recorded in the slow log", node.slow_log.noted());
    let hedges = node.stats.hedges();
    counter("reads_of_others", "Reads that first contacted only a quorum of owners and could be hedged", hedges.reads);
    counter("hedged_reads", "Reads that contacted further owners because the first were slow", hedges.hedged);
    counter("zone_sent_bytes", "Bytes sent to other zones, after compression", node.peers.counters.zone_bytes());
    for (name, help, value) in node.peers.counters.all() {
        counter(name, help, value);
    }
    let errors = Family::<Code, Counter>::default();
    for (code, count) in node.stats.errors() {
        errors.get_or_create(&Code { code }).inc_by(count);
    }
    registry.register("errors", "Error replies sent to clients, by error code", errors);
    let mut gauge = |name: &str, help: &str, value: i64| registry.register(name, help, ConstGauge::new(value));
    if let Some(keys) = keys {
        gauge("keys", "Distinct keys in the whole cluster", keys);
    }
    gauge("clients", "Connected clients", node.clients.count() as i64);
    gauge("waiting_clients", "Clients blocked on a key", node.waiting_clients.count() as i64);
    gauge("members", "Members of the cluster", view.members.current().count() as i64);
    gauge("members_alive", "Reachable members, including this node", view.alive.len() as i64);
    gauge("peer_queue_bytes", "Bytes queued for other nodes", node.peers.queued_bytes() as i64);
    let standing = node.peers.counters.standing_bytes() as i64;
    gauge("standing_bytes", "Bytes held as a stand-in for unreachable owners", standing);
    let uptime = ConstGauge::new(node.started.elapsed().as_secs_f64());
    registry.register_with_unit("uptime", "Time since the node started", Unit::Seconds, uptime);
    if let Some(bytes) = resident_bytes() {
        registry.register_with_unit("resident", "Resident memory of the process", Unit::Bytes, ConstGauge::new(bytes));
    }
    let certificates = Family::<ShownTo, Gauge>::default();
    for RunsOut { shown_to, at, .. } in node.certificates.run_out() {
        let at = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        certificates.get_or_create(&ShownTo { shown_to }).set(at as i64);
    }
    let help = "Expiry time of the certificate presented to clients or nodes, as Unix time";
    registry.register_with_unit("certificate_expiry", help, Unit::Seconds, certificates);
    let partitions = Family::<Partitions, Gauge>::default();
    let count = |of: fn(&replica::Replicas) -> &Vec<replica::NodeId>| {
        PartitionId::all().filter(|partition| of(view.replicas(*partition)).contains(&node.id)).count() as i64
    };
    partitions.get_or_create(&Partitions { state: "serving" }).set(count(|replicas| &replicas.serving));
    partitions.get_or_create(&Partitions { state: "filling" }).set(count(|replicas| &replicas.filling));
    partitions.get_or_create(&Partitions { state: "giving_away" }).set(count(|replicas| &replicas.former));
    registry.register("partitions", "Partitions on this node, by state", partitions);
    let missing = Family::<Between, Gauge>::default();
    for lack in lacks {
        let between = |missing| Between { peer: lack.node.clone(), missing };
        missing.get_or_create(&between("there")).set(lack.there);
        missing.get_or_create(&between("here")).set(lack.here);
    }
    registry.register("missing_events", "Events missing on the peer (there) or on this node (here)", missing);
    let (seconds, bytes) = (Family::<Zone, Gauge<f64, AtomicU64>>::default(), Family::<Zone, Gauge>::default());
    for (zone, lag) in node.zone_lags.all(&view).into_iter().filter(|(zone, _)| *zone != view.zone(node.id)) {
        let zone = Zone { zone: zone.to_owned() };
        seconds.get_or_create(&zone).set(lag.ms as f64 / 1_000.0);
        bytes.get_or_create(&zone).set(i64::try_from(lag.bytes).unwrap_or(i64::MAX));
    }
    let help = "Time for which the oldest write that another zone has not confirmed has been waiting";
    registry.register_with_unit("zone_lag", help, Unit::Seconds, seconds);
    let help = "Estimated size of the writes that another zone has not confirmed";
    registry.register_with_unit("zone_lag", help, Unit::Bytes, bytes);
    let took = Shown::families(
        "command_duration",
        "Time from reading a command until its reply is ready, excluding blocked commands",
        &node.latencies,
    );
    registry.register_collector(Box::new(took));
    let took = Shown::one("sync_duration", "Time to write a batch and sync it to disk", &node.disk.syncs);
    registry.register_collector(Box::new(took));
    let mut text = String::new();
    // Writing into a string does not fail.
    let _ = encode(&mut text, &registry);
    text
}

/// Returns the resident set size, if `/proc` reports it.
fn resident_bytes() -> Option<i64> {
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.trim().parse::<i64>().ok().map(|kib| kib * 1024)
}

//! Finds the settings that differ between members and should not.
//!
//! Each node declares in the cluster metadata where it departs from the cluster's values and the defaults. Most declare nothing.

use std::collections::BTreeMap;

use replica::{Cluster, ClusterAction, Decisions, Locality, NodeId};

use crate::admin::settings::change::{LOCALITY, POLICY};
use crate::base::config::{DEFAULT_CLAIM, EvictionPolicy, zones};
use crate::cluster::settings::cluster_value;
use crate::pipeline::Host;

/// The name of the declarations in the cluster metadata.
const DECLARED: &[u8] = b"node:settings";

/// The numeric settings that fit a machine, or serve to examine one node. They may differ.
const PER_NODE: [&str; 18] = [
    "acllog-max-len",
    "backlog-bytes",
    "cache-bytes",
    "document-cache-bytes",
    "latency-monitor-threshold",
    "log-max-bytes",
    "history-max-bytes",
    "maxclients",
    "maxmemory-clients",
    "slowlog-log-slower-than",
    "slowlog-max-len",
    "stand-in-bytes",
    "stream-bytes-per-s",
    "stream-latency-ms",
    "sync-user-buffer-bytes",
    "sync-user-connections",
    "tracking-table-max-keys",
    "waiting-max-bytes",
];

type Values = BTreeMap<String, String>;

/// A setting that all nodes should agree on.
struct Compared {
    name: &'static str,
    own: String,
    /// The cluster's value, or else the default.
    expected: String,
}

/// A setting with several values.
pub(crate) struct Difference {
    pub(crate) setting: &'static str,
    /// The names of the members that have each value.
    members_by_value: BTreeMap<String, Vec<String>>,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut groups = Vec::new();
        for (value, members) in &self.members_by_value {
            groups.push(format!("{value:?} on {}", members.join(", ")));
        }
        write!(f, "{} is {}", self.setting, groups.join(" but "))
    }
}

fn compared_settings(node: &Host, decisions: &Decisions) -> Vec<Compared> {
    let mut all = Vec::new();
    let mut add = |name: &'static str, own: &str, default: &str| {
        let expected = cluster_value(decisions, name).unwrap_or_else(|| default.to_owned());
        all.push(Compared { name, own: own.to_owned(), expected });
    };
    for setting in node.config.all().filter(|setting| !PER_NODE.contains(&setting.name)) {
        add(setting.name, &setting.to_string(), &setting.default_text());
    }
    add(POLICY, &node.config.eviction().name(), &EvictionPolicy::default().name());
    add(LOCALITY, zones::name_of(node.config.locality()), zones::name_of(Locality::Cluster));
    add("durability", node.options.durability_name(), "always");
    add("sentinel-master", &node.options.sentinel_master, "mymaster");
    let sync = &node.options.sync;
    add("sync-claim", &sync.sync_claim, DEFAULT_CLAIM);
    for (name, value) in [
        ("sync-audience", &sync.sync_audience),
        ("sync-issuer", &sync.sync_issuer),
        ("sync-origins", &sync.sync_origins),
        ("sync-read", &sync.sync_read),
        ("sync-write", &sync.sync_write),
    ] {
        add(name, value.as_deref().unwrap_or_default(), "");
    }
    all
}

/// Tells the other nodes of this one's settings, if they have changed.
pub(crate) fn declare_settings(node: &Host, cluster: &mut Cluster, out: &mut Vec<ClusterAction>) {
    let mut departures = Values::new();
    for setting in compared_settings(node, cluster.decisions()) {
        if setting.own != setting.expected {
            departures.insert(setting.name.to_owned(), setting.own);
        }
    }
    let encoded = if departures.is_empty() { None } else { postcard::to_vec(&departures).ok() };
    if let Err(why) = cluster.declare(DECLARED, encoded.as_deref(), out) {
        tracing::warn!("other nodes cannot compare their settings with this one's: {why}");
    }
}

/// Returns the settings that differ between this node and the connected members.
pub(crate) fn setting_differences(node: &Host) -> Vec<Difference> {
    let (compared, declared) = node.cluster(|cluster| {
        let decisions = cluster.decisions();
        let decode = |(node, value)| Some((node, postcard::from_bytes(value).ok()?));
        let declared: BTreeMap<NodeId, Values> = decisions.declared(DECLARED).filter_map(decode).collect();
        (compared_settings(node, decisions), declared)
    });
    let view = node.view();
    let peers = &node.peers.connected() & &view.alive;
    let mut members: Vec<(String, NodeId)> = peers.iter().chain([&node.id]).map(|it| (view.name(*it), *it)).collect();
    crate::base::cold::sort(&mut members);

    let mut differences = Vec::new();
    for setting in compared {
        let mut members_by_value = BTreeMap::<String, Vec<String>>::new();
        for (name, member) in &members {
            let value = declared.get(member).and_then(|values| values.get(setting.name));
            members_by_value.entry(value.unwrap_or(&setting.expected).clone()).or_default().push(name.clone());
        }
        if members_by_value.len() > 1 {
            differences.push(Difference { setting: setting.name, members_by_value });
        }
    }
    differences
}

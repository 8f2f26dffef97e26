//! The Grafana dashboard and the metrics of a running node: each knows exactly what the other has.

use std::collections::BTreeSet;
use std::path::Path;

use crate::support::{Http, Process, until_synced};
use crate::test_ca::Authority;

pub(crate) fn scrape(node: &Process) -> String {
    Http::of(node).get("/metrics").text().to_owned()
}

/// The names of samples.
fn exposed(metrics: &str) -> BTreeSet<String> {
    let samples = metrics.lines().filter(|line| line.starts_with("dotted_"));
    samples.map(|line| line.split([' ', '{']).next().unwrap_or_default().to_owned()).collect()
}

/// The value of a sample.
pub(crate) fn metric(node: &Process, name: &str) -> f64 {
    let metrics = scrape(node);
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("{name} in {metrics}"))
}

fn expressions(dashboard: &serde_json::Value) -> Vec<String> {
    let targets = dashboard["panels"]
        .as_array()
        .expect("a dashboard of Grafana")
        .iter()
        .flat_map(|panel| panel["targets"].as_array().expect("a dashboard of Grafana"));
    targets.map(|target| target["expr"].as_str().expect("a dashboard of Grafana").to_owned()).collect()
}

fn names(expression: &str) -> impl Iterator<Item = &str> {
    expression
        .split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
        .filter(|it| it.starts_with("dotted_"))
}

#[test]
#[ignore = "long: needs an optimized server"]
fn the_dashboard_shows_every_metric_of_a_running_node_and_no_other() {
    let data = tempfile::tempdir().unwrap();
    let authority = Authority::new(data.path());
    authority.certify("server", "localhost");
    let [cert, key] = ["server.pem", "server.key"].map(|file| authority.path(file));
    let by_tls = ["--tls-listen", "127.0.0.1:0", "--tls-cert", &cert, "--tls-key", &key];
    let a = Process::serve(&data.path().join("a"), &[&["--name", "a", "--http", "127.0.0.1:0"], &by_tls[..]].concat());
    let _b =
        Process::serve(&data.path().join("b"), &["--name", "b", "--zone", "east \"1\"", "--join", &a.peer_address()]);
    let mut client = a.client();
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 2);
    assert_eq!(client.run_all("SET k v; CONFIG SET timeout 900"), "OK; OK");
    assert!(client.run("INCR k").starts_with("ERR "));
    assert_eq!(client.info("errorstat_ERR"), "count=1");
    client.until("DOT.ENTROPY", |shown| shown.contains("node\nb"));
    assert!(scrape(&a).contains(r#"dotted_zone_lag_bytes{zone="east \"1\""} "#));
    let exposed = exposed(&scrape(&a));
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("grafana/dotted.json");
    let dashboard: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    let expressions = expressions(&dashboard);
    let shown: BTreeSet<String> =
        expressions.iter().flat_map(|expression| names(expression)).map(str::to_owned).collect();
    assert_eq!(shown, exposed);
    let unknown: Vec<_> =
        names(include_str!("../../grafana/alerts.yaml")).filter(|it| !exposed.contains(*it)).collect();
    assert!(unknown.is_empty(), "alerts.yaml names {unknown:?}");

    // Labels that are asked for, or shown, are there as well.
    let metrics = scrape(&a);
    for label in [
        "code=\"ERR\"",
        "family=\"string\"",
        "peer=\"b\"",
        "missing=\"there\"",
        "state=\"filling\"",
        "le=\"+Inf\"",
        "shown_to=\"clients\"",
    ] {
        assert!(metrics.contains(label), "{label} in {metrics}");
    }
    let ids: BTreeSet<i64> =
        dashboard["panels"].as_array().unwrap().iter().filter_map(|panel| panel["id"].as_i64()).collect();
    assert_eq!(ids.len(), dashboard["panels"].as_array().unwrap().len());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn latency_histograms_cover_command_families_and_disk_syncs() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &["--http", "127.0.0.1:0"]);
    let mut client = node.client();
    for n in 0..7 {
        client.run(&format!("SET k{n} v"));
    }
    client.run("LPUSH l x");
    client.run("NONSENSE");
    client.run("BLPOP l 1");
    client.run("BLPOP l 0.01");
    let metrics = scrape(&node);
    let value = |name: &str| -> f64 {
        let line = metrics.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap_or_else(|| panic!("{name} in {metrics}")).trim().parse().unwrap()
    };
    let count = |family: &str| value(&format!("dotted_command_duration_seconds_count{{family=\"{family}\"}}"));
    assert_eq!((count("string"), count("none")), (7.0, 1.0));
    assert_eq!(value("dotted_command_duration_seconds_bucket{le=\"+Inf\",family=\"string\"}"), 7.0);
    // The one that waited in vain is left out.
    assert_eq!(count("list"), 2.0);
    assert!(value("dotted_command_duration_seconds_sum{family=\"string\"}") > 0.0);
    // Writes were answered when they were on disk: each has been waited for.
    assert!(value("dotted_sync_duration_seconds_count") >= 8.0);
    assert!(value("dotted_sync_duration_seconds_sum") > 0.0);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn coordinated_keys_metric_sums_to_the_clusters_key_count() {
    let (data, http) = (tempfile::tempdir().unwrap(), ["--http", "127.0.0.1:0"]);
    let a = Process::serve(&data.path().join("a"), &http);
    let b = Process::serve(&data.path().join("b"), &[&http[..], &["--join", &a.peer_address()]].concat());
    until_synced(&[&a, &b]);
    let mut client = a.client();
    (0..100).for_each(|n| assert_eq!(client.run(&format!("SET k{n} v")), "OK"));
    let sum = |name| metric(&a, name) + metric(&b, name);
    client.until("PING", |_| (sum("dotted_coordinated_keys"), sum("dotted_stored_keys")) == (100.0, 200.0));
    assert!(metric(&a, "dotted_wal_bytes") > 0.0 && metric(&a, "dotted_disk_free_bytes") > 0.0);
}

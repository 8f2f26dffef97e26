//! `DOT.CONFIG`, and settings that differ between nodes.

use crate::dashboard::scrape;
use crate::support::{Process, Restartable, dotted, in_memory, stdout_of, three_nodes_with, values_of};

/// Returns a setting's value at a node, and its source.
fn setting(node: &Process, name: &str) -> String {
    let shown = node.client().run(&format!("DOT.CONFIG GET {name}"));
    format!("{} from {}", values_of(&shown, "value")[0], values_of(&shown, "source")[0])
}

#[test]
fn config_set_wins_over_the_cluster_and_that_over_the_flags() {
    let data = tempfile::tempdir().unwrap();
    let start = || Process::serve(data.path(), &["--maxclients", "100"]);
    let node = start();
    let mut client = node.client();
    assert_eq!(setting(&node, "maxclients"), "100 from --maxclients");
    assert_eq!(client.run("DOT.CONFIG SET maxclients 200 maxmemory 1gb"), "OK");
    assert_eq!(setting(&node, "maxmemory"), "1073741824 from cluster");
    assert_eq!(client.run("CONFIG SET maxclients 300"), "OK");
    assert_eq!(client.run("DOT.BUCKET SET unrelated R 1"), "OK");
    assert_eq!(setting(&node, "maxclients"), "300 from CONFIG SET");
    assert_eq!(client.run("DOT.CONFIG SET maxclients 200"), "OK");
    assert_eq!(setting(&node, "maxclients"), "200 from cluster", "the same value ends it too");
    assert_eq!(client.run("CONFIG SET maxclients 300"), "OK");

    drop(node);
    let node = start();
    assert_eq!(setting(&node, "maxclients"), "200 from cluster");
    assert_eq!(node.client().run("DOT.CONFIG UNSET maxclients timeout"), "1");
    assert_eq!(setting(&node, "maxclients"), "100 from --maxclients");
}

#[test]
fn invalid_change_names_its_cause_and_sets_nothing() {
    let node = in_memory(&[]);
    for (command, cause) in [
        ("SET timeout 5 maxclients many", "maxclients"),
        ("SET timeout 5 nothing 1", "nothing"),
        ("SET timeout 5 listen 127.0.0.1:1", "immutable"),
        ("SET timeout 5 hz 10", "no effect"),
        ("SET timeout 5 loglevel loud", "expected error, warn"),
        ("SET timeout 5 maxclients", "wrong number"),
        ("UNSET nothing", "nothing"),
    ] {
        let reply = node.client().run(&format!("DOT.CONFIG {command}"));
        assert!(reply.starts_with("ERR") && reply.contains(cause), "{command}: {reply}");
    }
    assert_eq!(setting(&node, "timeout"), "0 from default");
}

#[test]
fn log_level_changes_at_run_time_and_the_audit_trail_stays() {
    let node = in_memory(&[]);
    let mut client = node.client();
    assert_eq!(client.run("CONFIG SET loglevel warning"), "OK");
    assert_eq!(client.run("CONFIG GET loglevel"), "loglevel\nwarning");
    client.run_all("DOT.LOSS ACK; FLUSHALL");
    node.until_logged("audit: FLUSHALL");
    assert!(!node.log().contains("has acknowledged"));
    assert_eq!(client.run("DOT.CONFIG SET log-level info"), "OK");
    client.run("DOT.LOSS ACK");
    node.until_logged("has acknowledged");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn setting_reaches_nodes_that_are_up_down_or_new_before_they_serve() {
    let mut cluster = Restartable::start(&[]);
    cluster.stop(2);
    assert_eq!(cluster.nodes[0].client().run("DOT.CONFIG SET conditional-quorum 1 notify-keyspace-events KA"), "OK");
    cluster.resume(2);
    let new = in_memory(&["--join", &cluster.nodes[2].peer_address()]);
    for node in cluster.nodes.iter().chain([&new]) {
        assert_eq!(setting(node, "conditional-quorum"), "1 from cluster");
        assert_eq!(setting(node, "notify-keyspace-events"), "AK from cluster");
    }
    assert!(new.client().info("differing_settings").starts_with("durability is \"always\" on a, b, c but"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn status_doctor_and_a_metric_name_a_setting_that_differs_until_the_cluster_sets_it() {
    let data = tempfile::tempdir().unwrap();
    let [a, _b, c] = three_nodes_with(data.path(), &["--http", "127.0.0.1:0"]);
    assert_eq!(c.client().run("CONFIG SET conditional-quorum 1 cache-bytes 100mb"), "OK");
    a.client().until("INFO dotted", |info| info.contains("differing_settings:cond"));
    let named = r#"settings differ: conditional-quorum is "1" on c but "2" on a, b; use"#;
    for tool in ["status", "doctor"] {
        let shown = stdout_of(&dotted(&[tool, "--node", &a.address]));
        assert!(shown.contains(named), "{shown}");
    }
    assert!(scrape(&a).contains("dotted_setting_differs{setting=\"conditional-quorum\"} 1"));

    assert_eq!(a.client().run("DOT.CONFIG SET conditional-quorum 0"), "OK");
    assert_eq!(a.client().info("differing_settings"), "");
}

#[test]
fn quorum_above_the_replicas_is_refused_wherever_it_is_set() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for command in ["CONFIG SET write-quorum 4", "DOT.CONFIG SET read-quorum 4", "DOT.BUCKET SET k PW 4"] {
        assert!(client.run(command).contains("can never be met"), "{command}");
    }
    assert_eq!(client.run_all("SET k v; GET k; DOT.CONFIG SET write-quorum 3"), "OK; v; OK");
    assert!(client.run("DOT.LAYOUT STAGE REPLICAS 2").contains("can never be met"));
    let data = tempfile::tempdir().unwrap();
    assert!(Process::try_serve(data.path(), &["--write-quorum", "4"]).err().unwrap().contains("can never be met"));
}

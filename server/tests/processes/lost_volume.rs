//! A node comes back empty, with its name and a new address.

use std::path::Path;
use std::time::Duration;

use crate::dashboard::metric;
use crate::support::{Process, dotted, error_of, stdout_of, three_nodes, three_nodes_with, until_synced, values_of};

fn empty_node(data: &Path, name: &str, seed: &Process, more: &[&str]) -> Process {
    let flags = ["--name", name, "--join", &seed.peer_address()];
    Process::serve(&data.join(format!("{name}-again")), &[&flags, more].concat())
}

fn assert_whole(nodes: [&Process; 3]) {
    until_synced(&nodes);
    for node in nodes {
        let mut client = node.client();
        // The new node counts as an owner once its copy is complete.
        client.until("DOT.WITH STRICT R 3 GET k", |reply| reply == "v");
        assert_eq!([client.info("members"), client.info("partitions_serving")], ["3", "1024"]);
        assert!(client.run("DOT.LAYOUT SHOW").starts_with("placement\nautomatic"));
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn one_command_replaces_each_of_two_lost_volumes_and_placement_stays_automatic() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes(data.path());
    a.client().run("SET k v");
    let replace = |lost: Process, name: &str| {
        assert!(error_of(&dotted(&["replace", name, "--node", &a.address])).contains("cannot replace itself"));
        drop(lost);
        a.client().until("DOT.LAYOUT SHOW", |shown| shown.contains("alive\n0"));
        let new = empty_node(data.path(), name, &a, &[]);
        a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 3);
        let shown = stdout_of(&dotted(&["replace", name, "--yes", "--node", &a.address]));
        assert!(!shown.contains("ends automatic placement"), "{shown}");
        new
    };
    let c = replace(c, "c");
    let b = replace(b, "b");
    assert_whole([&a, &b, &c]);
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn flag_replaces_a_dead_namesake_but_not_one_that_is_frozen_or_cut_off() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes(data.path());
    a.client().run("SET k v");
    assert_eq!(a.client().run("DOT.FAULT CUT c"), "OK");
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.contains("alive\n0"));
    c.signal("STOP");
    let new = empty_node(data.path(), "c", &a, &["--replace-same-name"]);
    for signal in ["CONT", "KILL"] {
        std::thread::sleep(Duration::from_secs(9));
        assert_eq!(a.client().info("members"), "4", "before {signal}");
        c.signal(signal);
    }
    new.until_logged("this empty node replaces c~");
    // It was cut off, so it may have taken writes.
    a.client().until("DOT.LOSS ACK", |count| count == "1");
    assert_whole([&a, &b, &new]);
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn flag_does_not_replace_a_namesake_that_it_has_seen_alive() {
    let data = tempfile::tempdir().unwrap();
    let [a, _b, c] = three_nodes(data.path());
    let _new = empty_node(data.path(), "c", &a, &["--replace-same-name"]);
    a.until_four_nodes_are_balanced();
    std::thread::sleep(Duration::from_secs(2));
    drop(c);
    std::thread::sleep(Duration::from_secs(9));
    assert_eq!(a.client().info("members"), "4");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn too_few_copies_are_not_good_health_until_a_node_joins() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes_with(data.path(), &["--http", "127.0.0.1:0"]);
    a.client().run("SET k v");
    drop(c);
    a.client().until("DOT.LAYOUT STAGE c REMOVE", |reply| reply == "OK");
    stdout_of(&dotted(&["layout", "commit", "--yes", "--wait", "--node", &a.address]));

    let shortage = "1024 partitions have too few copies, down to 2 of 3";
    assert_eq!(values_of(&a.client().run("DOT.STATUS"), "health"), [format!("fair: {shortage}")]);
    assert!(error_of(&dotted(&["status", "--node", &a.address])).contains(shortage));
    assert_eq!(metric(&a, "dotted_partitions_under_replicated"), 1024.0);

    let d = empty_node(data.path(), "d", &a, &[]);
    a.client().until("DOT.STATUS", |status| values_of(status, "health") == ["good"]);
    assert_whole([&a, &b, &d]);
}

//! Bursts of `PFADD`s in a cluster.

use std::ops::Range;

use crate::support::{Client, three_nodes, until_synced};

fn add_each(client: &mut Client, key: &str, elements: Range<u32>) {
    let commands = Vec::from_iter(elements.map(|element| format!("PFADD {key} {element}")));
    for chunk in commands.chunks(50) {
        let replies = client.run_pipeline(&Vec::from_iter(chunk.iter().map(String::as_str)));
        assert!(replies.iter().all(|reply| reply == "0" || reply == "1"), "{replies:?}");
    }
}

fn add_all(client: &mut Client, key: &str, elements: Range<u32>) {
    let words = Vec::from_iter(elements.map(|element| element.to_string()));
    assert_eq!(client.run(&format!("PFADD {key} {}", words.join(" "))), "1");
}

#[test]
#[ignore = "long: starts a cluster"]
fn deletion_leaves_the_elements_of_a_concurrent_burst_or_large_command() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes(data.path());
    let mut client = b.client();
    for key in ["burst", "large"] {
        add_all(&mut client, key, 0..1_000);
        // The deletion sees these additions, and the burst must not carry them along.
        add_each(&mut client, key, 5_000..5_005);
    }
    add_all(&mut client, "expected", 1_000..2_000);
    until_synced(&[&a, &b, &c]);

    a.client().run_all("DOT.FAULT CUT a; DEL burst; DEL large");
    // Until the others miss the node, they do not record an element that changes no register.
    for node in [&b, &c] {
        node.client().until("INFO", |info| info.lines().any(|line| matches!(line.trim(), "alive:b,c" | "alive:c,b")));
    }
    add_each(&mut client, "burst", 1_000..2_000);
    add_all(&mut client, "large", 1_000..2_000);
    client.run("DOT.FAULT HEAL");
    until_synced(&[&a, &b, &c]);

    let mut client = c.client();
    let expected = client.run("PFCOUNT expected");
    for key in ["burst", "large"] {
        assert_eq!(client.run(&format!("PFCOUNT {key}")), expected, "{key}");
        client.run(&format!("COPY {key} copy REPLACE"));
        assert_eq!(client.run("PFCOUNT copy"), expected, "a copy of {key}");
        // The next write stores the result, and needs the additions no more.
        client.run(&format!("PFADD {key} 1000"));
        assert_eq!(client.run(&format!("PFCOUNT {key}")), expected, "{key} after a write");
        client.until(&format!("DOT.EXPLAIN {key}"), |cells| !cells.contains("note H"));
    }
}

#[test]
#[ignore = "long: starts a cluster"]
fn additions_in_a_healthy_cluster_are_no_merges_with_or_without_a_ttl() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let mut subscribers = nodes.each_ref().map(|node| node.client());
    for subscriber in &mut subscribers {
        subscriber.run("SUBSCRIBE __dot__:merges:visitors");
        subscriber.run("SUBSCRIBE __dot__:merges:names");
    }
    let mut client = nodes[0].client();
    add_each(&mut client, "visitors", 0..20);
    client.run_all("EXPIRE visitors 1000; SADD names ann; EXPIRE names 1000; SADD names bob");
    add_each(&mut client, "visitors", 20..40);
    until_synced(&nodes.each_ref());
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.run("PING"), "pong\n");
    }
}

//! In a cluster, a pipeline's reads share one confirmation, and run on the copy of the node that has them.

use crate::support::{Client, Http, Process, basic, in_memory, three_nodes_with, until_synced};

const FILL: &str = "SET s1 a; SET s2 b EX 1000; HSET h f 1; RPUSH l a b; SADD x 1 2; SADD y 2 3; ZADD z 1 a 2 b; \
    XADD e 1-1 f v; XGROUP CREATE e g 0; GEOADD p 10 50 home; PFADD v a; SETBIT b 7 1";

const READS: &[&str] = &[
    "GET s1",
    "GET h",
    "GET missing",
    "MGET s1 s2 missing h",
    "EXISTS s1 h missing",
    "TYPE z",
    "HGETALL h",
    "LRANGE l 0 -1",
    "LPOS l b",
    "SINTER x y",
    "ZRANGE z 0 -1 WITHSCORES",
    "ZUNION 2 z x",
    "XREVRANGE e + - COUNT 5",
    "XREAD STREAMS e 0",
    "XPENDING e g",
    "GEOSEARCH p FROMLONLAT 10 50 BYRADIUS 1 km",
    "PFCOUNT v",
    "BITCOUNT b",
    "DBSIZE",
    "KEYS h*",
];

/// Returns how often a node has asked others on behalf of reads.
fn barriers(node: &Process) -> usize {
    // A worker reports them at its ticks.
    std::thread::sleep(std::time::Duration::from_millis(300));
    // For a user who may count the keys, the scrape would itself read every partition.
    assert_eq!(node.client().run("ACL SETUSER monitor on >secret +info"), "OK");
    let metrics = Http::of(node).call("GET", "/metrics", &[("authorization", &basic("monitor"))], b"");
    let line = metrics.text().lines().find_map(|line| line.strip_prefix("dotted_reads_of_others_total "));
    line.expect("the metric").parse().expect("a number")
}

/// Waits until a node answers the reads with far fewer barriers than commands. It cannot while it catches up, or a peer is slow.
fn until_barriers_are_shared(node: &Process, client: &mut Client, expected: &[String]) {
    for _ in 0..30 {
        let before = barriers(node);
        assert_eq!(client.run_pipeline(READS), expected);
        if barriers(node) - before < READS.len() / 4 {
            return;
        }
    }
    panic!("each read has a barrier of its own");
}

#[test]
#[ignore = "long: starts two clusters"]
fn every_node_replies_as_a_single_one_with_one_barrier_for_a_pipeline_also_with_a_node_down() {
    let mut single = in_memory(&[]);
    single.client().run_all(FILL);
    let expected = single.client().run_pipeline(READS);
    single.kill();
    for layout in [&[][..], &["--spread-keys"]] {
        let data = tempfile::tempdir().unwrap();
        let flags = [&["--workers", "2", "--http", "127.0.0.1:0"], layout].concat();
        let [a, b, mut c] = three_nodes_with(data.path(), &flags);
        a.client().run_all(FILL);
        until_synced(&[&a, &b, &c]);
        for node in [&a, &b, &c] {
            until_barriers_are_shared(node, &mut node.client(), &expected);
        }
        c.kill();
        for node in [&a, &b] {
            until_barriers_are_shared(node, &mut node.client(), &expected);
        }
    }
}

#[test]
#[ignore = "long: starts two clusters"]
fn read_sees_the_write_that_another_node_has_just_acknowledged_and_those_before_it_in_its_pipeline() {
    for layout in [&[][..], &["--spread-keys"]] {
        let data = tempfile::tempdir().unwrap();
        let nodes = three_nodes_with(data.path(), layout);
        let mut clients = nodes.each_ref().map(Process::client);
        for round in 0..150 {
            let [first, second] = [2 * round + 1, 2 * round + 2].map(|number| number.to_string());
            assert_eq!(clients[round % 3].run("INCR n"), first);
            let replies = clients[round / 3 % 3].run_pipeline(&["GET n", "MGET n m", "INCR n", "GET n", "MGET n m"]);
            let with_missing = |value: &str| format!("{value}\n(nil)");
            assert_eq!(
                replies,
                [first.clone(), with_missing(&first), second.clone(), second.clone(), with_missing(&second)]
            );
        }
    }
}

#[test]
#[ignore = "long: starts a cluster"]
fn restricted_user_is_refused_and_the_coordinator_learns_of_reads_at_other_nodes() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &["--maxmemory-policy", "allkeys-lru"]);
    let mut admin = nodes[0].client();
    assert_eq!(admin.run("MSET k0 a k1 a k2 a"), "OK");
    admin.until("OBJECT IDLETIME k2", |idle| idle.parse().is_ok_and(|seconds: u64| seconds >= 3));
    for (index, node) in nodes.iter().enumerate() {
        let mut client = node.client();
        assert_eq!(client.run("ACL SETUSER app on >secret ~mine:* +@all"), "OK");
        let replies = crate::support::logged_in(node, "app").run_pipeline(&["GET mine:1", "MGET mine:1 k0"]);
        assert!(replies[0] == "(nil)" && replies[1].contains("NOPERM"), "{replies:?}");
        assert_eq!(client.run(&format!("GET k{index}")), "a");
        assert!(client.run(&format!("OBJECT IDLETIME k{index}")).parse::<u64>().unwrap() < 3);
    }
}

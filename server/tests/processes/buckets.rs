//! Buckets: settings of keys with a common prefix, decided once for a whole cluster.

#![allow(clippy::unwrap_used, reason = "a test may stop at what should not be")]

use crate::support::{Process, dotted, in_memory, stdout_of, three_spread_nodes};

#[test]
#[ignore = "long: needs an optimized server"]
fn bucket_quorums_apply_on_every_node_and_dot_with_overrides_them() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_spread_nodes(data.path());
    let [mut a, mut b, mut c] = nodes.each_ref().map(Process::client);
    assert_eq!(a.run("DOT.BUCKET SET all: W 3 STRICT"), "OK");
    assert_eq!(a.run("DOT.BUCKET SET all:but: W 1 R 1 TIMEOUT 500 MONOTONIC"), "OK");
    for client in [&mut a, &mut b, &mut c] {
        client.until("DOT.BUCKET LIST", |list| list.matches("prefix\n").count() == 2);
        assert_eq!(client.run("DOT.BUCKET GET all:k"), "prefix\nall:\nsettings\nW\n3\nSTRICT\n1\nsiblings\n1");
        let longest = "prefix\nall:but:\nsettings\nR\n1\nW\n1\nTIMEOUT\n500\nMONOTONIC\n1\nsiblings\n1";
        assert_eq!(client.run("DOT.BUCKET GET all:but:k"), longest);
        assert_eq!(client.run("DOT.BUCKET GET other"), "(nil)");
    }
    for write in ["SET all:k v", "SADD all:s m", "LPUSH all:l e", "SET all:k w EX 100", "MSET all:k x other y"] {
        assert!(!b.run(write).contains("NOQUORUM"), "{write}");
    }
    assert_eq!(b.run("DOT.FAULT CUT a"), "OK");
    for write in ["SET all:k v", "SADD all:s n", "LPUSH all:l f", "SET all:k w EX 100"] {
        assert!(b.run(write).starts_with("NOQUORUM"), "{write}");
    }
    assert_eq!(b.run("SET other v"), "OK");
    assert_eq!(b.run("SET all:but:k v"), "OK");
    assert_eq!(b.run("DOT.WITH W 2 SLOPPY SET all:k v"), "OK");
    // The side of one node has enough where one is enough.
    assert_eq!(a.run("SET all:but:k w"), "OK");
    assert_eq!(a.run("GET all:but:k"), "w");
    assert!(a.run("DOT.WITH STRICT SET other w").starts_with("NOQUORUM"));
    assert_eq!(b.run("DOT.FAULT HEAL"), "OK");
    assert_eq!(c.run("DOT.BUCKET DEL all:"), "1");
    assert_eq!(c.run("DOT.BUCKET DEL all:"), "0");
    a.until("DOT.BUCKET GET all:k", |found| found == "(nil)");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn concurrent_bucket_settings_merge_to_the_strictest_until_overwritten() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_spread_nodes(data.path());
    let [mut a, mut b, mut c] = nodes.each_ref().map(Process::client);
    a.run("DOT.FAULT CUT a");
    b.until("INFO Dotted", |info| info.contains("\r\nalive:b,c\r\n") || info.contains("\r\nalive:c,b\r\n"));
    assert_eq!(a.run("DOT.BUCKET SET k R 1 W 3"), "OK");
    assert_eq!(b.run("DOT.BUCKET SET k R 2 STRICT"), "OK");
    a.run("DOT.FAULT HEAL");
    for client in [&mut a, &mut b, &mut c] {
        let both = "prefix\nk\nsettings\nR\n2\nW\n3\nSTRICT\n1\nsiblings\n2";
        client.until("DOT.BUCKET GET k", |found| found == both);
    }
    assert_eq!(c.run("DOT.BUCKET SET k R 1"), "OK");
    for client in [&mut a, &mut b, &mut c] {
        client.until("DOT.BUCKET GET k", |found| found == "prefix\nk\nsettings\nR\n1\nW\n3\nSTRICT\n1\nsiblings\n1");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn buckets_survive_a_kill_and_flushall_and_reach_a_joining_node() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(&data.path().join("a"), &["--name", "a"]);
    let mut client = node.client();
    assert_eq!(client.run("DOT.BUCKET SET k: DW 1"), "OK");
    assert_eq!(client.run("DOT.BUCKET SET gone: R 1"), "OK");
    assert_eq!(client.run("DOT.BUCKET DEL gone:"), "1");
    node.kill();
    let node = Process::serve(&data.path().join("a"), &["--name", "a"]);
    let mut client = node.client();
    let only = "prefix\nk:\nsettings\nDW\n1\nsiblings\n1";
    assert_eq!(client.run("DOT.BUCKET LIST"), only);
    assert_eq!(client.run("FLUSHALL"), "OK");
    assert_eq!((client.run("DOT.BUCKET LIST").as_str(), client.run("DBSIZE").as_str()), (only, "0"));
    let other = Process::serve(&data.path().join("b"), &["--name", "b", "--join", &node.peer_address()]);
    other.client().until("DOT.BUCKET LIST", |list| list == only);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn invalid_bucket_settings_are_refused() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for wrong in ["SET p", "SET p RECEIPT", "SET p R 1 GET k", "GET", "LIST x", "DEL", "NONSENSE"] {
        assert!(client.run(&format!("DOT.BUCKET {wrong}")).starts_with("ERR DOT.BUCKET SET"), "{wrong}");
    }
    assert!(client.run("DOT.BUCKET SET p R 0").contains("1 to 9"));
    assert!(client.run("DOT.BUCKET SET p W 10").contains("1 to 9"));
    assert!(client.run("DOT.BUCKET SET p TIMEOUT 0").contains("1 to 600000"));
    let long = "x".repeat(250);
    assert!(client.run(&format!("DOT.BUCKET SET {long} R 1")).contains("at most 249"));
    for number in 0..256 {
        assert_eq!(client.run(&format!("DOT.BUCKET SET p{number} R 1")), "OK");
    }
    assert!(client.run("DOT.BUCKET SET q R 1").contains("the limit of 256 buckets"));
    assert_eq!(client.run("DOT.BUCKET SET p7 R 1 W 1"), "OK");
    assert!(client.run("DOT.BUCKET SET p8 W 5").contains("keys that have 3 owners"));
    // While there are fewer nodes, one that asks for more fails its requests as DOT.WITH does.
    assert_eq!(client.run("DOT.BUCKET SET p8 W 3"), "OK");
    assert!(client.run("SET p8 v").starts_with("ERR the key has 1 owners"));
}

#[test]
fn set_changes_only_the_options_that_it_names_and_unset_removes_them() {
    let node = in_memory(&[]);
    let mut client = node.client();
    client.call(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=rules\nredis.register_function('owners', function() return false end)",
    ]);
    let options = [
        "CHECK owners",
        "LOCALITY CLUSTER",
        "CONDITIONAL",
        "FEED 7d",
        "EVICTABLE",
        "W 1",
        "STRICT",
        "TIMEOUT 900",
        "ONESLOT",
    ];
    let mut states = Vec::new();
    for option in options {
        assert_eq!(client.run(&format!("DOT.BUCKET SET report: {option}")), "OK");
        states.push(client.run("DOT.BUCKET GET report:1"));
    }
    let all = states.pop().unwrap();
    assert!(options.iter().all(|option| all.contains(option.split(' ').next().unwrap())), "{all}");
    assert!(client.run("DOT.BUCKET UNSET report: FEED 7d").starts_with("ERR"));
    assert_eq!(client.run("DOT.BUCKET UNSET other: FEED"), "0");
    for (option, before) in options[1..].iter().zip(states).rev() {
        assert_eq!(client.run(&format!("DOT.BUCKET UNSET report: {}", option.split(' ').next().unwrap())), "1");
        assert_eq!(client.run("DOT.BUCKET GET report:1"), before, "{option}");
    }
    assert_eq!(client.run("DOT.BUCKET UNSET report: CHECK"), "1");
    assert!(!client.run("DOT.BUCKET GET report:1").contains("owners"));
}

#[test]
fn restore_with_replace_leaves_a_bucket_as_the_backup_has_it() {
    let (node, data) = (in_memory(&[]), tempfile::tempdir().unwrap());
    let file = data.path().join("backup").display().to_string();
    let mut client = node.client();
    client.run("DOT.BUCKET SET report: W 1");
    let before = client.run("DOT.BUCKET LIST");
    stdout_of(&dotted(&["backup", &file, "--node", &node.address]));
    client.run("DOT.BUCKET SET report: EVICTABLE");
    stdout_of(&dotted(&["restore", &file, "--replace", "--node", &node.address]));
    assert_eq!(client.run("DOT.BUCKET LIST"), before);
}

//! `maxmemory`, `maxdisk` and their policies.

use crate::support::{Client, in_memory, three_nodes};

/// Writes values of 10 kB, and returns the first reply that is not `OK`.
fn fill(client: &mut Client, prefix: &str, count: usize, options: &str) -> Option<String> {
    let value = "v".repeat(10_000);
    (0..count).map(|at| client.run(&format!("SET {prefix}{at} {value}{options}"))).find(|reply| reply != "OK")
}

fn number(client: &mut Client, name: &str) -> u64 {
    client.info(name).parse().expect("a number")
}

#[test]
#[ignore = "long: needs an optimized server"]
fn noeviction_refuses_only_commands_that_add_data() {
    for (flag, name) in [("--maxmemory", "'maxmemory'"), ("--maxdisk", "'maxdisk'")] {
        let node = in_memory(&[flag, "3mb"]);
        let mut client = node.client();
        assert!(fill(&mut client, "k", 400, "").is_some_and(|why| why.starts_with("OOM ") && why.contains(name)));
        assert!(client.call(&["EVAL", "return redis.call('set', 'a', 1)", "0"]).starts_with("OOM "));
        assert_eq!(client.run_all("EXPIRE k0 99; STRLEN k0; DEL k0 k1 k2; SET a 1"), "1; 10000; 3; OK");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn lru_and_lfu_keep_hot_keys_and_stay_within_maxmemory() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let node = in_memory(&["--maxmemory", "5mb", "--maxmemory-policy", policy]);
        let mut client = node.client();
        client.run("SET hot 1");
        for round in 0..100 {
            (0..5).for_each(|_| assert_eq!(client.run("GET hot"), "1", "{policy}"));
            assert_eq!(fill(&mut client, &format!("k{round}:"), 12, ""), None);
        }
        assert!((4 << 20..(5 << 20) + 50_000).contains(&number(&mut client, "used_memory")));
        assert!(number(&mut client, "evicted_keys") > 700);
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn volatile_ttl_never_evicts_keys_without_a_ttl() {
    let node = in_memory(&["--maxmemory", "3mb", "--maxmemory-policy", "volatile-ttl"]);
    let mut client = node.client();
    assert_eq!(fill(&mut client, "kept", 100, "").or(fill(&mut client, "cached", 300, " EX 999")), None);
    assert!(fill(&mut client, "more", 200, "").is_some_and(|why| why.starts_with("OOM ")));
    assert_eq!(client.run("KEYS kept*").lines().count(), 100);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn an_eviction_replicates_and_a_netsplit_does_not_empty_a_node() {
    let data = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(data.path());
    let mut clients = nodes.each_ref().map(|node| node.client());
    assert_eq!(fill(&mut clients[0], "k", 300, ""), None);
    assert_eq!(clients[0].run("DOT.FAULT CUT b c"), "OK");
    clients[0].until("INFO dotted", |info| !info.lines().any(|line| line.starts_with("alive:") && line.contains(',')));
    assert_eq!(
        clients[0].run_all("DOT.WITH R 1 W 1; CONFIG SET maxmemory-policy allkeys-random maxmemory 3mb"),
        "OK; OK"
    );
    assert_eq!(fill(&mut clients[0], "more", 50, ""), None);
    let left = clients[0].run("DBSIZE");
    assert!((150..210).contains(&left.parse::<u32>().expect("a number")), "{left}");
    assert_eq!(clients[0].run_all("CONFIG SET maxmemory 0; DOT.FAULT HEAL"), "OK; OK");
    clients[2].until("DBSIZE", |keys| keys.parse::<u32>().is_ok_and(|keys| (150..210).contains(&keys)));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn with_a_node_down_a_cache_evicts_expired_keys_and_counters() {
    let data = tempfile::tempdir().expect("a directory");
    let [a, b, mut c] = three_nodes(data.path());
    c.kill();
    for node in [&a, &b] {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
        assert_eq!(node.client().run("CONFIG SET maxmemory-policy allkeys-lru maxmemory 2mb"), "OK");
    }
    let mut client = a.client();
    assert_eq!(fill(&mut client, "expired", 300, " PX 1"), None);
    let name = "n".repeat(5_000);
    for at in 0..300 {
        assert_eq!(client.run(&format!("INCR {name}{at}")), "1");
        if at % 2 == 0 {
            client.run(&format!("DEL {name}{at}"));
        }
    }
    assert_eq!(fill(&mut client, "fresh", 100, ""), None);
}

#[test]
fn used_memory_counts_the_key_of_each_field_only_if_the_field_is_large() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let key = "k".repeat(150);
    for (value_bytes, least, most) in [(8, 40, 150), (400, 840, 1_000), (8, 40, 150)] {
        let fields: String = (0..100).map(|at| format!(" f{at} {}", "v".repeat(value_bytes))).collect();
        client.run(&format!("HSET {key}{fields}"));
        client.until("INFO memory", |info| {
            let used = info.lines().find_map(|line| line.strip_prefix("used_memory_dataset:")).unwrap();
            (least..most).contains(&(used.trim().parse::<u64>().unwrap() / 100))
        });
    }
}

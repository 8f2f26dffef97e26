//! Commands while keys are in transit. Slow links keep a move from ending.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use super::{cut_off, fill};
use crate::support::{
    Client, Process, chained_nodes, request, three_nodes_with, three_spread_nodes, until_synced, values_of,
};

const KEYS: usize = 4_000;

/// Begins a move, and returns the client that waits for its end.
fn begin(change: &str, nodes: &[Process]) -> Client {
    assert_eq!(nodes[0].client().run("DOT.FAULT DELAY 3"), "OK");
    let mut driver = nodes[1].client();
    driver.send(&request(&format!("DOT.SLOTS {change}").split(' ').collect::<Vec<_>>()));
    for node in nodes {
        node.client().until("DOT.SLOTS STATUS", |status| status.contains(change) && status.contains("copying"));
    }
    driver
}

fn is_moving(client: &mut Client) -> bool {
    values_of(&client.run("DOT.SLOTS STATUS"), "state") == ["copying"]
}

fn scan(client: &mut Client) -> BTreeSet<String> {
    let (mut keys, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let page = client.run(&format!("SCAN {cursor} COUNT 500"));
        keys.extend(page.lines().skip(1).map(str::to_owned));
        cursor = page.lines().next().expect("a cursor").to_owned();
        if cursor == "0" {
            return keys;
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn counts_scans_scripts_and_feeds_are_right_and_do_not_wait_for_the_end() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_spread_nodes(data.path());
    let mut client = nodes[2].client();
    fill(&mut client, KEYS - 3);
    // The batches of one key move one after the other. So these 300 keep the move going for long, and cost a scan nothing.
    let element = "v".repeat(50_000);
    for _ in 0..300 {
        client.call(&["RPUSH", "k:ballast", &element]);
    }
    client.run_all("MSET {k:x}a 1 {k:x}b 0; DOT.BUCKET SET k:123 FEED 1h");
    client.until("DOT.CHANGES k:123 -", |page| page.contains("k:1234"));
    for (round, change) in ["GATHER PREFIX k:", "SPREAD ALL"].into_iter().enumerate() {
        let mut driver = begin(change, &nodes);
        assert_eq!(client.run("EVAL return(redis.call('incr','{k:x}b')) 1 {k:x}a"), (round + 1).to_string());
        assert_eq!(client.run_all("MGET k:1 k:2; DBSIZE"), format!("1 2; {KEYS}"));
        assert_eq!(scan(&mut client).len(), KEYS);
        assert!(is_moving(&mut client), "{change}");
        let changes = client.run("DOT.CHANGES k:123 - COUNT 100");
        assert!((1230..1240).all(|n| changes.contains(&format!("k:{n}\n"))) && !changes.contains("none"), "{changes}");
        nodes[0].client().run("DOT.FAULT HEAL");
        while is_moving(&mut client) {
            assert_eq!(client.run("KEYS *").lines().count(), KEYS);
            assert_eq!(client.run("DBSIZE"), KEYS.to_string());
        }
        assert_eq!(driver.receive_text(), "OK");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn move_is_undone_half_way_with_a_node_down_and_a_flush_leaves_nothing() {
    let data = tempfile::tempdir().unwrap();
    let mut nodes = three_spread_nodes(data.path());
    let mut client = nodes[0].client();
    let increments: Vec<_> = (0..KEYS).map(|n| vec!["INCR".to_owned(), format!("k:{n}")]).collect();
    client.pipeline(&increments);
    let mut driver = begin("GATHER ALL", &nodes);
    assert_eq!(client.run("MGET k:1 k:2"), "1\n1");
    nodes[2].kill();
    let mut undoer = begin("SPREAD ALL", &nodes[..2]);
    client.run("DOT.FAULT HEAL");
    assert_eq!(undoer.receive_text(), "OK");
    assert!(driver.receive_text().contains("has undone this one"));
    assert_eq!(client.pipeline(&increments), vec!["2"; KEYS]);

    let mut driver = begin("GATHER DATABASE 0", &nodes[..2]);
    assert_eq!(client.run_all("DOT.FAULT HEAL; FLUSHDB; DBSIZE"), "OK; OK; 0");
    assert_eq!((driver.receive_text(), client.run("DBSIZE")), ("OK".to_owned(), "0".to_owned()));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn node_that_is_cut_off_during_a_move_goes_on_serving_and_nothing_is_doubled() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_spread_nodes(data.path());
    let [mut a, mut b, _] = nodes.each_ref().map(Process::client);
    fill(&mut a, KEYS);
    let each = |command: &str| (0..40).map(|n| command.replace('#', &n.to_string())).collect::<Vec<_>>().join("; ");
    a.run_all(&each("INCRBY n:# 5; RPUSH l:# one two; SET lock:# v"));
    until_synced(&nodes.each_ref());
    let mut driver = begin("GATHER ALL", &nodes);
    cut_off(&nodes[0], "a", &nodes[1]);
    assert_eq!(a.run_all(&each("INCR n:#; RPUSH l:# three; PEXPIREAT lock:# 4102444800000")), each("6; 3; 1"));
    assert_eq!(b.run_all(&each("INCRBY n:# 10; LPOP l:#")), each("15; one"));
    b.run("DOT.FAULT DELAY 0");
    assert_eq!(driver.receive_text(), "OK");
    a.run("DOT.FAULT HEAL");
    let expected = each("16; two three; 4102444800000");
    crate::device_sync::until(|| {
        nodes[1].client().run_all(&each("GET n:#; LRANGE l:# 0 -1; PEXPIRETIME lock:#")) == expected
    });
    a.until("DBSIZE", |count| count == (KEYS + 120).to_string());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn move_in_a_full_cache_evicts_nothing() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &["--spread-keys", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = nodes[0].client();
    let value = "v".repeat(20_000);
    for n in 0..200 {
        client.run_all(&format!("SET page:{n} {value}; RPUSH page:list {value}"));
    }
    client.call(&["SET", "page:large", &value.repeat(100)]);
    until_synced(&nodes.each_ref());
    let limit = client.info("used_memory").parse::<u64>().unwrap() + 100_000;
    nodes.iter().for_each(|node| assert_eq!(node.client().run(&format!("CONFIG SET maxmemory {limit}")), "OK"));
    assert_eq!(
        client.run_all("DOT.SLOTS GATHER ALL; DOT.SLOTS SPREAD ALL; DBSIZE; LLEN page:list"),
        "OK; OK; 202; 200"
    );
    for node in &nodes {
        crate::device_sync::until(|| node.client().info("used_memory").parse::<u64>().unwrap() < limit);
        assert_eq!(node.client().info("evicted_keys"), "0");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn document_in_transit_is_never_absent_at_a_node_that_is_cut_off_and_healed() {
    let data = tempfile::tempdir().unwrap();
    let nodes = chained_nodes(data.path(), ["a", "b", "c", "d", "e"], |_| Vec::new());
    let documents = |command: &str| -> Vec<Vec<String>> {
        (0..KEYS).map(|n| command.replace('#', &n.to_string()).split(' ').map(str::to_owned).collect()).collect()
    };
    nodes[0].client().pipeline(&documents("JSON.SET k:# $ [1]"));
    let _driver = begin("SPREAD ALL", &nodes);
    cut_off(&nodes[4], "e", &nodes[0]);
    let reads = documents("JSON.GET k:#");
    let is_over = AtomicBool::new(false);
    let read_all = |first: usize| {
        let mut client = nodes[4].client();
        client.run("READONLY");
        let replies = reads.iter().skip(first).step_by(16).cycle().map(|read| client.call(read));
        let is_right = |reply: &str| reply == "[1]" || reply.starts_with("TRYAGAIN") || reply.starts_with("NOQUORUM");
        replies.take_while(|_| !is_over.load(Relaxed)).find(|reply| !is_right(reply))
    };
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..16).map(|first| scope.spawn(move || read_all(first))).collect();
        for fault in ["HEAL", "CUT e"].repeat(4).into_iter().chain(["HEAL"]) {
            for node in &nodes {
                node.client().run_all(&format!("DOT.FAULT {fault}; DOT.FAULT DELAY 20"));
            }
            std::thread::sleep(Duration::from_secs(2));
        }
        is_over.store(true, Relaxed);
        for reader in readers {
            assert_eq!(reader.join().unwrap(), None);
        }
    });
}

//! Expired keys are removed while a node is down, and do not come back with it.

use crate::support::{Process, three_nodes, until_synced};

const KEYS: usize = 200;

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn a_dead_node_does_not_stop_expiry() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, mut c] = three_nodes(data.path());
    let mut clients = [a.client(), b.client()];
    let write = |client: &mut crate::support::Client, round: usize| {
        for n in 0..KEYS {
            let [string, counter, set] = ["string", "counter", "set"].map(|name| format!("{name}:{round}:{n}"));
            let ends = |key: &str| format!("PEXPIRE {key} 1000");
            for command in [
                format!("SET {string} v PX 1000"),
                format!("INCR {counter}"),
                ends(&counter),
                format!("SADD {set} m"),
                ends(&set),
            ] {
                client.run(&command);
            }
        }
    };
    clients.iter_mut().for_each(|client| assert_eq!(client.run("CONFIG SET expiry-grace-ms 1000"), "OK"));
    clients[0].run("SET kept v");
    write(&mut clients[0], 0);
    c.kill();
    clients[0].until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    write(&mut clients[0], 1);
    clients[0].until("DBSIZE", |count| count == "1");
    // Nothing is left in the records: no value, no reset of a counter and no memory of the expiry.
    for key in (0..KEYS).step_by(20).flat_map(|n| ["string", "counter", "set"].map(|name| format!("{name}:1:{n}"))) {
        clients[0].until(&format!("DOT.EXPLAIN {key}"), |it| it.matches("cells-total\n0\n").count() == 2);
    }
    let c = Process::serve(&data.path().join("c"), &["--name", "c", "--join", &a.peer_address()]);
    until_synced(&[&a, &b, &c]);
    assert_eq!([c.client().run("KEYS *"), c.client().run("DBSIZE")], ["kept", "1"]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn sibling_picked_by_dot_resolve_keeps_its_own_ttl() {
    let node = crate::support::in_memory(&[]);
    let mut client = node.client();
    for (how, expected) in [("PICK 1", "4102444800"), ("PICK 2", "-1"), ("BITOR", "-1")] {
        for command in ["SET k forever", "DOT.SET k - lock EXAT 4102444800", &format!("DOT.RESOLVE k {how}")] {
            client.run(command);
        }
        assert_eq!(client.run("EXPIRETIME k"), expected, "{how}");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn expired_hash_field_is_removed_everywhere_but_a_concurrent_write_survives() {
    let data = tempfile::tempdir().expect("a directory");
    let nodes = crate::support::three_nodes(data.path());
    let [mut a, mut b, mut c] = nodes.each_ref().map(|node| node.client());
    assert_eq!(
        a.run_all("DOT.WITH W 3 HSET h f old g old kept v; DOT.WITH W 3 HSET only f v; DOT.FAULT CUT a"),
        "3; 1; OK"
    );
    a.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    b.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    assert_eq!(a.run("DOT.WITH W 1 HSET h f new"), "0");
    assert_eq!(b.run_all("HPEXPIRE h 200 FIELDS 2 f g; HPEXPIRE only 200 FIELDS 1 f"), "1 1; 1");
    b.until("HLEN h", |fields| fields == "1");
    b.run("DOT.FAULT HEAL");
    crate::support::until_synced(&nodes.each_ref());
    for client in [&mut a, &mut b, &mut c] {
        client.until("HGETALL h", |all| all == "f\nnew\nkept\nv");
        client.until("DBSIZE", |keys| keys == "1");
        assert_eq!(client.run("HTTL h FIELDS 2 f g"), "-1\n-2");
    }
}

#[test]
#[ignore = "long: starts three nodes"]
fn hyperloglog_leaves_nothing_behind_in_a_cluster_when_it_expires() {
    let data = tempfile::tempdir().unwrap();
    let nodes = crate::support::three_nodes(data.path());
    assert_eq!(nodes[0].client().run_all("PFADD p x; PFADD p y; PEXPIRE p 100"), "1; 1; 1");
    nodes[1].client().until("EXISTS p", |count| count == "0");
    nodes[1].client().until("INFO", |info| info.contains("used_memory_dataset:0\r"));
}

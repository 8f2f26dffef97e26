//! One of three nodes goes, asked to or by `kill -9`, while clients of the others write and read.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::support::{Client, Process, request, three_spread_nodes};

/// Writes keys and reads them back, 32 at a time, until it is told to stop; gives every answer that is none.
fn write_and_read(mut client: Client, name: usize, is_over: &AtomicBool) -> Vec<String> {
    let mut refused = Vec::new();
    for round in 0.. {
        if is_over.load(Relaxed) {
            break;
        }
        let (keys, value) = ((0..32).map(|n| format!("{name}-{n}")), round.to_string());
        let set = |key: &str| match round % 3 {
            0 => request(&["SET", key, &value]),
            1 => request(&["SET", key, &value, "EX", "100"]),
            _ => request(&["SETEX", key, "100", &value]),
        };
        let commands = keys.flat_map(|key| [set(&key), request(&["GET", &key])].concat());
        client.send(&commands.collect::<Vec<u8>>());
        let answers: Vec<String> = (0..64).map(|_| client.receive_text()).collect();
        refused.extend(answers.into_iter().filter(|answer| *answer != "OK" && *answer != value));
    }
    refused
}

/// What clients of the other nodes are refused while this happens to the first of three.
fn errors_during(retry_writes: Option<u8>, happens: impl FnOnce(&mut Process)) -> Vec<String> {
    let data = tempfile::tempdir().expect("a folder");
    let [mut first, b, c] = three_spread_nodes(data.path());
    let others: [&Process; 2] = [&b, &c];
    for (node, when) in others.into_iter().filter_map(|node| Some(node).zip(retry_writes)) {
        assert_eq!(node.client().run(&format!("CONFIG SET retry-writes {when}")), "OK");
    }
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let clients = (0..12).map(|name| (name, others[name % 2].client()));
        let is_over = &is_over;
        let clients = clients.map(|(name, client)| scope.spawn(move || write_and_read(client, name, is_over)));
        let clients: Vec<_> = clients.collect();
        std::thread::sleep(Duration::from_millis(500));
        happens(&mut first);
        std::thread::sleep(Duration::from_millis(1_500));
        is_over.store(true, Relaxed);
        clients.into_iter().flat_map(|client| client.join().expect("it is answered")).collect()
    })
}

#[test]
#[ignore = "long: needs an optimized server"]
fn killing_one_node_causes_no_errors_for_clients_of_the_others() {
    let refused = errors_during(None, Process::kill);
    assert!(refused.is_empty(), "{} of them, such as {:?}", refused.len(), refused.first());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn freezing_one_node_causes_no_errors_for_clients_of_the_others() {
    let refused = errors_during(None, |node| {
        for frozen_ms in [700, 3_000] {
            node.signal("STOP");
            std::thread::sleep(Duration::from_millis(frozen_ms));
            node.signal("CONT");
            std::thread::sleep(Duration::from_secs(1));
        }
    });
    assert!(refused.is_empty(), "{} of them, such as {:?}", refused.len(), refused.first());
}

/// A node that had stored a write before it told of it would bring it back, beside the one that was repeated and removed.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn retried_then_deleted_write_does_not_return_with_its_killed_coordinator() {
    let data = tempfile::tempdir().expect("a folder");
    let [mut a, b, _c] = three_spread_nodes(data.path());
    for round in 0..3 {
        let is_over = AtomicBool::new(false);
        let write_and_remove = |name: usize| {
            let mut client = b.client();
            let keys = (0..).map(|n| format!("{round}-{name}-{n}")).take_while(|_| !is_over.load(Relaxed));
            let is_done = |key: &String| {
                client.call(&["SET", key, "v"]) == "OK" && client.call(&["DEL", key]).parse::<u8>().is_ok()
            };
            keys.filter(is_done).collect::<Vec<String>>()
        };
        let removed: Vec<String> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..24).map(|name| scope.spawn(move || write_and_remove(name))).collect();
            std::thread::sleep(Duration::from_millis(300));
            a.kill();
            std::thread::sleep(Duration::from_millis(300));
            is_over.store(true, Relaxed);
            clients.into_iter().flat_map(|client| client.join().expect("it is answered")).collect()
        });
        a = Process::serve(&data.path().join("a"), &["--name", "a", "--join", &b.peer_address()]);
        let mut client = a.client();
        client.until("DOT.WITH R 3 GET k", |value| value == "(nil)");
        assert!(!removed.is_empty());
        for key in removed {
            assert_eq!(client.run(&format!("DOT.WITH R 3 GET {key}")), "(nil)", "{key}");
        }
        // It coordinates again once it has caught up.
        std::thread::sleep(Duration::from_millis(1_500));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn graceful_shutdown_causes_no_errors_for_clients_of_other_nodes() {
    let refused = errors_during(Some(0), |node| {
        node.terminate();
        assert!(node.wait().success());
    });
    assert!(refused.is_empty(), "{} of them, such as {:?}", refused.len(), refused.first());
}

/// After a stall, a node must not execute forwarded writes whose clients were told that they failed: they would replace
/// newer ones.
#[test]
#[ignore = "long: needs an optimized server"]
fn failed_write_forwarded_to_a_stalled_node_does_not_replace_a_newer_one() {
    let data = tempfile::tempdir().expect("a folder");
    let [a, b, c] = three_spread_nodes(data.path());
    let (mut client, keys) = (a.client(), (0..120).map(|n| format!("key-{n}")).collect::<Vec<_>>());
    c.signal("STOP");
    let old = |(n, key): (usize, &String)| match n % 2 {
        0 => request(&["DOT.WITH", "TIMEOUT", "100", "SET", key, "old"]),
        // By its deadline it could still be carried out: it is given up before, as the node is taken for gone.
        _ => request(&["DOT.WITH", "TIMEOUT", "10000", "SET", key, "old"]),
    };
    client.send(&keys.iter().enumerate().flat_map(old).collect::<Vec<u8>>());
    let mut is_given_up = |_: &&String| client.receive_text().starts_with("NOQUORUM");
    let given_up: Vec<&String> = keys.iter().filter(&mut is_given_up).collect();
    assert!(given_up.len() > 5, "{} of those that go by way of the one that is silent", given_up.len());
    for key in &given_up {
        assert_eq!(client.call(&["SET", key, "new"]), "OK");
    }
    c.signal("CONT");
    let are_three = |line: &str| line.starts_with("alive:") && line.split(',').count() == 3;
    for node in [&a, &b, &c] {
        node.client().until("INFO", |info| info.lines().any(are_three));
    }
    for (node, key) in [&a, &b, &c].iter().flat_map(|node| given_up.iter().map(move |key| (node, key))) {
        assert_eq!(node.client().call(&["GET", key]), "new", "{key}");
    }
}

/// A stand-in that has never seen a key must not treat it as absent in `GETSET`, `SETNX` or `APPEND`.
#[test]
#[ignore = "long: needs an optimized server"]
fn stand_in_without_an_owner_answers_noquorum_instead_of_treating_keys_as_absent() {
    let data = tempfile::tempdir().unwrap();
    let serve = |name, more: &[&str]| {
        Process::serve(&data.path().join(name), &[&["--name", name, "--replicas", "1"], more].concat())
    };
    let one = serve("one", &["--spread-keys"]);
    let mut other = serve("other", &["--join", &one.peer_address()]);
    let mut client = one.client();
    // A former owner has what it has not given away yet.
    let is_shared = |shown: &str| shown.matches("\nserving\n512\nfilling\n0\ngiving-away\n0").count() == 2;
    client.until("DOT.LAYOUT SHOW", is_shared);
    other.client().until("DOT.LAYOUT SHOW", is_shared);
    // Keys that only the other one owns.
    let is_owned =
        |key: &String| other.client().run(&format!("DOT.WITH RECEIPT SET {key} v")).contains("owners\nother");
    let keys: Vec<String> = (0..60).map(|n| format!("k{n}")).filter(is_owned).take(12).collect();
    other.kill();
    client.until("INFO", |info| info.contains("\r\nalive:one\r\n"));
    let deciding = [
        "GETSET K w",
        "SETNX K w",
        "SET K w NX",
        "SET K w GET",
        "APPEND K w",
        "GETDEL K",
        "LPOP K",
        "EXPIRE K 9",
        "HSETNX K f w",
        "EVAL return(redis.call('GET',KEYS[1])) 1 K",
        "GET K",
        "DEL K",
    ];
    for (key, command) in keys.iter().zip(deciding) {
        let said = client.run(&command.replace('K', key));
        assert!(said.starts_with("NOQUORUM "), "{command}: {said}");
    }
    let [first, second, third] = [0, 1, 2].map(|at| keys[at].as_str());
    let said = client.transaction(&[vec!["GET", first], vec!["SET", first, "w"]]);
    assert!(said.starts_with("NOQUORUM "), "{said}");
    // What is written there is known there, and what only adds is taken.
    assert_eq!(client.transaction(&[vec!["SET", first, "w"], vec!["EXPIRE", first, "99"]]), "OK\n1");
    assert_eq!(client.run(&format!("GETSET {first} x")), "w");
    assert_eq!(client.run(&format!("RPUSH {second}l a")), "1");
    assert_eq!(client.run(&format!("SET {third} w")), "OK");
    assert_eq!(client.run(&format!("APPEND {third} w")), "2");
    // One field written at the stand-in does not make the others absent for `HSETNX`.
    let [hash, ranking] = [&keys[3], &keys[4]];
    assert_eq!(client.run(&format!("HSET {hash} c 3")), "1");
    assert_eq!(client.run(&format!("HGET {hash} c")), "3");
    assert!(client.run(&format!("DOT.GET {hash} FIELD c")).contains('3'));
    assert_eq!(client.run(&format!("ZADD {ranking} 5 q")), "1");
    assert!(client.run(&format!("DOT.GET {ranking} MEMBER q")).contains('5'));
    for command in [
        format!("HSETNX {hash} a 9"),
        format!("HMGET {hash} a c"),
        format!("TTL {hash}"),
        format!("ZADD {ranking} GT 1 m"),
        format!("ZMSCORE {ranking} m q"),
    ] {
        let said = client.run(&command);
        assert!(said.starts_with("NOQUORUM 0/1 owners answered: none; no answer: other; "), "{command}: {said}");
    }
}

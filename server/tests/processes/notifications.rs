//! Keyspace notifications where a comparison with one redis-server ends: which node tells, what concurrency did, keys
//! that end.

#![allow(clippy::unwrap_used, reason = "a test may stop at what should not be")]

use std::sync::atomic::{AtomicU32, Ordering};

use crate::support::{Client, Process, in_memory, three_nodes};

/// Follows the events of a class of keys, of both kinds, at each node.
fn subscribers(nodes: &[Process], flags: &str) -> Vec<Client> {
    let follow = |node: &Process| {
        assert_eq!(node.client().run(&format!("CONFIG SET notify-keyspace-events {flags}")), "OK");
        let mut client = node.client();
        client.run("PSUBSCRIBE __keyevent@0__:* marker");
        client.receive_text();
        client
    };
    nodes.iter().map(follow).collect()
}

/// What each subscriber has been told by now: event and key.
fn received_events(nodes: &[Process], subscribers: &mut [Client]) -> Vec<Vec<String>> {
    let of_one = |(node, subscriber): (&Process, &mut Client)| {
        // Messages reach the subscribers of all nodes: each time and node has a marker of its own.
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let marker = NEXT.fetch_add(1, Ordering::Relaxed).to_string();
        assert_ne!(node.client().run(&format!("PUBLISH marker {marker}")), "0");
        let mut told = Vec::new();
        loop {
            let message = subscriber.receive_text();
            let lines: Vec<&str> = message.lines().collect();
            match lines[2].strip_prefix("__keyevent@0__:") {
                Some(event) => told.push(format!("{event} {}", lines[3])),
                None if lines[3] == marker => return told,
                None => {}
            }
        }
    };
    nodes.iter().zip(subscribers).map(of_one).collect()
}

/// Waits until a subscriber is told of this.
fn until_event(subscriber: &mut Client, event: &str, key: &str) {
    while !subscriber.receive_text().ends_with(&format!("\n__keyevent@0__:{event}\n{key}")) {}
}

/// A subscriber at one node must get the events of keys that other nodes coordinate.
#[test]
#[ignore = "long: needs an optimized server"]
fn cluster_wide_flag_delivers_every_event_once_to_each_node() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let mut subscribers = subscribers(&nodes, "EAC");
    let mut expected = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        for n in 0..10 {
            assert_eq!(node.client().run(&format!("SET key{at}{n} v")), "OK");
            expected.push(format!("key{at}{n}"));
        }
    }
    for subscriber in &mut subscribers {
        let mut keys: Vec<String> = expected.iter().map(|_| subscriber.receive_text()).collect();
        keys.iter_mut().for_each(|message| *message = message.lines().nth(3).unwrap_or_default().to_owned());
        keys.sort();
        assert_eq!(keys, expected);
    }
    // A marker of one node could overtake an event of another, so none is sent before all events have arrived.
    assert_eq!(received_events(&nodes, &mut subscribers), [[""; 0]; 3]);
}

/// The second of two writes to a key has seen the first alone, and what that one had replaced was taken for a sibling by the
/// other owners.
#[test]
#[ignore = "long: needs an optimized server"]
fn key_written_twice_in_a_transaction_emits_no_merge_event() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let mut subscribers = subscribers(&nodes, "ED");
    let mut client = nodes[0].client();
    for (command, reply) in [
        ("SET k a", "OK"),
        ("MULTI", "OK"),
        ("SET k b", "QUEUED"),
        ("SET k c", "QUEUED"),
        ("EXEC", "OK\nOK"),
        ("WAIT 2 10000", "2"),
    ] {
        assert_eq!(client.run(command), reply);
    }
    assert_eq!(received_events(&nodes, &mut subscribers), [[""; 0]; 3]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn write_event_is_published_by_exactly_one_node() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let mut subscribers = subscribers(&nodes, "EA");
    for (at, node) in nodes.iter().enumerate() {
        let mut client = node.client();
        assert_eq!(client.run(&format!("SET plain{at} v")), "OK");
        assert_eq!(client.run(&format!("SET options{at} v EX 100")), "OK");
        assert_eq!(client.run(&format!("SUNIONSTORE to{at} nothing{at}")), "0");
        assert_eq!(client.run(&format!("RPUSH list{at} v")), "1");
        assert_eq!(client.run(&format!("RENAME list{at} renamed{at}")), "OK");
    }
    let mut all: Vec<String> = Vec::new();
    received_events(&nodes, &mut subscribers).into_iter().for_each(|told| all.extend(told));
    all.sort();
    let expected = (0..3).flat_map(|at| {
        [
            format!("set plain{at}"),
            format!("set options{at}"),
            format!("expire options{at}"),
            format!("rpush list{at}"),
            format!("rename_from list{at}"),
            format!("rename_to renamed{at}"),
        ]
    });
    let mut expected: Vec<String> = expected.collect();
    expected.sort();
    assert_eq!(all, expected);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn sibling_and_resolved_events_are_published_only_with_flag_d() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    // Without D nobody is told, whatever else is asked for.
    let mut quiet = subscribers(&nodes, "KEA");
    let (mut a, mut b) = (nodes[0].client(), nodes[1].client());
    let diverge = |a: &mut Client, b: &mut Client, key: &str| {
        assert_eq!(a.run("DOT.FAULT CUT a"), "OK");
        a.run(&format!("SET {key} milk"));
        b.run(&format!("SET {key} bread"));
        assert_eq!(a.run("DOT.FAULT HEAL"), "OK");
        a.until(&format!("DOT.GET {key}"), |got| got.contains("milk") && got.contains("bread"));
        // Nobody has anything left to merge.
        for node in &nodes {
            node.client().until("DOT.ENTROPY", |said| said.matches("-there\n0\nmissing-here\n0\n").count() == 2);
        }
    };
    diverge(&mut a, &mut b, "first");
    let said = received_events(&nodes, &mut quiet).concat();
    assert!(said.iter().all(|event| event == "set first"), "{said:?}");

    let mut loud = subscribers(&nodes, "ED");
    diverge(&mut a, &mut b, "cart");
    let mut a_hears = loud.remove(0);
    until_event(&mut a_hears, "sibling", "cart");
    loud.insert(0, a_hears);
    received_events(&nodes, &mut loud);
    let context = b.run("DOT.GET cart").lines().nth(1).unwrap().to_owned();
    assert!(b.run(&format!("DOT.SET cart {context} milk,bread")).ends_with("\n1"));
    assert_eq!(received_events(&nodes, &mut loud).concat(), ["resolved cart"]);
    // Who has seen nothing makes a sibling, which the other owners merge with what they have.
    assert!(b.run("DOT.SET cart - eggs").ends_with("\n2"));
    loud.iter_mut().for_each(|subscriber| until_event(subscriber, "sibling", "cart"));
    assert!(b.run("DOT.RESOLVE cart VALUE all").ends_with("\n1"));
    assert_eq!(received_events(&nodes, &mut loud).concat(), ["resolved cart"]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn expiry_publishes_an_expired_event() {
    let nodes = [in_memory(&["--notify-keyspace-events", "Exg"])];
    let mut client = nodes[0].client();
    assert_eq!(client.run("CONFIG GET notify-keyspace-events"), "notify-keyspace-events\ngxE");
    assert!(client.run("CONFIG SET notify-keyspace-events Exq").contains("Invalid event class character"));
    let mut subscriber = nodes[0].client();
    subscriber.run("PSUBSCRIBE __keyevent@0__:*");
    assert_eq!(client.run("SET brief v PX 20"), "OK");
    until_event(&mut subscriber, "expired", "brief");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn one_client_turns_notifications_on_for_the_cluster_and_hears_every_expiry() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let [mut client, mut subscriber] = [nodes[1].client(), nodes[1].client()];
    client.run("CONFIG SET notify-keyspace-events Ex");
    subscriber.run("SUBSCRIBE __keyevent@0__:expired");
    let mut keys: Vec<String> = (0..60).map(|n| format!("session:{n}")).collect();
    keys.iter().for_each(|key| assert_eq!(client.run(&format!("SET {key} 1 PX 200")), "OK"));
    let mut heard: Vec<String> =
        keys.iter().map(|_| subscriber.receive_text().lines().nth(2).unwrap().to_owned()).collect();
    heard.sort();
    keys.sort();
    assert_eq!(heard, keys);
    assert_eq!(nodes[2].client().run("CONFIG GET notify-keyspace-events"), "notify-keyspace-events\nxE");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn only_subscriber_of_nodes_that_all_have_flags_hears_every_write() {
    let data = tempfile::tempdir().unwrap();
    let nodes = crate::support::three_nodes_with(data.path(), &["--notify-keyspace-events", "E$"]);
    let mut subscriber = nodes[1].client();
    subscriber.run("SUBSCRIBE __keyevent@0__:set");
    for key in (0..20).map(|n| format!("k{n}")) {
        nodes[0].client().run(&format!("SET {key} 1"));
        until_event(&mut subscriber, "set", &key);
    }
}

//! Tests on three nodes that inject no fault and change no setting. They share a cluster, each with its own key prefix.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use crate::overload::buffered;
use crate::streams::ids;
use crate::support::{Process, request, three_nodes};

struct Cluster {
    /// Tests take turns, because some count a node's clients.
    nodes: Mutex<[Process; 3]>,
    _data: tempfile::TempDir,
}

/// Runs a test on the cluster, which lives while any test uses it or waits for it. A static one would never be stopped.
fn on_shared_cluster(test: fn(&[Process; 3])) {
    static RUNNING: Mutex<Weak<Cluster>> = Mutex::new(Weak::new());
    let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    let cluster = running.upgrade().unwrap_or_else(|| {
        let data = tempfile::tempdir().expect("a directory");
        Arc::new(Cluster { nodes: Mutex::new(three_nodes(data.path())), _data: data })
    });
    *running = Arc::downgrade(&cluster);
    drop(running);
    test(&cluster.nodes.lock().unwrap_or_else(PoisonError::into_inner));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn blpop_wakes_on_a_push_at_any_node_and_pops_nothing_after_a_disconnect() {
    on_shared_cluster(|nodes| {
        let mut waiting = nodes[2].client();
        waiting.send(&request(&["BLPOP", "blpop:jobs", "10"]));
        nodes[2].client().until("INFO Clients", |info| info.contains("blocked_clients:1"));
        // Another type in between is no reason to stop waiting.
        nodes[0].client().run("SET blpop:jobs x");
        std::thread::sleep(Duration::from_millis(200));
        nodes[0].client().run("DEL blpop:jobs");
        nodes[1].client().run("RPUSH blpop:jobs one");
        assert_eq!(waiting.receive_text(), "blpop:jobs\none");
        let mut gone = nodes[2].client();
        gone.send(&request(&["BLPOP", "blpop:jobs", "0"]));
        nodes[2].client().until("INFO Clients", |info| info.contains("blocked_clients:1"));
        drop(gone);
        nodes[2].client().until("INFO Clients", |info| info.contains("blocked_clients:0"));
        nodes[1].client().run("RPUSH blpop:jobs two");
        std::thread::sleep(Duration::from_millis(300));
        assert_eq!(nodes[0].client().run("LRANGE blpop:jobs 0 -1"), "two");
    });
}

/// Large values travel on their own connection. A later small write or read of the key must not overtake them.
#[test]
#[ignore = "long: needs an optimized server"]
fn large_value_keeps_its_order_among_pipelined_commands() {
    on_shared_cluster(|nodes| {
        let long = "x".repeat(300_000);
        for node in nodes {
            let mut client = node.client();
            let keys: Vec<String> = (0..12).map(|n| format!("order:{n}")).collect();
            for key in &keys {
                let set = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n$300000\r\n{long}\r\n", key.len());
                client.send(format!("SET {key} 0\r\n{set}STRLEN {key}\r\nSET {key} 1\r\nGET {key}\r\n").as_bytes());
            }
            for key in &keys {
                let replies: Vec<String> = (0..5).map(|_| client.receive_text()).collect();
                assert_eq!(replies, ["OK", "OK", "300000", "OK", "1"], "{key}");
            }
        }
    });
}

/// A reply that has been sent must stop counting, or idle clients are disconnected.
#[test]
#[ignore = "long: needs an optimized server"]
fn sent_replies_stop_counting_as_client_memory() {
    on_shared_cluster(|nodes| {
        let [a, b, c] = nodes;
        assert_eq!(a.client().call(&[b"SET".as_slice(), b"memory:k", &vec![b'x'; 4 << 20]]), "OK");
        for node in [&a, &b, &c] {
            let (mut watcher, mut reader) = (node.client(), node.client());
            assert_eq!(reader.run("GET memory:k").len(), 4 << 20);
            watcher.until("CLIENT LIST", |list| buffered(list).iter().all(|bytes| *bytes < 1 << 20));
        }
    });
}

#[test]
#[ignore = "long: needs an optimized server"]
fn blocked_xread_wakes_on_an_entry_added_at_another_node() {
    on_shared_cluster(|nodes| {
        let [a, b, c] = nodes;
        for (from, to) in [(&a, &b), (&b, &c), (&c, &a)] {
            let (mut reader, mut writer) = (from.client(), to.client());
            writer.run("XADD xread:log * n old");
            reader.send(&request(&["XREAD", "BLOCK", "10000", "STREAMS", "xread:none", "xread:log", "$", "$"]));
            // Until it waits, what is added is old.
            writer.until("INFO clients", |_| from.client().info("blocked_clients") == "1");
            let id = writer.run("XADD xread:log * n new");
            assert_eq!(ids(&reader.receive_text()), [id]);
        }
    });
}

#[test]
#[ignore = "long: needs an optimized server"]
fn cross_slot_transaction_runs_in_order_and_finds_loaded_scripts() {
    on_shared_cluster(|nodes| {
        let mut client = nodes[1].client();
        let script = client.run("SCRIPT LOAD return(redis.call('GET',KEYS[1]))");
        let mut commands = vec!["MULTI".to_owned()];
        commands.extend((0..300).map(|n| format!("SET multi:{n} {n}")));
        commands.extend((0..300).map(|n| format!("EVALSHA {script} 1 multi:{n}")));
        commands.push("EXEC".to_owned());
        let said = client.run_pipeline(&commands.iter().map(String::as_str).collect::<Vec<_>>());
        let expected: Vec<String> = (0..300).map(|_| "OK".to_owned()).chain((0..300).map(|n| n.to_string())).collect();
        assert_eq!(said.last().unwrap().lines().collect::<Vec<_>>(), expected);
    });
}

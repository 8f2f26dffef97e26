//! A busy connection moves to an active worker, and keeps its state.
#![cfg(target_os = "linux")]

use std::collections::BTreeMap;

use crate::support::{Client, Process, in_memory, logged_in};

/// Returns how often each worker's thread has slept.
fn wake_ups(node: &Process) -> BTreeMap<String, u64> {
    let process = node.client().info("process_id");
    let mut counts = BTreeMap::new();
    for task in std::fs::read_dir(format!("/proc/{process}/task")).expect("the node runs") {
        let status = std::fs::read_to_string(task.expect("a thread").path().join("status")).unwrap_or_default();
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
        if field("Name:").starts_with("worker-") {
            counts.insert(field("Name:").to_owned(), field("voluntary_ctxt_switches:").parse().expect("a number"));
        }
    }
    counts
}

#[test]
fn lightly_loaded_node_serves_its_busy_connections_on_one_worker_and_each_keeps_its_state() {
    const ROUNDS: u64 = 100;
    let node = in_memory(&["--workers", "4"]);
    let mut admin = node.client();
    admin.run_all("ACL SETUSER app on >secret ~mine:* +@all; SELECT 3; SET mine:1 a");
    let mut clients: Vec<Client> = (0..8).map(|_| logged_in(&node, "app")).collect();
    let ids: Vec<String> = clients.iter_mut().map(|client| client.run("CLIENT ID")).collect();
    for client in &mut clients {
        client.run_all("SELECT 3; CLIENT SETNAME shop");
    }
    let mut watcher = node.client();
    watcher.run("WATCH watched");

    let mut run_rounds = || {
        for _ in 0..ROUNDS {
            clients.iter_mut().for_each(|client| assert_eq!(client.run("GET mine:1"), "a"));
            watcher.run("PING");
            std::thread::sleep(std::time::Duration::from_millis(3));
        }
    };
    // The start of a node is a load too, after which the number of active workers takes a while to fall.
    let has_gathered = (0..40).any(|_| {
        let before = wake_ups(&node);
        run_rounds();
        let busy = wake_ups(&node).into_iter().filter(|(name, count)| count - before[name] > ROUNDS / 2);
        // The watcher stays where it is.
        busy.count() <= 2
    });
    assert!(has_gathered);

    for (client, id) in clients.iter_mut().zip(&ids) {
        assert_eq!(client.run_pipeline(&["CLIENT ID", "CLIENT GETNAME", "ACL WHOAMI"]), [id, "shop", "app"]);
        assert!(client.run("GET other").starts_with("NOPERM"));
    }
    node.client().run("SET watched 1");
    assert_eq!(watcher.transaction(&[vec!["GET", "watched"]]), "(nil)");
    assert_eq!(admin.run("CLIENT KILL USER app"), "8");
    assert!(clients.iter_mut().all(Client::is_closed));
    admin.until("CLIENT LIST", |list| !list.contains("name=shop"));
}

//! The liveness and readiness probes, and `--version`.

use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::{
    Client, Process, Restartable, dotted, dotted_path, error_of, free_address, in_memory, stdout_of, three_nodes,
};

fn probe(node: &Process, kind: &str) -> std::process::Output {
    dotted(&["status", kind, "--node", &node.address])
}

#[test]
fn liveness_probe_passes_while_paused_or_at_maxclients() {
    let mut node = in_memory(&[]);
    let mut client = node.client();
    assert_eq!(client.run("CLIENT PAUSE 600000 ALL"), "OK");
    stdout_of(&probe(&node, "--alive"));
    node.kill();
    error_of(&probe(&node, "--alive"));

    let node = in_memory(&["--maxclients", "1"]);
    let mut client = node.client();
    assert_eq!(client.run("PING"), "PONG");
    assert!(Client::connect(&node.address).receive_text().contains("max number of clients"));
    stdout_of(&probe(&node, "--alive"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn readiness_probe_passes_only_while_the_default_quorum_is_reachable() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes(data.path());
    drop((b, c));
    let mut client = a.client();
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    assert_eq!(client.run_all("SET k v; GET k"), "OK; v");
    stdout_of(&probe(&a, "--ready"));
    assert_eq!(client.run("CONFIG SET strict-quorum 1"), "OK");
    assert!(a.client().run("GET k").starts_with("NOQUORUM"));
    error_of(&probe(&a, "--ready"));
}

#[test]
fn probes_outlast_a_new_password() {
    let node = in_memory(&["--requirepass", "old"]);
    assert_eq!(node.client().run_all("AUTH old; ACL SETUSER default resetpass >new"), "OK; OK");
    for kind in ["--alive", "--ready"] {
        stdout_of(&dotted(&["status", kind, "--node", &node.address, "--password", "old"]));
    }
}

/// Process 1 of a container is sent only the signals that it catches. A node that is killed by one has no exit code.
#[test]
fn node_that_waits_for_its_seeds_catches_sigterm() {
    let data = tempfile::tempdir().unwrap();
    let [own, peer, seed] = [(); 3].map(|()| free_address());
    let mut serve = Command::new(dotted_path());
    serve.args(["serve", "--listen", &own, "--peer-listen", &peer, "--join", &format!("{peer},{seed}"), "--data"]);
    let mut node = serve.arg(data.path()).stderr(Stdio::null()).spawn().unwrap();
    while TcpStream::connect(&peer).is_err() {
        assert_eq!(node.try_wait().unwrap(), None);
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(Command::new("kill").arg(node.id().to_string()).status().unwrap().success());
    assert_eq!(node.wait().unwrap().code(), Some(0));
}

#[test]
fn version_and_info_name_the_commit_given_to_the_build() {
    let commit = in_memory(&[]).client().info("dotted_commit");
    assert_eq!(stdout_of(&dotted(&["--version"])).trim(), format!("dotted {} ({commit})", env!("CARGO_PKG_VERSION")));
    assert_eq!(commit, env!("BUILD_COMMIT"));
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn node_that_is_not_ready_does_not_name_itself_master() {
    let mut cluster = Restartable::start(&[]);
    let master = |node: &Process| node.client().run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").replace('\n', ":");
    assert!(cluster.addresses().contains(&master(&cluster.nodes[2])));
    (0..3).for_each(|at| cluster.stop(at));
    cluster.resume(2);
    let node = &cluster.nodes[2];
    assert!(!probe(node, "--ready").status.success());
    assert_ne!(master(node), node.address);
    assert!(node.client().run("SENTINEL MASTERS").contains("s_down"));
}

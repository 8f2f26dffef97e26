//! Nodes that join, leave without a word, come back, or pretend to be others.

use std::path::Path;

use crate::support::Process;

fn join(data: &Path, first: &Process, name: &str) -> Process {
    Process::serve(data, &["--join", &first.peer_address(), "--name", name])
}

fn until_bootstrapped(node: &Process, members: usize) {
    node.client().until("INFO", |info| {
        info.contains(&format!("\r\nmembers:{members}\r\n"))
            && info.contains("\r\npartitions_filling:0\r\n")
            && !info.contains("\r\npartitions_serving:0\r\n")
    });
}

/// Does the node hear so many nodes, itself among them?
fn has_alive(info: &str, nodes: usize) -> bool {
    info.lines().any(|line| line.starts_with("alive:") && line.split(',').count() == nodes)
}

#[test]
#[ignore = "long: needs an optimized server"]
fn joining_node_bootstraps_existing_data_and_every_node_serves_every_key() {
    let dirs: Vec<_> = (0..4).map(|_| tempfile::tempdir().unwrap()).collect();
    let first = Process::serve(dirs[0].path(), &["--name", "n0"]);
    let mut client = first.client();
    for n in 0..300 {
        assert_eq!(client.run(&format!("SET key{n} v{n}")), "OK");
        assert_eq!(client.run(&format!("SADD set{} m{n}", n % 10)), "1");
    }
    let mut nodes = vec![first];
    for n in 1..4 {
        nodes.push(join(dirs[n].path(), &nodes[0], &format!("n{n}")));
        until_bootstrapped(&nodes[n], n + 1);
    }
    for node in &nodes {
        let mut client = node.client();
        client.until("INFO", |info| info.contains("\r\nmembers:4\r\n") && has_alive(info, 4));
        for n in 0..300 {
            assert_eq!(client.run(&format!("GET key{n}")), format!("v{n}"));
        }
        assert_eq!(client.until("DBSIZE", |count| count == "310"), "310");
        let mut keys = Vec::new();
        let mut cursor = "0".to_owned();
        loop {
            let page = client.run(&format!("SCAN {cursor} COUNT 50 MATCH key*"));
            let mut lines = page.lines().map(str::to_owned);
            cursor = lines.next().unwrap();
            keys.extend(lines);
            if cursor == "0" {
                break;
            }
        }
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), 300, "a full iteration gives every key");
    }
    // Four nodes, three replicas: each holds three quarters of the partitions, and drops the rest.
    let share = |node: &Process| node.client().info("partitions_serving").parse::<u32>().unwrap();
    nodes.iter().for_each(Process::until_four_nodes_are_balanced);
    assert_eq!(nodes.iter().map(share).sum::<u32>(), 3 * 1024);
}

/// The second was asked to join the third, and found it first: the two began a cluster of their own, each taking the other
/// for somebody who belongs to one, and the first stayed alone.
#[test]
#[ignore = "long: needs an optimized server"]
fn nodes_still_waiting_to_join_do_not_form_a_cluster_of_their_own() {
    let (data, port) = (tempfile::tempdir().unwrap(), crate::support::three_free_ports());
    let peer = |at: u16| format!("127.0.0.1:{}", port + 10_000 + at);
    let start = |at: u16, more: &[&str]| {
        let (name, listen) = (at.to_string(), format!("127.0.0.1:{}", port + at));
        Process::serve(&data.path().join(&name), &[&["--name", &name, "--listen", &listen], more].concat())
    };
    let nodes = std::thread::scope(|threads| {
        let second = threads.spawn(|| start(1, &["--join", &peer(0)]));
        let third = threads.spawn(|| start(2, &["--join", &peer(1)]));
        std::thread::sleep(std::time::Duration::from_secs(2));
        let first = start(0, &[]);
        assert_eq!(first.client().run("SET key value"), "OK");
        [first, second.join().unwrap(), third.join().unwrap()]
    });
    for node in &nodes {
        until_bootstrapped(node, 3);
        assert_eq!(node.client().run("GET key"), "value");
    }
}

/// Where addresses are given out at every start, as to containers, a node may come back at another's. Each took the
/// other for replaced, and the cluster fell apart into single nodes for good; one that was told to join at what was its
/// own address by then did not start.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn nodes_that_swap_addresses_at_a_restart_stay_one_cluster() {
    for places in [[1, 0].as_slice(), &[1, 2, 0]] {
        let (data, port) = (tempfile::tempdir().unwrap(), crate::support::three_free_ports());
        let start = |node: usize, at: usize, joins: bool| {
            let (name, listen) = (node.to_string(), format!("127.0.0.1:{}", usize::from(port) + at));
            let place = format!("127.0.0.1:{}", port + 10_000);
            let all = ["--name", &name, "--listen", &listen, "--join", &place];
            Process::serve(&data.path().join(&name), if joins { &all } else { &all[..4] })
        };
        let mut nodes: Vec<_> = (0..places.len()).map(|node| start(node, node, node > 0)).collect();
        nodes.iter().for_each(|node| until_bootstrapped(node, places.len()));
        assert_eq!(nodes[0].client().run("SET key before"), "OK");
        for node in &mut nodes {
            node.terminate();
            node.wait();
        }
        let nodes: Vec<_> = places.iter().enumerate().map(|(node, at)| start(node, *at, true)).collect();
        for node in &nodes {
            node.client().until("INFO", |info| has_alive(info, places.len()));
        }
        for (n, node) in nodes.iter().enumerate() {
            assert_eq!(node.client().run("GET key"), if n == 0 { "before" } else { "after" });
            assert_eq!(node.client().run("SET key after"), "OK");
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dead_node_is_skipped_and_catches_up_after_its_restart() {
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let a = Process::serve(dirs[0].path(), &["--name", "a"]);
    let b = join(dirs[1].path(), &a, "b");
    until_bootstrapped(&b, 2);
    let mut c = join(dirs[2].path(), &a, "c");
    until_bootstrapped(&c, 3);
    c.kill();
    a.until_logged("c is unreachable");
    let mut client = a.client();
    client.until("INFO", |info| {
        info.contains("alive:") && !info.lines().any(|line| line.starts_with("alive:") && line.contains('c'))
    });
    for n in 0..100 {
        client.until(&format!("SET key{n} v{n}"), |reply| reply == "OK");
    }
    let c = Process::serve(dirs[2].path(), &["--name", "c"]);
    until_bootstrapped(&c, 3);
    let mut client = c.client();
    for n in 0..100 {
        assert_eq!(client.until(&format!("DOT.WITH R 1 GET key{n}"), |reply| reply != "(nil)"), format!("v{n}"));
    }
}

fn three_directories() -> Vec<tempfile::TempDir> {
    (0..3).map(|_| tempfile::tempdir().expect("a directory")).collect()
}

/// Two nodes in the first two directories; the third one has a copy of the second.
fn two_nodes_and_a_clone(dirs: &[tempfile::TempDir]) -> (Process, Process) {
    let a = Process::serve(dirs[0].path(), &["--name", "a"]);
    let mut b = join(dirs[1].path(), &a, "b");
    until_bootstrapped(&b, 2);
    b.kill();
    copy(dirs[1].path(), dirs[2].path()).expect("it is copied");
    let b = Process::serve(dirs[1].path(), &["--name", "b"]);
    (a, b)
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn clone_of_a_running_nodes_directory_is_refused() {
    let dirs = three_directories();
    let (a, b) = two_nodes_and_a_clone(&dirs);
    // Whoever comes first has the id: here the original is back before its copy tries.
    b.client().until("INFO", |info| info.lines().any(|line| line.starts_with("alive:") && line.contains(',')));
    let output = Process::try_serve(dirs[2].path(), &["--join", &a.peer_address(), "--name", "b"]);
    let output = output.err().expect("refused");
    assert!(output.contains("is in use at"), "{output}");
    assert_eq!(b.client().run("PING"), "PONG");
}

/// Both were heard from then on, each by its own connection, and what the one had on disk counted as the other's.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn paused_node_exits_on_resuming_if_its_clone_has_joined() {
    let dirs = three_directories();
    let (a, mut b) = two_nodes_and_a_clone(&dirs);
    a.client().until("INFO", |info| has_alive(info, 2));
    b.signal("STOP");
    a.client().until("INFO", |info| has_alive(info, 1));
    let copied = join(dirs[2].path(), &a, "b");
    a.client().until("INFO", |info| has_alive(info, 2));
    b.signal("CONT");
    assert!(!b.wait().success(), "it goes on beside its copy");
    b.until_logged("is in use at");
    assert_eq!(copied.client().until("DOT.WITH STRICT SET k v", |reply| reply == "OK"), "OK");
}

/// A start with a wrong `--join` address must not lock the operator out of the node's keys.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn failed_join_leaves_a_standalone_node_usable() {
    let data = tempfile::tempdir().unwrap();
    let alone = Process::serve(data.path(), &[]);
    assert_eq!(alone.client().run("SET mine kept"), "OK");
    drop(alone);
    let itself = &crate::support::free_address();
    let refused = Process::try_serve(data.path(), &["--peer-listen", itself, "--join", itself]).err().expect("refused");
    assert!(refused.contains("is this node itself"), "{refused}");
    assert_eq!(Process::serve(data.path(), &[]).client().run("GET mine"), "kept");
}

/// A removed node that its supervisor restarts must not acknowledge writes.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn node_removed_while_down_exits_at_restart_without_serving_clients() {
    let dirs = three_directories();
    let a = Process::serve(dirs[0].path(), &["--name", "a"]);
    let b = join(dirs[1].path(), &a, "b");
    let mut c = join(dirs[2].path(), &a, "c");
    until_bootstrapped(&b, 3);
    until_bootstrapped(&c, 3);
    c.kill();
    let mut client = a.client();
    client.until("INFO", |info| has_alive(info, 2));
    assert_eq!(client.run("DOT.LAYOUT STAGE c REMOVE"), "OK");
    let plan = client.run("DOT.LAYOUT PLAN").lines().nth(1).expect("its number").to_owned();
    assert_eq!(client.run(&format!("DOT.LAYOUT COMMIT {plan}")), "OK");
    let mut c = Process::serve(dirs[2].path(), &["--name", "c"]);
    let mut early = c.client();
    early.send(b"SET k v\r\n");
    assert_eq!(c.wait().code(), Some(78), "whoever supervises it is told that a restart does not help");
    assert!(early.is_closed(), "and has said nothing to anybody");
    c.until_logged("it was removed from the cluster while it was unreachable");
}

/// A node that is removed during a netsplit must stop acknowledging writes even if its links survive, and its data must
/// stay readable.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn node_removed_during_a_netsplit_exits_on_heal_and_stays_readable_standalone() {
    let dirs = three_directories();
    let a = Process::serve(dirs[0].path(), &["--name", "a"]);
    let b = join(dirs[1].path(), &a, "b");
    let mut c = join(dirs[2].path(), &a, "c");
    until_bootstrapped(&b, 3);
    until_bootstrapped(&c, 3);
    let mut client = a.client();
    client.until("DOT.FAULT CUT c", |reply| reply == "OK");
    client.until("INFO", |info| has_alive(info, 2));
    assert_eq!(c.client().until("SET only-here v", |reply| reply == "OK"), "OK");
    assert_eq!(client.run("DOT.LAYOUT STAGE c REMOVE"), "OK");
    let plan = client.run("DOT.LAYOUT PLAN");
    assert!(plan.contains("c is taken for dead"), "{plan}");
    let plan = plan.lines().nth(1).expect("its number").to_owned();
    assert_eq!(client.run(&format!("DOT.LAYOUT COMMIT {plan}")), "OK");
    assert_eq!(client.run("DOT.FAULT HEAL"), "OK");
    assert_eq!(c.wait().code(), Some(78), "whoever supervises it is told that a restart does not help");
    c.until_logged("it was removed from the cluster while it was unreachable");
    let alone = Process::serve(dirs[2].path(), &["--name", "c", "--alone"]);
    assert_eq!(alone.client().run("GET only-here"), "v");
    assert_eq!(alone.client().info("members"), "1");
}

/// Keys written to a standalone node must not slip into the cluster that it later joins.
#[test]
#[ignore = "long: needs an optimized server"]
fn standalone_node_with_keys_joins_only_with_bring_keys() {
    let dirs = three_directories();
    let first = Process::serve(dirs[0].path(), &[]);
    assert_eq!(first.client().run("SADD cart milk"), "1");
    let alone = Process::serve(dirs[1].path(), &[]);
    assert_eq!(alone.client().run("SADD cart bread"), "1");
    drop(alone);
    let refused = Process::try_serve(dirs[1].path(), &["--join", &first.peer_address()]).err().expect("refused");
    assert!(refused.contains("start it with --bring-keys to merge them"), "{refused}");
    assert_eq!(first.client().run("SCARD cart"), "1");
    let _joined = Process::serve(dirs[1].path(), &["--join", &first.peer_address(), "--bring-keys"]);
    first.client().until("SCARD cart", |count| count == "2");
}

/// They would be copied there, and never be found.
#[test]
#[ignore = "long: needs an optimized server"]
fn node_with_keys_cannot_join_a_cluster_with_another_one_slot_setting() {
    for (own, theirs) in [(&["--one-slot"][..], &["--spread-keys"][..]), (&[], &["--one-slot"])] {
        let dirs = three_directories();
        let alone = Process::serve(dirs[0].path(), own);
        assert_eq!(alone.client().run("SET mine kept"), "OK");
        drop(alone);
        let first = Process::serve(dirs[1].path(), theirs);
        let refused = Process::try_serve(dirs[0].path(), &["--join", &first.peer_address()]).err().expect("refused");
        assert!(refused.contains("the keys would not be found there"), "{refused}");
        let again = Process::serve(dirs[0].path(), &[]);
        assert_eq!(again.client().run("GET mine"), "kept", "it is as it was");
        let empty = Process::serve(dirs[2].path(), &["--join", &first.peer_address()]);
        assert_eq!(empty.client().run("SET other 1"), "OK");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn commands_pipelined_at_any_node_take_effect_in_their_order() {
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let a = Process::serve(dirs[0].path(), &["--name", "a", "--workers", "2"]);
    let b = join(dirs[1].path(), &a, "b");
    let c = join(dirs[2].path(), &a, "c");
    until_bootstrapped(&b, 3);
    until_bootstrapped(&c, 3);
    for node in [&a, &b, &c] {
        let mut client = node.client();
        for key in ["k", "l", "m", "n"] {
            let commands = (0..50)
                .map(|n| format!("SET {key} {n}\r\nGET {key}\r\nSADD set-{key} {n}\r\nSISMEMBER set-{key} {n}\r\n"));
            client.send(commands.collect::<String>().as_bytes());
            for n in 0..50 {
                assert_eq!((client.receive_text(), client.receive_text()), ("OK".to_owned(), n.to_string()));
                client.receive_text();
                assert_eq!(client.receive_text(), "1");
            }
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn empty_node_at_a_dead_members_address_replaces_that_member() {
    let dirs: Vec<_> = (0..4).map(|_| tempfile::tempdir().unwrap()).collect();
    let a = Process::serve(dirs[0].path(), &["--name", "a"]);
    let b = join(dirs[1].path(), &a, "b");
    let mut c = join(dirs[2].path(), &a, "c");
    until_bootstrapped(&b, 3);
    until_bootstrapped(&c, 3);
    let mut client = a.client();
    for n in 0..50 {
        client.until(&format!("SET key{n} v{n}"), |reply| reply == "OK");
    }
    let peer_address = c.peer_address();
    c.kill();
    let c =
        Process::serve(dirs[3].path(), &["--join", &a.peer_address(), "--name", "c", "--peer-listen", &peer_address]);
    until_bootstrapped(&c, 3);
    for node in [&a, &b, &c] {
        node.client().until("INFO", |info| {
            info.contains("\r\nmembers:3\r\n") && info.contains("\r\npartitions_serving:1024\r\n")
        });
    }
    for n in 0..50 {
        assert_eq!(c.client().run(&format!("DOT.WITH R 3 GET key{n}")), format!("v{n}"));
    }
}

/// A node that is unreachable at its advertised address must say so, and must not be given partitions.
#[test]
#[ignore = "long: needs an optimized server"]
fn join_fails_if_the_joiners_advertised_address_is_unreachable() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let a = Process::serve(dirs[0].path(), &["--name", "a"]);
    let flags = ["--join", &a.peer_address(), "--peer-advertise", "127.0.0.1:9"];
    let why = Process::try_serve(dirs[1].path(), &flags).err().expect("nobody can reach it");
    assert!(why.contains("a cannot reach it at 127.0.0.1:9") && why.contains("--peer-advertise HOST:PORT"), "{why}");
    assert_eq!(a.client().info("members"), "1");
}

/// The other way round it waited for ever as well.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn join_fails_if_the_seeds_advertised_address_is_unreachable() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let door = format!("127.0.0.1:{}", crate::support::three_free_ports());
    let a = Process::serve(dirs[0].path(), &["--peer-listen", &door, "--peer-advertise", "127.0.0.1:9"]);
    let why = Process::try_serve(dirs[1].path(), &["--join", &door]).err().expect("it would hear nobody");
    assert!(why.contains(&format!("the node at {door} advertises 127.0.0.1:9")), "{why}");
    assert_eq!(a.client().info("members"), "1");
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (path, target) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() {
            std::fs::create_dir_all(&target)?;
            copy(&path, &target)?;
        } else {
            std::fs::copy(path, &target)?;
        }
    }
    Ok(())
}

/// The first large frames of a bootstrap may arrive before the joining node knows their sender, whose frames it then
/// limits as a stranger's.
#[test]
#[ignore = "long: needs an optimized server"]
fn bootstrap_with_large_values_breaks_no_peer_connection() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &["--durability", "interval", "--name", "a"]);
    let (mut client, value) = (a.client(), vec![b'v'; 100_000]);
    for n in 0..40 {
        assert_eq!(client.call(&[b"SET", format!("{{one}}{n}").as_bytes(), &value]), "OK");
    }
    let b = Process::serve(&data.path().join("b"), &["--join", &a.peer_address(), "--name", "b"]);
    let mut at_b = b.client();
    at_b.until("INFO dotted", |info| info.contains("partitions_filling:0") && !info.contains("partitions_serving:0"));
    for client in [&mut client, &mut at_b] {
        assert_eq!(client.info("peer_frames_broken"), "0");
    }
    assert_eq!(at_b.run("DBSIZE"), "40");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn node_that_joins_during_a_cut_finishes_soon_after_the_heal() {
    let data = tempfile::tempdir().unwrap();
    let [a, _b, c] = crate::support::three_nodes(data.path());
    assert_eq!(a.client().run("SET k v"), "OK");
    crate::slot_moves::cut_off(&c, "c", &a);
    let d = join(&data.path().join("d"), &c, "d");
    d.until_logged("clients wait");
    c.client().run("DOT.FAULT HEAL");
    a.client().run("DOT.FAULT HEAL");
    d.until_logged("a is reachable");
    assert!(!d.log().contains("lost the link"), "it has waited for its seed to hang up");
    assert_eq!(d.client().run("GET k"), "v");
}

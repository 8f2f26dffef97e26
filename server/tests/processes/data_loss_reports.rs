//! A node that has lost data says so until an operator acknowledges it.

use std::path::Path;

use crate::damage::{damage, records_file};
use crate::dashboard::metric;
use crate::slot_moves::cut_off;
use crate::support::{Process, Restartable, dotted, error_of, stdout_of, three_free_ports, three_nodes, until_synced};

const HTTP: [&str; 2] = ["--http", "127.0.0.1:0"];

fn losses(node: &Process) -> String {
    node.client().run("DOT.LOSS LIST")
}

fn kill_and_damage(node: &mut Process, data: &Path, value: &str) {
    node.kill();
    damage(&records_file(data, "fjall"), &[value]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_loss_is_reported_across_restarts_until_it_is_acknowledged() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(data.path(), &HTTP);
    node.client().run_all("SET a value-a; SET b value-b; SET c value-c");
    kill_and_damage(&mut node, data.path(), "value-b");
    for _ in 0..2 {
        let node = Process::serve(data.path(), &HTTP);
        assert!(node.client().run("DOT.STATUS").contains("bad: data was lost"));
        assert!(error_of(&dotted(&["status", "--node", &node.address])).contains("has lost data"));
        let doctor = dotted(&["doctor", "--node", &node.address]);
        assert!(!doctor.status.success() && String::from_utf8_lossy(&doctor.stdout).contains("--acknowledge-loss"));
        assert_eq!(metric(&node, "dotted_unacknowledged_losses"), 1.0);
        error_of(&dotted(&["status", "--ready", "--node", &node.address]));
        for command in ["GET a", "SET b new", "DBSIZE", "EVAL return(redis.call('get','b')) 0"] {
            assert!(node.client().run(command).starts_with("DATALOSS"), "{command}");
        }
    }
    let node = Process::serve(data.path(), &HTTP);
    assert!(stdout_of(&dotted(&["status", "--acknowledge-loss", "--node", &node.address])).contains("acknowledged: "));
    assert_eq!(node.client().run("GET a"), "value-a");
    drop(node);
    let node = Process::serve(data.path(), &HTTP);
    stdout_of(&dotted(&["status", "--node", &node.address]));
    assert_eq!(metric(&node, "dotted_unacknowledged_losses"), 0.0);
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn damage_in_a_cluster_is_a_loss_only_if_no_peer_has_the_writes() {
    let data = tempfile::tempdir().unwrap();
    let (directory, [a, b, mut c]) = (data.path().join("c"), three_nodes(data.path()));
    c.client().run_all("DOT.WITH W 3; SET shared value-shared; SET later 1");
    until_synced(&[&a, &b, &c]);
    kill_and_damage(&mut c, &directory, "value-shared");
    let mut c = Process::serve(&directory, &["--name", "c"]);
    until_synced(&[&a, &b, &c]);
    assert_eq!(losses(&c), "");

    let mut client = c.client();
    client.run("DOT.FAULT CUT c");
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    assert_eq!(client.run_all("SET alone value-alone; SET later 2"), "OK; OK");
    client.until("PING", |_| directory.join("sole-writes").exists());
    kill_and_damage(&mut c, &directory, "value-alone");
    assert!(losses(&Process::serve(&directory, &["--name", "c"])).contains("no other node had"));
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn the_replacement_of_a_node_that_had_the_only_copy_reports_the_loss() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &["--name", "a", "--replicas", "1"]);
    let listen = format!("127.0.0.1:{}", three_free_ports());
    let join = |name: &str| {
        Process::serve(&data.path().join(name), &["--name", name, "--listen", &listen, "--join", &a.peer_address()])
    };
    let mut b = join("b");
    until_synced(&[&a, &b]);
    b.kill();
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    let c = join("c");
    c.client().until("DOT.LOSS LIST", |losses| losses.contains("the replaced node b"));
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn removal_of_a_member_is_a_loss_if_it_was_cut_off_and_none_if_it_had_exited() {
    for was_cut_off in [true, false] {
        let data = tempfile::tempdir().unwrap();
        let [a, b, mut c] = three_nodes(data.path());
        if was_cut_off {
            cut_off(&c, "c", &a);
            assert_eq!(c.client().run("SET order:1 paid"), "OK");
            std::thread::sleep(std::time::Duration::from_secs(2));
        }
        c.kill();
        a.client().run("DOT.FAULT HEAL");
        let d = Process::serve(&data.path().join("d"), &["--name", "d", "--join", &a.peer_address()]);
        a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 3);
        stdout_of(&dotted(&["replace", "c", "d", "--yes", "--node", &a.address]));
        if was_cut_off {
            d.client().until("DOT.LOSS LIST", |losses| losses.contains("c was replaced or removed"));
            assert!(error_of(&dotted(&["status", "--node", &b.address])).contains("lost"));
            assert_eq!(b.client().run("DOT.LOSS ACK"), "1");
        }
        until_synced(&[&a, &b, &d]);
        assert_eq!(losses(&d), "");
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn replacement_of_a_member_that_has_run_while_the_others_were_down_is_a_possible_loss() {
    let mut cluster = Restartable::start(&[]);
    // The others have seen an earlier run of it exit.
    cluster.stop(2);
    std::thread::sleep(std::time::Duration::from_secs(1));
    (0..2).for_each(|at| cluster.stop(at));
    cluster.resume(2);
    assert_eq!(cluster.nodes[2].client().run("SET order:1 paid"), "OK");
    cluster.nodes[2].kill();
    std::fs::remove_dir_all(cluster.data_of(2)).unwrap();
    (0..2).for_each(|at| cluster.resume(at));
    let [a, _, c] = &cluster.nodes;
    let _new =
        Process::serve(&cluster.data_of(2), &["--name", "c", "--listen", &c.address, "--join", &a.peer_address()]);
    a.client().until("DOT.LOSS LIST", |losses| losses.contains("if it ran while the others were down"));
    assert!(a.client().run("INFO").contains("possible_losses:c was replaced"));
    a.client().until("DOT.STATUS", |status| status.contains("good"));
    assert_eq!(a.client().run("DOT.LOSS ACK"), "1");
    assert!(!a.client().run("INFO").contains("possible_losses:c"));
}

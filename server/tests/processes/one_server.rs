//! Pub/sub, blocked pops and renames in a cluster behave as on one server.

use std::time::Duration;

use crate::support::{Process, Restartable, request, three_spread_nodes};

#[test]
fn counts_include_other_nodes_and_a_message_follows_earlier_writes() {
    let data = tempfile::tempdir().expect("a directory");
    let [a, b, c] = three_spread_nodes(data.path());
    let [mut publisher, mut near, mut reader, mut far] = [&a, &a, &b, &c].map(Process::client);
    near.run("SUBSCRIBE news");
    far.run("SUBSCRIBE news");
    reader.until("PUBSUB NUMSUB news", |reply| reply == "news\n2");
    publisher.until("PUBSUB NUMSUB news", |reply| reply == "news\n2");
    publisher.run("DOT.FAULT DELAY 20");
    for number in 0..12 {
        publisher.send(format!("SET k{number} v\r\nPUBLISH news {number}\r\n").as_bytes());
        near.receive();
        assert_eq!(reader.run(&format!("GET k{number}")), "v");
        assert_eq!([publisher.receive_text(), publisher.receive_text()], ["OK", "2"]);
    }
    drop(c);
    reader.until("PUBSUB NUMSUB news", |reply| reply == "news\n1");
}

#[test]
fn pop_does_not_pass_a_client_that_is_blocked_at_another_node() {
    let data = tempfile::tempdir().expect("a directory");
    let [a, b, _c] = three_spread_nodes(data.path());
    let [mut blocked, mut other] = [&a, &b].map(Process::client);
    for number in 0..6 {
        blocked.send(&request(&["BLPOP", &format!("q{number}"), "0"]));
        a.client().until("INFO clients", |info| info.contains("blocked_clients:1"));
        // The news of a subscription follows that of the blocked client.
        let mut marker = a.client();
        marker.run(&format!("SUBSCRIBE m{number}"));
        other.until(&format!("PUBSUB NUMSUB m{number}"), |reply| reply.ends_with("\n1"));
        let replies = other.run_pipeline(&[&format!("RPUSH q{number} first second"), &format!("LPOP q{number}")]);
        assert_eq!(replies, ["2", "second"]);
        assert_eq!(blocked.receive_text(), format!("q{number}\nfirst"));
    }
}

#[test]
fn adding_an_existing_member_aborts_no_watcher() {
    let data = tempfile::tempdir().expect("a directory");
    let [a, b, _c] = three_spread_nodes(data.path());
    let [mut watcher, mut other] = [&a, &b].map(Process::client);
    other.run("SADD s old");
    for (member, commits) in [("old", true), ("new", false)] {
        watcher.run("WATCH s");
        other.call(&["SADD", "s", member]);
        assert_eq!(watcher.transaction(&[vec!["SISMEMBER", "s", "old"]]) == "1", commits, "{member}");
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn blocked_commands_outlive_a_frozen_node() {
    let cluster = Restartable::start(&["--spread-keys"]);
    let mut workers = [(); 12].map(|()| cluster.nodes[0].client());
    cluster.nodes[2].signal("STOP");
    for (number, worker) in workers.iter_mut().enumerate() {
        worker.send(format!("BLMOVE {{{number}}}q {{{number}}}taken LEFT RIGHT 0\r\n").as_bytes());
    }
    cluster.freeze(2, Duration::from_secs(4));
    for (number, worker) in workers.iter_mut().enumerate() {
        cluster.nodes[1].client().run(&format!("RPUSH {{{number}}}q job"));
        assert_eq!(worker.receive_text(), "job");
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn renames_of_a_killed_node_are_completed_once_or_undone() {
    let data = tempfile::tempdir().expect("a directory");
    let [mut a, b, _c] = three_spread_nodes(data.path());
    let mut reader = b.client();
    let mut clients = [(); 24].map(|()| a.client());
    for number in 0..clients.len() {
        reader.run(&format!("RPUSH from{number} x y"));
    }
    reader.run("DOT.FAULT DELAY 50");
    // Each rename is at another step when the node dies.
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(format!("RENAME from{number} to{number}\r\n").as_bytes());
        std::thread::sleep(Duration::from_millis(20));
    }
    a.kill();
    reader.run("DOT.FAULT HEAL");
    reader.until("DOT.LAYOUT SHOW", |shown| shown.contains("alive\n0"));
    let rewritten = (1..clients.len()).step_by(2);
    for number in rewritten.clone() {
        reader.until(&format!("SET to{number} later"), |reply| reply == "OK");
    }
    for number in (0..clients.len()).step_by(2) {
        reader.until(&format!("EXISTS from{number} to{number}"), |count| count == "1");
        let both = ["from", "to"].map(|name| reader.run(&format!("LRANGE {name}{number} 0 -1")));
        assert_eq!(both.concat(), "x\ny");
    }
    for number in rewritten {
        assert_eq!(reader.run(&format!("GET to{number}")), "later");
    }
}

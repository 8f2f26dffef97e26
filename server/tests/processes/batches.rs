//! In a cluster, a connection's consecutive commands go to the coordinator as one batch. Each behaves as it would alone.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tempfile::TempDir;

use crate::quotas::metric;
use crate::support::{Client, Process, logged_in, request, three_nodes_with, until_synced, values_of};

/// It is long enough to be worth a confirmation.
const WARM_UP: &[&str] =
    &["SET warm 1", "GET warm", "GET warm", "GET warm", "GET warm", "GET warm", "GET warm", "GET warm"];

/// Starts three nodes. The first coordinates all keys.
fn cluster(flags: &[&str]) -> (TempDir, [Process; 3]) {
    let data = tempfile::tempdir().expect("a folder");
    let mut nodes = three_nodes_with(data.path(), &[&["--http", "127.0.0.1:0"], flags].concat());
    let mut client = nodes[0].client();
    client.until("DOT.SLOTS STATUS", |_| {
        let partition = |key: &str| nodes[0].client().run(&format!("DOT.EXPLAIN {key}"));
        values_of(&partition("a"), "partition") == values_of(&partition("b"), "partition")
    });
    let explained = client.run("DOT.EXPLAIN k");
    let coordinator = ["a", "b", "c"].iter().position(|name| *name == values_of(&explained, "preference-list")[0]);
    nodes.swap(0, coordinator.expect("it is a member"));
    until_all_send_batches(&nodes);
    (data, nodes)
}

/// Waits for the end of the move into one slot, and for the confirmations that a node which has just joined may not get.
pub(crate) fn until_all_send_batches(nodes: &[Process]) {
    for node in nodes {
        in_a_batch(node, &mut node.client(), WARM_UP);
    }
}

/// Repeats a pipeline until all of it has been one batch, and returns those replies.
fn in_a_batch(node: &Process, client: &mut Client, commands: &[&str]) -> Vec<String> {
    for _ in 0..100 {
        let before = metric(node, "batched_commands_total");
        let replies = client.run_pipeline(commands);
        if metric(node, "batched_commands_total") - before >= commands.len() as u64 {
            return replies;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("{commands:?} is no batch");
}

fn codes_of(replies: &[String]) -> Vec<&str> {
    replies.iter().filter_map(|reply| reply.split(' ').next()).collect()
}

fn send(client: &mut Client, commands: &[&str]) {
    client.send(&commands.iter().flat_map(|line| request(&line.split(' ').collect::<Vec<_>>())).collect::<Vec<_>>());
}

#[test]
#[ignore = "long: starts a cluster"]
fn error_or_limit_of_one_command_leaves_the_others_of_its_batch_alone() {
    let (_data, nodes) = cluster(&["--lua-time-limit", "200", "--command-memory-bytes", "2000000"]);
    let value = "v".repeat(300_000);
    nodes[0].client().call(&["SET", "large", &value]);
    (0..8).for_each(|_| drop(nodes[0].client().call(&["RPUSH", "too-large", &value])));
    let endless = "redis.call('INCR',KEYS[1])while(true)do(tostring)(1)end";
    for node in &nodes[..2] {
        let mut client = node.client();
        client.run_all("DEL n; CONFIG RESETSTAT");
        let replies = client.run_pipeline(&["INCR n", "LPUSH n x", "INCR n"]);
        assert!(replies[0] == "1" && replies[1].starts_with("WRONGTYPE") && replies[2] == "2", "{replies:?}");
        let stats = client.run("INFO commandstats errorstats");
        assert!(stats.contains("cmdstat_incr:calls=2,") && stats.contains("errorstat_WRONGTYPE:count=1"), "{stats}");

        // A read at the start of a pipeline has it confirmed, so that the later ones join its batch.
        assert_eq!(
            client.run_pipeline(&["GET n", "SET first 1", "GET large", "SET last 1"]),
            ["2", "OK", &value, "OK"]
        );
        // Together these replies are over the limit of one command.
        let replies = client.run_pipeline(&[&["INCR n"][..], &["GET large"; 9], &["INCR n"]].concat());
        assert!(replies[0] == "3" && replies[1..10].iter().all(|reply| *reply == value) && replies[10] == "4");
        let replies = client.run_pipeline(&["GET n", "INCR n", "LRANGE too-large 0 -1", "INCR n"]);
        assert!(replies[1] == "5" && replies[2].contains("command-memory-bytes") && replies[3] == "6");

        let script = format!("EVAL {endless} 1 n");
        let replies = client.run_pipeline(&["INCR n", &script, "MULTI", "INCR n", &script, "EXEC", "INCR n"]);
        assert!(replies[1].contains("lua-time-limit") && replies[5].starts_with("EXECABORT"), "{replies:?}");
        assert_eq!([0, 2, 3, 4, 6].map(|at| &replies[at][..]), ["7", "OK", "QUEUED", "QUEUED", "8"]);
        assert!(metric(node, "batched_commands_total") >= 3);
    }
}

#[test]
#[ignore = "long: starts a cluster"]
fn batch_ends_at_a_missing_permission_at_a_write_behind_a_ttl_and_at_blocked_clients() {
    let (_data, [_a, b, c]) = cluster(&[]);
    assert_eq!(b.client().run("ACL SETUSER app on >secret ~mine:* +@all"), "OK");
    let mut app = logged_in(&b, "app");
    assert_eq!(in_a_batch(&b, &mut app, &["SET mine:1 a", "SET mine:2 b"]), ["OK", "OK"]);
    let script = "EVAL return(redis.call('INCR','other')) 1 mine:n";
    let replies = app.run_pipeline(&["INCR mine:n", "INCR mine:n", "INCR other", script, "INCR mine:n"]);
    assert!(
        replies[2].starts_with("NOPERM") && replies[3].contains("can't access") && replies[4] == "3",
        "{replies:?}"
    );
    let replies = app.run_pipeline(&["INCR mine:n", script]);
    assert!(replies[1].contains("can't access") && b.client().run("EXISTS other") == "0", "{replies:?}");

    // A retry of both would give the new key a TTL.
    let before = metric(&b, "batched_commands_total");
    assert_eq!(b.client().run_pipeline(&["EXPIRE new 100", "SADD new member"]), ["0", "1"]);
    assert_eq!(metric(&b, "batched_commands_total"), before);

    let mut blocked = c.client();
    send(&mut blocked, &["BLPOP jobs 30"]);
    c.client().until("INFO clients", |info| info.contains("blocked_clients:1"));
    // The other nodes hear of it a moment later.
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(b.client().run_pipeline(&["RPUSH jobs first", "RPUSH jobs second", "LPOP jobs"])[2], "second");
    assert_eq!(blocked.receive_text(), "jobs\nfirst");
}

#[test]
#[ignore = "long: starts a cluster"]
fn adds_and_pops_share_a_batch() {
    let (_data, [_a, b, _c]) = cluster(&[]);
    let commands = ["SADD jobs first", "SPOP jobs", "SADD jobs second", "SPOP jobs"];
    assert_eq!(in_a_batch(&b, &mut b.client(), &commands), ["1", "first", "1", "second"]);
}

/// Sends a pipeline to the second node, and kills the coordinator once it has executed that and before it has told anyone. With
/// `has_other_writes`, its other events keep the survivors from knowing that they lack the first attempt.
fn replies_after_a_kill(commands: &[&str], has_other_writes: bool) -> Vec<String> {
    let (_data, [mut a, b, c]) = cluster(&[]);
    let mut client = b.client();
    client.run_all("SET k 1; SET other x; SETRANGE long 5000 x");
    until_synced(&[&a, &b, &c]);
    client.run("DOT.FAULT DELAY 100");
    // A confirmation gives up on a peer that is much slower than it has been, until reads have taught the node.
    client.run_pipeline(&["GET k"; 500]);
    in_a_batch(&b, &mut client, WARM_UP);

    // The first read has the pipeline confirmed.
    let batched = metric(&b, "batched_commands_total");
    send(&mut client, &[&["GET other"], commands].concat());
    let mut direct = a.client();
    while direct.run("DOT.WITH R 1 GET k") == "1" {
        if has_other_writes {
            direct.run("DOT.WITH W 1 INCR others");
        }
    }
    a.kill();
    // On a busy machine the confirmation may give up all the same.
    if metric(&b, "batched_commands_total") - batched < commands.len() as u64 {
        return replies_after_a_kill(commands, has_other_writes);
    }
    assert_eq!(client.receive_text(), "x");
    commands.iter().map(|_| client.receive_text()).collect()
}

#[test]
#[ignore = "long: starts two clusters"]
fn retried_batch_executes_its_writes_and_refuses_only_a_read_that_could_see_a_later_one() {
    let commands = ["SET first 1", "GET k", "GET other", "SET k 2", "GET k"];
    assert_eq!(replies_after_a_kill(&commands, false), ["OK", "1", "x", "OK", "2"]);
    assert_eq!(codes_of(&replies_after_a_kill(&commands, true)), ["OK", "NOQUORUM", "x", "OK", "2"]);
}

#[test]
#[ignore = "long: starts a cluster"]
fn batch_with_increments_takes_effect_once() {
    let commands = ["INCR k", "GET k", "GET other", "MULTI", "INCR k", "EXEC", "EXPIRE warm 100", "EXISTS k"];
    assert_eq!(replies_after_a_kill(&commands, false), ["2", "2", "x", "OK", "QUEUED", "3", "1", "1"]);
}

#[test]
#[ignore = "long: starts a cluster"]
fn reads_and_ttls_outlive_a_batch_that_is_not_retried() {
    let commands =
        ["APPEND long 1", "STRLEN long", "GET other", "MULTI", "INCR k", "EXEC", "EXPIRE warm 100", "EXISTS k"];
    let replies = replies_after_a_kill(&commands, false);
    assert_eq!(codes_of(&replies), ["NOQUORUM", "5001", "x", "OK", "QUEUED", "NOQUORUM", "1", "1"], "{replies:?}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn frozen_or_killed_coordinator_fails_no_retryable_command_of_a_batch() {
    let (_data, [mut a, b, c]) = cluster(&[]);
    let is_over = AtomicBool::new(false);
    let write_and_read = |mut client: Client, name: usize| {
        for round in (0..).take_while(|_| !is_over.load(Relaxed)) {
            let with_reads = name % 4 < 2;
            let lines = (0..8).map(|key| format!("SET {name}:{key} {round}; GET {name}:{key}"));
            let lines = lines.collect::<Vec<_>>().join("; ");
            let commands: Vec<&str> = lines.split("; ").filter(|line| with_reads || line.starts_with("SET")).collect();
            for reply in client.run_pipeline(&commands) {
                assert!(reply == "OK" || reply == round.to_string(), "{reply} in round {round}");
            }
        }
    };
    std::thread::scope(|scope| {
        for name in 0..8 {
            let (client, write_and_read) = ([&b, &c][name % 2].client(), &write_and_read);
            scope.spawn(move || write_and_read(client, name));
        }
        for (signal, ms) in [("CONT", 300), ("STOP", 1_000), ("CONT", 3_000)] {
            a.signal(signal);
            std::thread::sleep(Duration::from_millis(ms));
        }
        a.kill();
        std::thread::sleep(Duration::from_secs(1));
        is_over.store(true, Relaxed);
    });
    assert!(metric(&b, "batched_commands_total") > 100);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn at_maxmemory_a_batch_refuses_only_its_commands_that_add_data() {
    let (_data, nodes) = cluster(&[]);
    let value = "v".repeat(1_000);
    (0..500).for_each(|n| assert_eq!(nodes[0].client().call(&["SET", &format!("k:{n}"), &value]), "OK"));
    // Only the coordinator knows that it is full.
    assert_eq!(nodes[0].client().run("CONFIG SET maxmemory 1000"), "OK");
    nodes[0].client().until("SET more v", |reply| reply.starts_with("OOM"));
    let replies = nodes[1].client().run_pipeline(&["SET a v", "DEL k:1", "SET b v", "DEL k:2", "EXISTS k:1 k:3"]);
    assert_eq!(codes_of(&replies), ["OOM", "1", "OOM", "1", "1"]);
}

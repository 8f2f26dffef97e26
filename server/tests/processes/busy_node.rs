//! A node that runs a long command is waited for, as Redis is. The nodes have the default timeout, which is far shorter.

use std::time::Duration;

use crate::support::{Process, lua_that_runs_for, three_nodes_with, values_of};

const SCRIPT_TIME: Duration = Duration::from_secs(3);

fn cluster(data: &std::path::Path, more: &[&str]) -> [Process; 3] {
    three_nodes_with(data, &[&["--timeout-ms", "1000", "--durability", "interval"], more].concat())
}

/// Runs a script through one node, and `work` through each once the script has begun. Returns all replies.
fn beside_script<R: Send>(
    nodes: &[Process; 3],
    through: usize,
    script: &str,
    work: impl Fn(usize, &Process) -> R + Sync,
) -> (String, [R; 3]) {
    std::thread::scope(|scope| {
        let running = scope.spawn(|| nodes[through].client().call(&["EVAL", script, "1", "seat"]));
        std::thread::sleep(SCRIPT_TIME / 6);
        let work = &work;
        let others = [0, 1, 2].map(|at| scope.spawn(move || work(at, &nodes[at])));
        (running.join().expect("it has a reply"), others.map(|other| other.join().expect("it has replies")))
    })
}

fn check_that_all_wait(flags: &[&str], before: &str) {
    let data = tempfile::tempdir().expect("a directory");
    let nodes = cluster(data.path(), flags);
    let wait = lua_that_runs_for(SCRIPT_TIME);
    let take = format!(
        "{before} if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end {wait} redis.call('SET', KEYS[1], 'script') return 1"
    );
    for through in 0..3 {
        nodes[through].client().run("DEL seat");
        let (script, others) = beside_script(&nodes, through, &take, |at, node| {
            let count = format!("INCR hits:{through}:{at}");
            node.client().run_pipeline(&[&count, "SET seat other NX", &count, "GET seat"])
        });
        // On a slow machine, another client may come first.
        let holders = others.iter().filter(|replies| replies[1] == "OK").count() + usize::from(script == "1");
        assert_eq!(holders, 1, "{script} {others:?}");
        for replies in others {
            assert_eq!([&replies[0], &replies[2]], ["1", "2"]);
            assert_eq!(replies[3], if script == "1" { "script" } else { "other" });
        }
    }
    for node in &nodes {
        assert!(!node.log().contains("is unreachable"), "{}", node.log());
    }
}

#[test]
#[ignore = "long: waits for scripts"]
fn long_script_on_the_only_worker_fails_no_command_and_gets_no_rival() {
    check_that_all_wait(&["--workers", "1"], "");
}

#[test]
#[ignore = "long: waits for scripts"]
fn long_script_among_spread_keys_fails_no_command_and_gets_no_rival() {
    check_that_all_wait(&["--workers", "2", "--spread-keys"], "");
}

#[test]
#[ignore = "long: waits for scripts"]
fn long_script_that_has_become_a_job_fails_no_command_and_gets_no_rival() {
    check_that_all_wait(&["--workers", "2"], "for n = 1, 20000 do redis.call('EXISTS', 'absent:' .. n) end");
}

#[test]
#[ignore = "long: waits for scripts"]
fn timeout_of_a_client_holds_beside_a_long_script() {
    let data = tempfile::tempdir().unwrap();
    let nodes = cluster(data.path(), &["--workers", "1"]);
    let script = lua_that_runs_for(SCRIPT_TIME) + "return redis.call('INCR', KEYS[1])";
    let (_, replies) = beside_script(&nodes, 0, &script, |_, node| node.client().run("DOT.WITH TIMEOUT 300 INCR hits"));
    // The busy node itself reads the command only after the script.
    assert!(replies.iter().filter(|reply| reply.starts_with("NOQUORUM")).count() >= 2, "{replies:?}");
}

#[test]
#[ignore = "long: sends more than a link's credit"]
fn writes_that_exceed_the_credit_of_a_link_wait_for_a_long_script() {
    let data = tempfile::tempdir().unwrap();
    // After the script, the nodes have 54 MB to work through within the timeout. The script takes three times as long.
    let flags = ["--timeout-ms", "2500", "--lua-time-limit", "60000", "--durability", "interval", "--workers", "1"];
    let nodes = three_nodes_with(data.path(), &flags);
    let script = lua_that_runs_for(Duration::from_millis(7500)) + "return redis.call('INCR', KEYS[1])";
    let value = "v".repeat(30_000);
    let (_, replies) = beside_script(&nodes, 0, &script, |at, node| {
        let keys: Vec<String> = (0..600).map(|n| format!("large:{at}:{n}")).collect();
        node.client().pipeline(&keys.iter().map(|key| vec!["APPEND", key, &value]).collect::<Vec<_>>())
    });
    assert_eq!(replies.concat().iter().find(|reply| *reply != "30000"), None);
}

/// A read takes the locks of other workers, and one of those is held for the whole script.
#[test]
#[ignore = "long: waits for scripts"]
fn reads_of_another_workers_keys_end_before_a_long_script() {
    let data = tempfile::tempdir().unwrap();
    let nodes = cluster(data.path(), &["--workers", "2", "--spread-keys", "--lua-time-limit", "60000"]);
    let explain = |key: &str, field: &str| {
        let explained = nodes[0].client().run(&format!("DOT.EXPLAIN {key}"));
        values_of(&explained, field)[0].to_owned()
    };
    let worker_of = |key: &str| explain(key, "partition").parse::<usize>().unwrap() % 2;
    let other_keys = (0..).map(|number| format!("key{number}")).filter(|key| worker_of(key) != worker_of("seat"));
    let reads: Vec<String> = other_keys.take(16).map(|key| format!("GET {key}")).collect();
    let reads: Vec<&str> = reads.iter().map(String::as_str).collect();
    let coordinator = ["a", "b", "c"].iter().position(|name| *name == explain("seat", "preference-list")).unwrap();
    // Some of them are on the worker that stays free.
    let clients = [(); 4].map(|()| nodes[coordinator].client());

    std::thread::scope(|scope| {
        let script = lua_that_runs_for(2 * SCRIPT_TIME) + "return redis.call('INCR', KEYS[1])";
        let mut runner = nodes[coordinator].client();
        let running = scope.spawn(move || runner.call(&["EVAL", &script, "1", "seat"]));
        std::thread::sleep(SCRIPT_TIME / 3);
        let reads = &reads;
        let readers = clients.map(|mut client| scope.spawn(move || client.run_pipeline(reads)));
        std::thread::sleep(SCRIPT_TIME);
        assert!(readers.iter().any(|reader| reader.is_finished()), "all reads wait for the script");
        assert_eq!(running.join().unwrap(), "1");
        for reader in readers {
            assert_eq!(reader.join().unwrap(), ["(nil)"; 16]);
        }
    });
}

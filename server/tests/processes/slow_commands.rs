//! `SLOWLOG` has what executed slowly and not what waited, and `LATENCY` names the causes.

use std::time::Duration;

use crate::support::{Process, compile_library, in_memory, lua_that_runs_for, three_nodes_with};

const SCRIPT_TIME: Duration = Duration::from_millis(900);
/// A busy machine does not delay a quick command's execution for this long.
const THRESHOLD: [&str; 2] = ["--slowlog-log-slower-than", "600000"];

/// Returns the arguments of each entry, the latest first.
fn entries(node: &Process) -> Vec<Vec<String>> {
    let log = node.client().call_frame(&["SLOWLOG", "GET", "-1"]);
    log.items().iter().map(|entry| entry.items()[3].items().iter().map(|word| word.text()).collect()).collect()
}

fn events(node: &Process) -> Vec<String> {
    node.client().call_frame(&["LATENCY", "LATEST"]).items().iter().map(|event| event.items()[0].text()).collect()
}

/// Runs commands that have one slow script, while clients of `waiting` read and write its key.
fn check_only_the_script_is_logged(node: &Process, commands: &[Vec<&str>], waiting: &[Process]) {
    for node in waiting {
        node.client().run("SLOWLOG RESET");
    }
    std::thread::scope(|scope| {
        let running = scope.spawn(|| node.client().pipeline(commands));
        let mut clients: Vec<_> = waiting.iter().flat_map(|node| [node.client(), node.client()]).collect();
        while !running.is_finished() {
            for client in &mut clients {
                client.send(b"GET seat\r\nAPPEND seat x\r\n");
            }
            for client in &mut clients {
                client.receive();
                client.receive();
            }
        }
    });
    for other in waiting {
        let expected = usize::from(other.address == node.address);
        let logged = entries(other);
        assert_eq!(logged.len(), expected, "{logged:?}");
        assert!(logged.iter().all(|words| words[0] == "EVAL" && words[2..] == ["1", "seat", "argument"]), "{logged:?}");
    }
}

fn check_scripts(nodes: &[Process]) {
    let script = lua_that_runs_for(SCRIPT_TIME) + "return redis.call('APPEND', KEYS[1], 'y')";
    let eval = vec!["EVAL", &script, "1", "seat", "argument"];
    let append = vec!["APPEND", "seat", "z"];
    for node in nodes {
        check_only_the_script_is_logged(node, std::slice::from_ref(&eval), nodes);
        check_only_the_script_is_logged(node, &[append.clone(), eval.clone(), append.clone()], nodes);
        check_only_the_script_is_logged(node, &[vec!["MULTI"], append.clone(), eval.clone(), vec!["EXEC"]], nodes);
        node.client().run("DOT.CONFIG SET lua-time-limit 900");
        check_only_the_script_is_logged(node, &[vec!["EVAL", "while true do end", "1", "seat", "argument"]], nodes);
        node.client().run("DOT.CONFIG UNSET lua-time-limit");
        assert!(events(node).contains(&"command".to_owned()));
    }
}

#[test]
#[ignore = "long: waits for scripts"]
fn single_node_logs_a_slow_script_and_not_the_commands_behind_it() {
    check_scripts(&[in_memory(&[&THRESHOLD[..], &["--workers", "2"]].concat())]);
}

#[test]
#[ignore = "long: waits for scripts"]
fn node_of_the_client_logs_a_slow_script_and_the_others_report_their_wait() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &THRESHOLD);
    check_scripts(&nodes);
    assert!(nodes.iter().any(|node| node.client().run("LATENCY DOCTOR").contains("quorum-wait: up to")));
}

#[test]
fn entry_keeps_the_arguments_as_redis_does_and_no_password() {
    let node = in_memory(&["--slowlog-log-slower-than", "0"]);
    let mut client = node.client();
    client.call(&["SET", "a key", &"v".repeat(130)]);
    client.run(&format!("SADD set{}", " member".repeat(38)));
    client.run("ACL SETUSER u >hunter2");
    let logged = entries(&node);
    assert_eq!(logged[0], ["ACL", "SETUSER", "u", "(redacted)"]);
    assert_eq!((logged[1].len(), logged[1][31].as_str()), (32, "... (9 more arguments)"));
    assert_eq!(logged[2], ["SET", "a key", &format!("{}... (2 more bytes)", "v".repeat(128))]);
}

#[test]
#[ignore = "needs Linux and cc"]
fn slow_disk_and_large_key_are_events_that_a_reset_clears() {
    const SLOW_SYNC: &str = "#include <sys/syscall.h>\n#include <unistd.h>
        int fdatasync(int file) { usleep(20000); return syscall(SYS_fdatasync, file); }
        int fsync(int file) { usleep(20000); return syscall(SYS_fsync, file); }";
    let data = tempfile::tempdir().unwrap();
    let library = compile_library(SLOW_SYNC, data.path());
    let flags = ["--latency-monitor-threshold", "1"];
    let node = Process::try_serve_with(&data.path().join("a"), &flags, &[("LD_PRELOAD", &library)]).unwrap();
    let mut client = node.client();
    for part in 0..60 {
        client.run(&format!("SADD large {}", Vec::from_iter((0..1_000).map(|n| format!("{part}:{n:0100}"))).join(" ")));
    }
    client.run("SMEMBERS large");
    assert_eq!(entries(&node)[0], ["SMEMBERS", "large"]);
    client.until("LATENCY LATEST", |all| ["checkpoint", "large-key", "wal-sync"].iter().all(|it| all.contains(it)));

    assert_eq!(client.run_all("CONFIG SET latency-monitor-threshold 0; LATENCY RESET large-key unknown"), "OK; 1");
    assert!(!client.run("LATENCY HISTORY wal-sync").is_empty() && client.run("LATENCY HISTORY large-key").is_empty());
    client.run_all("LATENCY RESET; SET k v");
    assert_eq!(events(&node), [""; 0]);
}

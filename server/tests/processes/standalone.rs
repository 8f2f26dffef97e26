//! A single node takes any keys together.

use crate::support::Process;

const ACCOUNTS: &str = "a0 a1 a2 a3 a4 a5 a6 a7";

fn total(node: &Process) -> i64 {
    node.client().run(&format!("MGET {ACCOUNTS}")).lines().map(|balance| balance.parse::<i64>().unwrap_or(0)).sum()
}

#[test]
#[ignore = "long: needs an optimized server"]
fn transfers_between_slots_are_atomic_for_readers_and_across_a_kill() {
    let data = tempfile::tempdir().expect("a directory");
    let mut node = Process::serve(data.path(), &["--workers", "4"]);
    let writers = [0, 1, 2].map(|writer| {
        let mut client = node.client();
        std::thread::spawn(move || {
            let script = "\"redis.call('decr', ARGV[1]) return redis.call('incr', ARGV[2])\"";
            for (from, to) in (writer..).map(|step: u64| (step % 8, step / 8 % 8)) {
                let transfer = format!(
                    "MULTI\r\nDECR a{from}\r\nINCR a{to}\r\nEXEC\r\nEVAL {script} 0 a{to} a{}\r\n",
                    (from + 3) % 8
                );
                if !client.try_send(transfer.as_bytes()) || (0..5).any(|_| client.try_receive_text().is_none()) {
                    break;
                }
            }
        })
    });
    (0..300).for_each(|_| assert_eq!(total(&node), 0));
    node.kill();
    writers.into_iter().for_each(|writer| writer.join().expect("it ends with the node"));
    let node = Process::serve(data.path(), &["--workers", "3"]);
    assert_eq!((total(&node), node.client().run(&format!("EXISTS {ACCOUNTS}"))), (0, "8".to_owned()));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn first_join_logs_the_key_prefixes_used_in_cross_slot_commands() {
    let data = tempfile::tempdir().expect("a directory");
    let first = Process::serve(&data.path().join("a"), &["--name", "a", "--spread-keys"]);
    assert_eq!(first.client().run_all("RPUSH jobs:new x; BLMOVE jobs:new jobs:busy LEFT LEFT 0"), "1; x");
    let _second = Process::serve(&data.path().join("b"), &["--name", "b", "--join", &first.peer_address()]);
    first.until_logged("prefixes \"jobs:\"");
    assert_eq!(first.client().run("RPOPLPUSH jobs:busy jobs:new"), "x");
}

#[test]
fn quorum_that_one_node_cannot_meet_is_refused_however_it_was_chosen() {
    let node = crate::support::in_memory(&[]);
    let mut client = node.client();
    assert_eq!(client.run("DOT.BUCKET SET safe: W 2"), "OK");
    let refusal = client.run("DOT.WITH W 2 SET k v");
    assert_ne!(refusal, "OK");
    for command in ["SET safe:k v", "LPUSH safe:k v", "MSET safe:k v a 1"] {
        assert_eq!(client.run(command), refusal, "{command}");
    }
    assert_eq!(client.run("EXISTS k safe:k"), "0");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn waitaof_counts_a_write_that_was_executed_directly() {
    let data = tempfile::tempdir().expect("a directory");
    let node = Process::serve(data.path(), &["--durability", "interval", "--workers", "2"]);
    let mut client = node.client();
    for command in ["SET k v", "RPUSH list v", "MSET a 1 b 2 c 3"] {
        assert_eq!(client.run_pipeline(&[command, "WAITAOF 1 0 0"])[1], "1\n0", "{command}");
    }
}
